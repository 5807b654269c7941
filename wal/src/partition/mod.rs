//! The files of one partition: committed entries, in segments that are byte for byte Apache Kafka's.
//!
//! [`PartitionLog`] is pure state, owned by the shard that owns the partition. What it wants done on the disk
//! it hands out as [`FileJob`]s; a helper thread runs them and the shard feeds the [`FileDone`] back. Nothing
//! takes effect before that.
//!
//! ```text
//! data/<topic>-<partition>/               made by the first append
//!     00000000000000000000.log            record batches and nothing else
//!     00000000000000000000.sidx           sparse index (index.rs), can be built again
//!     00000000000000000000.raft           entries that are not batches, terms, the seal (raft_log_file.rs)
//!     00000000000000004711.snapshot       producer state as of an offset, Kafka's format, the caller's bytes
//!     leader-epoch-checkpoint             for Kafka's tools
//!     partition.metadata                  which topic it is
//! ```
//!
//! Reading order: this file, `segment`, `write` (over `append`), `ahead`, `read` (over `view`, `mapped`, `read_past`,
//! `index`), `retention`, `open` (over `open_segment`, `scan`), `salvage`, `delete`; `jobs` is what helper
//! threads run.
//!
//! `compact` writes the closed segments of a compacted topic anew, without the records that others replace.
//!
//! Invariants:
//! - Only committed entries are appended, each one after the one before, so a file is never cut while the
//!   node runs.
//! - At most one job that changes files is in flight. Reads run beside it, below the length that was written
//!   when they were made.
//! - Only [`PartitionLog::synced`] is durable. At start everything beyond the checkpoint made from it is cut
//!   off, whatever it is; the shard's WAL has it.
//! - Every segment but the last is sealed, holds a batch at least, and never changes again: compaction puts
//!   others in its place.
//!
//! Measured (2 cores, Linux 6.18, ext4, release build, shared with other builds; `tests/large.rs` repeats
//! it): 4.3 GB of 16 KB batches in the page cache are walked, checked against their checksums and handed out
//! in 0.39 s, 0.09 s a GB; a partition of that size opens in 0.3 ms, one of 10,000 segments in 0.28 s; an
//! append job of one batch of 4 KB takes 22 µs.

mod ahead;
mod append;
mod append_job;
mod cache;
mod compact;
mod delete;
mod dump;
mod error;
mod index;
mod jobs;
mod mapped;
mod names;
mod open;
mod open_segment;
mod pool;
mod raft_log_file;
mod read;
mod read_past;
mod retention;
mod salvage;
mod scan;
mod segment;
#[cfg(test)]
mod tests;
mod view;
mod walk;
mod write;

use std::collections::{BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

pub use append::ProducerSnapshot;
pub use cache::FileCache;
pub use compact::{Compactable, Compaction, CompactionLimits, CompactionPolicy, CompactionStep, Replacement};
pub use delete::{SweepReport, sweep};
pub use dump::dump_log;
pub use error::FilesError;
pub use jobs::{FileDone, FileJob};
pub use names::{PartitionIdentity, log_path};
pub use open::Opened;
pub use pool::PoolLimits;
pub(crate) use pool::end_mark;
pub use raft_log_file::TermRun;
pub use read::{READ_BYTES_MAX, ReadBatches};
pub use salvage::{SalvageTo, Salvaged};
pub use write::APPEND_BYTES_MAX;

use raft_log_file::RaftFileHeader;
use segment::{Segment, Shape};
use write::{Dirty, Pending};

use crate::entry::{FlushPoint, LogEntry, LogStart};
use crate::epochs::EpochTable;
use crate::placing::PlacedBehind;
use crate::types::{KafkaOffset, RaftIndex, Term};

/// What all partitions of a node share. Cheap to clone.
#[derive(Clone)]
pub struct FileStore {
    /// The directory that the partitions' directories stand in, `<data dir>/data`.
    pub data_dir: PathBuf,
    /// Open files and mappings.
    pub cache: Arc<FileCache>,
}

/// Bounds of the index files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileLimits {
    /// `index.interval.bytes`: an index entry each time this many bytes have been appended.
    pub index_interval_bytes: u32,
    /// `segment.index.bytes`: a segment is rolled when Kafka's index of it would be as large.
    pub index_bytes_max: u64,
}

impl Default for FileLimits {
    /// Kafka's: 4 KiB and 10 MiB.
    fn default() -> Self {
        Self { index_interval_bytes: 4096, index_bytes_max: 10 << 20 }
    }
}

/// When a new segment begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollPolicy {
    /// `segment.bytes`.
    pub segment_bytes: u64,
    /// `segment.ms`.
    pub segment_ms: i64,
    /// How much sooner than `segment_ms`: drawn by the caller below `segment.jitter.ms`.
    pub jitter_ms: i64,
    /// The topic is compacted: batches without records may come from its leader.
    pub is_compacted: bool,
}

/// The files of one partition.
pub struct PartitionLog {
    store: FileStore,
    identity: PartitionIdentity,
    limits: FileLimits,
    dir: PathBuf,
    /// Where the files begin: all that is at or below its index is gone from them.
    start: LogStart,
    /// Oldest first; the last one is active.
    segments: VecDeque<Segment>,
    /// Whether the directory and its `partition.metadata` were made.
    made: bool,
    dirty: Dirty,
    synced: FlushPoint,
    pending: Option<Pending>,
    /// Offsets of the producer snapshots on disk.
    snapshots: BTreeSet<KafkaOffset>,
    /// Offset of the newest one that [`Self::keep_snapshot`] has made durable since the files were opened.
    kept: Option<KafkaOffset>,
    /// Renamed files and when they are to be unlinked, monotonic ms.
    unlinks: VecDeque<(u64, Vec<PathBuf>)>,
    past_cache: bool,
    /// A new segment begins in a file of the pool, if there is one.
    uses_pool: bool,
    /// Base offset of a segment that has replaced others and is not settled yet.
    unsettled: Option<KafkaOffset>,
    /// Up to where blocks of the active segment are allocated ahead; 0 for none.
    allocated_to: u64,
    /// Batches behind the end that are in place.
    placed: PlacedBehind,
}

impl PartitionLog {
    /// A partition with nothing on disk: a new one, or one that begins at a snapshot.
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
            made: false,
            dirty: Dirty::default(),
            synced: FlushPoint::default(),
            pending: None,
            snapshots: BTreeSet::new(),
            kept: None,
            unlinks: VecDeque::new(),
            past_cache: false,
            uses_pool: false,
            unsettled: None,
            allocated_to: 0,
            placed: PlacedBehind::default(),
        };
        log.synced = log.written();
        log
    }

    /// Which partition it is.
    #[must_use]
    pub fn identity(&self) -> &PartitionIdentity {
        &self.identity
    }

    /// How far the files hold the log, durably or not. Entries up to here may leave memory.
    #[must_use]
    pub fn written(&self) -> FlushPoint {
        let end = self.end();
        FlushPoint {
            index: end.last_index,
            term: end.last_term,
            next_offset: end.next_offset,
            segment_base: end.head.base_offset,
            position: end.log_bytes,
        }
    }

    /// How far the files hold the log durably. A checkpoint may say so.
    #[must_use]
    pub fn synced(&self) -> FlushPoint {
        self.synced
    }

    /// Where the files begin.
    #[must_use]
    pub fn start(&self) -> LogStart {
        self.start
    }

    /// Whether a job that changes files is in flight: [`Self::append`], [`Self::sync`], [`Self::drop_below`]
    /// and [`Self::reset`] have to wait for it.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.pending.is_some()
    }

    /// Bytes of all `.log` files: what DescribeLogDirs and the metrics call the partition's size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.shape.log_bytes).sum()
    }

    /// Lets go of descriptors and mappings, which the next read makes again: after a start has read the files
    /// through, so that a gigabyte of log does not count as the process's memory.
    pub fn unmap(&self) {
        self.segments.iter().for_each(|segment| self.store.cache.let_go(&segment.files));
    }

    /// How many segments there are.
    #[must_use]
    pub fn segment_count(&self) -> usize {
        self.segments.len()
    }

    /// The highest timestamp of any record in the files; −1 for none. [`Self::find_time`] of it finds its
    /// record.
    #[must_use]
    pub fn max_timestamp(&self) -> i64 {
        let timestamps = self.segments.iter().map(|segment| segment.shape.max_timestamp);
        timestamps.max().unwrap_or(segment::NO_TIMESTAMP)
    }

    /// The terms of the files' entries, oldest first.
    #[must_use]
    pub fn term_runs(&self) -> Vec<TermRun> {
        let mut runs: Vec<TermRun> = self.segments.iter().flat_map(|segment| segment.terms.clone()).collect();
        let first_index = self.start.index.next();
        let goes_on = runs.first().is_none_or(|run| run.first_index > first_index);
        if goes_on && self.written().index >= first_index {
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

    /// The term of an entry in the files, or of the last one before them.
    #[must_use]
    pub fn term_of(&self, index: RaftIndex) -> Option<Term> {
        if index < self.start.index || index > self.written().index {
            return None;
        }
        let later = self.segments.partition_point(|segment| segment.shape.head.first_index <= index);
        let Some(segment) = later.checked_sub(1).map(|number| &self.segments[number]) else {
            return Some(self.start.term);
        };
        let run = segment.terms.iter().rev().find(|run| run.first_index <= index);
        Some(run.map_or(segment.shape.head.previous_term, |run| run.term))
    }

    /// The entries in the files that are not batches, from an index on.
    pub fn other_entries(&self, from: RaftIndex) -> impl Iterator<Item = &LogEntry> {
        let others = self.segments.iter().flat_map(|segment| segment.others.iter());
        others.map(|other| &other.entry).filter(move |entry| entry.index >= from)
    }

    /// The last segment; without one, an empty one that begins where the files would.
    fn end(&self) -> Shape {
        self.segments.back().map_or_else(|| Shape::empty(self.empty_head()), |segment| segment.shape)
    }

    fn empty_head(&self) -> RaftFileHeader {
        RaftFileHeader {
            version: raft_log_file::PLAIN,
            base_offset: self.start.base_offset,
            first_index: self.start.index.next(),
            previous_term: self.start.term,
            group: self.identity.group,
            created_ms: 0,
            compacted_to: KafkaOffset(0),
        }
    }
}
