//! Decides how much background I/O a disk gets beside its WAL writes. Pure.
//!
//! The *window* is the number of background bytes that may be in flight. It shrinks while WAL writes are slower
//! than without background work, and grows otherwise. A small window also leaves a pause after each piece.
//!
//! Invariant: the window keeps up with the WAL's own traffic and with the shards' backlog, whatever the latency.

use std::ops::RangeInclusive;

use chronik_wal::disk::BLOCK_BYTES;

/// Time between two adjustments.
pub(super) const ADJUST_INTERVAL_US: u64 = 10_000;

/// Time without a WAL write after which background work gets the whole disk.
const WAL_IDLE_THRESHOLD_US: u64 = 50_000;

const BYTES_MIN: u64 = 64 << 10;
/// A window of this size is no limit.
const BYTES_MAX: u64 = 8 << 20;
/// The smallest window without pauses. With the smallest window, the disk is therefore in use a quarter of the time.
const UNPAUSED_WINDOW_BYTES_MIN: u64 = 256 << 10;
/// Traffic or a backlog that needs a window of this size is a heavy load.
const HEAVY_LOAD_WINDOW_BYTES_MIN: u64 = 2 * UNPAUSED_WINDOW_BYTES_MIN;

/// Smaller pieces would cost more CPU time and disk operations without lowering the latency.
const CHUNK_BYTES: RangeInclusive<u64> = 128 << 10..=2 << 20;

/// Background work may raise the WAL latency by half, and by this much.
const LATENCY_TOLERANCE_US: u64 = 300;

/// The window holds at least this many average WAL writes, and what the WAL writes in this time.
const WAL_WRITES_MIN: u64 = 2;
const WAL_TRAFFIC_MS: u64 = 4;
/// That time while the write cache acknowledges all records. Small pieces would then only cost CPU time.
const CACHED_WAL_TRAFFIC_MS: u64 = 32;

/// Many pieces fit between WAL writes that are further apart than this.
const SPARSE_WAL_WRITE_GAP_US: u64 = 1_000;

/// Pauses leave background work at least this multiple of the WAL's rate.
const WAL_RATE_MULTIPLE_MIN: u64 = 4;
/// That multiple for writes on a throttled machine. Write-behind must only keep up, while a reader must catch up.
const THROTTLED_WAL_RATE_MULTIPLE_MIN: u64 = 2;

/// On a throttled machine, the pauses are those of a window that is smaller by this factor.
const THROTTLED_DIVISOR: u64 = 2;

/// While the WAL is idle, larger writes stay in the page cache, so that compaction need not wait for each.
const SMALL_APPEND_BYTES_MAX: u64 = 256 << 10;

/// While the WAL is idle, the disk's cache is flushed after this many bytes of small appends.
const UNFLUSHED_BYTES_MAX: u64 = 256 << 10;

/// The WAL writes of all shards since the last adjustment.
#[derive(Clone, Copy, Debug, Default)]
pub struct WalActivity {
    pub(super) writes: u64,
    /// The writes among them that held only batches from the write cache.
    pub(super) cached_writes: u64,
    pub(super) bytes: u64,
    pub(super) busy_us: u64,
    /// The sum of the squared latencies.
    pub(super) latency_squares_sum: u64,
    /// The highest `Shard::backlog_percent`.
    pub(super) backlog_percent: u64,
    /// Whether a shard has spaced its writes, because a limit on disk operations or CPU time stalls it.
    pub(super) is_throttled: bool,
}

impl WalActivity {
    /// Returns the window that the backlog needs.
    fn backlog_floor_bytes(self) -> u64 {
        BYTES_MIN << (u64::from((BYTES_MAX / BYTES_MIN).ilog2()) * self.backlog_percent.min(100) / 100)
    }
}

/// The limit on one disk's background I/O.
#[derive(Debug)]
pub(super) struct Window {
    bytes: u64,
    /// The size that the WAL latency alone would allow.
    latency_limit_bytes: u64,
    /// The size that is granted whatever the latency.
    guaranteed_bytes: u64,
    /// The size that determines the pauses.
    paced_bytes: u64,
    wal_bytes_per_ms: u64,
    /// The WAL latency with little or no background work.
    baseline_latency_us: Option<u64>,
    wal_idle_us: u64,
    /// Time since the last WAL write that held more than cached batches.
    only_cached_us: u64,
    is_throttled: bool,
    has_small_backlog: bool,
    /// The appends between loads since the last flush.
    unflushed_bytes: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            bytes: BYTES_MAX,
            latency_limit_bytes: BYTES_MIN,
            guaranteed_bytes: BYTES_MAX,
            paced_bytes: BYTES_MAX,
            wal_bytes_per_ms: 0,
            baseline_latency_us: None,
            wal_idle_us: WAL_IDLE_THRESHOLD_US,
            only_cached_us: 0,
            is_throttled: false,
            has_small_backlog: true,
            unflushed_bytes: 0,
        }
    }
}

impl Window {
    /// Adjusts the window. Only background work calls this, so a long `elapsed_us` means that there was none.
    pub(super) fn adjust(&mut self, elapsed_us: u64, wal: WalActivity) {
        self.wal_idle_us = if wal.writes == 0 { self.wal_idle_us + elapsed_us } else { 0 };
        self.only_cached_us =
            if wal.writes <= wal.cached_writes { self.only_cached_us + elapsed_us } else { 0 };
        self.is_throttled = wal.is_throttled;
        // Requests arrive during a slow write more often than during a fast one, so each counts by its duration.
        if let Some(latency_us) = wal.latency_squares_sum.checked_div(wal.busy_us) {
            self.observe(latency_us, elapsed_us >= WAL_IDLE_THRESHOLD_US);
        }
        // Spaced writes miss most stalls, so their latency would let background work take what the spacing saves.
        if wal.is_throttled {
            self.latency_limit_bytes = BYTES_MIN;
        }
        self.wal_bytes_per_ms = wal.bytes * 1_000 / elapsed_us.max(1);
        let backlog_floor_bytes = wal.backlog_floor_bytes();
        self.has_small_backlog = backlog_floor_bytes < HEAVY_LOAD_WINDOW_BYTES_MIN;
        self.guaranteed_bytes = if self.wal_idle_us >= WAL_IDLE_THRESHOLD_US {
            BYTES_MAX
        } else {
            self.traffic_floor_bytes(wal).max(backlog_floor_bytes)
        };
        self.bytes = self.latency_limit_bytes.max(self.guaranteed_bytes);
        // A disk with a volatile cache completes pieces at once and leaves their cost to the next sync. If syncs are
        // far apart, only pauses limit that cost.
        let is_sparse = wal.writes * SPARSE_WAL_WRITE_GAP_US < elapsed_us;
        let needs_pauses = is_sparse && self.is_lightly_loaded();
        self.paced_bytes = match (needs_pauses, wal.is_throttled) {
            (false, _) => self.bytes,
            (true, false) => self.latency_limit_bytes.max(backlog_floor_bytes),
            (true, true) => backlog_floor_bytes / THROTTLED_DIVISOR,
        };
    }

    /// Returns the size that keeps up with the WAL's own traffic.
    fn traffic_floor_bytes(&self, wal: WalActivity) -> u64 {
        let is_cached = self.only_cached_us >= WAL_IDLE_THRESHOLD_US;
        let traffic_ms = if is_cached { CACHED_WAL_TRAFFIC_MS } else { WAL_TRAFFIC_MS };
        (wal.bytes * WAL_WRITES_MIN / wal.writes.max(1)).max(self.wal_bytes_per_ms * traffic_ms)
    }

    fn observe(&mut self, latency_us: u64, was_background_idle: bool) {
        let baseline_us = self.baseline_latency_us.get_or_insert(latency_us);
        let is_slow = latency_us > *baseline_us * 3 / 2 + LATENCY_TOLERANCE_US;
        if latency_us < *baseline_us {
            *baseline_us -= (*baseline_us - latency_us) / 4;
        } else if was_background_idle || self.latency_limit_bytes == BYTES_MIN {
            // A latency that the smallest window does not cure has another cause.
            *baseline_us += (latency_us - *baseline_us).min(*baseline_us).div_ceil(if was_background_idle {
                4
            } else {
                64
            });
        }
        // Other work may follow a break, so what the disk has tolerated before says little.
        let bytes = if latency_us > 4 * (*baseline_us + LATENCY_TOLERANCE_US) {
            BYTES_MIN
        } else if is_slow || was_background_idle {
            self.latency_limit_bytes / 2
        } else {
            self.latency_limit_bytes + self.latency_limit_bytes / 64
        };
        self.latency_limit_bytes = bytes.clamp(BYTES_MIN, BYTES_MAX);
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.min(BYTES_MAX)
    }

    pub(super) fn is_limited(&self) -> bool {
        self.bytes < BYTES_MAX
    }

    /// Returns whether the WAL is in use, but neither its traffic nor a backlog needs much of the disk.
    fn is_lightly_loaded(&self) -> bool {
        self.guaranteed_bytes < HEAVY_LOAD_WINDOW_BYTES_MIN
    }

    /// Returns whether a write into the page cache should go to the disk at once.
    pub(super) fn needs_write_back(&self, bytes: u64) -> bool {
        self.is_lightly_loaded() || self.is_append_between_loads(bytes)
    }

    /// Counts a write that has reached the disk, and returns whether the disk's volatile cache should be flushed.
    /// Under load the WAL's syncs do that.
    pub(super) fn needs_flush_after(&mut self, bytes: u64) -> bool {
        if !self.is_append_between_loads(bytes) {
            return false;
        }
        self.unflushed_bytes += bytes.max(BLOCK_BYTES as u64);
        let is_due = self.unflushed_bytes >= UNFLUSHED_BYTES_MAX;
        self.unflushed_bytes %= UNFLUSHED_BYTES_MAX;
        is_due
    }

    /// Small appends continue for seconds after a load ends. If they stayed in a cache, the next load would wait
    /// for all of them at once. Recovery is exempt, because it precedes the first WAL write.
    fn is_append_between_loads(&self, bytes: u64) -> bool {
        let is_between_loads =
            self.baseline_latency_us.is_some() && self.wal_idle_us >= WAL_IDLE_THRESHOLD_US;
        is_between_loads && self.has_small_backlog && bytes <= SMALL_APPEND_BYTES_MAX
    }

    /// Returns the size of the next piece, a power of two.
    pub(super) fn chunk_bytes(&self) -> u64 {
        1 << self.bytes.clamp(*CHUNK_BYTES.start(), *CHUNK_BYTES.end()).ilog2()
    }

    /// Returns whether another piece may start.
    pub(super) fn admits(&self, in_flight_bytes: u64) -> bool {
        in_flight_bytes == 0 || in_flight_bytes + self.chunk_bytes() <= self.bytes
    }

    /// Returns whether the kernel may read ahead of a mapped range, which it does without pauses.
    pub(super) fn allows_readahead(&self) -> bool {
        self.bytes >= UNPAUSED_WINDOW_BYTES_MIN
    }

    /// Returns the longest pause after a piece that keeps background work at `rate_multiple` times the WAL's rate.
    fn spare_us(&self, took_us: u64, rate_multiple: u64) -> u64 {
        let period_us = self.chunk_bytes() * 1_000 / (self.wal_bytes_per_ms * rate_multiple).max(1);
        period_us.saturating_sub(took_us)
    }

    /// Returns the pause after a read. A reader must outrun the producers, and its lag does not grow the window.
    pub(super) fn read_pause_us(&self, took_us: u64) -> u64 {
        self.pause_us(took_us).min(self.spare_us(took_us, WAL_RATE_MULTIPLE_MIN))
    }

    /// Returns the pause after any other piece that took `took_us`.
    pub(super) fn pause_us(&self, took_us: u64) -> u64 {
        let pause_us = |bytes| took_us * UNPAUSED_WINDOW_BYTES_MIN.saturating_sub(bytes) / bytes;
        let rate_multiple =
            if self.is_throttled { THROTTLED_WAL_RATE_MULTIPLE_MIN } else { WAL_RATE_MULTIPLE_MIN };
        let spread_us = pause_us(self.paced_bytes).min(self.spare_us(took_us, rate_multiple));
        pause_us(self.bytes).max(spread_us).min(ADJUST_INTERVAL_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes(latency_us: u64) -> WalActivity {
        let busy_us = 10 * latency_us;
        WalActivity {
            writes: 10,
            bytes: 40 << 10,
            busy_us,
            latency_squares_sum: busy_us * latency_us,
            ..WalActivity::default()
        }
    }

    fn run_ten_seconds(window: &mut Window, wal: WalActivity) {
        (0..1_000).for_each(|_| window.adjust(ADJUST_INTERVAL_US, wal));
    }

    fn window_with_baseline(latency_us: u64) -> Window {
        let mut window = Window::default();
        window.adjust(1_000_000, writes(latency_us));
        window
    }

    #[test]
    fn small_appends_stay_in_the_page_cache_only_in_recovery_or_under_pressure() {
        let idle = WalActivity::default();
        for (state, mut window, wal, expected) in [
            ("recovery", Window::default(), idle, [false, false]),
            ("light load", window_with_baseline(200), writes(200), [true, true]),
            (
                "heavy load",
                window_with_baseline(200),
                WalActivity { bytes: 20 << 20, ..writes(200) },
                [false, false],
            ),
            ("between loads", window_with_baseline(200), idle, [true, false]),
            (
                "stopping",
                window_with_baseline(200),
                WalActivity { backlog_percent: 100, ..idle },
                [false, false],
            ),
        ] {
            window.adjust(WAL_IDLE_THRESHOLD_US, wal);
            assert_eq!([40 << 10, 4 << 20].map(|bytes| window.needs_write_back(bytes)), expected, "{state}");
        }
    }

    #[test]
    fn appends_flush_the_disk_only_between_loads() {
        let flushes = |window: &mut Window| {
            [100, 32 << 10, 4 << 20].map(|bytes| (0..128).filter(|_| window.needs_flush_after(bytes)).count())
        };
        assert_eq!(flushes(&mut Window::default()), [0, 0, 0], "in recovery");
        let mut window = window_with_baseline(200);
        assert_eq!(flushes(&mut window), [0, 0, 0], "under load");
        window.adjust(WAL_IDLE_THRESHOLD_US, WalActivity::default());
        assert_eq!(flushes(&mut window), [2, 16, 0]);
    }

    #[test]
    fn pieces_are_large_only_while_no_producer_waits_for_the_wal() {
        let mut window = window_with_baseline(200);
        let chunks_kib = [10, 10, 10, 10, 10, 9, 10].map(|cached_writes| {
            let bytes = 50 * ADJUST_INTERVAL_US;
            window.adjust(ADJUST_INTERVAL_US, WalActivity { bytes, cached_writes, ..writes(2_000) });
            window.chunk_bytes() >> 10
        });
        assert_eq!(chunks_kib, [128, 128, 128, 128, 1_024, 128, 128]);
    }

    #[test]
    fn pauses_between_sparse_wal_writes_keep_background_rate_above_wal_rate() {
        for wal_bytes_per_us in [70, 80, 100] {
            let mut window = window_with_baseline(200);
            window.adjust(
                ADJUST_INTERVAL_US,
                WalActivity { writes: 5, bytes: wal_bytes_per_us * ADJUST_INTERVAL_US, ..writes(2_000) },
            );
            for disk_bytes_per_us in [128, 1_024] {
                let took_us = window.chunk_bytes() / disk_bytes_per_us;
                let rate = window.chunk_bytes() / (took_us + window.pause_us(took_us));
                assert_eq!(rate, (4 * wal_bytes_per_us).clamp(disk_bytes_per_us / 4, disk_bytes_per_us));
            }
        }
    }

    #[test]
    fn a_reader_outruns_the_producers_on_a_slow_disk() {
        for (wal_bytes_per_us, is_throttled) in
            [8, 16, 32].into_iter().flat_map(|rate| [(rate, false), (rate, true)])
        {
            let (mut window, took_us) = (window_with_baseline(200), 1_000);
            let bytes = wal_bytes_per_us * ADJUST_INTERVAL_US;
            window.adjust(ADJUST_INTERVAL_US, WalActivity { bytes, is_throttled, ..writes(5_000) });
            let produce_us = window.chunk_bytes() / wal_bytes_per_us;
            let write_us = took_us + window.pause_us(took_us);
            let read_us = took_us + window.read_pause_us(took_us);
            assert!(write_us + read_us * 3 / 2 <= produce_us, "{wal_bytes_per_us} MB/s: {window:?}");
        }
    }

    #[test]
    fn a_slow_chunk_is_followed_by_a_long_pause_while_the_wal_writes_little() {
        let mut window = window_with_baseline(200);
        window.adjust(ADJUST_INTERVAL_US, WalActivity { bytes: 10 * ADJUST_INTERVAL_US, ..writes(2_000) });
        assert_eq!(window.pause_us(3_000), 9_000);
    }

    #[test]
    fn fast_writes_of_a_throttled_shard_do_not_grow_the_window_but_its_backlog_does() {
        let mut window = window_with_baseline(200);
        let spaced = WalActivity { is_throttled: true, writes: 5, ..writes(200) };
        run_ten_seconds(&mut window, spaced);
        assert_eq!((window.admits(1), window.pause_us(100)), (false, 700));
        window.adjust(ADJUST_INTERVAL_US, WalActivity { backlog_percent: 100, ..spaced });
        assert!(!window.is_limited(), "{window:?}");
        run_ten_seconds(&mut window, writes(200));
        assert!(!window.is_limited(), "the window grows again without throttling: {window:?}");
    }

    #[test]
    fn a_latency_with_another_cause_does_not_keep_the_window_small() {
        let mut window = window_with_baseline(200);
        run_ten_seconds(&mut window, writes(20_000));
        assert!(!window.is_limited(), "{window:?}");
    }

    #[test]
    fn an_idle_wal_a_full_backlog_and_large_writes_each_lift_the_limit() {
        let slow = writes(50_000);
        for wal in [
            WalActivity::default(),
            WalActivity { backlog_percent: 100, ..slow },
            WalActivity { bytes: 40 << 20, ..slow },
        ] {
            let mut window = window_with_baseline(200);
            window.adjust(WAL_IDLE_THRESHOLD_US, wal);
            assert!(!window.is_limited(), "{wal:?}");
            window.adjust(ADJUST_INTERVAL_US, slow);
            assert_eq!((window.admits(0), window.admits(1), window.pause_us(100)), (true, false, 300));
        }
    }
}
