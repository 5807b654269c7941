//! Large batches are written directly to their partition file. They must be written only once, and must
//! survive an immediate kill.

use std::process::Command;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::program::run;
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::{create, delete};
use chronik_tests::wire::Connection;
use chronik_tests::{http, lock, paths, stored};

/// The first commit with direct writes.
const FIXTURE_COMMIT: &str = "b27b315";
const TOPIC: &str = "large";
/// Size of each value. Each batch holds one value.
const VALUE_BYTES: usize = 400_000;
/// Number of batches to send through the WAL before direct writes begin. A node uses direct writes only after
/// it has written two WAL segments in a format that earlier versions can read.
const WARMUP_BATCHES: u64 = 200;

/// Returns a highly compressible value that contains its number.
fn value(number: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    value[..8].copy_from_slice(&number.to_be_bytes());
    value[VALUE_BYTES - 8..].copy_from_slice(&number.to_be_bytes());
    value
}

fn produce(connection: &mut Connection, topic: &str, number: u64) {
    let response = connection.produce(topic, 0, batch(&[&value(number)])).expect("a response");
    assert_eq!((response.error, response.base_offset), (ErrorCode::None, number as i64));
}

/// Asserts that the topic holds exactly the first `count` values.
fn assert_values(broker: &Broker, topic: &str, count: u64) {
    let read = read_all(&mut broker.connect(), topic, 0).expect("the partition can be read");
    assert_eq!(read.len() as u64, count);
    let is_expected_value = |(number, value_read): (u64, &[u8])| value_read == value(number);
    assert!(
        (0..).zip(read.iter().map(|record| &record.value[..])).all(is_expected_value),
        "every value must be read back unchanged"
    );
}

/// Returns the sum of a metric over all shards.
fn metric(broker: &Broker, name: &str) -> f64 {
    let (_, series) = http::get(&broker.admin_address(), "/metrics").expect("a response");
    let lines = series.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok()).sum()
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn large_batches_are_written_once_and_survive_a_kill() {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start_with("large-batches", Options::default().shards(1));
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &[]);
    let mut count = 0;
    let mut produce_and_measure = |batch_count: u64| {
        let written = || {
            metric(&broker, "chronik_wal_written_bytes_total")
                + metric(&broker, "chronik_file_written_bytes_total")
        };
        let before = written();
        (count..count + batch_count).for_each(|number| produce(&mut connection, TOPIC, number));
        count += batch_count;
        (written() - before) / (batch_count as usize * VALUE_BYTES) as f64
    };
    produce_and_measure(WARMUP_BATCHES);
    // Direct writes also wait for a sync and an allocation in the background, which may end late on a busy machine.
    assert!((0..10).any(|_| produce_and_measure(WARMUP_BATCHES / 4) < 1.15), "direct writes do not begin");
    let write_amplification = produce_and_measure(WARMUP_BATCHES);
    assert!(
        write_amplification < 1.15,
        "{write_amplification:.2} bytes were written to disk per byte produced"
    );
    broker.kill();

    let mut dump = Command::new(server_binary());
    let dumped = run("log dump", dump.args(["log", "dump"]).arg(broker.data_dir().join("wal/0")));
    assert!(dumped.contains("\n  placed group "), "the WAL refers to the directly written batches");
    broker.restart();
    assert_values(&broker, TOPIC, count);
    produce(&mut broker.connect(), TOPIC, count);
    broker.kill();
    broker.restart_with_shards(2);
    assert_values(&broker, TOPIC, count + 1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn no_acknowledged_batch_is_lost_if_its_file_is_replaced_by_a_copy() {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start_with("large-replaced", Options::default().shards(1));
    let mut connection = broker.connect();
    create(&mut connection, "other", 1, &[]);
    create(&mut connection, TOPIC, 1, &[]);
    (0..WARMUP_BATCHES).for_each(|number| produce(&mut connection, "other", number));
    (0..20).for_each(|number| produce(&mut connection, TOPIC, number));
    let path = broker.first_segment(TOPIC, 0);
    std::fs::copy(&path, path.with_extension("copy")).unwrap();
    std::fs::rename(path.with_extension("copy"), &path).unwrap();
    let is_acknowledged = |number: &u64| {
        connection
            .produce(TOPIC, 0, batch(&[&value(*number)]))
            .is_ok_and(|response| response.error == ErrorCode::None)
    };
    let count = 20 + (20..23).take_while(is_acknowledged).count();
    broker.kill();
    broker.restart();
    let stored = read_all(&mut broker.connect(), TOPIC, 0).unwrap().len();
    assert_values(&broker, TOPIC, stored.max(count) as u64);
}

#[test]
fn stored_directory_with_directly_written_batches_opens_intact() {
    let _machine = lock::machine_exclusive();
    let directory = paths::scratch("stored-places");
    let broker = stored::start_broker(FIXTURE_COMMIT, directory.path());
    assert_values(&broker, "placed", 12);
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_a_directory_with_directly_written_batches() {
    let broker = Broker::start_with("stored-places", stored::options());
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &[]);
    create(&mut connection, "placed", 1, &[]);
    (0..10).for_each(|number| produce(&mut connection, "placed", number));
    (0..WARMUP_BATCHES).for_each(|number| produce(&mut connection, TOPIC, number));
    delete(&mut connection, TOPIC);
    (10..12).for_each(|number| produce(&mut connection, "placed", number));
    stored::save_fixture(FIXTURE_COMMIT, broker);
}
