//! Consuming with the native client. A fetcher serves the consumers of one thread. Each consumer has its own
//! connections, with one outstanding Fetch per connection. The caller drives the fetcher, either alone or
//! together with a producer.

use anyhow::{Context, Result, bail};
use chronik_net::codec::{
    ApiKey, ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest, FetchResponse, FetchTopic,
    StrBytes, TopicRef,
};

use super::batch::read_records;
use super::channel::CompletedRequest;
use super::cluster::{Cluster, Event as ClusterEvent};
use super::{FETCH_VERSION, NANOS_PER_MILLISECOND};
use crate::cli::Options;
use crate::run::Clock;
use crate::source::{PollOutcome, ReceivedRecord};

/// Maximum time that a broker may wait for records.
const MAX_WAIT_MS: i32 = 500;
/// Maximum size of a Fetch response in bytes.
const RESPONSE_BYTES_MAX: i32 = 50 << 20;
/// Maximum bytes per partition in a Fetch response.
const PARTITION_BYTES_MAX: i32 = 1 << 20;
/// Backoff after a partition could not be read. This tool configures the same value for librdkafka.
const RETRY_BACKOFF_NS: u64 = 20 * NANOS_PER_MILLISECOND;

/// Fetch position of one partition.
#[derive(Clone, Copy)]
struct Position {
    next_offset: i64,
    retry_at_ns: u64,
}

/// The consumers of one thread.
pub struct Fetcher {
    topic: String,
    clock: Clock,
    cluster: Cluster<()>,
    /// Indexed by partition. `None` for partitions that other threads read.
    positions: Vec<Option<Position>>,
    fetch_count: usize,
}

/// Returns, for each partition, the consumer that reads it. The entry is `None` if that consumer does not run
/// on thread `index`. Partitions are assigned round-robin to consumers, and consumers round-robin to threads.
pub fn connection_sets(
    index: usize,
    thread_count: usize,
    consumer_count: usize,
    partition_count: usize,
) -> Vec<Option<usize>> {
    let consumer_of = |partition: usize| partition % consumer_count;
    (0..partition_count)
        .map(|partition| (consumer_of(partition) % thread_count == index).then(|| consumer_of(partition)))
        .collect()
}

impl Fetcher {
    /// Connects to the leaders of the partitions whose entry in `connection_sets` is `Some`, and starts fetching at the
    /// offsets in `start_offsets`.
    pub fn connect(
        options: &Options,
        clock: Clock,
        connection_sets: Vec<Option<usize>>,
        start_offsets: &[i64],
    ) -> Result<Self> {
        let position = |(connection_set, start): (&Option<usize>, &i64)| {
            connection_set.map(|_| Position { next_offset: *start, retry_at_ns: 0 })
        };
        let mut fetcher = Self {
            positions: connection_sets.iter().zip(start_offsets).map(position).collect(),
            cluster: Cluster::connect(options, connection_sets, &clock)?,
            topic: options.topic.clone(),
            clock,
            fetch_count: 0,
        };
        fetcher.send_fetches();
        Ok(fetcher)
    }

    /// Returns the cluster, for a caller that also waits on other sockets.
    pub fn cluster(&self) -> &Cluster<()> {
        &self.cluster
    }

    /// Waits at most `timeout_ns` for a response, passes the received records to `on_record` until it returns
    /// false, and fetches more.
    pub fn poll(
        &mut self,
        timeout_ns: u64,
        on_record: &mut impl FnMut(ReceivedRecord<'_>) -> bool,
    ) -> Result<PollOutcome> {
        self.cluster.wait(timeout_ns)?;
        let now_ns = self.clock.now_ns();
        self.cluster.step(now_ns)?;
        let mut poll_outcome = PollOutcome::Empty;
        while let Some(event) = self.cluster.next_event(now_ns) {
            match self.handle(event, on_record)? {
                PollOutcome::Empty => {}
                PollOutcome::Accepted => poll_outcome = PollOutcome::Accepted,
                PollOutcome::Rejected => return Ok(PollOutcome::Rejected),
            }
        }
        self.send_fetches();
        Ok(poll_outcome)
    }

    /// Sends a Fetch on each idle channel, for all partitions that its broker leads.
    fn send_fetches(&mut self) {
        let now_ns = self.clock.now_ns();
        let mut partitions_by_channel: Vec<Vec<FetchPartition>> = Vec::new();
        partitions_by_channel.resize_with(self.cluster.channel_count(), Vec::new);
        for (partition, position) in self.positions.iter().enumerate() {
            let (Some(position), Some(channel)) = (position, self.cluster.leader_channel(partition)) else {
                continue;
            };
            if position.retry_at_ns <= now_ns && self.cluster.in_flight_count(channel) == 0 {
                partitions_by_channel[channel].push(FetchPartition::from_offset(
                    partition as i32,
                    position.next_offset,
                    PARTITION_BYTES_MAX,
                ));
            }
        }
        for (channel, mut partitions) in partitions_by_channel.into_iter().enumerate() {
            if !partitions.is_empty() {
                // A response may fill up before the last partition, so rotate which partition comes first.
                self.fetch_count += 1;
                let first = self.fetch_count % partitions.len();
                partitions.rotate_left(first);
                let request = fetch_request(&self.topic, partitions);
                let api = (ApiKey::Fetch, FETCH_VERSION);
                // A lost connection needs no handling here, because unread records are fetched again.
                self.cluster.send(channel, api, |header| request.encode(header), |_| (), true, now_ns);
            }
        }
    }

    fn handle(
        &mut self,
        event: ClusterEvent<()>,
        on_record: &mut impl FnMut(ReceivedRecord<'_>) -> bool,
    ) -> Result<PollOutcome> {
        let ClusterEvent::Completed(CompletedRequest { response: Some(mut reply), .. }) = event else {
            return Ok(PollOutcome::Empty);
        };
        let now_ns = self.clock.now_ns();
        let response =
            FetchResponse::decode(&mut reply, FETCH_VERSION).context("cannot decode the Fetch response")?;
        if response.error != ErrorCode::None && !response.error.retriable() {
            bail!("the Fetch request failed: {}", response.error);
        }
        let mut poll_outcome = PollOutcome::Empty;
        for partition in response.topics.iter().flat_map(|topic| &topic.partitions) {
            match self.handle_partition_response(partition, now_ns, on_record)? {
                PollOutcome::Empty => {}
                PollOutcome::Accepted => poll_outcome = PollOutcome::Accepted,
                PollOutcome::Rejected => return Ok(PollOutcome::Rejected),
            }
        }
        Ok(poll_outcome)
    }

    fn handle_partition_response(
        &mut self,
        response: &FetchPartitionResponse,
        now_ns: u64,
        on_record: &mut impl FnMut(ReceivedRecord<'_>) -> bool,
    ) -> Result<PollOutcome> {
        let partition = response.partition;
        let slot = usize::try_from(partition).ok().and_then(|at| self.positions.get_mut(at));
        let Some(Some(position)) = slot else {
            bail!("the Fetch response includes partition {partition}, which was not requested");
        };
        let name = || format!("{}-{partition}", self.topic);
        match response.error {
            ErrorCode::None => {}
            error if error.retriable() => {
                position.retry_at_ns = now_ns + RETRY_BACKOFF_NS;
                self.cluster.schedule_metadata_refresh(now_ns);
                return Ok(PollOutcome::Empty);
            }
            ErrorCode::OffsetOutOfRange => bail!(
                "{} no longer has offset {}: records were deleted before they were read",
                name(),
                position.next_offset
            ),
            error => bail!("cannot read {}: {error}", name()),
        }
        let mut poll_outcome = PollOutcome::Empty;
        for bytes in response.records.iter().filter(|bytes| !bytes.is_empty()) {
            position.next_offset =
                read_records(bytes, position.next_offset, &name, |offset, timestamp_ms, value| {
                    let is_accepted = on_record(ReceivedRecord {
                        received_ns: now_ns,
                        partition,
                        offset,
                        timestamp_ms,
                        value,
                    });
                    poll_outcome = if is_accepted { PollOutcome::Accepted } else { PollOutcome::Rejected };
                    is_accepted
                })?;
            if poll_outcome == PollOutcome::Rejected {
                break;
            }
        }
        Ok(poll_outcome)
    }
}

fn fetch_request(topic: &str, partitions: Vec<FetchPartition>) -> FetchRequest {
    let topic = TopicRef::Name(StrBytes::from_string(topic.to_owned()));
    FetchRequest {
        max_wait_ms: MAX_WAIT_MS,
        min_bytes: 1,
        max_bytes: RESPONSE_BYTES_MAX,
        topics: vec![FetchTopic { topic, partitions }],
        ..FetchRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_partition_has_one_reader() {
        for (thread_count, consumer_count, partition_count) in [(1, 1, 3), (2, 3, 7), (3, 3, 3), (1, 4, 9)] {
            let threads: Vec<_> = (0..thread_count)
                .map(|index| connection_sets(index, thread_count, consumer_count, partition_count))
                .collect();
            for partition in 0..partition_count {
                let readers: Vec<usize> =
                    threads.iter().filter_map(|partition_consumers| partition_consumers[partition]).collect();
                assert_eq!(readers, [partition % consumer_count]);
            }
            assert!(
                threads.iter().all(|partition_consumers| partition_consumers.iter().any(Option::is_some))
            );
        }
    }
}
