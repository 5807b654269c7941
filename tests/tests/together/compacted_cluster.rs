//! Kills the nodes of a cluster while a compacted topic is being written and compacted. On every replica,
//! each key must have its latest value and deleted keys must stay deleted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::process::{eventually, poll_until};
use chronik_tests::records::now_ms;
use chronik_tests::topics::create_replicated;
use chronik_tests::wire::Connection;
use chronik_tests::{lock, report};
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Records};

/// The topic name, which the client programs also use.
pub(super) const TOPIC: &str = "compacted";
const KEYS: u64 = 300;
const RECORDS_PER_BATCH: u64 = 20;
/// Pause after each batch, which keeps the segments small.
const PAUSE: Duration = Duration::from_millis(2);

/// The latest value of each key, or `None` for a deleted key.
pub(super) type LatestValues = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Writes until `stop` is set, retrying each batch until it is acknowledged. Returns the expected values and
/// the number of records written.
fn write(addresses: &[String], stop: &AtomicBool) -> (LatestValues, u64) {
    let (mut latest_values, mut number) = (LatestValues::new(), 0_u64);
    while !stop.load(Ordering::Relaxed) {
        let mut batch = BatchBuilder::new();
        for _ in 0..RECORDS_PER_BATCH {
            number += 1;
            let key = format!("key-{}", number * 7_919 % KEYS).into_bytes();
            let value = (number % 5 != 0).then(|| number.to_string().into_bytes());
            batch.push(now_ms(), Some(&key), value.as_deref());
            latest_values.insert(key, value);
        }
        let batch = batch.build().expect("a batch");
        eventually("a batch is acknowledged", FORMATION_TIMEOUT, || {
            addresses.iter().any(|address| {
                let response = Connection::try_open(address)
                    .and_then(|mut connection| connection.produce(TOPIC, 0, batch.clone()));
                response.is_ok_and(|response| response.error == ErrorCode::None)
            })
        });
        std::thread::sleep(PAUSE);
    }
    (latest_values, number)
}

/// Reads a replica. Returns the latest value of each key and the number of records.
pub(super) fn read_replica(connection: &mut Connection) -> (LatestValues, u64) {
    let (mut latest_values, mut count, mut offset) = (LatestValues::new(), 0, 0);
    loop {
        let response = connection.fetch(TOPIC, 0, offset, 0).expect("a response");
        if response.error != ErrorCode::None {
            // The replica does not know its leader yet.
            return Default::default();
        }
        if offset >= response.high_watermark {
            latest_values.retain(|_, value| value.is_some());
            return (latest_values, count);
        }
        for (info, batch) in chronik_wal::batch::batches(&response.records.concat()).flatten() {
            let records = Records::open(batch, &DecompressCaps::default()).expect("a batch");
            for record in records.iter().map(|record| record.expect("a record")) {
                latest_values.insert(record.key.expect("a key").to_vec(), record.value.map(<[u8]>::to_vec));
                count += 1;
            }
            offset = info.next_offset().0;
        }
    }
}

#[test]
fn every_replica_keeps_the_latest_value_of_each_key_across_kills() {
    let _machine = lock::machine_shared();
    let options = Options::default().kafka("log.cleaner.backoff.ms", "100");
    let mut cluster = Cluster::start_with("compacted", options);
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "300"),
        ("min.cleanable.dirty.ratio", "0.01"),
        ("delete.retention.ms", "200"),
    ];
    create_replicated(&mut cluster.connect(1), TOPIC, 1, &configs);
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    let stop = AtomicBool::new(false);
    let (mut wanted, written) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write(&addresses, &stop));
        for id in cluster.ids() {
            std::thread::sleep(Duration::from_secs(2));
            cluster.kill(id);
            std::thread::sleep(Duration::from_secs(2));
            cluster.restart(id);
            cluster.wait_in_sync(TOPIC, FORMATION_TIMEOUT);
        }
        stop.store(true, Ordering::Relaxed);
        writer.join().expect("the writer ends")
    });
    wanted.retain(|_, value| value.is_some());
    for id in cluster.ids() {
        // Followers also serve a client that reports a rack, so this reads each replica's own files.
        let mut connection = cluster.connect(id).with_rack("anywhere");
        let (mut found, mut count) = Default::default();
        let is_compacted_correctly = poll_until(FORMATION_TIMEOUT, || {
            (found, count) = read_replica(&mut connection);
            found == wanted && count < written / 2
        });
        assert!(
            is_compacted_correctly,
            "node {id} has {count} of the {written} records written; found {found:?}, expected {wanted:?}"
        );
        report(&format!("node {id} has {count} of the {written} records written"));
    }
}
