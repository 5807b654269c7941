//! Request handlers, a file an API family.
//!
//! The ones here answer from the metadata snapshot alone, on whichever shard the connection is: pure
//! functions `(snapshot, request, context) -> response`. None of them waits, and none asks another shard or
//! node for its answer (field report 000); `settle` only looks, for a moment, whether the leaders that are
//! about to be named are still there. Changes of the metadata are planned by `metadata::controller`.

mod acls;
pub mod affinity;
mod changes;
mod client_quotas;
pub mod cluster;
pub mod config_resources;
pub mod configs;
mod creation;
pub mod dispatch;
pub mod elections;
pub mod fetch;
pub mod fetch_session;
pub mod find_coordinator;
pub mod gather;
pub mod groups;
pub mod log_dirs;
mod login;
pub mod metadata;
pub mod metadata_changes;
pub mod meter;
pub mod modern;
pub mod offsets;
pub mod produce;
pub mod producer_id;
pub mod producers;
mod rights;
pub mod service;
pub mod settle;
pub mod software;
mod tokens;
pub mod topic_partitions;
pub mod topic_rights;
pub mod transaction_admin;
pub mod transactions;
mod users;

use std::collections::BTreeSet;

use chronik_security::acl::{CLUSTER_NAME, Operation, ResourceType};
use chronik_wal::types::NodeId;
use kafka_protocol::error::ResponseError;
use smallvec::SmallVec;

use crate::metadata::snapshot::{PartitionView, Snapshot};
use crate::security::access::Access;

/// No error.
pub const NONE: i16 = 0;
/// What stands for "not asked for" among authorized operations.
pub const OPERATIONS_NOT_ASKED: i32 = i32::MIN;

/// Broker ids of one partition; four replicas fit without an allocation.
pub type NodeIds = SmallVec<[i32; 4]>;

/// One partition as clients of one listener see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRow {
    /// Kafka's error; 0 for none.
    pub error_code: i16,
    /// Its number.
    pub partition: i32,
    /// Its leader; −1 for none.
    pub leader_id: i32,
    /// The leader's epoch; −1 before the first election.
    pub leader_epoch: i32,
    /// Its replicas, the preferred leader first.
    pub replicas: NodeIds,
    /// The replicas in sync.
    pub in_sync: NodeIds,
    /// Replicas whose broker cannot be reached.
    pub offline: NodeIds,
}

impl PartitionRow {
    /// The row of a partition. `version` is that of Metadata: below 6 a missing listener is told as a missing
    /// leader. A known leader that is in `lost` is told as a missing leader too.
    #[must_use]
    pub fn new(
        snapshot: &Snapshot,
        listener: &str,
        version: i16,
        partition: i32,
        view: &PartitionView,
        lost: &BTreeSet<NodeId>,
    ) -> Self {
        let reachable = |node: NodeId| snapshot.endpoint(node, listener).is_some();
        let leader = view.leader.filter(|leader| !lost.contains(&leader.node));
        let error_code = match leader {
            Some(leader) if reachable(leader.node) => NONE,
            Some(leader) if version >= 6 && is_up(snapshot, leader.node) => {
                ResponseError::ListenerNotFound.code()
            }
            _ => ResponseError::LeaderNotAvailable.code(),
        };
        let leader_id = leader.filter(|_| error_code == NONE).map_or(-1, |leader| leader.node.0);
        let nodes = || view.nodes();
        Self {
            error_code,
            partition,
            leader_id,
            leader_epoch: view.leader.map_or(-1, |leader| leader.epoch.0),
            replicas: nodes().map(|node| node.0).collect(),
            in_sync: view.in_sync.iter().map(|node| node.0).collect(),
            offline: nodes().filter(|node| !is_up(snapshot, *node)).map(|node| node.0).collect(),
        }
    }
}

/// `cluster_authorized_operations`: as bits, and none for a client that may not describe the cluster.
#[must_use]
pub fn cluster_operations(access: &Access, is_asked: bool) -> i32 {
    if !is_asked {
        OPERATIONS_NOT_ASKED
    } else if access.sees(Operation::Describe, ResourceType::Cluster, CLUSTER_NAME) {
        access.operations(ResourceType::Cluster, CLUSTER_NAME)
    } else {
        0
    }
}

fn is_up(snapshot: &Snapshot, node: NodeId) -> bool {
    snapshot.brokers.contains_key(&node) && !snapshot.fenced.contains(&node)
}

#[cfg(test)]
mod tests;
