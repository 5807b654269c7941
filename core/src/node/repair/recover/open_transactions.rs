//! Finds the transactions that are open at the end of a kept log. The recovered node's coordinator may be behind, and then
//! aborts one that was committed, so the operator must know which records are in doubt. Changes nothing.

use std::collections::BTreeMap;

use chronik_wal::batch::{BatchInfo, batches};
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::partition::{PartitionIdentity, PartitionLog};
use chronik_wal::types::{KafkaOffset, ShardId};

use super::super::prefix::ValidPrefix;
use super::super::{EntryReader, Repair, RepairError};

impl Repair<'_> {
    /// Returns the first offset of the oldest transaction that has no marker.
    pub(super) fn first_open_transaction(
        &self,
        shard: ShardId,
        partition_id: &PartitionIdentity,
        prefix: &ValidPrefix,
    ) -> Result<Option<KafkaOffset>, RepairError> {
        let mut reader = EntryReader::new(self.disk, &self.configs[usize::from(shard.0)]);
        let mut entries = match &prefix.files {
            Some(files) => PartitionLog::salvaged_entries(self.disk, &self.store, partition_id, files)?,
            None => Vec::new(),
        };
        for location in prefix.entries.iter().filter(|location| location.kind == EntryKind::CompactedTo) {
            entries.push(reader.read(partition_id.group, location)?);
        }
        // Compaction covers only transactions that have ended, and may have removed their markers.
        let compactions = entries.iter().filter(|entry| entry.kind == EntryKind::CompactedTo);
        let compacted_to = compactions.filter_map(LogEntry::payload_offset).max().unwrap_or_default();
        let mut first_offsets = BTreeMap::new();
        let mut add = |info: &BatchInfo| {
            if info.is_control() {
                first_offsets.remove(&info.producer_id);
            } else if info.is_transactional() && info.base_offset >= compacted_to {
                first_offsets.entry(info.producer_id).or_insert(info.base_offset);
            }
        };
        if let Some(files) = &prefix.files {
            PartitionLog::for_each_salvaged(self.disk, &self.store, partition_id, files, &mut |info, _| {
                add(info)
            })?;
        }
        for location in prefix.entries.iter().filter(|location| location.kind == EntryKind::Batch) {
            let entry = reader.read(partition_id.group, location)?;
            for (info, _) in batches(&entry.data).flatten() {
                add(&BatchInfo { base_offset: entry.base_offset, ..info });
            }
        }
        Ok(first_offsets.into_values().min())
    }
}
