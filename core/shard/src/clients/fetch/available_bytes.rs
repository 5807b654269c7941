//! Computes the bytes available to a fetch. This amount, not the size of the response, decides whether the
//! fetch waits.
//!
//! As in Kafka, a fetch waits while its partitions together have fewer than `min_bytes` available. Each
//! partition counts up to its own size limit. A fetch that reads an older segment of a partition is far
//! behind and does not wait. The response may hold less than is available, because it contains only whole
//! batches, and the result of at most one file read per partition.

use chronik_wal::partition::ReadBatches;
use chronik_wal::types::KafkaOffset;

use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{FetchItem, FetchSlice, Isolation};

/// The part of a segment file that follows the batches that were read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentRemainder {
    pub(super) bytes: u64,
    /// The end offset of the file. Later records are in the tail.
    pub(super) end: KafkaOffset,
}

impl SegmentRemainder {
    pub(crate) fn of(read: &ReadBatches) -> Self {
        Self { bytes: read.left_bytes, end: read.segment_end }
    }
}

impl ClientRequests {
    /// Returns the bytes that count towards `min_bytes` for an item of which `read_bytes` were read. `remainder`
    /// is `None` for a read from the tail.
    pub(crate) fn available_bytes(
        &self,
        context: &ShardContext,
        slice: &FetchSlice,
        item: &FetchItem,
        read_bytes: usize,
        remainder: Option<SegmentRemainder>,
    ) -> u64 {
        let (read_bytes, min_bytes) = (read_bytes as u64, u64::from(slice.min_bytes));
        // Fast path for most fetches: if any record satisfies the client, there is no need to inspect the
        // log.
        if read_bytes >= min_bytes || min_bytes <= 1 {
            return read_bytes;
        }
        let (Some(partition), Some(tail)) =
            (context.partitions.get(&item.group), context.driver.tail(item.group))
        else {
            return read_bytes;
        };
        let below = match slice.isolation {
            Isolation::ReadUncommitted => partition.high_watermark,
            Isolation::ReadCommitted => partition.last_stable_offset(),
        };
        if item.offset >= below {
            return read_bytes;
        }
        if partition.is_remote(item.offset) {
            return if read_bytes > 0 { min_bytes } else { 0 };
        }
        // If there is a gap between the end of the file and the start of the tail, many entries were written
        // to files after the read, so the fetch is far behind.
        let is_behind = partition.files.is_in_older_segment(item.offset)
            || remainder.is_some_and(|remainder| remainder.end < tail.first_offset());
        if is_behind && read_bytes > 0 {
            return min_bytes;
        }
        let max_bytes = u64::from(item.max_bytes);
        let available = match remainder {
            Some(remainder) => {
                let in_file = read_bytes + remainder.bytes;
                in_file + tail.bytes_between(remainder.end, below, max_bytes.saturating_sub(in_file))
            }
            None => tail.bytes_between(item.offset, below, max_bytes),
        };
        read_bytes.max(available.min(max_bytes))
    }
}
