//! Checks that a WAL has the records that startup is about to cut from a partition's files (core/docs/safety.md,
//! rule 37). Read-only and blocking; runs before any shard is opened.
//!
//! Invariant: a batch reaches its partition file only after it is committed and durable in this node's WAL. A
//! valid batch beyond the end of the WAL therefore proves that the WAL is incomplete or an older copy. The
//! exception is a batch that a repair has given up, and a repair raises the term above those batches.

use std::io;
use std::path::Path;

use super::error::FilesError;
use super::headers::BatchHeaderScanner;
use super::names::{PartitionIdentity, SegmentFileKind, file_name, log_path};
use super::open::DirectoryListing;
use super::raft_log_file::{RAFT_FILE_BYTES_MAX, RaftFile};
use super::{FileStore, PartitionLog};
use crate::batch::BatchInfo;
use crate::disk::{self, Disk, OpenMode};
use crate::entry::EntryKind;
use crate::frame::batch_is_valid;
use crate::recovery::RecoveredGroup;
use crate::shard_wal::PAYLOAD_MAX;
use crate::types::KafkaOffset;

impl PartitionLog {
    /// Describes a committed batch that the partition's files have and `recovered_group` lacks, if there is one.
    ///
    /// # Errors
    /// If the files cannot be accessed or have a newer format. Corruption is left to [`Self::open`].
    pub fn find_batch_beyond_wal(
        disk: &dyn Disk,
        store: &FileStore,
        identity: &PartitionIdentity,
        recovered_group: &RecoveredGroup,
    ) -> Result<Option<String>, FilesError> {
        let dir = store.data_dir.join(identity.directory_name());
        match search_segments(disk, &dir, identity, recovered_group) {
            Err(error) if error.is_corruption() => Ok(None),
            result => result,
        }
    }
}

fn search_segments(
    disk: &dyn Disk,
    dir: &Path,
    identity: &PartitionIdentity,
    recovered_group: &RecoveredGroup,
) -> Result<Option<String>, FilesError> {
    let (start, term) =
        recovered_group.state.as_ref().map(|state| (state.log_start, state.hard.term)).unwrap_or_default();
    let checkpoint = recovered_group.flushed.filter(|checkpoint| checkpoint.index > start.index);
    let wal_end_offset = match recovered_group.entries.last() {
        Some(last) => last.base_offset.plus((last.kind == EntryKind::Batch).into()),
        None => checkpoint.map_or(start.base_offset, |checkpoint| checkpoint.next_offset),
    };
    let is_beyond_wal =
        |info: &BatchInfo| info.base_offset >= wal_end_offset && info.leader_epoch >= term.leader_epoch();
    let base_offsets = DirectoryListing::read(disk, dir)?.base_offsets;
    for &base in base_offsets.range(checkpoint.unwrap_or_default().segment_base..) {
        let is_before_end =
            base_offsets.range(base.plus(1)..).next().is_some_and(|next| *next <= wal_end_offset);
        if !belongs_to(disk, dir, base, identity)? || is_before_end {
            continue;
        }
        let from = checkpoint
            .filter(|checkpoint| checkpoint.segment_base == base)
            .map_or((0, base), |checkpoint| (checkpoint.position, checkpoint.next_offset));
        let path = log_path(dir, base);
        if let Some(offset) =
            find_batch(disk, &path, from, is_beyond_wal).map_err(|error| FilesError::read(&path, error))?
        {
            return Ok(Some(format!(
                "{} has the committed offset {offset}, which the WAL lacks",
                path.display()
            )));
        }
    }
    Ok(None)
}

/// Returns whether a segment belongs to the partition, rather than to a deleted topic of the same name.
fn belongs_to(
    disk: &dyn Disk,
    dir: &Path,
    base: KafkaOffset,
    identity: &PartitionIdentity,
) -> Result<bool, FilesError> {
    let path = dir.join(file_name(base, SegmentFileKind::Raft.extension()));
    let bytes =
        disk::read_file(disk, &path, RAFT_FILE_BYTES_MAX).map_err(|error| FilesError::read(&path, error));
    match bytes.and_then(|bytes| RaftFile::decode(&path, bytes, |_| false)) {
        Err(error) if error.is_corruption() => Ok(identity.check(disk, dir).is_ok()),
        file => Ok(file?.header.group == identity.group),
    }
}

/// Returns the offset of the first valid batch for which `is_still_needed` is true.
fn find_batch(
    disk: &dyn Disk,
    path: &Path,
    (position, offset): (u64, KafkaOffset),
    is_wanted: impl Fn(&BatchInfo) -> bool,
) -> io::Result<Option<KafkaOffset>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut headers = BatchHeaderScanner::new(&*file, position, offset)?;
    while let Some((position, info)) = headers.next()? {
        if is_wanted(&info) && info.size_bytes <= PAYLOAD_MAX {
            let mut batch = vec![0; info.size_bytes];
            file.read_exact_at(&mut batch, position)?;
            if batch_is_valid(&batch) {
                return Ok(Some(info.base_offset));
            }
        }
    }
    Ok(None)
}
