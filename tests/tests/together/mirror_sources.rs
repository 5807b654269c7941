//! Mirrors from sources that are secured or that misbehave. The misbehaving one is a script on loopback.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_tests::broker::{Broker, Options};
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, read_from};
use chronik_tests::secured::{self, Listener, SecuredCluster, read_password};
use chronik_tests::store::list_offset;
use chronik_tests::topics::str_bytes;
use chronik_tests::{lock, paths};
use chronik_wal::batch::assign;
use chronik_wal::types::{KafkaOffset, LeaderEpoch};
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{
    ApiVersionsResponse, DescribeConfigsResponse, FetchRequest, FetchResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataResponse, RequestHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable};

use super::mirror_topics::{
    TIMEOUT, assert_mirror_fails, mirror_config, run_cli, run_mirror_ok, start_mirror, wait_for_status,
};

const FETCH: i16 = 1;
const LIST_OFFSETS: i16 = 2;
const METADATA: i16 = 3;
const API_VERSIONS: i16 = 18;
const DESCRIBE_CONFIGS: i16 = 32;

/// The APIs of the scripted source, with their versions in Kafka 1.1.
const VERSIONS: [(i16, i16); 5] =
    [(FETCH, 7), (LIST_OFFSETS, 2), (METADATA, 5), (API_VERSIONS, 0), (DESCRIBE_CONFIGS, 1)];

/// The state of a source with one topic, `t`.
#[derive(Clone, Default)]
struct MockSourceState {
    partitions: i32,
    start_offset: i64,
    end_offset: i64,
    /// The log start in Fetch responses, if it is not `start_offset`.
    reported_start: Option<i64>,
    /// The records of every Fetch response below the end.
    records: Vec<u8>,
    /// Bytes that replace the next responses of an API, after the correlation id. Empty for silence.
    response_override: Option<(i16, Vec<u8>)>,
    /// Whether each response announces 2 GiB.
    has_oversized_length: bool,
    is_deleted: bool,
    configs: Vec<(&'static str, &'static str)>,
}

struct MockSource {
    port: u16,
    script: Arc<Mutex<MockSourceState>>,
}

impl MockSource {
    fn start(script: MockSourceState) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let source =
            Self { port: listener.local_addr().unwrap().port(), script: Arc::new(Mutex::new(script)) };
        let (port, script) = (source.port, Arc::downgrade(&source.script));
        std::thread::spawn(move || {
            for (stream, script) in
                listener.incoming().flatten().map_while(|stream| Some((stream, script.upgrade()?)))
            {
                std::thread::spawn(move || serve(stream, port, &script));
            }
        });
        source
    }

    fn change(&self, change: impl FnOnce(&mut MockSourceState)) {
        change(&mut self.script.lock().unwrap());
    }
}

fn serve(mut stream: TcpStream, port: u16, script: &Mutex<MockSourceState>) -> std::io::Result<()> {
    loop {
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let mut request = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut request)?;
        let (mut request, script) = (Bytes::from(request), script.lock().unwrap().clone());
        let header = RequestHeader::decode(&mut request, 1).unwrap();
        let mut response = BytesMut::new();
        response.put_i32(header.correlation_id);
        match &script.response_override {
            Some((api, bytes)) if *api == header.request_api_key && bytes.is_empty() => continue,
            Some((api, bytes)) if *api == header.request_api_key => response.put_slice(bytes),
            _ => respond(&script, port, &header, &mut request, &mut response).unwrap(),
        }
        let length =
            if script.has_oversized_length { i32::MAX } else { i32::try_from(response.len()).unwrap() };
        stream.write_all(&[&length.to_be_bytes(), &response[..]].concat())?;
    }
}

fn respond(
    script: &MockSourceState,
    port: u16,
    header: &RequestHeader,
    request: &mut Bytes,
    out: &mut BytesMut,
) -> anyhow::Result<()> {
    let version = header.request_api_version;
    match header.request_api_key {
        API_VERSIONS => {
            let apis =
                VERSIONS.map(|(key, max)| ApiVersion::default().with_api_key(key).with_max_version(max));
            ApiVersionsResponse::default().with_api_keys(apis.to_vec()).encode(out, version)
        }
        METADATA => {
            let broker =
                MetadataResponseBroker::default().with_host(str_bytes("127.0.0.1")).with_port(port.into());
            let partitions = (0..script.partitions)
                .map(|index| MetadataResponsePartition::default().with_partition_index(index));
            let topic = MetadataResponseTopic::default()
                .with_name(Some(str_bytes("t").into()))
                .with_error_code(if script.is_deleted { 3 } else { 0 })
                .with_partitions(partitions.collect());
            let response = MetadataResponse::default().with_cluster_id(Some(str_bytes("scripted")));
            response.with_brokers(vec![broker]).with_topics(vec![topic]).encode(out, version)
        }
        DESCRIBE_CONFIGS => {
            let configs = script.configs.iter().map(|(name, value)| {
                DescribeConfigsResourceResult::default()
                    .with_name(str_bytes(name))
                    .with_value(Some(str_bytes(value)))
            });
            let result = DescribeConfigsResult::default()
                .with_resource_name(str_bytes("t"))
                .with_configs(configs.collect());
            DescribeConfigsResponse::default().with_results(vec![result]).encode(out, version)
        }
        LIST_OFFSETS => {
            let is_start =
                ListOffsetsRequest::decode(request, version)?.topics[0].partitions[0].timestamp == -2;
            let partition_response = ListOffsetsPartitionResponse::default().with_offset(if is_start {
                script.start_offset
            } else {
                script.end_offset
            });
            let topic = ListOffsetsTopicResponse::default()
                .with_name(str_bytes("t").into())
                .with_partitions(vec![partition_response]);
            ListOffsetsResponse::default().with_topics(vec![topic]).encode(out, version)
        }
        FETCH => {
            let offset = FetchRequest::decode(request, version)?.topics[0].partitions[0].fetch_offset;
            std::thread::sleep(Duration::from_millis(20));
            let partition_response = PartitionData::default()
                .with_error_code(i16::from(offset < script.start_offset || offset > script.end_offset))
                .with_log_start_offset(script.reported_start.unwrap_or(script.start_offset))
                .with_high_watermark(script.end_offset)
                .with_last_stable_offset(script.end_offset)
                .with_records((offset < script.end_offset).then(|| script.records.clone().into()));
            let topic = FetchableTopicResponse::default()
                .with_topic(str_bytes("t").into())
                .with_partitions(vec![partition_response]);
            FetchResponse::default().with_responses(vec![topic]).encode(out, version)
        }
        other => anyhow::bail!("a mirror only reads, but sent a request with the API key {other}"),
    }
}

fn batch_at(offset: i64, value: &str) -> Vec<u8> {
    let mut batch = batch(&[value]);
    assign(&mut batch, KafkaOffset(offset), LeaderEpoch(57));
    batch.to_vec()
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_misbehaving_source_neither_crashes_the_node_nor_loses_mirrored_records() {
    const START: i64 = 5_000_000_000;
    let _machine = lock::machine_shared();
    let source = MockSource::start(MockSourceState {
        partitions: 100_000,
        start_offset: START,
        end_offset: START + 1,
        ..MockSourceState::default()
    });
    let mut mirror = start_mirror("scripted", &format!("127.0.0.1:{}", source.port), Options::default());
    let mirror_address = &mirror.address();
    assert_mirror_fails(mirror_address, "start old --topic t", "it has more than 10000 partitions");
    let incomplete = &batch_at(START + 1, "second")[..65];
    source.change(|script| {
        (script.partitions, script.records) = (1, [&batch_at(START, "first"), incomplete].concat())
    });
    run_mirror_ok(mirror_address, "start old --topic t");
    run_mirror_ok(mirror_address, "status --wait");
    eventually("the log start follows", TIMEOUT, || {
        list_offset(&mut mirror.connect(), "t", 0, -2).1 == START
    });

    // Invalid responses are tried again.
    source.change(|script| script.has_oversized_length = true);
    wait_for_status(mirror_address, "the response has an invalid length");
    let huge_array_header = [[0; 4], i32::MAX.to_be_bytes()].concat();
    source.change(|script| {
        (script.has_oversized_length, script.response_override) =
            (false, Some((METADATA, huge_array_header.clone())))
    });
    wait_for_status(mirror_address, "the response is invalid: field Brokers");
    source.change(|script| {
        script.response_override = Some((FETCH, [&[0; 6][..], &huge_array_header].concat()))
    });
    wait_for_status(mirror_address, "bytes are needed");

    source.change(|script| (script.response_override, script.reported_start) = (None, Some(START + 900)));
    wait_for_status(mirror_address, "the source reports the log start 5000000900 beyond its end");
    source.change(|script| script.reported_start = None);

    // An invalid batch fails the topic, after the valid ones are copied.
    let mut corrupt = batch_at(START + 2, "third");
    corrupt[70] ^= 1;
    let valid = [batch_at(START, "first"), batch_at(START + 1, "second")].concat();
    source.change(|script| {
        (script.response_override, script.end_offset, script.records) =
            (None, START + 3, [&valid[..], &corrupt].concat())
    });
    wait_for_status(mirror_address, "the source's batch at offset 5000000002 is invalid");
    source.change(|script| script.records = [valid.clone(), batch_at(START + 900, "misplaced")].concat());
    run_mirror_ok(mirror_address, "resume t");
    wait_for_status(mirror_address, "is beyond its high watermark 5000000003");
    source.change(|script| {
        (script.end_offset, script.records) =
            (i64::MAX, [valid.clone(), batch_at(i64::MAX - 5, "far")].concat())
    });
    run_mirror_ok(mirror_address, "resume t");
    wait_for_status(mirror_address, "cannot skip to an offset above 2^42");
    source.change(|script| (script.end_offset, script.records) = (START + 1, batch_at(START, "first")));
    run_mirror_ok(mirror_address, "resume t");
    wait_for_status(
        mirror_address,
        "the source ends at offset 5000000001, but the mirror has records up to 5000000002",
    );

    // A source that stays silent delays neither a shutdown nor a restart.
    source.change(|script| {
        (script.end_offset, script.records, script.response_override) =
            (START + 2, valid, Some((FETCH, Vec::new())))
    });
    run_mirror_ok(mirror_address, "resume t");
    assert_mirror_fails(mirror_address, "status --wait --timeout 1", "topic t has not caught up");
    mirror.stop_cleanly();
    mirror.restart();
    let read = read_from(&mut mirror.connect(), "t", 0, START).unwrap();
    assert_eq!(read.into_iter().map(|record| record.value).collect::<Vec<_>>(), [&b"first"[..], b"second"]);
}

#[test]
fn a_source_that_uses_the_offsets_of_a_gap_again_fails_the_topic() {
    let _machine = lock::machine_shared();
    let copied = [batch_at(0, "a"), batch_at(1, "b"), batch_at(2, "c")].concat();
    let gap = chronik_wal::batch::empty::replacement_for(KafkaOffset(3), KafkaOffset(11), LeaderEpoch(57));
    let records = [&copied[..], &gap].concat();
    let source =
        MockSource::start(MockSourceState { partitions: 1, end_offset: 11, records, ..Default::default() });
    let mut mirror = start_mirror("reused-gap", &format!("127.0.0.1:{}", source.port), Options::default());
    let mirror_address = &mirror.address();
    run_mirror_ok(mirror_address, "start old --topic t");
    run_mirror_ok(mirror_address, "status --wait");
    mirror.stop_cleanly();
    mirror.restart();
    run_mirror_ok(mirror_address, "status --wait");

    mirror.stop_cleanly();
    let records = [copied, batch_at(3, "new"), batch_at(11, "last")].concat();
    source.change(|script| (script.end_offset, script.records) = (12, records));
    mirror.restart();
    wait_for_status(mirror_address, "the source's records at offset 3 differ");
    assert_eq!(list_offset(&mut mirror.connect(), "t", 0, -1).1, 11);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restart_does_not_hide_that_a_compacted_mirror_may_have_missed_tombstones() {
    const WARNING: &str = "may keep deleted keys";
    const UNREACHABLE: &str = "cannot reach its source";
    let _machine = lock::machine_shared();
    let old_batch_at = |offset| {
        let mut builder = chronik_wal::records::BatchBuilder::new();
        builder.push(chronik_tests::records::now_ms() - 7_200_000, Some(b"key"), Some(b"value"));
        let mut batch = builder.build().unwrap();
        assign(&mut batch, KafkaOffset(offset), LeaderEpoch(57));
        batch.to_vec()
    };
    let source = MockSource::start(MockSourceState {
        partitions: 1,
        end_offset: 3,
        records: [0, 2].map(old_batch_at).concat(),
        configs: vec![("cleanup.policy", "compact"), ("delete.retention.ms", "3600000")],
        ..MockSourceState::default()
    });
    let mut mirror =
        start_mirror("missed-tombstone", &format!("127.0.0.1:{}", source.port), Options::default());
    let mirror_address = &mirror.address();
    run_mirror_ok(mirror_address, "start old --topic t");
    let mut append_while_stopped = |offset| {
        mirror.stop_cleanly();
        source.change(|script| {
            script.records.extend(old_batch_at(offset));
            script.end_offset = offset + 1;
        });
        mirror.restart();
        run_mirror_ok(mirror_address, "status --wait")
    };
    run_mirror_ok(mirror_address, "status --wait");
    append_while_stopped(3);
    // Each refresh of the metadata ends by recording the warning. One has ended once the next has cleared its error.
    let invalid_response = [[0; 4], i32::MAX.to_be_bytes()].concat();
    source.change(|script| script.response_override = Some((METADATA, invalid_response)));
    wait_for_status(mirror_address, UNREACHABLE);
    source.change(|script| script.response_override = None);
    eventually("the source is reached again", TIMEOUT, || {
        !run_mirror_ok(mirror_address, "status").contains(UNREACHABLE)
    });
    assert!(!run_mirror_ok(mirror_address, "status").contains(WARNING), "no offset lacks its record");
    append_while_stopped(5);
    wait_for_status(mirror_address, WARNING);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_topic_without_an_id_that_disappears_and_returns_is_not_continued() {
    let _machine = lock::machine_shared();
    let source = MockSource::start(MockSourceState {
        partitions: 1,
        end_offset: 1,
        records: batch_at(0, "old"),
        ..MockSourceState::default()
    });
    let mirror = start_mirror("returning", &format!("127.0.0.1:{}", source.port), Options::default());
    let mirror_address = &mirror.address();
    run_mirror_ok(mirror_address, "start old --topic t");
    run_mirror_ok(mirror_address, "status --wait");
    source.change(|script| script.is_deleted = true);
    wait_for_status(mirror_address, "the topic does not exist at the source");
    // The new topic no longer has the offset that could be compared.
    source.change(|script| {
        (script.is_deleted, script.start_offset, script.end_offset, script.records) =
            (false, 1, 2, batch_at(1, "new"))
    });
    wait_for_status(mirror_address, "the topic was deleted and created again at the source");
    assert_eq!(list_offset(&mut mirror.connect(), "t", 0, -1).1, 1);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_secured_source_is_mirrored_as_far_as_its_acls_allow() {
    let _machine = lock::machine_shared();
    let source = SecuredCluster::start("secured-source", &secured::Options::nodes(1));
    let directory = paths::scratch("secured-mirror");
    let properties = directory.path().join("old.properties");
    source.run_ok(&format!("user add mirror --generate --write-config {}", properties.display()));
    for acl_flags in
        ["Read --topic open", "DescribeConfigs --topic *", "Describe --topic *", "Describe --cluster"]
    {
        source.run_ok(&format!("acl add --allow-principal User:mirror --operation {acl_flags}"));
    }
    std::fs::write(directory.path().join("records"), "one\ntwo\n").unwrap();
    for topic in ["open", "closed"] {
        source.run_ok(&format!("topic create {topic} --partitions 1"));
        source.run_ok(&format!("produce {topic} --file {}", directory.path().join("records").display()));
    }
    let (valid_properties, password) =
        (std::fs::read_to_string(&properties).unwrap(), read_password(&properties));
    std::fs::write(&properties, valid_properties.replace(&password, "a-wrong-password")).unwrap();
    let tables = format!(
        "{}command_config = {properties:?}\n[authorization]\nsuper_users = [\"User:ANONYMOUS\"]\n",
        mirror_config(&source.bootstrap(Listener::SaslSsl))
    );
    let mut mirror =
        Broker::start_with("secured-mirror", Options { extra_toml_tables: tables, ..Options::default() });
    let mirror_address = &mirror.address();
    assert_mirror_fails(mirror_address, "check old", "password");
    std::fs::write(&properties, valid_properties).unwrap();
    mirror.process().signal(libc::SIGHUP);
    eventually("the password is accepted", TIMEOUT, || {
        run_cli(mirror_address, "mirror check old").1.contains("not copied: user mirror")
    });
    assert_mirror_fails(
        mirror_address,
        "start old --topic .* --acls",
        "topic closed cannot be mirrored: the source's ACLs do not allow READ",
    );
    run_mirror_ok(mirror_address, "status open --wait");
    wait_for_status(mirror_address, "TOPIC_AUTHORIZATION_FAILED");
    assert!(run_mirror_ok(mirror_address, "verify open").ends_with("no difference in 2 records\n"));

    // Only the ACLs that the mirror has created are deleted with the source's.
    let acls = || run_cli(mirror_address, "acl list").1;
    eventually("the ACLs are copied", TIMEOUT, || acls().matches("User:mirror").count() == 4);
    assert_eq!(
        run_cli(mirror_address, "acl add --allow-principal User:own --operation Read --topic open").0,
        0
    );
    source.run_ok("acl delete --allow-principal User:mirror --operation Describe --topic *");
    run_mirror_ok(mirror_address, "promote open");
    eventually("an ACL is deleted", TIMEOUT, || acls().matches("User:mirror").count() == 3);
    assert!(acls().contains("User:own"));
    let output = [mirror.log(), run_mirror_ok(mirror_address, "status --json")].concat();
    assert!(!output.contains(&password) && !output.contains("a-wrong-password"));
}
