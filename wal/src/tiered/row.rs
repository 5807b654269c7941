//! A row of an object list: one object, or a *run* of consecutive objects. Pure.
//!
//! A row of a run has the totals of all its objects, but the key of only the newest. That object's footer
//! lists the others. Retention deletes the newest object last, so the footer exists as long as it is needed.

use bytes::{Buf, BufMut};

use super::key::ObjectKey;
use super::wire::{FormatError, get_list, get_offset, get_size, require};
use crate::types::KafkaOffset;

/// One object or one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The first offset of the oldest object.
    pub from: KafkaOffset,
    /// The key of the newest object.
    pub key: ObjectKey,
    /// Bytes of batches in the newest object, which is also the position of its footer.
    pub body_bytes: u32,
    /// Size of the newest object's footer.
    pub footer_bytes: u32,
    /// Bytes of batches in all objects that the partition has listed, up to the end of this row.
    pub total_bytes: u64,
    /// The highest record timestamp, or −1 if no record has one.
    pub max_timestamp: i64,
    /// The time from which `retention.ms` counts: the highest timestamp, or else the time of the upload.
    pub retention_timestamp: i64,
    /// Number of times that rows were merged into this one; 0 for one object.
    pub level: u8,
}

impl Row {
    /// Returns the offset after the last batch.
    #[must_use]
    pub fn next(&self) -> KafkaOffset {
        self.key.next
    }

    /// Returns the size of the newest object.
    #[must_use]
    pub fn object_bytes(&self) -> u64 {
        u64::from(self.body_bytes) + u64::from(self.footer_bytes)
    }

    /// Returns the row that contains `offset`.
    #[must_use]
    pub fn containing(rows: &[Self], offset: KafkaOffset) -> Option<Self> {
        rows.get(rows.partition_point(|row| row.next() <= offset)).filter(|row| row.from <= offset).copied()
    }

    /// Returns one run of this row and the rows before it.
    pub(super) fn with_earlier(self, earlier: &[Self]) -> Self {
        let level = earlier.iter().map(|row| row.level.saturating_add(1)).fold(self.level, u8::max);
        earlier.iter().rfold(Self { level, ..self }, Self::merged_with)
    }

    /// Returns this row extended by the row before it.
    pub(super) fn merged_with(self, earlier: &Self) -> Self {
        Self {
            from: earlier.from,
            max_timestamp: self.max_timestamp.max(earlier.max_timestamp),
            retention_timestamp: self.retention_timestamp.max(earlier.retention_timestamp),
            ..self
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_i64_le(self.from.0);
        self.key.encode(out);
        out.put_u32_le(self.body_bytes);
        out.put_u32_le(self.footer_bytes);
        out.put_u64_le(self.total_bytes);
        out.put_i64_le(self.max_timestamp);
        out.put_i64_le(self.retention_timestamp);
        out.put_u8(self.level);
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> Result<Self, FormatError> {
        let row = Self {
            from: get_offset(bytes)?,
            key: ObjectKey::decode(bytes)?,
            body_bytes: bytes.try_get_u32_le()?,
            footer_bytes: bytes.try_get_u32_le()?,
            total_bytes: get_size(bytes)?,
            max_timestamp: bytes.try_get_i64_le()?,
            retention_timestamp: bytes.try_get_i64_le()?,
            level: bytes.try_get_u8()?,
        };
        let is_valid = if row.level == 0 { row.from == row.key.from } else { row.from < row.key.from };
        require(is_valid, "first offset of a row").map(|()| row)
    }

    /// Decodes rows, which must be consecutive and end at `end`.
    pub(super) fn decode_all(bytes: &mut &[u8], end: KafkaOffset) -> Result<Vec<Self>, FormatError> {
        let rows = get_list(bytes, Self::decode)?;
        let following = rows.iter().skip(1).map(|row| row.from).chain([end]);
        require(rows.iter().zip(following).all(|(row, from)| row.next() == from), "order of rows")?;
        Ok(rows)
    }
}
