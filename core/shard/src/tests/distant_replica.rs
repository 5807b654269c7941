//! Tests of a healthy replica behind a slow network. Under steady load, it never has every committed record.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use chronik_net_codec::ErrorCode;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::membership::{partition_view, reassign};
use super::*;
use crate::Event;
use crate::message::*;

/// The first of the two distant nodes.
const DISTANT: i32 = 4;
const PRODUCE_EVERY_MS: u64 = 10;

/// Starts five nodes, and a partition on `replicas` that requires `min_isr` of them.
fn start(replicas: &[i32], min_isr: &str) -> (Cluster, RaftGroupId) {
    let mut cluster = Cluster::start_nodes(&Setup::default(), 5);
    cluster.advance(3_000);
    let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", min_isr)]);
    reassign(&mut cluster, replicas);
    cluster.advance(5_000);
    assert!(!partition_view(&cluster).is_reassigning());
    (cluster, group)
}

fn is_delayed(group: RaftGroupId, from: NodeId, message: &PeerMessage) -> bool {
    from.0 >= DISTANT && matches!(message, PeerMessage::Raft { group: of, .. } if *of == group)
}

/// Produces for 20 s, while the distant nodes' messages about the partition take `delay_ms`. Calls `check` before each record.
fn produce_steadily(cluster: &mut Cluster, group: RaftGroupId, delay_ms: u64, check: impl Fn(&Cluster, i32)) {
    let held = Rc::new(RefCell::new(Vec::new()));
    let sink = Rc::clone(&held);
    cluster.drop_filter = Some(Box::new(move |from, to, message| {
        let is_held = is_delayed(group, from, message);
        sink.borrow_mut().extend(is_held.then(|| (from, to, message.clone())));
        is_held
    }));
    let mut in_transit = VecDeque::new();
    for now_ms in (0..20_000).step_by(PRODUCE_EVERY_MS as usize) {
        in_transit.extend(held.take().into_iter().map(|message| (now_ms + delay_ms, message)));
        for _ in 0..in_transit.partition_point(|(due_ms, _)| *due_ms <= now_ms) {
            let (_, (from, to, message)) = in_transit.pop_front().expect("the message is due");
            cluster[to.0].handle(Event::Peer { from, message });
        }
        if let Some(leader) = cluster.current_leader(group) {
            check(cluster, leader);
            cluster.send_produce(leader, group, small_batch(), Acks::Leader);
        }
        cluster.advance(PRODUCE_EVERY_MS);
    }
}

#[test]
fn a_distant_replica_returns_to_the_isr_under_steady_load() {
    for (delay_ms, returns) in [(150, true), (700, true), (3_000, false)] {
        let (mut cluster, group) = start(&[1, 2, DISTANT], "2");
        cluster.kill(DISTANT, true);
        cluster.advance(10_000);
        let leader = cluster.wait_for_leader(group);
        assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
        cluster.restart(DISTANT);
        produce_steadily(&mut cluster, group, delay_ms, |_, _| {});
        assert_eq!(cluster.isr(leader, group).contains(&DISTANT), returns, "{delay_ms} ms");
    }
}

#[test]
fn a_move_to_a_distant_replica_completes_under_steady_load_and_keeps_the_minimum_isr() {
    let cases: [(&[i32], usize); 3] = [(&[1, DISTANT], 2), (&[1, 2, DISTANT], 2), (&[1, 2, DISTANT], 3)];
    for (target, min_isr) in cases {
        let (mut cluster, group) = start(&[1, 2, 3], &min_isr.to_string());
        // Otherwise the move would be over before the load begins.
        cluster.drop_filter = Some(Box::new(move |from, _, message| is_delayed(group, from, message)));
        reassign(&mut cluster, target);
        produce_steadily(&mut cluster, group, 200, |cluster, leader| {
            let isr = cluster.isr(leader, group);
            assert!(isr.len() >= min_isr, "{target:?} has the ISR {isr:?}");
        });
        assert!(!partition_view(&cluster).is_reassigning(), "{target:?}");
    }
}

#[test]
fn a_move_waits_for_a_slow_replica_even_while_the_partition_is_below_the_minimum_isr() {
    let (mut cluster, group) = start(&[1, 2, 3], "3");
    cluster.drop_filter = Some(Box::new(move |from, _, message| is_delayed(group, from, message)));
    reassign(&mut cluster, &[1, 2, DISTANT]);
    cluster.kill(3, true);
    produce_steadily(&mut cluster, group, 2_000, |_, _| {});
    cluster.restart(3);
    cluster.advance(3_000);
    let leader = cluster.wait_for_leader(group);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
}

#[test]
fn a_move_waits_for_a_new_replica_that_is_seconds_behind() {
    let cases: [(&[i32], &[i32], usize); 5] = [
        (&[1, 2, 3], &[1, 2, 4], 3),
        (&[1, 2, 3], &[1, 4, 5], 2),
        (&[1, 2, 3], &[1, 2, 3, 4, 5], 3),
        (&[1, 2], &[1, 4], 2),
        (&[1], &[1, 4], 1),
    ];
    for (replicas, target, min_isr) in cases {
        let (mut cluster, group) = start(replicas, &min_isr.to_string());
        cluster.drop_filter = Some(Box::new(move |from, _, message| is_delayed(group, from, message)));
        reassign(&mut cluster, target);
        produce_steadily(&mut cluster, group, 2_000, |cluster, leader| {
            assert_eq!(cluster.isr(leader, group).len(), replicas.len(), "{target:?}");
            assert_eq!(cluster[leader].shard.context.voter_count(group), replicas.len(), "{target:?}");
        });
        cluster.drop_filter = None;
        cluster.wait_until("the partition has moved", |cluster| !partition_view(cluster).is_reassigning());
    }
}

#[test]
fn leadership_is_not_transferred_on_request_to_an_in_sync_replica_that_is_seconds_behind() {
    let (mut cluster, group) = start(&[1, 2, DISTANT], "2");
    cluster.wait_until("the preferred replica leads", |cluster| cluster.current_leader(group) == Some(1));
    produce_steadily(&mut cluster, group, 2_000, |_, _| {});
    assert!(cluster.isr(1, group).contains(&DISTANT));
    let before_ms = cluster.now.mono_ms;
    let reply = cluster.call(1, Request::TransferLeader { group, to: Some(NodeId(DISTANT)) });
    assert!(matches!(reply, Reply::Transferred(Err(ErrorCode::PreferredLeaderNotAvailable))), "{reply:?}");
    assert_eq!(cluster.produce(1, group, small_batch(), Acks::All).error, ErrorCode::None);
    assert!(cluster.now.mono_ms < before_ms + 100, "no producer has waited for a transfer");
}
