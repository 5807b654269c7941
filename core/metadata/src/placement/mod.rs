//! Replica assignment for new partitions: chooses the brokers and the shard on each broker. Pure.
//!
//! A replica is on shard `group id % shard count` of its broker, so the choice of the Raft group id
//! determines the shard. Brokers and shards are both chosen by lowest load. Load is measured first by the
//! partitions of the same topic, so that one large topic is balanced on its own. Ties are broken by the
//! partitions of the whole cluster, so that many small topics are balanced too. A hot broker or shard gets about half
//! of its share, and a full disk gets only the replicas that the replication factor or the racks require.
//!
//! Invariants: each replica goes to a rack with the fewest of the partition's replicas, and Raft group ids only
//! increase.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_wal_format::layout::shard_of;
use chronik_wal_format::types::{NodeId, RaftGroupId};

use super::balancer::PlacementHints;
use super::command::Replica;

/// A broker that may get replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The broker.
    pub node: NodeId,
    /// Its rack.
    pub rack: Option<String>,
}

/// Orders brokers so that neighbours are in different racks.
#[must_use]
pub fn interleave_racks(candidates: &[Candidate]) -> Vec<&Candidate> {
    let mut sorted: Vec<&Candidate> = candidates.iter().collect();
    sorted.sort_by_key(|candidate| (candidate.rack.as_deref(), candidate.node));
    let mut within_rack = 0;
    let mut keyed = Vec::with_capacity(sorted.len());
    for (at, candidate) in sorted.iter().enumerate() {
        let same_rack = at > 0 && sorted[at - 1].rack == candidate.rack;
        within_rack = if same_rack { within_rack + 1 } else { 0 };
        keyed.push((within_rack, *candidate));
    }
    keyed.sort_by_key(|(rank, candidate)| (*rank, candidate.rack.as_deref(), candidate.node));
    keyed.into_iter().map(|(_, candidate)| candidate).collect()
}

/// Numbers of preferred leaders and of replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ReplicaCounts {
    leaders: u32,
    replicas: u32,
}

impl ReplicaCounts {
    fn weighted(self, is_hot: bool) -> Self {
        if is_hot { Self { leaders: 2 * self.leaders + 1, replicas: 2 * self.replicas + 1 } } else { self }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeLoad {
    total: ReplicaCounts,
    shards: Vec<ReplicaCounts>,
}

/// The numbers of preferred leaders and of replicas on each broker and shard, for one topic or for the whole
/// cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    nodes: BTreeMap<NodeId, NodeLoad>,
    /// Number of partitions for each pair of brokers that hold the first and the second replica. The second
    /// replica becomes the leader when the first fails.
    failover_pairs: BTreeMap<(NodeId, NodeId), u32>,
}

impl Load {
    /// Creates an empty load for brokers with the given shard counts.
    pub fn new(shard_counts: impl Iterator<Item = (NodeId, u16)>) -> Self {
        let empty = |shards: u16| NodeLoad {
            total: ReplicaCounts::default(),
            shards: vec![ReplicaCounts::default(); usize::from(shards.max(1))],
        };
        let nodes = shard_counts.map(|(node, shards)| (node, empty(shards))).collect();
        Self { nodes, failover_pairs: BTreeMap::new() }
    }

    /// The brokers and their numbers of shards.
    pub fn shard_counts(&self) -> impl Iterator<Item = (NodeId, u16)> {
        self.nodes.iter().map(|(node, load)| (*node, load.shards.len() as u16))
    }

    /// Counts a partition. Its first replica is the preferred leader.
    pub fn add(&mut self, group: RaftGroupId, replicas: &[Replica]) {
        for (position, replica) in replicas.iter().enumerate() {
            let Some(load) = self.nodes.get_mut(&replica.node) else { continue };
            let shard = usize::from(shard_of(group, load.shards.len() as u16).0);
            for count in [&mut load.total, &mut load.shards[shard]] {
                count.replicas += 1;
                count.leaders += u32::from(position == 0);
            }
        }
        if let [first, second, ..] = replicas {
            *self.failover_pairs.entry((first.node, second.node)).or_default() += 1;
        }
    }

    /// Whether a broker has no replica.
    #[must_use]
    pub fn is_empty_on(&self, node: NodeId) -> bool {
        self.node_counts(node).replicas == 0
    }

    fn node_counts(&self, node: NodeId) -> ReplicaCounts {
        self.nodes.get(&node).map(|load| load.total).unwrap_or_default()
    }

    /// Returns the load on the shards that would host `group`. Leaders are counted only on the first of
    /// `nodes`, and replicas are summed over all of them.
    fn counts_on_shards(
        &self,
        nodes: &[NodeId],
        group: RaftGroupId,
        hints: &PlacementHints,
    ) -> ReplicaCounts {
        let on_shard = |node: &NodeId| {
            let shards = &self.nodes.get(node)?.shards;
            let shard = shard_of(group, shards.len() as u16).0;
            Some(shards[usize::from(shard)].weighted(hints.hot_shards.contains(&(*node, shard))))
        };
        ReplicaCounts {
            leaders: nodes.first().and_then(on_shard).map_or(0, |count| count.leaders),
            replicas: nodes.iter().filter_map(on_shard).map(|count| count.replicas).sum(),
        }
    }

    fn failover_pair_count(&self, leader: NodeId, follower: NodeId) -> u32 {
        self.failover_pairs.get(&(leader, follower)).copied().unwrap_or(0)
    }
}

/// Assigns the partitions of one topic, one after the other.
#[derive(Debug)]
pub struct Assigner {
    /// The cluster's load, including this topic.
    cluster_load: Load,
    topic_load: Load,
    /// The broker that becomes the preferred leader if several have the same load. It is the active
    /// controller, because that node is the first to learn of a new partition.
    tie_breaker: NodeId,
    pub(crate) hints: Arc<PlacementHints>,
}

impl Assigner {
    /// Creates an assigner for a topic with the given existing partitions.
    pub fn new<'a>(
        cluster: Load,
        existing: impl Iterator<Item = (RaftGroupId, &'a [Replica])>,
        tie_breaker: NodeId,
    ) -> Self {
        let mut topic = Load::new(cluster.shard_counts());
        existing.for_each(|(group, replicas)| topic.add(group, replicas));
        Self { cluster_load: cluster, topic_load: topic, tie_breaker, hints: Arc::default() }
    }

    /// Chooses brokers for the next partition, with the preferred leader first. Unreachable (`offline`) brokers
    /// are used only if there are too few `live` ones, and never as the leader. Returns `None` if there are
    /// too few brokers in total.
    #[must_use]
    pub fn choose_brokers(
        &self,
        live: &[&Candidate],
        offline: &[&Candidate],
        count: usize,
    ) -> Option<Vec<NodeId>> {
        let PlacementHints { full_nodes, hot_nodes, .. } = &*self.hints;
        let counts = |node| {
            (
                self.topic_load.node_counts(node).weighted(hot_nodes.contains(&node)),
                self.cluster_load.node_counts(node),
            )
        };
        let has_choice =
            live.iter().filter(|candidate| !full_nodes.contains(&candidate.node)).count() >= count;
        let leader = live.iter().min_by_key(|candidate| {
            let (topic, cluster) = counts(candidate.node);
            (
                has_choice && full_nodes.contains(&candidate.node),
                topic.leaders,
                cluster.leaders,
                topic.replicas,
                candidate.node != self.tie_breaker,
            )
        })?;
        let mut chosen = vec![leader.node];
        let mut racks = vec![leader.rack.as_deref()];
        while chosen.len() < count {
            let pool = if chosen.len() < live.len() { live } else { offline };
            let remaining = pool.iter().filter(|candidate| !chosen.contains(&candidate.node));
            let follower = remaining.min_by_key(|candidate| {
                let (topic, cluster) = counts(candidate.node);
                (
                    racks.iter().filter(|rack| **rack == candidate.rack.as_deref()).count(),
                    full_nodes.contains(&candidate.node),
                    topic.replicas,
                    cluster.replicas,
                )
            })?;
            racks.push(follower.rack.as_deref());
            chosen.push(follower.node);
        }
        // Vary the second replica, so that when a broker fails, the leadership of its partitions is spread
        // over all other brokers.
        let failover_counts = |node: &NodeId| {
            (
                self.topic_load.failover_pair_count(leader.node, *node),
                self.cluster_load.failover_pair_count(leader.node, *node),
            )
        };
        chosen[1..count.min(live.len()).max(1)].sort_by_key(failover_counts);
        Some(chosen)
    }

    /// Chooses the Raft group id that puts a partition on the least loaded shards of its brokers. The id is
    /// at least `next`.
    #[must_use]
    pub fn choose_group_id(&self, nodes: &[NodeId], next: RaftGroupId) -> RaftGroupId {
        let shards =
            nodes.iter().filter_map(|node| self.cluster_load.nodes.get(node)).map(|load| load.shards.len());
        let candidates = (next.0..).take(shards.max().unwrap_or(1)).map(RaftGroupId);
        let load = |group: &RaftGroupId| {
            let (topic, cluster) = (
                self.topic_load.counts_on_shards(nodes, *group, &self.hints),
                self.cluster_load.counts_on_shards(nodes, *group, &self.hints),
            );
            (topic.leaders, cluster.leaders, topic.replicas, cluster.replicas)
        };
        candidates.min_by_key(load).unwrap_or(next)
    }

    /// Counts a partition that was assigned.
    pub fn add(&mut self, group: RaftGroupId, replicas: &[Replica]) {
        self.cluster_load.add(group, replicas);
        self.topic_load.add(group, replicas);
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::placement::*;
