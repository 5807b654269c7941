//! Tests that read-ahead serves a backlog, and never returns data that the fetch would not have read by
//! itself.

use chronik_net_codec::ErrorCode;
use chronik_wal::partition::log_path;
use chronik_wal::planted::{Bug, plant};
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::*;
use crate::ShardLimits;
use crate::message::*;

/// Four batches of the backlog fit a fetch of this size.
const FETCH_BYTES: u32 = 4_500;

/// Creates a node with a closed segment of 40 batches that all have the same key. None of the batches is in
/// memory.
fn rig_with_backlog(configs: &[(&str, &str)]) -> (Rig, RaftGroupId) {
    let limits = ShardLimits { read_ahead_from_bytes: 2_000, ..ShardLimits::default() };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[&[("segment.ms", "900")], configs].concat());
    for number in 0..41 {
        let mut builder = BatchBuilder::new();
        builder.push(rig.now.wall_ms + number / 40 * 1_000, Some(b"key"), Some(&[7; 1_000]));
        assert_eq!(rig.produce(group, builder.build().unwrap()).error, ErrorCode::None);
    }
    rig.advance(2_100);
    rig.checkpoint(group);
    (rig.restart(), group)
}

fn request(group: RaftGroupId, offset: i64, max_bytes: u32) -> FetchSlice {
    let mut slice = fetch_slice_of(&[(group, offset)], 0);
    slice.items[0].max_bytes = max_bytes;
    slice
}

fn read(rig: &mut Rig, group: RaftGroupId, offset: i64, max_bytes: u32) -> Result<Vec<i64>, ErrorCode> {
    let outcome = rig.fetch_slice(request(group, offset, max_bytes)).remove(0);
    if outcome.error == ErrorCode::None { Ok(offsets_in(&outcome.records)) } else { Err(outcome.error) }
}

fn used_bytes(rig: &Rig) -> u64 {
    rig.shard.metrics().read_ahead_bytes.get()
}

#[test]
fn the_next_fetch_of_a_backlog_needs_no_read() {
    let (mut rig, group) = rig_with_backlog(&[]);
    assert_eq!(read(&mut rig, group, 0, FETCH_BYTES), Ok(vec![0, 1, 2, 3]));
    rig.hold_jobs = true;
    assert_eq!(read(&mut rig, group, 4, FETCH_BYTES), Ok(vec![4, 5, 6, 7]));
    // This fetch finds its read-ahead still running, and starts no other read.
    let call = rig.send(Request::Fetch(request(group, 8, FETCH_BYTES)));
    rig.run_until_idle();
    assert!(rig.take_reply(call).is_none() && rig.jobs.len() == 1);
    rig.hold_jobs = false;
    rig.run_until_idle();
    assert!(
        matches!(rig.take_reply(call), Some(Reply::Fetch(out)) if offsets_in(&out[0].records) == [8, 9, 10, 11])
    );
}

#[test]
fn a_smaller_or_a_late_fetch_reads_by_itself() {
    let (mut rig, group) = rig_with_backlog(&[]);
    read(&mut rig, group, 0, FETCH_BYTES).unwrap();
    assert_eq!(read(&mut rig, group, 4, 2_500), Ok(vec![4, 5]));
    rig.advance(5_000);
    assert_eq!(read(&mut rig, group, 6, 2_500), Ok(vec![6, 7]));
    assert_eq!(used_bytes(&rig), 0);
}

#[test]
fn a_flipped_bit_and_a_deletion_are_not_hidden() {
    let (mut rig, group) = rig_with_backlog(&[]);
    let directory = rig.shard.context.store.data_dir.join(format!("{TOPIC}-0"));
    rig.disk.flip_bit(&log_path(&directory, KafkaOffset(0)), 4_800, 1);
    read(&mut rig, group, 0, FETCH_BYTES).unwrap();
    assert_eq!(read(&mut rig, group, 4, FETCH_BYTES), Err(ErrorCode::KafkaStorageError));
    read(&mut rig, group, 8, FETCH_BYTES).unwrap();
    rig.delete_records(group, 20).unwrap();
    assert_eq!(read(&mut rig, group, 12, FETCH_BYTES), Err(ErrorCode::OffsetOutOfRange));
}

#[cfg(debug_assertions)]
#[test]
fn read_ahead_does_not_return_records_that_compaction_removed() {
    for bug in [None, Some(Bug::AheadOfOldSegment)] {
        plant(bug);
        let compacted_configs = [("cleanup.policy", "compact"), ("min.compaction.lag.ms", "30000")];
        let (mut rig, group) = rig_with_backlog(&compacted_configs);
        while rig.shard.metrics().compactions.get() == 0 {
            // A smaller fetch consumes the older read-ahead, so that the one at offset 4 is always new.
            read(&mut rig, group, 4, 1).unwrap();
            read(&mut rig, group, 0, FETCH_BYTES).unwrap();
            rig.advance(1_000);
        }
        assert_eq!(read(&mut rig, group, 4, FETCH_BYTES).unwrap().contains(&4), bug.is_some());
    }
}
