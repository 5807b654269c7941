//! Checks which records may be missing from a compacted topic.
//!
//! The records use few keys, and two out of three records for a key are tombstones. Whatever compaction has
//! removed, the latest value of each key must remain, and an older value must not outlive its tombstone. This
//! is checked both in what clients read and in each replica's files.

use std::collections::BTreeMap;

use chronik_wal::entry::{EntryKind, LogEntry};

use super::model::Model;
use crate::clients::records::{FetchedRecord, TopicPartition, decode_records, is_tombstone, key_of};
use crate::world::World;

impl World {
    /// Whether the partition belongs to a compacted topic.
    pub(crate) fn is_compacted(&self, topic_partition: TopicPartition) -> bool {
        let name = self.model.topics.get(&topic_partition.0).map_or("", |topic| &*topic.name);
        self.plan.has_compaction && (name == "c" || name.starts_with("c-"))
    }

    /// Compares the records below `end` in a replica's files with the model.
    pub(crate) fn check_compacted_replica(
        &self,
        topic_partition: TopicPartition,
        entries: &[LogEntry],
        end: i64,
    ) -> Result<(), String> {
        let batches = entries.iter().filter(|entry| entry.kind == EntryKind::Batch);
        let mut remaining_records = Vec::new();
        for batch in batches {
            remaining_records.extend(decode_records(
                std::slice::from_ref(&batch.data),
                topic_partition,
                true,
            )?);
        }
        self.model.check_compacted(topic_partition, end, &remaining_records)
    }
}

impl Model {
    /// Checks `remaining_records`, the records that remain below `end` in a compacted partition log, in offset order.
    ///
    /// # Errors
    /// Fails if the latest value of a key is missing, or if an older value remains although its tombstone was
    /// removed.
    pub(crate) fn check_compacted(
        &self,
        topic_partition: TopicPartition,
        end: i64,
        remaining_records: &[FetchedRecord],
    ) -> Result<(), String> {
        let Some(partition) =
            self.topics.get(&topic_partition.0).and_then(|topic| topic.partitions.get(&topic_partition.1))
        else {
            return Ok(());
        };
        let mut latest_in_model = BTreeMap::new();
        for fetched in partition.log.range(..end).map(|(_, fetched)| fetched) {
            latest_in_model.insert(key_of(fetched.record_number), *fetched);
        }
        let latest_in_log: BTreeMap<u8, &FetchedRecord> =
            remaining_records.iter().map(|fetched| (key_of(fetched.record_number), fetched)).collect();
        for (key, expected) in latest_in_model {
            let is_deleted = is_tombstone(expected.record_number);
            match latest_in_log.get(&key) {
                Some(found) if found.offset >= expected.offset => {}
                Some(found) if is_deleted => {
                    return Err(format!(
                        "{topic_partition:?}: {found:?} has reappeared, although the tombstone {expected:?} deleted its \
                         key {key}"
                    ));
                }
                // An unacknowledged tombstone may have followed the value, and may itself have been removed.
                _ if is_deleted || self.may_be_deleted(topic_partition, key) => {}
                found => {
                    return Err(format!(
                        "{topic_partition:?}: the latest record {expected:?} of key {key} is missing; found {found:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn may_be_deleted(&self, topic_partition: TopicPartition, key: u8) -> bool {
        let sent = self.tombstones.get(&(topic_partition, key));
        sent.is_some_and(|sent| sent.iter().any(|record| !self.record_locations.contains_key(record)))
    }
}
