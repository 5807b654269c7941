//! Detects a segment file that another program has removed, renamed or replaced while the node was writing to it.
//! Runs on a helper thread.
//!
//! Invariant: bytes count as synced only if their file still has the segment's name. Otherwise the WAL keeps them
//! (core/docs/safety.md, rule 37).

use std::io;
use std::path::Path;

use super::names::{SegmentFileKind, SegmentFiles};
use crate::disk::{self, Disk, DiskFile, FileId, OpenMode, file_replaced_error};

const COPY_BYTES: usize = 1 << 20;

impl SegmentFiles {
    /// Records the file that receives the writes. An index is not tracked, because startup rebuilds it.
    pub(super) fn record_file_id(&self, file_kind: SegmentFileKind, file: &dyn DiskFile) -> io::Result<()> {
        let Some(id) = file.id()?.filter(|_| file_kind != SegmentFileKind::Index) else { return Ok(()) };
        if *self.written_file_ids[file_kind as usize].get_or_init(|| id) == id {
            Ok(())
        } else {
            Err(file_replaced_error())
        }
    }

    /// Checks that the file that has received the writes still has its name.
    pub(super) fn check_file_id(&self, file_kind: SegmentFileKind) -> io::Result<()> {
        match self.written_file_ids[file_kind as usize].get() {
            Some(id) if FileId::of_path(&self.path(file_kind))? != Some(*id) && !self.is_dropped() => {
                Err(file_replaced_error())
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::check_file_id`], but writes a missing file back from its handle. That is not enough for the active
    /// segment, whose old file still receives writes. A replacement stays, because it may be the better copy.
    pub(super) fn check_or_restore_file(
        &self,
        disk: &dyn Disk,
        file_kind: SegmentFileKind,
        file: &dyn DiskFile,
        is_active: bool,
    ) -> io::Result<()> {
        let Err(error) = self.check_file_id(file_kind) else { return Ok(()) };
        let path = self.path(file_kind);
        if disk.exists(&path)? || file.id()?.as_ref() != self.written_file_ids[file_kind as usize].get() {
            return Err(error);
        }
        restore_from_handle(disk, file, &path)?;
        if is_active { Err(error) } else { Ok(()) }
    }
}

fn restore_from_handle(disk: &dyn Disk, file: &dyn DiskFile, path: &Path) -> io::Result<()> {
    let (copy, len, mut buffer) = (disk.open(path, OpenMode::CreateNew)?, file.len()?, vec![0; COPY_BYTES]);
    for position in (0..len).step_by(COPY_BYTES) {
        let chunk = &mut buffer[..COPY_BYTES.min((len - position) as usize)];
        file.read_exact_at(chunk, position)?;
        copy.write_all_at(chunk, position)?;
    }
    copy.fdatasync()?;
    disk::sync_parent(disk, path)
}
