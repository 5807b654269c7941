//! The footers and blocks that a shard has loaded from the object store. Pure, and owned by the shard.
//!
//! The cache is in memory only, because the disk's bandwidth belongs to the WAL.
//!
//! Invariants: memory is reserved before a load starts, so loads in flight count against the limit. Data that
//! has not been read is not evicted for a while. If there are too many readers, they therefore take turns
//! instead of evicting each other's data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::planted::{Bug, is_planted};
use crate::producer_state::AbortedTransaction;
use crate::tiered::{Footer, ObjectId};
use crate::types::{KafkaOffset, RaftGroupId};

/// Time for which loaded data is safe from eviction while it waits for its first read.
const UNREAD_TTL_MS: u64 = 5_000;

/// Time after which evictable data is dropped even if its memory is not needed.
const UNUSED_TTL_MS: u64 = 30_000;

/// Time for which a failed load is not repeated.
const FAILURE_TTL_MS: u64 = 500;

/// The two kinds of cached data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An object's footer.
    Footer,
    /// A range of an object's batches.
    Block,
}

/// Identifies cached data by the offset at which its object or block ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The list's `cleared` id. After tiered storage was disabled, other objects may cover the same offsets.
    pub cleared_id: ObjectId,
    /// Whether the data is a footer or a block.
    pub kind: Kind,
    /// The offset after the last record that the data covers.
    pub end_offset: KafkaOffset,
}

/// A verified block, with everything that is needed to serve it.
#[derive(Debug)]
pub struct CachedBlock {
    /// Whole batches.
    pub data: Bytes,
    /// The aborted transactions that overlap the batches.
    pub aborted: Vec<AbortedTransaction>,
    /// Whether the block was loaded before a reader needed it.
    pub is_read_ahead: bool,
}

/// The state of one entry of the cache.
#[derive(Clone, Debug)]
pub enum Content {
    /// A request to the store is in flight.
    Loading,
    /// A loaded footer.
    Footer(Arc<Footer>),
    /// A loaded block.
    Block(Arc<CachedBlock>),
    /// The load failed. The flag is set if clients must get an error.
    Failed(bool),
}

#[derive(Debug)]
struct Slot {
    start_offset: KafkaOffset,
    bytes: u64,
    content: Content,
    evictable_at_ms: Option<u64>,
    is_read: bool,
}

/// The cache of one shard.
#[derive(Debug, Default)]
pub struct Cache {
    slots: BTreeMap<Key, Slot>,
    evictable: BTreeSet<(u64, Key)>,
    /// The slots of failed loads, by the time at which they are removed.
    failed: BTreeSet<(u64, Key)>,
    bytes: u64,
    /// Bytes of the slots that are loading or have never been read.
    unread_bytes: u64,
    /// Bytes of loaded slots that were removed without having been read.
    evicted_unread_bytes: u64,
    /// Partitions whose readers wait for memory or for the rate limit.
    blocked_partitions: BTreeSet<RaftGroupId>,
    /// Partitions whose readers should try again.
    pub woken_partitions: BTreeSet<RaftGroupId>,
}

impl Cache {
    /// Returns the bytes that are cached or being loaded, and the number of slots that hold them.
    pub fn usage(&self) -> (u64, usize) {
        (self.bytes, self.slots.len() - self.failed.len())
    }

    /// Returns the total size of the data that was evicted before anything read it.
    pub fn evicted_unread_bytes(&self) -> u64 {
        self.evicted_unread_bytes
    }

    /// Wakes the readers that wait for memory or for the rate limit.
    pub fn wake_blocked(&mut self) {
        self.woken_partitions.append(&mut self.blocked_partitions);
    }

    /// Returns the size of the data that nothing has read yet.
    pub fn unread_bytes(&self) -> u64 {
        self.unread_bytes
    }

    /// Returns the first slot that ends above `after.next`, with its first offset.
    pub fn first_above(&self, after: Key) -> Option<(Key, KafkaOffset, &Content)> {
        let range = Key { end_offset: after.end_offset.plus(1), ..after }..=Key {
            end_offset: KafkaOffset(i64::MAX),
            ..after
        };
        self.slots.range(range).next().map(|(key, slot)| (*key, slot.start_offset, &slot.content))
    }

    /// Returns the entry with exactly this key.
    pub fn get(&self, key: &Key) -> Option<&Content> {
        self.slots.get(key).map(|slot| &slot.content)
    }

    /// Evicts data until `bytes` more fit within `bytes_max`. Returns false if that is not possible yet.
    pub fn evict_for(&mut self, bytes: u64, bytes_max: u64, now_ms: u64) -> bool {
        while self.bytes > 0 && self.bytes + bytes > bytes_max && !is_planted(Bug::RemoteCacheUnbounded) {
            match self.evictable.first().copied() {
                Some((at_ms, key)) if at_ms <= now_ms => self.remove(key),
                _ => return false,
            }
        }
        true
    }

    /// Wakes the partition's readers when memory may have become available.
    pub fn wait_for_memory(&mut self, group: RaftGroupId) {
        self.blocked_partitions.insert(group);
    }

    /// Reserves memory for a load. The key must not be in the cache.
    pub fn begin_load(&mut self, key: Key, from: KafkaOffset, bytes: u64) {
        self.bytes += bytes;
        self.unread_bytes += bytes;
        let slot = Slot {
            start_offset: from,
            bytes,
            content: Content::Loading,
            evictable_at_ms: None,
            is_read: false,
        };
        assert!(self.slots.insert(key, slot).is_none(), "readers of the same data share one load");
    }

    /// Stores the result of a load, and wakes the partition's readers.
    pub fn end_load(&mut self, key: Key, content: Content, now_ms: u64) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        slot.content = content;
        if matches!(slot.content, Content::Failed(_)) {
            let bytes = std::mem::take(&mut slot.bytes);
            (self.bytes, self.unread_bytes) = (self.bytes - bytes, self.unread_bytes - bytes);
            self.failed.insert((now_ms + FAILURE_TTL_MS, key));
            self.wake_blocked();
        } else {
            slot.evictable_at_ms = Some(now_ms + UNREAD_TTL_MS);
            self.evictable.insert((now_ms + UNREAD_TTL_MS, key));
        }
        self.woken_partitions.insert(key.group);
    }

    /// Records a read of loaded data. The least recently read data is evicted first.
    pub fn mark_read(&mut self, key: Key, now_ms: u64) {
        let Some(slot) = self.slots.get_mut(&key) else { return };
        let Some(at_ms) = &mut slot.evictable_at_ms else { return };
        self.evictable.remove(&(std::mem::replace(at_ms, now_ms), key));
        self.evictable.insert((now_ms, key));
        if !std::mem::replace(&mut slot.is_read, true) {
            self.unread_bytes -= slot.bytes;
            self.wake_blocked();
        }
    }

    /// Drops unused data and old failures. Called every second.
    pub fn expire(&mut self, now_ms: u64) {
        while let Some((at_ms, key)) = self.evictable.first().copied()
            && at_ms + UNUSED_TTL_MS <= now_ms
        {
            self.remove(key);
        }
        while let Some((at_ms, key)) = self.failed.first().copied()
            && at_ms <= now_ms
        {
            self.failed.pop_first();
            self.remove(key);
            self.woken_partitions.insert(key.group);
        }
        self.wake_blocked();
    }

    fn remove(&mut self, key: Key) {
        let Some(slot) = self.slots.remove(&key) else { return };
        self.bytes -= slot.bytes;
        if !slot.is_read {
            self.unread_bytes -= slot.bytes;
            self.evicted_unread_bytes += slot.bytes;
        }
        if let Some(at_ms) = slot.evictable_at_ms {
            self.evictable.remove(&(at_ms, key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(group: u64) -> Key {
        Key {
            group: RaftGroupId(group),
            cleared_id: ObjectId::default(),
            kind: Kind::Block,
            end_offset: KafkaOffset(9),
        }
    }

    fn block() -> Content {
        Content::Block(Arc::new(CachedBlock {
            data: Bytes::new(),
            aborted: Vec::new(),
            is_read_ahead: false,
        }))
    }

    #[test]
    fn unread_block_is_not_evicted_for_another_reader() {
        let mut cache = Cache::default();
        assert!(cache.evict_for(500, 100, 0), "one large block is allowed in an empty cache");
        cache.begin_load(key(1), KafkaOffset(0), 80);
        assert!(!cache.evict_for(80, 100, 0), "a load in flight counts");
        cache.end_load(key(1), block(), 0);
        assert!(!cache.evict_for(80, 100, UNREAD_TTL_MS - 1), "the block has not been read");
        cache.wait_for_memory(RaftGroupId(2));
        cache.mark_read(key(1), 7);
        assert!(cache.woken_partitions.contains(&RaftGroupId(2)) && cache.evict_for(80, 100, 7));
        assert_eq!((cache.usage(), cache.unread_bytes()), ((0, 0), 0));
    }

    #[test]
    fn unused_data_and_failures_expire() {
        let mut cache = Cache::default();
        for (group, content) in [(1, block()), (2, Content::Failed(true))] {
            cache.begin_load(key(group), KafkaOffset(0), 10);
            cache.end_load(key(group), content, 0);
        }
        assert!(cache.usage() == (10, 1) && cache.get(&key(2)).is_some());
        cache.expire(FAILURE_TTL_MS);
        assert!(cache.usage() == (10, 1) && cache.get(&key(2)).is_none());
        cache.expire(UNREAD_TTL_MS + UNUSED_TTL_MS);
        assert_eq!((cache.usage(), cache.unread_bytes()), ((0, 0), 0));
    }
}
