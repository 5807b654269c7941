//! Write-behind: helper threads write applied entries from Raft's tail to the partition files, in large
//! chunks.
//!
//! Acknowledgements do not wait for write-behind. It is needed only to free memory and WAL space: an entry
//! may leave the tail once it is in its file, and a WAL segment may be reused once the files that it covers
//! are synced (`wal_recycling.rs`). A partition is written when it has `write_behind_bytes` of unwritten
//! entries, when its oldest unwritten entry reaches `write_behind_age_ms`, when memory runs short, or when
//! recycling requires it.
//!
//! ORDER: only applied entries are written, so the files hold only committed entries (core/docs/safety.md,
//! rule 6). Nothing is written while the files are about to be reset (`DeletionPlan`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use chronik_raft::leadership::Leadership;
use chronik_wal::entry::LogEntry;
use chronik_wal::partition::{FileDone, FileJob, FilesError, ProducerSnapshot, RollPolicy};
use chronik_wal::types::{RaftGroupId, RaftIndex};

use super::Storage;
use super::direct_write_region::large_bytes;
use super::lost_files::write_error;
use crate::context::ShardContext;
use crate::memory::MemoryUse;
use crate::partition::Partition;
use crate::topics::roll_policy;
use crate::{Job, JobOwner};

/// Maximum number of concurrent jobs on partition files: enough to keep the helper threads busy.
const FILE_JOBS_MAX: usize = 16;

/// Maximum number of those jobs that are syncs. Appends free memory, and must continue while thousands of
/// partitions are synced.
const SYNCS_MAX: usize = FILE_JOBS_MAX / 2;

/// Average time between two writes of a node that are due only because of their age. With thousands of slow partitions,
/// each is then written less often, and their files are created gradually.
const AGED_WRITE_INTERVAL_MS: u64 = 8;

/// Number of such writes that may start together after a break.
const AGED_BURST_MAX: u64 = 8;

/// Maximum bytes of entries considered for one append.
const APPEND_BYTES_MAX: u64 = 8 << 20;

/// For this long after a consumer has read a partition's files, writes to that partition go through the page
/// cache. That consumer is behind the tail and will soon read the new data. Otherwise the page cache is
/// useless, and large chunks bypass it.
///
/// Measured CPU time per GB with 64 KiB batches: on one node, 2.1 s with the page cache and 1.55 s without;
/// on three nodes together, 4.25 s with and 3.15 s without.
const RECENT_READ_MS: u64 = 60_000;

/// Retry delay for file writes after the disk was full.
const DISK_FULL_RETRY_MS: u64 = 1_000;

/// Retry delay for file writes while a deleted topic of the same name still occupies the directory.
const OCCUPIED_RETRY_MS: u64 = 20;

/// The state of pending and running write-behind jobs.
#[derive(Debug, Default)]
pub struct WriteBehind {
    /// Partitions to be written now.
    urgent: BTreeSet<RaftGroupId>,
    /// Partitions with unwritten entries, ordered by the time of their oldest unwritten entry.
    by_age: BTreeSet<(u64, RaftGroupId)>,
    /// Partitions whose files are to be synced once they are written up to this index.
    to_sync: BTreeMap<RaftGroupId, RaftIndex>,
    /// The partitions of `to_sync` that were added or have finished a job since they were last examined.
    sync_candidates: BTreeSet<RaftGroupId>,
    in_flight: usize,
    syncs_in_flight: usize,
    /// When the next partition may be written because of its age.
    next_aged_write_ms: u64,
    /// When file jobs are retried after the disk was full.
    retry_at_ms: Option<u64>,
    /// Partitions whose file writes found the disk full. Cleared by any successful write.
    waiting_for_space: BTreeSet<RaftGroupId>,
    /// The partition that was written last, for round-robin order.
    last_written_group: RaftGroupId,
}

impl WriteBehind {
    /// Publishes the write-behind state to the memory budget. Call after anything that may have changed it.
    pub(crate) fn publish_state(&self, memory: &mut MemoryUse) {
        let is_idle = self.urgent.is_empty() && self.by_age.is_empty() && self.to_sync.is_empty();
        memory.has_pending_file_writes = self.in_flight > 0 || !is_idle;
        memory.has_disk_full_error = !self.waiting_for_space.is_empty();
    }

    /// Returns when entries that have been unwritten since `since_ms` are due.
    fn aged_at_ms(&self, context: &ShardContext, since_ms: u64) -> u64 {
        // Uploads read the files, so a delay here would add to the records that a restore can lose.
        let paced_ms = if context.limits.tiering.is_some() { 0 } else { self.next_aged_write_ms };
        (since_ms + context.limits.write_behind_age_ms).max(paced_ms)
    }

    /// Returns the urgent partitions in round-robin order, starting after the one written last.
    fn urgent_round_robin(&self) -> impl Iterator<Item = RaftGroupId> {
        let after = (Bound::Excluded(self.last_written_group), Bound::Unbounded);
        self.urgent.range(after).chain(self.urgent.range(..=self.last_written_group)).copied()
    }

    /// Schedules an append to a partition's files now.
    pub(super) fn expedite(&mut self, group: RaftGroupId) {
        self.urgent.insert(group);
    }

    /// Drops the state of a removed partition.
    pub(crate) fn forget(&mut self, group: RaftGroupId) {
        self.urgent.remove(&group);
        self.to_sync.remove(&group);
        self.waiting_for_space.remove(&group);
    }
}

impl Storage {
    /// Schedules the write of a Raft group's newly applied entries.
    pub(crate) fn schedule_write(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get(&group) else { return };
        let Some(since_ms) = partition.unwritten_since_ms else { return };
        if partition.unwritten_bytes >= context.limits.write_behind_bytes {
            self.write_behind.urgent.insert(group);
        } else if partition.unwritten_bytes > 0 {
            // A partition whose only unwritten entry is the empty one that starts a term is not scheduled.
            // Thousands of empty partitions therefore create no files.
            self.write_behind.by_age.insert((since_ms, group));
        }
        self.write_behind.publish_state(&mut context.memory);
    }

    /// Schedules the Raft group's files to be written up to an applied entry and synced as soon as possible.
    pub(crate) fn flush_soon(&mut self, context: &mut ShardContext, group: RaftGroupId, up_to: RaftIndex) {
        let Some(partition) = context.partitions.get(&group) else { return };
        if partition.files.written().index < up_to {
            self.write_behind.urgent.insert(group);
        }
        let target = self.write_behind.to_sync.entry(group).or_insert(up_to);
        *target = up_to.max(*target);
        self.write_behind.sync_candidates.insert(group);
        self.write_behind.publish_state(&mut context.memory);
    }

    /// Returns whether more syncs are scheduled than can start at once.
    pub(crate) fn has_sync_backlog(&self) -> bool {
        self.write_behind.sync_candidates.len() > FILE_JOBS_MAX
    }

    /// Starts jobs up to the concurrency limit. `is_low_on_capacity` means that clients, or leaders on other nodes, are
    /// waiting for memory.
    pub(crate) fn write_files(&mut self, context: &mut ShardContext, is_low_on_capacity: bool) {
        self.start_file_jobs(context, is_low_on_capacity);
        self.write_behind.publish_state(&mut context.memory);
    }

    fn start_file_jobs(&mut self, context: &mut ShardContext, is_low_on_capacity: bool) {
        self.expedite_aged_partitions(context, is_low_on_capacity);
        if self.write_behind.retry_at_ms.is_some_and(|at_ms| at_ms > context.now.mono_ms) {
            return;
        }
        self.write_behind.retry_at_ms = None;
        self.deletions.ready().into_iter().for_each(|group| self.start_deletion(context, group));
        // Start syncs before appends. Otherwise a partition that is written all the time would never be
        // synced, and its WAL segments would never be freed.
        while self.write_behind.in_flight < FILE_JOBS_MAX
            && self.write_behind.syncs_in_flight < SYNCS_MAX
            && let Some(group) = self.write_behind.sync_candidates.pop_first()
        {
            self.start_sync(context, group);
        }
        if !self.write_behind.waiting_for_space.is_empty() {
            self.start_appends_before_deletions(context);
        }
        let free_slots = FILE_JOBS_MAX.saturating_sub(self.write_behind.in_flight);
        let ready = |group: &RaftGroupId| !context.partitions.get(group).is_some_and(|p| p.files.is_busy());
        let urgent: Vec<RaftGroupId> =
            self.write_behind.urgent_round_robin().filter(ready).take(free_slots).collect();
        urgent.into_iter().for_each(|group| self.start_append(context, group));
    }

    /// On a full disk most appends fail, and each failure delays all others. Those that free space therefore go first.
    fn start_appends_before_deletions(&mut self, context: &mut ShardContext) {
        let frees_space = |group: &RaftGroupId| context.partitions.get(group).is_some_and(is_wholly_deleted);
        let groups = self.write_behind.urgent_round_robin().filter(frees_space).take(FILE_JOBS_MAX);
        Vec::from_iter(groups).into_iter().for_each(|group| self.start_append(context, group));
    }

    fn expedite_aged_partitions(&mut self, context: &mut ShardContext, is_low_on_capacity: bool) {
        let is_under_pressure =
            context.driver.tail_bytes() as u64 > context.limits.tail_bytes_max / 2 || is_low_on_capacity;
        while let Some((since_ms, group)) = self.write_behind.by_age.first().copied() {
            let due = self.write_behind.aged_at_ms(context, since_ms) <= context.now.mono_ms;
            let should_flush_early = is_under_pressure && self.write_behind.urgent.len() < FILE_JOBS_MAX;
            if !due && !should_flush_early {
                return;
            }
            self.write_behind.by_age.pop_first();
            // The partition may have been written since, because of its size.
            if context
                .partitions
                .get(&group)
                .is_some_and(|p| p.unwritten_since_ms.is_some_and(|ms| ms <= since_ms))
            {
                self.write_behind.urgent.insert(group);
                let (now_ms, next_ms) = (context.now.mono_ms, &mut self.write_behind.next_aged_write_ms);
                let interval_ms = AGED_WRITE_INTERVAL_MS * u64::from(context.shard_count);
                *next_ms = (*next_ms).clamp(now_ms.saturating_sub(AGED_BURST_MAX * interval_ms), now_ms)
                    + interval_ms;
            }
        }
    }

    /// When the oldest unwritten entry is due.
    pub(crate) fn write_behind_due_ms(&self, context: &ShardContext) -> Option<u64> {
        let by_age = self.write_behind.by_age.first();
        let due = by_age.map(|(since_ms, _)| self.write_behind.aged_at_ms(context, *since_ms));
        [due, self.write_behind.retry_at_ms].into_iter().flatten().min()
    }

    /// Returns whether a job on the Raft group's files may be started.
    pub(crate) fn may_start_file_job(&self, context: &ShardContext, group: RaftGroupId) -> bool {
        let busy = context.partitions.get(&group).is_none_or(|partition| partition.files.is_busy());
        !busy && self.write_behind.in_flight < FILE_JOBS_MAX
    }

    fn start_append(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        if !context.partitions.contains_key(&group) {
            return self.write_behind.forget(group);
        }
        if !self.may_start_file_job(context, group) || self.deletions.blocks_writes(group) {
            return;
        }
        self.write_behind.urgent.remove(&group);
        let (Some(partition), Some(tail)) = (context.partitions.get(&group), context.driver.tail(group))
        else {
            return;
        };
        let written = partition.files.written().index;
        let entries: Vec<LogEntry> =
            tail.entries(written.next(), partition.applied.next(), APPEND_BYTES_MAX).cloned().collect();
        let uses_pool = self.may_use_pool(context, group, &entries);
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        partition.files.set_uses_pool(uses_pool);
        partition.files.set_precedes_deletion(is_wholly_deleted(partition));
        let config = &partition.config;
        let jitter_ms = jitter(group, written.0, config.segment_jitter_ms);
        let policy = roll_policy(&context.snapshot, config, &partition.name.topic);
        let policy = RollPolicy { jitter_ms, ..policy };
        let offset = partition.high_watermark;
        let producers = &partition.producers;
        // Write a producer snapshot even if there are no producers, because recovery replays the log from the
        // newest snapshot. If the producer state is large, it is not written with every segment
        // (`producers.rs`).
        let is_small = producers.snapshot_bytes_max() <= context.limits.producer_state_bytes_max;
        let may_snapshot = is_small && partition.may_snapshot_producers(context.wal.durable_write());
        let mut snapshot = |_| {
            may_snapshot.then(|| ProducerSnapshot { offset, bytes: producers.encode_with_activity().into() })
        };
        let read_at_ms = partition.files_read_at_ms;
        let was_recently_read = read_at_ms.is_some_and(|at_ms| at_ms + RECENT_READ_MS > context.now.mono_ms);
        partition.files.set_bypasses_page_cache(!was_recently_read);
        // A follower has readers only if consumers fetch from their own rack.
        let is_leader = matches!(context.driver.leadership(group), Some(Leadership::Leader { .. }));
        partition.files.set_uses_read_cache(is_leader || was_recently_read);
        partition.files.set_direct_writes(context.wal.pending_direct_batches(group));
        let job = partition.files.append(&entries, policy, context.now.wall_ms, &mut snapshot);
        if partition.files.is_rolling_segment() {
            context.wal.revoke_direct_write_region(group);
        }
        self.write_behind.last_written_group = group;
        match job {
            Some(job) => self.start_file_job(context, group, job),
            // The entries that were waiting to be written no longer exist.
            None => drop(self.write_behind.waiting_for_space.remove(&group)),
        }
    }

    fn start_sync(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(partition) = context.partitions.get_mut(&group) else {
            return self.write_behind.forget(group);
        };
        let target = self.write_behind.to_sync.get(&group).copied().unwrap_or_default();
        if partition.files.written().index < target || partition.files.is_busy() {
            return;
        }
        self.write_behind.to_sync.remove(&group);
        if let Some(job) = partition.files.sync() {
            self.write_behind.syncs_in_flight += 1;
            self.start_file_job(context, group, job);
        }
    }

    /// Starts a job that modifies a partition's files. Its result goes to [`Storage::files_done`].
    pub(crate) fn start_file_job(&mut self, context: &mut ShardContext, group: RaftGroupId, job: FileJob) {
        self.write_behind.in_flight += 1;
        context.start_job(JobOwner::Files(group), Job::File(job));
    }

    /// Handles a finished append, sync or deletion.
    pub(crate) fn files_done(&mut self, context: &mut ShardContext, group: RaftGroupId, done: FileDone) {
        self.file_job_done(context, group, done);
        self.write_behind.publish_state(&mut context.memory);
    }

    fn file_job_done(&mut self, context: &mut ShardContext, group: RaftGroupId, done: FileDone) {
        self.write_behind.in_flight -= 1;
        self.write_behind.syncs_in_flight -= usize::from(matches!(done, FileDone::Synced(_)));
        if self.write_behind.to_sync.contains_key(&group) {
            self.write_behind.sync_candidates.insert(group);
        }
        if let Some(files) = self.removed_logs_in_use.get_mut(&group) {
            // The partition is deleted, so the result of its last job is irrelevant.
            let _ = files.on_job_done(done);
            return self.delete_unused_files(context, group);
        }
        if let Some(lost) = write_error(&done).and_then(|error| context.try_begin_replacement(group, error)) {
            lost.failed_job = Some(done);
            return;
        }
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        let before = partition.files.written().index;
        context.metrics.segments_reused.add(u64::from(partition.files.has_taken_from_pool()));
        let is_deletion = matches!(done, FileDone::Dropped(_));
        let is_sync = matches!(done, FileDone::Synced(_));
        let is_allocation = matches!(done, FileDone::Allocated(_));
        let is_replacement = matches!(done, FileDone::Replaced(_));
        match partition.files.on_job_done(done) {
            Ok(()) if is_deletion => {
                self.write_behind.waiting_for_space.remove(&group);
                return self.segments_deleted(context, group);
            }
            Ok(()) if is_replacement => {
                let job = partition.files.finalize_replacement();
                self.start_file_job(context, group, job);
                self.finish_repair(context, group);
                return self.segments_replaced(context, group);
            }
            Ok(()) if is_sync => {
                self.persist_producers(context, group);
                return self.prepare_direct_writes(context, group);
            }
            Ok(()) if is_allocation => return self.prepare_direct_writes(context, group),
            // Without preallocation, large batches go through the WAL like all others.
            Err(FilesError::NoSpace { .. }) if is_allocation => return,
            Ok(()) => {}
            Err(FilesError::NoSpace { .. }) => {
                if self.write_behind.waiting_for_space.is_empty() {
                    tracing::warn!(
                        group = group.0,
                        "no disk space for partition files; produce requests wait, while reads and deletes \
                         continue"
                    );
                }
                self.write_behind.waiting_for_space.insert(group);
                return self.schedule_file_retry(context, group, is_deletion, DISK_FULL_RETRY_MS);
            }
            Err(FilesError::Occupied { .. }) => {
                return self.schedule_file_retry(context, group, is_deletion, OCCUPIED_RETRY_MS);
            }
            Err(error) => return context.fail_on_file_error(group, &error),
        }
        let written = partition.files.written().index;
        if written > before {
            self.write_behind.waiting_for_space.clear();
            self.record_written(context, group, before, written);
            self.delete_closed_segments(context, group);
            self.prepare_direct_writes(context, group);
        }
    }

    /// Schedules a retry of a job that failed without changing anything.
    fn schedule_file_retry(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        is_deletion: bool,
        after_ms: u64,
    ) {
        self.write_behind.retry_at_ms = Some(context.now.mono_ms + after_ms);
        if is_deletion {
            self.deletions.mark_failed(group);
        } else {
            self.write_behind.urgent.insert(group);
        }
    }

    /// Resumes writing from the tail after the files were reset.
    pub(crate) fn resume_after_reset(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let (Some(partition), Some(tail)) = (context.partitions.get_mut(&group), context.driver.tail(group))
        else {
            return;
        };
        let written = partition.files.written().index;
        let unwritten_entries =
            tail.entries(written.next().max(tail.first_index()), partition.applied.next(), u64::MAX);
        partition.unwritten_bytes = unwritten_entries.map(|entry| entry.data.len() as u64).sum();
        self.write_behind.urgent.insert(group);
    }

    /// Records that the files hold the log up to index `written`, so the tail may evict those entries.
    fn record_written(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        before: RaftIndex,
        written: RaftIndex,
    ) {
        let Some(tail) = context.driver.tail(group) else { return };
        // The log start may have moved meanwhile and removed entries from the tail.
        let low = before.next().max(tail.first_index());
        let entries = || tail.entries(low, written.next().max(low), u64::MAX);
        let bytes: u64 = entries().map(|entry| entry.data.len() as u64).sum();
        let large_bytes = large_bytes(context, entries());
        let Some(partition) = context.partitions.get_mut(&group) else { return };
        let direct_bytes = context.wal.on_written_to_files(group, written);
        context.metrics.file_bytes.add(bytes - direct_bytes);
        partition.unwritten_bytes = partition.unwritten_bytes.saturating_sub(bytes);
        let has_unwritten = partition.applied > written;
        partition.unwritten_since_ms = has_unwritten.then_some(context.now.mono_ms);
        context.driver.release(group, written);
        self.record_large_write(context, group, large_bytes);
        if self.write_behind.to_sync.get(&group).is_some_and(|target| *target > written) {
            self.write_behind.urgent.insert(group);
        } else if has_unwritten {
            self.schedule_write(context, group);
        }
    }
}

/// Returns whether a partition's active segment has batches, and all of its records are deleted, including those that are
/// not written yet. The next appends then close that segment.
fn is_wholly_deleted(partition: &Partition) -> bool {
    partition.files.written().position > 0 && partition.high_watermark <= partition.deletable_below()
}

/// Returns a partition's jitter within `segment.jitter.ms`. It is deterministic for a segment, and differs
/// for the next one.
fn jitter(group: RaftGroupId, index: u64, max_ms: u64) -> i64 {
    if max_ms == 0 {
        return 0;
    }
    let mixed = (group.0 ^ index.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
    i64::try_from(mixed % max_ms).unwrap_or(0)
}
