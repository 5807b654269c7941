//! Tests of the batch header, of the validation of produced batches, and of in-place patching.

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;
use crate::compress::{CompressionLevels, DecompressCaps};
use crate::records::BatchBuilder;

/// Timestamp of the first record in the golden batches.
const GOLDEN_MS: i64 = 1_700_000_000_000;

/// Returns a batch created by Kafka's own client; see `golden.txt`.
pub(crate) fn golden(name: &str) -> Vec<u8> {
    let lines = include_str!("golden.txt").lines();
    let hex = lines.filter_map(|line| line.split_once(' ')).find(|(key, _)| *key == name).unwrap().1;
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn limits() -> ProduceLimits {
    ProduceLimits { wall_ms: GOLDEN_MS, ..ProduceLimits::default() }
}

fn batch_of(count: i32) -> BytesMut {
    let mut builder = BatchBuilder::new().producer(9, 0, 100);
    for number in 0..count {
        builder.push(GOLDEN_MS + i64::from(number), Some(b"key"), Some(b"value"));
    }
    builder.build().unwrap()
}

/// Changes a header field, recomputes the CRC, and returns the result of validation.
fn validate_with(change: impl FnOnce(&mut BatchHeader)) -> Result<BatchInfo, BatchError> {
    let mut batch = batch_of(3);
    change(produce::header_mut(&mut batch));
    update_crc(&mut batch);
    validate_produced(&batch, &limits())
}

#[test]
fn golden_headers_are_read() {
    for (name, codec) in [
        ("none", Compression::None),
        ("gzip", Compression::Gzip),
        ("snappy", Compression::Snappy),
        ("lz4", Compression::Lz4),
        ("zstd", Compression::Zstd),
    ] {
        let batch = golden(name);
        let info = validate_produced(&batch, &limits()).unwrap();
        assert_eq!(info, peek(&batch).unwrap());
        assert_eq!(info.compression(), Ok(codec));
        assert_eq!(info.size_bytes, batch.len());
        assert_eq!((info.producer_id, info.producer_epoch, info.base_sequence), (4242, 3, 7));
        assert_eq!((info.record_count, info.last_offset_delta, info.last_sequence()), (3, 2, 9));
        assert_eq!((info.base_timestamp, info.max_timestamp), (GOLDEN_MS, GOLDEN_MS + 5));
        assert_eq!(info.timestamp_type(), TimestampType::CreateTime);
        assert_eq!(info.leader_epoch, LeaderEpoch::UNKNOWN);
        assert!(!info.is_transactional() && !info.is_control() && !info.has_delete_horizon());
    }
    let simple = validate_produced(&golden("SIMPLE"), &limits()).unwrap();
    assert!(!simple.has_producer_id());
    assert_eq!(simple.last_sequence(), NO_SEQUENCE);
}

#[test]
fn a_clients_control_batch_is_rejected() {
    let batch = golden("CONTROL");
    let info = peek(&batch).unwrap();
    assert!(info.is_control() && info.is_transactional());
    let batch_error = validate_produced(&batch, &limits()).unwrap_err();
    assert!(matches!(batch_error, BatchError::InvalidField { field: "attributes", .. }), "{batch_error}");
    assert_eq!(batch_error.kafka_code(), 87);
}

#[test]
fn contradictory_headers_are_rejected() {
    assert!(validate_with(|_| ()).is_ok());
    let code = |change: fn(&mut BatchHeader)| validate_with(change).unwrap_err().kafka_code();
    assert_eq!(code(|header| header.base_offset.set(1)), 87);
    assert_eq!(code(|header| header.last_offset_delta.set(3)), 87);
    assert_eq!(code(|header| header.last_offset_delta.set(-1)), 87);
    assert_eq!(code(|header| header.record_count.set(2)), 87);
    assert_eq!(code(|header| header.record_count.set(0)), 87);
    assert_eq!(code(|header| header.base_sequence.set(-1)), 87);
    assert_eq!(code(|header| header.producer_epoch.set(-1)), 87);
    assert_eq!(code(|header| header.attributes.set(DELETE_HORIZON_BIT)), 87);
    assert_eq!(code(|header| header.attributes.set(TIMESTAMP_TYPE_BIT)), 32);
    assert_eq!(code(|header| header.attributes.set(5)), 76);
    assert_eq!(code(|header| header.magic = 1), 87);
    assert_eq!(code(|header| header.magic = 3), 2);
    assert_eq!(code(|header| header.length.set(48)), 2);
    assert_eq!(code(|header| header.length.set(-1)), 2);
    let transactional = |header: &mut BatchHeader| {
        header.attributes.set(TRANSACTIONAL_BIT);
        header.producer_id.set(-1);
    };
    assert_eq!(code(transactional), 87);
    assert!(validate_with(|header| header.attributes.set(TRANSACTIONAL_BIT)).is_ok());
    // kafkajs sends these values when it has no producer id.
    let no_producer = |header: &mut BatchHeader| {
        header.producer_id.set(-1);
        header.producer_epoch.set(0);
        header.base_sequence.set(0);
    };
    assert!(validate_with(no_producer).is_ok());
}

#[test]
fn record_count_must_match_the_records() {
    let more = validate_with(|header| {
        header.record_count.set(4);
        header.last_offset_delta.set(3);
    });
    assert!(matches!(more, Err(BatchError::MalformedRecord { index: 3, .. })), "{more:?}");
    let fewer = validate_with(|header| {
        header.record_count.set(2);
        header.last_offset_delta.set(1);
    });
    assert!(matches!(fewer, Err(BatchError::MalformedRecord { index: 2, .. })), "{fewer:?}");
    let overflow_result = validate_with(|header| {
        header.record_count.set(i32::MAX);
        header.last_offset_delta.set(i32::MAX - 1);
    });
    assert!(
        matches!(overflow_result, Err(BatchError::InvalidField { field: "record count", .. })),
        "{overflow_result:?}"
    );
}

#[test]
fn accepts_exactly_one_complete_batch_within_the_limit() {
    let batch = batch_of(3);
    for cut in 0..batch.len() {
        let batch_error = validate_produced(&batch[..cut], &limits()).unwrap_err();
        assert!(matches!(batch_error, BatchError::Truncated { .. }), "cut at {cut}: {batch_error}");
    }
    let mut two = batch.clone();
    two.extend_from_slice(&batch);
    let batch_error = validate_produced(&two, &limits()).unwrap_err();
    assert_eq!(batch_error, BatchError::TrailingBytes { extra: batch.len() });

    let exact = ProduceLimits { max_message_bytes: batch.len(), ..limits() };
    assert!(validate_produced(&batch, &exact).is_ok());
    let too_small_limits = ProduceLimits { max_message_bytes: batch.len() - 1, ..limits() };
    let batch_error = validate_produced(&batch, &too_small_limits).unwrap_err();
    assert_eq!(batch_error.kafka_code(), 10);
}

#[test]
fn timestamps_are_bounded_record_by_record() {
    let mut builder = BatchBuilder::new();
    for timestamp in [GOLDEN_MS, GOLDEN_MS - 11, -1, GOLDEN_MS + 11, GOLDEN_MS + 10, GOLDEN_MS - 10] {
        builder.push(timestamp, None, Some(b"v"));
    }
    let batch = builder.build().unwrap();
    let bounded = ProduceLimits { timestamp_before_max_ms: 10, timestamp_after_max_ms: 10, ..limits() };
    let batch_error = validate_produced(&batch, &bounded).unwrap_err();
    assert_eq!(batch_error.kafka_code(), 32);
    let indexes: Vec<i32> = batch_error.record_errors().iter().map(|error| error.index).collect();
    assert_eq!(indexes, [1, 3]);
    let log_append_time_limits = ProduceLimits { timestamp_type: TimestampType::LogAppendTime, ..bounded };
    assert!(validate_produced(&batch, &log_append_time_limits).is_ok());
}

#[test]
fn trusted_header_timestamp_is_checked_against_the_bounds() {
    let batch = golden("lz4");
    let strict_limits = ProduceLimits { wall_ms: GOLDEN_MS - 3_600_000 + 4, ..limits() };
    let batch_error = validate_trusting_header(&batch, &strict_limits).unwrap_err();
    assert_eq!((batch_error.kafka_code(), batch_error.record_errors().len()), (32, 0));
    let boundary_limits = ProduceLimits { wall_ms: GOLDEN_MS - 3_600_000 + 5, ..limits() };
    assert!(validate_trusting_header(&batch, &boundary_limits).is_ok());
}

#[test]
fn compacted_topic_checks_keys_of_compressed_batches() {
    let compacted = ProduceLimits { key_required: true, ..limits() };
    for name in ["none", "gzip", "snappy", "lz4", "zstd"] {
        let batch_error = validate_produced(&golden(name), &compacted).unwrap_err();
        assert_eq!(batch_error.kafka_code(), 87);
        let indexes: Vec<i32> = batch_error.record_errors().iter().map(|error| error.index).collect();
        assert_eq!(indexes, [1], "{name}");
    }
    assert!(validate_produced(&batch_of(3), &compacted).is_ok());
    let mut keyless = BatchBuilder::new();
    for _ in 0..10_000 {
        keyless.push(GOLDEN_MS, None, None);
    }
    let batch_error = validate_produced(&keyless.build().unwrap(), &compacted).unwrap_err();
    assert_eq!(batch_error.record_errors().len(), produce::RECORD_ERRORS_MAX);
}

#[test]
fn wrong_max_timestamp_is_detected_and_corrected() {
    let mut batch = batch_of(3);
    produce::header_mut(&mut batch).max_timestamp.set(GOLDEN_MS + 77);
    update_crc(&mut batch);
    let info = validate_produced(&batch, &limits()).unwrap();
    assert_eq!(info.max_timestamp, GOLDEN_MS + 2);
    set_max_timestamp(&mut batch, &info);
    assert_eq!(batch, batch_of(3));
    set_max_timestamp(&mut batch, &info);
    assert_eq!(batch, batch_of(3));
}

/// Uses the golden records with every codec, and three wrong max timestamps in the header: the last record's
/// timestamp, −1, and a timestamp after all records.
#[test]
fn a_wrong_max_timestamp_is_found_under_every_codec() {
    for name in ["none", "gzip", "snappy", "lz4", "zstd"] {
        for wrong in [GOLDEN_MS + 2, NO_TIMESTAMP, GOLDEN_MS + 77] {
            let mut batch = golden(name);
            produce::header_mut(&mut batch).max_timestamp.set(wrong);
            update_crc(&mut batch);
            assert_eq!(must_decompress(&batch, &limits(), false), name != "none");
            let info = validate_produced(&batch, &limits()).unwrap();
            assert_eq!(
                info.max_timestamp,
                GOLDEN_MS + 5,
                "codec {name}, max timestamp {wrong} in the header"
            );
            set_max_timestamp(&mut batch, &info);
            assert_eq!(batch, golden(name));
        }
    }
}

#[test]
fn batch_is_not_decompressed_when_its_header_suffices() {
    let single = |timestamp: i64, header: i64| {
        let mut builder = BatchBuilder::new().compression(Compression::Lz4, CompressionLevels::default());
        builder.push(timestamp, None, Some(b"value"));
        let mut batch = builder.build().unwrap();
        produce::header_mut(&mut batch).max_timestamp.set(header);
        update_crc(&mut batch);
        batch
    };
    assert!(!must_decompress(&single(GOLDEN_MS, GOLDEN_MS), &limits(), false));
    assert!(must_decompress(&single(GOLDEN_MS, NO_TIMESTAMP), &limits(), false));

    let three_record_batch = golden("gzip");
    assert!(must_decompress(&three_record_batch, &limits(), false), "the header is not known to be correct");
    assert!(!must_decompress(&three_record_batch, &limits(), true));
    let bounded = ProduceLimits { timestamp_before_max_ms: 1_000, ..limits() };
    assert!(must_decompress(&three_record_batch, &bounded, true), "the header has no minimum timestamp");
    assert!(!must_decompress(&single(GOLDEN_MS, GOLDEN_MS), &bounded, false));
    let strict_limits = ProduceLimits { wall_ms: GOLDEN_MS - 7_200_000, ..limits() };
    assert!(
        must_decompress(&three_record_batch, &strict_limits, true),
        "the response must list the rejected records"
    );
    let log_append_time_limits = ProduceLimits { timestamp_type: TimestampType::LogAppendTime, ..bounded };
    assert!(!must_decompress(&three_record_batch, &log_append_time_limits, false));
    assert!(must_decompress(
        &three_record_batch,
        &ProduceLimits { key_required: true, ..log_append_time_limits },
        true
    ));
}

#[test]
fn timestamps_are_bounded_under_every_codec() {
    for name in ["none", "gzip", "snappy", "lz4", "zstd"] {
        // The golden records have the times 0, 5 and 2.
        let max_age_limits =
            ProduceLimits { wall_ms: GOLDEN_MS + 10, timestamp_before_max_ms: 7, ..limits() };
        let batch_error = validate_produced(&golden(name), &max_age_limits).unwrap_err();
        let indexes: Vec<i32> = batch_error.record_errors().iter().map(|error| error.index).collect();
        assert_eq!((batch_error.kafka_code(), indexes), (32, vec![0, 2]), "{name}: {batch_error}");
        let strict_limits = ProduceLimits { timestamp_after_max_ms: 4, ..limits() };
        let batch_error = validate_produced(&golden(name), &strict_limits).unwrap_err();
        let indexes: Vec<i32> = batch_error.record_errors().iter().map(|error| error.index).collect();
        assert_eq!((batch_error.kafka_code(), indexes), (32, vec![1]), "{name}: {batch_error}");
    }
}

/// A highly compressible batch is accepted without buffering its output. A corrupt one is rejected.
#[test]
fn compressed_batch_is_validated_by_streaming() {
    let value = vec![b'a'; 20 << 20];
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd] {
        let mut builder = BatchBuilder::new().compression(codec, CompressionLevels::default());
        builder.push(GOLDEN_MS, None, Some(&value)).push(GOLDEN_MS - 1, Some(b"key"), None);
        let mut batch = builder.build().unwrap();
        let large_limits = ProduceLimits { max_message_bytes: 4 << 20, ..limits() };
        assert_eq!(validate_produced(&batch, &large_limits).unwrap().max_timestamp, GOLDEN_MS);
        let last = batch.len() - 1;
        batch.truncate(last);
        produce::header_mut(&mut batch).length.set((last - LENGTH_PREFIX_BYTES) as i32);
        update_crc(&mut batch);
        assert_eq!(validate_produced(&batch, &large_limits).unwrap_err().kafka_code(), 87, "{codec:?}");
    }
}

#[test]
fn assigning_offset_and_epoch_keeps_the_crc_valid() {
    let mut batch = batch_of(3);
    assign(&mut batch, KafkaOffset(1 << 40), LeaderEpoch(17));
    check_crc(&batch).unwrap();
    let info = peek(&batch).unwrap();
    assert_eq!((info.base_offset, info.leader_epoch), (KafkaOffset(1 << 40), LeaderEpoch(17)));
    assert_eq!(info.last_offset(), KafkaOffset((1 << 40) + 2));
    assert_eq!(info.next_offset(), KafkaOffset((1 << 40) + 3));
}

#[test]
fn stamping_log_append_time_updates_the_crc() {
    let mut batch = golden("zstd");
    let before = peek(&batch).unwrap();
    set_log_append_time(&mut batch, 1_800_000_000_000);
    check_crc(&batch).unwrap();
    let after = peek(&batch).unwrap();
    assert_eq!(after.timestamp_type(), TimestampType::LogAppendTime);
    assert_eq!(after.max_timestamp, 1_800_000_000_000);
    assert_eq!(after.compression(), Ok(Compression::Zstd));
    assert_ne!(after.crc, before.crc);
}

#[test]
fn sequences_wrap_to_zero() {
    assert_eq!(increment_sequence(5, 4), 9);
    assert_eq!(increment_sequence(i32::MAX, 0), i32::MAX);
    assert_eq!(increment_sequence(i32::MAX, 1), 0);
    assert_eq!(increment_sequence(i32::MAX - 1, 4), 2);
    assert_eq!(increment_sequence(i32::MAX, i32::MAX), i32::MAX - 1);
}

#[test]
fn batch_iterator_ends_at_truncation_and_fails_at_corruption() {
    let one = batch_of(2);
    let mut log = one.to_vec();
    log.extend_from_slice(&golden("gzip"));
    let complete_len = log.len();
    for tail in 0..one.len() {
        log.truncate(complete_len);
        log.extend_from_slice(&one[..tail]);
        let mut iter = batches(&log);
        assert_eq!(iter.next().unwrap().unwrap().1, &one[..]);
        assert_eq!(iter.next().unwrap().unwrap().0.record_count, 3);
        assert_eq!(iter.next(), None);
        assert_eq!(iter.rest().len(), tail);
    }
    log.truncate(complete_len);
    log[one.len() + MAGIC_POSITION] = 1;
    let mut iter = batches(&log);
    assert!(iter.next().unwrap().is_ok());
    assert_eq!(iter.next(), Some(Err(BatchError::BadMagic { magic: 1 })));
    assert_eq!(iter.next(), None);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = validate_produced(&bytes, &limits());
        let _ = batches(&bytes).count();
    }

    /// Random headers with a valid length, magic and CRC, so that the later checks are reached.
    #[test]
    fn plausible_bytes_never_panic(
        mut bytes in proptest::collection::vec(any::<u8>(), HEADER_BYTES..300),
        codec in 0..5i16,
        count in 1..20i32,
        key_required: bool,
    ) {
        let length = bytes.len() as i32 - LENGTH_PREFIX_BYTES as i32;
        let header = produce::header_mut(&mut bytes);
        header.base_offset.set(0);
        header.length.set(length);
        header.magic = MAGIC;
        header.attributes.set(codec);
        header.record_count.set(count);
        header.last_offset_delta.set(count - 1);
        update_crc(&mut bytes);
        let _ = validate_produced(&bytes, &ProduceLimits { key_required, ..limits() });
    }

    /// Any single flipped bit is rejected, unless it is in the leader epoch, which the broker overwrites.
    #[test]
    fn any_flipped_bit_is_refused_or_harmless(bit in 0..8 * 90usize, name in 0..5usize) {
        let name = ["none", "gzip", "snappy", "lz4", "zstd"][name];
        let mut batch = golden(name);
        let sent = peek(&batch).unwrap();
        batch[bit / 8] ^= 1 << (bit % 8);
        if let Ok(info) = validate_produced(&batch, &limits()) {
            prop_assert!((12..16).contains(&(bit / 8)), "bit {} was not noticed", bit);
            prop_assert_eq!(BatchInfo { leader_epoch: sent.leader_epoch, ..info }, sent);
        }
    }

    #[test]
    fn built_batches_pass_validation(
        records in proptest::collection::vec((0..1000i64, any::<Option<[u8; 4]>>(), any::<Option<[u8; 9]>>()), 1..30),
        codec in 0..5u8,
    ) {
        let codec = Compression::from_code(codec).unwrap();
        let mut builder = BatchBuilder::new().compression(codec, CompressionLevels::default());
        for (delta, key, value) in &records {
            builder.push(GOLDEN_MS + delta, key.as_ref().map(|key| &key[..]), value.as_ref().map(|value| &value[..]));
        }
        let batch = builder.build().unwrap();
        let info = validate_produced(&batch, &limits()).unwrap();
        prop_assert_eq!(info.record_count as usize, records.len());
        let latest = records.iter().map(|record| record.0).max().unwrap();
        prop_assert_eq!(info.max_timestamp, GOLDEN_MS + latest);
        prop_assert!(crate::records::Records::open(&batch, &DecompressCaps::default()).is_ok());
    }
}
