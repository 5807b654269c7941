//! Tests clients whose SASL sessions expire every few seconds. They must re-authenticate on their existing
//! connections while producing, and lose no records.

use std::time::{Duration, Instant};

use chronik_tests::lock;
use chronik_tests::secured::{Load, Options, REAUTHENTICATING_PRODUCERS, SecuredCluster};

/// SASL session lifetime in milliseconds. Clients re-authenticate slightly earlier.
const SESSION_LIFETIME_MS: &str = "4000";
/// Duration of the test, enough for two re-authentications on a slow machine.
const DURATION: Duration = Duration::from_secs(12);
const USER: (&str, &str) = ("sender", "secret-of-the-sender");

#[test]
#[ignore = "needs Java, Go, Node and curl: run tests/run-ignored"]
fn clients_reauthenticate_while_producing() {
    let _machine = lock::machine_exclusive();
    let options = Options::nodes(1).kafka("connections.max.reauth.ms", SESSION_LIFETIME_MS);
    let cluster = SecuredCluster::start("secured-renewal", &options);
    cluster.add_user(USER.0, USER.1);
    let installed_programs =
        REAUTHENTICATING_PRODUCERS.into_iter().filter(|(_, toolchain, _)| toolchain.ensure_installed());
    let mut loads: Vec<Load> = installed_programs
        .map(|(topic, _, program)| {
            cluster.run_ok(&format!("topic create {topic} --partitions 1"));
            cluster
                .run_ok(&format!("acl add --allow-principal User:sender --operation Write --topic {topic}"));
            Load::start(&cluster, topic, program, USER)
        })
        .collect();
    loads.iter_mut().for_each(|load| load.wait_progress("at the start"));
    let (started, before) = (Instant::now(), authentication_count(&cluster));
    while started.elapsed() < DURATION {
        loads.iter_mut().for_each(|load| load.wait_progress("while sessions expire"));
    }
    let reauthentications = authentication_count(&cluster) - before;
    assert!(
        reauthentications >= 2 * loads.len(),
        "only {reauthentications} re-authentications by {} clients",
        loads.len()
    );
    loads.into_iter().for_each(|load| load.finish(&cluster));
}

/// Returns the number of successful authentications.
fn authentication_count(cluster: &SecuredCluster) -> usize {
    let metrics = cluster.admin_page(1, "/metrics");
    let wanted = "chronik_logins_total{mechanism=\"SCRAM-SHA-512\",outcome=\"succeeded\"} ";
    let line = metrics.lines().find_map(|line| line.strip_prefix(wanted));
    line.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("no {wanted} in\n{metrics}"))
}
