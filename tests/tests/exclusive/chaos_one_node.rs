//! Kills a broker with kill -9 twenty times while producers write with acks=all. After each restart, every
//! acknowledged record must be read back in order and without duplicates.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_net::rt::executor::Runtime;
use chronik_tests::broker::{Broker, server_binary};
use chronik_tests::http::metric;
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::{java, python, run};
use chronik_tests::records::{ReadRecord, batch, read_all};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::wire::Connection;
use chronik_tests::{lock, report};

const KILLS: u64 = 20;
/// Offset and value of each acknowledged record.
type Acknowledged = Vec<(i64, u64)>;

/// Number of requests that the test producer keeps in flight.
const IN_FLIGHT_REQUESTS: usize = 8;

/// Maximum bytes that may go through the WAL before direct writes begin. Each of its two shards first fills the
/// WAL segments of 64 MiB that it has already prepared, and their number depends on the speed of the disk.
const BYTES_BEFORE_DIRECT_WRITES_MAX: usize = 512 << 20;

/// Uses a non-idempotent producer with many requests in flight and no retries. A record that got no response
/// may or may not be stored. An acknowledged record must be at its offset, and order must be preserved.
#[test]
fn acknowledged_records_survive_twenty_kills() {
    assert_acknowledged_records_survive_kills("chaos-wire", &["chaos-a", "chaos-b", "chaos-c"], 8, KILLS, 1);
}

/// Uses large batches, and kills the broker while it writes them directly to the partition files.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn large_acknowledged_records_survive_kills() {
    assert_acknowledged_records_survive_kills("chaos-large", &["large-a", "large-b"], 150_000, 6, 500);
}

fn assert_acknowledged_records_survive_kills(
    name: &str,
    topics: &[&str],
    value_bytes: usize,
    kills: u64,
    acks_before_first_kill: usize,
) {
    let _machine = lock::machine_exclusive();
    let is_large = value_bytes >= 64 << 10;
    let mut broker = Broker::start(name);
    for topic in topics {
        broker.connect().ensure_topic(topic);
    }
    let acknowledged: Vec<Arc<Mutex<Acknowledged>>> = topics.iter().map(|_| Arc::default()).collect();
    let ack_counts = || acknowledged.iter().map(|topic_acks| topic_acks.lock().expect("no poison").len());
    let mut longest_restart = Duration::ZERO;
    for (kill, runtime) in (0..kills).zip(Runtime::ALL.into_iter().cycle()) {
        let earlier_acks: usize = ack_counts().sum();
        let producers: Vec<JoinHandle<()>> = topics
            .iter()
            .zip(&acknowledged)
            .map(|(topic, topic_acks)| {
                let (connection, topic, topic_acks) =
                    (broker.connect(), (*topic).to_string(), Arc::clone(topic_acks));
                let first = kill << 32;
                std::thread::spawn(move || {
                    produce_until_disconnected(connection, &topic, first, value_bytes, &topic_acks)
                })
            })
            .collect();
        eventually("the broker is ready to be killed", Duration::from_secs(60), || {
            assert!(
                !producers.iter().any(JoinHandle::is_finished),
                "no producer may lose its connection before the kill"
            );
            let acknowledged_bytes = (ack_counts().sum::<usize>() - earlier_acks) * value_bytes;
            ack_counts().all(|count| count >= acks_before_first_kill)
                && (!is_large || has_bypassed_wal(&broker, acknowledged_bytes))
        });
        std::thread::sleep(Duration::from_millis(60 + 23 * kill));
        broker.kill();
        assert!(!is_large || has_direct_writes(&broker), "the WAL must refer to directly written batches");
        for producer in producers {
            producer.join().expect("a producer thread exits when its connection closes");
        }
        // Restart with a different runtime each time, so that each runtime recovers data that another one
        // wrote.
        longest_restart = longest_restart.max(broker.restart_with_runtime(runtime));
        for (topic, topic_acks) in topics.iter().zip(&acknowledged) {
            let read = read_all(&mut broker.connect(), topic, 0).expect("the partition can be read");
            check_acknowledged(topic, &read, &topic_acks.lock().expect("no poison"));
        }
    }
    let total: usize = ack_counts().sum();
    assert!(total > 1000, "only {total} records were acknowledged, too few for a meaningful test");
    report(&format!(
        "{total} acknowledged records over {kills} kills; the slowest restart took {longest_restart:?}"
    ));
}

/// Returns whether the broker has acknowledged more bytes since its start than it has written to the WAL.
fn has_bypassed_wal(broker: &Broker, acknowledged_bytes: usize) -> bool {
    let wal_bytes = metric(&broker.admin_address(), "chronik_wal_written_bytes_total") as usize;
    assert!(
        wal_bytes < BYTES_BEFORE_DIRECT_WRITES_MAX,
        "no direct writes after {wal_bytes} bytes in the WAL"
    );
    acknowledged_bytes > wal_bytes
}

/// Returns whether a WAL contains references to directly written batches.
fn has_direct_writes(broker: &Broker) -> bool {
    let dump = |shard: u16| {
        let mut command = Command::new(server_binary());
        command.args(["log", "dump"]).arg(broker.data_dir().join(format!("wal/{shard}")));
        run("log dump", &mut command).contains("\n  placed group ")
    };
    (0..chronik_tests::broker::Options::default().shards).any(dump)
}

/// Sends values `first`, `first + 1`, … with [`IN_FLIGHT_REQUESTS`] requests in flight until the connection breaks.
fn produce_until_disconnected(
    mut connection: Connection,
    topic: &str,
    first: u64,
    value_bytes: usize,
    acknowledged: &Mutex<Acknowledged>,
) {
    let mut in_flight = VecDeque::new();
    for value in first.. {
        let mut bytes = value.to_be_bytes().to_vec();
        bytes.resize(value_bytes, value as u8);
        let Ok(header) = connection.send_produce(topic, 0, batch(&[bytes])) else { return };
        in_flight.push_back((header, value));
        if in_flight.len() < IN_FLIGHT_REQUESTS {
            continue;
        }
        let (header, value) = in_flight.pop_front().expect("the pipeline is full");
        let Ok(response) = connection.produce_response(&header) else { return };
        assert_eq!(response.error, ErrorCode::None, "a healthy broker must accept every batch");
        acknowledged.lock().expect("no poison").push((response.base_offset, value));
    }
}

fn check_acknowledged(topic: &str, read: &[ReadRecord], acknowledged: &[(i64, u64)]) {
    let values: Vec<u64> = read
        .iter()
        .map(|record| {
            let (value, rest) = record.value.split_first_chunk::<8>().expect("eight bytes");
            let value = u64::from_be_bytes(*value);
            assert!(
                rest.iter().all(|byte| *byte == value as u8),
                "{topic}: a stored value differs from the value that was sent"
            );
            value
        })
        .collect();
    assert!(
        values.windows(2).all(|pair| pair[0] < pair[1]),
        "{topic}: the values must be in order and without duplicates"
    );
    for (offset, value) in acknowledged {
        let index = usize::try_from(*offset).expect("offsets are not negative");
        assert_eq!(values.get(index), Some(value), "{topic}: acknowledged record at offset {offset}");
    }
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn java_idempotent_producer_survives_twenty_kills() {
    if Toolchain::Java.ensure_installed() {
        let mut command = java();
        command.arg("chaos");
        idempotent_producer_through_kills("chaos-java", command);
    }
}

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn librdkafka_idempotent_producer_survives_twenty_kills() {
    if Toolchain::Python.ensure_installed() {
        let mut command = python("with_confluent.py");
        command.arg("chaos");
        idempotent_producer_through_kills("chaos-librdkafka", command);
    }
}

/// Runs one idempotent producer while the broker is killed repeatedly. The producer retries every
/// unacknowledged record. It prints `acked VALUE OFFSET` for each acknowledged record and `sent COUNT` when
/// it finishes. The partition must then contain exactly the values 0, 1, 2….
fn idempotent_producer_through_kills(name: &str, mut command: Command) {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start(name);
    let topic = "chaos";
    broker.connect().ensure_topic(topic);
    command.arg(broker.address()).arg(topic).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut producer = Process::spawn(name, &mut command).expect("the producer starts");
    let output = producer.child().stdout.take().expect("standard output is a pipe");
    let lines: Arc<Mutex<Vec<String>>> = Arc::default();
    let reader = {
        let lines = Arc::clone(&lines);
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines() {
                lines.lock().expect("no poison").push(line.expect("the producer prints text"));
            }
        })
    };
    for kill in 0..KILLS {
        wait_for_progress(&lines);
        std::thread::sleep(Duration::from_millis(50 + 13 * kill));
        broker.kill();
        let acknowledged = lines.lock().expect("no poison").clone();
        broker.restart();
        let read = read_all(&mut broker.connect(), topic, 0).expect("the partition can be read");
        check_printed_acks(&read, &acknowledged);
    }
    wait_for_progress(&lines);
    let input = producer.child().stdin.as_mut().expect("standard input is a pipe");
    input.write_all(b"stop\n").expect("the producer can be told to stop");
    let status = producer.wait(Duration::from_secs(60)).expect("the producer stops when told to");
    reader.join().expect("the reader ends");
    let lines = lines.lock().expect("no poison");
    assert!(status.success(), "{name} exited with {status}: {:?}", lines.last());
    let sent = lines
        .iter()
        .find_map(|line| line.strip_prefix("sent "))
        .expect("the producer prints the number of records that it sent");
    let sent: usize = sent.parse().expect("a number");
    let read = read_all(&mut broker.connect(), topic, 0).expect("the partition can be read");
    let values: Vec<String> =
        read.iter().map(|record| String::from_utf8_lossy(&record.value).into_owned()).collect();
    let expected: Vec<String> = (0..sent).map(|n| n.to_string()).collect();
    assert!(
        values == expected,
        "{name}: {sent} records were sent and {} were read; each must be stored exactly once, in order",
        values.len()
    );
    report(&format!("{name}: {sent} records, each exactly once, over {KILLS} kills"));
}

/// Waits until more of the producer's records have been acknowledged.
fn wait_for_progress(lines: &Mutex<Vec<String>>) {
    let count = || lines.lock().expect("no poison").len();
    let (before, deadline) = (count(), Instant::now() + Duration::from_secs(60));
    while count() < before + 50 {
        assert!(
            Instant::now() < deadline,
            "the producer makes no progress: {:?}",
            lines.lock().expect("no poison").last()
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn check_printed_acks(read: &[ReadRecord], lines: &[String]) {
    for line in lines.iter().filter_map(|line| line.strip_prefix("acked ")) {
        let (value, offset) = line.split_once(' ').expect("a value and an offset");
        let offset: usize = offset.parse().expect("a number");
        let found = read.get(offset).map(|record| String::from_utf8_lossy(&record.value).into_owned());
        assert_eq!(found.as_deref(), Some(value), "acknowledged record at offset {offset}");
    }
}
