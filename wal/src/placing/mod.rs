//! Large batches go straight to their place in the partition's file (core/docs/large-batches.md): which, and
//! where.
//!
//! Pure; part of the shard's WAL. A partition gets [`Ground`] when its files have caught up with its log.
//! From then on the place of every entry follows from the lengths of those before it.
//!
//! What always holds:
//! - No block is placed into twice, so that what is durable can be read until something durable replaces it.
//! - Places of a group follow one another; the segment ends behind the last one that counts. One that was
//!   replaced counts until that is durable.
//! - An entry that would begin a new segment ends the ground: where the next one lies is not known yet.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use crate::batch::peek;
use crate::entry::{EntryKind, LogEntry};
use crate::frame::{BATCH_HEADER, BLOCK};
use crate::partition::end_mark;
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex, TurnNumber};

#[cfg(test)]
mod tests;

/// Where a batch lies in its partition's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// Base offset of the segment.
    pub segment_base: KafkaOffset,
    /// Position of its first byte in the `.log` file.
    pub position: u64,
    /// Its length.
    pub len: u32,
}

impl Place {
    /// The position after its last byte.
    #[must_use]
    pub fn end(&self) -> u64 {
        self.position + u64::from(self.len)
    }

    /// The whole blocks behind the batch's header. Only they are written with the turn.
    #[must_use]
    pub fn middle(&self) -> Range<u64> {
        let start = (self.position + BATCH_HEADER as u64).next_multiple_of(BLOCK as u64);
        let end = self.end() / BLOCK as u64 * BLOCK as u64;
        start..end.max(start)
    }

    /// The same, counted from the first byte of the batch.
    #[must_use]
    pub fn middle_of_batch(&self) -> Range<usize> {
        let middle = self.middle();
        let within = |position: u64| usize::try_from(position - self.position).expect("a batch fits memory");
        within(middle.start)..within(middle.end)
    }
}

/// A batch whose middle is in its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placed {
    /// The entry that it is.
    pub index: RaftIndex,
    /// Where it is.
    pub place: Place,
}

/// The batches behind the end of a partition's files whose middle is in place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacedBehind {
    /// By index.
    pub batches: Vec<Placed>,
    /// No segment ends before this position, and nothing before it is cut off.
    pub end: u64,
}

impl PlacedBehind {
    /// These, and something that ends at `end` and may still count.
    #[must_use]
    pub fn new(batches: Vec<Placed>, end: u64) -> Self {
        let end = batches.last().map_or(0, |last| last.place.end()).max(end);
        Self { batches, end }
    }

    /// Whether nothing behind the files' end counts.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end == 0
    }
}

/// A file that batches are placed into.
#[derive(Debug, PartialEq, Eq)]
pub struct PlacedFile {
    /// Name of the partition's directory.
    pub directory: String,
    /// The `.log` file.
    pub path: Box<Path>,
}

/// The open end of a partition's active segment.
#[derive(Clone, Debug)]
pub struct Ground {
    /// The file.
    pub file: Arc<PlacedFile>,
    /// Its base offset.
    pub segment_base: KafkaOffset,
    /// The entry that comes next.
    pub next_index: RaftIndex,
    /// Where it goes.
    pub position: u64,
    /// Blocks are allocated up to here.
    pub allocated_to: u64,
    /// The file came from the pool, and has stale bytes up to here, the end of a block; 0 for a new file.
    pub stale_to: u64,
    /// No batch ends behind this in the segment.
    pub bytes_max: u64,
    /// None has a greater timestamp.
    pub timestamp_max: i64,
    /// None reaches beyond this offset.
    pub offset_max: KafkaOffset,
}

impl Ground {
    /// Goes on to the entry after this one. Gives the place of a batch; an error when the ground ends here.
    fn advance(&mut self, entry: &LogEntry) -> Result<Option<Place>, Ended> {
        if entry.index != self.next_index || entry.kind == EntryKind::LogStart {
            return Err(Ended);
        }
        self.next_index = entry.index.next();
        if entry.kind != EntryKind::Batch {
            return Ok(None);
        }
        let len = u32::try_from(entry.data.len()).map_err(|_| Ended)?;
        let place = Place { segment_base: self.segment_base, position: self.position, len };
        let header = peek(&entry.data).map_err(|_| Ended)?;
        let is_within = place.end() <= self.bytes_max
            && header.max_timestamp <= self.timestamp_max
            && header.next_offset() <= self.offset_max;
        self.position = place.end();
        if is_within { Ok(Some(place)) } else { Err(Ended) }
    }
}

/// The ground has ended: where the entry goes is not known.
struct Ended;

#[derive(Debug, Default)]
struct GroupPlaces {
    ground: Option<Ground>,
    /// The segment that was placed into last, and where the blocks begin that nothing was placed into.
    fresh: (KafkaOffset, u64),
    /// What counts and is not in the files as a whole, by index.
    placed: VecDeque<Placed>,
    /// The end of those that were replaced, and the turn that says so; none while that turn fills.
    replaced: Option<(u64, Option<TurnNumber>)>,
}

/// The places of all groups of a shard.
#[derive(Debug, Default)]
pub(crate) struct Places {
    groups: BTreeMap<RaftGroupId, GroupPlaces>,
}

/// A batch that is to be placed.
pub(crate) struct Placing {
    pub(crate) place: Place,
    pub(crate) file: Arc<PlacedFile>,
    /// Bytes of zeros to write behind its middle, in whole blocks (core/docs/safety.md, rule 34).
    pub(crate) zeros_len: usize,
}

impl Places {
    /// Notes that an entry is put, and says where its blocks go; none when all of it goes through the WAL.
    /// Batches shorter than `bytes_min` do.
    pub(crate) fn put(&mut self, group: RaftGroupId, entry: &LogEntry, bytes_min: usize) -> Option<Placing> {
        let own = self.groups.get_mut(&group)?;
        // What it replaces counts no more.
        while let Some(replaced) = own.placed.back().copied().filter(|last| last.index >= entry.index) {
            own.placed.pop_back();
            let end = own.replaced.map_or(0, |(end, _)| end).max(replaced.place.end());
            own.replaced = Some((end, None));
        }
        let ground = own.ground.as_mut()?;
        let Ok(place) = ground.advance(entry) else {
            own.ground = None;
            return None;
        };
        let place =
            place.filter(|place| entry.data.len() >= bytes_min && place.end() <= ground.allocated_to)?;
        let middle = place.middle();
        if middle.is_empty() || middle.start < own.fresh.1 && !is_planted(Bug::PlacedTwice) {
            return None;
        }
        let mark = end_mark(place.end(), ground.stale_to);
        own.fresh.1 = if mark.is_empty() { middle.end } else { mark.end };
        own.placed.push_back(Placed { index: entry.index, place });
        Some(Placing { place, file: ground.file.clone(), zeros_len: (own.fresh.1 - middle.end) as usize })
    }

    /// The entry that was put last is written with this turn, and what it replaced counts until then.
    pub(crate) fn put_with(&mut self, group: RaftGroupId, turn: TurnNumber) {
        if let Some((_, by @ None)) = self.groups.get_mut(&group).and_then(|own| own.replaced.as_mut()) {
            *by = Some(turn);
        }
    }

    /// Gives a group ground, the entries that were put and are not in its files being `pending`. Nothing
    /// changes when one of them begins a new segment.
    pub(crate) fn give<'a>(
        &mut self,
        group: RaftGroupId,
        mut ground: Ground,
        pending: impl Iterator<Item = &'a LogEntry>,
    ) {
        for entry in pending {
            if ground.advance(entry).is_err() {
                return;
            }
        }
        let own = self.groups.entry(group).or_default();
        if own.fresh.0 != ground.segment_base {
            own.fresh = (ground.segment_base, 0);
        }
        own.ground = Some(ground);
    }

    /// Blocks of the group's ground are allocated up to here.
    pub(crate) fn extend(&mut self, group: RaftGroupId, allocated_to: u64) {
        if let Some(ground) = self.groups.get_mut(&group).and_then(|own| own.ground.as_mut()) {
            ground.allocated_to = ground.allocated_to.max(allocated_to);
        }
    }

    /// The ground that a group has.
    pub(crate) fn ground(&self, group: RaftGroupId) -> Option<&Ground> {
        self.groups.get(&group)?.ground.as_ref()
    }

    /// Takes a group's ground back. What is placed stays so.
    pub(crate) fn take_back(&mut self, group: RaftGroupId) {
        if let Some(own) = self.groups.get_mut(&group) {
            own.ground = None;
        }
    }

    /// What a start has found of a group.
    pub(crate) fn restore(&mut self, group: RaftGroupId, placed: Vec<Placed>) {
        let Some(last) = placed.last().map(|last| last.place) else { return };
        let fresh = (last.segment_base, last.end().next_multiple_of(BLOCK as u64));
        self.groups.insert(group, GroupPlaces { fresh, placed: placed.into(), ..GroupPlaces::default() });
    }

    /// What is placed and not yet in the files as a whole, when all turns up to `durable` are.
    pub(crate) fn placed(&self, group: RaftGroupId, durable: TurnNumber) -> PlacedBehind {
        let Some(own) = self.groups.get(&group) else { return PlacedBehind::default() };
        let replaced = own.replaced.filter(|(_, by)| by.is_none_or(|turn| turn > durable));
        PlacedBehind::new(own.placed.iter().copied().collect(), replaced.map_or(0, |(end, _)| end))
    }

    /// The files hold the group's log up to this entry. Gives the bytes of it that were placed.
    pub(crate) fn written(&mut self, group: RaftGroupId, index: RaftIndex) -> u64 {
        let Some(own) = self.groups.get_mut(&group) else { return 0 };
        let mut bytes = 0;
        while let Some(placed) = own.placed.front().copied().filter(|first| first.index <= index) {
            own.placed.pop_front();
            let middle = placed.place.middle();
            bytes += middle.end - middle.start;
        }
        bytes
    }

    /// The group is gone, or its log begins anew.
    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        self.groups.remove(&group);
    }
}

/// Blocks that a turn writes into a partition's file.
#[derive(Clone, Debug)]
pub struct PlacedWrite {
    /// The file.
    pub file: Arc<PlacedFile>,
    /// Where they go: a multiple of 4 KiB.
    pub position: u64,
    /// As many whole blocks.
    pub data: Bytes,
}

/// Up to two blocks of zeros.
pub(crate) fn zeros(len: usize) -> Bytes {
    static ZEROS: [u8; 2 * BLOCK] = [0; 2 * BLOCK];
    Bytes::from_static(&ZEROS[..len])
}
