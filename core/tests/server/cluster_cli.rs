//! Tests `chronik-server cluster …` against real nodes: a single node, three nodes that form a cluster, and
//! draining, removing and re-adding one of three nodes.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use chronik_net::codec::messages::create_topics_request::CreatableTopic;
use chronik_net::codec::messages::{
    CreateTopicsRequest, CreateTopicsResponse, MetadataRequest, MetadataResponse, RequestHeader,
    ResponseHeader, TopicName,
};
use chronik_net::codec::{ApiKey, StrBytes};
use kafka_protocol::protocol::{Decodable, Encodable};
use serde_json::Value;

/// Timeout for any step, long enough for a debug build on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes of one cluster, each with three ports of its own. Killed when dropped.
struct Nodes {
    directory: tempfile::TempDir,
    ports: Vec<[u16; 3]>,
    children: Vec<Option<Child>>,
}

/// The ports that nodes may use. They are below Linux's ephemeral port range, so that no client takes a port
/// before a node binds it. They are also below the ports that the `tests` crate gives to its brokers.
const PORTS: std::ops::Range<u16> = 12_000..15_000;

static NEXT_PORT: AtomicU16 = AtomicU16::new(0);

/// Returns a port of 127.0.0.1 that is not in use and has not been given to another test of this process.
fn free_port() -> u16 {
    let count = PORTS.end - PORTS.start;
    // Each process starts at a different port; threads of one process share a counter.
    let start = u16::try_from(u64::from(std::process::id()) * 97 % u64::from(count)).unwrap();
    let ports =
        (0..count).map(|_| PORTS.start + (start + NEXT_PORT.fetch_add(1, Ordering::Relaxed) % count) % count);
    let mut free = ports.filter_map(|port| Some((port, TcpListener::bind(("127.0.0.1", port)).ok()?)));
    let (port, probe) = free.next().expect("a free port");
    // A child that another thread is spawning may hold a copy of the socket, which must not go on listening.
    rustix::net::shutdown(probe, rustix::net::Shutdown::Both).unwrap();
    port
}

impl Nodes {
    fn start(count: usize) -> Self {
        let mut nodes = Self::prepare(count);
        (1..=count).for_each(|node| nodes.start_node(node));
        nodes
    }

    fn prepare(count: usize) -> Self {
        // The target directory is on a real disk, which the WAL needs for O_DIRECT.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let ports = (0..count).map(|_| std::array::from_fn(|_| free_port())).collect();
        Self { directory, ports, children: (0..count).map(|_| None).collect() }
    }

    fn data_dir(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("node{node}"))
    }

    fn kafka_address(&self, node: usize) -> String {
        format!("127.0.0.1:{}", self.ports[node - 1][0])
    }

    fn start_node(&mut self, node: usize) {
        let [_, raft, admin] = self.ports[node - 1];
        let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-server"));
        command.args([
            "start",
            "--shards",
            "4",
            "--node-id",
            &node.to_string(),
            "--kafka",
            &self.kafka_address(node),
        ]);
        command.args(["--admin", &format!("127.0.0.1:{admin}"), "--data-dir"]).arg(self.data_dir(node));
        if self.ports.len() > 1 {
            command.args(["--raft", &format!("127.0.0.1:{raft}")]);
            for (index, [kafka, raft, _]) in self.ports.iter().enumerate() {
                command.args(["--peer", &format!("{}=127.0.0.1:{kafka},127.0.0.1:{raft}", index + 1)]);
            }
        }
        let log = File::create(self.directory.path().join(format!("log{node}"))).unwrap();
        self.children[node - 1] = Some(command.stdout(Stdio::null()).stderr(log).spawn().unwrap());
    }

    fn kill(&mut self, node: usize) {
        if let Some(mut child) = self.children[node - 1].take() {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Runs a `cluster` command with this node as the bootstrap server.
    fn run_cluster_command(&self, node: usize, arguments: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-server"));
        command.arg("cluster").args(arguments).args([
            "--bootstrap",
            &self.kafka_address(node),
            "--timeout",
            "60",
        ]);
        command.stdin(Stdio::null()).output().unwrap()
    }

    fn run_ok(&self, node: usize, arguments: &[&str]) -> String {
        let output = self.run_cluster_command(node, arguments);
        assert!(output.status.success(), "{arguments:?}: {output:?}\n{}", self.logs());
        String::from_utf8(output.stdout).unwrap()
    }

    fn status(&self, node: usize) -> Value {
        serde_json::from_str(&self.run_ok(node, &["status", "--json"])).unwrap()
    }

    /// Waits until a node's view includes a change that another node has confirmed.
    fn wait_for_status(&self, node: usize, condition: impl Fn(&Value) -> bool) {
        let started_at = Instant::now();
        while !condition(&self.status(node)) {
            assert!(started_at.elapsed() < TIMEOUT, "{}\n{}", self.status(node), self.logs());
            sleep(Duration::from_millis(50));
        }
    }

    fn wait_until_healthy(&self, node: usize) {
        let started_at = Instant::now();
        while !self.run_cluster_command(node, &["health"]).status.success() {
            let output =
                || String::from_utf8_lossy(&self.run_cluster_command(node, &["health"]).stdout).into_owned();
            assert!(started_at.elapsed() < TIMEOUT, "not healthy: {}\n{}", output(), self.logs());
            sleep(Duration::from_millis(100));
        }
    }

    /// Waits until the output of `cluster health` through this node contains `expected`. Returns the exit code.
    fn wait_for_health(&self, node: usize, expected: &str) -> Option<i32> {
        let started_at = Instant::now();
        loop {
            let output = self.run_cluster_command(node, &["health"]);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if text.contains(expected) {
                return output.status.code();
            }
            assert!(
                started_at.elapsed() < TIMEOUT,
                "expected '{expected}' in the output, but got {output:?}\n{}",
                self.logs()
            );
            sleep(Duration::from_millis(50));
        }
    }

    fn refuses_connections(&self, node: usize) -> bool {
        TcpStream::connect(self.kafka_address(node))
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    }

    /// Requests metadata as soon as the port opens. Returns the brokers listed, and whether the controller is
    /// among them.
    fn wait_for_metadata(&self, node: usize) -> (Vec<i32>, bool) {
        let started_at = Instant::now();
        let mut stream = loop {
            match TcpStream::connect(self.kafka_address(node)) {
                Ok(stream) => break stream,
                Err(error) => assert!(started_at.elapsed() < TIMEOUT, "{error}\n{}", self.logs()),
            }
        };
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let response: MetadataResponse = send(&mut stream, ApiKey::Metadata, 5, &request);
        let broker_ids: Vec<i32> = response.brokers.iter().map(|broker| broker.node_id.0).collect();
        let has_controller = broker_ids.contains(&response.controller_id.0);
        (broker_ids, has_controller)
    }

    fn log(&self, node: usize) -> String {
        std::fs::read_to_string(self.directory.path().join(format!("log{node}"))).unwrap_or_default()
    }

    fn logs(&self) -> String {
        (1..=self.ports.len()).map(|node| format!("--- {node}\n{}", self.log(node))).collect()
    }

    fn create_topic(&self, node: usize, name: &str, partitions: i32, replication_factor: i16) {
        let topic = CreatableTopic::default()
            .with_name(TopicName(StrBytes::from_string(name.to_owned())))
            .with_num_partitions(partitions)
            .with_replication_factor(replication_factor);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let mut stream = TcpStream::connect(self.kafka_address(node)).unwrap();
        let response: CreateTopicsResponse = send(&mut stream, ApiKey::CreateTopics, 7, &request);
        assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    }
}

/// Sends one request and returns its response.
fn send<A: Encodable, B: Decodable>(stream: &mut TcpStream, api: ApiKey, version: i16, request: &A) -> B {
    let header = RequestHeader::default()
        .with_request_api_key(api.key())
        .with_request_api_version(version)
        .with_correlation_id(1);
    let mut frame = BytesMut::new();
    header.encode(&mut frame, api.request_header_version(version)).unwrap();
    request.encode(&mut frame, version).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&i32::try_from(frame.len()).unwrap().to_be_bytes()).unwrap();
    stream.write_all(&frame).unwrap();
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut response = BytesMut::zeroed(usize::try_from(i32::from_be_bytes(length)).unwrap());
    stream.read_exact(&mut response).unwrap();
    let mut response = response.freeze();
    ResponseHeader::decode(&mut response, api.response_header_version(version)).unwrap();
    B::decode(&mut response, version).unwrap()
}

impl Drop for Nodes {
    fn drop(&mut self) {
        (1..=self.ports.len()).for_each(|node| self.kill(node));
    }
}

fn replica_count(status: &Value, node: usize) -> u64 {
    let nodes = status["nodes"].as_array().unwrap();
    nodes.iter().find(|row| row["node"] == node).map_or(0, |row| row["holds"].as_u64().unwrap())
}

#[test]
fn commands_on_a_single_node() {
    let mut nodes = Nodes::start(1);
    nodes.wait_until_healthy(1);
    nodes.create_topic(1, "orders", 3, 1);
    let status = nodes.status(1);
    assert_eq!(status["metadata_leader"], 1);
    assert_eq!(status["partitions"]["all"], 3);
    assert!(nodes.run_ok(1, &["status"]).contains("METADATA QUORUM"));
    assert_eq!(nodes.run_ok(1, &["rebalance", "--dry-run"]), "balanced: nothing to move\n");
    assert!(nodes.run_ok(1, &["move-leader", "orders", "0", "1"]).contains("is led by node 1"));
    for (arguments, reason) in [
        (&["drain", "1"][..], "no other node can take"),
        (&["remove", "1"], "holds replicas of 3 partition(s)"),
        (&["move-leader", "orders", "9", "1"], "there is no partition orders-9"),
        (&["drain", "7"], "there is no node 7; the nodes are [1]"),
    ] {
        let output = nodes.run_cluster_command(1, arguments);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{arguments:?}: {output:?}");
    }
    let data = nodes.data_dir(1);
    let recover = ["recover", "--unsafe", "--data-dir", data.to_str().unwrap(), "--yes"];
    let recover_output = nodes.run_cluster_command(1, &recover);
    assert_eq!(
        recover_output.status.code(),
        Some(1),
        "recover must reject a running node: {recover_output:?}"
    );
    nodes.kill(1);
    let health_output = nodes.run_cluster_command(1, &["health"]);
    assert_eq!(health_output.status.code(), Some(3), "{health_output:?}");
    let unconfirmed_output = nodes.run_cluster_command(1, &recover[..4]);
    assert_eq!(
        unconfirmed_output.status.code(),
        Some(1),
        "recover must fail without the confirmation phrase: {unconfirmed_output:?}"
    );
    assert!(nodes.run_ok(1, &recover).contains("is now the only node, with 3 partition(s)"));
    nodes.start_node(1);
    nodes.wait_until_healthy(1);
    assert_eq!(nodes.status(1)["partitions"]["all"], 3, "the node keeps its partitions");
}

/// Clients are rejected until the cluster has formed, and their first Metadata response is complete. A
/// waiting node reports what it is waiting for.
#[test]
fn node_accepts_clients_once_its_cluster_has_formed() {
    let mut nodes = Nodes::prepare(3);
    nodes.start_node(1);
    assert_eq!(nodes.wait_for_health(1, "not formed yet, waiting for nodes 2, 3"), Some(1));
    assert!(nodes.refuses_connections(1) && !nodes.log(1).contains(" ready "), "{}", nodes.log(1));
    assert!(nodes.log(1).contains("not formed yet, waiting for nodes 2, 3"), "{}", nodes.log(1));
    let status = nodes.run_cluster_command(1, &["status"]);
    assert_eq!(status.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&status.stderr).contains("waiting for nodes 2, 3"), "{status:?}");
    let health = nodes.run_cluster_command(1, &["health", "--json"]);
    let health: Value = serde_json::from_slice(&health.stdout).unwrap();
    assert_eq!(health["healthy"], false);
    assert!(health["problems"][0].as_str().unwrap().ends_with("waiting for nodes 2, 3"), "{health}");

    // A waiting node already holds its port, so a second node fails immediately with "in use".
    let mut second_command = Command::new(env!("CARGO_BIN_EXE_chronik-server"));
    second_command.args([
        "start",
        "--kafka",
        &nodes.kafka_address(1),
        "--admin",
        "127.0.0.1:0",
        "--data-dir",
    ]);
    let second_output = second_command.arg(nodes.data_dir(9)).output().unwrap();
    assert!(!second_output.status.success());
    assert!(
        String::from_utf8_lossy(&second_output.stderr).contains("is in use by another process"),
        "{second_output:?}"
    );

    nodes.start_node(2);
    nodes.wait_for_health(2, "not formed yet, waiting for node 3");
    assert!(nodes.refuses_connections(1) && nodes.refuses_connections(2));
    nodes.start_node(3);
    for node in 1..=3 {
        assert_eq!(nodes.wait_for_metadata(node), (vec![1, 2, 3], true), "node {node}\n{}", nodes.logs());
    }
    nodes.wait_until_healthy(1);

    // A restarted node without a majority must reject clients, or it would report itself as the only broker.
    (1..=3).for_each(|node| nodes.kill(node));
    nodes.start_node(1);
    nodes.wait_for_health(1, "has lost its majority");
    assert!(nodes.refuses_connections(1));
    nodes.start_node(2);
    let (broker_ids, has_controller) = nodes.wait_for_metadata(1);
    assert!(broker_ids.contains(&1) && has_controller, "{broker_ids:?}\n{}", nodes.logs());
}

#[test]
fn one_of_three_nodes_is_drained_removed_and_added_again() {
    let mut nodes = Nodes::start(3);
    nodes.wait_until_healthy(1);
    nodes.create_topic(2, "orders", 6, 2);
    nodes.wait_until_healthy(2);
    let initial_status = nodes.status(3);
    assert_eq!((1..=3).map(|node| replica_count(&initial_status, node)).sum::<u64>(), 12);
    assert_eq!(
        nodes.run_cluster_command(1, &["remove", "3"]).status.code(),
        Some(1),
        "a node that has replicas must not be removed"
    );

    nodes.run_ok(1, &["drain", "3"]);
    assert_eq!(replica_count(&nodes.status(1), 3), 0);
    nodes.wait_for_status(2, |status| replica_count(status, 3) == 0);
    nodes.run_ok(2, &["remove", "3"]);
    nodes.wait_for_status(1, |status| status["nodes"].as_array().unwrap().len() == 2);

    // When the removed node restarts with its old data, it is rejected although it is still in the peer
    // lists. It logs the rejection once, not once per peer.
    nodes.kill(3);
    nodes.start_node(3);
    let log_line_count =
        || nodes.log(3).lines().filter(|line| line.contains("node 3 was removed from the cluster")).count();
    let started_at = Instant::now();
    while log_line_count() == 0 {
        assert!(started_at.elapsed() < TIMEOUT, "{}", nodes.logs());
        sleep(Duration::from_millis(100));
    }
    assert!(!nodes.log(3).contains("peer connection refused"), "{}", nodes.log(3));
    assert_eq!(nodes.status(1)["nodes"].as_array().unwrap().len(), 2);

    nodes.kill(3);
    std::fs::remove_dir_all(nodes.data_dir(3)).unwrap();
    nodes.start_node(3);
    nodes.run_ok(1, &["add", "3", "--rebalance"]);
    nodes.wait_until_healthy(3);
    assert_eq!((1..=3).map(|node| replica_count(&nodes.status(1), node)).collect::<Vec<_>>(), [4, 4, 4]);
    nodes.wait_for_status(2, |status| (1..=3).all(|node| replica_count(status, node) == 4));
    assert_eq!(nodes.run_ok(2, &["rebalance", "--dry-run"]), "balanced: nothing to move\n");
}
