//! The write cache of a shard: copies of batches whose WAL write is not durable yet. The copies are kept in a
//! ring buffer in a memory-mapped file, which survives a process crash (core/docs/safety.md, rule 33). Part
//! of the shard's WAL. Runs on the shard's thread and makes no system calls.
//!
//! ```text
//! put_entry ─▶ queued ─(copy)─▶ in the ring ─(its WAL write is durable)─▶ its space is free
//! ```
//! Invariants:
//! - A batch is copied only if it directly follows an entry of the same term in its Raft log, and every
//!   earlier frame of its Raft group is durable or copied. Startup therefore only appends cached batches and
//!   never overwrites entries ([`replay`]).
//! - A copy is not overwritten before its WAL write is durable. If the ring is full, batches wait in order
//!   for free space.

mod dump;
mod file;
mod replay;

use std::collections::{BTreeMap, VecDeque};

use self::file::CacheRecord;
use crate::entry::{EntryKind, LogEntry};
use crate::planted::{Bug, is_planted};
use crate::types::{PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};
pub use dump::dump_cache;
pub use file::{CacheFile, CacheJob, cache_path, machine_boot_id, remove_cache};
pub(crate) use file::{VERSION as FILE_VERSION, find_loss};
pub use replay::{recover_with_cache, restore_cache};

/// A Raft group whose batches are cached.
#[derive(Debug, Default)]
struct CachedGroup {
    /// The replica on this node.
    peer: PeerId,
    /// The last entry added to the WAL.
    last_entry: Option<(RaftIndex, Term)>,
    /// The newest WAL write that holds an uncached frame of this Raft group.
    last_uncached_write: WalWriteNumber,
    /// The last entry copied to the cache.
    last_copied_entry: Option<(RaftIndex, Term)>,
}

/// A batch that is not copied yet.
#[derive(Debug)]
struct QueuedBatch {
    record: CacheRecord,
    /// The WAL write that contains the batch.
    write_number: WalWriteNumber,
    /// The WAL write that must be durable before the batch may be copied.
    required_write: WalWriteNumber,
}

/// The write cache of one shard.
#[derive(Debug, Default)]
pub(crate) struct WriteCache {
    file: Option<CacheFile>,
    groups: BTreeMap<RaftGroupId, CachedGroup>,
    queue: VecDeque<QueuedBatch>,
    /// The ring position after the newest copy. Ring positions keep increasing across wraps.
    head: u64,
    /// For each WAL write that is not durable yet, the ring position of its first copy.
    pending_write_positions: VecDeque<(WalWriteNumber, u64)>,
    /// The newest WAL write with queued or copied batches, and the number of those batches.
    newest_write_and_batch_count: (WalWriteNumber, usize),
    /// The copy that [`Bug::AcknowledgedBeforeCached`] delays.
    delayed_copy: Option<(u64, CacheRecord)>,
}

impl WriteCache {
    pub(crate) fn add(&mut self, group: RaftGroupId, peer: PeerId) {
        // A recovery gives a replica a new id, and a restart restores only the batches of the current one.
        if self.groups.get(&group).is_some_and(|cached_group| cached_group.peer != peer) {
            self.remove(group);
        }
        self.groups.entry(group).or_insert(CachedGroup { peer, ..CachedGroup::default() });
    }

    pub(crate) fn remove(&mut self, group: RaftGroupId) {
        if self.groups.remove(&group).is_some() {
            self.queue.retain(|queued| queued.record.group != group);
        }
    }

    /// Resets a group whose Raft log was replaced by a snapshot.
    pub(crate) fn reset_group(&mut self, group: RaftGroupId) {
        if let Some(peer) = self.groups.get(&group).map(|cached_group| cached_group.peer) {
            self.remove(group);
            self.add(group, peer);
        }
    }

    pub(crate) fn needs_file(&self) -> bool {
        self.file.is_none() && !self.groups.is_empty()
    }

    pub(crate) fn set_file(&mut self, file: CacheFile) {
        assert!(self.file.replace(file).is_none(), "a shard creates one cache file");
    }

    /// Records that WAL write `write_number` contains a state of the group.
    pub(crate) fn on_state(&mut self, group: RaftGroupId, write_number: WalWriteNumber) {
        if let Some(cached_group) = self.groups.get_mut(&group) {
            cached_group.last_uncached_write = write_number;
        }
    }

    /// Records that WAL write `write_number` contains an entry of the group, and queues the entry if it can and
    /// should be cached.
    pub(crate) fn on_entry(
        &mut self,
        group: RaftGroupId,
        entry: &LogEntry,
        write_number: WalWriteNumber,
        is_worth_caching: bool,
    ) {
        let Some(cached_group) = self.groups.get_mut(&group) else { return };
        let last = cached_group.last_entry.replace((entry.index, entry.term));
        let is_contiguous =
            last.is_some_and(|(index, term)| index.next() == entry.index && term == entry.term);
        let fits = self.file.as_ref().is_some_and(|file| file::record_len(entry) <= file.ring_len() / 2);
        if !is_contiguous || !fits || !is_worth_caching || entry.kind != EntryKind::Batch {
            cached_group.last_uncached_write = write_number;
            return;
        }
        let required_write = if is_planted(Bug::CachedBehindGap) {
            WalWriteNumber(0)
        } else {
            cached_group.last_uncached_write
        };
        let record = CacheRecord { group, peer: cached_group.peer, entry: entry.clone() };
        self.queue.push_back(QueuedBatch { record, write_number, required_write });
        self.newest_write_and_batch_count = (
            write_number,
            if self.newest_write_and_batch_count.0 == write_number {
                self.newest_write_and_batch_count.1 + 1
            } else {
                1
            },
        );
    }

    /// Copies the eligible queued batches and adds their groups to `advanced_groups`. `durable` is the newest
    /// durable WAL write.
    pub(crate) fn copy_queued_batches(
        &mut self,
        durable: WalWriteNumber,
        advanced_groups: &mut impl Extend<RaftGroupId>,
    ) {
        let Some(file) = &mut self.file else { return };
        self.pending_write_positions.drain(
            ..self.pending_write_positions.partition_point(|(write_number, _)| *write_number <= durable),
        );
        self.queue.drain(..self.queue.partition_point(|queued| queued.write_number <= durable));
        let ring_len = file.ring_len();
        while let Some(queued) = self.queue.front_mut().filter(|queued| queued.required_write <= durable) {
            let CacheRecord { group, entry, .. } = &queued.record;
            let len = file::record_len(entry);
            // A copy never wraps around the end of the ring.
            let wraps = self.head % ring_len + len > ring_len;
            let start = if wraps { self.head.next_multiple_of(ring_len) } else { self.head };
            let oldest = self.pending_write_positions.front().map_or(start, |(_, position)| *position);
            if start + len - oldest > ring_len && !is_planted(Bug::CacheOverwritten) {
                return;
            }
            if is_planted(Bug::AcknowledgedBeforeCached) {
                let delayed_copy = self.delayed_copy.replace((start, queued.record.clone()));
                delayed_copy
                    .into_iter()
                    .for_each(|(start, record)| _ = file.try_write(start % ring_len, &record));
            } else if !file.try_write(start % ring_len, &queued.record) {
                // This batch and those behind it wait for its WAL write, as without write caching.
                queued.required_write = queued.write_number;
                return;
            }
            self.head = start + len;
            if self
                .pending_write_positions
                .back()
                .is_none_or(|(write_number, _)| *write_number != queued.write_number)
            {
                self.pending_write_positions.push_back((queued.write_number, start));
            }
            if let Some(cached_group) = self.groups.get_mut(group) {
                cached_group.last_copied_entry = Some((entry.index, entry.term));
                advanced_groups.extend([*group]);
            }
            self.queue.pop_front();
        }
    }

    /// Returns the index of the group's last cached entry, if that entry belongs to `term`. The Raft log
    /// survives a process crash up to this index.
    pub(crate) fn last_cached_index(&self, group: RaftGroupId, term: Term) -> Option<RaftIndex> {
        let (index, cached_term) = self.groups.get(&group)?.last_copied_entry?;
        (cached_term == term).then_some(index)
    }

    /// Whether every frame of WAL write `write_number` has been copied. `frames` is the number of frames in that
    /// write.
    pub(crate) fn has_all_frames_of(&self, write_number: WalWriteNumber, frames: usize) -> bool {
        self.newest_write_and_batch_count == (write_number, frames) && self.queue.is_empty()
    }
}

#[cfg(test)]
mod tests;
