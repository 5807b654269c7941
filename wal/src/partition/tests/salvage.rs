//! Tests of the data that `log repair` keeps from corrupt files. It must be a contiguous run of the original
//! entries, and must open like any other partition log.

use super::*;
use crate::disk::sim::CrashPolicy;
use crate::partition::names::METADATA_FILE;

/// Creates a synced partition of at least four segments. Also returns its entries and checkpoint.
fn populated_partition() -> (Arc<SimDisk>, PathBuf, Vec<LogEntry>, FlushPoint) {
    let disk = Arc::new(SimDisk::new(1));
    let mut rig = Rig::with_store(disk.clone(), store());
    rig.policy.segment_bytes = 3000;
    let entries = EntryGenerator::new().mixed_entries(120);
    rig.append(&entries);
    let point = rig.sync();
    assert!(rig.log.segment_count() >= 4);
    let dir = rig.dir();
    (disk, dir, entries, point)
}

fn salvage(disk: &SimDisk, to: SalvageTo) -> Salvaged {
    PartitionLog::salvage(disk, &store(), &identity(), to, LogStart::default()).unwrap()
}

/// Opens the salvaged files and returns all their entries.
fn open_and_read_entries(disk: SimDisk, salvaged: &Salvaged) -> Vec<LogEntry> {
    PartitionLog::sync_salvaged(&disk, &store(), &identity(), salvaged).unwrap();
    let mut rig = Rig::with_store(Arc::new(disk), store());
    let log = rig.try_reopen(salvaged.end, salvaged.start).unwrap().log;
    rig.log = log;
    rig.read_entries_from(rig.log.start().index.0 + 1)
}

fn paths_with_extension(disk: &SimDisk, dir: &Path, extension: &str) -> Vec<PathBuf> {
    let names = disk.list_dir(dir).unwrap().into_iter().map(|entry| dir.join(entry.name));
    names.filter(|path| path.extension().is_some_and(|actual| actual == extension)).collect()
}

#[test]
fn valid_files_are_kept_whole() {
    let (disk, _, entries, point) = populated_partition();
    for to in [SalvageTo::Checkpoint(point), SalvageTo::End] {
        let salvaged = salvage(&disk, to);
        assert_eq!((salvaged.end, &salvaged.damage), (Some(point), &None));
        assert_eq!(open_and_read_entries(disk.crash(CrashPolicy::All), &salvaged), entries);
        let mut bytes = Vec::new();
        PartitionLog::for_each_salvaged(&*disk, &store(), &identity(), &salvaged, &mut |_, batch| {
            bytes.extend_from_slice(batch);
        })
        .unwrap();
        assert_eq!(bytes, batch_bytes(&entries));
    }
}

#[test]
fn an_older_copy_that_lacks_only_elections_keeps_every_batch() {
    let (disk, _, entries, point) = populated_partition();
    let later = FlushPoint { index: point.index.next().next(), ..point };
    let salvaged = salvage(&disk, SalvageTo::Checkpoint(later));
    assert!(salvaged.damage.is_some());
    assert_eq!(open_and_read_entries(disk.crash(CrashPolicy::All), &salvaged), entries);
}

#[test]
fn any_flipped_bit_leaves_a_run_of_the_original_entries() {
    let (disk, dir, entries, point) = populated_partition();
    let mut truncated_count = 0;
    for path in ["log", "raft"].iter().flat_map(|extension| paths_with_extension(&disk, &dir, extension)) {
        let len = disk.contents(&path).unwrap().len() as u64;
        for position in (0..len).step_by(61) {
            let corrupt = disk.crash(CrashPolicy::All);
            corrupt.flip_bit(&path, position, 2);
            let salvaged = salvage(&corrupt, SalvageTo::Checkpoint(point));
            let location = format!("{} at {position}: {salvaged:?}", path.display());
            if salvaged.end == Some(point) && salvaged.start == LogStart::default() {
                assert!(salvaged.damage.is_none(), "{location}");
                continue;
            }
            assert!(salvaged.damage.is_some(), "{location}");
            let salvaged_entries = open_and_read_entries(corrupt, &salvaged);
            let from = salvaged.start.index.0 as usize;
            assert_eq!(salvaged_entries, entries[from..from + salvaged_entries.len()], "{location}");
            truncated_count += 1;
        }
    }
    assert!(truncated_count > 100, "{truncated_count}");
}

#[test]
fn corrupt_batch_loses_only_the_data_from_there_on() {
    let (disk, dir, entries, point) = populated_partition();
    let second = &paths_with_extension(&disk, &dir, "log")[1];
    let base: i64 = second.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let batches: Vec<&LogEntry> = entries
        .iter()
        .filter(|entry| entry.kind == EntryKind::Batch && entry.base_offset.0 >= base)
        .take(3)
        .collect();
    let position: usize = batches[..2].iter().map(|entry| entry.data.len()).sum();
    disk.flip_bit(second, position as u64 + 65, 1);
    let salvaged = salvage(&disk, SalvageTo::Checkpoint(point));
    assert_eq!(salvaged.end.unwrap().next_offset, batches[2].base_offset);
    let salvaged_entries = open_and_read_entries(disk.crash(CrashPolicy::All), &salvaged);
    assert_eq!(salvaged_entries, entries[..batches[2].index.0 as usize - 1]);
}

#[test]
fn without_its_oldest_segment_the_log_begins_at_the_next() {
    let (disk, dir, entries, point) = populated_partition();
    let logs = paths_with_extension(&disk, &dir, "log");
    disk.remove_file(&logs[0]).unwrap();
    disk.remove_file(&paths_with_extension(&disk, &dir, "raft")[0]).unwrap();
    let salvaged = salvage(&disk, SalvageTo::Checkpoint(point));
    let base: i64 = logs[1].file_stem().unwrap().to_str().unwrap().parse().unwrap();
    assert_eq!(salvaged.start.base_offset, KafkaOffset(base));
    assert_eq!(salvaged.end, Some(point));
    assert!(salvaged.damage.as_ref().unwrap().contains("is missing"), "{salvaged:?}");
    let salvaged_entries = open_and_read_entries(disk.crash(CrashPolicy::All), &salvaged);
    assert_eq!(salvaged_entries, entries[salvaged.start.index.0 as usize..]);
}

#[test]
fn lost_partition_metadata_is_rewritten_and_a_foreign_one_is_rejected() {
    let (disk, dir, entries, point) = populated_partition();
    let metadata_path = dir.join(METADATA_FILE);
    disk.remove_file(&metadata_path).unwrap();
    let salvaged = salvage(&disk, SalvageTo::Checkpoint(point));
    assert!(salvaged.unnamed && salvaged.end == Some(point));
    assert_eq!(open_and_read_entries(disk.crash(CrashPolicy::All), &salvaged), entries);
    let other = PartitionIdentity { topic_id: [1; 16], ..identity() };
    disk.put_file(&metadata_path, other.metadata_text().into_bytes());
    let to = SalvageTo::Checkpoint(point);
    let error = PartitionLog::salvage(&*disk, &store(), &identity(), to, LogStart::default()).unwrap_err();
    assert!(matches!(error, FilesError::Identity { .. }), "{error}");
}

#[test]
fn batch_with_a_corrupt_base_offset_is_never_returned() {
    let (disk, dir, entries, point) = populated_partition();
    let batches: Vec<&LogEntry> =
        entries.iter().filter(|entry| entry.kind == EntryKind::Batch).take(3).collect();
    let position = batches[0].data.len() as u64;
    let path = &paths_with_extension(&disk, &dir, "log")[0];
    for (byte, bit) in [(7, 2), (7, 3), (5, 0), (1, 6)] {
        let disk = disk.crash(CrashPolicy::All);
        disk.flip_bit(path, position + byte, bit);
        let mut rig = Rig::with_store(Arc::new(disk), store());
        rig.reopen(point, LogStart::default());
        let read = rig.try_read(0, 1 << 20, true).unwrap().unwrap();
        assert_eq!(read.data, batches[0].data, "byte {byte}");
        let read = rig.try_read(batches[1].base_offset.0, 1 << 20, true).unwrap();
        assert!(matches!(read, Err(FilesError::Damaged { .. })), "byte {byte}");
        assert!(rig.try_read(batches[2].base_offset.0, 1, true).unwrap().is_ok(), "byte {byte}");
    }
}

#[test]
fn valid_batches_of_later_offsets_in_place_of_a_segment_are_never_returned() {
    for is_active in [true, false] {
        let disk = Arc::new(SimDisk::new(1));
        let (mut rig, mut generator) = (Rig::with_store(disk.clone(), store()), EntryGenerator::new());
        let mut entries = vec![
            generator.election(),
            generator.batch(1, 500),
            generator.batch(1, 500),
            generator.election(),
        ];
        rig.policy.segment_bytes = batch_bytes(&entries).len() as u64;
        entries.extend((!is_active).then(|| generator.batch(1, 500)));
        rig.append(&entries);
        let point = rig.sync();
        let later = [1, 2].map(|base| batch(base, 1, 1, 0, 500)).concat();
        disk.put_file(&paths_with_extension(&disk, &rig.dir(), "log")[0], later);
        let read = rig.try_reopen(Some(point), LogStart::default()).and_then(|opened| {
            rig.log = opened.log;
            rig.try_read(0, 1 << 20, true).unwrap()
        });
        assert!(matches!(read, Err(FilesError::Damaged { .. })), "{is_active}: {read:?}");
    }
}

#[test]
fn read_returns_the_batches_before_the_corruption() {
    let (disk, dir, entries, point) = populated_partition();
    let first: Vec<&LogEntry> =
        entries.iter().filter(|entry| entry.kind == EntryKind::Batch).take(3).collect();
    let position: usize = first[..2].iter().map(|entry| entry.data.len()).sum();
    disk.flip_bit(&paths_with_extension(&disk, &dir, "log")[0], position as u64 + 65, 1);
    let mut rig = Rig::with_store(disk, store());
    rig.reopen(point, LogStart::default());
    let read = rig.try_read(0, 1 << 20, true).unwrap().unwrap();
    assert_eq!(read.data, batch_bytes(&entries[..first[2].index.0 as usize - 1]));
    assert_eq!(read.next_offset, first[2].base_offset);
    assert!(matches!(
        rig.try_read(first[2].base_offset.0, 1 << 20, true),
        Some(Err(FilesError::Damaged { .. }))
    ));
}
