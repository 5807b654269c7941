//! The marker file for a data directory that is an outdated copy, such as a restored backup
//! (core/docs/safety.md, rule 8). A shard detects this condition from the messages of other nodes, and writes
//! the marker just before the process exits. Blocking.
//!
//! The marker is an empty file, so it fits on a full disk and needs no format version.
//!
//! Invariant: a node does not start on a marked directory. The marker is needed because a later leader would
//! be unable to detect that entries are missing.

use std::io;
use std::path::{Path, PathBuf};

use chronik_wal::disk::{Disk, OpenMode};

const FILE_NAME: &str = "outdated";

/// The error for a data directory that lacks entries which its node has acknowledged.
#[derive(Debug, thiserror::Error)]
#[error(
    "the data directory {} is an outdated copy, such as a restored backup, and must not vote again. Move it aside \
     and start the node with an empty data directory (and an empty wal_dir, if set); the other nodes then fill it",
    .0.display()
)]
pub struct Outdated(pub PathBuf);

/// Durably marks a data directory as outdated.
///
/// # Errors
/// Any I/O error.
pub fn mark(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    disk.open(&data_dir.join(FILE_NAME), OpenMode::ReadWrite)?;
    disk.sync_dir(data_dir)
}

/// Rejects a marked data directory.
pub(super) fn check(disk: &dyn Disk, data_dir: &Path) -> Result<(), Outdated> {
    match disk.exists(&data_dir.join(FILE_NAME)) {
        Ok(true) => Err(Outdated(data_dir.to_owned())),
        // An unreadable directory makes the next startup step fail.
        Ok(false) | Err(_) => Ok(()),
    }
}

/// Removes the marker. Used when the node is recovered as a single-node cluster.
pub(super) fn clear(disk: &dyn Disk, data_dir: &Path) -> io::Result<()> {
    match disk.remove_file(&data_dir.join(FILE_NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.sync_dir(data_dir)),
    }
}
