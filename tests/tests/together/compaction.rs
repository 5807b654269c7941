//! Every client must read the latest record of each key from a compacted topic, without stalling at the
//! offsets of removed records. It must also read a topic whose records are only in the object store.

use std::process::Command;
use std::time::Duration;

use bytes::BytesMut;
use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::eventually;
use chronik_tests::program::{go, java, node, python, run};
use chronik_tests::records::now_ms;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::create;
use chronik_tests::{lock, store, wire::Connection};
use chronik_wal::records::BatchBuilder;

use super::client_java::{all_files, dump};
use super::compacted_cluster::{TOPIC, read_replica};

const OLD_RECORD_COUNT: usize = 400;

fn keyed_batch(key: &str, value: &str, timestamp: i64) -> BytesMut {
    let mut builder = BatchBuilder::new();
    builder.push(timestamp, Some(key.as_bytes()), Some(value.as_bytes()));
    builder.build().expect("a batch")
}

fn produce(connection: &mut Connection, key: &str, value: &str, timestamp: i64) {
    let response = connection.produce(TOPIC, 0, keyed_batch(key, value, timestamp)).expect("a response");
    assert_eq!(response.error, ErrorCode::None);
}

/// Produces old values for ten keys, the latest value of each, and one more record. The timestamps start an
/// hour ago and are a second apart, so that each record gets its own segment.
fn fill(broker: &Broker) {
    let mut connection = broker.connect();
    let configs =
        [("cleanup.policy", "compact"), ("segment.ms", "500"), ("min.cleanable.dirty.ratio", "0.01")];
    create(&mut connection, TOPIC, 1, &configs);
    let mut timestamp = now_ms() - 3_600_000;
    for number in 0..OLD_RECORD_COUNT + 10 {
        timestamp += 1_000;
        let value = if number < OLD_RECORD_COUNT { "old" } else { "newest" };
        produce(&mut connection, &format!("key-{}", number % 10), value, timestamp);
    }
    produce(&mut connection, "last", "record", timestamp + 1_000);
}

fn read_with_every_client(broker: &Broker) {
    let read = |toolchain: Toolchain, scenario: &str, command: &dyn Fn() -> Command| {
        if toolchain.ensure_installed() {
            run(scenario, command().arg(scenario).arg(broker.address()));
        }
    };
    read(Toolchain::Java, "compacted", &java);
    for program in ["with_kafka_python.py", "with_confluent.py", "with_aiokafka.py"] {
        read(Toolchain::Python, "compacted", &|| python(program));
    }
    read(Toolchain::Go, "compacted", &go);
    read(Toolchain::Go, "sarama-compacted", &go);
    read(Toolchain::Node, "compacted", &node);
}

#[test]
#[ignore = "needs Java, Python, Go and Node: run tests/run-ignored"]
fn every_client_reads_a_compacted_topic_to_its_end() {
    let _machine = lock::machine_shared();
    let options = Options::default().kafka("log.cleaner.backoff.ms", "100");
    let mut broker = Broker::start_with("compaction", options);
    fill(&broker);
    let mut connection = broker.connect();
    eventually("the topic is compacted", Duration::from_secs(60), || read_replica(&mut connection).1 < 50);
    read_with_every_client(&broker);
    broker.kill();
    broker.restart();
    if Toolchain::Java.ensure_installed() {
        run("compacted", java().arg("compacted").arg(broker.address()));
        broker.stop_cleanly();
        let segments = all_files(&broker.data_dir().join("data"), TOPIC, ".log");
        dump(&segments, &["--deep-iteration", "--print-data-log"]);
    }
}

/// The clients run the same checks, on a tiered topic that has only the latest values.
#[test]
#[ignore = "needs Java, Python, Go and Node: run tests/run-ignored"]
fn every_client_reads_a_tiered_topic_from_its_first_offset() {
    let _machine = lock::machine_shared();
    let bucket = chronik_tests::paths::scratch("tiered-clients");
    let broker = Broker::start_with(
        "tiered-clients",
        super::tiered_topics::with_store(Options::default(), bucket.path()),
    );
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &store::TIERED_TOPIC_CONFIGS);
    for number in 0..10 {
        produce(&mut connection, &format!("key-{number}"), "newest", now_ms());
        if number % 4 == 1 {
            store::wait_until_remote(&mut connection, TOPIC, 0);
        }
    }
    produce(&mut connection, "last", "record", now_ms());
    store::wait_until_remote(&mut connection, TOPIC, 0);
    read_with_every_client(&broker);
}

/// A mirror has an empty batch for each gap, also at the end of its log and without `cleanup.policy=compact`.
#[test]
#[ignore = "needs Java, Python, Go and Node: run tests/run-ignored"]
fn every_client_reads_a_mirror_to_its_end() {
    let _machine = lock::machine_shared();
    let source = Broker::start("mirrored-clients");
    create(&mut source.connect(), TOPIC, 1, &[]);
    let mut aborted = chronik_tests::transactions::TransactionalProducer::start(&source, "aborted");
    for (key, value) in
        (0..10).map(|number| (format!("key-{number}"), "newest")).chain([("last".to_owned(), "record")])
    {
        produce(&mut source.connect(), &key, value, now_ms());
        eventually("a transaction begins", Duration::from_secs(20), || {
            aborted.produce(TOPIC, "aborted") == 0
        });
        assert_eq!(aborted.end_transaction(false), 0);
    }
    let mirror = super::mirror_topics::start_mirror("mirror-clients", &source.address(), Options::default());
    super::mirror_topics::run_mirror_ok(&mirror.address(), "start old --topic .*");
    super::mirror_topics::run_mirror_ok(&mirror.address(), "status --wait");
    read_with_every_client(&mirror);
}
