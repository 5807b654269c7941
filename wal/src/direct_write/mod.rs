//! Direct writes: decides which large batches are written straight to their final position in the partition
//! file, and where (core/docs/large-batches.md).
//!
//! Pure; part of the shard's WAL. A partition gets a direct-write region ([`DirectWriteRegion`]), which is preallocated
//! space at the end of its active segment, when its files have caught up with its Raft log. From then on, the
//! position of every entry follows from the lengths of the preceding entries.
//!
//! An uncommitted batch is *replaced* when a new leader overwrites its Raft entry. A batch is *live* while
//! recovery may still need it, so a replaced batch stays live until its replacement is durable.
//!
//! Invariants:
//! - No block receives two direct writes, so a durable batch stays readable until its replacement is durable.
//! - A Raft group's direct writes have increasing positions, and the segment never ends before the end of the
//!   last live batch.
//! - An entry that would start a new segment ends the direct-write region, because the position of the next
//!   entry is not known yet.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::batch::peek;
use crate::entry::{EntryKind, LogEntry};
use crate::frame::{BATCH_HEADER_BYTES, BLOCK};
use crate::partition::zero_terminator_range;
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex, WalWriteNumber};

#[cfg(test)]
mod tests;

/// The location of a batch in its partition's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchLocation {
    /// Base offset of the segment.
    pub segment_base: KafkaOffset,
    /// Position of the batch's first byte in the `.log` file.
    pub position: u64,
    /// Length of the batch in bytes.
    pub len: u32,
}

impl BatchLocation {
    /// Returns the position after the batch's last byte.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.len)
    }

    /// Returns the file range of the batch's *middle*: the whole blocks after its header. Only these blocks
    /// are written directly, as part of the WAL write.
    #[must_use]
    pub fn aligned_range(&self) -> Range<u64> {
        let start = (self.position + BATCH_HEADER_BYTES as u64).next_multiple_of(BLOCK as u64);
        let end = self.end() / BLOCK as u64 * BLOCK as u64;
        start..end.max(start)
    }

    /// Returns the range of the middle, relative to the first byte of the batch.
    #[must_use]
    pub fn aligned_range_in_batch(&self) -> Range<usize> {
        let aligned_range = self.aligned_range();
        let relative_position =
            |position: u64| usize::try_from(position - self.position).expect("a batch fits memory");
        relative_position(aligned_range.start)..relative_position(aligned_range.end)
    }
}

/// A directly written batch. Its whole blocks are already in the partition file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectBatch {
    /// The batch's Raft index.
    pub index: RaftIndex,
    /// The batch's location.
    pub place: BatchLocation,
}

/// The directly written batches that write-behind has not reached yet. They are beyond the written end of the
/// partition's active segment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingDirectBatches {
    /// The batches, in index order.
    pub batches: Vec<DirectBatch>,
    /// File position of the end of the last live batch. The segment must not be closed or truncated at a
    /// lower position.
    pub end: u64,
}

impl PendingDirectBatches {
    /// Creates a list from `batches`. `end` is the end of any replaced batches that may still be live.
    #[must_use]
    pub fn new(batches: Vec<DirectBatch>, end: u64) -> Self {
        let end = batches.last().map_or(0, |last| last.place.end()).max(end);
        Self { batches, end }
    }

    /// Whether there is no live data beyond the end of the files.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end == 0
    }
}

/// A file that receives direct writes.
#[derive(Debug, PartialEq, Eq)]
pub struct DirectWriteFile {
    /// Name of the partition's directory.
    pub directory: String,
    /// The `.log` file.
    pub path: Box<Path>,
}

/// The direct-write region: the preallocated space at the end of a partition's active segment.
#[derive(Clone, Debug)]
pub struct DirectWriteRegion {
    /// The file.
    pub file: Arc<DirectWriteFile>,
    /// Base offset of the segment.
    pub segment_base: KafkaOffset,
    /// Index of the next entry.
    pub next_index: RaftIndex,
    /// File position of the next batch.
    pub position: u64,
    /// Blocks are allocated up to here.
    pub allocated_to: u64,
    /// End of the stale bytes in a file from the segment pool, on a block boundary; 0 for a new file.
    pub stale_to: u64,
    /// Maximum end position of a batch in this segment.
    pub bytes_max: u64,
    /// Maximum timestamp of a batch in this segment.
    pub timestamp_max: i64,
    /// Maximum next offset of a batch in this segment.
    pub offset_max: KafkaOffset,
}

impl DirectWriteRegion {
    /// Advances past `entry`. Returns its location if it is a batch, or an error if the region ends at this
    /// entry.
    fn advance(&mut self, entry: &LogEntry) -> Result<Option<BatchLocation>, RegionEnded> {
        if entry.index != self.next_index || entry.deletes_below().is_some() {
            return Err(RegionEnded);
        }
        self.next_index = entry.index.next();
        if entry.kind != EntryKind::Batch {
            return Ok(None);
        }
        let len = u32::try_from(entry.data.len()).map_err(|_| RegionEnded)?;
        let location = BatchLocation { segment_base: self.segment_base, position: self.position, len };
        let header = peek(&entry.data).map_err(|_| RegionEnded)?;
        let fits_segment = location.end() <= self.bytes_max
            && header.max_timestamp <= self.timestamp_max
            && header.next_offset() <= self.offset_max;
        self.position = location.end();
        if fits_segment { Ok(Some(location)) } else { Err(RegionEnded) }
    }
}

/// The direct-write region has ended, so the entry's location is unknown.
struct RegionEnded;

#[derive(Debug, Default)]
struct GroupDirectWrites {
    region: Option<DirectWriteRegion>,
    /// The base offset of the segment that received the last direct write, and the position in that segment
    /// from which no block has been written directly.
    unwritten_from: (KafkaOffset, u64),
    /// The live directly written batches that write-behind has not completed yet, in index order.
    direct_writes: VecDeque<DirectBatch>,
    /// The end position of the replaced batches, and the number of the WAL write that replaces them. The
    /// number is `None` until the replacing entry is assigned to a WAL write.
    replaced: Option<(u64, Option<WalWriteNumber>)>,
}

/// The direct-write state of all Raft groups of a shard.
#[derive(Debug, Default)]
pub(crate) struct DirectWriteTracker {
    groups: BTreeMap<RaftGroupId, GroupDirectWrites>,
}

/// A batch that is to be written directly.
pub(crate) struct PlannedDirectWrite {
    pub(crate) location: BatchLocation,
    pub(crate) file: Arc<DirectWriteFile>,
    /// Number of zero bytes to write after the batch's middle, in whole blocks (core/docs/safety.md, rule
    /// 34).
    pub(crate) zeros_len: usize,
}

impl DirectWriteTracker {
    /// Records that an entry is appended, and returns the location of its direct write. Returns `None` if the
    /// whole entry goes through the WAL, as batches shorter than `bytes_min` always do.
    pub(crate) fn on_append(
        &mut self,
        group: RaftGroupId,
        entry: &LogEntry,
        bytes_min: usize,
    ) -> Option<PlannedDirectWrite> {
        let group_writes = self.groups.get_mut(&group)?;
        // Remove the batches that this entry replaces.
        while let Some(replaced) =
            group_writes.direct_writes.back().copied().filter(|last| last.index >= entry.index)
        {
            group_writes.direct_writes.pop_back();
            let end = group_writes.replaced.map_or(0, |(end, _)| end).max(replaced.place.end());
            group_writes.replaced = Some((end, None));
        }
        let region = group_writes.region.as_mut()?;
        let Ok(location) = region.advance(entry) else {
            group_writes.region = None;
            return None;
        };
        let location = location
            .filter(|location| entry.data.len() >= bytes_min && location.end() <= region.allocated_to)?;
        let aligned_range = location.aligned_range();
        if aligned_range.is_empty()
            || aligned_range.start < group_writes.unwritten_from.1 && !is_planted(Bug::PlacedTwice)
        {
            return None;
        }
        let end_mark_range = zero_terminator_range(location.end(), region.stale_to);
        group_writes.unwritten_from.1 =
            if end_mark_range.is_empty() { aligned_range.end } else { end_mark_range.end };
        group_writes.direct_writes.push_back(DirectBatch { index: entry.index, place: location });
        Some(PlannedDirectWrite {
            location,
            file: region.file.clone(),
            zeros_len: (group_writes.unwritten_from.1 - aligned_range.end) as usize,
        })
    }

    /// Records that the last appended entry is part of WAL write `write_number`. The batches that it replaced stay
    /// live until that write is durable.
    pub(crate) fn set_write_number(&mut self, group: RaftGroupId, write_number: WalWriteNumber) {
        if let Some((_, replacing_write @ None)) =
            self.groups.get_mut(&group).and_then(|group_writes| group_writes.replaced.as_mut())
        {
            *replacing_write = Some(write_number);
        }
    }

    /// Gives a Raft group a direct-write region. `pending` yields the entries that are in the Raft log but
    /// not yet in the partition's files. Does nothing if one of these entries starts a new segment.
    pub(crate) fn grant_region<'a>(
        &mut self,
        group: RaftGroupId,
        mut region: DirectWriteRegion,
        pending: impl Iterator<Item = &'a LogEntry>,
    ) {
        for entry in pending {
            if region.advance(entry).is_err() {
                return;
            }
        }
        let group_writes = self.groups.entry(group).or_default();
        if group_writes.unwritten_from.0 != region.segment_base {
            group_writes.unwritten_from = (region.segment_base, 0);
        }
        group_writes.region = Some(region);
    }

    /// Records that the group's direct-write region is preallocated up to `allocated_to`.
    pub(crate) fn extend_region(&mut self, group: RaftGroupId, allocated_to: u64) {
        if let Some(region) =
            self.groups.get_mut(&group).and_then(|group_writes| group_writes.region.as_mut())
        {
            region.allocated_to = region.allocated_to.max(allocated_to);
        }
    }

    /// Returns the group's direct-write region, if it has one.
    pub(crate) fn region(&self, group: RaftGroupId) -> Option<&DirectWriteRegion> {
        self.groups.get(&group)?.region.as_ref()
    }

    /// Withdraws a group's direct-write region. Batches that were already written directly stay valid.
    pub(crate) fn revoke_region(&mut self, group: RaftGroupId) {
        if let Some(group_writes) = self.groups.get_mut(&group) {
            group_writes.region = None;
        }
    }

    /// Restores the directly written batches that recovery found for a group.
    pub(crate) fn restore(&mut self, group: RaftGroupId, direct_batches: Vec<DirectBatch>) {
        let Some(last) = direct_batches.last().map(|last| last.place) else { return };
        let first_unwritten = (last.segment_base, last.end().next_multiple_of(BLOCK as u64));
        self.groups.insert(
            group,
            GroupDirectWrites {
                unwritten_from: first_unwritten,
                direct_writes: direct_batches.into(),
                ..GroupDirectWrites::default()
            },
        );
    }

    /// Returns the directly written batches that write-behind has not completed yet. `durable_write` is the number
    /// of the newest durable WAL write.
    pub(crate) fn pending_batches(
        &self,
        group: RaftGroupId,
        durable_write: WalWriteNumber,
    ) -> PendingDirectBatches {
        let Some(group_writes) = self.groups.get(&group) else { return PendingDirectBatches::default() };
        let replaced = group_writes.replaced.filter(|(_, replacing_write)| {
            replacing_write.is_none_or(|write_number| write_number > durable_write)
        });
        PendingDirectBatches::new(
            group_writes.direct_writes.iter().copied().collect(),
            replaced.map_or(0, |(end, _)| end),
        )
    }

    /// Records that the group's files are complete up to `index`. Returns how many of the newly completed
    /// bytes were written directly.
    pub(crate) fn on_written(&mut self, group: RaftGroupId, index: RaftIndex) -> u64 {
        let Some(group_writes) = self.groups.get_mut(&group) else { return 0 };
        let mut bytes = 0;
        while let Some(direct) =
            group_writes.direct_writes.front().copied().filter(|first| first.index <= index)
        {
            group_writes.direct_writes.pop_front();
            let aligned_range = direct.place.aligned_range();
            bytes += aligned_range.end - aligned_range.start;
        }
        bytes
    }

    /// Forgets a group that was removed or whose Raft log was reset.
    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        self.groups.remove(&group);
    }
}

/// Blocks that are written directly to a partition file as part of a WAL write.
#[derive(Clone, Debug)]
pub struct DirectWrite {
    /// The file.
    pub file: Arc<DirectWriteFile>,
    /// File position of the blocks, a multiple of 4 KiB.
    pub position: u64,
    /// The data, a whole number of blocks.
    pub data: Bytes,
}

/// Returns `len` zero bytes. `len` must not exceed two blocks.
pub(crate) fn zeros(len: usize) -> Bytes {
    static ZEROS: [u8; 2 * BLOCK] = [0; 2 * BLOCK];
    Bytes::from_static(&ZEROS[..len])
}

#[doc(hidden)]
pub use crate::former::direct_write::*;
