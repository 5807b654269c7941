//! The direct-write region: the space after the end of the active segment, where large batches are
//! written before they are committed (core/docs/large-batches.md).
//!
//! The region's blocks are preallocated, so that a direct write, which is part of a WAL write, cannot fail on
//! a full disk. They lie beyond the file's length. They are released when the segment is closed, or when no
//! large batch has arrived for a while.

use std::io::ErrorKind;
use std::sync::Arc;

use super::append::OFFSET_SPAN_MAX;
use super::cache::FileCache;
use super::error::FilesError;
use super::jobs::{FileJob, Work};
use super::names::{SegmentFileKind, SegmentFiles};
use super::segment::{NO_TIMESTAMP, Segment};
use super::write::Pending;
use super::{PartitionLog, RollPolicy};
use crate::direct_write::{DirectWriteFile, DirectWriteRegion, PendingDirectBatches};
use crate::disk::Disk;

impl PartitionLog {
    /// Records which batches beyond the end of the segment were written directly. The next append writes only
    /// the gaps between these batches, and does not roll the segment until it has appended the last of them.
    pub fn set_direct_writes(&mut self, direct: PendingDirectBatches) {
        self.direct_writes = direct;
    }

    /// Sets whether a new segment reuses a file from the segment pool. The part of such a file that still
    /// holds old data counts as preallocated space. The caller must release that space with
    /// [`Self::release_preallocated`] when large batches stop arriving.
    pub fn set_uses_pool(&mut self, uses_pool: bool) {
        self.uses_pool = uses_pool;
    }

    /// Whether the active segment's file still holds bytes of a deleted segment after its last batch.
    #[must_use]
    pub fn has_stale_bytes(&self) -> bool {
        self.segments.back().is_some_and(|active| active.files.stale_to() > active.summary.log_bytes)
    }

    /// Whether the pending job started a segment in a file from the segment pool. Call this only after the
    /// job has finished running.
    #[must_use]
    pub fn has_taken_from_pool(&self) -> bool {
        let Some(Pending::Append { segments, .. }) = &self.pending_job else { return false };
        segments.last().is_some_and(|segment| segment.created && segment.files.stale_to() > 0)
    }

    /// Whether the job in flight closes the active segment.
    ///
    /// ORDER: the segment's direct-write region must be withdrawn before another entry is added to the WAL.
    #[must_use]
    pub fn is_rolling_segment(&self) -> bool {
        matches!(&self.pending_job, Some(Pending::Append { segments, .. }) if segments.len() > 1)
    }

    /// Returns the position up to which the active segment is preallocated.
    #[must_use]
    pub fn allocated_to(&self) -> u64 {
        self.allocated_to
    }

    /// Returns a job that preallocates blocks up to `bytes` beyond the end of the active segment. Returns
    /// `None` if there is no active segment or another job is in flight. On a full disk the job changes
    /// nothing.
    pub fn preallocate_blocks(&mut self, bytes: u64) -> Option<FileJob> {
        let from = self.allocated_to.max(self.written().position);
        let to = self.written().position + bytes;
        if self.is_busy() || to <= from {
            return None;
        }
        let files = Arc::clone(&self.segments.back()?.files);
        let cache = Arc::clone(&self.store.cache);
        self.pending_job = Some(Pending::Allocate { to });
        Some(FileJob(Work::Allocate(AllocateJob { cache, files, from, to: Some(to) })))
    }

    /// Returns a job that releases the preallocated blocks. Returns `None` if there are none or another job
    /// is in flight.
    ///
    /// # Panics
    /// If those blocks hold directly written batches.
    pub fn release_preallocated(&mut self) -> Option<FileJob> {
        if self.is_busy() || self.allocated_to == 0 {
            return None;
        }
        assert!(self.direct_writes.is_empty(), "directly written batches are never truncated");
        let files = Arc::clone(&self.segments.back()?.files);
        let cache = Arc::clone(&self.store.cache);
        let from = self.written().position;
        self.pending_job = Some(Pending::Allocate { to: 0 });
        Some(FileJob(Work::Allocate(AllocateJob { cache, files, from, to: None })))
    }

    /// Returns the direct-write region of the active segment, or `None` if nothing is preallocated.
    #[must_use]
    pub fn direct_write_region(&self, policy: &RollPolicy) -> Option<DirectWriteRegion> {
        let Segment { files, summary, .. } = self.segments.back().filter(|_| self.allocated_to > 0)?;
        let roll_interval_ms = policy.segment_ms.saturating_sub(policy.jitter_ms);
        let first_timestamp = summary.first_timestamp.filter(|first| *first != NO_TIMESTAMP);
        Some(DirectWriteRegion {
            file: Arc::new(DirectWriteFile {
                directory: self.identity.directory_name(),
                path: files.path(SegmentFileKind::Log).into(),
            }),
            segment_base: files.base_offset,
            next_index: summary.last_index.next(),
            position: summary.log_bytes,
            allocated_to: self.allocated_to,
            stale_to: files.stale_to(),
            bytes_max: policy.segment_bytes,
            timestamp_max: first_timestamp
                .map_or(i64::MAX, |first_timestamp| first_timestamp.saturating_add(roll_interval_ms)),
            offset_max: files.base_offset.plus(OFFSET_SPAN_MAX),
        })
    }
}

/// Preallocates or releases blocks beyond the end of a `.log` file.
pub(super) struct AllocateJob {
    cache: Arc<FileCache>,
    files: Arc<SegmentFiles>,
    from: u64,
    /// End of the range to preallocate; `None` to release the blocks.
    to: Option<u64>,
}

impl AllocateJob {
    pub(super) fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        let path = self.files.path(SegmentFileKind::Log);
        let to_files_error = |error| FilesError::write(&path, "allocating space", error);
        let file = self.cache.writer(disk, &self.files, SegmentFileKind::Log).map_err(to_files_error)?;
        let Some(to) = self.to else { return self.files.truncate_log(&*file, self.from) };
        match file.allocate_behind_end(self.from, to - self.from) {
            // A file system without preallocation is treated as having no space for it.
            Err(error) if error.kind() == ErrorKind::Unsupported => Err(FilesError::NoSpace { path }),
            done => done.map_err(to_files_error),
        }
    }
}
