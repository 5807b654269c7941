//! Reads the items of a fetch again that an earlier item's file read has displaced. Runs on the shard that owns the partitions.
//!
//! While a file read is in flight, it counts as if it had records. The later items then get no batch that exceeds their limits,
//! nor one from a file that exceeds [`FILE_READ_BYTES_MAX`]. If that was needless, it would be so in every fetch.
//!
//! Invariant: these reads run one at a time, and at most once for each item.

use super::{FILE_READ_BYTES_MAX, PendingFetch};
use crate::clients::ClientRequests;
use crate::context::ShardContext;

impl PendingFetch {
    /// Returns the next item that has got no records, but may get some now that the fetch holds only `bytes`.
    fn next_displaced(&mut self, bytes: usize) -> Option<usize> {
        let left_bytes = (self.slice.max_bytes as usize).saturating_sub(bytes);
        self.displaced_items.find(|index| {
            let (item, outcome) = (&self.slice.items[*index], &self.outcomes[*index]);
            let allows_large_batch = left_bytes.min(item.max_bytes as usize) > FILE_READ_BYTES_MAX;
            outcome.records.is_empty()
                && !outcome.must_complete_now()
                && item.offset < outcome.high_watermark
                && !self.deferred_reads.contains_key(index)
                && (bytes == 0 || allows_large_batch && self.file_items.contains(index))
        })
    }
}

impl ClientRequests {
    /// Reads displaced items until a read is in flight or none is left.
    pub(super) fn read_displaced(&mut self, context: &mut ShardContext, fetch: u64) {
        while let Some(pending) = self.fetches.get_mut(&fetch)
            && pending.reads_in_flight == 0
            && !pending.displaced_items.is_empty()
        {
            let bytes = pending.bytes();
            let Some(index) = pending.next_displaced(bytes) else { return };
            self.read_item_again(context, fetch, index, bytes, true);
        }
    }
}
