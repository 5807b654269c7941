//! Balances replicas or preferred leaders over shards, once the nodes are balanced. Pure.
//!
//! On each node, a partition's Raft group id determines its shard, so a plan can only choose the nodes.
//! Imbalance is measured as the sum of the squares of the per-shard counts. Two nodes exchange partitions as
//! long as that lowers the sum: first within each topic, then over all topics. If no pair of nodes can lower
//! the sum, several nodes form a ring in which each node passes one partition to the next.
//!
//! Invariants: neither the nodes nor any topic become less balanced. Every step lowers a sum, so the search
//! terminates, and planning again after the plan is applied yields no moves.

use std::collections::BTreeMap;

use super::NodeLoad;
use crate::cluster::layout::ShardLayout;
use crate::cluster::view::View;

/// The quantity being balanced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BalanceTarget {
    /// A step moves a replica to another node.
    Replica,
    /// A step makes another replica the preferred leader.
    Leader,
}

/// A topic, identified by the position of its first partition in the view, or `None` for all topics.
type Scope = Option<usize>;

/// Partitions that may move from one node to another, keyed by their source and target shard.
type Candidates = BTreeMap<(u16, u16), Vec<usize>>;

struct Search<'a> {
    target: BalanceTarget,
    load: &'a mut NodeLoad,
    assignments: &'a mut [Vec<i32>],
    layout: &'a ShardLayout,
    /// Topic and Raft group of each partition whose group is known.
    partitions: Vec<Option<(usize, u64)>>,
    counts: BTreeMap<(Scope, i32, u16), i64>,
}

/// Rebalances `assignments`, the replica lists of the view's partitions, and updates `load` to match.
pub(super) fn balance(
    target: BalanceTarget,
    view: &View,
    layout: &ShardLayout,
    load: &mut NodeLoad,
    assignments: &mut [Vec<i32>],
) {
    let nodes: Vec<i32> =
        load.replicas.keys().copied().filter(|node| layout.shard_count(*node) > 0).collect();
    if nodes.iter().all(|node| layout.shard_count(*node) == 1) {
        return;
    }
    let (mut partitions, mut scopes) = (Vec::new(), Vec::new());
    for topic in view.partitions.chunk_by(|one, next| one.topic == next.topic) {
        let first = partitions.len();
        partitions.extend(topic.iter().map(|partition| Some((first, layout.group(partition)?))));
        scopes.extend((topic.len() > 1).then_some((Some(first), first..partitions.len())));
    }
    scopes.push((None, 0..partitions.len()));
    let mut search = Search { target, load, assignments, layout, partitions, counts: BTreeMap::new() };
    (0..search.assignments.len()).for_each(|at| search.adjust_counts(at, 1));
    let pairs = nodes.iter().flat_map(|one| nodes.iter().map(move |other| (*one, *other)));
    let pairs: Vec<_> = pairs.filter(|(one, other)| one != other).collect();
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (scope, range) in &scopes {
            for (from, to) in &pairs {
                has_changed |= search.exchange(*scope, range.clone(), *from, *to);
            }
        }
        has_changed =
            has_changed || scopes.iter().any(|(scope, range)| search.rotate(*scope, range.clone(), &pairs));
    }
}

impl Search<'_> {
    fn counted_nodes(&self, at: usize) -> &[i32] {
        let replicas = &self.assignments[at];
        &replicas[..if self.target == BalanceTarget::Leader { replicas.len().min(1) } else { replicas.len() }]
    }

    fn adjust_counts(&mut self, at: usize, delta: i64) {
        let Some((topic, group)) = self.partitions[at] else { return };
        for node in self.counted_nodes(at).to_vec() {
            let Some(shard) = self.layout.shard(node, group) else { continue };
            for scope in [Some(topic), None] {
                *self.counts.entry((scope, node, shard)).or_default() += delta;
            }
        }
    }

    /// Returns half the amount by which a step lowers the sum of squares.
    fn gain(&self, scope: Scope, (from, to): (i32, i32), shards: (u16, u16)) -> i64 {
        let count = |node, shard| self.counts.get(&(scope, node, shard)).copied().unwrap_or(0);
        count(from, shards.0) - count(to, shards.1) - 1
    }

    fn candidates(&self, range: std::ops::Range<usize>, from: i32, to: i32) -> Candidates {
        let mut found = Candidates::new();
        for at in range.filter(|at| self.counted_nodes(*at).contains(&from)) {
            let can_move = match self.target {
                BalanceTarget::Replica => self.load.can_move_replica(&self.assignments[at], from, to),
                BalanceTarget::Leader => self.assignments[at].contains(&to),
            };
            let shards = self.partitions[at]
                .filter(|_| can_move)
                .and_then(|(_, group)| self.layout.shard(from, group).zip(self.layout.shard(to, group)));
            shards.into_iter().for_each(|shards| found.entry(shards).or_default().push(at));
        }
        found
    }

    /// Takes the candidate with the highest gain. When balancing over all topics, skips candidates that would
    /// unbalance their own topic.
    fn take_best(
        &self,
        scope: Scope,
        nodes: (i32, i32),
        candidates: &mut Candidates,
    ) -> Option<(usize, i64)> {
        loop {
            candidates.retain(|_, partitions| !partitions.is_empty());
            let best = candidates.iter_mut().max_by_key(|(shards, _)| self.gain(scope, nodes, **shards))?;
            let (shards, at) = (*best.0, best.1.pop()?);
            let topic = self.partitions[at].map(|(topic, _)| topic);
            if scope.is_some() || self.gain(topic, nodes, shards) >= 0 {
                return Some((at, self.gain(scope, nodes, shards)));
            }
        }
    }

    fn apply_move(&mut self, at: usize, from: i32, to: i32) {
        self.adjust_counts(at, -1);
        self.load.adjust_counts(&self.assignments[at], -1);
        for node in &mut self.assignments[at] {
            *node = if *node == from {
                to
            } else if *node == to {
                from
            } else {
                *node
            };
        }
        self.load.adjust_counts(&self.assignments[at], 1);
        self.adjust_counts(at, 1);
    }

    /// Moves partitions from `from` to `to` as long as that improves the balance. Unless `from` has more
    /// partitions than `to`, each move is paired with a move in the opposite direction. Returns whether
    /// anything moved.
    fn exchange(&mut self, scope: Scope, range: std::ops::Range<usize>, from: i32, to: i32) -> bool {
        let mut forward_candidates = self.candidates(range.clone(), from, to);
        let mut reverse_candidates = self.candidates(range, to, from);
        let mut has_changed = false;
        while let Some((at, gain)) =
            self.take_best(scope, (from, to), &mut forward_candidates).filter(|(_, gain)| *gain > 0)
        {
            let totals =
                if self.target == BalanceTarget::Leader { &self.load.leaders } else { &self.load.replicas };
            let has_more = totals[&from] > totals[&to];
            self.apply_move(at, from, to);
            if !has_more {
                let other = self.take_best(scope, (to, from), &mut reverse_candidates);
                let Some((other, _)) = other.filter(|(_, other_gain)| gain + other_gain > 0) else {
                    self.apply_move(at, to, from);
                    break;
                };
                self.apply_move(other, to, from);
            }
            has_changed = true;
        }
        has_changed
    }

    /// Moves one partition from each node of a ring to the next, if a ring with a positive gain exists.
    /// Returns whether anything moved.
    fn rotate(&mut self, scope: Scope, range: std::ops::Range<usize>, pairs: &[(i32, i32)]) -> bool {
        let best = |search: &Self, (from, to): (i32, i32)| {
            search.take_best(scope, (from, to), &mut search.candidates(range.clone(), from, to))
        };
        let gains: Vec<_> = pairs.iter().filter_map(|pair| Some((*pair, best(self, *pair)?.1))).collect();
        let cycle = find_positive_cycle(&gains);
        let (mut steps, mut total) = (Vec::new(), 0);
        for &(from, to) in &cycle {
            let Some((at, gain)) = best(self, (from, to)) else { break };
            self.apply_move(at, from, to);
            steps.push((at, from, to));
            total += gain;
        }
        let has_gained = steps.len() == cycle.len() && total > 0;
        if !has_gained {
            steps.into_iter().rev().for_each(|(at, from, to)| self.apply_move(at, to, from));
        }
        has_gained
    }
}

/// Finds steps between nodes that form a ring with a positive total gain, using Bellman-Ford. Returns an
/// empty list if there is no such ring.
fn find_positive_cycle(gains: &[((i32, i32), i64)]) -> Vec<(i32, i32)> {
    let mut totals: BTreeMap<i32, i64> =
        gains.iter().flat_map(|((from, to), _)| [(*from, 0), (*to, 0)]).collect();
    let (mut predecessors, mut improved) = (BTreeMap::new(), None);
    for _ in 0..totals.len() {
        improved = None;
        for &((from, to), gain) in gains {
            if totals[&from] + gain > totals[&to] {
                totals.insert(to, totals[&from] + gain);
                predecessors.insert(to, from);
                improved = Some(to);
            }
        }
    }
    // A node that still improves in the last round is reachable from a ring.
    let Some(start) = improved.map(|node| totals.keys().fold(node, |node, _| predecessors[&node])) else {
        return Vec::new();
    };
    let next = |(from, _): &(i32, i32)| (*from != start).then(|| (predecessors[from], *from));
    std::iter::successors(Some((predecessors[&start], start)), next).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::plan::{Move, rebalance_shards};
    use crate::cluster::view::{Node, Partition};

    /// Builds a worst-case cluster: the node and the shard are the Raft group id modulo the node count and
    /// the shard count.
    fn worst_case_cluster(
        nodes: i32,
        shards: u16,
        replication_factor: i32,
        topics: &[i32],
    ) -> (View, ShardLayout) {
        let (mut view, mut layout) = (View::default(), ShardLayout::default());
        for node in 0..nodes {
            view.nodes.insert(node, Node { is_up: true, ..Node::default() });
            layout.shard_counts.insert(node, shards);
        }
        let indexes =
            (0..).zip(topics).flat_map(|(topic, count)| (0..*count).map(move |index| (topic, index)));
        for (group, (topic, index)) in (1..).zip(indexes) {
            let replicas = (0..replication_factor).map(|at| (group + at) % nodes).collect();
            let topic = format!("t{topic:04}");
            layout.groups.entry(topic.clone()).or_default().insert(index, group as u64);
            view.partitions.push(Partition { topic, index, replicas, ..Partition::default() });
        }
        (view, layout)
    }

    fn rebalanced(mut view: View, layout: &ShardLayout) -> View {
        for Move { topic, index, replicas } in rebalance_shards(&view, layout) {
            let partition = view.partitions.iter_mut().find(|one| one.topic == topic && one.index == index);
            partition.unwrap().replicas = replicas;
        }
        view
    }

    /// Returns the minimum and maximum number of partitions per shard, counting the first `replicas` replicas
    /// of each partition.
    fn min_max_per_shard(partitions: &[Partition], layout: &ShardLayout, replicas: usize) -> (usize, usize) {
        let slots =
            layout.shard_counts.iter().flat_map(|(node, count)| (0..*count).map(|shard| (*node, shard)));
        let mut counts: BTreeMap<_, _> = slots.map(|slot| (slot, 0)).collect();
        for partition in partitions {
            for node in partition.replicas.iter().take(replicas) {
                let shard = layout.shard(*node, layout.group(partition).unwrap()).unwrap();
                *counts.get_mut(&(*node, shard)).unwrap() += 1;
            }
        }
        (*counts.values().min().unwrap(), *counts.values().max().unwrap())
    }

    #[test]
    fn three_nodes_of_six_shards_are_repaired_without_moving_a_replica() {
        let (before, layout) = worst_case_cluster(3, 6, 3, &[50, 108]);
        assert_eq!(min_max_per_shard(&before.partitions[50..], &layout, 1), (0, 18));
        let after = rebalanced(before, &layout);
        assert_eq!(min_max_per_shard(&after.partitions[50..], &layout, 1), (6, 6));
        assert_eq!(min_max_per_shard(&after.partitions, &layout, 1), (8, 9));
    }

    #[test]
    fn shards_without_any_replica_get_their_share() {
        let (before, layout) = worst_case_cluster(4, 16, 3, &[256]);
        assert_eq!(min_max_per_shard(&before.partitions, &layout, 3).0, 0);
        let after = rebalanced(before, &layout);
        assert_eq!(
            (
                min_max_per_shard(&after.partitions, &layout, 3),
                min_max_per_shard(&after.partitions, &layout, 1)
            ),
            ((12, 12), (4, 4))
        );
    }

    /// Checks that after one plan no shard leads many more partitions than the average, and that a second
    /// plan is empty.
    fn check_rebalance(
        case @ (nodes, shards, replication_factor, partitions, is_single_topic): (i32, u16, i32, i32, bool),
    ) {
        let topics = if is_single_topic { vec![partitions] } else { vec![1; partitions as usize] };
        let (before, layout) = worst_case_cluster(nodes, shards, replication_factor.min(nodes), &topics);
        let after = rebalanced(before, &layout);
        let share = f64::from(partitions) / f64::from(nodes) / f64::from(shards);
        let max_leader_count = min_max_per_shard(&after.partitions, &layout, 1).1;
        assert!(
            max_leader_count as f64 <= 1.25 * share + 2.0,
            "one shard leads {max_leader_count} partitions, but the average is {share}: {case:?}"
        );
        assert_eq!(rebalance_shards(&after, &layout), [], "{case:?}");
    }

    #[test]
    fn first_plan_includes_node_moves_enabled_by_shard_moves() {
        check_rebalance((8, 8, 2, 96, false));
    }

    #[test]
    fn leaders_rotate_in_a_ring_when_no_pair_can_swap() {
        check_rebalance((6, 9, 3, 318, false));
        check_rebalance((8, 2, 2, 392, true));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn rebalancing_is_even_and_idempotent(
            case in (1i32..=8, 2u16..=16, 1i32..=3, 1i32..400, any::<bool>()),
        ) {
            check_rebalance(case);
        }
    }
}
