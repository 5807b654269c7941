//! A replica's part in the recovery of a partition that has lost its majority (core/docs/safety.md, rule 27): it
//! describes itself to the controller, and continues as the only voter if it is chosen. Runs on every shard.
//!
//! Invariants:
//! - From its description until the outcome is known, a replica ignores the nodes that the recovery may give up (`metadata_guard.rs`).
//! - Once the metadata has the recovery, the earlier replicas exchange no message and serve no client.
//! - They keep their files until the recovered replica leads and is verified, because another of them may have to be
//!   chosen, or to repair it. The intact ones keep them until it has also been copied, and permanently if it may be compacted.

use chronik_core_metadata::balancer::PartitionKey;
use chronik_core_metadata::command::Replica;
use chronik_core_metadata::membership::{ReplicaMessage, ReplicaReport, ReplicaStatus};
use chronik_core_metadata::snapshot::PartitionView;
use chronik_wal::types::{NodeId, PeerId, RaftGroupId};

use crate::context::ShardContext;
use crate::fitness::Impairment;
use crate::partition::Partition;
use crate::storage::Removal;
use crate::{Shard, Timer};

/// Interval at which a chosen replica checks whether its last writes as an earlier member are durable.
const RETRY_MS: u64 = 50;

/// Time after which the request of an empty directory can no longer take effect.
const CONTESTED_MS: u64 = 60_000;

/// Returns whether a replica's topic is compacted, or was when any of its segments was written.
pub(crate) fn may_be_compacted(partition: &Partition) -> bool {
    partition.is_compacted() || partition.files.may_have_gaps()
}

impl ShardContext {
    /// Returns whether a local replica is one of the earlier members of a partition that is being recovered.
    pub(crate) fn is_earlier_member(&self, key: PartitionKey, peer: PeerId) -> bool {
        if self.snapshot.surviving_peer(key) == Some(peer) {
            return true;
        }
        let Some(recovery) = self.snapshot.awaited_recovery(key) else { return false };
        let Some(view) = self.snapshot.partition(&key.0, key.1) else { return false };
        let is_local = |peer| view.replicas.contains(&Replica { node: self.node, peer });
        // A partition that starts empty on this node replaces what the node has.
        let is_listed = is_local(peer) || recovery.source == Some(peer);
        peer < recovery.peer && is_listed && (recovery.source.is_some() || !is_local(recovery.peer))
    }

    /// Returns whether a node's replicas may be lost without this shard knowing yet. It has told the controller that its partitions
    /// do not need them, so no membership change may rely on them, even if the old disk has returned, until the node has registered.
    pub(crate) fn is_contested(&self, node: NodeId) -> bool {
        self.contested_nodes.get(&node).zip(self.snapshot.brokers.get(&node)).is_some_and(
            |((incarnation, at_ms), broker)| {
                broker.incarnation == *incarnation && self.now.mono_ms < at_ms + CONTESTED_MS
            },
        )
    }

    /// Returns the replica that this shard keeps of a partition, which during a recovery need not be assigned.
    pub(crate) fn kept_peer_id(&self, key: PartitionKey, view: &PartitionView) -> Option<PeerId> {
        let is_owner = || self.partition_keys.contains_key(&view.group) && self.is_registered(&self.snapshot);
        self.local_peer_id(view).or_else(|| self.snapshot.surviving_peer(key).filter(|_| is_owner()))
    }

    /// Returns whether a partition is being recovered from a copy, which must be verified before any other is given up.
    pub(crate) fn is_continuing_a_copy(&self, group: RaftGroupId) -> bool {
        let recovery = self.partition_key(group).and_then(|key| self.snapshot.awaited_recovery(key));
        recovery.is_some_and(|recovery| recovery.source.is_some())
    }

    /// Returns whether a recovery has chosen the local replica, and could still continue from another one.
    fn has_other_choice(&self, group: RaftGroupId) -> bool {
        let recovery = self.partition_key(group).and_then(|key| self.snapshot.awaited_recovery(key));
        recovery.zip(self.driver.state(group)).is_some_and(|(recovery, state)| {
            recovery.peer == state.peer && recovery.has_survivor_besides(self.node)
        })
    }

    /// Returns whether a node has a survivor that may yet have to repair or replace the copy that a recovery has chosen.
    fn needs_survivor_on(&self, group: RaftGroupId, node: NodeId) -> bool {
        let recovery = self.partition_key(group).and_then(|key| self.snapshot.awaited_recovery(key));
        recovery.is_some_and(|recovery| recovery.survivors.iter().any(|survivor| survivor.node == node))
    }

    /// Returns the other live nodes that can repair the copy which a recovery has chosen: the survivors and, if that copy was
    /// never compacted, the other earlier members. Those may have values that compaction has removed from it.
    pub(crate) fn earlier_member_nodes(&self, group: RaftGroupId) -> Vec<NodeId> {
        let recovery = self.partition_key(group).and_then(|key| self.snapshot.recovery(key));
        let Some(recovery) = recovery.filter(|recovery| recovery.source.is_some()) else {
            return Vec::new();
        };
        let is_never_compacted = |partition: &Partition| !may_be_compacted(partition);
        let view = self
            .partition_view(group)
            .filter(|_| self.partitions.get(&group).is_some_and(is_never_compacted));
        // A copy that was given up has another history, and would take the chosen copy's entries for batches that are compacted away.
        let is_given_up = |peer| recovery.given_up.iter().any(|one| one.peer == peer);
        if view.is_none() && self.driver.state(group).is_some_and(|state| is_given_up(state.peer)) {
            return Vec::new();
        }
        let node_if_up = |replica: &Replica| {
            Some(replica.node).filter(|node| {
                *node != self.node && self.nodes_up.contains(node) && !self.snapshot.is_lost(*replica)
            })
        };
        let others = view.into_iter().flat_map(|view| view.replicas.iter().chain(&recovery.given_up));
        recovery.survivors.iter().chain(others).filter_map(node_if_up).collect()
    }

    /// Returns whether the local replica of a Raft group is an earlier member, which only keeps its records.
    #[inline]
    pub(crate) fn is_frozen(&self, group: RaftGroupId) -> bool {
        self.snapshot.has_recoveries()
            && (self.partition_key(group).zip(self.driver.state(group)))
                .is_some_and(|(key, state)| self.is_earlier_member(key, state.peer))
    }

    /// Returns whether the local replica is an earlier member that the assignment no longer lists.
    pub(crate) fn is_unassigned(&self, group: RaftGroupId) -> bool {
        self.is_frozen(group)
            && self.partition_view(group).is_some_and(|view| view.replica_on(self.node).is_none())
    }

    /// Returns the other nodes whose replicas are voters or learners, and have not been replaced.
    fn other_member_nodes(&self, group: RaftGroupId) -> Vec<NodeId> {
        let Some((partition, raft)) = self.partitions.get(&group).zip(self.driver.configuration(group))
        else {
            return Vec::new();
        };
        let is_other_member = |one: &&Replica| {
            [&raft.voters, &raft.voters_outgoing, &raft.learners].iter().any(|ids| ids.contains(&one.peer.0))
                && one.node != self.node
                && !partition.gone.contains(&one.peer)
        };
        partition.members.iter().filter(is_other_member).map(|one| one.node).collect()
    }

    /// Returns whether the local replica leads, and has a quorum of reachable replicas that are caught up, and can append an
    /// entry, on other nodes than `without`.
    pub(crate) fn has_quorum_without(&self, group: RaftGroupId, without: Option<NodeId>) -> bool {
        let (commit, members) = (self.driver.commit(group).unwrap_or_default(), self.driver.progress(group));
        let is_counted = |peer: PeerId| {
            let is_usable = |node: NodeId| {
                let health = self.health.of(node);
                let is_hung = health.has_overdue_io || health.impairment == Some(Impairment::DiskStalled);
                // A full disk accepts a membership change, but not the records before it.
                let lacks_entries =
                    members.iter().any(|member| member.peer == peer && member.matched < commit);
                Some(node) != without && !is_hung && !(self.has_disk_fault(node) && lacks_entries)
            };
            self.driver.state(group).is_some_and(|state| state.peer == peer)
                || self.reachable_node(group, peer).is_some_and(is_usable)
                    && self.driver.is_caught_up(group, peer)
        };
        self.leader_term(group).is_ok() && self.driver.is_quorum(group, is_counted)
    }

    fn replica_status(&self, group: RaftGroupId, without: Option<NodeId>) -> ReplicaStatus {
        if self.corrupt.contains_key(&group) || self.lost_files.contains_key(&group) {
            return ReplicaStatus::Corrupt;
        }
        let driver = &self.driver;
        let (Some(partition), Some(state)) = (self.partitions.get(&group), driver.state(group)) else {
            return ReplicaStatus::Absent;
        };
        // A pending change may leave other voters than those that are counted here.
        let may_need_node = without.is_some_and(|node| {
            driver.is_changing_members(group)
                || self.may_lack_records(group)
                || self.needs_survivor_on(group, node)
        });
        let last_index = driver.last_index(group).unwrap_or_default();
        let voters = driver.configuration(group).into_iter().flat_map(|configuration| &configuration.voters);
        let outgoing_voters = driver.configuration(group).into_iter().flat_map(|one| &one.voters_outgoing);
        ReplicaStatus::Intact(ReplicaReport {
            peer: state.peer,
            term: state.hard.term,
            last_entry: (driver.term(group, last_index).unwrap_or(state.hard.term), last_index),
            start_offset: partition.log_start,
            end_offset: driver.log_end_offset(group).unwrap_or_default(),
            committed_offset: partition.high_watermark,
            awaited_nodes: self.nodes_with_older_records(group),
            has_earlier_files: false,
            is_unrepairable_choice: false,
            has_changed: false,
            is_compacted: may_be_compacted(partition),
            voters: voters.copied().map(PeerId).collect(),
            outgoing_voters: outgoing_voters.copied().map(PeerId).collect(),
            leads: self.has_quorum_without(group, without) && !may_need_node,
        })
    }
}

impl Shard {
    /// Handles a message about a replica, from any node including this one.
    pub(crate) fn on_replica_message(&mut self, from: NodeId, group: RaftGroupId, message: ReplicaMessage) {
        match message {
            // A directory that is not the registered one cannot speak for the node's replicas.
            ReplicaMessage::Describe { .. } if !self.context.is_registered(&self.context.snapshot) => {}
            ReplicaMessage::Describe { inspection, without, absent } => {
                let context = &mut self.context;
                context.metadata_guard.await_recovery_without(group, &absent);
                if let Some((node, broker)) =
                    without.and_then(|node| context.snapshot.brokers.get_key_value(&node))
                {
                    context.contested_nodes.insert(*node, (broker.incarnation, context.now.mono_ms));
                }
                let mut status = self.context.replica_status(group, without);
                if let ReplicaStatus::Intact(report) = &mut status {
                    report.is_unrepairable_choice = self.storage.repairs.has_unrepairable_segment(group)
                        && self.context.has_other_choice(group);
                    report.has_earlier_files = self.storage.has_replaced_dir(group);
                    if self.storage.repairs.has_corrupt_segment(group) {
                        // Each of these may have the only intact copy of the segment, until it is named as dead.
                        let holders = self.context.other_member_nodes(group);
                        report.leads &= without.is_none_or(|node| !holders.contains(&node));
                        report.awaited_nodes.extend(holders);
                    }
                }
                let description = ReplicaMessage::Description { inspection, group, status };
                self.context.send_replica_message(from, RaftGroupId::METADATA, &description);
            }
            ReplicaMessage::Description { inspection, group, status } => {
                self.with_controller(|controller, context| {
                    controller.on_description(context, inspection, (group, from), status)
                })
            }
            ReplicaMessage::Offsets { peer, start, end, is_request } => {
                let sender = (group, Replica { node: from, peer });
                self.replication.on_offsets(&mut self.context, sender, (start, end), is_request)
            }
            ReplicaMessage::FindObject { path } => {
                self.tiering.find_object_for_peer(&mut self.context, from, group, path)
            }
            ReplicaMessage::ObjectStatus { path, is_found } => {
                self.tiering.on_object_status(&mut self.context, group, &path, is_found)
            }
        }
    }

    /// Freezes the earlier members, and makes each local replica that a recovery has chosen the only voter of its Raft group.
    pub(crate) fn continue_recovered_replicas(&mut self) {
        let snapshot = self.context.snapshot.clone();
        for (key, recovery) in snapshot.recoveries() {
            let Some(view) = snapshot.partition(&key.0, key.1) else { continue };
            let group = view.group;
            // Without a leader, even a corrupt copy may be the best one, so it stays until other partitions have to wait.
            let has_leader = view.leader.is_some_and(|leader| {
                self.context.nodes_up.contains(&leader.node) && view.in_sync.contains(&leader.node)
            });
            let blocks_wal = self.context.corrupt.get(&group).is_some_and(|corrupt| corrupt.must_retain_wal)
                && (self.waits_for_capacity() && self.context.wal.is_nearly_full()
                    || self.context.wal.exceeds_size_limit());
            if (has_leader || blocks_wal) && view.replica_on(self.context.node).is_none() {
                self.abandon_if_corrupt(group);
            }
            let context = &mut self.context;
            if context.is_frozen(group) {
                context.driver.freeze(group);
            }
            self.storage.keep_replaced_dirs(group, recovery.peer);
            let Some(state) = context.driver.state(group).filter(|_| !recovery.is_refilling) else {
                continue;
            };
            let is_chosen = context.local_peer_id(view) == Some(recovery.peer)
                && [recovery.source, Some(recovery.peer)].contains(&Some(state.peer))
                && !context.lost_files.contains_key(&group);
            let has_continued = state.peer == recovery.peer && state.hard.term >= recovery.term;
            if !is_chosen || has_continued || !context.is_serving() {
                continue;
            }
            match context.driver.continue_as_sole_voter(group, recovery.peer, recovery.term, &mut context.wal)
            {
                Ok(true) => self.on_replica_recovered(group),
                Ok(false) => context.set_timer(context.now.mono_ms + RETRY_MS, Timer::Recovery),
                Err(error) => context.fail(format!("recovering Raft group {group}: {error}")),
            }
        }
    }

    /// Leaves the files of an earlier member to the operator if it is corrupt. Nothing would rebuild it, and it holds up the WAL.
    fn abandon_if_corrupt(&mut self, group: RaftGroupId) {
        let context = &self.context;
        let running = context.driver.state(group).filter(|_| context.lost_files.contains_key(&group));
        if let Some(peer) =
            context.corrupt.get(&group).map(|one| one.peer).or(running.map(|state| state.peer))
        {
            self.remove_partition(group, Removal::Abandoned(peer));
        }
    }

    fn on_replica_recovered(&mut self, group: RaftGroupId) {
        // The new configuration has the index of the last entry that was kept.
        let last_index = self.context.driver.state(group).map(|state| state.configuration_index);
        if let Some((partition, last_index)) = self.context.partitions.get_mut(&group).zip(last_index) {
            partition.continue_list_after(last_index);
        }
        self.configure_replica(group);
        self.context.report_unreachable(group, &[]);
        if let Some(partition) = self.context.partitions.get(&group) {
            tracing::warn!(
                topic = &*partition.name.topic,
                partition = partition.name.index,
                end_offset = self.context.driver.log_end_offset(group).unwrap_or_default().0,
                "recovered a partition from this node's replica; any records from the end offset on are lost"
            );
        }
    }
}
