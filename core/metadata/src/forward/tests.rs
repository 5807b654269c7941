//! Round-trip tests of the requests and replies between nodes.

use std::collections::BTreeMap;

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use kafka_protocol::messages::create_topics_response::{CreatableTopicResult, CreateTopicsResponse};
use kafka_protocol::messages::delete_topics_request::DeleteTopicsRequest;
use kafka_protocol::protocol::StrBytes;

use super::*;
use crate::bootstrap::BootstrapStatus;

fn name(name: &'static str) -> TopicName {
    TopicName(StrBytes::from_static_str(name))
}

fn round_trip(request: ControllerRequest) -> String {
    let id = RequestId { node: NodeId(2), incarnation: u64::MAX, sequence: 7 };
    let forward_request = ForwardRequest::Request { id, timeout_ms: 5, request };
    let decoded = decode_request(&encode_request(&forward_request)).expect("the request decodes");
    assert_eq!(format!("{decoded:?}"), format!("{forward_request:?}"));
    format!("{decoded:?}")
}

#[test]
fn client_and_node_requests_round_trip() {
    let topic =
        CreatableTopic::default().with_name(name("t")).with_num_partitions(3).with_replication_factor(-1);
    let create =
        CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(9).with_validate_only(true);
    assert!(round_trip(ControllerRequest::CreateTopics(create)).contains("\"t\""));
    let by_name = DeleteTopicsRequest::default().with_topic_names(vec![name("t")]);
    let deletion = ControllerRequest::DeleteTopics(by_name, 3);
    round_trip(deletion.clone());
    let mutator = MutationQuotaClient { user: "u".to_owned(), client_id: String::new(), knows_refusal: true };
    round_trip(ControllerRequest::Limited(mutator, Box::new(deletion)));
    round_trip(ControllerRequest::AutoCreate(vec!["a".to_owned(), "é".to_owned()]));
    round_trip(ControllerRequest::ProducerIds(NodeId(3)));
    round_trip(ControllerRequest::UseKafka44);
    let broker = Broker {
        directory: Uuid::from_u128(1),
        incarnation: Uuid::from_u128(2),
        rack: Some("r".to_owned()),
        listeners: BTreeMap::from([("PLAINTEXT".to_owned(), Endpoint { host: "h".to_owned(), port: 9092 })]),
        raft: None,
    };
    round_trip(ControllerRequest::Register(NodeId(3), Box::new(broker)));
    let replica = Replica { node: NodeId(1), peer: chronik_wal_format::types::PeerId(u64::MAX) };
    let topic = Uuid::from_u128(u128::MAX);
    for removing in [None, Some(Vec::new()), Some(vec![replica])] {
        let index = chronik_wal_format::types::RaftIndex(7);
        let reached = ReassignmentReport { replicas: vec![replica], index, going: removing };
        round_trip(ControllerRequest::CompletePlacement { topic, partition: 0, reached });
    }
    round_trip(ControllerRequest::RenewReplica { topic, partition: 0, replica });
}

#[test]
fn replies_round_trip() {
    let row = CreatableTopicResult::default().with_name(name("t")).with_topic_id(Uuid::from_u128(5));
    let replies = [
        ControllerReply::CreateTopics(CreateTopicsResponse::default().with_topics(vec![row])),
        ControllerReply::AutoCreate(vec![("x".to_owned(), ResponseError::InvalidTopicException)]),
        ControllerReply::Done,
        ControllerReply::Refused(ResponseError::DuplicateBrokerRegistration, "why".to_owned()),
    ];
    for reply in replies {
        let response = ForwardReply::Done { index: RaftIndex(u64::MAX), reply };
        let decoded = decode_reply(&encode_reply(&response)).expect("the reply decodes");
        assert_eq!(format!("{decoded:?}"), format!("{response:?}"));
    }
    let status = BootstrapStatus::Fresh { peers: vec![NodeId(1)], known: Vec::new() };
    let hello = NodeBootstrapStatus { node: NodeId(1), directory: Uuid::from_u128(1), standing: status };
    for response in [ForwardReply::Hello(hello), ForwardReply::NotController { leader: Some(NodeId(-1)) }] {
        let decoded = decode_reply(&encode_reply(&response)).expect("the reply decodes");
        assert_eq!(format!("{decoded:?}"), format!("{response:?}"));
    }
}

#[test]
fn newer_and_malformed_bodies_are_rejected() {
    let newer = br#"{"version":2,"type":"something_new"}"#;
    let newer = [&(newer.len() as u32).to_le_bytes()[..], newer].concat();
    assert!(matches!(decode_request(&newer.into()), Err(ForwardError::Newer(2))));
    let encoded = encode_request(&ForwardRequest::Request {
        id: RequestId { node: NodeId(1), incarnation: 1, sequence: 1 },
        timeout_ms: 1,
        request: ControllerRequest::CreateTopics(
            CreateTopicsRequest::default()
                .with_topics(vec![CreatableTopic::default().with_name(name("topic"))]),
        ),
    });
    for length in 0..encoded.len() {
        assert!(
            decode_request(&encoded.slice(..length)).is_err(),
            "a body truncated to {length} bytes must not decode"
        );
    }
}
