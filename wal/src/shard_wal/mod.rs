//! The WAL of one shard. Everything that the shard's Raft groups must make durable goes into one file, with
//! one write and one fdatasync per group commit (core/docs/design.md, decisions 1 and 2).
//!
//! The WAL is a sequence of segments, and a WAL write is a sequence of *frames*. Each segment is stored in a
//! reusable file, called a *slot*. A segment is *live* while it holds data that recovery needs. After that it
//! is *released*, and its slot is free.
//!
//! Pure: this module plans the I/O, and the runtime performs it. Owned by the shard and used on the shard's
//! thread.
//!
//! ```text
//! put_* ──▶ open write ──(full, or segment full)──▶ sealed ──start_write──▶ one in flight ──on_write_done──▶ durable
//! next_job ──▶ helper thread prepares a segment in advance ──job_done──▶ prepared
//! oldest_needs ──▶ flush, rewrite ──▶ put_checkpoint ──durable──▶ release_oldest ──▶ free slot ──▶ next_job
//! ```
//!
//! Invariants (core/docs/safety.md, rules 1 to 5):
//! - WAL write n+1 is issued only after write n is durable. A block is never overwritten while its segment is
//!   live. A WAL write lies within one segment.
//! - The position of every frame is fixed when the frame is added. One block of each segment is reserved for
//!   its end frame.
//! - A segment is released only when all its live data is durable elsewhere. [`ShardWal::release_oldest`]
//!   checks this itself instead of trusting the caller.
//! - An error of a WAL write is fatal to the process, unless it is transient ([`WalError::is_transient`]), in
//!   which case the same write is retried. If the disk has no space for a new segment, [`ShardWal::has_capacity`]
//!   reports that.

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;

use crate::direct_write::{DirectWrite, DirectWriteTracker};
use crate::entry::{EntryKind, FlushPoint, GroupState, LogEntry, LogSink};
use crate::frame::{
    BATCH_HEADER_BYTES, BLOCK, FIRST_WRITE_POSITION, FRAME_HEADER_BYTES, FrameInfo, FrameKind,
    encode_checkpoint, encode_state, padded_write_len,
};
use crate::types::{RaftGroupId, RaftIndex, WalSeq, WalWriteNumber};
use crate::write_cache::WriteCache;

mod caching;
pub mod commit_pacing;
mod config;
mod direct_writes;
pub(crate) mod live_data;
mod open;
mod preparation;
mod recycle;
mod segments;
mod shrinking;
mod sizing;
mod wal_write;

pub use config::{OPENING, WRITE};
pub use config::{PARTITIONS, PAYLOAD_MAX, WalConfig, WalError, shard_directory, slot_of_name, slot_path};
pub use open::perform_write_blocking;
pub use preparation::WalJob;
pub use recycle::{GroupProgress, RecycleWork, ReleaseError};
pub use wal_write::{WalWrite, copy_in_steps};

use live_data::LiveDataTracker;
use recycle::{LastCheckpoint, RecyclingPasses};
use segments::{Segment, Segments, segment_len_for};
use sizing::WriteLoad;
use wal_write::Frame;

/// A WAL write whose contents and position are final.
#[derive(Debug)]
struct SealedWrite {
    write_number: WalWriteNumber,
    sequence: WalSeq,
    position: u64,
    frames: Vec<Frame>,
    body_len: usize,
    direct_writes: Vec<DirectWrite>,
    direct_len: usize,
}

/// The WAL write that is being filled, and its position.
#[derive(Debug)]
struct OpenWrite {
    write_number: WalWriteNumber,
    sequence: WalSeq,
    /// Length of the segment `sequence` in bytes.
    segment_len: u64,
    position: u64,
    frames: Vec<Frame>,
    body_len: usize,
    /// The direct writes to partition files, and their total size in bytes.
    direct_writes: Vec<DirectWrite>,
    direct_len: usize,
}

/// The WAL of one shard. See the module documentation.
#[derive(Debug)]
pub struct ShardWal {
    config: WalConfig,
    segments: Segments,
    write_load: WriteLoad,
    live_data: LiveDataTracker,
    direct_writes: DirectWriteTracker,
    cache: WriteCache,
    open_write: OpenWrite,
    sealed_writes: VecDeque<SealedWrite>,
    sealed_bytes: usize,
    in_flight: Option<WalWriteNumber>,
    /// The size of that write in bytes, or 0.
    in_flight_bytes: usize,
    /// Whether the in-flight WAL write failed with a transient error and is being retried.
    is_retrying: bool,
    /// Whether a request has waited for WAL space since the last segment was prepared.
    is_urgent: Cell<bool>,
    last_durable_write: WalWriteNumber,
    /// Whether the newest WAL write ends with a close frame and nothing was added since.
    ends_with_close_frame: bool,
    /// When the shard was first seen idle after the last WAL write.
    idle_since_ms: Option<u64>,
    checkpoint: Option<LastCheckpoint>,
    passes: RecyclingPasses,
    shrinking: shrinking::Shrinking,
}

impl ShardWal {
    /// Returns the next WAL write if one can start: none is in flight, frames are pending, and their segment
    /// is prepared. The caller writes all of it, syncs, and calls [`ShardWal::on_write_done`]. An error must stop
    /// the process, unless it is transient ([`WalError::is_transient`]).
    pub fn start_write(&mut self) -> Option<WalWrite> {
        if self.in_flight.is_some() {
            return None;
        }
        let sequence =
            self.sealed_writes.front().map_or(self.open_write.sequence, |wal_write| wal_write.sequence);
        let has_pending_frames = !self.sealed_writes.is_empty() || !self.open_write.frames.is_empty();
        if !has_pending_frames || !self.segments.advance_to(sequence) || self.is_end_frame_blocked() {
            return None;
        }
        if self.sealed_writes.is_empty() {
            self.seal();
        }
        let sealed = self.sealed_writes.pop_front().expect("just sealed");
        self.sealed_bytes -= sealed.body_len + sealed.direct_len;
        // ORDER: one WAL write at a time. The existence of write n proves that write n − 1 was durable (rule
        // 1).
        (self.in_flight, self.in_flight_bytes) =
            (Some(sealed.write_number), sealed.body_len + sealed.direct_len);
        let segment = self.segments.current();
        assert!(
            segment.sequence == sealed.sequence
                && sealed.position + padded_write_len(sealed.body_len) as u64 <= segment.len,
            "a WAL write lies within the segment it was planned for"
        );
        Some(self.build_write(segment, sealed))
    }

    fn build_write(&self, segment: &Segment, sealed: SealedWrite) -> WalWrite {
        WalWrite {
            path: slot_path(&self.config.directory, segment.slot),
            slot: segment.slot,
            position: sealed.position,
            padded_len: padded_write_len(sealed.body_len),
            turn: sealed.write_number,
            sequence: sealed.sequence,
            durable: self.last_durable_write,
            identity: self.config.identity,
            is_cached: self.cache.has_all_frames_of(sealed.write_number, sealed.frames.len()),
            frames: sealed.frames,
            body_len: sealed.body_len,
            placed: sealed.direct_writes,
            deferred: Vec::new(),
        }
    }

    /// Records that the in-flight WAL write is durable.
    ///
    /// # Panics
    /// If `wal_write` is not the write in flight.
    pub fn on_write_done(&mut self, wal_write: WalWriteNumber) {
        assert_eq!(self.in_flight, Some(wal_write), "the completed WAL write is the one in flight");
        (self.in_flight, self.in_flight_bytes) = (None, 0);
        self.is_retrying = false;
        self.last_durable_write = wal_write;
        self.idle_since_ms = None;
    }

    /// Records that the in-flight WAL write failed for lack of disk space or a file descriptor. It is retried
    /// until it succeeds, and until then the WAL reports no free space.
    pub fn on_transient_write_error(&mut self) {
        self.is_retrying = self.in_flight.is_some();
    }

    /// Returns the newest durable WAL write. All earlier writes are durable too.
    #[must_use]
    pub fn durable_write(&self) -> WalWriteNumber {
        self.last_durable_write
    }

    /// Returns the WAL write in flight, if any.
    #[must_use]
    pub fn in_flight(&self) -> Option<WalWriteNumber> {
        self.in_flight
    }

    /// Whether there are frames whose WAL write has not started yet.
    #[must_use]
    pub fn has_pending(&self) -> bool {
        !self.sealed_writes.is_empty() || !self.open_write.frames.is_empty()
    }

    /// Returns the number of bytes whose WAL write has not started yet.
    #[must_use]
    pub fn pending_bytes(&self) -> usize {
        self.sealed_bytes + self.open_write.body_len + self.open_write.direct_len
    }

    /// Returns the size of the live segments up to the position of the next WAL write, which is how much a
    /// restart would read.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        let open_write = self.open_write.sequence;
        self.segments.live_bytes_before(open_write) + self.open_write.position
    }

    /// Returns the directory of the WAL's segments.
    #[must_use]
    pub fn directory(&self) -> &std::path::Path {
        &self.config.directory
    }

    /// Returns the size limit of one WAL write, in bytes.
    #[must_use]
    pub fn write_bytes_max(&self) -> usize {
        self.config.turn_bytes_max
    }

    /// Whether a Produce request may propose `bytes` bytes, that is, whether they fit in the prepared
    /// segments without using the reserve (rule 5). Call this before proposing. Raft group states, deletions
    /// and metadata are exempt from this check.
    #[must_use]
    pub fn has_capacity(&self, bytes: usize) -> bool {
        if self.is_retrying || self.exceeds_size_limit() {
            return false;
        }
        let required_bytes = padded_write_len(bytes + FRAME_HEADER_BYTES) as u64 + self.reserve_bytes();
        let open_write = &self.open_write;
        let free_bytes_in_later_segments = self.segments.free_bytes_beyond(open_write.sequence);
        let used_bytes = open_write.position + padded_write_len(open_write.body_len) as u64 + BLOCK as u64;
        let remaining_bytes = open_write.segment_len.saturating_sub(used_bytes);
        free_bytes_in_later_segments.is_some_and(|free_bytes_in_later_segments| {
            remaining_bytes >= required_bytes || free_bytes_in_later_segments >= required_bytes
        })
    }

    /// Records that a request is waiting for WAL space, so that the next segment is prepared at full speed.
    pub fn mark_urgent(&self) {
        self.is_urgent.set(true);
    }

    /// Adds a close frame if nothing was written for `idle_ms`. Returns true if a WAL write should be
    /// started. Call this on every tick.
    pub fn idle_tick(&mut self, now_ms: u64) -> bool {
        if self.ends_with_close_frame || self.has_pending() || self.in_flight.is_some() {
            self.idle_since_ms = None;
            return false;
        }
        let since = *self.idle_since_ms.get_or_insert(now_ms);
        now_ms.saturating_sub(since) >= self.config.idle_ms && self.close()
    }

    /// Whether the WAL ends with a durable close frame and nothing is pending.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.ends_with_close_frame && !self.has_pending() && self.in_flight.is_none()
    }

    /// Adds the close frame of a clean shutdown, unless the WAL already ends with one. Returns true if WAL
    /// writes must complete before the process exits.
    pub fn close(&mut self) -> bool {
        if !self.ends_with_close_frame {
            self.put_frame(FrameInfo::without_entry(FrameKind::Close, 0), Bytes::new());
            self.ends_with_close_frame = true;
        }
        self.has_pending() || self.in_flight.is_some()
    }

    /// Adds a checkpoint with the flush points of all Raft groups of the shard. Their files must be synced up
    /// to those points. Groups without files may be omitted. See [`ShardWal::release_oldest`].
    pub fn put_checkpoint(&mut self, points: &[(RaftGroupId, FlushPoint)]) {
        let payload = encode_checkpoint(points);
        let len = frame_len(&payload);
        self.put_frame(FrameInfo::without_entry(FrameKind::Checkpoint, len), payload);
        let flushed = points.iter().map(|(group, point)| (*group, point.index)).collect();
        let (wal_write, sequence) = (self.open_write.write_number, self.open_write.sequence);
        self.checkpoint = Some(LastCheckpoint { write_number: wal_write, sequence, flushed });
    }

    /// Rewrites uncommitted entries of a group that are in the oldest segment. They must be consecutive and
    /// extend at least to the last index that [`ShardWal::pending_recycle_work`] returned.
    pub fn rewrite_entries(&mut self, group: RaftGroupId, commit: RaftIndex, entries: &[LogEntry]) {
        let frames = entries.iter().map(|entry| {
            let info = entry_info(FrameKind::Rewritten, group, commit, entry);
            (info, entry.data.clone())
        });
        self.put_rewritten_frames(group, frames);
    }

    fn put_rewritten_frames(&mut self, group: RaftGroupId, frames: impl Iterator<Item = (FrameInfo, Bytes)>) {
        let mut range = None;
        for (info, payload) in frames {
            self.put_frame(info, payload);
            self.live_data.on_rewritten(self.open_write.sequence, group, info.index);
            range = Some((range.map_or(info.index, |(first, _)| first), info.index));
        }
        if let Some(range) = range {
            let oldest = self.segments.oldest().sequence;
            assert!(oldest < self.open_write.sequence, "a segment still being written is not recycled");
            self.live_data.supersede(oldest, self.open_write.write_number, group, range);
        }
    }

    /// Rewrites a committed entry in order to persist the commit index, which the entry's frame carries. A
    /// state frame would also carry the commit index, but can be large because it may hold a metadata image.
    pub fn put_commit(&mut self, group: RaftGroupId, commit: RaftIndex, entry: &LogEntry) {
        self.put_frame(entry_info(FrameKind::Rewritten, group, commit, entry), entry.data.clone());
        self.live_data.on_rewritten(self.open_write.sequence, group, entry.index);
    }

    /// Adds a frame to the WAL write that is being filled, or to a new WAL write if the frame does not fit.
    /// This fixes the frame's position.
    fn put_frame(&mut self, info: FrameInfo, payload: Bytes) {
        assert!(payload.len() <= PAYLOAD_MAX, "the size limits keep payloads within PAYLOAD_MAX");
        let frame = Frame { info, payload };
        self.reserve(frame.len(), 0);
        self.push_frame(frame);
    }

    /// Adds a frame that is known to fit.
    fn push_frame(&mut self, frame: Frame) {
        self.open_write.body_len += frame.len();
        self.open_write.frames.push(frame);
        self.ends_with_close_frame = false;
    }

    /// Ensures that the WAL write that is being filled has space for `frames_len` bytes of frames and
    /// `direct_len` bytes of direct writes. Starts a new WAL write if necessary.
    fn reserve(&mut self, frames_len: usize, direct_len: usize) {
        let new_len = self.open_write.body_len + self.open_write.direct_len + frames_len + direct_len;
        if !self.open_write.frames.is_empty() && new_len > self.config.turn_bytes_max {
            self.seal();
        }
        // Segments that are already prepared may be too short for these frames. Such segments are skipped and
        // stay empty. The first segment that is not prepared yet gets the required length.
        while !self.fits(frames_len) {
            self.end_segment(segment_len_for(frames_len));
        }
    }

    fn fits(&self, frame_len: usize) -> bool {
        let open_write = &self.open_write;
        let end = open_write.position + padded_write_len(open_write.body_len + frame_len) as u64;
        // One block stays free, so that an end frame always fits.
        end + BLOCK as u64 <= open_write.segment_len
    }

    /// Whether the next WAL write holds an end frame that must wait for the next segment.
    ///
    /// ORDER: recovery expects another segment after an end frame, and treats its absence as corruption. The
    /// end frame is therefore written only after the next segment's header is durable. Later frames go into
    /// that segment and must wait anyway.
    fn is_end_frame_blocked(&self) -> bool {
        let Some(next) = self.sealed_writes.front() else { return false };
        let is_end = next.frames.iter().any(|frame| frame.info.kind == FrameKind::End);
        is_end && self.segments.prepared_count_after(WalSeq(next.sequence.0 + 1)).is_none()
    }

    /// Ends the current segment. The end frame gets its own WAL write, in the block reserved for it, so that
    /// earlier frames do not wait for the next segment.
    fn end_segment(&mut self, required_len: u64) {
        self.record_segment_end(required_len);
        if !self.open_write.frames.is_empty() {
            self.seal();
        }
        let end = Frame { info: FrameInfo::without_entry(FrameKind::End, 0), payload: Bytes::new() };
        self.open_write.body_len += end.len();
        self.open_write.frames.push(end);
        self.seal();
        self.open_write.sequence = WalSeq(self.open_write.sequence.0 + 1);
        let len = self.unprepared_segment_len(required_len);
        self.open_write.segment_len = self.segments.plan_len(self.open_write.sequence, len, &self.config);
        self.open_write.position = FIRST_WRITE_POSITION;
    }

    fn seal(&mut self) {
        let open_write = &mut self.open_write;
        self.sealed_writes.push_back(SealedWrite {
            write_number: open_write.write_number,
            sequence: open_write.sequence,
            position: open_write.position,
            frames: std::mem::take(&mut open_write.frames),
            body_len: open_write.body_len,
            direct_writes: std::mem::take(&mut open_write.direct_writes),
            direct_len: open_write.direct_len,
        });
        self.sealed_bytes += open_write.body_len + open_write.direct_len;
        self.write_load.window_bytes +=
            (padded_write_len(open_write.body_len) + open_write.direct_len) as u64;
        open_write.write_number = WalWriteNumber(open_write.write_number.0 + 1);
        open_write.position += padded_write_len(open_write.body_len) as u64;
        open_write.body_len = 0;
        open_write.direct_len = 0;
    }
}

impl LogSink for ShardWal {
    fn put_entry(&mut self, group: RaftGroupId, commit: RaftIndex, entry: &LogEntry) {
        // Cap the commit index at this entry. Later entries may not reach the disk, and startup may then fill
        // their indexes with entries from the write cache.
        let commit = commit.min(entry.index);
        self.passes.entry_bytes += entry.data.len() as u64;
        let is_worth_caching = self.is_worth_caching(entry);
        match self.locate_direct_write(group, entry) {
            Some(planned_direct) => self.put_direct_batch(group, commit, entry, planned_direct),
            None => self.put_frame(entry_info(FrameKind::Entry, group, commit, entry), entry.data.clone()),
        }
        self.direct_writes.set_write_number(group, self.open_write.write_number);
        self.live_data.on_entry(self.open_write.sequence, self.open_write.write_number, group, entry.index);
        self.cache.on_entry(group, entry, self.open_write.write_number, is_worth_caching);
    }

    fn put_state(&mut self, group: RaftGroupId, state: &GroupState) {
        let frame = state_frame(group, state);
        self.reserve(frame.len(), 0);
        self.push_frame(frame);
        self.live_data.on_state(self.open_write.sequence, self.open_write.write_number, group, state);
        self.cache.on_state(group, self.open_write.write_number);
    }

    fn put_removed(&mut self, group: RaftGroupId) {
        let frame = removed_frame(group);
        self.reserve(frame.len(), 0);
        self.push_frame(frame);
        self.live_data.on_removed(self.open_write.write_number, group);
        self.direct_writes.remove(group);
        self.cache.remove(group);
    }

    /// ORDER: recovery must find both the removal frame and the state frame, or neither, so space is reserved
    /// for both at once. Otherwise a state that exceeds the size limit of a WAL write would go into a
    /// separate write.
    fn put_replaced(&mut self, group: RaftGroupId, state: &GroupState) {
        let (removed, new) = (removed_frame(group), state_frame(group, state));
        self.reserve(removed.len() + new.len(), 0);
        self.push_frame(removed);
        self.live_data.on_removed(self.open_write.write_number, group);
        self.direct_writes.remove(group);
        self.cache.reset_group(group);
        self.push_frame(new);
        self.live_data.on_state(self.open_write.sequence, self.open_write.write_number, group, state);
    }

    /// Call this after adding a frame, not before, because a frame that does not fit the current WAL write
    /// goes into the next one.
    fn filling_turn(&self) -> WalWriteNumber {
        self.open_write.write_number
    }
}

fn state_frame(group: RaftGroupId, state: &GroupState) -> Frame {
    let payload = encode_state(state);
    assert!(payload.len() <= PAYLOAD_MAX, "the size limits keep payloads within PAYLOAD_MAX");
    let info = FrameInfo::without_entry(FrameKind::State, frame_len(&payload));
    Frame { info: FrameInfo { group, commit: state.hard.commit, ..info }, payload }
}

fn removed_frame(group: RaftGroupId) -> Frame {
    Frame {
        info: FrameInfo { group, ..FrameInfo::without_entry(FrameKind::Removed, 0) },
        payload: Bytes::new(),
    }
}

fn frame_len(payload: &Bytes) -> u32 {
    u32::try_from(payload.len()).expect("payloads are bounded by PAYLOAD_MAX")
}

fn entry_info(kind: FrameKind, group: RaftGroupId, commit: RaftIndex, entry: &LogEntry) -> FrameInfo {
    assert!(
        entry.kind != EntryKind::Batch || entry.data.len() >= BATCH_HEADER_BYTES,
        "a batch has a whole header"
    );
    FrameInfo {
        kind,
        entry_kind: entry.kind,
        group,
        term: entry.term,
        index: entry.index,
        base_offset: entry.base_offset,
        commit,
        len: frame_len(&entry.data),
    }
}

#[cfg(test)]
mod floor_tests;
#[cfg(test)]
pub(crate) mod rig;
#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::shard_wal::*;
