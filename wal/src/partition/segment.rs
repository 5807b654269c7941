//! The shard's in-memory state of a segment: a summary of about a hundred bytes, the non-batch entries and
//! the terms.
//!
//! No index is kept in memory. Lookups read the `.sidx` file on a helper thread, so a partition's memory use
//! does not depend on how much data it holds.

use std::sync::Arc;

use super::index::IndexBase;
use super::names::SegmentFiles;
use super::raft_log_file::{NonBatchEntry, RaftFileHeader, Seal, TermRun};
use crate::types::{KafkaOffset, RaftIndex, Term};

/// The timestamp of a segment that has no timestamps.
pub(super) const NO_TIMESTAMP: i64 = -1;

/// The numeric summary of a segment. Plain data, so that an append can modify a copy that takes effect when
/// its job is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentSummary {
    /// The header of the `.raft` file: base offset, first index, preceding term and creation time.
    pub(super) header: RaftFileHeader,
    pub(super) last_index: RaftIndex,
    pub(super) last_term: Term,
    pub(super) next_offset: KafkaOffset,
    pub(super) log_bytes: u64,
    pub(super) raft_bytes: u64,
    pub(super) index_count: u32,
    /// Bytes of batches since the last index entry.
    pub(super) unindexed_bytes: u64,
    /// Number of non-batch entries.
    pub(super) non_batch_count: u32,
    pub(super) max_timestamp: i64,
    /// Highest timestamp of the first batch. As in Kafka, time-based rolling is measured from it.
    pub(super) first_timestamp: Option<i64>,
    pub(super) appended_ms: i64,
}

impl SegmentSummary {
    /// Estimates the bytes from an offset to the end of the segment, without reading the index.
    pub(super) fn estimate_bytes_from(&self, from: KafkaOffset) -> u64 {
        let offsets_from = |offset: KafkaOffset| u64::try_from(self.next_offset.0 - offset.0).unwrap_or(0);
        let total = offsets_from(self.header.base_offset).max(1);
        self.log_bytes.saturating_mul(offsets_from(from).min(total)) / total
    }

    /// Returns the summary of an empty segment.
    pub(super) fn empty(header: RaftFileHeader) -> Self {
        Self {
            header,
            last_index: RaftIndex(header.first_index.0 - 1),
            last_term: header.previous_term,
            next_offset: header.base_offset,
            log_bytes: 0,
            raft_bytes: 0,
            index_count: 0,
            unindexed_bytes: 0,
            non_batch_count: 0,
            max_timestamp: NO_TIMESTAMP,
            first_timestamp: None,
            appended_ms: header.created_ms,
        }
    }

    /// Returns the summary of a sealed segment, taken from its seal.
    pub(super) fn sealed(header: RaftFileHeader, seal: &Seal, raft_bytes: u64, non_batch_count: u32) -> Self {
        Self {
            header,
            last_index: seal.last_index,
            last_term: seal.last_term,
            next_offset: seal.next_offset,
            log_bytes: seal.log_bytes,
            raft_bytes,
            index_count: seal.index_count,
            unindexed_bytes: 0,
            non_batch_count,
            max_timestamp: seal.max_timestamp,
            first_timestamp: None,
            appended_ms: seal.appended_ms,
        }
    }

    /// Returns the seal that describes the segment's current state.
    pub(super) fn seal(&self) -> Seal {
        Seal {
            last_index: self.last_index,
            last_term: self.last_term,
            next_offset: self.next_offset,
            log_bytes: self.log_bytes,
            max_timestamp: self.max_timestamp,
            appended_ms: self.appended_ms,
            index_count: self.index_count,
        }
    }

    pub(super) fn index_base(&self) -> IndexBase {
        IndexBase::new(self.header.base_offset, self.header.first_index)
    }

    /// Returns the timestamp that time-based retention uses: the highest record timestamp, or the time of the
    /// last append if the batches have none.
    pub(super) fn retention_timestamp(&self) -> i64 {
        if self.max_timestamp >= 0 { self.max_timestamp } else { self.appended_ms }
    }
}

/// One segment.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) summary: SegmentSummary,
    /// The non-batch entries, in index order. Shared with the reads in flight.
    pub(super) non_batch_entries: Arc<Vec<NonBatchEntry>>,
    /// The terms that begin in this segment.
    pub(super) terms: Arc<Vec<TermRun>>,
}
