//! A node that `cluster recover` has made a cluster of its own takes no empty node from the original cluster.

use std::io::ErrorKind;
use std::net::TcpListener;

use super::*;

fn recover_and_start(cluster: &mut Cluster, node: i32) {
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(node)));
    cluster.allow_in_log("was removed from the cluster");
    cluster.restart(node);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_empty_node_neither_joins_a_rescued_copy_nor_adopts_its_leaders() {
    let _machine = lock::machine_shared();
    let mut cluster = start("rescued-copy");
    cluster.allow_in_log("two running clusters");
    cluster.create_on_nodes("t", &[&[5, 1, 3]], &[]);
    cluster.fill("t", 0, 3, 10);
    cluster.stop(5);
    cluster.unregister(5);
    cluster.wait("node 5 has left the metadata quorum", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster drain 5").0 == Some(0)
            && cluster.try_command("cluster health").0 == Some(0)
    });
    recover_and_start(&mut cluster, 5);
    // The original cluster has no active controller, so only the copy would register a node.
    [2, 3, 4].into_iter().for_each(|node| cluster.kill(node));
    cluster.wipe(2);
    let wait_for_reason = |cluster: &mut Cluster, reason: &str| {
        cluster.wait(&format!("node 2 says \"{reason}\""), FORMATION_TIMEOUT, |cluster| {
            cluster.health(2).is_some_and(|health| health.reasons().concat().contains(reason))
        });
    };
    // However slow node 1 is, it responds first.
    cluster.pause(5);
    cluster.spawn(2);
    wait_for_reason(&mut cluster, "joining its cluster");
    cluster.resume(5);
    wait_for_reason(&mut cluster, "belong to two running clusters");
    cluster.kill(1);
    wait_for_reason(&mut cluster, "reaches only a single node");
    assert!(cluster.view(5).unwrap().brokers.keys().eq([&5]));
    cluster.kill(5);
    [1, 3, 4].into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait("all nodes name the same leader", FORMATION_TIMEOUT, |cluster| {
        cluster.view(2).is_some() && cluster.agreed_leaders("t").is_some()
    });
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 3);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovered_node_dials_no_peer_and_is_joined_beside_an_abandoned_node() {
    let _machine = lock::machine_shared();
    let mut cluster = start("abandoned-node-runs");
    cluster.create_on_nodes("t", &[&[5, 1, 3]], &[]);
    cluster.fill("t", 0, 3, 10);
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    (1..=5).for_each(|node| cluster.kill(node));
    let former_peer = TcpListener::bind(cluster.raft_address(4)).unwrap();
    former_peer.set_nonblocking(true).unwrap();
    recover_and_start(&mut cluster, 5);
    assert_eq!(former_peer.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    cluster.spawn(1);
    cluster.wait("the abandoned node runs", FORMATION_TIMEOUT, |cluster| cluster.health(1).is_some());
    cluster.wipe(2);
    cluster.restart(2);
    cluster.wait("node 2 names the recovered leader", FORMATION_TIMEOUT, |cluster| {
        cluster.view(2).and_then(|view| view.leaders("t")).is_some_and(|leaders| leaders[&0] == 5)
    });
}

/// The metadata that the empty node copies begins with the recovery, in which it was the only node.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovered_node_can_be_replaced_once_its_cluster_has_grown_again() {
    let _machine = lock::machine_shared();
    let mut cluster = start("recovered-and-replaced");
    (1..=5).for_each(|node| cluster.kill(node));
    recover_and_start(&mut cluster, 5);
    for node in 1..=4 {
        cluster.wipe(node);
        cluster.restart(node);
    }
    cluster.create_on_nodes("t", &[&[5, 1, 3]], &[]);
    cluster.fill("t", 0, 3, 10);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.kill(5);
    cluster.wipe(5);
    cluster.restart(5);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 3);
}
