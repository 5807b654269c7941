//! Tests that one partition of a fetch does not keep another on the same shard from its records.

use chronik_net_codec::ErrorCode;
use chronik_wal::partition::log_path;
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::*;
use crate::message::*;

/// Creates two partitions, each with a closed segment of three batches with the same key. No batch is in memory.
fn rig_with_files(value_bytes: [usize; 2], configs: &[(&str, &str)]) -> (Rig, [RaftGroupId; 2]) {
    let mut rig = Rig::new();
    let configs = [&[("segment.ms", "900"), ("max.message.bytes", "4000000")], configs].concat();
    let groups = [rig.create_topic(TOPIC, 2, &configs), rig.group(TOPIC, 1)];
    for (group, bytes) in groups.into_iter().zip(value_bytes) {
        for number in 0..4 {
            let mut builder = BatchBuilder::new();
            builder.push(rig.now.wall_ms + number / 3 * 1_000, Some(b"key"), Some(&vec![7; bytes]));
            assert_eq!(rig.produce(group, builder.build().unwrap()).error, ErrorCode::None);
        }
    }
    rig.advance(2_100);
    for group in groups {
        rig.checkpoint(group);
    }
    (rig.restart(), groups)
}

fn fetch(rig: &mut Rig, items: &[(RaftGroupId, i64)], limits: [u32; 2], max_bytes: u32) -> Vec<FetchOutcome> {
    let mut slice = FetchSlice { max_bytes, ..fetch_slice_of(items, 0) };
    slice.items.iter_mut().zip(limits).for_each(|(item, limit)| item.max_bytes = limit);
    rig.fetch_slice(slice)
}

#[test]
fn the_partition_after_a_failed_read_is_the_first() {
    // The second partition is read from a file or from memory, and exceeds its own limit or that of the response.
    for (offset, limit, max_bytes) in [(0, 10, 1 << 20), (0, 1 << 20, 10), (4, 10, 1 << 20), (4, 1 << 20, 10)]
    {
        let (mut rig, [corrupt, intact]) = rig_with_files([1_000; 2], &[]);
        rig.produce(intact, batch_of_values(&[&[7; 1_000]], rig.now.wall_ms));
        let directory = rig.shard.context.store.data_dir.join(format!("{TOPIC}-0"));
        rig.disk.flip_bit(&log_path(&directory, KafkaOffset(0)), 500, 1);
        let outcomes = fetch(&mut rig, &[(corrupt, 0), (intact, offset)], [1 << 20, limit], max_bytes);
        assert_eq!(outcomes[0].error, ErrorCode::KafkaStorageError);
        assert_eq!(offsets_in(&outcomes[1].records), [offset], "{limit} and {max_bytes} bytes");
    }
}

#[test]
fn a_batch_that_is_larger_than_a_read_is_returned_if_it_fits_the_limits() {
    let (mut rig, [small, large]) = rig_with_files([10, 1_200_000], &[]);
    for (limit, max_bytes, offsets) in
        [(2 << 20, 8 << 20, vec![0]), (1_100_000, 8 << 20, vec![]), (2 << 20, 1_100_000, vec![])]
    {
        let outcomes = fetch(&mut rig, &[(small, 0), (large, 0)], [limit; 2], max_bytes);
        assert_eq!(offsets_in(&outcomes[0].records), [0, 1, 2]);
        assert_eq!(offsets_in(&outcomes[1].records), offsets, "{limit} and {max_bytes} bytes");
    }
}

#[test]
fn the_first_partition_stays_the_first_behind_a_gap() {
    let (mut rig, [first, second]) = rig_with_files([1_000; 2], &[("cleanup.policy", "compact")]);
    let is_compacted = |_| {
        rig.advance(1_000);
        offsets_in(&rig.fetch(first, 0).records).first() == Some(&2)
    };
    assert!((0..100).any(is_compacted));
    rig.produce(second, {
        let mut builder = BatchBuilder::new();
        builder.push(rig.now.wall_ms, Some(b"key"), Some(b"value"));
        builder.build().unwrap()
    });
    let outcomes = fetch(&mut rig, &[(first, 0), (second, 4)], [500; 2], 1 << 20);
    assert_eq!(offsets_in(&outcomes[0].records), [2]);
    assert_eq!(offsets_in(&outcomes[1].records), [4]);
}
