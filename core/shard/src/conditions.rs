//! Detects the health conditions of one shard (core/docs/health.md). Changes nothing.
//!
//! Invariant: an election, a leadership transfer or the creation of a topic is not a condition.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use chronik_core_health::{Conditions, Kind};
use chronik_core_metadata::snapshot::PartitionView;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{RaftGroupId, ShardId};

use crate::Shard;
use crate::fitness::Impairment;
use crate::partition::Partition;

/// Time after which a Raft group without a leader is a fault, and no longer an election.
const LEADERLESS_MS: u64 = 1_500;

impl Shard {
    /// Returns the shard's health conditions. Shard 0 also reports those of the cluster as this node sees it.
    #[must_use]
    pub fn conditions(&self) -> Conditions {
        let (mut found, node, disk) =
            (Conditions::default(), self.context.node.0, self.health.disk.last_sample);
        if disk.is_stalled {
            found.add(Kind::DiskStalled, node, &disk_stalled_message(node));
        }
        if disk.is_full || self.context.disk_space.is_low() {
            let message = match self
                .context
                .rejected_batch_bytes()
                .filter(|_| !self.context.disk_space.is_low())
            {
                Some(bytes) => format!(
                    "the disk of node {node} is too near disk_reserve for a batch of {bytes} bytes, so the \
                     node rejects such batches"
                ),
                None if !self.context.disk_space.is_low() && self.context.is_wal_disk_full() => format!(
                    "the disk of wal_dir on node {node} has no space for a WAL segment, so the node rejects records"
                ),
                None => format!(
                    "the disk of node {node} has no space above disk_reserve, so the node rejects records"
                ),
            };
            found.add(Kind::DiskFull, node, &message);
        }
        self.add_replica_conditions(&mut found);
        if self.context.id == ShardId(0) {
            self.add_cluster_conditions(&mut found);
        }
        found
    }

    pub(crate) fn is_leaderless(&self, partition: &Partition) -> bool {
        let after_ms = self.context.limits.timing.scaled(LEADERLESS_MS);
        partition.leaderless_since_ms.is_some_and(|since_ms| since_ms + after_ms <= self.context.now.mono_ms)
    }

    /// Returns whether a running reassignment has made this node's replica a voter, and that replica is not in sync. Only
    /// the Raft group knows that it is no longer a learner.
    fn is_added_voter_behind(&self, view: &PartitionView) -> bool {
        let context = &self.context;
        let is_voter = |peer: u64| {
            context.driver.configuration(view.group).is_some_and(|members| members.voters.contains(&peer))
        };
        view.adding.iter().any(|replica| replica.node == context.node && is_voter(replica.peer.0))
            && (view.leader.is_none() || !view.in_sync.contains(&context.node))
            && !context.snapshot.lacks_majority(view)
    }

    /// Returns why a partition that this shard leads is offline, if the cause is its quorum or the shard's memory.
    pub(crate) fn offline_leader_cause(
        &self,
        partition: &Partition,
        is_memory_exhausted: bool,
    ) -> Option<&'static str> {
        let cause = if self.context.needs_hung_disk(partition.group) {
            "partitions led by this node reject records, because their quorum needs a hung disk"
        } else if self.context.needs_lagging_follower(partition) {
            "partitions led by this node reject records until a follower that their quorum needs has caught up"
        } else if is_memory_exhausted {
            "partitions led by this node reject records, because offline partitions fill their shard's memory"
        } else {
            return None;
        };
        Some(cause)
    }

    fn add_replica_conditions(&self, conditions: &mut Conditions) {
        let context = &self.context;
        for identity in context.corrupt.values().map(|replica| &replica.identity) {
            conditions.add_partition(
                Kind::ReplicaCorrupt,
                context.node.0,
                "replicas on this node are corrupt and offline",
                (&identity.topic, identity.partition),
            );
        }
        let lacks_store = context.remote.budgets.lacks_identity.load(Ordering::Relaxed);
        let groups = self.storage.repairs.corrupt_identities.iter();
        for Partition { name, .. } in groups.filter_map(|group| context.partitions.get(group)) {
            let cause = "replicas on this node have a missing or corrupt partition.metadata";
            let remedy = "restore that file as `topic scrub` describes, and run that command again";
            conditions.add_partition_with_remedy(
                Kind::SegmentCorrupt,
                context.node.0,
                (cause, remedy),
                (&name.topic, name.index),
            );
        }
        let elected = context
            .partitions
            .iter()
            .filter(|(group, one)| self.is_leaderless(one) && context.is_elected(**group));
        for (_, Partition { name, .. }) in elected {
            let cause = "partitions have elected this node, and serve no client until a majority has all their records";
            let remedy = "wait until the followers have caught up, or start the replicas that were in sync";
            conditions.add_partition_with_remedy(
                Kind::PartitionsOffline,
                context.node.0,
                (cause, remedy),
                (&name.topic, name.index),
            );
        }
        let is_memory_exhausted = context.is_memory_exhausted();
        let mut add = |kind, group, cause| {
            if let Some(Partition { name, .. }) = context.partitions.get(&group) {
                conditions.add_partition(kind, context.node.0, cause, (&name.topic, name.index));
            }
        };
        for (&group, partition) in
            context.partitions.iter().filter(|(group, _)| **group != RaftGroupId::METADATA)
        {
            // A recovery keeps copies that no longer follow a leader.
            let is_assigned = partition.members.iter().any(|member| member.node == context.node)
                && !context.is_frozen(group);
            let is_reported_by_shard_0 =
                || context.partition_view(group).is_some_and(|view| context.snapshot.lacks_majority(view));
            if context.lost_files.contains_key(&group) {
                add(Kind::ReplicaCorrupt, group, "replicas on this node have lost files");
            } else if self.is_leaderless(partition)
                && is_assigned
                && !context.is_elected(group)
                && !is_reported_by_shard_0()
            {
                add(Kind::PartitionsOffline, group, "replicas on this node have no leader");
            }
            if context.partition_view(group).is_some_and(|view| self.is_added_voter_behind(view)) {
                add(
                    Kind::AddedReplicaBehind,
                    group,
                    "replicas that are being moved to this node are voters, but not in sync",
                );
            }
            if self.replication.throttles_catch_up(context, partition) {
                add(
                    Kind::CatchUpThrottled,
                    group,
                    "partitions have a replica that is out of sync, and a replication throttle of this node applies to it",
                );
            }
            if lacks_store && partition.depends_on_store() && partition.local_start() > partition.log_start {
                add(
                    Kind::StoreMissing,
                    group,
                    "replicas on this node have records only in the object store, and its store lacks the cluster's identity object",
                );
            }
            // A replica that is catching up has yet to get the entry that explains its log start.
            let is_in_sync =
                || context.partition_view(group).is_some_and(|view| view.in_sync.contains(&context.node));
            if context.is_log_start_uncertain(group) && is_in_sync() {
                add(
                    Kind::ReplicasDiffer,
                    group,
                    "replicas on this node lack their oldest records, which another replica may have",
                );
            }
            if !matches!(context.driver.leadership(group), Some(Leadership::Leader { .. })) {
                continue;
            }
            if context.metadata_guard.is_metadata_stale() {
                add(
                    Kind::PartitionsOffline,
                    group,
                    "partitions led by this node reject records, because it was paused and has not reached a controller",
                );
            }
            if partition.is_being_restored() {
                add(
                    Kind::PartitionsOffline,
                    group,
                    "partitions led by this node serve no client until they have copied their records from the object store (see `store check`)",
                );
            }
            if let Some(cause) = self.offline_leader_cause(partition, is_memory_exhausted) {
                add(Kind::PartitionsOffline, group, cause);
            }
            let Some(view) = context.partition_view(group).filter(|view| view.replicas.len() > 1) else {
                continue;
            };
            if partition.in_sync.count() < context.required_in_sync(group) {
                add(
                    Kind::UnderMinIsr,
                    group,
                    "partitions led by this node are below min.insync.replicas: acks=all is rejected",
                );
            }
            if view.is_under_replicated(partition.in_sync.nodes()) {
                add(Kind::UnderReplicated, group, "partitions led by this node are under-replicated");
            }
            if view.replicas.iter().any(|replica| context.lacks_records(group, replica.peer)) {
                add(
                    Kind::ReplicasDiffer,
                    group,
                    "partitions led by this node have a replica that lacks the oldest records",
                );
            }
            if view.is_reassigning() {
                add(Kind::Reassigning, group, "partitions led by this node are being reassigned");
            }
        }
        let mut corrupt = BTreeMap::<RaftGroupId, bool>::new();
        for ((group, _), segment) in &self.storage.repairs.segments {
            *corrupt.entry(*group).or_default() |= segment.is_unrepairable();
        }
        for (group, is_unrepairable) in corrupt {
            match is_unrepairable {
                true => add(
                    Kind::SegmentUnrepairable,
                    group,
                    "replicas on this node have a corrupt segment that cannot be repaired",
                ),
                false => add(Kind::SegmentCorrupt, group, "replicas on this node have a corrupt segment"),
            }
        }
        for group in self.coordinators.stuck_loading(context.now.mono_ms) {
            add(Kind::CoordinatorLoading, group, "coordinators on this node have not loaded their state");
        }
    }

    fn add_cluster_conditions(&self, conditions: &mut Conditions) {
        let (context, local_node) = (&self.context, self.context.node);
        if context.partitions.get(&RaftGroupId::METADATA).is_some_and(|metadata| self.is_leaderless(metadata))
        {
            conditions.add(
                Kind::NoController,
                local_node.0,
                "the metadata quorum has no leader that this node can reach",
            );
        }
        for node in context.snapshot.brokers.keys().filter(|node| **node != local_node) {
            if !context.nodes_up.contains(node) {
                conditions.add(
                    Kind::NodeUnreachable,
                    node.0,
                    &format!("node {node} is unreachable from this node"),
                );
            } else if context.health.silent_nodes.contains(node) {
                conditions.add(
                    Kind::NodeUnreachable,
                    node.0,
                    &format!("node {node} accepts connections from this node, but sends nothing to it"),
                );
            }
        }
        // A self-fenced node is not listed to clients, so its peers report the reason too.
        for (node, health) in
            context.health.nodes.iter().filter(|(node, health)| **node == local_node || health.is_self_fenced)
        {
            match health.impairment {
                Some(Impairment::DiskStalled) => {
                    conditions.add(Kind::DiskStalled, node.0, &disk_stalled_message(node.0))
                }
                Some(Impairment::DiskSlow) => conditions.add(
                    Kind::DiskSlow,
                    node.0,
                    &format!(
                        "WAL writes or queued requests take far longer on node {node} than on the other nodes"
                    ),
                ),
                Some(Impairment::PartialNetwork) => conditions.add(
                    Kind::PartialNetwork,
                    node.0,
                    &format!("node {node} cannot exchange messages with a node that other nodes can reach"),
                ),
                Some(Impairment::DiskFull) | None => {}
            }
        }
        if let Some(controller) = &self.controller {
            controller.add_waiting_directories(conditions);
            controller.add_quorum_risk(context, conditions);
            controller.add_replaced_directories(context, conditions);
        }
        // No replica may be left to report these partitions.
        let snapshot = &context.snapshot;
        for topic in snapshot.topics.values() {
            for (index, _) in (0..).zip(&topic.partitions).filter(|(_, view)| snapshot.lacks_majority(view)) {
                conditions.add_partition(
                    Kind::PartitionsOffline,
                    local_node.0,
                    "partitions have no leader, because too many of their replicas are down or lost",
                    (&topic.name, index),
                );
            }
        }
    }
}

fn disk_stalled_message(node: i32) -> String {
    format!("the disk of node {node} does not complete its operations")
}
