//! The state of one classic group.
//!
//! ```text
//!           first join            all joined, or timeout
//!   Empty ────────────▶ PreparingRebalance ────────────▶ CompletingRebalance ──leader's assignment──▶ Stable
//!     ▲                   │    ▲    ▲                           │                   is committed        │
//!     └── no member left ─┘    │    └─ a member joins or leaves ┘                                       │
//!                              └───────────────────────── a member joins or leaves ─────────────────────┘
//!   Dead: the group's tombstone is being appended; clients get a retriable error.
//! ```

pub(crate) mod join;
pub(crate) mod member;
pub(crate) mod rebalance;
pub(crate) mod session;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;

use self::member::Member;
use crate::Name;
use crate::records::GroupValue;
use crate::wire::record_reader;

/// The protocol type of consumers, the only type whose member metadata the coordinator parses.
pub(crate) const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// State of a group. The names are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
    Dead,
}

impl State {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Dead => "Dead",
        }
    }
}

/// The first join phase of an empty group (`group.initial.rebalance.delay.ms`).
#[derive(Clone, Copy, Debug)]
pub(crate) struct InitialDelay {
    /// Length of the current delay period.
    pub(crate) delay_ms: u64,
    /// Remaining time of the rebalance timeout.
    pub(crate) remaining_ms: u64,
    /// Whether a member joined during the current delay period. If so, the delay may be extended by another
    /// period.
    pub(crate) new_member_added: bool,
}

/// A classic group.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: Name,
    pub(crate) state: State,
    pub(crate) previous_state: State,
    /// Time of the last state change in Unix milliseconds; absent in old record versions.
    pub(crate) state_timestamp_ms: Option<i64>,
    pub(crate) protocol_type: Option<Name>,
    pub(crate) protocol: Option<Name>,
    pub(crate) generation: i32,
    pub(crate) leader: Option<Name>,
    pub(crate) members: BTreeMap<Name, Member>,
    /// Instance id → member id.
    static_members: BTreeMap<Name, Name>,
    /// Member ids issued with MEMBER_ID_REQUIRED whose clients have not rejoined yet.
    pub(crate) pending_members: BTreeSet<Name>,
    /// Members of this generation that have not sent SyncGroup yet.
    pub(crate) pending_sync: BTreeSet<Name>,
    /// The topics that the members subscribe to, or `None` if their metadata could not be parsed.
    subscribed_topics: Option<BTreeSet<Name>>,
    /// State of the initial rebalance delay, set while a previously empty group waits for more members.
    pub(crate) initial_delay: Option<InitialDelay>,
    /// Whether a record of this group has been committed, which makes the group visible to all clients.
    pub(crate) is_committed: bool,
}

impl Group {
    pub(crate) fn new(id: Name, wall_ms: i64) -> Self {
        Self {
            id,
            state: State::Empty,
            previous_state: State::Dead,
            state_timestamp_ms: Some(wall_ms),
            protocol_type: None,
            protocol: None,
            generation: 0,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            pending_members: BTreeSet::new(),
            pending_sync: BTreeSet::new(),
            subscribed_topics: None,
            initial_delay: None,
            is_committed: false,
        }
    }

    pub(crate) fn from_record(id: Name, value: &GroupValue) -> Self {
        let mut group = Self::new(id, value.state_timestamp_ms);
        group.state = if value.members.is_empty() { State::Empty } else { State::Stable };
        group.state_timestamp_ms = (value.state_timestamp_ms != -1).then_some(value.state_timestamp_ms);
        group.protocol_type = (!value.protocol_type.is_empty()).then(|| value.protocol_type.clone());
        group.protocol = value.protocol.clone();
        group.generation = value.generation;
        group.leader = value.leader.clone();
        group.is_committed = true;
        for member in &value.members {
            group.insert(Member::from_record(member, value.protocol.as_ref()));
        }
        group.maybe_elect_new_leader();
        group.subscribed_topics = group.compute_subscribed_topics();
        group
    }

    /// Returns the group's record value with the given assignments. Members without an entry get an empty
    /// assignment.
    pub(crate) fn to_record(&self, assignments: &BTreeMap<Name, Bytes>) -> GroupValue {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        let members = self.members.values().map(|member| {
            let assignment = assignments.get(&member.id).cloned().unwrap_or_default();
            member.to_record(protocol, assignment)
        });
        GroupValue {
            protocol_type: self.protocol_type.clone().unwrap_or_else(|| "".into()),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            state_timestamp_ms: self.state_timestamp_ms.unwrap_or(-1),
            members: members.collect(),
        }
    }

    /// Returns the current assignment of each member.
    pub(crate) fn assignments(&self) -> BTreeMap<Name, Bytes> {
        self.members.values().map(|member| (member.id.clone(), member.assignment.clone())).collect()
    }

    pub(crate) fn transition(&mut self, state: State, wall_ms: i64) {
        self.previous_state = self.state;
        self.state = state;
        self.state_timestamp_ms = Some(wall_ms);
    }

    pub(crate) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    pub(crate) fn static_member_id(&self, group_instance_id: &str) -> Option<&Name> {
        self.static_members.get(group_instance_id)
    }

    pub(crate) fn insert(&mut self, member: Member) {
        if let Some(instance) = &member.group_instance_id {
            self.static_members.insert(instance.clone(), member.id.clone());
        }
        self.leader.get_or_insert_with(|| member.id.clone());
        self.pending_members.remove(&member.id);
        self.members.insert(member.id.clone(), member);
    }

    /// Removes a member or a pending member id. The caller must respond to the member's waiting requests.
    pub(crate) fn remove(&mut self, member_id: &str) -> Option<Member> {
        let member = self.members.remove(member_id);
        if let Some(instance) = member.as_ref().and_then(|member| member.group_instance_id.as_ref()) {
            self.static_members.remove(instance);
        }
        self.pending_members.remove(member_id);
        self.pending_sync.remove(member_id);
        self.maybe_elect_new_leader();
        member
    }

    /// Changes the member id of a static member. Returns the previous member, including its waiting requests.
    pub(crate) fn replace_static_member(&mut self, old_id: &str, new_id: &Name) -> Option<Member> {
        let old = self.members.remove(old_id)?;
        let mut new = old.clone();
        new.id = new_id.clone();
        new.awaiting_join = None;
        new.awaiting_sync = None;
        if self.is_leader(old_id) {
            self.leader = Some(new_id.clone());
        }
        if self.pending_sync.remove(old_id) {
            self.pending_sync.insert(new_id.clone());
        }
        self.insert(new);
        Some(old)
    }

    fn maybe_elect_new_leader(&mut self) {
        let has_leader = self.leader.as_ref().is_some_and(|leader| self.members.contains_key(leader));
        if !has_leader {
            self.leader = self.members.keys().next().cloned();
        }
    }

    /// Ensures that the leader is a member that has rejoined. Returns false if no member has rejoined.
    pub(crate) fn elect_joined_leader(&mut self) -> bool {
        let Some(leader) = self.leader.as_ref().and_then(|leader| self.members.get(leader)) else {
            return false;
        };
        if leader.awaiting_join.is_some() {
            return true;
        }
        let joined = self.members.values().find(|member| member.awaiting_join.is_some());
        let Some(joined) = joined else { return false };
        self.leader = Some(joined.id.clone());
        true
    }

    pub(crate) fn awaiting_join_count(&self) -> usize {
        self.members.values().filter(|member| member.awaiting_join.is_some()).count()
    }

    pub(crate) fn have_all_joined(&self) -> bool {
        self.pending_members.is_empty() && self.members.values().all(|member| member.awaiting_join.is_some())
    }

    /// Returns the longest rebalance timeout among the members.
    pub(crate) fn rebalance_timeout_ms(&self) -> u64 {
        let longest = self.members.values().map(|member| member.rebalance_timeout_ms).max();
        longest.and_then(|timeout_ms| u64::try_from(timeout_ms).ok()).unwrap_or(0)
    }

    /// Whether a member with these protocols may join: its protocol type must match the group's, and at least
    /// one of its protocols must be supported by all members.
    pub(crate) fn supports(&self, protocol_type: &str, protocols: &[(Name, Bytes)]) -> bool {
        if self.state == State::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|(name, _)| self.members.values().all(|member| member.supports(name)))
    }

    /// Returns the protocol with the most votes among those that all members support. Ties are broken by the
    /// leader's preference.
    pub(crate) fn select_protocol(&self) -> Option<Name> {
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader))?;
        let is_candidate = |name: &str| self.members.values().all(|member| member.supports(name));
        let candidates: Vec<&Name> =
            leader.protocols.iter().map(|(name, _)| name).filter(|name| is_candidate(name)).collect();
        let mut votes = vec![0usize; candidates.len()];
        for member in self.members.values() {
            let choice =
                member.protocols.iter().find_map(|(name, _)| candidates.iter().position(|c| *c == name));
            if let Some(position) = choice {
                votes[position] += 1;
            }
        }
        let votes_max = votes.iter().max()?;
        votes.iter().position(|count| count == votes_max).map(|position| candidates[position].clone())
    }

    pub(crate) fn init_next_generation(&mut self, wall_ms: i64) {
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.select_protocol();
        self.subscribed_topics = self.compute_subscribed_topics();
        let state = if self.members.is_empty() { State::Empty } else { State::CompletingRebalance };
        self.transition(state, wall_ms);
        self.pending_sync.clear();
    }

    /// Returns the member list for the leader's JoinGroup response.
    pub(crate) fn join_response_members(&self) -> Vec<JoinGroupResponseMember> {
        let protocol = self.protocol.as_deref().unwrap_or_default();
        self.members.values().map(|member| member.to_join_response_member(protocol)).collect()
    }

    /// Checks that the member id belongs to this group and, if an instance id is given, that it is the
    /// instance's current member id.
    pub(crate) fn check_member(
        &self,
        member_id: &str,
        instance_id: Option<&str>,
    ) -> Result<(), ResponseError> {
        if let Some(instance_id) = instance_id {
            match self.static_member_id(instance_id) {
                None => return Err(ResponseError::UnknownMemberId),
                Some(current) if **current != *member_id => return Err(ResponseError::FencedInstanceId),
                Some(_) => {}
            }
        }
        if self.members.contains_key(member_id) { Ok(()) } else { Err(ResponseError::UnknownMemberId) }
    }

    pub(crate) fn uses_consumer_protocol(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    /// Whether the group subscribes to the topic. If the consumers' subscriptions cannot be parsed, every
    /// topic counts as subscribed.
    pub(crate) fn is_subscribed(&self, topic: &str) -> bool {
        match &self.subscribed_topics {
            Some(topics) => topics.contains(topic),
            None => self.uses_consumer_protocol(),
        }
    }

    pub(crate) fn has_parsed_subscriptions(&self) -> bool {
        self.subscribed_topics.is_some()
    }

    fn compute_subscribed_topics(&self) -> Option<BTreeSet<Name>> {
        if !self.uses_consumer_protocol() {
            return None;
        }
        let (mut topics, mut previous) = (BTreeSet::new(), Vec::new());
        for member in self.members.values() {
            let metadata = member.metadata(self.protocol.as_deref()?);
            add_subscribed_topics(&metadata, &mut topics, &mut previous)?;
        }
        Some(topics)
    }
}

/// Adds the topics of a consumer subscription to `topics`. Every version starts with the fields of version 0: version,
/// topics. Members mostly repeat the list of the `previous` one, which then costs no allocation and no lookup.
fn add_subscribed_topics(
    metadata: &[u8],
    topics: &mut BTreeSet<Name>,
    previous: &mut Vec<Name>,
) -> Option<()> {
    let mut reader = record_reader(metadata);
    let version = reader.i16().ok()?;
    if version < 0 {
        return None;
    }
    // Each topic name takes at least its two length bytes.
    for index in 0..reader.array_length(2).ok()? {
        let name = reader.string().ok()?;
        if previous.get(index).is_none_or(|known| **known != *name) {
            let name = Name::from(name);
            topics.insert(name.clone());
            previous.truncate(index);
            previous.push(name);
        }
    }
    Some(())
}
