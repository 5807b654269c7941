//! `chronik-server log repair`: reports corruption in the data of a stopped node. With `--accept-loss`, it
//! also repairs the corrupt partitions, provided that they have no other replica (core/docs/safety.md, rule
//! 8).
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
//! A repair writes new WALs and then switches to them atomically (`reshard::mend`). It changes nothing else,
//! so an interrupted repair has no effect and can be run again. The next start truncates excess data in the
//! partition files, as usual.
//!
//! The metadata log defines which topics exist and is never reconstructed by guessing. If it is corrupt, a
//! repair needs a prefix that contains at least the cluster id. Topics created after that prefix are
//! forgotten: the next start adds the suffix `-stray` to their directories, but deletes none. Restoring a
//! backup is preferable.

mod prefix;
pub mod recover;
mod report;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chronik_wal::disk::{Disk, OsDisk};
use chronik_wal::entry::EntryKind;
use chronik_wal::identity::{Identity, IdentityError, identity_path, refuse_kafka_directory, shard_of};
use chronik_wal::lock::{DirectoryLock, LockError};
use chronik_wal::partition::{FileCache, FileStore, FilesError, PartitionIdentity, PartitionLog, Salvaged};
use chronik_wal::recovery::{EntryReader, Recovered, RecoveredGroup, recover};
use chronik_wal::reshard::{RepairedGroup, ReshardError, finish_switch, mend};
use chronik_wal::shard_wal::{WalConfig, WalError};
use chronik_wal::types::{NodeId, PeerId, RaftGroupId, RaftIndex, ShardId};
use chronik_wal::write_cache::{cache_path, recover_with_cache};

use self::prefix::Prefix;
pub use self::report::{Damage, Report};
use crate::config::cli::RepairArgs;
use crate::metadata::image;
use crate::metadata::snapshot::SnapshotBuilder;
use crate::metadata::state::MetadataState;
use crate::shard::controller::apply_batch;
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
        "{0} has replicas on other nodes and is restored from them, so no records need to be dropped; start \
         the node"
    )]
    HasReplicas(String),
}

/// Locks the data directory, then reports and optionally repairs corruption.
///
/// # Errors
/// A one-line reason why nothing was done.
pub fn run(args: &RepairArgs) -> Result<Report, RepairError> {
    refuse_kafka_directory(&OsDisk, &args.data_dir)?;
    let disk = OsDisk;
    if !identity_path(&args.data_dir).exists() {
        return Err(RepairError::NoData(args.data_dir.clone()));
    }
    let _lock = DirectoryLock::acquire(&args.data_dir)?;
    repair(&disk, &args.data_dir, args.node_id.map(NodeId), args.accept_loss)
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
    let loaded = match Identity::load(disk, data_dir, node.unwrap_or_default()) {
        Err(IdentityError::OtherNode { found, .. }) if node.is_none() => {
            Identity::load(disk, data_dir, found)
        }
        loaded => loaded,
    };
    loaded?.ok_or_else(|| RepairError::NoData(data_dir.to_owned()))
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
    let state = repair.metadata(&identity)?;
    repair.partitions(&identity, &state)?;
    if accept_loss && !repair.report.damaged.is_empty() {
        repair.carry_out(data_dir, identity, template)?;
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
    shards: Vec<(Recovered, WalConfig)>,
    report: Report,
    repaired: BTreeMap<RaftGroupId, RepairedGroup>,
    /// Partition files that must be synced before a checkpoint refers to them.
    files: Vec<(PartitionIdentity, Salvaged)>,
    /// A corrupt partition that has other replicas.
    shared: Option<String>,
}

impl<'a> Repair<'a> {
    /// Reads the WALs of all shards.
    fn read(
        disk: &'a dyn Disk,
        data_dir: &Path,
        identity: &Identity,
        template: &WalConfig,
    ) -> Result<Self, RepairError> {
        let mut shards = Vec::new();
        for number in 0..identity.shards {
            let config = template.of_shard(data_dir, identity, ShardId(number));
            shards.push((recover(disk, &config)?, config));
        }
        let cache = Arc::new(FileCache::new(OPEN_FILES_MAX));
        Ok(Self {
            disk,
            store: FileStore { data_dir: data_dir.join("data"), cache },
            shards,
            report: Report::default(),
            repaired: BTreeMap::new(),
            files: Vec::new(),
            shared: None,
        })
    }

    /// Rebuilds the metadata state from the valid prefix of the metadata log, and records any corruption.
    fn metadata(&mut self, identity: &Identity) -> Result<MetadataState, RepairError> {
        let Some((prefix, state)) = self.metadata_prefix(identity)? else {
            return Ok(MetadataState::default());
        };
        self.note(ShardId(0), metadata_identity(), prefix, false);
        Ok(state)
    }

    /// Returns the valid prefix of the metadata log and the resulting state, or `None` if the node was never
    /// started.
    fn metadata_prefix(&self, identity: &Identity) -> Result<Option<(Prefix, MetadataState)>, RepairError> {
        let group = RaftGroupId::METADATA;
        let (recovered, config) = &self.shards[0];
        let reason = recovered.damage.reason(group).map(str::to_owned);
        let found = match (recovered.groups.get(&group), &reason) {
            (Some(found), _) if found.state.is_some() => found.clone(),
            // A node that was never started.
            (None, None) if identity.cluster_id.is_none() => return Ok(None),
            _ => {
                return Err(RepairError::MetadataLost(
                    reason.unwrap_or_else(|| "it is not in the WAL".to_owned()),
                ));
            }
        };
        let config = config.clone();
        let name = metadata_identity();
        let prefix = self.prefix(&config, &name, &found, reason, PeerId(0))?;
        let lost = |why: String| RepairError::MetadataLost(why);
        if prefix.state.log_start.index != found.state.map_or(RaftIndex(0), |state| state.log_start.index) {
            return Err(lost("its beginning is missing".to_owned()));
        }
        let mut state = match prefix.state.snapshot_data.is_empty() {
            true => MetadataState::default(),
            false => image::decode(&prefix.state.snapshot_data).map_err(|error| lost(error.to_string()))?,
        };
        if let Some(files) = &prefix.files {
            PartitionLog::visit_salvaged(self.disk, &self.store, &name, files, &mut |_, batch| {
                apply_batch(&mut state, batch);
            })?;
        }
        let mut reader = EntryReader::new(self.disk, &config);
        for location in prefix.entries.iter().filter(|location| location.kind == EntryKind::Batch) {
            apply_batch(&mut state, &reader.read(group, location)?.data);
        }
        if state.cluster_id().map(|id| &**id) != identity.cluster_id.as_deref()
            && identity.cluster_id.is_some()
        {
            return Err(lost("the cluster id is missing".to_owned()));
        }
        Ok(Some((prefix, state)))
    }

    fn partitions(&mut self, identity: &Identity, state: &MetadataState) -> Result<(), RepairError> {
        let mut builder = SnapshotBuilder::new(identity.node, identity.shards, BTreeMap::new());
        builder.reset(state);
        let snapshot = builder.current().clone();
        for topic in snapshot.topics.values() {
            for (number, partition) in topic.partitions.iter().enumerate() {
                let own = partition.replicas.iter().find(|replica| replica.node == identity.node);
                let Some(own) = own else { continue };
                let group = partition.group;
                let shard = shard_of(group, identity.shards);
                let (recovered, config) = &self.shards[usize::from(shard.0)];
                let reason = recovered.damage.reason(group).map(str::to_owned);
                let found = match recovered.groups.get(&group) {
                    Some(found) => found.clone(),
                    // The partition exists in the metadata but was never written to.
                    None if reason.is_none() => continue,
                    None => RecoveredGroup::default(),
                };
                let config = config.clone();
                let name = partition_identity(topic, i32::try_from(number).unwrap_or(i32::MAX), group);
                let prefix = self.prefix(&config, &name, &found, reason, own.peer)?;
                self.note(shard, name, prefix, partition.replicas.len() > 1);
            }
        }
        Ok(())
    }

    /// If the Raft group is corrupt, adds it to the report and plans its repair.
    fn note(&mut self, shard: ShardId, name: PartitionIdentity, prefix: Prefix, has_replicas: bool) {
        let Some(reason) = prefix.damage else { return };
        let partition = name.directory_name();
        if has_replicas {
            self.shared.get_or_insert_with(|| partition.clone());
        }
        let start = prefix.state.log_start.offset;
        self.report.damaged.push(Damage {
            shard,
            partition,
            survives: (start, prefix.next_offset.max(start)),
            wal_entries: prefix.entries.len(),
            known_end: prefix.known_end,
            known_start: prefix.known_start,
            reason,
        });
        let flushed = prefix.files.as_ref().and_then(|files| files.end);
        let repaired = RepairedGroup { state: prefix.state, flushed, entries: prefix.entries };
        self.repaired.insert(name.group, repaired);
        self.files.extend(prefix.files.map(|files| (name, files)));
    }

    fn carry_out(
        &mut self,
        data_dir: &Path,
        identity: Identity,
        template: &WalConfig,
    ) -> Result<(), RepairError> {
        if let Some(partition) = self.shared.take() {
            return Err(RepairError::HasReplicas(partition));
        }
        // ORDER: the files must be durable up to the checkpoint that the new WALs will record.
        for (name, salvaged) in &self.files {
            PartitionLog::sync_salvaged(self.disk, &self.store, name, salvaged)?;
        }
        mend(self.disk, data_dir, identity, template, &self.repaired)?;
        self.report.repaired = true;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
