//! The state that all components of a shard share (Raft groups, WAL, partitions, metadata), and queries on
//! that state.
//!
//! Components receive the context as an argument and may modify it. Information for other components is
//! recorded here ([`StepChanges`], [`MemoryUse`]). Work for other components is returned to [`super::Shard`],
//! which calls them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core_config::broker::BrokerConfig;
use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::membership::ReplicaMessage;
use chronik_core_metadata::snapshot::{PartitionView, Snapshot};
use chronik_net_codec::ErrorCode;
use chronik_raft::driver::{Driver, Proposal};
use chronik_raft::eraftpb::MessageType;
use chronik_raft::error::ProposeError;
use chronik_raft::leadership::Leadership;
use chronik_wal::entry::{EntryKind, LogEntry, offset_payload};
use chronik_wal::identity::shard_of;
use chronik_wal::partition::FileStore;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::shard_wal::ShardWal;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};

use super::disk_space::DiskSpace;
use super::events::{Event, Job, JobId, JobOwner, Outputs, ShardLimits, Timer};
use super::fitness::ClusterHealth;
use super::memory::MemoryUse;
use super::message::{Call, LeaderEvent, LeaderHint, PeerMessage, PeerOut, ProduceOutcome, Reply};
use super::metadata_guard::MetadataGuard;
use super::open::CorruptReplica;
use super::partition::{Partition, Waiter, WaiterKind};
use super::remote::Remote;
use super::replication::{LogStarts, replaced_replicas};
use super::shutdown::Stopping;
use super::storage::lost_files::LostFiles;
use super::storage::repair::kept_copy::RetainedReplicaChecks;
use super::storage::repair::leaving_copy::LeavingReplicaChecks;
use crate::Now;
use crate::metrics::ShardMetrics;
use crate::metrics::limits::Limit;

/// Time without a known leader after which a replica counts as orphaned. Elections take less time than this.
const ORPHANED_AFTER_MS: u64 = 1_500;

/// Time within which a node finds out that it is cut off from other nodes (`fitness/`).
const ISOLATION_DETECTION_MS: u64 = 10_000;

/// Changes that components record for each other during a shard step.
#[derive(Debug, Default)]
pub(super) struct StepChanges {
    /// Raft groups whose high watermark, log start or leader has changed. Fetches waiting on them are
    /// rechecked.
    pub(super) fetch_wakeups: BTreeSet<RaftGroupId>,
    /// Raft groups whose followers may have advanced since their waiting produce requests were last checked.
    pub(super) follower_progress: BTreeSet<RaftGroupId>,
    /// Leader changes to report to shard 0 at the end of the step.
    pub(super) leaders: Vec<LeaderEvent>,
}

/// The state that the components of a shard share.
pub(crate) struct ShardContext {
    pub(super) id: ShardId,
    pub(super) node: NodeId,
    /// The id of the node's data directory.
    pub(super) directory_id: [u8; 16],
    pub(super) shard_count: u16,
    pub(super) limits: ShardLimits,
    pub(super) config: Arc<BrokerConfig>,
    pub(super) store: FileStore,
    pub(super) driver: Driver,
    pub(super) wal: ShardWal,
    pub(super) partitions: BTreeMap<RaftGroupId, Partition>,
    /// Partitions of this shard whose log is corrupt. They are not served.
    pub(super) corrupt: BTreeMap<RaftGroupId, CorruptReplica>,
    pub(super) lost_files: BTreeMap<RaftGroupId, LostFiles>,
    /// The nodes whose place an empty directory has asked to take: the incarnation that was registered then, and the time.
    pub(super) contested_nodes: BTreeMap<NodeId, (uuid::Uuid, u64)>,
    /// The partitions whose Raft groups belong to this shard, whether or not this node has a replica.
    pub(super) partition_keys: BTreeMap<RaftGroupId, PartitionKey>,
    pub(super) retained_replica_checks: RetainedReplicaChecks,
    pub(super) leaving_replica_checks: LeavingReplicaChecks,
    /// Until when (monotonic ms) a partition's learner is not throttled, because its only voter needs it for a repair.
    pub(super) repairing_learners: BTreeMap<RaftGroupId, u64>,
    pub(super) log_starts: LogStarts,
    pub(super) snapshot: Arc<Snapshot>,
    /// Nodes whose peer connections are up.
    pub(super) nodes_up: BTreeSet<NodeId>,
    /// Until when the network to each node counts as congested.
    pub(super) congested_until_ms: BTreeMap<NodeId, u64>,
    /// Nodes to which a peer reports a stable connection (shard 0 only).
    pub(super) nodes_reached_by_peers: BTreeSet<NodeId>,
    /// The subset of `nodes_up` that runs an older chronik version ([`super::Event::OlderNode`]).
    pub(super) older_protocol_versions: BTreeMap<NodeId, u16>,
    pub(super) health: Arc<ClusterHealth>,
    pub(super) metadata_guard: MetadataGuard,
    pub(super) step_changes: StepChanges,
    pub(super) memory: MemoryUse,
    pub(super) disk_space: DiskSpace,
    pub(super) remote: Remote,
    pub(super) jobs: BTreeMap<JobId, JobOwner>,
    pub(super) timers: BTreeSet<(u64, Timer)>,
    pub(super) next_number: u64,
    pub(super) now: Now,
    pub(super) shutdown_phase: Stopping,
    pub(super) metrics: Arc<ShardMetrics>,
    pub(super) outputs: Outputs,
}

impl ShardContext {
    /// Returns a replica's applied entries, oldest first, without the batches that are in its files.
    pub(crate) fn applied_entries<'a>(
        &'a self,
        partition: &'a Partition,
    ) -> impl Iterator<Item = &'a LogEntry> {
        let unwritten = self.driver.tail(partition.group).into_iter().flat_map(|tail| {
            let first = partition.files.written().index.next().max(tail.first_index());
            tail.entries(first, partition.applied.next().max(first), u64::MAX)
        });
        partition.files.non_batch_entries(RaftIndex(0)).chain(unwritten)
    }

    /// Returns whether a node is known to use an inter-node protocol version below `version`.
    pub(super) fn has_protocol_version_below(&self, node: NodeId, version: u16) -> bool {
        self.older_protocol_versions.get(&node).is_some_and(|node_version| *node_version < version)
    }

    /// Returns whether the shard was at its producer limit at the last count, which is at most a second old.
    pub(super) fn is_at_producer_limit(&self) -> bool {
        self.metrics.producers.get() >= self.limits.producers_max
    }

    /// Counts and logs that a limit has rejected `count` requests or evicted `count` entries.
    pub(super) fn record_limit_hit(&self, limit: Limit, count: usize) {
        self.metrics.limits.hit(limit, count, self.now.mono_ms);
    }

    /// Queues the reply to a call.
    pub(super) fn reply(&mut self, call: Call, reply: Reply) {
        self.outputs.replies.push((call, reply));
    }

    /// Sends a message to the shard that owns the partition on `node`, which may be this node.
    pub(super) fn send_to_node(&mut self, node: NodeId, message: PeerMessage) {
        match &message {
            PeerMessage::Transaction { group, .. }
            | PeerMessage::Share { group, .. }
            | PeerMessage::Repair { group, .. }
                if node == self.node =>
            {
                let owner = shard_of(*group, self.shard_count);
                self.outputs.messages.push((owner, Event::Peer { from: node, message }));
            }
            _ => self.outputs.peer.push(PeerOut { node, message }),
        }
    }

    /// Sends a message to the shard that owns `group` on `node`, which may be this node.
    pub(super) fn send_replica_message(&mut self, node: NodeId, group: RaftGroupId, body: &ReplicaMessage) {
        self.send_to_node(node, PeerMessage::Repair { group, body: body.encode() });
    }

    /// Runs a job on a helper thread. The result comes back as an event.
    pub(super) fn start_job(&mut self, owner: JobOwner, job: Job) {
        let id = JobId(self.allocate_number());
        self.jobs.insert(id, owner);
        self.outputs.jobs.push((id, job));
    }

    /// Returns a number that this shard has not used before.
    pub(super) fn allocate_number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    pub(super) fn set_timer(&mut self, at_ms: u64, timer: Timer) {
        self.timers.insert((at_ms, timer));
    }

    /// Reports a fatal error. The pump then terminates the process.
    pub(super) fn fail(&mut self, reason: String) {
        self.outputs.fatal.get_or_insert(reason);
    }

    /// Makes a request wait until an entry is applied.
    pub(super) fn wait_until_applied(&mut self, group: RaftGroupId, waiter: Waiter) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.wait_applied(waiter);
        }
    }

    /// Records that a producer's batch was rejected or may have been sent to another leader. The producer's
    /// next batch may therefore arrive out of sequence.
    pub(super) fn expect_sequence_gaps(&mut self, group: RaftGroupId) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.gaps.start_tolerance_window(self.now.mono_ms);
        }
    }

    /// Returns the current term if this replica leads the Raft group and may serve requests.
    pub(super) fn leader_term(&self, group: RaftGroupId) -> Result<Term, ProduceOutcome> {
        match self.driver.leadership(group) {
            Some(Leadership::Leader { term }) if !self.is_frozen(group) => Ok(term),
            Some(_) => Err(self.not_leader_outcome(group)),
            None => Err(ProduceOutcome::rejected(self.missing_partition_error(group))),
        }
    }

    /// Returns the partition and the current term if this replica is the leader and may serve requests.
    pub(super) fn leader_partition(&self, group: RaftGroupId) -> Result<(&Partition, Term), ErrorCode> {
        let partition = self.partitions.get(&group).ok_or_else(|| self.missing_partition_error(group))?;
        match self.driver.leadership(group) {
            Some(Leadership::Leader { .. }) if partition.is_being_restored() => {
                Err(ErrorCode::KafkaStorageError)
            }
            Some(Leadership::Leader { term }) if !self.is_frozen(group) => Ok((partition, term)),
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Returns whether this replica is the leader but has no recent quorum contact to confirm it.
    pub(super) fn lacks_quorum_contact(&self, group: RaftGroupId) -> bool {
        matches!(self.driver.leadership(group), Some(Leadership::Leader { .. }))
            && self.voter_count(group) > 1
            && !self.driver.has_quorum_contact(group, self.now.mono_ms)
    }

    /// Returns the NOT_LEADER_OR_FOLLOWER outcome for a producer.
    pub(super) fn not_leader_outcome(&self, group: RaftGroupId) -> ProduceOutcome {
        let mut outcome = ProduceOutcome::rejected(ErrorCode::NotLeaderOrFollower);
        (outcome.leader, outcome.is_orphaned) = self.leader_hint_and_orphaned(group);
        outcome
    }

    /// Returns the leader as in [`Self::leader_hint`], and whether no leader has been known for longer than
    /// an election takes. In that case this replica may be isolated, and other nodes have better information.
    pub(super) fn leader_hint_and_orphaned(&self, group: RaftGroupId) -> (Option<LeaderHint>, bool) {
        let hint = self.leader_hint(group);
        // Of two replicas, the other cannot have a quorum without this one.
        let partition = self.partitions.get(&group).filter(|partition| partition.members.len() > 2);
        let since_ms =
            partition.and_then(|partition| partition.leaderless_since_ms).filter(|_| !self.is_elected(group));
        let is_leaderless_for = |ms| {
            since_ms.is_some_and(|since_ms| since_ms + self.limits.timing.scaled(ms) <= self.now.mono_ms)
        };
        let is_offline_for_all = is_leaderless_for(ISOLATION_DETECTION_MS) && self.is_well_connected();
        (hint, hint.is_none() && is_leaderless_for(ORPHANED_AFTER_MS) && !is_offline_for_all)
    }

    /// Returns whether this replica has won an election, and has yet to commit the first entry of its term.
    pub(super) fn is_elected(&self, group: RaftGroupId) -> bool {
        matches!(self.driver.leadership(group), Some(Leadership::Elected { .. }))
    }

    /// Returns whether this node reaches a majority of the voters, none of which reaches more nodes than it does.
    fn is_well_connected(&self) -> bool {
        let is_responsive = |node| {
            node == self.node || self.nodes_up.contains(&node) && !self.health.silent_nodes.contains(&node)
        };
        self.snapshot.is_majority_of_voters(is_responsive) && self.health.of(self.node).impairment.is_none()
    }

    /// Returns the leader according to Raft or the metadata snapshot, or `None` if the last known leader is
    /// this node or has resigned. Unlike Metadata, it names a leader whose majority seems to be down: this node may
    /// be the one that is cut off.
    pub(super) fn leader_hint(&self, group: RaftGroupId) -> Option<LeaderHint> {
        if let Some(Leadership::Follower { leader, term }) = self.driver.leadership(group)
            && let Some(node) = self.node_of(group, leader)
        {
            return Some(LeaderHint { node, epoch: term.leader_epoch() });
        }
        let leader = self.partition_view(group)?.leader?;
        let may_lead = leader.node != self.node && !self.snapshot.has_resigned(group, leader);
        may_lead.then_some(LeaderHint { node: leader.node, epoch: leader.epoch })
    }

    /// Returns the error code for a partition that this shard does not have. Clients look for another leader only if
    /// they are told that the partition exists.
    pub(super) fn missing_partition_error(&self, group: RaftGroupId) -> ErrorCode {
        match self.corrupt.contains_key(&group) {
            true => ErrorCode::KafkaStorageError,
            false if self.partition_keys.contains_key(&group) => ErrorCode::NotLeaderOrFollower,
            false => ErrorCode::UnknownTopicOrPartition,
        }
    }

    /// Returns whether the Raft group temporarily cannot accept a proposal of `bytes` bytes: a leadership
    /// transfer is in progress, the new leader is not known yet, or too much of the log is uncommitted.
    pub(super) fn is_proposal_blocked(&self, group: RaftGroupId, bytes: usize) -> bool {
        match self.driver.check_proposable(group, bytes) {
            Err(ProposeError::Transferring | ProposeError::Full) => true,
            Err(ProposeError::NotLeader) => {
                let leaderless = matches!(self.driver.leadership(group), Some(Leadership::Unknown { .. }));
                // Only a leader has a non-empty ISR. If the ISR is still set, this replica has just lost
                // leadership, and will process that in the next step.
                let expects_successor = |partition: &Partition| {
                    self.now.mono_ms < partition.successor_until_ms || !partition.in_sync.nodes().is_empty()
                };
                leaderless && self.partitions.get(&group).is_some_and(expects_successor)
            }
            _ => false,
        }
    }

    pub(super) fn voter_count(&self, group: RaftGroupId) -> usize {
        self.driver.configuration(group).map_or(0, |configuration| configuration.voters.len())
    }

    /// Returns how many in-sync replicas acks=all requires: `min.insync.replicas`, or all replicas if there
    /// are fewer.
    ///
    /// A replica that is being added counts only once it has caught up and become a voter, so a reassignment
    /// never causes writes to be rejected. The exception is a recovered partition, which had those replicas before.
    pub(super) fn required_in_sync(&self, group: RaftGroupId) -> usize {
        self.partitions.get(&group).map_or(0, |partition| self.required_in_sync_of(partition))
    }

    /// As [`Self::required_in_sync`], without another lookup of the partition.
    pub(super) fn required_in_sync_of(&self, partition: &Partition) -> usize {
        let (group, configured) = (partition.group, partition.config.min_insync_replicas as usize);
        let voter_count = partition.in_sync.voter_count;
        if configured <= voter_count {
            return configured;
        }
        let assigned = self.partition_view(group).map_or(0, |view| view.replicas.len() - view.adding.len());
        let recovery = self.partition_key(group).and_then(|key| self.snapshot.recovery(key));
        let restored = recovery.zip(self.partition_view(group)).map_or(0, |(recovery, view)| {
            if recovery.is_at_last_step() { view.target().len() } else { recovery.nodes.len() }
        });
        configured.min(assigned.max(restored).max(voter_count))
    }

    /// Records that a follower has responded. Produce requests may be waiting for more replicas than a
    /// quorum.
    pub(super) fn on_follower_response(&mut self, group: RaftGroupId) {
        if self.partitions.get(&group).is_some_and(|partition| !partition.lagging_waiters.is_empty()) {
            self.step_changes.follower_progress.insert(group);
        }
    }

    /// The node of a replica.
    pub(super) fn node_of(&self, group: RaftGroupId, peer: PeerId) -> Option<NodeId> {
        let members = &self.partitions.get(&group)?.members;
        members.iter().find(|member| member.peer == peer).map(|member| member.node)
    }

    /// Returns the node of a replica, provided that the peer connection to that node is up and the replica
    /// has not been replaced.
    pub(super) fn reachable_node(&self, group: RaftGroupId, peer: PeerId) -> Option<NodeId> {
        let node = self.node_of(group, peer).filter(|node| self.nodes_up.contains(node))?;
        (!self.partitions.get(&group)?.gone.contains(&peer)).then_some(node)
    }

    /// Returns all replicas on a node. While a node that lost its disk is catching up, it has two replicas of
    /// a partition: the old one and its replacement.
    pub(super) fn replicas_on(&self, node: NodeId) -> Vec<(RaftGroupId, PeerId)> {
        let on_node = |(group, partition): (&RaftGroupId, &Partition)| {
            let group = *group;
            let node_members = partition.members.iter().filter(move |member| member.node == node);
            node_members.map(move |member| (group, member.peer)).collect::<Vec<_>>()
        };
        self.partitions.iter().flat_map(on_node).collect()
    }

    /// Returns the partition's metadata, or `None` for the metadata Raft group or if the topic was deleted.
    pub(super) fn partition_view(&self, group: RaftGroupId) -> Option<&PartitionView> {
        let name = &self.partitions.get(&group)?.name;
        self.snapshot.partition(&name.topic_id, name.index)
    }

    /// Returns the topic id and the index of a partition whose Raft group belongs to this shard.
    pub(super) fn partition_key(&self, group: RaftGroupId) -> Option<PartitionKey> {
        self.partition_keys.get(&group).copied()
    }

    /// Returns this node's replica of a partition, if this shard owns the partition. Returns `None` if that replica
    /// belongs to another data directory: an earlier one of this node, or the one that is still registered
    /// (core/docs/safety.md, rule 8).
    pub(super) fn local_peer_id(&self, partition: &PartitionView) -> Option<PeerId> {
        if shard_of(partition.group, self.shard_count) != self.id || !self.is_registered(&self.snapshot) {
            return None;
        }
        let own = partition.replica_on(self.node).filter(|replica| !self.snapshot.is_lost(*replica));
        own.map(|replica| replica.peer)
    }

    /// Returns whether this node is registered with its current data directory.
    pub(super) fn is_registered(&self, snapshot: &Snapshot) -> bool {
        let directory = uuid::Uuid::from_bytes(self.directory_id);
        snapshot.brokers.get(&self.node).is_some_and(|broker| broker.directory == directory)
    }

    /// Applies a partition's new replica assignment. Raft does not wait for new members on unreachable nodes.
    pub(super) fn apply_assignment(&mut self, group: RaftGroupId, assigned: Vec<Replica>) {
        let Some(partition) = self.partitions.get_mut(&group) else { return };
        let before = std::mem::replace(&mut partition.members, assigned);
        self.report_unreachable(group, &before);
    }

    /// Tells Raft which members are unreachable, skipping those in `known`.
    ///
    /// A leader lets its Raft group become quiescent without waiting for such a member, until the member's
    /// peer connection comes up. Replicas that have been replaced are also reported as unreachable. Otherwise
    /// the leader would wait for them, and keep the Raft group active while their replacements catch up.
    pub(super) fn report_unreachable(&mut self, group: RaftGroupId, known: &[Replica]) {
        let assigned = self.partition_view(group).map(|view| view.replicas.clone()).unwrap_or_default();
        let Some(partition) = self.partitions.get_mut(&group) else { return };
        let (key, mut replaced) = (
            PartitionKey(partition.name.topic_id, partition.name.index),
            replaced_replicas(&partition.members),
        );
        for replica in assigned.iter().filter(|replica| self.snapshot.is_excluded(key, **replica)) {
            replaced.extend(Some(replica.peer).filter(|peer| !replaced.contains(peer)));
        }
        let before = std::mem::replace(&mut partition.gone, replaced);
        let is_lost = |member: &&Replica| {
            let is_unreachable = !self.nodes_up.contains(&member.node) && !known.contains(member);
            is_unreachable || partition.gone.contains(&member.peer) && !before.contains(&member.peer)
        };
        for member in partition.members.iter().filter(|member| member.node != self.node).filter(is_lost) {
            self.driver.on_peer_disconnected(group, member.peer, 0, false);
        }
    }

    /// Tells Raft that a message could not be sent. Raft then waits for the follower to respond before it
    /// resends the message, because an immediate retry would fail too.
    pub(super) fn on_send_failed(&mut self, group: RaftGroupId, to: PeerId, kind: MessageType) {
        match kind {
            MessageType::MsgSnapshot => self.driver.report_snapshot(group, to, false),
            MessageType::MsgAppend => self.driver.report_unreachable(group, to),
            _ => {}
        }
    }

    /// Proposes to delete all records below `before`. Returns the outcome if it is known immediately.
    pub(super) fn propose_log_start(
        &mut self,
        group: RaftGroupId,
        before: KafkaOffset,
        waiting_request: WaiterKind,
    ) -> Option<Result<KafkaOffset, ErrorCode>> {
        let partition = match self.leader_partition(group) {
            Ok((partition, _)) => partition,
            Err(error) => return Some(Err(error)),
        };
        let target = if before == KafkaOffset(-1) { partition.high_watermark } else { before };
        if target < KafkaOffset(0) || target > partition.high_watermark {
            return Some(Err(ErrorCode::OffsetOutOfRange));
        }
        if target <= partition.log_start && self.is_log_start_uncertain(group) {
            return Some(Err(ErrorCode::NotLeaderOrFollower));
        }
        if target <= partition.log_start {
            return Some(Ok(partition.log_start));
        }
        let data = offset_payload(target);
        match self.driver.propose(group, Proposal { kind: EntryKind::LogStart, data }) {
            Ok((index, term)) => {
                self.wait_until_applied(group, Waiter { index, term, who: waiting_request });
                None
            }
            Err(_) => Some(Err(ErrorCode::NotLeaderOrFollower)),
        }
    }

    /// Proposes a new log start offset without waiting for the commit. The caller has already set
    /// [`crate::partition::Partition::trimming`].
    pub(super) fn propose_log_start_without_waiter(&mut self, group: RaftGroupId, start: KafkaOffset) {
        if is_planted(Bug::TrimmedAlone) && group != RaftGroupId::METADATA {
            return self.move_log_start_locally(group, start);
        }
        let data = offset_payload(start);
        if self.driver.propose(group, Proposal { kind: EntryKind::LogStart, data }).is_err()
            && let Some(partition) = self.partitions.get_mut(&group)
        {
            partition.trimming = false;
        }
    }

    /// Implements the planted bug [`Bug::TrimmedAlone`].
    fn move_log_start_locally(&mut self, group: RaftGroupId, start: KafkaOffset) {
        if let Some(partition) = self.partitions.get_mut(&group) {
            partition.trimming = false;
            partition.log_start = start;
        }
    }

    /// Returns whether requests are served normally.
    pub(super) fn is_serving(&self) -> bool {
        matches!(self.shutdown_phase, Stopping::No | Stopping::HandingOver)
    }

    /// Returns whether background work on partition files and WAL segments continues.
    ///
    /// The work stops once the final WAL write of a shutdown has started, unless the WAL is waiting for a
    /// segment to be released. The exception is needed because another shard of this node may still be
    /// completing its requests. Meanwhile other nodes may send entries to this shard, and those entries must
    /// become durable.
    pub(super) fn is_file_work_enabled(&self) -> bool {
        self.is_serving() || self.shutdown_phase == Stopping::Draining || self.wal.waits_for_release()
    }
}
