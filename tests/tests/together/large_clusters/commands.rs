//! Commands fail instead of skipping records or undoing a drain.

use chronik_tests::process::Process;

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_failed_search_by_time_does_not_reset_a_group_to_the_end() {
    let _machine = lock::machine_shared();
    let mut cluster = start("failed-time-search");
    cluster.allow_in_log("segment");
    fill_segments(&mut cluster, &[2]);
    cluster.stop(2);
    corrupt_oldest_segment(&cluster, 2);
    cluster.restart(2);
    let (code, output) = cluster.try_command("group reset readers --topic t --to 1h");
    assert!(code == Some(1) && output.contains("t-0 cannot be searched by time"), "{output}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_drain_that_waits_delays_no_other_partition_and_undoes_no_later_drain() {
    let _machine = lock::machine_shared();
    let mut cluster = start("outdated-plan");
    // This partition cannot move while node 2 is down. The others are more than a command moves at a time.
    cluster.create_on_nodes("first", &[&[1, 2]], &[]);
    cluster.create_on_nodes("t", &[[1].as_slice(); 55], &[]);
    cluster.kill(2);
    cluster.wait("node 2 is fenced", FORMATION_TIMEOUT, |cluster| {
        cluster.view(1).is_some_and(|view| view.brokers.len() == 4)
    });
    let log = cluster.directory().join("drain.log");
    let mut drain = Command::new(server_binary());
    drain.args(["cluster", "drain", "1", "-b", &cluster.address(1)]);
    let _drain = Process::start("drain", &mut drain, &log).unwrap();
    let has_printed = |text: &str| fs::read_to_string(&log).unwrap().contains(text);
    cluster.wait("one move is left", FORMATION_TIMEOUT, |_| has_printed("55 of 56"));
    // The waiting move may lead to this node.
    _ = cluster.try_command("cluster drain 5 --timeout 5");
    cluster.restart(2);
    cluster.run_command("cluster drain 5");
    cluster.wait("the first drain ends", FORMATION_TIMEOUT, |_| has_printed("node 1 is drained"));
    assert!(cluster.view(3).unwrap().topics["t"].values().all(|partition| !partition.replicas.contains(&5)));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_rebalance_elects_no_preferred_leader_that_is_down() {
    let _machine = lock::machine_shared();
    let mut cluster = start("rebalance-beside-dead-node");
    cluster.create_on_nodes("t", &[&[5, 1, 2]], &[]);
    cluster.kill(5);
    cluster.wait("node 5 is down", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("(4 up)")
    });
    cluster.run_command("cluster rebalance --timeout 30");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_rebalance_elects_no_preferred_leader_behind_a_cut_link() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with(
        "rebalance-beside-cut-link",
        Options::five_nodes().shards(&[1; 5]).with_proxies(),
    );
    cluster.create_on_nodes("t", &[&[1, 2, 3], &[2, 3, 4], &[3, 4, 5], &[4, 5, 1], &[5, 1, 2]], &[]);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.network_faults().block_between(4, 5);
    cluster.wait("the two nodes lead nothing", FORMATION_TIMEOUT, |cluster| {
        cluster.agreed_leaders("t").is_some_and(|leaders| leaders[&3] < 4 && leaders[&4] < 4)
    });
    cluster.wait("node 3, which reaches both, is not safe to stop", FORMATION_TIMEOUT, |cluster| {
        http::get(&cluster.admin_address(3), "/health/safe-to-stop")
            .is_ok_and(|(_, body)| body.contains("partitions could lose"))
    });
    let (code, output) = cluster.try_command("cluster rebalance --timeout 60");
    assert!(
        code == Some(0) && output.contains("cannot reach all other nodes, so other nodes go on"),
        "{output}"
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_drain_does_not_wait_for_a_node_that_has_just_been_paused() {
    let _machine = lock::machine_shared();
    let mut cluster = start("drain-beside-paused-node");
    cluster.create_on_nodes("t", &[[1, 2, 3].as_slice(); 4], &[]);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.pause(5);
    // A request to the paused node would take longer than this.
    cluster.run_command("cluster drain 3 --timeout 33");
    assert!((0..4).all(|partition| cluster.replicas("t", partition).contains(&4)));
    cluster.resume(5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_is_not_safe_to_stop_while_a_majority_needs_it() {
    let _machine = lock::machine_shared();
    let mut cluster = start("safe-to-stop");
    for (topic, nodes) in [("three", &[1, 2, 3][..]), ("two", &[2, 4]), ("one", &[4])] {
        cluster.create_on_nodes(topic, &[nodes], &[]);
    }
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let check = |admin: &str, wait_s: u64| {
        http::send(admin, "GET", &format!("/health/safe-to-stop?wait_s={wait_s}"), "", 2 * FORMATION_TIMEOUT)
            .unwrap()
    };
    assert!((1..=5).all(|node| check(&cluster.admin_address(node), 30).0 == 200));
    cluster.stop(2);
    cluster.wait("a partition needs node 3", FORMATION_TIMEOUT, |cluster| {
        check(&cluster.admin_address(3), 0).1.contains("1 partitions could lose their majority")
    });
    assert_eq!([1, 4].map(|node| check(&cluster.admin_address(node), 1).0), [503, 200]);
    let admin = cluster.admin_address(3);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| check(&admin, FORMATION_TIMEOUT.as_secs()));
        cluster.restart(2);
        assert_eq!(waiting.join().unwrap().0, 200);
    });
    // No record arrives, so this node stays in the ISR.
    cluster.stop(2);
    restart_with_full_disk(&mut cluster, 2);
    cluster.wait_in_sync("three", FORMATION_TIMEOUT);
    assert_eq!(check(&admin, 3).0, 503);
    let (status, body) = http::get(&cluster.admin_address(2), "/health/ready").unwrap();
    assert!(status == 503 && body.contains("disk_reserve exceeds the size of the disk"), "{body}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_new_topic_avoids_dead_nodes_that_are_not_fenced_yet() {
    let _machine = lock::machine_shared();
    // Without racks, which would take precedence for one replica.
    let mut cluster = Cluster::start_with("topic-beside-dead-nodes", Options::default().shards(&[2; 5]));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("the others have noticed", FORMATION_TIMEOUT, |cluster| {
        let has_noticed =
            |body: String| [4, 5].iter().all(|dead| body.contains(&format!("node {dead} is unreachable")));
        (1..=3).all(|node| {
            http::get(&cluster.admin_address(node), "/health").is_ok_and(|(_, body)| has_noticed(body))
        })
    });
    cluster.run_command("topic create t --partitions 10 --replicas 3");
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_removal_chooses_no_majority_of_voters_that_have_just_lost_their_power() {
    let _machine = lock::machine_shared();
    // The removal must arrive before their connections time out.
    let mut options = Options::default().shards(&[1; 5]);
    options.settings.push("election_timeout_ms = 1500".to_owned());
    let mut cluster = Cluster::start_with("removal-beside-silent-voters", options);
    cluster
        .wait("all nodes vote", FORMATION_TIMEOUT, |cluster| super::life_cycle::voters(cluster).len() == 5);
    let status = cluster.run_command("cluster status");
    let controller = (1..=5).find(|node| status.contains(&format!("active controller {node}"))).unwrap();
    // The lowest ids are preferred as voters.
    let others = Vec::from_iter((1..=5).filter(|node| *node != controller));
    others[..2].iter().for_each(|node| cluster.pause(*node));
    for command in
        [format!("cluster remove {} --timeout 40", others[3]), "topic create t --replicas 1".to_owned()]
    {
        program::run(
            &command,
            Command::new(server_binary()).args(command.split(' ')).args(["-b", &cluster.address(controller)]),
        );
    }
    others[..2].iter().for_each(|node| cluster.resume(*node));
    cluster.allow_in_log("was removed from the cluster");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_internal_topic_keeps_its_configured_replication_factor() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("internal-factor", super::life_cycle::options(5, &[]));
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.run_command("consume t --group g --from beginning --until-end");
    let (code, output) = cluster.try_command("topic alter __consumer_offsets --replicas 2");
    assert!(code == Some(1) && output.contains("lower offsets.topic.replication.factor"), "{output}");
    for count in [4, 3] {
        cluster.run_command(&format!("topic alter __consumer_offsets --replicas {count}"));
    }
    let status = cluster.run_command("cluster status");
    assert!(!status.contains("drain"), "{status}");
}
