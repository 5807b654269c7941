//! Tests that Kafka's own tools can administer a secured node with the properties file that `security init`
//! wrote. Also tests that untrusted Java clients are rejected with the expected exceptions.

use chronik_tests::program::{java, run};
use chronik_tests::secured::certificates::{Validity, create_ca, issue};
use chronik_tests::secured::{CLIENT_SETUPS, Listener, Options, SecuredCluster};
use chronik_tests::{lock, toolchain::Toolchain};

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn kafka_tools_administer_the_node_and_untrusted_clients_are_rejected() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let cluster = SecuredCluster::start("secured-tools", &Options::nodes(1));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut tools = java();
            tools.arg("security-tools").arg(cluster.address(1, Listener::SaslSsl));
            run("security-tools", tools.arg(cluster.admin_properties()));
        });
        scope.spawn(|| check_rejections(&cluster));
    });
}

fn check_rejections(cluster: &SecuredCluster) {
    let (directory, untrusted_directory) = (cluster.directory(), cluster.directory().join("strange"));
    create_ca(&untrusted_directory);
    let untrusted = issue(&untrusted_directory, directory, "stranger", Validity::Valid);
    let expired = issue(&cluster.security_directory(), directory, "expired", Validity::Expired);
    let mut command = java();
    command.arg("refusals");
    for listener in [Listener::SaslSsl, Listener::SaslPlaintext, Listener::Mtls] {
        command.arg(cluster.address(1, listener));
    }
    command.arg(cluster.admin_properties());
    for files in [untrusted, expired] {
        command.arg(files.certificate).arg(files.key);
    }
    // The program has its own users to authenticate as. From these settings it takes only the CA certificate
    // to trust.
    run("refusals", CLIENT_SETUPS[0].configure(&mut command, cluster, ("nobody", "nothing"), None));
}
