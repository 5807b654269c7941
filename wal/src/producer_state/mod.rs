//! What a partition knows of its producers (KIP-98): the batches of idempotent ones, so that a batch sent
//! twice is stored once, and their transactions (`transactions.rs`).
//!
//! Owned by the partition, on its shard; pure. Every replica calls [`ProducerTable::apply`] for each
//! committed batch, in log order, also at replay; only a leader calls [`ProducerTable::check`] and
//! [`ProducerTable::propose`].
//!
//! Per producer id there is *applied* state, the epoch and the last five batches, and on a leader the batches
//! *in flight*, proposed but not committed. A batch is judged against the newest of both. A duplicate of an
//! applied batch gets that batch's offset at once; a duplicate of one in flight must wait for the very same
//! entry (index, term), for until that is committed the original may yet be lost, and an acknowledgement now
//! would be of nothing.
//!
//! Invariants
//! - At most [`BATCHES_KEPT`] applied batches a producer, their sequence ranges adjoining, oldest first.
//! - Applying a batch never removes a producer. A full table makes the leader reject new producers
//!   ([`ProducerTable::is_full`]); one with batches in flight or an open transaction never expires.
//! - The state cut back to an offset ([`ProducerTable::forget_from`]), followed by the batches from that
//!   offset on, is the same state again. Restart and catch-up both rely on this.
//! - `in_flight` lists exactly the entries in the producers' own queues.
//! - A new leader judges nothing before it has applied all entries of earlier terms (core/docs/safety.md,
//!   rule 11), so what [`ProducerTable::abandon_in_flight`] forgets has been applied, or is gone from the
//!   log, by the next check.

mod producer;
mod snapshot;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::producer::{
    AppliedBatch, Flying, InFlight, NO_PRODUCER_EPOCH, Producer, SequenceRange, push_sparingly,
};
pub use self::snapshot::SnapshotError;
use self::transactions::Admission;
pub use self::transactions::{AbortedTransaction, MarkerRefusal};
use crate::batch::{BatchInfo, NO_SEQUENCE};
use crate::planted::{Bug, is_planted};
use crate::records::Marker;
use crate::types::{KafkaOffset, RaftIndex, Term};

/// Applied batches kept a producer: clients send at most five at once
/// (`max.in.flight.requests.per.connection`).
pub const BATCHES_KEPT: usize = 5;
/// Default limit of producers per partition: about 600 MB of memory. One batch of each fits a Raft snapshot.
pub const PRODUCERS_MAX_DEFAULT: usize = 2_000_000;
/// `producer.id.expiration.ms` unless told otherwise: a day.
pub const EXPIRATION_MS_DEFAULT: i64 = 86_400_000;

/// Sequence numbers wrap at 2^31: within half of that a batch is ahead of another, beyond it behind.
const AHEAD_MAX: i32 = 1 << 30;
/// Size at which the table evicts with [`Bug::ProducersEvicted`].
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

/// What to do with a produced batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProducerCheck {
    /// Propose it.
    New,
    /// It is in the log already and committed: answer as the first time, with no error.
    Duplicate {
        /// The original's base offset.
        base_offset: KafkaOffset,
        /// The original's max timestamp: the log append time to answer, where the topic has that.
        timestamp: i64,
    },
    /// It has been proposed already. Answer when, and only if, that entry is committed in that term.
    DuplicateInFlight {
        /// The original's entry.
        index: RaftIndex,
        /// And its term.
        term: Term,
        /// The original's base offset.
        base_offset: KafkaOffset,
        /// The original's max timestamp.
        timestamp: i64,
    },
    /// A gap, or older than the batches kept: OUT_OF_ORDER_SEQUENCE_NUMBER (45).
    OutOfOrder {
        /// The base sequence that is due.
        expected: i32,
    },
    /// A newer incarnation of the producer has written: INVALID_PRODUCER_EPOCH (47).
    InvalidEpoch {
        /// The newest epoch known.
        current: i16,
    },
    /// It would begin a transaction here, of which the transaction's coordinator has not been asked.
    NotAdmitted,
    /// A transaction of the producer is open, and this is no part of it: INVALID_TXN_STATE (48).
    OutsideTransaction,
}

/// The producers of one partition.
#[derive(Clone, Debug, Default)]
pub struct ProducerTable {
    limits: ProducerLimits,
    producers: BTreeMap<i64, Producer>,
    /// Producer of every entry in flight, by index.
    in_flight: BTreeMap<RaftIndex, i64>,
    /// The log start offset.
    log_start: KafkaOffset,
    /// Below this offset everything is in the state already, whatever is applied again.
    as_of: KafkaOffset,
    /// Where each open transaction began.
    open: BTreeSet<(KafkaOffset, i64)>,
    /// In the order of their markers.
    aborted: VecDeque<AbortedTransaction>,
    /// No aborted transaction spans more offsets: bounds the search for those of a fetch.
    aborted_span_max: i64,
    /// Where this replica leads: the producers that wait for their transactions' coordinators, or may begin.
    admissions: BTreeMap<i64, Admission>,
    admission_count: u64,
}

/// What is applied of a producer.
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
    /// Where its open transaction began.
    pub transaction_start: Option<KafkaOffset>,
}

impl ProducerTable {
    /// An empty table.
    #[must_use]
    pub fn new(limits: ProducerLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Changes the bounds, as a config change does. Takes effect at the next expiry and insert.
    pub fn set_limits(&mut self, limits: ProducerLimits) {
        self.limits = limits;
    }

    /// Known producers, including those with nothing but a batch in flight.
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

    /// Whether there is nothing to be kept.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.producers.is_empty() && self.aborted.is_empty()
    }

    /// Judges a batch that this leader has received. Changes nothing.
    ///
    /// As in Kafka, the first batch of a producer that is not known may have any sequence number: its state
    /// may have expired, or gone with deleted records.
    #[must_use]
    pub fn check(&self, info: &BatchInfo) -> ProducerCheck {
        match self.check_sequence(info) {
            ProducerCheck::New if !info.has_producer_id() => ProducerCheck::New,
            ProducerCheck::New if !info.is_transactional() => {
                let producer = self.producers.get(&info.producer_id);
                let is_in_transaction = producer.is_some_and(Producer::is_in_transaction);
                if is_in_transaction { ProducerCheck::OutsideTransaction } else { ProducerCheck::New }
            }
            ProducerCheck::New if !self.is_admitted(info.producer_id, info.producer_epoch) => {
                ProducerCheck::NotAdmitted
            }
            judged => judged,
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
            // A new incarnation begins at 0, unless none was known before it.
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

    /// Whether anything of the producer is known in this epoch.
    #[must_use]
    pub fn knows_epoch(&self, producer_id: i64, epoch: i16) -> bool {
        self.producers.get(&producer_id).is_some_and(|producer| producer.newest_epoch() == epoch)
    }

    /// Whether batches of the producer come before this one that are not known here: by the sequence number
    /// that is due, or, of a producer that is not known or has a newer epoch, by one above 0.
    #[must_use]
    pub fn is_ahead(&self, info: &BatchInfo) -> bool {
        if !is_tracked(info) {
            return false;
        }
        let due = match self.producers.get(&info.producer_id) {
            Some(producer) if info.producer_epoch < producer.newest_epoch() => return false,
            Some(producer) if info.producer_epoch == producer.newest_epoch() => producer.next_sequence(),
            _ => 0,
        };
        let distance = info.base_sequence.wrapping_sub(due) & i32::MAX;
        (1..=AHEAD_MAX).contains(&distance)
    }

    /// Notes a batch that [`Self::check`] found new and raft has accepted at (`index`, `term`). `info` has
    /// its assigned base offset.
    ///
    /// # Panics
    /// When something is in flight at `index` or above: a truncation or the loss of leadership was not told.
    pub fn propose(&mut self, info: &BatchInfo, index: RaftIndex, term: Term) {
        if !is_tracked(info) {
            return;
        }
        let is_transactional = info.is_transactional();
        if is_transactional {
            self.admissions.remove(&info.producer_id);
        }
        let what = Flying::Batch {
            sequences: SequenceRange::of(info),
            base_offset: info.base_offset,
            timestamp: info.max_timestamp,
            is_transactional,
        };
        self.push_in_flight(info.producer_id, InFlight { epoch: info.producer_epoch, index, term, what });
    }

    fn push_in_flight(&mut self, producer_id: i64, flying: InFlight) {
        if let Some((newest, _)) = self.in_flight.last_key_value() {
            assert!(*newest < flying.index, "proposed at index {}, after one at {newest}", flying.index);
        }
        self.in_flight.insert(flying.index, producer_id);
        push_sparingly(&mut self.producer_mut(producer_id).in_flight, flying);
    }

    /// Takes a committed batch into the state. Called on every replica, in log order, also at replay.
    /// `wall_ms` is the time now; at replay that too, which only makes a producer live longer.
    ///
    /// A batch that the state has already changes nothing: a replay may begin before the place that a
    /// snapshot was taken at.
    pub fn apply(&mut self, info: &BatchInfo, index: RaftIndex, wall_ms: i64) {
        self.settle_in_flight(index);
        if info.base_offset < self.as_of || !is_tracked(info) {
            return;
        }
        let producer = self.used(info.producer_id, wall_ms);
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
            None => producer.enter_epoch(info.producer_epoch),
        }
        if info.is_transactional() {
            self.open_transaction(info);
        }
    }

    /// As [`Self::apply`], for any committed batch; gives the marker that it is, if it is one.
    pub fn apply_any(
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

    /// Says that the state holds everything below an offset.
    #[must_use]
    pub fn as_of(mut self, offset: KafkaOffset) -> Self {
        self.as_of = offset;
        self
    }

    /// The producer, which is being applied to.
    fn used(&mut self, producer_id: i64, wall_ms: i64) -> &mut Producer {
        let producer = self.producer_mut(producer_id);
        producer.applied_wall_ms = wall_ms;
        producer
    }

    /// Forgets every batch in flight: leadership is lost.
    pub fn abandon_in_flight(&mut self) {
        self.admissions.clear();
        self.abandon_in_flight_from(RaftIndex(0));
    }

    /// Forgets the batches in flight at `index` and above: the log has been truncated there.
    pub fn abandon_in_flight_from(&mut self, index: RaftIndex) {
        let abandoned = self.in_flight.split_off(&index);
        for producer_id in abandoned.into_values() {
            let Some(producer) = self.producers.get_mut(&producer_id) else { continue };
            producer.in_flight.retain(|batch| batch.index < index);
            self.drop_if_blank(producer_id);
        }
    }

    /// Cuts the state back: forgets the batches that reach `end` or beyond, and what happened to transactions
    /// at `start` or later. An aborted transaction that spans `start` is open again, so that its marker lists it
    /// with its first offset. Applying the log from `start` on restores everything.
    pub fn forget_from(&mut self, end: KafkaOffset, start: KafkaOffset) {
        self.as_of = KafkaOffset(0);
        self.open.retain(|(first, _)| *first < start);
        let ended = self.aborted.partition_point(|aborted| aborted.last_offset < start);
        let spanning =
            self.aborted.split_off(ended).into_iter().filter(|aborted| aborted.first_offset < start);
        self.producers.values_mut().for_each(|producer| {
            producer.transaction_start = producer.transaction_start.filter(|first| *first < start);
        });
        for AbortedTransaction { producer_id, first_offset, .. } in spanning {
            if is_planted(Bug::AbortedForgotten) {
                break;
            }
            // It may have expired since its marker.
            let producer = self.producers.entry(producer_id).or_insert_with(Producer::blank);
            producer.epoch = producer.epoch.max(0);
            producer.transaction_start = Some(first_offset);
            self.open.insert((first_offset, producer_id));
        }
        self.producers.retain(|_, producer| {
            let stays = producer.has_state_below(end) || producer.is_held();
            producer.batches.retain(|batch| batch.last_offset() < end);
            producer.marker_offset = producer.marker_offset.filter(|marker| *marker < end);
            stays
        });
    }

    /// The applied state that the log from `offset` on cannot restore: what has to be stored elsewhere when the
    /// log below `offset` is deleted.
    #[must_use]
    pub fn below(&self, offset: KafkaOffset) -> Self {
        let needed = self.producers.iter().filter(|(_, producer)| producer.has_state_below(offset));
        self.part_below(offset, needed.map(|(producer_id, _)| *producer_id))
    }

    /// As [`Self::below`], but only the producers with a transaction that spans `offset`.
    #[must_use]
    pub fn transactions_below(&self, offset: KafkaOffset) -> Self {
        self.part_below(offset, std::iter::empty())
    }

    fn part_below(&self, offset: KafkaOffset, producer_ids: impl Iterator<Item = i64>) -> Self {
        let mut part = Self { log_start: self.log_start, ..Self::new(self.limits) };
        part.open = self.open.range(..(offset, i64::MIN)).copied().collect();
        let mut aborted = self.aborted(KafkaOffset(0), offset);
        aborted.sort_unstable_by_key(|aborted| aborted.last_offset);
        aborted.into_iter().for_each(|aborted| part.push_aborted(aborted));
        let open = part.open.iter().map(|(_, producer_id)| *producer_id);
        let ids = producer_ids.chain(open).chain(part.aborted.iter().map(|aborted| aborted.producer_id));
        part.producers = ids.filter_map(|id| Some((id, self.producers.get(&id)?.applied()))).collect();
        part.forget_from(offset, offset);
        part
    }

    /// Forgets all batches of each producer but the last; returns how many producers lost some. A retry of such
    /// a batch gets OUT_OF_ORDER_SEQUENCE_NUMBER instead of its offset.
    pub fn keep_last_batches(&mut self) -> usize {
        let with_more = self.producers.values_mut().filter(|producer| producer.batches.len() > 1);
        with_more.map(|producer| drop(producer.batches.drain(..producer.batches.len() - 1))).count()
    }

    /// The producers of which something is applied, by id.
    pub fn views(&self) -> impl Iterator<Item = ProducerView> {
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

    /// Where the last applied batch of each producer begins.
    #[must_use]
    pub fn last_batches(&self) -> BTreeMap<i64, KafkaOffset> {
        let last = |(id, producer): (&i64, &Producer)| Some((*id, producer.batches.back()?.base_offset));
        self.producers.iter().filter_map(last).collect()
    }

    /// For each producer, the offset of the oldest batch or marker that its state rests on. Compaction keeps the
    /// producer's batch headers and markers from there on, so that a replica filled from a compacted log gets
    /// the same state.
    #[must_use]
    pub fn oldest_batches(&self) -> BTreeMap<i64, KafkaOffset> {
        self.producers.iter().filter_map(|(id, producer)| Some((*id, producer.offsets().min()?))).collect()
    }

    /// Forgets producers idle for `producer.id.expiration.ms`; gives how many. To be called every ten minutes
    /// or so.
    pub fn expire(&mut self, wall_ms: i64) -> usize {
        self.remove_older(wall_ms, |producer| producer.applied_wall_ms)
    }

    /// Forgets the producers whose last *record timestamp* is older than `producer.id.expiration.ms`, as Kafka
    /// does; returns how many. For a table at its limit only: clients choose timestamps, but a replica that was
    /// filled from an old log has no other way to tell that its producers are long gone.
    pub fn evict_by_timestamp(&mut self, wall_ms: i64) -> usize {
        // A batch that compaction has emptied has no timestamp.
        let time_ms = |producer: &Producer| match producer.last_timestamp {
            ..0 => producer.applied_wall_ms,
            timestamp => timestamp,
        };
        self.remove_older(wall_ms, time_ms)
    }

    fn remove_older(&mut self, wall_ms: i64, time_ms: impl Fn(&Producer) -> i64) -> usize {
        let before = self.producers.len();
        let expiration_ms = self.limits.expiration_ms;
        self.producers.retain(|_, producer| {
            producer.is_held() || wall_ms.saturating_sub(time_ms(producer)) < expiration_ms
        });
        before - self.producers.len()
    }

    /// Takes the entry at `index`, and any below, out of what is in flight.
    fn settle_in_flight(&mut self, index: RaftIndex) {
        while let Some(first) = self.in_flight.first_entry() {
            if *first.key() > index {
                return;
            }
            let producer_id = first.remove();
            if let Some(producer) = self.producers.get_mut(&producer_id) {
                producer.in_flight.pop_front();
            }
            self.drop_if_blank(producer_id);
        }
    }

    fn drop_if_blank(&mut self, producer_id: i64) {
        if self.producers.get(&producer_id).is_some_and(Producer::is_blank) {
            self.producers.remove(&producer_id);
        }
    }

    /// The producer with this id, created if need be.
    fn producer_mut(&mut self, producer_id: i64) -> &mut Producer {
        if is_planted(Bug::ProducersEvicted) && self.producers.len() > PLANTED_PRODUCERS_MAX {
            self.producers.retain(|id, producer| *id == producer_id || producer.is_held());
        }
        self.producers.entry(producer_id).or_insert_with(Producer::blank)
    }
}

/// Whether a batch bears on this table: it has a producer id, is no marker, and has sequence numbers or is
/// part of a transaction.
fn is_tracked(info: &BatchInfo) -> bool {
    info.has_producer_id() && !info.is_control() && (info.base_sequence >= 0 || info.is_transactional())
}
