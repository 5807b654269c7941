//! Metrics for pauses, by cause. A pause is a delay of a shard's responses that is longer than [`PAUSE_MS`].
//!
//! Each shard records its own pauses. A pause is counted, and logged at `debug` level when it ends
//! (`--log info,chronik_core=debug`).

use super::Counter;

/// A delay longer than this counts as a pause.
pub const PAUSE_MS: u64 = 10;

/// The cause of a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// One WAL write and its sync were slow.
    Disk,
    /// Batches waited for WAL space or memory because writes to the partition files were behind.
    Room,
    /// One shard step did a lot of work.
    Work,
    /// The thread was not running for most of one shard step: other threads had the CPU, or the machine was
    /// stalled.
    Processor,
}

impl Cause {
    /// All causes.
    pub const ALL: [Self; 4] = [Self::Disk, Self::Room, Self::Work, Self::Processor];

    /// Returns the name used in metrics and in the server log.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Room => "room",
            Self::Work => "work",
            Self::Processor => "processor",
        }
    }

    /// Returns the cause for a shard step that took `took_ms` and used `cpu_ms` of CPU time.
    #[must_use]
    pub fn of_step(took_ms: u64, cpu_ms: u64) -> Self {
        if cpu_ms * 2 < took_ms { Self::Processor } else { Self::Work }
    }
}

/// The pauses of one cause.
#[derive(Debug, Default)]
pub struct Pause {
    /// Number of pauses.
    pub count: Counter,
    /// Total duration of the pauses, in microseconds.
    pub took_us: Counter,
}

/// The pauses of a shard.
#[derive(Debug, Default)]
pub struct Pauses([Pause; Cause::ALL.len()]);

impl Pauses {
    /// Records a delay if it is long enough to be a pause, and returns whether it was.
    pub fn record(&self, cause: Cause, took_ms: u64) -> bool {
        let is_pause = took_ms > PAUSE_MS;
        if is_pause {
            let pause = self.of(cause);
            pause.count.add(1);
            pause.took_us.add(took_ms * 1_000);
            tracing::debug!(cause = cause.name(), took_ms, "paused");
        }
        is_pause
    }

    /// Returns the pauses of one cause.
    #[must_use]
    pub fn of(&self, cause: Cause) -> &Pause {
        &self.0[cause as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_under_its_cause() {
        let pauses = Pauses::default();
        assert!(!pauses.record(Cause::Disk, PAUSE_MS));
        assert!(pauses.record(Cause::of_step(30, 14), 30) && pauses.record(Cause::of_step(30, 15), 30));
        assert!(pauses.record(Cause::Processor, 12));
        let found = Cause::ALL.map(|cause| {
            let pause = pauses.of(cause);
            (cause.name(), pause.count.get(), pause.took_us.get())
        });
        assert_eq!(found, [("disk", 0, 0), ("room", 0, 0), ("work", 1, 30_000), ("processor", 2, 42_000)]);
    }
}
