//! The valid prefix of one Raft group's log: its partition files up to the first part that fails
//! verification, followed by consecutive WAL entries.

use std::collections::BTreeMap;

use chronik_raft::sole_voter_configuration;
use chronik_wal::entry::{EntryKind, FlushPoint, GroupState, HardState, LogEntry, LogStart};
use chronik_wal::partition::{PartitionIdentity, PartitionLog, SalvageTo, Salvaged};
use chronik_wal::recovery::{EntryLocation, EntryReader, RecoveredGroup};
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::tiered::Checkpoint;
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term};

use super::{Repair, RepairError};

/// Amount by which the term is raised when WAL writes are lost. The lost writes may have recorded higher
/// terms, because each start of the node causes one election.
pub(super) const TERM_INCREASE: u64 = chronik_core_metadata::membership::TERM_INCREASE;

/// The valid prefix of one Raft group's log.
pub(super) struct ValidPrefix {
    pub(super) state: GroupState,
    pub(super) files: Option<Salvaged>,
    pub(super) entries: Vec<EntryLocation>,
    /// End of the prefix.
    pub(super) last_index: RaftIndex,
    pub(super) next_offset: KafkaOffset,
    /// The log start offset recorded in the WAL.
    pub(super) recorded_log_start: KafkaOffset,
    /// The end of the deleted records according to the files, if the WAL is corrupt.
    pub(super) deleted_below: KafkaOffset,
    /// The highest offset and term found in the files or the WAL, including beyond the valid prefix.
    pub(super) highest_offset: KafkaOffset,
    pub(super) highest_term: Term,
    pub(super) corruption: Option<String>,
    pub(super) is_wal_corrupt: bool,
    /// Whether the corrupt WAL may have had a later log start offset than the files show.
    pub(super) is_log_start_uncertain: bool,
    /// The unchanged hard state and configuration index, if the log still ends where it did. The replica may then keep
    /// its place among other replicas.
    pub(super) raft_state: Option<(HardState, RaftIndex)>,
    /// The log start offset, if the object store has the records of the lost segments.
    pub(super) tiered_start: Option<KafkaOffset>,
}

/// Returns the state of a replica whose WAL has none.
pub(super) fn state_of_sole_voter(peer: PeerId) -> GroupState {
    GroupState {
        peer,
        configuration: sole_voter_configuration(peer),
        // It supersedes all membership changes in the log, so this becomes the last index.
        configuration_index: RaftIndex(u64::MAX),
        ..GroupState::default()
    }
}

impl Repair<'_> {
    /// Repeats the deletions that the files record, for a WAL that may have lost the log start offset. Deleted records would
    /// otherwise return.
    pub(super) fn restore_log_start(
        &self,
        partition_id: &PartitionIdentity,
        prefix: &mut ValidPrefix,
    ) -> Result<(), RepairError> {
        let Some(files) = &prefix.files else { return Ok(()) };
        let entries = PartitionLog::salvaged_entries(self.disk, &self.store, partition_id, files)?;
        let deletions = entries.iter().filter(|entry| entry.kind == EntryKind::LogStart);
        let start =
            deletions.filter_map(LogEntry::payload_offset).max().unwrap_or_default().min(prefix.next_offset);
        prefix.state.log_start.offset = prefix.state.log_start.offset.max(start);
        (prefix.recorded_log_start, prefix.deleted_below) = (prefix.recorded_log_start.max(start), start);
        Ok(())
    }

    /// Finds the longest valid prefix of a Raft group's log. `peer` is this replica's id, which is needed if
    /// the group's state was lost.
    pub(super) fn find_valid_prefix(
        &self,
        config: &WalConfig,
        partition_id: &PartitionIdentity,
        recovered_group: &RecoveredGroup,
        reason: Option<String>,
        peer: PeerId,
    ) -> Result<ValidPrefix, RepairError> {
        let is_wal_corrupt = reason.is_some();
        let state = recovered_group.state.clone().unwrap_or_else(|| state_of_sole_voter(peer));
        let mut corruption = reason;
        if recovered_group.state.is_none() {
            corruption.get_or_insert_with(|| "the WAL has no state for this partition".to_owned());
        }
        let locations: BTreeMap<RaftIndex, EntryLocation> = recovered_group
            .entries
            .iter()
            .chain(&recovered_group.stranded)
            .map(|location| (location.index, *location))
            .collect();
        let mut reader = EntryReader::new(self.disk, config);
        let files =
            self.files(partition_id, &state, recovered_group, is_wal_corrupt, &locations, &mut reader)?;
        let mut prefix = ValidPrefix {
            last_index: state.log_start.index,
            next_offset: state.log_start.base_offset,
            recorded_log_start: state.log_start.offset,
            deleted_below: KafkaOffset(0),
            highest_offset: state.log_start.base_offset,
            highest_term: state.hard.term,
            state,
            files: None,
            entries: Vec::new(),
            corruption,
            is_wal_corrupt,
            is_log_start_uncertain: false,
            raft_state: None,
            tiered_start: None,
        };
        let mut term = prefix.state.log_start.term;
        if let Some(files) = files {
            prefix.corruption = prefix.corruption.or_else(|| files.damage.clone());
            let start = files.start;
            (prefix.last_index, prefix.next_offset, term) = match files.end {
                Some(end) => (end.index, end.next_offset, end.term),
                None => (start.index, start.base_offset, start.term),
            };
            prefix.files = Some(files);
        }
        prefix.highest_term = prefix.highest_term.max(term);
        prefix.record_flush_point(recovered_group.flushed);
        if is_wal_corrupt {
            prefix.highest_offset = prefix.highest_offset.max(self.newest_segment_base(partition_id));
        }
        for location in locations.values() {
            prefix.highest_term = prefix.highest_term.max(location.term);
        }
        let mut is_valid = true;
        for location in locations.range(prefix.last_index.next()..).map(|(_, location)| location) {
            let entry = reader.read(partition_id.group, location);
            let end = entry.as_ref().map_or(location.base_offset, LogEntry::next_offset);
            prefix.highest_offset = prefix.highest_offset.max(end);
            let is_contiguous = location.index == prefix.last_index.next()
                && location.term >= term
                && location.base_offset >= prefix.next_offset;
            is_valid &= is_contiguous && entry.is_ok();
            if is_valid {
                (prefix.last_index, prefix.next_offset, term) = (location.index, end, location.term);
                prefix.entries.push(*location);
            } else if prefix.corruption.is_none() {
                let cause = entry.err().map_or_else(
                    || "does not follow the previous entry".to_owned(),
                    |error| error.to_string(),
                );
                prefix.corruption = Some(format!("entry {}: {cause}", location.index));
            }
        }
        let last = recovered_group
            .entries
            .last()
            .map(|entry| entry.index)
            .or(recovered_group.flushed.map(|point| point.index));
        if !is_wal_corrupt && recovered_group.state.is_some() && Some(prefix.last_index) == last {
            let hard_state = HardState {
                commit: prefix.state.hard.commit.max(recovered_group.commit),
                ..prefix.state.hard
            };
            prefix.raft_state = Some((hard_state, prefix.state.configuration_index));
        }
        prefix.compute_raft_state(is_wal_corrupt);
        Ok(prefix)
    }

    /// Returns the first offset of a partition's newest segment, which may lie beyond a corrupt one.
    fn newest_segment_base(&self, partition_id: &PartitionIdentity) -> KafkaOffset {
        let entries =
            self.disk.list_dir(&self.store.data_dir.join(partition_id.directory_name())).unwrap_or_default();
        let bases = entries.iter().filter_map(|entry| entry.name.strip_suffix(".log")?.parse().ok());
        KafkaOffset(bases.max().unwrap_or(0))
    }

    /// Returns the valid part of the partition files, or `None` if none of it is usable.
    fn files(
        &self,
        partition_id: &PartitionIdentity,
        state: &GroupState,
        recovered_group: &RecoveredGroup,
        is_wal_corrupt: bool,
        locations: &BTreeMap<RaftIndex, EntryLocation>,
        reader: &mut EntryReader<'_>,
    ) -> Result<Option<Salvaged>, RepairError> {
        let start = state.log_start;
        let checkpoint = recovered_group.flushed.filter(|point| point.index > start.index);
        let read = |to| PartitionLog::salvage(self.disk, &self.store, partition_id, to, start);
        if is_wal_corrupt {
            let mut salvaged = read(SalvageTo::End)?;
            let end = salvaged.end.unwrap_or_default();
            if end.index >= checkpoint.unwrap_or_default().index
                && agrees_with_wal(partition_id.group, &end, locations, reader)
            {
                // Invalid data beyond the checkpoint is an interrupted write, not corruption.
                salvaged.damage = None;
                return Ok(salvaged.end.is_some().then_some(salvaged));
            }
        }
        Ok(match checkpoint {
            Some(point) => Some(read(SalvageTo::Checkpoint(point))?),
            None => None,
        })
    }
}

impl ValidPrefix {
    fn record_flush_point(&mut self, point: Option<FlushPoint>) {
        let point = point.unwrap_or_default();
        self.highest_offset = self.highest_offset.max(point.next_offset).max(self.next_offset);
        self.highest_term = self.highest_term.max(point.term);
    }

    /// Computes the Raft state with which the group continues.
    fn compute_raft_state(&mut self, is_wal_corrupt: bool) {
        // The leader that copies records from the object store again leaves out the missing ones only in such a term.
        let copies_objects = Checkpoint::split(&self.state.snapshot_data).is_ok_and(|(stored, _)| {
            stored.is_some_and(|stored| self.next_offset < stored.list.replay_end())
        });
        let term_increase = if is_wal_corrupt || copies_objects { TERM_INCREASE } else { 1 };
        let term = Term(self.highest_term.0 + term_increase);
        self.state.hard = HardState { term, vote: PeerId(0), commit: self.last_index };
        self.state.configuration_index = self.state.configuration_index.min(self.last_index);
        if let Some(files) =
            self.files.as_ref().filter(|files| files.start.index > self.state.log_start.index)
        {
            self.state.log_start = files.start;
        }
        let start: &mut LogStart = &mut self.state.log_start;
        start.offset = start.offset.min(self.next_offset).max(start.base_offset);
    }
}

/// Returns whether files that extend beyond their checkpoint agree with the WAL's copies of the same entries.
fn agrees_with_wal(
    group: RaftGroupId,
    end: &FlushPoint,
    locations: &BTreeMap<RaftIndex, EntryLocation>,
    reader: &mut EntryReader<'_>,
) -> bool {
    let matches_at_end = locations.get(&end.index).is_none_or(|location| {
        let entry = reader.read(group, location);
        location.term == end.term && entry.is_ok_and(|entry| entry.next_offset() == end.next_offset)
    });
    let after = locations.get(&end.index.next());
    matches_at_end
        && after.is_none_or(|location| location.base_offset >= end.next_offset && location.term >= end.term)
}
