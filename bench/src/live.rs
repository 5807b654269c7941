//! Prometheus metrics of the run in progress (`--prometheus-port`). The reporter adds each thread's sample as
//! it arrives. A dedicated thread serves `GET /metrics` on all addresses of the host.

use std::net::TcpListener;
use std::sync::atomic::AtomicU64;
use std::thread;

use anyhow::{Result, anyhow};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::schedule::{IntervalSpan, Phase};
use crate::scrape;
use crate::stats::{Part, Sample};

/// Percentiles of the last interval's latency.
const QUANTILES: [(&str, f64); 4] = [("0.5", 0.5), ("0.9", 0.9), ("0.99", 0.99), ("0.999", 0.999)];

/// Labels of the counters.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CounterLabels {
    phase: &'static str,
    part: &'static str,
}

/// Label of the latency gauge.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Quantile {
    quantile: &'static str,
}

/// The metrics served at `/metrics`.
#[derive(Debug, Default)]
pub struct LiveMetrics {
    messages: Family<CounterLabels, Counter>,
    bytes: Family<CounterLabels, Counter>,
    failures: Family<CounterLabels, Counter>,
    messages_per_second: Gauge<f64, AtomicU64>,
    latency_seconds: Family<Quantile, Gauge<f64, AtomicU64>>,
}

impl LiveMetrics {
    /// Creates the metrics and serves them on `port`.
    pub fn serve(port: u16) -> Result<Self> {
        let live = Self::default();
        let registry = live.registry();
        let listener = TcpListener::bind(("0.0.0.0", port))
            .map_err(|error| anyhow!("cannot listen on port {port} for Prometheus: {error}"))?;
        thread::spawn(move || {
            scrape::serve(&listener, || {
                let mut text = String::new();
                encode(&mut text, &registry).expect("writing to a string succeeds");
                text
            });
        });
        Ok(live)
    }

    fn registry(&self) -> Registry {
        let mut registry = Registry::with_prefix("chronik_bench");
        registry.register("messages", "Messages completed", self.messages.clone());
        registry.register("bytes", "Value bytes of completed messages", self.bytes.clone());
        registry.register("failures", "Messages that failed", self.failures.clone());
        let rate = self.messages_per_second.clone();
        registry.register("messages_per_second", "Messages per second in the last interval", rate);
        let latency = self.latency_seconds.clone();
        registry.register("latency_seconds", "Latency in the last interval", latency);
        registry
    }

    /// Adds a thread's sample to the counters.
    pub fn add(&self, sample: &Sample) {
        let phase = match sample.phase {
            Phase::Warmup => "warm-up",
            Phase::Measured => "measured",
            Phase::Drain => "drain",
        };
        let part = match sample.part {
            Part::Main => "main",
            Part::Secondary => "beside",
        };
        let counter_labels = CounterLabels { phase, part };
        self.messages.get_or_create(&counter_labels).inc_by(sample.message_count);
        self.bytes.get_or_create(&counter_labels).inc_by(sample.byte_count);
        self.failures.get_or_create(&counter_labels).inc_by(sample.failure_count);
    }

    /// Updates the gauges from a completed interval.
    pub fn record_interval(&self, span: IntervalSpan, sample: &Sample) {
        self.messages_per_second.set(sample.message_count as f64 / span.seconds());
        for (name, quantile) in QUANTILES {
            let latency_us = sample.latency_us.value_at_quantile(quantile);
            self.latency_seconds.get_or_create(&Quantile { quantile: name }).set(latency_us as f64 / 1e6);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::Totals;

    #[test]
    fn a_short_interval_has_its_true_rate() {
        let live = LiveMetrics::default();
        let mut sample = Totals::default().measured;
        sample.message_count = 500;
        live.record_interval(IntervalSpan { start_ns: 3_000_000_000, end_ns: 3_250_000_000 }, &sample);
        assert_eq!(live.messages_per_second.get(), 2_000.0);
    }
}
