//! Header-level access to Kafka record batches, format v2 (magic 2). Pure; used on every shard and owned by
//! none.
//!
//! A batch is a 61-byte header followed by its records, which may be compressed (KIP-98). All integers are
//! big-endian:
//!
//! ```text
//!  0 base offset i64 ┐ patched by the leader: neither the        21 attributes i16        43 producer id i64
//!  8 length i32      │ CRC nor its range covers these            23 last offset delta i32  51 producer epoch i16
//! 12 leader epoch i32│ (length: bytes after this field)          27 base timestamp i64     53 base sequence i32
//! 16 magic i8 = 2    ┘                                           35 max timestamp i64      57 record count i32
//! 17 CRC-32C u32 of everything from byte 21 to the end           61 records
//! ```
//!
//! Attributes: bits 0 to 2 compression, 3 timestamp type, 4 transactional, 5 control, 6 delete horizon.
//!
//! Invariants: every length is checked against the available bytes before use, and no allocation is sized by
//! a length field. [`peek`] reads any batch, and [`validate_produced`] validates a batch from a client.
//! [`assign`] and [`set_log_append_time`] are the only changes that a leader makes to a client's bytes.

pub mod empty;
mod error;
pub mod mirrored;
mod produce;
#[cfg(test)]
pub(crate) mod tests;

use zerocopy::byteorder::big_endian::{I16, I32, I64, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::compress::Compression;
use crate::types::{KafkaOffset, LeaderEpoch};
pub use error::{BatchError, RecordError};
pub use produce::{
    ProduceLimits, RECORD_ERRORS_MAX, assign, check_crc, is_slow_to_read, must_decompress, remove_producer,
    set_log_append_time, set_max_timestamp, validate_produced, validate_trusting_header,
};
pub use produce::{clear_transactional_flag, update_crc};

/// Bytes of a batch header; the records begin here.
pub const HEADER_BYTES: usize = 61;
/// Number of leading bytes that the length field does not count: the base offset and the length field itself.
pub const LENGTH_PREFIX_BYTES: usize = 12;
/// The only supported batch format (Kafka 4.0 dropped the older ones).
pub const MAGIC: i8 = 2;
/// First byte that the batch's CRC covers.
pub const CRC_START: usize = 21;
/// Value of a timestamp that was not given.
pub const NO_TIMESTAMP: i64 = -1;
/// Value of the producer id of a batch without one.
pub const NO_PRODUCER_ID: i64 = -1;
/// Value of the base sequence of a batch without a producer id.
pub const NO_SEQUENCE: i32 = -1;

const MAGIC_POSITION: usize = 16;
pub(crate) const COMPRESSION_MASK: i16 = 0x07;
pub(crate) const TIMESTAMP_TYPE_BIT: i16 = 1 << 3;
pub(crate) const TRANSACTIONAL_BIT: i16 = 1 << 4;
pub(crate) const CONTROL_BIT: i16 = 1 << 5;
pub(crate) const DELETE_HORIZON_BIT: i16 = 1 << 6;

/// The in-memory layout of a batch header; see the module documentation.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct BatchHeader {
    /// Offset of the first record.
    pub base_offset: I64,
    /// Bytes after this field.
    pub length: I32,
    /// Leader epoch that the batch was appended in.
    pub leader_epoch: I32,
    /// Format version, 2.
    pub magic: i8,
    /// CRC-32C from `attributes` to the end.
    pub crc: U32,
    /// Flags and codec.
    pub attributes: I16,
    /// Offset of the last record minus the base offset.
    pub last_offset_delta: I32,
    /// Timestamp to which the records' deltas are relative, in ms.
    pub base_timestamp: I64,
    /// Largest record timestamp, in ms. With LogAppendTime, the timestamp of every record.
    pub max_timestamp: I64,
    /// Id of the idempotent producer, or −1 for none.
    pub producer_id: I64,
    /// The producer epoch.
    pub producer_epoch: I16,
    /// Sequence number of the first record.
    pub base_sequence: I32,
    /// Records in the batch.
    pub record_count: I32,
}

const _: () = assert!(size_of::<BatchHeader>() == HEADER_BYTES);
const _: () = assert!(align_of::<BatchHeader>() == 1);
const _: () = assert!(std::mem::offset_of!(BatchHeader, magic) == MAGIC_POSITION);
const _: () = assert!(std::mem::offset_of!(BatchHeader, attributes) == CRC_START);

/// The source of a batch's timestamps (`message.timestamp.type`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TimestampType {
    /// The producer's clock.
    #[default]
    CreateTime,
    /// The broker's clock at append time. The header's max timestamp applies to every record.
    LogAppendTime,
}

/// The fields of a batch header, copied out as native integers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchInfo {
    /// Offset of the first record.
    pub base_offset: KafkaOffset,
    /// Offset of the last record minus the base offset. Never negative.
    pub last_offset_delta: i32,
    /// Total size of the batch in bytes, including the 12 that the length field does not count. At least 61.
    pub size_bytes: usize,
    /// Leader epoch in which the batch was appended.
    pub leader_epoch: LeaderEpoch,
    /// Stored CRC-32C.
    pub crc: u32,
    /// Flags and codec, raw.
    pub attributes: i16,
    /// Timestamp to which the records' deltas are relative, in ms.
    pub base_timestamp: i64,
    /// Largest record timestamp in ms, or −1 for none.
    pub max_timestamp: i64,
    /// Id of the idempotent producer, or −1 for none.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i16,
    /// Sequence number of the first record, −1 for none.
    pub base_sequence: i32,
    /// Records in the batch. Less than `last_offset_delta + 1` once it has been compacted.
    pub record_count: i32,
}

impl BatchInfo {
    /// Returns the compression codec of the records.
    ///
    /// # Errors
    /// [`BatchError::UnknownCompression`] for the codes 5 to 7, which no Kafka release has assigned.
    pub fn compression(&self) -> Result<Compression, BatchError> {
        let codec = self.compression_code();
        // `ok_or` would build and drop the error for every batch.
        let Some(compression) = Compression::from_code(codec) else {
            return Err(BatchError::UnknownCompression { codec });
        };
        Ok(compression)
    }

    /// Returns the codec's numeric code (0 to 7), whether or not it is a known codec.
    #[must_use]
    pub fn compression_code(&self) -> u8 {
        (self.attributes & COMPRESSION_MASK) as u8
    }

    /// Returns the timestamp type.
    #[must_use]
    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & TIMESTAMP_TYPE_BIT != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    /// Whether the batch belongs to a transaction.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL_BIT != 0
    }

    /// Whether this is a control batch, whose records are markers that the broker wrote. Consumers do not see
    /// them.
    #[must_use]
    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL_BIT != 0
    }

    /// Whether the base timestamp holds the delete horizon: the time after which compaction may drop the
    /// batch's tombstones (KIP-534).
    #[must_use]
    pub fn has_delete_horizon(&self) -> bool {
        self.attributes & DELETE_HORIZON_BIT != 0
    }

    /// Whether an idempotent producer wrote the batch. Kafka treats every negative id as no id.
    #[must_use]
    pub fn has_producer_id(&self) -> bool {
        self.producer_id > NO_PRODUCER_ID
    }

    /// Offset of the last record.
    #[must_use]
    pub fn last_offset(&self) -> KafkaOffset {
        self.base_offset.plus(i64::from(self.last_offset_delta))
    }

    /// The offset after the last record.
    #[must_use]
    pub fn next_offset(&self) -> KafkaOffset {
        self.base_offset.plus(i64::from(self.last_offset_delta) + 1)
    }

    /// Returns the sequence number of the last record, wrapping from 2^31−1 to 0, or −1 if there is no base
    /// sequence.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence < 0 {
            return NO_SEQUENCE;
        }
        increment_sequence(self.base_sequence, self.last_offset_delta)
    }
}

/// Returns `sequence + delta`, wrapping from 2^31−1 to 0. Neither argument may be negative.
#[must_use]
pub fn increment_sequence(sequence: i32, delta: i32) -> i32 {
    debug_assert!(sequence >= 0 && delta >= 0);
    let sum = i64::from(sequence) + i64::from(delta);
    (sum & i64::from(i32::MAX)) as i32
}

/// Reads a batch's header. Needs only the header bytes and performs only sanity checks: the length covers at
/// least a header, the magic is 2, no delta or count is negative, and the offsets do not overflow.
///
/// # Errors
/// [`BatchError::Truncated`] for fewer than 61 bytes; `BadLength`, `BadMagic` or `InvalidField` if a check
/// fails.
pub fn peek(bytes: &[u8]) -> Result<BatchInfo, BatchError> {
    let size_bytes = declared_size(bytes)?;
    let Ok((header, _)) = BatchHeader::ref_from_prefix(bytes) else {
        return Err(BatchError::Truncated { needed: HEADER_BYTES, have: bytes.len() });
    };
    let info = BatchInfo {
        base_offset: KafkaOffset(header.base_offset.get()),
        last_offset_delta: header.last_offset_delta.get(),
        size_bytes,
        leader_epoch: LeaderEpoch(header.leader_epoch.get()),
        crc: header.crc.get(),
        attributes: header.attributes.get(),
        base_timestamp: header.base_timestamp.get(),
        max_timestamp: header.max_timestamp.get(),
        producer_id: header.producer_id.get(),
        producer_epoch: header.producer_epoch.get(),
        base_sequence: header.base_sequence.get(),
        record_count: header.record_count.get(),
    };
    check_header_fields(&info)?;
    Ok(info)
}

/// Checks the conditions that keep the methods of [`BatchInfo`] from overflowing.
fn check_header_fields(info: &BatchInfo) -> Result<(), BatchError> {
    if info.last_offset_delta < 0 {
        let value = i64::from(info.last_offset_delta);
        return Err(BatchError::invalid_field("last offset delta", value, "it may not be negative"));
    }
    if info.record_count < 0 {
        let value = i64::from(info.record_count);
        return Err(BatchError::invalid_field("record count", value, "it may not be negative"));
    }
    let base_offset = info.base_offset.0;
    if base_offset.checked_add(i64::from(info.last_offset_delta) + 1).is_none() {
        return Err(BatchError::invalid_field("base offset", base_offset, "its last offset would overflow"));
    }
    Ok(())
}

/// Returns the total size of the first batch in `bytes`, according to its length field. Also checks the magic
/// byte if `bytes` includes it.
fn declared_size(bytes: &[u8]) -> Result<usize, BatchError> {
    let Some(field) = bytes.get(8..LENGTH_PREFIX_BYTES) else {
        return Err(BatchError::Truncated { needed: HEADER_BYTES, have: bytes.len() });
    };
    let length = i32::from_be_bytes([field[0], field[1], field[2], field[3]]);
    if let Some(&magic) = bytes.get(MAGIC_POSITION)
        && magic as i8 != MAGIC
    {
        return Err(BatchError::BadMagic { magic: magic as i8 });
    }
    match usize::try_from(length) {
        Ok(length) if length >= HEADER_BYTES - LENGTH_PREFIX_BYTES => Ok(length + LENGTH_PREFIX_BYTES),
        _ => Err(BatchError::BadLength { length }),
    }
}

/// Splits `bytes` into the first batch and the remainder.
///
/// # Errors
/// [`BatchError::Truncated`] if the first batch is incomplete; `BadLength` or `BadMagic` if `bytes` does not
/// start with a batch.
pub fn split_first(bytes: &[u8]) -> Result<(&[u8], &[u8]), BatchError> {
    let size = declared_size(bytes)?;
    if size > bytes.len() {
        return Err(BatchError::Truncated { needed: size, have: bytes.len() });
    }
    Ok(bytes.split_at(size))
}

/// Returns an iterator over the complete batches in `bytes`.
#[must_use]
pub fn batches(bytes: &[u8]) -> Batches<'_> {
    Batches { rest: bytes }
}

/// The iterator returned by [`batches`]. Ends without an error at a truncated final batch. At invalid data it
/// yields one error and then ends.
#[derive(Clone, Debug)]
pub struct Batches<'a> {
    rest: &'a [u8],
}

impl<'a> Batches<'a> {
    /// Returns the bytes not yet yielded. After iteration, these are empty or the truncated final batch.
    #[must_use]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Batches<'a> {
    type Item = Result<(BatchInfo, &'a [u8]), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        let (batch, rest) = match split_first(self.rest) {
            Ok(parts) => parts,
            Err(BatchError::Truncated { .. }) => return None,
            Err(error) => {
                self.rest = &[];
                return Some(Err(error));
            }
        };
        match peek(batch) {
            Ok(info) => {
                self.rest = rest;
                Some(Ok((info, batch)))
            }
            Err(error) => {
                self.rest = &[];
                Some(Err(error))
            }
        }
    }
}

#[doc(hidden)]
pub use crate::former::batch::*;
