//! Creates new partitions a few at a time.
//!
//! A Raft group is most expensive while it is *starting*, that is, just after its creation: it ticks, holds an
//! election, and sends heartbeats until it becomes quiescent. Starting a thousand Raft groups at once takes a
//! shard longer than an election timeout. Leaders then step down, the groups never become quiescent, and the
//! shard does not recover. A shard therefore creates a bounded number of Raft groups per step, and creates
//! more only as starting groups become quiescent.
//!
//! In each partition, one replica is chosen to campaign first, and that replica determines when the partition
//! starts. Each other replica is created when it receives a message from the first candidate, when its shard
//! has few starting groups, or after a timeout.
//!
//! Invariant: every queued partition is created, unless its topic has been deleted by then. If the process
//! exits first, the partition is created at the next startup.

use std::collections::{BTreeMap, VecDeque};

use chronik_wal::types::RaftGroupId;
use uuid::Uuid;

use super::context::ShardContext;

/// Maximum number of partitions created per step, which takes a few milliseconds.
pub(super) const CREATED_PER_STEP_MAX: usize = 64;
/// When a shard has this many starting Raft groups, it creates a queued replica only when a message arrives for
/// that replica.
const STARTING_MAX: usize = 256;
/// While a shard has fewer starting Raft groups than this, it creates replicas without waiting for a message
/// from the first candidate.
const EAGER_START_THRESHOLD: usize = 64;
/// Time after which a Raft group stops counting as starting. The limit is needed because a group that receives
/// writes may never become quiescent.
const STARTING_MS: u64 = 1_000;
/// Maximum time that a replica waits for a message from the first candidate before it is created anyway.
const CANDIDATE_WAIT_MS: u64 = 1_000;
/// Interval between checks whether more partitions may be created.
const RECHECK_MS: u64 = 10;

/// A partition that is queued for creation.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedPartition {
    pub(super) topic_id: Uuid,
    pub(super) index: i32,
    /// Whether this replica campaigns first.
    pub(super) campaigns_first: bool,
    queued_at_ms: u64,
}

/// The partitions of this shard that are queued for creation.
#[derive(Debug, Default)]
pub struct PartitionCreation {
    waiting: BTreeMap<RaftGroupId, QueuedPartition>,
    /// The queued replicas that campaign first, in arrival order. Entries that were created in the meantime
    /// are skipped.
    first_candidates: VecDeque<RaftGroupId>,
    /// The other queued replicas, also in arrival order.
    followers: VecDeque<RaftGroupId>,
    /// Recently created Raft groups, with their creation times.
    starting: VecDeque<(RaftGroupId, u64)>,
}

impl PartitionCreation {
    /// Queues a partition for creation.
    pub(super) fn queue(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        topic: Uuid,
        number: i32,
        campaigns_first: bool,
    ) {
        let waiting = QueuedPartition {
            topic_id: topic,
            index: number,
            campaigns_first,
            queued_at_ms: context.now.mono_ms,
        };
        if self.waiting.insert(group, waiting).is_none() {
            match campaigns_first {
                true => self.first_candidates.push_back(group),
                false => self.followers.push_back(group),
            }
        }
    }

    /// Returns whether the Raft group is queued for creation.
    pub(super) fn is_waiting(&self, group: RaftGroupId) -> bool {
        self.waiting.contains_key(&group)
    }

    /// Returns whether queued partitions may be created. Also stops counting quiescent Raft groups as starting, so
    /// that more partitions can be created.
    pub(super) fn begin_step(&mut self, context: &ShardContext) -> bool {
        if self.waiting.is_empty() || context.driver.is_overloaded() {
            return false;
        }
        let (driver, now_ms) = (&context.driver, context.now.mono_ms);
        let is_starting = |group: RaftGroupId, created_ms: u64| {
            created_ms + STARTING_MS > now_ms && driver.contains(group) && !driver.is_quiescent(group)
        };
        self.starting.retain(|(group, created_ms)| is_starting(*group, *created_ms));
        true
    }

    /// Returns the next partition that may be created.
    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<RaftGroupId> {
        if self.starting.len() >= STARTING_MAX {
            return None;
        }
        for queue in [&mut self.first_candidates, &mut self.followers] {
            while queue.front().is_some_and(|group| !self.waiting.contains_key(group)) {
                queue.pop_front();
            }
        }
        if let Some(group) = self.first_candidates.pop_front() {
            return Some(group);
        }
        let first = self.waiting.get(self.followers.front()?)?;
        let is_due =
            first.queued_at_ms + CANDIDATE_WAIT_MS <= now_ms || self.starting.len() < EAGER_START_THRESHOLD;
        if is_due { self.followers.pop_front() } else { None }
    }

    /// Removes a partition from the queue, so that the caller can create it now.
    pub(super) fn take(&mut self, group: RaftGroupId) -> Option<QueuedPartition> {
        self.waiting.remove(&group)
    }

    /// Records that the Raft group was created.
    pub(super) fn on_created(&mut self, group: RaftGroupId, now_ms: u64) {
        self.starting.push_back((group, now_ms));
    }

    /// Returns when to check the queue again.
    pub(super) fn due_ms(&self, now_ms: u64) -> Option<u64> {
        (!self.waiting.is_empty()).then_some(now_ms + RECHECK_MS)
    }
}
