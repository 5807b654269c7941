//! Sends well-formed but invalid requests. Each must get the error that Apache Kafka returns, and the
//! connection must stay usable. Run with `CHRONIK_TEST_SUBJECT=kafka` to check the expectations against
//! Kafka.

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use chronik_net::codec::{ApiKey, ErrorCode, ProducePartitionResponse};
use chronik_tests::records::{batch, now_ms};
use chronik_tests::subject::BrokerUnderTest;
use chronik_tests::topics::{create, str_bytes, try_create};
use chronik_tests::wire::{Connection, produce_request};
use chronik_wal::compress::{Compression, CompressionLevels};
use chronik_wal::records::BatchBuilder;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    BrokerId, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, ListOffsetsRequest,
    ListOffsetsResponse, TopicName,
};

// Byte offsets of fields in a record batch.
const LENGTH_AT: usize = 8;
const MAGIC_AT: usize = 16;
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const LAST_DELTA_AT: usize = 23;
const MAX_TIMESTAMP_AT: usize = 35;
const COUNT_AT: usize = 57;
const RECORDS_AT: usize = 61;

const HOUR_MS: i64 = 3_600_000;

fn with_crc(mut batch: BytesMut) -> BytesMut {
    let crc = crc32c::crc32c(&batch[ATTRIBUTES_AT..]);
    batch[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
    batch
}

fn put_i32(mut batch: BytesMut, at: usize, value: i32) -> BytesMut {
    batch[at..at + 4].copy_from_slice(&value.to_be_bytes());
    batch
}

fn valid() -> BytesMut {
    batch(&["one", "two", "three"])
}

/// Returns batches that each have one defect, with the expected error.
fn invalid_batches() -> Vec<(&'static str, BytesMut, ErrorCode)> {
    let mut flipped = valid();
    *flipped.last_mut().expect("a batch has bytes") ^= 1;
    let length = i32::try_from(valid().len() - 12).expect("a small batch");
    let mut two_batches = valid();
    two_batches.extend_from_slice(&valid());
    let mut old_magic = valid();
    old_magic[MAGIC_AT] = 1;
    let mut control = valid();
    control[ATTRIBUTES_AT + 1] |= 0x20;
    let mut future = BatchBuilder::new();
    future.push(now_ms() + 7_200_000, None, Some(b"two hours ahead"));
    vec![
        ("wrong CRC", flipped, ErrorCode::CorruptMessage),
        ("size larger than the batch", put_i32(valid(), LENGTH_AT, length + 100), ErrorCode::InvalidRecord),
        ("size zero", put_i32(valid(), LENGTH_AT, 0), ErrorCode::CorruptMessage),
        ("negative size", put_i32(valid(), LENGTH_AT, -1), ErrorCode::CorruptMessage),
        ("two batches", two_batches, ErrorCode::InvalidRecord),
        ("magic 1", old_magic, ErrorCode::InvalidRecord),
        ("a control batch", with_crc(control), ErrorCode::InvalidRecord),
        ("count too large", with_crc(put_i32(valid(), COUNT_AT, 4)), ErrorCode::InvalidRecord),
        ("count INT_MAX", with_crc(put_i32(valid(), COUNT_AT, i32::MAX)), ErrorCode::InvalidRecord),
        ("negative count", with_crc(put_i32(valid(), COUNT_AT, -1)), ErrorCode::InvalidRecord),
        ("last offset too large", with_crc(put_i32(valid(), LAST_DELTA_AT, 9)), ErrorCode::InvalidRecord),
        ("a timestamp two hours ahead", future.build().expect("a valid batch"), ErrorCode::InvalidTimestamp),
        ("too large", batch(&[vec![7; 1_100_000]]), ErrorCode::MessageTooLarge),
    ]
}

fn produce(connection: &mut Connection, topic: &str, batch: BytesMut) -> ProducePartitionResponse {
    connection.produce(topic, 0, batch).expect("a response")
}

#[test]
fn invalid_batches_are_rejected_and_the_next_is_accepted() {
    let broker = BrokerUnderTest::start("wrong-batches");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("wrong");
    let mut differences = Vec::new();
    for (what, batch, expected) in invalid_batches() {
        match connection.produce("wrong", 0, batch) {
            Ok(response) if response.error == expected => {}
            Ok(response) => {
                differences.push(format!("{what}: got {:?}, expected {expected:?}", response.error))
            }
            Err(error) => {
                differences.push(format!("{what}: got {error}, expected {expected:?}"));
                connection = Connection::open(&broker.address());
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    let response = produce(&mut connection, "wrong", valid());
    assert_eq!((response.error, response.base_offset), (ErrorCode::None, 0), "no invalid batch was appended");
}

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// Builds two records, the second an hour older than the first, with `max_timestamp` in the batch header.
fn batch_with_max_timestamp(codec: Compression, now: i64, max_timestamp: i64) -> BytesMut {
    let mut builder = BatchBuilder::new().compression(codec, CompressionLevels::default());
    builder.push(now, None, Some(b"new")).push(now - HOUR_MS, None, Some(b"late"));
    let mut batch_bytes = builder.build().expect("a valid batch");
    batch_bytes[MAX_TIMESTAMP_AT..MAX_TIMESTAMP_AT + 8].copy_from_slice(&max_timestamp.to_be_bytes());
    with_crc(batch_bytes)
}

/// Returns the first offset whose timestamp is at or after `timestamp`.
fn offset_by_time(connection: &mut Connection, topic: &str, timestamp: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
    let topic =
        ListOffsetsTopic::default().with_name(TopicName(str_bytes(topic))).with_partitions(vec![partition]);
    let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    let response: ListOffsetsResponse =
        connection.request(ApiKey::ListOffsets, 7, &request).expect("a response");
    response.topics[0].partitions[0].offset
}

/// Some clients send a wrong maximum timestamp in the batch header. kafkajs uses the last record's timestamp,
/// and sarama before 1.45.1 does not set the field.
#[test]
fn wrong_max_timestamp_is_corrected() {
    let broker = BrokerUnderTest::start("greatest-timestamp");
    let mut connection = Connection::open(&broker.address());
    let now = now_ms();
    for codec in CODECS {
        for (what, wrong) in [("last", now - HOUR_MS), ("none", -1), ("later", now + HOUR_MS / 2)] {
            let topic = format!("{codec:?}-{what}");
            connection.ensure_topic(&topic);
            let response = produce(&mut connection, &topic, batch_with_max_timestamp(codec, now, wrong));
            assert_eq!((response.error, response.base_offset), (ErrorCode::None, 0), "{topic}");
            assert_eq!(offset_by_time(&mut connection, &topic, now - 60_000), 0, "{topic}");
            assert_eq!(offset_by_time(&mut connection, &topic, now + 1), -1, "{topic}");
            assert_eq!(
                offset_by_time(&mut connection, &topic, -3),
                0,
                "{topic}: the offset of the record with the highest timestamp"
            );
        }
        let topic = format!("{codec:?}-bounded");
        create(&mut connection, &topic, 1, &[("message.timestamp.before.max.ms", "60000")]);
        let response = produce(&mut connection, &topic, batch_with_max_timestamp(codec, now, now));
        let indexes: Vec<i32> = response.record_errors.iter().map(|error| error.batch_index).collect();
        assert_eq!((response.error, indexes), (ErrorCode::InvalidTimestamp, vec![1]), "{topic}");
    }
}

/// Uses batches that have a valid CRC but one of these defects: a garbage payload, a truncated payload, or a
/// wrong record count in the header.
#[test]
fn compressed_records_that_cannot_be_read_are_rejected() {
    let broker = BrokerUnderTest::start("unreadable");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("unreadable");
    let mut differences = Vec::new();
    for codec in CODECS {
        let valid = || batch_with_max_timestamp(codec, now_ms(), -1);
        let mut garbage = valid();
        garbage[RECORDS_AT..].fill(0xa5);
        let mut short = valid();
        short.truncate(short.len() - 3);
        let length = i32::try_from(short.len() - 12).expect("a small batch");
        let more = put_i32(put_i32(valid(), COUNT_AT, 3), LAST_DELTA_AT, 2);
        let fewer = put_i32(put_i32(valid(), COUNT_AT, 1), LAST_DELTA_AT, 0);
        for (what, batch) in [
            ("rubbish", garbage),
            ("cut short", put_i32(short, LENGTH_AT, length)),
            ("more", more),
            ("fewer", fewer),
        ] {
            let error = produce(&mut connection, "unreadable", with_crc(batch)).error;
            // Kafka lets its decoders' exceptions propagate and returns UNKNOWN_SERVER_ERROR.
            let is_expected_kafka_error =
                matches!(broker, BrokerUnderTest::Kafka(_)) && error == ErrorCode::UnknownServerError;
            if error != ErrorCode::InvalidRecord && !is_expected_kafka_error {
                differences.push(format!("{codec:?}, {what}: {error:?}"));
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert_eq!(
        produce(&mut connection, "unreadable", valid()).base_offset,
        0,
        "no invalid batch was appended"
    );
}

/// Sends a few kilobytes that decompress to 300 MB. If the broker must decompress the batch (the topic
/// requires another codec), it rejects it. Otherwise it accepts the batch unchanged. Memory stays bounded
/// either way.
#[test]
#[ignore = "slow: run tests/run-ignored"]
fn decompression_bomb_uses_bounded_memory() {
    let mut broker = BrokerUnderTest::start("bomb");
    let mut connection = Connection::open(&broker.address());
    create(&mut connection, "bomb", 1, &[("compression.type", "lz4")]);
    let before = broker.process().peak_resident_bytes();
    for codec in [Compression::Gzip, Compression::Zstd] {
        let response = produce(&mut connection, "bomb", bomb(codec));
        assert_ne!(response.error, ErrorCode::None, "a {codec:?} decompression bomb must be rejected");
    }
    let growth = broker.process().peak_resident_bytes() - before;
    if matches!(broker, BrokerUnderTest::Chronik(_)) {
        // Decompression of a batch is limited to 128 MiB.
        assert!(growth < 192 << 20, "memory grew by {} MiB", growth >> 20);
    }
    assert_eq!(
        produce(&mut connection, "bomb", valid()).error,
        ErrorCode::None,
        "the next batch must be accepted"
    );
}

/// Builds a batch with one record of 300 MB of zeros, which compresses to less than max.message.bytes.
fn bomb(codec: Compression) -> BytesMut {
    let mut builder = BatchBuilder::new().compression(codec, CompressionLevels::default());
    let zeros = vec![0; 300_000_000];
    builder.push(now_ms(), None, Some(&zeros));
    let bomb = builder.build().expect("a valid batch");
    assert!(bomb.len() < 1_000_000, "the bomb of {codec:?} has {} bytes", bomb.len());
    bomb
}

#[test]
fn unknown_partitions_bad_offsets_and_invalid_acks_are_rejected() {
    let broker = BrokerUnderTest::start("unknown");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("known");
    let response = produce(&mut connection, "unknown", valid());
    assert_eq!(response.error, ErrorCode::UnknownTopicOrPartition, "a topic that does not exist");
    let response = connection.produce("known", 7, valid()).expect("a response");
    assert_eq!(response.error, ErrorCode::UnknownTopicOrPartition, "a partition that does not exist");
    let response = connection.produce("known", -1, valid()).expect("a response");
    assert_eq!(response.error, ErrorCode::UnknownTopicOrPartition, "a negative partition");
    let header = connection.next_header(ApiKey::Produce, 9);
    let frame = produce_request("known", 0, valid(), 5).encode(&header).expect("a frame");
    connection.send_raw(&frame.to_contiguous()).expect("a frame can be sent");
    let response = connection.produce_response(&header).expect("a response");
    assert_eq!(response.error, ErrorCode::InvalidRequiredAcks, "acks=5");
    for (offset, expected) in
        [(-1, ErrorCode::OffsetOutOfRange), (1, ErrorCode::OffsetOutOfRange), (0, ErrorCode::None)]
    {
        let response = connection.fetch("known", 0, offset, 0).expect("a response");
        assert_eq!(response.error, expected, "fetch at {offset} of an empty partition");
    }
    for (topic, partition) in [("unknown", 0), ("known", 7)] {
        let response = connection.fetch(topic, partition, 0, 0).expect("a response");
        assert_eq!(response.error, ErrorCode::UnknownTopicOrPartition, "fetch of {topic}-{partition}");
    }
}

/// A batch's attributes must be permitted by the request that carries it.
#[test]
fn rejects_batch_attributes_that_the_request_does_not_allow() {
    let broker = BrokerUnderTest::start("not-allowed");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("allowed");
    let id = connection.init_producer_id();
    let mut send = |version, batch| {
        let header = connection.next_header(ApiKey::Produce, version);
        let frame = produce_request("allowed", 0, batch, -1).encode(&header).expect("a frame");
        connection.send_raw(&frame.to_contiguous()).expect("a frame can be sent");
        let response = connection.produce_response(&header).expect("a response");
        (response.error, response.base_offset)
    };
    let build_batch = |mut builder: BatchBuilder| {
        builder.push(now_ms(), None, Some(b"value"));
        builder.build().expect("a valid batch")
    };
    let compressed_batch =
        |codec| build_batch(BatchBuilder::new().compression(codec, CompressionLevels::default()));
    for version in [3, 6] {
        let rejected = (ErrorCode::UnsupportedCompressionType, -1);
        assert_eq!(send(version, compressed_batch(Compression::Zstd)), rejected, "zstd in version {version}");
    }
    assert_eq!(send(6, compressed_batch(Compression::Lz4)), (ErrorCode::None, 0), "lz4 in version 6");
    assert_eq!(send(7, compressed_batch(Compression::Zstd)), (ErrorCode::None, 1), "zstd in version 7");
    for version in [3, 9] {
        let batch = build_batch(BatchBuilder::new().producer(id, 0, 0).transactional());
        let rejected = (ErrorCode::TransactionalIdAuthorizationFailed, -1);
        assert_eq!(
            send(version, batch),
            rejected,
            "a transactional batch in a request without a transactional id"
        );
    }
    let response = connection.fetch("allowed", 0, 0, 0).expect("a response");
    assert_eq!(response.high_watermark, 2, "no rejected batch was appended");
}

/// acks=0 has no response, so the broker signals an error by closing the connection.
#[test]
fn an_error_with_acks_0_closes_the_connection() {
    let broker = BrokerUnderTest::start("acks-0");
    let mut connection = Connection::open(&broker.address());
    let header = connection.next_header(ApiKey::Produce, 9);
    let frame = produce_request("unknown", 0, valid(), 0).encode(&header).expect("a frame");
    connection.send_raw(&frame.to_contiguous()).expect("a frame can be sent");
    assert!(connection.closes_within(Duration::from_secs(5)), "the connection is closed");
}

/// Each negative ListOffsets timestamp has a special meaning, and is supported only from a certain version.
#[test]
fn special_timestamps_are_rejected_before_their_list_offsets_version() {
    let broker = BrokerUnderTest::start("times");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("times");
    assert_eq!(produce(&mut connection, "times", valid()).error, ErrorCode::None);
    let mut send = |version, timestamp| {
        let partition = ListOffsetsPartition::default().with_timestamp(timestamp);
        let topic = ListOffsetsTopic::default()
            .with_name(TopicName(str_bytes("times")))
            .with_partitions(vec![partition]);
        let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
        let response: ListOffsetsResponse =
            connection.request(ApiKey::ListOffsets, version, &request).expect("a response");
        let partition_response = &response.topics[0].partitions[0];
        (partition_response.error_code, partition_response.offset)
    };
    let unsupported = (ErrorCode::UnsupportedVersion.code(), -1);
    for (timestamp, min_version, offset) in [(-1, 1, 3), (-2, 1, 0), (-3, 7, 0), (-4, 8, 0), (-5, 9, -1)] {
        assert_eq!(
            send(min_version, timestamp),
            (0, offset),
            "timestamp {timestamp} must be supported in version {min_version}"
        );
        if min_version > 1 {
            assert_eq!(
                send(min_version - 1, timestamp),
                unsupported,
                "timestamp {timestamp} must be rejected before version {min_version}"
            );
        }
    }
    assert_eq!([send(10, -6), send(10, -7)], [unsupported; 2]);
}

/// For an idempotent producer, a duplicate gets its original offset, a sequence gap is rejected, and an older
/// epoch is fenced.
#[test]
fn sequences_out_of_order() {
    use chronik_tests::records::idempotent_batch;
    let broker = BrokerUnderTest::start("sequences");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("sequences");
    let id = connection.init_producer_id();
    let mut send = |epoch, sequence| {
        let response =
            produce(&mut connection, "sequences", idempotent_batch(id, epoch, sequence, &["a", "b"]));
        (response.error, response.base_offset)
    };
    for n in 0..6 {
        assert_eq!(send(0, n * 2), (ErrorCode::None, i64::from(n) * 2), "in order");
    }
    assert_eq!(send(0, 10), (ErrorCode::None, 10), "a duplicate of the last batch gets its original offset");
    assert_eq!(
        send(0, 2),
        (ErrorCode::None, 2),
        "a duplicate of the fifth most recent batch gets its original offset"
    );
    assert_eq!(send(0, 20).0, ErrorCode::OutOfOrderSequenceNumber, "a sequence gap is rejected");
    assert_eq!(send(0, 12), (ErrorCode::None, 12), "the next sequence is accepted");
    assert_eq!(send(1, 0), (ErrorCode::None, 14), "a newer epoch must start at sequence 0");
    assert_eq!(send(0, 14).0, ErrorCode::InvalidProducerEpoch, "the older epoch is fenced");
    assert_eq!(
        send(2, 5).0,
        ErrorCode::OutOfOrderSequenceNumber,
        "a newer epoch must not start at sequence 5"
    );
}

#[test]
fn invalid_topic_names_and_configs_are_rejected() {
    let broker = BrokerUnderTest::start("names");
    let mut connection = Connection::open(&broker.address());
    let long = "x".repeat(250);
    for name in ["..", ".", "", "a/b", "../../etc/passwd", "a b", "ü", "a\0b", long.as_str()] {
        assert_eq!(try_create(&mut connection, name, 1, &[]), 17, "topic {name:?}");
        let response = connection.metadata(name, true).expect("a Metadata response");
        assert_eq!(response.topics[0].error, ErrorCode::InvalidTopicException, "metadata of {name:?}");
    }
    create(&mut connection, "with_one.dot", 1, &[]);
    assert_eq!(
        try_create(&mut connection, "with.one.dot", 1, &[]),
        17,
        "names that differ only in '.' and '_' collide"
    );
    for config in [
        ("no.such.config", "1"),
        ("retention.ms", "soon"),
        ("retention.ms", "-2"),
        ("max.message.bytes", "-1"),
        ("cleanup.policy", "burn"),
        ("min.insync.replicas", "0"),
        ("compression.type", "rar"),
        ("segment.bytes", "1"),
        ("message.timestamp.type", "Sometimes"),
    ] {
        assert_eq!(
            try_create(&mut connection, "wrong-config", 1, &[config]),
            40,
            "{config:?} when a topic is created"
        );
        assert_eq!(alter_code(&mut connection, "with_one.dot", config), 40, "{config:?} when it is altered");
    }
    assert_eq!(try_create(&mut connection, "wrong-config", 1, &[]), 0, "no rejected topic was created");
}

fn alter_code(connection: &mut Connection, topic: &str, (name, value): (&str, &str)) -> i16 {
    let config = AlterableConfig::default().with_name(str_bytes(name)).with_value(Some(str_bytes(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(str_bytes(topic))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        connection.request(ApiKey::IncrementalAlterConfigs, 1, &request).expect("a response");
    response.responses[0].error_code
}

/// Sends requests whose frame is valid but whose records field holds no complete batch.
#[test]
fn empty_or_truncated_records_field_is_rejected() {
    let broker = BrokerUnderTest::start("no-records");
    let mut connection = Connection::open(&broker.address());
    connection.ensure_topic("empty");
    let mut short = BytesMut::new();
    short.put_bytes(0, 60);
    for (what, bytes) in [("no bytes", BytesMut::new()), ("60 zeros", short)] {
        let response = connection.produce("empty", 0, bytes);
        let rejected = response.as_ref().is_ok_and(|response| response.error != ErrorCode::None);
        assert!(rejected || response.is_err(), "{what}: {response:?}");
        connection = Connection::open(&broker.address());
    }
    assert_eq!(produce(&mut connection, "empty", valid()).base_offset, 0, "nothing was appended");
}
