//! Requests to the active controller, and its replies. The requests come from the clients of any node and
//! from the nodes themselves.
//!
//! Variants that wrap a Kafka message are sent between nodes in Kafka's encoding, in the version given here.
//! The others are sent as JSON (`forward/mod.rs`). To add a request, add its variants to
//! [`ControllerRequest`] and [`ControllerReply`], its rows to the two tables in `forward/mod.rs`, and its
//! plan to `core/shard/src/controller/requests.rs`.

use chronik_net_codec::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterConfigsRequest, AlterConfigsResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, CreateAclsRequest, CreateAclsResponse, CreatePartitionsRequest,
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, DeleteAclsRequest,
    DeleteAclsResponse, DeleteTopicsRequest, DeleteTopicsResponse, DescribeQuorumRequest,
    DescribeQuorumResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    RemoveRaftVoterRequest, RemoveRaftVoterResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_wal_format::types::{NodeId, RaftIndex};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command::Replica;
use super::controller::AdminResponse;
use super::security::{CredentialChange, TokenChange, UserResult};
use super::state::Broker;

/// A partition leader's report that a reassignment is complete. It contains the Raft membership that was
/// reached, in which all members are voters, and identifies the replica assignment that the leader followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReassignmentReport {
    /// The members. Empty if the leader only announces that it will refill the new replicas in `going`.
    pub replicas: Vec<Replica>,
    /// Index of the Raft entry that established this membership.
    #[serde(default)]
    pub index: RaftIndex,
    /// The replicas that this assignment removes, or `None` if the sending node does not report them. The
    /// target alone does not identify an assignment. A later assignment may have the same target but remove
    /// more replicas, because a replica may have become a member before its addition was cancelled. A repaired leader
    /// that needs the reassignment to start again reports the new replicas here.
    #[serde(default)]
    pub going: Option<Vec<Replica>>,
}

/// The quota identity of a client that creates or deletes topics.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MutationQuotaClient {
    /// The principal name.
    pub user: String,
    /// The client id.
    pub client_id: String,
    /// Whether the client's request version supports THROTTLING_QUOTA_EXCEEDED.
    #[serde(default)]
    pub knows_refusal: bool,
}

/// A metadata change requested by a client or by a node.
#[derive(Clone, Debug)]
pub enum ControllerRequest {
    /// Wraps another request from a client that is subject to a controller mutation quota.
    Limited(MutationQuotaClient, Box<ControllerRequest>),
    /// CreateTopics.
    CreateTopics(CreateTopicsRequest),
    /// DeleteTopics, with its version.
    DeleteTopics(DeleteTopicsRequest, i16),
    /// CreatePartitions.
    CreatePartitions(CreatePartitionsRequest),
    /// AlterConfigs.
    AlterConfigs(AlterConfigsRequest),
    /// IncrementalAlterConfigs.
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest),
    /// AlterPartitionReassignments.
    Reassign(AlterPartitionReassignmentsRequest),
    /// UnregisterBroker.
    UnregisterBroker(UnregisterBrokerRequest),
    /// AddRaftVoter.
    AddVoter(AddRaftVoterRequest),
    /// RemoveRaftVoter.
    RemoveVoter(RemoveRaftVoterRequest),
    /// UpdateFeatures, with its version.
    UpdateFeatures(UpdateFeaturesRequest, i16),
    /// DescribeQuorum. It changes nothing, but only the active controller has the information.
    DescribeQuorum(DescribeQuorumRequest),
    /// CreateAcls.
    CreateAcls(CreateAclsRequest),
    /// DeleteAcls.
    DeleteAcls(DeleteAclsRequest),
    /// AlterUserScramCredentials, with derived credentials instead of the password data that the client sent.
    AlterPasswords(Vec<CredentialChange>),
    /// Creates, renews or expires a delegation token.
    AlterToken(TokenChange),
    /// AlterClientQuotas.
    AlterQuotas(AlterClientQuotasRequest),
    /// Creates the topics in a Metadata request that do not exist yet.
    AutoCreate(Vec<String>),
    /// Announces that the first consumer or streams group is about to be created.
    UseGroups,
    /// Announces that a streams group is about to get the cluster's first static member. Sent only if every
    /// node supports the features of Kafka 4.4.
    UseKafka44,
    /// Requests a block of producer ids for a node. The block is delivered through the metadata log.
    ProducerIds(NodeId),
    /// Registers a node that has started or changed its addresses.
    Register(NodeId, Box<Broker>),
    /// Reports that a partition's Raft membership has reached the target of its replica assignment
    /// (`PartitionView::target`).
    CompletePlacement {
        /// The topic.
        topic: Uuid,
        /// The partition.
        partition: i32,
        /// The current Raft membership.
        reached: ReassignmentReport,
    },
    /// Reports that a replica has lost part of its log, so that its node rejoins with a new peer id
    /// (core/docs/safety.md, rule 8).
    RenewReplica {
        /// The topic.
        topic: Uuid,
        /// The partition.
        partition: i32,
        /// The replica to replace.
        replica: Replica,
    },
}

impl ControllerRequest {
    /// A request that completes once the requesting node has applied every change that was acknowledged
    /// earlier on any node. It is an `AutoCreate` with no topics, so it changes nothing. An active controller
    /// of any version replies to it only after confirming its leadership with the quorum.
    pub const READ_BARRIER: Self = Self::AutoCreate(Vec::new());

    /// Whether this is [`Self::READ_BARRIER`].
    pub fn is_read_barrier(&self) -> bool {
        matches!(self, Self::AutoCreate(names) if names.is_empty())
    }

    /// Whether the request concerns users, ACLs, tokens or quotas, which older nodes do not support.
    #[must_use]
    pub fn is_security_request(&self) -> bool {
        matches!(
            self,
            Self::CreateAcls(_)
                | Self::DeleteAcls(_)
                | Self::AlterPasswords(_)
                | Self::AlterToken(_)
                | Self::AlterQuotas(_)
        )
    }

    /// Returns the client whose quota applies, if any, and the unwrapped request.
    #[must_use]
    pub fn parts(&self) -> (Option<&MutationQuotaClient>, &Self) {
        match self {
            Self::Limited(mutator, request) => (Some(mutator), request),
            request => (None, request),
        }
    }
}

/// The reply to a [`ControllerRequest`].
#[derive(Clone, Debug)]
pub enum ControllerReply {
    /// CreateTopics.
    CreateTopics(CreateTopicsResponse),
    /// DeleteTopics.
    DeleteTopics(DeleteTopicsResponse),
    /// CreatePartitions.
    CreatePartitions(CreatePartitionsResponse),
    /// AlterConfigs.
    AlterConfigs(AlterConfigsResponse),
    /// IncrementalAlterConfigs.
    IncrementalAlterConfigs(IncrementalAlterConfigsResponse),
    /// AlterPartitionReassignments.
    Reassign(AlterPartitionReassignmentsResponse),
    /// UnregisterBroker.
    UnregisterBroker(UnregisterBrokerResponse),
    /// AddRaftVoter.
    AddVoter(AddRaftVoterResponse),
    /// RemoveRaftVoter.
    RemoveVoter(RemoveRaftVoterResponse),
    /// UpdateFeatures.
    UpdateFeatures(UpdateFeaturesResponse),
    /// DescribeQuorum.
    DescribeQuorum(DescribeQuorumResponse),
    /// CreateAcls.
    CreateAcls(CreateAclsResponse),
    /// DeleteAcls.
    DeleteAcls(DeleteAclsResponse),
    /// AlterUserScramCredentials.
    AlterPasswords(Vec<UserResult>),
    /// AlterClientQuotas.
    AlterQuotas(AlterClientQuotasResponse),
    /// The topics that could not be created, each with its error.
    AutoCreate(Vec<(String, ResponseError)>),
    /// Success, with no further information.
    Done,
    /// The whole request failed, with an error code and a message.
    Refused(ResponseError, String),
    /// This node knows of no active controller.
    NotController,
}

impl ControllerReply {
    /// Converts successful results to errors, because the request timed out or the change was not committed.
    pub fn fail(&mut self, code: ResponseError) {
        match self {
            Self::CreateTopics(response) => response.fail(code),
            Self::DeleteTopics(response) => response.fail(code),
            Self::CreatePartitions(response) => response.fail(code),
            Self::AlterConfigs(response) => response.fail(code),
            Self::IncrementalAlterConfigs(response) => response.fail(code),
            Self::Reassign(response) => response.fail(code),
            Self::UnregisterBroker(response) => response.fail(code),
            Self::AddVoter(response) => response.fail(code),
            Self::RemoveVoter(response) => response.fail(code),
            Self::UpdateFeatures(response) => response.fail(code),
            Self::CreateAcls(response) => response.fail(code),
            Self::DeleteAcls(response) => response.fail(code),
            Self::AlterPasswords(results) => results.fail(code),
            Self::AlterQuotas(response) => response.fail(code),
            Self::Done => *self = Self::Refused(code, code.to_string()),
            Self::DescribeQuorum(_) | Self::AutoCreate(_) | Self::Refused(..) | Self::NotController => {}
        }
    }
}

#[doc(hidden)]
pub use crate::former::requests::*;
