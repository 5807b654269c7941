//! The single-node scenarios, other than the loads that run on warmed-up nodes.

use std::time::Duration;

use serde_json::Value;

use super::secured::{self, Security};
use super::side::Side;
use super::{Metric, Plan, RunMode, ScenarioGroup, Target, compaction, fixed_rate, loads, produce};

const TOPICS: usize = 3_000;
const THREADS: usize = 100;
/// Topic configs that make retention delete data during the run: at most four segments of 16 MiB.
const SHORT_RETENTION_CONFIGS: [(&str, &str); 2] =
    [("segment.bytes", "16777216"), ("retention.bytes", "67108864")];
const STEADY_SCENARIO: &str =
    "end-to-end latency at 20,000 msg/s, 256 B messages, while retention deletes segments";
const MANY_TOPICS_SCENARIO: &str = "creating 3,000 topics from 100 connections";

/// Returns the scenario groups in table order.
#[must_use]
pub fn groups() -> Vec<ScenarioGroup> {
    vec![
        ScenarioGroup { name: "fixed", run: RunMode::FixedRate(Security::None, fixed_rate::PLAINTEXT) },
        ScenarioGroup { name: "fixed", run: RunMode::FixedRate(Security::Tls, fixed_rate::TLS) },
        ScenarioGroup { name: "loads", run: RunMode::WarmNodes(produce::ONE_NODE_LOADS) },
        ScenarioGroup { name: "long", run: RunMode::WarmNodes(produce::ONE_NODE_LONG_LOADS) },
        ScenarioGroup { name: "transactions", run: RunMode::WarmNodes(loads::TRANSACTIONS) },
        ScenarioGroup { name: "tls", run: RunMode::Secured(Security::Tls, secured::TLS) },
        ScenarioGroup { name: "tls", run: RunMode::Secured(Security::None, secured::WITHOUT_ACLS) },
        ScenarioGroup { name: "tls", run: RunMode::Secured(Security::Acls, secured::WITH_ACLS) },
        ScenarioGroup { name: "rebalance", run: RunMode::FreshNodes(super::groups::rebalance) },
        ScenarioGroup { name: "heartbeats", run: RunMode::FreshNodes(super::groups::heartbeats) },
        ScenarioGroup { name: "queue", run: RunMode::FreshNodes(super::groups::share_group_backlog) },
        ScenarioGroup { name: "steady", run: RunMode::FreshNodes(measure_steady_latency) },
        ScenarioGroup { name: "partitions", run: RunMode::FreshNodes(measure_many_partitions) },
        ScenarioGroup { name: "start", run: RunMode::FreshNodes(measure_startup) },
        ScenarioGroup { name: "topics", run: RunMode::FreshNodes(measure_topic_creation) },
        ScenarioGroup { name: "restart", run: RunMode::FreshNodes(measure_restart) },
        ScenarioGroup { name: "compaction", run: RunMode::FreshNodes(compaction::run) },
        ScenarioGroup { name: "tiered", run: RunMode::StartsOwnNodes(super::tiered::measure_on_directory) },
        ScenarioGroup { name: "mirror", run: RunMode::StartsOwnNodes(super::mirror::mirror_from_kafka) },
        ScenarioGroup { name: "s3", run: RunMode::StartsOwnNodes(super::tiered::measure_on_s3) },
    ]
}

/// Returns the number at the JSON pointer `path` in a report.
pub(super) fn number_at(report: &Value, path: &str) -> f64 {
    report.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {path} in {report}"))
}

fn measure_steady_latency(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create_topic("steady", 1, &SHORT_RETENTION_CONFIGS);
    let seconds = plan.load_duration.as_secs().max(20);
    let load = format!("-m end-to-end -c 4000 -s 256 --rate-limit 20000 --acks all -w 3s -d {seconds}s");
    let report = side.bench("steady", &load);
    let mut metrics = vec![
        Metric::new(STEADY_SCENARIO, "p99", "ms", number_at(&report, "/latency/p99_ms"))
            .with_target(Target::AtMost(0.5)),
        Metric::new(STEADY_SCENARIO, "p99.9", "ms", number_at(&report, "/latency/p999_ms")),
        Metric::new(STEADY_SCENARIO, "p99.99", "ms", number_at(&report, "/latency/p9999_ms"))
            .with_target(Target::AtMost(0.3)),
    ];
    // Measure the raw disk while the nodes are idle.
    metrics.extend(super::disk::measure_latency(Duration::from_secs(seconds)));
    metrics
}

fn measure_many_partitions(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create_topic("wide", 1_000, &[]);
    let seconds = plan.load_duration.as_secs();
    let load = format!("-c 2000 -s 256 --key-pattern random --acks all -w 3s -d {seconds}s");
    let rate = number_at(&side.bench("wide", &load), "/messages_per_second");
    let scenario = "small batches produced to 1,000 partitions";
    vec![Metric::new(scenario, "messages per second", "msg/s", rate).with_target(Target::AtLeast(3.0))]
}

fn measure_startup(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.stop(1);
    let took = side.restart(1);
    std::thread::sleep(plan.idle_duration / 3);
    let memory = side.resident_mebibytes();
    vec![
        Metric::new("time from startup to the first Metadata response", "", "s", took.as_secs_f64())
            .with_target(Target::AtMost(0.05)),
        Metric::new("idle", "memory", "MiB", memory).with_target(Target::AtMostAbsolute(64.0)),
        Metric::new("idle", "CPU", "% of a core", side.measure_idle_cpu_percent(plan.idle_duration)),
    ]
}

fn measure_topic_creation(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let took = side.create_many_topics(TOPICS, THREADS).as_secs_f64();
    std::thread::sleep(plan.idle_duration);
    vec![
        Metric::new(MANY_TOPICS_SCENARIO, "time", "s", took).with_target(Target::AtMost(0.15)),
        Metric::new(
            MANY_TOPICS_SCENARIO,
            "idle CPU afterwards",
            "% of a core",
            side.measure_idle_cpu_percent(plan.idle_duration),
        )
        .with_target(Target::AtMost(0.5)),
        Metric::new(MANY_TOPICS_SCENARIO, "memory", "MiB", side.resident_mebibytes()),
    ]
}

/// Measures a restart after kill -9, which leaves the broker no chance to clean up.
fn measure_restart(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create_topic("log", 6, &[]);
    let messages = plan.restart_bytes / 4096;
    let load = format!("-c 4000 -s 4096 --linger-ms 5 --acks all -w 0s -d 600s -n {messages}");
    let _ = side.bench("log", &load);
    side.kill(1);
    let took = side.restart(1).as_secs_f64();
    let scenario = "restart after kill -9 (data size set by --restart-gib)";
    vec![
        Metric::new(scenario, "time to the first response", "s", took)
            .with_target(Target::AtMostAbsolute(2.0)),
        Metric::new(scenario, "memory", "MiB", side.resident_mebibytes()),
    ]
}
