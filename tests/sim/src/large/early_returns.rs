//! A script of the large mode: a partition with five replicas is recovered without three of them. Two of those return at once, and
//! have a majority with a survivor that has not learned of the recovery. Part of the [`World`].
//!
//! Invariant (core/docs/safety.md, rule 27): that survivor acknowledges no more records, because the chosen copy would lack them.

use chronik_core_metadata::membership::Recovery;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_wal::types::RaftGroupId;

use super::Stage;
use crate::setup::{node_id, node_number};
use crate::world::World;

/// Length of a round, in which the nodes are fenced, given up, and elect a leader.
const ROUND_US: u64 = 9_000_000;

impl World {
    /// Switches three nodes of the partition off, and from then on requests their recovery.
    pub(super) fn give_up_majority(&mut self, snapshot: &Snapshot) -> Option<()> {
        if !self.large.affected.is_empty() {
            let dead_nodes = Vec::from_iter(self.large.affected.iter().map(|node| node_id(*node).0));
            if !self.network.has_faults() {
                self.request_recovery(dead_nodes);
            }
            return Some(());
        }
        let controller = self.observer.leader(RaftGroupId::METADATA)?.node;
        let nodes = snapshot.topic("five")?.partitions[0].nodes().map(node_number);
        for node in nodes.filter(|node| *node != controller).take(3) {
            self.large.affected.insert(node);
            self.switch_off(node);
        }
        self.large.stage = Stage::Work(self.now_us() + ROUND_US);
        Some(())
    }

    /// Called when the first node has applied a partition's recovery. Cuts the survivor that was not chosen and two of the dead
    /// nodes off from all others, and starts those two.
    pub(super) fn return_early(&mut self, first: usize, view: &PartitionView, recovery: &Recovery) {
        let others =
            view.replicas.iter().filter(|one| one.peer < recovery.peer && Some(one.peer) != recovery.source);
        let (dead, survivors): (Vec<&_>, Vec<&_>) =
            others.partition(|one| self.large.affected.contains(&node_number(one.node)));
        let unaware = survivors.iter().find(|one| node_number(one.node) != first);
        let (Some(unaware), [one, other, _]) = (unaware, &*dead) else { return };
        if self.network.has_faults() || !matches!(self.large.stage, Stage::Work(_)) {
            return;
        }
        self.count("nodes returned during a recovery");
        let (now_us, isolated) = (self.now_us(), [unaware, one, other].map(|one| node_number(one.node)));
        self.large.ledgers.entry(view.group).or_default().forbid_writes(unaware.peer, now_us);
        for outside in (0..self.plan.nodes).filter(|node| !isolated.contains(node)) {
            isolated.iter().for_each(|inside| self.sever(*inside, outside));
        }
        for node in &isolated[1..] {
            self.large.machines[*node].has_returned = true;
            self.switch_on(*node);
        }
    }
}
