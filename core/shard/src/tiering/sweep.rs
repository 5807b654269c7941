//! Deletes the objects that a partition no longer lists. Runs on the leader's shard.
//!
//! A sweep decides by names alone ([`Garbage`]), so no queue of deletions has to survive a crash. It runs
//! `file.delete.delay.ms` after the log start has moved, after an election, and daily. The last two catch
//! uploads that reached the store after an earlier sweep.
//!
//! ORDER: the start marker is stored before any object below it is deleted. A reader of the bucket can then
//! tell deleted records from lost ones.

use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{Garbage, ObjectList, StoreError, StoreRequest};
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};

use super::{RETRY_MS, Task};
use crate::context::ShardContext;
use crate::remote::StoreRequester;
use crate::remote::deletions::DeletionReason;

/// The sweep state of one partition.
#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// What the last sweep of this term deleted, and when.
    last_sweep: (Garbage, u64),
    /// The next sweep and its time, which is `u64::MAX` while the sweep runs.
    next_sweep: Option<(Garbage, u64)>,
    /// A directory that the last sweep left out, because of the grace period after a restore.
    skipped_directory: Option<String>,
}

/// Returns the end with which a partition was restored. An earlier cluster's objects beyond it hold other records than
/// this log has at those offsets, so this log's retention does not apply to them.
fn restored_end(context: &ShardContext, group: RaftGroupId) -> Option<KafkaOffset> {
    let start = context.restored_start(group)?;
    let list = start.list().and_then(|list| ObjectList::from_bytes(&list).ok()?);
    Some(list.map_or(start.log_start, |list| list.end().max(start.log_start)))
}

impl Sweeper {
    pub(super) fn sweep_if_due(&mut self, context: &mut ShardContext, group: RaftGroupId, term: Term) {
        let (partition, now_ms) = (&context.partitions[&group], context.now.mono_ms);
        let (Some(list), Some(limits)) = (partition.objects(), context.limits.tiering) else { return };
        // Once tiered storage is disabled, later log starts make nothing garbage.
        let is_active = list.is_in_use() || partition.config.tiering.is_enabled;
        let (swept_garbage, swept_at_ms) = self.last_sweep;
        // A restore needs the previous backup of a compacted partition until the new one has caught up.
        let needs_previous_backup = context.is_backup_enabled(partition)
            && !list.covers_cleared_offsets()
            && !is_planted(Bug::BackupSweptEarly);
        let cleared = if needs_previous_backup { swept_garbage.cleared } else { list.cleared() };
        let garbage = Garbage { log_start: partition.log_start, cleared };
        let has_new_garbage = garbage.cleared != swept_garbage.cleared
            || (is_active && garbage != swept_garbage)
            || self
                .skipped_directory
                .as_ref()
                .is_some_and(|directory| !context.is_in_grace_period(directory));
        if self.next_sweep.is_none()
            && garbage != Garbage::default()
            && (has_new_garbage || swept_at_ms + limits.sweep_interval_ms <= now_ms)
        {
            self.next_sweep = Some((garbage, now_ms.saturating_add(partition.config.file_delete_delay_ms)));
        }
        let Some((garbage, at_ms)) = self.next_sweep.as_mut().filter(|(_, at_ms)| *at_ms <= now_ms) else {
            return;
        };
        if context.awaits_stored_log_start(group, garbage.log_start) || context.may_have_been_given_up() {
            return;
        }
        self.skipped_directory = None;
        *at_ms = u64::MAX;
        let (garbage, directory) = (*garbage, partition.directory());
        let restored = context.snapshot.store.restored.get(&partition.name.topic_id);
        let others = restored.iter().flat_map(|topic| topic.owned_clusters());
        let directories = others
            .map(|cluster| format!("{cluster}/{directory}"))
            .chain([context.cluster_path(directory)])
            .collect();
        if is_planted(Bug::NoStartMarker) {
            return self.continue_sweep(context, group, term, garbage, directories, Ok(()));
        }
        let request =
            StoreRequest::Put(context.cluster_path(directory.start_marker(garbage.log_start)), Vec::new());
        context.send_to_store(StoreRequester::Task(group, Task::Sweep(term, garbage, directories)), request);
    }

    /// Handles the result of a request, and continues with the next of `directories`.
    pub(super) fn continue_sweep(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        term: Term,
        garbage: Garbage,
        mut directories: Vec<String>,
        result: Result<(), StoreError>,
    ) {
        self.skipped_directory = directories
            .extract_if(.., |directory| context.is_in_grace_period(directory))
            .last()
            .or(self.skipped_directory.take());
        match (result, directories.pop()) {
            (Ok(()), Some(directory)) => {
                let end = restored_end(context, group).filter(|_| context.is_in_origin_cluster(&directory));
                let log_start = end.map_or(garbage.log_start, |end| end.min(garbage.log_start));
                context.queue_object_deletion(
                    group,
                    Task::Sweep(term, garbage, directories),
                    directory,
                    DeletionReason::Garbage(Garbage { log_start, ..garbage }),
                );
            }
            (Ok(()), None) => (self.last_sweep, self.next_sweep) = ((garbage, context.now.mono_ms), None),
            (Err(error), _) => {
                context.record_store_failure(group, "delete expired objects", &error);
                self.retry(context, garbage);
            }
        }
    }

    pub(super) fn retry(&mut self, context: &ShardContext, garbage: Garbage) {
        self.next_sweep = Some((garbage, context.now.mono_ms + RETRY_MS));
    }
}
