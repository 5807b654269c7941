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

use crate::Reason;
use crate::layout::Layout;
use crate::topics::{Counted, Scope};

/// The source and the destination of a move: two nodes, or two shards.
type Pair = (usize, usize);

/// Partitions that may move from one node to another, keyed by their source and target shard.
type Candidates = BTreeMap<Pair, Vec<usize>>;

/// The counted partitions of each node, at the start of a pass.
type Hosted = BTreeMap<usize, Vec<usize>>;

struct Search<'s, 'a> {
    counted: Counted,
    layout: &'s mut Layout<'a>,
    /// By scope and shard.
    counts: BTreeMap<(Scope, usize), i64>,
}

impl Layout<'_> {
    pub(crate) fn spread_over_shards(&mut self, counted: Counted) {
        if self.healthy.iter().all(|node| self.shards(*node).len() == 1) {
            return;
        }
        let topics = self.topics().into_iter().enumerate().filter(|(_, partitions)| partitions.len() > 1);
        let mut scopes = Vec::from_iter(topics.map(|(topic, partitions)| (Some(topic), partitions)));
        scopes.push((None, Vec::from_iter(0..self.replicas.len())));
        let mut search = Search { counted, layout: self, counts: BTreeMap::new() };
        (0..search.layout.replicas.len()).for_each(|at| search.adjust_counts(at, 1));
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (scope, partitions) in &scopes {
                let hosted = search.hosted(partitions);
                for nodes in search.pairs(&hosted) {
                    has_changed |= search.exchange(*scope, &hosted, nodes);
                }
            }
            if !has_changed {
                scopes
                    .iter()
                    .for_each(|(scope, partitions)| has_changed |= search.rotate(*scope, partitions));
            }
        }
    }
}

impl Search<'_, '_> {
    fn counted_nodes(&self, at: usize) -> &[usize] {
        let replicas = &self.layout.replicas[at];
        &replicas[..if self.counted == Counted::Leaders { replicas.len().min(1) } else { replicas.len() }]
    }

    fn adjust_counts(&mut self, at: usize, delta: i64) {
        let topic = self.layout.cluster.partitions[at].topic;
        for node in self.counted_nodes(at).to_vec() {
            for scope in topic.map(Some).into_iter().chain([None]) {
                *self.counts.entry((scope, self.layout.shard(at, node))).or_default() += delta;
            }
        }
    }

    /// Returns half the amount by which a step lowers the sum of squares.
    fn gain(&self, scope: Scope, (from, to): Pair) -> i64 {
        let count = |shard| self.counts.get(&(scope, shard)).copied().unwrap_or(0);
        count(from) - count(to) - 1
    }

    fn may_move(&self, at: usize, (from, to): Pair) -> bool {
        let position = self.counted_nodes(at).iter().position(|node| *node == from);
        self.layout.is_free(at)
            && position.is_some_and(|position| self.layout.may_take_counted(at, position, self.counted, to))
    }

    fn hosted(&self, partitions: &[usize]) -> Hosted {
        let mut hosted = Hosted::new();
        for &at in partitions {
            let healthy = self.counted_nodes(at).iter().filter(|node| self.layout.is_healthy(**node));
            healthy.for_each(|node| hosted.entry(*node).or_default().push(at));
        }
        hosted
    }

    fn pairs(&self, hosted: &Hosted) -> Vec<Pair> {
        let pairs = hosted.keys().flat_map(|from| self.layout.healthy.iter().map(move |to| (*from, *to)));
        pairs.filter(|(from, to)| from != to).collect()
    }

    fn candidates(&self, hosted: &Hosted, (from, to): Pair) -> Candidates {
        let mut found = Candidates::new();
        for &at in hosted.get(&from).into_iter().flatten().filter(|at| self.may_move(**at, (from, to))) {
            found.entry((self.layout.shard(at, from), self.layout.shard(at, to))).or_default().push(at);
        }
        found
    }

    /// Takes the candidate with the highest gain. When balancing over all topics, skips candidates that would
    /// unbalance their own topic.
    fn take_best(&self, scope: Scope, nodes: Pair, candidates: &mut Candidates) -> Option<(usize, i64)> {
        loop {
            candidates.retain(|_, partitions| !partitions.is_empty());
            let best = candidates.iter_mut().max_by_key(|(shards, _)| self.gain(scope, **shards))?;
            let (shards, at) = (*best.0, best.1.pop()?);
            let keeps_topic_even = || {
                self.gain(self.layout.cluster.partitions[at].topic, shards) >= 0
                    && self.layout.keeps_topic_even(at, self.counted, nodes)
            };
            if self.may_move(at, nodes) && (scope.is_some() || keeps_topic_even()) {
                return Some((at, self.gain(scope, shards)));
            }
        }
    }

    fn apply_move(&mut self, at: usize, (from, to): Pair) {
        self.adjust_counts(at, -1);
        if let Some(position) = self.layout.replicas[at].iter().position(|node| *node == from) {
            self.layout.place(at, position, to, Reason::Count);
        }
        self.adjust_counts(at, 1);
    }

    /// Undoes the last move, which was one of this partition.
    fn undo(&mut self, at: usize) {
        self.adjust_counts(at, -1);
        self.layout.undo_to(self.layout.history.len() - 1);
        self.adjust_counts(at, 1);
    }

    /// Moves partitions between two nodes as long as that improves the balance. A move that would make the nodes less even is
    /// paired with one in the opposite direction. Returns whether anything moved.
    fn exchange(&mut self, scope: Scope, hosted: &Hosted, (from, to): Pair) -> bool {
        let mut forward_candidates = self.candidates(hosted, (from, to));
        let mut reverse_candidates = None;
        let mut has_changed = false;
        while let Some((at, gain)) =
            self.take_best(scope, (from, to), &mut forward_candidates).filter(|(_, gain)| *gain > 0)
        {
            let keeps_nodes_even = self.layout.gain(None, self.counted, (from, to)) >= 0.0
                && self.layout.keeps_topic_even(at, self.counted, (from, to));
            self.apply_move(at, (from, to));
            if !keeps_nodes_even {
                let reverse_candidates =
                    reverse_candidates.get_or_insert_with(|| self.candidates(hosted, (to, from)));
                let other = self.take_best(scope, (to, from), reverse_candidates);
                let Some((other, _)) = other.filter(|(_, other_gain)| gain + other_gain > 0) else {
                    self.undo(at);
                    break;
                };
                self.apply_move(other, (to, from));
            }
            has_changed = true;
        }
        has_changed
    }

    /// Moves one partition from each node of a ring to the next, if a ring with a positive gain exists.
    /// Returns whether anything moved.
    fn rotate(&mut self, scope: Scope, partitions: &[usize]) -> bool {
        let hosted = self.hosted(partitions);
        let pairs = self.pairs(&hosted);
        let best =
            |search: &Self, nodes| search.take_best(scope, nodes, &mut search.candidates(&hosted, nodes));
        let gains: Vec<_> = pairs.iter().filter_map(|pair| Some((*pair, best(self, *pair)?.1))).collect();
        if gains.iter().all(|(_, gain)| *gain <= 0) {
            return false;
        }
        let cycle = find_positive_cycle(&gains);
        let (mut moved, mut total) = (Vec::new(), 0);
        for &nodes in &cycle {
            let Some((at, gain)) = best(self, nodes) else { break };
            self.apply_move(at, nodes);
            moved.push(at);
            total += gain;
        }
        let has_gained = moved.len() == cycle.len() && total > 0;
        if !has_gained {
            moved.into_iter().rev().for_each(|at| self.undo(at));
        }
        has_gained
    }
}

/// Finds steps between nodes that form a ring with a positive total gain, using Bellman-Ford. Returns an
/// empty list if there is no such ring.
fn find_positive_cycle(gains: &[(Pair, i64)]) -> Vec<Pair> {
    let mut totals: BTreeMap<usize, i64> =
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
    let next = |(from, _): &Pair| (*from != start).then(|| (predecessors[from], *from));
    std::iter::successors(Some((predecessors[&start], start)), next).collect()
}
