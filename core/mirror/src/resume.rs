//! Finds the last batch with records in a mirror partition, so that the fetcher can check that the source still has
//! it, and no records in the gap after it. Runs on the fetcher's thread, and never blocks: the batch may be in the
//! object store, and the fetcher's other partitions must not wait for it.

use chronik_core_shard::message::MirrorPosition;
use chronik_wal::batch::mirrored::{Cursor, Fingerprint};
use chronik_wal::batch::{BatchInfo, batches};
use chronik_wal::types::KafkaOffset;

use super::assigner::MirrorPartition;
use super::local::{LocalShards, PendingReply, records_in};

/// The batch is searched for within 2 to this power offsets before the end.
const LOOKBACK_EXPONENT_MAX: u32 = 20;

/// Size of each read from the end of the lookback to the end of the log.
const SCAN_BYTES: u32 = 256 << 10;

/// The search in one partition.
pub(super) struct ResumeSearch {
    pub(super) position: MirrorPosition,
    /// The timestamp below which compaction by earlier configs may have removed the log's last records.
    formerly_compacted_before_ms: Option<i64>,
    lookback_exponent: u32,
    /// The offset up to which the log has been read, once the lookback has ended.
    scanned: Option<KafkaOffset>,
    last_batch: Option<(BatchInfo, Option<Fingerprint>)>,
    pending_read: Option<PendingReply>,
}

/// The result of [`ResumeSearch::poll`].
pub(super) enum SearchProgress {
    Waiting,
    Advanced,
    /// The cursor at the end of the partition's log.
    Done(Result<Cursor, String>),
}

impl ResumeSearch {
    pub(super) fn new(position: MirrorPosition, formerly_compacted_before_ms: Option<i64>) -> Self {
        Self {
            position,
            formerly_compacted_before_ms,
            lookback_exponent: 0,
            scanned: None,
            last_batch: None,
            pending_read: None,
        }
    }

    /// Returns the timestamp of the last batch with records, once the search is done.
    pub(super) fn last_timestamp(&self) -> Option<i64> {
        self.last_batch.map(|(info, _)| info.max_timestamp)
    }

    /// Starts the next read, or handles its result.
    pub(super) fn poll(&mut self, local: &LocalShards, target: &MirrorPartition) -> SearchProgress {
        let MirrorPosition { log_start, log_end, .. } = self.position;
        let lookback_start = log_end.plus(-(1 << self.lookback_exponent)).max(log_start);
        let offset = self.scanned.unwrap_or(lookback_start);
        if offset >= log_end {
            return SearchProgress::Done(Ok(self.cursor(target, lookback_start)));
        }
        let Some(read) = &self.pending_read else {
            let max_bytes = if self.scanned.is_some() { SCAN_BYTES } else { 1 };
            self.pending_read = Some(local.start_read(target.group, offset, max_bytes));
            return SearchProgress::Advanced;
        };
        let read = match read.poll().map(records_in) {
            None => return SearchProgress::Waiting,
            Some(Ok(read)) => read,
            Some(Err(error)) => {
                return SearchProgress::Done(Err(format!(
                    "the mirror's last batch cannot be read: {}",
                    error.name()
                )));
            }
        };
        self.pending_read = None;
        let found = Vec::from_iter(read.iter().flat_map(|data| batches(data).flatten()));
        let Some(read_end) = found.last().map(|(info, _)| info.next_offset()).filter(|end| *end > offset)
        else {
            return SearchProgress::Done(Err(format!("this cluster sends nothing from offset {offset} on")));
        };
        let mut with_records =
            found.iter().filter(|(info, _)| !info.is_without_records() && !info.is_control());
        if let Some((info, batch)) = with_records.rfind(|(info, _)| info.base_offset < log_end) {
            let fingerprint = match self.compacted_before_ms(target) {
                Some(_) => Fingerprint::of_compacted(info, batch),
                None => Some(Fingerprint::of(info, batch)),
            };
            self.last_batch = Some((*info, fingerprint));
        }
        if self.last_batch.is_some()
            || lookback_start == log_start
            || self.lookback_exponent == LOOKBACK_EXPONENT_MAX
        {
            // The lookback may have jumped over later batches.
            self.scanned = Some(read_end);
        } else {
            self.lookback_exponent += 1;
        }
        SearchProgress::Advanced
    }

    fn compacted_before_ms(&self, target: &MirrorPartition) -> Option<i64> {
        target.compacted_before_ms().max(self.formerly_compacted_before_ms)
    }

    /// Returns the cursor at the end of the log, which has been read from `scan_start` on.
    fn cursor(&self, target: &MirrorPartition, scan_start: KafkaOffset) -> Cursor {
        let fingerprint = self.last_batch.and_then(|(_, fingerprint)| fingerprint);
        let mut cursor = Cursor::new(self.position.log_end, fingerprint);
        // Compaction may have removed older records here that the source still has.
        let kept_from_ms = self.compacted_before_ms(target).unwrap_or(i64::MIN);
        cursor.expect_gap(self.last_batch.map_or(scan_start, |(info, _)| info.next_offset()), kept_from_ms);
        cursor.skip_to(KafkaOffset(target.start_offset()));
        cursor
    }
}
