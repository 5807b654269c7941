//! Keeps large entries from filling the WAL's disk, if that is not the data directory's. Part of the [`ShardContext`].
//!
//! A segment that an entry needs after its acceptance cannot be denied. A large entry therefore gets its segment first, for
//! which a leader must send it twice. That is skipped while a recent measurement shows plenty of space.

use super::MEASURE_EVERY_MS;
use super::admission::{LASTING_RESEND_PAUSE_MS, ORDINARY_BYTES_MAX};
use crate::context::ShardContext;
use crate::{Job, JobOwner};

/// The assumed speed of preparing a WAL segment, from which the pause for an entry that waits for one follows.
const PREPARED_BYTES_PER_MS: u64 = 256 << 10;

/// Time for which a measurement is trusted.
const MEASUREMENT_TTL_MS: u64 = 5_000;

/// What a shard knows about a separate WAL disk.
#[derive(Debug, Default)]
pub(super) struct WalDisk {
    /// The free bytes and the time of the last measurement, which only large entries cause.
    measurement: Option<(u64, u64)>,
    is_measuring: bool,
    /// Until when a leader's entry counts as waiting for a segment.
    awaits_segment_until_ms: u64,
}

impl ShardContext {
    fn has_separate_wal_disk(&self) -> bool {
        self.disk_space.has_floors && !self.disk_space.limits_wal
    }

    /// Whether every shard could accept several such entries and memory budgets before it measures again.
    fn has_plenty_on_wal_disk(&mut self, bytes: usize) -> bool {
        let (disk, now_ms) = (&mut self.disk_space.wal_disk, self.now.mono_ms);
        let measurement = disk.measurement;
        let is_due = measurement.is_none_or(|(_, at_ms)| now_ms >= at_ms + MEASURE_EVERY_MS);
        if is_due && !std::mem::replace(&mut disk.is_measuring, true) {
            self.start_job(JobOwner::WalFreeSpace, Job::FreeSpace(self.wal.directory().to_owned()));
        }
        let needed_bytes = 4 * (self.limits.tail_bytes_max + bytes as u64) * u64::from(self.shard_count);
        measurement.is_some_and(|(free_bytes, at_ms)| {
            now_ms < at_ms + MEASUREMENT_TTL_MS
                && free_bytes > self.limits.disk_reserve_bytes.saturating_add(needed_bytes)
        })
    }

    pub(crate) fn on_wal_disk_measured(&mut self, free_bytes: Option<u64>) {
        let disk = &mut self.disk_space.wal_disk;
        (disk.measurement, disk.is_measuring) = (Some((free_bytes.unwrap_or(0), self.now.mono_ms)), false);
    }

    /// Whether the WAL's disk has space for an entry. Requests a segment for it if that is uncertain.
    pub(super) fn has_segment_on_wal_disk(&mut self, bytes: usize) -> bool {
        bytes <= ORDINARY_BYTES_MAX
            || !self.has_separate_wal_disk()
            || self.has_plenty_on_wal_disk(bytes)
            || self.wal.request_space_above_floor(bytes)
    }

    /// Whether the WAL can take a leader's entry of `bytes`. If not, the leader stays paused while its segment is prepared.
    pub(crate) fn has_segment_for_entry(&mut self, bytes: usize) -> bool {
        if bytes <= ORDINARY_BYTES_MAX {
            return true;
        }
        // Another large entry of this step may count on the same segment.
        let received_bytes = self.driver.received_entry_bytes();
        if self.has_segment_on_wal_disk(
            bytes + if received_bytes > ORDINARY_BYTES_MAX { received_bytes } else { 0 },
        ) {
            return true;
        }
        self.disk_space.wal_disk.awaits_segment_until_ms = self.now.mono_ms + 3 * LASTING_RESEND_PAUSE_MS;
        self.pause_leaders(if self.disk_is_full() {
            LASTING_RESEND_PAUSE_MS
        } else {
            bytes as u64 / PREPARED_BYTES_PER_MS
        });
        false
    }

    /// Whether a leader's entry has recently found no segment on a separate WAL disk.
    pub(crate) fn awaits_wal_segment(&self) -> bool {
        self.now.mono_ms < self.disk_space.wal_disk.awaits_segment_until_ms
    }

    /// Whether the WAL has found no space on a separate disk.
    pub(crate) fn is_wal_disk_full(&self) -> bool {
        self.has_separate_wal_disk() && (self.wal.disk_is_full() || self.awaits_wal_segment())
    }
}
