//! One side of the comparison: one or three nodes of either chronik or Apache Kafka, behind a common
//! interface for measurements.

use std::fmt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use super::secured::{self, Security, TlsListener};
use crate::broker::{self, Broker, bench_binary};
use crate::cluster::view::View;
use crate::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use crate::paths;
use crate::process::{eventually, status_kib};
use crate::program::run;
use crate::reference::ReferenceKafka;
use crate::topics::try_create_replicated;
use crate::wire::Connection;

/// Time limit for leaders to be elected and replicas to be in sync.
const IN_SYNC_TIMEOUT: Duration = Duration::from_secs(120);

/// Nodes count as idle when they use less than this share of a core for [`IDLE_WINDOW`].
const IDLE_PERCENT_MAX: f64 = 10.0;
const IDLE_WINDOW: Duration = Duration::from_secs(1);
/// Maximum wait for idle nodes. After it, the nodes are measured anyway.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Broker configs for both sides. Retention is checked often enough to take effect during a run (the default
/// is every five minutes), and deleted segments are removed within a second. Compaction checks for work more
/// often than by default. Its key buffer has the size that is the default in both brokers.
const CONFIGS: [(&str, &str); 4] = [
    ("log.retention.check.interval.ms", "2000"),
    ("log.segment.delete.delay.ms", "1000"),
    ("log.cleaner.backoff.ms", "200"),
    ("log.cleaner.dedupe.buffer.size", "134217728"),
];

/// The system that a side runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SystemKind {
    /// chronik-server.
    Chronik,
    /// Apache Kafka.
    Kafka,
    /// Another build of chronik-server.
    Baseline,
}

impl fmt::Display for SystemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            SystemKind::Chronik => "chronik",
            SystemKind::Kafka => "Apache Kafka",
            SystemKind::Baseline => "baseline",
        })
    }
}

/// The running nodes of one side.
#[derive(Debug)]
pub struct Side {
    kind: SystemKind,
    nodes: Nodes,
    /// The TLS listener, if the load runs over TLS.
    tls: Option<TlsListener>,
}

#[derive(Debug)]
enum Nodes {
    /// One chronik-server with its default number of shards.
    ChronikNode(Box<Broker>),
    /// Three chronik nodes with replication factor 3 and `min.insync.replicas` 2. Each has one shard, because
    /// the three nodes and the client share two cores.
    ChronikCluster(Box<Cluster>),
    /// One or three Apache Kafka nodes with the same replication settings.
    Kafka(Box<ReferenceKafka>),
}

impl From<Broker> for Side {
    fn from(broker: Broker) -> Self {
        Self { kind: SystemKind::Chronik, nodes: Nodes::ChronikNode(Box::new(broker)), tls: None }
    }
}

impl From<Cluster> for Side {
    fn from(cluster: Cluster) -> Self {
        Self { kind: SystemKind::Chronik, nodes: Nodes::ChronikCluster(Box::new(cluster)), tls: None }
    }
}

impl From<ReferenceKafka> for Side {
    fn from(kafka: ReferenceKafka) -> Self {
        Self { kind: SystemKind::Kafka, nodes: Nodes::Kafka(Box::new(kafka)), tls: None }
    }
}

impl Side {
    /// Returns the admin address if this side is a single chronik node.
    pub(super) fn admin_address(&self) -> Option<String> {
        if let Nodes::ChronikNode(broker) = &self.nodes { Some(broker.admin_address()) } else { None }
    }

    /// Returns the cluster if this side is three chronik nodes.
    pub(super) fn cluster(&mut self) -> Option<&mut Cluster> {
        if let Nodes::ChronikCluster(cluster) = &mut self.nodes { Some(cluster) } else { None }
    }

    /// Starts the nodes and waits until they respond.
    #[must_use]
    pub fn start(kind: SystemKind, nodes: usize) -> Self {
        Self::start_with(kind, nodes, Security::None, None)
    }

    /// Like `start`, with `security` and optionally another `chronik-server`. A three-node chronik cluster is
    /// measured only without security.
    #[must_use]
    pub fn start_with(kind: SystemKind, nodes: usize, security: Security, server: Option<PathBuf>) -> Self {
        let tls = (security == Security::Tls).then(TlsListener::prepare);
        let mut configs = CONFIGS.map(|(name, value)| (name, value.to_string())).to_vec();
        configs.extend(security.configs());
        let nodes = match (kind, nodes) {
            (SystemKind::Chronik | SystemKind::Baseline, 1) => {
                let add_config =
                    |options: broker::Options, (name, value): &(&str, String)| options.kafka(name, value);
                let mut options = configs.iter().fold(broker::Options::default().shards(0), add_config);
                options.arguments.extend(tls.iter().flat_map(TlsListener::chronik_arguments));
                Nodes::ChronikNode(Box::new(Broker::start_with(
                    "compare",
                    broker::Options { server, ..options },
                )))
            }
            (SystemKind::Chronik | SystemKind::Baseline, _) => {
                assert_eq!(security, Security::None, "three nodes are measured without security");
                let add_config =
                    |options: Options, (name, value): &(&str, String)| options.kafka(name, value);
                let options = configs.iter().fold(Options::default().shards(&[1, 1, 1]), add_config);
                Nodes::ChronikCluster(Box::new(Cluster::start_with("compare", Options { server, ..options })))
            }
            (SystemKind::Kafka, _) => {
                configs.extend(tls.iter().flat_map(TlsListener::kafka_configs));
                let configs: Vec<(&str, &str)> =
                    configs.iter().map(|(name, value)| (*name, value.as_str())).collect();
                Nodes::Kafka(Box::new(ReferenceKafka::start_with_production_jvm(nodes, &configs)))
            }
        };
        let side = Self { kind, nodes, tls };
        if security == Security::Acls {
            secured::create_acls(&mut Connection::open(&side.addresses()[0]));
        }
        side
    }

    /// Returns the system that this side runs.
    #[must_use]
    pub fn kind(&self) -> SystemKind {
        self.kind
    }

    /// Returns the settings of `FixedRate.java` for connecting to this side.
    pub(super) fn java_settings(&self) -> Vec<String> {
        let plaintext = || vec![format!("bootstrap={}", self.addresses().join(","))];
        self.tls.as_ref().map_or_else(plaintext, TlsListener::java_settings)
    }

    /// Addresses of all nodes.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        match &self.nodes {
            Nodes::ChronikNode(broker) => vec![broker.address()],
            Nodes::ChronikCluster(cluster) => {
                cluster.ids().into_iter().map(|id| cluster.address(id)).collect()
            }
            Nodes::Kafka(kafka) => kafka.addresses(),
        }
    }

    /// Process ids of all running nodes.
    pub fn process_ids(&mut self) -> Vec<u32> {
        match &mut self.nodes {
            Nodes::ChronikNode(broker) => vec![broker.process().id()],
            Nodes::ChronikCluster(cluster) => {
                cluster.running_ids().into_iter().map(|id| cluster.process_id(id)).collect()
            }
            Nodes::Kafka(kafka) => kafka.process_ids(),
        }
    }

    /// Returns the cluster metadata from the first node that responds.
    fn view(&self) -> Option<View> {
        self.addresses().iter().find_map(|address| View::fetch(address).ok())
    }

    /// Waits until all replicas of the topic are in sync, and returns the leader of `partition`.
    #[must_use]
    pub fn wait_for_in_sync_leader(&self, topic: &str, partition: i32) -> i32 {
        let nodes = self.addresses().len();
        let in_sync_leader = || {
            let view = self.view()?;
            let partitions = view.topics.get(topic)?;
            let has_full_isr = partitions
                .values()
                .all(|partition_view| partition_view.all_in_sync() && partition_view.isr.len() == nodes);
            has_full_isr.then(|| partitions[&partition].leader)
        };
        eventually("all replicas are in sync", IN_SYNC_TIMEOUT, || in_sync_leader().is_some());
        in_sync_leader().unwrap_or_else(|| self.wait_for_in_sync_leader(topic, partition))
    }

    /// Creates a topic with a replica on each node.
    pub fn create_topic(&self, topic: &str, partitions: i32, configs: &[(&str, &str)]) {
        let addresses = self.addresses();
        let mut connection = Connection::open(&addresses[0]);
        let replicas = i16::try_from(addresses.len()).expect("a few nodes");
        let code = try_create_replicated(&mut connection, topic, partitions, replicas, configs);
        assert_eq!(code, 0, "cannot create topic {topic}");
        let _ = self.wait_for_in_sync_leader(topic, 0);
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, id: i32) {
        match &mut self.nodes {
            Nodes::ChronikNode(broker) => broker.kill(),
            Nodes::ChronikCluster(cluster) => cluster.kill(id),
            Nodes::Kafka(kafka) => kafka.kill(node_number(id)),
        }
    }

    /// Stops a node with SIGTERM.
    pub fn stop(&mut self, id: i32) {
        match &mut self.nodes {
            Nodes::ChronikNode(broker) => broker.stop_cleanly(),
            Nodes::ChronikCluster(cluster) => drop(cluster.stop(id).as_secs()),
            Nodes::Kafka(kafka) => kafka.stop(node_number(id)),
        }
    }

    /// Restarts a node and returns the time until it responded.
    pub fn restart(&mut self, id: i32) -> Duration {
        let started = Instant::now();
        match &mut self.nodes {
            Nodes::ChronikNode(broker) => drop(broker.restart().as_secs()),
            Nodes::ChronikCluster(cluster) => {
                cluster.restart(id);
                cluster.wait_formed(FORMATION_TIMEOUT);
            }
            Nodes::Kafka(kafka) => {
                kafka.spawn(node_number(id));
                kafka.wait_until_ready(node_number(id));
            }
        }
        started.elapsed()
    }

    /// Returns the total CPU seconds that the running nodes have used so far.
    pub fn cpu_seconds(&mut self) -> f64 {
        self.process_ids().into_iter().map(cpu_seconds).sum()
    }

    /// Returns the combined CPU use of all nodes over `time`, in percent of a core, while no load runs.
    pub fn measure_idle_cpu_percent(&mut self, time: Duration) -> f64 {
        let before = self.cpu_seconds();
        std::thread::sleep(time);
        (self.cpu_seconds() - before) / time.as_secs_f64() * 100.0
    }

    /// Waits, for a limited time, until the nodes have finished their background work.
    pub fn wait_until_idle(&mut self) {
        let deadline = Instant::now() + IDLE_TIMEOUT;
        while self.measure_idle_cpu_percent(IDLE_WINDOW) > IDLE_PERCENT_MAX && Instant::now() < deadline {}
    }

    /// Returns the highest resident memory of any node, in MiB.
    pub fn resident_mebibytes(&mut self) -> f64 {
        let kibibytes = self.process_ids().into_iter().map(|id| status_kib(id, "VmRSS:")).max();
        #[allow(clippy::cast_precision_loss, reason = "far below 2^52")]
        let kibibytes = kibibytes.unwrap_or_default() as f64;
        kibibytes / 1024.0
    }

    /// Runs chronik-bench and returns its report. With one node, the report includes the broker's resource
    /// use.
    pub fn bench(&mut self, topic: &str, arguments: &str) -> serde_json::Value {
        let directory = paths::scratch("compare");
        let output = directory.path().join("report.json");
        let mut command = Command::new(bench_binary());
        command.args(["-b", &self.addresses().join(","), "-t", topic]);
        command.args(arguments.split_whitespace()).arg("--json-output").arg(&output);
        command.args(self.tls.iter().flat_map(TlsListener::bench_arguments));
        if let [process_id] = self.process_ids()[..] {
            command.args(["--broker-pid", &process_id.to_string()]);
        }
        run(&format!("chronik-bench against {}", self.kind()), &mut command);
        let text = std::fs::read_to_string(&output).expect("chronik-bench writes its report");
        let report = serde_json::from_str(&text).expect("the report is JSON");
        if self.tls.is_some() {
            secured::assert_tls_parameters(&report);
        }
        report
    }

    /// Creates `topics` single-partition topics, with a replica on each node, from `threads` connections.
    /// Returns the time until all of them have leaders.
    #[must_use]
    pub fn create_many_topics(&self, topics: usize, threads: usize) -> Duration {
        let (started, addresses) = (Instant::now(), self.addresses());
        let replicas = i16::try_from(addresses.len()).expect("a few nodes");
        std::thread::scope(|scope| {
            for thread in 0..threads {
                let mut connection = Connection::open(&addresses[thread % addresses.len()]);
                scope.spawn(move || {
                    for n in (thread..topics).step_by(threads) {
                        let name = format!("many-{n}");
                        let code = try_create_replicated(&mut connection, &name, 1, replicas, &[]);
                        assert_eq!(code, 0, "cannot create topic {name}");
                    }
                });
            }
        });
        let count_topics_with_leaders = |view: View| {
            let names = view.topics.keys().filter(|name| name.starts_with("many-"));
            names.filter(|name| view.leaders(name).is_some()).count()
        };
        eventually("all topics have leaders", IN_SYNC_TIMEOUT, || {
            self.view().is_some_and(|view| count_topics_with_leaders(view) == topics)
        });
        started.elapsed()
    }
}

fn node_number(id: i32) -> usize {
    usize::try_from(id).expect("node ids are positive")
}

/// Returns the user and system CPU time of a process and all its threads, in seconds.
#[must_use]
pub fn cpu_seconds(process_id: u32) -> f64 {
    let stat = std::fs::read_to_string(format!("/proc/{process_id}/stat")).expect("the process is running");
    // The command name is in parentheses and may contain any character. utime and stime are the 12th and 13th
    // fields after it.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |index: usize| fields[index].parse::<f64>().expect("a number");
    // SAFETY: sysconf has no preconditions and only reads a system constant.
    let per_second = unsafe { libc::sysconf(libc::_SC_CLK_TCK) };
    #[allow(clippy::cast_precision_loss, reason = "the value is typically 100")]
    let per_second = per_second as f64;
    (ticks(11) + ticks(12)) / per_second
}
