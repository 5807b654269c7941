//! What the active controller tells the commands and the console about its balancer, as JSON.

use serde::{Deserialize, Serialize};

use crate::Reason;

/// A request to the balancer. Each gets its [`Status`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Request {
    /// Replace the plan with this number by a current one, and include all its moves.
    PlanAfter(u64),
    /// Carry out the plan with this number, for as long as the request is repeated.
    Execute(u64),
    /// Cancel the copies of a command.
    Stop,
}

/// The state of the balancer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Status {
    /// The value of `balancer.enable`.
    pub enabled: bool,
    /// Why no move starts.
    pub paused: Option<String>,
    /// The latest plan, with its first moves.
    pub plan: Proposal,
    /// The progress of the last plan that was started.
    pub progress: Progress,
    /// The moves in progress.
    pub running: Vec<PartitionMove>,
    /// The last moves that have ended, the newest first.
    pub recent: Vec<EndedMove>,
    /// The number of running reassignments, including those of commands and admin clients.
    #[doc(hidden)]
    pub reassignment_count: usize,
    /// The first of them: those that are held up, and then the oldest.
    #[doc(hidden)]
    pub reassignments: Vec<MoveProgress>,
}

/// A running reassignment. Internal.
#[doc(hidden)]
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MoveProgress {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The old replicas.
    pub from: Vec<i32>,
    /// The new replicas.
    pub to: Vec<i32>,
    /// The bytes to copy in all.
    pub bytes: u64,
    /// The bytes that the new replicas have.
    pub copied_bytes: u64,
    /// The rate between the last two measurements.
    pub bytes_per_second: u64,
    /// The time since this active controller first saw it.
    pub age_ms: u64,
    /// A phrase that follows "waits for".
    pub waits_for: String,
    /// Whether it waits for a node that is down or impaired.
    pub blocked: bool,
    /// Whether it has made no progress for two windows.
    pub stalled: bool,
}

impl MoveProgress {
    /// Returns whether it is blocked or stalled, rather than only slow.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.blocked || self.stalled
    }

    /// Returns what it waits for, and whether it is stalled.
    #[must_use]
    pub fn state(&self) -> String {
        format!("{}{}", self.waits_for, if self.stalled { " (stalled)" } else { "" })
    }
}

/// A plan, with names in place of positions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Proposal {
    /// Identifies the plan; 0 if there is none.
    pub number: u64,
    /// The number of moves.
    pub move_count: usize,
    /// The bytes that all moves copy.
    pub bytes: u64,
    /// The moves.
    pub moves: Vec<PartitionMove>,
    /// The load of each node.
    pub nodes: Vec<NodeLoad>,
    /// No assignment gives the busiest shard less load than this.
    pub shard_lower_bound: u64,
    /// The goals that cannot be met, with their remedies.
    pub problems: Vec<String>,
    /// What else limits the plan.
    pub notes: Vec<String>,
}

/// The load of a node before and after a plan, in weighted bytes per second.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct NodeLoad {
    /// The node id.
    pub node: i32,
    /// The average of its shards.
    pub average: [u64; 2],
    /// Its busiest shard.
    pub busiest_shard: [u64; 2],
    /// The use of its disk without the reserve, in percent.
    pub disk_percent: [u64; 2],
}

/// A move.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionMove {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The old replicas, the preferred leader first.
    pub from: Vec<i32>,
    /// The new replicas.
    pub to: Vec<i32>,
    /// The goal.
    pub reason: Reason,
    /// The bytes to copy.
    pub bytes: u64,
}

impl PartitionMove {
    /// Describes a move of a partition whose replicas have this size.
    #[must_use]
    pub fn new(
        topic: &str,
        partition: i32,
        [from, to]: [Vec<i32>; 2],
        reason: Reason,
        replica_bytes: u64,
    ) -> Self {
        let one = Self { topic: topic.to_owned(), partition, from, to, reason, bytes: 0 };
        Self { bytes: replica_bytes * one.added().count() as u64, ..one }
    }

    /// Returns the nodes that get a new replica.
    pub fn added(&self) -> impl Iterator<Item = i32> {
        self.to.iter().copied().filter(|node| !self.from.contains(node))
    }

    /// Returns the reason as a phrase.
    #[must_use]
    pub fn explanation(&self) -> String {
        let leaving: Vec<String> =
            self.from.iter().filter(|node| !self.to.contains(node)).map(i32::to_string).collect();
        let node = match &leaving[..] {
            [] => self.from.first().map_or_else(String::new, i32::to_string),
            _ => leaving.join(" or "),
        };
        match self.reason {
            Reason::DeadNode => format!("node {node} is dead"),
            Reason::RackSpread => "replicas share a rack".to_owned(),
            Reason::DiskSpace => format!("the disk of node {node} is filling up"),
            Reason::Load => format!("takes load off node {node}"),
            Reason::Count => format!(
                "node {node} has too many {}",
                if leaving.is_empty() { "leaders" } else { "replicas" }
            ),
        }
    }
}

/// A move, its outcome, and the Unix time of its end in milliseconds.
pub type EndedMove = (PartitionMove, String, i64);

/// The progress of a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Progress {
    /// The plan's number.
    pub plan: u64,
    /// The number of completed moves.
    pub completed: usize,
    /// The number of moves that wait or run.
    pub remaining: usize,
    /// The number of times that `cluster balancer off` has reached this active controller.
    pub stops: u64,
}

impl Status {
    /// Returns the state as a phrase that follows "the balancer is".
    #[must_use]
    pub fn summary(&self) -> String {
        let peak = |when: usize| {
            self.plan.nodes.iter().map(|node| node.busiest_shard[when]).max().unwrap_or(0).max(1)
        };
        let gain = match self.plan.moves.first().map(|one| one.reason) {
            Some(Reason::DeadNode) => "restore the replication factor".to_owned(),
            Some(Reason::RackSpread) => "spread replicas over the racks".to_owned(),
            Some(Reason::DiskSpace) => "relieve a disk that is filling up".to_owned(),
            Some(Reason::Load) if peak(1) < peak(0) => {
                format!("take {} % of the load off the busiest shard", 100 - 100 * peak(1) / peak(0))
            }
            Some(Reason::Load) => "even out the load".to_owned(),
            _ => "even out the numbers of replicas and leaders".to_owned(),
        };
        let state = match (&self.paused, self.plan.move_count, self.progress.remaining) {
            (Some(reason), ..) if self.enabled => format!(", but paused: {reason}"),
            (.., remaining @ 1..) => {
                format!("; {} move(s) are running, and {remaining} remain in all", self.running.len())
            }
            (_, 0, _) if self.plan.number == 0 => String::new(),
            (_, 0, _) if !self.plan.problems.is_empty() => {
                format!(", and no move helps: {}", self.plan.problems[0])
            }
            (_, 0, _) => ", and has nothing to move".to_owned(),
            (_, count, _) if self.enabled => format!("; if the imbalance lasts, {count} move(s) will {gain}"),
            (_, count, _) => format!("; {count} move(s) would {gain} (cluster rebalance --by load)"),
        };
        format!("{}{state}", if self.enabled { "on" } else { "off" })
    }
}
