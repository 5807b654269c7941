//! Tagged fields specific to chronik, used between the broker and `chronik-server cluster`. Pure.
//!
//! Clients and brokers skip tagged fields that they do not know. Numbers are big-endian.

use bytes::Bytes;
use chronik_wal::types::NodeId;

/// In a broker entry of a DescribeCluster response, an empty field that is present if the broker is marked as
/// draining. In an AlterPartitionReassignments request, sets or clears that mark.
pub(crate) const DRAINING: i32 = 0x4348_524b;

/// An empty field in a DescribeLogDirs request. If it is present, the response includes the same tag in the
/// log directory, with the number of shards (`u16`), and in each partition, with its Raft group id (`u64`).
pub(crate) const SHARDS: i32 = DRAINING + 1;

/// The value of [`DRAINING`] in a request.
pub(crate) fn encode_drain_mark(node: NodeId, draining: bool) -> Bytes {
    [&node.0.to_be_bytes()[..], &[u8::from(draining)]].concat().into()
}

/// Reads what [`encode_drain_mark`] writes.
pub(crate) fn decode_drain_mark(value: &[u8]) -> Option<(NodeId, bool)> {
    let (node, &[draining]) = value.split_first_chunk()? else { return None };
    Some((NodeId(i32::from_be_bytes(*node)), draining != 0))
}
