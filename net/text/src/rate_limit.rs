//! Rate-limits a warning, so that a persistent condition does not fill the server log.
//!
//! Thread-safe. If several threads check at once, only one of them logs.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Minimum interval between two warnings.
const LOG_INTERVAL_MS: u64 = 10_000;

/// The rate limit for one warning.
#[derive(Debug, Default)]
pub struct LogRateLimit {
    /// Earliest time of the next warning, in monotonic milliseconds.
    next_ms: AtomicU64,
}

impl LogRateLimit {
    /// Whether to log the warning now. If this returns true, the caller is expected to log it.
    pub fn is_due(&self) -> bool {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        self.is_due_at(u64::try_from(START.elapsed().as_millis()).unwrap_or(0))
    }

    /// Like [`Self::is_due`], for code that is given the monotonic time. Use only one of the two on a value.
    pub fn is_due_at(&self, now_ms: u64) -> bool {
        let next_ms = self.next_ms.load(Ordering::Relaxed);
        let new_next_ms = now_ms + LOG_INTERVAL_MS;
        let try_advance = |next_ms, new_next_ms| {
            self.next_ms.compare_exchange(next_ms, new_next_ms, Ordering::Relaxed, Ordering::Relaxed)
        };
        now_ms >= next_ms && try_advance(next_ms, new_next_ms).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_the_first_warning_and_then_one_per_interval() {
        let rate_limit = LogRateLimit::default();
        let logged = (5..30_005).filter(|now_ms| rate_limit.is_due_at(*now_ms));
        assert_eq!(logged.collect::<Vec<u64>>(), [5, 10_005, 20_005]);
    }
}
