//! Loads that are measured on warmed-up nodes. Both sides are started, each is loaded until it stops getting
//! faster, and then they are measured alternately.
//!
//! Each run creates and deletes its own topic, so that no run reads or overwrites the data of another.

use super::one::at;
use super::side::{Kind, Side};
use super::warm_up::WarmUp;
use super::{Figure, Pairing, Plan, Target, disk, java};
use crate::program::run;
use crate::topics;
use crate::wire::Connection;
use serde_json::Value;
use std::process::Command;
use std::time::Duration;

/// Pause after each run, so that written data reaches the disk and deleted files are removed.
const SETTLE: Duration = Duration::from_secs(2);

/// Partition count from which Kafka is still creating or deleting files seconds after its response.
const MANY_PARTITIONS: i32 = 100;

/// Fraction of the raw disk's synced throughput at which a load with write caching also meets its target,
/// regardless of the ratio to Kafka.
const DISK_SHARE: f64 = 0.85;

/// Argument that makes the last program that uses a topic delete it.
const AND_DELETE: &str = " --delete-topic-after";

/// One load.
pub struct Load {
    /// The load's name in the table.
    pub scenario: &'static str,
    topic: &'static str,
    producer: Producer,
    /// Producer arguments, in addition to those common to all loads.
    arguments: &'static str,
    partitions: i32,
    /// Duration of a measured run, if it differs from the plan's.
    time: Option<Duration>,
    /// Targets against Kafka's defaults.
    aims: Aims,
    /// Targets against Kafka with `flush.messages=1`. A load that has them is measured in four columns.
    durable_aims: Option<Aims>,
    /// Payload bytes of a message, if the disk limits the load.
    message_bytes: Option<u32>,
    counted: Counted,
    /// The clients that read the data back afterwards.
    readers: &'static [Reader],
}

/// Targets, as ratios to Kafka's values.
pub(super) struct Aims {
    pub(super) rate: Option<f64>,
    pub(super) cpu: f64,
    pub(super) p99: Option<f64>,
}

/// The program that writes a load.
#[derive(Clone, Copy)]
enum Producer {
    Bench,
    Java,
}

/// The unit that a load counts.
#[derive(Clone, Copy, PartialEq)]
enum Counted {
    Messages,
    Connections,
}

/// A client that reads back the data that a load has written.
pub(super) struct Reader {
    pub(super) measures: [&'static str; 2],
    pub(super) arguments: &'static str,
    /// Targets for the rate and the CPU time.
    pub(super) aims: Option<(f64, f64)>,
}

pub(super) const fn load(
    scenario: &'static str,
    topic: &'static str,
    arguments: &'static str,
    partitions: i32,
    (rate, cpu, p99): (f64, f64, f64),
) -> Load {
    let aims = Aims { rate: Some(rate), cpu, p99: Some(p99) };
    Load {
        scenario,
        topic,
        producer: Producer::Bench,
        arguments,
        partitions,
        time: None,
        aims,
        durable_aims: None,
        message_bytes: None,
        counted: Counted::Messages,
        readers: &[],
    }
}

/// Transactions of 100 messages. Their latency lasts until the commit.
pub const TRANSACTIONS: &[Load] = &[
    load(
        "transactions of 100 × 1 KiB, one producer, 6 partitions",
        "txn-1",
        "--transaction-size 100 -s 1024",
        6,
        (2.0, 1.0, 0.5),
    ),
    load(
        "the same, 50 producers",
        "txn-50",
        "--transaction-size 100 -s 1024 --clients 50",
        6,
        (2.0, 1.0, 0.5),
    ),
];

impl Load {
    /// Counts connections instead of messages.
    pub(super) const fn of_connections(mut self) -> Self {
        self.counted = Counted::Connections;
        self
    }

    /// Measures the load in bytes and reads it back.
    pub(super) const fn read_back(mut self, readers: &'static [Reader]) -> Self {
        self.readers = readers;
        self
    }

    /// Sets the targets against Kafka's defaults.
    pub(super) const fn aiming(mut self, aims: Aims) -> Self {
        self.aims = aims;
        self
    }

    /// Measures the load in four columns, with targets for each pair.
    pub(super) const fn paired(mut self, durable: Aims, cached: Aims) -> Self {
        self.durable_aims = Some(durable);
        self.aiming(cached)
    }

    /// Also compares chronik's rate with that of the raw disk.
    pub(super) const fn beside_disk(mut self, message_bytes: u32) -> Self {
        self.message_bytes = Some(message_bytes);
        self
    }

    /// Writes the load with `kafka-producer-perf-test.sh`.
    pub(super) const fn by_java_producer(mut self) -> Self {
        self.producer = Producer::Java;
        self
    }

    /// A variant of the load with a fixed duration and its own name.
    pub(super) const fn lasting(
        mut self,
        time: Duration,
        name: &'static str,
        scenario: &'static str,
    ) -> Self {
        (self.time, self.topic, self.scenario) = (Some(time), name, scenario);
        // The disk is still busy deleting the gigabytes of such a run when it would be measured.
        self.message_bytes = None;
        self
    }

    /// Name of the load, for `--loads`.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.topic
    }

    /// Returns the pairings in which the load is measured. The pairing with Kafka's defaults comes last.
    #[must_use]
    pub fn pairings(&self) -> &'static [Pairing] {
        if self.durable_aims.is_some() { &[Pairing::Durable, Pairing::Cached] } else { &[Pairing::Defaults] }
    }

    /// Loads a side until it stops getting faster. Returns false if it reached the run limit first.
    #[must_use]
    pub fn warm(&self, side: &mut Side, plan: &Plan, mut say: impl FnMut(&str)) -> bool {
        let kind = side.kind();
        let is_kafka_cluster = kind == Kind::Kafka && side.addresses().len() > 1;
        let rule = if is_kafka_cluster { WarmUp::KafkaCluster } else { WarmUp::Short };
        let mut rate_of_run = |pairing: Pairing| {
            let first = self.run_for(side, pairing, rule.run_time(plan))[0].value;
            say(&format!(
                "{}: {}: warming up: {}",
                self.topic,
                pairing.column(kind),
                super::table::number(first)
            ));
            // For a rate-limited load the first figure is a cost, so lower is better.
            if self.is_paced() { first.recip() } else { first }
        };
        let (last, others) = self.pairings().split_last().expect("a load has a pairing");
        // Run the other pairings first, because a new code path makes the JVM discard compiled code.
        for pairing in others {
            rate_of_run(*pairing);
        }
        let mut rates = vec![rate_of_run(*last)];
        if kind == Kind::Chronik && !others.is_empty() {
            // chronik has no JIT compiler, and two runs are enough to grow its WAL and buffers.
            return true;
        }
        while rates.len() < rule.runs_max() && !rule.is_warm(&rates) {
            rates.push(rate_of_run(*last));
        }
        rule.is_warm(&rates)
    }

    /// One measured run.
    pub fn run(&self, side: &mut Side, pairing: Pairing, plan: &Plan) -> Vec<Figure> {
        let mut figures = self.run_for(side, pairing, self.time.unwrap_or(plan.load));
        if let Some(bytes) = self.message_bytes.filter(|_| side.kind() == Kind::Chronik) {
            let (own, of_disk) = (figures[0].value * f64::from(bytes) / 1e6, disk::rate());
            let share = Figure::new(self.scenario, "payload, as a share of that", "", own / of_disk);
            let target = (pairing == Pairing::Cached).then_some(Target::AtLeastAbsolute(DISK_SHARE));
            figures.push(Figure::new(self.scenario, "the disk by itself", "MB/s", of_disk));
            figures.push(Figure { target, ..share });
        }
        figures
    }

    /// Runs the load for `time`. The first figure returned is the one used to decide whether the side is
    /// warm.
    fn run_for(&self, side: &mut Side, pairing: Pairing, time: Duration) -> Vec<Figure> {
        side.create(self.topic, self.partitions, pairing.topic_configs(side.kind()));
        self.wait_for_partitions(side);
        let (found, cpu_seconds) = self.produce(side, time);
        let aims = self.durable_aims.as_ref().filter(|_| pairing == Pairing::Durable).unwrap_or(&self.aims);
        let mut figures = self.figures(aims, &found, cpu_seconds);
        for (left, reader) in (0..self.readers.len()).rev().zip(self.readers) {
            let read = reader.run(self, side, if left == 0 { AND_DELETE } else { "" });
            // The targets of readers are against Kafka's defaults.
            figures.extend(read.map(|figure| Figure {
                target: figure.target.filter(|_| pairing != Pairing::Durable),
                ..figure
            }));
        }
        run("sync", &mut Command::new("sync"));
        std::thread::sleep(SETTLE);
        self.wait_for_partitions(side);
        figures
    }

    fn wait_for_partitions(&self, side: &mut Side) {
        if self.partitions >= MANY_PARTITIONS {
            side.wait_until_idle();
        }
    }

    fn is_paced(&self) -> bool {
        self.arguments.contains("--rate-limit")
    }

    /// Returns the producer's report and the CPU seconds of all nodes. Deletes the topic unless it is read back.
    fn produce(&self, side: &mut Side, time: Duration) -> (Value, f64) {
        match self.producer {
            Producer::Bench => {
                let end = if self.readers.is_empty() { AND_DELETE } else { "" };
                // No warm-up, so that the nodes' CPU time and the report cover the same messages.
                let arguments = format!("{} --acks all -w 0s -d {}s", self.arguments, time.as_secs());
                if self.partitions < MANY_PARTITIONS {
                    return measured(side, self.topic, &format!("{arguments}{end}"));
                }
                // Delete the topic afterwards, so that the CPU time for deleting many partitions is not
                // charged to the messages.
                let result = measured(side, self.topic, &arguments);
                self.delete(side);
                result
            }
            Producer::Java => {
                let before = side.cpu_seconds();
                let found = java::produce(side, self.topic, self.arguments, time);
                let cpu_seconds = side.cpu_seconds() - before;
                self.delete(side);
                (found, cpu_seconds)
            }
        }
    }

    fn delete(&self, side: &Side) {
        topics::delete(&mut Connection::open(&side.addresses()[0]), self.topic);
    }

    fn figures(&self, aims: &Aims, found: &Value, cpu_seconds: f64) -> Vec<Figure> {
        let figure = |measure, unit, value| Figure::new(self.scenario, measure, unit, value);
        let rate = |measure, unit, path| Figure {
            target: aims.rate.map(Target::AtLeast),
            ..figure(measure, unit, at(found, path))
        };
        let cost = Target::AtMost(aims.cpu);
        let mut figures = Vec::new();
        if self.readers.is_empty() {
            if !self.is_paced() {
                let (measure, unit) = self.counted.rate();
                figures.push(rate(measure, unit, "/messages_per_second"));
            }
            let each_us = cpu_seconds * 1e6 / at(found, "/messages");
            figures.push(figure(self.counted.cost(), "µs", each_us).aims(cost));
            if self.counted == Counted::Connections {
                let [full, resumed] =
                    ["/tls/full_handshakes", "/tls/resumed_handshakes"].map(|path| at(found, path));
                figures.push(figure("of them resumed", "%", resumed / (full + resumed) * 100.0));
            }
        } else {
            figures.push(rate("in", "MB/s", "/megabytes_per_second"));
            figures
                .push(figure("broker CPU a GB in", "s", cpu_seconds * 1e9 / at(found, "/bytes")).aims(cost));
        }
        figures.push(figure("p50", "ms", at(found, "/latency/p50_ms")));
        let p99 = figure("p99", "ms", at(found, "/latency/p99_ms"));
        figures.push(Figure { target: aims.p99.map(Target::AtMost), ..p99 });
        figures.push(figure("p99.9", "ms", at(found, "/latency/p999_ms")));
        figures
    }
}

impl Counted {
    fn rate(self) -> (&'static str, &'static str) {
        match self {
            Self::Messages => ("messages a second", "msg/s"),
            Self::Connections => ("connections a second", "/s"),
        }
    }

    fn cost(self) -> &'static str {
        match self {
            Self::Messages => "broker CPU a message",
            Self::Connections => "broker CPU a connection",
        }
    }
}

impl Reader {
    fn run(&self, load: &Load, side: &mut Side, end: &str) -> [Figure; 2] {
        let arguments = format!("-m consume {} -w 0s -d 60s{end}", self.arguments);
        let (found, cpu_seconds) = measured(side, load.topic, &arguments);
        let [rate, cost] = self.measures;
        let each_s = cpu_seconds * 1e9 / at(&found, "/bytes");
        let (rate_aim, cpu_aim) =
            self.aims.map(|(rate, cpu)| (Target::AtLeast(rate), Target::AtMost(cpu))).unzip();
        [
            Figure {
                target: rate_aim,
                ..Figure::new(load.scenario, rate, "MB/s", at(&found, "/megabytes_per_second"))
            },
            Figure { target: cpu_aim, ..Figure::new(load.scenario, cost, "s", each_s) },
        ]
    }
}

/// Runs chronik-bench. Returns its report and the CPU seconds that all nodes used during the run.
pub(super) fn measured(side: &mut Side, topic: &str, arguments: &str) -> (Value, f64) {
    let before = side.cpu_seconds();
    let found = side.bench(topic, arguments);
    (found, side.cpu_seconds() - before)
}
