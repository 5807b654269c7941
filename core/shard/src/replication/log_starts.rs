//! Finds replicas that lack records which another replica has (core/docs/safety.md, rule 37). Runs on every shard.
//!
//! `log repair` lets a replica begin at its first remaining segment, and a replica that is copied from it begins there
//! too. Every other log start is explained by an entry in the log. A replica whose start is not explained is a *suspect*,
//! and exchanges its offsets with the other replicas. No other replica sends anything.
//!
//! ```text
//! a suspect leads ─▶ leadership moves to the replica that begins first ─▶ it replaces the others (`membership.rs`)
//! ```
//! If no replica begins earlier, the leader records that in a `LogStart` entry with the negated offset. That explains the
//! start but deletes nothing, so files that are set aside stay (`set_aside.rs`), and older versions ignore it.
//!
//! Invariant: while another replica may have records that a suspect lacks, the suspect does not report them as deleted,
//! and does not remove a replica.

use std::collections::BTreeMap;

use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::membership::ReplicaMessage;
use chronik_core_metadata::snapshot::PartitionView;
use chronik_net_codec::peer_protocol::RECOVERY_FROM;
use chronik_wal::entry::{EntryKind, LogEntry};
use chronik_wal::planted::InternalBug;
use chronik_wal::tiered::TieredChange;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId};

use super::Replication;
use crate::context::ShardContext;
use crate::partition::Partition;
use crate::partition::tiered::first_state;

/// Seconds between two requests to replicas that have responded. A replica forgets the suspects when it restarts.
const REPEAT_AFTER_S: u8 = 5;

/// Seconds that a new suspect waits, because it usually receives or replays the entry that explains its start.
const FIRST_REQUEST_AFTER_S: u8 = 2;

/// What a shard knows about the log starts of its partitions' replicas.
#[derive(Debug, Default)]
pub(crate) struct LogStarts {
    /// The local replicas that may be suspects, each with the seconds until its next request.
    suspects: BTreeMap<RaftGroupId, u8>,
    /// The log start offsets and log end offsets that other replicas have reported.
    reported: BTreeMap<RaftGroupId, BTreeMap<PeerId, (KafkaOffset, KafkaOffset)>>,
}

impl LogStarts {
    /// Called when a replica's log start has come from a disk or from a Raft snapshot.
    pub(crate) fn check(&mut self, partition: &Partition) {
        let is_compared =
            partition.group != RaftGroupId::METADATA && !InternalBug::LogStartsNotCompared.is_planted();
        if is_compared && partition.log_start > KafkaOffset(0) {
            self.suspects.insert(partition.group, FIRST_REQUEST_AFTER_S);
        }
    }

    pub(crate) fn forget(&mut self, group: RaftGroupId) {
        self.suspects.remove(&group);
        self.reported.remove(&group);
    }
}

impl ShardContext {
    fn suspect(&self, group: RaftGroupId) -> Option<&Partition> {
        let partition = self.log_starts.suspects.get(&group).and_then(|_| self.partitions.get(&group))?;
        let start = partition.log_start;
        let restored =
            first_state(&self.snapshot.store, PartitionKey(partition.name.topic_id, partition.name.index));
        let is_restored = restored.is_some_and(|(restored, _)| start <= restored.offset);
        (!is_restored && !self.is_log_start_explained(partition)).then_some(partition)
    }

    fn is_log_start_explained(&self, partition: &Partition) -> bool {
        let start = partition.log_start;
        // The end of tiered storage makes the local start the log start.
        let mut is_local_start = false;
        let explains = |entry: &LogEntry| match entry.tiered().map(|entry| entry.change) {
            // A leader uploads nothing while its own start is uncertain.
            Some(TieredChange::Object { log_start, .. }) => log_start >= start,
            Some(TieredChange::LocalStart(offset)) => {
                is_local_start |= offset >= start;
                false
            }
            Some(TieredChange::Clear(_)) => is_local_start,
            None => {
                entry.kind == EntryKind::LogStart
                    && entry.payload_offset().is_some_and(|offset| offset.0.saturating_abs() >= start.0)
            }
        };
        // Segments that tiered storage replaces take their entries with them. A replica whose start is uncertain keeps them.
        partition.local_start() > start || self.applied_entries(partition).any(explains)
    }

    /// Lets a leader that is a suspect record its log start, once no other replica can have older records.
    fn record_agreed_log_start(&mut self, group: RaftGroupId) {
        let Some(partition) =
            self.suspect(group).filter(|one| !one.trimming && self.leader_term(group).is_ok())
        else {
            return;
        };
        let start = partition.log_start;
        let agrees = |(_, offsets): &(Replica, Option<(KafkaOffset, _)>)| {
            offsets.is_some_and(|other| other.0 >= start)
        };
        // Nothing else waits for a learner, but after this entry no replica would ask it for its oldest records.
        let others = self.other_replicas(partition);
        let is_counted = |peer: &u64| {
            partition.gone.contains(&PeerId(*peer))
                || others.iter().any(|(replica, _)| replica.peer.0 == *peer)
        };
        if others.iter().all(agrees)
            && self.driver.configuration(group).is_some_and(|one| one.learners.iter().all(is_counted))
            && let Some(partition) = self.partitions.get_mut(&group)
        {
            partition.trimming = true;
            self.propose_log_start_without_waiter(group, KafkaOffset(-start.0));
        }
    }

    /// Lets a leader that is a suspect repeat the entry of a deletion which `log repair` has discarded. Only a deletion
    /// leaves the log start inside a segment, and a new replica would otherwise get the deleted records.
    fn repeat_lost_deletion(&mut self, group: RaftGroupId) {
        let is_inside_segment = |partition: &&Partition| {
            let (start, segment) = (partition.log_start, partition.files.segment_bounds(partition.log_start));
            let is_after_last =
                start == partition.high_watermark && start > partition.files.start().base_offset;
            segment.is_some_and(|one| one.base_offset < start && (start < one.next_offset || is_after_last))
        };
        let lost = self
            .suspect(group)
            .filter(is_inside_segment)
            .filter(|one| !one.trimming)
            .map(|one| one.log_start);
        if let Some(start) = lost.filter(|_| self.leader_term(group).is_ok()) {
            self.propose_log_start_without_waiter(group, start);
        }
    }

    /// Called when the end of tiered storage has moved a replica's log start to its first segment. That is not the same on
    /// all replicas if one of them was repaired.
    pub(crate) fn on_object_list_cleared(&mut self, group: RaftGroupId) {
        if let Some(partition) = self.partitions.get(&group) {
            self.log_starts.check(partition);
        }
    }

    /// Called when a replica's segments have been deleted. If the entry that explains the log start was at the end of the
    /// last one, the leader repeats it. Otherwise every replica would be a suspect after its next restart.
    pub(crate) fn keep_log_start_explained(&mut self, group: RaftGroupId) {
        let Ok((partition, _)) = self.leader_partition(group) else { return };
        let start = partition.log_start;
        if group != RaftGroupId::METADATA
            && start > KafkaOffset(0)
            && start <= partition.files.start().base_offset
            && !self.log_starts.suspects.contains_key(&group)
            && !partition.trimming
            && !self.is_log_start_explained(partition)
        {
            self.propose_log_start_without_waiter(group, start);
        }
    }

    /// Returns the other replicas that still exist, each with the offsets that it has reported.
    fn other_replicas(&self, partition: &Partition) -> Vec<(Replica, Option<(KafkaOffset, KafkaOffset)>)> {
        let reported = self.log_starts.reported.get(&partition.group);
        let replicas = self.partition_view(partition.group).into_iter().flat_map(|view| &*view.replicas);
        let others =
            replicas.filter(|replica| replica.node != self.node && !partition.gone.contains(&replica.peer));
        let with_offsets =
            others.map(|replica| (*replica, reported.and_then(|all| all.get(&replica.peer)).copied()));
        // A learner is awaited only if the partition had one replica, because no other can then have the oldest records.
        let had_one_replica = self.partition_view(partition.group).is_some_and(|view| view.base.len() == 1);
        let is_new = |replica: &Replica| {
            self.partition_view(partition.group).is_some_and(|view| view.adding.contains(replica))
                && self.driver.configuration(partition.group).is_some_and(|one| {
                    let is_awaited = had_one_replica && one.learners.contains(&replica.peer.0);
                    !one.voters.contains(&replica.peer.0) && !is_awaited
                })
        };
        with_offsets.filter(|(replica, offsets)| offsets.is_some() || !is_new(replica)).collect()
    }

    /// Returns the replicas that have records before those of the local one, each with its log start offset.
    fn fuller_replicas(&self, group: RaftGroupId) -> Vec<(KafkaOffset, NodeId)> {
        let Some(partition) = self.suspect(group) else { return Vec::new() };
        let fuller = self.other_replicas(partition).into_iter().filter_map(|(replica, offsets)| {
            let (start, end) = offsets?;
            (start < partition.log_start && partition.log_start <= end).then_some((start, replica.node))
        });
        fuller.collect()
    }

    /// Returns the one of those replicas that has the most records.
    pub(crate) fn fuller_replica(&self, group: RaftGroupId) -> Option<(KafkaOffset, NodeId)> {
        self.fuller_replicas(group).into_iter().min()
    }

    /// Returns whether the local replica is a suspect, and one of the replicas that `is_awaited` selects has not
    /// responded.
    fn awaits_offsets(&self, group: RaftGroupId, is_awaited: impl Fn(NodeId) -> bool) -> bool {
        let others = self.suspect(group).map(|partition| self.other_replicas(partition)).unwrap_or_default();
        others.iter().any(|(replica, offsets)| offsets.is_none() && is_awaited(replica.node))
    }

    /// Returns the nodes whose replicas have, or may have, records before those of the local one.
    pub(crate) fn nodes_with_older_records(&self, group: RaftGroupId) -> Vec<NodeId> {
        let others = self.suspect(group).map(|partition| self.other_replicas(partition)).unwrap_or_default();
        let silent =
            others.into_iter().filter(|(_, offsets)| offsets.is_none()).map(|(replica, _)| replica.node);
        silent.chain(self.fuller_replicas(group).into_iter().map(|(_, node)| node)).collect()
    }

    /// Returns the learners that have, or may have, records before those of the local one.
    pub(crate) fn learners_with_older_records(&self, group: RaftGroupId) -> Vec<PeerId> {
        let nodes = self.nodes_with_older_records(group);
        let learners = self.driver.configuration(group).into_iter().flat_map(|one| &one.learners);
        let has_records = |peer: &PeerId| {
            self.node_of(group, *peer).is_some_and(|node| nodes.contains(&node))
                && self.partitions.get(&group).is_some_and(|partition| !partition.gone.contains(peer))
        };
        learners.copied().map(PeerId).filter(has_records).collect()
    }

    /// Returns whether another replica has, or may have, records before those of the local one.
    pub(crate) fn may_lack_records(&self, group: RaftGroupId) -> bool {
        !self.nodes_with_older_records(group).is_empty()
    }

    /// Returns whether clients must not be told where the local log starts. They do not wait for a node to be upgraded.
    pub(crate) fn is_log_start_uncertain(&self, group: RaftGroupId) -> bool {
        self.awaits_offsets(group, |node| !self.has_protocol_version_below(node, RECOVERY_FROM))
            || self.fuller_replica(group).is_some()
    }

    /// Returns whether a replica has reported that it begins after the local one.
    pub(crate) fn lacks_records(&self, group: RaftGroupId, peer: PeerId) -> bool {
        let reported = self.log_starts.reported.get(&group).and_then(|all| all.get(&peer));
        reported
            .is_some_and(|(start, _)| self.partitions.get(&group).is_some_and(|own| *start > own.log_start))
    }

    fn send_offsets(&mut self, node: NodeId, group: RaftGroupId, is_request: bool) {
        let Some((partition, state)) = self.partitions.get(&group).zip(self.driver.state(group)) else {
            return;
        };
        if self.nodes_up.contains(&node) && !self.has_protocol_version_below(node, RECOVERY_FROM) {
            // The high watermark may be far behind after a restart.
            let end = self.driver.log_end_offset(group).unwrap_or(partition.high_watermark);
            let (peer, start) = (state.peer, partition.log_start);
            self.send_replica_message(node, group, &ReplicaMessage::Offsets { peer, start, end, is_request });
        }
    }
}

impl Replication {
    /// Lets each suspect compare its log start when that is due. Called every second.
    pub(crate) fn compare_log_starts(&mut self, context: &mut ShardContext) {
        for (group, wait_s) in context.log_starts.suspects.clone() {
            let is_leader = context.leader_term(group).is_ok();
            if wait_s == 0 || is_leader && context.may_lack_records(group) {
                self.compare_log_start(context, group);
            } else if context.suspect(group).is_some() {
                context.log_starts.suspects.insert(group, wait_s - 1);
            } else {
                context.log_starts.suspects.remove(&group);
            }
        }
    }

    /// Sends a suspect's offsets to the other replicas, and requests theirs.
    pub(crate) fn compare_log_start(&mut self, context: &mut ShardContext, group: RaftGroupId) {
        let nodes = |view: &PartitionView| Vec::from_iter(view.nodes().filter(|node| *node != context.node));
        let Some(others) = context.suspect(group).and(context.partition_view(group)).map(nodes) else {
            context.log_starts.suspects.remove(&group);
            return;
        };
        context.log_starts.suspects.insert(group, REPEAT_AFTER_S);
        context.repeat_lost_deletion(group);
        others.into_iter().for_each(|node| context.send_offsets(node, group, true));
    }

    /// Handles the offsets that another replica has sent.
    pub(crate) fn on_offsets(
        &mut self,
        context: &mut ShardContext,
        (group, sender): (RaftGroupId, Replica),
        offsets: (KafkaOffset, KafkaOffset),
        is_request: bool,
    ) {
        let Some(assigned) = context.partition_view(group).map(|view| view.replicas.clone()) else { return };
        let reported = context.log_starts.reported.entry(group).or_default();
        reported.insert(sender.peer, offsets);
        reported.retain(|peer, _| assigned.iter().any(|replica| replica.peer == *peer));
        if is_request {
            context.send_offsets(sender.node, group, false);
        }
        context.record_agreed_log_start(group);
        // The fullest may not be a voter, so any will do. If it is a suspect too, it passes leadership on.
        let fuller = Vec::from_iter(context.fuller_replicas(group).into_iter().map(|(_, node)| node));
        match fuller.is_empty() {
            true => self.drive_membership(context, group),
            false => self.transfer_to_fuller(context, group, &fuller),
        }
    }
}
