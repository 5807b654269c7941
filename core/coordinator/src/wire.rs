//! Encoding of Kafka's primitive types in the records of `__consumer_offsets` and in the consumer protocol's
//! embedded data.
//!
//! Decoding uses the codec's [`Reader`], which checks each length against the remaining bytes.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_net_codec::{Reader, STRING_BYTES_MAX, Wire, WireError};

use super::records::RecordError;

/// Creates a reader that starts in the non-flexible encoding. The element limit for requests does not apply.
pub(super) fn record_reader(bytes: &[u8]) -> Reader<'_> {
    let mut reader = Reader::for_record(bytes);
    reader.set_flexible(false);
    reader
}

/// Reads a non-nullable byte field. The bytes are copied, so that they do not pin the buffer of the batch.
pub(super) fn read_bytes(reader: &mut Reader<'_>) -> Result<Bytes, WireError> {
    let length = reader.bytes_length()?.ok_or(WireError::UnexpectedNull)?;
    reader.take(length).map(Bytes::copy_from_slice)
}

/// Calls `visit` with each tagged field that ends a flexible structure, and skips whatever it leaves unread.
/// Unlike a request, a record may hold any number of unknown fields: a newer version may add one per member.
pub(super) fn read_tags(
    reader: &mut Reader<'_>,
    mut visit: impl FnMut(u32, &mut Reader<'_>) -> Result<(), WireError>,
) -> Result<(), WireError> {
    reader.tagged_fields(|tag, field| {
        visit(tag, field)?;
        field.take(field.remaining())?;
        Ok(true)
    })
}

/// Converts an error in an array's element count. A count that exceeds the record is an invalid length.
pub(super) fn count_error(error: WireError) -> RecordError {
    match error {
        WireError::TooShort { .. } => RecordError::BadLength,
        other => other.into(),
    }
}

/// Appends an unsigned varint.
pub(super) fn put_uvarint(buffer: &mut BytesMut, mut value: u32) {
    while value >= 0x80 {
        buffer.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    buffer.put_u8(value as u8);
}

/// Appends a string with a 16-bit length.
///
/// # Panics
/// If the string is longer than [`STRING_BYTES_MAX`]. Requests are checked on arrival, and a truncated length
/// would corrupt the partition log.
pub(super) fn put_string(buffer: &mut BytesMut, text: &str) {
    assert!(text.len() <= STRING_BYTES_MAX, "a string of {} bytes does not fit a record", text.len());
    buffer.put_i16(text.len() as i16);
    buffer.put_slice(text.as_bytes());
}

/// Appends a string with a 16-bit length, or −1 for none.
pub(super) fn put_nullable_string(buffer: &mut BytesMut, text: Option<&str>) {
    match text {
        Some(text) => put_string(buffer, text),
        None => buffer.put_i16(-1),
    }
}

/// Appends a string with a compact length.
pub(super) fn put_compact_string(buffer: &mut BytesMut, text: &str) {
    assert!(text.len() <= STRING_BYTES_MAX, "a string of {} bytes does not fit a record", text.len());
    put_uvarint(buffer, text.len() as u32 + 1);
    buffer.put_slice(text.as_bytes());
}

/// Appends bytes with a 32-bit length.
pub(super) fn put_bytes(buffer: &mut BytesMut, bytes: &[u8]) {
    let length = i32::try_from(bytes.len()).expect("a field is shorter than the frame it came in");
    buffer.put_i32(length);
    buffer.put_slice(bytes);
}

/// Encodes a version 0 record value in the flexible encoding.
///
/// # Panics
/// Under the same conditions as [`put_string`].
pub(super) fn encode_value(value: &impl Wire) -> Bytes {
    value.to_versioned(0).expect("string lengths were checked when the request arrived")
}

/// Decodes a version 0 record value in the flexible encoding. `key` is the record type, used in errors.
pub(super) fn decode_value<T: Wire>((key, bytes): (i16, &[u8])) -> Result<T, RecordError> {
    let mut reader = Reader::for_record(bytes);
    match reader.i16().map_err(RecordError::Malformed)? {
        0 => T::read(&mut reader, 0).map_err(RecordError::Malformed),
        version => Err(RecordError::UnknownValueVersion { key, version }),
    }
}
