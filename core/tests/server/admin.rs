//! Tests the admin endpoint of a real node: starts the binary, sends requests over raw sockets, and scrapes
//! it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::{BufMut, BytesMut};
use chronik_net::codec::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use chronik_net::codec::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, GroupId, MetadataRequest, OffsetCommitRequest,
    OffsetCommitResponse, TopicName,
};
use chronik_net::codec::{
    ApiKey, FetchPartition, FetchRequest, FetchResponse, FetchTopic, FrameReader, ProducePartition,
    ProduceRequest, ProduceTopic, RequestHeader, StrBytes, TopicRef, Writer,
};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::protocol::{Decodable, Encodable};

/// Timeout for startup and all other steps, long enough for a debug build on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

const CLIENT_ID: &str = "admin-test";

/// A node of this test. Killed when dropped.
struct Node {
    child: Child,
    log: PathBuf,
    directory: tempfile::TempDir,
}

impl Node {
    /// Starts a node on free ports with these further arguments.
    fn start(arguments: &[&str]) -> Self {
        // The target directory is on a real disk, which the WAL needs for O_DIRECT.
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let log = directory.path().join("log");
        let child =
            command(&directory.path().join("data"), arguments).stderr(File::create(&log).unwrap()).spawn();
        let node = Self { child: child.unwrap(), log, directory };
        node.wait_for_log_line("ready");
        node
    }

    fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Waits for and returns the first server log line that contains `needle`.
    fn wait_for_log_line(&self, needle: &str) -> String {
        let started_at = Instant::now();
        loop {
            let log = self.log();
            if let Some(line) = log.lines().find(|line| line.contains(needle)) {
                return line.to_owned();
            }
            assert!(
                started_at.elapsed() < TIMEOUT,
                "no '{needle}' in the log of {:?}:\n{log}",
                self.directory.path()
            );
            sleep(Duration::from_millis(10));
        }
    }

    /// The address in a line of the log.
    fn logged_address(&self, line: &str, prefix: &str) -> SocketAddr {
        let line = self.wait_for_log_line(line);
        let rest = &line[line.find(prefix).unwrap() + prefix.len()..];
        rest.split(['"', '\\', ' ']).next().unwrap().parse().unwrap()
    }

    fn admin_address(&self) -> SocketAddr {
        self.logged_address("admin endpoint listens", "address=")
    }

    fn kafka_address(&self) -> SocketAddr {
        self.logged_address("ready", "PLAINTEXT://")
    }

    fn get(&self, path: &str) -> (u16, String) {
        get(self.admin_address(), path)
    }

    /// Sends SIGTERM and returns the exit status.
    fn stop(&mut self) -> ExitStatus {
        let process = i32::try_from(self.child.id()).unwrap();
        rustix::process::kill_process(
            rustix::process::Pid::from_raw(process).unwrap(),
            rustix::process::Signal::TERM,
        )
        .unwrap();
        wait_for_exit(&mut self.child)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn command(data: &std::path::Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-server"));
    command.args(["start", "--shards", "4", "--kafka", "127.0.0.1:0", "--data-dir"]).arg(data);
    if !arguments.contains(&"--admin") {
        command.args(["--admin", "127.0.0.1:0"]);
    }
    command.args(arguments).env_remove("CHRONIK_LOG").stdout(Stdio::null());
    command
}

fn wait_for_exit(child: &mut Child) -> ExitStatus {
    let started_at = Instant::now();
    loop {
        if let Some(status) = child.try_wait().unwrap() {
            return status;
        }
        assert!(started_at.elapsed() < TIMEOUT, "the process does not exit");
        sleep(Duration::from_millis(10));
    }
}

/// Sends bytes to the endpoint and reads until it closes.
fn exchange(admin: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(admin).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn get(admin: SocketAddr, path: &str) -> (u16, String) {
    let response = exchange(admin, format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes());
    let (head, body) = response.split_once("\r\n\r\n").expect("a whole response");
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

/// A Kafka client on one connection.
struct Client(TcpStream);

impl Client {
    fn connect(node: &Node) -> Self {
        let stream = TcpStream::connect(node.kafka_address()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    /// Sends a frame and returns a reader positioned after the response header.
    fn call(&mut self, header: &RequestHeader, frame: &[u8]) -> FrameReader {
        self.0.write_all(frame).unwrap();
        let mut length = [0; 4];
        self.0.read_exact(&mut length).unwrap();
        let mut body = BytesMut::zeroed(u32::from_be_bytes(length) as usize);
        self.0.read_exact(&mut body).unwrap();
        let mut frame = FrameReader::new(body, header.api.flexible(header.api_version));
        assert_eq!(header.decode_response_header(&mut frame).unwrap(), header.correlation_id);
        frame
    }

    /// Like [`Client::call`], for messages of the general-purpose codec.
    fn send<Q: Encodable, A: Decodable>(&mut self, api: ApiKey, version: i16, request: &Q) -> A {
        let header = header(api, version);
        let mut writer = Writer::new(false, 64);
        header.encode(&mut writer);
        let mut frame = BytesMut::from(&writer.finish().unwrap().to_contiguous()[4..]);
        request.encode(&mut frame, version).unwrap();
        let mut prefixed_frame = BytesMut::new();
        prefixed_frame.put_u32(frame.len() as u32);
        prefixed_frame.extend_from_slice(&frame);
        let mut response = self.call(&header, &prefixed_frame).into_rest();
        A::decode(&mut response, version).unwrap()
    }

    fn produce(&mut self, topic: &str, count: i64) -> i16 {
        let mut builder = BatchBuilder::new();
        for number in 0..count {
            builder.push(1_700_000_000_000 + number, None, Some(b"twenty bytes of value"));
        }
        let header = header(ApiKey::Produce, 9);
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: 30_000,
            topics: vec![ProduceTopic {
                topic: TopicRef::Name(text(topic)),
                partitions: vec![ProducePartition { index: 0, records: Some(builder.build().unwrap()) }],
            }],
        };
        let frame = request.encode(&header).unwrap().to_contiguous();
        let mut reply = self.call(&header, &frame);
        let response = chronik_net::codec::ProduceResponse::decode(&mut reply, header.api_version).unwrap();
        response.topics[0].partitions[0].error.code()
    }

    fn fetch(&mut self, topic: &str) -> (i16, usize) {
        let header = header(ApiKey::Fetch, 11);
        let request = FetchRequest {
            max_wait_ms: 100,
            min_bytes: 1,
            session_epoch: 0,
            topics: vec![FetchTopic {
                topic: TopicRef::Name(text(topic)),
                partitions: vec![FetchPartition::from_offset(0, 0, 1 << 20)],
            }],
            ..FetchRequest::default()
        };
        let frame = request.encode(&header).unwrap().to_contiguous();
        let mut reply = self.call(&header, &frame);
        let response = FetchResponse::decode(&mut reply, header.api_version).unwrap();
        let partition = &response.topics[0].partitions[0];
        (partition.error.code(), partition.records.iter().map(bytes::Bytes::len).sum())
    }

    /// Waits for the coordinator, then commits an offset.
    fn commit(&mut self, group: &str, topic: &str, offset: i64) {
        let mut find_request = FindCoordinatorRequest::default();
        find_request.key = text(group);
        wait_until(|| {
            self.send::<_, FindCoordinatorResponse>(ApiKey::FindCoordinator, 3, &find_request).error_code == 0
        });
        let mut partition = OffsetCommitRequestPartition::default();
        partition.committed_offset = offset;
        let mut request_topic = OffsetCommitRequestTopic::default();
        request_topic.name = TopicName(text(topic));
        request_topic.partitions = vec![partition];
        let mut request = OffsetCommitRequest::default();
        request.group_id = GroupId(text(group));
        request.generation_id_or_member_epoch = -1;
        request.topics = vec![request_topic];
        wait_until(|| {
            let response: OffsetCommitResponse = self.send(ApiKey::OffsetCommit, 8, &request);
            response.topics[0].partitions[0].error_code == 0
        });
    }

    /// Creates a topic by requesting its metadata, and waits until it has a leader.
    fn create_topic(&mut self, topic: &str) {
        let mut request_topic =
            chronik_net::codec::messages::metadata_request::MetadataRequestTopic::default();
        request_topic.name = Some(TopicName(text(topic)));
        let mut request = MetadataRequest::default();
        request.topics = Some(vec![request_topic]);
        request.allow_auto_topic_creation = true;
        wait_until(|| {
            let response: chronik_net::codec::messages::MetadataResponse =
                self.send(ApiKey::Metadata, 9, &request);
            let partitions = &response.topics[0].partitions;
            !partitions.is_empty() && partitions.iter().all(|p| p.error_code == 0 && p.leader_id.0 == 1)
        });
    }
}

fn header(api: ApiKey, api_version: i16) -> RequestHeader {
    RequestHeader { api, api_version, correlation_id: 7, client_id: Some(text(CLIENT_ID)) }
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn wait_until(mut condition: impl FnMut() -> bool) {
    let started_at = Instant::now();
    while !condition() {
        assert!(started_at.elapsed() < TIMEOUT, "timed out waiting for the condition");
        sleep(Duration::from_millis(10));
    }
}

/// Parses the samples of a scrape, keyed by name and labels. Fails on a line that violates the text format.
fn parse_samples(metrics: &str) -> BTreeMap<String, f64> {
    let mut types = BTreeMap::new();
    let mut samples = BTreeMap::new();
    for line in metrics.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            assert!(help.split_once(' ').is_some_and(|(_, text)| text.ends_with('.')), "{line}");
        } else if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').unwrap();
            assert!(matches!(kind, "counter" | "gauge" | "histogram"), "{line}");
            assert!(types.insert(name.to_owned(), kind.to_owned()).is_none(), "{name} is declared twice");
        } else {
            let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("{line}"));
            let name = series.split('{').next().unwrap();
            let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
            let declared_type =
                types.get(name).or_else(|| types.get(family?).filter(|kind| *kind == "histogram"));
            let declared_type = declared_type.unwrap_or_else(|| panic!("{name} has no TYPE"));
            assert_eq!(declared_type == "counter", name.ends_with("_total"), "{line}");
            assert!(series.len() == name.len() || series.ends_with("\"}"), "{line}");
            let value: f64 = value.parse().unwrap_or_else(|_| panic!("{line}"));
            assert!(samples.insert(series.to_owned(), value).is_none(), "{series} appears twice");
        }
    }
    samples
}

/// Waits until all partitions have leaders, then returns a scrape and its samples. The wait is needed because
/// the offsets topic has only just been created.
fn scrape_when_stable(node: &Node) -> (String, BTreeMap<String, f64>) {
    let started_at = Instant::now();
    loop {
        let (status, metrics) = node.get("/metrics");
        assert_eq!(status, 200);
        let samples = parse_samples(&metrics);
        let sample = |series: &str| samples.get(series).copied();
        let transient_series = ["chronik_offline_partitions", "chronik_coordinators_loading"];
        let is_stable = transient_series.iter().all(|series| sample(series) == Some(0.0))
            && sample("chronik_partitions") == sample("chronik_leaders");
        // If the node never settles, the caller's assertions fail and show the cause.
        if is_stable || started_at.elapsed() > TIMEOUT {
            return (metrics, samples);
        }
        sleep(Duration::from_millis(10));
    }
}

#[test]
fn real_traffic_updates_every_documented_series() {
    let mut node = Node::start(&[]);
    let mut client = Client::connect(&node);
    client.create_topic("orders");
    assert_eq!(client.produce("orders", 100), 0);
    let (error, bytes) = client.fetch("orders");
    assert!(error == 0 && bytes > 2_000);
    client.commit("readers", "orders", 30);
    assert_ne!(client.produce("no such topic", 1), 0);
    assert_ne!(client.fetch("no such topic").0, 0);

    let (metrics, samples) = scrape_when_stable(&node);
    let value = |series: &str| *samples.get(series).unwrap_or_else(|| panic!("no {series} in:\n{metrics}"));
    let exact_series = [
        ("chronik_records_in_total", 100.0),
        ("chronik_record_bytes_out_total", bytes as f64),
        ("chronik_produce_failed_total", 1.0),
        ("chronik_fetch_failed_total", 1.0),
        ("chronik_connections", 1.0),
        ("chronik_connections_accepted_total", 1.0),
        ("chronik_connections_refused_total", 0.0),
        ("chronik_connections_moved_total{shard=\"0\"}", 0.0),
        ("chronik_connections_moved_total{shard=\"1\"}", 0.0),
        ("chronik_listener_connections{listener=\"PLAINTEXT\",secured=\"false\"}", 1.0),
        ("chronik_listener_connections{listener=\"PLAINTEXT\",secured=\"true\"}", 0.0),
        ("chronik_logins_total{mechanism=\"SCRAM-SHA-512\",outcome=\"failed\"}", 0.0),
        ("chronik_acl_refusals_total{outcome=\"refused\"}", 0.0),
        ("chronik_throttled_seconds_total{quota=\"producer_byte_rate\"}", 0.0),
        ("chronik_users", 0.0),
        ("chronik_acls", 0.0),
        ("chronik_quotas", 0.0),
        ("chronik_active_controller", 1.0),
        ("chronik_brokers", 1.0),
        ("chronik_topics", 2.0),
        ("chronik_offline_partitions", 0.0),
        ("chronik_under_replicated_partitions", 0.0),
        ("chronik_under_min_isr_partitions", 0.0),
        ("chronik_damaged_partitions", 0.0),
        ("chronik_coordinators_loading", 0.0),
        ("chronik_requests_total{api=\"Produce\"}", 2.0),
        ("chronik_request_seconds_count{api=\"Produce\"}", 2.0),
        ("chronik_request_seconds_bucket{le=\"+Inf\",api=\"Fetch\"}", 2.0),
        ("chronik_partition_log_start_offset{topic=\"orders\",partition=\"0\"}", 0.0),
        ("chronik_partition_log_end_offset{topic=\"orders\",partition=\"0\"}", 100.0),
        ("chronik_partition_high_watermark{topic=\"orders\",partition=\"0\"}", 100.0),
        ("chronik_group_committed_offset{group=\"readers\",topic=\"orders\",partition=\"0\"}", 30.0),
        ("chronik_group_lag{group=\"readers\",topic=\"orders\",partition=\"0\"}", 70.0),
        ("chronik_group_members{group=\"readers\"}", 0.0),
        ("chronik_groups{state=\"Empty\"}", 1.0),
        ("chronik_groups{state=\"Stable\"}", 0.0),
        ("chronik_metrics_left_out{kind=\"partition\"}", 0.0),
        ("chronik_metrics_left_out{kind=\"group\"}", 0.0),
        ("chronik_metrics_left_out{kind=\"committed_offset\"}", 0.0),
        ("chronik_shard_up{shard=\"0\"}", 1.0),
        ("chronik_shard_up{shard=\"1\"}", 1.0),
        (concat!("chronik_build_info{version=\"", env!("CARGO_PKG_VERSION"), "\",node=\"1\"}"), 1.0),
    ];
    for (series, expected) in exact_series {
        assert_eq!(value(series), expected, "{series}");
    }
    let positive_series = [
        "chronik_uptime_seconds",
        "chronik_record_bytes_in_total",
        "chronik_request_seconds_sum{api=\"Produce\"}",
        "chronik_request_bytes_total{api=\"Produce\"}",
        "chronik_wal_write_seconds_count{shard=\"0\"}",
        "chronik_wal_write_seconds_sum{shard=\"0\"}",
        "chronik_wal_written_bytes_total{shard=\"0\"}",
        "chronik_wal_used_bytes{shard=\"0\"}",
        "chronik_tail_bytes{shard=\"0\"}",
        "chronik_shard_busy_seconds_total{shard=\"0\"}",
        "chronik_shard_busy_seconds_total{shard=\"1\"}",
        "chronik_fetch_sessions",
        "chronik_leadership_changes_total",
        "chronik_partitions",
        "chronik_partition_size_bytes{topic=\"orders\",partition=\"0\"}",
        "chronik_disk_total_bytes",
        "chronik_disk_free_bytes",
        "process_resident_memory_bytes",
        "process_cpu_seconds_total",
        "process_open_fds",
        "process_max_fds",
        "process_threads",
    ];
    for series in positive_series {
        assert!(value(series) > 0.0, "{series}");
    }
    for cause in ["disk", "room", "work", "processor"] {
        for name in ["pauses_total", "pause_seconds_total"] {
            assert!(value(&format!("chronik_shard_{name}{{shard=\"0\",cause=\"{cause}\"}}")) >= 0.0);
        }
    }
    for name in ["safety_wakes_total", "timer_late_seconds_max"] {
        assert!(value(&format!("chronik_shard_{name}{{shard=\"0\"}}")) >= 0.0);
    }
    let idle_gauges =
        ["wal_pending_bytes", "produce_waiting", "produce_stalled", "fetch_waiting", "file_jobs"];
    for name in idle_gauges {
        assert!(value(&format!("chronik_{name}{{shard=\"0\"}}")) >= 0.0);
    }
    assert!(value("chronik_partition_segments{topic=\"orders\",partition=\"0\"}") >= 0.0);
    assert_eq!(value("chronik_partitions"), value("chronik_leaders"));

    assert_status_endpoints(&node);
    assert!(node.stop().success());
}

/// Checks `/health` and `/v1/…` after the traffic of the test above.
fn assert_status_endpoints(node: &Node) {
    let log = node.log();
    let first_line = log.lines().next().unwrap();
    for expected in [
        concat!("version=\"", env!("CARGO_PKG_VERSION"), "\""),
        "PLAINTEXT://127.0.0.1:",
        "admin=",
        node.directory.path().to_str().unwrap(),
    ] {
        assert!(
            first_line.contains(expected),
            "the first line of the server log must contain {expected}: {first_line}"
        );
    }
    let json = |path: &str| {
        let (status, body) = node.get(path);
        assert_eq!(status, 200, "{path}: {body}");
        serde_json::from_str::<serde_json::Value>(&body).unwrap()
    };
    for path in ["/health", "/health/live", "/health/ready"] {
        assert_eq!(json(path)["status"], "ok", "{path}");
    }
    let status = json("/v1/status");
    assert_eq!(
        (&status["node"], &status["controller"], &status["topics"]),
        (&1.into(), &1.into(), &2.into())
    );
    assert_eq!(status["cluster_id"].as_str().unwrap().len(), 22);
    assert_eq!(status["listeners"][0]["address"], node.kafka_address().to_string());
    assert_eq!(status["shards"].as_array().unwrap().len(), 4);
    assert_eq!(status["shards"][1]["answers"], true);
    let partitions = json("/v1/partitions?limit=1000");
    let orders = partitions["partitions"].as_array().unwrap().iter().find(|row| row["topic"] == "orders");
    let orders = orders.expect("the topic is listed");
    assert_eq!((&orders["high_watermark"], &orders["leader"]), (&100.into(), &1.into()));
    assert_eq!(orders["in_sync"], serde_json::json!([1]));
    let groups = json("/v1/groups");
    assert_eq!(groups["groups"][0]["group"], "readers");
    assert_eq!(groups["groups"][0]["lag"], 70);
    assert_eq!(json("/v1/groups?after=readers")["groups"], serde_json::json!([]));
}

#[test]
fn bad_http_is_rejected_and_slow_clients_block_no_other() {
    let mut node = Node::start(&[]);
    let admin = node.admin_address();
    let status = |request: &[u8]| exchange(admin, request).split(' ').nth(1).map(str::to_owned);
    assert_eq!(status(b"POST /metrics HTTP/1.1\r\nContent-Length: 3\r\n\r\nabc").as_deref(), Some("405"));
    assert_eq!(status(b"GET /nothing HTTP/1.1\r\n\r\n").as_deref(), Some("404"));
    // Probes and load balancers use HEAD, which gets the GET response without its body.
    for (path, code) in [("/health/ready", "200"), ("/metrics", "200"), ("/nothing", "404")] {
        let reply = exchange(admin, format!("HEAD {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes());
        assert_eq!(reply.split(' ').nth(1), Some(code), "{reply}");
        assert!(reply.ends_with("\r\n\r\n") && !reply.contains("Content-Length: 0"), "{reply}");
    }
    assert_eq!(status(b"\x16\x03\x01\x02\x00\x01\x00\x01").as_deref(), Some("400"));
    assert_eq!(status(b"BREW / COFFEE\r\n\r\n").as_deref(), Some("400"));
    let mut oversized_request = b"GET / HTTP/1.1\r\nX: ".to_vec();
    oversized_request.resize(20_000, b'x');
    assert_eq!(status(&oversized_request).as_deref(), Some("431"));
    assert_eq!(status(b"GET /v1/partitions?limit=-1 HTTP/1.1\r\n\r\n").as_deref(), Some("400"));

    let open_partial_request = |_| {
        let mut stream = TcpStream::connect(admin).unwrap();
        stream.write_all(b"GET /metr").unwrap();
        stream
    };
    // More slow clients than the endpoint has connections for.
    let slow_clients: Vec<TcpStream> = (0..600).map(open_partial_request).collect();
    assert_eq!(node.get("/health/live").0, 200, "slow clients must not lock out other requests");
    drop(slow_clients);
    let mut concurrent_clients: Vec<TcpStream> =
        (0..200).map(|_| TcpStream::connect(admin).unwrap()).collect();
    concurrent_clients
        .iter_mut()
        .for_each(|client| client.write_all(b"GET /v1/cluster HTTP/1.1\r\n\r\n").unwrap());
    for mut client in concurrent_clients {
        let mut response = String::new();
        client.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "all simultaneous clients must be served: {response}");
    }
    let _idle_client = TcpStream::connect(admin).unwrap();
    let started_at = Instant::now();
    assert!(node.stop().success());
    assert!(started_at.elapsed() < Duration::from_secs(5), "an idle client must not delay shutdown");
}

#[test]
fn admin_port_in_use_gives_a_one_line_error() {
    let occupying_listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupying_listener.local_addr().unwrap().to_string();
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let output = command(&directory.path().join("data"), &["--admin", &address]).output().unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    assert!(stderr.contains(&format!("listener admin: {address} is in use")), "{stderr}");
}

#[test]
fn the_endpoint_listens_on_ipv6() {
    if TcpListener::bind("[::1]:0").is_err() {
        // This machine has no IPv6.
        return;
    }
    let node = Node::start(&["--admin", "[::1]:0"]);
    assert!(node.admin_address().is_ipv6());
    assert_eq!(node.get("/health").0, 200);
}

#[test]
fn requests_are_logged_only_at_debug_and_without_colours() {
    let info_node = Node::start(&[]);
    let mut client = Client::connect(&info_node);
    client.create_topic("t");
    assert_eq!(client.produce("t", 1), 0);
    assert_eq!(info_node.get("/metrics").0, 200);
    let log = info_node.log();
    assert!(!log.contains(CLIENT_ID) && !log.contains("connection accepted"), "{log}");
    assert!(!log.contains('\x1b'), "the server log must have no colours when standard error is a file");
    drop(info_node);

    let debug = ["--log", "info,chronik_core::handlers=debug", "--log-format", "json"];
    let debug_node = Node::start(&debug);
    let mut client = Client::connect(&debug_node);
    client.create_topic("t");
    assert_eq!(client.produce("t", 1), 0);
    debug_node.wait_for_log_line("\"Produce\"");
    let log = debug_node.log();
    let lines: Vec<serde_json::Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let count = |message: &str| lines.iter().filter(|line| line["fields"]["message"] == message).count();
    assert_eq!(count("connection accepted"), 1);
    let produce = lines.iter().find(|line| line["fields"]["api"] == "Produce").unwrap();
    let fields = &produce["fields"];
    assert_eq!((&fields["key"], &fields["version"]), (&0.into(), &9.into()));
    assert_eq!((&fields["client_id"], &produce["level"]), (&CLIENT_ID.into(), &"DEBUG".into()));
    for line in &lines {
        let message = line["fields"]["message"].as_str().unwrap();
        let first = message.chars().next().unwrap();
        assert!(!first.is_uppercase() || message.starts_with("WAL"), "log lines are lowercase: {message}");
    }
}
