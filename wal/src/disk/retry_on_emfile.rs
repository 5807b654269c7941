//! A `Disk` wrapper for work that must complete eventually: a call that fails because no file descriptor is
//! available is retried until it succeeds.
//!
//! A failed open has no side effects, so retrying it is safe. A failed write or fsync is returned unchanged.
//! Intended for helper threads and startup, which may block. This wrapper neither sleeps nor logs. The
//! underlying disk is expected to log such an error and to wait before returning it. Otherwise the retry loop
//! spins until another thread frees a descriptor.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{DirEntry, Disk, DiskFile, OpenMode};

/// Returns whether a call failed because the process (EMFILE) or the system (ENFILE) has reached its limit of
/// open files.
#[must_use]
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Wraps a disk and retries calls until a file descriptor is available.
pub struct RetryOnEmfile<'a>(pub &'a dyn Disk);

fn retry_until_opened<T>(call: impl Fn() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if is_out_of_descriptors(&error) => {}
            result => return result,
        }
    }
}

impl Disk for RetryOnEmfile<'_> {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        retry_until_opened(|| self.0.open(path, mode))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        retry_until_opened(|| self.0.list_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        retry_until_opened(|| self.0.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        retry_until_opened(|| self.0.sync_dir(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.exists(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.0.file_len(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.0.free_space(path)
    }
}
