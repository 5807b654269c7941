//! Sends records: in order within each partition, exactly once, and acknowledged by all in-sync replicas.
//!
//! This is an idempotent producer with one batch in flight per partition. A batch sent before a leader change
//! is resent with the same sequence number, so it is not stored twice. A batch that is rejected because of
//! one record is bisected until that record is isolated.

use std::collections::{BTreeMap, VecDeque};
use std::thread::sleep;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_net_codec::ApiKey;
use chronik_wal_format::compress::{Compression, CompressionLevels};
use chronik_wal_format::records::{BatchBuilder, partition_of_key};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse, ProducerId,
};

use crate::Error;
use crate::brokers::{Brokers, RETRY_BACKOFF};
use crate::error::error_text;
use crate::requests::topic_name;
use crate::transport::is_permission_denied;

/// Maximum batch size, in bytes: half of a topic's default limit.
const BATCH_BYTES_MAX: usize = 512 << 10;
/// Timeout of a produce request, in milliseconds.
const REQUEST_TIMEOUT_MS: i32 = 30_000;

/// A record to be stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The timestamp, in milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The key, or `None` for a null key.
    pub key: Option<Bytes>,
    /// The value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// The name and value of each header.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

/// A record, and a number by which the caller identifies it, such as its input line.
pub struct NumberedRecord {
    /// The number by which the caller identifies the record.
    pub line: u64,
    /// The record.
    pub record: Record,
}

/// A line that is not stored, and why.
#[derive(Debug, PartialEq, Eq)]
pub struct FailedRecord {
    /// The number that the caller gave the record.
    pub line: u64,
    /// The reason why the record was not stored.
    pub why: String,
}

/// Batches of one partition, the next one first.
type BatchQueue = VecDeque<Vec<NumberedRecord>>;

/// The classification of a batch's error code.
#[derive(Debug, PartialEq, Eq)]
enum ErrorClass {
    Success,
    /// Rejected because of its contents; retrying the same records cannot succeed.
    Rejected,
    /// A retry, possibly on another node, may succeed.
    Retriable,
    /// The cluster no longer knows this producer.
    UnknownProducer,
    /// No write to this topic can succeed.
    Fatal,
}

/// Sends records to a topic.
pub struct Producer<'a> {
    brokers: &'a mut Brokers,
    topic: String,
    leaders: Vec<Option<i32>>,
    fixed_partition: Option<usize>,
    /// The next partition for records without a key.
    next_keyless_partition: usize,
    codec: Compression,
    timeout: Duration,
    producer_id_and_epoch: (i64, i16),
    sequences: Vec<i32>,
    batch_bytes_max: usize,
}

impl<'a> Producer<'a> {
    /// Creates a producer for `topic` and obtains its producer id. If `fixed_partition` is given, all records go to that
    /// partition. `timeout` limits the time spent on retries.
    pub fn new(
        brokers: &'a mut Brokers,
        topic: &str,
        fixed_partition: Option<i32>,
        codec: Compression,
        timeout: Duration,
    ) -> Result<Self, Error> {
        let leaders = brokers.leaders(topic)?;
        let producer = init_producer_id(brokers)?;
        Ok(Self {
            topic: topic.to_owned(),
            fixed_partition: fixed_partition.and_then(|partition| usize::try_from(partition).ok()),
            // Vary the first partition between runs.
            next_keyless_partition: usize::try_from(producer.0).unwrap_or(0),
            codec,
            timeout,
            producer_id_and_epoch: producer,
            sequences: vec![0; leaders.len()],
            batch_bytes_max: BATCH_BYTES_MAX,
            leaders,
            brokers,
        })
    }

    /// Sends these records. Returns those that were not stored, and the reason if the command should stop.
    pub fn send(&mut self, records: Vec<NumberedRecord>) -> (Vec<FailedRecord>, Option<String>) {
        let mut queues = self.partition_into_batches(records);
        let mut failed_records = Vec::new();
        let mut last_progress_at = Instant::now();
        let mut last_error = "no partition has a leader".to_owned();
        while !queues.is_empty() {
            let work_before = remaining_work(&queues);
            let is_fatal = self.send_round(&mut queues, &mut failed_records, &mut last_error);
            queues.retain(|_, queue| !queue.is_empty());
            if remaining_work(&queues) < work_before {
                last_progress_at = Instant::now();
                continue;
            }
            if is_fatal || last_progress_at.elapsed() >= self.timeout {
                let reason =
                    if is_fatal { last_error } else { format!("not acknowledged in time: {last_error}") };
                let records = queues.into_values().flatten().flatten();
                failed_records.extend(
                    records.map(|outgoing| FailedRecord { line: outgoing.line, why: reason.clone() }),
                );
                return (failed_records, Some(reason));
            }
            sleep(RETRY_BACKOFF);
            match self.brokers.leaders(&self.topic) {
                Ok(leaders) => {
                    self.sequences.resize(leaders.len().max(self.sequences.len()), 0);
                    self.leaders = leaders;
                }
                Err(failure) => last_error = failure.to_string(),
            }
        }
        (failed_records, None)
    }

    /// Sends the first batch of each partition to its leader. Returns `true` if no write to this topic can
    /// succeed.
    fn send_round(
        &mut self,
        queues: &mut BTreeMap<usize, BatchQueue>,
        failed_records: &mut Vec<FailedRecord>,
        last_error: &mut String,
    ) -> bool {
        let mut by_leader: BTreeMap<i32, Vec<PartitionProduceData>> = BTreeMap::new();
        for (partition, queue) in &*queues {
            let Some(leader) = self.leaders.get(*partition).copied().flatten() else { continue };
            let Some(batch) = queue.front() else { continue };
            match self.encode(*partition, batch) {
                Ok(data) => by_leader.entry(leader).or_default().push(data),
                Err(reason) => *last_error = reason,
            }
        }
        let (mut is_unknown_producer, mut has_fatal_error) = (false, false);
        for (leader, data) in by_leader {
            let topic =
                TopicProduceData::default().with_name(topic_name(&self.topic)).with_partition_data(data);
            let request = ProduceRequest::default()
                .with_acks(-1)
                .with_timeout_ms(REQUEST_TIMEOUT_MS)
                .with_topic_data(vec![topic]);
            let response: ProduceResponse = match self.brokers.send(leader, ApiKey::Produce, &request) {
                Ok(response) => response,
                Err(error) => {
                    has_fatal_error |= is_permission_denied(&error);
                    *last_error = error.to_string();
                    continue;
                }
            };
            for row in response.responses.iter().flat_map(|topic| &topic.partition_responses) {
                let Some(partition) = usize::try_from(row.index).ok() else { continue };
                let Some(queue) = queues.get_mut(&partition) else { continue };
                if row.error_code != 0 {
                    *last_error = error_text(row.error_code, row.error_message.as_ref());
                }
                match classify(row.error_code) {
                    ErrorClass::Success => {
                        let record_count = queue.pop_front().map_or(0, |batch| batch.len());
                        let record_count = i32::try_from(record_count).unwrap_or(i32::MAX);
                        self.sequences[partition] = chronik_wal_format::batch::increment_sequence(
                            self.sequences[partition],
                            record_count,
                        );
                    }
                    ErrorClass::Rejected => {
                        let is_single_record = queue.front().is_some_and(|batch| batch.len() == 1);
                        if row.error_code == ResponseError::MessageTooLarge.code() && !is_single_record {
                            self.batch_bytes_max = (self.batch_bytes_max / 2).max(1);
                        }
                        failed_records.extend(isolate_rejected(queue, row));
                    }
                    ErrorClass::Retriable => {}
                    ErrorClass::UnknownProducer => is_unknown_producer = true,
                    ErrorClass::Fatal => has_fatal_error = true,
                }
            }
        }
        if is_unknown_producer {
            match init_producer_id(self.brokers) {
                Ok(producer) => {
                    self.producer_id_and_epoch = producer;
                    self.sequences.fill(0);
                }
                Err(failure) => *last_error = failure.to_string(),
            }
        }
        has_fatal_error
    }

    /// Assigns each record to a partition and groups the records into batches.
    fn partition_into_batches(&mut self, records: Vec<NumberedRecord>) -> BTreeMap<usize, BatchQueue> {
        let partition_count = self.leaders.len().max(1);
        // All records without a key in one call go to the same partition: a few large batches are cheaper
        // than many small ones.
        let keyless_partition = self.next_keyless_partition % partition_count;
        self.next_keyless_partition = keyless_partition + 1;
        let mut queues: BTreeMap<usize, (usize, BatchQueue)> = BTreeMap::new();
        for outgoing in records {
            let by_key = || outgoing.record.key.as_ref().map(|key| partition_of_key(key, partition_count));
            let partition = self.fixed_partition.or_else(by_key).unwrap_or(keyless_partition);
            let bytes = estimated_size(&outgoing.record);
            let (open_batch_bytes, queue) = queues.entry(partition).or_default();
            match queue.back_mut().filter(|_| *open_batch_bytes + bytes <= self.batch_bytes_max) {
                Some(batch) => batch.push(outgoing),
                None => {
                    *open_batch_bytes = 0;
                    queue.push_back(vec![outgoing]);
                }
            }
            *open_batch_bytes += bytes;
        }
        queues.into_iter().map(|(partition, (_, queue))| (partition, queue)).collect()
    }

    fn encode(&self, partition: usize, batch: &[NumberedRecord]) -> Result<PartitionProduceData, String> {
        let (id, epoch) = self.producer_id_and_epoch;
        let mut builder = BatchBuilder::new()
            .producer(id, epoch, self.sequences[partition])
            .compression(self.codec, CompressionLevels::default());
        for NumberedRecord { record, .. } in batch {
            let headers: Vec<(&[u8], Option<&[u8]>)> =
                record.headers.iter().map(|(name, value)| (&name[..], value.as_deref())).collect();
            builder.push_with_headers(
                record.timestamp,
                record.key.as_deref(),
                record.value.as_deref(),
                &headers,
            );
        }
        let bytes = Bytes::try_from(builder).map_err(|error| error.to_string())?;
        let index = i32::try_from(partition).map_err(|error| error.to_string())?;
        Ok(PartitionProduceData::default().with_index(index).with_records(Some(bytes)))
    }
}

fn init_producer_id(brokers: &mut Brokers) -> Result<(i64, i16), Error> {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(None)
        .with_transaction_timeout_ms(REQUEST_TIMEOUT_MS)
        .with_producer_id(ProducerId(-1))
        .with_producer_epoch(-1);
    let started_at = Instant::now();
    loop {
        let response: InitProducerIdResponse = brokers.client.send(ApiKey::InitProducerId, &request)?;
        match ResponseError::try_from_code(response.error_code) {
            None => return Ok((response.producer_id.0, response.producer_epoch)),
            Some(error) if error.is_retriable() && started_at.elapsed().as_millis() < 30_000 => {
                sleep(RETRY_BACKOFF)
            }
            Some(_) => {
                let reason = error_text(response.error_code, None);
                return Err(Error::Refused(format!("cannot get a producer id: {reason}")));
            }
        }
    }
}

/// Returns a measure of the remaining work: the number of records, and then the number of batches in reverse
/// order. The measure decreases whenever records are stored or dropped, or a batch is split.
fn remaining_work(queues: &BTreeMap<usize, BatchQueue>) -> (usize, std::cmp::Reverse<usize>) {
    let batches = queues.values().flatten();
    let records = batches.clone().map(Vec::len).sum();
    (records, std::cmp::Reverse(batches.count()))
}

fn classify(code: i16) -> ErrorClass {
    match ResponseError::try_from_code(code) {
        None | Some(ResponseError::DuplicateSequenceNumber) => ErrorClass::Success,
        Some(
            ResponseError::MessageTooLarge
            | ResponseError::RecordListTooLarge
            | ResponseError::InvalidRecord
            | ResponseError::InvalidTimestamp,
        ) => ErrorClass::Rejected,
        Some(
            ResponseError::UnknownProducerId
            | ResponseError::OutOfOrderSequenceNumber
            | ResponseError::InvalidProducerEpoch,
        ) => ErrorClass::UnknownProducer,
        Some(error) if error.is_retriable() => ErrorClass::Retriable,
        Some(_) => ErrorClass::Fatal,
    }
}

/// Handles a rejected batch at the front of the queue. Removes the records that the response identifies as
/// invalid. If the response identifies none, splits the batch in half, or drops the batch if it has a single
/// record. Returns the removed records.
fn isolate_rejected(queue: &mut BatchQueue, row: &PartitionProduceResponse) -> Vec<FailedRecord> {
    let Some(mut batch) = queue.pop_front() else { return Vec::new() };
    let reason = error_text(row.error_code, row.error_message.as_ref());
    let record_errors: BTreeMap<i32, String> = row
        .record_errors
        .iter()
        .map(|error| {
            let message = error.batch_index_error_message.as_ref().map(|text| text.to_string());
            (error.batch_index, message.unwrap_or_else(|| reason.clone()))
        })
        .collect();
    if record_errors.is_empty() && batch.len() > 1 {
        let second = batch.split_off(batch.len() / 2);
        queue.push_front(second);
        queue.push_front(batch);
        return Vec::new();
    }
    let mut failed_records = Vec::new();
    let mut retained = Vec::new();
    for (index, outgoing) in batch.into_iter().enumerate() {
        let message = i32::try_from(index).ok().and_then(|index| record_errors.get(&index));
        match message.or(record_errors.is_empty().then_some(&reason)) {
            Some(reason) => failed_records.push(FailedRecord { line: outgoing.line, why: reason.clone() }),
            None => retained.push(outgoing),
        }
    }
    if !retained.is_empty() {
        queue.push_front(retained);
    }
    failed_records
}

/// Returns the approximate size of a record in a batch.
fn estimated_size(record: &Record) -> usize {
    let length_of = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + length_of(value) + 4).sum();
    length_of(&record.key) + length_of(&record.value) + headers + 24
}

#[doc(hidden)]
pub use crate::former::producer::*;

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::produce_response::BatchIndexAndErrorMessage;

    use super::*;

    fn batch(lines: std::ops::RangeInclusive<u64>) -> Vec<NumberedRecord> {
        lines.map(|line| NumberedRecord { line, record: Record::default() }).collect()
    }

    fn lines(queue: &BatchQueue) -> Vec<Vec<u64>> {
        queue.iter().map(|batch| batch.iter().map(|outgoing| outgoing.line).collect()).collect()
    }

    #[test]
    fn bisecting_finds_the_rejected_record() {
        let too_large =
            PartitionProduceResponse::default().with_error_code(ResponseError::MessageTooLarge.code());
        let mut queue = BatchQueue::from([batch(1..=4), batch(5..=5)]);
        assert_eq!(isolate_rejected(&mut queue, &too_large), []);
        assert_eq!(lines(&queue), [vec![1, 2], vec![3, 4], vec![5]]);
        assert_eq!(isolate_rejected(&mut queue, &too_large), []);
        let failed_records = isolate_rejected(&mut queue, &too_large);
        assert_eq!(failed_records, [FailedRecord { line: 1, why: "MESSAGE_TOO_LARGE".to_owned() }]);
        assert_eq!(lines(&queue), [vec![2], vec![3, 4], vec![5]]);
    }

    #[test]
    fn records_named_in_the_response_are_removed() {
        let record_error = BatchIndexAndErrorMessage::default().with_batch_index(1);
        let row = PartitionProduceResponse::default()
            .with_error_code(ResponseError::InvalidRecord.code())
            .with_record_errors(vec![record_error]);
        let mut queue = BatchQueue::from([batch(1..=3)]);
        assert_eq!(
            isolate_rejected(&mut queue, &row),
            [FailedRecord { line: 2, why: "INVALID_RECORD".to_owned() }]
        );
        assert_eq!(lines(&queue), [vec![1, 3]]);
    }

    #[test]
    fn error_codes_are_classified() {
        for (error, expected_class) in [
            (ResponseError::DuplicateSequenceNumber, ErrorClass::Success),
            (ResponseError::InvalidTimestamp, ErrorClass::Rejected),
            (ResponseError::NotLeaderOrFollower, ErrorClass::Retriable),
            (ResponseError::NotEnoughReplicasAfterAppend, ErrorClass::Retriable),
            (ResponseError::UnknownProducerId, ErrorClass::UnknownProducer),
            (ResponseError::TopicAuthorizationFailed, ErrorClass::Fatal),
        ] {
            assert_eq!(classify(error.code()), expected_class, "{error:?}");
        }
        assert_eq!(classify(0), ErrorClass::Success);
    }
}
