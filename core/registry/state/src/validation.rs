//! Decides whether the schema ids in a produced batch belong to the expected subjects. A shard requests this for a
//! batch with an id that it has not accepted before.

use std::collections::BTreeMap;

use chronik_core_config::schema_validation::SubjectStrategy;
use chronik_core_schema::{Format, Schema};
use chronik_core_shard_partition::append::rejection;
use chronik_core_shard_partition::request::ProduceOutcome;
use chronik_core_shard_partition::schema_ids::{AcceptedIds, SchemaCheck};
use chronik_wal_format::batch::{BatchError, RECORD_ERRORS_MAX, RecordError, check_crc};
use chronik_wal_format::schema_id::{Part, SchemaId, message_indexes, scan_prefixes};

use crate::State;

/// Maximum number of schemas that one check keeps parsed.
const PARSED_MAX: usize = 16;

/// The rejection of a batch.
#[derive(Debug)]
#[non_exhaustive]
pub struct Rejection {
    /// The response for the producer.
    pub outcome: ProduceOutcome,
    /// Whether a newer state could accept the batch.
    pub depends_on_state: bool,
}

/// Checks a batch, and adds its valid ids to `accepted`.
pub fn check(state: &State, check: &SchemaCheck, accepted: &mut AcceptedIds) -> Result<(), Rejection> {
    let mut checker = Checker { state, topic: &check.topic, parsed: BTreeMap::new() };
    let (mut errors, mut depends_on_state) = (Vec::new(), true);
    let mut on_prefix = |index, part: Part, prefix: &[u8]| {
        let Some(strategy) = check.rules.strategy(part).filter(|_| !accepted.contains(part, prefix)) else {
            return true;
        };
        let result = match SchemaId::split(prefix) {
            Some((id, rest)) => {
                checker.check(part, strategy, id, rest).map(|indexes| prefix.len() - rest.len() + indexes)
            }
            None => {
                depends_on_state = false;
                Err("has no schema id; use a serializer for the schema registry".to_owned())
            }
        };
        match result {
            Ok(length) => accepted.insert(part, &prefix[..length]),
            Err(reason) => {
                errors.push(RecordError { index, message: format!("the {} {reason}", part.name()) })
            }
        }
        errors.len() < RECORD_ERRORS_MAX
    };
    let scanned = check_crc(&check.records).and_then(|()| scan_prefixes(&check.records, &mut on_prefix));
    // Java's producer expects one error for a record.
    errors.dedup_by_key(|error| error.index);
    match scanned {
        Err(error) => Err(Rejection { outcome: rejection(&error), depends_on_state: false }),
        Ok(_) if errors.is_empty() => Ok(()),
        Ok(_) => {
            Err(Rejection { outcome: rejection(&BatchError::RefusedRecords { errors }), depends_on_state })
        }
    }
}

struct Checker<'a> {
    state: &'a State,
    topic: &'a str,
    parsed: BTreeMap<i32, Option<Schema>>,
}

impl Checker<'_> {
    /// Returns the number of bytes after the id on which the result depends.
    fn check(
        &mut self,
        part: Part,
        strategy: SubjectStrategy,
        id: SchemaId,
        rest: &[u8],
    ) -> Result<usize, String> {
        let (state, topic) = (self.state, self.topic);
        let schemas = state.schemas(id);
        let schema = schemas.first().ok_or_else(|| format!("has the unknown schema id {id}"))?;
        let (subjects, index_bytes) = match strategy {
            SubjectStrategy::TopicName => (vec![format!("{topic}-{}", part.name())], 0),
            _ => {
                if self.parsed.len() > PARSED_MAX {
                    self.parsed.clear();
                }
                let indexes =
                    if schema.content.format == Format::Protobuf { message_indexes(rest) } else { &[] };
                let parsed =
                    self.parsed.entry(schema.id).or_insert_with(|| state.parse(&schema.content).ok());
                let names = parsed.iter().flat_map(|parsed| parsed.record_names(indexes));
                let subject = |name| {
                    if strategy == SubjectStrategy::RecordName { name } else { format!("{topic}-{name}") }
                };
                (names.map(subject).collect(), indexes.len())
            }
        };
        let mut versions = subjects.iter().flat_map(|subject| state.versions(subject));
        match subjects.first() {
            _ if versions.any(|version| schemas.iter().any(|schema| schema.id == version.schema.id)) => {
                Ok(index_bytes)
            }
            Some(subject) => {
                Err(format!("has the schema id {id}, which is not registered under the subject '{subject}'"))
            }
            None => Err(format!("has the schema id {id}, which gives it no record name")),
        }
    }
}
