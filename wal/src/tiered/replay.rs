//! Converts the batches of objects into those of a log that was restored, or that ends before its objects. Pure.
//!
//! Records keep their offsets. The state of their producers is gone, so batches lose their producer id. Aborted records and
//! transaction markers become empty batches, as compaction would leave them, unless a marker ends a transaction in the log.
//!
//! Invariant: the result covers the requested offsets exactly, without gaps.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::batch;
use crate::batch::{BatchError, BatchInfo, batches, empty};
use crate::compress::DecompressCaps;
use crate::producer_state::AbortedTransaction;
use crate::records::{BatchBuilder, Records};
use crate::types::{KafkaOffset, LeaderEpoch};

/// Returns the batches that append `offsets` to the log. `data` has the backup's batches with these offsets,
/// and `aborted` has the aborted transactions that overlap them.
///
/// # Errors
/// If a batch is invalid.
pub fn batches_to_replay(
    data: &[u8],
    offsets: Range<KafkaOffset>,
    aborted: &[AbortedTransaction],
    epoch: LeaderEpoch,
) -> Result<Vec<Bytes>, BatchError> {
    batches_to_continue(data, offsets, aborted, epoch, |_| false)
}

/// Like [`batches_to_replay`], for a log that has the beginning of some transactions. The markers of the producers for which
/// `is_open` returns true are kept, so that those transactions end as they did. Internal.
///
/// # Errors
/// If a batch is invalid.
#[doc(hidden)]
pub fn batches_to_continue(
    data: &[u8],
    offsets: Range<KafkaOffset>,
    aborted: &[AbortedTransaction],
    epoch: LeaderEpoch,
    is_open: impl Fn(i64) -> bool,
) -> Result<Vec<Bytes>, BatchError> {
    let by_producer: BTreeMap<_, _> = aborted
        .iter()
        .map(|transaction| ((transaction.producer_id, transaction.first_offset), transaction.last_offset))
        .collect();
    let is_aborted = |info: &BatchInfo| {
        let mut earlier_transactions =
            by_producer.range((info.producer_id, KafkaOffset(0))..=(info.producer_id, info.base_offset));
        info.is_transactional()
            && earlier_transactions.next_back().is_some_and(|(_, marker)| *marker > info.base_offset)
    };
    let mut log = RestoredLog { batches: Vec::new(), next_offset: offsets.start, epoch };
    for found in batches(data) {
        let (info, batch) = found?;
        if info.is_control() && info.base_offset >= log.next_offset && is_open(info.producer_id) {
            log.push(batch.to_vec(), info.base_offset..info.next_offset());
        }
        if info.is_control() || info.is_without_records() || is_aborted(&info) {
            continue;
        }
        if info.base_offset < log.next_offset {
            log.push_records(batch)?;
        } else {
            let mut copy = batch.to_vec();
            batch::remove_producer(&mut copy);
            log.push(copy, info.base_offset..info.next_offset());
        }
    }
    log.fill_gap_to(offsets.end);
    Ok(log.batches)
}

struct RestoredLog {
    batches: Vec<Bytes>,
    next_offset: KafkaOffset,
    epoch: LeaderEpoch,
}

impl RestoredLog {
    fn fill_gap_to(&mut self, offset: KafkaOffset) {
        while self.next_offset < offset {
            let end = offset.min(self.next_offset.plus(i32::MAX.into()));
            self.batches.push(empty::replacement_for(self.next_offset, end, self.epoch));
            self.next_offset = end;
        }
    }

    fn push(&mut self, mut batch: Vec<u8>, offsets: Range<KafkaOffset>) {
        self.fill_gap_to(offsets.start);
        batch::assign(&mut batch, offsets.start, self.epoch);
        self.batches.push(batch.into());
        self.next_offset = offsets.end;
    }

    /// Appends, one by one, the remaining records of a batch within which the log begins.
    fn push_records(&mut self, batch: &[u8]) -> Result<(), BatchError> {
        for record in &Records::open(batch, &DecompressCaps::default())? {
            let record = record?;
            if record.offset >= self.next_offset {
                let headers: Vec<_> = record.headers.collect();
                let mut builder = BatchBuilder::new();
                builder.push_with_headers(record.timestamp, record.key, record.value, &headers);
                self.push(builder.build()?.into(), record.offset..record.offset.plus(1));
            }
        }
        Ok(())
    }
}
