//! Replicas that `log repair` has shortened are refilled, and nothing takes their missing records for deleted.

use super::*;

/// Starts a cluster in which `log repair` has cost nodes 1 and 2 the first record, and node 3, which has it, is down.
fn start_repaired(name: &str) -> Cluster {
    let mut cluster = start(name);
    fill_segments(&mut cluster, &[1, 2, 3]);
    repair_nodes_1_and_2(&mut cluster);
    cluster
}

fn repair_nodes_1_and_2(cluster: &mut Cluster) {
    (1..=3).for_each(|node| _ = cluster.stop(node));
    for node in [1, 2] {
        fs::remove_file(oldest_segment(cluster, node)).unwrap();
        repair_log(cluster, node);
        cluster.spawn(node);
    }
    (1..=2).for_each(|node| _ = cluster.wait_responding(node, FORMATION_TIMEOUT));
    wait_for_problem(cluster, "lack their oldest records");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn repaired_replicas_are_refilled_before_the_intact_one_is_drained() {
    let _machine = lock::machine_shared();
    let mut cluster = start_repaired("refill");
    cluster.wait("a fetch succeeds", FORMATION_TIMEOUT, |cluster| {
        [1, 2].into_iter().any(|node| {
            let fetched = cluster.connect(node).fetch("t", 0, 4, 0).unwrap();
            assert!(fetched.log_start_offset < 0, "a mirror would delete the first record");
            fetched.error == ErrorCode::None
        })
    });
    cluster.restart(3);
    cluster.run_command("cluster drain 3 --timeout 60");
    cluster.wait_healthy(FORMATION_TIMEOUT);
    for node in cluster.replicas("t", 0) {
        cluster.run_command(&format!("cluster move-leader t 0 {node}"));
        assert_eq!(cluster.readable("t"), 5, "node {node} leads");
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_intact_replica_refills_the_others_although_its_disk_is_full() {
    let _machine = lock::machine_shared();
    let mut cluster = start("refill-from-full");
    fill_segments(&mut cluster, &[1, 2, 3]);
    repair_nodes_1_and_2(&mut cluster);
    // The node reports its disk before it meets the other replicas.
    [1, 2].into_iter().for_each(|node| _ = cluster.stop(node));
    restart_with_full_disk(&mut cluster, 3);
    [1, 2].into_iter().for_each(|node| _ = cluster.restart(node));
    cluster.run_command("cluster drain 3 --timeout 60");
    assert_eq!(cluster.readable("t"), 5);
    cluster.fill("t", 0, 1, 100);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_partition_with_two_replicas_has_a_leader_while_one_is_refilled() {
    let _machine = lock::machine_shared();
    let options = Options::five_nodes().kafka("follower.replication.throttled.rate", "1000");
    let mut cluster = Cluster::start_with("refill-of-two", options);
    fill_segments(&mut cluster, &[1, 2]);
    cluster.run_command("topic alter t --config follower.replication.throttled.replicas=*");
    cluster.stop(2);
    fs::remove_file(oldest_segment(&cluster, 2)).unwrap();
    repair_log(&cluster, 2);
    cluster.restart(2);
    cluster.wait("the new replica has its first segment", FORMATION_TIMEOUT, |cluster| {
        oldest_segment(cluster, 2).exists()
    });
    assert_eq!(cluster.readable("t"), 5);
    assert_eq!(cluster.leader("t", 0), 1);
    cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
    cluster.wait_healthy(FORMATION_TIMEOUT);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_cancelled_move_first_repairs_the_only_replica_from_what_it_has_copied() {
    let _machine = lock::machine_shared();
    for (offset, is_copied, is_target_down) in [(0, true, false), (0, true, true), (3, false, false)] {
        let options = Options::five_nodes().kafka("follower.replication.throttled.rate", "1000");
        let mut cluster =
            Cluster::start_with("cancelled-copy", options.kafka("log.scrub.bytes.per.second", "0"));
        ["reading a segment failed", "cannot be repaired"]
            .into_iter()
            .for_each(|error| cluster.allow_in_log(error));
        fill_segments(&mut cluster, &[1]);
        cluster.run_command("topic alter t --config follower.replication.throttled.replicas=*");
        cluster.reassign("t", &[2]);
        cluster.wait("the first record is copied", FORMATION_TIMEOUT, |cluster| {
            fs::metadata(oldest_segment(cluster, 2)).is_ok_and(|file| file.len() > 600_000)
        });
        let path = cluster.data_dir(1).join(format!("data/t-0/{offset:020}.log"));
        fs::File::options().write(true).open(&path).unwrap().write_all_at(b"y", 300_000).unwrap();
        if is_target_down {
            cluster.stop(2);
        }
        cluster.reassign("t", &[1]);
        if is_target_down {
            wait_for_problem(&mut cluster, "cannot be repaired");
            // The leader repeats its check every second.
            std::thread::sleep(std::time::Duration::from_secs(4));
            cluster.restart(2);
        }
        cluster.wait("the move is cancelled", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [1]);
        assert_eq!(fs::read(&path).unwrap()[300_000] == b'x', is_copied);
    }
}

/// Starts a cluster in which node 2 has copied at least `count` of the five records that only node 1 has.
fn start_slow_move(name: &str, count: u64, prepare: impl Fn(&mut Cluster)) -> Cluster {
    let options = Options::five_nodes().kafka("follower.replication.throttled.rate", "200000");
    let mut cluster = Cluster::start_with(name, options.kafka("log.scrub.bytes.per.second", "0"));
    ["reading a segment failed", "cannot be repaired", "its data directory is empty"]
        .into_iter()
        .for_each(|message| cluster.allow_in_log(message));
    prepare(&mut cluster);
    cluster.run_command("topic alter t --config follower.replication.throttled.replicas=*");
    cluster.reassign("t", &[2]);
    cluster.wait("the first records are copied", FORMATION_TIMEOUT, |cluster| {
        let files = fs::read_dir(cluster.data_dir(2).join("data/t-0")).into_iter().flatten().flatten();
        let logs = files.filter(|file| file.path().extension().is_some_and(|one| one == "log"));
        logs.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>() > count * 600_000
    });
    cluster
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_target_of_a_cancelled_move_refills_a_source_that_was_repaired() {
    let _machine = lock::machine_shared();
    for is_target_down in [false, true] {
        let mut cluster = start_slow_move("fuller-learner", 1, |cluster| fill_segments(cluster, &[1]));
        cluster.stop(1);
        cluster.stop(2);
        fs::remove_file(oldest_segment(&cluster, 1)).unwrap();
        repair_log(&cluster, 1);
        cluster.reassign("t", &[1]);
        cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
        if is_target_down {
            cluster.restart(1);
            wait_for_problem(&mut cluster, "lack their oldest records");
            cluster.restart(2);
        } else {
            [2, 1].into_iter().for_each(|node| _ = cluster.restart(node));
        }
        cluster.wait("the move is cancelled", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [1]);
        assert_eq!(cluster.readable("t"), 5);
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_empty_directory_waits_while_the_target_of_a_move_may_have_the_only_intact_segment() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_move("late-learner", 1, |cluster| fill_segments(cluster, &[1]));
    cluster.stop(2);
    corrupt_oldest_segment(&cluster, 1);
    _ = cluster.try_command("topic scrub t");
    wait_for_problem(&mut cluster, "cannot be repaired");
    let unmounted = cluster.directory().join("disk2");
    fs::rename(cluster.data_dir(2), &unmounted).unwrap();
    cluster.spawn(2);
    wait_for_problem(&mut cluster, "waits with an empty data directory");
    cluster.stop(2);
    cluster.wipe(2);
    fs::rename(&unmounted, cluster.data_dir(2)).unwrap();
    cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
    cluster.spawn(2);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_throttle_does_not_keep_the_target_of_a_move_from_repairing_a_compacted_source() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_move("compacted-source", 1, |cluster| {
        let configs =
            [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01"), SMALL_SEGMENTS[0]];
        cluster.create_on_nodes("t", &[&[1]], &configs);
        let path = cluster.directory().join("records.txt");
        // The last key is repeated, so a missing record shows how far compaction has come.
        let records = (0..43).map(|key: u32| format!("{}:{}\n", key.min(39), "x".repeat(600_000)));
        fs::write(&path, String::from_iter(records)).unwrap();
        cluster.run_command(&format!("produce t --key-separator : --file {}", path.display()));
        cluster.wait("the source is compacted", FORMATION_TIMEOUT, |cluster| cluster.readable("t") < 43);
        // The target must close its only segment before it can compact.
        cluster.run_command("topic alter t --reset segment.bytes");
    });
    corrupt_oldest_segment(&cluster, 1);
    cluster.reassign("t", &[1]);
    cluster.wait("the move is cancelled", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [1]);
    assert!(cluster.readable("t") >= 40);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_new_replica_does_not_bring_back_records_whose_deletion_a_repair_has_discarded() {
    let _machine = lock::machine_shared();
    let mut cluster = start("discarded-deletion");
    cluster.create_on_nodes("t", &[&[1]], &[]);
    (0..5).for_each(|_| cluster.fill("t", 0, 1, 100_000));
    delete_records(&mut cluster.connect(1), "t", 2);
    cluster.wait("the records are in the file", FORMATION_TIMEOUT, |cluster| {
        fs::metadata(oldest_segment(cluster, 1)).is_ok_and(|file| file.len() > 500_000)
    });
    // Until the segment is synced, a start restores it from the WAL.
    eventually("the last record is given up", FORMATION_TIMEOUT, || {
        cluster.stop(1);
        let file = fs::File::options().write(true).open(oldest_segment(&cluster, 1)).unwrap();
        file.write_all_at(b"\x01", 450_000).unwrap();
        repair_log(&cluster, 1);
        cluster.restart(1);
        cluster.readable("t") == 2
    });
    cluster.reassign("t", &[2]);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [2]);
    assert_eq!(cluster.readable("t"), 2);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_earlier_files_of_a_replica_stay_if_its_refill_is_given_up() {
    let _machine = lock::machine_shared();
    let options = Options::five_nodes().kafka("follower.replication.throttled.rate", "1000");
    let mut cluster = Cluster::start_with("refill-given-up", options);
    fill_segments(&mut cluster, &[1, 2]);
    cluster.run_command("topic alter t --config follower.replication.throttled.replicas=*");
    cluster.stop(2);
    fs::remove_file(oldest_segment(&cluster, 2)).unwrap();
    repair_log(&cluster, 2);
    cluster.restart(2);
    cluster.wait("the new replica has its first segment", FORMATION_TIMEOUT, |cluster| {
        oldest_segment(cluster, 2).exists()
    });
    cluster.reassign("t", &[1]);
    cluster.wait("the files are left to the operator", FORMATION_TIMEOUT, |cluster| {
        cluster.log(2).contains("its successor was removed")
    });
    let entries = fs::read_dir(cluster.data_dir(2).join("data")).unwrap().flatten();
    assert!(entries.into_iter().any(|entry| entry.path().join(format!("{:020}.log", 4)).exists()));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_dies_before_a_refill_can_be_drained() {
    let _machine = lock::machine_shared();
    let mut cluster = start_repaired("refill-and-drain");
    cluster.kill(2);
    cluster.restart(3);
    cluster.run_command("cluster drain 2 --timeout 60");
    cluster.run_command("cluster remove 2");
    cluster.run_command("cluster health --wait --timeout 60");
    cluster.run_command("cluster move-leader t 0 1");
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn replicas_that_have_agreed_on_their_log_start_do_not_wait_for_each_other_again() {
    let _machine = lock::machine_shared();
    let mut cluster = start_repaired("agreed-start");
    fs::remove_file(oldest_segment(&cluster, 3)).unwrap();
    repair_log(&cluster, 3);
    cluster.restart(3);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 4);
    cluster.produce("t", 0, &["last"]);
    [3, 2, 1].into_iter().for_each(|node| _ = cluster.stop(node));
    [1, 2].into_iter().for_each(|node| cluster.spawn(node));
    [1, 2].into_iter().for_each(|node| _ = cluster.wait_responding(node, FORMATION_TIMEOUT));
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_empty_directory_waits_while_its_disk_may_have_the_only_intact_segment() {
    let _machine = lock::machine_shared();
    for is_disk_lost in [false, true] {
        let mut cluster = start("only-intact-segment");
        ["reading a segment failed", "its data directory is empty", "cannot be repaired"]
            .into_iter()
            .for_each(|message| cluster.allow_in_log(message));
        fill_segments(&mut cluster, &[1, 2, 3]);
        (1..=3).for_each(|node| _ = cluster.stop(node));
        for node in [1, 2] {
            let path = cluster.data_dir(node).join(format!("data/t-0/{:020}.log", 2));
            fs::File::options().write(true).open(path).unwrap().write_all_at(b"y", 300_000).unwrap();
            cluster.spawn(node);
        }
        cluster.wait("both replicas know of the corruption", FORMATION_TIMEOUT, |cluster| {
            _ = cluster.try_command("topic scrub t");
            [1, 2].into_iter().all(|node| cluster.log(node).contains("reading a segment failed"))
        });
        let unmounted = cluster.directory().join("disk3");
        fs::rename(cluster.data_dir(3), &unmounted).unwrap();
        cluster.spawn(3);
        wait_for_problem(&mut cluster, "waits with an empty data directory");
        if is_disk_lost {
            cluster.wait("the copy of node 3 is given up", FORMATION_TIMEOUT, |cluster| {
                let command = "cluster recover-partitions --dead-nodes 3 --accept-loss";
                cluster.try_command(command).1.contains("in a corrupt segment")
            });
            cluster.wait("node 3 has joined", FORMATION_TIMEOUT, |cluster| {
                cluster.log(3).matches(" ready").count() > 1
            });
            delete_on_leader(&mut cluster, 3);
        } else {
            cluster.stop(3);
            cluster.wipe(3);
            fs::rename(&unmounted, cluster.data_dir(3)).unwrap();
            cluster.spawn(3);
        }
        cluster.wait_healthy(FORMATION_TIMEOUT);
        assert_eq!(cluster.readable("t"), if is_disk_lost { 2 } else { 5 });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_object_store_does_not_hide_that_replicas_were_repaired() {
    let _machine = lock::machine_shared();
    let tiered = ("remote.storage.enable", "true");
    for (config, later) in [
        (("cleanup.policy", "compact"), None),
        (tiered, None),
        (("cleanup.policy", "compact"), Some("cleanup.policy=delete")),
    ] {
        let (bucket, mut options) = (paths::scratch("repaired-bucket"), Options::five_nodes());
        options.settings.push(format!("store.url = {:?}", bucket.path()));
        options.settings.extend(later.map(|_| "store.upload_interval_ms = 300".to_owned()));
        let mut cluster = Cluster::start_with("repaired-with-a-store", options);
        cluster.create_on_nodes("t", &[&[1, 2, 3]], &[config, SMALL_SEGMENTS[0]]);
        let path = cluster.directory().join("record.txt");
        for key in 0..5 {
            fs::write(&path, format!("{key}:{}\n", "x".repeat(600_000))).unwrap();
            cluster.run_command(&format!("produce t --key-separator : --file {}", path.display()));
        }
        if let Some(change) = later {
            cluster.wait("an object is uploaded", FORMATION_TIMEOUT, |_| {
                !objects_below(bucket.path()).is_empty()
            });
            let entries = cluster.data_dir(1).join(format!("data/t-0/{:020}.raft", 4));
            let length = || fs::metadata(&entries).map_or(0, |file| file.len());
            cluster.wait("the last segment exists", FORMATION_TIMEOUT, |_| length() > 0);
            let before = length();
            cluster.run_command(&format!("topic alter t --config {change}"));
            cluster.wait("an entry has cleared the object list", FORMATION_TIMEOUT, |_| length() > before);
        }
        repair_nodes_1_and_2(&mut cluster);
        cluster.restart(3);
        cluster.run_command("cluster drain 3 --timeout 60");
        cluster.wait_healthy(FORMATION_TIMEOUT);
        assert_eq!(cluster.readable("t"), 5, "{config:?}");
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_end_of_tiering_under_a_repaired_leader_keeps_the_intact_replicas_records() {
    let _machine = lock::machine_shared();
    let (bucket, mut options) = (paths::scratch("untiered-bucket"), Options::five_nodes());
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("repaired-and-untiered", options);
    fill_segments(&mut cluster, &[1, 2, 3]);
    cluster.run_command("topic alter t --config remote.storage.enable=true");
    cluster.wait("the records are uploaded", FORMATION_TIMEOUT, |_| {
        objects_below(bucket.path()).iter().any(|(_, key)| key.next.0 == 5)
    });
    cluster.fill("t", 0, 1, 10);
    (1..=3).for_each(|node| _ = cluster.stop(node));
    for node in [1, 2] {
        fs::remove_file(oldest_segment(&cluster, node)).unwrap();
        repair_log(&cluster, node);
    }
    (1..=3).for_each(|node| cluster.spawn(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.run_command("cluster move-leader t 0 1");
    cluster.run_command(
        "topic alter t --config remote.storage.enable=false --config remote.log.delete.on.disable=true",
    );
    cluster.wait("the repaired replicas are refilled", FORMATION_TIMEOUT, |cluster| {
        [1, 2].into_iter().all(|node| oldest_segment(cluster, node).exists())
    });
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 6);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_share_group_waits_for_the_records_that_a_repaired_leader_lacks() {
    let _machine = lock::machine_shared();
    let options =
        Options::five_nodes().with_short_group_intervals().kafka("offsets.topic.num.partitions", "1");
    let mut cluster = Cluster::start_with("repaired-share", options);
    fill_segments(&mut cluster, &[1, 2, 3]);
    alter_group(&mut cluster.connect(1), "t", &[SHARE_RESET_EARLIEST]);
    init_share_group(&Vec::from_iter((1..=5).map(|node| cluster.address(node))), "t", "t", 1);
    repair_nodes_1_and_2(&mut cluster);
    let first_acquired = |cluster: &Cluster| {
        cluster.running_ids().into_iter().find_map(|node| {
            ShareTestMember::new(&cluster.address(node), "t", "one")
                .fetch_once(1)
                .first()
                .map(|range| range.0)
        })
    };
    (0..5).for_each(|_| assert_eq!(first_acquired(&cluster), None));
    cluster.restart(3);
    let mut offset = None;
    cluster.wait("a record is acquired", FORMATION_TIMEOUT, |cluster| {
        offset = first_acquired(cluster);
        offset.is_some()
    });
    assert_eq!(offset, Some(0));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn deleted_records_are_not_awaited_from_a_node_that_is_down() {
    let _machine = lock::machine_shared();
    let mut cluster = start("deleted-to-the-end");
    fill_segments(&mut cluster, &[1, 2, 3]);
    delete_on_leader(&mut cluster, 5);
    // The entry of that deletion is at the end of a segment, which the next record closes.
    cluster.produce("t", 0, &[&"x".repeat(600_000)]);
    cluster.wait("that segment is deleted", FORMATION_TIMEOUT, |cluster| {
        (1..=3).all(|node| !cluster.data_dir(node).join(format!("data/t-0/{:020}.log", 4)).exists())
    });
    cluster.produce("t", 0, &["last"]);
    [3, 2, 1].into_iter().for_each(|node| _ = cluster.stop(node));
    [1, 2].into_iter().for_each(|node| cluster.spawn(node));
    [1, 2].into_iter().for_each(|node| _ = cluster.wait_responding(node, FORMATION_TIMEOUT));
    assert_eq!(cluster.readable("t"), 2);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn repaired_replicas_stop_waiting_for_a_node_that_is_named_as_dead() {
    let _machine = lock::machine_shared();
    for is_replaced in [true, false] {
        let mut cluster = start_repaired("repaired-and-dead");
        cluster.allow_in_log("its data directory is empty");
        if is_replaced {
            cluster.wipe(3);
            cluster.spawn(3);
        } else {
            assert_eq!(cluster.try_command("cluster drain 3 --timeout 2").0, Some(1));
        }
        cluster.wait("the oldest records are given up", FORMATION_TIMEOUT, |cluster| {
            cluster
                .try_command("cluster recover-partitions --dead-nodes 3 --accept-loss")
                .1
                .contains("before offset 1")
        });
        if !is_replaced {
            ["drain", "remove"]
                .iter()
                .for_each(|action| _ = cluster.run_command(&format!("cluster {action} 3 --timeout 40")));
        }
        cluster.wait_healthy(FORMATION_TIMEOUT);
        assert_eq!(cluster.readable("t"), 4);
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn new_replicas_of_a_log_that_was_cut_before_its_last_move_can_elect_a_leader() {
    let _machine = lock::machine_shared();
    let mut cluster = start("cut-before-a-move");
    fill_segments(&mut cluster, &[1]);
    cluster.fill("t", 0, 50, 10);
    cluster.reassign("t", &[2]);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [2]);
    cluster.stop(2);
    let file =
        fs::File::options().write(true).open(cluster.data_dir(2).join(format!("data/t-0/{:020}.log", 2)));
    file.unwrap().write_all_at(b"y", 300_000).unwrap();
    repair_log(&cluster, 2);
    cluster.restart(2);
    assert_eq!(cluster.readable("t"), 2);
    cluster.reassign("t", &[2, 3, 4]);
    cluster.wait("the partition has three replicas", FORMATION_TIMEOUT, |cluster| {
        cluster.replicas("t", 0) == [2, 3, 4]
            && cluster
                .try_command("cluster status")
                .1
                .contains("0 offline, 0 under-replicated, 0 reassigning")
    });
    cluster.kill(2);
    assert_eq!(cluster.readable("t"), 2);
}
