//! The leader's retention decisions for a tiered partition: which records leave the disks
//! (`local.retention.*`), which leave the log (`retention.*`), and the end of tiering when it is disabled.
//! Runs on the shard.
//!
//! Invariants: records leave the log oldest first, so a local segment never expires while an older object
//! stays. `retention.bytes` counts a byte that is both local and uploaded once, and may undercount. Expiring
//! a whole row of the object list needs no request to the store, so retention continues while the store is
//! down.

use chronik_wal::entry::EntryKind;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{ObjectId, ObjectList, Row, TieredChange};
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftIndex, Term};

use super::shared_store::SharedStoreCheck;
use super::{entry_for, propose};
use crate::context::ShardContext;
use crate::partition::Partition;
use crate::remote::RemoteReadError;

/// Returns the entry of the newest object, if `change` deletes the segment that has it. The list ignores the repetition, but
/// `log repair` needs one such entry to find the objects after the loss of the WAL.
fn object_entry_to_repeat(
    context: &ShardContext,
    group: RaftGroupId,
    change: TieredChange,
) -> Option<TieredChange> {
    let partition = &context.partitions[&group];
    let (TieredChange::LocalStart(start), Some(list)) = (change, partition.objects()) else { return None };
    let entries = context.applied_entries(partition).filter_map(|entry| match entry.tiered()?.change {
        TieredChange::Object { log_start, previous, run_length, row } if row.key.id == list.last() => {
            // The entry explains a log start, so it must not have one that is uncertain.
            let log_start = if context.may_lack_records(group) { log_start } else { partition.log_start };
            Some((entry.base_offset, TieredChange::Object { log_start, previous, run_length, row }))
        }
        _ => None,
    });
    let (offset, repeated) = entries.last()?;
    (offset <= start && partition.log_start < list.end()).then_some(repeated)
}

fn has_unapplied_list_change(context: &ShardContext, group: RaftGroupId) -> bool {
    context.driver.tail(group).is_some_and(|tail| {
        let end = tail.last_index().next();
        let first = context.partitions[&group].applied.next().clamp(tail.first_index(), end);
        tail.entries(first, end, u64::MAX)
            .any(|entry| matches!(entry.kind, EntryKind::Tiered | EntryKind::LogStart))
    })
}

/// The retention state of one partition.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The last `LocalStart` or `Clear` entry that was proposed. Only one is in flight at a time.
    last_proposed_index: RaftIndex,
    local_check_at_ms: u64,
    total_check_at_ms: u64,
    /// The oldest object, if it had not expired at the last check. Until it has, no footer needs to be read.
    oldest_object: Option<Row>,
    /// The newest object of a compacted partition's backup that is missing from the store.
    lost_object_id: ObjectId,
    pub(super) shared_store: SharedStoreCheck,
}

/// Returns whether a partition's objects are to be given up.
fn must_clear(context: &ShardContext, partition: &Partition, list: &ObjectList) -> bool {
    if partition.config.tiering.is_enabled {
        return false;
    }
    if partition.depends_on_store() {
        return partition.config.tiering.deletes_on_disable;
    }
    // A backup keeps every value that it has uploaded, so it begins again once it is twice as large as the log.
    let slack_bytes = context.limits.tiering.map_or(0, |limits| 2 * limits.object_bytes);
    let is_backup_too_large =
        list.listed_bytes() > 2 * partition.files.bytes() + slack_bytes && list.covers_cleared_offsets();
    !context.is_backup_enabled(partition) || is_backup_too_large
}

impl Retention {
    /// Makes the backup of a compacted partition begin again.
    pub(super) fn on_object_lost(&mut self, id: ObjectId) {
        self.lost_object_id = id;
    }

    /// Returns the bytes of the partition's objects that have not expired.
    pub(super) fn remote_bytes(&self, partition: &Partition) -> u64 {
        let Some(list) = partition.objects() else { return 0 };
        let from_oldest = |oldest: Row| {
            list.total_bytes().saturating_sub(oldest.total_bytes) + u64::from(oldest.body_bytes)
        };
        self.oldest_object.map_or(u64::MAX, from_oldest).min(list.listed_bytes())
    }

    pub(super) fn enforce(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        term: Term,
        owns_store: bool,
    ) {
        let now_ms = context.now.mono_ms;
        let next_check_ms = now_ms.saturating_add(context.retention_interval_ms());
        let partition = &context.partitions[&group];
        let Some(list) = partition.objects().filter(|list| list.is_in_use()) else { return };
        let (config, has_no_pending_proposal) =
            (partition.config.tiering, partition.applied >= self.last_proposed_index);
        let is_adding_replica = context.config.follower_fetch_last_tiered_offset_enable
            && context.partition_view(group).is_some_and(|view| !view.adding.is_empty());
        let should_free_disk = context.is_any_disk_low() || is_adding_replica;
        let unrepairable_below = partition
            .tiered
            .as_ref()
            .map(|tiered| tiered.unrepairable_below)
            .filter(|end| *end > list.local_start() && *end <= list.end());
        let confirmed_end = self.shared_store.confirmed_end(context, list);
        let is_newly_confirmed = has_no_pending_proposal && self.shared_store.take_new_confirmation();
        let is_local_check_due = self.local_check_at_ms <= now_ms || should_free_disk || is_newly_confirmed;
        let change = if must_clear(context, partition, list)
            || (self.lost_object_id > list.cleared() && context.is_backup_enabled(partition))
        {
            let is_metadata_current = context.snapshot.index >= list.metadata_index();
            is_metadata_current.then(|| TieredChange::Clear(context.next_object_id(group, term)))
        } else if config.is_enabled && unrepairable_below.is_some() {
            // Replicas delete the segments that were once compacted only all together.
            let end = |end| if end < partition.compacted_everywhere { list.end() } else { end };
            unrepairable_below.map(end).map(TieredChange::LocalStart)
        } else if config.is_enabled && is_local_check_due {
            self.local_check_at_ms = next_check_ms;
            let bytes = if should_free_disk { 0 } else { config.local_retention_bytes };
            let end = if is_planted(Bug::LocalStartAhead) { partition.high_watermark } else { list.end() };
            // The objects that were uploaded during the query wait for the next check.
            let end = if is_newly_confirmed && confirmed_end > list.local_start() {
                end.min(confirmed_end)
            } else {
                end
            };
            let start = partition.files.local_retention_candidate(
                bytes,
                config.local_retention_ms,
                context.now.wall_ms,
                end,
            );
            start.filter(|start| *start > list.local_start()).map(TieredChange::LocalStart)
        } else {
            None
        };
        // If tiered storage has been disabled, the objects that would replace the segments may be deleted next.
        let awaits_settings = change.is_some() && !context.try_confirm_settings();
        if matches!(change, Some(TieredChange::LocalStart(start)) if start > confirmed_end) {
            let retry_at_ms = self.shared_store.query(context, group, owns_store);
            self.local_check_at_ms = self.local_check_at_ms.min(retry_at_ms);
        } else if awaits_settings {
            self.local_check_at_ms = now_ms;
        } else if let Some(change) = change.filter(|_| has_no_pending_proposal) {
            let repeated = object_entry_to_repeat(context, group, change);
            if repeated.is_some() && has_unapplied_list_change(context, group) {
                // The repeated entry would be outdated. The commit of that change causes the next call.
                self.local_check_at_ms = now_ms;
            } else {
                for change in [change].into_iter().chain(repeated) {
                    self.last_proposed_index = propose(context, group, &entry_for(context, change))
                        .unwrap_or(self.last_proposed_index);
                }
            }
        }
        if self.total_check_at_ms <= now_ms && self.expire(context, group) != Err(RemoteReadError::Loading) {
            self.total_check_at_ms = next_check_ms;
        }
    }

    /// Proposes the log start that `retention.ms` and `retention.bytes` require, as far as it is known. Returns `Loading` also
    /// while the settings are being confirmed.
    fn expire(&mut self, context: &mut ShardContext, group: RaftGroupId) -> Result<(), RemoteReadError> {
        let (partition, wall_ms) = (&context.partitions[&group], context.now.wall_ms);
        let Some(list) = partition.objects().filter(|list| !list.rows().is_empty()) else { return Ok(()) };
        if partition.trimming || !partition.config.cleanup_delete || !partition.is_retained_in_store() {
            return Ok(());
        }
        let (retention_ms, retention_bytes) = match context.is_mirror(group) {
            true => (None, None),
            false => (partition.config.retention_ms, partition.config.retention_bytes),
        };
        // The rest of the segment that contains the tiered end is not counted, because its size is not known.
        let total_bytes = list.total_bytes() + partition.files.segment_and_later_bytes(list.end()).1;
        let has_expired = |row: &Row| {
            retention_ms.is_some_and(|ms| wall_ms.saturating_sub(row.retention_timestamp) > ms)
                || retention_bytes.is_some_and(|bytes| total_bytes.saturating_sub(row.total_bytes) >= bytes)
        };
        let (mut start, cleared) = (partition.log_start, list.cleared());
        let is_unlimited = retention_ms.is_none() && retention_bytes.is_none();
        let is_retained =
            |oldest: Row| oldest.next() > start && oldest.key.id > cleared && !has_expired(&oldest);
        let mut result = Ok(());
        // The size of the partition depends on its oldest object too, if a run has expired in part.
        let is_partly_expired = list.rows()[0].from < start;
        if (!is_unlimited || is_partly_expired) && !self.oldest_object.is_some_and(is_retained) {
            result = context
                .first_object(group, &mut start, has_expired)
                .map(|oldest| self.oldest_object = oldest);
        }
        let Some(partition) = context.partitions.get(&group) else { return result };
        // If the local segments alone exceed the size limit, all older objects have expired too.
        let local_ms = retention_ms.filter(|_| start >= partition.local_start()).unwrap_or(-1);
        let local_bytes = retention_bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1);
        let local =
            partition.files.retention_candidate(local_bytes, local_ms, wall_ms, partition.high_watermark);
        let start: KafkaOffset = start.max(local.unwrap_or_default()).min(partition.high_watermark);
        if start > partition.log_start {
            if !context.try_trim_by_settings(group, start) {
                // Otherwise the next call would not look for the expired objects before it.
                self.oldest_object = None;
                return Err(RemoteReadError::Loading);
            }
            let name = &context.partitions[&group].name;
            tracing::info!(
                topic = &*name.topic,
                partition = name.index,
                log_start = start.0,
                "deleting old objects because of retention"
            );
        }
        result
    }
}
