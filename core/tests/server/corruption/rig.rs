//! A server process, and a client that sends raw frames.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes, BytesMut};
use chronik_wal::batch::batches;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Records};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiKey, CreateTopicsRequest, CreateTopicsResponse, FetchRequest, FetchResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, MetadataResponse, ProduceRequest, ProduceResponse, RequestHeader,
    ResponseHeader, TopicName,
};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};

/// Timeout for startup and responses, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server; killed when dropped.
pub struct Server {
    child: Child,
    port: u16,
    log: Arc<Mutex<String>>,
}

fn command(dir: &Path, extra_args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-server"));
    command.args(["start", "--kafka", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--shards", "1"]);
    command.args(["--log", "info,chronik_core=debug", "--data-dir"]).arg(dir);
    if !extra_args.contains(&"--node-id") {
        command.args(["--node-id", "1"]);
    }
    command.args(extra_args).stdout(Stdio::null()).stderr(Stdio::piped()).env("NO_COLOR", "1");
    command
}

/// Starts a server that must fail with exit code 1 and exactly one error line. Returns that line.
pub fn expect_start_failure(dir: &Path, extra_args: &[&str]) -> String {
    let output = command(dir, extra_args).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("chronik-server: ")).collect();
    assert_eq!(lines.len(), 1, "{text}");
    lines[0].to_owned()
}

/// Runs `log repair`: exit code, standard output, standard error.
pub fn repair(dir: &Path, extra_args: &[&str]) -> (i32, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chronik-server"));
    let output = command.args(["log", "repair", "--data-dir"]).arg(dir).args(extra_args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Restarts the server until a WAL segment has been recycled, so that everything written earlier is covered
/// by a checkpoint.
pub fn restart_until_wal_recycled(dir: &Path) {
    for round in 0..12u32 {
        let server = Server::start(dir);
        // Needing several rounds means that the machine is slow, so wait longer in each.
        let timeout = Duration::from_millis(600) * (2.max(round) - 1);
        let is_freed = server.wait_for_log("WAL segment freed", timeout);
        server.stop();
        if is_freed {
            return;
        }
    }
    panic!("the WAL was never recycled");
}

impl Server {
    pub fn start(dir: &Path) -> Self {
        let mut child = command(dir, &[]).spawn().unwrap();
        let log = Arc::new(Mutex::new(String::new()));
        let (lines, sink) = (BufReader::new(child.stderr.take().unwrap()), log.clone());
        std::thread::spawn(move || {
            for line in lines.lines().map_while(Result::ok) {
                let mut log = sink.lock().unwrap();
                log.push_str(&line);
                log.push('\n');
            }
        });
        let mut server = Self { child, port: 0, log };
        let started_at = Instant::now();
        while !server.log().contains("ready") {
            let exit_status = server.child.try_wait().unwrap();
            assert!(
                exit_status.is_none() && started_at.elapsed() < TIMEOUT,
                "{exit_status:?} {}",
                server.log()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
        let log = server.log();
        let (_, after) = log.split_once("PLAINTEXT://127.0.0.1:").expect("the ready line names the port");
        server.port = after.chars().take_while(char::is_ascii_digit).collect::<String>().parse().unwrap();
        server
    }

    pub fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    pub fn wait_for_log(&self, text: &str, timeout: Duration) -> bool {
        let started_at = Instant::now();
        while started_at.elapsed() < timeout {
            if self.log().contains(text) {
                return true;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        false
    }

    pub fn client(&self) -> Client {
        let socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Client { socket, correlation_id: 0 }
    }

    /// Stops the server with SIGTERM, as a service manager does.
    pub fn stop(mut self) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::TERM).unwrap();
        let status = self.child.wait().unwrap();
        assert!(status.success(), "{status} {}", self.log());
    }

    /// Kills the server with SIGKILL.
    pub fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One connection.
pub struct Client {
    socket: TcpStream,
    correlation_id: i32,
}

/// The outcome of a fetch of one partition.
#[derive(Debug)]
pub struct FetchResult {
    pub error: i16,
    /// The diverging epoch of the response: the last epoch that the client and the broker have in common, and
    /// its end offset.
    pub diverging_epoch: Option<(i32, i64)>,
    /// Record values from the requested offset onwards.
    pub values: Vec<String>,
    next_offset: i64,
    high_watermark: i64,
}

fn topic_name(topic: &str) -> TopicName {
    TopicName(text(topic))
}

fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

impl Client {
    fn call<Q: Encodable, A: Decodable>(&mut self, api: ApiKey, version: i16, request: &Q) -> A {
        self.correlation_id += 1;
        let header = RequestHeader::default()
            .with_request_api_key(api as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id);
        let mut frame = BytesMut::new();
        header.encode(&mut frame, 2).unwrap();
        request.encode(&mut frame, version).unwrap();
        self.socket.write_all(&u32::try_from(frame.len()).unwrap().to_be_bytes()).unwrap();
        self.socket.write_all(&frame).unwrap();
        let mut length = [0; 4];
        self.socket.read_exact(&mut length).unwrap();
        let mut response = vec![0; u32::from_be_bytes(length) as usize];
        self.socket.read_exact(&mut response).unwrap();
        let mut response = Bytes::from(response);
        let header = ResponseHeader::decode(&mut response, 1).unwrap();
        assert_eq!(header.correlation_id, self.correlation_id);
        let body = A::decode(&mut response, version).unwrap();
        assert!(!response.has_remaining());
        body
    }

    pub fn create_topic(&mut self, topic: &str, partitions: i32, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        });
        let topic = CreatableTopic::default()
            .with_name(topic_name(topic))
            .with_num_partitions(partitions)
            .with_replication_factor(1)
            .with_configs(configs.collect());
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let response: CreateTopicsResponse = self.call(ApiKey::CreateTopics, 7, &request);
        assert_eq!(response.topics[0].error_code, 0, "{:?}", response.topics[0].error_message);
    }

    /// Retries while the partition has no leader, as happens right after startup or topic creation.
    fn retry_until_leader<T>(&mut self, mut send: impl FnMut(&mut Self) -> (i16, T)) -> T {
        let started_at = Instant::now();
        loop {
            let (code, outcome) = send(self);
            if ![3, 5, 6].contains(&code) || started_at.elapsed() > TIMEOUT {
                return outcome;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Produces a batch with one record. Returns the error code and the base offset.
    pub fn produce(&mut self, topic: &str, partition: i32, value: &str) -> (i16, i64) {
        let mut builder = BatchBuilder::new();
        builder.push(1, None, Some(value.as_bytes()));
        let records = builder.build().unwrap().freeze();
        let data = PartitionProduceData::default().with_index(partition).with_records(Some(records));
        let topic = TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(vec![data]);
        let request =
            ProduceRequest::default().with_acks(-1).with_timeout_ms(30_000).with_topic_data(vec![topic]);
        self.retry_until_leader(|client| {
            let response: ProduceResponse = client.call(ApiKey::Produce, 9, &request);
            let outcome = &response.responses[0].partition_responses[0];
            (outcome.error_code, (outcome.error_code, outcome.base_offset))
        })
    }

    pub fn fetch(&mut self, topic: &str, partition: i32, offset: i64, last_epoch: i32) -> FetchResult {
        let request_partition = FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(offset)
            .with_last_fetched_epoch(last_epoch)
            .with_current_leader_epoch(-1)
            .with_partition_max_bytes(1 << 20);
        let topic =
            FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![request_partition]);
        let request = FetchRequest::default()
            .with_max_wait_ms(100)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_session_epoch(-1)
            .with_topics(vec![topic]);
        let outcome = self.retry_until_leader(|client| {
            let response: FetchResponse = client.call(ApiKey::Fetch, 12, &request);
            let outcome = response.responses[0].partitions[0].clone();
            (outcome.error_code, outcome)
        });
        let (mut values, mut next_offset) = (Vec::new(), offset);
        let data = outcome.records.clone().unwrap_or_default();
        for (info, batch) in batches(&data)
            .map(|batch| batch.expect("the response must contain complete batches with valid checksums"))
        {
            let records = Records::open(batch, &DecompressCaps::default()).unwrap();
            for record in &records {
                let record = record.unwrap();
                if record.offset.0 >= offset {
                    values.push(String::from_utf8(record.value.unwrap().to_vec()).unwrap());
                }
            }
            next_offset = info.next_offset().0;
        }
        let diverging = Some((outcome.diverging_epoch.epoch, outcome.diverging_epoch.end_offset));
        FetchResult {
            error: outcome.error_code,
            diverging_epoch: diverging.filter(|(epoch, _)| *epoch >= 0),
            values,
            next_offset,
            high_watermark: outcome.high_watermark,
        }
    }

    /// Returns every value of a partition, or the first error code.
    pub fn read_all(&mut self, topic: &str, partition: i32) -> Result<Vec<String>, i16> {
        let mut values = Vec::new();
        let mut next_offset = 0;
        loop {
            let fetched = self.fetch(topic, partition, next_offset, -1);
            if fetched.error != 0 {
                return Err(fetched.error);
            }
            values.extend(fetched.values);
            next_offset = fetched.next_offset;
            if next_offset >= fetched.high_watermark {
                return Ok(values);
            }
        }
    }

    /// Error code and latest offset.
    pub fn end_offset(&mut self, topic: &str, partition: i32) -> (i16, i64) {
        let request_partition = ListOffsetsPartition::default()
            .with_partition_index(partition)
            .with_current_leader_epoch(-1)
            .with_timestamp(-1);
        let topic =
            ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![request_partition]);
        let request = ListOffsetsRequest::default().with_topics(vec![topic]);
        self.retry_until_leader(|client| {
            let response: ListOffsetsResponse = client.call(ApiKey::ListOffsets, 7, &request);
            let outcome = &response.topics[0].partitions[0];
            (outcome.error_code, (outcome.error_code, outcome.offset))
        })
    }

    fn metadata(&mut self, topic: &str) -> MetadataResponse {
        let topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let request = request.with_allow_auto_topic_creation(false);
        self.call(ApiKey::Metadata, 9, &request)
    }

    /// The partitions that Metadata lists.
    pub fn partitions(&mut self, topic: &str) -> BTreeSet<i32> {
        self.metadata(topic).topics[0].partitions.iter().map(|partition| partition.partition_index).collect()
    }

    /// The leader epoch that Metadata gives.
    pub fn leader_epoch(&mut self, topic: &str, partition: i32) -> i32 {
        let response = self.metadata(topic);
        let found = response.topics[0].partitions.iter().find(|found| found.partition_index == partition);
        found.unwrap().leader_epoch
    }
}
