//! Members of a consumer group that use the classic protocol. They exist while an application migrates
//! between the classic and the consumer protocol.
//!
//! For such a member, JoinGroup performs the next reconciliation step and does not wait for other members.
//! The generation is the member's own epoch, and there is no group leader. SyncGroup returns the member's
//! assignment. When another step is due, Heartbeat returns REBALANCE_IN_PROGRESS, which makes the member
//! rejoin.

use chronik_net_codec::{ApiError, ErrorCode};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse,
    SyncGroupRequest, SyncGroupResponse,
};

use super::group::ModernGroup;
use super::member::{Member, ReconciliationState};
use super::migration::{Subscription, encode_assignment};
use super::records::Classic;
use super::{Kind, Sender, check_metadata_size};
use crate::api::join_error;
use crate::group::classic::CONSUMER_PROTOCOL_TYPE;
use crate::group::classic::join::VERSION_WITH_MEMBER_ID_REQUIRED;
use crate::group::classic::member::{Waiter, protocols_of, to_str_bytes};
use crate::group::classic::session::VERSION_WITH_LEAVE_BATCH;
use crate::{GroupCoordinator, GroupRequest, GroupResponse, Name, RequestKind};

impl GroupCoordinator {
    /// Handles a classic-protocol request if its group is a modern group. Returns whether it was handled.
    pub(crate) fn try_handle_classic_request(&mut self, waiter: Waiter, request: &GroupRequest) -> bool {
        let (group_id, is_join) = match &request.kind {
            RequestKind::JoinGroup(classic_request) => (&classic_request.group_id, true),
            RequestKind::SyncGroup(classic_request) => (&classic_request.group_id, false),
            RequestKind::Heartbeat(classic_request) => (&classic_request.group_id, false),
            RequestKind::LeaveGroup(classic_request) => (&classic_request.group_id, false),
            _ => return false,
        };
        let Some(group) = self.modern.groups.get(group_id.as_str()) else { return false };
        let (id, kind) = (group.id.clone(), group.kind);
        if is_join && group.members.is_empty() && kind != Kind::Share {
            self.convert_to_simple(&id);
            return false;
        }
        let sender = Sender {
            waiter,
            client_id: &request.client_id,
            client_host: &request.client_host,
            visible_topics: None,
        };
        let response = self.with_modern_group(kind, &id, false, |this, group| match &request.kind {
            RequestKind::JoinGroup(classic_request) => {
                this.classic_join(group, &sender, classic_request).map(GroupResponse::JoinGroup)
            }
            RequestKind::SyncGroup(classic_request) => {
                this.classic_sync(group, classic_request).map(GroupResponse::SyncGroup)
            }
            RequestKind::Heartbeat(classic_request) => this
                .classic_heartbeat(group, classic_request)
                .map(|()| GroupResponse::Heartbeat(Default::default())),
            RequestKind::LeaveGroup(classic_request) => {
                Ok(GroupResponse::LeaveGroup(this.classic_leave(group, classic_request, waiter.version)))
            }
            _ => Err(ErrorCode::InvalidRequest.into()),
        });
        let error = |api_error: ApiError| {
            ResponseError::try_from_code(api_error.code).unwrap_or(ResponseError::UnknownMemberId)
        };
        self.reply_when_committed(
            waiter,
            response.unwrap_or_else(|api_error| request.rejected(error(api_error))),
        );
        true
    }

    fn classic_join(
        &mut self,
        group: &mut ModernGroup,
        sender: &Sender<'_>,
        request: &JoinGroupRequest,
    ) -> Result<JoinGroupResponse, ApiError> {
        if !(self.config.min_session_timeout_ms..=self.config.max_session_timeout_ms)
            .contains(&request.session_timeout_ms)
        {
            return Err(ErrorCode::InvalidSessionTimeout.into());
        }
        let classic = Classic::new(request.session_timeout_ms, &protocols_of(&request.protocols));
        check_metadata_size(Some(&classic))?;
        let first = classic
            .protocols
            .first()
            .filter(|_| group.accepts_classic_member(&request.protocol_type, &classic));
        let subscription = first.and_then(|first| Subscription::decode(&first.metadata, &*self.topics).ok());
        let subscription = subscription.ok_or(ErrorCode::InconsistentGroupProtocol)?;
        let (instance_id, is_new) = (request.group_instance_id.as_deref(), request.member_id.is_empty());
        let id: Name = match is_new {
            true => format!("{}-{}", instance_id.unwrap_or(sender.client_id), self.random_id()).into(),
            false => request.member_id.as_str().into(),
        };
        match instance_id {
            Some(instance_id) if is_new => self.replace_static_member(group, instance_id, &id, true)?,
            Some(_) => group.find_member(&id, instance_id).map(drop)?,
            None if is_new && sender.waiter.version >= VERSION_WITH_MEMBER_ID_REQUIRED => {
                return Ok(join_error(to_str_bytes(&id), ResponseError::MemberIdRequired));
            }
            None => {}
        }
        group.add_member_or_check_epoch(&id, 0, None)?;
        let protocol = to_str_bytes(&classic.protocols[0].name);
        let timeout_ms = if sender.waiter.version == 0 {
            request.session_timeout_ms
        } else {
            request.rebalance_timeout_ms
        };
        let mut profile =
            group.updated_member_metadata(&id, sender, subscription.rack_id.as_ref(), timeout_ms);
        profile.subscribe(&subscription.topic_names);
        (profile.topic_regex, profile.assignor) = (None, None);
        (profile.instance_id, profile.classic) = (instance_id.map(Name::from), Some(classic));
        group.resubscribe(&id, profile);
        self.reconcile_member(group, &id, Some(&subscription.owned));
        self.set_rebalance_deadline(group, &id, true);
        self.renew_session(group, &id);
        Ok(JoinGroupResponse::default()
            .with_member_id(to_str_bytes(&id))
            .with_generation_id(group.members[&id].current.epoch)
            .with_protocol_type(Some(to_str_bytes(CONSUMER_PROTOCOL_TYPE)))
            .with_protocol_name(Some(protocol)))
    }

    fn classic_sync(
        &mut self,
        group: &mut ModernGroup,
        request: &SyncGroupRequest,
    ) -> Result<SyncGroupResponse, ApiError> {
        let id: Name = request.member_id.as_str().into();
        let (member, classic) =
            group.classic_member(&id, request.group_instance_id.as_deref(), request.generation_id)?;
        let protocol = &classic.protocols[0];
        if request.protocol_type.as_deref().is_some_and(|name| name != CONSUMER_PROTOCOL_TYPE)
            || request.protocol_name.as_deref().is_some_and(|name| *name != *protocol.name)
        {
            return Err(ErrorCode::InconsistentGroupProtocol.into());
        }
        let is_behind = member.current.epoch < group.target_epoch
            && member.current.state != ReconciliationState::Unrevoked;
        let response = SyncGroupResponse::default()
            .with_protocol_type(Some(to_str_bytes(CONSUMER_PROTOCOL_TYPE)))
            .with_protocol_name(Some(to_str_bytes(&protocol.name)))
            .with_assignment(encode_assignment(member, &*self.topics));
        self.set_rebalance_deadline(group, &id, is_behind);
        self.renew_session(group, &id);
        if is_behind { Err(ErrorCode::RebalanceInProgress.into()) } else { Ok(response) }
    }

    fn classic_heartbeat(
        &mut self,
        group: &mut ModernGroup,
        request: &HeartbeatRequest,
    ) -> Result<(), ApiError> {
        let id: Name = request.member_id.as_str().into();
        group.classic_member(&id, request.group_instance_id.as_deref(), request.generation_id)?;
        self.refresh_target_assignment(group);
        let member = &group.members[&id];
        let needs_rejoin = member.current.epoch < group.target_epoch
            || match member.current.state {
                ReconciliationState::Stable => false,
                ReconciliationState::Unrevoked => true,
                ReconciliationState::Unreleased => {
                    !member.target.iter().any(|partition| group.is_held_by_other_member(&id, partition))
                }
            };
        if needs_rejoin && member.rebalance_deadline_ms.is_none() {
            self.set_rebalance_deadline(group, &id, true);
        }
        self.renew_session(group, &id);
        if needs_rejoin { Err(ErrorCode::RebalanceInProgress.into()) } else { Ok(()) }
    }

    /// Handles LeaveGroup. Admin clients use it to remove members of either protocol, and may identify static
    /// members by instance id alone.
    fn classic_leave(
        &mut self,
        group: &mut ModernGroup,
        request: &LeaveGroupRequest,
        version: i16,
    ) -> LeaveGroupResponse {
        let single = [MemberIdentity::default().with_member_id(request.member_id.clone())];
        let leaving = if version >= VERSION_WITH_LEAVE_BATCH { &request.members[..] } else { &single };
        let rows = leaving.iter().map(|identity| {
            let instance_id = identity.group_instance_id.as_deref();
            let static_member_id = instance_id
                .filter(|_| identity.member_id.is_empty())
                .and_then(|name| group.static_member_of(name));
            let id = static_member_id.cloned().unwrap_or_else(|| identity.member_id.as_str().into());
            let error = group.find_member(&id, instance_id).err();
            if error.is_none() {
                self.remove_member(group, &id);
            }
            MemberResponse::default()
                .with_member_id(identity.member_id.clone())
                .with_group_instance_id(identity.group_instance_id.clone())
                .with_error_code(error.map_or(0, ErrorCode::code))
        });
        LeaveGroupResponse::default().with_members(rows.collect())
    }
}

impl ModernGroup {
    /// Whether a classic member may join. All classic members must share a protocol, so that the group can be
    /// downgraded later.
    fn accepts_classic_member(&self, protocol_type: &str, classic: &Classic) -> bool {
        let others = || self.members.values().filter_map(|member| member.metadata.classic.as_ref());
        let is_common =
            |name: &Name| others().all(|other| other.protocols.iter().any(|one| one.name == *name));
        self.kind == Kind::Consumer
            && (self.settings.may_upgrade || self.settings.may_downgrade)
            && protocol_type == CONSUMER_PROTOCOL_TYPE
            && classic.protocols.iter().any(|protocol| is_common(&protocol.name))
    }

    fn classic_member(
        &self,
        id: &str,
        instance_id: Option<&str>,
        generation: i32,
    ) -> Result<(&Member, &Classic), ErrorCode> {
        let member = self.find_member(id, instance_id)?;
        let classic = member.metadata.classic.as_ref().ok_or(ErrorCode::UnknownMemberId)?;
        if generation == member.current.epoch {
            Ok((member, classic))
        } else {
            Err(ErrorCode::IllegalGeneration)
        }
    }
}
