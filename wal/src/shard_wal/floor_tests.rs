//! Tests of a WAL whose growth is limited by a floor of free space.

use super::rig::{Model, Rig, small_config};
use super::*;
use crate::disk::sim::SimFaults;
use crate::disk::{Disk, SimDisk};
use crate::entry::LogStart;
use crate::recovery::recover;

const A: RaftGroupId = RaftGroupId(1);

/// Waits for capacity as a request does, and appends an entry of `bytes`. Returns false if it finds none.
fn append_when_accepted(rig: &mut Rig, bytes: usize, request_space: fn(&mut ShardWal, usize)) -> bool {
    let is_accepted = (0..40).any(|_| {
        rig.wal.mark_urgent();
        request_space(&mut rig.wal, bytes);
        rig.now_ms += 100;
        rig.prepare_segment().unwrap();
        rig.wal.has_capacity(bytes)
    });
    if is_accepted {
        rig.append(A, bytes);
        rig.drain().unwrap();
    }
    is_accepted
}

/// Frames that are exempt from the space check keep coming, and some of them skip the prepared short segments.
#[test]
fn growth_stops_at_the_floor_and_the_wal_continues_with_short_segments() {
    let (short, full, floor) = (16 << 10, 1 << 20, 600 << 10);
    let config = WalConfig {
        first_segment_bytes: short,
        segment_bytes: full,
        wal_max_bytes: 8 * full,
        busy_bytes: 4 << 10,
        reserve_bytes: 256 << 10,
        ..small_config()
    };
    let cases = [0, 50 << 10, 200 << 10, 700 << 10].map(|spare| [(spare, config.busy_bytes), (spare, 0)]);
    for (seed, (spare, busy_bytes)) in cases.into_iter().flatten().enumerate() {
        let (disk, config) = (SimDisk::new(seed as u64), WalConfig { busy_bytes, ..config.clone() });
        let mut rig = Rig::open(&disk, config.clone(), Model::new(), 1).unwrap();
        rig.wal.set_free_space_floor(floor);
        rig.wal.set_disk_low(true);
        disk.set_faults(SimFaults { capacity: Some(floor + spare), ..SimFaults::default() });
        for number in 0..300 {
            rig.wal.mark_urgent();
            rig.append(A, if number % 50 == 49 { 20_000 } else { 1_000 });
            rig.drain().unwrap();
            rig.recycle().unwrap();
            rig.now_ms += 100;
            let free_bytes = disk.free_space(&config.directory).unwrap();
            assert!(free_bytes >= floor / 2, "{spare}, {number}: {free_bytes} free");
        }
        let recovered = recover(&disk, &config).unwrap();
        assert!(recovered.damage.is_empty());
        assert_eq!(recovered.groups[&A].entries.last().map(|entry| entry.index), Some(rig.last_index(A)));

        disk.set_faults(SimFaults::default());
        rig.wal.set_disk_low(false);
        for _ in 0..600 {
            rig.wal.mark_urgent();
            rig.append(A, 5_000);
            rig.drain().unwrap();
            rig.recycle().unwrap();
            rig.now_ms += 100;
        }
        assert_eq!(rig.wal.segments.current().len, full, "the WAL grows again");
    }
}

#[test]
fn recycling_ends_although_the_states_of_all_groups_exceed_the_first_segment() {
    for is_disk_low in [true, false] {
        let (mut rig, _) = rig_below_its_floor();
        rig.wal.set_disk_low(is_disk_low);
        let disk = rig.disk.clone();
        for term in 1..10 {
            (1..=200).for_each(|group| rig.put_state(RaftGroupId(group), term, LogStart::default()));
            rig.drain().unwrap();
            for _ in 0..3 {
                rig.recycle().unwrap();
            }
            assert!(
                !rig.wal.should_recycle() && disk.used_bytes() < 1 << 20,
                "{term}: {}",
                disk.used_bytes()
            );
        }
    }
}

/// Returns a WAL whose growth is denied, so that all its segments are short.
fn rig_below_its_floor() -> (Rig, WalConfig) {
    let config = WalConfig {
        first_segment_bytes: 16 << 10,
        segment_bytes: 4 << 20,
        wal_max_bytes: 64 << 20,
        busy_bytes: 256 << 10,
        ..small_config()
    };
    let disk = SimDisk::new(1);
    let mut rig = Rig::open(&disk, config.clone(), Model::new(), 1).unwrap();
    rig.wal.set_free_space_floor(1 << 30);
    rig.wal.set_disk_low(true);
    disk.set_faults(SimFaults { capacity: Some(64 << 20), ..SimFaults::default() });
    (rig, config)
}

#[test]
fn recycling_ends_although_uncommitted_entries_exceed_a_short_segment() {
    for (groups, bytes) in [(4, 1_000), (4, 3_000), (10, 500), (2, 7_000), (1, 30_000)] {
        let (mut rig, _) = rig_below_its_floor();
        let recycle = |rig: &mut Rig| (0..10).map(|_| rig.recycle().unwrap()).sum::<usize>();
        let mut first_used_bytes = None;
        for round in 0..20 {
            // The last three entries of each group stay uncommitted.
            (0..3 * groups).for_each(|number| rig.append(RaftGroupId(1 + number % groups), bytes));
            rig.drain().unwrap();
            recycle(&mut rig);
            assert!(!rig.wal.should_recycle(), "{groups} groups, {bytes} bytes, round {round}");
            let used_bytes = rig.wal.used_bytes();
            assert!(used_bytes <= 3 * *first_used_bytes.get_or_insert(used_bytes), "round {round}");
        }

        (1..=groups).for_each(|group| rig.remove(RaftGroupId(group)));
        rig.drain().unwrap();
        rig.now_ms += 60_000;
        rig.prepare_segment().unwrap();
        recycle(&mut rig);
        assert_eq!(rig.wal.usage().0, 1, "segments are released once their data is obsolete");
    }
}

#[test]
fn recycling_ends_although_uncommitted_entries_exceed_the_kept_segments() {
    let mut rig =
        Rig::open(&SimDisk::new(1), WalConfig { wal_max_bytes: 8 << 20, ..small_config() }, Model::new(), 1)
            .unwrap();
    rig.wal.set_free_space_floor(1);
    (0..60).for_each(|number| rig.append(RaftGroupId(1 + number % 20), 5_000));
    rig.drain().unwrap();
    (0..10).for_each(|_| _ = rig.recycle().unwrap());
    assert!(!rig.wal.should_recycle());
}

/// The node does not count as low on space, so nothing else would end the rejections.
#[test]
fn batches_are_accepted_while_the_space_above_the_floor_holds_them() {
    let (short, full, floor) = (64 << 10, 1 << 20, 8 << 20);
    for (busy_bytes, batch_bytes) in [(0, 30_000), (0, 100_000), (4 << 10, 30_000), (4 << 10, 100_000)] {
        let config = WalConfig {
            first_segment_bytes: short,
            segment_bytes: full,
            wal_max_bytes: 16 * full,
            reserve_bytes: full / 4,
            busy_bytes,
            ..small_config()
        };
        let disk = SimDisk::new(1);
        let mut rig = Rig::open(&disk, config, Model::new(), 1).unwrap();
        rig.wal.set_free_space_floor(floor / 4);
        rig.wal.set_optional_growth_floor(floor);
        for number in 0..40 {
            let capacity = Some(disk.used_bytes() + floor + if number < 3 { 2 * full } else { full * 3 / 4 });
            disk.set_faults(SimFaults { capacity, ..SimFaults::default() });
            let is_accepted = append_when_accepted(&mut rig, batch_bytes, |_, _| {});
            assert!(is_accepted, "{busy_bytes}: batch {number} of {batch_bytes} bytes");
        }
    }
}

#[test]
fn a_large_write_of_a_coordinator_gets_its_segment_between_the_two_floors() {
    for bytes in [5_000, 12_000, 100_000, 900_000] {
        let (mut rig, _) = rig_below_its_floor();
        rig.wal.set_free_space_floor(1 << 20);
        rig.wal.set_optional_growth_floor(1 << 30);
        for number in 0..5 {
            let is_accepted = append_when_accepted(&mut rig, bytes, ShardWal::request_space_for_own_write);
            assert!(is_accepted, "write {number} of {bytes} bytes");
        }
    }
}

#[test]
fn a_retained_wal_does_not_consist_of_thousands_of_short_segments() {
    let (mut rig, _) = rig_below_its_floor();
    rig.wal.set_release_suspended(true);
    for index in 1..=2_000 {
        rig.put_entry(A, RaftIndex(index), 1, 100);
        rig.drain().unwrap();
    }
    assert!(rig.wal.usage().0 < 100, "{:?}", rig.wal.usage());
}

/// The first write after a start lists all live segments.
#[test]
fn a_wal_opens_although_the_list_of_its_segments_exceeds_a_short_one() {
    let (mut rig, config) = rig_below_its_floor();
    // Without a floor, the short segments keep their length.
    rig.wal.set_free_space_floor(0);
    let mut index = 0;
    for segment_count in [240, 260, 500, 520, 780] {
        while rig.wal.usage().0 < segment_count {
            index += 1;
            rig.put_entry(A, RaftIndex(index), 1, 100);
            rig.drain().unwrap();
            rig.now_ms += 1_000;
            rig.prepare_segment().unwrap();
        }
        rig = Rig::open(&rig.disk, config.clone(), Model::new(), 1).unwrap();
        index += 1;
        rig.put_entry(A, RaftIndex(index), 1, 100);
        rig.drain().unwrap();
        let recovered = recover(&rig.disk, &config).unwrap();
        assert!(recovered.damage.is_empty(), "{segment_count} segments");
        assert_eq!(recovered.groups[&A].entries.len() as u64, index);
    }
}

/// The controller checks the capacity before it proposes the deletion of a topic.
#[test]
fn a_wal_of_full_size_that_may_not_grow_keeps_accepting_small_entries() {
    let config = WalConfig {
        first_segment_bytes: 48 << 10,
        segment_bytes: 512 << 10,
        reserve_bytes: 128 << 10,
        wal_max_bytes: 8 << 20,
        ..small_config()
    };
    let disk = SimDisk::new(1);
    let mut rig = Rig::open(&disk, config, Model::new(), 1).unwrap();
    rig.prepare_segment().unwrap();
    rig.wal.set_free_space_floor(1 << 30);
    disk.set_faults(SimFaults { capacity: Some(8 << 20), ..SimFaults::default() });
    for number in 0..300 {
        // The first attempt may be denied.
        for _ in 0..2 {
            rig.prepare_segment().unwrap();
        }
        assert!(rig.wal.has_capacity(1_000), "entry {number}");
        rig.append(A, 1_000);
        rig.drain().unwrap();
    }
}

/// All later changes of the metadata wait behind a large one, including the deletions that would free space.
#[test]
fn a_large_metadata_change_may_use_most_of_the_floor() {
    const FLOOR: u64 = 16 << 20;
    for (is_disk_low, bytes) in [true, false].into_iter().flat_map(|low| [20_000, 900_000].map(|n| (low, n)))
    {
        let (mut rig, config) = rig_below_its_floor();
        rig.wal.set_free_space_floor(FLOOR);
        rig.wal.set_disk_low(is_disk_low);
        let set_free_bytes = |rig: &Rig, bytes| {
            let capacity = Some(rig.disk.used_bytes() + bytes);
            rig.disk.set_faults(SimFaults { capacity, ..SimFaults::default() });
        };
        set_free_bytes(&rig, FLOOR / 4);
        assert!(!append_when_accepted(&mut rig, bytes, ShardWal::request_space_for_metadata));
        assert!(append_when_accepted(&mut rig, 100, ShardWal::request_space_for_metadata));
        for number in 0..3 {
            set_free_bytes(&rig, FLOOR * 3 / 4);
            if number == 0 {
                assert!(!append_when_accepted(&mut rig, bytes, ShardWal::request_space_for_own_write));
            }
            let is_accepted = append_when_accepted(&mut rig, bytes, ShardWal::request_space_for_metadata);
            assert!(is_accepted, "low: {is_disk_low}, change {number} of {bytes} bytes");
            assert!(rig.disk.free_space(&config.directory).unwrap() >= FLOOR / 4);
        }
    }
}

#[test]
fn a_denied_write_gets_the_space_of_released_segments() {
    const BYTES: usize = 900_000;
    let (mut rig, _) = rig_below_its_floor();
    rig.wal.set_free_space_floor(16 << 20);
    assert!(append_when_accepted(&mut rig, BYTES, ShardWal::request_space_for_own_write));
    // This ends the long segment.
    assert!(append_when_accepted(&mut rig, 15_000, ShardWal::request_space_for_own_write));
    let capacity = Some(rig.disk.used_bytes() + (16 << 20) + BYTES as u64 / 2);
    rig.disk.set_faults(SimFaults { capacity, ..SimFaults::default() });
    assert!(!append_when_accepted(&mut rig, BYTES, ShardWal::request_space_for_own_write));
    rig.remove(A);
    rig.drain().unwrap();
    (0..5).for_each(|_| _ = rig.recycle().unwrap());
    assert!(append_when_accepted(&mut rig, BYTES, ShardWal::request_space_for_own_write));
}

#[test]
fn a_write_gets_its_segment_although_short_segments_have_grown_since_one_was_prepared() {
    let (mut rig, _) = rig_below_its_floor();
    rig.wal.set_free_space_floor(1 << 20);
    rig.wal.set_optional_growth_floor(1 << 30);
    assert!(!append_when_accepted(&mut rig, 20_000, |_, _| {}));
    (1..=40).for_each(|group| rig.put_state(RaftGroupId(group), 1, LogStart::default()));
    rig.drain().unwrap();
    assert!(append_when_accepted(&mut rig, 20_000, ShardWal::request_space_for_own_write));
}

/// The entry may have been written into its segment, or have never come again.
#[test]
fn an_idle_wal_frees_an_oversized_segment() {
    const BYTES: usize = 10 << 20;
    for (is_written, is_low) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut rig, config) = rig_below_its_floor();
        rig.wal.set_free_space_floor(1 << 20);
        rig.wal.set_disk_low(is_low);
        rig.append(A, 100);
        rig.drain().unwrap();
        while !rig.wal.request_space_above_floor(BYTES) {
            rig.prepare_segment().unwrap();
        }
        assert!(rig.wal.has_segment_for(BYTES));
        if is_written {
            rig.append(A, BYTES);
            rig.drain().unwrap();
            rig.remove(A);
        }
        let run = |rig: &mut Rig, seconds| {
            for _ in 0..seconds {
                rig.now_ms += 1_000;
                rig.prepare_segment().unwrap();
                rig.wal.shrink(true);
                rig.wal.idle_tick(rig.now_ms);
                rig.drain().unwrap();
                rig.recycle().unwrap();
            }
        };
        run(&mut rig, 3);
        assert!(is_written || rig.wal.has_oversized_segment(), "a leader may still send the entry");
        run(&mut rig, 20);
        assert!(!rig.wal.has_oversized_segment(), "written: {is_written}, low: {is_low}");
        assert!(rig.disk.used_bytes() < BYTES as u64, "written: {is_written}, low: {is_low}");
        assert!(recover(&rig.disk, &config).unwrap().damage.is_empty());
    }
}
