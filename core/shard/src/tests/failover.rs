//! Tests that a new leader immediately has the state of idempotent producers and leader epochs.

use chronik_core_config::timing::RaftTiming;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{LeaderEpoch, NodeId, RaftGroupId};

use super::*;
use crate::message::*;

fn produce_sequence(cluster: &mut Cluster, node: i32, group: RaftGroupId, sequence: i32) -> (ErrorCode, i64) {
    let outcome = cluster.produce(node, group, idempotent_batch(5, 0, sequence, 1), Acks::All);
    (outcome.error, outcome.base_offset.0)
}

/// Transfers leadership to a node.
fn transfer(cluster: &mut Cluster, group: RaftGroupId, to: i32) {
    let leader = cluster.wait_for_leader(group);
    cluster.wait_until("the target is in the ISR", |cluster| cluster.isr(leader, group).contains(&to));
    match cluster.call(leader, Request::TransferLeader { group, to: Some(NodeId(to)) }) {
        Reply::Transferred(result) => assert_eq!(result, Ok(())),
        other => panic!("expected a TransferLeader reply, got {other:?}"),
    }
}

#[test]
fn a_new_leader_knows_what_the_old_one_has_acknowledged() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    assert_eq!(produce_sequence(&mut cluster, old_leader, group, 0), (ErrorCode::None, 0));
    assert_eq!(produce_sequence(&mut cluster, old_leader, group, 1), (ErrorCode::None, 1));
    cluster.kill(old_leader, true);
    let new_leader = cluster.wait_for_leader(group);
    assert_eq!(
        produce_sequence(&mut cluster, new_leader, group, 1),
        (ErrorCode::None, 1),
        "the retry gets the original offset"
    );
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 2), (ErrorCode::None, 2));
    assert_eq!(cluster.read_all(group, 0), [0, 1, 2]);
}

/// librdkafka sends batches out of order when the old leader's rejection of an earlier batch arrives after a
/// later batch was sent to the new leader.
#[test]
fn batch_that_overtakes_another_after_a_leader_change_gets_a_retriable_error() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    assert_eq!(produce_sequence(&mut cluster, old_leader, group, 0), (ErrorCode::None, 0));
    assert_eq!(
        produce_sequence(&mut cluster, old_leader, group, 2).0,
        ErrorCode::OutOfOrderSequenceNumber,
        "there has been no leader change"
    );
    cluster.kill(old_leader, true);
    let new_leader = cluster.wait_for_leader(group);
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 2).0, ErrorCode::NotLeaderOrFollower);
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 1), (ErrorCode::None, 1));
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 2), (ErrorCode::None, 2));

    // The same applies to an unknown producer, whose first batch may still be in transit.
    let produce_as_unknown_producer = |cluster: &mut Cluster, sequence| {
        let outcome = cluster.produce(new_leader, group, idempotent_batch(6, 0, sequence, 1), Acks::All);
        (outcome.error, outcome.base_offset.0)
    };
    assert_eq!(produce_as_unknown_producer(&mut cluster, 1).0, ErrorCode::NotLeaderOrFollower);
    assert_eq!(produce_as_unknown_producer(&mut cluster, 0), (ErrorCode::None, 3));
    assert_eq!(produce_as_unknown_producer(&mut cluster, 1), (ErrorCode::None, 4));

    // After the grace period, a gap that has not closed is rejected, and a producer whose state has expired
    // is accepted.
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 9).0, ErrorCode::NotLeaderOrFollower);
    let produce_as_expired_producer = |cluster: &mut Cluster| {
        cluster.produce(new_leader, group, idempotent_batch(7, 0, 9, 1), Acks::All).error
    };
    assert_eq!(produce_as_expired_producer(&mut cluster), ErrorCode::NotLeaderOrFollower);
    cluster.advance(2_500);
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 9).0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(produce_as_expired_producer(&mut cluster), ErrorCode::None);
    assert_eq!(cluster.read_all(group, 0), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn replicated_in_flight_batch_is_a_duplicate_at_the_new_leader() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    // The followers get the batch, but the old leader never receives their responses.
    cluster.drop_filter = Some(Box::new(move |_, to, _| to == NodeId(old_leader)));
    let call = cluster.send_produce(old_leader, group, idempotent_batch(5, 0, 0, 1), Acks::All);
    cluster.run_until_idle();
    assert!(cluster.take_produce_outcome(old_leader, call).is_none());
    cluster.kill(old_leader, true);
    cluster.drop_filter = None;
    let new_leader = cluster.wait_for_leader(group);
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 0), (ErrorCode::None, 0));
    assert_eq!(produce_sequence(&mut cluster, new_leader, group, 1), (ErrorCode::None, 1));
    assert_eq!(cluster.read_all(group, 0), [0, 1]);
}

#[test]
fn lost_in_flight_batch_is_not_treated_as_a_duplicate() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    cluster.produce(old_leader, group, batch_of_values(&[b"first"], WALL_MS), Acks::All);
    cluster.isolate(old_leader);
    let lost = cluster.send_produce(old_leader, group, idempotent_batch(5, 0, 0, 1), Acks::All);
    cluster.advance(1_500);
    assert_eq!(
        cluster.take_produce_outcome(old_leader, lost).expect("answered").error,
        ErrorCode::NotLeaderOrFollower
    );
    let new_leader = cluster.wait_for_leader(group);
    cluster.produce(new_leader, group, batch_of_values(&[b"a", b"b"], WALL_MS), Acks::All);
    cluster.heal();
    cluster.wait_until("the old leader's uncommitted entries are replaced", |cluster| {
        cluster.high_watermark(old_leader, group) == 3
    });
    transfer(&mut cluster, group, old_leader);
    assert_eq!(
        produce_sequence(&mut cluster, old_leader, group, 0),
        (ErrorCode::None, 3),
        "the lost batch is appended as a new one"
    );
    assert_eq!(
        produce_sequence(&mut cluster, old_leader, group, 0),
        (ErrorCode::None, 3),
        "a further retry is a duplicate"
    );
    assert_eq!(produce_sequence(&mut cluster, old_leader, group, 1), (ErrorCode::None, 4));
    assert_eq!(cluster.read_all(group, 0), [0, 1, 2, 3, 4]);
}

#[test]
fn epochs_end_at_the_same_offsets_on_every_leader() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let mut ends = Vec::new();
    for _ in 0..3 {
        let leader = cluster.wait_for_leader(group);
        cluster.produce(leader, group, batch_of_values(&[b"a", b"b"], WALL_MS), Acks::All);
        let term = cluster[leader]
            .shard
            .context
            .driver
            .leadership(group)
            .expect("the leader has the Raft group")
            .term();
        ends.push((term.leader_epoch(), cluster.high_watermark(leader, group)));
        cluster.kill(leader, true);
        cluster.wait_for_leader(group);
        cluster.restart(leader);
        cluster.wait_until("the restarted node has caught up", |cluster| {
            cluster.high_watermark(leader, group) == ends.len() as i64 * 2
        });
    }
    let leader = cluster.wait_for_leader(group);
    for (epoch, end) in ends {
        let query = EpochQuery { group, current_epoch: LeaderEpoch::UNKNOWN, epoch };
        match cluster.call(leader, Request::EpochEnd(vec![query])) {
            Reply::EpochEnds(responses) => {
                assert_eq!(
                    (responses[0].error, responses[0].epoch, responses[0].end_offset.0),
                    (ErrorCode::None, epoch, end)
                );
            }
            other => panic!("expected an OffsetForLeaderEpoch reply, got {other:?}"),
        }
    }
}

#[test]
fn a_silent_leader_is_replaced_after_the_configured_election_timeout() {
    for (election_timeout_ms, heartbeat_interval_ms) in [(300, 60), (300, 75), (1_500, 300), (3_000, 20)] {
        let mut setup = Setup::default();
        setup.limits.timing = RaftTiming { election_timeout_ms, heartbeat_interval_ms };
        let mut cluster = Cluster::with_setup(&setup);
        let group = cluster.create_topic(TOPIC, 1, &[]);
        let leader = cluster.wait_for_leader(group);
        assert_eq!(produce_sequence(&mut cluster, leader, group, 0).0, ErrorCode::None);
        cluster.pause(leader);
        cluster.advance(election_timeout_ms * 3 / 4);
        assert_eq!(
            cluster.current_leader(group),
            None,
            "a leader was elected before the election timeout of {election_timeout_ms} ms"
        );
        cluster.advance(election_timeout_ms * 4);
        assert!(
            cluster.current_leader(group).is_some(),
            "no leader was elected with an election timeout of {election_timeout_ms} ms"
        );
    }
}

#[test]
fn a_replica_sends_no_client_to_a_leader_that_has_resigned() {
    let mut cluster = Cluster::new();
    let partition = cluster.create_topic_with_replicas(TOPIC, 1, 2, &[]);
    let leader = cluster.wait_for_leader(partition);
    let members = &cluster[leader].shard.context.partitions[&partition].members;
    let follower = members.iter().map(|member| member.node.0).find(|node| *node != leader).unwrap();
    cluster.advance(2_000);
    cluster.kill(leader, true);
    // The two replicas cannot elect a successor.
    cluster.drop_filter = Some(Box::new(move |_, _, message| match message {
        PeerMessage::Raft { group, .. } => *group == partition,
        _ => false,
    }));
    cluster.restart(leader);
    cluster.advance(10_000);
    assert_eq!(cluster.current_leader(partition), None);
    let outcome = cluster.fetch(follower, partition, 0);
    assert_eq!((outcome.error, outcome.leader), (ErrorCode::NotLeaderOrFollower, None));
}
