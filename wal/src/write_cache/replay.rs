//! Moves the batches that a killed process left in its write cache into the WAL. Blocks; used only at
//! startup.
//!
//! A cached batch is appended only if its replica is not corrupt and the batch directly follows that
//! replica's last entry. The batch and that entry must both belong to the replica's current term. For Raft,
//! this is equivalent to a delayed append from the current leader, however old the cache is. The cache is
//! removed only once these batches are durable, so a crash at any step loses nothing.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::file::{self, CacheRecord, cache_path};
use crate::disk::Disk;
use crate::entry::{LogEntry, LogSink, LogStart};
use crate::planted::{Bug, is_planted};
use crate::recovery::{Recovered, RecoveredGroup, recover};
use crate::shard_wal::{ShardWal, WalConfig, WalError};
use crate::types::{PeerId, RaftGroupId, RaftIndex, Term};

/// The name of a cache with batches of a corrupt replica. They are restored if the corruption is undone.
const RETAINED_CACHE_FILE_NAME: &str = "write-cache.kept";

type Records = BTreeMap<(RaftGroupId, PeerId, Term, RaftIndex), LogEntry>;

/// Like [`recover`], but first appends the batches of the write cache to the WAL. Writes to the disk if there
/// is a cache.
///
/// # Errors
/// The errors of [`recover`], and failures to read the cache or write the WAL. The cache is kept in that
/// case.
pub fn recover_with_cache(disk: &dyn Disk, config: &WalConfig) -> Result<Recovered, WalError> {
    restore_cache(disk, config, recover(disk, config)?)
}

/// The second step of [`recover_with_cache`], for a caller that first checks the result of [`recover`].
///
/// # Errors
/// As for [`recover_with_cache`].
pub fn restore_cache(
    disk: &dyn Disk,
    config: &WalConfig,
    recovered: Recovered,
) -> Result<Recovered, WalError> {
    if recovered.incomplete().is_some() || recovered.live_segments.is_empty() {
        return Ok(recovered);
    }
    let recovered = restore_file(disk, config, recovered, config.directory.join(RETAINED_CACHE_FILE_NAME))?;
    restore_file(disk, config, recovered, cache_path(&config.directory))
}

fn restore_file(
    disk: &dyn Disk,
    config: &WalConfig,
    mut recovered: Recovered,
    path: PathBuf,
) -> Result<Recovered, WalError> {
    if !disk.exists(&path).map_err(WalError::io("look-up", &path))? {
        return Ok(recovered);
    }
    let content = file::read(disk, &path, &config.boot_id).map_err(WalError::io("reading", &path))?;
    let has_corrupt_group_records =
        content.records.iter().any(|record| recovered.damage.reason(record.group).is_some());
    let to_map_entry = |CacheRecord { group, peer, entry }| ((group, peer, entry.term, entry.index), entry);
    let missing = missing_entries(&recovered, content.records.into_iter().map(to_map_entry).collect());
    if !missing.is_empty() {
        tracing::info!(shard = config.identity.shard.0, batches = missing.len(), "restoring the write cache");
        // Ignore the size limit here. The shard recycles the extra segments once it is running.
        let unbounded = WalConfig { wal_max_bytes: u64::MAX / 4, ..config.clone() };
        let mut wal = ShardWal::open(disk, unbounded, &mut recovered)?;
        for (group, entry) in &missing {
            wal.put_entry(*group, recovered.groups[group].commit, entry);
        }
        wal.close();
        wal.write_pending(disk)?;
        recovered = recover(disk, config)?;
    }
    if content.may_be_incomplete {
        tracing::warn!(
            shard = config.identity.shard.0,
            "the machine stopped while the write cache was in use; the newest records of topics with \
             write.caching=true may be missing on this node"
        );
    }
    let retained_path = config.directory.join(RETAINED_CACHE_FILE_NAME);
    if !has_corrupt_group_records {
        file::remove(disk, &path).map_err(WalError::io("removal", &path))?;
    } else if path != retained_path {
        file::mark_unused(disk, &path)
            .and_then(|()| disk.rename(&path, &retained_path))
            .and_then(|()| disk.sync_dir(&config.directory))
            .map_err(WalError::io("renaming", &path))?;
    }
    recovered.has_lost_cache = content.may_be_incomplete;
    Ok(recovered)
}

/// The cached batches that continue the recovered logs, in order.
fn missing_entries(recovered: &Recovered, mut records: Records) -> Vec<(RaftGroupId, LogEntry)> {
    let mut missing = Vec::new();
    for (group, recovered_group) in &recovered.groups {
        let Some(state) =
            recovered_group.state.as_ref().filter(|_| recovered.damage.reason(*group).is_none())
        else {
            continue;
        };
        let (mut index, mut term) = last_entry(recovered_group, state.log_start);
        if is_planted(Bug::StaleCacheReplayed) {
            let stale_key = records.keys().find(|key| key.0 == *group && key.3 <= index);
            (index, term) = stale_key.map_or((index, term), |key| (RaftIndex(key.3.0 - 1), key.2));
        } else if term != state.hard.term {
            // The term has changed since the last entry, so there is nothing to restore. Batches from before
            // a term change are durable, and after the change no batch of an older term is reported as
            // cached.
            continue;
        }
        while let Some(entry) = records.remove(&(*group, state.peer, term, index.next())) {
            index = entry.index;
            missing.push((*group, entry));
        }
    }
    missing
}

/// Returns the index and term of the last entry of a Raft log: in the WAL, in the partition's files, or just
/// before the log start.
fn last_entry(group: &RecoveredGroup, start: LogStart) -> (RaftIndex, Term) {
    let flushed = group.flushed.filter(|point| point.index > start.index);
    let before = flushed.map_or((start.index, start.term), |point| (point.index, point.term));
    group.entries.last().map_or(before, |entry| (entry.index, entry.term))
}
