//! The state that results from applying the metadata log. Every node has its own copy on shard 0, and all
//! copies are equal at the same log index.
//!
//! `clone` is cheap because of structural sharing, so the controller can plan on a copy that is ahead of the
//! committed state. A command that is inconsistent with the state is a conflict, and no node applies any part
//! of it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_core_config::endpoint::Endpoint;
use chronik_core_config::layers::ConfigMap;
use chronik_core_config::topic::{LEGACY_MESSAGE_BYTES_MAX, MESSAGE_BYTES_MAX};
use chronik_wal_format::types::{NodeId, PeerId, RaftGroupId, RaftIndex, Term};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use super::chunk_map::ChunkMap;
use super::client_metrics::SubscriptionConfigs;
use super::command::{
    COMPACTION, COMPACTION_USED, Command, ConfigScope, LARGE_BATCHES, Replica, RequestId, SECURITY,
    SECURITY_USED, TRANSACTIONS, TRANSACTIONS_USED, uuid_text,
};
use super::groups::GroupConfigs;
use super::mirror::MirrorState;
use super::names::{collision_key, is_internal};
use super::security::SecurityState;
use super::store::StoreState;

mod apply;
mod difference;
mod replicas;

pub use difference::changes_between;
pub use replicas::MetadataReplicas;
#[doc(hidden)]
pub use replicas::same_members;

/// Number of completed request ids remembered. Retries arrive within seconds, and no node sends this many
/// requests in that time.
pub const REQUESTS_KEPT_MAX: usize = 1024;

/// Number of removed brokers that are remembered. This is enough because brokers are rarely removed, and if a
/// removed broker is started again, that happens within days.
pub const UNREGISTERED_BROKERS_MAX: usize = 256;

/// A command that is inconsistent with the state. It occurs only if a leader planned on an incorrect state,
/// so it is logged as an error.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("metadata command refused: {0}")]
pub struct Conflict(pub String);

/// A registered broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Broker {
    /// The id of the broker's data directory.
    #[serde(with = "uuid_text")]
    pub directory: Uuid,
    /// An id that the broker generates at each start.
    #[serde(with = "uuid_text")]
    pub incarnation: Uuid,
    /// Its rack.
    pub rack: Option<String>,
    /// Its Kafka listeners by name.
    pub listeners: BTreeMap<String, Endpoint>,
    /// The address for peer connections.
    pub raft: Option<Endpoint>,
}

/// The last known identity of a removed broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct UnregisteredBroker {
    /// The broker.
    pub node: NodeId,
    /// The id of its data directory. A different directory counts as a different node.
    #[serde(with = "uuid_text")]
    pub directory: Uuid,
    /// Its last address for peer connections.
    pub raft: Option<Endpoint>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    /// The topic id, which is never reused.
    pub id: Uuid,
    /// Its name.
    pub name: Arc<str>,
    /// The topic's config overrides.
    pub configs: Arc<ConfigMap>,
    /// Its partitions, by number.
    pub partitions: Vec<Partition>,
}

impl Topic {
    /// Whether this is an internal topic.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        is_internal(&self.name)
    }

    fn without_partitions(&self) -> Arc<Self> {
        let Self { id, name, configs, .. } = self;
        Arc::new(Self { id: *id, name: name.clone(), configs: configs.clone(), partitions: Vec::new() })
    }
}

/// A partition.
#[derive(Clone, Debug, PartialEq)]
pub struct Partition {
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// All replicas, including those being added or removed. The first is the preferred leader.
    pub replicas: Arc<[Replica]>,
    /// The replicas added since the last completed reassignment. They join the Raft group without a vote at
    /// first.
    pub adding: Arc<[Replica]>,
    /// The replicas being removed. If a replica is also in `adding`, its addition was cancelled before it
    /// completed.
    pub removing: Arc<[Replica]>,
    /// Index of the Raft entry that established the base membership, which is `replicas` without `adding`. It
    /// is 0 if these are the Raft group's founding members or if the index is unknown.
    pub base_index: RaftIndex,
    /// The base membership as of `base_index`. It is stored only if some of those members are missing from
    /// `replicas`, and is empty otherwise.
    pub base: Arc<[Replica]>,
    /// The replica that campaigns first when the partition is created.
    pub first_leader: NodeId,
    /// The newest recorded leader and its term. Only a hint.
    pub leader: Option<(Term, NodeId)>,
    /// The ISR recorded with `leader`; all replicas until a leader is recorded.
    pub in_sync: Arc<[NodeId]>,
}

/// The effect of a command, reported to the parts of the node that act on it.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The cluster id was assigned.
    ClusterId(Arc<str>),
    /// A broker was registered.
    BrokerRegistered(NodeId),
    /// A broker was unregistered.
    BrokerUnregistered(NodeId),
    /// A topic was created, and the Raft groups of its partitions must be created.
    TopicCreated(Arc<Topic>),
    /// A topic was deleted, and its Raft groups and files must be removed.
    TopicDeleted(Arc<Topic>),
    /// Partitions were added. The number is the index of the first new partition.
    PartitionsAdded(Arc<Topic>, i32),
    /// A reassignment of this partition has started or completed.
    ReplicasPlaced(Arc<Topic>, i32),
    /// A broker registered with a different data directory, so its replicas of these partitions have new peer
    /// ids.
    BrokerReturned(NodeId, Vec<(Arc<Topic>, i32)>),
    /// A membership change of the metadata quorum has started or completed.
    MetadataReplicasPlaced,
    /// A leader and ISR were recorded for this partition.
    LeaderRecorded(Arc<Topic>, i32),
    /// Configs of a topic, of a broker or of all brokers changed.
    ConfigsChanged(ConfigScope),
    /// A node got a block of producer ids.
    ProducerIdsAllocated {
        /// The node that got the block.
        node: NodeId,
        /// The first id.
        first: i64,
        /// Number of ids.
        count: i64,
    },
    /// A broker's drain mark was set or cleared.
    DrainingMarked(NodeId),
    /// Users, access control lists or quotas have changed.
    SecurityChanged,
    /// The restored topics or the tombstones of tiered storage have changed.
    StoreChanged,
    /// A source or a mirror topic has changed.
    MirrorsChanged,
    /// A feature's level changed.
    FeatureChanged(String),
    /// A forwarded request was completed.
    RequestCompleted(RequestId),
}

impl Change {
    /// Drops the topic's partitions from a change of one partition. While a change holds them, the next change of that topic
    /// must copy them all. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn without_partitions(mut self) -> Self {
        if let Self::ReplicasPlaced(topic, _) | Self::LeaderRecorded(topic, _) = &mut self {
            *topic = topic.without_partitions();
        }
        self
    }
}

/// The state of the cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetadataState {
    pub(super) cluster_id: Option<Arc<str>>,
    pub(super) metadata_replicas: Arc<MetadataReplicas>,
    pub(super) brokers: Arc<BTreeMap<NodeId, Broker>>,
    /// The most recently removed brokers, oldest first.
    pub(super) unregistered_brokers: Arc<Vec<UnregisteredBroker>>,
    /// Brokers that are being drained. Internal topics get no additional replicas on them.
    pub(super) draining: Arc<BTreeSet<NodeId>>,
    pub(super) topics: ChunkMap<Arc<str>, Arc<Topic>>,
    pub(super) names: ChunkMap<Uuid, Arc<str>>,
    /// Topic names that contain '.' or '_', by collision key.
    pub(super) collisions: ChunkMap<String, Arc<str>>,
    pub(super) cluster_configs: Arc<ConfigMap>,
    pub(super) broker_configs: Arc<BTreeMap<NodeId, Arc<ConfigMap>>>,
    pub(super) group_configs: Arc<GroupConfigs>,
    pub(super) subscriptions: Arc<SubscriptionConfigs>,
    pub(super) features: Arc<BTreeMap<String, i16>>,
    pub(super) security: Arc<SecurityState>,
    pub(super) store: StoreState,
    pub(super) store_generation: u64,
    pub(super) mirrors: MirrorState,
    /// The highest ids used so far.
    pub(super) last_group: u64,
    pub(super) last_peer: u64,
    pub(super) next_producer_id: i64,
    pub(super) completed_requests: Arc<CompletedRequests>,
}

/// The most recently completed requests, oldest first.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CompletedRequests {
    pub(super) order: VecDeque<RequestId>,
    pub(super) set: BTreeSet<RequestId>,
}

impl MetadataState {
    /// Creates the state of a node that has just created its replica of Raft group 0, the metadata quorum.
    /// The state contains only the quorum's members.
    #[must_use]
    pub fn of_members(replicas: MetadataReplicas) -> Self {
        let mut state = Self { metadata_replicas: Arc::new(replicas), ..Self::default() };
        state.last_peer = state.highest_peer();
        state
    }

    /// Returns the cluster id, once it has been assigned.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&Arc<str>> {
        self.cluster_id.as_ref()
    }

    /// The registered brokers.
    #[must_use]
    pub fn brokers(&self) -> &Arc<BTreeMap<NodeId, Broker>> {
        &self.brokers
    }

    /// Number of removed brokers that are remembered.
    #[must_use]
    pub fn unregistered_broker_count(&self) -> usize {
        self.unregistered_brokers.len()
    }

    /// Whether the broker with this data directory was removed.
    #[must_use]
    pub fn is_unregistered(&self, directory: &Uuid) -> bool {
        self.unregistered_brokers.iter().any(|unregistered| unregistered.directory == *directory)
    }

    /// Returns the removed brokers that have also left the metadata quorum. No node waits for messages from
    /// them.
    pub fn removed(&self) -> impl Iterator<Item = &UnregisteredBroker> {
        self.unregistered_brokers.iter().filter(|unregistered| !self.is_member(&unregistered.directory))
    }

    /// Returns the removed brokers that are still in the metadata quorum. The quorum may need their votes
    /// until they have left it.
    pub fn leaving(&self) -> impl Iterator<Item = &UnregisteredBroker> {
        self.unregistered_brokers.iter().filter(|unregistered| self.is_member(&unregistered.directory))
    }

    fn is_member(&self, directory: &Uuid) -> bool {
        self.metadata_replicas.replicas.iter().any(|member| member.directory == *directory)
    }

    /// The brokers that are being drained.
    #[must_use]
    pub fn draining(&self) -> &Arc<BTreeSet<NodeId>> {
        &self.draining
    }

    /// The topics by name.
    #[must_use]
    pub fn topics(&self) -> &ChunkMap<Arc<str>, Arc<Topic>> {
        &self.topics
    }

    /// A topic by name.
    #[must_use]
    pub fn topic(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    /// A topic by id.
    #[must_use]
    pub fn topic_by_id(&self, id: &Uuid) -> Option<&Arc<Topic>> {
        self.topics.get(self.names.get(id)?)
    }

    /// A partition by its topic's id.
    #[must_use]
    pub fn partition(&self, topic: &Uuid, number: i32) -> Option<&Partition> {
        self.topic_by_id(topic)?.partitions.get(usize::try_from(number).ok()?)
    }

    /// Returns the name of another topic that collides with `name`, because the two differ only in '.' and
    /// '_'.
    #[must_use]
    pub fn colliding_topic(&self, name: &str) -> Option<&Arc<str>> {
        self.collisions.get(&collision_key(name)?).filter(|other| &***other != name)
    }

    /// Returns the dynamic configs set for all brokers.
    #[must_use]
    pub fn cluster_configs(&self) -> &Arc<ConfigMap> {
        &self.cluster_configs
    }

    /// Returns the dynamic configs set for one broker.
    #[must_use]
    pub fn broker_configs(&self, node: NodeId) -> Arc<ConfigMap> {
        self.broker_configs.get(&node).cloned().unwrap_or_default()
    }

    /// Like [`Self::broker_configs`], but returns a reference.
    #[must_use]
    pub fn broker_configs_ref(&self, node: NodeId) -> &ConfigMap {
        static NONE: ConfigMap = ConfigMap::new();
        self.broker_configs.get(&node).map_or(&NONE, |configs| configs)
    }

    /// Returns the largest batch size that every node of the cluster accepts.
    #[must_use]
    pub fn message_bytes_max(&self) -> i32 {
        if self.feature_level(LARGE_BATCHES) > 0 { MESSAGE_BYTES_MAX } else { LEGACY_MESSAGE_BYTES_MAX }
    }

    /// Whether every node of the cluster can read the logs of compacted topics.
    #[must_use]
    pub fn supports_compaction(&self) -> bool {
        self.feature_level(COMPACTION) > 0
    }

    /// Whether a topic may have been compacted, so that an older node could not read its log.
    #[must_use]
    pub fn has_used_compaction(&self) -> bool {
        self.feature_level(COMPACTION) >= COMPACTION_USED
    }

    /// Whether every node of the cluster can read logs that contain transactions.
    #[must_use]
    pub fn supports_transactions(&self) -> bool {
        self.feature_level(TRANSACTIONS) > 0
    }

    /// Whether transactions may exist, in which case an older node could not read some partition logs.
    #[must_use]
    pub fn has_used_transactions(&self) -> bool {
        self.feature_level(TRANSACTIONS) >= TRANSACTIONS_USED
    }

    /// Returns the users, ACLs, tokens and quotas.
    #[must_use]
    pub fn security(&self) -> &Arc<SecurityState> {
        &self.security
    }

    /// Whether every node of the cluster supports users and ACLs.
    #[must_use]
    pub fn supports_security(&self) -> bool {
        self.feature_level(SECURITY) > 0
    }

    /// Whether users or ACLs may exist, in which case an older node could not read the metadata log.
    #[must_use]
    pub fn has_used_security(&self) -> bool {
        self.feature_level(SECURITY) >= SECURITY_USED
    }

    /// Returns the newest generation that this cluster has begun in its object store, or 0.
    #[must_use]
    pub fn store_generation(&self) -> u64 {
        self.store_generation
    }

    /// Returns the restored topics and the tombstones of tiered storage.
    #[must_use]
    pub fn store(&self) -> &StoreState {
        &self.store
    }

    /// Returns the sources and the mirror topics.
    #[must_use]
    pub fn mirrors(&self) -> &MirrorState {
        &self.mirrors
    }

    /// The level of a feature; 0 when it is not set.
    #[must_use]
    pub fn feature_level(&self, name: &str) -> i16 {
        self.features.get(name).copied().unwrap_or(0)
    }

    /// Whether a forwarded request has already been completed.
    #[must_use]
    pub fn is_request_completed(&self, request: &RequestId) -> bool {
        self.completed_requests.set.contains(request)
    }

    /// Returns the first unallocated producer id.
    #[must_use]
    pub fn next_producer_id(&self) -> i64 {
        self.next_producer_id
    }

    /// Returns the next unused Raft group id and peer id.
    #[must_use]
    pub fn next_ids(&self) -> (RaftGroupId, PeerId) {
        (RaftGroupId(self.last_group + 1), PeerId(self.highest_peer() + 1))
    }

    /// Returns the members of the metadata quorum. Empty until the first broker has registered.
    #[must_use]
    pub fn metadata_replicas(&self) -> &Arc<MetadataReplicas> {
        &self.metadata_replicas
    }

    /// Applies the commands of one batch in order. A conflict skips only the conflicting command.
    pub fn apply_batch(&mut self, commands: &[Command]) -> Vec<Result<Change, Conflict>> {
        commands.iter().map(|command| self.apply(command)).collect()
    }

    /// Applies one command.
    ///
    /// # Errors
    /// [`Conflict`] if the command is inconsistent with the state, which is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<Change, Conflict> {
        match command {
            Command::MintClusterId { cluster_id } => self.set_cluster_id(cluster_id),
            Command::RegisterBroker { node, directory, incarnation, rack, listeners, raft } => {
                let broker = Broker {
                    directory: *directory,
                    incarnation: *incarnation,
                    rack: rack.clone(),
                    listeners: listeners.clone(),
                    raft: raft.clone(),
                };
                Ok(self.register_broker(*node, broker))
            }
            Command::UnregisterBroker { node } => self.unregister_broker(*node),
            Command::CreateTopic { id, name, configs, partitions } => {
                self.create_topic(*id, name, configs, partitions)
            }
            Command::DeleteTopic { id } => self.delete_topic(id),
            Command::AddPartitions { id, first, partitions } => self.add_partitions(id, *first, partitions),
            Command::ChangeConfigs { scope, changes } => self.change_configs(scope, changes),
            Command::AllocateProducerIds { node, first, count } => {
                self.allocate_producer_ids(*node, *first, *count)
            }
            Command::RecordLeader { id, partition, term, leader, in_sync } => {
                self.record_leader(id, *partition, (*term, *leader), in_sync)
            }
            Command::PlaceReplicas { id, partition, replicas } => {
                self.assign_replicas(id, *partition, replicas)
            }
            Command::CompletePlacement { id, partition, replicas, index } => {
                self.complete_reassignment(id, *partition, replicas, *index)
            }
            Command::PlaceMetadataReplicas { replicas } => self.assign_metadata_replicas(replicas),
            Command::CompleteMetadataPlacement { replicas } => self.complete_quorum_change(replicas),
            Command::MarkDraining { node, draining } => self.mark_draining(*node, *draining),
            Command::SetFeature { name, level } => {
                let features = Arc::make_mut(&mut self.features);
                if *level == 0 {
                    features.remove(name)
                } else {
                    features.insert(name.clone(), *level)
                };
                Ok(Change::FeatureChanged(name.clone()))
            }
            Command::ChangeAcls { removed, added } => {
                Arc::make_mut(&mut self.security).change_acls(removed, added);
                Ok(Change::SecurityChanged)
            }
            Command::ChangeQuotas { entity, changes } => {
                Arc::make_mut(&mut self.security).change_quotas(entity, changes);
                Ok(Change::SecurityChanged)
            }
            Command::ChangeTokens { removed, stored } => {
                Arc::make_mut(&mut self.security).change_tokens(removed, stored.as_deref());
                Ok(Change::SecurityChanged)
            }
            Command::SetCredential { key, credential } => {
                Arc::make_mut(&mut self.security).set_credential(key, credential.as_ref());
                Ok(Change::SecurityChanged)
            }
            Command::ChangeStore { change } => {
                self.store.apply(change);
                self.store_generation = self.store_generation.max(change.generation());
                Ok(Change::StoreChanged)
            }
            Command::ChangeMirrors { change } => {
                self.mirrors.apply(change);
                Ok(Change::MirrorsChanged)
            }
            Command::CompleteRequest { request } => self.complete_request(*request),
        }
    }
}

fn conflict<T>(what: String) -> Result<T, Conflict> {
    Err(Conflict(what))
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::state::*;
