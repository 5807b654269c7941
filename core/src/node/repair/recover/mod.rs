//! `chronik-server cluster recover --unsafe`: turns one stopped node into a single-node cluster, using the
//! data on that node. It is used after a majority of the nodes is lost (core/docs/safety.md, rule 27).
//!
//! Each replica on this node becomes the only voter of its Raft group. The replica keeps all its entries,
//! even those that it does not know to be committed, because they may have been acknowledged. Entries that
//! only the other nodes had are lost. The other brokers and their replicas are removed from the metadata.
//! Partitions with no replica on this node stay leaderless until they are deleted, or until `cluster
//! recover-partitions` starts them empty. Those of internal topics start empty at once, so that every group and
//! transactional id has a coordinator.
//!
//! Each replica becomes a new incarnation, with a new peer id and a much higher term. If another node returns
//! with its old data, its messages match no replica here, and it can lead only in an older term. The data of
//! the other nodes must still be deleted, because they could form a majority among themselves.
//!
//! A recovery writes new WALs and then switches to them atomically. Apart from the producer snapshots of
//! partitions whose WAL is corrupt, it changes nothing else, so an interrupted recovery can be run again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;

use chronik_core_metadata::membership::BLIND_TERM_INCREASE;
use chronik_raft::sole_voter_configuration;
use chronik_wal::disk::Disk;
use chronik_wal::entry::LogStart;
use chronik_wal::identity::Identity;
use chronik_wal::partition::{PartitionIdentity, ReplacedReplicaDir};
use chronik_wal::reshard::{RepairedGroup, finish_switch, repair_wals};
use chronik_wal::shard_wal::{WalConfig, WalError};
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};
use uuid::Uuid;

use super::prefix::{TERM_INCREASE, ValidPrefix};
use super::{Repair, RepairError, load_identity, shard_of};
use crate::config::tiering::READ_ONLY;
use crate::metadata::balancer::PartitionKey;
use crate::metadata::command::{Command, ConfigScope, MetadataReplica, Replica};
use crate::metadata::image;
use crate::metadata::state::MetadataState;
use crate::node::outdated;
use crate::shard::topics::{identity as partition_identity, metadata_identity};

mod open_transactions;
pub(crate) mod quorum;

/// A planned recovery, before it is carried out.
pub struct Recovery<'a> {
    repair: Repair<'a>,
    data_dir: &'a Path,
    identity: Identity,
    template: WalConfig,
    summary: RecoverySummary,
    /// The kept partitions that were still being copied to this node.
    lagging: Vec<String>,
    logs: KeptLogs,
}

/// What the recovery keeps of each log. The stored metadata has no current ISR, so only a comparison with the other nodes
/// shows whether a replica is behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptLogs {
    /// The term and the index of the metadata log's last entry.
    pub(crate) metadata_end: (Term, RaftIndex),
    pub(crate) partitions: Vec<KeptLog>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptLog {
    pub(crate) partition: String,
    pub(crate) topic_id: Uuid,
    /// The term of the last entry.
    pub(crate) leader_epoch: u64,
    pub(crate) offsets: Range<i64>,
    /// The first offset of the oldest open transaction.
    pub(crate) open_from: Option<i64>,
}

/// A summary of what the recovery keeps and what it abandons.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoverySummary {
    /// The surviving node.
    pub node: NodeId,
    /// The cluster id.
    pub cluster_id: String,
    /// The nodes that are removed from the cluster.
    pub others: Vec<NodeId>,
    /// Number of partitions that continue on this node.
    pub kept: usize,
    /// Partitions that have no replica here.
    pub elsewhere: Vec<String>,
    /// Partitions whose replica on this node is also corrupt, each with the reason.
    pub damaged: Vec<(String, String)>,
}

/// Plans the recovery of a data directory and determines what it would keep and abandon. Changes no record.
///
/// # Errors
/// See [`RepairError`].
pub fn plan<'a>(disk: &'a dyn Disk, data_dir: &'a Path) -> Result<Recovery<'a>, RepairError> {
    let identity = load_identity(disk, data_dir, None)?;
    let template = WalConfig::new(identity.wal_root(data_dir), identity.wal(ShardId(0)));
    plan_with(disk, data_dir, identity, template)
}

/// Like [`plan`], with the WAL sizes from `template`.
pub(crate) fn plan_with<'a>(
    disk: &'a dyn Disk,
    data_dir: &'a Path,
    identity: Identity,
    template: WalConfig,
) -> Result<Recovery<'a>, RepairError> {
    let identity = finish_switch(disk, data_dir, identity)?;
    super::restore_write_caches(disk, data_dir, &identity, &template)?;
    let mut repair = Repair::read(disk, data_dir, &identity, &template)?;
    let Some((prefix, mut state)) = repair.metadata_prefix(&identity)? else {
        return Err(RepairError::NoData(data_dir.to_owned()));
    };
    undo_own_unregistration(&mut state, &identity);
    let summary = RecoverySummary {
        node: identity.node,
        cluster_id: state.cluster_id().map(ToString::to_string).unwrap_or_default(),
        others: state.brokers().keys().copied().filter(|node| *node != identity.node).collect(),
        ..RecoverySummary::default()
    };
    let logs = KeptLogs { metadata_end: (prefix.last_term(), prefix.last_index), partitions: Vec::new() };
    let mut recovery = Recovery { repair, data_dir, identity, template, summary, lagging: Vec::new(), logs };
    let state = recovery.plan_partitions(state)?;
    recovery.plan_metadata(prefix, state);
    Ok(recovery)
}

impl Recovery<'_> {
    /// Returns what the recovery keeps and abandons.
    #[must_use]
    pub fn summary(&self) -> &RecoverySummary {
        &self.summary
    }

    /// Returns the kept partitions that were still being copied to this node, according to the node's own metadata.
    pub(crate) fn lagging(&self) -> &[String] {
        &self.lagging
    }

    /// Returns the extent of every log that is kept.
    pub(crate) fn logs(&self) -> &KeptLogs {
        &self.logs
    }

    /// Returns the location of the WAL that the recovery replaces, if it is outside the data directory.
    pub(crate) fn wal_dir(&self) -> Option<&Path> {
        self.identity.wal_dir.as_deref()
    }

    /// Returns whether the node has an object store, which it may only read after the recovery.
    pub(crate) fn uses_store(&self) -> bool {
        self.identity.uses_store
    }

    /// Carries out the recovery.
    ///
    /// # Errors
    /// See [`RepairError`]; nothing has been changed then.
    pub fn execute(self) -> Result<RecoverySummary, RepairError> {
        let Self { repair, data_dir, identity, template, summary, .. } = self;
        repair.prepare_files()?;
        repair_wals(repair.disk, data_dir, identity, &template, &repair.repaired_groups)?;
        outdated::clear(repair.disk, data_dir)
            .map_err(WalError::io("removal of the outdated marker", data_dir))?;
        Ok(summary)
    }

    /// Makes each replica on this node the only replica of its partition. Returns the updated metadata.
    fn plan_partitions(&mut self, mut state: MetadataState) -> Result<MetadataState, RepairError> {
        let node = self.identity.node;
        let snapshot = self.repair.checked_snapshot(&self.identity, &state)?;
        let skip = state.skip_producer_ids();
        apply(&mut state, &skip);
        let set_aside = ReplacedReplicaDir::list(self.repair.disk, &self.repair.store);
        for topic in snapshot.topics.values() {
            for (partition, index) in topic.partitions.iter().zip(0..) {
                state.announce_loss(&topic.name, index).iter().for_each(|command| apply(&mut state, command));
                let (group, key) = (partition.group, PartitionKey(topic.id, index));
                state.end_recovery(key).iter().for_each(|command| apply(&mut state, command));
                let partition_id = partition_identity(topic, index, group);
                let assigned = partition.replica_on(node).filter(|one| !snapshot.is_lost(*one));
                let survivor = snapshot.surviving_peer(key).map(|peer| Replica { node, peer });
                let local = assigned.or(survivor);
                let shard = shard_of(group, self.identity.shards);
                let prefix = local.map(|one| {
                    self.repair.partition_prefix(shard, &snapshot, topic, &partition_id, one.peer)
                });
                let prefix = prefix.transpose()?.flatten();
                let last = prefix.as_ref().map_or(RaftIndex(0), |prefix| prefix.last_index);
                // The metadata ignores a leader whose term is not above this one.
                let recorded_term =
                    partition.leader.map_or(0, |leader| u64::from(leader.epoch.0.unsigned_abs()));
                let restored_term = snapshot.store.restored_term(&topic.id).unwrap_or_default();
                let restart_empty = |state: &mut MetadataState| {
                    let term = Term(recorded_term.max(restored_term.0) + BLIND_TERM_INCREASE);
                    let commands =
                        state.begin_recovery(key, (node, None), term, vec![node], Default::default());
                    commands.iter().for_each(|command| apply(state, command));
                };
                for files in set_aside.iter().filter(|files| files.group == group) {
                    let reason = format!(
                        "it was being rebuilt; its earlier files stay in {}, where `log dump --records` reads them",
                        files.path.display()
                    );
                    self.summary.damaged.push((partition_id.directory_name(), reason));
                }
                if local.is_none() {
                    self.summary.elsewhere.push(partition_id.directory_name());
                    if topic.is_internal() {
                        restart_empty(&mut state);
                    }
                    continue;
                }
                if assigned.is_none_or(|replica| partition.adding.contains(&replica)) {
                    self.lagging.push(partition_id.directory_name());
                }
                let open_from = prefix.as_ref().filter(|_| snapshot.has_transactions).and_then(|prefix| {
                    let start = prefix.offsets().start;
                    // A failed read must not prevent the recovery, but leaves the whole log in doubt.
                    let first = self.repair.first_open_transaction(shard, &partition_id, prefix);
                    first.map_or(Some(start), |first| first.map(|offset| offset.0.max(start)))
                });
                self.logs.partitions.push(KeptLog {
                    partition: partition_id.directory_name(),
                    topic_id: topic.id,
                    leader_epoch: prefix.as_ref().map_or(0, |prefix| prefix.last_term().0),
                    offsets: prefix.as_ref().map_or(0..0, ValidPrefix::offsets),
                    open_from,
                });
                let new_replica = Replica { node, peer: state.next_ids().1 };
                assign_sole_replica(&mut state, topic.id, index, (new_replica, last));
                self.summary.kept += 1;
                if last == RaftIndex(0) && prefix.as_ref().is_none_or(|prefix| prefix.corruption.is_none()) {
                    let reason = "its replica on this node had no records yet, so it starts empty";
                    self.summary.damaged.push((partition_id.directory_name(), reason.to_owned()));
                }
                if prefix.is_none() && recorded_term > 0 {
                    restart_empty(&mut state);
                }
                if let Some(mut prefix) = prefix {
                    prefix.highest_term = prefix.highest_term.max(Term(recorded_term)).max(restored_term);
                    self.continue_as_sole_voter(partition_id, prefix, new_replica.peer);
                }
            }
        }
        Ok(state)
    }

    fn continue_as_sole_voter(
        &mut self,
        partition_id: PartitionIdentity,
        mut prefix: ValidPrefix,
        peer: PeerId,
    ) {
        if let Some(reason) = &prefix.corruption {
            let kept = prefix.offsets();
            let mut reason = format!("{reason}. It keeps offsets {kept:?}");
            let lost =
                [prefix.recorded_log_start.0..kept.start, prefix.next_offset.0..prefix.highest_offset.0];
            let lost = Vec::from_iter(
                lost.iter().filter(|range| !range.is_empty()).map(|range| format!("{range:?}")),
            );
            if !lost.is_empty() {
                reason += &format!(
                    "; offsets {} are DELETED even where they are intact, so copy the data directory first",
                    lost.join(" and ")
                );
            }
            self.summary.damaged.push((partition_id.directory_name(), reason));
        }
        prefix.become_sole_voter(peer);
        self.repair.keep_prefix(partition_id, prefix);
    }

    /// Restarts the metadata Raft group at the end of its log, from a metadata image that contains only this
    /// node.
    fn plan_metadata(&mut self, mut prefix: ValidPrefix, mut state: MetadataState) {
        if let Some(reason) = &prefix.corruption {
            self.summary.damaged.push((metadata_identity().directory_name(), reason.clone()));
        }
        let peer = remove_other_nodes(&mut state, &self.identity);
        if self.uses_store() {
            // The original cluster may still be running, and needs its objects (core/docs/safety.md, rule 37).
            let changes = [(READ_ONLY.to_owned(), Some("true".to_owned()))].into();
            apply(&mut state, &Command::ChangeConfigs { scope: ConfigScope::Cluster, changes });
        }
        let last_term = prefix.last_term();
        prefix.become_sole_voter(peer);
        let mut group = prefix.state;
        group.log_start = LogStart {
            index: prefix.last_index,
            term: last_term,
            offset: prefix.next_offset,
            base_offset: prefix.next_offset,
        };
        group.snapshot_data = image::encode(&state).into();
        let repaired = RepairedGroup { state: group, flushed: None, entries: Vec::new() };
        self.repair.repaired_groups.insert(RaftGroupId::METADATA, repaired);
    }
}

impl ValidPrefix {
    fn offsets(&self) -> Range<i64> {
        let start = self.tiered_start.unwrap_or(self.state.log_start.offset);
        start.0..self.next_offset.max(start).0
    }

    /// Returns the term of the last entry.
    fn last_term(&self) -> Term {
        let in_files = || self.files.as_ref().and_then(|files| files.end).map(|end| end.term);
        let in_wal = self.entries.last().map(|entry| entry.term);
        in_wal.or_else(in_files).unwrap_or(self.state.log_start.term)
    }

    fn become_sole_voter(&mut self, peer: PeerId) {
        self.state.hard.term = Term(self.highest_term.0 + TERM_INCREASE);
        self.state.peer = peer;
        self.state.configuration = sole_voter_configuration(peer);
        // This configuration supersedes all membership changes in the log, committed or not.
        self.state.configuration_index = self.last_index;
    }
}

fn apply(state: &mut MetadataState, command: &Command) {
    let applied = state.apply(command);
    assert!(applied.is_ok(), "recovery produced an invalid metadata command: {applied:?}");
}

/// Registers this node again if its metadata records its removal, because all its replicas would count as lost. The
/// node registers its addresses when it starts.
fn undo_own_unregistration(state: &mut MetadataState, identity: &Identity) {
    let (node, directory) = (identity.node, Uuid::from_bytes(identity.directory));
    if state.is_unregistered(&directory) && !state.brokers().contains_key(&node) {
        let (incarnation, listeners) = (Uuid::nil(), BTreeMap::new());
        let command =
            Command::RegisterBroker { node, directory, incarnation, rack: None, listeners, raft: None };
        apply(state, &command);
    }
}

/// Makes `replica` the partition's only replica. The new Raft configuration supersedes all membership changes
/// in the partition's Raft log, and replicas that join later start from that configuration.
fn assign_sole_replica(
    state: &mut MetadataState,
    id: Uuid,
    partition: i32,
    (replica, index): (Replica, RaftIndex),
) {
    let replicas = vec![replica];
    apply(state, &Command::PlaceReplicas { id, partition, replicas: replicas.clone() });
    apply(state, &Command::CompletePlacement { id, partition, replicas, index });
}

/// Removes all other nodes from the cluster. Returns this node's new peer id in the metadata quorum.
fn remove_other_nodes(state: &mut MetadataState, identity: &Identity) -> PeerId {
    let (node, peer) = (identity.node, state.next_ids().1);
    let directory = Uuid::from_bytes(identity.directory);
    let replicas = vec![MetadataReplica { node, peer, directory }];
    apply(state, &Command::PlaceMetadataReplicas { replicas: replicas.clone() });
    let others: BTreeSet<NodeId> = state.brokers().keys().copied().filter(|other| *other != node).collect();
    for other in others {
        apply(state, &Command::UnregisterBroker { node: other });
    }
    apply(state, &Command::CompleteMetadataPlacement { replicas });
    if state.draining().contains(&node) {
        apply(state, &Command::MarkDraining { node, draining: false });
    }
    peer
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::names::node_repair_recover::*;
