//! The single-node scenarios, other than the loads that run on warmed-up nodes.

use std::time::Duration;

use serde_json::Value;

use super::secured::{self, Security};
use super::side::Side;
use super::{Group, Metric, Plan, Run, Target, compaction, fixed_rate, loads, produce};

const TOPICS: usize = 3_000;
const THREADS: usize = 100;
/// Topic configs that make retention delete data during the run: at most four segments of 16 MiB.
const DELETING: [(&str, &str); 2] = [("segment.bytes", "16777216"), ("retention.bytes", "67108864")];
const STEADY: &str = "end-to-end latency at 20,000 msg/s, 256 B messages, while retention deletes segments";
const MANY: &str = "creating 3,000 topics from 100 connections";

/// Returns the scenario groups in table order.
#[must_use]
pub fn groups() -> Vec<Group> {
    vec![
        Group { name: "fixed", run: Run::FixedRate(Security::None, fixed_rate::PLAINTEXT) },
        Group { name: "fixed", run: Run::FixedRate(Security::Tls, fixed_rate::TLS) },
        Group { name: "loads", run: Run::Warm(produce::ONE) },
        Group { name: "long", run: Run::Warm(produce::ONE_LONG) },
        Group { name: "transactions", run: Run::Warm(loads::TRANSACTIONS) },
        Group { name: "tls", run: Run::Secured(Security::Tls, secured::TLS) },
        Group { name: "tls", run: Run::Secured(Security::None, secured::WITHOUT_ACLS) },
        Group { name: "tls", run: Run::Secured(Security::Acls, secured::WITH_ACLS) },
        Group { name: "rebalance", run: Run::Fresh(super::groups::rebalance) },
        Group { name: "heartbeats", run: Run::Fresh(super::groups::heartbeats) },
        Group { name: "queue", run: Run::Fresh(super::groups::queue) },
        Group { name: "steady", run: Run::Fresh(steady) },
        Group { name: "partitions", run: Run::Fresh(partitions) },
        Group { name: "start", run: Run::Fresh(start) },
        Group { name: "topics", run: Run::Fresh(topics) },
        Group { name: "restart", run: Run::Fresh(restart) },
        Group { name: "compaction", run: Run::Fresh(compaction::run) },
        Group { name: "tiered", run: Run::Own(super::tiered::on_directory) },
        Group { name: "mirror", run: Run::Own(super::mirror::from_kafka) },
        Group { name: "s3", run: Run::Own(super::tiered::on_s3) },
    ]
}

/// Returns the number at the JSON pointer `path` in a report.
pub(super) fn at(report: &Value, path: &str) -> f64 {
    report.pointer(path).and_then(Value::as_f64).unwrap_or_else(|| panic!("no {path} in {report}"))
}

fn steady(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create("steady", 1, &DELETING);
    let seconds = plan.load.as_secs().max(20);
    let load = format!("-m end-to-end -c 4000 -s 256 --rate-limit 20000 --acks all -w 3s -d {seconds}s");
    let found = side.bench("steady", &load);
    let mut metrics = vec![
        Metric::new(STEADY, "p99", "ms", at(&found, "/latency/p99_ms")).targets(Target::AtMost(0.5)),
        Metric::new(STEADY, "p99.9", "ms", at(&found, "/latency/p999_ms")),
        Metric::new(STEADY, "p99.99", "ms", at(&found, "/latency/p9999_ms")).targets(Target::AtMost(0.3)),
    ];
    // Measure the raw disk while the nodes are idle.
    metrics.extend(super::disk::measure(Duration::from_secs(seconds)));
    metrics
}

fn partitions(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create("wide", 1_000, &[]);
    let seconds = plan.load.as_secs();
    let load = format!("-c 2000 -s 256 --key-pattern random --acks all -w 3s -d {seconds}s");
    let rate = at(&side.bench("wide", &load), "/messages_per_second");
    let scenario = "small batches produced to 1,000 partitions";
    vec![Metric::new(scenario, "messages per second", "msg/s", rate).targets(Target::AtLeast(3.0))]
}

fn start(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.stop(1);
    let took = side.restart(1);
    std::thread::sleep(plan.idle / 3);
    let memory = side.resident_mebibytes();
    vec![
        Metric::new("time from startup to the first Metadata response", "", "s", took.as_secs_f64())
            .targets(Target::AtMost(0.05)),
        Metric::new("idle", "memory", "MiB", memory).targets(Target::AtMostAbsolute(64.0)),
        Metric::new("idle", "CPU", "% of a core", side.idle_percent(plan.idle)),
    ]
}

fn topics(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let took = side.create_many(TOPICS, THREADS).as_secs_f64();
    std::thread::sleep(plan.idle);
    vec![
        Metric::new(MANY, "time", "s", took).targets(Target::AtMost(0.15)),
        Metric::new(MANY, "idle CPU afterwards", "% of a core", side.idle_percent(plan.idle))
            .targets(Target::AtMost(0.5)),
        Metric::new(MANY, "memory", "MiB", side.resident_mebibytes()),
    ]
}

/// Measures a restart after kill -9, which leaves the broker no chance to clean up.
fn restart(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create("log", 6, &[]);
    let messages = plan.restart_bytes / 4096;
    let load = format!("-c 4000 -s 4096 --linger-ms 5 --acks all -w 0s -d 600s -n {messages}");
    let _ = side.bench("log", &load);
    side.kill(1);
    let took = side.restart(1).as_secs_f64();
    let scenario = "restart after kill -9 (data size set by --restart-gib)";
    vec![
        Metric::new(scenario, "time to the first response", "s", took).targets(Target::AtMostAbsolute(2.0)),
        Metric::new(scenario, "memory", "MiB", side.resident_mebibytes()),
    ]
}
