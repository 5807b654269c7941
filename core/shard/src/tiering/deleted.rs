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
use crate::remote::deletions::Reason;

/// Maximum number of sweeps that begin in one second, or are in flight.
const SWEEPS_MAX: usize = 32;

/// The sweep of one deleted topic.
#[derive(Debug)]
pub(crate) struct Purge {
    id: Uuid,
    is_second: bool,
    /// The directories that are still to be emptied.
    directories: Vec<String>,
}

/// The progress of the sweeps. It is lost with the leadership, and the next controller repeats them.
#[derive(Debug, Default)]
pub(super) struct DeletedTopics {
    /// The tombstones in the backup that is being uploaded, and in the newest stored one.
    sent: StoreState,
    stored: StoreState,
    /// The sweeps that have begun and not failed, by topic and whether it is the second.
    started: BTreeSet<(Uuid, bool)>,
    in_flight: usize,
    /// The results that the controller has not taken yet.
    pub(super) changes: Vec<StoreChange>,
}

impl DeletedTopics {
    pub(super) fn on_backup_started(&mut self, context: &ShardContext) {
        self.sent = context.snapshot.store.clone();
    }

    pub(super) fn backup_stored(&mut self) {
        self.stored = self.sent.clone();
    }

    /// Begins the sweeps that are due. Called every second.
    pub(super) fn proceed(&mut self, context: &mut ShardContext) {
        let Some(limits) =
            context.limits.tiering.filter(|_| context.leader_partition(RaftGroupId::METADATA).is_ok())
        else {
            return self.started.clear();
        };
        let snapshot = context.snapshot.clone();
        self.started.retain(|(id, _)| snapshot.store.deleted.contains_key(id));
        for (id, tombstone) in snapshot.store.deleted.iter() {
            if self.in_flight >= SWEEPS_MAX {
                return;
            }
            let is_due = match tombstone.swept_at_ms {
                Some(at_ms) => {
                    context.now.wall_ms.saturating_sub(at_ms) >= limits.sweep_interval_ms.cast_signed()
                }
                None => self.stored.deleted.contains_key(id),
            };
            let is_second = tombstone.swept_at_ms.is_some();
            let is_kept = || {
                tombstone
                    .clusters
                    .iter()
                    .chain([&context.own_path("")])
                    .any(|directory| context.is_in_grace_period(directory))
            };
            if is_due && !is_kept() && self.started.insert((*id, is_second)) {
                let topic = layout::topic(*id.as_bytes());
                let others = tombstone.clusters.iter().map(|cluster| format!("{cluster}/{topic}"));
                let directories = others.chain([context.own_path(&topic)]).collect();
                self.in_flight += 1;
                self.request_done(context, Purge { id: *id, is_second, directories }, Ok(()));
            }
        }
    }

    /// Ends a sweep that has failed, so that it begins again.
    pub(super) fn retry(&mut self, purge: &Purge) {
        self.started.remove(&(purge.id, purge.is_second));
        self.in_flight -= 1;
    }

    /// Continues a sweep with its next directory.
    pub(super) fn request_done(
        &mut self,
        context: &mut ShardContext,
        mut purge: Purge,
        result: Result<(), StoreError>,
    ) {
        let Purge { id, is_second, .. } = purge;
        match (result, purge.directories.pop()) {
            (Ok(()), Some(directory)) => {
                return context.delete_objects(
                    RaftGroupId::METADATA,
                    Task::Purge(purge),
                    directory,
                    Reason::TopicDeleted,
                );
            }
            (Ok(()), None) if !is_second => {
                self.changes.push(StoreChange::Swept { id, at_ms: context.now.wall_ms })
            }
            (Err(error), _) if !is_planted(Bug::TombstoneDropped) => {
                context.store_failed(RaftGroupId::METADATA, "delete the objects of a deleted topic", &error);
                return self.retry(&purge);
            }
            _ => self.changes.push(StoreChange::Forgotten { id }),
        }
        self.in_flight -= 1;
    }
}
