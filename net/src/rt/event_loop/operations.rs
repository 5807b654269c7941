//! Tracks the operations in flight, and the completions that no task has taken yet. Pure.
//!
//! Each operation has exactly one completion, which any number of signals may precede. An operation's number is reused only
//! after that completion.

use std::ffi::CString;
use std::fs::File;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use slab::Slab;

use super::ready::Direction;

/// An I/O operation. It is kept until it completes, along with all memory that the kernel uses for it.
#[derive(Clone, Debug)]
pub(in crate::rt) enum IoOperation {
    /// Wait until a descriptor is ready, which may never happen.
    PollReadiness(RawFd, Direction),
    /// Open a file for O_DIRECT writes. The result is its descriptor.
    Open(CString),
    /// Write at a position. The result is the number of bytes written.
    Write(Arc<File>, Bytes, u64),
    /// Make a file's completed writes durable.
    Sync(Arc<File>),
    /// Write, then sync. The sync starts only once the write has completed in full.
    WriteThenSync(Arc<File>, Bytes, u64),
    /// Write with `RWF_DSYNC`. The result is the number of bytes written, which are durable.
    WriteDsync(Arc<File>, Bytes, u64),
}

#[derive(Debug)]
enum State {
    Submitted {
        operation: IoOperation,
        waker: Option<Waker>,
        is_signalled: bool,
    },
    /// The submitting task no longer waits for the result.
    Abandoned {
        _operation: IoOperation,
    },
    Completed(Completion),
}

/// The completion of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::rt) struct Completion {
    /// Whether the write failed or was short, so that the linked sync was not started.
    pub(super) is_write_result: bool,
    /// The result, or a negated errno.
    pub(super) result: i32,
}

/// Flag added to an operation number when the completion belongs only to the write of a write-then-sync.
pub(super) const WRITE_RESULT_FLAG: u64 = 1 << 62;

/// Flag added to an operation number when a poll reports a signal and stays active.
pub(super) const SIGNAL_FLAG: u64 = 1 << 61;

/// The state of an operation at the time it was abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AbandonOutcome {
    /// It had already completed.
    Completed,
    /// The operation is a poll of this descriptor. It may never complete and it keeps the descriptor open, so
    /// it must be cancelled.
    Polling(RawFd),
    /// It runs to completion.
    Running,
}

#[derive(Debug, Default)]
pub(super) struct Operations {
    open: Slab<State>,
}

impl Operations {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Registers an operation and returns its number.
    pub(super) fn open(&mut self, operation: IoOperation) -> usize {
        self.open.insert(State::Submitted { operation, waker: None, is_signalled: false })
    }

    /// Returns the operation with this number.
    pub(super) fn operation(&self, number: usize) -> &IoOperation {
        match &self.open[number] {
            State::Submitted { operation, .. } | State::Abandoned { _operation: operation } => operation,
            State::Completed(_) => unreachable!("the operation was only just registered"),
        }
    }

    /// Removes an operation that could not be submitted.
    pub(super) fn unregister(&mut self, number: usize) {
        self.open.remove(number);
    }

    /// Records a completion or a signal, and returns the waker of the task to wake. Unknown numbers belong to cancellation
    /// requests.
    pub(super) fn complete(&mut self, number: u64, result: i32) -> Option<Waker> {
        let (is_write_result, slot) =
            (number & WRITE_RESULT_FLAG != 0, number & !(WRITE_RESULT_FLAG | SIGNAL_FLAG));
        let slot = usize::try_from(slot).ok().filter(|slot| self.open.contains(*slot))?;
        if number & SIGNAL_FLAG != 0 {
            let State::Submitted { waker, is_signalled, .. } = &mut self.open[slot] else { return None };
            *is_signalled = true;
            return waker.take();
        }
        match std::mem::replace(
            &mut self.open[slot],
            State::Completed(Completion { is_write_result, result }),
        ) {
            State::Submitted { waker, .. } => waker,
            State::Abandoned { .. } | State::Completed(_) => {
                self.open.remove(slot);
                None
            }
        }
    }

    /// Takes the completion if it is available. Otherwise registers the waker of `context`, which is woken
    /// when the operation completes.
    pub(super) fn poll(&mut self, number: usize, context: &Context<'_>) -> Poll<Completion> {
        match &mut self.open[number] {
            State::Completed(completion) => {
                let completion = *completion;
                self.open.remove(number);
                Poll::Ready(completion)
            }
            State::Submitted { waker, .. } => {
                match waker {
                    Some(waker) => waker.clone_from(context.waker()),
                    None => *waker = Some(context.waker().clone()),
                }
                Poll::Pending
            }
            State::Abandoned { .. } => Poll::Pending,
        }
    }

    /// Returns whether an active poll has reported a signal since the last call.
    pub(super) fn take_signal(&mut self, number: usize) -> bool {
        match &mut self.open[number] {
            State::Submitted { is_signalled, .. } => std::mem::take(is_signalled),
            _ => false,
        }
    }

    /// Marks an operation as abandoned, because its task no longer waits for the result.
    pub(super) fn abandon(&mut self, number: usize) -> AbandonOutcome {
        let placeholder = State::Completed(Completion { is_write_result: false, result: 0 });
        match std::mem::replace(&mut self.open[number], placeholder) {
            State::Submitted { operation, .. } => {
                let abandoned_state = match operation {
                    IoOperation::PollReadiness(descriptor, _) => AbandonOutcome::Polling(descriptor),
                    _ => AbandonOutcome::Running,
                };
                self.open[number] = State::Abandoned { _operation: operation };
                abandoned_state
            }
            State::Completed(_) | State::Abandoned { .. } => {
                self.open.remove(number);
                AbandonOutcome::Completed
            }
        }
    }

    /// Leaks the operations that have not completed, so that their memory is never freed.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.open));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_completions_until_taken_and_buffers_until_completion() {
        let mut operations = Operations::default();
        let context = Context::from_waker(Waker::noop());
        let first = operations.open(IoOperation::PollReadiness(0, Direction::Read));
        assert_eq!(operations.poll(first, &context), Poll::Pending);
        assert!(operations.complete(first as u64, 7).is_some());
        assert_eq!(
            operations.poll(first, &context),
            Poll::Ready(Completion { is_write_result: false, result: 7 })
        );
        assert!(operations.is_empty());

        let bytes = Bytes::from(vec![1, 2, 3]);
        let path = CString::new("x").unwrap();
        let file = Arc::new(File::open("/proc/self/exe").unwrap());
        let write_op = operations.open(IoOperation::Write(file.clone(), bytes.clone(), 0));
        let (waiting_op, completed_op) = (
            operations.open(IoOperation::PollReadiness(0, Direction::Read)),
            operations.open(IoOperation::Open(path)),
        );
        assert!(operations.complete(completed_op as u64, 1).is_none());
        assert_eq!(operations.abandon(write_op), AbandonOutcome::Running);
        assert_eq!(operations.abandon(waiting_op), AbandonOutcome::Polling(0));
        assert_eq!(operations.abandon(completed_op), AbandonOutcome::Completed);
        assert!(
            !bytes.is_unique() && Arc::strong_count(&file) == 2,
            "the buffer and file must stay alive while the kernel may use them"
        );
        assert!(
            operations.complete(write_op as u64, 3).is_none()
                && operations.complete(waiting_op as u64, 0).is_none()
        );
        assert!(bytes.is_unique() && Arc::strong_count(&file) == 1 && operations.is_empty());
        assert!(operations.complete(u64::MAX, 0).is_none());

        let linked = operations.open(IoOperation::PollReadiness(0, Direction::Read));
        operations.complete(linked as u64 | WRITE_RESULT_FLAG, -5);
        assert_eq!(
            operations.poll(linked, &context),
            Poll::Ready(Completion { is_write_result: true, result: -5 })
        );
    }
}
