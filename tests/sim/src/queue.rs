//! An event queue ordered by virtual time. Pure.
//!
//! Events with the same time are returned in insertion order, so that the seed alone determines a run.

use std::collections::BTreeMap;

/// Scheduled events and the virtual clock.
#[derive(Debug)]
pub struct Queue<T> {
    entries: BTreeMap<(u64, u64), T>,
    now_us: u64,
    next_sequence: u64,
}

impl<T> Queue<T> {
    /// Creates an empty queue at time 0.
    #[must_use]
    pub fn new() -> Self {
        Self { entries: BTreeMap::new(), now_us: 0, next_sequence: 0 }
    }

    /// Returns the current time, in microseconds since the start of the run.
    #[must_use]
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Schedules an event at `time_us`, or now if that is in the past. Returns the scheduled time.
    pub fn schedule_at(&mut self, time_us: u64, event: T) -> u64 {
        self.next_sequence += 1;
        let time_us = time_us.max(self.now_us);
        self.entries.insert((time_us, self.next_sequence), event);
        time_us
    }

    /// Schedules an event `delay_us` microseconds from now.
    pub fn schedule_after(&mut self, delay_us: u64, event: T) -> u64 {
        self.schedule_at(self.now_us + delay_us, event)
    }

    /// Removes and returns the next event, if any. Advances the clock to the event's time, unless that is in
    /// the past.
    pub fn pop(&mut self) -> Option<T> {
        let ((time_us, _), event) = self.entries.pop_first()?;
        self.now_us = self.now_us.max(time_us);
        Some(event)
    }

    /// Returns the time of the next event.
    #[must_use]
    pub fn next_event_us(&self) -> Option<u64> {
        self.entries.keys().next().map(|(time_us, _)| *time_us)
    }

    /// Advances the clock. It never moves backwards.
    pub fn set_now(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(now_us);
    }

    /// Removes all events.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self::new()
    }
}
