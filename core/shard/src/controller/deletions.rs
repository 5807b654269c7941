//! Holds back DeleteTopics while running nodes could miss it. They would go on acknowledging records, which producers take
//! for those of a new topic with the same name (core/docs/safety.md, rule 37). Runs on shard 0 of the active controller.
//!
//! Invariants: a held request has changed nothing, so the next controller can take it over. A node that no other node reaches
//! delays no deletion, because it may be dead; the response names it instead.

use bytes::Bytes;
use chronik_core_metadata::command::RequestId;
use chronik_core_metadata::state::{MetadataState, Partition, Topic};
use chronik_net_codec::messages::DeleteTopicsResponse;
use chronik_raft::driver::Proposal;
use chronik_wal::entry::EntryKind;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};
use kafka_protocol::ResponseError;

use super::{ControllerHost, ControllerReply, ControllerRequest, PlanRequester};
use crate::context::ShardContext;
use crate::fitness::Impairment;

/// Maximum number of held requests, because every step checks them. Further ones get NOT_CONTROLLER, which clients retry.
const HELD_MAX: usize = 512;

/// Time before its deadline at which a request is rejected, so that the reason arrives before the requester gives up.
const REJECTION_LEAD_MS: u64 = 400;

#[derive(Debug)]
pub(super) struct HeldDeletion {
    pub(super) requester: PlanRequester,
    id: RequestId,
    request: ControllerRequest,
    deadline_ms: u64,
    /// An empty entry of the metadata log, which shows the nodes that this controller reaches. `None` until it is proposed.
    probe: Option<RaftIndex>,
}

/// Returns the existing topics that a request deletes.
fn topics_to_delete<'a>(state: &'a MetadataState, request: &ControllerRequest) -> Vec<&'a Topic> {
    let ControllerRequest::DeleteTopics(request, _) = request.parts().1 else { return Vec::new() };
    let names = request.topic_names.iter().chain(request.topics.iter().filter_map(|one| one.name.as_ref()));
    let by_id = request.topics.iter().filter_map(|one| state.topic_by_id(&one.topic_id));
    let topics = names.filter_map(|name| state.topic(name)).chain(by_id);
    topics.map(|topic| &**topic).filter(|topic| !topic.is_internal()).collect()
}

/// Returns one of the selected nodes, if they have a majority of one of the topic's partitions.
fn node_of_majority(topic: &Topic, is_selected: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let of_partition = |partition: &Partition| {
        let mut nodes =
            partition.replicas.iter().map(|replica| replica.node).filter(|node| is_selected(*node));
        // During a reassignment, either the old or the new replicas may be the voters.
        let voter_count =
            partition.replicas.len().saturating_sub(partition.adding.len().max(partition.removing.len()));
        let first = nodes.next()?;
        (2 * (1 + nodes.count()) > voter_count).then_some(first)
    };
    topic.partitions.iter().find_map(of_partition)
}

/// Adds a warning to the result of each deleted topic that unreachable nodes may still serve. `state` precedes the deletion.
pub(super) fn warn_of_unreachable_nodes(
    context: &ShardContext,
    state: &MetadataState,
    response: &mut DeleteTopicsResponse,
) {
    let is_unreachable = |node| {
        node != context.node
            && (!context.nodes_up.contains(&node) || context.health.silent_nodes.contains(&node))
    };
    for row in response.responses.iter_mut().filter(|row| row.error_code == 0) {
        let Some(topic) = state.topic_by_id(&row.topic_id) else { continue };
        let Some(node) = node_of_majority(topic, is_unreachable) else { continue };
        let warning = format!(
            "node {node} is unreachable. If it runs but is cut off, it still accepts records for the deleted topic {}, and \
             discards them later: stop it before you create a topic with that name",
            topic.name
        );
        tracing::warn!("{warning}");
        row.error_message = Some(warning.into());
    }
}

impl ControllerHost {
    /// Holds a request if it deletes a topic that other nodes could go on serving. Returns whether it did.
    pub(super) fn try_hold_deletion(
        &mut self,
        context: &mut ShardContext,
        (requester, id): (PlanRequester, RequestId),
        request: &ControllerRequest,
        timeout_ms: u32,
    ) -> bool {
        let Some(controller) = &self.controller else { return false };
        if self.node_without_probe(context, request, None).is_none()
            || !context.config.delete_topic_enable
            || controller.speculative_state().is_request_completed(&id)
        {
            return false;
        }
        if self.held_deletions.len() < HELD_MAX {
            let (request, deadline_ms) = (request.clone(), context.now.mono_ms + u64::from(timeout_ms));
            self.held_deletions.push(HeldDeletion { requester, id, request, deadline_ms, probe: None });
            self.advance_deletions(context);
        } else {
            let reason = "nothing was deleted, because too many deletions are waiting".to_owned();
            let reply = ControllerReply::Refused(ResponseError::NotController, reason);
            self.reply_without_change(context, requester, reply, timeout_ms);
        }
        true
    }

    /// Returns a running node that lacks the probe, if such nodes have a majority of a partition.
    fn node_without_probe(
        &self,
        context: &ShardContext,
        request: &ControllerRequest,
        probe: Option<RaftIndex>,
    ) -> Option<NodeId> {
        let topics = topics_to_delete(self.controller.as_ref()?.speculative_state(), request);
        if topics.is_empty() {
            return None;
        }
        // A deletion must stay possible while a disk is full, because it is the remedy.
        let may_accept_records = |node: &NodeId| {
            let health = context.health.of(*node);
            let is_serving = health.impairment < Some(Impairment::DiskFull) && !health.is_starting;
            let is_running = context.nodes_up.contains(node) || context.nodes_reached_by_peers.contains(node);
            *node != context.node && is_running && is_serving && !self.leaders.is_empty_node(*node)
        };
        let members = self.state.metadata_replicas().target();
        let lagging = context
            .driver
            .progress(RaftGroupId::METADATA)
            .into_iter()
            .filter(|one| probe.is_none_or(|index| one.matched < index));
        let lagging =
            lagging.filter_map(|one| Some(members.iter().find(|member| member.peer == one.peer)?.node));
        let nodes = Vec::from_iter(lagging.filter(may_accept_records));
        topics.iter().find_map(|topic| node_of_majority(topic, |node| nodes.contains(&node)))
    }

    /// Plans the held requests that need not wait any longer, and ends those that cannot be planned here in time.
    pub(super) fn advance_deletions(&mut self, context: &mut ShardContext) {
        for mut held in std::mem::take(&mut self.held_deletions) {
            let HeldDeletion { requester, id, .. } = held;
            // Raft knows no progress once it has stepped down, which may be a step before the controller resigns.
            if !self.is_active_controller() || context.driver.progress(RaftGroupId::METADATA).is_empty() {
                self.retry_with_next_leader(context, requester);
                continue;
            }
            let remaining_ms = held.deadline_ms.saturating_sub(context.now.mono_ms);
            let timeout_ms = u32::try_from(remaining_ms).unwrap_or(u32::MAX);
            let reason = match self.node_without_probe(context, &held.request, held.probe) {
                None if remaining_ms > REJECTION_LEAD_MS => {
                    self.plan_and_submit(context, requester, id, &held.request, timeout_ms);
                    continue;
                }
                None => "nothing was deleted, because the request has timed out".to_owned(),
                Some(node) if remaining_ms <= REJECTION_LEAD_MS => format!(
                    "nothing was deleted, because node {node} runs but does not respond to the active controller, and would \
                     go on accepting records; try again, or stop that node"
                ),
                Some(_) => {
                    let probe = Proposal { kind: EntryKind::Empty, data: Bytes::new() };
                    let propose = || Some(context.driver.propose(RaftGroupId::METADATA, probe).ok()?.0);
                    held.probe = held.probe.or_else(propose);
                    self.held_deletions.push(held);
                    self.schedule_periodic_tasks(context, remaining_ms - REJECTION_LEAD_MS);
                    continue;
                }
            };
            let reply = ControllerReply::Refused(ResponseError::RequestTimedOut, reason);
            self.reply_without_change(context, requester, reply, timeout_ms);
        }
    }
}
