//! Builds the metadata snapshots, on shard 0 of each node.
//!
//! The builder collects committed changes and leadership events. `publish` creates a new snapshot at most
//! once per shard step and copies only a few pointers, because the maps share structure.
//!
//! Invariants: for a given topic id, a partition's leader epoch never decreases, and a report of "no leader"
//! changes nothing.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_core_config::balancer::BalancerConfig;
use chronik_core_config::broker::BrokerConfig;
use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::layers::{BrokerLayers, ConfigMap};
use chronik_core_config::topic::{LEGACY_MESSAGE_BYTES_MAX, TopicConfig};
use chronik_core_coordinator::modern::Kind;
use chronik_wal_format::planted::{Bug, is_planted};
use chronik_wal_format::types::{NodeId, RaftGroupId, RaftIndex, Term};
use uuid::Uuid;

use super::{FinalizedFeatures, Leader, PartitionView, RemovedNodes, Snapshot, TopicView};
use crate::balancer::{self, BalancerView};
use crate::chunk_map::ChunkMap;
use crate::command::{
    CLIENT_METRICS, CLIENT_METRICS_USED, ConfigScope, FEATURES_EPOCH, GROUPS, GROUPS_USED, KAFKA_4_4,
    MIRRORS, Replica, TIERING, TRANSACTION_VERSION, WRITE_CACHING, WRITE_CACHING_USED,
};
use crate::groups::GroupSettings;
use crate::membership;
use crate::registry::RegistryNodes;
use crate::state::{Change, MetadataState, Partition, Topic};

/// Maximum number of joining nodes whose addresses are remembered. No more nodes than this are expected to
/// join at once.
const JOINING_NODES_MAX: usize = 64;

/// Builds the snapshots. There is one per node, on shard 0.
#[derive(Clone, Debug)]
pub struct SnapshotBuilder {
    next_snapshot: Snapshot,
    dirty: bool,
    /// The config shared by all topics that have no overrides.
    default_topic_config: Arc<TopicConfig>,
    /// Upper limit on the batch size of every topic, whatever its config, because some nodes may not accept
    /// larger batches.
    message_bytes_max: i32,
}

impl SnapshotBuilder {
    /// Creates a builder with no metadata. `static_configs` holds the node's startup configs, by Kafka name.
    #[must_use]
    pub fn new(node: NodeId, shard_count: u16, static_configs: ConfigMap) -> Self {
        let layers = BrokerLayers {
            fixed: Arc::new(static_configs),
            is_alone: true,
            members: 1,
            ..BrokerLayers::default()
        };
        let next_snapshot = Snapshot {
            node,
            shard_count,
            shard_counts: Arc::default(),
            cluster_id: None,
            controller: None,
            brokers: Arc::default(),
            departures: Arc::default(),
            draining: Arc::default(),
            fenced: Arc::default(),
            guests: Arc::default(),
            topics: ChunkMap::default(),
            names: ChunkMap::default(),
            config: Arc::new(BrokerConfig::resolve(&layers)),
            layers: Arc::new(layers),
            compacts: false,
            has_compacted: false,
            has_transactions: false,
            has_security: false,
            has_groups: false,
            has_write_caching: false,
            tiering_level: 0,
            store: Default::default(),
            has_mirrors: false,
            kafka_4_4_level: 0,
            has_client_metrics: false,
            subscriptions: Arc::default(),
            mirrors: Default::default(),
            registry: RegistryNodes::default(),
            balancer: BalancerView::default(),
            groups: Arc::default(),
            security: Arc::default(),
            features: FinalizedFeatures::default(),
            index: RaftIndex(0),
        };
        let message_bytes_max = LEGACY_MESSAGE_BYTES_MAX;
        let default_topic_config =
            Arc::new(resolve(&ConfigMap::new(), &next_snapshot.layers, message_bytes_max));
        Self { next_snapshot, dirty: true, default_topic_config, message_bytes_max }
    }

    /// Returns the current view, including unpublished changes.
    #[must_use]
    pub fn current(&self) -> &Snapshot {
        &self.next_snapshot
    }

    /// Records that the metadata log is applied up to `index`. This alone does not cause a new snapshot.
    pub fn set_applied_index(&mut self, index: RaftIndex) {
        self.next_snapshot.index = index;
    }

    /// The next snapshot, if anything has changed since the last one.
    pub fn publish(&mut self) -> Option<Arc<Snapshot>> {
        std::mem::take(&mut self.dirty).then(|| Arc::new(self.next_snapshot.clone()))
    }

    /// Replaces the view with a complete state, at startup or after a Raft snapshot of the metadata quorum is
    /// installed. If the view has a newer leader for a partition than the state does, and the topic id is the
    /// same, that leader is kept.
    pub fn reset(&mut self, state: &MetadataState) {
        self.dirty = true;
        self.next_snapshot.cluster_id = state.cluster_id().cloned();
        self.next_snapshot.brokers = Arc::clone(state.brokers());
        Arc::make_mut(&mut self.next_snapshot.fenced).retain(|node| state.brokers().contains_key(node));
        self.next_snapshot.draining = Arc::clone(state.draining());
        if !is_planted(Bug::RightsOutliveImage) || self.next_snapshot.security.is_unused() {
            self.next_snapshot.security = Arc::clone(state.security());
        }
        self.next_snapshot.store = state.store().clone();
        self.next_snapshot.mirrors = state.mirrors().clone();
        self.refresh_removed_nodes(state);
        self.refresh_configs_and_features(state);
        self.refresh_subscriptions(state);
        let before = std::mem::take(&mut self.next_snapshot.topics);
        self.next_snapshot.names = ChunkMap::default();
        for topic in state.topics().values() {
            let previous_view = before.get(&*topic.name).filter(|view| view.id == topic.id).cloned();
            self.put_topic(topic, previous_view.as_deref());
        }
    }

    /// Applies one committed change. `state` is the state after the change.
    pub fn apply(&mut self, change: &Change, state: &MetadataState) {
        self.dirty = true;
        if matches!(
            change,
            Change::BrokerRegistered(_)
                | Change::BrokerReturned(..)
                | Change::BrokerUnregistered(_)
                | Change::MetadataReplicasPlaced
        ) {
            self.refresh_removed_nodes(state);
            self.next_snapshot.registry = RegistryNodes::of(state);
            let layers = &self.next_snapshot.layers;
            if (layers.is_alone, layers.members) != (is_single_broker(state), member_count(state)) {
                self.refresh_configs_and_features(state);
            }
        }
        match change {
            Change::ClusterId(id) => self.next_snapshot.cluster_id = Some(Arc::clone(id)),
            Change::BrokerRegistered(node) => {
                self.next_snapshot.brokers = Arc::clone(state.brokers());
                Arc::make_mut(&mut self.next_snapshot.guests).remove(node);
            }
            Change::BrokerReturned(node, affected_partitions) => {
                self.next_snapshot.brokers = Arc::clone(state.brokers());
                Arc::make_mut(&mut self.next_snapshot.guests).remove(node);
                let topics: BTreeSet<Uuid> = affected_partitions.iter().map(|(topic, _)| topic.id).collect();
                for topic in topics.iter().filter_map(|id| state.topic_by_id(id)) {
                    self.refresh_topic(topic);
                }
            }
            Change::BrokerUnregistered(node) => {
                self.next_snapshot.brokers = Arc::clone(state.brokers());
                self.next_snapshot.draining = Arc::clone(state.draining());
                Arc::make_mut(&mut self.next_snapshot.fenced).remove(node);
                Arc::make_mut(&mut self.next_snapshot.shard_counts).remove(node);
            }
            Change::SecurityChanged => self.next_snapshot.security = Arc::clone(state.security()),
            Change::DrainingMarked(_) => self.next_snapshot.draining = Arc::clone(state.draining()),
            Change::StoreChanged => self.next_snapshot.store = state.store().clone(),
            Change::MirrorsChanged => self.next_snapshot.mirrors = state.mirrors().clone(),
            Change::TopicDeleted(topic) => {
                self.next_snapshot.mirrors = state.mirrors().clone();
                self.next_snapshot.store = state.store().clone();
                self.next_snapshot.names.remove(&topic.id);
                self.next_snapshot.topics.remove(&*topic.name);
            }
            Change::TopicCreated(topic) => self.put_topic(topic, None),
            Change::PartitionsAdded(topic, _) => self.refresh_topic(topic),
            Change::ReplicasPlaced(topic, index) | Change::LeaderRecorded(topic, index) => {
                if let Some((partition, view)) =
                    state.partition(&topic.id, *index).zip(self.view_mut(&topic.id, *index))
                {
                    *view = partition_view(partition, Some(view));
                }
            }
            Change::ConfigsChanged(ConfigScope::Topic(id)) => {
                if let Some(topic) = state.topic_by_id(id) {
                    self.refresh_topic(topic);
                }
            }
            Change::ConfigsChanged(ConfigScope::Broker(node)) if *node != self.next_snapshot.node => {}
            Change::ConfigsChanged(ConfigScope::Group(_)) => {
                if !Arc::ptr_eq(&self.next_snapshot.groups.configs, &state.group_configs) {
                    self.next_snapshot.groups = Arc::new(
                        self.next_snapshot
                            .groups
                            .with_configs(&state.group_configs, &self.next_snapshot.layers),
                    );
                }
            }
            Change::ConfigsChanged(ConfigScope::ClientMetrics(_)) => self.refresh_subscriptions(state),
            Change::FeatureChanged(name) if balancer::is_mark(name) => {
                self.next_snapshot.balancer.marks = balancer::marks(state).into()
            }
            Change::FeatureChanged(name) if membership::is_mark(name) => {
                self.next_snapshot.balancer.membership.update(name, state.feature_level(name))
            }
            Change::ConfigsChanged(_) | Change::FeatureChanged(_) => {
                self.refresh_configs_and_features(state);
                self.resolve_all_topics();
            }
            Change::ProducerIdsAllocated { .. }
            | Change::RequestCompleted(_)
            | Change::MetadataReplicasPlaced => {}
        }
    }

    /// Records a partition's leader for a term. Returns false and changes nothing if the topic or partition
    /// is unknown, or if the term is not newer than the known one.
    pub fn leader_changed(&mut self, topic: &Uuid, partition_index: i32, term: Term, node: NodeId) -> bool {
        let leader = Leader { node, epoch: term.leader_epoch() };
        let is_newer =
            self.next_snapshot.partition(topic, partition_index).is_some_and(|view| match view.leader {
                Some(known) => leader.epoch > known.epoch,
                None => true,
            });
        if is_newer && let Some(view) = self.view_mut(topic, partition_index) {
            view.leader = Some(leader);
            self.dirty = true;
        }
        is_newer
    }

    /// Records the ISR reported by the leader of a term. Returns false if that leader is not the newest known
    /// one.
    pub fn isr_changed(
        &mut self,
        topic: &Uuid,
        partition_index: i32,
        term: Term,
        in_sync: &[NodeId],
    ) -> bool {
        let epoch = term.leader_epoch();
        let is_current_leader = self
            .next_snapshot
            .partition(topic, partition_index)
            .and_then(|view| view.leader)
            .is_some_and(|l| l.epoch == epoch);
        // Leaders repeat their reports, and a change copies the whole topic.
        let differs = self
            .next_snapshot
            .partition(topic, partition_index)
            .is_some_and(|view| *view.in_sync != *in_sync);
        if is_current_leader
            && differs
            && let Some(view) = self.view_mut(topic, partition_index)
        {
            view.in_sync = in_sync.into();
        }
        self.dirty |= is_current_leader;
        is_current_leader
    }

    /// Whether there is such a partition.
    #[must_use]
    pub fn has_partition(&self, topic: &Uuid, partition_index: i32) -> bool {
        self.next_snapshot.partition(topic, partition_index).is_some()
    }

    /// Records the active controller.
    pub fn controller_changed(&mut self, node: NodeId) {
        self.dirty |= self.next_snapshot.controller != Some(node);
        self.next_snapshot.controller = Some(node);
    }

    /// Records the address of a node that has no metadata yet and is requesting to join.
    pub fn set_joining_node(&mut self, node: NodeId, raft: Endpoint) {
        let known = self.next_snapshot.brokers.get(&node).and_then(|broker| broker.raft.as_ref());
        let joining_nodes = &self.next_snapshot.guests;
        if joining_nodes.get(&node).or(known) == Some(&raft) || joining_nodes.len() >= JOINING_NODES_MAX {
            return;
        }
        Arc::make_mut(&mut self.next_snapshot.guests).insert(node, raft);
        self.dirty = true;
    }

    /// Whether a node that asks to join would be ignored, because too many others are joining.
    #[must_use]
    pub fn is_joining_node_over_limit(&self, node: NodeId) -> bool {
        let Snapshot { guests: joining_nodes, brokers, .. } = &self.next_snapshot;
        joining_nodes.len() >= JOINING_NODES_MAX
            && !joining_nodes.contains_key(&node)
            && !brokers.contains_key(&node)
    }

    /// Records the shard count of another node.
    pub fn set_shard_count(&mut self, node: NodeId, count: u16) {
        Arc::make_mut(&mut self.next_snapshot.shard_counts).insert(node, count);
    }

    /// Records whether a broker is reachable.
    pub fn set_broker_reachable(&mut self, node: NodeId, reachable: bool) {
        if reachable == self.next_snapshot.fenced.contains(&node) {
            let fenced = Arc::make_mut(&mut self.next_snapshot.fenced);
            if reachable {
                fenced.remove(&node)
            } else {
                fenced.insert(node)
            };
            self.dirty = true;
        }
    }

    /// Records that a partition's last known leader has resigned, or that it has a leader again. Internal.
    #[doc(hidden)]
    pub fn set_resigned_leader(&mut self, group: RaftGroupId, leader: Option<Leader>) {
        let resigned = &mut self.next_snapshot.balancer.membership.resigned_leaders;
        if resigned.get(&group) != leader.as_ref() {
            match leader {
                Some(leader) => Arc::make_mut(resigned).insert(group, leader),
                None => Arc::make_mut(resigned).remove(&group),
            };
            self.dirty = true;
        }
    }

    /// Records the nodes from which this one is cut off, and which others can reach. Internal.
    #[doc(hidden)]
    pub fn set_reached_by_others(&mut self, nodes: BTreeSet<NodeId>) {
        let known = &mut self.next_snapshot.balancer.membership.reached_by_others;
        if **known != nodes {
            (*known, self.dirty) = (Arc::new(nodes), true);
        }
    }

    /// Records the nodes that can store no records, or cannot reach all other nodes. Internal.
    #[doc(hidden)]
    pub fn set_unreliable(&mut self, nodes: BTreeSet<NodeId>) {
        let known = &mut self.next_snapshot.balancer.membership.unreliable;
        if **known != nodes {
            (*known, self.dirty) = (Arc::new(nodes), true);
        }
    }

    /// Records the voters of the metadata quorum; none if all nodes vote. Internal.
    #[doc(hidden)]
    pub fn set_voters(&mut self, nodes: BTreeSet<NodeId>) {
        let known = &mut self.next_snapshot.balancer.membership.voters;
        if **known != nodes {
            (*known, self.dirty) = (Arc::new(nodes), true);
        }
    }

    fn view_mut(&mut self, topic: &Uuid, partition_index: i32) -> Option<&mut PartitionView> {
        let name = self.next_snapshot.names.get(topic)?;
        let view = Arc::make_mut(self.next_snapshot.topics.get_mut(name)?);
        view.partitions.get_mut(usize::try_from(partition_index).ok()?)
    }

    /// Updates the list of removed nodes. The existing `Arc` is kept if the list is unchanged, because every
    /// change of the pointer triggers an update of the peer connections.
    fn refresh_removed_nodes(&mut self, state: &MetadataState) {
        let removed_nodes = RemovedNodes {
            leaving: state.leaving().map(|unregistered| (unregistered.node, unregistered.clone())).collect(),
            removed: state.removed().map(|unregistered| unregistered.directory).collect(),
        };
        if *self.next_snapshot.departures != removed_nodes {
            self.next_snapshot.departures = Arc::new(removed_nodes);
        }
    }

    fn refresh_subscriptions(&mut self, state: &MetadataState) {
        self.next_snapshot.subscriptions =
            Arc::new(self.next_snapshot.subscriptions.with_configs(&state.subscriptions));
    }

    fn refresh_configs_and_features(&mut self, state: &MetadataState) {
        let layers = BrokerLayers {
            fixed: Arc::clone(&self.next_snapshot.layers.fixed),
            cluster: Arc::clone(state.cluster_configs()),
            broker: state.broker_configs(self.next_snapshot.node),
            is_alone: is_single_broker(state),
            members: member_count(state),
        };
        self.message_bytes_max = state.message_bytes_max();
        self.next_snapshot.compacts = state.supports_compaction();
        self.next_snapshot.has_compacted = state.has_used_compaction();
        self.next_snapshot.has_transactions = state.has_used_transactions();
        self.next_snapshot.has_security = state.has_used_security();
        self.next_snapshot.has_groups = state.feature_level(GROUPS) >= GROUPS_USED;
        self.next_snapshot.has_write_caching = state.feature_level(WRITE_CACHING) >= WRITE_CACHING_USED;
        self.next_snapshot.tiering_level = state.feature_level(TIERING);
        self.next_snapshot.has_mirrors = state.feature_level(MIRRORS) > 0;
        self.next_snapshot.registry = RegistryNodes::of(state);
        self.next_snapshot.balancer = BalancerView {
            config: BalancerConfig::resolve(&layers).into(),
            marks: balancer::marks(state).into(),
            membership: self.next_snapshot.balancer.membership.with_marks_of(state),
        };
        self.next_snapshot.kafka_4_4_level = state.feature_level(KAFKA_4_4);
        self.next_snapshot.has_client_metrics = state.feature_level(CLIENT_METRICS) >= CLIENT_METRICS_USED;
        self.next_snapshot.groups = Arc::new(GroupSettings::new(&state.group_configs, &layers));
        self.next_snapshot.features = FinalizedFeatures {
            transaction_version: state.feature_level(TRANSACTION_VERSION),
            group_versions: Kind::ALL.map(|kind| state.feature_level(kind.feature())),
            epoch: state.feature_level(FEATURES_EPOCH),
        };
        self.next_snapshot.config = Arc::new(BrokerConfig::resolve(&layers));
        self.default_topic_config = Arc::new(resolve(&ConfigMap::new(), &layers, self.message_bytes_max));
        self.next_snapshot.layers = Arc::new(layers);
    }

    fn resolve_all_topics(&mut self) {
        let names: Vec<Arc<str>> =
            self.next_snapshot.topics.iter().map(|(name, _)| Arc::clone(name)).collect();
        for name in names {
            let Some(view) = self.next_snapshot.topics.get(&*name) else { continue };
            let config = self.resolve(&view.overrides);
            if let Some(view) = self.next_snapshot.topics.get_mut(&*name) {
                Arc::make_mut(view).config = config;
            }
        }
    }

    fn resolve(&self, overrides: &ConfigMap) -> Arc<TopicConfig> {
        match overrides.is_empty() {
            true => Arc::clone(&self.default_topic_config),
            false => Arc::new(resolve(overrides, &self.next_snapshot.layers, self.message_bytes_max)),
        }
    }

    fn refresh_topic(&mut self, topic: &Topic) {
        let previous_view = self.next_snapshot.topics.get(&*topic.name).cloned();
        self.put_topic(topic, previous_view.as_deref());
    }

    fn put_topic(&mut self, topic: &Topic, previous_view: Option<&TopicView>) {
        let view = |(partition_index, partition): (usize, &Partition)| {
            partition_view(partition, previous_view.and_then(|view| view.partitions.get(partition_index)))
        };
        let view = TopicView {
            id: topic.id,
            name: Arc::clone(&topic.name),
            overrides: Arc::clone(&topic.configs),
            config: self.resolve(&topic.configs),
            partitions: topic.partitions.iter().enumerate().map(view).collect(),
        };
        self.next_snapshot.names.insert(topic.id, Arc::clone(&topic.name));
        self.next_snapshot.topics.insert(Arc::clone(&topic.name), Arc::new(view));
    }
}

/// Whether at most one broker is registered.
fn is_single_broker(state: &MetadataState) -> bool {
    state.brokers().len() <= 1
}

/// Returns the number of nodes in the cluster. The founding nodes count even before they have registered.
fn member_count(state: &MetadataState) -> usize {
    state.metadata_replicas().target().len().max(state.brokers().len())
}

fn resolve(overrides: &ConfigMap, layers: &BrokerLayers, message_bytes_max: i32) -> TopicConfig {
    let mut config = TopicConfig::resolve(overrides, layers);
    config.max_message_bytes = config.max_message_bytes.min(message_bytes_max.unsigned_abs());
    config
}

/// Builds a partition's view from the metadata log. If leadership events have reported a newer leader than
/// the log records, that leader is kept.
fn partition_view(partition: &Partition, previous_view: Option<&PartitionView>) -> PartitionView {
    let recorded_leader = partition.leader.map(|(term, node)| Leader { node, epoch: term.leader_epoch() });
    let newer_view = previous_view.filter(|view| {
        let epoch = |leader: Option<Leader>| leader.map(|leader| leader.epoch);
        epoch(view.leader) >= epoch(recorded_leader) && view.leader.is_some()
    });
    PartitionView {
        group: partition.group,
        replicas: Arc::clone(&partition.replicas),
        adding: Arc::clone(&partition.adding),
        removing: Arc::clone(&partition.removing),
        base_index: partition.base_index,
        base: match partition.is_reassigning() {
            true => partition.base().into(),
            false => Arc::clone(&partition.replicas),
        },
        leader: newer_view.map_or(recorded_leader, |view| view.leader),
        in_sync: nodes_with_replica(
            newer_view.map_or(&partition.in_sync, |view| &view.in_sync),
            &partition.replicas,
        ),
    }
}

/// Returns those of `nodes` that hold a replica.
fn nodes_with_replica(nodes: &Arc<[NodeId]>, replicas: &[Replica]) -> Arc<[NodeId]> {
    let holds = |node: &NodeId| replicas.iter().any(|replica| replica.node == *node);
    match nodes.iter().all(holds) {
        true => Arc::clone(nodes),
        false => nodes.iter().copied().filter(holds).collect(),
    }
}

#[cfg(test)]
mod tests;
