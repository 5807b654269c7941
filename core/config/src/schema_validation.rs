//! The topic configs of schema id validation, under Confluent's and Redpanda's names. Pure.

use chronik_wal_format::schema_id::Part;

use crate::layers::ConfigMap;

/// For keys and for values, the configs that turn validation on, and those with the strategy. The first one that is
/// set applies.
const SWITCHES: [[&str; 2]; 2] = [
    ["redpanda.key.schema.id.validation", "confluent.key.schema.validation"],
    ["redpanda.value.schema.id.validation", "confluent.value.schema.validation"],
];
const STRATEGIES: [[&str; 2]; 2] = [
    ["redpanda.key.subject.name.strategy", "confluent.key.subject.name.strategy"],
    ["redpanda.value.subject.name.strategy", "confluent.value.subject.name.strategy"],
];

const JAVA_PACKAGE: &str = "io.confluent.kafka.serializers.subject.";

/// The subject under which a record's schema must be registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SubjectStrategy {
    /// `TOPIC-key` or `TOPIC-value`.
    TopicName,
    /// The name of the record's type.
    RecordName,
    /// `TOPIC-NAME`.
    TopicRecordName,
}

impl SubjectStrategy {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix(JAVA_PACKAGE).unwrap_or(text) {
            "TopicNameStrategy" => Some(Self::TopicName),
            "RecordNameStrategy" => Some(Self::RecordName),
            "TopicRecordNameStrategy" => Some(Self::TopicRecordName),
            _ => None,
        }
    }
}

/// The validation of one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SchemaValidation([Option<SubjectStrategy>; 2]);

impl SchemaValidation {
    /// Reads a topic's own configs. There are no defaults for all topics.
    #[must_use]
    pub fn resolve(configs: &ConfigMap) -> Self {
        let value =
            |names: [&str; 2]| names.into_iter().find_map(|name| configs.get(name)).map(String::as_str);
        Self([0, 1].map(|part| {
            let strategy = value(STRATEGIES[part]).and_then(SubjectStrategy::parse);
            (value(SWITCHES[part]) == Some("true")).then(|| strategy.unwrap_or(SubjectStrategy::TopicName))
        }))
    }

    /// Returns whether keys or values are validated.
    #[inline]
    #[must_use]
    pub fn is_on(self) -> bool {
        self.0[0].is_some() || self.0[1].is_some()
    }

    /// Returns the strategy for keys or values, if they are validated.
    #[inline]
    #[must_use]
    pub fn strategy(self, part: Part) -> Option<SubjectStrategy> {
        self.0[part as usize]
    }
}

/// Returns whether a config turns validation on or off.
#[must_use]
pub fn is_switch(name: &str) -> bool {
    SWITCHES.as_flattened().contains(&name)
}

/// Returns whether a config has a strategy.
#[must_use]
pub fn is_strategy(name: &str) -> bool {
    STRATEGIES.as_flattened().contains(&name)
}
