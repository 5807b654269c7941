//! Test fixtures: record batches, and an in-memory WAL that simulates writes and crashes.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_wal::entry::{FlushPoint, GroupState, LogEntry, LogSink, LogStart};
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftIndex, Term, WalWriteNumber};

use crate::driver::GroupInit;

/// Builds a minimal record batch v2. The header fields that this crate reads are valid, and the rest is zero.
pub(crate) fn batch_bytes(base: i64, epoch: i32, records: i32, payload_bytes: usize) -> Bytes {
    let mut data = vec![0u8; 61 + payload_bytes];
    data[0..8].copy_from_slice(&base.to_be_bytes());
    let length = i32::try_from(data.len() - 12).unwrap();
    data[8..12].copy_from_slice(&length.to_be_bytes());
    data[12..16].copy_from_slice(&epoch.to_be_bytes());
    data[16] = 2;
    data[23..27].copy_from_slice(&(records - 1).to_be_bytes());
    data.into()
}

#[derive(Clone, Debug)]
enum Record {
    Entry(RaftGroupId, RaftIndex, LogEntry),
    State(RaftGroupId, GroupState),
    Removed(RaftGroupId),
}

/// The durable state of one group, as recovery would find it.
#[derive(Clone, Debug, Default)]
struct DurableGroup {
    state: GroupState,
    entries: Vec<LogEntry>,
    commit: RaftIndex,
}

/// An in-memory WAL of a shard. It holds the write that is being filled, the write in flight, and the durable
/// state.
#[derive(Debug, Default)]
pub(crate) struct TestSink {
    durable: BTreeMap<RaftGroupId, DurableGroup>,
    in_flight: Option<(u64, Vec<Record>)>,
    buffered_records: Vec<Record>,
    writes_submitted: u64,
}

impl TestSink {
    /// Starts a WAL write with the buffered records, unless a write is in flight. Returns its number, or
    /// `None` if no write was started.
    pub(crate) fn submit(&mut self) -> Option<WalWriteNumber> {
        if self.in_flight.is_some() || self.buffered_records.is_empty() {
            return None;
        }
        self.writes_submitted += 1;
        self.in_flight = Some((self.writes_submitted, std::mem::take(&mut self.buffered_records)));
        Some(WalWriteNumber(self.writes_submitted))
    }

    /// Makes the write in flight durable.
    pub(crate) fn complete(&mut self) -> Option<WalWriteNumber> {
        let (write_number, records) = self.in_flight.take()?;
        for record in records {
            self.replay(record);
        }
        Some(WalWriteNumber(write_number))
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Simulates a process crash. The write in flight reaches the disk either completely or not at all.
    pub(crate) fn crash(&mut self, is_write_kept: bool) {
        if is_write_kept {
            self.complete();
        }
        self.in_flight = None;
        self.buffered_records.clear();
        // Write numbers keep increasing, so that writes of the new process are not mistaken for those of the
        // old one.
        self.writes_submitted += 1;
    }

    fn replay(&mut self, record: Record) {
        match record {
            Record::Entry(group, commit, entry) => {
                let durable = self.durable.entry(group).or_default();
                durable.entries.retain(|old| old.index < entry.index);
                durable.entries.push(entry);
                durable.commit = durable.commit.max(commit);
            }
            Record::State(group, state) => {
                let durable = self.durable.entry(group).or_default();
                durable.entries.retain(|old| old.index > state.log_start.index);
                durable.commit = durable.commit.max(state.hard.commit);
                durable.state = state;
            }
            Record::Removed(group) => {
                self.durable.remove(&group);
            }
        }
    }

    /// Returns the state that a restart recovers if the partition files hold the entries in `files`.
    pub(crate) fn recover(&self, group: RaftGroupId, files: &[LogEntry]) -> Option<GroupInit> {
        let durable = self.durable.get(&group)?;
        let log_start = durable.state.log_start;
        let mut state = durable.state.clone();
        state.hard.commit = durable.commit;
        let flushed = files.last().map_or_else(FlushPoint::default, |last| FlushPoint {
            index: last.index,
            term: last.term,
            next_offset: last.next_offset(),
            ..FlushPoint::default()
        });
        let mut file_term_runs: Vec<(RaftIndex, Term)> = Vec::new();
        for entry in files.iter().filter(|entry| entry.index > log_start.index) {
            if file_term_runs.last().is_none_or(|(_, term)| *term != entry.term) {
                file_term_runs.push((entry.index, entry.term));
            }
        }
        let entries = durable.entries.iter().filter(|entry| entry.index > flushed.index).cloned().collect();
        Some(GroupInit { group, state, entries, flushed, file_term_runs })
    }

    pub(crate) fn groups(&self) -> Vec<RaftGroupId> {
        self.durable.keys().copied().collect()
    }

    /// Returns the last durable index of a group.
    pub(crate) fn last_index(&self, group: RaftGroupId) -> RaftIndex {
        let Some(durable) = self.durable.get(&group) else { return RaftIndex(0) };
        durable.entries.last().map_or(durable.state.log_start.index, |entry| entry.index)
    }
}

impl LogSink for TestSink {
    fn put_entry(&mut self, group: RaftGroupId, commit: RaftIndex, entry: &LogEntry) {
        self.buffered_records.push(Record::Entry(group, commit, entry.clone()));
    }

    fn put_state(&mut self, group: RaftGroupId, state: &GroupState) {
        self.buffered_records.push(Record::State(group, state.clone()));
    }

    fn put_removed(&mut self, group: RaftGroupId) {
        self.buffered_records.push(Record::Removed(group));
    }

    fn filling_turn(&self) -> WalWriteNumber {
        WalWriteNumber(self.writes_submitted + 1)
    }
}

/// Computes the new log start for `offset`. `old` is the current log start, and only entries up to index
/// `index_max` may be compacted.
pub(crate) fn log_start_at(
    old: LogStart,
    entries: &[LogEntry],
    offset: KafkaOffset,
    index_max: RaftIndex,
) -> LogStart {
    let offset = offset.max(old.offset);
    let compacted_entries = entries
        .iter()
        .filter(|entry| entry.index > old.index && entry.index <= index_max && entry.next_offset() <= offset);
    let Some(last) = compacted_entries.last() else { return LogStart { offset, ..old } };
    LogStart { index: last.index, term: last.term, offset, base_offset: last.next_offset() }
}
