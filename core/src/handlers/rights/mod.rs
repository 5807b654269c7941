//! What a request needs its sender to be allowed: asked once it is decoded, before any handler sees it.
//!
//! ```text
//! request ─▶ judge ─┬─▶ what may be done ─▶ handler ─▶ what may be seen ─┬─▶ answer
//!                   └─▶ the rest, refused ───────────────────────────────┘
//! ```
//! Pure; runs on the connection's shard. The rules are Kafka's, with its errors and the order of its checks:
//! the group or transactional id first, then topics, then whether anything exists.
//!
//! # Files
//! `cluster`: what needs a right on the cluster. `topics`, `configs`, `groups`, `offsets` (of groups),
//! `transactions`: what is judged part by part. `merge`: the answer put together.
//!
//! # Invariants
//! - Every API has its line in [`judge`]: a new one without a rule does not compile.
//! - A topic is judged by its name, whether it exists or not; one that a request names by its id by the name
//!   that the id stands for.
//! - What is judged here is what the handler gets: it looks up no other name for it.

mod cluster;
mod configs;
mod groups;
mod merge;
mod offsets;
mod topics;
mod transactions;

use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::acl::{Operation, ResourceType};
use kafka_protocol::ResponseError;
use uuid::Uuid;

use crate::metadata::snapshot::Snapshot;
use crate::security::access::Access;

pub use merge::finish;

/// What may be done of a request.
#[derive(Debug)]
#[allow(clippy::large_enum_variant)] // Taken apart by the caller, never stored.
pub enum Judged {
    /// All of it.
    Allowed(Request),
    /// So much; the answer to the rest is to be added to the handler's.
    Partly(Request, Response),
    /// Nothing. This is the answer; without one the connection is closed.
    Refused(Option<Response>),
}

/// Whose rights count, and what is known of the cluster.
struct Judge<'a> {
    access: &'a Access,
    snapshot: &'a Snapshot,
    /// The request's.
    version: i16,
}

/// Decides what of a request may be done. Without access control lists that is all of it, at the cost of this
/// one look.
pub fn judge(access: &Access, snapshot: &Snapshot, version: i16, request: Request) -> Judged {
    if !access.is_limited() {
        return Judged::Allowed(request);
    }
    let judge = Judge { access, snapshot, version };
    match request {
        // For everybody: what is served, and who the client is.
        Request::ApiVersions(_) | Request::SaslHandshake(_) | Request::SaslAuthenticate(_) => {
            Judged::Allowed(request)
        }
        // Their handlers ask for each topic: its rows, its records and whether it is made depend on that.
        Request::Produce(_)
        | Request::Fetch(_)
        | Request::Metadata(_)
        | Request::DescribeTopicPartitions(_)
        | Request::DescribeCluster(_) => Judged::Allowed(request),
        // Judged group by group, in `modern::rights`.
        Request::Modern(_) => Judged::Allowed(request),
        // Their handler asks: what is needed depends on whose token it is.
        Request::CreateDelegationToken(_)
        | Request::RenewDelegationToken(_)
        | Request::ExpireDelegationToken(_)
        | Request::DescribeDelegationToken(_) => Judged::Allowed(request),

        Request::DescribeAcls(_)
        | Request::DescribeLogDirs(_)
        | Request::DescribeQuorum(_)
        | Request::DescribeUserScramCredentials(_)
        | Request::ListPartitionReassignments(_) => judge.on_cluster(Operation::Describe, request),
        Request::CreateAcls(_)
        | Request::DeleteAcls(_)
        | Request::AlterReplicaLogDirs(_)
        | Request::ElectLeaders(_)
        | Request::AlterPartitionReassignments(_)
        | Request::AlterUserScramCredentials(_)
        | Request::UpdateFeatures(_)
        | Request::UnregisterBroker(_)
        | Request::AddRaftVoter(_)
        | Request::RemoveRaftVoter(_) => judge.on_cluster(Operation::Alter, request),
        Request::DescribeClientQuotas(_) | Request::ListConfigResources(_) => {
            judge.on_cluster(Operation::DescribeConfigs, request)
        }
        Request::AlterClientQuotas(_) => judge.on_cluster(Operation::AlterConfigs, request),
        // An administrator ends a transaction that hangs; Kafka's brokers end all others.
        Request::WriteTxnMarkers(_) if access.has_on_cluster(Operation::Alter) => Judged::Allowed(request),
        Request::WriteTxnMarkers(_) => judge.on_cluster(Operation::ClusterAction, request),

        Request::ListOffsets(request) => judge.list_offsets(request),
        Request::OffsetForLeaderEpoch(request) => judge.epoch_ends(request),
        Request::DeleteRecords(request) => judge.delete_records(request),
        Request::DescribeProducers(request) => judge.describe_producers(request),
        Request::CreateTopics(request) => judge.create_topics(request),
        Request::CreatePartitions(request) => judge.create_partitions(request),
        Request::DeleteTopics(request) => judge.delete_topics(request),

        Request::DescribeConfigs(request) => judge.describe_configs(request),
        Request::AlterConfigs(request) => judge.alter_configs(request),
        Request::IncrementalAlterConfigs(request) => judge.alter_configs_incrementally(request),

        Request::FindCoordinator(request) => judge.find_coordinator(request),
        Request::JoinGroup(request) => judge.join(request),
        Request::SyncGroup(request) => judge.sync(request),
        Request::Heartbeat(request) => judge.heartbeat(request),
        Request::LeaveGroup(request) => judge.leave(request),
        Request::DescribeGroups(request) => judge.describe_groups(request),
        Request::DeleteGroups(request) => judge.delete_groups(request),
        Request::OffsetCommit(request) => judge.commit_offsets(request),
        Request::TxnOffsetCommit(request) => judge.commit_offsets_in_transaction(request),
        Request::OffsetFetch(request) => judge.fetch_offsets(request),
        Request::OffsetDelete(request) => judge.delete_offsets(request),

        Request::InitProducerId(request) => judge.init_producer(request),
        Request::AddPartitionsToTxn(request) => judge.add_partitions(request),
        Request::AddOffsetsToTxn(request) => judge.add_offsets(request),
        Request::EndTxn(request) => judge.end_transaction(request),
        Request::DescribeTransactions(request) => judge.describe_transactions(request),

        // All are listed, and those that may not be seen are left out of the answer: see `merge`.
        Request::ListGroups(_) | Request::ListTransactions(_) => Judged::Allowed(request),
    }
}

impl Judge<'_> {
    fn may_topic(&self, operation: Operation, name: &str) -> bool {
        self.access.may(operation, ResourceType::Topic, name)
    }

    fn may_group(&self, operation: Operation, id: &str) -> bool {
        self.access.may(operation, ResourceType::Group, id)
    }

    fn may_transaction(&self, operation: Operation, id: &str) -> bool {
        self.access.may(operation, ResourceType::TransactionalId, id)
    }

    /// The name of a topic that a request names by its id. None for an id that is not known here: it is
    /// answered as unknown, since the handler might know it a moment later, and nobody would have judged it.
    fn name_of(&self, id: &Uuid) -> Option<&str> {
        self.snapshot.names.get(id).map(|name| &**name)
    }
}

/// Kafka's sentence for an error, where clients show it to people.
fn sentence(code: ResponseError) -> &'static str {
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

/// [`sentence`], as answers have it.
fn message(code: ResponseError) -> Option<StrBytes> {
    Some(StrBytes::from_static_str(sentence(code)))
}

/// Takes out of a request what may not be done.
fn take_denied<T>(parts: &mut Vec<T>, may: impl Fn(&T) -> bool) -> Vec<T> {
    parts.extract_if(.., |part| !may(part)).collect()
}

impl Judged {
    /// Of a request that has so many parts left, and so many refused.
    fn in_parts((left, request): (usize, Request), (denied, refused): (usize, Response)) -> Self {
        match (left, denied) {
            (_, 0) => Self::Allowed(request),
            (0, _) => Self::Refused(Some(refused)),
            _ => Self::Partly(request, refused),
        }
    }
}

#[cfg(test)]
mod tests;
