//! The background work of tiered storage on one shard (core/docs/safety.md, rule 35).
//!
//! ```text
//! leader:        read files ─▶ PUT ─▶ Object entry ─▶ … ─▶ LocalStart entry ─▶ … ─▶ LogStart entry ─▶ sweep
//! every replica:                                             └─▶ HEAD each object ─▶ delete the segments
//! ```
//! `upload` builds and uploads objects, `retention` decides what leaves the disks and the list, `sweep`
//! deletes objects, and `verify` is each replica's own check. Before a `LocalStart` entry, `shared_store` has another
//! node find the newest object. Reads are in [`crate::remote`].
//!
//! `ownership_check` checks that the store is the right one, and `deleted_topics` empties the directories of deleted topics.
//! `marker` records the log start, `recovered` reads it after a recovery, and `scrub` replaces lost objects.
//! `backups` copies the metadata and the committed offsets for a restore. Compacted partitions are uploaded
//! for that purpose too, but never leave the disks; `replay` fills them after a restore, and any log that ends
//! before its object list.
//!
//! Each partition is examined as a whole whenever something about it has changed, and every second. Failed
//! requests need no timers of their own for that reason.
//!
//! Invariant: a former leader needs no fencing. It uploads only committed records, and its keys contain its
//! term. It cannot commit new entries. It deletes only objects that no later leader can need.

mod backups;
mod deleted;
mod identity;
mod marker;
mod recovered;
mod replay;
mod retention;
mod scrub;
mod shared_store;
mod stats;
mod sweep;
mod upload;
mod verify;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_core_metadata::command::TIERING_IDENTIFIED;
use chronik_core_metadata::store::StoreChange;
use chronik_raft::driver::Proposal;
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::EntryKind;
use chronik_wal::tiered::{Garbage, ObjectList, Row, StoreError, StoreResponse, TieredChange, TieredEntry};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, RaftIndex, Term};

use self::backups::Backups;
use self::deleted::{DeletedTopics, TopicSweep};
use self::identity::OwnershipCheck;
pub(crate) use self::identity::Step;
use self::retention::Retention;
pub use self::stats::{PartitionObjects, TieringStats};
use self::sweep::Sweeper;
pub(crate) use self::upload::{BlockJob, ReadBlock};
use self::upload::{PendingObject, Uploads};
use crate::context::ShardContext;
use crate::partition::Partition;

/// Minimum time before a failed request is repeated.
const RETRY_MS: u64 = 500;

/// The purpose of a background request to the store.
#[derive(Debug)]
pub(crate) enum Task {
    /// The upload of an object, whose path is kept for the case that the partition is gone by then.
    Upload(Row, String),
    /// A deletion that is not repeated if it fails, because a later sweep includes it.
    Discard,
    /// The check of an object, after which the segments below the offset may be deleted.
    Verify(Row, KafkaOffset),
    /// The check, for the leader on this node, that the object at this path exists.
    FindForPeer(NodeId, String),
    /// A request of a sweep, and the directories that are still to be swept after it.
    Sweep(Term, Garbage, Vec<String>),
    Identity(Step),
    /// The upload of a backup, with the leader's term and the log's high watermark.
    Backup(Term, KafkaOffset),
    TopicSweep(TopicSweep),
    /// The upload of a marker with this generation and log start.
    Marker(Term, (u64, KafkaOffset)),
    /// The request for the log start in the newest markers.
    History(Term),
    /// The check that the store is there, after a replay has found the object at this offset missing or corrupt.
    HeadStore(KafkaOffset),
    /// The check that the newest marker still exists.
    HeadMarker,
    /// A request of the running pass in `scrub`.
    Scrub,
    /// The check that the newest backup still exists.
    HeadBackup,
}

/// The state of a partition that this shard leads. It lasts for one term.
#[derive(Debug, Default)]
struct LeaderState {
    /// The log end at which a replay has last confirmed that the store is there.
    store_seen_at: Option<KafkaOffset>,
    term: Term,
    uploads: Uploads,
    retention: Retention,
    sweeper: Sweeper,
    marker: marker::Marker,
    stored_log_start: recovered::StoredLogStart,
    /// The time of the next search for lost objects; `u64::MAX` while the partition is queued for it.
    scrub_at_ms: u64,
}

impl LeaderState {
    /// Brings the next search for lost objects forward.
    fn expedite_scrub(&mut self, now_ms: u64) {
        if self.scrub_at_ms < u64::MAX {
            self.scrub_at_ms = self.scrub_at_ms.min(now_ms + scrub::PASS_INTERVAL_MS_MIN);
        }
    }
}

/// The tiered storage component of a shard.
#[derive(Default)]
pub(super) struct Tiering {
    /// Partitions to examine in this step.
    changed: BTreeSet<RaftGroupId>,
    leader_states: BTreeMap<RaftGroupId, LeaderState>,
    /// Partitions for which an object is due, with the time since which its records have been waiting.
    due_uploads: BTreeMap<RaftGroupId, u64>,
    /// The object that is being built. Only one is built at a time, so that uploads occupy at most one helper
    /// thread.
    pending_object: Option<PendingObject>,
    /// Bytes of the objects whose PUT is in flight.
    uploading_bytes: u64,
    /// Earliest time of each partition's next HEAD request; `u64::MAX` while one is in flight.
    next_verify_at_ms: BTreeMap<RaftGroupId, u64>,
    /// Number of requests in flight that look for the objects of other nodes.
    peer_request_count: usize,
    ownership_check: OwnershipCheck,
    backups: Backups,
    deleted_topics: DeletedTopics,
    scrub_pass: Option<scrub::Pass>,
    scrubs_due: VecDeque<RaftGroupId>,
}

fn is_tiered(context: &ShardContext, partition: &Partition) -> bool {
    partition.config.tiering.is_enabled || partition.tiered.is_some() || context.is_backup_enabled(partition)
}

impl Tiering {
    /// Called once, when the shard has loaded its Raft groups.
    pub(super) fn on_opened(&mut self, context: &ShardContext) {
        self.ownership_check.on_opened(context);
    }

    /// Called when a partition has new entries or a new leader, or when a load for it has ended.
    pub(super) fn on_partition_changed(&mut self, context: &ShardContext, group: RaftGroupId) {
        if context.partitions.get(&group).is_some_and(|partition| is_tiered(context, partition)) {
            self.changed.insert(group);
        }
    }

    /// Schedules every tiered partition. Called every second.
    pub(super) fn tick(&mut self, context: &mut ShardContext) {
        if self.ownership_check.may_write() && context.is_serving() {
            self.deleted_topics.start_due_sweeps(context);
            self.backups.check_newest_exists(context);
        }
        let tiered = context.partitions.iter().filter(|(_, partition)| is_tiered(context, partition));
        self.changed.extend(tiered.map(|(group, _)| group).chain(self.leader_states.keys()));
        self.next_verify_at_ms.retain(|_, until_ms| *until_ms > context.now.mono_ms);
    }

    /// Takes what the controller should record, if there is anything: whether this shard has written the
    /// identity object, and the progress with deleted topics.
    pub(super) fn take_progress(&mut self, context: &ShardContext) -> Option<(bool, Vec<StoreChange>)> {
        let has_written_identity =
            self.ownership_check.has_written_identity && context.snapshot.tiering_level < TIERING_IDENTIFIED;
        let mut changes = std::mem::take(&mut self.deleted_topics.changes);
        changes.extend(self.ownership_check.generation_to_propose.take().map(StoreChange::generation_began));
        (has_written_identity || !changes.is_empty()).then_some((has_written_identity, changes))
    }

    /// Does the work that is due. Returns the partitions whose segments may now be deleted.
    pub(super) fn run(&mut self, context: &mut ShardContext) -> Vec<RaftGroupId> {
        let mut groups_to_trim = Vec::new();
        if !context.is_serving() {
            return groups_to_trim;
        }
        self.ownership_check.drive(context);
        for group in std::mem::take(&mut self.changed) {
            // Another owner may delete the objects, so they do not replace this cluster's segments.
            if self.ownership_check.may_write() && !context.may_lack_records(group) {
                self.verify(context, group);
            }
            self.run_leader_tasks(context, group);
            let partition = context.partitions.get(&group);
            groups_to_trim.extend(partition.filter(|p| p.deletable_below() > p.local_start()).map(|_| group));
        }
        self.continue_object(context);
        self.scrub(context);
        self.ownership_check.drive(context);
        for deletion in std::mem::take(&mut self.ownership_check.rejected_deletions) {
            match (deletion.task, self.leader_states.get_mut(&deletion.group)) {
                (Task::Sweep(term, garbage, _), Some(leader_state)) if leader_state.term == term => {
                    leader_state.sweeper.retry(context, garbage)
                }
                (Task::TopicSweep(topic_sweep), _) => self.deleted_topics.retry(&topic_sweep),
                _ => {}
            }
        }
        groups_to_trim
    }

    fn run_leader_tasks(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        // The partition may have been recovered elsewhere, where its offsets and objects now hold other records.
        if context.metadata_guard.is_metadata_stale() {
            return;
        }
        let term = match (context.driver.leadership(group), context.partitions.get(&group)) {
            (Some(Leadership::Leader { term }), Some(partition))
                if is_tiered(context, partition) && !context.is_frozen(group) =>
            {
                Some(term)
            }
            _ => None,
        };
        self.due_uploads.remove(&group);
        if self.leader_states.get(&group).is_some_and(|leader_state| Some(leader_state.term) != term)
            && let Some(leader_state) = self.leader_states.remove(&group)
        {
            leader_state.uploads.abandon(context, group);
            context.remote.stored_log_starts.remove(&group);
            self.scrubs_due.retain(|due| *due != group);
        }
        let Some(term) = term else { return };
        let leader_state = self.leader_states.entry(group).or_insert_with(|| LeaderState {
            term,
            uploads: Uploads::for_new_leader(context, group),
            ..LeaderState::default()
        });
        if context.partitions[&group].is_being_restored() {
            if let Some(newest) = replay::list_with_possible_gaps(context, group, term).map(ObjectList::last)
            {
                // An earlier leader may have left a gap, so a backup begins again in any case.
                leader_state.retention.on_object_lost(newest);
                if replay::skip_lost_records(context, group, term, leader_state.store_seen_at).is_some() {
                    return;
                }
            }
            return replay::append_next_block(context, group, term);
        }
        leader_state.uploads.drive(context, group, &mut self.uploading_bytes);
        leader_state.retention.enforce(context, group, term, self.ownership_check.may_write());
        let due_since_ms = leader_state.uploads.due_since_ms(context, group);
        // Read once, because another shard can raise it at any time.
        let generation = context.generation_of(group);
        if self.ownership_check.is_read_only() && !context.may_lack_records(group) {
            // The original cluster may still be deleting objects. The records on this one's disks stay.
            leader_state.stored_log_start.catch_up(context, group, term, ObjectList::local_start);
        }
        // ORDER: a generation's marker must cover all objects of earlier generations, or a restore skips them.
        let may_store_marker = self.ownership_check.may_write()
            && !context.may_have_been_given_up()
            && !context.may_lack_records(group)
            && !leader_state.uploads.has_upload_before_generation(generation)
            && leader_state.stored_log_start.catch_up(context, group, term, ObjectList::end);
        if may_store_marker && leader_state.marker.store_if_due(context, group, term, generation) {
            if leader_state.scrub_at_ms <= context.now.mono_ms {
                leader_state.scrub_at_ms = u64::MAX;
                self.scrubs_due.push_back(group);
            }
            leader_state.sweeper.sweep_if_due(context, group, term);
            self.due_uploads.extend(due_since_ms.map(|since_ms| (group, since_ms)));
        }
    }

    /// Handles the result of a background request.
    pub(super) fn task_done(
        &mut self,
        context: &mut ShardContext,
        group: RaftGroupId,
        task: Task,
        result: Result<StoreResponse, StoreError>,
    ) {
        self.changed.insert(group);
        let leader_state = self.leader_states.get_mut(&group);
        match task {
            Task::Upload(row, path) => {
                self.uploading_bytes -= row.object_bytes();
                if !leader_state.is_some_and(|leader_state| {
                    leader_state.uploads.on_put_done(context, group, &row.key, result.map(drop))
                }) {
                    upload::discard(context, group, path);
                }
            }
            Task::Discard => {}
            Task::Verify(row, below) => self.on_verified(context, group, &row, below, result),
            Task::FindForPeer(leader, path) => {
                self.report_object_to_peer(context, (leader, group), path, &result)
            }
            Task::Sweep(term, garbage, directories) => {
                if let Some(leader_state) = leader_state.filter(|leader_state| leader_state.term == term) {
                    leader_state.sweeper.continue_sweep(
                        context,
                        group,
                        term,
                        garbage,
                        directories,
                        result.map(drop),
                    );
                }
            }
            Task::Identity(step) => {
                let could_write = self.ownership_check.may_write();
                self.ownership_check.on_store_response(context, step, result);
                if !could_write && self.ownership_check.may_write() {
                    // Another owner may have moved the log starts since they were read.
                    self.leader_states
                        .values_mut()
                        .for_each(|one| one.stored_log_start = recovered::StoredLogStart::default());
                    self.changed.extend(self.leader_states.keys());
                }
            }
            Task::Marker(term, generation_and_start) => {
                if let Some(leader_state) = leader_state.filter(|leader_state| leader_state.term == term) {
                    leader_state.marker.on_put_done(context, group, generation_and_start, result.map(drop));
                }
            }
            Task::History(term) => {
                if let Some(leader_state) = leader_state.filter(|leader_state| leader_state.term == term) {
                    leader_state.stored_log_start.on_response(context, group, result);
                }
            }
            Task::HeadStore(offset) => {
                // Only a failure from now on counts.
                context.remote.missing_backups.remove(&group);
                leader_state
                    .into_iter()
                    .for_each(|state| state.store_seen_at = result.is_ok().then_some(offset));
            }
            Task::HeadMarker => {
                if let (Some(leader_state), Err(StoreError::NotFound)) = (leader_state, result) {
                    leader_state.marker.on_lost();
                    self.ownership_check.invalidate();
                }
            }
            Task::Scrub => self.scrub_request_done(context, result),
            Task::HeadBackup => {
                if self.backups.invalidate_if_lost(group, &result) {
                    self.ownership_check.invalidate();
                }
            }
            Task::Backup(term, offset) => {
                self.on_backup_uploaded(context, group, (term, offset), result.map(drop))
            }
            Task::TopicSweep(topic_sweep) => {
                self.deleted_topics.continue_sweep(context, topic_sweep, result.map(drop))
            }
        }
    }
}

/// Returns the entry for a change that this node decides now.
fn entry_for(context: &ShardContext, change: TieredChange) -> TieredEntry {
    TieredEntry { metadata_index: context.snapshot.index, change }
}

/// Proposes an entry. Returns its index, or `None` if Raft takes no proposals now.
fn propose(context: &mut ShardContext, group: RaftGroupId, entry: &TieredEntry) -> Option<RaftIndex> {
    let proposal = Proposal { kind: EntryKind::Tiered, data: entry.encode() };
    context.driver.propose(group, proposal).ok().map(|(index, _)| index)
}
