//! Tests of whole frames: headers, unsupported versions, and messages whose layout `kafka_protocol` does not
//! support.

use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::{
    CreateTopicsResponse, HeartbeatResponse, ListGroupsResponse, OffsetDeleteResponse,
};

use super::super::*;
use super::cold::frame_of;
use super::*;

fn hex(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

/// Builds a frame with key 18, the version, correlation id 7, client id "x", and a body that a newer client
/// might send.
fn api_versions_frame(version: i16) -> BytesMut {
    let mut frame = hex("0012");
    frame.extend(version.to_be_bytes());
    frame.extend(hex("00000007 0001 78 00 0261 0262 00"));
    BytesMut::from(&frame[..])
}

/// Expects the exact bytes that Kafka 4.1.0 returned for unknown versions (KIP-511), with the
/// newest version of today.
#[test]
fn api_versions_of_an_unknown_version_gets_a_version_0_response() {
    for version in [6, 127, -1] {
        let error = decode_request(api_versions_frame(version)).unwrap_err();
        let reply = error.reply().unwrap();
        let expected = hex("00000007 0023 00000001 0012 0000 0005");
        assert_eq!(&payload(&reply)[..], &expected[..]);
    }
    assert!(decode_request(api_versions_frame(4)).is_ok());
}

#[test]
fn api_versions_5_names_both_the_cluster_and_the_node_or_neither() {
    let decoded = |ids: &str| match decode_request(
        hex(&format!("0012 0005 00000007 0001 78 00 0261 0262 {ids} 00"))[..].into(),
    ) {
        Ok((_, crate::Request::ApiVersions(request))) => {
            (request.is_valid(5), request.is_misrouted(Some("c"), 1))
        }
        other => panic!("{other:?}"),
    };
    assert_eq!(["00 ffffffff", "0263 00000001"].map(decoded), [(true, false); 2]);
    assert_eq!(["0264 00000001", "0263 00000002"].map(decoded), [(true, true); 2]);
    assert_eq!(["0263 ffffffff", "00 00000001"].map(decoded), [(false, false); 2]);
}

#[test]
fn other_unknown_versions_and_keys_close_the_connection() {
    let cases = [
        ("0000 0002", "Produce 2"),
        ("0001 0003", "Fetch 3"),
        ("03e7 0000", "key 999"),
        ("0003 000e", "Metadata 14"),
    ];
    for (start, label) in cases {
        let mut frame = hex(start);
        frame.extend(hex("00000007 ffff 00000000 00000000"));
        let error = decode_request_slice(&frame).unwrap_err();
        assert!(error.reply().is_none(), "{label}: {error}");
        let is_expected_error =
            matches!(error, DecodeError::UnknownApi { .. } | DecodeError::UnsupportedVersion { .. });
        assert!(is_expected_error, "{label}: {error}");
    }
    assert!(matches!(decode_request_slice(&[0, 18, 0]), Err(DecodeError::Header(_))));
}

#[test]
fn request_headers_skip_tagged_fields_and_take_a_null_client_id() {
    // Heartbeat version 4 is flexible, so it uses header version 2. This header has two unknown tagged fields
    // and no client id.
    let frame = hex("000c 0004 00000009 ffff 02 05 02 aabb 07 00   02 67 00000001 02 6d 00 00");
    let (header, request) = decode_request_slice(&frame).unwrap();
    assert_eq!(header.client_id, None);
    assert_eq!(header.correlation_id, 9);
    let Request::Heartbeat(heartbeat) = request else { panic!("a Heartbeat") };
    assert_eq!((heartbeat.group_id.as_str(), heartbeat.generation_id), ("g", 1));

    // A tagged field that goes beyond the frame.
    let frame = hex("000c 0004 00000009 ffff 01 05 7f aabb");
    assert!(matches!(decode_request_slice(&frame), Err(DecodeError::Header(WireError::TooShort { .. }))));
}

#[test]
fn software_names_follow_kafkas_pattern() {
    let request = |name: &str, version: &str| ApiVersionsRequest {
        client_software_name: text(name),
        client_software_version: text(version),
        ..Default::default()
    };
    for word in ["a", "apache-kafka-java", "4.3.1", "x-.y"] {
        assert!(request(word, "1").is_valid(3), "{word}");
    }
    for word in ["", "-a", "a.", "a b", "ä", "a_b"] {
        assert!(!request(word, "1").is_valid(3), "{word}");
        assert!(!request("a", word).is_valid(4), "{word}");
        assert!(request(word, word).is_valid(2), "older versions have no such field");
    }
}

#[test]
fn api_versions_advertises_what_is_served_and_finalises_nothing() {
    for version in 0..=4 {
        let header = header(ApiKey::ApiVersions, version);
        let response = ApiVersionsResponse::supported(Vec::new());
        let frame = encode_response(&header, Response::ApiVersions(response)).unwrap();
        let oracle: messages::ApiVersionsResponse = decode_with_oracle(&header, &frame);
        assert_eq!(oracle.api_keys.len(), SUPPORTED.len());
        assert_eq!((oracle.finalized_features_epoch, oracle.finalized_features.len()), (-1, 0));
        let produce = &oracle.api_keys[0];
        assert_eq!((produce.api_key, produce.min_version, produce.max_version), (0, 0, 13));
    }
}

#[test]
fn responses_encoded_by_kafka_protocol_have_the_right_header() {
    for version in 0..=4 {
        let header = header(ApiKey::Heartbeat, version);
        let response = HeartbeatResponse::default().with_error_code(ErrorCode::RebalanceInProgress.code());
        let frame = encode_response(&header, Response::Heartbeat(response.clone())).unwrap();
        assert_eq!(&frame.to_contiguous()[..], &oracle_response(&header, &response)[..]);
        assert_eq!(decode_with_oracle::<HeartbeatResponse>(&header, &frame), response);
    }
    let header = header(ApiKey::OffsetDelete, 0);
    let frame = encode_response(&header, Response::OffsetDelete(OffsetDeleteResponse::default())).unwrap();
    assert_eq!(&frame.to_contiguous()[..], &hex("0000000e 00000007 0000 00000000 00000000")[..]);
}

#[test]
fn a_list_of_groups_that_is_encoded_in_steps_has_the_same_bytes() {
    let group = kafka_protocol::messages::list_groups_response::ListedGroup::default()
        .with_group_id(text("g").into())
        .with_group_state(text("Stable"));
    let list = ListGroupsResponse::default().with_throttle_time_ms(3).with_error_code(14);
    let response = Response::ListGroups(list.with_groups(vec![group; 2_500]));
    for version in 0..=5 {
        let header = header(ApiKey::ListGroups, version);
        let pauses = std::cell::Cell::new(0);
        let pause = async || pauses.set(pauses.get() + 1);
        let encoding = std::pin::pin!(encode_response_in_steps(&header, response.clone(), pause));
        let polled = encoding.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        let std::task::Poll::Ready(frame) = polled else { panic!("the pause does not wait") };
        let expected = encode_response(&header, response.clone()).unwrap();
        assert_eq!((frame.unwrap().to_contiguous(), pauses.get()), (expected.to_contiguous(), 2));
    }
}

#[test]
fn configs_that_are_encoded_in_steps_have_the_same_bytes() {
    let result = kafka_protocol::messages::describe_configs_response::DescribeConfigsResult::default();
    let results = vec![result.with_resource_name(text("t")).with_configs(vec![Default::default()]); 70];
    let response = kafka_protocol::messages::DescribeConfigsResponse::default().with_throttle_time_ms(3);
    let response = Response::DescribeConfigs(response.with_results(results.clone()));
    for version in 1..=4 {
        let header = header(ApiKey::DescribeConfigs, version);
        let pauses = std::cell::Cell::new(0);
        let pause = async || pauses.set(pauses.get() + 1);
        let results = (results.len(), results.iter().cloned());
        let encoding = std::pin::pin!(crate::encode_configs_in_steps(&header, results, || 3, pause));
        let polled = encoding.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        let std::task::Poll::Ready(frame) = polled else { panic!("the pause does not wait") };
        let expected = encode_response(&header, response.clone()).unwrap();
        assert_eq!((frame.unwrap().to_contiguous(), pauses.get()), (expected.to_contiguous(), 2));
    }
}

#[test]
fn a_response_that_does_not_fit_its_request_is_an_error_not_a_frame() {
    let list = Response::ListGroups(ListGroupsResponse::default());
    let result = encode_response(&header(ApiKey::Heartbeat, 0), list);
    assert!(matches!(result, Err(EncodeError::WrongApi { .. })));
    let oversized_partition = ProducePartitionResponse {
        error_message: Some(text(&"x".repeat(40_000))),
        ..ProducePartitionResponse::rejected(0, ErrorCode::InvalidRecord)
    };
    let topic =
        ProduceTopicResponse { topic: TopicRef::Name(text("t")), partitions: vec![oversized_partition] };
    let response = ProduceResponse { topics: vec![topic], ..ProduceResponse::default() };
    let result = encode_response(&header(ApiKey::Produce, 8), Response::Produce(response));
    assert_eq!(result, Err(EncodeError::StringTooLong(40_000)));
}

/// Encoded by hand from the schemas of Kafka 2.x, the last releases that had versions 0 and 1.
#[test]
fn create_topics_0_and_1() {
    let topics =
        "00000001 0001 74 00000003 0001 00000001 00000000 00000001 00000005 00000001 0001 6b 0001 76";
    for version in 0..=1 {
        let mut body = hex(topics);
        body.extend(hex("00001388"));
        if version == 1 {
            body.push(1);
        }
        let header = header(ApiKey::CreateTopics, version);
        let mut frame = frame_of(&header, &body);
        frame.extend_from_slice(&[0xff; 3]);
        let Request::CreateTopics(request) = decode_request(frame).unwrap().1 else {
            panic!("a CreateTopics")
        };
        let topic = &request.topics[0];
        assert_eq!((topic.name.as_str(), topic.num_partitions, topic.replication_factor), ("t", 3, 1));
        assert_eq!(topic.assignments[0].broker_ids, [messages::BrokerId(5)]);
        assert_eq!((topic.configs[0].name.as_str(), topic.configs[0].value.as_deref()), ("k", Some("v")));
        assert_eq!((request.timeout_ms, request.validate_only), (5000, version == 1));

        let result = CreatableTopicResult::default()
            .with_name(text("t").into())
            .with_error_code(ErrorCode::TopicAlreadyExists.code())
            .with_error_message(Some(text("it is")));
        let response = CreateTopicsResponse::default().with_throttle_time_ms(9).with_topics(vec![result]);
        let frame = encode_response(&header, Response::CreateTopics(response)).unwrap();
        let expected = match version {
            0 => "00000007 00000001 0001 74 0024",
            _ => "00000007 00000001 0001 74 0024 0005 6974206973",
        };
        assert_eq!(&payload(&frame)[..], &hex(expected)[..]);
    }
}
