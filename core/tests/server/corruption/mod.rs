//! End-to-end corruption tests: the real binary on a real directory, accessed over TCP. They check that
//! corrupt data is never served or reconstructed by guessing (core/docs/safety.md, rules 3, 8 and 25), that
//! valid data is served, and that `log repair` brings the affected partitions back online.

mod rig;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rig::{Client, Server, expect_start_failure, repair, restart_until_wal_recycled};

const STORAGE_ERROR: i16 = 56;
const NONE: i16 = 0;

/// Flips one bit of `needle` in the file that contains it. Needles are record values, which are unique in the
/// data directory.
fn flip_bit(dir: &Path, extension: &str, needle: &str) -> PathBuf {
    for path in files_with_extension(dir, extension) {
        let mut bytes = std::fs::read(&path).unwrap();
        if let Some(position) = bytes.windows(needle.len()).position(|window| window == needle.as_bytes()) {
            bytes[position] ^= 1;
            std::fs::write(&path, bytes).unwrap();
            return path;
        }
    }
    panic!("no {extension} file under {} holds {needle}", dir.display());
}

fn any_file_contains(dir: &Path, extension: &str, needle: &str) -> bool {
    let contains_needle = |path: &PathBuf| {
        let bytes = std::fs::read(path).unwrap_or_default();
        bytes.windows(needle.len()).any(|window| window == needle.as_bytes())
    };
    files_with_extension(dir, extension).iter().any(contains_needle)
}

fn files_with_extension(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    // The directory may not exist yet: it is created by the first write-behind.
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with_extension(&path, extension));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push(path);
        }
    }
    found.sort();
    found
}

fn record_value(partition: i32, number: i64) -> String {
    format!("record-{number:05}-of-partition-{partition}")
}

/// Creates a temporary directory under the target directory. That is on a real disk, which the WAL needs for
/// O_DIRECT.
fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Creates two partitions with `count` records each, one record per batch.
fn create_and_fill_topic(client: &mut Client, count: i64) {
    client.create_topic("orders", 2, &[]);
    for number in 0..count {
        for partition in [0, 1] {
            assert_eq!(client.produce("orders", partition, &record_value(partition, number)), (NONE, number));
        }
    }
}

fn assert_serves(client: &mut Client, partition: i32, count: i64) {
    let values = client.read_all("orders", partition);
    let expected: Vec<String> = (0..count).map(|number| record_value(partition, number)).collect();
    assert_eq!(values, Ok(expected));
}

fn assert_offline(client: &mut Client, partition: i32) {
    assert_eq!(client.produce("orders", partition, "refused").0, STORAGE_ERROR);
    assert_eq!(client.fetch("orders", partition, 0, -1).error, STORAGE_ERROR);
    assert_eq!(client.end_offset("orders", partition).0, STORAGE_ERROR);
    assert_eq!(client.partitions("orders"), BTreeSet::from([0, 1]), "Metadata still lists the partition");
}

#[test]
fn a_flipped_bit_in_the_wal_takes_one_partition_offline_until_it_is_repaired() {
    let root = temp_dir();
    let dir = root.path().join("data");
    let server = Server::start(&dir);
    let epoch = {
        let mut client = server.client();
        create_and_fill_topic(&mut client, 20);
        client.leader_epoch("orders", 0)
    };
    server.kill();
    // The node was killed before a checkpoint, so recovery depends on the WAL. Remove the partition's files,
    // so that the WAL has the only copy.
    flip_bit(&dir, "wal", &record_value(0, 12));
    std::fs::remove_dir_all(dir.join("data/orders-0")).ok();

    let server = Server::start(&dir);
    let mut client = server.client();
    assert_offline(&mut client, 0);
    assert_serves(&mut client, 1, 20);
    assert_eq!(client.produce("orders", 1, &record_value(1, 20)), (NONE, 20));
    assert!(server.log().contains("orders-0 is corrupt and stays offline"), "{}", server.log());
    let (code, _, error) = repair(&dir, &[]);
    assert!(code == 1 && error.contains("in use by another chronik-server"), "{error}");
    server.stop();

    let (code, report, _) = repair(&dir, &["--node-id", "1"]);
    assert_eq!(code, 1, "{report}");
    assert!(report.contains("orders-0") && !report.contains("orders-1"), "{report}");
    assert!(report.contains("offsets 0..12") && report.contains("12..20"), "{report}");
    let server = Server::start(&dir);
    assert_offline(&mut server.client(), 0);
    server.stop();

    let (code, report, error) = repair(&dir, &["--accept-loss"]);
    assert_eq!(code, 0, "{report}{error}");
    let (code, report, _) = repair(&dir, &[]);
    assert!(code == 0 && report.contains("No corruption"), "{report}");
    let server = Server::start(&dir);
    let mut client = server.client();
    assert_serves(&mut client, 0, 12);
    assert_serves(&mut client, 1, 21);
    assert!(client.leader_epoch("orders", 0) > epoch + 1);
    let fetched = client.fetch("orders", 0, 20, epoch);
    assert_eq!(
        (fetched.error, fetched.diverging_epoch),
        (NONE, Some((epoch, 12))),
        "KIP-320: the log was truncated"
    );
    assert_eq!(client.produce("orders", 0, &record_value(0, 12)), (NONE, 12));
    let fetched = client.fetch("orders", 0, 13, epoch);
    assert_eq!(
        fetched.diverging_epoch,
        Some((epoch, 12)),
        "the fetch must report divergence, because offset 12 holds a different record after the repair"
    );
    server.stop();
    let server = Server::start(&dir);
    assert_serves(&mut server.client(), 0, 13);
    server.stop();
}

#[test]
fn records_in_partition_files_survive_wal_corruption() {
    let root = temp_dir();
    let dir = root.path().join("data");
    let server = Server::start(&dir);
    create_and_fill_topic(&mut server.client(), 20);
    // With so little data, write-behind takes a while.
    let started_at = Instant::now();
    while !any_file_contains(&dir.join("data"), "log", &record_value(0, 19)) {
        assert!(started_at.elapsed() < Duration::from_secs(60), "write-behind never wrote the records");
        std::thread::sleep(Duration::from_millis(20));
    }
    server.stop();
    flip_bit(&dir, "wal", &record_value(0, 12));
    let server = Server::start(&dir);
    assert_offline(&mut server.client(), 0);
    server.stop();
    let (code, report, _) = repair(&dir, &["--accept-loss"]);
    assert!(code == 0 && report.contains("offsets 0..20") && report.contains("no known offsets"), "{report}");
    let server = Server::start(&dir);
    assert_serves(&mut server.client(), 0, 20);
    server.stop();
}

#[test]
fn torn_tail_after_a_kill_is_not_corruption() {
    let root = temp_dir();
    let dir = root.path().join("data");
    let server = Server::start(&dir);
    create_and_fill_topic(&mut server.client(), 30);
    server.kill();
    // Write garbage right after the last WAL write, where the next one would have been torn.
    let path = files_with_extension(&dir, "wal").into_iter().next().unwrap();
    let mut bytes = std::fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 4096 * 4096 + 4096;
    for (number, byte) in bytes[end..end + 10_000].iter_mut().enumerate() {
        *byte = (number * 7 + 13) as u8;
    }
    std::fs::write(&path, bytes).unwrap();
    let server = Server::start(&dir);
    for partition in [0, 1] {
        assert_serves(&mut server.client(), partition, 30);
    }
    assert!(!server.log().contains("ERROR"), "{}", server.log());
    server.stop();
    assert_eq!(repair(&dir, &[]).0, 0);
}

/// Creates a partition with several segments. All but the newest are sealed and covered by a checkpoint.
/// Returns the number of records.
fn create_sealed_segments(dir: &Path) -> i64 {
    let server = Server::start(dir);
    let mut client = server.client();
    client.create_topic("orders", 2, &[("segment.bytes", "1048576")]);
    let pad = "p".repeat(100_000);
    for number in 0..60 {
        assert_eq!(client.produce("orders", 0, &format!("{}{pad}", record_value(0, number))), (NONE, number));
    }
    assert_eq!(client.produce("orders", 1, &record_value(1, 0)), (NONE, 0));
    server.stop();
    restart_until_wal_recycled(dir);
    60
}

#[test]
fn a_flipped_bit_in_a_sealed_segment_is_never_served() {
    let root = temp_dir();
    let dir = root.path().join("data");
    let count = create_sealed_segments(&dir);
    flip_bit(&dir.join("data/orders-0"), "log", &record_value(0, 15));
    let server = Server::start(&dir);
    let mut client = server.client();
    for number in 0..count {
        let fetched = client.fetch("orders", 0, number, -1);
        if number == 15 {
            assert_eq!((fetched.error, fetched.values.len()), (STORAGE_ERROR, 0));
            continue;
        }
        assert_eq!(fetched.error, NONE, "offset {number}");
        assert!(fetched.values[0].starts_with(&record_value(0, number)), "offset {number}");
        if number < 15 {
            assert!(fetched.values.len() as i64 <= 15 - number);
        }
    }
    assert_eq!(client.produce("orders", 0, "goes on"), (NONE, count));
    server.stop();

    let (code, report, _) = repair(&dir, &[]);
    assert!(code == 1 && report.contains("offsets 0..15") && report.contains("15..61"), "{report}");
    let (code, report, error) = repair(&dir, &["--accept-loss"]);
    assert_eq!(code, 0, "{report}{error}");
    let server = Server::start(&dir);
    let mut client = server.client();
    let values = client.read_all("orders", 0).unwrap();
    assert_eq!(values.len(), 15);
    assert!(values[14].starts_with(&record_value(0, 14)));
    assert_eq!(client.produce("orders", 0, "after the repair"), (NONE, 15));
    server.stop();
    assert_eq!(repair(&dir, &[]).0, 0);
}

#[test]
fn a_missing_segment_takes_the_partition_offline_and_stays_so_until_repaired() {
    let root = temp_dir();
    let dir = root.path().join("data");
    create_sealed_segments(&dir);
    let logs = files_with_extension(&dir.join("data/orders-0"), "log");
    assert!(logs.len() > 3, "{logs:?}");
    std::fs::remove_file(&logs[1]).unwrap();
    // Restart many times, with checkpoints in between. No restart may delete the remaining files as
    // leftovers.
    restart_until_wal_recycled(&dir);
    let server = Server::start(&dir);
    let mut client = server.client();
    assert_offline(&mut client, 0);
    assert_eq!(client.produce("orders", 1, &record_value(1, 1)), (NONE, 1));
    server.stop();
    assert_eq!(
        files_with_extension(&dir.join("data/orders-0"), "log").len(),
        logs.len() - 1,
        "nothing was removed"
    );
    let (code, report, error) = repair(&dir, &["--accept-loss"]);
    assert_eq!(code, 0, "{report}{error}");
    let first_lost: i64 = logs[1].file_stem().unwrap().to_str().unwrap().parse().unwrap();
    assert!(report.contains(&format!("offsets 0..{first_lost}")), "{report}");
    let server = Server::start(&dir);
    assert_eq!(server.client().read_all("orders", 0).unwrap().len() as i64, first_lost);
    assert_eq!(server.client().produce("orders", 0, "again"), (NONE, first_lost));
    server.stop();
}

#[test]
fn corrupt_metadata_log_prevents_startup_until_repaired() {
    let root = temp_dir();
    let dir = root.path().join("data");
    let server = Server::start(&dir);
    create_and_fill_topic(&mut server.client(), 3);
    server.client().create_topic("later", 1, &[]);
    server.kill();
    std::fs::remove_dir_all(dir.join("data")).ok();
    flip_bit(&dir, "wal", "\"later\"");
    let error = expect_start_failure(&dir, &[]);
    assert!(error.contains("the metadata log: it is corrupt") && error.contains("log repair"), "{error}");
    let (code, report, _) = repair(&dir, &[]);
    assert!(code == 1 && report.contains("__cluster_metadata-0"), "{report}");
    assert_eq!(repair(&dir, &["--accept-loss"]).0, 0);
    let server = Server::start(&dir);
    let mut client = server.client();
    assert_serves(&mut client, 0, 3);
    assert!(client.partitions("later").is_empty());
    client.create_topic("later", 1, &[]);
    server.stop();
}

#[test]
fn start_on_a_foreign_data_directory_fails_with_one_line() {
    let root = temp_dir();
    let dir = root.path().join("data");
    let server = Server::start(&dir);
    let error = expect_start_failure(&dir, &[]);
    assert!(error.contains("in use by another chronik-server"), "{error}");
    server.stop();
    let error = expect_start_failure(&dir, &["--node-id", "2"]);
    assert!(error.contains("belongs to node 1, this is node 2"), "{error}");
    let (code, _, error) = repair(&dir, &["--node-id", "2"]);
    assert!(code == 1 && error.contains("belongs to node 1, this is node 2"), "{error}");
    let (code, _, error) = repair(&dir.join("data"), &[]);
    assert!(code == 1 && error.contains("is not a data directory"), "{error}");

    let properties = dir.join("meta.properties");
    let original = std::fs::read_to_string(&properties).unwrap();
    std::fs::write(&properties, original.replace("shards=1", "shards=3")).unwrap();
    let error = expect_start_failure(&dir, &[]);
    assert!(error.contains("meta.properties is corrupt: the checksum does not match"), "{error}");
    std::fs::write(&properties, original.replace("version=1", "version=99")).unwrap();
    let error = expect_start_failure(&dir, &[]);
    assert!(error.contains("has version 99, but this program supports only versions up to 3"), "{error}");
    std::fs::write(&properties, original).unwrap();
    Server::start(&dir).stop();
}
