//! A saturated network between the nodes slows producers down, and deposes no leader.

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn batches_that_take_longer_than_an_election_to_reach_a_follower_are_acknowledged() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("saturated-network", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("t", &[&[2, 3, 4]], &[]);
    cluster.kill(4);
    cluster.produce("t", 0, &["first"]);
    cluster.network_faults().limit_rate(400_000);
    // Each batch takes over two seconds. A busy machine may still cause an election, but not one for every batch.
    let value = "x".repeat(900_000);
    cluster.wait("a leader acknowledges three batches in a row", FORMATION_TIMEOUT, |cluster| {
        let leader = cluster.agreed_leaders("t").map(|leaders| leaders[&0]);
        leader.is_some_and(|leader| {
            let mut connection = cluster.connect(leader);
            (0..3).all(|_| {
                connection
                    .produce("t", 0, batch(&[&value]))
                    .is_ok_and(|produced| produced.error == ErrorCode::None)
            })
        })
    });
    assert!(cluster.running_ids().iter().any(|node| cluster.log(*node).contains("wait behind records")));
    cluster.network_faults().heal();
    cluster.restart(4);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert!(cluster.readable("t") >= 4);
}
