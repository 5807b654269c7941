//! The states of a transactional id and the transitions between them. Pure: each function returns the next
//! value, which takes effect once its record is committed.
//!
//! Clients never get epoch 32767. It is reserved so that a producer with the last usable epoch, 32766, can
//! still be fenced. With transaction version 2, the epoch is bumped at the end of each transaction. A client
//! at epoch 32766 gets a new producer id instead.

use std::collections::BTreeSet;

use super::api::{ProducerIdAndEpoch, TopicPartition};

/// First `transaction.version` in which the epoch is bumped at the end of each transaction.
pub(super) const FIRST_VERSION_WITH_EPOCH_BUMP: i16 = 2;
pub(super) const NO_EPOCH: i16 = -1;
const NO_PRODUCER_ID: i64 = -1;

/// A transaction state. The discriminants are the values stored in records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum State {
    /// The producer has not started a transaction since it was initialized.
    Empty = 0,
    /// Partitions have been added to the transaction.
    Ongoing = 1,
    /// The decision to commit has been made.
    PrepareCommit = 2,
    /// The decision to abort has been made.
    PrepareAbort = 3,
    /// Every partition has its commit marker.
    CompleteCommit = 4,
    /// Every partition has its abort marker.
    CompleteAbort = 5,
}

impl State {
    const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    pub(super) fn from_number(number: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| *state as i8 == number)
    }

    /// Returns the state's name in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Parses a state name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Whether markers are being written.
    pub(super) fn is_preparing(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Whether no transaction is in progress.
    pub(super) fn is_idle(self) -> bool {
        matches!(self, Self::Empty | Self::CompleteCommit | Self::CompleteAbort)
    }
}

/// The persisted state of a transactional id.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct TransactionValue {
    pub(super) producer_id: i64,
    /// The producer id before the last state transition.
    pub(super) previous_producer_id: i64,
    /// The producer id that replaces `producer_id`. Set only while a transaction in the last usable epoch is
    /// being completed.
    pub(super) next_producer_id: i64,
    pub(super) epoch: i16,
    /// The client's previous epoch, used to recognize a retry; −1 if no retry is accepted.
    pub(super) last_epoch: i16,
    pub(super) timeout_ms: i32,
    pub(super) state: State,
    pub(super) partitions: BTreeSet<TopicPartition>,
    pub(super) updated_ms: i64,
    pub(super) started_ms: i64,
    pub(super) client_version: i16,
}

/// The result of InitProducerId.
#[derive(Debug, PartialEq)]
pub(super) enum InitOutcome {
    /// The next value to persist.
    Next(TransactionValue),
    /// An unused producer id is required.
    NeedsProducerId,
    /// Another producer owns the transactional id: PRODUCER_FENCED.
    Fenced,
}

impl TransactionValue {
    /// Returns the initial value of a new transactional id.
    pub(super) fn new(producer_id: i64, timeout_ms: i32, wall_ms: i64) -> Self {
        Self {
            producer_id,
            previous_producer_id: NO_PRODUCER_ID,
            next_producer_id: NO_PRODUCER_ID,
            epoch: 0,
            last_epoch: NO_EPOCH,
            timeout_ms,
            state: State::Empty,
            partitions: BTreeSet::new(),
            updated_ms: wall_ms,
            started_ms: -1,
            client_version: 0,
        }
    }

    pub(super) fn producer(&self) -> ProducerIdAndEpoch {
        ProducerIdAndEpoch { id: self.producer_id, epoch: self.epoch }
    }

    fn is_epoch_exhausted(&self) -> bool {
        is_epoch_exhausted(self.epoch)
    }

    /// Returns the base value for a transition to `state`.
    fn transition_to(&self, state: State, wall_ms: i64) -> Self {
        Self { state, previous_producer_id: self.producer_id, updated_ms: wall_ms, ..self.clone() }
    }

    /// Whether a producer that presents its former id and epoch may continue. The id must be the current
    /// producer id. The previous producer id is accepted only if its epochs were exhausted.
    pub(super) fn is_valid_producer(&self, previous_producer: ProducerIdAndEpoch) -> bool {
        previous_producer.id == self.producer_id
            || (previous_producer.id == self.previous_producer_id
                && is_epoch_exhausted(previous_producer.epoch))
    }

    /// Applies InitProducerId while no transaction is in progress. With `may_have_lost_epochs`, the next epoch may have
    /// been used already, and partitions would take its first batches for duplicates (core/docs/safety.md, rule 27).
    pub(super) fn prepare_init(
        &self,
        previous_producer: Option<ProducerIdAndEpoch>,
        unused_producer_id: Option<i64>,
        may_have_lost_epochs: bool,
        timeout_ms: i32,
        wall_ms: i64,
    ) -> InitOutcome {
        let next = Self {
            timeout_ms,
            partitions: BTreeSet::new(),
            started_ms: -1,
            ..self.transition_to(State::Empty, wall_ms)
        };
        // Epoch `i16::MAX` is reserved for fencing and is never given to a client.
        let is_fencing_epoch = self.epoch == i16::MAX;
        let is_retry = |previous_producer: ProducerIdAndEpoch| {
            previous_producer.epoch == self.last_epoch && previous_producer.epoch != self.epoch
        };
        match previous_producer {
            Some(previous_producer) if is_retry(previous_producer) && !is_fencing_epoch => {
                let previous_producer_id = self.previous_producer_id;
                return InitOutcome::Next(Self { previous_producer_id, ..next });
            }
            Some(previous_producer)
                if previous_producer.epoch != self.epoch && !is_retry(previous_producer) =>
            {
                return InitOutcome::Fenced;
            }
            _ => {}
        }
        let last_epoch = if previous_producer.is_some() { self.epoch } else { NO_EPOCH };
        if !self.is_epoch_exhausted() && !may_have_lost_epochs {
            return InitOutcome::Next(Self { epoch: self.epoch + 1, last_epoch, ..next });
        }
        match unused_producer_id {
            Some(producer_id) => InitOutcome::Next(Self { producer_id, epoch: 0, last_epoch, ..next }),
            None => InitOutcome::NeedsProducerId,
        }
    }

    /// Returns the value after adding partitions to the transaction.
    pub(super) fn with_partitions(
        &self,
        added: impl IntoIterator<Item = TopicPartition>,
        version: i16,
        wall_ms: i64,
    ) -> Self {
        let mut next = self.transition_to(State::Ongoing, wall_ms);
        if self.state.is_idle() {
            next.started_ms = wall_ms;
        }
        next.partitions.extend(added);
        next.client_version = version;
        next
    }

    /// Returns the value for the Prepare state. `unused_producer_id` is the producer id to use if the epochs are
    /// exhausted.
    pub(super) fn prepare_end(
        &self,
        is_commit: bool,
        version: i16,
        unused_producer_id: Option<i64>,
        wall_ms: i64,
    ) -> Self {
        let state = if is_commit { State::PrepareCommit } else { State::PrepareAbort };
        let mut next = self.transition_to(state, wall_ms);
        if version >= FIRST_VERSION_WITH_EPOCH_BUMP {
            next.last_epoch = self.epoch;
            next.epoch = self.epoch.saturating_add(1);
        }
        if self.state != State::Ongoing {
            next.started_ms = wall_ms;
        }
        next.next_producer_id =
            unused_producer_id.filter(|_| self.needs_next_producer_id(version)).unwrap_or(NO_PRODUCER_ID);
        next.client_version = version;
        next
    }

    /// Whether ending a transaction requires an unused producer id for a client of this version.
    pub(super) fn needs_next_producer_id(&self, version: i16) -> bool {
        version >= FIRST_VERSION_WITH_EPOCH_BUMP && self.is_epoch_exhausted()
    }

    /// Returns the value for the Complete state, once every partition has its marker.
    pub(super) fn prepare_complete(&self, wall_ms: i64) -> Self {
        let is_commit = self.state == State::PrepareCommit;
        let state = if is_commit { State::CompleteCommit } else { State::CompleteAbort };
        let mut next = self.transition_to(state, wall_ms);
        if self.next_producer_id != NO_PRODUCER_ID {
            next.producer_id = self.next_producer_id;
            next.next_producer_id = NO_PRODUCER_ID;
            next.epoch = 0;
        }
        next.partitions.clear();
        next
    }
}

fn is_epoch_exhausted(epoch: i16) -> bool {
    epoch >= i16::MAX - 1
}
