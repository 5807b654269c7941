//! StreamsGroupHeartbeat, StreamsGroupDescribe and StreamsGroupTopologyDescriptionUpdate.

use super::{Name, Partitions};
use crate::{ApiError, NotEncoded, flexible};

/// Tasks, grouped by subtopology.
pub type TaskIds = Vec<Partitions<Name>>;

flexible! {
    /// A StreamsGroupHeartbeat request. A null field, or a timeout of −1, means that the value is unchanged.
    struct StreamsHeartbeat {
        group_id: Name,
        member_id: Name,
        member_epoch: i32,
        endpoint_epoch: i32,
        instance_id: Option<Name>,
        rack_id: Option<Name>,
        rebalance_timeout_ms: i32,
        topology: Option<Topology>,
        active: Option<TaskIds>,
        standby: Option<TaskIds>,
        warmup: Option<TaskIds>,
        process_id: Option<Name>,
        endpoint: Option<UserEndpoint>,
        client_tags: Option<Vec<KeyValue>>,
        task_offsets: Option<Vec<TaskOffset>>,
        task_end_offsets: Option<Vec<TaskOffset>>,
        shutdown_application: bool,
    }

    /// The topics that an application reads and writes. The coordinator record uses the same layout.
    struct Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    /// A part of a topology, with one task per partition of its source topics.
    struct Subtopology {
        id: Name,
        sources: Vec<Name>,
        source_regexes: Vec<Name>,
        changelogs: Vec<InternalTopic>,
        repartition_sinks: Vec<Name>,
        repartition_sources: Vec<InternalTopic>,
        copartitions: Vec<Copartition>,
    }

    /// A topic that the broker creates for the application. If the partition count or replication factor is
    /// 0, the broker chooses it.
    struct InternalTopic {
        name: Name,
        partitions: i32,
        replication_factor: i16,
        configs: Vec<KeyValue>,
    }

    /// Topics that must have the same number of partitions, given as indexes into the subtopology's lists.
    struct Copartition {
        sources: Vec<i16>,
        source_regexes: Vec<i16>,
        repartition_sources: Vec<i16>,
    }

    /// A config or a tag.
    struct KeyValue {
        key: Name,
        value: Name,
    }

    /// The endpoint at which an instance serves interactive queries.
    struct UserEndpoint {
        host: Name,
        /// An unsigned 16-bit port, stored as `i16`.
        port: i16,
    }

    /// The offset that a task's state has reached.
    struct TaskOffset {
        subtopology_id: Name,
        partition: i32,
        offset: i64,
    }

    /// The StreamsGroupHeartbeat response.
    struct StreamsHeartbeatResponse {
        throttle_time_ms: i32,
        fault: ApiError,
        member_id: Name,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag: i32 [before 1],
        task_offset_interval_ms: i32,
        recovery_lag: i64 [since 1],
        status: Option<Vec<Status>>,
        active: Option<TaskIds>,
        standby: Option<TaskIds>,
        warmup: Option<TaskIds>,
        wants_description: bool [since 1],
        endpoint_epoch: i32,
        endpoints: Option<Vec<EndpointPartitions>>,
        /// Internal topics that the node must create, subject to the client's ACLs.
        missing_topics: NotEncoded<Vec<InternalTopic>>,
    }

    /// A condition that keeps an application from running normally.
    struct Status {
        code: i8,
        detail: Name,
    }

    /// The partitions whose state an instance hosts.
    struct EndpointPartitions {
        endpoint: UserEndpoint,
        active: Vec<Partitions<Name>>,
        standby: Vec<Partitions<Name>>,
    }

    /// A group in a StreamsGroupDescribe response.
    struct DescribedStreamsGroup {
        fault: ApiError,
        group_id: Name,
        state: Name,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<StreamsMember>,
        authorized_operations: i32,
        description: Option<TopologyDescription> [since 1],
        /// 0 if no description was requested, and 1 if none is stored.
        description_status: i8 [since 1],
        assignor: Option<Name> [since 1],
    }

    /// A StreamsGroupTopologyDescriptionUpdate request.
    struct DescriptionUpdate {
        group_id: Name,
        member_id: Name,
        topology_epoch: i32,
        description: TopologyDescription,
    }

    /// The StreamsGroupTopologyDescriptionUpdate response.
    struct DescriptionUpdated {
        throttle_time_ms: i32,
        fault: ApiError,
    }

    /// The processors of an application.
    struct TopologyDescription {
        subtopologies: Vec<SubtopologyDescription>,
        global_stores: Vec<GlobalStoreDescription>,
    }

    /// The processors of one subtopology.
    struct SubtopologyDescription {
        id: Name,
        nodes: Vec<NodeDescription>,
    }

    /// The processors that fill a global store.
    struct GlobalStoreDescription {
        source: NodeDescription,
        processor: NodeDescription,
    }

    /// A source, a processor or a sink.
    struct NodeDescription {
        name: Name,
        kind: i8,
        source_topics: Vec<Name>,
        sink_topic: Option<Name>,
        stores: Vec<Name>,
        successors: Vec<Name>,
    }

    /// A topology in a StreamsGroupDescribe response.
    struct DescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    /// A subtopology in a StreamsGroupDescribe response.
    struct DescribedSubtopology {
        id: Name,
        sources: Vec<Name>,
        repartition_sinks: Vec<Name>,
        changelogs: Vec<InternalTopic>,
        repartition_sources: Vec<InternalTopic>,
    }

    /// A member in a StreamsGroupDescribe response.
    struct StreamsMember {
        member_id: Name,
        member_epoch: i32,
        instance_id: Option<Name>,
        rack_id: Option<Name>,
        client_id: Name,
        client_host: Name,
        topology_epoch: i32,
        process_id: Name,
        endpoint: Option<UserEndpoint>,
        client_tags: Vec<KeyValue>,
        task_offsets: Vec<TaskOffset>,
        task_end_offsets: Vec<TaskOffset>,
        assignment: Tasks,
        target: Tasks,
        is_classic: bool,
    }

    /// Tasks, grouped by role.
    struct Tasks {
        active: TaskIds,
        standby: TaskIds,
        warmup: TaskIds,
    }
}

impl Status {
    /// The member has an older topology than the group. The client continues.
    pub const STALE_TOPOLOGY: i8 = 0;
    /// Source topics are missing. The client stops after two heartbeat intervals.
    pub const MISSING_SOURCE_TOPICS: i8 = 1;
    /// Topics are incorrectly partitioned. The client stops immediately.
    pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
    /// Internal topics are missing. The client waits.
    pub const MISSING_INTERNAL_TOPICS: i8 = 3;
    /// A member has requested that the whole application shut down.
    pub const SHUTDOWN_APPLICATION: i8 = 4;
    /// The group waits for more members.
    pub const ASSIGNMENT_DELAYED: i8 = 5;
}

impl Subtopology {
    /// The topics that its tasks read.
    pub fn inputs(&self) -> impl Iterator<Item = &Name> {
        self.sources.iter().chain(self.repartition_sources.iter().map(|topic| &topic.name))
    }
}

impl Topology {
    /// Returns every topic that the topology refers to, possibly with duplicates.
    pub fn topics(&self) -> impl Iterator<Item = &Name> {
        self.subtopologies.iter().flat_map(|subtopology| {
            subtopology
                .inputs()
                .chain(&subtopology.repartition_sinks)
                .chain(subtopology.changelogs.iter().map(|topic| &topic.name))
        })
    }
}
