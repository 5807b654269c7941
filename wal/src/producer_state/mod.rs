//! The producer state of a partition (KIP-98). It holds the recent batches of idempotent producers, so that a
//! batch sent twice is stored once. It also tracks the producers' transactions (`transactions.rs`).
//!
//! Owned by the partition, on its shard; pure. Every replica calls [`ProducerTable::apply`] for each
//! committed batch in log order, including during replay. Only a leader calls [`ProducerTable::check`] and
//! [`ProducerTable::propose`].
//!
//! Each producer id has *applied* state: the epoch and the last five batches. On a leader it also has batches
//! *in flight*, which are proposed but not committed. A new batch is checked against the producer's newest
//! batch, whether applied or in flight. A duplicate of an applied batch gets that batch's offset immediately.
//! A duplicate of an in-flight batch must wait for that exact entry (index, term), because the original can
//! still be lost until it is committed.
//!
//! Invariants:
//! - Each producer has at most [`NUM_BATCHES_TO_RETAIN`] applied batches, oldest first, with contiguous sequence
//!   ranges.
//! - Applying a batch never removes a producer. When the table is full, the leader rejects new producers
//!   ([`ProducerTable::is_full`]). A producer with batches in flight or an open transaction never expires.
//! - Rolling the state back to an offset ([`ProducerTable::truncate_from`]) and applying the batches from that
//!   offset on yields the same state again. Restart and catch-up both rely on this.
//! - `in_flight` lists exactly the entries in the producers' own queues.
//! - A new leader checks no batch before it has applied all entries of earlier terms (core/docs/safety.md,
//!   rule 11). It is therefore safe for [`ProducerTable::abandon_in_flight`] to forget batches: by the next
//!   check, each of them has been applied or removed from the Raft log.

mod producer;
mod snapshot;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::producer::{
    AppliedBatch, InFlight, InFlightKind, NO_PRODUCER_EPOCH, Producer, SequenceRange,
    push_with_exact_capacity,
};
pub use self::snapshot::SnapshotError;
use self::transactions::Verification;
pub use self::transactions::{AbortedTransaction, MarkerRejection};
use crate::batch::{BatchInfo, NO_SEQUENCE};
use crate::planted::{Bug, is_planted};
use crate::records::Marker;
use crate::types::{KafkaOffset, RaftIndex, Term};
pub(crate) use snapshot::VERSION as SNAPSHOT_VERSION;

/// Number of applied batches kept per producer. Clients have at most five in flight
/// (`max.in.flight.requests.per.connection`).
pub const NUM_BATCHES_TO_RETAIN: usize = 5;
/// Default maximum number of producers per partition. That many producers take about 600 MB of memory, and
/// still fit in a Raft snapshot if only one batch of each is stored.
pub const PRODUCERS_MAX_DEFAULT: usize = 2_000_000;
/// Default of `producer.id.expiration.ms`: one day.
pub const EXPIRATION_MS_DEFAULT: i64 = 86_400_000;

/// Maximum distance at which one sequence number counts as ahead of another. Sequence numbers wrap at 2^31,
/// and this is half of that range. At a greater distance, the number counts as behind.
const SEQUENCE_AHEAD_MAX: i32 = 1 << 30;
/// Number of producers above which the table evicts producers when [`Bug::ProducersEvicted`] is planted.
const PLANTED_PRODUCERS_MAX: usize = 2;

/// Bounds of a [`ProducerTable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerLimits {
    /// Number of producers at which the table is full.
    pub producers_max: usize,
    /// `producer.id.expiration.ms`: idle time after which a producer is forgotten.
    pub expiration_ms: i64,
}

impl Default for ProducerLimits {
    fn default() -> Self {
        Self { producers_max: PRODUCERS_MAX_DEFAULT, expiration_ms: EXPIRATION_MS_DEFAULT }
    }
}

/// The result of checking a produced batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerCheck {
    /// The batch is new and may be proposed.
    New,
    /// The batch is already committed. Send the same successful response as the first time.
    Duplicate {
        /// The original's base offset.
        base_offset: KafkaOffset,
        /// The original's max timestamp. If the topic uses LogAppendTime, the response returns it as the log
        /// append time.
        timestamp: i64,
    },
    /// The batch has already been proposed. Acknowledge it if and only if the entry at `index` is committed
    /// with `term`.
    DuplicateInFlight {
        /// The original's Raft index.
        index: RaftIndex,
        /// The original's term.
        term: Term,
        /// The original's base offset.
        base_offset: KafkaOffset,
        /// The original's max timestamp.
        timestamp: i64,
    },
    /// The sequence number leaves a gap, or is older than the kept batches: OUT_OF_ORDER_SEQUENCE_NUMBER
    /// (45).
    OutOfOrder {
        /// The expected base sequence.
        expected: i32,
    },
    /// The producer has already written with a newer epoch: INVALID_PRODUCER_EPOCH (47).
    InvalidEpoch {
        /// The newest epoch known.
        current: i16,
    },
    /// The batch would start a transaction in this partition that has not been verified with the transaction
    /// coordinator.
    NotAdmitted,
    /// The batch is not transactional, but its producer has an open transaction: INVALID_TXN_STATE (48).
    OutsideTransaction,
}

/// The producers of one partition.
#[derive(Clone, Debug, Default)]
pub struct ProducerTable {
    limits: ProducerLimits,
    producers: BTreeMap<i64, Producer>,
    /// The producer id of each entry in flight, keyed by Raft index.
    in_flight: BTreeMap<RaftIndex, i64>,
    /// The log start offset.
    log_start: KafkaOffset,
    /// The state already reflects all batches below this offset, so reapplying them has no effect.
    as_of: KafkaOffset,
    /// First offset and producer id of each open transaction.
    open_transactions: BTreeSet<(KafkaOffset, i64)>,
    /// The aborted transactions, in the order of their markers.
    aborted: VecDeque<AbortedTransaction>,
    /// Largest offset span of any aborted transaction. Bounds the search for the aborted transactions of a
    /// fetch.
    aborted_span_max: i64,
    /// On the leader: pending and granted transaction verifications, by producer id.
    verifications: BTreeMap<i64, Verification>,
    verification_count: u64,
}

/// The applied state of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerView {
    /// Its id.
    pub producer_id: i64,
    /// Its newest epoch.
    pub epoch: i16,
    /// The sequence number of its newest record; −1 for none.
    pub last_sequence: i32,
    /// The highest timestamp in its newest batch; −1 for none.
    pub last_timestamp: i64,
    /// The epoch of the transaction coordinator that wrote its last marker; −1 for none.
    pub coordinator_epoch: i32,
    /// First offset of its open transaction.
    pub transaction_start: Option<KafkaOffset>,
}

impl ProducerTable {
    /// An empty table.
    #[must_use]
    pub fn new(limits: ProducerLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Changes the limits after a config change. Takes effect at the next expiry or insert.
    pub fn set_limits(&mut self, limits: ProducerLimits) {
        self.limits = limits;
    }

    /// Returns the number of known producers, including those that have only an in-flight batch.
    #[must_use]
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    /// Whether the limit of producers is reached. The leader then accepts no new ones.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.producers.len() >= self.limits.producers_max
    }

    /// Whether the producer has state here, applied or in flight.
    #[must_use]
    pub fn contains(&self, producer_id: i64) -> bool {
        self.producers.contains_key(&producer_id)
    }

    /// Whether there is no state to persist.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty() && self.aborted.is_empty()
    }

    /// Checks a batch that this leader has received. Does not modify the table.
    ///
    /// As in Kafka, the first batch of an unknown producer may have any sequence number, because its state
    /// may have expired or been deleted with its records.
    #[must_use]
    pub fn check(&self, info: &BatchInfo) -> ProducerCheck {
        match self.check_sequence(info) {
            ProducerCheck::New if !info.has_producer_id() => ProducerCheck::New,
            ProducerCheck::New if !info.is_transactional() => {
                let producer = self.producers.get(&info.producer_id);
                let is_in_transaction = producer.is_some_and(Producer::is_in_transaction);
                if is_in_transaction { ProducerCheck::OutsideTransaction } else { ProducerCheck::New }
            }
            ProducerCheck::New if !self.is_verified(info.producer_id, info.producer_epoch) => {
                ProducerCheck::NotAdmitted
            }
            check_result => check_result,
        }
    }

    fn check_sequence(&self, info: &BatchInfo) -> ProducerCheck {
        if !is_tracked(info) {
            return ProducerCheck::New;
        }
        let Some(producer) = self.producers.get(&info.producer_id) else {
            return ProducerCheck::New;
        };
        let epoch = producer.newest_epoch();
        if info.producer_epoch < epoch {
            return ProducerCheck::InvalidEpoch { current: epoch };
        }
        if info.producer_epoch > epoch {
            // A new epoch must start at sequence 0, unless no earlier epoch is known.
            return match info.base_sequence {
                0 => ProducerCheck::New,
                _ if epoch == NO_PRODUCER_EPOCH => ProducerCheck::New,
                _ => ProducerCheck::OutOfOrder { expected: 0 },
            };
        }
        if let Some(duplicate) = producer.find_duplicate(info) {
            return duplicate;
        }
        let expected = producer.next_sequence();
        if info.base_sequence == expected {
            ProducerCheck::New
        } else {
            ProducerCheck::OutOfOrder { expected }
        }
    }

    /// Whether `epoch` is the producer's newest known epoch.
    #[must_use]
    pub fn is_current_epoch(&self, producer_id: i64, epoch: i16) -> bool {
        self.producers.get(&producer_id).is_some_and(|producer| producer.newest_epoch() == epoch)
    }

    /// Whether this batch has overtaken earlier batches of its producer, that is, whether its base sequence
    /// is above the expected one. For an unknown producer or a newer epoch, the expected sequence is 0.
    #[must_use]
    pub fn has_sequence_gap(&self, info: &BatchInfo) -> bool {
        if !is_tracked(info) {
            return false;
        }
        let expected_sequence = match self.producers.get(&info.producer_id) {
            Some(producer) if info.producer_epoch < producer.newest_epoch() => return false,
            Some(producer) if info.producer_epoch == producer.newest_epoch() => producer.next_sequence(),
            _ => 0,
        };
        let distance = info.base_sequence.wrapping_sub(expected_sequence) & i32::MAX;
        (1..=SEQUENCE_AHEAD_MAX).contains(&distance)
    }

    /// Records a batch that [`Self::check`] found to be new and that Raft has accepted at (`index`, `term`).
    /// `info` contains its assigned base offset.
    ///
    /// # Panics
    /// If an entry is in flight at or above `index`, which means that a truncation or a loss of leadership
    /// was not reported.
    pub fn propose(&mut self, info: &BatchInfo, index: RaftIndex, term: Term) {
        if !is_tracked(info) {
            return;
        }
        let is_transactional = info.is_transactional();
        if is_transactional {
            self.verifications.remove(&info.producer_id);
        }
        let kind = InFlightKind::Batch {
            sequences: SequenceRange::of(info),
            base_offset: info.base_offset,
            timestamp: info.max_timestamp,
            is_transactional,
        };
        self.push_in_flight(info.producer_id, InFlight { epoch: info.producer_epoch, index, term, kind });
    }

    fn push_in_flight(&mut self, producer_id: i64, in_flight: InFlight) {
        if let Some((newest, _)) = self.in_flight.last_key_value() {
            assert!(
                *newest < in_flight.index,
                "proposed at index {}, after one at {newest}",
                in_flight.index
            );
        }
        self.in_flight.insert(in_flight.index, producer_id);
        push_with_exact_capacity(&mut self.producer_mut(producer_id).in_flight, in_flight);
    }

    /// Applies a committed batch. Called on every replica in log order, including during replay. `wall_ms` is
    /// the current time even during replay, which can only delay a producer's expiry.
    ///
    /// A batch that is already part of the state has no effect, so a replay may begin before the offset of a
    /// snapshot.
    pub fn apply(&mut self, info: &BatchInfo, index: RaftIndex, wall_ms: i64) {
        self.remove_in_flight(index);
        if info.base_offset < self.as_of || !is_tracked(info) {
            return;
        }
        let producer = self.touch(info.producer_id, wall_ms);
        if producer.batches.back().is_some_and(|newest| info.base_offset <= newest.base_offset) {
            return;
        }
        producer.last_timestamp = info.max_timestamp;
        match SequenceRange::of(info) {
            Some(sequences) => producer.push_applied(
                info.producer_epoch,
                AppliedBatch {
                    sequences,
                    base_offset: info.base_offset,
                    last_offset_delta: info.last_offset_delta,
                    timestamp: info.max_timestamp,
                },
            ),
            None => producer.update_epoch(info.producer_epoch),
        }
        if info.is_transactional() {
            self.open_transaction(info);
        }
    }

    /// Like [`Self::apply`], but also handles transaction markers. Returns the marker if the batch is one.
    pub fn apply_batch_or_marker(
        &mut self,
        info: &BatchInfo,
        batch: &[u8],
        index: RaftIndex,
        wall_ms: i64,
    ) -> Option<Marker> {
        self.apply(info, index, wall_ms);
        if !info.is_control() || !info.has_producer_id() {
            return None;
        }
        let marker = Marker::read(batch)?;
        if info.base_offset >= self.as_of {
            self.apply_marker(info, marker, wall_ms);
        }
        Some(marker)
    }

    /// Declares that the state reflects all batches below `offset`.
    #[must_use]
    pub fn as_of(mut self, offset: KafkaOffset) -> Self {
        self.as_of = offset;
        self
    }

    /// Returns the producer and updates its last activity time.
    fn touch(&mut self, producer_id: i64, wall_ms: i64) -> &mut Producer {
        let producer = self.producer_mut(producer_id);
        producer.applied_wall_ms = wall_ms;
        producer
    }

    /// Forgets every batch in flight, after a loss of leadership.
    pub fn abandon_in_flight(&mut self) {
        self.verifications.clear();
        self.abandon_in_flight_from(RaftIndex(0));
    }

    /// Forgets the batches in flight at or above `index`, after the Raft log was truncated there.
    pub fn abandon_in_flight_from(&mut self, index: RaftIndex) {
        let abandoned = self.in_flight.split_off(&index);
        for producer_id in abandoned.into_values() {
            let Some(producer) = self.producers.get_mut(&producer_id) else { continue };
            producer.in_flight.retain(|batch| batch.index < index);
            self.remove_if_empty(producer_id);
        }
    }

    /// Rolls the state back: forgets the batches with records at or above `end`, and all transaction events
    /// at or above `start`. An aborted transaction that spans `start` is reopened, so that reapplying its
    /// marker records its first offset again. Applying the partition log from `start` on restores the full
    /// state.
    pub fn truncate_from(&mut self, end: KafkaOffset, start: KafkaOffset) {
        self.as_of = KafkaOffset(0);
        self.open_transactions.retain(|(first, _)| *first < start);
        let ended_count = self.aborted.partition_point(|aborted| aborted.last_offset < start);
        let spanning =
            self.aborted.split_off(ended_count).into_iter().filter(|aborted| aborted.first_offset < start);
        self.producers.values_mut().for_each(|producer| {
            producer.transaction_start = producer.transaction_start.filter(|first| *first < start);
        });
        for AbortedTransaction { producer_id, first_offset, .. } in spanning {
            if is_planted(Bug::AbortedForgotten) {
                break;
            }
            // The producer may have expired since the marker was written.
            let producer = self.producers.entry(producer_id).or_insert_with(Producer::empty);
            producer.epoch = producer.epoch.max(0);
            producer.transaction_start = Some(first_offset);
            self.open_transactions.insert((first_offset, producer_id));
        }
        self.producers.retain(|_, producer| {
            let is_retained = producer.has_state_below(end) || producer.is_exempt_from_expiry();
            producer.batches.retain(|batch| batch.last_offset() < end);
            producer.marker_offset = producer.marker_offset.filter(|marker| *marker < end);
            is_retained
        });
    }

    /// Returns the part of the applied state that a replay of the partition log from `offset` cannot restore.
    /// This part must be stored elsewhere when the partition log below `offset` is deleted.
    #[must_use]
    pub fn state_below(&self, offset: KafkaOffset) -> Self {
        let needed = self.producers.iter().filter(|(_, producer)| producer.has_state_below(offset));
        self.subset_below(offset, needed.map(|(producer_id, _)| *producer_id))
    }

    /// Like [`Self::state_below`], but includes only the producers with a transaction that spans `offset`.
    #[must_use]
    pub fn transactions_below(&self, offset: KafkaOffset) -> Self {
        self.subset_below(offset, std::iter::empty())
    }

    fn subset_below(&self, offset: KafkaOffset, producer_ids: impl Iterator<Item = i64>) -> Self {
        let mut subset = Self { log_start: self.log_start, ..Self::new(self.limits) };
        subset.open_transactions = self.open_transactions.range(..(offset, i64::MIN)).copied().collect();
        let mut aborted = self.aborted(KafkaOffset(0), offset);
        aborted.sort_unstable_by_key(|aborted| aborted.last_offset);
        aborted.into_iter().for_each(|aborted| subset.push_aborted(aborted));
        let open = subset.open_transactions.iter().map(|(_, producer_id)| *producer_id);
        let ids = producer_ids.chain(open).chain(subset.aborted.iter().map(|aborted| aborted.producer_id));
        subset.producers =
            ids.filter_map(|id| Some((id, self.producers.get(&id)?.without_in_flight()))).collect();
        subset.truncate_from(offset, offset);
        subset
    }

    /// Keeps only the last batch of each producer, and returns the number of producers that had more. A retry
    /// of a forgotten batch gets OUT_OF_ORDER_SEQUENCE_NUMBER instead of its offset.
    pub fn keep_last_batches(&mut self) -> usize {
        let with_several_batches = self.producers.values_mut().filter(|producer| producer.batches.len() > 1);
        with_several_batches
            .map(|producer| drop(producer.batches.drain(..producer.batches.len() - 1)))
            .count()
    }

    /// Returns the producers that have applied state, ordered by id.
    pub fn active_producers(&self) -> impl Iterator<Item = ProducerView> {
        let known = self.producers.iter().filter(|(_, producer)| producer.epoch != NO_PRODUCER_EPOCH);
        known.map(|(producer_id, producer)| {
            let newest = producer.batches.back();
            ProducerView {
                producer_id: *producer_id,
                epoch: producer.epoch,
                last_sequence: newest.map_or(NO_SEQUENCE, |batch| batch.sequences.last),
                last_timestamp: producer.last_timestamp,
                coordinator_epoch: producer.coordinator_epoch,
                transaction_start: producer.transaction_start,
            }
        })
    }

    /// Returns the base offset of each producer's last applied batch.
    #[must_use]
    pub fn last_batch_offsets(&self) -> BTreeMap<i64, KafkaOffset> {
        let last = |(id, producer): (&i64, &Producer)| Some((*id, producer.batches.back()?.base_offset));
        self.producers.iter().filter_map(last).collect()
    }

    /// Returns, for each producer, the offset of the oldest batch or marker that its state depends on.
    /// Compaction keeps the producer's batch headers and markers from that offset on, so that a replica that
    /// catches up from the compacted partition log rebuilds the same state.
    #[must_use]
    pub fn oldest_retained_offsets(&self) -> BTreeMap<i64, KafkaOffset> {
        self.producers.iter().filter_map(|(id, producer)| Some((*id, producer.offsets().min()?))).collect()
    }

    /// Returns whether [`Self::expire`] would remove a producer.
    #[doc(hidden)]
    #[must_use]
    pub fn has_expired(&self, wall_ms: i64) -> bool {
        let mut producers = self.producers.values();
        producers.any(|one| one.is_expired(one.applied_wall_ms, wall_ms, self.limits.expiration_ms))
    }

    /// Removes the producers that have been idle for `producer.id.expiration.ms`, and returns their number.
    /// Call this about every ten minutes.
    pub fn expire(&mut self, wall_ms: i64) -> usize {
        self.remove_expired(wall_ms, |producer| producer.applied_wall_ms)
    }

    /// Removes the producers whose last *record timestamp* is older than `producer.id.expiration.ms`, as
    /// Kafka does, and returns their number. Use this only when the table is full, because clients choose the
    /// timestamps. It is needed on a replica that has just copied old records: there, only the timestamps
    /// show that a producer has long been inactive.
    pub fn evict_by_timestamp(&mut self, wall_ms: i64) -> usize {
        // A batch that compaction has emptied has no timestamp.
        let time_ms = |producer: &Producer| match producer.last_timestamp {
            ..0 => producer.applied_wall_ms,
            timestamp => timestamp,
        };
        self.remove_expired(wall_ms, time_ms)
    }

    fn remove_expired(&mut self, wall_ms: i64, time_ms: impl Fn(&Producer) -> i64) -> usize {
        let before = self.producers.len();
        let expiration_ms = self.limits.expiration_ms;
        self.producers.retain(|_, producer| !producer.is_expired(time_ms(producer), wall_ms, expiration_ms));
        before - self.producers.len()
    }

    /// Removes the in-flight entries at or below `index`.
    fn remove_in_flight(&mut self, index: RaftIndex) {
        while let Some(first) = self.in_flight.first_entry() {
            if *first.key() > index {
                return;
            }
            let producer_id = first.remove();
            if let Some(producer) = self.producers.get_mut(&producer_id) {
                producer.in_flight.pop_front();
            }
            self.remove_if_empty(producer_id);
        }
    }

    fn remove_if_empty(&mut self, producer_id: i64) {
        if self.producers.get(&producer_id).is_some_and(Producer::is_empty) {
            self.producers.remove(&producer_id);
        }
    }

    /// The producer with this id, created if need be.
    fn producer_mut(&mut self, producer_id: i64) -> &mut Producer {
        if is_planted(Bug::ProducersEvicted) && self.producers.len() > PLANTED_PRODUCERS_MAX {
            self.producers.retain(|id, producer| *id == producer_id || producer.is_exempt_from_expiry());
        }
        self.producers.entry(producer_id).or_insert_with(Producer::empty)
    }
}

/// Whether a batch affects this table: it has a producer id, is not a marker, and has sequence numbers or is
/// part of a transaction.
fn is_tracked(info: &BatchInfo) -> bool {
    info.has_producer_id() && !info.is_control() && (info.base_sequence >= 0 || info.is_transactional())
}

#[doc(hidden)]
pub use crate::former::producer_state::*;
