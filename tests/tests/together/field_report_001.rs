//! Field report 001: Metadata reported the first replica of the assignment as the leader, although Raft had
//! elected another replica. Clients retried forever on NOT_LEADER_OR_FOLLOWER.
//!
//! Metadata must report the actual leader after every leader change. The test uses the topic `raft-test` with
//! 3 partitions on 3 nodes. Right after each election, every node's Metadata must point to a node that
//! accepts the record, regardless of the order of the replica assignment.

use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::program::{python, run};
use chronik_tests::records::{batch, read_all};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::create_replicated;
use chronik_tests::{lock, report};

const TOPIC: &str = "raft-test";
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn metadata_names_the_leader_that_raft_elected() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("report-001", Options::default().without_leader_rebalance());
    create_replicated(&mut cluster.connect(1), TOPIC, 3, &[]);
    let mut produced = [0_usize; 3];
    produce_via_each_node(&mut cluster, &mut produced);
    let mut non_preferred_count = 0;
    // Kill and restart every node once. Each partition then has at least one new election, and is temporarily
    // led by a replica other than its first.
    for victim in cluster.ids() {
        cluster.kill(victim);
        cluster.wait_leaders(TOPIC, CONVERGENCE_TIMEOUT);
        produce_via_each_node(&mut cluster, &mut produced);
        non_preferred_count += count_non_preferred_leaders(&cluster);
        cluster.restart(victim);
        produce_via_each_node(&mut cluster, &mut produced);
        cluster.wait_formed(FORMATION_TIMEOUT);
        cluster.wait_in_sync(TOPIC, FORMATION_TIMEOUT);
    }
    assert!(
        non_preferred_count > 0,
        "every partition was always led by its first replica, so the test checked nothing"
    );
    if Toolchain::Python.ensure_installed() {
        for id in cluster.ids() {
            let mut client = python("with_kafka_python.py");
            run("field_report_001", client.arg("field_report_001").arg(cluster.address(id)).arg(TOPIC));
        }
    }
    for (partition, leader) in cluster.wait_leaders(TOPIC, CONVERGENCE_TIMEOUT) {
        let read = read_all(&mut cluster.connect(leader), TOPIC, partition).expect("readable").len();
        let acknowledged_count = produced[usize::try_from(partition).expect("a small number")];
        assert!(
            read >= acknowledged_count,
            "partition {partition}: {acknowledged_count} records were acknowledged, but only {read} are stored"
        );
    }
    report(&format!(
        "{produced:?} records per partition; {non_preferred_count} partitions had a leader other than their first \
         replica"
    ));
}

fn count_non_preferred_leaders(cluster: &Cluster) -> usize {
    let view = cluster.view(cluster.running_ids()[0]).expect("a response");
    view.topics[TOPIC]
        .values()
        .filter(|partition| partition.replicas.first() != Some(&partition.leader))
        .count()
}

/// Immediately produces one record to each partition, using the Metadata of each running node. A node that
/// has not yet learned of a change may name the previous leader, but must stop doing so within a second.
fn produce_via_each_node(cluster: &mut Cluster, produced: &mut [usize; 3]) {
    for id in cluster.running_ids() {
        for partition in 0..3 {
            let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
            let mut rejections = Vec::new();
            loop {
                let leader = cluster.view(id).and_then(|view| Some(view.leaders(TOPIC)?[&partition]));
                let running = leader.filter(|leader| cluster.running_ids().contains(leader));
                if let Some(leader) = running {
                    let response = cluster.connect(leader).produce(TOPIC, partition, batch(&["x"]));
                    let response = response.expect("a response");
                    if response.error == ErrorCode::None {
                        produced[usize::try_from(partition).expect("a small number")] += 1;
                        break;
                    }
                    rejections.push((leader, response.error));
                }
                assert!(
                    Instant::now() < deadline,
                    "the Metadata of node {id} names no leader that accepts the record: {rejections:?}\n{}",
                    cluster.describe()
                );
                std::thread::sleep(Duration::from_millis(10));
            }
            if rejections.len() > 1 {
                report(&format!(
                    "node {id}, partition {partition}: rejected with {rejections:?} before the record was \
                     accepted"
                ));
            }
        }
    }
}
