//! A node in virtual time: producers, one WAL with its real pacing, and background work behind the real gate.

use std::collections::VecDeque;

use chronik_wal::shard_wal::commit_pacing::CommitPacing;

use super::disk::{Disk, Operation, Profile};
use crate::gate::{Gate, Grant};
use crate::queue::Access;
use crate::{ShardLoad, WalActivity};

const STEP_US: u64 = 50;
/// The results leave this beginning out.
const WARM_UP_US: u64 = 2_000_000;
const END_US: u64 = 22_000_000;
const RECORD_BYTES: u64 = 1 << 10;

/// Write-behind waits for this much, and counts as behind from the second size on. At the third, producers wait.
const WRITE_BEHIND_BYTES: [u64; 3] = [1 << 20, 32 << 20, 48 << 20];

/// A WAL write of this size is not spaced, and none is larger than the second.
const WAL_WRITE_BYTES: [u64; 2] = [256 << 10, 4 << 20];

/// The size of one operation of write-behind, and of the other work, if the gate does not split it.
const APPEND_BYTES_MAX: u64 = 8 << 20;
const STEP_BYTES: u64 = 1 << 20;

/// The appends of slow partitions, and the interval at which the kernel writes what they leave in the page cache.
const SMALL_APPEND: (u64, u64) = (40 << 10, 8_000);
const KERNEL_WRITE_BACK_US: u64 = 5_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Producers {
    /// This many records at an interval, whatever the latency.
    Fixed { records: u64, every_us: u64 },
    /// This many records in flight.
    Waiting(u64),
    /// The first and the second alternate, each for this long.
    Alternating(&'static [Self; 2], u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Work {
    WriteBehind,
    Backlog,
    Compaction,
    SmallAppends,
}

/// Which of the mechanisms are on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) schedules: bool,
    pub(super) spaces: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Outcome {
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    /// The rates of the producers and of the background work other than write-behind, in kB/s.
    pub(super) produced: u64,
    pub(super) background: u64,
}

/// A helper thread, and the piece that it has in flight until a time.
struct Helper {
    work: Work,
    is_waiting: bool,
    piece: Option<(u64, Grant, u64)>,
}

struct Node {
    settings: Settings,
    disk: Disk,
    gate: Gate<usize>,
    load: ShardLoad,
    pacing: CommitPacing,
    /// The arrival time and number of the records that wait for a WAL write.
    pending: VecDeque<(u64, u64)>,
    /// The WAL write in flight: its start, its end, and how many of those entries it has.
    write: Option<(u64, u64, usize)>,
    unwritten_bytes: u64,
    helpers: Vec<Helper>,
    next_append_us: u64,
    dirty_bytes: u64,
    latencies_us: Vec<(u64, u64)>,
    background_bytes: u64,
}

/// Runs the producers for 20 s beside write-behind and this other work.
pub(super) fn run(profile: Profile, producers: Producers, work: &[Work], settings: Settings) -> Outcome {
    let helper = |work: &Work| Helper { work: *work, is_waiting: false, piece: None };
    let mut node = Node {
        settings,
        disk: Disk::new(profile),
        gate: Gate::new(0),
        load: ShardLoad::default(),
        pacing: CommitPacing::default(),
        pending: VecDeque::new(),
        write: None,
        unwritten_bytes: 0,
        helpers: [Work::WriteBehind].iter().chain(work).map(helper).collect(),
        next_append_us: 0,
        dirty_bytes: 0,
        latencies_us: Vec::new(),
        background_bytes: 0,
    };
    for now_us in (0..END_US).step_by(STEP_US as usize) {
        node.complete_wal_write(now_us);
        node.produce(producers, now_us);
        node.start_wal_write(now_us);
        node.run_helpers(now_us);
    }
    node.outcome()
}

impl Node {
    fn produce(&mut self, producers: Producers, now_us: u64) {
        let records = match producers {
            Producers::Alternating(both, period_us) => {
                return self.produce(both[(now_us / period_us % 2) as usize], now_us);
            }
            Producers::Fixed { records, every_us } => records * u64::from(now_us.is_multiple_of(every_us)),
            Producers::Waiting(records) => records * u64::from(self.pending.is_empty()),
        };
        self.pending.extend((records > 0).then_some((now_us, records)));
    }

    fn start_wal_write(&mut self, now_us: u64) {
        if self.write.is_some() || self.pending.is_empty() || self.unwritten_bytes >= WRITE_BEHIND_BYTES[2] {
            return;
        }
        let (mut count, mut bytes) = (0, 0);
        while let Some((_, records)) = self.pending.get(count).filter(|_| bytes < WAL_WRITE_BYTES[1]) {
            (count, bytes) = (count + 1, bytes + records * RECORD_BYTES);
        }
        let spacing_ms = if bytes < WAL_WRITE_BYTES[0] { self.spacing_ms() } else { 0 };
        if now_us / 1_000 >= self.pacing.write_started_ms + spacing_ms {
            self.pacing.write_started_ms = now_us / 1_000;
            let end_us = self.disk.submit(now_us, Operation::SyncedWrite, bytes.next_multiple_of(4 << 10));
            self.write = Some((now_us, end_us, count));
        }
    }

    fn spacing_ms(&self) -> u64 {
        if self.settings.spaces { self.pacing.interval_ms() } else { 0 }
    }

    fn complete_wal_write(&mut self, now_us: u64) {
        let Some((start_us, _, count)) = self.write.take_if(|(_, end_us, _)| *end_us <= now_us) else {
            return;
        };
        let mut total = 0;
        for (arrival_us, records) in self.pending.drain(..count) {
            total += records;
            self.latencies_us.extend((now_us >= WARM_UP_US).then_some((now_us - arrival_us, records)));
        }
        self.unwritten_bytes += total * RECORD_BYTES;
        self.pacing.write_done(now_us / 1_000);
        self.pacing.record_committed(total);
        self.load.record_wal_write((total * RECORD_BYTES) as usize, now_us - start_us, false);
    }

    fn run_helpers(&mut self, now_us: u64) {
        if now_us.is_multiple_of(KERNEL_WRITE_BACK_US) && self.dirty_bytes > 0 {
            self.disk.submit(now_us, Operation::Write, std::mem::take(&mut self.dirty_bytes));
        }
        for index in 0..self.helpers.len() {
            let Helper { work, is_waiting, ref mut piece } = self.helpers[index];
            if let Some((_, grant, bytes)) = piece.take_if(|(end_us, ..)| *end_us <= now_us) {
                self.gate.complete(grant, now_us);
                match work {
                    Work::WriteBehind => self.unwritten_bytes -= bytes,
                    _ => self.background_bytes += bytes * u64::from(now_us >= WARM_UP_US),
                }
            }
            if !is_waiting && self.helpers[index].piece.is_none() && self.has_work(work, now_us) {
                self.helpers[index].is_waiting = true;
                self.gate.push(if work == Work::Backlog { Access::Read } else { Access::Write }, index);
            }
        }
        if self.helpers.iter().any(|helper| helper.is_waiting) {
            self.adjust(now_us);
        }
        while let Some((index, grant)) = self.gate.grant(now_us) {
            let (bytes, end_us) = self.perform(self.helpers[index].work, grant.bytes, now_us);
            self.helpers[index].is_waiting = false;
            self.helpers[index].piece = Some((end_us, grant, bytes));
        }
    }

    fn has_work(&self, work: Work, now_us: u64) -> bool {
        match work {
            Work::WriteBehind => self.unwritten_bytes >= WRITE_BEHIND_BYTES[0],
            Work::SmallAppends => now_us >= self.next_append_us,
            // The scheduler first sees the disk without this work.
            Work::Backlog | Work::Compaction => now_us >= WARM_UP_US,
        }
    }

    fn adjust(&mut self, now_us: u64) {
        let [_, behind, full] = WRITE_BEHIND_BYTES;
        let backlog_percent = self.unwritten_bytes.saturating_sub(behind) * 200 / (full - behind);
        self.load
            .set_pressure(if self.settings.schedules { backlog_percent } else { 100 }, self.spacing_ms() > 0);
        self.gate.adjust(now_us, || {
            let mut activity = WalActivity::default();
            self.load.drain_into(&mut activity);
            activity
        });
    }

    /// Returns the size of the piece and when it completes.
    fn perform(&mut self, work: Work, bytes_max: u64, now_us: u64) -> (u64, u64) {
        let bytes_max = if self.gate.window.is_limited() { bytes_max } else { APPEND_BYTES_MAX };
        let (operation, bytes) = match work {
            Work::WriteBehind => (Operation::Write, bytes_max.min(self.unwritten_bytes)),
            Work::Backlog => (Operation::Read, bytes_max.min(STEP_BYTES)),
            Work::Compaction => (Operation::Write, bytes_max.min(STEP_BYTES)),
            Work::SmallAppends => {
                let (bytes, window) = (SMALL_APPEND.0, &mut self.gate.window);
                self.next_append_us = now_us + SMALL_APPEND.1;
                if !window.needs_write_back(bytes) {
                    self.dirty_bytes += bytes;
                    return (bytes, now_us);
                }
                (
                    if window.needs_flush_after(bytes) { Operation::SyncedWrite } else { Operation::Write },
                    bytes,
                )
            }
        };
        (bytes, self.disk.submit(now_us, operation, bytes))
    }

    fn outcome(mut self) -> Outcome {
        self.latencies_us.sort_unstable();
        let (total, millis) = (
            self.latencies_us.iter().map(|(_, records)| records).sum::<u64>(),
            (END_US - WARM_UP_US) / 1_000,
        );
        let percentile = |percent: u64| {
            let mut seen = 0;
            let is_reached = |(_, records): &&(u64, u64)| {
                seen += records;
                seen * 100 >= total * percent
            };
            self.latencies_us.iter().find(is_reached).map_or(0, |(latency_us, _)| *latency_us)
        };
        let (produced, background) = (total * RECORD_BYTES / millis, self.background_bytes / millis);
        Outcome { p50_us: percentile(50), p99_us: percentile(99), produced, background }
    }
}
