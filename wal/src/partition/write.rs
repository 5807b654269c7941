//! The write path of a partition's files: appending, syncing, and applying the result of a finished job.

use std::path::PathBuf;
use std::sync::Arc;

use super::append::{AppendPlan, PlannedSegment, ProducerSnapshot};
use super::append_job::snapshot_path;
use super::error::FilesError;
use super::jobs::{FileDone, FileJob, SnapshotJob, SyncJob, Work};
use super::names::{self, SegmentFileKind, SegmentFiles};
use super::segment::{Segment, SegmentSummary};
use super::{PartitionLog, RollPolicy};
use crate::batch::peek;
use crate::direct_write::PendingDirectBatches;
use crate::entry::{EntryKind, FlushPoint, LogEntry, LogStart};
use crate::types::KafkaOffset;

/// Maximum number of record bytes per append job: large enough to use the disk's full speed, and small enough
/// that a job finishes quickly.
pub const APPEND_BYTES_MAX: usize = 8 << 20;
/// Maximum number of entries per append job.
const APPEND_ENTRIES_MAX: usize = 65_536;
/// Number of unsynced index entries in the active segment that triggers a sync of the index. Each sync costs
/// an fdatasync, but saves scanning 64 × 4 KiB per partition at the startup after a power failure.
const INDEX_UNSYNCED_MAX: u32 = 64;

/// The in-flight job that changes files, and the changes to apply when it succeeds.
pub(super) enum Pending {
    Append {
        segments: Vec<PlannedSegment>,
        continues: bool,
        snapshots: Vec<KafkaOffset>,
        created: bool,
    },
    Allocate {
        to: u64,
    },
    Sync {
        point: FlushPoint,
    },
    Snapshot {
        offset: KafkaOffset,
        obsolete: Vec<KafkaOffset>,
    },
    Drop {
        start: LogStart,
        count: usize,
        renamed: Vec<PathBuf>,
        unlink_at_ms: u64,
        snapshots: Vec<KafkaOffset>,
    },
    Finalize,
    Replace {
        at: usize,
        count: usize,
        segment: Segment,
        renamed: Vec<PathBuf>,
        unlink_at_ms: u64,
    },
}

/// The files that were written but are not durable yet.
#[derive(Default)]
pub(super) struct DirtyFiles {
    pub(super) segments: Vec<DirtySegment>,
    pub(super) snapshots: Vec<PathBuf>,
    pub(super) has_new_dir_entries: bool,
    pub(super) is_dir_new: bool,
    pub(super) has_epoch_changes: bool,
}

pub(super) struct DirtySegment {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) is_log_dirty: bool,
    pub(super) is_raft_dirty: bool,
    pub(super) unsynced_index_entries: u32,
}

impl PartitionLog {
    /// Returns a job that appends as many of `entries` as fit in one job ([`APPEND_BYTES_MAX`], but at least
    /// one entry), or `None` if `entries` is empty. The entries must be committed and must follow
    /// [`Self::written`] without a gap. After the job, [`Self::written`] shows how many were appended.
    ///
    /// At each roll, `snapshot` is called with the base offset of the new segment to get the producer state.
    /// It may return the state at a later offset. It may also return `None`, in which case recovery has to
    /// replay more batches.
    ///
    /// # Panics
    /// If a job that changes files is in flight, if an entry does not follow the previous one, or if a
    /// batch's header does not match its entry's offset and epoch. Each of these would corrupt the partition
    /// log.
    pub fn append(
        &mut self,
        entries: &[LogEntry],
        policy: RollPolicy,
        wall_ms: i64,
        snapshot: &mut dyn FnMut(KafkaOffset) -> Option<ProducerSnapshot>,
    ) -> Option<FileJob> {
        assert!(!self.is_busy(), "one job that changes files at a time");
        let end = self.last_segment_summary().log_bytes;
        // Directly written batches are already in the active segment's file, and must be appended first.
        let should_roll = self.is_roll_requested && end > 0 && self.direct_writes.end <= end;
        if entries.is_empty() && !should_roll {
            return None;
        }
        // A replica may copy compacted batches after the topic's policy has changed. Its segments must still show that.
        let lacks_records = |entry: &LogEntry| {
            entry.kind == EntryKind::Batch && peek(&entry.data).is_ok_and(|info| info.lacks_records())
        };
        self.has_received_gaps =
            self.has_received_gaps || entries.iter().take(APPEND_ENTRIES_MAX).any(lacks_records);
        let mut plan = AppendPlan {
            dir: self.dir.clone(),
            group: self.identity.group,
            cache: &self.store.cache,
            limits: self.limits,
            policy,
            may_have_gaps: policy.is_compacted || self.has_received_gaps,
            wall_ms,
            segments: Vec::new(),
            snapshots: Vec::new(),
            continues_segment: false,
            may_roll: true,
            deferred_entries: Vec::new(),
            direct_writes: self.direct_writes.clone(),
            is_preallocated: self.allocated_to > 0,
        };
        match self.segments.back() {
            Some(active) => plan.resume_segment(&active.files, active.summary),
            None => plan.create_segment(&self.last_segment_summary()),
        }
        if should_roll {
            plan.roll(snapshot);
        }
        let mut bytes = 0;
        for (count, entry) in entries.iter().take(APPEND_ENTRIES_MAX).enumerate() {
            bytes += entry.data.len();
            if count > 0 && bytes > APPEND_BYTES_MAX {
                break;
            }
            plan.add(entry, snapshot);
        }
        plan.postpone_deferred_entries(self.written().index);
        // Do not rewrite an existing snapshot, because a failed job removes the files that it wrote.
        plan.snapshots.retain(|snapshot| !self.snapshots.contains(&snapshot.offset));
        plan.snapshots.dedup_by_key(|snapshot| snapshot.offset);
        let create = (!self.is_created).then(|| self.identity.clone());
        let mut job = plan.take_job(create, self.bypasses_page_cache);
        job.uses_read_cache = self.uses_read_cache;
        job.precedes_deletion = self.precedes_deletion;
        job.pooled_bytes_max = if self.uses_pool { policy.segment_bytes } else { 0 };
        let snapshots = plan.snapshots.iter().map(|snapshot| snapshot.offset).collect();
        let (segments, continues) = (plan.segments, plan.continues_segment);
        self.pending_job =
            Some(Pending::Append { segments, continues, snapshots, created: !self.is_created });
        Some(FileJob(Work::Append(job)))
    }

    /// Makes the next append begin a new segment, even if it has no entries.
    pub fn request_roll(&mut self) {
        self.is_roll_requested = true;
    }

    /// Sets whether subsequent writes bypass the page cache. Used when no reader needs the partition's newest
    /// batches from its files. Reads still work, but go to the disk.
    pub fn set_bypasses_page_cache(&mut self, bypasses_page_cache: bool) {
        self.bypasses_page_cache = bypasses_page_cache;
    }

    /// Sets whether batches that bypass the page cache are kept in the node's read cache.
    #[doc(hidden)]
    pub fn set_uses_read_cache(&mut self, uses_read_cache: bool) {
        self.uses_read_cache = uses_read_cache;
    }

    /// Sets whether the deletion of the active segment waits for the next append to close it. That append may use more of a
    /// nearly full disk.
    #[doc(hidden)]
    pub fn set_precedes_deletion(&mut self, precedes_deletion: bool) {
        self.precedes_deletion = precedes_deletion;
    }

    /// Whether writes of batches bypass the page cache.
    #[must_use]
    pub fn bypasses_page_cache(&self) -> bool {
        self.bypasses_page_cache
    }

    /// Returns a job that makes all written data durable. Returns `None` if the data is already durable or
    /// another job is in flight.
    pub fn sync(&mut self) -> Option<FileJob> {
        let point = self.written();
        if self.is_busy() || point == self.synced {
            return None;
        }
        self.earliest_cut =
            self.earliest_cut.filter(|cut| cut.next_offset <= point.next_offset).or(Some(point));
        let active = self.segments.back().map(|segment| segment.files.id);
        let mut dirty = std::mem::take(&mut self.dirty);
        let mut files = Vec::new();
        for segment in &mut dirty.segments {
            let is_sealed = Some(segment.files.id) != active;
            let should_sync_index = segment.unsynced_index_entries >= INDEX_UNSYNCED_MAX
                || (is_sealed && segment.unsynced_index_entries > 0);
            let parts = [
                (SegmentFileKind::Log, segment.is_log_dirty),
                (SegmentFileKind::Index, should_sync_index),
                (SegmentFileKind::Raft, segment.is_raft_dirty),
            ];
            let needs_sync = parts.into_iter().filter(|(_, needs_sync)| *needs_sync);
            files.extend(needs_sync.map(|(file_kind, _)| (Arc::clone(&segment.files), file_kind)));
            if should_sync_index {
                segment.unsynced_index_entries = 0;
            }
            (segment.is_log_dirty, segment.is_raft_dirty) = (false, false);
        }
        dirty.segments.retain(|segment| segment.unsynced_index_entries > 0);
        let epochs = dirty.has_epoch_changes.then(|| self.epoch_table().encode());
        let metadata_paths =
            if dirty.is_dir_new { vec![self.dir.join(names::METADATA_FILE)] } else { Vec::new() };
        let job = SyncJob {
            cache: Arc::clone(&self.store.cache),
            dir: self.dir.clone(),
            files,
            active_segment_id: active,
            other_paths: metadata_paths.into_iter().chain(dirty.snapshots).collect(),
            has_new_files: dirty.has_new_dir_entries,
            is_created: dirty.is_dir_new,
            epoch_checkpoint: epochs,
        };
        self.dirty.segments = dirty.segments;
        self.pending_job = Some(Pending::Sync { point });
        Some(FileJob(Work::Sync(job)))
    }

    /// Returns a job that durably writes a producer snapshot between segment rolls, so that startup has
    /// little to replay. Returns `None` if another job is in flight or a newer snapshot exists. The
    /// snapshot's offset may be beyond the end of the files, because the WAL holds the batches in between.
    ///
    /// The job also removes older snapshots, except those at the start of a segment.
    pub fn write_snapshot(&mut self, snapshot: ProducerSnapshot) -> Option<FileJob> {
        if !self.can_write_snapshot(snapshot.offset) {
            return None;
        }
        let begins_segment =
            |offset: &KafkaOffset| self.segments.iter().any(|segment| segment.files.base_offset == *offset);
        let older = self.snapshots.range(..snapshot.offset).copied();
        let obsolete: Vec<KafkaOffset> = older.filter(|offset| !begins_segment(offset)).collect();
        let job = SnapshotJob {
            dir: self.dir.clone(),
            path: snapshot_path(&self.dir, snapshot.offset),
            bytes: snapshot.bytes,
            obsolete: obsolete.iter().map(|offset| snapshot_path(&self.dir, *offset)).collect(),
        };
        self.pending_job = Some(Pending::Snapshot { offset: snapshot.offset, obsolete });
        Some(FileJob(Work::Snapshot(job)))
    }

    /// Whether [`Self::write_snapshot`] would currently accept a snapshot at this offset. The directory and
    /// the older snapshots must have been synced.
    #[must_use]
    pub fn can_write_snapshot(&self, offset: KafkaOffset) -> bool {
        let is_synced = self.is_created && !self.dirty.is_dir_new && self.dirty.snapshots.is_empty();
        let is_newest = self.snapshots.last().is_none_or(|newest| *newest <= offset);
        !self.is_busy() && is_synced && is_newest && self.durable_snapshot_offset != Some(offset)
    }

    /// Whether a snapshot at or above `offset` is known to be durable. Such a snapshot exists until the log
    /// start passes it.
    #[must_use]
    pub fn has_durable_snapshot(&self, offset: KafkaOffset) -> bool {
        self.durable_snapshot_offset.is_some_and(|durable_offset| durable_offset >= offset)
    }

    /// Applies the result of a finished job.
    ///
    /// # Errors
    /// The job's error. [`FilesError::NoSpace`] and [`FilesError::Occupied`] change nothing, so create the
    /// job again later. [`FilesError::Fatal`] must stop the process. The result of a read is ignored here;
    /// the caller handles it.
    ///
    /// # Panics
    /// If no such job is in flight.
    pub fn on_job_done(&mut self, done: FileDone) -> Result<(), FilesError> {
        let result = match done {
            FileDone::Appended(result)
            | FileDone::Allocated(result)
            | FileDone::Synced(result)
            | FileDone::Dropped(result)
            | FileDone::Replaced(result)
            | FileDone::Settled(result)
            | FileDone::Kept(result) => result,
            FileDone::Unlinked(result) => return result,
            FileDone::Moved(_)
            | FileDone::Compacted(..)
            | FileDone::Read(_)
            | FileDone::Entries(_)
            | FileDone::FoundTime(_) => return Ok(()),
        };
        let pending = self.pending_job.take().expect("a job that changes files is in flight");
        result?;
        match pending {
            Pending::Append { segments, continues, snapshots, created } => {
                self.is_created = true;
                self.dirty.is_dir_new |= created;
                self.dirty.has_new_dir_entries |= created || !snapshots.is_empty();
                let paths = snapshots.iter().map(|offset| snapshot_path(&self.dir, *offset));
                self.dirty.snapshots.extend(paths);
                self.snapshots.extend(snapshots);
                self.on_appended(segments, continues);
            }
            Pending::Allocate { to } => self.allocated_to = to,
            Pending::Sync { point } => self.synced = point,
            Pending::Snapshot { offset, obsolete } => {
                self.snapshots.insert(offset);
                self.durable_snapshot_offset = Some(offset);
                for offset in obsolete {
                    self.snapshots.remove(&offset);
                }
            }
            Pending::Drop { start, count, renamed, unlink_at_ms, snapshots } => {
                self.on_dropped(start, count, &snapshots);
                self.pending_unlinks.push_back((unlink_at_ms, renamed));
            }
            Pending::Finalize => {}
            Pending::Replace { at, count, segment, renamed, unlink_at_ms } => {
                self.on_replaced(at, count, segment);
                self.pending_unlinks.push_back((unlink_at_ms, renamed));
            }
        }
        Ok(())
    }

    fn on_appended(&mut self, segments: Vec<PlannedSegment>, continues: bool) {
        for (number, planned) in segments.into_iter().enumerate() {
            if planned.created {
                self.is_roll_requested = false;
                self.allocated_to = planned.files.stale_to();
                self.direct_writes = PendingDirectBatches::default();
            }
            let before = if planned.created {
                SegmentSummary::empty(planned.summary.header)
            } else {
                self.last_segment_summary()
            };
            self.dirty.has_epoch_changes |= !planned.new_terms.is_empty();
            self.dirty.has_new_dir_entries |= planned.created;
            self.mark_dirty(&planned, &before);
            if number == 0 && continues {
                let active = self.segments.back_mut().expect("there was an active segment");
                active.summary = planned.summary;
                Arc::make_mut(&mut active.non_batch_entries).extend(planned.new_non_batch_entries);
                Arc::make_mut(&mut active.terms).extend(planned.new_terms);
            } else {
                let (files, summary) = (planned.files, planned.summary);
                let (non_batch_entries, terms) =
                    (Arc::new(planned.new_non_batch_entries), Arc::new(planned.new_terms));
                self.segments.push_back(Segment { files, summary, non_batch_entries, terms });
            }
        }
    }

    fn mark_dirty(&mut self, planned: &PlannedSegment, before: &SegmentSummary) {
        let summary = &planned.summary;
        let existing_position =
            self.dirty.segments.iter().position(|dirty| dirty.files.id == planned.files.id);
        let number = existing_position.unwrap_or_else(|| {
            let files = Arc::clone(&planned.files);
            self.dirty.segments.push(DirtySegment {
                files,
                is_log_dirty: false,
                is_raft_dirty: false,
                unsynced_index_entries: 0,
            });
            self.dirty.segments.len() - 1
        });
        let dirty = &mut self.dirty.segments[number];
        dirty.is_log_dirty |= planned.created || summary.log_bytes > before.log_bytes;
        dirty.is_raft_dirty |= planned.created || summary.raft_bytes > before.raft_bytes;
        dirty.unsynced_index_entries += summary.index_count - before.index_count;
    }
}
