//! One member of a modern group, and the units of work that it has.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net::codec::modern::{KeyValue, Partitions, Tasks, UserEndpoint};
use uuid::Uuid;

use super::records::Classic;
use crate::coordinator::Name;

/// The epoch by which a member leaves.
pub(super) const LEAVES: i32 = -1;
/// The epoch of a static member that is away, and keeps its partitions for its session.
pub(super) const AWAY: i32 = -2;

/// What units are numbered within.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    Topic(Uuid),
    /// The tasks of a subtopology.
    Active(Name),
    /// The copies of their state.
    Standby(Name),
}

/// What is assigned: a partition, or a task in one role.
pub(super) type Unit = (Source, i32);
pub(super) type Units = BTreeSet<Unit>;
/// Units, each with the epoch at which its member got it.
pub(super) type Held = BTreeMap<Unit, i32>;

/// What a member says of itself. Each kind of group uses some of it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Profile {
    pub instance_id: Option<Name>,
    pub rack_id: Option<Name>,
    pub client_id: Name,
    pub client_host: Name,
    pub rebalance_timeout_ms: i32,
    /// Sorted, each once.
    pub topic_names: Vec<Name>,
    pub topic_regex: Option<Name>,
    pub assignor: Option<Name>,
    /// Some where it speaks the classic protocol.
    pub classic: Option<Classic>,
    pub topology_epoch: i32,
    pub process_id: Name,
    pub endpoint: Option<UserEndpoint>,
    pub client_tags: Vec<KeyValue>,
}

/// How far a member has come towards its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Progress {
    /// It has all of its epoch.
    #[default]
    Stable,
    /// It has still to give something up.
    Unrevoked,
    /// It waits for something that another one has.
    Unreleased,
}

/// What a member has now.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Current {
    pub epoch: i32,
    pub previous_epoch: i32,
    pub progress: Progress,
    pub assigned: Held,
    pub revoking: Held,
}

/// A member. Profile, target and what it has are a record each; the rest is not stored.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub profile: Profile,
    pub target: Units,
    pub current: Current,
    /// Topics that its regular expression matches and that it may not know of.
    pub hidden: BTreeSet<Name>,
    /// It is removed then, unless it is heard of.
    pub session_ends_ms: u64,
    /// It is removed then, unless it has done what it was told to: give units up, join, sync.
    pub step_ends_ms: Option<u64>,
    /// When its timer fires. A heartbeat only moves the end of the session; the timer finds that out.
    pub timer_ms: Option<u64>,
}

impl Current {
    /// All that nobody else may have.
    pub fn owned(&self) -> impl Iterator<Item = &Unit> {
        self.assigned.keys().chain(self.revoking.keys())
    }
}

impl Profile {
    pub fn subscribe(&mut self, names: &[Name]) {
        self.topic_names = names.to_vec();
        self.topic_names.sort();
        self.topic_names.dedup();
    }
}

impl Source {
    pub fn topic(&self) -> Option<&Uuid> {
        if let Self::Topic(id) = self { Some(id) } else { None }
    }

    pub fn active(&self) -> Option<&Name> {
        if let Self::Active(id) = self { Some(id) } else { None }
    }

    pub fn standby(&self) -> Option<&Name> {
        if let Self::Standby(id) = self { Some(id) } else { None }
    }
}

/// The units of a list from the wire.
pub(super) fn units<K: Clone>(list: &[Partitions<K>], source: fn(K) -> Source) -> impl Iterator<Item = Unit> {
    list.iter()
        .flat_map(move |row| row.partitions.iter().map(move |number| (source(row.of.clone()), *number)))
}

/// Of sorted units, those of one sort as a list for the wire.
pub(super) fn listed<'a, K: Clone + PartialEq>(
    units: impl IntoIterator<Item = &'a Unit>,
    key: fn(&Source) -> Option<&K>,
) -> Vec<Partitions<K>> {
    let mut list: Vec<Partitions<K>> = Vec::new();
    for (source, number) in units {
        let Some(of) = key(source) else { continue };
        match list.last_mut().filter(|last| last.of == *of) {
            Some(last) => last.partitions.push(*number),
            None => list.push(Partitions { of: of.clone(), partitions: vec![*number], epochs: None }),
        }
    }
    list
}

/// Sorted units as tasks.
pub(super) fn tasks<'a>(units: impl IntoIterator<Item = &'a Unit> + Clone) -> Tasks {
    Tasks {
        active: listed(units.clone(), Source::active),
        standby: listed(units, Source::standby),
        warmup: Vec::new(),
    }
}
