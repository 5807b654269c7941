//! No command and no reassignment moves a partition to a node whose disk is full, or makes it depend on one.

use chronik_tests::loopdisk::LoopDisk;

use super::*;

fn free_disk(cluster: &mut Cluster, node: i32) {
    cluster.stop(node);
    cluster.set_extra_settings(node, &[]);
    cluster.restart(node);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_shrink_waits_while_writes_would_need_a_full_disk() {
    let _machine = lock::machine_shared();
    let mut cluster = start("full-shrink");
    let minimum = |count| [("min.insync.replicas", count)];
    cluster.create_on_nodes("majority", &[&[1, 2, 5]], &minimum("1"));
    cluster.create_on_nodes("alone", &[&[1, 2, 5]], &minimum("1"));
    cluster.create_on_nodes("minimum", &[&[1, 2, 3, 5]], &minimum("3"));
    cluster.create_on_nodes("spare", &[&[1, 2, 3, 5]], &minimum("2"));
    cluster.create_on_nodes("freed", &[&[1, 2, 5]], &minimum("2"));
    cluster.stop(5);
    restart_with_full_disk(&mut cluster, 5);

    let waiting: [(&str, &[i32]); 3] = [("majority", &[2, 5]), ("alone", &[5]), ("minimum", &[2, 3, 5])];
    let completing: [(&str, &[i32]); 2] = [("spare", &[2, 3, 5]), ("freed", &[1, 2])];
    waiting.iter().chain(&completing).for_each(|(topic, nodes)| cluster.reassign(topic, nodes));
    let wait_for = |cluster: &mut Cluster, moves: &[(&str, &[i32])]| {
        cluster.wait("the moves are complete", FORMATION_TIMEOUT, |cluster| {
            moves.iter().all(|(topic, nodes)| cluster.replicas(topic, 0) == *nodes)
        });
    };
    wait_for(&mut cluster, &completing);
    // A restart takes the leaving replica out of the ISR.
    cluster.stop(1);
    cluster.restart(1);
    for (topic, _) in waiting {
        cluster.fill(topic, 0, 10, 100);
        assert!(cluster.replicas(topic, 0).contains(&1), "{topic}");
    }
    free_disk(&mut cluster, 5);
    wait_for(&mut cluster, &waiting);
    waiting.iter().for_each(|(topic, _)| assert_eq!(cluster.readable(topic), 10));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_rebalance_moves_replicas_off_a_full_disk() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("full-source", super::life_cycle::options(5, &[]));
    cluster.create_on_nodes("t", &[[1, 2, 3].as_slice(); 10], &[]);
    (0..10).for_each(|partition| cluster.fill("t", partition, 10, 100));
    cluster.stop(3);
    restart_with_full_disk(&mut cluster, 3);
    cluster.run_command("cluster rebalance");
    let replicas = Vec::from_iter((0..10).flat_map(|partition| cluster.replicas("t", partition)));
    let count_on = |node| replicas.iter().filter(|host| **host == node).count();
    assert!((1..=5).all(|node| count_on(node) == 6), "{replicas:?}");
    assert_eq!(cluster.readable("t"), 100);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_with_a_full_disk_gets_no_replica_until_it_has_space() {
    let _machine = lock::machine_shared();
    let mut cluster = start("full-target");
    cluster.create_on_nodes("t", &[&[1], &[1], &[2], &[3], &[4]], &[]);
    cluster.stop(5);
    restart_with_full_disk(&mut cluster, 5);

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
    // After a restart, the leader does not yet know of the full disk.
    for node in [5, cluster.leader("t", 0)] {
        cluster.stop(node);
        cluster.restart(node);
        assert_eq!(cluster.try_command("cluster rebalance --timeout 4").0, Some(1), "the move waits");
    }
    cluster.fill("t", 0, 10, 100);
    free_disk(&mut cluster, 5);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [5]);
    assert_eq!(cluster.readable("t"), 10);
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn an_idle_node_notices_that_another_program_has_filled_its_disk() {
    let _machine = lock::machine_shared();
    check_idle_node(|disk| _ = disk.fill(16 << 10));
    check_idle_node(|disk| {
        let create = |number: &u32| fs::write(disk.path().join(format!("filler{number}")), "").is_ok();
        assert!((0..10_000).take_while(create).count() < 10_000, "no inode is left");
    });
}

/// `fill` creates files whose names begin with `filler`.
fn check_idle_node(fill: impl FnOnce(&LoopDisk)) {
    let Some(disk) = LoopDisk::mount_with_inodes(1024, 500) else { return };
    let mut cluster =
        Cluster::start_with("full-idle", Options::five_nodes().data_dir(5, &disk.path().join("data")));
    cluster.create_on_nodes("t", &[&[1], &[2], &[3], &[4]], &[]);
    cluster.run_command("cluster health --wait");
    // By now, the last measurement that a record has caused is over.
    std::thread::sleep(Duration::from_secs(3));
    fill(&disk);
    cluster.wait("node 5 reports its disk", FORMATION_TIMEOUT, |cluster| {
        cluster.log(5).contains("free disk space has reached disk_reserve")
    });

    cluster.reassign("t", &[5]);
    assert_eq!(cluster.try_command("cluster rebalance --timeout 3").0, Some(1));
    cluster.fill("t", 0, 10, 100);
    program::run("rm", Command::new("sh").args(["-c", "rm filler*"]).current_dir(disk.path()));
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| cluster.replicas("t", 0) == [5]);
    assert_eq!(cluster.readable("t"), 10);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn recovered_and_new_partitions_avoid_a_full_disk() {
    let _machine = lock::machine_shared();
    let mut cluster = start("full-recovery");
    cluster.create_on_nodes("busy", &[&[1, 2], &[1, 2], &[1, 2], &[1, 2]], &[]);
    cluster.create_on_nodes("alone", &[&[4], &[4], &[4]], &[]);
    cluster.create_on_nodes("pair", &[&[4, 1], &[4, 2], &[4, 3]], &[]);
    cluster.stop(5);
    restart_with_full_disk(&mut cluster, 5);
    cluster.run_command("topic create new --partitions 5 --replicas 1");
    assert!((0..5).all(|partition| cluster.replicas("new", partition) != [5]));
    cluster.reassign("alone", &[5]);
    cluster.kill(4);
    cluster.wait("the partitions are recovered", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster recover-partitions --dead-nodes 4 --accept-loss").0 == Some(0)
    });
    for (topic, partition) in
        ["alone", "pair", "new"].into_iter().flat_map(|topic| (0..3).map(move |at| (topic, at)))
    {
        cluster.fill(topic, partition, 10, 100);
        assert!(!cluster.replicas(topic, partition).contains(&5), "{topic}-{partition}");
    }
}
