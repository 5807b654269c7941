//! The group coordinator's lifecycle, request dispatch and timers. The group logic is in the sibling modules.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use chronik_wal_format::planted::{Bug, is_planted};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::JoinGroupResponse;

use super::appends::InFlightAppend;
use super::classic::Group;
use super::classic::member::{Member, Waiter};
use super::modern::{ModernGroups, Sender};
use super::offsets::topics::{Deletions, Topics};
use super::store::{Change, Store};
use crate::Name;
use crate::api::{
    Action, AppendToken, CallId, GroupConfig, GroupRequest, GroupResponse, RequestKind, join_error,
};
use crate::records::{Record, RecordError};
use crate::timers::{TimerKey, Timers};
use crate::transaction::ProducerIdAndEpoch;

/// Maximum number of appends in flight. The limit exists because each append holds its keys in memory. When
/// it is reached, requests that write get a retriable error.
const APPENDS_IN_FLIGHT_MAX: usize = 16_384;
/// Maximum number of groups per partition; further groups are rejected. Each group permanently uses a few
/// hundred bytes.
pub(crate) const GROUPS_MAX: usize = 1_000_000;

/// The coordinator's lifecycle phase. Requests are served only when it is `Active`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Loading,
    Active,
    Inactive,
}

/// The time at which the current event arrived.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    /// Monotonic milliseconds, for timers.
    pub(crate) now_ms: u64,
    /// Unix milliseconds, for timestamps and retention.
    pub(crate) wall_ms: i64,
}

/// The source of member ids. Each call returns 128 new random bits, from which a version 4 UUID is built.
pub type MemberIdSource = Box<dyn FnMut() -> u128 + Send>;

/// The group coordinator of one partition of `__consumer_offsets`.
pub struct GroupCoordinator {
    pub(crate) config: GroupConfig,
    partition: i32,
    phase: Phase,
    pub(crate) clock: Clock,
    pub(crate) store: Store,
    pub(crate) groups: BTreeMap<Name, Group>,
    pub(crate) modern: ModernGroups,
    pub(crate) timers: Timers,
    pub(crate) topics: Arc<dyn Topics>,
    pub(crate) deletions: Deletions,
    member_id_source: MemberIdSource,
    pub(crate) in_flight: BTreeMap<AppendToken, InFlightAppend>,
    pub(crate) next_token: u64,
    unreadable_count: u64,
    /// The last group checked by the expiry scan in progress.
    pub(crate) expiry_cursor: Option<Name>,
    pub(crate) actions: Vec<Action>,
}

impl GroupCoordinator {
    /// Creates a coordinator with no records loaded. `member_id_source` supplies the random part of member ids.
    #[must_use]
    pub fn new(config: GroupConfig, partition: i32, ids: MemberIdSource, topics: Arc<dyn Topics>) -> Self {
        Self {
            config,
            partition,
            phase: Phase::Loading,
            clock: Clock::default(),
            store: Store::default(),
            groups: BTreeMap::new(),
            modern: ModernGroups::default(),
            timers: Timers::default(),
            topics,
            deletions: Deletions::default(),
            member_id_source: ids,
            in_flight: BTreeMap::new(),
            next_token: 1,
            unreadable_count: 0,
            expiry_cursor: None,
            actions: Vec::new(),
        }
    }

    /// Returns the coordinator's partition of `__consumer_offsets`.
    #[must_use]
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// Applies new settings. A phase that is in progress, such as a group's first join phase, finishes with
    /// the old settings.
    pub fn configure(&mut self, config: GroupConfig) {
        self.config = config;
    }

    /// Loads one committed record of the partition. `producer` is set if the record is part of a transaction.
    /// All records must be loaded in order before [`GroupCoordinator::activate`].
    ///
    /// # Errors
    /// If the record is corrupt or has a newer version. It is skipped and counted, and the caller should log
    /// the error.
    ///
    /// # Panics
    /// If the coordinator is active, because its state would diverge from the partition log.
    pub fn load(
        &mut self,
        producer: Option<ProducerIdAndEpoch>,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RecordError> {
        assert!(self.phase != Phase::Active, "records must be loaded before the coordinator is activated");
        self.phase = Phase::Loading;
        let loaded = self.modern.load(key, value).unwrap_or_else(|| self.store.load(producer, key, value));
        if loaded.is_err() {
            self.unreadable_count += 1;
        }
        loaded
    }

    /// Applies a transaction marker: the offsets committed in the transaction take effect or are discarded.
    /// This happens regardless of the state of their groups, because a marker is delivered only once.
    pub fn transaction_ended(&mut self, producer_id: i64, is_commit: bool) {
        self.store.end_transaction(producer_id, is_commit || is_planted(Bug::AbortedOffsetsCount));
    }

    /// Returns the offsets of open transactions by producer. Complements [`GroupCoordinator::live_records`].
    #[must_use]
    pub fn open_transaction_records(&self) -> Vec<(ProducerIdAndEpoch, Vec<Record>)> {
        self.store.open_transaction_records(self.clock.wall_ms)
    }

    /// Returns how many records [`GroupCoordinator::load`] skipped. If it is nonzero, the partition must not
    /// be rewritten from [`GroupCoordinator::live_records`], because the unreadable records would be lost.
    #[must_use]
    pub fn unreadable_count(&self) -> u64 {
        self.unreadable_count
    }

    /// Starts serving requests, once all records are loaded and this node leads the partition. Restarts the
    /// sessions of loaded members and deletes offsets of topics that do not exist (see
    /// [`GroupCoordinator::has_orphaned_offsets`]).
    pub fn activate(&mut self, now_ms: u64, wall_ms: i64) {
        self.clock = Clock { now_ms, wall_ms };
        self.phase = Phase::Active;
        self.activate_modern();
        let mut downgraded = Vec::new();
        let mut groups: BTreeMap<Name, Group> = BTreeMap::new();
        for (name, slot) in self.store.group_values() {
            if let Some(value) = slot.committed() {
                groups.insert(name.clone(), Group::from_record(name.clone(), value));
                downgraded
                    .extend((value.leader.is_none() && !value.members.is_empty()).then(|| name.clone()));
            }
        }
        let groups_in_transactions = self.store.txn_offsets.values().map(|(key, _)| key.group());
        for name in self.store.groups_with_offsets().chain(groups_in_transactions) {
            let new_simple_group = || {
                let mut group = Group::new(name.clone(), wall_ms);
                group.is_committed = true;
                group
            };
            groups.entry(name.clone()).or_insert_with(new_simple_group);
        }
        groups.retain(|name, _| !self.modern.contains(name) && !self.groups.contains_key(name));
        for (_, mut group) in groups {
            let member_ids: Vec<Name> = group.members.keys().cloned().collect();
            for member_id in member_ids {
                self.restart_session(&group, &member_id);
            }
            if group.members.len() > self.group_size_max() || downgraded.contains(&group.id) {
                self.prepare_rebalance(&mut group);
            }
            self.put_group(group);
        }
        self.schedule_expiry();
        self.delete_orphaned_offsets();
    }

    /// Stops serving after a loss of leadership. Every waiting client gets NOT_COORDINATOR, and all state is
    /// discarded. Records in flight may or may not have reached the next leader, which loads whatever its
    /// partition log contains.
    pub fn deactivate(&mut self) {
        let error = ResponseError::NotCoordinator;
        for (_, group) in std::mem::take(&mut self.groups) {
            for member in group.members.into_values() {
                self.fail_pending_requests(member, error);
            }
        }
        for (_, append) in std::mem::take(&mut self.in_flight) {
            self.reject_completion(append.completion, error);
            self.send_deferred_responses(append.deferred_responses, Err(error));
            for (call, request) in append.deferred_fetches {
                let response = request.rejected(error);
                self.reply(Waiter { call, version: request.version }, response);
            }
        }
        self.deactivate_modern();
        // Drop appends that the owner has not taken yet, so that they are not proposed in a later term.
        self.actions.retain(|action| matches!(action, Action::Reply { .. }));
        self.store = Store::default();
        self.timers.clear();
        self.unreadable_count = 0;
        self.expiry_cursor = None;
        self.phase = Phase::Inactive;
    }

    /// Whether the coordinator is serving requests.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.phase == Phase::Active
    }

    /// Handles a request. The response is emitted as an [`Action::Reply`], immediately or later.
    pub fn handle(&mut self, call: CallId, request: GroupRequest, now_ms: u64, wall_ms: i64) {
        self.clock = Clock { now_ms, wall_ms };
        let waiter = Waiter { call, version: request.version };
        if let Some(response) = self.rejection(&request) {
            return self.reply(waiter, response);
        }
        if self.try_handle_classic_request(waiter, &request) {
            return;
        }
        let GroupRequest { version: _, client_id, client_host, kind } = request;
        match kind {
            RequestKind::JoinGroup(request) => self.join_group(waiter, &client_id, &client_host, &request),
            RequestKind::SyncGroup(request) => self.sync_group(waiter, &request),
            RequestKind::Heartbeat(request) => self.heartbeat(waiter, &request),
            RequestKind::LeaveGroup(request) => self.leave_group(waiter, &request),
            RequestKind::OffsetCommit(request) => self.commit_offsets(waiter, &request),
            RequestKind::MirroredCommit(request) => self.commit_mirrored(waiter, &request),
            RequestKind::TxnOffsetCommit(request) => self.commit_in_transaction(waiter, &request),
            RequestKind::OffsetFetch(request) => self.fetch_offsets(waiter, request),
            RequestKind::OffsetDelete(request) => self.delete_offsets(waiter, &request),
            RequestKind::ListGroups(request) => self.list_groups(waiter, &request),
            RequestKind::DescribeGroups(request) => self.describe_groups(waiter, &request),
            RequestKind::DeleteGroups(request) => self.delete_groups(waiter, &request),
            RequestKind::Modern(request, visibility) => self.handle_modern(
                &Sender {
                    waiter,
                    client_id: &client_id,
                    client_host: &client_host,
                    visible_topics: visibility,
                },
                &request,
            ),
        }
    }

    /// Advances the clock and handles the timers that are due: joins, sessions, offset expiry and appends.
    pub fn tick(&mut self, now_ms: u64, wall_ms: i64) {
        self.clock = Clock { now_ms, wall_ms };
        while let Some(key) = self.timers.pop_due(now_ms) {
            match key {
                TimerKey::Append(token) => self.time_out_append(token),
                TimerKey::Join(group) => self.on_join_timeout(&group),
                TimerKey::Sync(group) => self.on_sync_timeout(&group),
                TimerKey::Session { group, member_id } => self.on_session_timeout(&group, &member_id),
                TimerKey::Expiry => self.expire_offsets(),
                TimerKey::ModernExpiry => self.expire_modern_groups(),
                TimerKey::Member { group, member_id } => self.on_member_timer(&group, &member_id),
                TimerKey::ShareCoordinatorRequest(number) => self.on_share_request_timer(number),
                TimerKey::Call(call) => self.reject_call(call, ResponseError::CoordinatorNotAvailable),
                TimerKey::Positions(group) => self.on_positions_timer(&group),
                TimerKey::Pattern => self.on_pattern_timer(),
            }
        }
    }

    /// Returns the next time at which [`GroupCoordinator::tick`] has work to do.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.timers.next_deadline_ms()
    }

    /// Returns the pending actions in order. Call this after each event.
    #[must_use]
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Returns the whole state as the records that the partition must retain.
    ///
    /// Records in flight are treated as written. The caller must therefore write these records after every
    /// append that it has taken so far. If it rejected an append immediately, it must report that result
    /// before calling this function.
    pub fn live_records(&self) -> impl Iterator<Item = Record> {
        let timestamp_ms = self.clock.wall_ms;
        let groups = self.store.group_values().filter_map(move |(group, slot)| {
            // For a modern group, only committed state is returned. This also applies to a classic group that
            // is being converted to a modern group.
            let value = slot.newest().or(slot.committed().filter(|_| self.modern.contains(group)))?.clone();
            Some(Change::Group { group: group.clone(), value: Some(value) }.record(timestamp_ms))
        });
        let offsets = self.store.all_offsets().filter_map(move |(group, topic, partition, slot)| {
            let value = slot.newest()?.clone();
            let change =
                Change::Offset { group: group.clone(), topic: topic.clone(), partition, value: Some(value) };
            Some(change.record(timestamp_ms))
        });
        groups.chain(self.modern.live_records(timestamp_ms)).chain(offsets)
    }

    /// Returns the record of each committed offset.
    pub fn committed_offset_records(&self) -> impl Iterator<Item = Record> {
        self.store.all_offsets().filter_map(|(group, topic, partition, slot)| {
            let value = Some(slot.committed()?.clone());
            let change = Change::Offset { group: group.clone(), topic: topic.clone(), partition, value };
            Some(change.record(self.clock.wall_ms))
        })
    }

    /// Returns, for each of [`Self::committed_offset_records`], whether transactions commit that offset.
    pub fn transactional_offsets(&self) -> impl Iterator<Item = bool> {
        self.store.all_offsets().filter_map(|(.., slot)| slot.committed().map(|_| slot.is_transactional))
    }

    /// Returns all committed offsets as (group, topic, partition, offset).
    pub fn committed_offsets(&self) -> impl Iterator<Item = (&str, &str, i32, i64)> {
        self.store.all_offsets().filter_map(|(group, topic, partition, slot)| {
            slot.committed().map(|value| (&**group, &**topic, partition, value.offset))
        })
    }

    /// Returns the number of groups per state name, for metrics.
    #[must_use]
    pub fn group_counts(&self) -> BTreeMap<&'static str, usize> {
        let mut counts = BTreeMap::new();
        let modern = self.modern.reports(Bound::Unbounded).map(|group| group.state);
        for state in self.groups.values().map(|group| group.state.name()).chain(modern) {
            *counts.entry(state).or_default() += 1;
        }
        counts
    }

    fn rejection(&self, request: &GroupRequest) -> Option<GroupResponse> {
        match self.phase {
            Phase::Loading if matches!(request.kind, RequestKind::Heartbeat(_)) => {
                // As in Kafka, the heartbeat succeeds, so that no member loses its session while the
                // coordinator is loading.
                return Some(GroupResponse::Heartbeat(Default::default()));
            }
            Phase::Loading => return Some(request.rejected(ResponseError::CoordinatorLoadInProgress)),
            Phase::Inactive => return Some(request.rejected(ResponseError::NotCoordinator)),
            Phase::Active => {}
        }
        let lacks_group_id = match &request.kind {
            RequestKind::JoinGroup(request) => request.group_id.is_empty(),
            RequestKind::SyncGroup(request) => request.group_id.is_empty(),
            RequestKind::Heartbeat(request) => request.group_id.is_empty(),
            RequestKind::LeaveGroup(request) => request.group_id.is_empty(),
            RequestKind::OffsetDelete(request) => request.group_id.is_empty(),
            // Offsets may be stored under the empty group id, which old consumers use.
            _ => false,
        };
        if lacks_group_id {
            return Some(request.rejected(ResponseError::InvalidGroupId));
        }
        if !request.fits_limits() {
            return Some(request.rejected(ResponseError::InvalidRequest));
        }
        let is_write = matches!(
            request.kind,
            RequestKind::JoinGroup(_)
                | RequestKind::OffsetCommit(_)
                | RequestKind::MirroredCommit(_)
                | RequestKind::TxnOffsetCommit(_)
                | RequestKind::OffsetDelete(_)
                | RequestKind::DeleteGroups(_)
                | RequestKind::Modern(..)
        );
        if is_write && self.store.in_flight_count() >= APPENDS_IN_FLIGHT_MAX {
            return Some(request.rejected(ResponseError::CoordinatorNotAvailable));
        }
        None
    }

    pub(crate) fn reply(&mut self, waiter: Waiter, response: GroupResponse) {
        let response = response.for_version(waiter.version);
        self.actions.push(Action::Reply { call: waiter.call, response });
    }

    pub(crate) fn reply_join(&mut self, waiter: Waiter, response: JoinGroupResponse) {
        self.reply(waiter, GroupResponse::JoinGroup(response));
    }

    /// Removes a group from the map so that it can be modified and then [put](Self::put_group) back.
    pub(crate) fn take_group(&mut self, group: &str) -> Option<Group> {
        self.groups.remove(group)
    }

    pub(crate) fn put_group(&mut self, group: Group) {
        self.groups.insert(group.id.clone(), group);
    }

    pub(crate) fn deadline_in(&self, delay_ms: u64) -> u64 {
        self.clock.now_ms.saturating_add(delay_ms)
    }

    /// Generates the random part of a member id.
    pub(crate) fn random_id(&mut self) -> uuid::Uuid {
        uuid::Builder::from_random_bytes((self.member_id_source)().to_be_bytes()).into_uuid()
    }

    /// Sends `error` in response to the pending requests of a removed member.
    pub(crate) fn fail_pending_requests(&mut self, member: Member, error: ResponseError) {
        if let Some(waiter) = member.awaiting_join {
            let member_id = match error {
                ResponseError::UnknownMemberId => Default::default(),
                _ => super::classic::member::to_str_bytes(&member.id),
            };
            self.reply_join(waiter, join_error(member_id, error));
        }
        if let Some(waiter) = member.awaiting_sync {
            self.reply_sync_error(waiter, error);
        }
    }
}
