//! Assigns brokers, Raft group ids and peer ids to new partitions, and reports Kafka's errors. Pure; part of
//! the controller.
//!
//! `crate::placement` makes the choices. This module determines which brokers are eligible, and caches the
//! cluster's [`Load`] between requests so that a creation does not recount all partitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_core_config::layers::Source;
use chronik_wal_format::types::{NodeId, PeerId, RaftGroupId};
use kafka_protocol::error::ResponseError;

use super::{Controller, EntryError};
use crate::balancer::PlacementHints;
use crate::command::{Command, PartitionAssignment, Replica};
use crate::placement::{Assigner, Candidate, Load, interleave_racks};
use crate::snapshot::Snapshot;
use crate::state::{MetadataState, Topic};

/// The metadata state and load after applying the commands planned so far for one request.
pub(super) struct Draft {
    pub(super) state: MetadataState,
    load: Arc<Load>,
    hints: Arc<PlacementHints>,
}

impl Draft {
    /// Applies a command that creates partitions.
    pub(super) fn apply(&mut self, command: &Command) {
        let applied = self.state.apply(command);
        assert!(applied.is_ok(), "planned conflicting partitions: {applied:?}");
        add_new_partitions_to_load(&mut self.load, command);
    }

    /// Whether a broker is drained, meaning that it is marked as draining and has no replicas. The mark alone
    /// is not enough, because earlier versions set it whenever the replication factor of any topic was
    /// lowered.
    fn is_drained(&self, node: NodeId) -> bool {
        self.state.draining().contains(&node) && self.load.is_empty_on(node)
    }

    /// Returns the brokers that may receive new partitions, whether or not they are reachable.
    pub(super) fn eligible_brokers(&self) -> impl Iterator<Item = Candidate> {
        let brokers = self.state.brokers().iter().filter(|(node, _)| !self.is_drained(**node));
        brokers.map(|(node, broker)| Candidate { node: *node, rack: broker.rack.clone() })
    }

    /// Returns `default.replication.factor`. If it is not set explicitly, it is capped at the number of
    /// brokers that are not drained.
    pub(super) fn default_replication_factor(&self, snapshot: &Snapshot) -> i16 {
        let factor = snapshot.config.default_replication_factor;
        let drained = self.state.brokers().len() - self.eligible_brokers().count();
        let chain = || snapshot.layers.values_by_precedence("default.replication.factor");
        if drained == 0 || chain().iter().any(|value| value.source != Source::Default) {
            return factor;
        }
        let remaining_brokers = snapshot.layers.members.saturating_sub(drained).max(1);
        factor.min(i16::try_from(remaining_brokers).unwrap_or(i16::MAX))
    }
}

fn add_new_partitions_to_load(load: &mut Arc<Load>, command: &Command) {
    if let Command::CreateTopic { partitions, .. } | Command::AddPartitions { partitions, .. } = command {
        let load = Arc::make_mut(load);
        partitions.iter().for_each(|partition| load.add(partition.group, &partition.replicas));
    }
}

impl Controller {
    /// Returns a copy of the planned state, for a request that creates partitions.
    pub(super) fn draft(&mut self, snapshot: &Snapshot) -> Draft {
        let state = self.speculative.clone();
        let shard_counts = || state.brokers().keys().map(|node| (*node, snapshot.shard_count_of(*node)));
        self.load.take_if(|load| !load.shard_counts().eq(shard_counts()));
        let load = self.load.get_or_insert_with(|| {
            let mut load = Load::new(shard_counts());
            let partitions = state.topics().values().flat_map(|topic| &topic.partitions);
            partitions.for_each(|partition| load.add(partition.group, &partition.target()));
            Arc::new(load)
        });
        let mut hints = self.hints.clone();
        if !self.unfit_nodes.is_empty() {
            Arc::make_mut(&mut hints).full_nodes.extend(&self.unfit_nodes);
        }
        Draft { load: Arc::clone(load), state, hints }
    }

    /// Updates the cached load for a planned command.
    pub(super) fn update_load(&mut self, command: &Command) {
        if matches!(command, Command::DeleteTopic { .. } | Command::PlaceReplicas { .. }) {
            self.load = None;
        }
        if let Some(load) = &mut self.load {
            add_new_partitions_to_load(load, command);
        }
    }
}

/// Assigns the new partitions of one topic.
pub(super) struct Placer<'a> {
    draft: &'a Draft,
    snapshot: &'a Snapshot,
    assigner: Assigner,
    next_group: RaftGroupId,
    next_peer: PeerId,
}

impl<'a> Placer<'a> {
    /// Creates a placer for a new topic, or for an existing topic that gets more partitions.
    pub(super) fn new(draft: &'a Draft, snapshot: &'a Snapshot, topic: Option<&Topic>) -> Self {
        let (next_group, next_peer) = draft.state.next_ids();
        let existing = topic.into_iter().flat_map(|topic| &topic.partitions);
        let existing = existing.map(|partition| (partition.group, &*partition.replicas));
        let mut assigner = Assigner::new(Load::clone(&draft.load), existing, snapshot.node);
        assigner.hints = draft.hints.clone();
        Self { draft, snapshot, assigner, next_group, next_peer }
    }

    /// Assigns `count` partitions to the least loaded brokers.
    pub(super) fn assign_automatically(
        &mut self,
        count: usize,
        replication_factor: usize,
    ) -> Result<Vec<PartitionAssignment>, EntryError> {
        let (offline, live): (Vec<_>, Vec<_>) = self
            .draft
            .eligible_brokers()
            .partition(|candidate| self.snapshot.fenced.contains(&candidate.node));
        let (live, offline) = (interleave_racks(&live), interleave_racks(&offline));
        let mut partitions = Vec::with_capacity(count);
        for _ in 0..count {
            // As in Kafka, topics can be created while one of three brokers is down. Each partition still
            // needs a live quorum.
            let nodes = self.assigner.choose_brokers(&live, &offline, replication_factor);
            let nodes = nodes.filter(|_| live.len() > replication_factor / 2);
            let nodes = nodes.ok_or_else(|| self.too_few_brokers(replication_factor, live.len()))?;
            partitions.push(self.allocate_ids(&nodes));
        }
        Ok(partitions)
    }

    fn too_few_brokers(&self, replication_factor: usize, brokers: usize) -> EntryError {
        let mut message = format!(
            "Unable to replicate the partition {replication_factor} time(s): The target replication factor of \
             {replication_factor} cannot be reached because only {brokers} broker(s) are registered."
        );
        for node in self.draft.state.draining().iter().filter(|node| self.draft.is_drained(**node)) {
            message += &format!(" Broker {node} is drained; `cluster add {node}` makes it eligible again.");
        }
        EntryError::new(ResponseError::InvalidReplicationFactor, message)
    }

    /// Assigns a partition to the brokers listed in the request. `expected_replicas` is the replica count of the
    /// topic's other partitions.
    pub(super) fn assign_manually(
        &mut self,
        partition: i32,
        nodes: &[NodeId],
        expected_replicas: Option<usize>,
    ) -> Result<PartitionAssignment, EntryError> {
        let reject = |message: String| Err(EntryError::new(ResponseError::InvalidReplicaAssignment, message));
        if nodes.is_empty() {
            return reject("The manual partition assignment includes an empty replica list.".to_owned());
        }
        let mut seen = BTreeSet::new();
        for node in nodes {
            if !self.draft.state.brokers().contains_key(node) {
                return reject(format!(
                    "The manual partition assignment includes broker {node}, but no such broker is registered."
                ));
            }
            if !seen.insert(node) {
                return reject(format!(
                    "The manual partition assignment includes the broker {node} more than once."
                ));
            }
        }
        if let Some(expected_replicas) =
            expected_replicas.filter(|expected_replicas| *expected_replicas != nodes.len())
        {
            return reject(format!(
                "The manual partition assignment includes a partition with {} replica(s), but this is not consistent \
                 with previous partitions, which have {expected_replicas} replica(s).",
                nodes.len()
            ));
        }
        if nodes.iter().all(|node| self.snapshot.fenced.contains(node)) {
            return reject(format!(
                "All brokers specified in the manual partition assignment for partition {partition} are fenced or in \
                 controlled shutdown."
            ));
        }
        Ok(self.allocate_ids(nodes))
    }

    fn allocate_ids(&mut self, nodes: &[NodeId]) -> PartitionAssignment {
        let group = self.assigner.choose_group_id(nodes, self.next_group);
        let replica = |(node, peer): (&NodeId, u64)| Replica { node: *node, peer: PeerId(peer) };
        let replicas: Vec<Replica> = nodes.iter().zip(self.next_peer.0..).map(replica).collect();
        self.next_group = RaftGroupId(group.0 + 1);
        self.next_peer = PeerId(self.next_peer.0 + nodes.len() as u64);
        self.assigner.add(group, &replicas);
        // In a manual assignment, the preferred leader may be a broker that is down.
        let first_unfenced = nodes.iter().copied().find(|node| !self.snapshot.fenced.contains(node));
        PartitionAssignment { group, replicas, first_leader: first_unfenced.filter(|node| *node != nodes[0]) }
    }
}
