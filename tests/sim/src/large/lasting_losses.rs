//! A script of the large mode: one active controller after another is switched off, and stays off for the round. Meanwhile the
//! balancer runs, and the operator moves replicas onto the dead nodes. Part of the [`World`].
//!
//! Invariants: there is a new active controller after each loss, although most of the first voters end up dead
//! (core/docs/safety.md, rule 41). Health names the moves that cannot progress (`clients/balancer.rs`).

use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal::types::{NodeId, RaftGroupId};
use rand::Rng;
use rand::seq::IndexedRandom;

use super::{RACKS, Stage, partitions};
use crate::setup::node_id;
use crate::world::World;

/// Number of nodes that are switched off in a round: more than half of seven.
const LOSS_COUNT: usize = 4;

/// Time between two losses, in which the dead voter is replaced.
const LOSS_INTERVAL_US: u64 = 15_000_000;

/// Time after the last loss for which the round continues.
const LAST_LOSS_US: u64 = 6_000_000;

/// The latest loss.
#[derive(Clone, Copy, Debug)]
pub(super) struct Loss {
    node: usize,
    at_us: u64,
    /// Whether every running node has learned of a new active controller.
    is_over: bool,
}

impl World {
    pub(super) fn lose_controllers(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        let now_us = self.now_us();
        // A very large cluster is slow to simulate.
        let loss_count = if self.plan.nodes > RACKS.len() { 1 } else { LOSS_COUNT };
        self.balancer_step()?;
        self.measure_failover();
        if let Some(loss) = self.large.loss {
            if !loss.is_over && now_us > loss.at_us + LAST_LOSS_US - 500_000 {
                return Err(format!(
                    "no node has replaced the active controller: {}",
                    self.describe_replicas(RaftGroupId::METADATA)
                ));
            }
            if self.rng.random_bool(0.005) {
                self.move_onto(snapshot, node_id(loss.node));
            }
            if now_us < loss.at_us + LOSS_INTERVAL_US || self.large.affected.len() == loss_count {
                return Ok(());
            }
        }
        let Some(node) = self.observer.leader(RaftGroupId::METADATA).map(|leader| leader.node) else {
            return Ok(());
        };
        self.count("controllers lost");
        self.large.affected.insert(node);
        self.switch_off(node);
        self.large.loss = Some(Loss { node, at_us: now_us, is_over: false });
        let is_last = self.large.affected.len() == loss_count;
        self.large.stage = Stage::Work(now_us + LAST_LOSS_US + if is_last { 0 } else { LOSS_INTERVAL_US });
        Ok(())
    }

    fn measure_failover(&mut self) {
        let now_us = self.now_us();
        let Some(loss) = self.large.loss.as_mut().filter(|loss| !loss.is_over) else { return };
        let mut snapshots =
            self.nodes.iter().filter(|node| node.is_up()).filter_map(|node| node.snapshot.as_ref());
        loss.is_over = snapshots.all(|snapshot| snapshot.controller != Some(node_id(loss.node)));
        let longest_ms = self.report.counts.entry("longest controller failover in ms").or_default();
        *longest_ms = (*longest_ms).max((now_us - loss.at_us) / 1_000);
    }

    fn move_onto(&mut self, snapshot: &Snapshot, dead: NodeId) {
        let mut movable = partitions(snapshot);
        movable.retain(|(topic, _, view)| {
            !topic.is_internal() && !view.is_reassigning() && view.replica_on(dead).is_none()
        });
        if let Some((topic, index, view)) = movable.choose(&mut self.rng) {
            self.reassign(topic, *index, Some(view.nodes().skip(1).chain([dead]).collect()));
        }
    }
}
