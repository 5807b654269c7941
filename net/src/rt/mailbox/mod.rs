//! Mailboxes carry messages to a shard, from other shards and from ordinary threads.
//!
//! A mailbox is a bounded lock-free queue, an "asleep" flag and one eventfd that the receiving shard
//! waits on. On glommio, the eventfd is read through the *main* ring. glommio's own channels and cross-thread
//! wakers are not used. Their notifications arrive on its latency ring, which can cause glommio to sleep
//! although tasks are runnable (core/docs/design.md, Runtime).
//!
//! A mailbox has any number of senders on any thread, and one [`Receiver`] on the shard that bound it.
//!
//! # Why no wake-up is lost
//! The flag and the queue form Dekker's pattern: each side writes its own variable, then reads the other
//! side's.
//!
//! ```text
//! sender                            receiver
//!   push to the queue                 asleep = true
//!   fence(SeqCst)                     fence(SeqCst)
//!   if asleep: signal the eventfd     if the queue is empty: wait for the eventfd
//! ```
//!
//! The two fences are totally ordered. If the sender's fence comes first, the receiver sees the message and
//! does not sleep. If the receiver's fence comes first, the sender sees `asleep` and signals the eventfd. It
//! is also possible that the receiver sees the message and the sender still signals. This is harmless: the
//! signal is kept, the next wait returns immediately, and the receiver finds an empty queue.
//! With several senders, the eventfd is signalled only by the sender that swaps the flag from true to false.
//!
//! Measured with `tests/mailbox_soak.rs` (debug build, 2 cores): the slowest of 2 million round trips took
//! 4.2 ms. With every core busy with other work, the slowest round trip took 156 ms, and the shard's own
//! timer was late by up to 151 ms. That delay therefore comes from the OS scheduler.

use std::cell::Cell;
use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};

use crossbeam::queue::ArrayQueue;
use futures_lite::future::poll_fn;
use glommio::io::BufferedFile;
use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::OFlags;

use super::event_loop::ready::{Direction, Readiness};
use super::executor::Runtime;
use super::{clock, wakeup_timer};

/// The mailbox was full. Contains the rejected message.
#[derive(Debug, PartialEq, Eq)]
pub struct Full<T>(pub T);

struct Shared<T> {
    queue: ArrayQueue<T>,
    /// True from just before the receiver waits for the eventfd until a sender signals it or the receiver wakes.
    asleep: AtomicBool,
    /// Time at which the eventfd was last signalled, in monotonic nanoseconds. Used to measure wake-up
    /// latency.
    signalled_ns: AtomicU64,
    eventfd: OwnedFd,
    closed: AtomicBool,
}

impl<T> Shared<T> {
    fn discard_messages(&self) {
        while self.queue.pop().is_some() {}
    }

    fn wake_if_asleep(&self) {
        // The sender's fence; see the module documentation.
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed) && self.asleep.swap(false, Ordering::AcqRel) {
            self.signalled_ns.store(clock::monotonic_ns(), Ordering::Release);
            // A write to an eventfd fails only when its count nears 2^64, and then it is already readable.
            let _ = rustix::io::write(&self.eventfd, &1u64.to_ne_bytes());
        }
    }
}

/// Creates a mailbox that holds at most `capacity` messages.
///
/// # Errors
/// If the eventfd cannot be created because the process is out of file descriptors.
pub fn mailbox<T: Send>(capacity: usize) -> std::io::Result<(Sender<T>, Unbound<T>)> {
    // The eventfd is blocking, so that glommio's read waits in the kernel instead of completing with EAGAIN.
    let wakeup = eventfd(0, EventfdFlags::CLOEXEC)?;
    let shared = Arc::new(Shared {
        queue: ArrayQueue::new(capacity.max(1)),
        asleep: AtomicBool::new(false),
        signalled_ns: AtomicU64::new(0),
        eventfd: wakeup,
        closed: AtomicBool::new(false),
    });
    Ok((Sender { shared: shared.clone() }, Unbound { close_guard: CloseGuard { shared } }))
}

/// The sending end. Cheap to clone, and usable from any thread.
pub struct Sender<T> {
    shared: Arc<Shared<T>>,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<T> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sender({} of {})", self.shared.queue.len(), self.shared.queue.capacity())
    }
}

impl<T: Send> Sender<T> {
    /// Puts a message into the mailbox and wakes the shard if it is asleep. Never blocks. If the mailbox is
    /// closed, the message is dropped.
    ///
    /// # Errors
    /// Returns the message if the mailbox is full. A sending shard keeps the message in an [`Outbox`], and an
    /// ordinary thread may wait and retry.
    pub fn try_send(&self, message: T) -> Result<(), Full<T>> {
        self.shared.queue.push(message).map_err(Full)?;
        self.shared.wake_if_asleep();
        if self.shared.closed.load(Ordering::SeqCst) {
            self.shared.discard_messages();
        }
        Ok(())
    }

    /// Whether the receiving end has been dropped, so that no message will ever be received.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.shared.closed.load(Ordering::Acquire)
    }

    /// Returns the number of queued messages. The value may be out of date immediately.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shared.queue.len()
    }

    /// Whether the mailbox is empty. The value may be out of date immediately.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.shared.queue.is_empty()
    }
}

/// The receiving end before it is bound to a shard. It may be sent between threads.
pub struct Unbound<T> {
    close_guard: CloseGuard<T>,
}

/// Guard that closes the mailbox when the receiving end is dropped, whether bound or not.
struct CloseGuard<T> {
    shared: Arc<Shared<T>>,
}

impl<T> Drop for CloseGuard<T> {
    /// Drops the remaining messages. Otherwise a socket in one of them would stay open for as long as any
    /// sender exists.
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::SeqCst);
        self.shared.discard_messages();
    }
}

impl<T> fmt::Debug for Unbound<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Unbound")
    }
}

impl<T: Send> Unbound<T> {
    /// Binds the mailbox to the shard of the calling thread.
    ///
    /// # Errors
    /// When the eventfd cannot be duplicated: the process is out of file descriptors.
    ///
    /// # Panics
    /// Outside a shard.
    pub fn bind(self) -> std::io::Result<Receiver<T>> {
        let wakeup = match Runtime::current() {
            Runtime::Ring | Runtime::Epoll => {
                let flags = rustix::fs::fcntl_getfl(&self.close_guard.shared.eventfd)?;
                rustix::fs::fcntl_setfl(&self.close_guard.shared.eventfd, flags | OFlags::NONBLOCK)?;
                Wakeup::EventLoop(Readiness::new(Direction::Signal))
            }
            Runtime::Glommio => {
                // The file owns a duplicate, because glommio closes it asynchronously.
                let descriptor = rustix::io::fcntl_dupfd_cloexec(self.close_guard.shared.eventfd.as_fd(), 3)?;
                // SAFETY: the descriptor was created just above, and its ownership is transferred here.
                let file = unsafe { BufferedFile::from_raw_fd(descriptor.into_raw_fd()) };
                Wakeup::Glommio { file: Rc::new(file), read: None }
            }
        };
        Ok(Receiver { wakeup, close_guard: self.close_guard, stats: Rc::default() })
    }

    /// Takes a message without binding to a shard. For tests, and for messages left at shutdown.
    pub fn try_recv(&self) -> Option<T> {
        self.close_guard.shared.queue.pop()
    }
}

/// Wake-up counters of a receiver; see [`Receiver::stats`].
#[derive(Debug, Default)]
pub struct WakeStats {
    wakes: Cell<u64>,
    max_wakeup_latency_ns: Cell<u64>,
}

impl WakeStats {
    /// Returns how often the receiver slept and was woken by a sender.
    #[must_use]
    pub fn wakes(&self) -> u64 {
        self.wakes.get()
    }

    /// Returns the longest time between a sender's signal and the receiver's wake-up, in nanoseconds.
    #[must_use]
    pub fn max_wakeup_latency_ns(&self) -> u64 {
        self.max_wakeup_latency_ns.get()
    }
}

/// The receiver's wait on the eventfd. Both variants outlive a dropped `wait` future, so that racing `wait`
/// against other futures needs no cancellation on the ring.
enum Wakeup {
    EventLoop(Readiness),
    Glommio { file: Rc<BufferedFile>, read: Option<Pin<Box<dyn Future<Output = bool>>>> },
}

impl Wakeup {
    /// Completes when the eventfd has been signalled.
    async fn wait_for_signal(&mut self, descriptor: BorrowedFd<'_>) {
        match self {
            Self::EventLoop(readable) => {
                poll_fn(|context| readable.poll(descriptor, context)).await;
                if !readable.is_active() {
                    // The counter may already have been reset. The receiver checks the queue in any case.
                    let _ = rustix::io::read(descriptor, &mut [0u8; EVENTFD_BYTES][..]);
                }
            }
            Self::Glommio { file, read } => {
                let reading = read.get_or_insert_with(|| {
                    let file = file.clone();
                    Box::pin(async move { file.read_at(0, EVENTFD_BYTES).await.is_ok() })
                });
                let was_read = reading.as_mut().await;
                *read = None;
                // This read fails only if the ring is closed, in which case no message could ever arrive.
                assert!(was_read, "the eventfd of a mailbox cannot be read");
            }
        }
    }
}

/// The receiving end on its shard. One task uses it.
pub struct Receiver<T> {
    // Declared first, so that it is dropped before the eventfd that it refers to.
    wakeup: Wakeup,
    close_guard: CloseGuard<T>,
    stats: Rc<WakeStats>,
}

impl<T> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Receiver({} of {})",
            self.close_guard.shared.queue.len(),
            self.close_guard.shared.queue.capacity()
        )
    }
}

/// Bytes of an eventfd's counter.
const EVENTFD_BYTES: usize = 8;

impl<T: Send> Receiver<T> {
    /// Takes the oldest message, if any.
    pub fn try_recv(&mut self) -> Option<T> {
        self.close_guard.shared.queue.pop()
    }

    /// Completes when the mailbox is not empty. It may complete spuriously, so check with [`Self::try_recv`].
    /// Dropping the future does not lose a message or a wake-up.
    pub async fn wait(&mut self) {
        if !self.close_guard.shared.queue.is_empty() {
            return;
        }
        let sleep_started_ns = clock::monotonic_ns();
        self.close_guard.shared.asleep.store(true, Ordering::Relaxed);
        // The receiver's fence; see the module documentation.
        fence(Ordering::SeqCst);
        if !self.close_guard.shared.queue.is_empty() {
            self.close_guard.shared.asleep.store(false, Ordering::Relaxed);
            return;
        }
        self.wakeup.wait_for_signal(self.close_guard.shared.eventfd.as_fd()).await;
        self.close_guard.shared.asleep.store(false, Ordering::Relaxed);
        self.record_wakeup(sleep_started_ns);
    }

    /// Waits for a message and returns the oldest one.
    pub async fn recv(&mut self) -> T {
        loop {
            if let Some(message) = self.try_recv() {
                return message;
            }
            self.wait().await;
        }
    }

    /// Counters of this receiver, shared with the code that reports them.
    #[must_use]
    pub fn stats(&self) -> Rc<WakeStats> {
        self.stats.clone()
    }

    fn record_wakeup(&self, sleep_started_ns: u64) {
        if self.close_guard.shared.queue.is_empty() {
            return;
        }
        // A count left over from before this sleep must not be mistaken for a late wake-up.
        let signalled_ns = self.close_guard.shared.signalled_ns.load(Ordering::Acquire).max(sleep_started_ns);
        let now_ns = clock::monotonic_ns();
        let wakeup_latency_ns = now_ns.saturating_sub(signalled_ns);
        self.stats.wakes.set(self.stats.wakes.get() + 1);
        self.stats.max_wakeup_latency_ns.set(self.stats.max_wakeup_latency_ns.get().max(wakeup_latency_ns));
        wakeup_timer::record_mailbox_wakeup(signalled_ns, now_ns);
    }
}

/// Buffers messages to one destination, in order, while its mailbox is full.
///
/// Owned by one task of the sending shard, which calls [`Outbox::flush`] once per shard step. The overflow
/// buffer is unbounded. A task that produces messages in response to external input must check
/// [`Outbox::overflow`] and stop reading.
#[derive(Debug)]
pub struct Outbox<T> {
    sender: Sender<T>,
    overflow: VecDeque<T>,
}

impl<T: Send> Outbox<T> {
    /// Creates an empty outbox for `sender`'s mailbox.
    #[must_use]
    pub fn new(sender: Sender<T>) -> Self {
        Self { sender, overflow: VecDeque::new() }
    }

    /// Sends a message, or buffers it if the mailbox is full or earlier messages are still buffered.
    pub fn send(&mut self, message: T) {
        if !self.overflow.is_empty() {
            self.overflow.push_back(message);
            return;
        }
        if let Err(Full(message)) = self.sender.try_send(message) {
            self.overflow.push_back(message);
        }
    }

    /// Tries to send the buffered messages. Returns true if none remain.
    pub fn flush(&mut self) -> bool {
        while let Some(message) = self.overflow.pop_front() {
            if let Err(Full(message)) = self.sender.try_send(message) {
                self.overflow.push_front(message);
                return false;
            }
        }
        true
    }

    /// Whether the mailbox has capacity for a message that could also be sent later. Half of the mailbox is
    /// reserved for messages that cannot wait.
    #[must_use]
    pub fn has_capacity(&self) -> bool {
        self.overflow.is_empty() && self.sender.len() < self.sender.shared.queue.capacity().div_ceil(2)
    }

    /// Returns the number of buffered messages.
    #[must_use]
    pub fn overflow(&self) -> usize {
        self.overflow.len()
    }
}

#[cfg(test)]
mod tests;
