//! [`Disk`] implemented on the operating system's file system. Any thread may use it. Every path goes through
//! [`PinnedPath`].
//!
//! A write that bypasses the page cache uses O_DIRECT for its whole blocks, from a reused buffer, and
//! buffered writes for the bytes before and after them. Each block is written by only one of the two methods.
//! Mappings see both, because the kernel invalidates its cached copy of a block that is written with
//! O_DIRECT. If the file system lacks O_DIRECT, the write uses `RWF_DONTCACHE` (Linux 6.14), which frees
//! pages as soon as they are on disk. If that is unavailable too, it is a plain buffered write.
//!
//! Measured with `examples/write_cost.rs` (2-core virtual machine, Linux 6.18, ext4, 1 MiB writes, CPU
//! seconds per GB in the writing process):
//!
//! | | memory already in use | memory that the host must allocate |
//! |---|---|---|
//! | through the cache | 0.20–0.24 | 0.49–2.3 |
//! | `RWF_DONTCACHE` | 0.19–0.21 | 0.21–0.58 |
//! | copy to an aligned buffer, O_DIRECT | 0.16 | 0.17–0.30 |
//!
//! The first column is from two runs on an idle machine. The second is from four runs, two of them at a load
//! average above 20. It shows the cost of a growing page cache in a virtual machine that returns free memory
//! to its host (free page reporting): one page fault on the host per page. On bare metal the first column
//! applies, and the gain is small.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use memmap2::{Advice, MmapMut, MmapOptions, MmapRaw};
use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::{Errno, ReadWriteFlags};

use super::aligned::BLOCK_BYTES;
use super::origins::Registration;
use super::yielding::yield_core;
use super::{DirEntry, Disk, DiskFile, Mapping, OpenMode, PinnedPath, WritableMapping, direct};

/// Maximum number of slices per `pwritev` (`IOV_MAX` on Linux).
const SLICES_PER_WRITE_MAX: usize = 1024;
/// `RWF_DONTCACHE`, which rustix does not define yet.
const RWF_DONTCACHE: ReadWriteFlags = ReadWriteFlags::from_bits_retain(0x80);
/// The `fcntl` command that selects the signal sent when a file lease is broken. libc does not define it.
const F_SETSIG: i32 = 10;
/// Number of bytes that one `madvise` call populates. Limited so that an error or a shutdown is noticed
/// quickly.
const POPULATE_STEP_BYTES: usize = 1 << 20;
/// `MADV_WILLNEED` may ignore the part of a range that exceeds the disk's readahead size, of which this is the default.
const WILL_NEED_BYTES_MAX: usize = 128 << 10;

/// The real disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct OsDisk;

impl Disk for OsDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = fs::OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true).create(true).truncate(false);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        let writable = !matches!(mode, OpenMode::Read);
        let file = Arc::new(options.open(PinnedPath::new(path))?);
        Ok(Arc::new(OsFile { file, writable, direct: OnceLock::new() }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(PinnedPath::new(path))
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let mut entries = Vec::new();
        let path = PinnedPath::new(path);
        for entry in fs::read_dir(&path)? {
            let entry = entry?;
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir: entry.file_type()?.is_dir(),
            });
        }
        entries.sort();
        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(PinnedPath::new(from), PinnedPath::new(to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(PinnedPath::new(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(PinnedPath::new(path))
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(PinnedPath::new(path))?.sync_all()
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        PinnedPath::new(path).try_exists()
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(PinnedPath::new(path))?.len())
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        /// The files of one partition.
        const INODES_MIN: u64 = 8;
        /// ext4, XFS and tmpfs. Some others report no free inodes because they do not count them.
        const COUNTING_FILE_SYSTEMS: [rustix::fs::FsWord; 3] = [0xef53, 0x5846_5342, 0x0102_1994];
        let path = PinnedPath::new(path);
        let stat = rustix::fs::statvfs(&*path)?;
        let lacks_inodes = stat.f_files > 0
            && stat.f_favail < INODES_MIN
            && COUNTING_FILE_SYSTEMS.contains(&rustix::fs::statfs(&*path)?.f_type);
        Ok(if lacks_inodes { 0 } else { stat.f_bavail.saturating_mul(stat.f_frsize) })
    }
}

/// An open file of the operating system.
#[derive(Debug)]
pub struct OsFile {
    file: Arc<File>,
    writable: bool,
    /// A second handle of the file, opened with O_DIRECT on first use. `None` if that fails.
    direct: OnceLock<Option<File>>,
}

impl OsFile {
    fn direct(&self) -> Option<&File> {
        let open = || {
            let fd_path = format!("/proc/self/fd/{}", self.file.as_raw_fd());
            let flags = i32::try_from(OFlags::DIRECT.bits()).unwrap_or(0);
            fs::OpenOptions::new().read(true).write(self.writable).custom_flags(flags).open(fd_path).ok()
        };
        self.direct.get_or_init(open).as_ref()
    }

    /// Returns whether this is the only open handle of the file. Tests this by taking a write lease, which
    /// Linux grants only if no process has another handle or a mapping of the file.
    fn is_only_open_handle(&self) -> bool {
        let try_fcntl = |command: i32, argument: i32| {
            // SAFETY: the descriptor is open, and these commands take a number and touch no memory.
            unsafe { libc::fcntl(self.file.as_raw_fd(), command, argument) == 0 }
        };
        // If another process opens the file during the lease, this process gets a signal. The default, SIGIO,
        // would be fatal, whereas SIGURG is ignored.
        try_fcntl(F_SETSIG, libc::SIGURG)
            && try_fcntl(libc::F_SETLEASE, libc::F_WRLCK)
            && try_fcntl(libc::F_SETLEASE, libc::F_UNLCK)
    }

    /// Returns whether the file has exactly this many names, and no other handle, mapping or socket uses it.
    fn has_no_reader(&self, links: u64) -> io::Result<bool> {
        let metadata = self.file.metadata()?;
        if metadata.nlink() != links || !self.is_only_open_handle() {
            return Ok(false);
        }
        // Ask the kernel to drop the file's pages. It does not drop dirty pages, so sync first. It also keeps
        // pages that a socket still holds after `sendfile`, so any remaining page means that the file is in
        // use.
        self.file.sync_data()?;
        rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed)?;
        let len = usize::try_from(metadata.len()).map_err(|_| io::ErrorKind::OutOfMemory)?;
        Ok(len == 0 || self.map(len)?.resident_bytes(0..len) == 0)
    }

    fn write_slices(&self, slices: &[&[u8]], mut position: u64, mut flags: ReadWriteFlags) -> io::Result<()> {
        for chunk in slices.chunks(SLICES_PER_WRITE_MAX) {
            let mut owned: Vec<io::IoSlice<'_>> = chunk.iter().map(|slice| io::IoSlice::new(slice)).collect();
            let mut rest = &mut owned[..];
            io::IoSlice::advance_slices(&mut rest, 0);
            while !rest.is_empty() {
                let written = match rustix::io::pwritev2(&self.file, rest, position, flags) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => written,
                    Err(Errno::INTR) => continue,
                    // The kernel or the file system does not support the hint.
                    Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) if !flags.is_empty() => {
                        flags = ReadWriteFlags::empty();
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
                position += written as u64;
                io::IoSlice::advance_slices(&mut rest, written);
            }
        }
        Ok(())
    }
}

/// Splits the slices into the first `count` bytes and the rest.
fn split_at<'a>(slices: &[&'a [u8]], count: usize) -> (Vec<&'a [u8]>, Vec<&'a [u8]>) {
    let (mut before, mut after) = (Vec::with_capacity(slices.len()), Vec::new());
    let mut left = count;
    for slice in slices {
        let (first, second) = slice.split_at(left.min(slice.len()));
        left -= first.len();
        if !first.is_empty() {
            before.push(first);
        }
        if !second.is_empty() {
            after.push(second);
        }
    }
    (before, after)
}

impl DiskFile for OsFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        loop {
            match self.file.read_at(buf, position) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    fn read_past_cache_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let is_block_aligned =
            position.is_multiple_of(BLOCK_BYTES as u64) && buf.len().is_multiple_of(BLOCK_BYTES);
        if is_block_aligned
            && let Some(file) = self.direct()
            && let Some(count) = direct::read(file, buf, position)?
        {
            return Ok(count);
        }
        self.read_at(buf, position)
    }

    fn write_all_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.file.write_all_at(buf, position)
    }

    fn write_vectored_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.write_slices(slices, position, ReadWriteFlags::empty())
    }

    fn write_past_cache_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        let total: usize = slices.iter().map(|slice| slice.len()).sum();
        let (head, aligned_bytes) =
            direct::split_at_page_boundaries(position, total, rustix::param::page_size());
        let needs_no_copy = aligned_bytes == total && direct::is_aligned(slices);
        if (aligned_bytes >= direct::BYTES_MIN || needs_no_copy)
            && let Some(file) = self.direct()
        {
            let (before, rest) = split_at(slices, head);
            let (body, tail_slices) = split_at(&rest, aligned_bytes);
            let body_at = position + head as u64;
            if !needs_no_copy {
                yield_core();
            }
            self.write_slices(&before, position, ReadWriteFlags::empty())?;
            if !direct::write(file, &body, body_at)? {
                self.write_slices(&body, body_at, ReadWriteFlags::empty())?;
            }
            return self.write_slices(&tail_slices, body_at + aligned_bytes as u64, ReadWriteFlags::empty());
        }
        // Keep the last, partial page in the cache. The next append will soon write to it, and would
        // otherwise have to read it from the disk first.
        let partial_page_bytes = (position + total as u64) as usize % rustix::param::page_size();
        let body = total.saturating_sub(partial_page_bytes);
        let (body_slices, rest) = split_at(slices, body);
        self.write_slices(&body_slices, position, RWF_DONTCACHE)?;
        self.write_slices(&rest, position + body as u64, ReadWriteFlags::empty())
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        yield_core();
        rustix::fs::fallocate(&self.file, FallocateFlags::empty(), position, len)?;
        Ok(())
    }

    fn allocate_behind_end(&self, position: u64, len: u64) -> io::Result<()> {
        rustix::fs::fallocate(&self.file, FallocateFlags::KEEP_SIZE, position, len)?;
        Ok(())
    }

    fn punch_hole(&self, position: u64, len: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(
            &self.file,
            FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE,
            position,
            len,
        )?)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
        // SAFETY: the descriptor is open, and the call takes only numbers.
        if unsafe {
            libc::sync_file_range(self.file.as_raw_fd(), position.cast_signed(), len.cast_signed(), flags)
        } == 0
        {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        // Some sandboxes lack or forbid the call. The sync then writes everything.
        if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) { Ok(()) } else { Err(error) }
    }

    fn fdatasync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        let map = MmapOptions::new().len(len).map_raw_read_only(&self.file)?;
        let registration = Registration::new(map.as_ptr().addr(), len, &self.file);
        Ok(Arc::new(OsMapping { registration, map, has_readahead: Mutex::new(true) }))
    }

    fn is_unused(&self) -> io::Result<bool> {
        self.has_no_reader(1)
    }

    fn id(&self) -> io::Result<Option<super::FileId>> {
        Ok(Some(super::FileId::of(&self.file.metadata()?)))
    }

    fn is_unreachable(&self) -> io::Result<bool> {
        self.has_no_reader(0)
    }

    fn map_writable(&self, len: usize) -> io::Result<Box<dyn WritableMapping>> {
        Ok(Box::new(super::guarded_mapping::GuardedMapping::new(self.file.try_clone()?, len)?))
    }
}

impl WritableMapping for MmapMut {
    fn write(&mut self, bytes: &[u8], position: usize) {
        self[position..position + bytes.len()].copy_from_slice(bytes);
    }
}

/// A shared read-only mapping.
struct OsMapping {
    // ORDER: dropped before the mapping.
    registration: Registration,
    map: MmapRaw,
    /// Locked while the kernel's setting changes, so that both agree.
    has_readahead: Mutex<bool>,
}

impl OsMapping {
    fn assert_in_bounds(&self, range: &Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.map.len(), "range within the mapping");
    }
}

impl Mapping for OsMapping {
    fn set_sendable_len(&self, len: usize) {
        self.registration.set_sendable_len(len);
    }

    fn len(&self) -> usize {
        self.map.len()
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        self.assert_in_bounds(&range);
        // SAFETY: the range lies within the mapping, which lives as long as `self`. The caller guarantees
        // that these bytes of the file are written and that nothing modifies or truncates them (see the
        // trait).
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().add(range.start), range.len()) }
    }

    fn populate(&self, range: Range<usize>) -> io::Result<()> {
        self.assert_in_bounds(&range);
        let page = rustix::param::page_size();
        let mut at = range.start / page * page;
        if !*self.has_readahead.lock().unwrap_or_else(PoisonError::into_inner) {
            // Each page would otherwise be a disk read of its own. The loop below reports any error.
            for start in (at..range.end).step_by(WILL_NEED_BYTES_MAX) {
                let _ = self.map.advise_range(
                    Advice::WillNeed,
                    start,
                    WILL_NEED_BYTES_MAX.min(range.end - start),
                );
            }
        }
        while at < range.end {
            let end = range.end.min(at + POPULATE_STEP_BYTES);
            // SAFETY: the range lies within the mapping, and MADV_POPULATE_READ changes no byte of it.
            let result = unsafe {
                rustix::mm::madvise(
                    self.map.as_mut_ptr().add(at).cast(),
                    end - at,
                    rustix::mm::Advice::LinuxPopulateRead,
                )
            };
            match result {
                Ok(()) => at = end,
                Err(rustix::io::Errno::INTR | rustix::io::Errno::AGAIN) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn set_readahead(&self, is_enabled: bool) {
        let mut has_readahead = self.has_readahead.lock().unwrap_or_else(PoisonError::into_inner);
        let advice = if is_enabled { Advice::Normal } else { Advice::Random };
        if *has_readahead != is_enabled && self.map.advise(advice).is_ok() {
            *has_readahead = is_enabled;
        }
    }

    fn resident_bytes(&self, range: Range<usize>) -> usize {
        self.assert_in_bounds(&range);
        let page = rustix::param::page_size();
        let start = range.start / page * page;
        let mut residency = vec![0_u8; (range.end - start).div_ceil(page)];
        // SAFETY: the range lies within the mapping, and the output vector has one byte for each page of the
        // range.
        let result = unsafe {
            let at = self.map.as_mut_ptr().add(start).cast();
            libc::mincore(at, range.end - start, residency.as_mut_ptr())
        };
        match result {
            0 => range.len().min(residency.iter().filter(|page| **page & 1 == 1).count() * page),
            _ => range.len(),
        }
    }

    fn release(&self, range: Range<usize>) {
        self.assert_in_bounds(&range);
        let page = rustix::param::page_size();
        let start = range.start / page * page;
        // SAFETY: the range lies within a shared file mapping, so the call only drops page table entries and
        // does not change the bytes. An error changes nothing.
        let _ = unsafe {
            let at = self.map.as_mut_ptr().add(start).cast();
            rustix::mm::madvise(at, range.end - start, rustix::mm::Advice::LinuxDontNeed)
        };
    }
}
