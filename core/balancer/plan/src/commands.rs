//! The plans of `cluster drain`, `cluster rebalance`, `cluster add` and `topic alter --replicas`. They choose nodes as the
//! balancer does, but need no loads, and even the counts out exactly.
//!
//! Invariant: a partition that cannot move changes no other's plan.

use crate::layout::{Layout, cheapest, sort_descending};
use crate::topics::Counted;
use crate::{Cluster, Move, NodeState, Reason};

/// Why a replica cannot leave its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// Every healthy node already has a replica of the partition.
    NoNode,
    /// None of the others has the disk space.
    NoSpace,
}

/// Replaces the replicas of dead nodes, spreads each partition over the racks, and evens out the replicas and then the leaders.
/// For each, the order is: every topic over the nodes, their sum over the nodes, and both over the shards.
#[must_use]
pub fn rebalance(cluster: &Cluster) -> Vec<Move> {
    let mut layout = Layout::new(cluster);
    layout.replace_dead_replicas();
    layout.spread_over_racks();
    for counted in [Counted::Replicas, Counted::Leaders] {
        // A move between shards can make one between nodes possible. None makes the nodes less even, so this ends.
        layout.spread_exactly(counted);
        loop {
            layout.spread_over_shards(counted);
            let length = layout.history.len();
            layout.spread_exactly(counted);
            if layout.history.len() == length {
                break;
            }
        }
    }
    layout.moves()
}

/// Moves every replica off a node that is not healthy, together with the same partitions' replicas on dead nodes. With `shrink`, a
/// partition for which there is no other node loses them. Also returns the partitions that must stay.
#[must_use]
pub fn drain(cluster: &Cluster, node: usize, shrink: bool) -> (Vec<Move>, Vec<(usize, Obstacle)>) {
    let (mut layout, mut stuck) = (Layout::new(cluster), Vec::new());
    let mut hosted = layout.hosted(node);
    // The small replicas fit into the space that the large ones leave.
    sort_descending(&mut hosted, |(index, _)| cluster.partitions[*index].bytes);
    for (index, _) in hosted {
        let (before, length) = (&cluster.partitions[index].replicas, layout.history.len());
        let stays = |other: &usize| *other != node && cluster.nodes[*other].state != NodeState::Dead;
        let kept = Vec::from_iter(before.iter().copied().filter(stays));
        layout.assign(index, kept.clone(), Reason::DeadNode);
        let is_tolerated = |obstacle: &Obstacle| shrink && *obstacle == Obstacle::NoNode;
        let obstacle = layout.grow(index, before.len());
        if let Some(obstacle) = obstacle.filter(|one| !is_tolerated(one) || layout.replicas[index].is_empty())
        {
            layout.undo_to(length);
            stuck.push((index, obstacle));
        } else if !stays(&before[0]) {
            layout.prefer_least_busy(index, &kept);
        }
    }
    layout.only_redirects = true;
    layout.spread_exactly(Counted::Replicas);
    stuck.sort_unstable();
    (layout.moves(), stuck)
}

/// Gives partitions this many replicas, as far as there are nodes with space. Of a partition's nodes, the one with the highest
/// `removal_rank` goes first, and among equal ones the last in the fullest rack. So do dead ones, unless their rank is `None`.
#[must_use]
pub fn resize<R: Ord>(
    cluster: &Cluster,
    partitions: &[usize],
    replica_count: usize,
    removal_rank: impl Fn(usize, usize) -> Option<R>,
) -> Vec<Move> {
    let mut layout = Layout::new(cluster);
    for &index in partitions {
        let mut replicas = layout.replicas[index].clone();
        replicas.retain(|node| {
            cluster.nodes[*node].state != NodeState::Dead || removal_rank(index, *node).is_none()
        });
        while replicas.len() > replica_count.max(1) {
            let rack = |node: usize| cluster.nodes[node].rack;
            let order = |node| {
                (removal_rank(index, node), replicas.iter().filter(|one| rack(**one) == rack(node)).count())
            };
            let Some(position) = (0..replicas.len()).max_by_key(|at| order(replicas[*at])) else { break };
            replicas.remove(position);
        }
        layout.assign(index, replicas, Reason::DeadNode);
        layout.grow(index, replica_count);
    }
    layout.moves()
}

impl Layout<'_> {
    /// Adds replicas until a partition has this many. Returns what prevents that.
    fn grow(&mut self, index: usize, replica_count: usize) -> Option<Obstacle> {
        while self.replicas[index].len() < replica_count {
            let mut replicas = self.replicas[index].clone();
            let Some(node) = self.best_node(index, replicas.len(), Reason::DeadNode, |_, _| true) else {
                let has_node = self.healthy.iter().any(|node| !replicas.contains(node));
                return Some(if has_node { Obstacle::NoSpace } else { Obstacle::NoNode });
            };
            replicas.push(node);
            self.assign(index, replicas, Reason::DeadNode);
        }
        None
    }

    /// Makes the candidate with the fewest leaders the preferred one.
    fn prefer_least_busy(&mut self, index: usize, candidates: &[usize]) {
        let (mut replicas, topic) = (self.replicas[index].clone(), self.cluster.partitions[index].topic);
        let density = |scope, node| {
            (self.count(scope, Counted::Leaders, node) - f64::from(node == replicas[0])) / self.size(node)
        };
        let cost = |node| Some((!self.is_healthy(node), density(topic, node), density(None, node)));
        if let Some(leader) = cheapest(candidates, cost, |_| true) {
            replicas.sort_by_key(|node| *node != leader);
            self.assign(index, replicas, Reason::DeadNode);
        }
    }
}
