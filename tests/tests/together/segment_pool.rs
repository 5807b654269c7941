//! Tests the reuse of segment files through the segment pool, and backlog reads, on real disks and sockets.
//! Deleted records must never reappear, either to a consumer or in `kafka-dump-log`.

use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{self, Broker};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::process::eventually;
use chronik_tests::program::java_class;
use chronik_tests::records::{batch, read_all};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create, create_replicated, delete};
use chronik_tests::wire::Connection;
use chronik_tests::{http, lock};

use crate::client_java::dump;

const REUSED_METRIC: &str = "chronik_segments_reused_total";
const VALUE_BYTES: usize = 300_000;
/// Number of values to delete. Together they exceed the smallest file size that the segment pool accepts.
const DELETED_COUNT: usize = 70;

/// Returns a test value. All values have the same length, so in a reused file, a deleted batch starts exactly
/// where the next new batch would start.
fn value(word: &str, number: usize) -> Vec<u8> {
    format!("{word}{number:05}").into_bytes().repeat(VALUE_BYTES / 8)
}

fn produce(connection: &mut Connection, topic: &str, numbers: std::ops::Range<usize>) {
    for number in numbers {
        eventually("the batch is accepted", FORMATION_TIMEOUT, || {
            let records = batch(&[value(topic, number)]);
            connection.produce(topic, 0, records).expect("a response").error == ErrorCode::None
        });
    }
}

fn assert_holds(connection: &mut Connection, topic: &str, count: usize) {
    let records = read_all(connection, topic, 0).expect("all records");
    assert!(records.into_iter().map(|record| record.value).eq((0..count).map(|number| value(topic, number))));
}

/// Deletes the topic, and waits until the nodes have closed its files.
fn delete_and_wait(connection: &mut Connection, topic: &str) {
    delete(connection, topic);
    std::thread::sleep(Duration::from_millis(2_500));
}

fn start_with_deleted_topic(options: broker::Options) -> Broker {
    let broker = Broker::start_with("segment-pool", options.shards(1));
    let mut connection = broker.connect();
    create(&mut connection, "old", 1, &[]);
    produce(&mut connection, "old", 0..DELETED_COUNT);
    broker.wait_for_file("old", 0, &value("old", DELETED_COUNT - 1)[..8]);
    delete_and_wait(&mut connection, "old");
    create(&mut connection, "new", 1, &[]);
    produce(&mut connection, "new", 0..20);
    // Wait long enough for the last batch to be completely written to the file.
    std::thread::sleep(Duration::from_millis(2_500));
    broker
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn kafka_dump_log_shows_no_deleted_record_of_a_reused_file() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let mut broker = start_with_deleted_topic(broker::Options::default());
    assert_eq!(http::metric(&broker.admin_address(), REUSED_METRIC), 1.0);
    let segment = broker.first_segment("new", 0);
    let mut live = java_class("org.apache.kafka.tools.DumpLogSegments");
    let live = live.arg("--files").arg(&segment).output().expect("kafka-dump-log runs");
    assert_eq!(String::from_utf8_lossy(&live.stdout).matches("isvalid: true").count(), 20);
    broker.stop_cleanly();
    assert_eq!(dump(&[segment], &[]).matches("isvalid: true").count(), 20);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_pool_of_size_zero_keeps_nothing() {
    let _machine = lock::machine_shared();
    let broker = start_with_deleted_topic(broker::Options::default().argument("--segment-pool=0"));
    assert_eq!(http::metric(&broker.admin_address(), REUSED_METRIC), 0.0);
    assert!(!broker.data_dir().join("data/segment.pool-delete").exists());
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn reused_files_survive_kills_and_are_read_on_every_runtime() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("segment-pool", Options::default().every_runtime());
    let leader = |cluster: &Cluster, topic: &str| {
        let mut id = 0;
        eventually("the partition has a leader", FORMATION_TIMEOUT, || {
            id = id % 3 + 1;
            cluster.connect(id).fetch(topic, 0, 0, 0).is_ok_and(|response| response.error == ErrorCode::None)
        });
        id
    };
    let reused = || [1, 2, 3].map(|id| http::metric(&cluster.admin_address(id), REUSED_METRIC));
    // A segment reuses a file only if its first write has two of these batches. A busy machine may write the leader's empty
    // entry alone, so the topics are then created again.
    let is_reused_everywhere = (0..4).any(|attempt| {
        if attempt > 0 {
            delete_and_wait(&mut cluster.connect(1), "new");
        }
        create_replicated(&mut cluster.connect(1), "old", 1, &[]);
        produce(&mut cluster.connect(leader(&cluster, "old")), "old", 0..DELETED_COUNT);
        delete_and_wait(&mut cluster.connect(1), "old");
        let expected = reused().map(|count| count + 1.0);
        create_replicated(&mut cluster.connect(1), "new", 1, &[("write.caching", "true")]);
        produce(&mut cluster.connect(leader(&cluster, "new")), "new", 0..40);
        (0..50).any(|_| {
            std::thread::sleep(Duration::from_millis(100));
            reused() == expected
        })
    });
    assert!(is_reused_everywhere, "files reused by each node: {:?}", reused());
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.spawn(id));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    produce(&mut cluster.connect(leader(&cluster, "new")), "new", 40..50);
    for id in 1..=3 {
        let mut connection = cluster.connect(id).with_rack("any");
        eventually("the replica has all records", FORMATION_TIMEOUT, || {
            connection.fetch("new", 0, 49, 0).is_ok_and(|response| response.high_watermark == 50)
        });
        // The third read fills the page cache and is served from it.
        (0..4).for_each(|_| assert_holds(&mut connection, "new", 50));
    }
}

#[test]
fn a_slow_reader_gets_its_records_while_their_file_is_deleted_and_offered_for_reuse() {
    let _machine = lock::machine_shared();
    let mut broker =
        Broker::start_with("slow-reader", broker::Options::default().shards(1).argument("--memory=128MiB"));
    let mut connection = broker.connect();
    create(&mut connection, "old", 1, &[]);
    produce(&mut connection, "old", 0..DELETED_COUNT);
    (0..4).for_each(|_| assert_holds(&mut connection, "old", DELETED_COUNT));
    assert!(http::metric(&broker.admin_address(), "chronik_read_ahead_bytes_total") > 0.0);
    let mut slow = broker.connect();
    let request = slow.send_fetch("old", 0, 0, 0).expect("sent");
    slow.stream().peek(&mut [0]).expect("the response begins");
    delete_and_wait(&mut connection, "old");
    create(&mut connection, "new", 1, &[]);
    produce(&mut connection, "new", 0..10);
    let bytes = slow.fetch_response(&request).expect("a response").records.concat();
    let batches: Vec<_> = chronik_wal::batch::batches(&bytes).map(|batch| batch.expect("whole").1).collect();
    assert!(!batches.is_empty());
    for (number, batch) in batches.into_iter().enumerate() {
        chronik_wal::batch::check_crc(batch).expect("unchanged");
        assert!(batch[..batch.len() - 1].ends_with(&value("old", number)));
    }
    broker.stop_cleanly();
}
