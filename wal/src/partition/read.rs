//! Reads from partition files: batches for a fetch, entries for Raft, and offsets by timestamp. The shard
//! picks the segment ([`SegmentView`]). The index lookup, page faults and checksum verification happen in the
//! job, on a helper thread.
//!
//! Every batch from a file has been verified against its checksum, so that a flipped bit on one disk never
//! reaches a consumer or another replica. Together with the header scan, this costs a measured 0.09 s per GB,
//! less than the copy to the socket. No read relies on an earlier one, because the kernel may have evicted a page and loaded
//! other bytes since, and does not report that.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::PartitionLog;
use super::cache::FileCache;
use super::error::FilesError;
use super::index::{IndexEntry, IndexReader};
use super::jobs::{FileJob, Work};
use super::names::{SegmentFileKind, SegmentFiles};
use super::raft_log_file::{NonBatchEntry, TermRun, VERSION_COMPACTED};
use super::segment::{NO_TIMESTAMP, Segment, SegmentSummary};
use super::view::LogView;
use super::walk::EntryScanner;
use crate::batch::{BatchInfo, HEADER_BYTES};
use crate::disk::Disk;
use crate::entry::LogEntry;
use crate::records::find_timestamp;
use crate::types::{KafkaOffset, RaftIndex, Term};

/// Maximum number of bytes that one read returns, unless the first batch alone is larger. The limit is small
/// so that the data is still in memory when it is sent, and so that a slow client pins little memory.
pub const READ_BYTES_MAX: usize = 1 << 20;
/// Maximum number of entries that one read returns. Each entry is a separate slice.
pub(super) const READ_ENTRIES_MAX: usize = 4096;

/// Batches read from a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBatches {
    /// Consecutive whole batches, as stored in the file. Empty if the first batch exceeds the requested size,
    /// or if the segment has no batch in the range.
    pub data: Bytes,
    /// The offset at which the next read continues. This is the offset after the last batch or, if a gap in
    /// the offsets follows, after that gap.
    pub next_offset: KafkaOffset,
    /// Number of bytes in the segment after these batches.
    pub left_bytes: u64,
    /// The offset after the segment's last batch.
    pub segment_end: KafkaOffset,
}

/// A snapshot of a segment, taken when a job is created, so that later appends do not affect the job.
pub(super) struct SegmentView {
    pub(super) cache: Arc<FileCache>,
    pub(super) files: Arc<SegmentFiles>,
    pub(super) summary: SegmentSummary,
    pub(super) is_active: bool,
    /// The length up to which no recovery changes the `.log` file.
    stable_bytes: u64,
    pub(super) non_batch_entries: Arc<Vec<NonBatchEntry>>,
    terms: Arc<Vec<TermRun>>,
}

/// A position in a segment, with the Raft index and offset at that position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) position: u64,
    pub(super) index: RaftIndex,
    pub(super) offset: KafkaOffset,
}

impl SegmentView {
    /// Converts the error of a read. A file that this node has not deleted is lost.
    pub(super) fn read_error(&self, path: &Path, error: std::io::Error) -> FilesError {
        let error = FilesError::read(path, error);
        if self.files.is_dropped() { error } else { super::open_segment::missing_as_corruption(error, 0) }
    }

    /// Returns the last term that `has_started`.
    pub(super) fn term_where(&self, has_started: impl Fn(&TermRun) -> bool) -> Term {
        self.terms[..self.terms.partition_point(has_started)]
            .last()
            .map_or(self.summary.header.previous_term, |run| run.term)
    }

    /// Returns whether the batch at the cursor has a wrong base offset, which its checksum does not cover. A gap is
    /// accepted only in a compacted log, and only if the following data is consistent with it.
    fn has_wrong_base_offset(&self, log: &mut LogView, cursor: Cursor, info: &BatchInfo) -> bool {
        let end = cursor.position + info.size_bytes as u64;
        info.base_offset > cursor.offset
            && (self.summary.header.version < VERSION_COMPACTED
                || !log.has_valid_continuation(end, info.next_offset(), self.summary.next_offset))
    }

    /// Verifies the batch at the cursor, including the fields that its checksum does not cover.
    pub(super) fn verify_batch(
        &self,
        log: &mut LogView,
        cursor: Cursor,
        info: &BatchInfo,
    ) -> Result<(), FilesError> {
        let field = if self.has_wrong_base_offset(log, cursor, info) {
            "base offset"
        } else if info.leader_epoch.term()
            != Some(self.term_where(|run| run.first_offset <= info.base_offset))
        {
            "leader epoch"
        } else {
            return log.verified_batch(cursor.position, info).map(drop);
        };
        Err(log
            .corrupt(cursor.position, format!("the batch's {field} differs from the one that was written")))
    }

    pub(super) fn open_log_view(&self, disk: &dyn Disk) -> Result<LogView, FilesError> {
        let path = self.files.path(SegmentFileKind::Log);
        let bytes = self.summary.log_bytes;
        let map = self
            .cache
            .map(disk, &self.files, bytes, self.is_active)
            .map_err(|error| self.read_error(&path, error))?;
        // A socket keeps the pages of `sendfile` even after this process has ended, and a truncation zeroes them.
        map.set_sendable_len(usize::try_from(self.stable_bytes).unwrap_or(0));
        Ok(LogView::new(map, path, bytes))
    }

    /// Returns where to start scanning: the last index entry that satisfies `is_before_target`, or else the start of
    /// the file.
    pub(super) fn seek(
        &self,
        disk: &dyn Disk,
        is_before_target: impl Fn(&IndexEntry) -> bool,
    ) -> Result<Cursor, FilesError> {
        let header = &self.summary.header;
        let start = Cursor { position: 0, index: header.first_index, offset: header.base_offset };
        if self.summary.index_count == 0 {
            return Ok(start);
        }
        let path = self.files.path(SegmentFileKind::Index);
        let read = || {
            let file = self.cache.reader(disk, &self.files, SegmentFileKind::Index)?;
            match IndexReader::new(file, self.summary.index_base(), self.summary.index_count)? {
                Some(reader) => Ok(reader.last_where(is_before_target)?.1),
                None => Ok(None),
            }
        };
        let found = read().map_err(|error: std::io::Error| self.read_error(&path, error))?;
        Ok(match found {
            Some(entry) if entry.position < self.summary.log_bytes => {
                Cursor { position: entry.position, index: entry.index, offset: entry.offset }
            }
            _ => start,
        })
    }

    /// Reads the batches from the one that contains `from` up to `up_to`.
    pub(super) fn read(
        &self,
        disk: &dyn Disk,
        from: KafkaOffset,
        up_to: KafkaOffset,
        max_bytes: usize,
        min_one_batch: bool,
    ) -> Result<ReadBatches, FilesError> {
        let mut log = self.open_log_view(disk)?;
        let cursor = self.seek(disk, |entry| entry.offset <= from)?;
        self.load(disk, &mut log, cursor.position, max_bytes);
        let read = self.read_at(&mut log, cursor, from..up_to, max_bytes, min_one_batch)?;
        let end = log.end() - read.left_bytes;
        log.record_read(&(end - read.data.len() as u64..end));
        Ok(read)
    }

    /// Loads the bytes of one read, if the read cache has them or it is cheaper to bypass the page cache.
    pub(super) fn load(&self, disk: &dyn Disk, log: &mut LogView, position: u64, max_bytes: usize) {
        let open = || self.cache.reader(disk, &self.files, SegmentFileKind::Log);
        log.load(open, self.files.id, &self.cache, position, max_bytes.min(READ_BYTES_MAX));
    }

    /// Like [`Self::read`], from a position at or before the first batch.
    pub(super) fn read_at(
        &self,
        log: &mut LogView,
        mut cursor: Cursor,
        Range { start: from, end: up_to }: Range<KafkaOffset>,
        max_bytes: usize,
        min_one_batch: bool,
    ) -> Result<ReadBatches, FilesError> {
        let mut next_offset = from;
        let mut start = None;
        while cursor.position < log.end() {
            let header_end = cursor.position + HEADER_BYTES as u64;
            if start.is_none() {
                log.skip_to(cursor.position);
            } else if !log.is_in_same_source(&(cursor.position..header_end)) {
                break;
            }
            let info = match log.header(cursor.position, cursor.offset) {
                Ok(info) => info,
                // Return the batches before the corruption. The next read starts there and reports the error.
                Err(FilesError::Damaged { .. } | FilesError::Read { .. }) if start.is_some() => break,
                Err(error) => return Err(error),
            };
            let end = cursor.position + info.size_bytes as u64;
            let gap = info.base_offset.0 - cursor.offset.0;
            let is_base_offset_wrong = self.has_wrong_base_offset(log, cursor, &info);
            let batch_end =
                if is_base_offset_wrong { info.next_offset().plus(-gap) } else { info.next_offset() };
            if batch_end > from {
                if batch_end > up_to {
                    // A corrupt offset delta must not look like the end of the records.
                    if start.is_none() {
                        self.verify_batch(log, cursor, &info)?;
                    }
                    break;
                }
                if start.is_none() {
                    log.join_runs(cursor.position, max_bytes.min(READ_BYTES_MAX));
                }
                let first = *start.get_or_insert(cursor.position);
                let bytes = end - first;
                // `READ_BYTES_MAX` does not apply to the first batch, which is returned whenever it fits into
                // `max_bytes`.
                let is_first = first == cursor.position;
                let is_contiguous =
                    is_first || bytes <= READ_BYTES_MAX as u64 && log.is_in_same_source(&(first..end));
                let fits = bytes <= max_bytes as u64 && is_contiguous;
                let is_min_one_batch = is_first && min_one_batch;
                if !fits && !is_min_one_batch {
                    break;
                }
                match self.verify_batch(log, cursor, &info) {
                    Ok(()) => {}
                    Err(FilesError::Damaged { .. } | FilesError::Read { .. }) if !is_first => break,
                    Err(error) => return Err(error),
                }
                next_offset = batch_end;
            }
            cursor.position = end;
            cursor.offset = batch_end;
        }
        let data = log.slice(start.unwrap_or(cursor.position)..cursor.position);
        if cursor.position == log.end() && !self.is_active {
            next_offset = next_offset.max(self.summary.next_offset);
        }
        let left_bytes = log.end() - cursor.position;
        Ok(ReadBatches { data, next_offset, left_bytes, segment_end: self.summary.next_offset })
    }

    /// Reads entries of all kinds, starting at `from`. Returns at least one entry.
    pub(super) fn entries(
        &self,
        disk: &dyn Disk,
        from: RaftIndex,
        max_bytes: usize,
        is_for_repair: bool,
    ) -> Result<Vec<LogEntry>, FilesError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut bytes = 0;
        let mut walk = EntryScanner::new(self, disk, from)?;
        if !is_for_repair {
            walk.load(disk, max_bytes);
        }
        // The entries before any corruption are returned. The next read starts there and reports the error.
        while let Some(entry) =
            walk.next(from).or_else(|error| if entries.is_empty() { Err(error) } else { Ok(None) })?
        {
            bytes += entry.data.len();
            if !entries.is_empty()
                && (bytes > max_bytes.min(READ_BYTES_MAX) || entries.len() == READ_ENTRIES_MAX)
            {
                break;
            }
            entries.push(entry);
            if walk.is_read_buffer_exhausted() {
                break;
            }
        }
        Ok(entries)
    }

    /// The first record with a timestamp of `timestamp` or later and an offset in `from..up_to`.
    pub(super) fn offset_for_timestamp(
        &self,
        disk: &dyn Disk,
        timestamp: i64,
        from: KafkaOffset,
        up_to: KafkaOffset,
    ) -> Result<Option<(KafkaOffset, i64)>, FilesError> {
        if self.summary.max_timestamp < timestamp || self.summary.max_timestamp == NO_TIMESTAMP {
            return Ok(None);
        }
        let mut log = self.open_log_view(disk)?;
        let mut cursor = self.seek(disk, |entry| entry.max_timestamp_before < timestamp)?;
        while cursor.position < log.end() {
            let info = log.header(cursor.position, cursor.offset)?;
            if info.base_offset >= up_to {
                break;
            }
            if info.max_timestamp >= timestamp && info.next_offset() > from {
                let batch = log.verified_batch(cursor.position, &info)?;
                let found = find_timestamp(batch, timestamp, from);
                let found = found.map_err(|error| log.corrupt(cursor.position, error.to_string()))?;
                if found.is_some() {
                    return Ok(found.filter(|(offset, _)| *offset < up_to));
                }
            }
            cursor.position += info.size_bytes as u64;
            cursor.offset = info.next_offset();
        }
        Ok(None)
    }
}

impl PartitionLog {
    /// Returns a job that reads batches, from the one that contains `from` up to `up_to_exclusive`, or `None`
    /// if the files hold nothing in that range. `max_bytes` is capped at [`READ_BYTES_MAX`]. The job's result
    /// says where to continue.
    #[must_use]
    pub fn read(
        &self,
        from: KafkaOffset,
        up_to_exclusive: KafkaOffset,
        max_bytes: usize,
        min_one_batch: bool,
    ) -> Option<FileJob> {
        self.read_job(from, up_to_exclusive, max_bytes, min_one_batch, false)
    }

    /// Like [`Self::read`], but omits the batches that compaction has emptied
    /// ([`crate::batch::empty::is_hidden`]). Even if no batch remains, the result says where to continue.
    #[must_use]
    pub fn read_for_consumer(
        &self,
        from: KafkaOffset,
        up_to_exclusive: KafkaOffset,
        max_bytes: usize,
        min_one_batch: bool,
    ) -> Option<FileJob> {
        self.read_job(from, up_to_exclusive, max_bytes, min_one_batch, true)
    }

    fn read_job(
        &self,
        from: KafkaOffset,
        up_to_exclusive: KafkaOffset,
        max_bytes: usize,
        min_one_batch: bool,
        hides_empty: bool,
    ) -> Option<FileJob> {
        if from < self.start.base_offset || from >= up_to_exclusive.min(self.written().next_offset) {
            return None;
        }
        let (view, up_to) = (self.segment_view(self.segment_number(from))?, up_to_exclusive);
        Some(FileJob(Work::Read { view, from, up_to, max_bytes, min_one_batch, hides_empty }))
    }

    /// Returns the id of the segment that holds an offset. A segment that replaces it has a different id.
    #[must_use]
    pub fn segment_id(&self, offset: KafkaOffset) -> Option<u64> {
        Some(self.segments.get(self.segment_number(offset))?.files.id)
    }

    /// Returns the size of the segment that holds an offset.
    #[must_use]
    pub fn segment_bytes_at(&self, offset: KafkaOffset) -> u64 {
        self.segments.get(self.segment_number(offset)).map_or(0, |segment| segment.summary.log_bytes)
    }

    /// Estimates the bytes from an offset to the end of the segment that holds it. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn estimate_segment_bytes_from(&self, offset: KafkaOffset) -> u64 {
        let segment = self.segments.get(self.segment_number(offset));
        segment.map_or(0, |segment| segment.summary.estimate_bytes_from(offset))
    }

    /// Returns the number of the first segment that ends above `offset`. For an offset in a gap, that is the
    /// segment after the gap.
    pub(super) fn segment_number(&self, offset: KafkaOffset) -> usize {
        self.segments.partition_point(|segment| segment.summary.next_offset <= offset)
    }

    /// Whether an offset is before the active segment.
    #[must_use]
    pub fn is_in_older_segment(&self, offset: KafkaOffset) -> bool {
        self.segments.back().is_some_and(|active| offset < active.summary.header.base_offset)
    }

    /// Returns a job that reads at least one entry starting at `from_index`, or `None` if the files do not
    /// hold that index.
    #[must_use]
    pub fn read_entries(&self, from_index: RaftIndex, max_bytes: usize) -> Option<FileJob> {
        self.entries_job(from_index, max_bytes, false)
    }

    /// Like [`Self::read_entries`], but never from the read cache, so that a repair's outcome follows from the files. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn read_entries_for_repair(&self, from_index: RaftIndex, max_bytes: usize) -> Option<FileJob> {
        self.entries_job(from_index, max_bytes, true)
    }

    fn entries_job(&self, from_index: RaftIndex, max_bytes: usize, is_for_repair: bool) -> Option<FileJob> {
        if from_index <= self.start.index || from_index > self.written().index {
            return None;
        }
        let number = self.segments.partition_point(|segment| segment.summary.last_index < from_index);
        let view = self.segment_view(number)?;
        Some(FileJob(Work::Entries { view, from: from_index, max_bytes, is_for_repair }))
    }

    /// A job that finds the first record with a timestamp of at least `timestamp` and an offset in
    /// `from..up_to_exclusive`; none when the files have no such timestamp.
    #[must_use]
    pub fn offset_for_timestamp(
        &self,
        timestamp: i64,
        from: KafkaOffset,
        up_to_exclusive: KafkaOffset,
    ) -> Option<FileJob> {
        let may_contain_match = |segment: &Segment| {
            segment.summary.max_timestamp >= timestamp && segment.summary.next_offset > from
        };
        let numbers = (0..self.segments.len()).filter(|number| may_contain_match(&self.segments[*number]));
        // Two segments suffice. In the first, the only matching records may be below `from`. In the second,
        // every record is above `from`.
        let views: Vec<SegmentView> =
            numbers.take(2).filter_map(|number| self.segment_view(number)).collect();
        if views.is_empty() {
            return None;
        }
        let up_to = up_to_exclusive;
        Some(FileJob(Work::OffsetForTimestamp {
            views,
            timestamp,
            from,
            up_to,
            unwritten: Default::default(),
        }))
    }

    pub(super) fn segment_view(&self, number: usize) -> Option<SegmentView> {
        let segment = self.segments.get(number)?;
        let stable_bytes = match self.earliest_cut {
            Some(cut) if cut.segment_base < segment.summary.header.base_offset => 0,
            Some(cut) if cut.segment_base == segment.summary.header.base_offset => cut.position,
            _ => segment.summary.log_bytes,
        };
        Some(SegmentView {
            stable_bytes,
            cache: Arc::clone(&self.store.cache),
            files: Arc::clone(&segment.files),
            summary: segment.summary,
            is_active: number + 1 == self.segments.len(),
            non_batch_entries: Arc::clone(&segment.non_batch_entries),
            terms: Arc::clone(&segment.terms),
        })
    }
}
