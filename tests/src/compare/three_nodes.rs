//! The three-node scenarios, other than the loads that run on warmed-up nodes. They use replication factor 3
//! and `min.insync.replicas` 2.

use std::time::Duration;

use super::one::number_at;
use super::side::{Side, SystemKind};
use super::{Metric, Plan, RunMode, ScenarioGroup, Target, loads};
use crate::history::Outcome;
use crate::workload::{self, Load, longest_gap};

const TOPICS: usize = 3_000;
/// Time within which a killed leader is replaced, even with Kafka's default timeouts.
const GAP_WINDOW: Duration = Duration::from_secs(40);
/// Maximum time between the last acknowledgement before a kill and the kill itself, in a healthy cluster.
const KILL_MARGIN: Duration = Duration::from_millis(100);
const LARGE_MESSAGES_SCENARIO: &str = "4 KiB messages, 2,000 in flight, linger.ms=10, 6 partitions";
const LEADER_KILL_SCENARIO: &str = "kill -9 of the leader under load: time without an acknowledgement";
const ROLLING_RESTART_SCENARIO: &str = "rolling restart under load";
const MANY_TOPICS_SCENARIO: &str = "creating 3,000 topics with 3 replicas from 100 connections";

/// Returns the scenario groups in table order.
#[must_use]
pub fn groups() -> Vec<ScenarioGroup> {
    vec![
        ScenarioGroup { name: "loads", run: RunMode::WarmNodes(super::produce::THREE_NODE_LOADS) },
        ScenarioGroup { name: "long", run: RunMode::WarmNodes(super::produce::THREE_NODE_LONG_LOADS) },
        ScenarioGroup { name: "transactions", run: RunMode::WarmNodes(loads::TRANSACTIONS) },
        ScenarioGroup { name: "large", run: RunMode::FreshNodes(measure_large_messages) },
        ScenarioGroup { name: "faults", run: RunMode::FreshNodes(measure_faults) },
        ScenarioGroup { name: "topics", run: RunMode::FreshNodes(measure_topic_creation) },
        ScenarioGroup { name: "tiered", run: RunMode::StartsOwnNodes(super::tiered::measure_wiped_node) },
    ]
}

fn measure_large_messages(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let seconds = plan.load_duration.as_secs();
    side.create_topic("large", 6, &[]);
    // No warm-up, so that the report covers all bytes of the run.
    let load = format!("-c 2000 -s 4096 --linger-ms 10 --acks all -w 0s -d {seconds}s");
    let (report, cpu_seconds) = loads::run_bench_with_cpu(side, "large", &load);
    let cpu_per_gb_s = cpu_seconds / (number_at(&report, "/bytes") / 1e9);
    let metric_name = "CPU of all three nodes per GB produced";
    vec![
        Metric::new(
            LARGE_MESSAGES_SCENARIO,
            "produce throughput",
            "MB/s",
            number_at(&report, "/megabytes_per_second"),
        ),
        Metric::new(LARGE_MESSAGES_SCENARIO, metric_name, "s", cpu_per_gb_s)
            .with_target(Target::AtMost(0.25)),
    ]
}

/// Starts producers with librdkafka's defaults that write 400 records per second to one partition.
fn start_producers(side: &Side, topic: &str) -> Load {
    side.create_topic(topic, 1, &[]);
    let mut options = workload::Options::standard(&side.addresses().join(","), topic, 1);
    (options.producers, options.readers, options.members) = (2, 0, 0);
    let load = Load::start(&options);
    load.wait_progress("at the start of the load", 500, GAP_WINDOW);
    load
}

fn measure_faults(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let mut metrics = measure_leader_kills(side, plan);
    metrics.extend(rolling_restart(side));
    metrics
}

fn measure_leader_kills(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let kills = plan.kills.div_ceil(plan.rounds);
    let kills = if side.kind() == SystemKind::Kafka { kills.div_ceil(5) } else { kills };
    let load = start_producers(side, "kills");
    let mut killed_at = Vec::new();
    for _ in 0..kills {
        let leader = side.wait_for_in_sync_leader("kills", 0);
        killed_at.push(load.now());
        side.kill(leader);
        load.wait_progress("after the leader was killed", 200, GAP_WINDOW);
        let _ = side.restart(leader);
    }
    let load_report = load.finish(&side.addresses());
    load_report.assert_no_anomaly();
    let topic_partition = ("kills".to_string(), 0);
    // Find the longest time without an acknowledgement after each kill. The search ends shortly before the
    // next kill.
    let ends = killed_at.iter().skip(1).map(|next| next.saturating_sub(KILL_MARGIN)).chain([Duration::MAX]);
    let gap = |(at, end): (&Duration, Duration)| {
        longest_gap(&load_report.history, &topic_partition, *at, end.min(*at + GAP_WINDOW / 3)).length
    };
    let mut gaps: Vec<Duration> = killed_at.iter().zip(ends).map(gap).collect();
    gaps.sort_unstable();
    let (median, longest) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    vec![
        Metric::new(LEADER_KILL_SCENARIO, "median", "s", median.as_secs_f64())
            .with_target(Target::AtMostAbsolute(0.5)),
        Metric::new(LEADER_KILL_SCENARIO, "max", "s", longest.as_secs_f64())
            .with_target(Target::AtMostAbsolute(1.0)),
    ]
}

fn rolling_restart(side: &mut Side) -> Vec<Metric> {
    let load = start_producers(side, "rolling");
    let began = load.now();
    for id in 1..=3 {
        let _ = side.wait_for_in_sync_leader("rolling", 0);
        side.stop(id);
        load.wait_progress("after a node was stopped", 200, GAP_WINDOW);
        let _ = side.restart(id);
    }
    let _ = side.wait_for_in_sync_leader("rolling", 0);
    let ended = load.now();
    let load_report = load.finish(&side.addresses());
    let sends = load_report.history.sends.iter().filter(|send| (began..ended).contains(&send.invoked_at));
    let acknowledged = sends.filter(|send| matches!(send.outcome, Outcome::Acknowledged(_)));
    let mut times: Vec<Duration> = acknowledged.map(|send| send.completed_at - send.invoked_at).collect();
    times.sort_unstable();
    let p999 = times[times.len() * 999 / 1000];
    #[allow(clippy::cast_precision_loss, reason = "the count is small")]
    let errors = load_report.producer_errors.len() as f64;
    vec![
        Metric::new(
            ROLLING_RESTART_SCENARIO,
            "p99.9 produce latency during the restart",
            "s",
            p999.as_secs_f64(),
        )
        .with_target(Target::AtMostAbsolute(1.0)),
        Metric::new(ROLLING_RESTART_SCENARIO, "client errors", "", errors)
            .with_target(Target::AtMostAbsolute(0.0)),
    ]
}

fn measure_topic_creation(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let took = side.create_many_topics(TOPICS, 100).as_secs_f64();
    std::thread::sleep(plan.idle_duration);
    let idle = side.measure_idle_cpu_percent(plan.idle_duration);
    let memory = side.resident_mebibytes();
    vec![
        Metric::new(MANY_TOPICS_SCENARIO, "time", "s", took).with_target(Target::AtMost(0.2)),
        Metric::new(MANY_TOPICS_SCENARIO, "idle CPU afterwards, all three nodes", "% of a core", idle)
            .with_target(Target::AtMostAbsolute(5.0)),
        Metric::new(MANY_TOPICS_SCENARIO, "memory per node (highest)", "MiB", memory)
            .with_target(Target::AtMostAbsolute(256.0)),
    ]
}
