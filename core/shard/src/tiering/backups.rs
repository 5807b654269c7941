//! Copies the cluster metadata and the committed offsets to the store, for `cluster restore`. Runs on the
//! shard that leads the metadata quorum or a partition of `__consumer_offsets`.
//!
//! A backup is due whenever its log has grown, so an idle cluster uploads nothing. Each attempt has a new
//! name. Older backups are deleted only after a newer one is stored.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core_config::tiering::retention_defaults;
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_wal::tiered::{Backup, StoreError, StoreRequest, StoreResponse, layout};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::{Task, Tiering, scrub};
use crate::context::ShardContext;
use crate::remote::StoreRequester;
use crate::remote::deletions::DeletionReason;

/// Number of backups that are kept of each log.
const BACKUPS_RETAINED: usize = 3;

/// Minimum time between two backups of the metadata, and before a failed backup is repeated.
const METADATA_INTERVAL_MS: u64 = 2_000;

/// A shard encodes a backup in one step, so large metadata is copied less often: at most at this rate.
const METADATA_BYTES_PER_MS: u64 = 4_000;

/// Maximum time between a commit of offsets and its backup, unless the upload interval is shorter.
const OFFSETS_INTERVAL_MS: u64 = 60_000;

/// Maximum number of backups in flight, which bounds their memory and the length of a step.
const IN_FLIGHT_MAX: usize = 8;

/// The backup state of one log that this shard leads.
#[derive(Debug, Default)]
struct BackupState {
    term: Term,
    /// The high watermark of the newest stored backup. Even an empty log needs one, which supersedes those of an
    /// abandoned history.
    backed_up_offset: Option<KafkaOffset>,
    /// The generation, path and size of the newest backup, and when to check that it still exists.
    generation: u64,
    path_and_size: (String, u64),
    check_at_ms: u64,
    next_backup_at_ms: u64,
    is_uploading: bool,
    behind_since_ms: Option<u64>,
}

/// The backups of one shard.
#[derive(Debug, Default)]
pub(super) struct Backups(BTreeMap<RaftGroupId, BackupState>);

impl Backups {
    /// Checks, from time to time, that the newest backups still exist.
    pub(super) fn check_newest_exists(&mut self, context: &mut ShardContext) {
        for (group, backup) in &mut self.0 {
            if backup.backed_up_offset > Some(KafkaOffset(0))
                && !backup.is_uploading
                && backup.check_at_ms <= context.now.mono_ms
            {
                backup.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
                context.send_to_store(
                    StoreRequester::Task(*group, Task::HeadBackup),
                    StoreRequest::Head(backup.path_and_size.0.clone()),
                );
            }
        }
    }

    /// Handles the result of that check. If the backup is lost, makes a new one due and returns true.
    pub(super) fn invalidate_if_lost(
        &mut self,
        group: RaftGroupId,
        result: &Result<StoreResponse, StoreError>,
    ) -> bool {
        let Some(backup) = self.0.get_mut(&group) else { return false };
        let is_lost = matches!(result, Err(StoreError::NotFound))
            || matches!(result, Ok(StoreResponse::Size(bytes)) if *bytes != backup.path_and_size.1);
        backup.backed_up_offset.take_if(|_| is_lost).is_some()
    }

    /// Returns the earliest time since which a log has had changes without a backup.
    pub(super) fn behind_since_ms(&self) -> Option<u64> {
        self.0.values().filter_map(|backup| backup.behind_since_ms).min()
    }
}

fn directory(context: &ShardContext, group: RaftGroupId) -> Option<String> {
    let partition = context.partitions.get(&group)?.name.index;
    Some(match group {
        RaftGroupId::METADATA => context.cluster_path(layout::METADATA),
        _ => context.cluster_path(format_args!("{}/{partition}", layout::OFFSETS)),
    })
}

impl Tiering {
    /// Returns the logs for which the caller should now call [`Self::back_up`].
    pub(crate) fn backups_due(&mut self, context: &ShardContext) -> Vec<RaftGroupId> {
        let (backups, now_ms) = (&mut self.backups.0, context.now.mono_ms);
        backups.retain(|group, backup| {
            context.leader_partition(*group).is_ok_and(|(_, term)| term == backup.term)
        });
        let mut due = Vec::new();
        let offsets =
            context.snapshot.topic(CONSUMER_OFFSETS).into_iter().flat_map(|topic| &topic.partitions);
        for group in [RaftGroupId::METADATA].into_iter().chain(offsets.map(|partition| partition.group)) {
            let Ok((partition, term)) = context.leader_partition(group) else { continue };
            let backup =
                backups.entry(group).or_insert_with(|| BackupState { term, ..BackupState::default() });
            let is_behind = Some(partition.high_watermark) > backup.backed_up_offset
                || backup.generation != context.remote.ownership.generation;
            if is_behind && context.snapshot.tiering_level > 0 {
                backup.behind_since_ms.get_or_insert(now_ms);
                due.extend((!backup.is_uploading && backup.next_backup_at_ms <= now_ms).then_some(group));
            }
        }
        let is_empty = |group: &RaftGroupId| context.partitions[group].high_watermark == KafkaOffset(0);
        due.sort_by_key(|group| {
            (*group != RaftGroupId::METADATA, is_empty(group), backups[group].next_backup_at_ms)
        });
        let capacity =
            IN_FLIGHT_MAX.saturating_sub(backups.values().filter(|backup| backup.is_uploading).count());
        due.truncate(if self.ownership_check.may_write() && context.is_serving() { capacity } else { 0 });
        due
    }

    /// Uploads the current state of a log.
    pub(crate) fn back_up(&mut self, context: &mut ShardContext, group: RaftGroupId, mut parts: Vec<Bytes>) {
        let (Some(backup), Some(directory), Some(limits)) =
            (self.backups.0.get_mut(&group), directory(context, group), context.limits.tiering)
        else {
            return;
        };
        if group == RaftGroupId::METADATA {
            let lines = retention_defaults(&context.snapshot.layers)
                .into_iter()
                .map(|(name, value)| format!("{name}={value}\n"));
            parts.push(lines.collect::<String>().into());
        }
        let body = Backup { wall_ms: context.now.wall_ms, parts }.encode();
        let pause_ms = match group {
            RaftGroupId::METADATA => METADATA_INTERVAL_MS.max(body.len() as u64 / METADATA_BYTES_PER_MS),
            _ if context.partitions[&group].high_watermark == KafkaOffset(0) => 0,
            _ => OFFSETS_INTERVAL_MS.min(limits.upload_interval_ms),
        };
        (backup.is_uploading, backup.next_backup_at_ms) = (true, context.now.mono_ms + pause_ms);
        if group == RaftGroupId::METADATA {
            self.deleted_topics.on_backup_started(context);
        }
        let path = format!("{directory}/{}", layout::backup(context.next_object_id(group, backup.term)));
        (backup.backed_up_offset, backup.generation, backup.path_and_size) =
            (None, context.remote.ownership.generation, (path.clone(), body.len() as u64));
        backup.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
        let task = Task::Backup(backup.term, context.partitions[&group].high_watermark);
        context.send_to_store(StoreRequester::Task(group, task), StoreRequest::Put(path, vec![body]));
    }

    /// Handles the result of the upload of a backup, which has the state as of `high_watermark`.
    pub(super) fn on_backup_uploaded(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        (term, high_watermark): (Term, KafkaOffset),
        result: Result<(), StoreError>,
    ) {
        let Some(backup) = self.backups.0.get_mut(&group).filter(|backup| backup.term == term) else {
            return;
        };
        backup.is_uploading = false;
        if let Err(error) = result {
            backup.next_backup_at_ms = context.now.mono_ms + METADATA_INTERVAL_MS;
            return context.record_store_failure(group, "upload a backup", &error);
        }
        (backup.backed_up_offset, backup.behind_since_ms) = (Some(high_watermark), None);
        if group == RaftGroupId::METADATA {
            self.deleted_topics.on_backup_stored();
        }
        if let Some(directory) = directory(context, group) {
            context.queue_object_deletion(
                group,
                Task::Discard,
                directory,
                DeletionReason::NewerBackups(BACKUPS_RETAINED),
            );
        }
    }
}
