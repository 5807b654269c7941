//! Decides whether a batch fits on the disk, on a leader and on a follower. Part of the [`ShardContext`].
//!
//! A batch needs space twice: in the WAL and in its partition's file. One that exceeds its shard's part of the free space
//! holds that space for the whole node (`claims.rs`) before it asks the WAL for a segment.
//!
//! Invariant: what all shards admit together leaves half of the reserve on a leader, and 3/8 of it on a follower, unless a
//! deletion or an election depends on it.

use chronik_wal::batch::BatchError;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{NodeId, RaftGroupId};

use super::{FAST_MEASURE_EVERY_MS, MEASURE_EVERY_MS};
use crate::context::ShardContext;
use crate::message::{HeaderTrust, ProduceItem, ProduceOutcome};
use crate::partition::append::rejection;

/// Time for which leaders stay paused after a large entry has found no space.
const RESEND_PAUSE_MS: u64 = 200;

/// The same for an entry that will not fit until space is freed.
pub(super) const LASTING_RESEND_PAUSE_MS: u64 = 1_000;

/// The largest entry that may be accepted before its WAL segment exists, or after an old measurement. Batches of the default
/// limit stay below it.
pub(super) const ORDINARY_BYTES_MAX: usize = 2 << 20;

/// Time for which a disk counts as full after a batch was too large for it, unless space is freed.
const REJECTION_TTL_MS: u64 = 300_000;

/// Time for which a produced batch waits for the space that other batches have claimed. Those may belong to partitions
/// without a quorum.
const BATCH_WAIT_MS: u64 = 3_000;

/// The decision about a produced batch.
#[derive(Debug)]
pub(crate) enum Admission {
    Fits,
    /// Earlier writes must finish first, or the free space must be measured again.
    Waits,
    /// Waiting does not help until space is freed.
    LacksSpace,
    /// The batch fails for another reason, so it must not take a WAL segment, and says nothing about the disk.
    Fails(ProduceOutcome),
}

impl ShardContext {
    /// Followers stop before coordinators do, because a group's commits may need two nodes on which producers depend only one
    /// at a time.
    pub(super) fn follower_floor_bytes(&self) -> u64 {
        self.limits.disk_reserve_bytes / 8 * 3
    }

    /// Producers' batches stop at the reserve. Those that are already admitted by then may use half of it.
    fn leader_floor_bytes(&self) -> u64 {
        self.limits.disk_reserve_bytes / 2
    }

    /// Returns this shard's part of the space above `floor_bytes`, or less if other shards have claimed more than theirs.
    fn unclaimed_share_above(&self, floor_bytes: u64) -> u64 {
        let share = self.space_above(floor_bytes);
        if self.disk_space.uses_claims() { share.min(self.unclaimed_above(floor_bytes)) } else { share }
    }

    /// Bytes of the batches of producers that this shard may accept from leaders.
    pub(crate) fn follower_space_bytes(&self) -> u64 {
        self.unclaimed_share_above(self.follower_floor_bytes())
    }

    /// The same for a partition whose deletion or election waits for this follower. Half of the coordinators' space is left.
    pub(crate) fn awaited_space_bytes(&self) -> u64 {
        self.unclaimed_share_above(self.limits.disk_reserve_bytes / 16 * 5)
    }

    /// Holds the space for a batch that exceeds this shard's part, if the node has it above `floor_bytes`.
    fn try_hold_space(&mut self, bytes: u64, floor_bytes: u64) -> bool {
        let space = &mut self.disk_space;
        let limit_bytes =
            space.free_bytes.map_or(u64::MAX, |free_bytes| free_bytes.saturating_sub(floor_bytes));
        space.claims.try_hold(&self.remote.budgets.disk_space, bytes, limit_bytes, self.now.mono_ms)
    }

    /// An idle shard has an old measurement, which other programs may have outdated.
    fn has_recent_measurement(&self) -> bool {
        self.disk_space.measured_at_ms.is_some_and(|at_ms| self.now.mono_ms <= at_ms + 2 * MEASURE_EVERY_MS)
    }

    /// Whether a batch would be too large even if no other were pending.
    fn exceeds_free_space(&self, bytes: u64, floor_bytes: u64) -> bool {
        self.disk_space
            .free_bytes
            .is_some_and(|free_bytes| 2 * bytes > free_bytes.saturating_sub(floor_bytes))
    }

    /// Whether an entry fits once its partition's older records are deleted. It cannot leave the WAL before it is in its file, so
    /// another one would keep the disk full for all partitions.
    fn can_regain_space(&self, group: RaftGroupId, bytes: u64) -> bool {
        let own_bytes = self.partitions.get(&group).map_or(0, |partition| partition.files.bytes());
        !self.exceeds_free_space(bytes.saturating_sub(own_bytes / 2), self.limits.disk_reserve_bytes / 8)
    }

    /// Whether a coordinator or WAL recycling may write `bytes` bytes. Both may want to rewrite much right after a start.
    pub(crate) fn has_space_for_own_writes(&self, bytes: u64) -> bool {
        !self.disk_space.is_suspect && bytes <= self.coordinator_space_bytes()
    }

    /// Whether a follower may accept an entry of `bytes`, with `space_bytes` as this shard's part of the free space. An entry
    /// that exceeds that part must get a WAL segment first, which the WAL's floor may deny. That floor is the only limit for
    /// the entries of coordinators, and for one that a deletion or an election waits behind.
    pub(crate) fn admit_entry(&mut self, group: RaftGroupId, bytes: usize, space_bytes: u64) -> bool {
        if bytes > ORDINARY_BYTES_MAX && self.disk_space.uses_claims() && !self.has_recent_measurement() {
            self.pause_leaders(FAST_MEASURE_EVERY_MS);
            self.disk_space.has_denied_batch = true;
            return false;
        }
        let copies = if self.disk_space.has_floors { 2 } else { 1 };
        if copies * bytes as u64 <= space_bytes {
            return true;
        }
        let floor_bytes = self.follower_floor_bytes();
        // A segment that an earlier attempt has prepared is no longer free space, so only one copy remains to be counted.
        let has_segment = bytes > ORDINARY_BYTES_MAX
            && self.driver.received_entry_bytes() <= ORDINARY_BYTES_MAX
            && self.wal.has_segment_for(bytes);
        let counted_bytes = if has_segment { bytes / 2 } else { bytes } as u64;
        let is_exempt = !self.disk_space.has_floors
            || self.is_coordinator_group(group)
            || self.is_awaited(group) && self.can_regain_space(group, counted_bytes);
        if (is_exempt || self.try_hold_space(counted_bytes, floor_bytes))
            && self.wal.request_space_above_floor(bytes)
        {
            return true;
        }
        let is_lasting = !is_exempt && self.exceeds_free_space(counted_bytes, floor_bytes);
        if is_lasting {
            self.record_rejected_batch(bytes as u64);
        }
        self.pause_leaders(if is_lasting { LASTING_RESEND_PAUSE_MS } else { RESEND_PAUSE_MS });
        if is_exempt {
            self.disk_space.resume_coordinators_after_ms = self.now.mono_ms + RESEND_PAUSE_MS;
        }
        self.disk_space.has_denied_batch = true;
        false
    }

    /// Delays the resumption of the paused leaders, unless an earlier time is set for it.
    pub(super) fn pause_leaders(&mut self, pause_ms: u64) {
        let (space, now_ms) = (&mut self.disk_space, self.now.mono_ms);
        if space.resume_after_ms <= now_ms || now_ms + pause_ms < space.resume_after_ms {
            space.resume_after_ms = now_ms + pause_ms;
        }
    }

    /// Decides whether the disk has space for a produced batch.
    #[inline]
    pub(crate) fn admit_batch(&mut self, item: &ProduceItem) -> Admission {
        if self.lacks_space_for(item.group) {
            return Admission::LacksSpace;
        }
        let fits_memory = item.records.len() as u64 <= self.limits.tail_bytes_max;
        if !self.disk_space.has_floors || self.disk_space.is_plentiful && fits_memory {
            return Admission::Fits;
        }
        // The WAL may grow for this batch before it is accepted. Larger ones hold their space instead.
        self.leave_space_for_batches_of(item.records.len().min(ORDINARY_BYTES_MAX) as u64);
        let admission = self.admit_to_scarce_space(item);
        if !matches!(admission, Admission::Waits) {
            self.disk_space.batch_wait_ms = None;
        }
        admission
    }

    fn admit_to_scarce_space(&mut self, item: &ProduceItem) -> Admission {
        let (size, floor_bytes, now_ms) = (item.records.len(), self.leader_floor_bytes(), self.now.mono_ms);
        let bytes = size as u64;
        // Admitted batches that wait for their validation or for their partition have claimed nothing yet.
        let admitted_bytes = bytes + self.memory.validating_bytes + self.memory.held_bytes;
        let is_recent = self.has_recent_measurement();
        if 2 * admitted_bytes <= self.unclaimed_share_above(floor_bytes)
            && (is_recent || size <= ORDINARY_BYTES_MAX)
        {
            return Admission::Fits;
        }
        if let Err(outcome) = self.leader_term(item.group) {
            return Admission::Fails(outcome);
        }
        let limit = self
            .partitions
            .get(&item.group)
            .map_or(size, |partition| partition.config.max_message_bytes as usize);
        if size > limit && matches!(item.header, HeaderTrust::Known | HeaderTrust::Claimed) {
            return Admission::Fails(rejection(&BatchError::TooLarge { size, limit }));
        }
        if is_recent && self.try_hold_space(admitted_bytes, floor_bytes) {
            return Admission::Fits;
        }
        self.disk_space.has_denied_batch = true;
        // A batch that has waited earlier may have timed out.
        let wait = self.disk_space.batch_wait_ms.filter(|(_, last_ms)| now_ms <= last_ms + MEASURE_EVERY_MS);
        let since_ms = wait.map_or(now_ms, |(since_ms, _)| since_ms);
        self.disk_space.batch_wait_ms = Some((since_ms, now_ms));
        let is_lasting = now_ms >= since_ms + BATCH_WAIT_MS
            || self.rejected_batch_bytes().is_some_and(|least_bytes| bytes >= least_bytes)
            || self.exceeds_free_space(bytes, floor_bytes);
        if !is_recent || !is_lasting {
            return Admission::Waits;
        }
        self.record_rejected_batch(bytes);
        Admission::LacksSpace
    }

    /// Decides again about a batch that has grown in its conversion to the topic's codec.
    pub(crate) fn admit_grown_batch(&mut self, item: &ProduceItem) -> Admission {
        let admission = match self.admit_batch(item) {
            Admission::Fits if !self.has_segment_on_wal_disk(item.records.len()) => Admission::Waits,
            admission => admission,
        };
        if matches!(admission, Admission::Waits) && self.disk_is_full() {
            Admission::LacksSpace
        } else {
            admission
        }
    }

    fn record_rejected_batch(&mut self, bytes: u64) {
        let least_bytes = self.rejected_batch_bytes().map_or(bytes, |earlier| earlier.min(bytes));
        self.disk_space.rejected_batch = Some((least_bytes, self.now.mono_ms + REJECTION_TTL_MS));
    }

    /// Returns the size of a batch that was recently rejected and still would be. The disk then counts as full, so that other
    /// nodes take over the leaderships, because such batches will never take it down to the reserve.
    pub(crate) fn rejected_batch_bytes(&self) -> Option<u64> {
        let (bytes, until_ms) = self.disk_space.rejected_batch?;
        (self.now.mono_ms < until_ms && 2 * bytes > self.unclaimed_above(self.leader_floor_bytes()))
            .then_some(bytes)
    }

    /// Whether a produced batch may be proposed now. Otherwise it waits for writes and commits to finish.
    pub(crate) fn has_space_to_produce(&self) -> bool {
        // A stalled partition accepts no more, and waiting for its commits would stop the others too.
        let uncommitted = (self.driver.uncommitted_bytes() as u64)
            .saturating_sub(self.memory.stalled_uncommitted_bytes)
            + self.memory.proposed_bytes;
        let fits_followers = self.limits.disk_reserve_bytes == 0
            || self.nodes_up.is_empty()
            || uncommitted <= self.reserve_share() / 4;
        fits_followers && self.usable_space_bytes() > 0
    }

    /// Returns whether produce requests for a partition that this shard leads are rejected, because this
    /// node, or a follower needed for acknowledgement, is low on disk space.
    pub(crate) fn lacks_space_for(&self, group: RaftGroupId) -> bool {
        if self.is_blocked_by_full_disk(group) {
            return self.leader_partition(group).is_ok();
        }
        if !self.is_any_disk_low() || self.leader_partition(group).is_err() {
            return false;
        }
        let Some(partition) = self.partitions.get(&group) else { return false };
        let is_low =
            |node: &NodeId| self.disk_space.low_nodes.contains_key(node) && !is_planted(Bug::DiskLowIgnored);
        let can_accept =
            |node: &&NodeId| **node == self.node || (self.nodes_up.contains(node) && !is_low(node));
        let needed = (self.voter_count(group) / 2 + 1).max(self.required_in_sync(group));
        self.disk_space.is_low
            || partition.members.iter().any(|member| is_low(&member.node))
                && partition.in_sync.nodes().iter().filter(can_accept).count() < needed
    }
}
