//! Request authorization, which runs after a request is decoded and before any handler sees it.
//!
//! ```text
//! request ─▶ check ─┬─▶ authorized part ─▶ handler ─▶ visible results ─┬─▶ response
//!                   └─▶ errors for the denied part ────────────────────┘
//! ```
//! Pure; runs on the connection's shard. The rules, error codes and order of checks are Kafka's: first the
//! group or transactional id, then topics, then whether the resources exist.
//!
//! # Files
//! - `cluster`: requests that need a permission on the cluster.
//! - `topics`, `configs`, `groups`, `offsets` (committed offsets), `transactions`: requests that are
//!   authorized per resource.
//! - `merge`: assembles the response.
//!
//! # Invariants
//! - Every API has a match arm in [`authorize_request`], so a new API without a rule does not compile.
//! - A topic is authorized by name, whether or not it exists. A topic id is resolved to its name first.
//! - The handler acts on exactly the resources that were authorized here; it never resolves them to other
//!   names.

mod cluster;
mod configs;
mod groups;
mod merge;
pub(crate) mod modern;
mod offsets;
pub(crate) mod topic_authorizer;
mod topics;
mod transactions;

use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::acl::{Operation, ResourceType};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;
pub(crate) use merge::merge_response;

/// The result of authorizing a request.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // The caller destructures it; it is never stored.
pub(crate) enum AuthorizationResult {
    /// The whole request is allowed.
    Allowed(Request),
    /// The allowed part of the request, and the errors for the denied part, to be merged into the handler's
    /// response.
    PartlyAllowed(Request, Response),
    /// The whole request is denied, and the client gets this response. If there is no response (`None`), the
    /// connection is closed.
    Denied(Option<Response>),
}

/// The client's permissions and the cluster metadata for authorizing one request.
struct RequestAuthorizer<'a> {
    access: &'a Access,
    snapshot: &'a Snapshot,
    /// API version of the request.
    version: i16,
}

/// Authorizes a request. If ACLs are disabled, everything is allowed at the cost of a single check.
pub(crate) fn authorize_request(
    access: &Access,
    snapshot: &Snapshot,
    version: i16,
    request: Request,
) -> AuthorizationResult {
    if !access.is_acl_enabled() {
        return AuthorizationResult::Allowed(request);
    }
    let authorizer = RequestAuthorizer { access, snapshot, version };
    match request {
        // Version discovery and authentication are open to every client.
        Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
            AuthorizationResult::Allowed(request)
        }
        // As in Kafka, every authenticated client may push its metrics.
        Request::GetTelemetrySubscriptions(_) | Request::PushTelemetry(_) => {
            AuthorizationResult::Allowed(request)
        }
        // These handlers authorize each topic themselves, because the result determines the topic's response
        // rows, its records and whether it is auto-created.
        Request::Produce(_)
        | Request::Fetch(_)
        | Request::Metadata(_)
        | Request::DescribeTopicPartitions(_)
        | Request::DescribeCluster(_) => AuthorizationResult::Allowed(request),
        // Authorized per group in `modern::authorize_request`.
        Request::Modern(_) => AuthorizationResult::Allowed(request),
        // The handler authorizes these, because the required permission depends on the token's owner.
        Request::CreateDelegationToken(_)
        | Request::RenewDelegationToken(_)
        | Request::ExpireDelegationToken(_)
        | Request::DescribeDelegationToken(_) => AuthorizationResult::Allowed(request),

        Request::DescribeAcls(_)
        | Request::DescribeLogDirs(_)
        | Request::DescribeQuorum(_)
        | Request::DescribeUserScramCredentials(_)
        | Request::ListPartitionReassignments(_) => {
            authorizer.authorize_on_cluster(Operation::Describe, request)
        }
        Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterReplicaLogDirs(_)
        | Request::ElectLeaders(_)
        | Request::AlterPartitionReassignments(_)
        | Request::AlterUserScramCredentials(_)
        | Request::UpdateFeatures(_)
        | Request::UnregisterBroker(_)
        | Request::UnregisterController(_)
        | Request::AddRaftVoter(_)
        | Request::RemoveRaftVoter(_) => authorizer.authorize_on_cluster(Operation::Alter, request),
        Request::DescribeClientQuotas(_) | Request::ListConfigResources(_) => {
            authorizer.authorize_on_cluster(Operation::DescribeConfigs, request)
        }
        Request::AlterClientQuotas(_) => authorizer.authorize_on_cluster(Operation::AlterConfigs, request),
        // An administrator may end a hanging transaction. In Kafka, all other markers come from brokers.
        Request::WriteTxnMarkers(_) if access.has_cluster_permission(Operation::Alter) => {
            AuthorizationResult::Allowed(request)
        }
        Request::WriteTxnMarkers(_) => authorizer.authorize_on_cluster(Operation::ClusterAction, request),

        Request::ListOffsets(request) => authorizer.list_offsets(request),
        Request::OffsetForLeaderEpoch(request) => authorizer.offset_for_leader_epoch(request),
        Request::DeleteRecords(request) => authorizer.delete_records(request),
        Request::DescribeProducers(request) => authorizer.describe_producers(request),
        Request::CreateTopics(request) => authorizer.create_topics(request),
        Request::CreatePartitions(request) => authorizer.create_partitions(request),
        Request::DeleteTopics(request) => authorizer.delete_topics(request),

        Request::DescribeConfigs(request) => authorizer.describe_configs(request),
        Request::AlterConfigs(request) => authorizer.alter_configs(request),
        Request::IncrementalAlterConfigs(request) => authorizer.alter_configs_incrementally(request),

        Request::FindCoordinator(request) => authorizer.find_coordinator(request),
        Request::JoinGroup(request) => authorizer.join_group(request),
        Request::SyncGroup(request) => authorizer.sync_group(request),
        Request::Heartbeat(request) => authorizer.heartbeat(request),
        Request::LeaveGroup(request) => authorizer.leave_group(request),
        Request::DescribeGroups(request) => authorizer.describe_groups(request),
        Request::DeleteGroups(request) => authorizer.delete_groups(request),
        Request::OffsetCommit(request) => authorizer.commit_offsets(request),
        Request::TxnOffsetCommit(request) => authorizer.txn_offset_commit(request),
        Request::OffsetFetch(request) => authorizer.fetch_offsets(request),
        Request::OffsetDelete(request) => authorizer.delete_offsets(request),

        Request::InitProducerId(request) => authorizer.init_producer(request),
        Request::AddPartitionsToTxn(request) => authorizer.add_partitions(request),
        Request::AddOffsetsToTxn(request) => authorizer.add_offsets(request),
        Request::EndTxn(request) => authorizer.end_transaction(request),
        Request::DescribeTransactions(request) => authorizer.describe_transactions(request),

        // The handler lists everything, and `merge` removes the entries that the client may not see.
        Request::ListGroups(_) | Request::ListTransactions(_) => AuthorizationResult::Allowed(request),
    }
}

impl RequestAuthorizer<'_> {
    fn allows_topic(&self, operation: Operation, name: &str) -> bool {
        self.access.is_authorized(operation, ResourceType::Topic, name)
    }

    fn allows_group(&self, operation: Operation, id: &str) -> bool {
        self.access.is_authorized(operation, ResourceType::Group, id)
    }

    fn allows_transactional_id(&self, operation: Operation, id: &str) -> bool {
        self.access.is_authorized(operation, ResourceType::TransactionalId, id)
    }

    /// Resolves a topic id to its name. If the id is unknown here, the caller must report it as unknown
    /// rather than pass it to the handler. The handler might know the id a moment later, and would then act
    /// on the topic without authorization.
    fn topic_name_of(&self, id: &Uuid) -> Option<&str> {
        self.snapshot.names.get(id).map(|name| &**name)
    }
}

/// Returns Kafka's message for an error, which clients show to users.
fn error_text(code: ResponseError) -> &'static str {
    match code {
        ResponseError::TopicAuthorizationFailed => "Topic authorization failed.",
        ResponseError::GroupAuthorizationFailed => "Group authorization failed.",
        ResponseError::ClusterAuthorizationFailed => "Cluster authorization failed.",
        ResponseError::TransactionalIdAuthorizationFailed => "Transactional Id authorization failed.",
        ResponseError::UnknownTopicOrPartition => "This server does not host this topic-partition.",
        ResponseError::UnknownTopicId => "This server does not host this topic ID.",
        _ => "",
    }
}

/// Returns [`error_text`] as a response's error message field.
fn message(code: ResponseError) -> Option<StrBytes> {
    Some(StrBytes::from_static_str(error_text(code)))
}

/// Removes the unauthorized parts of a request and returns them.
fn take_denied<T>(parts: &mut Vec<T>, is_allowed: impl Fn(&T) -> bool) -> Vec<T> {
    parts.extract_if(.., |part| !is_allowed(part)).collect()
}

impl AuthorizationResult {
    /// Builds the result from the numbers of allowed and denied parts.
    fn from_counts(
        (allowed_count, request): (usize, Request),
        (denied_count, rejected): (usize, Response),
    ) -> Self {
        match (allowed_count, denied_count) {
            (_, 0) => Self::Allowed(request),
            (0, _) => Self::Denied(Some(rejected)),
            _ => Self::PartlyAllowed(request, rejected),
        }
    }
}

#[cfg(test)]
mod tests;
