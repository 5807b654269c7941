//! Verifies a segment as it is on the disk, for the scrubber. Runs on a helper thread.
//!
//! Invariant: the files are opened by name and read past the page cache, because an open handle would hide a
//! removed file, and a cached page a bad sector.

use bytes::Bytes;

use super::PartitionLog;
use super::direct_read::LoadedRange;
use super::error::FilesError;
use super::jobs::{FileJob, Work};
use super::names::{METADATA_FILE, PartitionIdentity, SWAP_SUFFIX, SegmentFileKind};
use super::raft_log_file::{RAFT_FILE_BYTES_MAX, RaftFile};
use super::read::{READ_BYTES_MAX, ReadBatches, SegmentView};
use super::view::LogView;
use crate::disk::{self, AlignedBuffer, BLOCK_BYTES, Disk, OpenMode};
use crate::types::KafkaOffset;

impl PartitionLog {
    /// Returns a job that verifies about `max_bytes` of batches from an offset on, or `None` at the end of the
    /// files. Its result is that of a read.
    #[must_use]
    pub fn verify(&self, from: KafkaOffset, max_bytes: usize) -> Option<FileJob> {
        let view = self.segment_view(self.segment_number(from)).filter(|view| view.summary.log_bytes > 0)?;
        let has_last_batch = view.summary.next_offset == self.written().next_offset;
        let identity = has_last_batch.then(|| Box::new(self.identity.clone()));
        Some(FileJob(Work::Verify { view, from, max_bytes: max_bytes.min(READ_BYTES_MAX), identity }))
    }
}

impl SegmentView {
    /// At the end of the segment, also verifies the files that only a startup reads: its `.raft` file, and with
    /// `identity`, the directory's `partition.metadata`.
    pub(super) fn verify(
        &self,
        disk: &dyn Disk,
        from: KafkaOffset,
        max_bytes: usize,
        identity: Option<&PartitionIdentity>,
    ) -> Result<ReadBatches, FilesError> {
        let result = self.read_from_disk(disk, from, max_bytes).and_then(|read| {
            if read.left_bytes == 0 {
                self.verify_raft_file(disk)?;
                identity.into_iter().try_for_each(|identity| self.verify_identity(disk, identity))?;
            }
            Ok(read)
        });
        match self.files.is_dropped() {
            // The names may belong to the segment's replacement by now.
            true => Err(FilesError::Gone { path: self.files.path(SegmentFileKind::Log) }),
            false => result,
        }
    }

    fn read_from_disk(
        &self,
        disk: &dyn Disk,
        from: KafkaOffset,
        max_bytes: usize,
    ) -> Result<ReadBatches, FilesError> {
        let path = self.files.path(SegmentFileKind::Log);
        let to_files_error = |error| self.read_error(&path, error);
        let file = disk.open(&path, OpenMode::Read).map_err(to_files_error)?;
        let len = file.len().map_err(to_files_error)?;
        if len < self.summary.log_bytes {
            return Err(FilesError::corrupt(
                &path,
                len,
                format!("the file ends here, but {} bytes were written", self.summary.log_bytes),
            ));
        }
        let cursor = self.seek(disk, |entry| entry.offset <= from)?;
        let start = cursor.position - cursor.position % BLOCK_BYTES as u64;
        let read_len = (self.summary.log_bytes - start).min((max_bytes + 2 * BLOCK_BYTES) as u64) as usize;
        let mut buffer =
            AlignedBuffer::new(read_len.next_multiple_of(BLOCK_BYTES)).map_err(to_files_error)?;
        let count =
            file.read_past_cache_at(buffer.as_mut_bytes(), start).map_err(to_files_error)?.min(read_len);
        let map = file.map(self.summary.log_bytes as usize).map_err(to_files_error)?;
        let mut log = LogView::new(self.cache.wrap_mapping(map), path.clone(), self.summary.log_bytes);
        log.set_loaded(LoadedRange {
            range: start..start + count as u64,
            bytes: Bytes::copy_from_slice(&buffer.as_bytes()[..count]),
        });
        self.read_at(&mut log, cursor, from..KafkaOffset(i64::MAX), max_bytes, true)
    }

    fn verify_identity(&self, disk: &dyn Disk, identity: &PartitionIdentity) -> Result<(), FilesError> {
        let dir = &self.files.dir;
        identity.check(disk, dir).map_err(|error| match error.is_corruption() {
            true => FilesError::Identity {
                dir: dir.clone(),
                what: format!(
                    "{METADATA_FILE} is missing or corrupt; copy it from another replica, or write {:?} to it",
                    identity.metadata_text()
                ),
            },
            false => error,
        })
    }

    fn verify_raft_file(&self, disk: &dyn Disk) -> Result<(), FilesError> {
        let path = self.files.path(SegmentFileKind::Raft);
        // ORDER: until a replacement is finalized, this name still belongs to the segment that it has replaced.
        let swap_path = path.with_extension(format!("{}{SWAP_SUFFIX}", SegmentFileKind::Raft.extension()));
        if disk.exists(&swap_path).map_err(|error| FilesError::read(&swap_path, error))? {
            return Ok(());
        }
        let bytes = disk::read_file(disk, &path, RAFT_FILE_BYTES_MAX)
            .map_err(|error| self.read_error(&path, error))?;
        let valid_bytes = RaftFile::decode(&path, bytes, |_| true).map_or(0, |file| file.valid_bytes);
        match valid_bytes < self.summary.raft_bytes {
            true => Err(FilesError::corrupt(&path, valid_bytes, "a record is missing or does not verify")),
            false => Ok(()),
        }
    }
}
