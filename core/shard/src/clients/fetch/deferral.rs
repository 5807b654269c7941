//! Defers the large reads of a fetch whose shards could together exceed its size limit. The connection's shard then
//! grants each partition its bytes (`grants.rs`). Runs on the shard that owns the partitions, and does no I/O.
//!
//! Invariant: a deferred item has its offsets and no error, and counts towards `min_bytes` as if it had been read.

use std::ops::Range;

use chronik_wal::types::KafkaOffset;

use super::available_bytes::SegmentRemainder;
use super::{FILE_READ_BYTES_MAX, FileRead};
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{FetchItem, FetchSlice, Isolation};
use crate::partition::read::{ReadParams, Source};

/// An estimate of the records that a deferred read would find.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeferredRead {
    /// The size of the read, which is at least 1.
    pub(super) bytes: u32,
    /// The rest of the segment, if the records are in a file.
    pub(super) remainder: Option<SegmentRemainder>,
}

/// The state of a part of a fetch when one of its items is read.
#[derive(Clone, Copy)]
pub(super) struct ReadPosition<'a> {
    pub(super) slice: &'a FetchSlice,
    pub(super) rack: Option<&'a str>,
    /// The bytes that the part's other items hold or are reading.
    pub(super) used_bytes: usize,
    /// Whether no earlier item has records or is being read.
    pub(super) is_empty: bool,
    /// Whether the part starts no other read until this one has completed.
    pub(super) is_only_read: bool,
}

impl ReadPosition<'_> {
    fn params(&self, item: &FetchItem) -> ReadParams {
        let left_bytes = (self.slice.max_bytes as usize).saturating_sub(self.used_bytes);
        ReadParams {
            isolation: self.slice.isolation,
            max_bytes: left_bytes.min(item.max_bytes as usize),
            at_least_one: self.is_empty && self.slice.may_exceed_limits(),
        }
    }

    /// Returns the read from a file for an item, given by its fetch and its index.
    pub(super) fn file_read(
        &self,
        (fetch, index): (u64, usize),
        item: &FetchItem,
        Range { start: from, end: below }: Range<KafkaOffset>,
    ) -> FileRead {
        let ReadParams { max_bytes, at_least_one, .. } = self.params(item);
        // A part's first or only read may return one batch that is larger than a read, if the client's limits allow it.
        let max_bytes = if (self.is_empty || self.is_only_read) && !at_least_one {
            max_bytes
        } else {
            max_bytes.min(FILE_READ_BYTES_MAX)
        };
        FileRead { fetch, item: index, group: item.group, from, below, max_bytes, at_least_one }
    }
}

impl ClientRequests {
    /// Reads an item, or only its offsets if the read is deferred.
    pub(super) fn read_or_defer(
        &self,
        context: &mut ShardContext,
        item: &mut FetchItem,
        position: ReadPosition<'_>,
    ) -> (Source, Option<DeferredRead>) {
        let params = position.params(item);
        let Some(deferred) = large_read(context, item, position) else {
            return (self.read_visible(context, item, &params, position.rack), None);
        };
        let params = ReadParams { max_bytes: 0, at_least_one: false, ..params };
        let source = self.read_visible(context, item, &params, position.rack);
        let is_accepted = matches!(&source, Source::Done(outcome) if !outcome.must_complete_now());
        (source, is_accepted.then_some(deferred))
    }
}

/// Returns the estimate of a read that needs a grant, because it is from a file or exceeds the part's allowance.
fn large_read(context: &ShardContext, item: &FetchItem, position: ReadPosition<'_>) -> Option<DeferredRead> {
    let allowance = position.slice.allowance_bytes()? as usize;
    let (partition, tail) = (context.partitions.get(&item.group)?, context.driver.tail(item.group)?);
    let end = match position.slice.isolation {
        Isolation::ReadUncommitted => partition.high_watermark,
        Isolation::ReadCommitted => partition.last_stable_offset(),
    };
    // A granted read does not wait. These may have to: for the object store, and behind a gap that a Fetch version without
    // racks cannot pass (`skipping.rs`).
    let may_wait =
        partition.is_remote(item.offset) || position.rack.is_none() && partition.config.cleanup_compact;
    if !(partition.log_start..end).contains(&item.offset) || may_wait {
        return None;
    }
    let within_limit = |bytes: u64| bytes.min(item.max_bytes.into()).max(1) as u32;
    if item.offset < tail.first_offset() {
        let bytes = partition.files.estimate_segment_bytes_from(item.offset);
        let remainder = SegmentRemainder { bytes, end: partition.files.written().next_offset };
        let bytes = within_limit(bytes.min(FILE_READ_BYTES_MAX as u64));
        return Some(DeferredRead { bytes, remainder: Some(remainder) });
    }
    let count = |from: KafkaOffset, to: KafkaOffset| u128::from(to.0.abs_diff(from.0));
    let bytes = tail.bytes() as u128 * count(item.offset, end)
        / count(tail.first_offset(), tail.next_offset()).max(1);
    let bytes = within_limit(u64::try_from(bytes).unwrap_or(u64::MAX));
    (position.used_bytes + bytes as usize > allowance).then_some(DeferredRead { bytes, remainder: None })
}
