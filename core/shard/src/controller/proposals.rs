//! Commits plans through the metadata log. Plans are proposed in order, each as one batch, and answered once.
//!
//! While the WAL is full or a leadership transfer is in progress, plans wait in creation order, because each
//! depends on the earlier ones. When this node loses leadership, it drops the unapplied plans, and their
//! requests are retried with the next leader.

use chronik_core_metadata::command::{self, Command};
use chronik_core_metadata::controller::{Plan, is_ready};
use chronik_core_metadata::forward::{ForwardReply, encode_reply};
use chronik_raft::driver::Proposal;
use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_wal::batch;
use chronik_wal::entry::EntryKind;
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::{NodeId, RaftGroupId, WalWriteNumber};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::{ControllerHost, ControllerReply};
use crate::Timer;
use crate::context::ShardContext;
use crate::metrics::limits::Limit;
use crate::partition::{Waiter, WaiterKind};

/// Maximum number of pending plans. Further requests are answered as if this node were not the active
/// controller, and are retried.
pub(super) const PLANS_MAX: usize = 10_000;

/// Maximum time that a response waits for newly created partitions to elect leaders. Kafka does not wait. The
/// wait saves a retry for a client that writes to a new topic immediately. It must be limited, because a
/// topic whose replicas are down has no leader until they return.
const LEADERS_WAIT_MS: u64 = 1_000;

/// Retry delay for plans that could not be proposed.
const RETRY_MS: u64 = 20;

/// The recipient of a plan's reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlanRequester {
    /// No recipient: the controller created the plan itself.
    Controller,
    /// A request that came in on this node, by its sequence number.
    Local(u64),
    /// A request from another node, with that node's id for it.
    Node { node: NodeId, request_id: u64 },
}

/// A plan that has not been answered or applied yet.
pub(super) struct PendingPlan {
    pub(super) requester: PlanRequester,
    /// The commands, until they are proposed.
    commands: Vec<Command>,
    /// The size of the commands in the metadata log.
    pub(super) bytes: u64,
    /// Whether the plan never had any commands.
    is_noop: bool,
    reply: ControllerReply,
    /// Topics that may have no leaders yet.
    awaited_topics: Vec<Uuid>,
    /// Whether the plan is published and waits only for partition leaders.
    awaits_leaders: bool,
    pub(super) is_applied: bool,
    /// For a plan without commands: the latest earlier plan that was still unapplied. The reply depends on
    /// that plan, which may still be lost.
    depends_on: Option<u64>,
    /// Whether the reply was computed without recent quorum contact, so that a newer leader may have
    /// different state.
    needs_quorum_check: bool,
    /// The WAL write that must be durable before the snapshot with this plan's changes is published. `None`
    /// until there is such a snapshot.
    pub(super) publish_wal_write: Option<WalWriteNumber>,
    deadline_ms: u64,
}

impl PendingPlan {
    /// Returns whether the reply depends on state that may be lost or outdated.
    fn may_be_stale(&self) -> bool {
        self.needs_quorum_check || self.depends_on.is_some()
    }

    fn is_read_barrier(&self) -> bool {
        matches!(&self.reply, ControllerReply::AutoCreate(topics) if topics.is_empty())
    }

    /// Returns whether another node waits for the reply.
    pub(super) fn has_remote_requester(&self) -> bool {
        matches!(self.requester, PlanRequester::Node { .. })
    }
}

impl ControllerHost {
    /// Proposes a plan's commands, or answers at once when there are none.
    pub(super) fn submit_plan(
        &mut self,
        context: &mut ShardContext,
        requester: PlanRequester,
        plan: Plan<ControllerReply>,
        timeout_ms: u32,
    ) {
        let number = context.allocate_number();
        let deadline_ms = context.now.mono_ms + u64::from(timeout_ms);
        let has_no_commands = plan.commands.is_empty();
        // DescribeQuorum needs no quorum contact. Its response names the leader that produced it, so a
        // response from a former leader is not misleading.
        let is_describe_quorum = matches!(plan.response, ControllerReply::DescribeQuorum(_));
        // After a pause, Raft has already stepped down, and this controller resigns only in the next step.
        let is_leader =
            matches!(context.driver.leadership(RaftGroupId::METADATA), Some(Leadership::Leader { .. }));
        let may_be_deposed = !is_leader || context.lacks_quorum_contact(RaftGroupId::METADATA);
        let needs_quorum_check = has_no_commands && !is_describe_quorum && may_be_deposed;
        if needs_quorum_check {
            context.driver.request_quorum_check(RaftGroupId::METADATA);
        }
        // The reply may depend on changes that are applied but not yet published, for example if an earlier
        // leader already executed the same request.
        let publish_write = self.publish_wal_write();
        let dependency =
            self.plans.iter().rev().find(|(_, earlier)| !earlier.is_applied).map(|(earlier, _)| *earlier);
        let pending = PendingPlan {
            requester,
            bytes: super::limits::encoded_bytes(&plan.commands),
            commands: plan.commands,
            is_noop: has_no_commands,
            reply: plan.response,
            awaited_topics: plan.awaited,
            awaits_leaders: false,
            is_applied: has_no_commands,
            depends_on: dependency.filter(|_| has_no_commands),
            needs_quorum_check,
            publish_wal_write: publish_write.filter(|_| has_no_commands),
            deadline_ms,
        };
        self.plans.insert(number, pending);
        if !has_no_commands {
            self.unproposed_plans.push_back(number);
        }
        context.set_timer(deadline_ms, Timer::Plan(number));
        self.propose_plans(context);
        self.try_complete_plan(context, number);
    }

    /// Returns whether the limit of pending plans is reached.
    pub(crate) fn has_too_many_plans(&self) -> bool {
        self.plans.len() >= PLANS_MAX
    }

    /// Proposes the waiting plans in order, while there is capacity.
    pub(super) fn propose_plans(&mut self, context: &mut ShardContext) {
        while let Some(number) = self.unproposed_plans.front().copied() {
            let Some(plan) = self.plans.get_mut(&number) else {
                self.unproposed_plans.pop_front();
                continue;
            };
            let commands = std::mem::take(&mut plan.commands);
            let proposed = self.propose_commands(context, &commands, WaiterKind::Metadata { plan: number });
            if proposed {
                self.unproposed_plans.pop_front();
                continue;
            }
            if let Some(plan) = self.plans.get_mut(&number) {
                plan.commands = commands;
            }
            return self.schedule_periodic_tasks(context, RETRY_MS);
        }
    }

    /// Proposes commands as one batch. Returns false if that is not possible now.
    fn propose_commands(
        &mut self,
        context: &mut ShardContext,
        commands: &[Command],
        waiting_request: WaiterKind,
    ) -> bool {
        let group = RaftGroupId::METADATA;
        let Some(Leadership::Leader { term }) = context.driver.leadership(group) else { return false };
        let mut builder = BatchBuilder::new();
        for value in command::encode(commands) {
            builder.push(context.now.wall_ms, None, Some(&value));
        }
        let mut data = match builder.build() {
            Ok(data) => data,
            Err(error) => {
                context.fail(format!("cannot build a batch from metadata log commands: {error}"));
                return false;
            }
        };
        if !context.has_capacity_for_plan(data.len() as u64) {
            // All later changes would wait behind one that exceeds the WAL's segments.
            context.wal.request_space_for_metadata(data.len());
            return false;
        }
        let offset = context.driver.log_end_offset(group).unwrap_or_default();
        batch::assign(&mut data, offset, term.leader_epoch());
        let data = data.freeze();
        let size = data.len() as u64;
        match context.driver.propose(group, Proposal { kind: EntryKind::Batch, data }) {
            Ok((index, term)) => {
                context.memory.proposed_bytes += size;
                context.wait_until_applied(group, Waiter { index, term, who: waiting_request });
                true
            }
            // Both conditions end within an election timeout. A transfer either succeeds, and the new leader
            // takes over the requests, or is aborted.
            Err(ProposeError::Full | ProposeError::Transferring) => false,
            Err(error) => {
                tracing::debug!(%error, "a metadata change cannot be proposed yet");
                false
            }
        }
    }

    /// Called when a plan's entry is applied or is known to be lost.
    pub(crate) fn on_plan_entry_completed(
        &mut self,
        context: &mut ShardContext,
        number: u64,
        is_applied: bool,
    ) {
        if !is_applied {
            return self.abandon_plan(context, number);
        }
        if let Some(controller) = &mut self.controller {
            controller.on_plan_committed(&self.state);
        }
        if let Some(plan) = self.plans.get_mut(&number) {
            plan.is_applied = true;
        }
    }

    /// Called when this node loses leadership. Drops the plans that were not proposed, and those whose reply
    /// may be wrong.
    pub(super) fn drop_unproposed(&mut self, context: &mut ShardContext) {
        let stale_plans =
            self.plans.iter().filter(|(_, plan)| plan.may_be_stale()).map(|(number, _)| *number);
        let stale_plans: Vec<u64> = stale_plans.collect();
        stale_plans.into_iter().for_each(|number| self.abandon_plan(context, number));
        for number in std::mem::take(&mut self.unproposed_plans) {
            self.abandon_plan(context, number);
        }
    }

    /// Drops a plan, so that its request is retried with the next leader.
    fn abandon_plan(&mut self, context: &mut ShardContext, number: u64) {
        let Some(plan) = self.plans.remove(&number) else { return };
        context.timers.remove(&(plan.deadline_ms, Timer::Plan(number)));
        self.retry_with_next_leader(context, plan.requester);
    }

    /// Makes a requester send its request again, to whichever node is the active controller then.
    pub(super) fn retry_with_next_leader(&mut self, context: &mut ShardContext, requester: PlanRequester) {
        match requester {
            PlanRequester::Controller => {}
            PlanRequester::Local(sequence) => self.requeue_forward(context, sequence),
            PlanRequester::Node { node, request_id } => {
                self.respond_to_node(
                    context,
                    node,
                    request_id,
                    &ForwardReply::NotController { leader: None },
                );
            }
        }
    }

    /// Called when the metadata quorum has confirmed this node's leadership, which validates the replies
    /// computed without quorum contact.
    pub(crate) fn on_leadership_confirmed(&mut self, context: &mut ShardContext) {
        let mut confirmed = Vec::new();
        for (number, plan) in self.plans.iter_mut().filter(|(_, plan)| plan.needs_quorum_check) {
            plan.needs_quorum_check = false;
            confirmed.push(*number);
        }
        confirmed.into_iter().for_each(|number| self.try_complete_plan(context, number));
    }

    /// Answers a plan if it is applied and published, and its partitions have leaders.
    pub(super) fn try_complete_plan(&mut self, context: &mut ShardContext, number: u64) {
        let durable = context.wal.durable_write();
        let Some(plan) = self.plans.get(&number) else { return };
        if let Some(last) = plan.depends_on
            && self.plans.range(..=last).any(|(_, earlier)| !earlier.is_applied)
        {
            return;
        }
        if plan.needs_quorum_check {
            return;
        }
        let publish_write = self.publish_wal_write();
        let Some(plan) = self.plans.get_mut(&number) else { return };
        if plan.depends_on.take().is_some() {
            // The plans that this one depends on are applied now.
            plan.publish_wal_write = publish_write;
        }
        if !plan.is_applied || plan.publish_wal_write.is_none_or(|write_number| write_number > durable) {
            return;
        }
        // A known leader is never forgotten, so each topic is checked only until it is ready.
        let snapshot = self.builder.current();
        while plan.awaited_topics.last().is_some_and(|topic| is_ready(snapshot, topic)) {
            plan.awaited_topics.pop();
        }
        if plan.awaited_topics.is_empty() {
            return self.complete_plan(context, number);
        }
        let (old_deadline_ms, until_ms) = (plan.deadline_ms, context.now.mono_ms + LEADERS_WAIT_MS);
        if !std::mem::replace(&mut plan.awaits_leaders, true) && until_ms < old_deadline_ms {
            plan.deadline_ms = until_ms;
            context.timers.remove(&(old_deadline_ms, Timer::Plan(number)));
            context.set_timer(until_ms, Timer::Plan(number));
        }
    }

    /// Sends the reply of a completed plan.
    fn complete_plan(&mut self, context: &mut ShardContext, number: u64) {
        let Some(plan) = self.plans.remove(&number) else { return };
        context.timers.remove(&(plan.deadline_ms, Timer::Plan(number)));
        match plan.requester {
            // A read barrier may be repeated, and those of all shards would crowd out the other responses.
            PlanRequester::Node { node, request_id } if plan.is_noop && !plan.is_read_barrier() => {
                let body = encode_reply(&ForwardReply::Done { index: self.applied, reply: plan.reply });
                let evicted = self.response_cache.insert(node, request_id, body.clone(), context.now.mono_ms);
                context.record_limit_hit(Limit::AdminRequestIds, evicted);
                self.send_response(context, node, request_id, body);
            }
            requester => self.respond_to_plan(context, requester, plan.reply),
        }
    }

    pub(crate) fn plan_timed_out(&mut self, context: &mut ShardContext, number: u64) {
        let Some(plan) = self.plans.get_mut(&number) else { return };
        if plan.awaits_leaders {
            return self.complete_plan(context, number);
        }
        let requester = std::mem::replace(&mut plan.requester, PlanRequester::Controller);
        // An empty reply has no place for an error, and would confirm that the requester's metadata is current.
        let mut reply = match plan.may_be_stale() || plan.is_read_barrier() {
            true => ControllerReply::Refused(
                ResponseError::RequestTimedOut,
                "the metadata quorum did not respond in time".to_owned(),
            ),
            false => plan.reply.clone(),
        };
        // Keep a plan that is not applied yet, because later plans depend on it.
        if plan.is_applied {
            self.plans.remove(&number);
        }
        reply.fail(ResponseError::RequestTimedOut);
        self.respond_to_plan(context, requester, reply);
    }

    fn respond_to_plan(
        &mut self,
        context: &mut ShardContext,
        requester: PlanRequester,
        reply: ControllerReply,
    ) {
        let index = self.applied;
        match requester {
            PlanRequester::Controller => {}
            PlanRequester::Local(sequence) => self.forward_done(context, sequence, reply),
            PlanRequester::Node { node, request_id } => {
                self.respond_to_node(context, node, request_id, &ForwardReply::Done { index, reply })
            }
        }
    }
}
