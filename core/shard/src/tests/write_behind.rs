//! Tests that entries evicted from memory are in files, and that no partition is starved.

use std::collections::BTreeSet;

use chronik_wal::disk::sim::SimFaults;
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::storage::Removal;
use crate::{JobOwner, ShardLimits};

#[test]
fn small_amounts_are_written_by_age_and_large_ones_at_once() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 1, 1_000);
    assert!(rig.files(TOPIC, 0, ".log").is_empty());
    rig.advance(499);
    assert!(rig.files(TOPIC, 0, ".log").is_empty());
    rig.advance(2);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 1);
    assert_eq!(rig.shard.context.partitions[&group].unwritten_bytes, 0);
    rig.produce_batches(group, 2, 600 << 10);
    rig.run_until_idle();
    let partition = &rig.shard.context.partitions[&group];
    assert_eq!((partition.files.written().next_offset.0, partition.unwritten_bytes), (3, 0));
}

#[test]
fn the_files_of_many_slow_partitions_are_created_gradually() {
    let mut rig = Rig::new();
    let groups: Vec<_> = (0..60).map(|number| rig.create_topic(&format!("slow-{number}"), 1, &[])).collect();
    for group in &groups {
        rig.produce_batches(*group, 1, 100);
    }
    let mut before = 0;
    for _ in 0..150 {
        rig.advance(8);
        let written =
            groups.iter().filter(|group| rig.shard.context.partitions[group].unwritten_bytes == 0).count();
        assert!(written <= before + 10, "{before}, then {written}");
        before = written;
    }
    assert_eq!(before, groups.len());
}

#[test]
fn segments_are_closed_by_size_and_by_time() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("segment.bytes", "1048576"), ("segment.ms", "60000")]);
    rig.produce_batches(group, 12, 100 << 10);
    rig.advance(1_000);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 2, "a segment is rolled by size");
    rig.advance(61_000);
    rig.produce_batches(group, 1, 10);
    rig.advance(1_000);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 3, "a segment is rolled by time");
    assert_eq!(rig.read_all(group, 0), (0..13).collect::<Vec<_>>());
}

#[test]
fn partitions_with_low_ids_do_not_starve_the_others() {
    let limits = ShardLimits { write_behind_bytes: 1_000, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    rig.create_topic(TOPIC, 40, &[]);
    let groups: Vec<RaftGroupId> = (0..40).map(|number| rig.group(TOPIC, number)).collect();
    rig.prepare_wal();
    rig.hold_jobs = true;
    let mut written = BTreeSet::new();
    for _ in 0..4 {
        for group in &groups {
            rig.produce_batches(*group, 1, 2_000);
        }
        let files = rig.shard.context.jobs.values().filter_map(|owner| match owner {
            JobOwner::Files(group) => Some(*group),
            _ => None,
        });
        written.extend(files);
        rig.run_jobs();
    }
    assert_eq!(written.len(), groups.len(), "every partition is written before any is written repeatedly");
}

#[test]
fn recovery_resumes_at_the_end_of_files_and_wal() {
    let limits = ShardLimits { tail_bytes_max: 512 << 10, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, segments_kept: 1, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[("segment.bytes", "1048576")]);
    rig.produce_batches(group, 60, 50 << 10);
    rig.advance(1_000);
    rig.produce_batches(group, 1, 100);
    for _ in 0..3 {
        rig = rig.crash();
        let tail = rig.shard.context.driver.tail(group).expect("a tail");
        assert!(tail.bytes() <= 512 << 10, "memory stays bounded: {}", tail.bytes());
        assert_eq!(rig.read_all(group, 0), (0..61).collect::<Vec<_>>());
    }
    let unwritten = rig.shard.context.partitions[&group].unwritten_bytes;
    rig.advance(1_000);
    assert_eq!(
        rig.shard.context.partitions[&group].unwritten_bytes, 0,
        "all {unwritten} recovered bytes are written to the files"
    );
}

#[test]
fn what_consumers_read_from_the_files_stays_in_the_page_cache() {
    let limits = ShardLimits { tail_bytes_max: 512 << 10, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    let writes_bypass_page_cache = |rig: &mut Rig| {
        rig.produce_batches(group, 20, 50 << 10);
        rig.advance(3_000);
        rig.shard.context.partitions[&group].files.bypasses_page_cache()
    };
    assert!(writes_bypass_page_cache(&mut rig), "without consumers, writes bypass the page cache");
    let end = rig.shard.context.partitions[&group].high_watermark;
    rig.fetch(group, end.0);
    assert!(writes_bypass_page_cache(&mut rig), "a consumer at the end reads from memory");
    assert!(!rig.read_all(group, 0).is_empty());
    assert!(!writes_bypass_page_cache(&mut rig), "with a lagging consumer, writes use the page cache");
    rig.advance(60_000);
    assert!(writes_bypass_page_cache(&mut rig), "writes bypass the page cache again once no consumer lags");
}

/// The partition whose write found the disk full is deleted, and nothing else needs writing. The shard must
/// then stop treating the disk as full.
#[test]
fn a_disk_that_was_full_for_a_deleted_partition_is_not_full_any_more() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    // Let the metadata be written first, because its successful write would clear the full-disk state.
    rig.advance(1_000);
    rig.disk.set_faults(SimFaults { capacity: Some(1), ..SimFaults::default() });
    rig.produce_batches(group, 1, 1_000);
    rig.advance(1_000);
    assert!(rig.shard.context.memory.has_disk_full_error);
    rig.disk.set_faults(SimFaults::default());
    rig.shard.remove_partition(group, Removal::TopicDeleted);
    rig.advance(5_000);
    assert!(!rig.shard.context.memory.has_disk_full_error);
}
