//! The source of a consumer's records: librdkafka or the native client. Record handling is the same for both.

use std::time::Duration;

use anyhow::{Context, Result};
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::Message;

use crate::cli::{Client, Options};
use crate::client::{LogContext, assign, consumer};
use crate::native::fetch::{Fetcher, connection_sets};
use crate::run::Clock;

/// Timeout of one poll. Records are returned immediately, so this only limits how late the end of the run is
/// noticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// A record that was received.
pub struct ReceivedRecord<'a> {
    /// Time of receipt, in nanoseconds since the clock's base.
    pub received_ns: u64,
    /// Its partition.
    pub partition: i32,
    /// Its offset.
    pub offset: i64,
    /// Its timestamp.
    pub timestamp_ms: i64,
    /// The record's value, or empty if the value is null.
    pub value: &'a [u8],
}

/// Result of one poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollOutcome {
    /// No record arrived.
    Empty,
    /// Records arrived, and the callback accepted all of them.
    Accepted,
    /// The callback rejected a record, which means that the callback wants no more records.
    Rejected,
}

/// The record source of one thread.
pub struct RecordSource {
    clock: Clock,
    client: SourceClient,
}

enum SourceClient {
    Librdkafka(BaseConsumer<LogContext>),
    Native(Box<Fetcher>),
}

impl RecordSource {
    /// Creates a member of the consumer group. The group assigns its partitions.
    pub fn group_member(options: &Options, clock: Clock) -> Result<Self> {
        let consumer = consumer(options)?;
        consumer.subscribe(&[&options.topic]).context("cannot subscribe")?;
        Ok(Self { clock, client: SourceClient::Librdkafka(consumer) })
    }

    /// Creates `consumer_count` consumers that divide the partitions among them and start at the offsets in
    /// `start_offsets`. Returns one source per thread. With librdkafka each consumer has its own thread. With the
    /// native client the consumers are divided among at most `thread_count` threads.
    pub fn split_partitions(
        options: &Options,
        clock: Clock,
        start_offsets: &[i64],
        (consumer_count, thread_count): (usize, usize),
    ) -> Result<Vec<Self>> {
        let thread_count = match options.client {
            Client::Librdkafka => consumer_count,
            Client::Native => consumer_count.min(thread_count),
        };
        let source = |index| {
            let partition_consumers =
                connection_sets(index, thread_count, consumer_count, start_offsets.len());
            let client = match options.client {
                Client::Librdkafka => {
                    SourceClient::Librdkafka(assigned_consumer(options, &partition_consumers, start_offsets)?)
                }
                Client::Native => SourceClient::Native(Box::new(Fetcher::connect(
                    options,
                    clock,
                    partition_consumers,
                    start_offsets,
                )?)),
            };
            Ok(Self { clock, client })
        };
        (0..thread_count).map(source).collect()
    }

    /// Creates one consumer that reads all partitions, starting at the offsets in `start_offsets`.
    pub fn for_all_partitions(options: &Options, clock: Clock, start_offsets: &[i64]) -> Result<Self> {
        let only = Self::split_partitions(options, clock, start_offsets, (1, 1))?.pop();
        only.context("expected one consumer")
    }

    /// Returns the next offset of each partition from which librdkafka has read. That is beyond the last record if a
    /// transaction marker follows it.
    pub fn positions(&self) -> Result<Vec<(i32, i64)>> {
        let SourceClient::Librdkafka(consumer) = &self.client else { return Ok(Vec::new()) };
        let positions = consumer.position().context("cannot query the consumer's position")?;
        let positions = positions.elements().into_iter().filter_map(|element| match element.offset() {
            Offset::Offset(offset) => Some((element.partition(), offset)),
            _ => None,
        });
        Ok(positions.collect())
    }

    /// Passes the available records to `on_record` until it returns false. Waits briefly for the first record.
    pub fn poll(&mut self, mut on_record: impl FnMut(ReceivedRecord<'_>) -> bool) -> Result<PollOutcome> {
        let consumer = match &mut self.client {
            SourceClient::Native(fetcher) => {
                return fetcher.poll(POLL_TIMEOUT.as_nanos() as u64, &mut on_record);
            }
            SourceClient::Librdkafka(consumer) => consumer,
        };
        let message = match consumer.poll(POLL_TIMEOUT) {
            // The client recovers from the loss of one broker, and reports another error if all are down.
            None | Some(Err(KafkaError::MessageConsumption(RDKafkaErrorCode::BrokerTransportFailure))) => {
                return Ok(PollOutcome::Empty);
            }
            Some(result) => result.context("the consumer failed")?,
        };
        let received = ReceivedRecord {
            received_ns: self.clock.now_ns(),
            partition: message.partition(),
            offset: message.offset(),
            timestamp_ms: message.timestamp().to_millis().unwrap_or(0),
            value: message.payload().unwrap_or(&[]),
        };
        Ok(if on_record(received) { PollOutcome::Accepted } else { PollOutcome::Rejected })
    }
}

/// Creates a consumer and assigns it every partition whose entry in `connection_sets` is `Some`.
fn assigned_consumer(
    options: &Options,
    connection_sets: &[Option<usize>],
    start_offsets: &[i64],
) -> Result<BaseConsumer<LogContext>> {
    let consumer = consumer(options)?;
    let partitions = (0..).zip(connection_sets.iter().zip(start_offsets));
    let assignment: Vec<_> = partitions
        .filter_map(|(partition, (connection_set, start))| {
            connection_set.map(|_| (partition, Offset::Offset(*start)))
        })
        .collect();
    assign(&consumer, &options.topic, &assignment)?;
    Ok(consumer)
}
