//! Tests of idempotence and transactions: the window of five batches, sequence wrap-around, epochs,
//! duplicates in flight, limits and the snapshot file.

use proptest::prelude::*;

use super::*;
use crate::batch::peek;
use crate::records::BatchBuilder;

const TERM: Term = Term(4);

/// Returns a batch of `count` records with its base offset assigned.
fn batch(producer_id: i64, epoch: i16, sequence: i32, count: i32, base_offset: i64) -> BatchInfo {
    let mut builder =
        BatchBuilder::new().producer(producer_id, epoch, sequence).base_offset(KafkaOffset(base_offset));
    for _ in 0..count {
        builder.push(base_offset * 10, None, None);
    }
    peek(&builder.build().unwrap()).unwrap()
}

fn table() -> ProducerTable {
    ProducerTable::new(ProducerLimits::default())
}

/// Returns a table to which `count` single-record batches of producer 7, epoch 0, were applied. Sequence
/// numbers and offsets start at 0.
fn table_with_batches(count: i32) -> ProducerTable {
    let mut table = table();
    for number in 0..count {
        let offset = i64::from(number);
        table.apply(&batch(7, 0, number, 1, offset), RaftIndex(offset as u64 + 1), 1000);
    }
    table
}

fn duplicate(base_offset: i64) -> ProducerCheck {
    ProducerCheck::Duplicate { base_offset: KafkaOffset(base_offset), timestamp: base_offset * 10 }
}

fn duplicate_in_flight(index: u64, base_offset: i64) -> ProducerCheck {
    let timestamp = base_offset * 10;
    let base_offset = KafkaOffset(base_offset);
    ProducerCheck::DuplicateInFlight { index: RaftIndex(index), term: TERM, base_offset, timestamp }
}

#[test]
fn batches_without_a_producer_id_are_not_checked() {
    let mut table = table();
    let plain = batch(-1, -1, -1, 3, 0);
    assert_eq!(table.check(&plain), ProducerCheck::New);
    table.propose(&plain, RaftIndex(1), TERM);
    table.apply(&plain, RaftIndex(1), 0);
    assert!(table.is_empty());
}

#[test]
fn last_five_batches_are_detected_as_duplicates() {
    let table = table_with_batches(7);
    for number in 0..2 {
        let old = batch(7, 0, number, 1, 99);
        assert_eq!(table.check(&old), ProducerCheck::OutOfOrder { expected: 7 });
    }
    for number in 2..7 {
        assert_eq!(table.check(&batch(7, 0, number, 1, 99)), duplicate(i64::from(number)));
    }
    assert_eq!(table.check(&batch(7, 0, 7, 4, 99)), ProducerCheck::New);
    assert_eq!(table.check(&batch(7, 0, 8, 1, 99)), ProducerCheck::OutOfOrder { expected: 7 });
    // A batch with the same first sequence number but a different last one is not a duplicate.
    assert_eq!(table.check(&batch(7, 0, 6, 2, 99)), ProducerCheck::OutOfOrder { expected: 7 });
}

#[test]
fn views_show_only_applied_state() {
    let mut table = table_with_batches(3);
    table.propose(&batch(7, 0, 3, 1, 3), RaftIndex(4), TERM);
    table.propose(&batch(8, 0, 0, 1, 4), RaftIndex(5), TERM);
    let expected = ProducerView {
        producer_id: 7,
        epoch: 0,
        last_sequence: 2,
        last_timestamp: 20,
        coordinator_epoch: -1,
        transaction_start: None,
    };
    assert_eq!(table.active_producers().collect::<Vec<_>>(), [expected]);
}

#[test]
fn an_unknown_producer_may_begin_anywhere() {
    assert_eq!(table().check(&batch(7, 0, 500, 1, 0)), ProducerCheck::New);
    assert_eq!(table_with_batches(1).check(&batch(8, 3, 500, 1, 0)), ProducerCheck::New);
}

#[test]
fn sequences_continue_across_the_wrap() {
    let mut table = table();
    let last = batch(7, 0, i32::MAX - 1, 4, 0);
    assert_eq!(last.last_sequence(), 1);
    table.apply(&last, RaftIndex(1), 0);
    assert_eq!(table.check(&batch(7, 0, 2, 1, 4)), ProducerCheck::New);
    assert_eq!(table.check(&last), duplicate(0));
    assert_eq!(table.check(&batch(7, 0, 3, 1, 4)), ProducerCheck::OutOfOrder { expected: 2 });

    let mut exact = ProducerTable::new(ProducerLimits::default());
    exact.apply(&batch(7, 0, i32::MAX, 1, 0), RaftIndex(1), 0);
    assert_eq!(exact.check(&batch(7, 0, 0, 1, 1)), ProducerCheck::New);
}

#[test]
fn a_new_epoch_begins_at_zero_and_fences_the_old() {
    let mut table = table_with_batches(3);
    assert_eq!(table.check(&batch(7, 1, 3, 1, 9)), ProducerCheck::OutOfOrder { expected: 0 });
    let bumped = batch(7, 1, 0, 1, 9);
    assert_eq!(table.check(&bumped), ProducerCheck::New);
    table.propose(&bumped, RaftIndex(9), TERM);
    // The old epoch is fenced as soon as a batch of the newer epoch is in flight.
    assert_eq!(table.check(&batch(7, 0, 3, 1, 9)), ProducerCheck::InvalidEpoch { current: 1 });
    assert_eq!(table.check(&batch(7, 0, 2, 1, 9)), ProducerCheck::InvalidEpoch { current: 1 });
    table.apply(&bumped, RaftIndex(9), 0);
    assert_eq!(table.check(&batch(7, 0, 2, 1, 9)), ProducerCheck::InvalidEpoch { current: 1 });
    assert_eq!(table.check(&bumped), duplicate(9));
    assert_eq!(table.check(&batch(7, 1, 1, 1, 9)), ProducerCheck::New);
}

#[test]
fn a_batch_is_ahead_when_earlier_ones_are_not_known() {
    let table = table_with_batches(2);
    let is_ahead =
        |producer, epoch, sequence| table.has_sequence_gap(&batch(producer, epoch, sequence, 1, 9));
    let expected_sequence = table.producers[&7].next_sequence();
    assert!(is_ahead(7, 0, expected_sequence + 1) && is_ahead(7, 0, expected_sequence + 1_000));
    assert!(!is_ahead(7, 0, expected_sequence) && !is_ahead(7, 0, expected_sequence - 1));
    assert!(is_ahead(7, 1, 1) && !is_ahead(7, 1, 0), "a newer epoch begins at 0");
    assert!(is_ahead(8, 0, 1) && !is_ahead(8, 0, 0), "an unknown producer begins at 0");
    let mut wrapping = table_with_batches(0);
    wrapping.apply(&batch(7, 0, i32::MAX, 1, 0), RaftIndex(1), 0);
    assert!(
        wrapping.has_sequence_gap(&batch(7, 0, 1, 1, 1)) && !wrapping.has_sequence_gap(&batch(7, 0, 0, 1, 1))
    );
    assert!(!wrapping.has_sequence_gap(&batch(7, 0, i32::MAX - 5, 1, 1)));
}

#[test]
fn duplicate_in_flight_waits_for_the_original_entry() {
    let mut table = table_with_batches(2);
    for number in 2..9 {
        let next = batch(7, 0, number, 1, i64::from(number));
        assert_eq!(table.check(&next), ProducerCheck::New);
        table.propose(&next, RaftIndex(number as u64 + 1), TERM);
    }
    for number in 2..9 {
        let again = batch(7, 0, number, 1, 99);
        assert_eq!(table.check(&again), duplicate_in_flight(number as u64 + 1, i64::from(number)));
    }
    assert_eq!(table.check(&batch(7, 0, 1, 1, 99)), duplicate(1));
    assert_eq!(table.check(&batch(7, 0, 10, 1, 99)), ProducerCheck::OutOfOrder { expected: 9 });

    table.apply(&batch(7, 0, 2, 1, 2), RaftIndex(3), 0);
    assert_eq!(table.check(&batch(7, 0, 2, 1, 99)), duplicate(2));
    assert_eq!(table.check(&batch(7, 0, 3, 1, 99)), duplicate_in_flight(4, 3));
}

#[test]
fn a_new_producer_in_flight_is_forgotten_with_its_proposal() {
    let mut table = table_with_batches(1);
    let first = batch(8, 0, 40, 1, 1);
    table.propose(&first, RaftIndex(2), TERM);
    assert_eq!(table.len(), 2);
    assert_eq!(table.check(&first), duplicate_in_flight(2, 1));
    assert_eq!(table.check(&batch(8, 0, 42, 1, 1)), ProducerCheck::OutOfOrder { expected: 41 });
    table.abandon_in_flight();
    assert_eq!(table.len(), 1);
    assert_eq!(table.check(&first), ProducerCheck::New);
}

#[test]
fn truncation_abandons_from_an_index_up() {
    let mut table = table_with_batches(1);
    for number in 1..4 {
        table.propose(&batch(7, 0, number, 1, i64::from(number)), RaftIndex(number as u64 + 1), TERM);
    }
    table.abandon_in_flight_from(RaftIndex(3));
    assert_eq!(table.check(&batch(7, 0, 1, 1, 99)), duplicate_in_flight(2, 1));
    assert_eq!(table.check(&batch(7, 0, 2, 1, 99)), ProducerCheck::New);
    assert_eq!(table.check(&batch(7, 0, 3, 1, 99)), ProducerCheck::OutOfOrder { expected: 2 });
}

/// Another leader's entry replaced the proposal at the same index, and the caller did not report the
/// truncation.
#[test]
fn applying_another_entry_clears_the_proposal_at_its_index() {
    let mut table = table_with_batches(1);
    table.propose(&batch(8, 0, 0, 1, 1), RaftIndex(2), TERM);
    table.apply(&batch(9, 0, 0, 1, 1), RaftIndex(2), 0);
    assert_eq!(table.len(), 2);
    assert_eq!(table.check(&batch(8, 0, 0, 1, 2)), ProducerCheck::New);
}

#[test]
fn idle_producers_expire_by_the_time_of_their_last_apply() {
    let limits = ProducerLimits { expiration_ms: 100, ..ProducerLimits::default() };
    let mut table = ProducerTable::new(limits);
    table.apply(&batch(1, 0, 0, 1, 0), RaftIndex(1), 1000);
    table.apply(&batch(2, 0, 0, 1, 1), RaftIndex(2), 1050);
    table.apply(&batch(3, 0, 0, 1, 2), RaftIndex(3), 1000);
    table.propose(&batch(3, 0, 1, 1, 3), RaftIndex(4), TERM);
    assert_eq!(table.expire(1099), 0);
    assert_eq!(table.expire(1100), 1);
    assert_eq!(table.check(&batch(1, 0, 77, 1, 9)), ProducerCheck::New);
    assert_eq!(table.check(&batch(2, 0, 0, 1, 9)), duplicate(1));
    assert_eq!(table.check(&batch(3, 0, 0, 1, 9)), duplicate(2));
}

#[test]
fn a_full_table_forgets_no_producer() {
    let mut table = ProducerTable::new(ProducerLimits { producers_max: 15_000, ..ProducerLimits::default() });
    for id in 0..20_000 {
        assert_eq!(table.is_full(), id >= 15_000);
        table.apply(&batch(id, 0, 0, 1, id), RaftIndex(id as u64 + 1), 1000);
    }
    assert!((0..20_000).all(|id| table.check(&batch(id, 0, 0, 1, 99)) == duplicate(id)));
}

#[test]
fn eviction_by_timestamp_spares_a_producer_whose_records_are_compacted() {
    let mut table = ProducerTable::new(ProducerLimits { expiration_ms: 500, ..ProducerLimits::default() });
    table.apply(&batch(7, 0, 0, 1, 0), RaftIndex(1), 1000);
    table.apply(&BatchInfo { max_timestamp: -1, ..batch(8, 0, 0, 1, 1) }, RaftIndex(2), 1000);
    assert_eq!(table.evict_by_timestamp(1100), 1);
    assert!(table.contains(8));
}

#[test]
fn idle_time_is_preserved_across_a_snapshot() {
    let limits = ProducerLimits { expiration_ms: 500, ..ProducerLimits::default() };
    let mut table = ProducerTable::new(limits);
    table.apply(&batch(7, 0, 0, 1, 0), RaftIndex(1), 1000);
    table.apply(&batch(8, 0, 0, 1, 1), RaftIndex(2), 1400);
    let mut restored = ProducerTable::decode_snapshot(&table.encode_with_activity(), limits, 1600).unwrap();
    assert_eq!(restored.expire(1600), 1);
    assert_eq!(restored.check(&batch(8, 0, 0, 1, 99)), duplicate(1));
}

#[test]
fn a_snapshot_keeps_all_five_batches() {
    let mut table = table_with_batches(7);
    table.apply(&batch(8, 2, i32::MAX - 1, 4, 7), RaftIndex(8), 1000);
    table.propose(&batch(9, 0, 0, 1, 11), RaftIndex(9), TERM);
    let bytes = table.encode_snapshot();
    assert_eq!(bytes.len(), 10 + 46 * 6);
    let read = ProducerTable::decode_snapshot(&bytes, ProducerLimits::default(), 5000).unwrap();
    for number in 2..7 {
        assert_eq!(read.check(&batch(7, 0, number, 1, 99)), duplicate(i64::from(number)));
    }
    assert_eq!(read.check(&batch(7, 0, 8, 1, 99)), ProducerCheck::OutOfOrder { expected: 7 });
    assert_eq!(read.check(&batch(8, 2, i32::MAX - 1, 4, 99)), duplicate(7));
    assert_eq!(read.check(&batch(8, 1, 0, 1, 99)), ProducerCheck::InvalidEpoch { current: 2 });
    assert_eq!(read.check(&batch(9, 0, 5, 1, 99)), ProducerCheck::New);
    assert_eq!(read.encode_snapshot(), bytes);
}

/// A file that Kafka 4.3.1's `ProducerStateManager` wrote: producer 4242, epoch 3, one batch of two records
/// at offset 100 with the sequence numbers 7 and 8.
#[test]
fn reads_a_snapshot_written_by_kafka() {
    let hex = "0001151f6b740000000100000000000010920003000000080000000000000065000000010000000000\
               0003e8ffffffffffffffffffffffff";
    let bytes: Vec<u8> =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let read = ProducerTable::decode_snapshot(&bytes, ProducerLimits::default(), 0).unwrap();
    assert_eq!(read.check(&batch(4242, 3, 7, 2, 0)), duplicate(100));
    assert_eq!(read.check(&batch(4242, 3, 9, 1, 0)), ProducerCheck::New);
    assert_eq!(read.encode_snapshot(), bytes);
}

#[test]
fn a_replay_may_begin_before_the_snapshot() {
    let full_table = table_with_batches(9);
    let bytes = table_with_batches(7).encode_snapshot();
    let mut read = ProducerTable::decode_snapshot(&bytes, ProducerLimits::default(), 0).unwrap();
    for number in 3..9 {
        let offset = i64::from(number);
        read.apply(&batch(7, 0, number, 1, offset), RaftIndex(offset as u64 + 1), 1000);
    }
    assert_eq!(read.encode_snapshot(), full_table.encode_snapshot());
    assert_eq!(read.check(&batch(7, 0, 9, 1, 9)), ProducerCheck::New);
}

#[test]
#[should_panic(expected = "proposed at index 5, after one at 5")]
fn unreported_truncation_panics() {
    let mut table = table();
    table.propose(&batch(1, 0, 0, 1, 0), RaftIndex(5), TERM);
    table.propose(&batch(2, 0, 0, 1, 0), RaftIndex(5), TERM);
}

#[test]
fn corrupt_snapshots_are_rejected() {
    let decode = |bytes: &[u8]| ProducerTable::decode_snapshot(bytes, ProducerLimits::default(), 0);
    let good = table_with_batches(3).encode_snapshot();
    assert!(decode(&good).is_ok());
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        assert!(decode(&bad).is_err(), "byte {at}");
        assert!(decode(&good[..at]).is_err(), "cut at {at}");
    }
    let decode_with_fixed_crc = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = good.clone();
        change(&mut bytes);
        let crc = crc32c::crc32c(&bytes[6..]);
        bytes[2..6].copy_from_slice(&crc.to_be_bytes());
        decode(&bytes).unwrap_err()
    };
    let wrong_count = decode_with_fixed_crc(&|bytes| bytes[6..10].copy_from_slice(&i32::MAX.to_be_bytes()));
    assert!(matches!(wrong_count, SnapshotError::WrongSize { .. }));
    let negative_count = decode_with_fixed_crc(&|bytes| bytes[6] = 0x80);
    assert!(matches!(negative_count, SnapshotError::WrongSize { .. }));
    let trailing = decode_with_fixed_crc(&|bytes| bytes.push(0));
    assert!(matches!(trailing, SnapshotError::WrongSize { .. }));
    let negative_id = decode_with_fixed_crc(&|bytes| bytes[10] = 0x80);
    assert!(matches!(negative_id, SnapshotError::BadEntry { entry: 0, .. }));
    let negative_delta = decode_with_fixed_crc(&|bytes| bytes[32] = 0x80);
    assert!(matches!(negative_delta, SnapshotError::BadEntry { entry: 0, .. }));
    assert!(matches!(decode(&[0, 2, 0, 0, 0, 0, 0, 0, 0, 0]), Err(SnapshotError::Version { version: 2 })));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn arbitrary_snapshots_never_panic(entries in proptest::collection::vec(any::<u8>(), 0..200)) {
        let mut bytes = vec![0, 1, 0, 0, 0, 0];
        bytes.extend_from_slice(&((entries.len() / 46) as i32).to_be_bytes());
        bytes.extend_from_slice(&entries[..entries.len() / 46 * 46]);
        let crc = crc32c::crc32c(&bytes[6..]);
        bytes[2..6].copy_from_slice(&crc.to_be_bytes());
        if let Ok(table) = ProducerTable::decode_snapshot(&bytes, ProducerLimits::default(), 0) {
            let _ = table.check(&batch(1, 0, 0, 1, 0));
        }
    }

    /// Simulates a client that sends in order and retries arbitrarily, across leader changes. Each batch is
    /// stored exactly once and in order, even if in-flight entries are lost.
    #[test]
    fn each_batch_is_stored_once(steps in proptest::collection::vec((0..8u8, 0..6usize), 1..120)) {
        let mut table = table();
        let mut log: Vec<BatchInfo> = Vec::new();
        let mut applied = 0;
        let mut sequence = 0;
        for (step, back) in steps {
            match step {
                // Commits one entry.
                0 | 1 if applied < log.len() => {
                    applied += 1;
                    table.apply(&log[applied - 1], RaftIndex(applied as u64), 0);
                }
                // Leadership is lost, along with all uncommitted entries, and then regained.
                2 => {
                    log.truncate(applied);
                    table.abandon_in_flight();
                    sequence = log.len() as i32;
                }
                // Sends the next batch, or resends a recent one.
                _ => {
                    let wanted = (sequence - back as i32).max(0);
                    let base_offset = log.len() as i64;
                    let sent = batch(7, 0, wanted, 1, base_offset);
                    match table.check(&sent) {
                        ProducerCheck::New => {
                            prop_assert_eq!(wanted as usize, log.len());
                            log.push(sent);
                            table.propose(&sent, RaftIndex(log.len() as u64), TERM);
                            sequence = wanted + 1;
                        }
                        ProducerCheck::Duplicate { base_offset, .. } => {
                            prop_assert_eq!(base_offset.0, i64::from(wanted));
                            prop_assert!((wanted as usize) < applied);
                        }
                        ProducerCheck::DuplicateInFlight { index, .. } => {
                            prop_assert_eq!(index.0, wanted as u64 + 1);
                            prop_assert!(wanted as usize >= applied);
                        }
                        ProducerCheck::OutOfOrder { expected } => {
                            prop_assert_eq!(expected as usize, log.len());
                            prop_assert!((wanted as usize) + NUM_BATCHES_TO_RETAIN < applied);
                        }
                        refused => prop_assert!(false, "{refused:?}"),
                    }
                }
            }
        }
    }
}

/// A transactional batch of one record.
fn transactional_batch(producer_id: i64, epoch: i16, sequence: i32, base_offset: i64) -> BatchInfo {
    let mut info = batch(producer_id, epoch, sequence, 1, base_offset);
    info.attributes |= 0x10;
    info
}

/// Applies the marker that ends a producer's transaction.
fn end_transaction(table: &mut ProducerTable, producer_id: i64, epoch: i16, commits: bool, offset: i64) {
    let mut marker = Marker { commits, coordinator_epoch: 1 }.batch(producer_id, epoch, 50);
    crate::batch::assign(&mut marker, KafkaOffset(offset), crate::types::LeaderEpoch(1));
    let info = peek(&marker).unwrap();
    let read = table.apply_batch_or_marker(&info, &marker, RaftIndex(offset as u64 + 1), 1000);
    assert_eq!(read.map(|marker| marker.commits), Some(commits));
}

#[test]
fn transaction_starts_only_after_verification() {
    let mut table = table();
    let first = transactional_batch(7, 0, 0, 0);
    assert_eq!(table.check(&first), ProducerCheck::NotAdmitted);
    let number = table.start_verification(7, 0);
    assert_eq!(table.check(&first), ProducerCheck::NotAdmitted, "the verification is still pending");
    assert!(!table.complete_verification(7, number + 1) && table.complete_verification(7, number));
    assert_eq!(table.check(&first), ProducerCheck::New);
    assert_eq!(
        table.check(&transactional_batch(7, 1, 0, 0)),
        ProducerCheck::NotAdmitted,
        "the verification was for another epoch"
    );
    table.propose(&first, RaftIndex(1), TERM);
    assert_eq!(
        table.check(&transactional_batch(7, 0, 1, 1)),
        ProducerCheck::New,
        "the transaction is open as soon as its first batch is proposed"
    );
    assert_eq!(table.check(&batch(7, 0, 1, 1, 1)), ProducerCheck::OutsideTransaction);
    assert_eq!(table.first_unstable_offset(), None, "readers see only applied state");
    table.apply(&first, RaftIndex(1), 0);
    assert_eq!(table.first_unstable_offset(), Some(KafkaOffset(0)));
}

#[test]
fn marker_invalidates_a_pending_verification() {
    let mut table = table();
    let number = table.start_verification(7, 0);
    let marker = Marker { commits: false, coordinator_epoch: 3 };
    let info = peek(&marker.batch(7, 0, 0)).unwrap();
    assert_eq!(table.check_marker(7, 0, marker, 1), Ok(()));
    table.propose_marker(&info, marker, 1, RaftIndex(1), TERM);
    assert!(table.has_marker_in_flight());
    assert!(
        !table.complete_verification(7, number),
        "the coordinator's reply refers to the previous transaction"
    );
    assert_eq!(table.check(&transactional_batch(7, 0, 0, 1)), ProducerCheck::NotAdmitted);
    // A marker from a coordinator that has been replaced is rejected.
    let zombie = Marker { commits: true, coordinator_epoch: 2 };
    assert_eq!(table.check_marker(7, 0, zombie, 1), Err(MarkerRejection::CoordinatorFenced));
    assert_eq!(table.check_marker(7, -1, marker, 1), Err(MarkerRejection::InvalidEpoch));
}

/// With transaction version 2, a client begins its next transaction as soon as the outcome of the previous
/// one is decided.
#[test]
fn verification_of_the_next_transaction_survives_the_previous_marker() {
    let mut table = table();
    table.apply(&transactional_batch(7, 0, 0, 0), RaftIndex(1), 0);
    let number = table.start_verification(7, 1);
    let marker = Marker { commits: true, coordinator_epoch: 3 };
    let info = peek(&marker.batch(7, 1, 0)).unwrap();
    table.propose_marker(&info, marker, 2, RaftIndex(2), TERM);
    assert!(table.complete_verification(7, number));
    assert_eq!(table.check(&transactional_batch(7, 1, 0, 2)), ProducerCheck::New);
    // The transaction was being verified, but never wrote to this partition. Its marker has a higher epoch
    // than the verification, and so invalidates it.
    let number = table.start_verification(8, 0);
    let info = peek(&marker.batch(8, 1, 0)).unwrap();
    table.propose_marker(&info, marker, 2, RaftIndex(3), TERM);
    assert!(!table.complete_verification(8, number));
}

/// From transaction version 2 on, the marker's epoch is one above that of the records.
#[test]
fn a_late_marker_does_not_end_the_next_transaction() {
    let mut table = table();
    let marker = Marker { commits: true, coordinator_epoch: 1 };
    table.apply(&transactional_batch(7, 4, 0, 0), RaftIndex(1), 0);
    assert_eq!(table.check_marker(7, 4, marker, 2), Err(MarkerRejection::InvalidEpoch));
    assert_eq!(table.check_marker(7, 4, marker, 0), Ok(()));
    assert_eq!(table.check_marker(7, 5, marker, 2), Ok(()));
    end_transaction(&mut table, 7, 5, true, 1);
    assert_eq!(table.check_marker(7, 5, marker, 2), Ok(()), "a repeated marker is accepted");
    assert_eq!(table.check(&transactional_batch(7, 5, 3, 2)), ProducerCheck::OutOfOrder { expected: 0 });
    table.apply(&transactional_batch(7, 5, 0, 2), RaftIndex(3), 0);
    assert_eq!(table.check_marker(7, 5, marker, 2), Err(MarkerRejection::InvalidEpoch));
    assert_eq!(table.first_unstable_offset(), Some(KafkaOffset(2)));
}

#[test]
fn aborted_transactions_are_listed_for_the_read_range() {
    let mut table = table();
    // Producer 1 writes at offsets 0 and 2, and aborts at 5. Producer 2 writes at 1 and 3, and aborts at 4.
    // Producer 3 commits.
    for (offset, producer, sequence) in [(0, 1, 0), (1, 2, 0), (2, 1, 1), (3, 2, 1)] {
        table.apply(&transactional_batch(producer, 0, sequence, offset), RaftIndex(offset as u64 + 1), 0);
    }
    assert_eq!((table.first_unstable_offset(), table.open_transaction_count()), (Some(KafkaOffset(0)), 2));
    end_transaction(&mut table, 2, 0, false, 4);
    assert_eq!(table.first_unstable_offset(), Some(KafkaOffset(0)));
    end_transaction(&mut table, 1, 0, false, 5);
    table.apply(&transactional_batch(3, 0, 0, 6), RaftIndex(7), 0);
    end_transaction(&mut table, 3, 0, true, 7);
    assert_eq!(table.first_unstable_offset(), None);
    let producers = |from, to| -> Vec<i64> {
        table.aborted(KafkaOffset(from), KafkaOffset(to)).iter().map(|aborted| aborted.producer_id).collect()
    };
    assert_eq!((producers(0, 1), producers(0, 8)), (vec![1], vec![1, 2]));
    assert_eq!((producers(4, 5), producers(5, 8), producers(6, 8)), (vec![1, 2], vec![1], vec![]));

    // A snapshot gives the same result, even if batches are reapplied after it.
    let bytes = table.encode_snapshot();
    let read = ProducerTable::decode_snapshot(&bytes, ProducerLimits::default(), 0).unwrap();
    let mut read = read.as_of(KafkaOffset(8));
    read.apply(&transactional_batch(1, 0, 1, 2), RaftIndex(3), 0);
    end_transaction(&mut read, 1, 0, false, 5);
    assert_eq!(read.aborted(KafkaOffset(0), KafkaOffset(9)), table.aborted(KafkaOffset(0), KafkaOffset(9)));
    assert_eq!(read.first_unstable_offset(), None);
    read.remove_aborted_below(KafkaOffset(5));
    assert_eq!(read.aborted(KafkaOffset(0), KafkaOffset(9)).len(), 1);
}

/// An open transaction is kept regardless of the number of producers and of its age.
#[test]
fn an_open_transaction_is_never_forgotten() {
    let limits = ProducerLimits { producers_max: 50, expiration_ms: 10 };
    let mut table = ProducerTable::new(limits);
    table.apply(&transactional_batch(1, 0, 0, 0), RaftIndex(1), 0);
    for producer in 2..500 {
        table.apply(&batch(producer, 0, 0, 1, producer), RaftIndex(producer as u64), 0);
    }
    table.expire(1_000_000);
    assert_eq!((table.len(), table.first_unstable_offset()), (1, Some(KafkaOffset(0))));
    let bytes = table.encode_transactions();
    let read = ProducerTable::decode_snapshot(&bytes, limits, 0).unwrap();
    assert_eq!(read.first_unstable_offset(), Some(KafkaOffset(0)));
    // If the partition log has lost its end, the remaining records determine which transactions are open.
    let mut rolled_back = read.clone();
    rolled_back.truncate_from(KafkaOffset(9), KafkaOffset(0));
    assert_eq!(
        rolled_back.first_unstable_offset(),
        None,
        "the transaction is forgotten, because a replay of the partition log restores it"
    );
    rolled_back = read;
    rolled_back.truncate_from(KafkaOffset(9), KafkaOffset(5));
    assert_eq!(
        rolled_back.first_unstable_offset(),
        Some(KafkaOffset(0)),
        "the transaction stays open, because a replay cannot restore it"
    );
}

/// Offsets that are committed in a transaction have no sequence numbers.
#[test]
fn transactional_offset_commit_opens_a_transaction() {
    let mut table = table();
    let offsets = transactional_batch(9, 2, -1, 3);
    assert_eq!(table.check(&offsets), ProducerCheck::NotAdmitted);
    table.apply(&offsets, RaftIndex(1), 0);
    assert_eq!(table.first_unstable_offset(), Some(KafkaOffset(3)));
    assert!(table.is_verified(9, 2) && !table.is_verified(9, 3));
    end_transaction(&mut table, 9, 2, true, 4);
    assert!(!table.is_verified(9, 2));
}

/// A batch that spans the end offset is forgotten too.
#[test]
fn state_beyond_the_log_end_is_forgotten() {
    let mut table = table_with_batches(8);
    table.apply(&batch(8, 0, 0, 3, 8), RaftIndex(9), 1000);
    table.apply(&batch(9, 0, 0, 1, 2), RaftIndex(10), 1000);
    let mut rolled_back = table.clone();
    rolled_back.truncate_from(KafkaOffset(100), KafkaOffset(0));
    assert_eq!(rolled_back.encode_snapshot(), table.encode_snapshot());
    rolled_back.truncate_from(KafkaOffset(10), KafkaOffset(0));
    assert_eq!(rolled_back.len(), 2, "producer 8 has no remaining batch");
    rolled_back.truncate_from(KafkaOffset(6), KafkaOffset(0));
    assert_eq!(rolled_back.check(&batch(7, 0, 5, 1, 0)), duplicate(5));
    assert_eq!(
        rolled_back.check(&batch(7, 0, 6, 1, 0)),
        ProducerCheck::New,
        "the batch is forgotten, because a replay of the partition log restores it"
    );
    // Reapplying the batches restores the original state.
    for offset in [6, 7] {
        rolled_back.apply(&batch(7, 0, offset, 1, i64::from(offset)), RaftIndex(9), 1000);
    }
    rolled_back.apply(&batch(8, 0, 0, 3, 8), RaftIndex(9), 1000);
    assert_eq!(rolled_back.encode_snapshot(), table.encode_snapshot());
    rolled_back.truncate_from(KafkaOffset(3), KafkaOffset(0));
    assert_eq!(rolled_back.check(&batch(9, 0, 0, 1, 0)), duplicate(2));
}

/// Applies a partition log from offset `from` on. Each step is a producer and an action: 0 commits, 1 aborts,
/// 2 aborts with a new epoch, and anything else writes in a transaction. Returns the data batches.
fn apply_log(table: &mut ProducerTable, steps: &[(i64, u8)], from: usize) -> Vec<BatchInfo> {
    let (mut producers, mut written) = ([(0, 0); 3], Vec::new());
    for (offset, (id, step)) in steps.iter().copied().enumerate() {
        let (epoch, sequence) = &mut producers[id as usize];
        if step == 2 {
            (*epoch, *sequence) = (*epoch + 1, 0);
        }
        if step > 2 {
            written.push(transactional_batch(id, *epoch, *sequence, offset as i64));
            *sequence += 1;
        }
        match written.last() {
            _ if offset < from => {}
            Some(info) if step > 2 => table.apply(info, RaftIndex(offset as u64 + 1), 1000),
            _ => end_transaction(table, id, *epoch, step == 0, offset as i64),
        }
    }
    written
}

proptest! {
    /// This is how a replica restores its state from a Raft snapshot, or from its own WAL after a restart.
    #[test]
    fn state_below_any_offset_plus_replay_gives_the_whole_state(
        steps in proptest::collection::vec((0..3i64, 0..9u8), 1..60),
        (start, taken) in (0..60usize, 0..60usize),
    ) {
        let start = start % steps.len();
        let taken = start + taken % (steps.len() - start + 1);
        let (offset, end) = (KafkaOffset(start as i64), KafkaOffset(steps.len() as i64));
        let (mut whole, mut early) = (table(), table());
        let written = apply_log(&mut whole, &steps, 0);
        apply_log(&mut early, &steps[..taken], 0);

        let stored = early.state_below(offset).encode_with_activity();
        let mut restored = ProducerTable::decode_snapshot(&stored, ProducerLimits::default(), 1000).unwrap();
        restored.truncate_from(offset, offset);
        let mut restored = restored.as_of(offset);
        apply_log(&mut restored, &steps, start);

        prop_assert_eq!(restored.active_producers().collect::<Vec<_>>(), whole.active_producers().collect::<Vec<_>>());
        prop_assert_eq!(restored.aborted(offset, end), whole.aborted(offset, end));
        for info in &written {
            prop_assert_eq!(restored.check(info), whole.check(info));
        }
    }
}

/// Compaction has removed the marker of the transaction that began at offset 0, so the producer's next
/// transaction looks like a continuation of that transaction.
#[test]
fn compaction_ends_only_the_part_of_a_transaction_that_it_has_covered() {
    let mut table = table();
    for (offset, producer, sequence) in [(0, 1, 0), (1, 2, 0), (6, 1, 1)] {
        table.apply(&transactional_batch(producer, 0, sequence, offset), RaftIndex(offset as u64 + 1), 0);
    }
    table.end_compacted_transactions(KafkaOffset(5));
    assert_eq!((table.first_unstable_offset(), table.open_transaction_count()), (Some(KafkaOffset(5)), 1));
    end_transaction(&mut table, 1, 0, false, 7);
    assert_eq!(table.aborted(KafkaOffset(6), KafkaOffset(7)).len(), 1);
    assert_eq!(table.first_unstable_offset(), None);
}
