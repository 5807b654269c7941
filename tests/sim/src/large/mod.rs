//! The large mode: five to nine nodes in unequal racks, so that no node has every partition, and an operator whose
//! actions overlap with faults and with each other. Part of the [`World`].
//!
//! ```text
//! a round: clients, faults and actions ─▶ the operator cleans up ─▶ healthy ─▶ every replica serves every record
//! ```
//! - `machines.rs`: the disks that are lost, late or corrupt, and the nodes that come and go
//! - `operator.rs`: the operator's requests
//! - `early_returns.rs`: the nodes that return while their recovery is being committed
//! - `clients.rs`: the producers, and the reads that end a round
//! - `ledger.rs`: the acknowledged records, and which of them a recovery may lose
//!
//! The `ReplicaObserver` checks meanwhile that no peer id is used by two data directories.

mod clients;
mod early_returns;
mod lasting_losses;
mod ledger;
mod machines;
mod operator;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_core_health::Severity;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot, TopicView};
use chronik_core_shard::Shard;
use chronik_wal::identity::shard_of;
use chronik_wal::types::RaftGroupId;
use rand::Rng;
use rand::seq::IndexedRandom;

use self::clients::{Call, Check};
use self::ledger::Ledger;
use self::machines::Machine;
use crate::setup::{RunPlan, node_number};
use crate::world::{Phase, World, WorldEvent};

/// The rack of each node. Further nodes repeat them.
pub(crate) const RACKS: [&str; 9] = ["a", "a", "b", "a", "c", "b", "a", "b", "c"];

/// The shard counts from which each node gets one.
pub(crate) const SHARD_COUNTS: [u16; 6] = [1, 1, 2, 3, 4, 6];

/// The first round has no corrupt replicas, because no segment is closed yet.
const ROUNDS: u32 = 2;

/// Time within which the cluster must be healthy after a round, and then must have served its records.
const SETTLING_US_MAX: u64 = 90_000_000;

/// Time after which a fault must show in the health conditions.
const HEALTH_DELAY_US: u64 = 1_200_000;

/// Lower seeds have no congestion, so that the known seeds of planted bugs and of past failures stay valid.
const FIRST_CONGESTED_SEED: u64 = 600_000;

/// Interval at which the operator looks at the cluster.
const INSPECTION_US: u64 = 200_000;

/// What happens to the disks in a round. Only [`Self::LostDisks`] may lose a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Theme {
    /// Nodes start before their disks are mounted.
    LateDisks,
    /// Disks are permanently lost, or the operator takes a paused node for dead. With `is_unclean`, the operator also asks for unclean elections.
    LostDisks { is_unclean: bool },
    /// Replicas of one partition lose their oldest segment, and are repaired with `log repair`.
    LostSegments,
    /// One replica has a flipped bit that has not been read.
    FlippedBit,
}

#[derive(Debug)]
enum Stage {
    /// Waits for a healthy cluster that has all topics.
    Settle,
    /// Runs the remaining checks.
    Verify(VecDeque<Check>),
    /// Runs a round until this time.
    Work(u64),
}

/// The state of a run in the large mode.
pub(crate) struct LargeRun {
    stage: Stage,
    stage_since_us: u64,
    inspected_us: u64,
    rounds: u32,
    /// Whether a node has been cut off from the active controller, so that it misses the lifting of the retention.
    is_lifting_retention: bool,
    theme: Theme,
    machines: Vec<Machine>,
    /// The nodes that were in the metadata quorum when the round began, and still are.
    voters: BTreeSet<usize>,
    /// The nodes whose disks are lost or late in this round.
    affected: BTreeSet<usize>,
    /// One of those nodes that is only paused, and since when.
    frozen: Option<(usize, u64)>,
    /// A partition that is corrupt in this round, and one of the nodes on which it is.
    corrupt: Option<(RaftGroupId, usize)>,
    loss: Option<lasting_losses::Loss>,
    ledgers: BTreeMap<RaftGroupId, Ledger>,
    calls: BTreeMap<u64, Call>,
    /// Since when the cluster has reported that it is healthy.
    pub(crate) healthy_since_us: Option<u64>,
    /// What the round is waiting for.
    obstacle: String,
}

impl LargeRun {
    pub(crate) fn new(plan: &RunPlan) -> Self {
        Self {
            stage: Stage::Settle,
            stage_since_us: 0,
            inspected_us: 0,
            rounds: 0,
            is_lifting_retention: false,
            theme: Theme::LateDisks,
            machines: (0..plan.nodes).map(|node| Machine::new(node >= plan.initial_nodes())).collect(),
            voters: BTreeSet::new(),
            affected: BTreeSet::new(),
            frozen: None,
            corrupt: None,
            loss: None,
            ledgers: BTreeMap::new(),
            calls: BTreeMap::new(),
            healthy_since_us: None,
            obstacle: String::new(),
        }
    }
}

impl RunPlan {
    /// Returns a plan of the large mode.
    #[must_use]
    pub fn large(seed: u64) -> Self {
        let nodes = 5 + (seed % 5) as usize;
        Self {
            is_large: true,
            joining_nodes: (nodes - 5).min((seed / 5 % 3) as usize),
            // The mode loses and damages disks by itself.
            has_disk_wipes: false,
            bit_rot: false,
            clock_jumps: false,
            has_leader_rebalance: seed.is_multiple_of(7),
            has_resharding: seed.is_multiple_of(4),
            has_congestion: seed >= FIRST_CONGESTED_SEED && seed % 11 < 4,
            ..Self::fixed_cluster(seed, nodes)
        }
    }

    /// Returns a plan of the large mode in which a replaced leader resumes to find its own members assigned again.
    #[must_use]
    pub fn late_cancels(seed: u64) -> Self {
        Self { has_late_cancels: true, network_partitions: false, has_congestion: false, ..Self::large(seed) }
    }

    /// Returns a plan of the large mode in which nodes return while the recovery that gives them up is being committed.
    #[must_use]
    pub fn early_returns(seed: u64) -> Self {
        // The metadata quorum must keep its majority without four nodes.
        let plan =
            Self { nodes: RACKS.len(), joining_nodes: 0, has_early_returns: true, ..Self::large(seed) };
        Self { network_partitions: false, has_congestion: false, ..plan }
    }

    /// Returns a plan of the large mode in which four active controllers die, one after another, and moves get stuck.
    #[must_use]
    pub fn lasting_losses(seed: u64) -> Self {
        let plan = Self {
            nodes: 7 + (seed % 3) as usize,
            joining_nodes: 0,
            has_lasting_losses: true,
            // A node on a full disk can neither vote nor publish the new controller.
            disk_faults: false,
            ..Self::large(seed)
        };
        Self { network_partitions: false, has_congestion: false, ..plan }
    }

    /// Returns a plan of the large mode in which a report of a move arrives after the move was reversed and repeated.
    #[must_use]
    pub fn reversed_moves(seed: u64) -> Self {
        Self {
            has_reversed_moves: true,
            network_partitions: false,
            has_congestion: false,
            ..Self::large(seed)
        }
    }

    /// Returns a plan of the large mode in which the nodes that are given up return.
    #[must_use]
    pub fn mistaken_for_dead(seed: u64) -> Self {
        Self { has_returning_nodes: true, ..Self::large(seed) }
    }

    /// Returns a plan of the large mode in which a node has outdated settings, by which every record has expired.
    #[must_use]
    pub fn lifted_retention(seed: u64) -> Self {
        Self { has_lifted_retention: true, has_congestion: false, ..Self::large(seed) }
    }
}

/// Returns each partition with its topic and index.
fn partitions(snapshot: &Snapshot) -> Vec<(&Arc<TopicView>, i32, &PartitionView)> {
    let topics = snapshot.topics.values();
    topics
        .flat_map(|topic| (0..).zip(&topic.partitions).map(move |(index, view)| (topic, index, view)))
        .collect()
}

impl World {
    /// Runs one step of the clients and of the operator.
    pub(crate) fn large_step(&mut self) -> Result<(), String> {
        let now_us = self.now_us();
        let delay_us = self.rng.random_range(1_000..30_000);
        self.queue.schedule_after(delay_us, WorldEvent::ClientsStep);
        if now_us > self.large.stage_since_us + SETTLING_US_MAX {
            return Err(format!("stuck after {:?}: {}", self.large.theme, self.describe_obstacle()));
        }
        let Some(snapshot) = self.newest_snapshot() else { return Ok(()) };
        let is_inspecting = now_us >= self.large.inspected_us + INSPECTION_US;
        if is_inspecting {
            self.large.inspected_us = now_us;
            self.inspect_health(&snapshot)?;
            self.continue_drains(&snapshot);
        }
        let is_healthy =
            self.large.healthy_since_us.is_some_and(|since_us| since_us + HEALTH_DELAY_US <= now_us);
        match &self.large.stage {
            Stage::Work(until_us) if now_us < *until_us => {
                (0..2).for_each(|_| self.produce_to_random_partition());
                if self.plan.has_late_cancels {
                    self.move_and_cancel(&snapshot);
                } else if self.plan.has_reversed_moves {
                    self.move_or_reverse(&snapshot)?;
                } else if self.plan.has_lasting_losses {
                    self.lose_controllers(&snapshot)?;
                } else if self.plan.has_early_returns {
                    self.give_up_majority(&snapshot);
                } else if self.rng.random_bool(0.1) {
                    self.operator_step(&snapshot);
                }
            }
            Stage::Work(_) => {
                self.end_faults();
                self.enter(Stage::Settle);
            }
            Stage::Settle if is_inspecting => match self.clean_up(&snapshot) {
                Some(obstacle) => self.large.obstacle = obstacle,
                None if is_healthy => self.enter(Stage::Verify(clients::checks(&snapshot))),
                None => {}
            },
            Stage::Settle => {}
            Stage::Verify(checks) if !checks.is_empty() => self.continue_checks(&snapshot),
            Stage::Verify(_) if self.large.rounds == ROUNDS || self.large.loss.is_some() => {
                self.phase = Phase::Done
            }
            Stage::Verify(_) => self.begin_round(&snapshot)?,
        }
        Ok(())
    }

    fn enter(&mut self, stage: Stage) {
        self.phase = if matches!(stage, Stage::Work(_)) { Phase::Work } else { Phase::Converge };
        (self.large.stage, self.large.stage_since_us) = (stage, self.now_us());
        self.large.healthy_since_us = self.large.healthy_since_us.filter(|_| self.phase == Phase::Work);
    }

    fn begin_round(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        use Theme::*;
        let lost = LostDisks { is_unclean: self.rng.random() };
        let themes = match self.plan.has_returning_nodes {
            true => [lost; 4],
            false if self.plan.has_early_returns || self.plan.has_lasting_losses => {
                [LostDisks { is_unclean: false }; 4]
            }
            false => [LateDisks, lost, LostSegments, FlippedBit],
        };
        let theme =
            *themes[..if self.large.rounds == 0 { 2 } else { 4 }].choose(&mut self.rng).expect("a theme");
        tracing::info!(?theme, "a round begins");
        (self.large.theme, self.large.corrupt, self.large.frozen) = (theme, None, None);
        self.large.affected.clear();
        self.large.machines.iter_mut().for_each(|machine| machine.has_returned = false);
        self.large.rounds += 1;
        let is_scripted = self.plan.has_late_cancels
            || self.plan.has_early_returns
            || self.plan.has_reversed_moves
            || self.plan.has_lasting_losses;
        self.active_faults.allow_crashes(if is_scripted { 0 } else { 3 });
        let until_us = self.now_us() + self.rng.random_range(1_500_000..6_000_000);
        self.enter(Stage::Work(until_us));
        match theme {
            _ if is_scripted => Ok(()),
            LostSegments | FlippedBit => self.corrupt_replicas(snapshot),
            LateDisks | LostDisks { .. } => Ok(()),
        }
    }

    /// Returns the newest metadata that any running node has.
    fn newest_snapshot(&self) -> Option<Arc<Snapshot>> {
        let snapshots =
            self.nodes.iter().filter(|node| node.is_up()).filter_map(|node| node.snapshot.as_ref());
        snapshots.max_by_key(|snapshot| snapshot.index).cloned()
    }

    /// Returns the shard that has, or would have, a node's replica of a Raft group.
    fn shard_on(&self, node: usize, group: RaftGroupId) -> Option<&Shard> {
        let shards = &self.nodes[node].shards;
        (!shards.is_empty()).then(|| &shards[usize::from(shard_of(group, shards.len() as u16).0)].shard)
    }

    /// Returns what `cluster health` would complain about first.
    fn health_problem(&self, snapshot: &Snapshot) -> Option<String> {
        // Congestion is no health condition, but it lets replicas in the ISR lag by more than `HEALTH_DELAY_US`.
        if self.congestion.is_active(self.now_us()) {
            return Some("the network is congested".to_owned());
        }
        for node in snapshot.brokers.keys().map(|node| &self.nodes[node_number(*node)]) {
            if !node.is_up()
                || node.is_paused
                || node.snapshot.as_ref().is_none_or(|own| !own.fenced.is_empty())
            {
                return Some(format!("node {} is down, or has fenced a node", node.id()));
            }
            for conditions in node.shards.iter().map(|host| host.shard.conditions()) {
                if let Some(found) = conditions.iter().find(|one| one.severity > Severity::Warning) {
                    return Some(format!("node {} reports: {found}", node.id()));
                }
            }
        }
        partitions(snapshot).into_iter().find_map(|(topic, index, view)| {
            let is_complete = view.leader.is_some() && view.nodes().all(|node| view.in_sync.contains(&node));
            (!is_complete || snapshot.lacks_majority(view))
                .then(|| format!("{}-{index} lacks a replica", topic.name))
        })
    }

    /// Checks that a cluster that has reported for a while that it is healthy has every record on every replica.
    fn inspect_health(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        let now_us = self.now_us();
        if let Some(problem) = self.health_problem(snapshot) {
            (self.large.obstacle, self.large.healthy_since_us) = (problem, None);
            return Ok(());
        }
        let since_us = *self.large.healthy_since_us.get_or_insert(now_us);
        if now_us < since_us + HEALTH_DELAY_US {
            return Ok(());
        }
        self.count("healthy clusters inspected");
        for (topic, index, view) in
            partitions(snapshot).into_iter().filter(|(.., view)| !view.is_reassigning())
        {
            let Some(ledger) = self.large.ledgers.get(&view.group) else { continue };
            for node in view.nodes() {
                let replica = self
                    .shard_on(node_number(node), view.group)
                    .and_then(|shard| shard.partitions().get(&view.group));
                let offsets = replica.map_or(0..0, |replica| replica.log_start.0..replica.high_watermark.0);
                if let Some(offset) = ledger.first_missing(&offsets, now_us - HEALTH_DELAY_US) {
                    let name = &topic.name;
                    return Err(format!(
                        "healthy, but node {node} has only {offsets:?} of {name}-{index}, without {offset}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn describe_obstacle(&self) -> String {
        let snapshot = self.newest_snapshot();
        let is_unsettled =
            |view: &PartitionView| self.replica_mismatch(view).is_some() || view.leader.is_none();
        let unsettled =
            snapshot.iter().flat_map(|snapshot| partitions(snapshot)).find(|(.., view)| is_unsettled(view));
        let details = unsettled.map(|(topic, index, view)| {
            format!("{}-{index}: {view:?}, {}", topic.name, self.describe_replicas(view.group))
        });
        let health = snapshot.and_then(|snapshot| self.health_problem(&snapshot));
        format!(
            "{}; {health:?}; {:?}; {}",
            self.large.obstacle,
            self.large.machines,
            details.unwrap_or_default()
        )
    }
}
