//! Tests of proposals during a leadership transfer.

use chronik_net_codec::ErrorCode;
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::message::*;

/// Creates a cluster in which the topic's leader has started a transfer to an unresponsive node.
fn cluster_in_leader_transfer() -> (Cluster, RaftGroupId, i32, i32) {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let other = cluster.other_running_nodes(leader)[0];
    cluster.pause(other);
    let members = &cluster[leader].shard.context.partitions[&group].members;
    let to = members.iter().find(|member| member.node.0 == other).expect("a replica").peer;
    assert!(cluster[leader].shard.context.driver.transfer_leader(group, to));
    (cluster, group, leader, other)
}

#[test]
fn held_proposals_are_rejected_with_the_new_leader_after_the_transfer() {
    let (mut cluster, group, leader, other) = cluster_in_leader_transfer();
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.advance(20);
    assert!(cluster.take_produce_outcome(leader, call).is_none(), "the batch is held during the transfer");
    cluster.resume(other);
    cluster.run_until_idle();
    assert_eq!(cluster.wait_for_leader(group), other);
    let outcome = cluster
        .take_produce_outcome(leader, call)
        .expect("the producer is answered as soon as the transfer completes");
    assert_eq!(outcome.error, ErrorCode::NotLeaderOrFollower);
    assert_eq!(outcome.leader.map(|hint| hint.node.0), Some(other));
    assert_eq!(cluster.produce(other, group, small_batch(), Acks::All).base_offset.0, 0);
}

#[test]
fn held_proposals_resume_in_order_when_the_transfer_fails() {
    let (mut cluster, group, leader, _) = cluster_in_leader_transfer();
    let calls: Vec<Call> =
        (0..3).map(|_| cluster.send_produce(leader, group, small_batch(), Acks::All)).collect();
    cluster.advance(20);
    cluster.advance(700);
    assert_eq!(cluster.wait_for_leader(group), leader, "the transfer was aborted");
    for (offset, call) in (0..).zip(calls) {
        let outcome = cluster.take_produce_outcome(leader, call).expect("answered");
        assert_eq!((outcome.error, outcome.base_offset.0), (ErrorCode::None, offset));
    }
    assert!(cluster[leader].shard.clients.is_empty());
}

#[test]
fn held_proposal_that_timed_out_is_never_written() {
    let (mut cluster, group, leader, _) = cluster_in_leader_transfer();
    let slice = ProduceSlice { timeout_ms: 100, ..produce_slice(vec![(group, small_batch())], Acks::All) };
    let call = cluster[leader].send(Request::Produce(slice));
    cluster.advance(150);
    let outcome = cluster.take_produce_outcome(leader, call).expect("the request has timed out");
    assert_eq!(outcome.error, ErrorCode::RequestTimedOut);
    cluster.advance(700);
    assert_eq!(cluster.high_watermark(leader, group), 0);
    assert_eq!(cluster[leader].shard.context.memory.held_bytes, 0);
}
