//! Tracks the bytes, rate, age and wait reason of every reassignment, including those of commands and admin clients. Pure.
//!
//! Invariant: a reassignment that makes no progress becomes a health condition with its cause and remedy.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_balancer_plan::status::MoveProgress;
use chronik_core_health::{Conditions, Kind};
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot, TopicView};
use chronik_wal_format::planted::InternalBug;
use chronik_wal_format::types::NodeId;

use crate::meter::Meter;
use crate::nodes::Nodes;

/// Number of windows in which a reassignment must make progress.
const STALL_WINDOWS: u64 = 2;
/// Number of reassignments that the status lists.
const LISTED_MAX: usize = 1_000;

/// What a reassignment waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Wait {
    Majority,
    DownNode(NodeId),
    ImpairedNode(NodeId),
    Throttle,
    /// A shard copies only a few replicas at a time.
    OtherCopies,
    #[default]
    Copy,
    Completion,
}

impl Wait {
    /// Returns a phrase that follows "waits for", and the remedy.
    fn texts(self) -> (String, &'static str) {
        match self {
            Self::Majority => (
                "a majority of its replicas".into(),
                "start the nodes that have the replicas; if they are permanently lost, run `cluster recover-partitions`",
            ),
            Self::DownNode(node) => {
                (format!("node {node}, which is down"), "start that node, or run `cluster drain` for it")
            }
            Self::ImpairedNode(node) => (
                format!("node {node}, which is impaired, has a full disk or does not find the object store"),
                "check the disk, the network and the store of that node, or run `cluster drain` for it",
            ),
            Self::Throttle => (
                "a replication throttle".into(),
                "raise the throttle's rate, or remove leader.replication.throttled.replicas and follower.replication.throttled.replicas from the topic",
            ),
            Self::OtherCopies => ("the other copies of its leader's node".into(), "wait"),
            Self::Copy => (
                "the new replica to catch up".into(),
                "check the disks and the network of its nodes; for a move of the balancer, raise balancer.move.bytes.per.second",
            ),
            Self::Completion => (
                "the leader to verify and change the replicas".into(),
                "start all nodes of the partition, and see the server log of its leader",
            ),
        }
    }

    fn needs_operator(self) -> bool {
        matches!(self, Self::Majority | Self::DownNode(_) | Self::ImpairedNode(_))
    }
}

#[derive(Default)]
struct Tracked {
    target: Vec<Replica>,
    started_ms: u64,
    progressed_ms: u64,
    /// The most bytes that the new replicas have lacked since the last progress. A burst of records raises it.
    missing_bytes_max: f64,
    in_sync_count_max: usize,
    bytes: f64,
    copied_bytes: f64,
    /// The time of the reports from which `copied_bytes` is.
    measured_at_ms: Option<u64>,
    bytes_per_second: f64,
    wait: Wait,
    is_stalled: bool,
}

#[derive(Default)]
pub(crate) struct Progress {
    moves: BTreeMap<PartitionKey, Tracked>,
    arriving: BTreeMap<NodeId, Vec<(PartitionKey, f64)>>,
}

/// Returns whether an operator has listed the source or a new replica of a partition for a throttle.
pub(crate) fn is_throttled(
    topic: &TopicView,
    index: i32,
    mut sources: impl Iterator<Item = NodeId>,
    mut added: impl Iterator<Item = NodeId>,
) -> bool {
    sources.any(|node| topic.config.leader_throttled.contains(index, node))
        || added.any(|node| topic.config.follower_throttled.contains(index, node))
}

fn added_nodes(view: &PartitionView) -> impl Iterator<Item = NodeId> {
    view.adding.iter().filter(|replica| !view.removing.contains(replica)).map(|replica| replica.node)
}

impl Progress {
    pub(crate) fn observe(&mut self, snapshot: &Snapshot, meter: &Meter, nodes: &Nodes, now_ms: u64) {
        let (mut earlier, mut busy_leaders, mut idle_copies) =
            (std::mem::take(&mut self.moves), BTreeSet::new(), Vec::new());
        let (config, stall_ms) =
            (&snapshot.balancer.config, STALL_WINDOWS * snapshot.balancer.config.window_ms);
        self.arriving.clear();
        for topic in snapshot.topics.values() {
            for (index, view) in (0..).zip(&topic.partitions).filter(|(_, view)| view.is_reassigning()) {
                let (key, target) = (PartitionKey(topic.id, index), view.target());
                let mut one = earlier.remove(&key).filter(|one| one.target == target).unwrap_or(Tracked {
                    target,
                    started_ms: now_ms,
                    progressed_ms: now_ms,
                    ..Tracked::default()
                });
                for node in added_nodes(view) {
                    self.arriving.entry(node).or_default().push((key, meter.missing_bytes(view.group, node)));
                }
                let is_throttled = is_throttled(topic, index, view.nodes(), added_nodes(view));
                one.wait = find_wait(snapshot, view, meter, nodes, is_throttled);
                // A throttle also stalls a copy of the balancer if it leaves it less than a quarter of its rate.
                let has_rate_min = is_throttled && snapshot.balancer.marks.contains_key(&key);
                let rate_min =
                    if has_rate_min { config.move_rate / config.moves_per_node.max(1) / 4 } else { 0 };
                one.measure(view, meter, rate_min as f64 * stall_ms as f64 / 1_000.0, now_ms);
                one.is_stalled = now_ms >= one.progressed_ms + stall_ms
                    && !InternalBug::StalledMovesUnreported.is_planted();
                let leader = view.leader.map(|leader| leader.node);
                match one.wait {
                    Wait::Copy | Wait::Throttle if one.bytes_per_second > 0.0 && !one.is_stalled => {
                        busy_leaders.insert(leader);
                    }
                    Wait::Copy | Wait::Throttle if one.copied_bytes == 0.0 && !has_rate_min => {
                        idle_copies.push((key, leader))
                    }
                    _ => {}
                }
                self.moves.insert(key, one);
            }
        }
        for (key, _) in idle_copies.into_iter().filter(|(_, leader)| busy_leaders.contains(leader)) {
            self.moves.entry(key).and_modify(|one| {
                (one.wait, one.is_stalled, one.progressed_ms) = (Wait::OtherCopies, false, now_ms);
            });
        }
    }

    pub(crate) fn is_stalled_by_throttle(&self, key: PartitionKey) -> bool {
        self.moves.get(&key).is_some_and(|one| one.is_stalled && one.wait == Wait::Throttle)
    }

    pub(crate) fn is_stalled_by_impaired_node(&self, key: PartitionKey) -> bool {
        self.moves.get(&key).is_some_and(|one| one.is_stalled && matches!(one.wait, Wait::ImpairedNode(_)))
    }

    /// Returns the bytes that each reassignment has yet to copy to a node.
    pub(crate) fn arriving_bytes(&self, node: NodeId) -> impl Iterator<Item = (PartitionKey, f64)> {
        self.arriving.get(&node).into_iter().flatten().copied()
    }

    pub(crate) fn count(&self) -> usize {
        self.moves.len()
    }

    /// Describes the reassignments: those that are held up first, and then the oldest.
    pub(crate) fn list(&self, snapshot: &Snapshot, now_ms: u64) -> Vec<MoveProgress> {
        let mut moves = Vec::from_iter(&self.moves);
        moves.sort_by_key(|(_, one)| {
            (!one.is_stalled, !one.wait.needs_operator(), one.wait == Wait::OtherCopies, one.started_ms)
        });
        let describe = |(key, one): (&PartitionKey, &Tracked)| {
            let (topic, view) = snapshot.topic_by_id(&key.0).zip(snapshot.partition(&key.0, key.1))?;
            let old = view.replicas.iter().filter(|replica| !view.adding.contains(replica));
            let mut shown = MoveProgress::default();
            (shown.topic, shown.partition) = (topic.name.to_string(), key.1);
            shown.from = old.map(|replica| replica.node.0).collect();
            shown.to = one.target.iter().map(|replica| replica.node.0).collect();
            (shown.bytes, shown.copied_bytes) = (one.bytes as u64, one.copied_bytes as u64);
            (shown.bytes_per_second, shown.age_ms) = (one.bytes_per_second as u64, now_ms - one.started_ms);
            (shown.waits_for, shown.blocked, shown.stalled) =
                (one.wait.texts().0, one.wait.needs_operator(), one.is_stalled);
            Some(shown)
        };
        moves.into_iter().filter_map(describe).take(LISTED_MAX).collect()
    }

    pub(crate) fn add_conditions(&self, snapshot: &Snapshot, conditions: &mut Conditions) {
        for (key, one) in self.moves.iter().filter(|(_, one)| one.is_stalled) {
            let Some(topic) = snapshot.topic_by_id(&key.0) else { continue };
            let (wait, remedy) = one.wait.texts();
            let cause = format!("partitions are being moved without progress, and each waits for {wait}");
            conditions.add_partition_with_remedy(
                Kind::MoveStalled,
                snapshot.node.0,
                (&cause, remedy),
                (&topic.name, key.1),
            );
        }
    }
}

fn find_wait(
    snapshot: &Snapshot,
    view: &PartitionView,
    meter: &Meter,
    nodes: &Nodes,
    is_throttled: bool,
) -> Wait {
    let lagging = || added_nodes(view).filter(|node| !view.in_sync.contains(node));
    let is_down = |node: &NodeId| snapshot.fenced.contains(node) || !snapshot.brokers.contains_key(node);
    let is_impaired = |node: &NodeId| {
        nodes.report(*node).is_some_and(|one| one.shards.iter().any(|shard| !shard.is_healthy))
    };
    if snapshot.lacks_majority(view) || view.leader.is_none() {
        Wait::Majority
    } else if let Some(node) = lagging().find(is_down) {
        Wait::DownNode(node)
    } else if let Some(node) = lagging().find(is_impaired) {
        Wait::ImpairedNode(node)
    } else if lagging()
        .any(|node| meter.bytes(view.group).is_none() || meter.missing_bytes(view.group, node) > 0.0)
    {
        if is_throttled { Wait::Throttle } else { Wait::Copy }
    } else {
        view.target()
            .iter()
            .map(|replica| replica.node)
            .find(is_down)
            .map_or(Wait::Completion, Wait::DownNode)
    }
}

impl Tracked {
    /// Progress means that a replica has joined the ISR, or that the copies have gained more than `gain_min` on their leader.
    fn measure(&mut self, view: &PartitionView, meter: &Meter, gain_min: f64, now_ms: u64) {
        if view.in_sync.len() > self.in_sync_count_max {
            (self.in_sync_count_max, self.progressed_ms) = (view.in_sync.len(), now_ms);
        }
        let Some(size) = meter.bytes(view.group).filter(|_| meter.measured_at_ms != self.measured_at_ms)
        else {
            return;
        };
        let missing_bytes: f64 = added_nodes(view).map(|node| meter.missing_bytes(view.group, node)).sum();
        self.bytes = size * added_nodes(view).count() as f64;
        let earlier_bytes = std::mem::replace(&mut self.copied_bytes, self.bytes - missing_bytes);
        if let Some((before_ms, at_ms)) = self.measured_at_ms.zip(meter.measured_at_ms) {
            let seconds = at_ms.saturating_sub(before_ms).max(1) as f64 / 1_000.0;
            self.bytes_per_second = (self.copied_bytes - earlier_bytes).max(0.0) / seconds;
        }
        self.measured_at_ms = meter.measured_at_ms;
        if missing_bytes + gain_min < self.missing_bytes_max && self.bytes_per_second > 0.0 {
            (self.missing_bytes_max, self.progressed_ms) = (missing_bytes, now_ms);
        }
        self.missing_bytes_max = self.missing_bytes_max.max(missing_bytes);
    }
}
