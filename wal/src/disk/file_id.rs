//! Finds out whether an open file of the operating system still has its name. Keeps no state.

use std::fs::Metadata;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

/// Distinguishes a file from another that later gets its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileId {
    inode: u64,
    /// File systems reuse an inode number as soon as it is free.
    created: Option<SystemTime>,
}

impl FileId {
    pub(super) fn of(metadata: &Metadata) -> Self {
        Self { inode: metadata.ino(), created: metadata.created().ok() }
    }

    /// Returns whether a file that is still open has this name. Unlike [`Self::of_path`], it queries no timestamp, which the
    /// next write would then have to update.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        match statx(CWD, &*super::PinnedPath::new(path), AtFlags::STATX_DONT_SYNC, StatxFlags::INO) {
            Ok(status) => status.stx_ino == self.inode,
            Err(error) => error != rustix::io::Errno::NOENT,
        }
    }

    /// Returns the file that has this name now, if any.
    pub(crate) fn of_path(path: &Path) -> io::Result<Option<Self>> {
        match super::PinnedPath::new(path).metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            metadata => Ok(Some(Self::of(&metadata?))),
        }
    }
}

/// Checks a file before a WAL write. Needs no disk access, so a shard may call it.
///
/// # Errors
/// If the file has no name left, so that acknowledged records would be lost with its handle.
pub fn check_still_linked<F: AsFd>(file: F) -> io::Result<F> {
    // After a query of the timestamps, the next write would have to update them.
    match statx(&file, c"", AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC, StatxFlags::NLINK) {
        Ok(status) if status.stx_mask & StatxFlags::NLINK.bits() != 0 && status.stx_nlink == 0 => {
            Err(file_replaced_error())
        }
        _ => Ok(file),
    }
}

pub(crate) fn file_replaced_error() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "another program has removed or replaced the file")
}
