//! The messages of share groups: membership, fetching and acknowledging, start offsets.

use super::{Assignment, Name, Partitions, TopicPartitions};
use crate::codec::{Batches, ErrorCode, Fault, Uuid};
use crate::flexible;

flexible! {
    /// ShareGroupHeartbeat.
    struct ShareHeartbeat {
        group_id: Name,
        member_id: Name,
        member_epoch: i32,
        rack_id: Option<Name>,
        topic_names: Option<Vec<Name>>,
    }

    /// A member, as ShareGroupDescribe shows it.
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
        /// 0: whole batches. 1: no more than `max_records`.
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

    /// A topic in either of them, or in their answers.
    struct ShareTopic<P> {
        topic_id: Uuid,
        partitions: Vec<P>,
    }

    /// A partition of either request.
    struct Acknowledged {
        partition: i32,
        batches: Vec<Acknowledgement>,
    }

    /// What has become of some records.
    struct Acknowledgement {
        first_offset: i64,
        last_offset: i64,
        /// One for all, or one for each: 0 gap, 1 accept, 2 release, 3 reject, 4 renew.
        types: Vec<i8>,
    }

    /// The answer to ShareFetch.
    struct ShareFetchAnswer {
        throttle_time_ms: i32,
        fault: Fault,
        lock_timeout_ms: i32,
        topics: Vec<ShareTopic<Delivery>>,
        nodes: Vec<LeaderNode>,
    }

    /// A partition of it. The batches may hold more records than were acquired.
    struct Delivery {
        partition: i32,
        fault: Fault,
        acknowledge_fault: Fault,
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

    /// The answer to ShareAcknowledge.
    struct ShareAcknowledgeAnswer {
        throttle_time_ms: i32,
        fault: Fault,
        lock_timeout_ms: i32 [since 2],
        topics: Vec<ShareTopic<Receipt>>,
        nodes: Vec<LeaderNode>,
    }

    /// A partition of it.
    struct Receipt {
        partition: i32,
        fault: Fault,
        leader: PartitionLeader,
    }

    /// Who leads a partition instead; −1 for not known.
    struct PartitionLeader {
        node_id: i32,
        epoch: i32,
    }

    /// Where such a leader is.
    struct LeaderNode {
        node_id: i32,
        host: Name,
        port: i32,
        rack: Option<Name>,
    }

    /// DescribeShareGroupOffsets.
    struct DescribeShareOffsets {
        groups: Vec<AskedStarts>,
    }

    /// A group of it; null asks for all its topics.
    struct AskedStarts {
        group_id: Name,
        topics: Option<Vec<Partitions<Name>>>,
    }

    /// A group of its answer.
    struct GroupStarts {
        group_id: Name,
        topics: Vec<TopicRows<Start>>,
        fault: Fault,
    }

    /// A topic in the answers about start offsets.
    struct TopicRows<P> {
        topic_name: Name,
        topic_id: Uuid,
        partitions: Vec<P>,
    }

    /// Where a group stands in a partition; −1 for what is not known.
    struct Start {
        partition: i32,
        start_offset: i64,
        leader_epoch: i32,
        lag: i64 [since 1],
        fault: Fault,
    }

    /// AlterShareGroupOffsets.
    struct AlterShareOffsets {
        group_id: Name,
        topics: Vec<NewStarts>,
    }

    /// A topic of it.
    struct NewStarts {
        topic_name: Name,
        partitions: Vec<NewStart>,
    }

    /// A partition of it.
    struct NewStart {
        partition: i32,
        start_offset: i64,
    }

    /// A partition of its answer.
    struct AlteredStart {
        partition: i32,
        fault: Fault,
    }

    /// DeleteShareGroupOffsets.
    struct DeleteShareOffsets {
        group_id: Name,
        topics: Vec<NamedTopic>,
    }

    /// A topic of it.
    struct NamedTopic {
        topic_name: Name,
    }

    /// A topic of its answer.
    struct DeletedStarts {
        topic_name: Name,
        topic_id: Uuid,
        fault: Fault,
    }

    /// The answer to AlterShareGroupOffsets and to DeleteShareGroupOffsets.
    struct ChangedOffsets<T> {
        throttle_time_ms: i32,
        fault: Fault,
        topics: Vec<T>,
    }
}

impl PartitionLeader {
    /// Nobody is named.
    pub const UNKNOWN: Self = Self { node_id: -1, epoch: -1 };
}

impl Delivery {
    /// All is well, and there are no records.
    #[must_use]
    pub fn empty() -> Self {
        Self { leader: PartitionLeader::UNKNOWN, ..Self::default() }
    }

    /// The fetch of a partition and its acknowledgements fail, as far as there were any.
    #[must_use]
    pub fn refused(error: ErrorCode, is_fetched: bool, acknowledges: bool) -> Self {
        let told = |is_asked: bool| if is_asked { error.into() } else { Fault::default() };
        Self { fault: told(is_fetched), acknowledge_fault: told(acknowledges), ..Self::empty() }
    }

    /// Whether it has records or an error.
    #[must_use]
    pub fn has_news(&self) -> bool {
        !(self.acquired.is_empty() && self.fault.is_none() && self.acknowledge_fault.is_none())
    }
}
