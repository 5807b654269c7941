//! Topic configs: validation of new values, and the typed view that partitions act on.
//!
//! Shard 0 builds the typed view when a topic is created or a config changes. Every shard reads it from the
//! snapshot.

use chronik_wal_format::batch::TimestampType;
use chronik_wal_format::compress::{self, CompressionLevels};

use super::definition::{ConfigError, split_list};
use super::layers::{BrokerLayers, ConfigMap, topic_value};
use super::schema_validation::{SchemaValidation, SubjectStrategy, is_strategy};
use super::tables::topic_config;
use super::throttled::ThrottledReplicas;
use super::tiering::TieringConfig;

/// Largest batch size that a topic may allow: the default maximum request size (core/docs/safety.md, rule
/// 24).
pub const MESSAGE_BYTES_MAX: i32 = 100 * 1024 * 1024;

/// The batch size limit that applies while any node of the cluster runs an older chronik version, which
/// rejects larger batches.
pub const LEGACY_MESSAGE_BYTES_MAX: i32 = 32 * 1024 * 1024;

/// With `write.caching`, the longest window of acknowledged writes that a power failure can lose.
pub const WRITE_CACHING_MS_MAX: u64 = 100;

/// The compression with which batches are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// As the producer sent them.
    Producer,
    /// Not compressed.
    Uncompressed,
    /// gzip at this level; −1 is the library's default.
    Gzip(i32),
    /// snappy; it has no levels.
    Snappy,
    /// lz4 at this level.
    Lz4(i32),
    /// zstd at this level.
    Zstd(i32),
}

/// The effective configuration of a partition: the topic's own configs, with the broker's as defaults.
#[derive(Clone, Debug, PartialEq)]
pub struct TopicConfig {
    /// Old segments are deleted by time and size.
    pub cleanup_delete: bool,
    /// Only the newest record of each key is kept.
    pub cleanup_compact: bool,
    /// Share groups may use the topic as their dead-letter topic.
    pub takes_dead_letters: bool,
    /// How long records are kept; `None` for unlimited.
    pub retention_ms: Option<i64>,
    /// How many bytes of a partition are kept; `None` for unlimited.
    pub retention_bytes: Option<u64>,
    /// Size at which a segment is closed.
    pub segment_bytes: u64,
    /// Age at which a segment is closed.
    pub segment_ms: u64,
    /// Maximum random jitter subtracted from `segment_ms`.
    pub segment_jitter_ms: u64,
    /// Largest batch accepted, as it is on the wire.
    pub max_message_bytes: u32,
    /// Number of replicas that must have a record on disk before an acks=all write is acknowledged.
    pub min_insync_replicas: u32,
    /// Batches may be acknowledged before they are synced; see [`TopicConfig::write_caching_ms`].
    pub write_caching: bool,
    /// With write caching, acknowledgements wait for the sync once an acknowledged but uncommitted batch is
    /// this old.
    pub flush_ms: u64,
    /// With write caching, acknowledgements wait for the sync once this many records are uncommitted.
    pub flush_messages: i64,
    /// The timestamp type of records.
    pub timestamp_type: TimestampType,
    /// How far a timestamp may be behind the broker's clock.
    pub timestamp_before_max_ms: i64,
    /// How far a timestamp may be ahead of the broker's clock.
    pub timestamp_after_max_ms: i64,
    /// The compression with which batches are stored.
    pub compression: Compression,
    /// How long a deleted file stays before it is unlinked.
    pub file_delete_delay_ms: u64,
    /// Bytes of log between two index entries.
    pub index_interval_bytes: u32,
    /// How long compaction retains a tombstone.
    pub delete_retention_ms: u64,
    /// Fraction of the partition log that must be uncompacted before the next compaction.
    pub min_cleanable_ratio: f64,
    /// Records younger than this are not compacted.
    pub min_compaction_lag_ms: i64,
    /// Records older than this are compacted regardless of `min_cleanable_ratio`.
    pub max_compaction_lag_ms: i64,
    /// Replicas that, as leaders, throttle the data they send to followers that are catching up.
    pub leader_throttled: ThrottledReplicas,
    /// Replicas that catch up at a limited rate.
    pub follower_throttled: ThrottledReplicas,
    /// The topic's use of tiered storage.
    pub tiering: TieringConfig,
    /// The validation of the schema ids in produced records.
    pub schema_validation: SchemaValidation,
}

impl TopicConfig {
    /// Returns the configuration of the metadata log. It has no retention: entries are deleted only once a
    /// metadata image covers them.
    #[must_use]
    pub fn internal_log() -> Self {
        let mut config = Self::resolve(&ConfigMap::new(), &BrokerLayers::default());
        config.retention_ms = None;
        config.retention_bytes = None;
        config.file_delete_delay_ms = 0;
        config
    }

    /// Returns how long acknowledgements may run ahead of the commit, or `None` if each waits for the commit.
    #[must_use]
    pub fn write_caching_ms(&self) -> Option<u64> {
        let is_on = self.write_caching && self.flush_ms > 0 && self.flush_messages > 1;
        is_on.then_some(self.flush_ms.min(WRITE_CACHING_MS_MAX))
    }

    /// Returns the codec and levels with which batches are stored, or `None` to keep the producer's
    /// compression.
    #[must_use]
    pub fn codec(&self) -> Option<(compress::Compression, CompressionLevels)> {
        let mut levels = CompressionLevels::default();
        let codec = match self.compression {
            Compression::Producer => return None,
            Compression::Uncompressed => compress::Compression::None,
            Compression::Snappy => compress::Compression::Snappy,
            Compression::Gzip(level) => {
                levels.gzip = level;
                compress::Compression::Gzip
            }
            Compression::Lz4(level) => {
                levels.lz4 = level;
                compress::Compression::Lz4
            }
            Compression::Zstd(level) => {
                levels.zstd = level;
                compress::Compression::Zstd
            }
        };
        Some((codec, levels))
    }

    /// Resolves a topic's own configs, with the broker's as defaults.
    ///
    /// # Panics
    /// If a value has not passed [`check_topic_configs`]. Every layer is validated when it is loaded.
    #[must_use]
    pub fn resolve(overrides: &ConfigMap, layers: &BrokerLayers) -> Self {
        let text = |name: &'static str| {
            topic_value(topic_config(name).expect("a topic config of the table"), overrides, layers)
        };
        let number = |name: &'static str| -> i64 { text(name).parse().expect("a checked number") };
        let unsigned = |name: &'static str| u64::try_from(number(name)).expect("a checked range");
        let unsigned_32 = |name: &'static str| u32::try_from(number(name)).expect("a checked range");
        let level = |name: &'static str| i32::try_from(number(name)).expect("a checked range");
        let tiering = TieringConfig::resolve(overrides, layers);
        let policy = text("cleanup.policy");
        Self {
            cleanup_delete: split_list(&policy).contains(&"delete"),
            // A tiered topic is never compacted, not even if the broker's default policy changes later.
            cleanup_compact: is_compacting(&policy) && !tiering.is_enabled,
            retention_ms: Some(number("retention.ms")).filter(|ms| *ms >= 0),
            retention_bytes: u64::try_from(number("retention.bytes")).ok(),
            segment_bytes: unsigned("segment.bytes"),
            segment_ms: unsigned("segment.ms"),
            segment_jitter_ms: unsigned("segment.jitter.ms"),
            takes_dead_letters: text("errors.deadletterqueue.group.enable") == "true",
            max_message_bytes: unsigned_32("max.message.bytes"),
            min_insync_replicas: unsigned_32("min.insync.replicas"),
            write_caching: text("write.caching") == "true",
            // The value may be negative, because Kafka's broker-level default for this config has no lower
            // limit.
            flush_ms: u64::try_from(number("flush.ms")).unwrap_or(0),
            flush_messages: number("flush.messages"),
            timestamp_type: match text("message.timestamp.type").as_str() {
                "LogAppendTime" => TimestampType::LogAppendTime,
                _ => TimestampType::CreateTime,
            },
            timestamp_before_max_ms: number("message.timestamp.before.max.ms"),
            timestamp_after_max_ms: number("message.timestamp.after.max.ms"),
            compression: match text("compression.type").as_str() {
                "uncompressed" => Compression::Uncompressed,
                "gzip" => Compression::Gzip(level("compression.gzip.level")),
                "snappy" => Compression::Snappy,
                "lz4" => Compression::Lz4(level("compression.lz4.level")),
                "zstd" => Compression::Zstd(level("compression.zstd.level")),
                _ => Compression::Producer,
            },
            file_delete_delay_ms: unsigned("file.delete.delay.ms"),
            index_interval_bytes: unsigned_32("index.interval.bytes"),
            delete_retention_ms: unsigned("delete.retention.ms"),
            min_cleanable_ratio: text("min.cleanable.dirty.ratio").parse().expect("a checked number"),
            min_compaction_lag_ms: number("min.compaction.lag.ms"),
            max_compaction_lag_ms: number("max.compaction.lag.ms"),
            leader_throttled: ThrottledReplicas::read(&text("leader.replication.throttled.replicas")),
            follower_throttled: ThrottledReplicas::read(&text("follower.replication.throttled.replicas")),
            tiering,
            schema_validation: SchemaValidation::resolve(overrides),
        }
    }
}

/// Whether a `cleanup.policy` includes compaction.
#[must_use]
pub fn is_compacting(policy: &str) -> bool {
    split_list(policy).contains(&"compact")
}

/// Validates one config value of a user topic and returns it in normalized form.
///
/// # Errors
/// If the name is unknown, the value is invalid, or chronik does not support the value.
pub fn check_topic_config(name: &str, value: &str) -> Result<String, ConfigError> {
    let definition = topic_config(name)?;
    let value = definition.check(value)?;
    match definition.name {
        "max.message.bytes" if value.parse::<i32>().is_ok_and(|bytes| bytes > MESSAGE_BYTES_MAX) => {
            let reason = format!("Value must be no more than {MESSAGE_BYTES_MAX}");
            Err(ConfigError::BadValue { name: definition.name, value, reason })
        }
        name if is_strategy(name) && SubjectStrategy::parse(&value).is_none() => {
            let reason =
                "String must be one of: TopicNameStrategy, RecordNameStrategy, TopicRecordNameStrategy"
                    .to_owned();
            Err(ConfigError::BadValue { name, value, reason })
        }
        _ => Ok(value),
    }
}

/// Validates all configs of a topic. Pass the configs as they will be after a change.
///
/// # Errors
/// The first invalid config.
pub fn check_topic_configs(configs: &ConfigMap) -> Result<(), ConfigError> {
    configs.iter().try_for_each(|(name, value)| check_topic_config(name, value).map(drop))?;
    check_consistency(configs)
}

/// Checks that a topic's individually valid configs are consistent with each other.
///
/// # Errors
/// The first contradiction.
pub fn check_consistency(configs: &ConfigMap) -> Result<(), ConfigError> {
    let lag = |name: &str, default: i64| {
        configs.get(name).and_then(|value| value.parse::<i64>().ok()).unwrap_or(default)
    };
    if lag("min.compaction.lag.ms", 0) > lag("max.compaction.lag.ms", i64::MAX) {
        return Err(ConfigError::Contradiction(
            "conflict topic config setting min.compaction.lag.ms > max.compaction.lag.ms".to_owned(),
        ));
    }
    Ok(())
}

#[doc(hidden)]
pub use crate::former::topic::*;

#[cfg(test)]
mod tests {
    use super::*;

    fn map(entries: &[(&str, &str)]) -> ConfigMap {
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn defaults_match_kafka() {
        let config = TopicConfig::resolve(&ConfigMap::new(), &BrokerLayers::default());
        assert_eq!(config.retention_ms, Some(604_800_000));
        assert_eq!(config.retention_bytes, None);
        assert_eq!(config.segment_bytes, 1 << 30);
        assert_eq!(config.segment_ms, 604_800_000);
        assert_eq!(config.max_message_bytes, 1_048_588);
        assert_eq!(config.min_insync_replicas, 1);
        assert_eq!(config.timestamp_type, TimestampType::CreateTime);
        assert_eq!(config.compression, Compression::Producer);
        assert_eq!(config.timestamp_after_max_ms, 3_600_000);
        assert!(config.cleanup_delete && !config.cleanup_compact);
    }

    #[test]
    fn a_topics_own_values_are_resolved_into_types() {
        let overrides = map(&[
            ("retention.ms", "-1"),
            ("retention.bytes", "1000"),
            ("compression.type", "zstd"),
            ("compression.zstd.level", "9"),
            ("message.timestamp.type", "LogAppendTime"),
        ]);
        check_topic_configs(&overrides).unwrap();
        let config = TopicConfig::resolve(&overrides, &BrokerLayers::default());
        assert_eq!(config.retention_ms, None);
        assert_eq!(config.retention_bytes, Some(1000));
        assert_eq!(config.compression, Compression::Zstd(9));
        assert_eq!(config.timestamp_type, TimestampType::LogAppendTime);
    }

    #[test]
    fn invalid_and_unsupported_values_are_rejected() {
        let rejected = [
            ("cleanup.policy", "shred"),
            ("remote.storage.enable", "1"),
            ("local.retention.ms", "-3"),
            ("max.message.bytes", "104857601"),
            ("max.message.bytes", "-1"),
            ("segment.bytes", "1048575"),
            ("min.insync.replicas", "0"),
            ("leader.replication.throttled.replicas", "0:1,2"),
            ("follower.replication.throttled.replicas", "0:1,*"),
            ("no.such.key", "1"),
        ];
        for (name, value) in rejected {
            assert!(check_topic_config(name, value).is_err(), "{name}={value}");
        }
        for (name, value) in [
            ("max.message.bytes", "104857600"),
            ("remote.storage.enable", "FALSE"),
            ("cleanup.policy", " delete "),
            ("cleanup.policy", "compact"),
            ("cleanup.policy", ""),
            ("cleanup.policy", "compact, delete"),
            ("unclean.leader.election.enable", "true"),
            ("flush.messages", "1"),
            ("leader.replication.throttled.replicas", "0:1, 0:2"),
            ("follower.replication.throttled.replicas", "*"),
        ] {
            assert!(check_topic_config(name, value).is_ok(), "{name}={value}");
        }
        let lags = map(&[("min.compaction.lag.ms", "10"), ("max.compaction.lag.ms", "5")]);
        assert!(check_topic_configs(&lags).is_err());
    }

    #[test]
    fn an_empty_cleanup_policy_neither_deletes_nor_compacts() {
        let overrides = map(&[("cleanup.policy", "")]);
        check_topic_configs(&overrides).unwrap();
        let config = TopicConfig::resolve(&overrides, &BrokerLayers::default());
        assert!(!config.cleanup_delete && !config.cleanup_compact);
    }
}
