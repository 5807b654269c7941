//! What the kernel has been asked for and has not answered, and the answers that no task has taken. Pure.
//!
//! A number is given out again only after the kernel's answer, of which there is exactly one to each
//! question.

use std::ffi::CString;
use std::fs::File;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use slab::Slab;

use super::ready::Direction;

/// What the kernel is asked to do. It is kept, and with it all memory that the kernel uses, until there is an
/// answer.
#[derive(Clone, Debug)]
pub(in crate::rt) enum Question {
    /// To tell when a descriptor is ready, perhaps never.
    Ready(RawFd, Direction),
    /// To open a file for O_DIRECT writes. The answer is its descriptor.
    Open(CString),
    /// To write at a position. The answer is how many bytes were written.
    Write(Arc<File>, Bytes, u64),
    /// To make durable what was written to a file.
    Sync(Arc<File>),
    /// Both: the sync begins when the write has ended whole.
    WriteThenSync(Arc<File>, Bytes, u64),
    /// To write with `RWF_DSYNC`. The answer is how many bytes were written; these are durable.
    WriteDsync(Arc<File>, Bytes, u64),
}

#[derive(Debug)]
enum State {
    Asked {
        question: Question,
        waker: Option<Waker>,
    },
    /// The task that asked has gone.
    Abandoned {
        _question: Question,
    },
    Answered(Answer),
}

/// What the kernel has answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::rt) struct Answer {
    /// The write failed or fell short, and the sync that was to follow was not begun.
    pub(super) is_of_write: bool,
    /// The result, or the error's number below zero.
    pub(super) result: i32,
}

/// Added to the number of a question when the answer is that of its write alone.
pub(super) const OF_WRITE: u64 = 1 << 62;

/// How an operation was left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abandoned {
    /// It had been answered.
    Answered,
    /// It waits for this descriptor, perhaps for ever, and keeps it open: the kernel is to be told.
    Waits(RawFd),
    /// It runs to its end.
    Runs,
}

#[derive(Debug, Default)]
pub(super) struct Operations {
    open: Slab<State>,
}

impl Operations {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// The number of a new question.
    pub(super) fn open(&mut self, question: Question) -> usize {
        self.open.insert(State::Asked { question, waker: None })
    }

    /// What was asked under a number.
    pub(super) fn question(&self, number: usize) -> &Question {
        match &self.open[number] {
            State::Asked { question, .. } | State::Abandoned { _question: question } => question,
            State::Answered(_) => unreachable!("it was just asked"),
        }
    }

    /// It was not asked after all.
    pub(super) fn forget(&mut self, number: usize) {
        self.open.remove(number);
    }

    /// Records an answer and returns the waker of the task to wake. Unknown numbers belong to questions that
    /// were taken back.
    pub(super) fn complete(&mut self, number: u64, result: i32) -> Option<Waker> {
        let (is_of_write, place) = (number & OF_WRITE != 0, number & !OF_WRITE);
        let place = usize::try_from(place).ok().filter(|place| self.open.contains(*place))?;
        match std::mem::replace(&mut self.open[place], State::Answered(Answer { is_of_write, result })) {
            State::Asked { waker, .. } => waker,
            State::Abandoned { .. } | State::Answered(_) => {
                self.open.remove(place);
                None
            }
        }
    }

    /// The answer, once; until then the task of `context` is woken by it.
    pub(super) fn poll(&mut self, number: usize, context: &Context<'_>) -> Poll<Answer> {
        match &mut self.open[number] {
            State::Answered(answer) => {
                let answer = *answer;
                self.open.remove(number);
                Poll::Ready(answer)
            }
            State::Asked { waker, .. } => {
                match waker {
                    Some(waker) => waker.clone_from(context.waker()),
                    None => *waker = Some(context.waker().clone()),
                }
                Poll::Pending
            }
            State::Abandoned { .. } => Poll::Pending,
        }
    }

    /// The task that asked has gone.
    pub(super) fn abandon(&mut self, number: usize) -> Abandoned {
        let nothing = State::Answered(Answer { is_of_write: false, result: 0 });
        match std::mem::replace(&mut self.open[number], nothing) {
            State::Asked { question, .. } => {
                let how = match question {
                    Question::Ready(descriptor, _) => Abandoned::Waits(descriptor),
                    _ => Abandoned::Runs,
                };
                self.open[number] = State::Abandoned { _question: question };
                how
            }
            State::Answered(_) | State::Abandoned { .. } => {
                self.open.remove(number);
                Abandoned::Answered
            }
        }
    }

    /// Gives up the questions that the kernel has not answered: their memory is never freed.
    pub(super) fn leak(&mut self) {
        std::mem::forget(std::mem::take(&mut self.open));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_kept_until_taken_and_memory_until_answered() {
        let mut operations = Operations::default();
        let context = Context::from_waker(Waker::noop());
        let first = operations.open(Question::Ready(0, Direction::Read));
        assert_eq!(operations.poll(first, &context), Poll::Pending);
        assert!(operations.complete(first as u64, 7).is_some());
        assert_eq!(operations.poll(first, &context), Poll::Ready(Answer { is_of_write: false, result: 7 }));
        assert!(operations.is_empty());

        let bytes = Bytes::from(vec![1, 2, 3]);
        let path = CString::new("x").unwrap();
        let file = Arc::new(File::open("/proc/self/exe").unwrap());
        let writes = operations.open(Question::Write(file.clone(), bytes.clone(), 0));
        let (waits, answered) =
            (operations.open(Question::Ready(0, Direction::Read)), operations.open(Question::Open(path)));
        assert!(operations.complete(answered as u64, 1).is_none());
        assert_eq!(operations.abandon(writes), Abandoned::Runs);
        assert_eq!(operations.abandon(waits), Abandoned::Waits(0));
        assert_eq!(operations.abandon(answered), Abandoned::Answered);
        assert!(!bytes.is_unique() && Arc::strong_count(&file) == 2, "the kernel still reads from it");
        assert!(
            operations.complete(writes as u64, 3).is_none() && operations.complete(waits as u64, 0).is_none()
        );
        assert!(bytes.is_unique() && Arc::strong_count(&file) == 1 && operations.is_empty());
        assert!(operations.complete(u64::MAX, 0).is_none());

        let linked = operations.open(Question::Ready(0, Direction::Read));
        operations.complete(linked as u64 | OF_WRITE, -5);
        assert_eq!(operations.poll(linked, &context), Poll::Ready(Answer { is_of_write: true, result: -5 }));
    }
}
