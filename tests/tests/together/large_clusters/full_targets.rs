//! No command and no reassignment moves a partition to a node whose disk is full.

use super::*;

#[test]
fn a_node_with_a_full_disk_gets_no_replica_until_it_has_space() {
    let _machine = lock::machine_shared();
    let mut cluster = start("full-target");
    cluster.create_on_nodes("t", &[&[1], &[1], &[2], &[3], &[4]], &[]);
    cluster.stop(5);
    cluster.set_extra_settings(5, &["disk_reserve = \"1000000GiB\""]);
    cluster.restart(5);
    cluster.wait("node 5 tells the others of its full disk", FORMATION_TIMEOUT, |cluster| {
        cluster.log(5).contains("the disk of this node is full")
    });

    let (code, output) = cluster.try_command("cluster drain 1");
    assert!(code == Some(0) && output.contains("node 5 has a full disk"), "{output}");
    cluster.run_command("cluster rebalance");
    let (code, output) = cluster.try_command("topic alter t --replicas 4");
    assert!(code == Some(1) && output.contains("have disk space"), "{output}");
    cluster.run_command("topic alter t --replicas 1");
    assert!((0..5).all(|partition| !cluster.replicas("t", partition).contains(&5)));

    cluster.reassign("t", &[5]);
    let (code, output) = cluster.try_command("cluster rebalance --timeout 3");
    assert!(code == Some(1) && output.contains("timed out"), "{output}");
    cluster.fill("t", 0, 10, 100);
    cluster.stop(5);
    cluster.set_extra_settings(5, &[]);
    cluster.restart(5);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [5]);
    assert_eq!(cluster.readable("t"), 10);
}
