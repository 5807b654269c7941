//! `cluster recover-partitions` meets corrupt copies, paused nodes, a second loss, transactions and tiered storage.

use chronik_net::codec::ApiKey;
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::topics::str_bytes;
use chronik_tests::wire::produce_request;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ElectLeadersRequest,
    ElectLeadersResponse,
};

use super::*;

#[test]
fn a_recovered_copy_is_repaired_from_the_other_survivors() {
    let _machine = lock::machine_shared();
    let mut cluster = start("corrupt-survivor");
    cluster.allow_in_log("reading a segment failed");
    fill_segments(&mut cluster, &[1, 2, 4, 5]);
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.stop(1);
    corrupt_oldest_segment(&cluster, 1);
    cluster.restart(1);
    cluster.wait("the partition continues on the corrupt copy", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    [4, 5].into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait("it has its replicas again", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("0 offline, 0 under-replicated, 0 reassigning")
    });
    assert_eq!(cluster.readable("t"), 5);
}

/// That replica's log is longer, so on a compacted topic it lacks the values that lost records have replaced.
#[test]
fn a_replica_that_was_given_up_repairs_the_recovered_copy_only_without_compaction() {
    [false, true].into_iter().for_each(return_given_up_replicas);
}

#[test]
fn a_replica_that_was_given_up_repairs_a_copy_whose_oldest_records_have_been_deleted() {
    let _machine = lock::machine_shared();
    let mut cluster = start("given-up-after-retention");
    ["reading a segment failed", "cannot be repaired"]
        .into_iter()
        .for_each(|error| cluster.allow_in_log(error));
    fill_segments(&mut cluster, &[1, 4, 5]);
    let leader = cluster.leader("t", 0);
    delete_records(&mut cluster.connect(leader), "t", 1);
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
fn a_recovery_names_the_offset_from_which_a_former_leader_has_unacknowledged_records() {
    let _machine = lock::machine_shared();
    let mut options = Options::five_nodes();
    // The leader must still lead when the record arrives.
    options.settings.push("election_timeout_ms = 2000".to_owned());
    let mut cluster = Cluster::start_with("former-leader", options);
    cluster.create_on_nodes("t", &[&[1, 4, 5]], &[]);
    cluster.run_command("cluster move-leader t 0 1");
    cluster.fill("t", 0, 3, 10);
    let mut connection = cluster.connect(1);
    [4, 5].into_iter().for_each(|node| cluster.pause(node));
    let mut request = produce_request("t", 0, batch(&["never acknowledged"]), -1);
    request.timeout_ms = 200;
    let header = connection.next_header(ApiKey::Produce, 9);
    connection.send_raw(&request.encode(&header).unwrap().to_contiguous()).unwrap();
    connection.receive().unwrap();
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("the plan names both offsets", FORMATION_TIMEOUT, |cluster| {
        let (_, plan) =
            cluster.try_command("cluster recover-partitions --dead-nodes 4,5 --topic t --dry-run");
        plan.contains("offsets 0..4") && plan.contains("also from offset 3 on")
    });
}

#[test]
fn a_chosen_copy_that_cannot_be_repaired_gives_way_to_an_intact_survivor() {
    let _machine = lock::machine_shared();
    let mut cluster = start("unrepairable-choice");
    ["reading a segment failed", "cannot be repaired"]
        .into_iter()
        .for_each(|error| cluster.allow_in_log(error));
    fill_segments(&mut cluster, &[1, 2, 4, 5]);
    cluster.run_command("cluster move-leader t 0 1");
    cluster.stop(2);
    (0..2).for_each(|_| cluster.fill("t", 0, 1, 600_000));
    let segment = |cluster: &Cluster, offset| cluster.data_dir(1).join(format!("data/t-0/{offset:020}.log"));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| segment(cluster, 6).exists());
    // Node 2 has never had this record. Until its segment is synced, a start restores it from the WAL.
    eventually("the corruption outlasts a restart", FORMATION_TIMEOUT, || {
        cluster.stop(1);
        fs::File::options()
            .write(true)
            .open(segment(&cluster, 5))
            .unwrap()
            .write_all_at(b"y", 300_000)
            .unwrap();
        cluster.restart(1);
        fs::read(segment(&cluster, 5)).unwrap().get(300_000) == Some(&b'y')
    });
    cluster.stop(1);
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    [1, 2].into_iter().for_each(|node| cluster.spawn(node));
    let recover = "cluster recover-partitions --dead-nodes 4,5 --accept-loss";
    cluster.wait("the longer copy is chosen", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(recover).1.contains("offsets 0..7")
    });
    wait_for_problem(&mut cluster, "cannot be repaired");
    // The chosen copy leads, so neither a repeated command nor an election of all partitions may drop its records.
    assert!(!cluster.try_command(recover).1.contains("t-0"));
    let election = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
    let _: ElectLeadersResponse = cluster.connect(1).request(ApiKey::ElectLeaders, 2, &election).unwrap();
    assert_eq!(cluster.leader("t", 0), 1);
    // The survivor's disk is still needed, unlike those of the dead nodes.
    cluster.allow_in_log("its data directory is empty");
    cluster.wipe(4);
    cluster.restart(4);
    cluster.wait("node 4 votes again", FORMATION_TIMEOUT, |cluster| {
        let problems = cluster.try_command("cluster health").1;
        problems.contains("cannot be repaired") && !problems.contains("metadata quorum")
    });
    cluster.stop(2);
    let unmounted = cluster.directory().join("disk2");
    fs::rename(cluster.data_dir(2), &unmounted).unwrap();
    cluster.spawn(2);
    wait_for_problem(&mut cluster, "waits with an empty data directory");
    cluster.stop(2);
    cluster.wipe(2);
    fs::rename(&unmounted, cluster.data_dir(2)).unwrap();
    cluster.restart(2);
    cluster.wait("the survivor is chosen", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(&format!("{recover} --topic t --use-survivor")).1.contains("offsets 0..5")
    });
    cluster.wait("it has its replicas again", FORMATION_TIMEOUT, |cluster| {
        cluster.log(1).contains("the files of a corrupt replica are kept")
            && cluster.view(1).is_some_and(|view| view.topics["t"][&0].isr.contains(&1))
    });
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
fn a_recovery_names_and_keeps_a_corrupt_copy_that_has_more_records() {
    let _machine = lock::machine_shared();
    let mut cluster = start("fuller-corrupt-copy");
    cluster.allow_in_log("is corrupt");
    fill_segments(&mut cluster, &[1, 2, 5]);
    cluster.run_command("cluster move-leader t 0 1");
    cluster.stop(2);
    cluster.fill("t", 0, 2, 10);
    cluster.stop(1);
    cluster.kill(5);
    fs::remove_file(oldest_segment(&cluster, 1)).unwrap();
    [1, 2].into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        let (_, output) = cluster.try_command("cluster recover-partitions --dead-nodes 5 --accept-loss");
        output.contains("recovered 1") && output.contains("node 1 has a corrupt copy of t-0")
    });
    cluster.wait("it has its replicas again", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("0 offline, 0 under-replicated, 0 reassigning")
            && cluster.replicas("t", 0).len() == 3
    });
    assert!(cluster.log(1).contains("the files of a corrupt replica are kept"));
    cluster.stop(1);
    cluster.restart(1);
    let mut directories =
        fs::read_dir(cluster.data_dir(1).join("data")).unwrap().map(|entry| entry.unwrap().path());
    assert!(directories.any(
        |path| path.to_string_lossy().ends_with("-stray") && path.join(format!("{:020}.log", 4)).exists()
    ));
}

#[test]
fn a_recovered_partition_does_not_wait_for_throttled_moves() {
    let _machine = lock::machine_shared();
    let options =
        Options::five_nodes().shards(&[4, 4, 1, 4, 4]).kafka("follower.replication.throttled.rate", "1000");
    let mut cluster = Cluster::start_with("recovery-behind-moves", options);
    for topic in ["a", "b", "c", "d"] {
        cluster.create_on_nodes(topic, &[&[3]], &[("follower.replication.throttled.replicas", "*")]);
        cluster.fill(topic, 0, 8, 500_000);
        cluster.reassign(topic, &[3, 1]);
    }
    cluster.create_on_nodes("t", &[&[3, 4, 5]], &[("min.insync.replicas", "2")]);
    cluster.fill("t", 0, 5, 10);
    cluster.stop(3);
    recover_on_node_3(&mut cluster, "t");
    cluster.wait("a record is accepted", FORMATION_TIMEOUT, |cluster| {
        cluster.running_ids().into_iter().any(|node| {
            cluster.connect(node).produce("t", 0, batch(&["a"])).unwrap().error == ErrorCode::None
                && cluster.replicas("t", 0).len() > 1
        })
    });
    assert!(cluster.run_command("cluster status").contains("reassigning"));
}

#[test]
fn a_given_up_node_that_resumes_deletes_no_object_of_the_recovered_partition() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("resumed-sweep-bucket");
    let mut options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("resumed-sweep", options);
    cluster.create_on_nodes("t", &[&[4]], &TIERED_TOPIC_CONFIGS);
    cluster.run_command("topic alter t --config file.delete.delay.ms=4000");
    cluster.fill("t", 0, 20, 10);
    wait_until_remote(&mut cluster.connect(4), "t", 0);
    // The sweep of these offsets becomes due during the pause.
    delete_records(&mut cluster.connect(4), "t", 20);
    cluster.pause(4);
    let command = "cluster recover-partitions --dead-nodes 4 --accept-loss --discard-objects";
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(command).1.contains("recovered 1")
    });
    cluster.fill("t", 0, 5, 10);
    let has_new_object = || objects_below(bucket.path()).iter().any(|(_, key)| key.next.0 == 5);
    cluster.wait("the new records are uploaded", FORMATION_TIMEOUT, |_| has_new_object());
    cluster.resume(4);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert!(has_new_object());
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
fn a_survivor_without_records_does_not_discard_the_objects() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("empty-survivor-bucket");
    let mut options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("empty-survivor", options);
    cluster.create_on_nodes("t", &[&[4, 5, 3]], &TIERED_TOPIC_CONFIGS);
    cluster.run_command("cluster move-leader t 0 3");
    cluster.stop(3);
    cluster.fill("t", 0, 5, 10);
    cluster.wait("an object is uploaded", FORMATION_TIMEOUT, |_| !objects_below(bucket.path()).is_empty());
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.restart(3);
    let command = "cluster recover-partitions --dead-nodes 4,5 --accept-loss";
    cluster.wait("the partition keeps its objects", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(command).1.contains("the object store may have records that no")
    });
    assert!(cluster.run_command(&format!("{command} --discard-objects")).contains("recovered 1"));
}

#[test]
fn a_corrupt_sole_survivor_continues_after_log_repair() {
    let _machine = lock::machine_shared();
    for is_found_at_startup in [true, false] {
        let mut cluster = start("corrupt-sole-survivor");
        ["reading a segment failed", "is corrupt"].into_iter().for_each(|error| cluster.allow_in_log(error));
        fill_segments(&mut cluster, &[3, 4, 5]);
        cluster.stop(3);
        [4, 5].into_iter().for_each(|node| cluster.kill(node));
        let second = cluster.data_dir(3).join(format!("data/t-0/{:020}.log", 1));
        match is_found_at_startup {
            true => fs::remove_file(second).unwrap(),
            false => {
                fs::File::options().write(true).open(second).unwrap().write_all_at(b"y", 300_000).unwrap()
            }
        }
        cluster.restart(3);
        let expected = if is_found_at_startup { "log repair" } else { "recovered 1" };
        cluster.wait("the copy is chosen", FORMATION_TIMEOUT, |cluster| {
            cluster
                .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
                .1
                .contains(expected)
        });
        cluster.wait("its node knows that", FORMATION_TIMEOUT, |cluster| {
            cluster.view(3).is_some_and(|view| view.topics["t"][&0].epoch > 1_000)
        });
        cluster.stop(3);
        repair_log(&cluster, 3);
        cluster.restart(3);
        cluster.wait("it has three replicas again", FORMATION_TIMEOUT, |cluster| {
            cluster.replicas("t", 0) == [1, 2, 3]
        });
        cluster.fill("t", 0, 2, 10);
        assert_eq!(cluster.readable("t"), 3, "{is_found_at_startup}");
    }
}

#[test]
fn a_partial_copy_that_ends_before_its_log_start_is_not_continued() {
    let _machine = lock::machine_shared();
    let options = Options::five_nodes().kafka("follower.replication.throttled.rate", "10000");
    let mut cluster = Cluster::start_with("partial-copy", options);
    let configs = [("segment.bytes", "3000000"), ("follower.replication.throttled.replicas", "*")];
    cluster.create_on_nodes("t", &[&[4]], &configs);
    let value = "x".repeat(600_000);
    (0..10).for_each(|_| drop(cluster.produce("t", 0, &[&value])));
    // The log start is at the end of the second segment, which the new replica must copy from its beginning.
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        cluster.data_dir(4).join(format!("data/t-0/{:020}.log", 8)).exists()
    });
    delete_records(&mut cluster.connect(4), "t", 7);
    cluster
        .wait("the first segment is gone", FORMATION_TIMEOUT, |cluster| !oldest_segment(cluster, 4).exists());
    cluster.reassign("t", &[1]);
    cluster.wait("the copy has begun", FORMATION_TIMEOUT, |cluster| {
        cluster.log(1).contains("topic=\"t\" partition=0 start=7")
    });
    cluster.kill(4);
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4 --accept-loss")
            .1
            .contains("ALL RECORDS")
    });
    cluster.fill("t", 0, 2, 10);
    assert_eq!(cluster.readable("t"), 2);
}

#[test]
fn nodes_that_were_given_up_while_paused_acknowledge_nothing() {
    let _machine = lock::machine_shared();
    let mut cluster = start("thawed");
    cluster.create_on_nodes("one", &[&[4]], &[]);
    cluster.create_on_nodes("three", &[&[4, 5, 3]], &[]);
    let mut connections =
        [(4, "one"), (4, "three"), (5, "three")].map(|(node, topic)| (cluster.connect(node), topic));
    [4, 5].into_iter().for_each(|node| cluster.pause(node));
    cluster.wait("both partitions are recovered", FORMATION_TIMEOUT, |cluster| {
        let arguments = ["cluster", "recover-partitions", "--dead-nodes", "4,5", "--accept-loss", "-b"];
        let output = Command::new(server_binary()).args(arguments).arg(cluster.address(1)).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("recovered 2")
    });
    // The nodes hear nothing of the recovery until the others resume.
    (1..=3).for_each(|node| cluster.pause(node));
    [4, 5].into_iter().for_each(|node| cluster.resume(node));
    for _ in 0..30 {
        for (connection, topic) in &mut connections {
            let response = connection.produce(topic, 0, batch(&["late"]));
            assert!(!response.is_ok_and(|response| response.error == ErrorCode::None), "{topic}");
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    (1..=3).for_each(|node| cluster.resume(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
}

#[test]
fn a_second_recovery_continues_from_the_copy_that_the_first_has_not_chosen() {
    let _machine = lock::machine_shared();
    let options = Options::five_nodes().shards(&[5; 7]).kafka("follower.replication.throttled.rate", "10000");
    let mut cluster = Cluster::start_with("second-recovery", options);
    fill_segments(&mut cluster, &[1, 2, 4, 5]);
    cluster.run_command("topic alter t --config follower.replication.throttled.replicas=*");
    // No throttle applies to a recovered partition that is below its minimum.
    cluster.run_command("topic alter t --config min.insync.replicas=1");
    let recover = |cluster: &mut Cluster, dead_nodes: &str| {
        cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
            let command = format!("cluster recover-partitions --dead-nodes {dead_nodes} --accept-loss");
            cluster.try_command(&command).1.contains("recovered 1")
        });
    };
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    recover(&mut cluster, "4,5");
    cluster.wait("it is copied from node 1 to other nodes", FORMATION_TIMEOUT, |cluster| {
        matches!(cluster.replicas("t", 0)[..], [1, 3 | 6, _])
    });
    cluster.stop(2);
    cluster.restart(2);
    cluster.kill(1);
    recover(&mut cluster, "1,4,5");
    assert_eq!(cluster.readable("t"), 5);
    cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
    cluster.wait("it has four replicas again", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("0 offline, 0 under-replicated, 0 reassigning")
            && cluster.replicas("t", 0) == [2, 3, 6, 7]
    });
}

/// Starts seven nodes, and recovers `t` without nodes 4 and 5. Its refill from node 1 is throttled.
fn start_slow_refill(name: &str, nodes: &[i32]) -> Cluster {
    let options = Options::five_nodes().shards(&[4; 7]).kafka("follower.replication.throttled.rate", "10000");
    let mut cluster = Cluster::start_with(name, options);
    fill_segments(&mut cluster, nodes);
    cluster.run_command(
        "topic alter t --config follower.replication.throttled.replicas=* --config min.insync.replicas=1",
    );
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    cluster.wait("it is copied to other nodes", FORMATION_TIMEOUT, |cluster| {
        let replicas = cluster.replicas("t", 0);
        replicas.len() == 3 && !replicas.contains(&4)
    });
    cluster
}

#[test]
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

#[test]
fn a_node_that_was_given_up_and_removed_while_paused_exits_and_keeps_its_files() {
    let _machine = lock::machine_shared();
    let mut cluster = start("removed-while-paused");
    cluster.allow_in_log("was removed from the cluster");
    fill_segments(&mut cluster, &[5]);
    cluster.pause(5);
    cluster.wait("the partition starts empty", FORMATION_TIMEOUT, |cluster| {
        let arguments =
            ["cluster", "recover-partitions", "--dead-nodes", "5", "--accept-loss", "--bootstrap"];
        let output = Command::new(server_binary()).args(arguments).arg(cluster.address(1)).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("recovered 1")
    });
    let arguments = ["cluster", "remove", "5", "--bootstrap"];
    eventually("the node is removed", FORMATION_TIMEOUT, || {
        Command::new(server_binary())
            .args(arguments)
            .arg(cluster.address(1))
            .output()
            .unwrap()
            .status
            .success()
    });
    cluster.resume(5);
    eventually("it accepts no client", FORMATION_TIMEOUT, || {
        std::net::TcpStream::connect(cluster.address(5)).is_err()
    });
    assert!(cluster.log(5).contains("was removed from the cluster") && oldest_segment(&cluster, 5).exists());
    cluster.kill(5);
}

#[test]
fn operators_do_not_lower_the_replication_factor_of_a_recovered_partition_by_accident() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_refill("changed-refill", &[1, 2, 4, 5]);
    let row = ReassignableTopic::default()
        .with_name(str_bytes("t").into())
        .with_partitions(vec![ReassignablePartition::default().with_replicas(None)]);
    let cancel = AlterPartitionReassignmentsRequest::default().with_topics(vec![row]);
    let response: AlterPartitionReassignmentsResponse =
        cluster.connect(1).request(ApiKey::AlterPartitionReassignments, 0, &cancel).unwrap();
    assert_eq!(response.responses[0].partitions[0].error_code, ErrorCode::InvalidReplicaAssignment.code());
    // Node 2 has the survivor, which is not assigned at this step.
    cluster.run_command("cluster drain 2 --timeout 60");
    let (code, output) = cluster.try_command("cluster remove 2");
    assert!(code == Some(1) && output.contains("the second copy"), "{output}");
    let (code, output) = cluster.try_command("cluster drain 1 --timeout 3");
    assert!(code == Some(1) && output.contains("being recovered"), "{output}");
    cluster.restart(4);
    cluster.restart(5);
    cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
    cluster.run_command("cluster drain 1 --timeout 60");
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let replicas = cluster.replicas("t", 0);
    assert!(replicas.len() == 4 && replicas[0] > 2, "{replicas:?}");
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
fn a_replication_factor_that_is_set_during_a_refill_stays() {
    let _machine = lock::machine_shared();
    // Three replicas are assigned at this step, and four at the next.
    for factor in [2, 3] {
        let mut cluster = start_slow_refill("altered-refill", &[1, 2, 4, 5]);
        std::thread::scope(|scope| {
            scope.spawn(|| cluster.run_command(&format!("topic alter t --replicas {factor}")));
            std::thread::sleep(Duration::from_secs(1));
            cluster.run_command("topic alter t --reset follower.replication.throttled.replicas");
        });
        cluster.wait("the recovery has ended", FORMATION_TIMEOUT, |cluster| {
            cluster.try_command("cluster status").1.contains("0 reassigning")
        });
        assert_eq!(cluster.replicas("t", 0).len(), factor);
    }
}

/// Starts a cluster whose only transaction coordinator is on these nodes.
fn start_with_coordinator(name: &str, nodes: &[i32]) -> Cluster {
    let mut cluster =
        Cluster::start_with(name, Options::five_nodes().kafka("transaction.state.log.num.partitions", "1"));
    find_coordinator(&mut cluster.connect(1), 1, "mover");
    cluster.reassign("__transaction_state", nodes);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("0 offline, 0 under-replicated, 0 reassigning")
            && cluster.replicas("__transaction_state", 0) == nodes
    });
    cluster
}

fn start_producer(cluster: &mut Cluster) -> (i64, i16) {
    cluster.start_transactional_producer("mover")
}

#[test]
fn a_recovered_transaction_coordinator_gives_out_no_epoch_again() {
    let _machine = lock::machine_shared();
    for is_offline in [false, true] {
        let mut cluster = start_with_coordinator("recovered-epochs", &[3, 4, 5]);
        let mut producers = vec![start_producer(&mut cluster)];
        cluster.run_command("cluster move-leader __transaction_state 0 3");
        cluster.stop(3);
        producers.push(start_producer(&mut cluster));
        if is_offline {
            [1, 2, 4, 5].into_iter().for_each(|node| cluster.kill(node));
            let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
            program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(3)));
            cluster.restart(3);
        } else {
            recover_on_node_3(&mut cluster, "__transaction_state");
        }
        let next = start_producer(&mut cluster);
        assert!(producers.iter().all(|earlier| earlier.0 != next.0), "{next:?} follows {producers:?}");
    }
}

#[test]
fn a_repaired_transaction_coordinator_gives_out_no_epoch_again() {
    let _machine = lock::machine_shared();
    let options =
        Options { shards: vec![4], ..Options::default() }.kafka("transaction.state.log.num.partitions", "1");
    let mut cluster = Cluster::start_with("repaired-epochs", options);
    find_coordinator(&mut cluster.connect(1), 1, "mover");
    let earlier = start_producer(&mut cluster);
    cluster.stop(1);
    // Without its WAL, the node cannot know how much it has lost.
    (1..4).for_each(|shard| fs::remove_dir_all(cluster.data_dir(1).join(format!("wal/{shard}"))).unwrap());
    repair_log(&cluster, 1);
    assert!(cluster.data_dir(1).join("repaired.__transaction_state-0").exists());
    cluster.restart(1);
    let next = start_producer(&mut cluster);
    assert_ne!(next.0, earlier.0);
    cluster.stop(1);
    cluster.restart(1);
    assert_eq!(start_producer(&mut cluster), (next.0, next.1 + 1), "the loss is announced once");
}

#[test]
fn a_node_that_is_recovered_alone_leads_a_partition_that_was_recovered_elsewhere() {
    let _machine = lock::machine_shared();
    let mut cluster = start("recovered-twice");
    cluster.create_on_nodes("t", &[&[2, 3, 4, 5]], &[]);
    cluster.fill("t", 0, 5, 10);
    cluster.run_command("cluster move-leader t 0 3");
    // Node 2 stays behind, as a survivor with its old term or as a new replica.
    cluster.stop(2);
    cluster.fill("t", 0, 5, 10);
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.restart(2);
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss")
            .1
            .contains("recovered 1")
    });
    [3, 2, 1].into_iter().for_each(|node| cluster.kill(node));
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(2)));
    cluster.restart(2);
    assert_eq!(cluster.leader("t", 0), 2);
}

#[test]
fn a_recovered_transaction_coordinator_commits_no_transaction_that_it_may_not_know_whole() {
    let _machine = lock::machine_shared();
    // The surviving copy has the previous transaction of the same epoch, or only the first partition of this one.
    for (transaction_version, is_first_committed) in [(1, true), (2, false)] {
        let mut cluster = start_with_coordinator("recovered-commit", &[3, 4, 5]);
        for topic in ["t", "u"] {
            cluster.create_on_nodes(topic, &[&[1]], &[]);
        }
        let start = |cluster: &mut Cluster| {
            let (producer_id, epoch) = start_producer(cluster);
            let (transactional_id, sequences) = ("mover".to_owned(), HashMap::new());
            let connection = cluster.connect(1);
            TransactionalProducer {
                connection,
                transactional_id,
                producer_id,
                epoch,
                transaction_version,
                sequences,
            }
        };
        let produce = |cluster: &mut Cluster, producer: &mut TransactionalProducer, topic| {
            cluster.wait("the record is accepted", FORMATION_TIMEOUT, |cluster| {
                if transaction_version == 1 {
                    for node in cluster.running_ids() {
                        producer.connection = cluster.connect(node);
                        producer.add_partition(topic);
                    }
                }
                producer.connection = cluster.connect(1);
                producer.produce(topic, "a") == 0
            });
        };
        let commit = |cluster: &mut Cluster, producer: &mut TransactionalProducer| {
            let mut error = 0;
            cluster.wait("a coordinator responds", FORMATION_TIMEOUT, |cluster| {
                cluster.running_ids().into_iter().any(|node| {
                    producer.connection = cluster.connect(node);
                    error = producer.end_transaction(true);
                    [0, ErrorCode::ProducerFenced.code(), ErrorCode::InvalidProducerEpoch.code()]
                        .contains(&error)
                })
            });
            error
        };
        let mut producer = start(&mut cluster);
        produce(&mut cluster, &mut producer, "t");
        if is_first_committed {
            assert_eq!(commit(&mut cluster, &mut producer), 0);
        }
        cluster.run_command("cluster move-leader __transaction_state 0 3");
        cluster.stop(3);
        produce(&mut cluster, &mut producer, "u");
        recover_on_node_3(&mut cluster, "__transaction_state");
        assert_ne!(commit(&mut cluster, &mut producer), 0, "version {transaction_version}");
        let mut successor = start(&mut cluster);
        produce(&mut cluster, &mut successor, "t");
        assert_eq!(commit(&mut cluster, &mut successor), 0);
    }
}

/// Loses nodes 4 and 5, and recovers one partition from node 3, which has been stopped for a while.
fn recover_on_node_3(cluster: &mut Cluster, topic: &str) {
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.restart(3);
    let command = format!("cluster recover-partitions --topic {topic} --dead-nodes 4,5 --accept-loss");
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(&command).1.contains("recovered 1")
    });
}

#[test]
fn the_next_transaction_does_not_commit_records_whose_abort_marker_was_lost() {
    [true, false].into_iter().for_each(lose_an_abort_marker);
}

/// The next transaction writes its record after the recovery, or before it and so only to the lost replicas.
fn lose_an_abort_marker(writes_after_recovery: bool) {
    let _machine = lock::machine_shared();
    let mut cluster = start_with_coordinator("lost-marker", &[1, 2, 3]);
    cluster.run_command("cluster move-leader __transaction_state 0 1");
    cluster.create_on_nodes("t", &[&[3, 4, 5]], &[]);
    let (producer_id, epoch) = start_producer(&mut cluster);
    let mut producer = TransactionalProducer {
        connection: cluster.connect(1),
        transactional_id: "mover".to_owned(),
        producer_id,
        epoch,
        transaction_version: 2,
        sequences: HashMap::new(),
    };
    let produce = |cluster: &mut Cluster, producer: &mut TransactionalProducer, value| {
        cluster.wait("the record is accepted", FORMATION_TIMEOUT, |cluster| {
            cluster.running_ids().into_iter().any(|node| {
                producer.connection = cluster.connect(node);
                producer.produce("t", value) == 0
            })
        });
        producer.connection = cluster.connect(1);
    };
    produce(&mut cluster, &mut producer, "aborted");
    cluster.run_command("cluster move-leader t 0 3");
    cluster.stop(3);
    assert_eq!(producer.end_transaction(false), 0);
    // A new producer starts only once the marker is written.
    (producer.producer_id, producer.epoch) = start_producer(&mut cluster);
    if !writes_after_recovery {
        produce(&mut cluster, &mut producer, "lost");
    }
    recover_on_node_3(&mut cluster, "t");
    if writes_after_recovery {
        produce(&mut cluster, &mut producer, "committed");
    }
    assert_eq!(producer.end_transaction(true), 0);
    start_producer(&mut cluster);
    cluster.run_command("cluster move-leader t 0 3");
    let (stable_offset, _, aborted) = fetch(&mut cluster.connect(3), "t", 0, 0);
    assert_eq!((stable_offset, aborted), (if writes_after_recovery { 4 } else { 2 }, vec![0]));
}

#[test]
fn a_recovered_tiered_partition_starts_after_the_objects_that_its_lost_leader_has_deleted() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("recovered-bucket");
    let mut options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("recovered-tiered", options);
    cluster.create_on_nodes("t", &[&[3, 4, 5]], &TIERED_TOPIC_CONFIGS);
    for _ in 0..3 {
        cluster.run_command("cluster move-leader t 0 3");
        cluster.fill("t", 0, 2, 10);
        wait_until_remote(&mut cluster.connect(3), "t", 0);
    }
    cluster.stop(3);
    cluster.run_command("cluster move-leader t 0 4");
    delete_records(&mut cluster.connect(4), "t", 4);
    cluster.wait("the objects are deleted", FORMATION_TIMEOUT, |_| {
        objects_below(bucket.path()).iter().all(|(_, key)| key.next.0 > 4)
    });
    recover_on_node_3(&mut cluster, "t");
    cluster.wait("the deletion is repeated", FORMATION_TIMEOUT, |cluster| {
        cluster
            .running_ids()
            .into_iter()
            .any(|node| list_offset(&mut cluster.connect(node), "t", 0, -2) == (0, 4))
    });
    assert_eq!(cluster.readable("t"), 2);
}
