//! The event loop that a shard runs on: a task queue, timers, and a single interface to the kernel for all
//! I/O that the shard waits for.
//!
//! There is one loop per thread, created and used only on that thread, so nothing here is shared or locked.
//! Other threads reach a shard only through its mailboxes. Using a waker on another thread aborts the
//! process.
//!
//! One loop iteration runs the ready tasks, wakes the timers that are due, and makes one system call. That
//! call submits all pending operations, and sleeps only if no task is ready. For sockets, the loop only waits
//! for readiness. They are read and written with ordinary system calls, so that the kernel never holds on to
//! their buffers. WAL writes and their syncs go through the io_uring. Each `IoOperation` ends with one
//! `Completion`.
//!
//! Reading order: [`tasks`], [`timers`], [`operations`] (operations in flight), [`kernel`] (submission),
//! [`ready`] (descriptor readiness), [`mod@file`].
//!
//! Invariants:
//! - No borrow is held while a task runs or is dropped.
//! - Memory passed to the kernel stays allocated until the operation completes.
//! - Before a loop exits, it waits for its outstanding operations to complete.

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
use kernel::{IoBackend, Wait};
use operations::{AbandonOutcome, Completion, IoOperation, Operations};
pub(super) use tasks::Task;
use tasks::Tasks;
use timers::Timers;
use uring::Uring;

/// Maximum number of tasks that run before the loop checks for I/O again.
const TASKS_PER_ITERATION: usize = 64;
/// While tasks are ready, the loop may skip its system call. It still makes the call after this many
/// iterations, to submit non-urgent operations.
const ITERATIONS_PER_SYSCALL: u32 = 8;
/// Maximum time for which a busy loop skips its system call. Until the next call, the loop does not notice
/// new data on a drained socket, and that data may be the followers' replies to their leader.
const NS_PER_SYSCALL: u64 = 1_000_000;
/// The part of a blocking system call that may have been work instead of sleep.
const SYSCALL_WORK_NS: u64 = 50_000;
/// Timeout of each wait for outstanding completions when the loop exits, and the maximum number of such
/// waits.
const EXIT_WAIT: Duration = Duration::from_millis(100);
const EXIT_WAITS_MAX: usize = 100;

/// The loop of one thread.
pub(super) struct EventLoop {
    tasks: Tasks,
    timers: RefCell<Timers>,
    operations: RefCell<Operations>,
    backend: RefCell<IoBackend>,
    /// Buffer for the completions of one iteration, reused to avoid allocation.
    completed: Cell<Vec<(u64, i32)>>,
    /// Whether a disk operation was queued since the last system call.
    has_queued_disk_io: Cell<bool>,
    /// Number of iterations since the last system call, and the time at which that call returned.
    iterations_since_syscall: Cell<u32>,
    last_syscall_ns: Cell<u64>,
    max_timer_delay_ns: Cell<u64>,
    slept_ns: Cell<u64>,
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<EventLoop>>> = const { RefCell::new(None) };
}

/// Runs `action` on the loop of this thread, if there is one.
fn with_current<R>(action: impl FnOnce(&EventLoop) -> R) -> Option<R> {
    CURRENT.with_borrow(|current| current.as_deref().map(action))
}

/// Whether this thread runs an event loop.
pub(super) fn is_current() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

/// Whether this thread's loop uses epoll, or `None` if the thread has no loop.
pub(super) fn is_on_epoll() -> Option<bool> {
    with_current(|event_loop| matches!(*event_loop.backend.borrow(), IoBackend::Epoll(_)))
}

/// Returns the maximum delay with which a timer of this thread has fired, in nanoseconds.
pub(super) fn max_timer_delay_ns() -> Option<u64> {
    with_current(|event_loop| event_loop.max_timer_delay_ns.get())
}

/// Returns how long this thread's loop has slept so far, at least.
pub(super) fn slept_ns() -> Option<u64> {
    with_current(|event_loop| event_loop.slept_ns.get())
}

/// The resources for a thread's loop, created in advance so that a failure can be reported.
pub(super) struct PreparedLoop(IoBackend);

/// Creates an io_uring with `depth` submission queue entries.
pub(super) fn prepare_uring(depth: usize) -> io::Result<PreparedLoop> {
    Ok(PreparedLoop(IoBackend::Uring(Uring::new(depth)?)))
}

/// Creates an epoll instance and a thread for disk I/O.
pub(super) fn prepare_epoll() -> io::Result<PreparedLoop> {
    Ok(PreparedLoop(IoBackend::Epoll(Epoll::new()?)))
}

impl PreparedLoop {
    /// Runs the future that `body` returns, along with any tasks that are spawned, until that future
    /// completes. The remaining tasks are then dropped.
    pub(super) fn run<F: Future<Output = ()> + 'static>(self, body: impl FnOnce() -> F) {
        let event_loop = Rc::new(EventLoop {
            tasks: Tasks::default(),
            timers: RefCell::default(),
            operations: RefCell::default(),
            backend: RefCell::new(self.0),
            completed: Cell::default(),
            has_queued_disk_io: Cell::new(false),
            iterations_since_syscall: Cell::new(0),
            last_syscall_ns: Cell::new(0),
            max_timer_delay_ns: Cell::new(0),
            slept_ns: Cell::new(0),
        });
        CURRENT.set(Some(event_loop.clone()));
        let is_finished = Rc::new(Cell::new(false));
        let finished_flag = is_finished.clone();
        let future = body();
        spawn(async move {
            future.await;
            finished_flag.set(true);
        })
        .detach();
        while !is_finished.get() {
            event_loop.poll_events();
            event_loop.tasks.run(TASKS_PER_ITERATION);
        }
        event_loop.tasks.drop_all();
        event_loop.await_outstanding_completions();
        CURRENT.set(None);
    }
}

/// Starts a task, which runs immediately until it first waits.
pub(super) fn spawn(future: impl Future<Output = ()> + 'static) -> Task {
    with_current(|event_loop| event_loop.tasks.spawn(future)).expect("tasks must be spawned on a shard")
}

/// Puts a task into the queue of its loop.
fn schedule(runnable: async_task::Runnable) {
    let mut runnable = Some(runnable);
    with_current(|event_loop| event_loop.tasks.push(runnable.take()));
    // On another thread, the task can neither be run nor safely dropped.
    assert!(
        runnable.is_none(),
        "a shard's waker was used on another thread: other threads must use a mailbox"
    );
}

impl EventLoop {
    /// Wakes the tasks whose timers are due or whose operations have completed. Blocks if no task is ready.
    fn poll_events(&self) {
        let now_ns = clock::monotonic_ns();
        let until_next_timer = self.wake_due_timers(now_ns);
        self.iterations_since_syscall.set(self.iterations_since_syscall.get() + 1);
        let is_syscall_due = self.iterations_since_syscall.get() >= ITERATIONS_PER_SYSCALL
            || now_ns - self.last_syscall_ns.get() >= NS_PER_SYSCALL;
        let wait = match self.tasks.is_idle() {
            true => Wait::Blocking(until_next_timer),
            false if self.has_queued_disk_io.get() || is_syscall_due => Wait::NonBlocking,
            false => Wait::NoSyscall,
        };
        self.enter(wait);
        if matches!(wait, Wait::Blocking(_)) {
            let slept_ns = (self.last_syscall_ns.get() - now_ns).saturating_sub(SYSCALL_WORK_NS);
            self.slept_ns.set(self.slept_ns.get() + slept_ns);
        }
    }

    /// Wakes the timers that are due; returns the time until the next one.
    fn wake_due_timers(&self, now_ns: u64) -> Option<Duration> {
        loop {
            // The borrow is released before the waker is called.
            let due = self.timers.borrow_mut().take_due(now_ns);
            let Some((deadline_ns, waker)) = due else { break };
            self.max_timer_delay_ns.set(self.max_timer_delay_ns.get().max(now_ns - deadline_ns));
            waker.wake();
        }
        let next_ns = self.timers.borrow().next_deadline_ns()?;
        Some(Duration::from_nanos(next_ns.saturating_sub(now_ns)))
    }

    /// Submits the pending operations, waits if `wait` allows it, and processes the completions.
    fn enter(&self, wait: Wait) {
        let mut completed = self.completed.take();
        let enter_result = self.backend.borrow_mut().enter(wait, &mut completed);
        // This fails only if the ring is broken, in which case no socket or file operation could ever
        // complete.
        enter_result.expect("the shard's io_uring or epoll call failed");
        if !matches!(wait, Wait::NoSyscall) {
            self.has_queued_disk_io.set(false);
            self.iterations_since_syscall.set(0);
            self.last_syscall_ns.set(clock::monotonic_ns());
        }
        for (number, result) in completed.drain(..) {
            let waker = self.operations.borrow_mut().complete(number, result);
            if let Some(waker) = waker {
                waker.wake();
            }
        }
        self.completed.set(completed);
    }

    /// Waits for the outstanding completions, so that the kernel does not access freed memory.
    fn await_outstanding_completions(&self) {
        for _ in 0..EXIT_WAITS_MAX {
            if self.operations.borrow().is_empty() {
                return;
            }
            self.enter(Wait::Blocking(Some(EXIT_WAIT)));
        }
        self.operations.borrow_mut().leak();
    }

    fn submit(&self, operation: IoOperation) -> io::Result<usize> {
        let is_disk_io = !matches!(operation, IoOperation::PollReadiness(..));
        let mut operations = self.operations.borrow_mut();
        let number = operations.open(operation);
        if let Err(error) = self.backend.borrow_mut().enqueue(number, operations.operation(number)) {
            operations.unregister(number);
            return Err(error);
        }
        self.has_queued_disk_io.set(self.has_queued_disk_io.get() || is_disk_io);
        Ok(number)
    }
}

/// An operation that has been submitted to the kernel.
///
/// If it is dropped early, a readiness poll is cancelled. Any other operation runs to completion and keeps
/// its memory until then.
pub(super) struct SubmittedOperation {
    number: usize,
    is_done: bool,
}

impl SubmittedOperation {
    /// Queues an operation, which is submitted with the next system call at the latest.
    fn submit(operation: IoOperation) -> io::Result<Self> {
        let number = with_current(|event_loop| event_loop.submit(operation));
        Ok(Self { number: number.expect("I/O must be submitted on a shard")?, is_done: false })
    }

    fn take_signal(&self) -> bool {
        with_current(|event_loop| event_loop.operations.borrow_mut().take_signal(self.number)) == Some(true)
    }
}

impl Future for SubmittedOperation {
    type Output = Completion;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Completion> {
        assert!(!self.is_done, "polled after completion");
        let number = self.number;
        let result = with_current(|event_loop| event_loop.operations.borrow_mut().poll(number, context));
        let result = result.unwrap_or(Poll::Pending);
        self.is_done = result.is_ready();
        result
    }
}

impl Drop for SubmittedOperation {
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        with_current(|event_loop| {
            let abandoned = event_loop.operations.borrow_mut().abandon(self.number);
            if let AbandonOutcome::Polling(descriptor) = abandoned {
                event_loop.backend.borrow_mut().cancel_poll(self.number, descriptor);
            }
        });
    }
}

/// A future that completes at a deadline, never earlier.
pub(super) struct Sleep {
    deadline_ns: u64,
    timer_number: Option<u64>,
}

/// Completes after `duration`.
pub(super) fn sleep(duration: Duration) -> Sleep {
    let duration_ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    Sleep { deadline_ns: clock::monotonic_ns().saturating_add(duration_ns), timer_number: None }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let deadline_ns = self.deadline_ns;
        let is_pending = with_current(|event_loop| {
            let mut timers = event_loop.timers.borrow_mut();
            match self.timer_number {
                Some(number) => timers.update_waker(deadline_ns, number, context.waker()),
                None if deadline_ns <= clock::monotonic_ns() => false,
                None => {
                    self.timer_number = Some(timers.set(deadline_ns, context.waker().clone()));
                    true
                }
            }
        });
        if is_pending.expect("sleep must be called on a shard") {
            return Poll::Pending;
        }
        self.timer_number = None;
        Poll::Ready(())
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(number) = self.timer_number {
            with_current(|event_loop| event_loop.timers.borrow_mut().cancel(self.deadline_ns, number));
        }
    }
}

#[cfg(test)]
mod tests;
