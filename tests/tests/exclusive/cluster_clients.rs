//! Runs the single-node client suites concurrently against a three-node cluster with replication factor 3.
//! The clients bootstrap from one node, while the other two are continuously restarted with SIGTERM so that
//! leaders keep moving. Also tests that a consumer group survives the loss of its coordinator.

use std::process::Command;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use chronik_net::codec::ApiKey;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::program::{go, java, python, run};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{create_replicated, str_bytes};
use chronik_tests::wire::Connection;
use chronik_tests::workload::{self, Load};
use chronik_tests::{lock, report};
use kafka_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse};

const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a restarted node stays up before the next node is stopped. The first three intervals are barely
/// long enough for a client to join a group. The last is longer than the time until leaderships move back to
/// the restarted node (6 s) plus the clients' session timeout (6 s).
///
/// The long interval is needed because a new coordinator resets every member's session timer, as Kafka's
/// does. Without it, a member whose LeaveGroup request was lost would never expire.
const UPTIMES: [Duration; 4] =
    [Duration::from_secs(1), Duration::from_secs(1), Duration::from_secs(1), Duration::from_secs(15)];
/// Interval between checks of whether the clients have finished.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A client program and the scenarios that it runs.
struct ClientSuite {
    toolchain: Toolchain,
    program: fn() -> Command,
    scenarios: &'static [&'static str],
}

const CLIENTS: [ClientSuite; 4] = [
    ClientSuite {
        toolchain: Toolchain::Java,
        program: java,
        scenarios: &["roundtrip", "groups", "admin", "tools"],
    },
    ClientSuite {
        toolchain: Toolchain::Python,
        program: || python("with_confluent.py"),
        scenarios: &["admin", "roundtrip", "groups"],
    },
    ClientSuite {
        toolchain: Toolchain::Python,
        program: || python("with_kafka_python.py"),
        scenarios: &["offsets", "admin", "roundtrip", "groups"],
    },
    ClientSuite {
        toolchain: Toolchain::Go,
        program: go,
        scenarios: &["roundtrip", "groups", "sarama-roundtrip", "sarama-groups"],
    },
];

/// In each round, all clients run one scenario each at the same time. They bootstrap from one node, which
/// changes from round to round. The other two nodes are restarted meanwhile.
#[test]
#[ignore = "needs Java, Python and Go: run tests/run-ignored"]
fn clients_keep_working_while_nodes_restart() {
    let clients: Vec<&ClientSuite> =
        CLIENTS.iter().filter(|clients| clients.toolchain.ensure_installed()).collect();
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start("clients");
    for round in 0..clients.iter().map(|clients| clients.scenarios.len()).max().unwrap_or(0) {
        let via_node = cluster.ids()[round % 3];
        let running: Vec<JoinHandle<()>> = clients
            .iter()
            .filter_map(|clients| {
                let scenario = *clients.scenarios.get(round)?;
                let mut command = (clients.program)();
                command.arg(scenario).arg(cluster.address(via_node)).env("CHRONIK_TEST_REPLICAS", "3");
                let name = format!("{scenario} of {command:?}");
                Some(std::thread::spawn(move || drop(run(&name, &mut command))))
            })
            .collect();
        let restarts = restart_while(&mut cluster, via_node, || !running.iter().all(JoinHandle::is_finished));
        let failed = running.into_iter().filter_map(|client| client.join().err()).count();
        assert_eq!(
            failed, 0,
            "clients that bootstrapped from node {via_node} failed during {restarts} restarts of the other \
             nodes"
        );
        report(&format!(
            "round {round}: bootstrapped from node {via_node}, {restarts} restarts of the other nodes"
        ));
    }
}

/// Restarts the nodes other than `bootstrap_node` alternately while `is_busy` returns true. Returns the number of
/// restarts.
fn restart_while(cluster: &mut Cluster, bootstrap_node: i32, is_busy: impl Fn() -> bool) -> usize {
    let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != bootstrap_node).collect();
    let mut restarts = 0;
    while is_busy() {
        let id = others[restarts % 2];
        cluster.stop(id);
        cluster.restart(id);
        cluster.wait_formed(FORMATION_TIMEOUT);
        let until = Instant::now() + UPTIMES[restarts % UPTIMES.len()];
        restarts += 1;
        while is_busy() && Instant::now() < until {
            std::thread::sleep(CHECK_INTERVAL);
        }
    }
    restarts
}

/// Kills the coordinator of an active consumer group. The group must continue with another coordinator,
/// without losing a member, rebalancing or losing an offset commit.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn group_survives_coordinator_failure() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start("coordinator");
    create_replicated(&mut cluster.connect(1), "grouped", 6, &[]);
    cluster.wait_in_sync("grouped", PROGRESS_TIMEOUT);
    let load = Load::start(&workload::Options::standard(&cluster.bootstrap(), "grouped", 6));
    load.wait_progress("before the consumer group is stable", 500, PROGRESS_TIMEOUT);
    load.wait_group_stable(PROGRESS_TIMEOUT);
    cluster.wait_in_sync("__consumer_offsets", PROGRESS_TIMEOUT);
    let before = load.rebalances();
    for _ in 0..2 {
        let coordinator = coordinator_other_than(&mut cluster, 1, load.group_id(), -1);
        cluster.kill(coordinator);
        load.wait_progress("the coordinator was killed", 500, PROGRESS_TIMEOUT);
        let surviving_node = cluster.running_ids()[0];
        let next = coordinator_other_than(&mut cluster, surviving_node, load.group_id(), coordinator);
        let read = load.consumed();
        cluster.wait("the group keeps consuming", PROGRESS_TIMEOUT, |_| load.consumed() > read + 500);
        report(&format!("coordinator {coordinator} was killed, {next} took over"));
        cluster.restart(coordinator);
        cluster.wait_formed(FORMATION_TIMEOUT);
        cluster.wait_in_sync("__consumer_offsets", FORMATION_TIMEOUT);
    }
    // Wait longer than a member takes to notice that it was removed from the group.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(load.rebalances(), before, "no member may be removed, and the group must not rebalance");
    let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
    let load_report = load.finish(&addresses);
    assert!(
        load_report.member_reports.iter().all(|member| !member.commits.is_empty()),
        "{:?}",
        load_report.member_reports
    );
    load_report.assert_clean(1000);
}

fn coordinator_other_than(cluster: &mut Cluster, via_node: i32, group: &str, old_coordinator: i32) -> i32 {
    let address = cluster.address(via_node);
    let mut found = -1;
    cluster.wait("another coordinator", PROGRESS_TIMEOUT, |_| {
        found = coordinator(&mut Connection::open(&address), group);
        ![old_coordinator, -1].contains(&found)
    });
    found
}

/// Returns the id of a group's coordinator, or −1 if it has none.
fn coordinator(connection: &mut Connection, group: &str) -> i32 {
    let request =
        FindCoordinatorRequest::default().with_key_type(0).with_coordinator_keys(vec![str_bytes(group)]);
    let response: FindCoordinatorResponse =
        connection.request(ApiKey::FindCoordinator, 4, &request).expect("a FindCoordinator response");
    let coordinator = &response.coordinators[0];
    if coordinator.error_code == 0 { coordinator.node_id.0 } else { -1 }
}

/// A consumer that sends no heartbeats learns that its coordinator has moved only by requesting offsets from
/// the former coordinator. If the response carried only a request-level NOT_COORDINATOR, librdkafka would
/// hang forever (librdkafka issue 5586).
#[test]
#[ignore = "needs Python: run tests/run-ignored"]
fn consumer_recovers_after_fetching_offsets_from_its_former_coordinator() {
    if !Toolchain::Python.ensure_installed() {
        return;
    }
    let _machine = lock::machine_exclusive();
    let mut cluster =
        Cluster::start_with("former-coordinator", Options::default().without_leader_rebalance());
    create_replicated(&mut cluster.connect(1), "offered", 2, &[]);
    coordinator_other_than(&mut cluster, 1, "makes the topic of offsets", -1);
    // Restart nodes 2 and 3, so that node 1 leads all partitions. The client program later moves the
    // leaderships back.
    for id in [2, 3] {
        cluster.wait_in_sync("offered", FORMATION_TIMEOUT);
        cluster.wait_in_sync("__consumer_offsets", FORMATION_TIMEOUT);
        cluster.stop(id);
        cluster.restart(id);
        cluster.wait_formed(FORMATION_TIMEOUT);
    }
    cluster.wait_in_sync("__consumer_offsets", FORMATION_TIMEOUT);
    let mut command = python("with_confluent.py");
    command.arg("former_coordinator").arg(cluster.bootstrap()).arg("offered");
    run("former_coordinator", &mut command);
}

/// A producer is connected to only one node, which leads all partitions that the producer writes to. When
/// that node is isolated, or stops receiving from its peers, it still responds to Metadata with stale data.
/// The producer must discover the other nodes anyway.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_producer_leaves_an_isolated_leader() {
    let _machine = lock::machine_exclusive();
    let mut cluster = Cluster::start_with("cut-off", Options::default().with_proxies());
    for (topic, blocks_only_incoming) in [("cut-off", false), ("deaf", true)] {
        create_replicated(&mut cluster.connect(1), topic, 1, &[]);
        let leader = cluster.wait_leaders(topic, FORMATION_TIMEOUT)[&0];
        let mut options = workload::Options::standard(&cluster.address(leader), topic, 1);
        (options.readers, options.members) = (1, 0);
        let load = Load::start(&options);
        load.wait_progress("before the cut", 100, PROGRESS_TIMEOUT);
        let others: Vec<i32> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
        for id in others.clone() {
            // The restart closes any connections that the clients had to this node.
            cluster.kill(id);
            cluster.restart(id);
            cluster.wait_in_sync(topic, FORMATION_TIMEOUT);
        }
        match blocks_only_incoming {
            true => others.iter().for_each(|from| cluster.network_faults().block_one_way(*from, leader)),
            false => cluster.network_faults().isolate(leader, &others),
        }
        let outage = load.wait_progress("the leader is cut off", 200, PROGRESS_TIMEOUT);
        report(&format!("{topic}: the producers switched away from the isolated leader after {outage:?}"));
        cluster.network_faults().heal();
        cluster.wait_formed(FORMATION_TIMEOUT);
        let addresses: Vec<String> = cluster.ids().into_iter().map(|id| cluster.address(id)).collect();
        load.finish(&addresses).assert_clean(300);
    }
}
