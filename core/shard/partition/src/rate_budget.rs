//! The rate limit for copying partitions, to other nodes or to and from the object store. Pure and lock-free.

use std::sync::atomic::{AtomicU64, Ordering};

/// A rate limit on bytes, shared by the shards of a node.
#[derive(Debug, Default)]
pub struct Budget {
    /// The time at which all bytes charged so far would have been transferred at the configured rate
    /// (monotonic µs).
    available_at_us: AtomicU64,
}

impl Budget {
    /// Returns whether more bytes may pass now.
    #[must_use]
    pub fn is_available(&self, now_ms: u64) -> bool {
        self.available_at_ms() <= now_ms
    }

    /// Returns when more bytes may pass.
    #[must_use]
    pub fn available_at_ms(&self) -> u64 {
        self.available_at_us.load(Ordering::Relaxed).div_ceil(1_000)
    }

    /// Charges `bytes` at `rate` bytes per second.
    pub fn charge(&self, bytes: u64, rate: u64, now_ms: u64) {
        let add_cost =
            |available_at_us: u64| available_at_us.max(now_ms * 1_000).saturating_add(cost_us(bytes, rate));
        self.update(add_cost);
    }

    /// Refunds `bytes` that were charged but not transferred.
    pub fn refund(&self, bytes: u64, rate: u64) {
        self.update(|available_at_us| available_at_us.saturating_sub(cost_us(bytes, rate)));
    }

    /// Clears the outstanding charges. Called when the rate changes, because they were computed with the old
    /// rate.
    pub fn reset(&self) {
        self.available_at_us.store(0, Ordering::Relaxed);
    }

    fn update(&self, change: impl Fn(u64) -> u64) {
        let changed = |available_at_us| Some(change(available_at_us));
        // The closure always returns `Some`, so this cannot fail.
        let _ = self.available_at_us.try_update(Ordering::Relaxed, Ordering::Relaxed, changed);
    }
}

/// Returns the time that `bytes` take at `rate`, in microseconds. A rate of 0 is treated as the smallest
/// possible rate; the wait ends when the rate is changed.
fn cost_us(bytes: u64, rate: u64) -> u64 {
    bytes.saturating_mul(1_000_000) / rate.max(1)
}
