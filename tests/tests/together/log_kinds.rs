//! Tests that every client can read every kind of partition log from a three-node cluster: empty, compacted,
//! truncated by DeleteRecords, transactional, mirrored, restored, tiered, and combinations of these.
//!
//! The partition logs are written once. The test then starts one reader for each client and isolation level.
//! Each reader consumes all the partitions and prints `topic offset key value` lines. A client that knows its
//! position also prints `@topic position`. When the readers have caught up, the open transactions are committed
//! and each partition gets one more record. That last step exposes any reader that stalled, rewound or overshot
//! at the end of a partition.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use Step::{Abort, Commit, DeleteBefore, Gzip, Idempotent, Large, Plain, Roll, Tombstones, Transactional};
use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::Broker;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT};
use chronik_tests::process::{Process, eventually, poll_until};
use chronik_tests::program::{go, java, node, python};
use chronik_tests::records::now_ms;
use chronik_tests::store::{TIERED_TOPIC_CONFIGS, objects_below, wait_until_remote};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{alter, create, create_replicated, str_bytes, try_delete_records};
use chronik_tests::transactions::{READ_UNCOMMITTED, TRANSACTION_KEY_TYPE, end_offset, find_coordinator};
use chronik_tests::wire::Connection;
use chronik_tests::{lock, paths, report};
use chronik_wal::compress::{Compression, CompressionLevels, DecompressCaps};
use chronik_wal::records::{BatchBuilder, Records};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    EndTxnRequest, EndTxnResponse, InitProducerIdRequest, InitProducerIdResponse, ProduceRequest,
    ProduceResponse,
};

/// The topics' `segment.ms`. Segments roll by record timestamp, so [`Roll`] advances the timestamps by more
/// than this value. Transaction markers use the wall-clock time, so the value must exceed the test's
/// duration. The broker accepts timestamps up to an hour in the future, which allows eleven rolls.
const SEGMENT_MS: i64 = 300_000;
/// The smallest allowed `segment.bytes`. With it, compaction does not merge two segments that each hold a
/// [`Large`] record.
const SEGMENT_BYTES: usize = 1 << 20;
/// How long the readers together may take to catch up on a busy machine.
const READ_TIMEOUT: Duration = Duration::from_secs(90);
/// How long the readers stay idle at the end of the partitions. Each reader sends several fetches in this
/// time.
const IDLE: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One step in writing a partition log. A string argument lists the record keys of one batch, and a number
/// selects a transactional producer.
#[derive(Debug, Clone, Copy)]
enum Step {
    Plain(&'static str),
    Gzip(&'static str),
    Tombstones(&'static str),
    /// A record with a record header that is larger than half a segment.
    Large(&'static str),
    /// A batch from a new idempotent producer. When compaction removes all records of such a batch, it keeps
    /// the batch header. Adjacent removed batches without a producer id are merged instead.
    Idempotent(&'static str),
    Transactional(u8, &'static str),
    Commit(u8),
    Abort(u8),
    /// Makes the next batch start a new segment. Everything before the last roll is compacted.
    Roll,
    DeleteBefore(i64),
}

/// The topics and their contents. A topic that has a [`Roll`] step is compacted.
#[rustfmt::skip]
const LOGS: &[(&str, &[Step])] = &[
    ("empty", &[]),
    ("plain", &[Plain("a b"), Gzip("a b"), Tombstones("a")]),
    ("removed-first", &[Plain("a"), Plain("b a"), Plain("a b"), Roll, Plain("z")]),
    ("removed-between", &[Plain("a"), Plain("b b"), Plain("c"), Tombstones("b"), Roll, Plain("z")]),
    ("removed-in-a-row", &[
        Idempotent("a"), Idempotent("a a"), Idempotent("a"), Idempotent("a"), Plain("b"),
        Idempotent("a"), Idempotent("a a"), Idempotent("a"), Plain("a"), Roll, Plain("z"),
    ]),
    ("removed-segment-ends", &[
        Large("a"), Plain("x x"), Roll, Large("b"), Idempotent("x x"), Idempotent("x"), Roll,
        Plain("x"), Plain("x x"), Roll, Plain("x"), Large("c"), Plain("x"), Roll, Plain("z"),
    ]),
    ("removed-batch-ends", &[
        Large("a"), Plain("b x x"), Roll, Large("c"), Gzip("x d x x"), Roll,
        Large("e"), Gzip("x f"), Plain("x"), Roll, Plain("z"),
    ]),
    ("truncated-in-a-batch", &[Plain("a b"), Gzip("c d e"), Plain("f"), DeleteBefore(3)]),
    ("truncated-entirely", &[Plain("a b"), Plain("c"), DeleteBefore(3)]),
    ("truncated-in-a-gap", &[
        Plain("a"), Plain("x x x"), Idempotent("x"), Idempotent("x"), Plain("x"), Roll, Plain("z"),
        DeleteBefore(2),
    ]),
    ("transactions", &[
        Transactional(0, "a b"), Transactional(1, "c"), Plain("d"), Abort(1), Commit(0),
        Transactional(1, "e"), Commit(1), Transactional(0, "f g"), Abort(0),
    ]),
    ("only-aborted", &[Transactional(0, "a b"), Abort(0), Transactional(0, "c"), Abort(0)]),
    ("open", &[Plain("a"), Transactional(0, "b"), Plain("c")]),
    ("truncated-transactions", &[
        Transactional(0, "a"), Transactional(1, "b"), Transactional(0, "c"), Transactional(1, "d"),
        Abort(0), Commit(1), Transactional(0, "e"), Commit(0), DeleteBefore(2),
    ]),
    ("compacted-transactions", &[
        Transactional(0, "a b"), Commit(0), Transactional(0, "a c"), Abort(0),
        Transactional(1, "d"), Abort(1), Transactional(0, "b"), Commit(0), Transactional(1, "a"), Roll,
        Transactional(1, "e"), Abort(1), Transactional(1, "f"), Commit(1),
    ]),
    // Compaction removes the last batch before the last stable offset.
    ("removed-before-open", &[
        Plain("a"), Plain("b"), Transactional(0, "c d"), Roll, Transactional(1, "e"), Abort(0),
    ]),
    ("everything", &[
        Plain("a"), Transactional(0, "b c"), Large("g"), Abort(0), Idempotent("x"), Roll,
        Large("h"), Transactional(0, "d x"), Commit(0), Idempotent("x"), Idempotent("x"), Gzip("e x"),
        Tombstones("x"), Transactional(1, "e"), Roll, Transactional(0, "f"), Abort(1), Plain("z"),
        DeleteBefore(2),
    ]),
];

/// The topics that come from another cluster. All but the first end in a gap, where that cluster has markers and
/// aborted records.
const MIGRATED_TOPICS: [&str; 4] = ["restored-tiered", "restored-compacted", "mirrored", "mirrored-tiered"];
const MIGRATED_STEPS: &[Step] = &[
    Transactional(0, "a b"),
    Commit(0),
    Plain("c"),
    Transactional(0, "d"),
    Commit(0),
    Transactional(0, "e"),
    Abort(0),
];

/// The outcome of a record's transaction. A record outside a transaction counts as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Committed,
    Aborted,
    Open(u8),
}

#[derive(Debug)]
struct WrittenRecord {
    offset: i64,
    key: &'static str,
    /// Empty for a tombstone.
    value: String,
    outcome: Outcome,
}

#[derive(Debug)]
struct Producer {
    transactional_id: Option<String>,
    id: i64,
    epoch: i16,
    sequence: i32,
}

/// Connections to all nodes.
struct Nodes(Vec<Connection>);

impl Nodes {
    /// Sends a request to each node until one of them (the leader or the coordinator) returns error code 0.
    fn send_until_accepted<T>(
        &mut self,
        what: &str,
        mut request: impl FnMut(&mut Connection) -> (i16, T),
    ) -> T {
        let (mut result, mut codes) = (None, Vec::new());
        poll_until(FORMATION_TIMEOUT, || {
            codes.clear();
            result = self.0.iter_mut().find_map(|connection| {
                let (code, value) = request(connection);
                codes.push(code);
                (code == 0).then_some(value)
            });
            result.is_some()
        });
        result.unwrap_or_else(|| panic!("{what}: the nodes return the errors {codes:?}"))
    }

    fn init_producer(&mut self, transactional_id: Option<String>) -> Producer {
        if let Some(id) = &transactional_id {
            find_coordinator(&mut self.0[0], TRANSACTION_KEY_TYPE, id);
        }
        let request = InitProducerIdRequest::default()
            .with_transactional_id(transactional_id.as_deref().map(|id| str_bytes(id).into()))
            .with_transaction_timeout_ms(600_000)
            .with_producer_id((-1).into())
            .with_producer_epoch(-1);
        let (id, epoch) = self.send_until_accepted("InitProducerId", |connection| {
            let response: InitProducerIdResponse =
                connection.request(ApiKey::InitProducerId, 5, &request).expect("a response");
            (response.error_code, (response.producer_id.0, response.producer_epoch))
        });
        Producer { transactional_id, id, epoch, sequence: 0 }
    }
}

/// A topic of one partition, and the model of what was written to it.
#[derive(Debug, Default)]
struct Log {
    topic: &'static str,
    records: Vec<WrittenRecord>,
    markers: Vec<i64>,
    producers: BTreeMap<u8, Producer>,
    start_offset: i64,
    end_offset: i64,
    /// The base offset of the active segment.
    active_segment_base_offset: i64,
    timestamp: i64,
}

impl Log {
    fn write(nodes: &mut Nodes, topic: &'static str, steps: &[Step]) -> Self {
        let is_compacted = steps.iter().any(|step| matches!(step, Roll));
        let (segment_ms, segment_bytes) = (SEGMENT_MS.to_string(), SEGMENT_BYTES.to_string());
        let configs = [
            ("cleanup.policy", if is_compacted { "compact,delete" } else { "delete" }),
            ("segment.ms", segment_ms.as_str()),
            ("segment.bytes", segment_bytes.as_str()),
            ("min.cleanable.dirty.ratio", "0"),
        ];
        let create = if nodes.0.len() == 1 { create } else { create_replicated };
        create(&mut nodes.0[0], topic, 1, &configs);
        let mut log = Self { topic, timestamp: now_ms(), ..Self::default() };
        for step in steps {
            log.apply(nodes, *step);
        }
        log
    }

    /// Writes logs to another cluster, and restores or mirrors them. `cluster` must be empty.
    fn write_and_migrate(source: &Broker, cluster: &mut Cluster, url: &str) -> [Self; 4] {
        let source_nodes = &mut Nodes(vec![source.connect()]);
        let compacted = Self::write(source_nodes, MIGRATED_TOPICS[1], &[&[Roll], MIGRATED_STEPS].concat());
        eventually("the compacted topic is backed up", FORMATION_TIMEOUT, || {
            objects_below(Path::new(url)).iter().any(|(_, key)| key.next.0 >= compacted.end_offset)
        });
        let restored = Self::write(source_nodes, MIGRATED_TOPICS[0], MIGRATED_STEPS);
        alter(&mut source_nodes.0[0], MIGRATED_TOPICS[0], &TIERED_TOPIC_CONFIGS);
        wait_until_remote(&mut source_nodes.0[0], MIGRATED_TOPICS[0], 0);
        cluster.run_command(&format!("cluster restore --from {url}"));
        let [mirrored, tiered] = [MIGRATED_TOPICS[2], MIGRATED_TOPICS[3]]
            .map(|topic| Self::write(source_nodes, topic, MIGRATED_STEPS));
        cluster.run_command("mirror start old --topic mirrored.*");
        cluster.run_command("mirror promote --all");
        let leader = cluster.leader(MIGRATED_TOPICS[3], 0);
        alter(&mut cluster.connect(leader), MIGRATED_TOPICS[3], &TIERED_TOPIC_CONFIGS);
        wait_until_remote(&mut cluster.connect(leader), MIGRATED_TOPICS[3], 0);
        let mut logs = [restored, compacted, mirrored, tiered];
        for log in &mut logs[1..] {
            log.records.retain(|record| record.outcome == Outcome::Committed);
        }
        logs
    }

    fn apply(&mut self, nodes: &mut Nodes, step: Step) {
        match step {
            Plain(keys) | Tombstones(keys) | Large(keys) => {
                self.produce(nodes, step, keys, BatchBuilder::new(), None);
            }
            Gzip(keys) => {
                let batch = BatchBuilder::new().compression(Compression::Gzip, CompressionLevels::default());
                self.produce(nodes, step, keys, batch, None);
            }
            Idempotent(keys) => {
                let Producer { id, epoch, .. } = nodes.init_producer(None);
                self.produce(nodes, step, keys, BatchBuilder::new().producer(id, epoch, 0), None);
            }
            Transactional(number, keys) => {
                let name = format!("{}-{number}", self.topic);
                let producer =
                    self.producers.entry(number).or_insert_with(|| nodes.init_producer(Some(name)));
                let batch = BatchBuilder::new().producer(producer.id, producer.epoch, producer.sequence);
                producer.sequence += i32::try_from(keys.split(' ').count()).expect("a few keys");
                let id = producer.transactional_id.clone();
                self.produce(nodes, step, keys, batch.transactional(), id.as_deref());
            }
            Commit(number) => self.end_transaction(nodes, number, Outcome::Committed),
            Abort(number) => self.end_transaction(nodes, number, Outcome::Aborted),
            Roll => {
                self.timestamp += SEGMENT_MS + 1;
                self.active_segment_base_offset = self.end_offset;
            }
            DeleteBefore(offset) => self.delete_before(nodes, offset),
        }
    }

    fn produce(
        &mut self,
        nodes: &mut Nodes,
        step: Step,
        keys: &'static str,
        mut batch: BatchBuilder,
        transactional_id: Option<&str>,
    ) {
        let base = self.end_offset;
        let outcome = match step {
            Transactional(number, _) => Outcome::Open(number),
            _ => Outcome::Committed,
        };
        for key in keys.split(' ') {
            let value = (!matches!(step, Tombstones(_))).then(|| format!("v{}", self.end_offset));
            let padding = vec![0_u8; if matches!(step, Large(_)) { SEGMENT_BYTES * 6 / 10 } else { 1 }];
            let (headers, bytes) = ([(&b"padding"[..], Some(&padding[..]))], value.as_deref());
            batch.push_with_headers(self.timestamp, Some(key.as_bytes()), bytes.map(str::as_bytes), &headers);
            self.records.push(WrittenRecord {
                offset: self.end_offset,
                key,
                value: value.unwrap_or_default(),
                outcome,
            });
            self.end_offset += 1;
        }
        let records = batch.build().expect("a batch").freeze();
        let partition = PartitionProduceData::default().with_index(0).with_records(Some(records));
        let topic = TopicProduceData::default().with_name(str_bytes(self.topic).into());
        let request = ProduceRequest::default()
            .with_transactional_id(transactional_id.map(|id| str_bytes(id).into()))
            .with_acks(-1)
            .with_timeout_ms(20_000)
            .with_topic_data(vec![topic.with_partition_data(vec![partition])]);
        let what = format!("{step:?} in {}", self.topic);
        let offset = nodes.send_until_accepted(&what, |connection| {
            // From this version on, the broker adds the partition to the transaction.
            let response: ProduceResponse =
                connection.request(ApiKey::Produce, 12, &request).expect("a response");
            let partition = &response.responses[0].partition_responses[0];
            (partition.error_code, partition.base_offset)
        });
        assert_eq!(offset, base, "the offset of {what}");
    }

    fn end_transaction(&mut self, nodes: &mut Nodes, number: u8, outcome: Outcome) {
        let producer = self.producers.get_mut(&number).expect("the producer has written");
        let request = EndTxnRequest::default()
            .with_transactional_id(str_bytes(producer.transactional_id.as_deref().expect("an id")).into())
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(outcome == Outcome::Committed);
        (producer.id, producer.epoch) = nodes.send_until_accepted("EndTxn", |connection| {
            let response: EndTxnResponse =
                connection.request(ApiKey::EndTxn, 5, &request).expect("a response");
            (response.error_code, (response.producer_id.0, response.producer_epoch))
        });
        producer.sequence = 0;
        for record in self.records.iter_mut().filter(|record| record.outcome == Outcome::Open(number)) {
            record.outcome = outcome;
        }
        self.markers.push(self.end_offset);
        self.end_offset += 1;
        // The marker is written after the response, and the next batch must not overtake it.
        eventually("the marker is written", FORMATION_TIMEOUT, || {
            nodes
                .0
                .iter_mut()
                .any(|connection| end_offset(connection, self.topic, READ_UNCOMMITTED) == self.end_offset)
        });
    }

    fn delete_before(&mut self, nodes: &mut Nodes, offset: i64) {
        nodes.send_until_accepted("DeleteRecords", |connection| {
            try_delete_records(connection, self.topic, offset)
        });
        self.start_offset = offset;
    }

    /// Returns the first offset and the producer number of the oldest open transaction.
    fn oldest_open_transaction(&self) -> Option<(i64, u8)> {
        self.records.iter().find_map(|record| match record.outcome {
            Outcome::Open(number) => Some((record.offset, number)),
            _ => None,
        })
    }

    /// Returns the records that remain after truncation and compaction.
    fn retained_records(&self) -> impl Iterator<Item = &WrittenRecord> {
        self.records.iter().filter(|record| record.offset >= self.start_offset && !self.is_removed(record))
    }

    fn is_removed(&self, record: &WrittenRecord) -> bool {
        let replaces = |other: &WrittenRecord| {
            other.key == record.key
                && other.outcome == Outcome::Committed
                && (record.offset + 1..self.active_segment_base_offset).contains(&other.offset)
        };
        record.offset < self.active_segment_base_offset
            && (record.outcome == Outcome::Aborted || self.records.iter().any(replaces))
    }

    /// Returns the offsets of the data records that a replica serves, or `None` if the replica has not caught
    /// up yet.
    fn fetch_record_offsets(&self, connection: &mut Connection) -> Option<Vec<i64>> {
        let (mut offsets, mut next) = (Vec::new(), self.start_offset);
        while next < self.end_offset {
            let response = connection.fetch(self.topic, 0, next, 0).expect("a response");
            let (bytes, from) = (response.records.concat(), next);
            for (info, batch) in chronik_wal::batch::batches(&bytes).flatten() {
                if !info.is_control() {
                    let records = Records::open(batch, &DecompressCaps::default()).expect("a batch");
                    let all = records.iter().map(|record| record.expect("a record").offset.0);
                    offsets.extend(all.filter(|offset| *offset >= from));
                }
                next = info.next_offset().0;
            }
            if response.error != ErrorCode::None || next <= from {
                return None;
            }
        }
        Some(offsets)
    }

    fn wait_compacted(&self, nodes: &mut Nodes) {
        let wanted: Vec<i64> = self.retained_records().map(|record| record.offset).collect();
        for (id, connection) in (1..).zip(&mut nodes.0) {
            let mut found = None;
            let is_done = poll_until(FORMATION_TIMEOUT, || {
                found = self.fetch_record_offsets(connection);
                found.as_ref() == Some(&wanted)
            });
            assert!(is_done, "node {id} has the offsets {found:?} of {}, expected {wanted:?}", self.topic);
        }
    }
}

/// A client library, and the scenario that makes its test program act as a reader. The scenario takes the
/// arguments `HOST:PORT ISOLATION TOPIC...` and runs until it is killed.
#[derive(Debug, Clone, Copy)]
struct Client {
    name: &'static str,
    toolchain: Toolchain,
    scenario: &'static str,
}

const CLIENTS: [Client; 9] = [
    Client { name: "java", toolchain: Toolchain::Java, scenario: "follow" },
    Client { name: "confluent-kafka", toolchain: Toolchain::Python, scenario: "confluent" },
    Client { name: "kafka-python", toolchain: Toolchain::Python, scenario: "kafka-python" },
    Client { name: "aiokafka", toolchain: Toolchain::Python, scenario: "aiokafka" },
    Client { name: "franz-go", toolchain: Toolchain::Go, scenario: "follow" },
    Client { name: "sarama", toolchain: Toolchain::Go, scenario: "sarama-follow" },
    Client { name: "kafka-go", toolchain: Toolchain::Go, scenario: "kafka-go-follow" },
    Client { name: "kafkajs", toolchain: Toolchain::Node, scenario: "follow" },
    Client { name: "kcat", toolchain: Toolchain::Kcat, scenario: "" },
];

impl Client {
    /// Returns the client's command, without the topic arguments.
    fn command(self, bootstrap: &str, isolation: &str) -> Command {
        let mut command = match self.toolchain {
            Toolchain::Java => java(),
            Toolchain::Python => python("follow.py"),
            Toolchain::Go => go(),
            Toolchain::Node => node(),
            _ => return kcat(bootstrap, isolation),
        };
        command.args([self.scenario, bootstrap, isolation]);
        command
    }
}

/// Returns the kcat command. It uses a consumer group, because kcat cannot read several topics otherwise.
fn kcat(bootstrap: &str, isolation: &str) -> Command {
    let mut command = Command::new("kcat");
    command.args(["-b", bootstrap, "-q", "-u", "-f", "%t %o %k %s\n", "-X", "auto.offset.reset=earliest"]);
    command.arg("-X").arg(format!("isolation.level={isolation}")).arg("-G").arg(format!("kcat-{isolation}"));
    command
}

/// A running client.
struct Reader {
    name: String,
    reads_committed: bool,
    /// Whether the client returns transaction markers and aborted records at both isolation levels. kafka-go
    /// does, even with Apache Kafka.
    is_unfiltered: bool,
    knows_position: bool,
    process: Process,
    output: PathBuf,
    errors: PathBuf,
}

impl Reader {
    fn start(cluster: &Cluster, client: Client, reads_committed: bool) -> Self {
        let isolation = if reads_committed { "read_committed" } else { "read_uncommitted" };
        let name = format!("{}-{isolation}", client.name);
        let [output, errors] = ["out", "err"].map(|end| cluster.directory().join(format!("{name}.{end}")));
        let mut command = client.command(&cluster.bootstrap(), isolation);
        command.args(LOGS.iter().map(|(topic, _)| topic)).args(MIGRATED_TOPICS).stdin(Stdio::null());
        command.stdout(File::create(&output).expect("a file")).stderr(File::create(&errors).expect("a file"));
        let process = Process::spawn(&name, &mut command).expect("a reader starts");
        let knows_position = matches!(client.toolchain, Toolchain::Java | Toolchain::Python);
        let is_unfiltered = client.name == "kafka-go";
        Self { name, reads_committed, is_unfiltered, knows_position, process, output, errors }
    }

    /// Returns the offset up to which the reader may read.
    fn readable_end_offset(&self, log: &Log) -> i64 {
        log.oldest_open_transaction()
            .filter(|_| self.reads_committed)
            .map_or(log.end_offset, |(offset, _)| offset)
    }

    /// Returns a description of the reader's position, unless that is the end of what it may read.
    fn position_mismatch(&self, output: &str, log: &Log) -> Option<String> {
        let (prefix, limit) = (format!("@{} ", log.topic), self.readable_end_offset(log));
        let position = output.lines().rev().find_map(|line| line.strip_prefix(&prefix)?.parse().ok());
        // librdkafka has no position until it has read something.
        (self.knows_position && limit > log.start_offset && position != Some(limit))
            .then(|| format!("{}, {}: position {position:?}, expected {limit}", self.name, log.topic))
    }

    /// Returns the `offset key value` lines that the reader must print for `log`.
    fn expected_lines(&self, log: &Log) -> Vec<String> {
        let limit = self.readable_end_offset(log);
        let sees_aborted = self.is_unfiltered || !self.reads_committed;
        log.retained_records()
            .filter(|record| record.offset < limit && (sees_aborted || record.outcome != Outcome::Aborted))
            .map(|record| format!("{} {} {}", record.offset, record.key, record.value))
            .collect()
    }

    /// Returns a description of each partition for which the reader's output so far differs from the expected
    /// output.
    fn differences(&self, logs: &[Log]) -> Vec<String> {
        let bytes = std::fs::read(&self.output).expect("the output can be read");
        let output = String::from_utf8_lossy(&bytes);
        let compare = |log: &Log| {
            // Compaction may remove a marker at any time, so markers are not compared.
            let is_marker = |line: &str| log.markers.iter().any(|at| line.starts_with(&format!("{at} ")));
            let lines = output.lines().filter_map(|line| line.strip_prefix(log.topic)?.strip_prefix(' '));
            let wanted = self.expected_lines(log);
            // Limit the lines compared, because a reader that rewinds prints endlessly.
            let found: Vec<&str> = lines
                .filter(|line| !(self.is_unfiltered && is_marker(line)))
                .take(wanted.len() + 5)
                .collect();
            (found != wanted).then(|| format!("{}, {}: {found:?}, expected {wanted:?}", self.name, log.topic))
        };
        logs.iter().filter_map(|log| compare(log).or_else(|| self.position_mismatch(&output, log))).collect()
    }

    /// Describes the reader's exit, if it has exited. The Go programs print their reason to standard output.
    fn exit_description(&mut self) -> Option<String> {
        let status = self.process.exit_status()?;
        let [output, errors] = [&self.output, &self.errors].map(|path| std::fs::read(path).expect("a file"));
        let (output, errors) = (String::from_utf8_lossy(&output), String::from_utf8_lossy(&errors));
        let last = output.lines().next_back().unwrap_or_default();
        Some(format!("{} exited with {status} after printing: {last}\n{errors}", self.name))
    }
}

/// Waits until every reader has printed exactly the expected output. On failure, reports the problems of all
/// readers.
fn wait_for_expected_output(when: &str, readers: &mut [Reader], logs: &[Log]) {
    let started = Instant::now();
    loop {
        let (mut problems, mut is_pending) = (Vec::new(), false);
        for reader in readers.iter_mut() {
            let (exit, differences) = (reader.exit_description(), reader.differences(logs));
            is_pending |= exit.is_none() && !differences.is_empty();
            problems.extend(exit.into_iter().chain(differences));
        }
        if !is_pending || started.elapsed() > READ_TIMEOUT {
            assert!(problems.is_empty(), "{when}:\n{}", problems.join("\n"));
            return report(&format!(
                "{when}: {} readers printed the expected output after {:.1?}",
                readers.len(),
                started.elapsed()
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[test]
#[ignore = "needs Java, Python, Go, Node and kcat: run tests/run-ignored"]
fn every_client_reads_every_kind_of_log() {
    let clients: Vec<Client> =
        CLIENTS.into_iter().filter(|client| client.toolchain.ensure_installed()).collect();
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("every-log-bucket");
    let url = bucket.path().to_str().expect("a UTF-8 path");
    let source = Broker::start_with(
        "every-log-source",
        super::tiered_topics::with_store(Default::default(), bucket.path()),
    );
    let mut cluster = Cluster::prepare("every-log", super::tiered_restore::options(url));
    (1..=3)
        .for_each(|id| cluster.set_extra_config(id, &super::mirror_topics::mirror_config(&source.address())));
    cluster.start_all();
    let migrated_logs = Log::write_and_migrate(&source, &mut cluster, url);
    drop(source);
    // Followers serve a client that reports a rack, so every replica can be checked.
    let mut nodes = Nodes(cluster.ids().into_iter().map(|id| cluster.connect(id).with_rack("any")).collect());
    let mut logs: Vec<Log> =
        LOGS.iter().map(|&(topic, steps)| Log::write(&mut nodes, topic, steps)).collect();
    for log in &logs {
        log.wait_compacted(&mut nodes);
    }
    logs.extend(migrated_logs);

    let mut readers = Vec::new();
    for client in clients {
        readers.extend([true, false].map(|reads_committed| Reader::start(&cluster, client, reads_committed)));
    }
    wait_for_expected_output("the logs as written", &mut readers, &logs);

    std::thread::sleep(IDLE);
    wait_for_expected_output("at the end of the logs", &mut readers, &logs);

    for log in &mut logs {
        while let Some((_, number)) = log.oldest_open_transaction() {
            log.apply(&mut nodes, Commit(number));
        }
        log.apply(&mut nodes, Plain("last"));
    }
    wait_for_expected_output("after one more record", &mut readers, &logs);
}
