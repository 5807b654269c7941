//! Decides which partitions get a direct-write region: preallocated space at the end of the active
//! segment, to which large batches are written directly (core/docs/large-batches.md).
//!
//! ```text
//! write-behind sees large batches ─▶ file synced ─▶ segment recorded in a WAL checkpoint ─▶ blocks allocated ─▶ direct-write region
//! ```
//! Each step starts when the previous one has finished and no other job is using the files. A new segment
//! starts again at the first step. Partitions that receive large batches also reuse files from the segment
//! pool for their new segments.

use std::collections::BTreeMap;

use chronik_wal::direct_write::PendingDirectBatches;
use chronik_wal::entry::{FlushPoint, LogEntry};
use chronik_wal::partition::FileJob;
use chronik_wal::types::{RaftGroupId, RaftIndex, WalWriteNumber};

use super::Storage;
use crate::context::ShardContext;
use crate::topics::roll_policy;
use crate::{Job, JobOwner};

/// Time without large batches after which a partition releases its preallocated space.
const IDLE_MS: u64 = 30_000;

/// Initial preallocation size. It grows with the bytes of large batches that the partition receives.
const INITIAL_PREALLOCATION_BYTES: u64 = 4 << 20;

/// A shard's total preallocation is at most its spare disk space divided by this number.
const SPARE_SPACE_DIVISOR: u64 = 4;

/// The direct-write state of the partitions that receive large batches.
#[derive(Debug, Default)]
pub(super) struct DirectWrites {
    region_requests: BTreeMap<RaftGroupId, RegionRequest>,
    /// Removed replicas whose files may still receive direct writes. Each is kept until the given WAL write
    /// is durable.
    in_use: BTreeMap<RaftGroupId, WalWriteNumber>,
    /// Bytes written directly since file syncs were last requested for a checkpoint.
    direct_bytes: u64,
    /// The file syncs that the next checkpoint waits for: each Raft group with the index to reach.
    awaited_syncs: Vec<(RaftGroupId, RaftIndex)>,
    /// When write-behind last wrote a large batch of any partition (monotonic ms).
    last_large_write_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct RegionRequest {
    /// The first checkpoint that includes the active segment, and its WAL write.
    checkpoint: Option<(WalWriteNumber, FlushPoint)>,
    /// When write-behind last wrote a large batch of this partition (monotonic ms).
    last_large_write_ms: u64,
    /// Bytes of all large batches so far.
    large_batch_bytes: u64,
}

impl DirectWrites {
    /// Records a checkpoint that is part of WAL write `write_number`.
    pub(super) fn checkpoint_written(
        &mut self,
        write_number: WalWriteNumber,
        points: &[(RaftGroupId, FlushPoint)],
    ) {
        if self.region_requests.is_empty() {
            return;
        }
        for (group, point) in points {
            if let Some(region_request) = self.region_requests.get_mut(group)
                && region_request.checkpoint.is_none_or(|(_, known)| known.segment_base != point.segment_base)
            {
                // At position 0 the segment has no batch, so its file may not exist yet.
                region_request.checkpoint = (point.position > 0).then_some((write_number, *point));
            }
        }
    }

    /// Drops the state of a Raft group whose files were reset. No earlier checkpoint covers the new files,
    /// even if it has a segment with the same base offset.
    pub(super) fn forget(&mut self, group: RaftGroupId) {
        self.region_requests.remove(&group);
    }

    /// Returns whether the files of a removed replica must not be moved yet.
    pub(super) fn is_in_use(&self, group: RaftGroupId) -> bool {
        self.in_use.contains_key(&group)
    }
}

impl Storage {
    /// Counts the bytes that a WAL write writes directly.
    pub(crate) fn count_direct_bytes(&mut self, bytes: usize) {
        self.direct_writes.direct_bytes += bytes as u64;
    }

    /// Bounds the amount of directly written data that recovery must read. When that amount reaches the WAL
    /// size limit, syncs the files and writes a checkpoint. The WAL size limit alone is not enough, because
    /// one WAL segment can refer to gigabytes of directly written batches.
    pub(crate) fn bound_recovery_time(&mut self, context: &mut ShardContext) {
        let is_synced = |(group, index): &(RaftGroupId, RaftIndex)| {
            context.partitions.get(group).is_none_or(|partition| partition.files.synced().index >= *index)
        };
        if !self.direct_writes.awaited_syncs.is_empty() {
            if self.direct_writes.awaited_syncs.iter().all(is_synced) {
                self.direct_writes.awaited_syncs.clear();
                self.checkpoint(context);
            }
            return;
        }
        if self.direct_writes.direct_bytes < context.wal.retained_bytes_max() {
            return;
        }
        self.direct_writes.direct_bytes = 0;
        let groups: Vec<RaftGroupId> = self.direct_writes.region_requests.keys().copied().collect();
        for group in groups {
            if let Some(partition) = context.partitions.get(&group) {
                let written = partition.files.written().index;
                self.direct_writes.awaited_syncs.push((group, written));
                self.flush_soon(context, group, written);
            }
        }
    }

    /// Records that one write-behind job wrote `bytes` bytes of large batches.
    pub(super) fn record_large_write(&mut self, context: &ShardContext, group: RaftGroupId, bytes: u64) {
        if should_use_direct_writes(context, group, bytes) {
            let region_request = self.direct_writes.region_requests.entry(group).or_default();
            region_request.last_large_write_ms = context.now.mono_ms;
            region_request.large_batch_bytes += bytes;
            self.direct_writes.last_large_write_ms = Some(context.now.mono_ms);
        }
    }

    /// Returns whether a new segment created by appending these entries may use a file from the segment pool.
    pub(super) fn may_use_pool(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        entries: &[LogEntry],
    ) -> bool {
        if context.store.cache.pooled_bytes() == 0 || context.disk_space.is_low() {
            return false;
        }
        if should_use_direct_writes(context, group, large_bytes(context, entries)) {
            // Add the partition to `region_requests`, because only partitions in that map later release their unused
            // space.
            self.direct_writes.region_requests.entry(group).or_default().last_large_write_ms =
                context.now.mono_ms;
        }
        self.direct_writes.region_requests.contains_key(&group)
    }

    /// Makes a deletion move its segment files to the segment pool, if this shard has received large batches
    /// recently.
    pub(super) fn with_pool(&self, context: &ShardContext, deletion: FileJob) -> FileJob {
        let limits = context.limits.segment_pool;
        let is_recent = |at_ms: u64| at_ms + limits.keep_ms > context.now.mono_ms;
        if limits.bytes_max == 0 || !self.direct_writes.last_large_write_ms.is_some_and(is_recent) {
            return deletion;
        }
        pool_job(context, Some(deletion))
    }

    /// Takes the next step towards a direct-write region, if the partition receives large batches. Call when
    /// a job on its files has finished.
    pub(super) fn prepare_direct_writes(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(region_request) = self.direct_writes.region_requests.get(&group) else { return };
        let spare_bytes_per_partition = context.usable_space_bytes()
            / SPARE_SPACE_DIVISOR
            / self.direct_writes.region_requests.len() as u64;
        let preallocation_bytes = context
            .limits
            .ahead_bytes
            .min(region_request.large_batch_bytes.max(INITIAL_PREALLOCATION_BYTES))
            .min(spare_bytes_per_partition);
        // A smaller region would be used up before the next allocation, so the batches go through the WAL
        // instead.
        if preallocation_bytes < context.limits.ahead_bytes.min(INITIAL_PREALLOCATION_BYTES / 2) {
            return;
        }
        // A repair may be waiting to close the active segment.
        if self.repairs.has_corrupt_segment(group) {
            return;
        }
        let (Some(partition), Some(tail)) = (context.partitions.get_mut(&group), context.driver.tail(group))
        else {
            return;
        };
        if partition.files.is_busy() || self.deletions.blocks_writes(group) {
            return;
        }
        let (written, synced) = (partition.files.written(), partition.files.synced());
        let is_in_active_segment =
            |point: &FlushPoint| point.segment_base == written.segment_base && point.position > 0;
        match region_request.checkpoint.filter(|(_, point)| is_in_active_segment(point)) {
            Some((write_number, _)) if write_number <= context.wal.durable_write() => {}
            Some(_) => return,
            None if is_in_active_segment(&synced) => return self.checkpoint(context),
            None => return self.flush_soon(context, group, written.index),
        }
        if partition.files.allocated_to() < written.position + preallocation_bytes / 2 {
            if let Some(job) = partition.files.preallocate_blocks(preallocation_bytes) {
                self.start_file_job(context, group, job);
            }
            return;
        }
        if context.wal.direct_write_region(group).is_some() {
            return context.wal.extend_direct_write_region(group, partition.files.allocated_to());
        }
        let policy = roll_policy(&context.snapshot, &partition.config, &partition.name.topic);
        let Some(region) = partition.files.direct_write_region(&policy) else { return };
        let pending = tail.entries(written.index.next(), tail.last_index().next(), u64::MAX);
        context.wal.grant_direct_write_region(group, region, pending);
    }

    /// Releases the preallocated space of partitions that no longer receive large batches, or of all
    /// partitions if the disk is low on space.
    pub(super) fn release_idle_regions(&mut self, context: &mut ShardContext) {
        let is_idle = |region_request: &RegionRequest| {
            context.disk_space.is_low() || region_request.last_large_write_ms + IDLE_MS <= context.now.mono_ms
        };
        let idle =
            self.direct_writes.region_requests.iter().filter(|(_, region_request)| is_idle(region_request));
        let idle = idle.map(|(group, _)| *group).collect();
        self.release_regions(context, idle);
    }

    /// At shutdown, truncates the segments that reuse a file from the segment pool, to remove the file's old
    /// contents after the last record.
    pub(crate) fn truncate_stale_bytes(&mut self, context: &mut ShardContext) {
        let has_stale =
            |group: &RaftGroupId| context.partitions.get(group).is_some_and(|p| p.files.has_stale_bytes());
        let groups = self.direct_writes.region_requests.keys().copied().filter(has_stale).collect();
        self.release_regions(context, groups);
    }

    fn release_regions(&mut self, context: &mut ShardContext, groups: Vec<RaftGroupId>) {
        for group in groups {
            context.wal.revoke_direct_write_region(group);
            if !context.wal.pending_direct_batches(group).is_empty() {
                continue;
            }
            let Some(partition) = context.partitions.get_mut(&group) else {
                self.direct_writes.region_requests.remove(&group);
                continue;
            };
            if partition.files.is_busy() || self.deletions.blocks_writes(group) {
                continue;
            }
            self.direct_writes.region_requests.remove(&group);
            partition.files.set_direct_writes(PendingDirectBatches::default());
            if let Some(job) = partition.files.release_preallocated() {
                self.start_file_job(context, group, job);
            }
        }
    }

    /// Called before a replica is removed. If direct writes to its files may be pending, keeps the files
    /// until the WAL write `removal_write`, which records the removal, is durable.
    ///
    /// ORDER: if the removal is not in the WAL after a crash, recovery looks for the directly written batches
    /// in these files.
    pub(crate) fn retain_files_until_durable(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        removal_write: WalWriteNumber,
    ) {
        if self.direct_writes.region_requests.remove(&group).is_some()
            && removal_write > context.wal.durable_write()
        {
            self.direct_writes.in_use.insert(group, removal_write);
        }
    }

    /// Deletes the files of removed replicas that were kept until WAL write `write_number` was durable.
    pub(super) fn delete_retained_files(&mut self, context: &mut ShardContext, write_number: WalWriteNumber) {
        if self.direct_writes.in_use.is_empty() {
            return;
        }
        let deletable_group = |(group, removal_write): (&RaftGroupId, &WalWriteNumber)| {
            (*removal_write <= write_number).then_some(*group)
        };
        let deletable_groups: Vec<RaftGroupId> =
            self.direct_writes.in_use.iter().filter_map(deletable_group).collect();
        self.direct_writes.in_use.retain(|_, removal_write| *removal_write > write_number);
        deletable_groups.into_iter().for_each(|group| self.delete_unused_files(context, group));
    }
}

/// Bytes of the entries that are large enough to be written directly.
pub(super) fn large_bytes<'a>(
    context: &ShardContext,
    entries: impl IntoIterator<Item = &'a LogEntry>,
) -> u64 {
    let lengths = entries.into_iter().map(|entry| entry.data.len() as u64);
    lengths.filter(|length| *length >= context.wal.direct_write_bytes_min()).sum()
}

/// Returns whether a partition should use direct writes, given that one append contained `bytes` bytes of
/// large batches.
fn should_use_direct_writes(context: &ShardContext, group: RaftGroupId, bytes: u64) -> bool {
    bytes * 2 >= context.limits.write_behind_bytes
        && !context.disk_space.is_low()
        && group != RaftGroupId::METADATA
}

/// Deletes files from the segment pool if they are too old or disk space is low. Shard 0 does this for the
/// whole node.
pub(super) fn trim_pool(context: &mut ShardContext) {
    if context.id.0 == 0 && context.store.cache.pooled_bytes() > 0 {
        let job = pool_job(context, None);
        context.start_job(JobOwner::SegmentDeletion, Job::File(job));
    }
}

fn pool_job(context: &ShardContext, deletion: Option<FileJob>) -> FileJob {
    let limits = &context.limits;
    FileJob::pool(
        &context.store,
        limits.segment_pool,
        limits.disk_reserve_bytes,
        context.now.mono_ms,
        deletion,
    )
}
