//! Empty batches: the placeholders that compaction leaves where it removed whole batches, so that offsets and
//! Raft indexes have no gaps. Consumers do not receive them ([`is_hidden`]).
//!
//! An empty batch spans the offsets of a run of consecutive removed batches, and represents their entries in
//! the Raft log. When these entries are read, the last one holds the empty batch, and the others are empty
//! entries, which are not stored in a file. The number of entries is stored in the base timestamp, which
//! readers ignore in a batch without records.
//!
//! A client cannot create an empty batch, because a produced batch must have one record per offset.

use bytes::Bytes;
use zerocopy::{FromBytes, IntoBytes};

use super::{
    BatchHeader, BatchInfo, COMPRESSION_MASK, DELETE_HORIZON_BIT, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC,
    NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, TRANSACTIONAL_BIT, batches, update_crc,
};
use crate::records::scan_records;
use crate::types::{KafkaOffset, LeaderEpoch};

impl BatchInfo {
    /// Whether compaction has removed all records of the batch.
    #[must_use]
    pub fn is_without_records(&self) -> bool {
        self.record_count == 0
    }

    /// Whether some offsets of the batch have no record. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn lacks_records(&self) -> bool {
        self.record_count <= self.last_offset_delta
    }

    /// Returns the number of Raft log entries that the batch represents in a partition file.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        match self.is_without_records() {
            true => u64::try_from(self.base_timestamp).unwrap_or(0).max(1),
            false => 1,
        }
    }
}

/// Returns whether a batch is withheld from a consumer that reads from offset `from`, because compaction has
/// removed all its records at or after that offset. Kafka rarely sends such batches, and several clients
/// panic or stall on them.
#[must_use]
pub fn is_hidden(info: &BatchInfo, batch: &[u8], from: KafkaOffset) -> bool {
    let may_end_early = info.base_offset < from && info.lacks_records();
    let ends_early =
        || matches!(scan_records(batch, |record| Ok((record.offset >= from).then_some(()))), Ok(None));
    info.is_without_records() || (may_end_early && ends_early())
}

/// Returns the batches of `data` that are not [hidden](is_hidden). Copies the data only if at least one batch
/// is hidden.
#[must_use]
pub fn visible(data: Bytes, from: KafkaOffset) -> Bytes {
    let all = || batches(&data).flatten();
    if !all().any(|(info, batch)| is_hidden(&info, batch, from)) {
        return data;
    }
    let visible_batches = all().filter(|(info, batch)| !is_hidden(info, batch, from));
    visible_batches.map(|(_, batch)| batch).collect::<Vec<_>>().concat().into()
}

/// Creates the empty batch that replaces removed batches with the offsets `base..next`.
///
/// # Panics
/// If the range is empty, or has more offsets than a batch can hold. A segment never has that many.
#[must_use]
pub fn replacement_for(base: KafkaOffset, next: KafkaOffset, epoch: LeaderEpoch) -> Bytes {
    assert!(base < next, "a removed batch has at least one offset");
    let last_offset_delta =
        i32::try_from(next.0 - base.0 - 1).expect("a segment has fewer offsets than a batch can hold");
    let length = (HEADER_BYTES - LENGTH_PREFIX_BYTES) as i32;
    encode_with_crc(BatchHeader {
        base_offset: base.0.into(),
        length: length.into(),
        leader_epoch: epoch.0.into(),
        magic: MAGIC,
        crc: 0.into(),
        attributes: 0.into(),
        last_offset_delta: last_offset_delta.into(),
        base_timestamp: 1.into(),
        max_timestamp: NO_TIMESTAMP.into(),
        producer_id: NO_PRODUCER_ID.into(),
        producer_epoch: (-1).into(),
        base_sequence: NO_SEQUENCE.into(),
        record_count: 0.into(),
    })
}

/// Returns a copy of a batch without its records. The copy preserves the producer id, epoch and sequence
/// numbers.
///
/// # Panics
/// If `batch` is shorter than a header.
#[must_use]
pub fn without_records(batch: &[u8]) -> Bytes {
    let mut header = header_of(batch);
    header.length.set((HEADER_BYTES - LENGTH_PREFIX_BYTES) as i32);
    header
        .attributes
        .set(header.attributes.get() & !(COMPRESSION_MASK | DELETE_HORIZON_BIT | TRANSACTIONAL_BIT));
    header.base_timestamp.set(1);
    header.max_timestamp.set(NO_TIMESTAMP);
    header.record_count.set(0);
    encode_with_crc(header)
}

/// Returns a copy of an empty batch that represents `entry_count` Raft log entries.
///
/// # Panics
/// If `batch` is shorter than a header.
#[must_use]
pub fn with_entry_count(batch: &[u8], entry_count: u64) -> Bytes {
    let mut header = header_of(batch);
    header.base_timestamp.set(entry_count.cast_signed());
    encode_with_crc(header)
}

/// Returns a copy of an empty batch without the offsets below `base`, which the reader already has.
///
/// # Panics
/// If `batch` is shorter than a header, or if no offset remains.
#[must_use]
pub fn trim_below(batch: &[u8], base: KafkaOffset) -> Bytes {
    let mut header = header_of(batch);
    let skipped_offsets = base.0 - header.base_offset.get();
    let new_last_offset_delta = i64::from(header.last_offset_delta.get()) - skipped_offsets;
    header.base_offset.set(base.0);
    header.last_offset_delta.set(
        i32::try_from(new_last_offset_delta)
            .ok()
            .filter(|new_last_offset_delta| *new_last_offset_delta >= 0)
            .expect("an offset is left"),
    );
    encode_with_crc(header)
}

fn header_of(batch: &[u8]) -> BatchHeader {
    BatchHeader::read_from_prefix(batch).expect("a batch has a whole header").0
}

fn encode_with_crc(header: BatchHeader) -> Bytes {
    let mut batch = header.as_bytes().to_vec();
    update_crc(&mut batch);
    batch.into()
}

#[doc(hidden)]
pub use crate::former::batch_empty::*;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{check_crc, peek};
    use crate::records::BatchBuilder;

    #[test]
    fn empty_batch_covers_the_removed_offsets_and_entries() {
        let batch = replacement_for(KafkaOffset(7), KafkaOffset(19), LeaderEpoch(3));
        check_crc(&batch).unwrap();
        let info = peek(&batch).unwrap();
        assert_eq!((info.base_offset, info.next_offset()), (KafkaOffset(7), KafkaOffset(19)));
        assert_eq!((info.leader_epoch, info.entry_count(), batch.len()), (LeaderEpoch(3), 1, HEADER_BYTES));
        assert_eq!(crate::records::Records::open(&batch, &Default::default()).unwrap().iter().count(), 0);

        let batch = with_entry_count(&batch, 5);
        check_crc(&batch).unwrap();
        assert_eq!(peek(&batch).unwrap().entry_count(), 5);
        let batch = trim_below(&batch, KafkaOffset(18));
        check_crc(&batch).unwrap();
        let info = peek(&batch).unwrap();
        assert_eq!((info.base_offset, info.next_offset()), (KafkaOffset(18), KafkaOffset(19)));
    }

    #[test]
    fn empty_batch_keeps_the_producer_fields() {
        let mut builder = BatchBuilder::new().base_offset(KafkaOffset(40)).producer(9, 2, 100);
        for number in 0..3 {
            builder.push(1_000 + number, Some(b"key"), Some(b"value"));
        }
        let original = builder.build().unwrap();
        let empty_batch = without_records(&original);
        check_crc(&empty_batch).unwrap();
        let (before, info) = (peek(&original).unwrap(), peek(&empty_batch).unwrap());
        assert_eq!((info.producer_id, info.producer_epoch), (9, 2));
        assert_eq!((info.base_sequence, info.last_sequence()), (100, 102));
        assert_eq!((info.next_offset(), info.max_timestamp), (before.next_offset(), NO_TIMESTAMP));
        assert!(info.is_without_records() && !before.is_without_records());
    }
}
