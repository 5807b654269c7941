//! Tests of clients that exceed their quotas: how long they are muted, and which throttle time they receive.
//! The quotas are so low that a pause of the test machine cannot affect the results.

use bytes::Bytes;
use chronik_net::codec::{
    ApiKey, FetchPartition, FetchRequest, FetchResponse, FetchTopic, ProducePartition, ProduceRequest,
    ProduceResponse, ProduceTopic, RequestHeader, TopicRef,
};
use chronik_security::quota::{Entity, QuotaKey};
use chronik_wal::records::BatchBuilder;

use super::rig::{Harness, body, header};
use super::*;

/// Creates a broker with one topic. The client may do everything, but has these quotas.
fn harness_with_quotas(quotas: &[(QuotaKey, f64)]) -> Harness {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "t", 1);
    fixture.set_leader(1, 0, 3, 1);
    let mut harness = Harness::new(fixture, false);
    for (key, value) in quotas {
        set_quota(&mut harness, ("user", "ANONYMOUS"), *key, Some(*value));
    }
    harness
}

fn set_quota(harness: &mut Harness, (kind, name): (&str, &str), key: QuotaKey, value: Option<f64>) {
    let entity = Entity::from_parts([(kind, Some(name))]).unwrap();
    harness
        .apply_and_publish(&Command::ChangeQuotas { entity, changes: vec![(key.name().to_owned(), value)] });
}

/// Produces a batch. Returns the throttle time in the response and the time for which the connection is
/// muted.
fn produce(harness: &mut Harness, acks: i16, client_id: &str) -> (i32, u64) {
    let mut batch = BatchBuilder::new();
    batch.push(1, None, Some(&[7; 1_000]));
    let partitions = vec![ProducePartition { index: 0, records: Some(batch.build().unwrap()) }];
    let topics = vec![ProduceTopic { topic: TopicRef::Name(text("t")), partitions }];
    let request = ProduceRequest { transactional_id: None, acks, timeout_ms: 1_000, topics };
    let header = RequestHeader { client_id: Some(text(client_id)), ..header(ApiKey::Produce, 9) };
    let response = harness.send(request.encode(&header));
    let reported_ms = match acks {
        0 => {
            assert_eq!(response, Some(Bytes::new()));
            0
        }
        _ => ProduceResponse::decode(&mut body(&header, response), 9).unwrap().throttle_time_ms,
    };
    (reported_ms, std::mem::take(&mut harness.connection.mute_ms))
}

fn fetch(harness: &mut Harness, session_id: i32, session_epoch: i32) -> FetchResponse {
    let partitions = vec![FetchPartition::from_offset(0, 0, 100)];
    let topics = vec![FetchTopic { topic: TopicRef::Name(text("t")), partitions }];
    let request =
        FetchRequest { topics, max_bytes: 1_000, session_id, session_epoch, ..FetchRequest::default() };
    let header = header(ApiKey::Fetch, 12);
    let response = harness.send(request.encode(&header));
    FetchResponse::decode(&mut body(&header, response), 12).unwrap()
}

fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

#[test]
fn producer_is_muted_immediately_and_gets_the_throttle_time() {
    let mut harness = harness_with_quotas(&[(QuotaKey::ProducerByteRate, 1.0)]);
    let (reported_ms, muted_ms) = produce(&mut harness, -1, "a");
    assert!(
        reported_ms > 1_000_000 && muted_ms == reported_ms as u64,
        "the throttle time is {reported_ms} ms, and the connection is muted for {muted_ms} ms"
    );
    let (_, acks_zero_muted_ms) = produce(&mut harness, 0, "a");
    assert!(
        acks_zero_muted_ms > muted_ms + 900_000,
        "a request with acks=0 must be charged too, but the connection is muted for only {acks_zero_muted_ms} ms"
    );
}

#[test]
fn quota_changes_apply_immediately_and_per_client_id() {
    let mut harness = harness_with_quotas(&[]);
    assert_eq!(produce(&mut harness, -1, "a"), (0, 0));
    let greedy = ("client-id", "greedy");
    set_quota(&mut harness, greedy, QuotaKey::ProducerByteRate, Some(1.0));
    assert_eq!(produce(&mut harness, -1, "a"), (0, 0));
    assert!(produce(&mut harness, -1, "greedy").1 > 0);
    set_quota(&mut harness, ("user", "ANONYMOUS"), QuotaKey::ProducerByteRate, Some(1e9));
    assert_eq!(
        produce(&mut harness, -1, "greedy"),
        (0, 0),
        "the user's quota takes precedence over the client id's"
    );
    set_quota(&mut harness, ("user", "ANONYMOUS"), QuotaKey::ProducerByteRate, None);
    assert!(produce(&mut harness, -1, "greedy").1 > 0);
    assert_eq!(produce(&mut harness, -1, "a"), (0, 0));
    set_quota(&mut harness, greedy, QuotaKey::ProducerByteRate, None);
    assert_eq!(produce(&mut harness, -1, "greedy"), (0, 0));
}

#[test]
fn throttled_fetch_is_empty_and_its_records_are_returned_later() {
    let mut harness = harness_with_quotas(&[(QuotaKey::ConsumerByteRate, 0.2)]);
    let first = fetch(&mut harness, 0, 0);
    let session = first.session_id;
    assert!(session > 0 && first.throttle_time_ms == 0);
    assert_eq!(
        first.topics[0].partitions[0].record_bytes(),
        6,
        "the first batch must be delivered although it exceeds eleven seconds' quota"
    );
    assert!(
        harness.shard_requests[0].contains("max_bytes: 2,"),
        "the fetch size is capped: {}",
        harness.shard_requests[0]
    );

    let next = fetch(&mut harness, session, 1);
    assert!(next.throttle_time_ms > 10_000 && next.topics.is_empty(), "{next:?}");
    assert_eq!(next.session_id, session, "the session continues");
    let opening = fetch(&mut harness, 0, 0);
    assert!(opening.throttle_time_ms > 10_000 && opening.topics.is_empty() && opening.session_id == 0);
    set_quota(&mut harness, ("user", "ANONYMOUS"), QuotaKey::ConsumerByteRate, None);
    assert_eq!(fetch(&mut harness, session, 2).topics[0].partitions[0].record_bytes(), 6);
}

#[test]
fn request_time_is_charged_and_the_longest_throttle_applies() {
    let mut harness = harness_with_quotas(&[(QuotaKey::RequestPercentage, 0.000_001)]);
    assert_eq!(
        fetch(&mut harness, 0, -1).throttle_time_ms,
        1_000,
        "the throttle time for the request time quota is capped at one second"
    );
    assert_eq!(produce(&mut harness, -1, "a").1, 1_000);
    set_quota(&mut harness, ("user", "ANONYMOUS"), QuotaKey::ProducerByteRate, Some(1.0));
    let (reported_ms, muted_ms) = produce(&mut harness, -1, "a");
    assert!(
        reported_ms > 1_000 && muted_ms > 1_000,
        "the throttle time is {reported_ms} ms, and the connection is muted for {muted_ms} ms"
    );
}
