//! Applies the metadata log: updates the state, publishes snapshots and changes to all shards, and creates
//! the images that allow the log to be truncated.

use std::sync::Arc;

use chronik_core_metadata::command;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::controller::reassign::replica_count;
use chronik_core_metadata::controller::{Controller, Plan};
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_metadata::state::{Change, MetadataState, Topic, changes_between};
use chronik_raft::leadership::Leadership;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::entry::{EntryKind, LogEntry, LogSink};
use chronik_wal::records::Records;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};

use super::proposals::PlanRequester;
use super::response_cache::ResponseCache;
use super::{ControllerHost, ControllerReply, UnpublishedSnapshot, random_uuid};
use crate::context::ShardContext;

impl ControllerHost {
    /// Applies a committed entry of Raft group 0.
    pub(crate) fn apply_metadata(&mut self, context: &mut ShardContext, entry: &LogEntry) {
        if entry.kind == EntryKind::Batch {
            self.bytes_since_image += entry.data.len() as u64;
        }
        if entry.index <= self.applied {
            return;
        }
        self.applied = entry.index;
        if entry.kind != EntryKind::Batch {
            return;
        }
        let mut members_changed = false;
        let changes = match apply_commands(&mut self.state, &entry.data, Change::without_partitions) {
            Ok(changes) => changes,
            Err(reason) => return context.fail(format!("the metadata log: {reason}")),
        };
        for change in changes {
            self.builder.apply(&change, &self.state);
            self.leaders.topics_changed(&change, &mut self.builder);
            if let Change::ProducerIdsAllocated { node, first, count } = change
                && node == context.node
                // Blocks allocated before the current registration were used by an earlier process of this
                // node.
                && self.is_registered(node)
            {
                self.producer_ids.block_granted(first, count);
            }
            members_changed |= matches!(
                change,
                Change::BrokerRegistered(_)
                    | Change::BrokerReturned(..)
                    | Change::BrokerUnregistered(_)
                    | Change::MetadataReplicasPlaced
            );
            self.record_evictions(context, &change);
            if let Change::TopicCreated(topic) = &change {
                self.warn_of_two_replicas(topic);
            }
            if let Change::BrokerUnregistered(node) = &change {
                self.warn_of_abandoned_replicas(*node);
            }
            self.changes.push(change);
        }
        if members_changed {
            self.update_metadata_members(context);
            self.schedule_periodic_tasks(context, 0);
        }
    }

    /// Warns that a node was unregistered with replicas. In Kafka it could return with them, and the response to
    /// UnregisterBroker has no place for a warning.
    fn warn_of_abandoned_replicas(&self, node: NodeId) {
        let replicas = replica_count(&self.state, node);
        if replicas > 0 && self.is_active_controller() {
            tracing::warn!(
                node = node.0,
                replicas,
                "a node was unregistered with replicas, which cannot rejoin; keep its data directory until `cluster health` prints healthy"
            );
        }
    }

    /// Warns about a replication factor of 2. Users carry this setting over from Kafka, where it tolerates
    /// the loss of one broker. With Raft it does not, because a majority of two replicas is both.
    fn warn_of_two_replicas(&self, topic: &Topic) {
        let has_two = topic.partitions.first().is_some_and(|partition| partition.replicas.len() == 2);
        if has_two && self.is_active_controller() && !topic.is_internal() {
            tracing::warn!(
                topic = &*topic.name,
                "a topic with two replicas is unavailable while either of them is down; use a replication factor of 3"
            );
        }
    }

    /// Updates the mapping from the members of Raft group 0 to their nodes, which is needed to route the
    /// group's messages.
    pub(crate) fn update_metadata_members(&mut self, context: &mut ShardContext) {
        let replicas = &self.state.metadata_replicas().replicas;
        let members: Vec<Replica> =
            replicas.iter().map(|member| Replica { node: member.node, peer: member.peer }).collect();
        // In a single-node cluster, the list is empty until the node first registers. In a larger cluster,
        // the founding members are listed from the start.
        if !members.is_empty() {
            context.apply_assignment(RaftGroupId::METADATA, members);
        }
    }

    /// Encodes the current metadata state as the image for a new log start.
    pub(crate) fn create_metadata_image(&mut self) -> Vec<u8> {
        (self.bytes_since_image, self.is_image_requested) = (0, false);
        chronik_core_metadata::image::encode(&self.state)
    }

    /// Handles a Raft snapshot that replaced the metadata log.
    pub(crate) fn install_metadata_image(
        &mut self,
        context: &mut ShardContext,
        index: RaftIndex,
        image: &[u8],
    ) {
        let Ok(state) = chronik_core_metadata::image::decode(image) else {
            return context.fail("the metadata image that the leader sent cannot be read".to_owned());
        };
        self.builder.reset(&state);
        let changes = changes_between(&self.state, &state);
        for change in &changes {
            self.leaders.topics_changed(change, &mut self.builder);
        }
        self.changes.extend(changes);
        self.state = state;
        self.applied = index;
        self.commit_write = context.wal.filling_turn();
        self.update_metadata_members(context);
        self.schedule_periodic_tasks(context, 0);
    }

    /// Called when this node stops being the active controller.
    pub(crate) fn resign(&mut self, context: &mut ShardContext) {
        self.controller = None;
        self.response_cache = ResponseCache::default();
        self.waiting_directories.clear();
        self.expire_inspections(context);
        self.drop_unproposed(context);
        self.schedule_periodic_tasks(context, 0);
    }

    /// Explains why no login works on a data directory that is older than its file of initial users.
    fn warn_of_ignored_initial_users(&self) {
        let mut keys = self.initial_users.iter().map(|change| &change.key);
        let has_one = keys.any(|key| self.state.security().credential(&key.user, key.mechanism).is_some());
        if self.state.cluster_id().is_some() && !self.initial_users.is_empty() && !has_one {
            tracing::warn!(
                "none of the initial users in users.first exists, because that file applies only to a new cluster; if they \
                 need to log in, follow \"Securing an existing cluster\" in the manual, or start on empty data directories"
            );
        }
    }

    /// Called when this node becomes the active controller.
    pub(crate) fn become_active(&mut self, context: &mut ShardContext, is_image_in_progress: bool) {
        self.builder.controller_changed(context.node);
        self.warn_of_ignored_initial_users();
        let mut controller = Controller::new(&self.state);
        let Plan { commands, awaited, .. } =
            controller.plan_cluster_id(&self.initial_users, &mut || random_uuid(&mut self.random));
        self.controller = Some(controller);
        let plan = Plan { commands, response: ControllerReply::Done, awaited };
        self.submit_plan(context, PlanRequester::Controller, plan, u32::MAX);
        self.run_periodic_tasks(context, is_image_in_progress);
    }

    /// Writes the commit index of Raft group 0 to the WAL.
    ///
    /// ORDER: call this before anything acts on these entries. At startup, the metadata is built only from
    /// entries that are known to be committed, and a Raft group that is not in the metadata is treated as
    /// belonging to a deleted topic. Without the commit index, a new partition could therefore be deleted
    /// with its acknowledged records. A sole voter needs no commit index, because its whole log is committed.
    pub(crate) fn persist_metadata_commit(&mut self, context: &mut ShardContext, entries: &[LogEntry]) {
        let group = RaftGroupId::METADATA;
        let own_peer = context.driver.state(group).map(|state| state.peer);
        let is_sole_voter = context.driver.is_quorum(group, |peer| Some(peer) == own_peer);
        let Some(last) = entries.last() else { return };
        if !is_sole_voter {
            context.wal.put_commit(group, last.index, last);
            self.commit_write = context.wal.filling_turn();
        }
    }

    /// Publishes metadata, sends the replies that are ready, and keeps the metadata log short. Called once
    /// per step.
    pub(crate) fn run(&mut self, context: &mut ShardContext, is_image_in_progress: bool) {
        self.builder.set_applied_index(self.applied);
        if let Some(snapshot) = self.builder.publish() {
            let changes = std::mem::take(&mut self.changes).into();
            let write_number = self.commit_write;
            // Leader changes must not pile up while the disk hangs.
            if self
                .unpublished
                .back()
                .is_some_and(|last| last.write_number == write_number && last.changes.is_empty())
            {
                self.unpublished.pop_back();
            }
            let applied = self.applied;
            self.unpublished.push_back(UnpublishedSnapshot { write_number, snapshot, changes, applied });
            let applied = self.plans.values_mut().filter(|plan| plan.is_applied);
            applied.for_each(|plan| plan.publish_wal_write = plan.publish_wal_write.or(Some(write_number)));
        }
        if self.publish_durable(context) {
            let waiting: Vec<u64> = self.plans.keys().copied().collect();
            waiting.into_iter().for_each(|number| self.try_complete_plan(context, number));
            self.check_elections(context);
            if !self.freshness.is_fresh(context.now.mono_ms) {
                // The published changes may complete the freshness check.
                self.schedule_periodic_tasks(context, 0);
            }
        }
        self.publish_self_fencing(context);
        self.complete_published_forwards(context);
        self.advance_deletions(context);
        self.propose_plans(context);
        self.serve_producer_ids(context);
        let is_image_due =
            self.is_image_requested || self.bytes_since_image >= context.limits.metadata_log_bytes;
        if self.is_active_controller() && !is_image_in_progress && is_image_due {
            propose_metadata_image(context);
        }
    }

    /// Sends clients to other nodes even though the snapshot that says so is waiting for a disk that hangs.
    fn publish_self_fencing(&self, context: &mut ShardContext) {
        let is_waiting =
            self.unpublished.back().is_some_and(|newest| newest.snapshot.fenced.contains(&context.node));
        let is_latest = context.snapshot.index == self.published_index && context.outputs.publish.is_none();
        if is_waiting && is_latest && !context.snapshot.fenced.contains(&context.node) {
            let mut snapshot = Snapshot::clone(&context.snapshot);
            Arc::make_mut(&mut snapshot.fenced).insert(context.node);
            publish(context, Arc::new(snapshot), Arc::default());
        }
    }

    /// Publishes the snapshots whose commit index is durable. Returns false if there were none.
    fn publish_durable(&mut self, context: &mut ShardContext) -> bool {
        let durable = context.wal.durable_write();
        let mut published = false;
        while self.unpublished.front().is_some_and(|next| next.write_number <= durable)
            && let Some(next) = self.unpublished.pop_front()
        {
            self.published_index = next.applied;
            publish(context, next.snapshot, next.changes);
            published = true;
        }
        published
    }
}

/// Proposes that every member writes a metadata image and drops the log before it. No other image may be in
/// progress.
pub(super) fn propose_metadata_image(context: &mut ShardContext) {
    let group = RaftGroupId::METADATA;
    if !matches!(context.driver.leadership(group), Some(Leadership::Leader { .. })) {
        return;
    }
    let Some(end) = context.driver.log_end_offset(group) else { return };
    let Some(partition) = context.partitions.get_mut(&group) else { return };
    if !std::mem::replace(&mut partition.trimming, true) {
        context.propose_log_start_without_waiter(group, end);
    }
}

fn publish(context: &mut ShardContext, snapshot: Arc<Snapshot>, changes: Arc<[Change]>) {
    // If the previous snapshot has not been taken from the outputs yet, replace it and merge the changes.
    match &mut context.outputs.publish {
        Some((newest, pending_changes)) => {
            *newest = snapshot;
            *pending_changes = pending_changes.iter().chain(changes.iter()).cloned().collect();
        }
        None => context.outputs.publish = Some((snapshot, changes)),
    }
}

/// Applies the commands in a batch of the metadata log. A command that conflicts with the state is skipped,
/// identically on every node.
///
/// # Errors
/// If a record cannot be decoded, for example because a newer release wrote it.
pub fn try_apply_batch(state: &mut MetadataState, data: &[u8]) -> Result<Vec<Change>, String> {
    apply_commands(state, data, std::convert::identity)
}

/// Like [`try_apply_batch`], but keeps only what `keep` returns of each change, so that a batch which changes many partitions
/// of a topic need not copy that topic for each. Internal.
///
/// # Errors
/// If a record cannot be decoded.
#[doc(hidden)]
pub fn apply_commands<T>(
    state: &mut MetadataState,
    data: &[u8],
    keep: fn(Change) -> T,
) -> Result<Vec<T>, String> {
    let mut changes = Vec::new();
    let records = Records::open(data, &DecompressCaps::default())
        .map_err(|error| format!("a committed batch cannot be read: {error}"))?;
    for record in &records {
        let value = record.ok().and_then(|record| record.value);
        let command = value.ok_or_else(|| "no value".to_owned());
        match command.and_then(|value| command::decode(value).map_err(|error| error.to_string())) {
            Ok(command) => match state.apply(&command) {
                Ok(change) => changes.push(keep(change)),
                Err(conflict) => {
                    tracing::error!(%conflict, "a committed metadata command conflicts with the metadata and has no effect")
                }
            },
            // Skipping a command that this version does not know would make this node's state diverge.
            Err(error) => {
                return Err(format!("a record cannot be decoded ({error}); use the release that wrote it"));
            }
        }
    }
    Ok(changes)
}

/// Like [`try_apply_batch`], for a batch that this release wrote.
///
/// # Panics
/// If a record cannot be decoded.
pub fn apply_batch(state: &mut MetadataState, data: &[u8]) -> Vec<Change> {
    try_apply_batch(state, data).unwrap_or_else(|reason| panic!("the metadata log: {reason}"))
}
