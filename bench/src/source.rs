//! The source of a consumer's records: librdkafka or the native client. Record handling is the same for both.

use std::time::Duration;

use anyhow::{Context, Result};
use rdkafka::Offset;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::Message;

use crate::cli::{Client, Options};
use crate::client::{Log, assign, consumer};
use crate::native::fetch::{Fetcher, lanes};
use crate::run::Clock;

/// Timeout of one poll. Records are returned immediately, so this only limits how late the end of the run is
/// noticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// A record that was received.
pub struct Received<'a> {
    /// Time of receipt, in nanoseconds since the clock's base.
    pub now_ns: u64,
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
pub enum Polled {
    /// No record arrived.
    Nothing,
    /// Records arrived, and the callback accepted all of them.
    Taken,
    /// The callback rejected a record, which means that the callback wants no more records.
    Rejected,
}

/// The record source of one thread.
pub struct Source {
    clock: Clock,
    client: SourceClient,
}

enum SourceClient {
    Librdkafka(BaseConsumer<Log>),
    Native(Box<Fetcher>),
}

impl Source {
    /// Creates a member of the consumer group. The group assigns its partitions.
    pub fn member(options: &Options, clock: Clock) -> Result<Self> {
        let consumer = consumer(options)?;
        consumer.subscribe(&[&options.topic]).context("cannot subscribe")?;
        Ok(Self { clock, client: SourceClient::Librdkafka(consumer) })
    }

    /// Creates `consumer_count` consumers that divide the partitions among them and start at the offsets in
    /// `starts`. Returns one source per thread. With librdkafka each consumer has its own thread. With the
    /// native client the consumers are divided among at most `thread_count` threads.
    pub fn shared(
        options: &Options,
        clock: Clock,
        starts: &[i64],
        (consumer_count, thread_count): (usize, usize),
    ) -> Result<Vec<Self>> {
        let thread_count = match options.client {
            Client::Librdkafka => consumer_count,
            Client::Native => consumer_count.min(thread_count),
        };
        let source = |index| {
            let lanes = lanes(index, thread_count, consumer_count, starts.len());
            let client = match options.client {
                Client::Librdkafka => SourceClient::Librdkafka(assigned(options, &lanes, starts)?),
                Client::Native => {
                    SourceClient::Native(Box::new(Fetcher::connect(options, clock, lanes, starts)?))
                }
            };
            Ok(Self { clock, client })
        };
        (0..thread_count).map(source).collect()
    }

    /// Creates one consumer that reads all partitions, starting at the offsets in `starts`.
    pub fn for_all_partitions(options: &Options, clock: Clock, starts: &[i64]) -> Result<Self> {
        let only = Self::shared(options, clock, starts, (1, 1))?.pop();
        only.context("expected one consumer")
    }

    /// Passes the available records to `each` until it returns false. Waits briefly for the first record.
    pub fn poll(&mut self, mut each: impl FnMut(Received<'_>) -> bool) -> Result<Polled> {
        let consumer = match &mut self.client {
            SourceClient::Native(fetcher) => return fetcher.poll(POLL_TIMEOUT.as_nanos() as u64, &mut each),
            SourceClient::Librdkafka(consumer) => consumer,
        };
        let Some(message) = consumer.poll(POLL_TIMEOUT).transpose().context("the consumer failed")? else {
            return Ok(Polled::Nothing);
        };
        let received = Received {
            now_ns: self.clock.now_ns(),
            partition: message.partition(),
            offset: message.offset(),
            timestamp_ms: message.timestamp().to_millis().unwrap_or(0),
            value: message.payload().unwrap_or(&[]),
        };
        Ok(if each(received) { Polled::Taken } else { Polled::Rejected })
    }
}

/// Creates a consumer and assigns it every partition whose entry in `lanes` is `Some`.
fn assigned(options: &Options, lanes: &[Option<usize>], starts: &[i64]) -> Result<BaseConsumer<Log>> {
    let consumer = consumer(options)?;
    let partitions = (0..).zip(lanes.iter().zip(starts));
    let mine: Vec<_> = partitions
        .filter_map(|(partition, (lane, start))| lane.map(|_| (partition, Offset::Offset(*start))))
        .collect();
    assign(&consumer, &options.topic, &mine)?;
    Ok(consumer)
}
