//! Multi-step incidents that need an operator: disks that fill up, and a node that is restored from an older
//! copy of its disk. Part of the [`World`].
//!
//! A run with an incident has no other faults. The reason is that a restore combined with a second fault can
//! lose acknowledged records before any node can detect the restore (core/docs/safety.md, rule 8).

use std::collections::BTreeMap;

use chronik_wal::disk::SimDisk;
use chronik_wal::disk::sim::{CrashPolicy, SimFaults};
use chronik_wal::types::RaftGroupId;
use rand::Rng;

use crate::clients::records::TopicPartition;
use crate::world::{World, WorldEvent};

/// The disk reserve of a node in a run whose disks fill up.
pub(crate) const RESERVE_BYTES: u64 = 1 << 20;

/// Virtual time within which deletions on full disks must take effect, and the interval at which they are
/// retried.
const DELETION_TIMEOUT_AND_RETRY_US: (u64, u64) = (30_000_000, 1_000_000);

/// Downtime of a restored node, long enough for the other nodes to elect leaders.
const RESTORE_DOWNTIME_US: u64 = 4_000_000;

/// A kind of incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// One disk runs out of space, then a second one runs low. DeleteRecords must still reach every replica.
    FullDisks,
    /// A node starts from an older copy of its disk. It must either catch up, or exit and refuse to start
    /// until its disk is replaced.
    Restore,
    /// No node may write the files of one partition, until the operator undoes that.
    WritesDenied,
    /// Every node lacks the oldest segment of one partition, until the operator puts it back.
    SegmentMissing,
    /// Every node lacks the WAL of its last shard, until the operator puts it back.
    WalMissing,
    /// Another cluster owns the objects for a while.
    TakeOver,
    /// The nodes restart, and the store has objects of a history that was abandoned.
    AbandonedHistory,
}

/// Progress of a run's incident.
#[derive(Default)]
pub struct IncidentProgress {
    /// The first node affected.
    node: usize,
    backup: Option<SimDisk>,
    /// Target log start offset of each partition.
    deletions: BTreeMap<TopicPartition, (RaftGroupId, i64)>,
    /// Times at which the deletions were first and last requested.
    deletion_requested_us: Option<(u64, u64)>,
}

impl World {
    /// Runs the step of the incident that is due after the clients' latest operation.
    pub(crate) fn incident_step(&mut self) {
        let Some(incident) = self.plan.incident else { return };
        let quarter = self.plan.operations / 4;
        if self.clients.operations == quarter {
            self.incident.node = self.rng.random_range(0..self.plan.nodes);
        }
        let node = self.incident.node;
        match (incident, self.clients.operations / quarter, self.clients.operations % quarter) {
            (Incident::FullDisks, 1, 0) => self.fill_disk(node, RESERVE_BYTES * 3 / 8 + (40 << 10)),
            (Incident::FullDisks, 2, 0) => {
                self.fill_disk((node + 1) % self.plan.nodes, RESERVE_BYTES * 5 / 8)
            }
            // Produce more than the second disk has space for. The leaders must stop accepting records in
            // time.
            (Incident::FullDisks, 2, _) => (0..4).for_each(|_| self.produce_non_idempotent()),
            (Incident::Restore, 1, 0) => {
                self.incident.backup = Some(self.nodes[node].disk.crash(CrashPolicy::SyncedOnly))
            }
            (Incident::Restore, 2, 0) => self.restore(node),
            (_, 2, 0) => self.inject_mistake(incident),
            _ => {}
        }
    }

    /// Simulates another program that fills a node's disk until only `bytes` are free.
    pub(crate) fn fill_disk(&mut self, node: usize, bytes: u64) {
        self.count("full disk");
        let disk = &self.nodes[node].disk;
        disk.set_faults(SimFaults { capacity: Some(disk.used_bytes() + bytes), ..SimFaults::default() });
    }

    fn restore(&mut self, node: usize) {
        // A partition that is still getting its third replica would lose its majority with this disk.
        let Some(backup) = self.incident.backup.take().filter(|_| self.incomplete_membership().is_none())
        else {
            return;
        };
        self.count("disk restored");
        self.terminate_process(node, true);
        self.nodes[node].disk = backup;
        self.observer.on_disk_restored(node);
        self.queue.schedule_after(RESTORE_DOWNTIME_US, WorldEvent::Start(node));
    }

    /// Whether this node has been restored from a copy of its disk.
    pub(crate) fn was_restored(&self, node: usize) -> bool {
        self.report.counts.contains_key("disk restored") && self.incident.node == node
    }

    /// Deletes most records after the workload, while the disks are still full. Returns whether every replica
    /// has deleted them.
    pub(crate) fn poll_deletions_done(&mut self) -> Result<bool, String> {
        if self.plan.incident != Some(Incident::FullDisks) {
            return Ok(true);
        }
        self.check_space_for_restarts()?;
        let (now_us, (timeout_us, retry_interval_us)) = (self.now_us(), DELETION_TIMEOUT_AND_RETRY_US);
        let topic_partitions = self.topic_partitions();
        let (first_us, last_us) = *self.incident.deletion_requested_us.get_or_insert((now_us, 0));
        for (topic_partition, target) in
            topic_partitions.into_iter().filter(|_| now_us >= last_us + retry_interval_us)
        {
            let before = self.model.known_bounds(topic_partition).high_watermark / 4 * 3;
            if !self.is_compacted(topic_partition) && before > 0 {
                let (_, before) =
                    *self.incident.deletions.entry(topic_partition).or_insert((target.group, before));
                self.delete_before(topic_partition, target, before);
            }
            self.incident.deletion_requested_us = Some((first_us, now_us));
        }
        match self.replica_with_deleted_records() {
            Some(reason) if now_us > first_us + timeout_us => Err(reason),
            pending => Ok(pending.is_none()),
        }
    }

    /// A node whose WALs have taken the last free space could not start again.
    fn check_space_for_restarts(&self) -> Result<(), String> {
        for node in self.nodes.iter().filter(|_| self.plan.has_wal_floor) {
            let (free_bytes, grown_bytes) = (node.free_bytes(), node.free_bytes_after_wal_growth);
            if free_bytes < RESERVE_BYTES / 32 || grown_bytes < RESERVE_BYTES / 4 {
                return Err(format!(
                    "node {} has used its disk reserve: {free_bytes} bytes are free, and a growing WAL left {grown_bytes}",
                    node.number
                ));
            }
        }
        Ok(())
    }

    fn replica_with_deleted_records(&self) -> Option<String> {
        self.nodes.iter().find_map(|node| {
            self.incident.deletions.values().find_map(|(group, before)| {
                let partition = node.shards.iter().find_map(|host| host.shard.partitions().get(group))?;
                let (start, end) = (partition.log_start.0, partition.high_watermark.0);
                (start < end.min(*before)).then(|| {
                    format!(
                        "node {} still has offsets {start}..{end} of Raft group {group}, although records \
                         below {before} were deleted",
                        node.number
                    )
                })
            })
        })
    }
}
