//! Tests of leader elections that a client requests through a node that is not involved in the transfer.

use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::controller::elections::Election;
use crate::message::*;

fn election(cluster: &Cluster, group: RaftGroupId, to: i32) -> Election {
    let topic_id = cluster[1].shard.context.partitions[&group].name.topic_id;
    Election { topic_id, partition: 0, group, to: NodeId(to) }
}

fn elect(cluster: &mut Cluster, node: i32, elections: Vec<Election>) -> Vec<Election> {
    match cluster.call(node, Request::Elect { elections, timeout_ms: 4_000 }) {
        Reply::Elected(failed_elections) => failed_elections,
        other => panic!("expected an Elect reply, got {other:?}"),
    }
}

#[test]
fn election_reaches_the_leader_from_any_node() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    for _ in 0..2 {
        let leader = cluster.wait_for_leader(group);
        let [to, third_node] = cluster.other_running_nodes(leader)[..] else { panic!("three nodes") };
        let requested_election = election(&cluster, group, to);
        assert_eq!(elect(&mut cluster, third_node, vec![requested_election]), []);
        assert_eq!(cluster.wait_for_leader(group), to);
        let second_election = election(&cluster, group, third_node);
        assert_eq!(
            elect(&mut cluster, to, vec![second_election]),
            [],
            "the request also works on the leader's own node"
        );
        assert_eq!(cluster.wait_for_leader(group), third_node);
    }
}

#[test]
fn election_of_the_current_leader_or_a_deleted_partition_completes_immediately() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let current_leader_election = election(&cluster, group, leader);
    let deleted_partition_election = Election { partition: 7, ..current_leader_election };
    assert_eq!(elect(&mut cluster, leader, vec![current_leader_election, deleted_partition_election]), []);
}

#[test]
fn failed_election_is_reported_at_the_timeout() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let to = cluster.other_running_nodes(leader)[0];
    cluster.kill(to, true);
    let requested_election = election(&cluster, group, to);
    let call =
        cluster[leader].send(Request::Elect { elections: vec![requested_election], timeout_ms: 4_000 });
    cluster.advance(5_000);
    let Reply::Elected(failed_elections) = cluster.wait_for_reply(leader, call) else {
        panic!("expected an Elect reply")
    };
    assert_eq!(failed_elections, [requested_election]);
    assert_eq!(cluster.wait_for_leader(group), leader);
}
