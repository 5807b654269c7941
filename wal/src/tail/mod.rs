//! The tail: the newest entries of one Raft group, in memory. It backs the `Storage` trait of raft-rs, and is
//! the cache from which fetches read.
//!
//! Owned by the group's Raft driver, on the group's shard. Pure data. An entry is *released* once it is
//! applied and in the partition's files. It may then be evicted.
//!
//! ```text
//!   start (exclusive)                released             last
//!     │  entry  entry  entry  entry  entry │ entry  entry  entry
//!     └ evicted: only in files             └ in files as well  └ only here and in the WAL
//! ```
//!
//! Invariants:
//! - Indexes are contiguous from `start().index + 1` to `last_index()`, and offsets never decrease.
//! - Entries above `released` are removed only by truncation. Entries at or below it are never truncated.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::entry::{EntryKind, LogEntry};
use crate::types::{KafkaOffset, RaftIndex, Term};

/// Memory overhead of an entry in addition to its payload. It covers the entry itself in the ring buffer, the
/// shared header of its `Bytes`, and unused capacity in the ring buffer and the allocator.
///
/// A payload is counted by its own length, although a slice of a larger receive buffer pins that whole
/// buffer. Each produced batch that does not nearly fill its request is therefore copied. On a follower,
/// the entries of one append share a buffer, but they are neighbours in one tail and leave it together.
pub const ENTRY_OVERHEAD_BYTES: usize = size_of::<LogEntry>() + 64;

/// Number of newest entries that a search tries one by one.
const LINEAR_SCAN_ENTRIES: usize = 4;

/// A position between two entries of a Raft log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    /// Index of the entry just before the position.
    pub index: RaftIndex,
    /// Term of that entry.
    pub term: Term,
    /// The offset that the next batch gets.
    pub next_offset: KafkaOffset,
}

/// The result of [`Tail::read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TailRead {
    /// Whole batches in offset order, and the offset at which to continue.
    Batches(Vec<Bytes>, KafkaOffset),
    /// The requested offset is older than the tail and must be read from the partition's files.
    BelowTail,
    /// No batch between the two offsets, or the first one is larger than the caller allows.
    Empty,
}

/// The newest entries of a group.
#[derive(Clone, Debug)]
pub struct Tail {
    start: LogPosition,
    entries: VecDeque<LogEntry>,
    /// The offset after the last entry. Reading it from that batch would miss the CPU cache.
    next_offset: KafkaOffset,
    released: RaftIndex,
    bytes: usize,
}

impl Tail {
    /// Creates an empty tail that continues after `start`, which is in the files or is the beginning of the
    /// Raft log.
    #[must_use]
    pub fn new(start: LogPosition) -> Self {
        Self {
            start,
            entries: VecDeque::new(),
            next_offset: start.next_offset,
            released: start.index,
            bytes: 0,
        }
    }

    /// Appends an entry. Existing entries at or above its index are removed first, because Raft has replaced
    /// them.
    ///
    /// # Panics
    /// If the entry would leave a gap, replace a released entry, or decrease the offset. Each would corrupt
    /// the Raft log.
    pub fn append(&mut self, entry: LogEntry) {
        if entry.index <= self.last_index() {
            self.truncate_from(entry.index);
        }
        assert_eq!(entry.index, self.last_index().next(), "entries of a group are contiguous");
        assert!(entry.base_offset >= self.next_offset(), "offsets of a group never go down");
        if entry.kind != EntryKind::Batch {
            assert_eq!(entry.base_offset, self.next_offset(), "only batches move the offset");
        }
        self.bytes += entry_memory_bytes(&entry);
        self.next_offset = entry.next_offset();
        self.entries.push_back(entry);
    }

    /// Drops the entries at and above `index`.
    fn truncate_from(&mut self, index: RaftIndex) {
        assert!(index > self.released, "an entry that is in the files is committed and never replaced");
        let keep_count = self.checked_buffer_position(index).expect("the entry is in the tail");
        self.bytes -= self.entries.range(keep_count..).map(entry_memory_bytes).sum::<usize>();
        self.entries.truncate(keep_count);
        self.next_offset = self.entries.back().map_or(self.start.next_offset, LogEntry::next_offset);
    }

    /// Removes all entries and continues after `start`. Called when a snapshot is installed.
    pub fn reset(&mut self, start: LogPosition) {
        *self = Self::new(start);
    }

    /// Returns the position before the first entry held.
    #[must_use]
    pub fn start(&self) -> LogPosition {
        self.start
    }

    /// Whether no entry is held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Count of entries held.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Index of the first entry held. If the tail is empty, this is [`Tail::last_index`] plus one.
    #[must_use]
    pub fn first_index(&self) -> RaftIndex {
        self.start.index.next()
    }

    /// Index of the last entry of the log.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        RaftIndex(self.start.index.0 + self.entries.len() as u64)
    }

    /// Term of the last entry of the log.
    #[must_use]
    pub fn last_term(&self) -> Term {
        self.entries.back().map_or(self.start.term, |entry| entry.term)
    }

    /// The first offset that can be read here.
    #[must_use]
    pub fn first_offset(&self) -> KafkaOffset {
        self.start.next_offset
    }

    /// The offset after the last entry, which is the base offset of the next batch.
    #[must_use]
    pub fn next_offset(&self) -> KafkaOffset {
        self.next_offset
    }

    /// Returns the offset after the entry at `index`, which may be the entry just before the tail. Returns
    /// `None` for any other index outside the tail.
    #[must_use]
    pub fn next_offset_after(&self, index: RaftIndex) -> Option<KafkaOffset> {
        if index == self.last_index() {
            return Some(self.next_offset);
        }
        if index == self.start.index {
            return Some(self.start.next_offset);
        }
        self.entry(index).map(LogEntry::next_offset)
    }

    /// The entry at this index, if it is held.
    #[must_use]
    pub fn entry(&self, index: RaftIndex) -> Option<&LogEntry> {
        self.checked_buffer_position(index).and_then(|slot| self.entries.get(slot))
    }

    /// Returns the term of the entry at `index`, which may be the entry just before the tail. Returns `None`
    /// for any other index outside the tail.
    #[must_use]
    pub fn term(&self, index: RaftIndex) -> Option<Term> {
        if index == self.start.index {
            return Some(self.start.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Returns the entries in `[low, high)`, up to a total payload of `bytes_max`. The first entry is
    /// returned even if it is larger.
    ///
    /// # Panics
    /// If the range extends outside the tail.
    pub fn entries(
        &self,
        low: RaftIndex,
        high: RaftIndex,
        bytes_max: u64,
    ) -> impl Iterator<Item = &LogEntry> {
        assert!(
            low >= self.first_index() && low <= high && high <= self.last_index().next(),
            "range within the tail"
        );
        let (from, to) = (self.buffer_position(low), self.buffer_position(high));
        let mut taken_bytes = 0u64;
        self.entries
            .range(from..to)
            .enumerate()
            .take_while(move |(nth, entry)| {
                taken_bytes = taken_bytes.saturating_add(entry.data.len() as u64);
                *nth == 0 || taken_bytes <= bytes_max
            })
            .map(|(_, entry)| entry)
    }

    /// Returns batches for a consumer at offset `from`: whole batches that end at or before `end_offset` (the high
    /// watermark or the last stable offset), up to `bytes_max` in total. With `at_least_one`, the first batch
    /// is returned even if it is larger.
    ///
    /// As in Kafka, the first batch may begin before `from`.
    #[must_use]
    pub fn read(
        &self,
        from: KafkaOffset,
        end_offset: KafkaOffset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> TailRead {
        if from < self.first_offset() {
            return TailRead::BelowTail;
        }
        let first = self.count_entries_below(from);
        let mut batches = Vec::new();
        let mut taken_bytes = 0usize;
        let mut next = from;
        for entry in self.entries.range(first..) {
            let entry_end = entry.next_offset();
            if entry_end > end_offset {
                break;
            }
            if entry.kind != EntryKind::Batch {
                continue;
            }
            taken_bytes = taken_bytes.saturating_add(entry.data.len());
            if taken_bytes > bytes_max && !(batches.is_empty() && at_least_one) {
                break;
            }
            batches.push(entry.data.clone());
            next = entry_end;
        }
        if batches.is_empty() { TailRead::Empty } else { TailRead::Batches(batches, next) }
    }

    /// Returns the total size of the batches for a consumer at `from` that end at or before `end_offset`. Stops
    /// counting once it reaches `stop_at_bytes`.
    #[must_use]
    pub fn bytes_between(&self, from: KafkaOffset, end_offset: KafkaOffset, stop_at_bytes: u64) -> u64 {
        let first = self.count_entries_below(from);
        let mut bytes = 0;
        for entry in self.entries.range(first..).filter(|entry| entry.kind == EntryKind::Batch) {
            if bytes >= stop_at_bytes || entry.next_offset() > end_offset {
                break;
            }
            bytes += entry.data.len() as u64;
        }
        bytes
    }

    /// Returns the position after the last entry that ends at or below `offset`, or `None` if `offset` is
    /// before the tail.
    #[must_use]
    pub fn position_before(&self, offset: KafkaOffset) -> Option<LogPosition> {
        if offset < self.first_offset() {
            return None;
        }
        let entry_count = self.count_entries_below(offset);
        let Some(last) = entry_count.checked_sub(1) else { return Some(self.start) };
        let entry = &self.entries[last];
        Some(LogPosition { index: entry.index, term: entry.term, next_offset: entry.next_offset() })
    }

    /// Records that the entries up to `index` are committed, applied and in the partition's files, so that
    /// they may be evicted.
    ///
    /// # Panics
    /// If `index` is beyond the last entry.
    pub fn release(&mut self, index: RaftIndex) {
        assert!(index <= self.last_index(), "only existing entries can be released");
        self.released = self.released.max(index);
    }

    /// Returns the index of the last entry that may be evicted.
    #[must_use]
    pub fn released(&self) -> RaftIndex {
        self.released
    }

    /// Drops the entries up to `index`.
    ///
    /// # Panics
    /// If one of the entries has not been released, because readers and Raft would lose it.
    pub fn evict_to(&mut self, index: RaftIndex) {
        assert!(index <= self.released, "only entries that are applied and in the files may be evicted");
        while self.first_index() <= index {
            let entry = self.entries.pop_front().expect("released entries are in the tail");
            self.bytes -= entry_memory_bytes(&entry);
            self.start =
                LogPosition { index: entry.index, term: entry.term, next_offset: entry.next_offset() };
        }
        if self.entries.is_empty() {
            // An idle partition should not keep the capacity that it needed while busy.
            self.entries = VecDeque::new();
        }
    }

    /// Returns the memory in use, for the shard's budget: the payloads plus [`ENTRY_OVERHEAD_BYTES`] per
    /// entry.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of entries that end at or below `offset`. It looks at the newest entries first, where
    /// most consumers are, and reads at most one batch.
    fn count_entries_below(&self, offset: KafkaOffset) -> usize {
        let has_started = |entry: &LogEntry| entry.base_offset <= offset;
        let started_count = match self.entries.iter().rev().take(LINEAR_SCAN_ENTRIES).position(has_started) {
            Some(later) => self.entries.len() - later,
            None => self.entries.partition_point(has_started),
        };
        started_count
            - usize::from(started_count > 0 && self.entries[started_count - 1].next_offset() > offset)
    }

    fn buffer_position(&self, index: RaftIndex) -> usize {
        usize::try_from(index.0 - self.first_index().0).expect("a tail is small")
    }

    fn checked_buffer_position(&self, index: RaftIndex) -> Option<usize> {
        let distance = index.0.checked_sub(self.first_index().0)?;
        usize::try_from(distance).ok().filter(|slot| *slot < self.entries.len())
    }
}

fn entry_memory_bytes(entry: &LogEntry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests;
