//! Tests that no running node misses the deletion of a topic that it could go on serving.

use chronik_net_codec::StrBytes;
use chronik_net_codec::messages::{DeleteTopicsRequest, TopicName};
use chronik_wal::types::{NodeId, RaftGroupId};
use kafka_protocol::ResponseError;

use super::membership::reassign;
use super::*;
use crate::Event;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::{Reply, Request};

/// Returns a cluster, its active controller, and another node, which has the only replica of the topic if `is_only_replica`.
fn cluster_with_topic(is_only_replica: bool) -> (Cluster, i32, i32) {
    let (mut cluster, ..) = Cluster::with_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let node = cluster.other_running_nodes(controller)[0];
    if is_only_replica {
        reassign(&mut cluster, &[node]);
    }
    cluster.advance(10_000);
    (cluster, controller, node)
}

fn delete_request(timeout_ms: u32) -> Request {
    let request =
        DeleteTopicsRequest::default().with_topic_names(vec![TopicName(StrBytes::from_static_str(TOPIC))]);
    Request::Controller { request: Box::new(ControllerRequest::DeleteTopics(request, 5)), timeout_ms }
}

/// Deletes the topic through a node. Returns the warning, or the reason of a timeout.
fn delete(cluster: &mut Cluster, node: i32, timeout_ms: u32) -> Result<String, String> {
    let Reply::Controller(reply) = cluster.call(node, delete_request(timeout_ms)) else {
        panic!("a controller response")
    };
    match *reply {
        ControllerReply::DeleteTopics(response) if response.responses[0].error_code == 0 => {
            Ok(response.responses[0].error_message.as_deref().unwrap_or_default().to_owned())
        }
        ControllerReply::Refused(ResponseError::RequestTimedOut, reason) => Err(reason),
        other => panic!("{other:?}"),
    }
}

fn has_topic(cluster: &Cluster, node: i32) -> bool {
    cluster[node].shard.context.snapshot.topic(TOPIC).is_some()
}

#[test]
fn a_deletion_waits_for_the_only_replica_whose_link_to_the_controller_has_failed() {
    for is_noticed in [false, true] {
        let (mut cluster, controller, node) = cluster_with_topic(true);
        cluster.cut(controller, node);
        if is_noticed {
            cluster[controller].handle(Event::NodeDown { node: NodeId(node), refused: false });
            cluster[node].handle(Event::NodeDown { node: NodeId(controller), refused: false });
        }
        let reason = delete(&mut cluster, controller, 1_000).expect_err("the node would miss the deletion");
        assert!(reason.contains(&format!("node {node} runs")), "{reason}");
        assert!(has_topic(&cluster, controller));

        // The third node becomes the active controller while this request waits.
        cluster.advance(3_000);
        let third_node = 6 - controller - node;
        assert_eq!(delete(&mut cluster, third_node, 30_000), Ok(String::new()));
        cluster.advance(10);
        assert!(!has_topic(&cluster, node));
    }
}

#[test]
fn deletions_beyond_the_limit_are_rejected_at_once() {
    let (mut cluster, controller, node) = cluster_with_topic(true);
    cluster.cut(controller, node);
    (0..512).for_each(|_| _ = cluster[controller].send(delete_request(2_000)));
    let Reply::Controller(reply) = cluster.call(controller, delete_request(2_000)) else {
        panic!("a controller response")
    };
    assert!(matches!(*reply, ControllerReply::Refused(ResponseError::NotController, _)), "{reply:?}");
}

#[test]
fn a_minority_that_is_cut_off_delays_no_deletion() {
    let (mut cluster, controller, node) = cluster_with_topic(false);
    cluster.cut(controller, node);
    assert_eq!(delete(&mut cluster, controller, 1_000), Ok(String::new()));
}

#[test]
fn a_topic_on_a_node_that_no_other_reaches_is_deleted_with_a_warning() {
    let (mut cluster, controller, node) = cluster_with_topic(true);
    cluster.kill(node, true);
    let warning = delete(&mut cluster, controller, 5_000).expect("the node may be dead");
    assert!(warning.contains(&format!("node {node} is unreachable")), "{warning}");
    assert!(!has_topic(&cluster, controller));
}
