//! Raft group membership: brokers, partition replicas and the members of the metadata quorum.
//!
//! A replica assignment only sets a target. The previous replicas stay listed until the leader has changed
//! the Raft membership to the target:
//!
//! ```text
//! replicas   the target, followed by the replicas being removed
//! adding     the replicas added since the last completed reassignment
//! removing   the replicas that are not in the target
//! replicas - removing   the membership that the leader moves towards
//! replicas - adding     the base membership, which a joining replica uses as its initial configuration
//!                       (stored in `base` if one of its members lost its log while it was being removed)
//! ```
//! If the addition of a replica is cancelled, the replica stays in both `adding` and `removing` until the
//! leader has removed it from the Raft group. It may already have a vote, and acknowledged records may depend
//! on its disk.
//!
//! Invariants: a peer id is never reused, in any Raft group. A broker that returns with a different data
//! directory gets a new peer id in every Raft group (core/docs/safety.md, rule 8). The command that registers
//! the broker also assigns these ids.

use std::sync::Arc;

use chronik_wal_format::types::{NodeId, PeerId, RaftIndex};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::apply::has_distinct_nodes_and_peers;
use super::{
    Broker, Change, Conflict, MetadataState, Partition, Topic, UNREGISTERED_BROKERS_MAX, UnregisteredBroker,
    conflict,
};
use crate::command::{MetadataReplica, Replica};

/// The members of the metadata quorum. The three lists have the same meaning as in [`Partition`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataReplicas {
    /// All members, including those being added or removed.
    pub replicas: Vec<MetadataReplica>,
    /// The members added since the last completed membership change.
    #[serde(default)]
    pub adding: Vec<MetadataReplica>,
    /// The members being removed.
    #[serde(default)]
    pub removing: Vec<MetadataReplica>,
}

impl MetadataReplicas {
    /// Returns the members that a joining node uses as its initial configuration.
    #[must_use]
    pub fn base(&self) -> Vec<MetadataReplica> {
        without(&self.replicas, &self.adding)
    }

    /// Returns the target members.
    #[must_use]
    pub fn target(&self) -> Vec<MetadataReplica> {
        without(&self.replicas, &self.removing)
    }

    /// Whether no membership change is in progress.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.adding.is_empty() && self.removing.is_empty()
    }

    /// Returns a node's entry in the target, or `None` if it is not a member or is being removed.
    #[must_use]
    pub fn of_node(&self, node: NodeId) -> Option<&MetadataReplica> {
        let is_retained =
            |replica: &&MetadataReplica| replica.node == node && !self.removing.contains(replica);
        self.replicas.iter().find(is_retained)
    }

    /// Whether a member's log is lost. That is the case if the member is being removed and its node has
    /// rejoined with a different data directory (core/docs/safety.md, rule 8).
    #[must_use]
    pub fn is_lost(&self, replica: &MetadataReplica) -> bool {
        self.removing.contains(replica) && self.of_node(replica.node).is_some()
    }

    /// Returns the members whose logs are lost.
    #[must_use]
    pub fn lost_peers(&self) -> Vec<PeerId> {
        self.removing.iter().filter(|replica| self.is_lost(replica)).map(|replica| replica.peer).collect()
    }

    /// The node of a peer.
    #[must_use]
    pub fn node_of(&self, peer: PeerId) -> Option<NodeId> {
        self.replicas.iter().find(|replica| replica.peer == peer).map(|replica| replica.node)
    }

    fn assign(&mut self, target: &[MetadataReplica]) {
        let (replicas, adding, removing) = replica_lists_for_target(&self.replicas, &self.adding, target);
        *self = Self { replicas, adding, removing };
    }
}

impl Partition {
    /// Returns the replicas that a joining replica uses as its initial configuration.
    #[must_use]
    pub fn base(&self) -> Vec<Replica> {
        match self.base.is_empty() {
            true => without(&self.replicas, &self.adding),
            false => self.base.to_vec(),
        }
    }

    /// Returns the target replicas.
    #[must_use]
    pub fn target(&self) -> Vec<Replica> {
        without(&self.replicas, &self.removing)
    }

    /// Whether a reassignment is in progress.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    fn assign(&mut self, target: &[Replica]) {
        let (replicas, adding, removing) = replica_lists_for_target(&self.replicas, &self.adding, target);
        (self.replicas, self.adding, self.removing) = (replicas.into(), adding.into(), removing.into());
    }
}

impl MetadataState {
    /// Returns the highest peer id used so far in any Raft group.
    pub(super) fn highest_peer(&self) -> u64 {
        let metadata = self.metadata_replicas.replicas.iter().map(|replica| replica.peer.0).max();
        self.last_peer.max(metadata.unwrap_or(0))
    }

    /// Leaves this many Raft group ids and peer ids unused.
    pub(crate) fn skip_ids(&mut self, count: u64) {
        (self.last_group, self.last_peer) = (self.last_group + count, self.highest_peer() + count);
    }

    fn allocate_peer_id(&mut self) -> PeerId {
        self.last_peer = self.highest_peer() + 1;
        PeerId(self.last_peer)
    }

    pub(super) fn register_broker(&mut self, node: NodeId, broker: Broker) -> Change {
        let directory = broker.directory;
        let previous_directory = self.brokers.get(&node).map(|known| known.directory);
        Arc::make_mut(&mut self.brokers).insert(node, broker);
        if self.is_unregistered(&directory) {
            // This version's controller never registers a removed broker. An older controller did not track
            // removals and may have done so.
            Arc::make_mut(&mut self.unregistered_brokers)
                .retain(|unregistered| unregistered.directory != directory);
        }
        self.add_to_metadata_quorum(node, directory);
        match previous_directory.is_some_and(|previous_directory| previous_directory != directory) {
            true => Change::BrokerReturned(node, self.replace_lost_replicas(node)),
            false => Change::BrokerRegistered(node),
        }
    }

    /// Makes a broker a member of the metadata quorum with its current directory. Every broker is a member.
    fn add_to_metadata_quorum(&mut self, node: NodeId, directory: Uuid) {
        if self.metadata_replicas.replicas.is_empty() {
            // The first broker created the Raft group and is its first peer.
            let replica = MetadataReplica { node, peer: PeerId(1), directory };
            self.metadata_replicas =
                Arc::new(MetadataReplicas { replicas: vec![replica], ..MetadataReplicas::default() });
            return;
        }
        if self.metadata_replicas.of_node(node).is_some_and(|known| known.directory == directory) {
            return;
        }
        let peer = self.allocate_peer_id();
        let members = Arc::make_mut(&mut self.metadata_replicas);
        let mut target = members.target();
        target.retain(|replica| replica.node != node);
        target.push(MetadataReplica { node, peer, directory });
        members.assign(&target);
    }

    /// Gives all replicas of a node new peer ids, because their logs and votes are lost.
    fn replace_lost_replicas(&mut self, node: NodeId) -> Vec<(Arc<Topic>, i32)> {
        let is_retained = |partition: &Partition| {
            partition.replicas.iter().any(|r| r.node == node && !partition.removing.contains(r))
        };
        let affected = |topic: &&Arc<Topic>| topic.partitions.iter().any(is_retained);
        let topics: Vec<Uuid> = self.topics.values().filter(affected).map(|topic| topic.id).collect();
        let mut affected_partitions = self.replace_lost_removing_replicas(node);
        for id in topics {
            let Some(topic) = self.topic_by_id(&id) else { continue };
            let numbers: Vec<usize> = (0..topic.partitions.len())
                .filter(|number| is_retained(&topic.partitions[*number]))
                .collect();
            for number in &numbers {
                let peer = self.allocate_peer_id();
                let number = i32::try_from(*number).expect("partition numbers are i32");
                let partition = self.partition_mut(&id, number).expect("found above");
                let replace_peer_id = |replica: Replica| match replica.node == node {
                    true => Replica { node, peer },
                    false => replica,
                };
                let target: Vec<Replica> = partition.target().into_iter().map(replace_peer_id).collect();
                partition.assign(&target);
            }
            let topic = self.topic_by_id(&id).expect("found above").clone();
            let number = |number: usize| (Arc::clone(&topic), i32::try_from(number).unwrap_or(i32::MAX));
            affected_partitions.extend(numbers.into_iter().map(number));
        }
        affected_partitions
    }

    /// Gives new peer ids to those replicas of the node that are being removed, so that an empty replica
    /// cannot vote under the id of the lost one.
    ///
    /// The new replica counts as joining, so no node treats it as a voter. The lost replica stays in the base
    /// membership until the leader removes it from the Raft group. Otherwise a joining replica would not know
    /// about the lost one, and would compute different quorums than the other members.
    fn replace_lost_removing_replicas(&mut self, node: NodeId) -> Vec<(Arc<Topic>, i32)> {
        let mut removing_replicas = Vec::new();
        for topic in self.topics.values() {
            for (number, partition) in (0i32..).zip(&topic.partitions) {
                // Skip the partition in two cases. If the target has another replica on this node, the node
                // creates that replica instead. If no other node is a member, the new replica would have no
                // log to copy.
                let is_retained = partition.target().iter().any(|replica| replica.node == node);
                let has_others = partition.base().iter().any(|replica| replica.node != node);
                let is_created = !is_retained && has_others;
                let being_removed =
                    partition.removing.iter().filter(|replica| is_created && replica.node == node);
                removing_replicas.extend(being_removed.map(|replica| (topic.id, number, *replica)));
            }
        }
        for &(id, number, lost) in &removing_replicas {
            let new_replica = Replica { node, peer: self.allocate_peer_id() };
            let partition = self.partition_mut(&id, number).expect("found above");
            let replace_peer_id = |replica: &Replica| if *replica == lost { new_replica } else { *replica };
            let base = partition.base();
            if base.contains(&lost) {
                partition.base = base.into();
            }
            let mut adding = without(&partition.adding, &[lost]);
            adding.push(new_replica);
            partition.replicas = partition.replicas.iter().map(replace_peer_id).collect();
            partition.removing = partition.removing.iter().map(replace_peer_id).collect();
            partition.adding = adding.into();
        }
        // ORDER: after all changes, because changing a topic that is shared copies it.
        let topic = |id: &Uuid| self.topic_by_id(id).expect("found above").clone();
        removing_replicas.iter().map(|(id, number, _)| (topic(id), *number)).collect()
    }

    pub(super) fn unregister_broker(&mut self, node: NodeId) -> Result<Change, Conflict> {
        let Some(broker) = self.brokers.get(&node) else {
            return conflict(format!("broker {node} is not registered"));
        };
        let unregistered =
            UnregisteredBroker { node, directory: broker.directory, raft: broker.raft.clone() };
        let mut target = self.metadata_replicas.target();
        target.retain(|replica| replica.node != node);
        if target.is_empty() {
            return conflict(format!("broker {node} is the last one in the cluster"));
        }
        Arc::make_mut(&mut self.metadata_replicas).assign(&target);
        Arc::make_mut(&mut self.brokers).remove(&node);
        Arc::make_mut(&mut self.draining).remove(&node);
        let all = Arc::make_mut(&mut self.unregistered_brokers);
        all.push(unregistered);
        all.drain(..all.len().saturating_sub(UNREGISTERED_BROKERS_MAX));
        Ok(Change::BrokerUnregistered(node))
    }

    pub(super) fn mark_draining(&mut self, node: NodeId, draining: bool) -> Result<Change, Conflict> {
        if !self.brokers.contains_key(&node) {
            return conflict(format!("broker {node} is not registered"));
        }
        let marked = Arc::make_mut(&mut self.draining);
        match draining {
            true => marked.insert(node),
            false => marked.remove(&node),
        };
        Ok(Change::DrainingMarked(node))
    }

    pub(super) fn assign_replicas(
        &mut self,
        id: &Uuid,
        number: i32,
        target: &[Replica],
    ) -> Result<Change, Conflict> {
        let last_peer = self.last_peer;
        let partition = self.partition_mut(id, number)?;
        let is_new_or_existing =
            |replica: &Replica| replica.peer.0 > last_peer || partition.replicas.contains(replica);
        if target.is_empty()
            || !target.iter().all(is_new_or_existing)
            || !has_distinct_nodes_and_peers(target)
        {
            return conflict(format!("invalid replicas for {id}-{number}: {target:?}"));
        }
        partition.assign(target);
        let highest = target.iter().map(|replica| replica.peer.0).max().unwrap_or(0);
        self.last_peer = last_peer.max(highest);
        Ok(Change::ReplicasPlaced(self.topic_by_id(id).expect("looked up above").clone(), number))
    }

    pub(super) fn complete_reassignment(
        &mut self,
        id: &Uuid,
        number: i32,
        reported_replicas: &[Replica],
        index: RaftIndex,
    ) -> Result<Change, Conflict> {
        let partition = self.partition_mut(id, number)?;
        let target = partition.target();
        if !same_members(&target, reported_replicas) {
            return conflict(format!(
                "{id}-{number} has reached the replicas {reported_replicas:?}, but its target is {target:?}"
            ));
        }
        let nodes = |node: &NodeId| target.iter().any(|replica| replica.node == *node);
        partition.in_sync = partition.in_sync.iter().copied().filter(nodes).collect();
        (partition.replicas, partition.base_index) = (target.into(), index);
        (partition.adding, partition.removing, partition.base) = Default::default();
        Ok(Change::ReplicasPlaced(self.topic_by_id(id).expect("looked up above").clone(), number))
    }

    pub(super) fn assign_metadata_replicas(
        &mut self,
        target: &[MetadataReplica],
    ) -> Result<Change, Conflict> {
        let highest = self.highest_peer();
        let known = &self.metadata_replicas.replicas;
        let is_new_or_existing =
            |replica: &MetadataReplica| replica.peer.0 > highest || known.contains(replica);
        let target_replicas: Vec<Replica> =
            target.iter().map(|replica| Replica { node: replica.node, peer: replica.peer }).collect();
        if target.is_empty()
            || !target.iter().all(is_new_or_existing)
            || !has_distinct_nodes_and_peers(&target_replicas)
        {
            return conflict(format!("invalid members for the metadata quorum: {target:?}"));
        }
        let members = Arc::make_mut(&mut self.metadata_replicas);
        match members.replicas.is_empty() {
            true => members.replicas = target.to_vec(),
            false => members.assign(target),
        }
        self.last_peer = self.highest_peer();
        Ok(Change::MetadataReplicasPlaced)
    }

    pub(super) fn complete_quorum_change(
        &mut self,
        reported_replicas: &[MetadataReplica],
    ) -> Result<Change, Conflict> {
        let target = self.metadata_replicas.target();
        if !same_members(&target, reported_replicas) {
            return conflict(format!(
                "the metadata quorum has reached the members {reported_replicas:?}, but its target is {target:?}"
            ));
        }
        self.metadata_replicas =
            Arc::new(MetadataReplicas { replicas: target, ..MetadataReplicas::default() });
        Ok(Change::MetadataReplicasPlaced)
    }
}

/// Returns the `replicas`, `adding` and `removing` lists after setting `target`.
fn replica_lists_for_target<T: Copy + PartialEq>(
    replicas: &[T],
    adding: &[T],
    target: &[T],
) -> (Vec<T>, Vec<T>, Vec<T>) {
    let base = without(replicas, adding);
    let removing_replicas = without(replicas, target);
    let mut all = target.to_vec();
    all.extend_from_slice(&removing_replicas);
    let adding_replicas = without(&all, &base);
    (all, adding_replicas, removing_replicas)
}

fn without<T: Copy + PartialEq>(all: &[T], some: &[T]) -> Vec<T> {
    all.iter().copied().filter(|one| !some.contains(one)).collect()
}

/// Whether two lists have the same elements, in any order.
pub fn same_members<T: PartialEq>(left: &[T], right: &[T]) -> bool {
    left.len() == right.len() && left.iter().all(|one| right.contains(one))
}
