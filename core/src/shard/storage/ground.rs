//! Which partitions get ground: the open end of their file, where large batches go directly
//! (core/docs/large-batches.md).
//!
//! ```text
//! large batches are written behind ─▶ file synced ─▶ checkpoint names its segment ─▶ blocks allocated ─▶ ground
//! ```
//! Each step is taken when the one before has ended and no other job works on the files. A new segment begins
//! with the first step again. The same partitions begin their segments in files from the segment pool.

use std::collections::BTreeMap;

use chronik_wal::entry::{FlushPoint, LogEntry};
use chronik_wal::partition::FileJob;
use chronik_wal::placing::PlacedBehind;
use chronik_wal::types::{RaftGroupId, RaftIndex, TurnNumber};

use super::Storage;
use crate::shard::context::ShardContext;
use crate::shard::topics::roll_policy;
use crate::shard::{Job, JobOwner};

/// A partition without large batches for so long gives back what was allocated for them.
const IDLE_MS: u64 = 30_000;

/// Preallocation begins with this much, and grows with the large batches that the partition gets.
const AHEAD_FIRST_BYTES: u64 = 4 << 20;

/// All preallocation of a shard takes at most this part of its spare disk space.
const SPARE_PART: u64 = 4;

/// The partitions that large batches come to.
#[derive(Debug, Default)]
pub(super) struct Grounds {
    wanted: BTreeMap<RaftGroupId, Wanted>,
    /// The files of removed replicas that a turn may still write to, until this one is durable.
    in_use: BTreeMap<RaftGroupId, TurnNumber>,
    /// Bytes placed since files were last asked to be synced for a checkpoint.
    placed_bytes: u64,
    /// What is to be synced before that checkpoint.
    awaited: Vec<(RaftGroupId, RaftIndex)>,
    /// When a large batch of any partition was last written behind (monotonic ms).
    large_at_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct Wanted {
    /// The first checkpoint that names the segment, and the turn that it is written with.
    checkpoint: Option<(TurnNumber, FlushPoint)>,
    /// When a large batch was last written behind (monotonic ms).
    large_at_ms: u64,
    /// Bytes of all large batches so far.
    large_bytes: u64,
}

impl Grounds {
    /// A checkpoint is written with this turn.
    pub(super) fn checkpoint_written(&mut self, turn: TurnNumber, points: &[(RaftGroupId, FlushPoint)]) {
        if self.wanted.is_empty() {
            return;
        }
        for (group, point) in points {
            if let Some(wanted) = self.wanted.get_mut(group)
                && wanted.checkpoint.is_none_or(|(_, known)| known.segment_base != point.segment_base)
            {
                // One without a batch names no file.
                wanted.checkpoint = (point.position > 0).then_some((turn, *point));
            }
        }
    }

    /// The group's files begin anew: no checkpoint names them, not even one that names a segment of the same
    /// offset.
    pub(super) fn forget(&mut self, group: RaftGroupId) {
        self.wanted.remove(&group);
    }

    /// Whether the files of a removed replica must stay where they are for now.
    pub(super) fn is_in_use(&self, group: RaftGroupId) -> bool {
        self.in_use.contains_key(&group)
    }
}

impl Storage {
    /// A turn that places so many bytes is written.
    pub(crate) fn placed(&mut self, bytes: usize) {
        self.grounds.placed_bytes += bytes as u64;
    }

    /// Writes down how far the files are synced before a start would have more to read than the log itself
    /// may hold: a segment of it names gigabytes of placed batches.
    pub(crate) fn keep_starts_short(&mut self, context: &mut ShardContext) {
        let is_synced = |(group, index): &(RaftGroupId, RaftIndex)| {
            context.partitions.get(group).is_none_or(|partition| partition.files.synced().index >= *index)
        };
        if !self.grounds.awaited.is_empty() {
            if self.grounds.awaited.iter().all(is_synced) {
                self.grounds.awaited.clear();
                self.checkpoint(context);
            }
            return;
        }
        if self.grounds.placed_bytes < context.wal.kept_bytes() {
            return;
        }
        self.grounds.placed_bytes = 0;
        let groups: Vec<RaftGroupId> = self.grounds.wanted.keys().copied().collect();
        for group in groups {
            if let Some(partition) = context.partitions.get(&group) {
                let written = partition.files.written().index;
                self.grounds.awaited.push((group, written));
                self.flush_soon(context, group, written);
            }
        }
    }

    /// So many bytes of large batches were written behind in one job.
    pub(super) fn large_written(&mut self, context: &ShardContext, group: RaftGroupId, bytes: u64) {
        if is_large(context, group, bytes) {
            let wanted = self.grounds.wanted.entry(group).or_default();
            wanted.large_at_ms = context.now.mono_ms;
            wanted.large_bytes += bytes;
            self.grounds.large_at_ms = Some(context.now.mono_ms);
        }
    }

    /// Whether a segment that the append of these entries begins may take a file from the pool.
    pub(super) fn may_use_pool(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        entries: &[LogEntry],
    ) -> bool {
        if context.store.cache.pooled_bytes() == 0 || context.space.is_low() {
            return false;
        }
        if is_large(context, group, large_bytes(context, entries)) {
            // Only the partitions in this table release what they have allocated.
            self.grounds.wanted.entry(group).or_default().large_at_ms = context.now.mono_ms;
        }
        self.grounds.wanted.contains_key(&group)
    }

    /// Makes a deletion leave its segment files to the pool, if this shard has had large batches lately.
    pub(super) fn with_pool(&self, context: &ShardContext, deletion: FileJob) -> FileJob {
        let limits = context.limits.segment_pool;
        let is_recent = |at_ms: u64| at_ms + limits.keep_ms > context.now.mono_ms;
        if limits.bytes_max == 0 || !self.grounds.large_at_ms.is_some_and(is_recent) {
            return deletion;
        }
        pool_job(context, Some(deletion))
    }

    /// Takes the next step towards ground for a partition's large batches, if it has any. To be called when a
    /// job on its files has ended.
    pub(super) fn prepare_ground(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let Some(wanted) = self.grounds.wanted.get(&group) else { return };
        let share = context.spare_space() / SPARE_PART / self.grounds.wanted.len() as u64;
        let ahead_bytes =
            context.limits.ahead_bytes.min(wanted.large_bytes.max(AHEAD_FIRST_BYTES)).min(share);
        // Less is used up before the next allocation; the batches then go through the WAL.
        if ahead_bytes < context.limits.ahead_bytes.min(AHEAD_FIRST_BYTES / 2) {
            return;
        }
        let (Some(partition), Some(tail)) = (context.partitions.get_mut(&group), context.driver.tail(group))
        else {
            return;
        };
        if partition.files.is_busy() || self.deletions.is_in_the_way(group) {
            return;
        }
        let (written, synced) = (partition.files.written(), partition.files.synced());
        let is_named = |point: &FlushPoint| point.segment_base == written.segment_base && point.position > 0;
        match wanted.checkpoint.filter(|(_, point)| is_named(point)) {
            Some((turn, _)) if turn <= context.wal.durable_turn() => {}
            Some(_) => return,
            None if is_named(&synced) => return self.checkpoint(context),
            None => return self.flush_soon(context, group, written.index),
        }
        if partition.files.allocated_to() < written.position + ahead_bytes / 2 {
            if let Some(job) = partition.files.allocate_ahead(ahead_bytes) {
                self.start_file_job(context, group, job);
            }
            return;
        }
        if context.wal.ground(group).is_some() {
            return context.wal.extend_ground(group, partition.files.allocated_to());
        }
        let policy = roll_policy(&context.snapshot, &partition.config, &partition.name.topic);
        let Some(ground) = partition.files.ground(&policy) else { return };
        let pending = tail.entries(written.index.next(), tail.last_index().next(), u64::MAX);
        context.wal.give_ground(group, ground, pending);
    }

    /// Gives back what is allocated for large batches that do not come any more, and all of it on a disk that
    /// is low on space.
    pub(super) fn give_back_grounds(&mut self, context: &mut ShardContext) {
        let is_idle =
            |wanted: &Wanted| context.space.is_low() || wanted.large_at_ms + IDLE_MS <= context.now.mono_ms;
        let idle = self.grounds.wanted.iter().filter(|(_, wanted)| is_idle(wanted));
        let idle = idle.map(|(group, _)| *group).collect();
        self.give_back(context, idle);
    }

    /// The node stops: cuts the stale bytes off the segments that began in a file from the pool.
    pub(crate) fn cut_stale_bytes(&mut self, context: &mut ShardContext) {
        let has_stale =
            |group: &RaftGroupId| context.partitions.get(group).is_some_and(|p| p.files.has_stale_bytes());
        let groups = self.grounds.wanted.keys().copied().filter(has_stale).collect();
        self.give_back(context, groups);
    }

    fn give_back(&mut self, context: &mut ShardContext, groups: Vec<RaftGroupId>) {
        for group in groups {
            context.wal.take_ground(group);
            if !context.wal.placed(group).is_empty() {
                continue;
            }
            let Some(partition) = context.partitions.get_mut(&group) else {
                self.grounds.wanted.remove(&group);
                continue;
            };
            if partition.files.is_busy() || self.deletions.is_in_the_way(group) {
                continue;
            }
            self.grounds.wanted.remove(&group);
            partition.files.set_placed(PlacedBehind::default());
            if let Some(job) = partition.files.give_back_ahead() {
                self.start_file_job(context, group, job);
            }
        }
    }

    /// A replica is about to be removed. Where turns may still write to its files, these stay until the turn
    /// with the mark of its removal is durable.
    ///
    /// ORDER: a start that finds the log without that mark looks for the batches in the files.
    pub(crate) fn keep_while_written(
        &mut self,
        context: &ShardContext,
        group: RaftGroupId,
        mark: TurnNumber,
    ) {
        if self.grounds.wanted.remove(&group).is_some() && mark > context.wal.durable_turn() {
            self.grounds.in_use.insert(group, mark);
        }
    }

    /// A turn is durable: files of removed replicas that it wrote to may go.
    pub(super) fn release_grounds(&mut self, context: &mut ShardContext, turn: TurnNumber) {
        if self.grounds.in_use.is_empty() {
            return;
        }
        let is_free = |(group, mark): (&RaftGroupId, &TurnNumber)| (*mark <= turn).then_some(*group);
        let free: Vec<RaftGroupId> = self.grounds.in_use.iter().filter_map(is_free).collect();
        self.grounds.in_use.retain(|_, mark| *mark > turn);
        free.into_iter().for_each(|group| self.delete_unused_files(context, group));
    }
}

/// Bytes of the entries that are large enough to be written directly.
pub(super) fn large_bytes<'a>(
    context: &ShardContext,
    entries: impl IntoIterator<Item = &'a LogEntry>,
) -> u64 {
    let lengths = entries.into_iter().map(|entry| entry.data.len() as u64);
    lengths.filter(|length| *length >= context.wal.placed_bytes_min()).sum()
}

/// Whether a partition that has this many bytes of large batches in one append should write directly.
fn is_large(context: &ShardContext, group: RaftGroupId, bytes: u64) -> bool {
    bytes * 2 >= context.limits.write_behind_bytes
        && !context.space.is_low()
        && group != RaftGroupId::METADATA
}

/// Deletes the files of the pool that are too old, or that take space which has become scarce. Shard 0 does that
/// for the node.
pub(super) fn trim_pool(context: &mut ShardContext) {
    if context.id.0 == 0 && context.store.cache.pooled_bytes() > 0 {
        let job = pool_job(context, None);
        context.start_job(JobOwner::Deleted, Job::File(job));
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
