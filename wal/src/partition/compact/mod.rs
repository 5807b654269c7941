//! Compaction rewrites the closed segments of a compacted topic without the records that are superseded by a
//! newer record with the same key. Each replica compacts independently, and readers see the same records on
//! all replicas.
//!
//! ```text
//! compactable: is it worth it? ─▶ Compaction: collect keys ─▶ rewrite each run of segments ─▶ replace the run
//!    (the shard decides)             steps of a few MiB, each in its own job               (replace.rs: crash-safe)
//! ```
//! `round.rs` implements a compaction round and its steps, `rewrite.rs` decides what happens to each entry,
//! and `keys.rs` holds the newest offset of each key.
//!
//! Invariants:
//! - A segment is compacted only if it is closed, synced, below the last stable offset, and older than the
//!   segment to which the WAL's durable checkpoint refers. Compaction therefore never changes data that
//!   startup verifies or truncates.
//! - Offsets, Raft indexes, terms and non-batch entries are preserved. An empty batch replaces removed
//!   batches ([`crate::batch::empty`]).
//! - A tombstone is removed only when it has expired and is below [`CompactionPolicy::tombstones_end`].
//! - Records of aborted transactions are removed, and do not supersede other records. The remaining records
//!   lose their transactional flag, because all their transactions ended below the last stable offset. The
//!   markers of these transactions can then be removed like tombstones.
//! - Transactional records below the log start are removed, because their outcome is no longer known. They would
//!   otherwise count as committed if the deletion were lost.

mod keys;
mod rebuild;
mod replace;
mod rewrite;
mod round;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::PartitionLog;
use super::jobs::{FileJob, Work};
use super::segment::{Segment, SegmentSummary};
use super::write::Pending;
use crate::batch::BatchInfo;
use crate::types::KafkaOffset;
pub use rebuild::{SegmentBounds, SegmentRebuild};
pub use replace::Replacement;
pub(super) use replace::{DiscardJob, FinalizeJob, ReplaceJob, finish_replacements};
pub use round::{Compaction, CompactionStep};

/// Limits on which segments a round may compact.
#[derive(Clone, Copy, Debug)]
pub struct CompactionLimits {
    /// The last stable offset.
    pub below: KafkaOffset,
    /// Base offset of the segment to which the WAL's durable checkpoint refers. `None` is treated as the
    /// newest segment.
    pub checkpoint: Option<KafkaOffset>,
    /// `min.compaction.lag.ms`: records younger than this are not compacted.
    pub min_lag_ms: i64,
    /// The current time, in Unix ms.
    pub wall_ms: i64,
}

/// The amount of data that is eligible for compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compactable {
    /// Bytes that an earlier round has already compacted.
    pub clean_bytes: u64,
    /// Bytes written since the last round.
    pub dirty_bytes: u64,
    /// When the first dirty bytes were written, in Unix ms.
    pub dirty_since_ms: Option<i64>,
    /// Number of eligible segments, counted from the oldest.
    segment_count: usize,
}

/// The settings and inputs of a compaction round.
#[derive(Clone, Debug)]
pub struct CompactionPolicy {
    /// `segment.bytes`: smaller segments are merged up to this size.
    pub segment_bytes: u64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// The offset up to which every replica is compacted. Tombstones below it can be removed without any
    /// replica missing them.
    pub tombstones_end: KafkaOffset,
    /// Per producer: the offset from which its markers and batch headers are kept.
    pub producers: BTreeMap<i64, KafkaOffset>,
    /// The first offset of each aborted transaction, keyed by producer id and marker offset.
    pub aborted: BTreeMap<(i64, KafkaOffset), KafkaOffset>,
    /// Maximum memory for the key map, in bytes.
    pub keys_bytes_max: usize,
    /// The current time, in Unix ms.
    pub wall_ms: i64,
}

impl CompactionPolicy {
    /// Whether the batch belongs to an aborted transaction.
    fn is_aborted(&self, info: &BatchInfo) -> bool {
        let (producer_id, offset) = (info.producer_id, info.base_offset);
        let next_marker = self.aborted.range((producer_id, offset)..).next();
        info.is_transactional()
            && next_marker.is_some_and(|((marker_producer_id, _), first)| {
                *marker_producer_id == producer_id && *first <= offset
            })
    }
}

impl PartitionLog {
    /// Returns the offset below which each key has at most one record.
    #[must_use]
    pub fn compacted_to(&self) -> KafkaOffset {
        let mut end = KafkaOffset(i64::MAX);
        for header in self.segments.iter().map(|segment| &segment.summary.header) {
            if header.base_offset >= end {
                break;
            }
            // After an unfinished round, the segments have different `compacted_to` values.
            end = end.min(header.compacted_to.max(header.base_offset));
        }
        if self.segments.is_empty() { self.start.base_offset } else { end }
    }

    /// Returns whether any segment was written for a compacted topic, by compaction, or from batches that lack records. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_gaps(&self) -> bool {
        self.segments
            .iter()
            .any(|segment| segment.summary.header.version >= super::raft_log_file::VERSION_COMPACTED)
    }

    /// Returns the data that a round could compact now.
    #[must_use]
    pub fn compactable(&self, limits: &CompactionLimits) -> Compactable {
        let compacted_to = self.compacted_to();
        let mut eligible = Compactable::default();
        let closed_segments = self.segments.iter().take(self.segments.len().saturating_sub(1));
        for summary in closed_segments
            .map(|segment| &segment.summary)
            .take_while(|summary| self.may_compact(summary, limits))
        {
            eligible.segment_count += 1;
            if summary.next_offset <= compacted_to {
                eligible.clean_bytes += summary.log_bytes;
                continue;
            }
            eligible.dirty_bytes += summary.log_bytes;
            let first_ms = summary.first_timestamp.filter(|timestamp| *timestamp > 0);
            eligible.dirty_since_ms.get_or_insert(first_ms.unwrap_or(summary.header.created_ms));
        }
        eligible
    }

    fn may_compact(&self, summary: &SegmentSummary, limits: &CompactionLimits) -> bool {
        let is_checkpointed = limits.checkpoint.is_none_or(|checkpoint| {
            summary.next_offset <= checkpoint && summary.last_index <= self.synced.index
        });
        // With no minimum lag, skip the age check, so that records from clients whose clocks are ahead are
        // eligible too.
        let age_ms = limits.wall_ms.saturating_sub(summary.retention_timestamp());
        let is_old = limits.min_lag_ms == 0 || age_ms >= limits.min_lag_ms;
        is_checkpointed && summary.next_offset <= limits.below && is_old
    }

    /// Returns the memory with which a round is sure to hold all its keys. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn key_table_bytes(&self, limits: &CompactionLimits) -> u64 {
        let last = self.segments.iter().take(self.compactable(limits).segment_count).next_back();
        let offsets = last.map_or(0, |segment| segment.summary.next_offset.0 - self.compacted_to().0);
        keys::OffsetMap::bytes_for(offsets.max(0).cast_unsigned()) as u64
    }

    /// Starts a round over the compactable segments. Returns `None` if there are none.
    #[must_use]
    pub fn compact(&self, limits: &CompactionLimits, policy: CompactionPolicy) -> Option<Compaction> {
        let eligible = self.compactable(limits);
        if eligible.dirty_bytes == 0 || limits.checkpoint.is_none() {
            return None;
        }
        let sources = (0..eligible.segment_count).filter_map(|number| self.segment_view(number)).collect();
        Some(Compaction::new(self, sources, policy))
    }

    /// Returns the position of the segments `ids` in the segment list, or `None` unless they all still exist
    /// and are consecutive. Retention may have removed some of them.
    fn position_of(&self, ids: &[u64]) -> Option<usize> {
        let first = self.segments.iter().position(|segment| Some(&segment.files.id) == ids.first())?;
        let current_ids = self.segments.iter().skip(first).take(ids.len()).map(|segment| segment.files.id);
        current_ids.eq(ids.iter().copied()).then_some(first)
    }

    /// Returns a job that replaces the source segments with the compacted one. The source segments are
    /// unlinked after `delete_delay_ms`.
    ///
    /// # Errors
    /// If a source segment has been removed, returns a job that discards the compacted segment.
    ///
    /// # Panics
    /// If a job that changes files is in flight.
    pub fn replace(
        &mut self,
        replacement: Box<Replacement>,
        now_ms: u64,
        delete_delay_ms: u64,
    ) -> Result<FileJob, Box<FileJob>> {
        assert!(!self.is_busy(), "one job that changes files at a time");
        let cache = Arc::clone(&self.store.cache);
        let Some(at) = self.position_of(&replacement.source_ids) else {
            return Err(Box::new(replacement.discard(cache)));
        };
        let old = self.segments.iter().skip(at).take(replacement.source_ids.len());
        let old = old.map(|segment| Arc::clone(&segment.files)).collect();
        let job = ReplaceJob::new(cache, &replacement, old);
        self.pending_job = Some(Pending::Replace {
            at,
            count: replacement.source_ids.len(),
            renamed: job.renamed_paths(),
            unlink_at_ms: now_ms + delete_delay_ms,
            segment: replacement.into_segment(self.store.cache.new_id()),
        });
        Ok(FileJob(Work::Replace(job)))
    }

    /// Returns a job that finalizes the replacement reported by [`super::FileDone::Replaced`]. It must be the
    /// very next job.
    ///
    /// # Panics
    /// If no replacement is pending.
    #[must_use]
    pub fn finalize_replacement(&mut self) -> FileJob {
        let base = self.unfinalized_base.take().expect("segments were replaced");
        self.pending_job = Some(Pending::Finalize);
        FileJob(Work::Finalize(FinalizeJob { dir: self.dir.clone(), base }))
    }

    /// Replaces `count` segments at position `at` with the compacted segment.
    pub(super) fn on_replaced(&mut self, at: usize, count: usize, new: Segment) {
        for old in self.segments.drain(at..at + count) {
            self.dirty.segments.retain(|dirty| dirty.files.id != old.files.id);
        }
        self.unfinalized_base = Some(new.files.base_offset);
        self.segments.insert(at, new);
    }
}
