//! Lets lightly loaded shards share their syncs through the node's shared WAL (core/docs/shared-wal.md).
//!
//! The main thread turns sharing on while the small WAL writes of several shards overlap. Each shard's WAL task then hands such
//! writes to one [`thread`], through its [`ShardSide`].
//!
//! Invariant: a shard whose writes are large or frequent performs them itself, and waits for no other.

mod thread;

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};

use chronik_net::rt::mailbox::{Receiver, Unbound, mailbox};
use chronik_wal::disk::{Disk, WalDevice};
use chronik_wal::shard_wal::{WalConfig, WalWrite};
use chronik_wal::shared_wal::DeferredWrites;
use chronik_wal::types::{ShardId, WalWriteNumber};
use chronik_wal_scheduler::SharedLoad;
use crossbeam::queue::SegQueue;
use crossbeam::utils::CachePadded;

use self::thread::Writer;
use crate::metrics::ShardMetrics;

/// Sharing pays once this many shards write at the same time. Fewer would still need two shared writes.
const OVERLAPPING_WRITES_MIN: u32 = 3;

/// Sharing is on while that happens this often in a second.
const OVERLAPS_PER_SECOND_MIN: u32 = 50;

/// A shard that starts its writes closer together than this has a fast disk, and clients that wait for it.
const WRITE_INTERVAL_US_MIN: u64 = 500;

/// The state that the shards and the thread share.
struct State {
    is_on: AtomicBool,
    is_stopping: AtomicBool,
    thread: OnceLock<Thread>,
    /// Has at most one write of each shard.
    queue: SegQueue<(ShardId, WalWrite)>,
    /// Whether the thread waits for the first write of a group. It needs no wake-up for the others.
    is_thread_idle: AtomicBool,
    /// The number of small writes in flight, and how often that has reached [`OVERLAPPING_WRITES_MIN`].
    overlap: CachePadded<(AtomicU32, AtomicU32)>,
    /// The newest write that each shard has made durable in its own segment.
    own_writes: Vec<CachePadded<AtomicU64>>,
}

/// A write on its way back to its shard.
struct Completion {
    write: WalWrite,
    is_durable: bool,
    is_overdue: bool,
}

/// The node's shared WAL, as the main thread owns it.
pub(crate) struct SharedWal {
    state: Arc<State>,
    /// Until the thread starts.
    writer: Option<Writer>,
    thread: Option<JoinHandle<()>>,
}

impl SharedWal {
    /// Returns a shared WAL that is off and has no file yet, and the side of each shard. Returns `None` for too few shards.
    ///
    /// # Errors
    /// If the process has too few file descriptors.
    pub(crate) fn new(
        shards: Vec<WalConfig>,
        background_disk: Arc<dyn Disk>,
        load: SharedLoad,
        metrics: Arc<ShardMetrics>,
    ) -> std::io::Result<Option<(Self, Vec<UnboundSide>)>> {
        if shards.len() < OVERLAPPING_WRITES_MIN as usize {
            return Ok(None);
        }
        let state = Arc::new(State {
            is_on: false.into(),
            is_stopping: false.into(),
            thread: OnceLock::new(),
            queue: SegQueue::new(),
            is_thread_idle: false.into(),
            overlap: CachePadded::default(),
            own_writes: shards.iter().map(|_| CachePadded::default()).collect(),
        });
        let (mailboxes, inboxes): (Vec<_>, Vec<_>) =
            shards.iter().map(|_| mailbox(1)).collect::<Result<_, _>>()?;
        let sides = shards
            .iter()
            .zip(inboxes)
            .map(|(shard, inbox)| UnboundSide(shard.identity.shard, state.clone(), inbox));
        let sides = sides.collect();
        let writer = Writer::new(state.clone(), shards, mailboxes, background_disk, load, metrics);
        Ok(Some((Self { state, writer: Some(writer), thread: None }, sides)))
    }

    /// Starts the thread, which turns sharing on and off from then on, if writes have overlapped. Call this once a second.
    pub(crate) fn start_if_needed(&mut self) {
        let Some(writer) = self.writer.take_if(|_| self.state.take_demand()) else { return };
        match std::thread::Builder::new().name("shared-wal".to_owned()).spawn(move || writer.run()) {
            Ok(thread) => self.thread = Some(thread),
            Err(error) => {
                tracing::warn!(%error, "cannot start the thread of the shared WAL; each shard syncs its own WAL")
            }
        }
    }

    /// Ends the thread, which removes the file. The shards must have stopped.
    pub(crate) fn stop(self) {
        self.state.is_stopping.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread {
            thread.thread().unpark();
            // A panic has already ended the process.
            let _ = thread.join();
        }
    }
}

impl State {
    /// Returns whether writes have overlapped often since the last call.
    fn take_demand(&self) -> bool {
        self.overlap.1.swap(0, Ordering::Relaxed) >= OVERLAPS_PER_SECOND_MIN
    }
}

/// A [`ShardSide`] on its way to the shard's thread.
pub(crate) struct UnboundSide(ShardId, Arc<State>, Unbound<Completion>);

impl UnboundSide {
    pub(crate) fn bind(self) -> std::io::Result<ShardSide> {
        let Self(shard, state, inbox) = self;
        Ok(ShardSide {
            shard,
            state,
            inbox: inbox.bind()?,
            deferred: DeferredWrites::default(),
            last_start_us: 0,
            is_counted: false,
        })
    }
}

/// A shard's access to the shared WAL. Owned by its WAL task.
pub(crate) struct ShardSide {
    shard: ShardId,
    state: Arc<State>,
    inbox: Receiver<Completion>,
    deferred: DeferredWrites,
    last_start_us: u64,
    /// Whether the current write counts as a small write in flight.
    is_counted: bool,
}

impl ShardSide {
    /// Makes a write durable in the shared WAL. Otherwise returns the write that the shard must perform itself, which includes
    /// those that it has shared before, and then report with [`Self::on_own_write`].
    #[expect(clippy::result_large_err, reason = "a box would cost an allocation for most writes under load")]
    pub(crate) async fn try_share(
        &mut self,
        mut write: WalWrite,
        is_allowed: bool,
        device: &impl WalDevice,
        now_us: u64,
    ) -> Result<WalWriteNumber, WalWrite> {
        let is_spaced = now_us >= std::mem::replace(&mut self.last_start_us, now_us) + WRITE_INTERVAL_US_MIN;
        self.is_counted = is_allowed && is_spaced && self.deferred.may_share(&write);
        if self.is_counted
            && self.state.overlap.0.fetch_add(1, Ordering::Relaxed) + 1 >= OVERLAPPING_WRITES_MIN
        {
            self.state.overlap.1.fetch_add(1, Ordering::Relaxed);
        }
        // A copy is of no use without the segment that it belongs to.
        if self.is_counted && self.state.is_on.load(Ordering::Acquire) && device.is_slot_usable(write.slot) {
            self.state.queue.push((self.shard, write));
            if self.state.is_thread_idle.swap(false, Ordering::SeqCst) {
                self.state.thread.get().expect("only the thread turns sharing on").unpark();
            }
            let completion = self.inbox.recv().await;
            write = completion.write;
            if completion.is_durable {
                let number = write.turn;
                self.deferred.push(write, completion.is_overdue);
                self.end_write();
                return Ok(number);
            }
        }
        Err(self.deferred.prepend_to(write))
    }

    /// Reports that the write which [`Self::try_share`] returned is durable.
    pub(crate) fn on_own_write(&mut self, number: WalWriteNumber) {
        self.state.own_writes[usize::from(self.shard.0)].store(number.0, Ordering::Release);
        self.end_write();
    }

    fn end_write(&mut self) {
        if std::mem::take(&mut self.is_counted) {
            self.state.overlap.0.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
