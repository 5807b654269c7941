//! Tests that many new topics are created a few at a time, and that responses do not wait for leaders that
//! cannot be elected.

use chronik_net_codec::messages::CreateTopicsRequest;
use chronik_net_codec::messages::create_topics_request::CreatableTopic;
use chronik_net_codec::{StrBytes, messages::TopicName};
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;

const TOPICS: usize = 1_200;

fn create_many_topics_request() -> Request {
    let topic = |number: usize| {
        CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_string(format!("many-{number}"))))
            .with_num_partitions(1)
            .with_replication_factor(3)
    };
    let request = CreateTopicsRequest::default().with_topics((0..TOPICS).map(topic).collect());
    Request::Controller { request: Box::new(ControllerRequest::CreateTopics(request)), timeout_ms: 10_000 }
}

fn created_count(cluster: &Cluster, node: i32) -> usize {
    cluster[node].shard.context.partitions.len() - 1
}

#[test]
fn many_topics_are_created_a_few_at_a_time_and_all_become_quiescent() {
    let mut cluster = Cluster::new();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let call = cluster[controller].send(create_many_topics_request());
    let mut active_groups_max = 0;
    for _ in 0..100_000 {
        if !cluster.step() {
            cluster.advance(1);
        }
        let driver = &cluster[controller].shard.context.driver;
        active_groups_max = active_groups_max.max(driver.group_count() - driver.quiescent_count());
        if created_count(&cluster, controller) == TOPICS {
            break;
        }
    }
    assert!(active_groups_max < TOPICS / 2, "{active_groups_max} Raft groups were active at once");
    let Reply::Controller(reply) = cluster.wait_for_reply(controller, call) else {
        panic!("expected a controller reply")
    };
    let ControllerReply::CreateTopics(response) = *reply else { panic!("expected a reply to CreateTopics") };
    assert!(response.topics.iter().all(|topic| topic.error_code == 0));
    cluster.wait_until(
        "all partitions are created, have a leader and are quiescent on every node",
        |cluster| {
            cluster.node_ids().into_iter().all(|node| {
                let driver = &cluster[node].shard.context.driver;
                let topics = &cluster[node].shard.context.snapshot.topics;
                let has_leader = |name: usize| {
                    topics
                        .get(&*format!("many-{name}"))
                        .is_some_and(|view| view.partitions[0].leader.is_some())
                };
                created_count(cluster, node) == TOPICS
                    && (0..TOPICS).all(has_leader)
                    && driver.group_count() - driver.quiescent_count() <= 1
            })
        },
    );
}

#[test]
fn creating_a_topic_without_a_quorum_succeeds_after_a_short_wait() {
    let mut cluster = Cluster::new();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let others = cluster.other_running_nodes(controller);
    // The other nodes have not noticed yet that this node is down.
    cluster.kill(others[1], false);
    let started_ms = cluster.now.mono_ms;
    let mut request = create_topic_request_with_replicas(TOPIC, 1, 2, &[]);
    if let Request::Controller { request, timeout_ms } = &mut request
        && let ControllerRequest::CreateTopics(creation) = &mut **request
    {
        *timeout_ms = 60_000;
        let assignment =
            chronik_net_codec::messages::create_topics_request::CreatableReplicaAssignment::default()
                .with_partition_index(0)
                .with_broker_ids([controller, others[1]].map(|node| node.into()).to_vec());
        creation.topics[0].num_partitions = -1;
        creation.topics[0].replication_factor = -1;
        creation.topics[0].assignments = vec![assignment];
    }
    let Reply::Controller(reply) = cluster.call(controller, request) else {
        panic!("expected a controller reply")
    };
    let ControllerReply::CreateTopics(created) = *reply else { panic!("expected a reply to CreateTopics") };
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
    let waited_ms = cluster.now.mono_ms - started_ms;
    assert!((1_000..2_000).contains(&waited_ms), "the response took {waited_ms} ms of simulated time");
    let group = cluster[controller].group(TOPIC, 0);
    assert_eq!(cluster.current_leader(group), None, "the partition has no quorum");
    cluster.restart(others[1]);
    cluster.wait_for_leader(group);
}
