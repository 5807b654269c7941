//! The load balancer of the active controller (core/docs/balancer.md).
//!
//! ```text
//! report.rs ─▶ meter.rs (averages) ─▶ model.rs ─▶ the planner's crate ─▶ proposal.rs ─▶ moves.rs ─▶ the controller
//!              nodes.rs, pause.rs ────────┴──────────────────────────────────────────────────┘
//! ```
//! `progress.rs` follows every reassignment. [`Balancer`] decides when to plan and when to move. It is pure, and the simulator runs it. `service.rs` runs it on a
//! thread of its own. While it is off, it still measures and plans, but starts nothing.
//!
//! Invariant: a new active controller needs nothing but the metadata. It adopts the running moves, and measures again.

#![warn(unreachable_pub)]

mod idle_drains;
mod meter;
mod model;
mod moves;
mod nodes;
mod pause;
mod progress;
mod proposal;
mod report;
mod service;

use std::collections::BTreeMap;

use chronik_core_balancer_plan::Reason;
#[doc(hidden)]
pub use chronik_core_balancer_plan::status::MoveProgress;
pub use chronik_core_balancer_plan::status::Request;
use chronik_core_balancer_plan::status::Status;
use chronik_core_health::{Conditions, Kind};
use chronik_core_metadata::balancer::{PartitionKey, PlacementHints};
use chronik_core_metadata::requests::ControllerRequest;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::Request as ShardRequest;
use chronik_net_codec::messages::UpdateFeaturesRequest;
use chronik_net_codec::tags;
use chronik_wal_format::types::{NodeId, PeerId};

use self::idle_drains::IdleDrains;
use self::meter::{Meter, SAMPLES};
use self::model::Model;
use self::moves::Moves;
use self::nodes::Nodes;
use self::pause::{Pause, has_dead_replicas};
use self::proposal::NamedPlan;
pub use self::report::{NodeReport, REPORT_REQUEST};
pub use self::service::{Link, Metric, PendingReport, Service};

const REQUEST_TIMEOUT_MS: u32 = 3_000;
/// Time after a command's last request at which its plan stops.
const COMMAND_LEASE_MS: u64 = 5_000;
/// Number of windows after which the rest of an automatic plan is planned again.
const PLAN_LIFETIME_WINDOWS: u64 = 10;
/// Number of windows without a pause that a plan needs to start. A node that keeps restarting leaves fewer.
const UNPAUSED_WINDOWS_MIN: u64 = 2;
/// Number of samples that a plan needs.
const SAMPLES_MIN: usize = 3;
/// A larger cluster is planned less often.
const PARTITIONS_PER_SAMPLE: usize = 2_000;

/// The state of the balancer for one term of an active controller.
#[derive(Default)]
pub struct Balancer {
    meter: Meter,
    nodes: Nodes,
    moves: Moves,
    plan: NamedPlan,
    plan_count: u64,
    samples_since_plan: usize,
    is_plan_requested: bool,
    /// The time since which every plan has had moves.
    unbalanced_since_ms: Option<u64>,
    /// The time at which the queued moves are dropped.
    queue_expires_ms: u64,
    /// The time until which the plan stays, because a command may want to execute it.
    plan_held_until_ms: u64,
    /// The hints that were last sent, and when.
    sent_hints: (PlacementHints, u64),
    paused: Option<String>,
    /// When it was first and last on and paused, without a gap in which it could have balanced.
    paused_ms: Option<(u64, u64)>,
    /// The health warning about that.
    pause_problem: Option<String>,
    idle_drains: IdleDrains,
    logged_problems: Vec<String>,
    /// The newest replica when no reassignment of an operator was running.
    settled_peer: Option<PeerId>,
    /// The target nodes of the moves that the balancer has started since then.
    own_targets: BTreeMap<PartitionKey, Vec<NodeId>>,
}

impl Balancer {
    /// Creates a balancer. Its plan numbers follow the Unix time, so that they differ from those of its predecessors.
    #[must_use]
    pub fn new(wall_ms: i64) -> Self {
        Self { plan_count: wall_ms.unsigned_abs(), ..Self::default() }
    }

    /// Returns the nodes whose reports are needed now, if any.
    #[must_use]
    pub fn nodes_to_measure(&self, snapshot: &Snapshot, now_ms: u64) -> Option<Vec<NodeId>> {
        let is_due = self
            .meter
            .measured_at_ms
            .is_none_or(|at_ms| now_ms >= at_ms + snapshot.balancer.config.window_ms / SAMPLES as u64);
        is_due.then(|| {
            snapshot.brokers.keys().copied().filter(|node| !snapshot.fenced.contains(node)).collect()
        })
    }

    /// Takes the report of each requested node, or the reason why there is none.
    pub fn record(
        &mut self,
        snapshot: &Snapshot,
        mut reports: BTreeMap<NodeId, Result<NodeReport, String>>,
        now_ms: u64,
    ) {
        self.meter.record(snapshot, &mut reports, now_ms);
        self.nodes.reports = reports;
        self.samples_since_plan += 1;
    }

    /// Handles a command's request.
    pub fn request(&mut self, request: Request, now_ms: u64) {
        match request {
            Request::PlanAfter(number) => {
                self.is_plan_requested |= number == self.plan.summary.number;
                self.plan_held_until_ms = now_ms + COMMAND_LEASE_MS;
            }
            Request::Execute(number) if number == self.plan.summary.number => {
                // The automatic mode may have started the urgent part of this plan.
                if self.moves.plan != number || !self.moves.is_by_command {
                    self.moves.enqueue(number, self.plan.steps.clone(), true);
                }
                self.queue_expires_ms = now_ms + COMMAND_LEASE_MS;
            }
            Request::Stop => self.moves.stop(),
            _ => {}
        }
    }

    fn pause(&self, snapshot: &Snapshot, now_ms: u64) -> Option<Pause> {
        let is_fresh = self.meter.sampled_at_ms + snapshot.balancer.config.window_ms / 2 >= now_ms;
        Pause::find(snapshot, &self.nodes, self.meter.sample_count >= SAMPLES_MIN && is_fresh, now_ms)
    }

    /// Makes a new plan if one is due, and queues its moves if they may start. This can take seconds.
    pub fn plan(&mut self, snapshot: &Snapshot, now_ms: u64) {
        let config = &snapshot.balancer.config;
        self.nodes.observe(snapshot, now_ms);
        let pause = self.pause(snapshot, now_ms);
        let has_loads = pause.as_ref().is_none_or(Pause::allows_commands);
        let only_rebuilds = config.is_enabled
            && pause.as_ref().is_some_and(Pause::allows_rebuilds)
            && has_dead_replicas(snapshot, &self.nodes, now_ms);
        if !has_loads {
            let earlier = std::mem::take(&mut self.plan);
            (self.plan.hints, self.plan.summary.problems, self.unbalanced_since_ms) =
                (earlier.hints, earlier.summary.problems, None);
            if !only_rebuilds {
                return;
            }
            self.plan.summary.notes = earlier.summary.notes;
        }
        let interval = (self.meter.partition_count() / PARTITIONS_PER_SAMPLE).min(if config.is_enabled {
            SAMPLES / 6
        } else {
            5 * SAMPLES
        });
        let is_due =
            self.samples_since_plan > interval && (config.is_enabled || now_ms >= self.plan_held_until_ms);
        if !(is_due || (has_loads && self.is_plan_requested && self.moves.most_important_queued().is_none()))
        {
            return;
        }
        (self.samples_since_plan, self.is_plan_requested, self.plan_count) = (0, false, self.plan_count + 1);
        let mut model = Model::new(snapshot, &self.meter, &self.nodes, &self.moves, now_ms);
        model.protect_reassigned(&mut self.settled_peer, &mut self.own_targets);
        let plan = model.plan(self.plan_count);
        let (first_reason, queued) =
            (plan.steps.first().map(|step| step.shown.reason), self.moves.most_important_queued());
        // A burst stays in the averages for one window.
        self.unbalanced_since_ms = first_reason.map(|_| self.unbalanced_since_ms.unwrap_or(now_ms));
        let has_lasted =
            self.unbalanced_since_ms.is_some_and(|since_ms| now_ms >= since_ms + config.window_ms * 3 / 2);
        let is_urgent =
            first_reason.is_some_and(|reason| reason < queued.unwrap_or(Reason::Load).min(Reason::Load));
        let starts = match pause {
            None => config.is_enabled && (is_urgent || (has_lasted && self.moves.is_idle(snapshot, now_ms))),
            Some(_) => only_rebuilds && is_urgent && first_reason == Some(Reason::DeadNode),
        };
        if starts {
            let last_reason = if only_rebuilds {
                Reason::DeadNode
            } else if is_urgent {
                Reason::DiskSpace
            } else {
                Reason::Count
            };
            let steps = plan.steps.iter().filter(|step| step.shown.reason <= last_reason);
            self.moves.enqueue(self.plan_count, steps.cloned().collect(), false);
            (self.queue_expires_ms, self.unbalanced_since_ms) =
                (now_ms + PLAN_LIFETIME_WINDOWS * config.window_ms, None);
        }

        for problem in plan
            .summary
            .problems
            .iter()
            .filter(|one| config.is_enabled && !self.logged_problems.contains(one))
        {
            tracing::warn!("the balancer cannot meet a goal: {problem}");
        }
        self.logged_problems = if config.is_enabled { plan.summary.problems.clone() } else { Vec::new() };
        if !has_loads {
            // No command may execute the rest of this plan.
            (self.plan.summary.problems, self.plan.summary.notes) =
                (plan.summary.problems, plan.summary.notes);
        } else if starts || queued.is_none() {
            self.plan = plan;
        } else {
            (self.plan.hints, self.plan.summary.problems) = (plan.hints, plan.summary.problems);
            self.plan.summary.notes = plan.summary.notes;
        }
    }

    /// Advances the moves. Returns the requests for shard 0, whose replies do not matter.
    pub fn advance(&mut self, snapshot: &Snapshot, now_ms: u64, wall_ms: i64) -> Vec<ShardRequest> {
        let config = &snapshot.balancer.config;
        self.nodes.observe(snapshot, now_ms);
        let pause =
            self.pause(snapshot, now_ms).filter(|pause| config.is_enabled || !pause.allows_commands());
        let paused = pause.as_ref().map(Pause::reason);
        if let Some(reason) = paused.as_ref().filter(|_| config.is_enabled && paused != self.paused) {
            tracing::info!("the balancer is paused: {reason}");
        }
        let may_start = match self.moves.is_by_command {
            true => pause.as_ref().is_none_or(Pause::allows_commands),
            false => config.is_enabled && pause.as_ref().is_none_or(Pause::allows_rebuilds),
        };
        if !may_start || now_ms >= self.queue_expires_ms {
            self.moves.drop_queue();
        } else if pause.is_some() && !self.moves.is_by_command {
            self.moves.keep_only_rebuilds();
        }
        let pause = pause.filter(|_| config.is_enabled);
        self.paused_ms.take_if(|(_, last_ms)| now_ms > *last_ms + UNPAUSED_WINDOWS_MIN * config.window_ms);
        self.pause_problem = pause.and_then(|pause| {
            let since_ms = self.paused_ms.map_or(now_ms, |(since_ms, _)| since_ms);
            self.paused_ms = Some((since_ms, now_ms));
            pause.problem(snapshot, now_ms - since_ms, has_dead_replicas(snapshot, &self.nodes, now_ms))
        });
        self.paused = paused;
        self.idle_drains.observe(snapshot, now_ms);
        let (mut change, elections) = self.moves.advance(snapshot, &self.meter, &self.nodes, now_ms, wall_ms);
        self.own_targets.extend(change.starts.iter().map(|(key, [_, target], _)| (*key, target.clone())));
        change.hints = self.plan.hints.clone();
        // The controller forgets the hints when it is elected again.
        let has_news = change.hints != self.sent_hints.0
            || (change.hints != PlacementHints::default() && now_ms >= self.sent_hints.1 + config.window_ms);
        let mut requests = Vec::new();
        if has_news || !change.starts.is_empty() || !snapshot.balancer.marks.is_empty() {
            let json = serde_json::to_vec(&change).unwrap_or_default();
            let request =
                UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::BALANCER, json.into());
            requests.push(ShardRequest::Controller {
                request: ControllerRequest::UpdateFeatures(request, 1).into(),
                timeout_ms: REQUEST_TIMEOUT_MS,
            });
            self.sent_hints = (change.hints, now_ms);
        }
        requests
            .extend((!elections.is_empty()).then_some(ShardRequest::Elect { elections, timeout_ms: 500 }));
        requests
    }

    fn problems(&self) -> impl Iterator<Item = String> {
        self.plan
            .summary
            .problems
            .iter()
            .chain(&self.pause_problem)
            .cloned()
            .chain(self.idle_drains.problems())
    }

    fn status(&self, snapshot: &Snapshot, now_ms: u64) -> Status {
        let mut status = self.moves.status();
        (status.enabled, status.paused, status.plan) =
            (snapshot.balancer.config.is_enabled, self.paused.clone(), self.plan.summary.clone());
        status.plan.problems = self.problems().collect();
        (status.reassignment_count, status.reassignments) =
            (self.moves.progress.count(), self.moves.progress.list(snapshot, now_ms));
        status
    }

    /// Returns the stalled reassignments and, while the balancer is on, the goals that it cannot meet. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn conditions(&self, snapshot: &Snapshot) -> Conditions {
        let mut conditions = Conditions::default();
        for problem in self.problems().filter(|_| snapshot.balancer.config.is_enabled) {
            conditions.add(Kind::BalancerProblem, snapshot.node.0, &problem);
        }
        self.moves.progress.add_conditions(snapshot, &mut conditions);
        conditions
    }
}

#[cfg(test)]
mod tests;
