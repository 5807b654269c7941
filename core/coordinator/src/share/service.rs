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
const SNAPSHOT: i16 = 0;
/// Maximum number of states per partition. Each uses a few hundred bytes.
const STATES_MAX: usize = 1_000_000;
/// Maximum number of replies waiting for a commit. Further requests get a retriable error.
const WAITING_MAX: usize = 65_536;

/// Stores the states of share-partitions.
pub struct ShareCoordinator {
    topics: Arc<dyn Topics>,
    is_active: bool,
    wall_ms: i64,
    /// The newest state of each share-partition, including uncommitted changes.
    states: BTreeMap<ShareKey, ShareState>,
    changed: BTreeSet<ShareKey>,
    /// Pending replies, each with the append that it waits for, oldest first.
    waiting: std::collections::VecDeque<(u64, CallId, ShareMessage)>,
    /// The numbers of the newest append and of the newest committed append.
    appended: u64,
    committed: u64,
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
            changed: BTreeSet::new(),
            waiting: Default::default(),
            appended: 0,
            committed: 0,
            unreadable_count: 0,
        }
    }

    /// Loads one committed record.
    ///
    /// # Errors
    /// If the record is corrupt or has a newer version. It is skipped and counted.
    pub fn load(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), RecordError> {
        let read = decode_key(key)
            .and_then(|key| Ok((key, value.map(|value| decode_value((SNAPSHOT, value))).transpose()?)));
        match read.inspect_err(|_| self.unreadable_count += 1)? {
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
        let mut waiting = std::mem::take(&mut self.waiting);
        for (append, _, response) in &mut waiting {
            (*append, *response) = (0, response.reply(ErrorCode::NotCoordinator));
        }
        *self = Self {
            waiting,
            appended: self.appended,
            committed: self.appended,
            ..Self::new(self.topics.clone())
        };
    }

    /// Whether the coordinator is serving requests.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Handles a request.
    pub fn handle(&mut self, call: CallId, requested: &ShareMessage, wall_ms: i64) {
        if !self.is_active || self.waiting.len() >= WAITING_MAX {
            return self.waiting.push_front((0, call, requested.reply(ErrorCode::CoordinatorNotAvailable)));
        }
        self.wall_ms = wall_ms;
        let outcome = self.decide(requested);
        if outcome.is_ok() && requested.operation != Operation::Summary {
            self.changed.insert(requested.key.clone());
        }
        let mut response = requested.reply(outcome.err().unwrap_or(ErrorCode::None));
        if let Some(state) = self.states.get(&requested.key) {
            response.state =
                if requested.operation == Operation::Read { state.clone() } else { state.summary() };
        }
        self.waiting.push_back((self.appended + u64::from(!self.changed.is_empty()), call, response));
    }

    fn decide(&mut self, requested: &ShareMessage) -> Result<(), ErrorCode> {
        let ShareMessage { operation, key, state: new, .. } = requested;
        let fresh = ShareState {
            created_ms: self.wall_ms,
            written_ms: self.wall_ms,
            done_count: Some(0),
            ..new.summary()
        };
        let Some(state) = self.states.get_mut(key) else {
            match operation {
                Operation::Ensure | Operation::Reset if self.states.len() >= STATES_MAX => {
                    return Err(ErrorCode::CoordinatorNotAvailable);
                }
                Operation::Ensure | Operation::Reset if self.knows_topic(key) => {
                    drop(self.states.insert(key.clone(), fresh))
                }
                Operation::Delete => {}
                _ => return Err(ErrorCode::UnknownTopicOrPartition),
            }
            return Ok(());
        };
        match operation {
            Operation::Reset | Operation::Delete if new.state_epoch < state.state_epoch => {
                return Err(ErrorCode::FencedStateEpoch);
            }
            Operation::Reset if new.state_epoch > state.state_epoch => {
                *state = ShareState { leader_epoch: state.leader_epoch, ..fresh }
            }
            Operation::Delete => drop(self.states.remove(key)),
            Operation::Read | Operation::Write if new.leader_epoch < state.leader_epoch => {
                return Err(ErrorCode::FencedLeaderEpoch);
            }
            Operation::Read => state.leader_epoch = new.leader_epoch,
            Operation::Write => {
                // Compare the creation time too, because a re-created group restarts its epochs.
                let is_of_it = (new.state_epoch, new.created_ms) == (state.state_epoch, state.created_ms);
                if new != state && !(is_of_it && new.snapshot_epoch == state.snapshot_epoch.wrapping_add(1)) {
                    return Err(ErrorCode::FencedStateEpoch);
                }
                state.clone_from(new);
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
            _ if token.0 <= self.committed => {}
            true => self.committed = token.0,
            false => self.deactivate(),
        }
    }

    /// Returns the pending actions in order.
    #[must_use]
    pub fn take_actions(&mut self) -> Vec<Action<ShareMessage>> {
        let due = self.waiting.partition_point(|(append, ..)| *append <= self.committed);
        let mut actions: Vec<_> =
            self.waiting.drain(..due).map(|(_, call, response)| Action::Reply { call, response }).collect();
        if !self.changed.is_empty() {
            self.appended += 1;
            let records = std::mem::take(&mut self.changed).iter().map(|key| self.record(key)).collect();
            actions.push(Action::Append { token: AppendToken(self.appended), records, producer: None });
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
    pub fn knows_topic(&self, key: &ShareKey) -> bool {
        self.topics.topic_by_id(&key.topic_id).is_some()
    }

    /// Whether this node's metadata contains the topics of all states.
    #[must_use]
    pub fn knows_all_topics(&self) -> bool {
        self.states.keys().all(|key| self.knows_topic(key))
    }

    fn delete_where(&mut self, wall_ms: i64, is_gone: impl Fn(&ShareKey) -> bool) {
        self.wall_ms = wall_ms;
        self.changed.extend(self.states.keys().filter(|key| is_gone(key)).cloned());
        self.states.retain(|key, _| !is_gone(key));
    }

    fn record(&self, key: &ShareKey) -> Record {
        let mut bytes = BytesMut::new();
        bytes.put_i16(SNAPSHOT);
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
        SNAPSHOT => {
            let group = reader.string()?.into();
            Ok(ShareKey { group, topic_id: reader.uuid()?, partition: reader.i32()? })
        }
        other => Err(RecordError::UnknownKey(other)),
    }
}
