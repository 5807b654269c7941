//! Requests from a group coordinator to share coordinators. They initialize, reset, delete or summarize the
//! share-partition states of a group.
//!
//! A request is resent until it gets a reply, so all requests are idempotent. ORDER: a request is sent only
//! after the group record that describes it is committed, so that a new coordinator can resume unfinished
//! work. A partition is assigned only once its share-partition state exists. Each state has at most one
//! change in flight; a newer change replaces the older one.

use std::collections::BTreeMap;

use chronik_net_codec::ErrorCode;
use chronik_net_codec::modern::{GroupStarts, ModernResponse};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DeleteGroupsRequest;
use uuid::Uuid;

use super::group::ModernGroup;
use super::records::GroupPart;
use crate::group::classic::member::Waiter;
use crate::share::{Operation, ShareKey, ShareMessage, ShareState};
use crate::timers::TimerKey;
use crate::{
    Action, AppendToken, GroupCoordinator, GroupRequest, GroupResponse, KnownTopic, Name, RequestKind,
};

/// Delay before a rejected request is resent. A request without a reply is resent after ten times this delay.
const RETRY_BACKOFF_MS: u64 = 100;
/// Interval at which a group with members refreshes its positions, which are used to compute lag. For an
/// empty group, the interval is twelve times as long.
const POSITION_REFRESH_INTERVAL_MS: u64 = 5_000;

/// A topic for which a share group has share-partition states. The states of its first `initialized_count`
/// partitions are initialized.
#[derive(Default)]
pub(super) struct ShareTopic {
    pub name: Name,
    pub initialized_count: usize,
    /// Number of partitions with a state, including states that are still being initialized.
    pub target_count: usize,
    /// Whether the topic's states are being deleted.
    pub is_being_deleted: bool,
    /// The group's position in each partition: the start offset plus the number of finished records above it.
    /// Not persisted.
    pub positions: BTreeMap<i32, i64>,
}

impl ShareTopic {
    pub(crate) fn is_changing(&self) -> bool {
        self.is_being_deleted || self.initialized_count < self.target_count
    }
}

/// The purpose of a request, which determines how its reply is used.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    /// Informs the group that a state change has completed.
    Change,
    /// Updates the group's position for lag reporting. The request is not resent, because the next refresh
    /// follows soon.
    Position,
    /// Fills in one partition of a DescribeShareGroupOffsets response.
    Describe { call: u64, response_index: (usize, usize) },
}

/// The step that completes a client request once the share coordinators have replied.
pub(super) enum Continuation {
    /// Send this response once the group has no state changes in flight.
    Respond(ModernResponse),
    /// Delete the group once it has no state changes in flight.
    Delete(DeleteGroupsRequest),
    /// Respond once the `missing` partitions have been filled in.
    Describe { group: GroupStarts, missing: usize },
}

struct ShareCoordinatorRequest {
    message: ShareMessage,
    purpose: Purpose,
    /// The request is sent only after all appends before this token have completed. `None` until the event
    /// that created the request has been handled.
    append_barrier: Option<AppendToken>,
    is_sent: bool,
}

/// A group coordinator's outstanding requests to share coordinators, and the client requests (calls) that
/// wait for them.
#[derive(Default)]
pub(super) struct ShareCoordinatorRequests {
    /// The number of the most recent request. Numbering starts at a random value, because replies to a
    /// previous coordinator's requests may still arrive.
    last_request_id: Option<i64>,
    in_flight: BTreeMap<i64, ShareCoordinatorRequest>,
    pending_changes: BTreeMap<ShareKey, i64>,
    last_call: u64,
    calls: BTreeMap<u64, (Waiter, Name, Continuation)>,
}

impl ShareCoordinatorRequests {
    pub(crate) fn next_call(&mut self) -> u64 {
        self.last_call += 1;
        self.last_call
    }

    /// Whether the group has state changes in flight for `topic_id`, or for any topic if it is `None`.
    fn is_changing(&self, group: &Name, topic_id: Option<Uuid>) -> bool {
        let from = ShareKey { group: group.clone(), topic_id: topic_id.unwrap_or_default(), partition: 0 };
        let first = self.pending_changes.range(from..).next();
        first.is_some_and(|(key, _)| key.group == *group && topic_id.is_none_or(|id| id == key.topic_id))
    }
}

impl GroupCoordinator {
    /// Initializes share-partition states for all subscribed topics.
    pub(super) fn initialize_share_states(&mut self, group: &mut ModernGroup) {
        let known_topics: Vec<KnownTopic> =
            group.topic_names().into_iter().filter_map(|name| self.topics.topic(name)).collect();
        known_topics.iter().for_each(|topic| self.initialize_topic_share_states(group, topic));
        self.timers.schedule_no_later_than(
            TimerKey::Positions(group.id.clone()),
            self.deadline_in(POSITION_REFRESH_INTERVAL_MS),
        );
    }

    pub(super) fn initialize_topic_share_states(
        &mut self,
        group: &mut ModernGroup,
        known_topic: &KnownTopic,
    ) {
        let topic = group
            .share_topics
            .entry(known_topic.id)
            .or_insert_with(|| ShareTopic { name: known_topic.name.clone(), ..Default::default() });
        if topic.is_being_deleted || topic.target_count >= known_topic.partition_count {
            return;
        }
        // Partitions that were added to the topic later start at offset 0, because all of their records are
        // newer than the group.
        let start = if topic.initialized_count > 0 { 0 } else { -1 };
        let first_new_partition = std::mem::replace(&mut topic.target_count, known_topic.partition_count);
        group.changed_parts.insert(GroupPart::Topics);
        for partition in first_new_partition..known_topic.partition_count {
            self.request_state_change(group, known_topic.id, partition as i32, Operation::Ensure, start);
        }
    }

    /// Starts deleting a topic's states. Returns whether the group had any.
    pub(super) fn delete_topic_share_states(&mut self, group: &mut ModernGroup, topic_id: Uuid) -> bool {
        let Some(topic) = group.share_topics.get_mut(&topic_id) else { return false };
        *topic = ShareTopic { name: topic.name.clone(), is_being_deleted: true, ..Default::default() };
        group.changed_parts.insert(GroupPart::Topics);
        group.checked_topics_version = None;
        match self.topics.topic_by_id(&topic_id) {
            Some(known) => (0..known.partition_count as i32).for_each(|partition| {
                self.request_state_change(group, topic_id, partition, Operation::Delete, -1)
            }),
            // The states were deleted together with the topic.
            None => drop(group.share_topics.remove(&topic_id)),
        }
        true
    }

    /// Resumes unfinished state changes after the group is loaded.
    pub(super) fn resume_share_state_changes(&mut self, group: &mut ModernGroup) {
        for topic_id in group.share_topics.keys().copied().collect::<Vec<_>>() {
            match (self.topics.topic_by_id(&topic_id), group.share_topics.get_mut(&topic_id)) {
                (Some(known_topic), Some(topic)) if !topic.is_being_deleted => {
                    topic.target_count = topic.initialized_count;
                    self.initialize_topic_share_states(group, &known_topic);
                }
                _ => drop(self.delete_topic_share_states(group, topic_id)),
            }
            self.timers.schedule_no_later_than(
                TimerKey::Positions(group.id.clone()),
                self.deadline_in(POSITION_REFRESH_INTERVAL_MS),
            );
        }
    }

    /// Removes a deleted topic from all share groups.
    pub(crate) fn remove_topic_from_share_groups(&mut self, topic_id: Uuid) {
        let share_groups =
            self.modern.groups.values().filter(|group| group.share_topics.contains_key(&topic_id));
        for id in share_groups.map(|group| group.id.clone()).collect::<Vec<_>>() {
            let Some(mut group) = self.modern.groups.remove(&id) else { continue };
            self.delete_topic_share_states(&mut group, topic_id);
            self.reinsert_and_persist(group);
        }
    }

    pub(super) fn request_state_change(
        &mut self,
        group: &ModernGroup,
        topic_id: Uuid,
        partition: i32,
        operation: Operation,
        start_offset: i64,
    ) {
        let key = ShareKey { group: group.id.clone(), topic_id, partition };
        let message = self.queue_share_request(key.clone(), operation, Purpose::Change);
        message.state = ShareState { state_epoch: group.epoch, start_offset, ..ShareState::default() };
        let (request_id, share_requests) = (message.number, &mut self.modern.share_requests);
        if let Some(older) = share_requests.pending_changes.insert(key, request_id) {
            share_requests.in_flight.remove(&older);
        }
    }

    /// Queues a request, which is sent after the current event has been handled.
    pub(super) fn queue_share_request(
        &mut self,
        key: ShareKey,
        operation: Operation,
        purpose: Purpose,
    ) -> &mut ShareMessage {
        let last = self
            .modern
            .share_requests
            .last_request_id
            .unwrap_or_else(|| (self.random_id().as_u128() >> 66) as i64);
        let request_id = *self.modern.share_requests.last_request_id.insert(last + 1);
        self.timers.schedule(TimerKey::ShareCoordinatorRequest(request_id), self.clock.now_ms);
        let message = ShareMessage { number: request_id, operation, key, ..ShareMessage::default() };
        &mut self
            .modern
            .share_requests
            .in_flight
            .entry(request_id)
            .or_insert(ShareCoordinatorRequest { message, purpose, append_barrier: None, is_sent: false })
            .message
    }

    /// Sends or resends a request when its timer fires.
    pub(crate) fn on_share_request_timer(&mut self, request_id: i64) {
        let next_append_token = self.next_append_token();
        let ShareCoordinatorRequests { in_flight, calls, .. } = &mut self.modern.share_requests;
        let Some(request) = in_flight.get_mut(&request_id) else { return };
        let is_wanted = match request.purpose {
            Purpose::Change => true,
            Purpose::Position => !request.is_sent,
            Purpose::Describe { call, .. } => calls.contains_key(&call),
        };
        if !is_wanted {
            return drop(in_flight.remove(&request_id));
        }
        let mut wait_ms = RETRY_BACKOFF_MS / 10;
        if self.in_flight.range(..*request.append_barrier.get_or_insert(next_append_token)).next().is_none() {
            self.actions.push(Action::Share(request.message.clone()));
            (request.is_sent, wait_ms) = (true, RETRY_BACKOFF_MS * 10);
        }
        self.timers.schedule(TimerKey::ShareCoordinatorRequest(request_id), self.deadline_in(wait_ms));
    }

    /// Handles a share coordinator's reply.
    pub fn on_share_reply(&mut self, response: &ShareMessage, now_ms: u64, wall_ms: i64) {
        self.clock = crate::group::service::Clock { now_ms, wall_ms };
        let timer = TimerKey::ShareCoordinatorRequest(response.number);
        let Some(purpose) =
            self.modern.share_requests.in_flight.get(&response.number).map(|request| request.purpose)
        else {
            return;
        };
        if !response.is_final() && response.operation != Operation::End {
            return self.timers.schedule(timer, self.deadline_in(RETRY_BACKOFF_MS));
        }
        // A state that has outlived its group may have this very epoch, so that the reset was taken for a retry. The
        // client's next attempt has a higher one.
        let sent =
            self.modern.share_requests.in_flight.remove(&response.number).map(|request| request.message);
        let is_ignored_reset = response.code() == ErrorCode::None
            && sent.is_some_and(|sent| {
                sent.operation == Operation::Reset && sent.state.start_offset != response.state.start_offset
            });
        let fenced = is_ignored_reset.then(|| response.reply(ErrorCode::FencedStateEpoch));
        let response = fenced.as_ref().unwrap_or(response);
        self.timers.cancel(&timer);
        let ShareKey { group, topic_id, partition } = &response.key;
        match purpose {
            Purpose::Change => self.on_share_state_changed(response),
            Purpose::Describe { call, response_index: index } => {
                self.fill_described_partition(call, index, response)
            }
            Purpose::Position => {
                if let Some(topic) =
                    self.modern.groups.get_mut(group).and_then(|group| group.share_topics.get_mut(topic_id))
                {
                    topic.positions.extend(response.position().map(|position| (*partition, position)));
                }
            }
        }
    }

    fn on_share_state_changed(&mut self, response: &ShareMessage) {
        let ShareKey { group: id, topic_id, .. } = &response.key;
        self.modern.share_requests.pending_changes.remove(&response.key);
        let Some(mut group) = self.modern.groups.remove(id) else { return };
        // If the state epoch is higher than the group epoch, the state was left by an earlier group with the
        // same id.
        if response.state.state_epoch > group.epoch {
            group.epoch = response.state.state_epoch;
            group.bump_epoch();
        }
        if !self.modern.share_requests.is_changing(id, Some(*topic_id)) {
            match group.share_topics.get_mut(topic_id) {
                Some(topic) if !topic.is_being_deleted => topic.initialized_count = topic.target_count,
                _ => drop(group.share_topics.remove(topic_id)),
            }
            group.checked_topics_version = None;
        }
        // Write the record only when the changes of all topics are done. The topics share one record, and a
        // new coordinator can safely repeat all changes.
        if !self.modern.share_requests.is_changing(id, None) {
            group.changed_parts.insert(GroupPart::Topics);
            self.timers.schedule_no_later_than(TimerKey::Positions(id.clone()), self.clock.now_ms);
        }
        self.reinsert_and_persist(group);
        let calls = self.modern.share_requests.calls.iter().filter(|(_, (_, group, _))| group == id);
        for call in calls.map(|(call, _)| *call).collect::<Vec<_>>() {
            match response.code() {
                ErrorCode::FencedStateEpoch => self.reject_call(call, ResponseError::CoordinatorNotAvailable),
                _ => self.end_call_if_done(call),
            }
        }
    }

    /// Fills in one partition of a DescribeShareGroupOffsets response, in two steps. The share coordinator
    /// first provides the start offset. The partition leader then provides the end offset, from which the lag
    /// is computed.
    fn fill_described_partition(&mut self, call: u64, index: (usize, usize), response: &ShareMessage) {
        let Some((_, _, Continuation::Describe { group, missing })) =
            self.modern.share_requests.calls.get_mut(&call)
        else {
            return;
        };
        let row = &mut group.topics[index.0].partitions[index.1];
        match (response.operation, response.position()) {
            (Operation::Summary, Some(_)) => {
                (row.start_offset, row.leader_epoch) =
                    (response.state.start_offset, response.state.leader_epoch);
                self.queue_share_request(
                    response.key.clone(),
                    Operation::End,
                    Purpose::Describe { call, response_index: index },
                )
                .state = response.state.clone();
                return;
            }
            (_, Some(position)) => row.lag = (response.end_offset - position).max(0),
            (_, None) => {}
        }
        *missing -= 1;
        self.end_call_if_done(call);
    }

    /// Requests the group's position in each of its partitions.
    pub(crate) fn on_positions_timer(&mut self, id: &Name) {
        let Some(group) = self.modern.groups.get(id).filter(|group| !group.share_topics.is_empty()) else {
            return;
        };
        let is_empty = group.members.is_empty();
        let counts: Vec<(Uuid, usize)> =
            group.share_topics.iter().map(|(id, topic)| (*id, topic.initialized_count)).collect();
        for (topic_id, count) in counts {
            for partition in 0..count as i32 {
                self.queue_share_request(
                    ShareKey { group: id.clone(), topic_id, partition },
                    Operation::Summary,
                    Purpose::Position,
                );
            }
        }
        self.timers.schedule(
            TimerKey::Positions(id.clone()),
            self.deadline_in(POSITION_REFRESH_INTERVAL_MS * if is_empty { 12 } else { 1 }),
        );
    }

    pub(super) fn await_changes(&mut self, waiter: Waiter, group: &Name, continuation: Continuation) {
        let call = self.modern.share_requests.next_call();
        self.await_share_requests(call, waiter, group, continuation);
    }

    pub(super) fn await_share_requests(
        &mut self,
        call: u64,
        waiter: Waiter,
        group: &Name,
        continuation: Continuation,
    ) {
        self.modern.share_requests.calls.insert(call, (waiter, group.clone(), continuation));
        let timeout_ms = u64::from(self.config.offsets_commit_timeout_ms.unsigned_abs());
        self.timers.schedule(TimerKey::Call(call), self.deadline_in(timeout_ms));
        self.end_call_if_done(call);
    }

    fn end_call_if_done(&mut self, call: u64) {
        let share_requests = &mut self.modern.share_requests;
        let is_done =
            share_requests.calls.get(&call).is_some_and(|(_, group, continuation)| match continuation {
                Continuation::Describe { missing, .. } => *missing == 0,
                _ => !share_requests.is_changing(group, None),
            });
        if is_done && let Some((waiter, _, continuation)) = share_requests.calls.remove(&call) {
            self.timers.cancel(&TimerKey::Call(call));
            match continuation.into_response() {
                Ok(response) => self.reply_when_committed(waiter, response),
                Err(request) => self.delete_groups(waiter, &request),
            }
        }
    }

    /// Fails a waiting client request. The state changes that the request started are not cancelled.
    pub(crate) fn reject_call(&mut self, call: u64, error: ResponseError) {
        let Some((waiter, _, continuation)) = self.modern.share_requests.calls.remove(&call) else { return };
        let response = match continuation.into_response() {
            Ok(response) => response.into_error(error),
            Err(request) => GroupRequest::without_client(waiter.version, RequestKind::DeleteGroups(request))
                .rejected(error),
        };
        self.reply(waiter, response);
    }

    /// Fails all waiting calls and discards the modern groups after a loss of leadership.
    pub(crate) fn deactivate_modern(&mut self) {
        while let Some((call, _)) = self.modern.share_requests.calls.first_key_value() {
            self.reject_call(*call, ResponseError::NotCoordinator);
        }
        self.modern = Default::default();
    }
}

impl Continuation {
    /// Returns the response, or the DeleteGroups request that remains to be handled.
    fn into_response(self) -> Result<GroupResponse, DeleteGroupsRequest> {
        Ok(GroupResponse::Modern(match self {
            Self::Respond(response) => response,
            Self::Describe { group, .. } => {
                ModernResponse::DescribeShareGroupOffsets([group].into_iter().collect())
            }
            Self::Delete(request) => return Err(request),
        }))
    }
}
