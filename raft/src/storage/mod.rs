//! Implements `raft::Storage` from a group's in-memory state: the newest entries (the tail), the terms of all
//! entries (`term_runs.rs`), and the group's persistent state.
//!
//! Owned by the group's `RawNode`, on the group's shard. It never blocks and never accesses a file:
//! - `term` is served from memory, for the whole log.
//! - `entries` is served from the tail. Older entries exist only in files. raft-rs requests them only to send
//!   them to a lagging follower, and accepts `LogTemporarilyUnavailable` in that case. The storage records
//!   the request, the driver passes it to the shard, and the entries arrive through [`GroupStorage::set_fetched_entries`].
//!
//! raft-rs also reads entries in places where it cannot wait: the next entries to apply, and the unapplied
//! entries before a campaign. All of these are above the applied index, and entries in `(applied, last]` are
//! never evicted from the tail (core/docs/safety.md, rule 7). If such an entry is missing, the log has a gap.
//! The storage then returns `Unavailable` and raft-rs crashes the process, which is the correct outcome.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_wal::entry::{GroupState, LogEntry, LogStart};
use chronik_wal::tail::{LogPosition, Tail};
use chronik_wal::types::RaftIndex;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};

use crate::term_runs::TermRuns;
use crate::{convert, snapshot};

/// Maximum number of concurrent file reads per group, enough for one per lagging follower in a group of
/// reasonable size. Further requests are dropped, and raft-rs repeats them at the follower's next heartbeat.
const FETCHES_MAX: usize = 8;

/// Maximum number of appends that may wait for the same range to be read. Several followers may be at the
/// same index, or the same follower's request may be repeated.
const WAITERS_MAX: usize = 8;

/// A range of entries that raft-rs has requested and that exists only in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FetchRange {
    pub low: RaftIndex,
    pub high: RaftIndex,
    pub bytes_max: u64,
}

#[derive(Debug)]
struct RangeRequest {
    range: FetchRange,
    is_dispatched: bool,
    waiters: Vec<GetEntriesContext>,
}

/// The storage of one group, as raft-rs reads it.
#[derive(Debug)]
pub(crate) struct GroupStorage {
    pub(crate) tail: Tail,
    pub(crate) term_runs: TermRuns,
    /// The group's persistent state apart from its entries. It is durable or about to be.
    pub(crate) state: GroupState,
    /// The decoded form of `state.configuration`.
    pub(crate) configuration: ConfState,
    /// Requested ranges, keyed by their first index.
    range_requests: RefCell<BTreeMap<RaftIndex, RangeRequest>>,
    /// The entries that were just read from files. They are kept while the appends that waited for them are
    /// retried.
    fetched_entries: Vec<LogEntry>,
    /// Whether file reads are suppressed, because the entries that raft-rs requests now will not be sent.
    pub(crate) suppresses_fetches: bool,
}

impl GroupStorage {
    pub(crate) fn new(tail: Tail, term_runs: TermRuns, state: GroupState, configuration: ConfState) -> Self {
        Self {
            tail,
            term_runs,
            state,
            configuration,
            range_requests: RefCell::default(),
            fetched_entries: Vec::new(),
            suppresses_fetches: false,
        }
    }

    /// Returns the first log index that is not compacted.
    pub(crate) fn first_retained_index(&self) -> RaftIndex {
        self.state.log_start.index.next()
    }

    /// Adds an entry that raft-rs has accepted, replacing any conflicting entries.
    pub(crate) fn append(&mut self, entry: LogEntry) {
        self.term_runs.push(entry.index, entry.term);
        self.tail.append(entry);
    }

    /// Stores a newly applied configuration.
    pub(crate) fn set_configuration(&mut self, configuration: ConfState, index: RaftIndex) {
        self.state.configuration = encode_configuration(&configuration);
        self.state.configuration_index = index;
        self.configuration = configuration;
    }

    /// Advances the log start. Indexes up to it become unavailable to raft-rs, although the tail may still
    /// cache some of them.
    pub(crate) fn compact_to(&mut self, log_start: LogStart, snapshot_data: Bytes) {
        self.state.log_start = log_start;
        self.state.snapshot_data = snapshot_data;
        self.term_runs.compact_to(log_start.index);
        self.tail.release(log_start.index);
    }

    /// Installs a snapshot. The log becomes empty and continues after the snapshot.
    pub(crate) fn install_snapshot(&mut self, log_start: LogStart, snapshot_data: Bytes) {
        self.state.log_start = log_start;
        self.state.snapshot_data = snapshot_data;
        self.term_runs = TermRuns::starting_at(log_start.index, log_start.term);
        self.tail.reset(LogPosition {
            index: log_start.index,
            term: log_start.term,
            next_offset: log_start.base_offset,
        });
        self.range_requests.get_mut().clear();
    }

    /// Returns the next range to read from files. Each range is returned once.
    pub(crate) fn take_requested_range(&mut self) -> Option<FetchRange> {
        let range_request =
            self.range_requests.get_mut().values_mut().find(|range_request| !range_request.is_dispatched)?;
        range_request.is_dispatched = true;
        Some(range_request.range)
    }

    /// Makes entries that were read from files available to raft-rs until [`GroupStorage::clear_fetched_entries`].
    /// Returns the appends that waited for these entries and must be retried. If the entries do not match the
    /// request, they are ignored and nothing is sent. raft-rs then requests them again at the follower's next
    /// response.
    pub(crate) fn set_fetched_entries(
        &mut self,
        low: RaftIndex,
        entries: Vec<LogEntry>,
    ) -> Vec<GetEntriesContext> {
        let Some(range_request) = self.range_requests.get_mut().remove(&low) else { return Vec::new() };
        if low < self.first_retained_index() {
            // The range was compacted in the meantime. The retry makes raft-rs send a snapshot.
            return range_request.waiters;
        }
        let fits = entries.iter().zip(low.0..).all(|(entry, index)| {
            entry.index.0 == index && self.term_runs.term(entry.index) == Some(entry.term)
        });
        // The shard reports a failed read, which raft-rs repeats at every heartbeat.
        if entries.is_empty() {
            return Vec::new();
        }
        if !fits {
            tracing::warn!(%low, fits, "entries for a follower could not be read from files");
            return Vec::new();
        }
        self.fetched_entries = entries;
        range_request.waiters
    }

    /// Drops the entries stored by [`GroupStorage::set_fetched_entries`].
    pub(crate) fn clear_fetched_entries(&mut self) {
        self.fetched_entries = Vec::new();
    }

    fn read_fetched_entries(&self, low: RaftIndex, high: RaftIndex, bytes_max: u64) -> Option<Vec<Entry>> {
        let first = self.fetched_entries.first()?.index;
        let skip = usize::try_from(low.0.checked_sub(first.0)?).ok()?;
        let mut total_bytes = 0u64;
        let entries: Vec<Entry> = (self.fetched_entries.get(skip..)?.iter())
            .take_while(|entry| entry.index < high)
            .enumerate()
            .take_while(|(nth, entry)| {
                total_bytes = total_bytes.saturating_add(entry.data.len() as u64);
                *nth == 0 || total_bytes <= bytes_max
            })
            .map(|(_, entry)| convert::to_raft(entry))
            .collect();
        (!entries.is_empty()).then_some(entries)
    }

    fn request_range(&self, range: FetchRange, context: GetEntriesContext) {
        let mut range_requests = self.range_requests.borrow_mut();
        if !range_requests.contains_key(&range.low) && range_requests.len() >= FETCHES_MAX {
            return;
        }
        let range_request = range_requests.entry(range.low).or_insert_with(|| RangeRequest {
            range,
            is_dispatched: false,
            waiters: Vec::new(),
        });
        if range_request.waiters.len() < WAITERS_MAX {
            range_request.waiters.push(context);
        }
    }
}

/// Encodes a configuration for storage in `GroupState`.
pub(crate) fn encode_configuration(configuration: &ConfState) -> Bytes {
    Bytes::from(configuration.write_to_bytes().expect("encoding cannot fail without required fields"))
}

impl Storage for GroupStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let mut hard_state = HardState::default();
        hard_state.term = self.state.hard.term.0;
        hard_state.vote = self.state.hard.vote.0;
        hard_state.commit = self.state.hard.commit.0;
        Ok(RaftState::new(hard_state, self.configuration.clone()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let bytes_max = max_size.into().unwrap_or(u64::MAX);
        let (low, high) = (RaftIndex(low), RaftIndex(high));
        if low < self.first_retained_index() {
            return Err(Error::Store(StorageError::Compacted));
        }
        if low >= self.tail.first_index() {
            return Ok(self.tail.entries(low, high, bytes_max).map(convert::to_raft).collect());
        }
        if let Some(entries) = self.read_fetched_entries(low, high, bytes_max) {
            return Ok(entries);
        }
        if !context.can_async() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        if !self.suppresses_fetches {
            let high = high.min(self.tail.first_index());
            self.request_range(FetchRange { low, high, bytes_max }, context);
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let index = RaftIndex(index);
        if index < self.state.log_start.index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if index > self.tail.last_index() {
            return Err(Error::Store(StorageError::Unavailable));
        }
        self.term_runs.term(index).map(|term| term.0).ok_or(Error::Store(StorageError::Compacted))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first_retained_index().0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.tail.last_index().0)
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        let log_start = self.state.log_start;
        if log_start.index.0 < request_index || log_start.index.0 == 0 {
            return Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        let mut snapshot = Snapshot::default();
        let meta = snapshot.mut_metadata();
        meta.index = log_start.index.0;
        meta.term = log_start.term.0;
        meta.set_conf_state(self.configuration.clone());
        snapshot.data = snapshot::encode_data(&self.state);
        Ok(snapshot)
    }
}

#[cfg(test)]
mod tests;
