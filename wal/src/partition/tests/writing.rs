//! Tests of writing: Kafka's file format, segment rolls, full disks and deletion.

use std::collections::BTreeSet;

use super::*;
use crate::disk::OpenMode;
use crate::disk::sim::SimFaults;
use crate::records::Detail;

#[test]
fn log_files_hold_the_batches_and_nothing_else() {
    let disk = Arc::new(SimDisk::new(1));
    let mut rig = Rig::with_store(disk.clone(), store());
    let entries = EntryGenerator::new().mixed_entries(40);
    rig.append(&entries);
    let path = rig.dir().join("00000000000000000000.log");
    assert_eq!(disk.contents(&path).unwrap(), batch_bytes(&entries));
    assert_eq!(rig.log.bytes(), batch_bytes(&entries).len() as u64);
    let metadata = disk.contents(&rig.dir().join("partition.metadata")).unwrap();
    assert_eq!(
        String::from_utf8(metadata).unwrap(),
        "version: 0\ntopic_id: CQkJCQkJCQkJCQkJCQkJCQ\ngroup_id: 77\n"
    );
    rig.sync();
    let epochs = disk.contents(&rig.dir().join("leader-epoch-checkpoint")).unwrap();
    assert!(String::from_utf8(epochs).unwrap().starts_with("0\n6\n2 0\n3 15\n"));
}

#[test]
fn partition_without_entries_has_no_files() {
    let mut rig = Rig::new(SimDisk::new(1));
    assert!(rig.log.sync().is_none());
    assert!(!rig.disk.exists(&rig.dir()).unwrap());
    let opened = rig.try_reopen(None, LogStart::default()).unwrap();
    assert_eq!(opened.log.written(), rig.log.written());
    assert!(!rig.disk.exists(&rig.dir()).unwrap());
}

#[test]
fn segments_roll_by_size() {
    let mut generator = EntryGenerator::new();
    let first = generator.batch(1, 100);
    let size = first.data.len() as u64;
    let mut rig = Rig::with_segment_bytes(3 * size);
    rig.append(&[first]);
    rig.append(&(0..6).map(|_| generator.batch(1, 100)).collect::<Vec<_>>());
    assert_eq!(rig.log.segment_count(), 3);
    assert_eq!(rig.log.segments_to_drop(KafkaOffset(6)), [KafkaOffset(0), KafkaOffset(3)]);
    // A batch larger than the segment size gets a segment of its own.
    rig.append(&[generator.batch(1, 5000), generator.batch(1, 1)]);
    assert_eq!(rig.log.segment_count(), 5);
}

#[test]
fn segments_roll_by_the_time_of_their_first_batch() {
    let mut rig = Rig::new(SimDisk::new(1));
    rig.policy.segment_ms = 1000;
    rig.policy.jitter_ms = 100;
    let mut generator = EntryGenerator::new();
    generator.clock_ms = 50_000;
    // Timestamps 50,100 … 51,000: the last is 900 ms after the first.
    rig.append(&(0..10).map(|_| generator.batch(1, 1)).collect::<Vec<_>>());
    assert_eq!(rig.log.segment_count(), 1);
    rig.wall_ms += 1_000_000;
    rig.append(&[generator.non_batch(EntryKind::Empty, &[])]);
    assert_eq!(
        rig.log.segment_count(),
        1,
        "wall-clock time is ignored, and only a batch triggers a time-based roll"
    );
    rig.append(&[generator.batch(1, 1)]);
    assert_eq!(rig.log.segment_count(), 2);
}

#[test]
fn segments_roll_when_kafkas_index_would_be_full() {
    let mut rig = Rig::new(SimDisk::new(1));
    let limits = FileLimits { index_interval_bytes: 0, index_bytes_max: 60 };
    rig.log = PartitionLog::new(&rig.store, identity(), LogStart::default(), limits);
    let mut generator = EntryGenerator::new();
    rig.append(&(0..20).map(|_| generator.batch(1, 1)).collect::<Vec<_>>());
    assert_eq!(rig.log.segment_count(), 4);
}

#[test]
fn a_log_start_at_the_end_opens_the_next_segment() {
    let mut rig = Rig::new(SimDisk::new(1));
    let mut generator = EntryGenerator::new();
    rig.append(&[generator.batch(4, 10), generator.log_start(2)]);
    assert_eq!(rig.log.segment_count(), 1, "the segment still holds offsets 2 and 3");
    rig.append(&[generator.log_start(4), generator.log_start(4)]);
    assert_eq!(rig.log.segment_count(), 2);
    assert_eq!(rig.log.segments_to_drop(KafkaOffset(4)), [KafkaOffset(0)]);
}

#[test]
fn full_disk_changes_nothing_and_appends_resume_when_space_returns() {
    let disk = Arc::new(SimDisk::new(4));
    let mut rig = Rig::with_store(disk.clone(), store());
    rig.policy.segment_bytes = 3000;
    let mut generator = EntryGenerator::new();
    let first = generator.mixed_entries(30);
    rig.append(&first);
    let before = rig.sync();
    let more = generator.mixed_entries(60);
    let used: u64 = disk_bytes(&disk, &rig);
    let mut rejected = 0;
    for free_bytes in (0..20_000).step_by(700) {
        disk.set_faults(SimFaults { capacity: Some(used + free_bytes), ..SimFaults::default() });
        match rig.try_append(&more) {
            Err(FilesError::NoSpace { .. }) => rejected += 1,
            Err(error) => panic!("{error}"),
            Ok(()) => break,
        }
        assert_eq!(rig.log.written(), before);
        assert_eq!(rig.read_all(0), batch_bytes(&first));
    }
    assert!(rejected > 3);
    disk.set_faults(SimFaults::default());
    if rig.log.written() == before {
        rig.append(&more);
    }
    let all = [first, more].concat();
    assert_eq!(rig.read_entries_from(1), all);
    let point = rig.sync();
    rig.reopen(point, LogStart::default());
    assert_eq!(rig.read_entries_from(1), all);
}

#[test]
fn without_file_descriptors_writing_waits_and_reading_is_rejected() {
    let disk = Arc::new(SimDisk::new(5));
    let store = FileStore { cache: Arc::new(FileCache::new(4)), ..store() };
    let mut rig = Rig::with_store(disk.clone(), store);
    rig.policy.segment_bytes = 1000;
    disk.set_faults(SimFaults { no_descriptor: 0.4, ..SimFaults::default() });
    let entries = EntryGenerator::new().mixed_entries(200);
    let mut rejected = 0;
    for chunk in entries.chunks(20) {
        rig.append(chunk);
        rig.sync();
        match rig.try_read(0, READ_BYTES_MAX, true) {
            Some(Err(FilesError::Read { source, .. })) => {
                assert!(crate::disk::is_out_of_descriptors(&source));
                rejected += 1;
            }
            other => assert!(matches!(other, Some(Ok(_)))),
        }
    }
    assert!(rejected > 0 && disk.counts().no_descriptors > 100);
    disk.set_faults(SimFaults::default());
    let point = rig.sync();
    rig.reopen(point, LogStart::default());
    assert_eq!(rig.read_entries_from(1), entries);
    let deleted = PartitionLog::new(&rig.store, identity(), LogStart::default(), LIMITS);
    disk.set_faults(SimFaults { no_descriptor: 0.9, ..SimFaults::default() });
    let moved = std::mem::replace(&mut rig.log, deleted).delete().run(&*disk);
    let FileDone::Moved(Ok(Some(path))) = moved else { panic!("{moved:?}") };
    assert!(matches!(FileJob::remove_directory(path).run(&*disk), FileDone::Unlinked(Ok(()))));
}

#[test]
fn roll_that_fails_on_a_full_disk_leaves_no_files() {
    let disk = Arc::new(SimDisk::new(4));
    let mut rig = Rig::with_store(disk.clone(), store());
    let mut generator = EntryGenerator::new();
    let first = generator.mixed_entries(10);
    rig.append(&first);
    let listed = disk.list_dir(&rig.dir()).unwrap();
    let more = generator.mixed_entries(20);
    rig.policy.segment_bytes = 600;
    let used = disk_bytes(&disk, &rig);
    disk.set_faults(SimFaults { capacity: Some(used + 1500), ..SimFaults::default() });
    assert!(matches!(rig.try_append(&more), Err(FilesError::NoSpace { .. })));
    assert_eq!(disk.list_dir(&rig.dir()).unwrap(), listed);
    // The topic's segment size has grown in the meantime, so the retry does not roll at the same offset.
    disk.set_faults(SimFaults::default());
    rig.policy.segment_bytes = 5000;
    rig.append(&more);
    rig.append(&generator.mixed_entries(200));
    let point = rig.sync();
    assert!(rig.log.segment_count() > 1);
    rig.reopen(point, LogStart::default());
    assert_eq!(rig.read_entries_from(1).len(), 230);
}

/// Two segment rolls may write the same producer snapshot, if its offset is higher than the offsets at which
/// both rolls happen. If the second roll fails, it must not remove the snapshot that the first roll wrote.
#[test]
fn failed_append_keeps_an_existing_snapshot() {
    let disk = Arc::new(SimDisk::new(4));
    let mut rig = Rig::with_store(disk.clone(), store());
    let mut generator = EntryGenerator::new();
    let state = ProducerSnapshot { offset: KafkaOffset(10_000), bytes: bytes::Bytes::from_static(b"state") };
    let mut snapshot_at_later_offset = |_| Some(state.clone());
    rig.policy.segment_bytes = 600;
    let (wall_ms, policy) = (rig.wall_ms, rig.policy);
    let entries = generator.mixed_entries(20);
    let job =
        rig.log.append(&entries, policy, wall_ms, &mut snapshot_at_later_offset).expect("entries to append");
    rig.run(job).unwrap();
    assert_eq!(rig.log.written().index, entries.last().expect("some").index);
    let path = append_job::snapshot_path(&rig.dir(), state.offset);
    assert_eq!(disk.contents(&path).as_deref(), Some(&b"state"[..]));
    let used = disk_bytes(&disk, &rig);
    disk.set_faults(SimFaults { capacity: Some(used + 1500), ..SimFaults::default() });
    let more = generator.mixed_entries(20);
    let job =
        rig.log.append(&more, policy, wall_ms, &mut snapshot_at_later_offset).expect("entries to append");
    assert!(matches!(rig.run(job), Err(FilesError::NoSpace { .. })));
    disk.set_faults(SimFaults::default());
    assert_eq!(disk.contents(&path).as_deref(), Some(&b"state"[..]));
    rig.sync();
}

fn disk_bytes(disk: &SimDisk, rig: &Rig) -> u64 {
    let names = disk.list_dir(&rig.dir()).unwrap();
    names.iter().map(|entry| disk.file_len(&rig.dir().join(&entry.name)).unwrap()).sum()
}

#[test]
fn any_other_error_is_fatal() {
    let disk = Arc::new(SimDisk::new(4));
    let mut rig = Rig::with_store(disk.clone(), store());
    let mut generator = EntryGenerator::new();
    rig.append(&generator.mixed_entries(9));
    disk.set_faults(SimFaults { sync_error: 1.0, ..SimFaults::default() });
    let job = rig.log.sync().unwrap();
    assert!(matches!(rig.run(job), Err(FilesError::Fatal { .. })));
    disk.set_faults(SimFaults { write_error: 1.0, ..SimFaults::default() });
    assert!(matches!(rig.try_append(&generator.mixed_entries(9)), Err(FilesError::Fatal { .. })));
}

#[test]
#[should_panic(expected = "entries follow one another")]
fn a_gap_is_rejected() {
    let mut rig = Rig::new(SimDisk::new(1));
    let mut generator = EntryGenerator::new();
    generator.batch(1, 1);
    rig.append(&[generator.batch(1, 1)]);
}

#[test]
fn append_job_is_bounded_and_reports_its_progress() {
    let mut rig = Rig::new(SimDisk::new(1));
    rig.policy.segment_bytes = 1 << 30;
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..5).map(|_| generator.batch(1, 3 << 20)).collect();
    let job = rig.log.append(&entries, rig.policy, 0, &mut snapshot).unwrap();
    rig.run(job).unwrap();
    assert_eq!(rig.log.written().index, RaftIndex(2));
    rig.append(&entries[2..]);
    // A batch larger than the read limit is returned whole if it is the first.
    assert!(rig.try_read(0, 10, false).unwrap().unwrap().data.is_empty());
    assert_eq!(rig.try_read(0, 4 << 20, false).unwrap().unwrap().data, entries[0].data);
    assert_eq!(rig.try_read(0, 10, true).unwrap().unwrap().data, entries[0].data);
}

#[test]
fn deletion_renames_at_once_and_the_sweep_finishes_it() {
    let mut rig = Rig::new(SimDisk::new(1));
    let mut generator = EntryGenerator::new();
    rig.append(&generator.mixed_entries(20));
    rig.sync();
    let log = std::mem::replace(
        &mut rig.log,
        PartitionLog::new(&rig.store, identity(), LogStart::default(), LIMITS),
    );
    let FileDone::Moved(Ok(Some(moved))) = log.delete().run(&*rig.disk) else { panic!("not moved") };
    assert!(!rig.disk.exists(&rig.dir()).unwrap());
    assert!(moved.ends_with("orders-3.CQkJCQkJCQkJCQkJCQkJCQ-delete"));

    // Create a new partition with the same name, and a partition that is not in the cluster metadata.
    let mut generator = EntryGenerator::new();
    rig.append(&generator.mixed_entries(20));
    let point = rig.sync();
    let other_identity = PartitionIdentity { topic: "gone".into(), ..identity() };
    let mut other = PartitionLog::new(&rig.store, other_identity, LogStart::default(), LIMITS);
    let job = other.append(&EntryGenerator::new().mixed_entries(3), POLICY, 0, &mut snapshot).unwrap();
    other.on_job_done(job.run(&*rig.disk)).unwrap();

    let known = BTreeSet::from([identity()]);
    let report = sweep(&*rig.disk, &rig.store.data_dir, &known).unwrap();
    assert_eq!(report.removed, [moved]);
    assert_eq!(report.stray.len(), 1);
    assert!(report.stray[0].ends_with("gone-3.CQkJCQkJCQkJCQkJCQkJCQ-stray"));
    assert_eq!(sweep(&*rig.disk, &rig.store.data_dir, &known).unwrap(), SweepReport::default());
    rig.reopen(point, LogStart::default());

    // A directory of the same name with another topic id is unknown too.
    let known = BTreeSet::from([PartitionIdentity { topic_id: [8; 16], ..identity() }]);
    let open_result = PartitionLog::open(
        &*rig.disk,
        &rig.store,
        PartitionIdentity { topic_id: [8; 16], ..identity() },
        Some(point),
        PendingDirectBatches::default(),
        LogStart::default(),
        LIMITS,
    );
    assert!(matches!(open_result.err(), Some(FilesError::Identity { .. })));
    assert_eq!(sweep(&*rig.disk, &rig.store.data_dir, &known).unwrap().stray.len(), 1);
}

#[test]
fn dump_lists_the_batches() {
    let mut rig = Rig::new(SimDisk::new(1));
    let mut generator = EntryGenerator::new();
    rig.append(&[generator.batch(3, 10), generator.batch(2, 10)]);
    let path = rig.dir().join("00000000000000000000.log");
    let mut text = Vec::new();
    dump_log(&*rig.disk, &path, Detail::Batches, &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 2);
    assert!(lines[0].starts_with("position 0 offsets 0..2 count 3 base timestamp 1100 max timestamp 1102"));
    assert!(lines[1].contains("offsets 3..4 count 2") && lines[1].contains("codec none"));
    assert!(lines.iter().all(|line| line.ends_with(" ok")));

    // Simulate an uncommitted direct write: blocks of a large batch without its header.
    let file = rig.disk.open(&path, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[5; 4096], 8192).unwrap();
    let mut text = Vec::new();
    dump_log(&*rig.disk, &path, Detail::Batches, &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    let last = text.lines().last().unwrap();
    assert!(text.lines().count() == 3 && last.ends_with(" bytes without a committed batch"), "{last}");
}

/// A topic is deleted and recreated before the helper threads have renamed the old directory. Whichever job
/// runs first, each topic touches only its own files.
#[test]
fn a_successor_of_the_same_name_waits_for_the_directory() {
    let mut generator = EntryGenerator::new();
    let mut rig = Rig::with_segment_bytes(1 << 20);
    let entries = generator.mixed_entries(5);
    rig.append(&entries);
    let successor = PartitionIdentity { topic_id: [10; 16], group: RaftGroupId(78), ..identity() };
    let mut successor_log = PartitionLog::new(&rig.store, successor.clone(), LogStart::default(), LIMITS);

    let job = successor_log.append(&entries, POLICY, 0, &mut snapshot).unwrap();
    let rejected = successor_log.on_job_done(job.run(&*rig.disk));
    assert!(matches!(rejected, Err(FilesError::Occupied { .. })), "{rejected:?}");
    assert_eq!(successor_log.written(), FlushPoint::default());

    let Rig { disk, store, log, .. } = rig;
    assert!(matches!(log.delete().run(&*disk), FileDone::Moved(Ok(Some(_)))));
    let job = successor_log.append(&entries, POLICY, 0, &mut snapshot).unwrap();
    successor_log.on_job_done(job.run(&*disk)).unwrap();

    // Deleting a partition that never had files leaves the files of another partition with the same name
    // untouched.
    let third = PartitionIdentity { topic_id: [11; 16], group: RaftGroupId(79), ..identity() };
    let empty = PartitionLog::new(&store, third, LogStart::default(), LIMITS);
    assert!(matches!(empty.delete().run(&*disk), FileDone::Moved(Ok(None))));
    assert!(disk.exists(&store.data_dir.join(successor.directory_name())).unwrap());
}
