//! A cluster must recover by itself after all its addresses change, and after a rolling restart onto empty
//! disks.

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::{http, lock};

const RECORDS: usize = 600;

/// Starts a cluster and produces records to six partitions.
fn start_with_records(name: &str) -> Cluster {
    let mut cluster = Cluster::start_with(name, Options::five_nodes());
    cluster.run_command("topic create kept --partitions 6");
    let value = "x".repeat(5_000);
    for partition in 0..6 {
        cluster.produce("kept", partition, &[value.as_str(); RECORDS / 6]);
    }
    cluster.wait_in_sync("kept", FORMATION_TIMEOUT);
    cluster
}

fn assert_intact(cluster: &mut Cluster) {
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(
        cluster.run_command("consume kept --from beginning --until-end --format %o").lines().count(),
        RECORDS
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn all_nodes_return_at_new_addresses() {
    let _machine = lock::machine_shared();
    let mut cluster = start_with_records("new-addresses");
    let old = cluster.raft_address(2);
    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.reassign_ports();
    cluster.spawn(1);
    let expected_errors =
        [old, cluster.raft_address(2)].map(|address| format!("{address}: connection refused"));
    cluster.wait("the log names the node, both addresses and the reason", FORMATION_TIMEOUT, |cluster| {
        let names_both =
            |line: &str| line.contains("node=2") && expected_errors.iter().all(|one| line.contains(one));
        cluster.log(1).lines().any(|line| line.contains("cannot reach a node") && names_both(line))
    });
    (2..=5).for_each(|id| cluster.spawn(id));
    assert_intact(&mut cluster);
}

/// Mimics a rolling restart of a Kubernetes StatefulSet with ephemeral volumes: each node is wiped as soon as
/// the previous node is ready.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn rolling_restart_gated_on_readiness_loses_nothing_on_empty_disks() {
    let _machine = lock::machine_shared();
    let mut cluster = start_with_records("rollout");
    // Node 3 is wiped a second time. It then starts from a metadata image that still has the other nodes' old
    // directory ids.
    for id in [3, 5, 2, 1, 3] {
        cluster.stop(id);
        cluster.wipe(id);
        cluster.spawn(id);
        cluster.wait("the node is ready", FORMATION_TIMEOUT, |cluster| {
            http::get(&cluster.admin_address(id), "/health/ready").is_ok_and(|(status, _)| status == 200)
        });
    }
    assert_intact(&mut cluster);
}
