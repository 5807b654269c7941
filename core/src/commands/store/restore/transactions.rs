//! Finds the transactions that the end of a restored partition cuts: their first records were uploaded, but their
//! marker was not. They are restored as aborted, so that `read_committed` consumers never see part of one. Runs on
//! the command's workers, and only reads the store.
//!
//! The search goes back from the newest object. It ends at a transaction marker that is older than any transaction
//! can last, or after a long run of objects without transactions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_cli::cluster::Failure;
use chronik_wal::batch::{BatchInfo, batches};
use chronik_wal::tiered::RestorePoint;
use chronik_wal::types::KafkaOffset;

use crate::commands::store::bucket::PartitionDirectory;

/// A run without transactions ends the search once it has this many bytes.
const NON_TRANSACTIONAL_BYTES_MAX: u64 = 128 << 20;
/// It also ends the search once it has this many objects, and its timestamps span more than a transaction can last.
const NON_TRANSACTIONAL_OBJECTS_MIN: u64 = 8;

/// The transactional batches that have been seen, newest first.
#[derive(Default)]
struct Search {
    /// The producers whose last marker has been passed.
    producers_with_marker: BTreeSet<i64>,
    /// The first offset after each producer's last marker.
    open_transactions: BTreeMap<i64, KafkaOffset>,
    /// The timestamps of the newest and the oldest marker, which come from the brokers' clocks.
    marker_timestamps_ms: Option<(i64, i64)>,
}

impl Search {
    fn add(&mut self, batch: &BatchInfo) {
        if batch.is_control() {
            self.producers_with_marker.insert(batch.producer_id);
            self.marker_timestamps_ms.get_or_insert((batch.max_timestamp, 0)).1 = batch.max_timestamp;
        } else if !self.producers_with_marker.contains(&batch.producer_id) {
            self.open_transactions.insert(batch.producer_id, batch.base_offset);
        }
    }
}

/// Returns the producer id and the offsets of each transaction that is cut.
pub(super) fn find_incomplete_transactions(
    directory: &PartitionDirectory<'_>,
    point: &RestorePoint,
    timeout_ms: i64,
) -> Result<Vec<(i64, KafkaOffset, KafkaOffset)>, Failure> {
    let Some(newest) = point.list.as_ref().and_then(|list| list.rows().last()) else { return Ok(Vec::new()) };
    let (mut search, mut next, mut non_transactional_run) = (Search::default(), Some(*newest), (0, 0));
    while let Some(row) = next.filter(|row| row.next() > point.log_start) {
        let Some(footer) = directory.footer(&row.key, row.object_bytes())? else { break };
        let mut transactional_batches = Vec::new();
        let on_block = |block: &[u8]| {
            transactional_batches
                .extend(batches(block).flatten().map(|(info, _)| info).filter(BatchInfo::is_transactional))
        };
        // A corrupt object may hold markers, so nothing is known about the transactions before it.
        if !directory.read_blocks(&footer, on_block)? {
            break;
        }
        transactional_batches.iter().rev().for_each(|batch| search.add(batch));
        non_transactional_run = if transactional_batches.is_empty() {
            (non_transactional_run.0 + 1, non_transactional_run.1 + row.object_bytes())
        } else {
            (0, 0)
        };
        let exceeds_transaction_timeout =
            |(newest_ms, oldest_ms): (i64, i64)| newest_ms.saturating_sub(oldest_ms) > timeout_ms;
        let is_old = non_transactional_run.0 >= NON_TRANSACTIONAL_OBJECTS_MIN
            && exceeds_transaction_timeout((newest.retention_timestamp, footer.row.retention_timestamp));
        let is_done = search.marker_timestamps_ms.is_some_and(exceeds_transaction_timeout)
            || is_old
            || non_transactional_run.1 >= NON_TRANSACTIONAL_BYTES_MAX;
        next = footer.earlier.last().copied().filter(|_| !is_done);
    }
    Ok(search
        .open_transactions
        .into_iter()
        .map(|(producer_id, first)| (producer_id, first, point.end()))
        .collect())
}
