//! Access to individual nodes: the leaders of a topic's partitions, and a connection to each node that must
//! be contacted directly.

use std::collections::BTreeMap;
use std::io;
use std::thread::sleep;
use std::time::Duration;

use chronik_net_codec::ApiKey;
use chronik_text::suggest::nearest;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::{Decodable, Encodable, Message};
use uuid::Uuid;

use crate::Error;
use crate::access::ConnectionSettings;
use crate::client::Client;
use crate::connection::{Connection, TUNNEL_ADDRESS_PREFIX};
use crate::error::error_text;
use crate::requests::{all_topics, topic_name};

/// Maximum number of Metadata requests before a topic is reported as unknown. The retries give a new topic
/// enough time to reach every node.
const METADATA_ATTEMPTS_MAX: usize = 4;
/// Pause between retries.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The nodes of a cluster.
pub struct Brokers {
    /// Client for requests that any node can serve.
    pub client: Client,
    /// The connection settings.
    pub access: ConnectionSettings,
    addresses: BTreeMap<i32, String>,
    connections: BTreeMap<i32, Connection>,
    /// The id that each topic had when it was first looked up.
    topic_ids: BTreeMap<String, Uuid>,
}

impl Brokers {
    /// Creates a client with these connection settings. It connects on the first request.
    #[must_use]
    pub fn new(access: ConnectionSettings) -> Self {
        Self {
            client: Client::new(&access),
            access,
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            topic_ids: BTreeMap::new(),
        }
    }

    /// The id of a topic whose leaders have been looked up.
    pub(crate) fn topic_id(&self, topic: &str) -> Uuid {
        self.topic_ids.get(topic).copied().unwrap_or_default()
    }

    /// Returns the leader of each partition of a topic, indexed by partition. `None` if a partition currently
    /// has no leader.
    pub fn leaders(&mut self, topic: &str) -> Result<Vec<Option<i32>>, Error> {
        match self.leaders_if_known(topic)? {
            Some(leaders) => Ok(leaders),
            None => Err(self.unknown_topic_error(topic)?),
        }
    }

    /// Like [`Self::leaders`], but returns `None` if the node that responds does not know the topic.
    #[doc(hidden)]
    pub fn leaders_if_known(&mut self, topic: &str) -> Result<Option<Vec<Option<i32>>>, Error> {
        let request_topic = MetadataRequestTopic::default().with_name(Some(topic_name(topic)));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![request_topic]))
            .with_allow_auto_topic_creation(false);
        for _ in 0..METADATA_ATTEMPTS_MAX {
            let response: MetadataResponse = self.client.send(ApiKey::Metadata, &request)?;
            self.update_addresses(&response);
            let Some(row) = response.topics.first() else { break };
            match ResponseError::try_from_code(row.error_code) {
                Some(ResponseError::UnknownTopicOrPartition) => sleep(RETRY_BACKOFF),
                Some(error) if !error.is_retriable() => {
                    return Err(Error::Refused(format!(
                        "topic '{topic}': {}",
                        error_text(row.error_code, None)
                    )));
                }
                _ => {
                    if !row.topic_id.is_nil()
                        && *self.topic_ids.entry(topic.to_owned()).or_insert(row.topic_id) != row.topic_id
                    {
                        return Err(Error::Refused(format!(
                            "topic '{topic}' was deleted and created again while it was in use"
                        )));
                    }
                    let mut leaders = vec![None; row.partitions.len()];
                    for partition in &row.partitions {
                        let index = usize::try_from(partition.partition_index).ok();
                        if let Some(leader) = index.and_then(|index| leaders.get_mut(index)) {
                            *leader = Some(partition.leader_id.0).filter(|id| *id >= 0);
                        }
                    }
                    return Ok(Some(leaders));
                }
            }
        }
        Ok(None)
    }

    /// Returns the error for an unknown topic, with a suggested fix.
    pub fn unknown_topic_error(&mut self, topic: &str) -> Result<Error, Error> {
        let response: MetadataResponse = self.client.send(ApiKey::Metadata, &all_topics())?;
        let names: Vec<String> =
            response.topics.iter().flat_map(|row| &row.name).map(|name| name.to_string()).collect();
        let suggestion = nearest(topic, names.iter().map(String::as_str));
        let suggestion = suggestion.map(|name| format!(" (did you mean '{name}'?)")).unwrap_or_default();
        Ok(Error::Refused(format!(
            "there is no topic '{topic}'{suggestion}; {}",
            (self.access.hints.create_topic)(topic)
        )))
    }

    /// Returns all reachable nodes.
    pub fn nodes(&mut self) -> Result<Vec<i32>, Error> {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let response: MetadataResponse = self.client.send(ApiKey::Metadata, &request)?;
        self.update_addresses(&response);
        Ok(response.brokers.iter().map(|broker| broker.node_id.0).collect())
    }

    fn update_addresses(&mut self, response: &MetadataResponse) {
        for broker in &response.brokers {
            self.add_address(broker.node_id.0, &format!("{}:{}", broker.host.as_str(), broker.port));
        }
    }

    /// Records the address of a node.
    pub(crate) fn add_address(&mut self, node: i32, address: &str) {
        if self.access.tunnel.is_some() {
            self.addresses.entry(node).or_insert_with(|| format!("{TUNNEL_ADDRESS_PREFIX}{node}"));
            return;
        }
        self.client.add_address(address);
        if self.addresses.insert(node, address.to_owned()).is_some_and(|old| old != address) {
            self.connections.remove(&node);
        }
    }

    /// Sends a request to one specific node, without retries. After an error, the next request opens a new
    /// connection.
    pub fn send<A: Encodable + Message, B: Decodable>(
        &mut self,
        node: i32,
        api: ApiKey,
        request: &A,
    ) -> io::Result<B> {
        // A tunnel reaches a node by its id alone.
        if self.access.tunnel.is_some() {
            self.add_address(node, "");
        }
        let unknown_address_error =
            || io::Error::new(io::ErrorKind::NotFound, format!("node {node} has no known address"));
        let address = self.addresses.get(&node).ok_or_else(unknown_address_error)?;
        let with_address = |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
        let mut connection = match self.connections.remove(&node) {
            Some(connection) => connection,
            None => Connection::open(address, &self.access).map_err(with_address)?,
        };
        let response = connection.send(api, request).map_err(with_address)?;
        let unsupported_error = || {
            io::Error::new(io::ErrorKind::Unsupported, format!("{address} does not support {}", api.name()))
        };
        let response = response.ok_or_else(unsupported_error)?;
        self.connections.insert(node, connection);
        Ok(response)
    }
}

#[doc(hidden)]
pub use crate::former::brokers::*;
