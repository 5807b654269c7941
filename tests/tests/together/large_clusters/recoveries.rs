//! `cluster recover-partitions` meets corrupt copies, paused nodes, a second loss and tiered storage.

use chronik_net::codec::ApiKey;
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
#[ignore = "slow: run tests/run-ignored"]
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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
        cluster.log(1).contains("the files of an earlier replica are kept")
            && cluster.view(1).is_some_and(|view| view.topics["t"][&0].isr.contains(&1))
    });
    assert_eq!(cluster.readable("t"), 5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
    cluster.wait("node 1 keeps its corrupt copy", FORMATION_TIMEOUT, |cluster| {
        cluster.log(1).contains("the files of an earlier replica are kept")
    });
    cluster.stop(1);
    cluster.restart(1);
    let mut directories =
        fs::read_dir(cluster.data_dir(1).join("data")).unwrap().map(|entry| entry.unwrap().path());
    assert!(directories.any(
        |path| path.to_string_lossy().ends_with("-stray") && path.join(format!("{:020}.log", 4)).exists()
    ));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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
    cluster.wait("the partition is recovered without its objects", FORMATION_TIMEOUT, |cluster| {
        let (code, output) = cluster.try_command(&format!("{command} --discard-objects"));
        code == Some(0) && output.contains("recovered 1")
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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
pub(super) fn start_slow_refill(name: &str, nodes: &[i32]) -> Cluster {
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
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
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

/// Loses nodes 4 and 5, and recovers one partition from node 3, which has been stopped for a while.
pub(super) fn recover_on_node_3(cluster: &mut Cluster, topic: &str) {
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.restart(3);
    let command = format!("cluster recover-partitions --topic {topic} --dead-nodes 4,5 --accept-loss");
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(&command).1.contains("recovered 1")
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
    delete_on_leader(&mut cluster, 4);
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

/// The chosen copy may have received batches from which its leader had removed the values that lost records replaced.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovery_of_a_compacted_partition_keeps_the_files_of_the_other_survivor() {
    let _machine = lock::machine_shared();
    let mut cluster = start("compacted-survivor");
    fill_segments(&mut cluster, &[1, 2, 4, 5]);
    cluster
        .run_command("topic alter t --config cleanup.policy=compact --config min.compaction.lag.ms=3600000");
    cluster.stop(2);
    let path = cluster.directory().join("record.txt");
    fs::write(&path, "key:value").unwrap();
    cluster.run_command(&format!("produce t --key-separator : --file {}", path.display()));
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.restart(2);
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        let (_, output) = cluster.try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss");
        output.contains("recovered 1") && output.contains("node 2 may have older values of t")
    });
    [4, 5].into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.stop(2);
    cluster.restart(2);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let directories =
        fs::read_dir(cluster.data_dir(2).join("data")).unwrap().map(|entry| entry.unwrap().path());
    let mut kept = directories.filter(|path| path.to_string_lossy().ends_with(".replaced-stray"));
    assert!(kept.any(|path| path.join(format!("{:020}.log", 0)).exists()));
    assert_eq!(cluster.readable("t"), 6);
}
