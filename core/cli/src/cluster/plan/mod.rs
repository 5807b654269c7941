//! Plans replica and leader moves from a [`View`]. Pure.
//!
//! A plan is a list of new replica lists, each with the preferred leader first. Partitions not in the plan
//! are unchanged. A new replica goes to the rack with the fewest of the partition's replicas, and there to the broker with the
//! fewest replicas.

use std::collections::{BTreeMap, BTreeSet};

pub(super) use self::racks::exposed_to_a_rack;
use super::layout::ShardLayout;
use super::view::{Partition, View};

mod racks;
mod shards;

/// The new replicas of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// Its topic.
    pub topic: String,
    /// Its partition index.
    pub index: i32,
    /// The target replicas, preferred leader first.
    pub replicas: Vec<i32>,
}

impl Move {
    fn new(partition: &Partition, replicas: Vec<i32>) -> Self {
        Self { topic: partition.topic.clone(), index: partition.index, replicas }
    }
}

/// The plan of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drain {
    /// The reassignments.
    pub moves: Vec<Move>,
    /// Partitions whose replica cannot move because every other eligible node already has one.
    pub stuck: Vec<String>,
}

/// The number of replicas and preferred leaders per node, kept up to date while planning.
struct NodeLoad {
    replicas: BTreeMap<i32, usize>,
    leaders: BTreeMap<i32, usize>,
    racks: BTreeMap<i32, Option<String>>,
}

impl NodeLoad {
    /// Computes the load of `nodes` from the target replicas.
    fn from_view(view: &View, nodes: &BTreeSet<i32>) -> Self {
        let zero_counts: BTreeMap<i32, usize> = nodes.iter().map(|node| (*node, 0)).collect();
        let rack = |node: &i32| view.nodes.get(node).and_then(|node| node.rack.clone());
        let racks = view.nodes.keys().map(|node| (*node, rack(node))).collect();
        let mut load = Self { replicas: zero_counts.clone(), leaders: zero_counts, racks };
        for partition in &view.partitions {
            load.adjust_counts(&partition.target(), 1);
        }
        load
    }

    fn adjust_counts(&mut self, replicas: &[i32], delta: isize) {
        for (at, node) in replicas.iter().enumerate() {
            if let Some(count) = self.replicas.get_mut(node) {
                *count = count.saturating_add_signed(delta);
            }
            if at == 0
                && let Some(count) = self.leaders.get_mut(node)
            {
                *count = count.saturating_add_signed(delta);
            }
        }
    }

    fn rack(&self, node: i32) -> Option<&str> {
        self.racks.get(&node)?.as_deref()
    }

    /// Whether the replica on `from` may move to `to`: no other replica is on that node, and the replica stays in its rack
    /// or goes to one without a replica.
    fn can_move_replica(&self, replicas: &[i32], from: i32, to: i32) -> bool {
        let same_rack = |node: &i32| self.rack(*node).is_some() && self.rack(*node) == self.rack(to);
        !replicas.contains(&to) && (same_rack(&from) || !replicas.iter().any(same_rack))
    }

    /// Returns the best node for a new replica of a partition whose other replicas are on `others`. Prefers the rack with
    /// the fewest of them, and then the node with the fewest replicas.
    fn least_loaded(&self, others: &[i32]) -> Option<i32> {
        let candidates = self.replicas.iter().filter(|(node, _)| !others.contains(node));
        let key = |node: &i32, count: usize| (self.rack_mate_count(others, *node), count, *node);
        candidates.map(|(node, count)| key(node, *count)).min().map(|(_, _, node)| node)
    }

    /// Reorders `replicas` so that the node in `leader_candidates` with the fewest preferred leaderships comes first.
    fn with_least_loaded_leader(&self, mut replicas: Vec<i32>, leader_candidates: &[i32]) -> Vec<i32> {
        let count = |node: &i32| self.leaders.get(node).copied().unwrap_or(usize::MAX);
        let first = replicas.iter().copied().filter(|node| leader_candidates.contains(node));
        if let Some(first) = first.min_by_key(|node| (count(node), *node))
            && let Some(at) = replicas.iter().position(|node| *node == first)
        {
            replicas.remove(at);
            replicas.insert(0, first);
        }
        replicas
    }
}

/// Plans moving every replica off `node`. With `shrink`, a partition for which no other node is available
/// loses the replica.
#[must_use]
pub fn drain(view: &View, node: i32, shrink: bool) -> Drain {
    let mut nodes = view.eligible();
    nodes.remove(&node);
    let mut load = NodeLoad::from_view(view, &nodes);
    let mut drain = Drain::default();
    for partition in view.partitions.iter().filter(|partition| partition.target().contains(&node)) {
        let before = partition.target();
        let remaining: Vec<i32> = before.iter().copied().filter(|other| *other != node).collect();
        let mut after = remaining.clone();
        match load.least_loaded(&remaining) {
            Some(destination) => after.push(destination),
            None if shrink && !remaining.is_empty() => {}
            None => {
                drain.stuck.push(partition.name());
                continue;
            }
        }
        // The controller rejects a target that has an unregistered node.
        for at in 0..after.len() {
            if !view.nodes.contains_key(&after[at])
                && let Some(destination) = load.least_loaded(&after)
            {
                after[at] = destination;
            }
        }
        if shrink && after.iter().any(|other| view.nodes.contains_key(other)) {
            after.retain(|other| view.nodes.contains_key(other));
        }
        load.adjust_counts(&before, -1);
        if before.first() == Some(&node) {
            // Prefer a replica that already has the records as the next leader. The new replica becomes the
            // preferred leader only if the partition has no other replica.
            let leader_candidates = if remaining.is_empty() { after.clone() } else { remaining };
            after = load.with_least_loaded_leader(after, &leader_candidates);
        }
        load.adjust_counts(&after, 1);
        drain.moves.push(Move::new(partition, after));
    }
    drain
}

/// Spreads each partition over the racks, and balances replicas, then preferred leaders, over the nodes that are up. The plan is
/// empty if the cluster is already balanced, which means that the counts of any two nodes differ by at most one, as far as the
/// racks allow.
#[must_use]
pub fn rebalance(view: &View) -> Vec<Move> {
    rebalance_shards(view, &ShardLayout::default())
}

/// Like [`rebalance`], but also balances the shards of the nodes that `layout` covers.
#[must_use]
pub(super) fn rebalance_shards(view: &View, layout: &ShardLayout) -> Vec<Move> {
    let nodes = view.eligible();
    let mut load = NodeLoad::from_view(view, &nodes);
    let mut assignments: Vec<Vec<i32>> = view.partitions.iter().map(Partition::target).collect();
    assignments.iter_mut().for_each(|replicas| load.spread_over_racks(replicas));
    // Balancing the shards can make a further move between nodes possible, so the two kinds of move
    // alternate. No move makes the nodes less balanced, so both loops terminate.
    balance_replicas(&mut load, &mut assignments);
    loop {
        shards::balance(shards::BalanceTarget::Replica, view, layout, &mut load, &mut assignments);
        if !balance_replicas(&mut load, &mut assignments) {
            break;
        }
    }
    balance_leaders(&mut load, &mut assignments);
    loop {
        shards::balance(shards::BalanceTarget::Leader, view, layout, &mut load, &mut assignments);
        if !balance_leaders(&mut load, &mut assignments) {
            break;
        }
    }
    let changed =
        view.partitions.iter().zip(assignments).filter(|(partition, after)| partition.target() != *after);
    changed.map(|(partition, after)| Move::new(partition, after)).collect()
}

/// Moves one replica at a time from the node with the most replicas to the node with the fewest. Returns
/// whether any replica moved.
fn balance_replicas(load: &mut NodeLoad, assignments: &mut [Vec<i32>]) -> bool {
    let mut has_changed = false;
    let mut by_node: BTreeMap<i32, BTreeSet<usize>> = BTreeMap::new();
    for (at, replicas) in assignments.iter().enumerate() {
        for node in replicas {
            by_node.entry(*node).or_default().insert(at);
        }
    }
    while let Some((from, to, at)) = next_replica_move(load, &by_node, assignments) {
        load.adjust_counts(&assignments[at], -1);
        assignments[at].iter_mut().filter(|node| **node == from).for_each(|node| *node = to);
        load.adjust_counts(&assignments[at], 1);
        by_node.entry(from).or_default().remove(&at);
        by_node.entry(to).or_default().insert(at);
        has_changed = true;
    }
    has_changed
}

/// Returns the two nodes whose replica counts differ the most, and a partition whose replica can move from
/// the first node to the second.
fn next_replica_move(
    load: &NodeLoad,
    by_node: &BTreeMap<i32, BTreeSet<usize>>,
    assignments: &[Vec<i32>],
) -> Option<(i32, i32, usize)> {
    for (from, to) in unbalanced_pairs(&load.replicas) {
        let Some(hosted_partitions) = by_node.get(&from) else { continue };
        if let Some(at) =
            hosted_partitions.iter().find(|at| load.can_move_replica(&assignments[**at], from, to))
        {
            return Some((from, to, *at));
        }
    }
    None
}

/// Moves one preferred leadership at a time from the node that has the most to the node that has the fewest,
/// among the nodes with a replica of the partition. Returns whether any leadership moved.
fn balance_leaders(load: &mut NodeLoad, assignments: &mut [Vec<i32>]) -> bool {
    let mut has_changed = false;
    while let Some((to, at)) = next_leader_move(load, assignments) {
        load.adjust_counts(&assignments[at], -1);
        assignments[at].retain(|node| *node != to);
        assignments[at].insert(0, to);
        load.adjust_counts(&assignments[at], 1);
        has_changed = true;
    }
    has_changed
}

fn next_leader_move(load: &NodeLoad, assignments: &[Vec<i32>]) -> Option<(i32, usize)> {
    unbalanced_pairs(&load.leaders).into_iter().find_map(|(from, to)| {
        let can_transfer_leadership =
            |replicas: &&Vec<i32>| replicas.first() == Some(&from) && replicas.contains(&to);
        let at = assignments.iter().position(|replicas| can_transfer_leadership(&replicas))?;
        Some((to, at))
    })
}

/// Returns the pairs of nodes whose counts differ by more than one, largest difference first.
fn unbalanced_pairs(counts: &BTreeMap<i32, usize>) -> Vec<(i32, i32)> {
    let mut pairs = Vec::new();
    for (from, more) in counts {
        for (to, fewer) in counts {
            if *more > fewer + 1 {
                pairs.push((more - fewer, *from, *to));
            }
        }
    }
    pairs.sort_by_key(|(difference, from, to)| (usize::MAX - difference, *from, *to));
    pairs.into_iter().map(|(_, from, to)| (from, to)).collect()
}

/// Plans setting the replication factor of a topic to `replicas`, keeping the preferred leader first. When
/// shrinking, out-of-sync replicas are removed first, then followers in the fullest rack, from the end of the list. If the
/// partition has a leader, replicas on unregistered nodes are replaced.
#[must_use]
pub fn set_replication_factor(view: &View, topic: &str, replicas: usize) -> Vec<Move> {
    let mut load = NodeLoad::from_view(view, &view.eligible());
    let mut moves = Vec::new();
    for partition in view.partitions.iter().filter(|partition| partition.topic == topic) {
        let before = partition.target();
        let mut after = before.clone();
        after.retain(|node| {
            partition.leader.is_none_or(|leader| leader == *node) || view.nodes.contains_key(node)
        });
        while after.len() > replicas.max(1) {
            let order = |node: i32| {
                let is_follower = partition.leader != Some(node);
                let is_down = view.nodes.get(&node).is_some_and(|known| !known.is_up);
                (!partition.in_sync.contains(&node), is_down, is_follower, load.rack_mate_count(&after, node))
            };
            let Some(removed_index) = (0..after.len()).max_by_key(|at| order(after[*at])) else { break };
            after.remove(removed_index);
        }
        while after.len() < replicas
            && let Some(destination) = load.least_loaded(&after)
        {
            after.push(destination);
        }
        if after != before {
            load.adjust_counts(&before, -1);
            load.adjust_counts(&after, 1);
            moves.push(Move::new(partition, after));
        }
    }
    moves
}

/// Plans raising the replication factor of internal topics to the number of nodes, but at most `max_replicas`.
#[must_use]
pub fn raise_internal_replication_factor(view: &View, max_replicas: usize) -> Vec<Move> {
    let nodes = view.eligible();
    let replication_factor = nodes.len().min(max_replicas);
    let mut load = NodeLoad::from_view(view, &nodes);
    let mut moves = Vec::new();
    for partition in view.partitions.iter().filter(|partition| partition.is_internal) {
        let before = partition.target();
        let mut after = before.clone();
        while after.len() < replication_factor
            && let Some(destination) = load.least_loaded(&after)
        {
            after.push(destination);
        }
        if after.len() > before.len() {
            load.adjust_counts(&before, -1);
            load.adjust_counts(&after, 1);
            moves.push(Move::new(partition, after));
        }
    }
    moves
}

/// Returns the move that makes `node` the preferred leader, or `None` if the node has no replica of the
/// partition.
#[must_use]
pub fn set_preferred_leader(partition: &Partition, node: i32) -> Option<Move> {
    let mut replicas = partition.target();
    let at = replicas.iter().position(|replica| *replica == node)?;
    replicas.remove(at);
    replicas.insert(0, node);
    Some(Move::new(partition, replicas))
}

#[cfg(test)]
pub(super) mod tests;

#[doc(hidden)]
pub use crate::former::cluster_plan::*;
