//! Nodes that share their WAL writes lose nothing in a crash. Shards share them only while they keep up with their load, which
//! needs the machine.

use std::time::Duration;

use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::process::eventually;
use chronik_tests::{bench_run, http, lock, paths};

/// Longer than the load, whose end also ends the wait.
const TIMEOUT: Duration = Duration::from_secs(90);
const SHARED_WRITES: &str = "chronik_shared_wal_writes_total";

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn five_nodes_that_share_their_writes_lose_nothing_when_each_is_killed_under_load() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start_with("shared-cluster", cluster::Options::five_nodes().shards(&[4; 5]));
    let directory = paths::scratch("shared-cluster");
    let load = "-t t -m end-to-end -p 40 -r 3 -c 500 --key-pattern random --rate-limit 1000 -w 0s -d 60s -X enable.idempotence=true --validate";
    let mut bench = bench_run::start(&cluster.bootstrap(), load, &directory);
    let mut killed_count = 0;
    for node in cluster.ids() {
        let mut is_over = false;
        eventually("the node shares its writes", TIMEOUT, || {
            is_over = bench.try_wait().unwrap().is_some();
            is_over || http::metric(&cluster.admin_address(node), SHARED_WRITES) > 100.0
        });
        if !is_over {
            cluster.kill(node);
            cluster.restart(node);
            cluster.wait_in_sync("t", FORMATION_TIMEOUT);
            killed_count += 1;
        }
    }
    bench_run::wait_for_report(bench, &directory).assert_success();
    assert!(killed_count > 0, "no node has shared its writes");
}
