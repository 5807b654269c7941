//! Admission control for memory: limits the batches that clients produce to this shard and the entries that
//! leaders on other nodes send to it (core/docs/safety.md, rules 4, 5 and 7).
//!
//! Both kinds of data share one budget, [`super::ShardLimits::tail_bytes_max`], and neither may use more than
//! three quarters of it. A node whose memory is filled by producers can therefore still replicate from
//! leaders on other nodes, which are waiting for its acknowledgements. Likewise, a node that is busy
//! replicating can still serve producers. A produced batch that does not fit waits at the client. An entry
//! that does not fit waits at the leader, which sends it again (`chronik_raft::driver::MemoryCapacity`).
//!
//! A batch larger than half the budget may exceed the budget, one batch at a time (`may_exceed_budget`).
//!
//! Entries from the leader of the metadata quorum, heartbeats, votes and snapshots are small and are never
//! rejected. Writes by coordinators and the controller count against the budget like produced batches, with
//! one exception: see `has_capacity_for_plan`.
//!
//! **No deadlock.** An entry in memory waits either for this node's disk or for other replicas to commit it.
//! While any entry waits for the disk, the budget is enforced, because memory is freed when the disk catches
//! up. If no entry waits for the disk, memory is full of entries that lack a quorum, possibly only because
//! the other nodes are full too. In that case one entry of any Raft group is accepted beyond the budget. The
//! next one is accepted only after that entry is on disk.
//!
//! **Stalled partitions.** Entries stay in memory until they are committed, so a partition that loses its quorum under load
//! *pins* memory until it has a quorum again. The other partitions share the rest of the budget, and each role may use half of
//! it. The next partitions that stall therefore leave some too. A batch that is larger than the rest is rejected. Once
//! ordinary batches are, the shard gives up the leadership of its working partitions (`replication/balance.rs`).

use chronik_raft::driver::MemoryCapacity;
use chronik_wal::types::RaftGroupId;

use super::Shard;
use super::context::ShardContext;
use crate::partition::Partition;

/// Leaders are told to resume sending once 1/N of the budget is free, where N is this constant. This avoids a
/// notification after every batch that is written.
const RESUME_FRACTION: u64 = 8;

/// Pinned memory is ignored up to 1/N of the budget, where N is this constant.
const PINNED_IGNORED_FRACTION: u64 = 8;

/// The unpinned memory below which ordinary batches no longer fit.
const UNPINNED_BYTES_MIN: u64 = 1 << 20;

/// The tails of the partitions that cannot commit, as of the last check, by the role of their replicas here.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PinnedBytes {
    leader: u64,
    follower: u64,
    /// The part of the largest of these tails that exceeds a role's share, because it holds a batch that was allowed to exceed
    /// the budget. It extends the budget, so that one such batch leaves memory for the other partitions.
    excess: u64,
}

/// Returns the part of a budget that one role may use while no memory is pinned.
fn role_share_of(budget_bytes: u64) -> u64 {
    budget_bytes - budget_bytes / 4
}

impl PinnedBytes {
    fn total(self) -> u64 {
        self.leader + self.follower
    }
}

/// Memory that the shard's components hold outside the partition tails, and the state of partition file
/// writes. Each component updates its own fields.
#[derive(Debug, Default)]
pub(super) struct MemoryUse {
    /// Bytes proposed since Raft's ready state was last polled. Neither the WAL nor the tails count them yet.
    pub(super) proposed_bytes: u64,
    /// Bytes of batches that consumers have yet to take from their marks (`clients/fetch/appended.rs`).
    pub(super) marked_bytes: std::sync::Arc<std::sync::atomic::AtomicUsize>,
    /// Bytes of produced batches that wait before they are proposed (`clients/waiting_batches.rs`).
    pub(super) held_bytes: u64,
    /// Bytes of produced batches that a helper thread is validating, and of the batches queued behind them
    /// (`clients/validation.rs`).
    pub(super) validating_bytes: u64,
    /// Bytes of entries received for Raft groups that have not been created yet (`replication/messages.rs`).
    pub(super) early_message_bytes: u64,
    /// Whether writes to partition files are in progress or due (`storage/write_behind.rs`).
    pub(super) has_pending_file_writes: bool,
    /// Whether a write to a partition's files found the disk full.
    pub(super) has_disk_full_error: bool,
    pinned: PinnedBytes,
    /// The uncommitted bytes of the stalled partitions that this shard leads, as of the last check.
    pub(super) stalled_uncommitted_bytes: u64,
}

impl Shard {
    /// Returns whether partitions without a quorum hold so much memory that batches may be rejected. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_pinned_memory(&self) -> bool {
        self.context.has_pinned_memory()
    }

    /// Returns how far the shard's background writes are behind: 0 while they keep up, and 100 when clients
    /// are about to wait for them.
    #[must_use]
    pub fn backlog_percent(&self) -> u64 {
        let context = &self.context;
        if self.waits_for_capacity() || !context.is_serving() || context.disk_space.is_low() {
            return 100;
        }
        // Write-behind keeps the tails at half the budget, and producers wait at three quarters.
        let budget = context.limits.tail_bytes_max;
        let excess = (context.driver.tail_bytes() as u64).saturating_sub(budget / 2);
        (excess * 100 / (budget / 8).max(1)).max(context.wal.backlog_percent()).min(100)
    }
}

impl ShardContext {
    /// Returns whether this replica has uncommitted entries from a leader whose ISR is no majority. A follower has such
    /// entries if the partition has four or more voters.
    pub(super) fn follows_stalled_leader(&self, partition: &Partition) -> bool {
        let group = partition.group;
        let is_isr_minority = || {
            let (view, voters) = (self.partition_view(group)?, self.voter_count(group));
            let is_follower = view.leader?.node != self.node && view.in_sync.contains(&self.node);
            Some(is_follower && view.in_sync.len() <= voters / 2)
        };
        self.driver.last_index(group).is_some_and(|last| last > partition.applied)
            && is_isr_minority() == Some(true)
    }

    /// Counts the memory that the partitions which cannot commit pin. Called every second.
    pub(super) fn count_pinned_memory(&mut self, stalled: &[RaftGroupId]) {
        let (mut pinned, mut uncommitted_bytes) = (PinnedBytes::default(), 0);
        let role_share = role_share_of(self.limits.tail_bytes_max);
        for &group in stalled {
            uncommitted_bytes += self.driver.uncommitted_bytes_of(group) as u64;
            let (bytes, is_leader) = self.driver.tail_bytes_of(group);
            *(if is_leader { &mut pinned.leader } else { &mut pinned.follower }) += bytes as u64;
            pinned.excess = pinned.excess.max((bytes as u64).saturating_sub(role_share));
        }
        // No batch may exceed the budget beside this much pinned memory. A tail that still grows, as a coordinator's does,
        // would otherwise extend the budget without end.
        if self.memory.pinned.total() > self.limits.tail_bytes_max / 2 {
            pinned.excess = pinned.excess.min(self.memory.pinned.excess);
        }
        let is_ignored = pinned.total() <= self.limits.tail_bytes_max / PINNED_IGNORED_FRACTION;
        self.memory.pinned = if is_ignored { PinnedBytes::default() } else { pinned };
        self.memory.stalled_uncommitted_bytes = uncommitted_bytes;
    }

    /// Returns whether `bytes` more bytes may be proposed.
    pub(super) fn has_capacity(&self, bytes: u64) -> bool {
        let (in_memory, budget) = (self.memory_bytes(), self.budget_bytes());
        let leader_bytes = self.driver.leader_tail_bytes() as u64 + self.pending_produce_bytes();
        let leader_bytes = leader_bytes.saturating_sub(self.memory.pinned.leader);
        // Beside pinned memory, a batch may be larger than the role's part.
        let is_alone = self.has_pinned_memory() && leader_bytes <= self.per_role_bytes_max() / 4;
        let fits =
            in_memory + bytes <= budget && (leader_bytes + bytes <= self.per_role_bytes_max() || is_alone);
        let has_wal_space = self.has_wal_space(bytes);
        if !has_wal_space {
            self.wal.mark_urgent();
        }
        (fits || self.may_exceed_budget(bytes, in_memory)) && has_wal_space
    }

    /// Returns whether the controller may propose `bytes` more bytes. Pinned memory, and a WAL that is retained after
    /// corruption, may need a metadata change to be freed, so the controller does not wait for those. Beside pinned memory,
    /// it exceeds the budget by at most a quarter and one plan.
    pub(super) fn has_capacity_for_plan(&self, bytes: u64) -> bool {
        let metadata_bytes =
            || self.driver.tail_bytes_of(RaftGroupId::METADATA).0 as u64 + self.memory.proposed_bytes;
        self.has_capacity(bytes)
            || (self.has_pinned_memory()
                && metadata_bytes() <= self.limits.tail_bytes_max / 4
                && self.has_wal_space(bytes))
            || (self.wal.is_release_suspended() && !self.wal.disk_is_full())
    }

    fn has_pinned_memory(&self) -> bool {
        self.memory.pinned.total() > 0
    }

    fn budget_bytes(&self) -> u64 {
        self.limits.tail_bytes_max + self.memory.pinned.excess
    }

    fn unpinned_bytes(&self) -> u64 {
        self.budget_bytes().saturating_sub(self.memory.pinned.total())
    }

    /// Returns whether a batch cannot fit until a stalled partition has a quorum again.
    pub(super) fn exceeds_unpinned_memory(&self, bytes: u64) -> bool {
        // The tails of working partitions are never quite empty.
        let usable_bytes = self.unpinned_bytes() - self.unpinned_bytes() / 8;
        self.has_pinned_memory()
            && bytes > usable_bytes
            && !self.may_exceed_budget(bytes, self.memory.pinned.total())
    }

    /// Returns whether stalled partitions leave too little memory for the others.
    pub(super) fn is_memory_exhausted(&self) -> bool {
        self.exceeds_unpinned_memory(UNPINNED_BYTES_MIN.min(self.limits.tail_bytes_max / 16))
    }

    /// Returns the memory that either all leader replicas or all follower replicas may use, besides what they pin.
    fn per_role_bytes_max(&self) -> u64 {
        let bytes = self.unpinned_bytes();
        if self.has_pinned_memory() { bytes / 2 } else { role_share_of(bytes) }
    }

    pub(super) fn disk_is_full(&self) -> bool {
        self.wal.disk_is_full() || self.memory.has_disk_full_error
    }

    /// Returns how much of `requested_bytes` bytes this shard can accept from leaders on other nodes, if they may use
    /// `space` bytes of the disk.
    pub(super) fn follower_capacity(&self, requested_bytes: u64, space: u64) -> MemoryCapacity {
        let (in_memory, budget) = (self.memory_bytes(), self.budget_bytes());
        let follower_bytes =
            in_memory - self.driver.leader_tail_bytes() as u64 - self.pending_produce_bytes();
        let follower_bytes = follower_bytes.saturating_sub(self.memory.pinned.follower);
        let free_bytes =
            budget.saturating_sub(in_memory).min(self.per_role_bytes_max().saturating_sub(follower_bytes));
        let allowed = free_bytes.min(space).min(requested_bytes);
        let mut bytes = allowed;
        while bytes > 0 && !self.has_wal_space(bytes) {
            bytes /= 2;
        }
        // A WAL in low-traffic mode has little space and grows only under load. Make it grow now, because
        // otherwise every append would be cut to fit, and the WAL would never see that load.
        if (bytes == 0 && requested_bytes > 0 && space > 0)
            || (bytes < allowed && self.wal.has_low_write_rate())
        {
            self.wal.mark_urgent();
        }
        // Whenever a batch larger than the budget would be accepted from a client, one entry of any size is
        // accepted from a leader.
        let may_exceed_budget =
            !self.disk_is_full() && self.may_exceed_budget(budget, in_memory) && self.has_wal_space(1);
        let is_one_entry_allowed =
            may_exceed_budget || !(self.waits_for_disk() || self.wal.exceeds_size_limit());
        MemoryCapacity { bytes, takes_one: is_one_entry_allowed && space > 0 }
    }

    /// Returns whether a batch of `bytes` bytes may exceed the budget. A batch larger than half the budget
    /// would rarely fit, because up to a quarter of the budget stays in memory as a cache after it is written
    /// to files. Such a batch is accepted as long as everything else uses at most half the budget.
    fn may_exceed_budget(&self, bytes: u64, in_memory: u64) -> bool {
        let half = self.limits.tail_bytes_max / 2;
        bytes > half && in_memory <= half
    }

    /// Tells paused leaders to resume sending once enough of the budget is free.
    pub(super) fn resume_leaders(&mut self) {
        if !self.driver.has_backpressure() {
            return;
        }
        let requested_bytes = (self.unpinned_bytes() / RESUME_FRACTION).max(1);
        let may_resume = |space_bytes| {
            let capacity = self.follower_capacity(requested_bytes, space_bytes);
            capacity.takes_one || capacity.bytes >= requested_bytes
        };
        let (space, now_ms) = (&self.disk_space, self.now.mono_ms);
        if now_ms >= space.resume_after_ms && may_resume(self.follower_space_bytes()) {
            self.driver.clear_backpressure();
            self.disk_space.paused_coordinators.clear();
        } else if !space.paused_coordinators.is_empty()
            && now_ms >= space.resume_coordinators_after_ms
            && may_resume(self.coordinator_space_bytes())
        {
            for group in std::mem::take(&mut self.disk_space.paused_coordinators) {
                self.driver.clear_backpressure_of(group);
            }
        }
    }

    /// Returns the bytes of entries in memory, including those not yet appended and those for Raft groups not
    /// yet created.
    fn memory_bytes(&self) -> u64 {
        self.driver.tail_bytes() as u64
            + self.driver.received_entry_bytes() as u64
            + self.memory.early_message_bytes
            + self.pending_produce_bytes()
    }

    /// Returns the bytes in memory that clients have sent and that no tail counts yet.
    pub(super) fn pending_produce_bytes(&self) -> u64 {
        let memory = &self.memory;
        memory.proposed_bytes + memory.held_bytes + memory.validating_bytes
    }

    fn has_wal_space(&self, bytes: u64) -> bool {
        let in_flight_bytes = self.memory.proposed_bytes
            + self.driver.received_entry_bytes() as u64
            + self.memory.validating_bytes;
        self.wal.has_capacity(usize::try_from(in_flight_bytes + bytes).unwrap_or(usize::MAX))
    }

    /// Returns whether any data in memory is waiting only for this node's disk.
    fn waits_for_disk(&self) -> bool {
        self.driver.awaits_wal_write()
            || self.memory.proposed_bytes > 0
            || self.memory.has_pending_file_writes
            || self.disk_is_full()
    }
}
