//! The state of one modern group. Members must be changed only through the group's methods, which maintain
//! the indexes and track the records to write.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_net_codec::ErrorCode;
use uuid::Uuid;

use super::member::{CurrentAssignment, Member, MemberMetadata, ReconciliationState, Unit, Units};
use super::patterns::Pattern;
use super::records::GroupPart;
use super::share_requests::ShareTopic;
use super::streams::StreamsApplication;
use super::{Kind, Limits, Settings};
use crate::Name;

/// A group of any of the three kinds.
#[derive(Default)]
pub(super) struct ModernGroup {
    pub id: Name,
    pub kind: Kind,
    pub settings: Arc<Settings>,
    /// The group epoch, which identifies the latest state of members and topics.
    pub epoch: i32,
    /// Hash of the subscribed topics' metadata at the group epoch.
    pub topics_hash: i64,
    /// The group epoch for which the target assignment was computed, and the time of computation in Unix
    /// milliseconds.
    pub target_epoch: i32,
    pub target_wall_ms: i64,
    /// Earliest time for the next target assignment. Uses the monotonic clock, because the wall clock can go
    /// backwards.
    pub next_assignment_ms: u64,
    /// Time until which members get a shorter heartbeat interval.
    pub fast_heartbeats_until_ms: u64,
    pub members: BTreeMap<Name, Member>,
    /// The regular expressions that members subscribe with.
    pub patterns: BTreeMap<Name, Pattern>,
    /// Share groups only: the topics whose share-partition states exist or are being initialized.
    pub share_topics: BTreeMap<Uuid, ShareTopic>,
    /// Streams groups only: the application state.
    pub application: StreamsApplication,
    /// The metadata version at which the group's topics were last checked; `None` forces a check.
    pub checked_topics_version: Option<u64>,
    /// The records changed by the current event.
    pub changed_parts: BTreeSet<GroupPart>,
    /// Whether the current event converted this group from a classic group.
    pub replaces_classic: bool,
    has_new_epoch: bool,
    /// The owners of each unit (partition or task). Only standby tasks can have several owners.
    owners: BTreeSet<(Unit, Name)>,
    /// Instance id → member id.
    instances: BTreeMap<Name, Name>,
    /// Number of members that subscribe to each topic by name.
    subscriber_counts: BTreeMap<Name, usize>,
    classic_count: usize,
}

impl ModernGroup {
    /// Creates an empty group whose records are marked as changed.
    pub(crate) fn new(id: Name, kind: Kind) -> Box<Self> {
        let changed = [GroupPart::Group, GroupPart::TargetEpoch].into();
        Box::new(Self { id, kind, epoch: 1, target_epoch: 1, changed_parts: changed, ..Self::default() })
    }

    pub(crate) fn limits(&self) -> Limits {
        self.settings.of(self.kind)
    }

    /// Increments the group epoch, at most once per event, after a change that affects the target assignment.
    pub(crate) fn bump_epoch(&mut self) {
        if !std::mem::replace(&mut self.has_new_epoch, true) {
            self.epoch = self.epoch.saturating_add(1);
        }
        self.changed_parts.insert(GroupPart::Group);
    }

    /// Finishes the current event and returns the records that it changed.
    pub(crate) fn take_changed_parts(&mut self) -> BTreeSet<GroupPart> {
        self.has_new_epoch = false;
        let unused = self.patterns.iter().filter(|(_, pattern)| pattern.member_count == 0);
        self.changed_parts.extend(unused.map(|(text, _)| GroupPart::Regex(text.clone())));
        self.patterns.retain(|_, pattern| pattern.member_count > 0);
        std::mem::take(&mut self.changed_parts)
    }

    /// Returns the group state, as Kafka names it.
    pub(crate) fn state(&self) -> &'static str {
        match self.kind {
            _ if self.members.is_empty() => "Empty",
            Kind::Share => "Stable",
            Kind::Streams if !self.application.is_valid => "NotReady",
            _ if self.epoch > self.target_epoch => "Assigning",
            _ if self.members.values().all(|member| self.is_reconciled(member)) => "Stable",
            _ => "Reconciling",
        }
    }

    /// Whether a member is fully reconciled at the group epoch.
    pub(crate) fn is_reconciled(&self, member: &Member) -> bool {
        member.current.epoch == self.epoch && member.current.state == ReconciliationState::Stable
    }

    pub(crate) fn insert(&mut self, id: &Name, member: Member) {
        self.index_member_metadata(id, &member.metadata, true);
        self.index_owned_units(id, &member.current, true);
        self.members.insert(id.clone(), member);
        self.changed_parts.extend(GroupPart::of_member(id));
    }

    pub(crate) fn remove(&mut self, id: &Name) -> Option<Member> {
        let member = self.members.remove(id)?;
        self.index_member_metadata(id, &member.metadata, false);
        self.index_owned_units(id, &member.current, false);
        self.changed_parts.extend(GroupPart::of_member(id));
        Some(member)
    }

    /// Sets a member's profile. Returns whether it changed.
    pub(crate) fn set_member_metadata(&mut self, id: &Name, metadata: MemberMetadata) -> bool {
        let Some(member) = self.members.get_mut(id).filter(|member| member.metadata != metadata) else {
            return false;
        };
        let before = std::mem::replace(&mut member.metadata, metadata.clone());
        self.index_member_metadata(id, &before, false);
        self.index_member_metadata(id, &metadata, true);
        self.changed_parts.insert(GroupPart::Member(id.clone()));
        true
    }

    pub(crate) fn set_current_assignment(&mut self, id: &Name, current: CurrentAssignment) {
        let Some(member) = self.members.get_mut(id).filter(|member| member.current != current) else {
            return;
        };
        let before = std::mem::replace(&mut member.current, current.clone());
        if !before.owned().eq(current.owned()) {
            self.index_owned_units(id, &before, false);
            self.index_owned_units(id, &current, true);
        }
        self.changed_parts.insert(GroupPart::Current(id.clone()));
    }

    pub(crate) fn set_target(&mut self, id: &Name, target: Units) {
        if let Some(member) = self.members.get_mut(id).filter(|member| member.target != target) {
            member.target = target;
            self.changed_parts.insert(GroupPart::Target(id.clone()));
        }
    }

    /// Returns the members that are assigned a unit or have yet to revoke it.
    pub(crate) fn owners_of<'a>(&'a self, unit: &'a Unit) -> impl Iterator<Item = &'a Name> {
        let entries = self.owners.range((unit.clone(), Name::default())..);
        entries.take_while(move |(owned, _)| owned == unit).map(|(_, member)| member)
    }

    /// Returns the member that holds an instance id.
    pub(crate) fn static_member_of(&self, instance_id: &str) -> Option<&Name> {
        self.instances.get(instance_id)
    }

    /// Looks up a member by id. If an instance id is given, the member must hold it.
    pub(crate) fn find_member(&self, id: &str, instance_id: Option<&str>) -> Result<&Member, ErrorCode> {
        if let Some(instance_id) = instance_id
            && **self.static_member_of(instance_id).ok_or(ErrorCode::UnknownMemberId)? != *id
        {
            return Err(ErrorCode::FencedInstanceId);
        }
        self.members.get(id).ok_or(ErrorCode::UnknownMemberId)
    }

    /// Whether the group is non-empty and all members use the classic protocol.
    pub(crate) fn is_all_classic(&self) -> bool {
        self.classic_count > 0 && self.classic_count == self.members.len()
    }

    /// Returns the names of all topics that the target assignment depends on.
    pub(crate) fn topic_names(&self) -> BTreeSet<&Name> {
        let used = self.patterns.values().filter(|pattern| pattern.member_count > 0);
        let matched = used.flat_map(|pattern| &pattern.topics);
        let topology_topics = self.application.topology.iter().flat_map(|topology| topology.topics());
        self.subscriber_counts.keys().chain(matched).chain(topology_topics).collect()
    }

    /// Whether some member reads a topic.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        let mut inputs = self.application.subtopologies().iter().flat_map(|subtopology| subtopology.inputs());
        self.subscriber_counts.contains_key(topic)
            || self.patterns.values().any(|pattern| pattern.topics.contains(topic))
            || (!self.members.is_empty() && inputs.any(|name| **name == *topic))
    }

    /// Returns the names of the topics that a member subscribes to, possibly with duplicates.
    pub(crate) fn subscription<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a Name> {
        let pattern = member.metadata.topic_regex.as_ref().and_then(|text| self.patterns.get(text));
        let matched =
            pattern.into_iter().flat_map(|pattern| pattern.topics.difference(&member.unauthorized_topics));
        member.metadata.topic_names.iter().chain(matched)
    }

    fn index_owned_units(&mut self, id: &Name, current: &CurrentAssignment, is_added: bool) {
        if self.kind == Kind::Share {
            return;
        }
        for entry in current.owned().map(|unit| (unit.clone(), id.clone())) {
            match is_added {
                true => self.owners.insert(entry),
                false => self.owners.remove(&entry),
            };
        }
    }

    fn index_member_metadata(&mut self, id: &Name, metadata: &MemberMetadata, is_added: bool) {
        let adjust_count = |number: &mut usize| {
            *number = if is_added { *number + 1 } else { *number - 1 };
            *number
        };
        for name in &metadata.topic_names {
            if adjust_count(self.subscriber_counts.entry(name.clone()).or_default()) == 0 {
                self.subscriber_counts.remove(name);
            }
        }
        if let Some(text) = &metadata.topic_regex {
            adjust_count(&mut self.patterns.entry(text.clone()).or_default().member_count);
        }
        if metadata.classic.is_some() {
            adjust_count(&mut self.classic_count);
        }
        if let Some(instance_id) = &metadata.instance_id {
            match is_added {
                true => self.instances.insert(instance_id.clone(), id.clone()),
                false => self.instances.remove(instance_id),
            };
        }
        self.checked_topics_version = None;
    }
}
