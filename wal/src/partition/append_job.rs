//! The disk I/O of an append: executes the plan from [`super::append`] on a helper thread.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::append::ProducerSnapshot;
use super::cache::FileCache;
use super::error::FilesError;
use super::jobs::fatal;
use super::names::{
    METADATA_FILE, PartitionIdentity, SegmentFileKind, SegmentFiles, topic_id_in, topic_id_text,
};
use super::pool::zero_terminator_range;
use super::read_cache::StagedRun;
use crate::batch::LENGTH_PREFIX_BYTES;
use crate::direct_write::zeros;
use crate::disk::destroy::{self, Reason};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::planted::{Bug, is_planted};
use crate::types::KafkaOffset;

/// Minimum size of a write that bypasses the page cache. Such writes go to the disk immediately and
/// individually, whereas the page cache merges the small writes of a low-traffic partition until the next
/// sync.
const UNCACHED_WRITE_BYTES_MIN: u64 = 256 << 10;

/// From this size, a smaller append follows its predecessor into the read cache, because a read ends where its source changes.
const CONTINUED_RUN_BYTES_MIN: u64 = 32 << 10;

/// The bytes to write to the three files of one segment.
#[derive(Default)]
pub(super) struct SegmentWrite {
    pub(super) log_position: u64,
    pub(super) log: Vec<Bytes>,
    /// The ranges of `log` that were already written directly, in order. Each lies within one batch.
    pub(super) direct_ranges: Vec<Range<u64>>,
    /// Whether to truncate the `.log` file at the end of this write, which releases the preallocated blocks
    /// beyond it.
    pub(super) truncates_log: bool,
    pub(super) index_position: u64,
    pub(super) index: Vec<u8>,
    pub(super) raft_position: u64,
    pub(super) raft: Vec<u8>,
    pub(super) raft_seed: u32,
}

/// The disk work of one append.
pub(super) struct AppendJob {
    pub(super) dir: PathBuf,
    /// The partition whose directory must be created; `None` if it already exists.
    pub(super) partition_to_create: Option<PartitionIdentity>,
    pub(super) cache: Arc<FileCache>,
    pub(super) writes: Vec<(Arc<SegmentFiles>, bool, SegmentWrite)>,
    pub(super) snapshots: Vec<ProducerSnapshot>,
    /// Whether to bypass the page cache, because the batches are not expected to be read soon.
    pub(super) bypasses_page_cache: bool,
    /// Whether the read cache keeps the batches that the page cache will lack.
    pub(super) uses_read_cache: bool,
    /// Whether the deletion of a segment waits for this append.
    pub(super) precedes_deletion: bool,
    /// Maximum size of a segment pool file that a new segment may reuse.
    pub(super) pooled_bytes_max: u64,
}

impl AppendJob {
    pub(super) fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        self.check_directory_owner(disk)?;
        let result = self.write(disk);
        if result.is_err() {
            self.remove_created_files(disk);
        }
        result
    }

    /// Removes the files that a failed attempt created. The retry may roll at a different offset, and startup
    /// must not mistake them for segments. A file that cannot be removed here is removed at the next startup,
    /// because it lies beyond the checkpoint.
    fn remove_created_files(&self, disk: &dyn Disk) {
        let created = self.writes.iter().filter(|(_, created, _)| *created);
        for (files, ..) in created {
            self.cache.drop_segment(files);
            for file_kind in SegmentFileKind::ALL {
                let _ = destroy::remove_file(disk, &files.path(file_kind), Reason::InWal);
            }
        }
        for snapshot in &self.snapshots {
            let _ = destroy::remove_file(disk, &snapshot_path(&self.dir, snapshot.offset), Reason::NoRecords);
        }
    }

    /// Checks that the directory does not belong to a deleted topic of the same name, which a helper thread
    /// may not have renamed yet.
    fn check_directory_owner(&self, disk: &dyn Disk) -> Result<(), FilesError> {
        let Some(identity) = &self.partition_to_create else { return Ok(()) };
        match topic_id_in(disk, &self.dir) {
            Some(id) if id != topic_id_text(identity.topic_id) => {
                Err(FilesError::Occupied { dir: self.dir.clone() })
            }
            _ => Ok(()),
        }
    }

    fn write(&self, disk: &dyn Disk) -> Result<(), FilesError> {
        if let Some(identity) = &self.partition_to_create {
            let to_error = |error| FilesError::write(&self.dir, "creating the directory", error);
            disk.create_dir_all(&self.dir).map_err(to_error)?;
            overwrite_file(disk, &self.dir.join(METADATA_FILE), identity.metadata_text().as_bytes())?;
        }
        if let Some((files, true, _)) = self.writes.last().filter(|_| self.pooled_bytes_max > 0) {
            files.set_stale_to(self.cache.pool.take(
                disk,
                &files.path(SegmentFileKind::Log),
                self.pooled_bytes_max,
            )?);
        }
        // ORDER: space for all files is reserved first, so that a full disk is detected before any byte is
        // written.
        let frees_space = self.frees_space();
        for (files, created, write) in &self.writes {
            for file_kind in SegmentFileKind::ALL {
                let (at, bytes) = write.extent(file_kind);
                let stale_to = if file_kind == SegmentFileKind::Log { files.stale_to() } else { 0 };
                if (bytes == 0 && !created) || at + bytes < stale_to {
                    continue;
                }
                let to_error = |error| FilesError::write(&files.path(file_kind), "reserving space", error);
                let file = self.cache.writer(disk, files, file_kind).map_err(to_error)?;
                if *created && stale_to == 0 {
                    // Drops the bytes that an earlier attempt may have left; no reader has mapped them.
                    destroy::truncate(&*file, 0, Reason::InWal).map_err(to_error)?;
                }
                reserve(&*file, at, bytes, frees_space).map_err(to_error)?;
            }
        }
        for snapshot in &self.snapshots {
            overwrite_file(disk, &snapshot_path(&self.dir, snapshot.offset), &snapshot.bytes)?;
        }
        let mut cached = Vec::new();
        for (files, _, write) in &self.writes {
            let staged = self.stage_in_read_cache(files.id, write).unwrap_or_default();
            for file_kind in SegmentFileKind::ALL {
                self.write_segment_file(disk, files, file_kind, write, &staged)?;
            }
            if write.truncates_log {
                self.truncate_log(disk, files, write)?;
            }
            cached.extend((!staged.is_empty()).then_some((files.id, staged)));
        }
        // ORDER: after the last write, because the retry of a failed job may put other batches at these positions.
        cached.into_iter().for_each(|(segment, staged)| self.cache.read_cache().publish(segment, staged));
        Ok(())
    }

    /// Whether space can be freed after this append. Preallocated blocks are kept while directly written batches are pending.
    fn frees_space(&self) -> bool {
        self.precedes_deletion || self.writes.iter().any(|(.., write)| !write.direct_ranges.is_empty())
    }

    fn stage_in_read_cache(&self, segment: u64, write: &SegmentWrite) -> Option<Vec<StagedRun>> {
        let (position, bytes) = write.extent(SegmentFileKind::Log);
        let misses_page_cache = self.is_past_page_cache(bytes) || !write.direct_ranges.is_empty();
        let continues_run = || {
            bytes >= CONTINUED_RUN_BYTES_MIN && self.cache.read_cache().has_run_ending_at(segment, position)
        };
        (self.uses_read_cache && (misses_page_cache || continues_run()))
            .then(|| self.cache.read_cache().stage(position, &write.log))?
    }

    fn is_past_page_cache(&self, bytes: u64) -> bool {
        self.bypasses_page_cache && bytes >= UNCACHED_WRITE_BYTES_MIN
    }

    /// Truncates a closed segment's `.log` file after its last batch.
    ///
    /// ORDER: the truncation removes no valid data. Any directly written data beyond the last batch belongs
    /// to entries that were replaced, and the entries that replaced them are durable.
    fn truncate_log(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        write: &SegmentWrite,
    ) -> Result<(), FilesError> {
        let (at, bytes) = write.extent(SegmentFileKind::Log);
        let file = self.cache.writer(disk, files, SegmentFileKind::Log);
        let file =
            file.map_err(|error| FilesError::write(&files.path(SegmentFileKind::Log), "opening", error))?;
        files.truncate_log(&*file, at + bytes)
    }

    fn write_segment_file(
        &self,
        disk: &dyn Disk,
        files: &SegmentFiles,
        file_kind: SegmentFileKind,
        write: &SegmentWrite,
        staged: &[StagedRun],
    ) -> Result<(), FilesError> {
        let (at, bytes) = write.extent(file_kind);
        if bytes == 0 {
            return Ok(());
        }
        let to_error = |error| FilesError::write(&files.path(file_kind), "writing", error);
        let file = self.cache.writer(disk, files, file_kind).map_err(to_error)?;
        match file_kind {
            SegmentFileKind::Log => return self.write_batches(&*file, files, write, staged),
            SegmentFileKind::Index => file.write_all_at(&write.index, at),
            SegmentFileKind::Raft => file.write_all_at(&write.raft, at),
        }
        .map_err(to_error)
    }

    /// Writes the batches. In a file from the segment pool that still holds stale bytes, also writes zeros
    /// after the last batch to mark the end.
    ///
    /// ORDER: a batch header is written only once the zeros after that batch are durable
    /// (core/docs/safety.md, rule 34). For a directly written batch, the zeros are already durable. For other
    /// batches, the length field of the first batch stays zero until everything else is synced.
    fn write_batches(
        &self,
        file: &dyn DiskFile,
        files: &SegmentFiles,
        write: &SegmentWrite,
        staged: &[StagedRun],
    ) -> Result<(), FilesError> {
        let path = || files.path(SegmentFileKind::Log);
        let to_error = |error| FilesError::write(&path(), "writing", error);
        let (start, bytes) = write.extent(SegmentFileKind::Log);
        let end_marker = zero_terminator_range(start + bytes, files.stale_to());
        let end_marker = zeros((end_marker.end - end_marker.start) as usize);
        let mut parts = match staged {
            [] => write.unwritten_parts(write.log.iter()),
            _ => write.unwritten_parts(staged.iter().map(|run| &run.bytes)),
        };
        if let Some((_, slices)) = parts.last_mut().filter(|_| !end_marker.is_empty()) {
            slices.push(&end_marker);
        }
        let mut deferred_length = None;
        if start < files.stale_to()
            && write.direct_ranges.len() < write.log.len()
            && !is_planted(Bug::EndMarkNotSynced)
        {
            let (at, slices) = &mut parts[0];
            let (length, rest) = slices[0].split_at(LENGTH_PREFIX_BYTES);
            (*at, slices[0], deferred_length) = (*at + LENGTH_PREFIX_BYTES as u64, rest, Some(length));
        }
        for (at, slices) in &parts {
            match self.is_past_page_cache(slices.iter().map(|slice| slice.len() as u64).sum()) {
                true => file.write_past_cache_at(slices, *at),
                false => file.write_vectored_at(slices, *at),
            }
            .map_err(to_error)?;
        }
        let Some(length) = deferred_length else { return Ok(()) };
        file.fdatasync().map_err(|error| fatal(&path(), "fdatasync", error))?;
        file.write_all_at(length, start).map_err(to_error)
    }
}

impl SegmentWrite {
    /// Returns the parts of the batches that are not in the file yet, with their positions. `runs` are the bytes of `log`, cut
    /// only between batches.
    fn unwritten_parts<'a>(&self, runs: impl Iterator<Item = &'a Bytes>) -> Vec<(u64, Vec<&'a [u8]>)> {
        let mut parts = Vec::new();
        let mut part = (self.log_position, Vec::new());
        let mut direct_ranges = self.direct_ranges.iter().peekable();
        let mut at = self.log_position;
        for run in runs {
            let (mut rest, end) = (&run[..], at + run.len() as u64);
            while let Some(direct_range) = direct_ranges.next_if(|direct_range| direct_range.end <= end) {
                part.1.push(&rest[..(direct_range.start - at) as usize]);
                parts.push(std::mem::replace(&mut part, (direct_range.end, Vec::new())));
                (rest, at) = (&rest[(direct_range.end - at) as usize..], direct_range.end);
            }
            part.1.push(rest);
            at = end;
        }
        parts.push(part);
        parts
    }

    /// Returns the position and length of the write to one of the segment's files.
    fn extent(&self, file_kind: SegmentFileKind) -> (u64, u64) {
        match file_kind {
            SegmentFileKind::Log => {
                (self.log_position, self.log.iter().map(|slice| slice.len() as u64).sum())
            }
            SegmentFileKind::Index => (self.index_position, self.index.len() as u64),
            SegmentFileKind::Raft => (self.raft_position, self.raft.len() as u64),
        }
    }
}

/// Returns the path of the producer snapshot for an offset.
pub(super) fn snapshot_path(dir: &std::path::Path, offset: KafkaOffset) -> PathBuf {
    dir.join(super::names::file_name(offset, "snapshot"))
}

fn reserve(file: &dyn DiskFile, at: u64, bytes: u64, frees_space: bool) -> std::io::Result<()> {
    if bytes == 0 {
        return Ok(());
    }
    match if frees_space { file.allocate_to_free_space(at, bytes) } else { file.allocate(at, bytes) } {
        // On a file system without fallocate, the write itself reports a full disk, with the same outcome.
        Err(error) if error.kind() == std::io::ErrorKind::Unsupported => Ok(()),
        result => result,
    }
}

fn overwrite_file(disk: &dyn Disk, path: &std::path::Path, contents: &[u8]) -> Result<(), FilesError> {
    let write = || {
        let file = disk.open(path, OpenMode::ReadWrite)?;
        destroy::truncate(&*file, 0, Reason::NoRecords)?;
        file.write_all_at(contents, 0)
    };
    write().map_err(|error| FilesError::write(path, "writing", error))
}
