//! Checks whether another node is currently alive, using this shard's peer connection to it. Used by
//! `handlers::cluster::leader_check`. Also reports the health condition that only peer connections reveal.

use std::pin::Pin;
use std::rc::Rc;

use chronik_core_health::{Conditions, Kind};
use chronik_net::rt::clock;
use chronik_wal::types::NodeId;

use super::Peers;

/// A node counts as dead for this long after its connection went down, because its partitions are about to
/// elect new leaders. After that, the connection state proves nothing, because other nodes may reach a node
/// that this node cannot.
const RECENT_DISCONNECT_MS: u64 = 1_000;

/// Checks whether other nodes are alive.
pub trait NodeProbe {
    /// Returns whether a node is currently alive. Also returns true for this node, and for a node that cannot
    /// be probed because it has had no connection for a while.
    fn is_alive(&self, node: NodeId) -> Pin<Box<dyn Future<Output = bool>>>;

    /// Adds the health conditions of the peer connections.
    #[doc(hidden)]
    fn add_conditions(&self, _conditions: &mut Conditions) {}
}

impl NodeProbe for Rc<Peers> {
    fn add_conditions(&self, conditions: &mut Conditions) {
        if let Some(network) = &self.network
            && network.registry.is_dialled_by_other_cluster(clock::monotonic_ms())
        {
            let node = network.node.0;
            let cause = format!("nodes of another cluster take node {node} for one of their own");
            conditions.add(Kind::OtherCluster, node, &cause);
        }
    }

    fn is_alive(&self, node: NodeId) -> Pin<Box<dyn Future<Output = bool>>> {
        let response = self.outgoing.borrow().get(&node).and_then(|outgoing| outgoing.link.probe());
        let disconnected_at_ms = self.disconnected_at_ms.borrow().get(&node).copied();
        Box::pin(async move {
            match response {
                Some(response) => response.await.is_some(),
                None => disconnected_at_ms
                    .is_none_or(|at_ms| clock::monotonic_ms().saturating_sub(at_ms) > RECENT_DISCONNECT_MS),
            }
        })
    }
}
