//! Field report 002: after a restart, the Raft metadata of existing topics was not restored, and proposals
//! failed because they were made before a leader was elected.
//!
//! A restart with existing topics must work without manual steps. On three nodes, the test produces 50
//! records through node 1 and reads them back, kills node 1 with SIGKILL, produces 50 more through node 2
//! with acks=all, and reads all 100. Node 1 is then restarted and catches up. No record may be lost.

use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::program::{java, python, run};
use chronik_tests::records::read_all;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::create_replicated;
use chronik_tests::{lock, report};

#[test]
#[ignore = "needs Java and Python: run tests/run-ignored"]
fn restart_with_topics_and_a_killed_leader() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start_with("report-002", Options::default().without_leader_rebalance());
    check_leader_kill(&mut cluster);
    restart_with_topics(&mut cluster);
}

/// Uses kafka-python, as in the report. Each client bootstraps only from the node that the report names.
fn check_leader_kill(cluster: &mut Cluster) {
    if !Toolchain::Python.ensure_installed() {
        return;
    }
    let topic = "chaos-002";
    create_replicated(&mut cluster.connect(1), topic, 1, &[]);
    let client = |cluster: &Cluster, node: i32, first: i32, total: i32| {
        let mut client = python("with_kafka_python.py");
        client.arg("field_report_002").arg(cluster.address(node)).arg(topic);
        run("field_report_002", client.arg(first.to_string()).arg(total.to_string()));
    };
    client(cluster, 1, 0, 50);
    cluster.kill(1);
    client(cluster, 2, 50, 100);
    cluster.restart(1);
    cluster.wait_formed(FORMATION_TIMEOUT);
    cluster.wait_in_sync(topic, FORMATION_TIMEOUT);
    // Check that node 1 has caught up completely. With node 3 down, a majority is not possible without node
    // 1.
    cluster.kill(3);
    client(cluster, 1, 100, 100);
    cluster.restart(3);
    cluster.wait_formed(FORMATION_TIMEOUT);
}

/// Stops and restarts all nodes. Every topic must be served again and accept records without manual steps.
fn restart_with_topics(cluster: &mut Cluster) {
    for n in 0..5 {
        let topic = format!("kept-{n}");
        create_replicated(&mut cluster.connect(n % 3 + 1), &topic, 3, &[]);
        for partition in 0..3 {
            cluster.produce(&topic, partition, &["before"]);
        }
    }
    for clean in [true, false] {
        for id in cluster.ids() {
            match clean {
                true => report(&format!("node {id} stopped in {:?}", cluster.stop(id))),
                false => cluster.kill(id),
            }
        }
        cluster.start_all();
        for n in 0..5 {
            let topic = format!("kept-{n}");
            for partition in 0..3 {
                let (mut connection, _) = cluster.produce(&topic, partition, &["after"]);
                let read = read_all(&mut connection, &topic, partition).expect("readable").len();
                assert_eq!(read, if clean { 2 } else { 3 }, "{topic}-{partition} has all records");
            }
        }
    }
    if Toolchain::Java.ensure_installed() {
        let mut client = java();
        run("report", client.arg("report").arg(cluster.address(2)).arg("3"));
    }
}
