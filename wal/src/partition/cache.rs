//! A bounded LRU cache of open segment files and mappings, shared by all partitions of the node. A node may
//! have more partitions than its limit of open files.
//!
//! Used by the helper threads that run the jobs, never by a shard, because opening and mapping block.
//! Evicting an entry closes nothing that is in use: a handle or mapping lives as long as it has a holder. A
//! mapping keeps the inode alive, so a mapped file is freed only after its last reader is done
//! (core/docs/safety.md, rule 7).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use super::direct_read::ReadBuffers;
use super::mapped::{IdleWindows, MappedLog};
use super::names::{Part, SegmentFiles};
use super::pool::SegmentPool;
use crate::disk::{Disk, DiskFile, Mapping, OpenMode};

/// Number of bytes by which the mapping of a growing segment extends beyond its end, so that it also serves
/// later reads.
const MAP_AHEAD_BYTES: u64 = 64 << 20;

/// The LRU cache. The whole process shares one through an `Arc`.
pub struct FileCache {
    state: Mutex<State>,
    capacity: usize,
    next_id: AtomicU64,
    idle: Arc<IdleWindows>,
    /// Buffers for reads that bypass the page cache.
    pub(super) buffers: Arc<ReadBuffers>,
    pub(super) pool: SegmentPool,
}

impl fmt::Debug for FileCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileCache({} open, {} at most)", self.len(), self.capacity)
    }
}

#[derive(Default)]
struct State {
    open: BTreeMap<Key, (CachedHandle, u64)>,
    by_use: BTreeMap<u64, Key>,
    uses: u64,
    /// Total cost of all entries, in descriptors.
    cost: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    segment: u64,
    slot: Slot,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Slot {
    Write(Part),
    Read(Part),
    Map,
}

impl Key {
    /// Returns the number of descriptors that this entry may use. A `.log` file is opened a second time to
    /// bypass the page cache.
    fn cost(self) -> usize {
        match self.slot {
            Slot::Write(Part::Log) | Slot::Read(Part::Log) => 2,
            _ => 1,
        }
    }
}

#[derive(Clone)]
enum CachedHandle {
    File(Arc<dyn DiskFile>),
    /// The file stays open so that mapped bytes can be sent with `sendfile`.
    Map {
        map: Arc<MappedLog>,
        _file: Arc<dyn DiskFile>,
    },
}

impl FileCache {
    /// Creates a cache that keeps at most `capacity` descriptors and mappings. Running jobs use a few more
    /// descriptors per helper thread.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        let (state, idle, buffers) = (Mutex::default(), Arc::default(), Arc::default());
        Self {
            state,
            capacity: capacity.max(1),
            next_id: AtomicU64::new(1),
            idle,
            buffers,
            pool: SegmentPool::default(),
        }
    }

    /// Returns the number of cached files and mappings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().open.len()
    }

    /// Whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes of the deleted segment files that wait to be reused. Takes no lock.
    #[must_use]
    pub fn pooled_bytes(&self) -> u64 {
        self.pool.bytes()
    }

    /// Evicts the least recently used half of the cache, to free file descriptors for other work.
    pub fn evict_half(&self) {
        let mut state = self.lock();
        let half = state.cost / 2;
        state.shrink_to(half);
    }

    /// Returns a unique id for a new segment.
    pub(super) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the file opened for writing, creating it if it is missing.
    pub(super) fn writer(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        part: Part,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.file(disk, files, part, Slot::Write(part), OpenMode::ReadWrite)
    }

    /// The file opened for reading.
    pub(super) fn reader(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        part: Part,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.file(disk, files, part, Slot::Read(part), OpenMode::Read)
    }

    /// Returns a handle for fdatasync: the cached write handle if there is one, otherwise a read handle,
    /// which cannot create a missing file.
    pub(super) fn sync_handle(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        part: Part,
    ) -> io::Result<Arc<dyn DiskFile>> {
        match self.get(Key { segment: files.id, slot: Slot::Write(part) }) {
            Some(CachedHandle::File(file)) => Ok(file),
            _ => self.reader(disk, files, part),
        }
    }

    fn file(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        part: Part,
        slot: Slot,
        mode: OpenMode,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let key = Key { segment: files.id, slot };
        if let Some(CachedHandle::File(file)) = self.get(key) {
            return Ok(file);
        }
        let is_writer = mode != OpenMode::Read;
        if is_writer {
            files.check_name(part)?;
        }
        let file = disk.open(&files.path(part), mode)?;
        check_not_replaced(files)?;
        if is_writer {
            files.track(part, &*file)?;
        }
        self.put(files, key, CachedHandle::File(Arc::clone(&file)));
        Ok(file)
    }

    /// Returns a mapping that covers at least the first `bytes` of the `.log` file. If `growing` is set, a
    /// new mapping also extends beyond that, so that it covers later appends.
    pub(super) fn map(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        bytes: u64,
        growing: bool,
    ) -> io::Result<Arc<MappedLog>> {
        let key = Key { segment: files.id, slot: Slot::Map };
        if let Some(CachedHandle::Map { map, .. }) = self.get(key)
            && map.len() as u64 >= bytes
        {
            return Ok(map);
        }
        let ahead = if growing { MAP_AHEAD_BYTES } else { 0 };
        let len = usize::try_from(bytes + ahead).map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?;
        let file = disk.open(&files.path(Part::Log), OpenMode::Read)?;
        check_not_replaced(files)?;
        let map = self.wrap_mapping(file.map(len)?);
        self.put(files, key, CachedHandle::Map { map: Arc::clone(&map), _file: file });
        Ok(map)
    }

    /// Wraps a mapping in a `MappedLog` without caching it. Its idle windows count toward the same node-wide
    /// limit as those of cached mappings.
    pub(super) fn wrap_mapping(&self, map: Arc<dyn Mapping>) -> Arc<MappedLog> {
        MappedLog::new(map, &self.idle)
    }

    /// Permanently evicts all entries of a dropped segment.
    pub(super) fn forget(&self, files: &SegmentFiles) {
        files.set_dropped();
        self.evict_segment(files);
    }

    /// Evicts all entries of a segment. Its files are reopened when they are next needed.
    pub(super) fn evict_segment(&self, files: &SegmentFiles) {
        self.evict_from(files, Slot::Write(Part::Log));
    }

    /// Like [`Self::evict_segment`], but keeps the handles for writing.
    pub(super) fn close_readers(&self, files: &SegmentFiles) {
        self.evict_from(files, Slot::Read(Part::Log));
    }

    fn evict_from(&self, files: &SegmentFiles, slot: Slot) {
        let mut state = self.lock();
        let first = Key { segment: files.id, slot };
        let last = Key { segment: files.id, slot: Slot::Map };
        let keys: Vec<Key> = state.open.range(first..=last).map(|(key, _)| *key).collect();
        for key in keys {
            state.remove(key);
        }
        drop(state);
        self.buffers.forget(files.id);
    }

    fn get(&self, key: Key) -> Option<CachedHandle> {
        let mut guard = self.lock();
        let state = &mut *guard;
        let (held, used) = state.open.get_mut(&key)?;
        state.by_use.remove(used);
        state.uses += 1;
        *used = state.uses;
        state.by_use.insert(state.uses, key);
        Some(held.clone())
    }

    fn put(&self, files: &SegmentFiles, key: Key, held: CachedHandle) {
        let mut state = self.lock();
        if files.is_dropped() {
            return;
        }
        state.remove(key);
        state.uses += 1;
        let used = state.uses;
        state.cost += key.cost();
        state.open.insert(key, (held, used));
        state.by_use.insert(used, key);
        state.shrink_to(self.capacity);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks, after opening a file, that it belongs to this segment and not to a replacement with the same name.
fn check_not_replaced(files: &SegmentFiles) -> io::Result<()> {
    if files.is_dropped() { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
}

impl State {
    fn remove(&mut self, key: Key) {
        if let Some((_, used)) = self.open.remove(&key) {
            self.by_use.remove(&used);
            self.cost -= key.cost();
        }
    }

    fn shrink_to(&mut self, cost: usize) {
        while self.cost > cost {
            let Some(oldest) = self.by_use.first_key_value().map(|(_, key)| *key) else { return };
            self.remove(oldest);
        }
    }
}
