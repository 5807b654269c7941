//! What all parts of a shard share: its Raft groups, its WAL, its partitions, the metadata, and the questions
//! about them.
//!
//! A part gets it as an argument and may change it. What other parts have to know is noted here ([`Changed`],
//! [`MemoryUse`]); what they have to do is returned to [`super::Shard`], which calls them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_net::codec::ErrorCode;
use chronik_raft::driver::{Driver, Proposal};
use chronik_raft::eraftpb::MessageType;
use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::{EntryKind, offset_payload};
use chronik_wal::identity::shard_of;
use chronik_wal::partition::FileStore;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::shard_wal::ShardWal;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, ShardId, Term};

use super::events::{Event, Job, JobId, JobOwner, Now, Outputs, ShardLimits, Timer};
use super::memory::MemoryUse;
use super::message::{Call, LeaderEvent, LeaderHint, PeerMessage, PeerOut, ProduceOutcome, Reply};
use super::open::Damaged;
use super::partition::{Partition, Waiter, Waiting};
use super::replication::gone_among;
use super::space::DiskSpace;
use super::stop::Stopping;
use crate::config::broker::BrokerConfig;
use crate::metadata::command::Replica;
use crate::metadata::snapshot::{PartitionView, Snapshot};
use crate::metrics::ShardMetrics;
use crate::metrics::limits::Limit;

/// A replica that has known of no leader for so long counts as orphaned: elections take less.
const ORPHANED_AFTER_MS: u64 = 1_500;

/// What parts note for each other within a turn.
#[derive(Debug, Default)]
pub(super) struct Changed {
    /// Groups whose high watermark, log start or leader has changed: fetches that wait for them are looked
    /// at.
    pub(super) touched: BTreeSet<RaftGroupId>,
    /// Groups whose followers may hold more than when the producers that wait for them were last looked at.
    pub(super) progressed: BTreeSet<RaftGroupId>,
    /// Leaders that shard 0 is told of at the end of the turn.
    pub(super) leaders: Vec<LeaderEvent>,
}

/// The state that the parts of a shard share.
pub(crate) struct ShardContext {
    pub(super) id: ShardId,
    pub(super) node: NodeId,
    /// The id of the node's data directory.
    pub(super) directory: [u8; 16],
    pub(super) shard_count: u16,
    pub(super) limits: ShardLimits,
    pub(super) config: Arc<BrokerConfig>,
    pub(super) store: FileStore,
    pub(super) driver: Driver,
    pub(super) wal: ShardWal,
    pub(super) partitions: BTreeMap<RaftGroupId, Partition>,
    /// Partitions of this shard whose log has lost something: not served.
    pub(super) damaged: BTreeMap<RaftGroupId, Damaged>,
    pub(super) snapshot: Arc<Snapshot>,
    /// Nodes whose links are up.
    pub(super) nodes_up: BTreeSet<NodeId>,
    /// Of these, the ones that run an older chronik ([`super::Event::OlderNode`]).
    pub(super) older_nodes: BTreeMap<NodeId, u16>,
    pub(super) changed: Changed,
    pub(super) memory: MemoryUse,
    pub(super) space: DiskSpace,
    pub(super) jobs: BTreeMap<JobId, JobOwner>,
    pub(super) timers: BTreeSet<(u64, Timer)>,
    pub(super) next_number: u64,
    pub(super) now: Now,
    pub(super) stopping: Stopping,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) out: Outputs,
}

impl ShardContext {
    /// Whether a node is known to lack what came with this version of the protocol between nodes.
    pub(super) fn is_older_than(&self, node: NodeId, version: u16) -> bool {
        self.older_nodes.get(&node).is_some_and(|own| *own < version)
    }

    /// Whether the shard had reached its limit of producers when they were last counted, a second ago at most.
    pub(super) fn has_all_producers(&self) -> bool {
        self.metrics.producers.get() >= self.limits.producers_max
    }

    /// Counts and logs that a limit has rejected `count` requests or evicted as many entries.
    pub(super) fn limit_hit(&self, limit: Limit, count: usize) {
        self.metrics.limits.hit(limit, count, self.now.mono_ms);
    }

    /// Answers a call.
    pub(super) fn reply(&mut self, call: Call, reply: Reply) {
        self.out.replies.push((call, reply));
    }

    /// Says something to the shard of a node that owns a partition; the node may be this one.
    pub(super) fn tell(&mut self, node: NodeId, message: PeerMessage) {
        match &message {
            PeerMessage::Transaction { group, .. } | PeerMessage::Share { group, .. }
                if node == self.node =>
            {
                let owner = shard_of(*group, self.shard_count);
                self.out.messages.push((owner, Event::Peer { from: node, message }));
            }
            _ => self.out.peer.push(PeerOut { node, message }),
        }
    }

    /// Has a helper thread do a job; its end comes back as an event.
    pub(super) fn start_job(&mut self, owner: JobOwner, job: Job) {
        let id = JobId(self.number());
        self.jobs.insert(id, owner);
        self.out.jobs.push((id, job));
    }

    /// A number that this shard has not used before.
    pub(super) fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(super) fn set_timer(&mut self, at_ms: u64, timer: Timer) {
        self.timers.insert((at_ms, timer));
    }

    /// The node cannot go on; the pump ends the process.
    pub(super) fn fail(&mut self, why: String) {
        self.out.fatal.get_or_insert(why);
    }

    /// Has a request wait until an entry is applied.
    pub(super) fn wait_for(&mut self, group: RaftGroupId, waiter: Waiter) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.wait_applied(waiter);
        }
    }

    /// A batch was not taken, or may have been sent to another leader: the next one may come before it.
    pub(super) fn expect_gaps(&mut self, group: RaftGroupId) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.gaps.expect(self.now.mono_ms);
        }
    }

    /// The term in which this replica leads the group and may serve.
    pub(super) fn leading(&self, group: RaftGroupId) -> Result<Term, ProduceOutcome> {
        match self.driver.leadership(group) {
            Some(Leadership::Leader { term }) => Ok(term),
            Some(_) => Err(self.not_leader(group)),
            None => Err(ProduceOutcome::refused(self.absence(group))),
        }
    }

    /// A partition that this replica leads, and the term.
    pub(super) fn led(&self, group: RaftGroupId) -> Result<(&Partition, Term), ErrorCode> {
        let partition = self.partitions.get(&group).ok_or_else(|| self.absence(group))?;
        match self.driver.leadership(group) {
            Some(Leadership::Leader { term }) => Ok((partition, term)),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Whether this replica leads a group and cannot be sure that it still does.
    pub(super) fn lacks_contact(&self, group: RaftGroupId) -> bool {
        matches!(self.driver.leadership(group), Some(Leadership::Leader { .. }))
            && self.voter_count(group) > 1
            && !self.driver.has_quorum_contact(group, self.now.mono_ms)
    }

    /// The answer to a producer that has not found the leader.
    pub(super) fn not_leader(&self, group: RaftGroupId) -> ProduceOutcome {
        let mut outcome = ProduceOutcome::refused(ErrorCode::NotLeaderOrFollower);
        (outcome.leader, outcome.is_orphaned) = self.leader_elsewhere(group);
        outcome
    }

    /// The leader as in [`Self::leader_hint`], and whether none has been known for longer than an election
    /// takes: then this replica may be cut off, and other nodes know more.
    pub(super) fn leader_elsewhere(&self, group: RaftGroupId) -> (Option<LeaderHint>, bool) {
        let hint = self.leader_hint(group);
        let since_ms = self.partitions.get(&group).and_then(|partition| partition.leaderless_since_ms);
        let after_ms = self.limits.timing.scaled(ORPHANED_AFTER_MS);
        let is_long = since_ms.is_some_and(|since_ms| since_ms + after_ms <= self.now.mono_ms);
        (hint, hint.is_none() && is_long)
    }

    /// The leader, as far as Raft or the metadata snapshot knows; none when the last known one is this node.
    pub(super) fn leader_hint(&self, group: RaftGroupId) -> Option<LeaderHint> {
        if let Some(Leadership::Follower { leader, term }) = self.driver.leadership(group)
            && let Some(node) = self.node_of(group, leader)
        {
            return Some(LeaderHint { node, epoch: term.leader_epoch() });
        }
        let leader = self.placement(group)?.leader?;
        (leader.node != self.node).then_some(LeaderHint { node: leader.node, epoch: leader.epoch })
    }

    /// Why this shard has no such partition.
    pub(super) fn absence(&self, group: RaftGroupId) -> ErrorCode {
        match self.damaged.contains_key(&group) {
            true => ErrorCode::KafkaStorageError,
            false => ErrorCode::UnknownTopicOrPartition,
        }
    }

    /// Whether the group takes no proposal of so many bytes now, but may soon: its leadership is on its way
    /// to another replica, the new leader is not known yet, or too much of its log is not committed.
    pub(super) fn takes_no_proposals(&self, group: RaftGroupId, bytes: usize) -> bool {
        match self.driver.may_propose(group, bytes) {
            Err(ProposeError::Transferring | ProposeError::Full) => true,
            Err(ProposeError::NotLeader) => {
                let leaderless = matches!(self.driver.leadership(group), Some(Leadership::Unknown { .. }));
                // Where there are replicas in sync the loss has not been taken in yet: that comes with the
                // turn.
                let expects = |partition: &Partition| {
                    self.now.mono_ms < partition.successor_until_ms || !partition.in_sync.nodes().is_empty()
                };
                leaderless && self.partitions.get(&group).is_some_and(expects)
            }
            _ => false,
        }
    }

    pub(super) fn voter_count(&self, group: RaftGroupId) -> usize {
        self.driver.configuration(group).map_or(0, |configuration| configuration.voters.len())
    }

    /// How many replicas acks=all wants in sync: `min.insync.replicas`, or all where there are fewer.
    ///
    /// Of those that are being added each counts from when it votes, which is when it has caught up: a move
    /// refuses nothing.
    pub(super) fn in_sync_wanted(&self, group: RaftGroupId) -> usize {
        let Some(partition) = self.partitions.get(&group) else { return 0 };
        let configured = partition.config.min_insync_replicas as usize;
        let voter_count = partition.in_sync.voter_count;
        if configured <= voter_count {
            return configured;
        }
        let placed = self.placement(group).map_or(0, |view| view.replicas.len() - view.adding.len());
        configured.min(placed.max(voter_count))
    }

    /// A follower has answered: producers of its group may be waiting for more disks than the quorum's.
    pub(super) fn follower_heard(&mut self, group: RaftGroupId) {
        if self.partitions.get(&group).is_some_and(|partition| !partition.lagging_waiters.is_empty()) {
            self.changed.progressed.insert(group);
        }
    }

    /// The node of a replica.
    pub(super) fn node_of(&self, group: RaftGroupId, peer: PeerId) -> Option<NodeId> {
        let members = &self.partitions.get(&group)?.members;
        members.iter().find(|member| member.peer == peer).map(|member| member.node)
    }

    /// The node of a replica, if it is there: a link to it is up, and the replica is not gone.
    pub(super) fn reachable(&self, group: RaftGroupId, peer: PeerId) -> Option<NodeId> {
        let node = self.node_of(group, peer).filter(|node| self.nodes_up.contains(node))?;
        (!self.partitions.get(&group)?.gone.contains(&peer)).then_some(node)
    }

    /// All replicas on a node. It has two of a partition while it is filled anew after it lost its disk: the
    /// one that it had, and the one that comes.
    pub(super) fn replicas_on(&self, node: NodeId) -> Vec<(RaftGroupId, PeerId)> {
        let on_node = |(group, partition): (&RaftGroupId, &Partition)| {
            let group = *group;
            let here = partition.members.iter().filter(move |member| member.node == node);
            here.map(move |member| (group, member.peer)).collect::<Vec<_>>()
        };
        self.partitions.iter().flat_map(on_node).collect()
    }

    /// The partition as the metadata have it; none for the metadata group, or for one of which the topic is
    /// gone.
    pub(super) fn placement(&self, group: RaftGroupId) -> Option<&PartitionView> {
        let name = &self.partitions.get(&group)?.name;
        self.snapshot.partition(&name.topic_id, name.index)
    }

    /// This node's replica of a partition, if the partition is this shard's. None while the cluster knows the
    /// node by another data directory: the replicas that it lists are that one's.
    pub(super) fn own_replica(&self, partition: &PartitionView) -> Option<PeerId> {
        if shard_of(partition.group, self.shard_count) != self.id || !self.is_registered(&self.snapshot) {
            return None;
        }
        partition.replica_on(self.node).map(|replica| replica.peer)
    }

    /// Whether the cluster knows this node by the data directory that it has.
    pub(super) fn is_registered(&self, snapshot: &Snapshot) -> bool {
        let directory = uuid::Uuid::from_bytes(self.directory);
        snapshot.brokers.get(&self.node).is_some_and(|broker| broker.directory == directory)
    }

    /// The placement of a partition has changed. New members on nodes that cannot be reached are not waited
    /// for.
    pub(super) fn members_placed(&mut self, group: RaftGroupId, placed: Vec<Replica>) {
        let Some(partition) = self.partitions.get_mut(&group) else { return };
        let before = std::mem::replace(&mut partition.members, placed);
        self.tell_unreachable(group, &before);
    }

    /// Tells Raft which members cannot be reached, of those that were not `known` before. A leader does not
    /// wait for these before the group rests; a link that comes up says otherwise. The same holds for
    /// replicas that were replaced: waiting for them would keep the group awake for as long as their
    /// successors are being filled.
    pub(super) fn tell_unreachable(&mut self, group: RaftGroupId, known: &[Replica]) {
        let Some(partition) = self.partitions.get_mut(&group) else { return };
        let gone = gone_among(&partition.members);
        let before = std::mem::replace(&mut partition.gone, gone);
        let is_lost = |member: &&Replica| {
            let is_away = !self.nodes_up.contains(&member.node) && !known.contains(member);
            is_away || partition.gone.contains(&member.peer) && !before.contains(&member.peer)
        };
        for member in partition.members.iter().filter(|member| member.node != self.node).filter(is_lost) {
            self.driver.peer_lost(group, member.peer, 0, false);
        }
    }

    /// A message was not sent: Raft sends it again when the follower has answered, instead of at once and in
    /// vain.
    pub(super) fn not_sent(&mut self, group: RaftGroupId, to: PeerId, kind: MessageType) {
        match kind {
            MessageType::MsgSnapshot => self.driver.report_snapshot(group, to, false),
            MessageType::MsgAppend => self.driver.report_unreachable(group, to),
            _ => {}
        }
    }

    /// Proposes to delete everything below `before`. Gives the outcome where it is known at once.
    pub(super) fn propose_log_start(
        &mut self,
        group: RaftGroupId,
        before: KafkaOffset,
        who: Waiting,
    ) -> Option<Result<KafkaOffset, ErrorCode>> {
        let partition = match self.led(group) {
            Ok((partition, _)) => partition,
            Err(error) => return Some(Err(error)),
        };
        let target = if before == KafkaOffset(-1) { partition.high_watermark } else { before };
        if target < KafkaOffset(0) || target > partition.high_watermark {
            return Some(Err(ErrorCode::OffsetOutOfRange));
        }
        if target <= partition.log_start {
            return Some(Ok(partition.log_start));
        }
        let data = offset_payload(target);
        match self.driver.propose(group, Proposal { kind: EntryKind::LogStart, data }) {
            Ok((index, term)) => {
                self.wait_for(group, Waiter { index, term, who });
                None
            }
            Err(_) => Some(Err(ErrorCode::NotLeaderOrFollower)),
        }
    }

    /// Proposes a log start without waiting for it. [`crate::shard::partition::Partition::trimming`] is set.
    pub(super) fn propose_trim(&mut self, group: RaftGroupId, start: KafkaOffset) {
        if is_planted(Bug::TrimmedAlone) && group != RaftGroupId::METADATA {
            return self.trim_alone(group, start);
        }
        let data = offset_payload(start);
        if self.driver.propose(group, Proposal { kind: EntryKind::LogStart, data }).is_err()
            && let Some(partition) = self.partitions.get_mut(&group)
        {
            partition.trimming = false;
        }
    }

    /// What [`Bug::TrimmedAlone`] does.
    fn trim_alone(&mut self, group: RaftGroupId, start: KafkaOffset) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.trimming = false;
            partition.log_start = start;
        }
    }

    /// Whether requests are served as ever.
    pub(super) fn serves(&self) -> bool {
        matches!(self.stopping, Stopping::No | Stopping::HandingOver)
    }

    /// Whether files and segments are worked on; not any more once the last turn is on its way, unless the
    /// WAL waits for it: others may still send what is to be durable here while another shard of the node
    /// answers what it has in flight.
    pub(super) fn works_on_files(&self) -> bool {
        self.serves() || self.stopping == Stopping::Draining || self.wal.waits_for_release()
    }
}
