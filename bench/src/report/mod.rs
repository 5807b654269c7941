//! The result of a run, from which all output formats are generated.

pub mod charts;
pub mod compare;
pub mod csv;
pub mod format;
pub mod json;
pub mod page;
mod plot;
mod scale;
pub mod table;

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::access::TlsStats;
use crate::broker_process::BrokerProcess;
use crate::cli::Options;
use crate::host::Host;
use crate::notes::{self, RunOutcome};
use crate::proc::ResourceCost;
use crate::run::Measurement;
use crate::schedule::{IntervalSpan, RunTimeRange};
use crate::stats::Sample;
use crate::validation::Findings;

/// Percentiles of the latency curve. The tail has three points for each factor of ten (99 to 99.9, 99.9 to
/// 99.99, and so on).
const CURVE_PERCENTILES: [f64; 22] = [
    0.0, 10.0, 25.0, 50.0, 75.0, 90.0, 95.0, 97.5, 99.0, 99.5, 99.75, 99.9, 99.95, 99.975, 99.99, 99.995,
    99.9975, 99.999, 99.9995, 99.99975, 99.9999, 100.0,
];

/// All results of a run, with its settings and host. The type parameters allow reading settings and host
/// information that an earlier version of this tool wrote.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report<S = Options, H = Host> {
    /// Version of this tool.
    pub version: String,
    /// Seconds since 1970 at the end of the run.
    pub finished_at: u64,
    /// All flags.
    pub settings: S,
    /// The machine that this tool ran on.
    pub host: H,
    /// Partition count of the topic.
    pub partitions: i32,
    /// Duration of the measurement in seconds. All rates are divided by exactly this value.
    pub elapsed_seconds: f64,
    /// Messages completed in the measurement.
    pub messages: u64,
    /// Value bytes of the completed messages.
    pub bytes: u64,
    /// Failed messages, including those of the warm-up.
    pub failures: u64,
    /// Messages that completed after the end of the measurement. They count toward latency but not toward
    /// throughput.
    pub stragglers: u64,
    /// Messages per second.
    pub messages_per_second: f64,
    /// Throughput in 10^6 bytes per second.
    pub megabytes_per_second: f64,
    /// Latency.
    pub latency: Latency,
    /// Secondary measurements, taken during, before or after the main one.
    #[serde(default)]
    pub beside: Vec<SecondaryResult>,
    /// The broker's resource usage, with `--broker-pid`.
    pub broker: Option<ResourceCost>,
    /// The broker's name and version, with `--broker-pid`.
    pub broker_version: Option<String>,
    /// Type of the file system of the broker's data, with `--broker-pid`.
    pub broker_file_system: Option<String>,
    /// TLS statistics of the native client's connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStats>,
    /// The validation's findings, with `--validate`.
    pub validation: Option<Findings>,
    /// Distinct error messages.
    pub errors: Vec<String>,
    /// Hints for interpreting the results, such as a missed target rate or an interruption.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The results of each report interval.
    pub time_line: Vec<Interval>,
}

/// The report of a scenario's run.
#[derive(Debug, Serialize, Deserialize)]
pub struct NamedReport<S = Options, H = Host> {
    /// The run's name.
    pub name: String,
    /// The run's results.
    #[serde(flatten)]
    pub report: Report<S, H>,
}

/// Latencies in milliseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Latency {
    pub count: u64,
    pub min_ms: f64,
    pub mean_ms: f64,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub p9999_ms: f64,
    pub max_ms: f64,
    /// Pairs of percentile and latency in milliseconds. A percentile is included only if there are so many
    /// messages that at least one is above it. The last pair is always the maximum.
    pub curve: Vec<(f64, f64)>,
}

/// A secondary measurement of a mode, such as acknowledgements, writing the backlog, or topic deletions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SecondaryResult {
    /// Name of the measurement.
    pub name: String,
    /// Duration of the measurement in seconds.
    pub elapsed_seconds: f64,
    /// Number of completed operations.
    pub messages: u64,
    /// Completed operations per second.
    pub messages_per_second: f64,
    /// Throughput in 10^6 bytes per second.
    pub megabytes_per_second: f64,
    /// Latency.
    pub latency: Latency,
}

impl SecondaryResult {
    /// Builds the result from the secondary part of a measurement, which ran concurrently with the main part.
    pub fn from_secondary_part(name: &'static str, measurement: &Measurement) -> Self {
        Self::from_sample(name, &measurement.totals.secondary, measurement.elapsed_ns)
    }

    /// Builds the result from the main part of a separate measurement.
    pub fn from_measurement(name: &'static str, measurement: &Measurement) -> Self {
        Self::from_sample(name, &measurement.totals.measured, measurement.elapsed_ns)
    }

    /// Builds the result from operations that preceded the measurement, given one latency per operation.
    pub fn from_latencies(name: &'static str, elapsed_ns: u64, latency_us: &Histogram<u64>) -> Self {
        Self::new(name, (latency_us.len(), 0), latency_us, elapsed_ns)
    }

    fn from_sample(name: &'static str, sample: &Sample, elapsed_ns: u64) -> Self {
        Self::new(name, (sample.message_count, sample.byte_count), &sample.latency_us, elapsed_ns)
    }

    fn new(
        name: &'static str,
        (messages, bytes): (u64, u64),
        latency_us: &Histogram<u64>,
        elapsed_ns: u64,
    ) -> Self {
        let elapsed_seconds = elapsed_ns as f64 / 1e9;
        let per_second = |amount: u64| amount as f64 / elapsed_seconds.max(1e-9);
        Self {
            name: name.to_owned(),
            elapsed_seconds,
            messages,
            messages_per_second: per_second(messages),
            megabytes_per_second: per_second(bytes) / 1e6,
            latency: Latency::new(latency_us),
        }
    }
}

/// One report interval.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Interval {
    /// Start of the interval, in seconds since the start of the measurement. Negative during the warm-up.
    pub at_seconds: f64,
    /// Length in seconds. Equals `--report-interval-secs`, but may be shorter at either end of a run.
    pub seconds: f64,
    /// Messages per second.
    pub messages_per_second: f64,
    /// Median latency, if any message completed.
    pub p50_ms: Option<f64>,
    /// 99th percentile of the latency.
    pub p99_ms: Option<f64>,
    /// Failed messages.
    pub failures: u64,
}

impl Latency {
    fn new(histogram_us: &Histogram<u64>) -> Self {
        let at = |percentile: f64| histogram_us.value_at_percentile(percentile) as f64 / 1e3;
        let count = histogram_us.len();
        let is_supported = |percentile: f64| {
            let count_above = (1.0 - percentile / 100.0) * count as f64;
            count > 0 && (percentile == 100.0 || count_above >= 1.0 - 1e-9)
        };
        let percentiles = CURVE_PERCENTILES.into_iter().filter(|percentile| is_supported(*percentile));
        Self {
            count,
            min_ms: histogram_us.min() as f64 / 1e3,
            mean_ms: histogram_us.mean() / 1e3,
            p50_ms: at(50.0),
            p90_ms: at(90.0),
            p99_ms: at(99.0),
            p999_ms: at(99.9),
            p9999_ms: at(99.99),
            max_ms: histogram_us.max() as f64 / 1e3,
            curve: percentiles.map(|percentile| (percentile, at(percentile))).collect(),
        }
    }
}

impl Report {
    /// Builds the report of a measurement.
    pub fn new(
        options: &Options,
        partitions: i32,
        measurement: &Measurement,
        secondary: Vec<SecondaryResult>,
        validation: Option<Findings>,
        errors: Vec<String>,
    ) -> Self {
        let measured = &measurement.totals.measured;
        let elapsed_seconds = measurement.elapsed_ns as f64 / 1e9;
        let per_second = |amount: u64| amount as f64 / elapsed_seconds.max(1e-9);
        let cost = |(start, end): &(crate::proc::Usage, _)| {
            start.cost_until(end, measured.byte_count, measured.message_count)
        };
        let process = options.broker_pid.map(BrokerProcess::read).unwrap_or_default();
        let run_outcome = RunOutcome {
            messages: measured.message_count,
            elapsed_seconds,
            is_interrupted: measurement.is_interrupted,
        };
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            finished_at: std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_secs()),
            settings: options.clone(),
            host: Host::read(),
            partitions,
            elapsed_seconds,
            messages: measured.message_count,
            bytes: measured.byte_count,
            failures: measurement.totals.failure_count,
            stragglers: measurement.totals.late_completion_count,
            messages_per_second: per_second(measured.message_count),
            megabytes_per_second: per_second(measured.byte_count) / 1e6,
            latency: Latency::new(&measured.latency_us),
            beside: secondary,
            broker: measurement.usage.as_ref().map(cost),
            broker_version: process.version,
            broker_file_system: process.file_system,
            tls: options.access.handshake_counters().stats(),
            validation,
            errors,
            notes: notes::notes_after_run(options, run_outcome),
            time_line: time_line(&measurement.totals.intervals, measurement.time_range),
        }
    }

    /// Returns the report with one more failure and its error message.
    pub fn with_failure(mut self, error: String) -> Self {
        self.failures += 1;
        self.errors.push(error);
        self
    }

    /// Returns whether something was measured, nothing failed and validation found no problem.
    pub fn is_clean(&self) -> bool {
        self.messages > 0 && self.failures == 0 && self.validation.is_none_or(|findings| findings.is_clean())
    }
}

/// Returns all intervals from the start of the warm-up to the end of the run. Intervals without completions
/// are included, so that stalls are visible.
fn time_line(samples: &BTreeMap<i64, Sample>, time_range: RunTimeRange) -> Vec<Interval> {
    if samples.is_empty() && time_range.elapsed_ns() == 0 {
        return Vec::new();
    }
    let numbers = time_range.interval_indexes();
    let first = samples.keys().next().map_or(numbers.start, |first| numbers.start.min(*first));
    let end = samples.keys().next_back().map_or(numbers.end, |last| numbers.end.max(*last + 1));
    (first..end).map(|number| interval(time_range.span(number), samples.get(&number))).collect()
}

fn interval(span: IntervalSpan, sample: Option<&Sample>) -> Interval {
    let latency = sample.map(|sample| &sample.latency_us).filter(|histogram| !histogram.is_empty());
    let at = |percentile: f64| Some(latency?.value_at_percentile(percentile) as f64 / 1e3);
    Interval {
        at_seconds: span.start_ns as f64 / 1e9,
        seconds: span.seconds(),
        messages_per_second: sample.map_or(0.0, |sample| sample.message_count as f64 / span.seconds()),
        p50_ms: at(50.0),
        p99_ms: at(99.0),
        failures: sample.map_or(0, |sample| sample.failure_count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Phase;
    use crate::stats::{Part, histogram};

    fn sample(interval: i64, message_count: u64) -> (i64, Sample) {
        let mut latency_us = histogram();
        latency_us.record_n(1_500, message_count).unwrap();
        let phase = if interval < 0 { Phase::Warmup } else { Phase::Measured };
        let (byte_count, failure_count, last_ns) = (0, 0, 0);
        let part = Part::Main;
        (
            interval,
            Sample { part, phase, interval, message_count, byte_count, failure_count, last_ns, latency_us },
        )
    }

    fn run_time_range(warmup_ms: u64, end_ms: i64) -> RunTimeRange {
        RunTimeRange {
            warmup_ns: warmup_ms * 1_000_000,
            end_ns: end_ms * 1_000_000,
            interval_ns: 1_000_000_000,
        }
    }

    fn starts_and_rates(time_line: &[Interval]) -> Vec<(f64, f64)> {
        time_line.iter().map(|at| (at.at_seconds, at.messages_per_second)).collect()
    }

    #[test]
    fn a_stall_shows_in_the_time_line() {
        let samples = BTreeMap::from([sample(0, 100), sample(2, 100)]);
        let found = time_line(&samples, run_time_range(0, 4_000));
        assert_eq!(starts_and_rates(&found), [(0.0, 100.0), (1.0, 0.0), (2.0, 100.0), (3.0, 0.0)]);
        assert_eq!(found[0].p50_ms.map(f64::round), Some(2.0));
        assert_eq!((found[1].p50_ms, found[1].p99_ms), (None, None));
    }

    #[test]
    fn short_intervals_at_the_ends_have_their_true_rates() {
        let samples = BTreeMap::from([sample(-1, 50), sample(0, 100), sample(1, 25)]);
        let found = time_line(&samples, run_time_range(500, 1_250));
        assert_eq!(starts_and_rates(&found), [(-0.5, 100.0), (0.0, 100.0), (1.0, 100.0)]);
        assert_eq!(found[2].seconds, 0.25);
    }

    #[test]
    fn a_run_that_ended_in_its_warm_up_has_no_later_interval() {
        let samples = BTreeMap::from([sample(-3, 50), sample(-2, 100)]);
        let found = time_line(&samples, run_time_range(2_500, -1_500));
        assert_eq!(starts_and_rates(&found), [(-2.5, 100.0), (-2.0, 200.0)]);
        assert_eq!(found[1].seconds, 0.5);
    }

    #[test]
    fn failures_after_the_last_message_are_kept() {
        let samples = BTreeMap::from([sample(0, 1), sample(5, 0)]);
        let found = time_line(&samples, run_time_range(0, 500));
        assert_eq!(found.len(), 6);
        assert!(found.iter().all(|at| at.seconds > 0.0 && at.messages_per_second.is_finite()));
    }

    #[test]
    fn empty_run_has_no_time_line() {
        assert!(time_line(&BTreeMap::new(), run_time_range(5_000, 0)).is_empty());
    }

    #[test]
    fn curve_includes_only_percentiles_with_enough_messages() {
        let curve = |count| Latency::new(&sample(0, count).1.latency_us).curve;
        assert!(curve(0).is_empty());
        let percentiles = |count| curve(count).into_iter().map(|(at, _)| at).collect::<Vec<_>>();
        assert_eq!(percentiles(1), [0.0, 100.0]);
        assert_eq!(percentiles(10), [0.0, 10.0, 25.0, 50.0, 75.0, 90.0, 100.0]);
        assert_eq!(percentiles(1_000_000), CURVE_PERCENTILES);
    }
}
