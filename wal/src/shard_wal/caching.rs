//! The methods through which the shard uses the write cache of its WAL (core/docs/safety.md, rule 33). Pure.

use super::ShardWal;
use crate::entry::LogEntry;
use crate::types::{PeerId, RaftGroupId, RaftIndex, Term};
use crate::write_cache::{CacheFile, CacheJob};

/// Copying a batch of this size into the cache costs more than the rest of its early acknowledgement.
const LARGE_BATCH_BYTES: usize = 32 << 10;

/// With this many bytes ahead of a batch, the disk's throughput limits the producers, and not its latency.
const BACKLOG_BYTES: usize = 256 << 10;

impl ShardWal {
    /// Returns false for a large batch behind a backlog. Its copy would cost time, and only let the backlog grow.
    pub(super) fn is_worth_caching(&self, entry: &LogEntry) -> bool {
        entry.data.len() < LARGE_BATCH_BYTES || self.in_flight_bytes + self.pending_bytes() < BACKLOG_BYTES
    }

    /// Turns the caching of a replica's batches on or off. Removing the group turns it off.
    pub fn set_cached(&mut self, group: RaftGroupId, peer: PeerId, is_cached: bool) {
        match is_cached && self.config.cache_bytes > 0 {
            true => self.cache.add(group, peer),
            false => self.cache.remove(group),
        }
    }

    /// Returns the job that creates the cache file, if a group has caching enabled and the file does not
    /// exist yet. `seed` must be random.
    #[must_use]
    pub fn cache_job(&self, seed: u32) -> Option<CacheJob> {
        self.cache.needs_file().then(|| CacheJob::new(&self.config, seed))
    }

    /// Installs the result of [`ShardWal::cache_job`].
    ///
    /// # Panics
    /// If there is already a cache file.
    pub fn set_cache_file(&mut self, file: CacheFile) {
        self.cache.set_file(file);
    }

    /// Copies the eligible queued batches into the write cache, and adds their Raft groups to `advanced`.
    pub fn fill_cache(&mut self, advanced: &mut impl Extend<RaftGroupId>) {
        self.cache.copy_queued_batches(self.last_durable_write, advanced);
    }

    /// Returns the index of the group's last cached entry, if that entry belongs to `term`. The Raft log
    /// survives a process crash up to this index.
    #[must_use]
    pub fn last_cached_index(&self, group: RaftGroupId, term: Term) -> Option<RaftIndex> {
        self.cache.last_cached_index(group, term)
    }

    /// Whether the next WAL write is small and holds only cached batches, so that it may be delayed to
    /// collect more batches.
    #[must_use]
    pub fn can_delay_write(&self) -> bool {
        !self.open_write.frames.is_empty()
            && self.sealed_writes.is_empty()
            && self.pending_bytes() < self.config.cache_bytes / 8
            && self.cache.has_all_frames_of(self.open_write.write_number, self.open_write.frames.len())
    }
}
