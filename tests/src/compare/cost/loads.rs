//! The loads whose cost is measured. Each moves a fixed number of records, so that its totals can be compared.

use std::time::{Duration, Instant};

use super::CostPlan;
use super::counters::{BYTES_IN, BYTES_OUT, Counters, cost_between, cost_of, read};
use super::nodes::{MEMORY_BYTES, Nodes, TIMEOUT};
use crate::cluster::view::View;
use crate::compare::fixed_rate::clients::Clients;
use crate::compare::one::number_at;
use crate::process::eventually;
use crate::topics::{alter, try_create_replicated};

/// A load.
pub(super) struct Load {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) uses_tls: bool,
    pub(super) run: Run,
}

/// How a load prepares new nodes, and returns the cost of its measured part.
pub(super) enum Run {
    /// One round on one cluster.
    Single(fn(&Nodes, &CostPlan) -> Counters),
    /// All rounds on all clusters, by cluster. A long preparation then does not separate the runs that are compared.
    Alternating(fn(&[Nodes], &CostPlan) -> Vec<Vec<Counters>>),
}

const fn load(name: &'static str, title: &'static str, run: fn(&Nodes, &CostPlan) -> Counters) -> Load {
    Load { name, title, uses_tls: false, run: Run::Single(run) }
}

pub(super) const LOADS: [Load; 11] = [
    Load {
        name: JAVA,
        title: "Java producer and consumer, 10,000 keyed records of 1 KiB per second",
        uses_tls: false,
        run: Run::Alternating(java_clients),
    },
    load("small", "10,000 keyed records of 256 B per second", |nodes, plan| at_tail(nodes, plan, 0)),
    load("tail-1", "small records, and 1 group at the tail", |nodes, plan| at_tail(nodes, plan, 1)),
    load("tail-10", "small records, and 10 groups at the tail", |nodes, plan| at_tail(nodes, plan, 10)),
    load("large", "20,000 records of 1 KiB per second in large batches, and a consumer", large_batches),
    Load { uses_tls: true, ..load("tls", "large batches over TLS", large_batches) },
    load("lag", "a consumer that is a tenth of `memory` behind", |nodes, plan| {
        catch_up(nodes, plan.backlog_bytes.min(MEMORY_BYTES / 10), 0)
    }),
    load("backlog", "the second consumer of a backlog", |nodes, plan| catch_up(nodes, plan.backlog_bytes, 1)),
    load("cached", "the fifth consumer of a backlog, from the page cache", |nodes, plan| {
        catch_up(nodes, plan.backlog_bytes, 4)
    }),
    load(IDLE, "no clients", idle),
    load("compaction", "compaction of a partition that has each key twice", compaction),
];

/// The load that needs the Java toolchain.
pub(super) const JAVA: &str = "java";

/// The load that shows the fixed cost of a shard.
pub(super) const IDLE: &str = "idle";

/// After this many bytes, a shard's WAL and its cache of recent records have their final size.
const WARM_UP_SHARD_BYTES: u64 = 320 << 20;

const PARTITIONS: i32 = 96;
const SMALL: &str = "-t t --client native -c 2000 -s 256 --key-pattern random --linger-ms 2 -w 0s";
const LARGE: &str = "-t t --client native -c 4000 -s 1024 --linger-ms 10 --batch-size 131072 -w 0s";

/// Compaction has ended once it has read nothing for this long. Its rounds are about a second apart.
const COMPACTION_PAUSE: Duration = Duration::from_secs(5);

/// By this time after a small load, its records are in the partition files and its Raft groups are quiescent.
const SETTLING_TIME: Duration = Duration::from_secs(5);

fn create_topic(nodes: &Nodes, partitions: i32, configs: &[(&str, &str)]) {
    let replicas = nodes.iter().len();
    let code = try_create_replicated(&mut nodes.connect(), "t", partitions, replicas as i16, configs);
    assert_eq!(code, 0, "cannot create the topic");
    let is_in_sync =
        |view: View| view.topics.get("t").is_some_and(|all| all.values().all(|one| one.all_in_sync()));
    eventually("all replicas are in sync", TIMEOUT, || View::fetch(&nodes.address()).is_ok_and(is_in_sync));
}

/// Returns the flags that send `rate` records per second for the plan's duration.
fn at_rate(plan: &CostPlan, rate: u64) -> String {
    format!("--rate-limit {rate} -n {} -d 1h", rate * plan.load_duration.as_secs())
}

fn at_tail(nodes: &Nodes, plan: &CostPlan, groups: u32) -> Counters {
    create_topic(nodes, PARTITIONS, &[]);
    let start_consumer = |number: u32| {
        let group = format!("group-{number}");
        nodes.spawn_bench(&group, &format!("-t t -m consume -c 1 -w 0s -d 1h --consumer-group {group}"))
    };
    let mut consumers = Vec::from_iter((0..groups).map(start_consumer));
    let mut produce_and_deliver = |flags: &str| {
        nodes.bench(&format!("{SMALL} {flags}"));
        let bytes = nodes.metric(BYTES_IN) * f64::from(groups);
        eventually("each group has all records", TIMEOUT, || {
            // A consumer ends after three idle seconds, which can pass while it waits for the other groups.
            for (number, consumer) in (0..).zip(&mut consumers) {
                if let Some(status) = consumer.exit_status() {
                    assert!(status.success(), "the consumer of group-{number} ended with {status}");
                    *consumer = start_consumer(number);
                }
            }
            nodes.metric(BYTES_OUT) >= bytes
        });
    };
    produce_and_deliver("-n 1000");
    cost_of(nodes, || produce_and_deliver(&at_rate(plan, 10_000)))
}

/// Leaves nodes as if they had been running for a while, as the comparisons with Kafka do.
fn warm_up(nodes: &Nodes, plan: &CostPlan) {
    let small = "4194304";
    create_topic(
        nodes,
        100,
        &[("retention.bytes", small), ("segment.bytes", small), ("file.delete.delay.ms", "0")],
    );
    let count = WARM_UP_SHARD_BYTES.min(plan.backlog_bytes) * u64::from(nodes.shard_count) / 1_024;
    nodes.bench(&format!("-t t --client native -c 4000 -s 1024 --batch-size 16384 -w 0s -n {count} -d 1h"));
    alter(&mut nodes.connect(), "t", &[("retention.bytes", "-1"), ("segment.bytes", "1073741824")]);
}

fn java_clients(clusters: &[Nodes], plan: &CostPlan) -> Vec<Vec<Counters>> {
    clusters.iter().for_each(|nodes| warm_up(nodes, plan));
    let (mut clients, seconds) = (Clients::start(), plan.load_duration.as_secs());
    let mut measure = |nodes: &Nodes| {
        let settings = format!(
            "topic=t rate=10000 producers=1 warmup=2 seconds={seconds} bootstrap={}",
            nodes.address()
        );
        let settings = Vec::from_iter(settings.split(' ').map(str::to_owned));
        let (readings, report) = clients.run_sampled(&settings, || read(nodes));
        cost_between(readings, ["/delivered/0", "/delivered/1"].map(|pointer| number_at(&report, pointer)))
    };
    let mut runs = vec![Vec::new(); clusters.len()];
    for round in 0..=plan.rounds {
        for (nodes, runs) in clusters.iter().zip(&mut runs) {
            // The first round lets the clients compile their code.
            let run = measure(nodes);
            runs.extend((round > 0).then_some(run));
        }
    }
    runs
}

fn idle(nodes: &Nodes, plan: &CostPlan) -> Counters {
    create_topic(nodes, PARTITIONS, &[]);
    nodes.bench(&format!("{SMALL} -n 1000"));
    std::thread::sleep(SETTLING_TIME);
    cost_of(nodes, || std::thread::sleep(plan.load_duration))
}

fn large_batches(nodes: &Nodes, plan: &CostPlan) -> Counters {
    // Each node leads a part of the topic, and fills its read cache with that.
    let bytes = plan.backlog_bytes.min(MEMORY_BYTES / 8 * nodes.iter().len() as u64);
    create_topic(nodes, PARTITIONS, &[]);
    nodes.bench(&format!("{LARGE} -n {} -d 1h", bytes / 1_024));
    cost_of(nodes, || nodes.bench(&format!("{LARGE} -m end-to-end {}", at_rate(plan, 20_000))))
}

/// Writes `bytes`, and measures the consumer that reads them after `earlier_consumers` others.
fn catch_up(nodes: &Nodes, bytes: u64, earlier_consumers: usize) -> Counters {
    create_topic(nodes, PARTITIONS, &[]);
    let count = bytes / 1_024;
    nodes.bench(&format!("{LARGE} -n {count} -d 1h"));
    let consume = || nodes.bench(&format!("-t t -m consume --client native -c 1 -w 0s -n {count} -d 1h"));
    (0..earlier_consumers).for_each(|_| consume());
    cost_of(nodes, consume)
}

fn compaction(nodes: &Nodes, plan: &CostPlan) -> Counters {
    let bytes = plan.backlog_bytes / 8;
    let segment_bytes = (bytes / 16).max(1 << 20).to_string();
    create_topic(nodes, 1, &[("segment.bytes", &segment_bytes), ("min.cleanable.dirty.ratio", "0.01")]);
    let keys = bytes / 2 / 128;
    for _ in 0..2 {
        nodes.bench(&format!(
            "-t t --client native -c 4000 -s 100 --key-pattern sequential -w 0s -n {keys} -d 1h"
        ));
    }
    // The WAL still grows for that load.
    std::thread::sleep(SETTLING_TIME);
    cost_of(nodes, || {
        alter(&mut nodes.connect(), "t", &[("cleanup.policy", "compact")]);
        let (mut read_bytes, mut changed_at) = (0.0, Instant::now());
        eventually("compaction has ended", TIMEOUT, || {
            // Every request for the metrics is counted as cost too.
            std::thread::sleep(Duration::from_millis(500));
            let now_bytes = nodes.metric("chronik_compaction_bytes_total");
            if now_bytes > std::mem::replace(&mut read_bytes, now_bytes) {
                changed_at = Instant::now();
            }
            let has_compacted = nodes.iter().all(|node| node.metric("chronik_compactions_total") > 0.0);
            has_compacted && changed_at.elapsed() > COMPACTION_PAUSE
        });
    })
}
