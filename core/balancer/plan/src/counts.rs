//! The last goal: numbers of replicas and of leaders in proportion to the nodes' sizes. The smallest replicas move.

use crate::Reason;
use crate::layout::{Layout, cheapest, sort_descending};
use crate::load::TARGET;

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
            for (kind, is_started) in is_started.iter_mut().enumerate() {
                let before = self.history.len();
                // A plan that moves anything also does what noise could otherwise start later.
                let load_factor = if before > 0 { TARGET } else { TO_START.load_factor };
                self.even_out(
                    kind,
                    &if *is_started { TO_CONTINUE } else { Limits { load_factor, ..TO_START } },
                );
                *is_started |= self.history.len() > before;
            }
            if self.history.len() == length {
                return;
            }
        }
    }

    /// `kind` is 0 for replicas and 1 for leaders.
    fn even_out(&mut self, kind: usize, limits: &Limits) {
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
            let partitions = &self.cluster.partitions;
            let load_of = |index: usize, position| {
                if kind == 0 { partitions[index].load_at(position) } else { partitions[index].leader_load }
            };
            let lightest = hosted
                .iter()
                .map(|&(index, position)| load_of(index, position))
                .fold(f64::INFINITY, f64::min);
            let fits = |layout: &Self, resource: usize, load: f64| {
                load == 0.0
                    || layout.loads[resource] + load <= limits.load_factor * layout.fair_load(resource)
            };
            takers.retain(|node| fits(self, *node, lightest / self.size(*node)));
            sort_descending(&mut hosted, |&(index, position)| {
                if kind == 0 { self.copy_cost(index, position) } else { load_of(index, 0) }
            });
            for (index, position) in hosted.into_iter().rev() {
                if density(self, source, 0.0) <= average {
                    break;
                }
                let load = load_of(index, position);
                let cost = |node| {
                    (fits(self, node, load / self.size(node)) && is_emptier(self, node))
                        .then(|| density(self, node, 0.0))
                };
                let is_allowed = |node| {
                    fits(self, self.shard(index, node), load)
                        && if kind == 0 {
                            self.may_take(index, position, node, Reason::Count)
                        } else {
                            self.is_healthy(node)
                        }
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
