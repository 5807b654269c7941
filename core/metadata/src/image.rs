//! The metadata image: the serialized metadata state. Raft snapshots of the metadata quorum contain an image,
//! so that the metadata log can be truncated.
//!
//! Layout: the 8 bytes `CHRNKMDI`, the version as a little-endian u32, then JSON. The enclosing frame or file
//! provides the checksum. A newer version is rejected (core/docs/safety.md, rule 25).
//!
//! An image is written in the oldest version that can represent the state:
//! - Version 2 adds draining and removed brokers.
//! - Version 3 adds the base membership of a Raft group (its members before the current reassignment). It is
//!   stored only if a replica lost its log while it was being removed.
//! - Version 4 adds users, ACLs and quotas.
//! - Version 5 adds group configs.
//! - Version 6 adds restored topics and the tombstones of tiered storage.
//! - Version 7 adds mirror topics and their sources.
//! - Version 8 marks a cluster that has used a feature of Kafka 4.4.
//! - Version 9 adds client metrics subscriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core_config::layers::ConfigMap;
use chronik_security::acl::AclSet;
use chronik_security::quota::{Entity, Filter, QuotaSet};
use chronik_security::sasl::Credential;
use chronik_security::sasl::delegation::Token;
use chronik_wal_format::types::{NodeId, RaftGroupId, RaftIndex, Term};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use uuid::Uuid;

use super::command::{
    CLIENT_METRICS, CLIENT_METRICS_USED, KAFKA_4_4, KAFKA_4_4_USED, MIRRORS, Replica, RequestId, uuid_text,
};
use super::mirror::MirrorChange;
use super::names::collision_key;
use super::security::{SecurityState, UserKey};
use super::state::{
    Broker, CompletedRequests, MetadataReplicas, MetadataState, Partition, Topic, UnregisteredBroker,
};
use super::store::{StoreImage, StoreState};

const MAGIC: &[u8; 8] = b"CHRNKMDI";
/// The newest version that this build reads.
pub const IMAGE_VERSION: u32 = 9;

/// An image that cannot be read.
#[derive(Debug, Error)]
pub enum ImageError {
    /// The data is not an image.
    #[error("not a metadata image: it does not begin with CHRNKMDI")]
    NoImage,
    /// Written by a newer chronik.
    #[error(
        "the metadata image has version {0}, but this chronik reads only versions up to {IMAGE_VERSION}: \
         upgrade this node"
    )]
    Newer(u32),
    /// The JSON does not match the schema.
    #[error("corrupt metadata image: {0}")]
    Malformed(#[from] serde_json::Error),
}

#[derive(Serialize, Deserialize)]
struct Image {
    cluster_id: Option<String>,
    #[serde(default)]
    metadata_replicas: MetadataReplicas,
    brokers: Vec<(NodeId, Broker)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    draining: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    departed: Vec<UnregisteredBroker>,
    topics: Vec<ImageTopic>,
    cluster_configs: ConfigMap,
    broker_configs: Vec<(NodeId, ConfigMap)>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    group_configs: BTreeMap<String, ConfigMap>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    subscriptions: BTreeMap<String, ConfigMap>,
    features: BTreeMap<String, i16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    security: Option<ImageSecurity>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<StoreImage>,
    /// Earlier releases ignore this field, so it needs no version of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store_generation: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    mirrors: Vec<MirrorChange>,
    last_group: u64,
    last_peer: u64,
    next_producer_id: i64,
    requests: Vec<RequestId>,
}

#[derive(Serialize, Deserialize)]
struct ImageSecurity {
    acls: AclSet,
    quotas: Vec<(Entity, BTreeMap<String, f64>)>,
    credentials: Vec<(UserKey, Credential)>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tokens: Vec<Token>,
    changes: u64,
}

#[derive(Serialize, Deserialize)]
struct ImageTopic {
    #[serde(with = "uuid_text")]
    id: Uuid,
    name: String,
    configs: ConfigMap,
    partitions: Vec<ImagePartition>,
}

#[derive(Serialize, Deserialize)]
struct ImagePartition {
    group: RaftGroupId,
    replicas: Vec<Replica>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    adding: Vec<Replica>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removing: Vec<Replica>,
    #[serde(default, skip_serializing_if = "is_initial_base_index")]
    base_index: RaftIndex,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    base: Vec<Replica>,
    first_leader: NodeId,
    leader: Option<(Term, NodeId)>,
    in_sync: Vec<NodeId>,
}

/// Whether the base membership is still the one that the Raft group was created with.
fn is_initial_base_index(index: &RaftIndex) -> bool {
    *index == RaftIndex(0)
}

/// Serializes the state.
///
/// # Panics
/// Never: the image is plain data with string keys.
#[must_use]
pub fn encode(state: &MetadataState) -> Vec<u8> {
    let image = Image {
        cluster_id: state.cluster_id.as_deref().map(str::to_owned),
        metadata_replicas: (*state.metadata_replicas).clone(),
        brokers: state.brokers.iter().map(|(node, broker)| (*node, broker.clone())).collect(),
        draining: state.draining.iter().copied().collect(),
        departed: (*state.unregistered_brokers).clone(),
        topics: state.topics.values().map(|topic| image_topic(topic)).collect(),
        cluster_configs: (*state.cluster_configs).clone(),
        broker_configs: state.broker_configs.iter().map(|(node, map)| (*node, (**map).clone())).collect(),
        group_configs: state.group_configs.iter().map(|(id, map)| (id.clone(), (**map).clone())).collect(),
        subscriptions: state
            .subscriptions
            .iter()
            .map(|(name, map)| (name.clone(), (**map).clone()))
            .collect(),
        features: (*state.features).clone(),
        security: (!state.security.is_unused()).then(|| image_security(&state.security)),
        store: state.store.to_image(),
        store_generation: Some(state.store_generation).filter(|generation| *generation > 0),
        mirrors: state.mirrors.to_changes(),
        last_group: state.last_group,
        last_peer: state.last_peer,
        next_producer_id: state.next_producer_id,
        requests: state.completed_requests.order.iter().copied().collect(),
    };
    let mut bytes = MAGIC.to_vec();
    let mut partitions = image.topics.iter().flat_map(|topic| &topic.partitions);
    let version: u32 = match image.draining.is_empty() && image.departed.is_empty() {
        _ if state.feature_level(CLIENT_METRICS) >= CLIENT_METRICS_USED => 9,
        _ if state.feature_level(KAFKA_4_4) >= KAFKA_4_4_USED => 8,
        _ if state.feature_level(MIRRORS) > 0 => 7,
        _ if image.store.is_some() => 6,
        _ if !image.group_configs.is_empty() => 5,
        _ if image.security.is_some() => 4,
        _ if partitions.any(|partition| !partition.base.is_empty()) => 3,
        true => 1,
        false => 2,
    };
    bytes.extend_from_slice(&version.to_le_bytes());
    serde_json::to_writer(&mut bytes, &image).expect("the image is plain data");
    bytes
}

/// Deserializes a state written by [`encode`].
///
/// # Errors
/// See [`ImageError`].
pub fn decode(bytes: &[u8]) -> Result<MetadataState, ImageError> {
    let rest = bytes.strip_prefix(MAGIC).ok_or(ImageError::NoImage)?;
    let (version, json) = rest.split_first_chunk::<4>().ok_or(ImageError::NoImage)?;
    let version = u32::from_le_bytes(*version);
    if version > IMAGE_VERSION {
        return Err(ImageError::Newer(version));
    }
    let image: Image = serde_json::from_slice(json)?;
    let mut state = MetadataState {
        cluster_id: image.cluster_id.map(Arc::from),
        metadata_replicas: Arc::new(image.metadata_replicas),
        brokers: Arc::new(image.brokers.into_iter().collect()),
        draining: Arc::new(image.draining.into_iter().collect()),
        unregistered_brokers: Arc::new(image.departed),
        cluster_configs: Arc::new(image.cluster_configs),
        broker_configs: Arc::new(
            image.broker_configs.into_iter().map(|(node, map)| (node, Arc::new(map))).collect(),
        ),
        group_configs: Arc::new(
            image.group_configs.into_iter().map(|(id, map)| (id, Arc::new(map))).collect(),
        ),
        subscriptions: Arc::new(
            image.subscriptions.into_iter().map(|(name, map)| (name, Arc::new(map))).collect(),
        ),
        features: Arc::new(image.features),
        security: Arc::new(image.security.map(read_security).unwrap_or_default()),
        store: image.store.map(StoreState::from).unwrap_or_default(),
        store_generation: image.store_generation.unwrap_or(0),
        last_group: image.last_group,
        last_peer: image.last_peer,
        next_producer_id: image.next_producer_id,
        completed_requests: Arc::new(CompletedRequests {
            set: image.requests.iter().copied().collect(),
            order: image.requests.into(),
        }),
        ..MetadataState::default()
    };
    image.mirrors.iter().for_each(|change| state.mirrors.apply(change));
    for topic in image.topics {
        add_topic(&mut state, topic);
    }
    Ok(state)
}

fn image_security(state: &SecurityState) -> ImageSecurity {
    ImageSecurity {
        acls: state.acls.clone(),
        quotas: state.quotas.describe(&Filter::default()),
        credentials: state.credentials.iter().map(|(key, value)| (key.clone(), value.clone())).collect(),
        tokens: state.tokens.values().map(|token| Token::clone(token)).collect(),
        changes: state.changes,
    }
}

fn read_security(image: ImageSecurity) -> SecurityState {
    let mut state = SecurityState {
        acls: image.acls,
        credentials: image.credentials.into_iter().collect(),
        quotas: QuotaSet::default(),
        tokens: image.tokens.into_iter().map(|token| (token.id.clone(), Arc::new(token))).collect(),
        changes: image.changes,
    };
    for (entity, quotas) in image.quotas {
        let quotas: Vec<_> = quotas.into_iter().map(|(name, limit)| (name, Some(limit))).collect();
        state.quotas.alter(&entity, &quotas);
    }
    state
}

fn image_topic(topic: &Topic) -> ImageTopic {
    let partition = |partition: &Partition| ImagePartition {
        group: partition.group,
        replicas: partition.replicas.to_vec(),
        adding: partition.adding.to_vec(),
        removing: partition.removing.to_vec(),
        base_index: partition.base_index,
        base: partition.base.to_vec(),
        first_leader: partition.first_leader,
        leader: partition.leader,
        in_sync: partition.in_sync.to_vec(),
    };
    ImageTopic {
        id: topic.id,
        name: topic.name.to_string(),
        configs: (*topic.configs).clone(),
        partitions: topic.partitions.iter().map(partition).collect(),
    }
}

fn add_topic(state: &mut MetadataState, topic: ImageTopic) {
    let name: Arc<str> = topic.name.into();
    let partition = |partition: ImagePartition| Partition {
        group: partition.group,
        replicas: partition.replicas.into(),
        adding: partition.adding.into(),
        removing: partition.removing.into(),
        base_index: partition.base_index,
        base: partition.base.into(),
        first_leader: partition.first_leader,
        leader: partition.leader,
        in_sync: partition.in_sync.into(),
    };
    let created = Topic {
        id: topic.id,
        name: Arc::clone(&name),
        configs: Arc::new(topic.configs),
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    if let Some(key) = collision_key(&name) {
        state.collisions.insert(key, Arc::clone(&name));
    }
    state.names.insert(topic.id, Arc::clone(&name));
    state.topics.insert(name, Arc::new(created));
}
