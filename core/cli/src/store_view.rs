//! The state of tiered storage as the nodes report it, in chronik's tagged fields of DescribeLogDirs.
//!
//! A node without a store, an older node and Apache Kafka all leave these fields out.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use chronik_net_client::brokers::Brokers;
use chronik_net_client::error::error_text;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::{ApiKey, tags};
use kafka_protocol::messages::describe_log_dirs_request::DescribableLogDirTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster::Failure;

/// A node's description of its store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStore {
    /// The node's `store.url`.
    pub url: String,
    /// The node's `store.endpoint`.
    pub endpoint: Option<String>,
    /// The node's `store.region`.
    pub region: Option<String>,
    /// The cluster id, which names the cluster's directory in the store.
    pub cluster_id: String,
    /// Whether the cluster's identity object has been written.
    pub is_identified: bool,
    /// Whether topics are compacted unless they have a cleanup policy of their own.
    pub compacts_by_default: bool,
    /// The directories of the deleted topics whose objects are still being deleted.
    pub deleted: Vec<String>,
    /// The node's current problems with tiered storage.
    pub warnings: Vec<String>,
}

/// A node's description of a topic's place in the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TopicStore {
    /// The topic id.
    pub id: [u8; 16],
    /// The clusters from which the topic was restored.
    pub origins: Vec<Value>,
}

/// A partition as its leader reports it.
#[derive(Clone, Debug)]
pub struct PartitionStore {
    /// Bytes on the leader's disk.
    pub local_bytes: u64,
    /// Bytes in the store.
    pub remote_bytes: u64,
    /// The log start offset.
    pub log_start: i64,
    /// The encoded object list; empty if the partition has none.
    pub list: Bytes,
}

/// The reports of all nodes.
#[derive(Debug, Default)]
pub struct StoreView {
    /// The store of each node that has responded; `None` if the node has none.
    pub nodes: BTreeMap<i32, Option<NodeStore>>,
    /// The topics by name.
    pub topics: BTreeMap<String, TopicStore>,
    /// The partitions whose leader serves them, by topic and index.
    pub partitions: BTreeMap<(String, i32), PartitionStore>,
}

impl StoreView {
    /// Queries every node that is up about these topics and their partitions, or else about all topics.
    ///
    /// # Errors
    /// If no node is reachable, or the user may not describe the cluster.
    pub fn read(brokers: &mut Brokers, topics: Option<&[(&str, Vec<i32>)]>) -> Result<Self, Failure> {
        Self::read_from(brokers, topics, |_| true)
    }

    /// Like [`Self::read`], for the nodes that `is_requested` selects.
    pub(crate) fn read_from(
        brokers: &mut Brokers,
        topics: Option<&[(&str, Vec<i32>)]>,
        is_requested: impl Fn(i32) -> bool,
    ) -> Result<Self, Failure> {
        let named = |(name, partitions): &(&str, Vec<i32>)| {
            DescribableLogDirTopic::default().with_topic(topic_name(name)).with_partitions(partitions.clone())
        };
        let request = DescribeLogDirsRequest::default()
            .with_topics(topics.map(|topics| topics.iter().map(named).collect()))
            .with_unknown_tagged_field(tags::STORE, Bytes::new());
        let mut view = Self::default();
        for node in brokers.nodes()?.into_iter().filter(|node| is_requested(*node)) {
            let Ok(response) =
                brokers.send::<_, DescribeLogDirsResponse>(node, ApiKey::DescribeLogDirs, &request)
            else {
                continue;
            };
            if response.error_code != 0 {
                return Err(Failure::Refused(format!(
                    "node {node}: {}",
                    error_text(response.error_code, None)
                )));
            }
            view.add(node, &response);
        }
        Ok(view)
    }

    /// Adds the response of one node.
    pub fn add(&mut self, node: i32, response: &DescribeLogDirsResponse) {
        let field = |fields: &BTreeMap<i32, Bytes>| fields.get(&tags::STORE).cloned();
        let store = response.results.iter().find_map(|directory| field(&directory.unknown_tagged_fields));
        self.nodes.insert(node, store.and_then(|json| serde_json::from_slice(&json).ok()));
        for topic in response.results.iter().flat_map(|directory| &directory.topics) {
            let name = topic.name.to_string();
            let described =
                field(&topic.unknown_tagged_fields).and_then(|json| serde_json::from_slice(&json).ok());
            self.topics.extend(described.map(|described| (name.clone(), described)));
            for row in &topic.partitions {
                let mut list = field(&row.unknown_tagged_fields).unwrap_or_default();
                if let (Ok(remote_bytes), Ok(log_start)) = (list.try_get_u64(), list.try_get_i64()) {
                    let local_bytes = u64::try_from(row.partition_size).unwrap_or(0);
                    let partition = PartitionStore { local_bytes, remote_bytes, log_start, list };
                    self.partitions.insert((name.clone(), row.partition_index), partition);
                }
            }
        }
    }

    /// Returns the store of any node that has one.
    #[must_use]
    pub fn store(&self) -> Option<&NodeStore> {
        self.nodes.values().flatten().next()
    }

    /// Returns the problems of all nodes with tiered storage.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let node_warnings = |(node, store): (&i32, &Option<NodeStore>)| match store {
            Some(store) => store.warnings.iter().map(|warning| format!("node {node}: {warning}")).collect(),
            None => {
                vec![format!("node {node} has no object store, but other nodes have one; set its store.url")]
            }
        };
        self.nodes.iter().filter(|_| self.store().is_some()).flat_map(node_warnings).collect()
    }
}
