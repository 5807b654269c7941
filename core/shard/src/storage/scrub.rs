//! The scrubber: verifies a shard's closed segments at a low rate, so that corruption is found while other replicas
//! are intact. Also serves `topic scrub`. Failed reads reach `repair/` like those of any other job.
//!
//! Invariant: the background pass has one small read in flight, which the I/O scheduler paces.

use std::collections::BTreeSet;

use chronik_core_config::scrub::{scrub_interval_ms, scrub_rate};
use chronik_core_health::scrub::ScrubProgress;
use chronik_wal::partition::{FileDone, FilesError, READ_BYTES_MAX};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId};

use super::Storage;
use super::integrity_job::{IntegrityJob, Work};
use super::repair::SegmentKey;
use super::scrub_position::ScrubPosition;
use crate::context::ShardContext;
use crate::message::{Call, Reply};
use crate::partition::Partition;
use crate::{Job, JobOwner, Timer};

/// Size of one background read.
const BACKGROUND_READ_BYTES: usize = 256 << 10;
/// A smaller read counts as this many bytes, which limits the number of disk operations.
const CHARGED_READ_BYTES_MIN: u64 = 32 << 10;
/// A request is answered after this many bytes, well within its timeout.
const REQUEST_BYTES: u64 = 16 << 20;

/// Interval at which the position is saved, and at which a shard without closed segments looks for some.
const SAVE_EVERY_MS: u64 = 10_000;

/// A run of reads through one partition.
#[derive(Debug)]
pub(crate) struct Verification {
    group: RaftGroupId,
    requester: Requester,
    progress: ScrubProgress,
    /// The offset at which a read has failed.
    failed_at: Option<KafkaOffset>,
}

#[derive(Clone, Copy, Debug)]
enum Requester {
    Background,
    Client(Call),
    /// The node of the leader, and the offset from which it has requested a part (`repair/kept_copy.rs`).
    Leader(NodeId, KafkaOffset),
    /// A failed compaction or repair, which needs the replica verified up to this offset.
    Storage(KafkaOffset),
}

#[derive(Debug, Default)]
pub(super) struct Scrubber {
    /// `None` until it is loaded.
    position: Option<ScrubPosition>,
    is_busy: bool,
    /// When the last read began (monotonic ms), and its size.
    last_step: (u64, u64),
    saved_at_ms: u64,
    idle_until_ms: u64,
    /// The unrepairable segment that was saved in place of the position, so that a restart finds it again.
    saved_corrupt: Option<SegmentKey>,
    /// The corrupt segments that are being verified again from their start, with the offset reached so far.
    rechecks_in_progress: BTreeSet<(RaftGroupId, KafkaOffset, KafkaOffset)>,
}

/// Returns the first offset at or above `from` that a client can still read from this replica's files.
fn first_readable_offset(partition: &Partition, from: KafkaOffset) -> KafkaOffset {
    from.max(partition.log_start).max(partition.files.start().base_offset)
}

impl Storage {
    /// Starts the next background job, if one is due.
    pub(crate) fn scrub_due(&mut self, context: &mut ShardContext) {
        let (scrubber, now) = (&mut self.scrubber, context.now);
        let rate = scrub_rate(&context.snapshot.layers).div_ceil(context.shard_count.into());
        if scrubber.is_busy || rate == 0 || now.mono_ms < scrubber.idle_until_ms || !context.is_serving() {
            return;
        }
        let corrupt =
            self.repairs.segments.iter().find(|(_, segment)| segment.is_unrepairable()).map(|(key, _)| *key);
        let is_saved_position_stale = corrupt != scrubber.saved_corrupt;
        let due_ms = scrubber.last_step.0 + scrubber.last_step.1 * 1_000 / rate;
        if now.mono_ms < due_ms && !is_saved_position_stale {
            return context.set_timer(due_ms, Timer::Scrub);
        }
        let mut position = scrubber.position.unwrap_or_default();
        let idle_ms = now.wall_ms.abs_diff(position.completed_ms);
        if !is_saved_position_stale
            && position.started_ms == 0
            && position.completed_ms > 0
            && idle_ms < scrub_interval_ms(&context.snapshot.layers)
        {
            return;
        }
        let next = context.partitions.range(position.group..).find_map(|(group, partition)| {
            let from = first_readable_offset(
                partition,
                if *group == position.group { position.offset } else { KafkaOffset(0) },
            );
            partition.files.is_in_older_segment(from).then_some((*group, from))
        });
        let path = context.store.data_dir.with_file_name("scrub").join(context.id.0.to_string());
        let save = |next: ScrubPosition| {
            let saved = corrupt.map_or(next, |(group, offset)| ScrubPosition {
                group,
                offset,
                started_ms: now.wall_ms,
                ..next
            });
            Work::SavePosition { path: path.clone(), saved, next }
        };
        scrubber.saved_corrupt = corrupt;
        let work = match next {
            _ if is_saved_position_stale => save(position),
            None if position.started_ms == 0 && position.group == RaftGroupId::default() => {
                scrubber.idle_until_ms = now.mono_ms + SAVE_EVERY_MS;
                return;
            }
            None => save(ScrubPosition { completed_ms: now.wall_ms, ..ScrubPosition::default() }),
            Some(_) if scrubber.position.is_none() => Work::LoadPosition(path.clone()),
            Some(_) if now.mono_ms >= scrubber.saved_at_ms + SAVE_EVERY_MS => save(position),
            Some((group, from)) => {
                position.started_ms =
                    if position.started_ms == 0 { now.wall_ms } else { position.started_ms };
                (scrubber.position, scrubber.is_busy, scrubber.last_step.0) =
                    (Some(position), true, now.mono_ms);
                return self.begin_verification(context, group, from, Requester::Background);
            }
        };
        scrubber.is_busy = true;
        context.start_job(JobOwner::Integrity, Job::Integrity(IntegrityJob(work)));
    }

    pub(super) fn scrub_position_stored(&mut self, context: &mut ShardContext, position: ScrubPosition) {
        (self.scrubber.position, self.scrubber.is_busy) = (Some(position), false);
        self.scrubber.saved_at_ms = context.now.mono_ms;
        let remaining_partitions =
            context.partitions.range(position.group..).filter(|_| position.started_ms > 0);
        let closed_bytes = remaining_partitions.map(|(group, partition)| {
            let (within, after) = partition.files.segment_and_later_bytes(if *group == position.group {
                position.offset
            } else {
                KafkaOffset(0)
            });
            (within + after).saturating_sub(partition.files.written().position)
        });
        context.metrics.scrub_remaining_bytes.set(closed_bytes.sum());
        context.metrics.scrub_completed_s.set(position.completed_ms.unsigned_abs() / 1_000);
        self.scrub_due(context);
    }

    /// Verifies the next part of a replica for a client, including the active segment.
    pub(crate) fn scrub_requested(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        group: RaftGroupId,
        from: KafkaOffset,
    ) {
        self.begin_verification(context, group, from, Requester::Client(call));
    }

    pub(super) fn scrub_for_leader(
        &mut self,
        context: &mut ShardContext,
        leader: NodeId,
        group: RaftGroupId,
        from: KafkaOffset,
    ) {
        self.begin_verification(context, group, from, Requester::Leader(leader, from));
    }

    /// Verifies a replica from its log start, without the rate limit.
    pub(super) fn scrub_up_to(&mut self, context: &mut ShardContext, group: RaftGroupId, end: KafkaOffset) {
        self.begin_verification(context, group, KafkaOffset(0), Requester::Storage(end));
    }

    fn begin_verification(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        from: KafkaOffset,
        requester: Requester,
    ) {
        let mut progress = ScrubProgress::default();
        progress.next_offset = from.0;
        self.verify_next(context, Box::new(Verification { group, requester, progress, failed_at: None }));
    }

    fn verify_next(&mut self, context: &mut ShardContext, mut verification: Box<Verification>) {
        let Some(partition) = context.partitions.get(&verification.group).filter(|_| context.is_serving())
        else {
            verification.progress.errors.push("the replica is offline".to_owned());
            return self.end_verification(context, *verification);
        };
        let from = first_readable_offset(partition, KafkaOffset(verification.progress.next_offset));
        (verification.progress.next_offset, verification.progress.end_offset) =
            (from.0, partition.files.written().next_offset.0);
        let bytes = if matches!(verification.requester, Requester::Background) {
            BACKGROUND_READ_BYTES
        } else {
            READ_BYTES_MAX
        };
        match partition.files.verify(from, bytes) {
            Some(job) => context.start_job(JobOwner::ScrubRead(verification), Job::File(job)),
            None => {
                verification.progress.next_offset = from.0.max(verification.progress.end_offset);
                self.end_verification(context, *verification);
            }
        }
    }

    pub(crate) fn on_verification_read(
        &mut self,
        context: &mut ShardContext,
        mut verification: Box<Verification>,
        done: FileDone,
    ) {
        let FileDone::Read(result) = done else { return };
        let from = KafkaOffset(verification.progress.next_offset);
        match result {
            Ok(read) => {
                context.metrics.scrubbed_bytes.add(read.data.len() as u64);
                verification.progress.bytes += read.data.len() as u64;
                let next = if read.left_bytes == 0 { read.segment_end } else { read.next_offset };
                verification.progress.next_offset = next.0.max(from.0 + 1);
                self.recheck_corrupt(context, verification.group, from, next);
                // The read of the last batch also verifies `partition.metadata`.
                if read.left_bytes == 0 && read.segment_end.0 == verification.progress.end_offset {
                    self.repairs.corrupt_identities.remove(&verification.group);
                }
            }
            // The segment was deleted or compacted meanwhile.
            Err(FilesError::Gone { .. }) => {}
            Err(error) => {
                let is_first_report = matches!(error, FilesError::Identity { .. })
                    && context.partitions.contains_key(&verification.group)
                    && self.repairs.corrupt_identities.insert(verification.group);
                // A corrupt segment has already been reported.
                if !error.is_corruption() || is_first_report {
                    tracing::warn!(%error, "cannot verify a segment");
                }
                let bounds = context
                    .partitions
                    .get(&verification.group)
                    .and_then(|partition| partition.files.segment_bounds(from));
                verification.failed_at = Some(from);
                verification.progress.next_offset = bounds.map_or(from.0 + 1, |bounds| bounds.next_offset.0);
                verification.progress.errors.push(match error {
                    FilesError::Damaged { path, position, what } => {
                        format!("{}: corrupt at byte {position}: {what}", path.display())
                    }
                    error => error.to_string(),
                });
            }
        }
        match verification.requester {
            Requester::Client(_) | Requester::Leader(..)
                if verification.progress.bytes < REQUEST_BYTES && verification.progress.errors.is_empty() =>
            {
                self.verify_next(context, verification)
            }
            Requester::Storage(end) if verification.progress.next_offset < end.0 => {
                self.verify_next(context, verification)
            }
            _ => self.end_verification(context, *verification),
        }
    }

    /// Clears the report on a segment once all of it has verified again, because its file was put back.
    fn recheck_corrupt(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        from: KafkaOffset,
        next: KafkaOffset,
    ) {
        let (rechecked, corrupt) = (&mut self.scrubber.rechecks_in_progress, &self.repairs.segments);
        rechecked.retain(|(group, base_offset, _)| corrupt.contains_key(&(*group, *base_offset)));
        let Some(partition) = context.partitions.get(&group) else { return };
        let Some(bounds) = partition.files.segment_bounds(from) else { return };
        let key = (group, bounds.base_offset);
        let is_contiguous =
            rechecked.remove(&(group, key.1, from)) || from == first_readable_offset(partition, key.1);
        if !is_contiguous || !corrupt.get(&key).is_some_and(|segment| segment.is_unrepairable()) {
            return;
        }
        if next < bounds.next_offset {
            rechecked.insert((group, key.1, next));
        } else {
            tracing::info!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                base_offset = key.1.0,
                "a segment that was corrupt is intact again"
            );
            partition.files.close_segment_readers(key.1);
            self.repairs.forget(context, key);
            self.resume_compaction(context, group);
        }
    }

    fn end_verification(&mut self, context: &mut ShardContext, mut verification: Verification) {
        match verification.requester {
            Requester::Client(call) => {
                let (group, progress) = (verification.group, &mut verification.progress);
                if progress.next_offset >= progress.end_offset && context.is_log_start_uncertain(group) {
                    progress.errors.push(match context.fuller_replica(group) {
                        Some((start, node)) => {
                            format!("the replica lacks records from offset {start}, which node {node} has")
                        }
                        None => "the replica has lost its oldest records, which another replica may have"
                            .to_owned(),
                    });
                }
                context.reply(call, Reply::Scrubbed(verification.progress))
            }
            Requester::Leader(node, from) => {
                let Verification { group, progress, failed_at, .. } = verification;
                self.report_verified(context, (node, from), group, &progress, failed_at)
            }
            Requester::Storage(_) => {}
            Requester::Background => {
                let scrubber = &mut self.scrubber;
                let (group, offset) = (verification.group, KafkaOffset(verification.progress.next_offset));
                scrubber.position =
                    scrubber.position.map(|position| ScrubPosition { group, offset, ..position });
                (scrubber.is_busy, scrubber.last_step.1) =
                    (false, verification.progress.bytes.max(CHARGED_READ_BYTES_MIN));
                context.set_timer(context.now.mono_ms + 1, Timer::Scrub);
            }
        }
    }
}
