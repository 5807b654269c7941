//! Recycling: decides when the oldest WAL segment may be overwritten (core/docs/safety.md, rule 4). Pure.
//!
//! Whenever [`ShardWal::should_recycle`] returns true, the shard does the following, in small steps:
//! 1. It calls [`ShardWal::pending_recycle_work`], flushes and syncs the listed partition files, and rewrites the
//!    listed states and uncommitted entries. It repeats this until nothing is listed.
//! 2. It adds a checkpoint with the flush points of all Raft groups.
//! 3. It calls [`ShardWal::release_oldest`] until that succeeds, which happens once the checkpoint's WAL
//!    write is durable.
//!
//! Segments are released strictly oldest first. A `Removed` frame therefore never needs to be copied: the
//! frames that it makes obsolete are all in the same or an older segment.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::ShardWal;
use crate::planted::{Bug, is_planted};
use crate::types::{RaftGroupId, RaftIndex, WalSeq, WalWriteNumber};

/// A checkpoint that was added to the WAL.
#[derive(Debug)]
pub(crate) struct LastCheckpoint {
    pub(crate) write_number: WalWriteNumber,
    pub(crate) sequence: WalSeq,
    pub(crate) flushed: BTreeMap<RaftGroupId, RaftIndex>,
}

/// After this time, paused recycling is tried again, because the live data may have become obsolete.
const PAUSE_MS: u64 = 30_000;

/// The passes of the recycling over all full segments. Live data may exceed the segments that are kept, and each pass then fills new
/// ones. Recycling those would never end, so it pauses once a pass has saved nothing.
#[derive(Debug, Default)]
pub(super) struct RecyclingPasses {
    /// The segment before which the running pass ends.
    end: Option<WalSeq>,
    /// The number of full segments that the last pass has left, unless that pass was followed by a pause.
    left_count: Option<usize>,
    /// The bytes of new entries since the last pass has ended.
    pub(super) entry_bytes: u64,
    /// The number of full segments when the pause began, and its end.
    pause: Option<(usize, u64)>,
}

/// The progress of a Raft group, as reported by the shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupProgress {
    /// The last index that is in synced partition files.
    pub flushed: RaftIndex,
    /// The last index that is committed and can be written to the partition files.
    pub committed: RaftIndex,
}

/// The work required before the oldest segment can be released.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecycleWork {
    /// Groups whose partition files must be written and synced up to the given index.
    pub flush: Vec<(RaftGroupId, RaftIndex)>,
    /// Groups whose state must be rewritten.
    pub rewrite_states: Vec<RaftGroupId>,
    /// Uncommitted entries to rewrite with [`ShardWal::rewrite_entries`], one call per range.
    pub rewrite_entries: Vec<(RaftGroupId, RangeInclusive<u64>)>,
}

impl RecycleWork {
    /// Whether nothing is left to do but the checkpoint.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.flush.is_empty() && self.rewrite_states.is_empty() && self.rewrite_entries.is_empty()
    }

    fn len(&self) -> usize {
        self.flush.len() + self.rewrite_states.len() + self.rewrite_entries.len()
    }
}

/// Why the oldest segment cannot be released.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// The oldest segment is still being written.
    #[error("it is the current segment")]
    Current,
    /// No checkpoint lies in a later segment.
    #[error("there is no checkpoint in a later segment")]
    NoCheckpoint,
    /// The checkpoint is not durable yet, or a frame that supersedes a frame of this segment is not.
    #[error("WAL write {0} is not durable yet")]
    NotDurable(WalWriteNumber),
    /// The segment holds the newest state of this Raft group.
    #[error("it holds the newest state of group {0}")]
    State(RaftGroupId),
    /// The segment holds entries of this Raft group that are beyond the checkpoint's flush point.
    #[error("it holds entries of group {0} that no partition file has")]
    Entries(RaftGroupId),
}

impl ShardWal {
    /// Whether the oldest segment should be released. That is the case if more full segments are live than
    /// configured, if the write rate is low, if the WAL is at its size limit or shrinking, or if the disk is low on space.
    #[must_use]
    pub fn should_recycle(&self) -> bool {
        let full_segment_count = self.segments.live_count() - 1;
        let should_save_space =
            !self.write_load.is_busy || self.write_load.is_disk_low || self.shrinking.is_active;
        // The short segments of a growing WAL count by their size, because each release syncs partition files.
        let has_surplus = full_segment_count > self.config.segments_kept
            && (self.config.busy_bytes == 0
                || self.segments.live_bytes_before(self.open_write.sequence) > self.retained_bytes_max());
        full_segment_count > 0
            && ((has_surplus || should_save_space) && self.may_save_space() || self.is_at_size_limit())
    }

    /// Whether releasing segments may save space. Only a WAL with a floor, as every node has, is ever paused.
    fn may_save_space(&self) -> bool {
        let Some((full_segment_count, until_ms)) = self.passes.pause else { return true };
        self.write_load.floor_bytes == 0
            || self.segments.live_count() - 1 > full_segment_count
            || self.write_load.now_ms >= until_ms
    }

    /// Records the release of a segment.
    fn advance_pass(&mut self) {
        let passes = &mut self.passes;
        passes.pause = None;
        if self.segments.oldest().sequence < *passes.end.get_or_insert(self.segments.current().sequence) {
            return;
        }
        let count = self.segments.live_count() - 1;
        // Under load, it is new entries that fill the segments.
        let is_futile = passes.entry_bytes < self.config.segment_bytes / 2
            && passes.left_count.is_some_and(|left_count| count >= left_count);
        *passes = RecyclingPasses {
            end: None,
            entry_bytes: 0,
            left_count: (count > 0 && !is_futile).then_some(count),
            pause: is_futile.then_some((count, self.write_load.now_ms + PAUSE_MS)),
        };
    }

    /// Returns the work required to release the oldest segment, limited to about `limit` items so that each
    /// call does bounded work. The result is empty if the oldest segment is the current one.
    #[must_use]
    pub fn pending_recycle_work(
        &self,
        progress: &dyn Fn(RaftGroupId) -> GroupProgress,
        limit: usize,
    ) -> RecycleWork {
        let mut work = RecycleWork::default();
        let oldest = self.segments.oldest().sequence;
        if oldest >= self.open_write.sequence {
            return work;
        }
        let Some(segment_data) = self.live_data.segment_data(oldest) else { return work };
        work.rewrite_states.extend(segment_data.states.iter().take(limit));
        for (&group, &(first, last)) in &segment_data.entries {
            if work.len() >= limit {
                break;
            }
            let GroupProgress { flushed, committed } = progress(group);
            if flushed >= last {
                continue;
            }
            if committed > flushed && committed >= first {
                work.flush.push((group, committed.min(last)));
            }
            if committed < last {
                let from = first.max(committed.next()).max(flushed.next());
                work.rewrite_entries.push((group, from.0..=last.0));
            }
        }
        work
    }

    /// Frees the oldest segment if all its live data is durable elsewhere. Once a checkpoint has been added,
    /// call this after each WAL write.
    ///
    /// # Errors
    /// The reason why the segment is still needed. Nothing is changed in that case.
    pub fn release_oldest(&mut self) -> Result<WalSeq, ReleaseError> {
        let oldest = self.segments.oldest().sequence;
        if self.segments.live_count() == 1 || oldest >= self.open_write.sequence {
            return Err(ReleaseError::Current);
        }
        let checkpoint = self.checkpoint.as_ref().ok_or(ReleaseError::NoCheckpoint)?;
        if checkpoint.sequence <= oldest {
            return Err(ReleaseError::NoCheckpoint);
        }
        if checkpoint.write_number > self.last_durable_write {
            return Err(ReleaseError::NotDurable(checkpoint.write_number));
        }
        let segment_data = self.live_data.segment_data(oldest).filter(|_| !is_planted(Bug::RecycledEarly));
        if let Some(segment_data) = segment_data {
            if segment_data.superseded_by > self.last_durable_write {
                return Err(ReleaseError::NotDurable(segment_data.superseded_by));
            }
            if let Some(&group) = segment_data.states.first() {
                return Err(ReleaseError::State(group));
            }
            let flushed = |group| checkpoint.flushed.get(group).copied().unwrap_or_default();
            if let Some((&group, _)) =
                segment_data.entries.iter().find(|(group, range)| flushed(group) < range.1)
            {
                return Err(ReleaseError::Entries(group));
            }
        }
        self.live_data.forget_segment(oldest);
        let released = self.segments.release_oldest(&self.config);
        self.advance_pass();
        Ok(released)
    }
}
