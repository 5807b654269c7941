//! DescribeQuorum versions 0 to 2, served on shard 0 of the active controller. Read-only.

use chronik_core_metadata::names::CLUSTER_METADATA;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_core_metadata::state::MetadataReplicas;
use chronik_net_codec::messages::{DescribeQuorumRequest, DescribeQuorumResponse};
use chronik_raft::driver::MemberProgress;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId, RaftIndex, Term};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::ControllerHost;
use crate::context::ShardContext;

/// The listener name that DescribeQuorum reports for the inter-node address.
const RAFT_LISTENER: &str = "RAFT";

/// The active controller's view of the metadata quorum.
#[derive(Clone, Debug, PartialEq)]
pub struct QuorumView {
    /// The leader.
    pub leader: NodeId,
    /// Its term.
    pub term: Term,
    /// The last entry that is committed.
    pub commit: RaftIndex,
    /// Current wall-clock time in milliseconds.
    pub now_ms: i64,
    /// The members.
    pub members: Vec<QuorumMember>,
}

/// One member of the metadata quorum.
#[derive(Clone, Debug, PartialEq)]
pub struct QuorumMember {
    /// Its node.
    pub node: NodeId,
    /// Its data directory.
    pub directory: Uuid,
    /// Whether the member is a voter. Otherwise it is an observer, or is catching up.
    pub is_voter: bool,
    /// The last entry that the member is known to have.
    pub matched: RaftIndex,
    /// Whether the member is currently reachable.
    pub is_heard: bool,
}

/// Builds a DescribeQuorum response in the newest version. Offsets are derived from the Raft indexes of the
/// metadata log. `view` is `None` if this node is not the active controller.
#[must_use]
pub fn describe(
    view: Option<&QuorumView>,
    snapshot: &Snapshot,
    request: &DescribeQuorumRequest,
) -> DescribeQuorumResponse {
    let response = DescribeQuorumResponse::default().with_error_message(None);
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| (topic.topic_name.as_str(), partition.partition_index))
    });
    let requested: Vec<(&str, i32)> = partitions.collect();
    if requested != [(CLUSTER_METADATA, 0)] {
        let topics = request.topics.iter().map(|topic| {
            let indexes = topic.partitions.iter().map(|partition| partition.partition_index);
            let errors = indexes.map(|index| quorum_error(index, ResponseError::UnknownTopicOrPartition));
            quorum_topic(&topic.topic_name, errors.collect())
        });
        return response.with_topics(topics.collect());
    }
    let Some(view) = view else {
        let partition = quorum_error(0, ResponseError::NotLeaderOrFollower);
        return response.with_topics(vec![quorum_topic(CLUSTER_METADATA, vec![partition])]);
    };
    let replica_states = |is_voter: bool| {
        let members = view.members.iter().filter(move |member| member.is_voter == is_voter);
        members.map(|member| replica_state(member, view)).collect()
    };
    let partition = PartitionData::default()
        .with_error_message(None)
        .with_leader_id(BrokerId(view.leader.0))
        .with_leader_epoch(view.term.leader_epoch().0)
        .with_high_watermark(offset_after(view.commit))
        .with_current_voters(replica_states(true))
        .with_observers(replica_states(false));
    response
        .with_topics(vec![quorum_topic(CLUSTER_METADATA, vec![partition])])
        .with_nodes(quorum_nodes(view, snapshot))
}

/// Clears the fields of a response that an older version does not support.
#[must_use]
pub fn for_version(mut response: DescribeQuorumResponse, version: i16) -> DescribeQuorumResponse {
    if version < 2 {
        response.nodes.clear();
    }
    for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
        for state in partition.current_voters.iter_mut().chain(&mut partition.observers) {
            if version < 2 {
                state.replica_directory_id = Uuid::nil();
            }
            if version < 1 {
                (state.last_fetch_timestamp, state.last_caught_up_timestamp) = (-1, -1);
            }
        }
    }
    response
}

fn replica_state(member: &QuorumMember, view: &QuorumView) -> ReplicaState {
    let time = if member.is_heard { view.now_ms } else { -1 };
    let is_caught_up = member.is_heard && member.matched >= view.commit;
    ReplicaState::default()
        .with_replica_id(BrokerId(member.node.0))
        .with_replica_directory_id(member.directory)
        .with_log_end_offset(offset_after(member.matched))
        .with_last_fetch_timestamp(time)
        .with_last_caught_up_timestamp(if is_caught_up { time } else { -1 })
}

fn offset_after(index: RaftIndex) -> i64 {
    i64::try_from(index.0).map_or(i64::MAX, |index| index.saturating_add(1))
}

fn quorum_nodes(view: &QuorumView, snapshot: &Snapshot) -> Vec<Node> {
    let node = |member: &QuorumMember| {
        let raft = snapshot.brokers.get(&member.node)?.raft.as_ref()?;
        let listener = Listener::default()
            .with_name(StrBytes::from_static_str(RAFT_LISTENER))
            .with_host(StrBytes::from_string(raft.host.clone()))
            .with_port(raft.port);
        Some(Node::default().with_node_id(BrokerId(member.node.0)).with_listeners(vec![listener]))
    };
    view.members.iter().filter_map(node).collect()
}

fn quorum_topic(name: &str, partitions: Vec<PartitionData>) -> TopicData {
    let name = TopicName(StrBytes::from_string(name.to_owned()));
    TopicData::default().with_topic_name(name).with_partitions(partitions)
}

fn quorum_error(index: i32, error: ResponseError) -> PartitionData {
    PartitionData::default()
        .with_partition_index(index)
        .with_error_code(error.code())
        .with_error_message(None)
        .with_leader_id(BrokerId(-1))
        .with_leader_epoch(-1)
        .with_high_watermark(-1)
}

impl ControllerHost {
    /// Describes the metadata quorum as this node, its leader, sees it.
    pub(crate) fn describe_quorum(
        &self,
        context: &ShardContext,
        request: &DescribeQuorumRequest,
    ) -> DescribeQuorumResponse {
        describe(self.quorum_view(context).as_ref(), &context.snapshot, request)
    }

    fn quorum_view(&self, context: &ShardContext) -> Option<QuorumView> {
        let group = RaftGroupId::METADATA;
        let Some(Leadership::Leader { term }) = context.driver.leadership(group) else { return None };
        let replicas = self.state.metadata_replicas();
        let progress = context.driver.progress(group);
        Some(QuorumView {
            leader: context.node,
            term,
            commit: context.driver.commit(group)?,
            now_ms: context.now.wall_ms,
            members: progress
                .iter()
                .filter_map(|member| self.quorum_member(context, member, replicas))
                .collect(),
        })
    }

    /// Describes one member. Returns `None` for a member that is being removed and is no longer in the
    /// metadata.
    fn quorum_member(
        &self,
        context: &ShardContext,
        member: &MemberProgress,
        replicas: &MetadataReplicas,
    ) -> Option<QuorumMember> {
        let replica = replicas.replicas.iter().find(|replica| replica.peer == member.peer)?;
        Some(QuorumMember {
            node: replica.node,
            directory: replica.directory,
            is_voter: member.is_voter,
            matched: member.matched,
            // A quiescent Raft group exchanges no messages, so the peer connection shows liveness instead
            // (core/docs/safety.md, rule 16). A member that lost its log counts as unreachable even if its
            // node is up.
            is_heard: !replicas.is_lost(replica)
                && (replica.node == context.node || context.nodes_up.contains(&replica.node)),
        })
    }
}

#[cfg(test)]
mod tests {
    use chronik_core_config::layers::ConfigMap;
    use chronik_core_metadata::snapshot::SnapshotBuilder;
    use chronik_net_codec::messages::describe_quorum_request;
    use kafka_protocol::protocol::Encodable;

    use super::*;

    fn quorum_request(name: &str, index: i32) -> DescribeQuorumRequest {
        let partition = describe_quorum_request::PartitionData::default().with_partition_index(index);
        let topic = describe_quorum_request::TopicData::default()
            .with_topic_name(TopicName(StrBytes::from_string(name.to_owned())))
            .with_partitions(vec![partition]);
        DescribeQuorumRequest::default().with_topics(vec![topic])
    }

    fn view() -> QuorumView {
        let member = |node: i32, is_voter, matched, is_reachable| QuorumMember {
            node: NodeId(node),
            directory: Uuid::from_u128(node as u128),
            is_voter,
            matched: RaftIndex(matched),
            is_heard: is_reachable,
        };
        QuorumView {
            leader: NodeId(2),
            term: Term(9),
            commit: RaftIndex(41),
            now_ms: 1_000,
            members: vec![
                member(1, true, 40, false),
                member(2, true, 41, true),
                member(3, true, 30, true),
                member(4, false, 5, true),
            ],
        }
    }

    #[test]
    fn leader_describes_the_quorum() {
        let snapshot = SnapshotBuilder::new(NodeId(1), 3, ConfigMap::new());
        let request = quorum_request(CLUSTER_METADATA, 0);
        let response = describe(Some(&view()), snapshot.current(), &request);
        let partition = &response.topics[0].partitions[0];
        assert_eq!(
            (partition.error_code, partition.leader_id.0, partition.leader_epoch, partition.high_watermark),
            (0, 2, 9, 42)
        );
        let states = |states: &[ReplicaState]| -> Vec<(i32, i64, i64, i64)> {
            let to_tuple = |s: &ReplicaState| {
                (s.replica_id.0, s.log_end_offset, s.last_fetch_timestamp, s.last_caught_up_timestamp)
            };
            states.iter().map(to_tuple).collect()
        };
        assert_eq!(
            states(&partition.current_voters),
            [(1, 41, -1, -1), (2, 42, 1_000, 1_000), (3, 31, 1_000, -1)]
        );
        assert_eq!(states(&partition.observers), [(4, 6, 1_000, -1)]);
        assert_eq!(partition.current_voters[2].replica_directory_id, Uuid::from_u128(3));
        for version in 0..=2 {
            let mut out = bytes::BytesMut::new();
            for_version(response.clone(), version).encode(&mut out, version).unwrap();
        }
    }

    #[test]
    fn follower_and_other_topics_return_errors() {
        let snapshot = SnapshotBuilder::new(NodeId(1), 3, ConfigMap::new());
        let rejected = describe(None, snapshot.current(), &quorum_request(CLUSTER_METADATA, 0));
        assert_eq!((rejected.error_code, rejected.topics[0].partitions[0].error_code), (0, 6));
        for (name, index) in [("t", 0), (CLUSTER_METADATA, 1)] {
            let rejected = describe(Some(&view()), snapshot.current(), &quorum_request(name, index));
            let partition = &rejected.topics[0].partitions[0];
            assert_eq!((partition.error_code, partition.partition_index), (3, index));
        }
        let nothing = describe(Some(&view()), snapshot.current(), &DescribeQuorumRequest::default());
        assert_eq!(nothing.topics, []);
    }
}
