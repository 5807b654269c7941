//! Compares the replica assignment in the metadata with the replicas that exist.

use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_raft::driver::Driver;
use chronik_wal::types::RaftGroupId;
use uuid::Uuid;

use crate::node::Node;
use crate::setup::node_number;
use crate::world::World;

impl World {
    /// Returns a description of an unfinished membership change or an unfinished recovery from a disk loss,
    /// if there is one. Another disk may be lost only if this returns `None`.
    pub(crate) fn incomplete_membership(&self) -> Option<String> {
        let Some(snapshot) = self.controller_snapshot() else { return Some("no metadata".into()) };
        if let Some((node, registered)) = self.node_with_unregistered_disk(&snapshot) {
            return Some(format!("node {node} is registered with another directory ID, {registered:?}"));
        }
        let topics = snapshot.topics.values();
        let mut views = topics.flat_map(|topic| topic.partitions.iter().map(move |view| (&topic.name, view)));
        let partition = views.find_map(|(name, view)| {
            let reason = self.replica_mismatch(view)?;
            if !self.lists_all_replicas {
                return Some(reason);
            }
            Some(format!("{name}: {reason}: {view:?}, {}", self.describe_replicas(view.group)))
        });
        partition.or_else(|| {
            let reason = self.metadata_replica_mismatch()?;
            Some(format!("the metadata quorum: {reason}: {}", self.describe_replicas(RaftGroupId::METADATA)))
        })
    }

    /// Whether any partition has so few replicas that a lost disk would leave it without a quorum.
    pub(crate) fn has_reduced_replicas(&self) -> bool {
        let Some(snapshot) = self.controller_snapshot() else { return true };
        let mut views = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        views.any(|view| view.replicas.len() < self.plan.replication_factor())
    }

    /// Whether any node's disk differs from the one registered in the metadata, or the metadata is
    /// unavailable.
    pub(crate) fn has_unregistered_disk(&self) -> bool {
        let Some(snapshot) = self.controller_snapshot() else { return true };
        self.node_with_unregistered_disk(&snapshot).is_some()
    }

    /// Returns the first node whose disk is not the registered one, with the registered directory ID.
    fn node_with_unregistered_disk(&self, snapshot: &Snapshot) -> Option<(usize, Option<Uuid>)> {
        let registered = |node: &Node| snapshot.brokers.get(&node.id()).map(|broker| broker.directory);
        let node_directories = self.nodes.iter().map(|node| (node, registered(node)));
        let mut mismatches = node_directories
            .filter(|(node, directory)| *directory != Some(Uuid::from_bytes(node.directory_id)));
        mismatches.next().map(|(node, directory)| (node.number, directory))
    }

    /// Returns the driver that hosts the Raft group's replica on a node.
    pub(crate) fn driver_hosting(&self, node: usize, group: RaftGroupId) -> Option<&Driver> {
        let shards = self.nodes.get(node)?.shards.iter().map(|host| host.shard.driver());
        shards.into_iter().find(|driver| driver.contains(group))
    }

    pub(crate) fn replica_mismatch(&self, view: &PartitionView) -> Option<String> {
        if view.is_reassigning() {
            return Some("a reassignment is in progress".into());
        }
        let mut assigned: Vec<u64> = view.replicas.iter().map(|replica| replica.peer.0).collect();
        assigned.sort_unstable();
        for replica in view.replicas.iter() {
            let node = node_number(replica.node);
            let Some(driver) = self.driver_hosting(node, view.group) else {
                return Some(format!("node {node} has no replica"));
            };
            if driver.state(view.group).map(|state| state.peer) != Some(replica.peer) {
                return Some(format!("node {node} has a different replica than {replica:?}"));
            }
            if !has_exact_voters(driver, view.group, &assigned) {
                return Some(format!("the Raft configuration on node {node} differs from {assigned:?}"));
            }
        }
        None
    }

    fn metadata_replica_mismatch(&self) -> Option<String> {
        let mut assigned = Vec::new();
        for node in &self.nodes {
            let peer = self
                .driver_hosting(node.number, RaftGroupId::METADATA)
                .and_then(|driver| driver.state(RaftGroupId::METADATA));
            let Some(state) = peer else { return Some(format!("node {} has no replica", node.number)) };
            assigned.push(state.peer.0);
        }
        assigned.sort_unstable();
        let mismatched_node = self.nodes.iter().find(|node| {
            self.driver_hosting(node.number, RaftGroupId::METADATA)
                .is_none_or(|driver| !has_settled_quorum(driver, &assigned))
        })?;
        Some(format!("the Raft configuration on node {} differs from {assigned:?}", mismatched_node.number))
    }
}

/// Whether the metadata quorum has exactly the members `assigned`, of which all, three or five vote.
pub(crate) fn has_settled_quorum(driver: &Driver, assigned: &[u64]) -> bool {
    driver.configuration(RaftGroupId::METADATA).is_some_and(|configuration| {
        let mut members = [configuration.get_voters(), configuration.get_learners()].concat();
        members.sort_unstable();
        let counts = if assigned.len() < 3 { [assigned.len(); 2] } else { [3, 5] };
        members == assigned
            && configuration.voters_outgoing.is_empty()
            && counts.contains(&configuration.voters.len())
    })
}

/// Whether the configuration that `driver` has applied has exactly the voters `assigned`, and no replica is
/// being added or removed.
fn has_exact_voters(driver: &Driver, group: RaftGroupId, assigned: &[u64]) -> bool {
    driver.configuration(group).is_some_and(|configuration| {
        let mut voters = configuration.get_voters().to_vec();
        voters.sort_unstable();
        let transitional_members = [
            configuration.get_voters_outgoing(),
            configuration.get_learners(),
            configuration.get_learners_next(),
        ];
        voters == assigned && transitional_members.iter().all(|list| list.is_empty())
    })
}
