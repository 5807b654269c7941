//! A classic consumer group member that outlives the group's coordinators. It joins, sends heartbeats and
//! commits offsets.
//!
//! Once the member has received its generation and assignment, every coordinator of the consumer group must
//! know both, even after a leader change. No coordinator may report the member as unknown or its generation
//! as stale. If a JoinGroup request gets no response, the member may or may not be in the consumer group, so
//! it switches to a new consumer group.

use bytes::Bytes;
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_net_codec::StrBytes;
use chronik_net_codec::messages::heartbeat_request::HeartbeatRequest;
use chronik_net_codec::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use chronik_net_codec::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use rand::Rng;

use super::requests::group_request;
use super::{PendingRequest, Target};
use crate::world::World;

/// The longest session timeout that brokers allow. It exceeds the length of any run.
const SESSION_TIMEOUT_MS: i32 = 1_800_000;

/// Timeout of a JoinGroup or SyncGroup request.
const TIMEOUT_MS: u64 = 10_000;

/// Retriable error codes: a rebalance is in progress, the coordinator is loading or has moved, or a commit
/// was not replicated in time.
const RETRIABLE: [i16; 6] = [7, 14, 15, 16, 19, 27];

/// The member.
#[derive(Clone, Debug, Default)]
pub struct Member {
    /// Number of consumer groups that the member has permanently left.
    abandoned_group_count: u32,
    /// The member ID, once assigned.
    pub(crate) id: Option<StrBytes>,
    /// The generation, once the member has joined.
    pub(crate) generation: Option<i32>,
    /// Whether the member has received its assignment. From then on, no coordinator may forget the member.
    has_assignment: bool,
    has_request: bool,
}

/// A request from the member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// JoinGroup.
    Join,
    /// SyncGroup.
    Sync,
    /// Heartbeat.
    Heartbeat,
}

impl Member {
    /// Returns the name of the member's current consumer group.
    pub(crate) fn group(&self) -> String {
        format!("members-{}", self.abandoned_group_count)
    }

    /// Returns the member ID and generation for offset commits, once the member has its assignment.
    pub(crate) fn identity(&self) -> Option<(StrBytes, i32)> {
        self.has_assignment.then(|| self.id.clone().zip(self.generation)).flatten()
    }
}

impl World {
    /// Sends the member's next request.
    pub(crate) fn member_step(&mut self) {
        if self.clients.member.has_request {
            return;
        }
        let group = self.clients.member.group();
        let Some(snapshot) = self.random_snapshot() else { return };
        let Some(target) = self.coordinator(&group, &snapshot) else { return };
        let member = &self.clients.member;
        match (member.generation, member.has_assignment) {
            (None, _) => self.send_as_member(target, MemberRequest::Join, join_request(member), 9),
            (Some(generation), false) => {
                let request = sync_request(member, generation);
                self.send_as_member(target, MemberRequest::Sync, request, 5);
            }
            (Some(generation), true) => {
                if self.rng.random_bool(0.5) {
                    return self.commit_offset(group);
                }
                let request = HeartbeatRequest::default()
                    .with_group_id(StrBytes::from_string(group).into())
                    .with_generation_id(generation)
                    .with_member_id(self.clients.member.id.clone().unwrap_or_default());
                self.send_as_member(target, MemberRequest::Heartbeat, RequestKind::Heartbeat(request), 4);
            }
        }
    }

    fn send_as_member(&mut self, target: Target, operation: MemberRequest, kind: RequestKind, version: i16) {
        self.count("member asks");
        self.clients.member.has_request = true;
        let request = group_request(target.group, kind, version);
        self.send_request(
            target,
            vec![target.group],
            6,
            PendingRequest::Member(operation),
            TIMEOUT_MS,
            request,
        );
    }

    /// Handles a request of the member whose outcome is unknown.
    pub(crate) fn on_member_outcome_unknown(&mut self, operation: MemberRequest) {
        self.clients.member.has_request = false;
        if operation == MemberRequest::Join {
            self.clients.member = Member {
                abandoned_group_count: self.clients.member.abandoned_group_count + 1,
                ..Member::default()
            };
        }
    }

    /// Checks a response to the member.
    pub(crate) fn check_member_response(
        &mut self,
        operation: MemberRequest,
        response: &GroupResponse,
    ) -> Result<(), String> {
        self.clients.member.has_request = false;
        let code = match response {
            GroupResponse::JoinGroup(response) => response.error_code,
            GroupResponse::SyncGroup(response) => response.error_code,
            GroupResponse::Heartbeat(response) => response.error_code,
            response => return Err(format!("unexpected response to {operation:?}: {response:?}")),
        };
        match (operation, code, response) {
            // MEMBER_ID_REQUIRED.
            (MemberRequest::Join, 79, GroupResponse::JoinGroup(response)) => {
                self.clients.member.id = Some(response.member_id.clone());
            }
            (MemberRequest::Join, 0, GroupResponse::JoinGroup(response)) => {
                self.count("member joined");
                self.clients.member.id = Some(response.member_id.clone());
                self.clients.member.generation = Some(response.generation_id);
            }
            (MemberRequest::Sync, 0, _) => {
                self.count("member settled");
                self.clients.member.has_assignment = true;
            }
            (MemberRequest::Heartbeat, 0, _) => self.count("member heard"),
            // A member that has not received its assignment exists only in memory, and may be lost with its
            // coordinator.
            (MemberRequest::Join | MemberRequest::Sync, _, _) if !RETRIABLE[..4].contains(&code) => {
                self.count("member starts over");
                self.on_member_outcome_unknown(MemberRequest::Join);
            }
            _ if RETRIABLE.contains(&code) => self.count("member to ask again"),
            (operation, code, _) => {
                let member = &self.clients.member;
                return Err(format!(
                    "{operation:?} from {member:?} in group {} was rejected with error code {code}",
                    member.group()
                ));
            }
        }
        Ok(())
    }

    /// Checks that a rejected offset commit of the member has a retriable error.
    pub(crate) fn check_rejected_member_commit(&self, code: i16) -> Result<(), String> {
        match RETRIABLE.contains(&code) {
            true => Ok(()),
            false => Err(format!(
                "an offset commit of {:?} was rejected with error code {code}",
                self.clients.member
            )),
        }
    }
}

fn join_request(member: &Member) -> RequestKind {
    let protocol = JoinGroupRequestProtocol::default()
        .with_name(StrBytes::from_static_str("range"))
        .with_metadata(Bytes::from_static(b"anything"));
    let request = JoinGroupRequest::default()
        .with_group_id(StrBytes::from_string(member.group()).into())
        .with_session_timeout_ms(SESSION_TIMEOUT_MS)
        .with_rebalance_timeout_ms(SESSION_TIMEOUT_MS)
        .with_member_id(member.id.clone().unwrap_or_default())
        .with_protocol_type(StrBytes::from_static_str("consumer"))
        .with_protocols(vec![protocol]);
    RequestKind::JoinGroup(request)
}

fn sync_request(member: &Member, generation: i32) -> RequestKind {
    let id = member.id.clone().unwrap_or_default();
    let assignment = SyncGroupRequestAssignment::default()
        .with_member_id(id.clone())
        .with_assignment(Bytes::from_static(b"everything"));
    let request = SyncGroupRequest::default()
        .with_group_id(StrBytes::from_string(member.group()).into())
        .with_generation_id(generation)
        .with_member_id(id)
        .with_protocol_type(Some(StrBytes::from_static_str("consumer")))
        .with_protocol_name(Some(StrBytes::from_static_str("range")))
        .with_assignments(vec![assignment]);
    RequestKind::SyncGroup(request)
}
