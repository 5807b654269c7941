//! The memory budget for the requests of one shard: frames being received and requests in flight.
//!
//! Shared by the shard's connections. When the budget is exhausted, a connection stops reading, which applies
//! backpressure to its client. It resumes when a completed request frees memory.
//!
//! The limit is soft: a frame's buffer grows in steps, and one such step may exceed the limit. Also,
//! partially received frames alone could exhaust the budget, and then no request would complete and free
//! memory. In that case, one connection at a time may exceed the budget until its frame is complete. This
//! permission is called the overdraft. The shard therefore never holds more than the limit plus one frame and
//! one growth step.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::rt::event::Event;

#[derive(Debug)]
pub(super) struct Budget {
    limit_bytes: usize,
    used_bytes: Cell<usize>,
    /// Bytes held by in-flight requests, which are freed when those requests complete.
    in_flight_bytes: Cell<usize>,
    overdraft: Cell<Option<u64>>,
    waiting: RefCell<Vec<Rc<Event>>>,
}

impl Budget {
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            used_bytes: Cell::new(0),
            in_flight_bytes: Cell::new(0),
            overdraft: Cell::new(None),
            waiting: RefCell::default(),
        }
    }

    /// Whether `connection` may allocate more memory.
    pub(super) fn may_read(&self, connection: u64, is_within_frame: bool) -> bool {
        if self.used_bytes.get() < self.limit_bytes || self.overdraft.get() == Some(connection) {
            return true;
        }
        if self.in_flight_bytes.get() == 0 && self.overdraft.get().is_none() {
            // Only a connection that is partway through a frame gets the overdraft. Between frames, a client
            // may stay idle for a long time, and no other connection could use the overdraft in the meantime.
            self.overdraft.set(is_within_frame.then_some(connection));
            return true;
        }
        false
    }

    /// Whether the budget is exhausted.
    pub(super) fn is_exhausted(&self) -> bool {
        self.used_bytes.get() >= self.limit_bytes
    }

    /// Notifies `event` when memory is freed.
    pub(super) fn wait(&self, event: &Rc<Event>) {
        self.waiting.borrow_mut().push(event.clone());
    }

    /// Records that a connection's receive memory changed from `before` to `now` bytes.
    pub(super) fn resize(&self, before: usize, now: usize) {
        self.used_bytes.set(self.used_bytes.get() - before + now);
        if now < before {
            self.wake();
        }
    }

    /// Charges the budget for a request that starts, and ends the connection's overdraft.
    pub(super) fn start(&self, connection: u64, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() + bytes);
        self.in_flight_bytes.set(self.in_flight_bytes.get() + bytes);
        self.end_overdraft(connection);
    }

    /// Releases the memory of a completed request.
    pub(super) fn finish(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - bytes);
        self.in_flight_bytes.set(self.in_flight_bytes.get() - bytes);
        self.wake();
    }

    /// Ends the overdraft of `connection`, because its frame is complete or it has closed.
    pub(super) fn end_overdraft(&self, connection: u64) {
        if self.overdraft.get() == Some(connection) {
            self.overdraft.set(None);
            self.wake();
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    fn wake(&self) {
        if self.waiting.borrow().is_empty() {
            return;
        }
        let waiting = std::mem::take(&mut *self.waiting.borrow_mut());
        for event in waiting {
            event.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_in_flight_requests_but_one_partial_frame_may_overdraw() {
        let budget = Budget::new(100);
        let event = Rc::new(Event::new());
        budget.start(1, 100);
        assert!(!budget.may_read(2, true));
        budget.wait(&event);
        budget.finish(100);
        assert!(event.take() && budget.may_read(2, true));

        budget.resize(0, 60);
        budget.resize(0, 60);
        assert!(budget.is_exhausted());
        assert!(budget.may_read(2, true), "the first connection to check may finish its frame");
        assert!(!budget.may_read(3, true));
        budget.wait(&event);
        budget.resize(60, 0);
        budget.start(2, 60);
        assert!(event.take());
        assert!(!budget.may_read(3, true), "a completed request will free memory");
        budget.finish(60);
        assert_eq!(budget.used_bytes(), 60);
        assert!(budget.may_read(3, true));
    }

    #[test]
    fn a_connection_between_two_frames_does_not_take_the_overdraft() {
        let budget = Budget::new(100);
        budget.resize(0, 100);
        assert!(budget.may_read(1, false) && budget.may_read(2, true));
        assert!(!budget.may_read(3, true) && !budget.may_read(1, false));
    }
}
