//! Nodes in network namespaces of their own, because a client on the same host is served in another way. Clients and peers
//! use separate networks, so that their packets can be told apart.
//!
//! Invariant: the namespaces have no name and no route to the machine. They end with their processes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::broker::bench_binary;
use crate::process::{Process, eventually};
use crate::program::run;
use crate::wire::Connection;
use crate::{http, paths};

/// The memory budget of each node.
pub(super) const MEMORY_BYTES: u64 = 4 << 30;

pub(super) const TIMEOUT: Duration = Duration::from_secs(600);

const CLIENT_NETWORK: &str = "10.78";
const PEER_NETWORK: &str = "10.79";

/// A running node.
pub(super) struct Node {
    pub(super) process: Process,
    pub(super) wake_ups_by_thread: RefCell<BTreeMap<OsString, f64>>,
    host: String,
}

impl Node {
    /// Returns the sum of the series that begin with `prefix`.
    pub(super) fn metric(&self, prefix: &str) -> f64 {
        self.metrics([prefix])[0]
    }

    /// Returns several such sums from one request. A series that the node's build lacks counts as 0.
    pub(super) fn metrics<const N: usize>(&self, prefixes: [&str; N]) -> [f64; N] {
        let (_, text) =
            http::get(&format!("{}:9644", self.host), "/metrics").expect("the node serves its metrics");
        prefixes.map(|prefix| http::series(&text, prefix).iter().sum())
    }
}

/// The nodes of one cluster.
pub(super) struct Nodes {
    nodes: Vec<Node>,
    pub(super) shard_count: u16,
    uses_tls: bool,
    directory: TempDir,
}

/// The clients' namespace, with the bridges that connect all nodes.
pub(super) struct Network {
    /// The thread that is in the namespace.
    thread: i32,
    cluster_count: u8,
}

impl Network {
    /// Runs `action` on a thread in a new namespace.
    pub(super) fn run<T: Send>(action: impl FnOnce(&mut Self) -> T + Send) -> T {
        std::thread::scope(|scope| scope.spawn(|| action(&mut Self::enter())).join())
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn enter() -> Self {
        // SAFETY: unshare and gettid take no pointers. Only this thread and its later children change their namespace.
        let (result, thread) = unsafe { (libc::unshare(libc::CLONE_NEWNET), libc::gettid()) };
        assert_eq!(
            result,
            0,
            "cannot create a network namespace, which needs root: {}",
            std::io::Error::last_os_error()
        );
        let bridges = format!(
            "ip link add clients up type bridge; ip link add peers up type bridge; ip addr add {CLIENT_NETWORK}.0.1/16 dev clients"
        );
        run("ip", Command::new("sh").args(["-ec", &bridges]));
        Self { thread, cluster_count: 0 }
    }
}

impl Nodes {
    /// Starts a cluster. With `uses_tls`, both the load and the replication are encrypted.
    pub(super) fn start(
        network: &mut Network,
        server: &Path,
        count: usize,
        shards: u16,
        uses_tls: bool,
    ) -> Self {
        network.cluster_count += 1;
        let (cluster, thread) = (network.cluster_count, network.thread);
        let directory = paths::scratch("cost");
        if uses_tls {
            let nodes = (1..=count).map(|id| {
                format!("--node={id}={CLIENT_NETWORK}.{cluster}.{id}:9093,{PEER_NETWORK}.{cluster}.{id}:5001")
            });
            let mut command = Command::new(server);
            run(
                "security init",
                command.args(["security", "init", "--dir=tls"]).args(nodes).current_dir(&directory),
            );
        }
        let start = |id| {
            let mut command = Command::new("unshare");
            command
                .args(["--net", "sh", "-ec", &network_script(cluster, id, thread)])
                .arg(server)
                .current_dir(&directory);
            command.args(node_flags(cluster, id, count, shards, uses_tls).split_whitespace());
            let log = directory.path().join(format!("node-{id}.log"));
            let process = Process::start(&format!("node {id}"), &mut command, &log).expect("unshare starts");
            Node {
                process,
                wake_ups_by_thread: RefCell::default(),
                host: format!("{CLIENT_NETWORK}.{cluster}.{id}"),
            }
        };
        let mut nodes = Vec::from_iter((1..=count).map(start));
        for (id, node) in (1..).zip(&mut nodes) {
            eventually("the node is ready", TIMEOUT, || {
                let log = || {
                    std::fs::read_to_string(directory.path().join(format!("node-{id}.log")))
                        .unwrap_or_default()
                };
                assert!(node.process.exit_status().is_none(), "node {id} has exited:\n{}", log());
                http::get(&format!("{}:9644", node.host), "/health/ready")
                    .is_ok_and(|(status, _)| status == 200)
            });
        }
        Self { nodes, shard_count: shards, uses_tls, directory }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Node> {
        self.nodes.iter()
    }

    /// Returns the sum of a metric over all nodes.
    pub(super) fn metric(&self, prefix: &str) -> f64 {
        self.iter().map(|node| node.metric(prefix)).sum()
    }

    /// Returns the address of the first node's listener without TLS.
    pub(super) fn address(&self) -> String {
        format!("{}:9092", self.nodes[0].host)
    }

    pub(super) fn connect(&self) -> Connection {
        Connection::open(&self.address())
    }

    /// Starts `chronik-bench` in the background.
    pub(super) fn spawn_bench(&self, name: &str, arguments: &str) -> Process {
        let log = self.directory.path().join(format!("{name}.log"));
        Process::start(name, &mut self.bench_command(arguments), &log).expect("chronik-bench starts")
    }

    /// Runs `chronik-bench`.
    pub(super) fn bench(&self, arguments: &str) {
        run("chronik-bench", &mut self.bench_command(arguments));
    }

    fn bench_command(&self, arguments: &str) -> Command {
        let target = match self.uses_tls {
            true => format!(
                "-b {}:9093 -X security.protocol=SSL -X ssl.ca.location=tls/ca.pem",
                self.nodes[0].host
            ),
            false => format!("-b {}", self.address()),
        };
        let mut command = Command::new(bench_binary());
        command
            .args(target.split_whitespace().chain(arguments.split_whitespace()))
            .current_dir(&self.directory);
        command
    }
}

/// Returns a script that connects its namespace to the bridges of `hub_thread`, and then runs its arguments.
fn network_script(cluster: u8, id: usize, hub_thread: i32) -> String {
    let links = [("clients", CLIENT_NETWORK), ("peers", PEER_NETWORK)].map(|(name, network)| {
        format!(
            "ip link add {name} type veth peer name {name}{cluster}-{id} netns {hub_thread}; ip addr add {network}.{cluster}.{id}/16 dev {name}; \
             ip link set {name} up; nsenter --target {hub_thread} --net ip link set {name}{cluster}-{id} up master {name}; "
        )
    });
    format!("ip link set lo up; {}exec \"$0\" \"$@\"", links.concat())
}

fn node_flags(cluster: u8, id: usize, count: usize, shards: u16, uses_tls: bool) -> String {
    let host = format!("{CLIENT_NETWORK}.{cluster}.{id}");
    // Many more shards than cores must not cause elections, which would be counted too.
    let mut flags = format!(
        "start --node-id {id} --data-dir data-{id} --shards {shards} --memory {}MiB --election-timeout-ms 3000 \
         --kafka {host}:9092 --admin {host}:9644 --kafka-config log.cleaner.backoff.ms=200 \
         --kafka-config log.retention.check.interval.ms=1000 --kafka-config group.initial.rebalance.delay.ms=0",
        MEMORY_BYTES >> 20
    );
    if count > 1 {
        flags += &format!(" --raft {PEER_NETWORK}.{cluster}.{id}:5001");
        flags.extend((1..=count).map(|id| {
            format!(" --peer {id}={CLIENT_NETWORK}.{cluster}.{id}:9092,{PEER_NETWORK}.{cluster}.{id}:5001")
        }));
    }
    if uses_tls {
        let files = format!("tls/node-{id}");
        flags += &format!(
            " --listener TLS={host}:9093,security_protocol=SSL --tls-certificate {files}/node.pem --tls-key {files}/node.key"
        );
        if count > 1 {
            flags += " --tls-trusted tls/ca.pem --tls-links require";
        }
    }
    flags
}
