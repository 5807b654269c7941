//! Runs Apache Kafka from its Maven artifacts. The client programs were written against Kafka, and the
//! benchmarks compare chronik with it. It has a small heap, except in benchmarks.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::process::{Process, free_port};
use crate::program::JVM_QUICK_START;
use crate::wire::Connection;
use crate::{paths, toolchain};

/// Time limit for startup. A JVM starts slowly on two busy cores.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// Log4j configuration that writes warnings and errors to standard output.
const LOG_CONFIG: &str = "status=error\n\
    rootLogger.level=warn\n\
    rootLogger.appenderRef.out.ref=out\n\
    appender.out.type=Console\n\
    appender.out.name=out\n\
    appender.out.layout.type=PatternLayout\n\
    appender.out.layout.pattern=%d %p %m (%c)%n\n";

/// The cluster id. The cluster lives for only one test, so any 16 bytes in URL-safe base64 are sufficient.
const CLUSTER_ID: &str = "Y2hyb25pay10ZXN0cy0wMQ";
/// Arbitrary directory ids for the cluster's initial controllers.
const DIRECTORY_IDS: [&str; 3] =
    ["Y2hyb25pay1kaXItMDAwMQ", "Y2hyb25pay1kaXItMDAwMg", "Y2hyb25pay1kaXItMDAwMw"];

const REPLICATION_CONFIGS: [(&str, &str); 2] =
    [("default.replication.factor", "3"), ("min.insync.replicas", "2")];

/// The configs of tiered storage, with short intervals and with the plug-in's recommended read-ahead.
const TIERED_STORAGE_CONFIGS: [(&str, &str); 15] = [
    // With the default of 100, fetches of 64 tiered partitions fail.
    ("remote.log.reader.max.pending.tasks", "10000"),
    ("remote.log.storage.system.enable", "true"),
    ("remote.log.storage.manager.class.name", "io.aiven.kafka.tieredstorage.RemoteStorageManager"),
    ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
    ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
    ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
    ("rlmm.config.remote.log.metadata.topic.num.partitions", "4"),
    ("remote.log.manager.task.interval.ms", "500"),
    ("log.retention.check.interval.ms", "500"),
    ("log.initial.task.delay.ms", "500"),
    ("rsm.config.chunk.size", "4194304"),
    ("rsm.config.storage.backend.class", "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage"),
    ("rsm.config.fetch.chunk.cache.class", "io.aiven.kafka.tieredstorage.fetch.cache.MemoryChunkCache"),
    ("rsm.config.fetch.chunk.cache.size", "134217728"),
    ("rsm.config.fetch.chunk.cache.prefetch.max.size", "16777216"),
];

/// The JVM options that Kafka's `kafka-server-start.sh` and `kafka-run-class.sh` use.
const PRODUCTION_JVM_OPTIONS: [&str; 9] = [
    "-Xms1G",
    "-Xmx1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-XX:MaxInlineLevel=15",
    "-Djava.awt.headless=true",
];
/// JVM options that are sufficient for tests and start quickly.
const SMALL_JVM_OPTIONS: [&str; 3] = ["-Xms256m", "-Xmx512m", JVM_QUICK_START];

/// A running Apache Kafka cluster of one or three nodes, each a combined broker and controller.
#[derive(Debug)]
pub struct ReferenceKafka {
    nodes: Vec<Node>,
    directory: TempDir,
    libraries: String,
    jvm_options: &'static [&'static str],
}

/// One Kafka node.
#[derive(Debug)]
struct Node {
    process: Option<Process>,
    port: u16,
}

impl ReferenceKafka {
    /// Formats a data directory, starts one node with the additional broker configs `configs`, and waits
    /// until it responds.
    #[must_use]
    pub fn start(configs: &[(&str, &str)]) -> Self {
        Self::start_nodes(1, &SMALL_JVM_OPTIONS, configs)
    }

    /// Starts three nodes. Topics default to three replicas and `min.insync.replicas=2`.
    #[must_use]
    pub fn start_three(configs: &[(&str, &str)]) -> Self {
        Self::start_nodes(3, &SMALL_JVM_OPTIONS, &[&REPLICATION_CONFIGS, configs].concat())
    }

    /// Starts one or three nodes with the JVM settings of Kafka's own scripts: heap size, garbage collector
    /// and both JIT compilers.
    #[must_use]
    pub fn start_with_production_jvm(count: usize, configs: &[(&str, &str)]) -> Self {
        let replicated: &[_] = if count == 3 { &REPLICATION_CONFIGS } else { &[] };
        Self::start_nodes(count, &PRODUCTION_JVM_OPTIONS, &[replicated, configs].concat())
    }

    /// Starts one node like [`Self::start_with_production_jvm`], with Aiven's tiered storage plug-in on `directory`.
    #[must_use]
    pub fn start_tiered(directory: &Path, configs: &[(&str, &str)]) -> Self {
        let (plugin, root) = (toolchain::tiered_storage_plugin(), directory.display().to_string());
        let plugin_configs =
            [("remote.log.storage.manager.class.path", &*plugin), ("rsm.config.storage.root", &root)];
        Self::start_with_class_path(
            toolchain::tiered_storage_broker(),
            1,
            &PRODUCTION_JVM_OPTIONS,
            &[&TIERED_STORAGE_CONFIGS[..], &plugin_configs, configs].concat(),
        )
    }

    fn start_nodes(count: usize, jvm_options: &'static [&'static str], configs: &[(&str, &str)]) -> Self {
        Self::start_with_class_path(toolchain::java_libraries(), count, jvm_options, configs)
    }

    fn start_with_class_path(
        libraries: String,
        count: usize,
        jvm_options: &'static [&'static str],
        configs: &[(&str, &str)],
    ) -> Self {
        let directory = paths::scratch("reference-kafka");
        let ports: Vec<(u16, u16)> = (0..count).map(|_| (free_port(), free_port())).collect();
        let nodes = ports.iter().map(|(port, _)| Node { process: None, port: *port }).collect();
        let mut kafka = Self { nodes, directory, libraries, jvm_options };
        for number in 1..=count {
            let node_dir = kafka.node_directory(number);
            std::fs::create_dir_all(&node_dir).expect("a node's directory can be created");
            let properties = write_configs(&node_dir, number, &ports, configs);
            format_storage(&kafka.libraries, &node_dir, &properties, &ports);
        }
        (1..=count).for_each(|number| kafka.spawn(number));
        (1..=count).for_each(|number| kafka.wait_until_ready(number));
        kafka
    }

    fn node_directory(&self, number: usize) -> PathBuf {
        self.directory.path().join(format!("node{number}"))
    }

    /// Starts a stopped node. Nodes are numbered from 1.
    pub fn spawn(&mut self, number: usize) {
        let node_dir = self.node_directory(number);
        let mut command = java(&self.libraries, &node_dir);
        command.args(self.jvm_options).arg("kafka.Kafka").arg(node_dir.join("server.properties"));
        let process =
            Process::start("kafka", &mut command, &node_dir.join("kafka.log")).expect("java starts");
        self.nodes[number - 1].process = Some(process);
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, number: usize) {
        self.nodes[number - 1].process = None;
    }

    /// Sends SIGTERM to a node and waits for it to exit.
    pub fn stop(&mut self, number: usize) {
        let mut process = self.nodes[number - 1].process.take().expect("the node is running");
        process.signal(libc::SIGTERM);
        assert!(process.wait(READY_TIMEOUT).is_some(), "Apache Kafka did not exit after SIGTERM");
    }

    /// Waits until a node responds and lists all brokers in its metadata.
    pub fn wait_until_ready(&mut self, number: usize) {
        let (deadline, count) = (Instant::now() + READY_TIMEOUT, self.nodes.len());
        let (address, log) = (self.address_of(number), self.node_directory(number).join("kafka.log"));
        let ready = || {
            let metadata =
                Connection::try_open(&address).and_then(|mut connection| connection.metadata_all());
            metadata.is_ok_and(|metadata| metadata.brokers.len() == count)
        };
        while !ready() {
            let output = || std::fs::read_to_string(&log).unwrap_or_default();
            let process = self.nodes[number - 1].process.as_mut().expect("the node is running");
            assert!(process.exit_status().is_none(), "Apache Kafka exited during startup:\n{}", output());
            assert!(Instant::now() < deadline, "no response from Apache Kafka:\n{}", output());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn address_of(&self, number: usize) -> String {
        format!("127.0.0.1:{}", self.nodes[number - 1].port)
    }

    /// Returns the address of the first node.
    #[must_use]
    pub fn address(&self) -> String {
        self.address_of(1)
    }

    /// The addresses of all nodes.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        (1..=self.nodes.len()).map(|number| self.address_of(number)).collect()
    }

    /// Returns the process of the first node.
    pub fn process(&mut self) -> &mut Process {
        self.nodes[0].process.as_mut().expect("the node is running")
    }

    /// Returns the process ids of the running nodes.
    #[must_use]
    pub fn process_ids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.id())).collect()
    }

    /// Returns the path of a node's `server.properties`.
    #[must_use]
    pub fn properties(&self, number: usize) -> PathBuf {
        self.node_directory(number).join("server.properties")
    }

    /// Returns the log directory of the first node.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.node_directory(1).join("data")
    }
}

/// Writes a node's configuration files. `ports` holds the broker port and controller port of each node.
fn write_configs(
    directory: &Path,
    node: usize,
    ports: &[(u16, u16)],
    extra_configs: &[(&str, &str)],
) -> PathBuf {
    let (port, controller) = ports[node - 1];
    let controllers: Vec<String> = ports.iter().map(|(_, port)| format!("127.0.0.1:{port}")).collect();
    let (replication_factor, min_isr) = (ports.len(), (ports.len() / 2 + 1).min(ports.len()));
    let mut text = format!(
        "process.roles=broker,controller\nnode.id={node}\n\
         controller.quorum.bootstrap.servers={}\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         advertised.listeners=PLAINTEXT://127.0.0.1:{port}\n\
         listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
         log.dirs={}\noffsets.topic.replication.factor={replication_factor}\n\
         transaction.state.log.replication.factor={replication_factor}\ntransaction.state.log.min.isr={min_isr}\n\
         share.coordinator.state.topic.replication.factor={replication_factor}\n\
         share.coordinator.state.topic.min.isr={min_isr}\nlog.cleaner.dedupe.buffer.size=2097152\n",
        controllers.join(","),
        directory.join("data").display()
    );
    let own = std::cell::LazyCell::new(|| free_port().to_string());
    for (name, value) in extra_configs {
        // A later line overrides an earlier line for the same config. A caller that adds a listener must
        // therefore repeat the default listeners, and uses these placeholders for their ports, and `{own}` for
        // a third port of each node.
        let value =
            value.replace("{port}", &port.to_string()).replace("{controller}", &controller.to_string());
        let value = if value.contains("{own}") { value.replace("{own}", &own) } else { value };
        text.push_str(&format!("{name}={value}\n"));
    }
    std::fs::write(directory.join("log4j2.properties"), LOG_CONFIG).expect("the log config can be written");
    let path = directory.join("server.properties");
    std::fs::write(&path, text).expect("the broker config can be written");
    path
}

fn format_storage(libraries: &str, directory: &Path, properties: &Path, ports: &[(u16, u16)]) {
    let mut command = java(libraries, directory);
    command.args(["-Xmx128m", JVM_QUICK_START, "kafka.tools.StorageTool", "format"]);
    if ports.len() == 1 {
        command.arg("--standalone");
    } else {
        let voters = (1..).zip(ports).zip(DIRECTORY_IDS);
        let voters = voters.map(|((node, (_, port)), id)| format!("{node}@127.0.0.1:{port}:{id}"));
        command.arg("--initial-controllers").arg(voters.collect::<Vec<_>>().join(","));
    }
    command.args(["--cluster-id", CLUSTER_ID, "--config"]).arg(properties);
    let output = command.output().expect("java starts");
    assert!(output.status.success(), "formatting failed: {}", String::from_utf8_lossy(&output.stderr));
}

fn java(libraries: &str, directory: &Path) -> Command {
    let mut command = Command::new("java");
    command.arg(format!("-Dlog4j2.configurationFile={}", directory.join("log4j2.properties").display()));
    command.args(["-cp", libraries]);
    command.current_dir(directory);
    command
}
