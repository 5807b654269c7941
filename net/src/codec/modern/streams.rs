//! StreamsGroupHeartbeat and StreamsGroupDescribe.

use super::{Name, Partitions};
use crate::codec::{Fault, Unsent};
use crate::flexible;

/// Tasks by their subtopologies.
pub type TaskIds = Vec<Partitions<Name>>;

flexible! {
    /// StreamsGroupHeartbeat. Null, and a timeout of −1, mean "as before".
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

    /// What an application reads and writes. Its record has the same form.
    struct Topology {
        epoch: i32,
        subtopologies: Vec<Subtopology>,
    }

    /// A part of it, with a task for each partition of its sources.
    struct Subtopology {
        id: Name,
        sources: Vec<Name>,
        source_regexes: Vec<Name>,
        changelogs: Vec<InternalTopic>,
        repartition_sinks: Vec<Name>,
        repartition_sources: Vec<InternalTopic>,
        copartitions: Vec<Copartition>,
    }

    /// A topic that the broker makes for the application; 0 leaves a number to the broker.
    struct InternalTopic {
        name: Name,
        partitions: i32,
        replication_factor: i16,
        configs: Vec<KeyValue>,
    }

    /// Topics that need equally many partitions, by their places in the lists of the subtopology.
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

    /// Where an instance answers interactive queries.
    struct UserEndpoint {
        host: Name,
        /// The bits of an unsigned number.
        port: i16,
    }

    /// How far a task's state has come.
    struct TaskOffset {
        subtopology_id: Name,
        partition: i32,
        offset: i64,
    }

    /// The answer to StreamsGroupHeartbeat.
    struct StreamsAnswer {
        throttle_time_ms: i32,
        fault: Fault,
        member_id: Name,
        member_epoch: i32,
        heartbeat_interval_ms: i32,
        acceptable_recovery_lag: i32,
        task_offset_interval_ms: i32,
        status: Option<Vec<Status>>,
        active: Option<TaskIds>,
        standby: Option<TaskIds>,
        warmup: Option<TaskIds>,
        endpoint_epoch: i32,
        endpoints: Option<Vec<EndpointPartitions>>,
        /// What the node is to make, with the client's rights.
        missing_topics: Unsent<Vec<InternalTopic>>,
    }

    /// Why an application does not run as it might.
    struct Status {
        code: i8,
        detail: Name,
    }

    /// The partitions whose state an instance has.
    struct EndpointPartitions {
        endpoint: UserEndpoint,
        active: Vec<Partitions<Name>>,
        standby: Vec<Partitions<Name>>,
    }

    /// A group, as StreamsGroupDescribe shows it.
    struct DescribedStreamsGroup {
        fault: Fault,
        group_id: Name,
        state: Name,
        group_epoch: i32,
        assignment_epoch: i32,
        topology: Option<DescribedTopology>,
        members: Vec<StreamsMember>,
        authorized_operations: i32,
    }

    /// Its topology.
    struct DescribedTopology {
        epoch: i32,
        subtopologies: Option<Vec<DescribedSubtopology>>,
    }

    /// A part of that.
    struct DescribedSubtopology {
        id: Name,
        sources: Vec<Name>,
        repartition_sinks: Vec<Name>,
        changelogs: Vec<InternalTopic>,
        repartition_sources: Vec<InternalTopic>,
    }

    /// One of its members.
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

    /// Tasks by their roles.
    struct Tasks {
        active: TaskIds,
        standby: TaskIds,
        warmup: TaskIds,
    }
}

impl Status {
    /// The member has an older topology than the group; it goes on.
    pub const STALE_TOPOLOGY: i8 = 0;
    /// The client stops after two heartbeat intervals.
    pub const MISSING_SOURCE_TOPICS: i8 = 1;
    /// The client stops at once.
    pub const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
    /// The client waits.
    pub const MISSING_INTERNAL_TOPICS: i8 = 3;
    /// A member has asked that all stop.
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
    /// Every topic that it names, some of them twice.
    pub fn topics(&self) -> impl Iterator<Item = &Name> {
        self.subtopologies.iter().flat_map(|part| {
            part.inputs()
                .chain(&part.repartition_sinks)
                .chain(part.changelogs.iter().map(|topic| &topic.name))
        })
    }
}
