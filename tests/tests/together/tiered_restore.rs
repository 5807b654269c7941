//! Wipes all disks of three nodes, and restores the cluster from its store: twice, so that the second restore
//! needs the objects of two earlier clusters.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::process::eventually;
use chronik_tests::records::{now_ms, read_from};
use chronik_tests::store::{
    TIERED_TOPIC_CONFIGS, TIMEOUT, files_below, list_offset, objects_below, wait_until_remote,
};
use chronik_tests::topics::{alter, create_replicated, delete, delete_records};
use chronik_tests::{http, lock, paths, program};
use chronik_wal::disk::OsDisk;
use chronik_wal::identity::Identity;
use chronik_wal::records::BatchBuilder;
use chronik_wal::recovery::recover;
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::types::{NodeId, ShardId};
use serde_json::Value;
use tempfile::TempDir;

const COMPACTED: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("segment.ms", "200"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "0"),
];

/// Returns the options of three nodes that upload to `url` without delay.
pub(super) fn options(url: &str) -> Options {
    let mut options =
        Options::default().without_leader_rebalance().kafka("log.retention.check.interval.ms", "200");
    options.settings.extend([format!("store.url = {url:?}"), "store.upload_interval_ms = 300".to_owned()]);
    options.kafka("log.cleaner.backoff.ms", "100").kafka("offsets.topic.num.partitions", "3")
}

/// Runs a command that must fail, and returns all its output.
pub(super) fn run_failing(bootstrap: &str, arguments: &str) -> String {
    let output = Command::new(server_binary())
        .args(arguments.split(' '))
        .args(["-b", bootstrap])
        .output()
        .expect("it starts");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(1), "{arguments}: {text}");
    text
}

struct Fixture {
    cluster: Cluster,
    bucket: PathBuf,
    /// The records of each partition of `events`, by offset.
    events: [BTreeMap<i64, String>; 3],
}

impl Fixture {
    fn json(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.cluster.run_command(&format!("{arguments} --json"))).expect("JSON")
    }

    fn connect_to_leader(&mut self, topic: &str, partition: i32) -> chronik_tests::wire::Connection {
        let leader = self.cluster.leader(topic, partition);
        self.cluster.connect(leader)
    }

    /// Produces to every partition of `events`, in several objects, and waits until only the store has them.
    fn produce_events(&mut self, label: &str) {
        for round in 0..3 {
            for (partition, events) in (0..).zip(&mut self.events) {
                let values: Vec<String> = (0..5).map(|number| format!("{label}-{round}-{number}")).collect();
                let (_, base) = self.cluster.produce(
                    "events",
                    partition,
                    &values.iter().map(String::as_str).collect::<Vec<_>>(),
                );
                assert_eq!(base, events.last_key_value().map_or(0, |(offset, _)| offset + 1));
                events.extend((base..).zip(values));
            }
            (0..3).for_each(|partition| {
                wait_until_remote(&mut self.connect_to_leader("events", partition), "events", partition)
            });
        }
    }

    fn set_key(&mut self, key: &str, value: Option<&str>) {
        eventually("the record is acknowledged", TIMEOUT, || {
            let mut builder = BatchBuilder::new();
            builder.push(now_ms(), Some(key.as_bytes()), value.map(str::as_bytes));
            self.connect_to_leader("table", 0)
                .produce("table", 0, builder.build().unwrap())
                .is_ok_and(|response| response.error == ErrorCode::None)
        });
    }

    /// Returns the offset and the value of each key of `table` that is not deleted.
    fn table(&self) -> BTreeMap<String, (i64, String)> {
        let mut table = BTreeMap::new();
        for line in self.cluster.run_command("consume table --from beginning --until-end --json").lines() {
            let record: Value = serde_json::from_str(line).expect("JSON");
            let key = record["key"].as_str().expect("a key").to_owned();
            match record["value"].as_str() {
                Some(value) => {
                    table.insert(key, (record["offset"].as_i64().expect("an offset"), value.to_owned()))
                }
                None => table.remove(&key),
            };
        }
        table
    }

    fn check_events(&mut self) {
        for (partition, events) in (0..).zip(self.events.clone()) {
            let (mut leader, first) =
                (self.connect_to_leader("events", partition), *events.keys().next().expect("a record"));
            eventually("the log start is right", TIMEOUT, || {
                list_offset(&mut leader, "events", partition, -2) == (0, first)
            });
            let read = read_from(&mut leader, "events", partition, first).expect("all records can be read");
            let read =
                read.into_iter().map(|record| (record.offset, String::from_utf8(record.value).unwrap()));
            assert_eq!(read.collect::<BTreeMap<_, _>>(), events);
        }
    }

    /// Waits until the store has everything, kills all nodes, and starts new ones on empty disks.
    fn lose_all_disks(&mut self) {
        let mut stable_polls = 0;
        eventually("everything is uploaded", TIMEOUT, || {
            let lags = |id| {
                ["upload_lag_bytes", "backup_lag_seconds"].map(|name| {
                    http::metric(&self.cluster.admin_address(id), &format!("chronik_store_{name}"))
                })
            };
            stable_polls = if (1..=3).flat_map(lags).all(|lag| lag == 0.0) { stable_polls + 1 } else { 0 };
            // A change becomes visible as lag within a second.
            std::thread::sleep(std::time::Duration::from_millis(250));
            stable_polls > 5
        });
        (1..=3).for_each(|id| self.cluster.kill(id));
        (1..=3).for_each(|id| self.cluster.wipe(id));
        self.cluster.start_all();
    }

    fn cluster_directory(&self, report: &Value, key: &str) -> PathBuf {
        self.bucket.join(report[key].as_str().expect("a cluster id"))
    }
}

fn contents(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    files_below(directory)
        .into_iter()
        .map(|path| (path.clone(), std::fs::read(path).expect("a file")))
        .collect()
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restored_compacted_partition_starts_empty_whether_or_not_its_objects_still_exist() {
    [true, false].into_iter().for_each(lose_a_restored_partition);
}

/// Restores a cluster whose compacted topic `table` has one replica, and the key `old`.
fn restore_table() -> (Fixture, TempDir) {
    let directory = paths::scratch("restored-and-lost");
    let bucket = directory.path().join("bucket");
    let cluster = Cluster::start_with("restored-and-lost", options(bucket.to_str().unwrap()));
    let mut fixture = Fixture { cluster, bucket: bucket.clone(), events: Default::default() };
    fixture.cluster.create_on_nodes("table", &[&[3]], &COMPACTED);
    // A small record would stay in the WAL.
    fixture.set_key("old", Some(&"x".repeat(900_000)));
    eventually("the record is backed up", TIMEOUT, || !objects_below(&bucket).is_empty());
    fixture.lose_all_disks();
    fixture.cluster.run_command(&format!("cluster restore --from {}", bucket.display()));
    assert_eq!(fixture.table().len(), 1);
    (fixture, directory)
}

/// Waits until a checkpoint has passed that record, and returns the directory of its files. Until then, a start
/// restores them from the WAL.
fn wait_for_checkpoint(cluster: &Cluster, node: i32) -> PathBuf {
    let data_dir = cluster.data_dir(node);
    let files = data_dir.join("data/table-0");
    eventually("the record is in a file", TIMEOUT, || files.exists());
    let identity = Identity::load(&OsDisk, &data_dir, NodeId(node)).unwrap().unwrap();
    eventually("a checkpoint has passed the record", TIMEOUT, || {
        (0..identity.shards).any(|shard| {
            let config = WalConfig::new(identity.wal_root(&data_dir), identity.wal(ShardId(shard)));
            recover(&OsDisk, &config).is_ok_and(|wal| {
                wal.groups.values().any(|group| group.flushed.is_some_and(|point| point.position > 900_000))
            })
        })
    });
    files
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restored_compacted_partition_whose_log_is_empty_after_a_recovery_copies_its_objects_again() {
    let _machine = lock::machine_shared();
    let (mut fixture, _directory) = restore_table();
    let cluster = &mut fixture.cluster;
    let node = cluster.leader("table", 0);
    let files = wait_for_checkpoint(cluster, node);
    (1..=3).for_each(|id| _ = cluster.stop(id));
    std::fs::remove_dir_all(files).unwrap();
    for command in ["log repair --accept-loss", "cluster recover --unsafe --yes"] {
        let mut server = Command::new(server_binary());
        program::run(command, server.args(command.split(' ')).arg("--data-dir").arg(cluster.data_dir(node)));
    }
    cluster.restart(node);
    fixture.set_key("new", Some("value"));
    assert_eq!(Vec::from_iter(fixture.table().into_keys()), ["new", "old"]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restored_compacted_partition_continues_after_a_repair_without_its_objects() {
    let _machine = lock::machine_shared();
    let (mut fixture, _directory) = restore_table();
    let cluster = &mut fixture.cluster;
    cluster.allow_in_log("object");
    let node = cluster.leader("table", 0);
    let files = wait_for_checkpoint(cluster, node);
    cluster.stop(node);
    std::fs::remove_dir_all(files).unwrap();
    objects_below(&fixture.bucket).into_iter().for_each(|(path, _)| std::fs::remove_file(path).unwrap());
    let arguments = ["log", "repair", "--accept-loss", "--data-dir"];
    program::run("log repair", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(node)));
    cluster.restart(node);
    fixture.set_key("new", Some("value"));
    assert_eq!(Vec::from_iter(fixture.table().into_keys()), ["new"]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restored_partition_keeps_its_objects_when_its_wal_is_lost() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("restored-without-wal");
    let options = Options { shards: vec![4], ..options(bucket.path().to_str().unwrap()) };
    let mut cluster = Cluster::start_with("restored-without-wal", options);
    cluster.create_on_nodes("t", &[&[1]], &TIERED_TOPIC_CONFIGS);
    cluster.fill("t", 0, 5, 10);
    wait_until_remote(&mut cluster.connect(1), "t", 0);
    cluster.stop(1);
    cluster.wipe(1);
    cluster.start_all();
    cluster.run_command(&format!("cluster restore --from {}", bucket.path().display()));
    cluster.stop(1);
    (1..4)
        .for_each(|shard| std::fs::remove_dir_all(cluster.data_dir(1).join(format!("wal/{shard}"))).unwrap());
    let arguments = ["log", "repair", "--accept-loss", "--data-dir"];
    let report =
        program::run("log repair", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(1)));
    assert!(report.contains("t-0"), "{report}");
    cluster.restart(1);
    assert_eq!((cluster.produce("t", 0, &["new"]).1, cluster.readable("t")), (5, 6));
}

fn lose_a_restored_partition(are_objects_gone: bool) {
    let _machine = lock::machine_shared();
    let (mut fixture, _directory) = restore_table();
    let (cluster, bucket) = (&mut fixture.cluster, &fixture.bucket);
    cluster.allow_in_log("object store");
    if are_objects_gone {
        objects_below(bucket).into_iter().for_each(|(path, _)| std::fs::remove_file(path).unwrap());
    }
    let node = cluster.leader("table", 0);
    cluster.kill(node);
    if !are_objects_gone {
        // No node then knows the term of the last leader.
        let others = cluster.running_ids();
        others.iter().for_each(|id| cluster.kill(*id));
        others.iter().for_each(|id| cluster.spawn(*id));
        others.iter().for_each(|id| _ = cluster.wait_responding(*id, FORMATION_TIMEOUT));
    }
    let command = format!("cluster recover-partitions --dead-nodes {node} --accept-loss --discard-objects");
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(&command).1.contains("recovered 1")
    });
    fixture.set_key("new", Some("value"));
    assert_eq!(Vec::from_iter(fixture.table().into_keys()), ["new"]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_cluster_whose_disks_are_all_wiped_is_restored_from_the_store() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("tiered-restore");
    let bucket = directory.path().join("bucket");
    let with_acls = options(bucket.to_str().unwrap())
        .kafka("authorizer.class.name", chronik_core::config::broker::STANDARD_AUTHORIZER)
        .kafka("super.users", "User:ANONYMOUS")
        .kafka("store.restore.grace.ms", "0");
    let cluster = Cluster::start_with("tiered-restore", with_acls);
    let mut fixture = Fixture { cluster, bucket: bucket.clone(), events: Default::default() };
    let restore = format!("cluster restore --from {}", bucket.display());
    eventually("tiered storage is available", TIMEOUT, || {
        chronik_tests::topics::try_create_replicated(
            &mut fixture.cluster.connect(1),
            "events",
            3,
            3,
            &TIERED_TOPIC_CONFIGS,
        ) == 0
    });
    create_replicated(&mut fixture.cluster.connect(2), "table", 1, &COMPACTED);
    create_replicated(&mut fixture.cluster.connect(3), "local", 2, &[("retention.ms", "123456789")]);
    create_replicated(&mut fixture.cluster.connect(3), "deleted", 1, &TIERED_TOPIC_CONFIGS);
    fixture.cluster.produce("local", 0, &["only on disk"]);
    fixture.cluster.produce("deleted", 0, &["gone"]);
    fixture.produce_events("first");
    for number in 0..30 {
        fixture.set_key(&format!("key-{}", number % 7), Some(&format!("value-{number}")));
    }
    fixture.set_key("key-3", None);
    delete(&mut fixture.cluster.connect(1), "deleted");
    delete_records(&mut fixture.connect_to_leader("events", 0), "events", 7);
    fixture.events[0].retain(|offset, _| *offset >= 7);
    eventually("the deleted records are swept", TIMEOUT, || {
        objects_below(&bucket).iter().filter(|(_, key)| key.from.0 == 0 && key.next.0 == 5).count() == 2
    });
    fixture.cluster.run_command("group reset readers --topic events --to 9");
    fixture.cluster.run_command("group reset readers --topic local --to end");
    std::fs::write(directory.path().join("password"), "a long password").unwrap();
    fixture.cluster.run_command(&format!(
        "user add alice --password-file {}",
        directory.path().join("password").display()
    ));
    fixture.cluster.run_command("acl add --allow-principal User:alice --operation Read --topic events");
    crate::quotas::set_quota(&mut fixture.cluster.connect(1), Some("slow"), "producer_byte_rate", 1_000.0);
    let table = fixture.table();
    assert!(
        run_failing(&fixture.cluster.bootstrap(), &restore).contains("no metadata backup of another cluster")
    );

    fixture.lose_all_disks();
    create_replicated(&mut fixture.cluster.connect(1), "other", 1, &[]);
    assert!(
        run_failing(&fixture.cluster.bootstrap(), &restore).contains("not empty: it has the topic other")
    );
    delete(&mut fixture.cluster.connect(1), "other");
    let report = fixture.json(&format!("{restore} --take-over"));
    let kinds: Vec<_> = report["topics"]
        .as_array()
        .unwrap()
        .iter()
        .map(|topic| format!("{} {}", topic["topic"], topic["kind"]))
        .collect();
    assert_eq!(kinds, [r#""events" "tiered""#, r#""local" "not uploaded""#, r#""table" "compacted""#]);
    assert_eq!([&report["users"], &report["groups"], &report["offsets_lowered"]], [1, 1, 1]);
    fixture.check_events();
    assert_eq!(fixture.table(), table);
    assert!(fixture.cluster.run_command("user list").contains("alice"));
    assert!(fixture.cluster.run_command("acl list").contains("User:alice"));
    assert_eq!(http::metric(&fixture.cluster.admin_address(1), "chronik_quotas"), 1.0);
    assert!(fixture.cluster.run_command("topic describe local").contains("retention.ms=123456789"));
    assert_eq!(
        fixture.cluster.run_command("group describe readers --json").matches("\"committed\": 9").count(),
        3
    );
    assert!(run_failing(&fixture.cluster.bootstrap(), &restore).contains("already restored"));
    fixture.cluster.run_command("group reset readers --topic events --to 11");
    fixture.cluster.run_command(&format!("{restore} --take-over"));

    // The restored cluster works like any other, also after a crash and with a replaced node.
    fixture.produce_events("second");
    fixture.set_key("key-1", None);
    fixture.set_key("key-9", Some("new"));
    (1..=3).for_each(|id| fixture.cluster.kill(id));
    fixture.cluster.wipe(3);
    fixture.cluster.start_all();
    fixture.cluster.wait_healthy(FORMATION_TIMEOUT);
    fixture.cluster.run_command("cluster move-leader events 1 3");
    fixture.check_events();
    let (first_directory, table) = (fixture.cluster_directory(&report, "from_cluster_id"), fixture.table());
    let before = objects_below(&first_directory).len();
    delete_records(&mut fixture.connect_to_leader("events", 0), "events", 10);
    fixture.events[0].retain(|offset, _| *offset >= 10);
    eventually("retention deletes an object of the first cluster", TIMEOUT, || {
        objects_below(&first_directory).len() < before
    });
    fixture.cluster.run_command("store check --read");

    // A rehearsal changes nothing that the earlier clusters have stored.
    fixture.lose_all_disks();
    let second_directory = fixture.cluster_directory(&report, "cluster_id");
    let stored = [&first_directory, &second_directory].map(|directory| contents(directory));
    assert!(
        run_failing(
            &fixture.cluster.bootstrap(),
            &format!("cluster restore --from {}", first_directory.display())
        )
        .contains("was taken over")
    );
    fixture.cluster.run_command(&restore);
    fixture.check_events();
    assert_eq!((fixture.table(), table.len()), (table, 6));
    assert_eq!(
        fixture.cluster.run_command("group describe readers --json").matches("\"committed\": 11").count(),
        3
    );
    fixture.produce_events("third");
    fixture.cluster.run_command("store check --read --delete-orphans");
    alter(&mut fixture.cluster.connect(1), "events", &[("retention.ms", "1")]);
    delete(&mut fixture.cluster.connect(1), "table");
    let kept = objects_below(&first_directory).len() + objects_below(&second_directory).len();
    eventually("the copy's own objects are deleted", TIMEOUT, || objects_below(&bucket).len() == kept);
    assert!(stored == [&first_directory, &second_directory].map(|directory| contents(directory)));
    fixture.cluster.check_logs();
}
