//! Produces the output that the pages on health and on repair show. Those on the balancer and on restoring are checked by
//! the suites that run their commands.

use std::fs;
use std::process::Command;

use chronik_tests::broker::{Broker, server_binary};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::documents::Page;
use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::records::batch;
use chronik_tests::topics::create;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn health_names_a_node_that_is_down() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("health-example", Options::five_nodes());
    cluster.create_on_nodes("orders", &[&[1, 2, 5], &[1, 3, 4], &[1, 4, 5]], &[]);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.kill(5);
    let mut page = Page::load("core/docs/health.md");
    cluster.wait("the output is that of the page", FORMATION_TIMEOUT, |cluster| {
        let output = cluster.try_command("cluster health").1;
        output.contains("is down")
            && output.contains("orders-2")
            && page.shows_output("cluster health", &output)
    });
}

#[test]
fn repair_reports_a_missing_segment() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start("repair-example");
    let mut connection = broker.connect();
    create(&mut connection, "orders", 1, &[("segment.bytes", "1048576")]);
    for _ in 0..5 {
        connection.produce("orders", 0, batch(&vec!["x".repeat(600); 1_000])).unwrap();
    }
    // Until then, the next start could write the first segment again from the WAL.
    let last_segment = broker.first_segment("orders", 0).with_file_name("00000000000000004000.log");
    eventually("every segment is written", FORMATION_TIMEOUT, || last_segment.exists());
    broker.stop_cleanly();
    fs::remove_file(broker.first_segment("orders", 0)).unwrap();
    let output = Command::new(server_binary())
        .args(["log", "repair", "--data-dir"])
        .arg(broker.data_dir())
        .output()
        .unwrap();
    let output = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let output = output.replace(broker.data_dir().to_str().unwrap(), "/var/lib/chronik");
    let mut page = Page::load("core/docs/repair.md");
    assert!(page.shows_output("log repair --data-dir /var/lib/chronik", &output), "{output}");
}
