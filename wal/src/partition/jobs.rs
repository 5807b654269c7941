//! The disk jobs of a partition, which run on a helper thread, and their results.
//!
//! A job owns everything it needs and touches no shard state. Per partition, only one job that changes files
//! (append, sync, drop, reset) is in flight at a time. Reads and unlinks run concurrently with it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::append_job::AppendJob;
use super::cache::FileCache;
use super::compact::{Compaction, CompactionStep, DiscardJob, FinalizeJob, ReplaceJob};
use super::error::FilesError;
use super::names::{
    DELETED_FILE_SUFFIX, EPOCHS_FILE, PartitionIdentity, SegmentFileKind, SegmentFiles, topic_id_in,
    topic_id_text,
};
use super::pool::PoolJob;
use super::preallocate::AllocateJob;
use super::read::{ReadBatches, SegmentView};
use super::set_aside::{ReleaseJob, SetAsideJob};
use crate::disk::destroy::{self, Reason};
use crate::disk::{self, Disk, RetryOnEmfile};
use crate::entry::LogEntry;
use crate::types::{KafkaOffset, RaftIndex};

/// Blocking work on a partition's files. Run it with [`FileJob::run`] and hand the outcome to
/// [`super::PartitionLog::on_job_done`].
pub struct FileJob(pub(super) Work);

pub(super) enum Work {
    Append(AppendJob),
    Allocate(AllocateJob),
    Sync(SyncJob),
    Snapshot(SnapshotJob),
    Drop(DropJob),
    Compact(Box<Compaction>),
    Replace(ReplaceJob),
    Finalize(FinalizeJob),
    Discard(DiscardJob),
    Unlink(Vec<PathBuf>),
    Delete {
        cache: Arc<FileCache>,
        segments: Vec<Arc<SegmentFiles>>,
        topic_id: [u8; 16],
        from: PathBuf,
        to: PathBuf,
    },
    RemoveDirectory(PathBuf),
    Pool(PoolJob),
    SetAside(SetAsideJob),
    Release(ReleaseJob),
    Read {
        view: SegmentView,
        from: KafkaOffset,
        up_to: KafkaOffset,
        max_bytes: usize,
        min_one_batch: bool,
        hides_empty: bool,
    },
    Verify {
        view: SegmentView,
        from: KafkaOffset,
        max_bytes: usize,
        identity: Option<Box<PartitionIdentity>>,
    },
    Entries {
        is_for_repair: bool,
        view: SegmentView,
        from: RaftIndex,
        max_bytes: usize,
    },
    OffsetForTimestamp {
        views: Vec<SegmentView>,
        timestamp: i64,
        from: KafkaOffset,
        up_to: KafkaOffset,
        /// The timestamp to look for in these batches, if the files have no match.
        unwritten: (i64, Vec<bytes::Bytes>),
    },
}

/// The outcome of a [`FileJob`].
#[derive(Debug)]
pub enum FileDone {
    /// Result of an append.
    Appended(Result<(), FilesError>),
    /// Result of [`super::PartitionLog::preallocate_blocks`] or [`super::PartitionLog::release_preallocated`].
    Allocated(Result<(), FilesError>),
    /// Result of a sync.
    Synced(Result<(), FilesError>),
    /// Result of [`super::PartitionLog::write_snapshot`].
    Kept(Result<(), FilesError>),
    /// Result of a drop or a reset, which removes files from the partition log.
    Dropped(Result<(), FilesError>),
    /// Result of one step of [`super::PartitionLog::compact`], with the compaction round to continue.
    Compacted(Box<Compaction>, Result<CompactionStep, FilesError>),
    /// Result of [`super::PartitionLog::replace`]. Call [`super::PartitionLog::finalize_replacement`] next.
    Replaced(Result<(), FilesError>),
    /// Result of [`super::PartitionLog::finalize_replacement`].
    Settled(Result<(), FilesError>),
    /// Result of unlinking dropped files. After an error, the next startup unlinks the remaining files.
    Unlinked(Result<(), FilesError>),
    /// Result of deleting a partition: the new path of its directory, to be removed with
    /// [`FileJob::remove_directory`], or `None` if it had no directory.
    Moved(Result<Option<PathBuf>, FilesError>),
    /// Result of reading batches.
    Read(Result<ReadBatches, FilesError>),
    /// Result of reading Raft log entries.
    Entries(Result<Vec<LogEntry>, FilesError>),
    /// Result of a timestamp search: the offset and timestamp of the record found.
    FoundTime(Result<Option<(KafkaOffset, i64)>, FilesError>),
}

impl FileJob {
    /// Returns a job that removes a deleted partition's directory and its contents. Its result is `Unlinked`.
    #[must_use]
    pub fn remove_directory(path: PathBuf) -> Self {
        Self(Work::RemoveDirectory(path))
    }

    /// Runs the job, blocking. If no file descriptor is available, a read fails, because its caller is
    /// waiting for it. All other jobs wait for a descriptor.
    pub fn run(self, disk: &dyn Disk) -> FileDone {
        let retrying_disk = &RetryOnEmfile(disk);
        match self.0 {
            Work::Append(job) => FileDone::Appended(job.run(retrying_disk)),
            Work::Allocate(job) => FileDone::Allocated(job.run(retrying_disk)),
            Work::Sync(job) => FileDone::Synced(job.run(retrying_disk)),
            Work::Snapshot(job) => FileDone::Kept(job.run(retrying_disk)),
            Work::Drop(job) => FileDone::Dropped(job.run(retrying_disk)),
            Work::Compact(mut round) => {
                let step = round.step(retrying_disk);
                FileDone::Compacted(round, step)
            }
            Work::Replace(job) => FileDone::Replaced(job.run(retrying_disk)),
            Work::Finalize(job) => FileDone::Settled(job.run(retrying_disk)),
            Work::Discard(files) => {
                files.run(retrying_disk);
                FileDone::Unlinked(Ok(()))
            }
            Work::Unlink(paths) => {
                FileDone::Unlinked(unlink_all(retrying_disk, &paths, Reason::Retired).map(drop))
            }
            Work::Delete { cache, segments, topic_id, from, to } => {
                // A partition without files has no directory, so a directory with this name may belong to a
                // newer partition. Check the topic id.
                let is_same_topic =
                    topic_id_in(retrying_disk, &from).is_some_and(|id| id == topic_id_text(topic_id));
                segments.iter().for_each(|files| cache.drop_segment(files));
                let moved = if is_same_topic {
                    move_directory(retrying_disk, &from, to, Some(Reason::ReplicaRemoved))
                } else {
                    Ok(None)
                };
                FileDone::Moved(moved)
            }
            Work::RemoveDirectory(path) => {
                let removed = destroy::remove_directory(retrying_disk, &path, Reason::Retired).map(drop);
                FileDone::Unlinked(removed.map_err(|error| FilesError::write(&path, "removing", error)))
            }
            Work::Pool(job) => job.run(retrying_disk),
            Work::SetAside(job) => FileDone::Moved(job.run(retrying_disk)),
            Work::Release(job) => FileDone::Unlinked(job.run(retrying_disk)),
            Work::Read { view, from, up_to, max_bytes, min_one_batch, hides_empty } => {
                let read = view.read(disk, from, up_to, max_bytes, min_one_batch);
                FileDone::Read(read.map(|read| match hides_empty {
                    true => ReadBatches { data: crate::batch::empty::visible(read.data, from), ..read },
                    false => read,
                }))
            }
            Work::Verify { view, from, max_bytes, identity } => {
                FileDone::Read(view.verify(disk, from, max_bytes, identity.as_deref()))
            }
            Work::Entries { view, from, max_bytes, is_for_repair } => {
                FileDone::Entries(view.entries(disk, from, max_bytes, is_for_repair))
            }
            Work::OffsetForTimestamp { views, timestamp, from, up_to, unwritten: (since_ms, batches) } => {
                // Passing over a batch that cannot be searched would return a later offset.
                let find = |batch: &bytes::Bytes| {
                    let found = crate::records::find_timestamp(batch, since_ms, from).transpose()?;
                    Some(found.map_err(|error| FilesError::Read {
                        path: "a batch in memory or in the object store".into(),
                        source: Arc::new(std::io::Error::other(error.to_string())),
                    }))
                };
                let in_files = offset_for_timestamp(disk, &views, timestamp, from, up_to);
                FileDone::FoundTime(
                    in_files.transpose().or_else(|| batches.iter().find_map(find)).transpose(),
                )
            }
        }
    }

    /// Extends a search of the files by timestamp to `batches`, which are not in the files yet. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn or_search_batches(
        in_files: Option<Self>,
        timestamp: i64,
        from: KafkaOffset,
        batches: Vec<bytes::Bytes>,
    ) -> Option<Self> {
        match in_files {
            Some(Self(Work::OffsetForTimestamp { views, timestamp: in_files, from, up_to, .. })) => {
                let unwritten = (timestamp, batches);
                Some(Self(Work::OffsetForTimestamp { views, timestamp: in_files, from, up_to, unwritten }))
            }
            None if !batches.is_empty() => {
                let (views, unwritten) = (Vec::new(), (timestamp, batches));
                Some(Self(Work::OffsetForTimestamp { views, timestamp, from, up_to: from, unwritten }))
            }
            other => other,
        }
    }
}

impl std::fmt::Debug for FileJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self.0 {
            Work::Append(_) => "FileJob::Append",
            Work::Allocate(_) => "FileJob::Allocate",
            Work::Sync(_) => "FileJob::Sync",
            Work::Snapshot(_) => "FileJob::Snapshot",
            Work::Drop(_) => "FileJob::Drop",
            Work::Compact(_) => "FileJob::Compact",
            Work::Replace(_) => "FileJob::Replace",
            Work::Finalize(_) => "FileJob::Settle",
            Work::Discard(_) => "FileJob::Discard",
            Work::Unlink(_) => "FileJob::Unlink",
            Work::Delete { .. } => "FileJob::Delete",
            Work::RemoveDirectory(_) => "FileJob::RemoveDirectory",
            Work::Pool(_) => "FileJob::Pool",
            Work::SetAside(_) => "FileJob::SetAside",
            Work::Release(_) => "FileJob::Release",
            Work::Read { .. } => "FileJob::Read",
            Work::Verify { .. } => "FileJob::Verify",
            Work::Entries { .. } => "FileJob::Entries",
            Work::OffsetForTimestamp { .. } => "FileJob::FindTime",
        })
    }
}

/// Makes everything written since the last sync durable.
pub(super) struct SyncJob {
    pub(super) cache: Arc<FileCache>,
    pub(super) dir: PathBuf,
    pub(super) files: Vec<(Arc<SegmentFiles>, SegmentFileKind)>,
    /// The id of the active segment.
    pub(super) active_segment_id: Option<u64>,
    pub(super) other_paths: Vec<PathBuf>,
    /// Whether files were created in the directory.
    pub(super) has_new_files: bool,
    /// Whether the directory itself was created.
    pub(super) is_created: bool,
    /// New contents of `leader-epoch-checkpoint`.
    pub(super) epoch_checkpoint: Option<String>,
}

impl SyncJob {
    fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        for (files, file_kind) in &self.files {
            let path = files.path(*file_kind);
            let file = match self.cache.sync_handle(disk, files, *file_kind) {
                // Startup rebuilds an index.
                Err(error)
                    if *file_kind == SegmentFileKind::Index
                        && error.kind() == std::io::ErrorKind::NotFound =>
                {
                    continue;
                }
                file => file,
            };
            let synced = file.and_then(|file| {
                file.fdatasync()?;
                files.check_or_restore_file(
                    disk,
                    *file_kind,
                    &*file,
                    self.active_segment_id == Some(files.id),
                )
            });
            synced.map_err(|error| fatal(&path, "fdatasync", error))?;
        }
        for path in &self.other_paths {
            let synced = disk.open(path, disk::OpenMode::Read).and_then(|file| file.fdatasync());
            synced.map_err(|error| fatal(path, "fdatasync", error))?;
        }
        if let Some(epochs) = &self.epoch_checkpoint {
            let path = self.dir.join(EPOCHS_FILE);
            match disk::replace_file(disk, &path, epochs.as_bytes()) {
                Ok(()) => {}
                // Only Kafka's tools read this file, and it is rewritten at the next change, so a failure
                // need not stall the partition.
                Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {}
                Err(error) => return Err(fatal(&path, "replacing", error)),
            }
        }
        if self.has_new_files {
            disk.sync_dir(&self.dir).map_err(|error| fatal(&self.dir, "fsync of the directory", error))?;
        }
        if self.is_created {
            disk::sync_parent(disk, &self.dir)
                .map_err(|error| fatal(&self.dir, "fsync of its parent", error))?;
        }
        Ok(())
    }
}

/// Durably writes a producer snapshot, then removes the snapshots that it replaces.
pub(super) struct SnapshotJob {
    pub(super) dir: PathBuf,
    pub(super) path: PathBuf,
    pub(super) bytes: bytes::Bytes,
    pub(super) obsolete: Vec<PathBuf>,
}

impl SnapshotJob {
    fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        let failed = |error| FilesError::write(&self.dir, "writing a producer snapshot", error);
        // ORDER: the new snapshot and its name are durable before an older one is removed.
        disk::replace_file(disk, &self.path, &self.bytes).map_err(failed)?;
        unlink_all(disk, &self.obsolete, Reason::NoRecords).map(drop)
    }
}

/// Renames dropped files, so that a later startup does not treat them as part of the partition log. They are
/// unlinked later.
pub(super) struct DropJob {
    pub(super) cache: Arc<FileCache>,
    /// The dropped segments, oldest first, so that a crash leaves no gap in the partition log.
    pub(super) segments: Vec<Arc<SegmentFiles>>,
    pub(super) snapshots: Vec<PathBuf>,
}

impl DropJob {
    fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        for files in &self.segments {
            // ORDER: a concurrent read must know why the file is missing.
            self.cache.drop_segment(files);
            for file_kind in SegmentFileKind::ALL {
                rename_deleted(disk, &files.path(file_kind))?;
            }
        }
        self.snapshots.iter().try_for_each(|path| rename_deleted(disk, path))
    }

    /// Returns the paths that the files have after the job.
    pub(super) fn renamed_paths(&self) -> Vec<PathBuf> {
        let parts = self
            .segments
            .iter()
            .flat_map(|files| SegmentFileKind::ALL.map(|file_kind| files.path(file_kind)));
        parts.chain(self.snapshots.iter().cloned()).map(|path| deleted_path(&path)).collect()
    }
}

pub(super) fn fatal(path: &Path, operation: &'static str, error: std::io::Error) -> FilesError {
    FilesError::Fatal { path: path.into(), doing: operation, source: Arc::new(error) }
}

pub(super) fn deleted_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(DELETED_FILE_SUFFIX);
    name.into()
}

fn rename_deleted(disk: &dyn Disk, path: &Path) -> Result<(), FilesError> {
    // The file is missing if an earlier job failed partway.
    let renamed = destroy::rename(disk, path, &deleted_path(path), Reason::BelowLogStart);
    renamed.map(drop).map_err(|error| FilesError::write(path, "renaming", error))
}

/// Unlinks the paths that exist. Returns true if any did.
pub(super) fn unlink_all(
    disk: &dyn Disk,
    paths: impl IntoIterator<Item = impl AsRef<Path>>,
    reason: Reason,
) -> Result<bool, FilesError> {
    paths.into_iter().try_fold(false, |has_removed, path| {
        let path = path.as_ref();
        Ok(has_removed
            | destroy::remove_file(disk, path, reason)
                .map_err(|error| FilesError::write(path, "unlinking", error))?)
    })
}

/// Durably renames a directory. `reason` is set if the directory will be removed under its new name.
pub(super) fn move_directory(
    disk: &dyn Disk,
    from: &Path,
    to: PathBuf,
    reason: Option<Reason>,
) -> Result<Option<PathBuf>, FilesError> {
    let failed = |error| FilesError::write(from, "moving aside", error);
    if !disk.exists(from).map_err(failed)? {
        return Ok(None);
    }
    match reason {
        Some(reason) => destroy::rename(disk, from, &to, reason).map(drop),
        None => disk.rename(from, &to),
    }
    .map_err(failed)?;
    // ORDER: the deletion is durable before the partition is forgotten (core/docs/safety.md, rule 19).
    disk::sync_parent(disk, from).map_err(failed)?;
    Ok(Some(to))
}

fn offset_for_timestamp(
    disk: &dyn Disk,
    views: &[SegmentView],
    timestamp: i64,
    from: KafkaOffset,
    up_to: KafkaOffset,
) -> Result<Option<(KafkaOffset, i64)>, FilesError> {
    for view in views {
        if let Some(found) = view.offset_for_timestamp(disk, timestamp, from, up_to)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}
