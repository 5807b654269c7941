//! Consumer group and share group members over a raw connection. They send exactly the requests that a test
//! or benchmark specifies.

use std::time::Duration;

use chronik_net::codec::Uuid;
use chronik_net::codec::modern::{
    Acknowledged, Acknowledgement, ConsumerHeartbeat, Delivery, DescribeGroups, GroupHeartbeatResponse,
    ModernRequest, ModernResponse, Partitions, ShareFetch, ShareFetchResponse, ShareHeartbeat, ShareTopic,
};

use crate::process::eventually;
use crate::transactions::find_coordinator;
use crate::wire::Connection;

/// Broker configs that let groups rebalance within a second and allow short record locks.
pub const SHORT_GROUP_INTERVALS: [(&str, &str); 14] = [
    ("group.consumer.min.heartbeat.interval.ms", "300"),
    ("group.consumer.heartbeat.interval.ms", "300"),
    ("group.consumer.assignment.interval.ms", "100"),
    ("group.share.min.heartbeat.interval.ms", "300"),
    ("group.share.heartbeat.interval.ms", "300"),
    ("group.share.assignment.interval.ms", "100"),
    ("group.share.min.record.lock.duration.ms", "1000"),
    ("group.streams.min.heartbeat.interval.ms", "500"),
    ("group.streams.heartbeat.interval.ms", "500"),
    ("group.streams.min.session.timeout.ms", "6000"),
    ("group.streams.session.timeout.ms", "10000"),
    ("group.streams.initial.rebalance.delay.ms", "200"),
    ("group.streams.assignment.interval.ms", "100"),
    ("share.coordinator.state.topic.num.partitions", "1"),
];

/// The group config that makes a share group start from the earliest offset.
pub const SHARE_RESET_EARLIEST: (&str, &str) = ("share.auto.offset.reset", "earliest");

/// Acknowledgement type: the record was processed.
pub const ACCEPT: i8 = 1;
/// Acknowledgement type: the record is released for another delivery.
pub const RELEASE: i8 = 2;
/// The acknowledgement type that rejects a record.
pub const REJECT: i8 = 3;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the heartbeat with which a consumer joins its group.
#[must_use]
pub fn join_heartbeat(group: &str, member: &str, topic: &str) -> ConsumerHeartbeat {
    ConsumerHeartbeat {
        group_id: group.into(),
        member_id: member.into(),
        rebalance_timeout_ms: 300_000,
        topic_names: Some(vec![topic.into()]),
        owned: Some(Vec::new()),
        ..Default::default()
    }
}

/// Returns the heartbeat that the consumer sends after it receives `response`. The heartbeat acknowledges any
/// new assignment immediately and carries only the fields that changed.
#[must_use]
pub fn next_heartbeat(last: &ConsumerHeartbeat, response: &GroupHeartbeatResponse) -> ConsumerHeartbeat {
    let owned = response.assignment.as_ref().map(|assignment| assignment.topics.clone());
    ConsumerHeartbeat {
        member_epoch: response.member_epoch,
        rebalance_timeout_ms: -1,
        topic_names: None,
        owned,
        ..last.clone()
    }
}

/// Returns a request that describes one group.
#[must_use]
pub fn describe_request(group: &str) -> DescribeGroups {
    DescribeGroups { group_ids: vec![group.into()], ..Default::default() }
}

/// Returns the id of a topic.
pub fn topic_id(connection: &mut Connection, topic: &str) -> Uuid {
    connection.metadata(topic, false).expect("a response").topics[0].topic_id
}

/// Joins a share group, waits until `partitions` partitions are assigned, and leaves. Afterwards the group
/// has share state for those partitions. One of the nodes in `addresses` must be the group's coordinator.
pub fn init_share_group(addresses: &[String], group: &str, topic: &str, partitions: usize) {
    let mut nodes: Vec<Connection> = addresses.iter().map(|address| Connection::open(address)).collect();
    find_coordinator(&mut nodes[0], 0, group);
    let id = topic_id(&mut nodes[0], topic);
    let mut heartbeat = |member_epoch, is_ok: &dyn Fn(GroupHeartbeatResponse) -> bool| {
        let request = ShareHeartbeat {
            group_id: group.into(),
            member_id: "first".into(),
            member_epoch,
            rack_id: None,
            topic_names: Some(vec![topic.into()]),
        };
        let request = ModernRequest::ShareGroupHeartbeat(request);
        nodes.iter_mut().any(|node| matches!(node.call_group_api(&request), ModernResponse::ShareGroupHeartbeat(response) if is_ok(response.clone())))
    };
    let has_all_partitions = |topic_partitions: &Partitions<Uuid>| {
        (topic_partitions.of, topic_partitions.partitions.len()) == (id, partitions)
    };
    eventually("the share group member is assigned its partitions", TIMEOUT, || {
        heartbeat(0, &|response| {
            response.assignment.is_some_and(|assignment| assignment.topics.iter().any(has_all_partitions))
        })
    });
    eventually("the member leaves the share group", TIMEOUT, || {
        heartbeat(-1, &|response| response.fault.is_none())
    });
}

/// A share session with one partition.
#[derive(Debug)]
pub struct ShareTestMember {
    connection: Connection,
    /// The template for the next request.
    pub request: ShareFetch,
}

impl ShareTestMember {
    /// Creates a session for partition 0 of `topic`, in a share group named after the topic.
    #[must_use]
    pub fn new(address: &str, topic: &str, member: &str) -> Self {
        let mut connection = Connection::open(address);
        let topics = vec![ShareTopic {
            topic_id: topic_id(&mut connection, topic),
            partitions: vec![Acknowledged::default()],
        }];
        let request = ShareFetch {
            group_id: Some(topic.into()),
            member_id: Some(member.into()),
            max_wait_ms: 200,
            min_bytes: 1,
            max_bytes: 1 << 20,
            batch_size: 500,
            acquire_mode: 1,
            topics,
            ..Default::default()
        };
        Self { connection, request }
    }

    /// Acknowledges the offset ranges in `acknowledgements` and fetches up to `max_records` records. A request-level
    /// error is returned in both `fault` and `acknowledge_fault`.
    pub fn acknowledge_and_fetch(
        &mut self,
        acknowledgements: &[(i64, i64, i8)],
        max_records: i32,
    ) -> Delivery {
        let mut request = ShareFetch { max_records, ..self.request.clone() };
        let batches = acknowledgements.iter().map(|&(first_offset, last_offset, kind)| Acknowledgement {
            first_offset,
            last_offset,
            types: vec![kind],
        });
        request.topics[0].partitions[0].batches = batches.collect();
        if max_records == 0 {
            request = ShareFetch { is_renewal: true, max_wait_ms: 0, min_bytes: 0, max_bytes: 0, ..request };
        }
        let ModernResponse::ShareFetch(ShareFetchResponse { fault, mut topics, .. }) =
            self.connection.call_group_api(&ModernRequest::ShareFetch(request))
        else {
            unreachable!("the response is decoded as a ShareFetch")
        };
        self.request.session_epoch += i32::from(fault.is_none());
        topics.pop().and_then(|mut topic| topic.partitions.pop()).unwrap_or(Delivery {
            acknowledge_fault: fault.clone(),
            fault,
            ..Delivery::empty()
        })
    }

    /// Acknowledges offset ranges and returns the error code.
    pub fn acknowledge(&mut self, acknowledgements: &[(i64, i64, i8)]) -> i16 {
        self.acknowledge_and_fetch(acknowledgements, 0).acknowledge_fault.code
    }

    /// Sends one fetch. Returns the first offset, last offset and delivery count of each acquired range.
    pub fn fetch_once(&mut self, max_records: i32) -> Vec<(i64, i64, i16)> {
        let acquired = self.acknowledge_and_fetch(&[], max_records).acquired;
        acquired.iter().map(|range| (range.first_offset, range.last_offset, range.delivery_count)).collect()
    }

    /// Repeats `fetch_once` until it acquires records.
    pub fn fetch_until_acquired(&mut self, max_records: i32) -> Vec<(i64, i64, i16)> {
        let mut acquired = Vec::new();
        eventually("records are acquired", TIMEOUT, || {
            acquired = self.fetch_once(max_records);
            !acquired.is_empty()
        });
        acquired
    }

    /// Sends one fetch and asserts that it returns neither records nor an error.
    #[track_caller]
    pub fn assert_fetch_empty(&mut self) {
        let delivery = self.acknowledge_and_fetch(&[], 100);
        assert!(!delivery.has_records_or_error(), "{delivery:?}");
    }
}
