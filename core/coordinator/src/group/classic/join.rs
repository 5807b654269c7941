//! JoinGroup: admits members, assigns member ids and starts a rebalance if needed.

use kafka_protocol::ResponseError;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use kafka_protocol::protocol::StrBytes;

use super::member::{Member, Waiter, protocols_of, to_str_bytes};
use super::{Group, State};
use crate::Name;
use crate::api::{AppendError, join_error};
use crate::group::appends::{Completion, StaticRejoin};
use crate::group::service::{GROUPS_MAX, GroupCoordinator};
use crate::group::store::Change;

/// First version in which a member without an id must rejoin with the id that the coordinator assigns
/// (KIP-394).
pub(crate) const VERSION_WITH_MEMBER_ID_REQUIRED: i16 = 4;
/// First version in which a rejoining static leader can be instructed to skip the assignment (KIP-814).
const VERSION_WITH_SKIP_ASSIGNMENT: i16 = 9;
/// Timeout of a new member's first JoinGroup (Kafka's `classicGroupNewMemberJoinTimeoutMs`). The member
/// cannot send heartbeats while it waits for the response.
const NEW_MEMBER_JOIN_TIMEOUT_MS: u64 = 5 * 60 * 1000;
/// Maximum number of pending member ids per group. Limited because a JoinGroup of a few bytes is enough to
/// create one.
const PENDING_MEMBERS_MAX: usize = 10_000;

/// A JoinGroup request, together with the identity of the client that sent it.
pub(crate) struct JoinContext<'a> {
    waiter: Waiter,
    client_id: &'a str,
    client_host: &'a str,
    request: &'a JoinGroupRequest,
}

impl JoinContext<'_> {
    fn rebalance_timeout_ms(&self) -> i32 {
        // Version 0 has no rebalance timeout field.
        if self.waiter.version == 0 {
            self.request.session_timeout_ms
        } else {
            self.request.rebalance_timeout_ms
        }
    }

    fn instance_id(&self) -> Option<&str> {
        self.request.group_instance_id.as_deref()
    }
}

impl GroupCoordinator {
    pub(crate) fn join_group(
        &mut self,
        waiter: Waiter,
        client_id: &str,
        client_host: &str,
        request: &JoinGroupRequest,
    ) {
        let context = JoinContext { waiter, client_id, client_host, request };
        let session_timeout_range = self.config.min_session_timeout_ms..=self.config.max_session_timeout_ms;
        if !session_timeout_range.contains(&request.session_timeout_ms) {
            return self.reject_join(&context, ResponseError::InvalidSessionTimeout);
        }
        let Some(mut group) = self.take_group(&request.group_id) else {
            return self.join_new_group(&context);
        };
        self.join_existing_group(&mut group, &context);
        self.put_group(group);
    }

    fn join_new_group(&mut self, context: &JoinContext<'_>) {
        if !context.request.member_id.is_empty() {
            return self.reject_join(context, ResponseError::UnknownMemberId);
        }
        if self.groups.len() >= GROUPS_MAX {
            return self.reject_join(context, ResponseError::CoordinatorNotAvailable);
        }
        let mut group = Group::new(context.request.group_id.as_str().into(), self.clock.wall_ms);
        let value = group.to_record(&Default::default());
        self.join_new_member(&mut group, context);
        if group.members.is_empty() && group.pending_members.is_empty() {
            return;
        }
        // Persist the group's existence. Kafka also writes this record before the group has members.
        let change = Change::Group { group: group.id.clone(), value: Some(value) };
        let completion = Completion::GroupCreated { group: group.id.clone() };
        self.put_group(group);
        self.append(vec![change], completion);
    }

    fn join_existing_group(&mut self, group: &mut Group, context: &JoinContext<'_>) {
        let member_id = context.request.member_id.as_str();
        if !self.has_capacity(group, member_id) {
            if let Some(member) = group.remove(member_id) {
                self.cancel_session_timer(group, member_id);
                self.fail_pending_requests(member, ResponseError::GroupMaxSizeReached);
                self.complete_join_if_all_joined(group);
            }
            let rejected = join_error(StrBytes::new(), ResponseError::GroupMaxSizeReached);
            return self.reply_join(context.waiter, rejected);
        }
        if member_id.is_empty() {
            self.join_new_member(group, context);
        } else {
            self.join_known_member(group, context);
        }
    }

    /// `group.max.size`
    pub(crate) fn group_size_max(&self) -> usize {
        usize::try_from(self.config.max_size).unwrap_or(0)
    }

    fn has_capacity(&self, group: &Group, member_id: &str) -> bool {
        match group.state {
            State::Empty | State::Dead => true,
            // Count the members that have rejoined, not those of the last generation. If the limit was
            // lowered, the last members to rejoin are rejected.
            State::PreparingRebalance => {
                let member = group.members.get(member_id);
                member.is_some_and(|member| member.awaiting_join.is_some())
                    || group.awaiting_join_count() < self.group_size_max()
            }
            State::CompletingRebalance | State::Stable => {
                group.members.contains_key(member_id) || group.members.len() < self.group_size_max()
            }
        }
    }

    fn reject_join(&mut self, context: &JoinContext<'_>, error: ResponseError) {
        self.reply_join(context.waiter, join_error(context.request.member_id.clone(), error));
    }

    /// Handles a JoinGroup without a member id.
    fn join_new_member(&mut self, group: &mut Group, context: &JoinContext<'_>) {
        let request = context.request;
        if group.state == State::Dead {
            return self.reject_join(context, ResponseError::CoordinatorNotAvailable);
        }
        if !group.supports(&request.protocol_type, &protocols_of(&request.protocols)) {
            return self.reject_join(context, ResponseError::InconsistentGroupProtocol);
        }
        let prefix = context.instance_id().unwrap_or(context.client_id);
        let member_id: Name = format!("{prefix}-{}", self.random_id()).into();
        if let Some(instance_id) = context.instance_id() {
            return match group.static_member_id(instance_id).cloned() {
                Some(previous_id) => self.rejoin_static_member(group, context, &previous_id, &member_id),
                None => self.add_member(group, context, member_id),
            };
        }
        if context.waiter.version < VERSION_WITH_MEMBER_ID_REQUIRED {
            return self.add_member(group, context, member_id);
        }
        if group.pending_members.len() >= PENDING_MEMBERS_MAX {
            return self.reject_join(context, ResponseError::CoordinatorNotAvailable);
        }
        let response = join_error(to_str_bytes(&member_id), ResponseError::MemberIdRequired);
        group.pending_members.insert(member_id.clone());
        let session_timeout_ms = u64::try_from(request.session_timeout_ms).unwrap_or(0);
        self.schedule_session(group, &member_id, session_timeout_ms);
        self.reply_join(context.waiter, response);
    }

    /// Handles a JoinGroup with a member id.
    fn join_known_member(&mut self, group: &mut Group, context: &JoinContext<'_>) {
        let request = context.request;
        let protocols = protocols_of(&request.protocols);
        if group.state == State::Dead {
            return self.reject_join(context, ResponseError::CoordinatorNotAvailable);
        }
        if !group.supports(&request.protocol_type, &protocols) {
            return self.reject_join(context, ResponseError::InconsistentGroupProtocol);
        }
        if group.pending_members.contains(request.member_id.as_str()) {
            if context.instance_id().is_some() {
                // Static members are never pending. Kafka fails this request with an internal error.
                return self.reject_join(context, ResponseError::UnknownMemberId);
            }
            return self.add_member(group, context, request.member_id.as_str().into());
        }
        if let Err(error) = group.check_member(&request.member_id, context.instance_id()) {
            return self.reject_join(context, error);
        }
        let Some(member) = group.members.get(request.member_id.as_str()) else { return };
        let has_changed = member.protocols != protocols;
        let is_leader = group.is_leader(&member.id);
        match group.state {
            State::PreparingRebalance => self.rejoin_member(group, context),
            State::CompletingRebalance if has_changed => self.rejoin_member(group, context),
            // A leader that rejoins a stable group is requesting a rebalance: the topics may have changed
            // even though its metadata has not.
            State::Stable if has_changed || is_leader => self.rejoin_member(group, context),
            // The member missed the JoinGroup response for this generation or is retrying, so send the
            // response again.
            State::CompletingRebalance | State::Stable => {
                let members = if is_leader { group.join_response_members() } else { Vec::new() };
                let response = join_response(group, &request.member_id).with_members(members);
                self.reply_join(context.waiter, response);
            }
            State::Empty | State::Dead => self.reject_join(context, ResponseError::UnknownMemberId),
        }
    }

    fn add_member(&mut self, group: &mut Group, context: &JoinContext<'_>, member_id: Name) {
        let request = context.request;
        if group.members.is_empty() {
            group.protocol_type = Some(request.protocol_type.as_str().into());
        }
        if group.state == State::PreparingRebalance
            && let Some(delay) = &mut group.initial_delay
        {
            delay.new_member_added = true;
        }
        group.insert(Member {
            id: member_id.clone(),
            group_instance_id: context.instance_id().map(Name::from),
            client_id: context.client_id.into(),
            client_host: context.client_host.into(),
            rebalance_timeout_ms: context.rebalance_timeout_ms(),
            session_timeout_ms: request.session_timeout_ms,
            protocols: protocols_of(&request.protocols),
            assignment: Default::default(),
            awaiting_join: Some(context.waiter),
            awaiting_sync: None,
            is_new: true,
        });
        // The member needs a timeout even while it waits. Its connection is not read until the response is
        // sent, so a disconnect may go unnoticed.
        self.schedule_session(group, &member_id, NEW_MEMBER_JOIN_TIMEOUT_MS);
        self.prepare_rebalance_or_complete_join(group);
    }

    /// Updates a member's metadata and registers its JoinGroup as waiting.
    fn update_member(&mut self, group: &mut Group, member_id: &str, context: &JoinContext<'_>) {
        let Some(member) = group.members.get_mut(member_id) else { return };
        member.protocols = protocols_of(&context.request.protocols);
        member.rebalance_timeout_ms = context.rebalance_timeout_ms();
        member.session_timeout_ms = context.request.session_timeout_ms;
        let superseded = member.awaiting_join.replace(context.waiter);
        if let Some(superseded) = superseded {
            let error = ResponseError::RebalanceInProgress;
            self.reply_join(superseded, join_error(to_str_bytes(member_id), error));
        }
    }

    fn rejoin_member(&mut self, group: &mut Group, context: &JoinContext<'_>) {
        self.update_member(group, &context.request.member_id, context);
        self.prepare_rebalance_or_complete_join(group);
    }

    /// Assigns a new member id to a static member that rejoins without one (KIP-345), and fences the old id.
    fn rejoin_static_member(
        &mut self,
        group: &mut Group,
        context: &JoinContext<'_>,
        previous_id: &Name,
        new_id: &Name,
    ) {
        let previous_leader = group.leader.clone();
        let Some(mut previous_member) = group.replace_static_member(previous_id, new_id) else { return };
        self.cancel_session_timer(group, previous_id);
        self.fail_pending_requests(previous_member.clone(), ResponseError::FencedInstanceId);
        previous_member.awaiting_join = None;
        previous_member.awaiting_sync = None;
        self.update_member(group, new_id, context);
        self.restart_session(group, new_id);
        match group.state {
            State::Stable if group.select_protocol() == group.protocol => {
                // Nothing changes for the other members, so no rebalance is needed. The new id must still be
                // persisted to survive a coordinator failover.
                let value = group.to_record(&group.assignments());
                let change = Change::Group { group: group.id.clone(), value: Some(value) };
                let rejoin = StaticRejoin {
                    group: group.id.clone(),
                    waiter: context.waiter,
                    previous_member,
                    new_id: new_id.clone(),
                    previous_leader,
                };
                self.append(vec![change], Completion::StaticMember(Box::new(rejoin)));
            }
            State::Stable => self.prepare_rebalance_or_complete_join(group),
            // The leader may be computing an assignment for the former id.
            State::CompletingRebalance => self.prepare_rebalance(group),
            State::PreparingRebalance | State::Empty | State::Dead => self.complete_join_if_all_joined(group),
        }
    }

    /// Handles the result of persisting a static member's new id.
    pub(crate) fn on_static_member_appended(
        &mut self,
        rejoin: StaticRejoin,
        result: Result<(), AppendError>,
    ) {
        let Some(mut group) = self.take_group(&rejoin.group) else { return };
        let is_waiting = group
            .members
            .get(&rejoin.new_id)
            .is_some_and(|member| member.awaiting_join == Some(rejoin.waiter));
        // If a rebalance has started in the meantime, the member's JoinGroup is part of it and gets its
        // response when the join phase ends.
        if is_waiting && group.state == State::Stable {
            match result {
                Ok(()) => self.respond_to_static_rejoin(&mut group, &rejoin),
                Err(error) => self.revert_static_rejoin(&mut group, rejoin, error.client_error()),
            }
        }
        self.put_group(group);
    }

    fn respond_to_static_rejoin(&mut self, group: &mut Group, rejoin: &StaticRejoin) {
        let is_leader = group.is_leader(&rejoin.new_id);
        let mut response = join_response(group, &rejoin.new_id);
        if rejoin.waiter.version >= VERSION_WITH_SKIP_ASSIGNMENT {
            response.skip_assignment = is_leader;
            response.members = if is_leader { group.join_response_members() } else { Vec::new() };
        } else {
            // Report the previous leader, so that the member does not compute a new assignment.
            response.leader = rejoin.previous_leader.as_deref().map(to_str_bytes).unwrap_or_default();
        }
        if let Some(member) = group.members.get_mut(&rejoin.new_id) {
            member.awaiting_join = None;
        }
        self.restart_session(group, &rejoin.new_id);
        self.reply_join(rejoin.waiter, response);
    }

    fn revert_static_rejoin(&mut self, group: &mut Group, rejoin: StaticRejoin, error: ResponseError) {
        let previous_id = rejoin.previous_member.id.clone();
        let was_leader = group.is_leader(&rejoin.new_id);
        group.remove(&rejoin.new_id);
        group.insert(rejoin.previous_member);
        if was_leader {
            group.leader = Some(previous_id.clone());
        }
        self.cancel_session_timer(group, &rejoin.new_id);
        self.restart_session(group, &previous_id);
        self.reply_join(rejoin.waiter, join_error(StrBytes::new(), error));
    }

    /// Discards a group whose first record failed to append.
    pub(crate) fn on_group_creation_failed(&mut self, name: &Name, error: ResponseError) {
        if self.groups.get(name).is_none_or(|group| group.is_committed) {
            return;
        }
        let Some(mut group) = self.take_group(name) else { return };
        for member in std::mem::take(&mut group.members).into_values() {
            self.cancel_session_timer(&group, &member.id);
            self.fail_pending_requests(member, error);
        }
        self.cancel_timers(&group);
    }
}

/// Returns a successful JoinGroup response for the current generation.
pub(crate) fn join_response(group: &Group, member_id: &str) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_member_id(to_str_bytes(member_id))
        .with_generation_id(group.generation)
        .with_protocol_type(group.protocol_type.as_deref().map(to_str_bytes))
        .with_protocol_name(group.protocol.as_deref().map(to_str_bytes))
        .with_leader(group.leader.as_deref().map(to_str_bytes).unwrap_or_default())
}
