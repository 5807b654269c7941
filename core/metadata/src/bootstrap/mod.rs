//! Decides how a node without metadata (a "fresh" node) becomes part of a cluster. It either forms a new
//! cluster with the other nodes in its peer list or joins an existing one (core/docs/safety.md, rules 8 and
//! 18). The nodes that form a cluster are its *founders*.
//!
//! ```text
//! poll every node in the peer list for its status ─▶ decide:
//!   a member lists this node and directory as a founder  ─▶ Form  (as a voter, with the listed peer id)
//!   a member lists this node as joining                  ─▶ Join  (no vote until the metadata log grants it)
//!   a member does not know this node                     ─▶ Register, through that member
//!   all peers replied recently, all are fresh, and all
//!   agree on the peer list and on every directory id     ─▶ Form
//!   anything else                                        ─▶ Wait or Obstructed, with the reason
//! ```
//! Pure; runs on shard 0 until Raft group 0 (the metadata quorum) exists there. None of this state survives a
//! restart, and none needs to. Until group 0 is on disk, the node has made no commitment to other nodes.
//! Afterwards, the node is a member of the cluster.
//!
//! Two different clusters cannot form, for the following reason. A node forms a cluster only after every node
//! in the list has reported that it is fresh and knows the same directories. Suppose that a disk is replaced
//! after some nodes have formed a cluster. To form another cluster with the new directory, those nodes would
//! have to report that they are fresh and know the new directory. They cannot, because they are already
//! members.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_config::endpoint::Endpoint;
use chronik_wal_format::types::{NodeId, PeerId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command::{MetadataReplica, uuid_text};
use super::state::MetadataReplicas;

mod lineages;

/// Interval at which the other nodes are polled.
pub const POLL_INTERVAL_MS: u64 = 200;

/// Age after which a status reply is ignored, because the node's disk may have been replaced since.
const STATUS_AGE_MAX_MS: u64 = 3_000;

/// Maximum number of members learned from other nodes' replies. The active controller comes first.
const DISCOVERED_NODES_MAX: usize = 64;

/// The bootstrap status that a node reports to other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBootstrapStatus {
    /// The node.
    pub node: NodeId,
    /// The id of the node's data directory.
    #[serde(with = "uuid_text")]
    pub directory: Uuid,
    /// Whether the node has metadata.
    pub standing: BootstrapStatus,
}

/// A node and its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InitialVoter {
    /// The node.
    pub node: NodeId,
    /// The id of the node's data directory.
    #[serde(with = "uuid_text")]
    pub directory: Uuid,
}

/// Whether a node has metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum BootstrapStatus {
    /// The node has no metadata and has never voted.
    Fresh {
        /// The sorted list of nodes to form a cluster with, including this node.
        peers: Vec<NodeId>,
        /// The peers known to be fresh, including this node, in the same order.
        known: Vec<InitialVoter>,
    },
    /// The node has a replica of the metadata Raft group.
    Member {
        /// The cluster's id, once it is committed.
        cluster_id: Option<String>,
        /// The members of the metadata quorum known to the node.
        replicas: MetadataReplicas,
        /// The active controller, if known.
        leader: Option<NodeId>,
        /// The brokers' addresses. They are included because the requesting node's configuration file may
        /// list only one broker.
        #[serde(default)]
        addresses: Vec<(NodeId, Endpoint)>,
    },
}

/// The next step of a node without metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Keep polling. The reason is shown to the operator.
    Wait(String),
    /// Keep polling, although only the operator can fix the problem.
    Obstructed(String),
    /// Create Raft group 0 with this node as one of the founding voters.
    Form {
        /// This node's peer id.
        peer: PeerId,
        /// The first members of group 0.
        founders: Vec<MetadataReplica>,
    },
    /// Create Raft group 0 with this node as a member that has no vote yet.
    Join {
        /// This node's peer id.
        peer: PeerId,
        /// The members of group 0.
        replicas: MetadataReplicas,
    },
    /// Register with the cluster through another node.
    Register {
        /// The active controller, or else any member.
        through: NodeId,
    },
}

/// A node that has no metadata yet.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    node: NodeId,
    directory: Uuid,
    peers: Vec<NodeId>,
    /// Cluster members learned from other nodes' replies.
    discovered_nodes: BTreeSet<NodeId>,
    /// The latest status of each other node, and when it was received.
    statuses: BTreeMap<NodeId, (u64, NodeBootstrapStatus)>,
    /// The peers that have been found unreachable at least once.
    failed_peers: BTreeSet<NodeId>,
    /// Whether two running clusters with the same id have responded. The original one may since be only restarting.
    has_seen_two_clusters: bool,
}

impl Bootstrap {
    /// Creates the state of a fresh node. `peers` may or may not include the node itself.
    #[must_use]
    pub fn new(node: NodeId, directory: Uuid, mut peers: Vec<NodeId>) -> Self {
        peers.push(node);
        peers.sort_unstable();
        peers.dedup();
        let (discovered_nodes, statuses, failed_peers) = Default::default();
        Self {
            node,
            directory,
            peers,
            discovered_nodes,
            statuses,
            failed_peers,
            has_seen_two_clusters: false,
        }
    }

    /// Returns this node's status.
    #[must_use]
    pub fn own_status(&self, now_ms: u64) -> NodeBootstrapStatus {
        let mut known = vec![InitialVoter { node: self.node, directory: self.directory }];
        for node_status in
            self.recent_statuses(now_ms).filter(|node_status| self.peers.contains(&node_status.node))
        {
            if let BootstrapStatus::Fresh { .. } = node_status.standing {
                known.push(InitialVoter { node: node_status.node, directory: node_status.directory });
            }
        }
        known.sort_unstable();
        let status = BootstrapStatus::Fresh { peers: self.peers.clone(), known };
        NodeBootstrapStatus { node: self.node, directory: self.directory, standing: status }
    }

    /// Returns the nodes to poll.
    #[must_use]
    pub fn others(&self) -> BTreeSet<NodeId> {
        let all = self.peers.iter().chain(&self.discovered_nodes).copied();
        all.filter(|peer| *peer != self.node).collect()
    }

    /// Also polls a node that has connected although the peer list lacks it. It may be a member of the cluster to which this
    /// node belonged before it lost its disk. Internal.
    #[doc(hidden)]
    pub fn discover(&mut self, node: NodeId) {
        if self.discovered_nodes.len() < DISCOVERED_NODES_MAX {
            self.discovered_nodes.insert(node);
        }
    }

    /// Returns whether a node has reported its status. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_status_of(&self, node: NodeId) -> bool {
        self.statuses.contains_key(&node)
    }

    /// Returns whether every node to poll has responded or has been found unreachable. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_tried_all_peers(&self) -> bool {
        self.others().iter().all(|peer| self.has_status_of(*peer) || self.failed_peers.contains(peer))
    }

    /// Records the status reported by another node.
    pub fn on_status(&mut self, from: NodeId, node_status: NodeBootstrapStatus, now_ms: u64) {
        // Ignore a status whose node id is not the sender's.
        if node_status.node == from && from != self.node {
            if let BootstrapStatus::Member { addresses, replicas, leader, .. } = &node_status.standing {
                // Add the leader first, so that the size limit cannot exclude it. This node can register only
                // through the leader, which its configuration file may not list.
                let members = replicas.replicas.iter().map(|member| member.node);
                let brokers = addresses.iter().map(|(node, _)| *node);
                for node in leader.iter().copied().chain(members).chain(brokers) {
                    if self.discovered_nodes.len() < DISCOVERED_NODES_MAX {
                        self.discovered_nodes.insert(node);
                    }
                }
            }
            self.statuses.insert(from, (now_ms, node_status));
            let statuses = Vec::from_iter(self.recent_statuses(now_ms));
            self.has_seen_two_clusters |= lineages::are_two_in_use(&statuses);
        }
    }

    fn recent_statuses(&self, now_ms: u64) -> impl Iterator<Item = &NodeBootstrapStatus> {
        let is_stale = move |at_ms: u64| at_ms + STATUS_AGE_MAX_MS < now_ms;
        self.statuses.values().filter(move |(at_ms, _)| !is_stale(*at_ms)).map(|(_, node_status)| node_status)
    }

    /// Discards the status of an unreachable node, which may come back with a different directory.
    pub fn on_unreachable(&mut self, node: NodeId) {
        self.statuses.remove(&node);
        self.failed_peers.extend(self.others().get(&node));
    }

    /// Returns the next step.
    #[must_use]
    pub fn decide(&self, now_ms: u64) -> Decision {
        let statuses: Vec<&NodeBootstrapStatus> = self.recent_statuses(now_ms).collect();
        if let Some(other) = statuses.iter().find(|node_status| node_status.directory == self.directory) {
            return Decision::Obstructed(format!(
                "node {} has a copy of this node's data directory (meta.properties has the same \
                 directory.id): empty one of the two",
                other.node
            ));
        }
        self.decide_from_members(&statuses).unwrap_or_else(|| self.decide_formation(&statuses))
    }

    /// Returns the decision based on replies from cluster members, or `None` if no member has replied.
    fn decide_from_members(&self, statuses: &[&NodeBootstrapStatus]) -> Option<Decision> {
        let mut members: Vec<(&Option<String>, &MetadataReplicas, Option<NodeId>, NodeId)> = statuses
            .iter()
            .filter_map(|node_status| match &node_status.standing {
                BootstrapStatus::Member { cluster_id, replicas, leader, .. } => {
                    Some((cluster_id, replicas, *leader, node_status.node))
                }
                BootstrapStatus::Fresh { .. } => None,
            })
            .collect();
        let (first_cluster_id, ..) = members.iter().find(|(id, ..)| id.is_some()).or(members.first())?;
        if let Some((other, _, _, node)) =
            members.iter().find(|(id, ..)| id.is_some() && id != first_cluster_id)
        {
            return Some(Decision::Obstructed(format!(
                "the configured peers belong to different clusters: {} and {} (node {node}); list the nodes \
                 of one cluster only",
                first_cluster_id.as_deref().unwrap_or("?"),
                other.as_deref().unwrap_or("?"),
            )));
        }
        match lineages::abandoned_nodes(statuses) {
            Ok(abandoned) => members.retain(|(.., node)| !abandoned.contains(node)),
            Err([node, other]) => {
                return Some(Decision::Obstructed(format!(
                    "nodes {node} and {other} belong to two running clusters with the same id, as after `cluster recover \
                     --unsafe`: stop the rescued copy, or the nodes that were abandoned or removed, and restart this node"
                )));
            }
        }
        let own_replica = |replicas: &MetadataReplicas| {
            replicas.of_node(self.node).copied().filter(|own| own.directory == self.directory)
        };
        for (_, replicas, ..) in &members {
            let Some(own) = own_replica(replicas) else { continue };
            let initial_voters = replicas.base();
            return Some(match initial_voters.contains(&own) {
                true => Decision::Form { peer: own.peer, founders: initial_voters },
                false => Decision::Join { peer: own.peer, replicas: (*replicas).clone() },
            });
        }
        if self.has_seen_two_clusters && members.iter().all(|(_, replicas, ..)| replicas.replicas.len() == 1)
        {
            return Some(Decision::Obstructed(
                "this node has seen two running clusters with the same id, and now reaches only a single node, which may be a \
                 rescued copy: start the nodes of the original cluster, or restart this node to join the single one"
                    .to_owned(),
            ));
        }
        let reachable = |node: &NodeId| statuses.iter().any(|node_status| node_status.node == *node);
        let leader = members.iter().find_map(|(_, _, leader, _)| leader.filter(reachable));
        let (_, _, _, any_member) = members.first()?;
        Some(Decision::Register { through: leader.unwrap_or(*any_member) })
    }

    /// Forms a cluster if all nodes in the peer list have replied, are fresh and agree.
    fn decide_formation(&self, statuses: &[&NodeBootstrapStatus]) -> Decision {
        let mut initial_voters = vec![InitialVoter { node: self.node, directory: self.directory }];
        let others = || self.peers.iter().copied().filter(|peer| *peer != self.node);
        let mut views = Vec::new();
        for peer in others() {
            let Some(node_status) = statuses.iter().find(|node_status| node_status.node == peer) else {
                let has_no_status =
                    |peer: &NodeId| !statuses.iter().any(|node_status| node_status.node == *peer);
                let missing: Vec<String> =
                    others().filter(has_no_status).map(|peer| peer.to_string()).collect();
                let nodes = if missing.len() == 1 { "node" } else { "nodes" };
                let missing = missing.join(", ");
                return Decision::Wait(format!(
                    "the cluster is not formed yet, waiting for {nodes} {missing}"
                ));
            };
            let BootstrapStatus::Fresh { peers, known } = &node_status.standing else {
                unreachable!("members are handled first")
            };
            if *peers != self.peers {
                return Decision::Obstructed(format!(
                    "the peer lists differ: node {peer} has {}, this node {} has {}; give all nodes the same [[peers]]",
                    format_nodes(peers),
                    self.node,
                    format_nodes(&self.peers)
                ));
            }
            initial_voters.push(InitialVoter { node: peer, directory: node_status.directory });
            views.push(known);
        }
        initial_voters.sort_unstable();
        if views.iter().any(|known| **known != initial_voters) {
            return Decision::Wait(
                "the cluster is not formed yet: its nodes are finding each other".to_owned(),
            );
        }
        let member = |(peer, InitialVoter { node, directory })| MetadataReplica {
            node,
            peer: PeerId(peer),
            directory,
        };
        let initial_voters: Vec<MetadataReplica> = (1..).zip(initial_voters).map(member).collect();
        let own = initial_voters.iter().find(|voter| voter.node == self.node);
        Decision::Form { peer: own.expect("this node is in its list").peer, founders: initial_voters }
    }
}

fn format_nodes(peers: &[NodeId]) -> String {
    let peers: Vec<String> = peers.iter().map(ToString::to_string).collect();
    format!("[{}]", peers.join(", "))
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::bootstrap::*;
