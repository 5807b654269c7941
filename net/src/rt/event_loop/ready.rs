//! Waiting until a descriptor can be read or written.

use std::cell::RefCell;
use std::fmt;
use std::future::Future;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use super::SubmittedOperation;
use super::operations::IoOperation;

/// The kind of readiness to wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::rt) enum Direction {
    /// Data or end-of-file can be read.
    Read,
    /// Data can be written, or the peer has closed the connection.
    Write,
    /// An eventfd has been written again. Where the kernel allows it, one poll reports every write, so that a wake-up needs
    /// neither a new poll nor a read of the counter.
    Signal,
}

/// Waits for readiness of one descriptor in one direction, for one task at a time. The kernel's poll stays
/// active if the waiting future is dropped.
///
/// The kernel keeps the descriptor open while the poll is active, so drop this value together with the
/// descriptor.
pub(in crate::rt) struct Readiness {
    direction: Direction,
    submitted: RefCell<Option<SubmittedOperation>>,
}

impl Direction {
    /// Returns the event flags for poll(2).
    pub(super) fn events(self) -> u32 {
        let events = match self {
            Direction::Read | Direction::Signal => libc::POLLIN | libc::POLLRDHUP,
            Direction::Write => libc::POLLOUT,
        };
        u32::from(events.cast_unsigned())
    }
}

impl fmt::Debug for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Readiness({:?}, active: {})", self.direction, self.is_active())
    }
}

impl Readiness {
    pub(in crate::rt) fn new(direction: Direction) -> Self {
        Self { direction, submitted: RefCell::new(None) }
    }

    /// Completes once `descriptor` has been ready at some point since this method last completed. The poll
    /// checks the descriptor's current state when it is submitted, so earlier events are not missed. The
    /// descriptor may no longer be ready on return, so use non-blocking I/O.
    pub(in crate::rt) fn poll(&self, descriptor: BorrowedFd<'_>, context: &mut Context<'_>) -> Poll<()> {
        let mut pending_poll = self.submitted.borrow_mut();
        let submitted = match &mut *pending_poll {
            Some(submitted) => submitted,
            None => {
                match SubmittedOperation::submit(IoOperation::PollReadiness(
                    descriptor.as_raw_fd(),
                    self.direction,
                )) {
                    Ok(submitted) => pending_poll.insert(submitted),
                    // The error surfaces when the descriptor is used.
                    Err(_) => return Poll::Ready(()),
                }
            }
        };
        if self.direction == Direction::Signal && submitted.take_signal() {
            return Poll::Ready(());
        }
        if Pin::new(submitted).poll(context).is_pending() {
            return Poll::Pending;
        }
        // A poll error is an error of the descriptor, and surfaces when the descriptor is used.
        *pending_poll = None;
        Poll::Ready(())
    }

    /// Returns whether the kernel's poll is still active. If not, the next one completes at once while the descriptor is ready.
    pub(in crate::rt) fn is_active(&self) -> bool {
        self.submitted.borrow().is_some()
    }
}
