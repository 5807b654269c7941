//! The data directories of whole clusters that earlier versions have written open without loss.
//!
//! To regenerate an archive, set `CHRONIK_SERVER` to a build of its commit and run its `on_demand_` test.

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::topics::delete_records;
use chronik_tests::{lock, stored};

/// The last release whose metadata has no marks of data directories.
const RELEASE_COMMIT: &str = "1a1d0114";

/// A version that stores the marks of data directories and recoveries.
const MARKS_COMMIT: &str = "7511234";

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
