//! The nodes whose messages wait behind records, as the peer connections report them (core/docs/health.md). Runs on the shard.
//!
//! Invariant: a node whose connection is down is never congested, so no failure is noticed later because of this.

use chronik_wal::planted::InternalBug;
use chronik_wal::types::NodeId;

use crate::Shard;
use crate::context::ShardContext;

/// Factor by which a request to another node may take longer during congestion. Its retry would be just as late.
const TIMEOUT_FACTOR: u32 = 5;

impl Shard {
    /// Records that messages to or from a node may be late until `until_ms`. Internal.
    #[doc(hidden)]
    pub fn on_node_congested(&mut self, node: NodeId, until_ms: u64) {
        if InternalBug::CongestionIgnored.is_planted() {
            return;
        }
        let context = &mut self.context;
        context.congested_until_ms.retain(|_, until_ms| *until_ms > context.now.mono_ms);
        context.congested_until_ms.insert(node, until_ms);
        for (group, peer) in context.replicas_on(node) {
            context.driver.on_peer_congested(group, peer, until_ms);
        }
    }
}

impl ShardContext {
    pub(crate) fn is_congested(&self, node: NodeId) -> bool {
        self.congested_until_ms.get(&node).is_some_and(|until_ms| *until_ms > self.now.mono_ms)
            && self.nodes_up.contains(&node)
    }

    pub(crate) fn is_any_node_congested(&self) -> bool {
        self.congested_until_ms.keys().any(|node| self.is_congested(*node))
    }

    /// Returns the factor for the timeout of a request that may involve any node.
    pub(crate) fn timeout_factor(&self) -> u32 {
        if self.is_any_node_congested() { TIMEOUT_FACTOR } else { 1 }
    }
}
