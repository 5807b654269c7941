//! The header of a WAL frame, and the frame's checksum. Pure.

use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::BATCH_HEADER_BYTES;
use crate::entry::EntryKind;
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex, Term};

/// The kind of a frame. The numeric values are stored on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// A Raft log entry. Truncates the group's Raft log from its index on.
    Entry = 1,
    /// A copy of an entry from a segment that is to be recycled. Truncates nothing.
    Rewritten = 2,
    /// The complete state of a Raft group.
    State = 3,
    /// The group was removed; all its earlier frames are obsolete.
    Removed = 4,
    /// A checkpoint: for each Raft group, the point up to which its partition files are durable.
    Checkpoint = 5,
    /// Nothing follows in this segment.
    End = 6,
    /// Written when no other frame is pending, to mark that the shard is idle or has stopped.
    Close = 7,
    /// The first frame of the segment that is started after recovery. Lists the earlier valid segments, and
    /// the end of the valid data in each.
    Opened = 8,
    /// An entry whose batch was written directly to its partition file. The frame holds only the bytes at the
    /// start and the end of the batch that do not fill whole blocks. Truncates the group's Raft log from its
    /// index on.
    Placed = 9,
    /// A copy of a `Placed` frame from a segment that is to be recycled. Truncates nothing.
    PlacedAgain = 10,
}

impl FrameKind {
    fn from_u8(number: u8) -> Option<Self> {
        Some(match number {
            1 => Self::Entry,
            2 => Self::Rewritten,
            3 => Self::State,
            4 => Self::Removed,
            5 => Self::Checkpoint,
            6 => Self::End,
            7 => Self::Close,
            8 => Self::Opened,
            9 => Self::Placed,
            10 => Self::PlacedAgain,
            _ => return None,
        })
    }
}

/// The header fields of a frame. Fields that a kind does not use are zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameInfo {
    /// The kind of frame.
    pub kind: FrameKind,
    /// The kind of entry; [`EntryKind::Empty`] if the frame is not an entry.
    pub entry_kind: EntryKind,
    /// The Raft group that the frame belongs to.
    pub group: RaftGroupId,
    /// Term of the entry.
    pub term: Term,
    /// Index of the entry.
    pub index: RaftIndex,
    /// Same as [`crate::entry::LogEntry::base_offset`].
    pub base_offset: KafkaOffset,
    /// The group's commit index when the frame was created.
    pub commit: RaftIndex,
    /// Size of the payload in bytes.
    pub len: u32,
}

impl FrameInfo {
    /// Creates the header fields of a frame that belongs to no Raft group and holds no entry.
    #[must_use]
    pub fn without_entry(kind: FrameKind, len: u32) -> Self {
        Self {
            kind,
            entry_kind: EntryKind::Empty,
            group: RaftGroupId(0),
            term: Term(0),
            index: RaftIndex(0),
            base_offset: KafkaOffset(0),
            commit: RaftIndex(0),
            len,
        }
    }

    /// Returns how many bytes of the payload the frame's own checksum covers.
    fn checksummed_len(&self, payload_len: usize) -> usize {
        if self.holds_batch() { payload_len.min(BATCH_HEADER_BYTES) } else { payload_len }
    }

    /// Whether the payload is a record batch.
    #[must_use]
    pub fn holds_batch(&self) -> bool {
        matches!(self.kind, FrameKind::Entry | FrameKind::Rewritten) && self.entry_kind == EntryKind::Batch
    }
}

/// The first bytes of a frame.
#[derive(Clone, Copy, Debug, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub struct FrameHeader {
    /// Seeded CRC-32C of the remaining header fields and the payload. If the payload is a batch, only its
    /// first 61 bytes are included.
    crc: U32,
    len: U32,
    group: U64,
    term: U64,
    index: U64,
    base_offset: I64,
    commit: U64,
    kind: u8,
    entry_kind: u8,
    reserved: [u8; 6],
}

/// Size of a frame header in bytes.
pub const FRAME_HEADER_BYTES: usize = size_of::<FrameHeader>();
const _: () = assert!(FRAME_HEADER_BYTES == 56);

impl FrameHeader {
    /// Creates a frame header, including its checksum.
    #[must_use]
    pub fn new(seed: u32, info: &FrameInfo, payload: &[u8]) -> Self {
        assert_eq!(info.len as usize, payload.len(), "the header states the payload's length");
        let mut header = Self {
            crc: U32::new(0),
            len: U32::new(info.len),
            group: U64::new(info.group.0),
            term: U64::new(info.term.0),
            index: U64::new(info.index.0),
            base_offset: I64::new(info.base_offset.0),
            commit: U64::new(info.commit.0),
            kind: info.kind as u8,
            entry_kind: info.entry_kind as u8,
            reserved: [0; 6],
        };
        header.crc = U32::new(header.checksum(seed, &payload[..info.checksummed_len(payload.len())]));
        header
    }

    fn checksum(&self, seed: u32, checksummed_payload: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c_append(seed, &self.as_bytes()[4..]), checksummed_payload)
    }

    /// Reads a frame header without verifying it. Returns `None` if a kind is unknown or `bytes` is too
    /// short.
    #[must_use]
    pub fn read(bytes: &[u8]) -> Option<(Self, FrameInfo)> {
        let (header, _) = Self::read_from_prefix(bytes).ok()?;
        let info = FrameInfo {
            kind: FrameKind::from_u8(header.kind)?,
            entry_kind: EntryKind::from_u8(header.entry_kind)?,
            group: RaftGroupId(header.group.get()),
            term: Term(header.term.get()),
            index: RaftIndex(header.index.get()),
            base_offset: KafkaOffset(header.base_offset.get()),
            commit: RaftIndex(header.commit.get()),
            len: header.len.get(),
        };
        Some((header, info))
    }

    /// Returns whether the header and payload match and are valid, including a batch's own CRC.
    #[must_use]
    pub fn is_valid(&self, seed: u32, info: &FrameInfo, payload: &[u8]) -> bool {
        payload.len() == info.len as usize
            && self.crc.get() == self.checksum(seed, &payload[..info.checksummed_len(payload.len())])
            && (!info.holds_batch() || batch_is_valid(payload))
    }
}

/// Returns whether a record batch has a correct length field and CRC-32C.
pub(crate) fn batch_is_valid(batch: &[u8]) -> bool {
    let (Some(length), Some(crc)) = (batch.get(8..12), batch.get(17..21)) else { return false };
    if batch.len() < BATCH_HEADER_BYTES {
        return false;
    }
    let length = i32::from_be_bytes(length.try_into().unwrap_or_default());
    let crc = u32::from_be_bytes(crc.try_into().unwrap_or_default());
    usize::try_from(length).is_ok_and(|length| length + 12 == batch.len())
        && crc == crc32c::crc32c(&batch[21..])
}
