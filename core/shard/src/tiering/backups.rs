//! Copies the cluster metadata and the committed offsets to the store, for `cluster restore`. Runs on the
//! shard that leads the metadata quorum or a partition of `__consumer_offsets`.
//!
//! A backup is due whenever its log has grown, so an idle cluster uploads nothing. Each attempt has a new
//! name. Older backups are deleted only after a newer one is stored.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core_config::tiering::expiry_defaults;
use chronik_core_metadata::names::CONSUMER_OFFSETS;
use chronik_wal::tiered::{Backup, StoreError, StoreRequest, StoreResponse, layout};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::{Task, Tiering, scrub};
use crate::context::ShardContext;
use crate::remote::StoreOwner;
use crate::remote::deletions::Reason;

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
struct Log {
    term: Term,
    /// The high watermark of the newest stored backup. Even an empty log needs one, which supersedes those of an
    /// abandoned history.
    stored: Option<KafkaOffset>,
    /// The generation, path and size of the newest backup, and when to check that it still exists.
    generation: u64,
    object: (String, u64),
    check_at_ms: u64,
    next_at_ms: u64,
    is_sending: bool,
    behind_since_ms: Option<u64>,
}

/// The backups of one shard.
#[derive(Debug, Default)]
pub(super) struct Backups(BTreeMap<RaftGroupId, Log>);

impl Backups {
    /// Checks, from time to time, that the newest backups still exist.
    pub(super) fn check_newest_exists(&mut self, context: &mut ShardContext) {
        for (group, log) in &mut self.0 {
            if log.stored > Some(KafkaOffset(0)) && !log.is_sending && log.check_at_ms <= context.now.mono_ms
            {
                log.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
                context.send_to_store(
                    StoreOwner::Task(*group, Task::FindBackup),
                    StoreRequest::Head(log.object.0.clone()),
                );
            }
        }
    }

    /// Handles the result of that check. If the backup is lost, makes a new one due and returns true.
    pub(super) fn is_lost(&mut self, group: RaftGroupId, result: &Result<StoreResponse, StoreError>) -> bool {
        let Some(log) = self.0.get_mut(&group) else { return false };
        let is_lost = matches!(result, Err(StoreError::NotFound))
            || matches!(result, Ok(StoreResponse::Size(bytes)) if *bytes != log.object.1);
        log.stored.take_if(|_| is_lost).is_some()
    }

    /// Returns the earliest time since which a log has had changes without a backup.
    pub(super) fn behind_since_ms(&self) -> Option<u64> {
        self.0.values().filter_map(|log| log.behind_since_ms).min()
    }
}

fn directory(context: &ShardContext, group: RaftGroupId) -> Option<String> {
    let partition = context.partitions.get(&group)?.name.index;
    Some(match group {
        RaftGroupId::METADATA => context.own_path(layout::METADATA),
        _ => context.own_path(format_args!("{}/{partition}", layout::OFFSETS)),
    })
}

impl Tiering {
    /// Returns the logs for which the caller should now call [`Self::back_up`].
    pub(crate) fn backups_due(&mut self, context: &ShardContext) -> Vec<RaftGroupId> {
        let (logs, now_ms) = (&mut self.backups.0, context.now.mono_ms);
        logs.retain(|group, log| context.leader_partition(*group).is_ok_and(|(_, term)| term == log.term));
        let mut due = Vec::new();
        let offsets =
            context.snapshot.topic(CONSUMER_OFFSETS).into_iter().flat_map(|topic| &topic.partitions);
        for group in [RaftGroupId::METADATA].into_iter().chain(offsets.map(|partition| partition.group)) {
            let Ok((partition, term)) = context.leader_partition(group) else { continue };
            let log = logs.entry(group).or_insert_with(|| Log { term, ..Log::default() });
            let is_behind = Some(partition.high_watermark) > log.stored
                || log.generation != context.remote.ownership.generation;
            if is_behind && context.snapshot.tiering_level > 0 {
                log.behind_since_ms.get_or_insert(now_ms);
                due.extend((!log.is_sending && log.next_at_ms <= now_ms).then_some(group));
            }
        }
        let is_empty = |group: &RaftGroupId| context.partitions[group].high_watermark == KafkaOffset(0);
        due.sort_by_key(|group| (*group != RaftGroupId::METADATA, is_empty(group), logs[group].next_at_ms));
        let capacity = IN_FLIGHT_MAX.saturating_sub(logs.values().filter(|log| log.is_sending).count());
        due.truncate(if self.identity.may_write() && context.serves() { capacity } else { 0 });
        due
    }

    /// Uploads the current state of a log.
    pub(crate) fn back_up(&mut self, context: &mut ShardContext, group: RaftGroupId, mut parts: Vec<Bytes>) {
        let (Some(log), Some(directory), Some(limits)) =
            (self.backups.0.get_mut(&group), directory(context, group), context.limits.tiering)
        else {
            return;
        };
        if group == RaftGroupId::METADATA {
            let lines = expiry_defaults(&context.snapshot.layers)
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
        (log.is_sending, log.next_at_ms) = (true, context.now.mono_ms + pause_ms);
        if group == RaftGroupId::METADATA {
            self.deleted.on_backup_started(context);
        }
        let path = format!("{directory}/{}", layout::backup(context.next_object_id(group, log.term)));
        (log.stored, log.generation, log.object) =
            (None, context.remote.ownership.generation, (path.clone(), body.len() as u64));
        log.check_at_ms = context.now.mono_ms.saturating_add(scrub::interval_ms(context));
        let task = Task::Backup(log.term, context.partitions[&group].high_watermark);
        context.send_to_store(StoreOwner::Task(group, task), StoreRequest::Put(path, vec![body]));
    }

    /// Handles the result of the upload of a backup, which has the state as of `high_watermark`.
    pub(super) fn backup_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        (term, high_watermark): (Term, KafkaOffset),
        result: Result<(), StoreError>,
    ) {
        let Some(log) = self.backups.0.get_mut(&group).filter(|log| log.term == term) else { return };
        log.is_sending = false;
        if let Err(error) = result {
            log.next_at_ms = context.now.mono_ms + METADATA_INTERVAL_MS;
            return context.store_failed(group, "upload a backup", &error);
        }
        (log.stored, log.behind_since_ms) = (Some(high_watermark), None);
        if group == RaftGroupId::METADATA {
            self.deleted.backup_stored();
        }
        if let Some(directory) = directory(context, group) {
            context.delete_objects(group, Task::Discard, directory, Reason::NewerBackups(BACKUPS_RETAINED));
        }
    }
}
