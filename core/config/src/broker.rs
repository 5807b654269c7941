//! Broker configs: validation of new values, and the typed view that the broker acts on.
//!
//! The typed view is built at startup and whenever the metadata log changes a broker config. Every shard
//! reads it from the snapshot.

use super::definition::{ConfigDefinition, ConfigError, Kind, UpdateMode};
use super::layers::BrokerLayers;
use super::tables::broker_config;
use super::topic::MESSAGE_BYTES_MAX;

/// Maximum value of any default partition count. Kafka applies the same limit to a single request.
pub const PARTITIONS_MAX: i32 = 10_000;

/// The class name of Kafka's standard authorizer, which chronik has built in.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// Minimum value of `sasl.server.max.receive.size`. The only SASL messages that are longer are bearer tokens
/// that list many groups.
const SASL_RECEIVE_BYTES_MIN: i64 = 8 << 10;

/// The default of a rate config, which means unlimited.
const NO_LIMIT: u64 = i64::MAX as u64;

/// The broker configs that chronik acts on. Field names are Kafka's names with underscores, with the unit
/// last.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs)] // Each field is the config of that name, documented in `broker_configs.tsv`.
pub struct BrokerConfig {
    pub num_partitions: i32,
    pub default_replication_factor: i16,
    pub auto_create_topics_enable: bool,
    pub delete_topic_enable: bool,
    pub min_insync_replicas: i32,
    pub message_max_bytes: i32,
    pub offsets_topic_num_partitions: i32,
    pub offsets_topic_replication_factor: i16,
    pub offsets_topic_segment_bytes: i32,
    pub offsets_retention_minutes: i32,
    pub offsets_retention_check_interval_ms: i64,
    pub offsets_commit_timeout_ms: i32,
    pub offset_metadata_max_bytes: i32,
    pub group_initial_rebalance_delay_ms: i32,
    pub group_min_session_timeout_ms: i32,
    pub group_max_session_timeout_ms: i32,
    pub group_max_size: i32,
    pub group_share_max_share_sessions: i32,
    pub share_coordinator_state_topic_num_partitions: i32,
    pub share_coordinator_state_topic_replication_factor: i16,
    pub share_coordinator_state_topic_segment_bytes: i32,
    pub share_coordinator_write_timeout_ms: i32,
    pub socket_request_max_bytes: i32,
    pub sasl_server_max_receive_size: i32,
    pub delegation_token_expiry_time_ms: i64,
    pub delegation_token_max_lifetime_ms: i64,
    pub fetch_max_bytes: i32,
    pub telemetry_max_bytes: i32,
    pub connections_max_idle_ms: i64,
    pub max_connections: i32,
    pub max_connections_per_ip: i32,
    pub max_connection_creation_rate: i32,
    pub max_incremental_fetch_session_cache_slots: i32,
    pub max_request_partition_size_limit: i32,
    pub queued_max_requests: i32,
    pub queued_max_request_bytes: i64,
    pub producer_id_expiration_ms: i32,
    pub transaction_max_timeout_ms: i32,
    pub transactional_id_expiration_ms: i32,
    pub transaction_remove_expired_transaction_cleanup_interval_ms: i32,
    pub transaction_state_log_num_partitions: i32,
    pub transaction_state_log_replication_factor: i16,
    pub transaction_state_log_min_isr: i32,
    pub transaction_state_log_segment_bytes: i32,
    pub log_retention_check_interval_ms: i64,
    pub replica_lag_time_max_ms: i64,
    /// `None` if not throttled.
    pub leader_replication_throttled_rate: Option<u64>,
    /// `None` if not throttled.
    pub follower_replication_throttled_rate: Option<u64>,
    pub auto_leader_rebalance_enable: bool,
    /// Whether `replica.selector.class` is the rack-aware selector.
    pub rack_aware_replica_selector: bool,
    pub leader_imbalance_check_interval_seconds: i64,
    pub log_cleaner_enable: bool,
    pub log_cleaner_backoff_ms: i64,
    pub log_cleaner_dedupe_buffer_size: i64,
    pub log_cleaner_io_max_bytes_per_second: f64,
    pub follower_fetch_last_tiered_offset_enable: bool,
    pub remote_fetch_max_wait_ms: i32,
    pub remote_list_offsets_request_timeout_ms: i64,
    pub remote_log_manager_copy_max_bytes_per_second: Option<u64>,
    pub remote_log_manager_fetch_max_bytes_per_second: Option<u64>,
}

impl BrokerConfig {
    /// Resolves the effective values from the config layers.
    ///
    /// # Panics
    /// If a value has not passed [`check_static`] or [`check_dynamic`]. Every layer is validated when it is
    /// loaded.
    #[must_use]
    pub fn resolve(layers: &BrokerLayers) -> Self {
        let text = |name: &'static str| layers.effective(name).expect("a config with a default");
        let long = |name: &'static str| -> i64 { text(name).parse().expect("a checked number") };
        let int = |name: &'static str| -> i32 { text(name).parse().expect("a checked number") };
        let short = |name: &'static str| -> i16 { text(name).parse().expect("a checked number") };
        let boolean = |name: &'static str| text(name) == "true";
        let rate = |name: &'static str| u64::try_from(long(name)).ok().filter(|rate| *rate < NO_LIMIT);
        Self {
            num_partitions: int("num.partitions"),
            default_replication_factor: short("default.replication.factor"),
            auto_create_topics_enable: boolean("auto.create.topics.enable"),
            delete_topic_enable: boolean("delete.topic.enable"),
            min_insync_replicas: int("min.insync.replicas"),
            message_max_bytes: int("message.max.bytes"),
            offsets_topic_num_partitions: int("offsets.topic.num.partitions"),
            offsets_topic_replication_factor: short("offsets.topic.replication.factor"),
            offsets_topic_segment_bytes: int("offsets.topic.segment.bytes"),
            offsets_retention_minutes: int("offsets.retention.minutes"),
            offsets_retention_check_interval_ms: long("offsets.retention.check.interval.ms"),
            offsets_commit_timeout_ms: int("offsets.commit.timeout.ms"),
            offset_metadata_max_bytes: int("offset.metadata.max.bytes"),
            group_initial_rebalance_delay_ms: int("group.initial.rebalance.delay.ms"),
            group_min_session_timeout_ms: int("group.min.session.timeout.ms"),
            group_max_session_timeout_ms: int("group.max.session.timeout.ms"),
            group_max_size: int("group.max.size"),
            group_share_max_share_sessions: int("group.share.max.share.sessions"),
            share_coordinator_state_topic_num_partitions: int("share.coordinator.state.topic.num.partitions"),
            share_coordinator_state_topic_replication_factor: short(
                "share.coordinator.state.topic.replication.factor",
            ),
            share_coordinator_state_topic_segment_bytes: int("share.coordinator.state.topic.segment.bytes"),
            share_coordinator_write_timeout_ms: int("share.coordinator.write.timeout.ms"),
            socket_request_max_bytes: int("socket.request.max.bytes"),
            sasl_server_max_receive_size: int("sasl.server.max.receive.size"),
            delegation_token_expiry_time_ms: long("delegation.token.expiry.time.ms"),
            delegation_token_max_lifetime_ms: long("delegation.token.max.lifetime.ms"),
            fetch_max_bytes: int("fetch.max.bytes"),
            telemetry_max_bytes: int("telemetry.max.bytes"),
            connections_max_idle_ms: long("connections.max.idle.ms"),
            max_connections: int("max.connections"),
            max_connections_per_ip: int("max.connections.per.ip"),
            max_connection_creation_rate: int("max.connection.creation.rate"),
            max_incremental_fetch_session_cache_slots: int("max.incremental.fetch.session.cache.slots"),
            max_request_partition_size_limit: int("max.request.partition.size.limit"),
            queued_max_requests: int("queued.max.requests"),
            queued_max_request_bytes: long("queued.max.request.bytes"),
            producer_id_expiration_ms: int("producer.id.expiration.ms"),
            transaction_max_timeout_ms: int("transaction.max.timeout.ms"),
            transactional_id_expiration_ms: int("transactional.id.expiration.ms"),
            transaction_remove_expired_transaction_cleanup_interval_ms: int(
                "transaction.remove.expired.transaction.cleanup.interval.ms",
            ),
            transaction_state_log_num_partitions: int("transaction.state.log.num.partitions"),
            transaction_state_log_replication_factor: short("transaction.state.log.replication.factor"),
            transaction_state_log_min_isr: int("transaction.state.log.min.isr"),
            transaction_state_log_segment_bytes: int("transaction.state.log.segment.bytes"),
            log_retention_check_interval_ms: long("log.retention.check.interval.ms"),
            replica_lag_time_max_ms: long("replica.lag.time.max.ms"),
            leader_replication_throttled_rate: rate("leader.replication.throttled.rate"),
            follower_replication_throttled_rate: rate("follower.replication.throttled.rate"),
            rack_aware_replica_selector: layers
                .effective("replica.selector.class")
                .is_some_and(|class| class.ends_with("RackAwareReplicaSelector")),
            auto_leader_rebalance_enable: boolean("auto.leader.rebalance.enable"),
            leader_imbalance_check_interval_seconds: long("leader.imbalance.check.interval.seconds"),
            follower_fetch_last_tiered_offset_enable: boolean("follower.fetch.last.tiered.offset.enable"),
            remote_fetch_max_wait_ms: int("remote.fetch.max.wait.ms"),
            remote_list_offsets_request_timeout_ms: long("remote.list.offsets.request.timeout.ms"),
            remote_log_manager_copy_max_bytes_per_second: rate(
                "remote.log.manager.copy.max.bytes.per.second",
            ),
            remote_log_manager_fetch_max_bytes_per_second: rate(
                "remote.log.manager.fetch.max.bytes.per.second",
            ),
            log_cleaner_enable: boolean("log.cleaner.enable"),
            log_cleaner_backoff_ms: long("log.cleaner.backoff.ms"),
            log_cleaner_dedupe_buffer_size: long("log.cleaner.dedupe.buffer.size"),
            log_cleaner_io_max_bytes_per_second: text("log.cleaner.io.max.bytes.per.second")
                .parse()
                .expect("a checked number"),
        }
    }
}

/// Validates one value of the node's static configuration and returns it in normalized form.
///
/// # Errors
/// If the name is unknown, the value is invalid, or chronik does not support the value.
pub fn check_static(name: &str, value: &str) -> Result<String, ConfigError> {
    crate::balancer::check(name, value, false)?;
    check(broker_config(name)?, value)
}

/// Validates one dynamic config value, for one broker or for all.
///
/// # Errors
/// As [`check_static`], and [`ConfigError::ReadOnly`] or [`ConfigError::OneBrokerOnly`].
pub fn check_dynamic(name: &str, value: &str, for_all_brokers: bool) -> Result<String, ConfigError> {
    let definition = broker_config(name)?;
    check_update_mode(definition, for_all_brokers)?;
    crate::balancer::check(name, value, !for_all_brokers)?;
    check(definition, value)
}

fn check_update_mode(definition: &ConfigDefinition, for_all_brokers: bool) -> Result<(), ConfigError> {
    let name = definition.name;
    match definition.update_mode {
        UpdateMode::ReadOnly => Err(ConfigError::ReadOnly { name }),
        UpdateMode::PerBroker if for_all_brokers => Err(ConfigError::OneBrokerOnly { name }),
        UpdateMode::PerBroker | UpdateMode::ClusterWide => Ok(()),
    }
}

/// Checks that the values are consistent with each other. Pass the layers as they will be after a change.
///
/// # Errors
/// The first contradiction.
pub fn check_consistency(layers: &BrokerLayers) -> Result<(), ConfigError> {
    let config = BrokerConfig::resolve(layers);
    if config.group_min_session_timeout_ms > config.group_max_session_timeout_ms {
        return Err(ConfigError::Contradiction(
            "group.min.session.timeout.ms must not be above group.max.session.timeout.ms".to_owned(),
        ));
    }
    super::group::check_defaults(layers)
}

fn check(definition: &'static ConfigDefinition, value: &str) -> Result<String, ConfigError> {
    let value = definition.check(value)?;
    let reject =
        |reason: String| Err(ConfigError::BadValue { name: definition.name, value: value.clone(), reason });
    let number = match definition.kind {
        Kind::Int | Kind::Short | Kind::Long => value.parse::<i64>().unwrap_or(0),
        _ => 0,
    };
    match definition.name {
        "message.max.bytes" if number > i64::from(MESSAGE_BYTES_MAX) => {
            reject(format!("Value must be no more than {MESSAGE_BYTES_MAX}"))
        }
        "num.partitions"
        | "offsets.topic.num.partitions"
        | "transaction.state.log.num.partitions"
        | "share.coordinator.state.topic.num.partitions"
            if number > i64::from(PARTITIONS_MAX) =>
        {
            reject(format!("Value must be no more than {PARTITIONS_MAX}"))
        }
        "default.replication.factor" if number < 1 => reject("Value must be at least 1".to_owned()),
        // Kafka allows any size for internal segments. In chronik every segment is at least 1 MiB.
        "offsets.topic.segment.bytes"
        | "transaction.state.log.segment.bytes"
        | "share.coordinator.state.topic.segment.bytes"
            if number < 1 << 20 =>
        {
            reject("Value must be at least 1048576".to_owned())
        }
        "log.retention.ms" | "log.retention.minutes" | "log.retention.hours"
            if number < -1 || number == 0 =>
        {
            reject("Value must be -1 (unlimited) or at least 1".to_owned())
        }
        "authorizer.class.name" if !value.is_empty() && value != STANDARD_AUTHORIZER => {
            reject(format!("Java classes are not loaded; {STANDARD_AUTHORIZER} is built in"))
        }
        "sasl.server.max.receive.size" if number < SASL_RECEIVE_BYTES_MIN => {
            reject(format!("Value must be at least {SASL_RECEIVE_BYTES_MIN}"))
        }
        "log.roll.ms" if number < 1 => reject("Value must be at least 1".to_owned()),
        "log.roll.jitter.ms" if number < 0 => reject("Value must be at least 0".to_owned()),
        _ => Ok(value),
    }
}

#[doc(hidden)]
pub use crate::former::broker::*;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn defaults_match_kafka() {
        let config = BrokerConfig::resolve(&BrokerLayers::default());
        assert_eq!((config.num_partitions, config.default_replication_factor), (1, 1));
        assert!(config.auto_create_topics_enable && config.delete_topic_enable);
        assert_eq!(config.offsets_topic_num_partitions, 50);
        assert_eq!(config.socket_request_max_bytes, 104_857_600);
        assert_eq!(config.connections_max_idle_ms, 600_000);
        assert_eq!(config.fetch_max_bytes, 57_671_680);
        assert_eq!(config.queued_max_request_bytes, -1);
    }

    #[test]
    fn dynamic_update_modes_match_kafka() {
        assert_eq!(check_dynamic("log.retention.ms", "1000", true).as_deref(), Ok("1000"));
        assert_eq!(check_dynamic("log.retention.ms", "1000", false).as_deref(), Ok("1000"));
        let read_only = check_dynamic("num.partitions", "3", false).unwrap_err();
        assert_eq!(read_only.to_string(), "Cannot update these configs dynamically: [num.partitions]");
        assert!(matches!(check_dynamic("listeners", "x", true), Err(ConfigError::OneBrokerOnly { .. })));
        assert!(matches!(check_dynamic("listeners", "x", false), Err(ConfigError::Elsewhere { .. })));
        assert!(matches!(check_dynamic("nope", "x", false), Err(ConfigError::Unknown { .. })));
    }

    #[test]
    fn unsupported_values_are_rejected() {
        for (name, value) in [
            ("log.cleanup.policy", "shred"),
            ("message.max.bytes", "104857601"),
            ("num.partitions", "10001"),
            ("ssl.keystore.key", "secret"),
            ("sasl.server.max.receive.size", "0"),
            ("authorizer.class.name", "a.b.C"),
            ("log.retention.ms", "0"),
            ("log.roll.ms", "0"),
            ("offsets.topic.segment.bytes", "1000"),
            ("node.id", "4"),
        ] {
            assert!(check_static(name, value).is_err(), "{name}={value}");
        }
        assert!(check_static("num.io.threads", "8").is_ok());
    }

    #[test]
    fn min_session_timeout_must_not_exceed_max() {
        let fixed = [("group.min.session.timeout.ms".to_owned(), "1800001".to_owned())].into();
        let layers = BrokerLayers { fixed: Arc::new(fixed), ..BrokerLayers::default() };
        assert!(check_consistency(&layers).is_err());
    }
}
