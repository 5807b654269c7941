//! Tests that a drained node gets no replicas of new partitions, and that `cluster health` warns about risky
//! configurations.

use std::collections::BTreeSet;

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::lock;

/// Returns the nodes that host replicas of a topic, and the topic's replication factor.
fn replicas(cluster: &mut Cluster, topic: &str) -> (Vec<i32>, usize) {
    cluster.wait_leaders(topic, FORMATION_TIMEOUT);
    let partitions = &cluster.view(1).unwrap().topics[topic];
    let nodes: BTreeSet<i32> = partitions.values().flat_map(|partition| partition.replicas.clone()).collect();
    (Vec::from_iter(nodes), partitions[&0].replicas.len())
}

#[test]
fn a_drained_node_gets_no_partitions_until_it_is_added_again() {
    let _machine = lock::machine_shared();
    let options = Options { settings: Vec::new(), ..Options::default() };
    let mut cluster = Cluster::start_with("drained", options.shards(&[1, 1, 1]));
    // A node that has no replicas because a replication factor was lowered does not count as drained.
    cluster.run_command("topic create shrunk");
    cluster.run_command("topic alter shrunk --replicas 1");
    assert!(!cluster.run_command("cluster status").contains("drain"));
    cluster.run_command("topic create before --partitions 3 --replicas 2");
    cluster.run_command("cluster drain 3");
    cluster.stop(3);
    cluster.restart(3);
    cluster.run_command("topic create after --partitions 6");
    cluster.run_command("topic alter before --partitions 6");
    cluster.run_command("cluster rebalance");
    assert_eq!(replicas(&mut cluster, "after"), (vec![1, 2], 2));
    assert_eq!(replicas(&mut cluster, "before"), (vec![1, 2], 2));
    assert!(cluster.run_command("cluster status").contains("up, drained"));

    cluster.run_command("cluster add 3");
    cluster.run_command("topic create again --partitions 3");
    assert_eq!(replicas(&mut cluster, "again"), (vec![1, 2, 3], 3));
}

#[test]
fn health_warns_of_few_replicas_and_of_node_files_that_disagree() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::prepare("warnings", Options::default().shards(&[1, 1, 1]));
    cluster.set_extra_config(2, "[kafka.log]\nretention.ms = 5000\n");
    cluster.start_all();
    for (name, factor) in [("one", 1), ("two", 2), ("three", 3)] {
        cluster.run_command(&format!("topic create {name} --replicas {factor}"));
    }
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let health = cluster.run_command("cluster health");
    let warnings: Vec<&str> = health.lines().filter_map(|line| line.strip_prefix("warning: ")).collect();
    let expected = [
        "1 topic(s) have one replica and lose records if its disk fails: one;",
        "1 topic(s) have two replicas and are unavailable while either is down: two;",
        "the nodes disagree on log.retention.ms: 5000 on node 2, no value on node 1 and 3;",
    ];
    assert_eq!(warnings.len(), expected.len(), "{health}");
    assert!(warnings.iter().zip(expected).all(|(found, expected)| found.starts_with(expected)), "{health}");
    let logs: String = cluster.ids().into_iter().map(|id| cluster.log(id)).collect();
    assert!(logs.contains("a topic with two replicas is unavailable"));
}
