//! A [`Disk`] whose operations wait for the [`IoScheduler`]. Used by helper threads.
//!
//! Invariant: it changes the size and the time of operations and adds syncs, but never changes their order or result.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use chronik_wal::disk::{DirEntry, Disk, DiskFile, FileId, Mapping, OpenMode, WritableMapping};

use super::{Access, IoScheduler};

/// Reads below this size, as of indexes and batch headers, are not scheduled.
const READ_BYTES_MIN: usize = 64 << 10;

/// Up to this many bytes in the page cache are left to the sync.
const UNSCHEDULED_SYNC_BYTES_MAX: u64 = 256 << 10;

/// A larger file is freed in steps, because a disk that discards its blocks does nothing else meanwhile.
const UNSTEPPED_FREE_BYTES_MAX: u64 = 2 << 20;

/// The size of those steps while background work is unlimited, because a producer may arrive at any time.
const UNLIMITED_FREE_STEP_BYTES: u64 = 32 << 20;

/// Number of bytes freed in place of one that is written.
const FREED_BYTES_PER_PERMIT_BYTE: u64 = 16;

/// The node's disk, as background work sees it.
pub struct ScheduledDisk {
    inner: Arc<dyn Disk>,
    pub(super) scheduler: Arc<IoScheduler>,
    /// The directory of the WAL, if the data directory is on another disk, where no WAL write waits.
    scheduled_directory: Option<PathBuf>,
}

impl ScheduledDisk {
    /// Wraps a disk. If the two directories are on different devices, only the WAL's files are scheduled.
    pub fn new(inner: Arc<dyn Disk>, scheduler: Arc<IoScheduler>, wal_root: &Path, data_dir: &Path) -> Self {
        let [wal_device, data_device] =
            [wal_root, data_dir].map(|path| path.metadata().map(|metadata| metadata.dev()).ok());
        Self {
            inner,
            scheduler,
            scheduled_directory: (wal_device != data_device).then(|| wal_root.join("wal")),
        }
    }

    fn is_scheduled(&self, path: &Path) -> bool {
        self.scheduled_directory.as_ref().is_none_or(|directory| path.starts_with(directory))
    }

    fn is_freed_in_steps(&self, path: &Path) -> bool {
        let len_max =
            if self.scheduler.is_limited() { UNSTEPPED_FREE_BYTES_MAX } else { UNLIMITED_FREE_STEP_BYTES };
        self.is_scheduled(path) && self.inner.file_len(path).is_ok_and(|len| len > len_max)
    }

    /// Frees the blocks of an unlinked file, unless a hard link or a reader still needs them. If a crash undoes the
    /// unlink, startup removes the shortened file without needing its contents.
    fn free_in_steps(&self, file: &dyn DiskFile) -> io::Result<()> {
        let mut len = if file.is_unreachable()? { file.len()? } else { 0 };
        while len > 0 {
            let permit = self.scheduler.acquire_permit(Access::Write);
            let step =
                permit.1.map_or(UNLIMITED_FREE_STEP_BYTES, |grant| grant.bytes * FREED_BYTES_PER_PERMIT_BYTE);
            // A cut within a cached page would zero its rest, which `sendfile` may have left in a socket.
            len = (len - 1) / step * step;
            file.set_len(len)?;
        }
        Ok(())
    }

    fn run_with_permit<T>(&self, path: &Path, operation: impl FnOnce(&dyn Disk, &Path) -> T) -> T {
        let _permit = self.is_scheduled(path).then(|| self.scheduler.acquire_permit(Access::Write));
        operation(&*self.inner, path)
    }
}

impl Disk for ScheduledDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let inner = self.inner.open(path, mode)?;
        Ok(match self.is_scheduled(path) {
            true => {
                let is_temporary = path.extension().is_some_and(|extension| extension == "tmp");
                Arc::new(ScheduledFile {
                    inner,
                    is_temporary,
                    scheduler: self.scheduler.clone(),
                    dirty: Mutex::default(),
                })
            }
            false => inner,
        })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.run_with_permit(path, |disk, path| disk.create_dir_all(path))
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.inner.list_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let file = self.is_freed_in_steps(path).then(|| self.inner.open(path, OpenMode::ReadWrite));
        self.run_with_permit(path, |disk, path| disk.remove_file(path))?;
        if let Some(Ok(file)) = file {
            // After an error, closing the file frees the rest.
            let _ = self.free_in_steps(&*file);
        }
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        // Only a symbolic link itself is removed, not what it points to.
        let entries =
            if path.is_symlink() { Vec::new() } else { self.inner.list_dir(path).unwrap_or_default() };
        let files = entries.iter().filter(|entry| !entry.is_dir).map(|entry| path.join(&entry.name));
        // The last call reports any error.
        files.filter(|file| self.is_freed_in_steps(file)).for_each(|file| drop(self.remove_file(&file)));
        self.run_with_permit(path, |disk, path| disk.remove_dir_all(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.run_with_permit(path, |disk, path| disk.sync_dir(path))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.inner.file_len(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.inner.free_space(path)
    }
}

struct ScheduledFile {
    inner: Arc<dyn DiskFile>,
    scheduler: Arc<IoScheduler>,
    /// Whether this is the temporary file of `replace_file`, which a retry writes again in full.
    is_temporary: bool,
    dirty: Mutex<DirtyRange>,
}

/// The writes that went into the page cache since the last sync.
#[derive(Default)]
struct DirtyRange {
    extent: Range<u64>,
    bytes: u64,
}

impl ScheduledFile {
    /// Handles a write into the page cache. The kernel would later write the pages of all files in one burst, so
    /// they go to the disk now, unless the disk is busy enough to profit from merging them. A temporary file
    /// is about to be synced anyway.
    fn on_buffered_write(&self, position: u64, len: usize) -> io::Result<()> {
        if !self.is_temporary && self.scheduler.needs_write_back(len as u64) {
            self.write_back(position, len as u64)?;
            return self.flush_if_due(len);
        }
        let mut dirty = self.dirty.lock().unwrap_or_else(PoisonError::into_inner);
        let start = if dirty.bytes == 0 { position } else { dirty.extent.start.min(position) };
        dirty.extent = start..dirty.extent.end.max(position + len as u64);
        dirty.bytes += len as u64;
        Ok(())
    }

    /// Handles a write that has reached the disk. A sync of any file flushes the whole cache of the disk.
    fn flush_if_due(&self, len: usize) -> io::Result<()> {
        match self.scheduler.needs_flush_after(len as u64) {
            true => self.inner.fdatasync().map_err(|error| self.write_back_error(error)),
            false => Ok(()),
        }
    }

    /// ORDER: Linux reports a lost page only once, so this error must not look like a full disk, which is retried.
    fn write_back_error(&self, error: io::Error) -> io::Error {
        if self.is_temporary { error } else { io::Error::other(error) }
    }

    fn read(
        &self,
        buf: &mut [u8],
        position: u64,
        read: impl Fn(&mut [u8], u64) -> io::Result<usize>,
    ) -> io::Result<usize> {
        if buf.len() < READ_BYTES_MIN {
            return read(buf, position);
        }
        for_each_chunk(&self.scheduler, Access::Read, position, buf.len(), |at, chunk| {
            read(&mut buf[chunk], at)
        })
    }
}

/// Runs `operation` on the pieces of `len` bytes at `position`, until one is short. It gets a piece's position
/// in the file and its range within `len`. Returns the number of bytes done.
fn for_each_chunk(
    scheduler: &IoScheduler,
    access: Access,
    position: u64,
    len: usize,
    mut operation: impl FnMut(u64, Range<usize>) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut done = 0;
    while done < len {
        let (permit, at) = (scheduler.acquire_permit(access), position + done as u64);
        let end = done + permit.chunk_len(at, len - done);
        done += operation(at, done..end)?;
        if done < end {
            break;
        }
    }
    Ok(done)
}

/// Returns the first `len` bytes of the slices.
fn prefix<'a>(slices: &'a [IoSlice<'_>], mut len: usize) -> Vec<&'a [u8]> {
    let take = |slice: &'a IoSlice<'_>| {
        let taken = (len > 0).then(|| &slice[..len.min(slice.len())])?;
        len -= taken.len();
        Some(taken)
    };
    slices.iter().map_while(take).collect()
}

fn total_len(slices: &[&[u8]]) -> usize {
    slices.iter().map(|slice| slice.len()).sum()
}

impl DiskFile for ScheduledFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.read(buf, position, |buf, at| self.inner.read_at(buf, at))
    }

    fn read_past_cache_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.read(buf, position, |buf, at| self.inner.read_past_cache_at(buf, at))
    }

    fn write_all_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.inner.write_all_at(buf, position)?;
        self.on_buffered_write(position, buf.len())
    }

    fn write_vectored_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.inner.write_vectored_at(slices, position)?;
        self.on_buffered_write(position, total_len(slices))
    }

    fn write_past_cache_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        let mut all: Vec<IoSlice<'_>> = slices.iter().map(|slice| IoSlice::new(slice)).collect();
        let mut rest = &mut all[..];
        let write = |at, chunk: Range<usize>| {
            self.inner.write_past_cache_at(&prefix(rest, chunk.len()), at)?;
            IoSlice::advance_slices(&mut rest, chunk.len());
            Ok(chunk.len())
        };
        for_each_chunk(&self.scheduler, Access::Write, position, total_len(slices), write)
            .and_then(|len| self.flush_if_due(len))
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner.allocate(position, len)
    }

    fn allocate_to_free_space(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner.allocate_to_free_space(position, len)
    }

    fn allocate_behind_end(&self, position: u64, len: u64) -> io::Result<()> {
        self.inner.allocate_behind_end(position, len)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.inner.set_len(len)
    }

    fn punch_hole(&self, position: u64, len: u64) -> io::Result<()> {
        let _permit = self.scheduler.acquire_permit(Access::Write);
        self.inner.punch_hole(position, len)
    }

    fn len(&self) -> io::Result<u64> {
        self.inner.len()
    }

    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        let write =
            |at, chunk: Range<usize>| self.inner.write_back(at, chunk.len() as u64).map(|()| chunk.len());
        for_each_chunk(&self.scheduler, Access::Write, position, len as usize, write)
            .map(drop)
            .map_err(|error| self.write_back_error(error))
    }

    fn fdatasync(&self) -> io::Result<()> {
        let DirtyRange { extent, bytes } =
            std::mem::take(&mut *self.dirty.lock().unwrap_or_else(PoisonError::into_inner));
        if bytes > UNSCHEDULED_SYNC_BYTES_MAX && self.scheduler.is_limited() {
            self.write_back(extent.start, extent.end - extent.start)?;
        }
        let _permit = self.scheduler.acquire_permit(Access::Write);
        self.inner.fdatasync()
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        Ok(Arc::new(ScheduledMapping { inner: self.inner.map(len)?, scheduler: self.scheduler.clone() }))
    }

    fn map_writable(&self, len: usize) -> io::Result<Box<dyn WritableMapping>> {
        self.inner.map_writable(len)
    }

    fn is_unused(&self) -> io::Result<bool> {
        self.inner.is_unused()
    }

    fn id(&self) -> io::Result<Option<FileId>> {
        self.inner.id()
    }
}

struct ScheduledMapping {
    inner: Arc<dyn Mapping>,
    scheduler: Arc<IoScheduler>,
}

impl Mapping for ScheduledMapping {
    fn len(&self) -> usize {
        self.inner.len()
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.inner.bytes(range)
    }

    fn populate(&self, range: Range<usize>) -> io::Result<()> {
        let (is_limited, allows_readahead) = {
            let window = &self.scheduler.lock().0.window;
            (window.is_limited(), window.allows_readahead())
        };
        self.inner.set_readahead(allows_readahead);
        if !is_limited || range.len() < self.resident_bytes(range.clone()) + READ_BYTES_MIN {
            return self.inner.populate(range);
        }
        let populate = |_, chunk: Range<usize>| {
            self.inner.populate(range.start + chunk.start..range.start + chunk.end).map(|()| chunk.len())
        };
        for_each_chunk(&self.scheduler, Access::Read, range.start as u64, range.len(), populate).map(drop)
    }

    fn resident_bytes(&self, range: Range<usize>) -> usize {
        self.inner.resident_bytes(range)
    }

    fn set_sendable_len(&self, len: usize) {
        self.inner.set_sendable_len(len);
    }

    fn release(&self, range: Range<usize>) {
        self.inner.release(range);
    }
}
