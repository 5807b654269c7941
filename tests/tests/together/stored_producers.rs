//! Data stored by earlier versions must open without loss: producer state in the WAL after DeleteRecords,
//! transactions that span the log start offset, and a compacted partition log with empty batches.
//!
//! To regenerate the newest archive, set `CHRONIK_SERVER` to a build of its commit and run:
//! `cargo test -p chronik-tests --test together writes_the_producers -- --ignored`

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::Broker;
use chronik_tests::process::eventually;
use chronik_tests::records::{idempotent_batch, now_ms};
use chronik_tests::topics::{create, delete_records};
use chronik_tests::transactions::{
    READ_COMMITTED, READ_UNCOMMITTED, TIMEOUT, TransactionalProducer, end_offset, fetch,
};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths, stored};
use chronik_wal::batch::batches;
use chronik_wal::records::BatchBuilder;

/// The commit of the release, and the first commit whose producer state has entries for transaction markers
/// and producer activity.
const FIXTURE_COMMITS: [&str; 2] = ["1c3fe91", "04c0a9a"];

/// Sends the first batch of a producer to `orders`; returns its offset.
fn produce_first_batch(connection: &mut Connection, producer: i64) -> i64 {
    let response =
        connection.produce("orders", 0, idempotent_batch(producer, 0, 0, &["v"])).expect("a response");
    assert_eq!(response.error, ErrorCode::None);
    response.base_offset
}

/// Returns the base offset and record count of each batch.
fn offsets_and_counts(bytes: &[u8]) -> Vec<(i64, i64)> {
    batches(bytes).flatten().map(|(info, _)| (info.base_offset.0, i64::from(info.record_count))).collect()
}

#[test]
fn stored_producers_and_compacted_logs_open_intact() {
    let _machine = lock::machine_shared();
    FIXTURE_COMMITS.into_iter().for_each(assert_opens_intact);
}

fn assert_opens_intact(commit: &str) {
    let directory = paths::scratch("stored-producers");
    let mut broker = stored::start_broker(commit, directory.path());
    for _ in 0..2 {
        let mut connection = broker.connect();
        ["orders", "keyed"].into_iter().for_each(|topic| connection.ensure_topic(topic));
        assert_eq!(
            [1_000, 1_001].map(|producer| produce_first_batch(&mut connection, producer)),
            [0, 4],
            "retries"
        );
        assert_eq!(end_offset(&mut connection, "orders", READ_UNCOMMITTED), 7);
        let (last_stable_offset, has_records, aborted) = fetch(&mut connection, "orders", 2, 0);
        assert_eq!((last_stable_offset, has_records, aborted.len()), (7, true, 1));
        assert!(aborted[0] <= 2, "the aborted transaction spans the log start: {aborted:?}");

        let on_disk =
            offsets_and_counts(&std::fs::read(broker.first_segment("keyed", 0)).expect("the segment"));
        assert!(on_disk.iter().any(|(_, records)| *records == 0), "{on_disk:?}");
        let fetched =
            offsets_and_counts(&connection.fetch("keyed", 0, 0, 0).expect("a response").records.concat());
        assert_eq!(fetched[..2], [(3, 1), (7, 1)]);
        broker.kill();
        broker.restart();
    }
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_producers() {
    let options = stored::options().kafka("log.cleaner.backoff.ms", "100");
    let broker = Broker::start_with("stored-producers", options);
    let mut connection = broker.connect();
    create(&mut connection, "orders", 1, &[]);
    let mut txn_producer = TransactionalProducer::start(&broker, "writer");
    // Offsets 0 and 4 are from idempotent producers. Offsets 1 and 2 are aborted by the marker at 3, and
    // offset 5 is committed by the marker at 6.
    produce_first_batch(&mut connection, 1_000);
    assert_eq!(
        [
            txn_producer.produce("orders", "1"),
            txn_producer.produce("orders", "2"),
            txn_producer.end_transaction(false)
        ],
        [0; 3]
    );
    eventually("the marker is written", TIMEOUT, || {
        end_offset(&mut connection, "orders", READ_COMMITTED) == 4
    });
    produce_first_batch(&mut connection, 1_001);
    assert_eq!([txn_producer.produce("orders", "5"), txn_producer.end_transaction(true)], [0; 2]);
    eventually("the marker is written", TIMEOUT, || {
        end_offset(&mut connection, "orders", READ_COMMITTED) == 7
    });
    delete_records(&mut connection, "orders", 2);

    let configs =
        [("cleanup.policy", "compact"), ("segment.ms", "1000"), ("min.cleanable.dirty.ratio", "0.01")];
    create(&mut connection, "keyed", 1, &configs);
    let mut send = |key: &str| {
        let mut builder = BatchBuilder::new();
        builder.push(now_ms(), Some(key.as_bytes()), Some(b"v"));
        let response = connection.produce("keyed", 0, builder.build().expect("a batch")).expect("a response");
        assert_eq!(response.error, ErrorCode::None);
    };
    ["a", "a", "a", "a", "b", "b", "b", "b"].into_iter().for_each(&mut send);
    for key in ["c", "d", "e"] {
        std::thread::sleep(std::time::Duration::from_secs(3));
        send(key);
    }
    stored::save_fixture(FIXTURE_COMMITS[1], broker);
}
