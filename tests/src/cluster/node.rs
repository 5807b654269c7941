//! One node of a cluster, with its node file, process and server log.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use super::Options;
use crate::process::Process;

/// The ports of a node, all on loopback.
#[derive(Debug, Clone, Copy)]
pub struct NodeAddresses {
    /// The Kafka listener.
    pub kafka: u16,
    /// The admin endpoint.
    pub admin: u16,
    /// The port on which the node listens for peer connections.
    pub raft_bound: u16,
    /// The port advertised to peers. If the node is behind a proxy, this is the proxy's port.
    pub raft_advertised: u16,
}

impl NodeAddresses {
    /// Address of the Kafka listener.
    #[must_use]
    pub fn kafka_address(&self) -> String {
        format!("127.0.0.1:{}", self.kafka)
    }

    /// Address of the admin endpoint.
    #[must_use]
    pub fn admin_address(&self) -> String {
        format!("127.0.0.1:{}", self.admin)
    }

    /// Address at which the node listens for peer connections.
    #[must_use]
    pub fn raft_address(&self) -> String {
        format!("127.0.0.1:{}", self.raft_bound)
    }
}

/// One node.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: i32,
    directory: PathBuf,
    data_dir: PathBuf,
    pub(super) addresses: BTreeMap<i32, NodeAddresses>,
    config: String,
    extra_config: String,
    /// Top-level keys, which must precede the tables of the node file.
    pub(super) extra_settings: String,
    process: Option<Process>,
}

impl Node {
    pub(super) fn new(
        id: i32,
        shards: u16,
        node_directory: &Path,
        addresses: BTreeMap<i32, NodeAddresses>,
        options: &Options,
    ) -> Self {
        std::fs::create_dir_all(node_directory).expect("a node's directory can be created");
        let data = options.data_dirs.get(&id).cloned().unwrap_or_else(|| node_directory.join("data"));
        let config = config_text(id, shards, &data, &addresses, options);
        Self {
            id,
            directory: node_directory.to_path_buf(),
            data_dir: data,
            addresses,
            config,
            extra_config: String::new(),
            extra_settings: String::new(),
            process: None,
        }
    }

    /// Sets or removes `bind.registry`, effective at the next start.
    pub(super) fn set_registry(&mut self, address: Option<&str>) {
        let others: String =
            self.config.split_inclusive('\n').filter(|line| !line.starts_with("registry = ")).collect();
        let line = address.map(|address| format!("registry = {address:?}\n")).unwrap_or_default();
        self.config = others.replace("[bind]\n", &format!("[bind]\n{line}"));
    }

    /// Sets extra lines at the end of the node file, effective at the next start.
    pub(super) fn set_extra_config(&mut self, extra_config: &str) {
        self.extra_config = extra_config.to_owned();
    }

    /// Sets the addresses of all nodes in the node file, effective at the next start.
    pub(super) fn set_addresses(&mut self, addresses: BTreeMap<i32, NodeAddresses>) {
        let ports = |node_addresses: &NodeAddresses| {
            [node_addresses.kafka, node_addresses.admin, node_addresses.raft_bound]
        };
        let pairs = self.addresses.values().flat_map(ports).zip(addresses.values().flat_map(ports));
        for (old, new) in pairs {
            self.config = self.config.replace(&format!(":{old}\""), &format!(":{new}\""));
        }
        self.addresses = addresses;
    }

    pub(super) fn addresses(&self) -> NodeAddresses {
        self.addresses[&self.id]
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.data_dir.clone()
    }

    pub(super) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn process_id(&self) -> u32 {
        self.process.as_ref().expect("the node is running").id()
    }

    pub(super) fn spawn(&mut self, binary: &Path) {
        assert!(self.process.is_none(), "node {} is already running", self.id);
        let config = self.directory.join("node.toml");
        std::fs::write(&config, format!("{}{}{}", self.extra_settings, self.config, self.extra_config))
            .expect("the node file can be written");
        let mut command = Command::new(binary);
        command.current_dir(&self.directory).arg("start").arg("--config").arg(config);
        let process = Process::start(&format!("node {}", self.id), &mut command, &self.log_path());
        self.process = Some(process.expect("chronik-server starts"));
    }

    /// Returns the exit status if the node should be running but has exited.
    pub(super) fn unexpected_exit(&mut self) -> Option<ExitStatus> {
        self.process.as_mut().and_then(Process::exit_status)
    }

    pub(super) fn kill(&mut self) {
        self.process.as_mut().expect("the node is running").kill();
        self.process = None;
    }

    /// Kills the node if it is running.
    pub(super) fn kill_if_running(&mut self) {
        self.process = None;
    }

    pub(super) fn running_process(&self) -> &Process {
        self.process.as_ref().expect("the node is running")
    }

    pub(super) fn stop(&mut self, timeout: Duration) -> Duration {
        let started = Instant::now();
        let process = self.process.as_mut().expect("the node is running");
        process.signal(libc::SIGTERM);
        let Some(status) = process.wait(timeout) else {
            panic!("node {} is still running {timeout:?} after SIGTERM:\n{}", self.id, self.log_tail(60));
        };
        self.process = None;
        assert!(status.success(), "node {} exited with {status}:\n{}", self.id, self.log_tail(60));
        started.elapsed()
    }

    pub(super) fn wipe(&self) {
        assert!(self.process.is_none(), "only a stopped node's disk can be replaced");
        for entry in std::fs::read_dir(&self.data_dir).expect("the data directory can be read") {
            let path = entry.expect("a readable entry").path();
            let result =
                if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
            result.expect("data can be deleted");
        }
    }

    fn log_path(&self) -> PathBuf {
        self.directory.join("node.log")
    }

    pub(super) fn log(&self) -> String {
        let bytes = std::fs::read(self.log_path()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(super) fn log_tail(&self, count: usize) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }
}

/// Returns the text of a node file, in the form that the manual shows. Every node has the same list of peers.
fn config_text(
    id: i32,
    shards: u16,
    data: &Path,
    addresses: &BTreeMap<i32, NodeAddresses>,
    options: &Options,
) -> String {
    let own_addresses = addresses[&id];
    let mut text = format!("node_id = {id}\ndata_dir = \"{}\"\nshards = {shards}\n", data.display());
    if let Some(runtime) = options.runtimes.get(usize::try_from(id - 1).unwrap_or(usize::MAX)) {
        text.push_str(&format!("runtime = \"{}\"\n", runtime.name()));
    }
    if let Some(rack) = options.racks.get(&id) {
        text += &format!("rack = \"{rack}\"\n");
    }
    for line in &options.settings {
        text += line;
        text.push('\n');
    }
    write!(
        text,
        "[bind]\n{console}kafka = \"127.0.0.1:{kafka}\"\nraft = \"127.0.0.1:{raft}\"\nadmin = \"127.0.0.1:{admin}\"\n\
         [advertise]\nkafka = \"127.0.0.1:{kafka}\"\nraft = \"127.0.0.1:{advertised}\"\n[kafka]\n",
        console = if options.consoles { "console = \"127.0.0.1:0\"\n" } else { "" },
        kafka = own_addresses.kafka,
        raft = own_addresses.raft_bound,
        admin = own_addresses.admin,
        advertised = own_addresses.raft_advertised,
    )
    .expect("writing to a string succeeds");
    for (name, value) in &options.kafka {
        text += &format!("\"{name}\" = \"{value}\"\n");
    }
    for (peer, ports) in addresses {
        text += &format!(
            "[[peers]]\nid = {peer}\nkafka = \"127.0.0.1:{}\"\nraft = \"127.0.0.1:{}\"\n",
            ports.kafka, ports.raft_advertised
        );
    }
    text
}
