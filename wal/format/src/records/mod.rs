//! Reads and builds the records within a batch, and finds them by timestamp. Pure; used on every shard.
//!
//! The layout of a record (KIP-98), in which all numbers are zigzag varints:
//!
//! ```text
//! length | attributes i8 | timestamp delta | offset delta | key length (−1 null), key | value length (−1 null), value
//!        | header count | { key length, key | value length (−1 null), value }*
//! ```
//!
//! Invariants:
//! - A record is yielded only after it has been parsed to its last header and exactly fills its declared
//!   length, so iterating over a [`Record`]'s headers cannot fail.
//! - The only allocation is the decompressed payload, limited by [`DecompressCaps`].

mod builder;
mod dump;
mod marker;
mod partitioner;
mod recompress;
mod retain;
mod stream;
#[cfg(test)]
mod tests;
mod varint;

use std::borrow::Cow;

use crate::batch::{BatchError, BatchInfo, HEADER_BYTES, TimestampType, peek};
use crate::compress::{Compression, DecompressCaps, decompress};
use crate::types::KafkaOffset;
pub use builder::BatchBuilder;
pub use dump::{Detail, write_records};
pub use marker::Marker;
pub use partitioner::partition_of_key;
pub use recompress::recompress;
pub use retain::{Retained, retain};
pub(crate) use stream::scan_schema_prefixes;
pub use stream::{RecordSummary, STREAMED_BYTES_MAX, find_timestamp, scan_records};
use varint::Reader;

/// Minimum size of a record: its length, attributes, two deltas, two null lengths and a header count of 0.
const RECORD_BYTES_MIN: usize = 7;

/// A batch whose records can be read, decompressed if necessary.
#[derive(Clone, Debug)]
pub struct Records<'a> {
    info: BatchInfo,
    body: Cow<'a, [u8]>,
}

impl<'a> Records<'a> {
    /// Prepares a complete batch for reading, decompressing it if necessary. Does not check the CRC. Records
    /// are validated as they are read.
    ///
    /// # Errors
    /// Any error of [`peek`], a truncated batch, an unknown codec, a corrupt or oversized payload, or an
    /// impossible record count.
    pub fn open(batch: &'a [u8], caps: &DecompressCaps) -> Result<Self, BatchError> {
        let info = peek(batch)?;
        let Some(payload) = batch.get(HEADER_BYTES..info.size_bytes) else {
            return Err(BatchError::Truncated { needed: info.size_bytes, have: batch.len() });
        };
        let body = match info.compression()? {
            Compression::None => Cow::Borrowed(payload),
            codec => Cow::Owned(decompress(codec, payload, caps)?),
        };
        let count = usize::try_from(info.record_count).unwrap_or(usize::MAX);
        if count > body.len() / RECORD_BYTES_MIN {
            let value = i64::from(info.record_count);
            return Err(BatchError::invalid_field(
                "record count",
                value,
                "the batch is too small for that many records",
            ));
        }
        Ok(Self { info, body })
    }

    /// The batch's header.
    #[must_use]
    pub fn info(&self) -> &BatchInfo {
        &self.info
    }

    /// Returns the uncompressed bytes of the records.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// The records in order.
    #[must_use]
    pub fn iter(&self) -> RecordIter<'_> {
        RecordIter {
            reader: Reader::new(&self.body),
            info: self.info,
            index: 0,
            last_delta: -1,
            failed: false,
        }
    }
}

impl<'r> IntoIterator for &'r Records<'_> {
    type Item = Result<Record<'r>, BatchError>;
    type IntoIter = RecordIter<'r>;

    fn into_iter(self) -> RecordIter<'r> {
        self.iter()
    }
}

/// One record, whose fields borrow from the batch's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// The record's offset.
    pub offset: KafkaOffset,
    /// The record's offset minus the batch's base offset.
    pub offset_delta: i32,
    /// The record's timestamp in ms. With LogAppendTime, this is the batch's max timestamp.
    pub timestamp: i64,
    /// Key, if not null.
    pub key: Option<&'a [u8]>,
    /// The value, or `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// Headers, already checked.
    pub headers: Headers<'a>,
}

/// An iterator over a record's headers as (key, value) pairs. They were validated when the record was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Headers<'a> {
    bytes: &'a [u8],
    count: usize,
}

impl Headers<'_> {
    /// Returns the number of remaining headers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether there are none left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        let mut reader = Reader::new(self.bytes);
        let header = read_header(&mut reader)?;
        self.bytes = reader.rest();
        Some(header)
    }
}

/// The iterator returned by [`Records::iter`]. It ends after the first error.
#[derive(Clone, Debug)]
pub struct RecordIter<'a> {
    reader: Reader<'a>,
    info: BatchInfo,
    index: i32,
    last_delta: i32,
    failed: bool,
}

impl<'a> RecordIter<'a> {
    /// Returns the next record, or `None` once the header's record count is reached.
    ///
    /// # Errors
    /// [`BatchError::MalformedRecord`], including when bytes remain after the last record.
    pub fn next_record(&mut self) -> Result<Option<Record<'a>>, BatchError> {
        if self.failed {
            return Ok(None);
        }
        if self.index == self.info.record_count {
            if self.reader.rest().is_empty() {
                return Ok(None);
            }
            return Err(self.fail("bytes follow the last record"));
        }
        match self.parse() {
            Ok(record) => {
                self.index += 1;
                self.last_delta = record.offset_delta;
                Ok(Some(record))
            }
            Err(reason) => Err(self.fail(reason)),
        }
    }

    fn fail(&mut self, reason: &'static str) -> BatchError {
        self.failed = true;
        BatchError::MalformedRecord { index: self.index, reason }
    }

    fn parse(&mut self) -> Result<Record<'a>, &'static str> {
        let length = self.reader.varint().ok_or("its length is truncated")?;
        let length = usize::try_from(length).map_err(|_| "its length is negative")?;
        let bytes = self.reader.take(length).ok_or("it is longer than the batch")?;
        let mut record = Reader::new(bytes);
        record.take(1).ok_or("its attributes are truncated")?;
        let timestamp_delta = record.varlong().ok_or("its timestamp is truncated")?;
        let offset_delta = record.varint().ok_or("its offset is truncated")?;
        if offset_delta <= self.last_delta || offset_delta > self.info.last_offset_delta {
            return Err("its offset is out of order");
        }
        let key = record.nullable_bytes().ok_or("its key is truncated")?;
        let value = record.nullable_bytes().ok_or("its value is truncated")?;
        let headers = parse_headers(&mut record)?;
        Ok(Record {
            offset: self.info.base_offset.plus(i64::from(offset_delta)),
            offset_delta,
            timestamp: self.timestamp(timestamp_delta)?,
            key,
            value,
            headers,
        })
    }

    fn timestamp(&self, delta: i64) -> Result<i64, &'static str> {
        match self.info.timestamp_type() {
            TimestampType::LogAppendTime => Ok(self.info.max_timestamp),
            TimestampType::CreateTime => {
                self.info.base_timestamp.checked_add(delta).ok_or("its timestamp overflows")
            }
        }
    }
}

impl<'a> Iterator for RecordIter<'a> {
    type Item = Result<Record<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_record().transpose()
    }
}

/// Returns `Some` if no record of an uncompressed body has headers, and `accepts` holds for each key and value. Faster
/// than [`RecordIter`], because it checks nothing else.
#[inline]
pub(crate) fn all_keys_and_values(
    body: &[u8],
    mut accepts: impl FnMut([Option<&[u8]>; 2]) -> bool,
) -> Option<()> {
    let mut records = Reader::new(body);
    while !records.rest().is_empty() {
        let mut record = Reader::new(records.nullable_bytes()??.get(1..)?);
        record.varlong().and_then(|_| record.varlong())?;
        (accepts([record.nullable_bytes()?, record.nullable_bytes()?]) && record.rest() == [0])
            .then_some(())?;
    }
    Some(())
}

/// Parses the headers, which must fill the rest of the record.
fn parse_headers<'a>(record: &mut Reader<'a>) -> Result<Headers<'a>, &'static str> {
    let count = record.varint().ok_or("its header count is truncated")?;
    let count = usize::try_from(count).map_err(|_| "its header count is negative")?;
    let bytes = record.rest();
    // A header takes at least two bytes. Check this first, so that a malicious count cannot cause a long
    // loop.
    if count > bytes.len() / 2 {
        return Err("the record is too small for its header count");
    }
    for _ in 0..count {
        read_header(record).ok_or("a header is truncated")?;
    }
    if !record.rest().is_empty() {
        return Err("bytes follow its headers");
    }
    Ok(Headers { bytes, count })
}

fn read_header<'a>(reader: &mut Reader<'a>) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    let key_length = usize::try_from(reader.varint()?).ok()?;
    let key = reader.take(key_length)?;
    Some((key, reader.nullable_bytes()?))
}

#[doc(hidden)]
pub use crate::former::records::*;
