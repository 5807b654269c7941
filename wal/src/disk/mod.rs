//! The disk interface of the storage code: a blocking trait with a real and a simulated implementation.
//!
//! Used by helper threads, startup and recovery, but never from a shard's event loop, because every call may
//! block. The only write that a shard issues itself, the WAL write, goes through [`uring`].
//!
//! Every implementation follows these rules:
//! - A write is durable only after [`DiskFile::fdatasync`] on any handle of the same file has returned `Ok`.
//! - Creating, renaming or removing a directory entry is durable only after [`Disk::sync_dir`] on the
//!   directory has returned `Ok`. A rename across directories needs a sync of both.
//! - After `fdatasync` or `sync_dir` fails, the state of earlier writes is unknown, and the call must not be
//!   retried (core/docs/design.md, decision 7).
//! - Every call reports a full disk as an error of kind [`io::ErrorKind::StorageFull`].

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

mod aligned;
pub(crate) mod destroy;
mod direct;
mod file_id;
pub(crate) mod floor;
mod guarded_mapping;
mod origins;
pub mod os;
mod pinned;
mod retry_on_emfile;
pub mod sim;
mod sim_file;
mod sim_names;
pub mod uring;
mod yielding;

pub use aligned::{AlignedBuffer, BLOCK_BYTES};
pub(crate) use file_id::file_replaced_error;
pub use file_id::{FileId, check_still_linked};
#[doc(hidden)]
pub use floor::{FlooredDisk, ignore_claims_of_other_threads};
pub use origins::backing_file_of;
pub use os::OsDisk;
pub(crate) use pinned::PinnedDirectory;
#[doc(hidden)]
pub use pinned::PinnedPath;
pub use retry_on_emfile::{RetryOnEmfile, is_out_of_descriptors};
pub use sim::SimDisk;
pub(crate) use yielding::copy_and_yield;

use crate::shard_wal::{WalError, WalWrite};
use crate::types::WalWriteNumber;

/// The device through which a shard's WAL task performs WAL writes. Each shard runtime has its own
/// implementation.
#[allow(async_fn_in_trait, reason = "used only within one shard")]
pub trait WalDevice {
    /// Performs one WAL write and makes it durable. Returns the number of the write, which the caller passes
    /// to `ShardWal::on_write_done`. The future must run to completion, because a dropped write may still reach
    /// the disk later.
    ///
    /// # Errors
    /// If a disk operation fails. The caller must abort the process, unless [`WalError::is_transient`] returns
    /// true, in which case the write may be retried.
    async fn write_turn(&mut self, wal_write: &WalWrite) -> Result<WalWriteNumber, WalError>;

    /// Returns whether this slot is open and still has a name, so that a write to it may be postponed. Internal.
    #[doc(hidden)]
    fn is_slot_usable(&self, _slot: u32) -> bool {
        false
    }
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading; it must exist.
    Read,
    /// For reading and writing; created if it is missing.
    ReadWrite,
    /// For reading and writing; fails with `AlreadyExists` if the file exists.
    CreateNew,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// The name without its directory. Names that are not UTF-8 are listed with replacement characters.
    pub name: String,
    /// Whether it is a directory.
    pub is_dir: bool,
}

/// A file system. Paths, including relative ones, are used as given.
pub trait Disk: Send + Sync {
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a directory and any missing parents. Not durable: see [`create_dirs_durably`].
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory, sorted.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>>;
    /// Renames a file or directory, replacing an existing file of that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Unlinks a file. Open handles and mappings stay valid.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and all its contents.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Whether there is a file or directory of this name.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Length of a file in bytes.
    fn file_len(&self, path: &Path) -> io::Result<u64>;
    /// Bytes that an unprivileged process can still write to the file system that holds `path`.
    fn free_space(&self, path: &Path) -> io::Result<u64>;
}

/// An open file. All I/O is positional: there is no cursor, and several threads may share a handle.
pub trait DiskFile: Send + Sync {
    /// Reads up to `buf.len()` bytes at `position`; 0 only at the end of the file.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize>;
    /// Writes all of `buf` at `position`, extending the file if necessary.
    fn write_all_at(&self, buf: &[u8], position: u64) -> io::Result<()>;
    /// Writes all slices, one after the other, at `position`.
    fn write_vectored_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()>;
    /// Like `write_vectored_at`, for bytes that are unlikely to be read soon: asks the kernel not to keep
    /// them in the page cache once they are on disk. This is a hint, meant for writes of a few hundred KiB.
    /// It affects neither the content nor the durability of the write.
    fn write_past_cache_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.write_vectored_at(slices, position)
    }
    /// Like [`DiskFile::read_at`], for bytes that are not cached and are unlikely to be read again soon: asks
    /// the kernel not to keep them in the page cache. This is a hint. It takes effect if `position` is a
    /// multiple of [`BLOCK_BYTES`] and `buf` consists of whole blocks of an [`AlignedBuffer`].
    fn read_past_cache_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.read_at(buf, position)
    }
    /// Reserves blocks for a range so that writes to it cannot fail on a full disk. Extends the file to the
    /// end of the range.
    fn allocate(&self, position: u64, len: u64) -> io::Result<()>;
    /// Like [`DiskFile::allocate`], for a write after which more space is freed. It may use a part of the space that a
    /// [`FlooredDisk`] keeps free. Internal.
    #[doc(hidden)]
    fn allocate_to_free_space(&self, position: u64, len: u64) -> io::Result<()> {
        self.allocate(position, len)
    }
    /// Reserves blocks for a range beyond the end of the file, without changing the file's length. Setting
    /// the length releases the blocks beyond it.
    fn allocate_behind_end(&self, position: u64, len: u64) -> io::Result<()>;
    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Frees the blocks of a range, which then reads as zeros. The file must not be mapped.
    fn punch_hole(&self, _position: u64, _len: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the length of the file in bytes.
    fn len(&self) -> io::Result<u64>;
    /// Writes the cached changes of a range to the disk, so that the next sync has less to do. This makes nothing
    /// durable, and an error counts as a failed sync.
    fn write_back(&self, _position: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }
    /// Makes everything written so far, and the length, durable.
    fn fdatasync(&self) -> io::Result<()>;

    /// Returns the file's identity, or `None` if it is not a file of the operating system.
    fn id(&self) -> io::Result<Option<FileId>> {
        Ok(None)
    }

    /// Maps the first `len` bytes for reading. `len` may exceed the file's length. Bytes written later appear
    /// in the mapping, and bytes beyond the end of the file must not be accessed until they are written.
    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>>;

    /// Maps the first `len` bytes for writing. All of them must have been written before.
    fn map_writable(&self, _len: usize) -> io::Result<Box<dyn WritableMapping>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether the file can be overwritten without affecting a reader. This requires that it has only
    /// one hard link, no other handle and no mapping, and that no socket still holds one of its pages. Drops
    /// the file's pages from the page cache.
    fn is_unused(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Returns whether the file has no name left and no other reader, as for [`DiskFile::is_unused`].
    fn is_unreachable(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether the file is empty.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `buf` from `position`. Fails with `UnexpectedEof` if the file ends first.
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        let mut done = 0;
        while done < buf.len() {
            let count = self.read_at(&mut buf[done..], position + done as u64)?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            done += count;
        }
        Ok(())
    }
}

/// A read-only memory mapping of the beginning of a file.
///
/// The file must not be truncated or hole-punched while the mapping exists (core/docs/safety.md, rule 7),
/// because that would cause a SIGBUS.
pub trait Mapping: Send + Sync {
    /// Length of the mapping in bytes.
    fn len(&self) -> usize;
    /// Returns the bytes of a range. The caller guarantees that the whole range has been written, and that
    /// nothing writes to it while the slice exists. This holds for partition files because they are
    /// append-only.
    ///
    /// # Panics
    /// If the range is not within the mapping.
    fn bytes(&self, range: Range<usize>) -> &[u8];
    /// Loads the pages of a range into memory, blocking. An unreadable sector or a range beyond the end of
    /// the file is reported as an error here, instead of as a SIGBUS on access.
    fn populate(&self, range: Range<usize>) -> io::Result<()>;
    /// Returns approximately how many bytes of a range are in memory, or the length of the range if the
    /// kernel does not report it.
    fn resident_bytes(&self, range: Range<usize>) -> usize;
    /// Releases the pages of a range that currently has no reader, so that they do not count as this
    /// process's memory. A later read loads them again.
    fn release(&self, range: Range<usize>);

    /// Sets whether [`Self::populate`] may also start to read the pages around its range, as it does by default.
    fn set_readahead(&self, _is_enabled: bool) {}

    /// Sets how many bytes from the start may be sent with `sendfile`. By default, all may.
    #[doc(hidden)]
    fn set_sendable_len(&self, _len: usize) {}

    /// Whether the mapping is empty.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A shared writable mapping of the beginning of a file. Its content survives a process crash, but not a
/// power failure.
pub trait WritableMapping: Send + std::fmt::Debug {
    /// Copies `bytes` to `position`, without a system call.
    ///
    /// # Panics
    /// If the destination range is not within the mapping.
    fn write(&mut self, bytes: &[u8], position: usize);

    /// Like [`Self::write`], but returns false if the file system rejects the store. The range is then undefined.
    fn try_write(&mut self, bytes: &[u8], position: usize) -> bool {
        self.write(bytes, position);
        true
    }
}

/// Durably creates `path` and any missing parents. The parent of each new directory is synced, from the top
/// down.
pub fn create_dirs_durably(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    let mut at = Some(path);
    while let Some(directory) = at {
        if directory.as_os_str().is_empty() || disk.exists(directory)? {
            break;
        }
        missing.push(directory);
        at = directory.parent();
    }
    disk.create_dir_all(path)?;
    for directory in missing.iter().rev() {
        sync_parent(disk, directory)?;
    }
    Ok(())
}

/// Makes the entries of a directory durable, as well as the directory's own entry in its parent. A killed
/// process may have left entries that are not durable. A power failure would lose those entries, and with
/// them all data written to their files.
pub fn sync_dir_and_parent(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    disk.sync_dir(directory)?;
    sync_parent(disk, directory)
}

/// Makes the directory entry of `path` durable by syncing its parent directory.
pub fn sync_parent(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => disk.sync_dir(parent),
        _ => disk.sync_dir(Path::new(".")),
    }
}

/// Atomically replaces the file `path` with `contents`: a crash leaves either the complete old file or the
/// complete new one.
///
/// The new contents are first written to `<name>.tmp` in the same directory. A crash may leave that file
/// behind.
pub fn replace_file(disk: &dyn Disk, path: &Path, contents: &[u8]) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(".tmp");
    let temporary = Path::new(&temporary);
    let file = disk.open(temporary, OpenMode::ReadWrite)?;
    file.set_len(0)?;
    file.write_all_at(contents, 0)?;
    // ORDER: the contents are durable before the rename, and the rename is durable before the caller
    // continues.
    file.fdatasync()?;
    disk.rename(temporary, path)?;
    sync_parent(disk, path)
}

/// Reads a whole file, refusing one longer than `limit` bytes with `InvalidData`.
pub fn read_file(disk: &dyn Disk, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let len = usize::try_from(file.len()?).ok().filter(|&len| len <= limit).ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidData, format!("{} is longer than {limit} bytes", path.display()))
    })?;
    let mut contents = vec![0; len];
    file.read_exact_at(&mut contents, 0)?;
    Ok(contents)
}

/// Returns whether a read failed because of the data or the device, rather than the process's environment.
#[must_use]
pub fn is_unreadable_data(error: &io::Error) -> bool {
    use rustix::io::Errno;
    match Errno::from_io_error(error) {
        // File systems report a failed checksum with the second and third code, and a mapping gives the last two.
        Some(code) => {
            [Errno::IO, Errno::BADMSG, Errno::UCLEAN, Errno::FAULT, Errno::HWPOISON].contains(&code)
        }
        None => matches!(
            error.kind(),
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::Other
        ),
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::disk::*;
