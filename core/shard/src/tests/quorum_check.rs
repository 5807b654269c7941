//! Tests that a leader never gives a stale response after being isolated, suspended or quiescent.

use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{LeaderEpoch, RaftGroupId};

use super::*;
use crate::message::*;

fn latest_offset_request(group: RaftGroupId) -> Request {
    Request::ListOffsets(vec![OffsetQuery {
        group,
        timestamp: -1,
        current_epoch: LeaderEpoch::UNKNOWN,
        isolation: Isolation::ReadUncommitted,
    }])
}

fn error_and_offset(reply: Reply) -> (ErrorCode, i64) {
    match reply {
        Reply::Offsets(responses) => (responses[0].error, responses[0].offset.0),
        other => panic!("expected a ListOffsets reply, got {other:?}"),
    }
}

#[test]
fn suspended_leader_does_not_respond_from_stale_state() {
    for pause_ms in [350, 700, 3_000] {
        let mut cluster = Cluster::new();
        let group = cluster.create_topic(TOPIC, 1, &[]);
        let old_leader = cluster.wait_for_leader(group);
        cluster.produce(old_leader, group, small_batch(), Acks::All);
        cluster.pause(old_leader);
        cluster.notify_node_down(chronik_wal::types::NodeId(old_leader), false);
        cluster.advance(pause_ms);
        let acknowledged = cluster.current_leader(group).map_or(1, |new| {
            let outcome = cluster.produce(new, group, small_batch(), Acks::All);
            1 + i64::from(outcome.error == ErrorCode::None)
        });
        cluster.resume(old_leader);
        // The request arrives before any message from the other nodes, and is handled first.
        let list_offsets_call = cluster[old_leader].send(latest_offset_request(group));
        let produce_call = cluster.send_produce(old_leader, group, small_batch(), Acks::Leader);
        let (error, end) = error_and_offset(cluster.wait_for_reply(old_leader, list_offsets_call));
        assert!(
            error == ErrorCode::NotLeaderOrFollower || end >= acknowledged,
            "after a pause of {pause_ms} ms, ListOffsets returned {error:?} and end offset {end}, but \
             {acknowledged} records were acknowledged"
        );
        let responded =
            |cluster: &Cluster| cluster[old_leader].replies.iter().any(|(call, _)| *call == produce_call);
        cluster.wait_until("acks=1 is answered", responded);
        let outcome = cluster.take_produce_outcome(old_leader, produce_call).expect("answered");
        if outcome.error == ErrorCode::None {
            assert!(cluster.read_all(group, 0).contains(&outcome.base_offset.0), "{pause_ms}");
        }
    }
}

#[test]
fn isolated_leader_delays_responses_until_it_steps_down() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    cluster.produce(old_leader, group, small_batch(), Acks::All);
    cluster.isolate(old_leader);
    cluster.advance(310);
    let call = cluster[old_leader].send(latest_offset_request(group));
    let produce_call = cluster.send_produce(old_leader, group, small_batch(), Acks::Leader);
    let (error, _) = error_and_offset(cluster.wait_for_reply(old_leader, call));
    assert_eq!(error, ErrorCode::NotLeaderOrFollower);
    assert_eq!(
        cluster
            .take_produce_outcome(old_leader, produce_call)
            .expect("the produce request is answered too")
            .error,
        ErrorCode::NotLeaderOrFollower
    );
    assert!(cluster[old_leader].shard.clients.is_empty());
}

#[test]
fn quiescent_leader_contacts_its_quorum_before_responding() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(10_000);
    assert!(
        !cluster[leader].shard.context.driver.has_quorum_contact(group, cluster.now.mono_ms),
        "the Raft group is quiescent"
    );
    let before_ms = cluster.now.mono_ms;
    let call = cluster[leader].send(latest_offset_request(group));
    assert!(cluster[leader].take_reply(call).is_none());
    cluster.run_until_idle();
    assert_eq!(
        error_and_offset(
            cluster[leader].take_reply(call).expect("the response needs only a quorum round trip")
        ),
        (ErrorCode::None, 1)
    );
    assert_eq!(cluster.now.mono_ms, before_ms);
}

/// A stale leader must not return OFFSET_OUT_OF_RANGE: a consumer that has read higher offsets from the new
/// leader would reset its position.
#[test]
fn leader_contacts_its_quorum_before_reporting_offset_out_of_range() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(10_000);
    let before_ms = cluster.now.mono_ms;
    assert_eq!(
        cluster.fetch(leader, group, 1).error,
        ErrorCode::None,
        "a fetch at the log end offset is in range"
    );
    assert_eq!(cluster.fetch(leader, group, 2).error, ErrorCode::OffsetOutOfRange);
    assert_eq!(
        cluster.now.mono_ms, before_ms,
        "the response must need only a quorum round trip, not a timer"
    );
    cluster.advance(10_000);
    cluster.isolate(leader);
    assert_eq!(cluster.fetch(leader, group, 2).error, ErrorCode::NotLeaderOrFollower);
    assert!(cluster[leader].shard.clients.is_empty());
}

#[test]
fn replica_without_a_leader_for_long_reports_itself_orphaned() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    cluster.produce(old_leader, group, small_batch(), Acks::All);
    let is_orphaned_after = |cluster: &mut Cluster, wait_ms| {
        cluster.advance(wait_ms);
        let produced = cluster.produce(old_leader, group, small_batch(), Acks::All);
        let fetched = cluster.fetch(old_leader, group, 0);
        assert_eq!(
            (produced.error, fetched.error),
            (ErrorCode::NotLeaderOrFollower, ErrorCode::NotLeaderOrFollower)
        );
        assert_eq!(produced.is_orphaned, fetched.is_orphaned);
        produced.is_orphaned
    };
    cluster.isolate(old_leader);
    assert!(!is_orphaned_after(&mut cluster, 1_000), "an election may be under way");
    assert!(is_orphaned_after(&mut cluster, 2_500));
    cluster.heal();
    cluster.wait_until("the old leader knows the new leader", |cluster| {
        matches!(
            cluster[old_leader].shard.context.driver.leadership(group),
            Some(Leadership::Follower { .. })
        )
    });
    let produced = cluster.produce(old_leader, group, small_batch(), Acks::All);
    assert!(produced.leader.is_some() && !produced.is_orphaned);
}
