//! Reduces the request bytes that a connection has in flight while its requests take long. Pure; owned by one connection.
//!
//! If a disk or the network between nodes is saturated, more requests in flight add no throughput. They only fill the queues
//! that other clients and Raft's heartbeats share. The window follows the latency of one request at a time.
//!
//! Invariant: a connection whose requests complete within `SLOW_MS` is not limited here, or gets its whole window back.

/// Latency from which the window has its minimum size.
const SLOW_MS: u64 = 1_000;

/// Latency below which the window doubles.
const FAST_MS: u64 = 250;

/// Interval at which the window doubles at a latency between the two. Between regions, no request may ever be fast.
const REGROW_EVERY_MS: u64 = 10_000;

/// The smallest window: one request of a default Kafka producer.
const BYTES_MIN: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct RequestWindow {
    bytes: usize,
    /// When `bytes` was last set.
    resized_ms: u64,
    /// The sequence number of the request that is being timed, and when it started.
    timed_request: Option<(u64, u64)>,
}

impl RequestWindow {
    /// Creates the window of a connection that arrives on a shard, whose last slow request completed at `slow_request_ms`. A
    /// producer that has timed out reconnects with its whole backlog, which must not fill the queues again.
    pub(super) fn new(slow_request_ms: Option<u64>, now_ms: u64) -> Self {
        let is_shard_slow = slow_request_ms.is_some_and(|at_ms| now_ms < at_ms + REGROW_EVERY_MS);
        Self {
            bytes: if is_shard_slow { BYTES_MIN } else { usize::MAX },
            resized_ms: now_ms,
            timed_request: None,
        }
    }

    /// Returns whether this many bytes may be in flight.
    pub(super) fn allows(&self, bytes: usize, now_ms: impl FnOnce() -> u64) -> bool {
        bytes <= BYTES_MIN
            || bytes <= self.bytes
                && self.timed_request.is_none_or(|(_, started_ms)| now_ms() < started_ms + SLOW_MS)
    }

    /// Records the start of a pipelined request.
    pub(super) fn on_start(&mut self, sequence: u64, now_ms: impl FnOnce() -> u64) {
        self.timed_request.get_or_insert_with(|| (sequence, now_ms()));
    }

    /// Returns whether the request was timed and slow.
    pub(super) fn on_complete(&mut self, sequence: u64, now_ms: impl FnOnce() -> u64) -> bool {
        let Some((_, started_ms)) = self.timed_request.take_if(|(timed, _)| *timed == sequence) else {
            return false;
        };
        let completed_ms = now_ms();
        let latency_ms = completed_ms.saturating_sub(started_ms);
        let is_slow = latency_ms >= SLOW_MS;
        if is_slow {
            (self.bytes, self.resized_ms) = (BYTES_MIN, completed_ms);
        } else if latency_ms < FAST_MS || completed_ms >= self.resized_ms + REGROW_EVERY_MS {
            (self.bytes, self.resized_ms) = (self.bytes.saturating_mul(2), completed_ms);
        }
        is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_connection_starts_with_a_small_window_only_while_its_shard_is_slow() {
        let mut window = RequestWindow::new(None, 0);
        window.on_start(0, || 0);
        assert!(window.on_complete(0, || 1_000));
        assert!(!RequestWindow::new(Some(1_000), 2_000).allows(2 << 20, || 2_000));
        assert!(RequestWindow::new(Some(1_000), 11_000).allows(32 << 20, || 11_000));
    }

    #[test]
    fn the_window_closes_while_requests_are_slow_and_opens_again() {
        let mut window = RequestWindow::new(None, 0);
        window.on_start(0, || 0);
        window.on_start(1, || 500);
        assert!(window.allows(32 << 20, || 999));
        assert!(!window.allows(2 << 20, || 1_000) && window.allows(1 << 20, || 1_000));
        window.on_complete(0, || 3_000);
        window.on_complete(1, || 3_000);
        assert!(!window.allows(2 << 20, || 3_000));
        for sequence in 2..7 {
            window.on_start(sequence, || 3_000);
            window.on_complete(sequence, || 3_010);
        }
        assert!(window.allows(32 << 20, || 9_000));
    }

    #[test]
    fn the_window_also_reopens_at_the_latency_of_a_distant_cluster() {
        let mut window = RequestWindow::new(None, 0);
        window.on_start(0, || 0);
        window.on_complete(0, || 1_000);
        for second in 1..60 {
            assert_eq!(window.allows(2 << 20, || second * 1_000), second > 11);
            window.on_start(second, || second * 1_000);
            window.on_complete(second, || second * 1_000 + 300);
        }
        assert!(window.allows(32 << 20, || 60_000));
    }
}
