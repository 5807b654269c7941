//! The [`Disk`] of a running node, which copes with a shortage of file descriptors. A shortage occurs if
//! another process takes the machine's last descriptor, or if this process's limit is lowered. Idle partition
//! files are then closed, the call waits briefly for a descriptor, and the server log explains the fix.
//!
//! No shortage occurs as long as the descriptors in the node's budget (`descriptors.rs`) are available. Like
//! the calls of every [`Disk`], these calls block. Calls that must not fail go through
//! [`chronik_wal::disk::RetryOnEmfile`], which keeps retrying them.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use chronik_net::rt::rate_limit::LogRateLimit;
use chronik_wal::disk::{DirEntry, Disk, DiskFile, OpenMode, OsDisk, is_out_of_descriptors};
use chronik_wal::partition::FileCache;

use crate::runtime::DESCRIPTORS_REMEDY;

/// Delay between attempts to get a descriptor, and the number of attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const RETRIES_MAX: usize = 10;

/// The operating system's disk, with retries when file descriptors run out.
pub(crate) struct DescriptorRetryDisk {
    files: Arc<FileCache>,
    warning_rate_limit: LogRateLimit,
}

impl DescriptorRetryDisk {
    /// Creates a disk that frees descriptors by closing idle files in `files`.
    #[must_use]
    pub(crate) fn new(files: Arc<FileCache>) -> Self {
        Self { files, warning_rate_limit: LogRateLimit::default() }
    }

    fn with_retries<T>(&self, path: &Path, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        for attempt in 0..RETRIES_MAX {
            match call() {
                Err(error) if is_out_of_descriptors(&error) => {
                    if self.warning_rate_limit.is_due() {
                        tracing::warn!(path = %path.display(), %error, "out of file descriptors; partition files cannot be opened and reads are \
                             rejected: {DESCRIPTORS_REMEDY}");
                    }
                    self.files.evict_half();
                    if attempt > 0 {
                        thread::sleep(RETRY_DELAY);
                    }
                }
                result => return result,
            }
        }
        call()
    }
}

impl Disk for DescriptorRetryDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.with_retries(path, || OsDisk.open(path, mode))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.with_retries(path, || OsDisk.list_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.with_retries(path, || OsDisk.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.with_retries(path, || OsDisk.sync_dir(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        OsDisk.exists(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        OsDisk.file_len(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        OsDisk.free_space(path)
    }
}
