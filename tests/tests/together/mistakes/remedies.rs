//! What the nodes say about a mistake, and the remedies for one that cannot be undone.

use std::process::Command;

use chronik_tests::broker::{Broker, server_binary};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::lock;
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::process::eventually;
use chronik_tests::program::run;
use chronik_tests::records::{batch, read_all};
use chronik_tests::store::{TIMEOUT, files_below};
use chronik_tests::topics::{create, create_replicated, delete_records};
use chronik_tests::transactions::{TransactionalProducer, committed_offset};

use super::site::{Fixture, RECORDS};
use super::table::{Fault, copy, remove};
use crate::tiered_restore::run_failing;

fn repair(fixture: &Fixture, id: i32) -> String {
    run(
        "log repair",
        Command::new(server_binary())
            .args(["log", "repair", "--accept-loss", "--data-dir"])
            .arg(fixture.cluster.data_dir(id)),
    )
}

fn has_stray_files(cluster: &Cluster, id: i32) -> bool {
    files_below(&cluster.data_dir(id)).iter().any(|path| path.to_str().unwrap().contains("-stray/"))
}

/// Starts the nodes, which must all exit with a last line that has each of `parts`.
fn assert_startup_fails(fixture: &mut Fixture, parts: &[&str]) {
    fixture.spawn();
    eventually("the nodes exit", FORMATION_TIMEOUT, || fixture.running().is_empty());
    let log = fixture.cluster.log(1);
    assert!(parts.iter().all(|part| log.lines().last().unwrap().contains(part)), "{log}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_single_node_names_the_file_and_the_remedy_and_repairs_a_lost_wal() {
    let _machine = lock::machine_shared();
    let mut fixture = Fixture::new(1);
    for (target, fault, remedy) in [
        ("data/t-0/oldest.log", Fault::Unreadable, "chown"),
        ("data/t-0/oldest.raft", Fault::NewerFormat, "use the build that wrote the file"),
        ("meta.properties", Fault::Missing, "put the file back"),
        ("wal/1", Fault::Empty, "Put the right files back"),
    ] {
        fixture.reset();
        let path = fixture.path(1, target);
        fault.apply(&path, &path, &path, 0);
        assert_startup_fails(&mut fixture, &[path.to_str().unwrap(), remedy]);
    }
    // Earlier releases wrote no marks, so only the partitions' files reveal the loss.
    for (target, is_older) in [("wal/1", false), ("wal/1", true), ("wal/0", false), ("wal", false)] {
        fixture.reset();
        fixture.spawn();
        eventually("the files have all records", TIMEOUT, || {
            fixture.offsets_on_disk("log").len() as i64 == 2 * RECORDS
        });
        fixture.stop();
        ["wal-marks", target].iter().for_each(|target| remove(&fixture.path(1, target)));
        if is_older {
            copy(&fixture.saved_dir("older", 1).join("wal/1"), &fixture.path(1, "wal/1"));
        }
        assert_startup_fails(&mut fixture, &[target, "is missing, incomplete or older"]);
        assert!(repair(&fixture, 1).contains("offsets 0..14"));
        fixture.spawn();
        fixture.assert_all_served();
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn replicas_are_rebuilt_only_from_a_leader_and_lost_oldest_segments_are_repaired() {
    let _machine = lock::machine_shared();
    let mut fixture = Fixture::new(3);
    // The other replicas elect a leader, but it cannot read its oldest record, so the old files must stay.
    remove(&fixture.path(1, "data/t-0/oldest.raft"));
    let oldest = [2, 3].map(|id| fixture.path(id, "data/t-0/oldest.log"));
    oldest.iter().for_each(|path| Fault::FlippedBit.apply(path, path, path, 50));
    fixture.spawn();
    fixture.cluster.wait("the files are set aside", FORMATION_TIMEOUT, |cluster| has_stray_files(cluster, 1));
    std::thread::sleep(super::OBSERVATION_TIME);
    fixture.kill();
    assert!(fixture.offsets_on_disk("log").contains(&(0, 0)) && has_stray_files(&fixture.cluster, 1));
    (2..).zip(&oldest).for_each(|(id, path)| {
        copy(&super::resolve(&fixture.saved_dir("original", id), "data/t-0/oldest.log"), path)
    });
    fixture.spawn();
    fixture.cluster.wait("the files are removed", FORMATION_TIMEOUT, |cluster| !has_stray_files(cluster, 1));
    fixture.assert_all_served();

    fixture.reset();
    let mut start = 0;
    for id in 1..=3 {
        ["log", "raft", "sidx"]
            .iter()
            .for_each(|part| remove(&fixture.path(id, &format!("data/t-0/oldest.{part}"))));
        start = fixture
            .path(id, "data/t-0/oldest.log")
            .file_stem()
            .unwrap()
            .to_str()
            .unwrap()
            .parse::<i64>()
            .unwrap()
            .max(start);
    }
    fixture.spawn();
    assert_eq!(fixture.wait_served(super::OBSERVATION_TIME)[0], None);
    fixture.kill();
    (1..=3).for_each(|id| assert!(repair(&fixture, id).contains("t-0")));
    fixture.cluster.start_all();
    eventually("the rest is served", FORMATION_TIMEOUT, || {
        fixture.served_end_offset(0, start) == Some(RECORDS)
    });
    assert_eq!(fixture.cluster.produce("t", 0, &["new"]).1, RECORDS);
    fixture.cluster.wait_in_sync("t", FORMATION_TIMEOUT);

    // The repaired majority lacks the oldest records, so the files of the third replica are their last copy.
    fixture.reset();
    for id in [1, 2] {
        remove(&fixture.path(id, "data/t-0/oldest.log"));
        assert!(repair(&fixture, id).contains("only if no other replica has"));
    }
    remove(&fixture.path(3, "data/t-0/partition.metadata"));
    fixture.spawn();
    fixture.cluster.wait("the replica is rebuilt", FORMATION_TIMEOUT, |cluster| {
        cluster.log(3).contains("because the other replicas lack the offsets below")
    });
    assert!(fixture.offsets_on_disk("log").contains(&(0, 0)) && has_stray_files(&fixture.cluster, 3));
    let leader = fixture.cluster.leader("t", 0);
    delete_records(&mut fixture.cluster.connect(leader), "t", RECORDS - 1);
    fixture.cluster.wait("the files are removed", FORMATION_TIMEOUT, |cluster| !has_stray_files(cluster, 3));
}

#[test]
fn a_node_does_not_start_without_the_write_cache_that_it_was_using() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("cache", chronik_tests::broker::Options::default().shards(1));
    create(&mut broker.connect(), "t", 1, &[("write.caching", "true")]);
    let (cache, saved) = (broker.data_dir().join("wal/0/write-cache"), broker.data_dir().join("saved"));
    let mut count = 0;
    eventually("the cache is in use", TIMEOUT, || {
        let was_used = cache.with_extension("used").exists();
        count = broker.connect().produce("t", 0, batch(&["record"])).unwrap().base_offset + 1;
        was_used
    });
    broker.kill();
    copy(&cache, &saved);
    for fault in [Fault::Truncated, Fault::Empty, Fault::Missing] {
        fault.apply(&cache, &cache, &cache, 0);
        broker.spawn();
        let (_, output) = broker.wait_for_failed_start(TIMEOUT);
        assert!(output.contains("write-cache is missing or truncated"), "{output}");
    }
    copy(&saved, &cache);
    broker.restart();
    assert_eq!(read_all(&mut broker.connect(), "t", 0).unwrap().len() as i64, count);
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_replica_is_rebuilt_on_a_disk_that_cannot_hold_it_twice() {
    let _machine = lock::machine_shared();
    let Some(disk) = LoopDisk::mount(500) else { return };
    let mut options = Options::default()
        .without_leader_rebalance()
        .shards(&[1, 1, 1])
        .data_dir(1, &disk.path().join("data"));
    options.settings.push("disk_reserve = \"32MiB\"".to_owned());
    let mut cluster = Cluster::start_with("rebuild", options);
    cluster.allow_in_log("corrupt");
    create_replicated(&mut cluster.connect(1), "t", 1, &[]);
    (0..130).for_each(|_| drop(cluster.produce("t", 0, &[&"x".repeat(900_000)])));
    let segment = cluster.data_dir(1).join("data/t-0/00000000000000000000.log");
    eventually("node 1 has the records", TIMEOUT, || {
        segment.metadata().is_ok_and(|file| file.len() > 117_000_000)
    });
    cluster.stop(1);
    remove(&segment.with_extension("raft"));
    let _ = disk.fill(60 << 10);
    cluster.spawn(1);
    cluster.wait("the replica is rebuilt", 2 * TIMEOUT, |cluster| {
        segment.with_extension("raft").exists() && !has_stray_files(cluster, 1)
    });
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    cluster.run_command("cluster move-leader t 0 1");
    assert_eq!(read_all(&mut cluster.connect(1), "t", 0).unwrap().len(), 130);
}

#[test]
fn no_admin_operation_loses_the_state_of_an_internal_topic() {
    let _machine = lock::machine_shared();
    let broker = Broker::start("internal");
    let mut connection = broker.connect();
    create(&mut connection, "t", 1, &[]);
    create(&mut connection, "__share_group_state", 50, &[]);
    chronik_tests::transactions::find_coordinator(
        &mut connection,
        chronik_tests::transactions::GROUP_KEY_TYPE,
        "group",
    );
    let mut producer = TransactionalProducer::start(&broker, "writer");
    eventually("the offset is committed", TIMEOUT, || producer.commit_offset("group", "t", 7) == 0);
    assert_eq!(producer.end_transaction(true), 0);
    for topic in ["__consumer_offsets", "__transaction_state", "__share_group_state"] {
        for line in
            ["alter TOPIC --partitions 64", "delete TOPIC", "alter TOPIC --config cleanup.policy=delete"]
        {
            let output = run_failing(&broker.address(), &format!("topic {}", line.replace("TOPIC", topic)));
            assert!(output.contains("internal topic"), "{output}");
        }
        assert_ne!(chronik_tests::topics::try_delete_records(&mut connection, topic, -1).0, 0);
    }
    eventually("the group has its offset", TIMEOUT, || {
        committed_offset(&mut connection, "group", "t", true) == (0, 7)
    });
}
