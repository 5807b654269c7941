//! CreatePartitions.

use std::collections::BTreeMap;

use chronik_wal_format::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::{CreatePartitionsRequest, CreatePartitionsTopic};
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;

use super::placer::{Draft, Placer};
use super::{Controller, EntryError, Plan, PlanContext, REQUEST_PARTITIONS_MAX};
use crate::command::{Command, PartitionAssignment};
use crate::state::Topic;

impl Controller {
    /// Plans CreatePartitions, versions 0 to 3.
    pub fn plan_create_partitions(
        &mut self,
        request: &CreatePartitionsRequest,
        context: &mut PlanContext<'_>,
    ) -> Plan<CreatePartitionsResponse> {
        let is_retry = self.is_retry(context);
        let mut counts: BTreeMap<&TopicName, usize> = BTreeMap::new();
        request.topics.iter().for_each(|topic| *counts.entry(&topic.name).or_default() += 1);
        let mut draft = self.draft(context.snapshot);
        let (mut commands, mut awaited, mut rows) = (Vec::new(), Vec::new(), Vec::new());
        let mut partitions_left = REQUEST_PARTITIONS_MAX;
        for (name, _) in counts.iter().filter(|(_, count)| **count > 1) {
            let error = EntryError::new(ResponseError::InvalidRequest, "Duplicate topic name.");
            rows.push(row(name, Some(&error)));
        }
        for topic in request.topics.iter().filter(|topic| counts[&topic.name] == 1) {
            let planned = plan_topic(topic, &draft, context, &mut partitions_left, is_retry);
            let planned = planned.and_then(|command| {
                if is_retry && command.is_some() {
                    return Err(super::outcome_unknown());
                }
                let created_count =
                    if request.validate_only { 0 } else { command.as_ref().map_or(0, added_partition_count) };
                context.charge_mutation_quota(created_count).map(|()| command)
            });
            let error = match planned {
                Ok(Some(command)) => {
                    draft.apply(&command);
                    awaited.extend(draft.state.topic(&topic.name).map(|topic| topic.id));
                    commands.push(command);
                    None
                }
                Ok(None) => None,
                Err(error) => Some(error),
            };
            rows.push(row(&topic.name, error.as_ref()));
        }
        if request.validate_only {
            (commands, awaited) = (Vec::new(), Vec::new());
        }
        let response = CreatePartitionsResponse::default()
            .with_results(rows)
            .with_throttle_time_ms(context.throttle_ms());
        self.finish_request(commands, response, awaited, context.request)
    }
}

fn row(name: &TopicName, error: Option<&EntryError>) -> CreatePartitionsTopicResult {
    let message = error.map(|error| StrBytes::from_string(error.message.clone()));
    CreatePartitionsTopicResult::default()
        .with_name(name.clone())
        .with_error_code(error.map_or(0, |error| error.code.code()))
        .with_error_message(message)
}

fn added_partition_count(command: &Command) -> usize {
    if let Command::AddPartitions { partitions, .. } = command { partitions.len() } else { 0 }
}

/// Returns the command for one topic, or `None` if the request is a retry and the partitions already exist.
fn plan_topic(
    request: &CreatePartitionsTopic,
    draft: &Draft,
    context: &PlanContext<'_>,
    partitions_left: &mut usize,
    is_retry: bool,
) -> Result<Option<Command>, EntryError> {
    let name: &str = &request.name;
    let Some(topic) = draft.state.topic(name) else {
        let message = "This server does not host this topic-partition.";
        return Err(EntryError::new(ResponseError::UnknownTopicOrPartition, message));
    };
    if topic.is_internal() {
        let message = format!(
            "Partitions cannot be added to the internal topic {name}: its coordinators would look for their state in \
             other partitions, and lose it."
        );
        return Err(EntryError::new(ResponseError::PolicyViolation, message));
    }
    if draft.state.is_registry_topic(topic) {
        return Err(EntryError::new(ResponseError::PolicyViolation, crate::registry::OWNED_REASON));
    }
    if draft.state.mirrors().is_mirror(&topic.id) {
        let message = "The topic is a mirror, and gets its partitions from the source. Open it for changes with \
                       `chronik-server mirror promote`.";
        return Err(EntryError::new(ResponseError::PolicyViolation, message));
    }
    let current_count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    if request.count == current_count && is_retry {
        return Ok(None);
    }
    if request.count == current_count {
        let message = format!("Topic already has {current_count} partition(s).");
        return Err(EntryError::new(ResponseError::InvalidPartitions, message));
    }
    let Some(added_count) = request.count.checked_sub(current_count).filter(|added_count| *added_count > 0)
    else {
        let message = format!(
            "The topic {name} currently has {current_count} partition(s); {} would not be an increase.",
            request.count
        );
        return Err(EntryError::new(ResponseError::InvalidPartitions, message));
    };
    let added_count = usize::try_from(added_count).unwrap_or(usize::MAX);
    *partitions_left = partitions_left.checked_sub(added_count).ok_or_else(|| {
        let message = "Excessively large number of partitions per request.";
        EntryError::new(ResponseError::PolicyViolation, message)
    })?;
    let partitions = assign_new_partitions(
        request,
        topic,
        added_count,
        draft.state.replication_factor(topic),
        Placer::new(draft, context.snapshot, Some(topic)),
    )?;
    Ok(Some(Command::AddPartitions { id: topic.id, first: current_count, partitions }))
}

fn assign_new_partitions(
    request: &CreatePartitionsTopic,
    topic: &Topic,
    added_count: usize,
    replication_factor: usize,
    mut placer: Placer<'_>,
) -> Result<Vec<PartitionAssignment>, EntryError> {
    let Some(assignments) = &request.assignments else {
        return placer.assign_automatically(added_count, replication_factor);
    };
    if assignments.len() != added_count {
        let message = format!(
            "Attempted to add {added_count} additional partition(s), but only {} assignment(s) were specified.",
            assignments.len()
        );
        return Err(EntryError::new(ResponseError::InvalidReplicaAssignment, message));
    }
    let first = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    let mut partitions = Vec::with_capacity(added_count);
    for (partition_index, assignment) in (first..).zip(assignments) {
        let nodes: Vec<NodeId> = assignment.broker_ids.iter().map(|id| NodeId(id.0)).collect();
        partitions.push(placer.assign_manually(partition_index, &nodes, Some(replication_factor))?);
    }
    Ok(partitions)
}
