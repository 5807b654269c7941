//! Tracks the partition leaders and keeps the connections to them. Each partition is assigned to a
//! connection set, which has its own connection to each leader. A producer has a single set, and each
//! consumer has its own.
//!
//! Metadata is requested on a separate connection, from any broker that responds, so that it never waits
//! behind other requests. It is requested at the start, on demand, and after a connection is lost. The
//! request is repeated until all partitions in use have a leader.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use chronik_net::codec::{
    ApiKey, EncodeError, ErrorCode, FrameReader, MetadataRequest, MetadataRequestTopic, MetadataResponse,
    RequestHeader, ResponseFrame, StrBytes, Uuid,
};

use super::channel::{Channel, CompletedRequest};
use super::poller::Poller;
use super::{METADATA_VERSION, NANOS_PER_MILLISECOND, SLEEP_NS_MAX};
use crate::access::Access;
use crate::cli::Options;
use crate::client::print_log;
use crate::run::Clock;

/// Timeout for establishing the initial connections.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before metadata is requested again after a failed or incomplete response.
const RETRY_BACKOFF_NS: u64 = 100 * NANOS_PER_MILLISECOND;
/// Timeout of a Metadata request, after which another broker is tried.
const METADATA_TIMEOUT_NS: u64 = 5_000 * NANOS_PER_MILLISECOND;
/// Time added to the request timeout on the client side, so that the broker's timeout expires first.
const RESPONSE_GRACE_NS: u64 = 1_000 * NANOS_PER_MILLISECOND;
/// Poller token of the metadata connection. The token of a channel is its index.
const METADATA_TOKEN: u64 = u64::MAX;
/// Poller token for the sockets of another `Cluster`. That `Cluster` handles their events itself.
const NESTED_POLLER_TOKEN: u64 = u64::MAX - 1;

/// One thread's view of the brokers. `T` is the caller's context for each request.
pub struct Cluster<T> {
    poller: Poller,
    topic: String,
    bootstrap: Vec<String>,
    access: Access,
    response_timeout_ns: u64,
    /// The connection set of each partition, or `None` for partitions that this thread does not use.
    connection_sets: Vec<Option<usize>>,
    channels: Vec<Channel<T>>,
    /// Indices of channels by node and connection set.
    channel_by_node: BTreeMap<(i32, usize), usize>,
    /// Channel of each partition's leader.
    leader_channels: Vec<Option<usize>>,
    /// Channels that may have pending events.
    ready_channels: VecDeque<usize>,
    lookup: MetadataLookup,
    lookup_count: usize,
    last_error: Option<String>,
}

/// State of the metadata lookup.
enum MetadataLookup {
    Idle,
    ScheduledAt(u64),
    Requesting { channel: Box<Channel<()>>, is_requested: bool },
}

/// An event on a channel.
pub enum Event<T> {
    /// A request completed.
    Completed(CompletedRequest<T>),
    /// A connection was lost, along with its outstanding requests.
    Disconnected {
        /// Contexts of the lost requests.
        context: Vec<T>,
        /// Description of the failure.
        reason: String,
    },
}

impl<T> Cluster<T> {
    /// Connects to the leaders of all partitions that have a connection set.
    pub fn connect(options: &Options, connection_sets: Vec<Option<usize>>, clock: &Clock) -> Result<Self> {
        let mut cluster = Self {
            poller: Poller::new().context("cannot create an epoll instance")?,
            topic: options.topic.clone(),
            bootstrap: bootstrap_addresses(options),
            access: options.access.clone(),
            response_timeout_ns: response_timeout_ns(options),
            leader_channels: vec![None; connection_sets.len()],
            connection_sets,
            channels: Vec::new(),
            channel_by_node: BTreeMap::new(),
            ready_channels: VecDeque::new(),
            lookup: MetadataLookup::ScheduledAt(0),
            lookup_count: 0,
            last_error: None,
        };
        let deadline_ns = clock.now_ns() + START_TIMEOUT.as_nanos() as u64;
        while !cluster.has_all_leaders() {
            let now_ns = clock.now_ns();
            if now_ns > deadline_ns {
                let reason = cluster.last_error.unwrap_or_else(|| "no response".to_owned());
                bail!("cannot reach the leaders of {}: {reason}", cluster.topic);
            }
            cluster.step(now_ns)?;
            while cluster.next_event(now_ns).is_some() {}
            cluster.wait(SLEEP_NS_MAX)?;
        }
        Ok(cluster)
    }

    /// Returns whether every partition in use has a connected leader.
    fn has_all_leaders(&self) -> bool {
        let in_use = (0..self.connection_sets.len()).filter(|at| self.connection_sets[*at].is_some());
        in_use.into_iter().all(|partition| self.leader_channel(partition).is_some())
    }

    /// Returns the topic's partition count.
    pub fn partition_count(&self) -> usize {
        self.connection_sets.len()
    }

    /// Returns the number of channels. Their indices start at zero.
    pub fn channel_count(&self) -> usize {
        self.channels.len()
    }

    /// Returns the channel at `index`.
    pub fn channel_mut(&mut self, index: usize) -> &mut Channel<T> {
        &mut self.channels[index]
    }

    /// Returns the channel of a partition's leader, if the leader is known and connected.
    pub fn leader_channel(&self, partition: usize) -> Option<usize> {
        self.leader_channels[partition].filter(|index| self.channels[*index].is_up())
    }

    /// Returns the number of outstanding requests on a channel.
    pub fn in_flight_count(&self, index: usize) -> usize {
        self.channels[index].in_flight_count()
    }

    /// Schedules a metadata request, because leaders may have changed.
    pub fn schedule_metadata_refresh(&mut self, now_ns: u64) {
        if matches!(self.lookup, MetadataLookup::Idle) {
            self.lookup = MetadataLookup::ScheduledAt(now_ns);
        }
    }

    /// Sends a request on a channel that is up. `context` builds the request's context from the encoded frame.
    pub fn send(
        &mut self,
        index: usize,
        api: (ApiKey, i16),
        encode: impl FnOnce(&RequestHeader) -> Result<ResponseFrame, EncodeError>,
        context: impl FnOnce(&ResponseFrame) -> T,
        has_response: bool,
        now_ns: u64,
    ) -> Option<Event<T>> {
        let sent = self.channels[index].send(api, encode, context, has_response, now_ns);
        if !has_response {
            self.ready_channels.push_back(index);
        }
        sent.err().map(|error| self.close_channel(index, &error, now_ns))
    }

    /// Sleeps until a socket is ready, for at most `timeout_ns`. Does not sleep while events are pending.
    pub fn wait(&mut self, timeout_ns: u64) -> Result<()> {
        let timeout_ns = if self.ready_channels.is_empty() { timeout_ns.min(SLEEP_NS_MAX) } else { 0 };
        for &token in self.poller.wait(timeout_ns).context("epoll failed")? {
            match token {
                METADATA_TOKEN => {
                    if let MetadataLookup::Requesting { channel, .. } = &mut self.lookup {
                        channel.mark_ready();
                    }
                }
                NESTED_POLLER_TOKEN => {}
                index => {
                    self.channels[index as usize].mark_ready();
                    self.ready_channels.push_back(index as usize);
                }
            }
        }
        Ok(())
    }

    /// Makes [`Cluster::wait`] also return when a socket of `other` is ready.
    pub fn watch_cluster<U>(&self, other: &Cluster<U>) -> Result<()> {
        self.poller.watch_poller(&other.poller, NESTED_POLLER_TOKEN).context("cannot watch an epoll instance")
    }

    /// Performs the background work of one loop iteration: metadata lookups, new connections and timeouts.
    pub fn step(&mut self, now_ns: u64) -> Result<()> {
        self.request_metadata(now_ns)?;
        for index in 0..self.channels.len() {
            if self.channels[index].has_timed_out(now_ns) {
                self.ready_channels.push_back(index);
            } else if self.channels[index].can_connect(now_ns) && self.leader_channels.contains(&Some(index))
            {
                // If connecting fails immediately, it is retried after the usual backoff.
                if let Err(error) = self.channels[index].connect(&self.poller, now_ns) {
                    self.record_error(format!("{}: {error}", self.channels[index].address()));
                }
            }
        }
        Ok(())
    }

    /// Returns the next event of any channel, or `None` if none is pending.
    pub fn next_event(&mut self, now_ns: u64) -> Option<Event<T>> {
        while let Some(&index) = self.ready_channels.front() {
            let channel = &mut self.channels[index];
            match channel.next_completed() {
                Ok(Some(finished)) => return Some(Event::Completed(finished)),
                Ok(None) if channel.has_timed_out(now_ns) => {
                    self.ready_channels.pop_front();
                    let error = io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for a response");
                    return Some(self.close_channel(index, &error, now_ns));
                }
                Ok(None) => drop(self.ready_channels.pop_front()),
                Err(error) => {
                    self.ready_channels.pop_front();
                    return Some(self.close_channel(index, &error, now_ns));
                }
            }
        }
        None
    }

    /// Closes a channel's connection and schedules a metadata request.
    fn close_channel(&mut self, index: usize, error: &io::Error, now_ns: u64) -> Event<T> {
        let channel = &mut self.channels[index];
        let reason = format!("{}: {error}", channel.address());
        let context = channel.close(now_ns);
        self.record_error(reason.clone());
        self.schedule_metadata_refresh(now_ns);
        Event::Disconnected { context, reason }
    }

    fn record_error(&mut self, reason: String) {
        print_log(false, &format!("native: {reason}"));
        self.last_error = Some(reason);
    }

    fn request_metadata(&mut self, now_ns: u64) -> Result<()> {
        match &mut self.lookup {
            MetadataLookup::ScheduledAt(at_ns) if now_ns >= *at_ns => {
                let address = self.next_address();
                match Channel::new(METADATA_TOKEN, &address, &self.access, METADATA_TIMEOUT_NS) {
                    Ok(channel) => {
                        self.lookup =
                            MetadataLookup::Requesting { channel: Box::new(channel), is_requested: false };
                    }
                    Err(error) => self.retry_metadata(error.to_string(), now_ns),
                }
            }
            MetadataLookup::Idle | MetadataLookup::ScheduledAt(_) => return Ok(()),
            MetadataLookup::Requesting { .. } => {}
        }
        match self.poll_metadata(now_ns) {
            Ok(None) => Ok(()),
            Ok(Some(response)) => self.apply_metadata(&response, now_ns),
            Err(error) => {
                self.retry_metadata(error.to_string(), now_ns);
                Ok(())
            }
        }
    }

    fn retry_metadata(&mut self, reason: String, now_ns: u64) {
        self.record_error(reason);
        self.lookup = MetadataLookup::ScheduledAt(now_ns + RETRY_BACKOFF_NS);
    }

    /// Returns the next broker to query, rotating through the bootstrap brokers and those discovered since.
    fn next_address(&mut self) -> String {
        self.lookup_count += 1;
        let known = self.channels.iter().map(Channel::address);
        let all: Vec<&str> = self.bootstrap.iter().map(String::as_str).chain(known).collect();
        all[(self.lookup_count - 1) % all.len()].to_owned()
    }

    /// Advances the metadata request. Returns the response once it has arrived.
    fn poll_metadata(&mut self, now_ns: u64) -> io::Result<Option<MetadataResponse>> {
        let MetadataLookup::Requesting { channel, is_requested } = &mut self.lookup else { return Ok(None) };
        let address = channel.address().to_owned();
        let with_address = |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
        if channel.can_connect(now_ns) {
            channel.connect(&self.poller, now_ns).map_err(with_address)?;
        }
        if channel.has_timed_out(now_ns) {
            return Err(with_address(io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for a response",
            )));
        }
        channel.handle_pending_event().map_err(with_address)?;
        if !channel.is_up() {
            return Ok(None);
        }
        if !*is_requested {
            *is_requested = true;
            let request = metadata_request(&self.topic);
            let api = (ApiKey::Metadata, METADATA_VERSION);
            channel.send(api, |header| request.encode(header), |_| (), true, now_ns).map_err(with_address)?;
        }
        match channel.next_completed().map_err(with_address)? {
            Some(CompletedRequest { response: Some(response), .. }) => decode_metadata(response).map(Some),
            _ => Ok(None),
        }
    }

    /// Updates the brokers and leaders from a Metadata response.
    fn apply_metadata(&mut self, response: &MetadataResponse, now_ns: u64) -> Result<()> {
        self.lookup = MetadataLookup::Idle;
        let is_requested_topic =
            |listing: &&chronik_net::codec::TopicListing| listing.name.as_deref() == Some(&*self.topic);
        let Some(listing) = response.topics.iter().find(is_requested_topic) else {
            self.retry_metadata(format!("the broker does not list {}", self.topic), now_ns);
            return Ok(());
        };
        if listing.error != ErrorCode::None && !listing.error.retriable() {
            bail!("the broker returned an error for the topic {}: {}", self.topic, listing.error);
        }
        let mut has_missing_leader = listing.error != ErrorCode::None;
        for partition in 0..self.connection_sets.len() {
            let Some(connection_set) = self.connection_sets[partition] else { continue };
            let found = listing.partitions.iter().find(|found| found.partition as usize == partition);
            let node = found.and_then(|found| response.brokers.iter().find(|b| b.node_id == found.leader_id));
            // If the leader is unknown, keep sending to the previous leader. That broker returns an error if
            // it has lost leadership.
            match node {
                Some(node) => {
                    let address = format!("{}:{}", &*node.host, node.port);
                    self.leader_channels[partition] =
                        Some(self.get_or_create_channel(node.node_id, connection_set, &address)?);
                }
                None => has_missing_leader = true,
            }
        }
        if has_missing_leader {
            self.last_error = Some(format!("{} has partitions without a leader", self.topic));
            self.lookup = MetadataLookup::ScheduledAt(now_ns + RETRY_BACKOFF_NS);
        }
        Ok(())
    }

    /// Returns the channel to a node in a connection set. If the node's address has changed, creates a new channel.
    /// Requests on the old channel end when its connection closes.
    fn get_or_create_channel(&mut self, node: i32, connection_set: usize, address: &str) -> Result<usize> {
        if let Some(&index) = self.channel_by_node.get(&(node, connection_set))
            && self.channels[index].address() == address
        {
            return Ok(index);
        }
        let index = self.channels.len();
        let channel = Channel::new(index as u64, address, &self.access, self.response_timeout_ns)?;
        self.channels.push(channel);
        self.channel_by_node.insert((node, connection_set), index);
        Ok(index)
    }
}

/// Returns the addresses from `--bootstrap-servers`.
pub fn bootstrap_addresses(options: &Options) -> Vec<String> {
    let addresses = options.bootstrap_servers.split(',').map(str::trim);
    addresses.filter(|address| !address.is_empty()).map(with_port).collect()
}

/// Appends Kafka's default port if the address has none.
fn with_port(address: &str) -> String {
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if has_port { address.to_owned() } else { format!("{address}:9092") }
}

/// Returns the client-side response timeout.
pub fn response_timeout_ns(options: &Options) -> u64 {
    u64::from(options.request_timeout_ms) * NANOS_PER_MILLISECOND + RESPONSE_GRACE_NS
}

/// Builds a Metadata request for one topic, with automatic topic creation disabled.
pub fn metadata_request(topic: &str) -> MetadataRequest {
    let name = Some(StrBytes::from_string(topic.to_owned()));
    let topics = Some(vec![MetadataRequestTopic { topic_id: Uuid::nil(), name }]);
    MetadataRequest { topics, allow_auto_topic_creation: false, ..MetadataRequest::default() }
}

/// Decodes a Metadata response.
pub fn decode_metadata(mut response: FrameReader) -> io::Result<MetadataResponse> {
    MetadataResponse::decode(&mut response, METADATA_VERSION).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn bootstrap_servers_are_split_and_have_ports() {
        let options = Options::parse_from(["chronik-bench", "-b", "one:1234, two,,[::1]:9093"]);
        assert_eq!(bootstrap_addresses(&options), ["one:1234", "two:9092", "[::1]:9093"]);
    }
}
