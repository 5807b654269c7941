//! Tracks the batches that a partition's leader has acknowledged but not yet committed (core/docs/safety.md,
//! rule 33). Does no I/O. Part of a [`super::Partition`], and reset when the replica loses leadership.

use std::collections::VecDeque;

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::RaftIndex;

/// Early acknowledgements of one leader.
#[derive(Debug, Default)]
pub struct EarlyAcks {
    /// For each millisecond (monotonic) with early acknowledgements, the newest acknowledged index, oldest
    /// first. Entries are removed once they are applied.
    uncommitted: VecDeque<(RaftIndex, u64)>,
    /// The newest index acknowledged with `acks=all`.
    acks_all_index: RaftIndex,
}

impl EarlyAcks {
    /// Returns whether all batches that were acknowledged early and are not applied yet were acknowledged
    /// within the last `window_ms`.
    pub fn is_within_window(&mut self, window_ms: u64, applied: RaftIndex, now_ms: u64) -> bool {
        while self.uncommitted.front().is_some_and(|(index, _)| *index <= applied) {
            self.uncommitted.pop_front();
        }
        self.uncommitted.front().is_none_or(|(_, at_ms)| now_ms < at_ms + window_ms)
            || is_planted(Bug::CacheWindowUnbounded)
    }

    /// Records that the batches up to `index` are acknowledged now.
    pub fn record(&mut self, index: RaftIndex, now_ms: u64) {
        match self.uncommitted.back_mut() {
            Some((newest, at_ms)) if *at_ms == now_ms => *newest = index.max(*newest),
            _ => self.uncommitted.push_back((index, now_ms)),
        }
    }

    /// Records that a batch with `acks=all` is acknowledged. The latest offset must include it from now on.
    pub fn record_acks_all(&mut self, index: RaftIndex) {
        self.acks_all_index = self.acks_all_index.max(index);
    }

    /// The index that must be applied before the end of the log is reported.
    pub fn acks_all_index(&self) -> RaftIndex {
        self.acks_all_index
    }
}
