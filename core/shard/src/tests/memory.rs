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

const BUDGET: usize = 256 << 10;
const VALUE: usize = 10 << 10;

fn value() -> BytesMut {
    records_of(&[&vec![7; VALUE]], WALL_MS)
}

fn tail_bytes(cluster: &Cluster, node: i32) -> usize {
    cluster[node].shard.context.driver.tail_bytes()
}

/// Three nodes with little memory, and two partitions: the node `slow` follows one and leads the other.
struct Slow {
    cluster: Cluster,
    slow: i32,
    leader: i32,
    followed: RaftGroupId,
    led: RaftGroupId,
}

fn slow() -> Slow {
    let limits = ShardLimits { tail_bytes_max: BUDGET as u64, ..Setup::default().limits };
    let mut cluster = Cluster::with(&Setup { limits, ..Setup::default() });
    cluster.topic(TOPIC, 2, &[]);
    let (followed, led) = (cluster[1].group(TOPIC, 0), cluster[1].group(TOPIC, 1));
    let slow = cluster.leader(led);
    let leader = cluster.others(slow)[0];
    let now = cluster.leader(followed);
    if now != leader {
        transfer(&mut cluster, now, followed, leader);
    }
    Slow { cluster, slow, leader, followed, led }
}

pub(super) fn transfer(cluster: &mut Cluster, from: i32, group: RaftGroupId, to: i32) {
    cluster.advance(500);
    let request = Request::TransferLeader { group, to: Some(NodeId(to)) };
    assert!(matches!(cluster.call(from, request), Reply::Transferred(Ok(()))));
    assert_eq!(cluster.leader(group), to);
}

impl Slow {
    /// Produces to the partition that `slow` follows. The other two nodes form a quorum.
    fn produce(&mut self, count: usize) {
        for _ in 0..count {
            let outcome = self.cluster.produce(self.leader, self.followed, value(), Acks::All);
            assert_eq!(outcome.error, ErrorCode::None);
            self.cluster.advance(20);
            let bytes = tail_bytes(&self.cluster, self.slow);
            assert!(bytes <= BUDGET, "{bytes}");
        }
    }

    fn rejected(&self) -> u64 {
        self.cluster[self.slow].shard.context.driver.counters().appends_cut
    }

    /// Advances time by `ms`, and returns how many messages with entries the leader sent to `slow`.
    fn appends_in(&mut self, ms: u64) -> usize {
        let (count, slow) = (Rc::new(Cell::new(0)), NodeId(self.slow));
        let counted = count.clone();
        self.cluster.drop_filter = Some(Box::new(move |_, to, message| {
            if let PeerMessage::Raft { message, .. } = message
                && message.get_msg_type() == MessageType::MsgAppend
                && !message.entries.is_empty()
                && to == slow
            {
                counted.set(counted.get() + 1);
            }
            false
        }));
        self.cluster.advance(ms);
        self.cluster.drop_filter = None;
        count.get()
    }

    /// Checks that `slow` catches up and keeps every acknowledged record.
    fn catches_up(&mut self, records: i64) {
        let Self { slow, followed, .. } = *self;
        self.cluster.wait_until("the node has caught up", |cluster| {
            cluster.high_watermark(slow, followed) == records
        });
        assert!(!self.cluster[slow].shard.context.driver.has_backpressure());
        assert_eq!(self.cluster.produce(self.leader, followed, value(), Acks::All).error, ErrorCode::None);
        transfer(&mut self.cluster, self.leader, followed, slow);
        assert_eq!(self.cluster.read_all(followed, 0), (0..=records).collect::<Vec<_>>());
    }
}

#[test]
fn a_follower_whose_files_lag_keeps_within_its_memory() {
    let mut test = slow();
    let slow = test.slow;
    test.cluster[slow].prepare_wal();
    test.cluster[slow].hold_jobs = true;
    test.produce(40);
    assert!(tail_bytes(&test.cluster, slow) > BUDGET / 2, "the follower accepts as much as fits");
    assert!(test.rejected() > 0);
    assert!(test.cluster.high_watermark(slow, test.followed) < 40);
    // The leader neither sends entries that would be rejected nor reads them from its files.
    let read = test.cluster[test.leader].shard.context.metrics.catch_up_bytes.get();
    assert_eq!(test.appends_in(2_000), 0);
    assert_eq!(test.cluster[test.leader].shard.context.metrics.catch_up_bytes.get(), read);
    // The partitions that the node leads have their own share of the budget.
    let own = test.cluster.produce(slow, test.led, value(), Acks::All);
    assert_eq!(own.error, ErrorCode::None);
    assert!(tail_bytes(&test.cluster, slow) <= BUDGET);
    test.cluster[slow].hold_jobs = false;
    test.catches_up(40);
}

#[test]
fn follower_with_a_stalled_wal_keeps_within_its_memory() {
    let mut test = slow();
    let slow = test.slow;
    test.cluster[slow].hold_wal_writes = true;
    test.produce(40);
    assert!(test.rejected() > 0);
    test.cluster[slow].hold_wal_writes = false;
    test.catches_up(40);
}

/// The third node is down. Each of the other two has filled its memory with entries of the partition it
/// leads, and needs the other node to commit them.
#[test]
fn leaders_with_full_memory_still_replicate_from_each_other() {
    let mut test = slow();
    let Slow { slow, leader, followed, led, .. } = test;
    let third = 6 - slow - leader;
    test.cluster.kill(third, true);
    test.cluster.advance(100);
    test.cluster.cut(slow, leader);
    let mut calls = Vec::new();
    for _ in 0..40 {
        calls.push((leader, test.cluster.send_produce(leader, followed, value(), Acks::All)));
        calls.push((slow, test.cluster.send_produce(slow, led, value(), Acks::All)));
        test.cluster.run_until_idle();
    }
    for node in [slow, leader] {
        let bytes = tail_bytes(&test.cluster, node);
        assert!((BUDGET / 2..BUDGET * 3 / 4 + VALUE).contains(&bytes), "{bytes}");
        assert!(test.cluster[node].shard.clients.waits_for_capacity(), "batches that do not fit are waiting");
    }
    test.cluster.heal();
    for (node, call) in calls {
        test.cluster.wait_until("the batch is acknowledged", |cluster| {
            cluster[node].replies.iter().any(|(request_call, _)| *request_call == call)
        });
        let outcome = test.cluster.produced(node, call).expect("there is an answer");
        assert_eq!(outcome.error, ErrorCode::None);
        for node in [slow, leader] {
            assert!(tail_bytes(&test.cluster, node) <= BUDGET);
        }
    }
    assert_eq!(test.cluster.read_all(followed, 0).len(), 40);
    assert_eq!(test.cluster.read_all(led, 0).len(), 40);
}
