//! AlterConfigs and IncrementalAlterConfigs for topics, groups, client metrics subscriptions, one broker or all
//! brokers.

use std::collections::{BTreeMap, BTreeSet};

use chronik_core_config::broker::check_dynamic;
use chronik_core_config::definition::{ConfigDefinition, ConfigError, Kind, split_list};
use chronik_core_config::layers::{BrokerLayers, ConfigMap, topic_value};
use chronik_core_config::tables::{broker_config, client_metrics_config, group_config, topic_config};
use chronik_core_config::topic::{check_consistency, check_topic_config};
use chronik_core_config::{group, tiering};
use chronik_wal_format::types::NodeId;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse as IncrementalRow;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::{Controller, EntryError, Plan, PlanContext, REQUEST_CONFIG_BYTES_MAX, unsupported_config_error};
use crate::client_metrics;
use crate::command::{CLIENT_METRICS, Command, ConfigScope, GROUPS};
use crate::groups::CONFIGURED_GROUPS_MAX;
use crate::mirror::SYNCED_CONFIGS;
use crate::names::is_internal;
use crate::state::MetadataState;

/// Resource type of a topic.
pub const RESOURCE_TOPIC: i8 = 2;
/// Resource type of a broker; the empty name means all brokers.
pub const RESOURCE_BROKER: i8 = 4;
/// Resource type of a client metrics subscription.
pub const RESOURCE_CLIENT_METRICS: i8 = 16;
/// Resource type of a group.
pub const RESOURCE_GROUP: i8 = 32;

/// The configs of a group or subscription that has none.
static NO_CONFIGS: ConfigMap = ConfigMap::new();

/// An operation on one config.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Set,
    Delete,
    Append,
    Subtract,
}

struct Alteration<'a> {
    name: &'a str,
    operation: Operation,
    value: Option<&'a str>,
}

/// One resource of an AlterConfigs or IncrementalAlterConfigs request.
struct Resource<'a> {
    kind: i8,
    name: &'a str,
    /// True for the legacy AlterConfigs, which removes every config that the request does not list.
    is_full_replacement: bool,
    alterations: Result<Vec<Alteration<'a>>, EntryError>,
}

impl Controller {
    /// Plans AlterConfigs, versions 0 to 2. Each resource gets exactly the listed configs.
    pub fn plan_alter_configs(
        &mut self,
        request: &AlterConfigsRequest,
        context: &PlanContext<'_>,
    ) -> Plan<AlterConfigsResponse> {
        let resources = request.resources.iter().map(|resource| Resource {
            kind: resource.resource_type,
            name: &resource.resource_name,
            is_full_replacement: true,
            alterations: Ok(resource
                .configs
                .iter()
                .map(|config| Alteration {
                    name: &config.name,
                    operation: Operation::Set,
                    value: config.value.as_deref(),
                })
                .collect()),
        });
        let (commands, errors) = self.plan_resources(resources.collect(), context);
        let rows = request.resources.iter().zip(errors).map(|(resource, error)| {
            AlterConfigsResourceResponse::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(error.as_ref().map_or(0, |error| error.code.code()))
                .with_error_message(error.map(|error| StrBytes::from_string(error.message)))
        });
        let response = AlterConfigsResponse::default().with_responses(rows.collect());
        let commands = if request.validate_only { Vec::new() } else { commands };
        self.finish_request(commands, response, Vec::new(), context.request)
    }

    /// Plans IncrementalAlterConfigs, versions 0 to 1: SET, DELETE, APPEND, SUBTRACT.
    pub fn plan_incremental_alter_configs(
        &mut self,
        request: &IncrementalAlterConfigsRequest,
        context: &PlanContext<'_>,
    ) -> Plan<IncrementalAlterConfigsResponse> {
        let resources = request.resources.iter().map(|resource| Resource {
            kind: resource.resource_type,
            name: &resource.resource_name,
            is_full_replacement: false,
            alterations: resource
                .configs
                .iter()
                .map(|config| {
                    let operation = parse_operation(config.config_operation)?;
                    Ok(Alteration { name: &config.name, operation, value: config.value.as_deref() })
                })
                .collect(),
        });
        let (commands, errors) = self.plan_resources(resources.collect(), context);
        let rows = request.resources.iter().zip(errors).map(|(resource, error)| {
            IncrementalRow::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_error_code(error.as_ref().map_or(0, |error| error.code.code()))
                .with_error_message(error.map(|error| StrBytes::from_string(error.message)))
        });
        let response = IncrementalAlterConfigsResponse::default().with_responses(rows.collect());
        let commands = if request.validate_only { Vec::new() } else { commands };
        self.finish_request(commands, response, Vec::new(), context.request)
    }

    fn plan_resources(
        &self,
        resources: Vec<Resource<'_>>,
        context: &PlanContext<'_>,
    ) -> (Vec<Command>, Vec<Option<EntryError>>) {
        let mut counts: BTreeMap<(i8, &str), usize> = BTreeMap::new();
        resources.iter().for_each(|r| *counts.entry((r.kind, r.name)).or_default() += 1);
        let mut bytes_left = REQUEST_CONFIG_BYTES_MAX;
        let (mut commands, mut errors) = (Vec::new(), Vec::new());
        let configured = &self.speculative.group_configs;
        let mut group_count = configured.len();
        let mut subscription_count = self.speculative.subscriptions.len();
        for resource in &resources {
            let is_new_group = resource.kind == RESOURCE_GROUP && !configured.contains_key(resource.name);
            group_count += usize::from(is_new_group);
            let is_new_subscription = resource.kind == RESOURCE_CLIENT_METRICS
                && !self.speculative.subscriptions.contains_key(resource.name);
            let planned = match counts[&(resource.kind, resource.name)] {
                1 if is_new_group && group_count > CONFIGURED_GROUPS_MAX => Err(EntryError::new(
                    ResponseError::PolicyViolation,
                    format!("At most {CONFIGURED_GROUPS_MAX} groups may have configs."),
                )),
                1 => plan_resource(resource, &self.speculative, &context.snapshot.layers, &mut bytes_left),
                _ => Err(invalid_request("Each resource must appear at most once.")),
            };
            let planned = planned.and_then(|command| {
                if is_new_subscription && command.is_some() {
                    client_metrics::check_new(resource.name, subscription_count)?;
                    subscription_count += 1;
                }
                Ok(command)
            });
            match planned {
                Ok(command) => {
                    commands.extend(command);
                    errors.push(None);
                }
                Err(error) => errors.push(Some(error)),
            }
        }
        (commands, errors)
    }
}

fn invalid_request(message: impl Into<String>) -> EntryError {
    EntryError::new(ResponseError::InvalidRequest, message)
}

fn parse_operation(number: i8) -> Result<Operation, EntryError> {
    Ok(match number {
        0 => Operation::Set,
        1 => Operation::Delete,
        2 => Operation::Append,
        3 => Operation::Subtract,
        other => return Err(invalid_request(format!("Unknown operation type id {other}"))),
    })
}

fn config_error(error: &ConfigError) -> EntryError {
    let code = match error {
        ConfigError::ReadOnly { .. } | ConfigError::OneBrokerOnly { .. } => ResponseError::InvalidRequest,
        _ => ResponseError::InvalidConfig,
    };
    EntryError::new(code, error.to_string())
}

/// Returns the command for one resource, or `None` if nothing changes.
fn plan_resource(
    resource: &Resource<'_>,
    state: &MetadataState,
    layers: &BrokerLayers,
    bytes_left: &mut usize,
) -> Result<Option<Command>, EntryError> {
    let alterations = resource.alterations.as_ref().map_err(EntryError::clone)?;
    validate_alterations(alterations, bytes_left)?;
    let (scope, current) = find_resource(resource, state)?;
    let mut changes = BTreeMap::new();
    if resource.is_full_replacement {
        let listed_names: BTreeSet<&str> = alterations.iter().map(|alteration| alteration.name).collect();
        let removed = current.keys().filter(|name| !listed_names.contains(name.as_str()));
        changes.extend(removed.map(|name| (name.clone(), None)));
    }
    for alteration in alterations {
        let value = altered_value(alteration, &scope, current, layers)?;
        if let Some(message) =
            value.as_ref().and_then(|value| unsupported_config_error(state, alteration.name, value))
        {
            return Err(EntryError::new(ResponseError::InvalidConfig, message));
        }
        changes.insert(alteration.name.to_owned(), value);
    }
    if matches!(scope, ConfigScope::Topic(_)) && is_internal(resource.name) {
        protect_cleanup_policy(resource.is_full_replacement, &mut changes)?;
        if changes.get("write.caching").is_some_and(|value| value.as_deref() == Some("true")) {
            let message = "write.caching cannot be turned on for an internal topic";
            return Err(EntryError::new(ResponseError::InvalidConfig, message));
        }
    }
    changes.retain(|name, value| current.get(name) != value.as_ref());
    if matches!(&scope, ConfigScope::Topic(id) if state.mirrors().is_mirror(id))
        && let Some(name) = changes.keys().find(|name| SYNCED_CONFIGS.contains(&name.as_str()))
    {
        let message = format!(
            "{name} of a mirror topic follows its source. Change it there, or after `mirror promote`."
        );
        return Err(EntryError::new(ResponseError::PolicyViolation, message));
    }
    if changes.contains_key("cleanup.policy")
        && state.topic(resource.name).is_some_and(|topic| state.is_registry_topic(topic))
    {
        return Err(EntryError::new(ResponseError::PolicyViolation, crate::registry::OWNED_REASON));
    }
    let mut new_configs = current.clone();
    for (name, value) in &changes {
        match value {
            Some(value) => new_configs.insert(name.clone(), value.clone()),
            None => new_configs.remove(name),
        };
    }
    if matches!(scope, ConfigScope::Topic(_)) {
        check_consistency(&new_configs)
            .and_then(|()| {
                tiering::check_change(
                    current,
                    &new_configs,
                    layers,
                    super::tiering_blocked_reason(state, layers),
                )
            })
            .map_err(|error| config_error(&error))?;
    }
    if matches!(scope, ConfigScope::Group(_)) {
        group::check_consistency(&new_configs, layers).map_err(|error| config_error(&error))?;
    }
    Ok((!changes.is_empty()).then_some(Command::ChangeConfigs { scope, changes }))
}

fn validate_alterations(alterations: &[Alteration<'_>], bytes_left: &mut usize) -> Result<(), EntryError> {
    let mut seen = BTreeSet::new();
    for alteration in alterations {
        if !seen.insert(alteration.name) {
            return Err(invalid_request(format!("Error due to duplicate config keys : {}", alteration.name)));
        }
        if alteration.value.is_none() && alteration.operation != Operation::Delete {
            return Err(invalid_request(format!("Null value not supported for : {}", alteration.name)));
        }
        let bytes = alteration.value.map_or(0, str::len);
        *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| {
            let message = "The total size of the config values in this request is too large.";
            EntryError::new(ResponseError::PolicyViolation, message)
        })?;
    }
    Ok(())
}

/// Returns a resource's config scope and its current config values.
fn find_resource<'a>(
    resource: &Resource<'_>,
    state: &'a MetadataState,
) -> Result<(ConfigScope, &'a ConfigMap), EntryError> {
    match (resource.kind, resource.name) {
        (RESOURCE_TOPIC, name) => match state.topic(name) {
            Some(topic) => Ok((ConfigScope::Topic(topic.id), &topic.configs)),
            None => Err(EntryError::new(
                ResponseError::UnknownTopicOrPartition,
                format!("The topic '{name}' does not exist."),
            )),
        },
        (RESOURCE_BROKER, "") => Ok((ConfigScope::Cluster, state.cluster_configs())),
        (RESOURCE_BROKER, name) => {
            let node: i32 = name
                .parse()
                .map_err(|_| invalid_request(format!("Node id must be an integer, but it is: {name}")))?;
            let node = NodeId(node);
            if !state.brokers().contains_key(&node) {
                let message = format!("No broker with id {node} found.");
                return Err(EntryError::new(ResponseError::BrokerIdNotRegistered, message));
            }
            Ok((ConfigScope::Broker(node), state.broker_configs_ref(node)))
        }
        (RESOURCE_GROUP, name) => Ok((ConfigScope::Group(name.to_owned()), find_group_configs(name, state)?)),
        (RESOURCE_CLIENT_METRICS, _) if state.feature_level(CLIENT_METRICS) == 0 => Err(invalid_request(
            "Client metrics subscriptions can be created once every node of the cluster has been upgraded and is up.",
        )),
        (RESOURCE_CLIENT_METRICS, name) => {
            let configs = state.subscriptions.get(name).map_or(&NO_CONFIGS, |configs| configs);
            Ok((ConfigScope::ClientMetrics(name.to_owned()), configs))
        }
        (kind, _) => Err(invalid_request(format!("Resource type {kind} is not supported by this broker."))),
    }
}

/// Returns the configs that are set for a group.
fn find_group_configs<'a>(name: &str, state: &'a MetadataState) -> Result<&'a ConfigMap, EntryError> {
    match state.group_configs.get(name) {
        Some(configs) => Ok(configs),
        None if name.is_empty() => Err(invalid_request("Default group resources are not allowed.")),
        None if state.feature_level(GROUPS) == 0 => Err(invalid_request(
            "Group configs can be set once every node of the cluster has been upgraded and is up.",
        )),
        None => Ok(&NO_CONFIGS),
    }
}

/// Returns the config's new value, or `None` to remove it.
fn altered_value(
    alteration: &Alteration<'_>,
    scope: &ConfigScope,
    current: &ConfigMap,
    layers: &BrokerLayers,
) -> Result<Option<String>, EntryError> {
    let is_topic_config = matches!(scope, ConfigScope::Topic(_));
    let definition = match scope {
        ConfigScope::Topic(_) => topic_config(alteration.name),
        ConfigScope::Group(_) => group_config(alteration.name),
        ConfigScope::ClientMetrics(_) => client_metrics_config(alteration.name),
        ConfigScope::Broker(_) | ConfigScope::Cluster => broker_config(alteration.name),
    };
    let is_cluster_wide = *scope == ConfigScope::Cluster;
    if alteration.operation == Operation::Delete {
        // Kafka never rejects the removal of a config, not even of one that cannot be set (checked with
        // 4.3.1).
        return Ok(None);
    }
    let definition = definition.map_err(|error| match scope {
        ConfigScope::ClientMetrics(_) => invalid_request(error.to_string()),
        _ => config_error(&error),
    })?;
    let requested_value = alteration.value.unwrap_or_default();
    let value = match alteration.operation {
        Operation::Append | Operation::Subtract => {
            let current_list = current_value(definition, is_topic_config, current, layers);
            merged_list(definition, alteration.operation, &current_list, requested_value)?
        }
        Operation::Set | Operation::Delete => requested_value.to_owned(),
    };
    if matches!(scope, ConfigScope::Group(_)) {
        return group::check_group_config(definition.name, &value, layers)
            .map(Some)
            .map_err(|error| config_error(&error));
    }
    if matches!(scope, ConfigScope::ClientMetrics(_)) {
        return client_metrics::check(definition.name, &value).map(Some);
    }
    let checked = match is_topic_config {
        true => check_topic_config(definition.name, &value),
        false => check_dynamic(definition.name, &value, is_cluster_wide),
    };
    checked.map(Some).map_err(|error| match (&error, is_topic_config) {
        // For a bad value, Kafka returns INVALID_REQUEST if it is a broker config, and INVALID_CONFIG only if
        // it is a topic config (checked with 4.3.1).
        (ConfigError::BadValue { .. }, false) => invalid_request(error.to_string()),
        _ => config_error(&error),
    })
}

fn current_value(
    definition: &'static ConfigDefinition,
    is_topic_config: bool,
    current: &ConfigMap,
    layers: &BrokerLayers,
) -> String {
    match (is_topic_config, current.get(definition.name)) {
        (_, Some(value)) => value.clone(),
        (true, None) => topic_value(definition, current, layers),
        (false, None) => layers.effective(definition.name).unwrap_or_default(),
    }
}

fn merged_list(
    definition: &ConfigDefinition,
    operation: Operation,
    current_list: &str,
    requested_value: &str,
) -> Result<String, EntryError> {
    if definition.kind != Kind::List {
        let verb = if operation == Operation::Append { "APPEND to" } else { "SUBTRACT from" };
        let message = format!("Can't {verb} key {} because its type is not LIST.", definition.name);
        return Err(EntryError::new(ResponseError::InvalidConfig, message));
    }
    let mut items = split_list(current_list);
    let requested_value = split_list(requested_value);
    match operation {
        Operation::Subtract => {
            let removed = BTreeSet::from_iter(requested_value);
            items.retain(|item| !removed.contains(item));
        }
        _ => {
            let mut present: BTreeSet<&str> = items.iter().copied().collect();
            items.extend(requested_value.into_iter().filter(|item| present.insert(item)));
        }
    }
    Ok(items.join(","))
}

/// Prevents changes to the `cleanup.policy` of an internal topic, which the coordinators rely on.
fn protect_cleanup_policy(
    replace: bool,
    changes: &mut BTreeMap<String, Option<String>>,
) -> Result<(), EntryError> {
    match changes.get("cleanup.policy") {
        None => Ok(()),
        Some(None) if replace => {
            changes.remove("cleanup.policy");
            Ok(())
        }
        Some(_) => Err(EntryError::new(
            ResponseError::InvalidConfig,
            "cleanup.policy of an internal topic is set by the broker",
        )),
    }
}
