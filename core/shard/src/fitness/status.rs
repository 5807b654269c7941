//! The status that each node sends to the others once a second, and its encoding. Pure.
//!
//! ```text
//! impairment u8 (0: none) | flags u8 | latency in ms u64 | connected nodes, i32 each      (little-endian)
//! ```

use std::collections::BTreeSet;

use bytes::{Buf, BufMut, Bytes};
use chronik_wal::types::NodeId;

/// More nodes than any cluster has.
const CONNECTED_MAX: usize = 4_096;

/// A fault that makes a node a worse leader than its peers, from the mildest to the most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impairment {
    /// The node cannot exchange messages with a node that others can reach.
    PartialNetwork = 1,
    DiskSlow,
    DiskFull,
    DiskStalled,
}

impl Impairment {
    const ALL: [Self; 4] = [Self::PartialNetwork, Self::DiskSlow, Self::DiskFull, Self::DiskStalled];

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::PartialNetwork => {
                "this node cannot exchange messages with a node that other nodes can reach"
            }
            Self::DiskSlow => {
                "WAL writes or queued requests take far longer on this node than on the other nodes"
            }
            Self::DiskFull => "the disk of this node is full",
            Self::DiskStalled => "the disk of this node does not complete its operations",
        }
    }
}

/// How fit a node is to lead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeHealth {
    pub(crate) impairment: Option<Impairment>,
    /// Whether a disk operation is overdue, so that the node may be about to report a stall.
    pub(crate) has_overdue_io: bool,
    /// Whether an impairment has ended so recently that leadership does not return yet.
    pub(crate) is_recovering: bool,
    /// Whether the node asks to be left out of Metadata responses, because its own metadata cannot advance.
    pub(crate) is_self_fenced: bool,
    /// Whether the node has not registered since it started, and therefore accepts no clients.
    pub(crate) is_starting: bool,
    /// Whether the node has no object store, a wrong one or no access to it, and therefore cannot serve tiered records.
    pub(crate) lacks_store: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeStatus {
    pub(super) health: NodeHealth,
    /// The duration of the latest WAL writes on the node's slowest shard.
    pub(super) latency_ms: u64,
    /// The unfenced nodes with which this one has had stable connections in both directions.
    pub(super) connected: BTreeSet<NodeId>,
}

impl NodeStatus {
    pub(super) fn encode(&self) -> Bytes {
        let NodeHealth {
            impairment,
            has_overdue_io,
            is_recovering,
            is_self_fenced,
            is_starting,
            lacks_store,
        } = self.health;
        let flags = u8::from(has_overdue_io)
            | u8::from(is_recovering) << 1
            | u8::from(is_self_fenced) << 2
            | u8::from(is_starting) << 3
            | u8::from(lacks_store) << 4;
        let mut body = vec![impairment.map_or(0, |impairment| impairment as u8), flags];
        body.put_u64_le(self.latency_ms);
        self.connected.iter().for_each(|node| body.put_i32_le(node.0));
        body.into()
    }

    pub(super) fn decode(mut body: &[u8]) -> Option<Self> {
        let (code, flags, latency_ms) =
            (body.try_get_u8().ok()?, body.try_get_u8().ok()?, body.try_get_u64_le().ok()?);
        let health = NodeHealth {
            impairment: Impairment::ALL.into_iter().find(|impairment| *impairment as u8 == code),
            has_overdue_io: flags & 1 != 0,
            is_recovering: flags & 2 != 0,
            is_self_fenced: flags & 4 != 0,
            is_starting: flags & 8 != 0,
            lacks_store: flags & 16 != 0,
        };
        let connected =
            body.as_chunks().0.iter().take(CONNECTED_MAX).map(|id| NodeId(i32::from_le_bytes(*id))).collect();
        Some(Self { health, latency_ms, connected })
    }
}
