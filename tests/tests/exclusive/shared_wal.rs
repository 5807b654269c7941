//! Nodes that share their WAL writes lose nothing in a crash.
//!
//! Sharing begins with many small writes per second, which a slow machine cannot replicate among five nodes. The replicated load
//! is therefore light, and one node at a time also gets requests for partitions of its own.

use std::time::Duration;

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::wire::produce_request;
use chronik_tests::{bench_run, http, lock, paths};

const TIMEOUT: Duration = Duration::from_secs(60);
const SHARED_WRITES: &str = "chronik_shared_wal_writes_total";
const SHARDS: u16 = 6;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn five_nodes_that_share_their_writes_lose_nothing_when_each_is_killed_under_load() {
    let _machine = lock::machine_exclusive();
    let mut cluster =
        Cluster::start_with("shared-cluster", cluster::Options::five_nodes().shards(&[SHARDS; 5]));
    for node in cluster.ids() {
        cluster.create_on_nodes(&format!("own-{node}"), &[[node].as_slice(); SHARDS as usize], &[]);
    }
    let directory = paths::scratch("shared-cluster");
    let load = "-t t -m end-to-end -p 20 -r 3 -c 500 --key-pattern random --rate-limit 40 -w 0s -d 60s -X enable.idempotence=true --validate";
    let mut bench = bench_run::start(&cluster.bootstrap(), load, &directory);
    cluster.wait_in_sync("t", FORMATION_TIMEOUT);
    for node in cluster.ids() {
        let topic = format!("own-{node}");
        let count = produce_until_shared(&cluster, node, &topic);
        assert!(node > 1 || bench.try_wait().unwrap().is_none(), "the load has ended before the first kill");
        cluster.kill(node);
        cluster.restart(node);
        cluster.wait_in_sync("t", FORMATION_TIMEOUT);
        assert_eq!(cluster.readable(&topic), count);
    }
    bench_run::wait_for_report(bench, &directory).assert_success();
}

/// Sends requests with a record for each shard, until the node shares its writes. Returns the number of records.
fn produce_until_shared(cluster: &Cluster, node: i32, topic: &str) -> usize {
    let of_partition = |partition| produce_request(topic, partition, batch(&["record"]), -1);
    let (mut connection, mut count) = (cluster.connect(node), 0);
    let shared_writes = || http::metric(&cluster.admin_address(node), SHARED_WRITES);
    let before = shared_writes();
    eventually("the node shares its writes", TIMEOUT, || {
        for _ in 0..50 {
            let mut request = of_partition(0);
            request.topics[0].partitions = (0..SHARDS.into())
                .flat_map(|partition| of_partition(partition).topics.remove(0).partitions)
                .collect();
            let response = connection.produce_all(request).unwrap();
            assert!(response.topics[0].partitions.iter().all(|partition| partition.error == ErrorCode::None));
            count += usize::from(SHARDS);
            // A shard whose writes follow each other at once does not share them.
            std::thread::sleep(Duration::from_millis(1));
        }
        shared_writes() > before + 200.0
    });
    count
}
