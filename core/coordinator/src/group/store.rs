//! The in-memory state of the partition's records. Each key has a committed value, and may have pending
//! values whose appends are in flight.
//!
//! Client reads use the committed value. To decide what to write next, the coordinator uses the newest value,
//! even if it is pending, because the next record will follow that value in the partition log.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::offsets::transactional::{OpenTransactionOffsets, SequencedOffset};
use crate::Name;
use crate::api::AppendToken;
use crate::records::{GroupValue, OffsetAndMetadata, Record, RecordError, RecordKey};
use crate::transaction::ProducerIdAndEpoch;

/// A state change to be written as a record.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// Sets or deletes the metadata of a group.
    Group { group: Name, value: Option<GroupValue> },
    /// Sets or deletes the offset of a group in a partition.
    Offset { group: Name, topic: Name, partition: i32, value: Option<OffsetAndMetadata> },
}

impl Change {
    fn key(&self) -> RecordKey {
        match self {
            Self::Group { group, .. } => RecordKey::Group { group: group.clone() },
            Self::Offset { group, topic, partition, .. } => {
                RecordKey::Offset { group: group.clone(), topic: topic.clone(), partition: *partition }
            }
        }
    }

    /// Returns the record that persists the change.
    pub(crate) fn record(&self, timestamp_ms: i64) -> Record {
        let value = match self {
            Self::Group { value, .. } => value.as_ref().map(GroupValue::encode),
            Self::Offset { value, .. } => value.as_ref().map(OffsetAndMetadata::encode),
        };
        Record { key: self.key().encode(), value, timestamp_ms }
    }
}

/// The state of one key: its committed value, and its pending values from oldest to newest.
pub(crate) struct Slot<T> {
    /// Whether a transaction has committed a value since the log was last rewritten and loaded.
    pub(crate) is_transactional: bool,
    committed: Option<T>,
    /// Sequence number of the committed value's record in the partition log.
    sequence: u64,
    pending: SmallVec<[(AppendToken, Option<T>); 1]>,
}

impl<T> Default for Slot<T> {
    fn default() -> Self {
        Self { committed: None, is_transactional: false, sequence: 0, pending: SmallVec::new() }
    }
}

impl<T> Slot<T> {
    /// The committed value.
    pub(crate) fn committed(&self) -> Option<&T> {
        self.committed.as_ref()
    }

    /// Returns the last pending value, or the committed value if none is pending.
    pub(crate) fn newest(&self) -> Option<&T> {
        match self.pending.last() {
            Some((_, value)) => value.as_ref(),
            None => self.committed.as_ref(),
        }
    }

    /// Whether an append for this key is in flight.
    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    fn commit(&mut self, token: AppendToken, sequence: u64) {
        // Values staged earlier precede this one in the partition log, so this value supersedes them
        // regardless of their outcome.
        let resolved_count = self
            .pending
            .iter()
            .position(|(staged_token, _)| *staged_token > token)
            .unwrap_or(self.pending.len());
        for (staged_token, value) in self.pending.drain(..resolved_count) {
            if staged_token == token {
                self.committed = value;
                self.sequence = sequence;
            }
        }
    }

    fn abort(&mut self, token: AppendToken) {
        self.pending.retain(|(staged_token, _)| *staged_token != token);
    }

    fn is_vacant(&self) -> bool {
        self.committed.is_none() && self.pending.is_empty()
    }
}

/// The offsets of one group, by topic and partition.
pub(crate) type GroupOffsets = BTreeMap<Name, BTreeMap<i32, Slot<OffsetAndMetadata>>>;

/// All records of the partition.
#[derive(Default)]
pub(crate) struct Store {
    groups: BTreeMap<Name, Slot<GroupValue>>,
    offsets: BTreeMap<Name, GroupOffsets>,
    /// The groups in `offsets` by topic, because one request may delete thousands of topics.
    groups_of_topic: BTreeMap<Name, BTreeSet<Name>>,
    in_flight: BTreeMap<AppendToken, Vec<RecordKey>>,
    /// The offsets of open transactions.
    pub(crate) txn_offsets: OpenTransactionOffsets,
    /// Counter that numbers the records in partition log order.
    last_sequence: u64,
}

impl Store {
    /// Loads a committed record. `producer` is set if the record is part of a transaction.
    pub(crate) fn load(
        &mut self,
        producer: Option<ProducerIdAndEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        let key = RecordKey::decode(key)?;
        self.last_sequence += 1;
        let sequence = self.last_sequence;
        if let (Some(producer), Some(value), RecordKey::Offset { .. }) = (producer, value, &key) {
            let value = OffsetAndMetadata::decode(value)?;
            self.txn_offsets.insert(producer, key, SequencedOffset { sequence, value });
            return Ok(());
        }
        match &key {
            RecordKey::Group { group } => {
                let value = value.map(GroupValue::decode).transpose()?;
                self.groups.entry(group.clone()).or_default().committed = value;
            }
            RecordKey::Offset { group, topic, partition } => {
                let value = value.map(OffsetAndMetadata::decode).transpose()?;
                if value.is_none() {
                    self.txn_offsets.delete(&key);
                }
                let slot = self.offset_slot(group, topic, *partition);
                (slot.committed, slot.sequence) = (value, sequence);
            }
        }
        self.drop_if_vacant(&key);
        Ok(())
    }

    /// Registers changes as pending. Their records are about to be appended as one batch.
    pub(crate) fn stage(&mut self, token: AppendToken, changes: Vec<Change>) {
        let keys = changes.iter().map(Change::key).collect();
        for change in changes {
            match change {
                Change::Group { group, value } => {
                    self.groups.entry(group).or_default().pending.push((token, value));
                }
                Change::Offset { group, topic, partition, value } => {
                    self.offset_slot(&group, &topic, partition).pending.push((token, value));
                }
            }
        }
        self.in_flight.insert(token, keys);
    }

    /// Like [`Self::stage`], for offsets committed within a producer's transaction.
    pub(crate) fn stage_in_transaction(
        &mut self,
        token: AppendToken,
        producer: ProducerIdAndEpoch,
        changes: Vec<Change>,
    ) {
        let offset = |change: Change| {
            let key = change.key();
            match change {
                Change::Offset { value: Some(value), .. } => Some((key, value)),
                _ => None,
            }
        };
        self.txn_offsets.stage(token, producer, changes.into_iter().filter_map(offset).collect());
    }

    /// Commits or discards the changes of an append. Returns its keys, or an empty list if it was not in
    /// flight.
    pub(crate) fn resolve(&mut self, token: AppendToken, is_committed: bool) -> Vec<RecordKey> {
        if let Some(keys) = self.txn_offsets.resolve(token, is_committed, &mut self.last_sequence) {
            return keys;
        }
        let keys = self.in_flight.remove(&token).unwrap_or_default();
        for key in &keys {
            self.last_sequence += 1;
            let sequence = self.last_sequence;
            match key {
                RecordKey::Group { group } => {
                    if let Some(slot) = self.groups.get_mut(group) {
                        if is_committed { slot.commit(token, sequence) } else { slot.abort(token) }
                    }
                }
                RecordKey::Offset { group, topic, partition } => {
                    let slot = self.offset_slot(group, topic, *partition);
                    if is_committed {
                        slot.commit(token, sequence)
                    } else {
                        slot.abort(token)
                    }
                    if is_committed && slot.committed.is_none() {
                        self.txn_offsets.delete(key);
                    }
                }
            }
            self.drop_if_vacant(key);
        }
        keys
    }

    /// Applies a producer's commit or abort marker.
    pub(crate) fn end_transaction(&mut self, producer_id: i64, is_commit: bool) {
        for (key, offset) in self.txn_offsets.end_transaction(producer_id) {
            let RecordKey::Offset { group, topic, partition } = &key else { continue };
            let slot = self.offset_slot(group, topic, *partition);
            if is_commit && offset.sequence > slot.sequence {
                (slot.committed, slot.sequence) = (Some(offset.value), offset.sequence);
                slot.is_transactional = true;
            }
            self.drop_if_vacant(&key);
        }
    }

    /// Returns the offset records of open transactions, except offsets that a later commit has superseded.
    pub(crate) fn open_transaction_records(
        &self,
        timestamp_ms: i64,
    ) -> Vec<(ProducerIdAndEpoch, Vec<Record>)> {
        let is_still_current = |key: &RecordKey, sequence: u64| match key {
            RecordKey::Offset { group, topic, partition } => {
                self.offset(group, topic, *partition).is_none_or(|slot| sequence > slot.sequence)
            }
            RecordKey::Group { .. } => false,
        };
        self.txn_offsets.records(is_still_current, timestamp_ms)
    }

    /// The newest append that is still in flight.
    pub(crate) fn newest_in_flight(&self) -> Option<AppendToken> {
        self.in_flight.last_key_value().map(|(token, _)| *token)
    }

    /// Returns the number of appends in flight.
    pub(crate) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// The offsets of a group.
    pub(crate) fn offsets_of(&self, group: &str) -> Option<&GroupOffsets> {
        self.offsets.get(group)
    }

    /// The offset of a group in a partition.
    pub(crate) fn offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
    ) -> Option<&Slot<OffsetAndMetadata>> {
        self.offsets.get(group)?.get(topic)?.get(&partition)
    }

    /// The names of all groups that have offsets.
    pub(crate) fn groups_with_offsets(&self) -> impl Iterator<Item = &Name> {
        self.offsets.keys()
    }

    /// All offsets: group, topic, partition and the slot.
    pub(crate) fn all_offsets(&self) -> impl Iterator<Item = (&Name, &Name, i32, &Slot<OffsetAndMetadata>)> {
        self.offsets.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, partitions)| {
                partitions.iter().map(move |(partition, slot)| (group, topic, *partition, slot))
            })
        })
    }

    /// Returns the offsets of all groups for a topic, without visiting any other group.
    pub(crate) fn offsets_in_topic<'a>(
        &'a self,
        topic: &'a str,
    ) -> impl Iterator<Item = (&'a Name, &'a Name, i32, &'a Slot<OffsetAndMetadata>)> {
        self.groups_of_topic.get(topic).into_iter().flatten().flat_map(move |group| {
            let found = self.offsets.get(group).and_then(|topics| topics.get_key_value(topic));
            found.into_iter().flat_map(move |(name, partitions)| {
                partitions.iter().map(move |(partition, slot)| (group, name, *partition, slot))
            })
        })
    }

    /// All groups that have a metadata record.
    pub(crate) fn group_values(&self) -> impl Iterator<Item = (&Name, &Slot<GroupValue>)> {
        self.groups.iter()
    }

    /// Whether this group has any committed or pending record.
    pub(crate) fn has_records(&self, group: &str) -> bool {
        self.groups.contains_key(group)
            || self.offsets.contains_key(group)
            || self.txn_offsets.partitions_of_group(&group.into()).next().is_some()
    }

    fn offset_slot(&mut self, group: &Name, topic: &Name, partition: i32) -> &mut Slot<OffsetAndMetadata> {
        let topics = self.offsets.entry(group.clone()).or_default();
        let partitions = topics.entry(topic.clone()).or_insert_with(|| {
            self.groups_of_topic.entry(topic.clone()).or_default().insert(group.clone());
            Default::default()
        });
        partitions.entry(partition).or_default()
    }

    fn drop_if_vacant(&mut self, key: &RecordKey) {
        match key {
            RecordKey::Group { group } => {
                if self.groups.get(group).is_some_and(Slot::is_vacant) {
                    self.groups.remove(group);
                }
            }
            RecordKey::Offset { group, topic, partition } => {
                let Some(topics) = self.offsets.get_mut(group) else { return };
                let Some(partitions) = topics.get_mut(topic) else { return };
                if partitions.get(partition).is_some_and(Slot::is_vacant) {
                    partitions.remove(partition);
                }
                if partitions.is_empty() {
                    topics.remove(topic);
                    let groups = self.groups_of_topic.get_mut(topic);
                    if groups.is_some_and(|groups| groups.remove(group) && groups.is_empty()) {
                        self.groups_of_topic.remove(topic);
                    }
                }
                if topics.is_empty() {
                    self.offsets.remove(group);
                }
            }
        }
    }
}
