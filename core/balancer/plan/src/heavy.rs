//! Places the busiest partitions again, the heaviest first, as if the lighter ones did not exist. Single moves cannot
//! separate two heavy partitions while light ones fill every other node. `load.rs` then moves those out of the way.

use crate::Reason;
use crate::layout::{Layout, cheapest, highest};

const HEAVY_PARTITIONS_MAX: usize = 5_000;

/// For each round, the ratio up to which a replica stays where it is.
const TOLERANCES: [f64; 6] = [1.1, 0.9, 0.0, 1.0, 0.7, 1.15];

impl Layout<'_> {
    /// A small cluster has few good assignments, but allows many attempts.
    pub(crate) fn repacking_rounds(&self) -> usize {
        (100_000 / (self.replicas.len() + self.loads.len() + 1)).clamp(2, 4 * TOLERANCES.len())
    }

    /// Returns the load of the lightest of them.
    pub(crate) fn repack_heavy_partitions(&mut self, round: usize) -> f64 {
        let (partitions, mut heavy_loads) = (&self.cluster.partitions, self.bounds.fixed.clone());
        let load_min = self
            .healthy
            .iter()
            .map(|node| self.size(*node) * self.unit(false))
            .fold(self.unit(true), f64::min)
            / 12.0;
        let heavy = self
            .bounds
            .busiest
            .iter()
            .copied()
            .filter(|index| self.is_free(*index) && partitions[*index].load_at(0) > load_min);
        let mut heavy: Vec<usize> = heavy.take(HEAVY_PARTITIONS_MAX).collect();
        let lightest = heavy.last().map_or(f64::MAX, |index| partitions[*index].load_at(0));
        // Later rounds vary the order.
        heavy.chunks_mut(1 + round / TOLERANCES.len()).for_each(<[usize]>::reverse);
        for index in heavy {
            for position in 0..self.replicas[index].len() {
                let load_on = |layout: &Self, node| {
                    partitions[index].load_at(position) - layout.fixed_load(index, node)
                };
                let open = &self.replicas[index][position..];
                let cost = |node| {
                    let [ratio, actual] = [&heavy_loads, &self.loads]
                        .map(|loads| highest(self.ratios_with(loads, index, node, load_on(self, node))));
                    Some((
                        ratio.max(TOLERANCES[round % TOLERANCES.len()]),
                        !open.contains(&node),
                        node != open[0],
                        actual,
                    ))
                };
                let replaced_by = |node| {
                    (position..position + open.len()).find(|at| self.may_take(index, *at, node, Reason::Load))
                };
                let node =
                    cheapest(&self.healthy, cost, |node| open.contains(&node) || replaced_by(node).is_some())
                        .unwrap_or(open[0]);
                for at in replaced_by(node).into_iter().chain([position]) {
                    self.place(index, at, node, Reason::Load);
                }
                self.add_load(&mut heavy_loads, index, node, load_on(self, node));
            }
        }
        lightest
    }
}
