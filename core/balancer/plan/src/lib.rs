//! The planner of the load balancer (core/docs/balancer.md) and of the commands that move replicas. Pure; never runs on a shard.
//!
//! The goals, in order: replication factor, rack spread and disks (`repair.rs`), even load (`load.rs`, `heavy.rs`), and
//! even counts (`topics.rs`, `counts.rs`). Each changes a `layout.rs`. `bounds.rs` computes how even the load can get, and
//! `status.rs` has what the commands and the console show. `commands.rs` plans for the commands, which also even out the
//! counts of the shards (`shards.rs`).
//!
//! Invariants: a goal never undoes an earlier one. The balancer keeps the number of replicas. Only a healthy node gains a
//! replica or a leader. Each goal starts at a higher threshold than it stops at, so that noise moves nothing.

#![warn(unreachable_pub)]

mod bounds;
#[doc(hidden)]
pub mod commands;
mod counts;
mod heavy;
mod layout;
mod load;
mod repair;
mod shards;
pub mod status;
mod topics;

// Only for the features that it enables in other dependencies.
use chronik_features as _;

use serde::{Deserialize, Serialize};

use self::layout::Layout;

/// The load of a shard up to which balancing it gains nothing, in weighted bytes per second.
pub const LOAD_MIN: f64 = 512.0 * 1024.0;

/// What the planner may do with a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// It may gain replicas and leaders.
    #[default]
    Healthy,
    /// It gains nothing.
    Avoided,
    /// Its replicas must be rebuilt.
    Dead,
}

/// A node.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Node {
    /// The number of its rack, counted from 0.
    pub rack: usize,
    /// The number of shards, which is also the node's size.
    pub shards: usize,
    /// Its state.
    pub state: NodeState,
    /// The size of its disk without the reserve.
    pub capacity_bytes: f64,
    /// The bytes that are in use, or on their way to the node.
    pub used_bytes: f64,
    /// The bytes of replicas that are leaving, or whose files may not be deleted yet. They make no room for others.
    pub leaving_bytes: f64,
    /// The use up to which the disk may be filled although it is above its limit. Only commands set it.
    #[doc(hidden)]
    pub allowance_bytes: f64,
}

/// The goals for which a partition may move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mobility {
    /// All.
    #[default]
    Free,
    /// Only to leave a dead node or a full disk.
    Urgent,
    /// None.
    Pinned,
}

/// A partition. Loads are in weighted bytes per second.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Partition {
    /// The Raft group id, which determines the shard on each node.
    pub group: u64,
    /// The number of its topic, counted from 0, if that is to be spread.
    #[doc(hidden)]
    pub topic: Option<usize>,
    /// The positions of its nodes in [`Cluster::nodes`], the leader first.
    pub replicas: Vec<usize>,
    /// The load of each replica.
    pub replica_load: f64,
    /// The further load of the leader.
    pub leader_load: f64,
    /// The local size of a replica.
    pub bytes: f64,
    /// The expected growth of a replica in the near future.
    pub growth_bytes: f64,
    /// Whether it may move.
    pub mobility: Mobility,
}

impl Partition {
    /// Returns the load of the replica at a position.
    #[must_use]
    pub fn load_at(&self, position: usize) -> f64 {
        self.replica_load + if position == 0 { self.leader_load } else { 0.0 }
    }

    fn space(&self) -> f64 {
        self.bytes + self.growth_bytes
    }
}

/// The planner's input.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Cluster {
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The partitions.
    pub partitions: Vec<Partition>,
    /// The share of a disk's capacity above which the disk is relieved.
    pub disk_limit: f64,
}

/// The goal of a move, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// A replica is on a dead node.
    DeadNode,
    /// Replicas share a rack.
    RackSpread,
    /// A disk is filling up.
    DiskSpace,
    /// A node or a shard is too busy.
    Load,
    /// A node has too many replicas or leaders.
    Count,
}

impl Reason {
    /// All reasons, in order. The metadata stores their positions.
    pub const ALL: &[Self] = &[Self::DeadNode, Self::RackSpread, Self::DiskSpace, Self::Load, Self::Count];

    /// Returns the name in logs, metrics and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        ["dead_node", "rack_spread", "disk_space", "load", "count"][self as usize]
    }

    /// Returns the share of a disk's capacity up to which a move for this reason may fill it.
    #[must_use]
    pub fn disk_limit(self, configured: f64) -> f64 {
        match self {
            Self::DeadNode | Self::DiskSpace => configured.midpoint(1.0),
            Self::RackSpread => configured,
            Self::Load => configured * 0.875,
            Self::Count => configured * 0.75,
        }
    }
}

/// The new replicas of a partition.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Move {
    /// The position in [`Cluster::partitions`].
    pub partition: usize,
    /// The nodes, the leader first.
    pub replicas: Vec<usize>,
    /// The most important goal that the move serves.
    pub reason: Reason,
}

/// The planner's output.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Plan {
    /// The moves, the most important first.
    pub moves: Vec<Move>,
    /// The load of each shard of each node, before and after the moves.
    pub loads: [Vec<Vec<f64>>; 2],
    /// Lower bounds for the busiest node's load per shard, and for the busiest shard's load.
    pub bounds: [f64; 2],
    /// The goals that cannot be met, each with its node.
    pub unmet: Vec<(Reason, usize)>,
}

/// Plans the moves for all goals.
#[must_use]
pub fn plan(cluster: &Cluster) -> Plan {
    let mut layout = Layout::new(cluster);
    let before = layout.shard_loads();
    let unmet = layout.repair();
    layout.compute_bounds();
    for round in 0..3 {
        layout.balance_load(round > 0);
        let length = layout.history.len();
        layout.balance_counts();
        if layout.history.len() == length {
            break;
        }
    }
    Plan { moves: layout.moves(), loads: [before, layout.shard_loads()], bounds: layout.bounds.lowest, unmet }
}

#[cfg(test)]
mod tests;
