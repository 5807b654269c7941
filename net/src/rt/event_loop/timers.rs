//! Wakers ordered by deadline. Pure; times are monotonic nanoseconds.

use std::collections::BTreeMap;
use std::task::Waker;

/// The timers of one loop. Timers with the same deadline fire in the order in which they were set.
#[derive(Default)]
pub(super) struct Timers {
    waiting: BTreeMap<(u64, u64), Waker>,
    last: u64,
}

impl Timers {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Sets a timer and returns its number. The deadline and the number together identify the timer.
    pub(super) fn set(&mut self, at_ns: u64, waker: Waker) -> u64 {
        self.last += 1;
        self.waiting.insert((at_ns, self.last), waker);
        self.last
    }

    /// Replaces a timer's waker. Returns false if the timer has already fired.
    pub(super) fn update_waker(&mut self, at_ns: u64, number: u64, waker: &Waker) -> bool {
        let Some(stored_waker) = self.waiting.get_mut(&(at_ns, number)) else {
            return false;
        };
        stored_waker.clone_from(waker);
        true
    }

    /// Cancels a timer if it has not fired.
    pub(super) fn cancel(&mut self, at_ns: u64, number: u64) {
        self.waiting.remove(&(at_ns, number));
    }

    /// Takes the earliest timer that is due, with its deadline.
    pub(super) fn take_due(&mut self, now_ns: u64) -> Option<(u64, Waker)> {
        let first = self.waiting.first_entry()?;
        let (at_ns, _) = *first.key();
        (at_ns <= now_ns).then(|| (at_ns, first.remove()))
    }

    /// Returns the next deadline.
    pub(super) fn next_ns(&self) -> Option<u64> {
        self.waiting.first_key_value().map(|((at_ns, _), _)| *at_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_once_in_order_and_can_be_cancelled() {
        let mut timers = Timers::default();
        let waker = Waker::noop();
        let (late, early, same) =
            (timers.set(30, waker.clone()), timers.set(10, waker.clone()), timers.set(10, waker.clone()));
        assert_eq!(timers.next_ns(), Some(10));
        assert!(timers.take_due(9).is_none());
        assert!(timers.update_waker(10, same, waker) && !timers.update_waker(11, same, waker));
        assert_eq!(timers.take_due(20).map(|(at_ns, _)| at_ns), Some(10));
        assert!(
            !timers.update_waker(10, early, waker),
            "of two timers with the same deadline, the one set first fires first"
        );
        timers.cancel(10, same);
        timers.cancel(10, early);
        assert!(timers.take_due(20).is_none());
        assert!(!timers.is_empty());
        assert_eq!(timers.take_due(30).map(|(at_ns, _)| at_ns), Some(30));
        assert!(timers.is_empty() && !timers.update_waker(30, late, waker));
    }
}
