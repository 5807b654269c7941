//! Tests `write.caching` on the real disk. `kill -9` of one node or of all nodes must lose no acknowledged
//! record.

use std::process::Command;
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{self, Broker, server_binary};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::documents::{Page, split_shell_words};
use chronik_tests::process::eventually;
use chronik_tests::program::{java_class, run};
use chronik_tests::records::{batch, read_all};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{alter, create, create_replicated};
use chronik_tests::workload::{self, Load};
use chronik_tests::{http, lock, paths, report, stored};

/// The first version with a write cache.
const FIXTURE_COMMIT: &str = "37fc59d";
const TOPIC: &str = "cached";
const WRITE_CACHING_CONFIG: [(&str, &str); 1] = [("write.caching", "true")];
const CACHE_ACKS_METRIC: &str = "chronik_write_cache_acks_total";
/// Number of records in the fixture.
const FIXTURE_RECORD_COUNT: i64 = 23;
const RESTORE_LOG_MESSAGE: &str = "restoring the write cache";

/// Maximum number of attempts to kill the broker at a moment when a batch is only in the write cache.
const KILLS_MAX: usize = 60;

#[test]
fn kills_of_one_node_and_of_all_under_load_lose_nothing() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("write-caching", Options::default().every_runtime());
    create_replicated(&mut cluster.connect(1), TOPIC, 3, &WRITE_CACHING_CONFIG);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), TOPIC, 3));
    load.wait_group_stable(FORMATION_TIMEOUT);
    for killed in [&[2][..], &[1, 2, 3], &[1, 2, 3]] {
        let early_acks =
            || (1..=3).map(|id| http::metric(&cluster.admin_address(id), CACHE_ACKS_METRIC)).sum::<f64>();
        let before = early_acks();
        eventually("batches are acknowledged before their sync", FORMATION_TIMEOUT, || {
            early_acks() > before + 10.0
        });
        // Pause the nodes first, so that they all stop at the same moment.
        killed.iter().for_each(|id| cluster.pause(*id));
        killed.iter().for_each(|id| cluster.kill(*id));
        killed.iter().for_each(|id| cluster.spawn(*id));
        cluster.wait_healthy(FORMATION_TIMEOUT);
        load.wait_progress("after a kill", 300, FORMATION_TIMEOUT);
    }
    let addresses = [1, 2, 3].map(|id| cluster.address(id));
    report(&format!("{:?}", load.finish(&addresses).assert_clean(900)));
}

/// Produces numbered records, starting at `next`, until the broker acknowledges some from the write cache,
/// before they are synced.
fn produce_until_acked_from_cache(broker: &Broker, next: &mut i64) {
    let mut connection = broker.connect();
    connection.ensure_topic(TOPIC);
    let mut produce = |next: &mut i64| {
        let response = connection.produce(TOPIC, 0, batch(&[&next.to_be_bytes()])).expect("a response");
        assert_eq!(
            (response.error, response.base_offset),
            (ErrorCode::None, *next),
            "no earlier record may be lost"
        );
        *next += 1;
    };
    eventually("a batch is acknowledged before its sync", FORMATION_TIMEOUT, || {
        produce(next);
        http::metric(&broker.admin_address(), CACHE_ACKS_METRIC) > 0.0
    });
    (0..20).for_each(|_| produce(next));
}

fn read_record_numbers(broker: &Broker) -> Vec<i64> {
    let records = read_all(&mut broker.connect(), TOPIC, 0).expect("the partition can be read");
    records.iter().map(|record| i64::from_be_bytes(record.value[..].try_into().expect("a number"))).collect()
}

#[test]
fn one_node_keeps_its_cache_through_kills_and_removes_it_at_a_clean_stop() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("write-caching-one", broker::Options::default().shards(1));
    create(&mut broker.connect(), TOPIC, 1, &WRITE_CACHING_CONFIG);
    let mut next = 0;
    for shards in [1, 2, 1, 1] {
        produce_until_acked_from_cache(&broker, &mut next);
        broker.kill();
        broker.restart_with_shards(shards);
    }
    assert_eq!(read_record_numbers(&broker), (0..next).collect::<Vec<_>>());
    let cache = broker.data_dir().join("wal/0/write-cache");
    eventually("the cache is created", Duration::from_secs(10), || cache.exists());
    broker.stop_cleanly();
    assert!(!cache.exists());
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn documented_commands_enable_write_caching() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let broker = Broker::start("write-caching-manual");
    let lines = Page::load("core/docs/durability.md").commands().concat();
    let [create_command, alter_command] = &lines[..] else {
        panic!("the page shows two commands: {lines:?}")
    };
    let arguments =
        |line: &str| split_shell_words(&line.replace("127.0.0.1:9092", &broker.address())).split_off(1);
    let is_caching_enabled = || {
        let describe = ["topic", "describe", "clicks", "-b", &broker.address()].map(str::to_owned);
        let described = run("topic describe", Command::new(server_binary()).args(describe));
        described.lines().any(|line| line.contains("write.caching") && line.contains("true"))
    };
    run(
        create_command,
        Command::new(server_binary()).args(arguments(create_command)).args(["-b", &broker.address()]),
    );
    assert!(is_caching_enabled());
    alter(&mut broker.connect(), "clicks", &[("write.caching", "false")]);
    assert!(!is_caching_enabled());
    run(alter_command, java_class("org.apache.kafka.tools.ConfigCommand").args(arguments(alter_command)));
    assert!(is_caching_enabled());
}

#[test]
fn stored_directory_with_batches_only_in_its_write_cache_opens_intact() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-cache");
    let cache = stored::unpack(FIXTURE_COMMIT, directory.path()).join("wal/0/write-cache");
    let dumped = run("log dump", Command::new(server_binary()).args(["log", "dump"]).arg(cache));
    assert!(dumped.contains(&format!(" offset {}, ", FIXTURE_RECORD_COUNT - 1)), "{dumped}");
    let broker = stored::start_broker(FIXTURE_COMMIT, directory.path());
    assert!(broker.log().contains(RESTORE_LOG_MESSAGE));
    assert_eq!(read_record_numbers(&broker), (0..FIXTURE_RECORD_COUNT).collect::<Vec<_>>());
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_a_directory_with_batches_only_in_its_write_cache() {
    for _ in 0..KILLS_MAX {
        let (broker, mut next) = (Broker::start_with("stored-cache", stored::options()), 0);
        create(&mut broker.connect(), TOPIC, 1, &WRITE_CACHING_CONFIG);
        produce_until_acked_from_cache(&broker, &mut next);
        stored::save_fixture(FIXTURE_COMMIT, broker);
        let directory = paths::scratch("stored-cache");
        if stored::start_broker(FIXTURE_COMMIT, directory.path()).log().contains(RESTORE_LOG_MESSAGE) {
            return report(&format!("{next} records"));
        }
    }
    panic!("every kill came after the WAL write");
}
