//! TxnOffsetCommit from version 6, which identifies topics by id (KIP-1319).
//!
//! The structs of `kafka_protocol` have no field for that id. In these versions, a topic's `name` holds the id
//! as text, in the request and in the response; [`topic_id`] reads it.

use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::header::RequestHeader;
use super::offsets_by_id::{PARTITION_BYTES_MIN, TOPIC_BYTES_MIN, decode_commit_partition};
use super::wire::{FrameReader, WireError};
use super::writer::{EncodeError, ResponseFrame};

/// First version that identifies topics by id.
pub const BY_ID_FROM: i16 = 6;

/// Returns the id in a topic's `name`, or `None` if the version identifies topics by name.
#[must_use]
pub fn topic_id(version: i16, name: &str) -> Option<Uuid> {
    (version >= BY_ID_FROM).then(|| Uuid::try_parse(name).unwrap_or_default())
}

pub(super) fn decode(frame: &mut FrameReader) -> Result<TxnOffsetCommitRequest, WireError> {
    let (transactional_id, group_id) = (frame.string()?, frame.string()?);
    let (producer_id, producer_epoch, generation) =
        frame.read(|reader| Ok((reader.i64()?, reader.i16()?, reader.i32()?)))?;
    let (member_id, group_instance_id) = (frame.string()?, frame.nullable_string()?);
    let topics = frame.array(TOPIC_BYTES_MIN, |frame| {
        let name = StrBytes::from_string(frame.read(|reader| reader.uuid())?.to_string());
        let partitions = frame.array(PARTITION_BYTES_MIN, |frame| {
            let row = decode_commit_partition(frame)?;
            Ok(TxnOffsetCommitRequestPartition::default()
                .with_partition_index(row.partition_index)
                .with_committed_offset(row.committed_offset)
                .with_committed_leader_epoch(row.committed_leader_epoch)
                .with_committed_metadata(row.committed_metadata))
        })?;
        frame.end_struct()?;
        Ok(TxnOffsetCommitRequestTopic::default().with_name(name.into()).with_partitions(partitions))
    })?;
    frame.end_struct()?;
    Ok(TxnOffsetCommitRequest::default()
        .with_transactional_id(transactional_id.into())
        .with_group_id(group_id.into())
        .with_producer_id(producer_id.into())
        .with_producer_epoch(producer_epoch)
        .with_generation_id(generation)
        .with_member_id(member_id)
        .with_group_instance_id(group_instance_id)
        .with_topics(topics))
}

pub(super) fn encode(
    header: &RequestHeader,
    response: &TxnOffsetCommitResponse,
) -> Result<ResponseFrame, EncodeError> {
    let mut writer = header.response_writer(128);
    writer.i32(response.throttle_time_ms);
    writer.length(response.topics.len());
    for topic in &response.topics {
        writer.uuid(topic_id(header.api_version, &topic.name).unwrap_or_default());
        writer.length(topic.partitions.len());
        for partition in &topic.partitions {
            writer.i32(partition.partition_index);
            writer.i16(partition.error_code);
            writer.end_struct();
        }
        writer.end_struct();
    }
    writer.end_struct();
    writer.finish()
}
