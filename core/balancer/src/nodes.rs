//! The health of the nodes. Pure.

use std::collections::BTreeMap;

use chronik_core_balancer_plan::NodeState;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal_format::types::NodeId;

use crate::NodeReport;

#[derive(Default)]
pub(crate) struct Nodes {
    /// The last round of reports.
    pub(crate) reports: BTreeMap<NodeId, Result<NodeReport, String>>,
    down_since_ms: BTreeMap<NodeId, u64>,
}

impl Nodes {
    pub(crate) fn observe(&mut self, snapshot: &Snapshot, now_ms: u64) {
        let since = |node: &NodeId| (*node, self.down_since_ms.get(node).copied().unwrap_or(now_ms));
        self.down_since_ms = snapshot.fenced.iter().map(since).collect();
    }

    pub(crate) fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.reports.get(&node)?.as_ref().ok()
    }

    pub(crate) fn is_down_for(&self, node: NodeId, duration_ms: u64, now_ms: u64) -> bool {
        self.down_since_ms.get(&node).is_some_and(|since_ms| now_ms - since_ms >= duration_ms)
    }

    pub(crate) fn state(&self, snapshot: &Snapshot, node: NodeId, now_ms: u64) -> NodeState {
        let is_dead = snapshot
            .balancer
            .config
            .dead_node_ms
            .is_some_and(|duration_ms| self.is_down_for(node, duration_ms, now_ms));
        match self.report(node) {
            _ if is_dead || !snapshot.brokers.contains_key(&node) => NodeState::Dead,
            _ if snapshot.fenced.contains(&node) || snapshot.draining.contains(&node) => NodeState::Avoided,
            Some(report) if report.shards.iter().all(|shard| shard.is_healthy) => NodeState::Healthy,
            _ => NodeState::Avoided,
        }
    }
}
