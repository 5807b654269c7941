//! Retention: selects the segments to delete, and deletes them.
//!
//! Retention only proposes a deletion. The leader turns [`PartitionLog::retention_candidate`] into a log
//! start entry, and files are deleted once that entry is committed and applied (core/docs/safety.md, rule
//! 13). Deleted records therefore do not reappear after a leader change.

use std::path::PathBuf;
use std::sync::Arc;

use super::PartitionLog;
use super::append_job::snapshot_path;
use super::jobs::{DropJob, FileJob, Work};
use super::names::SegmentFiles;
use super::segment::SegmentSummary;
use super::write::Pending;
use crate::direct_write::PendingDirectBatches;
use crate::entry::LogStart;
use crate::types::KafkaOffset;

impl PartitionLog {
    /// Returns the new log start offset that retention requires, or `None` if nothing is to be deleted.
    /// Starting with the oldest, segments are deleted while they are too old (`retention_ms`) or the
    /// partition exceeds its size limit (`retention_bytes`). −1 disables either limit.
    ///
    /// As in Kafka, only whole segments are deleted, and a segment's age is determined by its highest
    /// timestamp. The active segment is also deleted when all of it has expired. In that case, appending the
    /// log start entry rolls a new segment, on every replica.
    #[must_use]
    pub fn retention_candidate(
        &self,
        retention_bytes: i64,
        retention_ms: i64,
        wall_ms: i64,
        high_watermark: KafkaOffset,
    ) -> Option<KafkaOffset> {
        self.expired_end_offset(retention_bytes, high_watermark, |summary| {
            retention_ms >= 0 && wall_ms.saturating_sub(summary.retention_timestamp()) > retention_ms
        })
    }

    /// Like [`Self::retention_candidate`], for segments that are uploaded up to `tiered_end`. If a segment
    /// has a timestamp in the future, its age counts from its last append instead, as in Kafka.
    #[must_use]
    pub fn local_retention_candidate(
        &self,
        retention_bytes: i64,
        retention_ms: i64,
        wall_ms: i64,
        tiered_end: KafkaOffset,
    ) -> Option<KafkaOffset> {
        self.expired_end_offset(retention_bytes, tiered_end, |summary| {
            let since_ms = Some(summary.retention_timestamp())
                .filter(|timestamp| *timestamp <= wall_ms)
                .unwrap_or(summary.appended_ms);
            retention_ms >= 0 && wall_ms.saturating_sub(since_ms) > retention_ms
        })
    }

    fn expired_end_offset(
        &self,
        retention_bytes: i64,
        high_watermark: KafkaOffset,
        is_too_old: impl Fn(&SegmentSummary) -> bool,
    ) -> Option<KafkaOffset> {
        let mut excess_bytes = match u64::try_from(retention_bytes) {
            Ok(limit_bytes) => self.bytes().saturating_sub(limit_bytes),
            Err(_) => 0,
        };
        let mut candidate = None;
        for segment in &self.segments {
            let summary = &segment.summary;
            let exceeds_retention_bytes = summary.log_bytes <= excess_bytes;
            if summary.log_bytes == 0
                || summary.next_offset > high_watermark
                || !(is_too_old(summary) || exceeds_retention_bytes)
            {
                break;
            }
            excess_bytes = excess_bytes.saturating_sub(summary.log_bytes);
            candidate = Some(summary.next_offset);
        }
        candidate.filter(|candidate| *candidate > self.start.offset)
    }

    /// Returns the base offsets of the segments that lie entirely below `log_start`. The active segment is
    /// never included.
    #[must_use]
    pub fn segments_to_drop(&self, log_start: KafkaOffset) -> Vec<KafkaOffset> {
        let droppable = self.segments.iter().take(self.droppable_count(log_start));
        droppable.map(|segment| segment.files.base_offset).collect()
    }

    /// Returns where the files will begin once [`Self::drop_below`] has run with this log start, or `None` if
    /// no segment would be dropped.
    ///
    /// ORDER: the group's state with this log start must be durable in the WAL before [`Self::drop_below`] is
    /// called. If startup finds fewer entries than the log start implies, it reports corruption.
    #[must_use]
    pub fn log_start_after_drop(&self, log_start: KafkaOffset) -> Option<LogStart> {
        let last = self.droppable_count(log_start).checked_sub(1)?;
        let summary = &self.segments[last].summary;
        let base_offset = self.segments[last + 1].files.base_offset;
        Some(LogStart { index: summary.last_index, term: summary.last_term, offset: log_start, base_offset })
    }

    /// Returns a job that drops the segments below a durable log start. They are renamed immediately, and
    /// unlinked by [`Self::tick`] after `delete_delay_ms`. Returns `None` if there is nothing to drop or
    /// another job is in flight; call again later.
    ///
    /// ORDER: only entries at or below `durable.index` may be dropped. A segment that was rolled after the
    /// call to [`Self::log_start_after_drop`] may be below the log start offset, yet hold entries above
    /// `durable.index`. If it were dropped, startup would find those entries missing.
    pub fn drop_below(
        &mut self,
        durable_start: LogStart,
        now_ms: u64,
        delete_delay_ms: u64,
    ) -> Option<FileJob> {
        if self.is_busy() {
            return None;
        }
        let dropped =
            self.segments.iter().take_while(|segment| segment.summary.last_index <= durable_start.index);
        let count = dropped.count().min(self.segments.len().saturating_sub(1));
        let summary = &self.segments[count.checked_sub(1)?].summary;
        let base_offset = self.segments[count].files.base_offset;
        let (index, term, offset) = (summary.last_index, summary.last_term, durable_start.offset);
        let start = LogStart { index, term, offset, base_offset };
        let snapshots = self.snapshots.range(..start.base_offset).copied().collect();
        Some(self.drop_job(start, count, snapshots, now_ms + delete_delay_ms))
    }

    /// Returns a job that drops all segments, because the Raft group continues at `start` after a snapshot.
    /// Returns `None` while another job is in flight. The ORDER rule of [`Self::log_start_after_drop`] also applies
    /// here.
    pub fn reset(&mut self, start: LogStart, now_ms: u64, delete_delay_ms: u64) -> Option<FileJob> {
        if self.is_busy() {
            return None;
        }
        let snapshots = self.snapshots.iter().copied().collect();
        Some(self.drop_job(start, self.segments.len(), snapshots, now_ms + delete_delay_ms))
    }

    /// Returns a job that unlinks dropped files whose delay has expired, or `None` if none is due. The job
    /// may run concurrently with any other.
    pub fn tick(&mut self, now_ms: u64) -> Option<FileJob> {
        let (due_ms, _) = self.pending_unlinks.front()?;
        if *due_ms > now_ms {
            return None;
        }
        self.pending_unlinks.pop_front().map(|(_, paths)| FileJob(Work::Unlink(paths)))
    }

    fn droppable_count(&self, log_start: KafkaOffset) -> usize {
        let next_segments = self.segments.iter().skip(1);
        next_segments.take_while(|segment| segment.files.base_offset <= log_start).count()
    }

    fn drop_job(
        &mut self,
        start: LogStart,
        count: usize,
        snapshots: Vec<KafkaOffset>,
        unlink_at_ms: u64,
    ) -> FileJob {
        let segments: Vec<Arc<SegmentFiles>> =
            self.segments.iter().take(count).map(|segment| Arc::clone(&segment.files)).collect();
        let paths: Vec<PathBuf> = snapshots.iter().map(|offset| snapshot_path(&self.dir, *offset)).collect();
        let job = DropJob { cache: Arc::clone(&self.store.cache), segments, snapshots: paths };
        let renamed = job.renamed_paths();
        self.pending_job = Some(Pending::Drop { start, count, renamed, unlink_at_ms, snapshots });
        FileJob(Work::Drop(job))
    }

    pub(super) fn on_dropped(&mut self, start: LogStart, count: usize, snapshots: &[KafkaOffset]) {
        for segment in self.segments.drain(..count) {
            self.dirty.segments.retain(|dirty| dirty.files.id != segment.files.id);
        }
        for offset in snapshots {
            self.snapshots.remove(offset);
            self.durable_snapshot_offset.take_if(|durable_offset| durable_offset == offset);
            let path = snapshot_path(&self.dir, *offset);
            self.dirty.snapshots.retain(|dirty| *dirty != path);
        }
        self.start = start;
        self.dirty.has_epoch_changes = true;
        if self.segments.is_empty() {
            self.allocated_to = 0;
            self.direct_writes = PendingDirectBatches::default();
            self.synced = self.written();
        }
    }
}
