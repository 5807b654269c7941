//! Wakers ordered by deadline. Pure; times are monotonic nanoseconds.

use std::collections::BTreeMap;
use std::task::Waker;

/// The timers of one loop. Timers with the same deadline fire in the order in which they were set.
#[derive(Default)]
pub(super) struct Timers {
    wakers: BTreeMap<(u64, u64), Waker>,
    last_number: u64,
}

impl Timers {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.wakers.is_empty()
    }

    /// Sets a timer and returns its number. The deadline and the number together identify the timer.
    pub(super) fn set(&mut self, deadline_ns: u64, waker: Waker) -> u64 {
        self.last_number += 1;
        self.wakers.insert((deadline_ns, self.last_number), waker);
        self.last_number
    }

    /// Replaces a timer's waker. Returns false if the timer has already fired.
    pub(super) fn update_waker(&mut self, deadline_ns: u64, number: u64, waker: &Waker) -> bool {
        let Some(stored_waker) = self.wakers.get_mut(&(deadline_ns, number)) else {
            return false;
        };
        stored_waker.clone_from(waker);
        true
    }

    /// Cancels a timer if it has not fired.
    pub(super) fn cancel(&mut self, deadline_ns: u64, number: u64) {
        self.wakers.remove(&(deadline_ns, number));
    }

    /// Takes the earliest timer that is due, with its deadline.
    pub(super) fn take_due(&mut self, now_ns: u64) -> Option<(u64, Waker)> {
        let first = self.wakers.first_entry()?;
        let (deadline_ns, _) = *first.key();
        (deadline_ns <= now_ns).then(|| (deadline_ns, first.remove()))
    }

    /// Returns the next deadline.
    pub(super) fn next_deadline_ns(&self) -> Option<u64> {
        self.wakers.first_key_value().map(|((deadline_ns, _), _)| *deadline_ns)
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
        assert_eq!(timers.next_deadline_ns(), Some(10));
        assert!(timers.take_due(9).is_none());
        assert!(timers.update_waker(10, same, waker) && !timers.update_waker(11, same, waker));
        assert_eq!(timers.take_due(20).map(|(deadline_ns, _)| deadline_ns), Some(10));
        assert!(
            !timers.update_waker(10, early, waker),
            "of two timers with the same deadline, the one set first fires first"
        );
        timers.cancel(10, same);
        timers.cancel(10, early);
        assert!(timers.take_due(20).is_none());
        assert!(!timers.is_empty());
        assert_eq!(timers.take_due(30).map(|(deadline_ns, _)| deadline_ns), Some(30));
        assert!(timers.is_empty() && !timers.update_waker(30, late, waker));
    }
}
