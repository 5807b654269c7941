//! The broker configs of the load balancer. Pure.

use crate::definition::ConfigError;
use crate::layers::BrokerLayers;

const EXCLUDED_TOPICS: &str = "balancer.excluded.topics";

/// The values of the configs `balancer.*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BalancerConfig {
    /// `balancer.enable`.
    pub is_enabled: bool,
    /// `balancer.dead.node.ms`.
    pub dead_node_ms: Option<u64>,
    /// `balancer.disk.percent`.
    pub disk_percent: u64,
    /// `balancer.move.bytes.per.second`.
    pub move_rate: u64,
    /// `balancer.moves.per.node`.
    pub moves_per_node: u64,
    /// `balancer.window.ms`.
    pub window_ms: u64,
    excluded_topics: String,
}

impl BalancerConfig {
    /// Reads the effective values.
    #[must_use]
    pub fn resolve(layers: &BrokerLayers) -> Self {
        let number = |name| layers.effective(name).and_then(|value| value.trim().parse().ok());
        Self {
            is_enabled: layers.effective("balancer.enable").as_deref() == Some("true"),
            dead_node_ms: number("balancer.dead.node.ms"),
            disk_percent: number("balancer.disk.percent").unwrap_or(0),
            move_rate: number("balancer.move.bytes.per.second").unwrap_or(0),
            moves_per_node: number("balancer.moves.per.node").unwrap_or(0),
            window_ms: number("balancer.window.ms").unwrap_or(0),
            excluded_topics: layers.effective(EXCLUDED_TOPICS).unwrap_or_default(),
        }
    }

    /// Returns the entries of `balancer.excluded.topics`.
    pub fn exclusions(&self) -> impl Iterator<Item = &str> {
        self.excluded_topics.split(',').map(str::trim).filter(|entry| !entry.is_empty())
    }

    /// Returns whether the balancer must leave a topic alone.
    #[must_use]
    pub fn excludes(&self, topic: &str) -> bool {
        self.exclusions().any(|entry| matches_topic(entry, topic))
    }
}

/// Returns whether an entry of `balancer.excluded.topics` selects a topic.
#[must_use]
pub fn matches_topic(entry: &str, topic: &str) -> bool {
    entry.strip_suffix('*').map_or(entry == topic, |prefix| topic.starts_with(prefix))
}

/// Makes the checks that the table of configs cannot express.
pub(crate) fn check(name: &str, value: &str, is_for_one_broker: bool) -> Result<(), ConfigError> {
    let is_valid = |entry: &str| {
        entry != ".*"
            && entry
                .strip_suffix('*')
                .unwrap_or(entry)
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    };
    let problem =
        match value.split(',').map(str::trim).find(|entry| name == EXCLUDED_TOPICS && !is_valid(entry)) {
            _ if is_for_one_broker && name.starts_with("balancer.") => {
                "applies to the whole cluster: set it as the default of all brokers".to_owned()
            }
            Some(entry) => {
                format!("takes names such as orders and prefixes such as logs-*, but not '{entry}'")
            }
            None => return Ok(()),
        };
    Err(ConfigError::Contradiction(format!("{name} {problem}")))
}
