//! Tests of elections while the messages between nodes wait behind records.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use chronik_net_codec::ErrorCode;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId, ShardId};

use super::*;
use crate::message::{Acks, PeerMessage};
use crate::{Event, ShardLimits};

/// Tells every node that all others are congested for the next minute.
fn report_congestion(cluster: &mut Cluster) {
    let until_ms = cluster.now.mono_ms + 60_000;
    for node in cluster.node_ids() {
        for other in cluster.node_ids().into_iter().filter(|other| *other != node) {
            cluster[node].shard.on_node_congested(NodeId(other), until_ms);
        }
    }
}

fn hold_messages(cluster: &mut Cluster, ms: u64) {
    cluster.holds_messages = true;
    cluster.advance(ms);
    cluster.holds_messages = false;
}

fn leaderships(cluster: &Cluster, group: RaftGroupId) -> Vec<Option<Leadership>> {
    cluster.node_ids().into_iter().map(|node| cluster[node].shard.context.driver.leadership(group)).collect()
}

#[test]
fn late_messages_depose_no_leader_while_the_network_is_congested() {
    for is_reported in [true, false] {
        let (mut cluster, group, leader) = Cluster::with_topic();
        if is_reported {
            report_congestion(&mut cluster);
        }
        cluster.produce(leader, group, small_batch(), Acks::All);
        let (before, call) =
            (leaderships(&cluster, group), cluster.send_produce(leader, group, small_batch(), Acks::All));
        hold_messages(&mut cluster, 4_000);
        assert_eq!(leaderships(&cluster, group) == before, is_reported);
        if is_reported {
            cluster.advance(10);
            assert_eq!(cluster.take_produce_outcome(leader, call).unwrap().error, ErrorCode::None);
        }
    }
}

#[test]
fn catching_up_does_not_fill_a_congested_network() {
    let limits = ShardLimits { tail_bytes_max: 2 << 20, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let behind = cluster.other_running_nodes(leader)[0];
    cluster.kill(behind, true);
    for _ in 0..80 {
        assert_eq!(cluster.produce(leader, group, batch_of_size(100_000), Acks::All).error, ErrorCode::None);
    }
    // Appends that never arrive stand for those in a long queue.
    super::acks::withhold_entries(&mut cluster, behind, group);
    cluster.restart(behind);
    report_congestion(&mut cluster);
    cluster.advance(1_500);
    let read_bytes = cluster[leader].shard.context.metrics.catch_up_bytes.get();
    assert!((1..=600_000).contains(&read_bytes), "{read_bytes}");
    cluster.drop_filter = None;
    cluster.wait_until("the follower has caught up", |cluster| cluster.high_watermark(behind, group) == 80);
}

#[test]
fn many_partitions_that_lag_a_little_catch_up_together_during_congestion() {
    let limits = ShardLimits { tail_bytes_max: 256 << 10, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    cluster.create_topic(TOPIC, 24, &[]);
    let groups = Vec::from_iter((0..24).map(|index| cluster[1].group(TOPIC, index)));
    let filler = cluster.create_topic("filler", 1, &[]);
    cluster.kill(3, true);
    // The filler's batches push the others out of memory.
    let batches = groups.iter().map(|group| (*group, 1_000)).chain([(filler, 30_000); 20]);
    for (group, bytes) in batches {
        let leader = cluster.wait_for_leader(group);
        assert_eq!(cluster.produce(leader, group, batch_of_size(bytes), Acks::All).error, ErrorCode::None);
    }
    let probed = Rc::new(RefCell::new(BTreeSet::new()));
    let recorded = probed.clone();
    cluster.drop_filter = Some(Box::new(move |_, to, message| match message {
        PeerMessage::Raft { group, message }
            if to.0 == 3 && groups.contains(group) && !message.entries.is_empty() =>
        {
            recorded.borrow_mut().insert(*group);
            true
        }
        _ => false,
    }));
    cluster.restart(3);
    report_congestion(&mut cluster);
    cluster.advance(1_500);
    let read_bytes = |node: i32| cluster[node].shard.context.metrics.catch_up_bytes.get();
    assert!(read_bytes(1) + read_bytes(2) > 0);
    assert_eq!(probed.borrow().len(), 24);
}

#[test]
fn a_probing_append_is_not_repeated_at_every_heartbeat_during_congestion() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let behind = cluster.other_running_nodes(leader)[0];
    cluster.kill(behind, true);
    cluster.produce(leader, group, small_batch(), Acks::All);
    let count = Rc::new(Cell::new(0));
    let counter = count.clone();
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        let is_append = to.0 == behind
            && matches!(message, PeerMessage::Raft { group: other, message } if *other == group && !message.entries.is_empty());
        counter.set(counter.get() + usize::from(is_append));
        is_append
    }));
    cluster.restart(behind);
    report_congestion(&mut cluster);
    cluster.advance(1_500);
    assert!((1..=2).contains(&count.get()), "{count:?}");
    cluster.drop_filter = None;
    cluster.wait_until("the follower has caught up", |cluster| cluster.high_watermark(behind, group) == 1);
}

#[test]
fn congestion_does_not_keep_a_silent_leader_in_office() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    report_congestion(&mut cluster);
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.send_produce(leader, group, small_batch(), Acks::All);
    hold_messages(&mut cluster, 12_500);
    assert!(leaderships(&cluster, group).iter().all(|one| matches!(one, Some(Leadership::Unknown { .. }))));
}

#[test]
fn a_leader_that_fails_or_is_suspended_during_congestion_is_replaced_promptly() {
    for is_suspended in [false, true] {
        let (mut cluster, group, leader) = Cluster::with_topic();
        report_congestion(&mut cluster);
        cluster.produce(leader, group, small_batch(), Acks::All);
        let term = cluster[leader].shard.context.leader_term(group).ok();
        if is_suspended {
            cluster.pause(leader);
            cluster.advance(1_000);
            cluster.resume(leader);
        } else {
            cluster.kill(leader, false);
            cluster.notify_node_down(NodeId(leader), false);
        }
        cluster.advance(1_000);
        let next = cluster.current_leader(group).expect("an election has ended");
        assert!(cluster[next].shard.context.leader_term(group).ok() > term);
    }
}

#[test]
fn an_election_ends_although_each_message_takes_longer_than_the_election_timeout() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    report_congestion(&mut cluster);
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.kill(leader, true);
    // The pre-vote, the vote and the first entry take a round trip each, which leaves no time for a split vote.
    let has_leader = (0..9).any(|_| {
        hold_messages(&mut cluster, 1_500);
        cluster.step();
        cluster.current_leader(group).is_some()
    });
    assert!(has_leader);
}

/// Reports to `to` that its connection from `from` is down.
fn report_incoming_link_down(cluster: &mut Cluster, from: i32, to: i32) {
    let shard = &mut cluster[to].shard;
    shard.replication.on_incoming_link_down(&mut shard.context, NodeId(from), ShardId(0), 1);
}

#[test]
fn a_leader_that_is_cut_off_in_one_direction_during_congestion_is_replaced_promptly() {
    for can_send in [false, true] {
        let (mut cluster, group, leader) = Cluster::with_topic();
        report_congestion(&mut cluster);
        cluster.produce(leader, group, small_batch(), Acks::All);
        cluster.drop_filter =
            Some(Box::new(move |from, to, _| if can_send { to.0 == leader } else { from.0 == leader }));
        for other in cluster.other_running_nodes(leader) {
            let (from, to) = if can_send { (other, leader) } else { (leader, other) };
            cluster[from].handle(Event::NodeDown { node: NodeId(to), refused: false });
            report_incoming_link_down(&mut cluster, from, to);
        }
        report_congestion(&mut cluster);
        cluster.advance(3_000);
        assert!(cluster.current_leader(group).is_some_and(|next| next != leader), "can send: {can_send}");
    }
}

#[test]
fn a_congested_peer_is_awaited_again_after_it_has_reconnected() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    report_congestion(&mut cluster);
    for other in cluster.other_running_nodes(leader) {
        report_incoming_link_down(&mut cluster, leader, other);
    }
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(10);
    let before = leaderships(&cluster, group);
    cluster.send_produce(leader, group, small_batch(), Acks::All);
    hold_messages(&mut cluster, 4_000);
    assert_eq!(leaderships(&cluster, group), before);
}
