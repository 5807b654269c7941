//! The primitives of Kafka's wire format: checked readers over untrusted bytes.
//!
//! Pure code, used on whichever shard owns the connection.
//!
//! Invariants:
//! - No memory is allocated for a declared length until that length is known to fit in the remaining bytes.
//! - A frame may hold at most [`ELEMENTS_MAX`] array elements in total.
//! - A failed read leaves no partial value behind.

use bytes::{Buf, BytesMut};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

/// Maximum total number of array elements in one frame. An element of a few bytes becomes a struct of up to
/// about 200 bytes, so this limits the memory of one request to about 50 MiB. The largest legitimate requests
/// (one entry per partition) stay far below the limit.
pub const ELEMENTS_MAX: usize = 1 << 18;

/// Maximum total number of unknown tagged fields in one frame. Clients send a handful at most, and each costs
/// a map entry.
pub const UNKNOWN_TAGS_MAX: usize = 1024;

/// Maximum string length in bytes. Kafka uses this limit for both encodings.
pub const STRING_BYTES_MAX: usize = i16::MAX as usize;

/// Maximum encoded size of a 32-bit unsigned varint, in bytes.
const VARINT_BYTES_MAX: usize = 5;

/// Maximum encoded size of a 64-bit unsigned varint, in bytes.
const VARLONG_BYTES_MAX: usize = 10;

/// An error decoding bytes from the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// A value or a declared length extends beyond the end of the frame.
    #[error("{needed} bytes are needed, but only {left} remain in the frame")]
    TooShort {
        /// Minimum number of bytes that the value needs.
        needed: u64,
        /// Bytes left in the frame.
        left: usize,
    },
    /// A length below −1, or below zero where null is not allowed.
    #[error("invalid negative length {0}")]
    NegativeLength(i32),
    /// A field that may not be null is null.
    #[error("null where a value is required")]
    UnexpectedNull,
    /// A variable-length integer with more bytes or bits than its type holds.
    #[error("variable-length integer is too long")]
    OverlongVarint,
    /// A string longer than [`STRING_BYTES_MAX`].
    #[error("string of {0} bytes is longer than the protocol allows")]
    StringTooLong(usize),
    /// A string that is not UTF-8.
    #[error("string is not UTF-8")]
    NotUtf8,
    /// More than [`ELEMENTS_MAX`] array elements, or more than [`UNKNOWN_TAGS_MAX`] unknown tagged fields.
    #[error("more array elements or tagged fields than one request may hold")]
    TooManyElements,
    /// A tagged field whose declared size differs from the size of its value.
    #[error("tagged field {tag} is shorter than its declared size")]
    TagSize {
        /// Number of the tagged field.
        tag: u32,
    },
}

/// A bounds-checked cursor over bytes from the wire. In a flexible version, it reads strings, arrays and
/// structs in their compact form.
#[derive(Debug, Clone)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    flexible: bool,
    limits: Limits,
}

/// The remaining allowance of array elements and unknown tagged fields, counted down over the whole frame.
#[derive(Debug, Clone, Copy)]
struct Limits {
    elements_left: usize,
    unknown_tags_left: usize,
}

impl Limits {
    const FULL: Limits = Limits { elements_left: ELEMENTS_MAX, unknown_tags_left: UNKNOWN_TAGS_MAX };
}

impl<'a> Reader<'a> {
    /// Reads from the start of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8], flexible: bool) -> Self {
        Self { bytes, flexible, limits: Limits::FULL }
    }

    /// Creates a reader for a record that a node wrote. The element limit for requests does not apply: a
    /// record may have as many elements as fit in its bytes.
    #[must_use]
    pub fn for_record(bytes: &'a [u8]) -> Self {
        Self { bytes, flexible: true, limits: Limits { elements_left: bytes.len(), ..Limits::FULL } }
    }

    /// Creates a reader for a response. It may have eight times as many elements as a request, because Metadata
    /// lists every replica.
    pub(super) fn for_response(bytes: &'a [u8], flexible: bool) -> Self {
        Self { bytes, flexible, limits: Limits { elements_left: 8 * ELEMENTS_MAX, ..Limits::FULL } }
    }

    /// Sets whether subsequent reads use the compact forms.
    pub fn set_flexible(&mut self, flexible: bool) {
        self.flexible = flexible;
    }

    /// Bytes not read yet.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// Number of array elements that the frame may still have.
    pub(super) fn elements_left(&self) -> usize {
        self.limits.elements_left
    }

    /// The next `count` bytes.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], WireError> {
        let Some((taken, rest)) = self.bytes.split_at_checked(count) else {
            return Err(WireError::TooShort { needed: count as u64, left: self.bytes.len() });
        };
        self.bytes = rest;
        Ok(taken)
    }

    #[inline]
    fn take_array<const N: usize>(&mut self) -> Result<[u8; N], WireError> {
        let Some((taken, rest)) = self.bytes.split_first_chunk::<N>() else {
            return Err(WireError::TooShort { needed: N as u64, left: self.bytes.len() });
        };
        self.bytes = rest;
        Ok(*taken)
    }

    /// A signed byte.
    #[inline]
    pub fn i8(&mut self) -> Result<i8, WireError> {
        Ok(i8::from_be_bytes(self.take_array()?))
    }

    /// A boolean: one byte, true unless zero.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, WireError> {
        Ok(self.i8()? != 0)
    }

    /// A 16-bit integer. All fixed-size integers are big-endian.
    #[inline]
    pub fn i16(&mut self) -> Result<i16, WireError> {
        Ok(i16::from_be_bytes(self.take_array()?))
    }

    /// A 32-bit integer.
    #[inline]
    pub fn i32(&mut self) -> Result<i32, WireError> {
        Ok(i32::from_be_bytes(self.take_array()?))
    }

    /// A 64-bit integer.
    #[inline]
    pub fn i64(&mut self) -> Result<i64, WireError> {
        Ok(i64::from_be_bytes(self.take_array()?))
    }

    /// A uuid of 16 bytes.
    #[inline]
    pub fn uuid(&mut self) -> Result<Uuid, WireError> {
        Ok(Uuid::from_bytes(self.take_array()?))
    }

    /// An unsigned varint of at most 32 bits.
    #[inline]
    pub fn unsigned_varint(&mut self) -> Result<u32, WireError> {
        // Fast path: nearly all varints are one byte long.
        if let [byte, rest @ ..] = self.bytes
            && *byte < 0x80
        {
            self.bytes = rest;
            return Ok(u32::from(*byte));
        }
        let value = self.bounded_unsigned_varlong(VARINT_BYTES_MAX)?;
        u32::try_from(value).map_err(|_| WireError::OverlongVarint)
    }

    /// A zigzag varint of at most 32 bits.
    pub fn varint(&mut self) -> Result<i32, WireError> {
        let raw = self.unsigned_varint()?;
        Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
    }

    /// A zigzag varint of at most 64 bits.
    pub fn varlong(&mut self) -> Result<i64, WireError> {
        let raw = self.bounded_unsigned_varlong(VARLONG_BYTES_MAX)?;
        Ok((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed())
    }

    #[inline]
    fn bounded_unsigned_varlong(&mut self, bytes_max: usize) -> Result<u64, WireError> {
        let mut value: u64 = 0;
        for index in 0..bytes_max {
            let [byte] = self.take_array()?;
            let bits = u64::from(byte & 0x7f);
            // The tenth byte holds only bit 63.
            if index == VARLONG_BYTES_MAX - 1 && bits > 1 {
                return Err(WireError::OverlongVarint);
            }
            value |= bits << (7 * index);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(WireError::OverlongVarint)
    }

    /// A string that may not be null.
    #[inline]
    pub fn string(&mut self) -> Result<&'a str, WireError> {
        self.nullable_string()?.ok_or(WireError::UnexpectedNull)
    }

    /// A string or null.
    #[inline]
    pub fn nullable_string(&mut self) -> Result<Option<&'a str>, WireError> {
        let Some(length) = self.string_length()? else { return Ok(None) };
        let text = std::str::from_utf8(self.take(length)?).map_err(|_| WireError::NotUtf8)?;
        Ok(Some(text))
    }

    /// Reads the length of a string, or `None` for null. Checks that the length is at most
    /// [`STRING_BYTES_MAX`] and fits in the remaining bytes.
    #[inline]
    pub fn string_length(&mut self) -> Result<Option<usize>, WireError> {
        let length = match self.flexible {
            true => self.compact_length()?,
            false => signed_length(i32::from(self.i16()?))?,
        };
        match length {
            Some(bytes) if bytes > STRING_BYTES_MAX => Err(WireError::StringTooLong(bytes)),
            Some(bytes) => self.check_length(bytes, 1).map(Some),
            None => Ok(None),
        }
    }

    /// Reads the length of a byte or records field, or `None` for null. Checks that the length fits in the
    /// remaining bytes.
    #[inline]
    pub fn bytes_length(&mut self) -> Result<Option<usize>, WireError> {
        let length = self.array_or_bytes_length()?;
        length.map(|bytes| self.check_length(bytes, 1)).transpose()
    }

    /// Reads the length of a non-nullable array. Each element must occupy at least `element_bytes_min` bytes.
    #[inline]
    pub fn array_length(&mut self, element_bytes_min: usize) -> Result<usize, WireError> {
        self.nullable_array_length(element_bytes_min)?.ok_or(WireError::UnexpectedNull)
    }

    /// Reads the length of an array, or `None` for null. The elements count against the frame's
    /// [`ELEMENTS_MAX`].
    #[inline]
    pub fn nullable_array_length(&mut self, element_bytes_min: usize) -> Result<Option<usize>, WireError> {
        let Some(count) = self.array_or_bytes_length()? else { return Ok(None) };
        self.check_length(count, element_bytes_min.max(1))?;
        let elements_left = self.limits.elements_left.checked_sub(count);
        self.limits.elements_left = elements_left.ok_or(WireError::TooManyElements)?;
        Ok(Some(count))
    }

    /// An array of 32-bit integers that may not be null.
    pub fn i32_array(&mut self) -> Result<Vec<i32>, WireError> {
        let count = self.array_length(4)?;
        let mut values = Vec::with_capacity(count);
        for _ in 0..count {
            values.push(self.i32()?);
        }
        Ok(values)
    }

    /// Ends a struct that has no known tagged fields, skipping any that a newer peer sent.
    #[inline]
    pub fn end_struct(&mut self) -> Result<(), WireError> {
        self.tagged_fields(|_, _| Ok(false))
    }

    /// Reads the tagged fields that end a struct. `read_field` is called with the tag and the bytes of each field.
    /// It returns whether it recognises the field, and if so must have read all of the bytes. Does nothing in
    /// a version that is not flexible.
    #[inline]
    pub fn tagged_fields(
        &mut self,
        mut read_field: impl FnMut(u32, &mut Reader<'a>) -> Result<bool, WireError>,
    ) -> Result<(), WireError> {
        if !self.flexible {
            return Ok(());
        }
        let count = self.unsigned_varint()?;
        for _ in 0..count {
            let tag = self.unsigned_varint()?;
            let size = self.unsigned_varint()? as usize;
            let mut field = Reader { bytes: self.take(size)?, flexible: self.flexible, limits: self.limits };
            let is_known = read_field(tag, &mut field)?;
            self.limits = field.limits;
            if is_known && !field.bytes.is_empty() {
                return Err(WireError::TagSize { tag });
            }
            if !is_known {
                let tags_left = self.limits.unknown_tags_left.checked_sub(1);
                self.limits.unknown_tags_left = tags_left.ok_or(WireError::TooManyElements)?;
            }
        }
        Ok(())
    }

    #[inline]
    fn array_or_bytes_length(&mut self) -> Result<Option<usize>, WireError> {
        match self.flexible {
            true => self.compact_length(),
            false => signed_length(self.i32()?),
        }
    }

    #[inline]
    fn compact_length(&mut self) -> Result<Option<usize>, WireError> {
        Ok((self.unsigned_varint()? as usize).checked_sub(1))
    }

    #[inline]
    fn check_length(&self, count: usize, bytes_each: usize) -> Result<usize, WireError> {
        let needed = count as u64 * bytes_each as u64;
        if needed > self.bytes.len() as u64 {
            return Err(WireError::TooShort { needed, left: self.bytes.len() });
        }
        Ok(count)
    }
}

#[inline]
fn signed_length(length: i32) -> Result<Option<usize>, WireError> {
    match length {
        -1 => Ok(None),
        _ => usize::try_from(length).map(Some).map_err(|_| WireError::NegativeLength(length)),
    }
}

/// Reads an owned frame, and returns strings and byte fields as slices of the frame, without copying.
///
/// A slice keeps the whole frame's memory alive, so copy values that outlive the request (such as a client id
/// stored with a group member).
#[derive(Debug)]
pub struct FrameReader {
    frame: BytesMut,
    flexible: bool,
    limits: Limits,
}

impl FrameReader {
    /// Reads from the start of `frame`.
    #[must_use]
    pub fn new(frame: BytesMut, flexible: bool) -> Self {
        Self { frame, flexible, limits: Limits::FULL }
    }

    /// Sets whether subsequent reads use the compact forms.
    pub fn set_flexible(&mut self, flexible: bool) {
        self.flexible = flexible;
    }

    /// Consumes the reader and returns the unread bytes.
    #[must_use]
    pub fn into_rest(self) -> BytesMut {
        self.frame
    }

    /// The bytes that have not been read.
    #[must_use]
    pub fn rest(&self) -> &[u8] {
        &self.frame
    }

    /// Reads several values at once; the frame advances past them only when all could be read.
    #[inline]
    pub fn read<T>(
        &mut self,
        read_values: impl FnOnce(&mut Reader<'_>) -> Result<T, WireError>,
    ) -> Result<T, WireError> {
        let mut reader = Reader { bytes: &self.frame, flexible: self.flexible, limits: self.limits };
        let value = read_values(&mut reader)?;
        let consumed = self.frame.len() - reader.remaining();
        self.limits = reader.limits;
        self.frame.advance(consumed);
        Ok(value)
    }

    /// A string that may not be null.
    #[inline]
    pub fn string(&mut self) -> Result<StrBytes, WireError> {
        self.nullable_string()?.ok_or(WireError::UnexpectedNull)
    }

    /// A string or null.
    #[inline]
    pub fn nullable_string(&mut self) -> Result<Option<StrBytes>, WireError> {
        let Some(length) = self.read(|reader| reader.string_length())? else { return Ok(None) };
        let bytes = self.frame.split_to(length).freeze();
        StrBytes::from_utf8(bytes).map(Some).map_err(|_| WireError::NotUtf8)
    }

    /// A byte or records field, or null.
    #[inline]
    pub fn nullable_bytes(&mut self) -> Result<Option<BytesMut>, WireError> {
        let length = self.read(|reader| reader.bytes_length())?;
        Ok(length.map(|bytes| self.frame.split_to(bytes)))
    }

    /// Reads a non-nullable array. Each element must occupy at least `element_bytes_min` bytes.
    #[inline]
    pub fn array<T>(
        &mut self,
        element_bytes_min: usize,
        mut read_element: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Vec<T>, WireError> {
        let count = self.read(|reader| reader.array_length(element_bytes_min))?;
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(read_element(self)?);
        }
        Ok(elements)
    }

    /// Like [`FrameReader::array`], but returns `None` for null.
    pub fn nullable_array<T>(
        &mut self,
        element_bytes_min: usize,
        mut read_element: impl FnMut(&mut Self) -> Result<T, WireError>,
    ) -> Result<Option<Vec<T>>, WireError> {
        let Some(count) = self.read(|reader| reader.nullable_array_length(element_bytes_min))? else {
            return Ok(None);
        };
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(read_element(self)?);
        }
        Ok(Some(elements))
    }

    /// Ends a struct without known tagged fields.
    #[inline]
    pub fn end_struct(&mut self) -> Result<(), WireError> {
        self.read(|reader| reader.end_struct())
    }
}
