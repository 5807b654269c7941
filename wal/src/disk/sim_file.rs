//! A file of the simulated disk: its contents as the process sees them, and the contents that would survive a
//! crash.
//!
//! Owned by the [`SimDisk`] that has a directory entry for it. An open handle keeps an
//! unlinked file alive.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use memmap2::{MmapOptions, MmapRaw};
use rand::Rng;
use rand::rngs::SmallRng;

use super::sim::{CrashPolicy, SimDisk, State, Step};
use super::{DiskFile, Mapping, WritableMapping};

/// Number of bytes that a disk writes atomically.
pub(super) const SECTOR_BYTES: usize = 512;

pub(super) struct Content {
    pub(super) data: Vec<u8>,
    /// The durable contents of each sector that has unsynced writes.
    durable_sectors: BTreeMap<usize, [u8; SECTOR_BYTES]>,
    durable_len: usize,
    /// Position up to which disk space is reserved for the file.
    reserved_to: usize,
    mappings: Vec<Weak<SimMapping>>,
}

pub(super) struct Inode(Mutex<Content>);

impl Inode {
    pub(super) fn of(data: Vec<u8>) -> Self {
        let durable_len = data.len();
        let (durable_sectors, mappings) = (BTreeMap::new(), Vec::new());
        Self(Mutex::new(Content { data, durable_sectors, durable_len, reserved_to: 0, mappings }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Content> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the file that survives a crash, and the number of lost sectors.
    pub(super) fn crash(&self, crash_policy: CrashPolicy, rng: &mut SmallRng) -> (Inode, u64) {
        let content = self.lock();
        let mut data = content.data.clone();
        let keep_len = match crash_policy {
            CrashPolicy::All => true,
            CrashPolicy::SyncedOnly => false,
            CrashPolicy::Random => rng.random_bool(0.5),
        };
        if !keep_len {
            set_len(&mut data, content.durable_len);
        }
        let mut lost_sectors = 0;
        // A third of the random crashes keep a prefix of the sectors, as a disk that writes in order would.
        let in_order = rng.random_range(0..3) == 0;
        let surviving_prefix_len = rng.random_range(0..=content.durable_sectors.len());
        for (number, (sector, durable_bytes)) in content.durable_sectors.iter().enumerate() {
            let keep = match crash_policy {
                CrashPolicy::All => true,
                CrashPolicy::SyncedOnly => false,
                CrashPolicy::Random if in_order => number < surviving_prefix_len,
                CrashPolicy::Random => rng.random_bool(0.5),
            };
            if !keep {
                lost_sectors += 1;
                let start = sector * SECTOR_BYTES;
                let end = data.len().min(start + SECTOR_BYTES);
                if start < end {
                    data[start..end].copy_from_slice(&durable_bytes[..end - start]);
                }
            }
        }
        (Inode::of(data), lost_sectors)
    }
}

impl Content {
    /// Returns the number of bytes that the file occupies, including reserved space.
    pub(super) fn allocated_bytes(&self) -> usize {
        self.data.len().max(self.reserved_to)
    }

    fn save_durable_sectors(&mut self, range: Range<usize>) {
        for sector in range.start / SECTOR_BYTES..range.end.div_ceil(SECTOR_BYTES) {
            let start = sector * SECTOR_BYTES;
            let data = &self.data;
            self.durable_sectors.entry(sector).or_insert_with(|| {
                let mut old = [0; SECTOR_BYTES];
                let end = data.len().min(start + SECTOR_BYTES);
                if start < end {
                    old[..end - start].copy_from_slice(&data[start..end]);
                }
                old
            });
        }
    }

    fn write(&mut self, bytes: &[u8], position: usize) {
        let end = position + bytes.len();
        self.save_durable_sectors(position..end);
        if self.data.len() < end {
            set_len(&mut self.data, end);
        }
        self.data[position..end].copy_from_slice(bytes);
        self.mappings.retain(|mapping| match mapping.upgrade() {
            Some(mapping) => {
                mapping.copy_in(bytes, position);
                true
            }
            None => false,
        });
    }

    fn resize(&mut self, len: usize) {
        if len < self.data.len() {
            self.save_durable_sectors(len..self.data.len());
        }
        set_len(&mut self.data, len);
    }
}

/// Truncates `data` or extends it with zeros. The zeros are appended in one copy, because `Vec::resize`
/// writes byte by byte in an unoptimized build.
fn set_len(data: &mut Vec<u8>, len: usize) {
    data.truncate(len);
    data.extend_from_slice(&vec![0; len - data.len()]);
}

/// An open file of the simulated disk.
pub(super) struct SimFile {
    pub(super) disk: SimDisk,
    pub(super) inode: Arc<Inode>,
    pub(super) writable: bool,
}

impl SimFile {
    fn check_writable(&self) -> io::Result<()> {
        if self.writable { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EBADF)) }
    }

    /// Counts an allocation as a write step, and reserves the additional disk space that the file needs to
    /// reach `end`.
    fn begin_allocation(&self, end: u64) -> io::Result<(MutexGuard<'_, State>, usize)> {
        self.check_writable()?;
        let end = to_usize(end)?;
        let mut state = self.disk.lock();
        let growth = end.saturating_sub(self.inode.lock().allocated_bytes());
        state.check_space(growth as u64)?;
        state.step(&Step::Write)?;
        Ok((state, end))
    }
}

fn to_usize(number: u64) -> io::Result<usize> {
    // The file is held in memory, so a position of 1 TiB or more must be a bug in the caller.
    usize::try_from(number)
        .ok()
        .filter(|&number| number < 1 << 40)
        .ok_or_else(|| io::Error::from_raw_os_error(libc::EFBIG))
}

impl DiskFile for SimFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut state = self.disk.lock();
        state.step(&Step::Read)?;
        let content = self.inode.lock();
        let start = to_usize(position)?.min(content.data.len());
        let count = buf.len().min(content.data.len() - start);
        buf[..count].copy_from_slice(&content.data[start..start + count]);
        let probability = state.faults.bit_flip;
        if count > 0 && probability > 0.0 && state.rng.random_bool(probability) {
            state.counts.bit_flips += 1;
            let at = state.rng.random_range(0..count);
            buf[at] ^= 1 << state.rng.random_range(0..8);
        }
        Ok(count)
    }

    fn write_all_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.write_vectored_at(&[buf], position)
    }

    fn write_vectored_at(&self, slices: &[&[u8]], position: u64) -> io::Result<()> {
        self.check_writable()?;
        let total: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut at = to_usize(position)?;
        let mut state = self.disk.lock();
        let (old_len, allocated_len) = {
            let content = self.inode.lock();
            (content.data.len(), content.allocated_bytes())
        };
        let growth = (at + total).saturating_sub(allocated_len);
        if !state.faults.copy_on_write {
            state.check_space(growth as u64)?;
        } else if let Err(error) = state.check_space(total as u64) {
            let old_sectors = old_len.saturating_sub(at).min(total) / SECTOR_BYTES;
            let written_len = state.rng.random_range(0..=old_sectors) * SECTOR_BYTES;
            if written_len > 0 {
                self.inode.lock().write(&slices.concat()[..written_len], at);
            }
            return Err(error);
        }
        state.step(&Step::Write)?;
        let mut content = self.inode.lock();
        for slice in slices {
            content.write(slice, at);
            at += slice.len();
        }
        state.check_not_crashed()
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        let (state, end) = self.begin_allocation(position + len)?;
        let mut content = self.inode.lock();
        let new_len = content.data.len().max(end);
        content.resize(new_len);
        state.check_not_crashed()
    }

    fn allocate_behind_end(&self, position: u64, len: u64) -> io::Result<()> {
        let (state, end) = self.begin_allocation(position + len)?;
        let mut content = self.inode.lock();
        content.reserved_to = content.reserved_to.max(end);
        state.check_not_crashed()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_writable()?;
        let mut state = self.disk.lock();
        state.step(&Step::Write)?;
        let mut content = self.inode.lock();
        content.reserved_to = 0;
        content.resize(to_usize(len)?);
        drop(content);
        state.check_not_crashed()
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.lock().step(&Step::Read)?;
        Ok(self.inode.lock().data.len() as u64)
    }

    fn fdatasync(&self) -> io::Result<()> {
        let mut state = self.disk.lock();
        state.step(&Step::Sync)?;
        state.check_not_crashed()?;
        let mut content = self.inode.lock();
        content.durable_sectors.clear();
        content.durable_len = content.data.len();
        Ok(())
    }

    fn map(&self, len: usize) -> io::Result<Arc<dyn Mapping>> {
        self.disk.lock().step(&Step::Read)?;
        let map = MmapOptions::new().len(len).map_anon()?;
        let mapping = Arc::new(SimMapping {
            map: map.into(),
            disk: self.disk.clone(),
            inode: Arc::downgrade(&self.inode),
        });
        let mut content = self.inode.lock();
        mapping.copy_in(&content.data, 0);
        content.mappings.push(Arc::downgrade(&mapping));
        Ok(mapping)
    }

    fn is_unused(&self) -> io::Result<bool> {
        Ok(self.inode.lock().mappings.iter().all(|mapping| mapping.strong_count() == 0))
    }

    fn map_writable(&self, len: usize) -> io::Result<Box<dyn WritableMapping>> {
        self.check_writable()?;
        self.disk.lock().step(&Step::Read)?;
        Ok(Box::new(SimWritableMapping { inode: self.inode.clone(), len }))
    }
}

/// A writable mapping whose stores become unsynced writes to the file. They do not count as steps and never
/// fail.
struct SimWritableMapping {
    inode: Arc<Inode>,
    len: usize,
}

impl std::fmt::Debug for SimWritableMapping {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "a writable mapping of {} bytes", self.len)
    }
}

impl WritableMapping for SimWritableMapping {
    fn write(&mut self, bytes: &[u8], position: usize) {
        assert!(position + bytes.len() <= self.len, "range within the mapping");
        self.inode.lock().write(bytes, position);
    }
}

/// A mapping in anonymous memory; writes to the file are copied into it as they happen.
struct SimMapping {
    map: MmapRaw,
    disk: SimDisk,
    inode: Weak<Inode>,
}

impl SimMapping {
    fn copy_in(&self, bytes: &[u8], position: usize) {
        if position >= self.map.len() {
            return;
        }
        let count = bytes.len().min(self.map.len() - position);
        // SAFETY: the target lies within the anonymous mapping that `self` owns. Readers guarantee that no
        // slice of these bytes exists, because they access only bytes that were already written (see
        // `Mapping::bytes`).
        unsafe {
            std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.map.as_mut_ptr().add(position), count);
        }
    }
}

impl Mapping for SimMapping {
    fn len(&self) -> usize {
        self.map.len()
    }

    fn bytes(&self, range: Range<usize>) -> &[u8] {
        assert!(range.start <= range.end && range.end <= self.map.len(), "range within the mapping");
        // SAFETY: the range lies within the mapping, which lives as long as `self`. The caller guarantees
        // that nothing writes to the range.
        unsafe { std::slice::from_raw_parts(self.map.as_ptr().add(range.start), range.len()) }
    }

    fn populate(&self, range: Range<usize>) -> io::Result<()> {
        assert!(range.start <= range.end && range.end <= self.map.len(), "range within the mapping");
        self.disk.lock().step(&Step::Read)?;
        // An unlinked file stays mapped; its length no longer matters.
        let page = rustix::param::page_size();
        let readable = self.inode.upgrade().map_or(usize::MAX, |inode| {
            let content = inode.lock();
            content.data.len().next_multiple_of(page)
        });
        if range.end > readable {
            return Err(io::Error::from_raw_os_error(libc::EFAULT));
        }
        Ok(())
    }

    /// Always 0, so that every read that can bypass the page cache does so.
    fn resident_bytes(&self, range: Range<usize>) -> usize {
        assert!(range.start <= range.end && range.end <= self.map.len(), "range within the mapping");
        0
    }

    fn release(&self, range: Range<usize>) {
        assert!(range.start <= range.end && range.end <= self.map.len(), "range within the mapping");
    }
}
