//! Opens a WAL from the result of recovery. Blocks; used only at startup.

use std::cell::Cell;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use super::preparation::WalJob;
use super::recycle::RecyclingPasses;
use super::segments::{FreeSlot, Segment, Segments, segment_len_for};
use super::sizing::WriteLoad;
use super::wal_write::{Frame, WalWrite};
use super::{OPENING, OpenWrite, ShardWal, WRITE, WalConfig, WalError, frame_len, slot_path};
use crate::direct_write::{DirectWriteFile, DirectWriteTracker};
use crate::disk::{Disk, DiskFile, OpenMode, create_dirs_durably};
use crate::frame::{
    FIRST_WRITE_POSITION, FrameInfo, FrameKind, OpenedSegment, SegmentHeaderError, encode_opened,
    padded_write_len,
};
use crate::planted::{Bug, is_planted};
use crate::recovery::{LiveSegment, Recovered, Slot};
use crate::types::{WalSeq, WalWriteNumber};
use crate::write_cache::WriteCache;

impl ShardWal {
    /// Opens a WAL after recovery, or creates a new one. Nothing is appended to recovered segments. Instead a
    /// new segment is started, whose first WAL write lists the live earlier segments and their valid lengths.
    /// That write is durable when this function returns.
    ///
    /// Takes the fields that it needs out of `recovered`, and leaves `groups` and `damage` for the caller.
    ///
    /// # Errors
    /// If a disk operation fails or the configuration is invalid.
    pub fn open(disk: &dyn Disk, config: WalConfig, recovered: &mut Recovered) -> Result<ShardWal, WalError> {
        config.check()?;
        let live = std::mem::take(&mut recovered.live_segments);
        let slots = std::mem::take(&mut recovered.slots);
        let next_slot = slots.iter().map(|slot| slot.number + 1).max().unwrap_or(0);
        let (mut free, quarantined_bytes) = classify_slots(&slots, &live, recovered.damage.all.is_some());
        drop(slots);

        let slot =
            take_best_free_slot(&mut free, &config).unwrap_or(FreeSlot { slot: next_slot, filled_len: None });
        let opened = opened_frame(&live, recovered);
        let len = match slot.filled_len {
            Some(len) if len == config.segment_bytes => len,
            _ => config.first_segment_bytes,
        };
        let len = len.max(segment_len_for(opened.len()));
        let segment = Segment { sequence: recovered.next_sequence, slot: slot.slot, len };
        let oldest_live = live.first().map_or(segment.sequence, |oldest| oldest.sequence);
        create_dirs_durably(disk, &config.directory).map_err(WalError::io("creation", &config.directory))?;
        let path = slot_path(&config.directory, segment.slot);
        // If a live segment already has the format with direct writes, earlier releases cannot read the WAL
        // anyway, so the new segment may use that format too.
        let has_direct_writes = live.iter().any(|live| live.has_direct_writes);
        WalJob::for_whole_segment(&config, segment, slot, oldest_live, has_direct_writes)
            .run(disk)
            .map_err(WalError::io("preparation of a segment", &path))?;
        let first_write = opening_write(&config, segment, opened, recovered);
        perform_write(disk, &path, &first_write)?;

        let mut live_segments: VecDeque<Segment> = live
            .iter()
            .map(|live| Segment { sequence: live.sequence, slot: live.slot, len: live.len })
            .collect();
        live_segments.push_back(segment);
        let mut segments =
            Segments::new(live_segments, free, next_slot.max(slot.slot + 1), quarantined_bytes);
        segments.direct_writes_from = has_direct_writes.then_some(segment.sequence);
        Ok(ShardWal {
            segments,
            write_load: WriteLoad::new(&config, segment.len),
            live_data: std::mem::take(&mut recovered.live_data),
            direct_writes: DirectWriteTracker::default(),
            cache: WriteCache::default(),
            open_write: OpenWrite {
                write_number: WalWriteNumber(first_write.turn.0 + 1),
                sequence: segment.sequence,
                segment_len: segment.len,
                position: FIRST_WRITE_POSITION + first_write.padded_len as u64,
                frames: Vec::new(),
                body_len: 0,
                direct_writes: Vec::new(),
                direct_len: 0,
            },
            sealed_writes: VecDeque::new(),
            sealed_bytes: 0,
            in_flight: None,
            in_flight_bytes: 0,
            is_retrying: false,
            is_urgent: Cell::new(false),
            last_durable_write: first_write.turn,
            // No close frame is needed. The write with the `Opened` frame marks all earlier writes as
            // durable, and holds nothing that could be lost.
            ends_with_close_frame: true,
            idle_since_ms: None,
            checkpoint: None,
            passes: RecyclingPasses::default(),
            shrinking: Default::default(),
            config,
        })
    }

    /// Performs all pending WAL writes, blocking. A full disk is an error here, because startup does not wait
    /// for space.
    pub(crate) fn write_pending(&mut self, disk: &dyn Disk) -> Result<(), WalError> {
        while self.has_pending() {
            while let Some(wal_write) = self.start_write() {
                perform_write_blocking(disk, &wal_write)?;
                self.on_write_done(wal_write.turn);
            }
            if let Some(job) = self.next_job(0) {
                job.run(disk).map_err(WalError::io("preparation of a segment", self.directory()))?;
                self.job_done(Ok(()), 0)?;
            }
        }
        Ok(())
    }
}

/// Returns the slots that may be overwritten, and the total size of the quarantined slots. A slot is
/// quarantined if a repair may need its content.
fn classify_slots(slots: &[Slot], live: &[LiveSegment], all_corrupt: bool) -> (Vec<FreeSlot>, u64) {
    let mut free = Vec::new();
    let mut quarantined_bytes = 0;
    for slot in slots {
        if live.iter().any(|live| live.slot == slot.number) {
            continue;
        }
        match slot.header {
            Ok(info) => free.push(FreeSlot { slot: slot.number, filled_len: Some(info.len) }),
            Err(SegmentHeaderError::Damaged) if all_corrupt => quarantined_bytes += slot.file_len,
            Err(_) => free.push(FreeSlot { slot: slot.number, filled_len: None }),
        }
    }
    (free, quarantined_bytes)
}

/// Takes a free slot, preferring the longest one whose blocks have already been written.
fn take_best_free_slot(free: &mut Vec<FreeSlot>, config: &WalConfig) -> Option<FreeSlot> {
    let is_filled_to = |len: u64| move |slot: &FreeSlot| slot.filled_len == Some(len);
    let best = free
        .iter()
        .position(is_filled_to(config.segment_bytes))
        .or_else(|| free.iter().position(is_filled_to(config.first_segment_bytes)))
        .or(if free.is_empty() { None } else { Some(0) })?;
    Some(free.swap_remove(best))
}

/// Returns the frame that lists the earlier segments.
fn opened_frame(live: &[LiveSegment], recovered: &Recovered) -> Frame {
    let mut earlier_segments: Vec<OpenedSegment> =
        live.iter().map(|live| OpenedSegment { sequence: live.sequence, end: live.end }).collect();
    for (at, sequence) in recovered.gaps.iter().rev() {
        earlier_segments.insert(*at, OpenedSegment { sequence: *sequence, end: FIRST_WRITE_POSITION });
    }
    let payload = encode_opened(&earlier_segments);
    Frame { info: FrameInfo::without_entry(FrameKind::Opened, frame_len(&payload)), payload }
}

fn opening_write(config: &WalConfig, segment: Segment, opened: Frame, recovered: &Recovered) -> WalWrite {
    let (wal_write, durable, body_len) = (recovered.next_write, recovered.last_turn, opened.len());
    WalWrite {
        is_cached: false,
        path: slot_path(&config.directory, segment.slot),
        slot: segment.slot,
        position: FIRST_WRITE_POSITION,
        padded_len: padded_write_len(body_len),
        turn: wal_write,
        sequence: WalSeq(segment.sequence.0),
        durable,
        identity: config.identity,
        frames: vec![opened],
        body_len,
        placed: Vec::new(),
        deferred: Vec::new(),
    }
}

fn perform_write(disk: &dyn Disk, path: &Path, wal_write: &WalWrite) -> Result<(), WalError> {
    let open = |path: &Path| disk.open(path, OpenMode::ReadWrite).map_err(WalError::io(OPENING, path));
    let file = open(path)?;
    file.write_all_at(&wal_write.encode(), wal_write.position).map_err(WalError::io(WRITE, path))?;
    let mut written: Vec<(&DirectWriteFile, Arc<dyn DiskFile>)> = Vec::new();
    for write in &wal_write.placed {
        let path = &write.file.path;
        if written.last().is_none_or(|(last, _)| *last != &*write.file) {
            written.push((&write.file, open(path)?));
        }
        let (_, partition_file) = written.last().expect("just opened");
        partition_file.write_all_at(&write.data, write.position).map_err(WalError::io(WRITE, path))?;
    }
    for (direct, partition_file) in written.into_iter().filter(|_| !is_planted(Bug::PlacedNotSynced)) {
        partition_file.fdatasync().map_err(WalError::io("sync", &direct.path))?;
    }
    file.fdatasync().map_err(WalError::io("sync", path))
}

/// Performs a WAL write through the blocking `Disk` trait, for tools, tests and the simulator. The server's
/// runtime does the same with O_DIRECT.
///
/// # Errors
/// If a disk operation fails, which is fatal to the process.
pub fn perform_write_blocking(disk: &dyn Disk, wal_write: &WalWrite) -> Result<(), WalError> {
    perform_write(disk, &wal_write.path, wal_write)
}
