//! Compaction: the closed segments of a compacted topic are written anew, without the records that newer ones
//! of the same key replace. Each replica does it by itself; readers see the same records on all.
//!
//! ```text
//! compactable: is it worth it? ─▶ Compaction: keys ─▶ segments, one group after the other ─▶ each is replaced
//!    (the shard decides)             steps of a few MiB, each a job of its own       (replace.rs: crash-safe)
//! ```
//! `round.rs` is a round and its steps, `rewrite.rs` decides what becomes of each entry, `keys.rs` holds the
//! newest offset of each key.
//!
//! Invariants:
//! - Only segments are taken that are closed, synced, below the last stable offset, and older than the one
//!   that a start begins with by the durable checkpoint: what a start checks or cuts never changes.
//! - Offsets, Raft indexes, terms and entries that are no batches stay as they are. In place of removed
//!   batches stands one without records ([`crate::batch::removed`]).
//! - A tombstone goes only when its time is up, and below [`CompactionPolicy::tombstones_end`].
//! - Records of aborted transactions count for nothing and go; what is left belongs to no transaction any
//!   more (all of these have ended below the last stable offset), so that their markers may go as tombstones
//!   do.

mod keys;
mod replace;
mod rewrite;
mod round;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use replace::Replacement;
pub(super) use replace::{Discard, ReplaceJob, SettleJob, finish_replacements};
pub use round::{Compaction, CompactionStep};

use super::PartitionLog;
use super::jobs::{FileJob, Work};
use super::segment::{Segment, Shape};
use super::write::Pending;
use crate::batch::BatchInfo;
use crate::types::KafkaOffset;

/// Which segments a round may take.
#[derive(Clone, Copy, Debug)]
pub struct CompactionLimits {
    /// The last stable offset.
    pub below: KafkaOffset,
    /// The base offset of the segment that the durable checkpoint names. None: as if that were the newest
    /// segment.
    pub checkpoint: Option<KafkaOffset>,
    /// `min.compaction.lag.ms`: records younger than this stay as they are.
    pub min_lag_ms: i64,
    /// The time now, Unix ms.
    pub wall_ms: i64,
}

/// What there is to compact.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compactable {
    /// Bytes that an earlier round has left.
    pub clean_bytes: u64,
    /// Bytes that were written since then.
    pub dirty_bytes: u64,
    /// When the first of these were written, Unix ms.
    pub dirty_since_ms: Option<i64>,
    /// Segments, from the oldest on.
    segments: usize,
}

/// How a round goes about it.
#[derive(Clone, Debug)]
pub struct CompactionPolicy {
    /// `segment.bytes`: smaller segments are joined up to this.
    pub segment_bytes: u64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
    /// Every replica is compacted up to here, so that none can miss a tombstone that goes.
    pub tombstones_end: KafkaOffset,
    /// By producer: the offset from which its markers and the headers of its batches stay.
    pub producers: BTreeMap<i64, KafkaOffset>,
    /// Aborted transactions: by producer and offset of the marker, where each began.
    pub aborted: BTreeMap<(i64, KafkaOffset), KafkaOffset>,
    /// Bytes of memory for keys.
    pub keys_bytes_max: usize,
    /// The time now, Unix ms.
    pub wall_ms: i64,
}

impl CompactionPolicy {
    /// Whether the batch belongs to an aborted transaction.
    fn is_aborted(&self, info: &BatchInfo) -> bool {
        let (producer_id, offset) = (info.producer_id, info.base_offset);
        let next_marker = self.aborted.range((producer_id, offset)..).next();
        info.is_transactional()
            && next_marker.is_some_and(|((of, _), first)| *of == producer_id && *first <= offset)
    }
}

impl PartitionLog {
    /// Below this offset each key has one record at most.
    #[must_use]
    pub fn compacted_to(&self) -> KafkaOffset {
        let mut end = KafkaOffset(i64::MAX);
        for head in self.segments.iter().map(|segment| &segment.shape.head) {
            if head.base_offset >= end {
                break;
            }
            // A round that did not come to its end leaves segments of two kinds.
            end = end.min(head.compacted_to.max(head.base_offset));
        }
        if self.segments.is_empty() { self.start.base_offset } else { end }
    }

    /// What a round could do now.
    #[must_use]
    pub fn compactable(&self, limits: &CompactionLimits) -> Compactable {
        let compacted_to = self.compacted_to();
        let mut found = Compactable::default();
        let older = self.segments.iter().take(self.segments.len().saturating_sub(1));
        for shape in older.map(|segment| &segment.shape).take_while(|shape| self.may_compact(shape, limits)) {
            found.segments += 1;
            if shape.next_offset <= compacted_to {
                found.clean_bytes += shape.log_bytes;
                continue;
            }
            found.dirty_bytes += shape.log_bytes;
            let first_ms = shape.first_timestamp.filter(|timestamp| *timestamp > 0);
            found.dirty_since_ms.get_or_insert(first_ms.unwrap_or(shape.head.created_ms));
        }
        found
    }

    fn may_compact(&self, shape: &Shape, limits: &CompactionLimits) -> bool {
        let is_settled = limits.checkpoint.is_none_or(|checkpoint| {
            shape.next_offset <= checkpoint && shape.last_index <= self.synced.index
        });
        // Without a lag, records of clients whose clocks are ahead are as old as any.
        let age_ms = limits.wall_ms.saturating_sub(shape.retention_timestamp());
        let is_old = limits.min_lag_ms == 0 || age_ms >= limits.min_lag_ms;
        is_settled && shape.next_offset <= limits.below && is_old
    }

    /// Begins a round over what is compactable; none when nothing is.
    #[must_use]
    pub fn compact(&self, limits: &CompactionLimits, policy: CompactionPolicy) -> Option<Compaction> {
        let found = self.compactable(limits);
        if found.dirty_bytes == 0 || limits.checkpoint.is_none() {
            return None;
        }
        let sources = (0..found.segments).filter_map(|number| self.view(number)).collect();
        Some(Compaction::new(self, sources, policy))
    }

    /// The place of these segments, which must be there one after the other: retention may have taken some.
    fn place_of(&self, ids: &[u64]) -> Option<usize> {
        let first = self.segments.iter().position(|segment| Some(&segment.files.id) == ids.first())?;
        let there = self.segments.iter().skip(first).take(ids.len()).map(|segment| segment.files.id);
        there.eq(ids.iter().copied()).then_some(first)
    }

    /// A job that puts a segment in the place of those that it was made from; unlinks them after
    /// `delete_delay_ms`.
    ///
    /// # Errors
    /// Some of them are not there any more: a job that removes the new one.
    ///
    /// # Panics
    /// While a job that changes files is in flight.
    pub fn replace(
        &mut self,
        new: Box<Replacement>,
        now_ms: u64,
        delete_delay_ms: u64,
    ) -> Result<FileJob, Box<FileJob>> {
        assert!(!self.is_busy(), "one job that changes files at a time");
        let cache = Arc::clone(&self.store.cache);
        let Some(at) = self.place_of(&new.replaced) else { return Err(Box::new(new.discard(cache))) };
        let old = self.segments.iter().skip(at).take(new.replaced.len());
        let old = old.map(|segment| Arc::clone(&segment.files)).collect();
        let job = ReplaceJob::new(cache, &new, old);
        self.pending = Some(Pending::Replace {
            at,
            count: new.replaced.len(),
            renamed: job.renamed(),
            unlink_at_ms: now_ms + delete_delay_ms,
            segment: new.into_segment(self.store.cache.new_id()),
        });
        Ok(FileJob(Work::Replace(job)))
    }

    /// A job that ends the replacement that [`super::FileDone::Replaced`] told of. It has to follow at once.
    ///
    /// # Panics
    /// When there was none.
    #[must_use]
    pub fn settle_replacement(&mut self) -> FileJob {
        let base = self.unsettled.take().expect("segments were replaced");
        self.pending = Some(Pending::Settle);
        FileJob(Work::Settle(SettleJob { dir: self.dir.clone(), base }))
    }

    /// Segments were replaced.
    pub(super) fn replaced(&mut self, at: usize, count: usize, new: Segment) {
        for old in self.segments.drain(at..at + count) {
            self.dirty.segments.retain(|dirty| dirty.files.id != old.files.id);
        }
        self.unsettled = Some(new.files.base_offset);
        self.segments.insert(at, new);
    }
}
