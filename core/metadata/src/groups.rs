//! The effective settings of consumer, share and streams groups, which every shard reads from the snapshot.
//! Group configs override broker configs. Rebuilt on shard 0 whenever either changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_core_config::definition::split_list;
use chronik_core_config::group::{number, parse_by_duration_ms, text};
use chronik_core_config::layers::{BrokerLayers, ConfigMap};
use chronik_core_coordinator::modern::assignors::Assignor;
use chronik_core_coordinator::modern::{
    AutoOffsetReset, DeadLetterSettings, Kind, Limits, Settings, ShareSettings,
};

/// Maximum number of groups with their own configs. Every node keeps all of them in memory.
pub(crate) const CONFIGURED_GROUPS_MAX: usize = 10_000;

/// Group configs by group id. No entry is empty.
pub(crate) type GroupConfigs = BTreeMap<String, Arc<ConfigMap>>;

/// The settings of all groups.
#[derive(Clone, Debug, Default)]
pub struct GroupSettings {
    /// The explicitly set group configs.
    pub configs: Arc<GroupConfigs>,
    /// The group kinds that are disabled because `group.coordinator.rebalance.protocols` does not list them.
    pub disabled_kinds: Vec<Kind>,
    default_settings: Arc<Settings>,
    /// The resolved settings for each distinct config map. Many groups have identical configs and share one
    /// entry.
    by_configs: BTreeMap<Arc<ConfigMap>, Arc<Settings>>,
}

impl GroupSettings {
    /// Builds the settings from the group configs and the broker configs.
    #[must_use]
    pub fn new(configs: &Arc<GroupConfigs>, layers: &BrokerLayers) -> Self {
        Self::default().with_configs(configs, layers)
    }

    /// Like `new`, but reuses already resolved settings. The broker configs must be unchanged.
    #[must_use]
    pub fn with_configs(&self, configs: &Arc<GroupConfigs>, layers: &BrokerLayers) -> Self {
        let mut by_configs = BTreeMap::new();
        for overrides in configs.values() {
            by_configs.entry(overrides.clone()).or_insert_with(|| {
                self.by_configs.get(overrides).cloned().unwrap_or_else(|| resolve(overrides, layers))
            });
        }
        let protocols = layers.effective("group.coordinator.rebalance.protocols").unwrap_or_default();
        let disabled_kinds = [Kind::Consumer, Kind::Streams]
            .into_iter()
            .filter(|kind| !protocols.contains(kind.name()))
            .collect();
        Self {
            configs: configs.clone(),
            disabled_kinds,
            default_settings: resolve(&ConfigMap::new(), layers),
            by_configs,
        }
    }

    /// Returns the settings of one group.
    #[must_use]
    pub fn settings(&self, group: &str) -> &Arc<Settings> {
        self.configs
            .get(group)
            .and_then(|overrides| self.by_configs.get(overrides))
            .unwrap_or(&self.default_settings)
    }
}

fn resolve(overrides: &ConfigMap, layers: &BrokerLayers) -> Arc<Settings> {
    let (number, text) =
        (|name: &str| number(name, overrides, layers), |name: &str| text(name, overrides, layers));
    let broker_config = |name| layers.effective(name).unwrap_or_default().to_ascii_lowercase();
    let limits = |kind: Kind| Limits {
        session_timeout_ms: number(&format!("{}.session.timeout.ms", kind.name())),
        heartbeat_interval_ms: number(&format!("{}.heartbeat.interval.ms", kind.name())),
        assignment_interval_ms: number(&format!("{}.assignment.interval.ms", kind.name())),
        members_max: broker_config(
            ["group.consumer.max.size", "group.share.max.size", "group.streams.max.size"][kind as usize],
        )
        .parse()
        .unwrap_or(0),
    };
    let assignor =
        |name: &str| if name == Assignor::Range.name() { Assignor::Range } else { Assignor::Uniform };
    let policy = broker_config("group.consumer.migration.policy");
    let topic = text("errors.deadletterqueue.topic.name");
    let dead_letters = (!topic.is_empty()).then(|| DeadLetterSettings {
        topic,
        copies_records: text("errors.deadletterqueue.copy.record.enable") == "true",
        prefix: layers.effective("errors.deadletterqueue.topic.name.prefix").unwrap_or_default(),
        creates_topic: broker_config("errors.deadletterqueue.auto.create.topics.enable") == "true",
    });
    Arc::new(Settings {
        limits: Kind::ALL.map(limits),
        assignors: split_list(&broker_config("group.consumer.assignors")).into_iter().map(assignor).collect(),
        may_upgrade: matches!(&*policy, "upgrade" | "bidirectional"),
        may_downgrade: matches!(&*policy, "downgrade" | "bidirectional"),
        standby_count: number("streams.num.standby.replicas") as usize,
        initial_delay_ms: number("streams.initial.rebalance.delay.ms"),
        share: ShareSettings {
            lock_ms: number("share.record.lock.duration.ms"),
            deliveries_max: number("share.delivery.count.limit") as i16,
            locks_max: number("share.partition.max.record.locks").cast_signed(),
            start_at: match &*text("share.auto.offset.reset") {
                "earliest" => AutoOffsetReset::Earliest,
                other => parse_by_duration_ms(other).map_or(AutoOffsetReset::Latest, AutoOffsetReset::Age),
            },
            reads_committed: text("share.isolation.level") == "read_committed",
            may_renew: text("share.renew.acknowledge.enable") == "true",
            has_dead_letters: dead_letters.is_some(),
        },
        dead_letters,
    })
}

#[cfg(test)]
mod tests {
    use chronik_core_config::group::{check_defaults, check_group_config};

    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Arc<ConfigMap> {
        Arc::new(pairs.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect())
    }

    #[test]
    fn group_configs_are_clamped_to_the_broker_bounds() {
        let overrides = map(&[
            ("share.record.lock.duration.ms", "2000"),
            ("share.auto.offset.reset", "by_duration:P1DT1.5S"),
        ]);
        let rules =
            GroupSettings::new(&Arc::new([("own".to_owned(), overrides)].into()), &BrokerLayers::default());
        assert_eq!(**rules.settings("other"), Settings::default());
        let share = rules.settings("own").share;
        assert_eq!((share.lock_ms, share.start_at), (15_000, AutoOffsetReset::Age(86_401_500)));
    }

    #[test]
    fn out_of_bounds_errors_name_the_bounding_config() {
        for (name, value, expected_message) in [
            (
                "consumer.session.timeout.ms",
                "6000",
                "at least group.consumer.min.session.timeout.ms, which is 45000",
            ),
            ("streams.num.standby.replicas", "3", "at most group.streams.max.standby.replicas"),
            ("share.auto.offset.reset", "by_duration:-PT1H", "such as by_duration:PT1H"),
            ("share.isolation.levels", "", "did you mean share.isolation.level?"),
        ] {
            let error = check_group_config(name, value, &BrokerLayers::default()).unwrap_err().to_string();
            assert!(error.contains(expected_message), "{error}");
        }
        let layers = BrokerLayers {
            fixed: map(&[("group.share.heartbeat.interval.ms", "100")]),
            ..Default::default()
        };
        assert!(
            check_defaults(&layers)
                .unwrap_err()
                .to_string()
                .contains("group.share.min.heartbeat.interval.ms")
        );
    }
}
