//! A secured cluster on free local ports. It uses the files that `chronik-server security init` creates, plus
//! extra listeners, so that clients can connect with every supported security configuration.
//!
//! A cluster is owned by one test. Dropping a [`SecuredCluster`] kills its processes. It also fails the test if a
//! server log contains a forbidden line, unless the test is already failing. Tests manage the cluster with
//! `chronik-server` commands, which authenticate as the administrator.

pub mod certificates;
mod client_security;
mod load;
mod node;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use tempfile::TempDir;

use crate::broker::server_binary;
use crate::cluster::logs;
use crate::paths;
use crate::process::{Process, eventually};
pub use client_security::{CLIENT_SETUPS, ClientSecurity, Listener};
pub use load::{Load, ProducerProgram, REAUTHENTICATING_PRODUCERS};
use node::Ports;

/// Time limit for the cluster to form. Forming takes only one election; the rest is a margin for a debug
/// build on a machine that runs all tests at once.
pub const FORMATION_TIMEOUT: Duration = Duration::from_secs(90);
/// Time limit for a stop by SIGTERM, which includes transferring the node's leaderships.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Options for starting a secured cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of nodes.
    pub nodes: i32,
    /// Broker configs, under their Kafka names.
    pub kafka: Vec<(&'static str, &'static str)>,
    /// The server log filter.
    pub log: &'static str,
    /// A directory with two files: `keys.json`, the key set of the test OAuth issuer (named `ours`), and
    /// `secret`, the secret for delegation tokens.
    pub token_directory: Option<PathBuf>,
    /// Whether every node has a web console, whose address is in its server log. That of node 2 uses HTTPS.
    pub consoles: bool,
    /// Whether every node serves the schema registry, whose address is in its server log.
    pub registries: bool,
}

impl Options {
    /// Returns the default options for a cluster of `nodes` nodes.
    #[must_use]
    pub fn nodes(nodes: i32) -> Self {
        // By default, Kafka waits three seconds for more members to join a new consumer group. Tests do not
        // need that delay, because they know when their members have joined.
        Self {
            nodes,
            kafka: vec![("group.initial.rebalance.delay.ms", "200")],
            log: "info",
            token_directory: None,
            consoles: false,
            registries: false,
        }
    }

    /// Sets the broker config `name` on all nodes.
    #[must_use]
    pub fn kafka(mut self, name: &'static str, value: &'static str) -> Self {
        self.kafka.push((name, value));
        self
    }

    /// Sets the server log filter.
    #[must_use]
    pub fn log(mut self, levels: &'static str) -> Self {
        self.log = levels;
        self
    }
}

/// A running secured cluster.
#[derive(Debug)]
pub struct SecuredCluster {
    directory: TempDir,
    ports: BTreeMap<i32, Ports>,
    processes: BTreeMap<i32, Process>,
    /// Error texts that the server log check accepts.
    expected_errors: Vec<&'static str>,
}

impl SecuredCluster {
    /// Creates the cluster's files, starts its nodes, and waits until the cluster is healthy.
    #[must_use]
    pub fn start(name: &str, options: &Options) -> Self {
        let directory = paths::scratch(name);
        let ports: BTreeMap<i32, Ports> = (1..=options.nodes).map(|id| (id, Ports::allocate())).collect();
        let mut init = Command::new(server_binary());
        init.args(["security", "init", "--dir"]).arg(directory.path().join("secured"));
        for (id, ports) in &ports {
            let addresses = format!("{id}=localhost:{},localhost:{}", ports.sasl_ssl, ports.raft);
            init.args(["--node", &addresses]);
        }
        init.args(options.registries.then_some("--registry"));
        assert_success("security init", init.output().expect("chronik-server starts"));
        let mut cluster = Self { directory, ports, processes: BTreeMap::new(), expected_errors: Vec::new() };
        for (id, ports) in &cluster.ports {
            node::adapt_node_file(
                &cluster.security_directory().join(format!("node-{id}/node.toml")),
                *ports,
                options,
            );
        }
        for id in cluster.ids() {
            cluster.spawn(id);
        }
        cluster.wait_healthy();
        cluster
    }

    /// All node ids.
    #[must_use]
    pub fn ids(&self) -> Vec<i32> {
        self.ports.keys().copied().collect()
    }

    /// Returns the directory that `security init` created.
    #[must_use]
    pub fn security_directory(&self) -> PathBuf {
        self.directory.path().join("secured")
    }

    /// Returns a directory for the test's own files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the administrator's client properties file, in the format of Kafka's tools.
    #[must_use]
    pub fn admin_properties(&self) -> PathBuf {
        self.security_directory().join("admin.properties")
    }

    /// Starts a node's process and does not wait.
    pub fn spawn(&mut self, id: i32) {
        let mut command = Command::new(server_binary());
        command
            .arg("start")
            .arg("--config")
            .arg(self.security_directory().join(format!("node-{id}/node.toml")));
        let process = Process::start(&format!("node {id}"), &mut command, &self.log_path(id));
        self.processes.insert(id, process.expect("chronik-server starts"));
    }

    /// Sends SIGTERM and asserts that the node exits successfully.
    pub fn stop(&mut self, id: i32) {
        let mut process = self.processes.remove(&id).expect("the node is running");
        process.signal(libc::SIGTERM);
        let status = process.wait(STOP_TIMEOUT).unwrap_or_else(|| panic!("node {id} is still running"));
        assert!(status.success(), "node {id} exited with {status}:\n{}", self.log_tail(id));
    }

    /// Sends a signal to a running node.
    pub fn signal(&self, id: i32, signal: i32) {
        self.processes[&id].signal(signal);
    }

    /// Waits until `cluster health` reports no problem, as an operator would.
    pub fn wait_healthy(&self) {
        eventually("the secured cluster is healthy", FORMATION_TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(50));
            self.command(&["cluster", "health"]).output().expect("chronik-server starts").status.success()
        });
    }

    /// Returns the client address of a node's listener.
    #[must_use]
    pub fn address(&self, id: i32, listener: Listener) -> String {
        format!("localhost:{}", self.ports[&id].listener_port(listener))
    }

    /// Returns the addresses of `listener` on all nodes, as a `bootstrap.servers` value.
    #[must_use]
    pub fn bootstrap(&self, listener: Listener) -> String {
        let addresses: Vec<String> = self.ids().into_iter().map(|id| self.address(id, listener)).collect();
        addresses.join(",")
    }

    /// Returns a `chronik-server` command that authenticates as the administrator.
    #[must_use]
    pub fn command(&self, words: &[&str]) -> Command {
        command_as(&self.admin_properties(), words)
    }

    /// Runs a command as the administrator, asserts that it succeeds, and returns its output. `line` is split
    /// at spaces.
    pub fn run_ok(&self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        assert_success(line, self.command(&words).output().expect("chronik-server starts"))
    }

    /// Creates a user who can authenticate with both SCRAM mechanisms and with PLAIN.
    pub fn add_user(&self, name: &str, password: &str) {
        let file = self.directory.path().join(format!("{name}.password"));
        std::fs::write(&file, password).expect("the password can be written");
        let mechanism_flags = "--mechanism SCRAM-SHA-256 --mechanism SCRAM-SHA-512";
        self.run_ok(&format!("user add {name} {mechanism_flags} --password-file {}", file.display()));
    }

    /// Address of a node's admin endpoint, with the host name of its certificate.
    #[must_use]
    pub fn admin_address(&self, id: i32) -> String {
        format!("localhost:{}", self.ports[&id].admin)
    }

    /// Fetches `path` from a node's admin endpoint as the administrator.
    #[must_use]
    pub fn admin_page(&self, id: i32, path: &str) -> String {
        let files = self.security_directory();
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--cacert"]).arg(files.join("ca.pem"));
        curl.arg("--cert").arg(files.join("admin.pem")).arg("--key").arg(files.join("admin.key"));
        curl.arg(format!("https://{}{path}", self.admin_address(id)));
        assert_success(path, curl.output().expect("curl starts"))
    }

    /// Allows server log lines that contain `text` and would otherwise fail the test.
    pub fn allow_in_log(&mut self, text: &'static str) {
        self.expected_errors.push(text);
    }

    fn log_path(&self, id: i32) -> PathBuf {
        self.directory.path().join(format!("node-{id}.log"))
    }

    /// Returns a node's whole server log.
    #[must_use]
    pub fn log(&self, id: i32) -> String {
        let bytes = std::fs::read(self.log_path(id)).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn log_tail(&self, id: i32) -> String {
        let log = self.log(id);
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(60)..].join("\n")
    }
}

/// Returns a `chronik-server` command that authenticates with the client properties file `properties`.
#[must_use]
pub fn command_as(properties: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(server_binary());
    command.args(words).arg("--command-config").arg(properties).stdin(Stdio::null());
    command
}

/// Returns the password in a client properties file that `chronik-server` wrote.
#[must_use]
pub fn read_password(properties: &Path) -> String {
    let text = std::fs::read_to_string(properties).expect("the properties file can be read");
    let password = text.split("password=\"").nth(1).and_then(|rest| rest.split('"').next());
    password.expect("the properties file contains a password").to_owned()
}

fn assert_success(what: &str, output: Output) -> String {
    assert!(output.status.success(), "{what}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

impl Drop for SecuredCluster {
    fn drop(&mut self) {
        self.processes.clear();
        let expected: Vec<String> = self.expected_errors.iter().map(|text| (*text).to_owned()).collect();
        for id in self.ids() {
            if std::thread::panicking() {
                eprintln!("--- log of node {id} ---\n{}\n--- end ---", self.log_tail(id));
            } else if let Some(line) = logs::first_bad_line(&self.log(id), &expected) {
                panic!("the server log of node {id} contains: {line}\n{}", self.log_tail(id));
            }
        }
    }
}
