//! The valid prefix of one Raft group's log: its partition files up to the first part that fails
//! verification, followed by consecutive WAL entries.

use std::collections::BTreeMap;

use chronik_raft::sole_voter_configuration;
use chronik_wal::entry::{FlushPoint, GroupState, HardState, LogStart};
use chronik_wal::partition::{PartitionIdentity, PartitionLog, SalvageTo, Salvaged};
use chronik_wal::recovery::{EntryLocation, EntryReader, RecoveredGroup};
use chronik_wal::shard_wal::WalConfig;
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term};

use super::{Repair, RepairError};

/// Amount by which the term is raised when WAL writes are lost. The lost writes may have recorded higher
/// terms, because each start of the node causes one election.
pub(super) const TERM_INCREASE: u64 = 1_000;

/// The valid prefix of one Raft group's log.
pub(super) struct Prefix {
    pub(super) state: GroupState,
    pub(super) files: Option<Salvaged>,
    pub(super) entries: Vec<EntryLocation>,
    /// End of the prefix.
    pub(super) last: RaftIndex,
    pub(super) next_offset: KafkaOffset,
    /// The log start offset recorded in the WAL.
    pub(super) known_start: KafkaOffset,
    /// The highest offset and term found in the files or the WAL, including beyond the valid prefix.
    pub(super) known_end: KafkaOffset,
    pub(super) known_term: Term,
    pub(super) corruption: Option<String>,
    /// The unchanged hard state and configuration index, if the log still ends where it did. The replica may then keep
    /// its place among other replicas.
    pub(super) raft_state: Option<(HardState, RaftIndex)>,
    /// The log start offset, if the object store has the records of the lost segments.
    pub(super) tiered_start: Option<KafkaOffset>,
}

impl Repair<'_> {
    /// Finds the longest valid prefix of a Raft group's log. `peer` is this replica's id, which is needed if
    /// the group's state was lost.
    pub(super) fn prefix(
        &self,
        config: &WalConfig,
        name: &PartitionIdentity,
        found: &RecoveredGroup,
        reason: Option<String>,
        peer: PeerId,
    ) -> Result<Prefix, RepairError> {
        let in_wal = reason.is_some();
        let state = found.state.clone().unwrap_or_else(|| GroupState {
            peer,
            configuration: sole_voter_configuration(peer),
            ..GroupState::default()
        });
        let mut corruption = reason;
        if found.state.is_none() {
            corruption.get_or_insert_with(|| "the WAL has no state for this partition".to_owned());
        }
        let located: BTreeMap<RaftIndex, EntryLocation> =
            found.entries.iter().chain(&found.stranded).map(|location| (location.index, *location)).collect();
        let mut reader = EntryReader::new(self.disk, config);
        let files = self.files(name, &state, found, in_wal, &located, &mut reader)?;
        let mut prefix = Prefix {
            last: state.log_start.index,
            next_offset: state.log_start.base_offset,
            known_start: state.log_start.offset,
            known_end: state.log_start.base_offset,
            known_term: state.hard.term,
            state,
            files: None,
            entries: Vec::new(),
            corruption,
            raft_state: None,
            tiered_start: None,
        };
        let mut term = prefix.state.log_start.term;
        if let Some(files) = files {
            prefix.corruption = prefix.corruption.or_else(|| files.damage.clone());
            let start = files.start;
            (prefix.last, prefix.next_offset, term) = match files.end {
                Some(end) => (end.index, end.next_offset, end.term),
                None => (start.index, start.base_offset, start.term),
            };
            prefix.files = Some(files);
        }
        prefix.known_term = prefix.known_term.max(term);
        prefix.record_flush_point(found.flushed);
        for location in located.values() {
            prefix.known_term = prefix.known_term.max(location.term);
        }
        let mut valid = true;
        for location in located.range(prefix.last.next()..).map(|(_, location)| location) {
            let entry = reader.read(name.group, location);
            let end = entry.as_ref().map_or(location.base_offset, chronik_wal::entry::LogEntry::next_offset);
            prefix.known_end = prefix.known_end.max(end);
            let follows = location.index == prefix.last.next()
                && location.term >= term
                && location.base_offset >= prefix.next_offset;
            valid &= follows && entry.is_ok();
            if valid {
                (prefix.last, prefix.next_offset, term) = (location.index, end, location.term);
                prefix.entries.push(*location);
            } else if prefix.corruption.is_none() {
                let cause = entry.err().map_or_else(
                    || "does not follow the previous entry".to_owned(),
                    |error| error.to_string(),
                );
                prefix.corruption = Some(format!("entry {}: {cause}", location.index));
            }
        }
        let last = found.entries.last().map(|entry| entry.index).or(found.flushed.map(|point| point.index));
        if !in_wal && found.state.is_some() && Some(prefix.last) == last {
            let hard_state =
                HardState { commit: prefix.state.hard.commit.max(found.commit), ..prefix.state.hard };
            prefix.raft_state = Some((hard_state, prefix.state.configuration_index));
        }
        prefix.finish(in_wal);
        Ok(prefix)
    }

    /// Returns the valid part of the partition files, or `None` if none of it is usable.
    fn files(
        &self,
        name: &PartitionIdentity,
        state: &GroupState,
        found: &RecoveredGroup,
        in_wal: bool,
        located: &BTreeMap<RaftIndex, EntryLocation>,
        reader: &mut EntryReader<'_>,
    ) -> Result<Option<Salvaged>, RepairError> {
        let start = state.log_start;
        let checkpoint = found.flushed.filter(|point| point.index > start.index);
        let read = |to| PartitionLog::salvage(self.disk, &self.store, name, to, start);
        if in_wal {
            let mut all = read(SalvageTo::End)?;
            let end = all.end.unwrap_or_default();
            if end.index >= checkpoint.unwrap_or_default().index
                && agrees_with_wal(name.group, &end, located, reader)
            {
                // Invalid data beyond the checkpoint is an interrupted write, not corruption.
                all.damage = None;
                return Ok(all.end.is_some().then_some(all));
            }
        }
        Ok(match checkpoint {
            Some(point) => Some(read(SalvageTo::Checkpoint(point))?),
            None => None,
        })
    }
}

impl Prefix {
    fn record_flush_point(&mut self, point: Option<FlushPoint>) {
        let point = point.unwrap_or_default();
        self.known_end = self.known_end.max(point.next_offset).max(self.next_offset);
        self.known_term = self.known_term.max(point.term);
    }

    /// Computes the Raft state with which the group continues.
    fn finish(&mut self, in_wal: bool) {
        let term_increase = if in_wal { TERM_INCREASE } else { 1 };
        let term = Term(self.known_term.0 + term_increase);
        self.state.hard = HardState { term, vote: PeerId(0), commit: self.last };
        self.state.configuration_index = self.state.configuration_index.min(self.last);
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
    located: &BTreeMap<RaftIndex, EntryLocation>,
    reader: &mut EntryReader<'_>,
) -> bool {
    let at_end = located.get(&end.index).is_none_or(|location| {
        let entry = reader.read(group, location);
        location.term == end.term && entry.is_ok_and(|entry| entry.next_offset() == end.next_offset)
    });
    let after = located.get(&end.index.next());
    at_end
        && after.is_none_or(|location| location.base_offset >= end.next_offset && location.term >= end.term)
}
