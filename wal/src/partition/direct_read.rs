//! Large reads that bypass the page cache, for data that is not cached. They use reusable buffers, which
//! avoids allocating cache pages and filling page tables.
//!
//! Each read fetches more than was requested. The extra bytes (a *read-ahead chunk*) stay in the buffer for
//! the next sequential read. The node keeps a limited number of these chunks. If more partitions than that
//! are being read alternately, a read fetches only what was requested.
//!
//! Usually a range is read once, by one lagging consumer or follower. A read goes through the page cache instead
//! in these cases:
//! - Consumers have read the range twice ([`UncachedReadTracker`]). It is then cached for later readers. With two
//!   readers, allocating the cache pages costs more than it saves; with three readers, it breaks even.
//! - The bytes are already in the page cache. They are read through their mapping.
//! - All buffers are in use. A slow client holds a buffer until its response is sent.
//! - The disk read fails. Reading through the mapping then identifies the unreadable bytes.
//!
//! Used by helper threads. A buffer is returned by whichever thread drops its last slice.
//!
//! Measured on a 2-core virtual machine (Linux 6.18, ext4, a disk that reads 2 GB/s), with two native
//! consumers of six partitions and 1 KiB records in 64 KiB batches. The table shows the broker's CPU seconds
//! per GB and the consumers' throughput:
//!
//! | | through the page cache | bypassing the page cache |
//! |---|---|---|
//! | data not in memory | 1.2–1.3 s/GB, 710–780 MB/s | 0.35–0.45 s/GB, 1,550–2,050 MB/s |
//! | data in the page cache | 0.48–0.58 s/GB, 2,100–2,500 MB/s | (never bypassed) |
//!
//! Using normal pages instead of huge pages and reading 1 MiB at a time costs a third more.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use bytes::Bytes;

use super::mapped::MappedLog;
use crate::batch::peek;
use crate::disk::{AlignedBuffer, BLOCK_BYTES, DiskFile};

/// Minimum size of a read that bypasses the page cache. For a smaller read, waiting for the disk costs more
/// than allocating the pages, and the page cache also loads the data that follows.
pub(super) const UNCACHED_READ_BYTES_MIN: usize = 256 << 10;
/// Size of one disk read, including the padding to block boundaries at both ends: one huge page on most
/// machines.
const BUFFER_BYTES: usize = 2 << 20;
/// Maximum number of buffers in use at a time, across all partitions of the node.
const BUFFERS_MAX: usize = 32;
/// Maximum number of free buffers to keep when no buffer is in use. As long as any buffer is in use, all free
/// buffers are kept, because the kernel must zero a new buffer, and that is a third of the cost of a read.
const IDLE_BUFFERS_MAX: usize = 4;
/// Maximum number of read-ahead chunks waiting to be requested, across all partitions of the node.
const READ_AHEAD_CHUNKS_MAX: usize = 8;
/// Number of other reads after which an unrequested read-ahead chunk may be discarded.
const READ_AHEAD_AGE_READS_MAX: u64 = 64;
/// Size of the units that [`UncachedReadTracker`] tracks, with two bits each.
const UNIT_BYTES: usize = 64 << 10;
/// Number of units that one `u64` word tracks.
const UNITS_PER_WORD: usize = 32;

/// Tracks how often each part of a file has been read bypassing the page cache since the file was mapped:
/// never, once or more than once.
#[derive(Default)]
pub(super) struct UncachedReadTracker(OnceLock<Box<[AtomicU64]>>);

impl UncachedReadTracker {
    /// Records a read of `range` in a file of `file_bytes` bytes.
    pub(super) fn record_read(&self, range: &Range<u64>, file_bytes: usize) {
        let words = self.0.get_or_init(|| {
            let words = file_bytes.div_ceil(UNIT_BYTES).div_ceil(UNITS_PER_WORD);
            (0..words).map(|_| AtomicU64::new(0)).collect()
        });
        for (word, read_once_bit) in units(range) {
            if let Some(word) = words.get(word) {
                let before = word.fetch_or(read_once_bit, Ordering::Relaxed);
                word.fetch_or((before & read_once_bit) << 1, Ordering::Relaxed);
            }
        }
    }

    /// Whether most of a range has already been read more than once.
    fn is_hot(&self, range: &Range<u64>) -> bool {
        let Some(words) = self.0.get() else { return false };
        let is_hot_unit = |(word, read_once_bit): &(usize, u64)| {
            words.get(*word).is_some_and(|word| word.load(Ordering::Relaxed) & (read_once_bit << 1) != 0)
        };
        units(range).filter(is_hot_unit).count() * 2 > units(range).count()
    }
}

/// Returns the word index and the "read once" bit of each unit that begins in a range. Units that begin
/// before the range are excluded, so two consecutive reads share no unit.
fn units(range: &Range<u64>) -> impl Iterator<Item = (usize, u64)> + use<> {
    let unit = |position: u64| (position as usize).div_ceil(UNIT_BYTES);
    (unit(range.start)..unit(range.end)).map(|unit| (unit / UNITS_PER_WORD, 1 << (unit % UNITS_PER_WORD * 2)))
}

/// The read buffers of a node.
#[derive(Default)]
pub(super) struct ReadBuffers {
    free: Mutex<Vec<AlignedBuffer>>,
    in_use: AtomicUsize,
    read_ahead: Mutex<ReadAhead>,
}

/// The read-ahead chunks that are waiting to be requested.
#[derive(Default)]
struct ReadAhead {
    /// The chunks, oldest first.
    chunks: Vec<ReadAheadChunk>,
    /// Number of reads so far.
    read_count: u64,
}

struct ReadAheadChunk {
    segment_id: u64,
    /// The value of the read counter when this chunk was read.
    created_at_read: u64,
    loaded: LoadedRange,
}

impl ReadAhead {
    /// Removes and returns the oldest chunk if it has waited for more than `max_age_reads` reads.
    fn evict_oldest(&mut self, max_age_reads: u64) -> Option<ReadAheadChunk> {
        let oldest = self.chunks.first()?;
        (oldest.created_at_read + max_age_reads < self.read_count).then(|| self.chunks.remove(0))
    }
}

/// A buffer that is in use.
struct PooledBuffer {
    /// `Some` until the value is dropped.
    buffer: Option<AlignedBuffer>,
    pool: Arc<ReadBuffers>,
}

/// Bytes of a file that were read bypassing the page cache.
#[derive(Clone)]
pub(super) struct LoadedRange {
    /// The position of the bytes in the file.
    pub(super) range: Range<u64>,
    pub(super) bytes: Bytes,
}

impl ReadBuffers {
    /// Returns the number of buffers in use.
    #[cfg(test)]
    pub(super) fn in_use(&self) -> usize {
        self.in_use.load(Ordering::Relaxed)
    }

    fn acquire(self: &Arc<Self>) -> Option<PooledBuffer> {
        let has_capacity = |in_use_count| (in_use_count < BUFFERS_MAX).then_some(in_use_count + 1);
        self.in_use.try_update(Ordering::Relaxed, Ordering::Relaxed, has_capacity).ok()?;
        let mut pooled = PooledBuffer { buffer: lock(&self.free).pop(), pool: Arc::clone(self) };
        if pooled.buffer.is_none() {
            pooled.buffer = Some(AlignedBuffer::new(BUFFER_BYTES).ok()?);
        }
        Some(pooled)
    }

    /// Returns a buffer for a read. If all are in use, reclaims one from a read-ahead chunk that has waited
    /// too long.
    fn acquire_for_read(self: &Arc<Self>) -> Option<PooledBuffer> {
        self.acquire().or_else(|| {
            let evicted = lock(&self.read_ahead).evict_oldest(READ_AHEAD_AGE_READS_MAX);
            drop(evicted?);
            self.acquire()
        })
    }

    /// Counts a read, and returns whether another read-ahead chunk can be kept.
    fn count_read_and_check_read_ahead(&self) -> bool {
        let mut read_ahead = lock(&self.read_ahead);
        read_ahead.read_count += 1;
        let evicted = if read_ahead.chunks.len() < READ_AHEAD_CHUNKS_MAX {
            None
        } else {
            read_ahead.evict_oldest(READ_AHEAD_AGE_READS_MAX)
        };
        let has_capacity = read_ahead.chunks.len() < READ_AHEAD_CHUNKS_MAX;
        // Unlock first, because returning a buffer takes another lock.
        drop(read_ahead);
        drop(evicted);
        has_capacity
    }

    /// Returns the read-ahead bytes at the start of `wanted`, if there are enough to be worth using. A chunk
    /// that extends beyond `wanted` is kept.
    fn take_read_ahead(&self, segment: u64, wanted: &Range<u64>) -> Option<LoadedRange> {
        let mut read_ahead = lock(&self.read_ahead);
        let index = read_ahead.chunks.iter().position(|chunk| {
            let range = &chunk.loaded.range;
            let end = range.end.min(wanted.end);
            let available_bytes = end.saturating_sub(wanted.start);
            // A first batch that the chunk cuts off would be read through the page cache.
            let has_batch = || {
                let header = peek(&chunk.loaded.bytes[(wanted.start - range.start) as usize..]);
                header.map_or(0, |info| info.size_bytes).max(UNCACHED_READ_BYTES_MIN) as u64
                    <= available_bytes
            };
            chunk.segment_id == segment && range.contains(&wanted.start) && (end == wanted.end || has_batch())
        })?;
        let loaded = read_ahead.chunks[index].loaded.clone();
        if loaded.range.end <= wanted.end {
            read_ahead.chunks.remove(index);
        }
        Some(loaded)
    }

    fn store_read_ahead(&self, segment: u64, loaded: LoadedRange) {
        let mut read_ahead = lock(&self.read_ahead);
        let is_superseded = |chunk: &mut ReadAheadChunk| {
            chunk.segment_id == segment && chunk.loaded.range.contains(&loaded.range.start)
        };
        let mut evicted: Vec<_> = read_ahead.chunks.extract_if(.., is_superseded).collect();
        let read = read_ahead.read_count;
        read_ahead.chunks.push(ReadAheadChunk { segment_id: segment, created_at_read: read, loaded });
        if read_ahead.chunks.len() > READ_AHEAD_CHUNKS_MAX {
            evicted.push(read_ahead.chunks.remove(0));
        }
        // Unlock first, because returning buffers takes another lock.
        drop(read_ahead);
        drop(evicted);
    }

    /// Discards the read-ahead chunks of a segment.
    pub(super) fn discard_read_ahead(&self, segment: u64) {
        let is_in_segment = |chunk: &mut ReadAheadChunk| chunk.segment_id == segment;
        let discarded: Vec<_> = lock(&self.read_ahead).chunks.extract_if(.., is_in_segment).collect();
        drop(discarded);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        self.buffer.as_ref().map_or(&[], AlignedBuffer::as_bytes)
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut free_buffers = lock(&self.pool.free);
        free_buffers.extend(self.buffer.take());
        let is_last = self.pool.in_use.fetch_sub(1, Ordering::Relaxed) == 1;
        let keep = if is_last { free_buffers.len().min(IDLE_BUFFERS_MAX) } else { free_buffers.len() };
        let excess_buffers = free_buffers.split_off(keep);
        drop(free_buffers);
        // Freed outside the lock, because unmapping is slow.
        drop(excess_buffers);
    }
}

/// A request to read part of a mapped file.
pub(super) struct ReadRequest<'a> {
    /// The id of the segment.
    pub(super) segment: u64,
    pub(super) map: &'a MappedLog,
    pub(super) buffers: &'a Arc<ReadBuffers>,
    /// The requested range.
    pub(super) range: Range<u64>,
    /// End of the written bytes in the file.
    pub(super) end: u64,
}

impl ReadRequest<'_> {
    /// Reads the range bypassing the page cache. Returns `None` if it is better read through the mapping.
    pub(super) fn load(self, open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>) -> Option<LoadedRange> {
        if self.range.end - self.range.start < UNCACHED_READ_BYTES_MIN as u64 {
            return None;
        }
        let read_ahead = self.buffers.take_read_ahead(self.segment, &self.range);
        read_ahead.or_else(|| self.read(open))
    }

    fn read(&self, open: impl FnOnce() -> io::Result<Arc<dyn DiskFile>>) -> Option<LoadedRange> {
        let wanted = self.range.start as usize..self.range.end as usize;
        let prefers_mapping = self.map.uncached_reads.is_hot(&self.range)
            || self.map.resident_bytes(wanted.clone()) * 2 > wanted.len();
        if prefers_mapping {
            return None;
        }
        let mut pooled = self.buffers.acquire_for_read()?;
        let offset_in_block = wanted.start % BLOCK_BYTES;
        let end = if self.buffers.count_read_and_check_read_ahead() { self.end } else { self.range.end };
        let len = (BUFFER_BYTES - offset_in_block).min((end - self.range.start) as usize);
        let blocks = &mut pooled.buffer.as_mut()?.as_mut_bytes()
            [..(offset_in_block + len).next_multiple_of(BLOCK_BYTES)];
        let count =
            open().ok()?.read_past_cache_at(blocks, self.range.start - offset_in_block as u64).ok()?;
        if count < offset_in_block + len {
            return None;
        }
        let range = self.range.start..self.range.start + len as u64;
        let loaded = LoadedRange {
            range,
            bytes: Bytes::from_owner(pooled).slice(offset_in_block..offset_in_block + len),
        };
        if loaded.range.end > self.range.end {
            self.buffers.store_read_ahead(self.segment, loaded.clone());
        }
        Some(loaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ranges_read_twice_are_hot() {
        let uncached_reads = UncachedReadTracker::default();
        const READ: u64 = 1 << 20;
        let file_bytes = 10 << 20;
        for reader in 1..=2 {
            let mut at = 1000;
            while at + READ < file_bytes {
                assert!(!uncached_reads.is_hot(&(at..at + READ)), "reader {reader} at {at}");
                uncached_reads.record_read(&(at..at + READ), file_bytes as usize);
                // The last batch did not fit whole.
                at += READ - 60_000;
            }
        }
        assert!(uncached_reads.is_hot(&(5_000..5_000 + READ)));
        let beyond = 2 * file_bytes..2 * file_bytes + READ;
        (0..2).for_each(|_| uncached_reads.record_read(&beyond, file_bytes as usize));
        assert!(!uncached_reads.is_hot(&beyond), "reads beyond the mapping are not tracked");
    }

    #[test]
    fn buffers_are_reused_and_bounded() {
        let buffers = Arc::new(ReadBuffers::default());
        let mut pooled: Vec<_> = (0..BUFFERS_MAX).map(|_| buffers.acquire().expect("a buffer")).collect();
        assert!(buffers.acquire_for_read().is_none(), "all buffers are in use");
        let first = pooled[0].as_ref().as_ptr();
        assert!(first.addr().is_multiple_of(BLOCK_BYTES) && pooled[0].as_ref().len() == BUFFER_BYTES);
        let last = pooled.pop();
        drop(pooled);
        assert_eq!(
            lock(&buffers.free).len(),
            BUFFERS_MAX - 1,
            "all free buffers are kept while one is in use"
        );
        drop(last);
        assert_eq!(lock(&buffers.free).len(), IDLE_BUFFERS_MAX);
        assert_eq!(buffers.in_use(), 0);
        let again = buffers.acquire().expect("a buffer");
        assert_eq!(lock(&buffers.free).len(), IDLE_BUFFERS_MAX - 1);
        let slice = Bytes::from_owner(again).slice(5..9);
        let other = slice.clone();
        drop(slice);
        assert_eq!(buffers.in_use(), 1, "a slice keeps its buffer in use");
        drop(other);
        assert_eq!(buffers.in_use(), 0);
    }

    fn chunk_at(start: u64) -> LoadedRange {
        LoadedRange { range: start..start + 1_000_000, bytes: Bytes::from(vec![0; 1_000_000]) }
    }

    #[test]
    fn read_ahead_is_consumed_once() {
        let buffers = ReadBuffers::default();
        buffers.store_read_ahead(7, chunk_at(5_000));
        assert!(
            buffers.take_read_ahead(8, &(5_000..600_000)).is_none(),
            "the piece belongs to another segment"
        );
        assert!(
            buffers.take_read_ahead(7, &(4_000..600_000)).is_none(),
            "the requested range begins before the piece"
        );
        assert!(
            buffers.take_read_ahead(7, &(900_000..1_900_000)).is_none(),
            "the piece covers too little of the requested range"
        );
        assert!(buffers.take_read_ahead(7, &(5_000..600_000)).is_some());
        assert!(
            buffers.take_read_ahead(7, &(600_000..1_600_000)).is_some(),
            "the rest of the piece is still available"
        );
        assert!(buffers.take_read_ahead(7, &(600_000..1_600_000)).is_none(), "the piece was fully consumed");
        buffers.store_read_ahead(7, chunk_at(5_000));
        buffers.store_read_ahead(7, chunk_at(900_000));
        assert_eq!(
            lock(&buffers.read_ahead).chunks.len(),
            1,
            "the later piece replaces the remainder of the earlier one"
        );
        buffers.discard_read_ahead(7);
        assert!(buffers.take_read_ahead(7, &(900_000..1_500_000)).is_none());
    }

    #[test]
    fn read_ahead_chunks_are_bounded_and_old_ones_are_evicted() {
        let buffers = ReadBuffers::default();
        for segment in 0..READ_AHEAD_CHUNKS_MAX as u64 {
            assert!(buffers.count_read_and_check_read_ahead());
            buffers.store_read_ahead(segment, chunk_at(0));
        }
        for _ in 0..=READ_AHEAD_AGE_READS_MAX - READ_AHEAD_CHUNKS_MAX as u64 {
            assert!(!buffers.count_read_and_check_read_ahead(), "no piece is old enough to be evicted");
        }
        assert!(buffers.count_read_and_check_read_ahead(), "the oldest piece is old enough to be evicted");
        assert!(
            buffers.take_read_ahead(0, &(0..500_000)).is_none()
                && buffers.take_read_ahead(1, &(0..500_000)).is_some()
        );
    }
}
