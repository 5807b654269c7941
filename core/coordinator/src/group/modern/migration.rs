//! Conversion between classic and modern groups. Empty groups can be converted, and so can groups of
//! consumers that still have members. Committed offsets are preserved.
//!
//! Invariant: the records that delete the old group and create the new one are written as one batch, and
//! every member keeps its assignment.

use bytes::{BufMut, Bytes, BytesMut};
use chronik_net_codec::{ApiError, ErrorCode, Reader, WireError};
use chronik_wal_format::planted::{Bug, is_planted};
use kafka_protocol::ResponseError;

use super::Kind;
use super::group::ModernGroup;
use super::member::{CurrentAssignment, Member, MemberMetadata, UnitSource, Units, group_units_by_source};
use super::records::Classic;
use crate::group::classic::member::Member as ClassicMember;
use crate::group::classic::{CONSUMER_PROTOCOL_TYPE, Group, State};
use crate::group::store::Change;
use crate::records::GroupValue;
use crate::wire::{put_string, record_reader};
use crate::{GroupCoordinator, Name, Topics};

/// The highest supported version of classic consumer subscriptions and assignments.
const CONSUMER_PROTOCOL_VERSION_MAX: i16 = 3;

impl GroupCoordinator {
    /// Replaces a classic group with a modern group.
    pub(super) fn replace_classic_group(
        &mut self,
        kind: Kind,
        id: &Name,
    ) -> Result<Box<ModernGroup>, ApiError> {
        let (classic, mut group) = (&self.groups[id], ModernGroup::new(id.clone(), kind));
        group.settings = self.topics.settings(id);
        match kind {
            _ if classic.state == State::Dead => return Err(ErrorCode::CoordinatorNotAvailable.into()),
            Kind::Consumer | Kind::Streams if classic.members.is_empty() => {}
            Kind::Consumer => self.upgrade(classic, &mut group).map_err(|reason| {
                ApiError::new(
                    ErrorCode::GroupIdNotFound,
                    format!("Cannot upgrade classic group {id} to consumer group: {reason}."),
                )
            })?,
            Kind::Share | Kind::Streams => return Err(self.not_found(kind, id)),
        }
        if let Some(classic) = self.take_group(id) {
            self.cancel_timers(&classic);
            classic
                .members
                .into_values()
                .for_each(|member| self.fail_pending_requests(member, ResponseError::RebalanceInProgress));
        }
        group.replaces_classic = true;
        self.restart_member_timeouts(&mut group);
        Ok(group)
    }

    fn upgrade(&self, classic: &Group, group: &mut ModernGroup) -> Result<(), &'static str> {
        if !group.settings.may_upgrade {
            return Err("group.consumer.migration.policy does not allow it");
        }
        if !classic.uses_consumer_protocol() {
            return Err("its members are not consumers");
        }
        if classic.members.len() > group.limits().members_max {
            return Err("it has more members than group.consumer.max.size");
        }
        let epoch = classic.generation;
        (group.epoch, group.target_epoch) = (epoch.max(1), epoch.max(1));
        let mut owned_by_member = Vec::new();
        for (id, member) in &classic.members {
            let (member_metadata, mut target, owned) = self.convert_classic_member(member)?;
            target.retain(|unit| !group.is_held_by_other_member(id, unit));
            let assigned = target.iter().map(|unit| (unit.clone(), epoch)).collect();
            let current =
                CurrentAssignment { epoch, previous_epoch: epoch, assigned, ..CurrentAssignment::default() };
            group.insert(id, Member { metadata: member_metadata, target, current, ..Member::default() });
            owned_by_member.push((id, owned));
        }
        // A member that uses cooperative rebalancing keeps consuming during a rebalance. A partition that it
        // reported as owned is therefore released only when the member rejoins without that partition.
        for (id, owned) in owned_by_member.into_iter().filter(|_| !is_planted(Bug::ClaimsForgotten)) {
            let mut current = group.members[id].current.clone();
            current.assigned.extend(
                owned
                    .into_iter()
                    .filter(|unit| !group.is_held_by_other_member(id, unit))
                    .map(|unit| (unit, epoch)),
            );
            group.set_current_assignment(id, current);
        }
        if !group.fits_one_batch() {
            return Err("its members' subscriptions exceed 4 MiB; stop the members first");
        }
        group.bump_epoch();
        Ok(())
    }

    /// Returns a classic member's profile, its assignment, and the partitions that it owned when it joined.
    fn convert_classic_member(
        &self,
        member: &ClassicMember,
    ) -> Result<(MemberMetadata, Units, Units), &'static str> {
        const UNREADABLE: &str = "a member's subscription or assignment cannot be decoded";
        let (_, metadata) = member.protocols.first().ok_or(UNREADABLE)?;
        let subscription = Subscription::decode(metadata, &*self.topics).map_err(|_| UNREADABLE)?;
        let mut owned = Units::new();
        if !member.assignment.is_empty() {
            let mut reader = record_reader(&member.assignment);
            owned = reader
                .i16()
                .and_then(|_| read_partitions(&mut reader, &*self.topics))
                .map_err(|_| UNREADABLE)?;
            if reader.i32().is_ok_and(|user_data_bytes| user_data_bytes > 0) {
                return Err("its assignor uses custom user data; switch to one of Kafka's assignors first");
            }
        }
        let mut member_metadata = MemberMetadata {
            instance_id: member.group_instance_id.clone(),
            rack_id: subscription.rack_id,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            classic: Some(Classic::new(member.session_timeout_ms, &member.protocols)),
            ..MemberMetadata::default()
        };
        member_metadata.subscribe(&subscription.topic_names);
        Ok((member_metadata, owned, subscription.owned))
    }

    /// Converts a group whose remaining members all use the classic protocol to a classic group, and starts a
    /// rebalance.
    pub(super) fn downgrade(&mut self, group: &mut ModernGroup) {
        let mut classic = Group::new(group.id.clone(), self.clock.wall_ms);
        for (id, member) in &group.members {
            let MemberMetadata {
                instance_id,
                client_id,
                client_host,
                rebalance_timeout_ms,
                classic: Some(classic_metadata),
                ..
            } = member.metadata.clone()
            else {
                continue;
            };
            // Use the members' epoch as the generation, so that they can commit offsets before they rejoin.
            classic.generation = member.current.epoch;
            classic.insert(ClassicMember {
                id: id.clone(),
                group_instance_id: instance_id,
                client_id,
                client_host,
                rebalance_timeout_ms,
                session_timeout_ms: classic_metadata.session_timeout_ms,
                protocols: classic_metadata
                    .protocols
                    .into_iter()
                    .map(|protocol| (protocol.name, protocol.metadata))
                    .collect(),
                assignment: encode_assignment(member, &*self.topics),
                awaiting_join: None,
                awaiting_sync: None,
                is_new: false,
            });
            self.restart_session(&classic, id);
        }
        (classic.protocol_type, classic.protocol) =
            (Some(CONSUMER_PROTOCOL_TYPE.into()), classic.select_protocol());
        (classic.state, classic.is_committed) = (State::Stable, true);
        // Store the group without a leader. If another coordinator loads this record, the missing leader
        // shows that a rebalance is still due.
        let value = GroupValue { leader: None, ..classic.to_record(&classic.assignments()) };
        self.delete_group_records(
            group,
            Some(Change::Group { group: classic.id.clone(), value: Some(value) }),
        );
        self.prepare_rebalance(&mut classic);
        self.put_group(classic);
    }

    /// Converts an empty modern group to an empty classic group that holds only its offsets.
    pub(super) fn convert_to_simple(&mut self, id: &Name) {
        let Some(mut group) = self.modern.groups.remove(id) else { return };
        self.delete_group_records(&mut group, None);
        let mut simple = Group::new(id.clone(), self.clock.wall_ms);
        simple.is_committed = true;
        self.put_group(simple);
    }
}

impl ModernGroup {
    /// Whether the group can be downgraded. A classic group has a single generation and cannot represent
    /// pending revocations.
    pub(crate) fn can_downgrade(&self) -> bool {
        let mut assignments = self.members.values().map(|member| &member.current);
        let epoch = assignments.clone().next().map(|first| first.epoch);
        self.is_all_classic()
            && assignments.all(|assignment| Some(assignment.epoch) == epoch && assignment.revoking.is_empty())
            && self.fits_one_batch()
    }

    /// Whether the conversion records fit in one batch. They take up to four times the size of the classic
    /// members' metadata.
    fn fits_one_batch(&self) -> bool {
        let protocols = self
            .members
            .values()
            .flat_map(|member| &member.metadata.classic)
            .flat_map(|classic| &classic.protocols);
        protocols.map(|protocol| protocol.metadata.len()).sum::<usize>() <= 4 << 20
    }
}

/// The subscription in a classic consumer's JoinGroup request.
pub(super) struct Subscription {
    pub topic_names: Vec<Name>,
    pub owned: Units,
    pub rack_id: Option<Name>,
}

impl Subscription {
    pub(crate) fn decode(metadata: &[u8], topics: &dyn Topics) -> Result<Self, WireError> {
        let mut reader = record_reader(metadata);
        let version = reader.i16()?;
        let count = reader.array_length(2)?;
        let topic_names = (0..count).map(|_| reader.string().map(Name::from)).collect::<Result<_, _>>()?;
        let user_data_bytes = reader.i32()?;
        reader.take(usize::try_from(user_data_bytes).unwrap_or(0))?;
        // Some clients declare version 1 but omit the owned partitions.
        let has_owned = version >= 1 && reader.remaining() > 0;
        let owned = if has_owned { read_partitions(&mut reader, topics)? } else { Units::new() };
        let rack_id = if version >= 3 {
            reader.i32().and_then(|_generation| reader.nullable_string())?.map(Name::from)
        } else {
            None
        };
        Ok(Self { topic_names, owned, rack_id: rack_id.filter(|rack| !rack.is_empty()) })
    }
}

/// Reads a list of partitions by topic name, skipping those that do not exist.
fn read_partitions(reader: &mut Reader<'_>, topics: &dyn Topics) -> Result<Units, WireError> {
    let mut units = Units::new();
    for _ in 0..reader.array_length(6)? {
        let topic = topics.topic(reader.string()?);
        for _ in 0..reader.array_length(4)? {
            let number = reader.i32()?;
            units.extend(
                topic
                    .iter()
                    .filter(|topic| topic.has_partition(number))
                    .map(|topic| (UnitSource::Topic(topic.id), number)),
            );
        }
    }
    Ok(units)
}

/// Encodes a classic member's assignment, using the version of its subscription.
pub(super) fn encode_assignment(member: &Member, topics: &dyn Topics) -> Bytes {
    let first = member.metadata.classic.iter().flat_map(|classic| &classic.protocols).next();
    let version = first.and_then(|first| record_reader(&first.metadata).i16().ok()).unwrap_or(0);
    let rows = group_units_by_source(member.current.assigned.keys(), UnitSource::topic).into_iter();
    let rows: Vec<_> =
        rows.filter_map(|row| Some((topics.topic_by_id(&row.of)?.name, row.partitions))).collect();
    let mut bytes = BytesMut::new();
    bytes.put_i16(version.clamp(0, CONSUMER_PROTOCOL_VERSION_MAX));
    bytes.put_i32(rows.len() as i32);
    for (name, numbers) in rows {
        put_string(&mut bytes, &name);
        bytes.put_i32(numbers.len() as i32);
        numbers.into_iter().for_each(|number| bytes.put_i32(number));
    }
    // Null user data.
    bytes.put_i32(-1);
    bytes.freeze()
}
