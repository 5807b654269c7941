//! Compares the offset, timestamp, key, value and headers of each record of a partition and its source. Pure.
//!
//! Both sides compact on their own, so a compacted partition may have a record on one side only. The last such record
//! of each key is *unmatched*. Both sides are then read again, up to their current ends:
//! - An unmatched value is a difference unless a later record has replaced it.
//! - An unmatched tombstone is a difference if the other side still serves an older value.
//!
//! Invariant: memory is bounded. If too many records are unmatched, the keys are compared in several passes.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use bytes::Bytes;
use chronik_wal::batch::BatchError;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::Records;
use serde::{Deserialize, Serialize};

/// Maximum number of unmatched records in one pass. They take about 32 MiB.
const UNMATCHED_RECORDS_MAX: usize = if cfg!(test) { 4 } else { 450_000 };

/// The result for one partition.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Comparison {
    pub(crate) topic: String,
    pub(crate) partition: i32,
    /// The compared offsets.
    pub(crate) offsets: Range<i64>,
    /// Number of records that both sides have alike.
    pub(crate) equal: u64,
    /// Number of records that compaction has removed on one side.
    pub(crate) compacted: u64,
    pub(crate) differences: u64,
    /// The first difference that was found.
    pub(crate) first_difference: Option<String>,
    /// Number of offsets of the source beyond the copied ones.
    pub(crate) not_copied: i64,
    /// Why the comparison is incomplete.
    pub(crate) error: Option<String>,
}

impl Comparison {
    fn record_difference(&mut self, offset: i64, what: &str) {
        self.differences += 1;
        self.first_difference.get_or_insert_with(|| format!("the record at offset {offset} {what}"));
    }
}

/// One side of a comparison.
pub(super) trait Log {
    /// Returns the offsets that the side serves now.
    fn bounds(&mut self) -> Result<Range<i64>, String>;

    /// Returns the batches from `offset` on, without markers and aborted records, and the higher offset that follows.
    fn read(&mut self, offset: i64) -> Result<(Vec<Bytes>, i64), String>;
}

/// The offsets to compare on each side.
pub(super) struct Scope {
    pub(super) source: Range<i64>,
    pub(super) mirror: Range<i64>,
    pub(super) is_compacted: bool,
}

/// A record, reduced to hashes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Digest {
    offset: i64,
    key: u64,
    content: u64,
    is_tombstone: bool,
}

/// The keys of one pass: those whose hash leaves this remainder.
struct Pass {
    hasher: RandomState,
    pass_index: u64,
    pass_count: u64,
}

/// The records of one side within a range. Decompresses one batch at a time.
struct Scan<'a> {
    log: &'a mut dyn Log,
    pass: &'a Pass,
    offsets: Range<i64>,
    next_read_offset: i64,
    batches: VecDeque<Bytes>,
    records: VecDeque<Digest>,
}

impl<'a> Scan<'a> {
    fn new(log: &'a mut dyn Log, pass: &'a Pass, offsets: Range<i64>) -> Self {
        Self {
            log,
            pass,
            next_read_offset: offsets.start,
            offsets,
            batches: VecDeque::new(),
            records: VecDeque::new(),
        }
    }

    fn peek(&mut self) -> Result<Option<Digest>, String> {
        while self.records.is_empty() {
            if let Some(batch) = self.batches.pop_front() {
                self.digest_batch(&batch).map_err(|error| error.to_string())?;
            } else if self.next_read_offset < self.offsets.end {
                let (batches, next) = self.log.read(self.next_read_offset)?;
                (self.batches, self.next_read_offset) = (batches.into(), next);
            } else {
                break;
            }
        }
        Ok(self.records.front().copied())
    }

    fn take_at(&mut self, offset: i64) -> Option<Digest> {
        self.records.front().filter(|record| record.offset == offset)?;
        self.records.pop_front()
    }

    fn digest_batch(&mut self, batch: &[u8]) -> Result<(), BatchError> {
        let Pass { hasher, pass_index: remainder, pass_count: count } = self.pass;
        for record in &Records::open(batch, &DecompressCaps::default())? {
            let record = record?;
            let (offset, key, is_tombstone) =
                (record.offset.0, hasher.hash_one(record.key), record.value.is_none());
            if self.offsets.contains(&offset) && key % count == *remainder {
                let content =
                    hasher.hash_one((record.timestamp, record.value, record.headers.collect::<Vec<_>>()));
                self.records.push_back(Digest { offset, key, content, is_tombstone });
            }
        }
        Ok(())
    }
}

const SOURCE: usize = 0;
const MIRROR: usize = 1;

struct UnmatchedRecord {
    offset: i64,
    is_tombstone: bool,
    /// The side that has the record.
    side: usize,
    /// The offset of the key's last record on each side, and whether it is a tombstone.
    last_records: [Option<(i64, bool)>; 2],
}

impl UnmatchedRecord {
    /// Returns what is wrong, if anything is.
    fn difference(&self) -> Option<&'static str> {
        let later = self.last_records.map(|last| last.filter(|(offset, _)| *offset > self.offset));
        let is_deleted_at_source = later[SOURCE].is_some_and(|(_, is_tombstone)| is_tombstone);
        let serves_older = |side: usize| {
            self.last_records[side]
                .is_some_and(|(offset, is_tombstone)| offset < self.offset && !is_tombstone)
        };
        match (self.is_tombstone, self.side) {
            (true, SOURCE) => serves_older(MIRROR).then_some("deletes a key that still exists here"),
            (true, _) => serves_older(SOURCE).then_some("deletes a key that still exists at the source"),
            (false, SOURCE) => (later[MIRROR].is_none() && (!is_deleted_at_source || serves_older(MIRROR)))
                .then_some("is the last of its key, but is missing here"),
            (false, _) => {
                (later == [None; 2]).then_some("is the last of its key, but is missing at the source")
            }
        }
    }
}

/// Adds the counts and the first difference to `result`.
pub(super) fn compare(
    source: &mut dyn Log,
    mirror: &mut dyn Log,
    scope: &Scope,
    result: &mut Comparison,
) -> Result<(), String> {
    let (mut pass, before) =
        (Pass { hasher: RandomState::new(), pass_index: 0, pass_count: 1 }, result.clone());
    while pass.pass_index < pass.pass_count {
        let scans =
            [Scan::new(source, &pass, scope.source.clone()), Scan::new(mirror, &pass, scope.mirror.clone())];
        let Some(mut unmatched_records) = merge(scans, scope, result)? else {
            (pass.pass_index, pass.pass_count, *result) = (0, pass.pass_count * 4, before.clone());
            continue;
        };
        if !unmatched_records.is_empty() {
            find_last(source, SOURCE, &pass, scope.source.end, &mut unmatched_records)?;
            find_last(mirror, MIRROR, &pass, scope.mirror.end, &mut unmatched_records)?;
        }
        let mut unmatched_records: Vec<UnmatchedRecord> = unmatched_records.into_values().collect();
        unmatched_records.sort_unstable_by_key(|unmatched| unmatched.offset);
        for unmatched in unmatched_records {
            match unmatched.difference() {
                Some(what) => result.record_difference(unmatched.offset, what),
                None => result.compacted += 1,
            }
        }
        pass.pass_index += 1;
    }
    Ok(())
}

/// Compares both sides in offset order. Returns the unmatched records by key, or `None` if there are too many.
fn merge(
    mut scans: [Scan<'_>; 2],
    scope: &Scope,
    result: &mut Comparison,
) -> Result<Option<HashMap<u64, UnmatchedRecord>>, String> {
    let mut unmatched_records = HashMap::new();
    while let Some(next) = [scans[SOURCE].peek()?, scans[MIRROR].peek()?]
        .into_iter()
        .flatten()
        .min_by_key(|record| record.offset)
    {
        let Digest { offset, key, is_tombstone, .. } = next;
        result.compacted += u64::from(unmatched_records.remove(&key).is_some());
        match scans.each_mut().map(|scan| scan.take_at(offset)) {
            [Some(source_record), Some(mirror_record)] if source_record == mirror_record => result.equal += 1,
            [Some(_), Some(_)] => result.record_difference(offset, "differs"),
            [Some(_), None] if offset >= scope.mirror.end => {
                result.record_difference(offset, "was written to the source, but was not copied")
            }
            [source_record, _] if scope.is_compacted && offset < scope.source.end => {
                let side = if source_record.is_some() { SOURCE } else { MIRROR };
                unmatched_records
                    .insert(key, UnmatchedRecord { offset, is_tombstone, side, last_records: [None; 2] });
            }
            [Some(_), None] if offset < scope.mirror.start => {
                result.record_difference(
                    offset,
                    "was deleted here, by retention or on request, but not at the source",
                );
            }
            [Some(_), None] => result.record_difference(offset, "is missing here"),
            [None, _] => result.record_difference(offset, "is missing at the source"),
        }
        if unmatched_records.len() > UNMATCHED_RECORDS_MAX {
            return Ok(None);
        }
    }
    Ok(Some(unmatched_records))
}

/// Records the last record of each unmatched key on one side, which has been compared up to `compared_to`.
fn find_last(
    log: &mut dyn Log,
    side: usize,
    pass: &Pass,
    compared_to: i64,
    unmatched_records: &mut HashMap<u64, UnmatchedRecord>,
) -> Result<(), String> {
    let bounds = log.bounds()?;
    // Only a record that this side lacks can hide an older value here.
    let needs_full_scan = unmatched_records
        .values()
        .any(|unmatched| unmatched.side != side && (unmatched.is_tombstone || side == MIRROR));
    let mut scan =
        Scan::new(log, pass, bounds.start.max(if needs_full_scan { 0 } else { compared_to })..bounds.end);
    while let Some(record) = scan.peek()? {
        scan.records.pop_front();
        if let Some(unmatched) = unmatched_records.get_mut(&record.key) {
            unmatched.last_records[side] = Some((record.offset, record.is_tombstone));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use chronik_wal::records::BatchBuilder;
    use chronik_wal::types::KafkaOffset;
    use proptest::prelude::*;

    use super::*;

    /// Keys and values by offset, and the log end.
    #[derive(Clone, Debug)]
    struct Model(BTreeMap<i64, (u8, Option<u8>)>, i64);

    impl Log for Model {
        fn bounds(&mut self) -> Result<Range<i64>, String> {
            Ok(0..self.1)
        }

        fn read(&mut self, offset: i64) -> Result<(Vec<Bytes>, i64), String> {
            let batches = self.0.range(offset..offset + 3).map(|(offset, (key, value))| {
                let mut builder = BatchBuilder::new().base_offset(KafkaOffset(*offset));
                builder.push(1, Some(&[*key]), value.as_ref().map(std::slice::from_ref));
                builder.build().unwrap().freeze()
            });
            Ok((batches.collect(), offset + 3))
        }
    }

    impl Model {
        fn of(records: &[(u8, Option<u8>)]) -> Self {
            Self((0..).zip(records.iter().copied()).collect(), records.len() as i64)
        }

        /// Compacts the records below `end`, and drops the tombstones below half of it.
        fn compacted(mut self, end: i64) -> Self {
            let last: BTreeMap<u8, i64> =
                self.0.range(..end).map(|(offset, (key, _))| (*key, *offset)).collect();
            self.0.retain(|offset, (key, value)| {
                *offset >= end || (last[key] == *offset && (value.is_some() || *offset >= end / 2))
            });
            self
        }

        /// Returns the offset and the value that a consumer ends up with for each key.
        fn latest_values(&self) -> BTreeMap<u8, (i64, u8)> {
            let last: BTreeMap<_, _> =
                self.0.iter().map(|(offset, (key, value))| (*key, (*offset, *value))).collect();
            last.into_iter().filter_map(|(key, (offset, value))| Some((key, (offset, value?)))).collect()
        }
    }

    fn differences(mut source: Model, mut mirror: Model, end: i64, is_compacted: bool) -> u64 {
        let mut result = Comparison::default();
        compare(
            &mut source,
            &mut mirror,
            &Scope { source: 0..end, mirror: 0..end, is_compacted },
            &mut result,
        )
        .unwrap();
        result.differences
    }

    fn records(keys: Range<u8>, count: Range<usize>) -> impl Strategy<Value = Vec<(u8, Option<u8>)>> {
        prop::collection::vec((keys, prop::option::weighted(0.7, 0..200u8)), count)
    }

    /// Removes a record, changes its value or its key, or turns it into a tombstone or back.
    fn inject_difference(model: &mut Model, index: prop::sample::Index, kind: u8) {
        let offset = index.index(model.1 as usize) as i64;
        let Some((key, value)) = model.0.remove(&offset) else { return };
        let changed = [None, Some((key, Some(255))), Some((99, value)), Some((key, value.xor(Some(1))))];
        model.0.extend(changed[usize::from(kind)].map(|record| (offset, record)));
    }

    proptest! {
        #[test]
        fn every_planted_difference_is_found(written in records(0..12, 1..40), index: prop::sample::Index, kind in 0..4u8, side in 0..2usize) {
            let (mut sides, end) = ([Model::of(&written), Model::of(&written)], written.len() as i64);
            prop_assert_eq!(differences(sides[0].clone(), sides[1].clone(), end, false), 0);
            inject_difference(&mut sides[side], index, kind);
            let [there, here] = sides;
            prop_assert_eq!(differences(there, here, end, false), 1);
        }

        #[test]
        fn compaction_and_later_writes_are_no_difference(
            written in records(0..12, 1..40), later in records(0..12, 0..10), ends in [0..50i64, 0..50i64],
        ) {
            let all = [&written[..], &later].concat();
            let [there, here] = ends.map(|end| Model::of(&all).compacted(end));
            // A tombstone that both sides have dropped cannot have been read just before.
            prop_assume!(ends[0].max(ends[1]) / 2 <= written.len() as i64);
            prop_assert_eq!(differences(there, here, written.len() as i64, true), 0);
        }

        #[test]
        fn a_key_with_another_value_is_found_while_other_keys_are_written(
            written in records(0..12, 1..40), later in records(20..30, 0..10), ends in [0..50i64, 0..50i64],
            index: prop::sample::Index, kind in 0..4u8, side in 0..2usize,
        ) {
            let mut sides = [Model::of(&written), Model::of(&written)];
            inject_difference(&mut sides[side], index, kind);
            let [there, here] = [0, 1].map(|side| {
                let mut model = sides[side].clone();
                model.0.extend((model.1..).zip(later.iter().copied()));
                model.1 += later.len() as i64;
                model.compacted(ends[side])
            });
            if there.latest_values() != here.latest_values() {
                prop_assert!(differences(there, here, written.len() as i64, true) > 0);
            }
        }
    }
}
