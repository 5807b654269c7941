//! The configs of Kafka 4.4.0, plus a few of chronik's own, parsed once from the tables in this directory.
//!
//! The tables contain the data from Kafka's documentation (name, type, default, valid
//! values, importance, and update mode or server default) and two chronik columns: the level of support, and
//! a one-sentence description or alternative. Update modes are Kafka's, except that security configs can
//! never be changed dynamically.

use std::sync::OnceLock;

use super::definition::{ConfigDefinition, ConfigError, Kind, Support, UpdateMode, Validator};
use super::suggest::nearest;

static BROKER_TABLE: &str = include_str!("broker_configs.tsv");
static TOPIC_TABLE: &str = include_str!("topic_configs.tsv");
static GROUP_TABLE: &str = include_str!("group_configs.tsv");
static CLIENT_METRICS_TABLE: &str = include_str!("client_metrics_configs.tsv");

/// Returns whether a config was added in Kafka 4.4, so that older nodes do not know it.
#[must_use]
pub fn is_new_in_kafka_4_4(name: &str) -> bool {
    let parts = [
        "errors.deadletterqueue.",
        "remote.copy.lag.",
        "max.decompressed.",
        "streams.assignor",
        "streams.rack.",
    ];
    parts.iter().any(|part| name.contains(part))
}

/// All broker configs, sorted by name.
#[must_use]
pub fn broker_configs() -> &'static [ConfigDefinition] {
    static DEFINITIONS: OnceLock<Vec<ConfigDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(|| sorted(BROKER_TABLE.lines().skip(1).map(broker_row)))
}

/// All topic configs, sorted by name.
#[must_use]
pub fn topic_configs() -> &'static [ConfigDefinition] {
    static DEFINITIONS: OnceLock<Vec<ConfigDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(|| sorted(TOPIC_TABLE.lines().skip(1).map(topic_row)))
}

/// All group configs, sorted by name.
#[must_use]
pub fn group_configs() -> &'static [ConfigDefinition] {
    static DEFINITIONS: OnceLock<Vec<ConfigDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(|| sorted(GROUP_TABLE.lines().skip(1).map(topic_row)))
}

/// All configs of a client metrics subscription, sorted by name.
#[must_use]
pub fn client_metrics_configs() -> &'static [ConfigDefinition] {
    static DEFINITIONS: OnceLock<Vec<ConfigDefinition>> = OnceLock::new();
    DEFINITIONS.get_or_init(|| sorted(CLIENT_METRICS_TABLE.lines().skip(1).map(topic_row)))
}

/// The config of a client metrics subscription of this name.
///
/// # Errors
/// [`ConfigError::Unknown`], with the nearest name that exists.
pub fn client_metrics_config(name: &str) -> Result<&'static ConfigDefinition, ConfigError> {
    find(client_metrics_configs(), "client metrics", name)
}

/// The group config of this name.
///
/// # Errors
/// [`ConfigError::Unknown`], with the nearest name that exists.
pub fn group_config(name: &str) -> Result<&'static ConfigDefinition, ConfigError> {
    find(group_configs(), "group", name)
}

/// The broker config of this name.
///
/// # Errors
/// [`ConfigError::Unknown`], with the nearest name that exists.
pub fn broker_config(name: &str) -> Result<&'static ConfigDefinition, ConfigError> {
    find(broker_configs(), "broker", name)
}

/// The topic config of this name.
///
/// # Errors
/// [`ConfigError::Unknown`], with the nearest name that exists.
pub fn topic_config(name: &str) -> Result<&'static ConfigDefinition, ConfigError> {
    find(topic_configs(), "topic", name)
}

/// Returns a broker config and its synonyms, in order of precedence.
///
/// Corresponds to Kafka's `DynamicBrokerConfig.brokerConfigSynonyms`. The second value of each pair is the
/// factor that converts to the unit of the first entry.
#[must_use]
pub fn broker_synonyms(name: &'static str) -> Vec<(&'static str, i64)> {
    const HOUR: i64 = 3_600_000;
    let others: &[(&'static str, i64)] = match name {
        "log.retention.ms" | "log.retention.minutes" | "log.retention.hours" => {
            &[("log.retention.ms", 1), ("log.retention.minutes", 60_000), ("log.retention.hours", HOUR)]
        }
        "log.roll.ms" | "log.roll.hours" => &[("log.roll.ms", 1), ("log.roll.hours", HOUR)],
        "log.roll.jitter.ms" | "log.roll.jitter.hours" => {
            &[("log.roll.jitter.ms", 1), ("log.roll.jitter.hours", HOUR)]
        }
        "log.flush.interval.ms" => &[("log.flush.interval.ms", 1), ("log.flush.scheduler.interval.ms", 1)],
        _ => return vec![(name, 1)],
    };
    others.to_vec()
}

fn sorted(definitions: impl Iterator<Item = ConfigDefinition>) -> Vec<ConfigDefinition> {
    let mut definitions: Vec<ConfigDefinition> = definitions.collect();
    definitions.sort_by_key(|definition| definition.name);
    definitions
}

fn find(
    definitions: &'static [ConfigDefinition],
    scope: &'static str,
    name: &str,
) -> Result<&'static ConfigDefinition, ConfigError> {
    definitions.binary_search_by(|definition| definition.name.cmp(name)).map(|at| &definitions[at]).map_err(
        |_| {
            let nearest = nearest(name, definitions.iter().map(|definition| definition.name));
            ConfigError::Unknown { scope, name: name.to_owned(), nearest }
        },
    )
}

/// # Panics
/// If the row cannot be parsed. The tables are compiled in, and a test parses all of them.
fn broker_row(line: &'static str) -> ConfigDefinition {
    let columns: Vec<&'static str> = line.split('\t').collect();
    let update_mode = match columns[5] {
        "read-only" => UpdateMode::ReadOnly,
        "per-broker" => UpdateMode::PerBroker,
        "cluster-wide" => UpdateMode::ClusterWide,
        other => panic!("update mode of {}: {other}", columns[0]),
    };
    ConfigDefinition { update_mode, server_default: None, ..parse_common_columns(&columns) }
}

/// # Panics
/// As [`broker_row`].
fn topic_row(line: &'static str) -> ConfigDefinition {
    let columns: Vec<&'static str> = line.split('\t').collect();
    let server_default = (columns[5] != "null").then_some(columns[5]);
    ConfigDefinition {
        update_mode: UpdateMode::ClusterWide,
        server_default,
        ..parse_common_columns(&columns)
    }
}

fn parse_common_columns(columns: &[&'static str]) -> ConfigDefinition {
    let name = columns[0];
    let support = match columns[6] {
        "honoured" => Support::Honoured,
        "accepted" => Support::Accepted,
        "unsupported" => Support::Unsupported,
        "node" => Support::Node(columns[7]),
        other => panic!("support of {name}: {other}"),
    };
    ConfigDefinition {
        name,
        kind: Kind::parse(columns[1]).unwrap_or_else(|| panic!("type of {name}")),
        default: match columns[2] {
            "null" => None,
            "\"\"" => Some(""),
            text => Some(text),
        },
        validator: Validator::parse(columns[3]).unwrap_or_else(|| panic!("valid values of {name}")),
        importance: columns[4],
        update_mode: UpdateMode::ReadOnly,
        support,
        server_default: None,
        documentation: if matches!(support, Support::Honoured | Support::Accepted) { columns[7] } else { "" },
        remedy: if support == Support::Unsupported { columns[7] } else { "" },
    }
}

#[doc(hidden)]
pub use crate::former::tables::*;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_parses_and_every_default_is_valid() {
        assert_eq!(topic_configs().len(), 46);
        assert_eq!(broker_configs().len(), 369);
        for definition in topic_configs().iter().chain(broker_configs()) {
            let Some(default) = definition.default else { continue };
            if matches!(definition.support, Support::Node(_)) {
                continue;
            }
            // In Kafka's own table, two list configs have the default "" although they must not be set to an
            // empty value.
            if definition.validator == Validator::NonEmpty && default.is_empty() {
                continue;
            }
            assert_eq!(definition.check(default).as_deref(), Ok(default), "{}", definition.name);
        }
    }

    #[test]
    fn every_server_default_is_a_broker_config() {
        for definition in topic_configs() {
            if let Some(name) = definition.server_default {
                assert!(broker_config(name).is_ok(), "{name}");
            }
        }
    }

    #[test]
    fn invalid_values_are_rejected_with_kafkas_messages() {
        let rejected =
            |name: &str, value: &str| topic_config(name).unwrap().check(value).unwrap_err().to_string();
        assert_eq!(
            rejected("retention.ms", "soon"),
            "Invalid value soon for configuration retention.ms: Not a number of type LONG"
        );
        assert_eq!(
            rejected("retention.ms", "-2"),
            "Invalid value -2 for configuration retention.ms: Value must be at least -1"
        );
        assert!(rejected("compression.type", "brotli").contains("must be one of: uncompressed, zstd"));
        assert!(rejected("cleanup.policy", "delete,shred").contains("must be one of"));
        assert!(rejected("unclean.leader.election.enable", "maybe").contains("true or false"));
        assert!(rejected("preallocate", "yes").contains("either true or false"));
        assert!(rejected("segment.bytes", "9999999999").contains("Not a number of type INT"));
        assert!(rejected("leader.replication.throttled.replicas", "1-2").contains("partitionId"));
        let gzip = topic_config("compression.gzip.level").unwrap();
        assert!(gzip.check("0").is_err() && gzip.check("10").is_err() && gzip.check("-1").is_ok());
        let unknown = topic_config("retenton.ms").unwrap_err().to_string();
        assert_eq!(unknown, "Unknown topic config name: retenton.ms (did you mean retention.ms?)");
    }
}
