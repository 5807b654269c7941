//! Errors of partition files.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{is_out_of_descriptors, is_unreadable_data};

/// An error of the partition files. Cheap to clone, because one failed job may have to be reported to many
/// waiters.
#[derive(Clone, Debug, thiserror::Error)]
pub enum FilesError {
    /// The disk is full. Nothing has changed, and the call may be retried when there is space
    /// (core/docs/safety.md, rule 5).
    #[error("no space left on the disk for {}; free some space, and writing resumes automatically", path.display())]
    NoSpace {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// The directory belongs to a deleted topic of the same name and has not been renamed yet. Nothing has
    /// changed, and the call may be retried shortly.
    #[error("{} still holds the files of a deleted topic of the same name", dir.display())]
    Occupied {
        /// The directory.
        dir: PathBuf,
    },
    /// Durable data is corrupt. This replica must not serve the data or vote based on it.
    #[error("{}: corrupt at byte {position}: {what}; restore the replica from its peers or run `chronik-server \
         log repair`", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Byte position of the corruption.
        position: u64,
        /// Description of the expected and the actual content.
        what: String,
    },
    /// A write, rename or fsync failed for a reason other than a full disk. The process must stop, because
    /// the state of the disk is unknown (core/docs/design.md, decision 7).
    #[error("{}: {doing} failed: {source}", path.display())]
    Fatal {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// A read failed in the operating system (EIO, too many open files).
    #[error("{}: reading failed: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// The segment was dropped between the request and the read. Check the log start offset and retry.
    #[error("{} was deleted before it could be read", path.display())]
    Gone {
        /// The deleted file.
        path: PathBuf,
    },
    /// The directory belongs to another partition, or to an older topic of the same name
    /// (core/docs/safety.md, rule 19).
    #[error("{}: {what}", dir.display())]
    Identity {
        /// The directory.
        dir: PathBuf,
        /// Description of the mismatch.
        what: String,
    },
    /// The file was written by a newer chronik.
    #[error("{}: format version {found} is newer than {known}, the newest that this build supports; use the \
         build that wrote the file", path.display())]
    Version {
        /// The file.
        path: PathBuf,
        /// The version found.
        found: u16,
        /// The newest supported version.
        known: u16,
    },
}

impl FilesError {
    /// Whether a read failed because no file descriptor was available. Such a read may be retried.
    #[must_use]
    pub fn is_out_of_descriptors(&self) -> bool {
        matches!(self, Self::Read { source, .. } if is_out_of_descriptors(source))
    }

    /// Whether stored data is missing or wrong, or the device cannot read it. Permissions, a read-only mount, a
    /// resource limit and a newer format are not corruption (core/docs/safety.md, rule 37).
    #[must_use]
    pub fn is_corruption(&self) -> bool {
        match self {
            Self::Damaged { .. } | Self::Gone { .. } | Self::Identity { .. } => true,
            Self::Read { source, .. } => is_unreadable_data(source),
            Self::NoSpace { .. } | Self::Occupied { .. } | Self::Fatal { .. } | Self::Version { .. } => false,
        }
    }

    /// Whether a write failed because another program has removed or replaced a file or its directory.
    #[must_use]
    pub fn is_externally_removed(&self) -> bool {
        matches!(self, Self::Fatal { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Converts the I/O error of a call that modifies the disk.
    pub(super) fn write(path: &Path, operation: &'static str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { path: path.into() },
            _ => Self::Fatal { path: path.into(), doing: operation, source: Arc::new(source) },
        }
    }

    /// Converts the I/O error of a call that only reads.
    pub(super) fn read(path: &Path, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::NotFound => Self::Gone { path: path.into() },
            _ => Self::Read { path: path.into(), source: Arc::new(source) },
        }
    }

    /// Creates an error for corrupt data.
    pub(super) fn corrupt(path: &Path, position: u64, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.into(), position, what: what.into() }
    }
}
