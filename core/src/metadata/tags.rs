//! Tagged fields specific to chronik, used between the broker and `chronik-server cluster`. Pure.
//!
//! Clients and brokers skip tagged fields that they do not know. Numbers are big-endian.

use bytes::Bytes;
use chronik_wal::types::NodeId;

/// The tag of the drain mark. In a DescribeCluster response, a broker entry has an empty field with this tag
/// if the broker is marked as draining. In an AlterPartitionReassignments request, the field sets or clears
/// the mark.
pub(crate) const DRAINING: i32 = 0x4348_524b;

/// The tag of the shard information in DescribeLogDirs. If the request has an empty field with this tag, the
/// response uses the tag in two places. The log directory gets the number of shards (`u16`), and each
/// partition gets its Raft group id (`u64`).
pub(crate) const SHARDS: i32 = DRAINING + 1;

/// Encodes the value of the [`DRAINING`] field in a request.
pub(crate) fn encode_drain_mark(node: NodeId, draining: bool) -> Bytes {
    [&node.0.to_be_bytes()[..], &[u8::from(draining)]].concat().into()
}

/// Reads what [`encode_drain_mark`] writes.
pub(crate) fn decode_drain_mark(value: &[u8]) -> Option<(NodeId, bool)> {
    let (node, &[draining]) = value.split_first_chunk()? else { return None };
    Some((NodeId(i32::from_be_bytes(*node)), draining != 0))
}
