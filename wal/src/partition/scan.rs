//! Scans a `.log` file at startup: verifies every batch and creates the missing index entries.

use super::append::index_entry;
use super::error::FilesError;
use super::index::IndexEntry;
use super::raft_log_file::{NonBatchEntry, TermRun, VERSION_COMPACTED};
use super::segment::SegmentSummary;
use super::view::LogView;
use crate::entry::EntryKind;
use crate::types::{KafkaOffset, RaftIndex, Term};

/// A scan from a known position to the end of a segment.
pub(super) struct Scan<'a> {
    pub(super) log: LogView,
    /// The summary of the part of the segment that has been scanned so far.
    pub(super) summary: SegmentSummary,
    /// The non-batch entries from the current position on.
    pub(super) non_batch_entries: &'a [NonBatchEntry],
    pub(super) index_interval_bytes: u32,
    /// The terms from the `.raft` file; set only for a repair. If set, each batch's leader epoch must match
    /// these terms, and offsets must have no gaps. These checks are needed because a batch's checksum covers
    /// neither its base offset nor its leader epoch. A gap is allowed only after an empty entry, which may be
    /// the remnant of batches that compaction removed on the leader.
    pub(super) expected_terms: Option<&'a [TermRun]>,
    /// The index entries created so far, encoded as in the file.
    pub(super) encoded_index: Vec<u8>,
    /// Whether the previous entry is an empty entry.
    pub(super) is_after_empty: bool,
}

impl Scan<'_> {
    /// Scans to the end of the view, and then over the non-batch entries after its last batch.
    pub(super) fn run(&mut self) -> Result<(), FilesError> {
        while self.summary.log_bytes < self.log.end() {
            self.scan_non_batch_entries()?;
            self.scan_batch()?;
        }
        self.scan_non_batch_entries()?;
        match self.non_batch_entries.first() {
            None => Ok(()),
            Some(non_batch) => {
                let (found, after) = (non_batch.entry.index, self.summary.last_index);
                let reason =
                    format!("batches are missing: raft index {found} directly follows index {after}");
                Err(self.log.corrupt(self.summary.log_bytes, reason))
            }
        }
    }

    fn scan_non_batch_entries(&mut self) -> Result<(), FilesError> {
        while let Some((non_batch, rest)) = self.non_batch_entries.split_first() {
            if non_batch.entry.index != self.summary.last_index.next() {
                break;
            }
            if non_batch.entry.base_offset < self.summary.next_offset {
                let (found, written) = (self.summary.next_offset, non_batch.entry.base_offset);
                let reason = format!("the batches end at offset {found}, but were written up to {written}");
                return Err(self.log.corrupt(self.summary.log_bytes, reason));
            }
            self.non_batch_entries = rest;
            self.summary.non_batch_count += 1;
            self.is_after_empty = non_batch.entry.kind == EntryKind::Empty;
            self.advance(non_batch.entry.term, non_batch.entry.base_offset, 1);
        }
        Ok(())
    }

    fn scan_batch(&mut self) -> Result<(), FilesError> {
        let position = self.summary.log_bytes;
        let info = self.log.header(position, self.summary.next_offset)?;
        self.log.verified_batch(position, &info)?;
        let term = info.leader_epoch.term().filter(|term| *term >= self.summary.last_term);
        let Some(term) = term else {
            let reason = format!(
                "a batch has leader epoch {}, which is below the preceding term {}",
                info.leader_epoch, self.summary.last_term
            );
            return Err(self.log.corrupt(position, reason));
        };
        if let Some(runs) = self.expected_terms {
            let index = self.summary.last_index.next();
            let run = runs.iter().rev().find(|run| run.first_index <= index);
            let allows_offset_gap = self.is_after_empty && self.summary.header.version >= VERSION_COMPACTED;
            let offset = if allows_offset_gap { info.base_offset } else { self.summary.next_offset };
            let expected = (offset, run.map_or(self.summary.header.previous_term, |run| run.term));
            if (info.base_offset, term) != expected {
                let reason = format!(
                    "a batch has (base offset, term) {:?}, but {expected:?} was written",
                    (info.base_offset, term)
                );
                return Err(self.log.corrupt(position, reason));
            }
        }
        let entry_count = self.log.entry_count(position, &info)?;
        let summary = &mut self.summary;
        if summary.unindexed_bytes > u64::from(self.index_interval_bytes) {
            let indexed = index_entry(summary, summary.last_index.next(), info.base_offset);
            self.encoded_index.extend_from_slice(&summary.index_base().encode(&indexed));
            summary.index_count += 1;
            summary.unindexed_bytes = 0;
        }
        summary.unindexed_bytes += info.size_bytes as u64;
        summary.log_bytes += info.size_bytes as u64;
        summary.max_timestamp = summary.max_timestamp.max(info.max_timestamp);
        if position == 0 {
            summary.first_timestamp = Some(info.max_timestamp);
        }
        self.is_after_empty = false;
        self.advance(term, info.next_offset(), entry_count);
        Ok(())
    }

    fn advance(&mut self, term: Term, next_offset: KafkaOffset, entry_count: u64) {
        self.summary.last_index = RaftIndex(self.summary.last_index.0.saturating_add(entry_count));
        self.summary.last_term = term;
        self.summary.next_offset = next_offset;
    }
}

/// Resets `summary` to the segment's state just before the batch to which the index entry `entry` points.
/// `index_count` is the number of index entries up to and including `entry`.
pub(super) fn rewind(summary: &mut SegmentSummary, index_count: u32, entry: &IndexEntry, term_before: Term) {
    summary.last_index = RaftIndex(entry.index.0 - 1);
    summary.last_term = term_before;
    summary.next_offset = entry.offset;
    summary.log_bytes = entry.position;
    summary.index_count = index_count;
    summary.non_batch_count = entry.non_batch_count_before;
    summary.max_timestamp = entry.max_timestamp_before;
    summary.unindexed_bytes = 0;
}
