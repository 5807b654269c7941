//! The states of the cluster in which the balancer pauses. Pure.
//!
//! Invariant: a pause either ends by itself, or has a remedy that health reports.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_balancer_plan::NodeState;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal_format::types::NodeId;

use crate::nodes::Nodes;

/// Number of windows for which a node that is down may just be restarting.
const RESTART_WINDOWS: u64 = 10;
/// Number of windows after a node's start in which the next one of a rolling restart may stop.
const SETTLING_WINDOWS: u64 = 2;
/// Number of windows after which a pause becomes a health warning. One restart causes a shorter one.
const REPORTED_AFTER_WINDOWS: u64 = RESTART_WINDOWS + SETTLING_WINDOWS + 3;
/// With fewer racks, the loss of one is too large a part of the cluster.
const RACKS_MIN: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// More nodes are down than one fault explains, so the active controller may be the one that is cut off.
    ManyDown {
        down: usize,
        all: usize,
    },
    OtherBuild {
        node: NodeId,
        controller: NodeId,
    },
    MayBeRestarting(NodeId),
    /// The node and the error; none before the first request.
    NoReport(NodeId, Option<String>),
    Measuring,
    /// Only a command may balance.
    RecentStart {
        node: NodeId,
        settling_s: u64,
    },
}

impl Pause {
    /// Whether the replicas of dead nodes are rebuilt nevertheless. That needs no loads, and no word from other nodes.
    pub(crate) fn allows_rebuilds(&self) -> bool {
        !matches!(self, Self::ManyDown { .. } | Self::OtherBuild { .. })
    }

    pub(crate) fn allows_commands(&self) -> bool {
        matches!(self, Self::RecentStart { .. })
    }

    pub(crate) fn reason(&self) -> String {
        match self {
            Self::ManyDown { down, all } => format!("{down} of {all} nodes are down"),
            Self::OtherBuild { node, controller } => {
                format!("node {node} runs another build than node {controller}")
            }
            Self::MayBeRestarting(node) => format!("node {node} is down, and may be restarting"),
            Self::NoReport(node, Some(error)) => format!("node {node} does not report its load: {error}"),
            Self::NoReport(node, None) => format!("node {node} has not reported its load yet"),
            Self::Measuring => "the load is being measured".into(),
            Self::RecentStart { node, settling_s } => {
                format!("node {node} started less than {settling_s} s ago")
            }
        }
    }

    /// Returns the problem to report, once the balancer has been paused for `duration_ms` for any reasons.
    pub(crate) fn problem(
        &self,
        snapshot: &Snapshot,
        duration_ms: u64,
        has_dead_replicas: bool,
    ) -> Option<String> {
        let remedy = match self {
            Self::ManyDown { .. } => {
                "start them, or run `cluster drain` and then `cluster remove` for those that are permanently lost"
            }
            Self::OtherBuild { .. } => "finish the upgrade or the rollback",
            _ => "check why nodes keep restarting or do not respond",
        };
        let effect =
            if self.allows_rebuilds() { "only rebuilds replicas" } else { "rebuilds and moves nothing" };
        let is_reported = duration_ms >= REPORTED_AFTER_WINDOWS * snapshot.balancer.config.window_ms
            || has_dead_replicas && !self.allows_rebuilds();
        is_reported.then(|| format!("the balancer {effect}, because {}; {remedy}", self.reason()))
    }

    /// Returns the pause that allows the least. `has_loads` says whether there are enough recent measurements.
    pub(crate) fn find(snapshot: &Snapshot, nodes: &Nodes, has_loads: bool, now_ms: u64) -> Option<Self> {
        let window_ms = snapshot.balancer.config.window_ms;
        let down =
            Vec::from_iter(snapshot.fenced.iter().copied().filter(|node| has_replicas(snapshot, *node)));
        if fault_count(snapshot, &down) > (snapshot.brokers.len() / 5).max(1) {
            return Some(Self::ManyDown { down: down.len(), all: snapshot.brokers.len() });
        }
        let live = || snapshot.brokers.keys().copied().filter(|node| !snapshot.fenced.contains(node));
        let build = |node| nodes.report(node).map(|report| &report.build);
        let differs =
            |node: &NodeId| build(*node).zip(build(snapshot.node)).is_some_and(|(one, own)| one != own);
        let may_be_restarting = |node: &NodeId| {
            nodes.state(snapshot, *node, now_ms) != NodeState::Dead
                && !nodes.is_down_for(*node, RESTART_WINDOWS * window_ms, now_ms)
        };
        let no_report = |node| match nodes.reports.get(&node) {
            Some(Ok(_)) => None,
            report => Some(Self::NoReport(node, report.and_then(|report| report.as_ref().err().cloned()))),
        };
        let recent_start = || {
            let (uptime_ms, node) =
                live().filter_map(|node| Some((nodes.report(node)?.uptime_ms, node))).min()?;
            let settling_ms = SETTLING_WINDOWS * window_ms;
            (uptime_ms < settling_ms).then_some(Self::RecentStart { node, settling_s: settling_ms / 1_000 })
        };
        (live().find(differs).map(|node| Self::OtherBuild { node, controller: snapshot.node }))
            .or_else(|| down.into_iter().find(may_be_restarting).map(Self::MayBeRestarting))
            .or_else(|| live().find_map(no_report))
            .or_else(|| (!has_loads).then_some(Self::Measuring))
            .or_else(recent_start)
    }
}

/// Returns whether a dead node has replicas, also one that is no longer registered.
pub(crate) fn has_dead_replicas(snapshot: &Snapshot, nodes: &Nodes, now_ms: u64) -> bool {
    let views = snapshot.topics.values().flat_map(|topic| &topic.partitions);
    let mut hosts = BTreeSet::new();
    hosts.extend(views.flat_map(|view| view.nodes()));
    hosts.into_iter().any(|node| nodes.state(snapshot, node, now_ms) == NodeState::Dead)
}

fn has_replicas(snapshot: &Snapshot, node: NodeId) -> bool {
    snapshot.topics.values().flat_map(|topic| &topic.partitions).any(|view| view.replica_on(node).is_some())
}

/// Returns the number of faults that explain the nodes that are down. Those of one rack count as one.
fn fault_count(snapshot: &Snapshot, down: &[NodeId]) -> usize {
    let rack_of = |node: &NodeId| snapshot.brokers.get(node)?.rack.as_deref();
    if BTreeSet::from_iter(snapshot.brokers.keys().filter_map(rack_of)).len() < RACKS_MIN {
        return down.len();
    }
    let mut by_rack = BTreeMap::<&str, usize>::new();
    down.iter().filter_map(rack_of).for_each(|rack| *by_rack.entry(rack).or_default() += 1);
    down.len() - by_rack.into_values().max().map_or(0, |count| count - 1)
}
