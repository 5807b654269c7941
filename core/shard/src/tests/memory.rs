//! Tests of nodes that run short of memory because they wait for their disks or for each other.

use std::cell::Cell;
use std::rc::Rc;

use bytes::BytesMut;
use chronik_net_codec::ErrorCode;
use chronik_raft::eraftpb::MessageType;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::ShardLimits;
use crate::message::*;

const BUDGET_BYTES: usize = 256 << 10;
const VALUE_BYTES: usize = 10 << 10;

fn large_batch() -> BytesMut {
    batch_of_values(&[&vec![7; VALUE_BYTES]], WALL_MS)
}

fn tail_bytes(cluster: &Cluster, node: i32) -> usize {
    cluster[node].shard.context.driver.tail_bytes()
}

/// Drops the Raft messages of `groups`, so that they lose their quorum.
fn drop_messages_of(cluster: &mut Cluster, groups: &[RaftGroupId]) {
    let groups = groups.to_vec();
    cluster.drop_filter = Some(Box::new(move |_, _, message| match message {
        PeerMessage::Raft { group, .. } => groups.contains(group),
        PeerMessage::Heartbeats(all) => all.iter().any(|(group, _)| groups.contains(group)),
        _ => false,
    }));
}

/// Three nodes with little memory, and two partitions: the node `slow` follows one and leads the other.
struct SlowNodeFixture {
    cluster: Cluster,
    slow: i32,
    leader: i32,
    followed_group: RaftGroupId,
    led_group: RaftGroupId,
}

fn slow_node_fixture() -> SlowNodeFixture {
    let limits = ShardLimits { tail_bytes_max: BUDGET_BYTES as u64, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    cluster.create_topic(TOPIC, 2, &[]);
    let (followed, led) = (cluster[1].group(TOPIC, 0), cluster[1].group(TOPIC, 1));
    let slow = cluster.wait_for_leader(led);
    let leader = cluster.other_running_nodes(slow)[0];
    let current_leader = cluster.wait_for_leader(followed);
    if current_leader != leader {
        transfer(&mut cluster, current_leader, followed, leader);
    }
    SlowNodeFixture { cluster, slow, leader, followed_group: followed, led_group: led }
}

pub(super) fn transfer(cluster: &mut Cluster, from: i32, group: RaftGroupId, to: i32) {
    cluster.advance(500);
    let request = Request::TransferLeader { group, to: Some(NodeId(to)) };
    assert!(matches!(cluster.call(from, request), Reply::Transferred(Ok(()))));
    assert_eq!(cluster.wait_for_leader(group), to);
}

impl SlowNodeFixture {
    /// Produces to the partition that `slow` follows. The other two nodes form a quorum.
    fn produce(&mut self, count: usize) {
        for _ in 0..count {
            let outcome = self.cluster.produce(self.leader, self.followed_group, large_batch(), Acks::All);
            assert_eq!(outcome.error, ErrorCode::None);
            self.cluster.advance(20);
            let bytes = tail_bytes(&self.cluster, self.slow);
            assert!(bytes <= BUDGET_BYTES, "{bytes}");
        }
    }

    fn truncated_append_count(&self) -> u64 {
        self.cluster[self.slow].shard.context.driver.counters().appends_cut
    }

    /// Advances time by `ms`, and returns how many messages with entries the leader sent to `slow`.
    fn count_appends_during(&mut self, ms: u64) -> usize {
        let (count, slow) = (Rc::new(Cell::new(0)), NodeId(self.slow));
        let counter = count.clone();
        self.cluster.drop_filter = Some(Box::new(move |_, to, message| {
            if let PeerMessage::Raft { message, .. } = message
                && message.get_msg_type() == MessageType::MsgAppend
                && !message.entries.is_empty()
                && to == slow
            {
                counter.set(counter.get() + 1);
            }
            false
        }));
        self.cluster.advance(ms);
        self.cluster.drop_filter = None;
        count.get()
    }

    /// Checks that `slow` catches up and keeps every acknowledged record.
    fn assert_catches_up(&mut self, records: i64) {
        let Self { slow, followed_group: followed, .. } = *self;
        self.cluster.wait_until("the node has caught up", |cluster| {
            cluster.high_watermark(slow, followed) == records
        });
        assert!(!self.cluster[slow].shard.context.driver.has_backpressure());
        assert_eq!(
            self.cluster.produce(self.leader, followed, large_batch(), Acks::All).error,
            ErrorCode::None
        );
        transfer(&mut self.cluster, self.leader, followed, slow);
        assert_eq!(self.cluster.read_all(followed, 0), (0..=records).collect::<Vec<_>>());
    }
}

#[test]
fn a_follower_whose_files_lag_keeps_within_its_memory() {
    let mut fixture = slow_node_fixture();
    let slow = fixture.slow;
    fixture.cluster[slow].prepare_wal();
    fixture.cluster[slow].hold_jobs = true;
    fixture.produce(40);
    assert!(tail_bytes(&fixture.cluster, slow) > BUDGET_BYTES / 2, "the follower accepts as much as fits");
    assert!(fixture.truncated_append_count() > 0);
    assert!(fixture.cluster.high_watermark(slow, fixture.followed_group) < 40);
    // The leader neither sends entries that would be rejected nor reads them from its files.
    let read = fixture.cluster[fixture.leader].shard.context.metrics.catch_up_bytes.get();
    assert_eq!(fixture.count_appends_during(2_000), 0);
    assert_eq!(fixture.cluster[fixture.leader].shard.context.metrics.catch_up_bytes.get(), read);
    // The partitions that the node leads have their own share of the budget.
    let own = fixture.cluster.produce(slow, fixture.led_group, large_batch(), Acks::All);
    assert_eq!(own.error, ErrorCode::None);
    assert!(tail_bytes(&fixture.cluster, slow) <= BUDGET_BYTES);
    fixture.cluster[slow].hold_jobs = false;
    fixture.assert_catches_up(40);
}

#[test]
fn follower_with_a_stalled_wal_keeps_within_its_memory() {
    let mut fixture = slow_node_fixture();
    let slow = fixture.slow;
    fixture.cluster[slow].hold_wal_writes = true;
    fixture.produce(40);
    assert!(fixture.truncated_append_count() > 0);
    fixture.cluster[slow].hold_wal_writes = false;
    fixture.assert_catches_up(40);
}

/// The third node is down. Each of the other two has filled its memory with entries of the partition it
/// leads, and needs the other node to commit them.
#[test]
fn leaders_with_full_memory_still_replicate_from_each_other() {
    let mut fixture = slow_node_fixture();
    let SlowNodeFixture { slow, leader, followed_group: followed, led_group: led, .. } = fixture;
    let third = 6 - slow - leader;
    fixture.cluster.kill(third, true);
    fixture.cluster.advance(100);
    fixture.cluster.cut(slow, leader);
    let mut calls = Vec::new();
    for _ in 0..40 {
        calls.push((leader, fixture.cluster.send_produce(leader, followed, large_batch(), Acks::All)));
        calls.push((slow, fixture.cluster.send_produce(slow, led, large_batch(), Acks::All)));
        fixture.cluster.run_until_idle();
    }
    for node in [slow, leader] {
        let bytes = tail_bytes(&fixture.cluster, node);
        assert!((BUDGET_BYTES / 2..BUDGET_BYTES * 3 / 4 + VALUE_BYTES).contains(&bytes), "{bytes}");
        assert!(
            fixture.cluster[node].shard.clients.waits_for_capacity(),
            "batches that do not fit are waiting"
        );
    }
    fixture.cluster.heal();
    for (node, call) in calls {
        fixture.cluster.wait_until("the batch is acknowledged", |cluster| {
            cluster[node].replies.iter().any(|(request_call, _)| *request_call == call)
        });
        let outcome = fixture.cluster.take_produce_outcome(node, call).expect("there is an answer");
        assert_eq!(outcome.error, ErrorCode::None);
        for node in [slow, leader] {
            assert!(tail_bytes(&fixture.cluster, node) <= BUDGET_BYTES);
        }
    }
    assert_eq!(fixture.cluster.read_all(followed, 0).len(), 40);
    assert_eq!(fixture.cluster.read_all(led, 0).len(), 40);
}

/// Creates a topic with three partitions of one replica each, and returns the one on `node`.
fn create_partition_on(cluster: &mut Cluster, node: i32) -> RaftGroupId {
    cluster.create_topic_with_replicas("single", 3, 1, &[]);
    cluster.advance(100);
    let groups = [0, 1, 2].map(|index| cluster[node].group("single", index));
    groups.into_iter().find(|group| cluster.current_leader(*group) == Some(node)).expect("one on each node")
}

#[test]
fn partitions_that_stall_under_load_leave_memory_for_the_others_and_for_the_controller() {
    let limits = ShardLimits { tail_bytes_max: BUDGET_BYTES as u64, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    cluster.create_topic(TOPIC, 2, &[]);
    let (node, groups) = (1, [0, 1].map(|index| cluster[1].group(TOPIC, index)));
    let working = create_partition_on(&mut cluster, node);
    for (index, stalled) in groups.into_iter().enumerate() {
        cluster.advance(1_000);
        let leader = cluster.wait_for_leader(stalled);
        if leader != node {
            transfer(&mut cluster, leader, stalled, node);
        }
        drop_messages_of(&mut cluster, &groups[..=index]);
        for _ in 0..40 {
            cluster.send_produce(node, stalled, large_batch(), Acks::All);
        }
        cluster.advance(5_000);
        assert!(tail_bytes(&cluster, node) > BUDGET_BYTES / 2, "the partition pins memory");
        for _ in 0..30 {
            assert_eq!(cluster.produce(node, working, large_batch(), Acks::All).error, ErrorCode::None);
            assert!(tail_bytes(&cluster, node) <= BUDGET_BYTES);
        }
    }
    let third_of_budget = || batch_of_size(BUDGET_BYTES / 3);
    assert_eq!(
        cluster.produce(node, working, third_of_budget(), Acks::All).error,
        ErrorCode::KafkaStorageError
    );
    assert!(cluster[node].shard.context.has_capacity_for_plan(BUDGET_BYTES as u64 / 3));
    cluster.drop_filter = None;
    cluster.advance(5_000);
    assert_eq!(cluster.produce(node, working, third_of_budget(), Acks::All).error, ErrorCode::None);
}

#[test]
fn a_pinned_batch_that_is_larger_than_the_budget_leaves_memory_for_the_others() {
    let limits = ShardLimits { tail_bytes_max: BUDGET_BYTES as u64, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    let stalled = cluster.create_topic(TOPIC, 1, &[]);
    let node = cluster.wait_for_leader(stalled);
    let working = create_partition_on(&mut cluster, node);
    let oversized = || batch_of_size(BUDGET_BYTES * 3 / 2);
    assert_eq!(cluster.produce(node, stalled, oversized(), Acks::All).error, ErrorCode::None);
    cluster.advance(1_000);
    drop_messages_of(&mut cluster, &[stalled]);
    cluster.send_produce(node, stalled, oversized(), Acks::All);
    cluster.advance(5_000);
    let pinned_bytes = tail_bytes(&cluster, node);
    assert!(pinned_bytes > BUDGET_BYTES, "{pinned_bytes}");
    for _ in 0..30 {
        assert_eq!(cluster.produce(node, working, large_batch(), Acks::All).error, ErrorCode::None);
        assert!(tail_bytes(&cluster, node) <= pinned_bytes + BUDGET_BYTES / 4);
    }
    assert_eq!(cluster.produce(node, working, oversized(), Acks::All).error, ErrorCode::KafkaStorageError);
}

#[test]
fn a_pinned_tail_extends_the_budget_only_once() {
    let limits = ShardLimits { tail_bytes_max: BUDGET_BYTES as u64, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    let stalled = cluster.create_topic(TOPIC, 1, &[]);
    let node = cluster.wait_for_leader(stalled);
    let oversized = || batch_of_size(BUDGET_BYTES * 3 / 2);
    assert_eq!(cluster.produce(node, stalled, oversized(), Acks::All).error, ErrorCode::None);
    cluster.advance(1_000);
    drop_messages_of(&mut cluster, &[stalled]);
    cluster.send_produce(node, stalled, oversized(), Acks::All);
    cluster.advance(5_000);
    let context = &mut cluster[node].shard.context;
    assert!(!context.is_memory_exhausted());
    // A smaller budget raises the tail's excess, as a growing tail would.
    context.limits.tail_bytes_max /= 2;
    context.count_pinned_memory(&[stalled]);
    assert!(context.is_memory_exhausted());
}

#[test]
fn leadership_that_unavailable_shards_give_up_reaches_every_replica() {
    let (mut cluster, group, mut leader) = Cluster::with_topic();
    let mut leaders = Vec::new();
    for _ in 0..3 {
        cluster.advance(500);
        let shard = &mut cluster[leader].shard;
        shard.replication.transfer_from_unavailable(&mut shard.context, group);
        // The request makes the shard take a step.
        cluster.send_produce(leader, group, small_batch(), Acks::All);
        cluster.wait_until("another node leads", |cluster| {
            cluster.current_leader(group).is_some_and(|node| node != leader)
        });
        leader = cluster.wait_for_leader(group);
        leaders.push(leader);
    }
    leaders.sort_unstable();
    assert_eq!(leaders, [1, 2, 3]);
}

#[test]
fn a_follower_counts_the_entries_that_its_leader_cannot_commit_as_pinned() {
    let limits = ShardLimits { tail_bytes_max: BUDGET_BYTES as u64, ..Setup::default().limits };
    let mut cluster = Cluster::start_nodes(&Setup { limits, ..Setup::default() }, 5);
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 4, &[]);
    cluster.advance(500);
    let leader = cluster.wait_for_leader(group);
    let followers = Vec::from_iter(cluster.isr(leader, group).into_iter().filter(|node| *node != leader));
    let [behind, failing, follower] = followers[..] else { panic!("three followers") };
    cluster.kill(behind, true);
    (0..60).for_each(|_| drop(cluster.produce(leader, group, large_batch(), Acks::All)));
    super::acks::withhold_entries(&mut cluster, behind, group);
    cluster.restart(behind);
    cluster.advance(2_000);
    let is_pinned = |cluster: &Cluster| {
        cluster[follower].shard.context.exceeds_unpinned_memory(BUDGET_BYTES as u64 * 2 / 5)
    };
    assert!(!is_pinned(&cluster));
    cluster[failing].hold_wal_writes = true;
    for _ in 0..17 {
        cluster.send_produce(leader, group, large_batch(), Acks::All);
    }
    cluster.advance(100);
    cluster.kill(failing, true);
    cluster.wait_until("the follower counts its entries", is_pinned);
    assert_eq!(cluster.current_leader(group), Some(leader));
    cluster.drop_filter = None;
    cluster.wait_until("the entries are committed", |cluster| !is_pinned(cluster));
}

#[test]
fn a_shard_whose_memory_is_pinned_gives_up_its_working_partitions() {
    const STALLED_COUNT: usize = 7;
    let limits = ShardLimits { tail_bytes_max: BUDGET_BYTES as u64, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    cluster.create_topic(TOPIC, STALLED_COUNT as i32 + 1, &[]);
    let groups: [RaftGroupId; STALLED_COUNT + 1] =
        std::array::from_fn(|index| cluster[1].group(TOPIC, index));
    // The working partition is on its preferred replica, so that nothing else moves it.
    let working = groups[STALLED_COUNT];
    let node = cluster.wait_for_leader(working);
    for (index, stalled) in groups.into_iter().enumerate().take(STALLED_COUNT) {
        if cluster[node].shard.context.is_memory_exhausted() {
            break;
        }
        assert_eq!(cluster.current_leader(working), Some(node));
        let leader = cluster.wait_for_leader(stalled);
        if leader != node {
            transfer(&mut cluster, leader, stalled, node);
        }
        drop_messages_of(&mut cluster, &groups[..=index]);
        for _ in 0..40 {
            cluster.send_produce(node, stalled, large_batch(), Acks::All);
        }
        cluster.advance(5_000);
    }
    assert!(cluster[node].shard.context.is_memory_exhausted());
    cluster.wait_until("another node leads", |cluster| {
        cluster.current_leader(working).is_some_and(|leader| leader != node)
    });
    let leader = cluster.wait_for_leader(working);
    assert_eq!(cluster.produce(leader, working, batch_of_size(30_000), Acks::All).error, ErrorCode::None);
}

#[test]
fn a_partition_that_waits_for_a_follower_does_not_use_up_the_limit_of_uncommitted_bytes() {
    let limits = ShardLimits { disk_reserve_bytes: 4 << 20, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let working = create_partition_on(&mut cluster, leader);
    let [behind, current] = cluster.other_running_nodes(leader)[..] else { panic!("two followers") };
    cluster.kill(behind, true);
    (0..12).for_each(|_| drop(cluster.produce(leader, group, batch_of_size(400_000), Acks::All)));
    super::acks::withhold_entries(&mut cluster, behind, group);
    cluster.restart(behind);
    cluster.advance(500);
    cluster[current].hold_wal_writes = true;
    for _ in 0..4 {
        cluster.send_produce(leader, group, batch_of_size(400_000), Acks::All);
    }
    cluster.advance(10);
    cluster.kill(current, true);
    cluster.advance(2_500);
    assert!(cluster[leader].shard.context.driver.uncommitted_bytes() > 1 << 20, "a quarter of the reserve");
    assert_eq!(cluster.produce(leader, working, small_batch(), Acks::All).error, ErrorCode::None);
}
