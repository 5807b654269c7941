//! The assignment that the planner changes, with the resulting loads, counts and disk use. Changes can be undone.
//!
//! A *resource* is a node or a shard. The nodes come first, and a node's load is the average of its shards.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use crate::bounds::Bounds;
use crate::{Cluster, LOAD_MIN, Mobility, Move, NodeState, Reason};

/// What a move costs apart from its bytes, as a number of bytes.
const MOVE_OVERHEAD_BYTES: f64 = 1e6;

/// The difference in their shares up to which two disks are equally full.
const EQUAL_DISKS: f64 = 0.02;

pub(crate) struct Layout<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) healthy: Vec<usize>,
    pub(crate) replicas: Vec<Vec<usize>>,
    pub(crate) bounds: Bounds,
    /// The load and the node of each resource.
    pub(crate) loads: Vec<f64>,
    pub(crate) owners: Vec<usize>,
    first_shards: Vec<usize>,
    /// The partitions that each shard has, or once had.
    hosted: Vec<Vec<usize>>,
    /// The numbers of replicas and of leaders of each node.
    pub(crate) counts: Vec<[f64; 2]>,
    /// Those numbers by topic and node.
    pub(crate) topic_counts: HashMap<(usize, usize), [f64; 2]>,
    /// Their sums over the healthy nodes: in all, and by topic.
    pub(crate) healthy_counts: [f64; 2],
    pub(crate) healthy_topic_counts: Vec<[f64; 2]>,
    pub(crate) healthy_size: f64,
    /// Whether the spreading of topics only redirects the replicas that the plan already copies.
    pub(crate) only_redirects: bool,
    /// The expected use of each disk. A replica that leaves still counts, because it may leave last.
    pub(crate) used_bytes: Vec<f64>,
    /// Each change, with the replicas before it.
    pub(crate) history: Vec<Move>,
}

impl<'a> Layout<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let nodes = &cluster.nodes;
        let (mut owners, mut first_shards) = (Vec::from_iter(0..nodes.len()), Vec::new());
        for (index, node) in nodes.iter().enumerate() {
            first_shards.push(owners.len());
            owners.resize(owners.len() + node.shards, index);
        }
        let mut layout = Self {
            cluster,
            healthy: (0..nodes.len()).filter(|node| nodes[*node].state == NodeState::Healthy).collect(),
            replicas: cluster.partitions.iter().map(|partition| partition.replicas.clone()).collect(),
            bounds: Bounds::default(),
            loads: vec![0.0; owners.len()],
            hosted: vec![Vec::new(); owners.len()],
            owners,
            first_shards,
            counts: vec![[0.0; 2]; nodes.len()],
            topic_counts: HashMap::new(),
            only_redirects: false,
            healthy_counts: [0.0; 2],
            healthy_topic_counts: vec![
                [0.0; 2];
                cluster
                    .partitions
                    .iter()
                    .filter_map(|one| one.topic)
                    .max()
                    .map_or(0, |last| last + 1)
            ],
            healthy_size: nodes
                .iter()
                .filter(|node| node.state == NodeState::Healthy)
                .map(|node| node.shards as f64)
                .sum(),
            used_bytes: nodes.iter().map(|node| node.used_bytes).collect(),
            history: Vec::new(),
        };
        for (index, partition) in cluster.partitions.iter().enumerate() {
            layout.account(index, 1.0);
            partition.replicas.iter().for_each(|node| layout.used_bytes[*node] += partition.growth_bytes);
        }
        layout
    }

    pub(crate) fn is_shard(&self, resource: usize) -> bool {
        resource >= self.first_shards.len()
    }

    pub(crate) fn is_healthy(&self, node: usize) -> bool {
        self.cluster.nodes[node].state == NodeState::Healthy
    }

    pub(crate) fn is_free(&self, partition: usize) -> bool {
        self.cluster.partitions[partition].mobility == Mobility::Free
    }

    pub(crate) fn size(&self, node: usize) -> f64 {
        self.cluster.nodes[node].shards as f64
    }

    pub(crate) fn shards(&self, node: usize) -> Range<usize> {
        self.first_shards[node]..self.first_shards[node] + self.cluster.nodes[node].shards
    }

    pub(crate) fn shard(&self, partition: usize, node: usize) -> usize {
        self.first_shards[node]
            + self.cluster.partitions[partition].group as usize % self.cluster.nodes[node].shards
    }

    /// Adds a load of a partition to a node and its shard.
    pub(crate) fn add_load(&self, loads: &mut [f64], partition: usize, node: usize, load: f64) {
        loads[node] += load / self.size(node);
        loads[self.shard(partition, node)] += load;
    }

    /// Returns the load that counts as 1 for nodes or for shards.
    pub(crate) fn unit(&self, is_shard: bool) -> f64 {
        self.bounds.lowest[usize::from(is_shard)].max(LOAD_MIN)
    }

    pub(crate) fn ratio(&self, resource: usize) -> f64 {
        self.loads[resource] / self.unit(self.is_shard(resource))
    }

    /// Returns the ratios of a node and of its shard with a further load.
    pub(crate) fn ratios_with(&self, loads: &[f64], partition: usize, node: usize, load: f64) -> [f64; 2] {
        [
            (loads[node] + load / self.size(node)) / self.unit(false),
            (loads[self.shard(partition, node)] + load) / self.unit(true),
        ]
    }

    /// Returns the partitions of a resource, each with the position of its replica.
    pub(crate) fn hosted(&self, resource: usize) -> Vec<(usize, usize)> {
        let shards = if self.is_shard(resource) { resource..resource + 1 } else { self.shards(resource) };
        let mut partitions = self.hosted[shards].concat();
        partitions.sort();
        partitions.dedup();
        let position = |partition: usize| {
            self.replicas[partition].iter().position(|node| *node == self.owners[resource])
        };
        partitions.into_iter().filter_map(|partition| Some((partition, position(partition)?))).collect()
    }

    /// Returns how many replicas other than the one at `position` are in a node's rack.
    pub(crate) fn rack_mates(&self, partition: usize, position: usize, node: usize) -> usize {
        let (nodes, replicas) = (&self.cluster.nodes, self.replicas[partition].iter().enumerate());
        replicas.filter(|(at, other)| *at != position && nodes[**other].rack == nodes[node].rack).count()
    }

    pub(crate) fn disk_share(&self, node: usize, further_bytes: f64) -> f64 {
        (self.used_bytes[node] + further_bytes) / self.cluster.nodes[node].capacity_bytes.max(1.0)
    }

    /// Returns whether a healthy node may take over a replica, as far as racks are concerned.
    pub(crate) fn keeps_spread(&self, partition: usize, position: usize, node: usize) -> bool {
        let replicas = &self.replicas[partition];
        !replicas.contains(&node)
            && self.rack_mates(partition, position, node)
                <= self.rack_mates(partition, position, replicas[position])
    }

    pub(crate) fn has_space(&self, partition: usize, node: usize, reason: Reason) -> bool {
        self.is_below_limit(partition, node, reason)
            || self.used_bytes[node] + self.cluster.partitions[partition].space()
                < self.cluster.nodes[node].allowance_bytes
    }

    pub(crate) fn is_below_limit(&self, partition: usize, node: usize, reason: Reason) -> bool {
        self.disk_share(node, self.cluster.partitions[partition].space())
            <= reason.disk_limit(self.cluster.disk_limit)
    }

    pub(crate) fn may_take(&self, partition: usize, position: usize, node: usize, reason: Reason) -> bool {
        // Equally full disks may still exchange small replicas.
        let (source, limit) =
            (&self.cluster.nodes[self.replicas[partition][position]], self.cluster.disk_limit);
        let limit =
            if self.disk_share(node, 0.0) <= limit { limit } else { Reason::DiskSpace.disk_limit(limit) };
        let is_as_full = || {
            self.disk_share(node, self.cluster.partitions[partition].space())
                <= limit.min(source.used_bytes / source.capacity_bytes + EQUAL_DISKS)
        };
        self.keeps_spread(partition, position, node)
            && (self.has_space(partition, node, reason) || is_as_full())
    }

    /// Returns the cost of moving a replica. One that the plan already moves is only redirected.
    pub(crate) fn copy_cost(&self, partition: usize, position: usize) -> f64 {
        let original = &self.cluster.partitions[partition];
        MOVE_OVERHEAD_BYTES
            + if original.replicas.contains(&self.replicas[partition][position]) {
                original.bytes
            } else {
                0.0
            }
    }

    fn account(&mut self, index: usize, sign: f64) {
        let (partition, mut loads) = (&self.cluster.partitions[index], std::mem::take(&mut self.loads));
        for (position, &node) in self.replicas[index].iter().enumerate() {
            self.add_load(&mut loads, index, node, sign * partition.load_at(position));
            let add = |counts: &mut [f64; 2]| {
                counts[0] += sign;
                counts[1] += if position == 0 { sign } else { 0.0 };
            };
            add(&mut self.counts[node]);
            partition
                .topic
                .into_iter()
                .for_each(|topic| add(self.topic_counts.entry((topic, node)).or_default()));
            if self.is_healthy(node) {
                add(&mut self.healthy_counts);
                partition.topic.into_iter().for_each(|topic| add(&mut self.healthy_topic_counts[topic]));
            }
            if !partition.replicas.contains(&node) {
                self.used_bytes[node] += sign * partition.space();
            }
            let shard = self.shard(index, node);
            self.hosted[shard].extend((sign > 0.0).then_some(index));
        }
        self.loads = loads;
    }

    fn exchange(&mut self, partition: usize, replicas: Vec<usize>) -> Vec<usize> {
        self.account(partition, -1.0);
        let before = std::mem::replace(&mut self.replicas[partition], replicas);
        self.account(partition, 1.0);
        before
    }

    pub(crate) fn assign(&mut self, partition: usize, replicas: Vec<usize>, reason: Reason) {
        let replicas = self.exchange(partition, replicas);
        self.history.push(Move { partition, replicas, reason });
    }

    /// Gives a position to a node. If the node has another position, the two replicas change places.
    pub(crate) fn place(&mut self, partition: usize, position: usize, node: usize, reason: Reason) {
        let mut replicas = self.replicas[partition].clone();
        match replicas.iter().position(|other| *other == node) {
            Some(current) if current == position => return,
            Some(current) => replicas.swap(current, position),
            None => replicas[position] = node,
        }
        self.assign(partition, replicas, reason);
    }

    /// Undoes all but the first `length` changes.
    pub(crate) fn undo_to(&mut self, length: usize) {
        for change in self.history.split_off(length).into_iter().rev() {
            self.exchange(change.partition, change.replicas);
        }
    }

    pub(crate) fn shard_loads(&self) -> Vec<Vec<f64>> {
        (0..self.first_shards.len()).map(|node| self.loads[self.shards(node)].to_vec()).collect()
    }

    /// Returns one move for each changed partition. Within a goal, leader changes and busy partitions come first.
    pub(crate) fn moves(&self) -> Vec<Move> {
        let reasons: BTreeMap<_, _> =
            self.history.iter().rev().map(|change| (change.partition, change.reason)).collect();
        let mut moves = Vec::new();
        for (partition, reason) in reasons {
            let (original, replicas) =
                (&self.cluster.partitions[partition], self.replicas[partition].clone());
            let copies = replicas.iter().any(|node| !original.replicas.contains(node));
            if copies
                || replicas.len() != original.replicas.len()
                || replicas.first() != original.replicas.first()
            {
                moves.push((
                    (reason, copies, -original.load_at(0) as i64),
                    Move { partition, replicas, reason },
                ));
            }
        }
        moves.sort_by_key(|(order, _)| *order);
        moves.into_iter().map(|(_, one)| one).collect()
    }
}

/// Returns the item with the lowest cost among those that are allowed. `is_allowed` is called as rarely as possible.
pub(crate) fn cheapest<C: PartialOrd>(
    items: &[usize],
    cost: impl Fn(usize) -> Option<C>,
    is_allowed: impl Fn(usize) -> bool,
) -> Option<usize> {
    let mut best: Option<(C, usize)> = None;
    for &item in items {
        if let Some(cost) = cost(item)
            && best.as_ref().is_none_or(|(lowest, _)| cost < *lowest)
            && is_allowed(item)
        {
            best = Some((cost, item));
        }
    }
    best.map(|(_, item)| item)
}

/// Sorts by a number that is not negative, the highest first.
pub(crate) fn sort_descending<T>(items: &mut [T], key: impl Fn(&T) -> f64) {
    items.sort_by_cached_key(|item| std::cmp::Reverse(key(item).abs().to_bits()));
}

pub(crate) fn highest(values: impl IntoIterator<Item = f64>) -> f64 {
    values.into_iter().fold(0.0, f64::max)
}
