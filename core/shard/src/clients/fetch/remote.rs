//! Serves a fetch item from the cache of the object store. Does no I/O.
//!
//! While the records are being loaded, the item is empty. The fetch's other partitions and its timeout are
//! therefore unaffected by the store.

use chronik_net_codec::ErrorCode;
use chronik_wal::batch::removed;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::KafkaOffset;

use crate::context::ShardContext;
use crate::message::{FetchItem, FetchOutcome, Isolation};
use crate::partition::read::Reading;
use crate::remote::{RemoteBatches, Unavailable};

/// Completes `outcome` with the batches up to `below`. If none of the batches that were read has records to
/// show, returns the offset that follows them instead.
pub(super) fn read_remote(
    context: &mut ShardContext,
    item: &FetchItem,
    reading: &Reading,
    below: KafkaOffset,
    outcome: &mut FetchOutcome,
) -> Option<KafkaOffset> {
    match context.read_remote(item.group, item.offset, below, reading.max_bytes, reading.at_least_one) {
        Ok(RemoteBatches { data, next, aborted }) => {
            let data = removed::visible(data, item.offset);
            if data.is_empty() {
                return Some(next).filter(|next| *next > item.offset);
            }
            outcome.records = vec![data];
            if reading.isolation == Isolation::ReadCommitted {
                outcome.aborted = aborted;
            }
        }
        Err(Unavailable::Loading) => {}
        Err(Unavailable::Failed) if is_planted(Bug::MissingIsOutOfRange) => {
            outcome.error = ErrorCode::OffsetOutOfRange;
        }
        Err(Unavailable::Failed) => *outcome = FetchOutcome::refused(ErrorCode::KafkaStorageError),
    }
    None
}
