//! Fetches records from the leaders of a topic's partitions. Follows leader changes, and never skips a record
//! silently.

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_net_codec::ApiKey;
use chronik_wal_format::batch::batches;
use chronik_wal_format::compress::DecompressCaps;
use chronik_wal_format::records::{Record, Records};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{BrokerId, FetchRequest, FetchResponse};

use crate::Error;
use crate::brokers::{Brokers, RETRY_BACKOFF};
use crate::error::error_text;
use crate::offsets::offset_ranges;
use crate::requests::topic_name;
use crate::transport::is_permission_denied;

/// Maximum size of a fetch response, in bytes. A single larger batch is still returned.
const FETCH_BYTES_MAX: i32 = 16 << 20;
/// Maximum bytes per partition in a fetch response.
const PARTITION_FETCH_BYTES_MAX: i32 = 1 << 20;
/// Generous decompression limits: only a decompression bomb exceeds them.
const DECOMPRESS_CAPS: DecompressCaps = DecompressCaps { bytes_max: 2 << 30, ratio_max: usize::MAX };
/// Time after which reading fails if a partition has no reachable leader.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How far a partition has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The partition number.
    pub partition: i32,
    /// The offset that is read next.
    pub next: i64,
    /// Records below this offset are skipped. Used when `--from` is beyond the partition's current end.
    pub least: i64,
    /// The offset at which reading stops (exclusive).
    pub end: Option<i64>,
}

impl Position {
    fn is_done(&self) -> bool {
        self.end.is_some_and(|end| self.next >= end)
    }
}

/// Callback for each record of a partition. Returns `Break` to stop reading.
pub(crate) type OnRecord<'t> = dyn FnMut(i32, &Record<'_>) -> io::Result<ControlFlow<()>> + 't;

/// Callback for the topic, partition and offsets of records that were deleted before they were read.
pub type OnDeleted = dyn FnMut(&str, i32, Range<i64>) + Send;

/// Reads a topic.
pub struct TopicConsumer {
    topic: String,
    /// The position in each partition that is read.
    pub positions: Vec<Position>,
    leaders: Vec<Option<i32>>,
    /// The time at which a partition became unreadable, or `None` if all partitions are readable.
    stalled_since: Option<Instant>,
    is_idle: bool,
    on_deleted: Box<OnDeleted>,
}

impl TopicConsumer {
    /// Creates a reader that starts at these positions.
    #[must_use]
    pub fn new(topic: &str, positions: Vec<Position>, on_deleted: Box<OnDeleted>) -> Self {
        Self {
            topic: topic.to_owned(),
            positions,
            leaders: Vec::new(),
            stalled_since: None,
            is_idle: false,
            on_deleted,
        }
    }

    /// Whether all requested records have been read.
    pub fn is_done(&self) -> bool {
        self.positions.iter().all(Position::is_done)
    }

    /// Fetches once from each leader, waiting up to `wait` in total. Returns whether any records arrived.
    pub fn fetch(
        &mut self,
        brokers: &mut Brokers,
        wait: Duration,
        on_record: &mut OnRecord<'_>,
    ) -> Result<bool, Error> {
        let mut by_leader: BTreeMap<i32, Vec<FetchPartition>> = BTreeMap::new();
        let mut retriable_error = None;
        for position in self.positions.iter().filter(|position| !position.is_done()) {
            let index = usize::try_from(position.partition).unwrap_or(usize::MAX);
            let Some(leader) = self.leaders.get(index).copied().flatten() else {
                retriable_error = Some(format!("{}-{} has no leader", self.topic, position.partition));
                continue;
            };
            let request_partition = FetchPartition::default()
                .with_partition(position.partition)
                .with_fetch_offset(position.next)
                .with_partition_max_bytes(PARTITION_FETCH_BYTES_MAX);
            by_leader.entry(leader).or_default().push(request_partition);
        }
        if by_leader.is_empty() && retriable_error.is_none() {
            // A member of a group may have no partition.
            sleep(wait);
            return Ok(false);
        }
        // Let the leaders wait for new records only if the previous round of fetches returned none.
        let leader_count = u32::try_from(by_leader.len()).unwrap_or(1).max(1);
        let wait = if self.is_idle { wait / leader_count } else { Duration::ZERO };
        let mut has_records = false;
        for (leader, partitions) in by_leader {
            match self.fetch_from(brokers, leader, partitions, wait) {
                Ok(response) => {
                    for row in response.responses.iter().flat_map(|topic| &topic.partitions) {
                        match self.process_partition(brokers, row, on_record)? {
                            PartitionOutcome::Records => has_records = true,
                            PartitionOutcome::Empty => {}
                            PartitionOutcome::RetriableError(reason) => retriable_error = Some(reason),
                            PartitionOutcome::Stopped => return Ok(true),
                        }
                    }
                }
                Err(error) if is_permission_denied(&error) => return Err(Error::Refused(error.to_string())),
                Err(error) => retriable_error = Some(error.to_string()),
            }
        }
        self.is_idle = !has_records;
        // Rotate, so that a different partition is read first each time.
        if !self.positions.is_empty() {
            self.positions.rotate_left(1);
        }
        self.refresh_leaders_on_error(brokers, retriable_error)?;
        Ok(has_records)
    }

    fn fetch_from(
        &self,
        brokers: &mut Brokers,
        leader: i32,
        partitions: Vec<FetchPartition>,
        wait: Duration,
    ) -> io::Result<FetchResponse> {
        let topic = FetchTopic::default().with_topic(topic_name(&self.topic)).with_partitions(partitions);
        // From Fetch version 13 on, the topic id is sent instead of the name. If the topic is deleted and
        // re-created, the fetch then fails instead of reading the new topic at the old offsets.
        let topic = topic.with_topic_id(brokers.topic_id(&self.topic));
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_max_wait_ms(i32::try_from(wait.as_millis()).unwrap_or(0))
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES_MAX)
            .with_session_epoch(-1)
            .with_topics(vec![topic]);
        brokers.send(leader, ApiKey::Fetch, &request)
    }

    /// Refreshes the leaders if some partition could not be read.
    fn refresh_leaders_on_error(
        &mut self,
        brokers: &mut Brokers,
        retriable_error: Option<String>,
    ) -> Result<(), Error> {
        let Some(reason) = retriable_error else {
            self.stalled_since = None;
            return Ok(());
        };
        if !self.leaders.is_empty() {
            let since = *self.stalled_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= STALL_TIMEOUT {
                return Err(Error::NotInTime(format!("{} cannot be read: {reason}", self.topic)));
            }
            sleep(RETRY_BACKOFF);
        }
        self.leaders = brokers.leaders(&self.topic)?;
        Ok(())
    }

    fn process_partition(
        &mut self,
        brokers: &mut Brokers,
        row: &PartitionData,
        on_record: &mut OnRecord<'_>,
    ) -> Result<PartitionOutcome, Error> {
        let partition = row.partition_index;
        let Some(position) = self.positions.iter_mut().find(|position| position.partition == partition)
        else {
            return Ok(PartitionOutcome::Empty);
        };
        match ResponseError::try_from_code(row.error_code) {
            None => {}
            Some(ResponseError::OffsetOutOfRange) => {
                let extent = offset_ranges(brokers, &self.topic, &[partition])?.get(&partition).copied();
                let start = extent.map_or(0, |extent| extent.start);
                if position.next >= start {
                    return Err(Error::Refused(format!(
                        "{}-{partition} no longer has offset {}: the topic was re-created, or the partition \
                         lost records",
                        self.topic, position.next
                    )));
                }
                (self.on_deleted)(&self.topic, partition, position.next..start);
                position.next = start;
                return Ok(PartitionOutcome::Empty);
            }
            Some(error) if error.is_retriable() => {
                let reason = error_text(row.error_code, None);
                return Ok(PartitionOutcome::RetriableError(format!("{}-{partition}: {reason}", self.topic)));
            }
            Some(_) => {
                let reason = error_text(row.error_code, None);
                return Err(Error::Refused(format!("{}-{partition} cannot be read: {reason}", self.topic)));
            }
        }
        deliver_records(position, row.records.as_deref().unwrap_or_default(), on_record).map_err(|error| {
            match error {
                DeliveryError::Callback(error) => Error::Callback(error),
                DeliveryError::Batch(reason) => {
                    Error::UnreadableBatch { topic: self.topic.clone(), partition, why: reason }
                }
            }
        })
    }
}

/// The result of processing one partition of a fetch response.
#[derive(Debug, PartialEq, Eq)]
enum PartitionOutcome {
    Records,
    Empty,
    RetriableError(String),
    Stopped,
}

#[derive(Debug)]
enum DeliveryError {
    Callback(io::Error),
    Batch(String),
}

/// Passes the requested records of all complete batches to `on_record`, advancing the position past each record.
fn deliver_records(
    position: &mut Position,
    bytes: &[u8],
    on_record: &mut OnRecord<'_>,
) -> Result<PartitionOutcome, DeliveryError> {
    let mut outcome = PartitionOutcome::Empty;
    for batch in batches(bytes) {
        let (info, batch) = batch.map_err(|error| DeliveryError::Batch(error.to_string()))?;
        if position.is_done() {
            break;
        }
        let batch_error =
            |reason: String| DeliveryError::Batch(format!("at offset {}: {reason}", info.base_offset));
        if !info.is_control() {
            chronik_wal_format::batch::check_crc(batch).map_err(|error| batch_error(error.to_string()))?;
            let records =
                Records::open(batch, &DECOMPRESS_CAPS).map_err(|error| batch_error(error.to_string()))?;
            for record in &records {
                let record = record.map_err(|error| batch_error(error.to_string()))?;
                let offset = record.offset.0;
                // The broker returns the whole batch, even if the position is inside it.
                if offset < position.next || position.end.is_some_and(|end| offset >= end) {
                    continue;
                }
                position.next = offset + 1;
                if offset < position.least {
                    continue;
                }
                if on_record(position.partition, &record).map_err(DeliveryError::Callback)?.is_break() {
                    return Ok(PartitionOutcome::Stopped);
                }
            }
        }
        // Compaction and transactions leave offsets without a record.
        let next_offset = info.next_offset().0;
        position.next = position.next.max(position.end.map_or(next_offset, |end| next_offset.min(end)));
        outcome = PartitionOutcome::Records;
    }
    Ok(outcome)
}

#[doc(hidden)]
pub use crate::former::consumer::*;

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use chronik_wal_format::compress::{Compression, CompressionLevels};
    use chronik_wal_format::records::BatchBuilder;
    use chronik_wal_format::types::KafkaOffset;

    use super::*;

    /// Offsets 0 to 9 in batches of two, each with another codec.
    fn log() -> BytesMut {
        let codecs =
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
        let mut log = BytesMut::new();
        for (index, codec) in codecs.into_iter().enumerate() {
            let mut builder = BatchBuilder::new()
                .base_offset(KafkaOffset(2 * index as i64))
                .compression(codec, CompressionLevels::default());
            builder.push(0, None, Some(b"a")).push(0, None, Some(b"b"));
            log.extend_from_slice(&builder.build().unwrap());
        }
        log
    }

    fn read(mut position: Position, bytes: &[u8], count: usize) -> (Vec<i64>, i64, PartitionOutcome) {
        let mut offsets = Vec::new();
        let outcome = deliver_records(&mut position, bytes, &mut |_, record| {
            offsets.push(record.offset.0);
            Ok(if offsets.len() == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        (offsets, position.next, outcome.unwrap())
    }

    #[test]
    fn reads_exactly_the_requested_records_with_any_codec() {
        let position = |next, least, end| Position { partition: 0, next, least, end };
        let log = log();
        assert_eq!(read(position(0, 0, None), &log, 99), ((0..10).collect(), 10, PartitionOutcome::Records));
        assert_eq!(read(position(3, 0, Some(6)), &log, 99).0, [3, 4, 5]);
        assert_eq!(read(position(3, 0, None), &log, 2), (vec![3, 4], 5, PartitionOutcome::Stopped));
        assert_eq!(read(position(4, 8, None), &log, 99).0, [8, 9]);
        assert_eq!(
            read(position(0, 0, None), &log[..log.len() - 1], 99).1,
            8,
            "a truncated batch is fetched again"
        );
    }

    #[test]
    fn error_names_the_offset_of_a_corrupt_batch() {
        let mut log = log();
        let last = log.len() - 1;
        log[last] ^= 1;
        let mut position = Position { partition: 0, next: 0, least: 0, end: None };
        let failure = deliver_records(&mut position, &log, &mut |_, _| Ok(ControlFlow::Continue(())));
        assert!(
            matches!(failure, Err(DeliveryError::Batch(why)) if why.starts_with("at offset 8")),
            "{position:?}"
        );
        assert_eq!(position.next, 8);
    }
}
