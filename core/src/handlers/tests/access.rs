//! Tests of ACL enforcement in the APIs that write, read and describe topics.

use chronik_net::codec::{
    ApiKey, ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopic,
    MetadataRequest, MetadataRequestTopic, MetadataResponse, ProducePartition, ProduceRequest,
    ProduceResponse, ProduceTopic, TopicListing, TopicRef,
};
use chronik_security::acl::Operation::{self, Create, Describe, Read, Write};
use chronik_security::acl::ResourceType::{Cluster, Topic, TransactionalId};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::messages::DescribeTopicPartitionsResponse;
use kafka_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponseTopic;

use super::rig::{Harness, body, header, versions};
use super::*;

/// Creates a broker with these topics, whose ids are 1, 2, 3 and so on. The client has no permissions yet.
fn harness_with_topics(topics: &[&str]) -> Harness {
    Harness::new(fixture_with_topics(topics), true)
}

fn fixture_with_topics(topics: &[&str]) -> MetadataFixture {
    let mut fixture = MetadataFixture::new();
    for (number, name) in (1..).zip(topics) {
        fixture.create_topic(number, name, 2);
        fixture.set_leader(number, 0, 3, 1);
    }
    fixture
}

fn topic_name_ref(name: &str) -> TopicRef {
    TopicRef::Name(text(name))
}

fn topic_id_ref(id: u128) -> TopicRef {
    TopicRef::Id(Uuid::from_u128(id))
}

fn metadata_request(topics: &[TopicRef]) -> MetadataRequest {
    let topics = topics.iter().map(|topic| match topic {
        TopicRef::Name(name) => MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(name.clone()) },
        TopicRef::Id(id) => MetadataRequestTopic { topic_id: *id, name: None },
    });
    MetadataRequest { topics: Some(topics.collect()), ..MetadataRequest::default() }
}

fn send_metadata(harness: &mut Harness, version: i16, request: &MetadataRequest) -> MetadataResponse {
    let header = header(ApiKey::Metadata, version);
    let response = harness.send(request.encode(&header));
    MetadataResponse::decode(&mut body(&header, response), version).unwrap()
}

fn batch() -> BatchBuilder {
    let mut batch = BatchBuilder::new().producer(5, 0, 0);
    batch.push(1, None, Some(b"value"));
    batch
}

fn produce_request(topics: &[TopicRef], batch: BatchBuilder) -> ProduceRequest {
    let records = batch.build().unwrap();
    let topic = |topic: &TopicRef| ProduceTopic {
        topic: topic.clone(),
        partitions: vec![ProducePartition { index: 0, records: Some(records.clone()) }],
    };
    ProduceRequest {
        transactional_id: None,
        acks: -1,
        timeout_ms: 1_000,
        topics: topics.iter().map(topic).collect(),
    }
}

/// Returns the error codes of a Produce response, or `None` if the connection is closed.
fn send_produce(harness: &mut Harness, version: i16, request: ProduceRequest) -> Option<Vec<i16>> {
    let header = header(ApiKey::Produce, version);
    let reply = Some(harness.send(request.encode(&header))?);
    let response = ProduceResponse::decode(&mut body(&header, reply), version).unwrap();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Some(partitions.map(|partition| partition.error.code()).collect())
}

fn fetch_request(topics: &[TopicRef]) -> FetchRequest {
    let partition = FetchPartition {
        partition: 0,
        current_leader_epoch: -1,
        fetch_offset: 0,
        last_fetched_epoch: -1,
        log_start_offset: -1,
        partition_max_bytes: 100,
        replica_directory_id: Uuid::nil(),
        high_watermark: i64::MAX,
    };
    let topics = topics.iter().map(|topic| FetchTopic { topic: topic.clone(), partitions: vec![partition] });
    FetchRequest { topics: topics.collect(), max_wait_ms: 500, min_bytes: 1, ..FetchRequest::default() }
}

fn send_fetch(
    harness: &mut Harness,
    version: i16,
    request: &FetchRequest,
    before_shard_reply: impl FnOnce(&mut Harness),
) -> (i32, Vec<FetchPartitionResponse>) {
    let header = header(ApiKey::Fetch, version);
    let reply = harness.send_with_hook(request.encode(&header), before_shard_reply);
    let response = FetchResponse::decode(&mut body(&header, reply), version).unwrap();
    let rows = response.topics.into_iter().flat_map(|topic| topic.partitions);
    (response.session_id, rows.collect())
}

/// Returns whether a row contains only TOPIC_AUTHORIZATION_FAILED (29).
fn has_only_authorization_error(row: &FetchPartitionResponse) -> bool {
    *row == FetchPartitionResponse::rejected(0, ErrorCode::TopicAuthorizationFailed)
}

#[test]
fn unauthorized_client_cannot_tell_whether_a_topic_exists() {
    let (mut with_topics, mut without_topics) =
        (harness_with_topics(&["t", "__consumer_offsets"]), harness_with_topics(&[]));
    let topics = [topic_name_ref("t"), topic_name_ref("__consumer_offsets")];
    for version in versions(ApiKey::Metadata) {
        let mut request = metadata_request(&topics);
        request.allow_auto_topic_creation = true;
        request.include_topic_authorized_operations = version >= 8;
        request.include_cluster_authorized_operations = (8..=10).contains(&version);
        let send = |harness: &mut Harness| {
            let named = harness.send(request.encode(&header(ApiKey::Metadata, version)));
            let all = MetadataRequest { topics: None, ..request.clone() };
            (named.unwrap(), harness.send(all.encode(&header(ApiKey::Metadata, version))).unwrap())
        };
        assert_eq!(send(&mut with_topics), send(&mut without_topics), "Metadata v{version}");
    }
    for version in versions(ApiKey::Produce).filter(|version| *version < 13) {
        for acks in [0, 1, -1] {
            let send = |harness: &mut Harness| {
                let request = ProduceRequest { acks, ..produce_request(&topics, batch()) };
                harness.send(request.encode(&header(ApiKey::Produce, version)))
            };
            let response = send(&mut with_topics);
            assert_eq!(response, send(&mut without_topics), "Produce v{version}, acks {acks}");
            assert_eq!(response.is_none(), acks == 0);
        }
    }
    for version in versions(ApiKey::Fetch).filter(|version| *version < 13) {
        let send = |harness: &mut Harness| {
            harness.send(fetch_request(&topics).encode(&header(ApiKey::Fetch, version))).unwrap()
        };
        assert_eq!(send(&mut with_topics), send(&mut without_topics), "Fetch v{version}");
    }
    assert!(
        with_topics.shard_requests.is_empty() && without_topics.shard_requests.is_empty(),
        "no request reached a shard"
    );
}

fn error(row: &TopicListing) -> (i16, Option<&str>, Uuid, usize, bool) {
    (row.error.code(), row.name.as_deref(), row.topic_id, row.partitions.len(), row.is_internal)
}

#[test]
fn metadata_shows_the_topics_that_may_be_described() {
    let mut harness = harness_with_topics(&["hidden", "__consumer_offsets", "seen"]);
    harness.allow(Read, Topic, "seen");
    let all = send_metadata(&mut harness, 12, &MetadataRequest::default());
    let (id, nil) = (Uuid::from_u128, Uuid::nil());
    assert_eq!(all.topics.iter().map(error).collect::<Vec<_>>(), [(0, Some("seen"), id(3), 2, false)]);
    assert_eq!(all.brokers.len(), 3, "everybody sees the brokers");
    let topics = [
        topic_name_ref("hidden"),
        topic_name_ref("__consumer_offsets"),
        topic_name_ref("seen"),
        topic_id_ref(1),
        topic_id_ref(3),
        topic_id_ref(9),
    ];
    let some = send_metadata(&mut harness, 12, &metadata_request(&topics));
    assert_eq!(
        some.topics.iter().map(error).collect::<Vec<_>>(),
        [
            (29, Some("hidden"), nil, 0, false),
            (29, Some("__consumer_offsets"), nil, 0, false),
            (0, Some("seen"), id(3), 2, false),
            (29, None, id(1), 0, false),
            (0, Some("seen"), id(3), 2, false),
            (100, None, id(9), 0, false),
        ]
    );
}

#[test]
fn auto_creation_needs_the_create_permission() {
    let mut harness = harness_with_topics(&[]);
    let codes = |harness: &mut Harness| {
        let response =
            send_metadata(harness, 12, &metadata_request(&[topic_name_ref("a"), topic_name_ref("b")]));
        let codes: Vec<i16> = response.topics.iter().map(|topic| topic.error.code()).collect();
        (codes, std::mem::take(&mut harness.shard_requests))
    };
    harness.allow(Create, Topic, "a");
    assert_eq!(codes(&mut harness), (vec![29, 29], vec![]), "CREATE does not imply DESCRIBE");
    harness.allow(Describe, Topic, "*");
    let (reported, requested) = codes(&mut harness);
    assert_eq!((reported, requested.len()), (vec![3, 29], 1));
    assert!(requested[0].contains(r#"AutoCreate(["a"])"#), "{requested:?}");
    harness.allow(Create, Cluster, "");
    let (reported, requested) = codes(&mut harness);
    assert_eq!(reported, [3, 3]);
    assert!(requested[0].contains(r#"AutoCreate(["a", "b"])"#), "{requested:?}");
}

#[test]
fn authorized_operations_match_the_acls() {
    let mut harness = harness_with_topics(&["t"]);
    let bits = |operations: &[Operation]| operations.iter().fold(0, |bits, operation| bits | operation.bit());
    let send = |harness: &mut Harness, version: i16| {
        let request = MetadataRequest {
            include_cluster_authorized_operations: version <= 10,
            include_topic_authorized_operations: true,
            ..metadata_request(&[topic_name_ref("t")])
        };
        let reply = send_metadata(harness, version, &request);
        (reply.cluster_operations, reply.topics[0].authorized_operations)
    };
    assert_eq!(send(&mut harness, 10), (0, i32::MIN));
    harness.allow(Write, Topic, "t");
    harness.allow(Create, Cluster, "");
    assert_eq!(
        send(&mut harness, 10),
        (0, bits(&[Write, Describe])),
        "CREATE alone does not reveal the cluster's operations"
    );
    harness.allow(Describe, Cluster, "");
    assert_eq!(send(&mut harness, 8).0, bits(&[Create, Describe]));
    assert_eq!(send(&mut harness, 11), (i32::MIN, bits(&[Write, Describe])));
    let request = DescribeClusterRequest::default()
        .with_endpoint_type(1)
        .with_include_cluster_authorized_operations(true);
    let send = |access: &Access| describe_cluster(&harness.fixture.snapshot(), &request, LISTENER, access);
    let (access, unrestricted_access) = (harness.access(), Access::default());
    assert_eq!(send(&access).cluster_authorized_operations, bits(&[Create, Describe]));
    assert_eq!(send(&unrestricted_access).cluster_authorized_operations, 8096);
    harness.revoke(Describe, Cluster, "");
    let response = describe_cluster(&harness.fixture.snapshot(), &request, LISTENER, &harness.access());
    assert_eq!((response.cluster_authorized_operations, response.brokers.len()), (0, 3));
}

#[test]
fn only_a_user_who_may_describe_the_cluster_learns_how_many_replicas_are_hidden() {
    let mut harness = harness_with_topics(&["a", "b", "c"]);
    let counts = |harness: &Harness| {
        let (snapshot, access) = (harness.fixture.snapshot(), harness.access());
        let counts = crate::handlers::cluster::current_metadata::hidden_replicas(&snapshot, &access);
        Vec::from_iter(futures_lite::future::block_on(counts))
    };
    harness.allow(Describe, Topic, "a");
    assert_eq!(counts(&harness), []);
    harness.allow(Describe, Cluster, "");
    assert_eq!(counts(&harness), [(1, 4), (2, 4), (3, 4)]);
    harness.allow(Describe, Topic, "*");
    assert_eq!(counts(&harness), []);
}

#[test]
fn describe_topic_partitions_pages_skip_hidden_topics() {
    let mut harness = harness_with_topics(&["a", "b", "c", "d"]);
    harness.allow(Describe, Topic, "a");
    harness.allow(Read, Topic, "c");
    let send = |topics: &[&str], limit| -> DescribeTopicPartitionsResponse {
        let topics = topics.iter().map(|name| TopicRequest::default().with_name(TopicName(text(name))));
        let request = DescribeTopicPartitionsRequest::default()
            .with_topics(topics.collect())
            .with_response_partition_limit(limit);
        describe_topic_partitions(&harness.fixture.snapshot(), &request, LISTENER, &harness.access()).unwrap()
    };
    let rows = |response: &DescribeTopicPartitionsResponse| -> Vec<(String, i16, i32)> {
        let row = |row: &DescribeTopicPartitionsResponseTopic| {
            let name = row.name.as_ref().unwrap().to_string();
            (name, row.error_code, row.topic_authorized_operations)
        };
        response.topics.iter().map(row).collect()
    };
    let first = send(&[], 2);
    assert_eq!(rows(&first), [("a".to_owned(), 0, Describe.bit())]);
    assert_eq!(&**first.next_cursor.unwrap().topic_name, "c", "the cursor must skip the hidden topic b");
    assert_eq!(send(&[], 4).next_cursor, None, "the cursor does not reveal d");
    let some = send(&["b", "no", "c"], 9);
    let hidden = |name: &str| (name.to_owned(), 29, i32::MIN);
    let seen = ("c".to_owned(), 0, Describe.bit() | Read.bit());
    assert_eq!(rows(&some), [hidden("b"), seen, hidden("no")]);
    assert!(some.topics[0].topic_id.is_nil() && some.topics[0].partitions.is_empty());
}

#[test]
fn produce_needs_write_on_each_topic_and_sees_acl_changes() {
    let mut harness = harness_with_topics(&["a", "b"]);
    harness.allow(Write, Topic, "a");
    for round in 0..3 {
        let by_name =
            produce_request(&[topic_name_ref("b"), topic_name_ref("a"), topic_name_ref("no")], batch());
        assert_eq!(send_produce(&mut harness, 12, by_name), Some(vec![29, 0, 29]), "round {round}");
        let by_id = produce_request(&[topic_id_ref(1), topic_id_ref(2), topic_id_ref(9)], batch());
        assert_eq!(send_produce(&mut harness, 13, by_id), Some(vec![0, 29, 100]), "round {round}");
    }
    assert_eq!(harness.shard_requests.len(), 6);
    harness.revoke(Write, Topic, "a");
    assert_eq!(
        send_produce(&mut harness, 12, produce_request(&[topic_name_ref("a")], batch())),
        Some(vec![29])
    );
    assert_eq!(send_produce(&mut harness, 13, produce_request(&[topic_id_ref(1)], batch())), Some(vec![29]));
    harness.allow(Write, Topic, "*");
    assert_eq!(
        send_produce(
            &mut harness,
            12,
            produce_request(&[topic_name_ref("a"), topic_name_ref("no")], batch())
        ),
        Some(vec![0, 3])
    );
}

#[test]
fn transactional_batch_needs_write_on_its_transactional_id() {
    let mut harness = harness_with_topics(&["a"]);
    harness.allow(Write, Topic, "a");
    let request = |id: Option<&str>, acks| ProduceRequest {
        transactional_id: id.map(text),
        acks,
        ..produce_request(&[topic_name_ref("a"), topic_name_ref("no")], batch().transactional())
    };
    for id in [None, Some("tx")] {
        assert_eq!(send_produce(&mut harness, 12, request(id, -1)), Some(vec![53, 53]), "{id:?}");
        assert_eq!(
            send_produce(&mut harness, 12, request(id, 0)),
            None,
            "transactional id {id:?}: with acks=0, the connection must be closed"
        );
    }
    assert!(harness.shard_requests.is_empty());
    harness.allow(Write, TransactionalId, "tx");
    for _ in 0..2 {
        assert_eq!(send_produce(&mut harness, 12, request(Some("tx"), -1)), Some(vec![0, 29]));
        assert_eq!(send_produce(&mut harness, 12, request(Some("other"), -1)), Some(vec![53, 53]));
        assert_eq!(send_produce(&mut harness, 12, request(None, -1)), Some(vec![53, 53]));
    }
    harness.revoke(Write, TransactionalId, "tx");
    assert_eq!(send_produce(&mut harness, 12, request(Some("tx"), -1)), Some(vec![53, 53]));
    let mut plain = produce_request(&[topic_name_ref("a")], batch());
    plain.transactional_id = Some(text("tx"));
    assert_eq!(
        send_produce(&mut harness, 12, plain),
        Some(vec![0]),
        "the transactional id is ignored without a transactional batch"
    );
}

#[test]
fn nothing_is_denied_until_acls_are_enforced() {
    let mut harness = Harness::new(fixture_with_topics(&["a"]), false);
    let topics = [topic_name_ref("a"), topic_name_ref("b")];
    for _ in 0..2 {
        let reported = send_metadata(&mut harness, 12, &metadata_request(&topics));
        assert_eq!(reported.topics.iter().map(|topic| topic.error.code()).collect::<Vec<_>>(), [0, 3]);
        let mut request = produce_request(&topics, batch().transactional());
        request.transactional_id = Some(text("tx"));
        assert_eq!(send_produce(&mut harness, 12, request), Some(vec![0, 3]));
        let (_, rows) =
            send_fetch(&mut harness, 12, &fetch_request(&topics), |harness| harness.allow(Read, Topic, "b"));
        assert_eq!(rows.iter().map(|row| row.error.code()).collect::<Vec<_>>(), [0, 3]);
    }
}

#[test]
fn revoking_read_affects_fetch_sessions_and_waiting_fetches() {
    for (version, topics) in
        [(12, [topic_name_ref("a"), topic_name_ref("b")]), (17, [topic_id_ref(1), topic_id_ref(2)])]
    {
        let mut harness = harness_with_topics(&["a", "b"]);
        harness.allow(Read, Topic, "a");
        harness.allow(Read, Topic, "b");
        let opening = FetchRequest { session_epoch: 0, ..fetch_request(&topics) };
        let (session_id, rows) = send_fetch(&mut harness, version, &opening, |_| {});
        assert!(session_id > 0 && rows.iter().all(|row| !row.records.is_empty()));
        let mut next = FetchRequest { session_id, ..fetch_request(&[]) };
        next.session_epoch = 1;
        // The permission is revoked while the fetch waits, so the records that the shard found are withheld.
        let (_, rows) = send_fetch(&mut harness, version, &next, |harness| harness.revoke(Read, Topic, "a"));
        assert_eq!(rows.iter().map(has_only_authorization_error).collect::<Vec<_>>(), [true, false]);
        assert_eq!(rows[1].high_watermark, 9);
        for epoch in 2..4 {
            next.session_epoch = epoch;
            let (_, rows) = send_fetch(&mut harness, version, &next, |_| {});
            assert_eq!(
                rows.iter().filter(|row| has_only_authorization_error(row)).count(),
                1,
                "epoch {epoch}"
            );
        }
        harness.allow(Read, Topic, "a");
        next.session_epoch = 4;
        let (_, rows) = send_fetch(&mut harness, version, &next, |_| {});
        assert!(rows.len() == 2 && rows.iter().all(|row| !row.records.is_empty()));
    }
}

#[test]
fn revoking_read_affects_the_idle_partitions_that_a_fetch_skips() {
    for first_epoch in [-1, 0] {
        let mut harness = harness_with_topics(&["a"]);
        harness.allow(Read, Topic, "a");
        let mut request = FetchRequest {
            session_epoch: first_epoch,
            max_wait_ms: 0,
            ..fetch_request(&[topic_name_ref("a")])
        };
        request.topics[0].partitions[0].fetch_offset = 9;
        let mut rejections = |harness: &mut Harness| {
            let (session_id, rows) = send_fetch(harness, 12, &request, |_| {});
            if session_id != 0 {
                request.topics.clear();
                (request.session_id, request.session_epoch) = (session_id, request.session_epoch + 1);
            }
            rows.iter().filter(|row| has_only_authorization_error(row)).count()
        };
        assert!((0..4).all(|_| rejections(&mut harness) == 0));
        assert_eq!(harness.shard_requests.len(), 1, "only the first fetch reads the partition");
        harness.revoke(Read, Topic, "a");
        assert!((0..4).all(|_| rejections(&mut harness) == 1));
        harness.allow(Read, Topic, "a");
        assert_eq!(rejections(&mut harness), 0);
    }
}

#[test]
fn client_claiming_to_be_a_replica_is_treated_as_a_consumer() {
    let mut harness = harness_with_topics(&["a", "b"]);
    harness.allow(Read, Topic, "a");
    harness.allow(Operation::ClusterAction, Cluster, "");
    for version in versions(ApiKey::Fetch) {
        let topics = if version < 13 {
            [topic_name_ref("a"), topic_name_ref("b")]
        } else {
            [topic_id_ref(1), topic_id_ref(2)]
        };
        let mut send = |replica_id| {
            let request = FetchRequest { replica_id, ..fetch_request(&topics) };
            let (_, rows) = send_fetch(&mut harness, version, &request, |_| {});
            (rows, std::mem::take(&mut harness.shard_requests))
        };
        let consumer = send(-1);
        assert!(
            !consumer.0[0].records.is_empty() && has_only_authorization_error(&consumer.0[1]),
            "v{version}"
        );
        assert_eq!(send(1), consumer, "v{version}: the shard gets the same request");
    }
}

#[test]
fn fenced_node_closes_connections_except_for_api_versions_from_the_cli() {
    let mut harness = harness_with_topics(&["known"]);
    let all = MetadataRequest { topics: None, ..MetadataRequest::default() };
    for is_fenced in [true, false] {
        harness.set_fenced(is_fenced);
        for request in [
            &metadata_request(&[]),
            &metadata_request(&[topic_name_ref("known")]),
            &metadata_request(&[topic_name_ref("new")]),
            &all,
        ] {
            assert_eq!(harness.send(request.encode(&header(ApiKey::Metadata, 12))).is_none(), is_fenced);
        }
        for (client_id, is_closed) in [("rdkafka", is_fenced), ("chronik-server", false)] {
            let mut header = header(ApiKey::ApiVersions, 0);
            header.client_id = Some(text(client_id));
            let request = chronik_net::codec::ApiVersionsRequest::default();
            assert_eq!(harness.send(request.encode(&header)).is_none(), is_closed);
        }
    }
}
