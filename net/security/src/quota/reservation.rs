//! Serves consumers that share a quota in arrival order. Each connection owns one reservation.
//!
//! A fetch that exceeds the quota gets an empty response and a throttle time. If its bytes were then
//! refunded, a consumer with small responses would use up the quota as soon as any became available, and a
//! consumer with large responses would starve. Instead the bytes stay charged. The connection's next fetch
//! after the throttle time is then served regardless of the other consumers' usage.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Rate;

/// Bytes that a connection has been charged for but has not received yet. Atomic only because connections
/// move between shards.
#[derive(Debug, Default)]
pub struct Reservation {
    bytes: AtomicU64,
    due_ms: AtomicU64,
}

impl Reservation {
    /// Charges a response of `bytes`. Returns 0 if it may be sent, or else the milliseconds until a response
    /// may be sent.
    #[must_use]
    pub fn admit(&self, rate: &Rate, bytes_per_second: f64, bytes: u64, now_ms: u64) -> u64 {
        let reserved = self.bytes.load(Relaxed);
        if reserved == 0 {
            rate.record(bytes, now_ms);
            let wait_ms = rate.throttle_ms(bytes_per_second, now_ms);
            if wait_ms > 0 {
                self.bytes.store(bytes, Relaxed);
                self.due_ms.store(now_ms.saturating_add(wait_ms), Relaxed);
            }
            return wait_ms;
        }
        let wait_ms = self.due_ms.load(Relaxed).saturating_sub(now_ms);
        if wait_ms == 0 {
            self.bytes.store(0, Relaxed);
            rate.record(bytes.saturating_sub(reserved), now_ms);
            rate.unrecord(reserved.saturating_sub(bytes));
        }
        wait_ms
    }

    /// Refunds the reservation when the connection closes or its quota changes.
    pub fn cancel(&self, rate: &Rate) {
        rate.unrecord(self.bytes.swap(0, Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::super::QuotaKey;
    use super::*;

    const LIMIT: u64 = 2_000_000;
    const RUN_MS: u64 = 200_000;

    /// Simulates one consumer per response size, and returns the number of responses that each receives.
    /// Consumers later in the list wait longer between fetches.
    fn simulate_response_counts(sizes: &[u64]) -> Vec<u64> {
        let rate = Rate::new(QuotaKey::ConsumerByteRate);
        let mut consumers: Vec<(Reservation, u64, u64)> = sizes.iter().map(|_| Default::default()).collect();
        for now_ms in 0..RUN_MS {
            for (index, (reservation, next_ms, count)) in consumers.iter_mut().enumerate() {
                if *next_ms <= now_ms {
                    let wait_ms = reservation.admit(&rate, LIMIT as f64, sizes[index], now_ms);
                    *count += u64::from(wait_ms == 0);
                    *next_ms = now_ms + wait_ms + 1 + 7 * index as u64;
                }
            }
        }
        consumers.into_iter().map(|(.., count)| count).collect()
    }

    #[test]
    fn every_consumer_is_served_and_together_they_keep_the_quota() {
        for sizes in [&[1_000_000, 4_000_000][..], &[10_000, 8_000_000], &[500_000; 8], &[100_000]] {
            let counts = simulate_response_counts(sizes);
            assert!(
                counts.iter().all(|count| *count >= 20),
                "consumers with response sizes {sizes:?} received {counts:?} responses"
            );
            let bytes: u64 = std::iter::zip(sizes, &counts).map(|(size, count)| size * count).sum();
            let share = bytes as f64 / (LIMIT * RUN_MS / 1_000) as f64;
            assert!(
                (0.95..1.05).contains(&share),
                "consumers with response sizes {sizes:?} used {share} times the quota"
            );
        }
    }

    #[test]
    fn early_retry_is_throttled_and_closing_refunds_the_reservation() {
        let (rate, reservation) = (Rate::new(QuotaKey::ConsumerByteRate), Reservation::default());
        assert_eq!(reservation.admit(&rate, 100.0, 300, 0), 0);
        assert_eq!(reservation.admit(&rate, 100.0, 300, 0), 3_000);
        assert_eq!(reservation.admit(&rate, 100.0, 1, 1_000), 2_000);
        reservation.cancel(&rate);
        assert_eq!(Reservation::default().admit(&rate, 100.0, 300, 3_000), 0);
    }
}
