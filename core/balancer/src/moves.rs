//! Carries out the steps of a plan, a few at a time. Pure.
//!
//! ```text
//! queued ─▶ requested ─▶ reassigning (has a mark) ─▶ its leader is elected ─▶ completed
//! ```
//! The outcome of a request is read from the metadata. A move is an ordinary reassignment, so a replica is removed only
//! after its replacement has caught up (core/docs/safety.md, rules 9 and 39).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_core_balancer_plan::status::{EndedMove, PartitionMove, Status};
use chronik_core_balancer_plan::{Mobility, NodeState, Reason};
use chronik_core_metadata::balancer::{BalancerChange, PartitionKey};
use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_core_shard::controller::elections::Election;
use chronik_wal_format::planted::{Bug, is_planted};
use chronik_wal_format::types::{NodeId, RaftGroupId};

use crate::meter::Meter;
use crate::model::mobility;
use crate::nodes::Nodes;
use crate::progress::{Progress, is_throttled};

/// Maximum number of concurrent leader changes from or to a node.
const LEADER_CHANGES_PER_NODE: u64 = 8;
/// Time within which a requested move must show in the metadata, and within which its leader must be elected.
const STEP_TIMEOUT_MS: u64 = 10_000;
/// Number of windows for which a partition rests after its move has failed or an operator has overruled it.
const REST_WINDOWS: u64 = 5;
const RECENT_MAX: usize = 50;
const COMPLETED: &str = "completed";
const TURNED_OFF: &str = "cancelled, because the balancer was turned off";

/// A planned move.
#[derive(Clone)]
pub(crate) struct Step {
    pub(crate) key: PartitionKey,
    pub(crate) group: RaftGroupId,
    /// The replicas in the metadata when the move was planned.
    pub(crate) expected: Vec<NodeId>,
    pub(crate) shown: PartitionMove,
}

impl Step {
    fn added(&self) -> impl Iterator<Item = NodeId> {
        self.shown.added().map(NodeId)
    }

    fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.expected.iter().copied().filter(|node| !self.shown.to.contains(&node.0))
    }

    /// Returns the nodes whose limit the move counts against, each with whether that is the limit for copies.
    fn slots(&self) -> Vec<(i32, bool)> {
        let (from, added) = (self.shown.from[0], Vec::from_iter(self.shown.added()));
        if added.is_empty() {
            vec![(from, false), (self.shown.to[0], false)]
        } else {
            added.into_iter().flat_map(|node| [(from, true), (node, true)]).collect()
        }
    }

    /// Returns the bytes that a new replica has yet to receive. The planned size counts while the leader does not report.
    fn missing_bytes(&self, meter: &Meter, node: NodeId) -> f64 {
        match meter.bytes(self.group) {
            Some(_) => meter.missing_bytes(self.group, node),
            None => self.shown.bytes as f64 / self.added().count().max(1) as f64,
        }
    }

    /// Whether an operator has listed its source or a new replica for a throttle.
    fn is_throttled(&self, snapshot: &Snapshot) -> bool {
        let topic = snapshot.topic_by_id(&self.key.0);
        topic
            .is_some_and(|topic| is_throttled(topic, self.key.1, self.expected.iter().copied(), self.added()))
    }

    fn log(&self, event: &str) {
        let PartitionMove { topic, partition, from, to, bytes, .. } = &self.shown;
        tracing::info!(
            topic,
            partition,
            ?from,
            ?to,
            bytes,
            reason = self.shown.explanation(),
            "balancer move {event}"
        );
    }
}

struct Running {
    step: Step,
    /// The number of its plan; 0 for an adopted move.
    plan: u64,
    deadline_ms: u64,
    has_started: bool,
    /// The outcome, once its cancellation has been requested.
    cancellation: Option<&'static str>,
}

#[derive(Default)]
pub(crate) struct Moves {
    /// The number of the last plan that was queued.
    pub(crate) plan: u64,
    pub(crate) is_by_command: bool,
    completed_count: usize,
    stop_count: u64,
    /// The progress of all reassignments.
    pub(crate) progress: Progress,
    queue: Vec<Step>,
    running: BTreeMap<PartitionKey, Running>,
    /// The time of the last start of a move.
    started_at_ms: u64,
    /// The time, node and size of each replica that was removed in the last window. Its files may still exist.
    removed: Vec<(u64, NodeId, f64)>,
    failed_at_ms: BTreeMap<PartitionKey, u64>,
    recent: VecDeque<EndedMove>,
    /// The numbers of ended moves that have not been counted in the metrics, by reason and success.
    pub(crate) uncounted: BTreeMap<(Reason, bool), u64>,
}

impl Moves {
    pub(crate) fn enqueue(&mut self, plan: u64, steps: Vec<Step>, is_by_command: bool) {
        if plan != self.plan {
            self.completed_count = 0;
        }
        (self.plan, self.queue, self.is_by_command) = (plan, steps, is_by_command);
    }

    pub(crate) fn drop_queue(&mut self) {
        self.queue = Vec::new();
    }

    pub(crate) fn keep_only_rebuilds(&mut self) {
        self.queue.retain(|step| step.shown.reason == Reason::DeadNode);
    }

    pub(crate) fn stop(&mut self) {
        self.stop_count += 1;
        self.drop_queue();
        self.running.values_mut().for_each(|one| one.cancellation = Some(TURNED_OFF));
    }

    pub(crate) fn most_important_queued(&self) -> Option<Reason> {
        self.queue.first().map(|step| step.shown.reason)
    }

    /// Returns whether the next plan may start. It does not wait for long copies.
    pub(crate) fn is_idle(&self, snapshot: &Snapshot, now_ms: u64) -> bool {
        self.queue.is_empty()
            && (self.running.is_empty() || now_ms >= self.started_at_ms + snapshot.balancer.config.window_ms)
    }

    pub(crate) fn is_running(&self, key: PartitionKey) -> bool {
        self.running.contains_key(&key)
    }

    pub(crate) fn has_failed(&self, key: PartitionKey) -> bool {
        self.failed_at_ms.contains_key(&key)
    }

    fn steps(&self) -> impl Iterator<Item = &Step> {
        self.running.values().map(|one| &one.step)
    }

    pub(crate) fn arriving_bytes(&self, meter: &Meter, node: NodeId) -> f64 {
        let of_others = self.progress.arriving_bytes(node).filter(|(key, _)| !self.is_running(*key));
        self.steps()
            .filter(|step| step.added().any(|added| added == node))
            .map(|step| step.missing_bytes(meter, node))
            .chain(of_others.map(|(_, bytes)| bytes))
            .sum()
    }

    pub(crate) fn leaving_bytes(&self, meter: &Meter, node: NodeId) -> f64 {
        let running = self
            .steps()
            .filter(|step| step.removed().any(|removed| removed == node))
            .filter_map(|step| meter.bytes(step.group));
        running
            .chain(self.removed.iter().filter(|(_, from, _)| *from == node).map(|(.., bytes)| *bytes))
            .sum()
    }

    pub(crate) fn advance(
        &mut self,
        snapshot: &Snapshot,
        meter: &Meter,
        nodes: &Nodes,
        now_ms: u64,
        wall_ms: i64,
    ) -> (BalancerChange, Vec<Election>) {
        let (mut change, mut elections, window_ms) =
            (BalancerChange::default(), Vec::new(), snapshot.balancer.config.window_ms);
        self.progress.observe(snapshot, meter, nodes, now_ms);
        self.removed.retain(|(at_ms, ..)| now_ms < at_ms + window_ms);
        self.failed_at_ms.retain(|_, at_ms| now_ms < *at_ms + REST_WINDOWS * window_ms);
        for (key, mut one) in std::mem::take(&mut self.running) {
            // It would keep its slots from other moves, and its partition from being rebuilt.
            if self.progress.is_stalled_by_impaired_node(key) {
                one.cancellation.get_or_insert("cancelled, because the new node is impaired");
            }
            match one.advance(snapshot, nodes, now_ms, &mut change, &mut elections) {
                Some(outcome) => self.end(one, outcome, meter, now_ms, wall_ms),
                None => _ = self.running.insert(key, one),
            }
        }
        if !is_planted(Bug::BalancerForgetsMoves) {
            self.adopt(snapshot, meter, now_ms);
        }
        self.start_queued(snapshot, meter, nodes, now_ms, &mut change);
        (change.newest_mark, change.is_by_command) =
            (snapshot.balancer.marks.values().map(|mark| mark.peer).max(), self.is_by_command);
        (change, elections)
    }

    /// Takes over the moves that an earlier active controller has started.
    fn adopt(&mut self, snapshot: &Snapshot, meter: &Meter, now_ms: u64) {
        for (&key, mark) in &*snapshot.balancer.marks {
            let Some((topic, view)) = snapshot.topic_by_id(&key.0).zip(snapshot.partition(&key.0, key.1))
            else {
                continue;
            };
            // The size is unknown until the first reports.
            let lacks_size =
                |one: &Running| one.plan == 0 && one.step.shown.bytes == 0 && one.cancellation.is_none();
            if mark.is_active(&view.adding, &view.removing) && self.running.get(&key).is_none_or(lacks_size) {
                let reason = Reason::ALL.get(usize::from(mark.reason)).copied().unwrap_or(Reason::Load);
                let nodes = [mark.from.iter().map(|node| node.0).collect(), target(view)];
                let shown = PartitionMove::new(
                    &topic.name,
                    key.1,
                    nodes,
                    reason,
                    meter.bytes(view.group).unwrap_or(0.0) as u64,
                );
                let step = Step { key, group: view.group, expected: mark.from.clone(), shown };
                self.running.insert(key, Running { has_started: true, ..Running::new(step, 0, now_ms) });
            }
        }
    }

    fn end(
        &mut self,
        Running { step, plan, .. }: Running,
        outcome: &str,
        meter: &Meter,
        now_ms: u64,
        wall_ms: i64,
    ) {
        step.log(outcome);
        if outcome == COMPLETED {
            self.completed_count += usize::from(plan == self.plan);
            self.removed
                .extend(step.removed().filter_map(|node| Some((now_ms, node, meter.bytes(step.group)?))));
        } else if outcome != TURNED_OFF {
            self.failed_at_ms.insert(step.key, now_ms);
        }
        *self.uncounted.entry((step.shown.reason, outcome == COMPLETED)).or_default() += 1;
        self.recent.push_front((step.shown, outcome.to_owned(), wall_ms));
        self.recent.truncate(RECENT_MAX);
    }

    fn start_queued(
        &mut self,
        snapshot: &Snapshot,
        meter: &Meter,
        nodes: &Nodes,
        now_ms: u64,
        change: &mut BalancerChange,
    ) {
        let (mut used, mut wanted) = (BTreeMap::<_, u64>::new(), BTreeSet::new());
        self.steps().flat_map(Step::slots).for_each(|slot| *used.entry(slot).or_default() += 1);
        let limit =
            |copies| if copies { snapshot.balancer.config.moves_per_node } else { LEADER_CHANGES_PER_NODE };
        // The rebuilds of a node that has returned would keep those of the next dead one from being queued.
        let is_dead = |node| nodes.state(snapshot, node, now_ms) == NodeState::Dead;
        self.queue.retain(|step| step.shown.reason != Reason::DeadNode || step.removed().any(is_dead));
        // A forgotten throttle must not hold up the partitions without one, so they get the slots of its stalled copies.
        let mut lent = BTreeMap::<_, u64>::new();
        let stalled = self.running.values().filter(|one| self.progress.is_stalled_by_throttle(one.step.key));
        stalled.flat_map(|one| one.step.slots()).for_each(|slot| *lent.entry(slot).or_default() += 1);
        for step in std::mem::take(&mut self.queue) {
            let slots = step.slots();
            let borrowed =
                |slot| lent.get(slot).copied().filter(|_| !step.is_throttled(snapshot)).unwrap_or(0);
            let needed = |slot| slots.iter().filter(|other| *other == slot).count() as u64;
            if let Some(taken) = slots.iter().find(|slot| {
                used.get(slot).is_some_and(|count| count + needed(*slot) > limit(slot.1) + borrowed(*slot))
            }) {
                if step.shown.reason == Reason::DeadNode {
                    wanted.insert(*taken);
                }
                self.queue.push(step);
            } else if self.is_still_safe(&step, snapshot, meter, nodes, now_ms) {
                slots.into_iter().for_each(|slot| *used.entry(slot).or_default() += 1);
                let to = step.shown.to.iter().copied().map(NodeId).collect();
                change.starts.push((step.key, [step.expected.clone(), to], step.shown.reason as u8));
                self.running.insert(step.key, Running::new(step, self.plan, now_ms));
                self.started_at_ms = now_ms;
            }
        }
        // Whatever its reason was, a move off a dead node is a rebuild, and one off a node that has returned is not.
        let can_wait = |step: &Step| {
            (step.shown.reason >= Reason::Load || step.shown.reason == Reason::DeadNode)
                && step.removed().all(|node| nodes.state(snapshot, node, now_ms) != NodeState::Dead)
        };
        for one in self.running.values_mut().filter(|one| can_wait(&one.step)) {
            if one.step.slots().iter().any(|slot| wanted.contains(slot)) {
                one.cancellation = Some("cancelled, because a dead node's replicas come first");
            }
        }
    }

    fn is_still_safe(
        &self,
        step: &Step,
        snapshot: &Snapshot,
        meter: &Meter,
        nodes: &Nodes,
        now_ms: u64,
    ) -> bool {
        let Some(view) = snapshot.partition(&step.key.0, step.key.1) else { return false };
        let (state, config, reason) =
            (|node| nodes.state(snapshot, node, now_ms), &snapshot.balancer.config, step.shown.reason);
        let is_mobile = match (mobility(snapshot, view, state), reason) {
            (Mobility::Pinned, _) => false,
            (_, Reason::DeadNode) => true,
            (mobility, _) => mobility == Mobility::Free || reason == Reason::DiskSpace,
        };
        let can_take = |node| {
            let bytes = self.arriving_bytes(meter, node) + step.missing_bytes(meter, node);
            // Up to the highest limit, a disk may get about as full as the one that it takes from.
            let [usual, highest] =
                [if reason >= Reason::Load { Reason::RackSpread } else { reason }, Reason::DiskSpace]
                    .map(|one| one.disk_limit(config.disk_percent as f64 / 100.0));
            let sources = step
                .removed()
                .filter_map(|node| nodes.report(node))
                .map(|one| one.used_bytes / one.capacity_bytes + 0.02);
            let share = sources.fold(usual, f64::max).min(highest);
            state(node) == NodeState::Healthy
                && nodes
                    .report(node)
                    .is_some_and(|report| report.used_bytes + bytes <= share * report.capacity_bytes)
        };
        is_mobile
            && !self.is_running(step.key)
            && !config.excludes(&step.shown.topic)
            && view.nodes().eq(step.expected.iter().copied())
            && step.added().all(can_take)
    }

    pub(crate) fn status(&self) -> Status {
        let mut status = Status::default();
        (status.running, status.recent) =
            (self.steps().map(|step| step.shown.clone()).collect(), self.recent.clone().into());
        let progress = &mut status.progress;
        progress.stops = self.stop_count;
        (progress.plan, progress.completed, progress.remaining) =
            (self.plan, self.completed_count, self.queue.len() + self.running.len());
        status
    }
}

fn target(view: &PartitionView) -> Vec<i32> {
    view.target().iter().map(|replica| replica.node.0).collect()
}

impl Running {
    fn new(step: Step, plan: u64, now_ms: u64) -> Self {
        Self { step, plan, deadline_ms: now_ms + STEP_TIMEOUT_MS, has_started: false, cancellation: None }
    }

    /// Returns the outcome if the move has ended.
    fn advance(
        &mut self,
        snapshot: &Snapshot,
        nodes: &Nodes,
        now_ms: u64,
        change: &mut BalancerChange,
        elections: &mut Vec<Election>,
    ) -> Option<&'static str> {
        const OVERRULED: &str = "cancelled or replaced by an operator";
        let Step { key, group, ref shown, ref expected } = self.step;
        let Some(view) = snapshot.partition(&key.0, key.1) else {
            return Some("ended, because the topic was deleted");
        };
        if target(view) != shown.to {
            let is_pending = !self.has_started && view.nodes().eq(expected.iter().copied());
            return if is_pending {
                (now_ms >= self.deadline_ms).then_some("not started, because the cluster has changed")
            } else {
                Some(self.cancellation.unwrap_or(OVERRULED))
            };
        }
        if !std::mem::replace(&mut self.has_started, true) {
            self.step.log("started");
        }
        if view.is_reassigning() {
            let Some(mark) =
                snapshot.balancer.marks.get(&key).filter(|mark| mark.is_active(&view.adding, &view.removing))
            else {
                return Some(OVERRULED);
            };
            self.deadline_ms = now_ms + STEP_TIMEOUT_MS;
            // Once a new replica is in sync, the old one may already be leaving.
            let mut lagging = self.step.added().filter(|node| !view.in_sync.contains(node));
            if let Some(outcome) = lagging.find_map(|node| {
                self.cancellation.or(cancellation(snapshot, nodes, shown, node, mark.is_by_command, now_ms))
            }) {
                self.cancellation = Some(outcome);
                change.cancels.push(key);
            }
            return None;
        }
        let to = NodeId(shown.to[0]);
        if view.leader.is_some_and(|leader| leader.node == to)
            || nodes.state(snapshot, to, now_ms) != NodeState::Healthy
        {
            return Some(COMPLETED);
        }
        elections.push(Election { topic_id: key.0, partition: key.1, group, to });
        (now_ms >= self.deadline_ms).then_some("ended without the change of leader")
    }
}

/// Returns why a copy to a node must stop.
fn cancellation(
    snapshot: &Snapshot,
    nodes: &Nodes,
    shown: &PartitionMove,
    node: NodeId,
    is_by_command: bool,
    now_ms: u64,
) -> Option<&'static str> {
    let config = &snapshot.balancer.config;
    let share_max = Reason::DeadNode.disk_limit(config.disk_percent as f64 / 100.0);
    let is_gone = nodes.is_down_for(node, config.window_ms, now_ms)
        || snapshot.draining.contains(&node)
        || !snapshot.brokers.contains_key(&node);
    let down_count =
        shown.from.iter().filter(|node| nodes.is_down_for(NodeId(**node), config.window_ms, now_ms)).count();
    let reasons = [
        (2 * down_count >= shown.from.len(), "cancelled, because the partition has lost its majority"),
        (!config.is_enabled && !is_by_command, TURNED_OFF),
        (config.excludes(&shown.topic), "cancelled, because the topic was excluded"),
        (is_gone, "cancelled, because the new node is down or draining"),
        (
            nodes.report(node).is_some_and(|report| report.used_bytes > share_max * report.capacity_bytes),
            "cancelled, because the new node's disk is nearly full",
        ),
    ];
    reasons.into_iter().find_map(|(applies, outcome)| applies.then_some(outcome))
}
