//! Deletion of whole partitions, and the handling of unknown directories at startup (core/docs/safety.md,
//! rule 19).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::PartitionLog;
use super::error::FilesError;
use super::jobs::{FileJob, Work, move_directory};
use super::names::{DELETE_SUFFIX, PartitionIdentity, STRAY_SUFFIX, topic_id_in, topic_id_text};
use crate::disk::Disk;
use crate::disk::destroy::{self, Reason};

/// The result of [`sweep`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SweepReport {
    /// Directories that were removed because their partitions had been deleted before the last shutdown.
    pub removed: Vec<PathBuf>,
    /// The paths to which directories of partitions that are not in the cluster metadata were renamed.
    /// chronik never deletes these directories.
    pub stray: Vec<PathBuf>,
}

impl PartitionLog {
    /// Returns a job that deletes the partition by durably renaming its directory, so that a new partition
    /// with the same name does not find the old files. The job's result is the path to remove with
    /// [`FileJob::remove_directory`] after `file.delete.delay.ms`.
    ///
    /// # Panics
    /// If a job that changes files is in flight.
    #[must_use]
    pub fn delete(self) -> FileJob {
        assert!(!self.is_busy(), "one job that changes files at a time");
        let to = self.store.data_dir.join(self.identity.deleted_name());
        let segments = self.segments.into_iter().map(|segment| segment.files).collect();
        let topic_id = self.identity.topic_id;
        FileJob(Work::Delete { cache: self.store.cache, segments, topic_id, from: self.dir, to })
    }
}

/// Cleans up the data directory at startup: completes deletions and renames the directories of unknown
/// partitions.
///
/// Call this only after the metadata log has caught up. Until then, an existing partition may look unknown.
///
/// # Errors
/// If a disk operation fails. The files of known partitions are untouched.
pub fn sweep(
    disk: &dyn Disk,
    data_dir: &Path,
    known: &BTreeSet<PartitionIdentity>,
) -> Result<SweepReport, FilesError> {
    sweep_except(disk, data_dir, known, &BTreeSet::new())
}

/// Like [`sweep`], but leaves the directories named in `needed` in place, whatever their `partition.metadata` says.
///
/// # Errors
/// If a disk operation fails.
pub fn sweep_except(
    disk: &dyn Disk,
    data_dir: &Path,
    known: &BTreeSet<PartitionIdentity>,
    needed: &BTreeSet<String>,
) -> Result<SweepReport, FilesError> {
    let mut report = SweepReport::default();
    if !disk.exists(data_dir).map_err(|error| FilesError::read(data_dir, error))? {
        return Ok(report);
    }
    let known: BTreeSet<(String, String)> =
        known.iter().map(|identity| (identity.directory_name(), topic_id_text(identity.topic_id))).collect();
    let entries = disk.list_dir(data_dir).map_err(|error| FilesError::read(data_dir, error))?;
    let is_ignored = |name: &str| name.ends_with(STRAY_SUFFIX) || name == "lost+found";
    for entry in entries.iter().filter(|entry| entry.is_dir && !is_ignored(&entry.name)) {
        let path = data_dir.join(&entry.name);
        if is_marked_for_deletion(&entry.name) {
            destroy::remove_directory(disk, &path, Reason::Retired)
                .map_err(|error| FilesError::write(&path, "removing", error))?;
            report.removed.push(path);
            continue;
        }
        let topic_id = topic_id_in(disk, &path);
        let is_known = match &topic_id {
            Some(id) => known.contains(&(entry.name.clone(), id.clone())),
            // A crash before the first sync may leave no `partition.metadata`. Such a directory holds no
            // durable data.
            None => known.iter().any(|(name, _)| *name == entry.name),
        };
        if is_known || needed.contains(&entry.name) {
            continue;
        }
        let id = topic_id.unwrap_or_else(|| "unknown".to_owned());
        let stray_path = unused_stray_path(disk, data_dir, &entry.name, &id)?;
        report.stray.extend(move_directory(disk, &path, stray_path, None)?);
    }
    Ok(report)
}

/// Returns whether chronik gave a directory this name in order to remove it.
fn is_marked_for_deletion(name: &str) -> bool {
    let id = name.strip_suffix(DELETE_SUFFIX).and_then(|rest| rest.rsplit_once('.'));
    name == super::pool::DIRECTORY || id.is_some_and(|(_, id)| id.len() == topic_id_text([0; 16]).len())
}

/// Returns the path `<name>.<topic id>-stray`. Shortens a name that is too long, and adds a number if the
/// path already exists.
pub(super) fn unused_stray_path(
    disk: &dyn Disk,
    data_dir: &Path,
    name: &str,
    id: &str,
) -> Result<PathBuf, FilesError> {
    let short_name: String = name.chars().take(200).collect();
    let mut number = 0_u32;
    loop {
        let counter_suffix = if number == 0 { String::new() } else { format!(".{number}") };
        let path = data_dir.join(format!("{short_name}.{id}{counter_suffix}{STRAY_SUFFIX}"));
        if !disk.exists(&path).map_err(|error| FilesError::read(&path, error))? {
            return Ok(path);
        }
        number += 1;
    }
}
