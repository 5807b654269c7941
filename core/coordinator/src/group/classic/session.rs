//! SyncGroup, Heartbeat and LeaveGroup, and the expiry of member sessions.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest,
    SyncGroupResponse,
};

use super::member::{Waiter, to_str_bytes};
use super::{Group, State};
use crate::Name;
use crate::api::{AppendError, GroupResponse};
use crate::group::appends::Completion;
use crate::group::service::GroupCoordinator;
use crate::group::store::Change;
use crate::timers::TimerKey;

/// First LeaveGroup version that can list several members (KIP-345).
pub(crate) const VERSION_WITH_LEAVE_BATCH: i16 = 3;

impl GroupCoordinator {
    pub(crate) fn sync_group(&mut self, waiter: Waiter, request: &SyncGroupRequest) {
        let Some(mut group) = self.take_group(&request.group_id) else {
            return self.reply_sync_error(waiter, ResponseError::UnknownMemberId);
        };
        match check_sync(&group, request) {
            Err(error) => self.reply_sync_error(waiter, error),
            Ok(()) => self.sync_member(&mut group, waiter, request),
        }
        self.put_group(group);
    }

    fn sync_member(&mut self, group: &mut Group, waiter: Waiter, request: &SyncGroupRequest) {
        match group.state {
            State::PreparingRebalance => self.reply_sync_error(waiter, ResponseError::RebalanceInProgress),
            State::CompletingRebalance => {
                self.remove_pending_sync(group, &request.member_id);
                let Some(member) = group.members.get_mut(request.member_id.as_str()) else { return };
                if let Some(superseded) = member.awaiting_sync.replace(waiter) {
                    self.reply_sync_error(superseded, ResponseError::RebalanceInProgress);
                }
                if group.is_leader(&request.member_id) {
                    self.persist_assignment(group, request);
                }
            }
            State::Stable => {
                self.remove_pending_sync(group, &request.member_id);
                let Some(member) = group.members.get(request.member_id.as_str()) else { return };
                let response = sync_response(group, member.assignment.clone());
                self.reply(waiter, GroupResponse::SyncGroup(response));
            }
            State::Empty | State::Dead => self.reply_sync_error(waiter, ResponseError::UnknownMemberId),
        }
    }

    /// Appends the leader's assignment. Members receive their assignments once it is committed.
    fn persist_assignment(&mut self, group: &Group, request: &SyncGroupRequest) {
        let mut assignments: BTreeMap<Name, Bytes> = BTreeMap::new();
        for assigned in &request.assignments {
            if group.members.contains_key(assigned.member_id.as_str()) {
                let assignment = Bytes::copy_from_slice(&assigned.assignment);
                assignments.insert(assigned.member_id.as_str().into(), assignment);
            }
        }
        let value = group.to_record(&assignments);
        let completion =
            Completion::Assignment { group: group.id.clone(), generation: group.generation, assignments };
        self.append(vec![Change::Group { group: group.id.clone(), value: Some(value) }], completion);
    }

    /// Handles the result of appending the leader's assignment.
    pub(crate) fn on_assignment_appended(
        &mut self,
        name: &Name,
        generation: i32,
        assignments: &BTreeMap<Name, Bytes>,
        result: Result<(), AppendError>,
    ) {
        let Some(mut group) = self.take_group(name) else { return };
        // If the state or generation has changed, a member has joined or left in the meantime, and a new
        // rebalance has started.
        if group.state == State::CompletingRebalance && group.generation == generation {
            match result {
                Ok(()) => self.become_stable(&mut group, assignments),
                Err(error) => {
                    self.propagate_assignment_error(&mut group, error.client_error());
                    self.prepare_rebalance(&mut group);
                }
            }
        }
        self.put_group(group);
    }

    fn become_stable(&mut self, group: &mut Group, assignments: &BTreeMap<Name, Bytes>) {
        for member in group.members.values_mut() {
            member.assignment = assignments.get(&member.id).cloned().unwrap_or_default();
        }
        group.transition(State::Stable, self.clock.wall_ms);
        let member_ids: Vec<Name> = group.members.keys().cloned().collect();
        for member_id in member_ids {
            let Some(member) = group.members.get_mut(&member_id) else { continue };
            let Some(waiter) = member.awaiting_sync.take() else { continue };
            let assignment = member.assignment.clone();
            let response = sync_response(group, assignment);
            self.reply(waiter, GroupResponse::SyncGroup(response));
            // The session may have no timer, because a timeout that fires while the member is waiting is
            // ignored.
            self.restart_session(group, &member_id);
        }
    }

    /// Sends `error` to all members that are waiting for a SyncGroup response.
    pub(crate) fn propagate_assignment_error(&mut self, group: &mut Group, error: ResponseError) {
        let mut sync_waiters = Vec::new();
        for member in group.members.values_mut() {
            member.assignment = Bytes::new();
            if let Some(waiter) = member.awaiting_sync.take() {
                sync_waiters.push((member.id.clone(), waiter));
            }
        }
        for (member_id, waiter) in sync_waiters {
            self.reply_sync_error(waiter, error);
            self.restart_session(group, &member_id);
        }
    }

    fn remove_pending_sync(&mut self, group: &mut Group, member_id: &str) {
        group.pending_sync.remove(member_id);
        if group.pending_sync.is_empty() {
            self.timers.cancel(&TimerKey::Sync(group.id.clone()));
        }
    }

    pub(crate) fn reply_sync_error(&mut self, waiter: Waiter, error: ResponseError) {
        let response = SyncGroupResponse::default().with_error_code(error.code());
        self.reply(waiter, GroupResponse::SyncGroup(response));
    }

    pub(crate) fn heartbeat(&mut self, waiter: Waiter, request: &HeartbeatRequest) {
        let result = match self.take_group(&request.group_id) {
            None => Err(ResponseError::UnknownMemberId),
            Some(group) => {
                let result = check_heartbeat(&group, request);
                if matches!(result, Ok(()) | Err(ResponseError::RebalanceInProgress)) {
                    self.restart_session(&group, &request.member_id);
                }
                self.put_group(group);
                result
            }
        };
        let code = result.err().map_or(0, |error| error.code());
        self.reply(waiter, GroupResponse::Heartbeat(HeartbeatResponse::default().with_error_code(code)));
    }

    pub(crate) fn leave_group(&mut self, waiter: Waiter, request: &LeaveGroupRequest) {
        let single;
        let leaving: &[MemberIdentity] = if waiter.version >= VERSION_WITH_LEAVE_BATCH {
            &request.members
        } else {
            single = [MemberIdentity::default().with_member_id(request.member_id.clone())];
            &single
        };
        let Some(mut group) = self.take_group(&request.group_id) else {
            let unknown = |member| member_response(member, Err(ResponseError::UnknownMemberId));
            let members = leaving.iter().map(unknown).collect();
            let response = LeaveGroupResponse::default().with_members(members);
            return self.reply(waiter, GroupResponse::LeaveGroup(response));
        };
        if group.state == State::Dead {
            self.put_group(group);
            let error = ResponseError::CoordinatorNotAvailable;
            let response = LeaveGroupResponse::default().with_error_code(error.code());
            return self.reply(waiter, GroupResponse::LeaveGroup(response));
        }
        let first_token = self.next_append_token();
        let mut has_left = false;
        let mut members = Vec::with_capacity(leaving.len());
        for member in leaving {
            let result = self.remove_leaving_member(&mut group, member);
            has_left |= result.is_ok();
            members.push(member_response(member, result));
        }
        if has_left {
            match group.state {
                State::Stable | State::CompletingRebalance => self.prepare_rebalance(&mut group),
                State::PreparingRebalance => self.complete_join_if_all_joined(&mut group),
                State::Empty | State::Dead => {}
            }
        }
        self.put_group(group);
        let response = LeaveGroupResponse::default().with_members(members);
        self.reply_after_appends_since(first_token, waiter, GroupResponse::LeaveGroup(response));
    }

    fn remove_leaving_member(
        &mut self,
        group: &mut Group,
        leaving: &MemberIdentity,
    ) -> Result<(), ResponseError> {
        let instance_id = leaving.group_instance_id.as_deref();
        let member_id: Name = if leaving.member_id.is_empty() {
            // An administrator removes a static member by its instance id.
            let known = instance_id.and_then(|instance_id| group.static_member_id(instance_id));
            known.cloned().ok_or(ResponseError::UnknownMemberId)?
        } else {
            if !group.pending_members.contains(leaving.member_id.as_str()) {
                group.check_member(&leaving.member_id, instance_id)?;
            }
            leaving.member_id.as_str().into()
        };
        self.cancel_session_timer(group, &member_id);
        if let Some(member) = group.remove(&member_id) {
            self.fail_pending_requests(member, ResponseError::UnknownMemberId);
        }
        Ok(())
    }

    /// Handles the expiry of a member's session timeout.
    pub(crate) fn on_session_timeout(&mut self, name: &Name, member_id: &Name) {
        let Some(mut group) = self.take_group(name) else { return };
        if group.pending_members.contains(member_id) {
            group.remove(member_id);
            self.complete_join_after_removal(&mut group);
        } else if group.members.get(member_id).is_some_and(|member| !member.is_exempt_from_timeout()) {
            if let Some(member) = group.remove(member_id) {
                self.fail_pending_requests(member, ResponseError::UnknownMemberId);
            }
            match group.state {
                State::Stable | State::CompletingRebalance => self.prepare_rebalance(&mut group),
                _ => self.complete_join_after_removal(&mut group),
            }
        }
        self.put_group(group);
    }

    /// Removes the members that joined the generation but sent no SyncGroup in time, and starts a rebalance.
    pub(crate) fn on_sync_timeout(&mut self, name: &Name) {
        let Some(mut group) = self.take_group(name) else { return };
        let is_join_complete = matches!(group.state, State::CompletingRebalance | State::Stable);
        if is_join_complete && !group.pending_sync.is_empty() {
            for member_id in std::mem::take(&mut group.pending_sync) {
                self.cancel_session_timer(&group, &member_id);
                if let Some(member) = group.remove(&member_id) {
                    self.fail_pending_requests(member, ResponseError::UnknownMemberId);
                }
            }
            self.prepare_rebalance(&mut group);
        }
        self.put_group(group);
    }

    /// Restarts the member's session timeout.
    pub(crate) fn restart_session(&mut self, group: &Group, member_id: &str) {
        let Some(member) = group.members.get(member_id) else { return };
        let timeout_ms = u64::try_from(member.session_timeout_ms).unwrap_or(0);
        self.schedule_session(group, &member.id, timeout_ms);
    }

    pub(crate) fn schedule_session(&mut self, group: &Group, member_id: &Name, timeout_ms: u64) {
        let key = TimerKey::Session { group: group.id.clone(), member_id: member_id.clone() };
        self.timers.schedule(key, self.clock.now_ms.saturating_add(timeout_ms));
    }

    pub(crate) fn cancel_session_timer(&mut self, group: &Group, member_id: &str) {
        self.timers.cancel(&TimerKey::Session { group: group.id.clone(), member_id: member_id.into() });
    }

    /// Cancels all timers of a group, including those of its remaining members and pending member ids.
    pub(crate) fn cancel_timers(&mut self, group: &Group) {
        self.timers.cancel(&TimerKey::Join(group.id.clone()));
        self.timers.cancel(&TimerKey::Sync(group.id.clone()));
        for member_id in group.members.keys().chain(&group.pending_members) {
            self.cancel_session_timer(group, member_id);
        }
    }
}

fn check_sync(group: &Group, request: &SyncGroupRequest) -> Result<(), ResponseError> {
    let differs = |requested: Option<&str>, current: Option<&str>| {
        requested.zip(current).is_some_and(|(requested, current)| requested != current)
    };
    match group.state {
        State::Dead => return Err(ResponseError::CoordinatorNotAvailable),
        State::Empty => return Err(ResponseError::UnknownMemberId),
        _ => group.check_member(&request.member_id, request.group_instance_id.as_deref())?,
    }
    if request.generation_id != group.generation {
        return Err(ResponseError::IllegalGeneration);
    }
    if differs(request.protocol_type.as_deref(), group.protocol_type.as_deref())
        || differs(request.protocol_name.as_deref(), group.protocol.as_deref())
    {
        return Err(ResponseError::InconsistentGroupProtocol);
    }
    Ok(())
}

fn check_heartbeat(group: &Group, request: &HeartbeatRequest) -> Result<(), ResponseError> {
    if group.state == State::Dead {
        return Err(ResponseError::CoordinatorNotAvailable);
    }
    group.check_member(&request.member_id, request.group_instance_id.as_deref())?;
    if request.generation_id != group.generation {
        return Err(ResponseError::IllegalGeneration);
    }
    match group.state {
        State::PreparingRebalance => Err(ResponseError::RebalanceInProgress),
        // Consumers may send heartbeats as soon as they have joined, before they send SyncGroup.
        State::CompletingRebalance | State::Stable => Ok(()),
        State::Empty | State::Dead => Err(ResponseError::UnknownMemberId),
    }
}

fn member_response(member: &MemberIdentity, result: Result<(), ResponseError>) -> MemberResponse {
    MemberResponse::default()
        .with_member_id(member.member_id.clone())
        .with_group_instance_id(member.group_instance_id.clone())
        .with_error_code(result.err().map_or(0, |error| error.code()))
}

fn sync_response(group: &Group, assignment: Bytes) -> SyncGroupResponse {
    SyncGroupResponse::default()
        .with_protocol_type(group.protocol_type.as_deref().map(to_str_bytes))
        .with_protocol_name(group.protocol.as_deref().map(to_str_bytes))
        .with_assignment(assignment)
}
