//! Connects every client library to a secured node with every security configuration: TLS with PLAIN and both
//! SCRAM mechanisms, SCRAM without TLS, and TLS with a client certificate. Each client consumes and produces
//! records in transactions, as a user who has only the permissions needed for that. Afterwards, the test
//! searches everything that the node reports or writes for the clients' credentials.

use std::os::unix::fs::MetadataExt;
use std::process::Command;

use chronik_tests::broker::server_binary;
use chronik_tests::program::{java, run};
use chronik_tests::secured::certificates::{Files, Validity, issue};
use chronik_tests::secured::{
    CLIENT_SETUPS, ClientSecurity, Listener, Options, SecuredCluster, read_password,
};
use chronik_tests::{lock, toolchain::Toolchain};

use super::transactions::{TXN_CLIENTS, TxnClient};

const USER: (&str, &str) = ("mover", "secret-of-the-mover");

/// Prefixes of the topic names, group ids and transactional ids that the programs use.
const PREFIXES: [&str; 7] = ["java-", "confluent", "aio", "kp", "go", "sarama", "js"];

#[test]
#[ignore = "needs Java, Python, Go, Node and curl: run tests/run-ignored"]
fn every_client_authenticates_with_every_configuration_and_no_secret_leaks() {
    let _machine = lock::machine_shared();
    let (mut cluster, certificate) =
        run_all_clients("secured-clients", &Options::nodes(1).log("trace"), &CLIENT_SETUPS);
    assert_no_secrets(&mut cluster, &certificate);
}

#[test]
#[ignore = "needs Java, Python, Go and Node: run tests/run-ignored"]
fn every_client_connects_to_three_nodes_through_every_listener() {
    let _machine = lock::machine_exclusive();
    run_all_clients("secured-clients-three", &Options::nodes(3), &CLIENT_SETUPS[2..]);
}

fn run_all_clients(name: &str, options: &Options, setups: &[ClientSecurity]) -> (SecuredCluster, Files) {
    let txn_clients: Vec<&TxnClient> =
        TXN_CLIENTS.iter().filter(|(toolchain, ..)| toolchain.ensure_installed()).collect();
    let cluster = SecuredCluster::start(name, options);
    let certificate = issue(&cluster.security_directory(), cluster.directory(), USER.0, Validity::Valid);
    cluster.add_user(USER.0, USER.1);
    grant_acls(&cluster);
    std::thread::scope(|scope| {
        for (toolchain, scenario, program) in txn_clients {
            let (cluster, certificate) = (&cluster, &certificate);
            scope.spawn(move || match toolchain {
                Toolchain::Java => run_java_client(cluster, setups, certificate),
                _ => run_with_every_setup(cluster, setups, certificate, scenario, program),
            });
        }
    });
    (cluster, certificate)
}

/// Grants the user and the certificate's principal exactly the permissions that the programs need.
fn grant_acls(cluster: &SecuredCluster) {
    let acl_command = format!("acl add --allow-principal User:{0} --allow-principal User:CN={0}", USER.0);
    cluster.run_ok("topic create moved --partitions 1 --config compression.type=gzip");
    cluster.run_ok(&format!("{acl_command} --operation Write --operation Read --topic moved"));
    // Consumers that join no group must still specify a group id.
    cluster.run_ok(&format!("{acl_command} --operation Read --group unused --prefixed"));
    let prefix_flags = |flag: &str| PREFIXES.map(|prefix| format!("{flag} {prefix}")).join(" ");
    let (topics, groups, transactions) =
        (prefix_flags("--topic"), prefix_flags("--group"), prefix_flags("--transactional-id"));
    cluster.run_ok(&format!("{acl_command} --producer {topics} {transactions} --prefixed"));
    cluster.run_ok(&format!("{acl_command} --consumer {topics} {groups} --prefixed"));
    // The Java program deletes the topics that it has created.
    cluster.run_ok(&format!("{acl_command} --operation Delete --topic java- --prefixed"));
}

fn run_with_every_setup(
    cluster: &SecuredCluster,
    setups: &[ClientSecurity],
    certificate: &Files,
    scenario: &str,
    program: &fn() -> Command,
) {
    for setup in setups {
        let mut command = program();
        command.arg(scenario).arg(cluster.address(1, setup.listener));
        let name = format!("{scenario} by {} {}", setup.protocol, setup.mechanism);
        run(&name, setup.configure(&mut command, cluster, USER, Some(certificate)));
    }
}

/// Runs all configurations in one Java process, because starting a JVM takes longer than running them.
fn run_java_client(cluster: &SecuredCluster, setups: &[ClientSecurity], certificate: &Files) {
    let mut command = java();
    command.arg("ways");
    for setup in setups {
        let mechanism = if setup.mechanism.is_empty() { "-" } else { setup.mechanism };
        command.args([&cluster.address(1, setup.listener), setup.protocol, mechanism]);
    }
    for setup in setups {
        setup.configure(&mut command, cluster, USER, Some(certificate));
    }
    run("ways", &mut command);
}

/// Asserts that no password or key appears in the server log (even at trace level), in the node's responses,
/// or in readable form on its disk.
fn assert_no_secrets(cluster: &mut SecuredCluster, certificate: &Files) {
    let files = cluster.security_directory();
    let read = |path: &std::path::Path| std::fs::read_to_string(path).expect("a text file");
    let mut secrets = vec![USER.1.to_owned(), read_password(&cluster.admin_properties())];
    for key in
        [&files.join("ca.key"), &files.join("admin.key"), &files.join("node-1/node.key"), &certificate.key]
    {
        secrets.push(read(key).lines().nth(1).expect("a line of the key").to_owned());
    }
    let users = read(&files.join("node-1/users"));
    let salted = users.split("saltedpassword=\"").nth(1).and_then(|rest| rest.split('"').next());
    secrets.push(salted.expect("the first user has a verifier").to_owned());

    let mut texts = vec![("the log".to_owned(), cluster.log(1))];
    for path in ["/metrics", "/v1/status", "/v1/cluster", "/v1/partitions", "/v1/groups", "/v1/transactions"]
    {
        texts.push((path.to_owned(), cluster.admin_page(1, path)));
    }
    if Toolchain::Java.ensure_installed() {
        let mut configs = chronik_tests::program::java_class("org.apache.kafka.tools.ConfigCommand");
        configs.args(["--bootstrap-server", &cluster.address(1, Listener::SaslSsl), "--command-config"]);
        configs.arg(cluster.admin_properties()).args(["--entity-type", "brokers", "--entity-name", "1"]);
        texts.push((
            "DescribeConfigs".to_owned(),
            run("kafka-configs", configs.args(["--describe", "--all"])),
        ));
    }
    cluster.stop(1);
    let mut dump = Command::new(server_binary());
    dump.args(["log", "dump", "--records"]).arg(files.join("node-1/data"));
    let dump = run("log dump", &mut dump);
    for key in ["stored_key", "server_key", "decoy_key"] {
        let hidden = dump.matches(&format!(r#"{key}\":\"[hidden]\""#)).count();
        assert!(hidden > 0 && hidden == dump.matches(key).count(), "{key}");
    }
    texts.push(("log dump".to_owned(), dump));
    assert_eq!(files.join("node-1/data").metadata().unwrap().mode() & 0o777, 0o700);
    for (location, text) in texts {
        assert!(!text.is_empty(), "{location} must not be empty");
        for secret in &secrets {
            assert!(!text.contains(secret.as_str()), "{location} leaks {secret}");
        }
    }
}
