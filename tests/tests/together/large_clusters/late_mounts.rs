//! A disk is mounted after its node has started. Renaming a directory hides it as a mount would.

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_first_health_report_after_a_mount_has_it_and_the_new_disk_stays_untouched() {
    let _machine = lock::machine_shared();
    let mut cluster = start("hidden-directories");
    cluster.create_on_nodes("t", &[&[4]], &SMALL_SEGMENTS);
    let (data_dir, hidden) = (cluster.data_dir(4), cluster.directory().join("hidden"));
    let is_reported =
        |cluster: &Cluster| cluster.health(4).unwrap().body.to_string().contains("directory_hidden");
    for path in [data_dir.join("data"), data_dir.join("wal"), data_dir] {
        fs::rename(&path, &hidden).unwrap();
        assert!(is_reported(&cluster), "{} is missing", path.display());
        fs::create_dir(&path).unwrap();
        cluster.fill("t", 0, 3, 600_000);
        assert!(is_reported(&cluster), "{} is another directory", path.display());
        // This fails unless the directory is still empty.
        fs::rename(&hidden, &path).unwrap();
        assert!(!is_reported(&cluster));

        fs::rename(&path, &hidden).unwrap();
        let (code, problems) = cluster.try_command("cluster health");
        assert!(code == Some(1) && problems.contains("node 4 would not find its data"), "{problems}");
        fs::rename(&hidden, &path).unwrap();
    }
    cluster.stop(4);
    cluster.restart(4);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 9);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn nodes_on_replaced_directories_are_named_while_there_is_no_active_controller() {
    let _machine = lock::machine_shared();
    let mut cluster = start("replaced-directories");
    cluster.allow_in_log("its data directory is empty");
    cluster.allow_in_log("is registered with data directory");
    cluster.create_on_nodes("t", &[&[1, 4, 5]], &[]);
    cluster.fill("t", 0, 10, 100);
    let other_directory = |cluster: &Cluster, node: i32| cluster.directory().join(format!("disk{node}"));
    for node in 1..=3 {
        cluster.stop(node);
        fs::rename(cluster.data_dir(node), other_directory(&cluster, node)).unwrap();
        cluster.restart(node);
        cluster.wait_healthy(FORMATION_TIMEOUT);
    }
    let swap_directories = |cluster: &mut Cluster| {
        (1..=3).for_each(|node| cluster.kill(node));
        for node in 1..=3 {
            let aside = cluster.directory().join("aside");
            fs::rename(cluster.data_dir(node), &aside).unwrap();
            fs::rename(other_directory(cluster, node), cluster.data_dir(node)).unwrap();
            fs::rename(&aside, other_directory(cluster, node)).unwrap();
            cluster.spawn(node);
        }
    };

    // Nodes 4 and 5 are still registered, and refuse the others at first.
    swap_directories(&mut cluster);
    wait_until_named(&mut cluster);

    // Now every node accepts every other, and node 1's own metadata knows of no replacement.
    (1..=5).for_each(|node| cluster.kill(node));
    let log_bytes = [1, 4].map(|node| (node, cluster.log(node).len()));
    (1..=5).for_each(|node| cluster.spawn(node));
    wait_until_named(&mut cluster);
    cluster.wait("the server logs name the cause", FORMATION_TIMEOUT, |cluster| {
        log_bytes.iter().all(|(node, bytes)| cluster.log(*node)[*bytes..].contains("node 1 cannot vote"))
    });

    swap_directories(&mut cluster);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 10);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_original_under_a_disk_that_it_was_copied_to_never_serves_or_votes() {
    let _machine = lock::machine_shared();
    let mut cluster = start("copied-directories");
    cluster.allow_in_log("outdated copy");
    cluster.create_on_nodes("t", &[&[3, 2, 1]], &[]);
    cluster.create_on_nodes("only", &[&[3]], &[]);
    let fill =
        |cluster: &Cluster| ["t", "only"].into_iter().for_each(|topic| cluster.fill(topic, 0, 10, 100));
    fill(&cluster);
    let other_copy = |cluster: &Cluster, node: i32| cluster.directory().join(format!("copy{node}"));
    for node in [2, 3] {
        cluster.stop(node);
        program::run(
            "cp",
            Command::new("cp").arg("-a").arg(cluster.data_dir(node)).arg(other_copy(&cluster, node)),
        );
        cluster.restart(node);
        cluster.wait_healthy(FORMATION_TIMEOUT);
    }
    fill(&cluster);
    let swap_copies = |cluster: &Cluster| {
        for node in [2, 3] {
            let aside = cluster.directory().join("aside");
            fs::rename(cluster.data_dir(node), &aside).unwrap();
            fs::rename(other_copy(cluster, node), cluster.data_dir(node)).unwrap();
            fs::rename(&aside, other_copy(cluster, node)).unwrap();
        }
    };

    // No leader survives that could notice the missing entries, and the two copies are a majority of `t`.
    (1..=5).for_each(|node| cluster.kill(node));
    swap_copies(&cluster);
    [1, 4, 5].into_iter().for_each(|node| cluster.spawn(node));
    for _ in 0..2 {
        [2, 3].into_iter().for_each(|node| cluster.spawn(node));
        for node in [2, 3] {
            eventually("the copy has exited", FORMATION_TIMEOUT, || cluster.has_exited(node));
            assert!(cluster.log(node).lines().last().unwrap().contains("is an outdated copy"));
        }
    }
    swap_copies(&cluster);
    [2, 3].into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(["t", "only"].map(|topic| cluster.readable(topic)), [20, 20]);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_outdated_copy_elects_no_leader_with_a_node_that_has_missed_its_start() {
    let _machine = lock::machine_shared();
    let mut cluster = start("copy-and-lagging-node");
    cluster.allow_in_log("outdated copy");
    cluster.allow_in_log("its data directory is empty");
    cluster.create_on_nodes("t", &[&[2, 3, 1]], &[]);
    cluster.fill("t", 0, 10, 100);
    let (original, disk) = (cluster.directory().join("original"), cluster.directory().join("disk"));
    [1, 3].into_iter().for_each(|node| _ = cluster.stop(node));
    program::run("cp", Command::new("cp").arg("-a").arg(cluster.data_dir(3)).arg(&original));
    cluster.restart(3);
    cluster.fill("t", 0, 10, 100);
    (2..=5).for_each(|node| cluster.kill(node));
    fs::rename(cluster.data_dir(3), &disk).unwrap();
    fs::rename(&original, cluster.data_dir(3)).unwrap();

    // Node 4 has no disk either, so it accepts the copy too.
    let disk_of_4 = cluster.directory().join("disk4");
    fs::rename(cluster.data_dir(4), &disk_of_4).unwrap();
    [1, 3, 4].into_iter().for_each(|node| cluster.spawn(node));
    for node in [1, 3] {
        cluster.wait("the node runs without a controller", FORMATION_TIMEOUT, |cluster| {
            let body = cluster.health(node).map(|health| health.body.to_string());
            body.is_some_and(|body| body.contains("no_controller"))
        });
    }
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!([1, 3].map(|node| http::metric(&cluster.admin_address(node), "chronik_leaders ")), [0.0; 2]);
    cluster.kill(4);
    cluster.wipe(4);
    fs::rename(&disk_of_4, cluster.data_dir(4)).unwrap();
    [2, 4, 5].into_iter().for_each(|node| cluster.spawn(node));
    eventually("the copy has exited", FORMATION_TIMEOUT, || cluster.has_exited(3));
    cluster.wipe(3);
    fs::rename(&disk, cluster.data_dir(3)).unwrap();
    cluster.spawn(3);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 20);
}

fn wait_until_named(cluster: &mut Cluster) {
    for (reporter, node) in [(1, 1), (4, 1), (4, 2), (4, 3)] {
        let cause = format!("node {node} cannot vote");
        cluster.wait(&format!("node {reporter} reports: {cause}"), FORMATION_TIMEOUT, |cluster| {
            let reasons = cluster.health(reporter).map(|health| health.reasons().concat());
            reasons.is_some_and(|reasons| reasons.contains(&cause) && !reasons.contains("--unsafe"))
        });
    }
    wait_for_problem(cluster, "node 3 cannot vote");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_does_not_start_without_the_disk_of_its_partition_files() {
    let _machine = lock::machine_shared();
    let mut cluster = start("late-partition-files");
    cluster.allow_in_log("it has no partitions");
    fill_segments(&mut cluster, &[2]);
    cluster.stop(2);
    let (mount_point, disk) = (cluster.data_dir(2).join("data"), cluster.directory().join("unmounted"));
    fs::rename(&mount_point, &disk).unwrap();
    fs::create_dir(&mount_point).unwrap();
    cluster.spawn(2);
    eventually("the node exits", FORMATION_TIMEOUT, || cluster.has_exited(2));
    assert!(cluster.log(2).contains("Mount its disk"));
    // This fails unless the mount point is still empty.
    fs::rename(&disk, &mount_point).unwrap();
    cluster.restart(2);
    assert_eq!(cluster.readable("t"), 5);
}
