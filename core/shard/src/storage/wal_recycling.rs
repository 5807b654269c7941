//! Frees the oldest WAL segment, with a bounded amount of work per shard step (core/docs/safety.md, rule 4).
//!
//! ```text
//! find data that is only in the oldest segment ─▶ write it to the partition files and sync them, or write it to the WAL again
//! ─▶ write a checkpoint ─▶ the checkpoint is durable ─▶ release the segment
//! ```
//! [`ShardWal::release_oldest`] checks all conditions again, so a bug here can keep a segment too long, but
//! cannot free it too early.
//!
//! [`ShardWal::release_oldest`]: chronik_wal::shard_wal::ShardWal::release_oldest

use chronik_wal::entry::{FlushPoint, LogEntry, LogSink};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::shard_wal::GroupProgress;
use chronik_wal::types::{RaftGroupId, RaftIndex, WalWriteNumber};

use super::Storage;
use crate::context::ShardContext;

/// Maximum number of rewrites and flush requests per step.
const OPERATIONS_PER_STEP_MAX: usize = 256;

/// If a Raft group's unwritten entries total at most this many bytes, they are written to the WAL again
/// instead of being flushed to the partition files.
const COPY_BYTES_MAX: u64 = 1024;

/// Time allowed for files to be written and synced before the oldest segment's dependencies are checked
/// again.
const CHECK_EVERY_MS: u64 = 5;

/// Maximum bytes of uncommitted entries that are written to the WAL again at once. This is more than a shard
/// keeps in memory. The WAL segment size would be too small a limit, because with direct writes a segment can
/// refer to more bytes than it holds.
const REWRITE_BYTES_MAX: u64 = 1 << 30;

/// The progress of WAL recycling.
#[derive(Debug, Default)]
pub struct Recycling {
    /// The WAL write and the points of the last checkpoint, until it has been used to release a segment.
    checkpoint: Option<(WalWriteNumber, Vec<(RaftGroupId, FlushPoint)>)>,
    /// When the oldest segment's dependencies are checked next. With thousands of Raft groups the check is
    /// not cheap.
    check_at_ms: u64,
}

impl Storage {
    /// Advances recycling, if the WAL needs a free segment.
    pub(crate) fn recycle(&mut self, context: &mut ShardContext) {
        context.wal.set_release_suspended(self.is_corruption_in_wal(context));
        if let Some((write_number, points)) = &self.recycling.checkpoint {
            if context.wal.durable_write() < *write_number {
                return;
            }
            for (group, point) in points {
                if let Some(partition) = context.partitions.get_mut(group) {
                    partition.files.on_checkpoint_durable(*point);
                }
            }
            self.recycling.checkpoint = None;
            match context.wal.release_oldest() {
                Ok(sequence) => {
                    tracing::debug!(shard = context.id.0, segment = sequence.0, "WAL segment freed")
                }
                Err(reason) => tracing::trace!(shard = context.id.0, %reason, "WAL segment kept"),
            }
        }
        if self.may_recycle(context) && context.now.mono_ms >= self.recycling.check_at_ms {
            self.recycling.check_at_ms = context.now.mono_ms + CHECK_EVERY_MS;
            if !self.has_sync_backlog() {
                self.prepare_release(context);
            }
        }
    }

    /// When the next step is due, if one is.
    pub(crate) fn recycle_due_ms(&self, context: &ShardContext) -> Option<u64> {
        self.may_recycle(context).then_some(self.recycling.check_at_ms)
    }

    /// Returns whether to recycle now. While a corrupt partition needs the WAL for its repair, WAL segments
    /// are kept instead of recycled. If the WAL then reaches twice its size limit, produce requests wait for
    /// the repair.
    fn may_recycle(&self, context: &ShardContext) -> bool {
        context.wal.should_recycle() && !self.is_corruption_in_wal(context)
    }

    fn is_corruption_in_wal(&self, context: &ShardContext) -> bool {
        context.corrupt.values().any(|corrupt| corrupt.must_retain_wal)
            || context.lost_files.values().any(|lost| lost.failed_job.is_some())
    }

    fn prepare_release(&mut self, context: &mut ShardContext) {
        let (partitions, corrupt, driver) = (&context.partitions, &context.corrupt, &context.driver);
        let progress = |group: RaftGroupId| {
            let partition = partitions.get(&group);
            let from_corrupt_replica = || corrupt.get(&group).and_then(|corrupt| corrupt.flushed);
            let flushed =
                partition.map(|p| p.files.synced()).or_else(from_corrupt_replica).unwrap_or_default().index;
            let applied = driver.applied(group).unwrap_or_default();
            let written = partition.map_or(RaftIndex(0), |p| p.files.written().index);
            // If a partition has only a few hundred unwritten bytes, report them as uncommitted. They are
            // then written to the WAL again, which is cheaper than writing and syncing the partition's own
            // file. This requires all unsynced entries to be in memory, so it applies only if the files have
            // no unsynced entries.
            let is_small =
                partition.is_some_and(|p| p.unwritten_bytes <= COPY_BYTES_MAX) && written == flushed;
            let committed = if is_small { flushed } else { applied };
            GroupProgress { flushed, committed }
        };
        let needs = context.wal.pending_recycle_work(&progress, OPERATIONS_PER_STEP_MAX);
        if needs.is_empty() || is_planted(Bug::RecycledEarly) {
            return self.checkpoint(context);
        }
        for (group, up_to) in needs.flush {
            self.flush_soon(context, group, up_to);
        }
        for group in needs.rewrite_states {
            let from_corrupt_replica =
                || context.corrupt.get(&group).and_then(|corrupt| corrupt.state.as_ref());
            if let Some(state) = context.driver.state(group).or_else(from_corrupt_replica) {
                context.wal.put_state(group, state);
            }
        }
        for (group, range) in needs.rewrite_entries {
            let commit = context.driver.commit(group).unwrap_or_default();
            let Some(tail) = context.driver.tail(group) else {
                let from_corrupt_replica =
                    context.corrupt.get(&group).map_or(&[][..], |corrupt| &corrupt.entries);
                let wanted = from_corrupt_replica.iter().filter(|entry| range.contains(&entry.index().0));
                context.wal.rewrite_frames(group, &wanted.cloned().collect::<Vec<_>>());
                continue;
            };
            let (low, high) = (RaftIndex(*range.start()), RaftIndex(range.end() + 1));
            if low < tail.first_index() || high > tail.last_index().next() {
                // The log start has just moved past these entries. They are obsolete once the state with the
                // new log start is written.
                continue;
            }
            let entries: Vec<LogEntry> = tail.entries(low, high, REWRITE_BYTES_MAX).cloned().collect();
            // On a full disk, each start would otherwise add another copy of the entries that no partition file can take.
            let bytes: u64 = entries.iter().map(|entry| entry.data.len() as u64).sum();
            if bytes <= COPY_BYTES_MAX || context.wal.is_nearly_full() {
                context.wal.rewrite_entries(group, commit, &entries);
            } else if context.has_space_for_own_writes(bytes) {
                context.record_accepted(bytes);
                context.wal.rewrite_entries(group, commit, &entries);
            }
        }
    }

    /// Writes a checkpoint with the synced position of every partition's files.
    pub(crate) fn checkpoint(&mut self, context: &mut ShardContext) {
        let corrupt = context.corrupt.iter().filter_map(|(group, corrupt)| Some((*group, corrupt.flushed?)));
        let points: Vec<(RaftGroupId, FlushPoint)> = context
            .partitions
            .iter()
            // The metadata Raft group is in `partitions` before it is created. Recovery must find no trace of
            // it until then.
            .filter(|(group, _)| context.driver.contains(**group))
            .map(|(group, partition)| (*group, partition.files.synced()))
            .chain(corrupt)
            .collect();
        context.wal.put_checkpoint(&points);
        let write_number = context.wal.filling_turn();
        self.compactor.checkpoint_written(write_number, &points);
        self.direct_writes.checkpoint_written(write_number, &points);
        self.recycling.checkpoint = Some((write_number, points));
    }
}
