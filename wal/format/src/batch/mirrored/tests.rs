//! Tests of the conversion, with hand-made responses.

use super::*;
use crate::batch::{assign, peek, update_crc};
use crate::records::{BatchBuilder, Marker};

fn with_base_offset(offset: i64, mut batch: BytesMut) -> BytesMut {
    assign(&mut batch, KafkaOffset(offset), LeaderEpoch(7));
    batch
}

fn build_batch(offset: i64, count: usize, mut builder: BatchBuilder) -> BytesMut {
    (0..count).for_each(|_| _ = builder.push(5, None, Some(b"value")));
    with_base_offset(offset, builder.build().unwrap())
}

fn plain_batch(offset: i64, count: usize) -> BytesMut {
    build_batch(offset, count, BatchBuilder::new().producer(0, 0, 0))
}

fn transactional_batch(offset: i64, producer: i64) -> BytesMut {
    build_batch(offset, 2, BatchBuilder::new().producer(producer, 0, 0).transactional())
}

fn marker(offset: i64, producer: i64, commits: bool) -> BytesMut {
    with_base_offset(offset, Marker { commits, coordinator_epoch: 0 }.batch(producer, 0, 5))
}

/// Returns the converted batches as `first-last:records`, followed by the error if there is one.
fn convert(cursor: &mut Cursor, source: &[BytesMut], aborted: &[(i64, i64)], high_watermark: i64) -> String {
    let aborted = aborted.iter().map(|(first, producer)| (KafkaOffset(*first), *producer)).collect();
    let fetched = Fetched { records: &source.concat(), aborted, high_watermark: KafkaOffset(high_watermark) };
    let (mut out, mut end) = (Vec::new(), cursor.end());
    let result = cursor.convert(fetched, &mut out);
    let mut words = Vec::new();
    for batch in &out {
        let info = peek(batch).unwrap();
        check_crc(batch).unwrap();
        assert!(!info.has_producer_id() && !info.is_transactional() && !info.is_control());
        assert_eq!(std::mem::replace(&mut end, info.next_offset()), info.base_offset);
        words.push(format!("{}-{}:{}", info.base_offset, info.last_offset(), info.record_count));
    }
    assert_eq!(end, cursor.end());
    words.extend(result.err().map(|error| error.to_string()));
    words.join(" ")
}

fn cursor_at(end: i64) -> Cursor {
    Cursor::new(KafkaOffset(end), None)
}

#[test]
fn each_run_of_gaps_markers_and_aborted_records_becomes_one_empty_batch() {
    let source = [
        plain_batch(0, 2),
        transactional_batch(30, 1),
        transactional_batch(32, 2),
        marker(34, 1, false),
        transactional_batch(35, 1),
        transactional_batch(37, 3),
        marker(39, 2, true),
        marker(40, 3, false),
    ];
    let mut cursor = cursor_at(0);
    let converted = convert(&mut cursor, &source, &[(37, 3), (30, 1)], 41);
    assert_eq!(converted, "0-1:2 2-31:0 32-33:2 34-34:0 35-36:2 37-40:0");
    assert_eq!(cursor.next_fetch(), (KafkaOffset(41), LeaderEpoch(7)));
}

#[test]
fn a_foreign_control_batch_does_not_end_an_aborted_transaction() {
    let mut control_batch = BatchBuilder::new().producer(1, 0, -1).control();
    control_batch.push(5, Some(&[0; 9]), Some(&[0; 6]));
    let source = [
        transactional_batch(0, 1),
        with_base_offset(2, control_batch.build().unwrap()),
        transactional_batch(3, 1),
        marker(5, 1, false),
    ];
    assert_eq!(convert(&mut cursor_at(0), &source, &[(0, 1)], 6), "0-5:0");
}

#[test]
fn a_late_log_start_is_reached_in_bounded_steps() {
    let mut cursor = cursor_at(0);
    assert_eq!(cursor.skip_to(KafkaOffset(2_147_483_651)), 2_147_483_651);
    assert_eq!(convert(&mut cursor, &[], &[], 2_147_483_660), "", "the start may be within a batch");
    let converted = convert(&mut cursor, &[plain_batch(2_147_483_650, 3)], &[], 2_147_483_660);
    assert_eq!(
        converted,
        "0-1073741823:0 1073741824-2147483647:0 2147483648-2147483649:0 2147483650-2147483652:3"
    );
    assert_eq!([2_147_483_660; 2].map(|start| cursor.skip_to(KafkaOffset(start))), [7, 0]);
    assert_eq!(convert(&mut cursor, &[], &[], 2_147_483_660), "2147483653-2147483659:0");
}

#[test]
fn batches_that_the_mirror_has_are_skipped_and_an_incomplete_one_is_dropped() {
    let mut incomplete = plain_batch(9, 1);
    incomplete.truncate(HEADER_BYTES + 1);
    let empty = empty::replacement_for(KafkaOffset(2), KafkaOffset(7), LeaderEpoch(7)).into();
    assert_eq!(
        convert(&mut cursor_at(4), &[plain_batch(0, 2), empty, plain_batch(7, 2), incomplete], &[], 10),
        "4-6:0 7-8:2"
    );
}

#[test]
fn records_at_offsets_that_were_copied_as_a_gap_are_a_divergence() {
    let resume = |start, min_timestamp, source: &[BytesMut], aborted: &[(i64, i64)]| {
        let mut cursor = cursor_at(5);
        cursor.expect_gap(KafkaOffset(2), min_timestamp);
        assert_eq!(cursor.next_fetch().0, KafkaOffset(2));
        cursor.skip_to(KafkaOffset(start));
        convert(&mut cursor, source, aborted, 6)
    };
    let unchanged = [plain_batch(0, 2), transactional_batch(2, 1), marker(4, 1, false), plain_batch(5, 1)];
    assert_eq!(resume(0, i64::MIN, &unchanged, &[(2, 1)]), "5-5:1");
    for offset in 2..5 {
        let reused = [plain_batch(offset, 1), plain_batch(5, 1)];
        assert!(resume(0, 5, &reused, &[]).contains(&format!("records at offset {offset} differ")));
        assert_eq!(resume(0, 6, &reused, &[]), "5-5:1", "compaction may have removed them here");
        assert_eq!(resume(5, i64::MIN, &reused, &[]), "5-5:1", "they were not wanted");
    }
}

#[test]
fn the_last_batch_is_compared_with_the_source() {
    let mirrored_batch = plain_batch(4, 2);
    let resumed_cursor = || {
        Cursor::new(KafkaOffset(7), Some(Fingerprint::of(&peek(&mirrored_batch).unwrap(), &mirrored_batch)))
    };
    assert_eq!(resumed_cursor().next_fetch().0, KafkaOffset(4));
    assert_eq!(
        convert(&mut resumed_cursor(), &[plain_batch(4, 2), marker(6, 1, true), plain_batch(7, 1)], &[], 8),
        "7-7:1"
    );
    assert_eq!(
        convert(&mut resumed_cursor(), &[plain_batch(9, 1)], &[], 10),
        "7-8:0 9-9:1",
        "removed by compaction"
    );
    let mut other = plain_batch(4, 2);
    *other.iter_mut().rfind(|byte| **byte == b'e').unwrap() = b'E';
    update_crc(&mut other);
    for changed in [other, plain_batch(4, 1), plain_batch(3, 3), marker(4, 1, true)] {
        assert!(convert(&mut resumed_cursor(), &[changed], &[], 8).contains("at offset 4 differ"));
    }
}

#[test]
fn an_invalid_batch_ends_the_conversion_after_the_valid_ones() {
    let patched = |position: usize, bytes: &[u8], keeps_crc: bool| {
        let mut batch = plain_batch(2, 2);
        batch[position..][..bytes.len()].copy_from_slice(bytes);
        if !keeps_crc {
            update_crc(&mut batch);
        }
        batch
    };
    for (batch, error) in [
        (patched(70, &[0xff], true), "at offset 2 is invalid"),
        (patched(16, &[1], true), "at offset 2 is invalid"),
        (patched(22, &[7], false), "at offset 2 is invalid"),
        (patched(23, &(-1i32).to_be_bytes(), false), "last offset delta"),
        (patched(57, &3i32.to_be_bytes(), false), "record count"),
        (patched(8, &i32::MAX.to_be_bytes(), true), "larger than 100 MiB"),
        (plain_batch(1, 2), "overlaps"),
        (plain_batch(-5, 2), "overlaps"),
        (plain_batch(i64::MAX - 1, 2), "would overflow"),
    ] {
        let converted = convert(&mut cursor_at(0), &[plain_batch(0, 2), batch], &[], 4);
        assert!(
            converted.starts_with("0-1:2 the source") && converted.contains(error),
            "{error}: {converted}"
        );
    }
    assert!(
        convert(&mut cursor_at(0), &[plain_batch(i64::MAX - 9, 2)], &[], i64::MAX).contains("above 2^42")
    );
    assert!(convert(&mut cursor_at(1), &[plain_batch(0, 2)], &[], 2).contains("overlaps"));
}

#[test]
fn a_batch_that_was_committed_during_the_fetch_waits_for_the_next_response() {
    let mut cursor = cursor_at(0);
    assert_eq!(convert(&mut cursor, &[plain_batch(0, 2), plain_batch(2, 1)], &[], 2), "0-1:2");
    assert_eq!(convert(&mut cursor, &[plain_batch(2, 1), plain_batch(3, 1)], &[], 3), "2-2:1");
    let beyond = "the source's batch at offset 3 is beyond its high watermark 3";
    assert_eq!(convert(&mut cursor, &[plain_batch(3, 1)], &[], 3), beyond);
}

#[test]
fn a_compacted_source_may_remove_records_but_not_replace_them() {
    let batch = |offset, values: &[&[u8]]| {
        let mut builder = BatchBuilder::new();
        values.iter().for_each(|value| _ = builder.push(5, Some(b"key"), Some(value)));
        with_base_offset(offset, builder.build().unwrap())
    };
    let copied = batch(3, &[b"a", b"b"]);
    let last = Fingerprint::of_compacted(&peek(&copied).unwrap(), &copied);
    let gap_marker = marker(4, -1, true);
    for (first, is_same) in [
        (Some(copied.clone()), true),
        (None, true),
        (Some(gap_marker), true),
        (Some(batch(3, &[b"a", b"other"])), false),
        (Some(batch(4, &[b"b"])), false),
        (Some(marker(4, 1, true)), false),
    ] {
        let source: Vec<_> = first.into_iter().chain([batch(5, &[b"c"])]).collect();
        let converted = convert(&mut Cursor::new(KafkaOffset(5), last), &source, &[], 6);
        assert_eq!(converted == "5-5:1", is_same, "{converted}");
    }
}
