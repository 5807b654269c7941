//! Frame encoding. Small values go into one buffer, and record slices are spliced in between without copying.
//!
//! Pure code, used on whichever shard owns the connection. Invariant: the 4-byte length at the start of a
//! [`ResponseFrame`] equals the number of bytes that follow it in the frame's slices.

use bytes::{BufMut, Bytes, BytesMut};
use uuid::Uuid;

use super::wire::STRING_BYTES_MAX;

/// An error encoding a message. Always a bug in the code that writes the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// A string longer than [`STRING_BYTES_MAX`].
    #[error("string of {0} bytes is longer than the protocol allows")]
    StringTooLong(usize),
    /// A null in a field that is not nullable in this version.
    #[error("null where this version of the message requires a value")]
    UnexpectedNull,
    /// A topic identified by id in a version that uses names, or vice versa.
    #[error("topic is identified by id in a version that uses names, or by name in a version that uses ids")]
    WrongTopicReference,
    /// The size of the frame, or of an array or byte field in it, does not fit in 31 bits.
    #[error("message exceeds the maximum frame size")]
    TooLarge,
    /// The response belongs to a different API than the request.
    #[error("a {response} response does not match a {request} request")]
    WrongApi {
        /// Name of the request's API.
        request: &'static str,
        /// Name of the response's API.
        response: &'static str,
    },
    /// `kafka_protocol` rejected the message.
    #[error("{api} v{version}: {reason}")]
    Refused {
        /// Name of the API.
        api: &'static str,
        /// Version of the message.
        version: i16,
        /// The error message from `kafka_protocol`.
        reason: String,
    },
}

/// A complete outgoing frame, including its 4-byte length prefix, held as slices for a vectored write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResponseFrame {
    slices: Vec<Bytes>,
    length: usize,
}

impl ResponseFrame {
    /// Creates a frame that holds only a length prefix and these bytes, without a Kafka header. Used for SASL
    /// tokens that are not wrapped in a request.
    #[must_use]
    pub fn without_header(bytes: Vec<u8>) -> Self {
        let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
        let slice: Bytes = [&length[..], &bytes].concat().into();
        Self { length: slice.len(), slices: vec![slice] }
    }

    /// The slices in order; none is empty.
    #[must_use]
    pub fn slices(&self) -> &[Bytes] {
        &self.slices
    }

    /// Consumes the frame and returns its slices in order.
    #[must_use]
    pub fn into_slices(self) -> Vec<Bytes> {
        self.slices
    }

    /// Returns the total size of all slices in bytes.
    #[must_use]
    pub fn length(&self) -> usize {
        self.length
    }

    /// Copies all slices into one buffer. For tests and tools.
    #[must_use]
    pub fn to_contiguous(&self) -> Bytes {
        let mut contiguous = BytesMut::with_capacity(self.length);
        for slice in &self.slices {
            contiguous.extend_from_slice(slice);
        }
        contiguous.freeze()
    }
}

/// Writes one frame. Small values go into the writer's own buffer, and record slices are spliced in without
/// copying.
///
/// A value that cannot be written makes [`Writer::finish`] fail, so that callers need not check each write.
#[derive(Debug)]
pub struct Writer {
    /// The 4-byte length, followed by all bytes except the spliced slices.
    buffer: BytesMut,
    /// Spliced slices, each with its position in `buffer`.
    spliced_slices: Vec<(usize, Bytes)>,
    flexible: bool,
    error: Option<EncodeError>,
}

impl Writer {
    /// Creates a writer for a frame of about `capacity` bytes, not counting spliced slices.
    #[must_use]
    pub fn new(flexible: bool, capacity: usize) -> Self {
        let mut buffer = BytesMut::with_capacity(capacity + 4);
        buffer.put_i32(0);
        Self { buffer, spliced_slices: Vec::new(), flexible, error: None }
    }

    /// Sets whether subsequent writes use the compact forms.
    pub fn set_flexible(&mut self, flexible: bool) {
        self.flexible = flexible;
    }

    /// Returns the writer's buffer, for `kafka_protocol` to encode into. Append only.
    pub(super) fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }

    /// A signed byte.
    #[inline]
    pub fn i8(&mut self, value: i8) {
        self.buffer.put_i8(value);
    }

    /// A boolean in one byte.
    #[inline]
    pub fn bool(&mut self, value: bool) {
        self.buffer.put_u8(u8::from(value));
    }

    /// A 16-bit integer.
    #[inline]
    pub fn i16(&mut self, value: i16) {
        self.buffer.put_i16(value);
    }

    /// A 32-bit integer.
    #[inline]
    pub fn i32(&mut self, value: i32) {
        self.buffer.put_i32(value);
    }

    /// A 64-bit integer.
    #[inline]
    pub fn i64(&mut self, value: i64) {
        self.buffer.put_i64(value);
    }

    /// A uuid of 16 bytes.
    #[inline]
    pub fn uuid(&mut self, value: Uuid) {
        self.buffer.put_slice(value.as_bytes());
    }

    /// An unsigned varint.
    #[inline]
    pub fn unsigned_varint(&mut self, value: u32) {
        let mut rest = value;
        while rest >= 0x80 {
            self.buffer.put_u8((rest & 0x7f) as u8 | 0x80);
            rest >>= 7;
        }
        self.buffer.put_u8(rest as u8);
    }

    /// A non-null string.
    #[inline]
    pub fn string(&mut self, value: &str) {
        let length = value.len();
        if length > STRING_BYTES_MAX {
            self.error.get_or_insert(EncodeError::StringTooLong(length));
            return;
        }
        match self.flexible {
            true => self.unsigned_varint(length as u32 + 1),
            false => self.i16(length as i16),
        }
        self.buffer.put_slice(value.as_bytes());
    }

    /// A string or null.
    #[inline]
    pub fn nullable_string(&mut self, value: Option<&str>) {
        match value {
            Some(text) => self.string(text),
            None if self.flexible => self.unsigned_varint(0),
            None => self.i16(-1),
        }
    }

    /// The length of an array or of a byte field that follows.
    #[inline]
    pub fn length(&mut self, length: usize) {
        // The length plus one must also fit in 31 bits, because Kafka reads it into an `int`.
        if length >= i32::MAX as usize {
            self.error.get_or_insert(EncodeError::TooLarge);
            return;
        }
        match self.flexible {
            true => self.unsigned_varint(length as u32 + 1),
            false => self.i32(length as i32),
        }
    }

    /// A null array or byte field.
    #[inline]
    pub fn null_length(&mut self) {
        match self.flexible {
            true => self.unsigned_varint(0),
            false => self.i32(-1),
        }
    }

    /// An array of 32-bit integers.
    #[inline]
    pub fn i32_array(&mut self, values: &[i32]) {
        self.length(values.len());
        for value in values {
            self.i32(*value);
        }
    }

    /// Makes [`Writer::finish`] fail with `error`, unless an earlier error is already recorded.
    pub fn fail(&mut self, error: EncodeError) {
        self.error.get_or_insert(error);
    }

    /// A byte field made of `slices`, which are sent without copying.
    #[inline]
    pub fn spliced_bytes(&mut self, slices: &[Bytes]) {
        self.length(slices.iter().map(Bytes::len).sum());
        for slice in slices.iter().filter(|slice| !slice.is_empty()) {
            self.spliced_slices.push((self.buffer.len(), slice.clone()));
        }
    }

    /// Ends a struct that has no tagged fields. Writes nothing in a version that is not flexible.
    #[inline]
    pub fn end_struct(&mut self) {
        if self.flexible {
            self.buffer.put_u8(0);
        }
    }

    /// Writes a tagged field. The closure `value` writes the field's value, which should be small.
    pub fn tagged_field(&mut self, tag: u32, value: impl FnOnce(&mut Writer)) {
        let mut field = Writer {
            buffer: BytesMut::with_capacity(64),
            spliced_slices: Vec::new(),
            flexible: self.flexible,
            error: None,
        };
        value(&mut field);
        debug_assert!(field.spliced_slices.is_empty(), "records are never in a tagged field");
        if let Some(error) = field.error {
            self.error.get_or_insert(error);
        }
        self.unsigned_varint(tag);
        self.unsigned_varint(u32::try_from(field.buffer.len()).unwrap_or(u32::MAX));
        self.buffer.put_slice(&field.buffer);
    }

    /// Fills in the frame's length prefix and splits the frame into slices.
    pub fn finish(mut self) -> Result<ResponseFrame, EncodeError> {
        if let Some(error) = self.error {
            return Err(error);
        }
        let spliced_bytes: usize = self.spliced_slices.iter().map(|(_, slice)| slice.len()).sum();
        let length = self.buffer.len() + spliced_bytes;
        let length_prefix = i32::try_from(length - 4).map_err(|_| EncodeError::TooLarge)?;
        self.buffer[..4].copy_from_slice(&length_prefix.to_be_bytes());

        let buffer = self.buffer.freeze();
        let mut slices = Vec::with_capacity(2 * self.spliced_slices.len() + 1);
        let mut start = 0;
        for (position, slice) in self.spliced_slices {
            if position > start {
                slices.push(buffer.slice(start..position));
            }
            slices.push(slice);
            start = position;
        }
        if start < buffer.len() {
            slices.push(buffer.slice(start..));
        }
        Ok(ResponseFrame { slices, length })
    }
}
