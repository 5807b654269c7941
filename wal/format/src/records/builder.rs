//! Builds record batches: for the broker's own records (group offsets, metadata) and for tests.

use bytes::{BufMut, Bytes, BytesMut};
use zerocopy::IntoBytes;

use super::varint::{put_varlong, varlong_bytes};
use crate::batch::{
    BatchError, BatchHeader, CONTROL_BIT, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC, NO_PRODUCER_ID,
    NO_SEQUENCE, NO_TIMESTAMP, TRANSACTIONAL_BIT, update_crc,
};
use crate::compress::{Compression, CompressionLevels, compress_into};
use crate::types::{KafkaOffset, LeaderEpoch};

/// A builder for a record batch. Records get the offset deltas 0, 1, 2… in the order in which they are
/// pushed.
#[derive(Clone, Debug)]
pub struct BatchBuilder {
    base_offset: KafkaOffset,
    leader_epoch: LeaderEpoch,
    codec: Compression,
    levels: CompressionLevels,
    flags: i16,
    producer_id: i64,
    producer_epoch: i16,
    base_sequence: i32,
    base_timestamp: i64,
    max_timestamp: i64,
    count: i32,
    /// Space for the header, then the records.
    bytes: BytesMut,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl BatchBuilder {
    /// An empty batch: base offset 0, leader epoch −1, no producer, uncompressed, CreateTime.
    #[must_use]
    pub fn new() -> Self {
        let mut bytes = BytesMut::with_capacity(256);
        bytes.put_bytes(0, HEADER_BYTES);
        Self {
            base_offset: KafkaOffset(0),
            leader_epoch: LeaderEpoch::UNKNOWN,
            codec: Compression::None,
            levels: CompressionLevels::default(),
            flags: 0,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: -1,
            base_sequence: NO_SEQUENCE,
            base_timestamp: NO_TIMESTAMP,
            max_timestamp: NO_TIMESTAMP,
            count: 0,
            bytes,
        }
    }

    /// Sets the base offset. For a batch that is proposed, `assign` sets it later.
    #[must_use]
    pub fn base_offset(mut self, base_offset: KafkaOffset) -> Self {
        self.base_offset = base_offset;
        self
    }

    /// Sets the leader epoch.
    #[must_use]
    pub fn leader_epoch(mut self, leader_epoch: LeaderEpoch) -> Self {
        self.leader_epoch = leader_epoch;
        self
    }

    /// Sets the id, epoch and base sequence of an idempotent producer.
    #[must_use]
    pub fn producer(mut self, id: i64, epoch: i16, base_sequence: i32) -> Self {
        self.producer_id = id;
        self.producer_epoch = epoch;
        self.base_sequence = base_sequence;
        self
    }

    /// Marks the batch as part of a transaction.
    #[must_use]
    pub fn transactional(mut self) -> Self {
        self.flags |= TRANSACTIONAL_BIT;
        self
    }

    /// Marks the batch as a control batch.
    #[must_use]
    pub fn control(mut self) -> Self {
        self.flags |= CONTROL_BIT;
        self
    }

    /// Compresses the records when the batch is built.
    #[must_use]
    pub fn compression(mut self, codec: Compression, levels: CompressionLevels) -> Self {
        self.codec = codec;
        self.levels = levels;
        self
    }

    /// Appends a record without headers. `timestamp` in ms, −1 for none.
    pub fn push(&mut self, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> &mut Self {
        self.push_with_headers(timestamp, key, value, &[])
    }

    /// Appends a record. `timestamp` in ms, −1 for none.
    pub fn push_with_headers(
        &mut self,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[(&[u8], Option<&[u8]>)],
    ) -> &mut Self {
        if self.count == 0 {
            self.base_timestamp = timestamp;
        }
        self.max_timestamp = self.max_timestamp.max(timestamp);
        // The subtraction wraps, so that no pair of timestamps causes a panic. The reader checks for overflow
        // when it adds the delta.
        let timestamp_delta = timestamp.wrapping_sub(self.base_timestamp);
        let offset_delta = i64::from(self.count);
        self.count += 1;

        let header_bytes: usize = headers
            .iter()
            .map(|(key, value)| nullable_bytes_len(Some(key)) + nullable_bytes_len(*value))
            .sum();
        let deltas = (timestamp_delta, offset_delta);
        put_record(&mut self.bytes, deltas, key, value, headers.len(), header_bytes);
        for (key, value) in headers {
            put_bytes(&mut self.bytes, Some(key));
            put_bytes(&mut self.bytes, *value);
        }
        self
    }

    /// Returns the number of records pushed so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether no record has been pushed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the current size of the batch in bytes, before compression.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the finished batch.
    ///
    /// # Errors
    /// [`BatchError::InvalidField`] if it has no records; [`BatchError::TooLarge`] if its size overflows the
    /// length field; [`BatchError::Decompression`] if the encoder fails.
    pub fn build(self) -> Result<BytesMut, BatchError> {
        if self.count == 0 {
            return Err(BatchError::invalid_field("record count", 0, "a batch needs a record"));
        }
        let header = self.header();
        let (codec, levels) = (self.codec, self.levels);
        finish_batch(header, codec, &levels, self.bytes)
    }

    fn header(&self) -> BatchHeader {
        BatchHeader {
            base_offset: self.base_offset.0.into(),
            length: 0.into(),
            leader_epoch: self.leader_epoch.0.into(),
            magic: MAGIC,
            crc: 0.into(),
            attributes: self.flags.into(),
            last_offset_delta: (self.count - 1).into(),
            base_timestamp: self.base_timestamp.into(),
            max_timestamp: self.max_timestamp.into(),
            producer_id: self.producer_id.into(),
            producer_epoch: self.producer_epoch.into(),
            base_sequence: self.base_sequence.into(),
            record_count: self.count.into(),
        }
    }
}

/// Builds a batch from a header and its records, which are in `uncompressed` after the space reserved for the
/// header. Compresses the records, and sets the codec, length and CRC.
pub(super) fn finish_batch(
    header: BatchHeader,
    codec: Compression,
    levels: &CompressionLevels,
    uncompressed: BytesMut,
) -> Result<BytesMut, BatchError> {
    match codec {
        Compression::None => put_header(header, codec, uncompressed),
        codec => batch_of_body(header, codec, levels, &uncompressed[HEADER_BYTES..]),
    }
}

/// Like [`finish_batch`], for records that have no space for a header before them.
pub(super) fn batch_of_body(
    header: BatchHeader,
    codec: Compression,
    levels: &CompressionLevels,
    body: &[u8],
) -> Result<BytesMut, BatchError> {
    let is_compressed = codec != Compression::None;
    let mut batch = BytesMut::with_capacity(HEADER_BYTES + (body.len() >> u8::from(is_compressed)));
    batch.put_bytes(0, HEADER_BYTES);
    match is_compressed {
        true => compress_into(codec, levels, body, &mut batch)?,
        false => batch.put_slice(body),
    }
    // Copied, because the batch may stay in a tail, which counts only its length.
    let has_slack = batch.capacity() - batch.len() > batch.len() / 8;
    put_header(header, codec, if has_slack { BytesMut::from(&batch[..]) } else { batch })
}

fn put_header(
    mut header: BatchHeader,
    codec: Compression,
    mut batch: BytesMut,
) -> Result<BytesMut, BatchError> {
    let Ok(length) = i32::try_from(batch.len() - LENGTH_PREFIX_BYTES) else {
        return Err(BatchError::TooLarge { size: batch.len(), limit: i32::MAX as usize });
    };
    header.length.set(length);
    header.attributes.set(header.attributes.get() | codec as i16);
    batch[..HEADER_BYTES].copy_from_slice(header.as_bytes());
    update_crc(&mut batch);
    Ok(batch)
}

/// Writes all fields of a record except its headers. The caller then appends the headers, which must be
/// `header_bytes` long. `deltas` is the timestamp delta and the offset delta.
#[inline]
pub(super) fn put_record(
    output: &mut BytesMut,
    deltas: (i64, i64),
    key: Option<&[u8]>,
    value: Option<&[u8]>,
    header_count: usize,
    header_bytes: usize,
) {
    let (timestamp_delta, offset_delta) = deltas;
    let record_bytes = 1
        + varlong_bytes(timestamp_delta)
        + varlong_bytes(offset_delta)
        + nullable_bytes_len(key)
        + nullable_bytes_len(value)
        + varlong_bytes(header_count as i64)
        + header_bytes;
    put_varlong(output, record_bytes as i64);
    output.put_u8(0);
    put_varlong(output, timestamp_delta);
    put_varlong(output, offset_delta);
    put_bytes(output, key);
    put_bytes(output, value);
    put_varlong(output, header_count as i64);
}

fn nullable_bytes_len(bytes: Option<&[u8]>) -> usize {
    match bytes {
        Some(bytes) => varlong_bytes(bytes.len() as i64) + bytes.len(),
        None => 1,
    }
}

fn put_bytes(output: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => {
            put_varlong(output, bytes.len() as i64);
            output.put_slice(bytes);
        }
        None => put_varlong(output, -1),
    }
}

impl TryFrom<BatchBuilder> for Bytes {
    type Error = BatchError;

    fn try_from(builder: BatchBuilder) -> Result<Self, BatchError> {
        builder.build().map(BytesMut::freeze)
    }
}
