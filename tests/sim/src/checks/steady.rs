//! Tracks which nodes have been healthy for so long that their metadata must be fresh.

use chronik_wal::types::RaftGroupId;

use crate::node::Node;
use crate::world::World;

/// Time within which healthy nodes must have exchanged messages, regardless of faults on other nodes.
const HEALTHY_US: u64 = 8_000_000;

/// The time since which a node has been healthy, and the node's start count at that time (to detect
/// restarts).
#[derive(Clone, Copy, Debug, Default)]
pub struct HealthyPeriod {
    since_us: u64,
    start_count: u64,
}

impl World {
    /// Resets the healthy period of each node that has a fault or has restarted.
    pub(crate) fn reset_healthy_periods(&mut self) {
        let now_us = self.now_us();
        for (number, node) in self.nodes.iter().enumerate() {
            let is_ok = node.is_up()
                && !node.is_paused
                && (node.disk_replacements == 0 || is_metadata_voter(node))
                && !self.network.has_any_cut(number)
                && !self.active_faults.has_bad_disk(number);
            let period = &mut self.healthy_periods[number];
            if !is_ok || period.start_count != node.start_count {
                *period = HealthyPeriod { since_us: now_us, start_count: node.start_count };
            }
        }
    }

    /// Whether this node belongs to a majority of nodes that have been healthy for `HEALTHY_US`.
    pub(crate) fn must_have_fresh_metadata(&self, node: usize) -> bool {
        let is_healthy = |period: &HealthyPeriod| period.since_us + HEALTHY_US <= self.now_us();
        let count = self.healthy_periods.iter().filter(|period| is_healthy(period)).count();
        is_healthy(&self.healthy_periods[node]) && count > self.plan.nodes / 2
    }
}

/// Whether a running node is a voter in the metadata quorum. A node with a new disk does not count toward a
/// majority until it has become a voter.
fn is_metadata_voter(node: &Node) -> bool {
    let (driver, group) = (node.shards[0].shard.driver(), RaftGroupId::METADATA);
    let state_and_configuration = driver.state(group).zip(driver.configuration(group));
    state_and_configuration
        .is_some_and(|(state, configuration)| configuration.get_voters().contains(&state.peer.0))
}
