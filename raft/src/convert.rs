//! Converts log entries to and from their raft-rs representation.
//!
//! | `EntryKind`                  | raft entry type | context | data |
//! |------------------------------|-----------------|---------|------|
//! | `Empty`                      | normal          | empty   | empty |
//! | `Batch`                      | normal          | empty   | the batch, base offset and epoch patched in |
//! | `LogStart`                   | normal          | `[2]`   | the new log start offset, i64 little-endian |
//! | `CompactedTo`                | normal          | `[5]`   | an offset, i64 little-endian |
//! | `ConfChange`, `ConfChangeV2` | same name       | empty   | protobuf (an empty `ConfChangeV2` leaves a joint configuration) |
//!
//! Payloads are `Bytes` on both sides, so batches are never copied.

use bytes::Bytes;
use chronik_wal::batch::empty;
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::tiered::TieredEntry;
use chronik_wal::types::{KafkaOffset, RaftIndex, Term};
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeV2, Entry, EntryType};

/// Context of an entry that moves the log start: its `EntryKind` number.
const CONTEXT_LOG_START: &[u8] = &[EntryKind::LogStart as u8];

/// Context of an entry that records the offset up to which all replicas are compacted.
const CONTEXT_COMPACTED_TO: &[u8] = &[EntryKind::CompactedTo as u8];

/// Context of an entry of tiered storage.
const CONTEXT_TIERED: &[u8] = &[EntryKind::Tiered as u8];

/// Size of a record batch v2 header. A shorter payload is not a batch.
const BATCH_HEADER_BYTES: usize = 61;

/// Leading bytes of a batch that its length field does not count: the base offset (8) and the length itself
/// (4).
const BATCH_PREFIX_BYTES: usize = 12;

/// Upper limit for offsets received from peers, so that sums of offsets never overflow.
const OFFSET_MAX: i64 = 1 << 62;

/// Converts a log entry to a raft-rs entry, including its index and term.
pub(crate) fn to_raft(entry: &LogEntry) -> Entry {
    let mut raft_entry = to_proposal(entry.kind, entry.data.clone());
    raft_entry.index = entry.index.0;
    raft_entry.term = entry.term.0;
    raft_entry
}

/// Builds an entry to propose. raft-rs sets its index and term.
pub(crate) fn to_proposal(kind: EntryKind, data: Bytes) -> Entry {
    let mut raft_entry = Entry::default();
    match kind {
        EntryKind::Empty | EntryKind::Batch => {}
        EntryKind::LogStart => raft_entry.context = Bytes::from_static(CONTEXT_LOG_START),
        EntryKind::CompactedTo => raft_entry.context = Bytes::from_static(CONTEXT_COMPACTED_TO),
        EntryKind::Tiered => raft_entry.context = Bytes::from_static(CONTEXT_TIERED),
        EntryKind::ConfChange => raft_entry.set_entry_type(EntryType::EntryConfChange),
        EntryKind::ConfChangeV2 => raft_entry.set_entry_type(EntryType::EntryConfChangeV2),
    }
    raft_entry.data = data;
    raft_entry
}

/// Returns the kind of a raft-rs entry, or `None` if this version does not know its combination of type and
/// context.
pub(crate) fn kind_of(entry: &Entry) -> Option<EntryKind> {
    match (entry.get_entry_type(), entry.context.as_ref()) {
        (EntryType::EntryNormal, []) if entry.data.is_empty() => Some(EntryKind::Empty),
        (EntryType::EntryNormal, []) => Some(EntryKind::Batch),
        (EntryType::EntryNormal, CONTEXT_LOG_START) => Some(EntryKind::LogStart),
        (EntryType::EntryNormal, CONTEXT_COMPACTED_TO) => Some(EntryKind::CompactedTo),
        (EntryType::EntryNormal, CONTEXT_TIERED) => Some(EntryKind::Tiered),
        (EntryType::EntryConfChange, []) => Some(EntryKind::ConfChange),
        (EntryType::EntryConfChangeV2, []) => Some(EntryKind::ConfChangeV2),
        _ => None,
    }
}

/// Converts a raft-rs entry to a log entry. `next_offset` is the offset that follows the previous entry.
///
/// A leader that has compacted its log sends empty batches in place of the removed ones. If such a batch
/// overlaps offsets that this replica already has, it is trimmed to start at `next_offset`.
///
/// # Panics
/// If the entry is malformed. [`is_well_formed`] checks entries before raft-rs sees them.
pub(crate) fn from_raft(entry: Entry, next_offset: KafkaOffset) -> LogEntry {
    let kind = kind_of(&entry).expect("entries are checked before raft sees them");
    let (base_offset, data) = match kind {
        EntryKind::Batch if is_overlapping_empty_batch(&entry.data, next_offset) => {
            (next_offset, empty::trim_below(&entry.data, next_offset))
        }
        EntryKind::Batch => (batch_base_offset(&entry.data), entry.data),
        _ => (next_offset, entry.data),
    };
    LogEntry { index: RaftIndex(entry.index), term: Term(entry.term), kind, base_offset, data }
}

/// Returns whether this batch has no records, starts before `next_offset`, and has an offset range that
/// includes `next_offset`. A leader sends such empty batches in place of batches that compaction has removed.
pub(crate) fn is_overlapping_empty_batch(batch: &[u8], next_offset: KafkaOffset) -> bool {
    let (base, last_delta) = (batch_base_offset(batch), i64::from(batch_last_offset_delta(batch)));
    base < next_offset && next_offset <= base.plus(last_delta) && batch[57..BATCH_HEADER_BYTES] == [0; 4]
}

/// Returns the offset that follows this entry if it is a batch, and `None` for all other kinds.
pub(crate) fn offset_after(entry: &Entry) -> Option<KafkaOffset> {
    (kind_of(entry) == Some(EntryKind::Batch))
        .then(|| batch_base_offset(&entry.data).plus(i64::from(batch_last_offset_delta(&entry.data)) + 1))
}

/// Returns the base offset in a batch's header (bytes 0..8).
pub(crate) fn batch_base_offset(batch: &[u8]) -> KafkaOffset {
    KafkaOffset(i64::from_be_bytes(batch[0..8].try_into().expect("a batch has a whole header")))
}

/// Returns the leader epoch in a batch's header (bytes 12..16).
pub(crate) fn batch_leader_epoch(batch: &[u8]) -> i32 {
    i32::from_be_bytes(batch[12..16].try_into().expect("a batch has a whole header"))
}

fn batch_last_offset_delta(batch: &[u8]) -> i32 {
    i32::from_be_bytes(batch[23..27].try_into().expect("a batch has a whole header"))
}

/// Returns whether this payload has the structure of one record batch v2. The CRC is not checked here,
/// because frames on a peer connection have their own checksum.
pub(crate) fn is_batch(batch: &[u8]) -> bool {
    if batch.len() < BATCH_HEADER_BYTES {
        return false;
    }
    let length = i32::from_be_bytes(batch[8..12].try_into().expect("four bytes"));
    let has_valid_length =
        usize::try_from(length).is_ok_and(|length| length + BATCH_PREFIX_BYTES == batch.len());
    let base = batch_base_offset(batch).0;
    has_valid_length
        && batch[16] == 2
        && (0..OFFSET_MAX).contains(&base)
        && batch_last_offset_delta(batch) >= 0
}

/// Returns whether this entry from a peer can be stored and applied.
pub(crate) fn is_well_formed(entry: &Entry) -> bool {
    match kind_of(entry) {
        None => false,
        Some(EntryKind::Empty) => true,
        Some(EntryKind::Batch) => is_batch(&entry.data),
        Some(EntryKind::LogStart | EntryKind::CompactedTo) => entry.data.len() == size_of::<i64>(),
        Some(EntryKind::Tiered) => TieredEntry::decode(&entry.data).is_ok(),
        Some(EntryKind::ConfChange | EntryKind::ConfChangeV2) => configuration_change(entry).is_some(),
    }
}

/// Decodes the configuration change in an entry. Returns `None` if it cannot be decoded.
pub(crate) fn configuration_change(entry: &Entry) -> Option<ConfChangeV2> {
    use raft::eraftpb::EntryType::{EntryConfChange, EntryConfChangeV2};
    match entry.get_entry_type() {
        EntryConfChange => {
            let mut change = ConfChange::default();
            change.merge_from_bytes(&entry.data).ok()?;
            Some(to_conf_change_v2(&change))
        }
        EntryConfChangeV2 => {
            let mut change = ConfChangeV2::default();
            change.merge_from_bytes(&entry.data).ok()?;
            Some(change)
        }
        _ => None,
    }
}

fn to_conf_change_v2(change: &ConfChange) -> ConfChangeV2 {
    let mut single = raft::eraftpb::ConfChangeSingle::default();
    single.set_change_type(change.get_change_type());
    single.node_id = change.node_id;
    let mut v2 = ConfChangeV2::default();
    v2.context = change.context.clone();
    v2.set_changes(vec![single].into());
    v2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::batch_bytes;

    #[test]
    fn every_entry_kind_round_trips_through_raft_rs() {
        let kinds = [
            (EntryKind::Empty, Bytes::new()),
            (EntryKind::Batch, batch_bytes(7, 3, 2, 10)),
            (EntryKind::LogStart, Bytes::copy_from_slice(&5i64.to_le_bytes())),
            (EntryKind::CompactedTo, Bytes::copy_from_slice(&5i64.to_le_bytes())),
            (EntryKind::ConfChange, Bytes::from(ConfChange::default().write_to_bytes().unwrap())),
            (EntryKind::ConfChangeV2, Bytes::new()),
        ];
        for (kind, data) in kinds {
            let entry =
                LogEntry { index: RaftIndex(4), term: Term(3), kind, base_offset: KafkaOffset(7), data };
            let raft_entry = to_raft(&entry);
            assert!(is_well_formed(&raft_entry), "{kind:?}");
            assert_eq!(from_raft(raft_entry, KafkaOffset(7)), entry);
        }
    }

    #[test]
    fn empty_replacement_batch_is_trimmed_to_start_at_the_log_end() {
        let (base, next) = (KafkaOffset(4), KafkaOffset(9));
        let data = empty::replacement_for(base, next, Term(2).leader_epoch());
        let entry =
            LogEntry { index: RaftIndex(3), term: Term(2), kind: EntryKind::Batch, base_offset: base, data };
        assert!(
            !is_overlapping_empty_batch(&entry.data, base) && !is_overlapping_empty_batch(&entry.data, next)
        );
        for log_end_offset in [KafkaOffset(4), KafkaOffset(5), KafkaOffset(8)] {
            let converted = from_raft(to_raft(&entry), log_end_offset);
            assert_eq!((converted.base_offset, converted.next_offset()), (log_end_offset, next));
            chronik_wal::batch::check_crc(&converted.data).unwrap();
        }
        assert!(
            !is_overlapping_empty_batch(&batch_bytes(4, 5, 2, 10), KafkaOffset(6)),
            "a batch with records must not overlap the log"
        );
    }

    #[test]
    fn rejects_unknown_and_malformed_entries() {
        let mut unknown = Entry::default();
        unknown.context = Bytes::from_static(&[9]);
        assert!(!is_well_formed(&unknown));
        let mut short = Entry::default();
        short.data = Bytes::from_static(&[0; 60]);
        assert!(!is_well_formed(&short));
        let mut truncated = Entry::default();
        truncated.data = batch_bytes(0, 1, 1, 10).slice(..70);
        assert!(!is_well_formed(&truncated));
        let mut start = to_proposal(EntryKind::LogStart, Bytes::from_static(&[1, 2]));
        start.index = 1;
        assert!(!is_well_formed(&start));
        let mut change = Entry::default();
        change.set_entry_type(EntryType::EntryConfChangeV2);
        change.data = Bytes::from_static(&[0xff, 0xff, 0xff]);
        assert!(!is_well_formed(&change));
    }
}
