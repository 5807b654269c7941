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
use super::names::{SegmentFileKind, SegmentFiles};
use super::pool::SegmentPool;
use super::read_cache::ReadCache;
use crate::disk::{Disk, DiskFile, Mapping, OpenMode};

/// Number of bytes by which the mapping of a growing segment extends beyond its end, so that it also serves
/// later reads.
const MAP_AHEAD_BYTES: u64 = 64 << 20;

/// The LRU cache. The whole process shares one through an `Arc`.
pub struct FileCache {
    state: Mutex<State>,
    capacity: usize,
    next_id: AtomicU64,
    idle_windows: Arc<IdleWindows>,
    /// Buffers for reads that bypass the page cache.
    pub(super) buffers: Arc<ReadBuffers>,
    pub(super) pool: SegmentPool,
    read_cache: Arc<ReadCache>,
}

impl fmt::Debug for FileCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileCache({} open, {} at most)", self.len(), self.capacity)
    }
}

#[derive(Default)]
struct State {
    entries: BTreeMap<Key, (CachedHandle, u64)>,
    lru_order: BTreeMap<u64, Key>,
    access_counter: u64,
    /// Total cost of all entries, in descriptors.
    descriptor_count: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    segment: u64,
    kind: HandleKind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum HandleKind {
    Write(SegmentFileKind),
    Read(SegmentFileKind),
    Map,
}

impl Key {
    /// Returns the number of descriptors that this entry may use. A `.log` file is opened a second time to
    /// bypass the page cache.
    fn descriptor_count(self) -> usize {
        match self.kind {
            HandleKind::Write(SegmentFileKind::Log) | HandleKind::Read(SegmentFileKind::Log) => 2,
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
            idle_windows: idle,
            buffers,
            pool: SegmentPool::default(),
            read_cache: Arc::default(),
        }
    }

    /// Returns the number of cached files and mappings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().entries.len()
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

    /// Returns the node's read cache.
    #[doc(hidden)]
    #[must_use]
    pub fn read_cache(&self) -> &Arc<ReadCache> {
        &self.read_cache
    }

    /// Evicts the least recently used half of the cache, to free file descriptors for other work.
    pub fn evict_half(&self) {
        let mut state = self.lock();
        let half = state.descriptor_count / 2;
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
        file_kind: SegmentFileKind,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.file(disk, files, file_kind, HandleKind::Write(file_kind), OpenMode::ReadWrite)
    }

    /// The file opened for reading.
    pub(super) fn reader(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        file_kind: SegmentFileKind,
    ) -> io::Result<Arc<dyn DiskFile>> {
        self.file(disk, files, file_kind, HandleKind::Read(file_kind), OpenMode::Read)
    }

    /// Returns a handle for fdatasync: the cached write handle if there is one, otherwise a read handle,
    /// which cannot create a missing file.
    pub(super) fn sync_handle(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        file_kind: SegmentFileKind,
    ) -> io::Result<Arc<dyn DiskFile>> {
        match self.get(Key { segment: files.id, kind: HandleKind::Write(file_kind) }) {
            Some(CachedHandle::File(file)) => Ok(file),
            _ => self.reader(disk, files, file_kind),
        }
    }

    fn file(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        file_kind: SegmentFileKind,
        kind: HandleKind,
        mode: OpenMode,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let key = Key { segment: files.id, kind };
        if let Some(CachedHandle::File(file)) = self.get(key) {
            return Ok(file);
        }
        let is_writer = mode != OpenMode::Read;
        if is_writer {
            files.check_file_id(file_kind)?;
        }
        let file = disk.open(&files.path(file_kind), mode)?;
        check_not_replaced(files)?;
        if is_writer {
            files.record_file_id(file_kind, &*file)?;
        }
        self.put(files, key, CachedHandle::File(Arc::clone(&file)));
        Ok(file)
    }

    /// Returns a mapping that covers at least the first `bytes` of the `.log` file. If `is_growing` is set, a
    /// new mapping also extends beyond that, so that it covers later appends.
    pub(super) fn map(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        bytes: u64,
        is_growing: bool,
    ) -> io::Result<Arc<MappedLog>> {
        let key = Key { segment: files.id, kind: HandleKind::Map };
        if let Some(CachedHandle::Map { map, .. }) = self.get(key)
            && map.len() as u64 >= bytes
        {
            return Ok(map);
        }
        let extra_bytes = if is_growing { MAP_AHEAD_BYTES } else { 0 };
        let len =
            usize::try_from(bytes + extra_bytes).map_err(|_| io::Error::from(io::ErrorKind::OutOfMemory))?;
        let file = disk.open(&files.path(SegmentFileKind::Log), OpenMode::Read)?;
        check_not_replaced(files)?;
        let map = self.wrap_mapping(file.map(len)?);
        self.put(files, key, CachedHandle::Map { map: Arc::clone(&map), _file: file });
        Ok(map)
    }

    /// Wraps a mapping in a `MappedLog` without caching it. Its idle windows count toward the same node-wide
    /// limit as those of cached mappings.
    pub(super) fn wrap_mapping(&self, map: Arc<dyn Mapping>) -> Arc<MappedLog> {
        MappedLog::new(map, &self.idle_windows)
    }

    /// Permanently evicts all entries of a dropped segment.
    pub(super) fn drop_segment(&self, files: &SegmentFiles) {
        files.set_dropped();
        self.evict_segment(files);
        self.read_cache.discard(files.id);
    }

    /// Evicts all entries of a segment. Its files are reopened when they are next needed.
    pub(super) fn evict_segment(&self, files: &SegmentFiles) {
        self.evict_from(files, HandleKind::Write(SegmentFileKind::Log));
    }

    /// Like [`Self::evict_segment`], but keeps the handles for writing.
    pub(super) fn close_readers(&self, files: &SegmentFiles) {
        self.evict_from(files, HandleKind::Read(SegmentFileKind::Log));
    }

    fn evict_from(&self, files: &SegmentFiles, kind: HandleKind) {
        let mut state = self.lock();
        let first = Key { segment: files.id, kind };
        let last = Key { segment: files.id, kind: HandleKind::Map };
        let keys: Vec<Key> = state.entries.range(first..=last).map(|(key, _)| *key).collect();
        for key in keys {
            state.remove(key);
        }
        drop(state);
        self.buffers.discard_read_ahead(files.id);
    }

    fn get(&self, key: Key) -> Option<CachedHandle> {
        let mut guard = self.lock();
        let state = &mut *guard;
        let (handle, last_access) = state.entries.get_mut(&key)?;
        state.lru_order.remove(last_access);
        state.access_counter += 1;
        *last_access = state.access_counter;
        state.lru_order.insert(state.access_counter, key);
        Some(handle.clone())
    }

    fn put(&self, files: &SegmentFiles, key: Key, handle: CachedHandle) {
        let mut state = self.lock();
        if files.is_dropped() {
            return;
        }
        state.remove(key);
        state.access_counter += 1;
        let last_access = state.access_counter;
        state.descriptor_count += key.descriptor_count();
        state.entries.insert(key, (handle, last_access));
        state.lru_order.insert(last_access, key);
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
        if let Some((_, last_access)) = self.entries.remove(&key) {
            self.lru_order.remove(&last_access);
            self.descriptor_count -= key.descriptor_count();
        }
    }

    fn shrink_to(&mut self, descriptors_max: usize) {
        while self.descriptor_count > descriptors_max {
            let Some(oldest) = self.lru_order.first_key_value().map(|(_, key)| *key) else { return };
            self.remove(oldest);
        }
    }
}
