//! Appending records to the partition log, and the follow-up steps that run when an append completes.
//!
//! Appends are numbered in the order in which their records must appear in the partition log. A client
//! waiting for an append gets a response when the result arrives or after `offsets.commit.timeout.ms`. The
//! `Store` waits for the result without a timeout, because an append can still be committed after its client
//! has timed out.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::DeleteGroupsResponse;

use super::classic::State;
use super::classic::member::{Member, Waiter};
use super::service::{Clock, GroupCoordinator};
use super::store::Change;
use crate::Name;
use crate::api::{Action, AppendError, AppendToken, CallId, GroupRequest, GroupResponse, RequestKind};
use crate::records::{Record, RecordKey};
use crate::timers::TimerKey;
use crate::transaction::ProducerIdAndEpoch;

/// Size in bytes above which an append is split into several batches. It is well below `max.message.bytes` of
/// the offsets topic, so that deleting a group with a hundred thousand offsets is not rejected as one
/// oversized batch.
const APPEND_BYTES_MAX: usize = 256 * 1024;
/// Bytes of overhead counted per record, in addition to its key and value.
const RECORD_OVERHEAD_BYTES: usize = 16;

/// The follow-up to run when an append succeeds or fails.
pub(crate) enum Completion {
    /// No follow-up. Used for expiry, deleted topics and groups that became empty.
    Nothing,
    /// This batch is part of a split append, but not the final one. If it fails, the final batch, `last`, is
    /// treated as failed too.
    Part { last: AppendToken },
    /// Send this response, or its error form if the append failed.
    Reply { waiter: Waiter, response: Box<GroupResponse> },
    /// The append is a group's first record. If it fails, the group is discarded.
    GroupCreated { group: Name },
    /// The append stores the group leader's assignment for a generation.
    Assignment { group: Name, generation: i32, assignments: BTreeMap<Name, Bytes> },
    /// The append stores the new member id of a static member that rejoined a stable group.
    StaticMember(Box<StaticRejoin>),
    /// The append contains group tombstones. The groups are `Dead` until it completes.
    GroupsDeleted { reply: Option<(Waiter, Box<DeleteGroupsResponse>)>, groups: Vec<Name> },
}

/// A static member that waits for its new id to be persisted.
pub(crate) struct StaticRejoin {
    pub(crate) group: Name,
    pub(crate) waiter: Waiter,
    /// The member's previous state, restored if the append fails.
    pub(crate) previous_member: Member,
    pub(crate) new_id: Name,
    /// The group's previous leader. It is reported as the leader to clients below JoinGroup version 9, so
    /// that they do not compute a new assignment.
    pub(crate) previous_leader: Option<Name>,
}

/// An append whose result has not arrived yet.
pub(crate) struct InFlightAppend {
    pub(crate) completion: Completion,
    /// The error of an earlier batch of the same split append, if one failed.
    earlier_error: Option<AppendError>,
    /// OffsetFetch requests that require stable offsets and wait for this and all earlier appends to
    /// complete.
    pub(crate) deferred_fetches: Vec<(CallId, Box<GroupRequest>)>,
    /// The records of this append that belong to modern groups.
    pub(crate) modern_records: Vec<Record>,
    /// Responses held back until this append completes.
    pub(crate) deferred_responses: Vec<(Waiter, GroupResponse)>,
}

impl GroupCoordinator {
    /// Handles the result of an append. After [`AppendError::TimedOut`], a final result for the same token
    /// may follow.
    pub fn appended(
        &mut self,
        token: AppendToken,
        result: Result<(), AppendError>,
        now_ms: u64,
        wall_ms: i64,
    ) {
        self.clock = Clock { now_ms, wall_ms };
        if result == Err(AppendError::TimedOut) {
            return self.time_out_append(token);
        }
        if result.is_err()
            && self.in_flight.get(&token).is_some_and(|append| !append.modern_records.is_empty())
        {
            // The in-memory state of modern groups has diverged from the partition log and must be reloaded.
            return self.deactivate();
        }
        self.timers.cancel(&TimerKey::Append(token));
        let keys = self.store.resolve(token, result.is_ok());
        self.mark_groups_committed(&keys, result.is_ok());
        let Some(append) = self.in_flight.remove(&token) else { return };
        let result = append.earlier_error.map_or(result, Err);
        self.complete(append.completion, result);
        append.modern_records.into_iter().for_each(|record| self.modern.store(record.key, record.value));
        self.send_deferred_responses(append.deferred_responses, Ok(()));
        if result.is_err() {
            self.remove_uncommitted_groups(&keys);
        }
        for (call, request) in append.deferred_fetches {
            let waiter = Waiter { call, version: request.version };
            if let RequestKind::OffsetFetch(fetch) = request.kind {
                self.respond_to_fetch(waiter, &fetch);
            }
        }
    }

    /// Appends records, split into several batches if they are too large for one. The completion runs when
    /// the last batch completes.
    pub(crate) fn append(&mut self, changes: Vec<Change>, completion: Completion) {
        self.append_with_producer(None, changes, completion);
    }

    /// Like [`Self::append`], but if `producer` is set, the offsets are part of its transaction.
    pub(crate) fn append_with_producer(
        &mut self,
        producer: Option<ProducerIdAndEpoch>,
        changes: Vec<Change>,
        completion: Completion,
    ) {
        let mut batches: Vec<(Vec<Record>, Vec<Change>)> = Vec::new();
        let mut batch_bytes = APPEND_BYTES_MAX;
        for change in changes {
            let record = change.record(self.clock.wall_ms);
            let record_bytes =
                RECORD_OVERHEAD_BYTES + record.key.len() + record.value.as_ref().map_or(0, Bytes::len);
            if batches.is_empty() || batch_bytes + record_bytes > APPEND_BYTES_MAX {
                batches.push((Vec::new(), Vec::new()));
                batch_bytes = 0;
            }
            batch_bytes += record_bytes;
            if let Some((records, staged)) = batches.last_mut() {
                records.push(record);
                staged.push(change);
            }
        }
        let first = self.next_token;
        self.next_token += batches.len() as u64;
        let last = AppendToken(self.next_token - 1);
        let mut completion = Some(completion);
        for (number, (records, staged)) in (first..).zip(batches) {
            let token = AppendToken(number);
            let part = Completion::Part { last };
            let completion = if token == last { completion.take().unwrap_or(part) } else { part };
            match producer {
                Some(producer) => self.store.stage_in_transaction(token, producer, staged),
                None => self.store.stage(token, staged),
            }
            self.send_append(token, records, producer, completion);
        }
    }

    /// Emits an append action for one batch and starts its timeout.
    pub(crate) fn send_append(
        &mut self,
        token: AppendToken,
        records: Vec<Record>,
        producer: Option<ProducerIdAndEpoch>,
        completion: Completion,
    ) -> &mut InFlightAppend {
        let timeout_ms = u64::try_from(self.config.offsets_commit_timeout_ms).unwrap_or(0);
        self.timers.schedule(TimerKey::Append(token), self.deadline_in(timeout_ms));
        self.actions.push(Action::Append { token, records, producer });
        let append = InFlightAppend {
            completion,
            earlier_error: None,
            deferred_fetches: Vec::new(),
            modern_records: Vec::new(),
            deferred_responses: Vec::new(),
        };
        self.in_flight.entry(token).or_insert(append)
    }

    pub(crate) fn send_deferred_responses(
        &mut self,
        deferred: Vec<(Waiter, GroupResponse)>,
        result: Result<(), ResponseError>,
    ) {
        for (waiter, response) in deferred {
            self.reply(waiter, if let Err(error) = result { response.into_error(error) } else { response });
        }
    }

    /// Returns the next append token, for use as the `mark` of [`Self::reply_after_appends_since`].
    pub(crate) fn next_append_token(&self) -> AppendToken {
        AppendToken(self.next_token)
    }

    /// Responds once all appends since `first_token` are committed, or immediately if there were none.
    pub(crate) fn reply_after_appends_since(
        &mut self,
        first_token: AppendToken,
        waiter: Waiter,
        response: GroupResponse,
    ) {
        match self.in_flight.last_entry() {
            Some(mut append) if *append.key() >= first_token => {
                append.get_mut().completion = Completion::Reply { waiter, response: Box::new(response) };
            }
            _ => self.reply(waiter, response),
        }
    }

    /// Defers an OffsetFetch until all appends currently in flight have completed. If no append is in flight,
    /// returns the request, which the caller then serves immediately.
    pub(crate) fn defer_offset_fetch(&mut self, call: CallId, request: GroupRequest) -> Option<GroupRequest> {
        let append = self.store.newest_in_flight().and_then(|token| self.in_flight.get_mut(&token));
        let Some(append) = append else { return Some(request) };
        append.deferred_fetches.push((call, Box::new(request)));
        None
    }

    /// Fails the clients that wait for a timed-out append. The records may still be committed, so the store
    /// keeps waiting for the result.
    pub(crate) fn time_out_append(&mut self, token: AppendToken) {
        let Some(append) = self.in_flight.get_mut(&token) else { return };
        let fetches = std::mem::take(&mut append.deferred_fetches);
        let deferred = std::mem::take(&mut append.deferred_responses);
        let follow_up = match &append.completion {
            // No client is waiting. Keep the completion so that it runs when the result arrives.
            Completion::Nothing | Completion::Part { .. } | Completion::GroupCreated { .. } => {
                Completion::Nothing
            }
            Completion::GroupsDeleted { groups, .. } => {
                let remaining_completion = Completion::GroupsDeleted { reply: None, groups: groups.clone() };
                std::mem::replace(&mut append.completion, remaining_completion)
            }
            _ => std::mem::replace(&mut append.completion, Completion::Nothing),
        };
        self.send_deferred_responses(deferred, Err(ResponseError::CoordinatorNotAvailable));
        match follow_up {
            Completion::GroupsDeleted { reply, .. } => {
                let reply_completion = Completion::GroupsDeleted { reply, groups: Vec::new() };
                self.complete(reply_completion, Err(AppendError::TimedOut));
            }
            other => self.complete(other, Err(AppendError::TimedOut)),
        }
        for (call, request) in fetches {
            // Old consumers retry a fetch on NOT_COORDINATOR only (Kafka's `handleOffsetFetchException`).
            let response = request.rejected(ResponseError::NotCoordinator);
            self.reply(Waiter { call, version: request.version }, response);
        }
    }

    fn complete(&mut self, completion: Completion, result: Result<(), AppendError>) {
        match completion {
            Completion::Nothing => {}
            Completion::Part { last } => {
                if let (Err(error), Some(append)) = (result, self.in_flight.get_mut(&last)) {
                    append.earlier_error = Some(error);
                }
            }
            Completion::Reply { waiter, response } => {
                let response = match result {
                    Ok(()) => *response,
                    Err(error) => response.into_error(error.client_error()),
                };
                self.reply(waiter, response);
            }
            Completion::GroupCreated { group } => {
                if let Err(error) = result {
                    self.on_group_creation_failed(&group, error.client_error());
                }
            }
            Completion::Assignment { group, generation, assignments } => {
                self.on_assignment_appended(&group, generation, &assignments, result);
            }
            Completion::StaticMember(rejoin) => self.on_static_member_appended(*rejoin, result),
            Completion::GroupsDeleted { reply, groups } => self.on_groups_deleted(reply, &groups, result),
        }
    }

    /// Sends `error` to the client waiting for an abandoned append. The caller has already responded to
    /// waiting group members.
    pub(crate) fn reject_completion(&mut self, completion: Completion, error: ResponseError) {
        match completion {
            Completion::Reply { waiter, response } => self.reply(waiter, response.into_error(error)),
            Completion::GroupsDeleted { reply: Some((waiter, response)), .. } => {
                self.reply(waiter, GroupResponse::DeleteGroups(*response).into_error(error));
            }
            // The other completions have no waiting client except group members, whose pending requests the
            // caller has already failed.
            _ => {}
        }
    }

    fn mark_groups_committed(&mut self, keys: &[RecordKey], is_committed: bool) {
        if !is_committed {
            return;
        }
        for key in keys {
            if let Some(group) = self.groups.get_mut(key.group()) {
                group.is_committed = true;
            }
        }
    }

    /// Removes groups that were created only for records whose append failed.
    fn remove_uncommitted_groups(&mut self, keys: &[RecordKey]) {
        for key in keys {
            let name = key.group();
            let is_uncommitted = self.groups.get(name).is_some_and(|group| {
                !group.is_committed && group.state == State::Empty && group.pending_members.is_empty()
            });
            if is_uncommitted && !self.store.has_records(name) {
                self.groups.remove(name);
            }
        }
    }
}
