//! Schedules all background I/O on the disk of the WAL, because a sync waits for everything that the disk has
//! received.
//!
//! A node has one scheduler. WAL writes never pass through it: a shard only adds them to counters of its own.
//! Helper threads use a [`ScheduledDisk`], which splits their I/O into pieces and waits for a permit for each.
//! `gate.rs` grants the permits, `window.rs` decides the size and the pace of the pieces, and `queue.rs` their order.
//!
//! Invariant: every rule has a cause that the disk model in `model/` shows.

#![warn(unreachable_pub)]

mod disk;
mod gate;
mod queue;
mod window;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;

pub use self::disk::ScheduledDisk;
use self::gate::WAIT_US_MAX;
#[doc(hidden)]
pub use self::gate::{Gate, Grant};
#[doc(hidden)]
pub use self::queue::Access;
#[doc(hidden)]
pub use self::window::WalActivity;

/// A longer WAL write counts as this long, so that the sum of squares cannot overflow.
const LATENCY_US_MAX: u64 = 100_000;

/// One shard's WAL writes since the scheduler last read them, and its backlog.
#[derive(Debug, Default)]
pub struct ShardLoad {
    writes: AtomicU64,
    cached_writes: AtomicU64,
    bytes: AtomicU64,
    busy_us: AtomicU64,
    latency_squares_sum: AtomicU64,
    backlog_percent: AtomicU64,
    is_throttled: AtomicBool,
    waited_us: AtomicU64,
    window_bytes: AtomicU64,
}

/// A shard's handle to its counters, which share no cache line with another shard's.
pub type SharedLoad = Arc<CachePadded<ShardLoad>>;

impl ShardLoad {
    /// Counts a completed WAL write. `is_cached` means that it held only batches from the write cache.
    pub fn record_wal_write(&self, bytes: usize, took_us: u64, is_cached: bool) {
        let took_us = took_us.min(LATENCY_US_MAX);
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.cached_writes.fetch_add(is_cached.into(), Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.busy_us.fetch_add(took_us, Ordering::Relaxed);
        self.latency_squares_sum.fetch_add(took_us * took_us, Ordering::Relaxed);
    }

    /// Reports how far background work is behind, and whether the shard spaces its WAL writes.
    pub fn set_pressure(&self, backlog_percent: u64, is_throttled: bool) {
        self.backlog_percent.store(backlog_percent, Ordering::Relaxed);
        self.is_throttled.store(is_throttled, Ordering::Relaxed);
    }

    /// Returns the time that all helper threads have waited for permits. It is 0 on all shards but the first.
    pub fn waited_us(&self) -> u64 {
        self.waited_us.load(Ordering::Relaxed)
    }

    /// Returns the window as of the last background work, or 0 before any. It is 0 on all shards but the first.
    #[doc(hidden)]
    pub fn window_bytes(&self) -> u64 {
        self.window_bytes.load(Ordering::Relaxed)
    }

    /// Adds the writes since the last call, and the current pressure, to `total`.
    #[doc(hidden)]
    pub fn drain_into(&self, total: &mut WalActivity) {
        let writes = self.writes.swap(0, Ordering::Relaxed);
        total.writes += writes;
        total.cached_writes += self.cached_writes.swap(0, Ordering::Relaxed);
        total.is_throttled |= writes > 0 && self.is_throttled.load(Ordering::Relaxed);
        total.bytes += self.bytes.swap(0, Ordering::Relaxed);
        total.busy_us += self.busy_us.swap(0, Ordering::Relaxed);
        total.latency_squares_sum += self.latency_squares_sum.swap(0, Ordering::Relaxed);
        total.backlog_percent = total.backlog_percent.max(self.backlog_percent.load(Ordering::Relaxed));
    }
}

/// The scheduler of one disk.
#[derive(Debug)]
pub struct IoScheduler {
    loads: Vec<SharedLoad>,
    created_at: Instant,
    gate: Mutex<Gate<Thread>>,
}

/// A [`Grant`] that is completed when it is dropped; `None` if there is no limit.
struct Permit<'a>(&'a IoScheduler, Option<Grant>);

impl IoScheduler {
    /// Creates a scheduler, which sets no limit until every shard has finished recovery and reported its backlog.
    #[must_use]
    pub fn new(shard_count: u16) -> Self {
        let recovering =
            |_| Arc::new(ShardLoad { backlog_percent: 100.into(), ..ShardLoad::default() }.into());
        Self {
            loads: (0..shard_count).map(recovering).collect(),
            created_at: Instant::now(),
            gate: Mutex::new(Gate::new(0)),
        }
    }

    /// Returns the counters of a shard.
    pub fn shard_load(&self, shard: u16) -> SharedLoad {
        self.loads[usize::from(shard)].clone()
    }

    /// Locks the gate and brings its window up to date. Also returns the time.
    fn lock(&self) -> (MutexGuard<'_, Gate<Thread>>, u64) {
        let mut gate = self.gate.lock().unwrap_or_else(PoisonError::into_inner);
        let now_us = u64::try_from(self.created_at.elapsed().as_micros()).unwrap_or(u64::MAX);
        let take_activity = || {
            let mut activity = WalActivity::default();
            self.loads.iter().for_each(|load| load.drain_into(&mut activity));
            activity
        };
        if gate.adjust(now_us, take_activity) {
            self.loads[0].window_bytes.store(gate.window.bytes(), Ordering::Relaxed);
        }
        (gate, now_us)
    }

    fn is_limited(&self) -> bool {
        self.lock().0.window.is_limited()
    }

    fn needs_write_back(&self, bytes: u64) -> bool {
        self.lock().0.window.needs_write_back(bytes)
    }

    fn needs_flush_after(&self, bytes: u64) -> bool {
        self.lock().0.window.needs_flush_after(bytes)
    }

    /// Blocks until the calling thread may use the disk.
    fn acquire_permit(&self, access: Access) -> Permit<'_> {
        let (mut gate, mut now_us) = self.lock();
        if !gate.window.is_limited() {
            return Permit(self, None);
        }
        let (thread_id, requested_at_us) = (thread::current().id(), now_us);
        gate.push(access, thread::current());
        loop {
            let is_first = gate.waiting.first().is_some_and(|first| first.id() == thread_id);
            if is_first && let Some((_, grant)) = gate.grant(now_us) {
                self.loads[0].waited_us.fetch_add(now_us - requested_at_us, Ordering::Relaxed);
                wake_next(&gate);
                return Permit(self, Some(grant));
            }
            let wait_us = gate.wait_us(now_us).filter(|_| is_first).unwrap_or(WAIT_US_MAX);
            drop(gate);
            thread::park_timeout(Duration::from_micros(wait_us));
            (gate, now_us) = self.lock();
        }
    }
}

fn wake_next(gate: &Gate<Thread>) {
    if let Some(next) = gate.waiting.first().filter(|_| gate.has_space()) {
        next.unpark();
    }
}

impl Permit<'_> {
    /// Returns how many of the `left` bytes at `position` belong to this piece. Pieces end at multiples of their
    /// size, but none is shorter than half that size, so that they are worth bypassing the page cache for.
    fn chunk_len(&self, position: u64, left: usize) -> usize {
        let Some(Grant { bytes, .. }) = self.1 else { return left };
        let len = (position + bytes / 2).next_multiple_of(bytes) - position;
        if len + bytes / 2 > left as u64 { left } else { len as usize }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let Some(grant) = self.1 else { return };
        let (mut gate, now_us) = self.0.lock();
        gate.complete(grant, now_us);
        wake_next(&gate);
    }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
