//! The on-disk format of the shard WAL: segment header, WAL write header and frame. A
//! *slot* is a file that holds one WAL segment at a time, and is reused for later segments. This module
//! contains only layouts and checksums. All numbers are little-endian.
//!
//! ```text
//! segment   | header block, 4 KiB | write | write | … | write with an end frame | unused |
//! write     | write header | frame | frame | … | zeros up to a multiple of 4 KiB |
//! frame     | frame header | payload |
//! ```
//!
//! Every checksum in a segment is seeded with the directory id, the shard and the segment's sequence number.
//! Data left by an earlier use of the slot therefore always fails verification (core/docs/safety.md, rules 1
//! to 3).
//!
//! A frame's checksum covers its header and its payload. If the payload is a record batch, the checksum
//! covers only the first 61 bytes of it, which include the batch's own CRC-32C over the rest. A torn write
//! can combine a new frame header with an old, self-consistent batch. Covering these 61 bytes is enough to
//! detect that (rule 2).

use zerocopy::little_endian::{I32, U16, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use crate::types::{NodeId, ShardId, WalSeq, WalWriteNumber};

mod header;
mod payload;

pub(crate) use header::batch_is_valid;
pub use header::{FRAME_HEADER_BYTES, FrameHeader, FrameInfo, FrameKind};
pub use payload::{
    DirectBatchPayload, OpenedSegment, PayloadError, decode_checkpoint, decode_opened, decode_state,
    encode_checkpoint, encode_opened, encode_state,
};

/// Block size of the WAL in bytes. O_DIRECT requires positions and lengths to be aligned to it, and every WAL
/// write is padded to a multiple of it (rule 1).
pub const BLOCK: usize = 4096;
/// Position of the first WAL write in a segment.
pub const FIRST_WRITE_POSITION: u64 = BLOCK as u64;
/// Number of leading bytes of a record batch that the frame checksum covers: the whole v2 batch header.
pub const BATCH_HEADER_BYTES: usize = 61;
/// The newest supported segment format. Newer formats are rejected (rule 25).
pub const FORMAT_VERSION: u32 = 2;
/// The format version of segments without directly written batches. Earlier releases can read it too.
const VERSION_WITHOUT_DIRECT_WRITES: u32 = 1;

const SEGMENT_MAGIC: [u8; 8] = *b"chronWAL";
const WRITE_MAGIC: u32 = u32::from_le_bytes(*b"turn");

/// The owner of a WAL. Every segment header contains all these fields, and a segment with another owner is
/// rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalIdentity {
    /// The node's Kafka broker id.
    pub node: NodeId,
    /// The random id of the data directory, generated once (see `identity`).
    pub directory: [u8; 16],
    /// The shard.
    pub shard: ShardId,
}

impl WalIdentity {
    /// Returns the seed for the checksums of a segment.
    ///
    /// The segments of a shard have distinct seeds for the first four billion sequence numbers, because a CRC
    /// distinguishes any two inputs that differ only within 32 consecutive bits.
    #[must_use]
    pub fn seed(&self, sequence: WalSeq) -> u32 {
        let crc = crc32c::crc32c(&self.directory);
        let crc = crc32c::crc32c_append(crc, &self.shard.0.to_le_bytes());
        crc32c::crc32c_append(crc, &sequence.0.to_le_bytes())
    }
}

/// The first bytes of a segment. The header fits in one sector, so a write of it is never torn.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct SegmentHeader {
    magic: [u8; 8],
    /// CRC-32C of the remaining header fields.
    crc: U32,
    version: U32,
    sequence: U64,
    oldest_live: U64,
    segment_len: U64,
    directory: [u8; 16],
    node: I32,
    shard: U16,
    reserved: [u8; 2],
}

const _: () = assert!(size_of::<SegmentHeader>() == 64);

/// Why a block is not a valid segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentHeaderError {
    /// All zeros: the segment's preparation never finished.
    Blank,
    /// The block is not blank, and its magic or checksum is wrong.
    Damaged,
    /// The format is newer than this program supports.
    Version(u32),
    /// Valid, but belongs to another directory, node or shard.
    Foreign,
}

/// The contents of a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    /// The segment's sequence number, which identifies this use of the slot.
    pub sequence: WalSeq,
    /// The oldest segment that held live data when the header was written. Older segments may have been
    /// overwritten.
    pub oldest_live: WalSeq,
    /// Length of the segment in bytes, header block included.
    pub len: u64,
    /// Whether the segment may refer to directly written batches.
    pub has_places: bool,
}

impl SegmentHeader {
    /// Encodes the header block of a segment.
    #[must_use]
    pub fn block(identity: &WalIdentity, info: SegmentInfo) -> Vec<u8> {
        Self::encode(
            identity,
            if info.has_places { FORMAT_VERSION } else { VERSION_WITHOUT_DIRECT_WRITES },
            info,
        )
    }

    /// Encodes the guard of the shared WAL with this id: the header of an empty segment whose format no build reads.
    pub(crate) fn guard_block(identity: &WalIdentity, version: u32, id: u64) -> Vec<u8> {
        let info = SegmentInfo {
            sequence: WalSeq(id),
            oldest_live: WalSeq(0),
            len: BLOCK as u64,
            has_places: false,
        };
        Self::encode(identity, version, info)
    }

    /// Returns the id in a guard, unless that is corrupt.
    pub(crate) fn guard_id(block: &[u8]) -> Option<u64> {
        let is_guard = matches!(Self::read_any(block), Err(SegmentHeaderError::Version(_)));
        Some(Self::read_from_prefix(block).ok().filter(|_| is_guard)?.0.sequence.get())
    }

    fn encode(identity: &WalIdentity, version: u32, info: SegmentInfo) -> Vec<u8> {
        let mut header = SegmentHeader {
            magic: SEGMENT_MAGIC,
            crc: U32::new(0),
            version: U32::new(version),
            sequence: U64::new(info.sequence.0),
            oldest_live: U64::new(info.oldest_live.0),
            segment_len: U64::new(info.len),
            directory: identity.directory,
            node: I32::new(identity.node.0),
            shard: U16::new(identity.shard.0),
            reserved: [0; 2],
        };
        header.crc = U32::new(crc32c::crc32c(&header.as_bytes()[12..]));
        let mut block = vec![0; BLOCK];
        block[..size_of::<SegmentHeader>()].copy_from_slice(header.as_bytes());
        block
    }

    /// Reads a header block.
    ///
    /// # Errors
    /// If the header is invalid, has an unknown format or belongs to another owner.
    pub fn read(block: &[u8], identity: &WalIdentity) -> Result<SegmentInfo, SegmentHeaderError> {
        match Self::read_any(block)? {
            (owner, info) if owner == *identity => Ok(info),
            _ => Err(SegmentHeaderError::Foreign),
        }
    }

    /// Reads a header block, regardless of its owner.
    ///
    /// # Errors
    /// If the header is invalid or has an unknown format.
    pub fn read_any(block: &[u8]) -> Result<(WalIdentity, SegmentInfo), SegmentHeaderError> {
        if block.iter().all(|&byte| byte == 0) {
            return Err(SegmentHeaderError::Blank);
        }
        let (header, _) = SegmentHeader::read_from_prefix(block).map_err(|_| SegmentHeaderError::Damaged)?;
        if header.magic != SEGMENT_MAGIC || header.crc.get() != crc32c::crc32c(&header.as_bytes()[12..]) {
            return Err(SegmentHeaderError::Damaged);
        }
        if header.version.get() > FORMAT_VERSION {
            return Err(SegmentHeaderError::Version(header.version.get()));
        }
        let owner = WalIdentity {
            node: NodeId(header.node.get()),
            directory: header.directory,
            shard: ShardId(header.shard.get()),
        };
        let info = SegmentInfo {
            sequence: WalSeq(header.sequence.get()),
            oldest_live: WalSeq(header.oldest_live.get()),
            len: header.segment_len.get(),
            has_places: header.version.get() > VERSION_WITHOUT_DIRECT_WRITES,
        };
        Ok((owner, info))
    }

    /// Returns whether the block starts with the segment magic, even if the header is otherwise invalid.
    #[must_use]
    pub fn has_magic(block: &[u8]) -> bool {
        block.starts_with(&SEGMENT_MAGIC)
    }
}

/// The header of one WAL write.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct WalWriteHeader {
    magic: U32,
    /// Seeded CRC-32C of the remaining header fields.
    crc: U32,
    write_number: U64,
    durable: U64,
    sequence: U64,
    body_len: U32,
    frames: U32,
    /// Seeded CRC-32C over the concatenation of all frame headers.
    frames_crc: U32,
    reserved: U32,
}

/// Size in bytes of the header of a WAL write.
pub const WAL_WRITE_HEADER_BYTES: usize = size_of::<WalWriteHeader>();
const _: () = assert!(WAL_WRITE_HEADER_BYTES == 48);

/// The contents of the header of one WAL write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalWriteInfo {
    /// The number of this WAL write.
    pub turn: WalWriteNumber,
    /// The newest WAL write known to be durable when this one was created. Never older than the preceding
    /// write.
    pub durable: WalWriteNumber,
    /// Total size of all frames in bytes.
    pub body_len: u32,
    /// Number of frames.
    pub frames: u32,
    /// Checksum over the frame headers.
    pub frames_crc: u32,
}

impl WalWriteInfo {
    /// Returns the number of bytes that the WAL write occupies in the segment.
    #[must_use]
    pub fn padded_len(&self) -> u64 {
        padded_write_len(self.body_len as usize) as u64
    }
}

/// Returns the size of a WAL write with `body_len` bytes of frames, padded to a multiple of [`BLOCK`].
#[must_use]
pub fn padded_write_len(body_len: usize) -> usize {
    (WAL_WRITE_HEADER_BYTES + body_len).next_multiple_of(BLOCK)
}

impl WalWriteHeader {
    /// Creates the header of a WAL write, including its checksum.
    #[must_use]
    pub fn new(seed: u32, sequence: WalSeq, info: &WalWriteInfo) -> Self {
        let mut header = Self {
            magic: U32::new(WRITE_MAGIC),
            crc: U32::new(0),
            write_number: U64::new(info.turn.0),
            durable: U64::new(info.durable.0),
            sequence: U64::new(sequence.0),
            body_len: U32::new(info.body_len),
            frames: U32::new(info.frames),
            frames_crc: U32::new(info.frames_crc),
            reserved: U32::new(0),
        };
        header.crc = U32::new(crc32c::crc32c_append(seed, &header.as_bytes()[8..]));
        header
    }

    /// Reads and verifies the header of a WAL write. Returns `None` unless it is valid and belongs to this
    /// segment.
    #[must_use]
    pub fn read(block: &[u8], seed: u32, sequence: WalSeq) -> Option<WalWriteInfo> {
        let (header, _) = WalWriteHeader::read_from_prefix(block).ok()?;
        let valid = header.magic.get() == WRITE_MAGIC
            && header.sequence.get() == sequence.0
            && header.crc.get() == crc32c::crc32c_append(seed, &header.as_bytes()[8..]);
        valid.then(|| WalWriteInfo {
            turn: WalWriteNumber(header.write_number.get()),
            durable: WalWriteNumber(header.durable.get()),
            body_len: header.body_len.get(),
            frames: header.frames.get(),
            frames_crc: header.frames_crc.get(),
        })
    }

    /// Returns the segment sequence number from the header of a WAL write, without verifying the checksum.
    /// Returns `None` if the block does not start with that header's magic.
    #[must_use]
    pub fn unverified_sequence(block: &[u8]) -> Option<WalSeq> {
        let (header, _) = WalWriteHeader::read_from_prefix(block).ok()?;
        (header.magic.get() == WRITE_MAGIC).then(|| WalSeq(header.sequence.get()))
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::frame::*;
