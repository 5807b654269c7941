//! Requests to a source cluster. Each mirror thread has a client of its own, which probes brokers on short-lived threads.
//!
//! Invariant: every request here only reads. The versions go back to Kafka 0.11, which introduced
//! `read_committed`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use chronik_core_metadata::controller::configs::RESOURCE_TOPIC;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::connection::Connection;
use chronik_net_client::error::error_text;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::messages::describe_configs_request::DescribeConfigsResource;
use chronik_net_codec::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_net_codec::messages::metadata_request::MetadataRequestTopic;
use chronik_net_codec::messages::{
    BrokerId, DescribeConfigsRequest, DescribeConfigsResponse, ListOffsetsRequest, ListOffsetsResponse,
    MetadataRequest, MetadataResponse,
};
use chronik_net_codec::{
    ApiKey, ErrorCode, FetchPartition, FetchPartitionResponse, FetchRequest, FetchTopic, TopicRef, Uuid,
};
use chronik_wal::batch::mirrored::{Cursor, Fetched};
use chronik_wal::types::KafkaOffset;
use kafka_protocol::protocol::{Decodable, Encodable, Message};

use super::spawn;

/// Maximum number of brokers of a source. Each may need a connection and a thread.
const BROKERS_MAX: usize = 256;

/// Time for which a check remains valid that the broker which provides the metadata is not cut off from the others.
const BROKER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which that check waits for one broker.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of topics in one DescribeConfigs request.
const CONFIG_TOPICS_MAX: usize = 200;

/// Kafka's code for a config that is set on the topic itself.
const DYNAMIC_TOPIC_CONFIG: i8 = 1;

/// The last Fetch version that names topics, and the first that identifies them by id.
const FETCH_VERSIONS: (i16, i16) = (12, 13);

/// The oldest Fetch version with `read_committed`.
const FIRST_VERSION_WITH_READ_COMMITTED: i16 = 4;

/// A topic's name and a partition index.
pub(super) type PartitionName = (String, i32);

/// The source's metadata.
#[derive(Debug, Default)]
pub(super) struct SourceMetadata {
    pub(super) cluster_id: String,
    /// The addresses of the brokers.
    pub(super) brokers: BTreeMap<i32, String>,
    /// The topics, each with its error if it cannot be described.
    pub(super) topics: BTreeMap<String, Result<SourceTopicMetadata, ErrorCode>>,
}

/// A topic of the source.
#[derive(Debug)]
pub(super) struct SourceTopicMetadata {
    pub(super) id: Uuid,
    pub(super) is_internal: bool,
    /// The broker that leads each partition.
    pub(super) leaders: BTreeMap<i32, i32>,
}

impl SourceMetadata {
    pub(super) fn topic(&self, name: &str) -> Option<&SourceTopicMetadata> {
        self.topics.get(name)?.as_ref().ok()
    }

    /// Returns whether a topic that was asked for does not exist.
    pub(super) fn is_topic_missing(&self, name: &str) -> bool {
        matches!(self.topics.get(name), None | Some(Err(ErrorCode::UnknownTopicOrPartition)))
    }

    /// Returns whether a topic has another id than `recorded_id`. A source without topic ids reports zero.
    pub(super) fn is_topic_recreated(&self, name: &str, recorded_id: Uuid) -> bool {
        !recorded_id.is_nil() && self.topic(name).is_some_and(|now| !now.id.is_nil() && now.id != recorded_id)
    }

    /// Returns the address of a partition's leader.
    pub(super) fn leader(&self, topic: &str, partition: i32) -> Option<&String> {
        self.brokers.get(self.topic(topic)?.leaders.get(&partition)?)
    }
}

/// The offsets that ListOffsets can return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OffsetSpec {
    LogStart,
    LastStable,
    HighWatermark,
}

/// A topic's configs in effect, each with whether it is set on the topic itself.
pub(super) type Configs = BTreeMap<String, (String, bool)>;

/// One partition of a fetch.
pub(super) struct PartitionFetch<'a> {
    pub(super) topic: &'a str,
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) cursor: &'a Cursor,
}

/// The connection that a probe has left open, if any, and the broker's response.
type ProbeResult = (BTreeMap<String, Connection>, Result<MetadataResponse, String>);

/// A client of one source, with a connection to each broker that it has used.
pub(super) struct SourceClient {
    access: ConnectionSettings,
    connections: BTreeMap<String, Connection>,
    /// The brokers of the last Metadata response, which are tried after the bootstrap addresses.
    known_addresses: Vec<String>,
    /// The broker that last responded to a request that any broker can serve.
    preferred_broker: Option<String>,
    broker_checked_at: Option<Instant>,
    /// The probes that have timed out, by address. A broker gets no further probe until that thread has ended.
    overdue_probes: BTreeMap<String, Receiver<ProbeResult>>,
}

impl SourceClient {
    pub(super) fn new(access: &ConnectionSettings) -> Self {
        Self {
            access: access.clone(),
            connections: BTreeMap::new(),
            known_addresses: Vec::new(),
            preferred_broker: None,
            broker_checked_at: None,
            overdue_probes: BTreeMap::new(),
        }
    }

    pub(super) fn is_connected(&self, address: &str) -> bool {
        self.connections.contains_key(address)
    }

    pub(super) fn disconnect(&mut self) {
        self.connections.clear();
    }

    /// Calls `exchange` on the connection to one broker. After an error, the next call connects again.
    pub(super) fn with_connection<T>(
        &mut self,
        address: &str,
        exchange: impl FnOnce(&mut Connection) -> std::io::Result<T>,
    ) -> Result<T, String> {
        let open_connection = self.connections.remove(address);
        let result = open_connection.map_or_else(|| Connection::open(address, &self.access), Ok).and_then(
            |mut connection| {
                let response = exchange(&mut connection)?;
                self.connections.insert(address.to_owned(), connection);
                Ok(response)
            },
        );
        result.map_err(|error| match error.kind() {
            std::io::ErrorKind::WouldBlock => format!("{address} does not respond"),
            _ => format!("{address}: {error}"),
        })
    }

    /// Sends a request to one broker.
    pub(super) fn send<A: Encodable + Message, B: Decodable>(
        &mut self,
        address: &str,
        api: ApiKey,
        request: &A,
    ) -> Result<B, String> {
        let response = self.with_connection(address, |connection| connection.send(api, request))?;
        response.ok_or_else(|| format!("{address} does not support {}", api.name()))
    }

    /// Sends a request to the first broker that responds.
    pub(super) fn send_to_any<A: Encodable + Message, B: Decodable>(
        &mut self,
        api: ApiKey,
        request: &A,
    ) -> Result<B, String> {
        let bootstrap = self.access.bootstrap.split(',').map(|address| address.trim().to_owned());
        let addresses: Vec<String> = self
            .preferred_broker
            .take()
            .into_iter()
            .chain(bootstrap)
            .chain(self.known_addresses.clone())
            .collect();
        let (mut tried, mut first_error) = (BTreeSet::new(), None);
        for address in addresses.into_iter().filter(|address| tried.insert(address.clone())) {
            match self.send(&address, api, request) {
                Ok(response) => {
                    self.preferred_broker = Some(address);
                    return Ok(response);
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.unwrap_or_default())
    }

    /// Returns the metadata of these topics, or of all. A broker that is cut off from the others lacks new topics and names
    /// former leaders, which go on serving their old logs. So the others are consulted regularly, before every list of all
    /// topics, and before a topic counts as absent.
    pub(super) fn fetch_metadata(
        &mut self,
        topics: Option<&BTreeSet<&str>>,
    ) -> Result<SourceMetadata, String> {
        let is_checked = self.broker_checked_at.is_some_and(|at| at.elapsed() < BROKER_CHECK_INTERVAL);
        if let Some(names) = topics.filter(|_| is_checked) {
            let source_metadata = self.fetch_unchecked_metadata(topics)?;
            if !names.iter().any(|name| source_metadata.is_topic_missing(name)) {
                return Ok(source_metadata);
            }
        }
        self.prefer_connected_broker()?;
        self.fetch_unchecked_metadata(topics)
    }

    fn fetch_unchecked_metadata(
        &mut self,
        topics: Option<&BTreeSet<&str>>,
    ) -> Result<SourceMetadata, String> {
        let source_metadata =
            parse_metadata_response(self.send_to_any(ApiKey::Metadata, &metadata_request(topics))?)?;
        self.known_addresses = source_metadata.brokers.values().cloned().collect();
        let is_used = |address: &String| {
            self.known_addresses.contains(address) || self.preferred_broker.as_ref() == Some(address)
        };
        self.connections.retain(|address, _| is_used(address));
        Ok(source_metadata)
    }

    /// Sends later requests to a broker that all others list. One that is cut off from them still responds, with the topics
    /// and configs of that time, and the others stop listing it.
    fn prefer_connected_broker(&mut self) -> Result<(), String> {
        let first = self.fetch_unchecked_metadata(Some(&BTreeSet::new()))?;
        let (mut listed, mut responding) = (first.brokers.clone(), Vec::new());
        for (id, address) in &first.brokers {
            if !listed.contains_key(id) {
                continue;
            }
            let Some(other) = self.probe(address) else { continue };
            // A broker that is still starting lists none.
            if other.cluster_id == first.cluster_id && !other.brokers.is_empty() {
                listed.retain(|id, _| other.brokers.contains_key(id));
                responding.push(*id);
            }
        }
        if let Some(address) = responding.iter().find_map(|id| listed.remove(id)) {
            self.preferred_broker = Some(address);
        }
        self.broker_checked_at = Some(Instant::now());
        Ok(())
    }

    /// Returns one broker's metadata without topics, if it responds within [`PROBE_TIMEOUT`]. The request runs on a thread
    /// of its own, because a connection has a fixed and much longer timeout.
    fn probe(&mut self, address: &str) -> Option<SourceMetadata> {
        self.overdue_probes.retain(|_, receiver| match receiver.try_recv() {
            // The connection is kept, or a broker that is slow to connect to would never be consulted.
            Ok((connections, _)) => {
                for (broker, connection) in connections {
                    self.connections.entry(broker).or_insert(connection);
                }
                false
            }
            Err(error) => error == TryRecvError::Empty,
        });
        if self.overdue_probes.contains_key(address) {
            return None;
        }
        let (sender, receiver) = mpsc::channel::<ProbeResult>();
        let (mut client, broker) = (Self::new(&self.access), address.to_owned());
        client.connections.extend(self.connections.remove_entry(address));
        spawn("mirror-probe", move || {
            let response = client.send(&broker, ApiKey::Metadata, &metadata_request(Some(&BTreeSet::new())));
            drop(sender.send((client.connections, response)));
        });
        let Ok((connections, response)) = receiver.recv_timeout(PROBE_TIMEOUT) else {
            self.overdue_probes.insert(address.to_owned(), receiver);
            return None;
        };
        self.connections.extend(connections);
        response.and_then(parse_metadata_response).ok()
    }

    /// Returns the id of the cluster to which one broker belongs.
    pub(super) fn cluster_id_at(&mut self, address: &str) -> Result<String, String> {
        let request = metadata_request(Some(&BTreeSet::new()));
        Ok(parse_metadata_response(self.send(address, ApiKey::Metadata, &request)?)?.cluster_id)
    }

    /// Returns an offset of each of the partitions for which this broker responds without an error.
    pub(super) fn list_offsets_on_broker(
        &mut self,
        address: &str,
        partitions: &[PartitionName],
        offset_spec: OffsetSpec,
    ) -> Result<BTreeMap<PartitionName, i64>, String> {
        let timestamp = if offset_spec == OffsetSpec::LogStart { -2 } else { -1 };
        let mut topics: BTreeMap<&str, Vec<ListOffsetsPartition>> = BTreeMap::new();
        for (topic, index) in partitions {
            let row = ListOffsetsPartition::default().with_partition_index(*index).with_timestamp(timestamp);
            topics.entry(topic).or_default().push(row);
        }
        let topic =
            |(name, rows)| ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(rows);
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(i8::from(offset_spec == OffsetSpec::LastStable))
            .with_topics(topics.into_iter().map(topic).collect());
        let response: ListOffsetsResponse = self.send(address, ApiKey::ListOffsets, &request)?;
        let mut found = BTreeMap::new();
        for topic in &response.topics {
            let rows = topic.partitions.iter().filter(|row| row.error_code == 0 && row.offset >= 0);
            found.extend(rows.map(|row| ((topic.name.to_string(), row.partition_index), row.offset)));
        }
        Ok(found)
    }

    /// Like [`Self::list_offsets_on_broker`], asking each partition's leader.
    pub(super) fn list_offsets(
        &mut self,
        source_metadata: &SourceMetadata,
        partitions: impl Iterator<Item = PartitionName>,
        offset_spec: OffsetSpec,
    ) -> BTreeMap<PartitionName, i64> {
        let mut by_leader: BTreeMap<&String, Vec<PartitionName>> = BTreeMap::new();
        for partition in partitions {
            if let Some(leader) = source_metadata.leader(&partition.0, partition.1) {
                by_leader.entry(leader).or_default().push(partition);
            }
        }
        by_leader
            .into_iter()
            .flat_map(|(leader, led)| self.list_offsets_on_broker(leader, &led, offset_spec))
            .flatten()
            .collect()
    }

    /// Returns the configs of each topic, or its error.
    pub(super) fn describe_topic_configs(
        &mut self,
        topics: &[&str],
    ) -> Result<BTreeMap<String, Result<Configs, String>>, String> {
        self.describe_selected_configs(None, topics, None)
    }

    /// Like [`Self::describe_topic_configs`], optionally from one broker and only for the configs in `keys`.
    pub(super) fn describe_selected_configs(
        &mut self,
        address: Option<&str>,
        topics: &[&str],
        keys: Option<&[&str]>,
    ) -> Result<BTreeMap<String, Result<Configs, String>>, String> {
        let mut found = BTreeMap::new();
        for names in topics.chunks(CONFIG_TOPICS_MAX) {
            let resource = |name: &&str| {
                DescribeConfigsResource::default()
                    .with_resource_type(RESOURCE_TOPIC)
                    .with_resource_name(topic_name(name).0)
                    .with_configuration_keys(
                        keys.map(|keys| keys.iter().map(|key| topic_name(key).0).collect()),
                    )
            };
            let request =
                DescribeConfigsRequest::default().with_resources(names.iter().map(resource).collect());
            let response: DescribeConfigsResponse = match address {
                Some(address) => self.send(address, ApiKey::DescribeConfigs, &request)?,
                None => self.send_to_any(ApiKey::DescribeConfigs, &request)?,
            };
            for result in response.results {
                let rows = result.configs.iter().filter_map(|row| {
                    let is_topic_override = row.config_source == DYNAMIC_TOPIC_CONFIG;
                    Some((row.name.to_string(), (row.value.as_ref()?.to_string(), is_topic_override)))
                });
                let configs = match result.error_code {
                    0 => Ok(rows.collect()),
                    code => Err(format!("DescribeConfigs fails with {}", error_text(code, None))),
                };
                found.insert(result.resource_name.to_string(), configs);
            }
        }
        Ok(found)
    }

    /// Fetches as a `read_committed` consumer. Returns each partition of the response with its place in `partition_fetches`.
    pub(super) fn fetch(
        &mut self,
        address: &str,
        partition_fetches: &[PartitionFetch<'_>],
        max_bytes: usize,
        max_wait_ms: i32,
    ) -> Result<BTreeMap<usize, FetchPartitionResponse>, String> {
        self.with_connection(address, |connection| {
            let has_ids = partition_fetches.iter().all(|one| !one.topic_id.is_nil());
            let newest = if has_ids { FETCH_VERSIONS.1 } else { FETCH_VERSIONS.0 };
            let version = connection
                .version(ApiKey::Fetch, newest)
                .filter(|version| *version >= FIRST_VERSION_WITH_READ_COMMITTED);
            let version =
                version.ok_or_else(|| std::io::Error::other("the broker is older than Kafka 0.11"))?;
            let by_id = version == FETCH_VERSIONS.1;
            let request = FetchRequest { max_wait_ms, ..fetch_request(partition_fetches, by_id, max_bytes) };
            let response = connection.fetch(version, &request)?;
            if response.error != ErrorCode::None {
                return Err(std::io::Error::other(format!("Fetch fails with {}", response.error.name())));
            }
            let mut indexes = BTreeMap::new();
            for (index, one) in partition_fetches.iter().enumerate() {
                let (id, name) = if by_id { (one.topic_id, "") } else { (Uuid::nil(), one.topic) };
                indexes.insert((id, name, one.partition), index);
            }
            let mut found = BTreeMap::new();
            for topic in response.topics {
                let (id, name) = match &topic.topic {
                    TopicRef::Id(id) => (*id, ""),
                    TopicRef::Name(name) => (Uuid::nil(), name.as_str()),
                };
                let with_request_index =
                    |row: FetchPartitionResponse| Some((*indexes.get(&(id, name, row.partition))?, row));
                found.extend(topic.partitions.into_iter().filter_map(with_request_index));
            }
            Ok(found)
        })
    }
}

fn fetch_request(partition_fetches: &[PartitionFetch<'_>], by_id: bool, max_bytes: usize) -> FetchRequest {
    let max_bytes = i32::try_from(max_bytes).unwrap_or(i32::MAX);
    let row = |one: &PartitionFetch<'_>| {
        let (offset, epoch) = one.cursor.next_fetch();
        FetchPartition {
            last_fetched_epoch: epoch.0,
            ..FetchPartition::from_offset(one.partition, offset.0, max_bytes)
        }
    };
    let topic = |run: &[PartitionFetch<'_>]| FetchTopic {
        topic: if by_id { TopicRef::Id(run[0].topic_id) } else { TopicRef::Name(topic_name(run[0].topic).0) },
        partitions: run.iter().map(row).collect(),
    };
    let topics = partition_fetches.chunk_by(|one, next| one.topic == next.topic).map(topic).collect();
    FetchRequest { min_bytes: 1, max_bytes, isolation_level: 1, topics, ..FetchRequest::default() }
}

/// Returns the input for a [`Cursor`] from one partition of a response.
pub(super) fn to_cursor_input(row: &FetchPartitionResponse) -> Fetched<'_> {
    let aborted = row.aborted_transactions.iter().flatten();
    Fetched {
        // A decoded response has at most one slice per partition.
        records: row.records.first().map_or(&[], |records| records),
        aborted: aborted.map(|one| (KafkaOffset(one.first_offset), one.producer_id)).collect(),
        high_watermark: KafkaOffset(row.high_watermark),
    }
}

fn metadata_request(topics: Option<&BTreeSet<&str>>) -> MetadataRequest {
    let named = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    MetadataRequest::default()
        .with_topics(topics.map(|names| names.iter().map(named).collect()))
        .with_allow_auto_topic_creation(false)
}

fn parse_metadata_response(response: MetadataResponse) -> Result<SourceMetadata, String> {
    let cluster_id =
        response.cluster_id.filter(|id| !id.is_empty()).ok_or("the source has no cluster id yet")?;
    if response.brokers.len() > BROKERS_MAX {
        return Err(format!("the source has more than {BROKERS_MAX} brokers"));
    }
    let mut source_metadata =
        SourceMetadata { cluster_id: cluster_id.to_string(), ..SourceMetadata::default() };
    for broker in response.brokers {
        let (host, port) = (broker.host.as_str(), broker.port);
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        source_metadata.brokers.insert(broker.node_id.0, address);
    }
    for topic in response.topics {
        let leaders = topic.partitions.iter().map(|row| (row.partition_index, row.leader_id.0)).collect();
        let listed = match ErrorCode::from_wire(topic.error_code) {
            ErrorCode::None => {
                Ok(SourceTopicMetadata { id: topic.topic_id, is_internal: topic.is_internal, leaders })
            }
            error => Err(error),
        };
        source_metadata.topics.extend(topic.name.map(|name| (name.to_string(), listed)));
    }
    Ok(source_metadata)
}
