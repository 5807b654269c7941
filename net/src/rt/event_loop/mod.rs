//! The event loop that a shard runs on: a queue of tasks, timers, and one way to ask the kernel for
//! everything that it waits for.
//!
//! One a thread, made and used on that thread alone; nothing here is shared or locked. Other threads reach a
//! shard by its mailboxes and no other way: a waker that is used elsewhere ends the process.
//!
//! One pass runs the tasks that are ready, wakes what is due, and makes one system call, which hands
//! everything that was asked for to the kernel and sleeps only if no task is ready. Sockets are asked for
//! readiness only and are read and written by plain calls, so that the kernel never holds their buffers; the
//! write and the sync of a WAL turn are the ring's own.
//!
//! Reading order: [`tasks`], [`timers`], [`operations`] (what the kernel has been asked for), [`kernel`]
//! (asking it), [`ready`] (descriptors), [`file`].
//!
//! Invariants: no borrow is held while a task runs or is dropped; memory that the kernel was given stays
//! until it has answered; a loop that ends waits for those answers.

mod epoll;
pub(super) mod file;
mod kernel;
mod operations;
pub(super) mod ready;
mod tasks;
mod timers;
mod uring;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use super::clock;
use epoll::Epoll;
use kernel::{Kernel, Wait};
use operations::{Abandoned, Answer, Operations, Question};
pub(super) use tasks::Task;
use tasks::Tasks;
use timers::Timers;
use uring::Uring;

/// Tasks that run before the loop looks at the kernel again.
const TASKS_PER_PASS: usize = 64;
/// After so many passes with tasks ready, the loop calls the kernel all the same, to hand over questions that
/// are not urgent.
const PASSES_PER_CALL: u32 = 8;
/// Or after so long. Until then a socket that was read dry is not heard, and it may be the one on which the followers
/// answer their leader.
const NS_PER_CALL: u64 = 1_000_000;
/// How long a loop that ends waits for an answer of the kernel before it looks again, and how often.
const LAST_ANSWERS_WAIT: Duration = Duration::from_millis(100);
const LAST_ANSWERS_LOOKS: usize = 100;

/// The loop of one thread.
pub(super) struct EventLoop {
    tasks: Tasks,
    timers: RefCell<Timers>,
    operations: RefCell<Operations>,
    kernel: RefCell<Kernel>,
    /// Completions of one pass, kept for their memory.
    completed: Cell<Vec<(u64, i32)>>,
    /// The disk was asked for something since the last call of the kernel.
    is_urgent: Cell<bool>,
    /// Passes since that call, and when it returned.
    passes: Cell<u32>,
    called_ns: Cell<u64>,
    worst_late_ns: Cell<u64>,
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<EventLoop>>> = const { RefCell::new(None) };
}

/// Runs `act` on the loop of this thread, if there is one.
fn with_current<R>(act: impl FnOnce(&EventLoop) -> R) -> Option<R> {
    CURRENT.with_borrow(|current| current.as_deref().map(act))
}

/// Whether this thread runs an event loop.
pub(super) fn is_current() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

/// Whether the loop of this thread waits by epoll; none if it runs none.
pub(super) fn is_on_epoll() -> Option<bool> {
    with_current(|event_loop| matches!(*event_loop.kernel.borrow(), Kernel::Epoll(_)))
}

/// The latest that a timer of this thread has fired, in nanoseconds past its time.
pub(super) fn worst_late_ns() -> Option<u64> {
    with_current(|event_loop| event_loop.worst_late_ns.get())
}

/// What a thread needs to run a loop, made beforehand so that a failure can be reported.
pub(super) struct Prepared(Kernel);

/// Makes a ring for so many questions at once.
pub(super) fn prepare_uring(depth: usize) -> io::Result<Prepared> {
    Ok(Prepared(Kernel::Uring(Uring::new(depth)?)))
}

/// Makes an epoll instance and a thread for the disk.
pub(super) fn prepare_epoll() -> io::Result<Prepared> {
    Ok(Prepared(Kernel::Epoll(Epoll::new()?)))
}

impl Prepared {
    /// Runs the future that `body` makes, and what it spawns, until that future ends; what is left of the
    /// others is dropped.
    pub(super) fn run<F: Future<Output = ()> + 'static>(self, body: impl FnOnce() -> F) {
        let event_loop = Rc::new(EventLoop {
            tasks: Tasks::default(),
            timers: RefCell::default(),
            operations: RefCell::default(),
            kernel: RefCell::new(self.0),
            completed: Cell::default(),
            is_urgent: Cell::new(false),
            passes: Cell::new(0),
            called_ns: Cell::new(0),
            worst_late_ns: Cell::new(0),
        });
        CURRENT.set(Some(event_loop.clone()));
        let ended = Rc::new(Cell::new(false));
        let end = ended.clone();
        let future = body();
        spawn(async move {
            future.await;
            end.set(true);
        })
        .detach();
        while !ended.get() {
            event_loop.look();
            event_loop.tasks.run(TASKS_PER_PASS);
        }
        event_loop.tasks.drop_all();
        event_loop.await_last_answers();
        CURRENT.set(None);
    }
}

/// Starts a task. It runs at once up to its first wait.
pub(super) fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
    with_current(|event_loop| event_loop.tasks.spawn(future)).expect("a task is started on a shard")
}

/// Puts a task into the queue of its loop.
fn schedule(runnable: async_task::Runnable) {
    let mut runnable = Some(runnable);
    with_current(|event_loop| event_loop.tasks.push(runnable.take()));
    // Dropping the task here would be as wrong as running it.
    assert!(runnable.is_none(), "a shard's waker was used on another thread: only mailboxes may be");
}

impl EventLoop {
    /// Wakes the tasks whose time has come or whose question has been answered; waits for one if none is
    /// ready.
    fn look(&self) {
        let now_ns = clock::monotonic_ns();
        let until_next = self.wake_due(now_ns);
        self.passes.set(self.passes.get() + 1);
        let is_due = self.passes.get() >= PASSES_PER_CALL || now_ns - self.called_ns.get() >= NS_PER_CALL;
        let wait = match self.tasks.is_idle() {
            true => Wait::AtMost(until_next),
            false if self.is_urgent.get() || is_due => Wait::Not,
            false => Wait::NotEvenAsk,
        };
        self.enter(wait);
    }

    /// Wakes the timers that are due; returns the time until the next one.
    fn wake_due(&self, now_ns: u64) -> Option<Duration> {
        loop {
            // Given back before the waker is called.
            let due = self.timers.borrow_mut().take_due(now_ns);
            let Some((at_ns, waker)) = due else { break };
            self.worst_late_ns.set(self.worst_late_ns.get().max(now_ns - at_ns));
            waker.wake();
        }
        let next_ns = self.timers.borrow().next_ns()?;
        Some(Duration::from_nanos(next_ns.saturating_sub(now_ns)))
    }

    /// Hands over what was asked for, waits if it may, takes what has been answered.
    fn enter(&self, wait: Wait) {
        let mut completed = self.completed.take();
        let entered = self.kernel.borrow_mut().enter(wait, &mut completed);
        // Only a broken ring fails here, and then no socket and no file could ever answer.
        entered.expect("the kernel answers a shard");
        if !matches!(wait, Wait::NotEvenAsk) {
            self.is_urgent.set(false);
            self.passes.set(0);
            self.called_ns.set(clock::monotonic_ns());
        }
        for (number, result) in completed.drain(..) {
            let waker = self.operations.borrow_mut().complete(number, result);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
        self.completed.set(completed);
    }

    /// Waits for the last answers: the kernel must not write to freed memory, nor read from it.
    fn await_last_answers(&self) {
        for _ in 0..LAST_ANSWERS_LOOKS {
            if self.operations.borrow().is_empty() {
                return;
            }
            self.enter(Wait::AtMost(Some(LAST_ANSWERS_WAIT)));
        }
        self.operations.borrow_mut().leak();
    }

    fn ask(&self, question: Question) -> io::Result<usize> {
        let is_urgent = !matches!(question, Question::Ready(..));
        let mut operations = self.operations.borrow_mut();
        let number = operations.open(question);
        if let Err(error) = self.kernel.borrow_mut().ask(number, operations.question(number)) {
            operations.forget(number);
            return Err(error);
        }
        self.is_urgent.set(self.is_urgent.get() || is_urgent);
        Ok(number)
    }
}

/// Something that the kernel has been asked for.
///
/// Dropped early, a question that only waits is taken back; any other runs to its end and keeps its memory
/// until then.
pub(super) struct Submitted {
    number: usize,
    done: bool,
}

impl Submitted {
    /// Asks the kernel, with the next system call at the latest.
    fn ask(question: Question) -> io::Result<Self> {
        let number = with_current(|event_loop| event_loop.ask(question));
        Ok(Self { number: number.expect("a shard asks the kernel")?, done: false })
    }
}

impl Future for Submitted {
    type Output = Answer;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Answer> {
        assert!(!self.done, "polled after its end");
        let number = self.number;
        let result = with_current(|event_loop| event_loop.operations.borrow_mut().poll(number, context));
        let result = result.unwrap_or(Poll::Pending);
        self.done = result.is_ready();
        result
    }
}

impl Drop for Submitted {
    fn drop(&mut self) {
        if self.done {
            return;
        }
        with_current(|event_loop| {
            let abandoned = event_loop.operations.borrow_mut().abandon(self.number);
            if let Abandoned::Waits(descriptor) = abandoned {
                event_loop.kernel.borrow_mut().take_back(self.number, descriptor);
            }
        });
    }
}

/// Completes at a time, and not before.
pub(super) struct Sleep {
    at_ns: u64,
    number: Option<u64>,
}

/// Completes after `pause`.
pub(super) fn sleep(pause: Duration) -> Sleep {
    let pause_ns = u64::try_from(pause.as_nanos()).unwrap_or(u64::MAX);
    Sleep { at_ns: clock::monotonic_ns().saturating_add(pause_ns), number: None }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let at_ns = self.at_ns;
        let waits = with_current(|event_loop| {
            let mut timers = event_loop.timers.borrow_mut();
            match self.number {
                Some(number) => timers.renew(at_ns, number, context.waker()),
                None if at_ns <= clock::monotonic_ns() => false,
                None => {
                    self.number = Some(timers.set(at_ns, context.waker().clone()));
                    true
                }
            }
        });
        if waits.expect("a shard's task sleeps") {
            return Poll::Pending;
        }
        self.number = None;
        Poll::Ready(())
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            with_current(|event_loop| event_loop.timers.borrow_mut().unset(self.at_ns, number));
        }
    }
}

#[cfg(test)]
mod tests;
