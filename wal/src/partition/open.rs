//! Opens a partition's files at startup.
//!
//! The checkpoint in the shard's WAL records how far the files were durable. Everything beyond the checkpoint
//! is truncated, and appended again from the WAL (core/docs/safety.md, rule 4). The caller must first have checked
//! with [`PartitionLog::find_batch_beyond_wal`] that the WAL has those records. Everything
//! before the checkpoint must be present: missing bytes are reported as corruption and never cause a
//! truncation.
//!
//! For a sealed segment, opening reads the `.raft` file and the last index entry. For the active segment, it
//! also reads the `.log` file from the last index entry on. The time to open a partition therefore does not
//! depend on the amount of data in it. Earlier batches are verified when they are read. Opening runs on a
//! helper thread or before the node serves requests. No reader has mapped the files yet, so they may be
//! truncated.
//!
//! Every step may be interrupted and repeated, because the outcome depends only on the checkpoint.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::append::ProducerSnapshot;
use super::append_job::snapshot_path;
use super::compact::finish_replacements;
use super::error::FilesError;
use super::jobs::unlink_all;
use super::names::{
    CLEANED_SUFFIX, DELETED_FILE_SUFFIX, PartitionIdentity, SWAP_SUFFIX, SegmentFileKind, file_name,
    log_path, parse_name, topic_id_in, topic_id_text,
};
use super::open_segment::{SegmentOpener, missing_as_corruption};
use super::segment::Segment;
use super::write::DirtySegment;
use super::{FileLimits, FileStore, PartitionLog};
use crate::direct_write::PendingDirectBatches;
use crate::disk::destroy::Reason;
use crate::disk::{self, Disk};
use crate::entry::{FlushPoint, LogStart};
use crate::types::{KafkaOffset, RaftIndex};

/// Maximum size of a producer snapshot to read. With the maximum number of producers and aborted
/// transactions, a snapshot has 650 MB.
const SNAPSHOT_BYTES_MAX: usize = 2 << 30;

/// A partition found on disk.
pub struct Opened {
    /// The partition's files, truncated to the checkpoint. [`PartitionLog::written`] is the checkpoint, or
    /// the log start if that is later. [`PartitionLog::start`] may be up to one segment below the log start,
    /// or further below if a crash interrupted the deletion of segments. The caller must therefore call
    /// [`PartitionLog::drop_below`] again.
    pub log: PartitionLog,
    /// The newest valid producer snapshot. Its offset may be beyond the checkpoint. The batches that it
    /// covers were committed, so the WAL has them unless data was lost.
    pub snapshot: Option<ProducerSnapshot>,
    /// The first offset that `snapshot` does not cover, or the start of the files if there is no snapshot.
    /// Replay from here to [`PartitionLog::written`] to complete the producer state.
    pub replay_from: KafkaOffset,
}

impl PartitionLog {
    /// Opens the files of a partition and truncates them to `checkpoint`. Without a checkpoint nothing was
    /// ever durable, so all segments are removed. `start` is the log start from the Raft group's state;
    /// segments entirely below it are removed. `direct` lists the directly written batches beyond the
    /// checkpoint. Their whole blocks exist only in these files, not in the WAL.
    ///
    /// # Errors
    /// [`FilesError::Damaged`] if data below the checkpoint is missing or corrupt; `Identity` if the
    /// directory belongs to another partition; `Version` for a newer format; any error from the disk.
    pub fn open(
        disk: &dyn Disk,
        store: &FileStore,
        identity: PartitionIdentity,
        checkpoint: Option<FlushPoint>,
        direct: PendingDirectBatches,
        start: LogStart,
        limits: FileLimits,
    ) -> Result<Opened, FilesError> {
        let mut log = Self::new(store, identity, start, limits);
        // A checkpoint at or below the log start refers to entries that were removed.
        let point = checkpoint.filter(|point| point.index > start.index);
        let segment = point.map(|point| point.segment_base);
        if let Some(misplaced) =
            direct.batches.iter().find(|direct| Some(direct.place.segment_base) != segment)
        {
            let path = log_path(&log.dir, misplaced.place.segment_base);
            let what = format!(
                "raft index {} was written directly to this segment, but the checkpoint does not refer \
                     to the segment",
                misplaced.index
            );
            return Err(FilesError::corrupt(&path, misplaced.place.position, what));
        }
        log.direct_writes = direct;
        let directory_exists = disk.exists(&log.dir).map_err(|error| FilesError::read(&log.dir, error))?;
        match point {
            None if !directory_exists => Ok(Opened { log, snapshot: None, replay_from: start.base_offset }),
            None => open_empty(disk, log),
            Some(point) if !directory_exists => {
                let what = format!(
                    "the directory is missing, including the partition log up to offset {}",
                    point.next_offset
                );
                Err(FilesError::corrupt(&log.dir, 0, what))
            }
            Some(point) => open_at(disk, log, point),
        }
    }

    /// Durably removes the producer snapshots above `end`. Used when the partition log has lost its records
    /// from `end` on, because new records will reuse those offsets.
    ///
    /// # Errors
    /// If a disk operation fails.
    pub fn remove_snapshots_above(&mut self, disk: &dyn Disk, end: KafkaOffset) -> Result<(), FilesError> {
        let stale_snapshots = self.snapshots.split_off(&end.plus(1));
        if unlink_all(
            disk,
            stale_snapshots.into_iter().map(|offset| snapshot_path(&self.dir, offset)),
            Reason::NoRecords,
        )? {
            sync_removals(disk, &self.dir)?;
        }
        Ok(())
    }

    /// Like [`Self::remove_snapshots_above`], for files that are not open. Internal.
    ///
    /// # Errors
    /// If a disk operation fails.
    #[doc(hidden)]
    pub fn remove_stored_snapshots_above(
        disk: &dyn Disk,
        store: &FileStore,
        identity: &PartitionIdentity,
        offset: KafkaOffset,
    ) -> Result<(), FilesError> {
        let mut log = Self::new(store, identity.clone(), LogStart::default(), FileLimits::default());
        if disk.exists(&log.dir).map_err(|error| FilesError::read(&log.dir, error))? {
            log.snapshots = DirectoryListing::read(disk, &log.dir)?.snapshots;
        }
        log.remove_snapshots_above(disk, offset)
    }
}

/// Opens a directory in which no segment is valid. If the log start is above 0, producer snapshots at or
/// above it are kept. They may hold the only copy of the state of producers whose records were deleted.
fn open_empty(disk: &dyn Disk, mut log: PartitionLog) -> Result<Opened, FilesError> {
    let stored_topic_id = topic_id_in(disk, &log.dir);
    if let Some(id) = &stored_topic_id
        && *id != topic_id_text(log.identity.topic_id)
    {
        let what = format!("it belongs to topic id {id}, not to {}", topic_id_text(log.identity.topic_id));
        return Err(FilesError::Identity { dir: log.dir, what });
    }
    if log.identity.is_foreign(disk, &log.dir) {
        log.identity.check(disk, &log.dir)?;
    }
    let mut listing = DirectoryListing::read(disk, &log.dir)?;
    if stored_topic_id.is_some() && log.start.base_offset > KafkaOffset(0) {
        log.snapshots = listing.snapshots.split_off(&log.start.base_offset);
    }
    let files = listing.base_offsets.iter().rev().flat_map(|base| segment_paths(&log.dir, *base));
    let snapshots = listing.snapshots.iter().map(|offset| snapshot_path(&log.dir, *offset));
    // The removals are not synced. Nothing in this directory is valid until a checkpoint refers to it, and
    // the directory is synced before that checkpoint. There may be thousands of such directories after a
    // crash, and each fsync takes a millisecond.
    unlink_all(disk, files, Reason::InWal)?;
    unlink_all(disk, snapshots, Reason::NoRecords)?;
    unlink_all(disk, listing.leftovers, Reason::Retired)?;
    let snapshot = newest_snapshot(disk, &log)?;
    // If snapshots were kept, the next append must not rewrite `partition.metadata`. A crash during the
    // rewrite could leave the snapshots without that file.
    log.is_created = !log.snapshots.is_empty();
    log.dirty.is_dir_new = log.is_created;
    let replay_from = snapshot.as_ref().map_or(log.start.base_offset, |snapshot| snapshot.offset);
    Ok(Opened { log, snapshot, replay_from })
}

fn open_at(disk: &dyn Disk, mut log: PartitionLog, checkpoint: FlushPoint) -> Result<Opened, FilesError> {
    log.identity.check(disk, &log.dir).map_err(|error| missing_as_corruption(error, 0))?;
    log.is_created = true;
    finish_replacements(disk, &log.dir)?;
    let listing = DirectoryListing::read(disk, &log.dir)?;
    let (live_bases, obsolete) = listing.split(checkpoint.segment_base, log.start.base_offset);
    if live_bases.last() != Some(&checkpoint.segment_base) {
        let path = log.dir.join(file_name(checkpoint.segment_base, "log"));
        return Err(FilesError::corrupt(&path, 0, "the segment that the checkpoint refers to is missing"));
    }

    for base in live_bases {
        let opener = SegmentOpener { disk, log: &log, base };
        let segment = if base == checkpoint.segment_base {
            let (segment, rebuilt_index_entries) = opener.open_active(&checkpoint)?;
            let (files, index_entries) = (Arc::clone(&segment.files), rebuilt_index_entries);
            if index_entries > 0 {
                log.dirty.segments.push(DirtySegment {
                    files,
                    is_log_dirty: false,
                    is_raft_dirty: false,
                    unsynced_index_entries: index_entries,
                });
            }
            segment
        } else {
            opener.open_sealed()?
        };
        check_contiguous(&log, &segment)?;
        log.segments.push_back(segment);
    }
    // ORDER: files are removed only once the others have opened, so a corrupt replica keeps them all. The newest
    // go first, so that a crash leaves no gap between the segments.
    let mut has_removed = false;
    for base in obsolete.into_iter().rev() {
        let reason = if base > checkpoint.segment_base { Reason::InWal } else { Reason::BelowLogStart };
        has_removed |= unlink_all(disk, segment_paths(&log.dir, base), reason)?;
    }
    if unlink_all(disk, listing.leftovers, Reason::Retired)? || has_removed {
        sync_removals(disk, &log.dir)?;
    }
    let header = log.segments[0].summary.header;
    let (index, term) = (RaftIndex(header.first_index.0 - 1), header.previous_term);
    log.start = LogStart { index, term, offset: log.start.offset, base_offset: header.base_offset };
    (log.synced, log.earliest_cut) = (checkpoint, Some(checkpoint));
    log.allocated_to = log.direct_writes.end;
    assert_eq!(log.written(), checkpoint, "the files end at the checkpoint");
    log.snapshots = listing.snapshots;
    let snapshot = newest_snapshot(disk, &log)?;
    let replay_from = snapshot.as_ref().map_or(header.base_offset, |snapshot| snapshot.offset);
    Ok(Opened { log, snapshot, replay_from })
}

/// Checks that a segment begins where the previous one ended, or, for the first segment, at or before the log
/// start.
fn check_contiguous(log: &PartitionLog, segment: &Segment) -> Result<(), FilesError> {
    let header = &segment.summary.header;
    let is_contiguous = match log.segments.back() {
        Some(previous) => {
            let end = &previous.summary;
            let is_offset_and_term_match =
                end.next_offset == header.base_offset && end.last_term == header.previous_term;
            is_offset_and_term_match && end.last_index.next() == header.first_index
        }
        None => header.first_index <= log.start.index.next(),
    };
    if is_contiguous {
        return Ok(());
    }
    let what = format!(
        "it begins at raft index {} and offset {}: the segment before it is missing or shorter than it was",
        header.first_index, header.base_offset
    );
    Err(FilesError::corrupt(&segment.files.path(SegmentFileKind::Raft), 0, what))
}

/// The names in a partition's directory.
#[derive(Default)]
pub(super) struct DirectoryListing {
    pub(super) base_offsets: BTreeSet<KafkaOffset>,
    snapshots: BTreeSet<KafkaOffset>,
    /// Dropped files that were not unlinked yet, and leftovers of interrupted replacements.
    leftovers: Vec<PathBuf>,
}

impl DirectoryListing {
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, FilesError> {
        let mut listing = Self::default();
        for entry in disk.list_dir(dir).map_err(|error| FilesError::read(dir, error))? {
            if [DELETED_FILE_SUFFIX, CLEANED_SUFFIX, SWAP_SUFFIX, ".tmp"]
                .iter()
                .any(|suffix| entry.name.ends_with(suffix))
            {
                listing.leftovers.push(dir.join(entry.name));
                continue;
            }
            match parse_name(&entry.name) {
                Some((offset, "snapshot")) => listing.snapshots.insert(offset),
                Some((offset, "log" | "sidx" | "raft")) => listing.base_offsets.insert(offset),
                _ => continue,
            };
        }
        Ok(listing)
    }

    /// Splits the segments into those to keep and those to remove. A segment is removed if it comes after the
    /// checkpoint's segment or lies entirely below the log start.
    pub(super) fn split(
        &self,
        last: KafkaOffset,
        start: KafkaOffset,
    ) -> (Vec<KafkaOffset>, Vec<KafkaOffset>) {
        let bases: Vec<KafkaOffset> = self.base_offsets.iter().copied().collect();
        let next_of = |base: KafkaOffset| {
            self.base_offsets.range(KafkaOffset(base.0 + 1)..=last.max(KafkaOffset(base.0 + 1))).next()
        };
        bases.into_iter().partition(|base| {
            let is_below_start = *base < last && next_of(*base).is_some_and(|next| *next <= start);
            *base <= last && !is_below_start
        })
    }
}

fn segment_paths(dir: &Path, base: KafkaOffset) -> [PathBuf; 3] {
    SegmentFileKind::ALL.map(|file_kind| dir.join(file_name(base, file_kind.extension())))
}

/// ORDER: removals are durable before new files of the same names are written.
fn sync_removals(disk: &dyn Disk, dir: &Path) -> Result<(), FilesError> {
    disk.sync_dir(dir).map_err(|error| FilesError::write(dir, "fsync of the directory", error))
}

fn newest_snapshot(disk: &dyn Disk, log: &PartitionLog) -> Result<Option<ProducerSnapshot>, FilesError> {
    for offset in log.snapshots.range(log.start.base_offset..).rev() {
        let path = snapshot_path(&log.dir, *offset);
        let bytes = disk::read_file(disk, &path, SNAPSHOT_BYTES_MAX);
        match bytes {
            Ok(bytes) if is_valid_snapshot(&bytes) => {
                return Ok(Some(ProducerSnapshot { offset: *offset, bytes: Bytes::from(bytes) }));
            }
            // An older snapshot, or a replay of the partition log, yields the same state.
            Ok(_) => {
                tracing::warn!(path = %path.display(), "producer snapshot is corrupt; using an older one")
            }
            Err(error) => return Err(FilesError::read(&path, error)),
        }
    }
    Ok(None)
}

/// Verifies the checksum of a producer snapshot. Kafka's format begins with a version (i16) and a CRC-32C
/// (u32) of the rest of the file, both big-endian.
fn is_valid_snapshot(bytes: &[u8]) -> bool {
    match bytes.get(2..6) {
        Some(crc) => crc == crc32c::crc32c(&bytes[6..]).to_be_bytes(),
        None => false,
    }
}
