//! The broker must enforce quotas even on clients that never throttle themselves. The tests assert only that
//! a transfer takes at least a minimum time, so a busy machine cannot make them fail.

use std::time::{Duration, Instant};

use chronik_net::codec::ApiKey;
use chronik_tests::broker::{Broker, Options};
use chronik_tests::records::batch;
use chronik_tests::topics::{create, str_bytes};
use chronik_tests::wire::{Connection, produce_request};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, CreateTopicsRequest, CreateTopicsResponse, TopicName,
};

const TOPIC: &str = "limited";
/// The quota, in bytes per second.
const QUOTA_BYTES_PER_S: usize = 1 << 20;
const BATCH_BYTES: usize = QUOTA_BYTES_PER_S / 50;
/// Number of batches that pass unthrottled after an idle period (one second's quota), plus a few for
/// rounding.
const BURST_BATCHES: usize = 55;
/// The client id of the test client.
const CLIENT: &str = "chronik-tests";

/// Sets a quota for `client_id`, or the default quota for all client ids if it is `None`.
pub(super) fn set_quota(connection: &mut Connection, client_id: Option<&str>, key: &'static str, value: f64) {
    let entity = EntityData::default()
        .with_entity_type(str_bytes("client-id"))
        .with_entity_name(client_id.map(str_bytes));
    let change = OpData::default().with_key(str_bytes(key)).with_value(value);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![change]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    let response: AlterClientQuotasResponse =
        connection.request(ApiKey::AlterClientQuotas, 1, &request).expect("a response");
    assert_eq!(response.entries[0].error_code, 0, "{response:?}");
}

/// Returns the minimum time that the quota allows for sending `batches` batches after an idle period. Each
/// connection may send one extra batch before it is throttled.
fn min_duration(batches: usize, connections: usize) -> Duration {
    Duration::from_secs_f64(
        ((batches - BURST_BATCHES - connections) * BATCH_BYTES) as f64 / QUOTA_BYTES_PER_S as f64,
    )
}

#[test]
fn producer_quota_applies_to_one_connection_and_to_many_together() {
    let broker = Broker::start("quotas-produce");
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 2, &[]);
    // The more specific quota takes precedence.
    set_quota(&mut connection, None, "producer_byte_rate", 1.0);
    set_quota(&mut connection, Some(CLIENT), "producer_byte_rate", QUOTA_BYTES_PER_S as f64);
    let send = |connection: &mut Connection, batches: usize| {
        for number in 0..batches {
            let partition = i32::from(number % 2 == 1);
            connection.produce(TOPIC, partition, batch(&[vec![7; BATCH_BYTES]])).expect("a response");
        }
    };
    let started_at = Instant::now();
    for (round, connections) in [(1, 1), (2, 10)] {
        std::thread::scope(|scope| {
            for _ in 0..connections {
                scope.spawn(|| send(&mut broker.connect(), 200 / connections));
            }
        });
        let elapsed = started_at.elapsed();
        assert!(
            elapsed > min_duration(round * 200, connections),
            "{connections} connections were not throttled enough: finished after {elapsed:?}"
        );
    }
}

#[test]
fn producer_with_acks_0_is_throttled_too() {
    let broker = Broker::start("quotas-silent");
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &[]);
    set_quota(&mut connection, Some(CLIENT), "producer_byte_rate", QUOTA_BYTES_PER_S as f64);
    let started_at = Instant::now();
    for _ in 0..150 {
        let header = connection.next_header(ApiKey::Produce, 9);
        let request = produce_request(TOPIC, 0, batch(&[vec![7; BATCH_BYTES]]), 0);
        connection
            .send_raw(&request.encode(&header).expect("a request").to_contiguous())
            .expect("the request can be sent");
    }
    connection.metadata_all().expect("a response");
    let elapsed = started_at.elapsed();
    assert!(elapsed > min_duration(150, 1), "three seconds' worth of quota was sent in only {elapsed:?}");
}

#[test]
fn a_batch_larger_than_the_quota_is_fetched() {
    let broker = Broker::start("quotas-fetch");
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &[]);
    connection.produce(TOPIC, 0, batch(&[vec![7; 100_000]])).expect("a response");
    set_quota(&mut connection, Some(CLIENT), "consumer_byte_rate", 1_000.0);
    let response = connection.fetch(TOPIC, 0, 0, 10_000).expect("a response");
    assert!(
        response.record_bytes() > 100_000,
        "the fetch must return the batch, although it is a hundred seconds' worth of quota"
    );
}

/// Creates a topic of twenty partitions. Returns the error code and the throttle time.
fn create_topic(broker: &Broker, name: &str, version: i16) -> (i16, i32) {
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes(name)))
        .with_num_partitions(20)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    let response: CreateTopicsResponse =
        broker.connect().request(ApiKey::CreateTopics, version, &request).expect("a response");
    (response.topics[0].error_code, response.throttle_time_ms)
}

#[test]
fn topic_creation_over_quota_is_rejected_or_throttled() {
    let broker = Broker::start("quotas-topics");
    let mut connection = broker.connect();
    create(&mut connection, TOPIC, 1, &[]);
    set_quota(&mut connection, Some(CLIENT), "controller_mutation_rate", 0.01);
    let (code, throttle_time_ms) = create_topic(&broker, "older", 5);
    assert!(
        code == 0 && throttle_time_ms > 1_000_000,
        "version 5 must succeed and be throttled, but got error code {code} and a throttle time of \
         {throttle_time_ms} ms"
    );
    let (code, throttle_time_ms) = create_topic(&broker, "newer", 6);
    assert!(
        code == 89 && throttle_time_ms > 1_000_000,
        "version 6 must be rejected and throttled, but got error code {code} and a throttle time of \
         {throttle_time_ms} ms"
    );
}

#[test]
fn connection_creation_rate_is_limited() {
    let options = Options::default().kafka("max.connection.creation.rate", "10");
    let broker = Broker::start_with("quotas-connections", options);
    let started_at = Instant::now();
    for _ in 0..40 {
        broker.connect().metadata_all().expect("a response");
    }
    let elapsed = started_at.elapsed();
    assert!(
        elapsed > Duration::from_millis(2_700),
        "forty connections at a limit of ten per second took only {elapsed:?}"
    );
}
