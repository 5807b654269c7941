//! DescribeConfigs, versions 1 to 4. Reports every config that Kafka 4.4.0 knows, with its value and its
//! source.
//!
//! Any node can describe a topic. A broker's configs are available only from that broker, because no other
//! node knows its startup settings. A broker has one logger, whose level is set at startup.

use std::collections::BTreeSet;

use chronik_net::codec::{EncodeError, RequestHeader, Response, ResponseFrame, encode_configs_in_steps};
use chronik_net::rt::executor::yield_now;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;
use tracing::level_filters::LevelFilter;

use crate::config::definition::{ConfigDefinition, UpdateMode};
use crate::config::layers::{
    BrokerLayers, ConfigMap, Source, SourcedValue, topic_value, topic_values_by_precedence,
};
use crate::config::tables::{broker_configs, client_metrics_configs, group_configs, topic_configs};
use crate::handlers::quotas::QuotaMeter;
use crate::metadata::controller::configs::{
    RESOURCE_BROKER, RESOURCE_CLIENT_METRICS, RESOURCE_GROUP, RESOURCE_TOPIC,
};
use crate::metadata::names::check_topic_name;
use crate::metadata::snapshot::Snapshot;

/// Kafka's resource type for broker loggers, whose configs cannot be changed in chronik.
pub(crate) const RESOURCE_BROKER_LOGGER: i8 = 8;

/// Kafka's config source for logger levels.
const SOURCE_BROKER_LOGGER: i8 = 6;

/// Number of resources that one request may describe in addition to the cluster's topics. Any name is a group with configs.
const OTHER_RESOURCES_MAX: usize = 10_000;

/// This config is always reported as `false`, because an unclean election happens only on request.
const UNCLEAN_ELECTION_CONFIG: &str = "unclean.leader.election.enable";

/// Handles a DescribeConfigs request.
#[must_use]
pub fn describe_configs(snapshot: &Snapshot, request: &DescribeConfigsRequest) -> DescribeConfigsResponse {
    DescribeConfigsResponse::default().with_results(results(snapshot, request).collect())
}

/// Like [`describe_configs`], but encodes one resource at a time and yields, because tools describe thousands of topics in
/// one request. `denied` is the response for the resources that the client may not see, which follow the others.
pub(crate) async fn respond_in_steps(
    snapshot: &Snapshot,
    (header, request): (&RequestHeader, &DescribeConfigsRequest),
    denied: Option<Response>,
    meter: &QuotaMeter,
) -> Result<ResponseFrame, EncodeError> {
    let allowed = results(snapshot, request);
    let denied = match denied {
        Some(Response::DescribeConfigs(response)) => response.results,
        _ => Vec::new(),
    };
    let results = (allowed.len() + denied.len(), allowed.chain(denied));
    encode_configs_in_steps(header, results, || meter.throttle_ms(), yield_now).await
}

fn results(
    snapshot: &Snapshot,
    request: &DescribeConfigsRequest,
) -> impl ExactSizeIterator<Item = DescribeConfigsResult> {
    // Describe a repeated resource only once, so that a small request cannot produce a million listings.
    let mut seen = BTreeSet::new();
    let distinct = request.resources.iter().filter(move |resource| {
        let keys: Option<Vec<&str>> =
            resource.configuration_keys.as_ref().map(|keys| keys.iter().map(|key| &**key).collect());
        seen.insert((resource.resource_type, &*resource.resource_name, keys))
    });
    let (mut described_count, limit) = (0, snapshot.topics.len() + OTHER_RESOURCES_MAX);
    Vec::from_iter(distinct).into_iter().map(move |resource| {
        let row = DescribeConfigsResult::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        let described = match described_count < limit {
            true => describe(snapshot, request, resource),
            false => {
                let message =
                    format!("A request describes at most {limit} resources. Send the others separately.");
                Err((ResponseError::InvalidRequest, message))
            }
        };
        described_count += usize::from(described.is_ok());
        match described {
            Ok(configs) => row.with_error_message(None).with_configs(configs),
            Err((code, message)) => {
                row.with_error_code(code.code()).with_error_message(Some(StrBytes::from_string(message)))
            }
        }
    })
}

type DescribeResult = Result<Vec<DescribeConfigsResourceResult>, (ResponseError, String)>;

fn describe(
    snapshot: &Snapshot,
    request: &DescribeConfigsRequest,
    resource: &DescribeConfigsResource,
) -> DescribeResult {
    let selection = Selection {
        keys: resource.configuration_keys.as_ref().filter(|keys| !keys.is_empty()),
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let invalid = |message: String| Err((ResponseError::InvalidRequest, message));
    match (resource.resource_type, &*resource.resource_name) {
        (RESOURCE_TOPIC, name) => {
            check_topic_name(name).map_err(|e| (ResponseError::InvalidTopicException, e.to_string()))?;
            let Some(topic) = snapshot.topic(name) else {
                let message = "This server does not host this topic-partition.".to_owned();
                return Err((ResponseError::UnknownTopicOrPartition, message));
            };
            Ok(selection.describe_topic(&topic.overrides, &snapshot.layers))
        }
        (RESOURCE_BROKER, "") => Ok(selection.describe_cluster_defaults(&snapshot.layers)),
        (RESOURCE_BROKER, name) if name.parse() == Ok(snapshot.node.0) => {
            Ok(selection.describe_broker(&snapshot.layers))
        }
        (RESOURCE_BROKER, name) => invalid(format!(
            "Unexpected broker id, expected {} or empty string, but received {name}",
            snapshot.node
        )),
        (RESOURCE_BROKER_LOGGER, name) if name.parse() == Ok(snapshot.node.0) => {
            Ok(selection.describe_loggers())
        }
        (RESOURCE_BROKER_LOGGER, name) => {
            invalid(format!("Unexpected broker id, expected {} but received {name}", snapshot.node))
        }
        (RESOURCE_GROUP, "") => invalid("Group name must not be empty".to_owned()),
        (RESOURCE_GROUP, name) => {
            let overrides = snapshot.groups.configs.get(name).cloned().unwrap_or_default();
            Ok(selection.describe_group_or_subscription(
                group_configs(),
                Source::Group,
                &overrides,
                &snapshot.layers,
            ))
        }
        (RESOURCE_CLIENT_METRICS, "") => {
            invalid("Client metrics subscription name must not be empty".to_owned())
        }
        (RESOURCE_CLIENT_METRICS, name) => {
            let overrides = snapshot.subscriptions.configs.get(name).cloned().unwrap_or_default();
            Ok(selection.describe_group_or_subscription(
                client_metrics_configs(),
                Source::ClientMetrics,
                &overrides,
                &snapshot.layers,
            ))
        }
        (kind, _) => invalid(format!("Resource type {kind} is not supported by this broker.")),
    }
}

struct Selection<'a> {
    keys: Option<&'a Vec<StrBytes>>,
    synonyms: bool,
    documentation: bool,
}

impl Selection<'_> {
    fn includes(&self, name: &str) -> bool {
        self.keys.is_none_or(|keys| keys.iter().any(|key| &**key == name))
    }

    fn describe_topic(
        &self,
        overrides: &ConfigMap,
        layers: &BrokerLayers,
    ) -> Vec<DescribeConfigsResourceResult> {
        let wanted = topic_configs().iter().filter(|definition| self.includes(definition.name));
        wanted
            .map(|definition| {
                let value = Some(topic_value(definition, overrides, layers));
                self.row(definition, value, topic_values_by_precedence(definition, overrides, layers), false)
            })
            .collect()
    }

    /// Reports the configs of a group or a subscription. `source` is the source of the values in `overrides`.
    fn describe_group_or_subscription(
        &self,
        definitions: &'static [ConfigDefinition],
        source: Source,
        overrides: &ConfigMap,
        layers: &BrokerLayers,
    ) -> Vec<DescribeConfigsResourceResult> {
        let wanted = definitions.iter().filter(|definition| self.includes(definition.name));
        wanted
            .map(|definition| {
                let mut synonym_chain = topic_values_by_precedence(definition, overrides, layers);
                synonym_chain
                    .iter_mut()
                    .filter(|entry| entry.source == Source::Topic)
                    .for_each(|entry| entry.source = source);
                self.row(definition, Some(topic_value(definition, overrides, layers)), synonym_chain, false)
            })
            .collect()
    }

    fn describe_broker(&self, layers: &BrokerLayers) -> Vec<DescribeConfigsResourceResult> {
        let wanted = broker_configs().iter().filter(|definition| self.includes(definition.name));
        wanted
            .map(|definition| {
                let read_only = definition.update_mode == UpdateMode::ReadOnly;
                self.row(
                    definition,
                    layers.value_without_synonyms(definition.name),
                    layers.values_by_precedence(definition.name),
                    read_only,
                )
            })
            .collect()
    }

    /// Reports the most verbose level at which any part of this node logs.
    fn describe_loggers(&self) -> Vec<DescribeConfigsResourceResult> {
        let level = LevelFilter::current().into_level().map_or("OFF", |level| level.as_str());
        let root = DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_static_str("root"))
            .with_value(Some(StrBytes::from_static_str(level)))
            .with_read_only(true)
            .with_config_source(SOURCE_BROKER_LOGGER)
            .with_documentation(None);
        Some(root).filter(|root| self.includes(&root.name)).into_iter().collect()
    }

    /// Reports only the configs that are set cluster-wide.
    fn describe_cluster_defaults(&self, layers: &BrokerLayers) -> Vec<DescribeConfigsResourceResult> {
        let set = broker_configs().iter().filter(|definition| layers.cluster.contains_key(definition.name));
        set.filter(|definition| self.includes(definition.name))
            .map(|definition| {
                let synonym_chain = layers.values_by_precedence(definition.name);
                let synonym_chain = synonym_chain
                    .into_iter()
                    .filter(|entry| entry.source == Source::DynamicDefault)
                    .collect();
                let value = layers.cluster.get(definition.name).cloned();
                self.row(definition, value, synonym_chain, definition.update_mode == UpdateMode::ReadOnly)
            })
            .collect()
    }

    fn row(
        &self,
        definition: &'static ConfigDefinition,
        value: Option<String>,
        synonym_chain: Vec<SourcedValue>,
        read_only: bool,
    ) -> DescribeConfigsResourceResult {
        let redact = |value: String| match definition.is_sensitive() {
            true => None,
            false if definition.name == UNCLEAN_ELECTION_CONFIG => Some(StrBytes::from_static_str("false")),
            false => Some(StrBytes::from_string(value)),
        };
        let source = synonym_chain.first().map_or(Source::Default, |first| first.source);
        let synonym = |entry: SourcedValue| {
            DescribeConfigsSynonym::default()
                .with_name(StrBytes::from_static_str(entry.name))
                .with_value(redact(entry.value))
                .with_source(entry.source as i8)
        };
        let synonyms =
            if self.synonyms { synonym_chain.into_iter().map(synonym).collect() } else { Vec::new() };
        let documentation = self.documentation && !definition.documentation.is_empty();
        DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_static_str(definition.name))
            .with_value(value.and_then(redact))
            .with_read_only(read_only)
            .with_config_source(source as i8)
            .with_is_sensitive(definition.is_sensitive())
            .with_synonyms(synonyms)
            .with_config_type(definition.kind.config_type_id())
            .with_documentation(documentation.then(|| StrBytes::from_static_str(definition.documentation)))
    }
}
