//! The data directories of whole clusters that earlier versions have written open without loss.
//!
//! To regenerate an archive, set `CHRONIK_SERVER` to a build of its commit and run its `on_demand_` test.

use std::fs;
use std::process::Command;

use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::process::eventually;
use chronik_tests::topics::delete_records;
use chronik_tests::transactions::find_coordinator;
use chronik_tests::{lock, program, stored};

/// The last release whose metadata has no marks of data directories.
const RELEASE_COMMIT: &str = "1a1d0114";

/// A version that stores the marks of data directories and recoveries.
const MARKS_COMMIT: &str = "7511234";

/// A version that stores an agreed log start, and the mark of a transaction coordinator that has lost records.
const REPAIRS_COMMIT: &str = "603b00d";

/// A version whose mark of a recovery names the replicas that were given up, and keeps the survivors' files.
const GIVEN_UP_COMMIT: &str = "a941295";

/// A version that marks where `cluster recover-quorum` has left the metadata log.
const QUORUM_COMMIT: &str = "79db901";

fn repair_options() -> Options {
    options().kafka("transaction.state.log.num.partitions", "1")
}

fn options() -> Options {
    Options::default().shards(&[1, 2, 1]).kafka("log.retention.ms", "-1")
}

/// Starts a cluster in which node 2 has replaced its disk, and `trimmed` has the last 15 of its 20 records.
fn start_with_history(name: &str) -> Cluster {
    let mut cluster = Cluster::start_with(name, options());
    cluster.create_on_nodes("trimmed", &[&[1, 2, 3]], &[]);
    cluster.create_on_nodes("pair", &[&[1, 3]], &[]);
    ["trimmed", "pair"].into_iter().for_each(|topic| cluster.fill(topic, 0, 20, 10));
    let leader = cluster.leader("trimmed", 0);
    delete_records(&mut cluster.connect(leader), "trimmed", 5);
    cluster.kill(2);
    cluster.wipe(2);
    cluster.restart(2);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_released_cluster() {
    let mut cluster = start_with_history("released-cluster");
    cluster.kill(2);
    cluster.reassign("pair", &[1, 2]);
    stored::save_cluster_fixture(RELEASE_COMMIT, cluster);
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_marks() {
    let mut cluster = start_with_history("marked-cluster");
    // With no other node to take its replica, the recovery waits for node 3.
    cluster.run_command("cluster drain 2 --shrink");
    cluster.kill(3);
    cluster.wait("the partitions are recovered", FORMATION_TIMEOUT, |cluster| {
        cluster
            .try_command("cluster recover-partitions --dead-nodes 3 --accept-loss")
            .1
            .contains("recovered 2")
    });
    stored::save_cluster_fixture(MARKS_COMMIT, cluster);
}

/// Starts a transactional producer, and returns its id.
fn start_producer(cluster: &mut Cluster) -> i64 {
    find_coordinator(&mut cluster.connect(1), 1, "stored");
    cluster.start_transactional_producer("stored").0
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_repairs() {
    let mut cluster = Cluster::start_with("repaired-cluster", repair_options());
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[("segment.bytes", "1048576")]);
    (0..3).for_each(|_| drop(cluster.produce("t", 0, &[&"x".repeat(600_000)])));
    assert_eq!(start_producer(&mut cluster), 0);
    let segment =
        |cluster: &Cluster, node, offset| cluster.data_dir(node).join(format!("data/t-0/{offset:020}.log"));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        (1..=3).all(|node| segment(cluster, node, 2).exists())
    });
    (1..=3).for_each(|node| _ = cluster.stop(node));
    for node in 1..=3 {
        fs::remove_file(segment(&cluster, node, 0)).unwrap();
        let arguments = ["log", "repair", "--accept-loss", "--data-dir"];
        program::run("log repair", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(node)));
    }
    // The start turns this marker into a mark in the metadata.
    fs::write(cluster.data_dir(1).join("repaired.__transaction_state-0"), "").unwrap();
    cluster.start_all();
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.produce("t", 0, &["last"]);
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    stored::save_cluster_fixture(REPAIRS_COMMIT, cluster);
}

fn recovery_options() -> Options {
    Options::five_nodes().shards(&[1; 5])
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_replicas_that_were_given_up() {
    let mut cluster = Cluster::start_with("given-up-cluster", recovery_options());
    cluster.create_on_nodes(
        "t",
        &[&[1, 2, 4, 5]],
        &[("cleanup.policy", "compact"), ("segment.bytes", "1048576")],
    );
    let path = cluster.directory().join("record.txt");
    for key in ["a", "b", "c"] {
        fs::write(&path, format!("{key}:{}", "x".repeat(600_000))).unwrap();
        cluster.run_command(&format!("produce t --key-separator : --file {}", path.display()));
    }
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        [1, 2].iter().all(|node| cluster.data_dir(*node).join(format!("data/t-0/{:020}.log", 2)).exists())
    });
    // With too few other nodes for its replicas, the recovery waits for these two.
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("the partition is recovered", FORMATION_TIMEOUT, |cluster| {
        let (_, output) = cluster.try_command("cluster recover-partitions --dead-nodes 4,5 --accept-loss");
        output.contains("recovered 1")
    });
    assert_eq!(cluster.readable("t"), 3);
    stored::save_cluster_fixture(GIVEN_UP_COMMIT, cluster);
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_the_recovered_quorum() {
    let mut cluster = Cluster::start_with("recovered-quorum", recovery_options());
    cluster.create_on_nodes("t", &[&[1, 2]], &[]);
    cluster.fill("t", 0, 20, 10);
    [2, 1].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("node 3 has a later change", FORMATION_TIMEOUT, |cluster| {
        _ = cluster.try_command("topic create forgotten");
        cluster.view(3).is_some_and(|view| view.topics.contains_key("forgotten"))
    });
    let directory = cluster.data_dir(1);
    cluster.run_command(&format!("cluster recover-quorum --unsafe --yes --data-dir {}", directory.display()));
    stored::save_cluster_fixture(QUORUM_COMMIT, cluster);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_stored_quorum_recovery_accepts_only_the_nodes_without_later_changes() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::prepare("stored-quorum", recovery_options());
    let _ = stored::unpack(QUORUM_COMMIT, cluster.directory());
    cluster.allow_in_log("has given up with `cluster recover-quorum`");
    (1..=3).for_each(|node| cluster.spawn(node));
    eventually("node 3 exits", FORMATION_TIMEOUT, || cluster.has_exited(3));
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 20);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_stored_recovery_ends_with_all_its_replicas_and_keeps_the_files_of_a_survivor() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::prepare("stored-recovery", recovery_options());
    let _ = stored::unpack(GIVEN_UP_COMMIT, cluster.directory());
    cluster.start_all();
    cluster.wait("the partition has four replicas", FORMATION_TIMEOUT, |cluster| {
        // The replicas from before the recovery are four too.
        cluster.try_command("cluster status").1.contains("0 reassigning")
            && cluster.replicas("t", 0).len() == 4
    });
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 3);
    let directories =
        [1, 2].into_iter().flat_map(|node| fs::read_dir(cluster.data_dir(node).join("data")).unwrap());
    let names = Vec::from_iter(directories.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    assert!(names.iter().any(|name| name.ends_with(".replaced-stray")), "{names:?}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_stored_cluster_remembers_its_repairs() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::prepare("stored-repairs", repair_options());
    let _ = stored::unpack(REPAIRS_COMMIT, cluster.directory());
    cluster.start_all();
    assert_ne!(start_producer(&mut cluster), 0, "the coordinator may have lost epochs");
    (1..=3).for_each(|node| _ = cluster.stop(node));
    [1, 2].into_iter().for_each(|node| cluster.spawn(node));
    [1, 2].into_iter().for_each(|node| _ = cluster.wait_responding(node, FORMATION_TIMEOUT));
    assert_eq!(cluster.readable("t"), 3, "the replicas have agreed on their log start");
}

#[test]
fn stored_clusters_open_whole_and_complete_their_moves() {
    let _machine = lock::machine_shared();
    for (commit, replicas) in [(RELEASE_COMMIT, [1, 2]), (MARKS_COMMIT, [1, 3])] {
        let mut cluster = Cluster::prepare("stored-cluster", options());
        let _ = stored::unpack(commit, cluster.directory());
        cluster.start_all();
        cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| {
            cluster.replicas("pair", 0) == replicas
        });
        cluster.wait_in_sync("pair", FORMATION_TIMEOUT);
        cluster.wait_healthy(FORMATION_TIMEOUT);
        assert_eq!((cluster.readable("trimmed"), cluster.readable("pair")), (15, 20), "{commit}");
        assert_eq!(cluster.produce("pair", 0, &["new"]).1, 20, "{commit}");
    }
}
