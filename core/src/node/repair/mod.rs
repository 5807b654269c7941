//! `chronik-server log repair`: reports corruption in the data of a stopped node. With `--accept-loss`, it
//! also repairs the corrupt partitions. A partition with other replicas is repaired only if it has lost nothing
//! but its oldest segments, because its votes and acknowledgements must stay true (core/docs/safety.md, rule 8).
//!
//! A corrupt partition keeps the longest valid prefix of its log. The prefix consists of its files up to the
//! first part that fails verification, followed by consecutive WAL entries. If the WAL itself is corrupt, the
//! files are used as far as they pass verification, even beyond the position in the last WAL checkpoint. This
//! is safe because only committed entries are ever written to the files.
//!
//! Everything after the prefix is dropped, and the term is raised so that the next leader epoch is higher
//! than that of any lost batch. Consumers that had read beyond the prefix then detect the truncation
//! (KIP-320), instead of receiving different records at offsets that they have already seen.
//!
//! A repair writes new WALs and then switches to them atomically (`reshard::repair_wals`). Apart from the markers of
//! `repaired.rs` and the producer snapshots of partitions whose WAL is corrupt, it changes nothing else, so an
//! interrupted repair loses no record and can be run again. The next start truncates excess data in the
//! partition files, as usual.
//!
//! The metadata log defines which topics exist and is never reconstructed by guessing. If it is corrupt, a
//! repair needs a prefix that contains at least the cluster id. Topics created after that prefix are
//! forgotten: the next start adds the suffix `-stray` to their directories, but deletes none. Restoring a
//! backup is preferable.

mod objects;
mod prefix;
pub mod recover;
mod report;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_wal::disk::{Disk, OsDisk};
use chronik_wal::entry::{EntryKind, GroupState};
use chronik_wal::identity::{Identity, IdentityError, identity_path, reject_kafka_directory, shard_of};
use chronik_wal::lock::{DirectoryLock, LockError};
use chronik_wal::partition::{FileCache, FileStore, FilesError, PartitionIdentity, PartitionLog, Salvaged};
use chronik_wal::recovery::{EntryReader, Recovered, recover_with};
use chronik_wal::reshard::{RepairedGroup, ReshardError, finish_switch, repair_wals};
use chronik_wal::shard_wal::{WalConfig, WalError};
use chronik_wal::shared_wal::SharedWalContent;
use chronik_wal::tiered::Checkpoint;
use chronik_wal::types::{KafkaOffset, NodeId, PeerId, RaftGroupId, RaftIndex, ShardId, Term};
use chronik_wal::write_cache::{cache_path, recover_with_cache};

use self::prefix::{TERM_INCREASE, ValidPrefix, state_of_sole_voter};
pub use self::report::{CorruptPartition, Report};
use crate::config::cli::RepairArgs;
use crate::metadata::balancer::PartitionKey;
use crate::metadata::image;
use crate::metadata::names::{CLUSTER_METADATA, SCHEMAS, SHARE_STATE, TRANSACTION_STATE};
use crate::metadata::snapshot::{Snapshot, SnapshotBuilder, TopicView};
use crate::metadata::state::MetadataState;
use crate::node::{completeness, repaired, wal_dir, wal_owner};
use crate::shard::controller::apply_commands;
use crate::shard::partition::tiered::first_state;
use crate::shard::topics::{identity as partition_identity, metadata_identity};

/// Maximum number of open partition files. A repair examines one partition at a time.
const OPEN_FILES_MAX: usize = 64;

/// The reason why a report or repair failed. Nothing has been changed.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The directory contains no node data.
    #[error("{} is not a data directory: it has no meta.properties; check --data-dir", .0.display())]
    NoData(PathBuf),
    /// A running server has locked the directory.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// An error in `meta.properties`.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// An error reading a WAL.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// An error writing the new WALs.
    #[error(transparent)]
    Rewrite(#[from] ReshardError),
    /// An error in a partition's files.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// Too little of the metadata log survives.
    #[error(
        "the metadata log is corrupt and too little of it survives ({0}); restore the data directory from a \
         backup"
    )]
    MetadataLost(String),
    /// The corrupt partition has replicas on other nodes.
    #[error(
        "{0} has replicas on other nodes, and has lost more than its oldest segments, so nothing was changed. \
         If a majority of its replicas is intact, start the node, which rebuilds it; if the node does not \
         start, replace it (see \"Repair a node\" in the manual). Otherwise put the files back, or run \
         `cluster recover-partitions`, which chooses the best copy"
    )]
    HasReplicas(String),
}

/// Locks the data directory, then reports and optionally repairs corruption.
///
/// # Errors
/// A one-line reason why nothing was done.
pub fn run(args: &RepairArgs) -> Result<Report, RepairError> {
    let _locks = lock(&args.data_dir)?;
    repair(&OsDisk, &args.data_dir, args.node_id.map(NodeId), args.accept_loss)
}

/// Locks an existing data directory and its `wal_dir`. Says so if that is not the WAL which the command will use.
pub(crate) fn lock(data_dir: &Path) -> Result<Vec<DirectoryLock>, RepairError> {
    reject_kafka_directory(&OsDisk, data_dir)?;
    if !identity_path(data_dir).exists() {
        return Err(RepairError::NoData(data_dir.to_owned()));
    }
    let recorded = wal_owner::load_any_identity(&OsDisk, data_dir)?.and_then(|identity| identity.wal_dir);
    let used = load_identity(&OsDisk, data_dir, None)?.wal_dir;
    used.iter().try_for_each(|wal_dir| wal_owner::check_used_together(&OsDisk, wal_dir, data_dir))?;
    let mut locks = vec![DirectoryLock::acquire(data_dir)?];
    match (used, recorded) {
        (Some(wal_dir), _) if wal_dir.is_dir() && !wal_owner::is_same_directory(&wal_dir, data_dir) => {
            locks.push(DirectoryLock::acquire(&wal_dir)?);
        }
        (None, Some(recorded)) => {
            let (used, recorded) = (data_dir.display(), recorded.display());
            _ = writeln!(
                std::io::stderr(),
                "Using the WAL in {used}, and not the one that it records in {recorded}."
            );
        }
        _ => {}
    }
    Ok(locks)
}

/// Reports the corruption in a data directory. With `accept_loss`, keeps the valid data and drops the rest.
///
/// # Errors
/// See [`RepairError`].
pub fn repair(
    disk: &dyn Disk,
    data_dir: &Path,
    node: Option<NodeId>,
    accept_loss: bool,
) -> Result<Report, RepairError> {
    let identity = load_identity(disk, data_dir, node)?;
    let template = WalConfig::new(identity.wal_root(data_dir), identity.wal(ShardId(0)));
    repair_with(disk, data_dir, identity, &template, accept_loss)
}

fn load_identity(disk: &dyn Disk, data_dir: &Path, node: Option<NodeId>) -> Result<Identity, RepairError> {
    let loaded = match node {
        Some(node) => Identity::load(disk, data_dir, node),
        None => wal_owner::load_any_identity(disk, data_dir),
    };
    let identity = loaded?.ok_or_else(|| RepairError::NoData(data_dir.to_owned()))?;
    Ok(wal_dir::locate_offline(disk, data_dir, identity)?)
}

/// Like [`repair`], with the WAL sizes from `template`.
pub(crate) fn repair_with(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: Identity,
    template: &WalConfig,
    accept_loss: bool,
) -> Result<Report, RepairError> {
    let identity = finish_switch(disk, data_dir, identity)?;
    if accept_loss {
        restore_write_caches(disk, data_dir, &identity, template)?;
    }
    let mut repair = Repair::read(disk, data_dir, &identity, template)?;
    let state = repair.check_metadata(&identity)?;
    repair.check_topic_partitions(&identity, &state)?;
    if accept_loss && !repair.report.damaged.is_empty() {
        repair.execute(data_dir, identity, template)?;
    }
    Ok(repair.report)
}

/// Moves the batches in the write caches into the WALs, as startup would, before the WALs are rewritten.
fn restore_write_caches(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: &Identity,
    template: &WalConfig,
) -> Result<(), WalError> {
    for number in 0..identity.shards {
        let config = template.of_shard(data_dir, identity, ShardId(number));
        let path = cache_path(&config.directory);
        if disk.exists(&path).map_err(WalError::io("look-up", &path))? {
            recover_with_cache(disk, &config)?;
        }
    }
    Ok(())
}

/// A repair in progress.
struct Repair<'a> {
    disk: &'a dyn Disk,
    store: FileStore,
    /// The WAL of each shard, and its location.
    wals: Vec<Recovered>,
    configs: Vec<WalConfig>,
    report: Report,
    repaired_groups: BTreeMap<RaftGroupId, RepairedGroup>,
    /// Partition files that must be synced before a checkpoint refers to them.
    files: Vec<(PartitionIdentity, Salvaged)>,
    /// The partitions whose WAL may have lost a log start offset, and the first offset of their files.
    uncertain_log_starts: Vec<(PartitionIdentity, KafkaOffset)>,
    /// The corrupt partitions that only their other replicas can restore, and whether the corruption is in the WAL.
    corrupt_replicated_partitions: Vec<(String, bool)>,
    /// The partitions whose loss the node announces at its next start.
    shortened_internal_partitions: Vec<String>,
}

impl<'a> Repair<'a> {
    /// Reads the WALs of all shards.
    fn read(
        disk: &'a dyn Disk,
        data_dir: &Path,
        identity: &Identity,
        template: &WalConfig,
    ) -> Result<Self, RepairError> {
        completeness::check_shard_count(disk, data_dir, identity)?;
        let configs: Vec<_> = (0..identity.shards)
            .map(|number| template.of_shard(data_dir, identity, ShardId(number)))
            .collect();
        let shared = SharedWalContent::read(disk, &template.of_shard(data_dir, identity, ShardId(0)))?;
        let mut wals = configs
            .iter()
            .map(|config| recover_with(disk, config, &shared))
            .collect::<Result<Vec<_>, _>>()?;
        let store =
            FileStore { data_dir: data_dir.join("data"), cache: Arc::new(FileCache::new(OPEN_FILES_MAX)) };
        completeness::check_wals(disk, &store, identity, &mut wals)?;
        Ok(Self {
            disk,
            store,
            wals,
            configs,
            report: Report::default(),
            repaired_groups: BTreeMap::new(),
            files: Vec::new(),
            uncertain_log_starts: Vec::new(),
            corrupt_replicated_partitions: Vec::new(),
            shortened_internal_partitions: Vec::new(),
        })
    }

    /// Rebuilds the metadata state from the valid prefix of the metadata log, and records any corruption.
    fn check_metadata(&mut self, identity: &Identity) -> Result<MetadataState, RepairError> {
        let Some((prefix, state)) = self.metadata_prefix(identity)? else {
            return Ok(MetadataState::default());
        };
        self.report_if_corrupt(ShardId(0), metadata_identity(), prefix, state.brokers().len() > 1);
        Ok(state)
    }

    /// Returns the valid prefix of the metadata log and the resulting state, or `None` if the node was never
    /// started.
    fn metadata_prefix(
        &mut self,
        identity: &Identity,
    ) -> Result<Option<(ValidPrefix, MetadataState)>, RepairError> {
        let group = RaftGroupId::METADATA;
        let (recovered, config) = (&self.wals[0], &self.configs[0]);
        let reason = recovered.damage.reason(group).map(str::to_owned);
        let recovered_group = match (recovered.groups.get(&group), &reason) {
            (Some(recovered_group), _) if recovered_group.state.is_some() => recovered_group.clone(),
            // A node that was never started.
            (None, None) if identity.cluster_id.is_none() => return Ok(None),
            // The files alone suffice, as long as the log has never been replaced by an image.
            (None, Some(_)) if recovered.incomplete().is_some() => Default::default(),
            _ => {
                return Err(RepairError::MetadataLost(
                    reason.unwrap_or_else(|| "it is not in the WAL".to_owned()),
                ));
            }
        };
        let config = config.clone();
        let partition_id = metadata_identity();
        let mut prefix =
            self.find_valid_prefix(&config, &partition_id, &recovered_group, reason, PeerId(0))?;
        let (metadata_lost, has_state) = (RepairError::MetadataLost, recovered_group.state.is_some());
        if prefix.state.log_start.index
            != recovered_group.state.map_or(RaftIndex(0), |state| state.log_start.index)
        {
            return Err(metadata_lost("its beginning is missing".to_owned()));
        }
        let mut state = match prefix.state.snapshot_data.is_empty() {
            true => MetadataState::default(),
            false => image::decode(&prefix.state.snapshot_data)
                .map_err(|error| metadata_lost(error.to_string()))?,
        };
        let mut decode_error = None;
        let mut apply = |batch: &[u8]| {
            decode_error = decode_error.take().or_else(|| apply_commands(&mut state, batch, drop).err())
        };
        if let Some(files) = &prefix.files {
            PartitionLog::for_each_salvaged(
                self.disk,
                &self.store,
                &partition_id,
                files,
                &mut |_, batch| apply(batch),
            )?;
        }
        let mut reader = EntryReader::new(self.disk, &config);
        for location in prefix.entries.iter().filter(|location| location.kind == EntryKind::Batch) {
            apply(&reader.read(group, location)?.data);
        }
        if let Some(cause) = decode_error {
            return Err(WalError::io("reading the metadata log", &config.directory)(std::io::Error::other(
                cause,
            ))
            .into());
        }
        if state.cluster_id().map(|id| &**id) != identity.cluster_id.as_deref()
            && identity.cluster_id.is_some()
        {
            return Err(metadata_lost("the cluster id is missing".to_owned()));
        }
        if !has_state {
            let local_peer = state.metadata_replicas().of_node(identity.node).map(|replica| replica.peer);
            let peer =
                local_peer.ok_or_else(|| metadata_lost("this node's registration is missing".to_owned()))?;
            (prefix.state.peer, prefix.state.configuration) =
                (peer, chronik_raft::sole_voter_configuration(peer));
        }
        let mut forgotten_count = 0;
        for newer in completeness::groups_newer_than_metadata(&state, &self.wals) {
            forgotten_count += 1;
            prefix.corruption.get_or_insert_with(|| {
                format!("the replica of Raft group {newer} is newer than the metadata log")
            });
            prefix.raft_state = None;
            // Without a peer id, the group counts as a deleted topic's at the next start.
            self.repaired_groups.insert(
                newer,
                RepairedGroup { state: GroupState::default(), flushed: None, entries: Vec::new() },
            );
        }
        if let Some(reason) = prefix.corruption.as_mut().filter(|_| forgotten_count > 0) {
            *reason += &format!(
                "; {forgotten_count} partition(s) that were created later are LOST with all their records, and only those in \
                 segment files stay, in directories that end in -stray"
            );
        }
        Ok(Some((prefix, state)))
    }

    /// Returns the metadata as a snapshot, after marking the WALs that are older than their partitions' files.
    fn checked_snapshot(
        &mut self,
        identity: &Identity,
        state: &MetadataState,
    ) -> Result<Snapshot, RepairError> {
        let mut builder = SnapshotBuilder::new(identity.node, identity.shards, BTreeMap::new());
        builder.reset(state);
        completeness::check_partitions(self.disk, &self.store, identity, builder.current(), &mut self.wals)?;
        Ok(builder.current().clone())
    }

    fn check_topic_partitions(
        &mut self,
        identity: &Identity,
        state: &MetadataState,
    ) -> Result<(), RepairError> {
        let snapshot = self.checked_snapshot(identity, state)?;
        for topic in snapshot.topics.values() {
            for (partition, index) in topic.partitions.iter().zip(0..) {
                let assigned = partition.replica_on(identity.node).map(|replica| replica.peer);
                let Some(peer) = assigned.or_else(|| snapshot.surviving_peer(PartitionKey(topic.id, index)))
                else {
                    continue;
                };
                let (partition_id, shard) = (
                    partition_identity(topic, index, partition.group),
                    shard_of(partition.group, identity.shards),
                );
                if let Some(mut prefix) =
                    self.partition_prefix(shard, &snapshot, topic, &partition_id, peer)?
                {
                    // The term may have been lost with the WAL, and the metadata ignores a leader below the one that it has.
                    let recorded = partition.leader.map(|leader| Term(leader.epoch.0.unsigned_abs().into()));
                    let lowest = recorded.max(snapshot.store.restored_term(&topic.id)).unwrap_or_default();
                    if prefix.state.hard.term <= lowest {
                        prefix.state.hard.term = Term(lowest.0 + TERM_INCREASE);
                    }
                    // Nothing has been copied from the replica that a recovery has chosen, and its earlier votes are void. While
                    // another copy survives, a second recovery loses less than a repair.
                    let recovery = snapshot.awaited_recovery(PartitionKey(topic.id, index));
                    let is_chosen = recovery.is_some_and(|recovery| {
                        recovery.peer == peer && !recovery.has_survivor_besides(identity.node)
                    });
                    self.report_if_corrupt(
                        shard,
                        partition_id,
                        prefix,
                        (partition.replicas.len() > 1 || assigned.is_none()) && !is_chosen,
                    );
                }
            }
        }
        // Such a WAL prevents the start even if its shard has no partition.
        for (wal, shard) in self.wals.iter().zip((0..).map(ShardId)) {
            if let Some(reason) = wal
                .incomplete()
                .filter(|_| self.report.damaged.iter().all(|corruption| corruption.shard != shard))
            {
                let (partition, zero) = ("(none)".to_owned(), KafkaOffset(0));
                self.report.damaged.push(CorruptPartition {
                    shard,
                    partition,
                    survives: (zero, zero),
                    wal_entries: 0,
                    known_end: zero,
                    known_start: zero,
                    reason: reason.to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Returns the valid prefix of a partition's log, or `None` if the partition was never written to.
    fn partition_prefix(
        &self,
        shard: ShardId,
        snapshot: &Snapshot,
        topic: &TopicView,
        partition_id: &PartitionIdentity,
        peer: PeerId,
    ) -> Result<Option<ValidPrefix>, RepairError> {
        let (wal, config) = (&self.wals[usize::from(shard.0)], &self.configs[usize::from(shard.0)]);
        let (recovered_group, reason) =
            (wal.groups.get(&partition_id.group), wal.damage.reason(partition_id.group));
        if recovered_group.is_none() && reason.is_none() {
            return Ok(None);
        }
        let mut recovered_group = recovered_group.cloned().unwrap_or_default();
        if recovered_group.state.is_none() && reason.is_some() {
            // The log of a restored partition has no entries for the objects with which it began.
            let first = first_state(&snapshot.store, PartitionKey(topic.id, partition_id.partition));
            recovered_group.state = first.map(|(log_start, snapshot_data)| GroupState {
                log_start,
                snapshot_data,
                ..state_of_sole_voter(peer)
            });
        }
        let mut prefix =
            self.find_valid_prefix(config, partition_id, &recovered_group, reason.map(str::to_owned), peer)?;
        if reason.is_some() {
            self.restore_log_start(partition_id, &mut prefix)?;
            prefix.is_log_start_uncertain = topic.config.cleanup_delete;
        }
        if prefix.state.log_start.index > recovered_group.state.unwrap_or_default().log_start.index {
            // The producer state is that of the old start. Its open transactions may have ended in the lost segments, and would
            // block `read_committed` consumers. One that is still open is found again by its later batches.
            if let Ok((checkpoint, _)) = Checkpoint::split(&prefix.state.snapshot_data) {
                prefix.state.snapshot_data =
                    checkpoint.map(|one| one.encode_with_producer_state(&[])).unwrap_or_default();
            }
            self.restore_object_list(config, partition_id, topic.config.tiering.is_enabled, &mut prefix)?;
        }
        Ok(Some(prefix))
    }

    /// If the Raft group is corrupt, adds it to the report and plans its repair.
    fn report_if_corrupt(
        &mut self,
        shard: ShardId,
        partition_id: PartitionIdentity,
        mut prefix: ValidPrefix,
        has_replicas: bool,
    ) {
        let Some(mut reason) = prefix.corruption.take() else { return };
        if has_replicas && prefix.raft_state.is_some() {
            reason.push_str(
                " (repair it only if no other replica has these offsets; otherwise just start the node)",
            );
        }
        let partition = partition_id.directory_name();
        let is_end_unknown = prefix.is_wal_corrupt && prefix.highest_offset == prefix.next_offset;
        let start = prefix.tiered_start.unwrap_or(prefix.state.log_start.offset);
        self.report.damaged.push(CorruptPartition {
            shard,
            partition,
            survives: (start, prefix.next_offset.max(start)),
            wal_entries: prefix.entries.len(),
            known_end: if is_end_unknown { KafkaOffset(-1) } else { prefix.highest_offset },
            known_start: prefix.recorded_log_start,
            reason,
        });
        if has_replicas {
            let Some(raft_state) = prefix.raft_state else {
                let is_wal_corrupt = partition_id.group == RaftGroupId::METADATA
                    || self.wals[usize::from(shard.0)].damage.reason(partition_id.group).is_some();
                return self
                    .corrupt_replicated_partitions
                    .push((partition_id.directory_name(), is_wal_corrupt));
            };
            (prefix.state.hard, prefix.state.configuration_index) = raft_state;
        }
        // The oldest records of a replicated partition may be copied back. Only share groups need to know that they can be lost.
        let topic = &*partition_id.topic;
        if topic == SHARE_STATE
            || !has_replicas && [CLUSTER_METADATA, TRANSACTION_STATE, SCHEMAS].contains(&topic)
        {
            self.shortened_internal_partitions.push(partition_id.directory_name());
        }
        self.keep_prefix(partition_id, prefix);
    }

    /// Plans that the partition continues with its valid prefix.
    fn keep_prefix(&mut self, partition_id: PartitionIdentity, prefix: ValidPrefix) {
        if prefix.is_log_start_uncertain {
            self.uncertain_log_starts.push((partition_id.clone(), prefix.state.log_start.base_offset));
        }
        let flushed = prefix.files.as_ref().and_then(|files| files.end);
        let repaired = RepairedGroup { state: prefix.state, flushed, entries: prefix.entries };
        self.repaired_groups.insert(partition_id.group, repaired);
        self.files.extend(prefix.files.map(|files| (partition_id, files)));
    }

    /// Prepares the partition files for the new WALs.
    ///
    /// A producer snapshot omits the aborted transactions below the log start at the time it was written. If
    /// only the corrupt WAL recorded that log start, their records return, and would count as committed. Such
    /// snapshots cannot be told from the others, so all that cover records in the files are removed, and the
    /// next start replays the log instead.
    ///
    /// ORDER: call before the WALs are switched. The files must be durable up to the checkpoint that the new
    /// WALs will record, and those WALs no longer show the corruption.
    fn prepare_files(&self) -> Result<(), FilesError> {
        for (partition_id, start) in &self.uncertain_log_starts {
            PartitionLog::remove_stored_snapshots_above(self.disk, &self.store, partition_id, *start)?;
        }
        for (partition_id, salvaged) in &self.files {
            PartitionLog::sync_salvaged(self.disk, &self.store, partition_id, salvaged)?;
        }
        Ok(())
    }

    fn execute(
        &mut self,
        data_dir: &Path,
        identity: Identity,
        template: &WalConfig,
    ) -> Result<(), RepairError> {
        // A new WAL would hide the corruption of an old one, and the replica would vote again.
        if let Some((partition, _)) = self
            .corrupt_replicated_partitions
            .iter()
            .find(|(_, is_wal_corrupt)| *is_wal_corrupt || self.repaired_groups.is_empty())
        {
            return Err(RepairError::HasReplicas(partition.clone()));
        }
        for corruption in &mut self.report.damaged {
            if self
                .corrupt_replicated_partitions
                .iter()
                .any(|(partition, _)| *partition == corruption.partition)
            {
                corruption.reason.insert_str(0, report::NOT_REPAIRED);
            }
        }
        for partition in &self.shortened_internal_partitions {
            repaired::mark(self.disk, data_dir, partition)
                .map_err(WalError::io("marking a repair", data_dir))?;
        }
        self.prepare_files()?;
        repair_wals(self.disk, data_dir, identity, template, &self.repaired_groups)?;
        self.report.repaired = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::names::node_repair::*;
