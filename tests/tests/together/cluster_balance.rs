//! Tests that partition leaders are spread evenly over the nodes, and over the shards of each node. This must
//! hold for a new topic, after a restart, and after `cluster rebalance`.

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::{http, lock};
use serde_json::Value;

/// Returns the number of partitions that each shard of each node leads, according to `cluster status`.
fn leaders_per_shard(cluster: &Cluster) -> Vec<Vec<u64>> {
    let status: Value = serde_json::from_str(&cluster.run_command("cluster status --json")).unwrap();
    let shards = |node: &Value| {
        node["shards"].as_array().unwrap().iter().map(|shard| shard["leads"].as_u64().unwrap()).collect()
    };
    status["nodes"].as_array().unwrap().iter().map(shards).collect()
}

#[test]
fn every_shard_leads_its_share() {
    let _machine = lock::machine_shared();
    // Use different shard counts, so that the controller has to know each node's count.
    let mut cluster = Cluster::start_with("balance", Options::default().shards(&[3, 2, 3]));
    cluster.run_command("topic create wide --partitions 18");
    let even = [vec![2, 2, 2], vec![3, 3], vec![2, 2, 2]];
    cluster.wait("the leaders are spread evenly over the shards", FORMATION_TIMEOUT, |cluster| {
        leaders_per_shard(cluster) == even
    });
    // On a busy machine, a leadership may move again for a moment.
    cluster.wait("the table shows the leaders of each shard", FORMATION_TIMEOUT, |cluster| {
        cluster.run_command("cluster status").contains("LEADERS PER SHARD  MIB PER SHARD\n1     2 2 2 ")
    });
    let get = |path| http::get(&cluster.admin_address(2), path).unwrap().1;
    let metrics = get("/metrics");
    assert!(metrics.contains("chronik_shard_leaders{shard=\"1\"} "), "{metrics}");
    assert!(metrics.contains("chronik_shard_size_bytes{shard=\"1\"} "), "{metrics}");
    let partitions: Value = serde_json::from_str(&get("/v1/partitions")).unwrap();
    let mut rows = partitions["partitions"].as_array().unwrap().iter();
    assert!(rows.all(|row| row["shard"] == row["group"].as_u64().unwrap() % 2), "{partitions}");

    cluster.stop(3);
    cluster.restart(3);
    cluster.wait("node 3 leads its share again", FORMATION_TIMEOUT, |cluster| {
        leaders_per_shard(cluster) == even
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn rebalance_repairs_leaders_that_share_a_shard() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("rebalance", Options::default().shards(&[3, 3, 3]));
    cluster.run_command("topic create wide --partitions 9");
    // Assign leaders as earlier versions did, where the Raft group id determined both the node and the shard.
    let (_, partitions) = http::get(&cluster.admin_address(1), "/v1/partitions").unwrap();
    let partitions: Value = serde_json::from_str(&partitions).unwrap();
    for row in partitions["partitions"].as_array().unwrap().iter().filter(|row| row["topic"] == "wide") {
        let node = row["shard"].as_u64().unwrap() + 1;
        cluster.run_command(&format!("cluster move-leader wide {} {node}", row["partition"]));
    }
    let uneven = [[3, 0, 0], [0, 3, 0], [0, 0, 3]];
    cluster.wait("each node has all its leaders on one shard", FORMATION_TIMEOUT, |cluster| {
        leaders_per_shard(cluster) == uneven
    });
    cluster.run_command("cluster rebalance");
    cluster.wait("the leaders are spread evenly over the shards", FORMATION_TIMEOUT, |cluster| {
        leaders_per_shard(cluster) == [[1; 3]; 3]
    });
    assert_eq!(cluster.run_command("cluster rebalance --dry-run"), "balanced: nothing to move\n");
}
