//! Checks each replica's producer and transaction state against the full committed history of its partition.
//!
//! Owned by `replicas`. The expected state is computed here, without the broker's code, from every batch that
//! was ever committed, including deleted and compacted ones. All replicas are compared with that state, and
//! thus with each other.

use std::collections::BTreeMap;

use chronik_core_shard::Partition;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::producer_state::{AbortedTransaction, NUM_BATCHES_TO_RETAIN, ProducerCheck};
use chronik_wal::records::{Marker, Records};
use chronik_wal::types::{KafkaOffset, RaftIndex};
use chronik_wal_format::batch::{BatchInfo, peek};

/// A committed batch with a producer id.
#[derive(Clone, Copy, Debug)]
struct CommittedBatch {
    info: BatchInfo,
    marker: Option<Marker>,
    /// Value of the first record, if the batch is transactional and the value is eight bytes long.
    value: Option<u64>,
}

/// The committed entries of one partition, by Raft index. An entry without a producer ID is `None`.
#[derive(Debug, Default)]
pub(crate) struct ProducerHistory(BTreeMap<u64, Option<CommittedBatch>>);

/// The state of one producer according to the history.
#[derive(Debug, Default)]
struct Producer {
    epoch: i16,
    /// The batches of the current epoch that have sequence numbers.
    batches: Vec<BatchInfo>,
    /// The batches of the open transaction.
    open_txn_batches: Vec<CommittedBatch>,
}

/// The expected state after a prefix of the history.
#[derive(Debug, Default)]
pub(crate) struct ExpectedProducerState {
    producers: BTreeMap<i64, Producer>,
    aborted: Vec<AbortedTransaction>,
    /// The offsets of all abort markers, including the markers of transactions that wrote no batch to this
    /// partition.
    abort_markers: Vec<KafkaOffset>,
    /// Each producer's first marker after the prefix, if the history has one: its offset, and whether it
    /// commits.
    next_markers: BTreeMap<i64, (KafkaOffset, bool)>,
    /// The value of each record of an ended transaction, and whether its marker commits it.
    pub(crate) completed_records: Vec<(u64, bool)>,
}

impl ProducerHistory {
    /// Records a committed entry. The first copy seen is kept, because later copies may be compacted.
    pub(crate) fn add(&mut self, entry: &LogEntry) {
        self.0.entry(entry.index.0).or_insert_with(|| committed_batch(entry));
    }

    /// Returns the state after the entry at `applied`, or `None` if an entry up to that index was never seen.
    pub(crate) fn expected_state_at(&self, applied: RaftIndex) -> Option<ExpectedProducerState> {
        let entries = self.0.range(..=applied.0);
        let first = *self.0.first_key_value()?.0;
        // A Raft log begins with a Raft snapshot of the group's configuration.
        if first > 2 || entries.clone().count() as u64 != (applied.0 + 1).saturating_sub(first) {
            return None;
        }
        let mut expected = ExpectedProducerState::default();
        entries.filter_map(|(_, batch)| *batch).for_each(|batch| expected.add(batch));
        for CommittedBatch { info, marker, .. } in
            self.0.range(applied.0 + 1..).filter_map(|(_, batch)| *batch)
        {
            if let Some(marker) = marker {
                expected.next_markers.entry(info.producer_id).or_insert((info.base_offset, marker.commits));
            }
        }
        Some(expected)
    }
}

fn committed_batch(entry: &LogEntry) -> Option<CommittedBatch> {
    let info =
        peek(&entry.data).ok().filter(|info| entry.kind == EntryKind::Batch && info.has_producer_id())?;
    let marker = info.is_control().then(|| Marker::read(&entry.data)).flatten();
    let value = || {
        let records = Records::open(&entry.data, &DecompressCaps::default()).ok()?;
        let value = (&records).into_iter().next()?.ok()?.value?.try_into().ok()?;
        Some(u64::from_be_bytes(value))
    };
    Some(CommittedBatch {
        info,
        marker,
        value: (info.is_transactional() && marker.is_none()).then(value).flatten(),
    })
}

impl ExpectedProducerState {
    fn add(&mut self, batch: CommittedBatch) {
        let CommittedBatch { info, marker, .. } = batch;
        let producer = self.producers.entry(info.producer_id).or_default();
        if info.producer_epoch > producer.epoch {
            producer.epoch = info.producer_epoch;
            producer.batches.clear();
        }
        let Some(marker) = marker else {
            producer.batches.extend((info.base_sequence >= 0).then_some(info));
            producer.open_txn_batches.extend(info.is_transactional().then_some(batch));
            return;
        };
        let open = std::mem::take(&mut producer.open_txn_batches);
        self.abort_markers.extend((!marker.commits).then_some(info.base_offset));
        self.completed_records.extend(open.iter().filter_map(|batch| Some((batch.value?, marker.commits))));
        if let Some(first) = open.first().filter(|_| !marker.commits) {
            let (first_offset, last_offset) = (first.info.base_offset, info.base_offset);
            self.aborted.push(AbortedTransaction {
                producer_id: info.producer_id,
                first_offset,
                last_offset,
            });
        }
    }

    /// Compares a replica's open and aborted transactions with the expected ones. They must be correct at
    /// every offset, even while the replica is catching up.
    pub(crate) fn check_transactions(&self, partition: &Partition) -> Result<(), String> {
        // A lagging replica may have received its producer state from a later offset. Two kinds of open
        // transaction are therefore ignored, because they need not block consumers: those that are known to
        // commit, and those that have been deleted together with their marker.
        let is_relevant = |(id, _): &(i64, KafkaOffset)| {
            self.next_markers
                .get(id)
                .is_none_or(|(offset, commits)| !commits && *offset >= partition.local_start())
        };
        let open = |(id, producer): (&i64, &Producer)| {
            Some((*id, producer.open_txn_batches.first()?.info.base_offset))
        };
        let expected: Vec<_> = self.producers.iter().filter_map(open).filter(is_relevant).collect();
        let found = partition
            .producers
            .active_producers()
            .filter_map(|view| Some((view.producer_id, view.transaction_start?)));
        let found: Vec<_> = found.filter(is_relevant).collect();
        if found != expected {
            return Err(format!("the open transactions are {found:?}, the history has {expected:?}"));
        }
        // The footers of objects have the aborted transactions below the local start.
        let found = partition.producers.aborted(partition.local_start(), partition.high_watermark);
        let mut expected = self.aborted.clone();
        expected.retain(|aborted| aborted.last_offset >= partition.local_start());
        expected.sort_unstable_by_key(|aborted| aborted.first_offset);
        // A compacted partition may differ from the history in two ways. Compaction removes aborted records,
        // and their transaction then need not be listed. It also removes markers, so a replay of the log may
        // treat earlier transactions as the beginning of an aborted one. `check_aborted_list` checks that consumers
        // are not affected.
        let is_known = |found: &AbortedTransaction| self.abort_markers.contains(&found.last_offset);
        match found == expected || (partition.is_compacted() && found.iter().all(is_known)) {
            true => Ok(()),
            false => Err(format!("the aborted transactions are {found:?}, the history has {expected:?}")),
        }
    }

    /// Compares the producers of a replica that has applied the whole history.
    pub(crate) fn check_producers(&self, partition: &Partition) -> Result<(), String> {
        let last = |producer: &Producer| producer.batches.last().map_or(-1, BatchInfo::last_sequence);
        let expected: Vec<_> = self
            .producers
            .iter()
            .map(|(id, producer_state)| (*id, producer_state.epoch, last(producer_state)))
            .collect();
        let views = partition.producers.active_producers();
        let found: Vec<_> = views.map(|view| (view.producer_id, view.epoch, view.last_sequence)).collect();
        if found != expected {
            return Err(format!(
                "the producers (id, epoch, sequence) are {found:?}, the history has {expected:?}"
            ));
        }
        let recent = self
            .producers
            .values()
            .flat_map(|producer_state| producer_state.batches.iter().rev().take(NUM_BATCHES_TO_RETAIN));
        for info in recent {
            match partition.producers.check(info) {
                ProducerCheck::Duplicate { base_offset, .. } if base_offset == info.base_offset => {}
                // A leader may have a newer epoch in flight.
                ProducerCheck::InvalidEpoch { .. } => {}
                other => return Err(format!("a retry of {info:?} would get {other:?}")),
            }
        }
        Ok(())
    }

    /// Checks that a consumer skips exactly the aborted records in these entries.
    pub(crate) fn check_aborted_list(
        &self,
        partition: &Partition,
        entries: &[LogEntry],
    ) -> Result<(), String> {
        let is_within = |aborted: &AbortedTransaction, info: &BatchInfo| {
            aborted.producer_id == info.producer_id
                && (aborted.first_offset..aborted.last_offset).contains(&info.base_offset)
        };
        let listed = partition.producers.aborted(KafkaOffset(0), partition.high_watermark);
        let batches = entries.iter().filter_map(committed_batch).map(|batch| batch.info);
        let mut readable =
            batches.filter(|info| info.record_count > 0 && info.base_offset >= partition.local_start());
        let is_wrong = |info: &BatchInfo| {
            let is_aborted = self.aborted.iter().any(|aborted| is_within(aborted, info));
            is_aborted != (info.is_transactional() && listed.iter().any(|aborted| is_within(aborted, info)))
        };
        readable.find(is_wrong).map_or(Ok(()), |info| {
            Err(format!("{info:?} is aborted but not listed, or listed but not aborted: {listed:?}"))
        })
    }
}
