//! Three-node tests: acknowledged records survive leader changes.

use chronik_net_codec::ErrorCode;
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::message::*;

#[test]
fn records_survive_the_failure_of_each_leader() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    for round in 0..3 {
        let leader = cluster.wait_for_leader(group);
        let outcome = cluster.produce(leader, group, batch_of_values(&[b"value"], WALL_MS), Acks::All);
        assert_eq!((outcome.error, outcome.base_offset.0), (ErrorCode::None, round));
        cluster.kill(leader, true);
        let other = cluster.wait_for_leader(group);
        assert_ne!(other, leader);
        assert_eq!(cluster.read_all(group, 0), (0..=round).collect::<Vec<_>>());
        cluster.restart(leader);
        cluster.wait_until("the restarted node has caught up", |cluster| {
            cluster.high_watermark(leader, group) > round
        });
    }
    cluster.wait_for_leader(RaftGroupId::METADATA);
}

#[test]
fn isolated_leader_acknowledges_nothing_and_its_uncommitted_tail_is_replaced() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    cluster.produce(old_leader, group, batch_of_values(&[b"kept"], WALL_MS), Acks::All);
    cluster.isolate(old_leader);
    let lost = cluster.send_produce(old_leader, group, batch_of_values(&[b"lost"], WALL_MS), Acks::All);
    cluster.advance(1_500);
    let outcome =
        cluster.take_produce_outcome(old_leader, lost).expect("answered once the leader has stepped down");
    assert_eq!(outcome.error, ErrorCode::NotLeaderOrFollower);
    let new_leader = cluster.wait_for_leader(group);
    assert!(cluster.other_running_nodes(old_leader).contains(&new_leader));
    assert_eq!(cluster.fetch(old_leader, group, 0).error, ErrorCode::NotLeaderOrFollower);
    let kept = cluster.produce(new_leader, group, batch_of_values(&[b"a", b"b"], WALL_MS), Acks::All);
    assert_eq!((kept.error, kept.base_offset.0), (ErrorCode::None, 1));
    cluster.heal();
    cluster.wait_until("the old leader has the new leader's log", |cluster| {
        cluster.high_watermark(old_leader, group) == 3
    });
    assert_eq!(cluster.read_all(group, 0), [0, 1, 2]);
}

#[test]
fn suspended_node_catches_up() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let old_leader = cluster.wait_for_leader(group);
    cluster.pause(old_leader);
    cluster.advance(5_000);
    let new_leader = cluster.wait_for_leader(group);
    cluster.produce(new_leader, group, batch_of_values(&[b"value"], WALL_MS), Acks::All);
    cluster.resume(old_leader);
    cluster.wait_until("the resumed node has caught up", |cluster| {
        cluster.high_watermark(old_leader, group) == 1
    });
    assert_eq!(cluster.wait_for_leader(group), new_leader);
}

/// After all nodes restart, the last entry of the metadata log may not be known to be committed. If that
/// entry created a topic, the topic's data must be kept until the commit is known.
#[test]
fn new_topic_and_its_records_survive_a_power_cut_of_all_nodes() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let outcome = cluster.produce(leader, group, batch_of_values(&[b"value"], WALL_MS), Acks::All);
    assert_eq!(outcome.error, ErrorCode::None);
    cluster.node_ids().into_iter().for_each(|node| cluster.kill(node, false));
    cluster.node_ids().into_iter().for_each(|node| cluster.restart(node));
    cluster.wait_until("the topic is known everywhere", |cluster| {
        cluster.node_ids().iter().all(|node| cluster[*node].shard.context.snapshot.topic(TOPIC).is_some())
    });
    assert_eq!(cluster.read_all(group, 0), [0]);
}
