//! Rebuilds a corrupt segment from verified batches, which may come from any replica. The result replaces the
//! segment as a compacted one does. The state moves into a job for each step.
//!
//! Invariants: terms and non-batch entries come from memory. The new segment has the same offsets and Raft indexes
//! as the old one, which stays untouched until the new one is complete (core/docs/safety.md, rule 37).

use std::fmt;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::replace::{DiscardJob, Replacement};
use crate::batch::{check_crc, empty, peek};
use crate::disk::Disk;
use crate::entry::{EntryKind, LogEntry};
use crate::partition::append::AppendPlan;
use crate::partition::error::FilesError;
use crate::partition::jobs::{FileJob, Work, fatal};
use crate::partition::names::{SegmentFileKind, SegmentFiles, parse_name};
use crate::partition::raft_log_file::{RaftFileHeader, VERSION_COMPACTED};
use crate::partition::read::SegmentView;
use crate::partition::segment::SegmentSummary;
use crate::partition::{FileLimits, PartitionLog};
use crate::types::{KafkaOffset, RaftIndex};

/// The boundaries of a segment.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SegmentBounds {
    /// See [`PartitionLog::segment_id`].
    pub id: u64,
    /// The offset of its first batch, which names its files.
    pub base_offset: KafkaOffset,
    /// The offset after its last batch.
    pub next_offset: KafkaOffset,
    /// The indexes of its entries.
    pub indexes: RangeInclusive<RaftIndex>,
    /// The offset up to which compaction had read the keys when it wrote the segment; 0 if it did not.
    pub compacted_to: KafkaOffset,
}

impl PartitionLog {
    /// Returns the segment that holds an offset.
    #[must_use]
    pub fn segment_bounds(&self, offset: KafkaOffset) -> Option<SegmentBounds> {
        let segment = self.segments.get(self.segment_number(offset))?;
        let SegmentSummary { header: raft_header, next_offset, last_index, .. } = segment.summary;
        Some(SegmentBounds {
            id: segment.files.id,
            base_offset: raft_header.base_offset,
            next_offset,
            indexes: raft_header.first_index..=last_index,
            compacted_to: raft_header.compacted_to,
        })
    }

    /// Returns the segment to which a file belongs.
    #[must_use]
    pub fn segment_of_file(&self, path: &Path) -> Option<SegmentBounds> {
        let name = path.file_name().filter(|_| path.parent() == Some(&self.dir))?;
        let (base_offset, _) = parse_name(name.to_str()?)?;
        self.segment_bounds(base_offset).filter(|bounds| bounds.base_offset == base_offset)
    }

    /// Starts to rebuild the closed segment that holds an offset. It must be older than the segment to which the
    /// WAL's durable checkpoint refers. `is_compacted` permits batches that another replica has compacted.
    #[must_use]
    pub fn rebuild(&self, offset: KafkaOffset, is_compacted: bool) -> Option<SegmentRebuild> {
        let old = self.segment_view(self.segment_number(offset)).filter(|view| !view.is_active)?;
        let version = if is_compacted { VERSION_COMPACTED } else { old.summary.header.version };
        let raft_header = RaftFileHeader { version, ..old.summary.header };
        let new = Replacement {
            files: SegmentFiles::compacted(old.cache.new_id(), &self.dir, raft_header.base_offset),
            summary: SegmentSummary::empty(raft_header),
            non_batch_entries: Vec::new(),
            terms: Vec::new(),
            source_ids: vec![old.files.id],
        };
        Some(SegmentRebuild {
            source: old,
            limits: self.limits,
            replacement: new,
            deferred_entries: Vec::new(),
            next_index: raft_header.first_index,
            next_offset: raft_header.base_offset,
        })
    }
}

/// A segment that is being rebuilt.
pub struct SegmentRebuild {
    source: SegmentView,
    limits: FileLimits,
    replacement: Replacement,
    /// See [`AppendPlan::deferred_entries`].
    deferred_entries: Vec<LogEntry>,
    next_index: RaftIndex,
    next_offset: KafkaOffset,
}

impl fmt::Debug for SegmentRebuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SegmentRebuild({:?}, at {})", self.replacement, self.next_index)
    }
}

impl SegmentRebuild {
    /// Returns the index of the next entry that is needed, or `None` if the segment is complete.
    #[must_use]
    pub fn next_index(&self) -> Option<RaftIndex> {
        Some(self.next_index).filter(|index| *index <= self.source.summary.last_index)
    }

    /// Returns the offset after the batches that have been written. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn next_offset(&self) -> KafkaOffset {
        self.next_offset
    }

    /// Returns the new segment.
    ///
    /// # Panics
    /// If it is not complete.
    #[must_use]
    pub fn finish(self) -> Box<Replacement> {
        assert_eq!(self.next_index(), None, "only a complete segment replaces another");
        Box::new(self.replacement)
    }

    /// Returns a job that removes the unfinished files.
    #[must_use]
    pub fn abandon(self) -> FileJob {
        FileJob(Work::Discard(DiscardJob { cache: self.source.cache, files: self.replacement.files }))
    }

    /// Appends the entries from [`Self::next_index`] on, up to the first one that does not fit. Each item is a
    /// batch, or is empty if its source has no batch at that index. Blocks.
    ///
    /// # Errors
    /// If writing fails. The rebuild must then be abandoned.
    pub fn write(&mut self, disk: &dyn Disk, batches: Vec<Bytes>) -> Result<(), FilesError> {
        let (cache, raft_header, first) =
            (Arc::clone(&self.source.cache), self.replacement.summary.header, self.next_index);
        let mut plan = AppendPlan::single_segment(
            &cache,
            &self.replacement.files.dir,
            raft_header.group,
            self.limits,
            self.source.summary.appended_ms,
        );
        match first == raft_header.first_index {
            true => plan.begin_segment(Arc::clone(&self.replacement.files), raft_header),
            false => plan.resume_segment(&self.replacement.files, self.replacement.summary),
        }
        plan.deferred_entries = std::mem::take(&mut self.deferred_entries);
        for batch in batches {
            let Some(entry) = self.next_entry_from(batch) else { break };
            (self.next_index, self.next_offset) = (entry.index.next(), entry.next_offset());
            plan.add(&entry, &mut |_| None);
        }
        if self.next_index().is_none() {
            plan.seal();
        }
        self.deferred_entries = std::mem::take(&mut plan.deferred_entries);
        if self.next_index == first {
            return Ok(());
        }
        plan.take_job(None, true).run(disk)?;
        let planned = plan.segments.pop().expect("the segment that is written");
        self.replacement.summary = planned.summary;
        self.replacement.non_batch_entries.extend(planned.new_non_batch_entries);
        self.replacement.terms.extend(planned.new_terms);
        // Sync after each step, so that no WAL sync has to wait for a large flush.
        let synced = cache
            .sync_handle(disk, &self.replacement.files, SegmentFileKind::Log)
            .and_then(|file| file.fdatasync());
        synced.map_err(|error| fatal(&self.replacement.files.path(SegmentFileKind::Log), "fdatasync", error))
    }

    /// Returns the next entry, or `None` if `data` contradicts what this replica knows about it.
    fn next_entry_from(&self, mut data: Bytes) -> Option<LogEntry> {
        let (index, start, old) = (self.next_index()?, self.next_offset, &self.source);
        let next_non_batch = old
            .non_batch_entries
            .get(old.non_batch_entries.partition_point(|next_non_batch| next_non_batch.entry.index < index))
            .map(|next_non_batch| &next_non_batch.entry);
        if let Some(entry) = next_non_batch.filter(|entry| entry.index == index) {
            return Some(entry.clone()).filter(|entry| entry.base_offset >= start);
        }
        // The run of batches ends where the next non-batch entry, or the segment, does.
        let (end_index, end) = next_non_batch
            .map_or((old.summary.last_index.next(), old.summary.next_offset), |entry| {
                (entry.index, entry.base_offset)
            });
        let (is_last, allows_gaps) =
            (index.next() == end_index, self.replacement.summary.header.version >= VERSION_COMPACTED);
        let term = old.term_where(|run| run.first_index <= index);
        if data.is_empty() {
            // The source has compacted the batch away. Its empty batch may lie beyond this run.
            if !allows_gaps || !is_last || start >= end {
                return allows_gaps.then_some(LogEntry {
                    index,
                    term,
                    kind: EntryKind::Empty,
                    base_offset: start,
                    data,
                });
            }
            data = empty::replacement_for(start, end, term.leader_epoch());
        }
        let info =
            peek(&data).ok().filter(|info| info.size_bytes == data.len() && check_crc(&data).is_ok())?;
        let mut base_offset = info.base_offset;
        if info.is_without_records() && base_offset < start && start < info.next_offset() {
            (data, base_offset) = (empty::trim_below(&data, start), start);
        }
        let fits = info.leader_epoch.term() == Some(term)
            && (base_offset == start || allows_gaps && base_offset > start)
            && info.next_offset() <= end
            && (index < old.summary.last_index || info.next_offset() == end);
        fits.then_some(LogEntry { index, term, kind: EntryKind::Batch, base_offset, data })
    }
}
