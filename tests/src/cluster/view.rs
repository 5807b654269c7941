//! One node's view of its cluster, read from Metadata with the test client and from `/health` over HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use chronik_net::codec::{ErrorCode, MetadataResponse};

use crate::http;
use crate::wire::Connection;

/// Request timeout. A node serves these requests from memory, so it responds immediately unless it is paused.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A partition as Metadata describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionView {
    /// The partition's error code. It is `ErrorCode::None` if the partition has a leader.
    pub error: ErrorCode,
    /// Node id of the leader, −1 for none.
    pub leader: i32,
    /// The leader's epoch.
    pub epoch: i32,
    /// All replicas.
    pub replicas: Vec<i32>,
    /// The ISR.
    pub isr: Vec<i32>,
}

impl PartitionView {
    /// Whether there is a leader and every replica is in sync.
    #[must_use]
    pub fn all_in_sync(&self) -> bool {
        let sorted = |ids: &[i32]| {
            let mut ids = ids.to_vec();
            ids.sort_unstable();
            ids
        };
        self.error == ErrorCode::None && self.leader >= 0 && sorted(&self.replicas) == sorted(&self.isr)
    }
}

/// The cluster metadata that one node reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// Addresses of the brokers by id.
    pub brokers: BTreeMap<i32, String>,
    /// The controller's id, −1 for none.
    pub controller: i32,
    /// Cluster id.
    pub cluster_id: Option<String>,
    /// Partitions by topic.
    pub topics: BTreeMap<String, BTreeMap<i32, PartitionView>>,
}

impl View {
    /// Requests Metadata from the node at `address` only.
    ///
    /// # Errors
    /// If the node is unreachable or does not respond.
    pub fn fetch(address: &str) -> Result<Self> {
        let mut connection = Connection::try_open_with_timeout(address, RESPONSE_TIMEOUT)?;
        Ok(Self::from_metadata(&connection.metadata_all()?))
    }

    fn from_metadata(response: &MetadataResponse) -> Self {
        let broker = |broker: &chronik_net::codec::BrokerListing| {
            (broker.node_id, format!("{}:{}", broker.host.as_str(), broker.port))
        };
        let mut topics = BTreeMap::new();
        for topic in &response.topics {
            let name = topic.name.as_ref().map(ToString::to_string).unwrap_or_default();
            let partitions = topic.partitions.iter().map(|listing| {
                let view = PartitionView {
                    error: listing.error,
                    leader: listing.leader_id,
                    epoch: listing.leader_epoch,
                    replicas: listing.replicas.clone(),
                    isr: listing.in_sync_replicas.clone(),
                };
                (listing.partition, view)
            });
            topics.insert(name, partitions.collect());
        }
        Self {
            brokers: response.brokers.iter().map(broker).collect(),
            controller: response.controller_id,
            cluster_id: response.cluster_id.as_ref().map(ToString::to_string),
            topics,
        }
    }

    /// Returns the leader of each partition of `topic`, or `None` if the topic is unknown or a partition has
    /// no leader.
    #[must_use]
    pub fn leaders(&self, topic: &str) -> Option<BTreeMap<i32, i32>> {
        let partitions = self.topics.get(topic).filter(|partitions| !partitions.is_empty())?;
        let has_all_leaders =
            partitions.values().all(|view| view.error == ErrorCode::None && view.leader >= 0);
        has_all_leaders
            .then(|| partitions.iter().map(|(partition, view)| (*partition, view.leader)).collect())
    }
}

/// A `/health` response.
#[derive(Debug, Clone)]
pub struct Health {
    /// Whether the status was 200.
    pub is_healthy: bool,
    /// The response body.
    pub body: serde_json::Value,
}

impl Health {
    /// Requests `/health` from the admin endpoint at `address`.
    ///
    /// # Errors
    /// If the endpoint is unreachable or its response is not JSON.
    pub fn fetch(address: &str) -> Result<Self> {
        let (status, body) = http::get(address, "/health")?;
        let body = serde_json::from_str(&body).context("the /health response is not JSON")?;
        Ok(Self { is_healthy: status == 200, body })
    }

    /// Returns the reasons why the node is unhealthy.
    #[must_use]
    pub fn reasons(&self) -> Vec<String> {
        let reasons = self.body["reasons"].as_array().cloned().unwrap_or_default();
        reasons.iter().filter_map(|reason| reason.as_str().map(str::to_owned)).collect()
    }
}
