//! Tracks which data in each WAL segment is still *live*, that is, needed by recovery. This determines when a
//! segment may be recycled.
//!
//! Pure; part of the shard's WAL. Recovery fills the tracker in WAL order. Its size is bounded by the number
//! of Raft groups times the number of live segments, regardless of the number of entries.

use std::collections::{BTreeMap, BTreeSet};

use crate::entry::GroupState;
use crate::types::{RaftGroupId, RaftGroupMap, RaftIndex, WalSeq, WalWriteNumber};

/// The live data of one segment.
#[derive(Clone, Debug, Default)]
pub(crate) struct SegmentLiveData {
    /// Per group: the lowest and highest index of the segment's entries that are still in the Raft log.
    pub(crate) entries: BTreeMap<RaftGroupId, (RaftIndex, RaftIndex)>,
    /// The groups whose newest state is in this segment.
    pub(crate) states: BTreeSet<RaftGroupId>,
    /// The last WAL write that made data in this segment obsolete. The segment must be kept until that write
    /// is durable.
    pub(crate) superseded_by: WalWriteNumber,
}

#[derive(Clone, Copy, Debug, Default)]
struct GroupLiveData {
    last_index: RaftIndex,
    log_start: RaftIndex,
    state_segment: Option<WalSeq>,
}

/// The bookkeeping of all live segments.
#[derive(Clone, Debug, Default)]
pub(crate) struct LiveDataTracker {
    segments: BTreeMap<WalSeq, SegmentLiveData>,
    groups: RaftGroupMap<GroupLiveData>,
}

impl LiveDataTracker {
    pub(crate) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Returns the live data of a segment, or `None` if nothing was ever recorded for it.
    pub(crate) fn segment_data(&self, segment: WalSeq) -> Option<&SegmentLiveData> {
        self.segments.get(&segment)
    }

    /// Forgets a released segment.
    pub(crate) fn forget_segment(&mut self, segment: WalSeq) {
        self.segments.remove(&segment);
    }

    /// Records an entry added to `segment` in WAL write `write_number`. It becomes the last entry of the group's Raft
    /// log, and replaces any entries at or above its index.
    pub(crate) fn on_entry(
        &mut self,
        segment: WalSeq,
        write_number: WalWriteNumber,
        group: RaftGroupId,
        index: RaftIndex,
    ) {
        let group_data = self.groups.entry(group).or_default();
        let truncates = index <= group_data.last_index;
        group_data.last_index = index;
        if truncates {
            self.truncate(write_number, group, index);
        }
        let range = self.segments.entry(segment).or_default().entries.entry(group).or_insert((index, index));
        range.0 = range.0.min(index);
        range.1 = range.1.max(index);
    }

    fn truncate(&mut self, write_number: WalWriteNumber, group: RaftGroupId, from: RaftIndex) {
        for segment_data in self.segments.values_mut() {
            let Some(range) = segment_data.entries.get_mut(&group) else { continue };
            if range.1 < from {
                continue;
            }
            segment_data.superseded_by = write_number;
            if range.0 >= from {
                segment_data.entries.remove(&group);
            } else {
                range.1 = RaftIndex(from.0 - 1);
            }
        }
    }

    /// Records an entry rewritten to `segment`. It truncates nothing.
    pub(crate) fn on_rewritten(&mut self, segment: WalSeq, group: RaftGroupId, index: RaftIndex) {
        let group_data = self.groups.entry(group).or_default();
        group_data.last_index = group_data.last_index.max(index);
        let range = self.segments.entry(segment).or_default().entries.entry(group).or_insert((index, index));
        range.0 = range.0.min(index);
        range.1 = range.1.max(index);
    }

    /// Records that WAL write `write_number` rewrote the entries `first..=last`. If this range includes the group's
    /// last entry in segment `old`, only the entries below `first` remain live in that segment.
    pub(crate) fn supersede(
        &mut self,
        old: WalSeq,
        write_number: WalWriteNumber,
        group: RaftGroupId,
        (first, last): (RaftIndex, RaftIndex),
    ) {
        let Some(segment_data) = self.segments.get_mut(&old) else { return };
        let Some(range) = segment_data.entries.get_mut(&group) else { return };
        if last < range.1 || first > range.1 {
            return;
        }
        segment_data.superseded_by = write_number;
        if first <= range.0 {
            segment_data.entries.remove(&group);
        } else {
            range.1 = RaftIndex(first.0 - 1);
        }
    }

    /// Records a group state added to `segment` in WAL write `write_number`. The previous state becomes obsolete.
    pub(crate) fn on_state(
        &mut self,
        segment: WalSeq,
        write_number: WalWriteNumber,
        group: RaftGroupId,
        state: &GroupState,
    ) {
        let group_data = self.groups.entry(group).or_default();
        let previous_segment = group_data.state_segment.replace(segment);
        let log_start = state.log_start.index;
        let start_moved = log_start > group_data.log_start;
        group_data.log_start = group_data.log_start.max(log_start);
        if let Some(segment_data) =
            previous_segment.filter(|&old| old != segment).and_then(|old| self.segments.get_mut(&old))
        {
            segment_data.states.remove(&group);
            segment_data.superseded_by = write_number;
        }
        if start_moved {
            self.drop_below(write_number, group, log_start);
        }
        self.segments.entry(segment).or_default().states.insert(group);
    }

    fn drop_below(&mut self, write_number: WalWriteNumber, group: RaftGroupId, log_start: RaftIndex) {
        for segment_data in self.segments.values_mut() {
            let Some(range) = segment_data.entries.get_mut(&group) else { continue };
            if range.0 > log_start {
                continue;
            }
            segment_data.superseded_by = write_number;
            if range.1 <= log_start {
                segment_data.entries.remove(&group);
            } else {
                range.0 = log_start.next();
            }
        }
    }

    /// Records that WAL write `write_number` removed the group.
    pub(crate) fn on_removed(&mut self, write_number: WalWriteNumber, group: RaftGroupId) {
        self.groups.remove(&group);
        for segment_data in self.segments.values_mut() {
            let had_entries = segment_data.entries.remove(&group).is_some();
            let had_state = segment_data.states.remove(&group);
            if had_entries || had_state {
                segment_data.superseded_by = write_number;
            }
        }
    }
}
