//! A member of a modern group, and the units (partitions or tasks) that are assigned to it.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net_codec::modern::{KeyValue, Partitions, Tasks, UserEndpoint};
use uuid::Uuid;

use super::records::Classic;
use crate::Name;

/// The epoch that a member sends to leave the group.
pub(super) const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;
/// The epoch of a static member that has left temporarily. It keeps its partitions until its session expires.
pub(super) const LEAVE_GROUP_STATIC_MEMBER_EPOCH: i32 = -2;

/// The topic or subtopology that a unit belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UnitSource {
    Topic(Uuid),
    /// The active tasks of a subtopology.
    Active(Name),
    /// The standby tasks of a subtopology, which replicate the state of the active tasks.
    Standby(Name),
}

/// The unit of assignment: a partition, or a task in one role (active or standby).
pub(super) type Unit = (UnitSource, i32);
pub(super) type Units = BTreeSet<Unit>;
/// Units, each with the epoch at which it was assigned to the member.
pub(super) type UnitsWithEpochs = BTreeMap<Unit, i32>;

/// The metadata that a member sends in its heartbeats. Each kind of group uses a subset of the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct MemberMetadata {
    pub instance_id: Option<Name>,
    pub rack_id: Option<Name>,
    pub client_id: Name,
    pub client_host: Name,
    pub rebalance_timeout_ms: i32,
    /// Sorted, without duplicates.
    pub topic_names: Vec<Name>,
    pub topic_regex: Option<Name>,
    pub assignor: Option<Name>,
    /// Set if the member uses the classic protocol.
    pub classic: Option<Classic>,
    pub topology_epoch: i32,
    pub process_id: Name,
    pub endpoint: Option<UserEndpoint>,
    pub client_tags: Vec<KeyValue>,
}

/// A member's reconciliation state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReconciliationState {
    /// The member has received its full assignment for its epoch.
    #[default]
    Stable,
    /// The member has yet to revoke some units.
    Unrevoked,
    /// The member is waiting for units that another member still owns.
    Unreleased,
}

/// A member's current assignment.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct CurrentAssignment {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub state: ReconciliationState,
    pub assigned: UnitsWithEpochs,
    pub revoking: UnitsWithEpochs,
}

/// A member. Its profile, target assignment and current assignment are stored in one record each; the other
/// fields are not persisted.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub metadata: MemberMetadata,
    pub target: Units,
    pub current: CurrentAssignment,
    /// Topics that match the member's regular expression, but that the member is not authorized to describe.
    pub unauthorized_topics: BTreeSet<Name>,
    /// Time at which the member is removed unless it sends a heartbeat.
    pub session_deadline_ms: u64,
    /// Time at which the member is removed unless it completes the requested step: revoking units, or sending
    /// JoinGroup or SyncGroup.
    pub rebalance_deadline_ms: Option<u64>,
    /// Time at which the member's timer fires. A heartbeat only extends the session; the timer is rescheduled
    /// when it fires.
    pub timer_ms: Option<u64>,
}

impl CurrentAssignment {
    /// Returns the units that this member owns, which must not be assigned to any other member.
    pub(crate) fn owned(&self) -> impl Iterator<Item = &Unit> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}

impl MemberMetadata {
    pub(crate) fn subscribe(&mut self, names: &[Name]) {
        self.topic_names = names.to_vec();
        self.topic_names.sort();
        self.topic_names.dedup();
    }
}

impl UnitSource {
    pub(crate) fn topic(&self) -> Option<&Uuid> {
        if let Self::Topic(id) = self { Some(id) } else { None }
    }

    pub(crate) fn active(&self) -> Option<&Name> {
        if let Self::Active(id) = self { Some(id) } else { None }
    }

    pub(crate) fn standby(&self) -> Option<&Name> {
        if let Self::Standby(id) = self { Some(id) } else { None }
    }
}

/// Converts a protocol partition list to units.
pub(super) fn to_units<K: Clone>(
    list: &[Partitions<K>],
    source: fn(K) -> UnitSource,
) -> impl Iterator<Item = Unit> {
    list.iter()
        .flat_map(move |row| row.partitions.iter().map(move |partition| (source(row.of.clone()), *partition)))
}

/// Converts the sorted units whose source matches `key` to a protocol partition list.
pub(super) fn group_units_by_source<'a, K: Clone + PartialEq>(
    units: impl IntoIterator<Item = &'a Unit>,
    key: fn(&UnitSource) -> Option<&K>,
) -> Vec<Partitions<K>> {
    let mut list: Vec<Partitions<K>> = Vec::new();
    for (source, partition) in units {
        let Some(source_id) = key(source) else { continue };
        match list.last_mut().filter(|last| last.of == *source_id) {
            Some(last) => last.partitions.push(*partition),
            None => {
                list.push(Partitions { of: source_id.clone(), partitions: vec![*partition], epochs: None })
            }
        }
    }
    list
}

/// Converts sorted units to task lists.
pub(super) fn to_tasks<'a>(units: impl IntoIterator<Item = &'a Unit> + Clone) -> Tasks {
    Tasks {
        active: group_units_by_source(units.clone(), UnitSource::active),
        standby: group_units_by_source(units, UnitSource::standby),
        warmup: Vec::new(),
    }
}
