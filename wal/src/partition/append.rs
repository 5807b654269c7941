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
    NonBatchEntry, RAFT_FILE_ROLL_BYTES, RaftFileHeader, RaftRecord, TermRun, VERSION_COMPACTED,
    VERSION_PLAIN,
};
use super::segment::SegmentSummary;
use super::{FileLimits, RollPolicy};
use crate::batch::{empty, peek};
use crate::direct_write::PendingDirectBatches;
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
const DEFERRED_ENTRIES_MAX: usize = 65_536;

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
    pub(super) summary: SegmentSummary,
    pub(super) new_non_batch_entries: Vec<NonBatchEntry>,
    pub(super) new_terms: Vec<TermRun>,
    write: SegmentWrite,
}

/// An append being planned. The last segment is the one that grows.
pub(super) struct AppendPlan<'a> {
    pub(super) dir: PathBuf,
    pub(super) group: RaftGroupId,
    pub(super) cache: &'a Arc<FileCache>,
    pub(super) limits: FileLimits,
    pub(super) policy: RollPolicy,
    /// Whether the segments get the version that shows that records may have been removed.
    pub(super) may_have_gaps: bool,
    pub(super) wall_ms: i64,
    pub(super) segments: Vec<PlannedSegment>,
    pub(super) snapshots: Vec<ProducerSnapshot>,
    /// Whether `segments[0]` existed before this plan.
    pub(super) continues_segment: bool,
    /// Whether the roll policy applies. A segment written by compaction instead ends where the segments that
    /// it replaces end.
    pub(super) may_roll: bool,
    /// Empty entries at the end of the plan, all of one term, that have not been written yet. If an empty
    /// batch follows, it represents them and they are never stored.
    pub(super) deferred_entries: Vec<LogEntry>,
    /// Batches whose whole blocks were already written directly to the active segment, in index order.
    pub(super) direct_writes: PendingDirectBatches,
    /// Whether blocks are preallocated beyond the end of `segments[0]`.
    pub(super) is_preallocated: bool,
}

impl<'a> AppendPlan<'a> {
    /// Creates a plan that never rolls, for a segment that will replace others.
    pub(super) fn single_segment(
        cache: &'a Arc<FileCache>,
        dir: &Path,
        group: RaftGroupId,
        limits: FileLimits,
        wall_ms: i64,
    ) -> Self {
        let no_roll_policy =
            RollPolicy { segment_bytes: u64::MAX, segment_ms: i64::MAX, jitter_ms: 0, is_compacted: true };
        Self {
            dir: dir.to_owned(),
            group,
            cache,
            limits,
            policy: no_roll_policy,
            may_have_gaps: true,
            wall_ms,
            segments: Vec::new(),
            snapshots: Vec::new(),
            continues_segment: false,
            may_roll: false,
            deferred_entries: Vec::new(),
            direct_writes: PendingDirectBatches::default(),
            is_preallocated: false,
        }
    }

    /// Begins a segment at the log's end.
    pub(super) fn create_segment(&mut self, previous_summary: &SegmentSummary) {
        let raft_header = RaftFileHeader {
            version: if self.may_have_gaps { VERSION_COMPACTED } else { VERSION_PLAIN },
            base_offset: previous_summary.next_offset,
            first_index: previous_summary.last_index.next(),
            previous_term: previous_summary.last_term,
            group: self.group,
            created_ms: self.wall_ms,
            compacted_to: KafkaOffset(0),
        };
        self.begin_segment(
            SegmentFiles::new(self.cache.new_id(), &self.dir, raft_header.base_offset),
            raft_header,
        );
    }

    /// Begins a segment in these files.
    pub(super) fn begin_segment(&mut self, files: Arc<SegmentFiles>, raft_header: RaftFileHeader) {
        let mut summary = SegmentSummary::empty(raft_header);
        summary.raft_bytes = super::raft_log_file::HEADER_BYTES as u64;
        let write = SegmentWrite {
            index: summary.index_base().header().to_vec(),
            raft: raft_header.encode().to_vec(),
            raft_seed: raft_header.seed(),
            ..SegmentWrite::default()
        };
        let (new_non_batch_entries, new_terms) = (Vec::new(), Vec::new());
        self.segments.push(PlannedSegment {
            files,
            created: true,
            summary,
            new_non_batch_entries,
            new_terms,
            write,
        });
    }

    /// Continues the active segment.
    pub(super) fn resume_segment(&mut self, files: &Arc<SegmentFiles>, summary: SegmentSummary) {
        let write = SegmentWrite {
            log_position: summary.log_bytes,
            index_position: index::entry_position(summary.index_count),
            raft_position: summary.raft_bytes,
            raft_seed: summary.header.seed(),
            ..SegmentWrite::default()
        };
        let files = Arc::clone(files);
        let (new_non_batch_entries, new_terms) = (Vec::new(), Vec::new());
        self.segments.push(PlannedSegment {
            files,
            created: false,
            summary,
            new_non_batch_entries,
            new_terms,
            write,
        });
        self.continues_segment = true;
    }

    /// Adds one entry to the plan. Rolls the segment first if the roll policy requires it.
    pub(super) fn add(
        &mut self,
        entry: &LogEntry,
        snapshot: &mut dyn FnMut(KafkaOffset) -> Option<ProducerSnapshot>,
    ) {
        let summary = self.active().summary;
        let (last_index, last_term) = self
            .deferred_entries
            .last()
            .map_or((summary.last_index, summary.last_term), |deferred| (deferred.index, deferred.term));
        assert_eq!(entry.index, last_index.next(), "entries follow one another");
        assert!(entry.term >= last_term, "terms never go down: {} after {last_term}", entry.term);
        assert!(entry.base_offset >= summary.next_offset, "offsets never go down");
        if self.can_defer(entry) {
            return self.deferred_entries.push(entry.clone());
        }
        if self.may_roll && self.must_roll(entry) {
            // The held entries go into the new segment, because they may represent the offsets just before
            // this entry.
            let deferred = std::mem::take(&mut self.deferred_entries);
            self.roll(snapshot);
            self.deferred_entries = deferred;
        }
        if !self.covers_deferred_entries(entry) {
            self.add_deferred_entries();
        }
        match entry.kind {
            EntryKind::Batch => self.add_batch(entry),
            _ => self.add_non_batch(entry),
        }
        self.advance(entry);
    }

    fn advance(&mut self, entry: &LogEntry) {
        let wall_ms = self.wall_ms;
        let summary = &mut self.active().summary;
        summary.last_index = entry.index;
        summary.last_term = entry.term;
        summary.next_offset = entry.next_offset();
        summary.appended_ms = wall_ms;
    }

    /// Whether a later empty batch might represent this entry.
    fn can_defer(&mut self, entry: &LogEntry) -> bool {
        let is_same_term = self.deferred_entries.first().is_none_or(|first| first.term == entry.term);
        entry.kind == EntryKind::Empty
            && self.policy.is_compacted
            && self.active().summary.header.version >= VERSION_COMPACTED
            && is_same_term
            && self.deferred_entries.len() < DEFERRED_ENTRIES_MAX
    }

    fn covers_deferred_entries(&self, entry: &LogEntry) -> bool {
        let has_no_records =
            entry.kind == EntryKind::Batch && peek(&entry.data).is_ok_and(|info| info.is_without_records());
        let follows = |first: &LogEntry| (first.term, first.base_offset) == (entry.term, entry.base_offset);
        has_no_records && self.deferred_entries.first().is_some_and(follows)
    }

    /// Leaves the held entries to the next job, which can see whether an empty batch follows them. If this
    /// job has nothing else to write, it keeps and writes them.
    pub(super) fn postpone_deferred_entries(&mut self, written: RaftIndex) {
        if self.active().summary.last_index > written {
            self.deferred_entries.clear();
        }
    }

    /// Writes the held entries as ordinary empty entries.
    fn add_deferred_entries(&mut self) {
        for entry in std::mem::take(&mut self.deferred_entries) {
            self.add_non_batch(&entry);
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
        let summary = self.active().summary;
        // Do not roll until all directly written batches have been appended, because their bytes are already
        // in this segment's file (core/docs/large-batches.md).
        let has_pending_direct_writes = self.direct_writes.end > summary.log_bytes;
        if has_pending_direct_writes && !is_planted(Bug::PlacedLeftBehind) {
            return false;
        }
        if summary.log_bytes == 0 {
            // Without a batch, the next segment would have the same base offset and therefore the same name.
            return false;
        }
        if self.may_have_gaps && summary.header.version == VERSION_PLAIN {
            return true;
        }
        if entry.kind != EntryKind::Batch {
            return summary.raft_bytes > RAFT_FILE_ROLL_BYTES
                || entry.deletes_below().is_some_and(|start| start >= summary.next_offset);
        }
        let header = peek(&entry.data).expect("a batch in the log has a good header");
        let segment_age_ms = match summary.first_timestamp {
            Some(first) if first >= 0 => header.max_timestamp.saturating_sub(first),
            _ => wall_ms.saturating_sub(summary.header.created_ms),
        };
        summary.log_bytes + header.size_bytes as u64 > policy.segment_bytes
            || segment_age_ms > policy.segment_ms.saturating_sub(policy.jitter_ms)
            || u64::from(summary.index_count + 1) * KAFKA_INDEX_ENTRY_BYTES > limits.index_bytes_max
            || header.next_offset().0 - summary.header.base_offset.0 > OFFSET_SPAN_MAX
            || entry.index.0 - summary.header.first_index.0 > OFFSET_SPAN_MAX.unsigned_abs()
    }

    pub(super) fn roll(&mut self, snapshot: &mut dyn FnMut(KafkaOffset) -> Option<ProducerSnapshot>) {
        let end = self.seal();
        self.snapshots.extend(snapshot(end.next_offset));
        self.create_segment(&end);
        self.direct_writes = PendingDirectBatches::default();
    }

    /// Seals the active segment.
    pub(super) fn seal(&mut self) -> SegmentSummary {
        self.add_deferred_entries();
        let is_preallocated = self.is_preallocated;
        let sealed = self.active();
        let seed = sealed.write.raft_seed;
        let raft_len_before = sealed.write.raft.len();
        RaftRecord::Seal(sealed.summary.seal()).encode(seed, &mut sealed.write.raft);
        sealed.write.truncates_log = is_preallocated && !sealed.created;
        sealed.summary.raft_bytes += (sealed.write.raft.len() - raft_len_before) as u64;
        sealed.summary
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
        let deferred = std::mem::take(&mut self.deferred_entries);
        let first_index = deferred.first().map_or(entry.index, |first| first.index);
        let entry_count = deferred.len() as u64 + 1;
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
        let summary = &mut segment.summary;
        if let Some(location) = direct {
            let append_location =
                (summary.header.base_offset, summary.log_bytes, summary.log_bytes + header.size_bytes as u64);
            assert_eq!(
                (location.segment_base, location.position, location.end()),
                append_location,
                "a batch is appended at the position of its direct write"
            );
            segment.write.direct_ranges.push(location.aligned_range());
        }
        if entry.term > summary.last_term {
            let run = TermRun { first_index, term: entry.term, first_offset: entry.base_offset };
            let raft_len_before = segment.write.raft.len();
            let record = RaftRecord::TermRun { run, position: summary.log_bytes };
            record.encode(segment.write.raft_seed, &mut segment.write.raft);
            summary.raft_bytes += (segment.write.raft.len() - raft_len_before) as u64;
            segment.new_terms.push(run);
        }
        if summary.unindexed_bytes > interval {
            let sparse_index_entry = index_entry(summary, first_index, entry.base_offset);
            segment.write.index.extend_from_slice(&summary.index_base().encode(&sparse_index_entry));
            summary.index_count += 1;
            summary.unindexed_bytes = 0;
        }
        summary.unindexed_bytes += header.size_bytes as u64;
        summary.log_bytes += header.size_bytes as u64;
        summary.max_timestamp = summary.max_timestamp.max(header.max_timestamp);
        summary.first_timestamp.get_or_insert(header.max_timestamp);
        segment.write.log.push(data);
    }

    fn add_non_batch(&mut self, entry: &LogEntry) {
        let segment = self.active();
        let summary = &mut segment.summary;
        // Copied, because the segment keeps this entry, whose payload on a follower is a slice of a whole append.
        let kept = LogEntry { data: Bytes::copy_from_slice(&entry.data), ..entry.clone() };
        let non_batch_entry = NonBatchEntry { entry: kept, position: summary.log_bytes };
        let raft_len_before = segment.write.raft.len();
        let record = RaftRecord::NonBatch(non_batch_entry.clone());
        record.encode(segment.write.raft_seed, &mut segment.write.raft);
        summary.raft_bytes += (segment.write.raft.len() - raft_len_before) as u64;
        summary.non_batch_count += 1;
        if entry.term > summary.last_term {
            let (first_index, first_offset) = (entry.index, entry.base_offset);
            segment.new_terms.push(TermRun { first_index, term: entry.term, first_offset });
        }
        segment.new_non_batch_entries.push(non_batch_entry);
    }

    /// Returns the job that writes the added entries.
    pub(super) fn take_job(
        &mut self,
        create: Option<PartitionIdentity>,
        bypasses_page_cache: bool,
    ) -> AppendJob {
        self.add_deferred_entries();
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
            partition_to_create: create,
            cache: Arc::clone(self.cache),
            writes,
            snapshots: self.snapshots.clone(),
            bypasses_page_cache,
            uses_read_cache: false,
            precedes_deletion: false,
            pooled_bytes_max: 0,
        }
    }
}

/// Returns the index entry for a batch that is appended to the segment that `summary` describes.
pub(super) fn index_entry(summary: &SegmentSummary, index: RaftIndex, offset: KafkaOffset) -> IndexEntry {
    IndexEntry {
        position: summary.log_bytes,
        offset,
        index,
        non_batch_count_before: summary.non_batch_count,
        max_timestamp_before: summary.max_timestamp,
    }
}
