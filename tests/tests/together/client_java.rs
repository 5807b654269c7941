//! Runs Kafka's unmodified 4.4.0 Java clients and console tools against a real broker. The checks are in
//! `tests/clients/java`, with one class per scenario.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_tests::broker::Broker;
use chronik_tests::process::eventually;
use chronik_tests::program::{java, java_class, run, run_scenario};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::create;
use chronik_tests::{lock, records};

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn producer_and_consumer_round_trips() {
    run_scenario(Toolchain::Java, java, "roundtrip");
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn consumer_groups() {
    run_scenario(Toolchain::Java, java, "groups");
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn admin_client() {
    run_scenario(Toolchain::Java, java, "admin");
}

/// Runs a Kafka Streams word count, whose state is in a compacted topic.
#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn streams() {
    run_scenario(Toolchain::Java, java, "streams");
}

/// Runs kafka-topics, kafka-configs, the console producer and consumer, kafka-consumer-groups,
/// kafka-get-offsets, kafka-delete-records, kafka-log-dirs, both performance tests, the end-to-end latency
/// tool, kafka-cluster and kafka-broker-api-versions.
#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn console_tools() {
    run_scenario(Toolchain::Java, java, "tools");
}

/// `kafka-dump-log` must read our files without errors: the segments of a topic and of `__consumer_offsets`,
/// and their producer state snapshots.
#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn kafka_dump_log_reads_our_files() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("dump-log");
    // The groups scenario writes records from idempotent producers and commits offsets.
    run("groups", java().arg("groups").arg(broker.address()));
    broker.connect().ensure_topic("dumped");
    for n in 0..100 {
        let value = format!("value {n}");
        broker.connect().produce("dumped", 0, records::batch(&[value])).expect("a Produce response");
    }
    broker.wait_for_file("dumped", 0, b"value 99");
    broker.stop_cleanly();

    let dumped = dump(&[broker.first_segment("dumped", 0)], &["--deep-iteration", "--print-data-log"]);
    for n in [0, 50, 99] {
        assert!(dumped.contains(&format!("payload: value {n}")), "value {n} in\n{dumped}");
    }
    let data = broker.data_dir().join("data");
    let segments = all_files(&data, "java-group", ".log");
    assert!(!segments.is_empty(), "the idempotent producers' records are in files");
    dump(&segments, &["--deep-iteration"]);
    let offsets = all_files(&data, "__consumer_offsets-", ".log");
    assert!(!offsets.is_empty(), "commits are in a partition of __consumer_offsets");
    let commits = dump(&offsets, &["--offsets-decoder", "--print-data-log"]);
    assert!(commits.contains("java-group"), "the decoder finds the groups:\n{commits}");
}

/// `kafka-dump-log` must read the segments after the first, and the producer state snapshots of rolled
/// segments.
#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn kafka_dump_log_reads_rolled_segments_and_snapshots() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("dump-rolled");
    let mut connection = broker.connect();
    create(&mut connection, "rolled", 1, &[("segment.bytes", "1048576")]);
    let value = vec![b'v'; 100_000];
    let data = broker.data_dir().join("data");
    let snapshots = || all_files(&data, "rolled-0", ".snapshot");
    for n in 0..40 {
        let batch = records::idempotent_batch(4711, 0, n, &[&value]);
        let response = connection.produce("rolled", 0, batch).expect("a response");
        assert_eq!(response.error, chronik_net::codec::ErrorCode::None);
        // Ten batches fill a segment. Rolls that are written at the same high watermark would share a snapshot.
        eventually("the rolled segments have producer snapshots", Duration::from_secs(15), || {
            n < 10 || data.exists() && snapshots().len() >= n as usize / 10
        });
    }
    broker.stop_cleanly();
    let segments = all_files(&data, "rolled-0", ".log");
    assert!(segments.len() >= 3, "4 MB must fill at least three segments of 1 MiB: {segments:?}");
    dump(&segments, &["--deep-iteration"]);
    assert!(dump(&snapshots(), &[]).contains("producerId: 4711"), "the producer is in the snapshots");
}

/// Runs kafka-dump-log on `files` and asserts that it reports no problem.
pub(crate) fn dump(files: &[PathBuf], options: &[&str]) -> String {
    let names: Vec<String> = files.iter().map(|file| file.display().to_string()).collect();
    let mut command = java_class("org.apache.kafka.tools.DumpLogSegments");
    let output = run("kafka-dump-log", command.arg("--files").arg(names.join(",")).args(options));
    for error_text in ["isvalid: false", "Found invalid", "mismatch", "Exception", "Could not"] {
        assert!(!output.contains(error_text), "kafka-dump-log complains about {names:?}:\n{output}");
    }
    output
}

/// Returns the non-empty files that end in `suffix`, in the partition directories whose names start with
/// `prefix`.
pub(crate) fn all_files(data: &Path, prefix: &str, suffix: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(data).expect("the data directory can be read");
    let directories = entries.map(|entry| entry.expect("a readable entry").path());
    let wanted = directories.filter(|path| name(path).starts_with(prefix));
    let mut found: Vec<PathBuf> = wanted.flat_map(|directory| files(&directory, suffix)).collect();
    found.retain(|path| std::fs::metadata(path).is_ok_and(|metadata| metadata.len() > 0));
    found
}

fn files(directory: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries =
        std::fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("a readable entry").path()).collect();
    files.retain(|path| name(path).ends_with(suffix));
    files.sort();
    files
}

fn name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}
