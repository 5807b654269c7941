//! The share coordinator of one partition of `__share_group_state`. A pure state machine, hosted like the
//! other coordinators.
//!
//! All changes from one shard step are written as one append. Invariants:
//! - A reply is sent only after all earlier changes are committed.
//! - Every successful request except `Summary` writes a record, even if nothing changed. The requester acts
//!   on the reply, and only a commit proves that this node is still the coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use chronik_net_codec::ErrorCode;
use uuid::Uuid;

use super::{Operation, ShareKey, ShareMessage, ShareState};
use crate::records::{Record, RecordError};
use crate::wire::{decode_value, encode_value, put_string, record_reader};
use crate::{Action, AppendToken, CallId, Topics};

/// Kafka's record type for a full state snapshot.
const SNAPSHOT_RECORD_TYPE: i16 = 0;
/// Maximum number of states per partition. Each uses a few hundred bytes.
const STATES_MAX: usize = 1_000_000;
/// Maximum number of replies waiting for a commit. Further requests get a retriable error.
const PENDING_REPLIES_MAX: usize = 65_536;

/// Stores the states of share-partitions.
pub struct ShareCoordinator {
    topics: Arc<dyn Topics>,
    is_active: bool,
    wall_ms: i64,
    /// The newest state of each share-partition, including uncommitted changes.
    states: BTreeMap<ShareKey, ShareState>,
    changed_keys: BTreeSet<ShareKey>,
    /// Pending replies, each with the append that it waits for, oldest first.
    pending_replies: std::collections::VecDeque<(u64, CallId, ShareMessage)>,
    /// The numbers of the newest append and of the newest committed append.
    last_append: u64,
    last_committed_append: u64,
    unreadable_count: u64,
}

impl ShareCoordinator {
    /// Creates a coordinator with no records loaded.
    #[must_use]
    pub fn new(topics: Arc<dyn Topics>) -> Self {
        Self {
            topics,
            is_active: false,
            wall_ms: 0,
            states: BTreeMap::new(),
            changed_keys: BTreeSet::new(),
            pending_replies: Default::default(),
            last_append: 0,
            last_committed_append: 0,
            unreadable_count: 0,
        }
    }

    /// Loads one committed record.
    ///
    /// # Errors
    /// If the record is corrupt or has a newer version. It is skipped and counted.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        let decoded = decode_key(key).and_then(|key| {
            Ok((key, value.map(|value| decode_value((SNAPSHOT_RECORD_TYPE, value))).transpose()?))
        });
        match decoded.inspect_err(|_| self.unreadable_count += 1)? {
            (key, Some(state)) => self.states.insert(key, state),
            (key, None) => self.states.remove(&key),
        };
        Ok(())
    }

    /// Starts serving requests. The metadata must be at least as recent as the records.
    pub fn activate(&mut self, wall_ms: i64) {
        self.is_active = true;
        let topics = self.topics.clone();
        self.delete_where(wall_ms, |key| topics.topic_by_id(&key.topic_id).is_none());
    }

    /// Fails all waiting requests and discards all state.
    pub fn deactivate(&mut self) {
        let mut waiting = std::mem::take(&mut self.pending_replies);
        for (append, _, response) in &mut waiting {
            (*append, *response) = (0, response.reply(ErrorCode::NotCoordinator));
        }
        *self = Self {
            pending_replies: waiting,
            last_append: self.last_append,
            last_committed_append: self.last_append,
            ..Self::new(self.topics.clone())
        };
    }

    /// Whether the coordinator is serving requests.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Handles a request.
    pub fn handle(&mut self, call: CallId, request: &ShareMessage, wall_ms: i64) {
        if !self.is_active || self.pending_replies.len() >= PENDING_REPLIES_MAX {
            return self.pending_replies.push_front((
                0,
                call,
                request.reply(ErrorCode::CoordinatorNotAvailable),
            ));
        }
        self.wall_ms = wall_ms;
        let outcome = self.apply_request(request);
        if outcome.is_ok() && request.operation != Operation::Summary {
            self.changed_keys.insert(request.key.clone());
        }
        let mut response = request.reply(outcome.err().unwrap_or(ErrorCode::None));
        if let Some(state) = self.states.get(&request.key) {
            response.state =
                if request.operation == Operation::Read { state.clone() } else { state.summary() };
        }
        self.pending_replies.push_back((
            self.last_append + u64::from(!self.changed_keys.is_empty()),
            call,
            response,
        ));
    }

    fn apply_request(&mut self, request: &ShareMessage) -> Result<(), ErrorCode> {
        let ShareMessage { operation, key, state: new_state, .. } = request;
        let initial_state = ShareState {
            created_ms: self.wall_ms,
            written_ms: self.wall_ms,
            done_count: Some(0),
            ..new_state.summary()
        };
        let Some(state) = self.states.get_mut(key) else {
            match operation {
                Operation::Ensure | Operation::Reset if self.states.len() >= STATES_MAX => {
                    return Err(ErrorCode::CoordinatorNotAvailable);
                }
                Operation::Ensure | Operation::Reset if self.has_topic(key) => {
                    drop(self.states.insert(key.clone(), initial_state))
                }
                Operation::Delete => {}
                _ => return Err(ErrorCode::UnknownTopicOrPartition),
            }
            return Ok(());
        };
        match operation {
            Operation::Reset | Operation::Delete if new_state.state_epoch < state.state_epoch => {
                return Err(ErrorCode::FencedStateEpoch);
            }
            Operation::Reset if new_state.state_epoch > state.state_epoch => {
                *state = ShareState { leader_epoch: state.leader_epoch, ..initial_state }
            }
            Operation::Delete => drop(self.states.remove(key)),
            Operation::Read | Operation::Write if new_state.leader_epoch < state.leader_epoch => {
                return Err(ErrorCode::FencedLeaderEpoch);
            }
            Operation::Read => state.leader_epoch = new_state.leader_epoch,
            Operation::Write => {
                // Compare the creation time too, because a re-created group restarts its epochs.
                let is_same_state =
                    (new_state.state_epoch, new_state.created_ms) == (state.state_epoch, state.created_ms);
                if new_state != state
                    && !(is_same_state && new_state.snapshot_epoch == state.snapshot_epoch.wrapping_add(1))
                {
                    return Err(ErrorCode::FencedStateEpoch);
                }
                state.clone_from(new_state);
            }
            Operation::Reset
            | Operation::Ensure
            | Operation::Summary
            | Operation::End
            | Operation::DeadLetters => {}
        }
        Ok(())
    }

    /// Handles the result of an append. After a failure the in-memory state has diverged from the partition
    /// log, so the coordinator deactivates.
    pub fn appended(&mut self, token: AppendToken, is_committed: bool) {
        match is_committed {
            _ if token.0 <= self.last_committed_append => {}
            true => self.last_committed_append = token.0,
            false => self.deactivate(),
        }
    }

    /// Returns the pending actions in order.
    #[must_use]
    pub fn take_actions(&mut self) -> Vec<Action<ShareMessage>> {
        let due_count =
            self.pending_replies.partition_point(|(append, ..)| *append <= self.last_committed_append);
        let mut actions: Vec<_> = self
            .pending_replies
            .drain(..due_count)
            .map(|(_, call, response)| Action::Reply { call, response })
            .collect();
        if !self.changed_keys.is_empty() {
            self.last_append += 1;
            let records = std::mem::take(&mut self.changed_keys).iter().map(|key| self.record(key)).collect();
            actions.push(Action::Append { token: AppendToken(self.last_append), records, producer: None });
        }
        actions
    }

    /// All states as records.
    #[must_use]
    pub fn live_records(&self) -> Vec<Record> {
        self.states.keys().map(|key| self.record(key)).collect()
    }

    /// Returns the number of records that could not be loaded.
    #[must_use]
    pub fn unreadable_count(&self) -> u64 {
        self.unreadable_count
    }

    /// Updates the topic metadata.
    pub fn set_topics(&mut self, topics: Arc<dyn Topics>) {
        self.topics = topics;
    }

    /// Deletes the states of a deleted topic.
    pub fn topic_deleted(&mut self, topic_id: Uuid, wall_ms: i64) {
        if self.is_active {
            self.delete_where(wall_ms, |key| key.topic_id == topic_id);
        }
    }

    /// Whether this node's metadata contains the topic of a state.
    #[must_use]
    pub fn has_topic(&self, key: &ShareKey) -> bool {
        self.topics.topic_by_id(&key.topic_id).is_some()
    }

    /// Whether this node's metadata contains the topics of all states.
    #[must_use]
    pub fn has_all_topics(&self) -> bool {
        self.states.keys().all(|key| self.has_topic(key))
    }

    fn delete_where(&mut self, wall_ms: i64, should_delete: impl Fn(&ShareKey) -> bool) {
        self.wall_ms = wall_ms;
        self.changed_keys.extend(self.states.keys().filter(|key| should_delete(key)).cloned());
        self.states.retain(|key, _| !should_delete(key));
    }

    fn record(&self, key: &ShareKey) -> Record {
        let mut bytes = BytesMut::new();
        bytes.put_i16(SNAPSHOT_RECORD_TYPE);
        put_string(&mut bytes, &key.group);
        bytes.put_slice(key.topic_id.as_bytes());
        bytes.put_i32(key.partition);
        Record {
            key: bytes.freeze(),
            value: self.states.get(key).map(encode_value),
            timestamp_ms: self.wall_ms,
        }
    }
}

fn decode_key(bytes: &[u8]) -> Result<ShareKey, RecordError> {
    let mut reader = record_reader(bytes);
    match reader.i16()? {
        SNAPSHOT_RECORD_TYPE => {
            let group = reader.string()?.into();
            Ok(ShareKey { group, topic_id: reader.uuid()?, partition: reader.i32()? })
        }
        other => Err(RecordError::UnknownKey(other)),
    }
}
