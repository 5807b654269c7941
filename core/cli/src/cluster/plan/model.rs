//! Translates between a [`View`] and the planner's cluster. Pure.
//!
//! A partition counts where it is going, and so do the bytes that its new replicas have yet to receive.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_balancer_plan::{self as planner, Cluster, Mobility, NodeState};

use super::Move;
use crate::cluster::layout::ShardLayout;
use crate::cluster::view::View;

/// The default of `balancer.disk.percent`, as a share.
const DISK_LIMIT: f64 = 0.8;

pub(super) struct Model<'a> {
    view: &'a View,
    /// The id of each node, in order.
    pub(super) ids: Vec<i32>,
    pub(super) cluster: Cluster,
}

impl<'a> Model<'a> {
    /// Only the `eligible` nodes gain replicas, and of those only the ones that have reported their disks, if any has.
    pub(super) fn new(view: &'a View, layout: &ShardLayout, eligible: &BTreeSet<i32>) -> Self {
        let hosts = view.partitions.iter().flat_map(|partition| &partition.replicas);
        let ids = Vec::from_iter(BTreeSet::from_iter(view.nodes.keys().chain(hosts).copied()));
        let (mut model, mut racks) = (Self { view, ids, cluster: Cluster::default() }, BTreeMap::new());
        let has_layout = eligible.iter().any(|id| layout.shard_count(*id) > 0);
        model.cluster.disk_limit = DISK_LIMIT;
        for id in &model.ids {
            let (mut node, rack_count) = (planner::Node::default(), racks.len());
            let rack = view.nodes.get(id).and_then(|known| known.rack.as_deref());
            node.rack = *racks.entry(rack.ok_or(*id)).or_insert(rack_count);
            node.state = match eligible.contains(id) {
                _ if !view.nodes.contains_key(id) => NodeState::Dead,
                true if !has_layout || layout.shard_count(*id) > 0 => NodeState::Healthy,
                _ => NodeState::Avoided,
            };
            (node.shards, node.capacity_bytes) = (layout.shard_count(*id).max(1).into(), f64::MAX);
            if let Some(disk) = layout.disks.get(id) {
                (node.capacity_bytes, node.used_bytes, node.allowance_bytes) =
                    match layout.full_nodes.contains(id) {
                        true => (1.0, 1.0, 0.0),
                        false => {
                            (disk.capacity_bytes as f64, disk.used_bytes as f64, disk.allowance_bytes as f64)
                        }
                    };
            }
            model.cluster.nodes.push(node);
        }
        for (topic, partitions) in view.partitions.chunk_by(|one, next| one.topic == next.topic).enumerate() {
            for known in partitions {
                let (mut partition, group) = (planner::Partition::default(), layout.group(known));
                let size_on = |node: &i32| layout.size(known, *node) as f64;
                partition.replicas = known.target().iter().map(|id| model.position(*id)).collect();
                (partition.topic, partition.group) = (Some(topic), group.unwrap_or(0));
                partition.bytes = known.replicas.iter().map(size_on).fold(0.0, f64::max);
                if known.leader.is_none() || has_layout && group.is_none() {
                    partition.mobility = Mobility::Urgent;
                }
                if partition.replicas.is_empty() {
                    partition.mobility = Mobility::Pinned;
                }
                for id in known.adding.iter().filter(|id| known.target().contains(id)) {
                    let node = model.position(*id);
                    model.cluster.nodes[node].used_bytes += partition.bytes - size_on(id);
                }
                model.cluster.partitions.push(partition);
            }
        }
        model
    }

    pub(super) fn position(&self, id: i32) -> usize {
        self.ids.partition_point(|other| *other < id)
    }

    /// Returns the moves in the order of the view. The controller would reject one whose target has an unregistered node.
    pub(super) fn named(&self, mut moves: Vec<planner::Move>) -> Vec<Move> {
        moves
            .retain(|one| one.replicas.iter().all(|node| self.cluster.nodes[*node].state != NodeState::Dead));
        moves.sort_by_key(|one| one.partition);
        let ids = |one: &planner::Move| one.replicas.iter().map(|node| self.ids[*node]).collect();
        moves.iter().map(|one| Move::new(&self.view.partitions[one.partition], ids(one))).collect()
    }
}
