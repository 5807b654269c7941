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
