//! The files of a replaced replica, which are kept until its successor has the same records (core/docs/safety.md,
//! rule 37). The jobs run on helper threads.
//!
//! The directory is renamed to `<topic>-<partition>.<topic id>.<Raft group>.<successor's peer id>.replaced-stray`.
//! Every release leaves a name that ends in `-stray` alone.
//!
//! Invariant: a directory that names another partition becomes an ordinary stray directory, and is never removed.

use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, BufMut as _};

use super::delete::unused_stray_path;
use super::error::FilesError;
use super::headers::BatchHeaderScanner;
use super::jobs::{FileJob, Work, move_directory};
use super::names::{log_path, topic_id_in};
use super::open::DirectoryListing;
use super::{FileStore, PartitionLog};
use crate::disk::destroy::{self, Reason};
use crate::disk::{Disk, OpenMode};
use crate::frame::BLOCK;
use crate::types::{KafkaOffset, PeerId, RaftGroupId};

const SUFFIX: &str = ".replaced-stray";

/// Begins a `.log` file whose first batches were freed. The position and offset of the next batch follow.
const FREED_PREFIX_MAGIC: &[u8; 8] = b"freed-1\n";

/// The directory of a replaced replica.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReplacedReplicaDir {
    /// The directory.
    pub path: PathBuf,
    /// The partition's Raft group.
    pub group: RaftGroupId,
    /// The replica that replaced the owner of these files.
    pub successor: PeerId,
}

impl ReplacedReplicaDir {
    /// Parses the path of a directory that [`PartitionLog::set_aside`] has renamed.
    #[must_use]
    pub fn parse(path: PathBuf) -> Option<Self> {
        let mut numbers = path.to_str()?.strip_suffix(SUFFIX)?.rsplit('.').map(|part| part.parse().ok());
        let (successor, group) = (PeerId(numbers.next()??), RaftGroupId(numbers.next()??));
        Some(Self { path, group, successor })
    }

    /// Lists a node's directories of replaced replicas. Those that cannot be listed stay on disk.
    #[must_use]
    pub fn list(disk: &dyn Disk, store: &FileStore) -> Vec<Self> {
        let entries = disk.list_dir(&store.data_dir).unwrap_or_default();
        entries.iter().filter_map(|entry| Self::parse(store.data_dir.join(&entry.name))).collect()
    }

    /// Returns a job that frees the records from `from` to `copied_end`, which the successor must have received from its
    /// leader. With `None`, the job removes the directory, unless it has records below `from`. Its result is
    /// `Unlinked`.
    #[must_use]
    pub fn release(&self, from: KafkaOffset, copied_end: Option<KafkaOffset>) -> FileJob {
        FileJob(Work::Release(ReleaseJob { dir: self.path.clone(), from, copied_end }))
    }
}

impl PartitionLog {
    /// Returns a job that renames the directory, so that `successor` can start empty. Its result is `Moved`.
    /// A directory that names another partition is moved only if `was_foreign` says that startup found it so.
    /// Otherwise it belongs to a newer topic of the same name.
    ///
    /// # Panics
    /// If a job that changes files is in flight.
    #[must_use]
    pub fn set_aside(self, successor: PeerId, was_foreign: bool) -> FileJob {
        assert!(!self.is_busy(), "one job that changes files at a time");
        FileJob(Work::SetAside(SetAsideJob { log: Box::new(self), successor, was_foreign }))
    }
}

pub(super) struct SetAsideJob {
    log: Box<PartitionLog>,
    successor: PeerId,
    was_foreign: bool,
}

impl SetAsideJob {
    pub(super) fn run(self, disk: &dyn Disk) -> Result<Option<PathBuf>, FilesError> {
        let PartitionLog { store, identity, dir, segments, .. } = *self.log;
        let is_foreign = identity.is_foreign(disk, &dir);
        let mut to = store
            .data_dir
            .join(identity.name_with_id(&format!(".{}.{}{SUFFIX}", identity.group, self.successor.0)));
        if is_foreign || disk.exists(&to).map_err(|error| FilesError::read(&to, error))? {
            let id = topic_id_in(disk, &dir).unwrap_or_default();
            to = unused_stray_path(disk, &store.data_dir, &identity.directory_name(), &id)?;
        }
        segments.iter().for_each(|segment| store.cache.drop_segment(&segment.files));
        if is_foreign && !self.was_foreign { Ok(None) } else { move_directory(disk, &dir, to, None) }
    }
}

pub(super) struct ReleaseJob {
    dir: PathBuf,
    from: KafkaOffset,
    copied_end: Option<KafkaOffset>,
}

impl ReleaseJob {
    pub(super) fn run(self, disk: &dyn Disk) -> Result<(), FilesError> {
        let to_files_error = |error| FilesError::write(&self.dir, "removing", error);
        if !disk.exists(&self.dir).map_err(to_files_error)? {
            return Ok(());
        }
        let bases = DirectoryListing::read(disk, &self.dir)?.base_offsets;
        let Some(copied_end) = self.copied_end else {
            if bases.first().is_some_and(|first| *first < self.from) {
                tracing::warn!(path = %self.dir.display(),
                    "the files of a replaced replica are kept, because the other replicas lack the offsets below {}",
                    self.from
                );
                return Ok(());
            }
            return destroy::remove_directory(disk, &self.dir, Reason::Rebuilt)
                .map(drop)
                .map_err(to_files_error);
        };
        let mut copied_bases = bases.range(self.from..).filter(|base| **base <= copied_end);
        let Some(&last) = copied_bases.next_back() else { return Ok(()) };
        for base in copied_bases {
            destroy::remove_file(disk, &log_path(&self.dir, *base), Reason::Rebuilt)
                .map_err(to_files_error)?;
        }
        match free_prefix(disk, &log_path(&self.dir, last), last, copied_end) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(()),
            freed => freed.map_err(to_files_error),
        }
    }
}

/// Frees the batches below `copied_end` within one segment, because the disk may not hold even that segment twice.
fn free_prefix(disk: &dyn Disk, path: &Path, base: KafkaOffset, copied_end: KafkaOffset) -> io::Result<()> {
    let block = BLOCK as u64;
    if disk.file_len(path).unwrap_or(0) <= block {
        return Ok(());
    }
    let (file, mut head) = (disk.open(path, OpenMode::ReadWrite)?, [0; 24]);
    file.read_exact_at(&mut head, 0)?;
    let resume_point =
        head.strip_prefix(FREED_PREFIX_MAGIC).map(|mut rest| (rest.get_u64(), KafkaOffset(rest.get_i64())));
    let (mut end, mut next) = resume_point.unwrap_or((0, base));
    let mut headers = BatchHeaderScanner::new(&*file, end.min(file.len()?), next)?;
    while let Some((position, info)) = headers.next()?.filter(|(_, info)| info.next_offset() <= copied_end) {
        (end, next) = (position + info.size_bytes as u64, info.next_offset());
    }
    // Batches that the replaced replica has read may still be on their way to a follower or a consumer (rule 7).
    if end <= block || !file.is_unused()? {
        return Ok(());
    }
    let mut head = FREED_PREFIX_MAGIC.to_vec();
    head.put_u64(end);
    head.put_i64(next.0);
    // ORDER: the position is durable before the headers that lead to it are freed.
    destroy::overwrite(&*file, &head, 0, Reason::Rebuilt)?;
    file.fdatasync()?;
    destroy::punch_hole(&*file, block, end - block, Reason::Rebuilt)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch;
    use crate::disk::SimDisk;
    use crate::records::BatchBuilder;
    use crate::types::Term;

    #[test]
    fn a_prefix_is_freed_only_once_its_file_has_no_reader() {
        let mut contents = Vec::new();
        for offset in 0..4 {
            let mut builder = BatchBuilder::new();
            builder.push(0, None, Some(&[7; 2 * BLOCK]));
            let mut data = builder.build().unwrap();
            batch::assign(&mut data, KafkaOffset(offset), Term(1).leader_epoch());
            contents.extend_from_slice(&data);
        }
        let (disk, path) = (SimDisk::new(1), Path::new("/d/0.log"));
        disk.put_file(path, contents.clone());
        let mapping = disk.open(path, OpenMode::Read).unwrap().map(contents.len()).unwrap();
        free_prefix(&disk, path, KafkaOffset(0), KafkaOffset(3)).unwrap();
        assert!(mapping.bytes(0..contents.len()) == contents);

        drop(mapping);
        _ = free_prefix(&disk, path, KafkaOffset(0), KafkaOffset(3));
        assert!(disk.contents(path).unwrap().starts_with(FREED_PREFIX_MAGIC));
    }
}
