//! Tests of ListPartitionReassignments.

use chronik_net::codec::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use chronik_wal::types::{NodeId, PeerId};
use uuid::Uuid;

use super::super::tests::MetadataFixture;
use super::*;
use crate::metadata::command::Command;

fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// A partition's index, replicas, adding replicas and removing replicas.
type Row = (i32, Vec<i32>, Vec<i32>, Vec<i32>);

fn list(fixture: &MetadataFixture, named: Option<(&str, i32)>) -> Vec<Row> {
    let topics = named.map(|(name, index)| {
        vec![
            ListPartitionReassignmentsTopics::default()
                .with_name(topic_name(name))
                .with_partition_indexes(vec![index]),
        ]
    });
    let request = ListPartitionReassignmentsRequest::default().with_topics(topics);
    let response = list_reassignments(fixture.builder.current(), &request);
    let ids = |ids: &[BrokerId]| ids.iter().map(|id| id.0).collect();
    let rows = response.topics.iter().flat_map(|topic| &topic.partitions);
    rows.map(|row| {
        (row.partition_index, ids(&row.replicas), ids(&row.adding_replicas), ids(&row.removing_replicas))
    })
    .collect()
}

#[test]
fn only_partitions_being_reassigned_are_listed() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(7, "t", 2);
    assert_eq!(list(&fixture, None), []);
    let topic = fixture.state.topic("t").unwrap().clone();
    let retained_replica = topic.partitions[1].replicas[0];
    let peer = fixture.state.next_ids().1;
    let command = Command::RegisterBroker {
        node: NodeId(4),
        directory: Uuid::nil(),
        incarnation: Uuid::nil(),
        rack: None,
        listeners: Default::default(),
        raft: None,
    };
    fixture.apply(&command);
    let adding = Replica { node: NodeId(4), peer: PeerId(peer.0 + 10) };
    fixture.apply(&Command::PlaceReplicas {
        id: topic.id,
        partition: 1,
        replicas: vec![retained_replica, adding],
    });
    let removing: Vec<i32> = topic.partitions[1].replicas[1..].iter().map(|replica| replica.node.0).collect();
    let all: Vec<i32> = [vec![retained_replica.node.0, 4], removing.clone()].concat();
    let expected = [(1, all, vec![4], removing)];
    assert_eq!(list(&fixture, None), expected);
    assert_eq!(list(&fixture, Some(("t", 1))), expected);
    assert_eq!(list(&fixture, Some(("t", 0))), []);
    assert_eq!(list(&fixture, Some(("nope", 1))), []);
}
