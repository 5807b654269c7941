//! Authorization of topic requests. Each topic is authorized separately, and a denied topic gets an error row
//! in the response.

use chronik_net::codec::messages::create_partitions_response::CreatePartitionsTopicResult;
use chronik_net::codec::messages::create_topics_response::CreatableTopicResult;
use chronik_net::codec::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use chronik_net::codec::messages::delete_topics_request::DeleteTopicState;
use chronik_net::codec::messages::delete_topics_response::DeletableTopicResult;
use chronik_net::codec::messages::describe_producers_response::{PartitionResponse, TopicResponse};
use chronik_net::codec::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use chronik_net::codec::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use chronik_net::codec::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    DescribeProducersRequest, DescribeProducersResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, TopicName,
};
use chronik_net::codec::{Request, Response, StrBytes};
use chronik_security::acl::{Operation, ResourceType};
use kafka_protocol::ResponseError;

use super::{AuthorizationResult, RequestAuthorizer, message, take_denied};
use crate::security::access::Access;

const DENIED: ResponseError = ResponseError::TopicAuthorizationFailed;

/// First DeleteTopics version in which each topic can be identified by either name or id.
const DELETE_BY_ID_MIN_VERSION: i16 = 6;

impl RequestAuthorizer<'_> {
    pub(super) fn list_offsets(&self, mut request: ListOffsetsRequest) -> AuthorizationResult {
        let denied =
            take_denied(&mut request.topics, |topic| self.allows_topic(Operation::Describe, &topic.name));
        let rows = denied.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                ListOffsetsPartitionResponse::default()
                    .with_partition_index(partition.partition_index)
                    .with_error_code(DENIED.code())
            });
            ListOffsetsTopicResponse::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        let rejected = Response::ListOffsets(ListOffsetsResponse::default().with_topics(rows.collect()));
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::ListOffsets(request)),
            (denied.len(), rejected),
        )
    }

    /// Authorizes OffsetForLeaderEpoch, which in Kafka is sent by brokers as well as consumers.
    pub(super) fn offset_for_leader_epoch(
        &self,
        mut request: OffsetForLeaderEpochRequest,
    ) -> AuthorizationResult {
        let is_broker = self.access.has_cluster_permission(Operation::ClusterAction);
        let is_allowed = |name: &str| is_broker || self.allows_topic(Operation::Describe, name);
        let denied = take_denied(&mut request.topics, |topic| is_allowed(&topic.topic));
        let rows = denied.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                EpochEndOffset::default().with_partition(partition.partition).with_error_code(DENIED.code())
            });
            OffsetForLeaderTopicResult::default()
                .with_topic(topic.topic.clone())
                .with_partitions(partitions.collect())
        });
        let rejected = OffsetForLeaderEpochResponse::default().with_topics(rows.collect());
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::OffsetForLeaderEpoch(request)),
            (denied.len(), Response::OffsetForLeaderEpoch(rejected)),
        )
    }

    pub(super) fn delete_records(&self, mut request: DeleteRecordsRequest) -> AuthorizationResult {
        let denied =
            take_denied(&mut request.topics, |topic| self.allows_topic(Operation::Delete, &topic.name));
        let rows = denied.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(partition.partition_index)
                    .with_low_watermark(-1)
                    .with_error_code(DENIED.code())
            });
            DeleteRecordsTopicResult::default()
                .with_name(topic.name.clone())
                .with_partitions(partitions.collect())
        });
        let rejected = Response::DeleteRecords(DeleteRecordsResponse::default().with_topics(rows.collect()));
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::DeleteRecords(request)),
            (denied.len(), rejected),
        )
    }

    pub(super) fn describe_producers(&self, mut request: DescribeProducersRequest) -> AuthorizationResult {
        let denied =
            take_denied(&mut request.topics, |topic| self.allows_topic(Operation::Read, &topic.name));
        let rows = denied.iter().map(|topic| {
            let partitions = topic.partition_indexes.iter().map(|partition| {
                PartitionResponse::default()
                    .with_partition_index(*partition)
                    .with_error_code(DENIED.code())
                    .with_error_message(message(DENIED))
            });
            TopicResponse::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
        });
        let rejected = DescribeProducersResponse::default().with_topics(rows.collect());
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::DescribeProducers(request)),
            (denied.len(), Response::DescribeProducers(rejected)),
        )
    }

    pub(super) fn create_topics(&self, mut request: CreateTopicsRequest) -> AuthorizationResult {
        let denied = take_denied(&mut request.topics, |topic| {
            self.access.is_authorized_on_resource_or_cluster(
                Operation::Create,
                ResourceType::Topic,
                &topic.name,
            )
        });
        let rows = denied.iter().map(|topic| {
            CreatableTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(DENIED.code())
                .with_error_message(message(DENIED))
                .with_num_partitions(-1)
                .with_replication_factor(-1)
        });
        let rejected = Response::CreateTopics(CreateTopicsResponse::default().with_topics(rows.collect()));
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::CreateTopics(request)),
            (denied.len(), rejected),
        )
    }

    pub(super) fn create_partitions(&self, mut request: CreatePartitionsRequest) -> AuthorizationResult {
        let denied =
            take_denied(&mut request.topics, |topic| self.allows_topic(Operation::Alter, &topic.name));
        let rows = denied.iter().map(|topic| {
            CreatePartitionsTopicResult::default()
                .with_name(topic.name.clone())
                .with_error_code(DENIED.code())
                .with_error_message(message(DENIED))
        });
        let rejected = CreatePartitionsResponse::default().with_results(rows.collect());
        AuthorizationResult::from_counts(
            (request.topics.len(), Request::CreatePartitions(request)),
            (denied.len(), Response::CreatePartitions(rejected)),
        )
    }

    pub(super) fn delete_topics(&self, mut request: DeleteTopicsRequest) -> AuthorizationResult {
        if self.access.has_cluster_permission(Operation::Delete) {
            return AuthorizationResult::Allowed(Request::DeleteTopics(request));
        }
        let mut rows = Vec::new();
        let mut is_authorized = |topic: &DeleteTopicState| {
            let rejected = self.deletion_error(topic);
            let is_authorized = rejected.is_none();
            rows.extend(rejected);
            is_authorized
        };
        let allowed_count = match self.version >= DELETE_BY_ID_MIN_VERSION {
            true => {
                request.topics.retain(&mut is_authorized);
                request.topics.len()
            }
            false => {
                let by_name = |name: &TopicName| DeleteTopicState::default().with_name(Some(name.clone()));
                request.topic_names.retain(|name| is_authorized(&by_name(name)));
                request.topic_names.len()
            }
        };
        let denied = rows.len();
        let rejected = Response::DeleteTopics(DeleteTopicsResponse::default().with_responses(rows));
        AuthorizationResult::from_counts((allowed_count, Request::DeleteTopics(request)), (denied, rejected))
    }

    /// Returns the error row for a topic that the client may not delete. If the client may not describe the
    /// topic either, the row reveals neither whether the name exists nor which name an id belongs to.
    fn deletion_error(&self, topic: &DeleteTopicState) -> Option<DeletableTopicResult> {
        let row = |name: Option<TopicName>, code: ResponseError| {
            let row = DeletableTopicResult::default().with_name(name).with_topic_id(topic.topic_id);
            Some(row.with_error_code(code.code()).with_error_message(message(code)))
        };
        let is_visible = |name: &str| self.access.sees(Operation::Describe, ResourceType::Topic, name);
        match (&topic.name, topic.topic_id.is_nil()) {
            (Some(name), true) => {
                if self.allows_topic(Operation::Delete, name) && self.allows_topic(Operation::Describe, name)
                {
                    return None;
                }
                let is_known_absent = is_visible(name) && self.snapshot.topic(name).is_none();
                let code = if is_known_absent { ResponseError::UnknownTopicOrPartition } else { DENIED };
                row(Some(name.clone()), code)
            }
            (None, false) => match self.topic_name_of(&topic.topic_id) {
                None => row(None, ResponseError::UnknownTopicId),
                Some(name) if self.allows_topic(Operation::Delete, name) => None,
                Some(name) => {
                    let visible_name =
                        is_visible(name).then(|| TopicName(StrBytes::from_string(name.to_owned())));
                    row(visible_name, DENIED)
                }
            },
            // The active controller rejects an entry with both a name and an id, or neither.
            _ => None,
        }
    }
}

/// Removes the configs of a newly created topic from the response if the client lacks DescribeConfigs on that
/// topic.
pub(super) fn remove_unauthorized_configs(access: &Access, response: &mut CreateTopicsResponse) {
    let is_visible = |name: &str| access.sees(Operation::DescribeConfigs, ResourceType::Topic, name);
    for row in response.topics.iter_mut().filter(|row| row.error_code == 0 && !is_visible(&row.name)) {
        row.topic_config_error_code = DENIED.code();
        (row.num_partitions, row.replication_factor) = (-1, -1);
        row.configs = Some(Vec::new());
    }
}
