//! Finds the last batch with records in a mirror partition, so that the fetcher can check that the source still has
//! it. Runs on the fetcher's thread, and never blocks: the batch may be in the object store, and the fetcher's other
//! partitions must not wait for it.

use chronik_core_shard::message::MirrorPosition;
use chronik_wal::batch::batches;
use chronik_wal::batch::mirrored::{Cursor, Fingerprint};
use chronik_wal::types::KafkaOffset;

use super::assigner::Target;
use super::local::{Local, Pending, records_in};

/// The batch is searched for within 2 to this power offsets before the end.
const STEPS_MAX: u32 = 20;

/// The search in one partition.
pub(super) struct ResumeSearch {
    pub(super) position: MirrorPosition,
    step: u32,
    read: Option<Pending>,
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
        Self { position, step: 0, read: None }
    }

    /// Starts the next read, or handles its result.
    pub(super) fn poll(&mut self, local: &Local, target: &Target) -> SearchProgress {
        let MirrorPosition { log_start, log_end, .. } = self.position;
        let done = |last| {
            let mut cursor = Cursor::new(log_end, last);
            cursor.skip_to(KafkaOffset(target.start()));
            SearchProgress::Done(Ok(cursor))
        };
        if log_start >= log_end {
            return done(None);
        }
        let offset = log_end.plus(-(1 << self.step)).max(log_start);
        let Some(read) = &self.read else {
            self.read = Some(local.read(target.group, offset, 1));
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
            Some((info, batch)) if target.tombstones_kept_ms.is_some() => {
                done(Fingerprint::of_compacted(&info, batch))
            }
            Some((info, batch)) => done(Some(Fingerprint::of(&info, batch))),
            None if offset == log_start || self.step == STEPS_MAX => done(None),
            None => {
                (self.step, self.read) = (self.step + 1, None);
                SearchProgress::Advanced
            }
        }
    }
}
