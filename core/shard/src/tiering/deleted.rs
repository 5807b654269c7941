//! Deletes the objects of deleted topics. Runs on shard 0 of the active controller.
//!
//! Each deleted topic leaves a tombstone in the metadata. Its directory is emptied at once, and again a day
//! later for the uploads that arrived late. Only then is the tombstone dropped.
//!
//! ORDER: a backup of the metadata without the topic is stored first. A restore would otherwise bring the
//! topic back with only some of its records.

use std::collections::BTreeSet;

use chronik_core_metadata::store::{StoreChange, StoreState};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tiered::{StoreError, layout};
use chronik_wal::types::RaftGroupId;
use uuid::Uuid;

use super::Task;
use crate::context::ShardContext;
use crate::remote::deletions::DeletionReason;

/// Maximum number of sweeps that begin in one second, or are in flight.
const SWEEPS_MAX: usize = 32;

/// The sweep of one deleted topic.
#[derive(Debug)]
pub(crate) struct TopicSweep {
    id: Uuid,
    is_final_sweep: bool,
    /// The directories that are still to be emptied.
    directories: Vec<String>,
}

/// The progress of the sweeps. It is lost with the leadership, and the next controller repeats them.
#[derive(Debug, Default)]
pub(super) struct DeletedTopics {
    /// The tombstones in the backup that is being uploaded, and in the newest stored one.
    uploading_state: StoreState,
    backed_up_state: StoreState,
    /// The sweeps that have begun and not failed, by topic and whether it is the second.
    started_sweeps: BTreeSet<(Uuid, bool)>,
    in_flight: usize,
    /// The results that the controller has not taken yet.
    pub(super) changes: Vec<StoreChange>,
}

impl DeletedTopics {
    pub(super) fn on_backup_started(&mut self, context: &ShardContext) {
        self.uploading_state = context.snapshot.store.clone();
    }

    pub(super) fn on_backup_stored(&mut self) {
        self.backed_up_state = self.uploading_state.clone();
    }

    /// Begins the sweeps that are due. Called every second.
    pub(super) fn start_due_sweeps(&mut self, context: &mut ShardContext) {
        let Some(limits) =
            context.limits.tiering.filter(|_| context.leader_partition(RaftGroupId::METADATA).is_ok())
        else {
            return self.started_sweeps.clear();
        };
        let snapshot = context.snapshot.clone();
        self.started_sweeps.retain(|(id, _)| snapshot.store.deleted.contains_key(id));
        for (id, tombstone) in snapshot.store.deleted.iter() {
            if self.in_flight >= SWEEPS_MAX {
                return;
            }
            let is_due = match tombstone.swept_at_ms {
                Some(at_ms) => {
                    context.now.wall_ms.saturating_sub(at_ms) >= limits.sweep_interval_ms.cast_signed()
                }
                None => self.backed_up_state.deleted.contains_key(id),
            };
            let is_final_sweep = tombstone.swept_at_ms.is_some();
            let is_in_grace_period = || {
                tombstone
                    .clusters
                    .iter()
                    .chain([&context.cluster_path("")])
                    .any(|directory| context.is_in_grace_period(directory))
            };
            if is_due && !is_in_grace_period() && self.started_sweeps.insert((*id, is_final_sweep)) {
                let topic = layout::topic(*id.as_bytes());
                let others = tombstone.clusters.iter().map(|cluster| format!("{cluster}/{topic}"));
                let directories = others.chain([context.cluster_path(&topic)]).collect();
                self.in_flight += 1;
                self.continue_sweep(context, TopicSweep { id: *id, is_final_sweep, directories }, Ok(()));
            }
        }
    }

    /// Ends a sweep that has failed, so that it begins again.
    pub(super) fn retry(&mut self, topic_sweep: &TopicSweep) {
        self.started_sweeps.remove(&(topic_sweep.id, topic_sweep.is_final_sweep));
        self.in_flight -= 1;
    }

    /// Continues a sweep with its next directory.
    pub(super) fn continue_sweep(
        &mut self,
        context: &mut ShardContext,
        mut topic_sweep: TopicSweep,
        result: Result<(), StoreError>,
    ) {
        let TopicSweep { id, is_final_sweep, .. } = topic_sweep;
        match (result, topic_sweep.directories.pop()) {
            (Ok(()), Some(directory)) => {
                return context.queue_object_deletion(
                    RaftGroupId::METADATA,
                    Task::TopicSweep(topic_sweep),
                    directory,
                    DeletionReason::TopicDeleted,
                );
            }
            (Ok(()), None) if !is_final_sweep => {
                self.changes.push(StoreChange::Swept { id, at_ms: context.now.wall_ms })
            }
            (Err(error), _) if !is_planted(Bug::TombstoneDropped) => {
                context.record_store_failure(
                    RaftGroupId::METADATA,
                    "delete the objects of a deleted topic",
                    &error,
                );
                return self.retry(&topic_sweep);
            }
            _ => self.changes.push(StoreChange::Forgotten { id }),
        }
        self.in_flight -= 1;
    }
}
