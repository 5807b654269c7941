//! One WAL write: the data that a single write and a single fdatasync make durable. Pure. The
//! shard's WAL creates the write, and the runtime encodes it directly into the aligned buffer. That is the
//! only time that the WAL copies record bytes.

use std::path::PathBuf;
use std::pin::pin;
use std::task::{Context, Waker};

use bytes::Bytes;
use zerocopy::IntoBytes;

use crate::direct_write::DirectWrite;
use crate::frame::{
    FRAME_HEADER_BYTES, FrameHeader, FrameInfo, WAL_WRITE_HEADER_BYTES, WalIdentity, WalWriteHeader,
    WalWriteInfo, padded_write_len,
};
use crate::types::{WalSeq, WalWriteNumber};

/// Number of bytes copied between pauses. Faulting in 100 MiB of fresh memory can take longer than an
/// election timeout, and the shard must keep sending heartbeats during the copy.
const COPY_STEP_BYTES: usize = 1 << 20;

/// Encoding pauses between frames after this many bytes, so that responses do not wait for the whole copy.
const ENCODE_STEP_BYTES: usize = 128 << 10;

/// Copies `from` to the start of `to`, and calls `pause` after every `COPY_STEP_BYTES` bytes.
///
/// # Panics
/// If `to` is shorter than `from`.
pub async fn copy_in_steps(to: &mut [u8], from: &[u8], pause: &impl AsyncFn()) {
    for (to, from) in to[..from.len()].chunks_mut(COPY_STEP_BYTES).zip(from.chunks(COPY_STEP_BYTES)) {
        to.copy_from_slice(from);
        if from.len() == COPY_STEP_BYTES {
            pause().await;
        }
    }
}

/// A frame that is waiting to be written.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) info: FrameInfo,
    pub(crate) payload: Bytes,
}

impl Frame {
    pub(crate) fn len(&self) -> usize {
        FRAME_HEADER_BYTES + self.payload.len()
    }
}

/// One WAL write, ready to be issued. `position` and `padded_len` are multiples of 4 KiB.
#[derive(Clone, Debug)]
pub struct WalWrite {
    /// The slot's file.
    pub path: PathBuf,
    /// The slot's number, for a writer that keeps files open.
    pub slot: u32,
    /// Position of the write in the file.
    pub position: u64,
    /// Bytes to write.
    pub padded_len: usize,
    /// The number of this WAL write.
    pub turn: WalWriteNumber,
    pub(crate) sequence: WalSeq,
    pub(crate) durable: WalWriteNumber,
    pub(crate) identity: WalIdentity,
    pub(crate) frames: Vec<Frame>,
    pub(crate) body_len: usize,
    /// The direct writes to partition files. The WAL write is durable only when these are synced too.
    pub placed: Vec<DirectWrite>,
    /// Whether it holds only batches that are in the write cache.
    pub is_cached: bool,
    /// Earlier writes that are durable only in the shared WAL. `position` and `padded_len` include them.
    pub(crate) deferred: Vec<WalWrite>,
}

impl WalWrite {
    /// Encodes the WAL write into the first `padded_len` bytes of `buf`, overwriting them. Calls `pause`
    /// periodically while copying a large frame.
    ///
    /// # Panics
    /// If `buf` is shorter than `padded_len`.
    pub async fn encode_into(&self, buf: &mut [u8], pause: &impl AsyncFn()) {
        let mut rest = &mut buf[..self.padded_len];
        for write in self.deferred.iter().chain([self]) {
            let own;
            (own, rest) = rest.split_at_mut(padded_write_len(write.body_len));
            write.encode_own_frames(own, pause).await;
        }
        assert!(rest.is_empty(), "the length was planned for these frames");
    }

    /// Fills `buf` with the header, the frames and the padding of this write alone.
    async fn encode_own_frames(&self, buf: &mut [u8], pause: &impl AsyncFn()) {
        let seed = self.identity.seed(self.sequence);
        let mut frames_crc = seed;
        let mut at = WAL_WRITE_HEADER_BYTES;
        let mut paused_at = 0;
        for frame in &self.frames {
            if at - paused_at >= ENCODE_STEP_BYTES {
                paused_at = at;
                pause().await;
            }
            let header = FrameHeader::new(seed, &frame.info, &frame.payload);
            frames_crc = crc32c::crc32c_append(frames_crc, header.as_bytes());
            buf[at..at + FRAME_HEADER_BYTES].copy_from_slice(header.as_bytes());
            at += FRAME_HEADER_BYTES;
            copy_in_steps(&mut buf[at..], &frame.payload, pause).await;
            at += frame.payload.len();
        }
        assert_eq!(at, WAL_WRITE_HEADER_BYTES + self.body_len, "all frames were encoded");
        buf[at..].fill(0);
        let info = WalWriteInfo {
            turn: self.turn,
            durable: self.durable,
            body_len: u32::try_from(self.body_len).expect("a WAL write fits a segment, which fits u32"),
            frames: u32::try_from(self.frames.len()).expect("fewer frames than bytes"),
            frames_crc,
        };
        let header = WalWriteHeader::new(seed, self.sequence, &info);
        buf[..WAL_WRITE_HEADER_BYTES].copy_from_slice(header.as_bytes());
    }

    /// Returns the encoded WAL write, for callers that need no aligned buffer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut buf = vec![0; self.padded_len];
        self.encode_at_once(&mut buf);
        buf
    }

    /// Like [`Self::encode_into`], without pauses.
    pub(crate) fn encode_at_once(&self, buf: &mut [u8]) {
        let encoded = pin!(self.encode_into(buf, &async || {})).poll(&mut Context::from_waker(Waker::noop()));
        assert!(encoded.is_ready(), "encoding awaits only the pauses");
    }

    /// Returns the total number of bytes written, including direct writes, in whole blocks.
    #[must_use]
    pub fn written_len(&self) -> usize {
        self.padded_len + self.direct_len()
    }

    /// Returns the number of bytes written directly to partition files.
    #[must_use]
    pub fn direct_len(&self) -> usize {
        self.placed.iter().map(|write| write.data.len()).sum()
    }

    /// Returns the size of the frames in bytes, excluding padding.
    #[must_use]
    pub fn body_len(&self) -> usize {
        self.body_len
    }
}
