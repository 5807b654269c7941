//! The cluster as clients see it, combined from the Metadata, DescribeCluster, DescribeQuorum and
//! ListPartitionReassignments responses.
//!
//! Plain data, so that plans and tables can be computed without a network.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net_client::client::Client;
use chronik_net_client::error::error_name;
pub use chronik_net_client::requests::all_topics;
use chronik_net_codec::{ApiKey, CLUSTER_METADATA, tags};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::{
    DescribeClusterRequest, DescribeClusterResponse, DescribeQuorumRequest, DescribeQuorumResponse,
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, MetadataResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::Failure;

/// The message for a user who may not describe the cluster.
pub(super) const DESCRIBE_DENIED_MESSAGE: &str = "CLUSTER_AUTHORIZATION_FAILED: no ACL allows this user to describe the \
    cluster; a super user can add one: chronik-server acl add --allow-principal User:NAME --operation \
    Describe --cluster";

/// A node of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// Its Kafka address, as advertised.
    pub address: String,
    /// Its rack.
    pub rack: Option<String>,
    /// Whether the node is reachable by the other nodes (not fenced).
    pub is_up: bool,
    /// Whether the node is marked as draining; see [`View::is_drained`].
    pub is_draining: bool,
    /// The node's membership in the metadata quorum, if any.
    pub member: Option<Member>,
}

/// A member of the metadata quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Whether the member is a voter and is the only incarnation of its node in the quorum. If false, the
    /// node is an observer, or is still catching up.
    pub is_voter: bool,
    /// Whether the active controller is in contact with the member. False for a member whose disk was lost,
    /// even if its node is up.
    pub is_heard: bool,
    /// Number of metadata log entries by which the member lags behind the active controller.
    pub lag: i64,
    /// The member's Raft address, if reported.
    pub raft: Option<String>,
}

/// A partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// Its topic.
    pub topic: String,
    /// Its partition index.
    pub index: i32,
    /// Whether the partition belongs to an internal topic.
    pub is_internal: bool,
    /// Its leader, if any.
    pub leader: Option<i32>,
    /// Its replicas, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub in_sync: Vec<i32>,
    /// Replicas being added by a reassignment.
    pub adding: Vec<i32>,
    /// Replicas being removed by a reassignment.
    pub removing: Vec<i32>,
}

impl Partition {
    /// `topic-index`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}-{}", self.topic, self.index)
    }

    /// Returns the replicas that remain once any reassignment is complete.
    #[must_use]
    pub fn target(&self) -> Vec<i32> {
        let is_being_removed = |node: &i32| self.removing.contains(node) && !self.has_new_incarnation(*node);
        self.replicas.iter().copied().filter(|node| !is_being_removed(node)).collect()
    }

    /// Whether a node that returned with an empty disk is replacing its own lost replica. Such a node is in
    /// both `adding` and `removing`, and remains a replica.
    fn has_new_incarnation(&self, node: i32) -> bool {
        self.adding.contains(&node) && self.removing.contains(&node)
    }

    /// Whether its replicas are being moved.
    #[must_use]
    pub fn is_reassigning(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    /// Whether a replica that stays is out of sync, fewer are in sync than the target has, or one is still replacing a lost
    /// replica on the same node. The lost replica may still count towards the quorum. An ordinary move is none of these.
    #[must_use]
    pub fn is_under_replicated(&self) -> bool {
        let is_missing = |node: &i32| !self.in_sync.contains(node) && !self.adding.contains(node);
        let target = self.target();
        self.in_sync.len() < target.len()
            || target.iter().any(|node| is_missing(node) || self.has_new_incarnation(*node))
    }
}

/// A snapshot of the cluster's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The cluster's id.
    pub cluster_id: String,
    /// The active controller, according to the queried node.
    pub controller: Option<i32>,
    /// The error, if the metadata quorum could not be described.
    pub quorum_error: Option<String>,
    /// Whether the user may not describe the cluster, so that the metadata quorum and the reassignments are
    /// unknown.
    pub is_denied: bool,
    /// The registered nodes, plus any unregistered members of the metadata quorum.
    pub nodes: BTreeMap<i32, Node>,
    /// All partitions, sorted by topic and index.
    pub partitions: Vec<Partition>,
}

impl View {
    /// Queries the cluster.
    ///
    /// # Errors
    /// If no node responds.
    pub fn read(client: &mut Client) -> Result<Self, Failure> {
        let cluster = client.send(ApiKey::DescribeCluster, &cluster_request())?;
        Self::read_rest(client, &cluster)
    }

    /// Sends the requests that follow DescribeCluster.
    pub(super) fn read_rest(client: &mut Client, cluster: &DescribeClusterResponse) -> Result<Self, Failure> {
        // A node whose disk hangs responds to nothing else.
        for broker in cluster.brokers.iter().filter(|broker| !broker.is_fenced) {
            client.add_address(&address(&broker.host, broker.port));
        }
        // Metadata alone would show the old and new replicas of a reassignment as if all of them stayed. So the list
        // is read on both sides of it, in case one starts or ends meanwhile.
        let request = ListPartitionReassignmentsRequest::default().with_topics(None).with_timeout_ms(10_000);
        let mut reassignments: ListPartitionReassignmentsResponse =
            client.send(ApiKey::ListPartitionReassignments, &request)?;
        let metadata: MetadataResponse = client.send(ApiKey::Metadata, &all_topics())?;
        let later: ListPartitionReassignmentsResponse =
            client.send(ApiKey::ListPartitionReassignments, &request)?;
        reassignments.topics.extend(later.topics);
        let quorum: DescribeQuorumResponse = client.send(ApiKey::DescribeQuorum, &quorum_request())?;
        Ok(Self::from(cluster, &metadata, &reassignments, &quorum))
    }

    /// Builds the view from the four responses.
    #[must_use]
    pub fn from(
        cluster: &DescribeClusterResponse,
        metadata: &MetadataResponse,
        reassignments: &ListPartitionReassignmentsResponse,
        quorum: &DescribeQuorumResponse,
    ) -> Self {
        let mut view = Self { cluster_id: cluster.cluster_id.to_string(), ..Self::default() };
        for broker in &cluster.brokers {
            let node = Node {
                address: address(&broker.host, broker.port),
                rack: broker.rack.as_ref().map(ToString::to_string),
                is_up: !broker.is_fenced,
                is_draining: broker.unknown_tagged_fields.contains_key(&tags::DRAINING),
                member: None,
            };
            view.nodes.insert(broker.broker_id.0, node);
        }
        for topic in &metadata.topics {
            let name = topic.name.as_ref().map(|name| name.to_string()).unwrap_or_default();
            for row in &topic.partitions {
                let nodes = |ids: &[kafka_protocol::messages::BrokerId]| ids.iter().map(|id| id.0).collect();
                view.partitions.push(Partition {
                    topic: name.clone(),
                    index: row.partition_index,
                    is_internal: topic.is_internal,
                    leader: Some(row.leader_id.0).filter(|leader| *leader >= 0),
                    replicas: nodes(&row.replica_nodes),
                    in_sync: nodes(&row.isr_nodes),
                    ..Partition::default()
                });
            }
        }
        view.partitions.sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
        view.apply_reassignments(reassignments);
        view.apply_quorum(quorum);
        view
    }

    /// A partition's last row counts.
    fn apply_reassignments(&mut self, reassignments: &ListPartitionReassignmentsResponse) {
        for topic in &reassignments.topics {
            for row in &topic.partitions {
                let name: &str = &topic.name;
                let found = self
                    .partitions
                    .binary_search_by(|partition| {
                        (partition.topic.as_str(), partition.index).cmp(&(name, row.partition_index))
                    })
                    .ok();
                if let Some(partition) = found.and_then(|at| self.partitions.get_mut(at)) {
                    partition.replicas = row.replicas.iter().map(|id| id.0).collect();
                    partition.adding = row.adding_replicas.iter().map(|id| id.0).collect();
                    partition.removing = row.removing_replicas.iter().map(|id| id.0).collect();
                }
            }
        }
    }

    fn apply_quorum(&mut self, quorum: &DescribeQuorumResponse) {
        if quorum.error_code != 0 && quorum.topics.is_empty() {
            self.is_denied = quorum.error_code == ResponseError::ClusterAuthorizationFailed.code();
            self.quorum_error = Some(error_name(quorum.error_code));
            return;
        }
        let Some(row) = quorum.topics.first().and_then(|topic| topic.partitions.first()) else {
            self.quorum_error = Some("the response does not describe the metadata quorum".to_owned());
            return;
        };
        let code = if row.error_code == 0 { quorum.error_code } else { row.error_code };
        if code != 0 {
            let message =
                row.error_message.as_ref().or(quorum.error_message.as_ref()).map(ToString::to_string);
            let message = message.filter(|message| !message.is_empty());
            self.quorum_error = Some(message.unwrap_or_else(|| error_name(code)));
            return;
        }
        self.controller = Some(row.leader_id.0);
        let raft_address_of = |id: i32| {
            let node = quorum.nodes.iter().find(|node| node.node_id.0 == id)?;
            node.listeners.first().map(|listener| address(&listener.host, listener.port.into()))
        };
        let all = row.current_voters.iter().map(|state| (state, true));
        let members = all.chain(row.observers.iter().map(|state| (state, false)));
        let end = row.current_voters.iter().map(|state| state.log_end_offset).max().unwrap_or(0);
        for (state, is_voter) in members {
            let id = state.replica_id.0;
            let lag = (end - state.log_end_offset).max(0);
            // An observer that has acknowledged no entry is still joining.
            let has_fetched = state.last_fetch_timestamp >= 0 && (is_voter || state.log_end_offset > 1);
            let member = Member { is_voter, is_heard: has_fetched, lag, raft: raft_address_of(id) };
            let node_member = &mut self.nodes.entry(id).or_default().member;
            *node_member = Some(match node_member.take() {
                // The quorum contains two incarnations of this node. The node counts as a voter only after
                // the incarnation whose disk was lost has been removed.
                Some(other) => Member { is_voter: false, is_heard: false, lag: lag.min(other.lag), ..member },
                None => member,
            });
        }
    }

    /// Whether a node is a voter of the metadata quorum, or an observer that follows it. Up to three nodes all become voters.
    pub(super) fn has_joined_quorum(&self, node: i32) -> bool {
        let member = self.nodes.get(&node).and_then(|node| node.member.as_ref());
        member.is_some_and(|member| member.is_voter || member.is_heard && self.nodes.len() > 3)
    }

    /// Returns the nodes that are up.
    #[must_use]
    pub fn live_nodes(&self) -> BTreeSet<i32> {
        self.nodes.iter().filter(|(_, node)| node.is_up).map(|(id, _)| *id).collect()
    }

    /// Whether a node is marked as draining and has no replica left. It is assigned no replicas until it is
    /// added again.
    #[must_use]
    pub fn is_drained(&self, node: i32) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.is_draining)
            && self.leader_and_replica_counts(node).1 == 0
    }

    /// Nodes that a plan may give replicas to: those that are up, and neither drained nor about to be.
    #[must_use]
    pub fn eligible(&self) -> BTreeSet<i32> {
        self.live_nodes()
            .into_iter()
            .filter(|node| !self.nodes[node].is_draining || self.is_target(*node))
            .collect()
    }

    /// Whether a node has a replica once the running reassignments are complete.
    pub(super) fn is_target(&self, node: i32) -> bool {
        self.partitions.iter().any(|partition| partition.target().contains(&node))
    }

    /// Returns the partitions that have no reachable leader.
    pub fn offline(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(|partition| partition.leader.is_none())
    }

    /// Returns the partitions that have a leader and at least one out-of-sync replica.
    pub fn under_replicated(&self) -> impl Iterator<Item = &Partition> {
        self.partitions
            .iter()
            .filter(|partition| partition.leader.is_some() && partition.is_under_replicated())
    }

    /// Partitions whose replicas are being moved.
    pub fn reassigning(&self) -> impl Iterator<Item = &Partition> {
        self.partitions.iter().filter(|partition| partition.is_reassigning())
    }

    /// Returns a partition by topic and index.
    #[must_use]
    pub fn partition(&self, topic: &str, index: i32) -> Option<&Partition> {
        let sorted =
            self.partitions.binary_search_by(|one| (one.topic.as_str(), one.index).cmp(&(topic, index)));
        let unsorted = || self.partitions.iter().find(|one| one.topic == topic && one.index == index);
        sorted.ok().map(|at| &self.partitions[at]).or_else(unsorted)
    }

    /// Returns the number of partitions that a node leads, and the number of its replicas, including those that are leaving.
    #[must_use]
    pub fn leader_and_replica_counts(&self, node: i32) -> (usize, usize) {
        let leader_count = self.partitions.iter().filter(|partition| partition.leader == Some(node)).count();
        let replica_count =
            self.partitions.iter().filter(|partition| partition.replicas.contains(&node)).count();
        (leader_count, replica_count)
    }
}

pub(super) fn cluster_request() -> DescribeClusterRequest {
    DescribeClusterRequest::default().with_include_fenced_brokers(true)
}

fn quorum_request() -> DescribeQuorumRequest {
    let topic = TopicData::default()
        .with_topic_name(TopicName(StrBytes::from_static_str(CLUSTER_METADATA)))
        .with_partitions(vec![PartitionData::default()]);
    DescribeQuorumRequest::default().with_topics(vec![topic])
}

fn address(host: &str, port: i32) -> String {
    format!("{host}:{port}")
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use kafka_protocol::messages::describe_quorum_response::{
        PartitionData as PartitionRow, ReplicaState, TopicData as TopicRow,
    };

    use super::*;

    #[test]
    fn node_is_a_voter_only_after_its_lost_incarnation_is_removed() {
        let state = |id, last_fetch_timestamp_ms| {
            ReplicaState::default()
                .with_replica_id(BrokerId(id))
                .with_last_fetch_timestamp(last_fetch_timestamp_ms)
        };
        let view = |voters: Vec<ReplicaState>, observers: Vec<ReplicaState>| {
            let row = PartitionRow::default().with_current_voters(voters).with_observers(observers);
            let topic = TopicRow::default().with_partitions(vec![row]);
            let mut view = View::default();
            view.apply_quorum(&DescribeQuorumResponse::default().with_topics(vec![topic]));
            view
        };
        let is_voter = |view: &View| view.nodes[&3].member.as_ref().is_some_and(|member| member.is_voter);
        let all = vec![state(1, 5), state(2, 5), state(3, 5)];
        assert!(is_voter(&view(all.clone(), Vec::new())));
        let lost = vec![state(1, 5), state(2, 5), state(3, -1)];
        let lost_disk_view = view(lost.clone(), Vec::new());
        assert!(is_voter(&lost_disk_view) && !lost_disk_view.nodes[&3].member.as_ref().unwrap().is_heard);
        assert!(!is_voter(&view(lost, vec![state(3, 5)])), "the new incarnation is still catching up");
        let both = vec![state(1, 5), state(2, 5), state(3, -1), state(3, 5)];
        assert!(
            !is_voter(&view(both, Vec::new())),
            "the node must not count as a voter while both of its incarnations are voters"
        );
    }
}
