//! Shard reports for the admin endpoint. A report is a copy of a shard's state, taken between two shard steps
//! and limited to the requested scope.
//!
//! [`Shard::report`] does not modify the shard. The admin thread sends its request through the mailbox
//! (`MailboxItem::Inspect`) and waits for the report. The shard never waits.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::mpsc;

use chronik_core_coordinator::report::GroupReport;
use chronik_core_coordinator::transaction::{TransactionStats, TransactionView};
use chronik_raft::driver::{DriverCounters, MemberProgress};
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};

use super::Shard;
use super::shares::ShareStats;
use crate::message::{Call, Reply};
use crate::partition::load::LoadWriter;
use crate::partition::{Partition, PartitionName};

/// Number of partitions in a list of the busiest ones.
pub const BUSIEST_MAX: usize = 10;

/// The admin endpoint's request for a shard report.
#[derive(Debug)]
pub struct ReportRequest {
    /// The details requested in addition to the totals.
    pub scope: ReportScope,
    /// The channel for the report. Sending never blocks.
    pub answer: mpsc::Sender<ShardReport>,
}

/// The details that a report includes in addition to the totals.
#[derive(Clone, Debug, Default)]
pub struct ReportScope {
    /// The page of partitions to include.
    pub partitions: Option<PartitionPage>,
    /// The page of consumer groups to include.
    pub groups: Option<GroupPage>,
    /// The page of transactional ids to include.
    pub transactions: Option<TransactionPage>,
}

/// A page of transactional ids, in sorted order.
#[derive(Clone, Debug)]
pub struct TransactionPage {
    /// The page starts after this transactional id.
    pub after: Option<String>,
    /// Maximum number of transactional ids.
    pub limit: usize,
}

/// A page of partitions, ordered by Raft group id.
#[derive(Clone, Copy, Debug)]
pub struct PartitionPage {
    /// The page starts after this Raft group.
    pub after: Option<RaftGroupId>,
    /// Maximum number of partitions.
    pub limit: usize,
}

/// A page of consumer groups, ordered by group id.
#[derive(Clone, Debug)]
pub struct GroupPage {
    /// The page starts after this group id.
    pub after: Option<String>,
    /// Maximum number of consumer groups.
    pub limit: usize,
    /// Maximum total number of committed offsets across the page.
    pub offsets_max: usize,
}

/// The reply to a [`ReportRequest`].
#[derive(Clone, Debug)]
pub struct ShardReport {
    /// The shard.
    pub shard: ShardId,
    /// Totals for the whole shard.
    pub totals: Totals,
    /// Shard 0 only: the reason that this node cannot join a cluster or is no longer a member.
    pub obstacle: Option<String>,
    /// Partitions whose log is corrupt, with the reason.
    pub damaged: Vec<(RaftGroupId, String)>,
    /// Shard 0 only: the state of the metadata quorum, and the reachable nodes.
    pub metadata: Option<MetadataReport>,
    /// This shard's outgoing peer connections. Filled in by the pump, which owns them.
    pub links: Vec<LinkReport>,
    /// Frame counts for traffic from other nodes. Also filled in by the pump.
    pub incoming: IncomingReport,
    /// The requested page of partitions.
    pub partitions: Vec<PartitionReport>,
    /// The requested page of consumer groups, not sorted across coordinators.
    pub groups: Vec<GroupReport>,
    /// The requested page of transactional ids, not sorted across coordinators.
    pub transactions: Vec<TransactionView>,
    /// Every partition's high watermark, by Raft group. Included only with consumer groups, to compute their
    /// lag.
    pub high_watermarks: Vec<(RaftGroupId, KafkaOffset)>,
}

/// The metadata quorum as this node sees it.
#[derive(Clone, Debug)]
pub struct MetadataReport {
    /// The Raft state of this node's replica.
    pub raft: RaftReport,
    /// The nodes that this one can reach.
    pub nodes_up: Vec<NodeId>,
    /// Whether this node is still joining the quorum: it is not yet a voter, or the member that it replaces
    /// has not left yet.
    pub is_joining: bool,
}

/// The state of one replica of a Raft group.
#[derive(Clone, Debug)]
pub struct RaftReport {
    /// `leader`, `elected`, `follower` or `unknown`; `absent` if this shard does not have the Raft group.
    pub role: &'static str,
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The newest term that this replica has seen.
    pub term: Term,
    /// The last entry known to be committed.
    pub commit: RaftIndex,
    /// The last entry applied.
    pub applied: RaftIndex,
    /// The last entry of the log.
    pub last: RaftIndex,
    /// Whether the Raft group is quiescent: nothing is in flight and no timer runs.
    pub is_resting: bool,
    /// The members as the leader sees them; empty unless this replica is the leader.
    pub members: Vec<MemberReport>,
}

/// One member of a Raft group as its leader sees it.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// Its node, if known.
    pub node: Option<NodeId>,
    /// Its Raft id.
    pub peer: PeerId,
    /// Whether the member is a voter. Otherwise it is a learner that is catching up.
    pub is_voter: bool,
    /// Number of entries by which the member lags.
    pub lag: u64,
}

/// The state of a peer connection to another node.
#[derive(Clone, Debug)]
pub struct LinkReport {
    /// The node.
    pub node: NodeId,
    /// Whether the connection is up.
    pub is_up: bool,
    /// Frames and bytes that wait to be sent.
    pub waiting: (usize, usize),
    /// Frames written to the socket since startup.
    pub sent_frames: u64,
    /// Frames lost or rejected since startup.
    pub dropped_frames: u64,
    /// Number of times the connection was established.
    pub connections: u64,
}

/// Frame counts for traffic from other nodes, and for unsent frames.
#[derive(Clone, Copy, Debug, Default)]
pub struct IncomingReport {
    /// Frames delivered since startup.
    pub frames: u64,
    /// Frames dropped since startup because they were malformed or addressed to a shard that does not exist.
    pub dropped_frames: u64,
    /// Frames not sent since startup because the peer connection was down or full.
    pub unsent_frames: u64,
}

/// Totals for a whole shard.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// Replicas on this shard, excluding that of the metadata quorum.
    pub partitions: usize,
    /// Partitions that this shard leads.
    pub leaders: usize,
    /// Partitions on this shard that have no leader, are corrupt, or can commit nothing until a follower has caught up.
    pub offline: usize,
    /// Partitions led by this shard whose ISR is smaller than their replica count.
    pub under_replicated: usize,
    /// Partitions led by this shard whose ISR is smaller than acks=all requires: `min.insync.replicas`, or
    /// all replicas if there are fewer.
    pub under_min_isr: usize,
    /// Partitions led by this shard whose ISR is exactly as large as acks=all requires.
    pub at_min_isr: usize,
    /// Partitions led by this shard that are being reassigned.
    pub moving: usize,
    /// Replicas on this shard whose Raft groups are quiescent.
    pub resting: usize,
    /// Counters of all Raft groups since startup.
    pub raft: DriverCounters,
    /// Bytes of entries in memory.
    pub tail_bytes: u64,
    /// Bytes of the logs of all replicas.
    pub log_bytes: u64,
    /// Bytes of the WAL that a restart would read.
    pub wal_used_bytes: u64,
    /// Bytes of WAL frames that are waiting for the next WAL write.
    pub wal_pending_bytes: u64,
    /// The node's `disk_reserve`, which is the same on every shard.
    pub disk_reserve_bytes: u64,
    /// Pending produce requests (this shard's parts of them).
    pub produces: usize,
    /// Pending produce requests that wait for memory or WAL space.
    pub stalled: usize,
    /// Fetches that wait for records or are being read.
    pub fetches: usize,
    /// Jobs queued for or running on the helper threads.
    pub jobs: usize,
    /// Consumer groups by state.
    pub group_states: BTreeMap<&'static str, usize>,
    /// Coordinators that are still reading their partition.
    pub coordinators_loading: usize,
    /// Share group statistics for the partitions that this shard leads.
    pub shares: ShareStats,
    /// Statistics of the transactions that this shard coordinates.
    pub transactions: TransactionStats,
    /// Open transactions in the partitions that this shard leads, counted once per partition.
    pub open_in_partitions: usize,
    /// The state of tiered storage; `None` without an object store.
    pub tiering: Option<crate::TieringStats>,
    /// The shard's health conditions.
    pub conditions: chronik_core_health::Conditions,
}

/// One partition of a shard.
#[derive(Clone, Debug)]
pub struct PartitionReport {
    /// Its name.
    pub name: PartitionName,
    /// Its Raft group.
    pub group: RaftGroupId,
    /// The shard that owns it.
    pub shard: ShardId,
    /// The Raft state of this replica.
    pub raft: RaftReport,
    /// The log start offset visible to clients.
    pub log_start: KafkaOffset,
    /// End of the committed log.
    pub high_watermark: KafkaOffset,
    /// End of the log.
    pub log_end: KafkaOffset,
    /// Bytes of its log, in files and not yet in files.
    pub bytes: u64,
    /// Number of segments.
    pub segment_count: usize,
    /// Number of replicas.
    pub replica_count: usize,
    /// The ISR; empty unless this replica is the leader.
    pub in_sync: Vec<NodeId>,
}

/// The replica count and ISR of a partition that this shard leads.
struct IsrSummary {
    replica_count: usize,
    nodes: Vec<NodeId>,
}

impl Shard {
    /// Returns a report of the shard's current state.
    #[must_use]
    pub fn report(&self, scope: &ReportScope) -> ShardReport {
        let page = scope.partitions.iter().flat_map(|page| {
            let after = page.after.map_or(Bound::Unbounded, Bound::Excluded);
            self.context.partitions.range((after, Bound::Unbounded)).take(page.limit)
        });
        let partitions = page.map(|(group, partition)| self.partition_report(*group, partition)).collect();
        let high_watermark =
            |(group, partition): (&RaftGroupId, &Partition)| (*group, partition.high_watermark);
        ShardReport {
            shard: self.context.id,
            totals: self.totals(),
            obstacle: self.controller.as_ref().and_then(|host| host.blocked_reason.clone()),
            metadata: self.controller.as_ref().map(|host| MetadataReport {
                is_joining: host.is_joining(self.context.node),
                raft: self.raft_report(RaftGroupId::METADATA),
                nodes_up: self.context.nodes_up.iter().copied().collect(),
            }),
            links: Vec::new(),
            incoming: IncomingReport::default(),
            damaged: self
                .context
                .corrupt
                .iter()
                .map(|(group, corrupt)| (*group, corrupt.reason.clone()))
                .collect(),
            partitions,
            groups: scope
                .groups
                .as_ref()
                .map_or_else(Vec::new, |page| self.coordinators.groups.reports(page)),
            transactions: scope
                .transactions
                .as_ref()
                .map_or_else(Vec::new, |page| self.coordinators.transactions.reports(page)),
            high_watermarks: match scope.groups {
                Some(_) => self.context.partitions.iter().map(high_watermark).collect(),
                None => Vec::new(),
            },
        }
    }

    /// Returns the partitions that have client traffic, with their bytes per second in and out.
    pub(crate) fn busy_partitions(&self) -> Vec<(PartitionName, [u64; 2])> {
        let rates = |one: &Partition| {
            [one.traffic_in, one.traffic_out].map(|traffic| traffic.per_second(self.context.now.mono_ms))
        };
        let all = self.context.partitions.values().map(|partition| (&partition.name, rates(partition)));
        all.filter(|(_, rates)| *rates != [0, 0]).map(|(name, rates)| (name.clone(), rates)).collect()
    }

    pub(crate) fn report_load(&mut self, call: Call) {
        let context = &mut self.context;
        let is_healthy = context.is_serving()
            && context.health.of(context.node).impairment.is_none()
            && !context.health.of(context.node).is_recovering
            && context.unfit_nodes().all(|node| node != context.node);
        let mut report = LoadWriter::new(
            is_healthy,
            context.metrics.load_permille.get(),
            context.limits.disk_reserve_bytes,
        );
        for (group, partition) in &mut context.partitions {
            let is_leader = matches!(context.driver.leadership(*group), Some(Leadership::Leader { .. }));
            let view = context.snapshot.partition(&partition.name.topic_id, partition.name.index);
            let is_moving = view.is_some_and(|view| view.is_reassigning());
            report.add(partition, is_leader, is_moving);
        }
        context.reply(call, Reply::Load(report.finish()));
    }

    pub(crate) fn totals(&self) -> Totals {
        let requests = self.clients.counts();
        let mut totals = Totals {
            offline: self.context.corrupt.len(),
            raft: *self.context.driver.counters(),
            tail_bytes: self.context.driver.tail_bytes() as u64,
            wal_used_bytes: self.context.wal.used_bytes(),
            wal_pending_bytes: self.context.wal.pending_bytes() as u64,
            disk_reserve_bytes: self.context.limits.disk_reserve_bytes,
            produces: requests.produces,
            stalled: requests.stalled,
            fetches: requests.fetches,
            jobs: self.context.jobs.len(),
            group_states: self.coordinators.groups.group_counts(),
            shares: self.shares.stats(),
            coordinators_loading: self.coordinators.loading_count(),
            transactions: self.coordinators.transactions.stats(self.context.now.wall_ms),
            tiering: self.tiering.stats(&self.context),
            conditions: self.conditions(),
            ..Totals::default()
        };
        let is_memory_exhausted = self.context.is_memory_exhausted();
        for (group, partition) in &self.context.partitions {
            if *group == RaftGroupId::METADATA {
                continue;
            }
            totals.partitions += 1;
            totals.log_bytes += partition.files.bytes() + partition.unwritten_bytes;
            totals.resting += usize::from(self.context.driver.is_quiescent(*group));
            match self.context.driver.leadership(*group) {
                Some(Leadership::Leader { .. }) => {
                    totals.leaders += 1;
                    totals.offline +=
                        usize::from(self.offline_leader_cause(partition, is_memory_exhausted).is_some());
                    totals.open_in_partitions += partition.producers.open_transaction_count();
                    totals.moving += usize::from(self.is_reassigning(partition));
                    let in_sync = self.isr_of(partition);
                    let count = in_sync.nodes.len();
                    let view = self.context.partition_view(*group);
                    totals.under_replicated +=
                        usize::from(view.is_some_and(|view| view.is_under_replicated(&in_sync.nodes)));
                    let min_isr = self.context.required_in_sync(*group);
                    totals.under_min_isr += usize::from(count < min_isr);
                    totals.at_min_isr += usize::from(count == min_isr);
                }
                // A recovery keeps this replica, which is no longer one of the partition's.
                Some(_) if self.context.is_unassigned(*group) => {}
                Some(Leadership::Unknown { .. }) | None => totals.offline += 1,
                Some(Leadership::Elected { .. }) => {
                    totals.offline += usize::from(self.is_leaderless(partition))
                }
                Some(Leadership::Follower { .. }) => {}
            }
        }
        totals
    }

    fn partition_report(&self, group: RaftGroupId, partition: &Partition) -> PartitionReport {
        let raft = self.raft_report(group);
        let mut in_sync = self.isr_of(partition);
        if raft.role != "leader" {
            in_sync.nodes.clear();
        }
        PartitionReport {
            name: partition.name.clone(),
            group,
            shard: self.context.id,
            raft,
            log_start: partition.log_start,
            high_watermark: partition.high_watermark,
            log_end: self.context.driver.log_end_offset(group).unwrap_or_default(),
            bytes: partition.files.bytes() + partition.unwritten_bytes,
            segment_count: partition.files.segment_count(),
            replica_count: in_sync.replica_count,
            in_sync: in_sync.nodes,
        }
    }

    fn raft_report(&self, group: RaftGroupId) -> RaftReport {
        let leadership = self.context.driver.leadership(group);
        let (role, leader) = match leadership {
            Some(Leadership::Leader { .. }) => ("leader", Some(self.context.node)),
            Some(Leadership::Elected { .. }) => ("elected", None),
            Some(Leadership::Follower { leader, .. }) => ("follower", self.context.node_of(group, leader)),
            Some(Leadership::Unknown { .. }) => ("unknown", None),
            None => ("absent", None),
        };
        let last = self.context.driver.last_index(group).unwrap_or_default();
        let member = |member: MemberProgress| MemberReport {
            node: self.context.node_of(group, member.peer),
            peer: member.peer,
            is_voter: member.is_voter,
            lag: last.0.saturating_sub(member.matched.0),
        };
        RaftReport {
            role,
            leader,
            term: leadership.map(Leadership::term).unwrap_or_default(),
            commit: self.context.driver.commit(group).unwrap_or_default(),
            applied: self.context.driver.applied(group).unwrap_or_default(),
            last,
            is_resting: self.context.driver.is_quiescent(group),
            members: self.context.driver.progress(group).into_iter().map(member).collect(),
        }
    }

    fn is_reassigning(&self, partition: &Partition) -> bool {
        let view = self.context.snapshot.partition(&partition.name.topic_id, partition.name.index);
        view.is_some_and(chronik_core_metadata::snapshot::PartitionView::is_reassigning)
    }

    /// Returns the ISR of a partition that this shard leads.
    fn isr_of(&self, partition: &Partition) -> IsrSummary {
        let Some(view) = self.context.snapshot.partition(&partition.name.topic_id, partition.name.index)
        else {
            // For the metadata Raft group or a topic that is being deleted, this is the only known replica.
            return IsrSummary { replica_count: 1, nodes: vec![self.context.node] };
        };
        if let [only] = &*view.replicas {
            return IsrSummary { replica_count: 1, nodes: vec![only.node] };
        }
        IsrSummary { replica_count: view.replicas.len(), nodes: partition.in_sync.nodes().to_vec() }
    }
}

#[doc(hidden)]
pub use crate::former::names::report::*;
