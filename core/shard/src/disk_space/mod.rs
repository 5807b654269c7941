//! Tracks free disk space for one shard, and rejects produce requests early enough to leave space for
//! deletions (core/docs/safety.md, rule 5). Part of the [`ShardContext`].
//!
//! | free space | behaviour of this node |
//! |---|---|
//! | more than the reserve | accepts records; the space above the reserve is divided equally among the shards |
//! | less than the reserve | rejects produce requests and reports `DiskLow` to the other nodes, but still replicates from leaders |
//! | less than 3/8 of the reserve | as a follower, accepts only the batches of coordinators, and entries that are not batches |
//! | less than a quarter of the reserve | coordinators append nothing, and their followers accept no batches |
//!
//! A leader rejects produce requests for a partition if it cannot reach a quorum without a follower that is
//! low on space. The leader's uncommitted bytes are limited to a fraction of the reserve. They therefore fit
//! on such a follower, and so does a later entry that moves the log start offset. A follower that is not
//! needed for the quorum may run out of space and lag. It receives the committed log start offset in a
//! separate message.
//!
//! A reserve of zero disables all of this.
//!
//! This file measures the free space. `admission.rs` decides what fits, `claims.rs` counts what the node's shards have yet to
//! write, `reports.rs` exchanges the state with other nodes, and `wal_disk.rs` covers a WAL on a separate disk.

mod admission;
mod claims;
mod reports;
mod wal_disk;

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::names::is_internal;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex, ShardId};

pub(super) use self::admission::Admission;
use self::claims::Claims;
pub(super) use self::claims::Ledger;
use super::context::ShardContext;
use super::{Job, JobOwner, Partition, Shard};

/// Interval of free space measurements on shard 0, and on a shard that is writing or is low on space.
const MEASURE_EVERY_MS: u64 = 1_000;

/// Interval of the measurements while a shard has used up its part of the free space and waits for its writes
/// to finish.
const FAST_MEASURE_EVERY_MS: u64 = 20;

/// Disk space for the directory of a partition and the first block of each of its files.
const NEW_FILES_BYTES: u64 = 24 << 10;

/// Time without a batch after which the WAL no longer leaves space for the next ones.
const LOAD_ENDS_AFTER_MS: u64 = 5_000;

/// A node counts as low on space for this long after its last report.
const REPORT_TTL_MS: u64 = 2_500;

/// Measurements of this node's disk, and the reports of other nodes.
#[derive(Debug, Default)]
pub(super) struct DiskSpace {
    /// The latest measurement; `None` before the first.
    free_bytes: Option<u64>,
    /// Bytes that this shard had yet to write to partition files when that measurement began.
    unwritten_bytes: u64,
    /// Bytes of entries accepted since then.
    accepted_bytes: u64,
    /// The unwritten and the accepted bytes at the start of the running measurement.
    measurement_baseline: Option<(u64, u64)>,
    measured_at_ms: Option<u64>,
    /// Whether free space was near the reserve at startup, and has not been measured since.
    is_suspect: bool,
    is_low: bool,
    /// Whether the shard's part of the space above the reserve was several times its memory budget.
    is_plentiful: bool,
    /// The largest recent batch or append while space is not plentiful, and when the last of about that size came.
    largest_accepted_bytes: u64,
    last_accepted_ms: u64,
    /// The size of a batch that was too large for the free space, and until when that is remembered.
    rejected_batch: Option<(u64, u64)>,
    /// Since when, and when last, the oldest produced batch has found the space claimed by other batches.
    batch_wait_ms: Option<(u64, u64)>,
    claims: Claims,
    wal_disk: wal_disk::WalDisk,
    /// Whether a batch has found no space since the last measurement.
    has_denied_batch: bool,
    /// The coordinators' and the awaited partitions whose leaders may be paused. They may resume before the others.
    pub(super) paused_coordinators: BTreeSet<RaftGroupId>,
    /// Whether the growth of files stops at floors within the reserve, as on every node with a reserve.
    has_floors: bool,
    /// Whether the WAL is on the same disk, and has a floor.
    limits_wal: bool,
    /// Paused leaders are not resumed before this time, because they would resend an entry that does not fit.
    pub(super) resume_after_ms: u64,
    /// The same for the leaders of the coordinators' partitions.
    pub(super) resume_coordinators_after_ms: u64,
    /// Other nodes that are low on space, and the time of their last report.
    low_nodes: BTreeMap<NodeId, u64>,
    /// The partitions whose uncommitted entries needed a follower with a full disk at the last check.
    waiting_partitions: BTreeMap<RaftGroupId, reports::WaitingPartition>,
    /// Until when a deletion or an election counts as waiting for each of this shard's followers.
    awaited_until_ms: BTreeMap<RaftGroupId, u64>,
    /// When each other node last connected.
    connected_at_ms: BTreeMap<NodeId, u64>,
}

impl DiskSpace {
    pub(super) fn record_connection(&mut self, node: NodeId, now_ms: u64) {
        self.connected_at_ms.insert(node, now_ms);
    }

    /// Whether another node has reported that it is low on space.
    pub(super) fn is_low_on(&self, node: NodeId) -> bool {
        self.low_nodes.contains_key(&node)
    }

    /// Whether the shard must count the writes of the other shards. With plenty of space, its own part is enough.
    fn uses_claims(&self) -> bool {
        self.has_floors && !self.is_plentiful
    }

    /// Whether free space has fallen to the reserve or below.
    pub(super) fn is_low(&self) -> bool {
        self.is_low
    }
}

fn has_no_files(partition: &Partition) -> bool {
    partition.files.written().index == RaftIndex(0)
}

impl Shard {
    /// Returns the disk space that the node keeps free. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn disk_reserve_bytes(&self) -> u64 {
        self.context.limits.disk_reserve_bytes
    }

    /// Keeps the WAL from adding a full-size segment before the first measurement, if the disk is near its reserve. All
    /// shards would do so at once. Call this before the first step. Internal.
    #[doc(hidden)]
    pub fn set_initial_free_space(&mut self, free_bytes: u64) {
        let is_near_reserve = free_bytes < self.context.limits.disk_reserve_bytes.saturating_mul(2);
        self.context.disk_space.is_suspect = is_near_reserve;
        self.context.wal.set_disk_low(is_near_reserve);
    }

    /// Keeps the growth of the WAL from using the last `bytes` of its disk. On the data directory's disk, a WAL that only
    /// grows for speed also leaves the reserve. Call this before the first step. Internal.
    #[doc(hidden)]
    pub fn set_wal_floor(&mut self, bytes: u64, is_on_data_disk: bool) {
        self.context.wal.set_free_space_floor(bytes);
        self.context.disk_space.has_floors = bytes > 0;
        self.context.disk_space.limits_wal = is_on_data_disk && bytes > 0;
        self.context.limit_wal_growth();
    }
}

impl ShardContext {
    /// This shard's part of the reserve.
    fn reserve_share(&self) -> u64 {
        self.limits.disk_reserve_bytes / u64::from(self.shard_count)
    }

    /// Returns this shard's part of the free space above `floor_bytes`, minus the bytes that the shard has
    /// yet to write.
    fn space_above(&self, floor_bytes: u64) -> u64 {
        let pending_bytes = self.disk_space.unwritten_bytes + self.disk_space.accepted_bytes;
        self.share_above(floor_bytes).saturating_sub(pending_bytes)
    }

    /// Returns this shard's part of the free space above `floor_bytes`.
    fn share_above(&self, floor_bytes: u64) -> u64 {
        let Some(free_bytes) = self.disk_space.free_bytes else { return u64::MAX };
        free_bytes.saturating_sub(floor_bytes) / u64::from(self.shard_count)
    }

    /// Bytes of disk space that this shard may use for new records and preallocation.
    pub(super) fn usable_space_bytes(&self) -> u64 {
        self.space_above(self.limits.disk_reserve_bytes)
    }

    /// Bytes that this shard may use for the records of coordinators, in either role.
    pub(super) fn coordinator_space_bytes(&self) -> u64 {
        self.space_above(self.limits.disk_reserve_bytes / 4)
    }

    /// Whether a Raft group holds the records of a coordinator.
    pub(super) fn is_coordinator_group(&self, group: RaftGroupId) -> bool {
        self.partitions.get(&group).is_some_and(|partition| is_internal(&partition.name.topic))
    }

    /// Returns the free space above `floor_bytes` that no shard has claimed.
    fn unclaimed_above(&self, floor_bytes: u64) -> u64 {
        let Some(free_bytes) = self.disk_space.free_bytes else { return u64::MAX };
        let pending_bytes = self.disk_space.claims.pending_bytes(&self.remote.budgets.disk_space);
        free_bytes.saturating_sub(floor_bytes.saturating_add(pending_bytes))
    }

    /// Counts bytes that will be written to the disk.
    pub(super) fn record_accepted(&mut self, bytes: u64) {
        self.disk_space.accepted_bytes += bytes;
        if self.disk_space.uses_claims() && bytes > 0 {
            self.disk_space.claims.add(&self.remote.budgets.disk_space, bytes);
        }
    }

    /// Counts the entries that a Raft group has accepted, and the files that the first of them need.
    pub(super) fn record_accepted_by(&mut self, group: RaftGroupId, bytes: u64) {
        self.record_accepted(bytes);
        // With plenty of space, the next measurement is soon enough.
        if !self.disk_space.uses_claims() || bytes == 0 {
            return;
        }
        let is_first = |partition: &Partition| partition.unwritten_bytes == 0 && has_no_files(partition);
        if self.partitions.get(&group).is_some_and(is_first) {
            self.record_accepted(NEW_FILES_BYTES);
        }
        self.leave_space_for_batches_of(bytes);
    }

    /// Keeps the WAL's growth from taking the space of one such batch for each shard. The shards admit their next batch by a
    /// measurement that may be older than that growth.
    fn leave_space_for_batches_of(&mut self, bytes: u64) {
        let (space, now_ms) = (&mut self.disk_space, self.now.mono_ms);
        if now_ms >= space.last_accepted_ms + LOAD_ENDS_AFTER_MS {
            space.largest_accepted_bytes = 0;
        }
        // Much smaller batches do not keep the space for a large one.
        if 2 * bytes >= space.largest_accepted_bytes {
            (space.largest_accepted_bytes, space.last_accepted_ms) =
                (space.largest_accepted_bytes.max(bytes), now_ms);
        }
        self.limit_wal_growth();
    }

    /// Keeps the WAL from taking the space that coordinators and accepted records need. Deleting records would not free it.
    /// Followers continue below the reserve, so their WALs may then use half of it.
    fn limit_wal_growth(&mut self) {
        let (space, reserve_bytes) = (&self.disk_space, self.limits.disk_reserve_bytes);
        // The other shards may soon have as many bytes pending as this one. The limit keeps a single busy shard from stopping its own WAL.
        let pending_bytes_max = self.reserve_share().max(4 * space.largest_accepted_bytes);
        let average_bytes =
            space.claims.pending_bytes(&self.remote.budgets.disk_space) / u64::from(self.shard_count);
        let pending_bytes =
            average_bytes.max(space.unwritten_bytes + space.accepted_bytes) + space.largest_accepted_bytes;
        let unwritten_bytes = pending_bytes.min(pending_bytes_max) * u64::from(self.shard_count);
        let kept_bytes = if space.is_low { reserve_bytes / 2 } else { reserve_bytes };
        if space.limits_wal {
            self.wal.set_optional_growth_floor(kept_bytes.saturating_add(unwritten_bytes));
        }
    }

    fn has_plenty_of_space(&self) -> bool {
        self.usable_space_bytes() > 4 * self.limits.tail_bytes_max
    }

    fn can_measure(&self) -> bool {
        self.limits.disk_reserve_bytes > 0
            && self.disk_space.measurement_baseline.is_none()
            && self.is_serving()
    }

    /// When free space is to be measured next, in monotonic ms.
    pub(super) fn measurement_due_ms(&self) -> Option<u64> {
        let space = &self.disk_space;
        if !self.can_measure() {
            return None;
        }
        // The other shards write to the same disk, so a measurement soon becomes outdated under load.
        let Some(at_ms) = space.measured_at_ms.filter(|_| space.accepted_bytes <= self.reserve_share() / 8)
        else {
            return Some(0);
        };
        // The claims include what other shards have written since, and retention may have freed as much.
        let is_outdated = || {
            space.uses_claims()
                && space.claims.pending_bytes(&self.remote.budgets.disk_space)
                    > self.unclaimed_above(self.follower_floor_bytes())
        };
        if !space.is_low && (space.has_denied_batch || self.usable_space_bytes() == 0 || is_outdated()) {
            return Some(at_ms + FAST_MEASURE_EVERY_MS);
        }
        // The WAL's floor follows from the last measurement, which may be old on an idle shard.
        let is_wal_denied = space.limits_wal && self.wal.disk_is_full();
        let has_pending = space.accepted_bytes > 0 || space.claims.has_unsettled();
        (space.is_low || has_pending || is_wal_denied || self.rejected_batch_bytes().is_some())
            .then_some(at_ms + MEASURE_EVERY_MS)
    }

    /// Starts a measurement if one is due, and forgets reports that have expired.
    pub(super) fn maybe_measure_disk_space(&mut self) {
        let now_ms = self.now.mono_ms;
        self.disk_space.low_nodes.retain(|_, at_ms| *at_ms + REPORT_TTL_MS > now_ms);
        // Other programs may fill the disk of an idle node. Shard 0 checks that when its periodic tasks wake it.
        let idle_due_ms = (self.disk_space.measured_at_ms.map(|at_ms| at_ms + MEASURE_EVERY_MS))
            .filter(|_| self.id == ShardId(0) && self.can_measure());
        if self.measurement_due_ms().or(idle_due_ms).is_some_and(|due_ms| due_ms <= now_ms) {
            let (unwritten_bytes, space) = (self.unwritten_bytes(), &mut self.disk_space);
            space.measurement_baseline = Some((unwritten_bytes, space.accepted_bytes));
            let claimed_bytes = if space.uses_claims() { unwritten_bytes } else { 0 };
            space.claims.begin_measurement(&self.remote.budgets.disk_space, claimed_bytes, now_ms);
            let directory = self.store.data_dir.parent().unwrap_or(&self.store.data_dir).to_owned();
            self.start_job(JobOwner::FreeSpace, Job::FreeSpace(directory));
        }
    }

    /// Returns the bytes of entries not yet written to partition files, or an upper bound if there is plenty
    /// of space.
    fn unwritten_bytes(&self) -> u64 {
        if self.disk_space.free_bytes.is_some() && self.has_plenty_of_space() {
            return self.limits.tail_bytes_max;
        }
        let partition_bytes = |partition: &Partition| {
            let bytes = partition.unwritten_bytes + self.unapplied_bytes(partition);
            let needs_files = self.disk_space.has_floors && bytes > 0 && has_no_files(partition);
            bytes + if needs_files { NEW_FILES_BYTES } else { 0 }
        };
        self.partitions.values().map(partition_bytes).sum()
    }

    fn unapplied_bytes(&self, partition: &Partition) -> u64 {
        let entries = self.driver.tail(partition.group).into_iter().flat_map(|tail| {
            tail.entries(partition.applied.next().max(tail.first_index()), tail.last_index().next(), u64::MAX)
        });
        entries.map(|entry| entry.data.len() as u64).sum()
    }

    /// Lets the WAL free the segments that large batches have needed. Called every second.
    pub(super) fn shrink_wal(&mut self) {
        let uncommitted_bytes = || {
            let admitted_bytes = self.driver.received_entry_bytes() as u64 + self.pending_produce_bytes();
            admitted_bytes
                + self.partitions.values().map(|partition| self.unapplied_bytes(partition)).sum::<u64>()
        };
        self.wal.shrink(
            self.wal.has_oversized_segment()
                && uncommitted_bytes() <= admission::ORDINARY_BYTES_MAX as u64 / 2,
        );
    }

    /// Applies a finished measurement. The reserve does not apply if the file system does not report its free
    /// space.
    pub(super) fn on_disk_space_measured(&mut self, free_bytes: Option<u64>) {
        let Some((unwritten_bytes, accepted_before)) = self.disk_space.measurement_baseline.take() else {
            return;
        };
        let reserve_bytes = self.limits.disk_reserve_bytes;
        // The margin of 1/16 is needed because each shard's part of the remaining space only approaches zero.
        // Without it, batches could wait indefinitely instead of being rejected.
        let is_low = free_bytes.is_some_and(|free_bytes| free_bytes <= reserve_bytes + reserve_bytes / 16);
        let has_changed = std::mem::replace(&mut self.disk_space.is_low, is_low) != is_low;
        self.disk_space.accepted_bytes -= accepted_before;
        self.disk_space.claims.finish_measurement();
        let is_idle = self.disk_space.accepted_bytes + unwritten_bytes == 0
            && self.now.mono_ms >= self.disk_space.last_accepted_ms + LOAD_ENDS_AFTER_MS;
        if self.disk_space.is_plentiful || is_idle {
            self.disk_space.largest_accepted_bytes = 0;
        }
        (self.disk_space.free_bytes, self.disk_space.unwritten_bytes) = (free_bytes, unwritten_bytes);
        (self.disk_space.measured_at_ms, self.disk_space.is_suspect) = (Some(self.now.mono_ms), false);
        self.wal.set_disk_low(is_low);
        self.limit_wal_growth();
        self.disk_space.is_plentiful = self.has_plenty_of_space();
        self.disk_space.has_denied_batch = false;
        if self.rejected_batch_bytes().is_none() {
            self.disk_space.rejected_batch = None;
        }
        match (self.id.0, has_changed, is_low) {
            (0, true, true) => tracing::warn!(
                free_bytes,
                reserve_bytes,
                "free disk space has reached disk_reserve, so produce requests are rejected; delete records or \
                 topics, lower their retention, or add space"
            ),
            (0, true, false) => tracing::info!(free_bytes, "free disk space is above disk_reserve again"),
            _ => {}
        }
        if is_low {
            self.report_low_disk(has_changed);
        }
    }
}
