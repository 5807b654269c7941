//! Splits a byte stream into frames: a 4-byte big-endian length, followed by that many bytes.
//!
//! Pure: takes bytes and returns frames without their length prefix. Owned by the read side of one
//! connection.
//!
//! Invariants:
//! - A length is validated before any memory is allocated for it.
//! - The buffer of a complete frame is exactly as large as the frame, so slices of the frame keep no other
//!   memory alive.
//! - A client that sends only a length prefix causes an allocation of at most [`INITIAL_CAPACITY_BYTES`], and that
//!   memory is not written to. The buffer doubles only as bytes arrive.

use std::mem::MaybeUninit;

use bytes::{Bytes, BytesMut};

/// Default value of `socket.request.max.bytes`.
pub const FRAME_BYTES_MAX: usize = 104_857_600;
/// Maximum initial allocation for a frame, before its body has arrived.
pub const INITIAL_CAPACITY_BYTES: usize = 1 << 20;
/// The rest of a frame is received directly into the frame's buffer if at least this many bytes are missing.
/// With fewer bytes, it is cheaper to read several frames in one system call and copy them.
pub const DIRECT_BYTES_MIN: usize = 16 << 10;
const PREFIX_BYTES: usize = 4;

/// A frame length outside the allowed range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid frame length of {length} bytes: must be between 1 and {max_bytes} (socket.request.max.bytes)"
)]
pub struct FrameError {
    /// The length that was read. It is signed in the protocol.
    pub length: i32,
    /// Maximum allowed length in bytes.
    pub max_bytes: usize,
}

#[derive(Debug)]
struct PartialFrame {
    /// A `Vec`, because unlike `BytesMut` it can grow by exactly the requested amount.
    buffer: Vec<u8>,
    length: usize,
}

/// Reassembles frames from a byte stream, holding the partially received frame.
#[derive(Debug)]
pub struct FrameReader {
    max_bytes: usize,
    prefix: [u8; PREFIX_BYTES],
    prefix_filled_bytes: usize,
    partial: Option<PartialFrame>,
}

impl FrameReader {
    /// Creates a reader that rejects frames larger than `max_bytes`.
    #[must_use]
    pub fn new(max_bytes: usize) -> Self {
        Self { max_bytes, prefix: [0; PREFIX_BYTES], prefix_filled_bytes: 0, partial: None }
    }

    /// Sets the maximum frame size, starting with the next frame.
    pub fn set_limit(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    /// Consumes bytes from the front of `input` until a frame is complete or the input is exhausted.
    ///
    /// # Errors
    /// If a length is not positive or exceeds the limit. The rest of the stream is then unreadable.
    pub fn feed(&mut self, input: &mut &[u8]) -> Result<Option<BytesMut>, FrameError> {
        if self.partial.is_none() && !self.feed_prefix(input)? {
            return Ok(None);
        }
        if let Some(partial) = self.partial.as_mut() {
            let take_bytes = input.len().min(partial.length - partial.buffer.len());
            partial.reserve(take_bytes);
            partial.buffer.extend_from_slice(&input[..take_bytes]);
            *input = &input[take_bytes..];
        }
        Ok(self.take_complete())
    }

    /// Reads the length prefix. Returns true once the prefix is complete.
    fn feed_prefix(&mut self, input: &mut &[u8]) -> Result<bool, FrameError> {
        let take_bytes = input.len().min(PREFIX_BYTES - self.prefix_filled_bytes);
        self.prefix[self.prefix_filled_bytes..self.prefix_filled_bytes + take_bytes]
            .copy_from_slice(&input[..take_bytes]);
        self.prefix_filled_bytes += take_bytes;
        *input = &input[take_bytes..];
        if self.prefix_filled_bytes < PREFIX_BYTES {
            return Ok(false);
        }
        self.prefix_filled_bytes = 0;
        let length = i32::from_be_bytes(self.prefix);
        match usize::try_from(length) {
            Ok(bytes) if bytes > 0 && bytes <= self.max_bytes => {
                let buffer = Vec::with_capacity(bytes.min(INITIAL_CAPACITY_BYTES));
                self.partial = Some(PartialFrame { buffer, length: bytes });
                Ok(true)
            }
            _ => Err(FrameError { length, max_bytes: self.max_bytes }),
        }
    }

    /// Returns the buffer into which the rest of a large frame can be received directly, or `None` if few or
    /// no bytes of a frame are missing.
    pub fn direct_space(&mut self) -> Option<&mut [MaybeUninit<u8>]> {
        let partial = self.partial.as_mut()?;
        let missing = partial.length - partial.buffer.len();
        if missing < DIRECT_BYTES_MIN {
            return None;
        }
        partial.reserve(1);
        let space = partial.buffer.spare_capacity_mut();
        let length = space.len().min(missing);
        Some(&mut space[..length])
    }

    /// Records that `count` bytes were received into [`Self::direct_space`]. Returns the frame if it is
    /// complete.
    ///
    /// # Safety
    /// The first `count` bytes of that buffer must have been written.
    pub unsafe fn direct_received(&mut self, count: usize) -> Option<BytesMut> {
        let partial = self.partial.as_mut()?;
        let length = partial.buffer.len() + count;
        assert!(
            length <= partial.length.min(partial.buffer.capacity()),
            "received beyond the end of a frame"
        );
        // SAFETY: the caller has written these bytes, and they are within the capacity.
        unsafe { partial.buffer.set_len(length) };
        self.take_complete()
    }

    /// Whether a frame is partially received.
    #[must_use]
    pub fn is_within_frame(&self) -> bool {
        self.partial.is_some() || self.prefix_filled_bytes > 0
    }

    /// Bytes allocated for the frame that is being received.
    #[must_use]
    pub fn allocated_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.buffer.capacity())
    }

    fn take_complete(&mut self) -> Option<BytesMut> {
        let partial = self.partial.take_if(|partial| partial.buffer.len() == partial.length)?;
        // Neither conversion copies: the vector is full and not shared.
        Some(BytesMut::from(Bytes::from(partial.buffer)))
    }
}

impl PartialFrame {
    /// Ensures that `additional` additional bytes fit, doubling the buffer up to the frame's length.
    fn reserve(&mut self, additional: usize) {
        let filled_bytes = self.buffer.len();
        if self.buffer.capacity() - filled_bytes >= additional {
            return;
        }
        let new_capacity = (self.buffer.capacity() * 2).max(filled_bytes + additional).min(self.length);
        self.buffer.reserve_exact(new_capacity - filled_bytes);
    }
}

#[doc(hidden)]
pub use crate::former::frame_reader::*;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode_frames(frames: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            bytes.extend_from_slice(&i32::try_from(frame.len()).unwrap().to_be_bytes());
            bytes.extend_from_slice(frame);
        }
        bytes
    }

    fn read(reader: &mut FrameReader, mut input: &[u8]) -> Result<Vec<BytesMut>, FrameError> {
        let mut frames = Vec::new();
        while !input.is_empty() {
            frames.extend(reader.feed(&mut input)?);
        }
        Ok(frames)
    }

    #[test]
    fn frames_split_at_every_byte_are_reassembled() {
        let frames = vec![vec![1], vec![2; 300], vec![3, 4, 5], vec![6; 70]];
        let bytes = encode_frames(&frames);
        for split in 0..=bytes.len() {
            let mut reader = FrameReader::new(FRAME_BYTES_MAX);
            let mut got = read(&mut reader, &bytes[..split]).unwrap();
            got.extend(read(&mut reader, &bytes[split..]).unwrap());
            assert_eq!(got, frames, "split at {split}");
            assert!(!reader.is_within_frame());
        }
        let mut reader = FrameReader::new(FRAME_BYTES_MAX);
        let got: Vec<_> = bytes.iter().flat_map(|byte| read(&mut reader, &[*byte]).unwrap()).collect();
        assert_eq!(got, frames);
    }

    #[test]
    fn lengths_out_of_bounds_are_rejected_before_anything_is_allocated() {
        for length in [0, -1, i32::MIN, 101, i32::MAX] {
            let mut reader = FrameReader::new(100);
            let error = reader.feed(&mut &length.to_be_bytes()[..]).unwrap_err();
            assert_eq!(error, FrameError { length, max_bytes: 100 });
            assert_eq!(reader.allocated_bytes(), 0);
        }
        assert!(FrameReader::new(100).feed(&mut &100i32.to_be_bytes()[..]).is_ok());
        // "GET / HTTP/1.1" read as a length is over a gigabyte.
        assert!(FrameReader::new(FRAME_BYTES_MAX).feed(&mut &b"GET / HTTP/1.1"[..]).is_err());
    }

    #[test]
    fn prefix_alone_allocates_little_and_buffer_grows_as_bytes_arrive() {
        let mut reader = FrameReader::new(FRAME_BYTES_MAX);
        reader.feed(&mut &i32::try_from(FRAME_BYTES_MAX).unwrap().to_be_bytes()[..]).unwrap();
        assert!(reader.allocated_bytes() <= INITIAL_CAPACITY_BYTES);
        let chunk = vec![7; 64 << 10];
        let mut sent = 0;
        while sent < 3 * INITIAL_CAPACITY_BYTES {
            assert!(reader.feed(&mut &chunk[..]).unwrap().is_none());
            sent += chunk.len();
            assert!(reader.allocated_bytes() <= (2 * sent).max(INITIAL_CAPACITY_BYTES));
        }
    }

    #[test]
    fn a_large_frame_is_received_in_place_and_has_its_exact_size() {
        let length = 3 * INITIAL_CAPACITY_BYTES + 123;
        let mut reader = FrameReader::new(FRAME_BYTES_MAX);
        reader.feed(&mut &i32::try_from(length).unwrap().to_be_bytes()[..]).unwrap();
        let mut received = 0;
        let mut frame = None;
        let mut end = std::ptr::null();
        while let Some(space) = reader.direct_space() {
            let count = space.len().min(100_000);
            end = space[count..].as_ptr().cast::<u8>();
            space[..count].fill(MaybeUninit::new(9));
            received += count;
            // SAFETY: filled just above.
            frame = unsafe { reader.direct_received(count) };
            assert!(frame.is_none() || received == length);
        }
        let rest = vec![9; length - received];
        if frame.is_none() {
            frame = reader.feed(&mut &rest[..]).unwrap();
            end = end.wrapping_add(rest.len());
        }
        let frame = frame.unwrap();
        assert_eq!((frame.len(), frame.capacity()), (length, length));
        assert_eq!(frame.as_ptr_range().end, end, "the frame was copied when it was complete");
        assert!(frame.iter().all(|byte| *byte == 9));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn reassembles_any_frames_from_any_chunks(
            frames in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..200), 0..20),
            pieces in prop::collection::vec(1usize..150, 1..50),
        ) {
            let bytes = encode_frames(&frames);
            let mut reader = FrameReader::new(1_000);
            let (mut got, mut rest) = (Vec::new(), &bytes[..]);
            for piece in pieces.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (now, later) = rest.split_at((*piece).min(rest.len()));
                got.extend(read(&mut reader, now).unwrap());
                rest = later;
            }
            prop_assert_eq!(got, frames);
        }

        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..500)) {
            let mut reader = FrameReader::new(300);
            let _ = read(&mut reader, &bytes);
        }
    }
}
