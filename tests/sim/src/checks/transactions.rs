//! Checks what `read_committed` consumers see of the transactions that the `txn_producers` module writes.
//!
//! One reader per partition fetches continuously. Like Kafka's consumers, it skips aborted batches using the
//! list in the fetch response. A delivered record cannot be withdrawn, so a reader must never see an aborted
//! record or a duplicate, and each producer's records must be in order. The last stable offset must never
//! move backwards.
//!
//! At the end, every transaction must be either fully visible or not visible at all, and each consumer
//! group's offset must match the latest committed transaction. The result must be the same after a power cut.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_core_coordinator::{GroupResponse, RequestKind};
use chronik_core_shard::message::{FetchOutcome, FetchSlice, Isolation, Reply, Request};
use chronik_net_codec::ErrorCode;
use chronik_net_codec::messages::OffsetFetchRequest;
use chronik_net_codec::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_tests::topics::str_bytes;
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{Marker, Records};
use chronik_wal::types::RaftGroupId;
use chronik_wal_format::batch::batches;
use rand::Rng;

use crate::clients::PendingRequest;
use crate::clients::requests::{fetch_item, group_request};
use crate::clients::txn_producers::{PARTITIONS, TOPIC, TxnOutcome, decode_value, transactional_id};
use crate::world::World;

const FETCH_TIMEOUT_MS: u64 = 1_000;

/// A committed record, as (producer, transaction number, destination partition).
type TxnRecord = (usize, u32, i32);

/// The reader of a partition.
#[derive(Debug, Default)]
pub(crate) struct Reader {
    next_offset: i64,
    records: Vec<TxnRecord>,
    /// Highest last stable offset reported.
    last_stable_offset: i64,
    has_request: bool,
    /// Whether the reader has reached the high watermark, with no open transaction below it.
    is_at_end: bool,
}

/// The readers, and the fetched offsets of the consumer groups.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    all: Vec<Reader>,
    /// The records read before the power cut.
    before_power_cut: Option<Vec<Vec<TxnRecord>>>,
    offsets: BTreeMap<usize, i64>,
    has_request: bool,
    /// Whether all producers have stopped writing.
    is_final_read: bool,
}

impl World {
    /// Sends the next fetch of a random reader.
    pub(crate) fn read_committed_records(&mut self) {
        if self.readers.all.is_empty() {
            self.readers.all = (0..PARTITIONS).map(|_| Reader::default()).collect();
        }
        let partition = self.rng.random_range(0..PARTITIONS);
        self.fetch_txn_records(partition);
    }

    fn fetch_txn_records(&mut self, partition: i32) {
        let reader = &self.readers.all[partition as usize];
        let (next, last_stable_offset) = (reader.next_offset, reader.last_stable_offset);
        if reader.has_request {
            return;
        }
        let Some(target) = self.partition_target(TOPIC, partition) else { return };
        self.readers.all[partition as usize].has_request = true;
        let slice = FetchSlice {
            min_bytes: 1,
            max_bytes: 1 << 20,
            max_wait_ms: 100,
            isolation: Isolation::ReadCommitted,
            items: vec![fetch_item(target.group, next)],
            elsewhere: None,
        };
        let pending_request = PendingRequest::TxnFetch(partition, last_stable_offset);
        self.send_request(
            target,
            vec![target.group],
            13,
            pending_request,
            FETCH_TIMEOUT_MS,
            Request::Fetch(slice),
        );
    }

    pub(crate) fn clear_txn_fetch_in_flight(&mut self, partition: i32) {
        self.readers.all[partition as usize].has_request = false;
    }

    /// Checks a reader's fetch response. `last_stable_offset` is the last stable offset known when the request was sent.
    pub(crate) fn check_committed_fetch(
        &mut self,
        partition: i32,
        last_stable_offset: i64,
        mut outcomes: Vec<FetchOutcome>,
        stale_groups: &[(RaftGroupId, u64)],
    ) -> Result<(), String> {
        self.clear_txn_fetch_in_flight(partition);
        let outcome = outcomes.pop().ok_or("a fetch without an outcome")?;
        if outcome.error != ErrorCode::None {
            return match outcome.error {
                ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::KafkaStorageError => Ok(()),
                // A deposed leader may be behind.
                ErrorCode::OffsetOutOfRange if !stale_groups.is_empty() => Ok(()),
                error => Err(format!("{TOPIC}-{partition}: {error:?}")),
            };
        }
        let reported = outcome.last_stable_offset.0;
        if reported < last_stable_offset && stale_groups.is_empty() {
            return Err(format!(
                "{TOPIC}-{partition}: the last stable offset went from {last_stable_offset} back to {reported}"
            ));
        }
        let reader = &mut self.readers.all[partition as usize];
        reader.last_stable_offset = reader.last_stable_offset.max(reported);
        let (next, found) = decode_committed_records(&outcome, reader.next_offset)?;
        if next > reported.max(reader.next_offset) {
            return Err(format!(
                "{TOPIC}-{partition}: read up to offset {next}, beyond the last stable offset {reported}"
            ));
        }
        reader.next_offset = next;
        reader.is_at_end = reported == outcome.high_watermark.0 && next >= reported;
        reader.records.extend(&found);
        let count = reader.records.len();
        for txn_record @ (producer, number, destination_partition) in found {
            let known =
                self.txn_producers.all.get(producer).and_then(|producer| producer.transactions.get(&number));
            let Some((partitions, txn_outcome)) = known else {
                return Err(format!("{txn_record:?} was never sent"));
            };
            if *txn_outcome == TxnOutcome::Aborted
                || destination_partition != partition
                || !partitions.contains(&partition)
            {
                return Err(format!(
                    "{TOPIC}-{partition}: {txn_record:?} was visible to a consumer, and its transaction is \
                     {txn_outcome:?}"
                ));
            }
        }
        let txn_numbers_of = |producer_index: usize| {
            let found = &self.readers.all[partition as usize].records;
            found
                .iter()
                .filter(move |(producer, ..)| *producer == producer_index)
                .map(|(_, number, _)| *number)
        };
        let in_order = (0..self.txn_producers.all.len())
            .all(|producer| txn_numbers_of(producer).is_sorted_by(|one, next| one < next));
        match in_order {
            true => Ok(()),
            false => Err(format!(
                "{TOPIC}-{partition}: the {count} records read contain a duplicate or are out of order"
            )),
        }
    }

    /// Advances the final read, and checks the result once it is complete. Returns whether it is complete.
    pub(crate) fn poll_txn_records_check(&mut self) -> Result<bool, String> {
        if !self.plan.has_transactions || self.txn_producers.all.is_empty() {
            return Ok(true);
        }
        if self.readers.all.is_empty() {
            self.readers.all = (0..PARTITIONS).map(|_| Reader::default()).collect();
        }
        if !std::mem::replace(&mut self.readers.is_final_read, true) {
            self.readers.all.iter_mut().for_each(|reader| reader.is_at_end = false);
        }
        let lagging_partitions =
            (0..PARTITIONS).filter(|partition| !self.readers.all[*partition as usize].is_at_end);
        let lagging_partitions: Vec<i32> = lagging_partitions.collect();
        lagging_partitions.iter().for_each(|partition| self.fetch_txn_records(*partition));
        let missing =
            (0..self.txn_producers.all.len()).find(|producer| !self.readers.offsets.contains_key(producer));
        if let Some(producer) = missing {
            self.request_txn_offset(producer);
        }
        if !lagging_partitions.is_empty() || missing.is_some() || self.has_open_churn_transaction() {
            return Ok(false);
        }
        self.check_txn_records()?;
        self.check_churn_markers()?;
        Ok(true)
    }

    /// Resets the readers to read everything again from the beginning.
    pub(crate) fn reread_txn_records(&mut self) {
        let found = std::mem::take(&mut self.readers.all).into_iter().map(|reader| reader.records);
        self.readers.before_power_cut.get_or_insert(found.collect());
        self.readers.offsets.clear();
    }

    fn request_txn_offset(&mut self, producer: usize) {
        let Some(snapshot) = self.random_snapshot().filter(|_| !self.readers.has_request) else { return };
        let Some(target) = self.coordinator(&transactional_id(producer), &snapshot) else { return };
        self.readers.has_request = true;
        let topic = OffsetFetchRequestTopics::default()
            .with_name(str_bytes(TOPIC).into())
            .with_partition_indexes(vec![0]);
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(str_bytes(&transactional_id(producer)).into())
            .with_topics(Some(vec![topic]));
        let request = OffsetFetchRequest::default().with_groups(vec![group]).with_require_stable(true);
        let request = group_request(target.group, RequestKind::OffsetFetch(request), 9);
        self.send_request(
            target,
            vec![target.group],
            13,
            PendingRequest::TxnOffsetFetch(producer),
            FETCH_TIMEOUT_MS,
            request,
        );
    }

    /// Handles an OffsetFetch response. `reply` is `None` if the response was lost.
    pub(crate) fn on_txn_offset_response(&mut self, producer: usize, reply: Option<Reply>) {
        self.readers.has_request = false;
        let Some(Reply::Group(response)) = reply else { return };
        let GroupResponse::OffsetFetch(response) = *response else { return };
        let group = &response.groups[0];
        let partition = group.topics.first().map(|topic| &topic.partitions[0]);
        if let Some(partition) =
            partition.filter(|partition| group.error_code == 0 && partition.error_code == 0)
        {
            self.readers.offsets.insert(producer, partition.committed_offset);
        }
    }

    fn check_txn_records(&mut self) -> Result<(), String> {
        let found: BTreeSet<TxnRecord> =
            self.readers.all.iter().flat_map(|reader| reader.records.iter().copied()).collect();
        let mut committed = 0;
        for (producer, known) in self.txn_producers.all.iter().enumerate() {
            let mut newest = -1;
            for (number, (partitions, outcome)) in &known.transactions {
                let found_count = partitions
                    .iter()
                    .filter(|partition| found.contains(&(producer, *number, **partition)))
                    .count();
                let is_complete = found_count == partitions.len();
                if !is_complete && (found_count > 0 || *outcome == TxnOutcome::Committed) {
                    return Err(format!(
                        "{}: only {found_count} of the {} records of transaction {number} are visible, and its \
                         outcome is {outcome:?}",
                        transactional_id(producer),
                        partitions.len()
                    ));
                }
                if is_complete {
                    newest = i64::from(*number);
                    committed += 1;
                }
            }
            if self.readers.offsets.get(&producer) != Some(&newest) {
                let reported = self.readers.offsets.get(&producer);
                return Err(format!(
                    "{}: the group's offset is {reported:?}, but the latest committed transaction is {newest}",
                    transactional_id(producer)
                ));
            }
        }
        let found: Vec<Vec<TxnRecord>> =
            self.readers.all.iter().map(|reader| reader.records.clone()).collect();
        if self.readers.before_power_cut.as_ref().is_some_and(|before| *before != found) {
            return Err(format!("{TOPIC}: the committed records differ after a power cut"));
        }
        self.report.counts.insert("committed transactions", committed);
        Ok(())
    }
}

/// Returns the next fetch offset, and the records that a `read_committed` consumer delivers from a fetch
/// response.
fn decode_committed_records(outcome: &FetchOutcome, from: i64) -> Result<(i64, Vec<TxnRecord>), String> {
    let mut found = Vec::new();
    let mut next = from;
    let mut listed = outcome.aborted.clone();
    listed.sort_by_key(|aborted| aborted.first_offset);
    let mut listed = listed.into_iter().peekable();
    let mut aborted = BTreeSet::new();
    let batches = outcome.records.iter().flat_map(|records: &Bytes| batches(records));
    for batch in batches {
        let (info, bytes) = batch.map_err(|error| error.to_string())?;
        next = next.max(info.next_offset().0);
        while let Some(first) = listed.next_if(|listed| listed.first_offset <= info.last_offset()) {
            aborted.insert(first.producer_id);
        }
        if info.is_control() {
            if Marker::read(bytes).is_some_and(|marker| !marker.commits) {
                aborted.remove(&info.producer_id);
            }
            continue;
        }
        if info.record_count == 0 || (info.is_transactional() && aborted.contains(&info.producer_id)) {
            continue;
        }
        for record in &Records::open(bytes, &DecompressCaps::default()).map_err(|error| error.to_string())? {
            let record = record.map_err(|error| error.to_string())?;
            let value = record.value.and_then(|value| value.try_into().ok()).map(u64::from_be_bytes);
            let value = value.ok_or("a record without a number")?;
            if record.offset.0 >= from {
                found.push(decode_value(value));
            }
        }
    }
    Ok((next, found))
}
