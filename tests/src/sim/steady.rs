//! Which nodes have had no trouble for so long that they must know whatever is new.

use chronik_wal::types::RaftGroupId;

use super::node::Node;
use super::world::World;

/// A node without trouble has heard from others within this time, and they from it, whatever befalls the rest.
const STEADY_US: u64 = 8_000_000;

/// Since when a node has had no trouble, and which run of it that is.
#[derive(Clone, Copy, Debug, Default)]
pub struct Steady {
    since_us: u64,
    run: u64,
}

impl World {
    /// Notes which nodes are in trouble.
    pub(super) fn note_troubles(&mut self) {
        let now_us = self.now_us();
        for (number, node) in self.nodes.iter().enumerate() {
            let is_well = node.is_up()
                && !node.paused
                && (node.disks == 0 || votes_on_metadata(node))
                && !self.network.is_cut_somewhere(number)
                && !self.weather.has_bad_disk(number);
            let steady = &mut self.steady[number];
            if !is_well || steady.run != node.starts {
                *steady = Steady { since_us: now_us, run: node.starts };
            }
        }
    }

    /// Whether this node and enough others to make a majority with it have had no trouble for long.
    pub(super) fn must_be_recent(&self, node: usize) -> bool {
        let is_steady = |steady: &Steady| steady.since_us + STEADY_US <= self.now_us();
        let count = self.steady.iter().filter(|steady| is_steady(steady)).count();
        is_steady(&self.steady[node]) && count > self.plan.nodes / 2
    }
}

/// Whether a running node is a voter of the metadata group. With a new disk it adds to no majority before that.
fn votes_on_metadata(node: &Node) -> bool {
    let (driver, group) = (node.hosts[0].shard.driver(), RaftGroupId::METADATA);
    let own = driver.state(group).zip(driver.configuration(group));
    own.is_some_and(|(state, configuration)| configuration.get_voters().contains(&state.peer.0))
}
