//! Scans a `.log` file at startup: verifies every batch and creates the missing index entries.

use super::append::index_entry;
use super::error::FilesError;
use super::index::IndexEntry;
use super::raft_log_file::{COMPACTED, NonBatchEntry, TermRun};
use super::segment::SegmentSummary;
use super::view::LogView;
use crate::entry::EntryKind;
use crate::types::{KafkaOffset, RaftIndex, Term};

/// A scan from a known position to the end of a segment.
pub(super) struct Scan<'a> {
    pub(super) log: LogView,
    /// The summary of the part of the segment that has been scanned so far.
    pub(super) shape: SegmentSummary,
    /// The non-batch entries from the current position on.
    pub(super) others: &'a [NonBatchEntry],
    pub(super) index_interval_bytes: u32,
    /// The terms from the `.raft` file; set only for a repair. If set, each batch's leader epoch must match
    /// these terms, and offsets must have no gaps. These checks are needed because a batch's checksum covers
    /// neither its base offset nor its leader epoch. A gap is allowed only after an empty entry, which may be
    /// the remnant of batches that compaction removed on the leader.
    pub(super) exact: Option<&'a [TermRun]>,
    /// The index entries created so far, encoded as in the file.
    pub(super) index: Vec<u8>,
    /// Whether the previous entry is an empty entry.
    pub(super) is_after_empty: bool,
}

impl Scan<'_> {
    /// Scans to the end of the view, and then over the non-batch entries after its last batch.
    pub(super) fn run(&mut self) -> Result<(), FilesError> {
        while self.shape.log_bytes < self.log.end() {
            self.pass_others()?;
            self.batch()?;
        }
        self.pass_others()?;
        match self.others.first() {
            None => Ok(()),
            Some(other) => {
                let (found, after) = (other.entry.index, self.shape.last_index);
                let what = format!("batches are missing: raft index {found} directly follows index {after}");
                Err(self.log.corrupt(self.shape.log_bytes, what))
            }
        }
    }

    fn pass_others(&mut self) -> Result<(), FilesError> {
        while let Some((other, rest)) = self.others.split_first() {
            if other.entry.index != self.shape.last_index.next() {
                break;
            }
            if other.entry.base_offset < self.shape.next_offset {
                let (found, written) = (self.shape.next_offset, other.entry.base_offset);
                let what = format!("the batches end at offset {found}, but were written up to {written}");
                return Err(self.log.corrupt(self.shape.log_bytes, what));
            }
            self.others = rest;
            self.shape.other_count += 1;
            self.is_after_empty = other.entry.kind == EntryKind::Empty;
            self.advance(other.entry.term, other.entry.base_offset, 1);
        }
        Ok(())
    }

    fn batch(&mut self) -> Result<(), FilesError> {
        let position = self.shape.log_bytes;
        let info = self.log.header(position, self.shape.next_offset)?;
        self.log.checked(position, &info)?;
        let term = info.leader_epoch.term().filter(|term| *term >= self.shape.last_term);
        let Some(term) = term else {
            let what = format!(
                "a batch has leader epoch {}, which is below the preceding term {}",
                info.leader_epoch, self.shape.last_term
            );
            return Err(self.log.corrupt(position, what));
        };
        if let Some(runs) = self.exact {
            let index = self.shape.last_index.next();
            let run = runs.iter().rev().find(|run| run.first_index <= index);
            let may_jump = self.is_after_empty && self.shape.head.version >= COMPACTED;
            let offset = if may_jump { info.base_offset } else { self.shape.next_offset };
            let wanted = (offset, run.map_or(self.shape.head.previous_term, |run| run.term));
            if (info.base_offset, term) != wanted {
                let what = format!(
                    "a batch has (base offset, term) {:?}, but {wanted:?} was written",
                    (info.base_offset, term)
                );
                return Err(self.log.corrupt(position, what));
            }
        }
        let entry_count = self.log.entry_count(position, &info)?;
        let shape = &mut self.shape;
        if shape.unindexed_bytes > u64::from(self.index_interval_bytes) {
            let mark = index_entry(shape, shape.last_index.next(), info.base_offset);
            self.index.extend_from_slice(&shape.index_origin().encode(&mark));
            shape.index_count += 1;
            shape.unindexed_bytes = 0;
        }
        shape.unindexed_bytes += info.size_bytes as u64;
        shape.log_bytes += info.size_bytes as u64;
        shape.max_timestamp = shape.max_timestamp.max(info.max_timestamp);
        if position == 0 {
            shape.first_timestamp = Some(info.max_timestamp);
        }
        self.is_after_empty = false;
        self.advance(term, info.next_offset(), entry_count);
        Ok(())
    }

    fn advance(&mut self, term: Term, next_offset: KafkaOffset, entry_count: u64) {
        self.shape.last_index = RaftIndex(self.shape.last_index.0.saturating_add(entry_count));
        self.shape.last_term = term;
        self.shape.next_offset = next_offset;
    }
}

/// Resets `shape` to the segment's state just before the batch to which the index entry `mark` points.
/// `number` is the number of index entries up to and including `mark`.
pub(super) fn rewind(shape: &mut SegmentSummary, number: u32, mark: &IndexEntry, term_before: Term) {
    shape.last_index = RaftIndex(mark.index.0 - 1);
    shape.last_term = term_before;
    shape.next_offset = mark.offset;
    shape.log_bytes = mark.position;
    shape.index_count = number;
    shape.other_count = mark.others_before;
    shape.max_timestamp = mark.max_timestamp_before;
    shape.unindexed_bytes = 0;
}
