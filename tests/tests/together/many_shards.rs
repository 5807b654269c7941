//! The work for a fetch or a compaction does not grow with the number of shards, and one shard can use all of a node's
//! limit. The tests compare counts, which do not depend on the machine's load.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_net::codec::{ErrorCode, FetchPartition, FetchRequest, FetchResponse};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, now_ms, read_from};
use chronik_tests::topics::{alter, alter_resource, create};
use chronik_tests::wire::Connection;
use chronik_tests::{bench_run, http, lock, paths};
use chronik_wal::batch::batches;
use chronik_wal::records::BatchBuilder;

const SHARDS: u16 = 16;
const PARTITIONS: i32 = 32;

fn start(name: &str, options: Options) -> Broker {
    Broker::start_with(name, options.shards(SHARDS).argument("--memory=2GiB"))
}

/// Creates `t`, with `count` batches of one record in each partition.
fn fill(broker: &Broker, count: usize, value_bytes: usize) {
    let mut connection = broker.connect();
    create(&mut connection, "t", PARTITIONS, &[]);
    for _ in 0..count {
        let send =
            |partition| connection.send_produce("t", partition, batch(&["x".repeat(value_bytes)])).unwrap();
        for header in Vec::from_iter((0..PARTITIONS).map(send)) {
            assert_eq!(connection.produce_response(&header).unwrap().error, ErrorCode::None);
        }
    }
}

/// Returns a request for partitions of `t`, each with its offset.
fn request(
    offsets: impl IntoIterator<Item = (i32, i64)>,
    partition_bytes: i32,
    max_bytes: i32,
) -> FetchRequest {
    let from = |(partition, offset)| FetchPartition::from_offset(partition, offset, partition_bytes);
    let partitions = offsets.into_iter().map(from).collect();
    FetchRequest { max_bytes, ..chronik_tests::wire::fetch_request("t", partitions, 0) }
}

fn from_start() -> impl DoubleEndedIterator<Item = (i32, i64)> {
    (0..PARTITIONS).map(|partition| (partition, 0))
}

/// Returns each partition of a response that has records, with their offsets.
fn served(response: &FetchResponse) -> Vec<(i32, Vec<i64>)> {
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let with_offsets = partitions.filter(|partition| !partition.records.is_empty()).map(|partition| {
        let infos = partition.records.iter().flat_map(|chunk| batches(chunk));
        (partition.partition, infos.map(|batch| batch.unwrap().0.base_offset.0).collect())
    });
    with_offsets.collect()
}

/// Runs a check while the records are in memory, and again when they are only in files.
fn in_memory_and_in_files(broker: &mut Broker, check: impl Fn(&Broker, &mut Connection)) {
    check(broker, &mut broker.connect());
    broker.stop_cleanly();
    broker.restart();
    let mut connection = broker.connect();
    for partition in 0..PARTITIONS {
        eventually("the partition has a leader", Duration::from_secs(60), || {
            connection.fetch("t", partition, 0, 0).unwrap().error == ErrorCode::None
        });
    }
    check(broker, &mut connection);
}

#[test]
fn a_session_reads_each_record_of_a_backlog_once_and_rotates_its_partitions() {
    let _machine = lock::machine_shared();
    let mut broker = start("shared-fetch-limit", Options::default());
    fill(&broker, 8, 10_000);
    in_memory_and_in_files(&mut broker, |broker, connection| {
        let counted = || http::metric(&broker.admin_address(), "chronik_record_bytes_out_total");
        let before = counted();
        let (mut next, mut turns) = (BTreeMap::from_iter(from_start()), Vec::new());
        let (mut changed, mut session_id) = (Vec::from_iter(from_start()), 0);
        for session_epoch in 0..PARTITIONS {
            let request =
                FetchRequest { session_id, session_epoch, ..request(changed.drain(..), 41_000, 82_000) };
            let response = connection.fetch_all(&request).unwrap();
            session_id = response.session_id;
            for (partition, offsets) in served(&response) {
                assert_eq!(offsets, Vec::from_iter(next[&partition]..next[&partition] + 4), "t-{partition}");
                next.insert(partition, next[&partition] + 4);
                changed.push((partition, next[&partition]));
                turns.push(partition);
            }
        }
        assert_eq!(turns, Vec::from_iter((0..PARTITIONS).chain(0..PARTITIONS)));
        let delivered = batch(&["x".repeat(10_000)]).len() * 8 * PARTITIONS as usize;
        assert_eq!(counted() - before, delivered as f64);
    });
}

#[test]
fn a_partition_whose_batch_does_not_fit_becomes_the_first_of_its_session() {
    let _machine = lock::machine_shared();
    let mut broker = start("batch-does-not-fit", Options::default());
    fill(&broker, 8, 10_000);
    in_memory_and_in_files(&mut broker, |_, connection| {
        // Each pair of limits leaves some partition a few bytes, but less than a batch.
        for (partition_bytes, max_bytes) in [(12_000, 25_000), (5_000, 12_000), (5_000, 1 << 20)] {
            for count in [3, 7] {
                let mut changed = Vec::from_iter(from_start().take(count));
                let (mut waiting, mut session_id) = (BTreeMap::from_iter(changed.clone()), 0);
                for session_epoch in 0..count as i32 {
                    let request = request(changed.drain(..), partition_bytes, max_bytes);
                    let response =
                        connection.fetch_all(&FetchRequest { session_id, session_epoch, ..request }).unwrap();
                    session_id = response.session_id;
                    for (partition, offsets) in served(&response) {
                        waiting.remove(&partition);
                        changed.push((partition, offsets[offsets.len() - 1] + 1));
                    }
                }
                assert!(waiting.is_empty(), "{partition_bytes} and {max_bytes} bytes starve {waiting:?}");
            }
        }
    });
}

#[test]
fn only_the_first_batch_of_a_response_exceeds_the_limits() {
    let _machine = lock::machine_shared();
    let mut broker = start("first-batch", Options::default());
    fill(&broker, 2, 10_000);
    in_memory_and_in_files(&mut broker, |_, connection| {
        for (partition_bytes, max_bytes) in [(1_000, 5_000), (20_000, 5_000), (1_000, 0), (15_000, 15_000)] {
            // The first partition of the request is at its end, and the second beyond it.
            let offsets = [(31, 2), (30, 9)].into_iter().chain(from_start().rev().skip(2));
            let response = connection.fetch_all(&request(offsets, partition_bytes, max_bytes)).unwrap();
            assert_eq!(served(&response), [(29, vec![0])], "{partition_bytes} and {max_bytes} bytes");
            let partitions = &response.topics[0].partitions;
            assert_eq!(partitions[1].error, ErrorCode::OffsetOutOfRange);
            assert!(
                partitions[2..].iter().all(|one| one.error == ErrorCode::None && one.high_watermark == 2)
            );
        }
    });
}

#[test]
fn deferred_reads_count_towards_the_minimum_size() {
    let _machine = lock::machine_shared();
    let mut broker = start("deferred-minimum", Options::default());
    fill(&broker, 1, 10_000);
    in_memory_and_in_files(&mut broker, |_, connection| {
        let mut fetch = |partitions: usize, max_wait_ms| {
            let request = request(from_start().take(partitions), 1 << 20, 100_000);
            let started = Instant::now();
            let response = connection.fetch_all(&FetchRequest { min_bytes: 45_000, max_wait_ms, ..request });
            (served(&response.unwrap()).len(), started.elapsed())
        };
        // The connection's timeout is shorter than this wait.
        assert_eq!(fetch(5, i32::MAX).0, 5);
        let (count, waited) = fetch(4, 500);
        assert!(count == 4 && waited >= Duration::from_millis(490), "{count} partitions after {waited:?}");
    });
}

#[test]
fn records_that_a_response_leaves_out_are_not_counted() {
    let _machine = lock::machine_shared();
    let broker = start("undelivered-records", Options::default());
    fill(&broker, 1, 10_000);
    let (mut connection, mut delivered) = (broker.connect(), 0);
    // The limits of the partitions fit the response, so each shard returns a batch, which exceeds them.
    for _ in 0..10 {
        delivered += served(&connection.fetch_all(&request(from_start(), 100, 25_000)).unwrap()).len();
    }
    assert_eq!(delivered, 20);
    // A counter cannot decrease, so the last excess is deducted from these.
    for _ in 0..10 {
        delivered += served(&connection.fetch_all(&request(from_start(), 20_000, 1 << 20)).unwrap()).len();
    }
    let counted = http::metric(&broker.admin_address(), "chronik_record_bytes_out_total");
    assert_eq!(counted, (delivered * batch(&["x".repeat(10_000)]).len()) as f64);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn consumers_of_five_nodes_get_every_record_in_small_responses_also_after_a_restart() {
    let _machine = lock::machine_shared();
    let options = cluster::Options::five_nodes().kafka("fetch.max.bytes", "30000");
    let mut cluster = Cluster::start_with("small-responses", options);
    let (bootstrap, directory) = (cluster.bootstrap(), paths::scratch("small-responses"));
    let run = |arguments: &str| {
        let arguments = format!("-t t -w 0s -d 120s -n 6000 --validate {arguments}");
        bench_run::wait_for_report(bench_run::start(&bootstrap, &arguments, &directory), &directory)
            .assert_success()
    };
    run("-m end-to-end -p 40 -r 3 -c 500 --key-pattern random --transaction-size 500");
    for node in cluster.ids() {
        cluster.stop(node);
        cluster.restart(node);
        cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    }
    for consumer in ["--consumer-group g", "--client native"] {
        assert_eq!(run(&format!("-m consume -c 1 {consumer}")).number("messages"), 6_000, "{consumer}");
    }
}

#[test]
fn one_shard_can_have_all_fetch_sessions() {
    let _machine = lock::machine_shared();
    let options = Options::default().kafka("max.incremental.fetch.session.cache.slots", "32");
    let broker = start("node-sessions", options);
    let mut connection = broker.connect();
    create(&mut connection, "t", PARTITIONS, &[]);
    let open = FetchRequest { session_epoch: 0, ..request(from_start(), 1_000, 1 << 20) };
    let has_session = Vec::from_iter((0..33).map(|_| connection.fetch_all(&open).unwrap().session_id != 0));
    assert_eq!(has_session, [[true; 32].as_slice(), &[false]].concat());
}

#[test]
fn a_round_of_compaction_gets_the_whole_key_table_and_follows_the_rate() {
    // The smallest table holds 39,000 keys.
    const KEYS: i32 = 60_000;
    const RATE: &str = "log.cleaner.io.max.bytes.per.second";
    const BROKER_RESOURCE: i8 = 4;
    let _machine = lock::machine_shared();
    let options = Options::default()
        .kafka("log.cleaner.backoff.ms", "100")
        .kafka(RATE, "1")
        .kafka("log.cleaner.dedupe.buffer.size", "4194304");
    let broker = start("whole-key-table", options);
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &[("segment.ms", "60000"), ("min.cleanable.dirty.ratio", "0.01")]);
    let mut produce = |keys: std::ops::Range<i32>, timestamp| {
        let mut builder = BatchBuilder::new();
        keys.for_each(|key| _ = builder.push(timestamp, Some(&key.to_be_bytes()), Some(b"v")));
        assert_eq!(connection.produce("t", 0, builder.build().unwrap()).unwrap().error, ErrorCode::None);
    };
    let old_ms = now_ms() - 3_600_000;
    (0..6).for_each(|part| produce(part % 3 * KEYS / 3..(part % 3 + 1) * KEYS / 3, old_ms));
    produce(KEYS..KEYS + 1, now_ms());
    alter(&mut connection, "t", &[("cleanup.policy", "compact")]);
    let rounds = || http::metric(&broker.admin_address(), "chronik_compactions_total");
    eventually("a round has begun", Duration::from_secs(120), || {
        http::metric(&broker.admin_address(), "chronik_compaction_bytes_total") > 0.0
    });
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(rounds(), 0.0, "the round waits for the rate");
    alter_resource(&mut connection, BROKER_RESOURCE, "", &[(RATE, "100000000")]);
    eventually("a round has ended", Duration::from_secs(120), || rounds() > 0.0);
    let first_offset = served(&connection.fetch_all(&request([(0, 0)], 1 << 20, 1 << 20)).unwrap())[0].1[0];
    assert_eq!(first_offset, i64::from(KEYS), "the older record of each key is removed");
    assert_eq!(read_from(&mut connection, "t", 0, first_offset).unwrap().len(), KEYS as usize + 1);
    assert_eq!(rounds(), 1.0);
}
