//! Spaces a shard's WAL writes while the machine throttles it. Pure.
//!
//! Group commit starts a WAL write as soon as the previous one is durable, so even a light load takes all the
//! operations that a disk allows. A limit on those operations or on CPU time then stalls the shard at the end of
//! each accounting period. A short interval between writes costs less latency than these stalls.
//!
//! Invariants: without repeated stalls there is no interval. An interval is given up as soon as the rate of
//! records falls, because the producers then wait for each acknowledgement, or when a new load raises the rate.

use std::ops::RangeInclusive;

/// Minimum length of a measurement: the accounting period of Linux's CPU and disk limits.
const SAMPLE_MS: u64 = 100;

/// Number of WAL writes in which producers catch up after a stall.
const CATCH_UP_WRITES: u64 = 4;

/// Number of intervals by which spacing delays the count of records. That is not a fall of their rate.
const LAG_INTERVALS: u64 = 3;

/// A WAL write that takes this long has stalled.
const STALL_MS: u64 = 5;

/// Two stalls within this time indicate throttling. A period's stall goes unnoticed if no write is in flight.
const STALL_REPEAT_WINDOW_MS: u64 = 500;

/// The interval is this fraction of the stalls that it is meant to prevent, within these bounds.
const STALL_DIVISOR: u64 = 8;
const INTERVAL_MS: RangeInclusive<u64> = 2..=16;

/// A recent write must have held this many intervals of records, as it does after a stall if producers do not wait
/// for acknowledgements. Otherwise the interval could keep their rate from rising, which no sample would show.
const HEADROOM_INTERVALS: u64 = 2;

/// Time after which an interval is dropped, to see whether it is still needed.
const INTERVAL_TTL_MS: u64 = 15_000;

/// Number of intervals after which a steep fall of the rate ends them, without waiting for a whole sample.
const EARLY_CHECK_INTERVALS: u64 = 10;

/// Limit of the time until the next attempt, which doubles with each one that fails.
const BACKOFF_MS_MAX: u64 = 6_400;

/// After this long without a WAL write, the next one belongs to a new load.
const NEW_LOAD_GAP_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    elapsed_ms: u64,
    records: u64,
    writes: u64,
    longest_write_ms: u64,
    largest_write_records: u64,
}

impl Sample {
    fn plus(self, other: Self) -> Self {
        Self {
            elapsed_ms: self.elapsed_ms + other.elapsed_ms,
            records: self.records + other.records,
            writes: self.writes + other.writes,
            longest_write_ms: self.longest_write_ms.max(other.longest_write_ms),
            largest_write_records: self.largest_write_records.max(other.largest_write_records),
        }
    }

    /// Returns the rate of records in percent of another sample's.
    fn rate_percent_of(self, other: Self) -> u64 {
        (self.records * 100).saturating_mul(other.elapsed_ms)
            / other.records.saturating_mul(self.elapsed_ms).max(1)
    }
}

/// An interval that is in use.
#[derive(Clone, Copy, Debug)]
struct Spacing {
    interval_ms: u64,
    baseline: Sample,
    spaced_total: Sample,
}

/// The timing of one shard's WAL writes.
#[derive(Debug, Default)]
pub struct CommitPacing {
    /// When the last WAL write began.
    pub write_started_ms: u64,
    write_done_ms: u64,
    sample_from_ms: u64,
    sample: Sample,
    /// Number of records committed since the last WAL write became durable.
    last_write_records: u64,
    /// Number of WAL writes since the last stall.
    writes_since_stall: u64,
    previous_sample: Sample,
    /// The last two samples with a stall, each after the time of its end. The older one comes first.
    stalls: [(u64, Sample); 2],
    spacing: Option<Spacing>,
    backoff_ms: u64,
    retry_at_ms: u64,
}

impl CommitPacing {
    /// Returns the minimum time between the starts of two WAL writes.
    pub fn interval_ms(&self) -> u64 {
        self.spacing.map_or(0, |spacing| spacing.interval_ms)
    }

    /// Counts records that have been committed.
    pub fn record_committed(&mut self, records: u64) {
        self.sample.records += records;
        self.last_write_records += records;
        self.sample.largest_write_records = self.sample.largest_write_records.max(self.last_write_records);
    }

    /// Records that the last WAL write is durable.
    pub fn write_done(&mut self, now_ms: u64) {
        let write_started_ms = self.write_started_ms;
        if write_started_ms >= self.write_done_ms + NEW_LOAD_GAP_MS {
            *self = Self { write_started_ms, sample_from_ms: write_started_ms, ..Self::default() };
        }
        self.last_write_records = 0;
        self.sample.writes += 1;
        self.sample.longest_write_ms = self.sample.longest_write_ms.max(now_ms - self.write_started_ms);
        self.sample.elapsed_ms = now_ms - self.sample_from_ms;
        // A limit on CPU time also stalls the shard between two writes.
        let gap_ms = now_ms - std::mem::replace(&mut self.write_done_ms, now_ms);
        self.writes_since_stall =
            if gap_ms < STALL_MS + self.interval_ms() { self.writes_since_stall + 1 } else { 0 };
        // Just after a stall, the records that it held up are not counted yet.
        let periods =
            if self.writes_since_stall < CATCH_UP_WRITES { 4 } else { 1 + u64::from(self.spacing.is_some()) };
        let is_complete = self.sample.elapsed_ms >= periods * SAMPLE_MS;
        if is_complete || self.has_rate_collapsed() {
            let sample = std::mem::take(&mut self.sample);
            self.sample_from_ms = now_ms;
            if sample.longest_write_ms >= STALL_MS {
                self.stalls = [self.stalls[1], (now_ms, sample)];
            }
            match self.spacing.take() {
                Some(spacing) => self.reevaluate_spacing(spacing, sample, now_ms),
                None => self.maybe_start_spacing(sample, now_ms),
            }
        }
    }

    fn has_rate_collapsed(&self) -> bool {
        self.spacing.is_some_and(|Spacing { interval_ms, baseline, spaced_total }| {
            // Stalls do not count, because the producers catch up after them.
            let spaced = Sample { elapsed_ms: self.sample.writes * interval_ms, ..self.sample };
            spaced_total.writes == 0
                && self.sample.writes >= EARLY_CHECK_INTERVALS
                && spaced.rate_percent_of(baseline) < 70
        })
    }

    fn maybe_start_spacing(&mut self, sample: Sample, now_ms: u64) {
        let previous = std::mem::replace(&mut self.previous_sample, sample);
        let [(older_at_ms, older), (_, newer)] = self.stalls;
        let (baseline, stall_ms) =
            (previous.plus(sample), older.longest_write_ms.min(newer.longest_write_ms));
        let is_throttled = stall_ms >= STALL_MS && now_ms - older_at_ms <= STALL_REPEAT_WINDOW_MS;
        let interval_ms = (stall_ms / STALL_DIVISOR).clamp(*INTERVAL_MS.start(), *INTERVAL_MS.end());
        let saves_writes = baseline.writes * interval_ms > baseline.elapsed_ms;
        let is_steady = (85..=115).contains(&sample.rate_percent_of(previous));
        let burst_records = baseline.plus(older).plus(newer).largest_write_records;
        let has_headroom =
            burst_records * baseline.elapsed_ms >= HEADROOM_INTERVALS * interval_ms * baseline.records;
        if is_throttled && saves_writes && has_headroom && is_steady && now_ms >= self.retry_at_ms {
            self.spacing = Some(Spacing { interval_ms, baseline, spaced_total: Sample::default() });
            self.previous_sample = Sample::default();
        }
    }

    fn reevaluate_spacing(&mut self, spacing: Spacing, sample: Sample, now_ms: u64) {
        let spaced_total = spacing.spaced_total.plus(sample);
        let elapsed_ms = spaced_total.elapsed_ms.saturating_sub(LAG_INTERVALS * spacing.interval_ms);
        if (Sample { elapsed_ms, ..spaced_total }).rate_percent_of(spacing.baseline) < 95 {
            self.backoff_ms = (self.backoff_ms * 2).clamp(SAMPLE_MS, BACKOFF_MS_MAX);
            self.retry_at_ms = now_ms + self.backoff_ms;
        } else if spaced_total.elapsed_ms < INTERVAL_TTL_MS
            && (75..=125).contains(&sample.rate_percent_of(spacing.baseline))
        {
            self.spacing = Some(Spacing { spaced_total, ..spacing });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Models a CPU quota, which also pauses the shard between writes, and a client whose records lag behind by some
    /// writes, because it has few requests in flight.
    #[test]
    fn a_fixed_rate_stays_spaced_although_its_records_are_counted_late() {
        for (budget, lag, in_write_every) in
            [(15, 1, 1), (30, 2, 1), (30, 1, 2), (30, 2, 3), (60, 2, 2), (85, 2, 3)]
        {
            let (mut pacing, mut lagging) = (CommitPacing::default(), VecDeque::from(vec![0; lag]));
            let (mut now_ms, mut period, mut used, mut stalls) = (0, 0, 0, 0);
            while now_ms < 60_000 {
                now_ms = now_ms.max(pacing.write_started_ms + pacing.interval_ms());
                (used, period) = (if period == now_ms / 100 { used + 1 } else { 1 }, now_ms / 100);
                let resumes_ms = if used > budget { (period + 1) * 100 } else { now_ms };
                stalls += u64::from(used > budget);
                let started_ms = if period % in_write_every == 0 { now_ms } else { resumes_ms };
                lagging.push_back(started_ms - std::mem::replace(&mut pacing.write_started_ms, started_ms));
                now_ms = resumes_ms + 1;
                pacing.write_done(now_ms);
                pacing.record_committed(20 * lagging.pop_front().unwrap());
            }
            assert!(stalls < 60, "{stalls} of 600 periods stalled: {budget}, {lag}, {in_write_every}");
        }
    }

    #[test]
    fn a_producer_with_few_records_in_flight_can_raise_its_rate() {
        for (in_flight, slow_rate) in [(75, 32), (75, 36), (500, 220)] {
            let (mut pacing, mut now_ms) = (CommitPacing::default(), 0);
            // The producer is slow at first, and stalls the shard, as a JVM does while it compiles.
            while now_ms < 3_000 {
                now_ms = now_ms.max(pacing.write_started_ms + pacing.interval_ms());
                let waited_ms = now_ms - std::mem::replace(&mut pacing.write_started_ms, now_ms);
                let is_slow = now_ms < 2_000;
                now_ms += if is_slow && now_ms % 100 < 2 { 6 } else { 1 };
                pacing.write_done(now_ms);
                pacing.record_committed(if is_slow {
                    in_flight.min(slow_rate * waited_ms)
                } else {
                    in_flight
                });
            }
            assert_eq!(pacing.interval_ms(), 0, "{in_flight} in flight, {slow_rate} per ms at first");
        }
    }

    #[test]
    fn only_stalls_that_are_close_together_start_the_spacing() {
        for (apart_ms, is_spaced) in [(100, true), (300, true), (2_000, false)] {
            let (mut pacing, mut now_ms) = (CommitPacing::default(), 0);
            while now_ms < 10_000 && pacing.interval_ms() == 0 {
                let took_ms = if now_ms % apart_ms == 50 { 8 } else { 1 };
                pacing.write_started_ms = now_ms;
                now_ms += took_ms;
                pacing.write_done(now_ms);
                pacing.record_committed(20 * took_ms);
            }
            assert_eq!(pacing.interval_ms() > 0, is_spaced, "{apart_ms} ms apart");
        }
    }
}
