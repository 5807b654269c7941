//! What a shard tells the admin endpoint: figures copied out between two turns, bounded by what was asked
//! for.
//!
//! Pure: [`Shard::report`] only reads. The admin thread asks by mailbox (`Mail::Inspect`) and waits; the
//! shard never does.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::mpsc;

use chronik_raft::driver::{DriverCounters, MemberProgress};
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};

use super::Shard;
use super::shares::ShareFigures;
use crate::coordinator::report::GroupReport;
use crate::coordinator::transaction::{TransactionFigures, TransactionView};
use crate::shard::partition::{Partition, PartitionName};

/// A question of the admin endpoint, and where its answer goes.
#[derive(Debug)]
pub struct Inquiry {
    /// What is asked for beside the totals.
    pub scope: ReportScope,
    /// Where the report goes; sending to it never blocks.
    pub answer: mpsc::Sender<ShardReport>,
}

/// What a report holds beside the totals.
#[derive(Clone, Debug, Default)]
pub struct ReportScope {
    /// Which partitions.
    pub partitions: Option<PartitionPage>,
    /// Which consumer groups.
    pub groups: Option<GroupPage>,
    /// Which transactional ids.
    pub transactions: Option<TransactionPage>,
}

/// Transactional ids in their order.
#[derive(Clone, Debug)]
pub struct TransactionPage {
    /// Only those after this one.
    pub after: Option<String>,
    /// At most so many.
    pub limit: usize,
}

/// Partitions in the order of their Raft groups.
#[derive(Clone, Copy, Debug)]
pub struct PartitionPage {
    /// Only those after this one.
    pub after: Option<RaftGroupId>,
    /// At most so many.
    pub limit: usize,
}

/// Consumer groups in the order of their ids.
#[derive(Clone, Debug)]
pub struct GroupPage {
    /// Only those after this one.
    pub after: Option<String>,
    /// At most so many.
    pub limit: usize,
    /// At most so many committed offsets, over all of them.
    pub offsets_max: usize,
}

/// The answer to an [`Inquiry`].
#[derive(Clone, Debug)]
pub struct ShardReport {
    /// The shard.
    pub shard: ShardId,
    /// The figures of the whole shard.
    pub totals: Totals,
    /// On shard 0, why this node has no part in a cluster, or none any more.
    pub obstacle: Option<String>,
    /// Partitions whose log has lost something, with the reason.
    pub damaged: Vec<(RaftGroupId, String)>,
    /// Shard 0 only: the metadata group, and the nodes that can be reached.
    pub metadata: Option<MetadataReport>,
    /// The links that this shard has dialled. The pump fills them in: they are not the shard's.
    pub links: Vec<LinkReport>,
    /// What came in from other nodes. The pump's, too.
    pub incoming: IncomingReport,
    /// The page of partitions that was asked for.
    pub partitions: Vec<PartitionReport>,
    /// The page of groups that was asked for, in no order across coordinators.
    pub groups: Vec<GroupReport>,
    /// The page of transactional ids that was asked for, in no order across coordinators.
    pub transactions: Vec<TransactionView>,
    /// Every partition's high watermark, by group; only when groups were asked for: their lag needs it.
    pub high_watermarks: Vec<(RaftGroupId, KafkaOffset)>,
}

/// The metadata group as this node sees it.
#[derive(Clone, Debug)]
pub struct MetadataReport {
    /// Its standing here.
    pub raft: RaftReport,
    /// The nodes that this one can reach.
    pub nodes_up: Vec<NodeId>,
    /// This node does not vote yet, or the member that it replaces still counts.
    pub is_joining: bool,
}

/// How one replica of a Raft group stands.
#[derive(Clone, Debug)]
pub struct RaftReport {
    /// `leader`, `elected`, `follower`, `unknown`; `absent` where the group is not here.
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
    /// At rest: nothing is in flight and no clock runs.
    pub is_resting: bool,
    /// The members as the leader sees them; empty where this replica does not lead.
    pub members: Vec<MemberReport>,
}

/// One member of a group as its leader sees it.
#[derive(Clone, Debug)]
pub struct MemberReport {
    /// Its node, if known.
    pub node: Option<NodeId>,
    /// Its Raft id.
    pub peer: PeerId,
    /// It votes; else it is being filled.
    pub is_voter: bool,
    /// Entries that it is behind.
    pub lag: u64,
}

/// A link to another node.
#[derive(Clone, Debug)]
pub struct LinkReport {
    /// The node.
    pub node: NodeId,
    /// It is up.
    pub is_up: bool,
    /// Frames and bytes that wait to be sent.
    pub waiting: (usize, usize),
    /// Frames handed to the socket since the start.
    pub sent_frames: u64,
    /// Frames lost or refused since the start.
    pub dropped_frames: u64,
    /// Times that it came up.
    pub connections: u64,
}

/// What came in from other nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct IncomingReport {
    /// Frames delivered since the start.
    pub frames: u64,
    /// Frames dropped since the start: malformed, or for a shard that is not here.
    pub dropped_frames: u64,
    /// Frames that had no link to go by since the start.
    pub unsent_frames: u64,
}

/// Figures of a whole shard.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// Replicas here, the metadata group's excepted.
    pub partitions: usize,
    /// Of these, led here.
    pub leaders: usize,
    /// Of these, without a leader, and the damaged ones.
    pub offline: usize,
    /// Led here with fewer members in sync than there are replicas.
    pub under_replicated: usize,
    /// Led here with fewer members in sync than acks=all wants: `min.insync.replicas`, or all where there are
    /// fewer.
    pub under_min_isr: usize,
    /// Led here with just as many members in sync as acks=all wants.
    pub at_min_isr: usize,
    /// Replicas here that are being moved, as far as their leader is here.
    pub moving: usize,
    /// Replicas here whose groups are at rest.
    pub resting: usize,
    /// Of all groups, since the start.
    pub raft: DriverCounters,
    /// Bytes of entries in memory.
    pub tail_bytes: u64,
    /// Bytes of the logs of all replicas.
    pub log_bytes: u64,
    /// Bytes of the WAL that a restart would read.
    pub wal_used_bytes: u64,
    /// Bytes of frames that no WAL turn has taken yet.
    pub wal_pending_bytes: u64,
    /// Produce slices whose batches are on their way.
    pub produces: usize,
    /// Produce slices that wait for room.
    pub stalled: usize,
    /// Fetches that wait for records or are being read.
    pub fetches: usize,
    /// Jobs with the helper threads.
    pub jobs: usize,
    /// Consumer groups by state.
    pub group_states: BTreeMap<&'static str, usize>,
    /// Coordinators that are still reading their partition.
    pub coordinators_loading: usize,
    /// Share groups in the partitions that are led here.
    pub shares: ShareFigures,
    /// Transactions whose coordinator is here.
    pub transactions: TransactionFigures,
    /// Open transactions in partitions led here, counted once for each.
    pub open_in_partitions: usize,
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
    /// Its Raft group here.
    pub raft: RaftReport,
    /// Where its log starts for clients.
    pub log_start: KafkaOffset,
    /// End of the committed log.
    pub high_watermark: KafkaOffset,
    /// End of the log.
    pub log_end: KafkaOffset,
    /// Bytes of its log, in files and not yet in files.
    pub bytes: u64,
    /// Segment files.
    pub segment_count: usize,
    /// How many replicas it has.
    pub replica_count: usize,
    /// Which are in sync, as the leader knows; empty where this replica does not lead.
    pub in_sync: Vec<NodeId>,
}

/// How well a partition that is led here is replicated.
struct InSync {
    replica_count: usize,
    nodes: Vec<NodeId>,
}

impl Shard {
    /// The figures of now.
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
            obstacle: self.controller.as_ref().and_then(|host| host.obstacle.clone()),
            metadata: self.controller.as_ref().map(|host| MetadataReport {
                is_joining: host.is_joining(self.context.node),
                raft: self.raft_report(RaftGroupId::METADATA),
                nodes_up: self.context.nodes_up.iter().copied().collect(),
            }),
            links: Vec::new(),
            incoming: IncomingReport::default(),
            damaged: self
                .context
                .damaged
                .iter()
                .map(|(group, damaged)| (*group, damaged.reason.clone()))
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

    fn totals(&self) -> Totals {
        let requests = self.clients.counts();
        let mut totals = Totals {
            offline: self.context.damaged.len(),
            raft: *self.context.driver.counters(),
            tail_bytes: self.context.driver.tail_bytes() as u64,
            wal_used_bytes: self.context.wal.used_bytes(),
            wal_pending_bytes: self.context.wal.pending_bytes() as u64,
            produces: requests.produces,
            stalled: requests.stalled,
            fetches: requests.fetches,
            jobs: self.context.jobs.len(),
            group_states: self.coordinators.groups.group_counts(),
            shares: self.shares.figures(),
            coordinators_loading: self.coordinators.loading_count(),
            transactions: self.coordinators.transactions.figures(self.context.now.wall_ms),
            ..Totals::default()
        };
        for (group, partition) in &self.context.partitions {
            if *group == RaftGroupId::METADATA {
                continue;
            }
            totals.partitions += 1;
            totals.log_bytes += partition.files.bytes() + partition.unwritten_bytes;
            totals.resting += usize::from(self.context.driver.is_resting(*group));
            match self.context.driver.leadership(*group) {
                Some(Leadership::Leader { .. }) => {
                    totals.leaders += 1;
                    totals.open_in_partitions += partition.producers.open_count();
                    totals.moving += usize::from(self.is_moving(partition));
                    let in_sync = self.in_sync_of(partition);
                    let count = in_sync.nodes.len();
                    totals.under_replicated += usize::from(count < in_sync.replica_count);
                    let wanted = self.context.in_sync_wanted(*group);
                    totals.under_min_isr += usize::from(count < wanted);
                    totals.at_min_isr += usize::from(count == wanted);
                }
                Some(Leadership::Unknown { .. }) | None => totals.offline += 1,
                Some(Leadership::Elected { .. } | Leadership::Follower { .. }) => {}
            }
        }
        totals
    }

    fn partition_report(&self, group: RaftGroupId, partition: &Partition) -> PartitionReport {
        let raft = self.raft_report(group);
        let mut in_sync = self.in_sync_of(partition);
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
            is_resting: self.context.driver.is_resting(group),
            members: self.context.driver.progress(group).into_iter().map(member).collect(),
        }
    }

    fn is_moving(&self, partition: &Partition) -> bool {
        let view = self.context.snapshot.partition(&partition.name.topic_id, partition.name.index);
        view.is_some_and(crate::metadata::snapshot::PartitionView::is_reassigning)
    }

    /// The members in sync of a partition that is led here.
    fn in_sync_of(&self, partition: &Partition) -> InSync {
        let Some(view) = self.context.snapshot.partition(&partition.name.topic_id, partition.name.index)
        else {
            // The metadata group, or a topic that is going away: this replica is all that is known.
            return InSync { replica_count: 1, nodes: vec![self.context.node] };
        };
        if let [only] = &*view.replicas {
            return InSync { replica_count: 1, nodes: vec![only.node] };
        }
        InSync { replica_count: view.replicas.len(), nodes: partition.in_sync.nodes().to_vec() }
    }
}
