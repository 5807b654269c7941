//! Making a segment ready for its first turn.
//!
//! A new one is filled with zeros, piece by piece: the sync of a turn waits for all other writes that the
//! disk was given, and would wait for all 64 MiB of a segment at once (100 to 190 ms, measured, against 2 to
//! 4 for a piece). The segment is ready long before it is needed. Which piece is due is decided in pure code
//! on the shard ([`Making`]); [`WalJob::run`] is for a helper thread.
//!
//! ORDER: a slot that held a segment is not written to before the new header is: until that is durable, the
//! headers on the disk say that the old segment counts, and the old header says which others do not. A longer
//! segment gets its zeros behind the old one, a shorter one is cut off afterwards.

use std::io;
use std::path::PathBuf;

use super::segments::{FreeSlot, Segment};
use super::{WalConfig, slot_path};
use crate::disk::{AlignedBuffer, Disk, OpenMode, Patient};
use crate::frame::{BLOCK, SegmentHeader, SegmentInfo};
use crate::types::WalSeq;

/// How long the disk is left to others between two pieces.
const PAUSE_MS: u64 = 20;

/// The pause of a WAL that grows on demand. All shards of a node then grow at once, under load.
const GROWING_PAUSE_MS: u64 = 200;

/// Zeros are written from whole huge pages: the disk then gets a piece as one range instead of hundreds.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// A segment that is being made.
#[derive(Debug)]
pub(super) struct Making {
    pub(super) segment: Segment,
    pub(super) free: FreeSlot,
    /// Segments that are removed once it is ready.
    pub(super) retired: Vec<Segment>,
    /// Something cannot be put before it is ready.
    pub(super) is_waited_for: bool,
    /// Where the zeros, or the blocks of the segment before, end that are there already.
    filled: u64,
    /// The same when it was begun.
    filled_at_first: u64,
    /// Where they end after the job that runs.
    running_to: Option<u64>,
    /// When the next piece is due if nothing hurries.
    next_at_ms: u64,
    /// Bytes that the segments before it still took when it was begun.
    room_at_first: u64,
}

impl Making {
    pub(super) fn new(segment: Segment, free: FreeSlot, retired: Vec<Segment>, room: u64) -> Self {
        let filled = free.filled.unwrap_or(0).min(segment.len);
        Self {
            segment,
            free,
            retired,
            is_waited_for: false,
            filled,
            filled_at_first: filled,
            running_to: None,
            next_at_ms: 0,
            room_at_first: room,
        }
    }

    /// Whether a piece is to be made now. The pieces keep a quarter ahead of what takes the `room` that is
    /// left.
    pub(super) fn is_due(&self, now_ms: u64, is_urgent: bool, room: u64) -> bool {
        let taken = u128::from(self.room_at_first.saturating_sub(room));
        let (filled, len) = (u128::from(self.filled), u128::from(self.segment.len));
        let is_behind = filled * u128::from(self.room_at_first) * 4 < taken * len * 5;
        let is_time = now_ms >= self.next_at_ms;
        self.running_to.is_none() && (is_urgent || self.is_waited_for || is_behind || is_time)
    }

    /// When the next piece is due at the latest; none while one is being made.
    pub(super) fn rests_until_ms(&self) -> Option<u64> {
        self.running_to.is_none().then_some(self.next_at_ms)
    }

    /// The job for the next piece.
    pub(super) fn next_job(&mut self, config: &WalConfig, oldest_live: WalSeq, has_places: bool) -> WalJob {
        let Segment { sequence, slot, len } = self.segment;
        let to = len.min(self.filled + config.piece_bytes);
        self.running_to = Some(to);
        let info = SegmentInfo { sequence, oldest_live, len, has_places };
        let path = |slot| slot_path(&config.directory, slot);
        WalJob {
            path: path(slot),
            directory: config.directory.clone(),
            len,
            zeros: (self.filled, to),
            is_first: self.filled == self.filled_at_first,
            is_new: self.free.filled != Some(len),
            is_longer: self.free.filled > Some(len),
            header: (to == len).then(|| SegmentHeader::block(&config.identity, info)),
            remove: self.retired.iter().map(|segment| path(segment.slot)).collect(),
        }
    }

    /// A piece is there. Gives whether the segment is ready.
    pub(super) fn piece_done(&mut self, config: &WalConfig, now_ms: u64) -> bool {
        self.filled = self.running_to.take().expect("a piece was being made");
        self.next_at_ms = now_ms + if config.busy_bytes == 0 { PAUSE_MS } else { GROWING_PAUSE_MS };
        self.filled == self.segment.len
    }
}

/// Work for a helper thread: a piece of a segment, the last of which makes it ready.
#[derive(Clone, Debug)]
pub struct WalJob {
    path: PathBuf,
    directory: PathBuf,
    len: u64,
    /// From where to where zeros are written.
    zeros: (u64, u64),
    /// Of the pieces of its segment.
    is_first: bool,
    /// Its blocks had not been written over this length before.
    is_new: bool,
    /// The slot's file has more blocks than the segment.
    is_longer: bool,
    /// With the last piece.
    header: Option<Vec<u8>>,
    remove: Vec<PathBuf>,
}

impl WalJob {
    /// The job that makes a whole segment.
    pub(crate) fn whole(
        config: &WalConfig,
        segment: Segment,
        free: FreeSlot,
        oldest_live: WalSeq,
        has_places: bool,
    ) -> Self {
        let config = WalConfig { piece_bytes: segment.len, ..config.clone() };
        Making::new(segment, free, Vec::new(), 0).next_job(&config, oldest_live, has_places)
    }

    /// Does it. Blocks.
    ///
    /// # Errors
    /// Of the disk. `StorageFull` is no harm; the result goes to [`super::ShardWal::job_done`] either way.
    pub fn run(&self, disk: &dyn Disk) -> io::Result<()> {
        let disk = &Patient(disk);
        let file = disk.open(&self.path, OpenMode::ReadWrite)?;
        let (from, to) = self.zeros;
        if from < to {
            if self.is_first {
                // Space is taken before anything is written, so that a full disk shows here and, where blocks
                // are written in place, nowhere later.
                match file.allocate(0, self.len) {
                    // ZFS before 2.1 cannot, and would write elsewhere anyhow.
                    Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                    result => result?,
                }
                file.set_len(self.len)?;
            }
            let len = usize::try_from(to - from).expect("a piece fits memory");
            let zeros = AlignedBuffer::new(len.next_multiple_of(HUGE_PAGE_BYTES))?;
            file.write_past_cache_at(&[&zeros.as_bytes()[..len]], from)?;
            // ORDER: zeros first. A header before them could vouch for blocks that were never written.
            file.fdatasync()?;
        }
        let Some(header) = &self.header else { return Ok(()) };
        assert_eq!(header.len(), BLOCK, "the header block is one write");
        file.write_all_at(header, 0)?;
        file.fdatasync()?;
        if self.is_longer {
            file.set_len(self.len)?;
        }
        if self.is_new {
            disk.sync_dir(&self.directory)?;
        }
        // ORDER: the header just synced names the oldest live segment, so that recovery will not miss these.
        for path in &self.remove {
            match disk.remove_file(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::shard_wal::rig::{IDENTITY, small_config};

    /// The header of a free slot may be the only one that says which segments are gone.
    #[test]
    fn what_a_slot_held_stays_until_the_new_header_is_there() {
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
                disk.plant(&slot_path(&config.directory, slot), old);
                disk.crash_after(crash_at);
                let segment = Segment { sequence: WalSeq(12), slot, len };
                let free = FreeSlot { slot, filled: Some(old_len) };
                let made = WalJob::whole(&config, segment, free, oldest, false).run(&disk);
                let left = disk.crash(crate::disk::sim::Survival::Random);
                let left = left.contents(&slot_path(&config.directory, slot)).unwrap();
                let found = SegmentHeader::read(&left[..BLOCK], &IDENTITY).map(|info| info.sequence);
                assert!(found.is_ok_and(|found| found == WalSeq(11) || found == WalSeq(12)), "{found:?}");
                if made.is_ok() {
                    assert_eq!((found, left.len() as u64 >= len), (Ok(WalSeq(12)), true));
                    break;
                }
            }
        }
    }
}
