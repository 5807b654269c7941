//! The transaction coordinator's lifecycle and timers, and the persistence of state transitions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_net_codec::ErrorCode;
use uuid::Uuid;

use super::api::{TopicPartition, TransactionConfig, TransactionRequest, TransactionResponse};
use super::listing::TransactionStats;
use super::markers::PendingMarker;
use super::records::{decode_key, encode_key};
use super::state::{FIRST_VERSION_WITH_EPOCH_BUMP, State, TransactionValue};
use crate::group::offsets::topics::Topics;
use crate::records::{Record, RecordError};
use crate::timers::Timers;
use crate::{Action, AppendError, AppendToken, CallId, Name};

/// Maximum number of transactional ids per partition; further ids are rejected. Each uses a few hundred bytes
/// until it expires.
const IDS_MAX: usize = 200_000;
/// Delay before retrying a transition that could not be started or written.
const RETRY_BACKOFF_MS: u64 = 100;
/// Maximum number of expired ids deleted per tick.
const EXPIRED_PER_TICK_MAX: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Loading,
    Active,
    Inactive,
}

/// Identifies a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TransactionTimer {
    /// The transaction timeout.
    Timeout(Name),
    /// Retry of the Complete record, after all markers have been written.
    Completion(Name),
    /// Retry of a marker request.
    Marker(u64),
    /// Timeout of the requests queued for a transactional id.
    WaitTimeout(Name),
    /// The next scan for expired ids.
    Expiry,
}

/// One transactional id.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    /// The committed value; `None` while the first record is in flight.
    pub(super) value: Option<TransactionValue>,
    /// Whether a transition is pending, meaning that its record is not yet committed.
    pub(super) has_pending_transition: bool,
    /// In a Prepare state: the partitions that lack a marker, each with the token of its marker request.
    pub(super) pending_markers: BTreeMap<TopicPartition, u64>,
    /// Requests to handle again when the pending transition or the transaction has ended.
    pub(super) queued_requests: Vec<(CallId, TransactionRequest)>,
    /// Start time of the open transaction, as stored in `TransactionCoordinator::open_transactions`.
    pub(super) began_ms: Option<i64>,
}

/// A transition whose record is in flight. A value of `None` deletes the id.
struct Transition {
    id: Name,
    value: Option<TransactionValue>,
    reply: Option<(CallId, TransactionResponse)>,
}

/// The transaction coordinator of one partition of `__transaction_state`.
pub struct TransactionCoordinator {
    pub(super) config: TransactionConfig,
    phase: Phase,
    pub(super) now_ms: u64,
    pub(super) wall_ms: i64,
    /// The coordinator epoch: the Raft term in which this node leads the partition.
    pub(super) epoch: i32,
    pub(super) transactions: BTreeMap<Name, Transaction>,
    in_flight: BTreeMap<AppendToken, Transition>,
    next_token: u64,
    pub(super) markers: BTreeMap<u64, PendingMarker>,
    pub(super) next_marker_token: u64,
    pub(super) timers: Timers<TransactionTimer>,
    pub(super) topics: Arc<dyn Topics>,
    /// The open transactions, oldest first.
    pub(super) open_transactions: BTreeSet<(i64, Name)>,
    pub(super) stats: TransactionStats,
    unreadable_count: u64,
    pub(super) actions: Vec<Action<TransactionResponse>>,
}

impl TransactionCoordinator {
    /// Creates a coordinator with no records loaded.
    #[must_use]
    pub fn new(config: TransactionConfig, topics: Arc<dyn Topics>) -> Self {
        Self {
            config,
            phase: Phase::Loading,
            now_ms: 0,
            wall_ms: 0,
            epoch: 0,
            transactions: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next_token: 1,
            markers: BTreeMap::new(),
            next_marker_token: 1,
            timers: Timers::default(),
            topics,
            open_transactions: BTreeSet::new(),
            stats: TransactionStats::default(),
            unreadable_count: 0,
            actions: Vec::new(),
        }
    }

    /// Applies new settings.
    pub fn configure(&mut self, config: TransactionConfig) {
        self.config = config;
    }

    /// Loads one committed record of the partition. All records must be loaded in order before
    /// [`TransactionCoordinator::activate`].
    ///
    /// # Errors
    /// If the record is corrupt or has a newer version. It is skipped and counted.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        self.phase = Phase::Loading;
        let loaded = decode_key(key).and_then(|id| {
            let value = value.map(TransactionValue::decode).transpose()?;
            match value {
                Some(value) => drop(self.transactions.insert(id, Transaction::new(value))),
                None => drop(self.transactions.remove(&id)),
            }
            Ok(())
        });
        if loaded.is_err() {
            self.unreadable_count += 1;
        }
        loaded
    }

    /// Returns how many records [`TransactionCoordinator::load`] skipped.
    #[must_use]
    pub fn unreadable_count(&self) -> u64 {
        self.unreadable_count
    }

    /// Starts serving requests, once all records are loaded and this node leads in term `epoch`. Resumes
    /// writing the markers of every transaction in a Prepare state. Ongoing transactions get their full
    /// timeout again, because their start time may come from another node's clock.
    pub fn activate(&mut self, epoch: i32, now_ms: u64, wall_ms: i64) {
        (self.now_ms, self.wall_ms, self.epoch) = (now_ms, wall_ms, epoch);
        self.phase = Phase::Active;
        let ids: Vec<Name> = self.transactions.keys().cloned().collect();
        ids.into_iter().for_each(|id| self.on_state_entered(&id));
        self.schedule_expiry();
    }

    /// Stops serving after a loss of leadership. Fails all waiting requests and discards all state.
    pub fn deactivate(&mut self) {
        self.actions.retain(|action| matches!(action, Action::Reply { .. }));
        let waiting = std::mem::take(&mut self.transactions)
            .into_values()
            .flat_map(|transaction| transaction.queued_requests);
        let replies =
            std::mem::take(&mut self.in_flight).into_values().filter_map(|transition| transition.reply);
        let calls: Vec<CallId> = waiting.map(|(call, _)| call).chain(replies.map(|(call, _)| call)).collect();
        calls.into_iter().for_each(|call| self.reject(call, ErrorCode::NotCoordinator));
        self.markers.clear();
        self.open_transactions.clear();
        self.timers.clear();
        self.unreadable_count = 0;
        self.phase = Phase::Inactive;
    }

    /// Whether the coordinator is serving requests.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.phase == Phase::Active
    }

    /// Handles a request. The response is emitted as an [`Action::Reply`], immediately or later.
    pub fn handle(&mut self, call: CallId, request: TransactionRequest, now_ms: u64, wall_ms: i64) {
        (self.now_ms, self.wall_ms) = (now_ms, wall_ms);
        match self.phase {
            Phase::Active => self.serve(call, request),
            Phase::Loading => self.reject(call, ErrorCode::CoordinatorLoadInProgress),
            Phase::Inactive => self.reject(call, ErrorCode::NotCoordinator),
        }
    }

    /// Advances the clock and handles the timers that are due.
    pub fn tick(&mut self, now_ms: u64, wall_ms: i64) {
        (self.now_ms, self.wall_ms) = (now_ms, wall_ms);
        while let Some(timer) = self.timers.pop_due(now_ms) {
            match timer {
                TransactionTimer::Timeout(id) => self.abort_timed_out(&id),
                TransactionTimer::Completion(id) => self.complete_if_markers_written(&id),
                TransactionTimer::Marker(token) => self.request_marker(token),
                TransactionTimer::WaitTimeout(id) => self.expire_requests(&id),
                TransactionTimer::Expiry => self.expire_idle_ids(),
            }
        }
    }

    /// Returns the next time at which [`TransactionCoordinator::tick`] has work to do.
    #[must_use]
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.timers.next_deadline_ms()
    }

    /// Returns the pending actions in order.
    pub fn take_actions(&mut self) -> Vec<Action<TransactionResponse>> {
        std::mem::take(&mut self.actions)
    }

    /// Returns the whole committed state as records.
    pub fn live_records(&self) -> impl Iterator<Item = Record> {
        let values = self.transactions.iter().filter_map(|(id, values)| Some((id, values.value.as_ref()?)));
        values.map(|(id, value)| record(id, Some(value), value.updated_ms))
    }

    pub(super) fn reply(&mut self, call: CallId, response: TransactionResponse) {
        self.actions.push(Action::Reply { call, response });
    }

    pub(super) fn reject(&mut self, call: CallId, error: ErrorCode) {
        self.reply(call, TransactionResponse::Refused(error));
    }

    /// Whether there is capacity for another transactional id.
    pub(super) fn has_capacity(&self) -> bool {
        self.transactions.len() < IDS_MAX
    }

    /// Appends the next value of an id; `None` deletes the id. The response is sent when the record is
    /// committed.
    pub(super) fn begin_transition(
        &mut self,
        id: &Name,
        value: Option<TransactionValue>,
        reply: Option<(CallId, TransactionResponse)>,
    ) {
        let token = AppendToken(self.next_token);
        self.next_token += 1;
        self.transactions.entry(id.clone()).or_default().has_pending_transition = true;
        let records = vec![record(id, value.as_ref(), self.wall_ms)];
        self.in_flight.insert(token, Transition { id: id.clone(), value, reply });
        self.actions.push(Action::Append { token, records, producer: None });
    }

    /// Handles the result of an append.
    pub fn appended(
        &mut self,
        token: AppendToken,
        result: Result<(), AppendError>,
        now_ms: u64,
        wall_ms: i64,
    ) {
        (self.now_ms, self.wall_ms) = (now_ms, wall_ms);
        let Some(Transition { id, value, reply }) = self.in_flight.remove(&token) else { return };
        let Some(transaction) = self.transactions.get_mut(&id) else { return };
        transaction.has_pending_transition = false;
        if let Err(error) = result {
            // The previous state remains in effect.
            if transaction.value.is_none() {
                self.expire_requests(&id);
                self.transactions.remove(&id);
            }
            if let Some((call, _)) = reply {
                let error = ErrorCode::from_wire(error.client_error().code());
                self.reject(call, error);
            }
            let retry_ms = self.now_ms + RETRY_BACKOFF_MS;
            self.timers.schedule(TransactionTimer::Completion(id.clone()), retry_ms);
            return self.process_queued_requests(&id);
        }
        if let Some((call, response)) = reply {
            self.reply(call, response);
        }
        match value {
            Some(value) => {
                set_committed_value(&mut self.transactions, &id, value);
                self.on_state_entered(&id);
            }
            None => {
                let removed = self.transactions.remove(&id);
                for (call, _) in removed.into_iter().flat_map(|removed| removed.queued_requests) {
                    self.reject(call, ErrorCode::InvalidProducerIdMapping);
                }
            }
        }
    }

    /// Runs the follow-up work after an id has entered a state.
    fn on_state_entered(&mut self, id: &Name) {
        self.update_stats(id);
        let Some(value) = self.transactions.get(id).and_then(|transaction| transaction.value.as_ref()) else {
            return;
        };
        let timeout = TransactionTimer::Timeout(id.clone());
        match value.state {
            State::Ongoing => {
                // The timeout starts when the first partition is added.
                if !self.timers.is_scheduled(&timeout) {
                    let timeout_ms = u64::try_from(value.timeout_ms).unwrap_or(0);
                    self.timers.schedule(timeout, self.now_ms.saturating_add(timeout_ms));
                }
            }
            State::PrepareCommit | State::PrepareAbort => {
                self.timers.cancel(&timeout);
                self.begin_markers(id);
            }
            State::Empty | State::CompleteCommit | State::CompleteAbort => self.timers.cancel(&timeout),
        }
        self.process_queued_requests(id);
    }

    fn process_queued_requests(&mut self, id: &Name) {
        let Some(transaction) = self.transactions.get_mut(id) else { return };
        if transaction.has_pending_transition
            || transaction.value.as_ref().is_none_or(|value| value.state.is_preparing())
        {
            return;
        }
        let waiting = std::mem::take(&mut transaction.queued_requests);
        self.timers.cancel(&TransactionTimer::WaitTimeout(id.clone()));
        waiting.into_iter().for_each(|(call, request)| self.serve(call, request));
    }

    /// Aborts a transaction that has timed out, and bumps the producer's epoch so that its delayed requests
    /// are rejected.
    fn abort_timed_out(&mut self, id: &Name) {
        let Some(transaction) = self.transactions.get(id) else { return };
        if transaction.has_pending_transition {
            return self
                .timers
                .schedule(TransactionTimer::Timeout(id.clone()), self.now_ms + RETRY_BACKOFF_MS);
        }
        let Some(value) = transaction.value.as_ref().filter(|value| value.state == State::Ongoing) else {
            return;
        };
        tracing::info!(transactional_id = &**id, "aborting a transaction that has timed out");
        let next = value.prepare_end(false, FIRST_VERSION_WITH_EPOCH_BUMP, None, self.wall_ms);
        self.begin_transition(id, Some(next), None);
    }

    fn schedule_expiry(&mut self) {
        let at_ms = self.now_ms.saturating_add(self.config.expiration_check_interval_ms);
        self.timers.schedule(TransactionTimer::Expiry, at_ms);
    }

    /// Deletes ids that were not used for `transactional.id.expiration.ms`.
    fn expire_idle_ids(&mut self) {
        let cutoff_ms = self.wall_ms.saturating_sub(self.config.id_expiration_ms);
        let is_expired = |transaction: &Transaction| {
            let value = transaction.value.as_ref().filter(|_| !transaction.has_pending_transition);
            value.is_some_and(|value| value.state.is_idle() && value.updated_ms <= cutoff_ms)
        };
        let expired = self.transactions.iter().filter(|(_, transaction)| is_expired(transaction));
        let expired: Vec<Name> = expired.take(EXPIRED_PER_TICK_MAX).map(|(id, _)| id.clone()).collect();
        expired.iter().for_each(|id| self.begin_transition(id, None, None));
        match expired.len() < EXPIRED_PER_TICK_MAX {
            true => self.schedule_expiry(),
            false => self.timers.schedule(TransactionTimer::Expiry, self.now_ms + RETRY_BACKOFF_MS),
        }
    }

    /// Updates the topic metadata.
    pub fn set_topics(&mut self, topics: Arc<dyn Topics>) {
        self.topics = topics;
    }

    /// Whether the partition's topic exists and has that partition.
    pub(super) fn partition_exists(&self, partition: &TopicPartition) -> bool {
        let topic = match partition.topic_id.is_nil() {
            true => self.topics.topic(&partition.topic),
            false => self.topics.topic_by_id(&partition.topic_id),
        };
        topic.is_some_and(|topic| topic.has_partition(partition.partition))
    }

    /// Whether the loaded records refer to topics missing from this node's metadata. These were either
    /// deleted or are not yet known to this node.
    #[must_use]
    pub fn has_unknown_topics(&self) -> bool {
        let values = self.transactions.values().filter_map(|transaction| transaction.value.as_ref());
        let mut partitions = values.flat_map(|value| &value.partitions);
        partitions.any(|partition| !self.partition_exists(partition))
    }

    /// Cancels the pending markers for the partitions of a deleted topic.
    pub fn topic_deleted(&mut self, topic_id: Uuid, now_ms: u64, wall_ms: i64) {
        (self.now_ms, self.wall_ms) = (now_ms, wall_ms);
        let topic_markers = self.markers.iter().filter(|(_, marker)| marker.partition.topic_id == topic_id);
        let tokens: Vec<u64> = topic_markers.map(|(token, _)| *token).collect();
        tokens.into_iter().for_each(|token| self.marker_done(token));
    }
}

impl Transaction {
    fn new(value: TransactionValue) -> Self {
        Self { value: Some(value), ..Self::default() }
    }
}

fn set_committed_value(transactions: &mut BTreeMap<Name, Transaction>, id: &Name, value: TransactionValue) {
    if let Some(transaction) = transactions.get_mut(id) {
        transaction.value = Some(value);
    }
}

fn record(id: &Name, value: Option<&TransactionValue>, timestamp_ms: i64) -> Record {
    Record { key: encode_key(id), value: value.map(TransactionValue::encode), timestamp_ms }
}
