//! Handles a segment file that another program has removed or replaced while the node was writing to it. Runs on a
//! helper thread.
//!
//! Invariant: bytes in a file without a name never count as synced, so the WAL keeps them (core/docs/safety.md,
//! rule 37).

use std::io;
use std::path::Path;

use crate::disk::{self, Disk, DiskFile, OpenMode};

const COPY_BYTES: usize = 1 << 20;

/// Writes a removed file back from its open handle. Fails for a file that was replaced, which may be the better
/// copy, and for the active segment, whose handle still receives direct writes.
pub(super) fn restore(disk: &dyn Disk, file: &dyn DiskFile, path: &Path, is_active: bool) -> io::Result<()> {
    let is_replaced = disk.exists(path)?;
    if !is_replaced {
        let (copy, len, mut buffer) =
            (disk.open(path, OpenMode::ReadWrite)?, file.len()?, vec![0; COPY_BYTES]);
        for position in (0..len).step_by(COPY_BYTES) {
            let piece = &mut buffer[..COPY_BYTES.min((len - position) as usize)];
            file.read_exact_at(piece, position)?;
            copy.write_all_at(piece, position)?;
        }
        copy.fdatasync()?;
        disk::sync_parent(disk, path)?;
    }
    if is_replaced || is_active {
        return Err(io::Error::other(
            "another program has removed or replaced the file; restart the node to recover its newest records from the WAL",
        ));
    }
    Ok(())
}
