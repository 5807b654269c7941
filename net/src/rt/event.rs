//! Wake-ups between tasks of one shard: an event, a queue and a one-shot value.
//!
//! All three are local to one shard, use no atomics and may be shared freely among its tasks. Each supports
//! at most one waiting task. A second waiter replaces the first, which is then never woken. Invariant: a
//! notification is never lost, because it is kept in a flag until a waiter takes it.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A flag that one task of the shard waits for and any task of the shard sets.
///
/// Several notifications before a wait count as one.
#[derive(Debug, Default)]
pub struct Event {
    notified: Cell<bool>,
    waiter: RefCell<Option<Waker>>,
}

impl Event {
    /// An event that has not been notified.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Wakes the waiting task, or the next one to wait.
    pub fn notify(&self) {
        if self.notified.replace(true) {
            return;
        }
        // Take the waker out of the cell before calling it, because waking may run code that waits again.
        let waiter = self.waiter.borrow_mut().take();
        if let Some(waker) = waiter {
            waker.wake();
        }
    }

    /// Completes once the event is notified, and consumes the notification. Dropping the future does not lose
    /// a notification.
    pub fn wait(&self) -> Wait<'_> {
        Wait { event: self }
    }

    /// Takes a notification if there is one, without waiting.
    pub fn take(&self) -> bool {
        self.notified.take()
    }
}

/// The future of [`Event::wait`].
#[derive(Debug)]
#[must_use = "a future does nothing unless awaited"]
pub struct Wait<'a> {
    event: &'a Event,
}

impl Future for Wait<'_> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.event.notified.take() {
            return Poll::Ready(());
        }
        let mut waiter = self.event.waiter.borrow_mut();
        match waiter.as_mut() {
            Some(waker) if waker.will_wake(context.waker()) => {}
            _ => *waiter = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

/// A bounded queue between tasks of one shard, read by one task.
#[derive(Debug)]
pub struct LocalQueue<T> {
    items: RefCell<VecDeque<T>>,
    capacity: usize,
    item_pushed: Event,
}

impl<T> LocalQueue<T> {
    /// A queue that holds at most `capacity` items.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { items: RefCell::new(VecDeque::new()), capacity, item_pushed: Event::new() }
    }

    /// Adds an item and wakes the reader. Returns the item if the queue is full.
    pub fn push(&self, item: T) -> Result<(), T> {
        let mut items = self.items.borrow_mut();
        if items.len() >= self.capacity {
            return Err(item);
        }
        items.push_back(item);
        drop(items);
        self.item_pushed.notify();
        Ok(())
    }

    /// Takes the oldest item, if any.
    pub fn try_pop(&self) -> Option<T> {
        self.items.borrow_mut().pop_front()
    }

    /// Takes the oldest item, waiting if the queue is empty.
    pub async fn pop(&self) -> T {
        loop {
            if let Some(item) = self.try_pop() {
                return item;
            }
            self.item_pushed.wait().await;
        }
    }

    /// Returns the number of queued items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.items.borrow().len()
    }

    /// Whether the queue is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.items.borrow().is_empty()
    }
}

#[derive(Debug)]
enum OneShot<T> {
    Empty,
    Waiting(Waker),
    Full(T),
    SenderDropped,
}

/// The sending half of a one-shot channel.
#[derive(Debug)]
pub struct OneShotSender<T> {
    cell: Rc<RefCell<OneShot<T>>>,
}

/// The receiving half of a one-shot channel. Resolves to `None` if the sender was dropped without sending.
#[derive(Debug)]
#[must_use = "a future does nothing unless awaited"]
pub struct OneShotReceiver<T> {
    cell: Rc<RefCell<OneShot<T>>>,
}

/// Creates a channel for a single value between two tasks of the same shard. Uses one allocation and no
/// atomics.
pub fn oneshot<T>() -> (OneShotSender<T>, OneShotReceiver<T>) {
    let cell = Rc::new(RefCell::new(OneShot::Empty));
    (OneShotSender { cell: cell.clone() }, OneShotReceiver { cell })
}

impl<T> OneShotSender<T> {
    /// Sends the value and wakes the receiver. If the receiver has been dropped, the value is discarded.
    pub fn send(self, value: T) {
        let previous_state = self.cell.replace(OneShot::Full(value));
        if let OneShot::Waiting(waker) = previous_state {
            waker.wake();
        }
    }

    /// Whether the receiver has been dropped.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        Rc::strong_count(&self.cell) == 1
    }
}

impl<T> Drop for OneShotSender<T> {
    fn drop(&mut self) {
        if matches!(*self.cell.borrow(), OneShot::Full(_)) {
            return;
        }
        if let OneShot::Waiting(waker) = self.cell.replace(OneShot::SenderDropped) {
            waker.wake();
        }
    }
}

impl<T> Drop for OneShotReceiver<T> {
    /// Forgets the waker, so that a late value does not wake a task that waits for something else by now.
    fn drop(&mut self) {
        drop(self.cell.replace(OneShot::Empty));
    }
}

impl<T> Future for OneShotReceiver<T> {
    type Output = Option<T>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        let mut cell = self.cell.borrow_mut();
        match std::mem::replace(&mut *cell, OneShot::SenderDropped) {
            OneShot::Full(value) => Poll::Ready(Some(value)),
            OneShot::SenderDropped => Poll::Ready(None),
            OneShot::Empty | OneShot::Waiting(_) => {
                *cell = OneShot::Waiting(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once, zip};

    #[test]
    fn a_dropped_receiver_leaves_no_waker() {
        let (sender, mut receiver) = oneshot::<()>();
        assert!(block_on(poll_once(&mut receiver)).is_none());
        drop(receiver);
        assert!(sender.is_closed() && matches!(*sender.cell.borrow(), OneShot::Empty));
    }

    #[test]
    fn a_notification_before_the_wait_is_kept_and_counts_once() {
        let event = Event::new();
        event.notify();
        event.notify();
        block_on(event.wait());
        assert!(block_on(poll_once(event.wait())).is_none());
    }

    #[test]
    fn a_waiting_task_is_woken() {
        let event = Event::new();
        block_on(zip(event.wait(), async { event.notify() }));
    }

    #[test]
    fn queue_keeps_order_and_its_bound() {
        let queue = LocalQueue::new(2);
        assert_eq!(queue.push(1), Ok(()));
        assert_eq!(queue.push(2), Ok(()));
        assert_eq!(queue.push(3), Err(3));
        assert_eq!(block_on(queue.pop()), 1);
        assert_eq!(queue.len(), 1);
        assert_eq!(queue.try_pop(), Some(2));
        assert!(queue.is_empty());
        let (popped, ()) = block_on(zip(queue.pop(), async { queue.push(4).unwrap() }));
        assert_eq!(popped, 4);
    }

    #[test]
    fn oneshot_yields_the_value_or_none_when_the_sender_is_dropped() {
        let (sender, receiver) = oneshot();
        let (got, ()) = block_on(zip(receiver, async { sender.send(7) }));
        assert_eq!(got, Some(7));

        let (sender, receiver) = oneshot::<u8>();
        let (got, ()) = block_on(zip(receiver, async { drop(sender) }));
        assert_eq!(got, None);

        let (sender, receiver) = oneshot::<u8>();
        drop(receiver);
        assert!(sender.is_closed());
        sender.send(1);
    }
}
