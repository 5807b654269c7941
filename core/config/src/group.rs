//! Per-group configs (`group_configs.tsv`): validation and effective values. Pure.
//!
//! Most group configs are named `KIND.WHAT`, such as `consumer.session.timeout.ms`. Their default is the
//! broker config `group.KIND.WHAT`, and their bounds are the broker configs `group.KIND.min.WHAT` and
//! `group.KIND.max.WHAT`. A value outside the bounds is rejected when it is set. A value is also clamped when
//! it is used, because the bounds may have changed since it was set.

use super::definition::{ConfigDefinition, ConfigError};
use super::layers::{BrokerLayers, ConfigMap, topic_value};
use super::tables::{group_config, group_configs};

/// Prefix of an offset reset strategy that is given as a duration.
const BY_DURATION: &str = "by_duration:";

/// Validates one value and returns it in normalized form.
///
/// # Errors
/// If the name is unknown or the value is invalid.
pub fn check_group_config(name: &str, value: &str, layers: &BrokerLayers) -> Result<String, ConfigError> {
    let definition = group_config(name)?;
    let value = definition.check(value)?;
    if name == "share.auto.offset.reset"
        && !matches!(&*value, "latest" | "earliest")
        && parse_by_duration_ms(&value).is_none()
    {
        let reason = "must be latest, earliest, or a duration such as by_duration:PT1H".to_owned();
        return Err(ConfigError::BadValue { name: definition.name, value, reason });
    }
    if name == "errors.deadletterqueue.topic.name" && !value.is_empty() {
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        if value.starts_with("__") || value.len() > 249 || !value.bytes().all(is_legal) {
            let reason = "must be a valid topic name that does not start with '__'".to_owned();
            return Err(ConfigError::BadValue { name: definition.name, value, reason });
        }
    }
    check_bounds(definition, definition.name, &value, layers).map(|()| value)
}

/// Checks that a group's values are consistent with each other.
///
/// # Errors
/// The first contradiction.
pub fn check_consistency(overrides: &ConfigMap, layers: &BrokerLayers) -> Result<(), ConfigError> {
    for kind in ["consumer", "share", "streams"] {
        let [interval, session] =
            ["heartbeat.interval.ms", "session.timeout.ms"].map(|setting| format!("{kind}.{setting}"));
        if number(&interval, overrides, layers) >= number(&session, overrides, layers) {
            return Err(ConfigError::Contradiction(format!("{interval} of groups must be below {session}")));
        }
    }
    Ok(())
}

/// Checks that the broker's group defaults are within the broker's bounds.
///
/// # Errors
/// The first default that is out of bounds.
pub fn check_defaults(layers: &BrokerLayers) -> Result<(), ConfigError> {
    for definition in group_configs() {
        let Some(name) = definition.server_default else { continue };
        check_bounds(definition, name, &layers.effective(name).unwrap_or_default(), layers)?;
    }
    check_consistency(&ConfigMap::new(), layers)
}

/// Returns the effective value of a group config.
#[must_use]
pub fn text(name: &str, overrides: &ConfigMap, layers: &BrokerLayers) -> String {
    group_config(name).map(|definition| topic_value(definition, overrides, layers)).unwrap_or_default()
}

/// Returns the effective value of a numeric group config, clamped to its bounds.
#[must_use]
pub fn number(name: &str, overrides: &ConfigMap, layers: &BrokerLayers) -> u64 {
    let value: u64 = text(name, overrides, layers).parse().unwrap_or(0);
    let value = bound(name, "min", layers).map_or(value, |(_, min_value)| value.max(min_value));
    bound(name, "max", layers).map_or(value, |(_, max_value)| value.min(max_value))
}

/// Parses `by_duration:PnDTnHnMnS` into milliseconds.
#[must_use]
pub fn parse_by_duration_ms(value: &str) -> Option<i64> {
    let span = jiff::fmt::temporal::SpanParser::new().parse_span(value.strip_prefix(BY_DURATION)?).ok()?;
    let duration = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?;
    i64::try_from(duration.as_millis()).ok().filter(|age_ms| *age_ms >= 0)
}

fn check_bounds(
    definition: &ConfigDefinition,
    name: &'static str,
    value: &str,
    layers: &BrokerLayers,
) -> Result<(), ConfigError> {
    let Ok(number) = value.parse::<u64>() else { return Ok(()) };
    let below = bound(definition.name, "min", layers)
        .filter(|(_, min_value)| number < *min_value)
        .map(|bound| ("least", bound));
    let above = bound(definition.name, "max", layers)
        .filter(|(_, max_value)| number > *max_value)
        .map(|bound| ("most", bound));
    below.or(above).map_or(Ok(()), |(side, (config, limit))| {
        Err(ConfigError::BadValue {
            name,
            value: value.to_owned(),
            reason: format!("must be at {side} {config}, which is {limit}"),
        })
    })
}

/// Returns the name and value of the broker config that is the `min` or `max` bound of a group config.
fn bound(name: &str, side: &str, layers: &BrokerLayers) -> Option<(&'static str, u64)> {
    let (kind, setting) = name.split_once('.')?;
    let bound_name = format!("group.{kind}.{side}.{}", setting.trim_start_matches("num."));
    let all = super::tables::broker_configs();
    let name = all[all.binary_search_by_key(&&*bound_name, |definition| definition.name).ok()?].name;
    Some((name, layers.effective(name)?.parse().ok()?))
}

#[doc(hidden)]
pub use crate::former::group::*;
