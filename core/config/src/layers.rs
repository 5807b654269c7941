//! The sources of config values and their precedence.
//!
//! The sources of a broker config are, from highest to lowest precedence: the dynamic per-broker value, the
//! dynamic cluster-wide value (both in the metadata log), the node's static configuration, and Kafka's
//! default. A topic's own value overrides all of them (KIP-226).
//!
//! Two defaults differ from Kafka's. In a single-node cluster, a new consumer group does not wait for further
//! consumers before its first rebalance. The default replication factor is the number of nodes, up to three.
//!
//! Pure, and immutable once published as part of this node's metadata snapshot. Every value has been
//! validated.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::definition::ConfigDefinition;
use super::tables::{broker_config, broker_synonyms};

/// Defaults of a single-node cluster that differ from Kafka's.
const SINGLE_NODE_DEFAULTS: [(&str, &str); 1] = [("group.initial.rebalance.delay.ms", "0")];

/// Configs by name, as they were set.
pub type ConfigMap = BTreeMap<String, String>;

/// The source of a value. The discriminants are the config source codes of DescribeConfigs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Source {
    /// On the topic.
    Topic = 1,
    /// Dynamically, for this broker.
    DynamicBroker = 2,
    /// Dynamically, for all brokers.
    DynamicDefault = 3,
    /// In the node's file, environment or flags.
    Static = 4,
    /// Not set; the default applies.
    Default = 5,
    /// Set for the client metrics subscription.
    ClientMetrics = 7,
    /// Set for the group.
    Group = 8,
}

/// A config value from one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourcedValue {
    /// The name under which the value was set: the config's own name or a synonym.
    pub name: &'static str,
    /// The value, in the unit of `name`.
    pub value: String,
    /// The source of the value.
    pub source: Source,
    /// Factor that converts the value to the unit of the requested config.
    factor: i64,
}

/// The layers of one broker's configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BrokerLayers {
    /// The static configuration that the node was started with.
    pub fixed: Arc<ConfigMap>,
    /// Set for all brokers, in the metadata log.
    pub cluster: Arc<ConfigMap>,
    /// Set for this broker, in the metadata log.
    pub broker: Arc<ConfigMap>,
    /// Whether this broker is the only node of its cluster.
    pub is_alone: bool,
    /// Number of nodes in the cluster, according to the metadata.
    pub members: usize,
}

impl BrokerLayers {
    /// Returns every value set for `name` or one of its synonyms, highest precedence first.
    #[must_use]
    pub fn values_by_precedence(&self, name: &'static str) -> Vec<SourcedValue> {
        let synonyms = broker_synonyms(name);
        let layers = [
            (Source::DynamicBroker, &self.broker),
            (Source::DynamicDefault, &self.cluster),
            (Source::Static, &self.fixed),
        ];
        let mut found = Vec::new();
        for (source, layer) in layers {
            for (synonym, factor) in &synonyms {
                if let Some(value) = layer.get(*synonym) {
                    found.push(SourcedValue { name: synonym, value: value.clone(), source, factor: *factor });
                }
            }
        }
        for (synonym, factor) in synonyms {
            if let Some(value) = self.default_of(synonym) {
                let value = value.to_owned();
                found.push(SourcedValue { name: synonym, value, source: Source::Default, factor });
            }
        }
        found
    }

    fn default_of(&self, name: &str) -> Option<&'static str> {
        if name == "default.replication.factor" {
            return Some(["1", "1", "2", "3"][self.members.min(3)]);
        }
        let single_node =
            SINGLE_NODE_DEFAULTS.iter().find(|(config_name, _)| self.is_alone && *config_name == name);
        match single_node {
            Some((_, value)) => Some(value),
            None => broker_config(name).ok().and_then(|definition| definition.default),
        }
    }

    /// Returns the effective value of `name`, which may come from a synonym, in the unit of `name`. `None`
    /// for null.
    #[must_use]
    pub fn effective(&self, name: &'static str) -> Option<String> {
        self.values_by_precedence(name).into_iter().next().map(|first| first.in_requested_unit())
    }

    /// Returns the value set under exactly this name, as DescribeConfigs shows it.
    #[must_use]
    pub fn value_without_synonyms(&self, name: &'static str) -> Option<String> {
        self.values_by_precedence(name).into_iter().find(|entry| entry.name == name).map(|entry| entry.value)
    }
}

impl SourcedValue {
    /// Returns the value in the unit of the requested config. Negative numbers mean "none" in every unit and
    /// are not converted.
    #[must_use]
    pub fn in_requested_unit(self) -> String {
        match self.value.parse::<i64>() {
            Ok(number) if self.factor != 1 && number > 0 => number.saturating_mul(self.factor).to_string(),
            _ => self.value,
        }
    }
}

/// Returns every value set for a topic config, highest precedence first. Empty if only Kafka's default
/// applies and the config has no broker-level default.
#[must_use]
pub fn topic_values_by_precedence(
    definition: &ConfigDefinition,
    overrides: &ConfigMap,
    layers: &BrokerLayers,
) -> Vec<SourcedValue> {
    let mut chain = Vec::new();
    if let Some(value) = overrides.get(definition.name) {
        chain.push(SourcedValue {
            name: definition.name,
            value: value.clone(),
            source: Source::Topic,
            factor: 1,
        });
    }
    if let Some(server_default) = definition.server_default {
        chain.extend(layers.values_by_precedence(server_default));
    }
    chain
}

/// Returns the effective value of a topic config.
#[must_use]
pub fn topic_value(definition: &ConfigDefinition, overrides: &ConfigMap, layers: &BrokerLayers) -> String {
    match topic_values_by_precedence(definition, overrides, layers).into_iter().next() {
        Some(first) => first.in_requested_unit(),
        None => definition.default.unwrap_or_default().to_owned(),
    }
}

#[doc(hidden)]
pub use crate::former::layers::*;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::topic_config;

    fn map(entries: &[(&str, &str)]) -> ConfigMap {
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn most_specific_layer_wins_and_units_are_converted() {
        let retention = topic_config("retention.ms").unwrap();
        let mut layers = BrokerLayers::default();
        let none = ConfigMap::new();
        assert_eq!(topic_value(retention, &none, &layers), "604800000");
        layers.fixed = Arc::new(map(&[("log.retention.minutes", "2")]));
        assert_eq!(topic_value(retention, &none, &layers), "120000");
        layers.fixed = Arc::new(map(&[("log.retention.minutes", "2"), ("log.retention.ms", "-1")]));
        assert_eq!(topic_value(retention, &none, &layers), "-1");
        layers.cluster = Arc::new(map(&[("log.retention.ms", "5000")]));
        assert_eq!(topic_value(retention, &none, &layers), "5000");
        layers.broker = Arc::new(map(&[("log.retention.ms", "6000")]));
        assert_eq!(topic_value(retention, &none, &layers), "6000");
        let overrides = map(&[("retention.ms", "7000")]);
        assert_eq!(topic_value(retention, &overrides, &layers), "7000");
        let sources: Vec<Source> = topic_values_by_precedence(retention, &overrides, &layers)
            .into_iter()
            .map(|entry| entry.source)
            .collect();
        assert_eq!(
            sources,
            [
                Source::Topic,
                Source::DynamicBroker,
                Source::DynamicDefault,
                Source::Static,
                Source::Static,
                Source::Default
            ]
        );
    }

    #[test]
    fn initial_rebalance_delay_defaults_to_zero_on_a_single_node() {
        let delay = |layers: &BrokerLayers| layers.effective("group.initial.rebalance.delay.ms").unwrap();
        let mut layers = BrokerLayers::default();
        assert_eq!(delay(&layers), "3000", "Kafka's default, in a cluster");
        layers.is_alone = true;
        assert_eq!(delay(&layers), "0");
        assert_eq!(layers.effective("num.partitions").as_deref(), Some("1"), "other defaults are Kafka's");
        layers.fixed = Arc::new(map(&[("group.initial.rebalance.delay.ms", "3000")]));
        assert_eq!(delay(&layers), "3000", "an explicit value overrides the default");
    }

    #[test]
    fn minus_one_hours_means_unlimited_retention() {
        let retention = topic_config("retention.ms").unwrap();
        let layers = BrokerLayers {
            fixed: Arc::new(map(&[("log.retention.hours", "-1")])),
            ..BrokerLayers::default()
        };
        assert_eq!(topic_value(retention, &ConfigMap::new(), &layers), "-1");
    }
}
