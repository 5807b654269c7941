//! Replays frames to reconstruct the state of each Raft group. Pure.

use std::collections::BTreeMap;

use super::scan::ScannedFrame;
use super::{CorruptGroups, EntryLocation, LiveSegment, RecoveredGroup};
use crate::direct_write::BatchLocation;
use crate::entry::{FlushPoint, GroupState, LogStart};
use crate::frame::{DirectBatchPayload, FrameKind, decode_checkpoint, decode_state};
use crate::shard_wal::live_data::LiveDataTracker;
use crate::types::{RaftGroupId, RaftIndex, WalWriteNumber};

#[derive(Debug, Default)]
struct PartialGroup {
    state: Option<GroupState>,
    entries: BTreeMap<RaftIndex, EntryLocation>,
    commit: RaftIndex,
}

impl PartialGroup {
    /// Applies a new log start. If it comes from retention, this removes the oldest entries. If it comes from
    /// a snapshot that is ahead of the Raft log or conflicts with it, this removes all entries.
    fn start_log_at(&mut self, start: &LogStart) {
        let has_term_conflict = self.entries.get(&start.index).is_some_and(|entry| entry.term != start.term);
        if has_term_conflict {
            self.entries.clear();
        } else {
            self.entries = self.entries.split_off(&start.index.next());
        }
    }
}

/// The state of all Raft groups during replay.
#[derive(Debug, Default)]
pub(super) struct GroupBuilder {
    groups: BTreeMap<RaftGroupId, PartialGroup>,
    flush_points: BTreeMap<RaftGroupId, FlushPoint>,
    pub(super) live_data: LiveDataTracker,
}

impl GroupBuilder {
    /// Replays one frame.
    pub(super) fn apply(
        &mut self,
        segment: &LiveSegment,
        write_number: WalWriteNumber,
        frame: &ScannedFrame<'_>,
        corrupt_groups: &mut CorruptGroups,
    ) {
        let group = frame.info.group;
        match frame.info.kind {
            FrameKind::Entry | FrameKind::Rewritten => self.apply_entry(segment, write_number, frame, None),
            FrameKind::Placed | FrameKind::PlacedAgain => match DirectBatchPayload::decode(frame.payload) {
                Ok(batch) => self.apply_entry(segment, write_number, frame, Some(batch.place)),
                Err(error) => corrupt_groups.mark_corrupt(
                    group,
                    format!("invalid frame of a directly written batch in WAL write {write_number}: {error}"),
                ),
            },
            FrameKind::State => match decode_state(frame.payload) {
                Ok(state) => {
                    self.live_data.on_state(segment.sequence, write_number, group, &state);
                    let partial = self.groups.entry(group).or_default();
                    partial.commit = partial.commit.max(state.hard.commit);
                    partial.start_log_at(&state.log_start);
                    partial.state = Some(state);
                }
                Err(error) => corrupt_groups.mark_corrupt(
                    group,
                    format!("invalid Raft group state in WAL write {write_number}: {error}"),
                ),
            },
            FrameKind::Removed => {
                self.live_data.on_removed(write_number, group);
                self.groups.remove(&group);
                self.flush_points.remove(&group);
                corrupt_groups.reset(group);
            }
            FrameKind::Checkpoint => match decode_checkpoint(frame.payload) {
                Ok(points) => self.apply_checkpoint(points),
                Err(error) => corrupt_groups
                    .mark_all_corrupt(format!("invalid checkpoint in WAL write {write_number}: {error}")),
            },
            FrameKind::End | FrameKind::Close | FrameKind::Opened => {}
        }
    }

    fn apply_entry(
        &mut self,
        segment: &LiveSegment,
        write_number: WalWriteNumber,
        frame: &ScannedFrame<'_>,
        direct_location: Option<BatchLocation>,
    ) {
        let info = &frame.info;
        let Ok(position) = u32::try_from(frame.position) else { return };
        let partial = self.groups.entry(info.group).or_default();
        partial.commit = partial.commit.max(info.commit);
        if matches!(info.kind, FrameKind::Entry | FrameKind::Placed) {
            truncate(&mut partial.entries, info.index);
            self.live_data.on_entry(segment.sequence, write_number, info.group, info.index);
        } else {
            self.live_data.on_rewritten(segment.sequence, info.group, info.index);
        }
        let location = EntryLocation {
            index: info.index,
            term: info.term,
            base_offset: info.base_offset,
            sequence: segment.sequence,
            position,
            len: info.len,
            slot: segment.slot,
            kind: info.entry_kind,
            place: direct_location,
        };
        partial.entries.insert(info.index, location);
    }

    /// Applies a checkpoint. A checkpoint covers all Raft groups, so it replaces the previous checkpoint.
    /// Entries up to its flush points are dropped.
    fn apply_checkpoint(&mut self, points: Vec<(RaftGroupId, FlushPoint)>) {
        // A process that could not read the previous checkpoint has repeated an older one for its corrupt replicas.
        let newest = |(group, point): (RaftGroupId, FlushPoint)| {
            (
                group,
                self.flush_points
                    .get(&group)
                    .copied()
                    .filter(|previous| previous.index > point.index)
                    .unwrap_or(point),
            )
        };
        self.flush_points = points.into_iter().map(newest).collect();
        for (group, point) in &self.flush_points {
            if let Some(partial) = self.groups.get_mut(group) {
                partial.entries = partial.entries.split_off(&point.index.next());
            }
        }
    }

    /// Returns the groups as of the end of the WAL. A gap in a group's entries is corruption.
    pub(super) fn finish(
        mut self,
        corrupt_groups: &mut CorruptGroups,
    ) -> (BTreeMap<RaftGroupId, RecoveredGroup>, LiveDataTracker) {
        for group in self.flush_points.keys() {
            self.groups.entry(*group).or_default();
        }
        let mut groups = BTreeMap::new();
        for (group, partial) in self.groups {
            let flushed = self.flush_points.get(&group).copied();
            let recovered = finish_group(group, partial, flushed, corrupt_groups);
            groups.insert(group, recovered);
        }
        (groups, self.live_data)
    }
}

fn truncate(entries: &mut BTreeMap<RaftIndex, EntryLocation>, from: RaftIndex) {
    while entries.last_key_value().is_some_and(|(&last, _)| last >= from) {
        entries.pop_last();
    }
}

fn finish_group(
    group: RaftGroupId,
    partial: PartialGroup,
    flushed: Option<FlushPoint>,
    corrupt_groups: &mut CorruptGroups,
) -> RecoveredGroup {
    let log_start = partial.state.as_ref().map_or(RaftIndex(0), |state| state.log_start.index);
    let base_index = flushed.map_or(RaftIndex(0), |point| point.index).max(log_start);
    let mut entries = Vec::with_capacity(partial.entries.len());
    let mut entries_after_gap = Vec::new();
    let mut last = base_index;
    for (index, location) in partial.entries {
        if index <= base_index {
            continue;
        }
        if !entries_after_gap.is_empty() {
            entries_after_gap.push(location);
            continue;
        }
        if index.0 != last.0.saturating_add(1) {
            let reason = format!("entries are missing from the WAL: index {index} follows index {last}");
            corrupt_groups.mark_corrupt(group, reason);
            entries_after_gap.push(location);
            continue;
        }
        last = index;
        entries.push(location);
    }
    RecoveredGroup {
        state: partial.state,
        flushed,
        entries,
        stranded: entries_after_gap,
        commit: partial.commit,
    }
}
