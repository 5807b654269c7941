//! Counts the records that fetches deliver, for the metrics and for each partition's load. Runs on the shard that owns
//! the partitions.
//!
//! Records are counted when they are read. The connection's shard reports those that it has left out of a response.
//! Invariant: counters never decrease, so such records are deducted from the next ones.

use chronik_wal::batch::batches;
use chronik_wal::types::RaftGroupId;

use super::PendingFetch;
use crate::context::ShardContext;

/// More records than a compressed byte holds in practice. A mirror topic may skip a vast number of offsets with one batch.
const RECORDS_PER_BYTE_MAX: u64 = 4;

/// What the shard's counters include, although it was not delivered.
#[derive(Debug, Default)]
pub(crate) struct FetchTraffic {
    excess_bytes: u64,
    excess_records: u64,
}

impl FetchTraffic {
    /// Counts the bytes and offsets that a fetch returns.
    pub(super) fn record(&mut self, context: &mut ShardContext, fetch: &PendingFetch) {
        for (index, (item, outcome)) in fetch.slice.items.iter().zip(&fetch.outcomes).enumerate() {
            let Some(last) = outcome.records.last() else { continue };
            // A file's batches are not walked here, because their pages may be mapped from the disk.
            let next = match fetch.file_reads.get(&index) {
                Some((bytes, next)) if *bytes == last.len() => *next,
                _ => batches(last).flatten().last().map_or(item.offset, |(info, _)| info.next_offset()),
            };
            let bytes = outcome.bytes();
            let records = next.0.abs_diff(item.offset.0).min(RECORDS_PER_BYTE_MAX * bytes as u64);
            context.metrics.bytes_out.add(deduct(&mut self.excess_bytes, bytes as u64));
            context.metrics.records_out.add(deduct(&mut self.excess_records, records));
            if let Some(partition) = context.partitions.get_mut(&item.group) {
                partition.traffic_out.add(bytes, context.now.mono_ms);
            }
        }
    }

    /// Takes back bytes that were counted, and as many records as such bytes have held on average.
    pub(super) fn refund(&mut self, context: &mut ShardContext, undelivered: &[(RaftGroupId, u64)]) {
        let records_per_byte =
            context.metrics.records_out.get() as f64 / context.metrics.bytes_out.get().max(1) as f64;
        for &(group, bytes) in undelivered {
            self.excess_bytes += bytes;
            self.excess_records += (bytes as f64 * records_per_byte).round() as u64;
            if let Some(partition) = context.partitions.get_mut(&group) {
                partition.traffic_out.refund(bytes);
            }
        }
    }
}

/// Returns what remains of `amount` after as much as possible of `excess` is taken from it.
fn deduct(excess: &mut u64, amount: u64) -> u64 {
    let deducted = amount.min(*excess);
    *excess -= deducted;
    amount - deducted
}
