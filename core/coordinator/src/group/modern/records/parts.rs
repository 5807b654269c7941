//! Conversion between the parts of a group and their record values. Pure.

use bytes::Bytes;
use chronik_net_codec::modern::{Assignment, KeyValue, Partitions, Tasks, TopicPartitions, Topology};

use super::GroupPart;
use super::values::*;
use crate::group::modern::Kind;
use crate::group::modern::group::ModernGroup;
use crate::group::modern::member::{
    CurrentAssignment, MemberMetadata, ReconciliationState, UnitSource, Units, UnitsWithEpochs,
    group_units_by_source, to_tasks, to_units,
};
use crate::group::modern::share_requests::ShareTopic;
use crate::records::RecordError;
use crate::wire::{decode_value, encode_value};

/// The only setting that a task assignment depends on.
const STANDBY_REPLICAS_CONFIG: &str = "num.standby.replicas";

impl ModernGroup {
    /// Returns the record value for a part, or `None` if the part has been removed.
    pub(crate) fn encode_part(&self, part: &GroupPart) -> Option<Bytes> {
        Some(match part {
            GroupPart::Member(id) => {
                encode_member_metadata(self.kind, self.members.get(id)?.metadata.clone())
            }
            GroupPart::Target(id) if self.kind == Kind::Streams => {
                encode_value(&to_tasks(&self.members.get(id)?.target))
            }
            GroupPart::Target(id) => encode_value(&Assignment {
                topics: group_units_by_source(&self.members.get(id)?.target, UnitSource::topic),
            }),
            GroupPart::Current(id) => write_current(self.kind, &self.members.get(id)?.current),
            GroupPart::Regex(text) => {
                let pattern = self.patterns.get(text)?;
                encode_value(&Matches {
                    topics: pattern.topics.iter().cloned().collect(),
                    version: 0,
                    wall_ms: pattern.updated_wall_ms,
                })
            }
            GroupPart::TargetEpoch => encode_value(&Epoch::new(self.target_epoch, self.target_wall_ms)),
            GroupPart::Group if self.kind == Kind::Consumer => {
                encode_value(&Epoch::new(self.epoch, self.topics_hash))
            }
            GroupPart::Group => {
                let application = &self.application;
                let config = KeyValue {
                    key: STANDBY_REPLICAS_CONFIG.into(),
                    value: application.standby_count.to_string().into(),
                };
                encode_value(&HashedEpoch {
                    epoch: self.epoch,
                    hash: self.topics_hash,
                    validated_topology_epoch: application.is_valid.then(|| application.topology_epoch()),
                    configs: (self.kind == Kind::Streams).then(|| Some(vec![config])),
                })
            }
            GroupPart::Topics if self.kind == Kind::Share => encode_value(&self.share_topics_value()),
            GroupPart::Topics => encode_value(self.application.topology.as_ref()?),
        })
    }

    /// Restores a part from its record value. The group's indexes are built after all parts are restored.
    pub(crate) fn restore(&mut self, part: &GroupPart, bytes: &[u8]) -> Result<(), RecordError> {
        let (kind, value) = (self.kind, (part.record_type(self.kind), bytes));
        match part {
            GroupPart::Member(id) => {
                self.members.entry(id.clone()).or_default().metadata = decode_member_metadata(kind, value)?
            }
            GroupPart::Target(id) => {
                self.members.entry(id.clone()).or_default().target = read_target(kind, value)?
            }
            GroupPart::Current(id) => {
                self.members.entry(id.clone()).or_default().current = read_current(kind, value)?
            }
            GroupPart::Regex(text) => {
                let Matches { topics, wall_ms, .. } = decode_value(value)?;
                let pattern = self.patterns.entry(text.clone()).or_default();
                (pattern.topics, pattern.updated_wall_ms) = (topics.into_iter().collect(), wall_ms);
            }
            GroupPart::TargetEpoch => {
                (self.target_epoch, self.target_wall_ms) = decode_value::<Epoch>(value)?.parts()
            }
            GroupPart::Group if kind == Kind::Consumer => {
                (self.epoch, self.topics_hash) = decode_value::<Epoch>(value)?.parts()
            }
            GroupPart::Group => {
                let HashedEpoch { epoch, hash, validated_topology_epoch, configs } = decode_value(value)?;
                (self.epoch, self.topics_hash) = (epoch, hash);
                let config = configs
                    .flatten()
                    .into_iter()
                    .flatten()
                    .find(|config| *config.key == *STANDBY_REPLICAS_CONFIG);
                self.application.standby_count =
                    config.and_then(|config| config.value.parse().ok()).unwrap_or(0);
                self.application.is_valid = validated_topology_epoch.is_some_and(|epoch| epoch >= 0);
            }
            GroupPart::Topics => match kind {
                // Only Kafka 4.0 wrote this record.
                Kind::Consumer => {}
                Kind::Share => self.restore_share_topics(decode_value(value)?),
                Kind::Streams => {
                    self.application.topology.insert(decode_value::<Topology>(value)?).subtopologies.sort()
                }
            },
        }
        Ok(())
    }

    fn share_topics_value(&self) -> SharedTopics {
        let mut value = SharedTopics::default();
        for (topic_id, topic) in &self.share_topics {
            let row = |from: usize, to: usize| {
                (from < to).then(|| TopicPartitions {
                    topic_id: *topic_id,
                    topic_name: topic.name.clone(),
                    partitions: (from as i32..to as i32).collect(),
                })
            };
            value.ready.extend(row(0, topic.initialized_count));
            value.coming.extend(row(topic.initialized_count, topic.target_count));
            value.going.extend(
                topic.is_being_deleted.then(|| DeletingTopic { id: *topic_id, name: topic.name.clone() }),
            );
        }
        value
    }

    fn restore_share_topics(&mut self, value: SharedTopics) {
        for row in value.coming {
            self.share_topics.insert(row.topic_id, ShareTopic { name: row.topic_name, ..Default::default() });
        }
        for TopicPartitions { topic_id, topic_name: name, mut partitions } in value.ready {
            partitions.sort_unstable();
            let ready_count =
                partitions.into_iter().zip(0..).take_while(|(number, index)| number == index).count();
            self.share_topics
                .insert(topic_id, ShareTopic { name, initialized_count: ready_count, ..Default::default() });
        }
        for DeletingTopic { id, name } in value.going {
            self.share_topics.insert(id, ShareTopic { name, is_being_deleted: true, ..Default::default() });
        }
    }
}

/// The type of a record, and its value.
type TypedValue<'a> = (i16, &'a [u8]);

/// Builds a struct from the same-named fields of another struct, plus the fields listed after the semicolon.
macro_rules! copy_fields {
    ($from:ident => $to:ident: $($field:ident)*; $($rest:tt)*) => { $to { $($field: $from.$field,)* $($rest)* } };
}

fn encode_member_metadata(kind: Kind, metadata: MemberMetadata) -> Bytes {
    match kind {
        Kind::Consumer => encode_value(&copy_fields!(metadata => ConsumerProfile:
            instance_id rack_id client_id client_host topic_names rebalance_timeout_ms assignor;
            topic_regex: Some(metadata.topic_regex.unwrap_or_default()), classic: Some(OptionalClassicMetadata(metadata.classic)))),
        Kind::Share => {
            encode_value(&copy_fields!(metadata => ShareProfile: rack_id client_id client_host topic_names;))
        }
        Kind::Streams => encode_value(&copy_fields!(metadata => StreamsProfile:
            instance_id rack_id client_id client_host rebalance_timeout_ms topology_epoch process_id endpoint client_tags;)),
    }
}

fn decode_member_metadata(kind: Kind, value: TypedValue<'_>) -> Result<MemberMetadata, RecordError> {
    let mut metadata = match kind {
        Kind::Consumer => {
            let decoded: ConsumerProfile = decode_value(value)?;
            let topic_regex = decoded.topic_regex.filter(|text| !text.is_empty());
            let classic =
                decoded.classic.and_then(|maybe| maybe.0).filter(|classic| !classic.protocols.is_empty());
            copy_fields!(decoded => MemberMetadata: instance_id rack_id client_id client_host topic_names rebalance_timeout_ms assignor;
                topic_regex, classic, ..MemberMetadata::default())
        }
        Kind::Share => {
            let decoded: ShareProfile = decode_value(value)?;
            copy_fields!(decoded => MemberMetadata: rack_id client_id client_host topic_names; ..MemberMetadata::default())
        }
        Kind::Streams => {
            let decoded: StreamsProfile = decode_value(value)?;
            copy_fields!(decoded => MemberMetadata: instance_id rack_id client_id client_host rebalance_timeout_ms topology_epoch
                process_id endpoint client_tags; ..MemberMetadata::default())
        }
    };
    metadata.topic_names.sort();
    Ok(metadata)
}

fn read_target(kind: Kind, value: TypedValue<'_>) -> Result<Units, RecordError> {
    if kind == Kind::Streams {
        let Tasks { active, standby, .. } = decode_value(value)?;
        return Ok(to_units(&active, UnitSource::Active)
            .chain(to_units(&standby, UnitSource::Standby))
            .collect());
    }
    let Assignment { topics } = decode_value(value)?;
    Ok(to_units(&topics, UnitSource::Topic).collect())
}

/// Kafka numbers member states from 0, except in streams groups, where it starts at 1.
fn stable_state_code(kind: Kind) -> i8 {
    i8::from(kind == Kind::Streams)
}

fn write_current(kind: Kind, current: &CurrentAssignment) -> Bytes {
    let (epoch, previous_epoch, state) =
        (current.epoch, current.previous_epoch, current.state as i8 + stable_state_code(kind));
    let assigned_and_revoking = [&current.assigned, &current.revoking];
    match kind {
        Kind::Consumer => {
            let [assigned, revoking] = assigned_and_revoking
                .map(|units_with_epochs| partitions_with_epochs(units_with_epochs, UnitSource::topic));
            encode_value(&ConsumerCurrent { epoch, previous_epoch, state, assigned, revoking })
        }
        Kind::Share => encode_value(&ShareCurrent {
            epoch,
            previous_epoch,
            state,
            assigned: group_units_by_source(current.assigned.keys(), UnitSource::topic),
        }),
        Kind::Streams => {
            let [active, revoking_active] = assigned_and_revoking
                .map(|units_with_epochs| partitions_with_epochs(units_with_epochs, UnitSource::active));
            let [standby, revoking_standby] = assigned_and_revoking.map(|units_with_epochs| {
                group_units_by_source(units_with_epochs.keys(), UnitSource::standby)
            });
            encode_value(&StreamsCurrent {
                epoch,
                previous_epoch,
                state,
                active,
                standby,
                revoking_active,
                revoking_standby,
                ..Default::default()
            })
        }
    }
}

fn read_current(kind: Kind, value: TypedValue<'_>) -> Result<CurrentAssignment, RecordError> {
    let (epoch, previous_epoch, state, [assigned, revoking]) = match kind {
        Kind::Consumer => {
            let ConsumerCurrent { epoch, previous_epoch, state, assigned, revoking } = decode_value(value)?;
            (
                epoch,
                previous_epoch,
                state,
                [assigned, revoking].map(|list| read_units_with_epochs(&list, UnitSource::Topic, epoch)),
            )
        }
        Kind::Share => {
            let ShareCurrent { epoch, previous_epoch, state, assigned } = decode_value(value)?;
            (
                epoch,
                previous_epoch,
                state,
                [read_units_with_epochs(&assigned, UnitSource::Topic, epoch), UnitsWithEpochs::new()],
            )
        }
        Kind::Streams => {
            let decoded: StreamsCurrent = decode_value(value)?;
            let assigned_and_revoking =
                [(decoded.active, decoded.standby), (decoded.revoking_active, decoded.revoking_standby)].map(
                    |(active, standby)| {
                        read_units_with_epochs(&active, UnitSource::Active, decoded.epoch)
                            .into_iter()
                            .chain(read_units_with_epochs(&standby, UnitSource::Standby, decoded.epoch))
                            .collect()
                    },
                );
            (decoded.epoch, decoded.previous_epoch, decoded.state, assigned_and_revoking)
        }
    };
    // Check for pending revocations first, so that an unknown state from a newer version cannot release units
    // too early.
    let reconciliation_state = match state == stable_state_code(kind) {
        _ if !revoking.is_empty() => ReconciliationState::Unrevoked,
        true => ReconciliationState::Stable,
        false => ReconciliationState::Unreleased,
    };
    Ok(CurrentAssignment { epoch, previous_epoch, state: reconciliation_state, assigned, revoking })
}

fn partitions_with_epochs<K: Clone + PartialEq>(
    units_with_epochs: &UnitsWithEpochs,
    key: fn(&UnitSource) -> Option<&K>,
) -> Vec<Partitions<K>> {
    let mut epochs =
        units_with_epochs.iter().filter(|((source, _), _)| key(source).is_some()).map(|(_, epoch)| *epoch);
    let mut list = group_units_by_source(units_with_epochs.keys(), key);
    for row in &mut list {
        row.epochs = Some(Some(epochs.by_ref().take(row.partitions.len()).collect()));
    }
    list
}

/// Reads units with their epochs. Units without a stored epoch get the member's epoch.
fn read_units_with_epochs<K: Clone>(
    list: &[Partitions<K>],
    source: fn(K) -> UnitSource,
    member_epoch: i32,
) -> UnitsWithEpochs {
    let epochs = list.iter().flat_map(|row| {
        let stored = row.epochs.iter().flatten().flatten().copied();
        stored.chain(std::iter::repeat(member_epoch.max(0))).take(row.partitions.len())
    });
    to_units(list, source).zip(epochs).collect()
}
