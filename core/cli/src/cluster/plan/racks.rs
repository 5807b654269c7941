//! Spreads a partition's replicas over the racks, so that a majority survives the loss of one. Pure.
//!
//! Invariants: a node without a rack shares it with no other. Every move lowers the number of replicas that share a rack, so
//! [`NodeLoad::spread_over_racks`] terminates.

use super::NodeLoad;
use crate::cluster::view::{Partition, View};

impl NodeLoad {
    /// Returns how many of the other `replicas` are in the rack of `node`.
    pub(super) fn rack_mate_count(&self, replicas: &[i32], node: i32) -> usize {
        let Some(rack) = self.rack(node) else { return 0 };
        replicas.iter().filter(|other| **other != node && self.rack(**other) == Some(rack)).count()
    }

    /// Returns the position of a replica that can move to a rack with fewer replicas, and its destination. The preferred leader
    /// moves last, and a replica whose node is down stays.
    fn next_rack_move(&self, replicas: &[i32]) -> Option<(usize, i32)> {
        let movable = replicas.iter().enumerate().filter(|(_, node)| self.replicas.contains_key(node));
        let (mate_count, _, _, at) = movable
            .map(|(at, node)| (self.rack_mate_count(replicas, *node), at > 0, self.replicas[node], at))
            .max()?;
        let destination = self.least_loaded(replicas)?;
        (self.rack_mate_count(replicas, destination) < mate_count).then_some((at, destination))
    }

    /// Moves replicas until no rack has two more than another one that could take one.
    pub(super) fn spread_over_racks(&mut self, replicas: &mut [i32]) {
        while let Some((at, destination)) = self.next_rack_move(replicas) {
            self.adjust_counts(replicas, -1);
            replicas[at] = destination;
            self.adjust_counts(replicas, 1);
        }
    }
}

/// Returns the partitions that have at least half of their replicas in one rack, and that a rebalance would spread.
pub(in crate::cluster) fn exposed_to_a_rack(view: &View) -> impl Iterator<Item = &Partition> {
    let load = NodeLoad::from_view(view, &view.eligible());
    view.partitions.iter().filter(move |partition| {
        let replicas = partition.target();
        load.next_rack_move(&replicas)
            .is_some_and(|(at, _)| 2 * (load.rack_mate_count(&replicas, replicas[at]) + 1) >= replicas.len())
    })
}
