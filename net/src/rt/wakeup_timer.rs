//! The wake-up timer: a periodic timer that wakes a shard on glommio, so that no wake-up is delayed by more
//! than the timer's interval. chronik's own event loop needs no such timer, and only measures how late its
//! ordinary timers fire.
//!
//! glommio can put its thread to sleep (park) although tasks are runnable (core/docs/design.md, Runtime). The
//! wake-up timer ends any such sleep. It fires every [`ACTIVE_INTERVAL_MS`] while the shard has outstanding
//! work, and for a short time afterwards. Otherwise it fires every [`IDLE_INTERVAL_MS`], so that an idle
//! shard uses almost no CPU but never hangs forever. [`super::executor::run_shards`] starts one timer on each
//! glommio shard, and all of the timer's state is shard-local.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;

use super::event::Event;
use super::executor::{sleep, spawn};
use super::{clock, event_loop};

/// Interval while work is outstanding: half of the maximum wake-up delay of 20 ms.
pub const ACTIVE_INTERVAL_MS: u64 = 10;
/// Interval on an idle shard, as a backstop against unforeseen faults.
pub const IDLE_INTERVAL_MS: u64 = 1_000;
/// Number of consecutive short intervals without outstanding work after which the timer switches to the long
/// interval. Switching back requires running a task, and a busy shard should not pay that cost for each
/// request.
const IDLE_INTERVALS: u32 = 10;
/// Threshold for `missed_wakeups`. A mailbox wake-up is counted if it was signalled more than this long before a
/// tick, but was delivered only after that tick.
const MISSED_WAKEUP_THRESHOLD_NS: u64 = 1_000_000;

#[derive(Default)]
struct WakeupTimer {
    outstanding_count: Cell<usize>,
    /// Set by any activity since the last tick.
    has_activity: Cell<bool>,
    is_idle: Cell<bool>,
    /// Deadline of the current timer, in monotonic nanoseconds.
    deadline_ns: Cell<u64>,
    missed_wakeups: Cell<u64>,
    ticks: Cell<u64>,
    max_tick_delay_ns: Cell<u64>,
    restart: Event,
}

thread_local! {
    static TIMEKEEPER: RefCell<Option<Rc<WakeupTimer>>> = const { RefCell::new(None) };
}

fn with_wakeup_timer<R>(action: impl FnOnce(&Rc<WakeupTimer>) -> R) -> Option<R> {
    TIMEKEEPER.with(|cell| cell.borrow().as_ref().map(action))
}

/// Counters of the shard's wake-up timer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WakeupTimerStats {
    /// Ticks of the timer.
    pub ticks: u64,
    /// Number of mailbox wake-ups that were delivered only after a tick, although they were signalled more
    /// than a millisecond before it. This is an upper bound on the number of wake-ups that the runtime lost,
    /// because it also includes wake-ups that were late because the shard got no CPU time.
    pub rescues: u64,
    /// Maximum delay of a tick in nanoseconds. It shows how long the shard's loop was blocked, by a task that
    /// did not yield or by lack of CPU.
    pub worst_tick_late_ns: u64,
}

/// Counters of the calling shard's timer.
#[must_use]
pub fn stats() -> WakeupTimerStats {
    if let Some(worst_tick_late_ns) = event_loop::max_timer_delay_ns() {
        return WakeupTimerStats { worst_tick_late_ns, ..WakeupTimerStats::default() };
    }
    with_wakeup_timer(|wakeup_timer| WakeupTimerStats {
        ticks: wakeup_timer.ticks.get(),
        rescues: wakeup_timer.missed_wakeups.get(),
        worst_tick_late_ns: wakeup_timer.max_tick_delay_ns.get(),
    })
    .unwrap_or_default()
}

/// Guard that keeps the shard's wake-up timer at its short interval.
#[derive(Debug)]
pub struct Outstanding {
    _private: (),
}

/// Marks the shard as having outstanding work until the returned guard is dropped. Examples are a request in
/// flight, an I/O operation, or an awaited reply from another shard.
#[must_use]
pub fn outstanding() -> Outstanding {
    with_wakeup_timer(|wakeup_timer| {
        wakeup_timer.outstanding_count.set(wakeup_timer.outstanding_count.get() + 1);
        wakeup_timer.record_activity();
    });
    Outstanding { _private: () }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        with_wakeup_timer(|wakeup_timer| {
            wakeup_timer.outstanding_count.set(wakeup_timer.outstanding_count.get().saturating_sub(1))
        });
    }
}

impl WakeupTimer {
    fn record_activity(&self) {
        self.has_activity.set(true);
        if self.is_idle.get() {
            self.restart.notify();
        }
    }
}

/// Records that a mailbox woke at `now_ns` after being signalled at `signalled_ns`.
pub(super) fn record_mailbox_wakeup(signalled_ns: u64, now_ns: u64) {
    with_wakeup_timer(|wakeup_timer| {
        wakeup_timer.record_activity();
        let deadline_ns = wakeup_timer.deadline_ns.get();
        if signalled_ns + MISSED_WAKEUP_THRESHOLD_NS < deadline_ns && deadline_ns <= now_ns {
            wakeup_timer.missed_wakeups.set(wakeup_timer.missed_wakeups.get() + 1);
        }
    });
}

/// Starts the timer of the calling shard; it ends with the executor.
pub(super) fn start() {
    let wakeup_timer = Rc::new(WakeupTimer::default());
    TIMEKEEPER.with(|cell| *cell.borrow_mut() = Some(wakeup_timer.clone()));
    spawn(run(wakeup_timer));
}

async fn run(wakeup_timer: Rc<WakeupTimer>) {
    let mut idle_intervals = 0;
    loop {
        let is_idle = idle_intervals >= IDLE_INTERVALS;
        wakeup_timer.is_idle.set(is_idle);
        let interval_ms = if is_idle { IDLE_INTERVAL_MS } else { ACTIVE_INTERVAL_MS };
        wakeup_timer.deadline_ns.set(clock::monotonic_ns() + interval_ms * 1_000_000);
        let tick = async {
            sleep(Duration::from_millis(interval_ms)).await;
        };
        if is_idle {
            future::or(tick, wakeup_timer.restart.wait()).await;
        } else {
            tick.await;
        }
        wakeup_timer.ticks.set(wakeup_timer.ticks.get() + 1);
        let tick_delay_ns = clock::monotonic_ns().saturating_sub(wakeup_timer.deadline_ns.get());
        wakeup_timer.max_tick_delay_ns.set(wakeup_timer.max_tick_delay_ns.get().max(tick_delay_ns));
        let is_active = wakeup_timer.has_activity.take() || wakeup_timer.outstanding_count.get() > 0;
        idle_intervals = if is_active { 0 } else { idle_intervals.saturating_add(1) };
    }
}

#[doc(hidden)]
pub use crate::former::rt_wakeup_timer::*;
