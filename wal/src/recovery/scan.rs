//! Reads the WAL writes of one segment and determines which are complete. Memory use is one read
//! buffer (the *window*) plus one WAL write.
//!
//! Startup reads the whole WAL once, one window at a time. The reads bypass the page cache, as WAL writes do.

use std::io;
use std::ops::Range;

use zerocopy::IntoBytes;

use crate::disk::{AlignedBuffer, BLOCK_BYTES, DiskFile};
use crate::frame::{
    BLOCK, FIRST_WRITE_POSITION, FRAME_HEADER_BYTES, FrameHeader, FrameInfo, FrameKind,
    WAL_WRITE_HEADER_BYTES, WalIdentity, WalWriteHeader, WalWriteInfo,
};
use crate::types::{RaftGroupId, WalSeq, WalWriteNumber};

/// Number of bytes read at a time when searching for a later WAL write.
const SEARCH_CHUNK_BYTES: usize = 1 << 20;

/// Size of every window after the first. Such a window holds several WAL writes of maximum size. Only a write
/// that consists of one huge batch may exceed it.
const WINDOW_BYTES: usize = 8 << 20;
/// Size of a segment's first window. It is small because in many segments only the first WAL write is read.
const FIRST_WINDOW_BYTES: usize = 256 << 10;

const _: () =
    assert!(BLOCK.is_multiple_of(BLOCK_BYTES), "WAL writes begin at positions aligned for O_DIRECT");

/// A verified frame of a WAL write.
pub(super) struct ScannedFrame<'a> {
    pub(super) info: FrameInfo,
    pub(super) payload: &'a [u8],
    /// Position of the frame's header in the segment.
    pub(super) position: u64,
}

/// The data found at a position where a WAL write is expected.
pub(super) enum ScanResult {
    /// A complete, valid WAL write. Its frames are in the buffer.
    Valid(WalWriteInfo),
    /// A WAL write with a valid header and some corrupt frames. The Raft groups of these frames are known if
    /// the frame headers are valid.
    CorruptFrames(WalWriteInfo, Option<Vec<RaftGroupId>>),
    /// No valid write header of this segment, or only the header of an older WAL write.
    NoWrite,
    /// The disk returned a read error.
    Unreadable(io::Error),
}

/// Reads one segment, one WAL write at a time.
pub(super) struct SegmentScan<'a> {
    pub(super) file: &'a dyn DiskFile,
    pub(super) seed: u32,
    pub(super) sequence: WalSeq,
    /// Position up to which the file may be read.
    pub(super) limit: u64,
    /// The buffered part of the file, and its range in the file.
    window: Option<AlignedBuffer>,
    in_window: Range<u64>,
    /// Size of the next window. 0 after a window could not be read; each WAL write is then read separately.
    window_bytes: usize,
    /// The body of the most recently read WAL write.
    body: Body,
}

/// The location of a WAL write's body in memory.
enum Body {
    /// In the window, at this range of the file.
    Window(Range<u64>),
    /// In a separate buffer, because it is larger than the window or the window could not be read.
    Owned(Vec<u8>),
}

impl<'a> SegmentScan<'a> {
    pub(super) fn new(
        file: &'a dyn DiskFile,
        identity: &WalIdentity,
        sequence: WalSeq,
        limit: u64,
    ) -> SegmentScan<'a> {
        let (seed, body) = (identity.seed(sequence), Body::Owned(Vec::new()));
        let (window, in_window, window_bytes) = (None, 0..0, FIRST_WINDOW_BYTES);
        SegmentScan { file, seed, sequence, limit, window, in_window, window_bytes, body }
    }

    /// Loads a range into the window, and returns whether that succeeded. On a read error the caller reads
    /// the range separately, because an unreadable sector must not affect the WAL writes before it.
    fn load_window(&mut self, range: &Range<u64>) -> bool {
        if self.in_window.start <= range.start && range.end <= self.in_window.end {
            return true;
        }
        if range.end - range.start > WINDOW_BYTES as u64 || self.window_bytes == 0 {
            return false;
        }
        if self.window.is_none() {
            self.window = AlignedBuffer::new(WINDOW_BYTES).ok();
        }
        let Some(window) = &mut self.window else { return false };
        // WAL writes begin and end on block boundaries.
        let read_len = (range.end - range.start).max(self.window_bytes as u64);
        let aligned_len = (self.limit - range.start).min(read_len) / BLOCK as u64 * BLOCK as u64;
        let bytes = &mut window.as_mut_bytes()[..usize::try_from(aligned_len).unwrap_or(WINDOW_BYTES)];
        let read = self.file.read_past_cache_at(bytes, range.start);
        // After a read error, stop using windows. An unreadable sector is then read only for the WAL write
        // that contains it, not for earlier ones.
        self.window_bytes = if read.is_ok() { WINDOW_BYTES } else { 0 };
        self.in_window = range.start..range.start + read.unwrap_or(0) as u64;
        range.end <= self.in_window.end
    }

    fn in_window(&self, range: &Range<u64>) -> &[u8] {
        let at = |position: u64| usize::try_from(position - self.in_window.start).unwrap_or(WINDOW_BYTES);
        let window = self.window.as_ref().map_or(&[][..], AlignedBuffer::as_bytes);
        &window[at(range.start)..at(range.end)]
    }

    fn body(&self) -> &[u8] {
        match &self.body {
            Body::Window(range) => self.in_window(range),
            Body::Owned(bytes) => bytes,
        }
    }

    /// Reads the WAL write at `position`. Only a write numbered above `last` is accepted.
    pub(super) fn read_wal_write(&mut self, position: u64, last: WalWriteNumber) -> ScanResult {
        let mut block = [0; WAL_WRITE_HEADER_BYTES];
        if position + BLOCK as u64 > self.limit {
            return ScanResult::NoWrite;
        }
        let first = position..position + BLOCK as u64;
        if self.load_window(&first) {
            block.copy_from_slice(&self.in_window(&first)[..WAL_WRITE_HEADER_BYTES]);
        } else if let Err(error) = self.file.read_exact_at(&mut block, position) {
            return ScanResult::Unreadable(error);
        }
        let Some(wal_write) = WalWriteHeader::read(&block, self.seed, self.sequence) else {
            return ScanResult::NoWrite;
        };
        // The header's checksum covers the length. Also check it against the segment size before allocating.
        if wal_write.turn <= last || position + wal_write.padded_len() > self.limit {
            return ScanResult::NoWrite;
        }
        if self.load_window(&(position..position + wal_write.padded_len())) {
            let start = position + WAL_WRITE_HEADER_BYTES as u64;
            self.body = Body::Window(start..start + u64::from(wal_write.body_len));
        } else {
            let mut body = vec![0; wal_write.body_len as usize];
            if let Err(error) = self.file.read_exact_at(&mut body, position + WAL_WRITE_HEADER_BYTES as u64) {
                return ScanResult::Unreadable(error);
            }
            self.body = Body::Owned(body);
        }
        self.verify(wal_write)
    }

    fn verify(&self, wal_write: WalWriteInfo) -> ScanResult {
        let mut headers_crc = self.seed;
        let mut corrupt_groups = Vec::new();
        let mut at = 0;
        for _ in 0..wal_write.frames {
            let Some((header, info, payload)) = self.frame_at(at) else {
                return ScanResult::CorruptFrames(wal_write, None);
            };
            headers_crc = crc32c::crc32c_append(headers_crc, header.as_bytes());
            if !header.is_valid(self.seed, &info, payload) {
                corrupt_groups.push(info.group);
            }
            at += FRAME_HEADER_BYTES + payload.len();
        }
        if headers_crc != wal_write.frames_crc || at != self.body().len() {
            return ScanResult::CorruptFrames(wal_write, None);
        }
        if corrupt_groups.is_empty() {
            ScanResult::Valid(wal_write)
        } else {
            ScanResult::CorruptFrames(wal_write, Some(corrupt_groups))
        }
    }

    fn frame_at(&self, at: usize) -> Option<(FrameHeader, FrameInfo, &[u8])> {
        let bytes = self.body().get(at..)?;
        let (header, info) = FrameHeader::read(bytes)?;
        let payload = bytes.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES.checked_add(info.len as usize)?)?;
        Some((header, info, payload))
    }

    /// Returns the valid frames of the most recently read WAL write, which is at `position`.
    pub(super) fn frames(
        &self,
        position: u64,
        wal_write: WalWriteInfo,
    ) -> impl Iterator<Item = ScannedFrame<'_>> {
        let mut at = 0;
        (0..wal_write.frames).filter_map(move |_| {
            let (header, info, payload) = self.frame_at(at)?;
            let frame_position = position + (WAL_WRITE_HEADER_BYTES + at) as u64;
            at += FRAME_HEADER_BYTES + payload.len();
            header.is_valid(self.seed, &info, payload).then_some(ScannedFrame {
                info,
                payload,
                position: frame_position,
            })
        })
    }

    /// Returns the position of the first WAL write at or after `from` whose durable mark is above `last`.
    pub(super) fn find_later_write(&self, from: u64, last: WalWriteNumber) -> io::Result<Option<u64>> {
        let mut buffer =
            vec![0; SEARCH_CHUNK_BYTES.min(usize::try_from(self.limit).unwrap_or(SEARCH_CHUNK_BYTES))];
        let mut at = from;
        while at + BLOCK as u64 <= self.limit {
            let aligned_len = (self.limit - at).min(buffer.len() as u64) / BLOCK as u64 * BLOCK as u64;
            let chunk = &mut buffer[..usize::try_from(aligned_len).unwrap_or(BLOCK)];
            self.file.read_exact_at(chunk, at)?;
            for (number, block) in chunk.as_chunks::<BLOCK>().0.iter().enumerate() {
                let wal_write = WalWriteHeader::read(block, self.seed, self.sequence);
                if wal_write.is_some_and(|wal_write| wal_write.turn > last && wal_write.durable > last) {
                    return Ok(Some(at + (number * BLOCK) as u64));
                }
            }
            at += chunk.len() as u64;
        }
        Ok(None)
    }

    /// Returns the payload of the segment's first frame, if its WAL write is complete and the frame is of
    /// this kind.
    pub(super) fn first_frame(&mut self, kind: FrameKind) -> Option<(WalWriteInfo, Vec<u8>)> {
        let ScanResult::Valid(wal_write) = self.read_wal_write(FIRST_WRITE_POSITION, WalWriteNumber(0))
        else {
            return None;
        };
        let frame = self.frames(FIRST_WRITE_POSITION, wal_write).next()?;
        (frame.info.kind == kind).then(|| (wal_write, frame.payload.to_vec()))
    }

    /// Returns the highest durable mark in the headers of this segment's first two WAL writes.
    ///
    /// Two headers are read because the first may be invalid. If the first write was torn by a crash during
    /// recovery, there is no second write. If it was corrupted later, the second write provides the mark.
    pub(super) fn highest_durable_mark(&self) -> WalWriteNumber {
        let first = self.header_at(FIRST_WRITE_POSITION);
        let second = self
            .header_at(FIRST_WRITE_POSITION + first.map_or(BLOCK as u64, |wal_write| wal_write.padded_len()));
        let mark = |wal_write: Option<WalWriteInfo>| {
            wal_write.map_or(WalWriteNumber(0), |wal_write| wal_write.durable)
        };
        mark(first).max(mark(second))
    }

    /// Whether a WAL write with a number above `wal_write` begins at `position`. Such a write was started only
    /// after all earlier writes were durable.
    pub(super) fn has_later_write_at(&self, position: u64, wal_write: WalWriteNumber) -> bool {
        self.header_at(position).is_some_and(|next| next.turn > wal_write && next.durable >= wal_write)
    }

    fn header_at(&self, position: u64) -> Option<WalWriteInfo> {
        let mut block = [0; WAL_WRITE_HEADER_BYTES];
        if position + BLOCK as u64 > self.limit || self.file.read_exact_at(&mut block, position).is_err() {
            return None;
        }
        WalWriteHeader::read(&block, self.seed, self.sequence)
    }
}

/// For a segment whose header block is unreadable, returns the sequence number from the header of its first
/// WAL write, if that header is valid.
pub(super) fn first_write_sequence(file: &dyn DiskFile, identity: &WalIdentity) -> Option<WalSeq> {
    let mut block = [0; WAL_WRITE_HEADER_BYTES];
    file.read_exact_at(&mut block, FIRST_WRITE_POSITION).ok()?;
    let sequence = WalWriteHeader::unverified_sequence(&block)?;
    WalWriteHeader::read(&block, identity.seed(sequence), sequence).map(|_| sequence)
}
