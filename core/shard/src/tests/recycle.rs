//! Tests that the WAL stays within its size limit under any load, and that recycling loses no data.

use super::*;
use crate::ShardLimits;
use crate::message::*;

fn small_wal_setup() -> Setup {
    let limits =
        ShardLimits { tail_bytes_max: 4 << 20, write_behind_bytes: 256 << 10, ..Setup::default().limits };
    Setup { limits, segments_kept: 1, wal_max_bytes: 5 << 20, ..Setup::default() }
}

#[test]
fn wal_stays_within_its_size_limit() {
    let mut rig = Rig::with_setup(small_wal_setup());
    let group = rig.create_topic(TOPIC, 3, &[]);
    let others = [rig.group(TOPIC, 1), rig.group(TOPIC, 2)];
    rig.produce_batches(others[0], 1, 100);
    for round in 0..15 {
        rig.produce_batches(group, 10, 100 << 10);
        rig.produce_batches(others[1], 1, 3_000);
        let (_, bytes) = rig.shard.context.wal.usage();
        assert!(bytes <= 5 << 20, "round {round}: the WAL has {bytes} bytes");
    }
    rig.advance(100);
    assert!(
        rig.shard.context.wal.usage().0 <= 4,
        "unneeded segments are released: {:?}",
        rig.shard.context.wal.usage()
    );
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(group, 0), (0..150).collect::<Vec<_>>());
    assert_eq!(rig.read_all(others[0], 0), [0], "the idle partition's record is kept");
    assert_eq!(rig.read_all(others[1], 0), (0..15).collect::<Vec<_>>());
    rig.produce_batches(group, 30, 100 << 10);
    assert_eq!(rig.read_all(group, 150), (150..180).collect::<Vec<_>>());
}

#[test]
fn segments_are_freed_while_their_partition_is_written_all_the_time() {
    let mut rig = Rig::with_setup(small_wal_setup());
    let group = rig.create_topic(TOPIC, 1, &[]);
    let mut segment_count_max = 0;
    let mut calls = Vec::new();
    for _ in 0..150 {
        // Keep producing, so that write-behind has new entries whenever a file job ends.
        let value = batch_of_values(&[&vec![1; 60 << 10]], WALL_MS);
        calls.push(rig.send(Request::Produce(produce_slice(vec![(group, value)], Acks::All))));
        rig.step();
        rig.now.mono_ms += 1;
        segment_count_max = segment_count_max.max(rig.shard.context.wal.usage().0);
    }
    rig.advance(100);
    assert!(segment_count_max <= 4, "{segment_count_max} segments were live at once");
    assert_eq!(rig.read_all(group, 0).len(), calls.len());
}

#[test]
fn power_cut_at_any_step_of_recycling_loses_nothing() {
    let mut rig = Rig::with_setup(small_wal_setup());
    let group = rig.create_topic(TOPIC, 2, &[]);
    let idle_group = rig.group(TOPIC, 1);
    rig.produce_batches(idle_group, 2, 2_000);
    let mut acknowledged = 0;
    for round in 0..8 {
        for _ in 0..(7 + round) {
            rig.produce_batches(group, 1, 60 << 10);
            acknowledged += 1;
        }
        for _ in 0..round {
            rig.step();
        }
        rig = rig.crash();
        assert!(rig.shard.context.corrupt.is_empty(), "round {round}: {:?}", rig.shard.context.corrupt);
        assert_eq!(rig.read_all(group, 0), (0..acknowledged).collect::<Vec<_>>(), "round {round}");
        assert_eq!(rig.read_all(idle_group, 0), [0, 1], "round {round}");
    }
}
