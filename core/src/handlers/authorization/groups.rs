//! Authorization of consumer group requests, except those for offsets (`offsets.rs`). Also covers
//! FindCoordinator, which needs a permission on the group or transactional id that it looks up.

use chronik_net::codec::messages::find_coordinator_response::Coordinator;
use chronik_net::codec::messages::{
    BrokerId, DeleteGroupsRequest, DescribeGroupsRequest, FindCoordinatorRequest, FindCoordinatorResponse,
    GroupId, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, ListGroupsResponse, SyncGroupRequest,
};
use chronik_net::codec::{Request, Response};
use chronik_security::acl::{Operation, ResourceType};
use kafka_protocol::ResponseError;

use super::{AuthorizationResult, RequestAuthorizer, message, take_denied};
use crate::coordinator::RequestKind;
use crate::handlers::groups;
use crate::security::access::Access;

pub(super) const DENIED: ResponseError = ResponseError::GroupAuthorizationFailed;

/// First FindCoordinator version that names several keys.
const BATCHED_KEYS_MIN_VERSION: i16 = 4;

impl RequestAuthorizer<'_> {
    pub(super) fn join_group(&self, request: JoinGroupRequest) -> AuthorizationResult {
        self.authorize_member_request(
            request,
            |request| &request.group_id,
            Request::JoinGroup,
            RequestKind::JoinGroup,
        )
    }

    pub(super) fn sync_group(&self, request: SyncGroupRequest) -> AuthorizationResult {
        self.authorize_member_request(
            request,
            |request| &request.group_id,
            Request::SyncGroup,
            RequestKind::SyncGroup,
        )
    }

    pub(super) fn heartbeat(&self, request: HeartbeatRequest) -> AuthorizationResult {
        self.authorize_member_request(
            request,
            |request| &request.group_id,
            Request::Heartbeat,
            RequestKind::Heartbeat,
        )
    }

    pub(super) fn leave_group(&self, request: LeaveGroupRequest) -> AuthorizationResult {
        self.authorize_member_request(
            request,
            |request| &request.group_id,
            Request::LeaveGroup,
            RequestKind::LeaveGroup,
        )
    }

    /// Authorizes a group member's request, which needs Read on the group.
    fn authorize_member_request<R>(
        &self,
        request: R,
        group: fn(&R) -> &GroupId,
        into_request: fn(R) -> Request,
        into_request_kind: fn(R) -> RequestKind,
    ) -> AuthorizationResult {
        match self.allows_group(Operation::Read, group(&request)) {
            true => AuthorizationResult::Allowed(into_request(request)),
            false => self.deny_group_request(into_request_kind(request), DENIED),
        }
    }

    /// Denies a coordinator request as a whole.
    pub(super) fn deny_group_request(&self, kind: RequestKind, code: ResponseError) -> AuthorizationResult {
        AuthorizationResult::Denied(Some(groups::rejected(self.version, kind, code)))
    }

    pub(super) fn describe_groups(&self, mut request: DescribeGroupsRequest) -> AuthorizationResult {
        let denied = take_denied(&mut request.groups, |group| self.allows_group(Operation::Describe, group));
        let count = denied.len();
        let rejected = RequestKind::DescribeGroups(DescribeGroupsRequest::default().with_groups(denied));
        AuthorizationResult::from_counts(
            (request.groups.len(), Request::DescribeGroups(request)),
            (count, groups::rejected(self.version, rejected, DENIED)),
        )
    }

    pub(super) fn delete_groups(&self, mut request: DeleteGroupsRequest) -> AuthorizationResult {
        let denied =
            take_denied(&mut request.groups_names, |group| self.allows_group(Operation::Delete, group));
        let count = denied.len();
        let rejected = RequestKind::DeleteGroups(DeleteGroupsRequest::default().with_groups_names(denied));
        AuthorizationResult::from_counts(
            (request.groups_names.len(), Request::DeleteGroups(request)),
            (count, groups::rejected(self.version, rejected, DENIED)),
        )
    }

    pub(super) fn find_coordinator(&self, mut request: FindCoordinatorRequest) -> AuthorizationResult {
        let key_type = if self.version == 0 { 0 } else { request.key_type };
        let check = |key: &str| match key_type {
            0 => (self.allows_group(Operation::Describe, key), DENIED),
            1 => (
                self.allows_transactional_id(Operation::Describe, key),
                ResponseError::TransactionalIdAuthorizationFailed,
            ),
            2 => (
                self.access.is_authorized_on_cluster(Operation::ClusterAction),
                ResponseError::ClusterAuthorizationFailed,
            ),
            // The handler rejects unknown key types.
            _ => (true, ResponseError::InvalidRequest),
        };
        if self.version < BATCHED_KEYS_MIN_VERSION {
            return match check(&request.key) {
                (true, _) => AuthorizationResult::Allowed(Request::FindCoordinator(request)),
                (false, code) => {
                    let response = FindCoordinatorResponse::default()
                        .with_error_code(code.code())
                        .with_error_message(message(code))
                        .with_node_id(BrokerId(-1))
                        .with_port(-1);
                    AuthorizationResult::Denied(Some(Response::FindCoordinator(response)))
                }
            };
        }
        let mut rows = Vec::new();
        request.coordinator_keys.retain(|key| {
            let (is_allowed, code) = check(key);
            if !is_allowed {
                rows.push(
                    Coordinator::default()
                        .with_key(key.clone())
                        .with_node_id(BrokerId(-1))
                        .with_port(-1)
                        .with_error_code(code.code())
                        .with_error_message(message(code)),
                );
            }
            is_allowed
        });
        let denied = rows.len();
        let rejected = Response::FindCoordinator(FindCoordinatorResponse::default().with_coordinators(rows));
        AuthorizationResult::from_counts(
            (request.coordinator_keys.len(), Request::FindCoordinator(request)),
            (denied, rejected),
        )
    }
}

/// Removes the groups that the client may not describe from a listing. A client that may describe the cluster
/// sees all groups.
pub(super) fn remove_unauthorized_groups(access: &Access, response: &mut ListGroupsResponse) {
    if !access.has_cluster_permission(Operation::Describe) {
        response.groups.retain(|row| access.sees(Operation::Describe, ResourceType::Group, &row.group_id));
    }
}
