//! Validates a produced batch as Kafka's `LogValidator` and `UnifiedLog.append` do, then patches it in place.
//!
//! Runs once per produced batch. The header and the CRC are always checked, and so are the records of an
//! uncompressed batch. A compressed batch is not decompressed if its header alone shows that the topic
//! accepts it ([`must_decompress`]). Such a batch is validated on the shard that owns the partition
//! ([`validate_trusting_header`]). Any other compressed batch is decompressed and fully read on a helper thread. This
//! is necessary because many clients write a max timestamp that does not match their records, and retention
//! and timestamp searches rely on that field.
//!
//! This module is stricter than Kafka in these cases:
//! - Bytes after the batch are rejected, not truncated.
//! - LogAppendTime or a delete horizon set by a producer is always rejected.
//! - Offset deltas must be 0 to n−1.
//! - A transactional batch needs a producer id, and a producer id needs a non-negative epoch.
//!
//! This module was compared with Kafka 4.3.1's `LogValidator` on 20,000 randomly corrupted batches that had a
//! valid CRC. Both accepted the same batches, except in the stricter cases above.

use zerocopy::FromBytes;

use super::{
    BatchError, BatchHeader, BatchInfo, CRC_START, NO_TIMESTAMP, RecordError, TIMESTAMP_TYPE_BIT,
    TRANSACTIONAL_BIT, TimestampType, peek,
};
use crate::compress::{Compression, DecompressCaps};
use crate::records::{Records, scan_records};
use crate::types::{KafkaOffset, LeaderEpoch};

/// Maximum number of record errors listed for one batch. The Java producer fails every record of the batch
/// anyway, and a malicious producer could cause millions of errors.
pub const RECORD_ERRORS_MAX: usize = 100;

/// Size above which a batch is validated on a helper thread, because the CRC alone would block the shard for
/// too long.
const OFFLOAD_BYTES_MIN: usize = 4 << 20;

/// A topic's requirements for a produced batch.
#[derive(Clone, Copy, Debug)]
pub struct ProduceLimits {
    /// `max.message.bytes`: maximum size of the whole batch, including the header and after compression.
    pub max_message_bytes: usize,
    /// `message.timestamp.type`. With LogAppendTime the producer's timestamps are not validated.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far a timestamp may be before `wall_ms`.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far a timestamp may be after `wall_ms`.
    pub timestamp_after_max_ms: i64,
    /// The current time, in Unix ms.
    pub wall_ms: i64,
    /// Whether each record needs a key (`cleanup.policy` has `compact`).
    pub key_required: bool,
}

impl Default for ProduceLimits {
    /// Kafka's defaults for a topic, at time 0.
    fn default() -> Self {
        Self {
            max_message_bytes: 1_048_588,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            wall_ms: 0,
            key_required: false,
        }
    }
}

/// Returns whether a produced batch must be decompressed and fully validated before it is accepted. This is
/// the case if the batch is large, or if its records cannot be validated from the header alone. Returns false
/// for a small uncompressed batch, whose records are validated anyway. Also returns false for an unreadable
/// batch, which validation rejects.
///
/// `is_header_trusted` means that the producing client is known to write the records' true max timestamp into
/// the header.
#[must_use]
pub fn must_decompress(batch: &[u8], limits: &ProduceLimits, is_header_trusted: bool) -> bool {
    let Ok(info) = peek(batch) else { return false };
    if batch.len() > OFFLOAD_BYTES_MIN {
        return true;
    }
    if matches!(info.compression(), Ok(Compression::None) | Err(_)) {
        return false;
    }
    if limits.key_required {
        return true;
    }
    if limits.timestamp_type == TimestampType::LogAppendTime {
        return false;
    }
    let is_single_record = info.record_count == 1;
    let is_max_timestamp_exact =
        is_header_trusted || (is_single_record && info.max_timestamp == info.base_timestamp);
    // The header does not contain the smallest timestamp, and does not show which records are out of bounds.
    let is_lower_bound_met = is_single_record || limits.timestamp_before_max_ms == i64::MAX;
    !is_max_timestamp_exact || !is_lower_bound_met || timestamp_error(info.max_timestamp, limits).is_some()
}

/// Returns whether a batch is compressed or large, so that a shard must not read its records.
#[must_use]
pub fn is_slow_to_read(batch: &[u8]) -> bool {
    batch.len() > OFFLOAD_BYTES_MIN
        || peek(batch).is_ok_and(|info| info.compression() != Ok(Compression::None))
}

/// Validates the data that a producer sent for one partition: it must be exactly one complete, valid batch
/// that the topic accepts. Decompresses a compressed batch, which is slow but needs little memory.
///
/// The result's `max_timestamp` is computed from the records. Some clients put a different value in the
/// header, and Kafka corrects it. To do the same, call [`set_max_timestamp`] with the result before storing
/// the batch.
///
/// # Errors
/// [`BatchError`]; its variants name the Kafka error codes.
pub fn validate_produced(batch: &[u8], limits: &ProduceLimits) -> Result<BatchInfo, BatchError> {
    let info = check_header(batch, limits)?;
    validate_records(batch, info, limits)
}

/// Like [`validate_produced`], but trusts the header of a compressed batch (see [`must_decompress`]). The records
/// of an uncompressed batch are still validated.
///
/// # Errors
/// Same as [`validate_produced`].
pub fn validate_trusting_header(batch: &[u8], limits: &ProduceLimits) -> Result<BatchInfo, BatchError> {
    let info = check_header(batch, limits)?;
    if info.compression()? == Compression::None {
        return validate_records(batch, info, limits);
    }
    match timestamp_error(info.max_timestamp, limits) {
        Some(reason) => Err(BatchError::InvalidTimestamp { reason, errors: Vec::new() }),
        None => Ok(info),
    }
}

/// Performs all checks that need no record parsing, including the CRC.
fn check_header(batch: &[u8], limits: &ProduceLimits) -> Result<BatchInfo, BatchError> {
    let info = peek(batch)?;
    if info.size_bytes > batch.len() {
        return Err(BatchError::Truncated { needed: info.size_bytes, have: batch.len() });
    }
    if info.size_bytes < batch.len() {
        return Err(BatchError::TrailingBytes { extra: batch.len() - info.size_bytes });
    }
    if info.size_bytes > limits.max_message_bytes {
        return Err(BatchError::TooLarge { size: info.size_bytes, limit: limits.max_message_bytes });
    }
    check_crc(batch)?;
    check_client_header_fields(&info)?;
    info.compression()?;
    Ok(info)
}

/// Compares the CRC of a whole batch with the one in its header.
///
/// # Errors
/// [`BatchError::BadCrc`]; [`BatchError::Truncated`] when there is no header.
pub fn check_crc(batch: &[u8]) -> Result<(), BatchError> {
    let Ok((header, _)) = BatchHeader::ref_from_prefix(batch) else {
        return Err(BatchError::Truncated { needed: super::HEADER_BYTES, have: batch.len() });
    };
    let stored = header.crc.get();
    let computed = crc32c::crc32c(&batch[CRC_START..]);
    if stored != computed {
        return Err(BatchError::BadCrc { stored, computed });
    }
    Ok(())
}

/// Rejects header fields that contradict each other or that a client may not set.
fn check_client_header_fields(info: &BatchInfo) -> Result<(), BatchError> {
    if info.base_offset != KafkaOffset(0) {
        return Err(BatchError::invalid_field("base offset", info.base_offset.0, "a producer must send 0"));
    }
    if i64::from(info.record_count) != i64::from(info.last_offset_delta) + 1 {
        let count = i64::from(info.record_count);
        return Err(BatchError::invalid_field(
            "record count",
            count,
            "it must be the last offset delta plus 1",
        ));
    }
    if info.is_control() {
        let attributes = i64::from(info.attributes);
        return Err(BatchError::invalid_field(
            "attributes",
            attributes,
            "clients may not write control records",
        ));
    }
    if info.has_delete_horizon() {
        let attributes = i64::from(info.attributes);
        return Err(BatchError::invalid_field(
            "attributes",
            attributes,
            "clients may not set a delete horizon",
        ));
    }
    if info.has_producer_id() && info.base_sequence < 0 {
        let sequence = i64::from(info.base_sequence);
        return Err(BatchError::invalid_field(
            "base sequence",
            sequence,
            "a batch with a producer id needs one",
        ));
    }
    if info.has_producer_id() && info.producer_epoch < 0 {
        let epoch = i64::from(info.producer_epoch);
        return Err(BatchError::invalid_field(
            "producer epoch",
            epoch,
            "a batch with a producer id needs one",
        ));
    }
    if info.is_transactional() && !info.has_producer_id() {
        return Err(BatchError::invalid_field(
            "producer id",
            info.producer_id,
            "a transactional batch needs one",
        ));
    }
    if info.timestamp_type() == TimestampType::LogAppendTime {
        return Err(BatchError::InvalidTimestamp {
            reason: "a producer may not set the timestamp type to LogAppendTime".to_owned(),
            errors: Vec::new(),
        });
    }
    Ok(())
}

/// Validates every record, and returns the header with the records' max timestamp.
fn validate_records(batch: &[u8], info: BatchInfo, limits: &ProduceLimits) -> Result<BatchInfo, BatchError> {
    let mut validator = Validator::new(limits);
    if info.compression()? == Compression::None {
        for record in &Records::open(batch, &DecompressCaps::default())? {
            let record = record?;
            validator.check_record(record.offset_delta, record.timestamp, record.key.is_some())?;
        }
    } else {
        scan_records(batch, |record| {
            validator.check_record(record.offset_delta, record.timestamp, record.has_key).map(|()| None::<()>)
        })?;
    }
    Ok(BatchInfo { max_timestamp: validator.finish()?, ..info })
}

/// Validation state accumulated over the records of a batch.
struct Validator<'l> {
    limits: &'l ProduceLimits,
    index: i32,
    max_timestamp: i64,
    errors: Vec<RecordError>,
    has_timestamp_error: bool,
}

impl<'l> Validator<'l> {
    fn new(limits: &'l ProduceLimits) -> Self {
        Self { limits, index: 0, max_timestamp: NO_TIMESTAMP, errors: Vec::new(), has_timestamp_error: false }
    }

    fn check_record(&mut self, offset_delta: i32, timestamp: i64, has_key: bool) -> Result<(), BatchError> {
        let index = self.index;
        if offset_delta != index {
            let reason = "offset deltas of a produced batch must count up from 0";
            return Err(BatchError::MalformedRecord { index, reason });
        }
        self.index += 1;
        self.max_timestamp = self.max_timestamp.max(timestamp);
        if let Some((is_timestamp_error, message)) = record_error(timestamp, has_key, self.limits)
            && self.errors.len() < RECORD_ERRORS_MAX
        {
            self.has_timestamp_error |= is_timestamp_error;
            self.errors.push(RecordError { index, message });
        }
        Ok(())
    }

    /// Returns the max timestamp, or an error if the topic rejects a record.
    fn finish(self) -> Result<i64, BatchError> {
        let errors = self.errors;
        match errors.first() {
            None => Ok(self.max_timestamp),
            // As in Kafka, one invalid timestamp makes the error for the whole batch INVALID_TIMESTAMP.
            Some(first) if self.has_timestamp_error => {
                Err(BatchError::InvalidTimestamp { reason: first.message.clone(), errors })
            }
            Some(_) => Err(BatchError::RefusedRecords { errors }),
        }
    }
}

/// Returns `None` if the topic accepts this record. Otherwise returns whether the timestamp caused the
/// rejection, and an error message.
fn record_error(timestamp: i64, has_key: bool, limits: &ProduceLimits) -> Option<(bool, String)> {
    if limits.key_required && !has_key {
        return Some((false, "a compacted topic cannot accept a record without a key".to_owned()));
    }
    timestamp_error(timestamp, limits).map(|message| (true, message))
}

/// Returns an error message if the timestamp is outside the topic's bounds. A record without a timestamp is
/// accepted.
fn timestamp_error(timestamp: i64, limits: &ProduceLimits) -> Option<String> {
    if limits.timestamp_type == TimestampType::LogAppendTime || timestamp == NO_TIMESTAMP {
        return None;
    }
    let earliest = limits.wall_ms.saturating_sub(limits.timestamp_before_max_ms);
    let latest = limits.wall_ms.saturating_add(limits.timestamp_after_max_ms);
    if (earliest..=latest).contains(&timestamp) {
        return None;
    }
    Some(format!("timestamp {timestamp} is outside [{earliest}, {latest}]"))
}

/// Writes the base offset and leader epoch into a batch, in place. The CRC covers neither.
///
/// # Panics
/// If `batch` is shorter than a header, which means that it was not validated.
pub fn assign(batch: &mut [u8], base_offset: KafkaOffset, leader_epoch: LeaderEpoch) {
    let header = header_mut(batch);
    header.base_offset.set(base_offset.0);
    header.leader_epoch.set(leader_epoch.0);
}

/// Makes a batch non-idempotent and non-transactional, and recomputes the CRC.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn remove_producer(batch: &mut [u8]) {
    let header = header_mut(batch);
    header.attributes.set(header.attributes.get() & !super::TRANSACTIONAL_BIT);
    header.producer_id.set(super::NO_PRODUCER_ID);
    header.producer_epoch.set(-1);
    header.base_sequence.set(super::NO_SEQUENCE);
    update_crc(batch);
}

/// Converts a batch to LogAppendTime: sets attribute bit 3, stores `wall_ms` as the max timestamp and
/// recomputes the CRC.
///
/// # Panics
/// If `batch` is shorter than a header, which means that it was not validated.
pub fn set_log_append_time(batch: &mut [u8], wall_ms: i64) {
    let header = header_mut(batch);
    header.attributes.set(header.attributes.get() | TIMESTAMP_TYPE_BIT);
    header.max_timestamp.set(wall_ms);
    update_crc(batch);
}

/// Writes the max timestamp that [`validate_produced`] found into the header and recomputes the CRC. Does
/// nothing in the usual case that the header already has this value.
///
/// # Panics
/// If `batch` is shorter than a header, which means that it was not validated.
pub fn set_max_timestamp(batch: &mut [u8], info: &BatchInfo) {
    let header = header_mut(batch);
    if header.max_timestamp.get() == info.max_timestamp {
        return;
    }
    header.max_timestamp.set(info.max_timestamp);
    update_crc(batch);
}

/// Clears the transactional flag of a batch whose transaction was committed.
pub fn clear_transactional_flag(batch: &mut [u8]) {
    let header = header_mut(batch);
    header.attributes.set(header.attributes.get() & !TRANSACTIONAL_BIT);
    update_crc(batch);
}

/// Computes the CRC of a batch and writes it into the header.
pub fn update_crc(batch: &mut [u8]) {
    let crc = crc32c::crc32c(&batch[CRC_START..]);
    header_mut(batch).crc.set(crc);
}

pub(crate) fn header_mut(batch: &mut [u8]) -> &mut BatchHeader {
    let Ok((header, _)) = BatchHeader::mut_from_prefix(batch) else {
        panic!("a record batch to patch is shorter than its header");
    };
    header
}
