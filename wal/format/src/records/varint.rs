//! Zigzag varints as protobuf writes them, and a reader over a slice that never goes past its end.

use bytes::{BufMut, BytesMut};

/// Bytes of the longest 32-bit and 64-bit varint.
pub(super) const VARINT_BYTES_MAX: u32 = 5;
pub(super) const VARLONG_BYTES_MAX: u32 = 10;

/// Reads from the front of a slice. Every method returns `None` if too few bytes remain.
#[derive(Clone, Debug)]
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Returns the unread bytes.
    pub(super) fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    pub(super) fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.bytes.split_at_checked(count)?;
        self.bytes = rest;
        Some(taken)
    }

    /// Reads a 32-bit zigzag varint. Also returns `None` if it is longer than five bytes or overflows.
    #[inline]
    pub(super) fn varint(&mut self) -> Option<i32> {
        let raw = u32::try_from(self.unsigned_varint(VARINT_BYTES_MAX)?).ok()?;
        Some(((raw >> 1) as i32) ^ -((raw & 1) as i32))
    }

    /// Reads a 64-bit zigzag varint. Also returns `None` if it is longer than ten bytes.
    #[inline]
    pub(super) fn varlong(&mut self) -> Option<i64> {
        let raw = self.unsigned_varint(VARLONG_BYTES_MAX)?;
        Some(((raw >> 1) as i64) ^ -((raw & 1) as i64))
    }

    /// Reads a length-prefixed byte string. As in Kafka, any negative length means null.
    #[inline]
    pub(super) fn nullable_bytes(&mut self) -> Option<Option<&'a [u8]>> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.take(length).map(Some),
            Err(_) => Some(None),
        }
    }

    #[inline]
    fn unsigned_varint(&mut self, bytes_max: u32) -> Option<u64> {
        // Most numbers of a record are below 64.
        let (&first, rest) = self.bytes.split_first()?;
        if first < 0x80 {
            self.bytes = rest;
            return Some(u64::from(first));
        }
        // Most others are lengths below 8 KiB.
        if let [second @ ..0x80, rest @ ..] = rest {
            self.bytes = rest;
            return Some(u64::from(first & 0x7f) | u64::from(*second) << 7);
        }
        self.long_unsigned_varint(bytes_max)
    }

    fn long_unsigned_varint(&mut self, bytes_max: u32) -> Option<u64> {
        let mut value = 0;
        for index in 0..bytes_max {
            let byte = *self.bytes.get(index as usize)?;
            let bits = u64::from(byte & 0x7f);
            let shifted = bits << (7 * index);
            if shifted >> (7 * index) != bits {
                return None;
            }
            value |= shifted;
            if byte < 0x80 {
                self.bytes = &self.bytes[index as usize + 1..];
                return Some(value);
            }
        }
        None
    }
}

/// Appends a 64-bit zigzag varint. For a value that fits in 32 bits, the bytes equal those of a 32-bit
/// varint.
pub(super) fn put_varlong(output: &mut BytesMut, value: i64) {
    let mut raw = ((value << 1) ^ (value >> 63)) as u64;
    while raw >= 0x80 {
        output.put_u8(raw as u8 | 0x80);
        raw >>= 7;
    }
    output.put_u8(raw as u8);
}

/// Returns the number of bytes that [`put_varlong`] writes.
pub(super) fn varlong_bytes(value: i64) -> usize {
    let raw = ((value << 1) ^ (value >> 63)) as u64;
    let bits = 64 - (raw | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}
