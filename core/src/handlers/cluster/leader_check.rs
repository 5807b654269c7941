//! Checks that leaders on other nodes are still reachable before a response reports them.
//!
//! When a leader is killed, its clients request metadata from another node within a millisecond, often before
//! that node's peer connections have detected the failure. If librdkafka is given the old leader, it waits a
//! whole second before asking again, although a new leader is elected within five milliseconds.
//!
//! Each leader is therefore probed first, which takes one round trip on the peer connection. If a node turns
//! out to be down, the response waits briefly for the new leader. If a node is merely slow, the response is
//! built from the snapshot as usual, at most [`WAIT_MS`] later.
//!
//! [`LeaderCheck`] makes the decisions, and [`wait_for_live_leaders`] executes them on the connection's shard.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_net::rt::clock;
use chronik_net::rt::executor::sleep;
use chronik_wal::types::NodeId;
use futures_lite::future::or;

use crate::handlers::context::HandlerContext;
use crate::metadata::snapshot::{Leader, Snapshot};

/// Maximum time that a response is delayed.
const WAIT_MS: u64 = 50;

/// Interval between checks for a new leader.
const CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// Maximum number of leaders to check. A response with more partitions than this is slow for other reasons
/// anyway.
pub const LEADERS_MAX: usize = 256;

/// The next action of a leader check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Probe this node.
    Ask(NodeId),
    /// Check again shortly.
    Wait,
    /// Send the response.
    Answer,
}

/// The state of one leader check: which nodes were found reachable or unreachable.
#[derive(Debug)]
pub struct LeaderCheck {
    deadline_ms: u64,
    reachable_nodes: BTreeSet<NodeId>,
    unreachable_nodes: BTreeSet<NodeId>,
}

impl LeaderCheck {
    /// Starts a check on node `own_node`.
    #[must_use]
    pub fn new(own_node: NodeId, now_ms: u64) -> Self {
        Self {
            deadline_ms: now_ms + WAIT_MS,
            reachable_nodes: BTreeSet::from([own_node]),
            unreachable_nodes: BTreeSet::new(),
        }
    }

    /// Returns the next action, given the currently known leaders.
    #[must_use]
    pub fn step(&self, leaders: &[Leader], now_ms: u64) -> Step {
        if now_ms >= self.deadline_ms {
            return Step::Answer;
        }
        let is_unprobed =
            |node: &NodeId| !self.reachable_nodes.contains(node) && !self.unreachable_nodes.contains(node);
        if let Some(node) = leaders.iter().map(|leader| leader.node).find(is_unprobed) {
            return Step::Ask(node);
        }
        // The new leader will appear in one of the next snapshots.
        let has_unreachable_leader =
            leaders.iter().any(|leader| self.unreachable_nodes.contains(&leader.node));
        if has_unreachable_leader { Step::Wait } else { Step::Answer }
    }

    /// Records the result of [`Step::Ask`].
    pub fn on_response(&mut self, node: NodeId, is_alive: bool) {
        if is_alive {
            self.reachable_nodes.insert(node)
        } else {
            self.unreachable_nodes.insert(node)
        };
    }

    /// Returns the nodes that were found to be down.
    #[must_use]
    pub fn into_unreachable_nodes(self) -> BTreeSet<NodeId> {
        self.unreachable_nodes
    }
}

/// Waits, for at most `WAIT_MS`, until the leaders that a response will name are known to be reachable. The
/// `leaders` callback extracts them from the latest snapshot. Returns the nodes that were found to be down.
pub async fn wait_for_live_leaders(
    context: &HandlerContext,
    leaders: impl Fn(&Snapshot) -> Vec<Leader>,
) -> BTreeSet<NodeId> {
    let mut check = LeaderCheck::new(context.router.snapshot().node, clock::monotonic_ms());
    loop {
        let current_leaders = leaders(&context.router.snapshot());
        let now_ms = clock::monotonic_ms();
        match check.step(&current_leaders, now_ms) {
            Step::Answer => return check.into_unreachable_nodes(),
            Step::Wait => sleep(CHECK_INTERVAL).await,
            Step::Ask(node) => {
                let remaining = Duration::from_millis(check.deadline_ms.saturating_sub(now_ms));
                let timeout = async {
                    sleep(remaining).await;
                    true
                };
                let is_alive = or(context.node_probe.is_alive(node), timeout).await;
                check.on_response(node, is_alive);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_wal::types::LeaderEpoch;

    use super::*;

    fn leader(node: i32, epoch: i32) -> Leader {
        Leader { node: NodeId(node), epoch: LeaderEpoch(epoch) }
    }

    #[test]
    fn probes_each_remote_leader_once_and_never_this_node() {
        let mut check = LeaderCheck::new(NodeId(1), 0);
        let leaders = [leader(1, 1), leader(2, 1), leader(3, 1), leader(2, 7)];
        assert_eq!(check.step(&leaders, 1), Step::Ask(NodeId(2)));
        check.on_response(NodeId(2), true);
        assert_eq!(check.step(&leaders, 1), Step::Ask(NodeId(3)));
        check.on_response(NodeId(3), true);
        assert_eq!(check.step(&leaders, 1), Step::Answer);
        assert!(check.into_unreachable_nodes().is_empty());
        assert_eq!(LeaderCheck::new(NodeId(1), 0).step(&[leader(1, 1)], 0), Step::Answer);
        assert_eq!(LeaderCheck::new(NodeId(1), 0).step(&[], 0), Step::Answer);
    }

    #[test]
    fn waits_for_and_probes_the_successor_of_an_unreachable_leader() {
        let mut check = LeaderCheck::new(NodeId(1), 0);
        assert_eq!(check.step(&[leader(2, 1)], 0), Step::Ask(NodeId(2)));
        check.on_response(NodeId(2), false);
        assert_eq!(check.step(&[leader(2, 1)], 1), Step::Wait);
        assert_eq!(check.step(&[leader(3, 2)], 5), Step::Ask(NodeId(3)));
        check.on_response(NodeId(3), true);
        assert_eq!(check.step(&[leader(3, 2)], 6), Step::Answer);
        assert_eq!(check.into_unreachable_nodes(), BTreeSet::from([NodeId(2)]));
    }

    #[test]
    fn always_responds_by_the_deadline() {
        let mut check = LeaderCheck::new(NodeId(1), 100);
        check.on_response(NodeId(2), false);
        assert_eq!(check.step(&[leader(2, 1)], 100 + WAIT_MS - 1), Step::Wait);
        assert_eq!(check.step(&[leader(2, 1)], 100 + WAIT_MS), Step::Answer);
        assert_eq!(check.step(&[leader(3, 1)], 100 + WAIT_MS), Step::Answer);
    }
}
