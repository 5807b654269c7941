//! Asks replicas to describe themselves, for the two requests that the metadata alone cannot decide: the recovery of
//! partitions, and the registration of an empty data directory in place of another (`takeover.rs`).
//!
//! Runs on shard 0 of the active controller. Invariants: the number of inspections is bounded, and so is the number of each
//! one's messages in flight. An inspection ends when all replicas have responded, or when none has for a while. No read
//! barrier completes during the inspection of a recovery that may give up a node, because the replicas learn the outcome from one.
//! Reports are from different moments, between which members can change, so a partition is recovered only after two equal rounds.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_health::recovery::RecoveryRequest;
use chronik_core_metadata::command::RequestId;
use chronik_core_metadata::controller::Plan;
use chronik_core_metadata::membership::{ReplicaMessage, ReplicaReports, ReplicaStatus};
use chronik_core_metadata::state::{Broker, MetadataState, same_members};
use chronik_net_codec::messages::UpdateFeaturesResponse;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_net_codec::tags;
use chronik_wal::planted::InternalBug;
use chronik_wal::tiered::History;
use chronik_wal::types::{NodeId, RaftGroupId};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::proposals::PLANS_MAX;
use super::requests::tagged_reply;
use super::takeover::Probe;
use super::{ControllerHost, ControllerReply, PlanRequester};
use crate::context::ShardContext;

/// Maximum number of concurrent inspections. Each node that waits to register has one at most.
const INSPECTIONS_MAX: usize = 128;

/// Maximum number of unanswered requests per inspection and node, so that they do not crowd out Raft's messages.
const IN_FLIGHT_MAX: usize = 128;

/// Time without a response after which an inspection ends with what it has.
const SILENCE_MS: u64 = 1_500;

/// Interval at which a takeover checks which nodes have its probe.
const PROBE_CHECK_MS: u64 = 20;

#[derive(Debug, PartialEq)]
pub(super) enum Purpose {
    Recovery(RecoveryRequest),
    Takeover(NodeId, Box<Broker>),
}

/// A request that is planned when its inspection ends.
#[derive(Debug)]
pub(super) struct InspectedRequest {
    pub(super) requester: PlanRequester,
    pub(super) id: RequestId,
    pub(super) deadline_ms: u64,
    pub(super) purpose: Purpose,
}

#[derive(Debug)]
pub(super) struct Inspection {
    request: InspectedRequest,
    unsent: BTreeMap<NodeId, Vec<RaftGroupId>>,
    awaited: BTreeSet<(RaftGroupId, NodeId)>,
    reports: ReplicaReports,
    /// The first reports of the replicas that are described twice, once the second round has begun.
    first_reports: Option<ReplicaReports>,
    progress_at_ms: u64,
    /// The committed metadata when it began.
    metadata: MetadataState,
    /// Only a takeover has one.
    probe: Option<Probe>,
    /// The nodes as they were when it began. Only a recovery that accepts a loss has them.
    nodes: Option<BTreeMap<NodeId, NodeProcess>>,
    /// The requesters of the read barriers that wait for its end.
    held_barriers: Vec<PlanRequester>,
}

/// What must not change about a node between an inspection and its plan.
#[derive(Debug, Default, PartialEq)]
struct NodeProcess {
    incarnation: Uuid,
    is_live: bool,
}

impl Inspection {
    /// Returns the nodes that it may give up.
    fn absent_nodes(&self) -> Vec<NodeId> {
        self.nodes.iter().flatten().filter(|(_, process)| !process.is_live).map(|(node, _)| *node).collect()
    }

    /// Returns the replicas that must describe themselves again: those of the partitions in which none leads.
    fn begin_second_round(&mut self) -> Vec<(RaftGroupId, NodeId)> {
        if self.first_reports.is_some() || !matches!(self.request.purpose, Purpose::Recovery(_)) {
            return Vec::new();
        }
        let leaders =
            self.reports.iter().filter(|(_, one)| matches!(one, ReplicaStatus::Intact(one) if one.leads));
        let led = BTreeSet::from_iter(leaders.map(|((group, _), _)| *group));
        let (repeated, others): (ReplicaReports, _) =
            std::mem::take(&mut self.reports).into_iter().partition(|((group, _), _)| !led.contains(group));
        self.reports = others;
        self.first_reports.insert(repeated).keys().copied().collect()
    }

    /// Marks or discards each report of the second round that differs from the first, so that no recovery rests on it.
    fn compare_rounds(&mut self) {
        for (replica, first) in self.first_reports.iter().flatten() {
            match self.reports.get_mut(replica).filter(|second| *second != first) {
                Some(ReplicaStatus::Intact(report)) => report.has_changed = true,
                Some(_) => drop(self.reports.remove(replica)),
                None => {}
            }
        }
    }

    fn is_complete(&self, context: &ShardContext) -> bool {
        self.awaited.is_empty()
            && self.probe.as_ref().is_none_or(|probe| probe.silent_node(context).is_none())
    }

    fn send(&mut self, context: &mut ShardContext, inspection: u64, node: NodeId, count: usize) {
        let absent = self.absent_nodes();
        let Some(unsent) = self.unsent.get_mut(&node) else { return };
        let without = match self.request.purpose {
            Purpose::Recovery(_) => None,
            Purpose::Takeover(node, _) => Some(node),
        };
        for group in unsent.drain(unsent.len().saturating_sub(count)..) {
            self.awaited.insert((group, node));
            let absent = absent.clone();
            context.send_replica_message(
                node,
                group,
                &ReplicaMessage::Describe { inspection, without, absent },
            );
        }
    }
}

/// Returns the partitions whose reports are outdated. A report says nothing about a replica that was assigned after it, such
/// as that of another recovery. If a move has completed since, the replicas that remain have described themselves as learners.
fn groups_with_other_replicas(before: &MetadataState, now: &MetadataState) -> BTreeSet<RaftGroupId> {
    let partitions = now.topics().values().flat_map(|topic| {
        (0..).zip(&topic.partitions).map(|(index, partition)| (before.partition(&topic.id, index), partition))
    });
    let changed = partitions.filter(|(earlier, partition)| {
        earlier.is_none_or(|earlier| !same_members(&partition.replicas, &earlier.replicas))
    });
    changed.map(|(_, partition)| partition.group).collect()
}

/// Returns the reply with these results. An older controller ignores the request, and replies without the tag.
fn recovery_reply(json: Vec<u8>) -> ControllerReply {
    let response = UpdateFeaturesResponse::default().with_error_message(None);
    ControllerReply::UpdateFeatures(response.with_unknown_tagged_field(tags::RECOVERY, json.into()))
}

impl ControllerHost {
    /// Returns the nodes that are up with their registered data directories.
    pub(super) fn live_nodes(&self, context: &ShardContext) -> BTreeSet<NodeId> {
        let is_connected =
            |node: &NodeId| context.nodes_up.contains(node) && !self.leaders.is_empty_node(*node);
        let is_live = |node: &NodeId| {
            *node == context.node || is_connected(node) && !self.builder.current().fenced.contains(node)
        };
        self.state.brokers().keys().copied().filter(is_live).collect()
    }

    /// Returns all nodes, including the unregistered ones. A registration counts before it is committed.
    fn node_processes(&self, context: &ShardContext) -> BTreeMap<NodeId, NodeProcess> {
        let Some(controller) = &self.controller else { return BTreeMap::new() };
        let (state, live_nodes) = (controller.speculative_state(), self.live_nodes(context));
        let unregistered =
            state.removed().chain(state.leaving()).map(|one| (one.node, NodeProcess::default()));
        let registered = state.brokers().iter().map(|(node, broker)| {
            (*node, NodeProcess { incarnation: broker.incarnation, is_live: live_nodes.contains(node) })
        });
        let mut nodes = BTreeMap::from_iter(unregistered);
        nodes.extend(registered);
        nodes
    }

    pub(super) fn has_inspection_for(&self, requester: PlanRequester) -> bool {
        (self.inspections.values())
            .any(|one| one.request.requester == requester || one.held_barriers.contains(&requester))
    }

    /// Makes a read barrier wait if an inspection may end in a recovery that gives up a node.
    pub(super) fn try_hold_read_barrier(&mut self, requester: PlanRequester) -> bool {
        let Some(inspection) = self.inspections.values_mut().find(|one| !one.absent_nodes().is_empty())
        else {
            return false;
        };
        // The others time out.
        if inspection.held_barriers.len() < PLANS_MAX {
            inspection.held_barriers.push(requester);
        }
        true
    }

    /// Begins a recovery, whose request is `json`.
    pub(super) fn begin_recovery(
        &mut self,
        context: &mut ShardContext,
        (requester, id): (PlanRequester, RequestId),
        json: &[u8],
        timeout_ms: u32,
    ) {
        let live_nodes = self.live_nodes(context);
        let Some(controller) = &mut self.controller else { return };
        if let Some(plan) = controller.plan_repair_announcement(json, id) {
            return self.submit_plan(
                context,
                requester,
                plan.map(|()| recovery_reply(b"[]".to_vec())),
                timeout_ms,
            );
        }
        let prepared =
            match live_nodes.iter().find(|node| context.has_protocol_version_below(**node, RECOVERY_FROM)) {
                Some(node) => Err(format!(
                    "node {node} runs an older version, which cannot recover partitions: upgrade it"
                )),
                None => controller.prepare_recovery(json, &live_nodes),
            };
        match prepared {
            Ok((request, replicas)) => {
                let deadline_ms = context.now.mono_ms + u64::from(timeout_ms);
                let purpose = Purpose::Recovery(request);
                self.begin_inspection(
                    context,
                    InspectedRequest { requester, id, deadline_ms, purpose },
                    replicas,
                );
            }
            Err(reason) => {
                self.reply_without_change(context, requester, tagged_reply(Err(reason)), timeout_ms)
            }
        }
    }

    pub(super) fn begin_inspection(
        &mut self,
        context: &mut ShardContext,
        request: InspectedRequest,
        replicas: Vec<(RaftGroupId, NodeId)>,
    ) {
        // A registration may time out and be repeated while the inspection of a large node is running.
        let is_same_takeover = |inspection: &&mut Inspection| {
            matches!(request.purpose, Purpose::Takeover(..)) && inspection.request.purpose == request.purpose
        };
        if let Some(inspection) = self.inspections.values_mut().find(is_same_takeover) {
            inspection.request = request;
            return;
        }
        if self.inspections.len() >= INSPECTIONS_MAX {
            return self.retry_with_next_leader(context, request.requester);
        }
        let (unsent, awaited, reports) = Default::default();
        let probe = match request.purpose {
            Purpose::Takeover(node, _) => Some(self.propose_probe(context, node)),
            Purpose::Recovery(_) => None,
        };
        let accepts_loss = matches!(&request.purpose, Purpose::Recovery(request) if request.accepts_loss);
        let processes = (accepts_loss && !InternalBug::ReturnedNodeAccepted.is_planted())
            .then(|| self.node_processes(context));
        let inspection = Inspection {
            request,
            unsent,
            awaited,
            reports,
            first_reports: None,
            progress_at_ms: 0,
            metadata: self.state.clone(),
            probe,
            nodes: processes,
            held_barriers: Vec::new(),
        };
        self.begin_round(context, inspection, replicas);
    }

    fn begin_round(
        &mut self,
        context: &mut ShardContext,
        mut inspection: Inspection,
        replicas: Vec<(RaftGroupId, NodeId)>,
    ) {
        (inspection.unsent, inspection.awaited) = Default::default();
        inspection.progress_at_ms = context.now.mono_ms;
        replicas.into_iter().for_each(|(group, node)| inspection.unsent.entry(node).or_default().push(group));
        let (id, nodes) = (self.forwards.new_query_id(), Vec::from_iter(inspection.unsent.keys().copied()));
        nodes.into_iter().for_each(|node| inspection.send(context, id, node, IN_FLIGHT_MAX));
        if inspection.is_complete(context) {
            return self.end_inspection(context, inspection);
        }
        let check_ms = if inspection.probe.is_some() { PROBE_CHECK_MS } else { SILENCE_MS };
        self.inspections.insert(id, inspection);
        self.schedule_periodic_tasks(context, check_ms);
    }

    /// Handles the response of one replica.
    pub(crate) fn on_description(
        &mut self,
        context: &mut ShardContext,
        id: u64,
        replica: (RaftGroupId, NodeId),
        status: ReplicaStatus,
    ) {
        let Some(inspection) =
            self.inspections.get_mut(&id).filter(|inspection| inspection.awaited.contains(&replica))
        else {
            return;
        };
        inspection.awaited.remove(&replica);
        inspection.reports.insert(replica, status);
        inspection.progress_at_ms = context.now.mono_ms;
        inspection.send(context, id, replica.1, 1);
        if inspection.is_complete(context)
            && let Some(inspection) = self.inspections.remove(&id)
        {
            self.end_inspection(context, inspection);
        }
    }

    /// Ends the inspections that are complete or make no progress, and all of them once this node is no longer the active controller.
    pub(super) fn expire_inspections(&mut self, context: &mut ShardContext) {
        let silence_ms = context.limits.timing.scaled(SILENCE_MS) * u64::from(context.timeout_factor());
        for (id, inspection) in std::mem::take(&mut self.inspections) {
            let is_over = inspection.is_complete(context)
                || inspection.progress_at_ms + silence_ms <= context.now.mono_ms;
            if is_over || !self.is_active_controller() {
                self.end_inspection(context, inspection);
            } else {
                if inspection.awaited.is_empty() {
                    self.schedule_periodic_tasks(context, PROBE_CHECK_MS);
                }
                self.inspections.insert(id, inspection);
            }
        }
    }

    fn end_inspection(&mut self, context: &mut ShardContext, mut inspection: Inspection) {
        let repeated = inspection.begin_second_round();
        if !repeated.is_empty() && self.is_active_controller() {
            return self.begin_round(context, inspection, repeated);
        }
        inspection.compare_rounds();
        let held_barriers = std::mem::take(&mut inspection.held_barriers);
        self.plan_inspected_request(context, inspection);
        held_barriers.into_iter().for_each(|requester| self.retry_with_next_leader(context, requester));
    }

    fn plan_inspected_request(
        &mut self,
        context: &mut ShardContext,
        Inspection { request, mut reports, metadata, probe, nodes, .. }: Inspection,
    ) {
        let InspectedRequest { requester, id, deadline_ms, purpose } = request;
        // No replica ignores a node that has failed since. One that has restarted since ignores none, and accepts clients.
        let changed_node = nodes.and_then(|before| {
            let mut now = self.node_processes(context).into_iter();
            now.find(|(node, process)| before.get(node) != Some(process)).map(|(node, _)| node)
        });
        let silent_node = self.recently_silent_node(context).or(changed_node);
        let live_nodes = self.live_nodes(context);
        let Some(controller) = &mut self.controller else {
            return self.retry_with_next_leader(context, requester);
        };
        let timeout_ms = u32::try_from(deadline_ms.saturating_sub(context.now.mono_ms)).unwrap_or(u32::MAX);
        match purpose {
            Purpose::Takeover(node, broker) => {
                let evidence = (&reports, probe.and_then(|probe| probe.silent_node(context)));
                self.decide_takeover(context, (requester, id), (node, broker), evidence, timeout_ms)
            }
            // No records are given up for a client that has been told of a timeout.
            Purpose::Recovery(_) if timeout_ms == 0 || silent_node.is_some() => {
                let reason = match silent_node {
                    Some(node) => format!(
                        "node {node} has only just started or stopped responding; try again in a few seconds"
                    ),
                    None => "the replicas did not respond in time".to_owned(),
                };
                let reply = ControllerReply::Refused(ResponseError::RequestTimedOut, reason);
                self.reply_without_change(context, requester, reply, timeout_ms)
            }
            // A second plan would report other results than those that were carried out.
            Purpose::Recovery(_) if controller.speculative_state().is_request_completed(&id) => {
                let reason = "the result was lost with the previous controller; try again".to_owned();
                let reply = ControllerReply::Refused(ResponseError::RequestTimedOut, reason);
                self.reply_without_change(context, requester, reply, timeout_ms)
            }
            Purpose::Recovery(request) => {
                let changed = groups_with_other_replicas(&metadata, controller.speculative_state());
                reports.retain(|(group, _), _| !changed.contains(group));
                let generation = History::next_generation(self.state.store_generation(), context.now.wall_ms);
                let snapshot = self.builder.current();
                controller.set_unfit_nodes(context.unfit_nodes());
                let plan =
                    controller.plan_recovery(&request, (&reports, &live_nodes), snapshot, (id, generation));
                self.submit_plan(context, requester, plan.map(recovery_reply), timeout_ms);
            }
        }
    }

    pub(super) fn reply_without_change(
        &mut self,
        context: &mut ShardContext,
        requester: PlanRequester,
        response: ControllerReply,
        timeout_ms: u32,
    ) {
        self.submit_plan(
            context,
            requester,
            Plan { commands: Vec::new(), response, awaited: Vec::new() },
            timeout_ms,
        );
    }
}
