//! Decodes a frame into a request. After the header, hot-path APIs use a hand-written codec. Other (cold)
//! APIs go through shape validation and then `kafka_protocol`.
//!
//! Pure; runs on the connection's shard. A [`DecodeError`] closes the connection, except for ApiVersions with
//! an unknown version, which gets a response.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages;
use kafka_protocol::protocol::Decodable;

use super::api::ApiKey;
use super::api_versions::{ApiVersionsRequest, ApiVersionsResponse};
use super::fetch::FetchRequest;
use super::header::{RequestHeader, RequestPrefix, decode_header_rest};
use super::metadata::MetadataRequest;
use super::modern::{ModernRequest, modern_api};
use super::produce::ProduceRequest;
use super::shape::{ShapeError, check_request};
use super::txn_markers::WriteTxnMarkersRequest;
use super::wire::{FrameReader, WireError};
use super::writer::ResponseFrame;
use super::{create_topics, kafka_4_4, offsets_by_id, txn_offsets_by_id};

/// An error decoding a request. The connection must be closed, unless [`DecodeError::reply`] returns a
/// response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The header could not be read.
    #[error("request header: {0}")]
    Header(#[source] WireError),
    /// The API is not supported.
    #[error("unknown api key {api_key} (version {api_version})")]
    UnknownApi {
        /// Its key.
        api_key: i16,
        /// The requested version.
        api_version: i16,
    },
    /// The API is supported, but the version is not.
    #[error("{} version {version} is not supported; supported versions are {} to {}", api.name(), api.versions().served_min, api.versions().max)]
    UnsupportedVersion {
        /// The API.
        api: ApiKey,
        /// The requested version.
        version: i16,
    },
    /// An ApiVersions request with an unsupported version.
    #[error("ApiVersions version {version} is not supported; responding in version 0")]
    UnsupportedApiVersions {
        /// The requested version.
        version: i16,
        /// The correlation id to echo in the response.
        correlation_id: i32,
    },
    /// The body of a hand-written API could not be read.
    #[error("{} version {version}: {cause}", api.name())]
    Malformed {
        /// The API.
        api: ApiKey,
        /// Its version.
        version: i16,
        /// The underlying error.
        #[source]
        cause: WireError,
    },
    /// The body of a cold API failed shape validation.
    #[error("{} version {version}: {cause}", api.name())]
    Misshapen {
        /// The API.
        api: ApiKey,
        /// Its version.
        version: i16,
        /// The field that failed, and the reason.
        #[source]
        cause: ShapeError,
    },
    /// The body of a cold API passed shape validation, but `kafka_protocol` rejected it (a string is not
    /// UTF-8).
    #[error("{} version {version}: {reason}", api.name())]
    Refused {
        /// The API.
        api: ApiKey,
        /// Its version.
        version: i16,
        /// The error message from `kafka_protocol`.
        reason: String,
    },
}

impl DecodeError {
    /// Returns the response to send if the connection can continue, or `None` if it must be closed
    /// immediately.
    #[must_use]
    pub fn reply(&self) -> Option<ResponseFrame> {
        match self {
            DecodeError::UnsupportedApiVersions { correlation_id, .. } => {
                ApiVersionsResponse::unsupported_version(*correlation_id).ok()
            }
            _ => None,
        }
    }
}

macro_rules! requests {
    ($($name:ident($cold:ident),)*) => {
        /// A request of any API.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Request {
            /// Produce.
            Produce(ProduceRequest),
            /// Fetch.
            Fetch(FetchRequest),
            /// Metadata.
            Metadata(MetadataRequest),
            /// ApiVersions.
            ApiVersions(ApiVersionsRequest),
            /// WriteTxnMarkers.
            WriteTxnMarkers(WriteTxnMarkersRequest),
            /// A request of the consumer, share or streams group protocol.
            Modern(Box<ModernRequest>),
            $(
                #[doc = concat!(stringify!($name), ".")]
                $name(messages::$cold),
            )*
        }

        impl Request {
            /// The API of this request.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    Request::Produce(_) => ApiKey::Produce,
                    Request::Fetch(_) => ApiKey::Fetch,
                    Request::Metadata(_) => ApiKey::Metadata,
                    Request::ApiVersions(_) => ApiKey::ApiVersions,
                    Request::WriteTxnMarkers(_) => ApiKey::WriteTxnMarkers,
                    Request::Modern(request) => request.api(),
                    $(Request::$name(_) => ApiKey::$name,)*
                }
            }
        }

        fn decode_body(header: &RequestHeader, mut frame: FrameReader) -> Result<Request, DecodeError> {
            let (api, version) = (header.api, header.api_version);
            let malformed = |cause| DecodeError::Malformed { api, version, cause };
            match api {
                ApiKey::Produce => ProduceRequest::decode(&mut frame, version).map(Request::Produce),
                ApiKey::Fetch => FetchRequest::decode(&mut frame, version).map(Request::Fetch),
                ApiKey::Metadata => MetadataRequest::decode(&mut frame, version).map(Request::Metadata),
                ApiKey::ApiVersions => ApiVersionsRequest::decode(&mut frame, version).map(Request::ApiVersions),
                ApiKey::WriteTxnMarkers => {
                    WriteTxnMarkersRequest::decode(&mut frame, version).map(Request::WriteTxnMarkers)
                }
                modern_api!() => {
                    frame.read(|reader| ModernRequest::read(api, reader, version)).map(Box::new).map(Request::Modern)
                }
                ApiKey::CreateTopics if version < create_topics::KAFKA_PROTOCOL_FROM => {
                    let body = checked_body(api, version, frame.into_rest())?;
                    return create_topics::decode_v0_v1(body, version)
                        .map(Request::CreateTopics)
                        .map_err(|reason| DecodeError::Refused { api, version, reason });
                }
                ApiKey::AddRaftVoter if version >= kafka_4_4::ADD_RAFT_VOTER_FROM => {
                    let body = checked_body(api, version, frame.into_rest())?;
                    kafka_4_4::decode_add_raft_voter(body).map(Request::AddRaftVoter)
                }
                ApiKey::OffsetCommit if version >= offsets_by_id::BY_ID_FROM => {
                    offsets_by_id::decode_commit(&mut frame).map(Request::OffsetCommit)
                }
                ApiKey::TxnOffsetCommit if version >= txn_offsets_by_id::BY_ID_FROM => {
                    txn_offsets_by_id::decode(&mut frame).map(Request::TxnOffsetCommit)
                }
                ApiKey::OffsetFetch if version >= offsets_by_id::BY_ID_FROM => {
                    offsets_by_id::decode_fetch(&mut frame).map(Request::OffsetFetch)
                }
                $(ApiKey::$name => return decode_with_kafka_protocol(api, version, frame.into_rest()).map(Request::$name),)*
            }
            .map_err(malformed)
        }
    };
}

requests! {
    ListOffsets(ListOffsetsRequest),
    OffsetCommit(OffsetCommitRequest),
    OffsetFetch(OffsetFetchRequest),
    FindCoordinator(FindCoordinatorRequest),
    JoinGroup(JoinGroupRequest),
    Heartbeat(HeartbeatRequest),
    LeaveGroup(LeaveGroupRequest),
    SyncGroup(SyncGroupRequest),
    DescribeGroups(DescribeGroupsRequest),
    ListGroups(ListGroupsRequest),
    CreateTopics(CreateTopicsRequest),
    DeleteTopics(DeleteTopicsRequest),
    DeleteRecords(DeleteRecordsRequest),
    InitProducerId(InitProducerIdRequest),
    OffsetForLeaderEpoch(OffsetForLeaderEpochRequest),
    DescribeConfigs(DescribeConfigsRequest),
    AlterConfigs(AlterConfigsRequest),
    DescribeLogDirs(DescribeLogDirsRequest),
    CreatePartitions(CreatePartitionsRequest),
    DeleteGroups(DeleteGroupsRequest),
    IncrementalAlterConfigs(IncrementalAlterConfigsRequest),
    OffsetDelete(OffsetDeleteRequest),
    DescribeCluster(DescribeClusterRequest),
    DescribeTopicPartitions(DescribeTopicPartitionsRequest),
    ElectLeaders(ElectLeadersRequest),
    AlterPartitionReassignments(AlterPartitionReassignmentsRequest),
    ListPartitionReassignments(ListPartitionReassignmentsRequest),
    DescribeQuorum(DescribeQuorumRequest),
    DescribeProducers(DescribeProducersRequest),
    UnregisterBroker(UnregisterBrokerRequest),
    UnregisterController(UnregisterBrokerRequest),
    AddRaftVoter(AddRaftVoterRequest),
    RemoveRaftVoter(RemoveRaftVoterRequest),
    AlterReplicaLogDirs(AlterReplicaLogDirsRequest),
    ListConfigResources(ListConfigResourcesRequest),
    AddPartitionsToTxn(AddPartitionsToTxnRequest),
    AddOffsetsToTxn(AddOffsetsToTxnRequest),
    EndTxn(EndTxnRequest),
    TxnOffsetCommit(TxnOffsetCommitRequest),
    UpdateFeatures(UpdateFeaturesRequest),
    DescribeTransactions(DescribeTransactionsRequest),
    ListTransactions(ListTransactionsRequest),
    SaslHandshake(SaslHandshakeRequest),
    DescribeAcls(DescribeAclsRequest),
    CreateAcls(CreateAclsRequest),
    DeleteAcls(DeleteAclsRequest),
    SaslAuthenticate(SaslAuthenticateRequest),
    DescribeClientQuotas(DescribeClientQuotasRequest),
    AlterClientQuotas(AlterClientQuotasRequest),
    DescribeUserScramCredentials(DescribeUserScramCredentialsRequest),
    AlterUserScramCredentials(AlterUserScramCredentialsRequest),
    CreateDelegationToken(CreateDelegationTokenRequest),
    RenewDelegationToken(RenewDelegationTokenRequest),
    ExpireDelegationToken(ExpireDelegationTokenRequest),
    DescribeDelegationToken(DescribeDelegationTokenRequest),
    GetTelemetrySubscriptions(GetTelemetrySubscriptionsRequest),
    PushTelemetry(PushTelemetryRequest),
}

/// Decodes one request from its frame, without the 4-byte length prefix. Strings, byte fields and records
/// share the frame's memory. Bytes after the body are ignored, as in Kafka.
pub fn decode_request(frame: BytesMut) -> Result<(RequestHeader, Request), DecodeError> {
    let mut frame = FrameReader::new(frame, false);
    let header = decode_header(&mut frame)?;
    let request = decode_body(&header, frame)?;
    Ok((header, request))
}

/// Like [`decode_request`], but reads from a byte slice; an entry point for fuzzing.
pub fn decode_request_slice(frame: &[u8]) -> Result<(RequestHeader, Request), DecodeError> {
    decode_request(BytesMut::from(frame))
}

fn decode_header(frame: &mut FrameReader) -> Result<RequestHeader, DecodeError> {
    let prefix = RequestPrefix::decode(frame).map_err(DecodeError::Header)?;
    let RequestPrefix { api_key, api_version, correlation_id } = prefix;
    let Some(api) = ApiKey::from_key(api_key) else {
        return Err(DecodeError::UnknownApi { api_key, api_version });
    };
    if !api.supports_version(api_version) {
        // In a newer version, the rest of the header may have any layout, so it is not read. The response
        // needs only the correlation id.
        return Err(match api {
            ApiKey::ApiVersions => {
                DecodeError::UnsupportedApiVersions { version: api_version, correlation_id }
            }
            _ => DecodeError::UnsupportedVersion { api, version: api_version },
        });
    }
    let client_id =
        decode_header_rest(frame, api.request_header_version(api_version)).map_err(DecodeError::Header)?;
    frame.set_flexible(api.flexible(api_version));
    Ok(RequestHeader { api, api_version, correlation_id, client_id })
}

/// Validates the body's shape and returns the body without trailing bytes.
fn checked_body(api: ApiKey, version: i16, mut body: BytesMut) -> Result<BytesMut, DecodeError> {
    let length =
        check_request(api, version, &body).map_err(|cause| DecodeError::Misshapen { api, version, cause })?;
    body.truncate(length);
    Ok(body)
}

fn decode_with_kafka_protocol<M: Decodable>(
    api: ApiKey,
    version: i16,
    body: BytesMut,
) -> Result<M, DecodeError> {
    let mut body: Bytes = checked_body(api, version, body)?.freeze();
    M::decode(&mut body, kafka_4_4::kafka_protocol_version(api, version))
        .map_err(|error| DecodeError::Refused { api, version, reason: error.to_string() })
}
