//! Tagged fields specific to chronik, used between the broker and `chronik-server cluster`. Pure.
//!
//! Clients and brokers skip tagged fields that they do not know. Numbers are big-endian.

use bytes::Bytes;

/// The tag of the drain mark. In a DescribeCluster response, a broker entry has an empty field with this tag
/// if the broker is marked as draining. In an AlterPartitionReassignments request, the field sets or clears
/// the mark.
pub const DRAINING: i32 = 0x4348_524b;

/// The tag of the shard information in DescribeLogDirs. If the request has an empty field with this tag, the
/// response uses the tag in two places. The log directory gets the number of shards (`u16`), and each
/// partition gets its Raft group id (`u64`).
pub const SHARDS: i32 = DRAINING + 1;

/// Encodes the value of the [`DRAINING`] field in a request.
pub fn encode_drain_mark(node: i32, draining: bool) -> Bytes {
    [&node.to_be_bytes()[..], &[u8::from(draining)]].concat().into()
}

/// Reads what [`encode_drain_mark`] writes.
pub fn decode_drain_mark(value: &[u8]) -> Option<(i32, bool)> {
    let (node, &[draining]) = value.split_first_chunk()? else { return None };
    Some((i32::from_be_bytes(*node), draining != 0))
}
