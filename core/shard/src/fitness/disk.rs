//! Watches the disk operations and the queue of one shard. Pure.
//!
//! Invariant: a stall is counted in checks, which are at least a second apart, and not on the clock. A paused
//! process therefore does not mistake the pause for a stall of its disk.

use crate::JobOwner;
use crate::context::ShardContext;

/// Time without a completed WAL write after which the disk counts as stalled.
const WAL_STALL_MS: u64 = 3_000;
/// The same for a job on partition files, which also waits for the I/O scheduler.
const FILE_STALL_MS: u64 = 5_000;

/// A working disk writes at least this much per second. A larger WAL write extends both times accordingly.
const BYTES_PER_SECOND_MIN: u64 = 16 << 20;
/// Number of checks for which that extension lasts, because the batch is then copied to its partition file.
const EXTENDED_CHECKS: u32 = 30;

/// The result of one check.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskSample {
    /// The mean duration of the WAL writes since the last check, or the age of one that is overdue.
    pub(super) latency_ms: Option<u64>,
    /// The longest wait in the shard's queue since the last check.
    pub(super) backlog_ms: u64,
    /// The age of the oldest pending operation.
    pub(crate) pending_ms: u64,
    pub(crate) is_stalled: bool,
    pub(crate) is_full: bool,
}

/// The oldest pending operation of one kind.
#[derive(Debug, Default)]
struct OldestOperation {
    id: Option<u64>,
    age_ms: u64,
}

impl OldestOperation {
    fn update_age(&mut self, id: Option<u64>) -> u64 {
        self.age_ms = if id.is_some() && id == self.id { self.age_ms + super::CHECK_MS } else { 0 };
        self.id = id;
        self.age_ms
    }
}

#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    wal: OldestOperation,
    /// Like `wal`, but each completed piece of the segment that the write waits for resets it.
    wal_progress: OldestOperation,
    files: OldestOperation,
    stall_extension_ms: u64,
    extension_checks_remaining: u32,
    writes: u64,
    total_write_ms: u64,
    backlog_ms: u64,
    /// Whether the disk has rejected the WAL write in flight.
    pub(crate) is_write_rejected: bool,
    pub(crate) last_sample: DiskSample,
}

impl DiskMonitor {
    /// Returns whether an operation has been pending for longer than it takes to detect a stall of the WAL.
    pub(crate) fn is_long_stalled(&self) -> bool {
        self.last_sample.pending_ms > WAL_STALL_MS
    }

    pub(crate) fn write_started(&mut self, bytes: usize) {
        let extension_ms = bytes as u64 / BYTES_PER_SECOND_MIN * 1_000;
        if extension_ms > 0 {
            (self.stall_extension_ms, self.extension_checks_remaining) =
                (extension_ms.max(self.stall_extension_ms), EXTENDED_CHECKS);
        }
    }

    /// Records that a piece of a new WAL segment was written while no WAL write was in flight.
    pub(crate) fn segment_progressed(&mut self) {
        self.wal_progress = OldestOperation::default();
    }

    pub(crate) fn record_backlog(&mut self, backlog_ms: u64) {
        self.backlog_ms = self.backlog_ms.max(backlog_ms);
    }

    pub(crate) fn write_done(&mut self, took_ms: u64) {
        self.writes += 1;
        self.total_write_ms += took_ms;
        self.is_write_rejected = false;
    }

    pub(super) fn check(&mut self, context: &ShardContext) -> DiskSample {
        use JobOwner::{CatchUp, CoordinatorLoad, Fetch, Files, Offsets, ReadAhead};
        let (wal, timing) = (&context.wal, context.limits.timing);
        let write = (wal.has_pending() || wal.in_flight().is_some()).then_some(wal.durable_write().0);
        let (waited_ms, wal_ms) = (self.wal.update_age(write), self.wal_progress.update_age(write));
        let job = context.jobs.iter().find(|(_, owner)| {
            matches!(
                owner,
                Files(_)
                    | Fetch { .. }
                    | Offsets { .. }
                    | CatchUp { .. }
                    | CoordinatorLoad(..)
                    | ReadAhead(_)
            )
        });
        let files_ms = self.files.update_age(job.map(|(id, _)| id.0));
        let is_full = context.disk_space.is_low() || context.disk_is_full() || self.is_write_rejected;
        let mean_ms = std::mem::take(&mut self.total_write_ms).checked_div(std::mem::take(&mut self.writes));
        let stall_ms = |ms| timing.scaled(ms) + self.stall_extension_ms;
        self.last_sample = DiskSample {
            latency_ms: mean_ms.or((waited_ms > 0).then_some(waited_ms)),
            backlog_ms: std::mem::take(&mut self.backlog_ms),
            pending_ms: wal_ms.max(files_ms),
            is_stalled: !is_full && (wal_ms >= stall_ms(WAL_STALL_MS) || files_ms >= stall_ms(FILE_STALL_MS)),
            // The WAL's denial of a segment ends before the leader sends its entry again.
            is_full: is_full
                || context.rejected_batch_bytes().is_some()
                || self.last_sample.is_full && context.awaits_wal_segment(),
        };
        self.extension_checks_remaining = self.extension_checks_remaining.saturating_sub(1);
        if self.extension_checks_remaining == 0 {
            self.stall_extension_ms = 0;
        }
        self.last_sample
    }
}
