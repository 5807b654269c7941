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

use super::rig::{Rig, body, header, versions};
use super::*;

/// Creates a broker with these topics, whose ids are 1, 2, 3 and so on. The client has no permissions yet.
fn rig(topics: &[&str]) -> Rig {
    Rig::new(world(topics), true)
}

fn world(topics: &[&str]) -> World {
    let mut world = World::new();
    for (number, name) in (1..).zip(topics) {
        world.topic(number, name, 2);
        world.lead(number, 0, 3, 1);
    }
    world
}

fn named(name: &str) -> TopicRef {
    TopicRef::Name(text(name))
}

fn with_id(id: u128) -> TopicRef {
    TopicRef::Id(Uuid::from_u128(id))
}

fn metadata_of(topics: &[TopicRef]) -> MetadataRequest {
    let topics = topics.iter().map(|topic| match topic {
        TopicRef::Name(name) => MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(name.clone()) },
        TopicRef::Id(id) => MetadataRequestTopic { topic_id: *id, name: None },
    });
    MetadataRequest { topics: Some(topics.collect()), ..MetadataRequest::default() }
}

fn send_metadata(rig: &mut Rig, version: i16, request: &MetadataRequest) -> MetadataResponse {
    let header = header(ApiKey::Metadata, version);
    let response = rig.send(request.encode(&header));
    MetadataResponse::decode(&mut body(&header, response), version).unwrap()
}

fn batch() -> BatchBuilder {
    let mut batch = BatchBuilder::new().producer(5, 0, 0);
    batch.push(1, None, Some(b"value"));
    batch
}

fn produce(topics: &[TopicRef], batch: BatchBuilder) -> ProduceRequest {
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
fn send_produce(rig: &mut Rig, version: i16, request: ProduceRequest) -> Option<Vec<i16>> {
    let header = header(ApiKey::Produce, version);
    let reply = Some(rig.send(request.encode(&header))?);
    let response = ProduceResponse::decode(&mut body(&header, reply), version).unwrap();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    Some(partitions.map(|partition| partition.error.code()).collect())
}

fn fetch(topics: &[TopicRef]) -> FetchRequest {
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
    rig: &mut Rig,
    version: i16,
    request: &FetchRequest,
    meanwhile: impl FnOnce(&mut Rig),
) -> (i32, Vec<FetchPartitionResponse>) {
    let header = header(ApiKey::Fetch, version);
    let reply = rig.send_while(request.encode(&header), meanwhile);
    let response = FetchResponse::decode(&mut body(&header, reply), version).unwrap();
    let rows = response.topics.into_iter().flat_map(|topic| topic.partitions);
    (response.session_id, rows.collect())
}

/// Returns whether a row contains only TOPIC_AUTHORIZATION_FAILED (29).
fn is_bare_denial(row: &FetchPartitionResponse) -> bool {
    *row == FetchPartitionResponse::rejected(0, ErrorCode::TopicAuthorizationFailed)
}

#[test]
fn unauthorized_client_cannot_tell_whether_a_topic_exists() {
    let (mut with, mut without) = (rig(&["t", "__consumer_offsets"]), rig(&[]));
    let topics = [named("t"), named("__consumer_offsets")];
    for version in versions(ApiKey::Metadata) {
        let mut request = metadata_of(&topics);
        request.allow_auto_topic_creation = true;
        request.include_topic_authorized_operations = version >= 8;
        request.include_cluster_authorized_operations = (8..=10).contains(&version);
        let send = |rig: &mut Rig| {
            let named = rig.send(request.encode(&header(ApiKey::Metadata, version)));
            let all = MetadataRequest { topics: None, ..request.clone() };
            (named.unwrap(), rig.send(all.encode(&header(ApiKey::Metadata, version))).unwrap())
        };
        assert_eq!(send(&mut with), send(&mut without), "Metadata v{version}");
    }
    for version in versions(ApiKey::Produce).filter(|version| *version < 13) {
        for acks in [0, 1, -1] {
            let send = |rig: &mut Rig| {
                let request = ProduceRequest { acks, ..produce(&topics, batch()) };
                rig.send(request.encode(&header(ApiKey::Produce, version)))
            };
            let response = send(&mut with);
            assert_eq!(response, send(&mut without), "Produce v{version}, acks {acks}");
            assert_eq!(response.is_none(), acks == 0);
        }
    }
    for version in versions(ApiKey::Fetch).filter(|version| *version < 13) {
        let send = |rig: &mut Rig| rig.send(fetch(&topics).encode(&header(ApiKey::Fetch, version))).unwrap();
        assert_eq!(send(&mut with), send(&mut without), "Fetch v{version}");
    }
    assert!(with.requests.is_empty() && without.requests.is_empty(), "no request reached a shard");
}

fn error(row: &TopicListing) -> (i16, Option<&str>, Uuid, usize, bool) {
    (row.error.code(), row.name.as_deref(), row.topic_id, row.partitions.len(), row.is_internal)
}

#[test]
fn metadata_shows_the_topics_that_may_be_described() {
    let mut rig = rig(&["hidden", "__consumer_offsets", "seen"]);
    rig.allow(Read, Topic, "seen");
    let all = send_metadata(&mut rig, 12, &MetadataRequest::default());
    let (id, nil) = (Uuid::from_u128, Uuid::nil());
    assert_eq!(all.topics.iter().map(error).collect::<Vec<_>>(), [(0, Some("seen"), id(3), 2, false)]);
    assert_eq!(all.brokers.len(), 3, "everybody sees the brokers");
    let topics =
        [named("hidden"), named("__consumer_offsets"), named("seen"), with_id(1), with_id(3), with_id(9)];
    let some = send_metadata(&mut rig, 12, &metadata_of(&topics));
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
    let mut rig = rig(&[]);
    let codes = |rig: &mut Rig| {
        let response = send_metadata(rig, 12, &metadata_of(&[named("a"), named("b")]));
        let codes: Vec<i16> = response.topics.iter().map(|topic| topic.error.code()).collect();
        (codes, std::mem::take(&mut rig.requests))
    };
    rig.allow(Create, Topic, "a");
    assert_eq!(codes(&mut rig), (vec![29, 29], vec![]), "CREATE does not imply DESCRIBE");
    rig.allow(Describe, Topic, "*");
    let (reported, requested) = codes(&mut rig);
    assert_eq!((reported, requested.len()), (vec![3, 29], 1));
    assert!(requested[0].contains(r#"AutoCreate(["a"])"#), "{requested:?}");
    rig.allow(Create, Cluster, "");
    let (reported, requested) = codes(&mut rig);
    assert_eq!(reported, [3, 3]);
    assert!(requested[0].contains(r#"AutoCreate(["a", "b"])"#), "{requested:?}");
}

#[test]
fn authorized_operations_match_the_acls() {
    let mut rig = rig(&["t"]);
    let bits = |operations: &[Operation]| operations.iter().fold(0, |bits, operation| bits | operation.bit());
    let send = |rig: &mut Rig, version: i16| {
        let request = MetadataRequest {
            include_cluster_authorized_operations: version <= 10,
            include_topic_authorized_operations: true,
            ..metadata_of(&[named("t")])
        };
        let reply = send_metadata(rig, version, &request);
        (reply.cluster_operations, reply.topics[0].authorized_operations)
    };
    assert_eq!(send(&mut rig, 10), (0, i32::MIN));
    rig.allow(Write, Topic, "t");
    rig.allow(Create, Cluster, "");
    assert_eq!(
        send(&mut rig, 10),
        (0, bits(&[Write, Describe])),
        "CREATE alone does not reveal the cluster's operations"
    );
    rig.allow(Describe, Cluster, "");
    assert_eq!(send(&mut rig, 8).0, bits(&[Create, Describe]));
    assert_eq!(send(&mut rig, 11), (i32::MIN, bits(&[Write, Describe])));
    let request = DescribeClusterRequest::default()
        .with_endpoint_type(1)
        .with_include_cluster_authorized_operations(true);
    let send = |access: &Access| describe_cluster(&rig.world.snapshot(), &request, LISTENER, access);
    let (access, everything) = (rig.access(), Access::default());
    assert_eq!(send(&access).cluster_authorized_operations, bits(&[Create, Describe]));
    assert_eq!(send(&everything).cluster_authorized_operations, 8096);
    rig.revoke(Describe, Cluster, "");
    let response = describe_cluster(&rig.world.snapshot(), &request, LISTENER, &rig.access());
    assert_eq!((response.cluster_authorized_operations, response.brokers.len()), (0, 3));
}

#[test]
fn describe_topic_partitions_pages_skip_hidden_topics() {
    let mut rig = rig(&["a", "b", "c", "d"]);
    rig.allow(Describe, Topic, "a");
    rig.allow(Read, Topic, "c");
    let send = |topics: &[&str], limit| -> DescribeTopicPartitionsResponse {
        let topics = topics.iter().map(|name| TopicRequest::default().with_name(TopicName(text(name))));
        let request = DescribeTopicPartitionsRequest::default()
            .with_topics(topics.collect())
            .with_response_partition_limit(limit);
        describe_topic_partitions(&rig.world.snapshot(), &request, LISTENER, &rig.access()).unwrap()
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
    let mut rig = rig(&["a", "b"]);
    rig.allow(Write, Topic, "a");
    for round in 0..3 {
        let by_name = produce(&[named("b"), named("a"), named("no")], batch());
        assert_eq!(send_produce(&mut rig, 12, by_name), Some(vec![29, 0, 29]), "round {round}");
        let by_id = produce(&[with_id(1), with_id(2), with_id(9)], batch());
        assert_eq!(send_produce(&mut rig, 13, by_id), Some(vec![0, 29, 100]), "round {round}");
    }
    assert_eq!(rig.requests.len(), 6);
    rig.revoke(Write, Topic, "a");
    assert_eq!(send_produce(&mut rig, 12, produce(&[named("a")], batch())), Some(vec![29]));
    assert_eq!(send_produce(&mut rig, 13, produce(&[with_id(1)], batch())), Some(vec![29]));
    rig.allow(Write, Topic, "*");
    assert_eq!(send_produce(&mut rig, 12, produce(&[named("a"), named("no")], batch())), Some(vec![0, 3]));
}

#[test]
fn transactional_batch_needs_write_on_its_transactional_id() {
    let mut rig = rig(&["a"]);
    rig.allow(Write, Topic, "a");
    let request = |id: Option<&str>, acks| ProduceRequest {
        transactional_id: id.map(text),
        acks,
        ..produce(&[named("a"), named("no")], batch().transactional())
    };
    for id in [None, Some("tx")] {
        assert_eq!(send_produce(&mut rig, 12, request(id, -1)), Some(vec![53, 53]), "{id:?}");
        assert_eq!(
            send_produce(&mut rig, 12, request(id, 0)),
            None,
            "transactional id {id:?}: with acks=0, the connection must be closed"
        );
    }
    assert!(rig.requests.is_empty());
    rig.allow(Write, TransactionalId, "tx");
    for _ in 0..2 {
        assert_eq!(send_produce(&mut rig, 12, request(Some("tx"), -1)), Some(vec![0, 29]));
        assert_eq!(send_produce(&mut rig, 12, request(Some("other"), -1)), Some(vec![53, 53]));
        assert_eq!(send_produce(&mut rig, 12, request(None, -1)), Some(vec![53, 53]));
    }
    rig.revoke(Write, TransactionalId, "tx");
    assert_eq!(send_produce(&mut rig, 12, request(Some("tx"), -1)), Some(vec![53, 53]));
    let mut plain = produce(&[named("a")], batch());
    plain.transactional_id = Some(text("tx"));
    assert_eq!(
        send_produce(&mut rig, 12, plain),
        Some(vec![0]),
        "the transactional id is ignored without a transactional batch"
    );
}

#[test]
fn nothing_is_denied_until_acls_are_enforced() {
    let mut rig = Rig::new(world(&["a"]), false);
    let topics = [named("a"), named("b")];
    for _ in 0..2 {
        let reported = send_metadata(&mut rig, 12, &metadata_of(&topics));
        assert_eq!(reported.topics.iter().map(|topic| topic.error.code()).collect::<Vec<_>>(), [0, 3]);
        let mut request = produce(&topics, batch().transactional());
        request.transactional_id = Some(text("tx"));
        assert_eq!(send_produce(&mut rig, 12, request), Some(vec![0, 3]));
        let (_, rows) = send_fetch(&mut rig, 12, &fetch(&topics), |rig| rig.allow(Read, Topic, "b"));
        assert_eq!(rows.iter().map(|row| row.error.code()).collect::<Vec<_>>(), [0, 3]);
    }
}

#[test]
fn revoking_read_affects_fetch_sessions_and_waiting_fetches() {
    for (version, topics) in [(12, [named("a"), named("b")]), (17, [with_id(1), with_id(2)])] {
        let mut rig = rig(&["a", "b"]);
        rig.allow(Read, Topic, "a");
        rig.allow(Read, Topic, "b");
        let opening = FetchRequest { session_epoch: 0, ..fetch(&topics) };
        let (session_id, rows) = send_fetch(&mut rig, version, &opening, |_| {});
        assert!(session_id > 0 && rows.iter().all(|row| !row.records.is_empty()));
        let mut next = FetchRequest { session_id, ..fetch(&[]) };
        next.session_epoch = 1;
        // The permission is revoked while the fetch waits, so the records that the shard found are withheld.
        let (_, rows) = send_fetch(&mut rig, version, &next, |rig| rig.revoke(Read, Topic, "a"));
        assert_eq!(rows.iter().map(is_bare_denial).collect::<Vec<_>>(), [true, false]);
        assert_eq!(rows[1].high_watermark, 9);
        for epoch in 2..4 {
            next.session_epoch = epoch;
            let (_, rows) = send_fetch(&mut rig, version, &next, |_| {});
            assert_eq!(rows.iter().filter(|row| is_bare_denial(row)).count(), 1, "epoch {epoch}");
        }
        rig.allow(Read, Topic, "a");
        next.session_epoch = 4;
        let (_, rows) = send_fetch(&mut rig, version, &next, |_| {});
        assert!(rows.len() == 2 && rows.iter().all(|row| !row.records.is_empty()));
    }
}

#[test]
fn revoking_read_affects_the_idle_partitions_that_a_fetch_skips() {
    for first_epoch in [-1, 0] {
        let mut rig = rig(&["a"]);
        rig.allow(Read, Topic, "a");
        let mut request = FetchRequest { session_epoch: first_epoch, max_wait_ms: 0, ..fetch(&[named("a")]) };
        request.topics[0].partitions[0].fetch_offset = 9;
        let mut rejections = |rig: &mut Rig| {
            let (session_id, rows) = send_fetch(rig, 12, &request, |_| {});
            if session_id != 0 {
                request.topics.clear();
                (request.session_id, request.session_epoch) = (session_id, request.session_epoch + 1);
            }
            rows.iter().filter(|row| is_bare_denial(row)).count()
        };
        assert!((0..4).all(|_| rejections(&mut rig) == 0));
        assert_eq!(rig.requests.len(), 1, "only the first fetch reads the partition");
        rig.revoke(Read, Topic, "a");
        assert!((0..4).all(|_| rejections(&mut rig) == 1));
        rig.allow(Read, Topic, "a");
        assert_eq!(rejections(&mut rig), 0);
    }
}

#[test]
fn client_claiming_to_be_a_replica_is_treated_as_a_consumer() {
    let mut rig = rig(&["a", "b"]);
    rig.allow(Read, Topic, "a");
    rig.allow(Operation::ClusterAction, Cluster, "");
    for version in versions(ApiKey::Fetch) {
        let topics = if version < 13 { [named("a"), named("b")] } else { [with_id(1), with_id(2)] };
        let mut send = |replica_id| {
            let request = FetchRequest { replica_id, ..fetch(&topics) };
            let (_, rows) = send_fetch(&mut rig, version, &request, |_| {});
            (rows, std::mem::take(&mut rig.requests))
        };
        let consumer = send(-1);
        assert!(!consumer.0[0].records.is_empty() && is_bare_denial(&consumer.0[1]), "v{version}");
        assert_eq!(send(1), consumer, "v{version}: the shard gets the same request");
    }
}

#[test]
fn a_withdrawn_node_closes_connections_except_for_the_handshake_of_its_own_commands() {
    let mut rig = rig(&["known"]);
    let all = MetadataRequest { topics: None, ..MetadataRequest::default() };
    for is_withdrawn in [true, false] {
        rig.set_withdrawn(is_withdrawn);
        for request in
            [&metadata_of(&[]), &metadata_of(&[named("known")]), &metadata_of(&[named("new")]), &all]
        {
            assert_eq!(rig.send(request.encode(&header(ApiKey::Metadata, 12))).is_none(), is_withdrawn);
        }
        for (client_id, is_closed) in [("rdkafka", is_withdrawn), ("chronik-server", false)] {
            let mut header = header(ApiKey::ApiVersions, 0);
            header.client_id = Some(text(client_id));
            let request = chronik_net::codec::ApiVersionsRequest::default();
            assert_eq!(rig.send(request.encode(&header)).is_none(), is_closed);
        }
    }
}
