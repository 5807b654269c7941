//! Limits how often a warning is logged: one about a lasting condition would otherwise fill the log.
//!
//! Any thread may ask; of several that ask at once, one is told to log.

use std::sync::atomic::{AtomicU64, Ordering};

use super::clock;

/// Pause after a warning.
const SILENCE_MS: u64 = 10_000;

/// The time of the last warning.
#[derive(Debug, Default)]
pub struct Seldom {
    /// Not before this time again, monotonic ms.
    next_ms: AtomicU64,
}

impl Seldom {
    /// Whether to log the warning now. A caller that gets true logs it.
    pub fn is_due(&self) -> bool {
        self.is_due_at(clock::monotonic_ms())
    }

    /// As [`Self::is_due`], for code that is given the monotonic time.
    pub fn is_due_at(&self, now_ms: u64) -> bool {
        let next_ms = self.next_ms.load(Ordering::Relaxed);
        let later_ms = now_ms + SILENCE_MS;
        let spoken = |next_ms, later_ms| {
            self.next_ms.compare_exchange(next_ms, later_ms, Ordering::Relaxed, Ordering::Relaxed)
        };
        now_ms >= next_ms && spoken(next_ms, later_ms).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_speaks_at_once_and_then_seldom() {
        let seldom = Seldom::default();
        let spoken = (5..30_005).filter(|now_ms| seldom.is_due_at(*now_ms));
        assert_eq!(spoken.collect::<Vec<u64>>(), [5, 10_005, 20_005]);
    }
}
