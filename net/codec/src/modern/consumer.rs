//! ConsumerGroupHeartbeat and ConsumerGroupDescribe, and the types that they share with the other group
//! protocols.

use super::Name;
use crate::{ApiError, Uuid, flexible};

flexible! {
    /// Partitions of a topic, or tasks of a subtopology. In coordinator records, this also holds the epoch at
    /// which each partition or task was assigned.
    struct Partitions<K> {
        of: K,
        partitions: Vec<i32>,
        0 => epochs: Option<Vec<i32>>,
    }

    /// A ConsumerGroupHeartbeat request. A null field, or a timeout of −1, means that the value is unchanged.
    struct ConsumerHeartbeat {
        group_id: Name,
        member_id: Name,
        member_epoch: i32,
        instance_id: Option<Name>,
        rack_id: Option<Name>,
        rebalance_timeout_ms: i32,
        topic_names: Option<Vec<Name>>,
        topic_regex: Option<Name> [since 1],
        assignor: Option<Name>,
        owned: Option<Vec<Partitions<Uuid>>>,
    }

    /// The response to ConsumerGroupHeartbeat and ShareGroupHeartbeat.
    struct GroupHeartbeatResponse {
        throttle_time_ms: i32,
        fault: ApiError,
        member_id: Option<Name>,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        assignment: Option<Assignment<Partitions<Uuid>>>,
    }

    /// A member's assignment, by topic.
    struct Assignment<T> {
        topics: Vec<T>,
    }

    /// Partitions of a topic that is identified by both id and name.
    struct TopicPartitions {
        topic_id: Uuid,
        topic_name: Name,
        partitions: Vec<i32>,
    }

    /// ConsumerGroupDescribe, ShareGroupDescribe and StreamsGroupDescribe.
    struct DescribeGroups {
        group_ids: Vec<Name>,
        include_authorized_operations: bool,
        /// Only in StreamsGroupDescribe.
        include_description: bool [since 1],
    }

    /// A response that covers several groups.
    struct Described<G> {
        throttle_time_ms: i32,
        groups: Vec<G>,
    }

    /// A consumer group or a share group.
    struct DescribedGroup<M> {
        fault: ApiError,
        group_id: Name,
        state: Name,
        group_epoch: i32,
        assignment_epoch: i32,
        assignor: Name,
        members: Vec<M>,
        authorized_operations: i32,
    }

    /// A member of a consumer group.
    struct ConsumerMember {
        member_id: Name,
        instance_id: Option<Name>,
        rack_id: Option<Name>,
        member_epoch: i32,
        client_id: Name,
        client_host: Name,
        topic_names: Vec<Name>,
        topic_regex: Option<Name>,
        assignment: Assignment<TopicPartitions>,
        target: Assignment<TopicPartitions>,
        /// 0 if the member uses the classic protocol, otherwise 1.
        member_type: i8 [since 1],
    }
}
