//! Determines which segments are live and in what order, and replays them. Distinguishes a torn tail from
//! corruption.

use std::collections::BTreeMap;
use std::path::Path;

use super::direct_writes::{DirectBatchRead, read_direct_batch};
use super::groups::GroupBuilder;
use super::scan::{ScanResult, ScannedFrame, SegmentScan};
use super::{CorruptGroups, LiveSegment, Recovered, Slot};
use crate::disk::Disk;
use crate::frame::{
    BLOCK, DirectBatchPayload, FIRST_WRITE_POSITION, FrameKind, OpenedSegment, WalIdentity, WalWriteInfo,
    decode_opened,
};
use crate::planted::{Bug, is_planted};
use crate::types::{RaftGroupId, RaftIndex, WalSeq, WalWriteNumber};

/// A slot with a valid header.
#[derive(Clone, Copy)]
struct ValidSlot<'a> {
    slot: &'a Slot,
    len: u64,
    has_direct_writes: bool,
}

impl ValidSlot<'_> {
    /// Returns this slot as a live segment that is valid up to `end`.
    fn live_segment(&self, sequence: WalSeq, end: u64) -> LiveSegment {
        LiveSegment {
            sequence,
            slot: self.slot.number,
            len: self.len,
            end,
            has_direct_writes: self.has_direct_writes,
        }
    }
}

struct Replay<'a> {
    identity: WalIdentity,
    /// The disk and directory of the partition files, for reading directly written batches.
    partitions: (&'a dyn Disk, &'a Path),
    valid_slots: BTreeMap<WalSeq, ValidSlot<'a>>,
    builder: GroupBuilder,
    corrupt_groups: CorruptGroups,
    live_segments: Vec<LiveSegment>,
    /// Losses that a later startup could not detect from the segments in `live_segments` alone. Each item holds the
    /// number of live segments before the loss and, if known, the sequence number of the missing segment.
    gaps: Vec<(usize, Option<WalSeq>)>,
    last_applied_write: WalWriteNumber,
    /// The highest WAL write number in any valid write header, including the headers of torn writes.
    newest_seen_write: WalWriteNumber,
    has_torn_tail: bool,
    /// The first loss that no earlier startup has recorded.
    first_loss_reason: Option<String>,
}

/// Replays all live segments.
pub(super) fn replay(slots: &[Slot], identity: &WalIdentity, partitions: (&dyn Disk, &Path)) -> Recovered {
    let mut replay = Replay {
        identity: *identity,
        partitions,
        valid_slots: BTreeMap::new(),
        builder: GroupBuilder::default(),
        corrupt_groups: CorruptGroups::default(),
        live_segments: Vec::new(),
        gaps: Vec::new(),
        last_applied_write: WalWriteNumber(0),
        newest_seen_write: WalWriteNumber(0),
        has_torn_tail: false,
        first_loss_reason: None,
    };
    let mut oldest_live = WalSeq(0);
    for slot in slots {
        let Ok(info) = slot.header else { continue };
        oldest_live = oldest_live.max(info.oldest_live);
        if replay
            .valid_slots
            .insert(info.sequence, ValidSlot { slot, len: info.len, has_direct_writes: info.has_places })
            .is_some()
        {
            replay
                .corrupt_groups
                .mark_all_corrupt(format!("two segments have the sequence number {}", info.sequence));
        }
    }
    let newest_headerless_sequence = slots.iter().filter_map(|slot| slot.first_write_sequence).max();
    replay.run(oldest_live, newest_headerless_sequence);
    let newest =
        replay.valid_slots.keys().next_back().copied().max(newest_headerless_sequence).unwrap_or_default();
    let (groups, live_data) = replay.builder.finish(&mut replay.corrupt_groups);
    // A gap's sequence number is never assigned to a real segment, so every later startup finds that segment
    // missing.
    let unused_sequence = WalSeq(newest.max(oldest_live).0.saturating_add(1));
    let is_unused_sequence_taken = replay.gaps.iter().any(|(_, sequence)| sequence.is_none());
    Recovered {
        groups,
        gaps: replay.gaps.iter().map(|(at, sequence)| (*at, sequence.unwrap_or(unused_sequence))).collect(),
        damage: replay.corrupt_groups,
        last_turn: replay.last_applied_write,
        torn_tail: replay.has_torn_tail,
        has_lost_cache: false,
        incomplete: replay.first_loss_reason,
        live_segments: replay.live_segments,
        slots: Vec::new(),
        live_data,
        next_sequence: WalSeq(unused_sequence.0.saturating_add(is_unused_sequence_taken.into())),
        next_write: WalWriteNumber(
            replay.newest_seen_write.max(replay.last_applied_write).0.saturating_add(1),
        ),
    }
}

impl Replay<'_> {
    fn run(&mut self, oldest_live: WalSeq, newest_headerless_sequence: Option<WalSeq>) {
        let opened = self.find_newest_opened_frame(oldest_live);
        let start = match opened {
            Some((sequence, earlier_segments)) => {
                for segment in earlier_segments.iter().filter(|segment| segment.sequence >= oldest_live) {
                    self.replay_accepted_segment(segment);
                }
                Some(sequence)
            }
            None => self.find_oldest_live_segment(oldest_live),
        };
        let mut next = start;
        let mut newest = WalSeq(0);
        while let Some(sequence) = next {
            newest = sequence;
            next = self.replay_and_find_successor(sequence);
        }
        // A segment newer than all live segments has lost its header, so its contents are lost.
        if let Some(headerless_sequence) =
            newest_headerless_sequence.filter(|&headerless_sequence| headerless_sequence > newest)
        {
            self.record_gap(format!("the header of segment {headerless_sequence} is corrupt"));
        }
    }

    /// Records a loss after the segments replayed so far.
    fn record_gap(&mut self, reason: String) {
        self.first_loss_reason.get_or_insert_with(|| reason.clone());
        self.corrupt_groups.mark_all_corrupt(reason);
        self.gaps.push((self.live_segments.len(), None));
    }

    /// Returns the newest live segment that begins with an `Opened` frame, and that frame's list of earlier
    /// segments.
    fn find_newest_opened_frame(&mut self, oldest_live: WalSeq) -> Option<(WalSeq, Vec<OpenedSegment>)> {
        for (&sequence, valid_slot) in self.valid_slots.range(oldest_live..).rev() {
            let mut scan =
                SegmentScan::new(valid_slot.slot.file.as_ref(), &self.identity, sequence, valid_slot.len);
            if let Some((_, payload)) = scan.first_frame(FrameKind::Opened) {
                return decode_opened(&payload).ok().map(|earlier_segments| (sequence, earlier_segments));
            }
        }
        None
    }

    fn find_oldest_live_segment(&mut self, oldest_live: WalSeq) -> Option<WalSeq> {
        if self.valid_slots.contains_key(&oldest_live) {
            return Some(oldest_live);
        }
        let (&first, _) = self.valid_slots.range(oldest_live..).next()?;
        self.record_gap(format!("segment {oldest_live}, the oldest live segment, is missing"));
        Some(first)
    }

    /// Replays a segment that an earlier recovery accepted up to `end`. Any invalid data before that position
    /// is corruption.
    fn replay_accepted_segment(&mut self, accepted: &OpenedSegment) {
        let sequence = accepted.sequence;
        let Some(&valid_slot) = self.valid_slots.get(&sequence) else {
            self.corrupt_groups.mark_all_corrupt(format!(
                "segment {sequence} is missing, or is a placeholder for a loss that an earlier startup \
                     found"
            ));
            if accepted.end > FIRST_WRITE_POSITION {
                self.first_loss_reason.get_or_insert_with(|| format!("segment {sequence} is missing"));
            }
            self.gaps.push((self.live_segments.len(), Some(sequence)));
            return;
        };
        let live = valid_slot.live_segment(sequence, accepted.end.min(valid_slot.len));
        self.replay_segment(live, valid_slot, WalWriteNumber(u64::MAX));
        self.live_segments.push(live);
    }

    /// Replays a segment written since the last recovery, and returns its successor.
    fn replay_and_find_successor(&mut self, sequence: WalSeq) -> Option<WalSeq> {
        let valid_slot = self.valid_slots[&sequence];
        let marks: Vec<(WalSeq, WalWriteNumber)> = self
            .valid_slots
            .range(WalSeq(sequence.0.saturating_add(1))..)
            .map(|(&later, valid_slot)| {
                let scan =
                    SegmentScan::new(valid_slot.slot.file.as_ref(), &self.identity, later, valid_slot.len);
                (later, scan.highest_durable_mark())
            })
            .collect();
        let newest_mark = marks.iter().map(|(_, mark)| *mark).max().unwrap_or_default();
        let mut live = valid_slot.live_segment(sequence, valid_slot.len);
        let (end, has_end_frame) = self.replay_segment(live, valid_slot, newest_mark);
        live.end = end;
        self.live_segments.push(live);
        if has_end_frame {
            let next = WalSeq(sequence.0.saturating_add(1));
            if self.valid_slots.contains_key(&next) {
                return Some(next);
            }
            self.record_gap(format!("segment {sequence} has an end frame, but segment {next} is missing"));
        }
        marks.into_iter().find(|(_, mark)| *mark > self.last_applied_write).map(|(later, mark)| {
            let reason = format!("segment {sequence} lacks WAL writes up to {mark}, which were durable");
            self.record_gap(reason);
            later
        })
    }

    /// Replays the WAL writes of a segment up to `live.end`. `durable` is the newest WAL write that was
    /// durable according to other segments. Returns the position where the valid data ends, and whether the
    /// data ends with an end frame.
    fn replay_segment(
        &mut self,
        live: LiveSegment,
        valid_slot: ValidSlot<'_>,
        durable: WalWriteNumber,
    ) -> (u64, bool) {
        let mut scan =
            SegmentScan::new(valid_slot.slot.file.as_ref(), &self.identity, live.sequence, live.end);
        let is_accepted = durable == WalWriteNumber(u64::MAX);
        let mut position = FIRST_WRITE_POSITION;
        loop {
            let found = match scan.read_wal_write(position, self.last_applied_write) {
                ScanResult::Valid(wal_write)
                    if live.has_direct_writes && !is_accepted && durable < wal_write.turn =>
                {
                    self.verify_direct_batches(&scan, position, wal_write)
                }
                found => found,
            };
            let next = match found {
                ScanResult::Valid(wal_write) => {
                    if self.apply(&scan, live, position, wal_write) {
                        return (position + wal_write.padded_len(), true);
                    }
                    Some(position + wal_write.padded_len())
                }
                ScanResult::CorruptFrames(wal_write, groups) => {
                    self.newest_seen_write = self.newest_seen_write.max(wal_write.turn);
                    let write_end = position + wal_write.padded_len();
                    let is_known_durable = durable >= wal_write.turn
                        || self.find_later_write(&scan, write_end, wal_write.turn).is_some();
                    if !is_known_durable {
                        self.has_torn_tail = true;
                        return (position, false);
                    }
                    self.mark_write_corrupt(live, wal_write, groups);
                    if self.apply(&scan, live, position, wal_write) {
                        return (write_end, true);
                    }
                    Some(write_end)
                }
                ScanResult::NoWrite if is_accepted && position >= live.end => None,
                ScanResult::NoWrite => self.skip_to_later_write(&scan, live, position, durable),
                ScanResult::Unreadable(error) => {
                    let reason = format!("segment {} cannot be read at {position}: {error}", live.sequence);
                    self.corrupt_groups.mark_all_corrupt(reason);
                    let later = scan
                        .find_later_write(position + BLOCK as u64, self.last_applied_write)
                        .ok()
                        .flatten();
                    if later.is_none() && !is_accepted {
                        self.first_loss_reason.get_or_insert_with(|| {
                            format!("the end of segment {} cannot be read", live.sequence)
                        });
                        self.gaps.push((self.live_segments.len() + 1, None));
                    }
                    later
                }
            };
            match next {
                Some(next) => position = next,
                None => return (position, false),
            }
        }
    }

    /// Verifies the directly written batches of a WAL write whose frames are all valid. If the next WAL write
    /// exists, the batches were durable and need no check.
    fn verify_direct_batches(
        &self,
        scan: &SegmentScan<'_>,
        position: u64,
        wal_write: WalWriteInfo,
    ) -> ScanResult {
        let is_direct = |frame: &ScannedFrame<'_>| frame.info.kind == FrameKind::Placed;
        if !scan.frames(position, wal_write).any(|frame| is_direct(&frame))
            || scan.has_later_write_at(position + wal_write.padded_len(), wal_write.turn)
        {
            return ScanResult::Valid(wal_write);
        }
        let (disk, partitions) = self.partitions;
        // Skip batches that this same WAL write replaced, because they may have been overwritten since.
        let mut effective_frames: BTreeMap<(RaftGroupId, RaftIndex), ScannedFrame<'_>> = BTreeMap::new();
        for frame in scan.frames(position, wal_write) {
            let (group, index) = (frame.info.group, frame.info.index);
            match frame.info.kind {
                FrameKind::Entry | FrameKind::Placed => {
                    effective_frames.retain(|at, _| at.0 != group || at.1 < index)
                }
                FrameKind::Removed => effective_frames.retain(|at, _| at.0 != group),
                _ => {}
            }
            if is_direct(&frame) {
                effective_frames.insert((group, index), frame);
            }
        }
        let mut groups_with_missing_batch = Vec::new();
        for frame in effective_frames.values() {
            let read = DirectBatchPayload::decode(frame.payload)
                .map(|batch| read_direct_batch(disk, partitions, &batch, true));
            match read {
                // A missing file means that the partition was deleted; its removal frame may be in the next
                // WAL write. An unreadable file is corruption of that partition only, and is detected when
                // the partition is opened.
                Ok(Ok(DirectBatchRead::Valid(_) | DirectBatchRead::NoFile) | Err(_)) => {}
                Ok(Ok(DirectBatchRead::Missing)) if is_planted(Bug::PlacedUnchecked) => {}
                Ok(Ok(DirectBatchRead::Missing)) | Err(_) => groups_with_missing_batch.push(frame.info.group),
            }
        }
        if groups_with_missing_batch.is_empty() {
            ScanResult::Valid(wal_write)
        } else {
            ScanResult::CorruptFrames(wal_write, Some(groups_with_missing_batch))
        }
    }

    /// Handles a position without a valid WAL write. Normally the WAL ends here. If a later write proves that
    /// a durable write existed at this position, the WAL is corrupt, and the later write's position is
    /// returned.
    fn skip_to_later_write(
        &mut self,
        scan: &SegmentScan<'_>,
        live: LiveSegment,
        position: u64,
        durable: WalWriteNumber,
    ) -> Option<u64> {
        let later = self.find_later_write(
            scan,
            position,
            WalWriteNumber(self.last_applied_write.0.saturating_add(1)),
        );
        if later.is_some() || durable > self.last_applied_write {
            let last_write = self.last_applied_write;
            let reason = format!(
                "segment {}: the WAL write after write {last_write}, at position {position}, is corrupt",
                live.sequence
            );
            self.corrupt_groups.mark_all_corrupt(reason);
        }
        later
    }

    /// Returns the position of a WAL write at or after `from` whose durable mark shows that write `wal_write` was
    /// durable.
    fn find_later_write(
        &mut self,
        scan: &SegmentScan<'_>,
        from: u64,
        wal_write: WalWriteNumber,
    ) -> Option<u64> {
        match scan.find_later_write(from, WalWriteNumber(wal_write.0.saturating_sub(1))) {
            Ok(position) => position,
            Err(error) => {
                let reason = format!("segment {} cannot be read beyond {from}: {error}", scan.sequence);
                self.corrupt_groups.mark_all_corrupt(reason);
                None
            }
        }
    }

    fn mark_write_corrupt(
        &mut self,
        live: LiveSegment,
        wal_write: WalWriteInfo,
        groups: Option<Vec<RaftGroupId>>,
    ) {
        let reason = format!("WAL write {} in segment {} is corrupt", wal_write.turn, live.sequence);
        match groups {
            Some(groups) => {
                groups.into_iter().for_each(|group| self.corrupt_groups.mark_corrupt(group, reason.clone()))
            }
            None => self.corrupt_groups.mark_all_corrupt(reason),
        }
    }

    /// Replays the valid frames of a WAL write. Returns true if the write ends the segment.
    fn apply(
        &mut self,
        scan: &SegmentScan<'_>,
        live: LiveSegment,
        position: u64,
        wal_write: WalWriteInfo,
    ) -> bool {
        let mut has_end_frame = false;
        for frame in scan.frames(position, wal_write) {
            has_end_frame |= frame.info.kind == FrameKind::End;
            self.builder.apply(&live, wal_write.turn, &frame, &mut self.corrupt_groups);
        }
        self.last_applied_write = wal_write.turn;
        self.newest_seen_write = self.newest_seen_write.max(wal_write.turn);
        has_end_frame
    }
}
