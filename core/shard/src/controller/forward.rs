//! Routes requests to the active controller. A request is planned locally if this node is the active
//! controller, and forwarded otherwise. It is resent when leadership moves or a peer connection fails, until
//! it is answered or times out.
//!
//! ```text
//! submit ─▶ Waiting ──(this node leads)─────▶ Planned ─▶ reply
//!              ▲  └──(another node leads)──▶ Sent ─▶ Answered ─▶ reply, once this node has applied the change
//!              └── leader changed, connection lost, or no response for a while ──┘
//! ```
//! Every request carries an id, so that a resent request is not executed twice (core/docs/safety.md, rule
//! 21). Shard 0 only. Invariants: a node never sends to itself; the number of pending requests is bounded;
//! each ends by its deadline.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_core_metadata::command::RequestId;
use chronik_core_metadata::controller::acls::SECURITY_UNSUPPORTED_MESSAGE;
use chronik_core_metadata::forward::{
    ForwardReply, ForwardRequest, decode_reply, encode_reply, encode_request,
};
use chronik_net_codec::peer_protocol::{GROUPS_FROM, KAFKA_4_4_FROM, SECURITY_FROM};
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::ControllerHost;
use crate::context::ShardContext;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::coordinators::MetadataWait;
use crate::message::{Call, PeerMessage, PeerOut, Reply};
use crate::{Event, Timer};

/// Maximum number of pending requests per node. Further requests are rejected with NOT_CONTROLLER.
const FORWARDS_MAX: usize = 10_000;

/// Time without a response after which a request is resent, because a response can be lost with its peer
/// connection.
const RESEND_MS: u64 = 2_000;

/// Retry delay for a request that no active controller can accept yet.
const RETRY_MS: u64 = 50;

/// Minimum time allowed for a change to commit once it has started, even if the client's timeout is shorter.
/// This resembles Kafka, where the timeout covers only the time until the controller starts the change.
const CHANGE_TIMEOUT_MIN_MS: u32 = 1_000;

/// Time that a coordinator waits for the latest metadata before it retries.
const METADATA_TIMEOUT_MS: u32 = 5_000;

/// The originator of a request, which receives the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Requester {
    /// A connection of this node. A call id of 0 means that no reply is wanted.
    Client(Call),
    /// This node, which requests a block of producer ids.
    ProducerIds,
    /// This node, which registers as a broker.
    Registration,
    /// A coordinator of this node, which needs metadata that is at least as recent as its partition log.
    Coordinator(MetadataWait),
}

#[derive(Debug)]
enum Stage {
    /// The request has not been handed to any node.
    Waiting,
    /// This node's controller is processing the request.
    Planned,
    /// The request was sent to node `to`. Every resend uses the same id, so the first response counts and the
    /// receiver recognizes duplicates.
    Sent { to: NodeId, at_ms: u64 },
    /// The response has arrived. It is delivered once this node has applied the metadata log up to `index`.
    Responded { index: RaftIndex, reply: ControllerReply },
}

#[derive(Debug)]
struct Forward {
    requester: Requester,
    request: Box<ControllerRequest>,
    deadline_ms: u64,
    stage: Stage,
}

/// The pending controller requests of this node.
#[derive(Debug, Default)]
pub struct Forwards {
    by_sequence: BTreeMap<u64, Forward>,
    sequence: u64,
    incarnation: u64,
    /// The node to send requests to while Raft knows no leader.
    leader_hint: Option<NodeId>,
}

impl Forwards {
    /// Creates an empty set for a node with this incarnation.
    #[must_use]
    pub fn new(incarnation: Uuid) -> Self {
        let (_, low) = incarnation.as_u64_pair();
        Self { incarnation: low, ..Self::default() }
    }

    /// Returns whether no request is pending.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_sequence.is_empty()
    }

    /// Records the node that another node reports as the active controller.
    pub(crate) fn set_leader_hint(&mut self, leader: Option<NodeId>) {
        self.leader_hint = leader;
    }

    /// Returns a message id for a query that is not a forwarded request.
    pub(super) fn new_query_id(&mut self) -> u64 {
        self.sequence += 1;
        self.message_id(self.sequence)
    }

    /// Returns the message id of a request. It depends on the incarnation, so it differs from the ids used
    /// before a restart.
    fn message_id(&self, sequence: u64) -> u64 {
        self.incarnation.wrapping_add(sequence)
    }

    /// Returns the unanswered request that was sent with this message id.
    fn find_by_message_id(&mut self, message_id: u64) -> Option<&mut Forward> {
        let forward = self.by_sequence.get_mut(&message_id.wrapping_sub(self.incarnation))?;
        matches!(forward.stage, Stage::Sent { .. } | Stage::Waiting).then_some(forward)
    }
}

impl ControllerHost {
    /// Handles a metadata change request from a client of this node.
    pub(crate) fn admin_request(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: ControllerRequest,
        timeout_ms: u32,
    ) {
        if timeout_ms == 0 {
            // Do not start the change: where possible, a request that is reported as timed out should have no
            // effect.
            let reason = "the request was not started because its timeout is 0".to_owned();
            let rejected = ControllerReply::Refused(ResponseError::RequestTimedOut, reason);
            return self.reply_to(context, Requester::Client(call), rejected);
        }
        self.submit(context, Requester::Client(call), request, timeout_ms.max(CHANGE_TIMEOUT_MIN_MS));
    }

    /// Submits a request for the active controller.
    pub(crate) fn submit(
        &mut self,
        context: &mut ShardContext,
        requester: Requester,
        request: ControllerRequest,
        timeout_ms: u32,
    ) {
        let deadline_ms = context.now.mono_ms + u64::from(timeout_ms);
        if self.forwards.by_sequence.len() >= FORWARDS_MAX {
            let reason = "too many metadata changes are pending on this node".to_owned();
            return self.reply_to(
                context,
                requester,
                ControllerReply::Refused(ResponseError::NotController, reason),
            );
        }
        self.forwards.sequence += 1;
        let sequence = self.forwards.sequence;
        let forward = Forward { requester, request: Box::new(request), deadline_ms, stage: Stage::Waiting };
        self.forwards.by_sequence.insert(sequence, forward);
        context.set_timer(deadline_ms, Timer::Forward(sequence));
        self.dispatch(context, sequence);
    }

    /// Plans a waiting request locally, or sends it to the active controller.
    fn dispatch(&mut self, context: &mut ShardContext, sequence: u64) {
        let (now_ms, has_too_many_plans) = (context.now.mono_ms, self.has_too_many_plans());
        let leader = self.remote_metadata_leader(context);
        let is_active_controller = self.is_active_controller();
        let id = RequestId { node: context.node, incarnation: self.forwards.incarnation, sequence };
        let message_id = self.forwards.message_id(sequence);
        let Some(forward) = self.forwards.by_sequence.get_mut(&sequence) else { return };
        let timeout_ms = u32::try_from(forward.deadline_ms.saturating_sub(now_ms)).unwrap_or(u32::MAX);
        if is_active_controller && !has_too_many_plans {
            forward.stage = Stage::Planned;
            let request = forward.request.clone();
            return self.plan_request(
                context,
                super::PlanRequester::Local(sequence),
                id,
                &request,
                timeout_ms,
            );
        }
        let reachable = leader.filter(|leader| context.nodes_up.contains(leader));
        let Some(to) = reachable.filter(|_| !is_active_controller) else {
            return self.schedule_periodic_tasks(context, RETRY_MS);
        };
        if forward.request.is_security_request()
            && !self.state.supports_security()
            && context.has_protocol_version_below(to, SECURITY_FROM)
        {
            let rejection = ControllerReply::Refused(
                ResponseError::UnsupportedVersion,
                SECURITY_UNSUPPORTED_MESSAGE.to_owned(),
            );
            return self.end_forward(context, sequence, Some(rejection));
        }
        let min_version = match *forward.request {
            ControllerRequest::UseGroups => Some(GROUPS_FROM),
            ControllerRequest::UseKafka44 => Some(KAFKA_4_4_FROM),
            _ => None,
        };
        if min_version.is_some_and(|version| context.has_protocol_version_below(to, version)) {
            return self.end_forward(context, sequence, None);
        }
        forward.stage = Stage::Sent { to, at_ms: now_ms };
        let body =
            encode_request(&ForwardRequest::Request { id, timeout_ms, request: (*forward.request).clone() });
        context.outputs.peer.push(PeerOut { node: to, message: PeerMessage::Ask { id: message_id, body } });
        self.schedule_periodic_tasks(context, RESEND_MS);
    }

    /// Returns the active controller if it is known and is another node.
    pub(crate) fn remote_metadata_leader(&self, context: &ShardContext) -> Option<NodeId> {
        let group = RaftGroupId::METADATA;
        let leader = match context.driver.leadership(group) {
            Some(Leadership::Follower { leader, .. }) => context.node_of(group, leader),
            Some(Leadership::Leader { .. } | Leadership::Elected { .. }) => None,
            Some(Leadership::Unknown { .. }) | None => self.forwards.leader_hint,
        };
        leader.filter(|leader| *leader != context.node)
    }

    /// Retries the waiting requests, and resends those whose destination is unreachable, is no longer the
    /// leader or has not responded in time.
    pub(crate) fn dispatch_all(&mut self, context: &mut ShardContext) {
        let (now_ms, leader) = (context.now.mono_ms, self.remote_metadata_leader(context));
        let is_active_controller = self.is_active_controller();
        let mut due = Vec::new();
        for (sequence, forward) in &mut self.forwards.by_sequence {
            let needs_dispatch = match &forward.stage {
                Stage::Waiting => true,
                Stage::Sent { to, at_ms } => {
                    let has_leader_changed =
                        is_active_controller || leader.is_some_and(|leader| leader != *to);
                    has_leader_changed || at_ms + RESEND_MS <= now_ms || !context.nodes_up.contains(to)
                }
                Stage::Planned | Stage::Responded { .. } => false,
            };
            if needs_dispatch {
                forward.stage = Stage::Waiting;
                due.push(*sequence);
            }
        }
        due.into_iter().for_each(|sequence| self.dispatch(context, sequence));
    }

    /// Requeues a request for the next active controller, because this node has lost leadership.
    pub(crate) fn requeue_forward(&mut self, context: &mut ShardContext, sequence: u64) {
        if let Some(forward) = self.forwards.by_sequence.get_mut(&sequence) {
            forward.stage = Stage::Waiting;
            self.schedule_periodic_tasks(context, 0);
        }
    }

    /// Handles a response from another node.
    pub(crate) fn on_response(
        &mut self,
        context: &mut ShardContext,
        from: NodeId,
        message_id: u64,
        body: &Bytes,
    ) {
        let response = match decode_reply(body) {
            Ok(response) => response,
            Err(error) => {
                return tracing::warn!(node = from.0, %error, "cannot decode a controller response from another node");
            }
        };
        match response {
            ForwardReply::Hello(hello) => self.on_bootstrap_status(context, from, hello),
            ForwardReply::LogEnd { peer, end } => self.on_log_end(context, message_id, peer, end),
            ForwardReply::Done { index, reply } => {
                let Some(forward) = self.forwards.find_by_message_id(message_id) else { return };
                forward.stage = Stage::Responded { index, reply };
                self.complete_published_forwards(context);
            }
            ForwardReply::NotController { leader } => {
                let Some(forward) = self.forwards.find_by_message_id(message_id) else { return };
                if !matches!(forward.stage, Stage::Sent { to, .. } if to == from) {
                    return;
                }
                forward.stage = Stage::Waiting;
                // A node without metadata may have withdrawn from this cluster since it sent the request.
                if self.bootstrap.is_none() || self.forwards.leader_hint.is_some() {
                    self.forwards.leader_hint = leader;
                }
                // An immediate retry would go to the same node, before either node has learned of the new
                // leader.
                self.schedule_periodic_tasks(context, RETRY_MS);
            }
        }
    }

    /// Delivers the responses whose changes this node has published.
    pub(crate) fn complete_published_forwards(&mut self, context: &mut ShardContext) {
        let is_joining = !context.driver.contains(RaftGroupId::METADATA);
        let readable = self.visible_index();
        let is_due = |(sequence, forward): (&u64, &Forward)| match &forward.stage {
            Stage::Responded { index, .. } if *index <= readable => Some(*sequence),
            // A joining node has no metadata to wait for, but must not take its own for current.
            Stage::Responded { .. } if is_joining && !forward.request.is_read_barrier() => Some(*sequence),
            _ => None,
        };
        let due: Vec<u64> = self.forwards.by_sequence.iter().filter_map(is_due).collect();
        for sequence in due {
            self.end_forward(context, sequence, None);
        }
    }

    /// Delivers a reply from this node's own controller.
    pub(crate) fn forward_done(&mut self, context: &mut ShardContext, sequence: u64, reply: ControllerReply) {
        self.end_forward(context, sequence, Some(reply));
    }

    /// Handles a request that has timed out.
    pub(crate) fn forward_timed_out(&mut self, context: &mut ShardContext, sequence: u64) {
        // A change request is complete once the active controller has confirmed it. A request to catch up on
        // the metadata is complete only when this node has applied that metadata, so it times out even if it
        // was confirmed.
        if let Some(forward) = self.forwards.by_sequence.get_mut(&sequence)
            && forward.request.is_read_barrier()
        {
            forward.stage = Stage::Waiting;
        }
        let reason = "the active controller did not respond in time".to_owned();
        self.end_forward(
            context,
            sequence,
            Some(ControllerReply::Refused(ResponseError::RequestTimedOut, reason)),
        );
    }

    /// Completes a request with the response that has arrived for it, or with `reply` if there is none.
    fn end_forward(&mut self, context: &mut ShardContext, sequence: u64, reply: Option<ControllerReply>) {
        let Some(forward) = self.forwards.by_sequence.remove(&sequence) else { return };
        context.timers.remove(&(forward.deadline_ms, Timer::Forward(sequence)));
        let responded = match forward.stage {
            Stage::Responded { reply, .. } => Some(reply),
            Stage::Waiting | Stage::Planned | Stage::Sent { .. } => None,
        };
        if let Some(reply) = responded.or(reply) {
            self.reply_to(context, forward.requester, reply);
        }
    }

    fn reply_to(&mut self, context: &mut ShardContext, requester: Requester, reply: ControllerReply) {
        match requester {
            Requester::Client(Call { id: 0, .. }) => {}
            Requester::Client(call) => context.reply(call, Reply::Controller(Box::new(reply))),
            Requester::ProducerIds => self.on_producer_ids_response(context),
            Requester::Registration => self.on_registration_response(context, &reply),
            Requester::Coordinator(wait) => {
                // The published snapshot is sent before this event, so the coordinator's shard already has it
                // when the event arrives.
                let is_metadata_current = matches!(reply, ControllerReply::AutoCreate(_));
                context.outputs.messages.push((wait.shard, Event::MetadataKnown(wait, is_metadata_current)));
            }
        }
    }

    /// Requests the latest metadata for a coordinator of this node (shard 0 only).
    pub(crate) fn request_metadata(&mut self, context: &mut ShardContext, wait: MetadataWait) {
        let timeout_ms = METADATA_TIMEOUT_MS * context.timeout_factor();
        self.submit(context, Requester::Coordinator(wait), ControllerRequest::READ_BARRIER, timeout_ms);
    }

    /// Sends the response to another node's request.
    pub(crate) fn respond_to_node(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        request_id: u64,
        response: &ForwardReply,
    ) {
        self.send_response(context, node, request_id, encode_reply(response));
    }

    /// Like [`Self::respond_to_node`], for a response that is already encoded.
    pub(crate) fn send_response(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        request_id: u64,
        body: Bytes,
    ) {
        context.outputs.peer.push(PeerOut { node, message: PeerMessage::Answer { id: request_id, body } });
    }
}
