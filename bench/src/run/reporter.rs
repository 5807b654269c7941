//! The thread that waits for the measuring threads. It shows progress, samples the broker's resource usage,
//! and determines the exact duration of the measurement.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::Result;

use super::{Event, Run};
use crate::cli::Options;
use crate::interrupt;
use crate::live::LiveMetrics;
use crate::proc::Usage;
use crate::progress::Progress;
use crate::schedule::{IntervalSpan, RunTimeRange, Window};
use crate::stats::Totals;

/// Delay between the end of an interval and its progress line, so that all threads have reported.
const LINE_DELAY_NS: u64 = 50_000_000;

/// The measurements of a run.
pub struct Measurement {
    /// All samples.
    pub totals: Totals,
    /// Exact duration over which throughput is computed.
    pub elapsed_ns: u64,
    /// The time range that the report intervals cover.
    pub time_range: RunTimeRange,
    /// Whether a signal ended the run.
    pub is_interrupted: bool,
    /// The broker's resource usage at the start and at the end of the measurement.
    pub usage: Option<(Usage, Usage)>,
}

/// Waits for the measuring threads, prints progress and merges their samples.
pub struct Reporter<'a> {
    options: &'a Options,
    run: Arc<Run>,
    totals: Totals,
    progress: Progress,
    live: Option<&'a LiveMetrics>,
    window: Option<Window>,
    usage: (Option<Usage>, Option<Usage>),
    next_interval: i64,
    /// Whether a signal ends the run.
    stops_on_signal: bool,
}

impl<'a> Reporter<'a> {
    /// Creates a reporter for `run` that also updates the `live` metrics.
    pub fn new(options: &'a Options, run: &Arc<Run>, live: Option<&'a LiveMetrics>) -> Self {
        Self {
            options,
            run: Arc::clone(run),
            totals: Totals::default(),
            progress: Progress::new(options),
            live,
            window: None,
            usage: (None, None),
            next_interval: 0,
            stops_on_signal: true,
        }
    }

    /// Makes the run ignore a stop requested by a signal, so that it runs to completion. Used for cleanup
    /// steps.
    pub fn ignore_signals(self) -> Self {
        Self { stops_on_signal: false, ..self }
    }

    /// Waits until `thread_count` threads are done.
    pub fn wait(mut self, events: &Receiver<Event>, thread_count: usize) -> Result<Measurement> {
        let mut running_count = thread_count;
        let mut failure = None;
        while running_count > 0 {
            if self.stops_on_signal && self.run.interrupted_ns().is_none() && interrupt::is_requested() {
                self.run.interrupt();
                self.progress.print(
                    "interrupted: waiting for outstanding messages; interrupt again to exit immediately",
                );
            }
            match events.recv_timeout(self.time_until_next_tick()) {
                Ok(Event::Started(window)) => self.on_started(window),
                Ok(Event::Sample(sample)) => {
                    self.totals.add(&sample);
                    self.live.inspect(|live| live.add(&sample));
                }
                Ok(Event::Done(result)) => {
                    running_count -= 1;
                    if let Err(error) = result {
                        self.run.stop();
                        failure = failure.or(Some(error));
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => break,
            }
            self.on_tick(self.run.clock.now_ns());
        }
        let now_ns = self.run.clock.now_ns();
        self.on_tick(now_ns);
        let time_range = self.time_range(self.end_ns(now_ns));
        self.report_remaining_intervals(time_range);
        self.progress.finish();
        match failure {
            Some(error) => Err(error),
            None => Ok(self.measurement(time_range)),
        }
    }

    fn on_started(&mut self, window: Window) {
        self.window = Some(window);
        self.next_interval = window.interval_index(self.run.clock.now_ns(), self.run.interval_ns);
    }

    fn line_due_ns(&self, window: Window) -> u64 {
        let end = (self.next_interval + 1) * self.run.interval_ns as i64 + window.start_ns as i64;
        end.max(0) as u64 + LINE_DELAY_NS
    }

    fn time_until_next_tick(&self) -> Duration {
        let Some(window) = self.window else { return Duration::from_millis(100) };
        let now_ns = self.run.clock.now_ns();
        let mut next_ns = self.line_due_ns(window);
        if next_ns <= now_ns {
            // No line is left to print.
            next_ns = now_ns + 100_000_000;
        }
        for at_ns in [window.start_ns, window.end_ns] {
            if at_ns > now_ns {
                next_ns = next_ns.min(at_ns);
            }
        }
        Duration::from_nanos(next_ns.saturating_sub(now_ns).min(100_000_000))
    }

    fn on_tick(&mut self, now_ns: u64) {
        let Some(window) = self.window else { return };
        if self.usage.0.is_none() && now_ns >= window.start_ns {
            self.usage.0 = self.read_usage();
        }
        let ended = now_ns >= window.end_ns || self.run.is_stopped() || self.run.is_message_count_reached();
        if self.usage.1.is_none() && ended {
            self.usage.1 = self.read_usage();
        }
        // If the run ends early, its last interval is reported later, once the exact end is known.
        let ended_early = self.run.is_stopped() || self.run.is_message_count_reached();
        while now_ns >= self.line_due_ns(window) && !ended_early {
            if self.line_due_ns(window) - LINE_DELAY_NS > window.end_ns {
                break;
            }
            let full_time_range = self.time_range((window.end_ns - window.start_ns) as i64);
            self.report_interval(full_time_range.span(self.next_interval));
        }
    }

    /// Reports the intervals that have not been reported yet.
    fn report_remaining_intervals(&mut self, time_range: RunTimeRange) {
        while self.next_interval < time_range.interval_indexes().end {
            self.report_interval(time_range.span(self.next_interval));
        }
    }

    /// Reports the next interval, which covers `span`.
    fn report_interval(&mut self, span: IntervalSpan) {
        let empty = Totals::default().measured;
        let sample = self.totals.intervals.get(&self.next_interval).unwrap_or(&empty);
        self.progress.show_interval(span, sample);
        self.live.inspect(|live| live.record_interval(span, sample));
        self.next_interval += 1;
    }

    fn time_range(&self, end_ns: i64) -> RunTimeRange {
        RunTimeRange { warmup_ns: self.run.durations_ns.0, end_ns, interval_ns: self.run.interval_ns }
    }

    /// Returns the exact end of the run, relative to the start of the measurement. Called after all threads
    /// have finished.
    fn end_ns(&self, now_ns: u64) -> i64 {
        // A run that never began ends at the start of its warm-up.
        let Some(window) = self.window else { return -(self.run.durations_ns.0 as i64) };
        let at_last_record = self.run.ends_at_last_record.load(Ordering::Acquire);
        let ended_early = self.run.is_stopped() || self.run.is_message_count_reached() || at_last_record;
        let last_ns = self.totals.measured.last_ns;
        let end_ns = match self.run.interrupted_ns() {
            Some(at_ns) if !at_last_record || last_ns == 0 => {
                // Messages that complete after the signal extend the run, even during the warm-up.
                let completed_ns = self.totals.intervals.values().map(|sample| sample.last_ns).max();
                at_ns.max(completed_ns.unwrap_or(0)).min(window.end_ns)
            }
            _ if ended_early && last_ns > 0 => last_ns,
            _ if ended_early => now_ns.min(window.end_ns),
            _ => window.end_ns,
        };
        end_ns as i64 - window.start_ns as i64
    }

    fn read_usage(&self) -> Option<Usage> {
        Usage::read(self.options.broker_pid?).ok()
    }

    fn measurement(mut self, time_range: RunTimeRange) -> Measurement {
        let end_of_usage = self.usage.1.take().or_else(|| self.read_usage());
        Measurement {
            elapsed_ns: time_range.elapsed_ns(),
            time_range,
            is_interrupted: self.run.interrupted_ns().is_some(),
            totals: self.totals,
            usage: self.usage.0.zip(end_of_usage),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use clap::Parser;

    use super::*;
    use crate::stats::Part;

    /// Returns the measurement of a run whose messages complete at the given milliseconds after the start of
    /// the measurement.
    fn measured(arguments: &[&str], end_run: impl Fn(&Run), completed_ms: &[i64]) -> Measurement {
        let options = Options::parse_from(["chronik-bench"].iter().chain(arguments));
        let (sender, events) = mpsc::channel();
        let run = Run::new(&options, sender);
        let window = run.begin();
        let mut recorder = run.recorder(Part::Main, window);
        for at_ms in completed_ms {
            let at_ns = window.start_ns.saturating_add_signed(at_ms * 1_000_000);
            recorder.complete(at_ns, at_ns, 1);
        }
        recorder.finish();
        end_run(&run);
        run.notify(Event::Done(Ok(())));
        Reporter::new(&options, &run, None).wait(&events, 1).unwrap()
    }

    #[test]
    fn last_interval_has_its_actual_length() {
        let counted = measured(&["-w", "0", "-d", "60s", "-n", "3"], |run| run.stop(), &[100, 1_200, 2_250]);
        assert_eq!((counted.elapsed_ns, counted.is_interrupted), (2_250_000_000, false));
        assert_eq!(counted.time_range.span(2).seconds(), 0.25);
        let whole = measured(&["-w", "250ms", "-d", "2500ms"], |_| (), &[100]);
        assert_eq!(whole.elapsed_ns, 2_500_000_000);
        assert_eq!([-1, 1, 2].map(|number| whole.time_range.span(number).seconds()), [0.25, 1.0, 0.5]);
    }

    #[test]
    fn interruption_ends_the_measurement_early() {
        let early = measured(&["-w", "0", "-d", "60s"], Run::interrupt, &[]);
        assert!(early.is_interrupted && early.elapsed_ns < 60_000_000_000);
        let stopped = measured(&["-w", "0", "-d", "60s"], Run::stop, &[]);
        assert!(!stopped.is_interrupted && stopped.elapsed_ns < 60_000_000_000);
        // A message that completes after the signal counts, and extends the elapsed time.
        let drained = measured(&["-w", "0", "-d", "60s"], Run::interrupt, &[2_000]);
        assert_eq!(drained.elapsed_ns, 2_000_000_000);
    }

    #[test]
    fn a_run_that_ends_in_its_warm_up_ends_before_its_measurement() {
        let line = ["-w", "60s", "-d", "60s"];
        for end_run in [Run::interrupt, Run::stop] {
            let early = measured(&line, end_run, &[]);
            assert!(early.elapsed_ns == 0 && early.time_range.end_ns < 0, "{:?}", early.time_range);
        }
        let drained = measured(&line, Run::interrupt, &[-30_000]);
        assert_eq!((drained.elapsed_ns, drained.time_range.end_ns), (0, -30_000_000_000));
    }

    #[test]
    fn no_progress_line_is_printed_for_intervals_after_the_end() {
        let options = Options::parse_from(["chronik-bench", "-w", "60s"]);
        let run = Run::new(&options, mpsc::channel().0);
        let mut reporter = Reporter::new(&options, &run, None);
        reporter.next_interval = -60;
        reporter.report_remaining_intervals(reporter.time_range(-57_500_000_000));
        assert_eq!(reporter.next_interval, -57);
    }
}
