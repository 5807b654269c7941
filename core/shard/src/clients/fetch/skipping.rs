//! Hides empty batches from consumers. A batch becomes empty when compaction removes all its records. Does no
//! I/O.
//!
//! The partition log keeps these batches for its Raft indexes and producer state, and has far more of them
//! than a Kafka log. kafka-go panics on two empty batches in a row, and kafkajs and older sarama stall on a
//! response that contains only empty batches. A fetch therefore keeps reading until it has a record, and
//! consumers see gaps in the offsets, as they do in Kafka.
//!
//! Invariant: a response contains an empty batch only as the [`end_marker`] of a fetch that found no record.

use bytes::Bytes;
use chronik_wal::batch::{peek, removed};
use chronik_wal::types::{KafkaOffset, LeaderEpoch};

use crate::message::FetchItem;
use crate::partition::Partition;

/// Removes the hidden batches from `batches`, in which each element is one batch. If all were removed,
/// returns the offset that follows the last one.
pub(super) fn hide_empty(batches: &mut Vec<Bytes>, from: KafkaOffset) -> Option<KafkaOffset> {
    let mut next = None;
    batches.retain(|batch| {
        let hidden = peek(batch).ok().filter(|info| removed::is_hidden(info, batch, from));
        next = hidden.map(|info| info.next_offset());
        hidden.is_none()
    });
    next.filter(|_| batches.is_empty())
}

/// Advances a fetch to `offset`. Clears the last fetched epoch, which applies to the client's original offset
/// and was checked there.
pub(super) fn skip_to(item: &mut FetchItem, offset: KafkaOffset) {
    item.offset = offset;
    item.last_fetched_epoch = LeaderEpoch::UNKNOWN;
}

/// Returns one empty batch that ends at `end`, so that a consumer's position reaches the end offset even
/// though the last records were removed. Kafka's log cleaner keeps such a batch for the same reason. The
/// batch spans a single offset, because older sarama advances its position by only one offset after an empty
/// batch.
pub(super) fn end_marker(partition: &Partition, end: KafkaOffset) -> Option<Bytes> {
    let last = end.plus(-1);
    Some(removed::in_place_of(last, end, partition.epochs.epoch_at(last)?))
}
