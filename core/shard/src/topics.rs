//! Applies metadata changes: creates, configures and deletes this shard's partitions according to the
//! committed metadata log.
//!
//! Shard 0 sends each published snapshot with the changes since the previous one, and a shard acts on those
//! that affect its own Raft groups. Creating a partition needs no file and no separate fsync
//! (core/docs/safety.md, rule 21), only one frame in the next WAL write.

use std::sync::Arc;

use chronik_core_config::broker::BrokerConfig;
use chronik_core_config::io::IoConfig;
use chronik_core_config::topic::TopicConfig;
use chronik_core_coordinator::share::ShareCoordinator;
use chronik_core_metadata::balancer::{self, PartitionKey};
use chronik_core_metadata::command::{ConfigScope, Replica};
use chronik_core_metadata::membership;
use chronik_core_metadata::names::{CLUSTER_METADATA, CONSUMER_OFFSETS, SHARE_STATE, TRANSACTION_STATE};
use chronik_core_metadata::snapshot::{Snapshot, TopicView};
use chronik_core_metadata::state::{Change, Topic};
use chronik_raft::driver::NewGroup;
use chronik_wal::entry::LogSink;
use chronik_wal::partition::{FileDone, FileLimits, PartitionIdentity, PartitionLog, RollPolicy};
use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

use super::Shard;
use super::creation::CREATED_PER_STEP_MAX;
use crate::partition::tiered::first_state;
use crate::partition::{Partition, PartitionName, is_compacted, producer_limits};
use crate::storage::Removal;

impl Shard {
    /// Applies a newer metadata snapshot.
    pub(crate) fn apply_metadata(&mut self, snapshot: Arc<Snapshot>, changes: &[Change]) {
        let (node, is_known_broker) = (self.context.node, snapshot.brokers.contains_key(&self.context.node));
        if is_known_broker
            && self.context.is_registered(&self.context.snapshot)
            && !self.context.is_registered(&snapshot)
        {
            // The metadata has given this node's replicas new peer ids, and those ids belong to the other
            // data directory.
            return self.context.fail(replaced_directory_error(node));
        }
        let previous_config = self.context.config.clone();
        if !Arc::ptr_eq(&self.context.config, &snapshot.config) {
            self.context.config = snapshot.config.clone();
            self.io_config = IoConfig::resolve(&snapshot.layers);
            self.coordinators.configure(&self.context);
        }
        let has_new_exclusions = snapshot.has_new_exclusions(&self.context.snapshot);
        let previous = std::mem::replace(&mut self.context.snapshot, snapshot);
        self.coordinators.set_topics(&self.context);
        if self.controller.as_ref().is_some_and(|host| !host.is_starting(node)) {
            self.health.on_registered(&mut self.context);
        }
        let (mut newest_group, mut has_new_defaults) = (None, false);
        for change in changes {
            match change {
                Change::TopicCreated(topic) => {
                    self.add_partitions(topic, 0);
                    newest_group =
                        newest_group.max(topic.partitions.iter().map(|partition| partition.group).max());
                }
                Change::PartitionsAdded(topic, first) => {
                    self.add_partitions(topic, *first as usize);
                    newest_group =
                        newest_group.max(topic.partitions.iter().map(|partition| partition.group).max());
                }
                Change::TopicDeleted(topic) => self.on_topic_deleted(topic),
                Change::ReplicasPlaced(topic, partition_index) => {
                    self.on_replicas_assigned(PartitionKey(topic.id, *partition_index), &previous)
                }
                Change::BrokerReturned(_, assigned) => {
                    assigned.iter().for_each(|(topic, partition_index)| {
                        self.on_replicas_assigned(PartitionKey(topic.id, *partition_index), &previous)
                    });
                }
                Change::ConfigsChanged(ConfigScope::Topic(id)) => {
                    if let Some(topic) = self.context.snapshot.topic_by_id(id).cloned() {
                        self.configure_topic(&topic);
                    }
                }
                Change::ConfigsChanged(ConfigScope::Group(_) | ConfigScope::ClientMetrics(_)) => {}
                Change::FeatureChanged(name) if balancer::is_mark(name) || membership::is_mark(name) => {}
                Change::ConfigsChanged(ConfigScope::Broker(other)) if *other != node => {}
                Change::ConfigsChanged(_) | Change::FeatureChanged(_) => has_new_defaults = true,
                _ => {}
            }
        }
        if has_new_defaults {
            self.configure_all_topics();
        }
        if has_new_exclusions {
            self.exclude_replicas();
            // A surviving copy is not assigned, so no change of the assignment need announce its end.
            for (key, _) in previous.recoveries().filter(|(key, _)| previous.surviving_peer(*key).is_some()) {
                if self.context.snapshot.surviving_peer(key).is_none() {
                    self.on_replicas_assigned(key, &previous);
                }
            }
        }
        let rates = |config: &BrokerConfig| {
            (config.leader_replication_throttled_rate, config.follower_replication_throttled_rate)
        };
        if rates(&previous_config) != rates(&self.context.config) {
            self.replication.throttle_changed(&mut self.context);
        }
        let compaction_rate = |config: &BrokerConfig| config.log_cleaner_io_max_bytes_per_second.to_bits();
        if compaction_rate(&previous_config) != compaction_rate(&self.context.config) {
            self.context.remote.budgets.compacted.reset();
        }
        self.context.store_rates_changed(&previous_config);
        self.replication.resume_needed_leaders(&mut self.context);
        if let Some(newest_group) = newest_group {
            self.create_partitions();
            self.on_groups_known(newest_group);
        }
    }

    /// Stops exchanging messages with the replicas that are lost, or that a recovery has left out.
    fn exclude_replicas(&mut self) {
        let (context, snapshot) = (&self.context, &self.context.snapshot);
        let affected = context.partitions.values().filter(|partition| {
            let key = PartitionKey(partition.name.topic_id, partition.name.index);
            let is_new = |member: &Replica| {
                snapshot.is_excluded(key, *member) && !partition.gone.contains(&member.peer)
            };
            partition.group != RaftGroupId::METADATA && partition.members.iter().any(is_new)
        });
        for (group, members) in
            Vec::from_iter(affected.map(|partition| (partition.group, partition.members.clone())))
        {
            self.context.report_unreachable(group, &members);
        }
        self.continue_recovered_replicas();
    }

    fn add_partitions(&mut self, topic: &Topic, first: usize) {
        // The topic may have been deleted before this snapshot was published.
        let Some(view) = self.context.snapshot.topic_by_id(&topic.id).cloned() else { return };
        for (partition_index, partition) in (0i32..).zip(&view.partitions).skip(first) {
            if self.context.snapshot.shard_of(partition.group) == self.context.id {
                self.context.partition_keys.insert(partition.group, PartitionKey(topic.id, partition_index));
            }
            if self.context.local_peer_id(partition).is_none() {
                continue;
            }
            let assigned =
                usize::try_from(partition_index).ok().and_then(|index| topic.partitions.get(index));
            let campaigns_first = assigned.is_some_and(|assigned| assigned.first_leader == self.context.node);
            self.creation.queue(&self.context, partition.group, topic.id, partition_index, campaigns_first);
        }
    }

    /// Creates as many queued partitions as one step allows. Returns true if more may be created immediately.
    pub(super) fn create_partitions(&mut self) -> bool {
        if !self.creation.begin_step(&self.context) {
            return false;
        }
        for _ in 0..CREATED_PER_STEP_MAX {
            let Some(group) = self.creation.pop_due(self.context.now.mono_ms) else { return false };
            self.create_partition(group);
        }
        true
    }

    /// Creates a queued partition.
    pub(super) fn create_partition(&mut self, group: RaftGroupId) {
        let Some(queued_partition) = self.creation.take(group) else { return };
        let Some(view) = self.context.snapshot.topic_by_id(&queued_partition.topic_id).cloned() else {
            return;
        };
        let Ok(index) = usize::try_from(queued_partition.index) else { return };
        if view.partitions.get(index).is_none_or(|partition| partition.group != group) {
            return;
        }
        self.add_partition(&view, index);
        self.creation.on_created(group, self.context.now.mono_ms);
        if queued_partition.campaigns_first {
            self.context.driver.campaign(group);
        }
    }

    /// Applies a changed replica assignment: the local replica is added, removed, or updated with the new
    /// members.
    fn on_replicas_assigned(&mut self, key: PartitionKey, previous: &Snapshot) {
        let Some(view) = self.context.snapshot.topic_by_id(&key.0).cloned() else { return };
        let Ok(index) = usize::try_from(key.1) else { return };
        let Some(partition) = view.partitions.get(index) else { return };
        let (group, own_peer) = (partition.group, self.context.local_peer_id(partition));
        let is_kept = |peer| Some(peer) == own_peer || self.context.is_earlier_member(key, peer);
        if self.context.corrupt.get(&group).is_some_and(|corrupt| is_kept(corrupt.peer)) {
            // Only other replicas changed. This corrupt replica waits for a new peer id: it has lost its log
            // and its vote, so it must not restart under the old id.
            return;
        }
        if self.context.driver.state(group).is_some_and(|state| is_kept(state.peer)) {
            self.context.apply_assignment(group, partition.replicas.to_vec());
            // What was verified for an earlier assignment says nothing about the removals of this one.
            self.context.retained_replica_checks.forget(group);
            self.context.leaving_replica_checks.forget(group);
            self.replication.drive_membership(&mut self.context, group);
            self.replication.recheck_preferred_leader(&self.context, group);
            return self.replication.refresh_isr(&mut self.context, group);
        }
        // A node that was unregistered may have the only copy, and will never learn whether it is still needed.
        if !self.context.is_registered(&self.context.snapshot) {
            return;
        }
        // Any local data belongs to a replica that was removed or has lost its log.
        let context = &self.context;
        let is_corrupt =
            context.lost_files.contains_key(&group) || self.storage.repairs.has_unrepairable_segment(group);
        let running_peer = context.driver.state(group).filter(|_| is_corrupt).map(|state| state.peer);
        let corrupt_peer = context.corrupt.get(&group).map(|corrupt| corrupt.peer).or(running_peer);
        // A recovery may have ended by the time that this node learns of the removal.
        let may_have_been_recovered = own_peer.is_none() || context.snapshot.recovery(key).is_some();
        let is_kept_survivor =
            |peer: &PeerId| [previous, &context.snapshot].iter().any(|one| one.keeps_files_of(key, *peer));
        let survivor = context.driver.state(group).map(|state| state.peer).filter(is_kept_survivor);
        let removal = match corrupt_peer.filter(|_| may_have_been_recovered).or(survivor) {
            Some(peer) => Removal::Abandoned(peer),
            None => own_peer.map_or(Removal::Reassigned, Removal::Replaced),
        };
        self.remove_partition(group, removal);
        self.add_partition(&view, index);
    }

    pub(crate) fn add_partition(&mut self, topic: &TopicView, partition_index: usize) {
        let partition = &topic.partitions[partition_index];
        let Some(peer) = self.context.local_peer_id(partition) else { return };
        if self.context.corrupt.contains_key(&partition.group) {
            return;
        }
        // A recovery that continues from a log must never start without it.
        let recovery = self.context.snapshot.awaited_recovery(PartitionKey(topic.id, partition_index as i32));
        if recovery.is_some_and(|recovery| recovery.peer != peer || recovery.source.is_some()) {
            return;
        }
        // If old files are still being deleted, the replica is created when the deletion finishes.
        if self.context.driver.contains(partition.group) || self.storage.is_being_removed(partition.group) {
            return;
        }
        // A joining replica is not among the initial voters. It waits for a log entry or a snapshot to
        // promote it.
        let voters: Vec<PeerId> = partition.base.iter().map(|replica| replica.peer).collect();
        let restored =
            first_state(&self.context.snapshot.store, PartitionKey(topic.id, partition_index as i32));
        let (start, snapshot_data) = restored.clone().unwrap_or_default();
        let new = NewGroup {
            group: partition.group,
            peer,
            voters,
            configuration_index: partition.base_index,
            snapshot_data,
        };
        if let Err(error) = self.context.driver.create_group_at(new, start, &mut self.context.wal) {
            return self
                .context
                .fail(format!("group {} of {}-{partition_index}: {error}", partition.group, topic.name));
        }
        let files = PartitionLog::new(
            &self.context.store,
            identity(topic, partition_index as i32, partition.group),
            start,
            file_limits(topic),
        );
        let name = partition_name(topic, partition_index as i32);
        let mut created =
            Partition::new(name, partition.group, topic.config.clone(), files, &self.context.config);
        created.members = partition.replicas.to_vec();
        if let Some((start, data)) = restored {
            created.install(start, &data, producer_limits(&self.context.config), self.context.now.wall_ms);
            created.logged_start = (start.offset, self.context.wal.filling_turn());
        }
        self.context.partitions.insert(partition.group, created);
        self.configure_replica(partition.group);
        self.context.report_unreachable(partition.group, &[]);
        self.add_coordinator(&topic.name, partition.group, partition_index as i32);
    }

    /// Hosts the coordinator of a partition, if its topic has coordinators.
    pub(super) fn add_coordinator(&mut self, topic: &str, group: RaftGroupId, partition: i32) {
        match topic {
            CONSUMER_OFFSETS => {
                self.coordinators.groups.add_group_coordinator(
                    &mut self.context,
                    group,
                    partition,
                    self.start_seed,
                );
            }
            SHARE_STATE => {
                let coordinator = ShareCoordinator::new(self.context.snapshot.clone());
                self.coordinators.shares.add(&self.context, group, coordinator);
            }
            TRANSACTION_STATE => {
                self.coordinators.transactions.add_transaction_coordinator(&self.context, group)
            }
            _ => {}
        }
    }

    pub(super) fn remove_coordinator(&mut self, group: RaftGroupId) {
        self.coordinators.on_resignation(&mut self.context, group);
        self.run_coordinators();
        self.coordinators.remove(group);
        self.shares.on_partition_changed(group);
    }

    /// Applies a partition's configuration to the WAL and to Raft.
    pub(super) fn configure_replica(&mut self, group: RaftGroupId) {
        let context = &mut self.context;
        if let Some((partition, state)) = context.partitions.get(&group).zip(context.driver.state(group)) {
            context.wal.set_cached(group, state.peer, partition.write_caching_ms().is_some());
        }
        // Followers need the latest commit index only if they serve reads: in the metadata quorum, or with
        // follower fetching. Otherwise announcing each commit would needlessly double the number of messages.
        let serves_follower_reads =
            group == RaftGroupId::METADATA || context.config.rack_aware_replica_selector;
        context.driver.set_broadcast_commit(group, serves_follower_reads);
    }

    fn configure_topic(&mut self, topic: &TopicView) {
        for partition in &topic.partitions {
            if let Some(local_partition) = self.context.partitions.get_mut(&partition.group) {
                local_partition.config = topic.config.clone();
                self.configure_replica(partition.group);
                self.replication.refresh_throttled_members(&mut self.context, partition.group);
            }
        }
    }

    fn configure_all_topics(&mut self) {
        let limits = producer_limits(&self.context.config);
        self.context.partitions.values_mut().for_each(|partition| partition.producers.set_limits(limits));
        let snapshot = self.context.snapshot.clone();
        snapshot.topics.values().for_each(|topic| self.configure_topic(topic));
    }

    fn on_topic_deleted(&mut self, topic: &Topic) {
        for partition in &topic.partitions {
            self.context.partition_keys.remove(&partition.group);
            self.remove_partition(partition.group, Removal::TopicDeleted);
        }
        self.coordinators.topic_deleted(&self.context, &topic.name, topic.id);
    }

    /// Handles a finished step of deleting a removed replica's files. After the last step, a new replica of
    /// the same partition may be created.
    pub(super) fn on_removal_job_done(&mut self, group: RaftGroupId, done: FileDone) {
        let Some((topic, partition_index)) =
            self.storage.on_replica_files_deleted(&mut self.context, group, done)
        else {
            return;
        };
        let view = self.context.snapshot.topic_by_id(&topic).cloned();
        if let (Some(view), Ok(index)) = (view, usize::try_from(partition_index))
            && index < view.partitions.len()
        {
            self.add_partition(&view, index);
        }
    }

    pub(super) fn remove_partition(&mut self, group: RaftGroupId, removal: Removal) {
        if let Some(corrupt) = self.context.corrupt.remove(&group) {
            self.context.wal.put_removed(group);
            self.storage.delete_corrupt_replica(&mut self.context, group, corrupt, removal);
        }
        if !self.context.partitions.contains_key(&group) {
            return;
        }
        self.remove_coordinator(group);
        let mut completed_waiters = Vec::new();
        if let Some(partition) = self.context.partitions.get_mut(&group) {
            partition.fail_waiters(&mut completed_waiters);
        }
        self.complete_waiters(group, completed_waiters);
        let Some(mut partition) = self.context.partitions.remove(&group) else { return };
        self.context.driver.remove_group(group, &mut self.context.wal);
        self.context.log_starts.forget(group);
        let wal_write = self.context.wal.filling_turn();
        self.storage.retain_files_until_durable(&self.context, group, wal_write);
        self.replication.stop_throttling(&mut self.context, group);
        self.on_quorum_contact(group);
        self.clients.reject_verifications(&mut self.context, group);
        self.clients.on_partition_removed(&mut self.context, &mut partition);
        self.storage.delete_replica(&mut self.context, group, partition, removal);
    }
}

/// Returns the identity stored in a partition's files.
pub fn identity(topic: &TopicView, partition: i32, group: RaftGroupId) -> PartitionIdentity {
    PartitionIdentity { topic: topic.name.to_string(), partition, topic_id: *topic.id.as_bytes(), group }
}

/// Returns the identity stored in the files of the metadata log.
pub fn metadata_identity() -> PartitionIdentity {
    PartitionIdentity {
        topic: CLUSTER_METADATA.to_owned(),
        partition: 0,
        topic_id: [0; 16],
        group: RaftGroupId::METADATA,
    }
}

pub(crate) fn partition_name(topic: &TopicView, index: i32) -> PartitionName {
    PartitionName { topic: topic.name.clone(), topic_id: topic.id, index }
}

/// Returns the policy for rolling a topic's segments. A segment is rolled within `max.compaction.lag.ms`,
/// because only closed segments are compacted. The compacted log format is not written while any node of the
/// cluster cannot read it.
pub(crate) fn roll_policy(snapshot: &Snapshot, config: &TopicConfig, topic: &str) -> RollPolicy {
    let is_compacted = snapshot.compacts && is_compacted(config, topic);
    let segment_ms = i64::try_from(config.segment_ms).unwrap_or(i64::MAX);
    let lag_ms = if is_compacted { config.max_compaction_lag_ms } else { i64::MAX };
    RollPolicy {
        segment_bytes: config.segment_bytes,
        segment_ms: segment_ms.min(lag_ms),
        jitter_ms: 0,
        is_compacted,
    }
}

pub(crate) fn file_limits(topic: &TopicView) -> FileLimits {
    FileLimits { index_interval_bytes: topic.config.index_interval_bytes, ..FileLimits::default() }
}

/// Returns the error of a node whose data directory is no longer the registered one.
#[must_use]
pub fn replaced_directory_error(node: NodeId) -> String {
    format!(
        "node {node} was registered with another data directory, so this one cannot rejoin the cluster. Start the \
         node with that directory, which may be hidden under this disk's mount point; if it is lost, use an empty \
         one. Keep this one if it has records that were given up: `log dump --records` reads them"
    )
}
