//! The queue of runnable tasks, and the registry of live tasks that is used to drop them all on exit.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use async_task::Runnable;
use pin_project_lite::pin_project;
use slab::Slab;

use super::{schedule, with_current};

/// Maximum number of rounds of dropping tasks. Dropping one task may spawn others.
const DROP_ROUNDS: usize = 16;

/// A running task. Dropping it cancels the task.
pub(in crate::rt) type Task = async_task::Task<()>;

#[derive(Default)]
pub(super) struct Tasks {
    ready: RefCell<VecDeque<Runnable>>,
    /// One waker for each live task.
    live_task_wakers: RefCell<Slab<Waker>>,
}

impl Tasks {
    /// Starts a task and runs it until it first waits.
    pub(super) fn spawn(&self, future: impl Future<Output = ()> + 'static) -> Task {
        let slot = self.live_task_wakers.borrow().vacant_key();
        let future = Registered { future, registration: Registration(slot) };
        let (runnable, task) = async_task::spawn_local(future, schedule);
        self.live_task_wakers.borrow_mut().insert(runnable.waker());
        runnable.run();
        task
    }

    /// Puts a task at the end of the queue.
    pub(super) fn push(&self, runnable: Option<Runnable>) {
        self.ready.borrow_mut().extend(runnable);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.ready.borrow().is_empty()
    }

    /// Runs up to `max_tasks` of the tasks that are currently ready. A task that yields runs again in a later
    /// iteration.
    pub(super) fn run(&self, max_tasks: usize) {
        let count = self.ready.borrow().len().min(max_tasks);
        for _ in 0..count {
            let next = self.ready.borrow_mut().pop_front();
            let Some(runnable) = next else { return };
            runnable.run();
        }
    }

    /// Drops every task, including those spawned while others are dropped.
    pub(super) fn drop_all(&self) {
        for _ in 0..DROP_ROUNDS {
            let wakers: Vec<Waker> =
                self.live_task_wakers.borrow().iter().map(|(_, waker)| waker.clone()).collect();
            wakers.into_iter().for_each(Waker::wake);
            let mut next = self.ready.borrow_mut().pop_front();
            while next.take().is_some() {
                next = self.ready.borrow_mut().pop_front();
            }
            if self.live_task_wakers.borrow().is_empty() {
                return;
            }
        }
    }
}

/// Removes a task from the live tasks when its future is dropped.
struct Registration(usize);

impl Drop for Registration {
    fn drop(&mut self) {
        with_current(|event_loop| event_loop.tasks.live_task_wakers.borrow_mut().try_remove(self.0));
    }
}

pin_project! {
    struct Registered<F> {
        #[pin]
        future: F,
        registration: Registration,
    }
}

impl<F: Future> Future for Registered<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        self.project().future.poll(context)
    }
}
