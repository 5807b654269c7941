//! The frames of a peer connection: a fixed header, a table of part lengths, and the parts.
//!
//! Pure. The sender encodes the header and table into [`Bytes`] and passes the parts on without copying. The
//! receiver allocates one buffer of the exact size per frame, and the parts are slices of that buffer.
//!
//! ```text
//!  0 magic u32   4 header crc u32   8 body crc u32   12 body bytes u32
//! 16 version u16 18 part count u16 20 source shard u16 22 target shard u16
//! 24 group u64  32 kind u8  33 zero [7]  40 small [24]                      64: end of the header
//! 64 part lengths: part count × u32, then the parts; together "body bytes"     (all little-endian)
//! ```
//!
//! **Checksums** are CRC-32C. The header checksum covers bytes 8 to 63, which include the body's checksum and
//! length. Until the header checksum is verified, no length is trusted and nothing is allocated.
//!
//! The body checksum covers the table and every part. This includes record batches, although they carry their
//! own CRC, because Kafka's CRC does not cover the base offset, length, leader epoch or magic. The receiver
//! of a verified frame need not check the batches again. The sender derives the body checksum from the
//! batches' known checksums ([`KnownChecksum`]), so each batch is checksummed once per node.
//!
//! Invariants:
//! - A length is validated before any memory is allocated for it.
//! - A peer that sends only a header causes an allocation of at most [`INITIAL_CAPACITY_BYTES`]. The buffer doubles
//!   only as bytes arrive.

use std::mem::{MaybeUninit, offset_of, size_of};

use bytes::{Bytes, BytesMut};
pub use chronik_net_codec::peer_protocol::{BODY_BYTES_MAX, FRAGMENTS_FROM, UNFRAGMENTED_BODY_BYTES_MAX};
use zerocopy::byteorder::little_endian::{U16, U32, U64};
use zerocopy::{FromBytes, FromZeros, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::crc_combine::combine;

/// First bytes of every frame: "CHRK".
pub const MAGIC: [u8; 4] = *b"CHRK";
/// Size of the header.
pub const HEADER_BYTES: usize = 64;
/// Size of the header area that is reserved for the caller.
pub const INLINE_DATA_BYTES: usize = 24;
/// Maximum number of parts in a frame. Enough for 1 MiB of the smallest record batches (61 bytes plus one
/// record each).
pub const PARTS_MAX: usize = 16_384;
/// The largest kind that callers may use. Higher kinds are reserved for the peer connection itself.
pub const KIND_MAX: u8 = 238;
/// A piece of a frame (`fragments.rs`).
pub(super) const KIND_FRAGMENT: u8 = 239;
/// Maximum body size of a control frame: a handshake or a refusal.
pub const CONTROL_BODY_BYTES_MAX: usize = 512;
/// Maximum initial allocation for a frame. The memory is not written to until the body arrives. The size
/// equals the amount that Raft packs into one message, so the buffer for such a message is never reallocated.
pub const INITIAL_CAPACITY_BYTES: usize = 1 << 20;
/// The rest of a frame is received directly into the frame's buffer if at least this many bytes are missing.
const DIRECT_BYTES_MIN: usize = 16 << 10;
/// Size of the blocks that headers and tables are allocated from: one allocation per roughly 200 frames.
const ARENA_BYTES: usize = 16 << 10;
/// Header version of control frames. Their layout never changes, because they are used to negotiate the
/// version.
pub(super) const CONTROL_VERSION: u16 = 0;
const LENGTH_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct Header {
    magic: [u8; 4],
    header_crc: U32,
    body_crc: U32,
    body_bytes: U32,
    version: U16,
    part_count: U16,
    source_shard: U16,
    target_shard: U16,
    group: U64,
    kind: u8,
    reserved: [u8; 7],
    inline_data: [u8; INLINE_DATA_BYTES],
}

const _: () = assert!(size_of::<Header>() == HEADER_BYTES);
const _: () = assert!(offset_of!(Header, group) == 24 && offset_of!(Header, inline_data) == 40);
const _: () = assert!(PARTS_MAX <= u16::MAX as usize && BODY_BYTES_MAX <= u32::MAX as usize);
const HEADER_CHECKSUM_START: usize = offset_of!(Header, body_crc);

impl Header {
    fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.as_bytes()[HEADER_CHECKSUM_START..])
    }
}

/// A message between shards of two nodes. The peer connection does not interpret it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The caller-defined message type, from 1 to [`KIND_MAX`].
    pub kind: u8,
    /// The sending shard. Set by the peer connection when the frame is sent.
    pub source_shard: u16,
    /// The destination shard on the receiving node.
    pub target_shard: u16,
    /// The Raft group that the frame belongs to, if any.
    pub group: u64,
    /// A small fixed-size area in the header, in which the caller can send a few fields without a payload
    /// slice.
    pub small: [u8; INLINE_DATA_BYTES],
    /// The payload. It is sent without copying, and received as slices of one buffer.
    pub parts: Vec<Bytes>,
    /// Checksums that the sender already knows, in part order. Empty in a received frame.
    pub sums: Vec<KnownChecksum>,
}

/// The known CRC-32C of a part, from a given byte to the end of the part. If the checksum is wrong, the
/// receiver rejects the frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KnownChecksum {
    /// Index of the part.
    pub part: usize,
    /// Number of leading bytes that the checksum does not cover.
    pub from: usize,
    /// The checksum.
    pub crc: u32,
}

impl Frame {
    /// Creates a frame without payload.
    #[must_use]
    pub fn new(kind: u8, target_shard: u16, group: u64) -> Self {
        Self {
            kind,
            source_shard: 0,
            target_shard,
            group,
            small: [0; INLINE_DATA_BYTES],
            parts: Vec::new(),
            sums: Vec::new(),
        }
    }

    /// Returns the encoded size in bytes.
    #[must_use]
    pub fn wire_bytes(&self) -> usize {
        HEADER_BYTES + self.body_bytes()
    }

    fn body_bytes(&self) -> usize {
        self.parts.iter().map(|part| LENGTH_BYTES + part.len()).sum()
    }

    /// Checks that a caller may send this frame to a peer that negotiated `version`.
    ///
    /// # Errors
    /// If the kind, the number of parts or the size is out of bounds.
    pub fn check(&self, version: u16) -> Result<(), FrameError> {
        if self.kind == 0 || self.kind > KIND_MAX {
            return Err(FrameError::Kind { kind: self.kind });
        }
        if self.parts.len() > PARTS_MAX {
            return Err(FrameError::Parts);
        }
        let bytes = self.body_bytes();
        let max = if version < FRAGMENTS_FROM { UNFRAGMENTED_BODY_BYTES_MAX } else { BODY_BYTES_MAX };
        if bytes > max {
            return Err(FrameError::TooLong { bytes, max });
        }
        Ok(())
    }
}

/// An invalid frame. The rest of the stream is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The other side is not a chronik node.
    #[error("the other side does not use chronik's inter-node protocol (is a client using the raft port?)")]
    Magic,
    /// The header is corrupt.
    #[error("a frame header fails its checksum")]
    HeaderChecksum,
    /// The body is corrupt.
    #[error("a frame of {bytes} bytes fails its checksum")]
    BodyChecksum {
        /// Length of the body.
        bytes: usize,
    },
    /// The frame's version differs from the negotiated version.
    #[error("frame has version {got}, but the negotiated version is {expected:?}")]
    Version {
        /// The version in the frame.
        got: u16,
        /// The negotiated version, or `None` before the handshake has completed.
        expected: Option<u16>,
    },
    /// The body exceeds the size limit.
    #[error("frame of {bytes} bytes exceeds the limit of {max} bytes")]
    TooLong {
        /// Length of the body.
        bytes: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The part lengths do not add up to the body length, or there are too many parts.
    #[error("the part lengths of a frame do not add up to its length, or it has more than {PARTS_MAX} parts")]
    Parts,
    /// The kind is invalid, or reserved bytes are not zero.
    #[error("frame has an invalid kind ({kind}) or non-zero reserved bytes")]
    Kind {
        /// The kind in the frame.
        kind: u8,
    },
}

/// Encodes frame headers. One per connection.
#[derive(Debug, Default)]
pub struct Encoder {
    arena: BytesMut,
}

impl Encoder {
    /// Calls `emit_slice` with the slices of a frame in order: the header and table as one slice, then each part
    /// without copying.
    ///
    /// # Panics
    /// If the frame is out of bounds: see [`Frame::check`].
    pub fn encode(&mut self, frame: Frame, version: u16, mut emit_slice: impl FnMut(Bytes)) {
        let part_count = u16::try_from(frame.parts.len()).expect("parts are bounded");
        let body_bytes = u32::try_from(frame.body_bytes()).expect("a body is bounded");
        assert!(
            body_bytes as usize <= UNFRAGMENTED_BODY_BYTES_MAX,
            "a frame body of {body_bytes} bytes is too large to send in one piece"
        );
        let header_and_table_bytes = HEADER_BYTES + LENGTH_BYTES * frame.parts.len();
        if self.arena.capacity() < header_and_table_bytes {
            self.arena = BytesMut::with_capacity(header_and_table_bytes.max(ARENA_BYTES));
        }
        self.arena.extend_from_slice(&[0; HEADER_BYTES]);
        put_length_table(&frame.parts, &mut self.arena);
        let mut front = self.arena.split();
        let mut body_crc = crc32c::crc32c(&front[HEADER_BYTES..]);
        let mut known_checksums = frame.sums.iter().peekable();
        for (index, part) in frame.parts.iter().enumerate() {
            let known_checksum = known_checksums.next_if(|checksum| checksum.part == index);
            let (front, rest) = part.split_at(known_checksum.map_or(part.len(), |checksum| checksum.from));
            body_crc = crc32c::crc32c_append(body_crc, front);
            if let Some(checksum) = known_checksum {
                body_crc =
                    combine(body_crc, checksum.crc, u32::try_from(rest.len()).expect("a body is bounded"));
            }
        }
        let mut header = Header {
            magic: MAGIC,
            header_crc: U32::ZERO,
            body_crc: body_crc.into(),
            body_bytes: body_bytes.into(),
            version: version.into(),
            part_count: part_count.into(),
            source_shard: frame.source_shard.into(),
            target_shard: frame.target_shard.into(),
            group: frame.group.into(),
            kind: frame.kind,
            reserved: [0; 7],
            inline_data: frame.small,
        };
        header.header_crc = header.checksum().into();
        front[..HEADER_BYTES].copy_from_slice(header.as_bytes());
        emit_slice(front.freeze());
        frame.parts.into_iter().for_each(emit_slice);
    }
}

struct PartialFrame {
    header: Header,
    /// A `Vec`, because unlike `BytesMut` it can grow by exactly the requested amount.
    body: Vec<u8>,
    body_bytes: usize,
    crc: u32,
}

/// Splits a byte stream into frames. One per connection.
pub struct Decoder {
    version: Option<u16>,
    header: Header,
    header_bytes: usize,
    partial: Option<PartialFrame>,
}

impl Default for Decoder {
    fn default() -> Self {
        Self { version: None, header: Header::new_zeroed(), header_bytes: 0, partial: None }
    }
}

impl Decoder {
    /// Sets the negotiated version, which all frames except control frames must have. Until this is called,
    /// only control frames are accepted.
    pub fn set_version(&mut self, version: u16) {
        self.version = Some(version);
    }

    /// Consumes bytes from the front of `input` until a frame is complete or the input is exhausted.
    ///
    /// # Errors
    /// [`FrameError`]. The rest of the stream is then unreadable.
    pub fn feed(&mut self, input: &mut &[u8]) -> Result<Option<Frame>, FrameError> {
        if self.partial.is_none() && !self.feed_header(input)? {
            return Ok(None);
        }
        if let Some(partial) = self.partial.as_mut() {
            let take_bytes = input.len().min(partial.body_bytes - partial.body.len());
            partial.reserve(take_bytes);
            partial.crc = crc32c::crc32c_append(partial.crc, &input[..take_bytes]);
            partial.body.extend_from_slice(&input[..take_bytes]);
            *input = &input[take_bytes..];
        }
        self.take_complete()
    }

    /// Reads the header. Returns true once it is complete and valid.
    fn feed_header(&mut self, input: &mut &[u8]) -> Result<bool, FrameError> {
        let take_bytes = input.len().min(HEADER_BYTES - self.header_bytes);
        let filled = self.header_bytes + take_bytes;
        self.header.as_mut_bytes()[self.header_bytes..filled].copy_from_slice(&input[..take_bytes]);
        self.header_bytes = filled;
        *input = &input[take_bytes..];
        let magic_bytes = filled.min(MAGIC.len());
        if self.header.magic[..magic_bytes] != MAGIC[..magic_bytes] {
            return Err(FrameError::Magic);
        }
        if filled < HEADER_BYTES {
            return Ok(false);
        }
        self.header_bytes = 0;
        let body_bytes = self.check_header()?;
        let body = Vec::with_capacity(body_bytes.min(INITIAL_CAPACITY_BYTES));
        self.partial = Some(PartialFrame { header: self.header, body, body_bytes, crc: 0 });
        Ok(true)
    }

    fn check_header(&self) -> Result<usize, FrameError> {
        let header = &self.header;
        if header.header_crc.get() != header.checksum() {
            return Err(FrameError::HeaderChecksum);
        }
        let is_control = header.kind > KIND_FRAGMENT;
        let expected = if is_control { Some(CONTROL_VERSION) } else { self.version };
        let got = header.version.get();
        if expected != Some(got) {
            return Err(FrameError::Version { got, expected });
        }
        if header.kind == 0 || header.reserved != [0; 7] {
            return Err(FrameError::Kind { kind: header.kind });
        }
        let bytes = header.body_bytes.get() as usize;
        let max = if is_control { CONTROL_BODY_BYTES_MAX } else { UNFRAGMENTED_BODY_BYTES_MAX };
        if bytes > max {
            return Err(FrameError::TooLong { bytes, max });
        }
        let part_count = usize::from(header.part_count.get());
        if part_count > PARTS_MAX || part_count * LENGTH_BYTES > bytes || (part_count == 0 && bytes > 0) {
            return Err(FrameError::Parts);
        }
        Ok(bytes)
    }

    /// Returns the buffer into which the rest of a large frame can be received directly, or `None` if few or
    /// no bytes of a frame are missing.
    pub fn direct_space(&mut self) -> Option<&mut [MaybeUninit<u8>]> {
        let partial = self.partial.as_mut()?;
        let missing = partial.body_bytes - partial.body.len();
        if missing < DIRECT_BYTES_MIN {
            return None;
        }
        partial.reserve(1);
        let space = partial.body.spare_capacity_mut();
        let length = space.len().min(missing);
        Some(&mut space[..length])
    }

    /// Records that `count` bytes were received into [`Self::direct_space`]. Returns the frame if it is
    /// complete.
    ///
    /// # Errors
    /// If the frame is complete and corrupt.
    ///
    /// # Safety
    /// The first `count` bytes of that buffer must have been written.
    pub unsafe fn direct_received(&mut self, count: usize) -> Result<Option<Frame>, FrameError> {
        let Some(partial) = self.partial.as_mut() else { return Ok(None) };
        let previous_length = partial.body.len();
        let length = previous_length + count;
        assert!(
            length <= partial.body_bytes.min(partial.body.capacity()),
            "received beyond the end of a frame"
        );
        // SAFETY: the caller has written these bytes, and they are within the capacity.
        unsafe { partial.body.set_len(length) };
        partial.crc = crc32c::crc32c_append(partial.crc, &partial.body[previous_length..]);
        self.take_complete()
    }

    /// Whether a frame is partially received.
    #[must_use]
    pub fn is_within_frame(&self) -> bool {
        self.partial.is_some() || self.header_bytes > 0
    }

    /// Bytes allocated for the frame that is being received.
    #[must_use]
    pub fn allocated_bytes(&self) -> usize {
        self.partial.as_ref().map_or(0, |partial| partial.body.capacity())
    }

    fn take_complete(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(partial) = self.partial.take_if(|partial| partial.body.len() == partial.body_bytes) else {
            return Ok(None);
        };
        let header = &partial.header;
        if partial.crc != header.body_crc.get() {
            return Err(FrameError::BodyChecksum { bytes: partial.body_bytes });
        }
        Ok(Some(Frame {
            kind: header.kind,
            source_shard: header.source_shard.get(),
            target_shard: header.target_shard.get(),
            group: header.group.get(),
            small: header.inline_data,
            parts: split_parts(Bytes::from(partial.body), usize::from(header.part_count.get()))?,
            sums: Vec::new(),
        }))
    }
}

/// Splits a body into its parts. The caller must have checked that the table fits in the body.
pub(super) fn split_parts(body: Bytes, part_count: usize) -> Result<Vec<Bytes>, FrameError> {
    let (table, _) = body.split_at(part_count * LENGTH_BYTES);
    let mut position = table.len();
    let mut parts = Vec::with_capacity(part_count);
    for length in table.as_chunks::<LENGTH_BYTES>().0 {
        let length = U32::from_bytes(*length).get() as usize;
        let end = position.checked_add(length).filter(|end| *end <= body.len()).ok_or(FrameError::Parts)?;
        parts.push(body.slice(position..end));
        position = end;
    }
    if position != body.len() {
        return Err(FrameError::Parts);
    }
    Ok(parts)
}

fn put_length_table(parts: &[Bytes], out: &mut BytesMut) {
    for part in parts {
        let length = u32::try_from(part.len()).expect("a body is bounded");
        out.extend_from_slice(&length.to_le_bytes());
    }
}

/// Encodes the table of part lengths that starts a body.
pub(super) fn encode_length_table(parts: &[Bytes]) -> Bytes {
    let mut table = BytesMut::with_capacity(parts.len() * LENGTH_BYTES);
    put_length_table(parts, &mut table);
    table.freeze()
}

impl PartialFrame {
    /// Ensures that `additional` additional bytes fit, doubling the buffer up to the frame's length.
    fn reserve(&mut self, additional: usize) {
        let filled_bytes = self.body.len();
        if self.body.capacity() - filled_bytes >= additional {
            return;
        }
        let new_capacity = (self.body.capacity() * 2).max(filled_bytes + additional).min(self.body_bytes);
        self.body.reserve_exact(new_capacity - filled_bytes);
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::peer_frame::*;
