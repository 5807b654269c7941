//! Placed batches in the shard's WAL: their frames, and who may place (core/docs/large-batches.md). Pure.

use super::turn::Frame;
use super::{ShardWal, entry_info, frame_len};
use crate::entry::LogEntry;
use crate::frame::{FrameInfo, FrameKind, PlacedBatch};
use crate::placing::{Ground, Placed, PlacedBehind, PlacedWrite, Placing, zeros};
use crate::recovery::EntryFrame;
use crate::types::{RaftGroupId, RaftIndex, WalSeq};

impl ShardWal {
    /// Where the blocks of an entry go that is put now; none when all of it goes through the WAL.
    pub(super) fn place(&mut self, group: RaftGroupId, entry: &LogEntry) -> Option<Placing> {
        // An earlier program would take the frame for damage in a segment that it reads.
        let may_place = self.segments.places_from.is_some_and(|from| self.filling.sequence >= from);
        let bytes_min = if may_place { self.config.placed_bytes_min } else { usize::MAX };
        self.places.put(group, entry, bytes_min)
    }

    pub(super) fn put_placed(
        &mut self,
        group: RaftGroupId,
        commit: RaftIndex,
        entry: &LogEntry,
        Placing { place, file, zeros_len }: Placing,
    ) {
        let middle = place.middle_of_batch();
        let ends = (&entry.data[..middle.start], &entry.data[middle.end..]);
        let payload = PlacedBatch { directory: &file.directory, place, ends }.encode();
        let mut info = entry_info(FrameKind::Placed, group, commit, entry);
        info.len = frame_len(&payload);
        self.make_room(Frame { info, payload: payload.clone() }.len(), middle.len() + zeros_len);
        self.put_frame(info, payload);
        self.filling.placed_len += middle.len() + zeros_len;
        let (position, data) = (place.middle().start, entry.data.slice(middle));
        let mark = (zeros_len > 0).then(|| PlacedWrite {
            file: file.clone(),
            position: place.middle().end,
            data: zeros(zeros_len),
        });
        self.filling.placed.push(PlacedWrite { file, position, data });
        self.filling.placed.extend(mark);
    }

    /// Puts the frame of a placed batch as another WAL has it. To be called on a new WAL, whose first segment
    /// cannot hold it.
    pub(crate) fn copy_placed(&mut self, EntryFrame { info, payload }: EntryFrame) {
        let newest = self.segments.newest();
        let from = *self.segments.places_from.get_or_insert(WalSeq(newest.0 + 1));
        while self.filling.sequence < from {
            self.end_segment(0);
        }
        let (group, index) = (info.group, info.index);
        self.put_frame(FrameInfo { kind: FrameKind::Placed, ..info }, payload);
        self.ledger.entry(self.filling.sequence, self.filling.turn, group, index);
    }

    /// Puts entries of a group again as they lie in the log: as [`ShardWal::rewrite_entries`] does, but of
    /// placed batches their place alone.
    pub fn rewrite_frames(&mut self, group: RaftGroupId, frames: &[EntryFrame]) {
        let frames = frames.iter().map(|EntryFrame { info, payload }| {
            let is_placed = matches!(info.kind, FrameKind::Placed | FrameKind::PlacedAgain);
            let kind = if is_placed { FrameKind::PlacedAgain } else { FrameKind::Rewritten };
            (FrameInfo { kind, ..*info }, payload.clone())
        });
        self.put_again(group, frames);
    }

    /// Gives a group ground: from now on large batches go straight to its file. `pending` are its entries
    /// that were put and are not in the files.
    ///
    /// ORDER: the file's name is durable, and the durable checkpoint names its segment. A start looks for
    /// placed batches nowhere else.
    pub fn give_ground<'a>(
        &mut self,
        group: RaftGroupId,
        ground: Ground,
        pending: impl Iterator<Item = &'a LogEntry>,
    ) {
        let newest = self.segments.newest();
        self.segments.places_from.get_or_insert(WalSeq(newest.0 + 1));
        self.places.give(group, ground, pending);
    }

    /// More blocks of the group's ground are allocated.
    pub fn extend_ground(&mut self, group: RaftGroupId, allocated_to: u64) {
        self.places.extend(group, allocated_to);
    }

    /// The ground that a group has now.
    #[must_use]
    pub fn ground(&self, group: RaftGroupId) -> Option<&Ground> {
        self.places.ground(group)
    }

    /// The group's batches go through the WAL again.
    pub fn take_ground(&mut self, group: RaftGroupId) {
        self.places.take_back(group);
    }

    /// The batches of the group that are placed and not in its files as a whole.
    #[must_use]
    pub fn placed(&self, group: RaftGroupId) -> PlacedBehind {
        self.places.placed(group, self.durable)
    }

    /// What a start has found placed.
    pub fn restore_placed(&mut self, group: RaftGroupId, placed: Vec<Placed>) {
        self.places.restore(group, placed);
    }

    /// The group's files hold its log up to this entry. Gives the bytes that turns had written there.
    pub fn written_to_files(&mut self, group: RaftGroupId, index: RaftIndex) -> u64 {
        self.places.written(group, index)
    }

    /// Bytes of full segments that are kept: what a start has to read at most, about.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        self.config.segments_kept as u64 * self.config.segment_bytes
    }

    /// A batch of so many bytes may be placed.
    #[must_use]
    pub fn placed_bytes_min(&self) -> u64 {
        self.config.placed_bytes_min as u64
    }
}
