//! Prepares a segment for its first WAL write.
//!
//! A new segment is filled with zeros, one piece per job. Pure code on the shard plans the pieces
//! ([`SegmentPreparation`]), a helper thread runs [`WalJob::run`], and the node's I/O scheduler sets the pace.
//!
//! ORDER: when a slot (segment file) is reused, its old contents are not modified before the new header is
//! written. Until the new header is durable, recovery may still treat the old segment as live, and may need
//! the old header to learn which other segments are obsolete. If the new segment is longer than the old one,
//! zeros are written only after the end of the old one. If it is shorter, the file is truncated after the new
//! header is durable.

use std::io;
use std::path::PathBuf;

use super::segments::{FreeSlot, Segment};
use super::{WalConfig, slot_path};
use crate::disk::destroy::{self, Reason};
use crate::disk::floor::SpaceClaim;
use crate::disk::{AlignedBuffer, Disk, OpenMode, RetryOnEmfile};
use crate::frame::{BLOCK, SegmentHeader, SegmentInfo};
use crate::types::WalSeq;

/// Zeros are written from whole huge pages, so that the disk receives a piece as one memory range instead of
/// hundreds.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A segment that is being prepared.
#[derive(Debug)]
pub(super) struct SegmentPreparation {
    pub(super) segment: Segment,
    pub(super) free_slot: FreeSlot,
    /// Released segments whose files are removed once this segment is ready.
    pub(super) retired: Vec<Segment>,
    /// Whether an entry is waiting for this segment.
    pub(super) has_waiter: bool,
    /// The free space that must remain after the segment is allocated, or 0 for no limit.
    pub(super) floor_bytes: u64,
    /// End of the part that is already written, with zeros or by the slot's previous segment.
    filled_bytes: u64,
    /// The value of `filled_bytes` when preparation began.
    filled_at_start: u64,
    /// The value that `filled_bytes` will have after the running job.
    filled_after_job: Option<u64>,
    /// Free space in the preceding segments when preparation began, in bytes.
    free_bytes_at_start: u64,
}

impl SegmentPreparation {
    pub(super) fn new(segment: Segment, free: FreeSlot, retired: Vec<Segment>, free_bytes: u64) -> Self {
        let filled = free.filled_len.unwrap_or(0).min(segment.len);
        Self {
            segment,
            free_slot: free,
            retired,
            has_waiter: false,
            floor_bytes: 0,
            filled_bytes: filled,
            filled_at_start: filled,
            filled_after_job: None,
            free_bytes_at_start: free_bytes,
        }
    }

    /// Returns how far preparation lags behind the use of the preceding segments, which have `free_bytes` bytes left.
    /// At 100 or more, it needs the whole disk.
    pub(super) fn backlog_percent(&self, free_bytes: u64) -> u64 {
        let used_percent = 100 - (free_bytes * 100 / self.free_bytes_at_start.max(1)).min(100);
        let filled_percent = self.filled_bytes * 100 / self.segment.len;
        // The aim is to be ready when three quarters of the space are used.
        if self.has_waiter { 100 } else { 4 * used_percent.saturating_sub(filled_percent * 3 / 4) }
    }

    pub(super) fn is_running(&self) -> bool {
        self.filled_after_job.is_some()
    }

    /// Returns the job that writes the next piece.
    pub(super) fn next_job(
        &mut self,
        config: &WalConfig,
        oldest_live: WalSeq,
        has_direct_writes: bool,
    ) -> WalJob {
        let Segment { sequence, slot, len } = self.segment;
        let to = len.min(self.filled_bytes + config.piece_bytes);
        self.filled_after_job = Some(to);
        let info = SegmentInfo { sequence, oldest_live, len, has_places: has_direct_writes };
        let path = |slot| slot_path(&config.directory, slot);
        WalJob {
            path: path(slot),
            directory: config.directory.clone(),
            len,
            floor_bytes: self.floor_bytes,
            zero_range: (self.filled_bytes, to),
            is_first_chunk: self.filled_bytes == self.filled_at_start,
            is_new: self.free_slot.filled_len != Some(len),
            is_file_longer: self.free_slot.filled_len > Some(len),
            header: (to == len).then(|| SegmentHeader::block(&config.identity, info)),
            paths_to_remove: self.retired.iter().map(|segment| path(segment.slot)).collect(),
        }
    }

    /// Records that a piece was written. Returns whether the segment is ready.
    pub(super) fn complete_chunk(&mut self) -> bool {
        self.filled_bytes = self.filled_after_job.take().expect("a piece was being made");
        self.filled_bytes == self.segment.len
    }
}

/// A job for a helper thread that writes one piece of a segment. The last piece makes the segment ready.
#[derive(Clone, Debug)]
pub struct WalJob {
    path: PathBuf,
    directory: PathBuf,
    len: u64,
    floor_bytes: u64,
    /// The range to fill with zeros.
    zero_range: (u64, u64),
    /// Whether this is the first piece of the segment.
    is_first_chunk: bool,
    /// Whether the slot's file is new, or was previously written with a different length.
    is_new: bool,
    /// Whether the slot's file is longer than the segment.
    is_file_longer: bool,
    /// The segment's header block; `Some` only for the last piece.
    header: Option<Vec<u8>>,
    paths_to_remove: Vec<PathBuf>,
}

impl WalJob {
    /// Returns a job that prepares a whole segment at once.
    pub(crate) fn for_whole_segment(
        config: &WalConfig,
        segment: Segment,
        free: FreeSlot,
        oldest_live: WalSeq,
        has_direct_writes: bool,
    ) -> Self {
        let config = WalConfig { piece_bytes: segment.len, ..config.clone() };
        SegmentPreparation::new(segment, free, Vec::new(), 0).next_job(
            &config,
            oldest_live,
            has_direct_writes,
        )
    }

    /// Runs the job, blocking.
    ///
    /// # Errors
    /// If a disk operation fails. `StorageFull` is harmless. Pass the result to [`super::ShardWal::job_done`]
    /// in every case.
    pub fn run(&self, disk: &dyn Disk) -> io::Result<()> {
        let disk = &RetryOnEmfile(disk);
        let claim = (self.floor_bytes > 0 && self.is_first_chunk)
            .then(|| SpaceClaim::new(disk, &self.directory, self.len - self.zero_range.0, self.floor_bytes))
            .transpose()?;
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        let (from, to) = self.zero_range;
        if from < to {
            if self.is_first_chunk {
                // Allocate the space before writing, so that a full disk is detected here. On a file system
                // that overwrites in place, no later write can then run out of space.
                match file.allocate(0, self.len) {
                    // ZFS before 2.1 does not support fallocate, and is copy-on-write anyway.
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                    result => result?,
                }
                drop(claim);
                destroy::truncate(&*file, self.len, Reason::WalSuperseded)?;
            }
            let len = usize::try_from(to - from).expect("a piece fits memory");
            let zeros = AlignedBuffer::new(len.next_multiple_of(HUGE_PAGE_BYTES))?;
            file.write_past_cache_at(&[&zeros.as_bytes()[..len]], from)?;
            // ORDER: sync the zeros first. A header written before them could cover blocks that were never
            // written.
            file.fdatasync()?;
        }
        let Some(header) = &self.header else { return Ok(()) };
        assert_eq!(header.len(), BLOCK, "the header block is one write");
        destroy::overwrite(&*file, header, 0, Reason::WalSuperseded)?;
        file.fdatasync()?;
        if self.is_file_longer {
            destroy::truncate(&*file, self.len, Reason::WalSuperseded)?;
        }
        if self.is_new {
            disk.sync_dir(&self.directory)?;
        }
        // ORDER: the header just synced records the oldest live segment, so recovery will not report these
        // files as missing.
        for path in &self.paths_to_remove {
            destroy::remove_file(disk, path, Reason::WalSuperseded)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::shard_wal::rig::{IDENTITY, small_config};

    /// The header of a free slot may be the only record of which segments are obsolete.
    #[test]
    fn old_slot_header_survives_until_the_new_one_is_durable() {
        let (config, slot, oldest) = (small_config(), 3, WalSeq(5));
        let header = |sequence, len| {
            let info = SegmentInfo { sequence, oldest_live: oldest, len, has_places: false };
            SegmentHeader::block(&IDENTITY, info)
        };
        for (old_len, len) in [(69_632, 49_152), (49_152, 49_152), (49_152, 69_632)] {
            for crash_at in 1.. {
                let disk = SimDisk::new(crash_at);
                let mut old = header(WalSeq(11), old_len);
                old.resize(usize::try_from(old_len).unwrap(), 7);
                disk.put_file(&slot_path(&config.directory, slot), old);
                disk.crash_after(crash_at);
                let segment = Segment { sequence: WalSeq(12), slot, len };
                let free = FreeSlot { slot, filled_len: Some(old_len) };
                let created = WalJob::for_whole_segment(&config, segment, free, oldest, false).run(&disk);
                let after_crash = disk.crash(crate::disk::sim::CrashPolicy::Random);
                let after_crash = after_crash.contents(&slot_path(&config.directory, slot)).unwrap();
                let found = SegmentHeader::read(&after_crash[..BLOCK], &IDENTITY).map(|info| info.sequence);
                assert!(found.is_ok_and(|found| found == WalSeq(11) || found == WalSeq(12)), "{found:?}");
                if created.is_ok() {
                    assert_eq!((found, after_crash.len() as u64 >= len), (Ok(WalSeq(12)), true));
                    break;
                }
            }
        }
    }
}
