//! Decides which background operation gets the disk next, and when. Pure; the scheduler, the disk model and the simulator each
//! own one.
//!
//! Invariant: every waiter becomes the first in line, and then waits at most [`WAIT_US_MAX`], so nothing starves.

use crate::queue::{Access, WaitQueue};
use crate::window::{ADJUST_INTERVAL_US, WalActivity, Window};

/// Maximum time that an operation which cannot be split holds up the next one.
pub(super) const WAIT_US_MAX: u64 = 20_000;

/// Shorter pauses add up until they are worth a sleep.
const PAUSE_US_MIN: u64 = 200;

/// The waiters for one disk, and the limit on their I/O.
#[derive(Debug)]
pub struct Gate<T> {
    pub(super) window: Window,
    pub(super) adjusted_at_us: u64,
    paused_until_us: u64,
    granted_at_us: u64,
    pub(super) in_flight_bytes: u64,
    pub(super) waiting: WaitQueue<T>,
}

/// The permission for one piece, or for one operation without a size.
#[derive(Clone, Copy, Debug)]
pub struct Grant {
    access: Access,
    /// The size of the piece.
    pub(super) bytes: u64,
    at_us: u64,
}

impl<T> Gate<T> {
    /// Creates a gate that sets no limit yet.
    #[must_use]
    pub fn new(now_us: u64) -> Self {
        Self {
            window: Window::default(),
            adjusted_at_us: now_us,
            paused_until_us: now_us,
            granted_at_us: now_us,
            in_flight_bytes: 0,
            waiting: WaitQueue::new(),
        }
    }

    /// Adjusts the window to the WAL's activity since the last time, if that is due. Returns whether it was.
    pub fn adjust(&mut self, now_us: u64, take_activity: impl FnOnce() -> WalActivity) -> bool {
        let elapsed_us = now_us.saturating_sub(self.adjusted_at_us);
        let is_due = elapsed_us >= ADJUST_INTERVAL_US;
        if is_due {
            self.window.adjust(elapsed_us, take_activity());
            self.adjusted_at_us = now_us;
        }
        is_due
    }

    /// Adds a waiter.
    pub fn push(&mut self, access: Access, waiter: T) {
        self.waiting.push(access, waiter);
    }

    /// Returns how long the first queued piece must wait unless another completes, or `None` if the queue is empty.
    pub fn wait_us(&self, now_us: u64) -> Option<u64> {
        self.waiting.first()?;
        let pause_us = self.paused_until_us.saturating_sub(now_us);
        Some(if !self.has_space() {
            (self.granted_at_us + WAIT_US_MAX).saturating_sub(now_us)
        } else if self.window.is_limited() && pause_us >= PAUSE_US_MIN {
            pause_us
        } else {
            0
        })
    }

    /// Returns whether the window has space for another piece.
    pub(super) fn has_space(&self) -> bool {
        !self.window.is_limited() || self.window.admits(self.in_flight_bytes)
    }

    /// Lets the first in line start, unless it must wait.
    pub fn grant(&mut self, now_us: u64) -> Option<(T, Grant)> {
        self.wait_us(now_us).filter(|wait_us| *wait_us == 0)?;
        let (access, waiter) = self.waiting.remove_first()?;
        let bytes = self.window.chunk_bytes();
        self.in_flight_bytes += bytes;
        self.granted_at_us = now_us;
        Some((waiter, Grant { access, bytes, at_us: now_us }))
    }

    /// Reports that a granted operation has ended.
    pub fn complete(&mut self, grant: Grant, now_us: u64) {
        self.in_flight_bytes -= grant.bytes;
        let took_us = now_us - grant.at_us;
        let pause_us = match grant.access {
            Access::Read => self.window.read_pause_us(took_us),
            Access::Write => self.window.pause_us(took_us),
        };
        self.waiting.charge(grant.access, took_us + pause_us);
        self.paused_until_us = (self.paused_until_us.max(now_us) + pause_us).min(now_us + WAIT_US_MAX);
    }
}
