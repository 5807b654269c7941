//! Client metrics subscriptions (KIP-714): validation of their configs, and the metrics that they request from
//! a client. Pure. Shard 0 compiles the subscriptions when they change, and every shard reads them from the
//! snapshot.
//!
//! Invariant: every stored value has passed [`check`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use chronik_core_config::definition::split_list;
use chronik_core_config::layers::ConfigMap;
use chronik_core_config::tables::client_metrics_config;
use kafka_protocol::error::ResponseError;
use regex::bytes::{Regex, RegexBuilder};

use crate::controller::EntryError;

/// Maximum number of subscriptions. A shard matches each new client against all of them.
pub const SUBSCRIPTIONS_MAX: usize = 100;
/// Maximum length of a subscription's name, in bytes. The same as for a topic.
const NAME_BYTES_MAX: usize = 249;
/// Maximum length of a config value, in bytes. This is enough for about a hundred complete metric names.
const VALUE_BYTES_MAX: usize = 8 << 10;
/// Maximum size of a compiled pattern, in bytes. It bounds the time that a shard spends on one match.
const PATTERN_COMPILED_BYTES_MAX: usize = 64 << 10;
/// Kafka's range of `interval.ms`.
const INTERVAL_RANGE_MS: RangeInclusive<u32> = 100..=3_600_000;
/// The default of `interval.ms`. As in Kafka, no client gets a longer interval.
const INTERVAL_DEFAULT_MS: u32 = 300_000;
/// The element of `metrics` that requests every metric.
const ALL_METRICS: &str = "*";

/// The properties of a client that `match` can test.
pub const PROPERTIES: [&str; 6] = [
    "client_instance_id",
    "client_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

/// A client's values of the [`PROPERTIES`], in the same order.
pub type ClientProperties = [String; PROPERTIES.len()];

/// The configs of each subscription, by name. No entry is empty.
pub type SubscriptionConfigs = BTreeMap<String, Arc<ConfigMap>>;

/// All subscriptions of the cluster.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// The configs as they were set.
    pub configs: Arc<SubscriptionConfigs>,
    compiled: BTreeMap<Arc<ConfigMap>, Arc<Subscription>>,
}

#[derive(Debug)]
struct Subscription {
    prefixes: Vec<Arc<str>>,
    interval_ms: u32,
    /// The patterns, by position in [`PROPERTIES`].
    patterns: BTreeMap<usize, Regex>,
}

/// The metrics that one client is to push, and how often.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selection {
    /// Sorted, and no element is a prefix of another. The empty prefix selects every metric.
    prefixes: Vec<Arc<str>>,
    /// Time between two pushes.
    pub interval_ms: u32,
}

impl Subscriptions {
    /// Compiles `configs`, reusing the subscriptions of `self` that have not changed.
    #[must_use]
    pub fn with_configs(&self, configs: &Arc<SubscriptionConfigs>) -> Self {
        let compile = |subscription_configs: &Arc<ConfigMap>| {
            let cached = self.compiled.get(subscription_configs).cloned();
            Some((
                subscription_configs.clone(),
                cached.or_else(|| Subscription::compile(subscription_configs).map(Arc::new))?,
            ))
        };
        Self { configs: configs.clone(), compiled: configs.values().filter_map(compile).collect() }
    }

    /// Combines the subscriptions that match a client: all their metrics, at the shortest interval.
    #[must_use]
    pub fn select(&self, client: &ClientProperties) -> Selection {
        let mut selection = Selection { prefixes: Vec::new(), interval_ms: INTERVAL_DEFAULT_MS };
        for subscription in self.compiled.values() {
            if subscription
                .patterns
                .iter()
                .all(|(property_index, pattern)| pattern.is_match(client[*property_index].as_bytes()))
            {
                selection.prefixes.extend_from_slice(&subscription.prefixes);
                selection.interval_ms = selection.interval_ms.min(subscription.interval_ms);
            }
        }
        selection.prefixes.sort_unstable();
        selection.prefixes.dedup_by(|longer, shorter| longer.starts_with(&**shorter));
        selection
    }
}

impl Subscription {
    /// Returns `None` if this build cannot compile a stored pattern. The subscription then matches no client.
    fn compile(configs: &ConfigMap) -> Option<Self> {
        let text = |name: &str| configs.get(name).map_or("", String::as_str);
        let prefix = |name: &str| Arc::from(if name == ALL_METRICS { "" } else { name });
        Some(Self {
            prefixes: split_list(text("metrics")).into_iter().map(prefix).collect(),
            interval_ms: text("interval.ms").parse().unwrap_or(INTERVAL_DEFAULT_MS),
            patterns: compile_patterns(text("match")).ok()?,
        })
    }
}

impl Selection {
    /// Returns the name prefixes as GetTelemetrySubscriptions lists them.
    pub fn requested(&self) -> impl Iterator<Item = &str> {
        self.prefixes.iter().map(|prefix| if prefix.is_empty() { ALL_METRICS } else { prefix })
    }

    /// Whether no metric is requested.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Whether the metric `name` is requested.
    #[must_use]
    pub fn includes(&self, name: &str) -> bool {
        let end = self.prefixes.partition_point(|prefix| **prefix <= *name);
        self.prefixes[..end].last().is_some_and(|prefix| name.starts_with(&**prefix))
    }
}

/// Checks that a subscription called `name` may be added to `count` others.
pub(crate) fn check_new(name: &str, count: usize) -> Result<(), EntryError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) {
        let message = format!("Subscription name can't be empty or longer than {NAME_BYTES_MAX} bytes");
        return Err(EntryError::new(ResponseError::InvalidRequest, message));
    }
    if count >= SUBSCRIPTIONS_MAX {
        let message = format!("At most {SUBSCRIPTIONS_MAX} client metrics subscriptions may exist.");
        return Err(EntryError::new(ResponseError::PolicyViolation, message));
    }
    Ok(())
}

/// Validates one value and returns it in normalized form. The error codes are Kafka's.
pub(crate) fn check(name: &str, value: &str) -> Result<String, EntryError> {
    let invalid_request = |message| EntryError::new(ResponseError::InvalidRequest, message);
    let invalid_config = |message| EntryError::new(ResponseError::InvalidConfig, message);
    let definition = client_metrics_config(name).map_err(|error| invalid_request(error.to_string()))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(invalid_config(format!("The value of {name} is longer than {VALUE_BYTES_MAX} bytes")));
    }
    let value = definition.check(value).map_err(|error| invalid_config(error.to_string()))?;
    if name == "interval.ms" && !value.parse().is_ok_and(|interval| INTERVAL_RANGE_MS.contains(&interval)) {
        let (shortest, longest) = INTERVAL_RANGE_MS.into_inner();
        return Err(invalid_request(format!(
            "Invalid value {value} for {name}, interval must be between {shortest} and {longest} (1 hour)"
        )));
    }
    if name == "match" {
        compile_patterns(&value).map_err(invalid_config)?;
    }
    Ok(value)
}

/// Compiles the value of `match`.
fn compile_patterns(value: &str) -> Result<BTreeMap<usize, Regex>, String> {
    let mut patterns = BTreeMap::new();
    for condition in split_list(value) {
        let illegal = |reason: String| format!("Illegal client matching pattern: {condition}: {reason}");
        let parts = condition.split_once('=').filter(|(_, pattern)| !pattern.is_empty());
        let (property, pattern) = parts.ok_or_else(|| illegal("expected PROPERTY=PATTERN".to_owned()))?;
        let property_index = PROPERTIES.iter().position(|known| *known == property.trim());
        let property_index = property_index
            .ok_or_else(|| illegal(format!("the property must be one of {}", PROPERTIES.join(", "))))?;
        if patterns.contains_key(&property_index) {
            return Err(illegal("the property already has a pattern; join the two with |".to_owned()));
        }
        patterns.insert(
            property_index,
            compile_anchored(pattern.trim()).map_err(|error| illegal(error.to_string()))?,
        );
    }
    Ok(patterns)
}

/// Compiles a pattern that must match a whole value. As in Java, classes such as `\w` are ASCII.
fn compile_anchored(pattern: &str) -> Result<Regex, regex::Error> {
    let build =
        |text: &str| RegexBuilder::new(text).unicode(false).size_limit(PATTERN_COMPILED_BYTES_MAX).build();
    // Otherwise `a)|(b` would be accepted, and would escape the anchors.
    build(pattern)?;
    build(&format!("^(?:{pattern})$"))
}

#[cfg(test)]
mod tests;
