//! CreateTopics and automatic topic creation.

use std::sync::Arc;

use chronik_core_config::broker::BrokerConfig;
use chronik_core_config::layers::{BrokerLayers, ConfigMap, Source, topic_value, topic_values_by_precedence};
use chronik_core_config::tables::topic_configs;
use chronik_core_config::tiering;
use chronik_core_config::topic::{check_consistency, check_topic_config};
use chronik_wal_format::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use kafka_protocol::messages::create_topics_response::{CreatableTopicConfigs, CreatableTopicResult};
use kafka_protocol::messages::{CreateTopicsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::members::internal_replication_factor;
use super::placer::{Draft, Placer};
use super::{
    Controller, EntryError, Plan, PlanContext, REQUEST_CONFIG_BYTES_MAX, REQUEST_PARTITIONS_MAX,
    unsupported_config_error,
};
use crate::command::{Command, GROUPS, PartitionAssignment};
use crate::mirror;
use crate::names::{
    CLUSTER_METADATA, CONSUMER_OFFSETS, SCHEMAS, SHARE_STATE, TRANSACTION_STATE, check_topic_name,
    is_internal,
};
use crate::registry::RegistryNodes;
use crate::state::Topic;

/// A topic that passed every check.
struct NewTopic {
    configs: ConfigMap,
    partitions: Vec<PartitionAssignment>,
}

impl Controller {
    /// Plans CreateTopics, versions 0 to 7. The response has one entry per name, and all valid topics are
    /// created in one batch.
    pub fn plan_create_topics(
        &mut self,
        request: &CreateTopicsRequest,
        context: &mut PlanContext<'_>,
    ) -> Plan<CreateTopicsResponse> {
        let is_retry = self.is_retry(context);
        let layers = Arc::clone(&context.snapshot.layers);
        let (duplicates, unique) = split_duplicates(&request.topics);
        let mut rows: Vec<CreatableTopicResult> = duplicates.into_iter().map(duplicate_row).collect();
        let has_too_many_partitions =
            total_partitions(&unique, &context.snapshot.config) > REQUEST_PARTITIONS_MAX;
        let mut draft = self.draft(context.snapshot);
        let (mut commands, mut awaited) = (Vec::new(), Vec::new());
        let mut config_cache = ResponseConfigCache::default();
        let mut config_bytes_left = REQUEST_CONFIG_BYTES_MAX;
        for topic in unique {
            if let Some(existing) = draft.state.topic(&topic.name).filter(|_| is_retry) {
                awaited.push(existing.id);
                rows.push(created_row(existing, &layers, &mut config_cache));
                continue;
            }
            let planned = match has_too_many_partitions {
                true => Err(EntryError::new(
                    ResponseError::PolicyViolation,
                    "Excessively large number of partitions per request.",
                )),
                false => plan_topic(topic, &draft, context, &mut config_bytes_left),
            };
            let planned = planned.and_then(|new_topic| {
                if is_retry {
                    return Err(super::outcome_unknown());
                }
                let created_count = if request.validate_only { 0 } else { new_topic.partitions.len() };
                context.charge_mutation_quota(created_count).map(|()| new_topic)
            });
            match planned {
                Ok(new_topic) => {
                    let command = create_command((context.random)(), &topic.name, new_topic);
                    let created_count = apply_create(&mut draft, &command);
                    awaited.push(created_count.id);
                    rows.push(created_row(&created_count, &layers, &mut config_cache));
                    commands.push(command);
                }
                Err(error) => rows.push(failed_row(&topic.name, &error)),
            }
        }
        if request.validate_only {
            // Nothing is created, so there is no topic id to return.
            rows.iter_mut().for_each(|row| row.topic_id = Uuid::nil());
            (commands, awaited) = (Vec::new(), Vec::new());
        }
        let response =
            CreateTopicsResponse::default().with_topics(rows).with_throttle_time_ms(context.throttle_ms());
        self.finish_request(commands, response, awaited, context.request)
    }

    /// Creates the topics in a Metadata request that do not exist yet. Any node may have received that
    /// request. The response has the error for each topic that cannot be created. A topic that has been
    /// created in the meantime is not an error.
    pub fn plan_auto_creation(
        &mut self,
        names: &[&str],
        context: &mut PlanContext<'_>,
    ) -> Plan<Vec<(String, ResponseError)>> {
        let mut draft = self.draft(context.snapshot);
        let (mut commands, mut awaited, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        let mut partitions = 0;
        let sources = draft.state.mirrors().links.values().filter(|_| !names.is_empty());
        let mirror_patterns: Vec<_> = sources.flat_map(|source| mirror::compile(&source.topics)).collect();
        for name in names {
            if let Some(existing) = draft.state.topic(name) {
                awaited.push(existing.id);
                continue;
            }
            // The name is kept free for a mirror, which may be created at any moment.
            if !mirror::is_reserved(name) && mirror_patterns.iter().any(|patterns| patterns.is_match(name)) {
                failed.push(((*name).to_owned(), ResponseError::UnknownTopicOrPartition));
                continue;
            }
            let mut config_bytes_left = REQUEST_CONFIG_BYTES_MAX;
            let mut topic = automatic_topic(name, &context.snapshot.config);
            let is_registry_topic = *name == SCHEMAS && RegistryNodes::of(&draft.state).is_on();
            if is_registry_topic {
                topic.num_partitions = 1;
            }
            partitions += usize::try_from(topic.num_partitions).unwrap_or(1);
            if partitions > REQUEST_PARTITIONS_MAX {
                // The client retries for the topics that are still missing.
                failed.push(((*name).to_owned(), ResponseError::UnknownTopicOrPartition));
                continue;
            }
            let planned = match is_internal(name)
                || (is_registry_topic && draft.state.colliding_topic(name).is_none())
            {
                true => plan_internal(&topic, &draft, context),
                false => plan_topic(&topic, &draft, context, &mut config_bytes_left),
            };
            match planned {
                Ok(new_topic) => {
                    let command = create_command((context.random)(), name, new_topic);
                    awaited.push(apply_create(&mut draft, &command).id);
                    commands.push(command);
                }
                Err(error) => failed.push(((*name).to_owned(), error.code)),
            }
        }
        self.finish_request(commands, failed, awaited, context.request)
    }
}

pub(super) fn text(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

pub(super) fn message(error: &EntryError) -> Option<StrBytes> {
    Some(text(&error.message))
}

/// Returns the names that occur more than once (deduplicated), and the topics whose names occur once.
fn split_duplicates(topics: &[CreatableTopic]) -> (Vec<&TopicName>, Vec<&CreatableTopic>) {
    let mut counts = std::collections::BTreeMap::new();
    topics.iter().for_each(|topic| *counts.entry(&topic.name).or_insert(0) += 1);
    let duplicates = counts.iter().filter(|(_, count)| **count > 1).map(|(name, _)| *name).collect();
    (duplicates, topics.iter().filter(|topic| counts[&topic.name] == 1).collect())
}

fn total_partitions(topics: &[&CreatableTopic], config: &BrokerConfig) -> usize {
    topics.iter().map(|topic| partitions_of(topic, config)).fold(0, usize::saturating_add)
}

/// Returns the number of partitions requested for a topic, or 0 if the request is invalid.
#[must_use]
pub fn partitions_of(topic: &CreatableTopic, config: &BrokerConfig) -> usize {
    match (topic.assignments.len(), topic.num_partitions) {
        (0, -1) => usize::try_from(config.num_partitions).unwrap_or(0),
        (0, count) => usize::try_from(count).unwrap_or(0),
        (assigned, _) => assigned,
    }
}

fn plan_topic(
    topic: &CreatableTopic,
    draft: &Draft,
    context: &PlanContext<'_>,
    config_bytes_left: &mut usize,
) -> Result<NewTopic, EntryError> {
    let (name, state): (&str, _) = (&topic.name, &draft.state);
    check_topic_name(name)
        .map_err(|e| EntryError::new(ResponseError::InvalidTopicException, e.to_string()))?;
    if name == CLUSTER_METADATA {
        let message = "Creation of internal topic __cluster_metadata is prohibited.";
        return Err(EntryError::new(ResponseError::InvalidRequest, message));
    }
    if state.topic(name).is_some() {
        return Err(EntryError::new(
            ResponseError::TopicAlreadyExists,
            format!("Topic '{name}' already exists."),
        ));
    }
    if let Some(other) = state.colliding_topic(name) {
        return Err(EntryError::new(
            ResponseError::InvalidTopicException,
            format!("Topic '{name}' collides with existing topic: {other}"),
        ));
    }
    // The broker stores its own state in internal topics. If a client creates one, the topic therefore gets
    // the broker's configs instead of the requested ones.
    if is_internal(name) {
        return plan_internal(topic, draft, context);
    }
    let blocked_reason = super::tiering_blocked_reason(state, &context.snapshot.layers);
    let configs = requested_configs(topic, blocked_reason, &context.snapshot.layers, config_bytes_left)?;
    if let Some(message) =
        configs.iter().find_map(|(name, value)| unsupported_config_error(state, name, value))
    {
        return Err(EntryError::new(ResponseError::InvalidConfig, message));
    }
    let partitions = requested_partitions(topic, draft, context)?;
    Ok(NewTopic { configs, partitions })
}

/// Plans an internal topic or the registry's. The broker sets its configs, because it relies on them.
fn plan_internal(
    topic: &CreatableTopic,
    draft: &Draft,
    context: &PlanContext<'_>,
) -> Result<NewTopic, EntryError> {
    let (config, state) = (&context.snapshot.config, &draft.state);
    let is_transaction_state = &**topic.name == TRANSACTION_STATE;
    if is_transaction_state && !state.supports_transactions() {
        let message =
            "Transactions are available once every node of the cluster has been upgraded and is up.";
        return Err(EntryError::new(ResponseError::InvalidTopicException, message));
    }
    if &**topic.name == SHARE_STATE && state.feature_level(GROUPS) == 0 {
        let message =
            "Share groups are available once every node of the cluster has been upgraded and is up.";
        return Err(EntryError::new(ResponseError::InvalidTopicException, message));
    }
    let mut topic = topic.clone();
    if topic.assignments.is_empty() {
        // Use as many replicas as the live brokers allow. More are added as brokers join.
        let live_broker_count =
            draft.eligible_brokers().filter(|broker| !context.snapshot.fenced.contains(&broker.node)).count();
        let replicas = internal_replication_factor(context.snapshot, &topic.name, live_broker_count);
        topic.replication_factor = i16::try_from(replicas).unwrap_or(i16::MAX);
    }
    let (compression, segment_bytes) = match is_transaction_state {
        true => ("uncompressed", config.transaction_state_log_segment_bytes),
        false if &**topic.name == SHARE_STATE => {
            ("producer", config.share_coordinator_state_topic_segment_bytes)
        }
        false => ("producer", config.offsets_topic_segment_bytes),
    };
    let mut configs: ConfigMap = [
        ("cleanup.policy", "compact"),
        ("compression.type", compression),
        ("segment.bytes", &segment_bytes.to_string()),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into();
    if is_transaction_state {
        let min_isr = config.transaction_state_log_min_isr.to_string();
        configs.insert("min.insync.replicas".to_owned(), min_isr);
    }
    let partitions = requested_partitions(&topic, draft, context)?;
    Ok(NewTopic { configs, partitions })
}

fn requested_configs(
    topic: &CreatableTopic,
    tiering_blocked_reason: Option<&str>,
    layers: &BrokerLayers,
    bytes_left: &mut usize,
) -> Result<ConfigMap, EntryError> {
    let reject = |message: String| EntryError::new(ResponseError::InvalidConfig, message);
    let mut configs = ConfigMap::new();
    for config in &topic.configs {
        let Some(value) = &config.value else {
            return Err(reject(format!("Null value not supported for topic configs: {}", &*config.name)));
        };
        *bytes_left = bytes_left.checked_sub(value.len()).ok_or_else(|| {
            let message = "The total size of the config values in this request is too large.";
            EntryError::new(ResponseError::PolicyViolation, message)
        })?;
        let value = check_topic_config(&config.name, value).map_err(|error| reject(error.to_string()))?;
        configs.insert(config.name.to_string(), value);
    }
    check_consistency(&configs)
        .and_then(|()| tiering::check_change(&ConfigMap::new(), &configs, layers, tiering_blocked_reason))
        .map_err(|error| reject(error.to_string()))?;
    Ok(configs)
}

fn requested_partitions(
    topic: &CreatableTopic,
    draft: &Draft,
    context: &PlanContext<'_>,
) -> Result<Vec<PartitionAssignment>, EntryError> {
    let mut placer = Placer::new(draft, context.snapshot, None);
    let invalid = |message: &str| Err(EntryError::new(ResponseError::InvalidRequest, message));
    if !topic.assignments.is_empty() {
        if topic.replication_factor != -1 {
            return invalid(
                "A manual partition assignment was specified, but replication factor was not set to -1.",
            );
        }
        if topic.num_partitions != -1 {
            return invalid(
                "A manual partition assignment was specified, but numPartitions was not set to -1.",
            );
        }
        return assigned_partitions(topic, &mut placer);
    }
    let config = &context.snapshot.config;
    let replication_factor = match topic.replication_factor {
        -1 => draft.default_replication_factor(context.snapshot),
        factor => factor,
    };
    let Some(replication_factor) = usize::try_from(replication_factor).ok().filter(|factor| *factor > 0)
    else {
        let message = "Replication factor must be larger than 0, or -1 to use the default value.";
        return Err(EntryError::new(ResponseError::InvalidReplicationFactor, message));
    };
    let count = if topic.num_partitions == -1 { config.num_partitions } else { topic.num_partitions };
    let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        let message = "Number of partitions was set to an invalid non-positive value.";
        return Err(EntryError::new(ResponseError::InvalidPartitions, message));
    };
    placer.assign_automatically(count, replication_factor)
}

fn assigned_partitions(
    topic: &CreatableTopic,
    placer: &mut Placer<'_>,
) -> Result<Vec<PartitionAssignment>, EntryError> {
    let mut sorted: Vec<_> = topic.assignments.iter().collect();
    sorted.sort_by_key(|assignment| assignment.partition_index);
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0].partition_index == pair[1].partition_index) {
        let message =
            format!("Found multiple manual partition assignments for partition {}", pair[0].partition_index);
        return Err(EntryError::new(ResponseError::InvalidReplicaAssignment, message));
    }
    let mut partitions: Vec<PartitionAssignment> = Vec::with_capacity(sorted.len());
    for (expected_index, assignment) in (0i32..).zip(sorted) {
        let nodes: Vec<NodeId> = assignment.broker_ids.iter().map(|id| NodeId(id.0)).collect();
        let expected = partitions.first().map(|first| first.replicas.len());
        let assigned = placer.assign_manually(assignment.partition_index, &nodes, expected)?;
        if assignment.partition_index != expected_index {
            let message = "partitions should be a consecutive 0-based integer sequence";
            return Err(EntryError::new(ResponseError::InvalidReplicaAssignment, message));
        }
        partitions.push(assigned);
    }
    Ok(partitions)
}

/// Builds the creation request for an automatically created topic.
fn automatic_topic(name: &str, config: &BrokerConfig) -> CreatableTopic {
    let (partitions, replication_factor) = match name {
        CONSUMER_OFFSETS => (config.offsets_topic_num_partitions, config.offsets_topic_replication_factor),
        SHARE_STATE => (
            config.share_coordinator_state_topic_num_partitions,
            config.share_coordinator_state_topic_replication_factor,
        ),
        TRANSACTION_STATE => {
            (config.transaction_state_log_num_partitions, config.transaction_state_log_replication_factor)
        }
        _ => (config.num_partitions, -1),
    };
    CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(partitions)
        .with_replication_factor(replication_factor)
}

fn create_command(id: Uuid, name: &str, new_topic: NewTopic) -> Command {
    Command::CreateTopic {
        id,
        name: name.to_owned(),
        configs: new_topic.configs,
        partitions: new_topic.partitions,
    }
}

/// Applies a planned creation to the draft, so that the next topic of the same request sees it.
fn apply_create(draft: &mut Draft, command: &Command) -> Arc<Topic> {
    let Command::CreateTopic { name, .. } = command else { unreachable!("only creations come here") };
    draft.apply(command);
    Arc::clone(draft.state.topic(name).expect("just created"))
}

fn duplicate_row(name: &TopicName) -> CreatableTopicResult {
    failed_row(name, &EntryError::new(ResponseError::InvalidRequest, "Duplicate topic name."))
}

fn failed_row(name: &TopicName, error: &EntryError) -> CreatableTopicResult {
    CreatableTopicResult::default()
        .with_name(name.clone())
        .with_error_code(error.code.code())
        .with_error_message(message(error))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_configs(Some(Vec::new()))
}

/// Caches the previous topic's config entries for the response. Most topics in a request have the same
/// configs, and each has about thirty entries.
#[derive(Default)]
struct ResponseConfigCache {
    last: Option<(Arc<ConfigMap>, Vec<CreatableTopicConfigs>)>,
}

impl ResponseConfigCache {
    fn get_or_build(
        &mut self,
        configs: &Arc<ConfigMap>,
        layers: &BrokerLayers,
    ) -> Vec<CreatableTopicConfigs> {
        match &self.last {
            Some((known, rows)) if known == configs => rows.clone(),
            _ => {
                let rows = response_configs(configs, layers);
                self.last = Some((Arc::clone(configs), rows.clone()));
                rows
            }
        }
    }
}

fn created_row(
    topic: &Topic,
    layers: &BrokerLayers,
    config_cache: &mut ResponseConfigCache,
) -> CreatableTopicResult {
    let count = |number: usize| i32::try_from(number).unwrap_or(i32::MAX);
    let replicas = topic.partitions.first().map_or(0, |partition| partition.replicas.len());
    CreatableTopicResult::default()
        .with_name(TopicName(text(&topic.name)))
        .with_topic_id(topic.id)
        .with_error_message(None)
        .with_num_partitions(count(topic.partitions.len()))
        .with_replication_factor(i16::try_from(replicas).unwrap_or(i16::MAX))
        .with_configs(Some(config_cache.get_or_build(&topic.configs, layers)))
}

fn response_configs(configs: &ConfigMap, layers: &BrokerLayers) -> Vec<CreatableTopicConfigs> {
    let row = |definition| {
        let chain = topic_values_by_precedence(definition, configs, layers);
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(definition.name))
            .with_value(Some(StrBytes::from_string(topic_value(definition, configs, layers))))
            .with_read_only(false)
            .with_config_source(chain.first().map_or(Source::Default, |first| first.source) as i8)
            .with_is_sensitive(definition.is_sensitive())
    };
    topic_configs().iter().map(row).collect()
}
