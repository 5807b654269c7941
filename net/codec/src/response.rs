//! Encodes a response as a list of byte slices that form its frame, including the header and length prefix.
//!
//! Pure; runs on the connection's shard. Hot-path responses are hand-written, and the others use
//! `kafka_protocol`. An [`EncodeError`] indicates a bug in the handler, such as setting a field that the
//! version lacks. The caller should log the error and close the connection.

use kafka_protocol::messages;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::protocol::Encodable;

use super::api::ApiKey;
use super::api_versions::ApiVersionsResponse;
use super::fetch_response::FetchResponse;
use super::header::RequestHeader;
use super::modern::ModernResponse;
use super::produce::ProduceResponse;
use super::writer::{EncodeError, ResponseFrame, Writer};
use super::{create_topics, kafka_4_4, txn_offsets_by_id};

macro_rules! responses {
    (throttled { $($name:ident($cold:ident),)* } others { $($plain:ident($plain_cold:ident),)* }) => {
        /// A response of any API.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Response {
            /// Produce.
            Produce(ProduceResponse),
            /// Fetch.
            Fetch(FetchResponse),
            /// Metadata, already encoded for this request by `MetadataWriter`.
            Metadata(ResponseFrame),
            /// ApiVersions.
            ApiVersions(ApiVersionsResponse),
            /// A response of the consumer, share or streams group protocol.
            Modern(ModernResponse),
            $(
                #[doc = concat!(stringify!($name), ".")]
                $name(messages::$cold),
            )*
            $(
                #[doc = concat!(stringify!($plain), ".")]
                $plain(messages::$plain_cold),
            )*
        }

        impl Response {
            /// Returns the API of this response.
            #[must_use]
            pub fn api(&self) -> ApiKey {
                match self {
                    Response::Produce(_) => ApiKey::Produce,
                    Response::Fetch(_) => ApiKey::Fetch,
                    Response::Metadata(_) => ApiKey::Metadata,
                    Response::ApiVersions(_) => ApiKey::ApiVersions,
                    Response::Modern(response) => response.api(),
                    $(Response::$name(_) => ApiKey::$name,)*
                    $(Response::$plain(_) => ApiKey::$plain,)*
                }
            }
        }

        impl Response {
            /// Sets the throttle time, if the response has that field.
            pub fn set_throttle_ms(&mut self, throttle_ms: i32) {
                match self {
                    Response::Produce(response) => response.throttle_time_ms = throttle_ms,
                    Response::Fetch(response) => response.throttle_time_ms = throttle_ms,
                    Response::ApiVersions(response) => response.throttle_time_ms = throttle_ms,
                    Response::Modern(response) => response.set_throttle_ms(throttle_ms),
                    // Already encoded.
                    Response::Metadata(_) => {}
                    $(Response::$name(response) => response.throttle_time_ms = throttle_ms,)*
                    $(Response::$plain(_) => {})*
                }
            }
        }

        fn encode_body(header: &RequestHeader, response: Response) -> Result<ResponseFrame, EncodeError> {
            match response {
                Response::Produce(response) => response.encode(header),
                Response::Fetch(response) => response.encode(header),
                Response::Metadata(frame) => Ok(frame),
                Response::ApiVersions(response) => response.encode(header),
                Response::Modern(response) => {
                    let mut writer = header.response_writer(128);
                    response.write(&mut writer, header.api_version);
                    writer.finish()
                }
                Response::CreateTopics(response) if header.api_version < create_topics::KAFKA_PROTOCOL_FROM => {
                    create_topics::encode_v0_v1(header, &response)
                }
                Response::DescribeLogDirs(response) if header.api_version >= kafka_4_4::DESCRIBE_LOG_DIRS_FROM => {
                    kafka_4_4::encode_describe_log_dirs(header, &response)
                }
                Response::DeleteGroups(response) if header.api_version >= kafka_4_4::DELETE_GROUPS_FROM => {
                    kafka_4_4::encode_delete_groups(header, &response)
                }
                Response::TxnOffsetCommit(response) if header.api_version >= txn_offsets_by_id::BY_ID_FROM => {
                    txn_offsets_by_id::encode(header, &response)
                }
                $(Response::$name(response) => encode_with_kafka_protocol(header, &response),)*
                $(Response::$plain(response) => encode_with_kafka_protocol(header, &response),)*
            }
        }
    };
}

responses! {
    throttled {
    ListOffsets(ListOffsetsResponse),
    OffsetCommit(OffsetCommitResponse),
    OffsetFetch(OffsetFetchResponse),
    FindCoordinator(FindCoordinatorResponse),
    JoinGroup(JoinGroupResponse),
    Heartbeat(HeartbeatResponse),
    LeaveGroup(LeaveGroupResponse),
    SyncGroup(SyncGroupResponse),
    DescribeGroups(DescribeGroupsResponse),
    ListGroups(ListGroupsResponse),
    CreateTopics(CreateTopicsResponse),
    DeleteTopics(DeleteTopicsResponse),
    DeleteRecords(DeleteRecordsResponse),
    InitProducerId(InitProducerIdResponse),
    OffsetForLeaderEpoch(OffsetForLeaderEpochResponse),
    DescribeConfigs(DescribeConfigsResponse),
    AlterConfigs(AlterConfigsResponse),
    DescribeLogDirs(DescribeLogDirsResponse),
    CreatePartitions(CreatePartitionsResponse),
    DeleteGroups(DeleteGroupsResponse),
    IncrementalAlterConfigs(IncrementalAlterConfigsResponse),
    OffsetDelete(OffsetDeleteResponse),
    DescribeCluster(DescribeClusterResponse),
    DescribeTopicPartitions(DescribeTopicPartitionsResponse),
    ElectLeaders(ElectLeadersResponse),
    AlterPartitionReassignments(AlterPartitionReassignmentsResponse),
    ListPartitionReassignments(ListPartitionReassignmentsResponse),
    DescribeProducers(DescribeProducersResponse),
    UnregisterBroker(UnregisterBrokerResponse),
    UnregisterController(UnregisterBrokerResponse),
    AddRaftVoter(AddRaftVoterResponse),
    RemoveRaftVoter(RemoveRaftVoterResponse),
    AlterReplicaLogDirs(AlterReplicaLogDirsResponse),
    ListConfigResources(ListConfigResourcesResponse),
    AddPartitionsToTxn(AddPartitionsToTxnResponse),
    AddOffsetsToTxn(AddOffsetsToTxnResponse),
    EndTxn(EndTxnResponse),
    TxnOffsetCommit(TxnOffsetCommitResponse),
    UpdateFeatures(UpdateFeaturesResponse),
    DescribeTransactions(DescribeTransactionsResponse),
    ListTransactions(ListTransactionsResponse),
    DescribeAcls(DescribeAclsResponse),
    CreateAcls(CreateAclsResponse),
    DeleteAcls(DeleteAclsResponse),
    DescribeClientQuotas(DescribeClientQuotasResponse),
    AlterClientQuotas(AlterClientQuotasResponse),
    DescribeUserScramCredentials(DescribeUserScramCredentialsResponse),
    AlterUserScramCredentials(AlterUserScramCredentialsResponse),
    CreateDelegationToken(CreateDelegationTokenResponse),
    RenewDelegationToken(RenewDelegationTokenResponse),
    ExpireDelegationToken(ExpireDelegationTokenResponse),
    DescribeDelegationToken(DescribeDelegationTokenResponse),
    GetTelemetrySubscriptions(GetTelemetrySubscriptionsResponse),
    PushTelemetry(PushTelemetryResponse),
    }
    others {
    WriteTxnMarkers(WriteTxnMarkersResponse),
    DescribeQuorum(DescribeQuorumResponse),
    SaslHandshake(SaslHandshakeResponse),
    SaslAuthenticate(SaslAuthenticateResponse),
    }
}

/// Encodes `response` as the response frame for the request with `header`.
pub fn encode_response(header: &RequestHeader, response: Response) -> Result<ResponseFrame, EncodeError> {
    if response.api() != header.api {
        return Err(EncodeError::WrongApi { request: header.api.name(), response: response.api().name() });
    }
    encode_body(header, response)
}

/// Like [`encode_response`], but calls `pause` between the parts of a response that may list thousands of groups. Internal.
///
/// # Errors
/// If the response cannot be encoded in the request's version.
#[doc(hidden)]
pub async fn encode_response_in_steps(
    header: &RequestHeader,
    response: Response,
    pause: impl AsyncFn(),
) -> Result<ResponseFrame, EncodeError> {
    const GROUPS_PER_STEP: usize = 1_024;
    match response {
        Response::ListGroups(list) if header.api == ApiKey::ListGroups => {
            let mut writer = header.response_writer(0);
            if header.api_version >= 1 {
                writer.i32(list.throttle_time_ms);
            }
            writer.i16(list.error_code);
            writer.length(list.groups.len());
            write_last_array(header, &mut writer, list.groups, GROUPS_PER_STEP, pause).await?;
            writer.finish()
        }
        other => encode_response(header, other),
    }
}

/// Encodes a DescribeConfigs response from `count` results, each of which is dropped before the next is built: as structs,
/// they need five times their size on the wire. Calls `pause` in between, and `throttle_ms` at the end. Internal.
///
/// # Errors
/// If a result cannot be encoded in the request's version.
#[doc(hidden)]
pub async fn encode_configs_in_steps(
    header: &RequestHeader,
    (count, results): (usize, impl Iterator<Item = DescribeConfigsResult>),
    throttle_ms: impl FnOnce() -> i32,
    pause: impl AsyncFn(),
) -> Result<ResponseFrame, EncodeError> {
    const RESOURCES_PER_STEP: usize = 32;
    let mut writer = header.response_writer(0);
    let throttle_at = writer.buffer_mut().len();
    writer.i32(0);
    writer.length(count);
    write_last_array(header, &mut writer, results, RESOURCES_PER_STEP, pause).await?;
    writer.buffer_mut()[throttle_at..][..4].copy_from_slice(&throttle_ms().to_be_bytes());
    writer.finish()
}

/// Writes the elements of the array that is the last field of a response.
async fn write_last_array<M: Encodable>(
    header: &RequestHeader,
    writer: &mut Writer,
    elements: impl IntoIterator<Item = M>,
    elements_per_step: usize,
    pause: impl AsyncFn(),
) -> Result<(), EncodeError> {
    let (api, version) = (header.api.name(), header.api_version);
    for (count, element) in (1_usize..).zip(elements) {
        let encoded = element.encode(writer.buffer_mut(), version);
        encoded.map_err(|error| EncodeError::Refused { api, version, reason: error.to_string() })?;
        if count.is_multiple_of(elements_per_step) {
            pause().await;
        }
    }
    writer.end_struct();
    Ok(())
}

fn encode_with_kafka_protocol<M: Encodable>(
    header: &RequestHeader,
    message: &M,
) -> Result<ResponseFrame, EncodeError> {
    let (api, version) = (header.api.name(), header.api_version);
    let encode_error = |error: String| EncodeError::Refused { api, version, reason: error };
    let layout_version = kafka_4_4::kafka_protocol_version(header.api, version);
    let capacity = message.compute_size(layout_version).map_err(|error| encode_error(error.to_string()))?;
    let mut writer = header.response_writer(capacity);
    message.encode(writer.buffer_mut(), layout_version).map_err(|error| encode_error(error.to_string()))?;
    writer.finish()
}
