//! A replica that a recovery has given up returns: it serves no client, and stays while it may be needed.

use super::recoveries::start_slow_refill;
use super::*;

/// That replica's log is longer, so on a compacted topic it lacks the values that lost records have replaced.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_was_given_up_repairs_the_recovered_copy_only_without_compaction() {
    [false, true].into_iter().for_each(return_given_up_replicas);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_was_given_up_repairs_a_copy_whose_oldest_records_have_been_deleted() {
    let _machine = lock::machine_shared();
    let mut cluster = start("given-up-after-retention");
    ["reading a segment failed", "cannot be repaired"]
        .into_iter()
        .for_each(|error| cluster.allow_in_log(error));
    fill_segments(&mut cluster, &[1, 4, 5]);
    delete_on_leader(&mut cluster, 1);
    cluster.wait("the segment is deleted", FORMATION_TIMEOUT, |cluster| !oldest_segment(cluster, 1).exists());
    [1, 4, 5].into_iter().for_each(|node| _ = cluster.stop(node));
    let path = cluster.data_dir(1).join(format!("data/t-0/{:020}.log", 1));
    fs::File::options().write(true).open(path).unwrap().write_all_at(b"y", 300_000).unwrap();
    cluster.restart(1);
    cluster.wait("the partition continues on the corrupt copy", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    [4, 5].into_iter().for_each(|node| _ = cluster.restart(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 4);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_was_given_up_supplies_no_batch_that_it_has_compacted() {
    let _machine = lock::machine_shared();
    let mut cluster = start("given-up-and-compacted");
    ["reading a segment failed", "cannot be repaired"]
        .into_iter()
        .for_each(|error| cluster.allow_in_log(error));
    cluster.create_on_nodes("t", &[&[1, 4, 5]], &SMALL_SEGMENTS);
    let path = cluster.directory().join("records.txt");
    let produce = |cluster: &Cluster, keys: &[&str]| {
        let records = keys.iter().map(|key| format!("{key}:{}\n", "x".repeat(600_000 / keys.len())));
        fs::write(&path, String::from_iter(records)).unwrap();
        cluster.run_command(&format!("produce t --key-separator : --file {}", path.display()));
    };
    [&["a", "b", "c", "d"][..], &["e"], &["f"], &["g"]].into_iter().for_each(|keys| produce(&cluster, keys));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        cluster.data_dir(1).join(format!("data/t-0/{:020}.log", 6)).exists()
    });
    cluster.stop(1);
    cluster
        .run_command("topic alter t --config cleanup.policy=compact --config min.cleanable.dirty.ratio=0.01");
    ["a", "h", "i", "j"].into_iter().for_each(|key| produce(&cluster, &[key]));
    cluster.wait("the first record is compacted away", FORMATION_TIMEOUT, |cluster| {
        let first_segment = |node| fs::read(oldest_segment(cluster, node)).unwrap_or_default();
        [4, 5].into_iter().all(|node| {
            first_segment(node)
                .get(..100_000)
                .is_some_and(|start| !start.windows(2).any(|key| key == b"\x02a"))
        })
    });
    cluster.run_command("topic alter t --config cleanup.policy=delete");
    [4, 5].into_iter().for_each(|node| _ = cluster.stop(node));
    let file = fs::File::options().write(true).open(oldest_segment(&cluster, 1)).unwrap();
    file.write_all_at(b"y", 1_000).unwrap();
    cluster.restart(1);
    cluster.wait("the partition continues on the corrupt copy", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    [4, 5].into_iter().for_each(|node| _ = cluster.restart(node));
    // The restart clears the failures of earlier attempts.
    cluster.stop(1);
    cluster.restart(1);
    wait_for_problem(&mut cluster, "cannot be repaired");
    assert_eq!(fs::read(oldest_segment(&cluster, 1)).unwrap()[1_000], b'y');
}

fn return_given_up_replicas(is_compacted: bool) {
    let _machine = lock::machine_shared();
    let mut cluster = start("given-up-source");
    ["reading a segment failed", "cannot be repaired"]
        .into_iter()
        .for_each(|error| cluster.allow_in_log(error));
    fill_segments(&mut cluster, &[1, 4, 5]);
    if is_compacted {
        cluster.run_command(
            "topic alter t --config cleanup.policy=compact --config min.compaction.lag.ms=3600000",
        );
        let path = cluster.directory().join("record.txt");
        fs::write(&path, format!("key:{}", "x".repeat(600_000))).unwrap();
        cluster.run_command(&format!("produce t --key-separator : --file {}", path.display()));
        cluster.wait("a segment has been written with compaction", FORMATION_TIMEOUT, |cluster| {
            cluster.data_dir(1).join(format!("data/t-0/{:020}.log", 5)).exists()
        });
    }
    [1, 4, 5].into_iter().for_each(|node| _ = cluster.stop(node));
    corrupt_oldest_segment(&cluster, 1);
    let corrupt = fs::read(oldest_segment(&cluster, 1)).unwrap();
    cluster.restart(1);
    cluster.wait("the partition continues on the corrupt copy", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    [4, 5].into_iter().for_each(|node| _ = cluster.restart(node));
    if !is_compacted {
        cluster.wait_healthy(FORMATION_TIMEOUT);
        return assert_eq!(cluster.readable("t"), 5);
    }
    // That does not change what the other replicas have removed.
    cluster.run_command("topic alter t --config cleanup.policy=delete");
    // The restart clears the failures of earlier attempts.
    cluster.stop(1);
    cluster.restart(1);
    wait_for_problem(&mut cluster, "cannot be repaired");
    assert!(fs::read(oldest_segment(&cluster, 1)).unwrap() == corrupt);
    cluster.stop(1);
    cluster.wait("the partition continues on a returned replica", FORMATION_TIMEOUT, |cluster| {
        let (_, output) = cluster.try_command("cluster recover-partitions --topic t --accept-loss");
        ["recovered 1", "ALL RECORDS SINCE THE EARLIER RECOVERY", "ALL OLDER VALUES"]
            .iter()
            .all(|part| output.contains(part))
    });
    assert_eq!(cluster.readable("t"), 6);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn replicas_that_were_given_up_stay_until_the_refill_is_complete() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_refill("returned-copies", &[1, 4, 5]);
    cluster.kill(1);
    cluster.restart(4);
    cluster.wait("node 4 is up", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("(5 up)")
    });
    let (code, output) = cluster.try_command("cluster remove 4");
    assert!(code == Some(1) && output.contains("the second copy"), "{output}");
    cluster.wait("the partition continues on the returned replica", FORMATION_TIMEOUT, |cluster| {
        let (_, output) = cluster.try_command("cluster recover-partitions --dead-nodes 1 --accept-loss");
        output.contains("recovered 1") && output.contains("ALL RECORDS SINCE THE EARLIER RECOVERY")
    });
    assert_eq!(cluster.readable("t"), 5);
    cluster.restart(5);
    cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
    cluster.wait("the copy that is no longer needed is deleted", FORMATION_TIMEOUT, |cluster| {
        !oldest_segment(cluster, 5).exists()
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_was_given_up_serves_no_client_although_it_is_the_only_voter() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_refill("returned-sole-voter", &[1, 4, 5]);
    cluster.kill(1);
    cluster.restart(4);
    cluster.wait("the partition continues on the returned replica", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 1 --accept-loss")
            .1
            .contains("recovered 1")
    });
    cluster.restart(1);
    cluster.wait("node 1 sends its consumers away", FORMATION_TIMEOUT, |cluster| {
        cluster
            .connect(1)
            .fetch("t", 0, 0, 0)
            .is_ok_and(|fetched| fetched.error == ErrorCode::NotLeaderOrFollower)
            && cluster.view(1).is_some_and(|view| view.topics["t"][&0].replicas.contains(&4))
    });
    assert!(oldest_segment(&cluster, 1).exists());
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_was_given_up_and_returns_corrupt_is_left_to_the_operator() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_refill("returned-corrupt", &[1, 4, 5]);
    ["is corrupt", "is not recycled"].into_iter().for_each(|message| cluster.allow_in_log(message));
    // After a crash, the WAL may still have the first segment.
    cluster.restart(4);
    cluster.stop(4);
    fs::remove_file(cluster.data_dir(4).join(format!("data/t-0/{:020}.log", 1))).unwrap();
    cluster.restart(4);
    cluster
        .wait("its files are set aside", FORMATION_TIMEOUT, |cluster| !oldest_segment(cluster, 4).exists());
    let mut entries = fs::read_dir(cluster.data_dir(4).join("data")).unwrap().flatten();
    assert!(entries.any(|entry| entry.path().join(format!("{:020}.log", 0)).exists()));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_replica_that_was_given_up_can_be_repaired_for_a_second_recovery() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_refill("returned-and-repaired", &[1, 4, 5]);
    cluster.restart(4);
    cluster.wait("node 4 knows of the refill", FORMATION_TIMEOUT, |cluster| {
        cluster.view(4).is_some_and(|view| !view.topics["t"][&0].replicas.contains(&4))
    });
    cluster.stop(4);
    cluster.kill(1);
    fs::remove_file(oldest_segment(&cluster, 4)).unwrap();
    repair_log(&cluster, 4);
    cluster.restart(4);
    cluster.wait("the repaired copy would be chosen", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster recover-partitions --dead-nodes 1 --dry-run").1.contains("offsets 1..5")
    });
}
