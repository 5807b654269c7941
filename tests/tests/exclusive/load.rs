//! Tests with many connections and many topics. The broker must serve all of them. The tests report its
//! memory use and check it against limits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::Broker;
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::{create, try_create};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, report};

const IDLE_CONNECTIONS: usize = 1000;
const BUSY_CONNECTIONS: usize = 200;
/// Maximum memory per idle connection, in bytes.
const IDLE_BYTES_MAX: u64 = 64 << 10;
/// Maximum memory of a broker with all connections open, in bytes. This is for a debug build; a release build
/// needs less.
const TOTAL_BYTES_MAX: u64 = 512 << 20;

#[test]
fn a_thousand_idle_connections_and_two_hundred_busy_ones() {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start("connections");
    create(&mut broker.connect(), "busy", 8, &[]);
    let initial_rss_bytes = broker.process().resident_bytes();
    let mut idle: Vec<Connection> = (0..IDLE_CONNECTIONS).map(|_| broker.connect()).collect();
    for connection in &mut idle {
        connection.metadata_all().expect("each connection gets a response");
    }
    let idle_rss_bytes = broker.process().resident_bytes();
    let sent = AtomicUsize::new(0);
    let started = Instant::now();
    std::thread::scope(|scope| {
        for n in 0..BUSY_CONNECTIONS {
            let (mut connection, sent) = (broker.connect(), &sent);
            scope.spawn(move || {
                let partition = i32::try_from(n % 8).expect("a small number");
                while started.elapsed() < Duration::from_secs(4) {
                    let response =
                        connection.produce("busy", partition, batch(&[[7_u8; 1000]])).expect("a response");
                    assert_eq!(response.error, ErrorCode::None);
                    sent.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
    let sent = sent.into_inner();
    let (after, peak) = (broker.process().resident_bytes(), broker.process().peak_resident_bytes());
    let bytes_per_idle_connection = idle_rss_bytes.saturating_sub(initial_rss_bytes)
        / u64::try_from(IDLE_CONNECTIONS).expect("a small number");
    report(&format!(
        "resident memory: {} MiB at startup, {} MiB with {IDLE_CONNECTIONS} idle connections ({bytes_per_idle_connection} bytes each), \
         {} MiB after {sent} batches from {BUSY_CONNECTIONS} busy connections, {} MiB at the peak",
        initial_rss_bytes >> 20,
        idle_rss_bytes >> 20,
        after >> 20,
        peak >> 20
    ));
    assert!(
        bytes_per_idle_connection < IDLE_BYTES_MAX,
        "an idle connection costs {bytes_per_idle_connection} bytes"
    );
    assert!(peak < TOTAL_BYTES_MAX, "the broker needed {} MiB", peak >> 20);
    let read: usize =
        (0..8).map(|n| read_all(&mut broker.connect(), "busy", n).expect("readable").len()).sum();
    assert_eq!(read, sent, "every acknowledged record must be stored exactly once");
    for connection in &mut idle {
        connection.metadata_all().expect("the idle connections still get responses");
    }
}

/// Creates 3,000 topics from 100 connections, with one request per topic. All must succeed, be listed, and
/// survive a kill.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn three_thousand_topics_from_a_hundred_connections() {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start("many-topics");
    let started = Instant::now();
    std::thread::scope(|scope| {
        for worker in 0..100 {
            let mut connection = broker.connect();
            scope.spawn(move || {
                for n in 0..30 {
                    let name = format!("many-{worker}-{n}");
                    assert_eq!(try_create(&mut connection, &name, 1, &[]), 0, "topic {name}");
                }
            });
        }
    });
    let creation_time = started.elapsed();
    let count = |broker: &Broker| {
        let topics = broker.connect().metadata_all().expect("metadata").topics;
        topics.iter().filter(|topic| topic.error == ErrorCode::None && topic.partitions.len() == 1).count()
    };
    assert_eq!(count(&broker), 3000, "all are listed");
    let resident = broker.process().resident_bytes();
    broker.kill();
    let restart_time = broker.restart();
    assert_eq!(count(&broker), 3000, "all are listed after a kill");
    let mut connection = broker.connect();
    for topic in ["many-0-0", "many-99-29"] {
        connection.ensure_topic(topic);
        let response = connection.produce(topic, 0, batch(&["works"])).expect("a response");
        assert_eq!(response.error, ErrorCode::None, "{topic} can be produced to");
    }
    report(&format!(
        "3,000 topics created in {creation_time:?}, {} MiB resident, restarted in {restart_time:?}",
        resident >> 20
    ));
}
