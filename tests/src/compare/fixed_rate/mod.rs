//! Fixed-rate scenarios in the manner of the OpenMessaging Benchmark: Kafka's Java producer sends keyed records
//! of 1 KiB while its consumer reads them. Both sides run with their default durability.
//!
//! A scenario keeps its topic for all rounds, so the first round includes the creation of the partition files.

pub(super) mod clients;
mod search;

use self::clients::{Clients, Measurement};
use super::one::number_at;
use super::secured::Security;
use super::side::{Side, SystemKind};
use super::table::{Table, format_number};
use super::warm_up::WarmUpRule;
use super::{Metric, Pairing, Plan, Target, in_round_order, record_metrics};
use crate::topics;
use crate::wire::Connection;

/// The limit on the end-to-end p99 in the search for the highest rate.
pub(super) const P99_LIMIT_MS: f64 = 25.0;

/// Seconds at the start of each run that are not measured, in which the clients connect.
const WARM_UP_SECONDS: u64 = 2;

/// The clients are warm for a scenario once their JIT compiler works for less than this share of a run. On few cores,
/// a busy compiler dominates the p99.
const JIT_TIME_FRACTION_MAX: f64 = 0.15;
const CLIENT_WARM_UP_ROUNDS_MAX: usize = 4;

const BACKLOG_TOPIC: &str = "backlog";
const END_TO_END_P99: &str = "/delivered/1";

/// Topic configs under which each partition deletes a segment every few seconds.
const SHORT_RETENTION_CONFIGS: [(&str, &str); 2] =
    [("segment.bytes", "4194304"), ("retention.bytes", "4194304")];

/// A load at a fixed rate.
#[derive(Clone, Copy)]
pub(super) struct Scenario {
    /// The name for `--loads`, and of the topic.
    pub(super) name: &'static str,
    title: &'static str,
    partitions: i32,
    /// Records per second of all producers together.
    rate: u32,
    producers: u32,
    variant: Variant,
}

#[derive(Clone, Copy, PartialEq)]
enum Variant {
    Plain,
    Retention,
    Backlog,
    Search,
}

const fn plain_scenario(name: &'static str, title: &'static str, partitions: i32, rate: u32) -> Scenario {
    Scenario { name, title, partitions, rate, producers: 1, variant: Variant::Plain }
}

const WARM_UP: Scenario = plain_scenario("warm-up", "", 100, 20_000);

/// The scenarios without TLS.
pub(super) const PLAINTEXT: &[Scenario] = &[
    plain_scenario("fixed-10", "10 partitions, 10,000 records/s", 10, 10_000),
    plain_scenario("fixed-100", "100 partitions, 20,000 records/s", 100, 20_000),
    Scenario {
        producers: 50,
        ..plain_scenario("fixed-producers", "100 partitions, 5,000 records/s from 50 producers", 100, 5_000)
    },
    Scenario {
        variant: Variant::Retention,
        ..plain_scenario("fixed-retention", "10 partitions, 20,000 records/s, retention deleting", 10, 20_000)
    },
    Scenario {
        variant: Variant::Backlog,
        ..plain_scenario(
            "fixed-backlog",
            "100 partitions, 10,000 records/s, beside a backlog read",
            100,
            10_000,
        )
    },
    Scenario {
        variant: Variant::Search,
        ..plain_scenario("fixed-search", "100 partitions, rising rate", 100, 0)
    },
    plain_scenario("fixed-1000", "1,000 partitions, 10,000 records/s", 1_000, 10_000),
    plain_scenario("fixed-5000", "5,000 partitions, 2,000 records/s", 5_000, 2_000),
];

/// The scenarios over TLS.
pub(super) const TLS: &[Scenario] =
    &[plain_scenario("fixed-tls", "100 partitions, 20,000 records/s, TLS", 100, 20_000)];

/// Warms up both sides and the clients, then measures each selected scenario on the sides alternately.
pub(super) fn compare(
    security: Security,
    scenarios: &[Scenario],
    plan: &Plan,
    table: &mut Table,
    log_progress: &mut impl FnMut(&str),
) {
    let mut sides = plan.start_sides(1, security);
    let mut clients = Clients::start();
    for side in &mut sides {
        if !warm_up(&mut clients, side, plan, log_progress) {
            table.add_note(format!("{} was still getting faster at the end of its warm-up.", side.kind()));
        }
    }
    for scenario in scenarios.iter().filter(|scenario| plan.selects(scenario.name)) {
        if !scenario.warm_up_clients(&mut clients, &mut sides, plan) {
            table.add_note(format!(
                "{}: the clients' JIT compiler was still busy after their warm-up.",
                scenario.title
            ));
        }
        sides.iter_mut().for_each(|side| scenario.create_topics(side, plan));
        for round in 1..=plan.rounds {
            for side in in_round_order(round, sides.each_mut()) {
                let metrics = match scenario.variant {
                    Variant::Search => vec![scenario.search(&mut clients, side, plan, table, log_progress)],
                    _ => scenario.metrics(&scenario.run(&mut clients, side, plan), plan),
                };
                record_metrics(table, round, (Pairing::Defaults, side.kind()), metrics, log_progress);
            }
        }
        sides.iter_mut().for_each(|side| scenario.delete_topics(side));
    }
}

/// Runs a load until the CPU time of the broker and the clients has stopped falling. Returns whether it has.
fn warm_up(clients: &mut Clients, side: &mut Side, plan: &Plan, log_progress: &mut impl FnMut(&str)) -> bool {
    WARM_UP.create_topics(side, plan);
    let (rule, kind, mut speeds) = (WarmUpRule::Short, side.kind(), Vec::new());
    // chronik is the second side, so the clients are warm, and only its WAL has to grow.
    let is_warm =
        |speeds: &[f64]| if kind == SystemKind::Chronik { speeds.len() == 2 } else { rule.is_warm(speeds) };
    while speeds.len() < rule.runs_max() && !is_warm(&speeds) {
        let measurement = WARM_UP.run(clients, side, plan);
        let cpu_seconds = measurement.broker_cpu_seconds + measurement.client_cpu_seconds;
        log_progress(&format!("{kind}: warming up: {} s of CPU time", format_number(cpu_seconds)));
        speeds.push(cpu_seconds.recip());
    }
    WARM_UP.delete_topics(side);
    is_warm(&speeds)
}

impl Scenario {
    /// Lets the clients compile the code that this scenario needs with each side, on a topic of its own. Returns
    /// whether they have.
    fn warm_up_clients(&self, clients: &mut Clients, sides: &mut [Side; 2], plan: &Plan) -> bool {
        if self.variant != Variant::Plain {
            return true;
        }
        let load = Self { name: WARM_UP.name, ..*self };
        sides.iter_mut().for_each(|side| load.create_topics(side, plan));
        let limit_ms = JIT_TIME_FRACTION_MAX * plan.load_duration.as_secs_f64() * 1e3;
        let mut compiling_ms =
            |side: &mut Side| number_at(&load.run(clients, side, plan).report, "/compiling_ms");
        let is_warm = (0..CLIENT_WARM_UP_ROUNDS_MAX)
            .any(|_| sides.iter_mut().map(&mut compiling_ms).sum::<f64>() < 2.0 * limit_ms);
        sides.iter_mut().for_each(|side| load.delete_topics(side));
        is_warm
    }

    fn create_topics(&self, side: &mut Side, plan: &Plan) {
        side.create_topic(
            self.name,
            self.partitions,
            if self.variant == Variant::Retention { &SHORT_RETENTION_CONFIGS } else { &[] },
        );
        if self.variant == Variant::Backlog {
            side.create_topic(BACKLOG_TOPIC, 6, &[]);
            let records = plan.restart_bytes / 1024;
            side.bench(BACKLOG_TOPIC, &format!("--client native -c 4000 -s 1024 -w 0s -d 600s -n {records}"));
        }
        wait_for_background_work(side);
    }

    fn delete_topics(&self, side: &mut Side) {
        let mut connection = Connection::open(&side.addresses()[0]);
        topics::delete(&mut connection, self.name);
        if self.variant == Variant::Backlog {
            topics::delete(&mut connection, BACKLOG_TOPIC);
        }
        wait_for_background_work(side);
    }

    fn run(&self, clients: &mut Clients, side: &mut Side, plan: &Plan) -> Measurement {
        let mut settings = vec![
            format!("topic={}", self.name),
            format!("rate={}", self.rate),
            format!("producers={}", self.producers),
            format!("warmup={WARM_UP_SECONDS}"),
            format!("seconds={}", plan.load_duration.as_secs()),
        ];
        settings.extend((self.variant == Variant::Backlog).then(|| format!("backlog={BACKLOG_TOPIC}")));
        let measurement = clients.run(side, &settings);
        wait_for_background_work(side);
        measurement
    }

    fn search(
        &self,
        clients: &mut Clients,
        side: &mut Side,
        plan: &Plan,
        table: &mut Table,
        log_progress: &mut impl FnMut(&str),
    ) -> Metric {
        let mut is_saturated = false;
        let rate = search::highest_rate(|rate| {
            let measurement = Self { rate, ..*self }.run(clients, side, plan);
            let p99_ms = number_at(&measurement.report, END_TO_END_P99);
            log_progress(&format!(
                "{}: {rate} records/s: end-to-end p99 {} ms",
                side.kind(),
                format_number(p99_ms)
            ));
            table.chart.add(&side.kind().to_string(), rate, p99_ms);
            is_saturated = measurement.machine_cpu.is_saturated();
            p99_ms < P99_LIMIT_MS
        });
        // A search writes many gigabytes.
        self.delete_topics(side);
        self.create_topics(side, plan);
        let metric_name = "highest rate with an end-to-end p99 below 25 ms";
        Metric { is_saturated, ..Metric::new(self.title, metric_name, "records/s", rate.into()) }
            .with_target(Target::AtLeast(2.0))
    }

    fn metrics(&self, measurement: &Measurement, plan: &Plan) -> Vec<Metric> {
        let Measurement { report, broker_cpu_seconds, client_cpu_seconds, machine_cpu: machine } =
            measurement;
        let metric = |metric_name, unit, value| Metric::new(self.title, metric_name, unit, value);
        let latency = |metric_name, path| Metric {
            is_saturated: machine.is_saturated(),
            ..metric(metric_name, "ms", number_at(report, path))
        };
        let million_records = f64::from(self.rate) * plan.load_duration.as_secs_f64() / 1e6;
        let mut metrics = vec![
            latency("end-to-end p50", "/delivered/0"),
            latency("end-to-end p99", END_TO_END_P99),
            latency("end-to-end p99.9", "/delivered/2"),
            latency("produce p99", "/acknowledged/1"),
            metric("broker CPU per record", "µs", broker_cpu_seconds / million_records),
            metric("client CPU per record", "µs", client_cpu_seconds / million_records),
            metric("steal time", "%", machine.steal_percent),
        ];
        if self.variant == Variant::Backlog {
            metrics.push(metric(
                "backlog read rate",
                "MB/s",
                number_at(report, "/backlog_megabytes_per_second"),
            ));
        }
        metrics
    }
}

/// Waits for a side's background work, so that it does not disturb the next run.
fn wait_for_background_work(side: &mut Side) {
    side.wait_until_idle();
    crate::host::sync_disks();
}
