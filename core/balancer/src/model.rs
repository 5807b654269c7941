//! Builds the planner's input from the metadata and the measurements. Pure.
//!
//! A partition counts where it is going: with its target replicas and its preferred leader. The balancer therefore never
//! reacts to what a reassignment or the return of a leader is about to change.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_balancer_plan::{Cluster, Mobility, Node, NodeState, Partition};
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot, TopicView};
use chronik_wal_format::types::{NodeId, PeerId};

use crate::meter::Meter;
use crate::moves::Moves;
use crate::nodes::Nodes;

/// Number of windows of growth for which a disk must have space.
const GROWTH_WINDOWS: f64 = 5.0;

pub(crate) struct Model<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) meter: &'a Meter,
    pub(crate) cluster: Cluster,
    /// The id of each node, in order, and the name of each partition.
    pub(crate) ids: Vec<NodeId>,
    pub(crate) names: Vec<(&'a TopicView, i32)>,
}

impl<'a> Model<'a> {
    pub(crate) fn new(
        snapshot: &'a Snapshot,
        meter: &'a Meter,
        nodes: &Nodes,
        moves: &Moves,
        now_ms: u64,
    ) -> Self {
        let (config, mut ids) =
            (&snapshot.balancer.config, BTreeSet::from_iter(snapshot.brokers.keys().copied()));
        // A node can be unregistered while it is down and has replicas.
        ids.extend(
            snapshot.topics.values().flat_map(|topic| &topic.partitions).flat_map(PartitionView::nodes),
        );
        let mut model = Self {
            snapshot,
            meter,
            cluster: Cluster::default(),
            ids: Vec::from_iter(ids),
            names: Vec::new(),
        };
        model.cluster.disk_limit = config.disk_percent as f64 / 100.0;
        let mut racks = BTreeMap::new();
        for &id in &model.ids {
            let (mut node, rack_count) = (Node::default(), racks.len());
            node.rack = *racks
                .entry(snapshot.brokers.get(&id).and_then(|broker| broker.rack.as_deref()).ok_or(id))
                .or_insert(rack_count);
            (node.state, node.shards, node.capacity_bytes) = (nodes.state(snapshot, id, now_ms), 1, f64::MAX);
            if let Some(report) = nodes.report(id) {
                (node.shards, node.capacity_bytes) = (report.shards.len(), report.capacity_bytes);
                node.used_bytes = report.used_bytes + moves.arriving_bytes(meter, id);
                node.leaving_bytes = moves.leaving_bytes(meter, id);
            }
            model.cluster.nodes.push(node);
        }
        for (number, topic) in snapshot.topics.values().enumerate() {
            let is_excluded = config.excludes(&topic.name);
            for (index, view) in (0..).zip(&topic.partitions) {
                let mut partition = model.partition(view);
                partition.topic = (topic.partitions.len() > 1).then_some(number);
                let key = PartitionKey(topic.id, index);
                let state = |node| model.cluster.nodes[model.position(node)].state;
                partition.mobility = match mobility(snapshot, view, state) {
                    _ if is_excluded || meter.bytes(view.group).is_none() || moves.is_running(key) => {
                        Mobility::Pinned
                    }
                    Mobility::Free if moves.has_failed(key) => Mobility::Urgent,
                    mobility => mobility,
                };
                model.cluster.partitions.push(partition);
                model.names.push((topic, index));
            }
        }
        model
    }

    /// An operator's tool may verify a whole batch of reassignments when the last one ends. Until then, the partitions
    /// that have got replicas after `settled_peer` stay where they are, unless the balancer has moved them there.
    pub(crate) fn protect_reassigned(
        &mut self,
        settled_peer: &mut Option<PeerId>,
        own_targets: &mut BTreeMap<PartitionKey, Vec<NodeId>>,
    ) {
        let views = || {
            self.names
                .iter()
                .map(|(topic, index)| (PartitionKey(topic.id, *index), &topic.partitions[*index as usize]))
        };
        let newest = |view: &PartitionView| view.replicas.iter().map(|replica| replica.peer).max();
        if settled_peer.is_none()
            || views()
                .all(|(key, view)| !view.is_reassigning() || self.snapshot.balancer.marks.contains_key(&key))
        {
            *settled_peer = views().filter_map(|(_, view)| newest(view)).max();
            own_targets.clear();
        }
        own_targets.retain(|key, _| self.snapshot.partition(&key.0, key.1).is_some());
        for (partition, (key, view)) in self.cluster.partitions.iter_mut().zip(views()) {
            let is_own = own_targets
                .get(&key)
                .is_some_and(|target| view.target().iter().all(|replica| target.contains(&replica.node)));
            if partition.mobility == Mobility::Free && newest(view) > *settled_peer && !is_own {
                partition.mobility = Mobility::Urgent;
            }
        }
    }

    fn position(&self, node: NodeId) -> usize {
        self.ids.partition_point(|id| *id < node)
    }

    fn partition(&self, view: &PartitionView) -> Partition {
        let (mut partition, config) = (Partition::default(), &self.snapshot.config);
        let mut replicas: Vec<usize> =
            view.target().iter().map(|replica| self.position(replica.node)).collect();
        let leader_returns =
            config.auto_leader_rebalance_enable && view.in_sync.contains(&self.ids[replicas[0]]);
        if let Some(leader) = view.leader.filter(|_| !leader_returns && !view.is_reassigning())
            && let Some(position) = replicas.iter().position(|node| self.ids[*node] == leader.node)
        {
            replicas[..=position].rotate_right(1);
        }
        let [written, read, growth] = self.meter.rates(view.group);
        // The leader also validates the records and sends them to its followers.
        (partition.replica_load, partition.leader_load) = if config.rack_aware_replica_selector {
            (written + read / replicas.len() as f64, written)
        } else {
            (written, written + read)
        };
        (partition.group, partition.replicas, partition.bytes) =
            (view.group.0, replicas, self.meter.bytes(view.group).unwrap_or(0.0));
        partition.growth_bytes =
            growth * GROWTH_WINDOWS * self.snapshot.balancer.config.window_ms as f64 / 1_000.0;
        partition
    }
}

/// The new replica of a cancelled copy is still listed for a moment, but has no vote.
pub(crate) fn has_quorum(snapshot: &Snapshot, view: &PartitionView) -> bool {
    view.in_sync.iter().filter(|node| !snapshot.fenced.contains(node)).count() > view.target().len() / 2
}

/// Returns the goals for which the state of its replicas lets a partition move.
pub(crate) fn mobility(
    snapshot: &Snapshot,
    view: &PartitionView,
    state: impl Fn(NodeId) -> NodeState,
) -> Mobility {
    // A node that is still in sync is cut off only from the active controller.
    let is_left_alone = |node| {
        if state(node) == NodeState::Dead {
            view.in_sync.contains(&node)
        } else {
            snapshot.draining.contains(&node)
        }
    };
    if view.is_reassigning() || !has_quorum(snapshot, view) || view.nodes().any(is_left_alone) {
        return Mobility::Pinned;
    }
    if view.nodes().all(|node| state(node) == NodeState::Healthy && view.in_sync.contains(&node)) {
        Mobility::Free
    } else {
        Mobility::Urgent
    }
}
