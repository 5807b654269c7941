//! Compares compacted partitions with a plain list of the written entries. After any sequence of rounds,
//! crashes and restarts, each remaining record is unchanged, the newest record of each key exists, and the
//! Raft log has no gap.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::batch::{BatchInfo, batches, empty, peek};
use crate::compress::DecompressCaps;
use crate::disk::sim::CrashPolicy;
use crate::records::Records;

const DAY_MS: i64 = 86_400_000;

/// Offset, timestamp, key and value of a record.
type WrittenRecord = (i64, i64, Vec<u8>, Option<Vec<u8>>);

fn records(log: &[u8]) -> Vec<WrittenRecord> {
    let batch_records = |(info, batch): (BatchInfo, &[u8])| {
        crate::batch::check_crc(batch).unwrap();
        assert!(info.last_offset_delta >= 0);
        let records = Records::open(batch, &DecompressCaps::default()).unwrap();
        let to_written_record = |record: Result<crate::records::Record<'_>, _>| {
            let record = record.unwrap();
            let value = record.value.map(<[u8]>::to_vec);
            (record.offset.0, record.timestamp, record.key.unwrap_or_default().to_vec(), value)
        };
        records.iter().map(to_written_record).collect::<Vec<_>>()
    };
    batches(log).flat_map(|batch| batch_records(batch.unwrap())).collect()
}

/// Returns a batch with one record per key. A value of `None` is a tombstone.
fn keyed_batch(generator: &mut EntryGenerator, keys: &[(u8, Option<u8>)]) -> LogEntry {
    generator.clock_ms += 10;
    let mut builder = BatchBuilder::new()
        .base_offset(KafkaOffset(generator.offset))
        .leader_epoch(Term(generator.term).leader_epoch());
    for (key, value) in keys {
        let value = value.map(|value| vec![value; 30]);
        builder.push(generator.clock_ms, Some(&[*key]), value.as_deref());
    }
    let data = builder.build().unwrap().freeze();
    let entry = LogEntry { data, ..generator.non_batch(EntryKind::Batch, &[]) };
    generator.offset += keys.len() as i64;
    entry
}

fn policy(rig: &Rig) -> CompactionPolicy {
    CompactionPolicy {
        segment_bytes: rig.policy.segment_bytes,
        delete_retention_ms: DAY_MS,
        tombstones_end: KafkaOffset(i64::MAX),
        producers: BTreeMap::new(),
        aborted: BTreeMap::new(),
        keys_bytes_max: 1 << 20,
        wall_ms: rig.wall_ms,
    }
}

impl Rig {
    fn compaction_limits(&self) -> CompactionLimits {
        CompactionLimits {
            below: NO_LIMIT,
            checkpoint: Some(self.log.synced().segment_base),
            min_lag_ms: 0,
            wall_ms: self.wall_ms,
        }
    }

    /// Runs a whole round. Returns whether there was anything to compact.
    fn try_compact(&mut self, policy: CompactionPolicy) -> Result<bool, FilesError> {
        let Some(mut round) = self.log.compact(&self.compaction_limits(), policy) else { return Ok(false) };
        loop {
            let FileDone::Compacted(next_round, step) = round.job().run(&*self.disk) else {
                panic!("a round")
            };
            round = *next_round;
            match step? {
                CompactionStep::Read(_) => {}
                CompactionStep::Replace(new, _) => {
                    let job = self.log.replace(new, 0, 0).expect("nothing was dropped meanwhile");
                    self.run(job)?;
                    let job = self.log.finalize_replacement();
                    self.run(job)?;
                }
                CompactionStep::Done => return Ok(true),
            }
        }
    }

    fn compact(&mut self) -> bool {
        self.sync();
        self.try_compact(policy(self)).unwrap()
    }
}

/// The written entries, for comparison with the files.
struct Model {
    entries: Vec<LogEntry>,
}

impl Model {
    fn records(&self) -> Vec<WrittenRecord> {
        records(&batch_bytes(&self.entries))
    }

    /// Compares the contents of the files, up to their end, with the model.
    fn check(&self, rig: &Rig) {
        let end = rig.log.written();
        let (first, last) = (rig.log.start().index.0 as usize, end.index.0 as usize);
        let start_offset = rig.log.start().base_offset.0;
        let all: Vec<WrittenRecord> = self
            .records()
            .into_iter()
            .filter(|record| (start_offset..end.next_offset.0).contains(&record.0))
            .collect();
        let remaining = records(&rig.read_all(start_offset));
        let mut newest = BTreeMap::new();
        for record in &all {
            newest.insert(record.2.clone(), record.clone());
        }
        let by_offset: BTreeMap<i64, &WrittenRecord> = all.iter().map(|record| (record.0, record)).collect();
        for record in &remaining {
            assert_eq!(by_offset.get(&record.0), Some(&record), "a retained record is unchanged");
            newest.remove(&record.2).filter(|newest| newest.0 != record.0).into_iter().for_each(|missing| {
                newest.insert(missing.2.clone(), missing);
            });
        }
        let lost: Vec<_> = newest.values().filter(|record| record.3.is_some()).collect();
        assert!(lost.is_empty(), "the newest values of some keys are gone: {lost:?}");
        // A read from any offset, even a removed one, returns all remaining records.
        for from in (start_offset..end.next_offset.0).step_by(3) {
            let rest: Vec<WrittenRecord> =
                remaining.iter().filter(|record| record.0 >= from).cloned().collect();
            let mut read = records(&rig.read_all(from));
            read.retain(|record| record.0 >= from);
            assert_eq!(read, rest, "from offset {from}");
        }
        for timestamp in all.iter().map(|record| record.1).step_by(5) {
            let found =
                remaining.iter().find(|record| record.1 >= timestamp).map(|record| (record.0, record.1));
            assert_eq!(rig.offset_for_timestamp(timestamp, start_offset), found, "for timestamp {timestamp}");
        }
        self.check_raft_log(&rig.read_entries_from(first as u64 + 1), first, last);
    }

    fn check_raft_log(&self, found: &[LogEntry], first: usize, last: usize) {
        let expected = &self.entries[first..last];
        assert_eq!(found.len(), expected.len(), "the Raft log has all its entries");
        let mut next_offset = expected.first().map_or(KafkaOffset(0), |entry| entry.base_offset);
        for (found, expected) in found.iter().zip(expected) {
            assert_eq!((found.index, found.term), (expected.index, expected.term));
            match expected.kind {
                EntryKind::Batch | EntryKind::Empty => {
                    assert!(matches!(found.kind, EntryKind::Batch | EntryKind::Empty));
                }
                _ => assert_eq!((found.kind, &found.data), (expected.kind, &expected.data)),
            }
            if found.kind == EntryKind::Batch {
                assert_eq!(found.base_offset, next_offset, "offsets have no gap");
                next_offset = found.next_offset();
            }
        }
    }
}

/// Returns the entry that a follower appends when its leader sends it `entry` from a compacted log.
fn as_appended_by_follower(entry: &LogEntry, end: KafkaOffset) -> LogEntry {
    if entry.kind != EntryKind::Batch {
        return LogEntry { base_offset: end, ..entry.clone() };
    }
    if entry.base_offset >= end {
        return entry.clone();
    }
    assert!(
        peek(&entry.data).unwrap().is_without_records(),
        "only an empty batch overlaps the follower's log"
    );
    LogEntry { base_offset: end, data: empty::trim_below(&entry.data, end), ..entry.clone() }
}

#[derive(Clone, Debug)]
enum Action {
    Batch(Vec<(u8, Option<u8>)>),
    Election,
    NonBatch,
    Compact,
    CompactWithFewKeys,
    Wait,
    Reopen,
    Drop,
}

fn action() -> impl Strategy<Value = Action> {
    let record = (0..8_u8, prop::option::weighted(0.8, any::<u8>()));
    prop_oneof![
        12 => prop::collection::vec(record, 1..4).prop_map(Action::Batch),
        1 => Just(Action::Election),
        1 => Just(Action::NonBatch),
        2 => Just(Action::Compact),
        1 => Just(Action::CompactWithFewKeys),
        1 => Just(Action::Wait),
        1 => Just(Action::Reopen),
        1 => Just(Action::Drop),
    ]
}

fn compacted_rig(segment_bytes: u64) -> Rig {
    let mut rig = Rig::with_segment_bytes(segment_bytes);
    rig.policy.is_compacted = true;
    rig
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn any_history_keeps_the_newest_record_of_each_key(
        actions in prop::collection::vec(action(), 1..120),
        segment_bytes in 200..1500_u64,
        cut in any::<prop::sample::Index>(),
    ) {
        let mut rig = compacted_rig(segment_bytes);
        let mut generator = EntryGenerator::new();
        let mut model = Model { entries: Vec::new() };
        let mut start = LogStart::default();
        for action in actions {
            let written = rig.log.written().index.0 as usize;
            match action {
                Action::Batch(keys) => model.entries.push(keyed_batch(&mut generator, &keys)),
                Action::Election => model.entries.push(generator.election()),
                Action::NonBatch => model.entries.push(generator.non_batch(EntryKind::ConfChange, b"peers")),
                Action::Compact => {
                    rig.append(&model.entries[written..]);
                    rig.compact();
                    model.check(&rig);
                }
                Action::CompactWithFewKeys => {
                    rig.append(&model.entries[written..]);
                    rig.sync();
                    let policy = CompactionPolicy { keys_bytes_max: 0, ..policy(&rig) };
                    rig.try_compact(policy).unwrap();
                    model.check(&rig);
                }
                Action::Wait => rig.wall_ms += DAY_MS,
                Action::Reopen => {
                    let (point, compacted_to) = (rig.sync(), rig.log.compacted_to());
                    if point.index > start.index {
                        rig.reopen(point, start);
                        assert_eq!(rig.log.compacted_to(), compacted_to);
                        model.check(&rig);
                    }
                }
                Action::Drop => {
                    let below = KafkaOffset(rig.log.written().next_offset.0 / 2);
                    if let Some(point) = rig.log.log_start_after_drop(below) {
                        start = point;
                        let job = rig.drop_below(below, 0, 0).unwrap();
                        rig.run(job).unwrap();
                    }
                }
            }
        }
        rig.append(&model.entries[rig.log.written().index.0 as usize..]);
        model.check(&rig);

        // A follower that has a prefix of the uncompacted log receives the rest from the compacted one.
        if rig.log.start().index == RaftIndex(0) {
            let has = cut.index(model.entries.len() + 1);
            let mut follower = compacted_rig(segment_bytes);
            follower.append(&model.entries[..has]);
            for entry in rig.read_entries_from(has as u64 + 1) {
                let entry = as_appended_by_follower(&entry, follower.log.written().next_offset);
                follower.append(&[entry]);
            }
            model.check(&follower);
            prop_assert_eq!(follower.log.written().next_offset, rig.log.written().next_offset);
            let point = follower.sync();
            follower.reopen(point, LogStart::default());
            follower.compact();
            model.check(&follower);
        }
    }
}

#[test]
fn tombstone_outlives_the_deleted_value_and_is_removed_on_expiry() {
    let mut rig = compacted_rig(400);
    let mut generator = EntryGenerator::new();
    let mut model = Model { entries: vec![keyed_batch(&mut generator, &[(1, Some(1)), (2, Some(2))])] };
    let mut append_more = |rig: &mut Rig, model: &mut Model, first: &[(u8, Option<u8>)]| {
        model.entries.push(keyed_batch(&mut generator, first));
        (0..9).for_each(|number| model.entries.push(keyed_batch(&mut generator, &[(9, Some(number))])));
        rig.append(&model.entries[rig.log.written().index.0 as usize..]);
    };
    let has_offset =
        |rig: &Rig, offset: i64| records(&rig.read_all(0)).iter().any(|record| record.0 == offset);
    append_more(&mut rig, &mut model, &[(1, None)]);
    assert!(rig.compact());
    assert!(
        !has_offset(&rig, 0) && has_offset(&rig, 1) && has_offset(&rig, 2),
        "the value is gone, its tombstone is there"
    );
    rig.wall_ms += DAY_MS - 1;
    append_more(&mut rig, &mut model, &[(3, Some(3))]);
    assert!(rig.compact());
    assert!(has_offset(&rig, 2), "the tombstone has not expired, so it is kept");
    rig.wall_ms += 1;
    append_more(&mut rig, &mut model, &[(4, Some(4))]);
    rig.sync();
    let keeps_tombstones = CompactionPolicy { tombstones_end: KafkaOffset(2), ..policy(&rig) };
    assert!(rig.try_compact(keeps_tombstones).unwrap());
    assert!(has_offset(&rig, 2), "the tombstone is kept, because a replica may still have the value");
    append_more(&mut rig, &mut model, &[(5, Some(5))]);
    assert!(rig.compact());
    assert!(!has_offset(&rig, 2) && has_offset(&rig, 1));
    model.check(&rig);
}

#[test]
fn offsets_that_a_repair_has_discarded_do_not_count_as_compacted() {
    let sim = Arc::new(SimDisk::new(1));
    let mut rig = Rig::with_store(sim.clone(), store());
    (rig.policy.segment_bytes, rig.policy.is_compacted) = (400, true);
    let mut generator = EntryGenerator::new();
    rig.append(&Vec::from_iter((0..30).map(|key| keyed_batch(&mut generator, &[(key.min(20), Some(key))]))));
    assert!(rig.compact());
    let (point, compacted_to) = (rig.sync(), rig.log.compacted_to());
    let logs = sim.files().into_iter().filter(|path| path.extension().is_some_and(|one| one == "log"));
    let mut truncated_count = 0;
    for path in logs {
        let disk = sim.crash(CrashPolicy::All);
        let Some(position) = disk.contents(&path).unwrap().len().checked_sub(5) else { continue };
        disk.flip_bit(&path, position as u64, 1);
        let to = SalvageTo::Checkpoint(point);
        let salvaged = PartitionLog::salvage(&disk, &store(), &identity(), to, LogStart::default()).unwrap();
        PartitionLog::sync_salvaged(&disk, &store(), &identity(), &salvaged).unwrap();
        let mut repaired = Rig::with_store(Arc::new(disk), store());
        let log = repaired.try_reopen(salvaged.end, salvaged.start).unwrap().log;
        assert!(log.compacted_to() <= log.written().next_offset, "{}", path.display());
        truncated_count += usize::from(log.written().next_offset < compacted_to);
    }
    assert!(truncated_count > 0);
}

#[test]
fn segments_that_startup_verifies_are_not_compacted() {
    let mut rig = compacted_rig(300);
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..40).map(|number| keyed_batch(&mut generator, &[(1, Some(number))])).collect();
    rig.append(&entries[..20]);
    let point = rig.sync();
    rig.append(&entries[20..]);
    let limits = CompactionLimits { checkpoint: Some(point.segment_base), ..rig.compaction_limits() };
    let synced = rig.log.compactable(&limits);
    rig.sync();
    assert_eq!(
        rig.log.compactable(&limits),
        synced,
        "eligibility depends on the checkpoint, not on what is synced"
    );
    assert!(rig.log.compactable(&rig.compaction_limits()).dirty_bytes > synced.dirty_bytes);
    let min_lag_limits = CompactionLimits { min_lag_ms: 5_000, wall_ms: 5_000, ..rig.compaction_limits() };
    assert_eq!(rig.log.compactable(&min_lag_limits), Compactable::default());
    let low_offset_limits = CompactionLimits { below: KafkaOffset(1), ..rig.compaction_limits() };
    assert_eq!(rig.log.compactable(&low_offset_limits), Compactable::default());
}

#[test]
fn the_last_batch_of_a_producer_keeps_its_header() {
    let mut rig = compacted_rig(300);
    let mut generator = EntryGenerator::new();
    let mut entries = Vec::new();
    for number in 0..30_i32 {
        let entry = keyed_batch(&mut generator, &[(1, Some(1))]);
        let mut builder = BatchBuilder::new()
            .base_offset(entry.base_offset)
            .leader_epoch(entry.term.leader_epoch())
            .producer(i64::from(number % 2), 0, number / 2);
        builder.push(number.into(), Some(b"key"), Some(b"value"));
        entries.push(LogEntry { data: builder.build().unwrap().freeze(), ..entry });
    }
    rig.append(&entries);
    rig.sync();
    let producers = BTreeMap::from([(0, KafkaOffset(4)), (1, KafkaOffset(29))]);
    rig.try_compact(CompactionPolicy { producers, ..policy(&rig) }).unwrap();
    let remaining = rig.read_all(0);
    let headers: Vec<BatchInfo> = batches(&remaining).map(|batch| batch.unwrap().0).collect();
    let first_producer_header = headers.iter().find(|info| info.producer_id == 0).unwrap();
    assert!(first_producer_header.is_without_records());
    assert_eq!(
        (first_producer_header.base_offset, first_producer_header.last_sequence()),
        (KafkaOffset(4), 2)
    );
    let model = Model { entries };
    model.check_raft_log(&rig.read_entries_from(1), 0, 30);
}

#[test]
fn compacted_segment_is_discarded_if_retention_drops_its_sources() {
    let mut rig = compacted_rig(300);
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> =
        (0..40).map(|number| keyed_batch(&mut generator, &[(number % 7, Some(number))])).collect();
    rig.append(&entries);
    rig.sync();
    let mut round = rig.log.compact(&rig.compaction_limits(), policy(&rig)).unwrap();
    let new = loop {
        let FileDone::Compacted(next_round, step) = round.job().run(&*rig.disk) else { panic!("a round") };
        round = *next_round;
        if let CompactionStep::Replace(new, _) = step.unwrap() {
            break new;
        }
    };
    let job = rig.drop_below(KafkaOffset(30), 0, 0).unwrap();
    rig.run(job).unwrap();
    let Err(discard) = rig.log.replace(new, 0, 0) else {
        panic!("the replacement must fail, because its source segments were dropped")
    };
    rig.run(*discard).unwrap();
    let names = rig.disk.list_dir(&rig.dir()).unwrap();
    assert!(names.iter().all(|entry| !entry.name.ends_with(".cleaned")));
    Model { entries }.check(&rig);
}

#[test]
fn a_round_survives_a_crash_at_every_step() {
    let model = fixture_model();
    let set_up = |disk: &Arc<SimDisk>| {
        let mut rig = Rig::with_store(disk.clone(), store());
        crate::disk::sync_parent(&**disk, &rig.store.data_dir).unwrap();
        rig.policy = RollPolicy { segment_bytes: 400, is_compacted: true, ..POLICY };
        rig.append(&model.entries);
        let point = rig.sync();
        (rig, point)
    };
    let merging_policy = |rig: &Rig| CompactionPolicy { segment_bytes: 1500, ..policy(rig) };
    let disk = Arc::new(SimDisk::new(0));
    let (mut rig, _) = set_up(&disk);
    let (before, count) = (disk.steps(), rig.log.segment_count());
    rig.try_compact(merging_policy(&rig)).unwrap();
    let steps = disk.steps() - before;
    assert!(steps > 20 && rig.log.segment_count() * 2 < count, "segments were joined");
    for step in 1..=steps {
        let disk = Arc::new(SimDisk::new(step));
        let (mut rig, point) = set_up(&disk);
        disk.crash_after(step);
        let _ = rig.try_compact(merging_policy(&rig));
        for crash_policy in [CrashPolicy::SyncedOnly, CrashPolicy::All, CrashPolicy::Random] {
            let mut rig = Rig::with_store(Arc::new(disk.crash(crash_policy)), store());
            rig.policy = RollPolicy { segment_bytes: 400, is_compacted: true, ..POLICY };
            for _ in 0..2 {
                let opened = rig.try_reopen(Some(point), LogStart::default());
                rig.log = opened.unwrap_or_else(|error| panic!("step {step}, {crash_policy:?}: {error}")).log;
                model.check(&rig);
            }
            rig.compact();
            model.check(&rig);
        }
    }
}

/// Returns the entries from which the files in `compacted-format-2.txt` were created.
fn fixture_model() -> Model {
    let mut generator = EntryGenerator::new();
    let mut entries = Vec::new();
    for number in 0..40 {
        entries.push(keyed_batch(&mut generator, &[(number % 5, Some(number)), (number % 3, None)]));
        if number % 13 == 12 {
            entries.push(generator.election());
        }
    }
    Model { entries }
}

/// Every later release must fully open the files written by the first release with compaction.
#[test]
fn the_first_format_of_compacted_partitions_is_read() {
    let disk = Arc::new(SimDisk::new(0));
    let mut rig = Rig::with_store(disk.clone(), store());
    rig.policy = RollPolicy { segment_bytes: 400, is_compacted: true, ..POLICY };
    disk.create_dir_all(&rig.dir()).unwrap();
    let files = include_str!("compacted-format-2.txt").lines().filter(|line| !line.starts_with('#'));
    for (name, digits) in files.map(|line| line.split_once(' ').unwrap()) {
        let digit = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
        disk.put_file(&rig.dir().join(name), (0..digits.len()).step_by(2).map(digit).collect());
    }
    let point = FlushPoint {
        index: RaftIndex(43),
        term: Term(4),
        next_offset: KafkaOffset(80),
        segment_base: KafkaOffset(78),
        position: 107,
    };
    rig.reopen(point, LogStart::default());
    let model = fixture_model();
    model.check(&rig);
    assert_eq!((rig.log.segment_count(), rig.log.compacted_to()), (5, KafkaOffset(78)));
    rig.compact();
    model.check(&rig);
}

/// An empty batch that represents many removed batches needs no per-batch entry on either replica, in memory
/// or on disk.
#[test]
fn long_runs_of_removed_batches_cost_little() {
    let mut rig = compacted_rig(200_000);
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> =
        (0..30_000_u32).map(|number| keyed_batch(&mut generator, &[(0, Some(number as u8))])).collect();
    rig.append(&entries);
    assert!(rig.compact());
    let compacted_count = rig.log.compacted_to().0 as usize;
    let remaining = rig.read_entries_from(1);
    assert_eq!(remaining.len(), entries.len());
    let mut end = KafkaOffset(0);
    let sent: Vec<LogEntry> = remaining
        .iter()
        .map(|entry| {
            let entry = as_appended_by_follower(entry, end);
            end = entry.next_offset();
            entry
        })
        .collect();
    let mut follower = compacted_rig(200_000);
    for part in sent.chunks(4_096) {
        let written = follower.log.written().index.0 as usize;
        let last = part.last().unwrap().index.0 as usize;
        follower.run_one_append_job(&sent[written..last]);
    }
    follower.append(&sent[follower.log.written().index.0 as usize..]);
    for rig in [&rig, &follower] {
        assert!(rig.log.non_batch_entries(RaftIndex(0)).count() < 10);
        let size = rig.log.bytes();
        assert!(
            size < ((entries.len() - compacted_count + 30) * 110) as u64,
            "the partition has {size} bytes after {compacted_count} entries were compacted"
        );
    }
    Model { entries }.check_raft_log(&follower.read_entries_from(1), 0, 30_000);
}

/// With a key map smaller than one batch's keys, each round still makes progress and none starts over.
#[test]
fn small_key_map_finishes_in_several_rounds() {
    let mut rig = compacted_rig(100_000);
    rig.wall_ms = 1_000_000;
    let mut generator = EntryGenerator::new();
    let keys: Vec<(u8, Option<u8>)> = (0..200).map(|key| (key, Some(1))).collect();
    let entries: Vec<_> = (0..60).map(|_| keyed_batch(&mut generator, &keys)).collect();
    rig.append(&entries);
    rig.sync();
    let (mut rounds, mut before) = (0, KafkaOffset(-1));
    while rig.try_compact(CompactionPolicy { keys_bytes_max: 0, ..policy(&rig) }).unwrap() {
        assert!(rig.log.compacted_to() > before, "each round makes progress");
        before = rig.log.compacted_to();
        rounds += 1;
    }
    assert!(rounds > 10);
    Model { entries }.check(&rig);
}

/// A batch that would need too much memory to decompress is kept unchanged, and so are the tombstones after
/// it.
#[test]
fn batch_too_large_to_decompress_is_kept() {
    let mut rig = compacted_rig(1_000);
    let mut generator = EntryGenerator::new();
    let mut entries = vec![generator.batch(1, 1)];
    let mut large = BatchBuilder::new()
        .base_offset(KafkaOffset(1))
        .leader_epoch(Term(1).leader_epoch())
        .compression(crate::compress::Compression::Zstd, Default::default());
    large.push(1, Some(&[3]), Some(&vec![7; 150 << 20]));
    entries.push(LogEntry {
        data: large.build().unwrap().freeze(),
        ..generator.non_batch(EntryKind::Batch, &[])
    });
    generator.offset += 1;
    entries.push(keyed_batch(&mut generator, &[(3, None)]));
    entries.extend((0..30).map(|number| keyed_batch(&mut generator, &[(5, Some(number))])));
    rig.append(&entries);
    for _ in 0..3 {
        rig.wall_ms += 2 * DAY_MS;
        let more = keyed_batch(&mut generator, &[(5, Some(0)), (6, Some(0)), (7, Some(0))]);
        rig.append(&[more]);
        rig.append(
            &(0..9).map(|number| keyed_batch(&mut generator, &[(5, Some(number))])).collect::<Vec<_>>(),
        );
        assert!(rig.compact());
    }
    let remaining = rig.read_all(0);
    let offsets = batches(&remaining).map(|batch| batch.unwrap().0).filter(|info| !info.is_without_records());
    let offsets: Vec<i64> = offsets.map(|info| info.base_offset.0).take(2).collect();
    assert_eq!(offsets, [1, 2], "the value and its tombstone are both kept");
}

/// Returns the next entry for a transactional batch or a transaction marker of producer 1.
fn entry_from_batch(generator: &mut EntryGenerator, data: bytes::BytesMut) -> LogEntry {
    let mut data = data;
    crate::batch::assign(&mut data, KafkaOffset(generator.offset), Term(generator.term).leader_epoch());
    let entry = LogEntry { data: data.freeze(), ..generator.non_batch(EntryKind::Batch, &[]) };
    generator.offset += 1;
    entry
}

fn transactional_entry(generator: &mut EntryGenerator, key: u8, value: u8) -> LogEntry {
    let sequence = generator.offset as i32;
    let mut builder = BatchBuilder::new().producer(1, 0, sequence).transactional();
    builder.push(1_000, Some(&[key]), Some(&[value; 30]));
    entry_from_batch(generator, builder.build().unwrap())
}

/// An aborted value does not supersede a committed one, and the remaining records need no markers.
#[test]
fn compaction_removes_aborted_records_and_markers() {
    let mut rig = Rig::new(SimDisk::new(1));
    rig.policy = RollPolicy { segment_bytes: 400, is_compacted: true, ..POLICY };
    let mut generator = EntryGenerator::new();
    let marker = |commits| crate::records::Marker { commits, coordinator_epoch: 1 };
    let committed = transactional_entry(&mut generator, 1, 10);
    let commit = entry_from_batch(&mut generator, marker(true).batch(1, 0, 1_000));
    let aborted = transactional_entry(&mut generator, 1, 20);
    let abort = entry_from_batch(&mut generator, marker(false).batch(1, 0, 1_000));
    let mut entries = vec![committed, commit, aborted, abort];
    let end = generator.offset;
    entries.extend((0..60).map(|number| keyed_batch(&mut generator, &[(100 + number, Some(1))])));
    rig.append(&entries);
    rig.sync();
    assert!(rig.log.segment_count() > 1);
    let aborted = BTreeMap::from([((1, KafkaOffset(3)), KafkaOffset(2))]);
    let marker_keeping_policy = CompactionPolicy { tombstones_end: KafkaOffset(0), aborted, ..policy(&rig) };
    assert!(rig.try_compact(marker_keeping_policy).unwrap());
    let count_markers = |rig: &Rig| {
        let read = rig.read_all(0);
        let remaining = batches(&read).map(|batch| batch.unwrap().0);
        let remaining: Vec<BatchInfo> = remaining.filter(|info| info.next_offset().0 <= end).collect();
        let is_open = remaining.iter().any(|info| info.is_transactional() && !info.is_control());
        assert!(!is_open, "the remaining batches are not transactional");
        remaining.iter().filter(|info| info.is_control()).count()
    };
    let values_of_key = |rig: &Rig| -> Vec<(i64, Option<Vec<u8>>)> {
        let all = records(&rig.read_all(0)).into_iter().filter(|record| record.2 == [1]);
        all.map(|record| (record.0, record.3)).collect()
    };
    assert_eq!(count_markers(&rig), 2, "the markers are kept, because other replicas may not have them yet");
    assert_eq!(values_of_key(&rig), [(0, Some(vec![10; 30]))]);
    rig.append(
        &(0..60).map(|number| keyed_batch(&mut generator, &[(100 + number, Some(2))])).collect::<Vec<_>>(),
    );
    assert!(rig.compact());
    assert_eq!(count_markers(&rig), 0);
    assert_eq!(values_of_key(&rig), [(0, Some(vec![10; 30]))]);
}

#[test]
fn a_log_that_is_not_compacted_remembers_the_compacted_batches_that_it_has_copied() {
    for batches_before in [0, 2] {
        let (mut rig, mut generator) = (Rig::with_segment_bytes(1 << 20), EntryGenerator::new());
        (0..batches_before).for_each(|key| rig.append(&[keyed_batch(&mut generator, &[(key, Some(1))])]));
        assert!(!rig.log.may_have_gaps());
        let whole = keyed_batch(&mut generator, &[(7, Some(1)), (8, Some(1))]);
        let data = empty::replacement_for(whole.base_offset, whole.next_offset(), whole.term.leader_epoch());
        rig.append(&[LogEntry { data, ..whole }]);
        let checkpoint = rig.sync();
        rig.reopen(checkpoint, LogStart::default());
        assert!(rig.log.may_have_gaps());
    }
}
