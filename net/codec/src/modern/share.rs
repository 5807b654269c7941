//! The messages of share groups: membership, fetching and acknowledging, start offsets.

use super::{Assignment, Name, Partitions, TopicPartitions};
use crate::{ApiError, Batches, ErrorCode, Uuid, flexible};

flexible! {
    /// ShareGroupHeartbeat.
    struct ShareHeartbeat {
        group_id: Name,
        member_id: Name,
        member_epoch: i32,
        rack_id: Option<Name>,
        topic_names: Option<Vec<Name>>,
    }

    /// A member in a ShareGroupDescribe response.
    struct ShareMember {
        member_id: Name,
        rack_id: Option<Name>,
        member_epoch: i32,
        client_id: Name,
        client_host: Name,
        topic_names: Vec<Name>,
        assignment: Assignment<TopicPartitions>,
    }

    /// ShareFetch.
    struct ShareFetch {
        group_id: Option<Name>,
        member_id: Option<Name>,
        session_epoch: i32,
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32,
        max_records: i32,
        batch_size: i32,
        /// The acquire mode: 0 acquires whole batches, and 1 acquires no more than `max_records` records.
        acquire_mode: i8 [since 2],
        is_renewal: bool [since 2],
        topics: Vec<ShareTopic<Acknowledged>>,
        forgotten: Vec<Partitions<Uuid>>,
    }

    /// ShareAcknowledge.
    struct ShareAcknowledge {
        group_id: Option<Name>,
        member_id: Option<Name>,
        session_epoch: i32,
        is_renewal: bool [since 2],
        topics: Vec<ShareTopic<Acknowledged>>,
    }

    /// A topic in a ShareFetch or ShareAcknowledge request or response.
    struct ShareTopic<P> {
        topic_id: Uuid,
        partitions: Vec<P>,
    }

    /// A partition in a ShareFetch or ShareAcknowledge request.
    struct Acknowledged {
        partition: i32,
        batches: Vec<Acknowledgement>,
    }

    /// The acknowledgement of a range of records.
    struct Acknowledgement {
        first_offset: i64,
        last_offset: i64,
        /// One type for the whole range, or one per record: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
        types: Vec<i8>,
    }

    /// The ShareFetch response.
    struct ShareFetchResponse {
        throttle_time_ms: i32,
        fault: ApiError,
        lock_timeout_ms: i32,
        topics: Vec<ShareTopic<Delivery>>,
        nodes: Vec<LeaderNode>,
    }

    /// A partition in a ShareFetch response. The batches may hold more records than were acquired.
    struct Delivery {
        partition: i32,
        fault: ApiError,
        acknowledge_fault: ApiError,
        leader: PartitionLeader,
        records: Batches,
        acquired: Vec<Acquired>,
    }

    /// Records that are locked for the member.
    struct Acquired {
        first_offset: i64,
        last_offset: i64,
        delivery_count: i16,
    }

    /// The ShareAcknowledge response.
    struct ShareAcknowledgeResponse {
        throttle_time_ms: i32,
        fault: ApiError,
        lock_timeout_ms: i32 [since 2],
        topics: Vec<ShareTopic<Receipt>>,
        nodes: Vec<LeaderNode>,
    }

    /// A partition in a ShareAcknowledge response.
    struct Receipt {
        partition: i32,
        fault: ApiError,
        leader: PartitionLeader,
    }

    /// The current leader of a partition; −1 if unknown.
    struct PartitionLeader {
        node_id: i32,
        epoch: i32,
    }

    /// The endpoint of a partition leader.
    struct LeaderNode {
        node_id: i32,
        host: Name,
        port: i32,
        rack: Option<Name>,
    }

    /// DescribeShareGroupOffsets.
    struct DescribeShareOffsets {
        groups: Vec<DescribeShareOffsetsGroup>,
    }

    /// A group in a DescribeShareGroupOffsets request. A null topic list selects all of the group's topics.
    struct DescribeShareOffsetsGroup {
        group_id: Name,
        topics: Option<Vec<Partitions<Name>>>,
    }

    /// A group in a DescribeShareGroupOffsets response.
    struct GroupStarts {
        group_id: Name,
        topics: Vec<TopicRows<Start>>,
        fault: ApiError,
    }

    /// A topic in a response that describes or alters share group start offsets.
    struct TopicRows<P> {
        topic_name: Name,
        topic_id: Uuid,
        partitions: Vec<P>,
    }

    /// A group's start offset and lag in a partition. Unknown values are −1.
    struct Start {
        partition: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [since 1],
        fault: ApiError,
    }

    /// AlterShareGroupOffsets.
    struct AlterShareOffsets {
        group_id: Name,
        topics: Vec<NewStarts>,
    }

    /// A topic in an AlterShareGroupOffsets request.
    struct NewStarts {
        topic_name: Name,
        partitions: Vec<NewStart>,
    }

    /// A partition in an AlterShareGroupOffsets request.
    struct NewStart {
        partition: i32,
        start_offset: i64,
    }

    /// A partition in an AlterShareGroupOffsets response.
    struct AlteredStart {
        partition: i32,
        fault: ApiError,
    }

    /// DeleteShareGroupOffsets.
    struct DeleteShareOffsets {
        group_id: Name,
        topics: Vec<NamedTopic>,
    }

    /// A topic in a DeleteShareGroupOffsets request.
    struct NamedTopic {
        topic_name: Name,
    }

    /// A topic in a DeleteShareGroupOffsets response.
    struct DeletedStarts {
        topic_name: Name,
        topic_id: Uuid,
        fault: ApiError,
    }

    /// The response to AlterShareGroupOffsets and DeleteShareGroupOffsets.
    struct ChangedOffsets<T> {
        throttle_time_ms: i32,
        fault: ApiError,
        topics: Vec<T>,
    }
}

impl PartitionLeader {
    /// An unknown leader.
    pub const UNKNOWN: Self = Self { node_id: -1, epoch: -1 };
}

impl Delivery {
    /// Creates an entry with no error and no records.
    #[must_use]
    pub fn empty() -> Self {
        Self { leader: PartitionLeader::UNKNOWN, ..Self::default() }
    }

    /// Creates an entry that reports `error` for the fetch if `is_fetched` is set, and for the
    /// acknowledgements if `has_acknowledgements` is set.
    #[must_use]
    pub fn rejected(error: ErrorCode, is_fetched: bool, has_acknowledgements: bool) -> Self {
        let error_if = |is_requested: bool| if is_requested { error.into() } else { ApiError::default() };
        Self {
            fault: error_if(is_fetched),
            acknowledge_fault: error_if(has_acknowledgements),
            ..Self::empty()
        }
    }

    /// Whether the entry has records or an error.
    #[must_use]
    pub fn has_records_or_error(&self) -> bool {
        !(self.acquired.is_empty() && self.fault.is_none() && self.acknowledge_fault.is_none())
    }
}
