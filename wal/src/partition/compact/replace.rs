//! Replaces source segments with their compacted segment, atomically even across a crash.
//!
//! ```text
//! <base>.{log,sidx,raft}.cleaned, synced ─▶ .raft.cleaned becomes .raft.swap: the commit point
//!    ─▶ the other old segments are dropped ─▶ .log and .sidx get their final names ─▶ .raft.swap becomes .raft
//! ```
//! If startup finds a `.raft.swap` file, it completes the replacement. Otherwise it removes the `.cleaned`
//! files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::destroy::{self, Reason};
use crate::disk::{self, Disk};
use crate::partition::cache::FileCache;
use crate::partition::error::FilesError;
use crate::partition::jobs::{FileJob, Work, deleted_path, fatal};
use crate::partition::names::{
    CLEANED_SUFFIX, SWAP_SUFFIX, SegmentFileKind, SegmentFiles, file_name, parse_name,
};
use crate::partition::raft_log_file::{NonBatchEntry, RAFT_FILE_BYTES_MAX, RaftFile, RaftRecord, TermRun};
use crate::partition::segment::{Segment, SegmentSummary};
use crate::types::{KafkaOffset, RaftIndex};

/// A compacted segment that is written but has not replaced its sources yet.
pub struct Replacement {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) summary: SegmentSummary,
    pub(super) non_batch_entries: Vec<NonBatchEntry>,
    pub(super) terms: Vec<TermRun>,
    /// Ids of the source segments, oldest first.
    pub(super) source_ids: Vec<u64>,
}

impl std::fmt::Debug for Replacement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Replacement({}, of {} segments)", self.files.base_offset, self.source_ids.len())
    }
}

impl Replacement {
    /// Returns the index of the last entry that this segment replaces.
    #[must_use]
    pub fn last_index(&self) -> RaftIndex {
        self.summary.last_index
    }

    pub(super) fn into_segment(self, id: u64) -> Segment {
        let files = SegmentFiles::new(id, &self.files.dir, self.files.base_offset);
        Segment {
            files,
            summary: self.summary,
            non_batch_entries: Arc::new(self.non_batch_entries),
            terms: Arc::new(self.terms),
        }
    }

    pub(super) fn discard(self, cache: Arc<FileCache>) -> FileJob {
        FileJob(Work::Discard(DiscardJob { cache, files: self.files }))
    }
}

/// Removes a compacted segment that will never be used.
pub(in crate::partition) struct DiscardJob {
    pub(super) cache: Arc<FileCache>,
    pub(super) files: Arc<SegmentFiles>,
}

impl DiscardJob {
    /// Files that cannot be removed here are removed at the next startup.
    pub(in crate::partition) fn run(self, disk: &dyn Disk) {
        self.cache.drop_segment(&self.files);
        for file_kind in SegmentFileKind::ALL {
            let _ = destroy::remove_file(disk, &self.files.path(file_kind), Reason::NeverCommitted);
        }
    }
}

/// The job that replaces the source segments on disk.
pub(in crate::partition) struct ReplaceJob {
    cache: Arc<FileCache>,
    new: Arc<SegmentFiles>,
    old: Vec<Arc<SegmentFiles>>,
}

impl ReplaceJob {
    pub(super) fn new(cache: Arc<FileCache>, new: &Replacement, old: Vec<Arc<SegmentFiles>>) -> Self {
        Self { cache, new: Arc::clone(&new.files), old }
    }

    fn old_base_offsets(&self) -> Vec<KafkaOffset> {
        let bases = self.old.iter().map(|files| files.base_offset);
        bases.filter(|base| *base != self.new.base_offset).collect()
    }

    /// Returns the paths to which the job renames the old files.
    pub(super) fn renamed_paths(&self) -> Vec<PathBuf> {
        let dir = &self.new.dir;
        let paths = self.old_base_offsets().into_iter().flat_map(|base| segment_paths(dir, base));
        paths.map(|path| deleted_path(&path)).collect()
    }

    pub(in crate::partition) fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        let (dir, base) = (&self.new.dir, self.new.base_offset);
        for file_kind in SegmentFileKind::ALL {
            let synced = self.cache.sync_handle(disk, &self.new, file_kind).and_then(|file| file.fdatasync());
            synced.map_err(|error| fatal(&self.new.path(file_kind), "fdatasync", error))?;
        }
        sync_dir(disk, dir)?;
        let raft = file_name(base, SegmentFileKind::Raft.extension());
        rename(disk, &dir.join(raft.clone() + CLEANED_SUFFIX), &dir.join(raft + SWAP_SUFFIX))?;
        // ORDER: the commit point is durable before the first old file is dropped.
        sync_dir(disk, dir)?;
        // ORDER: mark the old segments as dropped before their file names refer to the new segment, so that a
        // read that opens such a name fails with `Gone`. The shard learns of the new segment only when this
        // job ends, so the remaining steps run as a separate job.
        self.old.iter().for_each(|files| self.cache.drop_segment(files));
        self.cache.drop_segment(&self.new);
        swap_in_files(disk, dir, base, &self.old_base_offsets())
    }
}

/// The last step of a replacement: removes the `.swap` suffix from the new segment.
pub(in crate::partition) struct FinalizeJob {
    pub(super) dir: PathBuf,
    pub(super) base: KafkaOffset,
}

impl FinalizeJob {
    pub(in crate::partition) fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        finalize(disk, &self.dir, self.base)
    }
}

/// Completes the replacements that a crash interrupted after their commit point.
pub(in crate::partition) fn finish_replacements(disk: &dyn Disk, dir: &Path) -> Result<(), FilesError> {
    let entries = disk.list_dir(dir).map_err(|error| FilesError::read(dir, error))?;
    let names: Vec<(KafkaOffset, &str)> =
        entries.iter().filter_map(|entry| parse_name(&entry.name)).collect();
    for (base, _) in names.iter().filter(|(_, suffix)| *suffix == "raft.swap") {
        let path = dir.join(file_name(*base, SegmentFileKind::Raft.extension()) + SWAP_SUFFIX);
        let bytes = disk::read_file(disk, &path, RAFT_FILE_BYTES_MAX);
        let file = RaftFile::decode(&path, bytes.map_err(|error| FilesError::read(&path, error))?, |_| true)?;
        let Some(RaftRecord::Seal(seal)) = file.records.last() else {
            return Err(FilesError::corrupt(
                &path,
                file.valid_bytes,
                "the seal is missing or does not verify",
            ));
        };
        // The old segments are the only copy unless the compacted one exists, under either of its names.
        let log = file_name(*base, SegmentFileKind::Log.extension());
        let len =
            disk.file_len(&dir.join(log.clone() + CLEANED_SUFFIX)).or_else(|_| disk.file_len(&dir.join(log)));
        if len.ok() != Some(seal.log_bytes) {
            return Err(FilesError::corrupt(
                &path,
                0,
                "the compacted segment that this file describes is missing or truncated",
            ));
        }
        let is_replaced = |other: &KafkaOffset| *base < *other && *other < seal.next_offset;
        let old: Vec<KafkaOffset> = names.iter().map(|(other, _)| *other).filter(is_replaced).collect();
        swap_in_files(disk, dir, *base, &old)?;
        finalize(disk, dir, *base)?;
    }
    Ok(())
}

/// Drops the old files and gives the new files their final names. Idempotent.
fn swap_in_files(
    disk: &dyn Disk,
    dir: &Path,
    base: KafkaOffset,
    old: &[KafkaOffset],
) -> Result<(), FilesError> {
    for path in old.iter().flat_map(|base| segment_paths(dir, *base)) {
        rename_if_exists(disk, &path, &deleted_path(&path))?;
    }
    for file_kind in [SegmentFileKind::Log, SegmentFileKind::Index] {
        let path = dir.join(file_name(base, file_kind.extension()));
        let new = dir.join(file_name(base, file_kind.extension()) + CLEANED_SUFFIX);
        rename_if_exists(disk, &new, &path)?;
    }
    Ok(())
}

fn finalize(disk: &dyn Disk, dir: &Path, base: KafkaOffset) -> Result<(), FilesError> {
    // ORDER: the `.swap` suffix is removed only after all other renames are durable.
    sync_dir(disk, dir)?;
    let raft = dir.join(file_name(base, SegmentFileKind::Raft.extension()));
    rename(disk, &dir.join(file_name(base, SegmentFileKind::Raft.extension()) + SWAP_SUFFIX), &raft)?;
    sync_dir(disk, dir)
}

fn segment_paths(dir: &Path, base: KafkaOffset) -> [PathBuf; 3] {
    SegmentFileKind::ALL.map(|file_kind| dir.join(file_name(base, file_kind.extension())))
}

fn rename_if_exists(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), FilesError> {
    destroy::rename(disk, from, to, Reason::Compacted)
        .map(drop)
        .map_err(|error| fatal(from, "renaming", error))
}

fn rename(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), FilesError> {
    disk.rename(from, to).map_err(|error| fatal(from, "renaming", error))
}

fn sync_dir(disk: &dyn Disk, dir: &Path) -> Result<(), FilesError> {
    disk.sync_dir(dir).map_err(|error| fatal(dir, "fsync of the directory", error))
}
