//! Keeps the batches that compaction has emptied from consumers. Pure.
//!
//! The log needs them for its Raft indexes and producer state, and has far more of them than Kafka's. kafka-go
//! panics at two in a row; kafkajs and older sarama stop at a response that has nothing else. So a fetch reads on
//! until it has a record, and consumers see gaps in the offsets, as they do in Kafka.
//!
//! Invariant: a response has a batch without records only as the [`end_marker`] of a fetch that found no record.

use bytes::Bytes;
use chronik_wal::batch::{peek, removed};
use chronik_wal::types::{KafkaOffset, LeaderEpoch};

use crate::shard::message::FetchItem;
use crate::shard::partition::Partition;

/// Removes hidden batches from `batches`, which has one batch in each element. If that leaves none, returns the
/// offset after them.
pub(super) fn hide_empty(batches: &mut Vec<Bytes>, from: KafkaOffset) -> Option<KafkaOffset> {
    let mut next = None;
    batches.retain(|batch| {
        let hidden = peek(batch).ok().filter(|info| removed::is_hidden(info, batch, from));
        next = hidden.map(|info| info.next_offset());
        hidden.is_none()
    });
    next.filter(|_| batches.is_empty())
}

/// Moves a fetch on to `offset`. The client's last epoch belongs to its own offset and has been checked there.
pub(super) fn skip_to(item: &mut FetchItem, offset: KafkaOffset) {
    item.offset = offset;
    item.last_fetched_epoch = LeaderEpoch::UNKNOWN;
}

/// One batch without records that ends at `end`, so that a consumer's position reaches the end offset although the
/// last records are removed. Kafka's cleaner keeps one for the same reason. It takes a single offset, because older
/// sarama moves on by one.
pub(super) fn end_marker(partition: &Partition, end: KafkaOffset) -> Option<Bytes> {
    let last = end.plus(-1);
    Some(removed::in_place_of(last, end, partition.epochs.epoch_at(last)?))
}
