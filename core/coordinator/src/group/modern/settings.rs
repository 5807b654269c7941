//! The kinds of modern groups and their settings. Group configs override broker configs.

use super::assignors::Assignor;

/// The level of `share.version` from which share groups may have dead-letter topics.
pub const DEAD_LETTERS_LEVEL: i16 = 2;

/// The kind of a modern group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Each partition is read by one member.
    #[default]
    Consumer,
    /// Members share partitions and acquire individual records.
    Share,
    /// Members run the tasks of a Kafka Streams application.
    Streams,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::Consumer, Self::Share, Self::Streams];

    /// Returns the name used in ListGroups and in config names.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }

    /// Returns the Kafka feature that enables this kind.
    #[must_use]
    pub fn feature(self) -> &'static str {
        match self {
            Self::Consumer => "group.version",
            Self::Share => "share.version",
            Self::Streams => "streams.version",
        }
    }

    /// Returns the highest level of that feature.
    #[must_use]
    pub fn feature_max(self) -> i16 {
        if self == Self::Share { DEAD_LETTERS_LEVEL } else { 1 }
    }
}

/// The settings of a group, for all kinds.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The limits for each kind of group, in the order of [`Kind::ALL`].
    pub limits: [Limits; 3],
    /// `group.consumer.assignors`; the first is the default.
    pub assignors: Vec<Assignor>,
    /// Whether `group.consumer.migration.policy` allows converting a non-empty classic group to a consumer
    /// group.
    pub may_upgrade: bool,
    /// Whether the policy allows converting a non-empty consumer group to a classic group.
    pub may_downgrade: bool,
    /// `streams.num.standby.replicas`
    pub standby_count: usize,
    /// `streams.initial.rebalance.delay.ms`
    pub initial_delay_ms: u64,
    /// Settings used by the leaders of a share group's partitions.
    pub share: ShareSettings,
    /// The share group's dead-letter topic, if it has one.
    pub dead_letters: Option<DeadLetterSettings>,
}

/// The dead-letter topic of a share group.
#[derive(Clone, Debug, PartialEq)]
pub struct DeadLetterSettings {
    /// `errors.deadletterqueue.topic.name`
    pub topic: String,
    /// `errors.deadletterqueue.copy.record.enable`
    pub copies_records: bool,
    /// `errors.deadletterqueue.topic.name.prefix`
    pub prefix: String,
    /// `errors.deadletterqueue.auto.create.topics.enable`
    pub creates_topic: bool,
}

/// Settings common to all kinds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Limits {
    /// `….session.timeout.ms`
    pub session_timeout_ms: u64,
    /// `….heartbeat.interval.ms`
    pub heartbeat_interval_ms: u64,
    /// `….assignment.interval.ms`
    pub assignment_interval_ms: u64,
    /// `group.….max.size`
    pub members_max: usize,
}

/// Record delivery settings of a share group.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ShareSettings {
    /// `share.record.lock.duration.ms`
    pub lock_ms: u64,
    /// `share.delivery.count.limit`
    pub deliveries_max: i16,
    /// `share.partition.max.record.locks`
    pub locks_max: i64,
    /// `share.auto.offset.reset`
    pub start_at: AutoOffsetReset,
    /// Whether `share.isolation.level` is `read_committed`.
    pub reads_committed: bool,
    /// `share.renew.acknowledge.enable`
    pub may_renew: bool,
    /// Whether the group has a dead-letter topic, and `share.version` allows it.
    pub has_dead_letters: bool,
}

/// The position at which a share group starts reading a partition.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AutoOffsetReset {
    /// The end of the partition.
    Latest,
    /// The start of the partition.
    Earliest,
    /// The first record whose age is at most the given number of milliseconds.
    Age(i64),
}

impl Settings {
    /// Returns the limits for one kind.
    #[must_use]
    pub fn of(&self, kind: Kind) -> Limits {
        self.limits[kind as usize]
    }
}

/// Kafka's defaults.
impl Default for Settings {
    fn default() -> Self {
        let limits = |members_max| Limits {
            session_timeout_ms: 45_000,
            heartbeat_interval_ms: 5_000,
            assignment_interval_ms: 1_000,
            members_max,
        };
        Self {
            limits: [i32::MAX as usize, 200, i32::MAX as usize].map(limits),
            assignors: vec![Assignor::Uniform, Assignor::Range],
            may_upgrade: true,
            may_downgrade: true,
            standby_count: 0,
            initial_delay_ms: 3_000,
            share: ShareSettings {
                lock_ms: 30_000,
                deliveries_max: 5,
                locks_max: 2_000,
                start_at: AutoOffsetReset::Latest,
                reads_committed: false,
                may_renew: true,
                has_dead_letters: false,
            },
            dead_letters: None,
        }
    }
}
