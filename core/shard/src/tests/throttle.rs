//! Tests of throttled catch-up, measured in bytes over simulated time.

use std::cell::Cell;
use std::rc::Rc;

use chronik_core_config::layers::ConfigMap;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::membership::{partition_view, reassign};
use super::*;
use crate::message::*;

const BATCH_BYTES: usize = 100 << 10;

const BATCHES: usize = 120;

fn cluster_with_rate(config: &str, rate: u64) -> Cluster {
    let configs = ConfigMap::from([(config.to_owned(), rate.to_string())]);
    Cluster::with_setup(&Setup { configs, ..Setup::default() })
}

/// Counts the bytes of entries that are sent to a node.
fn count_bytes_sent_to(cluster: &mut Cluster, node: i32) -> Rc<Cell<u64>> {
    let counted = Rc::new(Cell::new(0));
    let counter = counted.clone();
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        if let PeerMessage::Raft { group, message } = message
            && to == NodeId(node)
            && *group != RaftGroupId::METADATA
        {
            let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
            counter.set(counter.get() + bytes as u64);
        }
        false
    }));
    counted
}

fn produce_backlog(cluster: &mut Cluster, leader: i32, group: RaftGroupId) {
    for _ in 0..BATCHES {
        assert_eq!(
            cluster.produce(leader, group, batch_of_size(BATCH_BYTES), Acks::All).error,
            ErrorCode::None
        );
    }
}

/// Returns whether a record is acknowledged within a few heartbeats, which is far sooner than a throttled
/// append would allow.
fn is_acknowledged_soon(cluster: &mut Cluster, leader: i32, group: RaftGroupId) -> bool {
    let call = cluster.send_produce(leader, group, batch_of_size(10), Acks::All);
    cluster.run_until_idle();
    (0..20).any(|_| {
        let outcome = cluster.take_produce_outcome(leader, call);
        cluster.advance(if outcome.is_some() { 0 } else { 10 });
        outcome.is_some_and(|outcome| outcome.error == ErrorCode::None)
    })
}

/// Bytes allowed above the rate: one append, plus the entries that a replica may still lack when it is
/// promoted to voter.
const BURST_BYTES: u64 = 2 << 20;

/// Adds a replica on a second node at a throttled rate, while the partition receives writes.
fn add_throttled_replica(rate_config: &str, replicas_config: &str) {
    const RATE: u64 = 2_000_000;
    let mut cluster = cluster_with_rate(rate_config, RATE);
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[(replicas_config, "*")]);
    let leader = cluster.wait_for_leader(group);
    produce_backlog(&mut cluster, leader, group);
    let new_replica = cluster.other_running_nodes(leader)[0];
    let sent = count_bytes_sent_to(&mut cluster, new_replica);
    reassign(&mut cluster, &[leader, new_replica]);
    let start_ms = cluster.now.mono_ms;
    let mut took_ms = 0;
    while partition_view(&cluster).is_reassigning() || cluster.isr(leader, group).len() < 2 {
        took_ms = cluster.now.mono_ms - start_ms;
        assert!(took_ms < 30_000, "the reassignment completes within 30 s");
        let allowed = took_ms * RATE / 1_000 + BURST_BYTES;
        assert!(
            sent.get() <= allowed,
            "{} bytes were sent in {took_ms} ms, which exceeds the rate",
            sent.get()
        );
        assert!(
            is_acknowledged_soon(&mut cluster, leader, group),
            "an acknowledgement was delayed {took_ms} ms into the reassignment"
        );
        cluster.advance(10);
    }
    let ideal_ms = (BATCHES * BATCH_BYTES) as u64 * 1_000 / RATE;
    assert!(
        (ideal_ms / 2..ideal_ms * 3).contains(&took_ms),
        "the reassignment took {took_ms} ms, expected about {ideal_ms} ms"
    );
    assert_eq!(cluster.wait_for_leader(group), leader, "throttling causes no leader change");
    cluster.wait_until("the new replica has caught up", |cluster| {
        cluster.high_watermark(new_replica, group) == cluster.high_watermark(leader, group)
    });
}

#[test]
fn a_follower_that_a_new_leader_needs_is_not_throttled() {
    for is_leader_killed in [true, false] {
        let mut cluster = cluster_with_rate("follower.replication.throttled.rate", 50_000);
        let group = cluster.create_topic(TOPIC, 1, &[("follower.replication.throttled.replicas", "*")]);
        let former = cluster.wait_for_leader(group);
        let [behind, next] = cluster.other_running_nodes(former)[..] else { panic!("two followers") };
        cluster.kill(behind, true);
        produce_backlog(&mut cluster, former, group);
        cluster.restart(behind);
        cluster.advance(1_000);
        assert_eq!(cluster.isr(former, group).len(), 2, "the follower is throttled");
        match is_leader_killed {
            true => cluster.kill(former, true),
            // Its node stays connected to the throttled one, so only its successor can tell that it no longer leads.
            false => {
                cluster.drop_filter = Some(Box::new(move |from, to, message| {
                    [from.0, to.0].contains(&former)
                        && matches!(message, PeerMessage::Raft { .. } | PeerMessage::Heartbeats(_))
                }))
            }
        }
        // This wakes the successor if it is quiescent.
        cluster[next].handle(crate::Event::NodeDown { node: NodeId(former), refused: false });
        cluster.wait_until("the successor is elected", |cluster| {
            cluster[next].shard.context.is_elected(group) || cluster.current_leader(group) == Some(next)
        });
        let elected_ms = cluster.now.mono_ms;
        cluster.wait_until("it serves clients", |cluster| cluster.current_leader(group) == Some(next));
        let took_ms = cluster.now.mono_ms - elected_ms;
        assert!(took_ms < 5_000, "{took_ms} ms, leader killed: {is_leader_killed}");
    }
}

#[test]
fn leader_throttle_limits_the_catch_up_rate() {
    add_throttled_replica("leader.replication.throttled.rate", "leader.replication.throttled.replicas");
}

#[test]
fn throttled_appends_are_small_if_the_round_trip_is_short() {
    let mut cluster = cluster_with_rate("leader.replication.throttled.rate", 2_000_000);
    let group =
        cluster.create_topic_with_replicas(TOPIC, 1, 1, &[("leader.replication.throttled.replicas", "*")]);
    let leader = cluster.wait_for_leader(group);
    produce_backlog(&mut cluster, leader, group);
    let new_replica = cluster.other_running_nodes(leader)[0];
    let sent = count_bytes_sent_to(&mut cluster, new_replica);
    reassign(&mut cluster, &[leader, new_replica]);
    cluster.advance(1_000);
    let bursts = Vec::from_iter((0..200).map(|_| {
        sent.set(0);
        cluster.advance(10);
        sent.get()
    }));
    assert!(bursts.iter().all(|bytes| *bytes <= 128 << 10), "{bursts:?}");
    assert!(bursts.iter().sum::<u64>() > 3_000_000, "{bursts:?}");
}

#[test]
fn follower_throttle_limits_the_catch_up_rate() {
    add_throttled_replica("follower.replication.throttled.rate", "follower.replication.throttled.replicas");
}

#[test]
fn replica_that_is_in_sync_or_needed_for_quorum_is_not_throttled() {
    for side in ["leader", "follower"] {
        let mut cluster = cluster_with_rate(&format!("{side}.replication.throttled.rate"), 1_000);
        let replicas = format!("{side}.replication.throttled.replicas");
        let group = cluster.create_topic(TOPIC, 1, &[(&replicas, "*"), ("min.insync.replicas", "2")]);
        let leader = cluster.wait_for_leader(group);
        let [lagging_node, other] = cluster.other_running_nodes(leader)[..] else { panic!("three nodes") };
        let before_ms = cluster.now.mono_ms;
        produce_backlog(&mut cluster, leader, group);
        assert!(cluster.now.mono_ms - before_ms < 2_000, "{side}: in-sync replicas are not throttled");
        let is_reported = |cluster: &Cluster, node: i32| {
            cluster[node]
                .shard
                .conditions()
                .iter()
                .any(|one| one.is(chronik_core_health::Kind::CatchUpThrottled))
        };
        assert!(!(1..=3).any(|node| is_reported(&cluster, node)), "{side}");
        cluster.kill(lagging_node, true);
        produce_backlog(&mut cluster, leader, group);
        cluster.restart(lagging_node);
        cluster.advance(3_000);
        assert!(is_reported(&cluster, if side == "leader" { leader } else { lagging_node }), "{side}");
        let leader_high_watermark = cluster.high_watermark(leader, group);
        let high_watermark = cluster.high_watermark(lagging_node, group);
        assert!(
            high_watermark < leader_high_watermark,
            "{side}: the lagging replica must be throttled, but has {high_watermark} of {leader_high_watermark} records"
        );
        assert!(is_acknowledged_soon(&mut cluster, leader, group));
        // With the other follower down, every commit needs the lagging replica.
        cluster.kill(other, true);
        cluster.wait_until("the lagging replica has caught up", |cluster| {
            cluster.isr(leader, group).len() == 2
                && cluster.high_watermark(lagging_node, group) >= leader_high_watermark
        });
        assert!(is_acknowledged_soon(&mut cluster, leader, group), "{side}");
    }
}

/// An append is charged at its maximum size before it is sent. That charge must be refunded when a snapshot
/// is sent instead, or the next append would wait for minutes.
#[test]
fn a_catch_up_that_starts_with_a_snapshot_is_charged_only_for_the_bytes_sent() {
    for side in ["leader", "follower"] {
        let mut cluster = cluster_with_rate(&format!("{side}.replication.throttled.rate"), 10_000);
        let replicas = format!("{side}.replication.throttled.replicas");
        let group = cluster.create_topic(TOPIC, 1, &[(&replicas, "*"), ("segment.bytes", "1048576")]);
        let leader = cluster.wait_for_leader(group);
        let lagging_node = cluster.other_running_nodes(leader)[0];
        cluster.kill(lagging_node, true);
        produce_backlog(&mut cluster, leader, group);
        cluster.advance(40_000);
        let items = vec![DeleteItem { group, before: KafkaOffset(BATCHES as i64) }];
        cluster.call(leader, Request::DeleteRecords { items, timeout_ms: 5_000 });
        cluster.advance(2_000);
        let start = cluster[leader].shard.context.driver.log_start(group).expect("the Raft group exists");
        assert!(start.index.0 > 0, "{side}: the Raft log start has moved");
        assert_eq!(cluster.produce(leader, group, batch_of_size(10), Acks::All).error, ErrorCode::None);
        cluster.restart(lagging_node);
        cluster.advance(30_000);
        assert_eq!(cluster.high_watermark(lagging_node, group), BATCHES as i64 + 1, "{side}");
    }
}

/// The advance charge of 128 KiB would take two minutes at this rate.
#[test]
fn a_move_under_a_low_throttle_waits_only_for_the_bytes_sent() {
    for (record_count, leader_changes) in [(0, 0), (0, 2), (3, 0), (3, 2)] {
        let mut cluster = cluster_with_rate("leader.replication.throttled.rate", 1_000);
        let group = cluster.create_topic_with_replicas(
            TOPIC,
            1,
            1,
            &[("leader.replication.throttled.replicas", "*")],
        );
        let leader = cluster.wait_for_leader(group);
        for _ in 0..record_count {
            assert_eq!(cluster.produce(leader, group, batch_of_size(100), Acks::All).error, ErrorCode::None);
        }
        for _ in 0..leader_changes {
            cluster.kill(leader, true);
            cluster.restart(leader);
            cluster.advance(5_000);
        }
        reassign(&mut cluster, &[1, 2, 3]);
        cluster.advance(20_000);
        assert!(
            !partition_view(&cluster).is_reassigning(),
            "{record_count} records, {leader_changes} restarts"
        );
    }
}
