//! The goals that protect data: the replication factor, the spread over racks, and free disk space.

use std::collections::BTreeSet;

use crate::layout::{Layout, cheapest, sort_descending};
use crate::topics::Counted;
use crate::{Mobility, NodeState, Reason};

/// A disk that is itself rather full relieves another only if it stays emptier by this share.
const DISK_MARGIN: f64 = 0.05;

impl Layout<'_> {
    /// Returns the goals that cannot be met, each with its node.
    pub(crate) fn repair(&mut self) -> Vec<(Reason, usize)> {
        let mut unmet = self.replace_dead_replicas();
        unmet.extend(self.spread_over_racks());
        let mut full: Vec<usize> = (0..self.cluster.nodes.len())
            .filter(|node| self.disk_share(*node, 0.0) > self.cluster.disk_limit)
            .collect();
        sort_descending(&mut full, |node| self.disk_share(*node, 0.0));
        unmet.extend(
            full.into_iter().filter(|node| !self.relieve_disk(*node)).map(|node| (Reason::DiskSpace, node)),
        );
        unmet.into_iter().collect()
    }

    pub(crate) fn replace_dead_replicas(&mut self) -> BTreeSet<(Reason, usize)> {
        let (nodes, partitions, mut unmet) = (&self.cluster.nodes, &self.cluster.partitions, BTreeSet::new());
        for node in (0..nodes.len()).filter(|node| nodes[*node].state == NodeState::Dead) {
            let mut hosted = self.hosted(node);
            sort_descending(&mut hosted, |(index, _)| partitions[*index].load_at(0));
            for (index, position) in hosted {
                if !self.replace(index, position, Reason::DeadNode, |_, _| true) {
                    unmet.insert((Reason::DeadNode, node));
                }
            }
        }
        unmet
    }

    pub(crate) fn spread_over_racks(&mut self) -> BTreeSet<(Reason, usize)> {
        let (nodes, partitions, mut unmet) = (&self.cluster.nodes, &self.cluster.partitions, BTreeSet::new());
        let mut one_of_each_rack = self.healthy.clone();
        one_of_each_rack.sort_by_key(|node| nodes[*node].rack);
        one_of_each_rack.dedup_by_key(|node| nodes[*node].rack);
        for index in (0..partitions.len()).filter(|index| partitions[*index].mobility == Mobility::Free) {
            for position in (1..self.replicas[index].len()).rev() {
                let node = self.replicas[index][position];
                let mates = self.rack_mates(index, position, node);
                let improves = |layout: &Self, to| layout.rack_mates(index, position, to) < mates;
                if mates > 0
                    && one_of_each_rack.iter().any(|to| improves(self, *to))
                    && !self.replace(index, position, Reason::RackSpread, improves)
                    && self.healthy.iter().any(|to| !self.replicas[index].contains(to) && improves(self, *to))
                {
                    unmet.insert((Reason::RackSpread, node));
                }
            }
        }
        unmet
    }

    /// Moves a replica to the best allowed node. Returns whether there is one.
    fn replace(
        &mut self,
        index: usize,
        position: usize,
        reason: Reason,
        is_allowed: impl Fn(&Self, usize) -> bool,
    ) -> bool {
        let node = self.best_node(index, position, reason, is_allowed);
        node.map(|node| self.place(index, position, node, reason)).is_some()
    }

    /// Returns the best allowed node for the replica at a position, which may follow the last one.
    pub(crate) fn best_node(
        &self,
        index: usize,
        position: usize,
        reason: Reason,
        is_allowed: impl Fn(&Self, usize) -> bool,
    ) -> Option<usize> {
        let partition = &self.cluster.partitions[index];
        let cost = |node| {
            let load = partition.load_at(position);
            let load =
                if load > 0.0 { self.ratios_with(&self.loads, index, node, load).iter().sum() } else { 0.0 };
            Some((
                self.rack_mates(index, position, node),
                !self.is_below_limit(index, node, Reason::Load),
                load,
                partition.topic.map(|topic| -self.node_gain(Some(topic), Counted::Replicas, node, 1.0)),
                self.counts[node][0] / self.size(node),
            ))
        };
        let is_possible = |node| {
            !self.replicas[index].contains(&node)
                && self.has_space(index, node, reason)
                && is_allowed(self, node)
        };
        (partition.mobility != Mobility::Pinned).then(|| cheapest(&self.healthy, cost, is_possible)).flatten()
    }

    /// Returns whether the disk ends below the limit.
    fn relieve_disk(&mut self, node: usize) -> bool {
        let (partitions, limit) = (&self.cluster.partitions, self.cluster.disk_limit);
        let wanted =
            self.used_bytes[node] - self.cluster.nodes[node].capacity_bytes * Reason::Load.disk_limit(limit);
        let (mut hosted, mut freed, mut sorted_for) =
            (self.hosted(node), self.cluster.nodes[node].leaving_bytes, f64::INFINITY);
        // Together, the smallest replicas would free next to nothing.
        let space_min = wanted.min(hosted.iter().map(|(index, _)| partitions[*index].space()).sum())
            / (20 * hosted.len()) as f64;
        hosted.retain(|(index, _)| partitions[*index].space() > space_min);
        while freed < wanted {
            if wanted - freed < sorted_for * 0.75 {
                sorted_for = wanted - freed;
                sort_descending(&mut hosted, |&(index, position)| {
                    self.copy_cost(index, position) / partitions[index].space().min(sorted_for)
                });
            }
            let Some((index, position)) = hosted.pop() else { break };
            let space = partitions[index].space();
            let share_max =
                (self.disk_share(node, -freed - space) - DISK_MARGIN).max(Reason::Load.disk_limit(limit));
            if !self
                .healthy
                .iter()
                .any(|to| self.disk_share(*to, 0.0) < self.disk_share(node, -freed) - DISK_MARGIN)
            {
                break;
            }
            let is_allowed = |layout: &Self, to| {
                layout.keeps_spread(index, position, to) && layout.disk_share(to, space) <= share_max
            };
            if self.replace(index, position, Reason::DiskSpace, is_allowed) {
                freed += space;
            }
        }
        self.disk_share(node, -freed) <= limit
    }
}
