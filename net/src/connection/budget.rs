//! The memory budget for the requests of one shard: frames being received and requests in flight.
//!
//! Shared by the shard's connections. When the budget is exhausted, a connection stops reading, which applies
//! backpressure to its client. It resumes when a completed request frees memory.
//!
//! The limit is soft: a frame's buffer grows in steps, and one such step may exceed the limit. Also,
//! partially received frames could fill most of the budget, and then no request would complete and free
//! memory. In that case, one connection at a time may exceed the budget until its frame is complete. This
//! permission is called the overdraft. The shard therefore never holds more than one and a half times the limit, one frame and
//! one growth step.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::rt::event::Event;

#[derive(Debug)]
pub(super) struct RequestBudget {
    limit_bytes: usize,
    used_bytes: Cell<usize>,
    /// Bytes held by in-flight requests, which are freed when those requests complete.
    in_flight_bytes: Cell<usize>,
    /// When a slow request of any connection of the shard last completed (`window.rs`).
    pub(super) slow_request_ms: Cell<Option<u64>>,
    overcommitting_connection: Cell<Option<u64>>,
    waiters: RefCell<Vec<Rc<Event>>>,
}

impl RequestBudget {
    pub(super) fn new(limit_bytes: usize) -> Self {
        Self {
            limit_bytes,
            used_bytes: Cell::new(0),
            in_flight_bytes: Cell::new(0),
            slow_request_ms: Cell::new(None),
            overcommitting_connection: Cell::new(None),
            waiters: RefCell::default(),
        }
    }

    /// Whether `connection_id` may allocate more memory.
    pub(super) fn try_admit_read(&self, connection_id: u64, is_within_frame: bool) -> bool {
        if self.used_bytes.get() < self.limit_bytes
            || self.overcommitting_connection.get() == Some(connection_id)
        {
            return true;
        }
        // A few requests in flight may free nothing for a long time, such as a Fetch that waits for the frame being read.
        if self.in_flight_bytes.get() <= self.limit_bytes / 2
            && self.overcommitting_connection.get().is_none()
        {
            // Only a connection that is partway through a frame gets the overdraft. Between frames, a client
            // may stay idle for a long time, and no other connection could use the overdraft in the meantime.
            self.overcommitting_connection.set(is_within_frame.then_some(connection_id));
            return true;
        }
        false
    }

    /// Whether the budget is exhausted.
    pub(super) fn is_exhausted(&self) -> bool {
        self.used_bytes.get() >= self.limit_bytes
    }

    /// Notifies `event` when memory is freed.
    pub(super) fn add_waiter(&self, event: &Rc<Event>) {
        self.waiters.borrow_mut().push(event.clone());
    }

    /// Records that a connection's receive memory changed from `old_bytes` to `new_bytes` bytes.
    pub(super) fn resize(&self, old_bytes: usize, new_bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - old_bytes + new_bytes);
        if new_bytes < old_bytes {
            self.wake();
        }
    }

    /// Charges the budget for a request that starts, and ends the connection's overdraft.
    pub(super) fn charge_request(&self, connection_id: u64, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() + bytes);
        self.in_flight_bytes.set(self.in_flight_bytes.get() + bytes);
        self.end_overcommit(connection_id);
    }

    /// Releases the memory of a completed request.
    pub(super) fn release_request(&self, bytes: usize) {
        self.used_bytes.set(self.used_bytes.get() - bytes);
        self.in_flight_bytes.set(self.in_flight_bytes.get() - bytes);
        self.wake();
    }

    /// Ends the overdraft of `connection_id`, because its frame is complete or it has closed.
    pub(super) fn end_overcommit(&self, connection_id: u64) {
        if self.overcommitting_connection.get() == Some(connection_id) {
            self.overcommitting_connection.set(None);
            self.wake();
        }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.get()
    }

    fn wake(&self) {
        if self.waiters.borrow().is_empty() {
            return;
        }
        let waiting = std::mem::take(&mut *self.waiters.borrow_mut());
        for event in waiting {
            event.notify();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_for_in_flight_requests_but_one_partial_frame_may_overcommit() {
        let budget = RequestBudget::new(100);
        let event = Rc::new(Event::new());
        budget.charge_request(1, 100);
        assert!(!budget.try_admit_read(2, true));
        budget.add_waiter(&event);
        budget.release_request(100);
        assert!(event.take() && budget.try_admit_read(2, true));

        budget.resize(0, 60);
        budget.resize(0, 60);
        assert!(budget.is_exhausted());
        assert!(budget.try_admit_read(2, true), "the first connection to check may finish its frame");
        assert!(!budget.try_admit_read(3, true));
        budget.add_waiter(&event);
        budget.resize(60, 0);
        budget.charge_request(2, 60);
        assert!(event.take());
        assert!(!budget.try_admit_read(3, true), "a completed request will free memory");
        budget.release_request(60);
        assert_eq!(budget.used_bytes(), 60);
        assert!(budget.try_admit_read(3, true));
    }

    #[test]
    fn a_small_request_that_waits_does_not_keep_partial_frames_from_completing() {
        let budget = RequestBudget::new(100);
        budget.charge_request(1, 5);
        budget.resize(0, 100);
        assert!(budget.try_admit_read(2, true) && !budget.try_admit_read(3, true));
    }

    #[test]
    fn a_connection_between_two_frames_does_not_overcommit() {
        let budget = RequestBudget::new(100);
        budget.resize(0, 100);
        assert!(budget.try_admit_read(1, false) && budget.try_admit_read(2, true));
        assert!(!budget.try_admit_read(3, true) && !budget.try_admit_read(1, false));
    }
}
