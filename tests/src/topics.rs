//! Creates, alters and deletes topics with the test client.

use std::time::{Duration, Instant};

use chronik_net::codec::{ApiKey, ErrorCode};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_records_response::DeleteRecordsResponse;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    CreateTopicsRequest, CreateTopicsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use crate::wire::Connection;

/// Maximum time a broker may take to find the active controller after startup.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Kafka's config resource type for topics.
const TOPIC_RESOURCE: i8 = 2;
/// Kafka's config resource type for groups.
pub const GROUP_RESOURCE: i8 = 32;

/// Request timeout for creating or deleting a topic.
const CREATE_TIMEOUT_MS: i32 = 60_000;

/// Sends CreateTopics and returns the error code, 0 on success. Retries on NOT_CONTROLLER, as every client
/// does.
pub fn try_create(connection: &mut Connection, name: &str, partitions: i32, configs: &[(&str, &str)]) -> i16 {
    try_create_with_timeout(connection, name, partitions, 1, configs, CREATE_TIMEOUT_MS)
}

/// Like `try_create`, with replication factor `replicas` (−1 for the broker's default).
pub fn try_create_replicated(
    connection: &mut Connection,
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> i16 {
    try_create_with_timeout(connection, name, partitions, replicas, configs, CREATE_TIMEOUT_MS)
}

/// Like `try_create_replicated`, with a request timeout of `timeout_ms`.
pub fn try_create_with_timeout(
    connection: &mut Connection,
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
    timeout_ms: i32,
) -> i16 {
    let config = |(name, value): &(&str, &str)| {
        CreatableTopicConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes(name)))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.iter().map(config).collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
    let deadline = Instant::now() + CONTROLLER_TIMEOUT;
    loop {
        let response: CreateTopicsResponse =
            connection.request(ApiKey::CreateTopics, 5, &request).expect("a response");
        let code = response.topics[0].error_code;
        if code != ErrorCode::NotController.code() || Instant::now() > deadline {
            return code;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Creates a topic and waits until its partitions have leaders.
pub fn create(connection: &mut Connection, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    assert_eq!(try_create(connection, name, partitions, configs), 0, "topic {name} can be created");
    connection.ensure_topic(name);
}

/// Creates a topic with the broker's default replication factor and waits until its partitions have leaders.
pub fn create_replicated(connection: &mut Connection, name: &str, partitions: i32, configs: &[(&str, &str)]) {
    let code = try_create_replicated(connection, name, partitions, -1, configs);
    assert_eq!(code, 0, "topic {name} can be created");
    connection.ensure_topic(name);
}

/// Deletes a topic.
pub fn delete(connection: &mut Connection, name: &str) {
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![str_bytes(name).into()])
        .with_timeout_ms(CREATE_TIMEOUT_MS);
    let response: DeleteTopicsResponse =
        connection.request(ApiKey::DeleteTopics, 5, &request).expect("a response");
    assert_eq!(response.responses[0].error_code, 0, "topic {name} can be deleted");
}

/// Converts `value` to a Kafka protocol string.
#[must_use]
pub fn str_bytes(value: &str) -> StrBytes {
    StrBytes::from(value.to_string())
}

/// Sets configs of a topic.
pub fn alter(connection: &mut Connection, topic: &str, configs: &[(&str, &str)]) {
    alter_resource(connection, TOPIC_RESOURCE, topic, configs);
}

/// Tries to set configs of a topic, and returns the error code.
pub fn try_alter(connection: &mut Connection, topic: &str, configs: &[(&str, &str)]) -> i16 {
    let request = alter_request(TOPIC_RESOURCE, topic, configs);
    let response: IncrementalAlterConfigsResponse =
        connection.request(ApiKey::IncrementalAlterConfigs, 1, &request).expect("a response");
    response.responses[0].error_code
}

/// Sets configs of a group.
pub fn alter_group(connection: &mut Connection, group: &str, configs: &[(&str, &str)]) {
    alter_resource(connection, GROUP_RESOURCE, group, configs);
}

/// Returns the request that sets configs of one resource.
#[must_use]
pub fn alter_request(kind: i8, name: &str, configs: &[(&str, &str)]) -> IncrementalAlterConfigsRequest {
    let config = |(name, value): &(&str, &str)| {
        AlterableConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)))
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(str_bytes(name))
        .with_configs(configs.iter().map(config).collect());
    IncrementalAlterConfigsRequest::default().with_resources(vec![resource])
}

/// Sets configs of a resource of this type.
pub fn alter_resource(connection: &mut Connection, kind: i8, name: &str, configs: &[(&str, &str)]) {
    let request = alter_request(kind, name, configs);
    let response: IncrementalAlterConfigsResponse =
        connection.request(ApiKey::IncrementalAlterConfigs, 1, &request).expect("a response");
    assert_eq!(response.responses[0].error_code, 0, "{:?}", response.responses[0]);
}

/// Deletes the records of a topic's partition 0 below an offset.
pub fn delete_records(connection: &mut Connection, topic: &str, before: i64) {
    assert_eq!(try_delete_records(connection, topic, before), (0, before));
}

/// Sends DeleteRecords for a topic's partition 0. Returns the error code and the new log start offset.
pub fn try_delete_records(connection: &mut Connection, topic: &str, before: i64) -> (i16, i64) {
    let partition = DeleteRecordsPartition::default().with_offset(before);
    let topic =
        DeleteRecordsTopic::default().with_name(str_bytes(topic).into()).with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(20_000);
    let response: DeleteRecordsResponse =
        connection.request(ApiKey::DeleteRecords, 2, &request).expect("a response");
    let partition = &response.topics[0].partitions[0];
    (partition.error_code, partition.low_watermark)
}
