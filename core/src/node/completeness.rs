//! Checks that the parts of a data directory belong together: `meta.properties`, the WAL of each shard, the metadata
//! log and the partition files. Read-only and blocking; shared by startup and the repair commands.
//!
//! Invariant: these checks run before a WAL is opened or a partition is cut to its checkpoint. A missing or older
//! part therefore destroys nothing, and the node works again once it is put back (core/docs/safety.md, rule 37).

use std::io;
use std::path::{Path, PathBuf};

use chronik_wal::disk::Disk;
use chronik_wal::identity::{Identity, IdentityError, identity_path, shard_of};
use chronik_wal::partition::{FileStore, FilesError, PartitionLog};
use chronik_wal::recovery::{Recovered, RecoveredGroup};
use chronik_wal::shard_wal::{PARTITIONS, shard_directory};
use chronik_wal::types::{RaftGroupId, ShardId};

use crate::metadata::balancer::PartitionKey;
use crate::metadata::snapshot::{PartitionView, Snapshot, TopicView};
use crate::metadata::state::MetadataState;
use crate::shard::topics::{identity as partition_identity, metadata_identity};

/// A WAL that lacks data which the node has had.
#[derive(Debug, thiserror::Error)]
#[error(
    "the WAL in {} is missing, incomplete or older than the node's other files: {evidence}. No record was \
     deleted. Put the right files back, or mount their disk. If they are lost, run `chronik-server log repair`, \
     or replace this node if its partitions have other replicas (see \"Repair a node\" in the manual)",
    directory.display()
)]
pub struct IncompleteWal {
    pub(super) directory: PathBuf,
    pub(super) evidence: String,
}

/// Rejects a directory that has data but no `meta.properties`, instead of treating it as a new node.
pub(super) fn check_directory_is_new(disk: &dyn Disk, data_dir: &Path) -> Result<(), IdentityError> {
    let has_data = |path: &PathBuf| {
        disk.list_dir(path).is_ok_and(|all| {
            all.iter().any(|entry| entry.is_dir && entry.name.ends_with(|c: char| c.is_ascii_digit()))
        })
    };
    let Some(non_empty_directory) =
        ["wal", PARTITIONS].map(|name| data_dir.join(name)).into_iter().find(has_data)
    else {
        return Ok(());
    };
    let reason = format!(
        "the file is missing, although {} has data; put the file back, or move the whole data directory aside",
        non_empty_directory.display()
    );
    Err(IdentityError::Io { what: "read", path: identity_path(data_dir), source: io::Error::other(reason) })
}

/// Rejects a `meta.properties` from before the node had more shards.
pub(super) fn check_shard_count(
    disk: &dyn Disk,
    data_dir: &Path,
    identity: &Identity,
) -> Result<(), IdentityError> {
    let extra_shard_directory = shard_directory(identity.wal_root(data_dir), ShardId(identity.shards));
    if disk.list_dir(&extra_shard_directory).unwrap_or_default().is_empty() {
        return Ok(());
    }
    let reason = format!(
        "it says shards={}, but {} exists; put the current file back, or move that directory elsewhere if it is a copy",
        identity.shards,
        extra_shard_directory.display()
    );
    Err(IdentityError::Io { what: "use", path: identity_path(data_dir), source: io::Error::other(reason) })
}

/// Returns whether a checkpoint refers to records in a replica's partition files.
pub(super) fn has_checkpointed_files(group: &RecoveredGroup) -> bool {
    group
        .flushed
        .zip(group.state.as_ref())
        .is_some_and(|(flushed, state)| flushed.index > state.log_start.index)
}

/// Rejects a `data` without any partition directory although it has had some, as when its disk is not mounted. The node
/// would otherwise write new records to the disk under the mount point.
///
/// Only `groups` count, because a removed replica's files may be deleted before the WAL records the removal.
pub(super) fn check_partitions_are_mounted(
    disk: &dyn Disk,
    store: &FileStore,
    wals: &[Recovered],
    groups: &[RaftGroupId],
) -> Result<(), IdentityError> {
    let is_empty = match disk.list_dir(&store.data_dir) {
        Ok(entries) => entries.iter().all(|entry| !entry.is_dir || !entry.name.contains('-')),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    };
    let mut recovered = groups.iter().filter_map(|group| wals.iter().find_map(|wal| wal.groups.get(group)));
    if !is_empty || !recovered.any(has_checkpointed_files) {
        return Ok(());
    }
    let reason = "it has no partitions, although this node has stored some in it. Mount its disk, or put the files back. If \
                  they are lost, replace this node, or, if the cluster has no other, restore its data directory from a backup";
    Err(IdentityError::Io { what: "use", path: store.data_dir.clone(), source: io::Error::other(reason) })
}

/// Returns the partitions whose files this node keeps, as a replica or as a copy that a recovery may need.
pub(super) fn kept_partitions(
    snapshot: &Snapshot,
) -> impl Iterator<Item = (&TopicView, i32, &PartitionView)> {
    let all = snapshot
        .topics
        .values()
        .flat_map(|topic| (0..).zip(&topic.partitions).map(move |(index, view)| (&**topic, index, view)));
    all.filter(|(topic, index, view)| {
        view.replica_on(snapshot.node).is_some()
            || snapshot.surviving_peer(PartitionKey(topic.id, *index)).is_some()
    })
}

/// Marks the WALs that are incomplete, as far as that shows without the cluster metadata.
pub(super) fn check_wals(
    disk: &dyn Disk,
    store: &FileStore,
    identity: &Identity,
    wals: &mut [Recovered],
) -> Result<(), FilesError> {
    // Every shard has written to its WAL before the node stores a cluster id.
    for wal in wals.iter_mut().filter(|wal| wal.last_turn.0 == 0 && identity.cluster_id.is_some()) {
        wal.mark_incomplete("it has no data, although this node has run before".to_owned());
    }
    let (wal, empty_group) = (&mut wals[0], RecoveredGroup::default());
    let recovered_group = wal.groups.get(&RaftGroupId::METADATA).unwrap_or(&empty_group);
    if wal.damage.reason(RaftGroupId::METADATA).is_none()
        && let Some(evidence) =
            PartitionLog::find_batch_beyond_wal(disk, store, &metadata_identity(), recovered_group)?
    {
        wal.mark_incomplete(evidence);
    }
    Ok(())
}

/// Marks the WALs that are older than the files of one of their partitions.
pub(super) fn check_partitions(
    disk: &dyn Disk,
    store: &FileStore,
    identity: &Identity,
    snapshot: &Snapshot,
    wals: &mut [Recovered],
) -> Result<(), FilesError> {
    let empty_group = RecoveredGroup::default();
    for (topic, index, view) in kept_partitions(snapshot) {
        let wal = &mut wals[usize::from(shard_of(view.group, identity.shards).0)];
        let assigned = view.replica_on(identity.node);
        if wal.damage.reason(view.group).is_some() {
            continue;
        }
        // The files of a joining replica may still be those of its predecessor, and are then set aside.
        let must_exist = assigned.is_some_and(|replica| !view.adding.contains(&replica));
        let recovered_group = wal.groups.get(&view.group).or(must_exist.then_some(&empty_group));
        if let Some(recovered_group) = recovered_group
            && let Some(evidence) = PartitionLog::find_batch_beyond_wal(
                disk,
                store,
                &partition_identity(topic, index, view.group),
                recovered_group,
            )?
        {
            wal.mark_incomplete(evidence);
        }
    }
    Ok(())
}

/// Returns the Raft groups whose replicas were created after the last entry of the metadata. A node acts on an entry
/// only once its commit is durable, so these groups prove that the metadata log has lost its end.
pub(super) fn groups_newer_than_metadata(state: &MetadataState, wals: &[Recovered]) -> Vec<RaftGroupId> {
    let (_, next_peer) = state.next_ids();
    let all = wals.iter().flat_map(|wal| &wal.groups).filter(|(group, _)| **group != RaftGroupId::METADATA);
    all.filter(|(_, recovered_group)| {
        recovered_group.state.as_ref().is_some_and(|group_state| group_state.peer >= next_peer)
    })
    .map(|(group, _)| *group)
    .collect()
}
