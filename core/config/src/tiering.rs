//! Kafka's topic configs for tiered storage: their typed view and their validation. Pure.
//!
//! As in Kafka, only `remote.storage.enable=true` needs an object store. The other configs are always accepted.

use super::definition::ConfigError;
use super::layers::{BrokerLayers, ConfigMap, topic_value};
use super::tables::topic_config;
use super::topic::is_compacting;

/// The broker config that shows whether a node has an object store.
pub const REMOTE_LOG_STORAGE_SYSTEM_ENABLE: &str = "remote.log.storage.system.enable";

/// The broker config that stops all changes to the object store.
pub const READ_ONLY: &str = "store.read.only";

/// The broker config with the time for which no records are deleted from the store after a restore.
pub const RESTORE_GRACE: &str = "store.restore.grace.ms";

/// The topic configs that decide when records leave a log. A backup of the metadata includes their defaults.
const RETENTION_CONFIGS: [&str; 5] =
    ["cleanup.policy", "delete.retention.ms", "min.compaction.lag.ms", "retention.bytes", "retention.ms"];

/// Returns the values of those configs for a topic without overrides, and the broker configs that a restore needs.
#[must_use]
pub fn retention_defaults(layers: &BrokerLayers) -> ConfigMap {
    let definitions = RETENTION_CONFIGS.into_iter().flat_map(topic_config);
    let topic_defaults =
        definitions.map(|definition| (definition.name, topic_value(definition, &ConfigMap::new(), layers)));
    let broker_defaults = [RESTORE_GRACE, "transaction.max.timeout.ms"]
        .into_iter()
        .filter_map(|name| Some((name, layers.effective(name)?)));
    topic_defaults.chain(broker_defaults).map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Returns `store.restore.grace.ms`.
#[must_use]
pub fn restore_grace_ms(layers: &BrokerLayers) -> i64 {
    layers.effective(RESTORE_GRACE).and_then(|ms| ms.parse().ok()).unwrap_or(i64::MAX)
}

const ENABLE: &str = "remote.storage.enable";
const COPY_DISABLE: &str = "remote.log.copy.disable";
const DELETE_ON_DISABLE: &str = "remote.log.delete.on.disable";
const LOCAL_RETENTION_MS: &str = "local.retention.ms";
const LOCAL_RETENTION_BYTES: &str = "local.retention.bytes";

/// The value of a local limit that means "the same as the total limit".
const SAME_AS_TOTAL: i64 = -2;

/// How a topic uses tiered storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieringConfig {
    /// `remote.storage.enable`.
    pub is_enabled: bool,
    /// `remote.log.copy.disable`: nothing more is uploaded, but existing objects are read and expire. A
    /// compacted topic has no backup.
    pub is_copy_disabled: bool,
    /// `remote.log.delete.on.disable`: disabling tiered storage is allowed, and deletes the objects.
    pub deletes_on_disable: bool,
    /// `local.retention.ms`: record age at which an uploaded segment is deleted from disk; −1 for unlimited.
    pub local_retention_ms: i64,
    /// `local.retention.bytes`: local size above which uploaded segments are deleted; −1 for unlimited.
    /// Treated as 0 while any node is low on disk space.
    pub local_retention_bytes: i64,
}

/// The configs of one topic, with the broker's as defaults.
struct EffectiveConfigs<'a>(&'a ConfigMap, &'a BrokerLayers);

impl EffectiveConfigs<'_> {
    fn text(&self, name: &str) -> String {
        topic_value(topic_config(name).expect("a topic config of the table"), self.0, self.1)
    }

    fn flag(&self, name: &str) -> bool {
        self.text(name) == "true"
    }

    fn number(&self, name: &str) -> i64 {
        self.text(name).parse().expect("a checked number")
    }

    /// Returns the values of a local limit and of the corresponding total limit.
    fn limits(&self, local: &str) -> (i64, i64) {
        (self.number(local), self.number(total_name(local)).max(-1))
    }
}

fn total_name(local: &str) -> &str {
    local.trim_start_matches("local.")
}

impl TieringConfig {
    pub(crate) fn resolve(overrides: &ConfigMap, layers: &BrokerLayers) -> Self {
        let values = EffectiveConfigs(overrides, layers);
        let local_limit = |name| match values.limits(name) {
            (SAME_AS_TOTAL, total) => total,
            (local, _) => local,
        };
        Self {
            is_enabled: values.flag(ENABLE),
            is_copy_disabled: values.flag(COPY_DISABLE),
            deletes_on_disable: values.flag(DELETE_ON_DISABLE),
            local_retention_ms: local_limit(LOCAL_RETENTION_MS),
            local_retention_bytes: local_limit(LOCAL_RETENTION_BYTES),
        }
    }
}

/// Checks a change of a topic's own configs, each of which is valid by itself. `before` is empty for a new
/// topic. `blocked_reason` is the reason why the cluster cannot use tiered storage, if there is one.
///
/// # Errors
/// If the configs contradict each other, or the change would delete tiered records without consent.
pub fn check_change(
    before: &ConfigMap,
    after: &ConfigMap,
    layers: &BrokerLayers,
    blocked_reason: Option<&str>,
) -> Result<(), ConfigError> {
    let reject = |reason: String| Err(ConfigError::Contradiction(reason));
    let values = EffectiveConfigs(after, layers);
    if !values.flag(ENABLE) {
        if EffectiveConfigs(before, layers).flag(ENABLE) && !values.flag(DELETE_ON_DISABLE) {
            return reject(format!(
                "Disabling remote storage deletes the remote data. To do that, also set {DELETE_ON_DISABLE}=true. \
                 To keep the data readable and only stop uploads, leave {ENABLE}=true and set {COPY_DISABLE}=true."
            ));
        }
        return Ok(());
    }
    if let Some(reason) = blocked_reason.filter(|_| !EffectiveConfigs(before, layers).flag(ENABLE)) {
        return reject(reason.to_owned());
    }
    // Replicas compact independently, and old objects would bring deleted keys back (rule 28).
    if is_compacting(&values.text("cleanup.policy")) {
        return reject("Remote log storage is unsupported for compacted topics.".to_owned());
    }
    for name in [LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS] {
        let ((local, total), total_name) = (values.limits(name), total_name(name));
        if local == SAME_AS_TOTAL || local == total {
            continue;
        }
        if total >= 0 && (local < 0 || local > total) {
            return reject(format!("{name}={local} must not exceed {total_name}={total}."));
        }
        if values.flag(COPY_DISABLE) {
            return reject(format!("With {COPY_DISABLE}=true, {name} must be -2 or equal to {total_name}."));
        }
    }
    Ok(())
}

#[doc(hidden)]
pub use crate::former::tiering::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn map(text: &str) -> ConfigMap {
        let pairs = text.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn only_enabling_needs_a_store() {
        let check = |before, after| {
            check_change(&map(before), &map(after), &BrokerLayers::default(), Some("no store"))
        };
        let on = "remote.storage.enable=true";
        assert_eq!(check("", on).unwrap_err().to_string(), "no store");
        assert!(check("", "local.retention.ms=5").is_ok() && check(on, on).is_ok());
    }

    #[test]
    fn local_limits_default_to_the_total_limits() {
        let config =
            TieringConfig::resolve(&map("retention.bytes=9 local.retention.ms=5"), &BrokerLayers::default());
        assert_eq!((config.local_retention_bytes, config.local_retention_ms), (9, 5));
    }

    #[test]
    fn contradictions_are_rejected_as_in_kafka() {
        let is_valid = |before: &str, after: &str| {
            check_change(&map(before), &map(after), &BrokerLayers::default(), None).is_ok()
        };
        let on = "remote.storage.enable=true";
        for (others, expected) in [
            ("", true),
            ("cleanup.policy=compact,delete", false),
            ("retention.ms=10 local.retention.ms=10", true),
            ("retention.ms=10 local.retention.ms=11", false),
            ("retention.ms=10 local.retention.ms=-1", false),
            ("retention.ms=-1 local.retention.ms=-1 local.retention.bytes=5", true),
            ("retention.bytes=4 local.retention.bytes=5", false),
            ("remote.log.copy.disable=true", true),
            ("remote.log.copy.disable=true local.retention.bytes=5", false),
        ] {
            assert_eq!(is_valid("", &format!("{on} {others}")), expected, "{others}");
        }
        assert!(is_valid("", "retention.ms=10 local.retention.ms=11"), "an untiered topic is not checked");
        assert!(!is_valid(on, "") && is_valid(on, "remote.log.delete.on.disable=true"));
    }
}
