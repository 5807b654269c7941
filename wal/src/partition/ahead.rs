//! The open end of the active segment, where large batches go before they are committed
//! (core/docs/large-batches.md).
//!
//! Blocks are allocated ahead of the end, so that a turn of the WAL that writes into them cannot meet a full
//! disk. They lie behind the file's length and go back when the segment is closed, or when no large batch has
//! come for a while.

use std::io::ErrorKind;
use std::sync::Arc;

use super::append::OFFSET_SPAN_MAX;
use super::cache::FileCache;
use super::error::FilesError;
use super::jobs::{FileJob, Work};
use super::names::{Part, SegmentFiles};
use super::segment::{NO_TIMESTAMP, Segment};
use super::write::Pending;
use super::{PartitionLog, RollPolicy};
use crate::disk::Disk;
use crate::placing::{Ground, PlacedBehind, PlacedFile};

impl PartitionLog {
    /// Tells which batches behind the end are in place already: the next append writes only what lies between
    /// them, and closes no segment before the last one.
    pub fn set_placed(&mut self, placed: PlacedBehind) {
        self.placed = placed;
    }

    /// Sets whether a new segment begins in a file of the pool. Its stale part counts as allocated ahead: the caller
    /// must release it with [`Self::give_back_ahead`] when no more large batches come.
    pub fn set_uses_pool(&mut self, uses_pool: bool) {
        self.uses_pool = uses_pool;
    }

    /// Whether bytes of a deleted segment follow the batches of the active one.
    #[must_use]
    pub fn has_stale_bytes(&self) -> bool {
        self.segments.back().is_some_and(|active| active.files.stale_to() > active.shape.log_bytes)
    }

    /// Whether the job in flight, which has ended, has begun a segment in a file from the pool.
    #[must_use]
    pub fn has_taken_from_pool(&self) -> bool {
        let Some(Pending::Append { segments, .. }) = &self.pending else { return false };
        segments.last().is_some_and(|segment| segment.created && segment.files.stale_to() > 0)
    }

    /// Whether the job in flight closes the active segment.
    ///
    /// ORDER: its ground is taken back before another entry is put.
    #[must_use]
    pub fn is_closing_segment(&self) -> bool {
        matches!(&self.pending, Some(Pending::Append { segments, .. }) if segments.len() > 1)
    }

    /// Up to where blocks of the active segment are allocated.
    #[must_use]
    pub fn allocated_to(&self) -> u64 {
        self.allocated_to
    }

    /// A job that allocates blocks up to `bytes` behind the end of the active segment; none without one, or
    /// while another job is in flight. On a full disk nothing changes.
    pub fn allocate_ahead(&mut self, bytes: u64) -> Option<FileJob> {
        let from = self.allocated_to.max(self.written().position);
        let to = self.written().position + bytes;
        if self.is_busy() || to <= from {
            return None;
        }
        let files = Arc::clone(&self.segments.back()?.files);
        let cache = Arc::clone(&self.store.cache);
        self.pending = Some(Pending::Allocate { to });
        Some(FileJob(Work::Allocate(AllocateJob { cache, files, from, to: Some(to) })))
    }

    /// A job that gives back what was allocated ahead; none when nothing was, or while another job is in
    /// flight.
    ///
    /// # Panics
    /// When batches are in place there.
    pub fn give_back_ahead(&mut self) -> Option<FileJob> {
        if self.is_busy() || self.allocated_to == 0 {
            return None;
        }
        assert!(self.placed.is_empty(), "what is in place is not cut off");
        let files = Arc::clone(&self.segments.back()?.files);
        let cache = Arc::clone(&self.store.cache);
        let from = self.written().position;
        self.pending = Some(Pending::Allocate { to: 0 });
        Some(FileJob(Work::Allocate(AllocateJob { cache, files, from, to: None })))
    }

    /// The open end of the active segment, for the batches to come; none where nothing is allocated.
    #[must_use]
    pub fn ground(&self, policy: &RollPolicy) -> Option<Ground> {
        let Segment { files, shape, .. } = self.segments.back().filter(|_| self.allocated_to > 0)?;
        let patience_ms = policy.segment_ms.saturating_sub(policy.jitter_ms);
        let first_ms = shape.first_timestamp.filter(|first| *first != NO_TIMESTAMP);
        Some(Ground {
            file: Arc::new(PlacedFile {
                directory: self.identity.directory_name(),
                path: files.path(Part::Log).into(),
            }),
            segment_base: files.base_offset,
            next_index: shape.last_index.next(),
            position: shape.log_bytes,
            allocated_to: self.allocated_to,
            stale_to: files.stale_to(),
            bytes_max: policy.segment_bytes,
            timestamp_max: first_ms.map_or(i64::MAX, |first_ms| first_ms.saturating_add(patience_ms)),
            offset_max: files.base_offset.plus(OFFSET_SPAN_MAX),
        })
    }
}

/// Allocates blocks behind the end of a `.log` file, or gives them back.
pub(super) struct AllocateJob {
    cache: Arc<FileCache>,
    files: Arc<SegmentFiles>,
    from: u64,
    /// None to give them back.
    to: Option<u64>,
}

impl AllocateJob {
    pub(super) fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        let path = self.files.path(Part::Log);
        let failed = |error| FilesError::write(&path, "allocating space", error);
        let file = self.cache.writer(disk, &self.files, Part::Log).map_err(failed)?;
        let Some(to) = self.to else { return self.files.cut_log(&*file, self.from) };
        match file.allocate_behind_end(self.from, to - self.from) {
            // A file system that allocates nothing ahead has no room ahead.
            Err(error) if error.kind() == ErrorKind::Unsupported => Err(FilesError::NoSpace { path }),
            done => done.map_err(failed),
        }
    }
}
