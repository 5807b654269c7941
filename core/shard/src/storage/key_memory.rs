//! The node's memory for the key tables of compaction, which any shard may use. A round with a table that is too small
//! would rewrite the log many times, so a round waits for its whole table instead.
//!
//! Shared by the shards, which lock it once a second at most. Invariants:
//! - The granted claims together fit into the limit, unless there is only one.
//! - Claims are granted in the order in which they were made, so small tables cannot starve a large one.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use chronik_wal::types::ShardId;

/// The claims of all shards, oldest first. A shard has at most one.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyMemory(Arc<Mutex<Vec<Entry>>>);

#[derive(Debug)]
struct Entry {
    shard: ShardId,
    bytes: u64,
    is_granted: bool,
}

/// A shard's place in the queue, and then its memory. Dropping it releases both.
#[derive(Debug)]
pub(super) struct Claim {
    memory: KeyMemory,
    shard: ShardId,
}

impl KeyMemory {
    /// Queues a shard that has no claim.
    pub(super) fn claim(&self, shard: ShardId) -> Claim {
        self.entries().push(Entry { shard, bytes: 0, is_granted: false });
        Claim { memory: self.clone(), shard }
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claim {
    /// Sets the size of a waiting claim. Grants it if it fits beside the granted claims and the older ones.
    pub(super) fn try_grant(&self, bytes: u64, limit_bytes: u64) -> bool {
        let mut entries = self.memory.entries();
        let Some(own) = entries.iter().position(|entry| entry.shard == self.shard) else { return false };
        let newer_granted = entries[own + 1..].iter().filter(|entry| entry.is_granted);
        let other_bytes: u64 = entries[..own].iter().chain(newer_granted).map(|entry| entry.bytes).sum();
        let is_granted = other_bytes == 0 || other_bytes.saturating_add(bytes) <= limit_bytes;
        entries[own] = Entry { shard: self.shard, bytes, is_granted };
        is_granted
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.memory.entries().retain(|entry| entry.shard != self.shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_tables_run_together_and_do_not_overtake_a_large_one() {
        let memory = KeyMemory::default();
        let [first, second, large, late] = [0, 1, 2, 3].map(|shard| memory.claim(ShardId(shard)));
        assert!(first.try_grant(40, 100) && second.try_grant(40, 100));
        assert!(!large.try_grant(100, 100) && !late.try_grant(10, 100));
        drop(first);
        assert!(!large.try_grant(100, 100) && !late.try_grant(10, 100));
        drop(second);
        assert!(large.try_grant(100, 100) && !late.try_grant(10, 100));
        drop(large);
        assert!(late.try_grant(10, 100));
    }

    #[test]
    fn a_waiting_claim_that_grows_does_not_take_granted_memory() {
        let memory = KeyMemory::default();
        let [older, newer] = [0, 1].map(|shard| memory.claim(ShardId(shard)));
        assert!(newer.try_grant(60, 100));
        assert!(!older.try_grant(60, 100));
        drop(newer);
        assert!(older.try_grant(200, 100), "a table that is alone always fits");
    }
}
