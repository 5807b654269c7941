//! Kafka request handlers. They run on the shard that owns the connection.
//!
//! [`service`] receives a connection's frames and [`dispatch`] decodes them. [`authorization`] checks the
//! request, and the handler of its API builds the response: [`data`], [`groups`], [`transactions`], [`cluster`],
//! [`users`] or [`telemetry`]. [`context`] holds the state that handlers work with.
//!
//! Responses that need only the metadata snapshot (Metadata, FindCoordinator, DescribeConfigs and similar)
//! are built by pure functions `(snapshot, request, context) -> response`, so that they do not depend on
//! another shard or node. Before a response names partition leaders, `cluster::leader_check` may wait briefly to
//! check that those leaders are still reachable.
//!
//! The other handlers wait for a reply. Produce, Fetch, and the offset, group and transaction APIs wait for
//! the shard that owns the partition. Metadata changes wait for the active controller
//! (`metadata::controller`).

pub mod affinity;
pub(crate) mod authorization;
pub mod cluster;
pub(crate) mod context;
pub(crate) mod data;
pub mod dispatch;
pub mod gather;
pub mod groups;
mod pacer;
pub(crate) mod quotas;
pub(crate) mod relay;
pub mod service;
pub(crate) mod software;
pub(crate) mod telemetry;
pub(crate) mod transactions;
pub(crate) mod users;
pub(crate) mod wide_requests;

use std::collections::BTreeSet;

use chronik_security::acl::{CLUSTER_NAME, Operation, ResourceType};
use chronik_wal::types::NodeId;
use kafka_protocol::error::ResponseError;
use smallvec::SmallVec;

use crate::metadata::snapshot::{PartitionView, Snapshot};
use crate::security::access::Access;

/// Kafka's error code for success.
pub const NONE: i16 = 0;
/// Value of an authorized-operations field when the client did not request it.
pub const AUTHORIZED_OPERATIONS_OMITTED: i32 = i32::MIN;

/// Broker ids of a partition's replicas. Up to four ids fit without an allocation.
pub type NodeIds = SmallVec<[i32; 4]>;

/// One partition as clients of one listener see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRow {
    /// Kafka error code; 0 for none.
    pub error_code: i16,
    /// Partition index.
    pub partition: i32,
    /// Broker id of the leader; −1 for none.
    pub leader_id: i32,
    /// Leader epoch; −1 before the first election.
    pub leader_epoch: i32,
    /// Replicas, with the preferred leader first.
    pub replicas: NodeIds,
    /// In-sync replicas (ISR).
    pub in_sync: NodeIds,
    /// Replicas whose broker cannot be reached.
    pub offline: NodeIds,
}

impl PartitionRow {
    /// Builds the response row for a partition.
    ///
    /// `version` is the Metadata API version. Below version 6, a leader that lacks the listener is reported
    /// as LEADER_NOT_AVAILABLE. `unreachable_nodes` holds the nodes that were just found to be unreachable. A leader on
    /// such a node is reported as not available in every version.
    #[must_use]
    pub fn new(
        snapshot: &Snapshot,
        listener: &str,
        version: i16,
        partition: i32,
        view: &PartitionView,
        unreachable_nodes: &BTreeSet<NodeId>,
    ) -> Self {
        let reachable = |node: NodeId| snapshot.endpoint(node, listener).is_some();
        let leader = snapshot.acting_leader(view).filter(|leader| !unreachable_nodes.contains(&leader.node));
        let error_code = match leader {
            Some(leader) if reachable(leader.node) => NONE,
            Some(leader) if version >= 6 && is_up(snapshot, leader.node) => {
                ResponseError::ListenerNotFound.code()
            }
            _ => ResponseError::LeaderNotAvailable.code(),
        };
        let leader_id = leader.filter(|_| error_code == NONE).map_or(-1, |leader| leader.node.0);
        let nodes = || view.nodes();
        // Without a known leader, the view has only the stored ISR, which is that of the topic's creation.
        let is_isr_known = view.leader.or(leader).is_some();
        Self {
            error_code,
            partition,
            leader_id,
            leader_epoch: view.leader.map_or(-1, |leader| leader.epoch.0),
            replicas: nodes().map(|node| node.0).collect(),
            in_sync: view.in_sync.iter().filter(|_| is_isr_known).map(|node| node.0).collect(),
            offline: nodes().filter(|node| !is_up(snapshot, *node)).map(|node| node.0).collect(),
        }
    }
}

/// Returns the `cluster_authorized_operations` bit field, which is empty if the client may not describe the
/// cluster.
#[must_use]
pub(crate) fn cluster_authorized_operations(access: &Access, is_requested: bool) -> i32 {
    if !is_requested {
        AUTHORIZED_OPERATIONS_OMITTED
    } else if access.sees(Operation::Describe, ResourceType::Cluster, CLUSTER_NAME) {
        access.authorized_operations(ResourceType::Cluster, CLUSTER_NAME)
    } else {
        0
    }
}

fn is_up(snapshot: &Snapshot, node: NodeId) -> bool {
    snapshot.brokers.contains_key(&node) && !snapshot.is_down(node)
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::handlers::*;
