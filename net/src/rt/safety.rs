//! The safety timer of a shard on glommio, which ensures that no wake-up is delayed by more than its
//! interval. The event loop needs no such timer, and only measures how late its own timers fire.
//!
//! glommio can park although tasks are runnable (core/docs/design.md, Runtime). This timer ends any such
//! sleep. It fires every [`ACTIVE_INTERVAL_MS`] while work is outstanding or recently was, and every
//! [`QUIET_INTERVAL_MS`] otherwise, so that an idle shard costs nothing but never hangs forever. It runs on
//! each shard started by [`super::executor::run_shards`], and all its state is shard-local.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future;

use super::clock;
use super::event::Event;
use super::event_loop;
use super::executor::{sleep, spawn};

/// Interval while work is outstanding: half of the maximum wake-up delay of 20 ms.
pub const ACTIVE_INTERVAL_MS: u64 = 10;
/// Interval on an idle shard, as a backstop against unforeseen faults.
pub const QUIET_INTERVAL_MS: u64 = 1_000;
/// Number of active intervals without outstanding work before the timer slows down. Speeding it up again
/// costs a task run, which a busy shard should not pay for each request.
const CALM_INTERVALS: u32 = 10;
/// A mailbox wake-up counts as a rescue by the timer if it was signalled more than this long before a tick
/// and delivered only after it.
const PROMPT_NS: u64 = 1_000_000;

#[derive(Default)]
struct Timekeeper {
    outstanding: Cell<usize>,
    /// Set by any activity since the last tick.
    touched: Cell<bool>,
    quiet: Cell<bool>,
    /// Deadline of the current timer, in monotonic nanoseconds.
    due_ns: Cell<u64>,
    rescues: Cell<u64>,
    ticks: Cell<u64>,
    worst_tick_late_ns: Cell<u64>,
    restart: Event,
}

thread_local! {
    static TIMEKEEPER: RefCell<Option<Rc<Timekeeper>>> = const { RefCell::new(None) };
}

fn with<R>(act: impl FnOnce(&Rc<Timekeeper>) -> R) -> Option<R> {
    TIMEKEEPER.with(|cell| cell.borrow().as_ref().map(act))
}

/// Counters of the shard's safety timer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SafetyStats {
    /// Ticks of the timer.
    pub ticks: u64,
    /// Mailbox wake-ups that were delivered only after a tick, although they were signalled more than a
    /// millisecond before it. This is an upper bound on the wake-ups that the runtime lost, because it also
    /// counts a shard that got no CPU.
    pub rescues: u64,
    /// Maximum delay of a tick in nanoseconds. It shows how long the shard's loop was blocked, by a task that
    /// did not yield or by lack of CPU.
    pub worst_tick_late_ns: u64,
}

/// Counters of the calling shard's timer.
#[must_use]
pub fn stats() -> SafetyStats {
    if let Some(worst_tick_late_ns) = event_loop::worst_late_ns() {
        return SafetyStats { worst_tick_late_ns, ..SafetyStats::default() };
    }
    with(|keeper| SafetyStats {
        ticks: keeper.ticks.get(),
        rescues: keeper.rescues.get(),
        worst_tick_late_ns: keeper.worst_tick_late_ns.get(),
    })
    .unwrap_or_default()
}

/// Guard that keeps the shard's safety timer at its short interval.
#[derive(Debug)]
pub struct Outstanding {
    _private: (),
}

/// Marks work as outstanding on this shard, such as a request, an I/O operation or a reply from another
/// shard.
#[must_use]
pub fn outstanding() -> Outstanding {
    with(|keeper| {
        keeper.outstanding.set(keeper.outstanding.get() + 1);
        keeper.touch();
    });
    Outstanding { _private: () }
}

impl Drop for Outstanding {
    fn drop(&mut self) {
        with(|keeper| keeper.outstanding.set(keeper.outstanding.get().saturating_sub(1)));
    }
}

impl Timekeeper {
    fn touch(&self) {
        self.touched.set(true);
        if self.quiet.get() {
            self.restart.notify();
        }
    }
}

/// Records that a mailbox woke at `now_ns` after being signalled at `rung_ns`.
pub(super) fn note_wake(rung_ns: u64, now_ns: u64) {
    with(|keeper| {
        keeper.touch();
        let due_ns = keeper.due_ns.get();
        if rung_ns + PROMPT_NS < due_ns && due_ns <= now_ns {
            keeper.rescues.set(keeper.rescues.get() + 1);
        }
    });
}

/// Starts the timer of the calling shard; it ends with the executor.
pub(super) fn start() {
    let keeper = Rc::new(Timekeeper::default());
    TIMEKEEPER.with(|cell| *cell.borrow_mut() = Some(keeper.clone()));
    spawn(run(keeper));
}

async fn run(keeper: Rc<Timekeeper>) {
    let mut calm_intervals = 0;
    loop {
        let quiet = calm_intervals >= CALM_INTERVALS;
        keeper.quiet.set(quiet);
        let interval_ms = if quiet { QUIET_INTERVAL_MS } else { ACTIVE_INTERVAL_MS };
        keeper.due_ns.set(clock::monotonic_ns() + interval_ms * 1_000_000);
        let tick = async {
            sleep(Duration::from_millis(interval_ms)).await;
        };
        if quiet {
            future::or(tick, keeper.restart.wait()).await;
        } else {
            tick.await;
        }
        keeper.ticks.set(keeper.ticks.get() + 1);
        let late_ns = clock::monotonic_ns().saturating_sub(keeper.due_ns.get());
        keeper.worst_tick_late_ns.set(keeper.worst_tick_late_ns.get().max(late_ns));
        let active = keeper.touched.take() || keeper.outstanding.get() > 0;
        calm_intervals = if active { 0 } else { calm_intervals.saturating_add(1) };
    }
}
