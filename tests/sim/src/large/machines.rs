//! The machines of the large mode: they are added and retired, and their disks are lost, late or corrupt. Part of the
//! [`World`].
//!
//! Invariant: a majority of the metadata quorum keeps its disks. Losing that needs `cluster recover`.

use std::fmt;
use std::path::Path;

use chronik_core::node::repair::repair;
use chronik_core_metadata::snapshot::Snapshot;
use chronik_wal::disk::{Disk as _, SimDisk};
use chronik_wal::partition::log_path;
use chronik_wal::types::RaftGroupId;
use rand::seq::{IndexedRandom, IteratorRandom, SliceRandom};
use rand::{Rng, RngCore};

use super::{RACKS, Stage, Theme, partitions};
use crate::checks::members::has_settled_quorum;
use crate::setup::{DATA_DIR, node_id, node_number};
use crate::world::{World, WorldEvent};

/// Number of members below which no node is removed.
const MEMBERS_MIN: usize = 5;

/// Time for which a frozen node stays paused.
const FREEZE_US: u64 = 6_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Member,
    /// It is being drained, and is then removed.
    Leaving,
    /// It is not part of the cluster.
    Spare,
}

/// A disk that is not mounted, with the id of its data directory and its number.
struct UnmountedDisk(SimDisk, [u8; 16], u64);

impl fmt::Debug for UnmountedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk {}", self.2)
    }
}

#[derive(Debug)]
pub(super) struct Machine {
    pub(super) role: Role,
    /// Whether the node is not started.
    is_off: bool,
    unmounted: Option<UnmountedDisk>,
    /// The directory that it used before that disk was mounted over it.
    hidden: Option<UnmountedDisk>,
    /// Whether it runs on a disk that has been unmounted, which the cluster may have replaced meanwhile.
    pub(super) has_returned: bool,
    disks: u64,
}

impl Machine {
    /// Returns whether it is switched off, and has no disk that may turn up again.
    pub(super) fn is_dead(&self) -> bool {
        self.is_off && self.unmounted.is_none()
    }

    pub(super) fn new(is_spare: bool) -> Self {
        let role = if is_spare { Role::Spare } else { Role::Member };
        Self { role, is_off: is_spare, unmounted: None, hidden: None, has_returned: false, disks: 0 }
    }
}

impl World {
    /// Returns whether a start of this node must be ignored.
    pub(crate) fn is_start_suppressed(&self, node: usize) -> bool {
        self.plan.is_large && (self.large.machines[node].is_off || self.nodes[node].is_up())
    }

    /// Handles a node that has exited or has not started. Returns whether the operator expects that.
    pub(crate) fn handle_expected_exit(&mut self, node: usize, reason: &str) -> bool {
        if !self.plan.is_large {
            return false;
        }
        let machine = &self.large.machines[node];
        if machine.role == Role::Leaving && reason.contains("removed") {
            self.switch_off(node);
        } else if machine.has_returned
            && (reason.contains("another data directory") || reason.contains("removed"))
        {
            self.replace_rejected_disk(node);
        } else {
            return false;
        }
        true
    }

    pub(super) fn switch_off(&mut self, node: usize) {
        tracing::info!(node = node + 1, "a machine is switched off");
        self.large.machines[node].is_off = true;
        self.large.healthy_since_us = None;
        if self.nodes[node].is_up() {
            self.terminate_process(node, false);
        }
        self.forget_faults(node);
    }

    pub(super) fn switch_on(&mut self, node: usize) {
        tracing::info!(
            node = node + 1,
            disk = self.nodes[node].disk_replacements,
            "a machine is switched on"
        );
        self.large.machines[node].is_off = false;
        let delay_us = self.rng.random_range(1_000..300_000);
        self.queue.schedule_after(delay_us, WorldEvent::Start(node));
    }

    fn mount(&mut self, node: usize, UnmountedDisk(disk, directory, number): UnmountedDisk) -> UnmountedDisk {
        let node = &mut self.nodes[node];
        node.snapshot = None;
        UnmountedDisk(
            std::mem::replace(&mut node.disk, disk),
            std::mem::replace(&mut node.directory_id, directory),
            std::mem::replace(&mut node.disk_replacements, number),
        )
    }

    /// Switches a machine off and gives it an empty disk. Returns the disk that it had.
    fn mount_empty_disk(&mut self, node: usize) -> UnmountedDisk {
        self.switch_off(node);
        let machine = &mut self.large.machines[node];
        (machine.disks, machine.has_returned) = (machine.disks + 1, false);
        let (number, mut directory) = (machine.disks, self.nodes[node].directory_id);
        directory[8..].copy_from_slice(&number.to_be_bytes());
        let disk = SimDisk::new(self.rng.next_u64());
        self.mount(node, UnmountedDisk(disk, directory, number))
    }

    fn replace_rejected_disk(&mut self, node: usize) {
        self.count("late disks rejected");
        self.mount_empty_disk(node);
        if let Some(disk) = self.large.machines[node].hidden.take() {
            self.mount(node, disk);
        }
        self.switch_on(node);
    }

    /// Returns whether the metadata quorum keeps its majority if `leaving` more members leave, and `lost` more disks are lost.
    fn keeps_majority(&self, leaving: usize, lost: usize) -> bool {
        // A node that was added in this round may not be a voter yet.
        let is_voter = |node: &usize| {
            self.large.machines[*node].role == Role::Member && self.large.voters.contains(node)
        };
        let voters = (0..self.plan.nodes).filter(is_voter).count() - leaving;
        let at_risk = self.large.affected.len() + lost;
        voters > 2 * at_risk && (leaving == 0 || voters >= MEMBERS_MIN)
    }

    /// Returns whether the voters keep their majority without one more node, in each configuration that a node has.
    fn voters_can_spare(&self, spared: usize) -> bool {
        let is_safe = |node: &usize| {
            *node != spared
                && self.large.machines[*node].role == Role::Member
                && !self.large.affected.contains(node)
        };
        let driver = |node| Some(self.shard_on(node, RaftGroupId::METADATA)?.driver());
        let drivers = Vec::from_iter((0..self.plan.nodes).filter(is_safe).filter_map(driver));
        let safe_peers =
            Vec::from_iter(drivers.iter().filter_map(|one| Some(one.state(RaftGroupId::METADATA)?.peer)));
        drivers
            .iter()
            .all(|driver| driver.is_quorum(RaftGroupId::METADATA, |peer| safe_peers.contains(&peer)))
            && !drivers.iter().any(|driver| driver.is_changing_members(RaftGroupId::METADATA))
            && !drivers.is_empty()
    }

    pub(super) fn may_remove(&self, node: usize) -> bool {
        self.large.machines[node].role == Role::Member
            && !self.large.affected.contains(&node)
            && self.keeps_majority(1, 0)
            && self.voters_can_spare(node)
    }

    pub(super) fn retire(&mut self, node: usize) {
        self.count("nodes removed");
        self.mount_empty_disk(node);
        (self.large.machines[node].role, self.large.machines[node].unmounted) = (Role::Spare, None);
        self.large.voters.remove(&node);
    }

    pub(super) fn add_spare_node(&mut self) {
        let spares = (0..self.plan.nodes).filter(|node| self.large.machines[*node].role == Role::Spare);
        if let Some(node) = spares.choose(&mut self.rng) {
            self.count("nodes added");
            self.large.machines[node].role = Role::Member;
            self.switch_on(node);
        }
    }

    /// Unmounts the disk of a node, and sometimes those of its rack or of another node.
    pub(super) fn take_disks_away(&mut self, first: usize) {
        let mut nodes = vec![first];
        match self.rng.random_range(0..3) {
            0 => nodes.extend((0..self.plan.nodes).filter(|node| RACKS[*node] == RACKS[first])),
            1 => nodes.push(self.rng.random_range(0..self.plan.nodes)),
            _ => {}
        }
        let is_late = match self.large.theme {
            Theme::LateDisks => true,
            Theme::LostDisks { .. } => false,
            Theme::LostSegments | Theme::FlippedBit => return,
        };
        for node in nodes {
            let is_voter =
                self.large.machines[node].role == Role::Member && self.large.voters.contains(&node);
            if !is_voter
                || !self.keeps_majority(0, 1)
                || !self.voters_can_spare(node)
                || !self.large.affected.insert(node)
            {
                continue;
            }
            let (pause_chance, return_chance) =
                if self.plan.has_returning_nodes { (0.7, 1.0) } else { (0.15, 0.2) };
            if !is_late && self.rng.random_bool(pause_chance) && self.freeze(node) {
                continue;
            }
            self.count(if is_late { "late disks" } else { "disk wiped" });
            let disk = self.mount_empty_disk(node);
            // A disk that was taken for lost may turn up again.
            self.large.machines[node].unmounted =
                (is_late || self.rng.random_bool(return_chance)).then_some(disk);
            if is_late || self.rng.random_bool(0.4) {
                self.switch_on(node);
            }
        }
    }

    /// Pauses a node until the round ends, and prolongs the round until the operator can give the node up.
    pub(super) fn freeze(&mut self, node: usize) -> bool {
        let now_us = self.now_us();
        let Stage::Work(until_us) = &mut self.large.stage else { return false };
        if self.large.frozen.is_some() || !self.nodes[node].is_up() || self.nodes[node].is_paused {
            return false;
        }
        *until_us = (now_us + FREEZE_US).max(*until_us);
        self.large.frozen = Some((node, now_us));
        self.count("nodes frozen");
        self.pause(node);
        true
    }

    /// Mounts a disk again, or starts a machine that has lost its disk with an empty one.
    pub(super) fn bring_machine_back(&mut self) {
        if let Some(node) = self.large.affected.iter().copied().choose(&mut self.rng) {
            self.bring_back(node);
        }
    }

    fn bring_back(&mut self, node: usize) {
        let machine = &mut self.large.machines[node];
        if machine.role != Role::Member {
            return;
        }
        if let Some(disk) = machine.unmounted.take() {
            machine.has_returned = true;
            self.switch_off(node);
            self.large.machines[node].hidden = Some(self.mount(node, disk));
        }
        if self.large.machines[node].is_off {
            self.switch_on(node);
        }
    }

    /// Unregisters a node that has lost its disk, as Kafka's tool does, although it has replicas.
    pub(super) fn unregister_dead_node(&mut self) {
        let is_dead = |node: &usize| self.large.machines[*node].is_dead();
        if let Some(node) = self.large.affected.iter().copied().filter(is_dead).choose(&mut self.rng) {
            self.count("dead nodes unregistered");
            self.unregister(node);
        }
    }

    /// Brings each machine back or gives it up. Returns what is still missing.
    pub(super) fn settle_machines(&mut self, snapshot: &Snapshot) -> Option<String> {
        let mut obstacle = None;
        for node in 0..self.plan.nodes {
            let members = self.large.machines.iter().filter(|machine| machine.role == Role::Member).count();
            let machine = &mut self.large.machines[node];
            let directory = snapshot.brokers.get(&node_id(node)).map(|broker| *broker.directory.as_bytes());
            let is_registered = directory == Some(self.nodes[node].directory_id);
            let is_removed =
                snapshot.departures.removed.iter().any(|id| *id.as_bytes() == self.nodes[node].directory_id);
            match machine.role {
                // Its registration was still on its way when it was drained.
                Role::Spare if directory.is_some() => machine.role = Role::Leaving,
                Role::Spare => continue,
                Role::Leaving => {}
                Role::Member if machine.is_dead() && members > MEMBERS_MIN && self.rng.random() => {
                    machine.role = Role::Leaving
                }
                Role::Member if machine.is_off || machine.unmounted.is_some() => self.bring_back(node),
                Role::Member if machine.has_returned && !is_registered => self.replace_rejected_disk(node),
                Role::Member if is_registered => continue,
                // A late request to unregister the dead node has hit its new directory. Its log asks for an empty one.
                Role::Member if is_removed => {
                    self.mount_empty_disk(node);
                    self.switch_on(node);
                }
                Role::Member => {}
            }
            obstacle = Some(format!("node {} has not settled", node + 1));
        }
        obstacle.or_else(|| self.unsettled_quorum())
    }

    /// Returns a member whose metadata quorum does not consist of exactly the members.
    fn unsettled_quorum(&mut self) -> Option<String> {
        let group = RaftGroupId::METADATA;
        self.large.voters =
            (0..self.plan.nodes).filter(|node| self.large.machines[*node].role == Role::Member).collect();
        let drivers =
            || self.large.voters.iter().map(|node| self.shard_on(*node, group).map(|shard| shard.driver()));
        let mut peers: Vec<u64> = drivers()
            .map(|driver| Some(driver?.state(group)?.peer.0))
            .map(Option::unwrap_or_default)
            .collect();
        peers.sort_unstable();
        let is_settled =
            drivers().all(|driver| driver.is_some_and(|driver| has_settled_quorum(driver, &peers)));
        (!is_settled)
            .then(|| format!("the metadata quorum is not {peers:?}: {}", self.describe_replicas(group)))
    }

    /// Corrupts the oldest segment of one partition on some of its nodes, which are stopped meanwhile.
    pub(super) fn corrupt_replicas(&mut self, snapshot: &Snapshot) -> Result<(), String> {
        let oldest_segment = |node: usize, group: RaftGroupId| {
            let replica = self.shard_on(node, group)?.partitions().get(&group)?;
            let (files, start) = (&replica.files, replica.log_start);
            let directory = Path::new(DATA_DIR).join("data").join(files.identity().directory_name());
            let base = files
                .segment_bounds(start)
                .filter(|one| one.base_offset < files.synced().segment_base)?
                .base_offset;
            (base == start).then_some((node, log_path(&directory, base)))
        };
        let replicated = partitions(snapshot)
            .into_iter()
            .filter(|(topic, _, view)| !topic.is_internal() && view.replicas.len() > 1);
        let candidates: Vec<(RaftGroupId, Vec<_>)> = replicated
            .filter_map(|(.., view)| {
                Some((
                    view.group,
                    view.nodes()
                        .map(|node| oldest_segment(node_number(node), view.group))
                        .collect::<Option<_>>()?,
                ))
            })
            .collect();
        let Some((group, mut segments)) = candidates.choose(&mut self.rng).cloned() else { return Ok(()) };
        segments.shuffle(&mut self.rng);
        let is_flip = self.large.theme == Theme::FlippedBit;
        segments.truncate(if is_flip { 1 } else { self.rng.random_range(1..segments.len()) });
        for (node, path) in segments {
            self.switch_off(node);
            self.large.corrupt = Some((group, node));
            let disk = self.nodes[node].disk.clone();
            if is_flip {
                self.count("bit rot");
                disk.flip_bit(&path, 70, 0);
            } else {
                self.count("replicas repaired");
                let is_of_segment = |file: &&std::path::PathBuf| file.with_extension("log") == path;
                disk.files()
                    .iter()
                    .filter(is_of_segment)
                    .for_each(|file| disk.remove_file(file).expect("the file exists"));
                repair(&disk, Path::new(DATA_DIR), None, true)
                    .map_err(|error| format!("log repair failed: {error}"))?;
            }
            self.switch_on(node);
        }
        Ok(())
    }
}
