//! Authorization of requests for one consumer, share or streams group, and filtering of their responses.
//! Pure. As in Kafka, the permission on the group is checked first, then the permissions on its topics, and
//! finally whether the group and topics exist.

use chronik_net::codec::modern::{
    AlteredStart, DeletedStarts, ModernRequest, ModernResponse, Name, Start, TopicRows,
};
use chronik_net::codec::{ApiError, ErrorCode};
use chronik_security::acl::{Operation, ResourceType};

use crate::coordinator::modern::TopicVisibility;
use crate::metadata::names::{check_topic_name, is_internal};
use crate::security::access::Access;

/// The authorization work that remains after the coordinator has replied.
#[derive(Default)]
pub(crate) struct RemainingChecks {
    /// The client's authorized operations on the group, if requested.
    operations: Option<i32>,
    /// The unauthorized topics that were removed from the request, with their partitions.
    denied_topics: Vec<(Name, Vec<i32>)>,
}

pub(crate) fn check_group(access: &Access, operation: Operation, group: &str) -> Result<(), ApiError> {
    match access.is_authorized(operation, ResourceType::Group, group) {
        true => Ok(()),
        false => Err(ApiError::new(ErrorCode::GroupAuthorizationFailed, "Group authorization failed.")),
    }
}

fn topic_authorization_error() -> ApiError {
    ApiError::new(ErrorCode::TopicAuthorizationFailed, "Topic authorization failed.")
}

fn check_topics<'a>(access: &Access, mut names: impl Iterator<Item = &'a Name>) -> Result<(), ApiError> {
    let are_all_allowed = !access.is_acl_enabled()
        || names.all(|name| access.is_authorized(Operation::Describe, ResourceType::Topic, name));
    if are_all_allowed { Ok(()) } else { Err(topic_authorization_error()) }
}

/// Authorizes a request: either rejects it or removes its unauthorized parts.
pub(crate) fn authorize_request(
    access: &Access,
    group: &str,
    request: &mut ModernRequest,
) -> Result<RemainingChecks, ApiError> {
    use ModernRequest as R;
    let operation = match request {
        R::ConsumerGroupDescribe(_)
        | R::ShareGroupDescribe(_)
        | R::StreamsGroupDescribe(_)
        | R::DescribeShareGroupOffsets(_) => Operation::Describe,
        R::DeleteShareGroupOffsets(_) => Operation::Delete,
        _ => Operation::Read,
    };
    check_group(access, operation, group)?;
    let is_denied = |operation, name: &str| !access.is_authorized(operation, ResourceType::Topic, name);
    let mut remaining_checks = RemainingChecks::default();
    match request {
        R::ConsumerGroupHeartbeat(heartbeat) => check_topics(access, heartbeat.topic_names.iter().flatten())?,
        R::ShareGroupHeartbeat(heartbeat) => check_topics(access, heartbeat.topic_names.iter().flatten())?,
        R::StreamsGroupHeartbeat(heartbeat) => {
            let names = || heartbeat.topology.iter().flat_map(|topology| topology.topics());
            if let Some(name) = names().find(|name| is_internal(name) || check_topic_name(name).is_err()) {
                return Err(ApiError::new(
                    ErrorCode::StreamsInvalidTopology,
                    format!(
                        "A topology cannot use {name}: it is an internal topic or an invalid topic name."
                    ),
                ));
            }
            check_topics(access, names())?;
        }
        R::ConsumerGroupDescribe(request_body)
        | R::ShareGroupDescribe(request_body)
        | R::StreamsGroupDescribe(request_body) => {
            remaining_checks.operations = request_body
                .include_authorized_operations
                .then(|| access.authorized_operations(ResourceType::Group, group));
        }
        R::DescribeShareGroupOffsets(request_body) => {
            for topics in request_body.groups.iter_mut().flat_map(|group| &mut group.topics) {
                remaining_checks.denied_topics.extend(
                    topics
                        .extract_if(.., |row| is_denied(Operation::Describe, &row.of))
                        .map(|row| (row.of, row.partitions)),
                );
            }
        }
        R::AlterShareGroupOffsets(request_body) => {
            let denied =
                request_body.topics.extract_if(.., |row| is_denied(Operation::Read, &row.topic_name));
            remaining_checks.denied_topics = denied
                .map(|row| (row.topic_name, row.partitions.iter().map(|one| one.partition).collect()))
                .collect();
        }
        R::DeleteShareGroupOffsets(request_body) => {
            let denied =
                request_body.topics.extract_if(.., |row| is_denied(Operation::Read, &row.topic_name));
            remaining_checks.denied_topics = denied.map(|row| (row.topic_name, Vec::new())).collect();
        }
        R::StreamsGroupTopologyDescriptionUpdate(_) => {}
        // `share_fetch` authorizes these per partition.
        R::ShareFetch(_) | R::ShareAcknowledge(_) => {}
    }
    Ok(remaining_checks)
}

impl RemainingChecks {
    /// Filters the response for the client. A group is not described at all if it uses a topic that the
    /// client may not describe.
    pub(crate) fn filter_response(self, access: &Access, mut response: ModernResponse) -> ModernResponse {
        match self.apply(access, &mut response) {
            Ok(()) => response,
            Err(error) => response.failed(error),
        }
    }

    fn apply(self, access: &Access, response: &mut ModernResponse) -> Result<(), ApiError> {
        let set_operations = |error: &ApiError, operations: &mut i32| {
            *operations = self.operations.filter(|_| error.is_none()).unwrap_or(*operations)
        };
        match response {
            ModernResponse::ConsumerGroupDescribe(describe_response) => {
                for group in &mut describe_response.groups {
                    set_operations(&group.fault, &mut group.authorized_operations);
                    let rows = group
                        .members
                        .iter()
                        .flat_map(|member| member.assignment.topics.iter().chain(&member.target.topics));
                    check_topics(access, rows.map(|row| &row.topic_name))?;
                }
            }
            ModernResponse::ShareGroupDescribe(describe_response) => {
                for group in &mut describe_response.groups {
                    set_operations(&group.fault, &mut group.authorized_operations);
                    check_topics(
                        access,
                        group
                            .members
                            .iter()
                            .flat_map(|member| &member.assignment.topics)
                            .map(|row| &row.topic_name),
                    )?;
                }
            }
            ModernResponse::StreamsGroupDescribe(describe_response) => {
                for group in &mut describe_response.groups {
                    set_operations(&group.fault, &mut group.authorized_operations);
                    for subtopology in
                        group.topology.iter().flat_map(|topology| &topology.subtopologies).flatten()
                    {
                        let internal = subtopology
                            .changelogs
                            .iter()
                            .chain(&subtopology.repartition_sources)
                            .map(|topic| &topic.name);
                        check_topics(
                            access,
                            internal.chain(&subtopology.sources).chain(&subtopology.repartition_sinks),
                        )?;
                    }
                }
            }
            ModernResponse::DescribeShareGroupOffsets(describe_response) => {
                for group in describe_response.groups.iter_mut().filter(|group| group.fault.is_none()) {
                    group.topics.retain(|row| TopicVisibility::sees(access, &row.topic_name));
                    group.topics.extend(self.denied_rows(|partition, error| Start {
                        partition,
                        start_offset: -1,
                        leader_epoch: -1,
                        lag: -1,
                        fault: error,
                    }));
                }
            }
            ModernResponse::AlterShareGroupOffsets(reply) if reply.fault.is_none() => {
                reply
                    .topics
                    .extend(self.denied_rows(|partition, error| AlteredStart { partition, fault: error }));
            }
            ModernResponse::DeleteShareGroupOffsets(reply) if reply.fault.is_none() => {
                let row = |(topic_name, _)| DeletedStarts {
                    topic_name,
                    fault: topic_authorization_error(),
                    ..Default::default()
                };
                reply.topics.extend(self.denied_topics.into_iter().map(row));
            }
            _ => {}
        }
        Ok(())
    }

    fn denied_rows<P: Default>(&self, row: fn(i32, ApiError) -> P) -> impl Iterator<Item = TopicRows<P>> {
        self.denied_topics.iter().map(move |(name, numbers)| {
            let partitions = numbers.iter().map(|number| row(*number, topic_authorization_error())).collect();
            TopicRows { topic_name: name.clone(), partitions, ..Default::default() }
        })
    }
}
