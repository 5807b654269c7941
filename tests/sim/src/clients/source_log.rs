//! A partition of the cluster that a mirror copies from. Owned by the `World`.
//!
//! It behaves like a partition of Apache Kafka: transactions interleave, commit and abort, compaction leaves
//! gaps, and retention moves the log start. Its producer ids are those that the simulated cluster allocates too.

use std::collections::BTreeMap;

use bytes::BytesMut;
use chronik_wal::records::{BatchBuilder, Marker};
use chronik_wal::types::{KafkaOffset, LeaderEpoch};
use chronik_wal_format::batch;
use rand::Rng;
use rand::rngs::SmallRng;

/// The leader epoch of all batches and committed offsets. No simulated partition reaches it.
pub(crate) const SOURCE_EPOCH: i32 = 5_700;

/// The producer ids of the transactional producers.
const TXN_PRODUCER_IDS: std::ops::Range<i64> = 1_000..1_003;

/// Returns the value of the source's record at an offset.
pub(crate) fn source_value(offset: i64) -> Vec<u8> {
    format!("source {offset}").into_bytes()
}

/// One partition of a response to a `read_committed` fetch.
pub(crate) struct SourceResponse {
    pub(crate) records: Vec<u8>,
    pub(crate) aborted: Vec<(KafkaOffset, i64)>,
}

#[derive(Default)]
pub(crate) struct SourceLog {
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// The batches by the offset that follows them.
    batches: BTreeMap<i64, BytesMut>,
    /// The offsets of the records of each open transaction, by producer.
    open_transactions: BTreeMap<i64, Vec<i64>>,
    /// The first offset, the marker's offset and the producer of each aborted transaction.
    aborted: Vec<(i64, i64, i64)>,
    /// The offsets of the records that a consumer may get, and whether compaction has kept each.
    pub(crate) committed: BTreeMap<i64, bool>,
    sequences: BTreeMap<i64, i32>,
}

impl SourceLog {
    /// Makes one random change. `producer` is the id of the producer without transactions.
    pub(crate) fn apply_random_change(&mut self, rng: &mut SmallRng, producer: i64, wall_ms: i64) {
        let (txn_producer_id, count) = (rng.random_range(TXN_PRODUCER_IDS), rng.random_range(1..3));
        match rng.random_range(0..40) {
            0..18 => {
                let offsets = self.write(BatchBuilder::new(), producer, count, wall_ms);
                self.committed.extend(offsets.map(|offset| (offset, true)));
            }
            18..26 => {
                let offsets =
                    self.write(BatchBuilder::new().transactional(), txn_producer_id, count, wall_ms);
                self.open_transactions.entry(txn_producer_id).or_default().extend(offsets);
            }
            26..36 => self.end_transaction(txn_producer_id, rng.random_bool(0.5), wall_ms),
            36..39 => self.compact(self.end - rng.random_range(1..12)),
            _ => self.start = self.start.max(self.last_stable_offset() - rng.random_range(0..60)),
        }
    }

    /// Commits the open transactions.
    pub(crate) fn commit_open_transactions(&mut self, wall_ms: i64) {
        TXN_PRODUCER_IDS.for_each(|producer| self.end_transaction(producer, true, wall_ms));
    }

    fn write(
        &mut self,
        builder: BatchBuilder,
        producer: i64,
        count: i64,
        wall_ms: i64,
    ) -> std::ops::Range<i64> {
        let sequence = self.sequences.entry(producer).or_default();
        let (mut builder, offsets) = (builder.producer(producer, 0, *sequence), self.end..self.end + count);
        *sequence += count as i32;
        offsets
            .clone()
            .for_each(|offset| _ = builder.push(wall_ms, Some(b"key"), Some(&source_value(offset))));
        self.append(builder.build().expect("a small batch"), count);
        offsets
    }

    fn append(&mut self, mut data: BytesMut, count: i64) {
        batch::assign(&mut data, KafkaOffset(self.end), LeaderEpoch(SOURCE_EPOCH));
        self.end += count;
        self.batches.insert(self.end, data);
    }

    fn end_transaction(&mut self, producer: i64, is_commit: bool, wall_ms: i64) {
        let Some(offsets) = self.open_transactions.remove(&producer) else { return };
        match is_commit {
            true => self.committed.extend(offsets.into_iter().map(|offset| (offset, true))),
            false => self.aborted.push((offsets[0], self.end, producer)),
        }
        self.append(Marker { commits: is_commit, coordinator_epoch: 0 }.batch(producer, 0, wall_ms), 1);
    }

    /// Removes the batch at `offset` if it is committed. The last stable batch stays, as in Kafka.
    fn compact(&mut self, offset: i64) {
        let Some((next, data)) = self.batches.range(offset + 1..).next() else { return };
        let (base, next) = (batch::peek(data).expect("a header").base_offset.0, *next);
        if next < self.last_stable_offset() && self.committed.contains_key(&base) {
            self.batches.remove(&next);
            self.committed.extend((base..next).map(|offset| (offset, false)));
        }
    }

    fn last_stable_offset(&self) -> i64 {
        self.open_transactions.values().map(|offsets| offsets[0]).min().unwrap_or(self.end)
    }

    /// Returns at most `count` batches from `offset` on, and the beginning of the next one.
    pub(crate) fn fetch(&self, offset: i64, count: usize) -> SourceResponse {
        let last_stable_offset = self.last_stable_offset();
        let mut found = self.batches.range(offset + 1..).take_while(|(next, _)| **next <= last_stable_offset);
        let mut records: Vec<u8> = found.by_ref().take(count).flat_map(|(_, data)| data.to_vec()).collect();
        records.extend(found.next().map_or(&[][..], |(_, data)| &data[..data.len() / 2]));
        let aborted = self.aborted.iter().filter(|(_, marker, _)| *marker >= offset);
        SourceResponse {
            records,
            aborted: aborted.map(|(first, _, id)| (KafkaOffset(*first), *id)).collect(),
        }
    }
}
