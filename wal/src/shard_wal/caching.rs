//! The write cache as the shard uses it through its WAL (core/docs/safety.md, rule 33). Pure.

use super::ShardWal;
use crate::types::{PeerId, RaftGroupId, RaftIndex, Term};
use crate::write_cache::{CacheFile, CacheJob};

impl ShardWal {
    /// Turns the caching of a replica's batches on or off. Removing the group turns it off.
    pub fn set_cached(&mut self, group: RaftGroupId, peer: PeerId, is_cached: bool) {
        match is_cached && self.config.cache_bytes > 0 {
            true => self.cache.add(group, peer),
            false => self.cache.remove(group),
        }
    }

    /// The job that creates the cache file, while a group is to be cached and there is no file. `seed` is random.
    #[must_use]
    pub fn cache_job(&self, seed: u32) -> Option<CacheJob> {
        self.cache.needs_file().then(|| CacheJob::new(&self.config, seed))
    }

    /// Takes the result of [`ShardWal::cache_job`].
    ///
    /// # Panics
    /// When there is a file already.
    pub fn set_cache_file(&mut self, file: CacheFile) {
        self.cache.set_file(file);
    }

    /// Copies the batches that were put into the cache, as far as they may be, and names their groups.
    pub fn fill_cache(&mut self, advanced: &mut impl Extend<RaftGroupId>) {
        self.cache.copy(self.durable, advanced);
    }

    /// The index up to which the group's log outlives the process, if the entry there is cached and of this term.
    #[must_use]
    pub fn cached_to(&self, group: RaftGroupId, term: Term) -> Option<RaftIndex> {
        self.cache.cached_to(group, term)
    }

    /// Whether the next WAL write is small and has only cached batches, so that it may be delayed for more.
    #[must_use]
    pub fn can_wait(&self) -> bool {
        !self.filling.frames.is_empty()
            && self.sealed.is_empty()
            && self.pending_bytes() < self.config.cache_bytes / 8
            && self.cache.holds_all(self.filling.turn, self.filling.frames.len())
    }
}
