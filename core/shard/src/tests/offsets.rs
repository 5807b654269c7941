//! Tests of the log's start and end offsets: ListOffsets, DeleteRecords, retention and leader epochs.

use std::sync::Arc;

use chronik_net_codec::ErrorCode;
use chronik_wal::disk::sim::CrashPolicy;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId};

use super::*;
use crate::message::*;

const SMALL_SEGMENT_CONFIGS: [(&str, &str); 2] =
    [("segment.bytes", "1048576"), ("file.delete.delay.ms", "0")];

fn produce_at_times(rig: &mut Rig, group: RaftGroupId, times: &[i64]) {
    for time in times {
        let outcome = rig.produce(group, batch_of_values(&[b"x"], WALL_MS + time));
        assert_eq!(outcome.error, ErrorCode::None);
    }
}

fn offset_for_time(rig: &mut Rig, group: RaftGroupId, time: i64) -> i64 {
    rig.list_offset(group, WALL_MS + time).offset.0
}

#[test]
fn special_timestamps() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    produce_at_times(&mut rig, group, &[100, 300, 200]);
    rig.delete_records(group, 1).expect("deleted");
    for (timestamp, offset) in [(-1, 3), (-2, 1), (-3, 1), (-4, 1), (-5, -1), (-6, -1)] {
        let response = rig.list_offset(group, timestamp);
        assert_eq!((response.error, response.offset.0), (ErrorCode::None, offset), "{timestamp}");
    }
    assert_eq!(rig.list_offset(group, -7).error, ErrorCode::UnsupportedVersion);
    assert_eq!(rig.list_offset(RaftGroupId(999), -1).error, ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn lookup_by_timestamp_works_in_memory_and_in_files() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    produce_at_times(&mut rig, group, &[100, 300, 200]);
    for in_files in [false, true] {
        for (time, offset) in [(50, 0), (100, 0), (101, 1), (300, 1), (301, -1)] {
            assert_eq!(offset_for_time(&mut rig, group, time), offset, "{time}, in files: {in_files}");
        }
        assert_eq!(rig.list_offset(group, -3).offset.0, 1);
        let epoch = rig.list_offset(group, WALL_MS).epoch;
        assert_ne!(epoch, LeaderEpoch::UNKNOWN, "in files: {in_files}");
        rig.advance(2_000);
        assert_eq!(rig.files(TOPIC, 0, ".log").len(), 1);
    }
    produce_at_times(&mut rig, group, &[400]);
    assert_eq!(offset_for_time(&mut rig, group, 301), 3, "the newest record is found in memory");
    assert_eq!(rig.list_offset(group, -3).offset.0, 3);
}

#[test]
fn lookup_by_timestamp_skips_records_below_the_log_start() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    produce_at_times(&mut rig, group, &[5_000, 1_000]);
    rig.advance(2_000);
    rig.delete_records(group, 1).expect("deleted");
    produce_at_times(&mut rig, group, &[4_000]);
    assert_eq!(offset_for_time(&mut rig, group, 3_000), 2, "the matching record in the files is deleted");
    let batch = batch_of_values(&[b"a", b"b", b"c"], WALL_MS + 9_000);
    assert_eq!(rig.produce(group, batch).base_offset.0, 3);
    rig.delete_records(group, 5).expect("deleted");
    assert_eq!(offset_for_time(&mut rig, group, 0), 5, "deleted records within a batch are skipped too");
}

#[test]
fn epoch_end_offset_is_the_start_offset_of_the_next_epoch() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 2, 10);
    let old = rig.list_offset(group, -1).epoch;
    let mut rig = rig.crash();
    rig.produce_batches(group, 3, 10);
    let new = rig.list_offset(group, -1).epoch;
    let query = |epoch| EpochQuery { group, current_epoch: LeaderEpoch::UNKNOWN, epoch };
    let Reply::EpochEnds(ends) = rig.call(Request::EpochEnd(vec![query(old), query(new)])) else {
        panic!("expected a reply to EpochEnd")
    };
    let ends: Vec<_> = ends.iter().map(|end| (end.epoch, end.end_offset.0)).collect();
    assert_eq!(ends, [(old, 2), (new, 5)]);
}

#[test]
fn deleted_records_stay_deleted() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &SMALL_SEGMENT_CONFIGS);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(2_000);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 3);
    assert_eq!(rig.delete_records(group, 26), Err(ErrorCode::OffsetOutOfRange));
    assert_eq!(rig.delete_records(group, 15), Ok(KafkaOffset(15)));
    assert_eq!(rig.delete_records(group, 3), Ok(KafkaOffset(15)), "the log start offset never moves back");
    rig.advance(3_000);
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 2, "the first segment is entirely below the log start");
    let mut rig = rig.crash();
    assert_eq!(rig.list_offset(group, -2).offset.0, 15);
    assert_eq!(rig.read_all(group, 15), (15..25).collect::<Vec<_>>());
}

/// Kafka's timeout applies only to the other replicas, so a completed deletion is not reported as timed out.
#[test]
fn delete_records_with_zero_timeout_succeeds() {
    let delete = |group| {
        let items = vec![DeleteItem { group, before: KafkaOffset(1) }];
        Request::DeleteRecords { items, timeout_ms: 0 }
    };
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 2, 10);
    rig.hold_wal_writes = true;
    let call = rig.send(delete(group));
    rig.advance(2_000);
    assert!(rig.take_reply(call).is_none(), "the request waits for the local disk, despite its timeout");
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    assert!(matches!(rig.take_reply(call), Some(Reply::Deleted(done)) if done == [Ok(KafkaOffset(1))]));

    let (mut cluster, group, leader) = Cluster::with_topic();
    cluster.produce(leader, group, batch_of_values(&[b"a", b"b"], WALL_MS), Acks::All);
    let reply = cluster.call(leader, delete(group));
    assert!(matches!(reply, Reply::Deleted(done) if done == [Ok(KafkaOffset(1))]));
    cluster.isolate(leader);
    let items = vec![DeleteItem { group, before: KafkaOffset(2) }];
    let reply = cluster.call(leader, Request::DeleteRecords { items, timeout_ms: 0 });
    let Reply::Deleted(done) = reply else { panic!("expected a reply to DeleteRecords, got {reply:?}") };
    assert!(done[0].is_err(), "an isolated leader cannot commit the deletion");
}

/// Checks that all segments are deleted, including the active one, and that the end offset is kept.
fn assert_emptied(mut rig: Rig, group: RaftGroupId, end: i64) {
    for round in 0..3 {
        assert_eq!(rig.list_offset(group, -2).offset.0, end, "round {round}");
        // After a crash, the remaining state is only in the WAL.
        let has_older_file =
            rig.files(TOPIC, 0, "").iter().any(|name| name.as_str() < format!("{end:020}").as_str());
        assert!(!has_older_file, "round {round}: {:?}", rig.files(TOPIC, 0, ""));
        rig = if round == 1 { rig.restart() } else { rig.crash() };
        assert!(rig.shard.context.corrupt.is_empty(), "round {round}: {:?}", rig.shard.context.corrupt);
    }
    assert_eq!(rig.produce(group, batch_of_values(&[b"next"], rig.now.wall_ms)).base_offset.0, end);
    assert_eq!(rig.read_all(group, end), [end]);
}

#[test]
fn an_emptied_partition_keeps_its_end_and_drops_its_files() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &SMALL_SEGMENT_CONFIGS);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(2_000);
    assert_eq!(rig.delete_records(group, -1), Ok(KafkaOffset(25)));
    rig.advance(5_000);
    assert_emptied(rig, group, 25);
}

#[test]
fn a_crash_anywhere_in_a_deletion_corrupts_nothing() {
    let mut base = Rig::new();
    let group = base.create_topic(TOPIC, 1, &SMALL_SEGMENT_CONFIGS);
    base.produce_batches(group, 25, 100 << 10);
    base.advance(2_000);
    base.checkpoint(group);
    for (crash_policy, held_steps, steps) in crash_points() {
        let case = format!("{crash_policy:?}, WAL writes held for {held_steps} of {steps} steps");
        let disk = Arc::new(base.disk.crash(CrashPolicy::All));
        let mut rig = Rig::on_disk(disk, base.setup.clone(), base.now);
        let items = vec![DeleteItem { group, before: KafkaOffset(-1) }];
        let call = rig.send(Request::DeleteRecords { items, timeout_ms: 60_000 });
        rig.run_until_applied();
        for step in 0..steps {
            // File jobs continue while the WAL write with the new log start is in flight.
            rig.hold_wal_writes = step < held_steps;
            rig.step();
            rig.now.mono_ms += 300;
        }
        let responded = rig.take_reply(call).is_some();
        let disk = Arc::new(rig.disk.crash(crash_policy));
        let mut rig = Rig::on_disk(disk, base.setup.clone(), rig.now);
        assert!(rig.shard.context.corrupt.is_empty(), "{case}: {:?}", rig.shard.context.corrupt);
        let start = rig.list_offset(group, -2).offset.0;
        assert!(start == 25 || (start == 0 && !responded), "{case}: log start offset {start}");
        assert_eq!(rig.read_all(group, start).len() as i64, 25 - start, "{case}");
        assert_eq!(rig.list_offset(group, -1).offset.0, 25, "{case}");
    }
}

#[test]
fn files_are_deleted_only_up_to_the_durable_log_start() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &SMALL_SEGMENT_CONFIGS);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(2_000);
    rig.checkpoint(group);
    rig.send(Request::DeleteRecords {
        items: vec![DeleteItem { group, before: KafkaOffset(-1) }],
        timeout_ms: 60_000,
    });
    rig.step();
    // Hold the WAL write that moves the durable log start to the last segment. Meanwhile that segment is
    // closed and becomes deletable too, but only with the following WAL write.
    rig.hold_wal_writes = true;
    for _ in 0..4 {
        rig.step();
        rig.now.mono_ms += 300;
    }
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 4, "{:?}", rig.files(TOPIC, 0, ".log"));
    assert!(rig.complete_wal_write());
    for _ in 0..4 {
        rig.step();
    }
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 2, "{:?}", rig.files(TOPIC, 0, ".log"));
    let disk = Arc::new(rig.disk.crash(CrashPolicy::All));
    let mut rig = Rig::on_disk(disk, rig.setup.clone(), rig.now);
    assert!(rig.shard.context.corrupt.is_empty(), "{:?}", rig.shard.context.corrupt);
    assert_eq!(rig.list_offset(group, -2).offset.0, 25);
    rig.advance(5_000);
    let log_start_name = format!("{:020}", 25);
    assert!(
        !rig.files(TOPIC, 0, "").iter().any(|name| *name < log_start_name),
        "{:?}",
        rig.files(TOPIC, 0, "")
    );
}

fn crash_points() -> impl Iterator<Item = (CrashPolicy, usize, usize)> {
    let crash_policies = [CrashPolicy::SyncedOnly, CrashPolicy::All];
    let held = |crash_policy| [0, 4, 8].into_iter().map(move |held_steps| (crash_policy, held_steps));
    crash_policies.into_iter().flat_map(held).flat_map(|(crash_policy, held_steps)| {
        (held_steps..held_steps + 8).map(move |steps| (crash_policy, held_steps, steps))
    })
}

#[test]
fn retention_by_time_empties_a_partition() {
    let mut rig = Rig::new();
    let configs = [SMALL_SEGMENT_CONFIGS[0], SMALL_SEGMENT_CONFIGS[1], ("retention.ms", "60000")];
    let group = rig.create_topic(TOPIC, 1, &configs);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(2_000);
    assert_eq!(rig.list_offset(group, -2).offset.0, 0);
    rig.advance(305_000);
    assert_emptied(rig, group, 25);
}

#[test]
fn retention_by_size_drops_whole_segments() {
    let mut rig = Rig::new();
    let configs = [SMALL_SEGMENT_CONFIGS[0], SMALL_SEGMENT_CONFIGS[1], ("retention.bytes", "1200000")];
    let group = rig.create_topic(TOPIC, 1, &configs);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(306_000);
    let start = rig.list_offset(group, -2).offset.0;
    assert_eq!(start, 10, "one segment of ten batches is in excess");
    assert_eq!(rig.files(TOPIC, 0, ".log").len(), 2);
    let mut rig = rig.crash();
    assert_eq!(rig.list_offset(group, -2).offset.0, 10);
    assert_eq!(rig.read_all(group, 10), (10..25).collect::<Vec<_>>());
}

#[test]
fn deleted_records_stay_deleted_when_recovery_writes_the_log_to_files() {
    for (batch_bytes, recovery_bytes_max) in [(2_000, u64::MAX), (2_000, 0), (200_000, u64::MAX)] {
        let tail_bytes_max = 8 << 20;
        let limits = crate::ShardLimits { recovery_bytes_max, tail_bytes_max, ..Default::default() };
        let mut rig =
            Rig::with_setup(Setup { limits, segments_kept: 16, wal_max_bytes: 32 << 20, ..Setup::default() });
        let group = rig.create_topic(TOPIC, 1, &[]);
        rig.produce_batches(group, 20, batch_bytes);
        rig.hold_wal_writes = true;
        let items = vec![DeleteItem { group, before: KafkaOffset(7) }];
        let call = rig.send(Request::DeleteRecords { items, timeout_ms: 5_000 });
        // Put this batch in the same WAL write, so that recovery finds more data after the deletion than it
        // keeps in memory.
        rig.send(Request::Produce(produce_slice(
            vec![(group, batch_of_values(&[&vec![1; batch_bytes]], WALL_MS))],
            Acks::All,
        )));
        rig.run_until_idle();
        rig.complete_wal_write();
        rig.run_until_idle();
        assert!(
            matches!(rig.take_reply(call), Some(Reply::Deleted(outcomes)) if outcomes[0] == Ok(KafkaOffset(7)))
        );
        // The state with the new log start is in the next WAL write.
        assert_eq!(
            rig.crash().list_offset(group, -2).offset,
            KafkaOffset(7),
            "{batch_bytes} bytes per batch"
        );
    }
}
