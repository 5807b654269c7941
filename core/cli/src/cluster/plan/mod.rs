//! Plans replica and leader moves from a [`View`], with the balancer's planner. Pure.
//!
//! A plan is a list of new replica lists, each with the preferred leader first. Partitions not in the plan
//! are unchanged. The exported functions know neither sizes nor shards.

use std::collections::BTreeSet;

use chronik_core_balancer_plan::Mobility;
use chronik_core_balancer_plan::commands;

use self::model::Model;
use super::layout::ShardLayout;
use super::view::{Partition, View};

mod model;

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

    /// Returns the move's partition if the move lowers its replication factor.
    pub(super) fn shrunk_partition<'a>(&self, view: &'a View) -> Option<&'a Partition> {
        view.partition(&self.topic, self.index).filter(|known| self.replicas.len() < known.target().len())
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

/// Why a replica cannot leave its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle {
    /// Every eligible node already has a replica of the partition.
    NoNode,
    /// None of the others has the disk space.
    NoSpace,
    /// This node could take it, but is down or impaired.
    AbsentNode(i32),
}

/// Returns the nodes that are up and not draining.
pub(super) fn serving_nodes(view: &View) -> BTreeSet<i32> {
    view.live_nodes().into_iter().filter(|node| !view.nodes[node].is_draining).collect()
}

/// Plans moving every replica off `node`. With `shrink`, a partition for which no other node is available
/// loses the replica.
#[must_use]
pub fn drain(view: &View, node: i32, shrink: bool) -> Drain {
    let (moves, stuck) = drain_with(view, &ShardLayout::default(), node, shrink);
    Drain { moves, stuck: stuck.into_iter().map(|(name, _)| name).collect() }
}

/// Like [`drain`], but respects the disks. Also returns the partitions that cannot move, each with the reason.
pub(super) fn drain_with(
    view: &View,
    layout: &ShardLayout,
    node: i32,
    shrink: bool,
) -> (Vec<Move>, Vec<(String, Obstacle)>) {
    let mut eligible = serving_nodes(view);
    eligible.remove(&node);
    let model = Model::new(view, layout, &eligible);
    let Ok(position) = model.ids.binary_search(&node) else { return Default::default() };
    let (moves, stuck) = commands::drain(&model.cluster, position, shrink);
    let named = |(at, obstacle): (usize, commands::Obstacle)| match obstacle {
        commands::Obstacle::NoNode => (view.partitions[at].name(), Obstacle::NoNode),
        commands::Obstacle::NoSpace => (view.partitions[at].name(), Obstacle::NoSpace),
    };
    (model.named(moves), stuck.into_iter().map(named).collect())
}

/// Removes the moves of a drain that lower a replication factor only because another node is absent, and returns their partitions.
/// That node may be restarting. One that is marked as draining is not expected to take replicas.
pub(super) fn withhold_avoidable_shrinks(
    view: &View,
    layout: &ShardLayout,
    node: i32,
    moves: &mut Vec<Move>,
) -> Vec<(String, Obstacle)> {
    let down = view.nodes.iter().filter(|(_, known)| !known.is_up).map(|(id, _)| *id);
    let mut absent = BTreeSet::from_iter(down.chain(layout.silent_nodes(view)));
    absent.retain(|id| *id != node && !view.nodes[id].is_draining);
    let mut withheld = Vec::new();
    moves.retain(|one| {
        let taker = absent.iter().find(|id| !one.replicas.contains(id));
        let Some((partition, taker)) = one.shrunk_partition(view).zip(taker) else {
            return true;
        };
        withheld.push((partition.name(), Obstacle::AbsentNode(*taker)));
        false
    });
    withheld
}

/// Spreads each partition over the racks, and balances replicas, then preferred leaders, over the nodes that are up. The plan is
/// empty if the cluster is already balanced, which means that the counts of any two nodes differ by at most one, for each topic
/// and in all, as far as the racks allow.
#[must_use]
pub fn rebalance(view: &View) -> Vec<Move> {
    rebalance_shards(view, &ShardLayout::default())
}

/// Like [`rebalance`], but in proportion to the nodes' shards, over which it also balances, and within their disks.
#[must_use]
pub(super) fn rebalance_shards(view: &View, layout: &ShardLayout) -> Vec<Move> {
    // A full node gives up its surplus like any other.
    let full = layout.full_nodes.iter().filter(|id| view.nodes.get(id).is_some_and(|node| !node.is_draining));
    let mut model = Model::new(view, layout, &serving_nodes(view).into_iter().chain(full.copied()).collect());
    // A partition without a leader could not complete its move.
    for partition in model.cluster.partitions.iter_mut().filter(|one| one.mobility == Mobility::Urgent) {
        partition.mobility = Mobility::Pinned;
    }
    model.named(commands::rebalance(&model.cluster))
}

/// Plans setting the replication factor of a topic to `replicas`, keeping the preferred leader first. When
/// shrinking, out-of-sync replicas are removed first, then followers in the fullest rack, from the end of the list. If the
/// partition has a leader, replicas on unregistered nodes are replaced.
#[must_use]
pub fn set_replication_factor(view: &View, topic: &str, replicas: usize) -> Vec<Move> {
    resize(view, &ShardLayout::default(), replicas, |partition| partition.topic == topic)
}

/// Plans raising the replication factor of internal topics to the number of nodes, but at most `max_replicas`.
#[must_use]
pub fn raise_internal_replication_factor(view: &View, max_replicas: usize) -> Vec<Move> {
    grow_internal_with(view, &ShardLayout::default(), max_replicas)
}

pub(super) fn grow_internal_with(view: &View, layout: &ShardLayout, max_replicas: usize) -> Vec<Move> {
    let replicas = view.eligible().len().min(max_replicas);
    resize(view, layout, replicas, |partition| partition.is_internal && partition.target().len() < replicas)
}

/// Plans giving the selected partitions this many replicas, as far as the disks allow.
pub(super) fn resize(
    view: &View,
    layout: &ShardLayout,
    replicas: usize,
    is_selected: impl Fn(&Partition) -> bool,
) -> Vec<Move> {
    let model = Model::new(view, layout, &view.eligible());
    let selected = Vec::from_iter((0..view.partitions.len()).filter(|at| is_selected(&view.partitions[*at])));
    let removal_rank = |at: usize, position: usize| {
        let (partition, node) = (&view.partitions[at], model.ids[position]);
        let is_follower = partition.leader != Some(node);
        let is_down = match view.nodes.get(&node) {
            Some(known) => !known.is_up,
            // It may have the only copy.
            None if partition.leader.is_none() || !is_follower => return None,
            None => true,
        };
        Some((!partition.in_sync.contains(&node), is_down, is_follower))
    };
    model.named(commands::resize(&model.cluster, &selected, replicas, removal_rank))
}

/// Returns the partitions that have at least half of their replicas in one rack, and that a rebalance would spread.
pub(super) fn exposed_to_a_rack(view: &View) -> impl Iterator<Item = &Partition> {
    let (eligible, rack) = (serving_nodes(view), |node: &i32| view.nodes.get(node)?.rack.as_deref());
    view.partitions.iter().filter(move |partition| {
        let replicas = partition.target();
        let mate_count = |node: &i32| {
            replicas
                .iter()
                .filter(|other| *other != node && rack(node).is_some() && rack(other) == rack(node))
                .count()
        };
        let most = replicas.iter().filter(|node| eligible.contains(node)).map(mate_count).max().unwrap_or(0);
        2 * (most + 1) >= replicas.len()
            && most > 0
            && eligible.iter().any(|node| !replicas.contains(node) && mate_count(node) < most)
    })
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
mod shard_tests;
#[cfg(test)]
pub(super) mod tests;

#[doc(hidden)]
pub use crate::former::cluster_plan::*;
