//! Direct writes in the shard's WAL: the frames of directly written batches, and which Raft groups may use
//! direct writes (core/docs/large-batches.md). Pure.

use super::wal_write::Frame;
use super::{ShardWal, entry_info, frame_len};
use crate::direct_write::{
    DirectBatch, DirectWrite, DirectWriteRegion, PendingDirectBatches, PlannedDirectWrite, zeros,
};
use crate::entry::LogEntry;
use crate::frame::{DirectBatchPayload, FrameInfo, FrameKind};
use crate::recovery::EntryFrame;
use crate::types::{RaftGroupId, RaftIndex, WalSeq};

impl ShardWal {
    /// Returns the location of the direct write for an entry being added, or `None` if the whole entry goes
    /// through the WAL.
    pub(super) fn locate_direct_write(
        &mut self,
        group: RaftGroupId,
        entry: &LogEntry,
    ) -> Option<PlannedDirectWrite> {
        // Write directly only if the segment has the newer format. In a segment of the older format, an
        // earlier release would mistake a `Placed` frame for corruption.
        let may_write_directly =
            self.segments.direct_writes_from.is_some_and(|from| self.open_write.sequence >= from);
        let bytes_min = if may_write_directly { self.config.placed_bytes_min } else { usize::MAX };
        self.direct_writes.on_append(group, entry, bytes_min)
    }

    pub(super) fn put_direct_batch(
        &mut self,
        group: RaftGroupId,
        commit: RaftIndex,
        entry: &LogEntry,
        PlannedDirectWrite { location, file, zeros_len }: PlannedDirectWrite,
    ) {
        let aligned_range = location.aligned_range_in_batch();
        let ends = (&entry.data[..aligned_range.start], &entry.data[aligned_range.end..]);
        let payload = DirectBatchPayload { directory: &file.directory, place: location, ends }.encode();
        let mut info = entry_info(FrameKind::Placed, group, commit, entry);
        info.len = frame_len(&payload);
        self.reserve(Frame { info, payload: payload.clone() }.len(), aligned_range.len() + zeros_len);
        self.put_frame(info, payload);
        self.open_write.direct_len += aligned_range.len() + zeros_len;
        let (position, data) = (location.aligned_range().start, entry.data.slice(aligned_range));
        let end_mark_write = (zeros_len > 0).then(|| DirectWrite {
            file: file.clone(),
            position: location.aligned_range().end,
            data: zeros(zeros_len),
        });
        self.open_write.direct_writes.push(DirectWrite { file, position, data });
        self.open_write.direct_writes.extend(end_mark_write);
    }

    /// Copies the frame of a directly written batch from another WAL. Call this only on a new WAL. The first
    /// segment of a new WAL has the older format, which cannot hold such a frame, so that segment is skipped.
    pub(crate) fn copy_direct_write(&mut self, EntryFrame { info, payload }: EntryFrame) {
        let newest = self.segments.newest_sequence();
        let from = *self.segments.direct_writes_from.get_or_insert(WalSeq(newest.0 + 1));
        while self.open_write.sequence < from {
            self.end_segment(0);
        }
        let (group, index) = (info.group, info.index);
        self.put_frame(FrameInfo { kind: FrameKind::Placed, ..info }, payload);
        self.live_data.on_entry(self.open_write.sequence, self.open_write.write_number, group, index);
    }

    /// Rewrites entries of a group from their stored frames. Like [`ShardWal::rewrite_entries`], but for a
    /// directly written batch only the frame is copied.
    pub fn rewrite_frames(&mut self, group: RaftGroupId, frames: &[EntryFrame]) {
        let frames = frames.iter().map(|EntryFrame { info, payload }| {
            let is_direct = matches!(info.kind, FrameKind::Placed | FrameKind::PlacedAgain);
            let kind = if is_direct { FrameKind::PlacedAgain } else { FrameKind::Rewritten };
            (FrameInfo { kind, ..*info }, payload.clone())
        });
        self.put_rewritten_frames(group, frames);
    }

    /// Gives a Raft group a direct-write region, so that its large batches are written directly to its file.
    /// `pending` yields the group's entries that were added to the WAL but are not in its files yet.
    ///
    /// ORDER: the file's directory entry must be durable, and the durable checkpoint must refer to the file's
    /// segment. Startup looks for directly written batches only in that segment.
    pub fn grant_direct_write_region<'a>(
        &mut self,
        group: RaftGroupId,
        region: DirectWriteRegion,
        pending: impl Iterator<Item = &'a LogEntry>,
    ) {
        let newest = self.segments.newest_sequence();
        self.segments.direct_writes_from.get_or_insert(WalSeq(newest.0 + 1));
        self.direct_writes.grant_region(group, region, pending);
    }

    /// Records that the group's direct-write region is preallocated up to `allocated_to`.
    pub fn extend_direct_write_region(&mut self, group: RaftGroupId, allocated_to: u64) {
        self.direct_writes.extend_region(group, allocated_to);
    }

    /// Returns the group's direct-write region, if it has one.
    #[must_use]
    pub fn direct_write_region(&self, group: RaftGroupId) -> Option<&DirectWriteRegion> {
        self.direct_writes.region(group)
    }

    /// Withdraws the group's direct-write region, so that its batches go through the WAL again.
    pub fn revoke_direct_write_region(&mut self, group: RaftGroupId) {
        self.direct_writes.revoke_region(group);
    }

    /// Returns the group's directly written batches that write-behind has not completed yet.
    #[must_use]
    pub fn pending_direct_batches(&self, group: RaftGroupId) -> PendingDirectBatches {
        self.direct_writes.pending_batches(group, self.last_durable_write)
    }

    /// Restores the directly written batches that recovery found for a group.
    pub fn restore_direct_writes(&mut self, group: RaftGroupId, direct: Vec<DirectBatch>) {
        self.direct_writes.restore(group, direct);
    }

    /// Records that the group's files are complete up to `index`. Returns how many of the newly completed
    /// bytes were written directly.
    pub fn on_written_to_files(&mut self, group: RaftGroupId, index: RaftIndex) -> u64 {
        self.direct_writes.on_written(group, index)
    }

    /// Returns the total size of the full segments that the WAL keeps before it recycles. This is roughly the
    /// most that startup must read.
    #[must_use]
    pub fn retained_bytes_max(&self) -> u64 {
        self.config.segments_kept as u64 * self.config.segment_bytes
    }

    /// Returns the minimum size of a batch that may be written directly.
    #[must_use]
    pub fn direct_write_bytes_min(&self) -> u64 {
        self.config.placed_bytes_min as u64
    }
}
