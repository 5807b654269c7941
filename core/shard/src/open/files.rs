//! Opens a Raft group's partition files and reads its WAL entries at startup. Blocks, and does all I/O
//! through [`Disk`].

use chronik_wal::direct_write::{DirectBatch, PendingDirectBatches};
use chronik_wal::disk::{Disk, is_unreadable_data};
use chronik_wal::entry::{EntryKind, FlushPoint, GroupState, LogEntry};
use chronik_wal::partition::{
    FileLimits, FileStore, FilesError, Opened, PartitionIdentity, PartitionLog, RollPolicy,
};
use chronik_wal::recovery::{EntryFrame, EntryReader, RecoveredGroup};
use chronik_wal::shard_wal::WalError;
use chronik_wal::types::RaftGroupId;

use super::{OpenError, ShardParams};

/// Bytes of entries gathered before they are written to files during recovery.
const FLUSH_BYTES: usize = 4 << 20;

/// A Raft group with at most this many bytes of entries keeps them in memory regardless of the budget,
/// because thousands of small writes would delay startup.
const IN_MEMORY_BYTES_MIN: u64 = 8 << 10;

/// Maximum bytes of WAL entries kept in memory for a corrupt replica.
const CORRUPT_BYTES_MAX: u64 = 1 << 20;

/// A Raft group whose files are open and whose WAL entries are read.
pub(super) struct OpenedGroup {
    pub(super) files: PartitionLog,
    pub(super) snapshot: Option<chronik_wal::partition::ProducerSnapshot>,
    pub(super) state: GroupState,
    pub(super) entries: Vec<LogEntry>,
    pub(super) direct_writes: Vec<DirectBatch>,
}

impl OpenedGroup {
    /// Deducts the size of the entries from `budget`. If they do not fit, first writes the committed entries
    /// to the files.
    pub(super) fn fit_to_budget(
        mut self,
        disk: &dyn Disk,
        policy: &RollPolicy,
        budget: &mut u64,
    ) -> Result<Self, FilesError> {
        let bytes = |entries: &[LogEntry]| entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        if bytes(&self.entries) > IN_MEMORY_BYTES_MIN.max(*budget) {
            let has_one_voter = is_sole_voter(&self.state);
            let committed_count =
                self.entries.partition_point(|entry| has_one_voter || entry.index <= self.state.hard.commit);
            append_all(disk, &mut self.files, &self.entries[..committed_count], &self.state, policy)?;
            let written = self.files.written().index;
            self.entries.retain(|entry| entry.index > written);
            self.direct_writes.retain(|direct| direct.index > written);
        }
        *budget = budget.saturating_sub(bytes(&self.entries));
        Ok(self)
    }
}

/// Why a replica cannot be opened.
pub(super) struct OpenFailure {
    pub(super) reason: String,
    /// Whether its data is missing or wrong. Any other fault ends the startup, and leaves the replica as it is.
    pub(super) is_corruption: bool,
    /// Whether its directory names another partition.
    pub(super) has_identity_mismatch: bool,
}

impl OpenFailure {
    pub(super) fn new(reason: String, is_corruption: bool) -> Self {
        Self { reason, is_corruption, has_identity_mismatch: false }
    }

    pub(super) fn into_error(self, group: RaftGroupId) -> OpenError {
        let remedy = match self.is_corruption {
            true => "if files were moved or replaced, put them back",
            false => {
                "this is not corruption, and no record was deleted: remove the cause, and start the node again"
            }
        };
        let reason = format!("{}; {remedy}", self.reason);
        if group == RaftGroupId::METADATA {
            OpenError::Metadata(reason)
        } else {
            OpenError::Group { group, why: reason }
        }
    }
}

impl From<FilesError> for OpenFailure {
    fn from(error: FilesError) -> Self {
        Self {
            has_identity_mismatch: matches!(error, FilesError::Identity { .. }),
            ..Self::new(error.to_string(), error.is_corruption())
        }
    }
}

impl From<WalError> for OpenFailure {
    fn from(error: WalError) -> Self {
        let is_corruption = !matches!(&error, WalError::Io { source, .. } if !is_unreadable_data(source));
        Self::new(error.to_string(), is_corruption)
    }
}

/// Returns the WAL entries of a Raft group whose files are corrupt. Returns an empty list if the entries are
/// too large to keep in memory.
pub(super) fn entries_if_small(
    disk: &dyn Disk,
    params: &ShardParams,
    group: RaftGroupId,
    recovered: &RecoveredGroup,
) -> Vec<EntryFrame> {
    let bytes: u64 = recovered.entries.iter().map(|location| u64::from(location.len)).sum();
    if bytes > CORRUPT_BYTES_MAX {
        return Vec::new();
    }
    let mut reader = EntryReader::new(disk, &params.wal);
    let entries = recovered.entries.iter().map(|location| reader.frame(group, location));
    // Keep all entries or none, because the rewritten entries must have no gap.
    entries.collect::<Result<_, _>>().unwrap_or_default()
}

/// Opens a Raft group's files at the checkpoint and reads the later entries from the WAL. Committed entries
/// beyond `budget` bytes are written to the files as they are read.
#[expect(clippy::too_many_arguments, reason = "one call site per kind of Raft group")]
pub(super) fn open_group(
    disk: &dyn Disk,
    params: &ShardParams,
    store: &FileStore,
    identity: PartitionIdentity,
    limits: FileLimits,
    group: RaftGroupId,
    recovered: RecoveredGroup,
    policy: &RollPolicy,
    budget: &mut usize,
) -> Result<OpenedGroup, OpenFailure> {
    let direct = recovered.direct_writes();
    let state = recovered.state.ok_or_else(|| {
        OpenFailure::new("the WAL has entries for this Raft group but no state".to_owned(), true)
    })?;
    let start = state.log_start;
    let pending_direct = PendingDirectBatches::new(direct.clone(), 0);
    let opened = PartitionLog::open(disk, store, identity, recovered.flushed, pending_direct, start, limits);
    let Opened { log: mut files, snapshot, replay_from: _ } = opened?;
    let has_one_voter = is_sole_voter(&state);
    let mut reader = EntryReader::new(disk, &params.wal);
    let mut entries = Vec::new();
    let mut bytes = 0;
    let from: FlushPoint = files.written();
    for location in recovered.entries.iter().filter(|location| location.index > from.index) {
        let entry = reader.read(group, location)?;
        bytes += entry.data.len();
        entries.push(entry);
        let is_committed = has_one_voter || location.index <= recovered.commit;
        if is_committed && bytes > FLUSH_BYTES && *budget < bytes {
            append_all(disk, &mut files, &entries, &state, policy)?;
            entries.retain(|entry| entry.index > files.written().index);
            bytes = 0;
        }
    }
    *budget = budget.saturating_sub(bytes);
    let mut state = state;
    state.hard.commit = state.hard.commit.max(recovered.commit);
    let written = files.written().index;
    let direct = direct.into_iter().filter(|direct| direct.index > written).collect();
    Ok(OpenedGroup { files, snapshot, state, entries, direct_writes: direct })
}

/// Returns whether this replica is the only voter, in which case every entry on disk is committed.
pub(super) fn is_sole_voter(state: &GroupState) -> bool {
    chronik_raft::voters(&state.configuration).is_some_and(|voters| voters == [state.peer])
}

/// Returns whether applying the entry would change the Raft group's stored state. If so, the crash happened
/// before the entry's effect on that state was durable.
fn changes_state(entry: &LogEntry, state: &GroupState) -> bool {
    match entry.kind {
        EntryKind::LogStart => entry.payload_offset() > Some(state.log_start.offset),
        EntryKind::ConfChange | EntryKind::ConfChangeV2 => entry.index > state.configuration_index,
        // Startup applies the last two kinds again from the files.
        EntryKind::Batch | EntryKind::Empty | EntryKind::CompactedTo | EntryKind::Tiered => false,
    }
}

/// Writes committed entries to the files. Stops early if the disk is full. Also stops before an entry that
/// changes `state`, because entries in the files are not applied again (core/docs/safety.md, rules 10 and
/// 13). Entries that are not written stay in memory.
fn append_all(
    disk: &dyn Disk,
    files: &mut PartitionLog,
    entries: &[LogEntry],
    state: &GroupState,
    policy: &RollPolicy,
) -> Result<(), FilesError> {
    let mut rest = &entries[..entries.iter().take_while(|entry| !changes_state(entry, state)).count()];
    while let Some(job) = files.append(rest, *policy, 0, &mut |_| None) {
        match files.on_job_done(job.run(disk)) {
            Err(FilesError::NoSpace { .. }) => break,
            result => result?,
        }
        let written = files.written().index;
        rest = &rest[rest.partition_point(|entry| entry.index <= written)..];
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use chronik_wal::disk::SimDisk;
    use chronik_wal::entry::{LogStart, offset_payload};
    use chronik_wal::partition::FileCache;
    use chronik_wal::types::{KafkaOffset, RaftIndex, Term};

    use super::*;
    use crate::topics::metadata_identity;

    /// Recovers three entries, the second of which has type `kind`. Returns the index of the last entry that
    /// recovery writes to the files.
    fn last_written_index(kind: EntryKind, state: &GroupState) -> u64 {
        let entry = |(index, kind)| LogEntry {
            index: RaftIndex(index),
            term: Term(1),
            kind,
            base_offset: KafkaOffset(0),
            data: offset_payload(KafkaOffset(5)),
        };
        let entries: Vec<_> =
            (1..).zip([EntryKind::CompactedTo, kind, EntryKind::CompactedTo]).map(entry).collect();
        let store = FileStore { data_dir: "/data".into(), cache: Arc::new(FileCache::new(8)) };
        let mut files =
            PartitionLog::new(&store, metadata_identity(), LogStart::default(), FileLimits::default());
        let policy =
            RollPolicy { segment_bytes: 1 << 20, segment_ms: i64::MAX, jitter_ms: 0, is_compacted: false };
        append_all(&SimDisk::new(1), &mut files, &entries, state, &policy).unwrap();
        files.written().index.0
    }

    #[test]
    fn an_entry_goes_to_the_files_only_if_the_durable_state_includes_it() {
        let log_start = LogStart { offset: KafkaOffset(5), ..LogStart::default() };
        let applied = GroupState { log_start, configuration_index: RaftIndex(2), ..GroupState::default() };
        for kind in [EntryKind::LogStart, EntryKind::ConfChange, EntryKind::ConfChangeV2] {
            assert_eq!(last_written_index(kind, &GroupState::default()), 1, "{kind:?}");
            assert_eq!(last_written_index(kind, &applied), 3, "{kind:?}");
        }
    }
}
