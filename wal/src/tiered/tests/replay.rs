//! Tests of the batches with which a compacted partition is restored.

use super::*;
use crate::batch::batches;
use crate::records::BatchBuilder;

fn two_records(builder: BatchBuilder, offset: i64) -> Vec<u8> {
    let mut builder = builder.base_offset(KafkaOffset(offset));
    builder.push(1, Some(b"a"), Some(b"1")).push(2, Some(b"b"), None);
    builder.build().unwrap().to_vec()
}

#[test]
fn the_offsets_are_covered_without_aborted_records_markers_or_producers() {
    let transaction = || BatchBuilder::new().producer(7, 0, 0).transactional();
    let data = [
        two_records(BatchBuilder::new(), 0),
        two_records(transaction(), 2),
        two_records(transaction().control(), 4),
        two_records(transaction(), 9),
    ];
    let aborted =
        [AbortedTransaction { producer_id: 7, first_offset: KafkaOffset(2), last_offset: KafkaOffset(5) }];
    let offsets = KafkaOffset(1)..KafkaOffset(13);
    let log = batches_to_replay(&data.concat(), offsets, &aborted, LeaderEpoch(8)).unwrap().concat();
    let found: Vec<_> = batches(&log).map(|found| found.unwrap().0).collect();
    let ranges =
        found.iter().map(|info| (info.base_offset.0, info.next_offset().0, info.is_without_records()));
    assert_eq!(ranges.collect::<Vec<_>>(), [(1, 2, false), (2, 9, true), (9, 11, false), (11, 13, true)]);
    assert!(found.iter().all(|info| info.producer_id == -1 && !info.is_transactional()));

    // A log that has the beginning of the transaction also gets its marker.
    let offsets = KafkaOffset(4)..KafkaOffset(6);
    let log =
        batches_to_continue(&data[2], offsets, &aborted, LeaderEpoch(8), |id| id == 7).unwrap().concat();
    let markers =
        batches(&log).map(|found| found.unwrap().0).map(|info| (info.producer_id, info.is_control()));
    assert_eq!(Vec::from_iter(markers), [(7, true)]);
}
