//! Finds tiered records by offset and by timestamp, and reads ahead of sequential readers. Runs on the shard.
//!
//! A search keeps its progress in an offset that the caller stores. It therefore needs only one footer or
//! block in the cache at a time.

use std::sync::Arc;

use bytes::Bytes;
use chronik_wal::batch::batches;
use chronik_wal::compress::Compression;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::AbortedTransaction;
use chronik_wal::records::find_timestamp;
use chronik_wal::tiered::cache::{CachedBlock, Content, Key, Kind};
use chronik_wal::tiered::{Footer, Row};
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::RemoteReadError;
use crate::context::ShardContext;

/// Maximum number of full-sized GETs that are read ahead of one reader.
const GETS_AHEAD_MAX: u64 = 8;

/// Consecutive batches from one block.
pub(crate) struct RemoteBatches {
    pub(crate) data: Bytes,
    /// The offset at which the next read continues.
    pub(crate) next: KafkaOffset,
    /// The aborted transactions that overlap the batches, sorted by first offset.
    pub(crate) aborted: Vec<AbortedTransaction>,
}

/// What a search by timestamp has found.
pub(crate) enum TimeMatch {
    /// A record's offset and timestamp.
    Record((KafkaOffset, i64)),
    /// A batch that a helper thread must search, and the offset after it.
    Compressed(Bytes, KafkaOffset),
}

impl ShardContext {
    /// Returns the cache key for an offset of a partition. Fails if the node has no store.
    fn cache_key(&self, group: RaftGroupId, kind: Kind, next: KafkaOffset) -> Result<Key, RemoteReadError> {
        let list =
            self.limits.tiering.and(self.partitions.get(&group)).and_then(|partition| partition.objects());
        let mut cleared_id = list.ok_or(RemoteReadError::Failed)?.cleared();
        // After a recovery, this node's next replica may have other records at the same offsets.
        cleared_id.number ^= self.driver.state(group).map_or(0, |state| state.peer.0).reverse_bits();
        Ok(Key { group, cleared_id, kind, end_offset: next })
    }

    /// Returns the narrowest known row that contains `offset`, or `None` at the tiered end.
    pub(crate) fn row_at(
        &mut self,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) -> Result<Option<Row>, RemoteReadError> {
        let lookup_key = self.cache_key(group, Kind::Footer, offset)?;
        let list = self.partitions[&group].objects();
        let Some(listed) = list.and_then(|list| Row::containing(list.rows(), offset)) else {
            return Ok(None);
        };
        // Every footer lists all earlier objects, and the nearest one does so in the most detail.
        let mut after = lookup_key;
        while let Some((key, _, content)) =
            self.remote.cache.first_above(after).filter(|(key, ..)| key.end_offset <= listed.next())
        {
            after = key;
            let Content::Footer(footer) = content else { continue };
            let row = if offset >= footer.row.from {
                Some(footer.row)
            } else {
                Row::containing(&footer.earlier, offset)
            };
            self.remote.cache.mark_read(key, self.now.mono_ms);
            return row.map(Some).ok_or(RemoteReadError::Failed);
        }
        Ok(Some(listed))
    }

    /// Returns the footer of a row's newest object.
    pub(crate) fn footer_of(
        &mut self,
        group: RaftGroupId,
        row: &Row,
    ) -> Result<Arc<Footer>, RemoteReadError> {
        let key = self.cache_key(group, Kind::Footer, row.next())?;
        match self.remote.cache.get(&key) {
            Some(Content::Footer(footer)) => Ok(footer.clone()),
            Some(content) => Err(unavailable(content)),
            None => Err(self.load_footer(key, row)),
        }
    }

    /// Advances `from` past the objects for which `should_skip` is true, and returns the first other object.
    /// Returns `None` at the tiered end. `should_skip` also gets runs, and must be true for a run only if it is
    /// true for each of its objects.
    pub(crate) fn first_object(
        &mut self,
        group: RaftGroupId,
        from: &mut KafkaOffset,
        should_skip: impl Fn(&Row) -> bool,
    ) -> Result<Option<Row>, RemoteReadError> {
        while let Some(row) = self.row_at(group, *from)? {
            if should_skip(&row) {
                *from = row.next();
            } else if row.level == 0 {
                return Ok(Some(row));
            } else {
                self.footer_of(group, &row)?;
            }
        }
        Ok(None)
    }

    /// Returns the footer of the object that contains `offset`.
    pub(crate) fn footer_at(
        &mut self,
        group: RaftGroupId,
        mut offset: KafkaOffset,
    ) -> Result<Arc<Footer>, RemoteReadError> {
        let row = self.first_object(group, &mut offset, |_| false)?.ok_or(RemoteReadError::Failed)?;
        self.footer_of(group, &row)
    }

    /// Returns the key and the first offset of the cached or loading block that contains `at.next`.
    fn slot_at(&self, lookup_key: Key) -> Option<(Key, KafkaOffset, &Content)> {
        self.remote.cache.first_above(lookup_key).filter(|(_, from, _)| *from <= lookup_key.end_offset)
    }

    /// Returns the block that contains `offset`, with its key and first offset.
    fn block_at(
        &mut self,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) -> Result<(Key, KafkaOffset, Arc<CachedBlock>), RemoteReadError> {
        let lookup_key = self.cache_key(group, Kind::Block, offset)?;
        match self.slot_at(lookup_key) {
            Some((key, from, Content::Block(block))) => {
                let block = block.clone();
                self.remote.cache.mark_read(key, self.now.mono_ms);
                self.remote.counters.cache_hits += 1;
                Ok((key, from, block))
            }
            Some((.., content)) => Err(unavailable(content)),
            None => {
                let footer = self.footer_at(group, offset)?;
                let block = footer.block_at(offset);
                let is_loading = self.load_blocks(lookup_key, footer, block..block + 1, false);
                self.remote.counters.cache_misses += u64::from(is_loading);
                Err(RemoteReadError::Loading)
            }
        }
    }

    /// Reads the batches from the one that contains `from`, up to `below` or the end of its block. If
    /// `at_least_one` is set, the first batch may exceed `max_bytes`.
    pub(crate) fn read_remote(
        &mut self,
        group: RaftGroupId,
        from: KafkaOffset,
        below: KafkaOffset,
        max_bytes: usize,
        at_least_one: bool,
    ) -> Result<RemoteBatches, RemoteReadError> {
        let (key, block_from, block) = self.block_at(group, from)?;
        // A reader of a single block may be looking for one record, so only its second block starts a
        // read-ahead.
        if block.is_read_ahead || self.remote.cache.get(&Key { end_offset: block_from, ..key }).is_some() {
            self.read_ahead(key);
        }
        let (mut start, mut end, mut next) = (0, 0, key.end_offset.min(below));
        for (info, _) in batches(&block.data).flatten() {
            if info.next_offset() <= from {
                start += info.size_bytes;
            } else if info.next_offset() > below
                || (end + info.size_bytes - start > max_bytes && !(at_least_one && end == start))
            {
                next = info.base_offset.max(from).min(next);
                break;
            }
            end += info.size_bytes;
        }
        let overlaps =
            |aborted: &&AbortedTransaction| aborted.first_offset < next && aborted.last_offset >= from;
        let aborted = block.aborted.iter().filter(overlaps).copied().collect();
        self.remote.counters.served_bytes += (end - start) as u64;
        Ok(RemoteBatches { data: block.data.slice(start..end), next, aborted })
    }

    /// Returns the end of the block, object or run of objects that contains `offset`, if it has failed to load.
    pub(crate) fn unreadable_until(
        &mut self,
        group: RaftGroupId,
        offset: KafkaOffset,
    ) -> Option<KafkaOffset> {
        self.block_at(group, offset).err().filter(|error| *error == RemoteReadError::Failed)?;
        match self.slot_at(self.cache_key(group, Kind::Block, offset).ok()?) {
            // The block's footer may have been evicted, and `row_at` would then return a whole run.
            Some((key, ..)) => Some(key.end_offset),
            None => Some(self.row_at(group, offset).ok()??.next()),
        }
    }

    /// Loads the blocks after the one with this key, across objects. Stops before unread data would exceed
    /// half of the cache, so that requested blocks still fit.
    fn read_ahead(&mut self, mut cursor: Key) {
        let Some(limits) = self.limits.tiering else { return };
        let partition = &self.partitions[&cursor.group];
        let end = partition
            .objects()
            .map(|list| list.replay_end())
            .unwrap_or_default()
            .max(partition.local_start());
        let mut window = limits.get_bytes_max * GETS_AHEAD_MAX;
        // With a rate limit, a large GET would make all other readers wait.
        let rate = self.config.remote_log_manager_fetch_max_bytes_per_second.unwrap_or(u64::MAX);
        let get_bytes = limits.get_bytes_max.min(limits.cache_bytes_max / 4).min(rate / 4);
        while cursor.end_offset < end && window >= limits.get_bytes_max {
            if let Some((key, ..)) = self.slot_at(cursor) {
                (cursor, window) = (key, window.saturating_sub(limits.block_bytes as u64));
                continue;
            }
            if self.remote.cache.unread_bytes() + get_bytes > limits.cache_bytes_max / 2 {
                return;
            }
            let Ok(footer) = self.footer_at(cursor.group, cursor.end_offset) else { return };
            let first = footer.block_at(cursor.end_offset);
            let mut bytes = 0;
            let is_wanted = |number: &usize| {
                let block = &footer.blocks[*number];
                bytes += u64::from(block.bytes);
                (bytes <= get_bytes || *number == first)
                    && footer.offsets_of(*number).start < end
                    && self.remote.cache.get(&Key { end_offset: block.next, ..cursor }).is_none()
            };
            let count = (first..footer.blocks.len()).take_while(is_wanted).count();
            if count == 0 || !self.load_blocks(cursor, footer, first..first + count, true) {
                return;
            }
        }
    }

    /// Finds the first record at or after `timestamp`, among those between `from` and the local start. Advances `from` past the records that do not match.
    pub(crate) fn find_time_remote(
        &mut self,
        group: RaftGroupId,
        timestamp: i64,
        from: &mut KafkaOffset,
    ) -> Result<Option<TimeMatch>, RemoteReadError> {
        let Some(partition) = self.partitions.get(&group) else { return Ok(None) };
        let end = partition.local_start();
        *from = partition.log_start.max(*from);
        while *from < end && !is_planted(Bug::TimeSearchLocalOnly) {
            // A block that is already loading or loaded needs no footer, which may have been evicted
            // meanwhile.
            if self.slot_at(self.cache_key(group, Kind::Block, *from)?).is_none() {
                let row = self.first_object(group, from, |row| row.max_timestamp < timestamp)?;
                let Some(row) = row.filter(|_| *from < end) else { break };
                let footer = self.footer_of(group, &row)?;
                let block = &footer.blocks[footer.block_at(*from)];
                if block.max_timestamp < timestamp {
                    *from = block.next;
                    continue;
                }
            }
            let (key, _, block) = self.block_at(group, *from)?;
            for (info, batch) in batches(&block.data).flatten() {
                if info.max_timestamp < timestamp || info.next_offset() <= *from {
                    continue;
                }
                if info.compression() != Ok(Compression::None) {
                    return Ok(Some(TimeMatch::Compressed(block.data.slice_ref(batch), info.next_offset())));
                }
                if let Some(found) =
                    find_timestamp(batch, timestamp, *from).map_err(|_| RemoteReadError::Failed)?
                {
                    return Ok(Some(TimeMatch::Record(found)));
                }
            }
            *from = key.end_offset;
        }
        Ok(None)
    }
}

/// Returns why a slot without data cannot be used.
fn unavailable(content: &Content) -> RemoteReadError {
    if matches!(content, Content::Failed(true)) { RemoteReadError::Failed } else { RemoteReadError::Loading }
}
