//! Tiered topics on one node with a directory as its store: Kafka's validation and offsets, transactions,
//! share groups, rate limits, and a store that is corrupt or misconfigured.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::groups::{SHARE_RESET_EARLIEST, ShareTestMember, init_share_group};
use chronik_tests::process::eventually;
use chronik_tests::program::run;
use chronik_tests::records::{batch, read_all};
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::store::{
    TIERED_TOPIC_CONFIGS, TIMEOUT, fast_upload_flags, list_offset, objects_below, wait_until_remote,
};
use chronik_tests::topics::{alter_group, create, try_alter, try_create_replicated};
use chronik_tests::transactions::{TransactionalProducer, fetch};
use chronik_tests::wire::Connection;
use chronik_tests::{http, lock, paths, stored};

use crate::tiered_restore::run_failing;

const INVALID_CONFIG: i16 = 40;

/// The commits of the fixtures: the first with tiered storage, a release, and the first with an owner and WAL marks.
const FIXTURE_COMMITS: [&str; 3] = ["54d569d", "3784bcd", "ae1bbcf"];

pub(super) fn with_store(options: Options, url: &Path) -> Options {
    fast_upload_flags(url.to_str().unwrap()).iter().fold(options, |options, flag| options.argument(flag))
}

pub(super) fn command(broker: &Broker, line: &str) -> String {
    run(line, Command::new(server_binary()).args(line.split(' ')).args(["-b", &broker.address()]))
}

/// Starts a node whose topic `t` has three objects of two records each, and nothing on disk.
fn start_with_three_objects(directory: &Path) -> (Broker, PathBuf) {
    let bucket = directory.join("bucket");
    let options = Options::default().with_short_group_intervals().data_dir(&directory.join("data"));
    let broker = Broker::start_with("tiered", with_store(options, &bucket));
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &TIERED_TOPIC_CONFIGS);
    for _ in 0..3 {
        connection.produce("t", 0, batch(&["one", "two"])).expect("a response");
        wait_until_remote(&mut connection, "t", 0);
    }
    (broker, bucket)
}

/// Checks the behaviour that chronik shares with Kafka.
fn check_kafka_interface(connection: &mut Connection) {
    let tiering_on = ("remote.storage.enable", "true");
    for (number, (configs, code)) in [
        (&[tiering_on, ("cleanup.policy", "compact")][..], INVALID_CONFIG),
        (&[tiering_on, ("retention.ms", "10"), ("local.retention.ms", "11")], INVALID_CONFIG),
        (&[tiering_on, ("retention.ms", "10"), ("local.retention.ms", "-1")], INVALID_CONFIG),
        (&[tiering_on, ("retention.bytes", "10"), ("local.retention.bytes", "11")], INVALID_CONFIG),
        (&[tiering_on, ("remote.log.copy.disable", "true"), ("local.retention.bytes", "11")], INVALID_CONFIG),
        (&[tiering_on, ("local.retention.ms", "-3")], INVALID_CONFIG),
        (&[tiering_on, ("remote.log.copy.disable", "true")], 0),
        (&[("retention.ms", "10"), ("local.retention.ms", "11")], 0),
    ]
    .into_iter()
    .enumerate()
    {
        assert_eq!(
            try_create_replicated(connection, &format!("c{number}"), 1, 1, configs),
            code,
            "{configs:?}"
        );
    }
    create(connection, "plain", 1, &[]);
    create(connection, "t", 1, &TIERED_TOPIC_CONFIGS);
    let offsets = |connection: &mut Connection, topic| {
        [-2, -4, -5].map(|timestamp| list_offset(connection, topic, 0, timestamp).1)
    };
    for topic in ["plain", "t"] {
        eventually("the empty partition has its offsets", TIMEOUT, || {
            offsets(connection, topic) == [0, 0, -1]
        });
        connection.produce(topic, 0, batch(&["record"; 10])).expect("a response");
    }
    eventually("the records are tiered", TIMEOUT, || offsets(connection, "t") == [0, 10, 9]);
    assert_eq!((offsets(connection, "plain"), list_offset(connection, "t", 0, 1)), ([0, 0, -1], (0, 0)));
    eventually("the records are read", TIMEOUT, || {
        read_all(connection, "t", 0).is_ok_and(|all| all.len() == 10)
    });
    let tiering_off = ("remote.storage.enable", "false");
    assert_eq!(try_alter(connection, "t", &[tiering_off]), INVALID_CONFIG);
    assert_eq!(try_alter(connection, "t", &[tiering_off, ("remote.log.delete.on.disable", "true")]), 0);
    eventually("the log begins at the local start", TIMEOUT, || offsets(connection, "t") == [10, 10, -1]);
}

#[test]
fn configs_and_offsets_are_those_of_kafka() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("tiered");
    let broker = Broker::start_with("tiered", with_store(Options::default(), directory.path()));
    check_kafka_interface(&mut broker.connect());
    eventually("the objects are deleted", TIMEOUT, || objects_below(directory.path()).is_empty());
}

#[test]
#[ignore = "checks the expectations of the test above against Apache Kafka"]
fn on_demand_kafka_has_the_same_configs_and_offsets() {
    let directory = paths::scratch("tiered-kafka");
    let kafka = ReferenceKafka::start_tiered(directory.path(), &[]);
    check_kafka_interface(&mut Connection::open(&kafka.address()));
}

#[test]
fn a_node_without_a_store_starts_no_thread_for_it_and_says_how_to_get_one() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("untiered");
    let rejected = run_failing(&broker.address(), "topic create t --config remote.storage.enable=true");
    assert!(rejected.contains("Set store.url on every node"), "{rejected}");
    assert!(run_failing(&broker.address(), "store check").contains("start its nodes with store.url"));
    let threads = std::fs::read_dir(format!("/proc/{}/task", broker.process().id())).unwrap().flatten();
    assert!(
        threads
            .flat_map(|thread| std::fs::read_to_string(thread.path().join("comm")))
            .all(|name| name != "store\n")
    );
    assert!(
        std::fs::read_to_string(broker.data_dir().join("meta.properties"))
            .unwrap()
            .starts_with("version=1\n")
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn share_groups_and_read_committed_consumers_read_from_the_store() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("tiered");
    let (broker, _) = start_with_three_objects(directory.path());
    let mut connection = broker.connect();
    alter_group(&mut connection, "t", &[SHARE_RESET_EARLIEST]);
    init_share_group(&[broker.address()], "t", "t", 1);
    assert_eq!(ShareTestMember::new(&broker.address(), "t", "one").fetch_until_acquired(2), [(0, 1, 1)]);
    write_transactions(&broker, "t");
    wait_until_remote(&mut connection, "t", 0);
    assert_eq!(fetch(&mut connection, "t", 8, 0), (12, true, vec![8]));
}

/// Commits `first`, aborts `second`, and commits `third`.
fn write_transactions(broker: &Broker, topic: &str) {
    let mut producer = TransactionalProducer::start(broker, "writer");
    for (value, should_commit) in [("first", true), ("second", false), ("third", true)] {
        assert_eq!((producer.produce(topic, value), producer.end_transaction(should_commit)), (0, 0));
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_corrupt_object_is_reported_and_never_skipped() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("tiered");
    let (mut broker, bucket) = start_with_three_objects(directory.path());
    let (path, key) = objects_below(&bucket).swap_remove(1);
    let good = std::fs::read(&path).unwrap();
    let flipped = |at: usize| [&good[..at], &[good[at] ^ 1], &good[at + 1..]].concat();
    for (bytes, expected_error) in [
        (None, "is missing"),
        (Some(good[..good.len() / 4].to_vec()), "has the wrong size"),
        (Some(flipped(7)), "is corrupt"),
        (Some(flipped(good.len() - 20)), "is corrupt"),
    ] {
        bytes.map_or_else(|| std::fs::remove_file(&path), |bytes| std::fs::write(&path, bytes)).unwrap();
        broker.kill();
        broker.restart();
        let mut connection = broker.connect();
        eventually("the fetch fails", TIMEOUT, || {
            let response = connection.fetch("t", 0, 2, 100).expect("a response");
            assert!(
                response.records.concat().is_empty() && response.error != ErrorCode::OffsetOutOfRange,
                "{response:?}"
            );
            response.error == ErrorCode::KafkaStorageError
        });
        let report = run_failing(&broker.address(), "store check --read --delete-orphans");
        assert!(
            report.contains("t-0: offsets 2 to 3: ") && report.contains(&format!("{key} {expected_error}")),
            "{report}"
        );
        assert!(
            command(&broker, "cluster health")
                .contains(&format!("object store file://{}: cannot read", bucket.display()))
        );
    }
    std::fs::write(&path, &good).unwrap();
    eventually("the records are read again", TIMEOUT, || {
        read_all(&mut broker.connect(), "t", 0).is_ok_and(|all| all.len() == 6)
    });

    // One object is an orphan, and the other is beyond the list.
    let extra = [format!("{:020}-{:020}-0-1", 2, 4), format!("{:020}-{:020}-999-1", 6, 8)]
        .map(|name| path.with_file_name(name));
    extra.iter().for_each(|path| std::fs::write(path, &good).unwrap());
    assert!(command(&broker, "store check --json").contains("\"orphans\": 1") && extra[0].exists());
    assert!(
        command(&broker, "store check --delete-orphans")
            .contains("1 objects up to offset 7 are beyond its list")
    );
    assert_eq!(extra.map(|path| path.exists()), [false, true]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_with_another_store_or_none_uploads_and_deletes_nothing() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("tiered");
    let (mut broker, bucket) = start_with_three_objects(directory.path());
    broker.stop_cleanly();
    let options = Options::default().data_dir(&broker.data_dir());
    assert!(
        std::fs::read_to_string(broker.data_dir().join("meta.properties"))
            .unwrap()
            .starts_with("version=3\n")
    );
    let mut storeless_broker = Broker::prepare("tiered", options.clone());
    storeless_broker.spawn();
    let (status, output) = storeless_broker.wait_for_failed_start(TIMEOUT);
    assert!(
        status.code() == Some(1) && output.contains("topic t has records in the object store"),
        "{output}"
    );

    let other = directory.path().join("other");
    let mut misconfigured = Broker::start_with("tiered", with_store(options, &other));
    misconfigured.connect().produce("t", 0, batch(&["kept"])).expect("a response");
    eventually("health says what is behind and why", TIMEOUT, || {
        let (status, health) = http::get(&misconfigured.admin_address(), "/health").expect("a response");
        status == 200
            && health.contains("identity object is not in the store")
            && health.contains("the oldest, in t-0,")
    });
    assert!(!other.exists() && list_offset(&mut misconfigured.connect(), "t", 0, -4) == (0, 6));
    assert!(run_failing(&misconfigured.address(), "store check").contains("has no identity object"));
    assert!(
        run_failing(&misconfigured.address(), &format!("cluster restore --from {}", bucket.display()))
            .contains(other.to_str().unwrap())
    );
    misconfigured.stop_cleanly();

    broker.restart();
    wait_until_remote(&mut broker.connect(), "t", 0);
    assert_eq!(read_all(&mut broker.connect(), "t", 0).expect("the records").len(), 7);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn uploads_and_reads_keep_to_their_rate_limits() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("tiered");
    let limits = ["copy", "fetch"].map(|kind| format!("remote.log.manager.{kind}.max.bytes.per.second"));
    let options = limits.iter().fold(Options::default(), |options, name| options.kafka(name, "2000000"));
    let broker = Broker::start_with("tiered", with_store(options, directory.path()));
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &TIERED_TOPIC_CONFIGS);
    // The last block passes before it is paid for, so 6 MB take at least 2.5 s.
    let (started_at, min_duration) = (Instant::now(), Duration::from_millis(2_400));
    (0..12).for_each(|_| drop(connection.produce("t", 0, batch(&[vec![7; 500_000]])).expect("a response")));
    wait_until_remote(&mut connection, "t", 0);
    let uploaded_at = Instant::now();
    let all = command(&broker, "consume t --from beginning --until-end");
    assert_eq!(all.lines().count(), 12);
    assert!(
        uploaded_at - started_at > min_duration && uploaded_at.elapsed() > min_duration,
        "{:?}, {:?}",
        uploaded_at - started_at,
        uploaded_at.elapsed()
    );
}

/// The fixture is a data directory with its store inside.
fn start_fixture_broker(data_dir: &Path, bucket: &Path) -> Broker {
    Broker::start_with(
        "stored-tiered",
        with_store(stored::options().kafka("offsets.topic.num.partitions", "2").data_dir(data_dir), bucket),
    )
}

#[test]
#[ignore = "regenerates the fixture; needed only for a new storage format"]
fn on_demand_writes_the_fixture() {
    let directory = paths::scratch("stored-tiered");
    let data_dir = directory.path().join("chronik-data");
    let broker = start_fixture_broker(&data_dir, &data_dir.join("bucket"));
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &TIERED_TOPIC_CONFIGS);
    create(&mut connection, "table", 1, &[("cleanup.policy", "compact")]);
    create(&mut connection, "deleted", 1, &TIERED_TOPIC_CONFIGS);
    chronik_tests::topics::delete(&mut connection, "deleted");
    write_transactions(&broker, "t");
    let mut keyed = chronik_wal::records::BatchBuilder::new();
    keyed.push(1, Some(b"key"), Some(b"value"));
    connection.produce("table", 0, keyed.build().unwrap()).expect("a response");
    command(&broker, "group reset readers --topic t --to 4");
    wait_until_remote(&mut connection, "t", 0);
    std::thread::sleep(Duration::from_secs(6));
    stored::save_fixture(FIXTURE_COMMITS[FIXTURE_COMMITS.len() - 1], broker);
}

#[test]
fn a_directory_and_a_store_of_an_earlier_version_are_read_and_restored() {
    let _machine = lock::machine_shared();
    FIXTURE_COMMITS.into_iter().for_each(read_and_restore);
}

fn read_and_restore(commit: &str) {
    let directory = paths::scratch("stored-tiered");
    let stored = stored::unpack(commit, directory.path());
    let bucket = stored.join("bucket");
    for data_dir in [&stored, &directory.path().join("new")] {
        let mut broker = start_fixture_broker(data_dir, &bucket);
        if *data_dir != stored {
            command(&broker, &format!("cluster restore --from {}", bucket.display()));
        }
        assert_eq!(command(&broker, "consume t --from beginning --until-end"), "first\nsecond\nthird\n");
        assert_eq!(fetch(&mut broker.connect(), "t", 2, 10_000), (6, true, vec![2]));
        assert_eq!(command(&broker, "consume table --from beginning --until-end"), "value\n");
        assert!(command(&broker, "group describe readers --json").contains("\"committed\": 4"));
        command(&broker, "store check --read");
        broker.stop_cleanly();
    }
}
