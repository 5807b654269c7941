//! Tolerates gaps in the sequence numbers of idempotent producers, as long as a retry is likely to close
//! them.
//!
//! A client sends several batches without waiting. After a leader change or a transient rejection, a later
//! batch may arrive before the retry of an earlier one. librdkafka does this when the old leader's rejection
//! arrives after the later batch was sent to the new leader (librdkafka issue 4953). On
//! OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka would bump its producer epoch and resend batches on all its
//! partitions. Some of those may already be in the log, so this creates duplicates. On
//! NOT_LEADER_OR_FOLLOWER, it simply resends both batches in order.
//!
//! For a minute after a leader change or a transient rejection, a batch whose sequence number is too high
//! therefore gets NOT_LEADER_OR_FOLLOWER. If the producer has not closed the gap after two seconds, it gets
//! the same error as in Kafka. Owned by the partition on its shard; does no I/O. Tracks at most [`OPEN_GAPS_MAX`]
//! producers.

use std::collections::BTreeMap;

/// Time for which gaps are expected after a leader change or a transient rejection. The old leader's response
/// may be in transit for this long.
const TOLERANCE_WINDOW_MS: u64 = 60_000;
/// Time allowed for a gap to close. Clients retry within their back-off, 100 ms to 1 s.
const TIMEOUT_MS: u64 = 2_000;
/// Maximum number of tracked gaps.
const OPEN_GAPS_MAX: usize = 1_000;

/// The gaps of one partition.
#[derive(Debug, Default)]
pub struct SequenceGaps {
    /// The time (monotonic ms) until which gaps are expected.
    expected_until_ms: u64,
    /// By producer id: when its gap was first seen (monotonic ms).
    open: BTreeMap<i64, u64>,
}

impl SequenceGaps {
    /// Records an event that can cause batches to arrive out of order.
    pub fn start_tolerance_window(&mut self, now_ms: u64) {
        self.expected_until_ms = now_ms + TOLERANCE_WINDOW_MS;
    }

    /// Whether gaps are expected now.
    #[must_use]
    pub fn is_in_tolerance_window(&self, now_ms: u64) -> bool {
        now_ms < self.expected_until_ms
    }

    /// Whether the producer's gap may still close by itself.
    pub fn try_tolerate(&mut self, producer_id: i64, now_ms: u64) -> bool {
        if !self.is_in_tolerance_window(now_ms) {
            return false;
        }
        if self.open.len() >= OPEN_GAPS_MAX {
            self.open.retain(|_, since_ms| now_ms < *since_ms + TIMEOUT_MS);
        }
        if self.open.len() >= OPEN_GAPS_MAX && !self.open.contains_key(&producer_id) {
            // The table is full, so this gap is not timed. The producer retries until a slot is free or gaps
            // are no longer expected.
            return true;
        }
        let since_ms = *self.open.entry(producer_id).or_insert(now_ms);
        now_ms < since_ms + TIMEOUT_MS
    }

    /// Closes the producer's gap, because a batch arrived in order.
    pub fn close(&mut self, producer_id: i64) {
        if !self.open.is_empty() {
            self.open.remove(&producer_id);
        }
    }

    /// Resets the state, because this replica has lost leadership.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

#[doc(hidden)]
pub use crate::former::sequence_gaps::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_tolerated_for_two_seconds_within_a_minute_of_the_event() {
        let mut gaps = SequenceGaps::default();
        assert!(!gaps.try_tolerate(1, 0), "no gap is expected yet");
        gaps.start_tolerance_window(1_000);
        assert!(gaps.try_tolerate(1, 1_000) && gaps.try_tolerate(1, 2_999) && !gaps.try_tolerate(1, 3_000));
        assert!(!gaps.try_tolerate(1, 3_100), "this is still the same gap");
        gaps.close(1);
        assert!(gaps.try_tolerate(1, 60_000) && !gaps.try_tolerate(1, 61_000), "the minute is over");
        gaps.start_tolerance_window(70_000);
        gaps.clear();
        assert!(!gaps.try_tolerate(1, 70_000));
    }

    #[test]
    fn tracked_gaps_are_bounded() {
        let mut gaps = SequenceGaps::default();
        gaps.start_tolerance_window(0);
        for producer_id in 0..2_000 {
            assert!(gaps.try_tolerate(producer_id, 0), "the limit never causes a fatal error for a producer");
        }
        assert!(gaps.try_tolerate(5, 100) && gaps.open.len() == OPEN_GAPS_MAX);
        assert!(gaps.try_tolerate(5_000, 2_000), "expired gaps are evicted");
        assert!(gaps.open.len() <= OPEN_GAPS_MAX);
    }
}
