//! The input and output of a group coordinator: requests, responses, appends, settings.

use std::sync::Arc;

use chronik_net_codec::modern::{ModernRequest, ModernResponse};
use chronik_net_codec::{ErrorCode, STRING_BYTES_MAX};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::DescribedGroup;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse, OffsetCommitRequest, OffsetCommitResponse,
    OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest, OffsetFetchResponse, SyncGroupRequest,
    SyncGroupResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::group::modern::TopicVisibility;
use super::group::offsets::{to_offset_commit_request, to_txn_offset_commit_response};
use super::records::Record;
use super::share::ShareMessage;
use super::transaction::{ProducerIdAndEpoch, WriteMarkerRequest};

/// Maximum number of protocols that a member may offer. Clients offer one to three. The limit exists because
/// each protocol is compared with those of all other members.
const PROTOCOLS_MAX: usize = 64;

/// Identifies a request. Chosen by the caller, returned with the response, and unique among outstanding
/// requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// Identifies an append. Records must be written to the partition log in increasing token order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AppendToken(pub u64);

/// The reason an append failed or has an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendError {
    /// This node does not lead the partition any more. The records may or may not be in the log of the next
    /// leader.
    NotLeader,
    /// Too few replicas are in sync; nothing was appended.
    NotEnoughReplicas,
    /// Storage rejected the write; nothing was appended.
    Storage,
    /// The batch is larger than `max.message.bytes`; nothing was appended.
    TooLarge,
    /// The producer's transaction has already ended; nothing was appended.
    TransactionEnded,
    /// The append was not committed in time. It may still be committed, so a final result for the same token
    /// may follow.
    TimedOut,
}

impl AppendError {
    /// Returns the error for a client that waited for the append (Kafka's mapping in
    /// `CoordinatorOperationExceptionHelper`).
    pub(super) fn client_error(self) -> ResponseError {
        match self {
            Self::NotLeader | Self::Storage => ResponseError::NotCoordinator,
            Self::NotEnoughReplicas | Self::TimedOut => ResponseError::CoordinatorNotAvailable,
            Self::TooLarge => ResponseError::UnknownServerError,
            Self::TransactionEnded => ResponseError::TransactionAbortable,
        }
    }
}

/// An action that the coordinator's owner must carry out. `R` is the coordinator's response type.
#[derive(Debug)]
pub enum Action<R = GroupResponse> {
    /// Send the response to a call.
    Reply {
        /// The call.
        call: CallId,
        /// The response, valid for the request's version.
        response: R,
    },
    /// Append these records as one batch, after those of all earlier appends, and report the result with
    /// [`appended`](super::GroupCoordinator::appended).
    Append {
        /// The token to pass back with the result.
        token: AppendToken,
        /// The records, at least one.
        records: Vec<Record>,
        /// The transactional producer, if the records are part of a transaction.
        producer: Option<ProducerIdAndEpoch>,
    },
    /// Write a transaction marker, and report the result with
    /// [`marker_written`](super::TransactionCoordinator::marker_written).
    Mark(WriteMarkerRequest),
    /// Send a request about a share group's state, and report the reply with
    /// [`on_share_reply`](super::GroupCoordinator::on_share_reply).
    Share(ShareMessage),
}

/// Broker settings for groups and offsets. Names and defaults are Kafka's.
#[derive(Clone, Debug)]
pub struct GroupConfig {
    /// `group.min.session.timeout.ms`
    pub min_session_timeout_ms: i32,
    /// `group.max.session.timeout.ms`
    pub max_session_timeout_ms: i32,
    /// `group.initial.rebalance.delay.ms`
    pub initial_rebalance_delay_ms: i32,
    /// `group.max.size`
    pub max_size: i32,
    /// `offset.metadata.max.bytes` (counted in UTF-16 code units, as in Kafka)
    pub offset_metadata_max: i32,
    /// `offsets.retention.minutes`, in milliseconds
    pub offsets_retention_ms: i64,
    /// `offsets.retention.check.interval.ms`
    pub offsets_retention_check_interval_ms: i64,
    /// `offsets.commit.timeout.ms`: time after which a client waiting for an append gets
    /// COORDINATOR_NOT_AVAILABLE
    pub offsets_commit_timeout_ms: i32,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            min_session_timeout_ms: 6_000,
            max_session_timeout_ms: 1_800_000,
            initial_rebalance_delay_ms: 3_000,
            max_size: i32::MAX,
            offset_metadata_max: 4_096,
            offsets_retention_ms: 10_080 * 60_000,
            offsets_retention_check_interval_ms: 600_000,
            offsets_commit_timeout_ms: 5_000,
        }
    }
}

/// A request, together with the identity of the client that sent it.
#[derive(Clone, Debug)]
pub struct GroupRequest {
    /// The request's API version, which the response must match.
    pub version: i16,
    /// The client id from the request header; empty if absent.
    pub client_id: StrBytes,
    /// The client's address in Kafka's format: a slash followed by the IP address.
    pub client_host: StrBytes,
    /// The request.
    pub kind: RequestKind,
}

/// The requests that a group coordinator handles.
///
/// The request handler has already split multi-group requests by partition ([`partition_for_group`]).
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum RequestKind {
    JoinGroup(JoinGroupRequest),
    SyncGroup(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    LeaveGroup(LeaveGroupRequest),
    OffsetCommit(OffsetCommitRequest),
    /// Offsets from the source of mirror topics. Fails with UNKNOWN_MEMBER_ID if the group has run here.
    MirroredCommit(OffsetCommitRequest),
    TxnOffsetCommit(TxnOffsetCommitRequest),
    OffsetFetch(OffsetFetchRequest),
    OffsetDelete(OffsetDeleteRequest),
    ListGroups(ListGroupsRequest),
    DescribeGroups(DescribeGroupsRequest),
    DeleteGroups(DeleteGroupsRequest),
    /// A request for one consumer, share or streams group. The second field restricts the topics visible to
    /// the client; `None` means that all topics are visible.
    Modern(Arc<ModernRequest>, Option<Arc<dyn TopicVisibility>>),
}

/// The responses of a group coordinator.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum GroupResponse {
    JoinGroup(JoinGroupResponse),
    SyncGroup(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    LeaveGroup(LeaveGroupResponse),
    OffsetCommit(OffsetCommitResponse),
    TxnOffsetCommit(TxnOffsetCommitResponse),
    OffsetFetch(OffsetFetchResponse),
    OffsetDelete(OffsetDeleteResponse),
    ListGroups(ListGroupsResponse),
    DescribeGroups(DescribeGroupsResponse),
    DeleteGroups(DeleteGroupsResponse),
    Modern(ModernResponse),
}

/// Returns the partition of `__consumer_offsets` that stores a group: the Java hash of the group id modulo
/// the partition count.
#[must_use]
pub fn partition_for_group(group_id: &str, partition_count: i32) -> i32 {
    let hash =
        group_id.encode_utf16().fold(0i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(i32::from(unit)));
    // Kafka's `Utils.abs` maps `i32::MIN`, which has no positive counterpart, to 0.
    hash.checked_abs().unwrap_or(0) % partition_count.max(1)
}

impl GroupRequest {
    /// Creates a request with an empty client id and host, for APIs that do not use them.
    #[must_use]
    pub fn without_client(version: i16, kind: RequestKind) -> Self {
        Self { version, client_id: StrBytes::new(), client_host: StrBytes::new(), kind }
    }

    /// Returns a response that rejects the whole request with `error`.
    #[must_use]
    pub fn rejected(&self, error: ResponseError) -> GroupResponse {
        let code = error.code();
        let response = match &self.kind {
            RequestKind::Modern(request, _) => {
                GroupResponse::Modern(request.rejected(ErrorCode::from_wire(code)))
            }
            RequestKind::JoinGroup(request) => {
                GroupResponse::JoinGroup(join_error(request.member_id.clone(), error))
            }
            RequestKind::SyncGroup(_) => {
                GroupResponse::SyncGroup(SyncGroupResponse::default().with_error_code(code))
            }
            RequestKind::Heartbeat(_) => {
                GroupResponse::Heartbeat(HeartbeatResponse::default().with_error_code(code))
            }
            RequestKind::LeaveGroup(_) => {
                GroupResponse::LeaveGroup(LeaveGroupResponse::default().with_error_code(code))
            }
            RequestKind::OffsetCommit(request) | RequestKind::MirroredCommit(request) => {
                GroupResponse::OffsetCommit(commit_error(request, error))
            }
            RequestKind::TxnOffsetCommit(request) => {
                to_txn_offset_commit_response(commit_error(&to_offset_commit_request(request), error))
            }
            RequestKind::OffsetFetch(request) => {
                let groups = offset_fetch_groups(request, self.version);
                let rejected =
                    groups.iter().map(|group| offset_fetch_group_error(group, error, self.version)).collect();
                GroupResponse::OffsetFetch(build_offset_fetch_response(rejected, self.version))
            }
            RequestKind::OffsetDelete(_) => {
                GroupResponse::OffsetDelete(OffsetDeleteResponse::default().with_error_code(code))
            }
            RequestKind::ListGroups(_) => {
                GroupResponse::ListGroups(ListGroupsResponse::default().with_error_code(code))
            }
            RequestKind::DescribeGroups(request) => {
                let reject = |group: &kafka_protocol::messages::GroupId| {
                    DescribedGroup::default().with_group_id(group.clone()).with_error_code(code)
                };
                let groups = request.groups.iter().map(reject).collect();
                GroupResponse::DescribeGroups(DescribeGroupsResponse::default().with_groups(groups))
            }
            RequestKind::DeleteGroups(request) => {
                let reject = |group: &kafka_protocol::messages::GroupId| {
                    DeletableGroupResult::default().with_group_id(group.clone()).with_error_code(code)
                };
                let results = request.groups_names.iter().map(reject).collect();
                GroupResponse::DeleteGroups(DeleteGroupsResponse::default().with_results(results))
            }
        };
        response.for_version(self.version)
    }

    /// Whether the fields to be stored are within limits: at most `PROTOCOLS_MAX` protocols, and names that
    /// fit Kafka's 16-bit string lengths (compact strings on the wire may be longer).
    pub(super) fn fits_limits(&self) -> bool {
        let fits = |text: &str| text.len() <= STRING_BYTES_MAX;
        let option_fits = |text: &Option<StrBytes>| text.as_deref().is_none_or(fits);
        // A member id is the client id or instance id followed by a dash and a UUID.
        let prefix_fits = |text: &str| text.len() <= STRING_BYTES_MAX - 37;
        let keys_fit = |group: &str, count: usize| group.len() * count <= GROUP_ID_BYTES_PER_WRITE_MAX;
        match &self.kind {
            RequestKind::OffsetDelete(request) => {
                keys_fit(&request.group_id, request.topics.iter().map(|topic| topic.partitions.len()).sum())
            }
            RequestKind::JoinGroup(request) => {
                fits(&request.group_id)
                    && fits(&request.member_id)
                    && fits(&self.client_host)
                    && prefix_fits(&self.client_id)
                    && request.group_instance_id.as_deref().is_none_or(prefix_fits)
                    && fits(&request.protocol_type)
                    && request.protocols.len() <= PROTOCOLS_MAX
                    && request.protocols.iter().all(|protocol| fits(&protocol.name))
            }
            RequestKind::OffsetCommit(request) | RequestKind::MirroredCommit(request) => {
                fits(&request.group_id)
                    && keys_fit(
                        &request.group_id,
                        request.topics.iter().map(|topic| topic.partitions.len()).sum(),
                    )
                    && request.topics.iter().all(|topic| {
                        fits(&topic.name)
                            && topic
                                .partitions
                                .iter()
                                .all(|partition| option_fits(&partition.committed_metadata))
                    })
            }
            RequestKind::TxnOffsetCommit(request) => {
                fits(&request.group_id)
                    && keys_fit(
                        &request.group_id,
                        request.topics.iter().map(|topic| topic.partitions.len()).sum(),
                    )
                    && request.topics.iter().all(|topic| {
                        fits(&topic.name)
                            && topic.partitions.iter().all(|row| option_fits(&row.committed_metadata))
                    })
            }
            _ => true,
        }
    }
}

impl GroupResponse {
    /// Converts a prepared success response into an error response, because its records could not be made
    /// durable.
    pub(super) fn into_error(mut self, error: ResponseError) -> Self {
        let code = error.code();
        match &mut self {
            Self::JoinGroup(response) => *response = join_error(response.member_id.clone(), error),
            Self::SyncGroup(response) => *response = SyncGroupResponse::default().with_error_code(code),
            Self::Heartbeat(response) => response.error_code = code,
            Self::LeaveGroup(response) => *response = LeaveGroupResponse::default().with_error_code(code),
            Self::OffsetCommit(response) => {
                let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                let accepted = partitions.filter(|partition| partition.error_code == 0);
                accepted.for_each(|partition| partition.error_code = code);
            }
            Self::TxnOffsetCommit(response) => {
                let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                let accepted = partitions.filter(|partition| partition.error_code == 0);
                accepted.for_each(|partition| partition.error_code = code);
            }
            Self::OffsetDelete(response) => *response = OffsetDeleteResponse::default().with_error_code(code),
            Self::DeleteGroups(response) => {
                response.results.iter_mut().for_each(|result| result.error_code = code);
            }
            Self::Modern(response) => *response = response.failed(ErrorCode::from_wire(code)),
            Self::ListGroups(response) => *response = ListGroupsResponse::default().with_error_code(code),
            // These requests never append records.
            Self::OffsetFetch(_) | Self::DescribeGroups(_) => {}
        }
        self
    }

    /// Adapts the response to the request's version.
    pub(super) fn for_version(mut self, version: i16) -> Self {
        match &mut self {
            Self::JoinGroup(response) if version < 7 => {
                // The protocol name is nullable only from version 7.
                response.protocol_name.get_or_insert_default();
            }
            Self::LeaveGroup(response) if version < 3 => {
                if response.error_code == 0 {
                    response.error_code = response.members.first().map_or(0, |member| member.error_code);
                }
                response.members.clear();
            }
            Self::TxnOffsetCommit(response) if version < 2 => {
                // These clients treat COORDINATOR_LOAD_IN_PROGRESS as fatal.
                let loading = ResponseError::CoordinatorLoadInProgress.code();
                let partitions = response.topics.iter_mut().flat_map(|topic| &mut topic.partitions);
                let rejected = partitions.filter(|partition| partition.error_code == loading);
                rejected.for_each(|row| row.error_code = ResponseError::CoordinatorNotAvailable.code());
            }
            _ => {}
        }
        self
    }
}

/// Returns a JoinGroup error response. As in Kafka, its protocol name is null rather than empty.
pub(super) fn join_error(member_id: StrBytes, error: ResponseError) -> JoinGroupResponse {
    JoinGroupResponse::default()
        .with_member_id(member_id)
        .with_generation_id(-1)
        .with_protocol_name(None)
        .with_error_code(error.code())
}

/// Returns an OffsetCommit response with the same error for every partition.
pub(super) fn commit_error(request: &OffsetCommitRequest, error: ResponseError) -> OffsetCommitResponse {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| {
            OffsetCommitResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(error.code())
        });
        OffsetCommitResponseTopic::default()
            .with_name(topic.name.clone())
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// Returns the groups of an OffsetFetch request, in the form used from version 8.
pub(super) fn offset_fetch_groups(
    request: &OffsetFetchRequest,
    version: i16,
) -> Vec<OffsetFetchRequestGroup> {
    if version >= 8 {
        return request.groups.clone();
    }
    let topics = request.topics.as_ref().map(|topics| {
        let converted_topics = topics.iter().map(|topic| {
            OffsetFetchRequestTopics::default()
                .with_name(topic.name.clone())
                .with_partition_indexes(topic.partition_indexes.clone())
        });
        converted_topics.collect()
    });
    vec![OffsetFetchRequestGroup::default().with_group_id(request.group_id.clone()).with_topics(topics)]
}

/// Maximum product of a group id's length and the partitions of one request, each of which gets a record with that id.
const GROUP_ID_BYTES_PER_WRITE_MAX: usize = 32 << 20;

/// First OffsetFetch version that supports UNSTABLE_OFFSET_COMMIT (KIP-447).
const VERSION_WITH_UNSTABLE_OFFSET_COMMIT: i16 = 7;

/// Returns the error response for one group of an OffsetFetch. Version 1 has only per-partition error codes.
///
/// On NOT_COORDINATOR, librdkafka finds the new coordinator but does not resend the request. It iterates over
/// the partitions in the response. If there are none, as in Kafka's response, the consumer keeps its
/// assignment and waits for offsets forever (librdkafka issue 5586). librdkafka does retry a partition that
/// has UNSTABLE_OFFSET_COMMIT, so that error is added for each partition. The Java clients and kafka-python
/// are not affected, because they ignore the partitions if the group has an error.
pub(super) fn offset_fetch_group_error(
    group: &OffsetFetchRequestGroup,
    error: ResponseError,
    version: i16,
) -> OffsetFetchResponseGroup {
    let response = OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone());
    let is_coordinator_error =
        matches!(error, ResponseError::NotCoordinator | ResponseError::CoordinatorNotAvailable);
    if version < 2 {
        response.with_topics(rejected_topics(group, error))
    } else if version >= VERSION_WITH_UNSTABLE_OFFSET_COMMIT && is_coordinator_error {
        let topics = rejected_topics(group, ResponseError::UnstableOffsetCommit);
        response.with_error_code(error.code()).with_topics(topics)
    } else {
        response.with_error_code(error.code())
    }
}

/// Returns the requested topics, with `error` on every partition.
fn rejected_topics(group: &OffsetFetchRequestGroup, error: ResponseError) -> Vec<OffsetFetchResponseTopics> {
    let topics = group.topics.iter().flatten().map(|topic| {
        let partitions = topic.partition_indexes.iter().map(|index| {
            OffsetFetchResponsePartitions::default()
                .with_partition_index(*index)
                .with_committed_offset(-1)
                .with_metadata(Some(StrBytes::new()))
                .with_error_code(error.code())
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic.name.clone())
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    });
    topics.collect()
}

/// Builds an OffsetFetch response for the request's version. Below version 8 it has a single group, at the
/// top level.
pub(super) fn build_offset_fetch_response(
    mut groups: Vec<OffsetFetchResponseGroup>,
    version: i16,
) -> OffsetFetchResponse {
    if version >= 8 {
        return OffsetFetchResponse::default().with_groups(groups);
    }
    let Some(group) = groups.pop() else { return OffsetFetchResponse::default() };
    let topics = group.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.into_iter().map(|partition| {
            OffsetFetchResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_committed_offset(partition.committed_offset)
                .with_committed_leader_epoch(partition.committed_leader_epoch)
                .with_metadata(partition.metadata)
                .with_error_code(partition.error_code)
        });
        OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    OffsetFetchResponse::default().with_error_code(group.error_code).with_topics(topics.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_hash_as_in_java() {
        // In Java, "console-consumer".hashCode() == 1716832281 and "".hashCode() == 0. The hash code of
        // "polygenelubricants" is Integer.MIN_VALUE.
        assert_eq!(partition_for_group("", 50), 0);
        assert_eq!(partition_for_group("a", 50), 97 % 50);
        assert_eq!(partition_for_group("ab", 50), (97 * 31 + 98) % 50);
        assert_eq!(partition_for_group("polygenelubricants", 50), 0);
        assert_eq!(partition_for_group("group", 50), 98_629_247 % 50);
    }
}
