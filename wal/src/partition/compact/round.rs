//! One round of compaction of a partition. The round's state moves into a job for each step and is returned
//! with the job's result. Source segments are read through a memory mapping, and writes bypass the page
//! cache.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use super::CompactionPolicy;
use super::keys::OffsetMap;
use super::replace::{DiscardJob, Replacement};
use super::rewrite::{Rewriter, index_keys};
use crate::batch::BatchError;
use crate::disk::Disk;
use crate::entry::{EntryKind, LogEntry};
use crate::partition::append::{AppendPlan, KAFKA_INDEX_ENTRY_BYTES, OFFSET_SPAN_MAX};
use crate::partition::cache::FileCache;
use crate::partition::error::FilesError;
use crate::partition::jobs::{FileJob, Work, fatal};
use crate::partition::names::{SegmentFileKind, SegmentFiles};
use crate::partition::raft_log_file::{
    NonBatchEntry, RAFT_FILE_ROLL_BYTES, RaftFileHeader, TermRun, VERSION_COMPACTED,
};
use crate::partition::read::SegmentView;
use crate::partition::segment::SegmentSummary;
use crate::partition::walk::EntryScanner;
use crate::partition::{FileLimits, PartitionLog};
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex};

/// Approximate number of bytes that one step processes. Limited because helper threads have other work too.
const STEP_BYTES: usize = 4 << 20;

/// The result of a compaction step.
pub enum CompactionStep {
    /// The step read the given number of bytes, and the round is not complete.
    Read(usize),
    /// The step read the given number of bytes, and a compacted segment is ready to replace its source
    /// segments ([`PartitionLog::replace`]). The round continues after the replacement.
    Replace(Box<Replacement>, usize),
    /// The round is complete.
    Done,
}

/// The state of a compaction round.
pub struct Compaction {
    cache: Arc<FileCache>,
    dir: PathBuf,
    group: RaftGroupId,
    limits: FileLimits,
    policy: CompactionPolicy,
    /// The segments to compact, oldest first.
    sources: Vec<SegmentView>,
    /// The first offset that no earlier round has compacted.
    first_dirty_offset: KafkaOffset,
    offset_map: OffsetMap,
    /// The offset below which all keys are in the key map; `None` while the map is being built.
    offset_map_end: Option<KafkaOffset>,
    /// Index of the next entry to process.
    next_index: RaftIndex,
    rewriter: Rewriter,
    /// Empty Raft entries that are held back: if the next batch is an empty batch that covers their indexes,
    /// they need not be written.
    deferred_entries: Vec<LogEntry>,
    output: Option<OutputSegment>,
}

/// A segment that is being written.
struct OutputSegment {
    sources: Range<usize>,
    files: Arc<SegmentFiles>,
    summary: SegmentSummary,
    non_batch_entries: Vec<NonBatchEntry>,
    terms: Vec<TermRun>,
}

impl fmt::Debug for Compaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Compaction({}, {} segments, at {})",
            self.dir.display(),
            self.sources.len(),
            self.next_index
        )
    }
}

impl fmt::Debug for CompactionStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read(_) => "Read",
            Self::Replace(..) => "Replace",
            Self::Done => "Done",
        })
    }
}

impl Compaction {
    pub(super) fn new(log: &PartitionLog, sources: Vec<SegmentView>, policy: CompactionPolicy) -> Self {
        let dirty_from = log.compacted_to();
        let end = sources.last().map_or(dirty_from, |source| source.summary.next_offset);
        let offset_map = OffsetMap::new((end.0 - dirty_from.0).max(0).cast_unsigned(), policy.keys_bytes_max);
        Self {
            cache: Arc::clone(&log.store.cache),
            dir: log.dir.clone(),
            group: log.identity.group,
            limits: log.limits,
            policy,
            sources,
            first_dirty_offset: dirty_from,
            offset_map,
            offset_map_end: None,
            next_index: RaftIndex(0),
            rewriter: Rewriter::default(),
            deferred_entries: Vec::new(),
            output: None,
        }
    }

    /// Makes the round remove the transactional records below the log start, whose aborted transactions the
    /// policy no longer lists. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn with_log_start(mut self, log_start: KafkaOffset) -> Self {
        self.rewriter.log_start = log_start;
        self
    }

    /// Returns the job that runs the next step.
    #[must_use]
    pub fn job(self) -> FileJob {
        FileJob(Work::Compact(Box::new(self)))
    }

    /// Aborts the round. Returns a job that removes the unfinished output segment, if there is one.
    #[must_use]
    pub fn abandon(self) -> Option<FileJob> {
        let files = self.output?.files;
        Some(FileJob(Work::Discard(DiscardJob { cache: self.cache, files })))
    }

    pub(in crate::partition) fn step(&mut self, disk: &dyn Disk) -> Result<CompactionStep, FilesError> {
        match self.offset_map_end {
            None => self.build_offset_map(disk),
            Some(offset_map_end) => self.write(disk, offset_map_end),
        }
    }

    /// Records the newest offset of each key written since the last round.
    fn build_offset_map(&mut self, disk: &dyn Disk) -> Result<CompactionStep, FilesError> {
        let mut bytes = 0;
        while bytes < STEP_BYTES {
            let is_next = |view: &&SegmentView| {
                view.summary.last_index >= self.next_index
                    && view.summary.next_offset > self.first_dirty_offset
            };
            let Some(view) = self.sources.iter().find(is_next) else {
                let end =
                    self.sources.last().map_or(self.first_dirty_offset, |source| source.summary.next_offset);
                self.begin_writing(end);
                break;
            };
            let mut walk = EntryScanner::new(view, disk, self.next_index)?;
            let mut overflow_offset = None;
            while bytes < STEP_BYTES
                && overflow_offset.is_none()
                && let Some(entry) = walk.next(self.next_index)?
            {
                self.next_index = entry.index.next();
                bytes += entry.data.len();
                if entry.kind == EntryKind::Batch && entry.next_offset() > self.first_dirty_offset {
                    let index_result =
                        index_keys(&mut self.offset_map, &entry.data, self.first_dirty_offset, &self.policy);
                    overflow_offset =
                        index_result.map_err(|error| unreadable_batch_error(view, &entry, &error))?;
                }
            }
            if let Some(end) = overflow_offset {
                self.begin_writing(end);
                break;
            }
        }
        Ok(CompactionStep::Read(bytes))
    }

    fn begin_writing(&mut self, offset_map_end: KafkaOffset) {
        self.sources.retain(|source| source.summary.header.base_offset < offset_map_end);
        self.offset_map_end = Some(offset_map_end);
        self.next_index = RaftIndex(0);
    }

    /// Returns the range of source segments, starting at `first`, that fit in one output segment.
    fn segment_group(&self, first: usize) -> Range<usize> {
        let raft_header = &self.sources[first].summary.header;
        let (mut log_bytes, mut index_bytes, mut raft_bytes) = (0, 0, 0);
        let fits = |source: &&SegmentView| {
            let summary = &source.summary;
            log_bytes += summary.log_bytes;
            index_bytes += u64::from(summary.index_count) * KAFKA_INDEX_ENTRY_BYTES;
            raft_bytes += summary.raft_bytes;
            log_bytes <= self.policy.segment_bytes
                && index_bytes <= self.limits.index_bytes_max
                && raft_bytes <= RAFT_FILE_ROLL_BYTES
                && summary.next_offset.0 - raft_header.base_offset.0 <= OFFSET_SPAN_MAX
                && summary.last_index.0 - raft_header.first_index.0 <= OFFSET_SPAN_MAX.cast_unsigned()
        };
        first..first + self.sources[first..].iter().take_while(fits).count().max(1)
    }

    /// Continues writing the current output segment, or starts the next one.
    fn write(&mut self, disk: &dyn Disk, offset_map_end: KafkaOffset) -> Result<CompactionStep, FilesError> {
        let first = self.sources.iter().position(|source| source.summary.last_index >= self.next_index);
        let Some(first) = first else { return Ok(CompactionStep::Done) };
        let source_range = match &self.output {
            Some(output) => output.sources.clone(),
            None => self.segment_group(first),
        };
        let (cache, last) = (Arc::clone(&self.cache), self.sources[source_range.end - 1].summary);
        let mut plan =
            AppendPlan::single_segment(&cache, &self.dir, self.group, self.limits, last.appended_ms);
        match &self.output {
            Some(output) => plan.resume_segment(&output.files, output.summary),
            None => {
                let raft_header = self.sources[source_range.start].summary.header;
                let files = SegmentFiles::compacted(cache.new_id(), &self.dir, raft_header.base_offset);
                plan.begin_segment(
                    files,
                    RaftFileHeader {
                        version: VERSION_COMPACTED,
                        compacted_to: offset_map_end,
                        ..raft_header
                    },
                );
            }
        }
        plan.deferred_entries = std::mem::take(&mut self.deferred_entries);
        let mut bytes = 0;
        while bytes < STEP_BYTES && self.next_index <= last.last_index {
            let view = self.sources[source_range.clone()]
                .iter()
                .find(|view| view.summary.last_index >= self.next_index);
            let view = view.expect("a segment that ends at or above the next entry");
            let mut walk = EntryScanner::new(view, disk, self.next_index)?;
            while bytes < STEP_BYTES
                && let Some(entry) = walk.next(self.next_index)?
            {
                self.next_index = entry.index.next();
                bytes += entry.data.len();
                let entry_metadata = LogEntry { data: bytes::Bytes::new(), ..entry.clone() };
                let mut add = |entry: &LogEntry| plan.add(entry, &mut |_| None);
                let process_result = self.rewriter.process_entry(
                    entry,
                    &self.offset_map,
                    offset_map_end,
                    &self.policy,
                    &mut add,
                );
                process_result.map_err(|error| unreadable_batch_error(view, &entry_metadata, &error))?;
            }
        }
        let is_segment_complete = self.next_index > last.last_index;
        if is_segment_complete {
            self.rewriter.end_run(&mut |entry| plan.add(entry, &mut |_| None));
            plan.seal();
        }
        self.deferred_entries = std::mem::take(&mut plan.deferred_entries);
        let job = plan.take_job(None, true);
        let planned = plan.segments.pop().expect("the segment that is written");
        let output = self.output.get_or_insert_with(|| OutputSegment {
            sources: source_range,
            files: planned.files,
            summary: planned.summary,
            non_batch_entries: Vec::new(),
            terms: Vec::new(),
        });
        output.summary = planned.summary;
        output.non_batch_entries.extend(planned.new_non_batch_entries);
        output.terms.extend(planned.new_terms);
        job.run(disk)?;
        // Sync after each step, so that no WAL sync has to wait for a large flush.
        let synced =
            cache.sync_handle(disk, &output.files, SegmentFileKind::Log).and_then(|file| file.fdatasync());
        synced.map_err(|error| fatal(&output.files.path(SegmentFileKind::Log), "fdatasync", error))?;
        match self.output.take_if(|_| is_segment_complete) {
            Some(OutputSegment { sources, files, summary, non_batch_entries: non_batch, terms }) => {
                let replaced = self.sources[sources].iter().map(|source| source.files.id).collect();
                let replacement =
                    Replacement { files, summary, non_batch_entries: non_batch, terms, source_ids: replaced };
                Ok(CompactionStep::Replace(Box::new(replacement), bytes))
            }
            None => Ok(CompactionStep::Read(bytes)),
        }
    }
}

fn unreadable_batch_error(view: &SegmentView, entry: &LogEntry, error: &BatchError) -> FilesError {
    let what = format!("the batch of offset {} cannot be compacted: {error}", entry.base_offset);
    FilesError::corrupt(&view.files.path(SegmentFileKind::Log), 0, what)
}
