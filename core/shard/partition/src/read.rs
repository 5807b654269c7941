//! Decides what a fetch may read: checks epochs and offset bounds, and locates the bytes.
//!
//! Does no I/O. Record bytes are never copied. Records from the tail are the same `Bytes` that were proposed.
//! Records from files are read by a helper thread, and are slices of either a memory-mapped segment or a
//! buffer that was read without the page cache.

use bytes::Bytes;
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::{BatchInfo, peek};
use chronik_wal::entry::EntryKind;
use chronik_wal::partition::FileJob;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::records::find_timestamp;
use chronik_wal::tail::{Tail, TailRead};
use chronik_wal::types::{KafkaOffset, LeaderEpoch, NodeId, Term};

use super::Partition;
use super::request::{FetchItem, FetchOutcome, Isolation};

/// Maximum number of batches in memory that a search by timestamp opens. The first has the record, unless that is
/// deleted or the batch's header is wrong.
const SEARCHED_BATCHES_MAX: usize = 64;

/// A `read_committed` fetch stops reading a partition after this many abort markers. This bounds the list of
/// aborted transactions in the response.
const ABORTED_PER_FETCH_MAX: usize = 1_000;

/// The source of a fetch's records.
pub enum Source {
    /// There is nothing to read, or the fetch is rejected. The outcome is complete.
    Done(FetchOutcome),
    /// Records from memory: the outcome is complete.
    Memory(FetchOutcome),
    /// The records are in the files only: read from `from` up to `below`, then complete the outcome.
    Files {
        /// The outcome without its records.
        outcome: FetchOutcome,
        /// The first offset wanted.
        from: KafkaOffset,
        /// The first offset that may not be read.
        below: KafkaOffset,
    },
    /// The records are in the object store only: read up to the offset, then complete the outcome.
    Remote(FetchOutcome, KafkaOffset),
}

/// The parameters for reading one fetch item.
#[derive(Clone, Copy, Debug)]
pub struct ReadParams {
    /// The isolation level.
    pub isolation: Isolation,
    /// Maximum bytes to read.
    pub max_bytes: usize,
    /// Whether the first batch is returned even if it exceeds `max_bytes` (KIP-74).
    pub at_least_one: bool,
}

/// The leader's view of the partition log.
#[derive(Clone, Copy)]
pub struct LeaderLog<'a> {
    /// The leader's term.
    pub term: Term,
    /// The newest entries.
    pub tail: &'a Tail,
    /// The log end offset.
    pub end: KafkaOffset,
}

impl Partition {
    /// Serves one item of a fetch on the leader.
    pub fn read(&self, item: &FetchItem, params: &ReadParams, log: &LeaderLog<'_>) -> Source {
        let ReadParams { isolation, max_bytes, at_least_one } = *params;
        let LeaderLog { term, tail, end: log_end_offset } = *log;
        if let Err(code) = check_epoch(item.current_epoch, term) {
            return Source::Done(FetchOutcome::rejected(code));
        }
        if self.is_being_restored() {
            return Source::Done(FetchOutcome::rejected(ErrorCode::KafkaStorageError));
        }
        let mut outcome = self.outcome_with_offsets();
        if let Some(diverging) = self.diverging_epoch(item, log_end_offset) {
            outcome.diverging = Some(diverging);
            return Source::Done(outcome);
        }
        if item.offset < self.log_start || item.offset > log_end_offset {
            let mut rejected = self.outcome_with_offsets();
            rejected.error = ErrorCode::OffsetOutOfRange;
            rejected.high_watermark = KafkaOffset(-1);
            rejected.last_stable_offset = KafkaOffset(-1);
            return Source::Done(rejected);
        }
        let below = match isolation {
            Isolation::ReadUncommitted => self.high_watermark,
            Isolation::ReadCommitted => {
                let stable = self.last_stable_offset();
                self.producers
                    .offset_after_nth_abort(item.offset, ABORTED_PER_FETCH_MAX)
                    .map_or(stable, |end| end.min(stable))
            }
        };
        if item.offset >= below || (max_bytes == 0 && !at_least_one) {
            return Source::Done(outcome);
        }
        if self.is_remote(item.offset) {
            return Source::Remote(outcome, below);
        }
        if isolation == Isolation::ReadCommitted {
            outcome.aborted = self.producers.aborted(item.offset, below);
        }
        match tail.read(item.offset, below, max_bytes, at_least_one) {
            TailRead::Batches(batches, _) => {
                outcome.records = batches;
                Source::Memory(outcome)
            }
            TailRead::Empty => Source::Done(outcome),
            TailRead::BelowTail => Source::Files { outcome, from: item.offset, below },
        }
    }

    fn outcome_with_offsets(&self) -> FetchOutcome {
        FetchOutcome {
            error: ErrorCode::None,
            high_watermark: self.high_watermark,
            last_stable_offset: self.last_stable_offset(),
            log_start_offset: self.log_start,
            records: Vec::<Bytes>::new(),
            aborted: Vec::new(),
            diverging: None,
            leader: None,
            is_orphaned: false,
            preferred: None,
        }
    }

    /// Serves one item of a fetch on a follower (KIP-392). An offset above this replica's high watermark is
    /// not reported as out of range, because another replica may have a higher high watermark
    /// (core/docs/safety.md, rule 23).
    pub fn read_follower(&self, item: &FetchItem, params: &ReadParams, log: &LeaderLog<'_>) -> Source {
        let log = LeaderLog { end: self.high_watermark, ..*log };
        if item.offset > self.high_watermark && check_epoch(item.current_epoch, log.term).is_ok() {
            return Source::Done(FetchOutcome::rejected(ErrorCode::OffsetNotAvailable));
        }
        self.read(item, params, &log)
    }

    /// Tells the client to read from another replica.
    #[must_use]
    pub fn redirect_to_replica(&self, item: &FetchItem, term: Term, preferred: NodeId) -> FetchOutcome {
        match check_epoch(item.current_epoch, term) {
            Ok(()) => FetchOutcome { preferred: Some(preferred), ..self.outcome_with_offsets() },
            Err(code) => FetchOutcome::rejected(code),
        }
    }

    /// The first offset that a read-committed consumer may not see: where the oldest open transaction begins,
    /// or the high watermark.
    #[must_use]
    pub fn last_stable_offset(&self) -> KafkaOffset {
        if is_planted(Bug::StableOffsetAhead) && self.producers.has_marker_in_flight() {
            return self.high_watermark;
        }
        let first_open = self.producers.first_unstable_offset().unwrap_or(self.high_watermark);
        first_open.max(self.log_start).min(self.high_watermark)
    }

    /// Returns the batches in the tail that are committed, not yet in the files, and between the log start
    /// and `end`.
    pub fn batches_in_memory<'a>(
        &'a self,
        tail: Option<&'a Tail>,
        end: KafkaOffset,
    ) -> impl Iterator<Item = (BatchInfo, &'a [u8])> {
        self.unwritten_batches(tail, end).map(|(info, data)| (info, &data[..]))
    }

    fn unwritten_batches<'a>(
        &'a self,
        tail: Option<&'a Tail>,
        end: KafkaOffset,
    ) -> impl Iterator<Item = (BatchInfo, &'a Bytes)> {
        let written = self.files.written().index;
        tail.into_iter()
            .flat_map(move |tail| {
                let end = tail.last_index().next();
                tail.entries(written.next().clamp(tail.first_index(), end), end, u64::MAX)
            })
            .filter(|entry| entry.index <= self.applied)
            .filter(|entry| entry.kind == EntryKind::Batch)
            .filter_map(|entry| peek(&entry.data).ok().map(|info| (info, &entry.data)))
            .filter(move |(info, _)| info.next_offset() > self.log_start && info.base_offset < end)
    }

    /// Returns the offset and timestamp of the first record at or after `timestamp`, among the batches that
    /// are only in memory.
    #[must_use]
    pub fn find_time_in_memory(
        &self,
        tail: Option<&Tail>,
        timestamp: i64,
        end: KafkaOffset,
    ) -> Option<(KafkaOffset, i64)> {
        self.batches_in_memory(tail, end)
            .filter(|(info, _)| info.max_timestamp >= timestamp)
            .find_map(|(_, data)| find_timestamp(data, timestamp, self.log_start).ok().flatten())
    }

    /// Returns a job that finds the first record at or after a timestamp, or `None` if no batch can have one. There is
    /// one timestamp for the files, and one for the batches that are only in memory. Those are searched by the job too,
    /// because it may have to decompress them. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn search_by_time(
        &self,
        tail: Option<&Tail>,
        (in_files, in_memory): (i64, i64),
        end: KafkaOffset,
    ) -> Option<FileJob> {
        let matching = self.unwritten_batches(tail, end).filter(|(info, _)| info.max_timestamp >= in_memory);
        let batches = matching.take(SEARCHED_BATCHES_MAX).map(|(_, data)| data.clone()).collect();
        let in_files = self.files.offset_for_timestamp(in_files, self.log_start, end);
        FileJob::or_search_batches(in_files, in_memory, self.log_start, batches)
    }

    /// Returns the point where the client's log diverges from this one, if the client has records of an epoch
    /// that ended before its fetch offset.
    fn diverging_epoch(
        &self,
        item: &FetchItem,
        log_end_offset: KafkaOffset,
    ) -> Option<(LeaderEpoch, KafkaOffset)> {
        if item.last_fetched_epoch == LeaderEpoch::UNKNOWN {
            return None;
        }
        let (epoch, end) = self.epochs.end_offset_for(item.last_fetched_epoch, log_end_offset);
        let is_epoch_known = epoch != LeaderEpoch::UNKNOWN;
        (is_epoch_known && (epoch < item.last_fetched_epoch || end < item.offset)).then_some((epoch, end))
    }
}

/// Checks the client's leader epoch against the leader's (KIP-320).
///
/// # Errors
/// FENCED_LEADER_EPOCH if the client's epoch is older, UNKNOWN_LEADER_EPOCH if it is newer.
pub fn check_epoch(client_epoch: LeaderEpoch, term: Term) -> Result<(), ErrorCode> {
    let current = term.leader_epoch();
    if client_epoch == LeaderEpoch::UNKNOWN || client_epoch == current {
        return Ok(());
    }
    Err(if client_epoch < current { ErrorCode::FencedLeaderEpoch } else { ErrorCode::UnknownLeaderEpoch })
}

#[doc(hidden)]
pub use crate::former::read::*;
