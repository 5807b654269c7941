//! The file `wal-owner` in a separate `wal_dir`, which names the data directory that uses the WAL. A copy of a data directory
//! records the same `wal_dir`, and would otherwise change the WAL of its original (core/docs/safety.md, rule 37). Runs on the
//! main thread, at startup and in the offline commands. Blocking.
//!
//! ```text
//! version=1
//! data.dir=<absolute path>
//! ```
//! Invariant: a WAL belongs to another data directory only while that directory exists and still records it. A data directory
//! can therefore be moved, and a file that is missing or invalid stops nothing.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use chronik_wal::disk::{Disk, read_file, replace_file};
use chronik_wal::identity::{Identity, IdentityError, identity_path};
use chronik_wal::types::NodeId;

const FILE_NAME: &str = "wal-owner";
const PREFIX: &[u8] = b"version=1\ndata.dir=";
/// Linux limits a path to 4,096 bytes.
const FILE_BYTES_MAX: usize = 8192;

fn decode(bytes: &[u8]) -> Option<PathBuf> {
    Some(OsStr::from_bytes(bytes.strip_prefix(PREFIX)?.strip_suffix(b"\n")?).into())
}

fn read(disk: &dyn Disk, wal_dir: &Path) -> Option<PathBuf> {
    decode(&read_file(disk, &wal_dir.join(FILE_NAME), FILE_BYTES_MAX).ok()?)
}

/// Records that `data_dir` uses the WAL in `wal_dir`.
pub(super) fn record(disk: &dyn Disk, wal_dir: &Path, data_dir: &Path) {
    let write = |owner: PathBuf| match read(disk, wal_dir) {
        Some(recorded) if recorded == owner => Ok(()),
        _ => {
            let contents = [PREFIX, owner.as_os_str().as_bytes(), b"\n"].concat();
            replace_file(disk, &wal_dir.join(FILE_NAME), &contents)
        }
    };
    if let Err(error) = data_dir.canonicalize().and_then(write) {
        tracing::warn!(wal_dir = %wal_dir.display(), %error,
            "cannot record the data directory in wal_dir, so a copy of the data directory could change this node's WAL"
        );
    }
}

/// Returns whether the WAL in `wal_dir` is known to be that of `data_dir`.
pub(super) fn is_owner(disk: &dyn Disk, wal_dir: &Path, data_dir: &Path) -> bool {
    wal_dir == data_dir
        || is_same_directory(wal_dir, data_dir)
        || read(disk, wal_dir).is_some_and(|owner| is_same_directory(&owner, data_dir))
}

/// Returns the data directory other than `data_dir` that uses the WAL in `wal_dir`.
pub(super) fn other_owner(disk: &dyn Disk, wal_dir: &Path, data_dir: &Path) -> Option<PathBuf> {
    read(disk, wal_dir).filter(|owner| !is_same_directory(owner, data_dir) && uses_wal(disk, owner, wal_dir))
}

/// Returns whether `directory` is a data directory whose WAL is in `wal_dir`.
pub(super) fn uses_wal(disk: &dyn Disk, directory: &Path, wal_dir: &Path) -> bool {
    match load_any_identity(disk, directory) {
        Ok(identity) => identity.is_some_and(|found| is_same_directory(found.wal_root(directory), wal_dir)),
        // Its records may be intact although its identity is unreadable.
        Err(_) => identity_path(directory).exists(),
    }
}

/// Reads the identity of a data directory, whichever node it belongs to.
pub(super) fn load_any_identity(disk: &dyn Disk, data_dir: &Path) -> Result<Option<Identity>, IdentityError> {
    match Identity::load(disk, data_dir, NodeId::default()) {
        Err(IdentityError::OtherNode { found, .. }) => Identity::load(disk, data_dir, found),
        loaded => loaded,
    }
}

pub(super) fn is_same_directory(first: &Path, second: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
    id(first).is_some_and(|first| Some(first) == id(second))
}

/// Protects a WAL that has no recorded owner because only version 0.1.0 has used it. A start locks both directories, the data
/// directory first, so their lock files show whether they were last used together. Call this before taking either lock.
///
/// # Errors
/// If `data_dir` seems to be a copy.
pub(super) fn check_used_together(
    disk: &dyn Disk,
    wal_dir: &Path,
    data_dir: &Path,
) -> Result<(), IdentityError> {
    let [data_lock, wal_lock] = [data_dir, wal_dir].map(|directory| directory.join(".lock"));
    let is_copy = || -> io::Result<bool> {
        let (data, wal) = (data_lock.metadata()?, wal_lock.metadata()?);
        let last_start = wal.modified()?;
        // The WAL has been restored too, and no node has used it since.
        if wal.created().is_ok_and(|created| created > last_start) {
            return Ok(false);
        }
        let is_other_process = std::fs::read(&data_lock)? != std::fs::read(&wal_lock)?;
        Ok(data.created().is_ok_and(|created| created > last_start)
            || is_other_process && data.modified()? < last_start)
    };
    if read(disk, wal_dir).is_some() || !is_copy().unwrap_or(false) {
        return Ok(());
    }
    let reason = format!(
        "it was last used with another data directory, so nothing was changed. If {} is a copy, put the directory `wal` from \
         the same backup into it. If it is the node's only data directory, remove {}",
        data_dir.display(),
        wal_lock.display()
    );
    Err(unusable_wal(wal_dir, reason))
}

/// Returns the error for a data directory that would use the WAL of `owner`.
pub(super) fn shared_wal_error(wal_dir: &Path, data_dir: &Path, owner: &Path) -> IdentityError {
    let (own, owner) = (data_dir.display(), owner.display());
    let reason = format!(
        "it belongs to the data directory {owner}, so nothing was changed. If {own} is a copy, put the directory `wal` from \
         the same backup into it, and do not set wal_dir to this location. If it replaces {owner}, rename that directory or \
         its meta.properties"
    );
    unusable_wal(wal_dir, reason)
}

pub(super) fn unusable_wal(wal_dir: &Path, reason: String) -> IdentityError {
    IdentityError::Io { what: "use the WAL in", path: wal_dir.to_owned(), source: io::Error::other(reason) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_and_no_other() {
        let fixture = include_bytes!("../../../tests/fixtures/3b941fd.wal-owner");
        assert_eq!(decode(fixture), Some("/var/lib/chronik".into()));
        assert_eq!([decode(&fixture[..30]), decode(b"version=2\ndata.dir=/\n")], [None, None]);
    }
}
