//! The records of `__consumer_offsets`, byte for byte as Kafka 4.3.1 writes them.
//!
//! ```text
//! key    i16 type: 0 or 1 offset commit, 2 group metadata
//!        offset commit:   string group, string topic, i32 partition
//!        group metadata:  string group
//! value  i16 version; a null value is a tombstone
//!        offset commit:   version 4 (written), 0 to 4 (read); version 1 is written if the client sets an expiry
//!        group metadata:  version 3 (written), 0 to 4 (read)
//! ```
//! Sources: the schemas `OffsetCommitKey/Value.json` and `GroupMetadataKey/Value.json` of Kafka's
//! group-coordinator. `kafka-dump-log --offsets-decoder` can read these records. Decoding never panics and
//! never allocates more than the size of the input.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_net_codec::{Reader, WireError};
use thiserror::Error;
use uuid::Uuid;

use super::Name;
use super::wire::{
    count_error, put_bytes, put_compact_string, put_nullable_string, put_string, put_uvarint, read_bytes,
    read_tags, record_reader,
};

const LEGACY_OFFSET_COMMIT_KEY: i16 = 0;
const OFFSET_COMMIT_KEY: i16 = 1;
const GROUP_METADATA_KEY: i16 = 2;
const GROUP_METADATA_VALUE_VERSION: i16 = 3;
/// Minimum encoded size of a member in any version of the group metadata value: three strings, two byte
/// fields and an integer.
const MEMBER_BYTES_MIN: usize = 9;

/// An error decoding a record of a coordinator's partition.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// The record is truncated.
    #[error("the record is truncated: {wanted} bytes needed, {left} left")]
    Truncated {
        /// Size of the next field in bytes.
        wanted: usize,
        /// Number of bytes remaining.
        left: usize,
    },
    /// A length is negative, too large or extends past the end of the record.
    #[error("the record contains an invalid length")]
    BadLength,
    /// A string is not UTF-8.
    #[error("a string in the record is not UTF-8")]
    BadText,
    /// A non-nullable field is null.
    #[error("a non-nullable field of the record is null")]
    UnexpectedNull,
    /// A value in the flexible encoding does not match its schema.
    #[error("the record cannot be read: {0}")]
    Malformed(#[source] WireError),
    /// The key's type is not one that this version knows.
    #[error("record type {0} is not known: it was written by a newer version")]
    UnknownKey(i16),
    /// The value's version is not one that this version knows.
    #[error("version {version} of record type {key} is not known: it was written by a newer version")]
    UnknownValueVersion {
        /// The key's type.
        key: i16,
        /// The version of the value.
        version: i16,
    },
}

impl From<WireError> for RecordError {
    fn from(error: WireError) -> Self {
        match error {
            WireError::TooShort { needed, left } => Self::Truncated { wanted: needed as usize, left },
            WireError::NegativeLength(_) | WireError::OverlongVarint => Self::BadLength,
            WireError::NotUtf8 => Self::BadText,
            WireError::UnexpectedNull => Self::UnexpectedNull,
            other => Self::Malformed(other),
        }
    }
}

/// A record to append to the partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The record key.
    pub key: Bytes,
    /// The record value; `None` is a tombstone.
    pub value: Option<Bytes>,
    /// The record's timestamp, Unix milliseconds.
    pub timestamp_ms: i64,
}

/// A decoded record key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordKey {
    /// The offset of a group in a partition.
    Offset {
        /// The group.
        group: Name,
        /// The topic.
        topic: Name,
        /// The partition.
        partition: i32,
    },
    /// The metadata of a group.
    Group {
        /// The group.
        group: Name,
    },
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetAndMetadata {
    /// The offset at which the group resumes.
    pub offset: i64,
    /// Leader epoch of the last record consumed; −1 if the client sent none.
    pub leader_epoch: i32,
    /// Client-supplied metadata.
    pub metadata: Name,
    /// Commit time in Unix milliseconds.
    pub commit_timestamp_ms: i64,
    /// Expiry time, if the client specified one (OffsetCommit versions 2 to 4).
    pub expire_timestamp_ms: Option<i64>,
    /// The topic's id; nil when the request carried none.
    pub topic_id: Uuid,
}

/// The persisted part of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupValue {
    /// Protocol type, `consumer` for consumers; empty for none.
    pub protocol_type: Name,
    /// The generation.
    pub generation: i32,
    /// The chosen protocol.
    pub protocol: Option<Name>,
    /// Member id of the leader.
    pub leader: Option<Name>,
    /// Time of the last state change in Unix milliseconds; −1 if unknown.
    pub state_timestamp_ms: i64,
    /// The members.
    pub members: Vec<MemberValue>,
}

/// The persisted part of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberValue {
    /// Member id.
    pub member_id: Name,
    /// Instance id of a static member.
    pub group_instance_id: Option<Name>,
    /// The client's id.
    pub client_id: Name,
    /// The client's address.
    pub client_host: Name,
    /// Rebalance timeout; −1 in records of version 0.
    pub rebalance_timeout_ms: i32,
    /// Session timeout.
    pub session_timeout_ms: i32,
    /// The member's metadata for the chosen protocol.
    pub subscription: Bytes,
    /// The member's assignment.
    pub assignment: Bytes,
}

impl RecordKey {
    /// Returns the group that the record belongs to.
    #[must_use]
    pub fn group(&self) -> &Name {
        match self {
            Self::Offset { group, .. } | Self::Group { group } => group,
        }
    }

    /// Decodes a record key.
    ///
    /// # Errors
    /// If the key is corrupt or has a type that this version does not know.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = record_reader(bytes);
        match reader.i16()? {
            LEGACY_OFFSET_COMMIT_KEY | OFFSET_COMMIT_KEY => Ok(Self::Offset {
                group: reader.string()?.into(),
                topic: reader.string()?.into(),
                partition: reader.i32()?,
            }),
            GROUP_METADATA_KEY => Ok(Self::Group { group: reader.string()?.into() }),
            other => Err(RecordError::UnknownKey(other)),
        }
    }

    /// Encodes the key.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        match self {
            Self::Offset { group, topic, partition } => {
                buffer.put_i16(OFFSET_COMMIT_KEY);
                put_string(&mut buffer, group);
                put_string(&mut buffer, topic);
                buffer.put_i32(*partition);
            }
            Self::Group { group } => {
                buffer.put_i16(GROUP_METADATA_KEY);
                put_string(&mut buffer, group);
            }
        }
        buffer.freeze()
    }
}

impl OffsetAndMetadata {
    /// Decodes the value of an offset commit record.
    ///
    /// # Errors
    /// If the value is corrupt or has a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = record_reader(bytes);
        let version = reader.i16()?;
        if !(0..=4).contains(&version) {
            return Err(RecordError::UnknownValueVersion { key: OFFSET_COMMIT_KEY, version });
        }
        reader.set_flexible(version >= 4);
        let offset = reader.i64()?;
        let leader_epoch = if version >= 3 { reader.i32()? } else { -1 };
        let metadata = reader.string()?.into();
        let commit_timestamp_ms = reader.i64()?;
        let expire = if version == 1 { reader.i64()? } else { -1 };
        // Version 1 has no topic id field, so the id is appended after Kafka's fields, where other readers
        // ignore it.
        let mut topic_id = if version == 1 { reader.uuid().unwrap_or_default() } else { Uuid::nil() };
        read_tags(&mut reader, |tag, field| {
            if tag == 0 {
                topic_id = field.uuid()?;
            }
            Ok(())
        })?;
        let expire_timestamp_ms = (expire != -1).then_some(expire);
        Ok(Self { offset, leader_epoch, metadata, commit_timestamp_ms, expire_timestamp_ms, topic_id })
    }

    /// Encodes the value.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::with_capacity(48 + self.metadata.len());
        if let Some(expire_timestamp_ms) = self.expire_timestamp_ms {
            // Only version 1 has an expiry field. As in Kafka, the leader epoch is dropped in this case.
            buffer.put_i16(1);
            buffer.put_i64(self.offset);
            put_string(&mut buffer, &self.metadata);
            buffer.put_i64(self.commit_timestamp_ms);
            buffer.put_i64(expire_timestamp_ms);
            if !self.topic_id.is_nil() {
                buffer.put_slice(self.topic_id.as_bytes());
            }
            return buffer.freeze();
        }
        buffer.put_i16(4);
        buffer.put_i64(self.offset);
        buffer.put_i32(self.leader_epoch);
        put_compact_string(&mut buffer, &self.metadata);
        buffer.put_i64(self.commit_timestamp_ms);
        if self.topic_id.is_nil() {
            put_uvarint(&mut buffer, 0);
        } else {
            put_uvarint(&mut buffer, 1);
            put_uvarint(&mut buffer, 0);
            put_uvarint(&mut buffer, 16);
            buffer.put_slice(self.topic_id.as_bytes());
        }
        buffer.freeze()
    }
}

impl GroupValue {
    /// Decodes the value of a group metadata record.
    ///
    /// # Errors
    /// If the value is corrupt or has a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = record_reader(bytes);
        let version = reader.i16()?;
        if !(0..=4).contains(&version) {
            return Err(RecordError::UnknownValueVersion { key: GROUP_METADATA_KEY, version });
        }
        reader.set_flexible(version >= 4);
        let protocol_type = reader.string()?.into();
        let generation = reader.i32()?;
        let protocol = reader.nullable_string()?.map(Name::from);
        let leader = reader.nullable_string()?.map(Name::from);
        let state_timestamp_ms = if version >= 2 { reader.i64()? } else { -1 };
        let count = reader.array_length(MEMBER_BYTES_MIN).map_err(count_error)?;
        let mut members = Vec::with_capacity(count);
        for _ in 0..count {
            members.push(MemberValue::decode(&mut reader, version)?);
        }
        read_tags(&mut reader, |_, _| Ok(()))?;
        Ok(Self { protocol_type, generation, protocol, leader, state_timestamp_ms, members })
    }

    /// Encodes the value.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut buffer = BytesMut::new();
        buffer.put_i16(GROUP_METADATA_VALUE_VERSION);
        put_string(&mut buffer, &self.protocol_type);
        buffer.put_i32(self.generation);
        put_nullable_string(&mut buffer, self.protocol.as_deref());
        put_nullable_string(&mut buffer, self.leader.as_deref());
        buffer.put_i64(self.state_timestamp_ms);
        buffer.put_i32(i32::try_from(self.members.len()).expect("a group's size is a 32-bit setting"));
        for member in &self.members {
            put_string(&mut buffer, &member.member_id);
            put_nullable_string(&mut buffer, member.group_instance_id.as_deref());
            put_string(&mut buffer, &member.client_id);
            put_string(&mut buffer, &member.client_host);
            buffer.put_i32(member.rebalance_timeout_ms);
            buffer.put_i32(member.session_timeout_ms);
            put_bytes(&mut buffer, &member.subscription);
            put_bytes(&mut buffer, &member.assignment);
        }
        buffer.freeze()
    }
}

impl MemberValue {
    fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Self, RecordError> {
        let member_id = reader.string()?.into();
        let group_instance_id = if version >= 3 { reader.nullable_string()?.map(Name::from) } else { None };
        let client_id = reader.string()?.into();
        let client_host = reader.string()?.into();
        let rebalance_timeout_ms = if version >= 1 { reader.i32()? } else { -1 };
        let session_timeout_ms = reader.i32()?;
        let subscription = read_bytes(reader)?;
        let assignment = read_bytes(reader)?;
        read_tags(reader, |_, _| Ok(()))?;
        Ok(Self {
            member_id,
            group_instance_id,
            client_id,
            client_host,
            rebalance_timeout_ms,
            session_timeout_ms,
            subscription,
            assignment,
        })
    }
}

#[cfg(test)]
mod tests;
