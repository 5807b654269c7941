//! Golden tests of the versions that `kafka_protocol` lacks, against bytes that `GoldenNewer.java` generated
//! from Kafka's own classes. Requests must decode completely, and responses must encode byte for byte.

use messages::add_raft_voter_request::Listener;
use messages::describe_log_dirs_request::DescribableLogDirTopic;
use messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
};
use messages::*;

use super::cold::frame_of;
use super::golden::unhex;
use super::*;
use crate::{Request, Response, TxnMarker, WriteTxnMarkersRequest, decode_request, encode_response};

fn orders() -> TopicName {
    TopicName(text("orders"))
}

fn list_offsets_request() -> Request {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(7)
        .with_current_leader_epoch(9)
        .with_timestamp(-6);
    let topic = ListOffsetsTopic::default().with_name(orders()).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_isolation_level(1)
        .with_timeout_ms(1500)
        .with_topics(vec![topic]);
    Request::ListOffsets(request)
}

fn list_offsets_response() -> Response {
    let partition = ListOffsetsPartitionResponse::default()
        .with_partition_index(7)
        .with_error_code(6)
        .with_timestamp(1000)
        .with_offset(42)
        .with_leader_epoch(9);
    let topic = ListOffsetsTopicResponse::default().with_name(orders()).with_partitions(vec![partition]);
    Response::ListOffsets(ListOffsetsResponse::default().with_throttle_time_ms(3).with_topics(vec![topic]))
}

fn log_dirs_request() -> Request {
    let topic = DescribableLogDirTopic::default().with_topic(orders()).with_partitions(vec![0, 7]);
    Request::DescribeLogDirs(DescribeLogDirsRequest::default().with_topics(Some(vec![topic])))
}

fn log_dirs_response() -> Response {
    let partition = DescribeLogDirsPartition::default()
        .with_partition_index(7)
        .with_partition_size(99)
        .with_offset_lag(5)
        .with_is_future_key(true);
    let topic = DescribeLogDirsTopic::default().with_name(orders()).with_partitions(vec![partition]);
    let directory = DescribeLogDirsResult::default()
        .with_error_code(56)
        .with_log_dir(text("/data"))
        .with_topics(vec![topic])
        .with_total_bytes(1000)
        .with_usable_bytes(42);
    let response = DescribeLogDirsResponse::default()
        .with_throttle_time_ms(3)
        .with_error_code(41)
        .with_results(vec![directory]);
    Response::DescribeLogDirs(response)
}

fn add_voter_request() -> Request {
    let listener = Listener::default().with_name(text("RAFT")).with_host(text("host")).with_port(50001);
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(Some(text("cid")))
        .with_timeout_ms(1500)
        .with_voter_id(3)
        .with_voter_directory_id(Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10))
        .with_listeners(vec![listener]);
    Request::AddRaftVoter(request)
}

fn add_voter_response() -> Response {
    let response = AddRaftVoterResponse::default()
        .with_throttle_time_ms(3)
        .with_error_code(126)
        .with_error_message(Some(text("no")));
    Response::AddRaftVoter(response)
}

fn markers_request() -> Request {
    let marker = TxnMarker {
        producer_id: 4_000,
        producer_epoch: 3,
        commits: true,
        topics: vec![(text("orders"), vec![0, 7])],
        coordinator_epoch: 9,
        transaction_version: 2,
    };
    Request::WriteTxnMarkers(WriteTxnMarkersRequest { markers: vec![marker] })
}

fn markers_response() -> Response {
    let partition = WritableTxnMarkerPartitionResult::default().with_partition_index(7).with_error_code(47);
    let topic = WritableTxnMarkerTopicResult::default().with_name(orders()).with_partitions(vec![partition]);
    let marker =
        WritableTxnMarkerResult::default().with_producer_id(ProducerId(4_000)).with_topics(vec![topic]);
    Response::WriteTxnMarkers(WriteTxnMarkersResponse::default().with_markers(vec![marker]))
}

#[test]
fn newest_versions_match_kafka_byte_for_byte() {
    let samples = [
        (list_offsets_request(), list_offsets_response()),
        (log_dirs_request(), log_dirs_response()),
        (add_voter_request(), add_voter_response()),
        (markers_request(), markers_response()),
    ];
    let lines: Vec<&str> = include_str!("golden_newer.txt").lines().collect();
    assert_eq!(lines.len(), 2 * samples.len());
    for (pair, (request, response)) in lines.chunks(2).zip(samples) {
        let golden = |line: &str, suffix: &str| {
            let [message, version, digits] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("{line}")
            };
            assert_eq!(message, format!("{}{suffix}", request.api().name()));
            (version.parse::<i16>().unwrap(), unhex(digits))
        };
        let (version, body) = golden(pair[0], "Request");
        let header = header(request.api(), version);
        assert_eq!(version, request.api().versions().max);
        assert_eq!(decode_request(frame_of(&header, &body)), Ok((header.clone(), request.clone())));

        let (_, body) = golden(pair[1], "Response");
        let frame = encode_response(&header, response).unwrap();
        assert_eq!(response_body(&header, &frame).rest(), body, "{}", pair[1]);
    }
}
