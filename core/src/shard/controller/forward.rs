//! Requests for the metadata leader, from wherever they came in: planned here if this node leads, else sent
//! to the node that does, and again to the next one when leadership moves or a link breaks, until there is an
//! answer or the time is up.
//!
//! ```text
//! submit ─▶ Waiting ──(this node leads)──▶ Planned ─▶ answer
//!              ▲  └──(another one does)──▶ Sent ─▶ Answered: once this node has applied as much of the metadata log
//!              └── leadership or link lost, no answer for a while ──┘
//! ```
//! Every request carries an id, so that one that was carried out already is not carried out twice
//! (core/docs/safety.md, rule 21). Shard 0 only. Invariants: a node never sends to itself; the number
//! outstanding is bounded; each ends by its deadline.

use super::ControllerHost;
use chronik_net::peer::handshake::{GROUPS_FROM, SECURITY_FROM};
use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::metadata::command::RequestId;
use crate::metadata::controller::acls::NOT_YET;
use crate::metadata::forward::{Answer, Ask, decode_answer, encode_answer, encode_ask};
use crate::shard::context::ShardContext;
use crate::shard::controller::{ControllerReply, ControllerRequest};
use crate::shard::coordinators::MetadataWait;
use crate::shard::message::{Call, PeerMessage, PeerOut, Reply};
use crate::shard::{Event, Timer};

/// Requests outstanding on a node; more are answered as unavailable.
const FORWARDS_MAX: usize = 10_000;

/// Without an answer for so long the request is sent again: an answer may be lost with its link.
const RESEND_MS: u64 = 2_000;

/// A request that is not the leader's to answer yet is tried again after this.
const RETRY_MS: u64 = 50;

/// A change that is begun has so long to be committed, whatever time its client gives: with Kafka, too, that
/// is for the way to the controller alone.
const CHANGE_MS_MIN: u32 = 1_000;

/// How long a coordinator waits for the newest metadata before it asks again.
const METADATA_MS: u32 = 5_000;

/// What waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asker {
    /// A connection of this node; none where its id is 0.
    Client(Call),
    /// This node needs producer ids.
    ProducerIds,
    /// This node registers.
    Registration,
    /// A coordinator of this node needs metadata as new as its log.
    Coordinator(MetadataWait),
}

#[derive(Debug)]
enum Stage {
    /// It is not with any node.
    Waiting,
    /// The controller of this node has it.
    Planned,
    /// This node has it. The question has the same number each time: the first answer counts, and a node that
    /// is asked twice knows it.
    Sent { to: NodeId, at_ms: u64 },
    /// Here is the answer, for when this node has applied so much.
    Answered { index: RaftIndex, reply: ControllerReply },
}

#[derive(Debug)]
struct Forward {
    asker: Asker,
    request: Box<ControllerRequest>,
    deadline_ms: u64,
    stage: Stage,
}

/// The requests outstanding.
#[derive(Debug, Default)]
pub struct Forwards {
    by_sequence: BTreeMap<u64, Forward>,
    sequence: u64,
    incarnation: u64,
    /// The node to ask while Raft knows of no leader.
    hint: Option<NodeId>,
}

impl Forwards {
    /// None outstanding, on a node of this incarnation.
    #[must_use]
    pub fn new(incarnation: Uuid) -> Self {
        let (_, low) = incarnation.as_u64_pair();
        Self { incarnation: low, ..Self::default() }
    }

    /// Whether nothing is outstanding.
    pub(crate) fn is_empty(&self) -> bool {
        self.by_sequence.is_empty()
    }

    /// Another node says that this one leads the metadata group.
    pub(crate) fn set_hint(&mut self, leader: Option<NodeId>) {
        self.hint = leader;
    }

    /// A number for a question that is no request.
    pub(super) fn new_question(&mut self) -> u64 {
        self.sequence += 1;
        self.ask_number(self.sequence)
    }

    /// The number of the question that a request goes out as: not that of one from before a restart.
    fn ask_number(&self, sequence: u64) -> u64 {
        self.incarnation.wrapping_add(sequence)
    }

    /// The request that went out under this number and has no answer yet.
    fn asked_as(&mut self, number: u64) -> Option<&mut Forward> {
        let forward = self.by_sequence.get_mut(&number.wrapping_sub(self.incarnation))?;
        matches!(forward.stage, Stage::Sent { .. } | Stage::Waiting).then_some(forward)
    }
}

impl ControllerHost {
    /// A client of this node asks for a change of metadata.
    pub(crate) fn admin_request(
        &mut self,
        context: &mut ShardContext,
        call: Call,
        request: ControllerRequest,
        timeout_ms: u32,
    ) {
        if timeout_ms == 0 {
            // Nothing is begun: a request that is said to have timed out is not to be found done, if that can
            // be helped.
            let why = "the request leaves no time for it".to_owned();
            let refused = ControllerReply::Refused(ResponseError::RequestTimedOut, why);
            return self.tell_asker(context, Asker::Client(call), refused);
        }
        self.submit(context, Asker::Client(call), request, timeout_ms.max(CHANGE_MS_MIN));
    }

    /// Takes a request on its way to the metadata leader.
    pub(crate) fn submit(
        &mut self,
        context: &mut ShardContext,
        asker: Asker,
        request: ControllerRequest,
        timeout_ms: u32,
    ) {
        let deadline_ms = context.now.mono_ms + u64::from(timeout_ms);
        if self.forwards.by_sequence.len() >= FORWARDS_MAX {
            let why = "too many changes of the metadata are waiting on this node".to_owned();
            return self.tell_asker(
                context,
                asker,
                ControllerReply::Refused(ResponseError::NotController, why),
            );
        }
        self.forwards.sequence += 1;
        let sequence = self.forwards.sequence;
        let forward = Forward { asker, request: Box::new(request), deadline_ms, stage: Stage::Waiting };
        self.forwards.by_sequence.insert(sequence, forward);
        context.set_timer(deadline_ms, Timer::Forward(sequence));
        self.proceed(context, sequence);
    }

    /// Has a waiting request planned, or sends it to the leader.
    fn proceed(&mut self, context: &mut ShardContext, sequence: u64) {
        let (now_ms, too_many) = (context.now.mono_ms, self.has_too_many_plans());
        let leader = self.metadata_leader(context);
        let leads = self.leads();
        let id = RequestId { node: context.node, incarnation: self.forwards.incarnation, sequence };
        let number = self.forwards.ask_number(sequence);
        let Some(forward) = self.forwards.by_sequence.get_mut(&sequence) else { return };
        let timeout_ms = u32::try_from(forward.deadline_ms.saturating_sub(now_ms)).unwrap_or(u32::MAX);
        if leads && !too_many {
            forward.stage = Stage::Planned;
            let request = forward.request.clone();
            return self.plan_request(context, super::PlanAsker::Own(sequence), id, &request, timeout_ms);
        }
        let reachable = leader.filter(|leader| context.nodes_up.contains(leader));
        let Some(to) = reachable.filter(|_| !leads) else { return self.run_tasks_within(context, RETRY_MS) };
        if forward.request.is_of_security()
            && !self.state.has_security()
            && context.is_older_than(to, SECURITY_FROM)
        {
            let refusal = ControllerReply::Refused(ResponseError::UnsupportedVersion, NOT_YET.to_owned());
            return self.end_forward(context, sequence, Some(refusal));
        }
        if matches!(*forward.request, ControllerRequest::UseGroups) && context.is_older_than(to, GROUPS_FROM)
        {
            return self.end_forward(context, sequence, None);
        }
        forward.stage = Stage::Sent { to, at_ms: now_ms };
        let body = encode_ask(&Ask::Request { id, timeout_ms, request: (*forward.request).clone() });
        context.out.peer.push(PeerOut { node: to, message: PeerMessage::Ask { id: number, body } });
        self.run_tasks_within(context, RESEND_MS);
    }

    /// The other node that leads the metadata group, as far as this one knows.
    pub(crate) fn metadata_leader(&self, context: &ShardContext) -> Option<NodeId> {
        let group = RaftGroupId::METADATA;
        let leader = match context.driver.leadership(group) {
            Some(Leadership::Follower { leader, .. }) => context.node_of(group, leader),
            Some(Leadership::Leader { .. } | Leadership::Elected { .. }) => None,
            Some(Leadership::Unknown { .. }) | None => self.forwards.hint,
        };
        leader.filter(|leader| *leader != context.node)
    }

    /// What waits may go on; what was sent to a node that cannot be reached, or long ago, goes again.
    pub(crate) fn proceed_all(&mut self, context: &mut ShardContext) {
        let (now_ms, leader) = (context.now.mono_ms, self.metadata_leader(context));
        let leads = self.leads();
        let mut due = Vec::new();
        for (sequence, forward) in &mut self.forwards.by_sequence {
            let stale = match &forward.stage {
                Stage::Waiting => true,
                Stage::Sent { to, at_ms } => {
                    let is_elsewhere = leads || leader.is_some_and(|leader| leader != *to);
                    is_elsewhere || at_ms + RESEND_MS <= now_ms || !context.nodes_up.contains(to)
                }
                Stage::Planned | Stage::Answered { .. } => false,
            };
            if stale {
                forward.stage = Stage::Waiting;
                due.push(*sequence);
            }
        }
        due.into_iter().for_each(|sequence| self.proceed(context, sequence));
    }

    /// This node does not lead any more: the next leader is to be asked.
    pub(crate) fn forward_again(&mut self, context: &mut ShardContext, sequence: u64) {
        if let Some(forward) = self.forwards.by_sequence.get_mut(&sequence) {
            forward.stage = Stage::Waiting;
            self.run_tasks_within(context, 0);
        }
    }

    /// Another node has answered.
    pub(crate) fn answered(&mut self, context: &mut ShardContext, from: NodeId, number: u64, body: &Bytes) {
        let answer = match decode_answer(body) {
            Ok(answer) => answer,
            Err(error) => return tracing::warn!(node = from.0, %error, "an answer cannot be read"),
        };
        match answer {
            Answer::Hello(hello) => self.hello_heard(context, from, hello),
            Answer::LogEnd { peer, end } => self.log_end_told(context, number, peer, end),
            Answer::Done { index, reply } => {
                let Some(forward) = self.forwards.asked_as(number) else { return };
                forward.stage = Stage::Answered { index, reply };
                self.forwards_applied(context);
            }
            Answer::NotController { leader } => {
                let Some(forward) = self.forwards.asked_as(number) else { return };
                if !matches!(forward.stage, Stage::Sent { to, .. } if to == from) {
                    return;
                }
                forward.stage = Stage::Waiting;
                self.forwards.hint = leader;
                // At once it would ask the same node again, before either has heard of the new leader.
                self.run_tasks_within(context, RETRY_MS);
            }
        }
    }

    /// Hands out the answers for which this node has published enough of the metadata log.
    pub(crate) fn forwards_applied(&mut self, context: &mut ShardContext) {
        let joins = !context.driver.contains(RaftGroupId::METADATA);
        let readable = self.readable();
        let is_due = |(sequence, forward): (&u64, &Forward)| match &forward.stage {
            Stage::Answered { index, .. } if joins || *index <= readable => Some(*sequence),
            _ => None,
        };
        let due: Vec<u64> = self.forwards.by_sequence.iter().filter_map(is_due).collect();
        for sequence in due {
            self.end_forward(context, sequence, None);
        }
    }

    /// The controller of this node has answered.
    pub(crate) fn forward_done(&mut self, context: &mut ShardContext, sequence: u64, reply: ControllerReply) {
        self.end_forward(context, sequence, Some(reply));
    }

    /// The asker's time is up.
    pub(crate) fn forward_timed_out(&mut self, context: &mut ShardContext, sequence: u64) {
        // A change is done once the controller says so. A catch-up is not: it needs the metadata here.
        if let Some(forward) = self.forwards.by_sequence.get_mut(&sequence)
            && forward.request.is_catch_up()
        {
            forward.stage = Stage::Waiting;
        }
        let why = "the metadata leader has not answered in time".to_owned();
        self.end_forward(
            context,
            sequence,
            Some(ControllerReply::Refused(ResponseError::RequestTimedOut, why)),
        );
    }

    /// Ends a request with the answer that has come for it, else with this one.
    fn end_forward(&mut self, context: &mut ShardContext, sequence: u64, reply: Option<ControllerReply>) {
        let Some(forward) = self.forwards.by_sequence.remove(&sequence) else { return };
        context.timers.remove(&(forward.deadline_ms, Timer::Forward(sequence)));
        let answered = match forward.stage {
            Stage::Answered { reply, .. } => Some(reply),
            Stage::Waiting | Stage::Planned | Stage::Sent { .. } => None,
        };
        if let Some(reply) = answered.or(reply) {
            self.tell_asker(context, forward.asker, reply);
        }
    }

    fn tell_asker(&mut self, context: &mut ShardContext, asker: Asker, reply: ControllerReply) {
        match asker {
            Asker::Client(Call { id: 0, .. }) => {}
            Asker::Client(call) => context.reply(call, Reply::Controller(Box::new(reply))),
            Asker::ProducerIds => self.producer_ids_asked(context),
            Asker::Registration => self.registration_answered(context, &reply),
            Asker::Coordinator(wait) => {
                // What is published goes out before this event, so that the coordinator's shard has it by
                // then.
                let is_known = matches!(reply, ControllerReply::AutoCreate(_));
                context.out.messages.push((wait.shard, Event::MetadataKnown(wait, is_known)));
            }
        }
    }

    /// A coordinator of this node needs the newest metadata (shard 0 only).
    pub(crate) fn metadata_asked(&mut self, context: &mut ShardContext, wait: MetadataWait) {
        self.submit(context, Asker::Coordinator(wait), ControllerRequest::CATCH_UP, METADATA_MS);
    }

    /// Answers a question of another node.
    pub(crate) fn answer_node(
        &mut self,
        context: &mut ShardContext,
        node: NodeId,
        ask: u64,
        answer: &Answer,
    ) {
        self.send_answer(context, node, ask, encode_answer(answer));
    }

    /// As [`Self::answer_node`], with the answer's bytes.
    pub(crate) fn send_answer(&mut self, context: &mut ShardContext, node: NodeId, ask: u64, body: Bytes) {
        context.out.peer.push(PeerOut { node, message: PeerMessage::Answer { id: ask, body } });
    }
}
