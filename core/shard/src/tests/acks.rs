//! Tests of acknowledgement with acks=1 and acks=all, and of the ISR.

use chronik_core_config::layers::ConfigMap;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::Event;
use crate::message::*;
use crate::report::ReportScope;

fn cluster_with_max_lag_ms(ms: &str) -> Cluster {
    let configs = ConfigMap::from([("replica.lag.time.max.ms".to_owned(), ms.to_owned())]);
    Cluster::with_setup(&Setup { configs, ..Setup::default() })
}

#[test]
fn acks_1_is_acknowledged_from_the_leaders_disk_alone() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    cluster.isolate(leader);
    cluster[leader].hold_wal_writes = true;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::Leader);
    let acks_all_call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.run_until_idle();
    assert!(cluster.take_produce_outcome(leader, call).is_none(), "acks=1 waits for the leader's disk");
    cluster[leader].hold_wal_writes = false;
    cluster[leader].complete_wal_write();
    cluster.run_until_idle();
    let outcome = cluster.take_produce_outcome(leader, call).expect("the batch is on the leader's disk");
    assert_eq!((outcome.error, outcome.base_offset.0), (ErrorCode::None, 0));
    assert_eq!(
        cluster.high_watermark(leader, group),
        0,
        "consumers cannot read the batch before it is committed"
    );
    assert!(cluster.take_produce_outcome(leader, acks_all_call).is_none());
}

#[test]
fn acks_1_fails_when_leadership_is_lost() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    cluster[leader].hold_wal_writes = true;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::Leader);
    cluster.run_until_idle();
    cluster.isolate(leader);
    cluster.advance(1_500);
    let outcome = cluster.take_produce_outcome(leader, call).expect("answered");
    assert_eq!(outcome.error, ErrorCode::NotLeaderOrFollower);
}

#[test]
fn acks_all_waits_for_min_insync_replicas() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "3")]);
    let leader = cluster.wait_for_leader(group);
    let slow = cluster.other_running_nodes(leader)[0];
    cluster[slow].hold_wal_writes = true;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.run_until_idle();
    assert_eq!(cluster.high_watermark(leader, group), 1, "a quorum has the batch");
    assert!(
        cluster.take_produce_outcome(leader, call).is_none(),
        "min.insync.replicas=3 requires the third disk"
    );
    cluster[slow].hold_wal_writes = false;
    cluster[slow].complete_wal_write();
    cluster.run_until_idle();
    assert_eq!(
        cluster.take_produce_outcome(leader, call).expect("the batch is on all three disks").error,
        ErrorCode::None
    );
}

#[test]
fn produce_is_rejected_before_the_append_while_the_isr_is_too_small() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "3")]);
    let leader = cluster.wait_for_leader(group);
    assert_eq!(cluster.isr(leader, group), [1, 2, 3]);
    let killed_node = cluster.other_running_nodes(leader)[0];
    cluster.kill(killed_node, true);
    let outcome = cluster.produce(leader, group, small_batch(), Acks::All);
    assert_eq!(outcome.error, ErrorCode::NotEnoughReplicas);
    assert_eq!(
        cluster[leader].shard.context.driver.log_end_offset(group).map(|end| end.0),
        Some(0),
        "the rejected batch is not appended"
    );
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::Leader).error, ErrorCode::None);
    cluster.restart(killed_node);
    cluster.wait_until("the restarted follower rejoins the ISR", |cluster| {
        cluster.isr(leader, group).len() == 3
    });
    assert_eq!(cluster.high_watermark(killed_node, group), 1, "the restarted follower has caught up");
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
}

#[test]
fn min_insync_replicas_is_capped_at_the_replica_count() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "5")]);
    let leader = cluster.wait_for_leader(group);
    let stats = |cluster: &Cluster| {
        let totals = cluster[leader].shard.report(&ReportScope::default()).totals;
        (totals.under_min_isr, totals.at_min_isr)
    };
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
    assert_eq!(stats(&cluster), (0, 1));
    let slow = cluster.other_running_nodes(leader)[0];
    cluster[slow].hold_wal_writes = true;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.run_until_idle();
    assert!(cluster.take_produce_outcome(leader, call).is_none(), "all three replicas are required");
    cluster[slow].hold_wal_writes = false;
    cluster[slow].complete_wal_write();
    cluster.run_until_idle();
    assert_eq!(
        cluster.take_produce_outcome(leader, call).expect("the batch is on all three disks").error,
        ErrorCode::None
    );
    cluster.kill(slow, true);
    cluster.run_until_idle();
    assert_eq!(stats(&cluster), (1, 0));
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::NotEnoughReplicas);
}

#[test]
fn isr_shrinking_after_the_append_fails_the_request() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "3")]);
    let leader = cluster.wait_for_leader(group);
    let killed_node = cluster.other_running_nodes(leader)[0];
    cluster[killed_node].hold_wal_writes = true;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.run_until_idle();
    cluster.kill(killed_node, true);
    cluster.run_until_idle();
    let outcome = cluster.take_produce_outcome(leader, call).expect("the request fails instead of waiting");
    assert_eq!(outcome.error, ErrorCode::NotEnoughReplicasAfterAppend);
    assert_eq!(cluster.high_watermark(leader, group), 1);
}

#[test]
fn a_follower_that_lags_too_long_is_out_of_sync_until_it_has_caught_up() {
    let mut cluster = cluster_with_max_lag_ms("2000");
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let paused_node = cluster.other_running_nodes(leader)[0];
    cluster.pause(paused_node);
    for _ in 0..15 {
        cluster.produce(leader, group, small_batch(), Acks::All);
        cluster.advance(100);
    }
    assert_eq!(cluster.isr(leader, group).len(), 3, "replica.lag.time.max.ms has not passed yet");
    cluster.advance(1_000);
    assert!(!cluster.isr(leader, group).contains(&paused_node));
    assert_eq!(cluster.isr(leader, group).len(), 2);
    cluster.resume(paused_node);
    cluster.wait_until("the follower rejoins the ISR", |cluster| cluster.isr(leader, group).len() == 3);
    assert_eq!(cluster.high_watermark(paused_node, group), 15);
}

/// Returns the ISR that a node shows to clients.
fn published_isr(cluster: &Cluster, node: i32, group: RaftGroupId) -> Vec<i32> {
    let view = cluster[node].shard.context.partition_view(group).expect("the node has a replica");
    view.in_sync.iter().map(|node| node.0).collect()
}

/// Drops the Raft messages of one group to and from a node.
fn cut_off_replica(cluster: &mut Cluster, node: i32, group: RaftGroupId) {
    cluster.drop_filter = Some(Box::new(move |from, to, message| {
        [from.0, to.0].contains(&node)
            && matches!(message, PeerMessage::Raft { group: other, .. } if *other == group)
    }));
}

/// Lets a node have the votes and heartbeats of one group, but no entries.
pub(super) fn withhold_entries(cluster: &mut Cluster, node: i32, group: RaftGroupId) {
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        to.0 == node
            && matches!(message, PeerMessage::Raft { group: other, message } if *other == group && !message.entries.is_empty())
    }));
}

#[test]
fn no_batch_waits_for_a_follower_that_is_far_behind() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let [behind, current] = cluster.other_running_nodes(leader)[..] else { panic!("two followers") };
    cluster.kill(behind, true);
    (0..12).for_each(|_| drop(cluster.produce(leader, group, batch_of_size(400_000), Acks::All)));
    withhold_entries(&mut cluster, behind, group);
    cluster.restart(behind);
    cluster.advance(500);
    assert_eq!(cluster[leader].shard.totals().offline, 0);
    cluster[current].hold_wal_writes = true;
    let waiting = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.advance(10);
    cluster.kill(current, true);
    cluster.advance(1_500);
    assert_eq!(cluster.take_produce_outcome(leader, waiting).unwrap().error, ErrorCode::RequestTimedOut);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::NotEnoughReplicas);
    let totals = cluster[leader].shard.totals();
    assert!(totals.offline == 1 && totals.conditions.iter().any(|one| one.name == "partitions_offline"));
    cluster.drop_filter = None;
    cluster.wait_until("the follower has caught up", |cluster| cluster.isr(leader, group).len() == 2);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
}

#[test]
fn no_batch_waits_for_an_unreachable_follower_to_leave_the_isr() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let [behind, current] = cluster.other_running_nodes(leader)[..] else { panic!("two followers") };
    cluster.kill(behind, true);
    (0..12).for_each(|_| drop(cluster.produce(leader, group, batch_of_size(400_000), Acks::All)));
    withhold_entries(&mut cluster, behind, group);
    cluster.restart(behind);
    cluster.advance(500);
    cluster.kill(current, false);
    cluster.notify_node_down(NodeId(current), false);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::NotEnoughReplicas);
    assert!(cluster.isr(leader, group).contains(&current));
}

#[test]
fn a_partition_is_offline_while_its_new_leader_waits_for_a_follower() {
    let (mut cluster, group, former) = Cluster::with_topic();
    let [behind, next] = cluster.other_running_nodes(former)[..] else { panic!("two followers") };
    cluster.kill(behind, true);
    cluster.produce(former, group, small_batch(), Acks::All);
    cluster.kill(former, true);
    withhold_entries(&mut cluster, behind, group);
    cluster.restart(behind);
    let is_reported = |cluster: &Cluster| {
        let totals = cluster[next].shard.totals();
        totals.offline == 1
            && totals.conditions.iter().any(|one| one.cause.contains("have elected this node"))
    };
    cluster.wait_until("the partition counts as offline", is_reported);
    cluster.drop_filter = None;
    assert_eq!(cluster.wait_for_leader(group), next);
    assert_eq!(cluster[next].shard.totals().offline, 0);
}

#[test]
fn a_follower_that_is_behind_stays_out_of_sync_under_a_new_leader() {
    for restarts_all in [false, true] {
        let (mut cluster, group, leader) = Cluster::with_topic();
        let [behind, next] = cluster.other_running_nodes(leader)[..] else { panic!("two followers") };
        cluster.kill(behind, true);
        (0..5).for_each(|_| drop(cluster.produce(leader, group, small_batch(), Acks::All)));
        cut_off_replica(&mut cluster, behind, group);
        cluster.restart(behind);
        cluster.advance(200);
        if restarts_all {
            [1, 2, 3].into_iter().for_each(|node| cluster.kill(node, true));
            [behind, next, leader].into_iter().for_each(|node| cluster.restart(node));
        } else {
            let to = Some(NodeId(next));
            drop(cluster.call(leader, Request::TransferLeader { group, to }));
            cluster.wait_until("the transfer", |cluster| cluster.current_leader(group) == Some(next));
        }
        let leader = cluster.wait_for_leader(group);
        cluster.advance(200);
        assert_eq!(cluster.isr(leader, group).len(), 2, "restart of all nodes: {restarts_all}");
        assert!(!published_isr(&cluster, behind, group).contains(&behind));
        cluster.drop_filter = None;
        cluster.wait_until("the follower rejoins the ISR", |cluster| cluster.isr(leader, group).len() == 3);
    }
}

#[test]
fn a_restarted_follower_does_not_list_itself_as_in_sync_before_its_leader_does() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let follower = cluster.other_running_nodes(leader)[0];
    cluster.kill(follower, true);
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.drop_filter = Some(Box::new(move |from, to, message| {
        (from.0, to.0) == (leader, follower) && matches!(message, PeerMessage::Leaders(_))
    }));
    cluster.restart(follower);
    cluster.wait_until("the follower knows its leader", |cluster| {
        cluster[follower].shard.context.partition_view(group).is_some_and(|view| view.leader.is_some())
    });
    assert_eq!(published_isr(&cluster, follower, group), [leader]);
    cluster.drop_filter = None;
    cluster
        .wait_until("the leader's ISR arrives", |cluster| published_isr(cluster, follower, group).len() == 3);
}

#[test]
fn a_follower_that_was_unreachable_returns_to_the_isr_only_once_it_has_caught_up() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let behind = cluster.other_running_nodes(leader)[0];
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(200);
    cut_off_replica(&mut cluster, behind, group);
    cluster[leader].handle(Event::NodeDown { node: NodeId(behind), refused: false });
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.wait_until("the follower leaves the ISR", |cluster| {
        cluster.current_leader(group).is_some_and(|leader| cluster.isr(leader, group).len() == 2)
    });
    cluster[leader].handle(Event::NodeUp(NodeId(behind)));
    cluster.advance(500);
    let leader = cluster.wait_for_leader(group);
    assert!(!cluster.isr(leader, group).contains(&behind));
    cluster.drop_filter = None;
    cluster.wait_until("the follower rejoins the ISR", |cluster| {
        cluster.current_leader(group).is_some_and(|leader| cluster.isr(leader, group).len() == 3)
    });
}

#[test]
fn the_isr_that_a_deposed_leader_announces_is_not_inherited() {
    let (mut cluster, group, deposed) = Cluster::with_topic();
    let others = cluster.other_running_nodes(deposed);
    cut_off_replica(&mut cluster, deposed, group);
    cluster.isolate(deposed);
    let successor = |cluster: &Cluster| cluster.current_leader(group).filter(|leader| *leader != deposed);
    cluster.wait_until("a successor is elected", |cluster| successor(cluster).is_some());
    cluster.produce(successor(&cluster).unwrap(), group, small_batch(), Acks::All);
    others.iter().for_each(|node| cluster.kill(*node, true));
    cluster.heal();
    others.iter().for_each(|node| cluster.restart(*node));
    cluster.wait_until("a leader is elected", |cluster| successor(cluster).is_some());
    cluster.advance(200);
    assert_eq!(cluster.isr(successor(&cluster).unwrap(), group), others);
}

#[test]
fn the_time_without_writes_does_not_count_as_lag() {
    let mut cluster = cluster_with_max_lag_ms("2000");
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(3_000);
    let slow = cluster.other_running_nodes(leader)[0];
    cluster[slow].hold_wal_writes = true;
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(300);
    assert_eq!(cluster.isr(leader, group).len(), 3);
    cluster.advance(2_000);
    assert!(!cluster.isr(leader, group).contains(&slow));
}

#[test]
fn a_follower_that_is_always_a_little_behind_is_in_sync() {
    let mut cluster = cluster_with_max_lag_ms("1000");
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let slow = cluster.other_running_nodes(leader)[0];
    for _ in 0..20 {
        cluster[slow].hold_wal_writes = true;
        cluster.produce(leader, group, small_batch(), Acks::All);
        cluster.advance(80);
        cluster[slow].hold_wal_writes = false;
        cluster[slow].complete_wal_write();
        cluster.send_produce(leader, group, small_batch(), Acks::All);
        cluster.advance(20);
        assert_eq!(cluster.isr(leader, group).len(), 3);
    }
}

#[test]
fn quiescent_group_stays_in_sync_while_the_peer_connection_is_up() {
    let mut cluster = cluster_with_max_lag_ms("2000");
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(10_000);
    assert_eq!(cluster.isr(leader, group).len(), 3);
    let disconnected_node = cluster.other_running_nodes(leader)[0];
    cluster.cut(leader, disconnected_node);
    cluster.notify_node_down(NodeId(disconnected_node), false);
    cluster.advance(1_900);
    if cluster.wait_for_leader(group) == leader {
        assert_eq!(cluster.isr(leader, group).len(), 3);
        cluster.advance(500);
        assert_eq!(cluster.isr(leader, group).len(), 2);
    }
}

#[test]
fn commit_sends_no_message_and_followers_learn_it_from_the_next_heartbeat() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let sent = std::rc::Rc::new(std::cell::Cell::new(0));
    let counter = sent.clone();
    cluster.drop_filter = Some(Box::new(move |_, _, message| {
        counter.set(
            counter.get()
                + usize::from(matches!(message, PeerMessage::Raft { group: message_group, .. } if *message_group == group)),
        );
        false
    }));
    (0..10).for_each(|_| drop(cluster.produce(leader, group, small_batch(), Acks::All)));
    assert_eq!(sent.get(), 10 * 4, "an append to each follower, and its response");
    cluster.advance(60);
    assert_eq!([1, 2, 3].map(|node| cluster.high_watermark(node, group)), [10; 3]);
}
