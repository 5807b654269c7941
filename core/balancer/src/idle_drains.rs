//! Finds the drains that have stopped halfway. The balancer leaves the partitions of a draining node alone, even if another of
//! their nodes dies. Pure.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal_format::types::NodeId;

/// Number of windows without a move off the node after which its drain is reported.
const REPORTED_AFTER_WINDOWS: u64 = 2;

#[derive(Default)]
pub(crate) struct IdleDrains {
    since_ms: BTreeMap<NodeId, u64>,
    overdue: Vec<NodeId>,
}

impl IdleDrains {
    pub(crate) fn observe(&mut self, snapshot: &Snapshot, now_ms: u64) {
        let earlier = std::mem::take(self).since_ms;
        if snapshot.draining.is_empty() {
            return;
        }
        let (mut hosts, mut leaving) = (BTreeSet::new(), BTreeSet::new());
        for view in snapshot.topics.values().flat_map(|topic| &topic.partitions) {
            hosts.extend(view.nodes().filter(|node| snapshot.draining.contains(node)));
            leaving.extend(view.removing.iter().map(|replica| replica.node));
        }
        for &node in hosts.difference(&leaving) {
            let since_ms = earlier.get(&node).copied().unwrap_or(now_ms);
            self.since_ms.insert(node, since_ms);
            let is_overdue = now_ms >= since_ms + REPORTED_AFTER_WINDOWS * snapshot.balancer.config.window_ms;
            self.overdue.extend(is_overdue.then_some(node));
        }
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        self.overdue.iter().map(|node| {
            format!(
                "the drain of node {node} is unfinished, and the balancer neither moves nor rebuilds its partitions; finish it \
                 with `cluster drain {node}`, or undo it with `cluster add {node}`"
            )
        })
    }
}
