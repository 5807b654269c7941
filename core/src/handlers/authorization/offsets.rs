//! Authorization of committed offset requests, which need a permission on the group and one on each topic.

use std::collections::BTreeMap;

use chronik_net::codec::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use chronik_net::codec::messages::offset_fetch_request::OffsetFetchRequestGroup;
use chronik_net::codec::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use chronik_net::codec::messages::{
    GroupId, OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    OffsetFetchRequest, OffsetFetchResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use chronik_net::codec::{Request, Response, StrBytes, txn_offsets_by_id};
use chronik_security::acl::{Operation, ResourceType};
use kafka_protocol::ResponseError;

use super::groups::DENIED as GROUP_DENIED;
use super::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::coordinator::RequestKind;
use crate::handlers::groups::{self, BATCHED_OFFSET_FETCH_MIN_VERSION};
use crate::security::access::Access;

const DENIED: ResponseError = ResponseError::TopicAuthorizationFailed;

/// First version of OffsetCommit and OffsetFetch that names topics by id.
const TOPIC_IDS_MIN_VERSION: i16 = 10;

impl RequestAuthorizer<'_> {
    /// Returns the error for a topic, or `None` if the operation is allowed. The request's version determines
    /// whether `name` or `id` identifies the topic.
    fn topic_error(&self, operation: Operation, name: &str, id: &uuid::Uuid) -> Option<ResponseError> {
        self.topic_error_by_id_or_name(
            operation,
            name,
            (self.version >= TOPIC_IDS_MIN_VERSION).then_some(*id),
        )
    }

    /// Returns the error for the topic with `id`, or for the topic `name` if there is no id.
    fn topic_error_by_id_or_name(
        &self,
        operation: Operation,
        name: &str,
        id: Option<uuid::Uuid>,
    ) -> Option<ResponseError> {
        let name = id.map_or(Some(name), |id| self.topic_name_of(&id));
        let Some(name) = name else { return Some(ResponseError::UnknownTopicId) };
        (!self.allows_topic(operation, name)).then_some(DENIED)
    }

    pub(super) fn commit_offsets(&self, mut request: OffsetCommitRequest) -> AuthorizationResult {
        if !self.allows_group(Operation::Read, &request.group_id) {
            return self.deny_group_request(RequestKind::OffsetCommit(request), GROUP_DENIED);
        }
        let mut rejected = OffsetCommitResponse::default();
        let rows = &mut rejected.topics;
        request.topics.retain(|topic| {
            let Some(code) = self.topic_error(Operation::Read, &topic.name, &topic.topic_id) else {
                return true;
            };
            let requested = OffsetCommitRequest::default().with_topics(vec![topic.clone()]);
            let response = groups::rejected(self.version, RequestKind::OffsetCommit(requested), code);
            if let Response::OffsetCommit(response) = response {
                rows.extend(response.topics);
            }
            false
        });
        let denied = rejected.topics.len();
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::OffsetCommit(request)),
            (denied, Response::OffsetCommit(rejected)),
        )
    }

    pub(super) fn txn_offset_commit(&self, mut request: TxnOffsetCommitRequest) -> AuthorizationResult {
        if !self.allows_transactional_id(Operation::Write, &request.transactional_id) {
            let code = ResponseError::TransactionalIdAuthorizationFailed;
            return self.deny_group_request(RequestKind::TxnOffsetCommit(request), code);
        }
        if !self.allows_group(Operation::Read, &request.group_id) {
            return self.deny_group_request(RequestKind::TxnOffsetCommit(request), GROUP_DENIED);
        }
        let mut rejected = TxnOffsetCommitResponse::default();
        request.topics.retain(|topic| {
            let id = txn_offsets_by_id::topic_id(self.version, &topic.name);
            let Some(code) = self.topic_error_by_id_or_name(Operation::Read, &topic.name, id) else {
                return true;
            };
            let requested = TxnOffsetCommitRequest::default().with_topics(vec![topic.clone()]);
            let response = groups::rejected(self.version, RequestKind::TxnOffsetCommit(requested), code);
            if let Response::TxnOffsetCommit(response) = response {
                rejected.topics.extend(response.topics);
            }
            false
        });
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::TxnOffsetCommit(request)),
            (rejected.topics.len(), Response::TxnOffsetCommit(rejected)),
        )
    }

    pub(super) fn delete_offsets(&self, mut request: OffsetDeleteRequest) -> AuthorizationResult {
        if !self.allows_group(Operation::Delete, &request.group_id) {
            return self.deny_group_request(RequestKind::OffsetDelete(request), GROUP_DENIED);
        }
        let denied =
            take_denied(&mut request.topics, |topic| self.allows_topic(Operation::Read, &topic.name));
        let rows = denied.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(DENIED.code())
            });
            OffsetDeleteResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        let rejected = Response::OffsetDelete(OffsetDeleteResponse::default().with_topics(rows.collect()));
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::OffsetDelete(request)),
            (denied.len(), rejected),
        )
    }

    pub(super) fn fetch_offsets(&self, request: OffsetFetchRequest) -> AuthorizationResult {
        match self.version >= BATCHED_OFFSET_FETCH_MIN_VERSION {
            true => self.fetch_offsets_batched(request),
            false => self.fetch_offsets_single_group(request),
        }
    }

    /// Authorizes a single-group OffsetFetch. If all topics are denied, the coordinator still gets a request
    /// without topics, so that group-level errors are reported.
    fn fetch_offsets_single_group(&self, mut request: OffsetFetchRequest) -> AuthorizationResult {
        if !self.allows_group(Operation::Describe, &request.group_id) {
            return self.deny_group_request(RequestKind::OffsetFetch(request), GROUP_DENIED);
        }
        let Some(topics) = &mut request.topics else {
            return AuthorizationResult::Allowed(Request::OffsetFetch(request));
        };
        let denied = take_denied(topics, |topic| self.allows_topic(Operation::Describe, &topic.name));
        let rows = denied.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|index| {
                OffsetFetchResponsePartition::default()
                    .with_partition_index(*index)
                    .with_committed_offset(-1)
                    .with_metadata(Some(StrBytes::new()))
                    .with_error_code(DENIED.code())
            });
            OffsetFetchResponseTopic::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        let rejected = Response::OffsetFetch(OffsetFetchResponse::default().with_topics(rows.collect()));
        AuthorizationResult::from_counts((1, Request::OffsetFetch(request)), (denied.len(), rejected))
    }

    fn fetch_offsets_batched(&self, mut request: OffsetFetchRequest) -> AuthorizationResult {
        let denied =
            take_denied(&mut request.groups, |group| self.allows_group(Operation::Describe, &group.group_id));
        let requested = RequestKind::OffsetFetch(OffsetFetchRequest::default().with_groups(denied));
        let mut rejected = match groups::rejected(self.version, requested, GROUP_DENIED) {
            Response::OffsetFetch(rejected) => rejected.groups,
            _ => Vec::new(),
        };
        rejected.extend(request.groups.iter_mut().filter_map(|group| self.take_denied_topics(group)));
        let count = rejected.len();
        let rejected = Response::OffsetFetch(OffsetFetchResponse::default().with_groups(rejected));
        AuthorizationResult::from_counts(
            (request.groups.len(), Request::OffsetFetch(request)),
            (count, rejected),
        )
    }

    /// Removes the topics that the client may not describe from one group's request, and returns their error
    /// rows.
    fn take_denied_topics(&self, group: &mut OffsetFetchRequestGroup) -> Option<OffsetFetchResponseGroup> {
        let mut rows = Vec::new();
        group.topics.as_mut()?.retain(|topic| {
            let Some(code) = self.topic_error(Operation::Describe, &topic.name, &topic.topic_id) else {
                return true;
            };
            let partitions = topic.partition_indexes.iter().map(|index| {
                OffsetFetchResponsePartitions::default()
                    .with_partition_index(*index)
                    .with_committed_offset(-1)
                    .with_metadata(Some(StrBytes::new()))
                    .with_error_code(code.code())
            });
            rows.push(
                OffsetFetchResponseTopics::default()
                    .with_name(topic.name.clone())
                    .with_topic_id(topic.topic_id)
                    .with_partitions(partitions.collect()),
            );
            false
        });
        let row = OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone());
        (!rows.is_empty()).then(|| row.with_topics(rows))
    }
}

/// Removes the topics that the client may not describe from a response. This is needed because a request for
/// all offsets of a group names no topics. A row without a name is for a topic that was requested by id and
/// has already been authorized.
pub(super) fn remove_unauthorized_topics(access: &Access, response: &mut OffsetFetchResponse) {
    let is_visible =
        |name: &str| name.is_empty() || access.sees(Operation::Describe, ResourceType::Topic, name);
    response.topics.retain(|topic| is_visible(&topic.name));
    for group in &mut response.groups {
        group.topics.retain(|topic| is_visible(&topic.name));
    }
}

/// Adds the denied rows to the response. A group with a group-level error reports only that error.
pub(super) fn append_denied_rows(response: &mut OffsetFetchResponse, rejected: OffsetFetchResponse) {
    if response.error_code == 0 {
        response.topics.extend(rejected.topics);
    }
    let indexes: BTreeMap<GroupId, usize> =
        response.groups.iter().zip(0..).map(|(group, index)| (group.group_id.clone(), index)).collect();
    for row in rejected.groups {
        match indexes.get(&row.group_id).map(|index| &mut response.groups[*index]) {
            Some(group) if group.error_code == 0 => group.topics.extend(row.topics),
            Some(_) => {}
            None => response.groups.push(row),
        }
    }
}
