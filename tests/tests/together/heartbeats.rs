//! The broker handles the heartbeats of stable group members on a fast path, without a shard step. These
//! tests check that the heartbeats of real clients take that path, that connections move to the coordinator's
//! shard to reach it, and that ACLs are still checked.

use std::time::Duration;

use chronik_net::codec::modern::{ConsumerHeartbeat, ModernRequest, ModernResponse};
use chronik_security::acl::{Operation, Permission, ResourceType};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::groups::{join_heartbeat, next_heartbeat};
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::{go, java, python};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::create;
use chronik_tests::transactions::find_coordinator;
use chronik_tests::wire::Connection;
use chronik_tests::{acls, http, lock, paths};

const TIMEOUT: Duration = Duration::from_secs(60);

fn start(name: &str, options: Options) -> Broker {
    let broker = Broker::start_with(
        name,
        options.with_short_group_intervals().kafka("offsets.topic.num.partitions", "1"),
    );
    create(&mut broker.connect(), "numbers", 1, &[]);
    find_coordinator(&mut broker.connect(), 0, "g");
    broker
}

/// Returns the number of heartbeats handled on the fast path, and the total number of heartbeats.
fn heartbeat_counts(broker: &Broker) -> [u64; 2] {
    let (_, text) = http::get(&broker.admin_address(), "/metrics").expect("a response");
    [("chronik_group_heartbeats_at_rest_total", ""), ("chronik_requests_total", "GroupHeartbeat")].map(
        |(name, label)| {
            let rows = text.lines().filter(|line| line.starts_with(name) && line.contains(label));
            rows.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
        },
    )
}

/// Waits until six consecutive heartbeats are handled on the fast path.
fn wait_for_fast_path(broker: &Broker, client_name: &str, mut between_checks: impl FnMut()) {
    let mut baseline = heartbeat_counts(broker);
    eventually(&format!("the heartbeats of {client_name} take the fast path"), TIMEOUT, || {
        between_checks();
        let current = heartbeat_counts(broker);
        if current[0] - baseline[0] != current[1] - baseline[1] {
            baseline = current;
        }
        current[0] >= baseline[0] + 6
    });
}

/// Sends a heartbeat and returns its error code.
fn send_heartbeat(connection: &mut Connection, heartbeat: &mut ConsumerHeartbeat) -> i16 {
    let response = connection.call_group_api(&ModernRequest::ConsumerGroupHeartbeat(heartbeat.clone()));
    let ModernResponse::ConsumerGroupHeartbeat(reply) = response else { panic!("{response:?}") };
    if reply.fault.is_none() {
        *heartbeat = next_heartbeat(heartbeat, &reply);
    }
    reply.fault.code
}

#[test]
#[ignore = "needs Java, Python and Go: run tests/run-ignored"]
fn real_clients_reach_the_heartbeat_fast_path_in_consumer_and_share_groups() {
    if ![Toolchain::Java, Toolchain::Python, Toolchain::Go]
        .iter()
        .all(|toolchain| toolchain.ensure_installed())
    {
        return;
    }
    let _machine = lock::machine_shared();
    for (name, mut program) in [("java", java()), ("librdkafka", python("members.py")), ("franz-go", go())] {
        let (broker, logs) =
            (start("heartbeats-clients", Options::default().shards(1)), paths::scratch(name));
        program.args(["members", &broker.address(), "numbers"]);
        let _client =
            Process::start(name, &mut program, &logs.path().join(name)).expect("the program starts");
        wait_for_fast_path(&broker, name, || ());
    }
}

#[test]
fn heartbeat_fast_path_is_reached_from_either_shard_and_still_checks_acls() {
    let options = acls::ALLOW_IF_NO_ACL_CONFIGS
        .iter()
        .fold(Options::default(), |options, (name, value)| options.kafka(name, value))
        .shards(2);
    let broker = start("heartbeats-moves", options);
    let mut members = ["a", "b"].map(|id| (broker.connect(), join_heartbeat("g", id, "numbers")));
    let mut send_all =
        || members.each_mut().map(|(connection, heartbeat)| send_heartbeat(connection, heartbeat));
    wait_for_fast_path(&broker, "both", || _ = send_all());
    let acl = acls::binding(ResourceType::Group, "g", "ANONYMOUS", Operation::Read, Permission::Deny);
    acls::create(&mut broker.connect(), &[acl]).expect("the ACL is created");
    assert_eq!(send_all(), [30; 2]);
}
