//! The records of a run. Each has a unique number that determines its contents, so any record that is read
//! can be identified, and a single wrong byte is detected.

use bytes::BytesMut;
use chronik_wal::compress::{Compression, CompressionLevels, DecompressCaps};
use chronik_wal::records::{BatchBuilder, Records};
use chronik_wal_format::batch;
use chronik_wal_format::batch::{BatchError, BatchInfo};
use uuid::Uuid;

/// A topic ID and a partition index.
pub type TopicPartition = (Uuid, i32);

/// A record as it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchedRecord {
    /// Offset of the record.
    pub offset: i64,
    /// Unique number of the record.
    pub record_number: u64,
    /// Timestamp of the record.
    pub timestamp: i64,
    /// Leader epoch in which the record was appended. `None` until a client has read the record.
    pub epoch: Option<i32>,
    /// Size of the batch in bytes if this is its first record, otherwise 0.
    pub batch_bytes: u64,
}

/// A batch to be sent.
#[derive(Clone, Debug)]
pub struct SentBatch {
    /// Number of the first record. The others follow consecutively.
    pub first_record_number: u64,
    /// Number of records.
    pub count: u64,
    /// Destination partition.
    pub topic_partition: TopicPartition,
    /// Timestamp of the first record. It increases by one per record.
    pub timestamp: i64,
    /// Producer ID and first sequence number, or `None` for a non-idempotent producer. The producer epoch is
    /// always 0.
    pub producer: Option<(i64, i32)>,
    /// Compression codec.
    pub codec: Compression,
    /// Whether the topic is compacted.
    pub compacted: bool,
}

/// Number of distinct keys in a compacted partition.
const KEY_COUNT: u64 = 60;

/// The key of a record in a compacted topic.
#[must_use]
pub fn key_of(record: u64) -> u8 {
    (record % KEY_COUNT) as u8
}

/// Whether a record is a tombstone. Two out of three records for a key are, so that some keys stay deleted.
#[must_use]
pub fn is_tombstone(record: u64) -> bool {
    !(record / KEY_COUNT).is_multiple_of(3)
}

impl SentBatch {
    /// Encodes the batch.
    #[must_use]
    pub fn encode(&self) -> BytesMut {
        let mut builder = BatchBuilder::new();
        if let Some((id, sequence)) = self.producer {
            builder = builder.producer(id, 0, sequence);
        }
        builder = builder.compression(self.codec, CompressionLevels::default());
        for number in self.first_record_number..self.first_record_number + self.count {
            let timestamp = self.timestamp + (number - self.first_record_number) as i64;
            let value = value(number, self.topic_partition);
            let number_bytes = number.to_be_bytes();
            if self.compacted {
                let value = (!is_tombstone(number)).then_some(&value[..]);
                let headers = [(&b"number"[..], Some(&number_bytes[..]))];
                builder.push_with_headers(timestamp, Some(&[key_of(number)]), value, &headers);
            } else {
                builder.push(timestamp, Some(&number_bytes), Some(&value));
            }
        }
        let mut encoded = builder.build().expect("a small batch");
        if self.codec != Compression::None && self.first_record_number.is_multiple_of(3) {
            // Some clients leave the maximum timestamp unset. Lookups by timestamp must still find the
            // records.
            let info = batch::peek(&encoded).expect("a header");
            batch::set_max_timestamp(&mut encoded, &BatchInfo { max_timestamp: batch::NO_TIMESTAMP, ..info });
        }
        encoded
    }
}

/// Returns the value of the record with this number.
fn value(number: u64, topic_partition: TopicPartition) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.extend_from_slice(topic_partition.0.as_bytes());
    bytes.extend_from_slice(&topic_partition.1.to_be_bytes());
    let mut state = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let filler_bytes = 8 + state.rotate_left(17) % if number.is_multiple_of(17) { 6_000 } else { 300 };
    let start = bytes.len();
    bytes.extend_from_slice(&vec![0; filler_bytes as usize]);
    // In a debug build, an iterator or `push` would make this loop a fifth of the whole simulation.
    let mut rest = &mut bytes[start..];
    while let [byte, later @ ..] = rest {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (*byte, rest) = (state as u8, later);
    }
    bytes
}

/// Returns the offset that follows these batches.
#[must_use]
pub fn end_offset_of(chunks: &[bytes::Bytes]) -> Option<i64> {
    let batches = chunks.iter().flat_map(|chunk| batch::batches(chunk)).flatten();
    batches.last().map(|(info, _)| info.next_offset().0)
}

/// Checks that a response with an empty batch has no other batches. A consumer receives an empty batch only
/// at the end of the partition log.
///
/// # Errors
/// Fails if an empty batch comes with other batches.
pub fn check_no_empty_batch(chunks: &[bytes::Bytes]) -> Result<(), String> {
    let batches = chunks.iter().flat_map(|chunk| batch::batches(chunk)).flatten();
    let counts: Vec<_> = batches.map(|(info, _)| info.record_count).collect();
    match counts.len() > 1 && counts.contains(&0) {
        true => Err(format!("a response has an empty batch among others; record counts: {counts:?}")),
        false => Ok(()),
    }
}

/// Decodes the records of a fetch response, which must consist of whole batches in order. Only a compacted
/// topic may have gaps.
///
/// # Errors
/// Describes the first invalid batch or record.
pub fn decode_records(
    chunks: &[bytes::Bytes],
    topic_partition: TopicPartition,
    is_compacted: bool,
) -> Result<Vec<FetchedRecord>, String> {
    let mut records = Vec::new();
    let mut next = None;
    for chunk in chunks {
        for item in batch::batches(chunk) {
            let (info, bytes) =
                item.map_err(|error| format!("invalid batch in a fetch response: {error}"))?;
            if next
                .is_some_and(|next| next > info.base_offset.0 || (next < info.base_offset.0 && !is_compacted))
            {
                return Err(format!("a batch starts at {}, expected {next:?}", info.base_offset));
            }
            next = Some(info.next_offset().0);
            batch::check_crc(bytes).map_err(|error| format!("batch {}: {error}", info.base_offset))?;
            decode_batch(bytes, topic_partition, info.leader_epoch.0, &mut records)
                .map_err(|e| format!("batch {}: {e}", info.base_offset))?;
        }
    }
    Ok(records)
}

fn decode_batch(
    bytes: &[u8],
    topic_partition: TopicPartition,
    epoch: i32,
    records: &mut Vec<FetchedRecord>,
) -> Result<(), String> {
    let error_text = |error: BatchError| error.to_string();
    let mut batch_bytes = bytes.len() as u64;
    for record in &Records::open(bytes, &DecompressCaps::default()).map_err(error_text)? {
        let record = record.map_err(error_text)?;
        let mut headers = record.headers;
        let number = headers.next().map_or(record.key, |(_, number)| number);
        let number = number.and_then(|number| number.try_into().ok()).map(u64::from_be_bytes);
        let number = number.ok_or("a record without a number")?;
        let is_compacted = record.key == Some(&[key_of(number)]);
        let is_tombstone_record = is_compacted && is_tombstone(number);
        if record.value != (!is_tombstone_record).then(|| value(number, topic_partition)).as_deref() {
            return Err(format!("record {number} has a wrong value, or was sent to another partition"));
        }
        let offset = record.offset.0;
        let (timestamp, epoch) = (record.timestamp, Some(epoch));
        records.push(FetchedRecord { offset, record_number: number, timestamp, epoch, batch_bytes });
        batch_bytes = 0;
    }
    Ok(())
}
