//! Measures an entity's usage and computes the throttle time of its clients.
//!
//! This is a leaky bucket. Recorded usage is added to a balance, which drains at the quota's rate. If the
//! balance exceeds one second's worth of quota, the client is throttled until the excess has drained.
//!
//! Kafka instead sums eleven one-second windows, and throttles by how far the sum exceeds the limit. That has
//! two drawbacks:
//! - An idle client accumulates ten seconds' worth of quota. When it becomes busy, it spends that quota at
//!   once, and then almost stalls until the burst has left the windows.
//! - Clients that share a quota each get the same short throttle time, so together they stay above the limit.
//!   Ten clients that each send a tenth of a second's quota at a time exceed it by a third. With a balance,
//!   each client's throttle time includes the usage of all clients before it.

use std::sync::atomic::{AtomicU64, Ordering};

use super::QuotaKey;

/// Balances are stored in thousandths of a unit, so that each millisecond drains something even at a quota of
/// one byte per second.
const BALANCE_SCALE: u64 = 1000;

/// Balance that is allowed without throttling, in milliseconds' worth of quota. It is enough to absorb any
/// client's burstiness, and has little effect on the average rate over half a minute.
const BURST_MS: f64 = 1000.0;

/// Maximum throttle time for the request time quota, equal to the length of one of Kafka's windows. It is
/// capped because the connection may also carry other users' heartbeats.
const REQUEST_THROTTLE_MS_MAX: f64 = 1000.0;

/// Maximum throttle time for all quotas, because `throttle_time_ms` is a 32-bit number.
const THROTTLE_MS_MAX: f64 = i32::MAX as f64;

/// The usage of one entity for one quota key, shared by its connections on all shards.
///
/// Each field is individually atomic. If two shards update at the same instant, one may see the other's
/// latest amount drained by one millisecond too much, which is negligible. No amount and no millisecond is
/// lost or counted twice.
#[derive(Debug)]
pub struct Rate {
    key: QuotaKey,
    balance: AtomicU64,
    last_amount: AtomicU64,
    /// The amount drained per millisecond, as the bits of an `f64`. It comes from the most recently used
    /// limit.
    drain_per_ms: AtomicU64,
    drained_until_ms: AtomicU64,
}

impl Rate {
    /// Creates a rate with a zero balance.
    #[must_use]
    pub fn new(key: QuotaKey) -> Self {
        Self {
            key,
            balance: AtomicU64::new(0),
            last_amount: AtomicU64::new(0),
            drain_per_ms: AtomicU64::new(f64::INFINITY.to_bits()),
            drained_until_ms: AtomicU64::new(0),
        }
    }

    /// Records bytes, connections or, for `RequestPercentage`, nanoseconds.
    pub fn record(&self, amount: u64, now_ms: u64) {
        self.drain(now_ms);
        let amount = amount.saturating_mul(BALANCE_SCALE);
        self.last_amount.store(amount, Ordering::Relaxed);
        update_atomic(&self.balance, |balance| balance.saturating_add(amount));
    }

    /// Removes usage that was recorded but did not happen: the bytes of a fetch that got an empty response,
    /// or a connection that was rejected.
    pub fn unrecord(&self, amount: u64) {
        update_atomic(&self.balance, |balance| balance.saturating_sub(amount.saturating_mul(BALANCE_SCALE)));
    }

    /// Returns the throttle time for the client that has just recorded usage, or 0. `limit` is the quota's
    /// value in its own unit.
    ///
    /// Fetches and connections are recorded before they happen, and can still be refused. Such usage is
    /// admitted in full if the balance was zero before, because otherwise a batch larger than one second's
    /// quota would never be delivered. Other usage has already happened, so throttling starts immediately.
    #[must_use]
    pub fn throttle_ms(&self, limit: f64, now_ms: u64) -> u64 {
        // A limit in units per second equals the drain rate in thousandths per millisecond. The request time
        // quota is a percentage, and one percent of a second is ten million nanoseconds.
        let drain_per_ms = if self.key == QuotaKey::RequestPercentage { limit * 1e7 } else { limit };
        if drain_per_ms.is_nan() || drain_per_ms <= 0.0 {
            return 0;
        }
        self.drain_per_ms.store(drain_per_ms.to_bits(), Ordering::Relaxed);
        self.drain(now_ms);
        let mut burst = drain_per_ms * BURST_MS;
        if matches!(self.key, QuotaKey::ConsumerByteRate | QuotaKey::ConnectionCreationRate) {
            burst = burst.max(self.last_amount.load(Ordering::Relaxed) as f64);
        }
        let wait_ms = (self.balance.load(Ordering::Relaxed) as f64 - burst) / drain_per_ms;
        if self.key == QuotaKey::RequestPercentage && wait_ms > REQUEST_THROTTLE_MS_MAX {
            // Drop the excess, or the client would still be throttled long after it has slowed down.
            let balance_max = burst + drain_per_ms * REQUEST_THROTTLE_MS_MAX;
            self.balance.fetch_min(balance_max as u64, Ordering::Relaxed);
            return REQUEST_THROTTLE_MS_MAX as u64;
        }
        wait_ms.round().clamp(0.0, THROTTLE_MS_MAX) as u64
    }

    /// Returns whether the balance is zero, which makes this equivalent to a new rate.
    pub(super) fn has_zero_balance(&self, now_ms: u64) -> bool {
        self.drain(now_ms);
        self.balance.load(Ordering::Relaxed) == 0
    }

    /// Drains the balance for the time since the last call. Each millisecond is drained by only one caller.
    fn drain(&self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.drained_until_ms.fetch_max(now_ms, Ordering::Relaxed));
        if elapsed_ms > 0 {
            let drained = f64::from_bits(self.drain_per_ms.load(Ordering::Relaxed)) * elapsed_ms as f64;
            update_atomic(&self.balance, |balance| balance.saturating_sub(drained as u64));
        }
    }
}

fn update_atomic(number: &AtomicU64, update: impl Fn(u64) -> u64) {
    // This cannot fail, because the closure always returns `Some`.
    let _ = number.try_update(Ordering::Relaxed, Ordering::Relaxed, |current| Some(update(current)));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMIT: u64 = 1_000_000;

    /// Returns the throughput per second when each client sends again as soon as it may. Times are in
    /// milliseconds.
    fn simulate_throughput(key: QuotaKey, clients: usize, batch: u64, from: u64, until: u64) -> f64 {
        let rate = Rate::new(key);
        let start = 1_000_000;
        let mut next_send_ms = vec![start; clients];
        let mut delivered_bytes = 0;
        for now in start..start + until {
            for next_send_ms in &mut next_send_ms {
                if *next_send_ms > now {
                    continue;
                }
                rate.record(batch, now);
                let wait = rate.throttle_ms(LIMIT as f64, now);
                if key == QuotaKey::ConsumerByteRate && wait > 0 {
                    rate.unrecord(batch);
                } else if now >= start + from {
                    delivered_bytes += batch;
                }
                *next_send_ms = now + wait.max(1);
            }
        }
        delivered_bytes as f64 * 1000.0 / (until - from) as f64
    }

    #[test]
    fn within_a_tenth_of_the_limit_over_half_a_minute() {
        for key in [QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate] {
            for (clients, batch) in
                [(1, LIMIT / 100), (1, LIMIT / 3), (1, LIMIT), (10, LIMIT / 100), (10, LIMIT / 10)]
            {
                for (from, until) in [(0, 30_000), (17_000, 47_000)] {
                    let throughput_ratio =
                        simulate_throughput(key, clients, batch, from, until) / LIMIT as f64;
                    assert!(
                        (0.9..1.1).contains(&throughput_ratio),
                        "{key:?}, {clients} clients with batches of {batch} bytes, measured from {from} ms: \
                         throughput is {throughput_ratio} times the limit"
                    );
                }
            }
        }
    }

    #[test]
    fn a_batch_larger_than_a_seconds_quota_gets_through() {
        for key in [QuotaKey::ProducerByteRate, QuotaKey::ConsumerByteRate] {
            let throughput_ratio = simulate_throughput(key, 1, 7 * LIMIT, 10_000, 80_000) / LIMIT as f64;
            assert!(
                (0.9..1.1).contains(&throughput_ratio),
                "{key:?}: throughput is {throughput_ratio} times the limit"
            );
        }
    }

    #[test]
    fn client_below_its_quota_is_never_throttled() {
        let rate = Rate::new(QuotaKey::ProducerByteRate);
        for now in (0..60_000).step_by(500) {
            rate.record(LIMIT / 2, now);
            assert_eq!(rate.throttle_ms(LIMIT as f64, now), 0);
        }
    }

    #[test]
    fn idle_time_accumulates_no_credit() {
        let rate = Rate::new(QuotaKey::ProducerByteRate);
        for now in [5, 1_000_000_000] {
            rate.record(3 * LIMIT, now);
            assert_eq!(rate.throttle_ms(LIMIT as f64, now), 2000);
            assert_eq!(rate.throttle_ms(LIMIT as f64, now + 1500), 500);
        }
        assert!(!rate.has_zero_balance(1_000_002_999));
        assert!(rate.has_zero_balance(1_000_003_000));
    }

    #[test]
    fn new_limit_applies_immediately() {
        let rate = Rate::new(QuotaKey::ProducerByteRate);
        rate.record(100, 0);
        assert_eq!(rate.throttle_ms(1.0, 0), 99_000);
        assert_eq!(rate.throttle_ms(10.0, 0), 9_000);
        assert_eq!(rate.throttle_ms(0.0, 0), 0);
    }

    #[test]
    fn request_throttle_is_capped_at_one_second_and_the_excess_is_dropped() {
        let rate = Rate::new(QuotaKey::RequestPercentage);
        // The quota is a quarter of a thread, and the client uses a whole minute of thread time.
        rate.record(60_000_000_000, 10);
        assert_eq!(rate.throttle_ms(25.0, 10), 1000);
        assert_eq!(rate.throttle_ms(25.0, 510), 500);
        assert_eq!(rate.throttle_ms(25.0, 1010), 0);
    }

    #[test]
    fn rejected_connections_do_not_count() {
        let rate = Rate::new(QuotaKey::ConnectionCreationRate);
        let mut accepted_count = 0;
        for now in 0..10_000 {
            rate.record(1, now);
            if rate.throttle_ms(5.0, now) > 0 {
                rate.unrecord(1);
            } else {
                accepted_count += 1;
            }
        }
        assert!((50..=55).contains(&accepted_count), "{accepted_count}");
    }

    #[test]
    fn usage_from_all_shards_is_summed() {
        let rate = Rate::new(QuotaKey::ProducerByteRate);
        let _ = rate.throttle_ms(LIMIT as f64, 0);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..=1000).for_each(|now| rate.record(10_000, now)));
            }
        });
        // The shards recorded slightly over 40 MB, which is 40 seconds of quota. One second has drained, and
        // one second is allowed without throttling. A shard that runs ahead may drain an empty balance, so a
        // few milliseconds of draining can be missing.
        let wait = rate.throttle_ms(LIMIT as f64, 1000);
        assert!((38_000..=39_040).contains(&wait), "{wait}");
    }

    proptest! {
        #[test]
        fn handles_arbitrary_values(steps in proptest::collection::vec((any::<u64>(), any::<u64>(), any::<f64>()), 0..20)) {
            for key in QuotaKey::ALL {
                let rate = Rate::new(key);
                for (amount, now, limit) in &steps {
                    rate.record(*amount, *now);
                    prop_assert!(i32::try_from(rate.throttle_ms(*limit, *now)).is_ok());
                    rate.unrecord(*amount);
                }
            }
        }
    }
}
