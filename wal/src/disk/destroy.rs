//! The only functions that unlink, truncate or reuse files in a data directory (core/docs/safety.md, rule 37).
//! Blocking; used by helper threads and at startup.
//!
//! Invariant: every caller names a [`Reason`]. An error, a missing file or a stale view of the cluster is not
//! among them. `core/tests/server/layers.rs` rejects direct calls of the underlying disk operations.

use std::io;
use std::path::Path;

use super::{Disk, DiskFile};

/// Why bytes on disk may be destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// They are below the durable start of the Raft log: a user's retention or DeleteRecords has passed them, or
    /// the object store or a metadata image has replaced them.
    BelowLogStart,
    /// A durable compacted or repaired segment has replaced them.
    Compacted,
    /// A user has deleted the topic, or a reassignment has completed without this replica.
    ReplicaRemoved,
    /// The replica's successor has copied the same offsets from its leader.
    Rebuilt,
    /// The WAL has the same records, or `log repair --accept-loss` has given them up.
    InWal,
    /// A durable checkpoint, or a complete new WAL, has everything that this part of the WAL held.
    WalSuperseded,
    /// The entries, or the rewritten copy, never took effect.
    NeverCommitted,
    /// The file has no records: it is an index, a snapshot, a marker or a new file.
    NoRecords,
    /// The file was already retired, by [`rename`], for one of the other reasons.
    Retired,
}

/// Unlinks a file. Returns false if it did not exist.
pub(crate) fn remove_file(disk: &dyn Disk, path: &Path, reason: Reason) -> io::Result<bool> {
    tracing::trace!(path = %path.display(), ?reason, "unlinking a file");
    existed(disk.remove_file(path))
}

/// Removes a directory with its contents. Returns false if it did not exist.
pub(crate) fn remove_directory(disk: &dyn Disk, path: &Path, reason: Reason) -> io::Result<bool> {
    tracing::trace!(path = %path.display(), ?reason, "removing a directory");
    existed(disk.remove_dir_all(path))
}

/// Renames a file or directory over another one, or to a name under which it is later removed or reused. Returns
/// false if `from` did not exist.
pub(crate) fn rename(disk: &dyn Disk, from: &Path, to: &Path, reason: Reason) -> io::Result<bool> {
    tracing::trace!(from = %from.display(), to = %to.display(), ?reason, "retiring a file");
    existed(disk.rename(from, to))
}

/// Sets the length of a file.
pub(crate) fn truncate(file: &dyn DiskFile, len: u64, reason: Reason) -> io::Result<()> {
    tracing::trace!(len, ?reason, "truncating a file");
    file.set_len(len)
}

/// Writes over the earlier content of a file, in order to reuse it.
pub(crate) fn overwrite(file: &dyn DiskFile, bytes: &[u8], position: u64, reason: Reason) -> io::Result<()> {
    tracing::trace!(position, ?reason, "reusing a file");
    file.write_all_at(bytes, position)
}

/// Frees a range of a file that is not mapped.
pub(crate) fn punch_hole(file: &dyn DiskFile, position: u64, len: u64, reason: Reason) -> io::Result<()> {
    tracing::trace!(position, len, ?reason, "freeing part of a file");
    file.punch_hole(position, len)
}

fn existed(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        result => result.map(|()| true),
    }
}
