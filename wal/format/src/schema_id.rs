//! The schema ids that registry serializers put into records. Pure.
//!
//! ```text
//! 0, id (4 bytes, big-endian) ─┬─ Protobuf only: a count and that many message indexes, as zigzag varints
//! 1, GUID (16 bytes) ──────────┘
//! ```
//! These bytes begin the key or value, or else are in a header, which takes precedence.

use std::fmt;

use crate::batch::{BatchError, peek};
use crate::compress::{Compression, DecompressCaps};
use crate::records::{Record, Records, all_keys_and_values, scan_schema_prefixes};

/// Maximum length of an id with its message indexes.
pub(crate) const PREFIX_BYTES_MAX: usize = 96;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Part {
    Key,
    Value,
}

/// The way in which a record names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs)]
pub enum SchemaId {
    Number(i32),
    Guid([u8; 16]),
}

/// A key or value that has a schema id.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Serialized<'a> {
    /// The id.
    pub id: SchemaId,
    /// The rest of the header, if the id is in one.
    pub header_rest: Option<&'a [u8]>,
    /// The key or value without the id.
    pub payload: &'a [u8],
}

impl Part {
    /// Both parts.
    pub const ALL: [Self; 2] = [Self::Key, Self::Value];

    /// Returns `key` or `value`.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["key", "value"][self as usize]
    }

    pub(crate) fn header_name(self) -> &'static [u8] {
        ["__key_schema_id", "__value_schema_id"][self as usize].as_bytes()
    }

    /// Returns this part of a record.
    #[must_use]
    pub fn of<'a>(self, record: &Record<'a>) -> Option<&'a [u8]> {
        [record.key, record.value][self as usize]
    }

    fn header<'a>(self, record: &Record<'a>) -> Option<&'a [u8]> {
        record.headers.filter_map(|(name, value)| value.filter(|_| name == self.header_name())).last()
    }

    /// Returns this part of a record with its schema id, if it seems to have one. So does a small integer.
    #[must_use]
    pub fn serialized<'a>(self, record: &Record<'a>) -> Option<Serialized<'a>> {
        let (bytes, header) = (self.of(record)?, self.header(record));
        let (id, rest) = SchemaId::split(header.unwrap_or(bytes))?;
        Some(Serialized { id, header_rest: header.map(|_| rest), payload: header.map_or(rest, |_| bytes) })
    }
}

impl SchemaId {
    /// Returns the id at the start of `bytes`, and the rest.
    #[must_use]
    pub fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        match bytes.split_first()? {
            (0, rest) => {
                rest.split_first_chunk().map(|(id, rest)| (Self::Number(i32::from_be_bytes(*id)), rest))
            }
            (1, rest) => rest.split_first_chunk().map(|(guid, rest)| (Self::Guid(*guid), rest)),
            _ => None,
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(id) => id.fmt(f),
            Self::Guid(guid) => uuid::Uuid::from_bytes(*guid).fmt(f),
        }
    }
}

/// Returns the message indexes at the start of `bytes`, or nothing if they are incomplete.
#[must_use]
pub fn message_indexes(bytes: &[u8]) -> &[u8] {
    let count = bytes.first().map_or(0, |count| usize::from(count / 2));
    let mut ends = bytes.iter().zip(1..).filter(|(byte, _)| **byte < 0x80);
    &bytes[..ends.nth(count).map_or(0, |(_, end)| end)]
}

/// Calls `on_prefix` for each key and value of a batch that is not null, with its record's index and the bytes that
/// should begin with a schema id. Returns false as soon as a call does.
///
/// # Errors
/// If the batch is malformed. The CRC is not checked.
pub fn scan_prefixes(
    batch: &[u8],
    mut on_prefix: impl FnMut(i32, Part, &[u8]) -> bool,
) -> Result<bool, BatchError> {
    if peek(batch)?.compression()? != Compression::None {
        return scan_schema_prefixes(batch, &mut on_prefix);
    }
    for record in &Records::open(batch, &DecompressCaps::default())? {
        let record = record?;
        for part in Part::ALL {
            let Some(bytes) = part.of(&record) else { continue };
            let bytes = if record.headers.is_empty() { bytes } else { part.header(&record).unwrap_or(bytes) };
            if !on_prefix(record.offset_delta, part, &bytes[..bytes.len().min(PREFIX_BYTES_MAX)]) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// A quick check for the usual batch, which is uncompressed and has no headers. Returns whether each of the `parts` (keys,
/// values) that is not null begins with five bytes for which `is_accepted` holds. If not, use [`scan_prefixes`].
pub fn has_only_ids(batch: &[u8], parts: [bool; 2], is_accepted: &dyn Fn(Part, &[u8]) -> bool) -> bool {
    let mut last_ids = [None; 2];
    let mut accepts = |part: Part, bytes: Option<&[u8]>| {
        let Some(bytes) = bytes.filter(|_| parts[part as usize]) else { return true };
        let Some(&[0, a, b, c, d]) = bytes.first_chunk() else { return false };
        let id = u32::from_ne_bytes([a, b, c, d]);
        last_ids[part as usize].replace(id) == Some(id) || is_accepted(part, &bytes[..5])
    };
    peek(batch).is_ok_and(|info| info.compression() == Ok(Compression::None))
        && Records::open(batch, &DecompressCaps::default()).is_ok_and(|records| {
            all_keys_and_values(records.body(), |[key, value]| {
                accepts(Part::Key, key) && accepts(Part::Value, value)
            })
            .is_some()
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compress::CompressionLevels;
    use crate::records::BatchBuilder;

    #[test]
    fn every_codec_gives_the_same_prefixes() {
        let long = vec![7; 65_520];
        let expected = [
            (0, Part::Value, &long[..PREFIX_BYTES_MAX]),
            (1, Part::Key, b"a key across two chunks"),
            (1, Part::Value, b"last"),
            (2, Part::Value, b""),
        ];
        for codec in
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd]
        {
            let (name, mut builder) = (
                Part::Value.header_name(),
                BatchBuilder::new().compression(codec, CompressionLevels::default()),
            );
            builder.push(0, None, Some(&long));
            builder.push_with_headers(
                0,
                Some(expected[1].2),
                Some(b"v"),
                &[(name, Some(b"first")), (name, Some(b"last")), (name, None), (b"x", Some(b"y"))],
            );
            builder.push_with_headers(0, None, Some(b""), &[(Part::Key.header_name(), Some(b"unused"))]);
            let (batch, mut rest) = (builder.build().unwrap(), expected.into_iter());
            assert!(
                scan_prefixes(&batch, |index, part, prefix| rest.next() == Some((index, part, prefix)))
                    .unwrap(),
                "{codec:?}"
            );
            assert_eq!(rest.next(), None);
            assert!(!scan_prefixes(&batch, |index, _, _| index < 2).unwrap());
        }
    }

    #[test]
    fn message_indexes_end_after_their_count() {
        assert_eq!(message_indexes(&[0, 9]), [0]);
        assert_eq!(message_indexes(&[4, 0x80, 1, 2, 9]), [4, 0x80, 1, 2]);
        assert!(message_indexes(&[4, 2]).is_empty() && message_indexes(&[]).is_empty());
    }
}
