//! The segment pool: deleted `.log` files that are reused as new segments, because syncing previously written
//! blocks changes no file system metadata (core/docs/large-batches.md). Each node has one pool, used by
//! helper threads.
//!
//! Invariants (core/docs/safety.md, rule 34):
//! - A file is overwritten only if nothing else uses it, and only after the removal of its old name is
//!   durable.
//! - A file's first block is zeroed and synced before the file is renamed to become a segment.
//! - No file is reused across a restart. The name of the pool's directory ends in `-delete`, like that of a
//!   deleted partition, so every chronik release removes the directory at startup.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use super::FileStore;
use super::error::FilesError;
use super::jobs::{FileDone, FileJob, Work, fatal};
use super::names::parse_name;
use crate::direct_write::zeros;
use crate::disk::destroy::{self, Reason};
use crate::disk::{self, Disk, OpenMode};
use crate::frame::BLOCK;
use crate::planted::{Bug, is_planted};

/// Name of the pool's directory, next to the partition directories.
pub(super) const DIRECTORY: &str = "segment.pool-delete";

/// The pool uses at most `1 / FREE_SPACE_DIVISOR` of the free disk space that exceeds the disk reserve.
const FREE_SPACE_DIVISOR: u64 = 8;

/// Limits of the segment pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolLimits {
    /// Maximum total size of all files in bytes; 0 disables the pool.
    pub bytes_max: u64,
    /// Minimum size of a pooled file. Smaller files are deleted as usual.
    pub file_bytes_min: u64,
    /// A file that is not reused within this time is deleted.
    pub keep_ms: u64,
}

impl Default for PoolLimits {
    /// By default, files are kept for five minutes, which is the default interval between retention checks.
    fn default() -> Self {
        Self { bytes_max: 16 << 30, file_bytes_min: 16 << 20, keep_ms: 300_000 }
    }
}

#[derive(Debug)]
struct PooledFile {
    path: PathBuf,
    len: u64,
    pooled_at_ms: u64,
}

/// The files in the pool's directory.
#[derive(Debug, Default)]
pub(super) struct SegmentPool {
    /// The oldest first.
    files: Mutex<Vec<PooledFile>>,
    bytes: AtomicU64,
    /// Counter that provides the name of the next file.
    next_file_number: AtomicU64,
}

impl SegmentPool {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn update<R>(&self, mutate: impl FnOnce(&mut Vec<PooledFile>) -> R) -> R {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let result = mutate(&mut files);
        self.bytes.store(files.iter().map(|file| file.len).sum(), Ordering::Relaxed);
        result
    }

    /// Moves the longest pooled file of at most `len_max` bytes to the path `to`, and returns its length.
    /// Returns 0 if no file can be reused, in which case the caller creates a new file.
    pub(super) fn take(&self, disk: &dyn Disk, to: &Path, len_max: u64) -> Result<u64, FilesError> {
        let longest = self.update(|files| {
            let fitting = files.iter().enumerate().filter(|(_, file)| file.len <= len_max);
            let (at, _) = fitting.max_by_key(|(_, file)| file.len)?;
            Some(files.remove(at))
        });
        let Some(PooledFile { path, .. }) = longest else { return Ok(0) };
        let Some(len) =
            prepare_for_reuse(disk, &path).ok().flatten().filter(|_| disk.rename(&path, to).is_ok())
        else {
            // If this fails, the next startup deletes the file.
            let _ = destroy::remove_file(disk, &path, Reason::Retired);
            return Ok(0);
        };
        sync_rename(disk, &path, to)?;
        Ok(len)
    }
}

/// Prepares a file so that it reads as an empty segment. Returns its length, or `None` if it is still in use.
fn prepare_for_reuse(disk: &dyn Disk, path: &Path) -> io::Result<Option<u64>> {
    let file = disk.open(path, OpenMode::ReadWrite)?;
    let len = file.len()? / BLOCK as u64 * BLOCK as u64;
    if len == 0 || !(file.is_unused()? || is_planted(Bug::PooledWhileRead)) {
        return Ok(None);
    }
    // Startup checks for stale bytes only in files whose length is a whole number of blocks.
    destroy::truncate(&*file, len, Reason::Retired)?;
    // A file restored from a backup may have holes, and a direct write must not fail on a full disk.
    file.allocate(0, len)?;
    destroy::overwrite(&*file, &zeros(BLOCK), 0, Reason::Retired)?;
    file.fdatasync()?;
    Ok(Some(len))
}

fn sync_rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), FilesError> {
    [from, to].into_iter().try_for_each(|path| match disk::sync_parent(disk, path) {
        // The partition was deleted meanwhile, and its directory with it.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        synced => synced.map_err(|error| fatal(path, "fsync of its directory", error)),
    })
}

/// Returns the range of zeros that must follow a batch ending at `end`, in a file with stale bytes before
/// `stale_to`. The range covers the next batch's header and extends to the end of a block.
#[must_use]
pub(crate) fn zero_terminator_range(end: u64, stale_to: u64) -> Range<u64> {
    let to = (end + crate::frame::BATCH_HEADER_BYTES as u64).next_multiple_of(BLOCK as u64);
    end..if is_planted(Bug::StaleBytesExposed) { end } else { to.min(stale_to).max(end) }
}

/// A job that adds deleted files to the pool and removes the files that exceed the pool's limits.
pub(super) struct PoolJob {
    store: FileStore,
    limits: PoolLimits,
    reserve_bytes: u64,
    now_ms: u64,
    deletion: Option<Box<FileJob>>,
}

impl FileJob {
    /// Returns a job that keeps the pool within its limits and leaves at least `reserve_bytes` of free space.
    /// `deletion` is an optional job from [`super::PartitionLog::tick`] or [`FileJob::remove_directory`]. The
    /// `.log` files that it would delete are moved into the pool if they fit, and then `deletion` is run for
    /// the remaining files. The result is `Unlinked`.
    #[must_use]
    pub fn pool(
        store: &FileStore,
        limits: PoolLimits,
        reserve_bytes: u64,
        now_ms: u64,
        deletion: Option<FileJob>,
    ) -> Self {
        let (store, deletion) = (store.clone(), deletion.map(Box::new));
        Self(Work::Pool(PoolJob { store, limits, reserve_bytes, now_ms, deletion }))
    }
}

impl PoolJob {
    pub(super) fn run(self, disk: &dyn Disk) -> FileDone {
        let spare_bytes =
            disk.free_space(&self.store.data_dir).unwrap_or(0).saturating_sub(self.reserve_bytes);
        let bytes_max = self.limits.bytes_max.min(spare_bytes / FREE_SPACE_DIVISOR);
        let add_result =
            self.log_files_to_delete(disk).iter().try_for_each(|path| self.add(disk, path, bytes_max));
        self.trim(disk, bytes_max);
        match (add_result, self.deletion) {
            (Ok(()), Some(deletion)) => deletion.run(disk),
            (add_result, _) => FileDone::Unlinked(add_result),
        }
    }

    fn log_files_to_delete(&self, disk: &dyn Disk) -> Vec<PathBuf> {
        let mut paths = match self.deletion.as_deref() {
            Some(FileJob(Work::Unlink(paths))) => paths.clone(),
            Some(FileJob(Work::RemoveDirectory(dir))) => {
                disk.list_dir(dir).unwrap_or_default().iter().map(|entry| dir.join(&entry.name)).collect()
            }
            _ => Vec::new(),
        };
        paths.retain(|path| {
            let name = path.file_name().and_then(|name| parse_name(name.to_str()?));
            matches!(name, Some((_, "log" | "log.deleted")))
        });
        paths
    }

    /// Moves a file into the pool. A file that does not fit or cannot be moved is left for the deletion job.
    fn add(&self, disk: &dyn Disk, from: &Path, bytes_max: u64) -> Result<(), FilesError> {
        let pool = &self.store.cache.pool;
        let len = disk.file_len(from).unwrap_or(0);
        if len < self.limits.file_bytes_min || pool.bytes() + len > bytes_max {
            return Ok(());
        }
        let dir = self.store.data_dir.join(DIRECTORY);
        let path = dir.join(pool.next_file_number.fetch_add(1, Ordering::Relaxed).to_string());
        if disk.create_dir_all(&dir).and_then(|()| disk.rename(from, &path)).is_ok() {
            sync_rename(disk, from, &path)?;
            pool.update(|files| files.push(PooledFile { path, len, pooled_at_ms: self.now_ms }));
        }
        Ok(())
    }

    fn trim(&self, disk: &dyn Disk, bytes_max: u64) {
        let pool = &self.store.cache.pool;
        let should_evict = |file: &PooledFile| {
            file.pooled_at_ms + self.limits.keep_ms <= self.now_ms || pool.bytes() > bytes_max
        };
        while let Some(file) =
            pool.update(|files| files.first().is_some_and(should_evict).then(|| files.remove(0)))
        {
            // If this fails, the next startup deletes the file.
            let _ = destroy::remove_file(disk, &file.path, Reason::Retired);
        }
    }
}
