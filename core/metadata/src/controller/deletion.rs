//! DeleteTopics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_topics_request::{DeleteTopicState, DeleteTopicsRequest};
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{DeleteTopicsResponse, TopicName};
use uuid::Uuid;

use super::topics::{message, text};
use super::{Controller, EntryError, Plan, PlanContext};
use crate::command::Command;
use crate::registry::OWNED_REASON;
use crate::state::{MetadataState, Topic};

impl Controller {
    /// Plans DeleteTopics, versions 1 to 6, by name or by id.
    pub fn plan_delete_topics(
        &mut self,
        request: &DeleteTopicsRequest,
        version: i16,
        context: &mut PlanContext<'_>,
    ) -> Plan<DeleteTopicsResponse> {
        let is_retry = self.is_retry(context);
        let targets = delete_targets(request, version);
        let is_deletion_enabled = context.snapshot.config.delete_topic_enable;
        let counts = occurrences(&targets);
        let (mut commands, mut rows, mut reported_duplicates) = (Vec::new(), Vec::new(), BTreeSet::new());
        for target in &targets {
            let row =
                DeletableTopicResult::default().with_name(target.name.clone()).with_topic_id(target.topic_id);
            let key = (target.name.as_ref().map(|name| name.to_string()), target.topic_id);
            if counts.get(&key).is_some_and(|count| *count > 1) && !reported_duplicates.insert(key) {
                continue;
            }
            let found = match is_deletion_enabled {
                true => self
                    .find_to_delete(target, &counts)
                    .and_then(|topic| check_deletable(&self.speculative, topic)),
                false if version < 3 => {
                    Err(EntryError::new(ResponseError::InvalidRequest, "Topic deletion is disabled."))
                }
                false => {
                    Err(EntryError::new(ResponseError::TopicDeletionDisabled, "Topic deletion is disabled."))
                }
            };
            if is_retry && found.is_ok() {
                // The request is a retry, but the topic exists. Either it was re-created after the first
                // attempt deleted it, or the quota rejected this entry on the first attempt.
                let unknown = super::outcome_unknown();
                rows.push(match context.quota {
                    Some(_) => row.with_error_code(unknown.code.code()).with_error_message(message(&unknown)),
                    None => row,
                });
                continue;
            }
            let found =
                found.and_then(|topic| context.charge_mutation_quota(topic.partitions.len()).map(|()| topic));
            rows.push(match found {
                Ok(topic) => {
                    // A topic given by both name and id is rejected as a duplicate, so each topic gets here
                    // only once.
                    commands.push(Command::DeleteTopic { id: topic.id });
                    row.with_name(Some(TopicName(text(&topic.name)))).with_topic_id(topic.id)
                }
                Err(error) if is_retry && is_unknown(error.code) => row,
                Err(error) => row.with_error_code(error.code.code()).with_error_message(message(&error)),
            });
        }
        let response =
            DeleteTopicsResponse::default().with_responses(rows).with_throttle_time_ms(context.throttle_ms());
        self.finish_request(commands, response, Vec::new(), context.request)
    }

    fn find_to_delete(
        &self,
        target: &DeleteTopicState,
        counts: &Occurrences,
    ) -> Result<Arc<Topic>, EntryError> {
        let invalid = |message: &str| Err(EntryError::new(ResponseError::InvalidRequest, message));
        let key = (target.name.as_ref().map(|name| name.to_string()), target.topic_id);
        let is_duplicate = counts.get(&key).is_some_and(|count| *count > 1);
        match (&target.name, target.topic_id.is_nil()) {
            (Some(_), false) => invalid("You may not specify both topic name and topic id."),
            (None, true) => invalid("Neither topic name nor id were specified."),
            (Some(_), true) if is_duplicate => invalid("Duplicate topic name."),
            (None, false) if is_duplicate => invalid("Duplicate topic id."),
            (Some(name), true) => match self.speculative.topic(name) {
                Some(topic) if counts.contains_key(&(None, topic.id)) => {
                    invalid("The provided topic name maps to an ID that was already supplied.")
                }
                Some(topic) => Ok(Arc::clone(topic)),
                None => Err(EntryError::new(
                    ResponseError::UnknownTopicOrPartition,
                    "This server does not host this topic-partition.",
                )),
            },
            (None, false) => self.speculative.topic_by_id(&target.topic_id).cloned().ok_or_else(|| {
                EntryError::new(ResponseError::UnknownTopicId, "This server does not host this topic ID.")
            }),
        }
    }
}

type Occurrences = BTreeMap<(Option<String>, Uuid), usize>;

fn occurrences(targets: &[DeleteTopicState]) -> Occurrences {
    let mut counts = Occurrences::new();
    for target in targets {
        let key = (target.name.as_ref().map(|name| name.to_string()), target.topic_id);
        *counts.entry(key).or_default() += 1;
    }
    counts
}

fn is_unknown(code: ResponseError) -> bool {
    matches!(code, ResponseError::UnknownTopicOrPartition | ResponseError::UnknownTopicId)
}

/// Returns the topics to delete. Versions below 6 use a separate list of names.
fn delete_targets(request: &DeleteTopicsRequest, version: i16) -> Vec<DeleteTopicState> {
    if version >= 6 {
        return request.topics.clone();
    }
    let by_name = |name: &TopicName| DeleteTopicState::default().with_name(Some(name.clone()));
    request.topic_names.iter().map(by_name).collect()
}

fn check_deletable(state: &MetadataState, topic: Arc<Topic>) -> Result<Arc<Topic>, EntryError> {
    // A mirror has nothing that its source lacks.
    if state.is_registry_topic(&topic) && !state.mirrors().is_mirror(&topic.id) {
        return Err(EntryError::new(ResponseError::PolicyViolation, OWNED_REASON));
    }
    if !topic.is_internal() {
        return Ok(topic);
    }
    let message = format!(
        "The internal topic {} cannot be deleted: it holds the state of all groups or transactions.",
        topic.name
    );
    Err(EntryError::new(ResponseError::PolicyViolation, message))
}
