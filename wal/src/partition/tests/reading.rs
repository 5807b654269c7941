//! Tests that reads return what was appended.

use super::*;

#[test]
fn reads_cross_segments_and_begin_at_the_batch_that_holds_the_offset() {
    let mut rig = Rig::with_segment_bytes(1500);
    let entries = EntryGenerator::new().mixed_entries(120);
    rig.append(&entries);
    assert!(rig.log.segment_count() > 4);
    let all = batch_bytes(&entries);
    assert_eq!(rig.read_all(0), all);
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Batch) {
        let position = all.windows(8).position(|bytes| bytes == entry.base_offset.0.to_be_bytes()).unwrap();
        for offset_delta in 0..3 {
            let read = rig.try_read(entry.base_offset.0 + offset_delta, 1, true).unwrap().unwrap();
            assert_eq!(read.data, entry.data, "at position {position}");
            assert_eq!(read.next_offset, entry.next_offset());
        }
    }
    let end = rig.log.written().next_offset;
    assert!(rig.try_read(end.0, 1000, true).is_none());
    assert!(rig.log.read(KafkaOffset(5), KafkaOffset(5), 1000, true).is_none());
}

#[test]
fn a_read_stops_at_a_batch_boundary_below_its_bounds() {
    let mut rig = Rig::new(SimDisk::new(1));
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..4).map(|_| generator.batch(3, 10)).collect();
    rig.append(&entries);
    let read = |up_to, bytes| {
        let job = rig.log.read(KafkaOffset(0), KafkaOffset(up_to), bytes, true).unwrap();
        match job.run(&*rig.disk) {
            FileDone::Read(Ok(read)) => (read.data.len() / entries[0].data.len(), read.next_offset.0),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(read(12, 1 << 20), (4, 12));
    assert_eq!(read(11, 1 << 20), (3, 9));
    assert_eq!(read(2, 1 << 20), (0, 0));
    assert_eq!(read(12, entries[0].data.len() * 2 + 1), (2, 6));
    assert_eq!(read(12, 0), (1, 3));
}

#[test]
fn entries_are_read_in_raft_order() {
    let mut rig = Rig::with_segment_bytes(1500);
    let entries = EntryGenerator::new().mixed_entries(150);
    rig.append(&entries);
    for from in 1..=150 {
        assert_eq!(rig.read_entries_from(from), entries[from as usize - 1..]);
    }
    assert!(rig.log.read_entries(RaftIndex(0), 100).is_none());
    assert!(rig.log.read_entries(RaftIndex(151), 100).is_none());
    for entry in &entries {
        assert_eq!(rig.log.term_of(entry.index), Some(entry.term));
    }
    let non_batch_entries: Vec<_> = entries.iter().filter(|entry| entry.kind != EntryKind::Batch).collect();
    assert_eq!(rig.log.non_batch_entries(RaftIndex(1)).collect::<Vec<_>>(), non_batch_entries);
    let terms: Vec<_> = rig.log.term_runs().iter().map(|run| run.term.0).collect();
    assert_eq!(terms, (2..=last_term(&entries)).collect::<Vec<_>>());
}

fn last_term(entries: &[LogEntry]) -> u64 {
    entries.last().unwrap().term.0
}

#[test]
fn timestamp_search_matches_a_linear_scan() {
    let mut rig = Rig::with_segment_bytes(1500);
    let mut generator = EntryGenerator::new();
    let mut entries = generator.mixed_entries(40);
    // Time goes back and forth.
    generator.clock_ms -= 3000;
    entries.extend(generator.mixed_entries(30));
    generator.clock_ms += 9000;
    entries.extend(generator.mixed_entries(30));
    rig.append(&entries);
    let mut records = Vec::new();
    for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Batch) {
        let opened = crate::records::Records::open(&entry.data, &Default::default()).unwrap();
        for record in &opened {
            let record = record.unwrap();
            records.push((record.offset.0, record.timestamp));
        }
    }
    for timestamp in (900..16_000).step_by(37) {
        for from in [0, 7, 100] {
            let expected = records.iter().find(|record| record.1 >= timestamp && record.0 >= from);
            assert_eq!(
                rig.offset_for_timestamp(timestamp, from),
                expected.copied(),
                "timestamp {timestamp}, from offset {from}"
            );
        }
    }
    let highest = records.iter().map(|record| record.1).max().unwrap();
    assert_eq!(rig.log.max_timestamp(), highest);
    assert_eq!(rig.offset_for_timestamp(highest, 0).unwrap().1, highest);
    let job = rig.log.offset_for_timestamp(highest, KafkaOffset(0), KafkaOffset(10)).unwrap();
    assert!(matches!(job.run(&*rig.disk), FileDone::FoundTime(Ok(None))));
}

#[test]
fn read_job_sees_the_data_written_when_it_was_created() {
    let mut rig = Rig::new(SimDisk::new(1));
    let mut generator = EntryGenerator::new();
    let first = generator.batch(3, 10);
    rig.append(std::slice::from_ref(&first));
    let job = rig.log.read(KafkaOffset(0), NO_LIMIT, 1 << 20, true).unwrap();
    let held = rig.try_read(0, 1 << 20, true).unwrap().unwrap();
    rig.append(&[generator.batch(3, 10)]);
    match job.run(&*rig.disk) {
        FileDone::Read(Ok(read)) => assert_eq!(read.data, first.data),
        other => panic!("{other:?}"),
    }
    assert_eq!(held.data, first.data);
}

#[test]
fn bytes_outlive_the_segment_that_they_come_from() {
    let (store, _guard) = temp_dir_store();
    let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store);
    rig.policy.segment_bytes = 500;
    let entries = EntryGenerator::new().mixed_entries(60);
    rig.append(&entries);
    let read = rig.try_read(0, 400, true).unwrap().unwrap();
    let late_read_job = rig.log.read(KafkaOffset(0), NO_LIMIT, 100, true).unwrap();
    let start = rig.log.written().next_offset;
    let job = rig.drop_below(start, 0, 0).unwrap();
    rig.run(job).unwrap();
    let unlink = rig.log.tick(0).unwrap();
    rig.run(unlink).unwrap();
    assert_eq!(read.data, batch_bytes(&entries)[..read.data.len()]);
    assert!(matches!(late_read_job.run(&*rig.disk), FileDone::Read(Err(FilesError::Gone { .. }))));
    // The cache holds no files of deleted segments, which would keep their space in use.
    assert!(rig.store.cache.len() <= 5, "{} handles", rig.store.cache.len());
    assert!(rig.try_read(0, 100, true).is_none());
}

/// Writes batches of up to 90 KB, and a few that are larger than one read, then reads them back with large
/// reads. A read must return the same bytes whether it uses a read buffer or the mapping.
fn check_large_reads(mut rig: Rig) -> Rig {
    rig.policy.segment_bytes = 6 << 20;
    rig.log.set_bypasses_page_cache(true);
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..200_usize)
        .map(|number| generator.batch(2, if number % 67 == 40 { 700_000 } else { number * 7_919 % 45_000 }))
        .collect();
    rig.append(&entries);
    assert!(rig.log.segment_count() > 1);
    let all = batch_bytes(&entries);
    for max_bytes in [300_000, 1 << 20, 2 << 20] {
        assert!(rig.read_entries_in_steps(1, max_bytes) == entries, "a follower reads other entries");
        for _ in 0..2 {
            let (mut read_bytes, mut next) = (Vec::new(), 0);
            while let Some(read) = rig.try_read(next, max_bytes, true) {
                let read = read.unwrap();
                assert!(read.next_offset.0 > next, "a read makes progress");
                read_bytes.extend_from_slice(&read.data);
                next = read.next_offset.0;
            }
            assert!(
                read_bytes == all,
                "the {} bytes read differ from the {} bytes written",
                read_bytes.len(),
                all.len()
            );
        }
    }
    rig
}

#[test]
fn reads_return_the_same_bytes_whatever_part_the_read_cache_has() {
    for cache_mib in [1, 3, 8, 64] {
        let mut rig = Rig::new(SimDisk::new(1));
        rig.store.cache.read_cache().set_bytes_max(cache_mib << 20);
        rig.log.set_uses_read_cache(true);
        let rig = check_large_reads(rig);
        assert!(cache_mib < 8 || rig.store.cache.read_cache().hit_bytes() > 0, "{cache_mib} MiB");
    }
}

#[test]
fn a_read_at_any_offset_uses_the_read_cache_exactly_for_the_appends_that_bypassed_the_page_cache() {
    let (mut rig, mut generator, mut batches) =
        (Rig::new(SimDisk::new(1)), EntryGenerator::new(), Vec::new());
    rig.policy.segment_bytes = 6 << 20;
    rig.store.cache.read_cache().set_bytes_max(64 << 20);
    rig.log.set_uses_read_cache(true);
    rig.log.set_bypasses_page_cache(true);
    for count in [3, 500, 500, 1, 2, 500, 4] {
        let entries = Vec::from_iter((0..count).map(|_| generator.batch(1, 700)));
        rig.append(&entries);
        batches.extend(entries.into_iter().map(|entry| (entry, count == 500)));
    }
    for (entry, is_cached) in batches {
        let before = rig.store.cache.read_cache().hit_bytes();
        let read = rig.try_read(entry.base_offset.0, 1 << 20, true).unwrap().unwrap();
        assert!(read.data.starts_with(&entry.data), "at {}", entry.base_offset);
        let hit_bytes = rig.store.cache.read_cache().hit_bytes() - before;
        assert_eq!(hit_bytes, if is_cached { read.data.len() as u64 } else { 0 }, "at {}", entry.base_offset);
    }
}

#[test]
fn a_read_spans_the_appends_in_the_read_cache_whatever_their_sizes() {
    let (mut rig, mut generator, mut bytes) = (Rig::new(SimDisk::new(1)), EntryGenerator::new(), Vec::new());
    rig.policy.segment_bytes = 6 << 20;
    rig.store.cache.read_cache().set_bytes_max(64 << 20);
    rig.log.set_uses_read_cache(true);
    rig.log.set_bypasses_page_cache(true);
    for count in [400, 100, 400, 100, 100] {
        let entries = Vec::from_iter((0..count).map(|_| generator.batch(1, 700)));
        rig.append(&entries);
        entries.iter().for_each(|entry| bytes.extend_from_slice(&entry.data));
    }
    assert!(rig.try_read(0, 1 << 20, true).unwrap().unwrap().data == bytes);
    assert_eq!(rig.store.cache.read_cache().hit_bytes(), bytes.len() as u64);
    // As at an open transaction, the read ends long before its byte limit.
    let job = rig.log.read(KafkaOffset(0), KafkaOffset(1), 1 << 20, true).unwrap();
    let FileDone::Read(Ok(read)) = job.run(&*rig.disk) else { panic!("the read has failed") };
    assert!(!read.data.is_empty() && bytes.starts_with(&read.data));
    let data = read.data.try_into_mut().unwrap();
    assert!(data.capacity() < 2 * data.len(), "{} bytes keep {} alive", data.len(), data.capacity());
}

#[test]
fn large_uncached_reads_bypass_the_page_cache_twice() {
    let rig = check_large_reads(Rig::new(SimDisk::new(1)));
    let buffers_in_use = |rig: &Rig| rig.store.cache.buffers.in_use();
    let evict_segments =
        |rig: &Rig| rig.log.segments.iter().for_each(|segment| rig.store.cache.evict_segment(&segment.files));
    evict_segments(&rig);
    assert_eq!(buffers_in_use(&rig), 0, "every buffer was returned");
    // After reopening, earlier reads are forgotten.
    let first = rig.try_read(0, 1 << 20, true).unwrap().unwrap();
    assert_eq!(buffers_in_use(&rig), 1, "the read bypasses the page cache");
    let second = rig.try_read(first.next_offset.0, 900_000, true).unwrap().unwrap();
    assert_eq!(buffers_in_use(&rig), 1, "the second read is served from the read-ahead");
    assert!(!first.data.is_empty() && !second.data.is_empty());
    drop(second);
    let read_again = || {
        rig.store.cache.buffers.discard_read_ahead(rig.log.segments[0].files.id);
        rig.try_read(0, 1 << 20, true).unwrap().unwrap()
    };
    let again = read_again();
    assert!(
        first.data == again.data && buffers_in_use(&rig) == 2,
        "the second read of a range bypasses the page cache"
    );
    let third = read_again();
    assert!(
        first.data == third.data && buffers_in_use(&rig) == 2,
        "the third read of a range uses the mapping"
    );
    drop((first, again, third));
    let small = rig.try_read(0, 200_000, true).unwrap().unwrap();
    assert!(!small.data.is_empty() && buffers_in_use(&rig) == 0, "small reads are left to the page cache");
}

/// Writes 8 batches of the given size. Also returns the addresses of the segment's mapping.
fn rig_with_large_batches(batch_bytes: usize) -> (Rig, Vec<LogEntry>, std::ops::Range<*const u8>) {
    let (mut rig, mut generator) = (Rig::new(SimDisk::new(1)), EntryGenerator::new());
    rig.policy.segment_bytes = 64 << 20;
    let entries: Vec<_> = (0..8).map(|_| generator.batch(1, batch_bytes)).collect();
    rig.append(&entries);
    let segment = &rig.log.segments[0];
    let map = rig.store.cache.map(&*rig.disk, &segment.files, segment.summary.log_bytes, true).unwrap();
    let mapped = map.pin_range(0..segment.summary.log_bytes as usize).as_ref().as_ptr_range();
    (rig, entries, mapped)
}

const LARGE_BATCH_BYTES: [usize; 6] = [300_000, 420_000, 560_000, 680_000, 720_000, 900_000];

#[test]
fn reads_for_a_follower_bypass_the_page_cache_with_any_batch_size() {
    for batch_bytes in LARGE_BATCH_BYTES {
        let (rig, written, mapped) = rig_with_large_batches(batch_bytes);
        let read = rig.read_entries_in_steps(1, 1 << 20);
        assert!(read == written, "{batch_bytes} bytes");
        assert!(read.iter().all(|entry| !mapped.contains(&entry.data.as_ptr())), "{batch_bytes} bytes");
    }
}

#[test]
fn no_other_read_queues_behind_a_backlog() {
    let (rig, ..) = rig_with_large_batches(100_000);
    let consume = |from, max_bytes| rig.log.read_for_consumer(KafkaOffset(from), NO_LIMIT, max_bytes, true);
    for (reader, job, class) in [
        ("a consumer at the start", consume(0, 1 << 20), JobClass::Backlog),
        ("the same with small fetches", consume(0, 1_000), JobClass::Backlog),
        ("a consumer near the end", consume(7, 1 << 20), JobClass::Read),
        ("a coordinator", rig.log.read(KafkaOffset(0), NO_LIMIT, 1 << 20, true), JobClass::Read),
        ("a follower", rig.log.read_entries(RaftIndex(1), 1 << 20), JobClass::Read),
        ("ListOffsets", rig.log.offset_for_timestamp(0, KafkaOffset(0), NO_LIMIT), JobClass::Read),
    ] {
        assert_eq!(job.unwrap().class(), class, "{reader}");
    }
}

#[test]
fn large_reads_for_a_follower_return_entries_of_all_kinds() {
    let mut rig = Rig::new(SimDisk::new(1));
    rig.policy.segment_bytes = 64 << 20;
    let written = EntryGenerator::new().mixed_entries(20_000);
    rig.append(&written);
    for from in [1, 2, 777] {
        let read = rig.read_entries_in_steps(from, 1 << 20);
        assert!(read == written[from as usize - 1..], "from index {from}");
        assert!(rig.store.cache.buffers.in_use() > 1, "the entries span several read buffers");
    }
}

#[test]
fn two_readers_bypass_the_page_cache_with_any_batch_size() {
    for batch_bytes in LARGE_BATCH_BYTES {
        let (rig, _, mapped) = rig_with_large_batches(batch_bytes);
        for reader in 1..=3 {
            rig.store.cache.buffers.discard_read_ahead(rig.log.segments[0].files.id);
            let mut next = 0;
            while let Some(read) = rig.try_read(next, 1 << 20, true).map(Result::unwrap) {
                let is_mapped = mapped.contains(&read.data.as_ptr());
                assert_eq!(is_mapped, reader == 3, "reader {reader}, batch {next} of {batch_bytes} bytes");
                next = read.next_offset.0;
            }
            assert_eq!(next, 8);
        }
    }
}

#[test]
fn large_reads_of_a_real_file_return_the_written_data() {
    let (store, _guard) = temp_dir_store();
    check_large_reads(Rig::with_store(Arc::new(crate::disk::OsDisk), store));
}

#[test]
fn the_cache_stays_bounded() {
    let (mut store, _guard) = temp_dir_store();
    store.cache = Arc::new(FileCache::new(5));
    let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store);
    rig.policy.segment_bytes = 500;
    let entries = EntryGenerator::new().mixed_entries(100);
    rig.append(&entries);
    rig.sync();
    assert_eq!(rig.read_all(0), batch_bytes(&entries));
    assert_eq!(rig.read_entries_from(1), entries);
    assert!(rig.store.cache.len() <= 5);
}

/// Returns the number of this process's descriptors that refer to files in a directory.
fn descriptors_in(directory: &Path) -> usize {
    let open = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let targets = open.filter_map(|file| std::fs::read_link(file.path()).ok());
    targets.filter(|target| target.starts_with(directory)).count()
}

#[test]
fn more_partitions_than_descriptors_are_written_and_read() {
    let (mut store, _guard) = temp_dir_store();
    store.cache = Arc::new(FileCache::new(20));
    let partitions = 30;
    let mut rigs: Vec<Rig> = (0..partitions)
        .map(|partition| {
            let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store.clone());
            let identity = PartitionIdentity { partition, ..identity() };
            rig.log = PartitionLog::new(&store, identity, LogStart::default(), LIMITS);
            // Bypass the page cache, so that each `.log` file is opened a second time, with O_DIRECT.
            rig.log.set_bypasses_page_cache(true);
            rig
        })
        .collect();
    let mut generator = EntryGenerator::new();
    let rounds: Vec<LogEntry> = (0..3).map(|_| generator.batch(1, 300_000)).collect();
    for entry in &rounds {
        for rig in &mut rigs {
            rig.append(std::slice::from_ref(entry));
            rig.sync();
            let open = descriptors_in(&store.data_dir);
            assert!(open <= 20, "{open} descriptors are open");
        }
    }
    for rig in &rigs {
        assert_eq!(rig.read_all(0), batch_bytes(&rounds));
        assert!(descriptors_in(&store.data_dir) <= 20);
    }
    store.cache.evict_half();
    assert!(descriptors_in(&store.data_dir) <= 10 && !store.cache.is_empty());
}

/// Returns how many KiB of a file are resident in this process's mappings.
fn mapped_kib(path: &Path) -> usize {
    let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let mut is_target_file = false;
    let mut total = 0;
    for line in maps.lines() {
        match line.split_once(char::is_whitespace) {
            Some((first, _)) if !first.ends_with(':') => {
                is_target_file = line.ends_with(path.to_str().unwrap())
            }
            Some(("Rss:", rest)) if is_target_file => {
                total += rest.trim().trim_end_matches(" kB").parse::<usize>().unwrap();
            }
            _ => {}
        }
    }
    total
}

#[test]
fn a_backlog_that_was_read_does_not_stay_in_memory() {
    let (store, _guard) = temp_dir_store();
    let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store);
    rig.policy.segment_bytes = 1 << 30;
    let mut generator = EntryGenerator::new();
    let size_kib = 128 << 10;
    while rig.log.bytes() < size_kib << 10 {
        rig.append(&[generator.batch(1, 1_000_000)]);
    }
    let log = rig.log.segments[0].files.path(names::SegmentFileKind::Log);
    let bound_kib = (mapped::IDLE_WINDOWS_MAX + 3) << 10;
    let mut held = Vec::new();
    for keep in [false, true] {
        let mut next = 0;
        while let Some(read) = rig.try_read(next, READ_BYTES_MAX, true) {
            let read = read.unwrap();
            next = read.next_offset.0;
            held.push(read.data);
            if !keep {
                held.clear();
                let kib = mapped_kib(&log);
                assert!(kib <= bound_kib, "{kib} KiB are mapped at offset {next}");
            }
        }
    }
    let kib = mapped_kib(&log);
    assert!(kib as u64 > size_kib * 9 / 10, "{kib} KiB are mapped while all of it is in use");
    drop(held);
    let kib = mapped_kib(&log);
    assert!(kib <= bound_kib, "{kib} KiB are mapped after use");
}

/// Returns a store in a new temporary directory, and the guard that removes the directory.
pub(super) fn temp_dir_store() -> (FileStore, tempfile::TempDir) {
    let guard = tempfile::tempdir().unwrap();
    let data_dir = guard.path().join("data");
    (FileStore { data_dir, cache: Arc::new(FileCache::new(64)) }, guard)
}

#[test]
fn bytes_that_change_silently_after_one_read_fail_the_next() {
    use std::os::unix::fs::FileExt;
    let (store, _guard) = temp_dir_store();
    let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store);
    rig.policy.segment_bytes = 1 << 20;
    rig.append(&[EntryGenerator::new().batch(1, 300_000)]);
    let file = std::fs::File::options()
        .write(true)
        .open(rig.log.segments[0].files.path(names::SegmentFileKind::Log))
        .unwrap();
    let written_at = std::time::UNIX_EPOCH;
    file.set_modified(written_at).unwrap();
    let is_readable = || {
        let job = rig.log.read_for_consumer(KafkaOffset(0), NO_LIMIT, 1 << 20, true).unwrap();
        matches!(job.run(&*rig.disk), FileDone::Read(Ok(_)))
    };
    assert!(is_readable());
    // As if the page had been evicted, and another reader had loaded corrupt bytes from the disk.
    file.write_all_at(b"other", 200_000).unwrap();
    file.set_modified(written_at).unwrap();
    assert!(!is_readable());
}

#[test]
fn only_bytes_that_no_recovery_changes_are_sent_from_their_file() {
    let root = tempfile::tempdir().unwrap();
    let store = FileStore { data_dir: root.path().join("data"), ..store() };
    let (mut rig, mut generator) =
        (Rig::with_store(Arc::new(crate::disk::OsDisk), store), EntryGenerator::new());
    rig.policy.segment_bytes = 5_000;
    let mut append = |rig: &mut Rig| (0..4).for_each(|_| rig.append(&[generator.batch(1, 1_500)]));
    let sendable = |rig: &Rig| {
        Vec::from_iter((0..rig.log.written().next_offset.0).filter(|offset| {
            let data = rig.try_read(*offset, 1, true).unwrap().unwrap().data;
            // Another test may hold the table's lock for a moment.
            (0..100_000).any(|_| crate::disk::backing_file_of(&data).is_some())
        }))
    };
    append(&mut rig);
    assert_eq!(sendable(&rig), [0, 1, 2, 3], "a recovery would unlink the files");
    let first = rig.sync();
    append(&mut rig);
    let second = rig.sync();
    append(&mut rig);
    assert_eq!(sendable(&rig), [0, 1, 2, 3], "a checkpoint may record the first sync");
    rig.log.on_checkpoint_durable(first);
    assert_eq!(sendable(&rig), [0, 1, 2, 3]);
    rig.log.on_checkpoint_durable(second);
    assert_eq!(sendable(&rig), Vec::from_iter(0..8));
    rig.reopen(second, LogStart::default());
    generator = EntryGenerator::new();
    let entries = Vec::from_iter((0..12).map(|_| generator.batch(1, 1_500)));
    rig.append(&entries[8..]);
    assert_eq!(sendable(&rig), Vec::from_iter(0..8));
}
