//! The last goal: numbers of replicas and of leaders in proportion to the nodes' sizes, for each topic and in all. The smallest replicas move.

use crate::Reason;
use crate::layout::{Layout, cheapest, sort_descending};
use crate::load::TARGET;
use crate::topics::Counted;

/// The conditions for a move.
struct Limits {
    /// The source must have this many times the destination's count.
    count_factor: f64,
    /// The destination must stay below this multiple of its fair load.
    load_factor: f64,
}

const TO_START: Limits = Limits { count_factor: 1.25, load_factor: 0.85 };
const TO_CONTINUE: Limits = Limits { count_factor: 1.05, load_factor: TARGET };
const PASSES_MAX: usize = 20;

impl Layout<'_> {
    pub(crate) fn balance_counts(&mut self) {
        let mut is_started = [false; 2];
        for _ in 0..PASSES_MAX {
            let length = self.history.len();
            for (counted, is_started) in
                [Counted::Replicas, Counted::Leaders].into_iter().zip(&mut is_started)
            {
                let before = self.history.len();
                // A plan that moves anything also does what noise could otherwise start later.
                let load_factor = if before > 0 { TARGET } else { TO_START.load_factor };
                let limits = if *is_started { TO_CONTINUE } else { Limits { load_factor, ..TO_START } };
                self.spread_topics(counted, &|layout, index, position, to| {
                    let (topic, from) =
                        (layout.cluster.partitions[index].topic, layout.replicas[index][position]);
                    let density = |node| layout.count(topic, counted, node) / layout.size(node);
                    let load = layout.counted_load(index, position, counted);
                    density(from) > limits.count_factor * density(to)
                        && layout.fits(to, load / layout.size(to), &limits)
                        && layout.fits(layout.shard(index, to), load, &limits)
                });
                self.even_out(counted, &limits);
                *is_started |= self.history.len() > before;
            }
            if self.history.len() == length {
                return;
            }
        }
    }

    /// Returns the load that moves with a replica or a leadership.
    fn counted_load(&self, index: usize, position: usize, counted: Counted) -> f64 {
        let partition = &self.cluster.partitions[index];
        if counted == Counted::Replicas { partition.load_at(position) } else { partition.leader_load }
    }

    fn fits(&self, resource: usize, load: f64, limits: &Limits) -> bool {
        load == 0.0 || self.loads[resource] + load <= limits.load_factor * self.fair_load(resource)
    }

    fn even_out(&mut self, counted: Counted, limits: &Limits) {
        let kind = counted as usize;
        let sum = |value: &dyn Fn(usize) -> f64| self.healthy.iter().map(|node| value(*node)).sum::<f64>();
        let (average, mut sources) =
            (sum(&|node| self.counts[node][kind]) / sum(&|node| self.size(node)), self.healthy.clone());
        let density = |layout: &Self, node: usize, change: f64| {
            (layout.counts[node][kind] + change) / layout.size(node)
        };
        sort_descending(&mut sources, |node| density(self, *node, 0.0));
        for source in sources {
            let is_emptier = |layout: &Self, node| {
                density(layout, source, 0.0) > average.max(limits.count_factor * density(layout, node, 0.0))
                    && density(layout, node, 1.0) <= density(layout, source, -1.0)
                    && density(layout, node, 0.0) < average
            };
            let mut takers: Vec<usize> =
                self.healthy.iter().copied().filter(|node| is_emptier(self, *node)).collect();
            let mut hosted = if takers.is_empty() { Vec::new() } else { self.hosted(source) };
            hosted.retain(|&(index, position)| self.is_free(index) && (kind == 0 || position == 0));
            let lightest = hosted
                .iter()
                .map(|&(index, position)| self.counted_load(index, position, counted))
                .fold(f64::INFINITY, f64::min);
            takers.retain(|node| self.fits(*node, lightest / self.size(*node), limits));
            sort_descending(&mut hosted, |&(index, position)| {
                if kind == 0 { self.copy_cost(index, position) } else { self.counted_load(index, 0, counted) }
            });
            for (index, position) in hosted.into_iter().rev() {
                if density(self, source, 0.0) <= average {
                    break;
                }
                let load = self.counted_load(index, position, counted);
                let cost = |node| {
                    (self.fits(node, load / self.size(node), limits) && is_emptier(self, node))
                        .then(|| density(self, node, 0.0))
                };
                let is_allowed = |node| {
                    self.fits(self.shard(index, node), load, limits)
                        && self.may_take_counted(index, position, counted, node)
                        && self.keeps_topic_even(index, counted, (source, node))
                };
                if let Some(node) =
                    cheapest(if kind == 0 { &takers } else { &self.replicas[index] }, cost, is_allowed)
                {
                    self.place(index, position, node, Reason::Count);
                }
            }
        }
    }
}
