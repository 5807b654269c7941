//! Test helpers that build requests and batches, and inspect replies.

use bytes::{Bytes, BytesMut};
use chronik_net_codec::StrBytes;
use chronik_net_codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net_codec::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use chronik_net_codec::messages::{CreateTopicsRequest, IncrementalAlterConfigsRequest, TopicName};
use chronik_wal::batch;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{BatchBuilder, Records};
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId};

use super::{TOPIC, WALL_MS};
use crate::controller::ControllerRequest;
use crate::message::*;

/// CreateTopics for one topic of one partition.
pub(crate) fn simple_create_topic_request(name: &str) -> Request {
    create_topic_request(name, 1, &[])
}

pub(crate) fn create_topic_request(name: &str, partitions: i32, configs: &[(&str, &str)]) -> Request {
    create_topic_request_with_replicas(name, partitions, 1, configs)
}

pub(crate) fn create_topic_request_with_replicas(
    name: &str,
    partitions: i32,
    replicas: i16,
    configs: &[(&str, &str)],
) -> Request {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    let config = |(key, value): &(&str, &str)| {
        CreatableTopicConfig::default().with_name(text(key)).with_value(Some(text(value)))
    };
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.iter().map(config).collect());
    let request = CreateTopicsRequest::default().with_timeout_ms(5_000).with_topics(vec![topic]);
    Request::Controller { request: Box::new(ControllerRequest::CreateTopics(request)), timeout_ms: 10_000 }
}

/// A produce request of these batches.
pub(crate) fn produce_slice(batches: Vec<(RaftGroupId, BytesMut)>, acks: Acks) -> ProduceSlice {
    let items = batches.into_iter().map(|(group, records)| ProduceItem {
        group,
        records,
        header: HeaderTrust::Claimed,
        transaction: None,
    });
    ProduceSlice { acks, timeout_ms: 5_000, items: items.collect() }
}

/// A batch of records with these values.
pub(crate) fn batch_of_values(values: &[&[u8]], timestamp: i64) -> BytesMut {
    let mut builder = BatchBuilder::new();
    for value in values {
        builder.push(timestamp, None, Some(value));
    }
    builder.build().expect("a batch")
}

/// A batch of `count` records of an idempotent producer.
pub(crate) fn idempotent_batch(producer: i64, epoch: i16, sequence: i32, count: usize) -> BytesMut {
    let mut builder = BatchBuilder::new().producer(producer, epoch, sequence);
    for _ in 0..count {
        builder.push(WALL_MS, None, Some(b"value"));
    }
    builder.build().expect("a batch")
}

/// A Produce request with one record of a transaction, in epoch 0.
pub(crate) fn transactional_produce_request(group: RaftGroupId, producer: i64, sequence: i32) -> Request {
    let mut builder = BatchBuilder::new().producer(producer, 0, sequence).transactional();
    builder.push(WALL_MS, None, Some(b"value"));
    let mut slice = produce_slice(vec![(group, builder.build().expect("a batch"))], Acks::All);
    let transaction = ProduceTransaction { id: "writer".into(), adds: true, knows_abortable: true };
    slice.items[0].transaction = Some(transaction.into());
    Request::Produce(slice)
}

pub(crate) fn fetch_item(group: RaftGroupId, offset: i64) -> FetchItem {
    FetchItem {
        group,
        offset: KafkaOffset(offset),
        max_bytes: 1 << 20,
        current_epoch: LeaderEpoch::UNKNOWN,
        last_fetched_epoch: LeaderEpoch::UNKNOWN,
    }
}

/// A fetch that waits for at least one byte.
pub(crate) fn fetch_slice_of(items: &[(RaftGroupId, i64)], max_wait_ms: u32) -> FetchSlice {
    FetchSlice {
        min_bytes: 1,
        max_bytes: 8 << 20,
        max_wait_ms,
        isolation: Isolation::ReadUncommitted,
        items: items.iter().map(|(group, offset)| fetch_item(*group, *offset)).collect(),
        elsewhere: None,
    }
}

/// The offsets of the records in these chunks.
pub(crate) fn offsets_in(chunks: &[Bytes]) -> Vec<i64> {
    let mut offsets = Vec::new();
    for (_, batch) in chunks.iter().flat_map(|chunk| batch::batches(chunk)).map(|batch| batch.expect("sound"))
    {
        let records = Records::open(batch, &DecompressCaps::default()).expect("records");
        offsets.extend(records.into_iter().map(|record| record.expect("a record").offset.0));
    }
    offsets
}

/// A batch of one short record.
pub(crate) fn small_batch() -> BytesMut {
    batch_of_values(&[b"value"], WALL_MS)
}

/// A batch of one record with a value of this size.
pub(crate) fn batch_of_size(bytes: usize) -> BytesMut {
    batch_of_values(&[&vec![7; bytes]], WALL_MS)
}

/// The request that sets a config of the topic.
pub(crate) fn set_config_request(name: &'static str, value: &'static str) -> ControllerRequest {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str(name))
        .with_value(Some(StrBytes::from_static_str(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(StrBytes::from_static_str(TOPIC))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    ControllerRequest::IncrementalAlterConfigs(request)
}
