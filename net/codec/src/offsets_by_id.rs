//! OffsetCommit and OffsetFetch requests from version 10, which identify topics by id (KIP-848).
//! `kafka_protocol` cannot decode these requests, but it does handle their responses.
//!
//! The layout is that of version 9, with the topic id in place of the name.

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};

use super::wire::{FrameReader, WireError};

/// First version of both APIs that identifies topics by id.
pub(super) const BY_ID_FROM: i16 = 10;

/// Minimum encoded size of a topic: an id, an empty array and no tagged fields.
pub(super) const TOPIC_BYTES_MIN: usize = 18;

/// Minimum encoded size of a committed partition: index, offset, epoch, a null and no tagged fields.
pub(super) const PARTITION_BYTES_MIN: usize = 18;

/// Reads the body of an OffsetCommit.
pub(super) fn decode_commit(frame: &mut FrameReader) -> Result<OffsetCommitRequest, WireError> {
    let group_id = GroupId(frame.string()?);
    let generation = frame.read(|reader| reader.i32())?;
    let member_id = frame.string()?;
    let group_instance_id = frame.nullable_string()?;
    let topics = frame.array(TOPIC_BYTES_MIN, |frame| {
        let topic_id = frame.read(|reader| reader.uuid())?;
        let partitions = frame.array(PARTITION_BYTES_MIN, decode_commit_partition)?;
        frame.end_struct()?;
        Ok(OffsetCommitRequestTopic::default().with_topic_id(topic_id).with_partitions(partitions))
    })?;
    frame.end_struct()?;
    Ok(OffsetCommitRequest::default()
        .with_group_id(group_id)
        .with_generation_id_or_member_epoch(generation)
        .with_member_id(member_id)
        .with_group_instance_id(group_instance_id)
        .with_topics(topics))
}

pub(super) fn decode_commit_partition(
    frame: &mut FrameReader,
) -> Result<OffsetCommitRequestPartition, WireError> {
    let (index, offset, epoch) = frame.read(|reader| Ok((reader.i32()?, reader.i64()?, reader.i32()?)))?;
    let metadata = frame.nullable_string()?;
    frame.end_struct()?;
    Ok(OffsetCommitRequestPartition::default()
        .with_partition_index(index)
        .with_committed_offset(offset)
        .with_committed_leader_epoch(epoch)
        .with_committed_metadata(metadata))
}

/// Reads the body of an OffsetFetch.
pub(super) fn decode_fetch(frame: &mut FrameReader) -> Result<OffsetFetchRequest, WireError> {
    // Minimum size: two empty strings, an epoch, a null and no tagged fields.
    let groups = frame.array(8, decode_fetch_group)?;
    let require_stable = frame.read(|reader| reader.bool())?;
    frame.end_struct()?;
    Ok(OffsetFetchRequest::default().with_groups(groups).with_require_stable(require_stable))
}

fn decode_fetch_group(frame: &mut FrameReader) -> Result<OffsetFetchRequestGroup, WireError> {
    let group_id = GroupId(frame.string()?);
    let member_id = frame.nullable_string()?;
    let member_epoch = frame.read(|reader| reader.i32())?;
    let topics = frame.nullable_array(TOPIC_BYTES_MIN, |frame| {
        frame.read(|reader| {
            let topic_id = reader.uuid()?;
            let indexes = reader.i32_array()?;
            reader.end_struct()?;
            Ok(OffsetFetchRequestTopics::default().with_topic_id(topic_id).with_partition_indexes(indexes))
        })
    })?;
    frame.end_struct()?;
    Ok(OffsetFetchRequestGroup::default()
        .with_group_id(group_id)
        .with_member_id(member_id)
        .with_member_epoch(member_epoch)
        .with_topics(topics))
}

#[cfg(test)]
mod tests {
    use super::super::{ApiKey, Uuid, check_request};
    use super::*;
    use bytes::{Buf, BufMut, BytesMut};
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::protocol::{Encodable, StrBytes};

    const ID: Uuid = Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);

    /// Encodes a version 9 body, and replaces the name of its only topic, `topic`, with the id.
    fn encode_with_topic_id(request: &impl Encodable) -> BytesMut {
        let mut v9_body = BytesMut::new();
        request.encode(&mut v9_body, 9).unwrap();
        let position = v9_body.windows(6).position(|bytes| bytes == b"\x06topic").unwrap();
        let mut body = v9_body.split_to(position);
        v9_body.advance(6);
        body.put_slice(ID.as_bytes());
        body.put_slice(&v9_body);
        body
    }

    fn text(text: &'static str) -> StrBytes {
        StrBytes::from_static_str(text)
    }

    #[test]
    fn offset_commit_v10_is_v9_with_topic_ids() {
        let partition = |index| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_offset(1 << 40)
                .with_committed_leader_epoch(7)
                .with_committed_metadata((index > 0).then(|| text("note")))
        };
        let topic = OffsetCommitRequestTopic::default().with_partitions(vec![partition(0), partition(1)]);
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text("group")))
            .with_generation_id_or_member_epoch(3)
            .with_member_id(text("member"))
            .with_group_instance_id(Some(text("instance")));
        let v9_request = request.clone().with_topics(vec![topic.clone().with_name(TopicName(text("topic")))]);
        let body = encode_with_topic_id(&v9_request);
        assert_eq!(check_request(ApiKey::OffsetCommit, 10, &body), Ok(body.len()));
        let decoded = decode_commit(&mut FrameReader::new(body, true));
        assert_eq!(decoded, Ok(request.with_topics(vec![topic.with_topic_id(ID)])));
    }

    #[test]
    fn offset_fetch_v10_is_v9_with_topic_ids() {
        let topic = OffsetFetchRequestTopics::default().with_partition_indexes(vec![0, 5]);
        let group = |topics| {
            OffsetFetchRequestGroup::default()
                .with_group_id(GroupId(text("group")))
                .with_member_id(Some(text("member")))
                .with_member_epoch(4)
                .with_topics(topics)
        };
        let request = |topic| {
            OffsetFetchRequest::default()
                .with_groups(vec![group(Some(vec![topic])), group(None)])
                .with_require_stable(true)
        };
        let body = encode_with_topic_id(&request(topic.clone().with_name(TopicName(text("topic")))));
        assert_eq!(check_request(ApiKey::OffsetFetch, 10, &body), Ok(body.len()));
        let decoded = decode_fetch(&mut FrameReader::new(body, true));
        assert_eq!(decoded, Ok(request(topic.with_topic_id(ID))));
    }
}
