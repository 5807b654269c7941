//! Metadata, versions 0 to 13: brokers, topics and leaders. Any shard of any node can serve it from the
//! metadata snapshot at any time.
//!
//! The response holds references into the snapshot. The codec iterates over [`MetadataReply::topics`] and
//! their [`TopicRow::partitions`], so listing 3,000 topics copies no names.
//!
//! Invariant: if the client may not describe a topic, neither the response nor its timing reveals whether
//! that topic exists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_security::acl::{Operation, ResourceType};
use chronik_wal::types::NodeId;
use kafka_protocol::error::ResponseError;
use uuid::Uuid;

use crate::handlers::{AUTHORIZED_OPERATIONS_OMITTED, NONE, PartitionRow, cluster_authorized_operations};
use crate::metadata::controller::REQUEST_PARTITIONS_MAX;
use crate::metadata::names::{check_topic_name, is_internal};
use crate::metadata::snapshot::{Leader, Snapshot, TopicView};
use crate::security::access::Access;

/// The topics that a request selects. "All topics" is an empty list in v0 and null from v1; see
/// [`TopicSelection::new`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicSelection<'a> {
    /// Every topic.
    All,
    /// The listed topics.
    These(Vec<TopicKey<'a>>),
}

/// A topic that a request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicKey<'a> {
    /// Topic name; can be null only from v10.
    pub name: Option<&'a str>,
    /// Topic id; always nil before v10.
    pub id: Uuid,
}

impl TopicKey<'_> {
    /// Looks up the topic, by id if the request has one.
    fn find<'s>(&self, snapshot: &'s Snapshot) -> Option<&'s Arc<TopicView>> {
        match self.name {
            _ if !self.id.is_nil() => snapshot.topic_by_id(&self.id),
            Some(name) => snapshot.topic(name),
            None => None,
        }
    }
}

impl<'a> TopicSelection<'a> {
    /// Interprets the topic list of a request of this version. `None` stands for null.
    #[must_use]
    pub fn new(version: i16, topics: Option<Vec<TopicKey<'a>>>) -> Self {
        match topics {
            None => TopicSelection::All,
            Some(topics) if topics.is_empty() && version == 0 => TopicSelection::All,
            Some(topics) => TopicSelection::These(topics),
        }
    }
}

/// A Metadata request.
#[derive(Clone, Debug)]
pub struct MetadataQuery<'a> {
    /// API version.
    pub version: i16,
    /// Name of the listener that received the request.
    pub listener: &'a str,
    /// The requested topics.
    pub topics: TopicSelection<'a>,
    /// Whether missing topics may be created. Sent from v4; true in earlier versions.
    pub allow_auto_topic_creation: bool,
    /// Whether to return the client's authorized operations on the cluster (v8 to v10).
    pub include_cluster_authorized_operations: bool,
    /// Whether to return the client's authorized operations on each topic (from v8).
    pub include_topic_authorized_operations: bool,
    /// The client's permissions.
    pub access: &'a Access,
}

impl MetadataQuery<'_> {
    /// Returns the leaders of the first `max` partitions of the named topics.
    #[must_use]
    pub fn leaders(&self, snapshot: &Snapshot, max: usize) -> Vec<Leader> {
        let TopicSelection::These(keys) = &self.topics else { return Vec::new() };
        let views = keys.iter().filter_map(|key| key.find(snapshot)).filter(|view| self.is_visible(view));
        let partitions = views.flat_map(|view| view.partitions.iter());
        partitions.take(max).filter_map(|partition| partition.leader).collect()
    }

    fn is_visible(&self, view: &TopicView) -> bool {
        self.access.sees(Operation::Describe, ResourceType::Topic, &view.name)
    }

    fn is_describe_authorized(&self, topic: &str) -> bool {
        self.access.is_authorized(Operation::Describe, ResourceType::Topic, topic)
    }

    fn topic_authorized_operations(&self, topic: &str) -> i32 {
        match self.include_topic_authorized_operations {
            true => self.access.authorized_operations(ResourceType::Topic, topic),
            false => AUTHORIZED_OPERATIONS_OMITTED,
        }
    }
}

/// A broker in the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerRow<'a> {
    /// Broker id.
    pub node_id: i32,
    /// Advertised host of the listener that received the request.
    pub host: &'a str,
    /// Advertised port.
    pub port: i32,
    /// The broker's rack.
    pub rack: Option<&'a str>,
}

/// A topic in the response.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicRow {
    /// Kafka error code; 0 for none.
    pub error_code: i16,
    /// Topic name; `None` for an unknown id.
    pub name: Option<Arc<str>>,
    /// Topic id; nil for an unknown name.
    pub id: Uuid,
    /// Whether this is an internal topic.
    pub is_internal: bool,
    /// Authorized operations as a bit field, or [`AUTHORIZED_OPERATIONS_OMITTED`].
    pub authorized_operations: i32,
    view: Option<Arc<TopicView>>,
}

impl TopicRow {
    /// Returns the number of partitions in the row.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.view.as_ref().map_or(0, |view| view.partitions.len())
    }

    /// Returns the partitions in index order.
    pub fn partitions<'a>(&'a self, response: &'a MetadataReply) -> impl Iterator<Item = PartitionRow> + 'a {
        let views = self.view.iter().flat_map(|view| (0i32..).zip(&view.partitions));
        views.map(|(number, view)| {
            PartitionRow::new(
                &response.snapshot,
                &response.listener,
                response.version,
                number,
                view,
                &response.lost,
            )
        })
    }
}

/// The response to a Metadata request.
#[derive(Clone, Debug)]
pub struct MetadataReply {
    /// The snapshot that the response was built from.
    pub snapshot: Arc<Snapshot>,
    /// The topics.
    pub topics: Vec<TopicRow>,
    /// Authorized operations on the cluster as a bit field, or [`AUTHORIZED_OPERATIONS_OMITTED`].
    pub cluster_authorized_operations: i32,
    /// Top-level error of v13; 0 for none.
    pub error_code: i16,
    /// Missing topics that this request may auto-create. They appear in `topics` with
    /// UNKNOWN_TOPIC_OR_PARTITION. The caller asks the controller to create them, then either rebuilds the
    /// response or lets the client retry.
    pub to_create: Vec<String>,
    /// Nodes that have just become unreachable. A partition whose last known leader is among them is reported
    /// as having no leader.
    pub lost: BTreeSet<NodeId>,
    listener: String,
    version: i16,
}

impl MetadataReply {
    /// Returns the brokers that the client can reach through its listener.
    pub fn brokers(&self) -> impl Iterator<Item = BrokerRow<'_>> {
        self.snapshot.reachable(&self.listener).map(|(node, endpoint, rack)| BrokerRow {
            node_id: node.0,
            host: &endpoint.host,
            port: i32::from(endpoint.port),
            rack,
        })
    }

    /// Returns the broker that clients should send admin requests to; −1 for none.
    #[must_use]
    pub fn controller_id(&self) -> i32 {
        self.snapshot.controller_for(&self.listener).0
    }

    /// Returns the cluster id, or `None` if it has not been generated yet.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.snapshot.cluster_id.as_deref()
    }

    /// Sets the controller's error on each topic that could not be created.
    pub fn creation_failed(&mut self, failed: &[(String, ResponseError)]) {
        let errors: BTreeMap<&str, i16> =
            failed.iter().map(|(name, error)| (&**name, error.code())).collect();
        for row in self.topics.iter_mut().filter(|row| row.view.is_none()) {
            if let Some(code) = row.name.as_deref().and_then(|name| errors.get(name)) {
                row.error_code = *code;
            }
        }
    }
}

/// Handles a Metadata request.
#[must_use]
pub fn metadata(snapshot: &Arc<Snapshot>, query: &MetadataQuery<'_>) -> MetadataReply {
    let mut to_create = Vec::new();
    let mut seen = BTreeSet::new();
    let topics = match &query.topics {
        TopicSelection::All => {
            let visible = snapshot.topics.values().filter(|view| query.is_visible(view));
            visible.map(|view| existing_topic_row(view, query)).collect()
        }
        TopicSelection::These(keys) => {
            // As in Kafka, a repeated topic gets one entry, so that a small request cannot produce a huge
            // response.
            let distinct = keys.iter().filter(|key| {
                seen.insert((key.id, key.name.filter(|_| key.id.is_nil() || query.version < 12)))
            });
            distinct.map(|key| requested_topic_row(snapshot, query, key, &mut to_create)).collect()
        }
    };
    let includes_cluster_operations =
        query.include_cluster_authorized_operations && (8..=10).contains(&query.version);
    MetadataReply {
        snapshot: Arc::clone(snapshot),
        topics,
        cluster_authorized_operations: cluster_authorized_operations(
            query.access,
            includes_cluster_operations,
        ),
        error_code: NONE,
        to_create,
        lost: BTreeSet::new(),
        listener: query.listener.to_owned(),
        version: query.version,
    }
}

fn existing_topic_row(view: &Arc<TopicView>, query: &MetadataQuery<'_>) -> TopicRow {
    TopicRow {
        error_code: NONE,
        name: Some(Arc::clone(&view.name)),
        id: view.id,
        is_internal: view.is_internal(),
        authorized_operations: query.topic_authorized_operations(&view.name),
        view: Some(Arc::clone(view)),
    }
}

fn requested_topic_row(
    snapshot: &Snapshot,
    query: &MetadataQuery<'_>,
    key: &TopicKey<'_>,
    to_create: &mut Vec<String>,
) -> TopicRow {
    // v10 and v11 have the field but must not be used to ask by id (KAFKA-13012).
    if query.version < 12 && (!key.id.is_nil() || key.name.is_none()) {
        // Before v12, the name in the response cannot be null.
        return error_row(Some(key.name.unwrap_or_default()), key.id, ResponseError::InvalidRequest);
    }
    match key.name {
        Some(name) if key.id.is_nil() => row_by_name(snapshot, query, name, to_create),
        _ => row_by_id(snapshot, query, key.id),
    }
}

/// Builds the row for a topic requested by id. If the client may not describe the topic, the response still
/// confirms that the id exists. This is safe because an id does not reveal the topic's name.
fn row_by_id(snapshot: &Snapshot, query: &MetadataQuery<'_>, id: Uuid) -> TopicRow {
    match snapshot.topic_by_id(&id) {
        None => error_row(None, id, ResponseError::UnknownTopicId),
        Some(view) if !query.is_describe_authorized(&view.name) => {
            error_row(None, id, ResponseError::TopicAuthorizationFailed)
        }
        Some(view) => existing_topic_row(view, query),
    }
}

fn row_by_name(
    snapshot: &Snapshot,
    query: &MetadataQuery<'_>,
    name: &str,
    to_create: &mut Vec<String>,
) -> TopicRow {
    let rejected = |code| error_row(Some(name), Uuid::nil(), code);
    if !query.is_describe_authorized(name) {
        return rejected(ResponseError::TopicAuthorizationFailed);
    }
    if let Some(view) = snapshot.topic(name) {
        return existing_topic_row(view, query);
    }
    let should_auto_create = query.allow_auto_topic_creation && snapshot.config.auto_create_topics_enable;
    let may_create =
        || query.access.is_authorized_on_resource_or_cluster(Operation::Create, ResourceType::Topic, name);
    if should_auto_create && !may_create() {
        return TopicRow {
            is_internal: is_internal(name),
            ..rejected(ResponseError::TopicAuthorizationFailed)
        };
    }
    let error = match check_topic_name(name) {
        Ok(()) => ResponseError::UnknownTopicOrPartition,
        Err(_) => ResponseError::InvalidTopicException,
    };
    let can_auto_create =
        error == ResponseError::UnknownTopicOrPartition && to_create.len() < REQUEST_PARTITIONS_MAX;
    if should_auto_create && can_auto_create {
        to_create.push(name.to_owned());
    }
    TopicRow {
        is_internal: is_internal(name),
        authorized_operations: query.topic_authorized_operations(name),
        ..rejected(error)
    }
}

/// Builds a row that contains only the error.
fn error_row(name: Option<&str>, id: Uuid, code: ResponseError) -> TopicRow {
    TopicRow {
        error_code: code.code(),
        name: name.map(Arc::from),
        id,
        is_internal: false,
        authorized_operations: AUTHORIZED_OPERATIONS_OMITTED,
        view: None,
    }
}
