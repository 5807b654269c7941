//! Repairs the object list of a partition whose oldest segments are lost, together with the list's entries in them.
//! Blocking; reads only the disk.
//!
//! Every object's footer lists all objects before it, so one surviving entry restores the whole list. The log start
//! of a tiered partition then stays where it was, and the lost segments are read from the store.

use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::partition::{PartitionIdentity, PartitionLog};
use chronik_wal::recovery::EntryReader;
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::tiered::{Checkpoint, ObjectList, Row, TieredChange};
use chronik_wal::types::{KafkaOffset, RaftIndex};

use super::prefix::ValidPrefix;
use super::{Repair, RepairError};

/// The level of a row whose objects are unknown. No list merges rows as often, so this one is never merged.
const UNKNOWN_RUN_LEVEL: u8 = 64;

impl Repair<'_> {
    pub(super) fn restore_object_list(
        &self,
        config: &WalConfig,
        partition_id: &PartitionIdentity,
        is_tiered: bool,
        prefix: &mut ValidPrefix,
    ) -> Result<(), RepairError> {
        let (data, start) = (prefix.state.snapshot_data.clone(), prefix.state.log_start);
        let (Ok((stored_checkpoint, producers)), Some(files)) = (Checkpoint::split(&data), &prefix.files)
        else {
            return Ok(());
        };
        let mut entries = PartitionLog::salvaged_entries(self.disk, &self.store, partition_id, files)?;
        let mut reader = EntryReader::new(self.disk, config);
        for location in prefix.entries.iter().filter(|location| location.kind == EntryKind::Tiered) {
            entries.push(reader.read(partition_id.group, location)?);
        }
        prefix.recorded_log_start =
            stored_checkpoint.as_ref().map_or(prefix.recorded_log_start, |stored_checkpoint| {
                stored_checkpoint.log_start.max(prefix.deleted_below)
            });
        let is_sole_voter =
            chronik_raft::voters(&prefix.state.configuration).is_some_and(|voters| voters.len() == 1);
        let last_index_in_files = files.end.unwrap_or_default().index;
        let commit = prefix
            .raft_state
            .filter(|_| !is_sole_voter)
            .map_or(prefix.last_index, |(hard_state, _)| hard_state.commit.max(last_index_in_files));
        let checkpoint = match (newest_object(&entries, commit), stored_checkpoint) {
            (Some((index, log_start, row)), stored_checkpoint) if row.next() >= start.base_offset => {
                let log_start =
                    if is_tiered { log_start.max(prefix.recorded_log_start) } else { start.offset };
                let level = if log_start < row.from { UNKNOWN_RUN_LEVEL } else { 0 };
                let expired_bytes = stored_checkpoint.as_ref().map_or(0, |stored_checkpoint| {
                    stored_checkpoint.list.total_bytes() - stored_checkpoint.list.listed_bytes()
                });
                let run = Row { from: log_start.min(row.from), level, ..row };
                // Treating the list as replayed puts its local start at the first surviving segment.
                let mut list = ObjectList::restored(
                    run,
                    row.total_bytes.saturating_sub(expired_bytes),
                    start.base_offset,
                    true,
                );
                list.trim(log_start);
                prefix.tiered_start = Some(log_start);
                Checkpoint {
                    index,
                    log_start,
                    list,
                    epochs: stored_checkpoint
                        .map(|stored_checkpoint| stored_checkpoint.epochs)
                        .unwrap_or_default(),
                }
            }
            // Some of the lost records were not uploaded, so the log begins after them.
            (_, Some(mut stored_checkpoint)) => {
                stored_checkpoint.list.trim(start.offset);
                Checkpoint { log_start: start.offset, ..stored_checkpoint }
            }
            (_, None) => return Ok(()),
        };
        prefix.state.snapshot_data = checkpoint.encode_with_producer_state(producers);
        Ok(())
    }
}

/// Returns the index, the log start and the row of the last entry that has added an object, up to `commit`.
fn newest_object(entries: &[LogEntry], commit: RaftIndex) -> Option<(RaftIndex, KafkaOffset, Row)> {
    let mut committed = entries.iter().rev().filter(|entry| entry.index <= commit);
    committed.find_map(|entry| match entry.tiered()?.change {
        TieredChange::Object { log_start, row, .. } => Some((entry.index, log_start, row)),
        TieredChange::LocalStart(_) | TieredChange::Clear(_) => None,
    })
}
