//! Streams records from a decoder: reads offsets and timestamps, and skips keys, values and headers.
//!
//! For callers that need only these fields of a compressed batch. Memory use is one output buffer, however
//! large the decompressed batch is. Records are validated by the same rules as in [`super::RecordIter`].

use std::io::{ErrorKind, Read};

use super::varint::{VARINT_BYTES_MAX, VARLONG_BYTES_MAX};
use crate::batch::{BatchError, BatchInfo, HEADER_BYTES, TimestampType, peek};
use crate::compress::{CompressError, Compression, corrupt, with_decoder};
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
    let info = peek(batch)?;
    let Some(payload) = batch.get(HEADER_BYTES..info.size_bytes) else {
        return Err(BatchError::Truncated { needed: info.size_bytes, have: batch.len() });
    };
    let codec = info.compression()?;
    let mut early_result = None;
    let whole: Result<(), BatchError> = with_decoder(codec, payload, |decoder| {
        let mut source = Source::new(codec, payload.len(), decoder);
        let mut last_delta = -1;
        for index in 0..info.record_count {
            let record =
                source.record(&info, last_delta).map_err(|read_error| read_error.into_batch_error(index))?;
            last_delta = record.offset_delta;
            early_result = on_record(record)?;
            if early_result.is_some() {
                return Ok(());
            }
        }
        match source.is_at_end()? {
            true => Ok(()),
            false => {
                Err(ReadError::Record("bytes follow the last record").into_batch_error(info.record_count))
            }
        }
    });
    match early_result {
        // Ignore the decoder's result, which may be an error because it was not read to the end.
        Some(value) => Ok(Some(value)),
        None => whole.map(|()| None),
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
struct Source<'d> {
    codec: Compression,
    input_bytes: usize,
    decoder: &'d mut dyn Read,
    chunk: Vec<u8>,
    at: usize,
    filled: usize,
    /// Number of bytes that the decoder has produced.
    total: u64,
    /// Number of unread bytes in the current record.
    left: usize,
}

impl<'d> Source<'d> {
    fn new(codec: Compression, input_bytes: usize, decoder: &'d mut dyn Read) -> Self {
        let chunk = vec![0; CHUNK_BYTES];
        Self { codec, input_bytes, decoder, chunk, at: 0, filled: 0, total: 0, left: 0 }
    }

    fn is_at_end(&mut self) -> Result<bool, CompressError> {
        if self.at == self.filled {
            self.at = 0;
            self.filled = 0;
            self.filled = loop {
                match self.decoder.read(&mut self.chunk) {
                    Ok(read) => break read,
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(corrupt(self.codec, error)),
                }
            };
            self.total += self.filled as u64;
            if self.total > STREAMED_BYTES_MAX {
                let limit = usize::try_from(STREAMED_BYTES_MAX).unwrap_or(usize::MAX);
                return Err(CompressError::TooLarge { codec: self.codec, input: self.input_bytes, limit });
            }
        }
        Ok(self.filled == 0)
    }

    fn record(&mut self, info: &BatchInfo, last_delta: i32) -> Result<RecordSummary, ReadError> {
        // The length field is not counted in the record's length.
        self.left = usize::MAX;
        let length = self.varint("its length is truncated")?;
        self.left = usize::try_from(length).map_err(|_| ReadError::Record("its length is negative"))?;
        self.skip(1, "its attributes are truncated")?;
        let timestamp_delta = self.varlong("its timestamp is truncated")?;
        let offset_delta = self.varint("its offset is truncated")?;
        if offset_delta <= last_delta || offset_delta > info.last_offset_delta {
            return Err(ReadError::Record("its offset is out of order"));
        }
        let has_key = self.skip_nullable("its key is truncated")?;
        self.skip_nullable("its value is truncated")?;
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
        if count > self.left / 2 {
            return Err(ReadError::Record("the record is too small for its header count"));
        }
        for _ in 0..count {
            let key_bytes =
                usize::try_from(self.varint(TRUNCATED)?).map_err(|_| ReadError::Record(TRUNCATED))?;
            self.skip(key_bytes, TRUNCATED)?;
            self.skip_nullable(TRUNCATED)?;
        }
        match self.left {
            0 => Ok(()),
            _ => Err(ReadError::Record("bytes follow its headers")),
        }
    }

    /// Skips a length-prefixed byte string. Returns false if it is null.
    fn skip_nullable(&mut self, cut: &'static str) -> Result<bool, ReadError> {
        match usize::try_from(self.varint(cut)?) {
            Ok(length) => self.skip(length, cut).map(|()| true),
            Err(_) => Ok(false),
        }
    }

    fn skip(&mut self, mut count: usize, cut: &'static str) -> Result<(), ReadError> {
        if count > self.left {
            return Err(ReadError::Record(cut));
        }
        self.left -= count;
        while count > 0 {
            if self.is_at_end()? {
                return Err(ReadError::Record("it is longer than the batch"));
            }
            let step_bytes = count.min(self.filled - self.at);
            self.at += step_bytes;
            count -= step_bytes;
        }
        Ok(())
    }

    fn byte(&mut self, cut: &'static str) -> Result<u8, ReadError> {
        if self.left == 0 || self.is_at_end()? {
            return Err(ReadError::Record(cut));
        }
        self.left -= 1;
        self.at += 1;
        Ok(self.chunk[self.at - 1])
    }

    /// Reads an unsigned varint, like `varint::Reader::unsigned`.
    fn unsigned(&mut self, bytes_max: u32, cut: &'static str) -> Result<u64, ReadError> {
        let mut value = 0;
        for index in 0..bytes_max {
            let byte = self.byte(cut)?;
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
        Err(ReadError::Record(cut))
    }

    fn varint(&mut self, cut: &'static str) -> Result<i32, ReadError> {
        let raw = u32::try_from(self.unsigned(VARINT_BYTES_MAX, cut)?).map_err(|_| ReadError::Record(cut))?;
        Ok(((raw >> 1) as i32) ^ -((raw & 1) as i32))
    }

    fn varlong(&mut self, cut: &'static str) -> Result<i64, ReadError> {
        let raw = self.unsigned(VARLONG_BYTES_MAX, cut)?;
        Ok(((raw >> 1) as i64) ^ -((raw & 1) as i64))
    }
}
