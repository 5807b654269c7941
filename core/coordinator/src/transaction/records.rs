//! The records of `__transaction_state`, as Kafka 4.3.1 writes them.
//!
//! ```text
//! key    i16 0, string transactional id
//! value  i16 version (1 is written, 0 and 1 are read), or null if the id has expired
//! ```
//! Sources: `TransactionLogKey.json` and `TransactionLogValue.json`.
//! `kafka-dump-log --transaction-log-decoder` can read these records. Two tagged fields are specific to
//! chronik and ignored by Kafka: the topic id and the previous producer epoch. Without the previous epoch, a
//! producer that retries InitProducerId after a coordinator change would be fenced.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use chronik_net_codec::Reader;
use uuid::Uuid;

use super::api::TopicPartition;
use super::state::{State, TransactionValue};
use crate::Name;
use crate::records::RecordError;
use crate::wire::{count_error, put_compact_string, put_string, put_uvarint, read_tags, record_reader};

const KEY_TYPE: i16 = 0;
const TAG_PREVIOUS_PRODUCER: u32 = 0;
const TAG_NEXT_PRODUCER: u32 = 1;
const TAG_CLIENT_VERSION: u32 = 2;
const TAG_TOPIC_ID: u32 = 0x4348_5201;
const TAG_LAST_EPOCH: u32 = 0x4348_5202;
/// Minimum encoded size of a topic: an empty name, an empty partition list and no tagged fields.
const TOPIC_BYTES_MIN: usize = 3;

pub(super) fn encode_key(id: &str) -> Bytes {
    let mut buffer = BytesMut::with_capacity(4 + id.len());
    buffer.put_i16(KEY_TYPE);
    put_string(&mut buffer, id);
    buffer.freeze()
}

pub(super) fn decode_key(bytes: &[u8]) -> Result<Name, RecordError> {
    let mut reader = record_reader(bytes);
    match reader.i16()? {
        KEY_TYPE => Ok(reader.string()?.into()),
        other => Err(RecordError::UnknownKey(other)),
    }
}

impl TransactionValue {
    pub(super) fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(96);
        buffer.put_i16(1);
        buffer.put_i64(self.producer_id);
        buffer.put_i16(self.epoch);
        buffer.put_i32(self.timeout_ms);
        buffer.put_i8(self.state as i8);
        match self.state {
            State::Empty => put_uvarint(&mut buffer, 0),
            _ => put_partitions(&mut buffer, &self.partitions),
        }
        buffer.put_i64(self.updated_ms);
        buffer.put_i64(self.started_ms);
        let tags = [
            (TAG_PREVIOUS_PRODUCER, self.previous_producer_id, -1, 8),
            (TAG_NEXT_PRODUCER, self.next_producer_id, -1, 8),
            (TAG_CLIENT_VERSION, i64::from(self.client_version), 0, 2),
            (TAG_LAST_EPOCH, i64::from(self.last_epoch), -1, 2),
        ];
        let present_tags = tags.into_iter().filter(|(_, value, default, _)| value != default);
        put_uvarint(&mut buffer, present_tags.clone().count() as u32);
        for (tag, value, _, bytes) in present_tags {
            put_uvarint(&mut buffer, tag);
            put_uvarint(&mut buffer, bytes);
            buffer.put_int(value, bytes as usize);
        }
        buffer.freeze()
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = record_reader(bytes);
        let version = reader.i16()?;
        if !(0..=1).contains(&version) {
            return Err(RecordError::UnknownValueVersion { key: KEY_TYPE, version });
        }
        reader.set_flexible(version >= 1);
        let producer_id = reader.i64()?;
        let epoch = reader.i16()?;
        let timeout_ms = reader.i32()?;
        let state = State::from_number(reader.i8()?).ok_or(RecordError::BadLength)?;
        let partitions = read_partitions(&mut reader)?;
        let updated_ms = reader.i64()?;
        let started_ms = reader.i64()?;
        let mut value = Self {
            producer_id,
            previous_producer_id: -1,
            next_producer_id: -1,
            epoch,
            last_epoch: -1,
            timeout_ms,
            state,
            partitions,
            updated_ms,
            started_ms,
            client_version: 0,
        };
        read_tags(&mut reader, |tag, field| {
            match tag {
                TAG_PREVIOUS_PRODUCER => value.previous_producer_id = field.i64()?,
                TAG_NEXT_PRODUCER => value.next_producer_id = field.i64()?,
                TAG_CLIENT_VERSION => value.client_version = field.i16()?,
                TAG_LAST_EPOCH => value.last_epoch = field.i16()?,
                _ => {}
            }
            Ok(())
        })?;
        Ok(value)
    }
}

fn put_partitions(buffer: &mut BytesMut, partitions: &BTreeSet<TopicPartition>) {
    let all: Vec<&TopicPartition> = partitions.iter().collect();
    let topics = || all.chunk_by(|one, other| (&one.topic, one.topic_id) == (&other.topic, other.topic_id));
    put_uvarint(buffer, topics().count() as u32 + 1);
    for topic in topics() {
        put_compact_string(buffer, &topic[0].topic);
        put_uvarint(buffer, topic.len() as u32 + 1);
        topic.iter().for_each(|partition| buffer.put_i32(partition.partition));
        put_uvarint(buffer, 1);
        put_uvarint(buffer, TAG_TOPIC_ID);
        put_uvarint(buffer, 16);
        buffer.put_slice(topic[0].topic_id.as_bytes());
    }
}

fn read_partitions(reader: &mut Reader<'_>) -> Result<BTreeSet<TopicPartition>, RecordError> {
    let mut partitions = BTreeSet::new();
    let count = reader.nullable_array_length(TOPIC_BYTES_MIN).map_err(count_error)?;
    for _ in 0..count.unwrap_or(0) {
        let topic = Name::from(reader.string()?);
        let numbers = reader.i32_array().map_err(count_error)?;
        let mut topic_id = Uuid::nil();
        read_tags(reader, |tag, field| {
            if tag == TAG_TOPIC_ID {
                topic_id = field.uuid()?;
            }
            Ok(())
        })?;
        let topic_partition = |partition| TopicPartition { topic: topic.clone(), topic_id, partition };
        partitions.extend(numbers.into_iter().map(topic_partition));
    }
    Ok(partitions)
}
