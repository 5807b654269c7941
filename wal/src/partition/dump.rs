//! `chronik-server log dump FILE`: prints a `.log` file in human-readable form, one line per batch.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;

use super::error::FilesError;
use super::mapped::MappedLog;
use super::view::LogView;
use crate::batch::HEADER_BYTES;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::records::{Detail, write_records};
use crate::types::KafkaOffset;

/// Returns whether the header at `position` is all zeros. The header of a directly written batch is written
/// only once the batch is committed (core/docs/large-batches.md).
fn is_header_zeroed(file: &dyn DiskFile, position: u64) -> std::io::Result<bool> {
    let mut start = [0; HEADER_BYTES];
    let count = file.read_at(&mut start, position)?;
    Ok(start[..count].iter().all(|byte| *byte == 0))
}

/// Writes one line per batch of a `.log` file: position, offsets, record count, timestamps, leader epoch,
/// producer, codec, size and whether the checksum is valid. If requested, the batch's records follow. Memory
/// use is bounded by one batch.
///
/// A wrong checksum is reported in the batch's line, and the dump continues. An invalid batch header ends the
/// dump with an error, because the next batch cannot be located.
///
/// # Errors
/// [`FilesError::Damaged`] if no batch begins at the expected position; any error from the disk or the
/// writer.
pub fn dump_log(disk: &dyn Disk, path: &Path, detail: Detail, out: &mut dyn Write) -> Result<(), FilesError> {
    let read_error = |error| FilesError::read(path, error);
    let write_error = |error| FilesError::write(path, "writing the dump", error);
    let file = disk.open(path, OpenMode::Read).map_err(read_error)?;
    let bytes = file.len().map_err(read_error)?;
    if bytes == 0 {
        return writeln!(out, "{} is empty", path.display()).map_err(write_error);
    }
    let len = usize::try_from(bytes).map_err(|_| read_error(std::io::ErrorKind::OutOfMemory.into()))?;
    let map = MappedLog::new(file.map(len).map_err(read_error)?, &Arc::default());
    let mut log = LogView::new(map, path.into(), bytes);
    let mut position = 0;
    let mut next_offset = KafkaOffset(0);
    while position < bytes {
        if is_header_zeroed(&*file, position).map_err(read_error)? {
            let rest = bytes - position;
            return writeln!(out, "position {position}: {rest} bytes without a committed batch")
                .map_err(write_error);
        }
        let info = log.header(position, next_offset)?;
        let crc = match log.verified_batch(position, &info) {
            Ok(_) => "ok",
            Err(FilesError::Damaged { .. }) => "WRONG",
            Err(error) => return Err(error),
        };
        let codec = info.compression().map_or_else(
            |_| format!("unknown({})", info.compression_code()),
            |codec| format!("{codec:?}").to_lowercase(),
        );
        writeln!(
            out,
            "position {position} offsets {}..{} count {} base timestamp {} max timestamp {} leader epoch {} producer {} \
             epoch {} sequence {}..{} transactional {} control {} codec {codec} bytes {} crc {:#010x} {crc}",
            info.base_offset,
            info.last_offset(),
            info.record_count,
            info.base_timestamp,
            info.max_timestamp,
            info.leader_epoch,
            info.producer_id,
            info.producer_epoch,
            info.base_sequence,
            info.last_sequence(),
            info.is_transactional(),
            info.is_control(),
            info.size_bytes,
            info.crc,
        )
        .map_err(write_error)?;
        if detail == Detail::Records
            && let Ok(batch) = log.verified_batch(position, &info)
        {
            write_records(batch, out).map_err(write_error)?;
        }
        position += info.size_bytes as u64;
        next_offset = info.next_offset();
    }
    Ok(())
}
