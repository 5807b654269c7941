//! Authorization of producer id and transaction requests.

use std::collections::BTreeSet;

use chronik_net::codec::messages::describe_transactions_response::TransactionState;
use chronik_net::codec::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    DescribeTransactionsRequest, DescribeTransactionsResponse, EndTxnRequest, EndTxnResponse,
    InitProducerIdRequest, InitProducerIdResponse, ListTransactionsResponse, ProducerId,
};
use chronik_net::codec::{ErrorCode, Request, Response};
use chronik_security::acl::{Operation, ResourceType};

use super::{AuthorizationResult, RequestAuthorizer, take_denied};
use crate::handlers::transactions::{BATCHED_MIN_VERSION, partition_error, results};
use crate::security::access::Access;

const DENIED: ErrorCode = ErrorCode::TransactionalIdAuthorizationFailed;

impl RequestAuthorizer<'_> {
    /// Authorizes InitProducerId. A request without a transactional id needs only Write on any one topic,
    /// because every idempotent producer sends this request, and Java producers are idempotent by default.
    pub(super) fn init_producer(&self, request: InitProducerIdRequest) -> AuthorizationResult {
        let error = match &request.transactional_id {
            Some(id) if !self.allows_transactional_id(Operation::Write, id) => DENIED,
            Some(id)
                if request.enable_2_pc && !self.allows_transactional_id(Operation::TwoPhaseCommit, id) =>
            {
                DENIED
            }
            Some(_) => return AuthorizationResult::Allowed(Request::InitProducerId(request)),
            None if self.access.has_cluster_permission(Operation::IdempotentWrite) => {
                return AuthorizationResult::Allowed(Request::InitProducerId(request));
            }
            None if self.access.is_authorized_by_resource_type(Operation::Write, ResourceType::Topic) => {
                return AuthorizationResult::Allowed(Request::InitProducerId(request));
            }
            None => ErrorCode::ClusterAuthorizationFailed,
        };
        let response = InitProducerIdResponse::default()
            .with_error_code(error.code())
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        AuthorizationResult::Denied(Some(Response::InitProducerId(response)))
    }

    /// Authorizes AddPartitionsToTxn, which is atomic: if any topic is denied, the other valid partitions get
    /// OPERATION_NOT_ATTEMPTED.
    pub(super) fn add_partitions(&self, request: AddPartitionsToTxnRequest) -> AuthorizationResult {
        if self.version >= BATCHED_MIN_VERSION {
            return self.authorize_on_cluster(Operation::ClusterAction, Request::AddPartitionsToTxn(request));
        }
        let topics = &request.v3_and_below_topics;
        let rows = if !self.allows_transactional_id(Operation::Write, &request.v3_and_below_transactional_id)
        {
            results(topics, |_, _, _| DENIED)
        } else {
            let names = topics.iter().map(|topic| topic.name.as_str());
            let denied: BTreeSet<&str> =
                names.filter(|name| !self.allows_topic(Operation::Write, name)).collect();
            if denied.is_empty() {
                return AuthorizationResult::Allowed(Request::AddPartitionsToTxn(request));
            }
            results(topics, |_, topic, partition| match denied.contains(topic) {
                true => ErrorCode::TopicAuthorizationFailed,
                false => partition_error(self.snapshot, self.version, topic, partition)
                    .unwrap_or(ErrorCode::OperationNotAttempted),
            })
        };
        let response = AddPartitionsToTxnResponse::default().with_results_by_topic_v3_and_below(rows);
        AuthorizationResult::Denied(Some(Response::AddPartitionsToTxn(response)))
    }

    pub(super) fn add_offsets(&self, request: AddOffsetsToTxnRequest) -> AuthorizationResult {
        let error = if !self.allows_transactional_id(Operation::Write, &request.transactional_id) {
            DENIED
        } else if !self.allows_group(Operation::Read, &request.group_id) {
            ErrorCode::GroupAuthorizationFailed
        } else {
            return AuthorizationResult::Allowed(Request::AddOffsetsToTxn(request));
        };
        let response = AddOffsetsToTxnResponse::default().with_error_code(error.code());
        AuthorizationResult::Denied(Some(Response::AddOffsetsToTxn(response)))
    }

    pub(super) fn end_transaction(&self, request: EndTxnRequest) -> AuthorizationResult {
        if self.allows_transactional_id(Operation::Write, &request.transactional_id) {
            return AuthorizationResult::Allowed(Request::EndTxn(request));
        }
        AuthorizationResult::Denied(Some(Response::EndTxn(
            EndTxnResponse::default().with_error_code(DENIED.code()),
        )))
    }

    pub(super) fn describe_transactions(
        &self,
        mut request: DescribeTransactionsRequest,
    ) -> AuthorizationResult {
        let denied = take_denied(&mut request.transactional_ids, |id| {
            self.allows_transactional_id(Operation::Describe, id)
        });
        let count = denied.len();
        let row = |id| TransactionState::default().with_transactional_id(id).with_error_code(DENIED.code());
        let rows = denied.into_iter().map(row).collect();
        let rejected = DescribeTransactionsResponse::default().with_transaction_states(rows);
        AuthorizationResult::from_counts(
            (request.transactional_ids.len(), Request::DescribeTransactions(request)),
            (count, Response::DescribeTransactions(rejected)),
        )
    }
}

/// Removes the transactions that the client may not describe from a listing.
pub(super) fn remove_unauthorized_transactions(access: &Access, response: &mut ListTransactionsResponse) {
    let is_visible = |id: &str| access.sees(Operation::Describe, ResourceType::TransactionalId, id);
    response.transaction_states.retain(|row| is_visible(&row.transactional_id));
}

/// Removes the topics that the client may not describe from transaction descriptions.
pub(super) fn remove_unauthorized_topics(access: &Access, response: &mut DescribeTransactionsResponse) {
    for state in &mut response.transaction_states {
        state.topics.retain(|row| access.sees(Operation::Describe, ResourceType::Topic, &row.topic));
    }
}
