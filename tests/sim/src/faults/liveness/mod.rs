//! The liveness mode: one fault begins and does not end, while the usual workload goes on. Part of the [`World`].
//!
//! As long as a healthy, connected majority exists, each operation of the `prober` must succeed within a bound. The
//! nodes must report no health condition before the fault, and one that names the fault while it lasts.
//!
//! Congestion is the exception. It ends after a while, the bound applies from then on, and it must depose no leader.

mod prober;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chronik_core_health::{Condition, Kind, Severity};
use chronik_core_shard::Partition;
use chronik_raft::leadership::Leadership;
use chronik_wal::disk::Disk as _;
use chronik_wal::partition::log_path;
use chronik_wal::types::{NodeId, RaftGroupId};
use rand::Rng;
use rand::seq::IndexedRandom;

use self::prober::Prober;
use crate::checks::replicas::ObservedLeader;
use crate::setup::{DATA_DIR, node_number};
use crate::world::{World, WorldEvent};

/// Time after which the cluster has formed, and the time at which the fault begins.
const CLUSTER_FORMED_AT_US: u64 = 5_000_000;
const FAULT_START_US: u64 = 12_000_000;

/// Time for which the fault is observed.
const FAULT_OBSERVATION_US: u64 = 30_000_000;

/// Duration of congestion. The rest of the observation shows that the cluster recovers.
const CONGESTION_US: u64 = 12_000_000;

/// Time in office after which a leader must outlast congestion. A new partition may still move to its preferred replica.
const ESTABLISHED_US: u64 = 2_000_000;

/// Space that is left on a full disk: half of the reserve.
const FREE_BYTES: u64 = 128 << 10;

/// A fault that does not end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// No disk operation of one node completes.
    HungDisk,
    /// The same, except for WAL writes, as if the WAL had a disk of its own.
    HungDataDisk,
    /// No disk operation of any node completes.
    AllDisksHung,
    /// The WAL writes of one node take up to two seconds.
    SlowDisk,
    /// The WAL writes of all nodes are equally slow, so no node may count as impaired.
    AllDisksSlow,
    /// Another program fills the disk of one node.
    FullDisk,
    /// One node runs only for moments.
    Starved,
    /// One node handles messages more slowly than they arrive. Its disk must not get the blame.
    Overloaded,
    /// Each of the six bits keeps one node from connecting to another.
    Firewall(u8),
    /// Closed segments of all nodes lose a bit or their file, but those of one partition on only one node.
    Corruption,
    /// The same, and a node crashes or stops while it repairs a segment.
    CrashDuringRepair,
    /// One node loses the directories of the partitions that keep all their records.
    LostDirectories,
    /// A partition is reassigned to one of its replicas, whose corruption no scrubber has found.
    CorruptReplicaKept,
    /// The messages from one node, or between all nodes, arrive in bursts that are seconds apart.
    Congestion,
}

#[derive(Default)]
pub(crate) struct Liveness {
    prober: Prober,
    /// The nodes that have the fault, once it has begun.
    faulty_nodes: Option<Vec<usize>>,
    /// The corrupt files, with their node and contents.
    corrupt_files: Vec<(usize, PathBuf, Option<Vec<u8>>)>,
    /// The leaders that must stay in office.
    established_leaders: BTreeMap<RaftGroupId, ObservedLeader>,
    has_crashed: bool,
    is_done: bool,
}

impl Liveness {
    pub(crate) fn is_faulty(&self, node: usize) -> bool {
        self.faulty_nodes.as_ref().is_some_and(|faulty_nodes| faulty_nodes.contains(&node))
    }
}

impl World {
    /// Runs one step. Returns whether the workload phase may end.
    pub(crate) fn liveness_step(&mut self) -> Result<bool, String> {
        let Some(fault) = self.plan.lasting_fault.filter(|_| !self.liveness.is_done) else { return Ok(true) };
        let now_us = self.now_us();
        match self.liveness.faulty_nodes.as_deref() {
            None if now_us >= FAULT_START_US => self.begin_fault(fault),
            None if now_us >= CLUSTER_FORMED_AT_US => self.expect_no_condition()?,
            Some(&[node]) if fault == LastingFault::Starved && !self.nodes[node].is_paused => {
                self.pause(node);
                let pause_us = self.rng.random_range(50_000..900_000);
                self.queue.schedule_after(pause_us, WorldEvent::Resume(node));
            }
            Some(_) if fault == LastingFault::Congestion => {
                self.check_established_leaders()?;
                if self.congestion.is_active(now_us) {
                    self.liveness.prober.restart_time_limit(now_us);
                }
            }
            Some(_) if fault == LastingFault::Overloaded => {
                if let Some(item) = self.health_conditions().iter().find(|item| item.is(Kind::DiskStalled)) {
                    return Err(format!("node {} reports with a healthy disk: {item}", item.node));
                }
            }
            // The other program also takes the space that the node frees.
            Some(&[node])
                if fault == LastingFault::FullDisk
                    && self.nodes[node]
                        .disk
                        .free_space(Path::new(DATA_DIR))
                        .is_ok_and(|free| free > FREE_BYTES) =>
            {
                self.fill_disk(node, FREE_BYTES)
            }
            Some(_)
                if fault == LastingFault::CrashDuringRepair
                    && !self.liveness.has_crashed
                    && now_us < FAULT_START_US + FAULT_OBSERVATION_US / 3 =>
            {
                if let Some(found) =
                    self.health_conditions().iter().find(|item| item.is(Kind::SegmentCorrupt))
                {
                    self.liveness.has_crashed = true;
                    self.inject_crash(node_number(NodeId(found.node)))?;
                }
            }
            _ => {}
        }
        let healthy_nodes: Vec<usize> =
            (0..self.nodes.len()).filter(|node| !self.liveness.is_faulty(*node)).collect();
        self.probe_progress(&healthy_nodes).map_err(|reason| {
            format!(
                "{reason} under {fault:?} of {:?}; {:?}",
                self.liveness.faulty_nodes,
                self.health_conditions()
            )
        })?;
        if now_us >= FAULT_START_US + FAULT_OBSERVATION_US {
            self.check_outcome(fault)?;
            self.liveness.is_done = true;
        }
        Ok(self.liveness.is_done)
    }

    fn begin_fault(&mut self, fault: LastingFault) {
        let (node, write_us) = (self.rng.random_range(0..3), self.rng.random_range(100_000..2_000_000));
        let mut faulty_nodes = vec![node];
        match fault {
            LastingFault::HungDisk => {
                (self.nodes[node].is_wal_hung, self.nodes[node].are_files_hung) = (true, true)
            }
            LastingFault::HungDataDisk => self.nodes[node].are_files_hung = true,
            LastingFault::AllDisksHung => {
                self.nodes.iter_mut().for_each(|node| (node.is_wal_hung, node.are_files_hung) = (true, true));
                faulty_nodes = vec![0, 1, 2];
            }
            LastingFault::SlowDisk => self.nodes[node].slow_write_us = write_us,
            LastingFault::AllDisksSlow => {
                self.nodes.iter_mut().for_each(|node| node.slow_write_us = 60_000);
                faulty_nodes.clear();
            }
            LastingFault::FullDisk => self.fill_disk(node, FREE_BYTES),
            LastingFault::Starved => {}
            LastingFault::Overloaded => self.nodes[node].step_duration_us = write_us / 20,
            LastingFault::Firewall(bits) => {
                let pairs = [(0, 1), (1, 0), (0, 2), (2, 0), (1, 2), (2, 1)].into_iter().enumerate();
                let blocked: Vec<_> =
                    pairs.filter(|(bit, _)| bits >> bit & 1 == 1).map(|(_, pair)| pair).collect();
                blocked.iter().for_each(|(from, to)| self.block_connecting(*from, *to));
                let is_unreachable = |item, other| {
                    item == other || blocked.contains(&(item, other)) || blocked.contains(&(other, item))
                };
                faulty_nodes =
                    (0..3).filter(|item| (0..3).all(|other| is_unreachable(*item, other))).collect();
            }
            LastingFault::Corruption | LastingFault::CrashDuringRepair => {
                (0..3).for_each(|node| self.corrupt_segments(node, |group| group.0 as usize % 3 == node));
                faulty_nodes.clear();
            }
            LastingFault::CorruptReplicaKept => {
                let snapshot = self.nodes[0].snapshot.as_ref();
                let view = snapshot.and_then(|snapshot| snapshot.topic(prober::TOPIC)?.partition(0));
                let group = view.map(|view| view.group);
                self.corrupt_segments(node, |item| Some(item) == group);
                self.liveness.prober.queue_reassignment_to(node);
                faulty_nodes.clear();
            }
            LastingFault::Congestion => {
                self.liveness.established_leaders = self.established_leaders();
                self.congest(CONGESTION_US);
                faulty_nodes.clear();
            }
            LastingFault::LostDirectories => {
                self.remove_directories(node);
                faulty_nodes.clear();
            }
        }
        if self.nodes[node].are_files_hung {
            self.count("hung disk");
        }
        self.liveness.faulty_nodes = Some(faulty_nodes);
    }

    fn leadership_on(&self, node: usize, group: RaftGroupId) -> Option<Leadership> {
        self.nodes[node].shards.iter().find_map(|host| host.shard.driver().leadership(group))
    }

    fn established_leaders(&self) -> BTreeMap<RaftGroupId, ObservedLeader> {
        let groups = self.nodes[0].shards.iter().flat_map(|host| host.shard.partitions().keys());
        groups
            .filter_map(|group| Some((*group, self.observer.leader(*group)?)))
            .filter(|(_, leader)| leader.since_us + ESTABLISHED_US <= self.now_us())
            .collect()
    }

    /// Checks that each established leader still leads in the same term. Looking now and then is enough, because a leader that
    /// has stepped down cannot return in that term.
    fn check_established_leaders(&self) -> Result<(), String> {
        for (&group, &ObservedLeader { node, term, .. }) in &self.liveness.established_leaders {
            let found = self.leadership_on(node, group);
            let is_deleted = (0..self.nodes.len()).any(|one| self.leadership_on(one, group).is_none());
            // A node that cannot use the cluster's store hands its partitions over.
            if found != Some(Leadership::Leader { term }) && !is_deleted && !self.has_other_bucket(node) {
                return Err(format!(
                    "congestion has deposed node {node}, which led group {group} in term {}: {found:?}",
                    term.0
                ));
            }
        }
        Ok(())
    }

    fn remove_directories(&mut self, node_index: usize) {
        self.count("bit rot");
        let node = &self.nodes[node_index];
        let replicas = node.shards.iter().flat_map(|host| host.shard.partitions().values());
        for replica in replicas.filter(retains_all_records).filter(|replica| {
            replica.members.len() == 3 && replica.files.is_in_older_segment(replica.log_start)
        }) {
            node.disk.remove_dir_all(&directory_of(replica)).expect("the directory exists");
        }
    }

    fn corrupt_segments(&mut self, node_index: usize, is_affected: impl Fn(RaftGroupId) -> bool) {
        self.count("bit rot");
        let node = &self.nodes[node_index];
        let replicas = node.shards.iter().flat_map(|host| host.shard.partitions().values());
        for replica in replicas.filter(retains_all_records).filter(|replica| is_affected(replica.group)) {
            let files = &replica.files;
            let segments = std::iter::successors(files.segment_bounds(replica.log_start), |last| {
                files.segment_bounds(last.next_offset)
            });
            let closed: Vec<_> =
                segments.filter(|segment| segment.base_offset < files.synced().segment_base).collect();
            for segment in closed.choose_multiple(&mut self.rng, 2) {
                let path = log_path(&directory_of(replica), segment.base_offset);
                let Ok(len @ 1..) = node.disk.file_len(&path) else { continue };
                match self.rng.random_range(0..4) {
                    0 => node.disk.remove_file(&path).expect("the file exists"),
                    _ => {
                        node.disk.flip_bit(&path, self.rng.random_range(0..len), self.rng.random_range(0..8))
                    }
                }
                self.liveness.corrupt_files.push((node_index, path.clone(), node.disk.contents(&path)));
            }
        }
    }

    fn health_conditions(&self) -> Vec<Condition> {
        let shards = self.nodes.iter().flat_map(|node| &node.shards).map(|host| host.shard.conditions());
        shards
            .flat_map(|found| {
                found.iter().filter(|item| item.severity > Severity::Warning).cloned().collect::<Vec<_>>()
            })
            .collect()
    }

    fn expect_no_condition(&self) -> Result<(), String> {
        // Another bucket is a fault of the store, which may occur beside the lasting one.
        let is_explained = |item: &Condition| {
            item.is(Kind::StoreMissing) && self.has_other_bucket(node_number(NodeId(item.node)))
        };
        self.health_conditions()
            .iter()
            .find(|item| !is_explained(item))
            .map_or(Ok(()), |item| Err(format!("node {} reports without a fault: {item}", item.node)))
    }

    fn check_outcome(&mut self, fault: LastingFault) -> Result<(), String> {
        for (node, path, contents) in std::mem::take(&mut self.liveness.corrupt_files) {
            let disk = &self.nodes[node].disk;
            if disk.contents(&path) == contents && disk.contents(&path.with_extension("raft")).is_some() {
                return Err(format!(
                    "node {node} has not repaired {}; {:?}",
                    path.display(),
                    self.health_conditions()
                ));
            }
            self.count("corrupt segments replaced");
        }
        let kind = match fault {
            LastingFault::HungDisk | LastingFault::HungDataDisk | LastingFault::AllDisksHung => {
                Kind::DiskStalled
            }
            LastingFault::SlowDisk => Kind::DiskSlow,
            LastingFault::FullDisk => Kind::DiskFull,
            LastingFault::Firewall(_) => Kind::NodeUnreachable,
            LastingFault::AllDisksSlow
            | LastingFault::Corruption
            | LastingFault::CrashDuringRepair
            | LastingFault::CorruptReplicaKept
            | LastingFault::Congestion
            | LastingFault::LostDirectories => {
                return self.expect_no_condition();
            }
            LastingFault::Starved | LastingFault::Overloaded => return Ok(()),
        };
        match self.health_conditions() {
            found if found.iter().any(|item| item.is(kind)) => Ok(()),
            found => Err(format!("no node reports {kind:?} under {fault:?}, but {found:?}")),
        }
    }
}

/// Other replicas may have deleted what this one has, unless the topic keeps everything on disk.
fn retains_all_records(replica: &&Partition) -> bool {
    let topic = &*replica.name.topic;
    topic == prober::TOPIC
        || replica.config.cleanup_compact
            && !topic.starts_with("__")
            && topic != crate::clients::churn::CHURN_TOPIC
}

fn directory_of(replica: &Partition) -> PathBuf {
    Path::new(DATA_DIR).join("data").join(replica.files.identity().directory_name())
}
