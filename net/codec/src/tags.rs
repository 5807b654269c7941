//! Tagged fields specific to chronik, used between the broker and the commands of `chronik-server`. Pure.
//!
//! Clients and brokers skip tagged fields that they do not know. Numbers are big-endian.

use bytes::Bytes;

/// The tag of the drain mark. In a DescribeCluster response, a broker entry has an empty field with this tag
/// if the broker is marked as draining. In an AlterPartitionReassignments request, the field sets or clears
/// the mark. In an UnregisterBroker request, it lets the controller refuse if the node has replicas.
pub const DRAINING: i32 = 0x4348_524b;

/// The tag of the shard information in DescribeLogDirs. If the request has an empty field with this tag, the
/// response uses the tag in two places. The log directory gets the number of shards (`u16`), and each
/// partition gets its Raft group id (`u64`).
pub const SHARDS: i32 = DRAINING + 1;

/// The tag of tiered storage in DescribeLogDirs. If the request has an empty field with this tag, a node with
/// an object store uses the tag in two places. The log directory gets the store's settings, without
/// credentials (JSON). Each partition that the node leads gets its size in the store (`u64`), followed by its
/// log start offset (`i64`) and its object list, if it has one.
pub const STORE: i32 = DRAINING + 2;

/// The tag of a step of `cluster restore` (JSON) in an UpdateFeatures request without feature updates.
pub const RESTORE: i32 = DRAINING + 3;

/// The tag of mirror topics. In an UpdateFeatures request without feature updates, the field has a change
/// (JSON). If a DescribeLogDirs request has an empty field with this tag, the response has the node's status
/// (JSON).
pub const MIRROR: i32 = DRAINING + 4;

/// The tag of a job of `mirror check` or `mirror verify` in an UpdateFeatures request, and of the job's state in
/// the response (both JSON). The receiving node runs the job itself.
pub const MIRROR_JOB: i32 = DRAINING + 5;

/// The tag of a node's recent activity. If a DescribeLogDirs request has an empty field with this tag, the response
/// has the node's report for the console and for `cluster health` (JSON).
pub const ACTIVITY: i32 = DRAINING + 6;

/// The tag of `topic scrub`. In a DescribeLogDirs request, the field has a topic, a partition and an offset. The node
/// verifies its replica from there, and the response has the result (both JSON).
pub const SCRUB: i32 = DRAINING + 7;

/// The tag with which a node reports whether it serves the schema registry, in an UpdateFeatures request without feature
/// updates.
pub const REGISTRY: i32 = DRAINING + 8;

/// The tag of the load balancer. In a DescribeLogDirs request, the field is empty or has a request, and the active
/// controller's response has the status. In an UpdateFeatures request, it has the balancer's own change (all JSON).
pub const BALANCER: i32 = DRAINING + 9;

/// The tag of the load balancer's whole plan in a DescribeLogDirs response (JSON).
pub const BALANCER_PLAN: i32 = DRAINING + 10;

/// The tag of a recovery of partitions in an UpdateFeatures request without feature updates, and of its result in the
/// response (both JSON). Internal.
#[doc(hidden)]
pub const RECOVERY: i32 = DRAINING + 11;

/// The tag of the replication factor on which a move was planned (`u16`), in a partition of an AlterPartitionReassignments
/// request. If the partition has another one, or will have once it is recovered, the result is REASSIGNMENT_IN_PROGRESS.
/// Internal.
#[doc(hidden)]
pub const PLANNED_FACTOR: i32 = DRAINING + 12;

/// The tag of a page of ListGroups, which never leaves the node. In a request to a coordinator, the field has the lowest
/// group id to return. In the response, it has the id with which the next page begins, if there is one. Internal.
#[doc(hidden)]
pub const GROUP_PAGE: i32 = DRAINING + 13;

/// The tag of a check that a node's metadata is current. In a DescribeCluster request, the field has the time that the node
/// may take to catch up with the active controller, in milliseconds (`u16`). In the response, it says whether the node did
/// (`u8`). If the user may describe the cluster, a broker entry has the number of the broker's replicas whose topics the
/// user may not describe (`u32`), unless there are none. Internal.
#[doc(hidden)]
pub const CURRENT_METADATA: i32 = DRAINING + 14;

/// The tag of a disk's capacity without its reserve, and of its used bytes (two `u64`), in the log directory of a DescribeLogDirs
/// response that has [`SHARDS`]. Internal.
#[doc(hidden)]
pub const DISK_USE: i32 = DRAINING + 15;

/// Encodes the value of the [`DRAINING`] or [`REGISTRY`] field in a request.
pub fn encode_draining_flag(node: i32, draining: bool) -> Bytes {
    [&node.to_be_bytes()[..], &[u8::from(draining)]].concat().into()
}

/// Reads what [`encode_draining_flag`] writes.
pub fn decode_draining_flag(value: &[u8]) -> Option<(i32, bool)> {
    let (node, &[draining]) = value.split_first_chunk()? else { return None };
    Some((i32::from_be_bytes(*node), draining != 0))
}

#[doc(hidden)]
pub use crate::former::tags::*;
