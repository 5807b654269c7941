//! Record batches for the native client. `chronik_wal` builds a batch in place in one buffer, computes its
//! checksum last, and reads batches without copying. This module adds two things that a client needs. It
//! tracks which outstanding message each record belongs to, and it reports errors for formats that the client
//! cannot read.

use anyhow::{Result, anyhow, bail};
use bytes::Bytes;
use chronik_wal::batch::{BatchError, batches};
use chronik_wal::compress::{Compression, DecompressCaps};
use chronik_wal::records::{BatchBuilder, Records};

use super::producer_id::ProducerId;
use crate::message::Message;

/// Maximum size of a record apart from its key and value: lengths, deltas and counts.
const RECORD_OVERHEAD_BYTES_MAX: usize = 32;

/// Returns an upper bound on the size of a message in a batch.
pub fn record_bytes(message: &Message<'_>) -> usize {
    message.key.map_or(0, <[u8]>::len) + message.value.len() + RECORD_OVERHEAD_BYTES_MAX
}

/// Tracks one outstanding message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingMessage {
    /// Intended send time, in nanoseconds since the run's base.
    pub intended_ns: u64,
    /// Sequence number within the client.
    pub sequence: u64,
}

/// A batch that still accepts records.
pub struct OpenBatch {
    builder: BatchBuilder,
    messages: Vec<PendingMessage>,
    created_ns: u64,
    record_bytes_max: usize,
}

/// A finished batch in wire format.
#[derive(Debug)]
pub struct Batch {
    /// The encoded batch.
    pub bytes: Bytes,
    /// The batch's messages. The list is emptied when the messages time out.
    pub messages: Vec<PendingMessage>,
    /// Time at which the first message was added.
    pub created_ns: u64,
}

impl OpenBatch {
    /// Creates an empty batch.
    pub fn new(now_ns: u64) -> Self {
        Self { builder: BatchBuilder::new(), messages: Vec::new(), created_ns: now_ns, record_bytes_max: 0 }
    }

    /// Appends a message.
    pub fn push(&mut self, message: &Message<'_>, intended_ns: u64, timestamp_ms: i64) {
        self.builder.push(timestamp_ms, message.key, Some(message.value));
        self.messages.push(PendingMessage { intended_ns, sequence: message.sequence });
        self.record_bytes_max = self.record_bytes_max.max(record_bytes(message));
    }

    /// Returns the size of the batch so far.
    pub fn size_bytes(&self) -> usize {
        self.builder.size_bytes()
    }

    /// Returns whether another message as large as the largest so far would make the batch exceed
    /// `bytes_max`.
    pub fn is_full(&self, bytes_max: usize) -> bool {
        self.builder.size_bytes() + self.record_bytes_max > bytes_max
    }

    /// Returns the time at which the first message was added.
    pub fn created_ns(&self) -> u64 {
        self.created_ns
    }

    /// Finishes the batch. For an idempotent producer, `producer_and_base_sequence` holds the producer id and the base
    /// sequence.
    pub fn close(self, producer_and_base_sequence: Option<(ProducerId, i32)>) -> Result<Batch, BatchError> {
        let builder = match producer_and_base_sequence {
            Some((producer, base_sequence)) => {
                self.builder.producer(producer.id, producer.epoch, base_sequence)
            }
            None => self.builder,
        };
        let bytes = builder.build()?.freeze();
        Ok(Batch { bytes, messages: self.messages, created_ns: self.created_ns })
    }

    /// Discards the batch and returns its messages.
    pub fn into_messages(self) -> Vec<PendingMessage> {
        self.messages
    }
}

impl Batch {
    /// Returns the client's sequence number of the first message, or `None` if the messages have timed out.
    pub fn first_sequence(&self) -> Option<u64> {
        self.messages.first().map(|pending_message| pending_message.sequence)
    }
}

/// Calls `on_record` with the offset, timestamp and value of every record from `offset` on, in order, until `on_record`
/// returns false. Returns the offset at which to continue. `partition_name` supplies the partition's name for errors.
pub fn read_records(
    bytes: &[u8],
    offset: i64,
    partition_name: &dyn Fn() -> String,
    mut on_record: impl FnMut(i64, i64, &[u8]) -> bool,
) -> Result<i64> {
    let mut next_offset = offset;
    let decode_error = |error: BatchError| {
        anyhow!("cannot decode a batch in {} at offset {offset}: {error}", partition_name())
    };
    for batch in batches(bytes) {
        let (info, batch) = batch.map_err(decode_error)?;
        if info.compression() != Ok(Compression::None) {
            bail!(
                "{} holds compressed batches (at offset {}), which --client native cannot read: use --client librdkafka",
                partition_name(),
                info.base_offset.0
            );
        }
        if !info.is_control() {
            let records = Records::open(batch, &DecompressCaps::default()).map_err(decode_error)?;
            for record in &records {
                let record = record.map_err(decode_error)?;
                // A batch may start before the requested offset.
                if record.offset.0 >= next_offset
                    && !on_record(record.offset.0, record.timestamp, record.value.unwrap_or_default())
                {
                    return Ok(record.offset.0);
                }
            }
        }
        next_offset = next_offset.max(info.next_offset().0);
    }
    if next_offset == offset && !bytes.is_empty() {
        bail!(
            "the Fetch response for {} at offset {offset} has {} bytes but no complete batch",
            partition_name(),
            bytes.len()
        );
    }
    Ok(next_offset)
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use chronik_wal::compress::CompressionLevels;
    use kafka_protocol::indexmap::IndexMap;
    use kafka_protocol::records::{
        Compression as OracleCompression, Record, RecordBatchDecoder, RecordBatchEncoder,
        RecordEncodeOptions, TimestampType,
    };

    use super::*;

    /// Timestamp, key and value.
    type TestRecord<'a> = (i64, Option<&'a [u8]>, &'a [u8]);

    fn encode_with_reference_codec(records: &[TestRecord<'_>]) -> BytesMut {
        let record = |(at, (timestamp, key, value)): (usize, &TestRecord<'_>)| Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: -1,
            producer_epoch: -1,
            timestamp_type: TimestampType::Creation,
            offset: at as i64,
            // The reference encoder keeps records in one batch as long as their sequence numbers increase
            // with their offsets. The first sequence number is -1, which means that the batch has none.
            sequence: at as i32 - 1,
            timestamp: *timestamp,
            key: key.map(Bytes::copy_from_slice),
            value: Some(Bytes::copy_from_slice(value)),
            headers: IndexMap::new(),
        };
        let records: Vec<Record> = records.iter().enumerate().map(record).collect();
        let options = RecordEncodeOptions { version: 2, compression: OracleCompression::None };
        let mut bytes = BytesMut::new();
        RecordBatchEncoder::encode(&mut bytes, &records, &options).unwrap();
        bytes
    }

    fn batch(records: &[TestRecord<'_>]) -> Batch {
        let mut open = OpenBatch::new(5);
        for (sequence, (timestamp, key, value)) in records.iter().enumerate() {
            let message = Message { sequence: sequence as u64, key: *key, value };
            open.push(&message, 7, *timestamp);
        }
        open.close(None).unwrap()
    }

    #[test]
    fn batch_bytes_match_the_reference_codec() {
        let (long, longer) = (vec![7; 200], vec![9; 20_000]);
        let mut records: Vec<TestRecord<'_>> =
            vec![(1_700_000_000_000, None, b""), (1_700_000_000_003, Some(b"key"), &long)];
        assert_eq!(batch(&records[..1]).bytes, encode_with_reference_codec(&records[..1]));
        assert_eq!(batch(&records).bytes, encode_with_reference_codec(&records));
        // More than 64 and more than 8192 records: offset deltas of two and three bytes.
        records.extend((0..9_000).map(|at| (1_700_000_000_003 + at, None, &b"x"[..])));
        records.push((1_700_000_100_000, Some(&long), &longer));
        let actual = batch(&records);
        assert_eq!(actual.bytes, encode_with_reference_codec(&records));
        let decoded = RecordBatchDecoder::decode(&mut actual.bytes.clone()).unwrap();
        assert_eq!(decoded.records.len(), 9_003);
        assert_eq!((actual.messages.len(), actual.created_ns), (9_003, 5));
        assert_eq!(actual.messages[9_002], PendingMessage { intended_ns: 7, sequence: 9_002 });
    }

    #[test]
    fn a_batch_is_full_before_it_is_too_large() {
        for bytes_max in [100, 1_000, 16_384] {
            let mut open = OpenBatch::new(0);
            let mut count = 0;
            loop {
                open.push(&Message { sequence: count, key: Some(b"0123"), value: &[1; 300] }, 0, 0);
                count += 1;
                if open.is_full(bytes_max) {
                    break;
                }
            }
            let size = open.close(None).unwrap().bytes.len();
            assert!(size <= bytes_max || count == 1, "{size} bytes where {bytes_max} are allowed");
            assert!(size + 400 > bytes_max, "{size} bytes where {bytes_max} are allowed");
        }
    }

    /// Timestamps and values, and the offset at which to continue.
    type RecordsAndNextOffset = (Vec<(i64, Vec<u8>)>, i64);

    fn read(bytes: &[u8], offset: i64) -> Result<RecordsAndNextOffset> {
        let mut found = Vec::new();
        let next = read_records(bytes, offset, &|| "t-0".to_owned(), |_, timestamp, value| {
            found.push((timestamp, value.to_vec()));
            true
        })?;
        Ok((found, next))
    }

    #[test]
    fn records_are_read_from_the_requested_offset() {
        let bytes = batch(&[(10, None, b"a"), (11, None, b"b"), (12, None, b"c")]).bytes;
        let (found, next) = read(&bytes, 1).unwrap();
        assert_eq!(found, [(11, b"b".to_vec()), (12, b"c".to_vec())]);
        assert_eq!(next, 3);
        // The last batch of a response may be truncated. It is fetched again.
        let mut two = bytes.to_vec();
        let mut second = bytes.to_vec();
        second[..8].copy_from_slice(&3_i64.to_be_bytes());
        two.extend_from_slice(&second[..second.len() - 1]);
        let (found, next) = read(&two, 0).unwrap();
        assert_eq!((found.len(), next), (3, 3));
        assert!(read(&two[..bytes.len() - 1], 0).unwrap_err().to_string().contains("no complete batch"));
        let stopped =
            read_records(&bytes, 0, &|| "t-0".to_owned(), |_, timestamp, _| timestamp < 11).unwrap();
        assert_eq!(stopped, 1);
    }

    #[test]
    fn compressed_batch_gives_a_descriptive_error() {
        for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
            let mut builder = BatchBuilder::new().compression(codec, CompressionLevels::default());
            builder.push(1, None, Some(b"value"));
            let error = read(&builder.build().unwrap(), 0).unwrap_err().to_string();
            assert!(
                error.contains("t-0 holds compressed batches") && error.contains("librdkafka"),
                "{error}"
            );
        }
    }
}
