//! The goal of even load. Loads are compared as ratios to their lower bounds.
//!
//! The stages cost more and more: leader changes, then copies, then new places for the busiest partitions. A stage runs
//! only if the earlier ones were not enough, and is undone if it gains little.

use crate::layout::{Layout, cheapest, highest, sort_descending};
use crate::{LOAD_MIN, Reason};

/// The ratio at which a resource stops shedding load.
pub(crate) const TARGET: f64 = 1.05;
/// A move must leave its destination this much below the ratio that its source had.
const MARGIN: f64 = 0.02;
const PASSES_MAX: usize = 10;

/// What makes a change worthwhile.
struct Thresholds {
    /// The highest ratio must be above `peak`, and fall by the share `gain`.
    peak: f64,
    gain: f64,
    /// Or the crowding or the idleness must fall by this much.
    relief: f64,
}

const FOR_PLAN: Thresholds = Thresholds { peak: 1.2, gain: 0.05, relief: 0.25 };
const FOR_STAGE: Thresholds = Thresholds { peak: 1.12, gain: 0.015, relief: 0.1 };

/// How uneven the load is.
#[derive(Clone, Copy, Default)]
struct Imbalance {
    /// The highest ratio of a node and of a shard.
    peaks: [f64; 2],
    /// The sum of the ratios by which shards far exceed their fair load.
    crowding: f64,
    /// The sum of the shares by which nodes stay below half of the average.
    idleness: f64,
}

impl Imbalance {
    fn exceeds(self, thresholds: &Thresholds) -> bool {
        Self::default().improves_on(self, thresholds)
    }

    fn improves_on(self, before: Self, &Thresholds { peak, gain, relief }: &Thresholds) -> bool {
        let has_lower_peak =
            |kind: usize| before.peaks[kind] > peak && self.peaks[kind] <= before.peaks[kind] * (1.0 - gain);
        let is_relieved = |now: f64, before: f64| before - now >= relief * before.max(1.0);
        highest(self.peaks) <= highest(before.peaks).max(TARGET) + MARGIN
            && (has_lower_peak(0)
                || has_lower_peak(1)
                || is_relieved(self.crowding, before.crowding)
                || is_relieved(self.idleness, before.idleness))
    }
}

impl Layout<'_> {
    /// A plan that `moves_anyway` also does what noise could otherwise start later.
    pub(crate) fn balance_load(&mut self, moves_anyway: bool) {
        let start = self.history.len();
        self.attempt(if moves_anyway { &FOR_STAGE } else { &FOR_PLAN }, |layout| {
            layout.attempt(&FOR_STAGE, |layout| layout.spread(&[false], f64::MAX));
            layout.attempt(&FOR_STAGE, |layout| layout.spread(&[true, false], f64::MAX));
            for round in 0..layout.repacking_rounds() {
                if highest(layout.imbalance().peaks) <= FOR_STAGE.peak {
                    break;
                }
                layout.attempt(&FOR_STAGE, |layout| {
                    let heavy_load = layout.repack_heavy_partitions(round);
                    layout.spread(&[false, true], heavy_load);
                    layout.spread(&[false, true], f64::MAX);
                });
            }
            layout.undo_needless_moves(start);
        });
    }

    fn attempt(&mut self, thresholds: &Thresholds, change: impl FnOnce(&mut Self)) {
        let (before, length) = (self.imbalance(), self.history.len());
        if before.exceeds(thresholds) {
            change(self);
            if !self.imbalance().improves_on(before, thresholds) {
                self.undo_to(length);
            }
        }
    }

    fn imbalance(&self) -> Imbalance {
        let mut found = Imbalance::default();
        for resource in (0..self.loads.len()).filter(|resource| self.is_healthy(self.owners[*resource])) {
            let peak = &mut found.peaks[usize::from(self.is_shard(resource))];
            *peak = peak.max(self.ratio(resource));
            if self.is_shard(resource) {
                found.crowding += self.excess(resource, 1.3) / self.unit(true);
            } else if self.bounds.average > LOAD_MIN {
                found.idleness += (0.5 - self.loads[resource] / self.bounds.average).max(0.0);
            }
        }
        found
    }

    /// Returns the load of a resource above a multiple of what is fair or unavoidable.
    fn excess(&self, resource: usize, factor: f64) -> f64 {
        let (load, fair) = (self.loads[resource], self.fair_load(resource));
        if load <= factor * fair {
            return 0.0;
        }
        let heaviest = highest(
            self.hosted(resource)
                .into_iter()
                .map(|(index, position)| self.cluster.partitions[index].load_at(position)),
        );
        (load
            - factor
                * fair.max(heaviest / if self.is_shard(resource) { 1.0 } else { self.bounds.largest_size }))
        .max(0.0)
    }

    pub(crate) fn fair_load(&self, resource: usize) -> f64 {
        highest([self.bounds.fair[resource], self.bounds.fixed[resource], LOAD_MIN])
    }

    /// Relieves the busiest resources first. Each entry of `kinds` is a step that copies replicas or changes leaders.
    /// Partitions with at least `heavy_load` stay.
    fn spread(&mut self, kinds: &[bool], heavy_load: f64) {
        let mut resources: Vec<usize> =
            (0..self.loads.len()).filter(|resource| self.is_healthy(self.owners[*resource])).collect();
        for _ in 0..PASSES_MAX {
            let length = self.history.len();
            for copies in kinds {
                sort_descending(&mut resources, |resource| self.ratio(*resource));
                resources.iter().for_each(|resource| self.relieve(*resource, *copies, heavy_load));
            }
            if self.history.len() == length {
                return;
            }
        }
    }

    fn relieve(&mut self, resource: usize, copies: bool, heavy_load: f64) {
        let mut excess =
            self.excess(resource, TARGET) * if self.is_shard(resource) { 1.0 } else { self.size(resource) };
        if excess == 0.0 {
            return;
        }
        let (partitions, mut hosted) = (&self.cluster.partitions, self.hosted(resource));
        let load_of = |index: usize, position| {
            partitions[index].load_at(position) - if copies { 0.0 } else { partitions[index].replica_load }
        };
        // Together, the lightest replicas would gain next to nothing.
        let load_min = self.loads[resource].max(excess) / (20 * hosted.len()) as f64;
        hosted.retain(|&(index, position)| {
            self.is_free(index)
                && partitions[index].load_at(0) < heavy_load
                && load_of(index, position) > load_min
        });
        sort_descending(&mut hosted, |&(index, position)| {
            // Of the replicas that suffice alone, the lighter ones are easier to place.
            let load = load_of(index, position);
            load.min(excess * (0.9 + 0.1 * excess / load))
                / if copies { self.copy_cost(index, position) } else { 1.0 }
        });
        let (mut failures, mut load_max) = (0, f64::INFINITY);
        for (index, position) in hosted {
            let load = load_of(index, position);
            match (excess > 0.0 && load < load_max)
                .then(|| self.destination(resource, index, copies.then_some(position), load))
            {
                Some(Some(node)) => {
                    self.place(index, position, node, Reason::Load);
                    (excess, failures) = (excess - load, 0);
                }
                // Trying every node for every replica would take too long in a large cluster.
                Some(None) if copies && failures * self.healthy.len() > 2_000 => {
                    (failures, load_max) = (0, load / 2.0)
                }
                Some(None) => failures += 1,
                None => {}
            }
        }
    }

    /// Returns the best node for the replica at a position, or for the leadership.
    fn destination(&self, source: usize, index: usize, position: Option<usize>, load: f64) -> Option<usize> {
        let mut limits = [(self.ratio(source) - MARGIN).max(TARGET); 2];
        limits[usize::from(self.is_shard(source))] = self.ratio(source) - MARGIN;
        let cost = |node| {
            let [of_node, of_shard] = self.ratios_with(&self.loads, index, node, load);
            (of_node < limits[0] && of_shard < limits[1]).then_some(of_node.powi(4) + of_shard.powi(4))
        };
        match position {
            Some(position) => {
                cheapest(&self.healthy, cost, |node| self.may_take(index, position, node, Reason::Load))
            }
            None => cheapest(&self.replicas[index][1..], cost, |node| self.is_healthy(node)),
        }
    }

    /// Later moves often make an earlier one unnecessary.
    fn undo_needless_moves(&mut self, start: usize) {
        let mut changes = self.history[start..].to_vec();
        changes.sort_by_key(|change| change.partition);
        changes.dedup_by_key(|change| change.partition);
        sort_descending(&mut changes, |change| self.cluster.partitions[change.partition].bytes);
        for change in changes
            .into_iter()
            .filter(|change| change.replicas == self.cluster.partitions[change.partition].replicas)
        {
            let resources =
                change.replicas.iter().flat_map(|node| [*node, self.shard(change.partition, *node)]);
            let limits: Vec<_> = resources
                .map(|one| (one, (self.loads[one] + 1.0).max(TARGET * self.fair_load(one))))
                .collect();
            self.assign(change.partition, change.replicas, Reason::Load);
            if limits.iter().any(|(resource, limit)| self.loads[*resource] > *limit) {
                self.undo_to(self.history.len() - 1);
            }
        }
    }
}
