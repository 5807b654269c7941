//! Tests restarts and failures of a cluster under load: a rolling restart by SIGTERM, leader kills, kill -9
//! of all three nodes, a replaced disk, a full disk and a flipped byte. Each test checks the recorded history
//! of sends and reads. No acknowledged record may be lost, and no manual repair may be needed.
//!
//! `CHRONIK_LEADER_KILLS=20` kills the leader that many times and measures the gap between acknowledgements
//! after each kill.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::history::Outcome;
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::topics::create_replicated;
use chronik_tests::workload::{self, Load, Report, longest_gap};
use chronik_tests::{env_number, lock, report};

const TOPIC: &str = "restarts";
const PARTITIONS: i32 = 6;
/// Time within which records must be acknowledged again after any fault of one node.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// Time within which records must be acknowledged again after all three nodes were killed at once.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(40);
/// Length of the period after each kill that is searched for the longest gap between acknowledgements.
const GAP_WINDOW: Duration = Duration::from_secs(8);
/// Number of acknowledged records that counts as progress. It is larger than the number of records that can
/// be in flight.
const PROGRESS_RECORDS: u64 = 50;

fn start(name: &str, options: Options) -> (Cluster, Load) {
    let cluster = Cluster::start_with(name, options);
    create_replicated(&mut cluster.connect(1), TOPIC, PARTITIONS, &[]);
    let load = start_load(&cluster);
    (cluster, load)
}

fn start_load(cluster: &Cluster) -> Load {
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), TOPIC, PARTITIONS));
    load.wait_progress("before the first fault", 100, RECOVERY_TIMEOUT);
    load.wait_group_stable(RECOVERY_TIMEOUT);
    load
}

fn finish(cluster: &Cluster, load: Load) -> Report {
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    load.finish(&addresses)
}

fn format_durations_ms(times: &mut [Duration]) -> String {
    times.sort_unstable();
    let listed: Vec<String> = times.iter().map(|time| time.as_millis().to_string()).collect();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    format!("median {} ms of {}", median.as_millis(), listed.join(", "))
}

/// Stops each node with SIGTERM and restarts it while producers, readers and a consumer group are running. No
/// client may get an error.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn rolling_restart_causes_no_client_errors() {
    let _machine = lock::machine_exclusive();
    let (mut cluster, load) = start("rolling", Options::default());
    let began = load.now();
    for id in cluster.ids() {
        let stop_time = cluster.stop(id);
        load.wait_progress("with one node stopped", PROGRESS_RECORDS, PROGRESS_TIMEOUT);
        let restart_time = cluster.restart(id);
        cluster.wait_healthy(FORMATION_TIMEOUT);
        report(&format!("node {id}: stopped in {stop_time:?}, responded {restart_time:?} after its restart"));
    }
    let ended = load.now();
    let load_report = finish(&cluster, load);
    report(&format_latencies(&load_report, began, ended));
    load_report.assert_clean(500);
}

/// Formats the latencies of the records sent between `from` and `until`.
fn format_latencies(load_report: &Report, from: Duration, until: Duration) -> String {
    let sends = load_report.history.sends.iter().filter(|send| (from..until).contains(&send.invoked_at));
    let acknowledged = sends.filter(|send| matches!(send.outcome, Outcome::Acknowledged(_)));
    let mut times: Vec<Duration> = acknowledged.map(|send| send.completed_at - send.invoked_at).collect();
    times.sort_unstable();
    let percentile = |quantile: f64| {
        // Truncation rounds the index down.
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, clippy::cast_precision_loss)]
        let index = (times.len() as f64 * quantile) as usize;
        times.get(index).copied().unwrap_or_default()
    };
    format!(
        "{} records: p50 {:?}, p99 {:?}, p99.9 {:?}, max {:?}",
        times.len(),
        percentile(0.5),
        percentile(0.99),
        percentile(0.999),
        times.last()
    )
}

/// Repeatedly kills the leader with kill -9, checks that producing resumes, and prints each outage. The
/// consumer group, whose coordinator is among the killed nodes, must lose no offset commit.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn produce_resumes_when_the_leader_is_killed() {
    let _machine = lock::machine_exclusive();
    let kills: usize = env_number("CHRONIK_LEADER_KILLS").unwrap_or(3);
    let (mut cluster, load) = start("leader-kills", Options::default());
    let mut killed_at = Vec::new();
    for _ in 0..kills {
        let leader = cluster.leader(TOPIC, 0);
        killed_at.push(load.now());
        cluster.kill(leader);
        load.wait_progress("the leader was killed", PROGRESS_RECORDS, PROGRESS_TIMEOUT);
        std::thread::sleep(Duration::from_secs(1));
        cluster.restart(leader);
        cluster.wait_healthy(FORMATION_TIMEOUT);
    }
    let load_report = finish(&cluster, load);
    let topic_partition = (TOPIC.to_string(), 0);
    let mut gaps: Vec<Duration> = killed_at
        .iter()
        .map(|at| longest_gap(&load_report.history, &topic_partition, *at, *at + GAP_WINDOW).length)
        .collect();
    report(&format!("acknowledgement gap after a leader kill: {}", format_durations_ms(&mut gaps)));
    load_report.assert_clean(500);
}

/// Kills all three nodes at once with kill -9, twice. They must recover by themselves with every acknowledged
/// record.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn cluster_recovers_all_records_after_all_nodes_are_killed() {
    let _machine = lock::machine_exclusive();
    let (mut cluster, load) = start("all-killed", Options::default());
    for _ in 0..2 {
        for id in cluster.ids() {
            cluster.kill(id);
        }
        for id in cluster.ids() {
            cluster.spawn(id);
        }
        let formation_time = cluster.wait_formed(FORMATION_TIMEOUT);
        let progress = load.wait_progress("all were killed", PROGRESS_RECORDS, RECOVERY_TIMEOUT);
        report(&format!(
            "the cluster formed {formation_time:?} after the restart, and acknowledged records {progress:?} later"
        ));
    }
    finish(&cluster, load).assert_clean(300);
}

/// A node whose disk was replaced rejoins under the same id and receives all data again. The cluster must not
/// be reported healthy before that. The other two nodes are then killed one after the other, and the rejoined
/// node must serve the data.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_wiped_node_rejoins_and_catches_up() {
    let _machine = lock::machine_exclusive();
    let (mut cluster, load) = start("wiped", Options::default());
    cluster.kill(3);
    load.wait_progress("with one node down", PROGRESS_RECORDS, PROGRESS_TIMEOUT);
    cluster.wipe(3);
    cluster.spawn(3);
    let catch_up_time = cluster.wait_healthy(FORMATION_TIMEOUT);
    report(&format!("the cluster was healthy {catch_up_time:?} after the empty node was started"));
    for id in [1, 2] {
        cluster.kill(id);
        load.wait_progress("with the wiped node in the majority", PROGRESS_RECORDS, PROGRESS_TIMEOUT);
        cluster.restart(id);
        cluster.wait_healthy(FORMATION_TIMEOUT);
    }
    finish(&cluster, load).assert_clean(500);
}

/// A node with a full disk does not block the other nodes, loses nothing, and catches up by itself when space
/// is freed.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn full_disk_of_one_node_does_not_stop_the_others() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(1024) else { return };
    let options = Options::default().shards(&[1, 1, 1]).data_dir(3, &disk.path().join("data"));
    let cluster = Cluster::start_with("full-disk-of-one", options);
    create_replicated(&mut cluster.connect(1), TOPIC, PARTITIONS, &[]);
    let mut options = workload::Options::standard(&cluster.bootstrap(), TOPIC, PARTITIONS);
    // Use large records, so that the full node soon exhausts its preallocated space.
    (options.value_bytes, options.records_per_second) = (20_000, 150);
    let mut cluster = cluster;
    let load = Load::start(&options);
    load.wait_progress("before the disk is full", 100, PROGRESS_TIMEOUT);
    let filler = disk.fill(512);
    for _ in 0..8 {
        load.wait_progress("one disk is full", 4 * PROGRESS_RECORDS, PROGRESS_TIMEOUT);
    }
    std::fs::remove_file(filler).expect("the filler can be deleted");
    cluster.wait_in_sync(TOPIC, FORMATION_TIMEOUT);
    finish(&cluster, load).assert_clean(1000);
}

/// Flips a byte in the WAL of a stopped node. The node must report the corruption, serve none of the corrupt
/// data, and be repaired from its peers.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_flipped_byte_is_repaired_from_the_peers() {
    let _machine = lock::machine_exclusive();
    let (mut cluster, load) = start("flipped", Options::default());
    load.wait_progress("before the WAL is corrupted", 500, PROGRESS_TIMEOUT);
    cluster.kill(2);
    let corrupt = corrupt_wal_segments(&cluster.data_dir(2));
    report(&format!("corrupted {corrupt:?}"));
    for text in ["damage", "corrupt", "checksum"] {
        cluster.allow_in_log(text);
    }
    cluster.spawn(2);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    for id in [1, 3] {
        cluster.kill(id);
        load.wait_progress("with the repaired node in the majority", PROGRESS_RECORDS, PROGRESS_TIMEOUT);
        cluster.restart(id);
        cluster.wait_healthy(FORMATION_TIMEOUT);
    }
    finish(&cluster, load).assert_clean(500);
}

/// Flips one byte in the middle of the written data in each of a node's WALs.
fn corrupt_wal_segments(data: &Path) -> Vec<PathBuf> {
    let mut corrupt = Vec::new();
    for shard in std::fs::read_dir(data.join("wal")).expect("the write-ahead logs") {
        let shard = shard.expect("a readable entry").path();
        if !shard.is_dir() {
            continue;
        }
        for segment in std::fs::read_dir(shard).expect("segments") {
            let path = segment.expect("a readable entry").path();
            let mut bytes = std::fs::read(&path).expect("a segment can be read");
            // The load's records end in dots, so a run of dots is inside a batch.
            let Some(at) = bytes.windows(64).position(|window| window == [b'.'; 64]) else { continue };
            bytes[at + 8] ^= 1;
            std::fs::write(&path, bytes).expect("a segment can be written");
            corrupt.push(path);
        }
    }
    assert!(!corrupt.is_empty(), "the WALs in {} contain no record of the load", data.display());
    corrupt
}
