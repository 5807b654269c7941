//! Three secured nodes under load go through a rolling restart, certificate renewal, and changes of users and
//! ACLs. No acknowledged record may be lost.

use std::time::Duration;

use chronik_tests::lock;
use chronik_tests::process::eventually;
use chronik_tests::secured::{
    Listener, Load, Options, REAUTHENTICATING_PRODUCERS, SecuredCluster, certificates, command_as,
};

/// Time limit for a change to reach every node on a busy machine. It normally takes much less.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Seconds per day. A renewed certificate is valid for a day, whereas one from `security init` is valid for
/// years.
const DAY_S: f64 = 24.0 * 60.0 * 60.0;
const USER: (&str, &str) = ("sender", "secret-of-the-sender");

#[test]
#[ignore = "needs Java, Go, Node and curl: run tests/run-ignored"]
fn three_secured_nodes_restart_and_change_under_load() {
    let _machine = lock::machine_exclusive();
    let mut cluster = SecuredCluster::start("secured-cluster", &Options::nodes(3));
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
    let mut wait_progress = |what: &str| loads.iter_mut().for_each(|load| load.wait_progress(what));
    wait_progress("at the start");
    for id in cluster.ids() {
        cluster.stop(id);
        wait_progress("with one node stopped");
        cluster.spawn(id);
        cluster.wait_healthy();
    }
    renew_certificates(&cluster);
    wait_progress("all nodes have new certificates");
    check_acls_on_every_node(&cluster);
    wait_progress("after users and ACLs were changed");
    loads.into_iter().for_each(|load| load.finish(&cluster));
}

fn renew_certificates(cluster: &SecuredCluster) {
    for id in cluster.ids() {
        certificates::renew(
            &cluster.security_directory(),
            &cluster.security_directory().join(format!("node-{id}")),
        );
        cluster.signal(id, libc::SIGHUP);
        eventually("the node shows its new certificate", PROPAGATION_TIMEOUT, || {
            let metrics = cluster.admin_page(id, "/metrics");
            let remaining_seconds =
                metrics.lines().filter(|line| line.starts_with("chronik_certificate_remaining_seconds{"));
            let remaining_seconds: Vec<f64> =
                remaining_seconds.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
            assert!(!remaining_seconds.is_empty(), "{metrics}");
            remaining_seconds.iter().any(|seconds| *seconds <= DAY_S)
        });
    }
}

/// Checks that a user and an ACL that are created through one node take effect on every node, and that
/// deleting the ACL does too.
fn check_acls_on_every_node(cluster: &SecuredCluster) {
    let properties = cluster.directory().join("reader.properties");
    cluster.run_ok("topic create read --partitions 1");
    cluster.run_ok(&format!("user add reader --generate --write-config {}", properties.display()));
    let can_describe = |id: i32| {
        let address = cluster.address(id, Listener::SaslSsl);
        let output = command_as(&properties, &["topic", "list", "--bootstrap", &address])
            .output()
            .expect("chronik-server starts");
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("read ")
    };
    let acl_flags = "--allow-principal User:reader --operation Describe --topic read";
    for (change, is_granted) in [("add", true), ("delete", false)] {
        cluster.run_ok(&format!("acl {change} {acl_flags}"));
        for id in cluster.ids() {
            eventually(&format!("acl {change} on node {id}"), PROPAGATION_TIMEOUT, || {
                can_describe(id) == is_granted
            });
        }
    }
}
