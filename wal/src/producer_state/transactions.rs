//! The transactions of one partition: the open ones, the aborted ones, and which producers may start one.
//!
//! ```text
//! first batch ─▶ verification with the coordinator ─▶ open: the last stable offset stops here ─▶ marker
//! ```
//! Invariants:
//! - Batches and markers are validated against the newest state, including entries in flight. The state that
//!   readers see (the first open offset and the aborted transactions) comes only from applied entries, and is
//!   the same on every replica at the same offset.
//! - A verification becomes invalid once a marker of its producer is proposed. Otherwise a batch that was
//!   delayed past the end of its transaction would open a transaction that never ends (KIP-890).

use std::collections::BTreeMap;

use super::ProducerTable;
use super::producer::{InFlight, InFlightKind, Producer};
use crate::batch::BatchInfo;
use crate::planted::{Bug, is_planted};
use crate::records::Marker;
use crate::types::{KafkaOffset, RaftIndex, Term};

/// An aborted transaction. Its records remain in the partition log, and `read_committed` consumers skip them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    /// Its producer.
    pub producer_id: i64,
    /// Its first offset in this partition.
    pub first_offset: KafkaOffset,
    /// The offset of its abort marker.
    pub last_offset: KafkaOffset,
}

/// Why a marker is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerRejection {
    /// The producer has a newer epoch: INVALID_PRODUCER_EPOCH (47).
    InvalidEpoch,
    /// A newer coordinator has written a marker: TRANSACTION_COORDINATOR_FENCED (52).
    CoordinatorFenced,
}

/// A pending or granted verification that a producer may start a transaction in this partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Verification {
    number: u64,
    epoch: i16,
    is_granted: bool,
}

impl ProducerTable {
    /// Whether a transactional batch of the producer may be proposed: its transaction is open in this
    /// partition, or the coordinator has verified it.
    #[must_use]
    pub fn is_verified(&self, producer_id: i64, epoch: i16) -> bool {
        let is_open = |producer: &Producer| producer.is_in_transaction() && producer.newest_epoch() == epoch;
        self.producers.get(&producer_id).is_some_and(is_open)
            || self
                .verifications
                .get(&producer_id)
                .is_some_and(|verification| verification.is_granted && verification.epoch == epoch)
    }

    /// Whether the producer has an open transaction here, batches in flight included.
    #[must_use]
    pub fn is_in_transaction(&self, producer_id: i64) -> bool {
        self.producers.get(&producer_id).is_some_and(Producer::is_in_transaction)
    }

    /// Whether an in-sequence batch may be proposed: it is not transactional, or its transaction is open or
    /// verified.
    #[must_use]
    pub fn may_append(&self, info: &BatchInfo) -> bool {
        !info.is_transactional()
            || self.is_verified(info.producer_id, info.producer_epoch)
            || is_planted(Bug::ZombieAdmitted)
    }

    /// Records that a verification request is about to be sent to the coordinator. Returns the number of the
    /// request.
    pub fn start_verification(&mut self, producer_id: i64, epoch: i16) -> u64 {
        self.verification_count += 1;
        let number = self.verification_count;
        self.verifications.insert(producer_id, Verification { number, epoch, is_granted: false });
        number
    }

    /// Records that the coordinator verified the transaction. Returns false if the reply is stale because the
    /// transaction has already ended.
    pub fn complete_verification(&mut self, producer_id: i64, number: u64) -> bool {
        let pending = self.verifications.get_mut(&producer_id).filter(|pending| pending.number == number);
        pending.is_some_and(|pending| {
            pending.is_granted = true;
            true
        })
    }

    /// Returns the epoch and the marker that abort a transaction which is still open although the coordinator has verified
    /// one of a later epoch. Its own marker was lost, and the later one would otherwise commit its records. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn missing_marker(&self, producer_id: i64) -> Option<(i16, Marker)> {
        let (producer, verification) =
            (self.producers.get(&producer_id)?, self.verifications.get(&producer_id)?);
        let marker = Marker { commits: false, coordinator_epoch: producer.newest_coordinator_epoch().max(0) };
        (verification.is_granted
            && producer.is_in_transaction()
            && producer.newest_epoch() < verification.epoch)
            .then_some((verification.epoch, marker))
    }

    /// Returns whether the producer's open transaction is older than the one that a marker ends, so that its own marker was
    /// lost. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn is_open_before(&self, producer_id: i64, marker_epoch: i16, version: i16) -> bool {
        let epoch = marker_epoch.saturating_sub(i16::from(version >= 2));
        self.producers
            .get(&producer_id)
            .is_some_and(|one| one.is_in_transaction() && one.newest_epoch() < epoch)
    }

    /// Records that the coordinator rejected the verification or did not reply.
    pub fn cancel_verification(&mut self, producer_id: i64, number: u64) {
        if self.verifications.get(&producer_id).is_some_and(|pending| pending.number == number) {
            self.verifications.remove(&producer_id);
        }
    }

    /// Validates a marker that this leader is asked to write. `version` is the transaction version. From
    /// version 2 on, the marker's epoch is higher than that of the transaction's records. This distinguishes
    /// a delayed marker from the next transaction's marker.
    ///
    /// # Errors
    /// [`MarkerRejection`].
    pub fn check_marker(
        &self,
        producer_id: i64,
        epoch: i16,
        marker: Marker,
        version: i16,
    ) -> Result<(), MarkerRejection> {
        let Some(producer) = self.producers.get(&producer_id) else { return Ok(()) };
        let current = producer.newest_epoch();
        // A repeated marker changes nothing. It must be accepted, or its retries would fail forever.
        let is_repeated = epoch == current && (!producer.is_in_transaction() || epoch == i16::MAX);
        let is_valid = epoch > current || is_repeated || (version < 2 && epoch == current);
        if !is_valid {
            return Err(MarkerRejection::InvalidEpoch);
        }
        match marker.coordinator_epoch < producer.newest_coordinator_epoch() {
            true => Err(MarkerRejection::CoordinatorFenced),
            false => Ok(()),
        }
    }

    /// Records a marker that Raft has accepted at (`index`, `term`). This invalidates any verification of the
    /// transaction that the marker ends. `version` is the transaction version, as in [`Self::check_marker`].
    /// From version 2 on, the marker has the epoch of the next transaction, so a verification with that epoch
    /// stays valid.
    pub fn propose_marker(
        &mut self,
        info: &BatchInfo,
        marker: Marker,
        version: i16,
        index: RaftIndex,
        term: Term,
    ) {
        let is_next = |pending: &Verification| version >= 2 && pending.epoch == info.producer_epoch;
        if !self.verifications.get(&info.producer_id).is_some_and(is_next) {
            self.verifications.remove(&info.producer_id);
        }
        let in_flight =
            InFlight { epoch: info.producer_epoch, index, term, kind: InFlightKind::Marker(marker) };
        self.push_in_flight(info.producer_id, in_flight);
    }

    /// Whether any marker is in flight.
    #[must_use]
    pub fn has_marker_in_flight(&self) -> bool {
        let mut producers = self.in_flight.values().filter_map(|id| self.producers.get(id));
        producers.any(|producer| {
            producer.in_flight.iter().any(|in_flight| matches!(in_flight.kind, InFlightKind::Marker(_)))
        })
    }

    /// Applies a committed marker, which ends the producer's transaction.
    pub(super) fn apply_marker(&mut self, info: &BatchInfo, marker: Marker, wall_ms: i64) {
        let producer = self.touch(info.producer_id, wall_ms);
        if info.producer_epoch > producer.epoch {
            producer.update_epoch(info.producer_epoch);
        }
        producer.coordinator_epoch = producer.coordinator_epoch.max(marker.coordinator_epoch);
        producer.last_timestamp = info.max_timestamp;
        producer.marker_offset = Some(info.base_offset);
        let Some(first_offset) = producer.transaction_start.take() else { return };
        self.open_transactions.remove(&(first_offset, info.producer_id));
        if !marker.commits && info.base_offset >= self.log_start {
            let (producer_id, last_offset) = (info.producer_id, info.base_offset);
            self.push_aborted(AbortedTransaction { producer_id, first_offset, last_offset });
        }
    }

    pub(super) fn push_aborted(&mut self, aborted: AbortedTransaction) {
        let span = aborted.last_offset.0.saturating_sub(aborted.first_offset.0);
        self.aborted_span_max = if self.aborted.is_empty() { span } else { span.max(self.aborted_span_max) };
        self.aborted.push_back(aborted);
    }

    /// Number of aborted transactions whose records may still be read.
    #[must_use]
    pub fn aborted_count(&self) -> usize {
        self.aborted.len()
    }

    /// Returns the offset after the `count`-th abort marker at or above `from`, or `None` if there are fewer.
    #[must_use]
    pub fn offset_after_nth_abort(&self, from: KafkaOffset, count: usize) -> Option<KafkaOffset> {
        let first = self.aborted.partition_point(|aborted| aborted.last_offset < from);
        self.aborted.get(first + count.saturating_sub(1)).map(|aborted| aborted.last_offset.plus(1))
    }

    /// Applies a committed transactional batch, opening the producer's transaction if it is not open yet.
    pub(super) fn open_transaction(&mut self, info: &BatchInfo) {
        let Some(producer) = self.producers.get_mut(&info.producer_id) else { return };
        if producer.transaction_start.is_none() {
            producer.transaction_start = Some(info.base_offset);
            self.open_transactions.insert((info.base_offset, info.producer_id));
        }
    }

    /// Returns the first offset of the oldest open transaction.
    #[must_use]
    pub fn first_unstable_offset(&self) -> Option<KafkaOffset> {
        self.open_transactions.first().map(|(offset, _)| *offset)
    }

    /// Returns the number of open transactions.
    #[must_use]
    pub fn open_transaction_count(&self) -> usize {
        self.open_transactions.len()
    }

    /// Returns the aborted transactions that have records or their marker in `from..end`. They are sorted by
    /// first offset, because kafkajs relies on that order.
    #[must_use]
    pub fn aborted(&self, from: KafkaOffset, end: KafkaOffset) -> Vec<AbortedTransaction> {
        let first = self.aborted.partition_point(|aborted| aborted.last_offset < from);
        let scan_end = end.0.saturating_add(self.aborted_span_max);
        let candidates = self.aborted.range(first..).take_while(|aborted| aborted.last_offset.0 < scan_end);
        let overlapping = candidates.filter(|aborted| aborted.first_offset < end);
        let mut overlapping: Vec<AbortedTransaction> = overlapping.copied().collect();
        overlapping.sort_unstable_by_key(|aborted| aborted.first_offset);
        overlapping
    }

    /// Returns the first offset of each aborted transaction, keyed by producer id and marker offset. Used by
    /// compaction.
    #[must_use]
    pub fn aborted_by_producer(&self) -> BTreeMap<(i64, KafkaOffset), KafkaOffset> {
        let entry =
            |aborted: &AbortedTransaction| ((aborted.producer_id, aborted.last_offset), aborted.first_offset);
        self.aborted.iter().map(entry).collect()
    }

    /// Forgets the transactions that were aborted below an offset, because their records were deleted.
    pub fn remove_aborted_below(&mut self, below: KafkaOffset) {
        let removed_count = self.aborted.partition_point(|aborted| aborted.last_offset < below);
        self.aborted.drain(..removed_count);
    }

    /// Advances the log start offset. As in Kafka, open transactions keep their first offsets, so it does not
    /// matter whether a replica learns the log start before or after applying their batches.
    pub fn advance_log_start(&mut self, start: KafkaOffset) {
        self.log_start = self.log_start.max(start);
        self.remove_aborted_below(start);
    }

    /// Ends the open transactions that began below `below`, the offset up to which the partition is
    /// compacted. Compaction covers only transactions that have ended, so these transactions appear open only
    /// because compaction removed their markers. If the producer has since written at or above `below`, its
    /// transaction is treated as beginning at `below`, and stays open until the next marker.
    pub fn end_compacted_transactions(&mut self, below: KafkaOffset) {
        // Below the log start, an open transaction does not block compaction.
        if below <= self.log_start {
            return;
        }
        while let Some((offset, producer_id)) =
            self.open_transactions.first().copied().filter(|(first, _)| *first < below)
        {
            self.open_transactions.remove(&(offset, producer_id));
            let Some(producer) = self.producers.get_mut(&producer_id) else { continue };
            let has_later_batches = producer.batches.back().is_some_and(|batch| batch.base_offset >= below);
            producer.transaction_start = has_later_batches.then_some(below);
            self.open_transactions.extend(has_later_batches.then_some((below, producer_id)));
        }
    }
}
