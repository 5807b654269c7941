//! Serves a fetch item from the cache of the object store. Does no I/O.
//!
//! While the records are being loaded, the item is empty. The fetch's other partitions are therefore
//! unaffected by the store.

use bytes::Bytes;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::{assign, batches, empty};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::KafkaOffset;

use crate::context::ShardContext;
use crate::message::{FetchItem, FetchOutcome, FetchSlice, Isolation};
use crate::partition::Partition;
use crate::partition::read::ReadParams;
use crate::remote::{RemoteBatches, RemoteReadError};

/// Returns how long a fetch may wait. If it asks for any record at all and a partition is in the store, it
/// waits for at least `remote.fetch.max.wait.ms`, so that a client with a short timeout does not spin.
pub(super) fn effective_max_wait_ms(context: &ShardContext, slice: &FetchSlice) -> u64 {
    let (requested_ms, remote_ms) = (u64::from(slice.max_wait_ms), context.config.remote_fetch_max_wait_ms);
    let is_remote =
        |item: &FetchItem| context.partitions.get(&item.group).is_some_and(|p| p.is_remote(item.offset));
    match u64::try_from(remote_ms) {
        Ok(ms)
            if ms > requested_ms
                && slice.min_bytes <= 1
                && context.limits.tiering.is_some()
                && slice.items.iter().any(is_remote) =>
        {
            ms
        }
        _ => requested_ms,
    }
}

/// Gives the batches that a leader has appended again (`tiering/replay.rs`) the epoch that they have in the log. With the one in
/// their object, a consumer would conclude that the log has been truncated.
fn with_replayed_epochs(partition: &Partition, data: Bytes) -> Bytes {
    let replay_end = partition.objects().map(|list| list.replay_end()).unwrap_or_default();
    let (mut copy, mut position) = (None, 0);
    for (info, _) in batches(&data).flatten().take_while(|(info, _)| info.base_offset < replay_end) {
        if let Some(epoch) =
            partition.epochs.epoch_at(info.base_offset).filter(|epoch| *epoch > info.leader_epoch)
        {
            assign(&mut copy.get_or_insert_with(|| data.to_vec())[position..], info.base_offset, epoch);
        }
        position += info.size_bytes;
    }
    copy.map_or(data, Bytes::from)
}

/// Completes `outcome` with the batches up to `below`. If none of the batches that were read has records to
/// show, returns the offset that follows them instead.
pub(super) fn read_remote(
    context: &mut ShardContext,
    item: &FetchItem,
    params: &ReadParams,
    below: KafkaOffset,
    outcome: &mut FetchOutcome,
) -> Option<KafkaOffset> {
    match context.read_remote(item.group, item.offset, below, params.max_bytes, params.at_least_one) {
        Ok(RemoteBatches { data, next, aborted }) => {
            let data = empty::visible(data, item.offset);
            if data.is_empty() {
                return Some(next).filter(|next| *next > item.offset);
            }
            outcome.records = vec![with_replayed_epochs(&context.partitions[&item.group], data)];
            if params.isolation == Isolation::ReadCommitted {
                outcome.aborted = aborted;
            }
        }
        Err(RemoteReadError::Loading) => {}
        Err(RemoteReadError::Failed) if is_planted(Bug::MissingIsOutOfRange) => {
            outcome.error = ErrorCode::OffsetOutOfRange;
        }
        Err(RemoteReadError::Failed) => *outcome = FetchOutcome::rejected(ErrorCode::KafkaStorageError),
    }
    None
}
