//! Iterates over a segment in Raft log order, merging the `.log` and `.raft` files.

use bytes::Bytes;

use super::error::FilesError;
use super::raft_log_file::NonBatchEntry;
use super::read::{Cursor, SegmentView};
use super::view::LogView;
use crate::batch::{BatchInfo, HEADER_BYTES};
use crate::disk::Disk;
use crate::entry::{EntryKind, LogEntry};
use crate::types::{RaftIndex, Term};

/// A walk over a segment's entries.
pub(super) struct EntryScanner<'a> {
    view: &'a SegmentView,
    log: LogView,
    cursor: Cursor,
    non_batch_entries: &'a [NonBatchEntry],
    /// An empty batch may represent several entries. This is the number of them that the walk has already
    /// passed for the batch at the cursor.
    passed_removed_count: u64,
}

impl<'a> EntryScanner<'a> {
    pub(super) fn new(view: &'a SegmentView, disk: &dyn Disk, from: RaftIndex) -> Result<Self, FilesError> {
        let cursor = view.seek(disk, |entry| entry.index <= from)?;
        let skipped =
            view.non_batch_entries.partition_point(|non_batch| non_batch.entry.index < cursor.index);
        // A segment without batches has an empty file, so nothing in its mapping is accessed.
        let log = view.open_log_view(disk)?;
        Ok(Self {
            view,
            log,
            cursor,
            non_batch_entries: &view.non_batch_entries[skipped..],
            passed_removed_count: 0,
        })
    }

    /// Loads the next batches into a read buffer, if it is cheaper to bypass the page cache.
    pub(super) fn load(&mut self, disk: &dyn Disk, max_bytes: usize) {
        self.view.load(disk, &mut self.log, self.cursor.position, max_bytes);
    }

    /// Returns whether the next batch ends beyond the read buffer, so that it would go through the page cache.
    pub(super) fn is_read_buffer_exhausted(&mut self) -> bool {
        let Cursor { position, offset, .. } = self.cursor;
        let is_cut_off =
            |log: &LogView, bytes: usize| !log.is_in_same_source(&(position..position + bytes as u64));
        if self.log.is_in_same_source(&(position..self.log.end())) {
            return false;
        }
        is_cut_off(&self.log, HEADER_BYTES)
            || self.log.header(position, offset).is_ok_and(|info| is_cut_off(&self.log, info.size_bytes))
    }

    /// Returns the next entry at or above `from`. For a batch below `from`, only the header is read.
    pub(super) fn next(&mut self, from: RaftIndex) -> Result<Option<LogEntry>, FilesError> {
        while self.cursor.index <= self.view.summary.last_index {
            let index = self.cursor.index;
            if let Some((non_batch, rest)) = self.non_batch_entries.split_first()
                && non_batch.entry.index == index
            {
                self.cursor.index = index.next();
                self.cursor.offset = self.cursor.offset.max(non_batch.entry.base_offset);
                self.non_batch_entries = rest;
                if index >= from {
                    return Ok(Some(non_batch.entry.clone()));
                }
                continue;
            }
            let position = self.cursor.position;
            if position >= self.log.end() {
                return Err(self
                    .log
                    .corrupt(position, format!("the batch of raft index {index} is missing")));
            }
            self.log.skip_to(position);
            let info = self.log.header(position, self.cursor.offset)?;
            let Some(term) = info.leader_epoch.term() else {
                return Err(self.log.corrupt(position, "the batch has no leader epoch"));
            };
            let removed_count = self.log.entry_count(position, &info)? - 1 - self.passed_removed_count;
            if removed_count > 0 {
                let skipped = from.0.saturating_sub(index.0).min(removed_count);
                if skipped > 0 {
                    self.skip_removed(skipped);
                    continue;
                }
                self.skip_removed(1);
                return Ok(Some(removed_entry(index, term, &info)));
            }
            self.passed_removed_count = 0;
            let batch_cursor = self.cursor;
            self.cursor = Cursor {
                position: position + info.size_bytes as u64,
                index: index.next(),
                offset: info.next_offset(),
            };
            if index < from {
                continue;
            }
            self.view.verify_batch(&mut self.log, batch_cursor, &info)?;
            let data = self.log.slice(position..self.cursor.position);
            let (kind, base_offset) = (EntryKind::Batch, info.base_offset);
            return Ok(Some(LogEntry { index, term, kind, base_offset, data }));
        }
        Ok(None)
    }

    /// Skips entries that compaction removed.
    fn skip_removed(&mut self, count: u64) {
        self.passed_removed_count += count;
        self.cursor.index = RaftIndex(self.cursor.index.0 + count);
    }
}

/// Returns the empty entry that represents a removed batch.
fn removed_entry(index: RaftIndex, term: Term, info: &BatchInfo) -> LogEntry {
    LogEntry { index, term, kind: EntryKind::Empty, base_offset: info.base_offset, data: Bytes::new() }
}
