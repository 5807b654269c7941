//! An immutable view of the cluster metadata, read by every shard. The builder on shard 0 creates each new
//! snapshot (`builder/mod.rs`).
//!
//! Metadata, FindCoordinator and similar requests are served from the snapshot alone.
//!
//! Invariant: these requests never wait for the metadata quorum.

mod builder;
mod for_coordinators;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core_config::broker::BrokerConfig;
use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::layers::{BrokerLayers, ConfigMap};
use chronik_core_config::topic::TopicConfig;
use chronik_core_coordinator::partition_for_group;
use chronik_wal_format::layout::shard_of;
use chronik_wal_format::types::{LeaderEpoch, NodeId, RaftGroupId, RaftIndex, ShardId};
use uuid::Uuid;

use super::chunk_map::ChunkMap;
use super::client_metrics::Subscriptions;
use super::command::Replica;
use super::groups::GroupSettings;
use super::mirror::MirrorState;
use super::names::is_internal;
use super::registry::RegistryNodes;
use super::security::SecurityState;
use super::state::{Broker, UnregisteredBroker};
use super::store::StoreState;
pub use builder::SnapshotBuilder;

/// The leader of a partition, as far as this node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The leader.
    pub node: NodeId,
    /// The term in which it leads.
    pub epoch: LeaderEpoch,
}

/// A partition as clients see it.
#[derive(Clone, Debug, PartialEq)]
pub struct PartitionView {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// All replicas, including those being added or removed, with the preferred leader first.
    pub replicas: Arc<[Replica]>,
    /// The replicas being added (see [`crate::state::Partition::adding`]).
    pub adding: Arc<[Replica]>,
    /// The replicas being removed (see [`crate::state::Partition::removing`]).
    pub removing: Arc<[Replica]>,
    /// See [`crate::state::Partition::base_index`].
    pub base_index: RaftIndex,
    /// The replicas that a joining replica uses as the Raft group's initial configuration.
    pub base: Arc<[Replica]>,
    /// The newest known leader; `None` only before the first election.
    pub leader: Option<Leader>,
    /// The ISR.
    pub in_sync: Arc<[NodeId]>,
}

impl PartitionView {
    /// Returns the target replicas: the members that the Raft group will have once any reassignment is
    /// complete.
    #[must_use]
    pub fn target(&self) -> Vec<Replica> {
        self.replicas.iter().copied().filter(|replica| !self.removing.contains(replica)).collect()
    }

    /// Whether a reassignment is in progress.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether an ISR lacks a replica that stays, or is smaller than the target. An ordinary move causes neither. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn is_under_replicated(&self, in_sync: &[NodeId]) -> bool {
        let target = || self.replicas.iter().filter(|replica| !self.removing.contains(replica));
        let is_new_node =
            |one: &Replica| self.adding.contains(one) && self.removing.iter().all(|old| old.node != one.node);
        in_sync.len() < target().count()
            || target().any(|one| !is_new_node(one) && !in_sync.contains(&one.node))
    }

    /// Returns the partition's replica on `node`, preferring one that stays over one that is being removed.
    #[must_use]
    pub fn replica_on(&self, node: NodeId) -> Option<Replica> {
        let replicas_on_node = || self.replicas.iter().copied().filter(|replica| replica.node == node);
        replicas_on_node()
            .find(|replica| !self.removing.contains(replica))
            .or_else(|| replicas_on_node().next())
    }

    /// Returns the brokers that host the partition, without duplicates. A broker that returns with a
    /// different directory has one replica being added and one being removed.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let is_first_on_node = |(at, replica): &(usize, &Replica)| {
            !self.replicas[..*at].iter().any(|before| before.node == replica.node)
        };
        self.replicas.iter().enumerate().filter(is_first_on_node).map(|(_, replica)| replica.node)
    }
}

/// A topic as clients see it.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicView {
    /// Its id.
    pub id: Uuid,
    /// Its name.
    pub name: Arc<str>,
    /// The topic's config overrides.
    pub overrides: Arc<ConfigMap>,
    /// The topic's effective config.
    pub config: Arc<TopicConfig>,
    /// Its partitions, by number.
    pub partitions: Vec<PartitionView>,
}

impl TopicView {
    /// Whether this is an internal topic.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }

    /// A partition by number.
    #[must_use]
    pub fn partition(&self, partition_index: i32) -> Option<&PartitionView> {
        self.partitions.get(usize::try_from(partition_index).ok()?)
    }
}

/// The nodes that were removed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RemovedNodes {
    /// Removed nodes that are still in the metadata quorum. Their peer connections stay open, because the
    /// quorum may need their votes.
    pub leaving: BTreeMap<NodeId, UnregisteredBroker>,
    /// Directory ids of removed nodes that have left the quorum. Their peer connections are closed.
    pub removed: BTreeSet<Uuid>,
}

/// A view of the cluster metadata at one point in time.
#[derive(Clone, Debug)]
pub struct Snapshot {
    /// This node.
    pub node: NodeId,
    /// Number of shards on this node.
    pub shard_count: u16,
    /// The shard count of each other node, as of its last connection.
    pub shard_counts: Arc<BTreeMap<NodeId, u16>>,
    /// The cluster id, once it has been assigned.
    pub cluster_id: Option<Arc<str>>,
    /// The index of the last entry of the metadata log that this snapshot includes.
    pub index: RaftIndex,
    /// The active controller, if known.
    pub controller: Option<NodeId>,
    /// The registered brokers.
    pub brokers: Arc<BTreeMap<NodeId, Broker>>,
    /// The nodes that were removed.
    pub departures: Arc<RemovedNodes>,
    /// Brokers that are being drained.
    pub draining: Arc<BTreeSet<NodeId>>,
    /// Brokers that are registered but unreachable. They get no new partitions, and are listed to clients only if other
    /// nodes reach them.
    pub fenced: Arc<BTreeSet<NodeId>>,
    /// The addresses of nodes that have no metadata yet and are requesting to join. Replies are sent to these
    /// addresses.
    pub guests: Arc<BTreeMap<NodeId, Endpoint>>,
    /// The topics by name.
    pub topics: ChunkMap<Arc<str>, Arc<TopicView>>,
    /// The topic names by id.
    pub names: ChunkMap<Uuid, Arc<str>>,
    /// The sources of this node's configs.
    pub layers: Arc<BrokerLayers>,
    /// This node's effective config.
    pub config: Arc<BrokerConfig>,
    /// Whether every node of the cluster can read the logs of compacted topics.
    pub compacts: bool,
    /// Whether a partition log may have been compacted. If so, nodes that do not support compaction are
    /// rejected.
    pub has_compacted: bool,
    /// Whether transactions may exist. If so, nodes that do not support transactions are rejected.
    pub has_transactions: bool,
    /// Whether users or ACLs may exist. If so, nodes that do not support them are rejected.
    pub has_security: bool,
    /// Whether consumer, share or streams groups may exist. If so, nodes that do not support them are
    /// rejected.
    pub has_groups: bool,
    /// The settings of consumer, share and streams groups.
    pub groups: Arc<GroupSettings>,
    /// Whether `write.caching` has been set. If so, nodes that do not support write caching are rejected.
    pub has_write_caching: bool,
    /// The level of [`crate::command::TIERING`]. Above 0, nodes that do not support it are rejected.
    pub tiering_level: i16,
    /// The restored topics and the tombstones of tiered storage.
    pub store: StoreState,
    /// Whether a mirror has ever been started. If so, nodes that do not support mirrors are rejected.
    pub has_mirrors: bool,
    /// The level of [`crate::command::KAFKA_4_4`]. From [`crate::command::KAFKA_4_4_USED`] on, nodes that do not
    /// support it are rejected.
    pub kafka_4_4_level: i16,
    /// Whether a client metrics subscription has ever been created. If so, nodes that do not support them are
    /// rejected.
    pub has_client_metrics: bool,
    /// The client metrics subscriptions.
    pub subscriptions: Arc<Subscriptions>,
    /// The sources and the mirror topics.
    pub mirrors: MirrorState,
    /// The nodes that serve the schema registry.
    pub registry: RegistryNodes,
    /// The configs and the moves of the load balancer.
    pub balancer: super::balancer::BalancerView,
    /// Users, ACLs, tokens and quotas.
    pub security: Arc<SecurityState>,
    /// The feature levels reported to clients.
    pub features: FinalizedFeatures,
}

/// The feature levels that are visible to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinalizedFeatures {
    /// The level of `transaction.version`; 0 for none.
    pub transaction_version: i16,
    /// `group.version`, `share.version` and `streams.version`.
    pub group_versions: [i16; 3],
    /// Incremented on each change.
    pub epoch: i16,
}

impl Snapshot {
    /// A topic by name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<TopicView>> {
        self.topics.get(name)
    }

    /// A topic by id.
    #[must_use]
    pub fn topic_by_id(&self, id: &Uuid) -> Option<&Arc<TopicView>> {
        self.topics.get(self.names.get(id)?)
    }

    /// A partition by its topic's id.
    #[must_use]
    pub fn partition(&self, topic: &Uuid, partition_index: i32) -> Option<&PartitionView> {
        self.topic_by_id(topic)?.partition(partition_index)
    }

    /// Returns the index and view of the partition that hosts the coordinator for `key`. The topic is
    /// `__consumer_offsets` for a group id and `__transaction_state` for a transactional id. Returns `None`
    /// if the topic does not exist yet.
    #[must_use]
    pub fn coordinator_partition(&self, topic: &str, key: &str) -> Option<(i32, &PartitionView)> {
        let topic = self.topic(topic)?;
        let partition_index = partition_for_group(key, i32::try_from(topic.partitions.len()).ok()?);
        Some((partition_index, topic.partition(partition_index)?))
    }

    /// Returns a topic that needs the object store, because it is tiered or was restored with its records.
    #[must_use]
    pub fn topic_needing_object_store(&self) -> Option<&Arc<TopicView>> {
        let is_replayed =
            |topic: &TopicView| topic.config.cleanup_compact && self.store.restored.contains_key(&topic.id);
        self.topics.values().find(|topic| topic.config.tiering.is_enabled || is_replayed(topic))
    }

    /// Returns the shard that hosts a Raft group on this node.
    #[must_use]
    pub fn shard_of(&self, group: RaftGroupId) -> ShardId {
        shard_of(group, self.shard_count)
    }

    /// Returns a node's shard count. A node that has never been connected is assumed to have as many shards
    /// as this node.
    #[must_use]
    pub fn shard_count_of(&self, node: NodeId) -> u16 {
        self.shard_counts.get(&node).copied().unwrap_or(self.shard_count)
    }

    /// Returns a broker's address for a listener, or `None` if the broker is unavailable or has no such
    /// listener.
    #[must_use]
    pub fn endpoint(&self, node: NodeId, listener: &str) -> Option<&Endpoint> {
        if self.is_down(node) {
            return None;
        }
        self.brokers.get(&node)?.listeners.get(listener)
    }

    /// The brokers that clients of a listener can reach.
    pub fn reachable<'a>(
        &'a self,
        listener: &'a str,
    ) -> impl Iterator<Item = (NodeId, &'a Endpoint, Option<&'a str>)> {
        let live = self.brokers.iter().filter(|(node, _)| !self.is_down(**node));
        live.filter_map(move |(node, broker)| {
            broker.listeners.get(listener).map(|endpoint| (*node, endpoint, broker.rack.as_deref()))
        })
    }

    /// Returns the broker that clients should send admin requests to: the active controller if reachable,
    /// otherwise any reachable broker, which forwards the requests. Returns −1 if there is none.
    #[must_use]
    pub fn controller_for(&self, listener: &str) -> NodeId {
        let leader = self.controller.filter(|node| self.endpoint(*node, listener).is_some());
        let this = Some(self.node).filter(|node| self.endpoint(*node, listener).is_some());
        let any = || self.reachable(listener).map(|(node, _, _)| node).next();
        leader.or(this).or_else(any).unwrap_or(NodeId(-1))
    }
}

#[doc(hidden)]
pub use crate::former::snapshot::*;
