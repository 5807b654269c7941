//! The balancer's thread, which runs only on the active controller, and what other threads read from it.
//!
//! Invariant: a shard never waits for this thread. It reads published bytes, and queues requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant, UNIX_EPOCH};

use arc_swap::{ArcSwap, ArcSwapOption};
use bytes::Bytes;
use chronik_core_balancer_plan::Reason;
use chronik_core_balancer_plan::status::{MoveProgress, Request, Status};
use chronik_core_health::Conditions;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_shard::message::Request as ShardRequest;
use chronik_net_codec::tags;
use chronik_wal_format::types::NodeId;

use crate::meter::SAMPLES;
use crate::{Balancer, NodeReport, REQUEST_TIMEOUT_MS};

const TIMEOUT: Duration = Duration::from_millis(REQUEST_TIMEOUT_MS as u64);
/// Number of nodes that are asked for their reports at a time.
const CONCURRENT_REPORTS: usize = 64;
const NICENESS: i32 = 10;

/// Waits for a node's report for at most some time.
pub type PendingReport = Box<dyn FnOnce(Duration) -> Result<Vec<u8>, String>>;

/// The name and the help text of a metric, and its value for each reason of a move, or its only value.
pub type Metric = (&'static str, &'static str, Vec<(Option<&'static str>, u64)>);

/// The shards of the balancer's node.
pub trait Link: Send + Sync {
    /// Requests the report of any node.
    fn request_report(&self, node: NodeId) -> PendingReport;

    /// Sends a request to shard 0, and waits until it has a reply or the time is up.
    fn call(&self, request: ShardRequest, timeout: Duration);
}

struct Attachment {
    link: Box<dyn Link>,
    snapshot: Arc<ArcSwap<Snapshot>>,
    since: Instant,
}

struct Published {
    status: Status,
    conditions: Conditions,
    json: Bytes,
    /// The number and the JSON of the last plan that a command has asked for.
    whole_plan: (u64, Bytes),
    requests: mpsc::SyncSender<Request>,
}

/// The balancer of one node.
#[derive(Default)]
pub struct Service {
    attachment: OnceLock<Attachment>,
    has_thread: AtomicBool,
    published: ArcSwapOption<Published>,
    /// The last plan whose execution a command has requested.
    executed_plan: AtomicU64,
    /// The numbers of failed and of completed moves, by reason.
    ended: [[AtomicU64; Reason::ALL.len()]; 2],
}

impl std::fmt::Debug for Service {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Service")
    }
}

impl Attachment {
    fn snapshot_of_controller(&self) -> Option<Arc<Snapshot>> {
        Some(self.snapshot.load_full()).filter(|snapshot| snapshot.controller == Some(snapshot.node))
    }

    fn collect_reports(&self, nodes: &[NodeId]) -> BTreeMap<NodeId, Result<NodeReport, String>> {
        let mut reports = BTreeMap::new();
        for some in nodes.chunks(CONCURRENT_REPORTS) {
            let (pending, deadline) = (
                Vec::from_iter(some.iter().map(|node| self.link.request_report(*node))),
                Instant::now() + TIMEOUT,
            );
            for (node, wait) in some.iter().zip(pending) {
                let bytes = wait(deadline.saturating_duration_since(Instant::now()));
                reports.insert(
                    *node,
                    bytes.and_then(|bytes| {
                        NodeReport::decode(&bytes).ok_or_else(|| "its report is invalid".into())
                    }),
                );
            }
        }
        reports
    }
}

impl Service {
    /// Connects the balancer to its node, once that serves clients.
    pub fn attach(&self, link: Box<dyn Link>, snapshot: Arc<ArcSwap<Snapshot>>) {
        self.attachment.get_or_init(|| Attachment { link, snapshot, since: Instant::now() });
    }

    /// Returns the time for which the node has served clients.
    #[must_use]
    pub fn uptime_ms(&self) -> u64 {
        self.attachment.get().map_or(0, |attachment| attachment.since.elapsed().as_millis() as u64)
    }

    /// Starts the thread if this node has become the active controller. Call this regularly.
    pub fn run_if_controller(self: &Arc<Self>) {
        if self.attachment.get().and_then(Attachment::snapshot_of_controller).is_none()
            || self.has_thread.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let service = self.clone();
        let started = std::thread::Builder::new().name("balancer".into()).spawn(move || {
            // The priority only matters on a busy machine.
            let _ = rustix::process::nice(NICENESS);
            service.attachment.get().into_iter().for_each(|attachment| service.run(attachment));
            service.published.store(None);
            service.has_thread.store(false, Ordering::Release);
        });
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start the thread of the balancer");
            self.has_thread.store(false, Ordering::Release);
        }
    }

    fn run(&self, node: &Attachment) {
        let wall_ms = || UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64;
        let (mut balancer, (requests, inbox), mut whole_plan) =
            (Balancer::new(wall_ms()), mpsc::sync_channel(16), (0, Bytes::new()));
        let mut received = Vec::new();
        while let Some(snapshot) = node.snapshot_of_controller() {
            let now_ms = self.uptime_ms();
            received.iter().for_each(|request| balancer.request(*request, now_ms));
            if let Some(nodes) = balancer.nodes_to_measure(&snapshot, now_ms) {
                balancer.record(&snapshot, node.collect_reports(&nodes), now_ms);
            }
            balancer.plan(&node.snapshot.load_full(), now_ms);
            let Some(snapshot) = node.snapshot_of_controller() else { return };
            balancer
                .advance(&snapshot, now_ms, wall_ms())
                .into_iter()
                .for_each(|request| node.link.call(request, TIMEOUT));
            for ((reason, is_completed), count) in std::mem::take(&mut balancer.moves.uncounted) {
                self.ended[usize::from(is_completed)][reason as usize].fetch_add(count, Ordering::Relaxed);
            }
            let status = balancer.status(&snapshot, now_ms);
            if now_ms < balancer.plan_held_until_ms && whole_plan.0 != status.plan.number {
                let mut plan = balancer.plan.summary.clone();
                plan.moves = balancer.plan.steps.iter().map(|step| step.shown.clone()).collect();
                whole_plan = (plan.number, serde_json::to_vec(&plan).unwrap_or_default().into());
            }
            let pause_ms = if status.progress.remaining > 0 { 200 } else { 1_000 }
                .min(snapshot.balancer.config.window_ms / SAMPLES as u64);
            let json = serde_json::to_vec(&status).unwrap_or_default().into();
            self.published.store(Some(Arc::new(Published {
                status,
                conditions: balancer.conditions(&snapshot),
                json,
                whole_plan: whole_plan.clone(),
                requests: requests.clone(),
            })));
            received = inbox
                .recv_timeout(Duration::from_millis(pause_ms))
                .into_iter()
                .chain(inbox.try_iter().take(16))
                .collect();
        }
    }

    /// Returns true only for the first request to execute a plan, which a command then repeats.
    pub fn is_first_execution(&self, plan: u64) -> bool {
        self.executed_plan.swap(plan, Ordering::Relaxed) != plan
    }

    /// Queues a request, and returns the tagged fields of the response. Only the active controller has any.
    pub fn respond(&self, request: Option<Request>) -> Vec<(i32, Bytes)> {
        let Some(published) = self.published.load_full() else { return Vec::new() };
        // A command repeats a request that is dropped.
        let _ = request.map(|request| published.requests.try_send(request));
        let has_plan = matches!(request, Some(Request::PlanAfter(_)))
            && published.whole_plan.0 == published.status.plan.number;
        [(tags::BALANCER, published.json.clone())]
            .into_iter()
            .chain(has_plan.then(|| (tags::BALANCER_PLAN, published.whole_plan.1.clone())))
            .collect()
    }

    /// Adds the health conditions of the balancer. They already name this node.
    pub fn add_conditions(&self, _node: i32, conditions: &mut Conditions) {
        self.published.load().iter().for_each(|published| conditions.merge(&published.conditions));
    }

    /// Returns the first running reassignments, on the active controller. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn reassignments(&self, count_max: usize) -> Vec<MoveProgress> {
        let published = self.published.load();
        published.iter().flat_map(|one| &one.status.reassignments).take(count_max).cloned().collect()
    }

    /// Returns the metrics. The gauges are 0 except on the active controller.
    #[must_use]
    pub fn metrics(&self) -> [Metric; 6] {
        let published = self.published.load();
        let gauge = |value: fn(&Status) -> usize| {
            vec![(None, published.as_ref().map_or(0, |one| value(&one.status) as u64))]
        };
        let [failed, completed] = self.ended.each_ref().map(|counts| {
            Reason::ALL
                .iter()
                .zip(counts)
                .map(|(reason, count)| (Some(reason.name()), count.load(Ordering::Relaxed)))
                .collect()
        });
        [
            (
                "chronik_balancer_enabled",
                "1 on the active controller while the balancer is on.",
                gauge(|status| status.enabled.into()),
            ),
            (
                "chronik_balancer_paused",
                "1 while the balancer is on, but may start no move.",
                gauge(|status| (status.enabled && status.paused.is_some()).into()),
            ),
            (
                "chronik_balancer_planned_moves",
                "Moves in the balancer's latest plan, even if it is off.",
                gauge(|status| status.plan.move_count),
            ),
            (
                "chronik_balancer_running_moves",
                "Moves of the balancer in progress.",
                gauge(|status| status.running.len()),
            ),
            ("chronik_balancer_moves_total", "Completed moves of the balancer.", completed),
            (
                "chronik_balancer_abandoned_moves_total",
                "Moves of the balancer that were cancelled or overruled.",
                failed,
            ),
        ]
    }
}
