//! The three-node scenarios, other than the loads that run on warmed-up nodes. They use replication factor 3
//! and `min.insync.replicas` 2.

use std::time::Duration;

use super::one::at;
use super::side::{Kind, Side};
use super::{Group, Metric, Plan, Run, Target, loads};
use crate::history::Outcome;
use crate::workload::{self, Load, longest_gap};

const TOPICS: usize = 3_000;
/// Time within which a killed leader is replaced, even with Kafka's default timeouts.
const GAP_WINDOW: Duration = Duration::from_secs(40);
/// Maximum time between the last acknowledgement before a kill and the kill itself, in a healthy cluster.
const KILL_MARGIN: Duration = Duration::from_millis(100);
const LARGE: &str = "4 KiB messages, 2,000 in flight, linger.ms=10, 6 partitions";
const KILL: &str = "kill -9 of the leader under load: time without an acknowledgement";
const ROLLING: &str = "rolling restart under load";
const MANY: &str = "creating 3,000 topics with 3 replicas from 100 connections";

/// Returns the scenario groups in table order.
#[must_use]
pub fn groups() -> Vec<Group> {
    vec![
        Group { name: "loads", run: Run::Warm(super::produce::THREE) },
        Group { name: "long", run: Run::Warm(super::produce::THREE_LONG) },
        Group { name: "transactions", run: Run::Warm(loads::TRANSACTIONS) },
        Group { name: "large", run: Run::Fresh(large) },
        Group { name: "faults", run: Run::Fresh(faults) },
        Group { name: "topics", run: Run::Fresh(topics) },
        Group { name: "tiered", run: Run::Own(super::tiered::wiped_node) },
    ]
}

fn large(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let seconds = plan.load.as_secs();
    side.create("large", 6, &[]);
    // No warm-up, so that the report covers all bytes of the run.
    let load = format!("-c 2000 -s 4096 --linger-ms 10 --acks all -w 0s -d {seconds}s");
    let (found, cpu_seconds) = loads::measured(side, "large", &load);
    let cost = cpu_seconds / (at(&found, "/bytes") / 1e9);
    let measure = "CPU of all three nodes per GB produced";
    vec![
        Metric::new(LARGE, "produce throughput", "MB/s", at(&found, "/megabytes_per_second")),
        Metric::new(LARGE, measure, "s", cost).targets(Target::AtMost(0.25)),
    ]
}

/// Starts producers with librdkafka's defaults that write 400 records per second to one partition.
fn produce(side: &Side, topic: &str) -> Load {
    side.create(topic, 1, &[]);
    let mut options = workload::Options::standard(&side.addresses().join(","), topic, 1);
    (options.producers, options.readers, options.members) = (2, 0, 0);
    let load = Load::start(&options);
    load.wait_progress("at the start of the load", 500, GAP_WINDOW);
    load
}

fn faults(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let mut metrics = kills(side, plan);
    metrics.extend(rolling_restart(side));
    metrics
}

fn kills(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let kills = plan.kills.div_ceil(plan.rounds);
    let kills = if side.kind() == Kind::Kafka { kills.div_ceil(5) } else { kills };
    let load = produce(side, "kills");
    let mut killed_at = Vec::new();
    for _ in 0..kills {
        let leader = side.wait_for_in_sync_leader("kills", 0);
        killed_at.push(load.now());
        side.kill(leader);
        load.wait_progress("after the leader was killed", 200, GAP_WINDOW);
        let _ = side.restart(leader);
    }
    let finished = load.finish(&side.addresses());
    finished.assert_no_anomaly();
    let topic_partition = ("kills".to_string(), 0);
    // Find the longest time without an acknowledgement after each kill. The search ends shortly before the
    // next kill.
    let ends = killed_at.iter().skip(1).map(|next| next.saturating_sub(KILL_MARGIN)).chain([Duration::MAX]);
    let gap = |(at, end): (&Duration, Duration)| {
        longest_gap(&finished.history, &topic_partition, *at, end.min(*at + GAP_WINDOW / 3)).length
    };
    let mut gaps: Vec<Duration> = killed_at.iter().zip(ends).map(gap).collect();
    gaps.sort_unstable();
    let (median, most) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    vec![
        Metric::new(KILL, "median", "s", median.as_secs_f64()).targets(Target::AtMostAbsolute(0.5)),
        Metric::new(KILL, "max", "s", most.as_secs_f64()).targets(Target::AtMostAbsolute(1.0)),
    ]
}

fn rolling_restart(side: &mut Side) -> Vec<Metric> {
    let load = produce(side, "rolling");
    let began = load.now();
    for id in 1..=3 {
        let _ = side.wait_for_in_sync_leader("rolling", 0);
        side.stop(id);
        load.wait_progress("after a node was stopped", 200, GAP_WINDOW);
        let _ = side.restart(id);
    }
    let _ = side.wait_for_in_sync_leader("rolling", 0);
    let ended = load.now();
    let finished = load.finish(&side.addresses());
    let sends = finished.history.sends.iter().filter(|send| (began..ended).contains(&send.invoked));
    let acknowledged = sends.filter(|send| matches!(send.outcome, Outcome::Acknowledged(_)));
    let mut times: Vec<Duration> = acknowledged.map(|send| send.completed - send.invoked).collect();
    times.sort_unstable();
    let tail = times[times.len() * 999 / 1000];
    #[allow(clippy::cast_precision_loss, reason = "the count is small")]
    let errors = finished.producer_errors.len() as f64;
    vec![
        Metric::new(ROLLING, "p99.9 produce latency during the restart", "s", tail.as_secs_f64())
            .targets(Target::AtMostAbsolute(1.0)),
        Metric::new(ROLLING, "client errors", "", errors).targets(Target::AtMostAbsolute(0.0)),
    ]
}

fn topics(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    let took = side.create_many(TOPICS, 100).as_secs_f64();
    std::thread::sleep(plan.idle);
    let idle = side.idle_percent(plan.idle);
    let memory = side.resident_mebibytes();
    vec![
        Metric::new(MANY, "time", "s", took).targets(Target::AtMost(0.2)),
        Metric::new(MANY, "idle CPU afterwards, all three nodes", "% of a core", idle)
            .targets(Target::AtMostAbsolute(5.0)),
        Metric::new(MANY, "memory per node (highest)", "MiB", memory).targets(Target::AtMostAbsolute(256.0)),
    ]
}
