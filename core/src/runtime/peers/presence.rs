//! Checks whether another node is currently alive, using this shard's peer connection to it. Used by
//! `handlers::cluster::leader_check`.

use std::pin::Pin;
use std::rc::Rc;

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
}

impl NodeProbe for Rc<Peers> {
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
