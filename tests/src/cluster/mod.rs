//! A real cluster of `chronik-server` processes on loopback, each with its own node file, data directory and
//! server log. Nodes can be killed, paused, stopped, wiped, isolated and restarted by node id.
//!
//! A cluster is owned by one test. Dropping a [`Cluster`] kills all its processes. It also fails the test if
//! a server log contains a forbidden line (see [`logs`]), unless the test is already failing. Node ids start
//! at 1. With [`Options::with_proxies`], all traffic between nodes goes through [`crate::proxy`], which can block it.
//! Otherwise the nodes connect directly, as in production.

pub mod logs;
mod node;
mod placement;
pub mod view;
mod waits;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_net::rt::executor::Runtime;
use tempfile::TempDir;

use crate::broker::server_binary;
use crate::paths;
use crate::process::free_port;
use crate::proxy::{NetworkFaults, Proxy};
use crate::wire::Connection;
use node::Node;
pub use node::NodeAddresses;
use view::{Health, View};

/// Time limit for the cluster to form. Forming takes only one election; the rest is a margin for a debug
/// build on a machine that runs all tests at once.
pub const FORMATION_TIMEOUT: Duration = Duration::from_secs(40);
/// Time limit for a stop by SIGTERM, which includes transferring the node's leaderships.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);
/// Interval between polls of the nodes during a wait. Polling more often would add load to the nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

/// Options for starting a cluster.
#[derive(Debug, Clone)]
pub struct Options {
    /// Number of shards of each node. The numbers may differ, and by default they do.
    pub shards: Vec<u16>,
    /// Broker configs, under their Kafka names.
    pub kafka: Vec<(String, String)>,
    /// The runtime of each node. Nodes beyond the end of the list choose their own.
    pub runtimes: Vec<Runtime>,
    /// Additional lines at the top of each node file.
    pub settings: Vec<String>,
    /// Whether traffic between nodes goes through proxies, which can block it.
    pub with_proxies: bool,
    /// Whether every node has a web console, whose address is in its server log.
    pub consoles: bool,
    /// Non-default data directories, by node id.
    pub data_dirs: BTreeMap<i32, PathBuf>,
    /// The rack of each node, by node id.
    pub racks: BTreeMap<i32, String>,
    /// The `chronik-server` to run, if not the one of this build.
    pub server: Option<PathBuf>,
}

impl Default for Options {
    fn default() -> Self {
        // By default, Kafka waits three seconds for more members to join a new consumer group. Tests do not
        // need that delay, because they know when their members have joined.
        let short_rebalance_delay = ("group.initial.rebalance.delay.ms".to_string(), "200".to_string());
        Self {
            // A node with up to four shards fills 72 MiB of WAL for each at its start, which would saturate the disk.
            shards: vec![5, 6, 5],
            kafka: vec![short_rebalance_delay],
            runtimes: Vec::new(),
            settings: vec!["replication_factor = 3".into(), "min_insync_replicas = 2".into()],
            with_proxies: false,
            consoles: false,
            data_dirs: BTreeMap::new(),
            racks: BTreeMap::new(),
            server: None,
        }
    }
}

impl Options {
    /// Five nodes in three unequal racks, so that no node has every partition. Nodes 4 and 5 share a rack.
    #[must_use]
    pub fn five_nodes() -> Self {
        let racks = (1..).zip(["a", "a", "b", "c", "c"].map(str::to_owned)).collect();
        Self { shards: vec![5, 6, 5, 7, 5], racks, ..Self::default() }
    }

    /// Shortens the group intervals so that rebalances finish within a second.
    #[must_use]
    pub fn with_short_group_intervals(self) -> Self {
        crate::groups::SHORT_GROUP_INTERVALS
            .iter()
            .fold(self, |options, (name, value)| options.kafka(name, value))
    }

    /// Disables leader balancing. A test that sends requests directly to a leader needs the leader to stay
    /// the same.
    #[must_use]
    pub fn without_leader_rebalance(self) -> Self {
        self.kafka("auto.leader.rebalance.enable", "false")
    }

    /// Routes traffic between nodes through proxies, so that it can be cut.
    #[must_use]
    pub fn with_proxies(mut self) -> Self {
        self.with_proxies = true;
        self
    }

    /// Runs each node on a different runtime.
    #[must_use]
    pub fn every_runtime(mut self) -> Self {
        self.runtimes = Runtime::ALL.to_vec();
        self
    }

    /// Sets the broker config `name` on all nodes.
    #[must_use]
    pub fn kafka(mut self, name: &str, value: &str) -> Self {
        self.kafka.push((name.to_string(), value.to_string()));
        self
    }

    /// Sets the data directory of `node`.
    #[must_use]
    pub fn data_dir(mut self, node: i32, directory: &Path) -> Self {
        self.data_dirs.insert(node, directory.to_path_buf());
        self
    }

    /// Sets the number of shards of each node.
    #[must_use]
    pub fn shards(mut self, counts: &[u16]) -> Self {
        self.shards = counts.to_vec();
        self
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    nodes: BTreeMap<i32, Node>,
    proxies: BTreeMap<i32, Proxy>,
    network_faults: Arc<NetworkFaults>,
    directory: TempDir,
    /// Error texts that the server log check accepts; see [`logs`].
    expected_errors: Vec<String>,
    server: Option<PathBuf>,
    _permit: Option<crate::admission::LargeClusterPermit>,
}

impl Cluster {
    /// Starts three nodes with default options and waits until the cluster has formed.
    #[must_use]
    pub fn start(name: &str) -> Self {
        Self::start_with(name, Options::default())
    }

    /// Starts one node per entry of `options.shards` and waits until the cluster has formed.
    #[must_use]
    pub fn start_with(name: &str, options: Options) -> Self {
        let mut cluster = Self::prepare(name, options);
        cluster.start_all();
        cluster
    }

    /// Creates a cluster without starting its nodes.
    #[must_use]
    pub fn prepare(name: &str, options: Options) -> Self {
        let permit = (options.shards.len() >= 5)
            .then(|| crate::admission::wait_for_large_cluster(options.with_proxies));
        let directory = paths::scratch(name);
        let network_faults = Arc::new(NetworkFaults::default());
        let count = i32::try_from(options.shards.len()).expect("a few nodes");
        let addresses: BTreeMap<i32, NodeAddresses> =
            (1..=count).map(|id| (id, NodeAddresses::allocate(options.with_proxies))).collect();
        let mut proxies = BTreeMap::new();
        for (id, ports) in addresses.iter().filter(|_| options.with_proxies) {
            let proxy =
                Proxy::start(*id, ports.raft_advertised, ports.raft_bound, Arc::clone(&network_faults));
            proxies.insert(*id, proxy);
        }
        let node = |(id, shards): (i32, &u16)| {
            let node_directory = directory.path().join(format!("node{id}"));
            (id, Node::new(id, *shards, &node_directory, addresses.clone(), &options))
        };
        let nodes = (1..).zip(&options.shards).map(node).collect();
        Self {
            nodes,
            proxies,
            network_faults,
            directory,
            expected_errors: Vec::new(),
            server: options.server,
            _permit: permit,
        }
    }

    /// Starts all nodes and waits until every node lists every node as a broker.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            self.spawn(id);
        }
        self.wait_formed(FORMATION_TIMEOUT);
    }

    /// Starts a further node, which joins the cluster, and returns its id. Does not work with proxies.
    pub fn add_node(&mut self, options: &Options) -> i32 {
        let (last, node) = self.nodes.last_key_value().expect("a node");
        let (id, mut addresses) = (last + 1, node.addresses.clone());
        addresses.insert(id, NodeAddresses::allocate(false));
        self.nodes.insert(
            id,
            Node::new(id, options.shards[0], &self.directory().join(format!("node{id}")), addresses, options),
        );
        self.restart(id);
        id
    }

    /// Assigns new ports to all nodes in all node files, effective at the next start. Does not work with
    /// proxies.
    pub fn reassign_ports(&mut self) {
        let addresses: BTreeMap<_, _> =
            self.nodes.keys().map(|id| (*id, NodeAddresses::allocate(false))).collect();
        self.nodes.values_mut().for_each(|node| node.set_addresses(addresses.clone()));
    }

    /// Runs `chronik-server` with these arguments against the cluster, asserts that it succeeds, and returns
    /// its output.
    #[expect(clippy::must_use_candidate, reason = "most commands are run for their effect")]
    pub fn run_command(&self, arguments: &str) -> String {
        let mut command = std::process::Command::new(server_binary());
        command.args(arguments.split(' ')).args(["--bootstrap", &self.bootstrap()]);
        crate::program::run(&format!("chronik-server {arguments}"), &mut command)
    }

    /// Like `run_command`, but returns the exit code with the standard output and standard error.
    #[must_use]
    pub fn try_command(&self, arguments: &str) -> (Option<i32>, String) {
        let mut command = std::process::Command::new(server_binary());
        command.args(arguments.split(' ')).args(["--bootstrap", &self.bootstrap()]);
        let output = command.output().expect("chronik-server starts");
        (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// All node ids.
    #[must_use]
    pub fn ids(&self) -> Vec<i32> {
        self.nodes.keys().copied().collect()
    }

    /// Returns the ids of the running nodes, including paused ones.
    #[must_use]
    pub fn running_ids(&self) -> Vec<i32> {
        self.nodes.values().filter(|node| node.is_running()).map(|node| node.id).collect()
    }

    fn node(&self, id: i32) -> &Node {
        &self.nodes[&id]
    }

    fn node_mut(&mut self, id: i32) -> &mut Node {
        self.nodes.get_mut(&id).expect("a node of this cluster")
    }

    /// Starts a node's process and does not wait.
    pub fn spawn(&mut self, id: i32) {
        self.spawn_with_binary(id, &self.server.clone().unwrap_or_else(server_binary));
    }

    /// Like `spawn`, but runs the binary `server`.
    pub fn spawn_with_binary(&mut self, id: i32, server: &Path) {
        self.node_mut(id).spawn(server);
    }

    /// Restarts a node and waits until its Metadata response lists brokers. Returns the time taken.
    pub fn restart(&mut self, id: i32) -> Duration {
        let started = Instant::now();
        self.spawn(id);
        self.wait_responding(id, FORMATION_TIMEOUT);
        started.elapsed()
    }

    /// Sets extra lines at the end of a node file, effective at the next start.
    pub fn set_extra_config(&mut self, id: i32, lines: &str) {
        self.node_mut(id).set_extra_config(lines);
    }

    /// Sets extra top-level keys of a node file, effective at the next start.
    pub fn set_extra_settings(&mut self, id: i32, lines: &[&str]) {
        self.node_mut(id).extra_settings = lines.iter().map(|line| format!("{line}\n")).collect();
    }

    /// Sets or removes a node's `bind.registry`, effective at its next start.
    pub fn set_registry(&mut self, id: i32, address: Option<&str>) {
        self.node_mut(id).set_registry(address);
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: i32) {
        self.node_mut(id).kill();
    }

    /// Returns whether a node is not running, also if it has exited by itself.
    pub fn has_exited(&mut self, id: i32) -> bool {
        let node = self.node_mut(id);
        if node.unexpected_exit().is_some() {
            node.kill_if_running();
        }
        !node.is_running()
    }

    /// Pauses a node with SIGSTOP. The process stays alive but does not respond.
    pub fn pause(&mut self, id: i32) {
        self.node(id).running_process().pause();
    }

    /// Resumes a node with SIGCONT.
    pub fn resume(&mut self, id: i32) {
        self.node(id).running_process().signal(libc::SIGCONT);
    }

    /// Sends SIGTERM and asserts that the node exits successfully. Returns the time taken.
    pub fn stop(&mut self, id: i32) -> Duration {
        self.node_mut(id).stop(STOP_TIMEOUT)
    }

    /// Deletes all data of a stopped node, as if its disk had been replaced.
    pub fn wipe(&mut self, id: i32) {
        self.node(id).wipe();
    }

    /// Returns the controls for the traffic between nodes.
    #[must_use]
    pub fn network_faults(&self) -> &NetworkFaults {
        assert!(!self.proxies.is_empty(), "this cluster was started without proxies");
        &self.network_faults
    }

    /// Address of a node's Kafka listener.
    #[must_use]
    pub fn address(&self, id: i32) -> String {
        self.node(id).addresses().kafka_address()
    }

    /// Returns the addresses of all nodes as a `bootstrap.servers` value.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        let addresses: Vec<String> = self.ids().into_iter().map(|id| self.address(id)).collect();
        addresses.join(",")
    }

    /// Address of a node's admin endpoint.
    #[must_use]
    pub fn admin_address(&self, id: i32) -> String {
        self.node(id).addresses().admin_address()
    }

    /// Address at which a node listens for peer connections.
    #[must_use]
    pub fn raft_address(&self, id: i32) -> String {
        self.node(id).addresses().raft_address()
    }

    /// Returns a node's data directory.
    #[must_use]
    pub fn data_dir(&self, id: i32) -> PathBuf {
        self.node(id).data_dir()
    }

    /// Opens a connection to a node.
    #[must_use]
    pub fn connect(&self, id: i32) -> Connection {
        Connection::open(&self.address(id))
    }

    /// Process id of a running node.
    #[must_use]
    pub fn process_id(&self, id: i32) -> u32 {
        self.node(id).process_id()
    }

    /// Returns one node's view of the cluster, or `None` if the node does not respond.
    #[must_use]
    pub fn view(&self, id: i32) -> Option<View> {
        View::fetch(&self.address(id)).ok()
    }

    /// Returns a node's `/health` response, or `None` if the node does not respond.
    #[must_use]
    pub fn health(&self, id: i32) -> Option<Health> {
        Health::fetch(&self.admin_address(id)).ok()
    }

    /// Allows server log lines that contain `text` and would otherwise fail the test.
    pub fn allow_in_log(&mut self, text: &str) {
        self.expected_errors.push(text.to_string());
    }

    /// Returns a node's whole server log.
    #[must_use]
    pub fn log(&self, id: i32) -> String {
        self.node(id).log()
    }

    /// Panics if a server log contains a forbidden line.
    pub fn check_logs(&self) {
        for node in self.nodes.values() {
            if let Some(line) = logs::first_bad_line(&node.log(), &self.expected_errors) {
                panic!("the server log of node {} contains: {line}\n{}", node.id, node.log_tail(40));
            }
        }
    }

    /// Returns each node's health, view and last server log lines, for a failure message.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for node in self.nodes.values() {
            let state = if node.is_running() { "runs" } else { "is not running" };
            text += &format!("=== node {} {state}\n", node.id);
            if node.is_running() {
                text += &format!("health: {:?}\nview: {:?}\n", self.health(node.id), self.view(node.id));
            }
            text += &format!("{}\n", node.log_tail(40));
        }
        text
    }

    /// Returns the directory that holds all of the cluster's files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failing = std::thread::panicking();
        for node in self.nodes.values_mut() {
            node.kill_if_running();
            if failing {
                eprintln!("--- log of node {} ---\n{}\n--- end ---", node.id, node.log_tail(60));
            }
        }
        if failing {
            save_artifacts(&self.directory);
        } else {
            self.check_logs();
        }
    }
}

/// Copies the server logs and data of a failed test to the directory named by `CHRONIK_KEEP_FAILED`, if it is
/// set.
fn save_artifacts(directory: &TempDir) {
    let Some(target) = std::env::var_os("CHRONIK_KEEP_FAILED") else { return };
    let mut copy = std::process::Command::new("cp");
    let copied = copy.args(["-r", "--sparse=always"]).arg(directory.path()).arg(&target).status();
    eprintln!("{} is kept in {}: {copied:?}", directory.path().display(), target.display());
}

/// Port selection before a cluster starts.
impl NodeAddresses {
    fn allocate(has_proxy: bool) -> Self {
        let raft_bound = free_port();
        let raft_advertised = if has_proxy { free_port() } else { raft_bound };
        Self { kafka: free_port(), admin: free_port(), raft_bound, raft_advertised }
    }
}
