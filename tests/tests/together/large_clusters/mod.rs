//! Five nodes, of which none has every partition: no acknowledged record is lost when nodes return without their
//! disks, when replicas are repaired, or when an operator changes a move that is running.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::records::batch;
use chronik_tests::store::list_offset;
use chronik_tests::topics::delete_records;
use chronik_tests::{lock, program};

const SMALL_SEGMENTS: [(&str, &str); 1] = [("segment.bytes", "1048576")];

fn start(name: &str) -> Cluster {
    Cluster::start_with(name, Options::five_nodes().kafka("log.scrub.bytes.per.second", "0"))
}

fn oldest_segment(cluster: &Cluster, node: i32) -> PathBuf {
    cluster.data_dir(node).join("data/t-0/00000000000000000000.log")
}

fn corrupt_oldest_segment(cluster: &Cluster, node: i32) {
    let file = fs::File::options().write(true).open(oldest_segment(cluster, node)).unwrap();
    file.write_all_at(b"y", 300_000).unwrap();
}

/// Creates `t` with five records, each in a segment of its own.
fn fill_segments(cluster: &mut Cluster, nodes: &[i32]) {
    cluster.create_on_nodes("t", &[nodes], &SMALL_SEGMENTS);
    let value = "x".repeat(600_000);
    (0..5).for_each(|_| drop(cluster.produce("t", 0, &[&value])));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        nodes.iter().all(|node| cluster.data_dir(*node).join(format!("data/t-0/{:020}.log", 4)).exists())
    });
}

fn repair_log(cluster: &Cluster, node: i32) {
    let arguments = ["log", "repair", "--accept-loss", "--data-dir"];
    program::run("log repair", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(node)));
}

fn wait_for_problem(cluster: &mut Cluster, problem: &str) {
    cluster.wait(problem, FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster health").1.contains(problem)
    });
}

#[test]
fn a_node_without_a_replica_says_that_it_is_not_the_leader() {
    let _machine = lock::machine_shared();
    let mut cluster = start("moved-away");
    cluster.create_on_nodes("t", &[&[1]], &[]);
    cluster.reassign("t", &[2]);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [2]);
    // Node 1 has had a replica, and node 3 never has.
    for mut connection in [1, 3].map(|node| cluster.connect(node)) {
        let produced = connection.produce("t", 0, batch(&["a"])).unwrap().error;
        let fetched = connection.fetch("t", 0, 0, 0).unwrap().error;
        let codes = [produced.code(), fetched.code(), list_offset(&mut connection, "t", 0, -1).0];
        assert_eq!(codes, [ErrorCode::NotLeaderOrFollower.code(); 3]);
    }
}

#[test]
fn an_unregistered_node_that_returns_empty_cannot_elect_a_replica_that_is_behind() {
    let _machine = lock::machine_shared();
    let mut cluster = start("unregistered");
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.fill("t", 0, 100, 100);
    cluster.stop(2);
    cluster.fill("t", 0, 100, 100);
    cluster.kill(3);
    cluster.unregister(3);
    cluster.wipe(3);
    cluster.restart(3);
    cluster.stop(1);
    cluster.restart(2);
    wait_for_problem(&mut cluster, "without a leader");
    cluster.restart(1);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 200);
}

#[test]
fn a_node_that_leads_nothing_rejoins_with_an_empty_disk() {
    let _machine = lock::machine_shared();
    let mut cluster = start("idle-node");
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.kill(3);
    cluster.wipe(3);
    cluster.restart(3);
    cluster.wait_healthy(FORMATION_TIMEOUT);
}

#[test]
fn a_corrupt_replica_that_stays_is_repaired_although_a_move_was_running() {
    let _machine = lock::machine_shared();
    let mut cluster = start("shrink-during-move");
    cluster.allow_in_log("reading a segment failed");
    fill_segments(&mut cluster, &[1, 2, 3]);
    [4, 1].into_iter().for_each(|node| _ = cluster.stop(node));
    corrupt_oldest_segment(&cluster, 1);
    cluster.restart(1);
    cluster.reassign("t", &[1, 2, 4]);
    cluster.reassign("t", &[1]);
    cluster.wait("one replica is left", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [1]);
    assert_eq!(cluster.readable("t"), 5);
}

/// Starts a cluster in which `log repair` has cost nodes 1 and 2 the first record, and node 3, which has it, is down.
fn start_repaired(name: &str) -> Cluster {
    let mut cluster = start(name);
    fill_segments(&mut cluster, &[1, 2, 3]);
    (1..=3).for_each(|node| _ = cluster.stop(node));
    for node in [1, 2] {
        fs::remove_file(oldest_segment(&cluster, node)).unwrap();
        repair_log(&cluster, node);
        cluster.spawn(node);
    }
    wait_for_problem(&mut cluster, "lack their oldest records");
    cluster
}

#[test]
fn repaired_replicas_are_refilled_before_the_intact_one_is_drained() {
    let _machine = lock::machine_shared();
    let mut cluster = start_repaired("refill");
    cluster.restart(3);
    cluster.run_command("cluster drain 3 --timeout 60");
    cluster.wait_healthy(FORMATION_TIMEOUT);
    for node in cluster.replicas("t", 0) {
        cluster.run_command(&format!("cluster move-leader t 0 {node}"));
        assert_eq!(cluster.readable("t"), 5, "node {node} leads");
    }
}

#[test]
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

#[test]
fn nodes_that_start_before_their_disks_are_mounted_wait_for_them() {
    let _machine = lock::machine_shared();
    let mut cluster = start("late-disks");
    cluster.allow_in_log("its data directory is empty");
    cluster.create_on_nodes("t", &[&[3, 4, 5], &[1, 4, 5], &[1, 2, 3]], &[]);
    cluster.create_on_nodes("cache", &[&[4]], &[]);
    (0..3).for_each(|partition| cluster.fill("t", partition, 10, 100));
    cluster.fill("cache", 0, 10, 100);
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("three partitions count as offline", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("3 offline")
    });
    let (code, problems) = cluster.try_command("cluster health");
    assert!(code == Some(1) && problems.contains("cache-0, t-0, t-1"), "{problems}");

    let unmounted = |cluster: &Cluster, node: i32| cluster.directory().join(format!("disk{node}"));
    for node in [4, 5] {
        fs::rename(cluster.data_dir(node), unmounted(&cluster, node)).unwrap();
        cluster.spawn(node);
    }
    wait_for_problem(&mut cluster, "waits with an empty data directory");
    for node in [4, 5] {
        cluster.wait("the node says why it waits", FORMATION_TIMEOUT, |cluster| {
            cluster.health(node).is_some_and(|health| health.reasons().concat().contains("mount the disk"))
                && cluster.log(node).contains("mount the disk")
        });
    }
    for node in [4, 5] {
        cluster.stop(node);
        cluster.wipe(node);
        fs::rename(unmounted(&cluster, node), cluster.data_dir(node)).unwrap();
        cluster.spawn(node);
    }
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!((cluster.readable("t"), cluster.readable("cache")), (30, 10));
}
