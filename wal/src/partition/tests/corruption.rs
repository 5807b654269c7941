//! Corruption tests: files that can be rebuilt are rebuilt, and any other corruption is reported with its
//! position.

use super::*;
use crate::partition::names::SegmentFileKind;

/// Creates a synced partition of at least three segments. Also returns its entries and checkpoint.
fn populated_partition(disk: &Arc<SimDisk>) -> (Rig, Vec<LogEntry>, FlushPoint) {
    let mut rig = Rig::with_store(disk.clone(), store());
    rig.policy.segment_bytes = 3000;
    let entries = EntryGenerator::new().mixed_entries(100);
    rig.append(&entries);
    let point = rig.sync();
    assert!(rig.log.segment_count() >= 3);
    (rig, entries, point)
}

fn paths_with_extension(disk: &SimDisk, rig: &Rig, extension: &str) -> Vec<PathBuf> {
    let listed = disk.list_dir(&rig.dir()).unwrap();
    let named = listed.iter().filter(|entry| entry.name.ends_with(extension));
    named.map(|entry| rig.dir().join(&entry.name)).collect()
}

#[test]
fn lost_or_corrupt_index_is_rebuilt() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut rig, entries, point) = populated_partition(&disk);
    let paths = paths_with_extension(&disk, &rig, ".sidx");
    let original: Vec<_> = paths.iter().map(|path| disk.contents(path).unwrap()).collect();
    assert!(original.iter().filter(|bytes| bytes.len() > 64).count() >= 3);
    type Corruption = fn(&SimDisk, &PathBuf);
    let corruptions: [Corruption; 4] = [
        |disk, path| disk.remove_file(path).unwrap(),
        |disk, path| disk.put_file(path, Vec::new()),
        |disk, path| disk.flip_bit(path, 3, 1),
        |disk, path| disk.flip_bit(path, disk.contents(path).unwrap().len() as u64 - 10, 1),
    ];
    for corrupt in corruptions {
        paths.iter().for_each(|path| corrupt(&disk, path));
        rig.reopen(point, LogStart::default());
        for (path, original) in paths.iter().zip(&original) {
            assert_eq!(&disk.contents(path).unwrap(), original, "{}", path.display());
        }
        assert_eq!(rig.read_entries_from(1), entries);
    }
    // A lookup that hits corruption in the middle of an index scans more of the `.log` file instead.
    for (path, _) in paths.iter().zip(&original).filter(|(_, original)| original.len() > 64) {
        disk.flip_bit(path, 32 + 5, 1);
    }
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Batch) {
        assert_eq!(rig.try_read(entry.base_offset.0, 1, true).unwrap().unwrap().data, entry.data);
    }
}

#[test]
fn corrupt_batch_is_never_returned() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut rig, entries, point) = populated_partition(&disk);
    let path = rig.dir().join("00000000000000000000.log");
    let second = entries.iter().filter(|entry| entry.kind == EntryKind::Batch).nth(1).unwrap();
    let position = entries[1].data.len() as u64;
    disk.flip_bit(&path, position + 70, 4);
    // To keep startup fast, it does not read the batches of sealed segments, so reopening succeeds.
    rig.store.cache = Arc::new(FileCache::new(64));
    rig.reopen(point, LogStart::default());
    let error = rig.try_read(second.base_offset.0, 1000, true).unwrap().unwrap_err();
    let FilesError::Damaged { path: found, position: at, .. } = error else { panic!("{error}") };
    assert_eq!((found, at), (path, position));
    let job = rig.log.read_entries(second.index, 1000).unwrap();
    assert!(matches!(job.run(&*rig.disk), FileDone::Entries(Err(FilesError::Damaged { .. }))));
    // The neighbouring batches are still readable.
    assert_eq!(rig.try_read(0, 1, true).unwrap().unwrap().data, entries[1].data);
}

#[test]
fn corruption_below_the_checkpoint_is_reported_with_its_position() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut rig, _, point) = populated_partition(&disk);
    let log = rig.dir().join(names::file_name(point.segment_base, "log"));
    let raft = paths_with_extension(&disk, &rig, ".raft");
    let tail = point.position - 10;
    disk.flip_bit(&log, tail, 0);
    let error = rig.try_reopen(Some(point), LogStart::default()).err().unwrap();
    assert!(
        matches!(&error, FilesError::Damaged { path, position, .. } if *path == log && *position < tail),
        "{error}"
    );
    let text = error.to_string();
    assert!(text.contains(&log.display().to_string()) && text.contains("corrupt at byte"), "{text}");
    disk.flip_bit(&log, tail, 0);

    let original = disk.contents(&log).unwrap();
    disk.put_file(&log, original[..original.len() - 1].to_vec());
    let error = rig.try_reopen(Some(point), LogStart::default()).err().unwrap();
    assert!(matches!(&error, FilesError::Damaged { position, .. } if *position == point.position - 1));
    disk.put_file(&log, original);

    // A flipped bit in any byte of any `.raft` file is detected.
    for path in &raft {
        let original = disk.contents(path).unwrap();
        for position in 0..original.len() as u64 {
            disk.flip_bit(path, position, (position % 8) as u8);
            let error = rig.try_reopen(Some(point), LogStart::default()).err();
            assert!(
                matches!(error, Some(FilesError::Damaged { .. } | FilesError::Version { .. })),
                "{} at {position}: {error:?}",
                path.display()
            );
            disk.flip_bit(path, position, (position % 8) as u8);
        }
        disk.remove_file(path).unwrap();
        assert!(matches!(
            rig.try_reopen(Some(point), LogStart::default()).err(),
            Some(FilesError::Damaged { .. })
        ));
        disk.put_file(path, original);
    }
    rig.reopen(point, LogStart::default());
}

#[test]
fn a_missing_segment_is_reported() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut rig, _, point) = populated_partition(&disk);
    let logs = paths_with_extension(&disk, &rig, ".log");
    for path in &logs {
        let original = disk.contents(path).unwrap();
        disk.remove_file(path).unwrap();
        let error = rig.try_reopen(Some(point), LogStart::default()).err().unwrap();
        assert!(matches!(&error, FilesError::Damaged { path: found, .. } if found == path), "{error}");
        disk.put_file(path, original);
    }
    // Remove all three files of one segment.
    let base = rig.log.segments[1].files.path(SegmentFileKind::Log);
    for extension in ["log", "sidx", "raft"] {
        disk.remove_file(&base.with_extension(extension)).unwrap();
    }
    assert!(matches!(
        rig.try_reopen(Some(point), LogStart::default()).err(),
        Some(FilesError::Damaged { .. })
    ));
    disk.remove_dir_all(&rig.dir()).unwrap();
    assert!(matches!(
        rig.try_reopen(Some(point), LogStart::default()).err(),
        Some(FilesError::Damaged { .. })
    ));
}

#[test]
fn a_newer_format_is_rejected() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut rig, _, point) = populated_partition(&disk);
    let path = paths_with_extension(&disk, &rig, ".raft").remove(0);
    let mut bytes = disk.contents(&path).unwrap();
    bytes[8] = 3;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..64]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    disk.put_file(&path, bytes);
    let error = rig.try_reopen(Some(point), LogStart::default()).err().unwrap();
    assert!(matches!(error, FilesError::Version { found: 3, known: 2, .. }), "{error}");
}

#[test]
fn older_snapshot_replaces_a_corrupt_one() {
    let disk = Arc::new(SimDisk::new(1));
    let (mut rig, _, point) = populated_partition(&disk);
    let snapshots = paths_with_extension(&disk, &rig, ".snapshot");
    let offsets: Vec<KafkaOffset> =
        rig.log.segments.iter().skip(1).map(|segment| segment.files.base_offset).collect();
    assert_eq!(snapshots.len(), offsets.len());
    for (path, offset) in snapshots.iter().zip(&offsets).rev() {
        let (found, replay_from) = rig.reopen(point, LogStart::default());
        assert_eq!(found, snapshot(*offset));
        assert_eq!(replay_from, *offset);
        disk.flip_bit(path, 9, 2);
    }
    assert_eq!(rig.reopen(point, LogStart::default()), (None, KafkaOffset(0)));
}
