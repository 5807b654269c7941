//! Offsets committed within transactions (KIP-98). They take effect when the transaction commits and are
//! discarded if it aborts.
//!
//! ```text
//! staged (append in flight) ─▶ open ─▶ marker in the partition log: committed or discarded
//! ```
//! If a transactional and a non-transactional offset have the same key, the one whose record is later in the
//! partition log wins, regardless of the order of the markers (KAFKA-5247). Each offset therefore carries the
//! sequence number of its record.

use std::collections::BTreeMap;

use crate::Name;
use crate::api::AppendToken;
use crate::records::{OffsetAndMetadata, Record, RecordKey};
use crate::transaction::ProducerIdAndEpoch;

/// An offset and the sequence number of its record in the partition log.
#[derive(Clone, Debug)]
pub(crate) struct SequencedOffset {
    pub(crate) sequence: u64,
    pub(crate) value: OffsetAndMetadata,
}

#[derive(Default)]
struct OpenTransaction {
    epoch: i16,
    offsets: BTreeMap<RecordKey, SequencedOffset>,
}

/// The offsets of all open transactions.
#[derive(Default)]
pub(crate) struct OpenTransactionOffsets {
    by_producer: BTreeMap<i64, OpenTransaction>,
    staged: BTreeMap<AppendToken, (ProducerIdAndEpoch, Vec<(RecordKey, OffsetAndMetadata)>)>,
    /// Number of transactions that have a staged or open offset for each key.
    counts: BTreeMap<RecordKey, usize>,
}

impl OpenTransactionOffsets {
    /// Registers offsets whose append is in flight.
    pub(crate) fn stage(
        &mut self,
        token: AppendToken,
        producer: ProducerIdAndEpoch,
        offsets: Vec<(RecordKey, OffsetAndMetadata)>,
    ) {
        offsets.iter().for_each(|(key, _)| *self.counts.entry(key.clone()).or_default() += 1);
        self.staged.insert(token, (producer, offsets));
    }

    /// Handles the result of an append. If it was committed, its offsets become open, and each takes its
    /// sequence number from the counter `last_sequence`. Returns the keys of the offsets, or `None` if the append was
    /// not transactional.
    pub(crate) fn resolve(
        &mut self,
        token: AppendToken,
        is_committed: bool,
        last_sequence: &mut u64,
    ) -> Option<Vec<RecordKey>> {
        let (producer, offsets) = self.staged.remove(&token)?;
        let keys = offsets.iter().map(|(key, _)| key.clone()).collect();
        for (key, value) in offsets {
            self.decrement_count(&key);
            if is_committed {
                *last_sequence += 1;
                self.insert(producer, key, SequencedOffset { sequence: *last_sequence, value });
            }
        }
        Some(keys)
    }

    /// Adds a transactional offset whose record is in the partition log.
    pub(crate) fn insert(&mut self, producer: ProducerIdAndEpoch, key: RecordKey, offset: SequencedOffset) {
        let transaction = self.by_producer.entry(producer.id).or_default();
        transaction.epoch = producer.epoch;
        if transaction.offsets.insert(key.clone(), offset).is_none() {
            *self.counts.entry(key).or_default() += 1;
        }
    }

    /// Removes and returns the offsets of a producer's transaction when it ends.
    pub(crate) fn end_transaction(&mut self, producer_id: i64) -> BTreeMap<RecordKey, SequencedOffset> {
        let ended = self.by_producer.remove(&producer_id).unwrap_or_default().offsets;
        ended.keys().for_each(|key| self.decrement_count(key));
        ended
    }

    /// Removes a deleted key from all open transactions.
    pub(crate) fn delete(&mut self, key: &RecordKey) {
        if self.counts.contains_key(key) {
            for transaction in self.by_producer.values_mut() {
                if transaction.offsets.remove(key).is_some()
                    && let Some(count) = self.counts.get_mut(key)
                {
                    *count -= 1;
                }
            }
            self.counts.retain(|_, count| *count > 0);
        }
    }

    fn decrement_count(&mut self, key: &RecordKey) {
        if let Some(count) = self.counts.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(key);
            }
        }
    }

    /// Whether an open transaction has an offset for a partition.
    pub(crate) fn contains(&self, group: &str, topic: &str, partition: i32) -> bool {
        !self.counts.is_empty()
            && self.counts.contains_key(&RecordKey::Offset {
                group: group.into(),
                topic: topic.into(),
                partition,
            })
    }

    /// Returns the partitions for which open transactions hold offsets of the group.
    pub(crate) fn partitions_of_group<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Name, i32)> {
        let first = RecordKey::Offset { group: name.clone(), topic: "".into(), partition: i32::MIN };
        let keys = self.counts.range(first..).map(|(key, _)| key);
        keys.map_while(move |key| match key {
            RecordKey::Offset { group, topic, partition } if group == name => Some((topic, *partition)),
            _ => None,
        })
    }

    /// Returns all offsets of open transactions, including staged ones.
    pub(crate) fn values(&self) -> impl Iterator<Item = (&RecordKey, &OffsetAndMetadata)> {
        let open = self.by_producer.values().flat_map(|open| &open.offsets);
        let staged = self.staged.values().flat_map(|(_, offsets)| offsets);
        open.map(|(key, offset)| (key, &offset.value)).chain(staged.map(|(key, value)| (key, value)))
    }

    /// Returns the open offsets as records, grouped by producer. Omits offsets for which `is_still_current`
    /// returns false.
    pub(crate) fn records(
        &self,
        is_still_current: impl Fn(&RecordKey, u64) -> bool,
        timestamp_ms: i64,
    ) -> Vec<(ProducerIdAndEpoch, Vec<Record>)> {
        let producer_records = |(id, transaction): (&i64, &OpenTransaction)| {
            let offsets =
                transaction.offsets.iter().filter(|(key, offset)| is_still_current(key, offset.sequence));
            let record = |(key, offset): (&RecordKey, &SequencedOffset)| Record {
                key: key.encode(),
                value: Some(offset.value.encode()),
                timestamp_ms,
            };
            (
                ProducerIdAndEpoch { id: *id, epoch: transaction.epoch },
                offsets.map(record).collect::<Vec<_>>(),
            )
        };
        self.by_producer.iter().map(producer_records).filter(|(_, records)| !records.is_empty()).collect()
    }
}
