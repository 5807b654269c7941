//! Plans an append: decides the file and position of each entry. The code is pure and runs on the shard or,
//! for compaction, in a job. [`AppendJob::run`] executes the plan on a helper thread.
//!
//! A plan takes effect in [`super::PartitionLog`] only after its job has succeeded. A job that failed for
//! lack of space has therefore changed nothing. Any bytes that it wrote are beyond the end that readers see,
//! and the retry overwrites them.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::append_job::{AppendJob, SegmentWrite};
use super::cache::FileCache;
use super::index::{self, IndexEntry};
use super::names::{PartitionIdentity, SegmentFiles};
use super::raft_log_file::{
    COMPACTED, NonBatchEntry, PLAIN, RAFT_FILE_ROLL_BYTES, RaftFileHeader, RaftRecord, TermRun,
};
use super::segment::SegmentSummary;
use super::{FileLimits, RollPolicy};
use crate::batch::{empty, peek};
use crate::direct_write::PlacedBehind;
use crate::entry::{EntryKind, LogEntry};
use crate::planted::{Bug, is_planted};
use crate::types::{KafkaOffset, RaftGroupId, RaftIndex};

/// Maximum number of offsets in a segment. Kafka stores offsets relative to a segment's base in 31 bits, and
/// its tools reject a segment that spans more.
pub(super) const OFFSET_SPAN_MAX: i64 = i32::MAX as i64;
/// Size of an entry in Kafka's time index. `segment.index.bytes` is measured in these entries, so that it has
/// the same effect as in Kafka.
pub(super) const KAFKA_INDEX_ENTRY_BYTES: u64 = 12;
/// Maximum number of empty entries that are held back instead of being written. If an empty batch follows
/// them, it represents them, so they need not be stored.
const HELD_MAX: usize = 65_536;

/// Producer state as of an offset, in Kafka's snapshot format, to be kept as `<offset>.snapshot`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProducerSnapshot {
    /// The state covers every batch below this offset.
    pub offset: KafkaOffset,
    /// The file's contents.
    pub bytes: Bytes,
}

/// The planned changes to one segment.
pub(super) struct PlannedSegment {
    pub(super) files: Arc<SegmentFiles>,
    pub(super) created: bool,
    pub(super) shape: SegmentSummary,
    pub(super) new_others: Vec<NonBatchEntry>,
    pub(super) new_terms: Vec<TermRun>,
    write: SegmentWrite,
}

/// An append being planned. The last segment is the one that grows.
pub(super) struct Plan<'a> {
    pub(super) dir: PathBuf,
    pub(super) group: RaftGroupId,
    pub(super) cache: &'a Arc<FileCache>,
    pub(super) limits: FileLimits,
    pub(super) policy: RollPolicy,
    pub(super) wall_ms: i64,
    pub(super) segments: Vec<PlannedSegment>,
    pub(super) snapshots: Vec<ProducerSnapshot>,
    /// Whether `segments[0]` existed before this plan.
    pub(super) continues: bool,
    /// Whether the roll policy applies. A segment written by compaction instead ends where the segments that
    /// it replaces end.
    pub(super) may_roll: bool,
    /// Empty entries at the end of the plan, all of one term, that have not been written yet. If an empty
    /// batch follows, it represents them and they are never stored.
    pub(super) held: Vec<LogEntry>,
    /// Batches whose whole blocks were already written directly to the active segment, in index order.
    pub(super) direct_writes: PlacedBehind,
    /// Whether blocks are preallocated beyond the end of `segments[0]`.
    pub(super) is_allocated_ahead: bool,
}

impl<'a> Plan<'a> {
    /// Creates a plan that never rolls, for a segment that will replace others.
    pub(super) fn of_one_segment(
        cache: &'a Arc<FileCache>,
        dir: &Path,
        group: RaftGroupId,
        limits: FileLimits,
        wall_ms: i64,
    ) -> Self {
        let no_roll =
            RollPolicy { segment_bytes: u64::MAX, segment_ms: i64::MAX, jitter_ms: 0, is_compacted: true };
        Self {
            dir: dir.to_owned(),
            group,
            cache,
            limits,
            policy: no_roll,
            wall_ms,
            segments: Vec::new(),
            snapshots: Vec::new(),
            continues: false,
            may_roll: false,
            held: Vec::new(),
            direct_writes: PlacedBehind::default(),
            is_allocated_ahead: false,
        }
    }

    /// Begins a segment at the log's end.
    pub(super) fn create(&mut self, end: &SegmentSummary) {
        let head = RaftFileHeader {
            version: if self.policy.is_compacted { COMPACTED } else { PLAIN },
            base_offset: end.next_offset,
            first_index: end.last_index.next(),
            previous_term: end.last_term,
            group: self.group,
            created_ms: self.wall_ms,
            compacted_to: KafkaOffset(0),
        };
        self.begin(SegmentFiles::new(self.cache.new_id(), &self.dir, head.base_offset), head);
    }

    /// Begins a segment in these files.
    pub(super) fn begin(&mut self, files: Arc<SegmentFiles>, head: RaftFileHeader) {
        let mut shape = SegmentSummary::empty(head);
        shape.raft_bytes = super::raft_log_file::HEADER_BYTES as u64;
        let write = SegmentWrite {
            index: shape.index_origin().header().to_vec(),
            raft: head.encode().to_vec(),
            raft_seed: head.seed(),
            ..SegmentWrite::default()
        };
        let (new_others, new_terms) = (Vec::new(), Vec::new());
        self.segments.push(PlannedSegment { files, created: true, shape, new_others, new_terms, write });
    }

    /// Continues the active segment.
    pub(super) fn resume(&mut self, files: &Arc<SegmentFiles>, shape: SegmentSummary) {
        let write = SegmentWrite {
            log_at: shape.log_bytes,
            index_at: index::entry_position(shape.index_count),
            raft_at: shape.raft_bytes,
            raft_seed: shape.head.seed(),
            ..SegmentWrite::default()
        };
        let files = Arc::clone(files);
        let (new_others, new_terms) = (Vec::new(), Vec::new());
        self.segments.push(PlannedSegment { files, created: false, shape, new_others, new_terms, write });
        self.continues = true;
    }

    /// Adds one entry to the plan. Rolls the segment first if the roll policy requires it.
    pub(super) fn add(
        &mut self,
        entry: &LogEntry,
        snapshot: &mut dyn FnMut(KafkaOffset) -> Option<ProducerSnapshot>,
    ) {
        let shape = self.active().shape;
        let (last_index, last_term) =
            self.held.last().map_or((shape.last_index, shape.last_term), |held| (held.index, held.term));
        assert_eq!(entry.index, last_index.next(), "entries follow one another");
        assert!(entry.term >= last_term, "terms never go down: {} after {last_term}", entry.term);
        assert!(entry.base_offset >= shape.next_offset, "offsets never go down");
        if self.may_hold(entry) {
            return self.held.push(entry.clone());
        }
        if self.may_roll && self.must_roll(entry) {
            // The held entries go into the new segment, because they may represent the offsets just before
            // this entry.
            let held = std::mem::take(&mut self.held);
            self.roll(snapshot);
            self.held = held;
        }
        if !self.represents_held_entries(entry) {
            self.add_held();
        }
        match entry.kind {
            EntryKind::Batch => self.add_batch(entry),
            _ => self.add_other(entry),
        }
        self.advance(entry);
    }

    fn advance(&mut self, entry: &LogEntry) {
        let wall_ms = self.wall_ms;
        let shape = &mut self.active().shape;
        shape.last_index = entry.index;
        shape.last_term = entry.term;
        shape.next_offset = entry.next_offset();
        shape.appended_ms = wall_ms;
    }

    /// Whether a later empty batch might represent this entry.
    fn may_hold(&mut self, entry: &LogEntry) -> bool {
        let is_of_one_term = self.held.first().is_none_or(|first| first.term == entry.term);
        entry.kind == EntryKind::Empty
            && self.active().shape.head.version >= COMPACTED
            && is_of_one_term
            && self.held.len() < HELD_MAX
    }

    fn represents_held_entries(&self, entry: &LogEntry) -> bool {
        let is_without_records =
            entry.kind == EntryKind::Batch && peek(&entry.data).is_ok_and(|info| info.is_without_records());
        let follows = |first: &LogEntry| (first.term, first.base_offset) == (entry.term, entry.base_offset);
        is_without_records && self.held.first().is_some_and(follows)
    }

    /// Leaves the held entries to the next job, which can see whether an empty batch follows them. If this
    /// job has nothing else to write, it keeps and writes them.
    pub(super) fn leave_held(&mut self, written: RaftIndex) {
        if self.active().shape.last_index > written {
            self.held.clear();
        }
    }

    /// Writes the held entries as ordinary empty entries.
    fn add_held(&mut self) {
        for entry in std::mem::take(&mut self.held) {
            self.add_other(&entry);
            self.advance(&entry);
        }
    }

    fn active(&mut self) -> &mut PlannedSegment {
        self.segments.last_mut().expect("a plan has a segment")
    }

    /// Returns whether to roll the segment before this entry. Implements Kafka's `LogSegment.shouldRoll`,
    /// plus one more case: an entry that deletes every batch of the segment starts a new segment.
    /// This happens identically on every replica, and allows the old segment to be removed.
    fn must_roll(&mut self, entry: &LogEntry) -> bool {
        let (policy, limits, wall_ms) = (self.policy, self.limits, self.wall_ms);
        let shape = self.active().shape;
        // Do not roll until all directly written batches have been appended, because their bytes are already
        // in this segment's file (core/docs/large-batches.md).
        let is_behind = self.direct_writes.end > shape.log_bytes;
        if is_behind && !is_planted(Bug::PlacedLeftBehind) {
            return false;
        }
        if shape.log_bytes == 0 {
            // Without a batch, the next segment would have the same base offset and therefore the same name.
            return false;
        }
        if policy.is_compacted && shape.head.version == PLAIN {
            return true;
        }
        if entry.kind != EntryKind::Batch {
            return shape.raft_bytes > RAFT_FILE_ROLL_BYTES
                || entry.deletes_below().is_some_and(|start| start >= shape.next_offset);
        }
        let header = peek(&entry.data).expect("a batch in the log has a good header");
        let waited_ms = match shape.first_timestamp {
            Some(first) if first >= 0 => header.max_timestamp.saturating_sub(first),
            _ => wall_ms.saturating_sub(shape.head.created_ms),
        };
        shape.log_bytes + header.size_bytes as u64 > policy.segment_bytes
            || waited_ms > policy.segment_ms.saturating_sub(policy.jitter_ms)
            || u64::from(shape.index_count + 1) * KAFKA_INDEX_ENTRY_BYTES > limits.index_bytes_max
            || header.next_offset().0 - shape.head.base_offset.0 > OFFSET_SPAN_MAX
            || entry.index.0 - shape.head.first_index.0 > OFFSET_SPAN_MAX.unsigned_abs()
    }

    pub(super) fn roll(&mut self, snapshot: &mut dyn FnMut(KafkaOffset) -> Option<ProducerSnapshot>) {
        let end = self.seal();
        self.snapshots.extend(snapshot(end.next_offset));
        self.create(&end);
        self.direct_writes = PlacedBehind::default();
    }

    /// Seals the active segment.
    pub(super) fn seal(&mut self) -> SegmentSummary {
        self.add_held();
        let is_allocated_ahead = self.is_allocated_ahead;
        let sealed = self.active();
        let seed = sealed.write.raft_seed;
        let before = sealed.write.raft.len();
        RaftRecord::Seal(sealed.shape.seal()).encode(seed, &mut sealed.write.raft);
        sealed.write.cuts_log = is_allocated_ahead && !sealed.created;
        sealed.shape.raft_bytes += (sealed.write.raft.len() - before) as u64;
        sealed.shape
    }

    fn add_batch(&mut self, entry: &LogEntry) {
        let header = peek(&entry.data).expect("a batch in the log has a good header");
        assert_eq!(header.size_bytes, entry.data.len(), "an entry is one whole batch");
        assert_eq!(header.base_offset, entry.base_offset, "the batch carries the offset that it was given");
        assert_eq!(
            header.leader_epoch.term(),
            Some(entry.term),
            "the batch carries its term as leader epoch"
        );
        let interval = u64::from(self.limits.index_interval_bytes);
        let held = std::mem::take(&mut self.held);
        let first_index = held.first().map_or(entry.index, |first| first.index);
        let entry_count = held.len() as u64 + 1;
        let data = match header.entry_count() == entry_count {
            true => entry.data.clone(),
            false => empty::with_entry_count(&entry.data, entry_count),
        };
        let direct = self
            .direct_writes
            .batches
            .iter()
            .find(|direct| direct.index == entry.index)
            .map(|direct| direct.place);
        let segment = self.active();
        let shape = &mut segment.shape;
        if let Some(location) = direct {
            let here = (shape.head.base_offset, shape.log_bytes, shape.log_bytes + header.size_bytes as u64);
            assert_eq!(
                (location.segment_base, location.position, location.end()),
                here,
                "a batch is appended at the position of its direct write"
            );
            segment.write.in_place.push(location.middle());
        }
        if entry.term > shape.last_term {
            let run = TermRun { first_index, term: entry.term, first_offset: entry.base_offset };
            let before = segment.write.raft.len();
            let record = RaftRecord::TermRun { run, position: shape.log_bytes };
            record.encode(segment.write.raft_seed, &mut segment.write.raft);
            shape.raft_bytes += (segment.write.raft.len() - before) as u64;
            segment.new_terms.push(run);
        }
        if shape.unindexed_bytes > interval {
            let mark = index_entry(shape, first_index, entry.base_offset);
            segment.write.index.extend_from_slice(&shape.index_origin().encode(&mark));
            shape.index_count += 1;
            shape.unindexed_bytes = 0;
        }
        shape.unindexed_bytes += header.size_bytes as u64;
        shape.log_bytes += header.size_bytes as u64;
        shape.max_timestamp = shape.max_timestamp.max(header.max_timestamp);
        shape.first_timestamp.get_or_insert(header.max_timestamp);
        segment.write.log.push(data);
    }

    fn add_other(&mut self, entry: &LogEntry) {
        let segment = self.active();
        let shape = &mut segment.shape;
        let other = NonBatchEntry { entry: entry.clone(), position: shape.log_bytes };
        let before = segment.write.raft.len();
        let record = RaftRecord::Other(other.clone());
        record.encode(segment.write.raft_seed, &mut segment.write.raft);
        shape.raft_bytes += (segment.write.raft.len() - before) as u64;
        shape.other_count += 1;
        if entry.term > shape.last_term {
            let (first_index, first_offset) = (entry.index, entry.base_offset);
            segment.new_terms.push(TermRun { first_index, term: entry.term, first_offset });
        }
        segment.new_others.push(other);
    }

    /// Returns the job that writes the added entries.
    pub(super) fn job(&mut self, create: Option<PartitionIdentity>, past_cache: bool) -> AppendJob {
        self.add_held();
        let writes = self
            .segments
            .iter_mut()
            .map(|segment| {
                let write = std::mem::take(&mut segment.write);
                (Arc::clone(&segment.files), segment.created, write)
            })
            .collect();
        AppendJob {
            dir: self.dir.clone(),
            create,
            cache: Arc::clone(self.cache),
            writes,
            snapshots: self.snapshots.clone(),
            past_cache,
            pooled_bytes_max: 0,
        }
    }
}

/// Returns the index entry for a batch that is appended to the segment that `shape` describes.
pub(super) fn index_entry(shape: &SegmentSummary, index: RaftIndex, offset: KafkaOffset) -> IndexEntry {
    IndexEntry {
        position: shape.log_bytes,
        offset,
        index,
        others_before: shape.other_count,
        max_timestamp_before: shape.max_timestamp,
    }
}
