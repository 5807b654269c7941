//! Tests of stopping and restarting: signals, ports, directories and shard counts.

use std::time::{Duration, Instant};

use chronik_tests::broker::{Broker, Options};
use chronik_tests::records::{batch, read_all, read_from};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, report};

/// Time after which a stopping broker is considered hung. The actual time is printed.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const TOPICS: [&str; 5] = ["a", "b", "c", "d", "e"];

fn produce(broker: &Broker, topic: &str, values: std::ops::Range<usize>) {
    let mut connection = broker.connect();
    connection.ensure_topic(topic);
    for n in values {
        let response = connection.produce(topic, 0, batch(&[format!("{topic} {n}")])).expect("a response");
        assert_eq!(response.error, chronik_net::codec::ErrorCode::None);
        assert_eq!(response.base_offset, i64::try_from(n).expect("a small number"));
    }
}

fn assert_records(broker: &Broker, topic: &str, count: usize) {
    let read = read_all(&mut broker.connect(), topic, 0).expect("the partition can be read");
    let values: Vec<String> = read.iter().map(|r| String::from_utf8_lossy(&r.value).into_owned()).collect();
    let expected: Vec<String> = (0..count).map(|n| format!("{topic} {n}")).collect();
    assert_eq!(values, expected, "{topic} must have all records, in order and without duplicates");
}

/// A new node's very first Metadata response must list the node itself as a broker and as the controller. If
/// librdkafka's admin client receives an empty broker list, it retries only after its request times out a
/// minute later.
#[test]
fn first_metadata_response_of_a_new_node_lists_that_node() {
    for _ in 0..5 {
        let mut broker = Broker::prepare("first-answer", Options::default());
        broker.spawn();
        let deadline = Instant::now() + Duration::from_secs(30);
        let mut connection = loop {
            match Connection::try_open(&broker.address()) {
                Ok(connection) => break connection,
                Err(error) => assert!(Instant::now() < deadline, "no connection: {error}"),
            }
        };
        let response = connection.metadata_all().expect("a response");
        let broker_ids: Vec<i32> = response.brokers.iter().map(|broker| broker.node_id).collect();
        assert_eq!((broker_ids, response.controller_id), (vec![1], 1));
    }
}

/// On SIGTERM and SIGINT the broker exits promptly and successfully, and loses nothing.
#[test]
fn signals_stop_the_broker_quickly_and_lose_nothing() {
    let _machine = lock::machine_shared();
    for (signal, name) in [(libc::SIGTERM, "sigterm"), (libc::SIGINT, "sigint")] {
        let mut broker = Broker::start(name);
        produce(&broker, "kept", 0..100);
        let mut waiting = broker.connect();
        let (elapsed, status) = {
            // One client is in the middle of a long poll, and another is idle.
            let _idle = broker.connect();
            std::thread::scope(|scope| {
                let poll = scope.spawn(move || waiting.fetch("kept", 0, 100, 30_000));
                std::thread::sleep(Duration::from_millis(200));
                let stop_result = broker.stop(signal, STOP_TIMEOUT);
                // The poll must end, either with a response or because the connection closes.
                let _ = poll.join().expect("the client does not panic");
                stop_result
            })
        };
        report(&format!("{name} took {elapsed:?}"));
        assert!(status.success(), "the broker exited with {status} after {name}");
        broker.restart();
        assert_records(&broker, "kept", 100);
        produce(&broker, "kept", 100..110);
        assert_records(&broker, "kept", 110);
    }
}

/// Field report 002 on one node: a restart with existing topics works without manual steps.
#[test]
fn topics_survive_many_restarts() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("restarts");
    for round in 0..5 {
        for topic in TOPICS {
            produce(&broker, topic, round * 20..(round + 1) * 20);
        }
        if round % 2 == 0 {
            broker.kill()
        } else {
            broker.stop_cleanly()
        }
        broker.restart();
        for topic in TOPICS {
            assert_records(&broker, topic, (round + 1) * 20);
        }
    }
    let topics = broker.connect().metadata_all().expect("metadata").topics;
    assert!(
        topics.iter().filter(|topic| !topic.is_internal).count() == TOPICS.len(),
        "no other topics may exist"
    );
}

/// Rule 20: changing the number of shards preserves every record, after both clean stops and kills.
#[test]
fn another_number_of_shards_keeps_every_record() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("shards", Options::default().shards(1));
    let mut written = 0;
    for (step, shards) in [4, 2, 1, 3].into_iter().enumerate() {
        for topic in TOPICS {
            produce(&broker, topic, written..written + 30);
        }
        written += 30;
        if step % 2 == 0 {
            broker.kill()
        } else {
            broker.stop_cleanly()
        }
        broker.restart_with_shards(shards);
        for topic in TOPICS {
            assert_records(&broker, topic, written);
        }
    }
}

/// If the broker is killed while changing its number of shards, it can still start from its data directory.
#[test]
fn a_kill_while_the_shards_change_is_harmless() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("reshard-kill", Options::default().shards(1));
    for topic in TOPICS {
        produce(&broker, topic, 0..50);
    }
    broker.kill();
    let shards = [4, 2, 1, 4, 2, 1];
    for (step, count) in shards.into_iter().enumerate() {
        let mut options = Options::default().shards(count).data_dir(&broker.data_dir());
        options.kafka.push(("num.partitions".into(), "1".into()));
        let mut interrupted = Broker::prepare("reshard-interrupted", options);
        interrupted.spawn();
        std::thread::sleep(Duration::from_millis(15 * u64::try_from(step).expect("a small number")));
        interrupted.kill();
    }
    broker.restart();
    for topic in TOPICS {
        assert_records(&broker, topic, 50);
    }
}

/// glommio sets SO_REUSEPORT, so without an explicit check two servers would silently share one port.
#[test]
fn a_busy_port_is_rejected() {
    let first = Broker::start("port-first");
    let mut second = Broker::prepare("port-second", Options::default()).reuse_port_of(&first);
    second.spawn();
    let (status, log) = second.wait_for_failed_start(Duration::from_secs(10));
    assert!(!status.success() && log.contains(&first.address()), "the error names the address:\n{log}");
    check_alive(&first);
}

#[test]
fn a_directory_in_use_is_rejected() {
    let first = Broker::start("lock-first");
    let mut second = Broker::prepare("lock-second", Options::default().data_dir(&first.data_dir()));
    second.spawn();
    let (status, log) = second.wait_for_failed_start(Duration::from_secs(10));
    assert!(!status.success(), "the second broker must exit with a failure status:\n{log}");
    assert!(
        log.contains("data directory") || log.contains("in use"),
        "the error must state the reason:\n{log}"
    );
    check_alive(&first);
}

fn check_alive(broker: &Broker) {
    produce(broker, "alive", 0..1);
    let read = read_from(&mut broker.connect(), "alive", 0, 0).expect("the first broker keeps working");
    assert_eq!(read.len(), 1);
}
