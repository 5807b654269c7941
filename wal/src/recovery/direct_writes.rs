//! Reads back directly written batches (core/docs/large-batches.md). A batch's whole blocks come from the
//! partition file, and its first and last bytes from the WAL frame.

use std::io;
use std::path::Path;

use crate::disk::{Disk, OpenMode, RetryOnEmfile};
use crate::frame::{DirectBatchPayload, batch_is_valid};
use crate::partition::log_path;

/// The result of reading a directly written batch.
pub(super) enum DirectBatchRead {
    /// The complete, valid batch.
    Valid(Vec<u8>),
    /// The partition file does not hold the batch.
    Missing,
    /// The partition file does not exist.
    NoFile,
}

/// Reassembles a directly written batch. Set `may_be_unsynced` if the batch's WAL write may not have been
/// durable. The partition file is then synced before it is read.
///
/// # Errors
/// If a disk operation fails.
pub(super) fn read_direct_batch(
    disk: &dyn Disk,
    partitions_dir: &Path,
    batch: &DirectBatchPayload<'_>,
    may_be_unsynced: bool,
) -> io::Result<DirectBatchRead> {
    let disk = &RetryOnEmfile(disk);
    let path = log_path(&partitions_dir.join(batch.directory), batch.place.segment_base);
    let file = match disk.open(&path, OpenMode::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(DirectBatchRead::NoFile),
        file => file?,
    };
    if may_be_unsynced {
        // ORDER: sync before reading, because recovery relies on this data and a killed process may have left
        // it in the drive's cache.
        file.fdatasync()?;
    }
    let aligned_range = batch.place.aligned_range();
    // Check before allocating, because the length was read from the disk.
    if file.len()? < aligned_range.end {
        return Ok(DirectBatchRead::Missing);
    }
    let (head, tail) = batch.ends;
    let mut batch_bytes = vec![0; batch.place.len as usize];
    batch_bytes[..head.len()].copy_from_slice(head);
    let tail_at = batch_bytes.len() - tail.len();
    file.read_exact_at(&mut batch_bytes[head.len()..tail_at], aligned_range.start)?;
    batch_bytes[tail_at..].copy_from_slice(tail);
    Ok(if batch_is_valid(&batch_bytes) {
        DirectBatchRead::Valid(batch_bytes)
    } else {
        DirectBatchRead::Missing
    })
}
