//! Spreads each topic's replicas and leaders over the healthy nodes, in proportion to their sizes.
//!
//! A node's *share* of a count is rarely whole, so both neighbouring numbers are even. The imbalance is the sum of the squared
//! distances from them. Invariant: every move lowers the imbalance of its scope, and none raises that of its topic.

use std::collections::{BTreeMap, VecDeque};

use crate::Reason;
use crate::layout::{Layout, cheapest, highest};

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Counted {
    Replicas,
    Leaders,
}

/// A topic, or `None` for all of them.
pub(crate) type Scope = Option<usize>;

/// A further condition for giving a partition's position to a node.
pub(crate) type Condition<'c> = &'c dyn Fn(&Layout<'_>, usize, usize, usize) -> bool;

impl Layout<'_> {
    pub(crate) fn count(&self, scope: Scope, counted: Counted, node: usize) -> f64 {
        match scope {
            Some(topic) => {
                self.topic_counts.get(&(topic, node)).map_or(0.0, |counts| counts[counted as usize])
            }
            None => self.counts[node][counted as usize],
        }
    }

    /// Returns by how much the imbalance falls if a node's count changes.
    pub(crate) fn node_gain(&self, scope: Scope, counted: Counted, node: usize, change: f64) -> f64 {
        let total =
            scope.map_or(self.healthy_counts, |topic| self.healthy_topic_counts[topic])[counted as usize];
        let (share, count) = (total * self.size(node) / self.healthy_size, self.count(scope, counted, node));
        let imbalance = |count: f64| (count - share.ceil()).max(share.floor() - count).max(0.0).powi(2);
        imbalance(count) - imbalance(count + change)
    }

    pub(crate) fn gain(&self, scope: Scope, counted: Counted, (from, to): (usize, usize)) -> f64 {
        self.node_gain(scope, counted, from, -1.0) + self.node_gain(scope, counted, to, 1.0)
    }

    /// Returns whether a move leaves the partition's topic at least as even as it is.
    pub(crate) fn keeps_topic_even(&self, partition: usize, counted: Counted, nodes: (usize, usize)) -> bool {
        self.cluster.partitions[partition]
            .topic
            .is_none_or(|topic| self.gain(Some(topic), counted, nodes) >= 0.0)
    }

    /// Returns whether a node may take over a replica or a leadership for the sake of the counts.
    pub(crate) fn may_take_counted(
        &self,
        partition: usize,
        position: usize,
        counted: Counted,
        node: usize,
    ) -> bool {
        match counted {
            Counted::Replicas => self.may_take(partition, position, node, Reason::Count),
            Counted::Leaders => self.is_healthy(node) && self.replicas[partition][1..].contains(&node),
        }
    }

    /// Returns the partitions of each topic.
    pub(crate) fn topics(&self) -> Vec<Vec<usize>> {
        let mut topics = vec![Vec::new(); self.healthy_topic_counts.len()];
        for (index, partition) in self.cluster.partitions.iter().enumerate() {
            partition.topic.into_iter().for_each(|topic| topics[topic].push(index));
        }
        topics
    }

    /// Returns the topics that may be uneven, each with its partitions. For a small topic, that costs no look at the other nodes.
    fn uneven_topics(&self, counted: Counted) -> Vec<(usize, Vec<usize>)> {
        let size_max = highest(self.healthy.iter().map(|node| self.size(*node)));
        let may_be_uneven = |(topic, partitions): &(usize, Vec<usize>)| {
            let mut hosts = partitions.iter().flat_map(|index| &self.replicas[*index]);
            partitions.len() > 1
                && (self.healthy_topic_counts[*topic][counted as usize] * size_max >= self.healthy_size
                    || hosts.any(|node| self.count(Some(*topic), counted, *node) > 1.0))
        };
        self.topics().into_iter().enumerate().filter(may_be_uneven).collect()
    }

    pub(crate) fn spread_topics(&mut self, counted: Counted, may_move: Condition<'_>) {
        for (topic, partitions) in self.uneven_topics(counted) {
            self.spread_scope(Some(topic), &partitions, counted, may_move);
        }
    }

    /// Evens out each topic and then their sum, as far as racks and disks allow.
    pub(crate) fn spread_exactly(&mut self, counted: Counted) {
        let spread = |layout: &mut Self, scope, partitions: &[usize]| {
            layout.spread_scope(scope, partitions, counted, &|_, _, _, _| true);
            while counted == Counted::Leaders && layout.pass_leaders_along(scope, partitions) {}
        };
        loop {
            for (topic, partitions) in self.uneven_topics(counted) {
                spread(self, Some(topic), &partitions);
            }
            let length = self.history.len();
            spread(self, None, &Vec::from_iter(0..self.replicas.len()));
            if self.history.len() == length {
                return;
            }
        }
    }

    /// Evens out two nodes that share no suitable partition, by a chain in which each node passes a leadership to the next. Returns
    /// whether it has found one.
    fn pass_leaders_along(&mut self, scope: Scope, partitions: &[usize]) -> bool {
        let (counted, mut led) = (Counted::Leaders, BTreeMap::<usize, Vec<usize>>::new());
        for &index in partitions.iter().filter(|index| self.is_free(**index)) {
            led.entry(self.replicas[index][0]).or_default().push(index);
        }
        let gain_max =
            self.healthy.iter().map(|to| self.node_gain(scope, counted, *to, 1.0)).fold(f64::MIN, f64::max);
        for &source in led.keys() {
            if !self.is_healthy(source) || self.node_gain(scope, counted, source, -1.0) + gain_max <= 0.0 {
                continue;
            }
            let is_link = |layout: &Self, index, nodes| {
                scope.is_some() || layout.keeps_topic_even(index, counted, nodes)
            };
            // A breadth-first search. Each node that it reaches has the partition whose leadership it would get.
            let (mut reached, mut queue) = (BTreeMap::new(), VecDeque::from([source]));
            while let Some(from) = queue.pop_front() {
                for (index, to) in led
                    .get(&from)
                    .into_iter()
                    .flatten()
                    .flat_map(|index| self.replicas[*index].iter().map(|to| (*index, *to)))
                {
                    if to != source
                        && self.is_healthy(to)
                        && !reached.contains_key(&to)
                        && is_link(self, index, (from, to))
                    {
                        reached.insert(to, index);
                        queue.push_back(to);
                    }
                }
            }
            let Some(mut to) =
                reached.keys().copied().find(|to| self.gain(scope, counted, (source, *to)) > 0.0)
            else {
                continue;
            };
            let length = self.history.len();
            while let Some(&index) =
                reached.get(&to).filter(|index| is_link(self, **index, (self.replicas[**index][0], to)))
            {
                let from = self.replicas[index][0];
                self.place(index, 0, to, Reason::Count);
                to = from;
            }
            if to == source {
                return true;
            }
            self.undo_to(length);
        }
        false
    }

    fn spread_scope(
        &mut self,
        scope: Scope,
        partitions: &[usize],
        counted: Counted,
        may_move: Condition<'_>,
    ) {
        // Moves that help both of their nodes come first, because the others may need a second move.
        while self.spread_once(scope, partitions, counted, true, may_move)
            || self.spread_once(scope, partitions, counted, false, may_move)
        {}
    }

    /// Visits each replica once, the cheapest first. Returns whether any has moved.
    fn spread_once(
        &mut self,
        scope: Scope,
        partitions: &[usize],
        counted: Counted,
        helps_both: bool,
        may_move: Condition<'_>,
    ) -> bool {
        let helps =
            |layout: &Self, node, change| !helps_both || layout.node_gain(scope, counted, node, change) > 0.0;
        let removal_gains = self.healthy.iter().map(|node| self.node_gain(scope, counted, *node, -1.0));
        let removal_gain_max = removal_gains.fold(f64::MIN, f64::max);
        let mut takers = self.healthy.clone();
        takers.retain(|to| {
            helps(self, *to, 1.0) && removal_gain_max + self.node_gain(scope, counted, *to, 1.0) > 0.0
        });
        if takers.is_empty() {
            return false;
        }
        let positions = |index: usize| {
            let count = if counted == Counted::Leaders { 1 } else { self.replicas[index].len() };
            (0..count).map(move |position| (index, position))
        };
        let mut movable = Vec::from_iter(
            partitions.iter().copied().filter(|index| self.is_free(*index)).flat_map(positions),
        );
        movable.retain(|&(index, position)| {
            !self.only_redirects
                || !self.cluster.partitions[index].replicas.contains(&self.replicas[index][position])
        });
        movable
            .sort_by_cached_key(|&(index, position)| (self.copy_cost(index, position) as u64, position == 0));
        let length = self.history.len();
        for (index, position) in movable {
            let from = self.replicas[index][position];
            if !self.is_healthy(from) || !helps(self, from, -1.0) {
                continue;
            }
            let cost = |to| {
                let gain = self.gain(scope, counted, (from, to));
                (gain > 0.0 && to != from && helps(self, to, 1.0))
                    .then(|| (-gain, self.count(None, counted, to) / self.size(to)))
            };
            let is_allowed = |to| {
                self.may_take_counted(index, position, counted, to)
                    && self.keeps_topic_even(index, counted, (from, to))
                    && may_move(self, index, position, to)
            };
            let candidates = if counted == Counted::Leaders { &self.replicas[index] } else { &takers };
            if let Some(to) = cheapest(candidates, cost, is_allowed) {
                self.place(index, position, to, Reason::Count);
            }
        }
        self.history.len() > length
    }
}
