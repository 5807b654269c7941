//! Schedules all background I/O on the disk of the WAL, because a sync waits for everything that the disk has
//! received.
//!
//! A node has one scheduler. WAL writes never pass through it: a shard only adds them to counters of its own.
//! Helper threads use a [`ScheduledDisk`], which splits their I/O into pieces and waits for a permit for each.
//! `window.rs` decides the size and the pace of the pieces, and `queue.rs` their order.
//!
//! Invariant: every thread becomes the first in line, and then waits at most [`WAIT_MAX`], so nothing starves.

#![warn(unreachable_pub)]

mod disk;
mod queue;
mod window;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crossbeam::utils::CachePadded;

pub use self::disk::ScheduledDisk;
use self::queue::{Access, WaitQueue};
use self::window::{ADJUST_INTERVAL_US, WalActivity, Window};

/// Maximum time that an operation which cannot be split holds up the next one.
const WAIT_MAX: Duration = Duration::from_millis(20);

/// Shorter pauses add up until they are worth a sleep.
const PAUSE_MIN: Duration = Duration::from_micros(200);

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

    fn drain_into(&self, total: &mut WalActivity) {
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
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    window: Window,
    adjusted_at: Instant,
    paused_until: Instant,
    granted_at: Instant,
    in_flight_bytes: u64,
    waiting: WaitQueue<Thread>,
}

/// The permission for one piece, or for one operation without a size. Dropping it reports the completion.
struct Permit<'a> {
    scheduler: &'a IoScheduler,
    access: Access,
    /// The size of the piece; `None` if there is no limit.
    bytes: Option<u64>,
    granted_at: Instant,
}

impl IoScheduler {
    /// Creates a scheduler, which sets no limit until every shard has finished recovery and reported its backlog.
    #[must_use]
    pub fn new(shard_count: u16) -> Self {
        let now = Instant::now();
        let state = State {
            window: Window::default(),
            adjusted_at: now,
            paused_until: now,
            granted_at: now,
            in_flight_bytes: 0,
            waiting: WaitQueue::new(),
        };
        let recovering =
            |_| Arc::new(ShardLoad { backlog_percent: 100.into(), ..ShardLoad::default() }.into());
        Self { loads: (0..shard_count).map(recovering).collect(), state: Mutex::new(state) }
    }

    /// Returns the counters of a shard.
    pub fn shard_load(&self, shard: u16) -> SharedLoad {
        self.loads[usize::from(shard)].clone()
    }

    /// Locks the state and brings the window up to date.
    fn lock(&self) -> (MutexGuard<'_, State>, Instant) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        let elapsed_us = micros(now - state.adjusted_at);
        if elapsed_us >= ADJUST_INTERVAL_US {
            let mut activity = WalActivity::default();
            self.loads.iter().for_each(|load| load.drain_into(&mut activity));
            state.window.adjust(elapsed_us, activity);
            state.adjusted_at = now;
        }
        (state, now)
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
        let (mut state, mut now) = self.lock();
        if !state.window.is_limited() {
            return Permit { scheduler: self, access, bytes: None, granted_at: now };
        }
        let (thread_id, requested_at) = (thread::current().id(), now);
        state.waiting.push(access, thread::current());
        loop {
            let is_first = state.waiting.first().is_some_and(|first| first.id() == thread_id);
            let wait = if is_first { state.required_wait(now) } else { WAIT_MAX };
            if wait.is_zero() {
                break;
            }
            drop(state);
            thread::park_timeout(wait);
            (state, now) = self.lock();
        }
        state.waiting.remove_first();
        self.loads[0].waited_us.fetch_add(micros(now - requested_at), Ordering::Relaxed);
        let bytes = state.window.chunk_bytes();
        state.in_flight_bytes += bytes;
        state.granted_at = now;
        state.wake_next();
        Permit { scheduler: self, access, bytes: Some(bytes), granted_at: now }
    }
}

impl State {
    /// Returns how long the first thread in line must wait, unless a piece completes.
    fn required_wait(&self, now: Instant) -> Duration {
        if !self.window.is_limited() {
            return Duration::ZERO;
        }
        if !self.window.admits(self.in_flight_bytes) {
            return (self.granted_at + WAIT_MAX).saturating_duration_since(now);
        }
        Some(self.paused_until.saturating_duration_since(now))
            .filter(|pause| *pause >= PAUSE_MIN)
            .unwrap_or_default()
    }

    fn wake_next(&self) {
        if let Some(next) = self.waiting.first()
            && (!self.window.is_limited() || self.window.admits(self.in_flight_bytes))
        {
            next.unpark();
        }
    }
}

impl Permit<'_> {
    /// Returns how many of the `left` bytes at `position` belong to this piece. Pieces end at multiples of their
    /// size, but none is shorter than half that size, so that they are worth bypassing the page cache for.
    fn chunk_len(&self, position: u64, left: usize) -> usize {
        let Some(bytes) = self.bytes else { return left };
        let len = (position + bytes / 2).next_multiple_of(bytes) - position;
        if len + bytes / 2 > left as u64 { left } else { len as usize }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let Some(bytes) = self.bytes else { return };
        let (mut state, now) = self.scheduler.lock();
        state.in_flight_bytes -= bytes;
        let took_us = micros(now - self.granted_at);
        let pause = Duration::from_micros(match self.access {
            Access::Read => state.window.read_pause_us(took_us),
            Access::Write => state.window.pause_us(took_us),
        });
        state.waiting.charge(self.access, took_us + micros(pause));
        state.paused_until = (state.paused_until.max(now) + pause).min(now + WAIT_MAX);
        state.wake_next();
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
