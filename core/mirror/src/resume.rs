//! Finds the last batch with records in a mirror partition, so that the fetcher can check that the source still has
//! it. Runs on the fetcher's thread, and never blocks: the batch may be in the object store, and the fetcher's other
//! partitions must not wait for it.

use chronik_core_shard::message::MirrorPosition;
use chronik_wal::batch::batches;
use chronik_wal::batch::mirrored::{Cursor, Fingerprint};
use chronik_wal::types::KafkaOffset;

use super::assigner::MirrorPartition;
use super::local::{LocalShards, PendingReply, records_in};

/// The batch is searched for within 2 to this power offsets before the end.
const LOOKBACK_EXPONENT_MAX: u32 = 20;

/// The search in one partition.
pub(super) struct ResumeSearch {
    pub(super) position: MirrorPosition,
    lookback_exponent: u32,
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
    pub(super) fn new(position: MirrorPosition) -> Self {
        Self { position, lookback_exponent: 0, pending_read: None }
    }

    /// Starts the next read, or handles its result.
    pub(super) fn poll(&mut self, local: &LocalShards, target: &MirrorPartition) -> SearchProgress {
        let MirrorPosition { log_start, log_end, .. } = self.position;
        let done = |last| {
            let mut cursor = Cursor::new(log_end, last);
            cursor.skip_to(KafkaOffset(target.start_offset()));
            SearchProgress::Done(Ok(cursor))
        };
        if log_start >= log_end {
            return done(None);
        }
        let offset = log_end.plus(-(1 << self.lookback_exponent)).max(log_start);
        let Some(read) = &self.pending_read else {
            self.pending_read = Some(local.start_read(target.group, offset, 1));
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
        let mut found = read.iter().flat_map(|data| batches(data).flatten());
        match found.find(|(info, _)| !info.is_without_records() && !info.is_control()) {
            Some((info, batch)) if target.delete_retention_ms.is_some() => {
                done(Fingerprint::of_compacted(&info, batch))
            }
            Some((info, batch)) => done(Some(Fingerprint::of(&info, batch))),
            None if offset == log_start || self.lookback_exponent == LOOKBACK_EXPONENT_MAX => done(None),
            None => {
                (self.lookback_exponent, self.pending_read) = (self.lookback_exponent + 1, None);
                SearchProgress::Advanced
            }
        }
    }
}
