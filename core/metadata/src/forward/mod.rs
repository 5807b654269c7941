//! Encodes the requests and replies that shard 0 of one node exchanges with shard 0 of another node. They are
//! the bodies of `PeerMessage::Ask` and `::Answer`.
//!
//! Layout: the header length (u32, little-endian), the header in JSON, and optionally a message in Kafka's
//! encoding, whose API key and version are in the header. The header also contains the version of this
//! format, and a newer version is rejected (core/docs/safety.md, rule 25). Pure.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_core_config::endpoint::Endpoint;
use chronik_wal_format::types::{NodeId, PeerId, RaftGroupId, RaftIndex};
use kafka_protocol::ResponseError;
use kafka_protocol::protocol::{Decodable, Encodable};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::bootstrap::NodeBootstrapStatus;
use super::command::{Replica, RequestId, uuid_text};
use super::requests::{ControllerReply, ControllerRequest, MutationQuotaClient, ReassignmentReport};
use super::security::{CredentialChange, TokenChange, UserResult};
use super::state::Broker;

/// The format version that this build writes, and the newest version that it reads.
const FORMAT_VERSION: u32 = 1;

/// An error decoding a message body.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// The body is truncated.
    #[error("the body ends within its header")]
    Short,
    /// Written by a newer chronik.
    #[error(
        "the message body has version {0}, but this chronik reads only versions up to {FORMAT_VERSION}: \
         upgrade this node"
    )]
    Newer(u32),
    /// The header is invalid.
    #[error("the header cannot be decoded: {0}")]
    Head(#[from] serde_json::Error),
    /// The Kafka message after the header is invalid.
    #[error("the message with API key {key}, version {version} cannot be decoded: {why}")]
    Message {
        /// The message's API key.
        key: i16,
        /// The message's version.
        version: i16,
        /// The cause.
        why: String,
    },
}

/// A request to another node's shard 0.
#[derive(Clone, Debug)]
pub enum ForwardRequest {
    /// Requests the node's bootstrap status. Sent by nodes that have no metadata yet.
    Hello {
        /// The sender's address, which the receiver may not know.
        raft: Option<Endpoint>,
    },
    /// Requests the last index of the node's metadata log.
    LogEnd,
    /// Requests leadership transfers. The receiver transfers each listed Raft group that it currently leads.
    /// There is no reply.
    Transfer {
        /// The Raft groups, each with its intended leader.
        transfers: Vec<(RaftGroupId, NodeId)>,
    },
    /// A request to the active controller.
    Request {
        /// Distinguishes a retry from a new request.
        id: RequestId,
        /// Time that the sender waits for the reply.
        timeout_ms: u32,
        /// The request.
        request: ControllerRequest,
    },
}

/// The reply to a [`ForwardRequest`].
#[derive(Clone, Debug)]
pub enum ForwardReply {
    /// The replying node's bootstrap status.
    Hello(NodeBootstrapStatus),
    /// The end of the replying node's metadata log.
    LogEnd {
        /// The peer id of the node's replica.
        peer: PeerId,
        /// Index of the last entry, whether or not it is committed.
        end: RaftIndex,
    },
    /// The request has a final result: it either succeeded or was rejected.
    Done {
        /// The last index of the metadata log when the request completed. The requesting node waits until it
        /// has applied this index, so that it reads its own writes.
        index: RaftIndex,
        /// The controller's reply.
        reply: ControllerReply,
    },
    /// This node is not the active controller. Retry at `leader`, or later if there is none.
    NotController {
        /// The active controller, if known.
        leader: Option<NodeId>,
    },
}

#[derive(Serialize, Deserialize)]
struct VersionedHeader<T> {
    version: u32,
    #[serde(flatten)]
    head: T,
}

#[derive(Deserialize)]
struct VersionHeader {
    version: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum ForwardRequestHeader {
    Hello {
        raft: Option<Endpoint>,
    },
    LogEnd,
    Transfer {
        transfers: Vec<(RaftGroupId, NodeId)>,
    },
    Request {
        id: RequestId,
        timeout_ms: u32,
        request: ControllerRequestHeader,
        /// The client whose quota applies. Older nodes neither write nor read this field, so they apply no
        /// quota.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        mutator: Option<MutationQuotaClient>,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum ForwardReplyHeader {
    Hello { hello: NodeBootstrapStatus },
    LogEnd { peer: PeerId, end: RaftIndex },
    Done { index: RaftIndex, reply: ControllerReplyHeader },
    NotController { leader: Option<NodeId> },
}

/// A request without the part that is in Kafka's encoding.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum ControllerRequestHeader {
    Kafka {
        key: i16,
        api_version: i16,
    },
    AlterPasswords {
        changes: Vec<CredentialChange>,
    },
    AlterToken {
        change: TokenChange,
    },
    UseGroups,
    UseKafka44,
    AutoCreate {
        names: Vec<String>,
    },
    ProducerIds {
        node: NodeId,
    },
    Register {
        node: NodeId,
        broker: Box<Broker>,
    },
    CompletePlacement {
        #[serde(with = "uuid_text")]
        topic: Uuid,
        partition: i32,
        #[serde(flatten)]
        reached: ReassignmentReport,
    },
    RenewReplica {
        #[serde(with = "uuid_text")]
        topic: Uuid,
        partition: i32,
        replica: Replica,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum ControllerReplyHeader {
    Kafka { key: i16, api_version: i16 },
    AlterPasswords { results: Vec<UserResult> },
    AutoCreate { failed: Vec<(String, i16)> },
    Done,
    Refused { code: i16, why: String },
    NotController,
}

const CREATE_TOPICS: (i16, i16) = (19, 7);
const DELETE_TOPICS: i16 = 20;
const DELETE_TOPICS_VERSIONS: (i16, i16) = (1, 6);
const CREATE_PARTITIONS: (i16, i16) = (37, 3);
const ALTER_CONFIGS: (i16, i16) = (33, 2);
const INCREMENTAL_ALTER_CONFIGS: (i16, i16) = (44, 1);
const ALTER_PARTITION_REASSIGNMENTS: (i16, i16) = (45, 1);
const UNREGISTER_BROKER: (i16, i16) = (64, 0);
const ADD_RAFT_VOTER: (i16, i16) = (80, 0);
const REMOVE_RAFT_VOTER: (i16, i16) = (81, 0);
const DESCRIBE_QUORUM: (i16, i16) = (55, 2);
const UPDATE_FEATURES: i16 = 57;
const UPDATE_FEATURES_VERSIONS: (i16, i16) = (0, 2);
const CREATE_ACLS: (i16, i16) = (30, 3);
const DELETE_ACLS: (i16, i16) = (31, 3);
const ALTER_CLIENT_QUOTAS: (i16, i16) = (49, 1);

/// Encodes a request.
#[must_use]
pub fn encode_request(forward_request: &ForwardRequest) -> Bytes {
    let mut message = BytesMut::new();
    let head = match forward_request {
        ForwardRequest::Hello { raft } => ForwardRequestHeader::Hello { raft: raft.clone() },
        ForwardRequest::LogEnd => ForwardRequestHeader::LogEnd,
        ForwardRequest::Transfer { transfers } => {
            ForwardRequestHeader::Transfer { transfers: transfers.clone() }
        }
        ForwardRequest::Request { id, timeout_ms, request } => ForwardRequestHeader::Request {
            id: *id,
            timeout_ms: *timeout_ms,
            request: encode_controller_request(request, &mut message),
            mutator: request.parts().0.cloned(),
        },
    };
    encode_body(head, &message)
}

/// Decodes a request written by [`encode_request`].
///
/// # Errors
/// See [`ForwardError`].
pub fn decode_request(bytes: &Bytes) -> Result<ForwardRequest, ForwardError> {
    let (head, mut message) = split_body(bytes)?;
    Ok(match head {
        ForwardRequestHeader::Hello { raft } => ForwardRequest::Hello { raft },
        ForwardRequestHeader::LogEnd => ForwardRequest::LogEnd,
        ForwardRequestHeader::Transfer { transfers } => ForwardRequest::Transfer { transfers },
        ForwardRequestHeader::Request { id, timeout_ms, request, mutator } => {
            let request = decode_controller_request(request, &mut message)?;
            let request = match mutator {
                Some(mutator) => ControllerRequest::Limited(mutator, Box::new(request)),
                None => request,
            };
            ForwardRequest::Request { id, timeout_ms, request }
        }
    })
}

/// Encodes a reply.
#[must_use]
pub fn encode_reply(response: &ForwardReply) -> Bytes {
    let mut message = BytesMut::new();
    let head = match response {
        ForwardReply::Hello(hello) => ForwardReplyHeader::Hello { hello: hello.clone() },
        ForwardReply::LogEnd { peer, end } => ForwardReplyHeader::LogEnd { peer: *peer, end: *end },
        ForwardReply::Done { index, reply } => {
            ForwardReplyHeader::Done { index: *index, reply: encode_controller_reply(reply, &mut message) }
        }
        ForwardReply::NotController { leader } => ForwardReplyHeader::NotController { leader: *leader },
    };
    encode_body(head, &message)
}

/// Decodes a reply written by [`encode_reply`].
///
/// # Errors
/// See [`ForwardError`].
pub fn decode_reply(bytes: &Bytes) -> Result<ForwardReply, ForwardError> {
    let (head, mut message) = split_body(bytes)?;
    Ok(match head {
        ForwardReplyHeader::Hello { hello } => ForwardReply::Hello(hello),
        ForwardReplyHeader::LogEnd { peer, end } => ForwardReply::LogEnd { peer, end },
        ForwardReplyHeader::Done { index, reply } => {
            ForwardReply::Done { index, reply: decode_controller_reply(reply, &mut message)? }
        }
        ForwardReplyHeader::NotController { leader } => ForwardReply::NotController { leader },
    })
}

// --- Requests and replies: one match arm per variant and direction

fn encode_controller_request(request: &ControllerRequest, out: &mut BytesMut) -> ControllerRequestHeader {
    let (key, api_version) = match request {
        ControllerRequest::Limited(_, request) => return encode_controller_request(request, out),
        ControllerRequest::CreateTopics(request) => encode_kafka_message(request, CREATE_TOPICS, out),
        ControllerRequest::DeleteTopics(request, version) => {
            let (oldest, newest) = DELETE_TOPICS_VERSIONS;
            encode_kafka_message(request, (DELETE_TOPICS, (*version).clamp(oldest, newest)), out)
        }
        ControllerRequest::CreatePartitions(request) => encode_kafka_message(request, CREATE_PARTITIONS, out),
        ControllerRequest::AlterConfigs(request) => encode_kafka_message(request, ALTER_CONFIGS, out),
        ControllerRequest::IncrementalAlterConfigs(request) => {
            encode_kafka_message(request, INCREMENTAL_ALTER_CONFIGS, out)
        }
        ControllerRequest::Reassign(request) => {
            encode_kafka_message(request, ALTER_PARTITION_REASSIGNMENTS, out)
        }
        ControllerRequest::UnregisterBroker(request) => encode_kafka_message(request, UNREGISTER_BROKER, out),
        ControllerRequest::AddVoter(request) => encode_kafka_message(request, ADD_RAFT_VOTER, out),
        ControllerRequest::RemoveVoter(request) => encode_kafka_message(request, REMOVE_RAFT_VOTER, out),
        ControllerRequest::DescribeQuorum(request) => encode_kafka_message(request, DESCRIBE_QUORUM, out),
        ControllerRequest::UpdateFeatures(request, version) => {
            let (oldest, newest) = UPDATE_FEATURES_VERSIONS;
            encode_kafka_message(request, (UPDATE_FEATURES, (*version).clamp(oldest, newest)), out)
        }
        ControllerRequest::CreateAcls(request) => encode_kafka_message(request, CREATE_ACLS, out),
        ControllerRequest::DeleteAcls(request) => encode_kafka_message(request, DELETE_ACLS, out),
        ControllerRequest::AlterQuotas(request) => encode_kafka_message(request, ALTER_CLIENT_QUOTAS, out),
        ControllerRequest::AlterPasswords(changes) => {
            return ControllerRequestHeader::AlterPasswords { changes: changes.clone() };
        }
        ControllerRequest::AlterToken(change) => {
            return ControllerRequestHeader::AlterToken { change: change.clone() };
        }
        ControllerRequest::UseGroups => return ControllerRequestHeader::UseGroups,
        ControllerRequest::UseKafka44 => return ControllerRequestHeader::UseKafka44,
        ControllerRequest::AutoCreate(names) => {
            return ControllerRequestHeader::AutoCreate { names: names.clone() };
        }
        ControllerRequest::ProducerIds(node) => return ControllerRequestHeader::ProducerIds { node: *node },
        ControllerRequest::Register(node, broker) => {
            return ControllerRequestHeader::Register { node: *node, broker: broker.clone() };
        }
        ControllerRequest::CompletePlacement { topic, partition, reached } => {
            let (topic, partition, reached) = (*topic, *partition, reached.clone());
            return ControllerRequestHeader::CompletePlacement { topic, partition, reached };
        }
        ControllerRequest::RenewReplica { topic, partition, replica } => {
            let (topic, partition, replica) = (*topic, *partition, *replica);
            return ControllerRequestHeader::RenewReplica { topic, partition, replica };
        }
    };
    ControllerRequestHeader::Kafka { key, api_version }
}

fn decode_controller_request(
    head: ControllerRequestHeader,
    message: &mut Bytes,
) -> Result<ControllerRequest, ForwardError> {
    let (key, version) = match head {
        ControllerRequestHeader::Kafka { key, api_version } => (key, api_version),
        ControllerRequestHeader::AlterPasswords { changes } => {
            return Ok(ControllerRequest::AlterPasswords(changes));
        }
        ControllerRequestHeader::AlterToken { change } => return Ok(ControllerRequest::AlterToken(change)),
        ControllerRequestHeader::UseGroups => return Ok(ControllerRequest::UseGroups),
        ControllerRequestHeader::UseKafka44 => return Ok(ControllerRequest::UseKafka44),
        ControllerRequestHeader::AutoCreate { names } => return Ok(ControllerRequest::AutoCreate(names)),
        ControllerRequestHeader::ProducerIds { node } => return Ok(ControllerRequest::ProducerIds(node)),
        ControllerRequestHeader::Register { node, broker } => {
            return Ok(ControllerRequest::Register(node, broker));
        }
        ControllerRequestHeader::CompletePlacement { topic, partition, reached } => {
            return Ok(ControllerRequest::CompletePlacement { topic, partition, reached });
        }
        ControllerRequestHeader::RenewReplica { topic, partition, replica } => {
            return Ok(ControllerRequest::RenewReplica { topic, partition, replica });
        }
    };
    let key_and_version = (key, version);
    Ok(match key_and_version {
        CREATE_TOPICS => ControllerRequest::CreateTopics(decode_kafka_message(key_and_version, message)?),
        (DELETE_TOPICS, version) => {
            ControllerRequest::DeleteTopics(decode_kafka_message(key_and_version, message)?, version)
        }
        CREATE_PARTITIONS => {
            ControllerRequest::CreatePartitions(decode_kafka_message(key_and_version, message)?)
        }
        ALTER_CONFIGS => ControllerRequest::AlterConfigs(decode_kafka_message(key_and_version, message)?),
        INCREMENTAL_ALTER_CONFIGS => {
            ControllerRequest::IncrementalAlterConfigs(decode_kafka_message(key_and_version, message)?)
        }
        ALTER_PARTITION_REASSIGNMENTS => {
            ControllerRequest::Reassign(decode_kafka_message(key_and_version, message)?)
        }
        UNREGISTER_BROKER => {
            ControllerRequest::UnregisterBroker(decode_kafka_message(key_and_version, message)?)
        }
        ADD_RAFT_VOTER => ControllerRequest::AddVoter(decode_kafka_message(key_and_version, message)?),
        REMOVE_RAFT_VOTER => ControllerRequest::RemoveVoter(decode_kafka_message(key_and_version, message)?),
        DESCRIBE_QUORUM => ControllerRequest::DescribeQuorum(decode_kafka_message(key_and_version, message)?),
        CREATE_ACLS => ControllerRequest::CreateAcls(decode_kafka_message(key_and_version, message)?),
        DELETE_ACLS => ControllerRequest::DeleteAcls(decode_kafka_message(key_and_version, message)?),
        ALTER_CLIENT_QUOTAS => {
            ControllerRequest::AlterQuotas(decode_kafka_message(key_and_version, message)?)
        }
        (UPDATE_FEATURES, version) => {
            ControllerRequest::UpdateFeatures(decode_kafka_message(key_and_version, message)?, version)
        }
        _ => return Err(unsupported_api_error(key_and_version)),
    })
}

fn encode_controller_reply(reply: &ControllerReply, out: &mut BytesMut) -> ControllerReplyHeader {
    let (key, api_version) = match reply {
        ControllerReply::CreateTopics(response) => encode_kafka_message(response, CREATE_TOPICS, out),
        ControllerReply::DeleteTopics(response) => {
            encode_kafka_message(response, (DELETE_TOPICS, DELETE_TOPICS_VERSIONS.1), out)
        }
        ControllerReply::CreatePartitions(response) => encode_kafka_message(response, CREATE_PARTITIONS, out),
        ControllerReply::AlterConfigs(response) => encode_kafka_message(response, ALTER_CONFIGS, out),
        ControllerReply::IncrementalAlterConfigs(response) => {
            encode_kafka_message(response, INCREMENTAL_ALTER_CONFIGS, out)
        }
        ControllerReply::Reassign(response) => {
            encode_kafka_message(response, ALTER_PARTITION_REASSIGNMENTS, out)
        }
        ControllerReply::UnregisterBroker(response) => encode_kafka_message(response, UNREGISTER_BROKER, out),
        ControllerReply::AddVoter(response) => encode_kafka_message(response, ADD_RAFT_VOTER, out),
        ControllerReply::RemoveVoter(response) => encode_kafka_message(response, REMOVE_RAFT_VOTER, out),
        ControllerReply::DescribeQuorum(response) => encode_kafka_message(response, DESCRIBE_QUORUM, out),
        // Only the oldest versions have per-feature results.
        ControllerReply::UpdateFeatures(response) if response.results.is_empty() => {
            encode_kafka_message(response, (UPDATE_FEATURES, UPDATE_FEATURES_VERSIONS.1), out)
        }
        ControllerReply::UpdateFeatures(response) => {
            encode_kafka_message(response, (UPDATE_FEATURES, 1), out)
        }
        ControllerReply::CreateAcls(response) => encode_kafka_message(response, CREATE_ACLS, out),
        ControllerReply::DeleteAcls(response) => encode_kafka_message(response, DELETE_ACLS, out),
        ControllerReply::AlterQuotas(response) => encode_kafka_message(response, ALTER_CLIENT_QUOTAS, out),
        ControllerReply::AlterPasswords(results) => {
            return ControllerReplyHeader::AlterPasswords { results: results.clone() };
        }
        ControllerReply::AutoCreate(failed) => {
            let failed = failed.iter().map(|(name, code)| (name.clone(), code.code())).collect();
            return ControllerReplyHeader::AutoCreate { failed };
        }
        ControllerReply::Done => return ControllerReplyHeader::Done,
        ControllerReply::Refused(code, reason) => {
            return ControllerReplyHeader::Refused { code: code.code(), why: reason.clone() };
        }
        ControllerReply::NotController => return ControllerReplyHeader::NotController,
    };
    ControllerReplyHeader::Kafka { key, api_version }
}

fn decode_controller_reply(
    head: ControllerReplyHeader,
    message: &mut Bytes,
) -> Result<ControllerReply, ForwardError> {
    let error = |code| ResponseError::try_from_code(code).unwrap_or(ResponseError::UnknownServerError);
    let (key, version) = match head {
        ControllerReplyHeader::Kafka { key, api_version } => (key, api_version),
        ControllerReplyHeader::AutoCreate { failed } => {
            let failed = failed.into_iter().map(|(name, code)| (name, error(code))).collect();
            return Ok(ControllerReply::AutoCreate(failed));
        }
        ControllerReplyHeader::AlterPasswords { results } => {
            return Ok(ControllerReply::AlterPasswords(results));
        }
        ControllerReplyHeader::Done => return Ok(ControllerReply::Done),
        ControllerReplyHeader::Refused { code, why: reason } => {
            return Ok(ControllerReply::Refused(error(code), reason));
        }
        ControllerReplyHeader::NotController => return Ok(ControllerReply::NotController),
    };
    let key_and_version = (key, version);
    Ok(match key_and_version {
        CREATE_TOPICS => ControllerReply::CreateTopics(decode_kafka_message(key_and_version, message)?),
        CREATE_ACLS => ControllerReply::CreateAcls(decode_kafka_message(key_and_version, message)?),
        DELETE_ACLS => ControllerReply::DeleteAcls(decode_kafka_message(key_and_version, message)?),
        ALTER_CLIENT_QUOTAS => ControllerReply::AlterQuotas(decode_kafka_message(key_and_version, message)?),
        (DELETE_TOPICS, _) => ControllerReply::DeleteTopics(decode_kafka_message(key_and_version, message)?),
        CREATE_PARTITIONS => {
            ControllerReply::CreatePartitions(decode_kafka_message(key_and_version, message)?)
        }
        ALTER_CONFIGS => ControllerReply::AlterConfigs(decode_kafka_message(key_and_version, message)?),
        INCREMENTAL_ALTER_CONFIGS => {
            ControllerReply::IncrementalAlterConfigs(decode_kafka_message(key_and_version, message)?)
        }
        ALTER_PARTITION_REASSIGNMENTS => {
            ControllerReply::Reassign(decode_kafka_message(key_and_version, message)?)
        }
        UNREGISTER_BROKER => {
            ControllerReply::UnregisterBroker(decode_kafka_message(key_and_version, message)?)
        }
        ADD_RAFT_VOTER => ControllerReply::AddVoter(decode_kafka_message(key_and_version, message)?),
        REMOVE_RAFT_VOTER => ControllerReply::RemoveVoter(decode_kafka_message(key_and_version, message)?),
        DESCRIBE_QUORUM => ControllerReply::DescribeQuorum(decode_kafka_message(key_and_version, message)?),
        (UPDATE_FEATURES, _) => {
            ControllerReply::UpdateFeatures(decode_kafka_message(key_and_version, message)?)
        }
        _ => return Err(unsupported_api_error(key_and_version)),
    })
}

// --- Helpers

/// Appends a message in Kafka's encoding and returns its API key and version.
fn encode_kafka_message<T: Encodable>(
    message: &T,
    key_and_version: (i16, i16),
    out: &mut BytesMut,
) -> (i16, i16) {
    // Encoding cannot fail, because the API versions in the constants above can represent every field of an
    // older request and of the controller's response.
    message.encode(out, key_and_version.1).expect("the forwarded API version can represent every field");
    key_and_version
}

fn decode_kafka_message<T: Decodable>(
    key_and_version: (i16, i16),
    message: &mut Bytes,
) -> Result<T, ForwardError> {
    let (key, version) = key_and_version;
    // The peer connection verified the checksum, so these bytes were written by a member of this cluster.
    T::decode(message, version).map_err(|error| ForwardError::Message {
        key,
        version,
        why: error.to_string(),
    })
}

fn unsupported_api_error((key, version): (i16, i16)) -> ForwardError {
    ForwardError::Message { key, version, why: "this node does not support it".to_owned() }
}

fn encode_body<T: Serialize>(head: T, message: &[u8]) -> Bytes {
    let head = serde_json::to_vec(&VersionedHeader { version: FORMAT_VERSION, head })
        .expect("a header is plain data");
    let mut out = BytesMut::with_capacity(4 + head.len() + message.len());
    out.put_u32_le(u32::try_from(head.len()).expect("a header is far below 4 GiB"));
    out.put_slice(&head);
    out.put_slice(message);
    out.freeze()
}

fn split_body<T: serde::de::DeserializeOwned>(bytes: &Bytes) -> Result<(T, Bytes), ForwardError> {
    let mut rest = bytes.clone();
    let length = rest.try_get_u32_le().map_err(|_| ForwardError::Short)?;
    let length = usize::try_from(length).map_err(|_| ForwardError::Short)?;
    if length > rest.len() {
        return Err(ForwardError::Short);
    }
    let head = rest.split_to(length);
    let VersionHeader { version } = serde_json::from_slice(&head)?;
    if version > FORMAT_VERSION {
        return Err(ForwardError::Newer(version));
    }
    let VersionedHeader { head, .. } = serde_json::from_slice::<VersionedHeader<T>>(&head)?;
    Ok((head, rest))
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::forward::*;
