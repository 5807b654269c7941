//! Computes the intended send time of each message. Pure. Times are nanoseconds since the run's clock started
//! (its base).
//!
//! Invariant: the intended time of message `k` depends only on `k` and the rate, never on how late an earlier
//! message was. Latency measured from that time shows how long a user of a slow broker would have waited (no
//! coordinated omission).

use std::ops::Range;

use crate::cli::Options;

const NANOS_PER_SECOND: u128 = 1_000_000_000;
/// Grace period after the measurement window. Messages that were due within the window are still sent during
/// this period.
pub const LATE_SEND_GRACE_NS: u64 = 10_000_000_000;

/// An open-loop schedule of one client.
#[derive(Clone, Debug)]
pub struct Schedule {
    start_ns: u64,
    rate_per_second: u64,
    client: u64,
    client_count: u64,
    next_index: u64,
}

impl Schedule {
    /// Creates the schedule of client `client` out of `client_count`. Together the clients send
    /// `rate_per_second` messages per second, starting at `start_ns`. Their send times are interleaved, so
    /// that the combined load is evenly spaced.
    pub fn new(start_ns: u64, rate_per_second: u64, client: u32, client_count: u32) -> Self {
        assert!(rate_per_second > 0 && client < client_count);
        Self {
            start_ns,
            rate_per_second,
            client: client.into(),
            client_count: client_count.into(),
            next_index: 0,
        }
    }

    /// Returns the schedule that `--rate-limit` sets for client `client` out of `client_count`, or `None`
    /// without a rate. The schedule starts with the warm-up.
    pub fn from_options(options: &Options, window: Window, client: u32, client_count: u32) -> Option<Self> {
        let start_ns = window.start_ns - options.warmup_duration.as_nanos() as u64;
        Some(Self::new(start_ns, options.rate_limit?, client, client_count))
    }

    /// Intended time of the next message, in nanoseconds since the run's base.
    pub fn next_ns(&self) -> u64 {
        self.intended_ns(self.next_index)
    }

    fn intended_ns(&self, message: u64) -> u64 {
        let global_index = u128::from(message * self.client_count + self.client);
        self.start_ns + (global_index * NANOS_PER_SECOND / u128::from(self.rate_per_second)) as u64
    }

    /// Takes the next message if it is due, and returns its intended time.
    pub fn take_due(&mut self, now_ns: u64) -> Option<u64> {
        let intended_ns = self.next_ns();
        if intended_ns > now_ns {
            return None;
        }
        self.next_index += 1;
        Some(intended_ns)
    }
}

/// The measured part of a run, in nanoseconds since the run's base.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// End of the warm-up.
    pub start_ns: u64,
    /// End of the measurement.
    pub end_ns: u64,
}

/// Phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Before the measurement.
    Warmup,
    /// During the measurement.
    Measured,
    /// After the measurement. Late completions count toward latency but not toward throughput.
    Drain,
}

impl Window {
    /// Returns the phase of an instant. The measurement includes its start and excludes its end.
    pub fn phase(&self, at_ns: u64) -> Phase {
        if at_ns < self.start_ns {
            Phase::Warmup
        } else if at_ns < self.end_ns {
            Phase::Measured
        } else {
            Phase::Drain
        }
    }

    /// Returns the number of the report interval that contains an instant. Intervals are counted from the
    /// start of the measurement, so those of the warm-up are negative.
    pub fn interval_index(&self, at_ns: u64, interval_ns: u64) -> i64 {
        (at_ns as i64 - self.start_ns as i64).div_euclid(interval_ns as i64)
    }
}

/// The time range of a run, divided into report intervals. The first and the last interval may be shorter
/// than the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunTimeRange {
    /// Length of the warm-up.
    pub warmup_ns: u64,
    /// End of the run, relative to the start of the measurement. Negative if the run ended during its
    /// warm-up.
    pub end_ns: i64,
    /// Length of a whole interval.
    pub interval_ns: u64,
}

/// The actual time range of a report interval, in nanoseconds since the start of the measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntervalSpan {
    /// Start of the interval. Negative during the warm-up.
    pub start_ns: i64,
    /// End of the interval.
    pub end_ns: i64,
}

impl RunTimeRange {
    /// Returns the length of the measurement, or zero if the run ended before it.
    pub fn elapsed_ns(&self) -> u64 {
        self.end_ns.max(0) as u64
    }

    /// Returns the numbers of the intervals that the run covered, including a partial first and last one.
    pub fn interval_indexes(&self) -> Range<i64> {
        let (begin_ns, interval_ns) = (-(self.warmup_ns as i64), self.interval_ns as i64);
        let first = begin_ns.div_euclid(interval_ns);
        if self.end_ns <= begin_ns {
            first..first
        } else {
            first..(self.end_ns - 1).div_euclid(interval_ns) + 1
        }
    }

    /// Returns the time range of interval `number`, numbered as in [`Window::interval_index`].
    pub fn span(&self, number: i64) -> IntervalSpan {
        let full_start_ns = number * self.interval_ns as i64;
        let full_interval =
            IntervalSpan { start_ns: full_start_ns, end_ns: full_start_ns + self.interval_ns as i64 };
        let start_ns = full_interval.start_ns.max(-(self.warmup_ns as i64));
        let end_ns = full_interval.end_ns.min(self.end_ns);
        // An interval may lie entirely outside the run's time range. This happens if its sample holds only
        // failures that occurred after the last message.
        if end_ns > start_ns { IntervalSpan { start_ns, end_ns } } else { full_interval }
    }
}

impl IntervalSpan {
    /// Returns the length in seconds.
    pub fn seconds(&self) -> f64 {
        (self.end_ns - self.start_ns) as f64 / 1e9
    }
}

/// Decides when a client sends its next message: as soon as a task is idle, or on a schedule.
pub struct Pacing {
    schedule: Option<Schedule>,
    window: Window,
}

impl Pacing {
    /// Creates the pacing that the flags set for client `client` out of `client_count`.
    pub fn new(options: &Options, window: Window, client: u32, client_count: u32) -> Self {
        Self { schedule: Schedule::from_options(options, window, client, client_count), window }
    }

    /// Takes the next message if one is due, and returns its intended time.
    pub fn take_due(&mut self, now_ns: u64) -> Option<u64> {
        if self.is_over(now_ns) {
            return None;
        }
        match &mut self.schedule {
            None => Some(now_ns),
            Some(schedule) if schedule.next_ns() >= self.window.end_ns => None,
            Some(schedule) => schedule.take_due(now_ns),
        }
    }

    /// Returns the intended time of the next message, or `None` without a schedule.
    pub fn next_ns(&self) -> Option<u64> {
        self.schedule.as_ref().map(Schedule::next_ns)
    }

    /// Returns the earliest time at which the coming messages can complete a batch that has space for `capacity` of
    /// them, or `None` without a schedule.
    pub fn batch_due_ns(&self, capacity: u64, linger_ns: u64) -> Option<u64> {
        let schedule = self.schedule.as_ref()?;
        Some(
            schedule
                .intended_ns(schedule.next_index + capacity.saturating_sub(1))
                .min(schedule.next_ns() + linger_ns),
        )
    }

    /// Returns whether no more messages are to be sent. Messages that were due within the window are still
    /// sent for `LATE_SEND_GRACE_NS` after the window ends.
    pub fn is_over(&self, now_ns: u64) -> bool {
        let is_behind = self.next_ns().is_some_and(|next_ns| next_ns < self.window.end_ns);
        now_ns >= self.window.end_ns + if is_behind { LATE_SEND_GRACE_NS } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn a_batch_is_due_when_it_is_full_or_its_first_message_has_lingered() {
        let schedule = Some(Schedule::new(500, 1_000_000, 0, 1));
        let pacing = Pacing { schedule, window: Window { start_ns: 0, end_ns: 1 << 30 } };
        for (capacity, linger_ns, due_ns) in
            [(0, 9_000, 500), (1, 9_000, 500), (4, 9_000, 3_500), (99, 9_000, 9_500), (99, 0, 500)]
        {
            assert_eq!(pacing.batch_due_ns(capacity, linger_ns), Some(due_ns));
        }
    }

    #[test]
    fn times_do_not_drift() {
        let mut schedule = Schedule::new(1_000, 3, 0, 1);
        let times: Vec<u64> = (0..7).map(|_| schedule.take_due(u64::MAX).unwrap() - 1_000).collect();
        assert_eq!(
            times,
            [0, 333_333_333, 666_666_666, 1_000_000_000, 1_333_333_333, 1_666_666_666, 2_000_000_000]
        );
    }

    #[test]
    fn a_stall_does_not_move_later_messages() {
        let mut schedule = Schedule::new(0, 1_000, 0, 1);
        assert_eq!(schedule.take_due(0), Some(0));
        assert_eq!(schedule.take_due(999_999), None);
        // A stall of ten milliseconds: ten messages are due, each at its own time.
        let due: Vec<u64> = std::iter::from_fn(|| schedule.take_due(10_000_000)).collect();
        assert_eq!(due, (1..=10).map(|k| k * 1_000_000).collect::<Vec<_>>());
    }

    #[test]
    fn clients_interleave() {
        let mut all: Vec<u64> = (0..4)
            .flat_map(|client| {
                let mut schedule = Schedule::new(0, 1_000_000, client, 4);
                std::iter::from_fn(move || schedule.take_due(99_000)).collect::<Vec<_>>()
            })
            .collect();
        all.sort_unstable();
        assert_eq!(all, (0..100).map(|k| k * 1_000).collect::<Vec<_>>());
    }

    #[test]
    fn phases_and_intervals() {
        let window = Window { start_ns: 3_000, end_ns: 5_000 };
        assert_eq!(window.phase(2_999), Phase::Warmup);
        assert_eq!(window.phase(3_000), Phase::Measured);
        assert_eq!(window.phase(5_000), Phase::Drain);
        assert_eq!(window.interval_index(2_999, 1_000), -1);
        assert_eq!(window.interval_index(3_000, 1_000), 0);
        assert_eq!(window.interval_index(4_999, 1_000), 1);
    }

    #[test]
    fn first_and_last_intervals_have_their_actual_length() {
        let time_range = RunTimeRange { warmup_ns: 250, end_ns: 2_500, interval_ns: 1_000 };
        let spans =
            [-1, 0, 1, 2].map(|number| time_range.span(number)).map(|span| (span.start_ns, span.end_ns));
        assert_eq!(spans, [(-250, 0), (0, 1_000), (1_000, 2_000), (2_000, 2_500)]);
        assert_eq!(time_range.span(2).seconds(), 500e-9);
        assert_eq!(time_range.span(7), IntervalSpan { start_ns: 7_000, end_ns: 8_000 });
        assert_eq!((time_range.interval_indexes(), time_range.elapsed_ns()), (-1..3, 2_500));
    }

    #[test]
    fn a_run_that_ends_in_its_warm_up_has_no_later_interval() {
        let ended = |end_ns| RunTimeRange { warmup_ns: 4_500, end_ns, interval_ns: 1_000 };
        assert_eq!((ended(-2_750).interval_indexes(), ended(-2_750).elapsed_ns()), (-5..-2, 0));
        assert_eq!(ended(-2_750).span(-3), IntervalSpan { start_ns: -3_000, end_ns: -2_750 });
        // The end instant is not part of any interval.
        assert_eq!(
            [ended(-4_000), ended(-3_999)].map(|time_range| time_range.interval_indexes()),
            [-5..-4, -5..-3]
        );
        assert!(ended(-4_500).interval_indexes().is_empty() && ended(-6_000).interval_indexes().is_empty());
    }

    #[test]
    fn overdue_messages_are_sent_after_the_window() {
        let window = Window { start_ns: 1_000_000_000, end_ns: 2_000_000_000 };
        let options = Options::parse_from(["chronik-bench", "-w", "1s", "--rate-limit", "4"]);
        let mut pacing = Pacing::new(&options, window, 0, 1);
        assert_eq!(
            (pacing.take_due(0), pacing.take_due(0), pacing.next_ns()),
            (Some(0), None, Some(250_000_000))
        );
        let late_ns = window.end_ns + LATE_SEND_GRACE_NS;
        assert!(!pacing.is_over(late_ns - 1) && pacing.is_over(late_ns));
        let due = std::iter::from_fn(|| pacing.take_due(late_ns - 1)).collect::<Vec<_>>();
        assert_eq!(due, (1..8).map(|quarter| quarter * 250_000_000).collect::<Vec<_>>());
        assert!(pacing.is_over(window.end_ns) && !pacing.is_over(window.end_ns - 1));
    }

    #[test]
    fn without_a_rate_a_message_is_always_due() {
        let window = Window { start_ns: 0, end_ns: 100 };
        let mut pacing = Pacing::new(&Options::parse_from(["chronik-bench", "-w", "0s"]), window, 0, 1);
        assert_eq!((pacing.take_due(5), pacing.take_due(5), pacing.next_ns()), (Some(5), Some(5), None));
        assert!(pacing.is_over(100) && pacing.take_due(100).is_none());
    }
}
