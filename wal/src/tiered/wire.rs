//! Bounds-checked decoding, shared by the formats of tiered storage. Pure.

use bytes::{Buf, BufMut, TryGetError};

use crate::types::KafkaOffset;

/// Upper limit of offsets and byte counts, so that sums of them never overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Why stored bytes cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// The bytes end too early.
    #[error("the data is truncated")]
    Truncated,
    /// The bytes differ from those that were written.
    #[error("the checksum does not match")]
    Checksum,
    /// A newer version of chronik wrote the bytes.
    #[error("format level {0} is not supported by this version")]
    Level(u8),
    /// The named field has an impossible value.
    #[error("invalid {0}")]
    Invalid(&'static str),
}

impl From<TryGetError> for FormatError {
    fn from(_: TryGetError) -> Self {
        Self::Truncated
    }
}

pub(super) fn require(is_valid: bool, field: &'static str) -> Result<(), FormatError> {
    if is_valid { Ok(()) } else { Err(FormatError::Invalid(field)) }
}

/// Verifies the CRC-32C that ends `data`, and returns the bytes before it.
pub(super) fn strip_checksum(data: &[u8]) -> Result<&[u8], FormatError> {
    let (bytes, crc) = data.split_last_chunk().ok_or(FormatError::Truncated)?;
    if crc32c::crc32c(bytes) == u32::from_le_bytes(*crc) { Ok(bytes) } else { Err(FormatError::Checksum) }
}

pub(super) fn check_format_version(bytes: &mut &[u8], supported: u8) -> Result<(), FormatError> {
    let level = bytes.try_get_u8()?;
    if level == supported { Ok(()) } else { Err(FormatError::Level(level)) }
}

pub(super) fn get_size(bytes: &mut &[u8]) -> Result<u64, FormatError> {
    let size = bytes.try_get_u64_le()?;
    require(size < NUMBER_MAX, "offset or size").map(|()| size)
}

pub(super) fn get_offset(bytes: &mut &[u8]) -> Result<KafkaOffset, FormatError> {
    get_size(bytes).map(|offset| KafkaOffset(offset.cast_signed()))
}

/// Writes a count and then the items.
pub(super) fn put_list<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    out.put_u32_le(u32::try_from(items.len()).expect("a list fits in an object or a frame"));
    items.iter().for_each(|item| put(item, out));
}

/// Reads what [`put_list`] wrote. The result grows only as items are read, so a wrong count allocates nothing.
pub(super) fn get_list<T>(
    bytes: &mut &[u8],
    get: impl Fn(&mut &[u8]) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let mut items = Vec::new();
    for _ in 0..bytes.try_get_u32_le()? {
        items.push(get(bytes)?);
    }
    Ok(items)
}
