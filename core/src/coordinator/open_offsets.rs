//! Offsets that were committed within transactions (KIP-98): they count from the commit of the transaction
//! on, or never.
//!
//! ```text
//! staged (on its way to the log) ─▶ open ─▶ the marker is in the log: committed, or forgotten
//! ```
//! Of an offset of a transaction and a plain one for the same key, that counts which stands later in the log,
//! whatever the order of the markers (KAFKA-5247): each has the number of its record.

use std::collections::BTreeMap;

use super::Name;
use super::api::AppendToken;
use super::records::{OffsetAndMetadata, Record, RecordKey};
use super::transaction::ProducerEpoch;

/// An offset and the number of its record in the log.
#[derive(Clone, Debug)]
pub(super) struct Numbered {
    pub(super) order: u64,
    pub(super) value: OffsetAndMetadata,
}

#[derive(Default)]
struct Open {
    epoch: i16,
    offsets: BTreeMap<RecordKey, Numbered>,
}

/// The offsets of all open transactions.
#[derive(Default)]
pub(super) struct OpenOffsets {
    by_producer: BTreeMap<i64, Open>,
    staged: BTreeMap<AppendToken, (ProducerEpoch, Vec<(RecordKey, OffsetAndMetadata)>)>,
    /// How many transactions have, or are about to have, an offset for the key.
    counts: BTreeMap<RecordKey, usize>,
}

impl OpenOffsets {
    /// Offsets are on their way to the log.
    pub(super) fn stage(
        &mut self,
        token: AppendToken,
        producer: ProducerEpoch,
        offsets: Vec<(RecordKey, OffsetAndMetadata)>,
    ) {
        offsets.iter().for_each(|(key, _)| *self.counts.entry(key.clone()).or_default() += 1);
        self.staged.insert(token, (producer, offsets));
    }

    /// Offsets that were on their way are in the log from `order` on, or never will be. Gives their keys;
    /// none where the append was of another kind.
    pub(super) fn resolve(
        &mut self,
        token: AppendToken,
        is_committed: bool,
        order: &mut u64,
    ) -> Option<Vec<RecordKey>> {
        let (producer, offsets) = self.staged.remove(&token)?;
        let keys = offsets.iter().map(|(key, _)| key.clone()).collect();
        for (key, value) in offsets {
            self.uncount(&key);
            if is_committed {
                *order += 1;
                self.insert(producer, key, Numbered { order: *order, value });
            }
        }
        Some(keys)
    }

    /// An offset of an open transaction is in the log.
    pub(super) fn insert(&mut self, producer: ProducerEpoch, key: RecordKey, offset: Numbered) {
        let open = self.by_producer.entry(producer.id).or_default();
        open.epoch = producer.epoch;
        if open.offsets.insert(key.clone(), offset).is_none() {
            *self.counts.entry(key).or_default() += 1;
        }
    }

    /// A producer's transaction has ended: gives its offsets.
    pub(super) fn end(&mut self, producer_id: i64) -> BTreeMap<RecordKey, Numbered> {
        let ended = self.by_producer.remove(&producer_id).unwrap_or_default().offsets;
        ended.keys().for_each(|key| self.uncount(key));
        ended
    }

    /// The key was deleted.
    pub(super) fn delete(&mut self, key: &RecordKey) {
        if self.counts.contains_key(key) {
            for open in self.by_producer.values_mut() {
                if open.offsets.remove(key).is_some()
                    && let Some(count) = self.counts.get_mut(key)
                {
                    *count -= 1;
                }
            }
            self.counts.retain(|_, count| *count > 0);
        }
    }

    fn uncount(&mut self, key: &RecordKey) {
        if let Some(count) = self.counts.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(key);
            }
        }
    }

    /// Whether an open transaction has an offset for a partition.
    pub(super) fn has(&self, group: &str, topic: &str, partition: i32) -> bool {
        !self.counts.is_empty()
            && self.counts.contains_key(&RecordKey::Offset {
                group: group.into(),
                topic: topic.into(),
                partition,
            })
    }

    /// The topics and partitions for which open transactions have offsets of a group.
    pub(super) fn of_group<'a>(&'a self, name: &'a Name) -> impl Iterator<Item = (&'a Name, i32)> {
        let first = RecordKey::Offset { group: name.clone(), topic: "".into(), partition: i32::MIN };
        let keys = self.counts.range(first..).map(|(key, _)| key);
        keys.map_while(move |key| match key {
            RecordKey::Offset { group, topic, partition } if group == name => Some((topic, *partition)),
            _ => None,
        })
    }

    /// All offsets of open transactions, also those on their way to the log.
    pub(super) fn values(&self) -> impl Iterator<Item = (&RecordKey, &OffsetAndMetadata)> {
        let open = self.by_producer.values().flat_map(|open| &open.offsets);
        let staged = self.staged.values().flat_map(|(_, offsets)| offsets);
        open.map(|(key, offset)| (key, &offset.value)).chain(staged.map(|(key, value)| (key, value)))
    }

    /// What is open in the log, as records of each producer. Those that `counts_still` refuses are left out.
    pub(super) fn records(
        &self,
        counts_still: impl Fn(&RecordKey, u64) -> bool,
        timestamp_ms: i64,
    ) -> Vec<(ProducerEpoch, Vec<Record>)> {
        let of_producer = |(id, open): (&i64, &Open)| {
            let offsets = open.offsets.iter().filter(|(key, offset)| counts_still(key, offset.order));
            let record = |(key, offset): (&RecordKey, &Numbered)| Record {
                key: key.encode(),
                value: Some(offset.value.encode()),
                timestamp_ms,
            };
            (ProducerEpoch { id: *id, epoch: open.epoch }, offsets.map(record).collect::<Vec<_>>())
        };
        self.by_producer.iter().map(of_producer).filter(|(_, records)| !records.is_empty()).collect()
    }
}
