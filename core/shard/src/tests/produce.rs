//! Tests of Produce: when batches are acknowledged, rejected or delayed.

use chronik_net_codec::ErrorCode;
use chronik_wal::batch;
use chronik_wal::compress::{Compression, DecompressCaps};
use chronik_wal::disk::sim::SimFaults;
use chronik_wal::records::Records;
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::ShardLimits;
use crate::message::*;
use crate::report::ReportScope;

fn small_memory_setup() -> Setup {
    let limits = ShardLimits { tail_bytes_max: 64 << 10, ..Setup::default().limits };
    Setup { limits, ..Setup::default() }
}

fn outcomes(reply: Option<Reply>) -> Vec<ProduceOutcome> {
    match reply {
        Some(Reply::Produce(outcomes)) => outcomes,
        other => panic!("expected a reply to Produce, got {other:?}"),
    }
}

#[test]
fn nothing_is_acknowledged_before_its_wal_write_is_durable() {
    for acks in [Acks::None, Acks::Leader, Acks::All] {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &[]);
        rig.hold_wal_writes = true;
        let call = rig.send(Request::Produce(produce_slice(
            vec![(group, batch_of_values(&[b"a", b"b"], WALL_MS))],
            acks,
        )));
        rig.run_until_idle();
        assert!(rig.wal_write.is_some(), "the batch's WAL write is in flight");
        assert!(rig.take_reply(call).is_none(), "{acks:?} is not answered before the batch is on disk");
        assert_eq!(rig.fetch(group, 0).high_watermark.0, 0, "the batch is not readable before it is on disk");
        rig.hold_wal_writes = false;
        rig.complete_wal_write();
        rig.run_until_idle();
        let outcomes = outcomes(rig.take_reply(call));
        assert_eq!((outcomes[0].error, outcomes[0].base_offset.0), (ErrorCode::None, 0));
        assert_eq!(rig.fetch(group, 0).high_watermark.0, 2);
        let mut rig = rig.crash();
        assert_eq!(rig.read_all(group, 0), [0, 1], "an acknowledged record outlives a power cut");
    }
}

#[test]
fn a_retried_batch_is_deduplicated() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    let send = |rig: &mut Rig, epoch, sequence, count| {
        let outcome = rig.produce(group, idempotent_batch(5, epoch, sequence, count));
        (outcome.error, outcome.base_offset.0)
    };
    assert_eq!(send(&mut rig, 0, 0, 2), (ErrorCode::None, 0));
    assert_eq!(send(&mut rig, 0, 0, 2), (ErrorCode::None, 0), "the retry gets the original offset");
    assert_eq!(send(&mut rig, 0, 9, 1).0, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(send(&mut rig, 0, 2, 1), (ErrorCode::None, 2));
    assert_eq!(send(&mut rig, 1, 0, 1), (ErrorCode::None, 3));
    assert_eq!(send(&mut rig, 0, 3, 1).0, ErrorCode::InvalidProducerEpoch);
    let mut rig = rig.crash();
    assert_eq!(send(&mut rig, 1, 0, 1), (ErrorCode::None, 3), "the retry is also deduplicated after a crash");
    assert_eq!(rig.read_all(group, 0), [0, 1, 2, 3]);
}

/// Mirroring tools and stream processors write old event timestamps, and a batch emptied by compaction has no
/// timestamp.
#[test]
fn producer_recovered_from_files_is_kept_regardless_of_record_timestamps() {
    const DAY_MS: u64 = 86_400_000;
    for timestamp in [WALL_MS, WALL_MS - 30 * DAY_MS as i64, -1] {
        let mut rig = Rig::new();
        let group = rig.create_topic(TOPIC, 1, &[("retention.ms", "-1")]);
        let send = |rig: &mut Rig| {
            let mut batch = chronik_wal::records::BatchBuilder::new().producer(5, 0, 0);
            batch.push(timestamp, None, Some(b"value"));
            rig.produce(group, batch.build().expect("a batch")).base_offset.0
        };
        assert_eq!(send(&mut rig), 0);
        rig.checkpoint(group);
        let mut rig = rig.crash();
        rig.advance(DAY_MS / 24);
        assert_eq!(
            send(&mut rig),
            0,
            "the retry gets the original offset, with record timestamp {timestamp}"
        );
        rig.now.wall_ms += DAY_MS as i64;
        rig.advance(DAY_MS / 24);
        assert_eq!(send(&mut rig), 1, "the producer expires after producer.id.expiration.ms");
    }
}

#[test]
fn retry_of_a_batch_in_flight_waits_for_the_same_entry() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.hold_wal_writes = true;
    let send = || Request::Produce(produce_slice(vec![(group, idempotent_batch(5, 0, 0, 1))], Acks::All));
    let calls = [rig.send(send()), rig.send(send())];
    rig.run_until_idle();
    assert!(rig.replies.is_empty());
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    for call in calls {
        let outcomes = outcomes(rig.take_reply(call));
        assert_eq!((outcomes[0].error, outcomes[0].base_offset.0), (ErrorCode::None, 0));
    }
    assert_eq!(rig.read_all(group, 0), [0]);
}

#[test]
fn retry_gets_the_log_append_time_of_the_original_batch() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("message.timestamp.type", "LogAppendTime")]);
    let send = || Request::Produce(produce_slice(vec![(group, idempotent_batch(5, 0, 0, 1))], Acks::All));
    rig.hold_wal_writes = true;
    rig.now.wall_ms += 77;
    let appended_ms = rig.now.wall_ms;
    let first = rig.send(send());
    rig.run_until_idle();
    rig.now.wall_ms += 1_000;
    let in_flight = rig.send(send());
    rig.run_until_idle();
    rig.hold_wal_writes = false;
    rig.complete_wal_write();
    rig.run_until_idle();
    let applied = rig.send(send());
    rig.run_until_idle();
    for call in [first, in_flight, applied] {
        let outcome = outcomes(rig.take_reply(call)).remove(0);
        assert_eq!((outcome.error, outcome.log_append_time_ms), (ErrorCode::None, appended_ms));
    }
}

#[test]
fn a_batch_beyond_the_topics_limit_is_rejected() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("max.message.bytes", "1000")]);
    assert_eq!(rig.produce(group, batch_of_size(2_000)).error, ErrorCode::MessageTooLarge);
    assert_eq!(rig.produce(group, batch_of_size(500)).base_offset.0, 0, "the rejected batch used no offset");
}

#[test]
fn topic_compression_and_timestamp_type_override_the_batch() {
    let mut rig = Rig::new();
    let configs = [("compression.type", "gzip"), ("message.timestamp.type", "LogAppendTime")];
    let group = rig.create_topic(TOPIC, 1, &configs);
    rig.now.wall_ms += 77;
    let now_ms = rig.now.wall_ms;
    let outcome = rig.produce(group, batch_of_size(5_000));
    assert_eq!((outcome.error, outcome.log_append_time_ms), (ErrorCode::None, now_ms));
    let records = rig.fetch(group, 0).records;
    let info = batch::peek(&records[0]).expect("a batch");
    assert_eq!(info.compression().ok(), Some(Compression::Gzip));
    assert!(records[0].len() < 1_000);
    let opened = Records::open(&records[0], &DecompressCaps::default()).expect("records");
    let record = opened.into_iter().next().expect("one").expect("sound");
    assert_eq!((record.timestamp, record.value.map(<[u8]>::len)), (now_ms, Some(5_000)));
}

#[test]
fn single_replica_satisfies_a_higher_min_insync_replicas() {
    let mut rig = Rig::new();
    let group = rig.create_topic(TOPIC, 1, &[("min.insync.replicas", "2")]);
    for acks in [Acks::All, Acks::Leader] {
        assert_eq!(rig.produce_with(group, batch_of_size(1), acks).error, ErrorCode::None);
    }
    let totals = rig.shard.report(&ReportScope::default()).totals;
    assert_eq!((totals.under_min_isr, totals.at_min_isr), (0, 1));
    assert_eq!(rig.produce(RaftGroupId(999), batch_of_size(1)).error, ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn stalled_batches_keep_their_order_and_time_out_individually() {
    let mut rig = Rig::with_setup(small_memory_setup());
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.hold_jobs = true;
    rig.produce_batches(group, 2, 20 << 10);
    let send_stalled_batch = |rig: &mut Rig, timeout_ms| {
        let slice = produce_slice(vec![(group, batch_of_size(30 << 10))], Acks::All);
        let call = rig.send(Request::Produce(ProduceSlice { timeout_ms, ..slice }));
        rig.run_until_idle();
        assert!(rig.take_reply(call).is_none(), "the batch waits for memory");
        call
    };
    let (long, short, other) = (
        send_stalled_batch(&mut rig, 5_000),
        send_stalled_batch(&mut rig, 100),
        send_stalled_batch(&mut rig, 4_000),
    );
    rig.advance(100);
    assert_eq!(outcomes(rig.take_reply(short))[0].error, ErrorCode::RequestTimedOut);
    assert!(rig.take_reply(long).is_none(), "the request with the longer timeout is still waiting");
    rig.hold_jobs = false;
    rig.run_jobs();
    rig.advance(2_000);
    assert_eq!(outcomes(rig.take_reply(long))[0].base_offset.0, 2, "the oldest batch gets the first offset");
    assert_eq!(
        outcomes(rig.take_reply(other))[0].base_offset.0,
        3,
        "the batch that timed out gets no offset"
    );
    assert!(rig.shard.clients.is_empty());
}

#[test]
fn request_larger_than_the_wal_capacity_succeeds() {
    let mut rig = Rig::new();
    rig.create_topic(TOPIC, 4, &[]);
    let batches = (0..4).map(|number| (rig.group(TOPIC, number), batch_of_size(700 << 10))).collect();
    let call = rig.send(Request::Produce(produce_slice(batches, Acks::All)));
    rig.advance(1_000);
    let errors: Vec<_> = outcomes(rig.take_reply(call)).iter().map(|outcome| outcome.error).collect();
    assert_eq!(errors, [ErrorCode::None; 4]);
}

#[test]
fn requests_in_one_step_share_the_memory_budget() {
    let mut rig = Rig::with_setup(small_memory_setup());
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.hold_jobs = true;
    for _ in 0..20 {
        rig.send(Request::Produce(produce_slice(vec![(group, batch_of_size(10 << 10))], Acks::All)));
    }
    rig.run_until_idle();
    assert!(rig.replies.len() >= 4, "the batches that fit are acknowledged");
    assert!(
        rig.shard.context.driver.tail_bytes() <= 64 << 10,
        "{} bytes in memory exceed the budget",
        rig.shard.context.driver.tail_bytes()
    );
}

#[test]
fn full_disk_rejects_produce_immediately_and_recovers_automatically() {
    let mut rig = Rig::with_setup(small_memory_setup());
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 1, 1 << 10);
    rig.advance(1_000);
    rig.disk.set_faults(SimFaults { capacity: Some(1), ..SimFaults::default() });
    let mut accepted = 1;
    let rejected = (0..500).find_map(|_| {
        rig.advance(10);
        let call =
            rig.send(Request::Produce(produce_slice(vec![(group, batch_of_size(10 << 10))], Acks::All)));
        rig.advance(1_200);
        let outcome = outcomes(rig.take_reply(call)).remove(0);
        accepted += i64::from(outcome.error == ErrorCode::None);
        (outcome.error != ErrorCode::None).then_some(outcome.error)
    });
    assert_eq!(
        rejected,
        Some(ErrorCode::KafkaStorageError),
        "the batch is rejected without waiting for the request's timeout"
    );
    assert_eq!(rig.read_all(group, 0).len() as i64, accepted, "reads continue on a full disk");
    rig.disk.set_faults(SimFaults::default());
    rig.advance(3_000);
    assert_eq!(rig.produce(group, batch_of_size(10 << 10)).base_offset.0, accepted);
    assert_eq!(rig.fatal, None);
    let mut rig = rig.crash();
    assert_eq!(rig.read_all(group, 0).len() as i64, accepted + 1);
}
