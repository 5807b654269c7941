//! Fault injection: process and machine crashes, disk errors, full and slow disks, shard count changes,
//! network partitions, congestion, paused processes and clock jumps.
//!
//! Every crash must have an injected cause. A node that exits or fails to start without one fails the run.

pub(crate) mod congestion;
pub(crate) mod incidents;
pub(crate) mod liveness;
pub(crate) mod mistakes;

use std::path::PathBuf;

use chronik_core_metadata::freshness::STALENESS_MAX_MS;
use chronik_wal::disk::SimDisk;
use chronik_wal::disk::sim::{CrashPolicy, SimFaults};
use rand::rngs::SmallRng;
use rand::{Rng, RngCore};

use super::disk::clear_producer_snapshots;
use super::large::SHARD_COUNTS;
use super::node::{CLUSTER_ID_STORE_FAILED, OUTDATED_DATA_DIRECTORY};
use super::setup::{PlantedBug, RunPlan};
use super::world::{Phase, World, WorldEvent};

/// Maximum wall clock skew, in milliseconds. With more skew, a node would reject a producer's timestamps as
/// too far in the future.
pub const CLOCK_SKEW_MS_MAX: i64 = 1_500_000;

/// Maximum number of disks lost in a run, one at a time.
const DISK_LOSSES_MAX: u32 = 3;

/// Maximum time after which a sent request can still take effect.
pub(super) const REQUEST_LIFETIME_US_MAX: u64 = 12_000_000;

/// Time after a disk loss by which every peer connection to that node has detected the loss.
const LOSS_DETECTION_US: u64 = 2_000_000;

/// The currently active faults.
#[derive(Debug)]
pub struct ActiveFaults {
    crashes_left: u32,
    nodes: Vec<NodeFaults>,
    /// Number of disks that may still be lost, one at a time.
    disk_losses_left: u32,
    /// Time of the last disk loss.
    last_disk_loss_us: Option<u64>,
    /// Time at which a client last requested fewer replicas.
    replicas_reduced_us: Option<u64>,
    /// Counter of network partitions, so that the end of an older partition does not heal a newer one.
    network_partition_id: u64,
    /// Crash points of a scripted run: the disk operation at which the node crashes, and optionally the one
    /// at which it crashes again during recovery.
    scripted_crash_points: Option<(u64, Option<u64>)>,
}

/// Maximum duration of a clean shutdown of a single-node cluster. Such a shutdown waits only for the node's
/// own disk. The disk is healthy by then, but if it was full before, the node may take a second to retry.
const STOP_US_MAX: u64 = 1_500_000;

/// The active faults of one node.
#[derive(Debug)]
struct NodeFaults {
    /// The injected fault that may crash the node, if any.
    crash_cause: Option<&'static str>,
    /// Whether a disk fault is active. It lasts until the next fault change.
    has_disk_fault: bool,
    shards: u16,
    /// Start time of the clean shutdown in progress.
    shutdown_started_us: Option<u64>,
    /// Whether a bit on the node's disk has been flipped.
    has_bit_flip: bool,
}

impl ActiveFaults {
    /// Creates the initial state, with no active faults.
    pub fn new(plan: &RunPlan, rng: &mut SmallRng) -> Self {
        let scripted = plan.crash_at_steps;
        let node = |_| {
            let shards = match scripted {
                Some(_) => 2,
                None if plan.is_large => SHARD_COUNTS[rng.random_range(0..SHARD_COUNTS.len())],
                None => rng.random_range(1..=3),
            };
            NodeFaults {
                crash_cause: None,
                has_disk_fault: false,
                shards,
                shutdown_started_us: None,
                has_bit_flip: false,
            }
        };
        let nodes = (0..plan.nodes).map(node).collect();
        Self {
            crashes_left: plan.crashes,
            nodes,
            disk_losses_left: DISK_LOSSES_MAX,
            last_disk_loss_us: None,
            replicas_reduced_us: None,
            network_partition_id: 0,
            scripted_crash_points: scripted,
        }
    }

    /// Allows more crashes after the faults have ended.
    pub fn allow_crashes(&mut self, count: u32) {
        self.crashes_left = count;
    }

    /// Whether a node's disk is currently slow or full.
    #[must_use]
    pub fn has_bad_disk(&self, node: usize) -> bool {
        self.nodes[node].has_disk_fault
    }
}

impl World {
    pub(super) fn prepare_first_start(&mut self) {
        if let Some((first, _)) = self.active_faults.scripted_crash_points {
            self.nodes[0].disk.crash_after(first);
            self.active_faults.nodes[0].crash_cause = Some("scripted crash");
        }
    }

    /// Starts and ends faults at random while the clients work.
    pub(super) fn fault_step(&mut self) -> Result<(), String> {
        // Aim for about twenty fault changes per run, regardless of client speed. In a cluster, leave time
        // for elections.
        let next_us = match self.plan.nodes {
            1 => self.clients.interval_us_max * self.rng.random_range(2..40),
            _ => self.rng.random_range(20_000..1_200_000),
        };
        self.queue.schedule_after(next_us, WorldEvent::FaultStep);
        self.maybe_congest();
        let node = self.rng.random_range(0..self.plan.nodes);
        let node_faults = &mut self.active_faults.nodes[node];
        if node_faults.has_disk_fault {
            node_faults.has_disk_fault = false;
            self.clear_disk_faults(node);
            return Ok(());
        }
        let is_busy = !self.nodes[node].is_up()
            || node_faults.crash_cause.is_some()
            || node_faults.shutdown_started_us.is_some();
        if self.phase != Phase::Work || is_busy || self.active_faults.scripted_crash_points.is_some() {
            return Ok(());
        }
        match self.rng.random_range(0..if self.plan.nodes == 1 { 10 } else { 20 }) {
            0..6 if self.active_faults.crashes_left > 0 => {
                self.active_faults.crashes_left -= 1;
                self.inject_crash(node)
            }
            6..8 if self.plan.disk_faults => {
                self.active_faults.nodes[node].has_disk_fault = true;
                self.inject_disk_fault(node);
                Ok(())
            }
            10..13 if self.plan.network_partitions => {
                self.inject_pause(node);
                Ok(())
            }
            13..18 if self.plan.network_partitions => {
                self.partition_node(node);
                Ok(())
            }
            18 if self.plan.clock_jumps => {
                self.count("clock jump");
                let skew_ms = self.rng.random_range(-CLOCK_SKEW_MS_MAX..=CLOCK_SKEW_MS_MAX);
                self.nodes[node].clock_skew_ms = skew_ms;
                Ok(())
            }
            19 if self.plan.network_partitions => {
                self.network.delay_us_max = [400, 400, 5_000, 40_000][self.rng.random_range(0..4)];
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Pauses a process. The pause may be shorter or longer than an election and than the peer connection
    /// timeout.
    fn inject_pause(&mut self, node: usize) {
        if self.nodes[node].is_paused {
            return;
        }
        self.count("process paused");
        self.pause(node);
        let duration_us = [100_000, 700_000, 3_000_000][self.rng.random_range(0..3)];
        let mut duration_us = self.rng.random_range(10_000..duration_us);
        if self.plan.acls && self.rng.random_bool(0.2) {
            duration_us += STALENESS_MAX_MS * 1_000;
        }
        self.queue.schedule_after(duration_us, WorldEvent::Resume(node));
    }

    /// Cuts some of the network paths between a node and the others for a while.
    fn partition_node(&mut self, node: usize) {
        let others: Vec<usize> = (0..self.plan.nodes).filter(|other| *other != node).collect();
        match self.rng.random_range(0..4) {
            0 => {
                self.count("one way cut");
                let other = others[self.rng.random_range(0..others.len())];
                self.cut_direction(node, other);
            }
            1 => {
                self.count("nobody is heard");
                others.into_iter().for_each(|other| self.cut_direction(other, node));
            }
            2 => {
                self.count("two apart");
                let other = others[self.rng.random_range(0..others.len())];
                self.cut_direction(node, other);
                self.cut_direction(other, node);
            }
            _ => {
                self.count("cut off");
                for other in others {
                    self.cut_direction(node, other);
                    self.cut_direction(other, node);
                }
            }
        }
        self.active_faults.network_partition_id += 1;
        let duration_us = [300_000, 1_000_000, 4_000_000][self.rng.random_range(0..3)];
        // Compaction must cope with a replica that lags for longer than tombstones are retained.
        let duration_factor = if self.plan.has_compaction { 4 } else { 1 };
        let mut duration_us = self.rng.random_range(10_000..duration_us) * duration_factor;
        if self.plan.acls && self.rng.random_bool(0.3) {
            // Longer than a node may authorize clients with stale ACLs.
            duration_us += STALENESS_MAX_MS * 1_500;
        }
        self.queue.schedule_after(duration_us, WorldEvent::Heal(self.active_faults.network_partition_id));
    }

    /// Heals all network partitions, if `network_partition_id` is the latest one.
    pub(super) fn heal_network_partition(&mut self, network_partition_id: u64) {
        if network_partition_id == self.active_faults.network_partition_id {
            self.heal_network();
        }
    }

    /// Makes the disk slow or full for a while.
    fn inject_disk_fault(&mut self, node: usize) {
        if self.rng.random_bool(0.5) {
            self.count("slow disk");
            self.nodes[node].delay_us_max = self.rng.random_range(5_000..300_000);
        } else {
            self.count("full disk");
            let free_bytes = self.rng.random_range(0..40_000);
            let capacity = Some(self.nodes[node].disk.used_bytes() + free_bytes);
            // Derived from `free_bytes` instead of a new random number, so that known seeds run the same up to this
            // point.
            let copy_on_write = free_bytes % 2 == 1;
            if copy_on_write {
                self.count("full disk that copies on write");
            }
            self.nodes[node].disk.set_faults(SimFaults { capacity, copy_on_write, ..SimFaults::default() });
        }
    }

    /// Ends the faults of a node whose process has been terminated.
    pub(super) fn forget_faults(&mut self, node: usize) {
        let faults = &mut self.active_faults.nodes[node];
        (faults.crash_cause, faults.has_disk_fault, faults.shutdown_started_us) = (None, false, None);
        self.nodes[node].disk.restart_process();
        self.clear_disk_faults(node);
    }

    fn clear_disk_faults(&mut self, node: usize) {
        let sim_node = &mut self.nodes[node];
        (sim_node.delay_us_max, sim_node.slow_write_us, sim_node.is_wal_hung, sim_node.are_files_hung) =
            (400, 0, false, false);
        sim_node.step_duration_us = 0;
        self.nodes[node].disk.set_faults(SimFaults::default());
    }

    /// Terminates the process: immediately, at an upcoming write, or through a disk error.
    pub(super) fn inject_crash(&mut self, node: usize) -> Result<(), String> {
        let kinds = if self.plan.disk_faults { 8 } else { 6 };
        match self.rng.random_range(0..kinds) {
            0 => {
                self.active_faults.nodes[node].crash_cause = Some("killed");
                self.on_node_crashed(node, "killed")
            }
            1 => {
                self.count("clean stop");
                self.active_faults.nodes[node].shutdown_started_us = Some(self.now_us());
                self.nodes[node].stop(&mut self.rng);
                Ok(())
            }
            2..6 => {
                self.active_faults.nodes[node].crash_cause = Some("crash at a write");
                let steps = self.rng.random_range(1..40);
                self.nodes[node].disk.crash_after(steps);
                Ok(())
            }
            6 => {
                self.active_faults.nodes[node].crash_cause = Some("write error");
                self.nodes[node].disk.set_faults(SimFaults { write_error: 0.1, ..SimFaults::default() });
                Ok(())
            }
            _ => {
                self.active_faults.nodes[node].crash_cause = Some("sync error");
                self.nodes[node].disk.set_faults(SimFaults { sync_error: 0.1, ..SimFaults::default() });
                Ok(())
            }
        }
    }

    /// Crashes each of these nodes with a probability of three in four, all at the same instant. Each crash
    /// is a process kill or a power cut.
    pub(super) fn crash_nodes(&mut self, nodes: &[usize]) -> Result<(), String> {
        for &node in nodes {
            let node_faults = &self.active_faults.nodes[node];
            let is_busy = !self.nodes[node].is_up()
                || node_faults.crash_cause.is_some()
                || node_faults.shutdown_started_us.is_some();
            if self.phase == Phase::Work && !is_busy && self.rng.random_bool(0.75) {
                self.count("killed");
                self.terminate_and_schedule_restart(node)?;
            }
        }
        Ok(())
    }

    /// Handles the unplanned exit of a process. Its machine may lose power as well.
    pub(super) fn on_node_crashed(&mut self, node: usize, reason: &str) -> Result<(), String> {
        if self.handle_expected_exit(node, reason) {
            return Ok(());
        }
        // A node exits if it cannot store the cluster ID in its data directory. It is restarted once there is
        // free space.
        let is_full =
            reason.starts_with(CLUSTER_ID_STORE_FAILED) && self.active_faults.nodes[node].has_disk_fault;
        if is_full {
            self.active_faults.nodes[node].has_disk_fault = false;
            self.clear_disk_faults(node);
        }
        let full_disk_cause = is_full.then_some("ended by a full disk");
        let outdated_cause = (reason.starts_with(OUTDATED_DATA_DIRECTORY) && self.was_restored(node))
            .then_some("found outdated");
        let Some(crash_cause) =
            self.active_faults.nodes[node].crash_cause.take().or(full_disk_cause).or(outdated_cause)
        else {
            return Err(format!("node {node} exited without an injected fault: {reason}"));
        };
        self.count(crash_cause);
        self.trace(self.nodes[node].disk.steps());
        self.terminate_and_schedule_restart(node)
    }

    /// Handles the completion of a clean shutdown.
    pub(super) fn on_node_stopped(&mut self, node: usize) -> Result<(), String> {
        let elapsed_us =
            self.active_faults.nodes[node].shutdown_started_us.map_or(0, |began_us| self.now_us() - began_us);
        if self.plan.nodes == 1 && elapsed_us > STOP_US_MAX {
            return Err(format!("a clean stop took {} ms", elapsed_us / 1_000));
        }
        let flips_bit = self.plan.bit_rot && self.may_lose_a_disk() && self.rng.random_bool(0.7);
        self.terminate_and_schedule_restart(node)?;
        if flips_bit {
            self.flip_wal_bit(node);
        }
        Ok(())
    }

    /// Flips a bit in the WAL of a node that was shut down cleanly.
    ///
    /// This is not done after a crash, because a flipped bit in the last WAL write would then look like a
    /// torn write. A clean shutdown marks that write as durable (core/docs/safety.md, rule 3).
    fn flip_wal_bit(&mut self, node: usize) {
        let disk = &self.nodes[node].disk;
        let is_wal = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "wal");
        let mut nonzero_positions = Vec::new();
        for path in disk.files().into_iter().filter(is_wal) {
            let contents = disk.contents(&path).unwrap_or_default();
            // Skip zero bytes, most of which were never written.
            let bytes = (0..contents.len()).filter(|position| contents[*position] != 0);
            nonzero_positions.extend(bytes.map(|position| (path.clone(), position as u64)));
        }
        if nonzero_positions.is_empty() {
            return;
        }
        let (path, position) =
            nonzero_positions.swap_remove(self.rng.random_range(0..nonzero_positions.len()));
        self.nodes[node].disk.flip_bit(&path, position, self.rng.random_range(0..8));
        self.active_faults.nodes[node].has_bit_flip = true;
        self.on_disk_lost();
        self.count("bit rot");
    }

    /// Cuts the power of all machines at once, at the end of a run.
    pub(super) fn power_cut(&mut self) {
        self.count("power cut");
        for node in 0..self.plan.nodes {
            self.crash_disk(node, CrashPolicy::SyncedOnly);
            self.terminate_process(node, true);
        }
        for node in 0..self.plan.nodes {
            self.queue.schedule_after(1_000, WorldEvent::Start(node));
        }
    }

    fn terminate_and_schedule_restart(&mut self, node: usize) -> Result<(), String> {
        self.check_segments(node)?;
        self.active_faults.nodes[node].shutdown_started_us = None;
        let is_power_cut = self.apply_crash_policy(node);
        self.terminate_process(node, is_power_cut);
        let restart_delay_us_max = if self.plan.nodes == 1 { 50_000 } else { 2_000_000 };
        let delay_us = self.rng.random_range(1_000..restart_delay_us_max);
        self.queue.schedule_after(delay_us, WorldEvent::Start(node));
        Ok(())
    }

    pub(super) fn terminate_process(&mut self, node: usize, is_power_cut: bool) {
        self.record_process_exit(node, is_power_cut);
        self.nodes[node].terminate();
        self.observer.on_node_exit(node);
        self.close_peer_connections(node, is_power_cut);
        self.drop_pending(node);
    }

    /// Chooses and applies the effect of a process exit on its disk. Returns true if the machine went down
    /// too.
    fn apply_crash_policy(&mut self, node: usize) -> bool {
        let kind = if self.plan.power_cuts { self.rng.random_range(0..5) } else { 0 };
        let kind = if self.may_lose_power(node) { kind } else { 0 };
        match kind {
            _ if self.maybe_wipe_disk(node) => {}
            0 => {
                self.count("process killed");
                self.nodes[node].disk.restart_process();
            }
            1 | 2 => {
                self.count("power cut");
                self.crash_disk(node, CrashPolicy::SyncedOnly);
            }
            _ => {
                self.count("power cut, torn");
                self.crash_disk(node, CrashPolicy::Random);
            }
        }
        self.clear_disk_faults(node);
        self.active_faults.nodes[node].has_disk_fault = false;
        kind != 0
    }

    /// May replace the node's disk with an empty one, so that the node returns as a new incarnation. Returns
    /// whether it did.
    fn maybe_wipe_disk(&mut self, node: usize) -> bool {
        if !self.plan.has_disk_wipes || !self.may_lose_a_disk() || self.rng.random_bool(0.5) {
            return false;
        }
        self.on_disk_lost();
        self.replace_with_empty_disk(node);
        true
    }

    fn replace_with_empty_disk(&mut self, node: usize) {
        self.count("disk wiped");
        self.active_faults.nodes[node].has_bit_flip = false;
        self.report.disk_steps += self.nodes[node].disk.steps();
        self.nodes[node].disk = SimDisk::new(self.rng.next_u64());
        self.nodes[node].disk_replacements += 1;
        if self.plan.planted_bug != Some(PlantedBug::WipedNodeKeepsIdentity) {
            self.nodes[node].directory_id[15] += 0x10;
        }
    }

    /// Whether a disk may be lost now. The cluster must have formed, so that it can restore the data, and the
    /// data of all previously lost disks must have been restored. Losing two of three copies at once would
    /// lose the majority.
    fn may_lose_a_disk(&self) -> bool {
        let has_cluster_formed = !self.model.topics.is_empty();
        has_cluster_formed
            && !self.is_reducing_replicas()
            && self.active_faults.disk_losses_left > 0
            && !self.has_reduced_replicas()
            && self.incomplete_membership().is_none()
    }

    /// Whether a request for fewer replicas can still take effect.
    fn is_reducing_replicas(&self) -> bool {
        self.active_faults
            .replicas_reduced_us
            .is_some_and(|at_us| self.now_us() < at_us + REQUEST_LIFETIME_US_MAX)
    }

    fn on_disk_lost(&mut self) {
        self.active_faults.disk_losses_left -= 1;
        self.active_faults.last_disk_loss_us = Some(self.now_us());
    }

    /// Whether a client may request fewer replicas for a partition. This is not allowed right after a disk
    /// loss, because the leader may not have detected the loss yet and would still count on that replica.
    pub(super) fn try_allow_replica_reduction(&mut self) -> bool {
        let now_us = self.now_us();
        if self.active_faults.last_disk_loss_us.is_some_and(|at_us| now_us < at_us + LOSS_DETECTION_US) {
            return false;
        }
        self.active_faults.replicas_reduced_us = Some(now_us);
        true
    }

    /// Whether a client may add a partition to a topic.
    ///
    /// The new partition gets as many replicas as the topic's first partition has at that time. If that
    /// number has been reduced, and one replica is assigned to a node whose disk loss is still undetected,
    /// the new partition would never have a quorum (core/docs/safety.md, rule 27). While the number may be
    /// reduced, adding a partition and losing a disk are therefore mutually exclusive, as they are for a
    /// request for fewer replicas.
    pub(super) fn try_allow_new_partition(&mut self) -> bool {
        let now_us = self.now_us();
        if !self.is_reducing_replicas() && !self.has_reduced_replicas() {
            return true;
        }
        let has_bit_flip =
            |node: usize| self.active_faults.nodes[node].has_bit_flip && !self.nodes[node].is_up();
        if self.has_unregistered_disk() || (0..self.plan.nodes).any(has_bit_flip) {
            return false;
        }
        self.active_faults.replicas_reduced_us = Some(now_us);
        true
    }

    fn crash_disk(&mut self, node: usize, crash_policy: CrashPolicy) {
        self.report.disk_steps += self.nodes[node].disk.steps();
        self.nodes[node].disk = self.nodes[node].disk.crash(crash_policy);
        if self.plan.planted_bug == Some(PlantedBug::ProducerSnapshotsLost) {
            clear_producer_snapshots(&self.nodes[node].disk);
        }
    }

    /// Starts the node, possibly with a different shard count, and possibly with a crash during startup.
    pub(super) fn start_node(&mut self, node: usize) -> Result<(), String> {
        // A mistake may be undone before the start that follows it.
        if self.plan.incident.is_some() && self.nodes[node].is_up() || self.is_start_suppressed(node) {
            return Ok(());
        }
        if self.plan.has_resharding && self.phase == Phase::Work && self.rng.random_bool(0.25) {
            self.active_faults.nodes[node].shards = self.rng.random_range(1..=4);
            self.count("another shard count");
        }
        self.arm_startup_crash(node);
        let shards = self.active_faults.nodes[node].shards;
        let is_outdated = self.was_restored(node)
            && self.report.counts.contains_key("found outdated")
            && !self.report.counts.contains_key("disk wiped");
        match self.nodes[node].start(shards, &mut self.rng) {
            Ok(()) if is_outdated => {
                Err(format!("node {node} started on a data directory that it had detected as outdated"))
            }
            Ok(()) => {
                self.count("started");
                // A node can crash and start between two inspections.
                self.large.healthy_since_us = None;
                if self.nodes[node].disk.has_crashed() {
                    return self.on_node_crashed(node, "at the last write of the start");
                }
                self.open_peer_connections(node);
                self.check_started_node(node)
            }
            Err(reason)
                if self.active_faults.nodes[node].crash_cause.is_some()
                    && self.nodes[node].disk.has_crashed() =>
            {
                self.count("died while starting");
                self.on_node_crashed(node, &reason)
            }
            Err(_) if self.active_faults.nodes[node].has_bit_flip || is_outdated => {
                // The node cannot start because its metadata or its own state is unusable. Replace the disk,
                // as an operator would.
                self.replace_with_empty_disk(node);
                self.queue.schedule_after(100_000, WorldEvent::Start(node));
                Ok(())
            }
            Err(_) if self.mistake.is_active => {
                self.count("start refused");
                self.check_destroyed_batches(node)
            }
            Err(reason) => match self.handle_expected_exit(node, &reason) {
                true => Ok(()),
                false => Err(format!("node {node} does not start: {reason}")),
            },
        }
    }

    fn arm_startup_crash(&mut self, node: usize) {
        if let Some((_, recovery_crash_step)) = self.active_faults.scripted_crash_points {
            if self.nodes[node].start_count == 1
                && let Some(recovery_crash_step) = recovery_crash_step
            {
                self.nodes[node].disk.crash_after(recovery_crash_step);
                self.active_faults.nodes[node].crash_cause = Some("scripted crash");
            }
            return;
        }
        let may_crash = self.phase == Phase::Work
            && self.active_faults.crashes_left > 0
            && self.nodes[node].start_count > 0;
        if may_crash && self.active_faults.nodes[node].crash_cause.is_none() && self.rng.random_bool(0.3) {
            self.active_faults.crashes_left -= 1;
            self.active_faults.nodes[node].crash_cause = Some("crash in or after a start");
            let steps = self.rng.random_range(1..30);
            self.nodes[node].disk.crash_after(steps);
        }
    }

    /// Ends all faults for the rest of the run.
    pub(super) fn end_faults(&mut self) {
        self.undo_mistake();
        self.active_faults.crashes_left = 0;
        self.network.delay_us_max = 400;
        self.congestion.end();
        for node in 0..self.plan.nodes {
            self.active_faults.nodes[node].crash_cause = None;
            self.active_faults.nodes[node].has_disk_fault = false;
            self.nodes[node].disk.restart_process();
            self.clear_disk_faults(node);
            self.resume(node);
        }
        self.heal_network();
    }
}
