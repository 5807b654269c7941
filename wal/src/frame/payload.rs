//! Payloads of the frames that do not hold a whole entry: a Raft group's state, a checkpoint, the segment
//! list of an `Opened` frame, and a directly written batch. Pure. All numbers are little-endian.
//!
//! The frame's checksum is verified before a payload is decoded, but the decoders still check every length.

use bytes::Bytes;

use crate::direct_write::BatchLocation;
use crate::entry::{FlushPoint, GroupState, HardState, LogStart};
use crate::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, WalSeq};

/// A payload that cannot be parsed: either a corrupt frame that passed its checksum, or a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the payload of a WAL frame ends early or has bytes left over")]
pub struct PayloadError;

/// Encoded size in bytes of one Raft group's entry in a checkpoint.
const CHECKPOINT_ENTRY_BYTES: usize = 48;
/// Encoded size in bytes of one segment entry in an `Opened` frame.
const OPENED_SEGMENT_BYTES: usize = 16;

struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], PayloadError> {
        let (taken, rest) = self.0.split_at_checked(count).ok_or(PayloadError)?;
        self.0 = rest;
        Ok(taken)
    }

    fn u64(&mut self) -> Result<u64, PayloadError> {
        let (taken, rest) = self.0.split_first_chunk::<8>().ok_or(PayloadError)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*taken))
    }

    fn i64(&mut self) -> Result<i64, PayloadError> {
        Ok(self.u64()?.cast_signed())
    }

    fn bytes(&mut self) -> Result<Bytes, PayloadError> {
        let len = usize::try_from(self.u64()?).map_err(|_| PayloadError)?;
        Ok(Bytes::copy_from_slice(self.take(len)?))
    }

    fn finish<T>(self, value: T) -> Result<T, PayloadError> {
        if self.0.is_empty() { Ok(value) } else { Err(PayloadError) }
    }
}

/// Encodes a group's state as a frame payload: nine u64 values, then the configuration and the snapshot data,
/// each with a u64 length.
#[must_use]
pub fn encode_state(state: &GroupState) -> Bytes {
    let mut out = Vec::with_capacity(88 + state.configuration.len() + state.snapshot_data.len());
    let numbers = [
        state.hard.term.0,
        state.hard.vote.0,
        state.hard.commit.0,
        state.log_start.index.0,
        state.log_start.term.0,
        state.log_start.offset.0.cast_unsigned(),
        state.log_start.base_offset.0.cast_unsigned(),
        state.configuration_index.0,
        state.peer.0,
    ];
    for number in numbers {
        out.extend_from_slice(&number.to_le_bytes());
    }
    for bytes in [&state.configuration, &state.snapshot_data] {
        out.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
        out.extend_from_slice(bytes);
    }
    out.into()
}

/// The reverse of [`encode_state`].
///
/// # Errors
/// When the payload does not parse.
pub fn decode_state(payload: &[u8]) -> Result<GroupState, PayloadError> {
    let mut reader = Reader(payload);
    let state = GroupState {
        hard: HardState {
            term: Term(reader.u64()?),
            vote: PeerId(reader.u64()?),
            commit: RaftIndex(reader.u64()?),
        },
        log_start: LogStart {
            index: RaftIndex(reader.u64()?),
            term: Term(reader.u64()?),
            offset: KafkaOffset(reader.i64()?),
            base_offset: KafkaOffset(reader.i64()?),
        },
        configuration_index: RaftIndex(reader.u64()?),
        peer: PeerId(reader.u64()?),
        configuration: reader.bytes()?,
        snapshot_data: reader.bytes()?,
    };
    reader.finish(state)
}

/// Encodes a checkpoint as a frame payload: 48 bytes per group.
#[must_use]
pub fn encode_checkpoint(points: &[(RaftGroupId, FlushPoint)]) -> Bytes {
    let mut out = Vec::with_capacity(points.len() * CHECKPOINT_ENTRY_BYTES);
    for (group, point) in points {
        out.extend_from_slice(&group.0.to_le_bytes());
        out.extend_from_slice(&point.index.0.to_le_bytes());
        out.extend_from_slice(&point.term.0.to_le_bytes());
        out.extend_from_slice(&point.next_offset.0.to_le_bytes());
        out.extend_from_slice(&point.segment_base.0.to_le_bytes());
        out.extend_from_slice(&point.position.to_le_bytes());
    }
    out.into()
}

/// The reverse of [`encode_checkpoint`].
///
/// # Errors
/// When the payload does not parse.
pub fn decode_checkpoint(payload: &[u8]) -> Result<Vec<(RaftGroupId, FlushPoint)>, PayloadError> {
    let mut reader = Reader(payload);
    let mut points = Vec::with_capacity(payload.len() / CHECKPOINT_ENTRY_BYTES);
    while !reader.0.is_empty() {
        let group = RaftGroupId(reader.u64()?);
        let point = FlushPoint {
            index: RaftIndex(reader.u64()?),
            term: Term(reader.u64()?),
            next_offset: KafkaOffset(reader.i64()?),
            segment_base: KafkaOffset(reader.i64()?),
            position: reader.u64()?,
        };
        points.push((group, point));
    }
    Ok(points)
}

/// The end of the valid data that recovery found in a WAL segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedSegment {
    /// The segment's sequence number.
    pub sequence: WalSeq,
    /// Position after the segment's last valid WAL write.
    pub end: u64,
}

/// Encodes the payload of an `Opened` frame: a list of WAL segments, 16 bytes each.
#[must_use]
pub fn encode_opened(segments: &[OpenedSegment]) -> Bytes {
    let mut out = Vec::with_capacity(segments.len() * OPENED_SEGMENT_BYTES);
    for segment in segments {
        out.extend_from_slice(&segment.sequence.0.to_le_bytes());
        out.extend_from_slice(&segment.end.to_le_bytes());
    }
    out.into()
}

/// The reverse of [`encode_opened`].
///
/// # Errors
/// When the payload does not parse.
pub fn decode_opened(payload: &[u8]) -> Result<Vec<OpenedSegment>, PayloadError> {
    let mut reader = Reader(payload);
    let mut segments = Vec::with_capacity(payload.len() / OPENED_SEGMENT_BYTES);
    while !reader.0.is_empty() {
        segments.push(OpenedSegment { sequence: WalSeq(reader.u64()?), end: reader.u64()? });
    }
    Ok(segments)
}

/// The frame payload of a directly written batch: its location, and the bytes that are not in the partition
/// file yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectBatchPayload<'a> {
    /// Name of the partition's directory.
    pub directory: &'a str,
    /// The location of the batch in the partition's files.
    pub place: BatchLocation,
    /// The first bytes of the batch, including the whole header, and its last bytes.
    pub ends: (&'a [u8], &'a [u8]),
}

impl<'a> DirectBatchPayload<'a> {
    /// Encodes the payload: the segment's base offset, the position and length of the batch, the directory
    /// name with a u64 length, and finally the first and last bytes of the batch.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let (head, tail) = self.ends;
        let mut out = Vec::with_capacity(32 + self.directory.len() + head.len() + tail.len());
        out.extend_from_slice(&self.place.segment_base.0.to_le_bytes());
        out.extend_from_slice(&self.place.position.to_le_bytes());
        out.extend_from_slice(&u64::from(self.place.len).to_le_bytes());
        out.extend_from_slice(&(self.directory.len() as u64).to_le_bytes());
        out.extend_from_slice(self.directory.as_bytes());
        out.extend_from_slice(head);
        out.extend_from_slice(tail);
        out.into()
    }

    /// Decodes a payload created by `encode`.
    ///
    /// # Errors
    /// If the payload cannot be parsed.
    pub fn decode(payload: &'a [u8]) -> Result<Self, PayloadError> {
        let mut reader = Reader(payload);
        let segment_base = KafkaOffset(reader.i64()?);
        let position = reader.u64()?;
        let len = u32::try_from(reader.u64()?).map_err(|_| PayloadError)?;
        let name_len = usize::try_from(reader.u64()?).map_err(|_| PayloadError)?;
        let directory = std::str::from_utf8(reader.take(name_len)?).map_err(|_| PayloadError)?;
        let is_name = !directory.is_empty() && !directory.contains('/') && !directory.starts_with('.');
        // No file system supports positions beyond `i64::MAX`.
        if !is_name || position > i64::MAX.unsigned_abs() {
            return Err(PayloadError);
        }
        let location = BatchLocation { segment_base, position, len };
        let aligned_range = location.aligned_range_in_batch();
        let ends_len = (len as usize).checked_sub(aligned_range.len()).ok_or(PayloadError)?;
        if aligned_range.is_empty() || reader.0.len() != ends_len {
            return Err(PayloadError);
        }
        Ok(Self { directory, place: location, ends: reader.0.split_at(aligned_range.start) })
    }
}
