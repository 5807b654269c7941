//! Requests to the metadata leader, from clients of any node and from the nodes themselves, and its answers.
//!
//! A variant that is Kafka's own travels between nodes in Kafka's encoding, in the version named here; the
//! rest in JSON (`forward/mod.rs`). To add one: the variant in [`ControllerRequest`] and [`ControllerReply`],
//! its line in the two tables of `forward/mod.rs`, its plan in `shard/controller/requests.rs`.

use chronik_net::codec::messages::{
    AddRaftVoterRequest, AddRaftVoterResponse, AlterClientQuotasRequest, AlterClientQuotasResponse,
    AlterConfigsRequest, AlterConfigsResponse, AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse, CreateAclsRequest, CreateAclsResponse, CreatePartitionsRequest,
    CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse, DeleteAclsRequest,
    DeleteAclsResponse, DeleteTopicsRequest, DeleteTopicsResponse, DescribeQuorumRequest,
    DescribeQuorumResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    RemoveRaftVoterRequest, RemoveRaftVoterResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_wal::types::{NodeId, RaftIndex};
use kafka_protocol::ResponseError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::command::Replica;
use super::controller::AdminResponse;
use super::security::{PasswordChange, TokenChange, UserResult};
use super::state::Broker;

/// The members that a partition's leader has brought Raft to, all of them voters, and the placement that it
/// followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    /// The members.
    pub replicas: Vec<Replica>,
    /// The entry with which they became the members.
    #[serde(default)]
    pub index: RaftIndex,
    /// The replicas that this placement removes. A later placement may have the same target and yet more to
    /// remove: a replica that it called off may be a member by now. None from a node that does not name them.
    #[serde(default)]
    pub going: Option<Vec<Replica>>,
}

/// A client that makes and deletes topics, as quotas know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mutator {
    /// The name of its principal.
    pub user: String,
    /// What it calls itself.
    pub client_id: String,
    /// Whether it knows THROTTLING_QUOTA_EXCEEDED, by the version of its request.
    #[serde(default)]
    pub knows_refusal: bool,
}

/// A change of metadata that a client, or a node itself, asks for.
#[derive(Clone, Debug)]
pub enum ControllerRequest {
    /// One of the others, of a client that has a quota for it.
    Limited(Mutator, Box<ControllerRequest>),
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
    /// DescribeQuorum: changes nothing, but only the leader of the group knows.
    DescribeQuorum(DescribeQuorumRequest),
    /// CreateAcls.
    CreateAcls(CreateAclsRequest),
    /// DeleteAcls.
    DeleteAcls(DeleteAclsRequest),
    /// AlterUserScramCredentials, without what the client sent of the passwords.
    AlterPasswords(Vec<PasswordChange>),
    /// The making, renewing or ending of a delegation token.
    AlterToken(TokenChange),
    /// AlterClientQuotas.
    AlterQuotas(AlterClientQuotasRequest),
    /// Topics that a Metadata request named and that do not exist.
    AutoCreate(Vec<String>),
    /// The first consumer or streams group is about to be made.
    UseGroups,
    /// A block of producer ids for a node; it comes with the metadata log.
    ProducerIds(NodeId),
    /// A node has started, or has other addresses.
    Register(NodeId, Box<Broker>),
    /// The leader of a partition has brought Raft to these members, the target of a placement
    /// (`PartitionView::target`).
    CompletePlacement {
        /// The topic.
        topic: Uuid,
        /// The partition.
        partition: i32,
        /// The members that Raft has now.
        reached: Reached,
    },
    /// A replica has lost part of its log: its node begins again under a fresh id (core/docs/safety.md, rule
    /// 8).
    RenewReplica {
        /// The topic.
        topic: Uuid,
        /// The partition.
        partition: i32,
        /// The replica that is no more.
        replica: Replica,
    },
}

impl ControllerRequest {
    /// Is answered once the node that asks has every change that was answered anywhere before. To make no topic
    /// changes nothing, and the leader, of whichever version, answers it when its quorum has been heard.
    pub const CATCH_UP: Self = Self::AutoCreate(Vec::new());

    /// Whether this is [`Self::CATCH_UP`].
    pub(crate) fn is_catch_up(&self) -> bool {
        matches!(self, Self::AutoCreate(names) if names.is_empty())
    }

    /// Whether it is about users or their rights, of which older nodes know nothing.
    #[must_use]
    pub fn is_of_security(&self) -> bool {
        matches!(
            self,
            Self::CreateAcls(_)
                | Self::DeleteAcls(_)
                | Self::AlterPasswords(_)
                | Self::AlterToken(_)
                | Self::AlterQuotas(_)
        )
    }

    /// Whose quota it counts towards, and the request itself.
    #[must_use]
    pub fn parts(&self) -> (Option<&Mutator>, &Self) {
        match self {
            Self::Limited(mutator, request) => (Some(mutator), request),
            request => (None, request),
        }
    }
}

/// The answer to a [`ControllerRequest`].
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
    /// The names that could not be made, and why.
    AutoCreate(Vec<(String, ResponseError)>),
    /// Done; there is nothing to say.
    Done,
    /// The request as a whole came to nothing, with the reason.
    Refused(ResponseError, String),
    /// The metadata group has no leader, as far as this node knows.
    NotController,
}

impl ControllerReply {
    /// Turns success into failure: the time is up, or the change was not made.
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
