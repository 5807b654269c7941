//! `--topic-config NAME=VALUE`: configs for the topics that a run creates, and the check that a topic has them.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Result, bail};
use serde::{Serialize, Serializer};

/// A topic's configs as DescribeConfigs reports them. A sensitive or unset config has no value.
pub type DescribedConfigs = BTreeMap<String, Option<String>>;

/// One topic config.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// Name of the config, such as `retention.ms`.
    pub name: String,
    /// Value of the config. An empty value stands for an empty list.
    pub value: String,
}

impl TopicConfig {
    /// Parses `NAME=VALUE`. Only the broker knows which names and values are valid.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
            Some((name, value)) if !name.is_empty() && !name.contains(char::is_whitespace) => {
                Ok(Self { name: name.to_owned(), value: value.to_owned() })
            }
            _ => Err("write NAME=VALUE, such as retention.ms=60000".to_owned()),
        }
    }
}

impl fmt::Display for TopicConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.name, self.value)
    }
}

impl Serialize for TopicConfig {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Returns the last value of each name, so that the command line overrides a scenario file.
pub fn effective_configs(configs: &[TopicConfig]) -> Vec<TopicConfig> {
    let by_name: BTreeMap<&str, &TopicConfig> =
        configs.iter().map(|config| (config.name.as_str(), config)).collect();
    by_name.into_values().cloned().collect()
}

/// Lists the effective configs for a report or an error.
pub fn format_configs(configs: &[TopicConfig]) -> String {
    effective_configs(configs).iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Fails unless each of the `expected` values applies to the topic, either as a topic config or as a broker
/// default.
pub fn verify(topic: &str, expected: &[TopicConfig], described: &DescribedConfigs) -> Result<()> {
    for TopicConfig { name, value } in effective_configs(expected) {
        match described.get(&name) {
            Some(Some(actual)) if is_same_value(actual, &value) => {}
            Some(Some(actual)) => bail!(
                "the topic {topic} has {name}={actual}, not {name}={value}: delete the topic or choose another with --topic"
            ),
            Some(None) | None => {
                bail!(
                    "--topic-config {name}={value}: the broker reports no config {name} for the topic {topic}"
                )
            }
        }
    }
    Ok(())
}

/// Returns whether two config values are equivalent. Brokers normalize values: `TRUE` is reported as `true`,
/// `0.50` as `0.5`, and `a, b` as `a,b`.
fn is_same_value(actual: &str, expected: &str) -> bool {
    // Large integers that differ can be equal as floats.
    if let (Ok(actual), Ok(expected)) = (actual.parse::<i64>(), expected.parse::<i64>()) {
        return actual == expected;
    }
    if let (Ok(actual), Ok(expected)) = (actual.parse::<f64>(), expected.parse::<f64>()) {
        return actual.total_cmp(&expected).is_eq();
    }
    let items = |list: &str| list.split(',').map(|item| item.trim().to_lowercase()).collect::<Vec<_>>();
    items(actual) == items(expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configs(texts: &[&str]) -> Vec<TopicConfig> {
        texts.iter().map(|text| TopicConfig::parse(text).unwrap()).collect()
    }

    #[test]
    fn the_last_value_of_a_name_wins() {
        assert_eq!(format_configs(&configs(&["b=1", "a = x=y", "b=2", "c="])), "a=x=y, b=2, c=");
    }

    #[test]
    fn values_are_compared_as_the_broker_parses_them() {
        for (actual, expected) in [("true", "TRUE"), ("0.5", "0.50"), ("1.0", "1"), ("a,b", "a, b"), ("", "")]
        {
            assert!(is_same_value(actual, expected), "{actual} and {expected}");
        }
        for (actual, expected) in
            [("true", "false"), ("a,b", "a"), ("9223372036854775807", "9223372036854775806")]
        {
            assert!(!is_same_value(actual, expected), "{actual} and {expected}");
        }
    }

    #[test]
    fn a_different_or_missing_config_is_named() {
        let described =
            DescribedConfigs::from([("a".to_owned(), Some("1".to_owned())), ("b".to_owned(), None)]);
        let error = |text| verify("t", &configs(&[text]), &described).unwrap_err().to_string();
        verify("t", &configs(&["a=2", "a=1"]), &described).unwrap();
        assert!(error("a=2").contains("the topic t has a=1, not a=2"));
        assert!(error("b=1").contains("no config b"));
        assert!(error("c=1").contains("no config c"));
    }
}
