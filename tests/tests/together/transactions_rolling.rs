//! Runs transactions during a rolling restart and an upgrade of `transaction.version`. The Java client
//! switches to the new transaction protocol while running, whereas librdkafka supports only the old one. Each
//! number must be stored exactly once and in order.

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use chronik_net::codec::ApiKey;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::{committed_lines, java, python};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create_replicated, str_bytes};
use chronik_tests::{lock, report};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};

const PARTITIONS: usize = 3;
/// Number of transactions per client between two restarts.
const TRANSACTIONS_PER_RESTART: usize = 30;
/// Time limit for those transactions on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn start_client(cluster: &Cluster, name: &str, mut program: Command) -> Process {
    program.args(["transact", &cluster.bootstrap(), "written", &PARTITIONS.to_string()]);
    let output =
        std::fs::File::create(cluster.directory().join(name)).expect("the output file can be created");
    Process::spawn(name, program.stdin(Stdio::piped()).stdout(output)).expect("the program starts")
}

/// Returns the number of transactions that a client has committed.
fn committed_count(cluster: &Cluster, name: &str) -> usize {
    let printed =
        std::fs::read_to_string(cluster.directory().join(name)).expect("the client's output can be read");
    // The last line may be half written.
    let whole = printed.rsplit_once('\n').map_or("", |(whole, _)| whole);
    let mut counts = whole.lines().filter_map(|line| line.strip_prefix("sent ")?.parse().ok());
    counts.next_back().unwrap_or(0)
}

/// Waits until each client has committed `TRANSACTIONS_PER_RESTART` more transactions.
fn wait_for_more_commits(cluster: &Cluster, names: [&str; 2]) {
    let wanted = names.map(|name| committed_count(cluster, name) + TRANSACTIONS_PER_RESTART);
    eventually("each client commits transactions", TIMEOUT, || {
        std::iter::zip(names, wanted).all(|(name, wanted)| committed_count(cluster, name) >= wanted)
    });
}

fn set_transaction_version(cluster: &Cluster, level: i16, upgrade_type: i8) {
    let update = FeatureUpdateKey::default()
        .with_feature(str_bytes("transaction.version"))
        .with_max_version_level(level)
        .with_upgrade_type(upgrade_type);
    let request = UpdateFeaturesRequest::default().with_timeout_ms(10_000).with_feature_updates(vec![update]);
    let response: UpdateFeaturesResponse =
        cluster.connect(1).request(ApiKey::UpdateFeatures, 2, &request).expect("a response");
    assert_eq!((response.error_code, &response.error_message), (0, &None), "transaction.version {level}");
}

#[test]
#[ignore = "needs Java and Python: run tests/run-ignored"]
fn transactions_continue_through_a_rolling_restart_and_an_upgrade() {
    let clients = [(Toolchain::Java, "java"), (Toolchain::Python, "confluent")];
    if !clients.iter().all(|(toolchain, _)| toolchain.ensure_installed()) {
        return;
    }
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("transactions-rolling", Options::default().shards(&[1, 1, 1]));
    set_transaction_version(&cluster, 1, 2);
    create_replicated(&mut cluster.connect(1), "written", PARTITIONS as i32, &[]);
    cluster.wait_in_sync("written", FORMATION_TIMEOUT);
    let programs = [java(), python("with_confluent.py")];
    let mut producers: Vec<Process> = std::iter::zip(clients, programs)
        .map(|((_, name), program)| start_client(&cluster, name, program))
        .collect();
    let names = clients.map(|(_, name)| name);
    wait_for_more_commits(&cluster, names);
    for id in cluster.ids() {
        cluster.stop(id);
        cluster.restart(id);
        cluster.wait_formed(FORMATION_TIMEOUT);
        if id == 1 {
            set_transaction_version(&cluster, 2, 1);
        }
        wait_for_more_commits(&cluster, names);
    }
    for producer in &mut producers {
        let input = producer.child().stdin.as_mut().expect("standard input is a pipe");
        input.write_all(b"stop\n").expect("the program can be told to stop");
    }
    for (producer, (_, name)) in std::iter::zip(&mut producers, clients) {
        let status = producer.wait(Duration::from_secs(60)).expect("the program stops when told to");
        let printed =
            std::fs::read_to_string(cluster.directory().join(name)).expect("the client's output can be read");
        assert!(status.success(), "{name} exited with {status}:\n{printed}");
    }
    // The broker responds to EndTxn before the markers are written, so wait for the last records. A timeout
    // is ignored here, because the assertions below report what is missing.
    let total = clients.iter().map(|(_, name)| committed_count(&cluster, name)).sum::<usize>() * PARTITIONS;
    let mut lines = Vec::new();
    chronik_tests::process::poll_until(Duration::from_secs(30), || {
        lines = committed_lines(&cluster.bootstrap(), "written");
        lines.len() >= total
    });
    for (_, name) in clients {
        let sent = committed_count(&cluster, name);
        for partition in 0..PARTITIONS {
            let prefix = format!("{name} {partition} ");
            let found: Vec<&str> = lines.iter().filter_map(|line| line.strip_prefix(&prefix)).collect();
            let expected: Vec<String> = (0..sent).map(|number| number.to_string()).collect();
            assert_eq!(found, expected, "{name}, partition {partition}");
        }
        report(&format!("{name}: {sent} transactions"));
    }
}
