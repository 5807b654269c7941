//! The health of the nodes, and the states of the cluster in which the balancer pauses. Pure.

use std::collections::BTreeMap;

use chronik_core_balancer_plan::NodeState;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal_format::types::NodeId;

use crate::NodeReport;

/// Number of windows for which a node that is down may just be restarting.
const RESTART_WINDOWS: u64 = 10;
/// Number of windows after a node's start in which the next one of a rolling restart may stop.
const SETTLING_WINDOWS: u64 = 2;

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

    /// Returns why nothing may move, not even for a command.
    pub(crate) fn pause(&self, snapshot: &Snapshot, now_ms: u64) -> Option<String> {
        let has_replicas = |node: &NodeId| {
            snapshot
                .topics
                .values()
                .flat_map(|topic| &topic.partitions)
                .any(|view| view.replica_on(*node).is_some())
        };
        let down: Vec<NodeId> = snapshot.fenced.iter().copied().filter(has_replicas).collect();
        if down.len() > (snapshot.brokers.len() / 5).max(1) {
            return Some(format!("{} of {} nodes are down", down.len(), snapshot.brokers.len()));
        }
        let may_be_restarting = |node: &NodeId| {
            self.state(snapshot, *node, now_ms) != NodeState::Dead
                && !self.is_down_for(*node, RESTART_WINDOWS * snapshot.balancer.config.window_ms, now_ms)
        };
        if let Some(node) = down.into_iter().find(may_be_restarting) {
            return Some(format!("node {node} is down, and may be restarting"));
        }
        let mut live = snapshot.brokers.keys().filter(|node| !snapshot.fenced.contains(node));
        live.find_map(|node| match self.reports.get(node) {
            Some(Ok(report)) => (report.build != self.report(snapshot.node)?.build)
                .then(|| format!("node {node} runs another build than node {}", snapshot.node)),
            Some(Err(reason)) => Some(format!("node {node} does not report its load: {reason}")),
            None => Some(format!("node {node} has not reported its load yet")),
        })
    }

    /// Returns why only a command may move partitions.
    pub(crate) fn recent_start(&self, snapshot: &Snapshot) -> Option<String> {
        let settling_ms = SETTLING_WINDOWS * snapshot.balancer.config.window_ms;
        let (uptime_ms, node) =
            self.reports.keys().filter_map(|node| Some((self.report(*node)?.uptime_ms, node))).min()?;
        (uptime_ms < settling_ms)
            .then(|| format!("node {node} started less than {} s ago", settling_ms / 1_000))
    }
}
