//! Tests that compressed batches with an untrusted header are stored, searched and retained as in Kafka.

use bytes::BytesMut;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::{self, BatchInfo};
use chronik_wal::compress::{Compression, CompressionLevels};
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::message::*;

const HOUR_MS: i64 = 3_600_000;
const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// Builds a batch with these record timestamps and `max_timestamp` in its header.
fn batch_of(codec: Compression, times: &[i64], max_timestamp: i64) -> BytesMut {
    let mut builder = BatchBuilder::new().compression(codec, CompressionLevels::default());
    for time in times {
        builder.push(*time, None, Some(b"value"));
    }
    let mut encoded = builder.build().expect("a batch");
    let info = batch::peek(&encoded).expect("a header");
    batch::set_max_timestamp(&mut encoded, &BatchInfo { max_timestamp, ..info });
    encoded
}

/// Builds two batches with a wrong maximum timestamp in the header. kafkajs sends the last record's
/// timestamp, and old versions of sarama send none.
fn batches_with_wrong_max_timestamp(codec: Compression) -> [BytesMut; 2] {
    let times = [WALL_MS, WALL_MS - HOUR_MS];
    [batch_of(codec, &times, WALL_MS - HOUR_MS), batch_of(codec, &times, -1)]
}

fn trusted_produce_request(group: RaftGroupId, records: BytesMut) -> Request {
    let item = ProduceItem { group, records, header: HeaderTrust::Known, transaction: None };
    Request::Produce(ProduceSlice { acks: Acks::All, timeout_ms: 5_000, items: vec![item] })
}

fn outcome(reply: Option<Reply>) -> ProduceOutcome {
    match reply {
        Some(Reply::Produce(mut outcomes)) => outcomes.remove(0),
        other => panic!("expected a reply to Produce, got {other:?}"),
    }
}

#[test]
fn max_timestamp_is_recomputed_from_the_records() {
    for codec in CODECS {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &[]);
        for (offset, records) in (0..).zip(batches_with_wrong_max_timestamp(codec)) {
            let outcome = rig.produce(group, records);
            assert_eq!((outcome.error, outcome.base_offset.0), (ErrorCode::None, 2 * offset), "{codec:?}");
            let stored = rig.fetch(group, 2 * offset).records;
            batch::check_crc(&stored[0]).expect("the CRC matches the corrected header");
            assert_eq!(batch::peek(&stored[0]).expect("a header").max_timestamp, WALL_MS, "{codec:?}");
        }
        for in_files in [false, true] {
            let found = rig.list_offset(group, WALL_MS - 60_000).offset.0;
            assert_eq!(found, 0, "{codec:?}, in files: {in_files}");
            assert_eq!(rig.list_offset(group, -3).offset.0, 0, "{codec:?}, in files: {in_files}");
            rig.advance(2_000);
        }
    }
}

#[test]
fn retention_keeps_fresh_records_whatever_the_header_says() {
    for codec in CODECS {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &[("retention.ms", "1800000"), ("file.delete.delay.ms", "0")]);
        for records in batches_with_wrong_max_timestamp(codec) {
            assert_eq!(rig.produce(group, records).error, ErrorCode::None);
        }
        rig.advance(700_000);
        assert_eq!(rig.list_offset(group, -2).offset.0, 0, "{codec:?}");
        rig.advance(1_500_000);
        assert_eq!(rig.list_offset(group, -2).offset.0, 4, "{codec:?}: the records have expired");
    }
}

#[test]
fn timestamps_out_of_bounds_are_rejected_record_by_record() {
    let bounds = [("message.timestamp.before.max.ms", "60000"), ("message.timestamp.after.max.ms", "60000")];
    for codec in CODECS {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &bounds);
        let past_times = [WALL_MS, WALL_MS - HOUR_MS];
        let future_times = [WALL_MS, WALL_MS + HOUR_MS];
        for (records, is_header_trusted) in [
            (batch_of(codec, &past_times, WALL_MS), true),
            (batch_of(codec, &past_times, -1), false),
            (batch_of(codec, &future_times, WALL_MS + HOUR_MS), true),
            (batch_of(codec, &future_times, WALL_MS), false),
        ] {
            let rejected = match is_header_trusted {
                true => {
                    let call = rig.send(trusted_produce_request(group, records));
                    rig.run_until_idle();
                    outcome(rig.take_reply(call))
                }
                false => rig.produce(group, records),
            };
            assert_eq!(rejected.error, ErrorCode::InvalidTimestamp, "{codec:?}");
            let indexes: Vec<i32> = rejected.record_errors.iter().map(|error| error.0).collect();
            assert_eq!(indexes, [1], "{codec:?}");
        }
        assert_eq!(rig.list_offset(group, -1).offset.0, 0, "no rejected batch is stored");
    }
}

#[test]
fn undecodable_batch_is_rejected() {
    for codec in CODECS {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &[]);
        let mut records = batch_of(codec, &[WALL_MS, WALL_MS], -1);
        let info = batch::peek(&records).expect("a header");
        records[batch::HEADER_BYTES..].fill(0xa5);
        // Give the corrupt batch a valid CRC.
        batch::set_max_timestamp(&mut records, &BatchInfo { max_timestamp: WALL_MS, ..info });
        assert_eq!(rig.produce(group, records).error, ErrorCode::InvalidRecord, "{codec:?}");
        assert_eq!(rig.list_offset(group, -1).offset.0, 0);
    }
}

#[test]
fn validation_delays_later_batches_of_the_same_partition_only() {
    let mut rig = Rig::new();
    let (group, other) = (rig.create_topic(TOPIC, 1, &[]), rig.create_topic("other", 1, &[]));
    rig.hold_jobs = true;
    let first = rig.send(Request::Produce(produce_slice(
        vec![(group, batches_with_wrong_max_timestamp(Compression::Lz4)[1].clone())],
        Acks::All,
    )));
    let second = rig.send(trusted_produce_request(group, batch_of_values(&[b"plain"], WALL_MS)));
    let other_partition_call =
        rig.send(trusted_produce_request(other, batch_of(Compression::Lz4, &[WALL_MS, WALL_MS], WALL_MS)));
    rig.run_until_idle();
    assert!(rig.take_reply(first).is_none() && rig.take_reply(second).is_none());
    assert_eq!(
        outcome(rig.take_reply(other_partition_call)).error,
        ErrorCode::None,
        "a trusted header needs no helper thread"
    );
    assert!(rig.shard.context.memory.validating_bytes > 0, "queued batches count against the memory budget");
    rig.hold_jobs = false;
    rig.run_until_idle();
    assert_eq!(outcome(rig.take_reply(first)).base_offset.0, 0);
    assert_eq!(outcome(rig.take_reply(second)).base_offset.0, 2);
    assert_eq!(rig.shard.context.memory.validating_bytes, 0);
}

#[test]
fn the_rest_of_a_request_waits_for_the_next_step_after_many_records() {
    for (record_count, is_step_full) in [(1_i32, false), (200_000, true)] {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &[]);
        let later = batch_of_values(&[b"plain"], WALL_MS);
        // Only the header's last field claims that many records, so that the WAL has space for the batch.
        let mut first = later.clone();
        first[batch::HEADER_BYTES - 4..batch::HEADER_BYTES].copy_from_slice(&record_count.to_be_bytes());
        let call = rig.send(Request::Produce(produce_slice(vec![(group, first), (group, later)], Acks::All)));
        assert_eq!(rig.shard.clients.end_step(), is_step_full);
        rig.run_until_idle();
        let Some(Reply::Produce(outcomes)) = rig.take_reply(call) else { panic!("no reply to Produce") };
        assert_eq!(outcomes[1].error, ErrorCode::None);
    }
}

#[test]
fn an_overloaded_queue_converts_only_batches_that_have_time_left() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("compression.type", "gzip")]);
    rig.hold_jobs = true;
    let send_and_wait = |wait_ms| {
        let call = rig.send(trusted_produce_request(group, batch_of_values(&[b"plain"], WALL_MS)));
        rig.advance(wait_ms);
        call
    };
    let calls = [10, 10, 2_600, 10, 10].map(send_and_wait);
    rig.hold_jobs = false;
    rig.advance(100);
    let (written, late) = (ErrorCode::None, ErrorCode::RequestTimedOut);
    assert_eq!(
        calls.map(|call| outcome(rig.take_reply(call)).error),
        [written, late, late, written, written]
    );
    assert_eq!(rig.list_offset(group, -1).offset.0, 3);
    assert_eq!(rig.shard.context.memory.validating_bytes, 0);
}

#[test]
fn a_late_batch_takes_the_later_batches_of_its_producer_with_it() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("compression.type", "gzip")]);
    rig.hold_jobs = true;
    let send_and_wait = |(producer_id, sequence, wait_ms)| {
        let mut builder = BatchBuilder::new().producer(producer_id, 0, sequence);
        builder.push(WALL_MS, None, Some(b"value"));
        let call = rig.send(trusted_produce_request(group, builder.build().unwrap()));
        rig.advance(wait_ms);
        call
    };
    let calls = [(1, 0, 10), (2, 0, 1_300), (1, 1, 10), (2, 1, 1_300)].map(send_and_wait);
    rig.hold_jobs = false;
    rig.advance(100);
    let (written, late) = (ErrorCode::None, ErrorCode::RequestTimedOut);
    assert_eq!(calls.map(|call| outcome(rig.take_reply(call)).error), [written, late, written, late]);
}

#[test]
fn batch_that_times_out_during_validation_is_never_written() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.hold_jobs = true;
    let [records, _] = batches_with_wrong_max_timestamp(Compression::Zstd);
    let slice = ProduceSlice { timeout_ms: 100, ..produce_slice(vec![(group, records)], Acks::All) };
    let call = rig.send(Request::Produce(slice));
    rig.advance(150);
    assert_eq!(outcome(rig.take_reply(call)).error, ErrorCode::RequestTimedOut);
    rig.hold_jobs = false;
    rig.advance(150);
    assert_eq!(rig.list_offset(group, -1).offset.0, 0);
    assert_eq!(rig.shard.context.memory.validating_bytes, 0);
}
