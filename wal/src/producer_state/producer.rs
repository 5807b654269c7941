//! The state of one producer id: its applied state and, on a leader, its entries in flight.

use std::collections::VecDeque;

use super::{NUM_BATCHES_TO_RETAIN, ProducerCheck};
use crate::batch::{BatchInfo, NO_TIMESTAMP, increment_sequence};
use crate::records::Marker;
use crate::types::{KafkaOffset, RaftIndex, Term};

pub(super) const NO_PRODUCER_EPOCH: i16 = -1;
const NO_COORDINATOR_EPOCH: i32 = -1;

/// One producer id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Producer {
    /// Applied epoch, −1 while nothing has been applied.
    pub(super) epoch: i16,
    /// Epoch of the transaction coordinator that wrote the last marker; −1 for none.
    pub(super) coordinator_epoch: i32,
    /// First offset of the open transaction.
    pub(super) transaction_start: Option<KafkaOffset>,
    /// Applied batches of `epoch`, oldest first.
    pub(super) batches: VecDeque<AppliedBatch>,
    pub(super) in_flight: VecDeque<InFlight>,
    /// The highest timestamp of the last applied batch or marker; −1 for none.
    pub(super) last_timestamp: i64,
    /// Wall-clock time at which the last batch or marker was applied. The batch's own timestamp is not used,
    /// because the client chooses it.
    pub(super) applied_wall_ms: i64,
    /// Offset of the last marker. Snapshots of older versions do not have it.
    pub(super) marker_offset: Option<KafkaOffset>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AppliedBatch {
    pub(super) sequences: SequenceRange,
    pub(super) base_offset: KafkaOffset,
    pub(super) last_offset_delta: i32,
    pub(super) timestamp: i64,
}

impl AppliedBatch {
    pub(super) fn last_offset(&self) -> KafkaOffset {
        self.base_offset.plus(i64::from(self.last_offset_delta))
    }
}

/// An entry that is proposed and not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) epoch: i16,
    pub(super) index: RaftIndex,
    pub(super) term: Term,
    pub(super) kind: InFlightKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InFlightKind {
    Batch {
        /// `None` for transactional offset commits.
        sequences: Option<SequenceRange>,
        base_offset: KafkaOffset,
        timestamp: i64,
        is_transactional: bool,
    },
    Marker(Marker),
}

/// First and last sequence number of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SequenceRange {
    pub(super) first: i32,
    pub(super) last: i32,
}

impl SequenceRange {
    /// Returns the range of a batch, or `None` if it has no sequence numbers.
    pub(super) fn of(info: &BatchInfo) -> Option<Self> {
        (info.base_sequence >= 0).then(|| Self { first: info.base_sequence, last: info.last_sequence() })
    }
}

impl Producer {
    /// Creates a producer with no state.
    pub(super) fn empty() -> Self {
        Self {
            epoch: NO_PRODUCER_EPOCH,
            coordinator_epoch: NO_COORDINATOR_EPOCH,
            transaction_start: None,
            batches: VecDeque::new(),
            in_flight: VecDeque::new(),
            last_timestamp: NO_TIMESTAMP,
            applied_wall_ms: NO_TIMESTAMP,
            marker_offset: None,
        }
    }

    /// A copy without the batches in flight.
    pub(super) fn without_in_flight(&self) -> Self {
        Self { in_flight: VecDeque::new(), ..self.clone() }
    }

    /// Offsets of the batches kept and of the last marker.
    pub(super) fn offsets(&self) -> impl Iterator<Item = KafkaOffset> {
        self.batches.iter().map(|batch| batch.base_offset).chain(self.marker_offset)
    }

    /// Whether some of the state may come from the log below `offset`.
    pub(super) fn has_state_below(&self, offset: KafkaOffset) -> bool {
        let has_marker_state_below = match self.marker_offset {
            Some(marker) => marker < offset,
            None if self.batches.is_empty() => self.epoch != NO_PRODUCER_EPOCH,
            None => self.coordinator_epoch != NO_COORDINATOR_EPOCH,
        };
        has_marker_state_below || self.batches.front().is_some_and(|oldest| oldest.last_offset() < offset)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.epoch == NO_PRODUCER_EPOCH && !self.is_exempt_from_expiry()
    }

    /// Whether the producer expires at `wall_ms`, if it was last active at `active_ms`.
    pub(super) fn is_expired(&self, active_ms: i64, wall_ms: i64, expiration_ms: i64) -> bool {
        !self.is_exempt_from_expiry() && wall_ms.saturating_sub(active_ms) >= expiration_ms
    }

    /// Whether the producer must not expire, regardless of its age.
    pub(super) fn is_exempt_from_expiry(&self) -> bool {
        !self.in_flight.is_empty() || self.transaction_start.is_some()
    }

    pub(super) fn newest_epoch(&self) -> i16 {
        self.in_flight.back().map_or(self.epoch, |in_flight| in_flight.epoch)
    }

    /// Returns the last sequence range of the newest epoch, or `None` if no batch of that epoch is kept.
    fn newest_sequences(&self) -> Option<SequenceRange> {
        let epoch = self.newest_epoch();
        let current_epoch_entries =
            self.in_flight.iter().rev().take_while(|in_flight| in_flight.epoch == epoch);
        let mut in_flight = current_epoch_entries.filter_map(|in_flight| match in_flight.kind {
            InFlightKind::Batch { sequences, .. } => sequences,
            InFlightKind::Marker(_) => None,
        });
        let applied = || self.batches.back().filter(|_| self.epoch == epoch).map(|batch| batch.sequences);
        in_flight.next().or_else(applied)
    }

    /// Returns the next expected base sequence in the newest epoch, or 0 if no batch of that epoch is kept.
    pub(super) fn next_sequence(&self) -> i32 {
        self.newest_sequences().map_or(0, |sequences| increment_sequence(sequences.last, 1))
    }

    /// Whether a transaction will be open once all in-flight entries are applied.
    pub(super) fn is_in_transaction(&self) -> bool {
        let newest = self.in_flight.iter().rev().find_map(|in_flight| match in_flight.kind {
            InFlightKind::Marker(_) => Some(false),
            InFlightKind::Batch { is_transactional, .. } => is_transactional.then_some(true),
        });
        newest.unwrap_or(self.transaction_start.is_some())
    }

    /// Returns the epoch of the newest coordinator that has ended one of this producer's transactions.
    pub(super) fn newest_coordinator_epoch(&self) -> i32 {
        let newest = self.in_flight.iter().rev().find_map(|in_flight| match in_flight.kind {
            InFlightKind::Marker(marker) => Some(marker.coordinator_epoch),
            InFlightKind::Batch { .. } => None,
        });
        newest.unwrap_or(self.coordinator_epoch)
    }

    /// Looks for an earlier batch that this batch duplicates: one with the same epoch and the same first and
    /// last sequence numbers.
    pub(super) fn find_duplicate(&self, info: &BatchInfo) -> Option<ProducerCheck> {
        let batch_sequences = SequenceRange::of(info);
        // With write caching, many batches are in flight. The next batch in sequence cannot be a duplicate,
        // so skip the search.
        let is_next =
            self.newest_epoch() == info.producer_epoch && info.base_sequence == self.next_sequence();
        if is_next && self.in_flight.len() > NUM_BATCHES_TO_RETAIN {
            return None;
        }
        // Newest first, because a retry nearly always repeats a recent batch.
        let in_flight = self.in_flight.iter().rev();
        for pending in in_flight.take_while(|pending| pending.epoch == info.producer_epoch) {
            if let InFlightKind::Batch { sequences, base_offset, timestamp, .. } = pending.kind
                && sequences == batch_sequences
            {
                let (index, term) = (pending.index, pending.term);
                return Some(ProducerCheck::DuplicateInFlight { index, term, base_offset, timestamp });
            }
        }
        if self.epoch != info.producer_epoch {
            return None;
        }
        let original = self.batches.iter().rev().find(|batch| Some(batch.sequences) == batch_sequences)?;
        let (base_offset, timestamp) = (original.base_offset, original.timestamp);
        Some(ProducerCheck::Duplicate { base_offset, timestamp })
    }

    /// Switches the applied state to this epoch.
    pub(super) fn update_epoch(&mut self, epoch: i16) {
        if self.epoch != epoch {
            self.batches.clear();
            self.epoch = epoch;
        }
    }

    pub(super) fn push_applied(&mut self, epoch: i16, batch: AppliedBatch) {
        self.update_epoch(epoch);
        if self.batches.len() == NUM_BATCHES_TO_RETAIN {
            self.batches.pop_front();
        }
        push_with_exact_capacity(&mut self.batches, batch);
    }
}

/// Appends to a producer's queue. The first push reserves capacity for only one element. This saves memory
/// when there are a million producers, because most of them then send only one batch.
pub(super) fn push_with_exact_capacity<T>(queue: &mut VecDeque<T>, element: T) {
    if queue.capacity() == 0 {
        queue.reserve_exact(1);
    }
    queue.push_back(element);
}
