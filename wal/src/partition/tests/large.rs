//! Tests that the time to open a partition does not grow with the amount of data in it.

use std::time::{Duration, Instant};

use super::reading::temp_dir_store;
use super::*;

/// Opens a partition of many small segments on a real disk.
fn time_open_with_segments(segment_count: usize) -> Duration {
    let (store, _guard) = temp_dir_store();
    let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store);
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..segment_count).map(|_| generator.batch(1, 10)).collect();
    rig.policy.segment_bytes = 1;
    rig.append(&entries);
    let point = rig.log.written();
    assert_eq!(rig.log.segment_count(), segment_count);
    let started_at = Instant::now();
    rig.reopen(point, LogStart::default());
    let elapsed = started_at.elapsed();
    assert_eq!(rig.log.segment_count(), segment_count);
    assert_eq!(rig.read_all(segment_count as i64 - 3), batch_bytes(&entries[segment_count - 3..]));
    elapsed
}

#[test]
fn a_thousand_segments_open_in_bounded_time() {
    // Takes about 30 ms. The limit is generous to allow for a heavily loaded machine.
    let elapsed = time_open_with_segments(1000);
    assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
}

#[test]
fn opening_reads_only_the_tail_of_the_log() {
    let disk = Arc::new(SimDisk::new(1));
    let mut rig = Rig::with_store(disk.clone(), store());
    rig.policy.segment_bytes = 400_000;
    let mut generator = EntryGenerator::new();
    let entries: Vec<_> = (0..500).map(|_| generator.batch(1, 2000)).collect();
    rig.append(&entries);
    let point = rig.sync();
    assert_eq!(rig.log.segment_count(), 3);
    // A scan from the start of a segment would fail at this corruption.
    for segment in &rig.log.segments {
        let log = segment.files.path(names::SegmentFileKind::Log);
        disk.flip_bit(&log, 20 * entries[0].data.len() as u64 + 80, 3);
    }
    rig.reopen(point, LogStart::default());
    assert_eq!(rig.log.written(), point);
}

#[test]
#[ignore = "a measurement: writes 4 GB; run it alone, with --release and --nocapture"]
fn measure_append_open_and_read() {
    let (store, _guard) = temp_dir_store();
    let mut rig = Rig::with_store(Arc::new(crate::disk::OsDisk), store);
    rig.log = PartitionLog::new(&rig.store, identity(), LogStart::default(), FileLimits::default());
    rig.policy.segment_bytes = 1 << 30;
    let mut generator = EntryGenerator::new();
    let mut append_time = Duration::ZERO;
    while rig.log.bytes() < 4 << 30 {
        let entries: Vec<_> = (0..512).map(|_| generator.batch(1, 16_000)).collect();
        let started_at = Instant::now();
        rig.append(&entries);
        append_time += started_at.elapsed();
    }
    report("append", rig.log.bytes(), append_time);
    let started_at = Instant::now();
    let point = rig.sync();
    report("sync", 0, started_at.elapsed());
    let started_at = Instant::now();
    rig.reopen(point, LogStart::default());
    report("open", rig.log.bytes(), started_at.elapsed());
    let started_at = Instant::now();
    let (mut next, mut bytes) = (0, 0);
    while let Some(read) = rig.try_read(next, READ_BYTES_MAX, true) {
        let read = read.unwrap();
        bytes += read.data.len() as u64;
        next = read.next_offset.0;
    }
    report("read", bytes, started_at.elapsed());
    report("open 10,000 segments", 0, time_open_with_segments(10_000));

    let mut small_append_time = Duration::ZERO;
    rig.policy.segment_bytes = 1 << 30;
    for _ in 0..20_000 {
        let entry = generator.batch(1, 4000);
        let started_at = Instant::now();
        rig.append(&[entry]);
        small_append_time += started_at.elapsed();
    }
    report("20,000 appends of 4 KB", 80_000_000, small_append_time);
}

fn report(what: &str, bytes: u64, elapsed: Duration) {
    use std::io::Write;
    let _ = writeln!(std::io::stdout(), "{what}: {bytes} bytes in {elapsed:?}");
}
