//! The load balancer's part of the metadata: its configs, the marks of its reassignments, and its requests. Pure.
//!
//! A *mark* distinguishes a reassignment of the balancer from an operator's, also for the next active controller. It is
//! stored as a feature, which every version can read:
//!
//! ```text
//! balancer.move.TOPIC_ID.PARTITION.NEW_PEER.OLD_NODE,OLD_NODE,…    level: 1 + reason, plus 100 if a command started it
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core_config::balancer::BalancerConfig;
use chronik_wal_format::types::{NodeId, PeerId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::command::{Command, Replica, uuid_text};
use crate::state::MetadataState;

const PREFIX: &str = "balancer.move.";
const BY_COMMAND: i16 = 100;

/// A topic id and a partition index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionKey(#[serde(with = "uuid_text")] pub Uuid, pub i32);

/// The mark of a reassignment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Mark {
    /// A new replica.
    pub peer: PeerId,
    /// The nodes before the move, in order.
    pub from: Vec<NodeId>,
    /// The position of the move's reason in the planner's list.
    pub reason: u8,
    /// Whether `cluster rebalance` has started the move.
    pub is_by_command: bool,
}

/// The marks by partition.
pub type Marks = BTreeMap<PartitionKey, Mark>;

impl Mark {
    /// Returns whether the move is still in progress, given the replicas that its partition adds and removes.
    #[must_use]
    pub fn is_active(&self, adding: &[Replica], removing: &[Replica]) -> bool {
        // The new replica gets a higher peer id if it loses its disk.
        let is_new = |one: &Replica| {
            one.peer >= self.peer && !self.from.contains(&one.node) && !removing.contains(one)
        };
        adding.iter().any(is_new) && removing.iter().any(|one| self.from.contains(&one.node))
    }

    /// Returns the command that sets or clears the mark.
    pub(crate) fn command(&self, PartitionKey(topic, partition): PartitionKey, is_set: bool) -> Command {
        let from = Vec::from_iter(self.from.iter().map(NodeId::to_string)).join(",");
        let level = 1 + i16::from(self.reason) + if self.is_by_command { BY_COMMAND } else { 0 };
        Command::SetFeature {
            name: format!("{PREFIX}{topic}.{partition}.{}.{from}", self.peer.0),
            level: if is_set { level } else { 0 },
        }
    }
}

/// Returns whether a feature is a mark, and so affects no config.
#[must_use]
pub fn is_mark(feature: &str) -> bool {
    feature.starts_with(PREFIX)
}

pub(crate) fn marks(state: &MetadataState) -> Marks {
    let parse = |(name, level): (&String, &i16)| {
        let mut parts = name.strip_prefix(PREFIX)?.split('.');
        let key = PartitionKey(parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let peer = PeerId(parts.next()?.parse().ok()?);
        let from =
            parts.next()?.split(',').map(|node| node.parse().ok().map(NodeId)).collect::<Option<_>>()?;
        Some((
            key,
            Mark {
                peer,
                from,
                reason: (level % BY_COMMAND - 1).try_into().ok()?,
                is_by_command: *level > BY_COMMAND,
            },
        ))
    };
    state.features.iter().filter_map(parse).collect()
}

/// What a metadata snapshot has about the balancer.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BalancerView {
    /// The configs.
    pub config: Arc<BalancerConfig>,
    /// The marks. One may outlast its move for a moment.
    pub marks: Arc<Marks>,
    /// Here, because [`crate::snapshot::Snapshot`] is released and so keeps its fields.
    pub(crate) membership: crate::membership::MembershipView,
}

/// What new partitions should avoid. The active controller keeps this in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlacementHints {
    /// The nodes whose disks are nearly full.
    pub full_nodes: BTreeSet<NodeId>,
    /// The busiest nodes.
    pub hot_nodes: BTreeSet<NodeId>,
    /// The busiest shards.
    pub hot_shards: BTreeSet<(NodeId, u16)>,
}

/// A request of the balancer to its controller.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalancerChange {
    /// The newest mark that the balancer has counted against its limits.
    pub newest_mark: Option<PeerId>,
    /// Whether `cluster rebalance` has requested the moves.
    pub is_by_command: bool,
    /// The moves to start, each with the expected and the new nodes, and its reason.
    pub starts: Vec<(PartitionKey, [Vec<NodeId>; 2], u8)>,
    /// The moves to cancel.
    pub cancels: Vec<PartitionKey>,
    /// The current hints.
    pub hints: PlacementHints,
}
