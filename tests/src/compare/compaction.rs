//! Measures how fast a full topic is compacted, and how compaction affects producers.
//!
//! The topic is filled with `cleanup.policy=delete`. The policy is then changed to `compact`, and the
//! scenario measures the time until the topic's size stops changing.

use std::time::{Duration, Instant};

use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::one::number_at;
use super::side::Side;
use super::{Metric, Plan, Target};
use crate::records::now_ms;
use crate::topics::alter;
use crate::wire::Connection;

const TOPIC: &str = "cleaned";
const SCENARIO: &str =
    "compaction of a topic (size set by --restart-gib) of N records of 1 KiB, with keys drawn from N values";
const VALUE_BYTES: usize = 1_000;
const RECORDS_PER_BATCH: u64 = 500;
/// Compaction is considered finished when the topic's size has not changed for this long. The size also stays
/// constant between two compaction rounds, while the broker reads the next keys.
const STABLE_TIME: Duration = Duration::from_secs(30);
const TIMEOUT: Duration = Duration::from_secs(600);

/// Fills a topic, enables compaction on it, and produces to a second topic while the compaction runs.
pub fn run(side: &mut Side, plan: &Plan) -> Vec<Metric> {
    side.create_topic(TOPIC, 1, &[("segment.bytes", "67108864")]);
    side.create_topic("beside", 6, &[]);
    let address = side.addresses().remove(0);
    let mut connection = Connection::open(&address);
    fill(&mut connection, plan.restart_bytes / 1_024);
    let initial_size_bytes = topic_size_bytes(&mut connection);
    assert!(initial_size_bytes > 0, "the filled topic must not be empty");
    alter(&mut connection, TOPIC, &[("min.cleanable.dirty.ratio", "0.01"), ("cleanup.policy", "compact")]);
    let started = Instant::now();
    let (took, concurrent_report) = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| wait_until_size_is_stable(&address, started, initial_size_bytes));
        let concurrent_report =
            side.bench("beside", "-c 200 -s 256 --rate-limit 5000 --acks all -w 1s -d 8s");
        (watcher.join().expect("the thread that polls the size does not panic"), concurrent_report)
    });
    #[allow(clippy::cast_precision_loss, reason = "far below 2^52")]
    let rate = initial_size_bytes as f64 / 1e6 / took.as_secs_f64();
    vec![
        Metric::new(SCENARIO, "compaction throughput", "MB/s", rate).with_target(Target::AtLeast(1.0)),
        Metric::new(
            SCENARIO,
            "p99 produce latency during compaction",
            "ms",
            number_at(&concurrent_report, "/latency/p99_ms"),
        )
        .with_target(Target::AtMost(0.5)),
    ]
}

fn fill(connection: &mut Connection, records: u64) {
    let mut rng = SmallRng::seed_from_u64(records);
    let mut value = vec![0; VALUE_BYTES];
    for _ in 0..records / RECORDS_PER_BATCH {
        let mut batch = BatchBuilder::new();
        for _ in 0..RECORDS_PER_BATCH {
            rng.fill(&mut value[..]);
            let key = rng.random_range(0..records).to_string();
            batch.push(now_ms(), Some(key.as_bytes()), Some(&value));
        }
        let response = connection.produce(TOPIC, 0, batch.build().expect("a batch")).expect("a response");
        assert_eq!(response.error, ErrorCode::None);
    }
}

/// Returns the time from `started` to the last change of the topic's size.
fn wait_until_size_is_stable(address: &str, started: Instant, initial_size_bytes: i64) -> Duration {
    let mut connection = Connection::open(address);
    let (mut last, mut changed_at) = (initial_size_bytes, started);
    while last == initial_size_bytes || changed_at.elapsed() < STABLE_TIME {
        assert!(started.elapsed() < TIMEOUT, "compaction did not finish within {TIMEOUT:?}");
        std::thread::sleep(Duration::from_millis(20));
        let current_size = topic_size_bytes(&mut connection);
        if current_size != last {
            (last, changed_at) = (current_size, Instant::now());
        }
    }
    changed_at - started
}

/// Returns the topic's size on disk, in bytes.
fn topic_size_bytes(connection: &mut Connection) -> i64 {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let response: DescribeLogDirsResponse =
        connection.request(ApiKey::DescribeLogDirs, 1, &request).expect("a response");
    let topics = response.results.iter().flat_map(|directory| &directory.topics);
    let partitions = topics.filter(|topic| &**topic.name == TOPIC).flat_map(|topic| &topic.partitions);
    partitions.map(|partition| partition.partition_size).sum()
}
