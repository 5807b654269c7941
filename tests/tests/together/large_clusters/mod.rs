//! Five nodes, of which none has every partition: no acknowledged record is lost when nodes return without their
//! disks, when replicas are repaired, or when an operator changes a move that is running.

mod commands;
mod cut_off_bootstrap;
mod deletions;
mod departures;
mod false_health;
mod full_targets;
mod given_up;
mod late_mounts;
mod life_cycle;
mod quorum_recoveries;
mod recovered_transactions;
mod recoveries;
mod repairs;
mod rescued_copies;
mod saturation;
mod tiered_logs;

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::{SHARE_RESET_EARLIEST, ShareTestMember, init_share_group};
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::store::{
    TIERED_TOPIC_CONFIGS, files_below, list_offset, objects_below, wait_until_remote,
};
use chronik_tests::topics::{alter_group, delete_records, try_delete_records};
use chronik_tests::transactions::{TransactionalProducer, fetch, find_coordinator};
use chronik_tests::{http, lock, paths, program};

const SMALL_SEGMENTS: [(&str, &str); 1] = [("segment.bytes", "1048576")];

/// A node that restarts at once on another directory logs this until its previous process no longer counts as running.
const PREVIOUS_PROCESS_ERROR: &str = "is already running with another data directory";

fn start(name: &str) -> Cluster {
    let mut cluster =
        Cluster::start_with(name, Options::five_nodes().kafka("log.scrub.bytes.per.second", "0"));
    cluster.allow_in_log(PREVIOUS_PROCESS_ERROR);
    cluster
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
    // The command's producer is idempotent, so a leader change repeats no record.
    let path = cluster.directory().join("record.txt");
    fs::write(&path, "x".repeat(600_000)).unwrap();
    (0..5).for_each(|_| _ = cluster.run_command(&format!("produce t --file {}", path.display())));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        nodes.iter().all(|node| cluster.data_dir(*node).join(format!("data/t-0/{:020}.log", 4)).exists())
    });
}

/// Deletes the records of `t` before an offset, also if its leader changes meanwhile.
fn delete_on_leader(cluster: &mut Cluster, before: i64) {
    cluster.wait("the records are deleted", FORMATION_TIMEOUT, |cluster| {
        cluster.agreed_leaders("t").is_some_and(|leaders| {
            try_delete_records(&mut cluster.connect(leaders[&0]), "t", before) == (0, before)
        })
    });
}

fn repair_log(cluster: &Cluster, node: i32) {
    let arguments = ["log", "repair", "--accept-loss", "--data-dir"];
    program::run("log repair", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(node)));
}

/// Starts a stopped node with a reserve that no disk has.
fn restart_with_full_disk(cluster: &mut Cluster, node: i32) {
    cluster.set_extra_settings(node, &["disk_reserve = \"1000000GiB\""]);
    cluster.restart(node);
    cluster.wait("the node tells the others of its full disk", FORMATION_TIMEOUT, |cluster| {
        cluster.log(node).contains("the disk of this node is full")
    });
}

fn wait_for_problem(cluster: &mut Cluster, problem: &str) {
    cluster.wait(problem, FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster health").1.contains(problem)
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
#[ignore = "slow: run tests/run-ignored"]
fn a_rebalance_waits_for_the_moves_that_are_already_running() {
    let _machine = lock::machine_shared();
    let mut cluster = start("running-move");
    cluster.create_on_nodes("t", &[&[1, 2]], &[]);
    cluster.kill(5);
    cluster.reassign("t", &[1, 5]);
    let (code, output) = cluster.try_command("cluster rebalance --timeout 3");
    assert!(code == Some(1) && output.contains("timed out"), "{output}");
    cluster.restart(5);
    cluster.run_command("cluster rebalance");
    assert!(cluster.run_command("cluster status").contains(" 0 reassigning"));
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
#[ignore = "slow: run tests/run-ignored"]
fn an_empty_directory_takes_no_vote_that_the_metadata_quorum_needs() {
    [false, true].into_iter().for_each(start_late_beside_two_dead_nodes);
}

/// The connections of a silent node stay open, as after a power loss.
fn start_late_beside_two_dead_nodes(are_silent: bool) {
    let _machine = lock::machine_shared();
    // The controller must still believe that it has a quorum when the empty directory registers.
    let mut options = Options::five_nodes();
    options.settings.push("election_timeout_ms = 3000".to_owned());
    let mut cluster = Cluster::start_with("late-voter", options);
    cluster.allow_in_log(PREVIOUS_PROCESS_ERROR);
    cluster.allow_in_log("its data directory is empty");
    let status = cluster.run_command("cluster status");
    let controller = (1..=5).find(|node| status.contains(&format!("active controller {node}"))).unwrap();
    let others = Vec::from_iter((1..=5).filter(|node| *node != controller));
    let (late, disk) = (others[0], cluster.directory().join("unmounted"));
    cluster.kill(late);
    fs::rename(cluster.data_dir(late), &disk).unwrap();
    others[2..].iter().for_each(|node| if are_silent { cluster.pause(*node) } else { cluster.kill(*node) });
    cluster.spawn(late);
    cluster.wait("the empty directory exists", FORMATION_TIMEOUT, |cluster| cluster.data_dir(late).exists());
    cluster.wait("the controller has stepped down", FORMATION_TIMEOUT, |cluster| {
        http::get(&cluster.admin_address(controller), "/health")
            .is_ok_and(|(_, body)| body.contains("no_controller"))
    });
    others[2..].iter().filter(|_| are_silent).for_each(|node| cluster.kill(*node));
    cluster.kill(late);
    fs::remove_dir_all(cluster.data_dir(late)).unwrap();
    fs::rename(&disk, cluster.data_dir(late)).unwrap();
    cluster.restart(late);
    cluster.run_command("topic create t --replicas 3");
    cluster.fill("t", 0, 1, 10);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_first_nodes_of_a_grown_cluster_form_no_second_one_without_their_disks() {
    let _machine = lock::machine_shared();
    for first_count in [1, 2] {
        let options = |count| Options { settings: Vec::new(), ..Options::default().shards(&vec![5; count]) };
        let mut cluster = Cluster::start_with("grown-cluster", options(first_count as usize));
        for _ in first_count..5 {
            let node = cluster.add_node(&options(1));
            cluster.run_command(&format!("cluster add {node} --timeout 40"));
        }
        cluster.create_on_nodes("t", &[&[1, 4, 5]], &[]);
        cluster.fill("t", 0, 10, 10);
        (1..=first_count).for_each(|node| cluster.kill(node));
        for node in 1..=first_count {
            cluster.wipe(node);
            cluster.spawn(node);
        }
        cluster.wait("node 1 is in the old cluster", FORMATION_TIMEOUT, |cluster| {
            cluster.view(1).is_some_and(|view| view.brokers.len() == 5 && view.topics.contains_key("t"))
        });
        cluster.wait_healthy(FORMATION_TIMEOUT);
        assert_eq!(cluster.readable("t"), 10);
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_paused_leader_that_reaches_no_controller_transfers_its_leadership() {
    let _machine = lock::machine_shared();
    let mut cluster = start("pause-without-controller");
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.run_command("cluster move-leader t 0 1");
    [5, 4, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.pause(1);
    std::thread::sleep(Duration::from_secs(3));
    cluster.resume(1);
    cluster.wait("a record is accepted", FORMATION_TIMEOUT, |cluster| {
        cluster
            .connect(2)
            .produce("t", 0, batch(&["a"]))
            .is_ok_and(|produced| produced.error == ErrorCode::None)
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn partitions_count_as_offline_also_without_an_active_controller() {
    let _machine = lock::machine_shared();
    let mut cluster = start("status-without-controller");
    cluster.create_on_nodes("t", &[&[3, 4, 5], &[1, 4, 5], &[1, 2, 3]], &[]);
    [5, 4, 3].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("the status has the nodes that are down", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("nodes 5 (2 up)  partitions 3 (2 offline")
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn partitions_whose_replicas_cannot_reach_each_other_count_as_offline() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("cut-link", Options::five_nodes().with_proxies());
    // More partitions than a health condition names, and one that keeps its majority.
    cluster.create_on_nodes("two", &[[4, 5].as_slice(); 12], &[]);
    cluster.create_on_nodes("three", &[&[3, 4, 5]], &[]);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.network_faults().block_between(4, 5);
    cluster.wait("the partitions count as offline", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("(12 offline")
    });
    cluster.wait("a recovery says that they have no leader", FORMATION_TIMEOUT, |cluster| {
        let (_, output) = cluster.try_command("cluster recover-partitions --topic two --dry-run");
        output.contains("12 partition(s) have no leader") && !output.contains("can elect one")
    });
    cluster.wait("a recovery ignores the topics that are not selected", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster recover-partitions --topic three --dry-run").1.contains("can elect one")
    });
    cluster.network_faults().heal();
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.wait("no partition counts as offline", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("(0 offline")
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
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

#[test]
#[ignore = "slow: run tests/run-ignored"]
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
    cluster.wait("`cluster health` fails and names them", FORMATION_TIMEOUT, |cluster| {
        let (code, problems) = cluster.try_command("cluster health");
        code == Some(1) && problems.contains("cache-0, t-0, t-1")
    });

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
    cluster.stop(5);
    cluster.wipe(5);
    fs::rename(unmounted(&cluster, 5), cluster.data_dir(5)).unwrap();
    cluster.spawn(5);
    // This disk appears while its node runs. A mount would hide the empty directory in the same way.
    let contents = |directory: &Path| {
        let files = files_below(directory).into_iter();
        BTreeMap::from_iter(files.map(|path| {
            let modified = path.metadata().unwrap().modified().unwrap();
            (path.strip_prefix(directory).unwrap().to_owned(), modified)
        }))
    };
    let before = contents(&unmounted(&cluster, 4));
    fs::rename(cluster.data_dir(4), cluster.directory().join("hidden")).unwrap();
    fs::rename(unmounted(&cluster, 4), cluster.data_dir(4)).unwrap();
    eventually("the node exits", FORMATION_TIMEOUT, || cluster.has_exited(4));
    cluster.allow_in_log("its disk was mounted late");
    assert!(cluster.log(4).contains("its disk was mounted late"));
    assert_eq!(contents(&cluster.data_dir(4)), before);
    cluster.spawn(4);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!((cluster.readable("t"), cluster.readable("cache")), (30, 10));

    // A node that has joined stays in its directory, but is not healthy.
    fs::rename(cluster.data_dir(4), unmounted(&cluster, 4)).unwrap();
    fs::create_dir(cluster.data_dir(4)).unwrap();
    wait_for_problem(&mut cluster, "node 4 would not find its data after a restart");
    cluster.fill("cache", 0, 2, 600_000);
    assert_eq!(cluster.readable("cache"), 12);
    // This fails unless the directory is still empty.
    fs::rename(unmounted(&cluster, 4), cluster.data_dir(4)).unwrap();
    cluster.wait_healthy(FORMATION_TIMEOUT);
}
