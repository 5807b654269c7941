//! `chronik-server log dump FILE` for a WAL segment or the shared WAL: prints its WAL writes and frames as
//! human-readable lines.

use std::io::{self, Write};
use std::path::Path;

use super::scan::{ScanResult, ScannedFrame, SegmentScan};
use crate::disk::{Disk, OpenMode, SimDisk};
use crate::entry::EntryKind;
use crate::frame::{
    BLOCK, DirectBatchPayload, FIRST_WRITE_POSITION, FrameKind, SegmentHeader, SegmentHeaderError,
    WalWriteInfo, decode_checkpoint, decode_state,
};
use crate::records::{Detail, write_records};
use crate::shard_wal::slot_path;
use crate::shared_wal::{self, GUARD_SLOT};
use crate::types::WalWriteNumber;

/// Why a dump ended early.
#[derive(Debug, thiserror::Error)]
pub enum DumpError {
    /// The file cannot be read, or the output cannot be written.
    #[error("{0}: {1}")]
    Io(String, std::io::Error),
    /// The file starts like a segment, but its header is invalid.
    #[error(
        "{0}: the segment header is invalid ({1:?}); start the node to restore the lost data from the other \
         replicas"
    )]
    Header(String, SegmentHeaderError),
}

/// Whether the file starts like a WAL segment or the shared WAL. Returns false if it cannot be read.
#[must_use]
pub fn is_segment(disk: &dyn Disk, path: &Path) -> bool {
    let mut block = [0; BLOCK];
    let read = disk.open(path, OpenMode::Read).and_then(|file| file.read_exact_at(&mut block, 0));
    read.is_ok() && (SegmentHeader::has_magic(&block) || shared_wal::has_magic(&block))
}

/// Writes one line for the segment, for each WAL write and for each frame. Entries show group, index, term
/// and offset. Group states show term, vote, commit index and log start. If requested, the records of each
/// batch follow. Memory use is bounded by one WAL write. The dump ends at the first position without a valid
/// write header. Corrupt frames are reported with their WAL write.
///
/// # Errors
/// [`DumpError`].
pub fn dump_segment(
    disk: &dyn Disk,
    path: &Path,
    detail: Detail,
    out: &mut dyn Write,
) -> Result<(), DumpError> {
    let to_dump_error = |error| DumpError::Io(path.display().to_string(), error);
    let file = disk.open(path, OpenMode::Read).map_err(to_dump_error)?;
    let mut block = vec![0; BLOCK];
    file.read_exact_at(&mut block, 0).map_err(to_dump_error)?;
    if SegmentHeader::guard_id(&block).is_some() && path.ends_with(slot_path(Path::new(""), GUARD_SLOT)) {
        return writeln!(out, "guard: this shard's newest writes may be only in ../shared")
            .map_err(to_dump_error);
    }
    if shared_wal::has_magic(&block) {
        return dump_shared_wal(disk, path, detail, out).map_err(to_dump_error);
    }
    let (owner, info) = SegmentHeader::read_any(&block)
        .map_err(|header_error| DumpError::Header(path.display().to_string(), header_error))?;
    writeln!(
        out,
        "segment {} of node {} shard {}, oldest live {}, {} bytes",
        info.sequence, owner.node, owner.shard, info.oldest_live, info.len
    )
    .map_err(to_dump_error)?;
    let limit = file.len().map_err(to_dump_error)?.min(info.len);
    let mut scan = SegmentScan::new(&*file, &owner, info.sequence, limit);
    let (mut position, mut last) = (FIRST_WRITE_POSITION, WalWriteNumber(0));
    loop {
        let wal_write = match scan.read_wal_write(position, last) {
            ScanResult::Valid(wal_write) => wal_write,
            ScanResult::CorruptFrames(wal_write, groups) => {
                writeln!(out, "turn {} at {position}: frames of {groups:?} are corrupt", wal_write.turn)
                    .map_err(to_dump_error)?;
                wal_write
            }
            ScanResult::NoWrite => {
                return writeln!(out, "no further turn at {position}").map_err(to_dump_error);
            }
            ScanResult::Unreadable(error) => return Err(to_dump_error(error)),
        };
        print_write(&scan, (position, position), wal_write, detail, out).map_err(to_dump_error)?;
        position += wal_write.padded_len();
        last = wal_write.turn;
    }
}

/// Prints the copies in the shared WAL, by shard and in the order of their writes.
fn dump_shared_wal(disk: &dyn Disk, path: &Path, detail: Detail, out: &mut dyn Write) -> io::Result<()> {
    let (copies, invalid_positions) = shared_wal::read_copies(disk, path)?;
    for copy in copies {
        writeln!(out, "copy for segment {} of shard {}", copy.sequence, copy.owner.shard)?;
        // The scan reads a file, so the copy becomes one in memory.
        let (memory, path, limit) = (SimDisk::new(0), Path::new("/copy"), copy.blocks.len() as u64);
        memory.put_file(path, copy.blocks);
        let file = memory.open(path, OpenMode::Read)?;
        let mut scan = SegmentScan::new(&*file, &copy.owner, copy.sequence, limit);
        if let ScanResult::Valid(wal_write) = scan.read_wal_write(0, WalWriteNumber(0)) {
            print_write(&scan, (0, copy.position), wal_write, detail, out)?;
        }
    }
    invalid_positions.iter().try_for_each(|at| writeln!(out, "the shared write at {at} is torn or corrupt"))
}

/// Prints the write that the scan has just read at the first position. The second is that in its segment.
fn print_write(
    scan: &SegmentScan<'_>,
    (scanned_at, position): (u64, u64),
    wal_write: WalWriteInfo,
    detail: Detail,
    out: &mut dyn Write,
) -> io::Result<()> {
    writeln!(
        out,
        "turn {} at {position}, {} durable, {} frames",
        wal_write.turn, wal_write.durable, wal_write.frames
    )?;
    for frame in scan.frames(scanned_at, wal_write) {
        writeln!(out, "  {}", format_frame(&frame))?;
        let is_entry = matches!(frame.info.kind, FrameKind::Entry | FrameKind::Rewritten);
        if detail == Detail::Records && is_entry && frame.info.entry_kind == EntryKind::Batch {
            write_records(frame.payload, out)?;
        }
    }
    Ok(())
}

/// Formats one frame as a line.
fn format_frame(frame: &ScannedFrame<'_>) -> String {
    let info = &frame.info;
    let kind = format!("{:?}", info.kind).to_lowercase();
    match info.kind {
        FrameKind::Entry | FrameKind::Rewritten => format!(
            "{kind} group {} index {} term {} {:?} offset {} commit {} bytes {}",
            info.group, info.index, info.term, info.entry_kind, info.base_offset, info.commit, info.len
        ),
        FrameKind::Placed | FrameKind::PlacedAgain => match DirectBatchPayload::decode(frame.payload) {
            Ok(batch) => format!(
                "{kind} group {} index {} term {} offset {} commit {} bytes {} in {} segment {} position {}",
                info.group,
                info.index,
                info.term,
                info.base_offset,
                info.commit,
                batch.place.len,
                batch.directory,
                batch.place.segment_base,
                batch.place.position
            ),
            Err(error) => format!("{kind} group {}: {error}", info.group),
        },
        FrameKind::State => match decode_state(frame.payload) {
            Ok(state) => format!(
                "{kind} group {} peer {} term {} vote {} commit {} log start {:?} configuration {} bytes of index {} \
                 snapshot {} bytes",
                info.group,
                state.peer,
                state.hard.term,
                state.hard.vote,
                state.hard.commit,
                state.log_start,
                state.configuration.len(),
                state.configuration_index,
                state.snapshot_data.len()
            ),
            Err(error) => format!("{kind} group {}: {error}", info.group),
        },
        FrameKind::Checkpoint => match decode_checkpoint(frame.payload) {
            Ok(points) => format!("{kind} {} groups", points.len()),
            Err(error) => format!("{kind}: {error}"),
        },
        FrameKind::Removed | FrameKind::End | FrameKind::Close | FrameKind::Opened => {
            format!("{kind} group {} bytes {}", info.group, info.len)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard_wal::rig::{Rig, small_config};
    use crate::shard_wal::slot_path;

    fn dump(disk: &dyn Disk, path: &Path) -> Result<String, DumpError> {
        let mut out = Vec::new();
        dump_segment(disk, path, Detail::Batches, &mut out)?;
        Ok(String::from_utf8(out).unwrap())
    }

    #[test]
    fn dump_lists_each_wal_write() {
        let mut rig = Rig::fresh(1);
        rig.run_workload(5).unwrap();
        let path = slot_path(&small_config().directory, 0);
        assert!(is_segment(&rig.disk, &path));
        let text = dump(&rig.disk, &path).unwrap();
        assert!(text.starts_with("segment 1 of node "), "{text}");
        for expected_text in
            ["\nturn 1 at 4096, 0 durable, ", "\n  state group ", "\n  entry group ", "\nno further turn at "]
        {
            assert!(text.contains(expected_text), "{expected_text}: {text}");
        }
        let wal_writes = text.lines().filter(|line| line.starts_with("turn ")).count();
        let frames = text.lines().filter(|line| line.starts_with("  ")).count();
        assert!(wal_writes > 2 && frames >= wal_writes, "{wal_writes} turns, {frames} frames");
    }

    #[test]
    fn dump_reports_corruption_and_rejects_other_files() {
        let mut rig = Rig::fresh(1);
        rig.run_workload(5).unwrap();
        let path = slot_path(&small_config().directory, 0);
        let file = rig.disk.open(&path, OpenMode::ReadWrite).unwrap();
        let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
        file.read_exact_at(&mut bytes, 0).unwrap();
        let disk_with_flipped_bit = |at: usize| {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 1;
            let disk = crate::disk::SimDisk::new(0);
            disk.put_file(&path, corrupt);
            disk
        };
        // Corrupt the payload of the second write's first frame. The dump reports it and continues.
        let text = dump(
            &disk_with_flipped_bit(
                2 * BLOCK + crate::frame::WAL_WRITE_HEADER_BYTES + crate::frame::FRAME_HEADER_BYTES,
            ),
            &path,
        )
        .unwrap();
        assert!(text.contains("are corrupt") && text.contains("\nturn 3 at "), "{text}");
        assert!(matches!(
            dump(&disk_with_flipped_bit(20), &path),
            Err(DumpError::Header(_, SegmentHeaderError::Damaged))
        ));
        assert!(!is_segment(&disk_with_flipped_bit(0), &path));
        assert!(!is_segment(&crate::disk::SimDisk::new(0), &path), "the file does not exist");
    }
}
