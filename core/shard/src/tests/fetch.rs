//! Tests of Fetch: reading from memory, from files and from both, and waiting for records.

use chronik_net_codec::messages::{DeleteTopicsRequest, TopicName};
use chronik_net_codec::{ErrorCode, StrBytes};
use chronik_wal::batch::{BatchInfo, peek};
use chronik_wal::records::{BatchBuilder, Marker};
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId, RaftIndex};

use super::*;
use crate::controller::ControllerRequest;
use crate::message::*;
use crate::{Event, Job, JobId, ShardLimits};

fn outcomes(reply: Option<Reply>) -> Vec<FetchOutcome> {
    match reply {
        Some(Reply::Fetch(outcomes)) => outcomes,
        other => panic!("expected a reply to Fetch, got {other:?}"),
    }
}

fn start_waiting_fetch(rig: &mut Rig, slice: FetchSlice) -> Call {
    let call = rig.send(Request::Fetch(slice));
    rig.run_until_idle();
    assert!(rig.replies.is_empty(), "the fetch is still waiting");
    call
}

fn epoch(rig: &mut Rig, group: RaftGroupId) -> LeaderEpoch {
    rig.list_offset(group, -1).epoch
}

#[test]
fn a_fetch_waits_for_the_high_watermark() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    let call = start_waiting_fetch(&mut rig, fetch_slice_of(&[(group, 0)], 500));
    rig.produce_batches(group, 1, 10);
    assert_eq!(offsets_in(&outcomes(rig.take_reply(call))[0].records), [0]);
    let call = start_waiting_fetch(&mut rig, fetch_slice_of(&[(group, 1)], 500));
    rig.advance(499);
    assert!(rig.replies.is_empty());
    rig.advance(1);
    let outcome = outcomes(rig.take_reply(call)).remove(0);
    assert_eq!((outcome.error, outcome.high_watermark.0, outcome.bytes()), (ErrorCode::None, 1, 0));
    assert!(rig.shard.clients.is_empty());
    assert!(rig.shard.context.partitions[&group].fetch_waiters.is_empty());
}

#[test]
fn fetch_waits_for_min_bytes() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    let call = start_waiting_fetch(
        &mut rig,
        FetchSlice { min_bytes: 2_000, ..fetch_slice_of(&[(group, 0)], 5_000) },
    );
    rig.produce_batches(group, 1, 1_000);
    assert!(rig.take_reply(call).is_none());
    rig.produce_batches(group, 1, 1_000);
    assert_eq!(offsets_in(&outcomes(rig.take_reply(call))[0].records), [0, 1]);
}

#[test]
fn first_batch_is_returned_even_if_it_exceeds_max_bytes() {
    let mut rig = Rig::new();
    let first = rig.create_topic(TOPIC, 2, &[]);
    let second = rig.group(TOPIC, 1);
    rig.produce_batches(first, 2, 5_000);
    rig.produce_batches(second, 1, 5_000);
    let slice = FetchSlice { max_bytes: 10, ..fetch_slice_of(&[(first, 0), (second, 0)], 0) };
    let outcomes = rig.fetch_slice(slice);
    assert_eq!(offsets_in(&outcomes[0].records), [0]);
    assert!(outcomes[1].records.is_empty());
    let slice = FetchSlice { max_bytes: 11_000, ..fetch_slice_of(&[(first, 0), (second, 0)], 0) };
    let outcomes = rig.fetch_slice(slice);
    assert_eq!(offsets_in(&outcomes[0].records), [0, 1]);
    assert!(outcomes[1].records.is_empty(), "the second partition would exceed the request's size limit");
}

#[test]
fn old_records_come_from_files_and_new_ones_from_memory() {
    let limits = ShardLimits { tail_bytes_max: 256 << 10, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 30, 10 << 10);
    rig.advance(2_000);
    let first = rig.shard.context.driver.tail(group).expect("a tail").first_offset();
    assert!(
        first > KafkaOffset(10),
        "most records have been evicted from memory: the tail starts at {first:?}"
    );
    rig.produce_batches(group, 2, 10 << 10);
    assert_eq!(rig.read_all(group, 0), (0..32).collect::<Vec<_>>());
    let slice = FetchSlice { min_bytes: 1, ..fetch_slice_of(&[(group, first.0 - 1), (group, 31)], 0) };
    let outcomes = rig.fetch_slice(slice);
    assert_eq!(offsets_in(&outcomes[0].records)[0], first.0 - 1);
    assert_eq!(offsets_in(&outcomes[1].records), [31]);
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(group, 0), (0..32).collect::<Vec<_>>());
}

/// Runs all jobs except reads until the shard is idle, and returns the reads.
fn run_all_but_reads(rig: &mut Rig) -> Vec<(JobId, Job)> {
    let mut reads = Vec::new();
    rig.hold_jobs = true;
    loop {
        let more = rig.step();
        let (held, others): (Vec<_>, Vec<_>) =
            rig.jobs.drain(..).partition(|(_, job)| format!("{job:?}").contains("FileJob::Read"));
        let has_others = !others.is_empty();
        reads.extend(held);
        rig.jobs.extend(others);
        rig.run_jobs();
        if !more && !has_others {
            rig.hold_jobs = false;
            return reads;
        }
    }
}

/// Marks the record at `offset` as part of an aborted transaction.
fn mark_aborted(rig: &mut Rig, group: RaftGroupId, offset: i64) {
    let mut record = BatchBuilder::new().producer(7, 0, 0).transactional();
    record.push(0, None, Some(b"aborted"));
    let marker = Marker { commits: false, coordinator_epoch: 0 }.batch(7, 0, 0);
    let partition = rig.shard.context.partitions.get_mut(&group).expect("the partition exists");
    for (number, batch) in (0..).zip([record.build().expect("a batch"), marker]) {
        let info = peek(&batch).expect("a header");
        let info = BatchInfo { base_offset: KafkaOffset(offset + number), ..info };
        partition.producers.apply_batch_or_marker(&info, &batch, RaftIndex(0), 0);
    }
}

/// A waiting fetch is reread whenever its partition grows, even while an earlier file read is still in
/// flight.
#[test]
fn older_read_does_not_drop_aborted_transactions_from_the_response() {
    let limits = ShardLimits { tail_bytes_max: 64 << 10, write_behind_bytes: 1, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 10, 10 << 10);
    let fetch_slice = FetchSlice {
        min_bytes: 1 << 20,
        isolation: Isolation::ReadCommitted,
        ..fetch_slice_of(&[(group, 0)], 500)
    };
    let call = start_waiting_fetch(&mut rig, fetch_slice);
    let mut reads = Vec::new();
    for _ in 0..4 {
        let records = batch_of_values(&[&vec![0; 10 << 10]], 0);
        rig.send(Request::Produce(produce_slice(vec![(group, records)], Acks::All)));
        reads.extend(run_all_but_reads(&mut rig));
        if reads.len() == 1 {
            mark_aborted(&mut rig, group, 11);
        }
    }
    assert!(reads.len() >= 2, "{reads:?}");
    rig.jobs.extend(reads);
    rig.run_jobs();
    rig.advance(500);
    let outcome = outcomes(rig.take_reply(call)).remove(0);
    assert!(offsets_in(&outcome.records).contains(&11), "{outcome:?}");
    assert_eq!(outcome.aborted.len(), 1, "{outcome:?}");
}

#[test]
fn a_read_is_dropped_if_its_partition_was_read_again_without_its_aborted_transactions() {
    const MAX_BYTES: u32 = 150 << 10;
    let limits = ShardLimits { tail_bytes_max: 64 << 10, write_behind_bytes: 1, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let (behind, other) = (rig.create_topic(TOPIC, 2, &[]), rig.group(TOPIC, 1));
    rig.produce_batches(behind, 10, 10 << 10);
    mark_aborted(&mut rig, behind, 5);
    let fetch_slice = FetchSlice {
        min_bytes: MAX_BYTES,
        max_bytes: MAX_BYTES,
        isolation: Isolation::ReadCommitted,
        ..fetch_slice_of(&[(behind, 0), (other, 0)], 500)
    };
    let call = start_waiting_fetch(&mut rig, fetch_slice);
    // The other partition takes the whole limit while the first read is in flight.
    let mut reads = Vec::new();
    for (group, bytes) in [(behind, 1), (other, MAX_BYTES), (behind, 1)] {
        let records = batch_of_values(&[&vec![0; bytes as usize]], 0);
        rig.send(Request::Produce(produce_slice(vec![(group, records)], Acks::All)));
        reads.extend(run_all_but_reads(&mut rig));
    }
    assert_eq!(reads.len(), 1, "{reads:?}");
    rig.jobs.extend(reads);
    rig.advance(500);
    let outcomes = outcomes(rig.take_reply(call));
    assert_eq!(offsets_in(&outcomes[0].records).contains(&5), !outcomes[0].aborted.is_empty());
    assert_eq!(offsets_in(&outcomes[1].records), [0]);
}

#[test]
fn offsets_outside_the_log_are_rejected() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 3, 10);
    assert_eq!(rig.delete_records(group, 1), Ok(KafkaOffset(1)));
    for offset in [-1, 0, 4] {
        assert_eq!(rig.fetch(group, offset).error, ErrorCode::OffsetOutOfRange, "{offset}");
    }
    assert_eq!(rig.fetch(group, 3).error, ErrorCode::None, "the end offset is in range");
    assert_eq!(rig.fetch(RaftGroupId(999), 0).error, ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn fetch_with_another_leader_epoch_is_rejected() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 2, 10);
    let old = epoch(&mut rig, group);
    let mut rig = rig.crash();
    rig.produce_batches(group, 1, 10);
    let new = epoch(&mut rig, group);
    assert!(new > old);
    let fetch = |rig: &mut Rig, item: FetchItem| {
        let slice = FetchSlice { items: vec![item], ..fetch_slice_of(&[], 0) };
        rig.fetch_slice(slice).remove(0)
    };
    for (client_epoch, error) in [
        (old, ErrorCode::FencedLeaderEpoch),
        (LeaderEpoch(new.0 + 1), ErrorCode::UnknownLeaderEpoch),
        (new, ErrorCode::None),
    ] {
        let item = FetchItem { current_epoch: client_epoch, ..fetch_item(group, 0) };
        assert_eq!(fetch(&mut rig, item).error, error);
    }
    let item = FetchItem { last_fetched_epoch: old, ..fetch_item(group, 3) };
    let outcome = fetch(&mut rig, item);
    assert_eq!(outcome.diverging, Some((old, KafkaOffset(2))), "the old epoch ended at 2");
    let item = FetchItem { last_fetched_epoch: old, ..fetch_item(group, 2) };
    assert_eq!(fetch(&mut rig, item).diverging, None);
}

#[test]
fn another_shard_may_end_the_wait() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    let call = start_waiting_fetch(&mut rig, fetch_slice_of(&[(group, 0)], 60_000));
    rig.send(Request::FetchNow { fetch: call });
    rig.run_until_idle();
    assert_eq!(outcomes(rig.take_reply(call))[0].error, ErrorCode::None);
    rig.send(Request::FetchNow { fetch: call });
    rig.run_until_idle();
    assert!(rig.replies.is_empty(), "a repeated FetchNow produces no second reply");
}

#[test]
fn waiting_fetch_completes_when_its_topic_is_deleted() {
    for hold_jobs in [false, true] {
        let limits = ShardLimits { tail_bytes_max: 64 << 10, ..Setup::default().limits };
        let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
        let group = rig.create_topic(TOPIC, 1, &[]);
        rig.produce_batches(group, 10, 10 << 10);
        rig.advance(2_000);
        // With jobs held, a file read and a write are in flight when the topic is deleted.
        rig.hold_jobs = hold_jobs;
        let from = if hold_jobs { 0 } else { 10 };
        let call = rig.send(Request::Fetch(fetch_slice_of(&[(group, from)], 60_000)));
        rig.run_until_idle();
        let name = TopicName(StrBytes::from_static_str(TOPIC));
        let request = DeleteTopicsRequest::default().with_topic_names(vec![name]).with_timeout_ms(1_000);
        rig.admin(ControllerRequest::DeleteTopics(request, 3));
        rig.hold_jobs = false;
        rig.run_jobs();
        rig.run_until_idle();
        let outcome = outcomes(rig.take_reply(call)).remove(0);
        assert!(hold_jobs || outcome.error == ErrorCode::UnknownTopicOrPartition, "{outcome:?}");
        assert!(
            rig.shard.clients.is_empty()
                && rig.shard.context.jobs.is_empty()
                && !rig.shard.storage.has_removed_files()
        );
        assert!(rig.files(TOPIC, 0, "").is_empty());
    }
}

#[test]
fn a_segment_dropped_while_it_is_read_is_out_of_range() {
    let limits = ShardLimits { tail_bytes_max: 256 << 10, ..Setup::default().limits };
    let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[("segment.bytes", "1048576"), ("file.delete.delay.ms", "0")]);
    rig.produce_batches(group, 25, 100 << 10);
    rig.advance(2_000);
    rig.hold_jobs = true;
    let call = rig.send(Request::Fetch(fetch_slice_of(&[(group, 0)], 0)));
    rig.run_until_idle();
    let mut reads = std::mem::take(&mut rig.jobs);
    rig.hold_jobs = false;
    assert_eq!(rig.delete_records(group, 20), Ok(KafkaOffset(20)));
    rig.advance(3_000);
    assert!(!rig.files(TOPIC, 0, ".log").iter().any(|name| name.starts_with("00000000000000000000")));
    rig.jobs.append(&mut reads);
    rig.run_jobs();
    rig.run_until_idle();
    assert_eq!(outcomes(rig.take_reply(call))[0].error, ErrorCode::OffsetOutOfRange);
}

// --- min_bytes

/// Builds a fetch of one partition with these `min_bytes` and `max_bytes`.
fn fetch_with_limits(group: RaftGroupId, offset: i64, min_bytes: u32, max_bytes: u32) -> FetchSlice {
    let mut slice = FetchSlice { min_bytes, ..fetch_slice_of(&[(group, offset)], 5_000) };
    slice.items[0].max_bytes = max_bytes;
    slice
}

#[test]
fn min_bytes_counts_available_bytes_not_the_response_size() {
    let limits = ShardLimits { tail_bytes_max: 256 << 10, ..Setup::default().limits };
    for (limits, is_in_files) in [(Setup::default().limits, false), (limits, true)] {
        let mut rig = Rig::with_setup(Setup { limits, ..Setup::default() });
        let group = rig.create_topic(TOPIC, 1, &[]);
        rig.produce_batches(group, 20, 60_000);
        rig.advance(3_000);
        let is_evicted = rig.shard.context.driver.tail(group).unwrap().first_offset() > KafkaOffset(0);
        assert_eq!(is_evicted, is_in_files);
        // Whole batches of 60 KB never add up to exactly 100 KB.
        let outcome = rig.fetch_slice(fetch_with_limits(group, 0, 100_000, 100_000)).remove(0);
        assert_eq!(offsets_in(&outcome.records), [0], "in files: {is_in_files}");
        let available_bytes = 20 * u32::try_from(outcome.bytes()).unwrap();
        // One file read may also return less than the client's minimum.
        let outcome = rig.fetch_slice(fetch_with_limits(group, 0, available_bytes, 8 << 20)).remove(0);
        assert!(
            outcome.bytes() > 900_000,
            "in files: {is_in_files}, but only {} bytes were returned",
            outcome.bytes()
        );
        // The count is exact across the boundary between files and memory.
        let call = start_waiting_fetch(&mut rig, fetch_with_limits(group, 0, available_bytes + 1, 8 << 20));
        rig.produce_batches(group, 1, 1);
        assert!(rig.take_reply(call).is_some(), "in files: {is_in_files}");
    }
}

#[test]
fn partition_counts_towards_min_bytes_only_up_to_its_max_bytes() {
    let mut rig = Rig::new();
    let first = rig.create_topic(TOPIC, 2, &[]);
    let second = rig.group(TOPIC, 1);
    rig.produce_batches(first, 5, 1_000);
    let mut slice = fetch_with_limits(first, 0, 2_000, 1_500);
    slice.items.push(FetchItem { group: second, ..slice.items[0] });
    let call = start_waiting_fetch(&mut rig, slice);
    rig.produce_batches(second, 1, 300);
    assert!(rig.take_reply(call).is_none(), "1500 bytes plus about 400 bytes are below min_bytes");
    rig.produce_batches(second, 1, 100);
    let found = outcomes(rig.take_reply(call));
    assert_eq!((offsets_in(&found[0].records), offsets_in(&found[1].records)), (vec![0], vec![0, 1]));
}

#[test]
fn a_fetch_in_an_older_segment_does_not_wait() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("segment.bytes", "1048576")]);
    rig.produce_batches(group, 15, 100_000);
    rig.advance(3_000);
    let outcome = rig.fetch_slice(fetch_with_limits(group, 0, 5_000_000, 8 << 20)).remove(0);
    assert!(outcome.bytes() > 0);
    start_waiting_fetch(&mut rig, fetch_with_limits(group, 14, 5_000_000, 8 << 20));
}

#[test]
fn min_bytes_is_counted_across_shards() {
    let mut rig = Rig::new();
    let first = rig.create_topic(TOPIC, 2, &[]);
    let second = rig.group(TOPIC, 1);
    rig.produce_batches(first, 1, 1_000);
    let shared_fetch = Some(SharedFetch::default());
    let part =
        |group| FetchSlice { elsewhere: shared_fetch.clone(), ..fetch_with_limits(group, 0, 2_000, 1 << 20) };
    let one = start_waiting_fetch(&mut rig, part(first));
    let other = start_waiting_fetch(&mut rig, part(second));
    rig.produce_batches(second, 1, 500);
    assert!(rig.replies.is_empty());
    rig.produce_batches(second, 1, 500);
    assert!(rig.take_reply(other).is_some());
    // The requesting shard ends the wait of the other parts.
    rig.handle(Event::Request { call: other, request: Request::FetchNow { fetch: one } });
    rig.run_until_idle();
    assert_eq!(offsets_in(&outcomes(rig.take_reply(one))[0].records), [0]);
}

#[test]
fn a_waiting_fetch_gets_all_partitions_of_a_commit() {
    let mut rig = Rig::new();
    rig.create_topic(TOPIC, 3, &[]);
    let groups = [2, 0, 1].map(|partition| rig.group(TOPIC, partition));
    let call = rig.send(Request::Fetch(fetch_slice_of(&groups.map(|group| (group, 0)), 500)));
    rig.run_until_idle();
    let batches = groups.map(|group| (group, batch_of_values(&[b"value"], WALL_MS)));
    rig.call(Request::Produce(produce_slice(batches.into(), Acks::All)));
    let Some(Reply::Fetch(outcomes)) = rig.take_reply(call) else { panic!("the fetch has its response") };
    assert!(outcomes.iter().all(|outcome| offsets_in(&outcome.records) == [0]), "{outcomes:?}");
}
