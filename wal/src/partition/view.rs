//! A view of a segment's `.log` file through its mapping. All batch reads use it: fetches, recovery and
//! dumps. If part of the file is in the [`ReadCache`], or was read bypassing the page cache ([`super::direct_read`]), the view
//! serves that part from memory.
//!
//! Pages are populated before they are accessed, so that an unreadable sector causes an error and not a
//! SIGBUS (core/docs/safety.md, rule 7). A `LogView` is used on helper threads and at startup, never on a
//! shard.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::cache::FileCache;
use super::direct_read::{LoadedRange, ReadRequest};
use super::error::FilesError;
use super::mapped::{MappedLog, RangeGuard};
use super::read_cache::{Lookup, ReadCache};
use crate::batch::{BatchInfo, HEADER_BYTES, check_crc, peek};
use crate::disk::DiskFile;
use crate::types::KafkaOffset;

/// Number of bytes populated ahead while scanning headers.
const WINDOW_BYTES: u64 = 128 << 10;
/// Maximum number of bytes that one call populates (core/docs/safety.md, rule 7), so that a slow disk delays
/// other jobs only briefly.
const POPULATE_BYTES_MAX: u64 = 1 << 20;

/// The first `end` bytes of a `.log` file.
pub(super) struct LogView {
    map: Arc<MappedLog>,
    path: PathBuf,
    end: u64,
    populated: Range<u64>,
    /// Keeps the populated range mapped while it is scanned.
    range_guard: RangeGuard,
    /// The bytes that were read bypassing the page cache, or found in the read cache.
    loaded: Option<LoadedRange>,
    /// The read cache and the segment's id, if the view may use that cache.
    read_cache: Option<(Arc<ReadCache>, u64)>,
    is_in_read_cache: bool,
    /// Whether `loaded` is a copy of several runs of the read cache, which counts against no limit.
    is_joined: bool,
    /// Where the read cache begins or ceases to have the bytes. A read ends there.
    source_end: u64,
}

impl LogView {
    /// Creates a view of the first `end` bytes of `map`, all of which must have been written.
    pub(super) fn new(map: Arc<MappedLog>, path: PathBuf, end: u64) -> Self {
        assert!(end <= map.len() as u64, "the mapping covers what is read");
        let range_guard = map.pin_range(0..0);
        Self {
            map,
            path,
            end,
            populated: 0..0,
            range_guard,
            loaded: None,
            read_cache: None,
            is_in_read_cache: false,
            is_joined: false,
            source_end: u64::MAX,
        }
    }

    /// Finds the batch at `position` in the read cache. Otherwise reads up to `bytes` bytes from there into a read buffer,
    /// unless reading through the mapping is cheaper.
    pub(super) fn load(
        &mut self,
        open: impl FnOnce() -> std::io::Result<Arc<dyn DiskFile>>,
        segment: u64,
        cache: &FileCache,
        position: u64,
        bytes: usize,
    ) {
        (self.read_cache, self.source_end) = (Some((cache.read_cache().clone(), segment)), position);
        self.skip_to(position);
        if !self.is_in_read_cache {
            let end = self.end.min(self.source_end);
            let (buffers, range) = (&cache.buffers, position..end.min(position + bytes as u64));
            self.loaded = ReadRequest { segment, map: &self.map, buffers, range, end }.load(open);
        }
    }

    /// Follows a reader that has returned nothing yet to the batch at `position`, which may have another source.
    pub(super) fn skip_to(&mut self, position: u64) {
        let Some((cache, segment)) = self.read_cache.as_ref().filter(|_| position >= self.source_end) else {
            return;
        };
        (self.source_end, self.loaded) = match cache.find(*segment, position) {
            Lookup::Hit(run) => (run.range.end, Some(run)),
            Lookup::MissUntil(end) => (end, None),
        };
        self.is_in_read_cache = self.loaded.is_some();
    }

    /// Lets a read that begins at `position` in the read cache continue into the following runs.
    pub(super) fn join_runs(&mut self, position: u64, bytes_max: usize) {
        let Some((cache, segment)) = self.read_cache.as_ref().filter(|_| self.is_in_read_cache) else {
            return;
        };
        if let Some(joined) = cache.join(*segment, position, bytes_max.min((self.end - position) as usize)) {
            (self.source_end, self.loaded, self.is_joined) = (joined.range.end, Some(joined), true);
        }
    }

    /// Records the batches that a read returns. The requested range must not count, because the next read requests the batch
    /// again that did not fit.
    pub(super) fn record_read(&self, batches: &Range<u64>) {
        match &self.read_cache {
            Some((cache, _)) if self.is_in_read_cache => cache.count_hit(to_usize(batches.clone()).len()),
            _ if self.loaded.is_some() => self.map.uncached_reads.record_read(batches, self.map.len()),
            _ => {}
        }
    }

    /// Serves a range from bytes that the caller has read.
    pub(super) fn set_loaded(&mut self, loaded: LoadedRange) {
        self.loaded = Some(loaded);
    }

    /// Whether a range can be read from the same source (read cache, read buffer or mapping) as the preceding bytes.
    pub(super) fn is_in_same_source(&self, range: &Range<u64>) -> bool {
        range.end <= self.loaded.as_ref().map_or(self.source_end, |loaded| loaded.range.end)
    }

    /// Returns the read buffer and the position of `range` in it, if the buffer covers the range.
    fn loaded(&self, range: &Range<u64>) -> Option<(&Bytes, Range<usize>)> {
        let loaded = self.loaded.as_ref()?;
        let covers = loaded.range.start <= range.start && range.end <= loaded.range.end;
        covers.then(|| {
            let base = loaded.range.start;
            (&loaded.bytes, to_usize(range.start - base..range.end - base))
        })
    }

    /// Returns the end of the written bytes.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Returns the header of the batch at `position`. Checks that it is well-formed, that the batch lies
    /// within the file, and that its base offset is at least `offset_min`.
    pub(super) fn header(&mut self, position: u64, offset_min: KafkaOffset) -> Result<BatchInfo, FilesError> {
        let header_end = self.end.min(position + HEADER_BYTES as u64);
        let parsed = peek(self.bytes(position..header_end)?);
        let info = parsed.map_err(|error| self.corrupt(position, error.to_string()))?;
        if position + info.size_bytes as u64 > self.end {
            let reason = format!(
                "a batch of {} bytes extends beyond the end of the segment at byte {}",
                info.size_bytes, self.end
            );
            return Err(self.corrupt(position, reason));
        }
        if info.base_offset < offset_min || info.leader_epoch.term().is_none() {
            let reason = format!(
                "a batch has base offset {} and leader epoch {}, but an offset of at least {offset_min} and \
                 a non-negative epoch were expected",
                info.base_offset, info.leader_epoch
            );
            return Err(self.corrupt(position, reason));
        }
        Ok(info)
    }

    /// Returns whether a batch that ends at `position` and `next_offset` is consistent with the data that
    /// follows it. `end_offset` is the end offset of the segment.
    pub(super) fn has_valid_continuation(
        &mut self,
        position: u64,
        next_offset: KafkaOffset,
        end_offset: KafkaOffset,
    ) -> bool {
        next_offset <= end_offset && (position == self.end || self.header(position, next_offset).is_ok())
    }

    /// Loads the batch with this header, verifies its checksum and returns its bytes.
    pub(super) fn verified_batch(&mut self, position: u64, info: &BatchInfo) -> Result<&[u8], FilesError> {
        let range = position..position + info.size_bytes as u64;
        // The read cache has the very bytes that were verified when they arrived.
        let is_verified = self.is_in_read_cache && self.loaded(&range).is_some();
        if !is_verified && let Err(error) = check_crc(self.bytes(range.clone())?) {
            return Err(self.corrupt(position, error.to_string()));
        }
        self.bytes(range)
    }

    /// Returns the number of Raft log entries that the batch with this header represents. If that is more
    /// than one, verifies the checksum first.
    pub(super) fn entry_count(&mut self, position: u64, info: &BatchInfo) -> Result<u64, FilesError> {
        let count = info.entry_count();
        if count > 1 {
            self.verified_batch(position, info)?;
        }
        Ok(count)
    }

    /// Returns a zero-copy slice that keeps the mapping or the read buffer alive.
    pub(super) fn slice(&self, range: Range<u64>) -> Bytes {
        if range.is_empty() {
            return Bytes::new();
        }
        assert!(range.end <= self.end, "only written bytes are handed out");
        if let Some((bytes, range)) = self.loaded(&range) {
            // A response counts only its own bytes, so it must not keep many more alive.
            let is_small_part = self.is_joined && range.len() < bytes.len() / 2;
            return if is_small_part { Bytes::copy_from_slice(&bytes[range]) } else { bytes.slice(range) };
        }
        Bytes::from_owner(self.map.pin_range(to_usize(range)))
    }

    /// Creates a corruption error for this file.
    pub(super) fn corrupt(&self, position: u64, reason: impl Into<String>) -> FilesError {
        FilesError::corrupt(&self.path, position, reason)
    }

    fn bytes(&mut self, range: Range<u64>) -> Result<&[u8], FilesError> {
        assert!(range.start <= range.end && range.end <= self.end, "only written bytes are read");
        if self.loaded(&range).is_some() {
            return Ok(self.loaded(&range).map_or(&[], |(bytes, range)| &bytes[range]));
        }
        if range.start < self.populated.start || range.end > self.populated.end {
            let window =
                range.start..range.end.max(self.end.min(self.source_end).min(range.start + WINDOW_BYTES));
            let range_guard = self.map.pin_range(to_usize(window.clone()));
            let mut at = window.start;
            while at < window.end {
                let step = at..window.end.min(at + POPULATE_BYTES_MAX);
                at = step.end;
                range_guard.populate(to_usize(step)).map_err(|error| FilesError::read(&self.path, error))?;
            }
            self.populated = window;
            self.range_guard = range_guard;
        }
        Ok(self.range_guard.bytes(to_usize(range)))
    }
}

fn to_usize(range: Range<u64>) -> Range<usize> {
    // The range is within a mapping, so it fits in a `usize`.
    range.start as usize..range.end as usize
}
