//! Names the nodes that run on a data directory which another one has replaced, while the metadata quorum has no leader.
//! They cannot vote (core/docs/safety.md, rule 8), which looks like a lost majority although no disk is lost.
//!
//! Shard 0 only. A registered node refuses the connections of such a node until it finds that it has no controller. Then,
//! and after a restart of all nodes, the evidence is in the vote requests: each directory has its own peer id, and a later
//! directory has a higher one.
//!
//! Invariant: the evidence is only reported. No decision depends on it.

use std::collections::BTreeSet;

use chronik_core_health::{Conditions, Kind};
use chronik_raft::eraftpb::Message;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

use super::ControllerHost;
use crate::Shard;
use crate::context::ShardContext;

/// What the connections with other nodes have shown about directories.
#[derive(Debug, Default)]
pub(super) struct ReplacedDirectories {
    /// The nodes that run on a replaced directory.
    peers: BTreeSet<NodeId>,
    /// The nodes that know a later directory of this node.
    reporters: BTreeSet<NodeId>,
}

impl Shard {
    /// Returns whether the metadata quorum has a leader whose peer id is in this node's metadata. A leader on a directory
    /// that this node does not know yet has a later id. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn has_known_controller(&self) -> bool {
        let Some(controller) = &self.controller else { return false };
        match self.context.driver.leadership(RaftGroupId::METADATA) {
            Some(Leadership::Leader { .. } | Leadership::Elected { .. }) => true,
            Some(Leadership::Follower { leader, .. }) => {
                let members = controller.state.metadata_replicas();
                let mut nodes = controller.state.brokers().keys();
                nodes.any(|node| members.of_node(*node).is_some_and(|member| member.peer == leader))
            }
            Some(Leadership::Unknown { .. }) | None => false,
        }
    }

    /// Records that the connection to `peer` has come up, closed or failed, which outdates the evidence from that node.
    /// `refused_node` is the side whose data directory was refused, if any. Internal.
    #[doc(hidden)]
    pub fn record_handshake(&mut self, peer: NodeId, refused_node: Option<NodeId>) {
        let Some(controller) = &mut self.controller else { return };
        let ReplacedDirectories { peers, reporters } = &mut controller.replaced_directories;
        for (nodes, affected_node) in [(peers, peer), (reporters, self.context.node)] {
            if refused_node == Some(affected_node) {
                nodes.insert(peer);
            } else {
                nodes.remove(&peer);
            }
        }
    }
}

impl ControllerHost {
    /// Compares the peer ids in a message of the metadata quorum with the registered ones.
    pub(crate) fn check_peer_ids(&mut self, local_node: NodeId, from: NodeId, message: &Message) {
        let members = self.state.metadata_replicas();
        if members.of_node(from).is_some_and(|member| PeerId(message.from) < member.peer) {
            self.replaced_directories.peers.insert(from);
        }
        // A joining node's metadata may still have its previous directory.
        let own = members.of_node(local_node).filter(|own| own.directory == self.local_broker.directory);
        if own.is_some_and(|own| own.peer < PeerId(message.to)) {
            self.replaced_directories.reporters.insert(from);
        }
    }

    /// Reports the nodes on replaced directories, unless there is a leader or this node has been excluded.
    pub(crate) fn add_replaced_directories(&self, context: &ShardContext, conditions: &mut Conditions) {
        let leadership = context.driver.leadership(RaftGroupId::METADATA);
        if !matches!(leadership, Some(Leadership::Unknown { .. })) || self.removal_reported_by.is_some() {
            return;
        }
        let ReplacedDirectories { peers, reporters } = &self.replaced_directories;
        // No handshake outdates the evidence from a node that has left.
        let is_reported = reporters.iter().any(|reporter| self.state.brokers().contains_key(reporter));
        for node in self.state.brokers().keys() {
            if peers.contains(node) || (*node == context.node && is_reported) {
                let cause = format!(
                    "the metadata quorum has no leader, and node {node} cannot vote, because its data directory is not the \
                     registered one"
                );
                conditions.add(Kind::DirectoryReplaced, node.0, &cause);
            }
        }
    }
}
