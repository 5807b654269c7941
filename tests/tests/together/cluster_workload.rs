//! Tests the workload and the history checks that the cluster tests rely on. They run against a single
//! chronik node and, on demand, against three Apache Kafka nodes. Any anomaly found here would be a bug in
//! the workload or the checks.

use std::time::Duration;

use chronik_tests::cluster::{Cluster, Options};
use chronik_tests::reference::ReferenceKafka;
use chronik_tests::topics::{create, create_replicated};
use chronik_tests::wire::Connection;
use chronik_tests::workload::{self, Load};
use chronik_tests::{lock, report};

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn single_node_history_has_no_anomalies_across_kills() {
    let _machine = lock::machine_shared();
    let mut options = Options::default().shards(&[2]);
    options.settings.clear();
    let mut cluster = Cluster::start_with("workload-one", options);
    create(&mut cluster.connect(1), "load", 3, &[]);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "load", 3));
    load.wait_group_stable(PROGRESS_TIMEOUT);
    for _ in 0..3 {
        load.wait_progress("before a kill", 300, PROGRESS_TIMEOUT);
        cluster.kill(1);
        cluster.restart(1);
    }
    load.wait_progress("after the last kill", 300, PROGRESS_TIMEOUT);
    let findings = load.finish(&[cluster.address(1)]).assert_clean(1000);
    report(&format!("{findings:?}"));
}

/// This takes a minute, so run it manually:
/// `cargo test -p chronik-tests --test together cluster_workload -- --ignored`
#[test]
#[ignore = "takes a minute, and Apache Kafka is not the system under test"]
fn on_demand_apache_kafka_history_has_no_anomalies_across_kills() {
    let _machine = lock::machine_shared();
    let mut kafka = ReferenceKafka::start_three(&[]);
    create_replicated(&mut Connection::open(&kafka.address()), "load", 3, &[]);
    let load = Load::start(&workload::Options::standard(&kafka.addresses().join(","), "load", 3));
    for number in [1, 2, 3] {
        load.wait_progress("before a kill", 1000, PROGRESS_TIMEOUT);
        kafka.kill(number);
        load.wait_progress("with one node down", 600, PROGRESS_TIMEOUT);
        kafka.spawn(number);
        kafka.wait_until_ready(number);
        std::thread::sleep(Duration::from_secs(5));
    }
    let findings = load.finish(&kafka.addresses()).assert_clean(3000);
    report(&format!("{findings:?}"));
}
