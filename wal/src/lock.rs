//! The lock that restricts a data directory to one process at a time. It is acquired first at startup and
//! held until the process exits. The kernel releases the lock even if the process crashes or is killed.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;

use crate::disk::{PinnedDirectory, PinnedPath};

/// Holds the lock on a data directory until dropped. Meanwhile, the paths below it lead into the locked directory, even if
/// a disk is mounted over it.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: File,
    _directory: File,
    /// The locked directory, and then those of [`Self::pin`].
    pinned: Vec<PinnedDirectory>,
}

/// Why a data directory cannot be locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error(
        "{} is in use by another chronik-server{}; stop that server, or configure a different data_dir",
        directory.display(),
        holder.map(|pid| format!(" (process {pid})")).unwrap_or_default()
    )]
    Held {
        /// The data directory.
        directory: PathBuf,
        /// Process id of the lock holder, if it could be read.
        holder: Option<u32>,
    },
    /// The directory cannot be created or written.
    #[error("cannot lock {}: {source}; check that this process has write permission", directory.display())]
    Io {
        /// The data directory.
        directory: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DirectoryLock {
    /// Creates the directory if it is missing and locks it with `flock`: on its `.lock` file, as every release
    /// does, and on the directory itself, in case an operator removes that file.
    ///
    /// # Errors
    /// If another process holds the lock, or the directory is not writable.
    pub fn acquire(directory: &Path) -> Result<Self, LockError> {
        let fail = |source| LockError::Io { directory: directory.to_path_buf(), source };
        std::fs::create_dir_all(PinnedPath::new(directory)).map_err(fail)?;
        let pinned = PinnedDirectory::new(directory).map_err(fail)?;
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(PinnedPath::new(&directory.join(".lock")))
            .map_err(fail)?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(rustix::io::Errno::WOULDBLOCK) => {
                let mut pid = String::new();
                let read = (&mut file).take(20).read_to_string(&mut pid);
                let holder = read.ok().and_then(|_| pid.trim().parse().ok());
                return Err(LockError::Held { directory: directory.to_path_buf(), holder });
            }
            Err(error) => return Err(fail(error.into())),
        }
        // Some network file systems cannot lock a directory, so other errors are ignored.
        let directory_handle = File::open(PinnedPath::new(directory)).map_err(fail)?;
        if rustix::fs::flock(&directory_handle, FlockOperation::NonBlockingLockExclusive)
            == Err(rustix::io::Errno::WOULDBLOCK)
        {
            return Err(LockError::Held { directory: directory.to_path_buf(), holder: None });
        }
        // The process id is stored only so that a process that fails to get the lock can name the holder. The
        // lock itself is the flock, so the id need not be durable.
        file.set_len(0).map_err(fail)?;
        match writeln!(file, "{}", std::process::id()) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            result => result.map_err(fail)?,
        }
        Ok(Self { _file: file, _directory: directory_handle, pinned: vec![pinned] })
    }

    /// Protects one more directory from later mounts, for as long as this lock is held. Internal.
    ///
    /// # Errors
    /// If the directory cannot be opened.
    #[doc(hidden)]
    pub fn pin(&mut self, directory: &Path) -> io::Result<()> {
        self.pinned.push(PinnedDirectory::new(directory)?);
        Ok(())
    }

    /// Returns the path of the locked directory or a pinned one, if it no longer leads there. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn replaced_path(&self) -> Option<&Path> {
        self.pinned.iter().find_map(PinnedDirectory::replaced_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_fails_and_names_the_holder() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("data");
        let lock = DirectoryLock::acquire(&directory).unwrap();
        let error = DirectoryLock::acquire(&directory).unwrap_err();
        assert!(error.to_string().contains(&format!("process {}", std::process::id())), "{error}");
        std::fs::remove_file(directory.join(".lock")).unwrap();
        assert!(matches!(DirectoryLock::acquire(&directory), Err(LockError::Held { .. })));
        drop(lock);
        DirectoryLock::acquire(&directory).unwrap();
    }

    #[test]
    fn locking_a_regular_file_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(matches!(DirectoryLock::acquire(file.path()), Err(LockError::Io { .. })));
    }
}
