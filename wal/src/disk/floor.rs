//! Keeps the last part of a disk's free space from the files that grow with the load, so that the node can still start and
//! delete records (core/docs/safety.md, rule 5). Any thread may use it.
//!
//! Invariant: [`FlooredDisk`] fails only calls that may also fail on a full disk, with the same kind of error, and before
//! they change anything.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::{BLOCK_BYTES, DirEntry, Disk, DiskFile, FileId, Mapping, OpenMode, WritableMapping};

/// The space of a new partition's directory and its metadata file.
const DIRECTORY_BYTES: u64 = 2 * BLOCK_BYTES as u64;

/// A write that frees space leaves only 1/N of the floor, because the space returns moments later. The short segments that
/// the WALs need may already have taken half of the floor.
const DELETION_FLOOR_DIVISOR: u64 = 8;

/// The error of an allocation that would take the free space below its floor.
#[derive(Debug, thiserror::Error)]
#[error("the remaining free space is reserved for restarts and deletions")]
struct BelowFloor;

pub(crate) fn is_below_floor(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<BelowFloor>())
}

/// Disk space that a thread is about to allocate. All shards grow at the same time when a load starts, so each must count the
/// claims of the others.
pub(crate) struct SpaceClaim {
    bytes: u64,
    /// The free space above the floor that remains after all claims.
    spare_bytes: u64,
}

static CLAIMED_BYTES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static COUNTS_OTHER_CLAIMS: Cell<bool> = const { Cell::new(true) };
}

/// Makes this thread ignore the claims of the others, for a simulation whose disks no other thread uses. Internal.
pub fn ignore_claims_of_other_threads() {
    COUNTS_OTHER_CLAIMS.set(false);
}

impl SpaceClaim {
    /// Claims space on the file system of `path`. Drop the claim once the space is allocated.
    pub(crate) fn new(disk: &dyn Disk, path: &Path, bytes: u64, floor_bytes: u64) -> io::Result<Self> {
        // ORDER: read the claims first. One that ends meanwhile is then counted twice, and never not at all.
        let other_bytes = CLAIMED_BYTES.fetch_add(bytes, Ordering::SeqCst);
        let claimed_bytes = bytes + if COUNTS_OTHER_CLAIMS.get() { other_bytes } else { 0 };
        let mut claim = Self { bytes, spare_bytes: 0 };
        // The allocation decides if the free space is unknown.
        let free_bytes = disk.free_space(path).unwrap_or(u64::MAX);
        claim.spare_bytes = free_bytes
            .checked_sub(floor_bytes + claimed_bytes)
            .ok_or_else(|| io::Error::new(io::ErrorKind::StorageFull, BelowFloor))?;
        Ok(claim)
    }
}

impl Drop for SpaceClaim {
    fn drop(&mut self) {
        CLAIMED_BYTES.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

/// A [`Disk`] that is full for partition files once its free space has fallen to a floor. Internal.
pub struct FlooredDisk(Arc<Floor>);

struct Floor {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    partitions: PathBuf,
    exempt_prefix: &'static str,
    floor_bytes: u64,
    /// Bytes that may be allocated without another measurement. At most a quarter of the floor, because the last one may be old.
    unmeasured_bytes: AtomicU64,
}

impl FlooredDisk {
    /// Wraps the disk of `data_dir`. The floor does not apply to the partitions whose name starts with `exempt_prefix`.
    pub fn new(disk: Arc<dyn Disk>, data_dir: &Path, exempt_prefix: &'static str, floor_bytes: u64) -> Self {
        Self(Arc::new(Floor {
            disk,
            data_dir: data_dir.to_owned(),
            partitions: data_dir.join(crate::shard_wal::PARTITIONS),
            exempt_prefix,
            floor_bytes,
            unmeasured_bytes: AtomicU64::new(0),
        }))
    }
}

impl Floor {
    fn applies_to(&self, path: &Path) -> bool {
        let partition = path.strip_prefix(&self.partitions).ok().and_then(|rest| rest.iter().next());
        self.floor_bytes > 0
            && partition
                .is_some_and(|name| !name.as_encoded_bytes().starts_with(self.exempt_prefix.as_bytes()))
    }

    fn claim(&self, bytes: u64) -> io::Result<Option<SpaceClaim>> {
        let take = |left: u64| left.checked_sub(bytes);
        if self.unmeasured_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            return Ok(None);
        }
        let claim = SpaceClaim::new(&*self.disk, &self.data_dir, bytes, self.floor_bytes);
        let spare_bytes = claim.as_ref().map_or(0, |claim| claim.spare_bytes);
        self.unmeasured_bytes.store(spare_bytes.min(self.floor_bytes / 4), Ordering::Relaxed);
        claim.map(Some)
    }
}

impl Disk for FlooredDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.0.disk.open(path, mode)?;
        Ok(match !matches!(mode, OpenMode::Read) && self.0.applies_to(path) {
            true => Arc::new(FlooredFile { file, floor: self.0.clone() }),
            false => file,
        })
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let Floor { disk, data_dir, floor_bytes, .. } = &*self.0;
        // New partitions stop first, with the coordinators. Thousands of them would leave no space for the records of the others.
        let claim = || SpaceClaim::new(&**disk, data_dir, DIRECTORY_BYTES, 2 * floor_bytes);
        let _claim = match self.0.applies_to(path).then(claim).transpose() {
            Err(error) if !self.exists(path)? => return Err(error),
            claim => claim,
        };
        self.0.disk.create_dir_all(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.0.disk.list_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.disk.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.disk.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.disk.remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.disk.sync_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.0.disk.exists(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        self.0.disk.file_len(path)
    }

    fn free_space(&self, path: &Path) -> io::Result<u64> {
        self.0.disk.free_space(path)
    }
}

/// A partition file. Its writes need no check, because their space is allocated first.
struct FlooredFile {
    file: Arc<dyn DiskFile>,
    floor: Arc<Floor>,
}

impl FlooredFile {
    /// As on a full disk, a range needs no space if it lies within the file or its last block.
    fn claim(&self, position: u64, len: u64, frees_space: bool) -> io::Result<Option<SpaceClaim>> {
        let [start, end] = [position, position + len].map(|at| at.next_multiple_of(BLOCK_BYTES as u64));
        match self.floor.claim(end - start) {
            Err(_) if position + len <= self.file.len()? => Ok(None),
            Err(_) if frees_space => {
                let Floor { disk, data_dir, floor_bytes, .. } = &*self.floor;
                SpaceClaim::new(&**disk, data_dir, end - start, floor_bytes / DELETION_FLOOR_DIVISOR)
                    .map(Some)
            }
            claim => claim,
        }
    }
}

impl DiskFile for FlooredFile {
    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        let _claim = self.claim(position, len, false)?;
        self.file.allocate(position, len)
    }

    fn allocate_to_free_space(&self, position: u64, len: u64) -> io::Result<()> {
        let _claim = self.claim(position, len, true)?;
        self.file.allocate(position, len)
    }

    fn allocate_behind_end(&self, position: u64, len: u64) -> io::Result<()> {
        let _claim = self.claim(position, len, false)?;
        self.file.allocate_behind_end(position, len)
    }

    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_at(buf, position)
    }

    fn read_past_cache_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_past_cache_at(buf, position)
    }

    fn write_all_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.file.write_all_at(buf, position)
    }

    fn write_vectored_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.file.write_vectored_at(slices, position)
    }

    fn write_past_cache_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.file.write_past_cache_at(slices, position)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn punch_hole(&self, position: u64, len: u64) -> io::Result<()> {
        self.file.punch_hole(position, len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        self.file.write_back(position, len)
    }

    fn fdatasync(&self) -> io::Result<()> {
        self.file.fdatasync()
    }

    fn id(&self) -> io::Result<Option<FileId>> {
        self.file.id()
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        self.file.map(len)
    }

    fn map_writable(&self, len: usize) -> io::Result<Box<dyn WritableMapping>> {
        self.file.map_writable(len)
    }

    fn is_unused(&self) -> io::Result<bool> {
        self.file.is_unused()
    }

    fn is_unreachable(&self) -> io::Result<bool> {
        self.file.is_unreachable()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::disk::sim::SimFaults;

    #[test]
    fn only_partition_files_stop_at_the_floor() {
        const FLOOR: u64 = 64 << 20;
        const STEP: u64 = 1 << 20;
        ignore_claims_of_other_threads();
        let inner = SimDisk::new(1);
        let disk = FlooredDisk::new(Arc::new(inner.clone()), Path::new("/d"), "exempt", FLOOR);
        let set_free_bytes = |bytes| {
            inner.set_faults(SimFaults { capacity: Some(inner.used_bytes() + bytes), ..SimFaults::default() })
        };
        let open = |directory: &str| {
            disk.create_dir_all(Path::new(directory))?;
            disk.open(&Path::new(directory).join("file"), OpenMode::ReadWrite)
        };
        let is_denied = |result: io::Result<()>| result.is_err_and(|error| is_below_floor(&error));
        set_free_bytes(5 * FLOOR);
        let file = open("/d/data/topic-0").unwrap();

        set_free_bytes(FLOOR + 40 * STEP);
        assert!(is_denied(open("/d/data/topic-1").map(drop)));
        let mut len = 0;
        while file.allocate(len, STEP).is_ok() {
            len += STEP;
        }
        assert_eq!(len, 40 * STEP);

        set_free_bytes(FLOOR / 3);
        assert!(is_denied(file.allocate(len, STEP)) && is_denied(file.allocate_behind_end(len, STEP)));
        assert!(is_denied(file.allocate(len, 100)));
        file.allocate_to_free_space(len, STEP + 100).expect("a deletion may use most of the floor");
        len += STEP;

        set_free_bytes(FLOOR / 8 - STEP);
        assert!(is_denied(file.allocate_to_free_space(len + 100, BLOCK_BYTES as u64)));
        file.allocate(len + 100, 100).expect("the last block has space");
        file.allocate(0, STEP).expect("the range is allocated");
        open("/d/data/exempt-0").unwrap().allocate(0, STEP).unwrap();
        open("/d/wal/0").unwrap().allocate(0, STEP).unwrap();
        open("/d/data/topic-0").expect("the directory exists");
    }
}
