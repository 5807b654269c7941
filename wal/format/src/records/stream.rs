//! Streams records from a decoder: reads offsets and timestamps, and skips keys, values and headers, apart
//! from their schema ids.
//!
//! For callers that need only these fields of a compressed batch. Memory use is one output buffer, however
//! large the decompressed batch is. Records are validated by the same rules as in [`super::RecordIter`].

use std::io::{ErrorKind, Read};

use super::varint::{VARINT_BYTES_MAX, VARLONG_BYTES_MAX};
use crate::batch::{BatchError, BatchInfo, HEADER_BYTES, TimestampType, peek};
use crate::compress::{CompressError, Compression, corrupt, with_decoder};
use crate::schema_id::{PREFIX_BYTES_MAX, Part};
use crate::types::KafkaOffset;

/// Size of the output buffer.
const CHUNK_BYTES: usize = 64 << 10;

/// Maximum decompressed size of a batch. No client holds more than 2 GiB in one buffer, and decompressing
/// that much takes a helper thread several seconds.
pub const STREAMED_BYTES_MAX: u64 = 2 << 30;

/// The fields of a record that streaming reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordSummary {
    /// The record's offset.
    pub offset: KafkaOffset,
    /// The record's offset minus the batch's base offset.
    pub offset_delta: i32,
    /// The record's timestamp in ms. With LogAppendTime, this is the batch's max timestamp.
    pub timestamp: i64,
    /// Whether the record has a key.
    pub has_key: bool,
}

/// Calls `on_record` for every record of a complete batch, in order, until it returns `Some`. Does not check the
/// CRC. The records after an early stop are not validated.
///
/// # Errors
/// Any error of [`peek`], a truncated batch, an unknown codec, a payload that is corrupt or decompresses to
/// more than [`STREAMED_BYTES_MAX`], a malformed record, bytes after the last record, or an error from `on_record`.
pub fn scan_records<B>(
    batch: &[u8],
    mut on_record: impl FnMut(RecordSummary) -> Result<Option<B>, BatchError>,
) -> Result<Option<B>, BatchError> {
    scan(batch, 0, |record, _| on_record(record))
}

/// Implements [`crate::schema_id::scan_prefixes`] for a compressed batch.
pub(crate) fn scan_schema_prefixes(
    batch: &[u8],
    on_prefix: &mut dyn FnMut(i32, Part, &[u8]) -> bool,
) -> Result<bool, BatchError> {
    let stopped = scan(batch, PREFIX_BYTES_MAX, |record, prefixes| {
        let mut parts = Part::ALL.into_iter().zip(prefixes).filter(|(_, prefix)| prefix.is_present);
        Ok(parts.find(|(part, prefix)| !on_prefix(record.offset_delta, *part, &prefix.bytes)).map(drop))
    });
    stopped.map(|stopped| stopped.is_none())
}

/// The first bytes of a key or value, or of the header that has its schema id.
#[derive(Default)]
struct Prefix {
    /// Whether the key or value is not null.
    is_present: bool,
    bytes: Vec<u8>,
}

fn scan<B>(
    batch: &[u8],
    prefix_bytes: usize,
    mut on_record: impl FnMut(RecordSummary, &[Prefix; 2]) -> Result<Option<B>, BatchError>,
) -> Result<Option<B>, BatchError> {
    let info = peek(batch)?;
    let Some(payload) = batch.get(HEADER_BYTES..info.size_bytes) else {
        return Err(BatchError::Truncated { needed: info.size_bytes, have: batch.len() });
    };
    let codec = info.compression()?;
    let mut early_result = None;
    let scan_result: Result<(), BatchError> = with_decoder(codec, payload, |decoder| {
        let mut stream = RecordStream { prefix_bytes, ..RecordStream::new(codec, payload.len(), decoder) };
        let mut last_delta = -1;
        for index in 0..info.record_count {
            let record =
                stream.record(&info, last_delta).map_err(|read_error| read_error.into_batch_error(index))?;
            last_delta = record.offset_delta;
            early_result = on_record(record, &stream.prefixes)?;
            if early_result.is_some() {
                return Ok(());
            }
        }
        match stream.refill_and_check_eof()? {
            true => Ok(()),
            false => {
                Err(ReadError::Record("bytes follow the last record").into_batch_error(info.record_count))
            }
        }
    });
    match early_result {
        // Ignore the decoder's result, which may be an error because it was not read to the end.
        Some(value) => Ok(Some(value)),
        None => scan_result.map(|()| None),
    }
}

/// Returns the offset and timestamp of the first record at or above `from` whose timestamp is at least
/// `timestamp`.
///
/// # Errors
/// Same as [`scan_records`], for the records that had to be read.
pub fn find_timestamp(
    batch: &[u8],
    timestamp: i64,
    from: KafkaOffset,
) -> Result<Option<(KafkaOffset, i64)>, BatchError> {
    scan_records(batch, |record| {
        let is_match = record.timestamp >= timestamp && record.offset >= from;
        Ok(is_match.then_some((record.offset, record.timestamp)))
    })
}

/// Why a record cannot be read.
enum ReadError {
    Payload(CompressError),
    Record(&'static str),
}

impl From<CompressError> for ReadError {
    fn from(error: CompressError) -> Self {
        Self::Payload(error)
    }
}

impl ReadError {
    fn into_batch_error(self, index: i32) -> BatchError {
        match self {
            Self::Payload(error) => error.into(),
            Self::Record(reason) => BatchError::MalformedRecord { index, reason },
        }
    }
}

/// A buffered reader over the output of a decoder.
struct RecordStream<'d> {
    codec: Compression,
    input_bytes: usize,
    decoder: &'d mut dyn Read,
    chunk: Vec<u8>,
    chunk_position: usize,
    filled: usize,
    /// Number of bytes that the decoder has produced.
    decoded_bytes: u64,
    /// Number of unread bytes in the current record.
    record_bytes_remaining: usize,
    /// Number of bytes that are kept of each skipped byte string.
    prefix_bytes: usize,
    last_prefix: Vec<u8>,
    prefixes: [Prefix; 2],
}

impl<'d> RecordStream<'d> {
    fn new(codec: Compression, input_bytes: usize, decoder: &'d mut dyn Read) -> Self {
        let chunk = vec![0; CHUNK_BYTES];
        Self {
            codec,
            input_bytes,
            decoder,
            chunk,
            chunk_position: 0,
            filled: 0,
            decoded_bytes: 0,
            record_bytes_remaining: 0,
            prefix_bytes: 0,
            last_prefix: Vec::new(),
            prefixes: Default::default(),
        }
    }

    fn refill_and_check_eof(&mut self) -> Result<bool, CompressError> {
        if self.chunk_position == self.filled {
            self.chunk_position = 0;
            self.filled = 0;
            self.filled = loop {
                match self.decoder.read(&mut self.chunk) {
                    Ok(read) => break read,
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(corrupt(self.codec, error)),
                }
            };
            self.decoded_bytes += self.filled as u64;
            if self.decoded_bytes > STREAMED_BYTES_MAX {
                let limit = usize::try_from(STREAMED_BYTES_MAX).unwrap_or(usize::MAX);
                return Err(CompressError::TooLarge { codec: self.codec, input: self.input_bytes, limit });
            }
        }
        Ok(self.filled == 0)
    }

    fn record(&mut self, info: &BatchInfo, last_delta: i32) -> Result<RecordSummary, ReadError> {
        // The length field is not counted in the record's length.
        self.record_bytes_remaining = usize::MAX;
        let length = self.varint("its length is truncated")?;
        self.record_bytes_remaining =
            usize::try_from(length).map_err(|_| ReadError::Record("its length is negative"))?;
        self.skip(1, "its attributes are truncated")?;
        let timestamp_delta = self.varlong("its timestamp is truncated")?;
        let offset_delta = self.varint("its offset is truncated")?;
        if offset_delta <= last_delta || offset_delta > info.last_offset_delta {
            return Err(ReadError::Record("its offset is out of order"));
        }
        for (part, reason) in Part::ALL.into_iter().zip(["its key is truncated", "its value is truncated"]) {
            self.prefixes[part as usize].is_present = self.skip_nullable(reason)?;
            self.keep_prefix(part);
        }
        let has_key = self.prefixes[Part::Key as usize].is_present;
        self.skip_headers()?;
        let timestamp = match info.timestamp_type() {
            TimestampType::LogAppendTime => info.max_timestamp,
            TimestampType::CreateTime => info
                .base_timestamp
                .checked_add(timestamp_delta)
                .ok_or(ReadError::Record("its timestamp overflows"))?,
        };
        let offset = info.base_offset.plus(i64::from(offset_delta));
        Ok(RecordSummary { offset, offset_delta, timestamp, has_key })
    }

    fn skip_headers(&mut self) -> Result<(), ReadError> {
        const TRUNCATED: &str = "a header is truncated";
        let count = self.varint("its header count is truncated")?;
        let count = usize::try_from(count).map_err(|_| ReadError::Record("its header count is negative"))?;
        // A header takes at least two bytes. Check this first, so that a malicious count cannot cause a long
        // loop.
        if count > self.record_bytes_remaining / 2 {
            return Err(ReadError::Record("the record is too small for its header count"));
        }
        for _ in 0..count {
            let key_bytes =
                usize::try_from(self.varint(TRUNCATED)?).map_err(|_| ReadError::Record(TRUNCATED))?;
            self.skip(key_bytes, TRUNCATED)?;
            let part = Part::ALL.into_iter().find(|part| part.header_name() == self.last_prefix);
            if let (true, Some(part)) = (self.skip_nullable(TRUNCATED)?, part) {
                self.keep_prefix(part);
            }
        }
        match self.record_bytes_remaining {
            0 => Ok(()),
            _ => Err(ReadError::Record("bytes follow its headers")),
        }
    }

    fn keep_prefix(&mut self, part: Part) {
        std::mem::swap(&mut self.prefixes[part as usize].bytes, &mut self.last_prefix);
    }

    /// Skips a length-prefixed byte string. Returns false if it is null.
    fn skip_nullable(&mut self, truncation_reason: &'static str) -> Result<bool, ReadError> {
        match usize::try_from(self.varint(truncation_reason)?) {
            Ok(length) => self.skip(length, truncation_reason).map(|()| true),
            Err(_) => Ok(false),
        }
    }

    fn skip(&mut self, mut count: usize, truncation_reason: &'static str) -> Result<(), ReadError> {
        if count > self.record_bytes_remaining {
            return Err(ReadError::Record(truncation_reason));
        }
        self.record_bytes_remaining -= count;
        self.last_prefix.clear();
        while count > 0 {
            if self.refill_and_check_eof()? {
                return Err(ReadError::Record("it is longer than the batch"));
            }
            let step_bytes = count.min(self.filled - self.chunk_position);
            if let kept_bytes @ 1.. = step_bytes.min(self.prefix_bytes - self.last_prefix.len()) {
                self.last_prefix.extend_from_slice(&self.chunk[self.chunk_position..][..kept_bytes]);
            }
            self.chunk_position += step_bytes;
            count -= step_bytes;
        }
        Ok(())
    }

    fn byte(&mut self, truncation_reason: &'static str) -> Result<u8, ReadError> {
        if self.record_bytes_remaining == 0 || self.refill_and_check_eof()? {
            return Err(ReadError::Record(truncation_reason));
        }
        self.record_bytes_remaining -= 1;
        self.chunk_position += 1;
        Ok(self.chunk[self.chunk_position - 1])
    }

    /// Reads an unsigned varint, like `varint::Reader::unsigned_varint`.
    fn unsigned_varint(&mut self, bytes_max: u32, truncation_reason: &'static str) -> Result<u64, ReadError> {
        let mut value = 0;
        for index in 0..bytes_max {
            let byte = self.byte(truncation_reason)?;
            let bits = u64::from(byte & 0x7f);
            let shifted = bits << (7 * index);
            if shifted >> (7 * index) != bits {
                break;
            }
            value |= shifted;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(ReadError::Record(truncation_reason))
    }

    fn varint(&mut self, truncation_reason: &'static str) -> Result<i32, ReadError> {
        let raw = u32::try_from(self.unsigned_varint(VARINT_BYTES_MAX, truncation_reason)?)
            .map_err(|_| ReadError::Record(truncation_reason))?;
        Ok(((raw >> 1) as i32) ^ -((raw & 1) as i32))
    }

    fn varlong(&mut self, truncation_reason: &'static str) -> Result<i64, ReadError> {
        let raw = self.unsigned_varint(VARLONG_BYTES_MAX, truncation_reason)?;
        Ok(((raw >> 1) as i64) ^ -((raw & 1) as i64))
    }
}
