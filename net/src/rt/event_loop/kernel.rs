//! The kernel interface: io_uring, or epoll where io_uring is forbidden, as in most containers.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use super::epoll::Epoll;
use super::operations::IoOperation;
use super::uring::Uring;

/// Whether to wait for a completion.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wait {
    /// Do not wait, because other work is ready. Pending operations are still submitted.
    NonBlocking,
    /// Do not wait and make no system call. Only take the completions that are already available.
    NoSyscall,
    /// Wait for a completion, with an optional timeout.
    Blocking(Option<Duration>),
}

pub(in crate::rt) enum IoBackend {
    Uring(Uring),
    Epoll(Epoll),
}

impl IoBackend {
    /// Queues an operation, which is submitted by the next [`Self::enter`] at the latest. The caller must
    /// keep the operation alive until it completes.
    ///
    /// # Errors
    /// If the operation cannot be submitted in this form. Nothing has been started in that case.
    pub(super) fn enqueue(&mut self, number: usize, operation: &IoOperation) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.enqueue(number, operation),
            Self::Epoll(epoll) => epoll.enqueue(number, operation),
        }
    }

    /// Cancels a readiness poll, which then completes immediately.
    pub(super) fn cancel_poll(&mut self, number: usize, descriptor: RawFd) {
        match self {
            Self::Uring(uring) => uring.cancel_poll(number as u64),
            Self::Epoll(epoll) => epoll.cancel_poll(number, descriptor),
        }
    }

    /// Submits the queued operations, and appends the available completions to `completions` with their operation
    /// numbers.
    pub(super) fn enter(&mut self, wait: Wait, completions: &mut Vec<(u64, i32)>) -> io::Result<()> {
        match self {
            Self::Uring(uring) => uring.enter(wait, completions),
            Self::Epoll(epoll) => epoll.enter(wait, completions),
        }
    }
}
