//! Tests of the formats of tiered storage.

mod directory;
mod replay;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::epochs::EpochStart;
use crate::producer_state::AbortedTransaction;
use crate::test_batch::batch;
use crate::types::{KafkaOffset, LeaderEpoch, RaftIndex, Term};

fn id(number: u64) -> ObjectId {
    ObjectId { term: Term(3), number }
}

fn tiered_entry(change: TieredChange) -> TieredEntry {
    TieredEntry { metadata_index: RaftIndex(10), change }
}

/// Returns the entry and the bytes of an object that continues `list` with two batches of five records.
fn next_object(list: &ObjectList, number: u64, run_length: u8) -> (TieredEntry, Vec<Bytes>) {
    let from = list.end();
    let mut object = ObjectBuilder::new(from);
    for base in [from, from.plus(5)] {
        let data = batch(base.0, 5, b"records");
        object.push(Block::of(&data, base.plus(5)), data);
    }
    let aborted =
        AbortedTransaction { producer_id: 7, first_offset: from.plus(5), last_offset: from.plus(20) };
    let (row, bytes) = object.finish(id(number), list, KafkaOffset(0), vec![aborted], 99);
    let (log_start, previous) = (KafkaOffset(0), list.last());
    (tiered_entry(TieredChange::Object { log_start, previous, run_length, row }), bytes)
}

/// Returns a list of `count` objects with ten offsets each, and their footers by next offset.
fn list_of(count: u64, run_length: u8) -> (ObjectList, BTreeMap<KafkaOffset, Bytes>) {
    let (mut list, mut footers) = (ObjectList::default(), BTreeMap::new());
    for number in 1..=count {
        let (entry, mut bytes) = next_object(&list, number, run_length);
        assert!(list.apply(&entry));
        footers.insert(list.end(), bytes.pop().unwrap());
    }
    (list, footers)
}

fn checkpoint(list: ObjectList) -> Checkpoint {
    let epochs = vec![EpochStart { epoch: LeaderEpoch(2), start_offset: KafkaOffset(4) }];
    Checkpoint { index: RaftIndex(77), log_start: KafkaOffset(4), list, epochs }
}

#[test]
fn every_object_is_reachable_through_few_footers() {
    let (list, footers) = list_of(100, 3);
    assert_eq!(list.rows().iter().map(|row| row.level).collect::<Vec<_>>(), [4, 2, 2, 0]);
    for offset in (0..1_000).step_by(7).map(KafkaOffset) {
        let (mut row, mut footers_read) = (Row::containing(list.rows(), offset).unwrap(), 0);
        while offset < row.key.from {
            let footer = Footer::decode(&footers[&row.next()], &row.key).unwrap();
            (row, footers_read) = (Row::containing(&footer.earlier, offset).unwrap(), footers_read + 1);
        }
        assert!(
            row.key.id == id(offset.0.unsigned_abs() / 10 + 1) && footers_read <= 4,
            "{offset}: {row:?}, {footers_read}"
        );
    }
}

#[test]
fn a_million_objects_need_at_most_123_rows() {
    let (mut list, mut rows_max) = (ObjectList::default(), 0);
    let TieredChange::Object { mut row, log_start, .. } = next_object(&list, 1, 32).0.change else {
        panic!()
    };
    for number in 1..=1_000_000 {
        row.key = ObjectKey { from: list.end(), next: list.end().plus(1), id: id(number) };
        row.from = list.end();
        assert!(list.apply(&tiered_entry(TieredChange::Object {
            log_start,
            previous: list.last(),
            run_length: 32,
            row
        })));
        rows_max = rows_max.max(list.rows().len());
    }
    assert!(rows_max <= 123, "{rows_max}");
}

#[test]
fn object_is_accepted_only_if_it_continues_the_list() {
    let (list, _) = list_of(2, 32);
    let (entry, _) = next_object(&list, 5, 32);
    let is_accepted_after = |prepare: &dyn Fn(&mut ObjectList)| {
        let mut list = list.clone();
        prepare(&mut list);
        list.apply(&entry)
    };
    assert!(is_accepted_after(&|list| list.trim(KafkaOffset(20))));
    assert!(
        !is_accepted_after(&|list| list.trim(KafkaOffset(21))),
        "the log start has passed its first offset"
    );
    assert!(!is_accepted_after(&|list| assert!(list.apply(&entry))), "it is in the list already");
    let clear = |list: &mut ObjectList| {
        assert!(list.apply(&tiered_entry(TieredChange::LocalStart(KafkaOffset(20)))));
        assert!(list.apply(&tiered_entry(TieredChange::Clear(id(6)))));
    };
    assert!(!is_accepted_after(&clear), "a sweep may have deleted it");
    let mut other = ObjectList::default();
    [3, 4].into_iter().for_each(|number| assert!(other.apply(&next_object(&other, number, 32).0)));
    assert!(!other.apply(&entry), "its footer names objects that are not in this list");
}

#[test]
fn the_local_start_stays_within_the_tiered_end() {
    let (mut list, _) = list_of(2, 32);
    for (offset, expected) in [(21, 0), (15, 15), (10, 15), (20, 20)] {
        list.apply(&tiered_entry(TieredChange::LocalStart(KafkaOffset(offset))));
        assert_eq!(list.local_start(), KafkaOffset(expected));
    }
    list.trim(KafkaOffset(33));
    assert_eq!((list.rows(), list.local_start().0, list.end().0), (&[][..], 33, 33));
}

#[test]
fn a_leader_with_older_topic_configs_cannot_clear_the_list() {
    let (mut list, _) = list_of(2, 32);
    list.apply(&tiered_entry(TieredChange::LocalStart(KafkaOffset(15))));
    let clear = |index| TieredEntry { metadata_index: RaftIndex(index), change: TieredChange::Clear(id(9)) };
    assert!(!list.apply(&clear(9)) && list.is_in_use() && list.rows().len() == 2);
    assert!(list.apply(&clear(11)) && !list.is_in_use());
    assert_eq!((list.rows(), list.end().0), (&[][..], 15));
}

#[test]
fn garbage_is_recognised_by_its_name() {
    let directory = Directory { topic_id: [0xab; 16], partition: 4 };
    let key = |next, number| ObjectKey { from: KafkaOffset(5), next: KafkaOffset(next), id: id(number) };
    let path = "abababababababababababababababab/4/00000000000000000005-00000000000000000010-3-8";
    assert_eq!(directory.object(&key(10, 8)), path);
    let garbage = Garbage { log_start: KafkaOffset(10), cleared: id(7) };
    let includes = |path: String| garbage.includes(path.rsplit('/').next().unwrap());
    let objects = [key(10, 8), key(11, 7), key(11, 8)].map(|key| includes(directory.object(&key)));
    let markers = [9, 10, 11].map(|offset| includes(directory.start_marker(KafkaOffset(offset))));
    assert_eq!((objects, markers), ([true, true, false], [true, false, false]));
    for name in
        ["", "notes.txt", "5-10-3-1", "start-1", &format!("{}.tmp", key(10, 1)), &format!("{}-1", key(10, 1))]
    {
        assert!(!garbage.includes(name), "{name}");
    }
}

#[test]
fn every_changed_or_missing_byte_of_an_object_is_detected() {
    let (list, _) = list_of(4, 3);
    let (_, bytes) = next_object(&list, 5, 3);
    let key = ObjectKey { from: KafkaOffset(40), next: KafkaOffset(50), id: id(5) };
    let footer = Footer::decode(&bytes[2], &key).unwrap();
    assert_eq!(footer.row.object_bytes(), bytes.concat().len() as u64);
    assert_eq!(footer.positions_of(1..2), 68..136);
    assert_eq!([0, 1].map(|block| footer.aborted_in(&footer.offsets_of(block)).len()), [0, 1]);
    assert!(Footer::decode(&bytes[2], &ObjectKey { id: id(6), ..key }).is_err());
    let is_valid = |part: usize, data: &[u8]| match footer.blocks.get(part) {
        Some(block) => block.verify(data).is_ok(),
        None => Footer::decode(data, &key).is_ok(),
    };
    for (part, data) in bytes.iter().enumerate() {
        assert!(is_valid(part, data));
        for position in 0..data.len() {
            let mut changed = data.to_vec();
            changed[position] ^= 0x10;
            assert!(!is_valid(part, &changed) && !is_valid(part, &data[..position]), "{part}, {position}");
        }
    }
}

#[test]
fn entries_and_checkpoints_survive_encoding() {
    let (list, _) = list_of(10, 3);
    let others = [TieredChange::LocalStart(KafkaOffset(8)), TieredChange::Clear(id(2))].map(tiered_entry);
    for entry in others.into_iter().chain([next_object(&list, 11, 3).0]) {
        let payload = entry.encode();
        assert_eq!(TieredEntry::decode(&payload), Ok(entry));
        assert!((0..payload.len()).all(|length| TieredEntry::decode(&payload[..length]).is_err()));
    }
    let data = checkpoint(list.clone()).encode_with_producer_state(b"\x01producers");
    assert_eq!(Checkpoint::split(&data), Ok((Some(checkpoint(list)), &b"\x01producers"[..])));
    assert_eq!(Checkpoint::split(b"\x01producers"), Ok((None, &b"\x01producers"[..])));
    assert_eq!(Checkpoint::split(b"\x03newer"), Err(FormatError::Level(3)));
}

#[test]
fn a_backup_survives_encoding_and_detects_every_changed_byte() {
    let backup = Backup { wall_ms: 99, parts: vec!["key".into(), Bytes::new()] };
    let data = backup.encode();
    assert_eq!(Backup::decode(&data), Ok(backup));
    for position in 0..data.len() {
        let mut changed = data.to_vec();
        changed[position] ^= 0x10;
        assert!(Backup::decode(&changed.into()).is_err() && Backup::decode(&data.slice(..position)).is_err());
    }
}

#[test]
fn the_newest_backups_are_kept_in_whichever_order_they_are_listed() {
    let names = [9, 11, 2, 10, 1].map(|number| layout::backup(id(number)));
    let mut selector = Selector::new(Selection::AllButLast(3));
    let deleted: Vec<_> = names.iter().filter_map(|name| selector.next(name)).collect();
    assert_eq!(deleted, [2, 1].map(|number| layout::backup(id(number))));
}

/// A difference is a new format, which needs a new level.
#[test]
fn the_formats_have_their_golden_bytes() {
    let (list, _) = list_of(4, 3);
    let (entry, object) = next_object(&list, 5, 3);
    let encoded = [
        ("footer", object[2].clone()),
        ("object-entry", entry.encode()),
        ("local-start-entry", tiered_entry(TieredChange::LocalStart(KafkaOffset(8))).encode()),
        ("clear-entry", tiered_entry(TieredChange::Clear(id(2))).encode()),
        ("checkpoint", checkpoint(list).encode_with_producer_state(&[])),
        ("backup", Backup { wall_ms: 99, parts: vec!["key".into()] }.encode()),
    ];
    let lines = encoded.map(|(name, bytes)| format!("{name} {bytes:x}\n")).concat();
    assert!(lines == include_str!("golden.txt"), "the encodings are now:\n{lines}");
}

proptest! {
    /// The footer's checksum is corrected, so that the decoder sees the changed fields.
    #[test]
    fn decoders_do_not_panic(changes in prop::collection::vec((any::<usize>(), any::<u8>()), 1..4)) {
        let (list, _) = list_of(4, 3);
        let (entry, bytes) = next_object(&list, 5, 3);
        let changed = |data: &[u8]| {
            let mut data = data.to_vec();
            let length = data.len();
            changes.iter().for_each(|(position, byte)| data[position % length] = *byte);
            data
        };
        let mut footer = changed(&bytes[2][..bytes[2].len() - 4]);
        footer.extend(crc32c::crc32c(&footer).to_le_bytes());
        let key = ObjectKey { from: KafkaOffset(40), next: KafkaOffset(50), id: id(5) };
        if let Ok(footer) = Footer::decode(&footer, &key) {
            prop_assert!(footer.offsets_of(footer.block_at(KafkaOffset(47))).contains(&KafkaOffset(47)));
        }
        if let (Ok((Some(mut stored), _)), Ok(entry)) = (
            Checkpoint::split(&changed(&checkpoint(list).encode_with_producer_state(&[]))),
            TieredEntry::decode(&changed(&entry.encode())),
        ) {
            stored.list.apply(&entry);
            prop_assert!(stored.list.local_start() <= stored.list.end());
        }
    }
}
