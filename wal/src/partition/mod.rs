//! The files of one partition: committed entries, in segments that are byte for byte in Apache Kafka's
//! format.
//!
//! [`PartitionLog`] is pure state, owned by the shard that owns the partition. It returns disk work as
//! [`FileJob`]s. A helper thread runs each job, and the shard passes the resulting [`FileDone`] back to the
//! `PartitionLog`. The job takes effect only at that point.
//!
//! ```text
//! data/<topic>-<partition>/               created by the first append
//!     00000000000000000000.log            record batches only
//!     00000000000000000000.sidx           sparse index (index.rs), can be rebuilt
//!     00000000000000000000.raft           non-batch entries, terms, the seal (raft_log_file.rs)
//!     00000000000000004711.snapshot       producer state as of an offset, in Kafka's format, encoded by the caller
//!     leader-epoch-checkpoint             for Kafka's tools
//!     partition.metadata                  the topic id
//! ```
//!
//! Reading order: this file, `segment`, `write` (built on `append`), `preallocate`, `read` (built on `view`,
//! `mapped`, `direct_read`, `index`), `retention`, `open` (built on `open_segment`, `scan`), `salvage`,
//! `beyond_wal`, `set_aside`, `delete`. `jobs` is the code that helper threads run.
//!
//! `compact` rewrites the closed segments of a compacted topic without their superseded records, and corrupt
//! segments from other replicas. `verify` reads for the scrubber.
//!
//! Invariants:
//! - Only committed entries are appended, in order and without gaps, so a file is never truncated while the
//!   node runs.
//! - At most one job that changes files is in flight. Reads run concurrently with that job. A read sees only
//!   the bytes that had been written when the read job was created.
//! - Only the data up to [`PartitionLog::synced`] is durable, and checkpoints in the shard's WAL record that
//!   point. At startup, everything beyond the checkpoint is truncated, because the WAL still
//!   has it.
//! - Every segment except the last is sealed, holds at least one batch, and is immutable. Compaction replaces
//!   segments instead of modifying them.
//!
//! Measured with `tests/large.rs` (2 cores shared with other builds, Linux 6.18, ext4, release build):
//! - Scanning, checksumming and returning 4.3 GB of 16 KB batches from the page cache takes 0.39 s, or 0.09 s
//!   per GB.
//! - A partition of that size opens in 0.3 ms, and a partition with 10,000 segments in 0.28 s.
//! - An append job with one 4 KB batch takes 22 µs.

mod append;
mod append_job;
mod beyond_wal;
mod cache;
mod compact;
mod delete;
mod direct_read;
mod displaced;
mod dump;
mod error;
mod headers;
mod index;
mod job_class;
mod jobs;
mod mapped;
mod names;
mod open;
mod open_segment;
mod pool;
mod preallocate;
mod raft_log_file;
mod read;
mod read_cache;
mod retention;
mod salvage;
mod scan;
mod segment;
mod set_aside;
#[cfg(test)]
mod tests;
mod verify;
mod view;
mod walk;
mod write;

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use crate::direct_write::PendingDirectBatches;
use crate::entry::{FlushPoint, LogEntry, LogStart};
use crate::epochs::EpochTable;
use crate::types::{KafkaOffset, RaftIndex, Term};
pub use append::ProducerSnapshot;
pub use cache::FileCache;
pub use compact::{
    Compactable, Compaction, CompactionLimits, CompactionPolicy, CompactionStep, Replacement, SegmentBounds,
    SegmentRebuild,
};
pub use delete::{SweepReport, sweep, sweep_except};
pub use dump::dump_log;
pub use error::FilesError;
pub(crate) use index::VERSION as INDEX_VERSION;
pub use job_class::JobClass;
pub use jobs::{FileDone, FileJob};
pub use names::{PartitionIdentity, log_path};
pub use open::Opened;
pub use pool::PoolLimits;
pub(crate) use pool::zero_terminator_range;
use raft_log_file::RaftFileHeader;
pub use raft_log_file::TermRun;
pub(crate) use raft_log_file::VERSION_COMPACTED as RAFT_FILE_VERSION;
pub use read::{READ_BYTES_MAX, ReadBatches};
#[doc(hidden)]
pub use read_cache::ReadCache;
pub use salvage::{SalvageTo, Salvaged};
use segment::{Segment, SegmentSummary};
pub use set_aside::ReplacedReplicaDir;
pub use write::APPEND_BYTES_MAX;
use write::{DirtyFiles, Pending};

/// State shared by all partitions of a node. Cheap to clone.
#[derive(Clone)]
pub struct FileStore {
    /// The parent of all partition directories, `<data dir>/data`.
    pub data_dir: PathBuf,
    /// Open files and mappings.
    pub cache: Arc<FileCache>,
}

/// Limits of the index files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLimits {
    /// `index.interval.bytes`: the number of appended bytes between two index entries.
    pub index_interval_bytes: u32,
    /// `segment.index.bytes`: a segment is rolled when its index would reach this size in Kafka's format.
    pub index_bytes_max: u64,
}

impl Default for FileLimits {
    /// Kafka's defaults: 4 KiB and 10 MiB.
    fn default() -> Self {
        Self { index_interval_bytes: 4096, index_bytes_max: 10 << 20 }
    }
}

/// The conditions for rolling a new segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollPolicy {
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// Jitter subtracted from `segment_ms`. The caller picks a random value below `segment.jitter.ms`.
    pub jitter_ms: i64,
    /// Whether the topic is compacted, in which case its leader may send empty batches.
    pub is_compacted: bool,
}

/// The files of one partition.
pub struct PartitionLog {
    store: FileStore,
    identity: PartitionIdentity,
    limits: FileLimits,
    dir: PathBuf,
    /// The log start of the files. They hold no entry at or below `start.index`.
    start: LogStart,
    /// The segments, oldest first. The last one is the active segment.
    segments: VecDeque<Segment>,
    /// Whether the directory and its `partition.metadata` have been created.
    is_created: bool,
    dirty: DirtyFiles,
    synced: FlushPoint,
    /// The earliest point at which a recovery may truncate the files: that of the durable checkpoint, or else of the first sync.
    /// Without either, a recovery unlinks the files or truncates them beyond what is written now.
    earliest_cut: Option<FlushPoint>,
    pending_job: Option<Pending>,
    /// Offsets of the producer snapshots on disk.
    snapshots: BTreeSet<KafkaOffset>,
    /// Offset of the newest snapshot that [`Self::write_snapshot`] has made durable since the files were
    /// opened.
    durable_snapshot_offset: Option<KafkaOffset>,
    /// Files of dropped segments, which have been renamed, with the time at which to unlink them (monotonic
    /// ms).
    pending_unlinks: VecDeque<(u64, Vec<PathBuf>)>,
    bypasses_page_cache: bool,
    uses_read_cache: bool,
    precedes_deletion: bool,
    /// Whether a new segment reuses a file from the segment pool, if one is available.
    uses_pool: bool,
    /// Whether the next append closes the active segment.
    is_roll_requested: bool,
    /// Whether a batch that lacks records has been appended since the log was opened.
    has_received_gaps: bool,
    /// Base offset of a compacted segment that has replaced other segments. `None` once the replacement is
    /// finalized.
    unfinalized_base: Option<KafkaOffset>,
    /// Position up to which the active segment is preallocated; 0 for no preallocation.
    allocated_to: u64,
    /// Batches that were written directly beyond the end of the active segment.
    direct_writes: PendingDirectBatches,
}

impl PartitionLog {
    /// Creates a partition with no files on disk: a new one, or one that starts from a snapshot.
    #[must_use]
    pub fn new(store: &FileStore, identity: PartitionIdentity, start: LogStart, limits: FileLimits) -> Self {
        let dir = store.data_dir.join(identity.directory_name());
        let mut log = Self {
            store: store.clone(),
            identity,
            limits,
            dir,
            start,
            segments: VecDeque::new(),
            is_created: false,
            dirty: DirtyFiles::default(),
            synced: FlushPoint::default(),
            earliest_cut: None,
            pending_job: None,
            snapshots: BTreeSet::new(),
            durable_snapshot_offset: None,
            pending_unlinks: VecDeque::new(),
            bypasses_page_cache: false,
            uses_read_cache: false,
            precedes_deletion: false,
            uses_pool: false,
            is_roll_requested: false,
            has_received_gaps: false,
            unfinalized_base: None,
            allocated_to: 0,
            direct_writes: PendingDirectBatches::default(),
        };
        log.synced = log.written();
        log
    }

    /// Returns the partition's identity.
    #[must_use]
    pub fn identity(&self) -> &PartitionIdentity {
        &self.identity
    }

    /// Returns the point up to which the partition log is written, though not necessarily durable. Entries up
    /// to this point may be evicted from memory.
    #[must_use]
    pub fn written(&self) -> FlushPoint {
        let end = self.last_segment_summary();
        FlushPoint {
            index: end.last_index,
            term: end.last_term,
            next_offset: end.next_offset,
            segment_base: end.header.base_offset,
            position: end.log_bytes,
        }
    }

    /// Returns the point up to which the files are durable. A checkpoint may record this point.
    #[must_use]
    pub fn synced(&self) -> FlushPoint {
        self.synced
    }

    /// Records that a checkpoint with this point is durable. Internal.
    #[doc(hidden)]
    pub fn on_checkpoint_durable(&mut self, point: FlushPoint) {
        if self.start.index < point.index && point.index <= self.synced.index {
            self.earliest_cut = Some(point);
        }
    }

    /// Returns the start of the files.
    #[must_use]
    pub fn start(&self) -> LogStart {
        self.start
    }

    /// Whether a job that changes files is in flight: [`Self::append`], [`Self::sync`], [`Self::drop_below`]
    /// and [`Self::reset`] have to wait for it.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.pending_job.is_some()
    }

    /// Returns the total size of the `.log` files, which DescribeLogDirs and the metrics report as the
    /// partition's size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.summary.log_bytes).sum()
    }

    /// Returns the size of the segment that contains `offset`, and the total size of the segments after it. A
    /// segment that begins at `offset` counts as one of the latter.
    #[must_use]
    pub fn segment_and_later_bytes(&self, offset: KafkaOffset) -> (u64, u64) {
        let summaries = self.segments.iter().rev().map(|segment| &segment.summary);
        summaries.take_while(|summary| summary.next_offset > offset).fold(
            (0, 0),
            |(within, after), summary| match summary.header.base_offset < offset {
                true => (summary.log_bytes, after),
                false => (within, after + summary.log_bytes),
            },
        )
    }

    /// Releases descriptors and mappings; the next read reopens them. Called after startup has scanned the
    /// files, so that a gigabyte of mapped data does not count as process memory.
    pub fn unmap(&self) {
        self.segments.iter().for_each(|segment| self.store.cache.evict_segment(&segment.files));
    }

    /// Makes later reads of a segment open its files by name again.
    pub fn close_segment_readers(&self, offset: KafkaOffset) {
        if let Some(segment) = self.segments.get(self.segment_number(offset)) {
            self.store.cache.close_readers(&segment.files);
        }
    }

    /// Returns the number of segments.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// Returns the highest record timestamp in the files, or −1 if there is none. Pass it to
    /// [`Self::offset_for_timestamp`] to find that record.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        let timestamps = self.segments.iter().map(|segment| segment.summary.max_timestamp);
        timestamps.max().unwrap_or(segment::NO_TIMESTAMP)
    }

    /// The terms of the files' entries, oldest first.
    #[must_use]
    pub fn term_runs(&self) -> Vec<TermRun> {
        let mut runs: Vec<TermRun> =
            self.segments.iter().flat_map(|segment| segment.terms.iter().copied()).collect();
        let first_index = self.start.index.next();
        let continues_start_term = runs.first().is_none_or(|run| run.first_index > first_index);
        if continues_start_term && self.written().index >= first_index {
            let (term, first_offset) = (self.start.term, self.start.offset);
            runs.insert(0, TermRun { first_index, term, first_offset });
        }
        runs
    }

    /// The leader epochs that wrote the batches in the files.
    #[must_use]
    pub fn epoch_table(&self) -> EpochTable {
        let runs = self.term_runs();
        let end = self.written().next_offset;
        let mut table = EpochTable::new();
        for (number, run) in runs.iter().enumerate() {
            let run_end = runs.get(number + 1).map_or(end, |next| next.first_offset);
            if run_end > run.first_offset {
                table.append(run.term.leader_epoch(), run.first_offset);
            }
        }
        table
    }

    /// Returns the term of an entry in the files, or of the entry just before their start.
    #[must_use]
    pub fn term_of(&self, index: RaftIndex) -> Option<Term> {
        if index < self.start.index || index > self.written().index {
            return None;
        }
        let next_segment_index =
            self.segments.partition_point(|segment| segment.summary.header.first_index <= index);
        let Some(segment) = next_segment_index.checked_sub(1).map(|number| &self.segments[number]) else {
            return Some(self.start.term);
        };
        let run = segment.terms.iter().rev().find(|run| run.first_index <= index);
        Some(run.map_or(segment.summary.header.previous_term, |run| run.term))
    }

    /// Returns the non-batch entries in the files, starting at index `from`.
    pub fn non_batch_entries(&self, from: RaftIndex) -> impl Iterator<Item = &LogEntry> {
        let non_batch_entries = self.segments.iter().flat_map(|segment| segment.non_batch_entries.iter());
        non_batch_entries.map(|non_batch| &non_batch.entry).filter(move |entry| entry.index >= from)
    }

    /// Returns the summary ([`SegmentSummary`]) of the last segment. If there is no segment, returns that of an empty
    /// segment at the log start.
    fn last_segment_summary(&self) -> SegmentSummary {
        self.segments
            .back()
            .map_or_else(|| SegmentSummary::empty(self.empty_header()), |segment| segment.summary)
    }

    fn empty_header(&self) -> RaftFileHeader {
        RaftFileHeader {
            version: raft_log_file::VERSION_PLAIN,
            base_offset: self.start.base_offset,
            first_index: self.start.index.next(),
            previous_term: self.start.term,
            group: self.identity.group,
            created_ms: 0,
            compacted_to: KafkaOffset(0),
        }
    }
}
