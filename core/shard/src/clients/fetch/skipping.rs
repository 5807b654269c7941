//! Hides empty batches from consumers. A batch becomes empty when compaction removes all its records. Does no
//! I/O.
//!
//! The partition log keeps these batches for its Raft indexes and producer state, and has far more of them
//! than a Kafka log. kafka-go panics on two empty batches in a row, and kafkajs and older sarama stall on a
//! response that contains only empty batches. A fetch therefore keeps reading until it has a record, and
//! consumers see gaps in the offsets, as they do in Kafka.
//!
//! Mirrored and restored logs also have empty batches in place of transaction markers and aborted records.
//!
//! Invariant: a response contains an empty batch only as the [`gap_batch`] of a fetch that found no record.

use bytes::Bytes;
use chronik_wal::batch::{NO_PRODUCER_ID, NO_TIMESTAMP, assign, empty, peek};
use chronik_wal::records::Marker;
use chronik_wal::types::{KafkaOffset, LeaderEpoch};

use crate::message::{FetchItem, Isolation};
use crate::partition::Partition;

/// Removes the hidden batches from `batches`, in which each element is one batch. If all were removed,
/// returns the offset that follows the last one.
pub(super) fn remove_empty_batches(batches: &mut Vec<Bytes>, from: KafkaOffset) -> Option<KafkaOffset> {
    let mut next = None;
    batches.retain(|batch| {
        let hidden = peek(batch).ok().filter(|info| empty::is_hidden(info, batch, from));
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

/// Size of a transaction marker.
pub(super) const MARKER_BYTES: u64 = 78;

/// Returns whether a fetch that was advanced to `end` without finding a record gets a transaction marker, as it
/// would have at the end of the original log. librdkafka moves its position past a marker, but not past an
/// empty batch.
///
/// kafka-go, which uses Fetch versions below 11, returns markers to the application as records. These versions
/// therefore get none for a gap that compaction may have made.
pub(super) fn needs_gap_marker(
    partition: &Partition,
    end: KafkaOffset,
    isolation: Isolation,
    is_v11_or_later: bool,
) -> bool {
    let readable_end = match isolation {
        Isolation::ReadUncommitted => partition.high_watermark,
        Isolation::ReadCommitted => partition.last_stable_offset(),
    };
    let may_be_compacted =
        partition.config.cleanup_compact && partition.files.is_in_older_segment(end.plus(-1));
    end >= readable_end && (is_v11_or_later || !may_be_compacted)
}

/// Returns a batch that moves a consumer's position to `end`: a commit marker that belongs to no producer, or an
/// empty batch, such as Kafka's log cleaner keeps. It spans a single offset, because older sarama advances its
/// position by only one offset after an empty batch.
pub(super) fn gap_batch(partition: &Partition, end: KafkaOffset, is_marker: bool) -> Option<Bytes> {
    let last = end.plus(-1);
    let epoch = partition.epochs.epoch_at(last)?;
    if !is_marker {
        return Some(empty::replacement_for(last, end, epoch));
    }
    let mut marker = Marker { commits: true, coordinator_epoch: 0 }.batch(NO_PRODUCER_ID, -1, NO_TIMESTAMP);
    assign(&mut marker, last, epoch);
    Some(marker.freeze())
}
