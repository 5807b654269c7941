//! Lower bounds for the load of the busiest healthy node and shard. No assignment can do better than:
//!
//! - the average, also within a rack, and without the largest nodes, each of which takes only one replica of a partition
//! - the load that cannot leave, plus one leader where that fits best
//! - the replicas that must share a place because there are more of them than places
//!
//! A partition's shard is its Raft group id modulo the node's shard count. So the partitions and shards form *classes*,
//! as many as the greatest common divisor of the shard counts, and the bounds also hold within each class.

use crate::layout::{Layout, highest, sort_descending};

/// Number of the busiest partitions that are tried on every node.
const TRIED_PARTITIONS: usize = 500;

#[derive(Default)]
pub(crate) struct Bounds {
    /// For nodes and for shards.
    pub(crate) lowest: [f64; 2],
    pub(crate) average: f64,
    pub(crate) largest_size: f64,
    /// For each resource, the load that cannot leave it, and a load that is never too high for it.
    pub(crate) fixed: Vec<f64>,
    pub(crate) fair: Vec<f64>,
    /// The partitions that have load, the busiest first.
    pub(crate) busiest: Vec<usize>,
    /// The healthy nodes of each rack.
    racks: Vec<Vec<usize>>,
}

fn common_divisor(one: usize, other: usize) -> usize {
    if other == 0 { one } else { common_divisor(other, one % other) }
}

impl Layout<'_> {
    pub(crate) fn compute_bounds(&mut self) {
        let (nodes, partitions) = (&self.cluster.nodes, &self.cluster.partitions);
        self.bounds.racks = vec![Vec::new(); nodes.iter().map(|node| node.rack + 1).max().unwrap_or(0)];
        self.healthy.iter().for_each(|node| self.bounds.racks[nodes[*node].rack].push(*node));
        let mut busiest: Vec<usize> =
            (0..partitions.len()).filter(|index| partitions[*index].load_at(0) > 0.0).collect();
        let class_count = self.healthy.iter().map(|node| nodes[*node].shards).fold(0, common_divisor).max(1);
        let (mut fixed, mut classes) = (vec![0.0; self.loads.len()], vec![Vec::new(); class_count]);
        for &index in &busiest {
            classes[partitions[index].group as usize % class_count].push(index);
            self.replicas[index]
                .iter()
                .for_each(|node| self.add_load(&mut fixed, index, *node, self.fixed_load(index, *node)));
        }
        let sizes = || self.healthy.iter().map(|node| self.size(*node));
        let (shard_count, largest_size) = (sizes().sum::<f64>(), highest(sizes()).max(1.0));
        let average = self.average_bound(&busiest);
        let class_averages: Vec<f64> =
            classes.iter().map(|class| self.average_bound(class) * class_count as f64).collect();
        let mut lowest = [
            average.max(self.sharing_bound(&busiest, self.healthy.len()) / largest_size),
            highest(
                classes
                    .iter()
                    .map(|class| self.sharing_bound(class, shard_count as usize / class_count))
                    .chain(class_averages.clone()),
            ),
        ];
        let mut raise = |loads: [f64; 2]| {
            lowest = [lowest[0].max(loads[0]), highest([lowest[0], lowest[1], loads[0], loads[1]])]
        };
        self.healthy
            .iter()
            .for_each(|node| raise([fixed[*node], highest(self.shards(*node).map(|shard| fixed[shard]))]));
        sort_descending(&mut busiest, |index| partitions[*index].load_at(0));
        for &index in busiest.iter().filter(|index| self.is_free(**index)).take(TRIED_PARTITIONS) {
            self.best_places(&fixed, index).into_iter().for_each(&mut raise);
        }
        // Otherwise one very busy partition would excuse any imbalance among the others.
        let mut fair = vec![average.max(lowest[0] / 2.0); nodes.len()];
        let shards = nodes.iter().flat_map(|node| 0..node.shards);
        fair.extend(
            shards.map(|shard| highest([average, class_averages[shard % class_count], lowest[1] / 2.0])),
        );
        self.bounds = Bounds {
            lowest,
            average,
            largest_size,
            fixed,
            fair,
            busiest,
            ..std::mem::take(&mut self.bounds)
        };
    }

    /// Returns the racks that have a node which could take over a replica.
    fn open_racks(&self, partition: usize, position: usize) -> impl Iterator<Item = usize> {
        (0..self.bounds.racks.len()).filter(move |rack| {
            let node = self.bounds.racks[*rack].iter().find(|node| !self.replicas[partition].contains(node));
            node.is_some_and(|node| self.keeps_spread(partition, position, *node))
        })
    }

    /// Returns the part of a partition's load that cannot leave a node.
    pub(crate) fn fixed_load(&self, index: usize, node: usize) -> f64 {
        let partition = &self.cluster.partitions[index];
        match self.replicas[index].iter().position(|other| *other == node) {
            Some(position) if !self.is_free(index) => partition.load_at(position),
            Some(position) if self.open_racks(index, position).next().is_none() => partition.replica_load,
            _ => 0.0,
        }
    }

    /// Returns the loads of a node and a shard that the leader, and the worst placed replica, cause at least.
    fn best_places(&self, fixed: &[f64], index: usize) -> [[f64; 2]; 2] {
        [0, self.replicas[index].len() - 1].map(|position| {
            let mut loads = [Vec::new(), Vec::new()];
            for &node in &self.healthy {
                let load = self.cluster.partitions[index].load_at(position) - self.fixed_load(index, node);
                loads[0].push(fixed[node] + load / self.size(node));
                loads[1].push(fixed[self.shard(index, node)] + load);
            }
            loads.map(|mut loads| {
                loads.sort_by(f64::total_cmp);
                loads.get(position).copied().unwrap_or(0.0)
            })
        })
    }

    /// Returns the position and load of each replica on a healthy node.
    fn healthy_replicas(&self, index: usize) -> impl Iterator<Item = (usize, f64)> {
        let positions = (0..self.replicas[index].len())
            .filter(move |position| self.is_healthy(self.replicas[index][*position]));
        positions.map(move |position| (position, self.cluster.partitions[index].load_at(position)))
    }

    fn average_bound(&self, partitions: &[usize]) -> f64 {
        let (mut by_rank, mut by_rack) = (vec![0.0; self.healthy.len()], vec![0.0; self.bounds.racks.len()]);
        for &index in partitions {
            for (rank, (position, load)) in self.healthy_replicas(index).enumerate() {
                by_rank[rank] += load;
                let rack = self.cluster.nodes[self.replicas[index][position]].rack;
                if self.open_racks(index, position).all(|open| open == rack) {
                    by_rack[rack] += self.cluster.partitions[index].replica_load;
                }
            }
        }
        let mut nodes = self.healthy.clone();
        sort_descending(&mut nodes, |node| self.size(*node));
        let per_shard = |load: f64, nodes: &[usize]| {
            load / nodes.iter().map(|node| self.size(*node)).sum::<f64>().max(1.0)
        };
        let ranks = (0..nodes.len())
            .take_while(|rank| by_rank[*rank] > 0.0)
            .map(|rank| per_shard(by_rank[rank..].iter().sum(), &nodes[rank..]));
        highest(
            ranks.chain(by_rack.iter().zip(&self.bounds.racks).map(|(load, nodes)| per_shard(*load, nodes))),
        )
    }

    /// Of the `k * places + 1` busiest replicas, `k + 1` share a place.
    fn sharing_bound(&self, partitions: &[usize], places: usize) -> f64 {
        let mut loads: Vec<f64> =
            partitions.iter().flat_map(|index| self.healthy_replicas(*index)).map(|(_, load)| load).collect();
        loads.sort_unstable_by(|one, other| other.total_cmp(one));
        highest(
            (0..8).filter_map(|k| Some(loads.get((k * places).checked_sub(k)?..=k * places)?.iter().sum())),
        )
    }
}
