//! The state of the whole machine: its pending disk work, and its CPU use, which tells whether it was saturated.

use std::process::Command;
use std::time::Duration;

use chronik_wal::disk::{Disk, OsDisk};

use crate::paths;
use crate::process::Process;

/// Share of all cores, including stolen time, from which threads often wait for a core.
const SATURATED_PERCENT: f64 = 85.0;

/// Deletions have ended when the free space grows by less than [`DELETING_BYTES_MIN`] in this time.
const DELETION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const DELETING_BYTES_MIN: u64 = 1 << 20;

/// The machine's CPU time since boot, in clock ticks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CpuTimes {
    total: f64,
    nice: f64,
    idle: f64,
    steal: f64,
}

/// The CPU use during a run, in percent of all cores.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CpuUse {
    pub(crate) busy_percent: f64,
    /// The part of the busy time that programs with a lowered priority have used.
    pub(crate) nice_percent: f64,
    /// The time in which the host ran something else although this machine had work.
    pub(crate) steal_percent: f64,
}

impl CpuTimes {
    pub(crate) fn now() -> Self {
        Self::parse(&std::fs::read_to_string("/proc/stat").expect("Linux has /proc/stat"))
    }

    fn parse(stat: &str) -> Self {
        // user, nice, system, idle, iowait, irq, softirq, steal
        let ticks: Vec<f64> =
            stat.split_whitespace().skip(1).take(8).map(|field| field.parse().expect("a number")).collect();
        Self { total: ticks.iter().sum(), nice: ticks[1], idle: ticks[3] + ticks[4], steal: ticks[7] }
    }

    pub(crate) fn since(self, before: Self) -> CpuUse {
        let percent = |ticks: f64| ticks * 100.0 / (self.total - before.total).max(1.0);
        CpuUse {
            busy_percent: 100.0 - percent(self.idle - before.idle),
            nice_percent: percent(self.nice - before.nice),
            steal_percent: percent(self.steal - before.steal),
        }
    }
}

impl CpuUse {
    pub(crate) fn is_saturated(self) -> bool {
        self.busy_percent >= SATURATED_PERCENT
    }
}

/// Writes all dirty pages to disk, so that they do not disturb the next run.
pub(crate) fn sync_disks() {
    const TIMEOUT: Duration = Duration::from_secs(600);
    let status =
        Process::spawn("sync", &mut Command::new("sync")).expect("sync can be started").wait(TIMEOUT);
    assert!(status.is_some_and(|status| status.success()), "sync has failed or timed out: {status:?}");
}

/// Waits until the brokers have freed the files of deleted topics, so that this does not disturb the next run.
pub(crate) fn wait_for_deletions() {
    let directory = paths::profile_directory();
    let free_bytes = || OsDisk.free_space(&directory).expect("the free space can be read");
    wait_while_space_grows(free_bytes, DELETION_CHECK_INTERVAL);
}

fn wait_while_space_grows(mut free_bytes: impl FnMut() -> u64, interval: Duration) {
    let mut before = free_bytes();
    loop {
        std::thread::sleep(interval);
        let after = free_bytes();
        if after < before + DELETING_BYTES_MIN {
            return;
        }
        before = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_deletions_ends_when_the_free_space_stops_growing() {
        for free_mib in [&[9, 9][..], &[9, 5], &[9, 500, 900, 900]] {
            let mut readings = free_mib.iter();
            wait_while_space_grows(|| readings.next().unwrap() << 20, Duration::ZERO);
            assert_eq!(readings.len(), 0, "{free_mib:?}");
        }
    }

    #[test]
    fn stolen_time_counts_as_busy_and_waiting_for_the_disk_does_not() {
        let before = CpuTimes::parse("cpu  10 0 10 10 10 0 0 10 0 0\ncpu0 1");
        let used = CpuTimes::parse("cpu  55 5 30 15 15 0 0 30 0 0\ncpu0 1").since(before);
        assert_eq!(used, CpuUse { busy_percent: 90.0, nice_percent: 5.0, steal_percent: 20.0 });
        assert!(used.is_saturated());
    }
}
