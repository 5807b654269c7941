//! Tests of fetching from followers (KIP-392), and of leader epochs.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core_config::layers::ConfigMap;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, NodeId, RaftGroupId};

use super::*;
use crate::message::*;

fn cluster_with_racks(configs: ConfigMap) -> Cluster {
    let racks = [(1, "a"), (2, "b"), (3, "c")].map(|(node, rack)| (NodeId(node), rack.to_owned()));
    Cluster::with_setup(&Setup { racks: BTreeMap::from(racks), configs, ..Setup::default() })
}

fn rack_aware_cluster() -> Cluster {
    let class = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
    cluster_with_racks(ConfigMap::from([("replica.selector.class".to_owned(), class.to_owned())]))
}

fn rack_of(node: i32) -> &'static str {
    ["a", "b", "c"][node as usize - 1]
}

fn fetch_from(cluster: &mut Cluster, node: i32, item: FetchItem, rack: &str) -> FetchOutcome {
    let slice = FetchSlice { items: vec![item], ..fetch_slice_of(&[], 0) };
    match cluster.call(node, Request::FetchFrom { slice, rack: Arc::from(rack) }) {
        Reply::Fetch(mut outcomes) => outcomes.remove(0),
        other => panic!("expected a reply to Fetch, got {other:?}"),
    }
}

fn epoch(cluster: &Cluster, node: i32, group: RaftGroupId) -> LeaderEpoch {
    cluster[node].shard.context.driver.leadership(group).expect("the Raft group exists").term().leader_epoch()
}

#[test]
fn consumer_is_redirected_to_an_in_sync_replica_in_its_rack() {
    let mut cluster = rack_aware_cluster();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let rack_replica = cluster.other_running_nodes(leader)[0];
    let before_ms = cluster.now.mono_ms;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.run_until_idle();
    assert_eq!(cluster.take_produce_outcome(leader, call).expect("acknowledged").error, ErrorCode::None);
    let redirect = fetch_from(&mut cluster, leader, fetch_item(group, 0), rack_of(rack_replica));
    assert_eq!(
        (redirect.error, redirect.preferred, redirect.bytes()),
        (ErrorCode::None, Some(NodeId(rack_replica)), 0)
    );
    assert_eq!(cluster.now.mono_ms, before_ms);
    cluster.wait_until("the follower learns of the commit", |cluster| {
        cluster.high_watermark(rack_replica, group) == 1
    });
    assert!(
        cluster.now.mono_ms - before_ms <= 100,
        "the follower learned of the commit only after {} ms",
        cluster.now.mono_ms - before_ms
    );
    let read = fetch_from(&mut cluster, rack_replica, fetch_item(group, 0), rack_of(rack_replica));
    assert_eq!((read.error, offsets_in(&read.records)), (ErrorCode::None, vec![0]));
    for rack in [rack_of(leader), "elsewhere"] {
        let leader_outcome = fetch_from(&mut cluster, leader, fetch_item(group, 0), rack);
        assert_eq!((leader_outcome.preferred, offsets_in(&leader_outcome.records)), (None, vec![0]));
    }
    cluster.kill(rack_replica, true);
    let outcome_after_kill = fetch_from(&mut cluster, leader, fetch_item(group, 0), rack_of(rack_replica));
    assert_eq!(outcome_after_kill.preferred, None, "a replica that left the ISR is not preferred");
}

/// librdkafka resets its offset only after this error from the leader.
#[test]
fn an_offset_below_the_log_start_is_rejected_and_not_redirected() {
    let mut cluster = rack_aware_cluster();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let rack_replica = cluster.other_running_nodes(leader)[0];
    for _ in 0..2 {
        cluster.produce(leader, group, small_batch(), Acks::All);
    }
    super::resets::delete_before(&mut cluster, leader, group, 1);
    for (offset, error, preferred) in
        [(0, ErrorCode::OffsetOutOfRange, None), (1, ErrorCode::None, Some(NodeId(rack_replica)))]
    {
        let outcome = fetch_from(&mut cluster, leader, fetch_item(group, offset), rack_of(rack_replica));
        assert_eq!((outcome.error, outcome.preferred), (error, preferred), "offset {offset}");
    }
}

#[test]
fn clients_are_sent_to_another_replica_only_where_it_is_configured() {
    let mut cluster = cluster_with_racks(ConfigMap::new());
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    cluster.produce(leader, group, small_batch(), Acks::All);
    let rack_replica = cluster.other_running_nodes(leader)[0];
    let leader_outcome = fetch_from(&mut cluster, leader, fetch_item(group, 0), rack_of(rack_replica));
    assert_eq!((leader_outcome.preferred, offsets_in(&leader_outcome.records)), (None, vec![0]));
}

#[test]
fn follower_validates_the_fetch_offset_and_leader_epoch() {
    let mut cluster = rack_aware_cluster();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let rack_replica = cluster.other_running_nodes(leader)[0];
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(200);
    let ahead = fetch_from(&mut cluster, rack_replica, fetch_item(group, 5), rack_of(rack_replica));
    assert_eq!(ahead.error, ErrorCode::OffsetNotAvailable);
    let ahead = fetch_from(&mut cluster, leader, fetch_item(group, 5), rack_of(leader));
    assert_eq!(ahead.error, ErrorCode::OffsetOutOfRange);
    let end = fetch_from(&mut cluster, rack_replica, fetch_item(group, 1), rack_of(rack_replica));
    assert_eq!((end.error, end.high_watermark), (ErrorCode::None, KafkaOffset(1)));
    let plain_fetch_outcome = cluster.fetch(rack_replica, group, 0);
    assert_eq!(
        (plain_fetch_outcome.error, plain_fetch_outcome.leader.map(|hint| hint.node.0)),
        (ErrorCode::NotLeaderOrFollower, Some(leader))
    );
    let current = epoch(&cluster, rack_replica, group);
    for node in [leader, rack_replica] {
        let item_with_epoch =
            |epoch: i32| FetchItem { current_epoch: LeaderEpoch(epoch), ..fetch_item(group, 0) };
        let same = fetch_from(&mut cluster, node, item_with_epoch(current.0), rack_of(node));
        assert_eq!(same.error, ErrorCode::None);
        let newer = fetch_from(&mut cluster, node, item_with_epoch(current.0 + 1), rack_of(node));
        assert_eq!(newer.error, ErrorCode::UnknownLeaderEpoch);
        let older = fetch_from(&mut cluster, node, item_with_epoch(current.0 - 1), rack_of(node));
        assert_eq!(older.error, ErrorCode::FencedLeaderEpoch);
        assert_eq!(older.leader, Some(LeaderHint { node: NodeId(leader), epoch: current }));
    }
}

#[test]
fn a_fetch_that_waits_at_a_follower_is_woken_by_the_commit() {
    let mut cluster = rack_aware_cluster();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let rack_replica = cluster.other_running_nodes(leader)[0];
    let slice = fetch_slice_of(&[(group, 0)], 5_000);
    let call =
        cluster[rack_replica].send(Request::FetchFrom { slice, rack: Arc::from(rack_of(rack_replica)) });
    cluster.run_until_idle();
    cluster.produce(leader, group, small_batch(), Acks::All);
    match cluster.wait_for_reply(rack_replica, call) {
        Reply::Fetch(outcomes) => assert_eq!(offsets_in(&outcomes[0].records), [0]),
        other => panic!("expected a reply to Fetch, got {other:?}"),
    }
}

/// A quorum can commit without the leader's own disk, so followers may return records that the leader has not
/// applied yet. A client that continues at the leader must wait briefly instead of getting
/// OFFSET_OUT_OF_RANGE, which would reset its position.
#[test]
fn leader_with_a_slow_disk_accepts_offsets_that_a_follower_has_served() {
    let mut cluster = rack_aware_cluster();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let rack_replica = cluster.other_running_nodes(leader)[0];
    cluster[leader].hold_wal_writes = true;
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.wait_until("the follower has committed the record", |cluster| {
        cluster.high_watermark(rack_replica, group) == 1
    });
    assert_eq!(
        cluster.high_watermark(leader, group),
        0,
        "the leader's own disk does not have the record yet"
    );
    assert!(cluster.take_produce_outcome(leader, call).is_none());
    let read = fetch_from(&mut cluster, rack_replica, fetch_item(group, 0), rack_of(rack_replica));
    assert_eq!((read.error, offsets_in(&read.records)), (ErrorCode::None, vec![0]));
    let next_fetch = cluster.fetch(leader, group, 1);
    assert_eq!((next_fetch.error, next_fetch.bytes()), (ErrorCode::None, 0));
    cluster[leader].hold_wal_writes = false;
    cluster[leader].complete_wal_write();
    cluster.wait_until("the node has caught up", |cluster| cluster.high_watermark(leader, group) == 1);
}

#[test]
fn a_follower_serves_a_client_without_a_rack_while_it_keeps_up() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let follower = cluster.other_running_nodes(leader)[0];
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(2_000);
    let current = epoch(&cluster, leader, group);
    let hint = Some(LeaderHint { node: NodeId(leader), epoch: current });
    let read = fetch_from(&mut cluster, follower, fetch_item(group, 0), "");
    assert_eq!((read.error, offsets_in(&read.records), read.leader), (ErrorCode::None, vec![0], hint));

    let outdated = FetchItem { current_epoch: LeaderEpoch(current.0 - 1), ..fetch_item(group, 0) };
    for item in [outdated, fetch_item(group, 2)] {
        let rejected = fetch_from(&mut cluster, follower, item, "");
        assert_eq!((rejected.error, rejected.leader), (ErrorCode::NotLeaderOrFollower, hint));
    }
    cluster[follower].hold_wal_writes = true;
    cluster.produce(leader, group, small_batch(), Acks::All);
    cluster.advance(6_000);
    let stuck = fetch_from(&mut cluster, follower, fetch_item(group, 1), "");
    assert_eq!(stuck.error, ErrorCode::NotLeaderOrFollower);
}
