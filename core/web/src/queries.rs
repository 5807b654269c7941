//! The Kafka requests that several pages send. Each covers many rows at once, and a node that does not respond
//! becomes a warning on the page instead of an error.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_net_client::client::current_node::{is_current, with_timeout};
use chronik_net_client::coordinator::TopicPartition;
use chronik_net_client::requests::{all_topics, topic_name};
use chronik_net_codec::messages::describe_cluster_response::DescribeClusterBroker;
use chronik_net_codec::messages::describe_log_dirs_request::DescribableLogDirTopic;
use chronik_net_codec::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_net_codec::messages::metadata_request::MetadataRequestTopic;
use chronik_net_codec::messages::metadata_response::MetadataResponseTopic;
use chronik_net_codec::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse, DescribeLogDirsRequest,
    DescribeLogDirsResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse,
};
use chronik_net_codec::{ApiKey, ErrorCode};
use chronik_security::acl::Operation;
use kafka_protocol::protocol::{Decodable, Encodable, Message};

use super::page_request::{PageError, PageRequest};

/// The timestamps with which ListOffsets returns the start and the end of a partition.
pub(super) const EARLIEST: i64 = -2;
pub(super) const LATEST: i64 = -1;

/// Time that the console's node has to catch up with the active controller. Each page of a cut-off node waits that long.
const CATCH_UP_TIMEOUT_MS: u16 = 1_000;

/// A topic with its partitions, from a Metadata response.
pub(super) type Topic = MetadataResponseTopic;

/// A number for each partition.
pub(super) type PartitionValues = BTreeMap<TopicPartition, i64>;

/// Returns the name of a topic.
pub(super) fn name_of(topic: &Topic) -> &str {
    topic.name.as_ref().map_or("", |name| name.as_str())
}

/// The nodes of the cluster.
pub(super) struct Nodes {
    pub(super) cluster_id: String,
    pub(super) controller: i32,
    /// All nodes, including those that are down.
    pub(super) all: Vec<DescribeClusterBroker>,
    /// Whether the user has DESCRIBE permission on the cluster. Pages leave out what needs this permission, so that
    /// browsing does not fill the audit log with denials.
    pub(super) can_describe_cluster: bool,
}

impl Nodes {
    pub(super) fn live_ids(&self) -> impl Iterator<Item = i32> {
        self.all.iter().filter(|node| !node.is_fenced).map(|node| node.broker_id.0)
    }
}

impl PageRequest<'_> {
    /// Sends a request to the console's own node.
    pub(super) fn send<A: Encodable + Message, B: Decodable>(
        &mut self,
        api: ApiKey,
        request: &A,
    ) -> Result<B, PageError> {
        Ok(self.brokers.client.send(api, request)?)
    }

    /// Sends a request to one node. If the node does not respond, the page gets a warning.
    pub(super) fn send_to_node<A: Encodable + Message, B: Decodable>(
        &mut self,
        node: i32,
        api: ApiKey,
        request: &A,
    ) -> Option<B> {
        self.brokers.send(node, api, request).map_err(|error| self.warn_incomplete(&error.to_string())).ok()
    }

    pub(super) fn warn_incomplete(&mut self, reason: &str) {
        self.warnings.insert(format!("This page is incomplete: {reason}."));
    }

    /// Lets the console's node catch up with the active controller, and warns if it cannot. An error is left to the page's
    /// own requests.
    pub(super) fn check_metadata(&mut self) {
        let request = with_timeout(&DescribeClusterRequest::default(), CATCH_UP_TIMEOUT_MS);
        let response = self.send::<_, DescribeClusterResponse>(ApiKey::DescribeCluster, &request);
        self.is_outdated = response.is_ok_and(|response| !is_current(&response));
        if self.is_outdated {
            let warning = "This page may be outdated, because this node does not reach an active controller. Try the console \
                           of another node, or run `cluster health`.";
            self.warnings.insert(warning.to_owned());
        }
    }

    /// Returns the nodes, and warns about those that are down.
    pub(super) fn nodes(&mut self) -> Result<Nodes, PageError> {
        let request = DescribeClusterRequest::default()
            .with_include_cluster_authorized_operations(true)
            .with_include_fenced_brokers(true);
        let mut cluster: DescribeClusterResponse = self.send(ApiKey::DescribeCluster, &request)?;
        PageError::check(cluster.error_code, cluster.error_message.as_ref())?;
        cluster.brokers.sort_by_key(|node| node.broker_id);
        for node in cluster.brokers.iter().filter(|node| node.is_fenced) {
            let id = node.broker_id.0;
            self.warnings
                .insert(format!("Node {id} is down. Anything that only this node stores is missing here."));
        }
        Ok(Nodes {
            cluster_id: cluster.cluster_id.to_string(),
            controller: cluster.controller_id.0,
            can_describe_cluster: cluster.cluster_authorized_operations & Operation::Describe.bit() != 0,
            all: cluster.brokers,
        })
    }

    /// Returns the named topics, or else all topics that the user may describe, sorted by name and partition. Creates
    /// no topic.
    pub(super) fn topics(&mut self, names: Option<&[&str]>) -> Result<Vec<Topic>, PageError> {
        let request_topic = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
        let request = all_topics().with_topics(names.map(|names| names.iter().map(request_topic).collect()));
        let mut topics = self.send::<_, MetadataResponse>(ApiKey::Metadata, &request)?.topics;
        topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        topics.iter_mut().for_each(|topic| topic.partitions.sort_by_key(|row| row.partition_index));
        Ok(topics)
    }

    /// Returns the topic in the page's path.
    pub(super) fn current_topic(&mut self) -> Result<Topic, PageError> {
        let name = self.topic;
        let topic = self.topics(Some(&[name]))?.pop().unwrap_or_default();
        match ErrorCode::from_code(topic.error_code) {
            Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::InvalidTopicException) => {
                Err(PageError::new(404, format!("There is no topic '{name}'.")))
            }
            _ => PageError::check(topic.error_code, None).map(|()| topic),
        }
    }

    /// Returns the offset at `timestamp` of each partition whose leader responds. With `is_read_committed`, the end is
    /// the last stable offset.
    pub(super) fn list_offsets(
        &mut self,
        topics: &[Topic],
        timestamp: i64,
        is_read_committed: bool,
    ) -> PartitionValues {
        let mut by_leader: BTreeMap<i32, BTreeMap<&str, Vec<ListOffsetsPartition>>> = BTreeMap::new();
        for topic in topics {
            for row in &topic.partitions {
                let request_partition = ListOffsetsPartition::default()
                    .with_partition_index(row.partition_index)
                    .with_timestamp(timestamp);
                by_leader
                    .entry(row.leader_id.0)
                    .or_default()
                    .entry(name_of(topic))
                    .or_default()
                    .push(request_partition);
            }
        }
        let (mut offsets, mut lacks_leader) = (PartitionValues::new(), by_leader.remove(&-1).is_some());
        for (leader, topics) in by_leader {
            let topic = |(name, partitions)| {
                ListOffsetsTopic::default().with_name(topic_name(name)).with_partitions(partitions)
            };
            let request = ListOffsetsRequest::default()
                .with_replica_id(BrokerId(-1))
                .with_isolation_level(is_read_committed.into())
                .with_topics(topics.into_iter().map(topic).collect());
            let response: Option<ListOffsetsResponse> =
                self.send_to_node(leader, ApiKey::ListOffsets, &request);
            for topic in response.iter().flat_map(|response| &response.topics) {
                lacks_leader |= topic.partitions.iter().any(|row| row.error_code != 0);
                let rows = topic.partitions.iter().filter(|row| row.error_code == 0);
                offsets.extend(rows.map(|row| ((topic.name.to_string(), row.partition_index), row.offset)));
            }
        }
        if lacks_leader {
            self.warn_incomplete("some partitions have no leader that can serve them");
        }
        offsets
    }

    /// Returns the size of the largest replica of each partition; nothing if the user may not describe the cluster.
    pub(super) fn partition_sizes(&mut self, nodes: &Nodes, topics: &[Topic]) -> PartitionValues {
        let mut sizes = PartitionValues::new();
        if nodes.can_describe_cluster && !topics.is_empty() {
            let request = DescribeLogDirsRequest::default()
                .with_topics(Some(topics.iter().map(log_dir_topic).collect()));
            let responses = self.log_dirs(nodes, &request).unwrap_or_default();
            for topic in responses
                .values()
                .flat_map(|response| &response.results)
                .flat_map(|directory| &directory.topics)
            {
                for row in &topic.partitions {
                    let size = sizes.entry((topic.name.to_string(), row.partition_index)).or_default();
                    *size = row.partition_size.max(*size);
                }
            }
        }
        sizes
    }

    /// Requests one of chronik's reports ([`chronik_net_codec::tags`]) about these topics from every node that is
    /// up.
    pub(super) fn fetch_reports(
        &mut self,
        nodes: &Nodes,
        tag: i32,
        topics: &[Topic],
    ) -> Result<BTreeMap<i32, DescribeLogDirsResponse>, PageError> {
        let request =
            DescribeLogDirsRequest::default().with_topics(Some(topics.iter().map(log_dir_topic).collect()));
        self.log_dirs(nodes, &request.with_unknown_tagged_field(tag, Bytes::new()))
    }

    fn log_dirs(
        &mut self,
        nodes: &Nodes,
        request: &DescribeLogDirsRequest,
    ) -> Result<BTreeMap<i32, DescribeLogDirsResponse>, PageError> {
        let mut responses = BTreeMap::new();
        for node in nodes.live_ids() {
            if let Some(response) =
                self.send_to_node::<_, DescribeLogDirsResponse>(node, ApiKey::DescribeLogDirs, request)
            {
                PageError::check(response.error_code, None)?;
                responses.insert(node, response);
            }
        }
        Ok(responses)
    }
}

fn log_dir_topic(topic: &Topic) -> DescribableLogDirTopic {
    DescribableLogDirTopic::default()
        .with_topic(topic_name(name_of(topic)))
        .with_partitions(topic.partitions.iter().map(|row| row.partition_index).collect())
}

/// Returns the sum over a topic's partitions, if it is known for all of them.
pub(super) fn sum_over_partitions(topic: &Topic, numbers: &PartitionValues) -> Option<i64> {
    let mut numbers =
        topic.partitions.iter().map(|row| numbers.get(&(name_of(topic).to_owned(), row.partition_index)));
    numbers.try_fold(0, |sum: i64, number| Some(sum.saturating_add(*number?)))
}
