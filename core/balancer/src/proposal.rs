//! Runs the planner, and turns its result into steps, messages for the operator, and hints for new partitions. Pure.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use chronik_core_balancer_plan::status::{NodeLoad, PartitionMove, Proposal};
use chronik_core_balancer_plan::{LOAD_MIN, Mobility, Move, NodeState, Plan, Reason, plan};
use chronik_core_config::balancer::matches_topic;
use chronik_core_metadata::balancer::{PartitionKey, PlacementHints};
use chronik_wal_format::types::NodeId;

use crate::model::{Model, has_quorum};
use crate::moves::Step;

/// Number of moves in a summary.
const SUMMARY_MOVES_MAX: usize = 50;
/// The share of a core at which a shard is saturated.
const SATURATED_CPU: f64 = 0.8;
/// The multiple of the average load at which a node, a shard or a partition is hot.
const HOT_FACTOR: f64 = 1.5;

#[derive(Default)]
pub(crate) struct NamedPlan {
    pub(crate) summary: Proposal,
    pub(crate) steps: Vec<Step>,
    pub(crate) hints: PlacementHints,
}

fn average(loads: &[f64]) -> f64 {
    loads.iter().sum::<f64>() / loads.len().max(1) as f64
}

fn highest(loads: &[f64]) -> f64 {
    loads.iter().copied().fold(0.0, f64::max)
}

impl Model<'_> {
    pub(crate) fn plan(&self, number: u64) -> NamedPlan {
        let (plan, mut summary) = (plan(&self.cluster), Proposal::default());
        let steps: Vec<Step> = plan.moves.iter().map(|one| self.step(one)).collect();
        let hot_load = (HOT_FACTOR * average(&plan.loads[0].concat())).max(LOAD_MIN);
        (summary.number, summary.move_count, summary.shard_lower_bound) =
            (number, steps.len(), plan.bounds[1] as u64);
        summary.bytes = steps.iter().map(|step| step.shown.bytes).sum();
        summary.moves = steps.iter().take(SUMMARY_MOVES_MAX).map(|step| step.shown.clone()).collect();
        (summary.nodes, summary.problems, summary.notes) =
            (self.node_loads(&plan), self.problems(&plan), self.notes(&plan, hot_load));
        NamedPlan { summary, steps, hints: self.hints(&plan, hot_load) }
    }

    fn step(&self, one: &Move) -> Step {
        let ((topic, index), partition) =
            (self.names[one.partition], &self.cluster.partitions[one.partition]);
        let nodes = [&partition.replicas, &one.replicas]
            .map(|nodes| nodes.iter().map(|node| self.ids[*node].0).collect());
        let view = &topic.partitions[index as usize];
        let shown = PartitionMove::new(&topic.name, index, nodes, one.reason, partition.bytes as u64);
        Step {
            key: PartitionKey(topic.id, index),
            group: view.group,
            expected: view.nodes().collect(),
            shown,
        }
    }

    fn node_loads(&self, plan: &Plan) -> Vec<NodeLoad> {
        let mut used: Vec<_> = self.cluster.nodes.iter().map(|node| [node.used_bytes; 2]).collect();
        for one in &plan.moves {
            let partition = &self.cluster.partitions[one.partition];
            partition.replicas.iter().for_each(|node| used[*node][1] -= partition.bytes);
            one.replicas.iter().for_each(|node| used[*node][1] += partition.bytes);
        }
        let row = |node: usize| {
            let (mut row, loads) = (NodeLoad::default(), plan.loads.each_ref().map(|loads| &loads[node]));
            (row.node, row.average, row.busiest_shard) = (
                self.ids[node].0,
                loads.map(|shards| average(shards) as u64),
                loads.map(|shards| highest(shards) as u64),
            );
            row.disk_percent = used[node]
                .map(|bytes| (100.0 * bytes / self.cluster.nodes[node].capacity_bytes.max(1.0)) as u64);
            row
        };
        (0..self.ids.len()).filter(|node| !self.snapshot.fenced.contains(&self.ids[*node])).map(row).collect()
    }

    /// Returns why replicas stay on a dead node, each cause with its first partitions.
    fn stranded(&self, plan: &Plan, node: usize) -> BTreeMap<Cow<'static, str>, Vec<String>> {
        let moved = BTreeSet::from_iter(
            plan.moves.iter().filter(|one| !one.replicas.contains(&node)).map(|one| one.partition),
        );
        let mut causes = BTreeMap::<_, Vec<_>>::new();
        for (at, partition) in self
            .cluster
            .partitions
            .iter()
            .enumerate()
            .filter(|(at, one)| one.replicas.contains(&node) && !moved.contains(at))
        {
            let (topic, index) = self.names[at];
            let cause = match &topic.partitions[index as usize] {
                view if !has_quorum(self.snapshot, view) => "no majority is left, so the node must return".into(),
                _ if self.snapshot.balancer.config.excludes(&topic.name) => "the topic is excluded".into(),
                view if view.in_sync.contains(&self.ids[node]) => "their leaders still list it as in sync".into(),
                view if self.meter.bytes(view.group).is_none() => {
                    "their leaders do not report their sizes, so check those nodes".into()
                }
                _ if partition.mobility == Mobility::Pinned => "a reassignment or a drain comes first".into(),
                _ => match self.avoided_taker(&partition.replicas) {
                    Some(id) => format!(
                        "node {id} could take them, but is down or impaired, so repair it (`cluster health` has the cause) or add a node"
                    )
                    .into(),
                    None => "no other healthy node with free disk space can take them, so add one".into(),
                },
            };
            let names = causes.entry(cause).or_default();
            names.extend((names.len() < 5).then(|| format!("{}-{index}", topic.name)));
        }
        causes
    }

    /// Returns a node that has none of these replicas, and that only a fault keeps from taking one.
    fn avoided_taker(&self, replicas: &[usize]) -> Option<NodeId> {
        let is_avoided = |node: &usize| {
            self.cluster.nodes[*node].state == NodeState::Avoided
                && !self.snapshot.draining.contains(&self.ids[*node])
        };
        (0..self.ids.len())
            .filter(|node| !replicas.contains(node))
            .find(is_avoided)
            .map(|node| self.ids[node])
    }

    /// The texts become health conditions, and so must name no topic.
    fn problems(&self, plan: &Plan) -> Vec<String> {
        let percent = self.snapshot.balancer.config.disk_percent;
        let text = |&(reason, node): &(Reason, usize)| match (reason, self.ids[node]) {
            (Reason::DeadNode, id) => format!(
                "replicas of node {id} cannot be rebuilt: {}",
                Vec::from_iter(self.stranded(plan, node).into_keys()).join("; ")
            ),
            (Reason::RackSpread, id) => format!(
                "replicas on node {id} share their rack, and the other racks lack the space; add disks there"
            ),
            (_, id) => format!(
                "the disk of node {id} is, or will soon be, more than {percent} % full, and too few of its replicas can move; \
                 remove other files from it, lower the retention, or add a node (to its rack, if it has one)"
            ),
        };
        plan.unmet.iter().map(text).collect()
    }

    fn notes(&self, plan: &Plan, hot_load: f64) -> Vec<String> {
        let (config, mut notes) = (&self.snapshot.balancer.config, Vec::new());
        let mut busiest: Vec<_> = self
            .cluster
            .partitions
            .iter()
            .zip(&self.names)
            .filter(|(one, _)| one.load_at(0) > LOAD_MIN)
            .collect();
        busiest.sort_by_key(|(one, _)| -one.load_at(0) as i64);
        for (partition, (topic, index)) in busiest.into_iter().take(5) {
            let (load, node, shards) = (
                partition.load_at(0),
                self.ids[partition.replicas[0]],
                &plan.loads[0][partition.replicas[0]],
            );
            let shard = partition.group as usize % shards.len();
            let effect = match self.meter.cpu(node, shard) * load / shards[shard] {
                SATURATED_CPU.. => format!("saturates shard {shard} of node {node}"),
                _ if load > hot_load => format!(
                    "has {:.1} times the load of an average shard",
                    load / average(&plan.loads[0].concat())
                ),
                _ => continue,
            };
            notes.push(format!(
                "{}-{index} alone {effect}; no move helps, so spread its records over more partitions",
                topic.name
            ));
        }
        let peak = highest(&plan.loads[1].concat());
        if peak <= LOAD_MIN && plan.moves.is_empty() {
            notes.push("no shard has enough load for balancing to matter".into());
        }
        for (node, id) in self.cluster.nodes.iter().zip(&self.ids) {
            let is_tight =
                node.used_bytes > node.capacity_bytes * Reason::Load.disk_limit(self.cluster.disk_limit);
            notes.push(match node.state {
                NodeState::Avoided if self.snapshot.fenced.contains(id) => {
                    format!("node {id} is down; balancer.dead.node.ms decides when its replicas are rebuilt")
                }
                NodeState::Avoided if self.snapshot.draining.contains(id) => {
                    format!("node {id} is drained or draining, and is left alone until `cluster add {id}`")
                }
                NodeState::Avoided => {
                    format!("node {id} is impaired, lacks the object store or has just recovered, and gets nothing")
                }
                NodeState::Healthy if is_tight => {
                    format!("the disk of node {id} is so full that it takes load only from equally full ones")
                }
                _ => continue,
            });
        }
        for (_, node) in plan.unmet.iter().filter(|(reason, _)| *reason == Reason::DeadNode) {
            notes.extend(
                self.stranded(plan, *node)
                    .into_iter()
                    .map(|(cause, names)| format!("not rebuilt, for example {}: {cause}", names.join(", "))),
            );
        }
        let unused = config
            .exclusions()
            .filter(|entry| !self.snapshot.topics.values().any(|topic| matches_topic(entry, &topic.name)));
        notes.extend(
            unused.take(5).map(|entry| format!("'{entry}' in balancer.excluded.topics matches no topic")),
        );
        notes.extend(
            config
                .dead_node_ms
                .filter(|_| !config.is_enabled)
                .map(|_| "balancer.dead.node.ms starts nothing while the balancer is off".into()),
        );
        notes
    }

    /// While the balancer is off, nothing evens the counts out later, so only a shard that is short of CPU is avoided.
    fn hints(&self, plan: &Plan, hot_load: f64) -> PlacementHints {
        let mut hints = PlacementHints::default();
        for ((node, &id), shards) in self.cluster.nodes.iter().zip(&self.ids).zip(&plan.loads[0]) {
            let is_hot = |shard: &usize| {
                shards[*shard] > hot_load
                    && (self.snapshot.balancer.config.is_enabled || self.meter.cpu(id, *shard) > 0.5)
            };
            let hot: Vec<_> = (0..shards.len()).filter(is_hot).map(|shard| (id, shard as u16)).collect();
            hints.hot_nodes.extend((2 * hot.len() > shards.len()).then_some(id));
            hints.hot_shards.extend(hot);
            hints
                .full_nodes
                .extend((node.used_bytes > node.capacity_bytes * self.cluster.disk_limit).then_some(id));
        }
        hints
    }
}
