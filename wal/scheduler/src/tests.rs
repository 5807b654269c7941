//! Tests of the scheduler and its disk.

use std::sync::atomic::AtomicUsize;

use chronik_wal::disk::{AlignedBuffer, Disk, OpenMode, OsDisk};
use rustix::fs::{Mode, OFlags};

use super::*;
use crate::window::ADJUST_INTERVAL_US;

/// Returns a scheduler whose window stays at its smallest size.
fn limited_scheduler() -> Arc<IoScheduler> {
    let scheduler = IoScheduler::new(1);
    let mut state = scheduler.lock().0;
    state.window.adjust(ADJUST_INTERVAL_US, WalActivity { writes: 1, ..WalActivity::default() });
    state.adjusted_at_us = u64::MAX;
    drop(state);
    Arc::new(scheduler)
}

/// Returns a scheduled disk and a directory beside the test binary, because `O_DIRECT` needs a real disk.
fn real_disk(scheduler: Arc<IoScheduler>) -> (ScheduledDisk, tempfile::TempDir) {
    let root = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    (ScheduledDisk::new(Arc::new(OsDisk), scheduler, root.path(), root.path()), root)
}

#[test]
fn data_is_the_same_however_it_is_split() {
    let (disk, root) = real_disk(limited_scheduler());
    let file = disk.open(&root.path().join("file"), OpenMode::CreateNew).unwrap();
    let data: Vec<u8> = (0..3_000_001).map(|at| (at % 251) as u8).collect();
    let ends = [0, 1, 65_535, 262_144, 700_000, 1_048_577, 2_000_000, data.len()];
    for (number, part) in ends.windows(2).enumerate() {
        let slices: Vec<&[u8]> =
            data[part[0]..part[1]].chunks(7_001 << number).flat_map(|slice| [slice, &[]]).collect();
        match number {
            5 => file.write_vectored_at(&slices, part[0] as u64).unwrap(),
            _ => file.write_past_cache_at(&slices, part[0] as u64).unwrap(),
        }
    }
    file.fdatasync().unwrap();
    let mut buffer = AlignedBuffer::new(4 << 20).unwrap();
    let count = file.read_past_cache_at(buffer.as_mut_bytes(), 4_096).unwrap();
    assert!(buffer.as_bytes()[..count] == data[4_096..]);
    let mapping = file.map(4 << 20).unwrap();
    mapping.populate(5..data.len()).unwrap();
    assert!(mapping.bytes(0..data.len()) == data);
    assert!(mapping.populate(0..4 << 20).is_err(), "the error of a later piece is returned");
    assert_eq!(disk.scheduler.lock().0.in_flight_bytes, 0);
}

#[test]
fn a_mapped_read_in_a_small_window_loads_only_its_range() {
    let (disk, root) = real_disk(limited_scheduler());
    let (file, len) = (disk.open(&root.path().join("file"), OpenMode::CreateNew).unwrap(), 8 << 20);
    file.write_past_cache_at(&[&vec![7; len]], 0).unwrap();
    let mapping = file.map(len).unwrap();
    assert_eq!(mapping.resident_bytes(0..len), 0, "the write bypassed the page cache");
    for (start, end) in [(1 << 20, 2 << 20), (2 << 20, 3 << 20), ((4 << 20) - 100, 4 << 20)] {
        mapping.populate(start..end).unwrap();
        assert_eq!(
            [0..1 << 20, end..len].map(|outside| mapping.resident_bytes(outside)),
            [0, 0],
            "{start}..{end}"
        );
    }
}

#[test]
fn chunks_are_aligned_and_never_tiny() {
    let scheduler = limited_scheduler();
    let permit = scheduler.acquire_permit(Access::Write);
    let lens = [(0, 1_000), (1, 1_000), (127, 1_000), (0, 130), (0, 3)]
        .map(|(at, left)| permit.chunk_len(at << 10, left << 10) >> 10);
    assert_eq!(lens, [128, 127, 129, 130, 3]);
}

#[test]
fn an_operation_that_never_ends_starves_no_other() {
    let started_at = Instant::now();
    let (scheduler, granted) = (limited_scheduler(), AtomicUsize::new(0));
    let _stuck = scheduler.acquire_permit(Access::Write);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let _permit = scheduler.acquire_permit(Access::Write);
                assert!(
                    started_at.elapsed() >= Duration::from_micros(WAIT_US_MAX),
                    "the window was exceeded at once"
                );
                granted.fetch_add(1, Ordering::Relaxed);
            });
        }
    });
    assert_eq!(granted.into_inner(), 4);
}

#[test]
fn deleting_in_steps_leaves_links_readers_and_mappings_intact() {
    let (disk, root) = real_disk(limited_scheduler());
    let (path, data) = (|name: &str| root.path().join(name), vec![7; 5 << 20]);
    ["old", "kept"].iter().for_each(|name| std::fs::create_dir(path(name)).unwrap());
    for name in ["old/plain", "old/linked", "old/open", "old/mapped", "kept/target"] {
        std::fs::write(path(name), &data).unwrap();
    }
    std::fs::hard_link(path("old/linked"), path("kept/backup")).unwrap();
    std::os::unix::fs::symlink(path("kept/target"), path("old/symbolic")).unwrap();
    std::os::unix::fs::symlink(path("kept"), path("moved")).unwrap();
    let open = disk.open(&path("old/open"), OpenMode::Read).unwrap();
    let mapping = disk.open(&path("old/mapped"), OpenMode::Read).unwrap().map(data.len()).unwrap();
    for name in ["old", "moved"] {
        disk.remove_dir_all(&path(name)).unwrap();
        assert!(!path(name).exists());
    }
    assert!(["kept/backup", "kept/target"].iter().all(|name| std::fs::read(path(name)).unwrap() == data));
    assert_eq!(open.len().unwrap(), data.len() as u64);
    mapping.populate(0..data.len()).unwrap();
}

#[test]
fn a_large_file_is_freed_in_steps_while_the_wal_is_idle() {
    let (disk, root) = real_disk(Arc::new(IoScheduler::new(1)));
    let path = root.path().join("file");
    std::fs::File::create(&path).unwrap().set_len(100 << 20).unwrap();
    // This descriptor cannot read, so it does not count as a reader.
    let observer = rustix::fs::open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).unwrap();
    disk.remove_file(&path).unwrap();
    assert_eq!(rustix::fs::fstat(observer).unwrap().st_size, 0);
}

#[test]
fn wal_writes_set_no_limit_while_another_shard_recovers() {
    let scheduler = IoScheduler::new(2);
    for (started_shard, is_limited) in [(0, false), (1, true)] {
        scheduler.shard_load(started_shard).set_pressure(0, false);
        scheduler.shard_load(0).record_wal_write(4_096, 500, false);
        thread::sleep(Duration::from_micros(ADJUST_INTERVAL_US));
        assert_eq!(scheduler.is_limited(), is_limited, "after the start of shard {started_shard}");
    }
}
