//! Loads that are measured on warmed-up nodes. chronik and Kafka (the two *sides*) are started, warmed up
//! until their throughput levels off, and then measured in alternation.
//!
//! Each run creates and deletes its own topic, so that no run reads or overwrites the data of another.

use std::time::Duration;

use serde_json::Value;

use super::one::number_at;
use super::side::{Side, SystemKind};
use super::warm_up::WarmUpRule;
use super::{Metric, Pairing, Plan, Target, disk, java};
use crate::host::{self, CpuTimes};
use crate::topics;
use crate::wire::Connection;

/// With this many partitions or more, Kafka keeps creating or deleting files for seconds after it responds.
const MANY_PARTITIONS: i32 = 100;

/// A second throughput target for loads with write caching, as a fraction of the raw disk's synced
/// throughput. A load that reaches this fraction passes, whatever its ratio to Kafka.
const DISK_THROUGHPUT_FRACTION: f64 = 0.85;

/// The chronik-bench argument that deletes the topic after the run. It is passed to the last run that uses
/// the topic.
const DELETE_TOPIC_FLAG: &str = " --delete-topic-after";

/// A producer workload and its performance targets.
pub struct Load {
    /// The load's name in the table.
    pub scenario: &'static str,
    topic: &'static str,
    producer: Producer,
    /// Producer arguments, in addition to those common to all loads.
    arguments: &'static str,
    partitions: i32,
    /// Duration of a measured run, if it differs from the plan's.
    duration: Option<Duration>,
    /// Targets for the comparison with Kafka's default configuration.
    targets: Targets,
    /// Targets for the comparison with Kafka's `flush.messages=1`. If they are set, the load is run in four
    /// configurations: each broker with and without a sync before the acknowledgement.
    durable_targets: Option<Targets>,
    /// Payload size of a message in bytes. Set only for loads that are limited by the disk, to compare their
    /// throughput with that of the raw disk.
    message_bytes: Option<u32>,
    count_unit: CountUnit,
    /// The clients that read the data back afterwards.
    readers: &'static [Reader],
}

/// Targets, as ratios to Kafka's values.
pub(super) struct Targets {
    pub(super) rate: Option<f64>,
    pub(super) cpu: f64,
    pub(super) p99: Option<f64>,
}

/// The program that produces a load's messages.
#[derive(Clone, Copy)]
enum Producer {
    Bench,
    Java,
}

/// The unit that a load counts.
#[derive(Clone, Copy, PartialEq)]
enum CountUnit {
    Messages,
    Connections,
}

/// A client that reads back the data that a load has written.
pub(super) struct Reader {
    pub(super) metric_names: [&'static str; 2],
    pub(super) arguments: &'static str,
    /// Targets for the throughput and the broker's CPU time, as ratios to Kafka's values.
    pub(super) targets: Option<(f64, f64)>,
}

pub(super) const fn load(
    scenario: &'static str,
    topic: &'static str,
    arguments: &'static str,
    partitions: i32,
    (rate, cpu, p99): (f64, f64, f64),
) -> Load {
    let targets = Targets { rate: Some(rate), cpu, p99: Some(p99) };
    Load {
        scenario,
        topic,
        producer: Producer::Bench,
        arguments,
        partitions,
        duration: None,
        targets,
        durable_targets: None,
        message_bytes: None,
        count_unit: CountUnit::Messages,
        readers: &[],
    }
}

/// Loads with transactions of 100 messages each. Latency is measured up to the transaction's commit.
pub const TRANSACTIONS: &[Load] = &[
    load(
        "transactions of 100 × 1 KiB, one producer, 6 partitions",
        "txn-1",
        "--transaction-size 100 -s 1024",
        6,
        (2.0, 1.0, 0.5),
    ),
    load(
        "transactions of 100 × 1 KiB, 50 producers, 6 partitions",
        "txn-50",
        "--transaction-size 100 -s 1024 --clients 50",
        6,
        (2.0, 1.0, 0.5),
    ),
];

impl Load {
    /// Counts connections instead of messages.
    pub(super) const fn counting_connections(mut self) -> Self {
        self.count_unit = CountUnit::Connections;
        self
    }

    /// Reports the load's throughput in bytes instead of messages, and has `readers` consume the data
    /// afterwards.
    pub(super) const fn with_readers(mut self, readers: &'static [Reader]) -> Self {
        self.readers = readers;
        self
    }

    /// Compares both durable mode and write caching with the matching Kafka configuration, each with its own
    /// targets.
    pub(super) const fn with_paired_targets(mut self, durable: Targets, cached: Targets) -> Self {
        self.durable_targets = Some(durable);
        self.targets = cached;
        self
    }

    /// Also compares chronik's rate with that of the raw disk.
    pub(super) const fn compared_with_disk(mut self, message_bytes: u32) -> Self {
        self.message_bytes = Some(message_bytes);
        self
    }

    /// Uses `kafka-producer-perf-test.sh` as the producer.
    pub(super) const fn with_java_producer(mut self) -> Self {
        self.producer = Producer::Java;
        self
    }

    /// Returns a variant of the load that has a fixed duration and its own name.
    pub(super) const fn with_duration(
        mut self,
        time: Duration,
        name: &'static str,
        scenario: &'static str,
    ) -> Self {
        (self.duration, self.topic, self.scenario) = (Some(time), name, scenario);
        // Skip the raw disk measurement, whose one second says little about such a long run.
        self.message_bytes = None;
        self
    }

    /// Name of the load, for `--loads`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.topic
    }

    /// Returns the pairs of chronik and Kafka configurations to compare for this load. The pair with Kafka's
    /// default configuration comes last.
    #[must_use]
    pub fn pairings(&self) -> &'static [Pairing] {
        if self.durable_targets.is_some() {
            &[Pairing::Durable, Pairing::Cached]
        } else {
            &[Pairing::Defaults]
        }
    }

    /// Warms up a side by running the load until the throughput levels off. Returns false if the maximum
    /// number of warm-up runs was reached first.
    #[must_use]
    pub fn warm_up(&self, side: &mut Side, plan: &Plan, mut log_progress: impl FnMut(&str)) -> bool {
        let kind = side.kind();
        let is_kafka_cluster = kind == SystemKind::Kafka && side.addresses().len() > 1;
        let rule = if is_kafka_cluster { WarmUpRule::KafkaCluster } else { WarmUpRule::Short };
        let mut rate_of_run = |pairing: Pairing| {
            let first = self.run_for(side, pairing, rule.run_time(plan))[0].value;
            log_progress(&format!(
                "{}: {}: warming up: {}",
                self.topic,
                pairing.column_heading(kind),
                super::table::format_number(first)
            ));
            // For a rate-limited load, the first metric is the CPU time per message, so lower is better.
            if self.is_rate_limited() { first.recip() } else { first }
        };
        let (last, others) = self.pairings().split_last().expect("a load has a pairing");
        // Run the other configurations first, because the JVM discards compiled code when it takes a new code
        // path.
        for pairing in others {
            rate_of_run(*pairing);
        }
        let mut rates = vec![rate_of_run(*last)];
        if kind != SystemKind::Kafka && !others.is_empty() {
            // chronik has no JIT compiler, and two runs are enough to grow its WAL and buffers.
            return true;
        }
        while rates.len() < rule.runs_max() && !rule.is_warm(&rates) {
            rates.push(rate_of_run(*last));
        }
        rule.is_warm(&rates)
    }

    /// Runs the load once and returns the metrics.
    pub fn run(&self, side: &mut Side, pairing: Pairing, plan: &Plan) -> Vec<Metric> {
        let mut metrics = self.run_for(side, pairing, self.duration.unwrap_or(plan.load_duration));
        if let Some(bytes) =
            self.message_bytes.filter(|_| side.kind() == SystemKind::Chronik && plan.baseline.is_none())
        {
            let (payload_rate, disk_rate) =
                (metrics[0].value * f64::from(bytes) / 1e6, disk::measure_throughput());
            let disk_ratio_metric = Metric::new(
                self.scenario,
                "payload throughput / raw disk throughput",
                "",
                payload_rate / disk_rate,
            );
            let target =
                (pairing == Pairing::Cached).then_some(Target::AtLeastAbsolute(DISK_THROUGHPUT_FRACTION));
            metrics.push(Metric::new(self.scenario, "raw disk throughput", "MB/s", disk_rate));
            metrics.push(Metric { target, ..disk_ratio_metric });
        }
        metrics
    }

    /// Runs the load for `time` and returns the metrics. The warm-up uses the first metric to decide whether
    /// performance has levelled off.
    fn run_for(&self, side: &mut Side, pairing: Pairing, time: Duration) -> Vec<Metric> {
        side.create_topic(self.topic, self.partitions, pairing.topic_configs(side.kind()));
        self.wait_for_partitions(side);
        let cpu_before = CpuTimes::now();
        let (report, cpu_seconds) = self.produce(side, time);
        let steal_percent = CpuTimes::now().since(cpu_before).steal_percent;
        let targets =
            self.durable_targets.as_ref().filter(|_| pairing == Pairing::Durable).unwrap_or(&self.targets);
        let mut metrics = self.metrics(targets, &report, cpu_seconds);
        metrics.push(Metric::new(self.scenario, "steal time", "%", steal_percent));
        for (remaining_readers, reader) in (0..self.readers.len()).rev().zip(self.readers) {
            let read = reader.run(self, side, if remaining_readers == 0 { DELETE_TOPIC_FLAG } else { "" });
            // The readers' targets apply only to the comparison with Kafka's default configuration.
            metrics.extend(read.map(|metric| Metric {
                target: metric.target.filter(|_| pairing != Pairing::Durable),
                ..metric
            }));
        }
        host::sync_disks();
        host::wait_for_deletions();
        self.wait_for_partitions(side);
        metrics
    }

    fn wait_for_partitions(&self, side: &mut Side) {
        if self.partitions >= MANY_PARTITIONS {
            side.wait_until_idle();
        }
    }

    fn is_rate_limited(&self) -> bool {
        self.arguments.contains("--rate-limit")
    }

    /// Runs the producer. Returns its report and the CPU seconds that all nodes used. Deletes the topic,
    /// unless readers will consume it.
    fn produce(&self, side: &mut Side, time: Duration) -> (Value, f64) {
        match self.producer {
            Producer::Bench => {
                let delete_flag = if self.readers.is_empty() { DELETE_TOPIC_FLAG } else { "" };
                // No warm-up, so that the nodes' CPU time and the report cover the same messages.
                let arguments = format!("{} --acks all -w 0s -d {}s", self.arguments, time.as_secs());
                if self.partitions < MANY_PARTITIONS {
                    return run_bench_with_cpu(side, self.topic, &format!("{arguments}{delete_flag}"));
                }
                // Delete the topic after the measurement, so that the CPU time for deleting many partitions
                // is not counted in the cost per message.
                let result = run_bench_with_cpu(side, self.topic, &arguments);
                self.delete_topic(side);
                result
            }
            Producer::Java => {
                let before = side.cpu_seconds();
                let report = java::produce(side, self.topic, self.arguments, time);
                let cpu_seconds = side.cpu_seconds() - before;
                self.delete_topic(side);
                (report, cpu_seconds)
            }
        }
    }

    fn delete_topic(&self, side: &Side) {
        topics::delete(&mut Connection::open(&side.addresses()[0]), self.topic);
    }

    fn metrics(&self, targets: &Targets, report: &Value, cpu_seconds: f64) -> Vec<Metric> {
        let metric = |metric_name, unit, value| Metric::new(self.scenario, metric_name, unit, value);
        let rate = |metric_name, unit, path| Metric {
            target: targets.rate.map(Target::AtLeast),
            ..metric(metric_name, unit, number_at(report, path))
        };
        let cpu_target = Target::AtMost(targets.cpu);
        let mut metrics = Vec::new();
        if self.readers.is_empty() {
            if !self.is_rate_limited() {
                let (metric_name, unit) = self.count_unit.rate_label_and_unit();
                metrics.push(rate(metric_name, unit, "/messages_per_second"));
            }
            let cpu_per_item_us = cpu_seconds * 1e6 / number_at(report, "/messages");
            metrics.push(metric(self.count_unit.cpu_label(), "µs", cpu_per_item_us).with_target(cpu_target));
            if self.count_unit == CountUnit::Connections {
                let [full, resumed] =
                    ["/tls/full_handshakes", "/tls/resumed_handshakes"].map(|path| number_at(report, path));
                metrics.push(metric(
                    "connections that resumed a TLS session",
                    "%",
                    resumed / (full + resumed) * 100.0,
                ));
            }
        } else {
            metrics.push(rate("produce throughput", "MB/s", "/megabytes_per_second"));
            metrics.push(
                metric("broker CPU per GB produced", "s", cpu_seconds * 1e9 / number_at(report, "/bytes"))
                    .with_target(cpu_target),
            );
        }
        metrics.push(metric("p50", "ms", number_at(report, "/latency/p50_ms")));
        let p99 = metric("p99", "ms", number_at(report, "/latency/p99_ms"));
        metrics.push(Metric { target: targets.p99.map(Target::AtMost), ..p99 });
        metrics.push(metric("p99.9", "ms", number_at(report, "/latency/p999_ms")));
        metrics
    }
}

impl CountUnit {
    fn rate_label_and_unit(self) -> (&'static str, &'static str) {
        match self {
            Self::Messages => ("messages per second", "msg/s"),
            Self::Connections => ("connections per second", "/s"),
        }
    }

    fn cpu_label(self) -> &'static str {
        match self {
            Self::Messages => "broker CPU per message",
            Self::Connections => "broker CPU per connection",
        }
    }
}

impl Reader {
    fn run(&self, load: &Load, side: &mut Side, delete_flag: &str) -> [Metric; 2] {
        let arguments = format!("-m consume {} -w 0s -d 60s{delete_flag}", self.arguments);
        let (report, cpu_seconds) = run_bench_with_cpu(side, load.topic, &arguments);
        let [rate, cpu_metric_name] = self.metric_names;
        let cpu_per_gb_s = cpu_seconds * 1e9 / number_at(&report, "/bytes");
        let (rate_target, cpu_target) =
            self.targets.map(|(rate, cpu)| (Target::AtLeast(rate), Target::AtMost(cpu))).unzip();
        [
            Metric {
                target: rate_target,
                ..Metric::new(load.scenario, rate, "MB/s", number_at(&report, "/megabytes_per_second"))
            },
            Metric { target: cpu_target, ..Metric::new(load.scenario, cpu_metric_name, "s", cpu_per_gb_s) },
        ]
    }
}

/// Runs chronik-bench. Returns its report and the CPU seconds that all nodes used during the run.
pub(super) fn run_bench_with_cpu(side: &mut Side, topic: &str, arguments: &str) -> (Value, f64) {
    let before = side.cpu_seconds();
    let report = side.bench(topic, arguments);
    (report, side.cpu_seconds() - before)
}
