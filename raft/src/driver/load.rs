//! Adds recovered and new Raft groups to the driver, removes groups, and restarts a group with one voter.

use bytes::Bytes;
use chronik_wal::entry::{FlushPoint, GroupState, HardState, LogEntry, LogSink, LogStart};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::tail::{LogPosition, Tail};
use chronik_wal::tiered::Checkpoint;
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex, Term};
use protobuf::Message as _;
use raft::eraftpb::ConfState;
use raft::{Config, RawNode};

use super::Driver;
use super::memory::MemoryUsage;
use crate::error::LoadError;
use crate::group::Group;
use crate::snapshot;
use crate::storage::{GroupStorage, encode_configuration};
use crate::term_runs::TermRuns;

/// The recovered state of a group.
#[derive(Clone, Debug, Default)]
pub struct GroupInit {
    /// The group.
    pub group: RaftGroupId,
    /// The group's latest state. `hard.commit` may be raised to the highest commit index in the WAL frames of
    /// its entries.
    pub state: GroupState,
    /// Entries from the WAL, contiguous by index. Those at or below `flushed` or the log start are ignored.
    pub entries: Vec<LogEntry>,
    /// End of the partition files. Everything in them is committed and applied. Zero if there are no files.
    pub flushed: FlushPoint,
    /// First index and term of each run of entries with the same term in the files. The list is ordered
    /// oldest first and begins at the log start.
    pub file_term_runs: Vec<(RaftIndex, Term)>,
}

/// Parameters of a new group.
#[derive(Clone, Debug)]
pub struct NewGroup {
    /// The group.
    pub group: RaftGroupId,
    /// This replica.
    pub peer: PeerId,
    /// The initial voters: the replica assignment in the metadata entry that created the group
    /// (core/docs/safety.md, rule 9). Must not be empty.
    pub voters: Vec<PeerId>,
    /// For a replica that joins later: the index of the entry that established `voters`, if they are not the
    /// original voters. Configuration changes up to this index are not applied again.
    pub configuration_index: RaftIndex,
    /// The state machine's state before the first entry.
    pub snapshot_data: Bytes,
}

impl Driver {
    /// Loads a recovered group at startup. The first calls to [`Driver::run_ready`] return its committed
    /// entries, before the group ticks or starts an election. A sole voter then elects itself immediately.
    ///
    /// # Errors
    /// If the state is inconsistent. The caller marks the replica as corrupt (core/docs/safety.md, rule 8).
    pub fn add_group(&mut self, init: GroupInit) -> Result<(), LoadError> {
        let id = init.group;
        if self.contains(id) {
            return Err(LoadError::Exists(id));
        }
        if init.state.peer == PeerId(0) {
            return Err(LoadError::NoPeer(id));
        }
        let mut configuration = ConfState::default();
        if configuration.merge_from_bytes(&init.state.configuration).is_err() {
            return Err(LoadError::Configuration(id, "it cannot be decoded"));
        }
        if let Some(problem) = snapshot::configuration_error(&configuration) {
            return Err(LoadError::Configuration(id, problem));
        }
        let start = tail_start(&init);
        let term_runs = term_runs_up_to(&init, start)?;
        let mut storage = GroupStorage::new(Tail::new(start), term_runs, init.state, configuration);
        append_recovered(id, &mut storage, init.entries)?;
        restore_hard_state(id, start, &mut storage);
        self.insert_group(id, storage, start.index, init.flushed.index)
    }

    /// Creates a new group and writes its initial state to the WAL. The group sends nothing before that state
    /// is durable.
    ///
    /// # Errors
    /// If the group already exists or the voters are not a valid configuration.
    pub fn create_group(&mut self, new_group: NewGroup, wal: &mut dyn LogSink) -> Result<(), LoadError> {
        self.create_group_at(new_group, LogStart::default(), wal)
    }

    /// Like [`Driver::create_group`], for a log that begins at `start` as if a snapshot had been installed.
    /// All initial voters must use the same start.
    ///
    /// # Errors
    /// If the group already exists or the voters are not a valid configuration.
    pub fn create_group_at(
        &mut self,
        new_group: NewGroup,
        start: LogStart,
        wal: &mut dyn LogSink,
    ) -> Result<(), LoadError> {
        if self.contains(new_group.group) {
            return Err(LoadError::Exists(new_group.group));
        }
        if new_group.peer == PeerId(0) {
            return Err(LoadError::NoPeer(new_group.group));
        }
        let voters: Vec<u64> = new_group.voters.iter().map(|peer| peer.0).collect();
        let configuration = ConfState::from((voters, Vec::new()));
        if let Some(problem) = snapshot::configuration_error(&configuration) {
            return Err(LoadError::Configuration(new_group.group, problem));
        }
        let state = GroupState {
            configuration: encode_configuration(&configuration),
            configuration_index: new_group.configuration_index,
            peer: new_group.peer,
            snapshot_data: new_group.snapshot_data,
            hard: HardState { term: start.term, vote: PeerId(0), commit: start.index },
            log_start: start,
        };
        wal.put_state(new_group.group, &state);
        self.counters.states_written += 1;
        let runs = TermRuns::starting_at(start.index, start.term);
        let position = LogPosition { index: start.index, term: start.term, next_offset: start.base_offset };
        let storage = GroupStorage::new(Tail::new(position), runs, state, configuration);
        self.insert_group(new_group.group, storage, start.index, start.index)
    }

    /// Removes a group and records the removal in the WAL. Returns whether the group existed.
    pub fn remove_group(&mut self, group: RaftGroupId, wal: &mut dyn LogSink) -> bool {
        let existed = self.take_group(group).is_some();
        if existed {
            wal.put_removed(group);
        }
        existed
    }

    /// Makes this replica the only voter, as `peer` and in at least `term`. It keeps all its entries, and commits them
    /// (core/docs/safety.md, rule 27). Returns false, and changes nothing, while a write of the group is not durable.
    /// Internal.
    ///
    /// # Errors
    /// If raft-rs rejects the new state.
    #[doc(hidden)]
    pub fn continue_as_sole_voter(
        &mut self,
        id: RaftGroupId,
        peer: PeerId,
        term: Term,
        wal: &mut dyn LogSink,
    ) -> Result<bool, LoadError> {
        let is_settled = |group: &Group| {
            group.is_recovered()
                && group.last_index() == group.storage().tail.last_index()
                && group.node.raft.raft_log.unstable.entries.is_empty()
                && group.node.raft.raft_log.unstable.snapshot.is_none()
                && group.unpersisted.is_empty()
                && group.unpersisted_conf_change.is_none()
                && group.pending_compaction.is_none()
        };
        if !self.group(id).is_some_and(is_settled) {
            return Ok(false);
        }
        let Some(group) = self.take_group(id) else { return Ok(false) };
        let (applied, commit, flushed) = (group.applied, group.commit(), group.flushed_index);
        let term = term.max(Term(group.node.raft.term + 1));
        self.eviction_queue.extend(group.deferred_eviction_index.map(|up_to| (id, up_to, self.now_ms)));
        let GroupStorage { tail, term_runs, state, .. } = group.node.raft.r.raft_log.store;
        let configuration = ConfState::from((vec![peer.0], Vec::new()));
        let state = GroupState {
            peer,
            hard: HardState { term, vote: PeerId(0), commit },
            configuration: encode_configuration(&configuration),
            // This configuration supersedes all membership changes in the log, committed or not.
            configuration_index: tail.last_index(),
            snapshot_data: Checkpoint::for_shorter_log(
                &state.snapshot_data,
                state.log_start.index,
                tail.last_index(),
            )
            .unwrap_or_else(|| state.snapshot_data.clone()),
            ..state
        };
        wal.put_state(id, &state);
        self.counters.states_written += 1;
        self.insert_group(id, GroupStorage::new(tail, term_runs, state, configuration), applied, flushed)?;
        Ok(true)
    }

    fn take_group(&mut self, group: RaftGroupId) -> Option<Group> {
        let slot = self.slots_by_id.remove(&group)?;
        self.cancel_election(slot);
        let removed = self.slots[slot].take().expect("a referenced slot holds a group");
        self.update_memory_totals(removed.memory_usage, MemoryUsage::default());
        self.received_entry_bytes -= removed.received_entry_bytes;
        self.backpressured_groups.remove(&slot);
        if removed.is_dirty {
            self.dirty_slots.retain(|dirty| *dirty != slot);
        }
        self.awake_slots.remove(&slot);
        self.stragglers.slots.remove(&slot);
        self.newly_woken_slots.remove(&slot);
        self.election_limit.cancel(slot);
        self.free_slots.push(slot);
        Some(removed)
    }

    fn insert_group(
        &mut self,
        id: RaftGroupId,
        storage: GroupStorage,
        applied: RaftIndex,
        flushed_to: RaftIndex,
    ) -> Result<(), LoadError> {
        let config = self.raft_config(storage.state.peer, applied);
        let hard_state = storage.state.hard;
        let flushed_to = flushed_to.max(storage.tail.released()).min(storage.tail.last_index());
        let node = RawNode::new(&config, storage, &self.logger)
            .map_err(|error| LoadError::Refused(id, error.to_string()))?;
        let group = Group::new(id, node, &self.config, hard_state.commit, flushed_to, hard_state.term);
        let slot = self.free_slots.pop().unwrap_or(self.slots.len());
        if slot == self.slots.len() {
            self.slots.push(None);
        }
        self.slots[slot] = Some(group);
        self.update_memory_usage(slot);
        self.slots_by_id.insert(id, slot);
        self.update_awake(slot);
        self.mark_dirty(slot);
        Ok(())
    }

    fn raft_config(&self, peer: PeerId, applied: RaftIndex) -> Config {
        Config {
            id: peer.0,
            applied: applied.0,
            election_tick: self.config.election_ticks,
            heartbeat_tick: self.config.heartbeat_ticks,
            max_size_per_msg: self.config.size_per_message_bytes_max,
            max_inflight_msgs: self.config.inflight_messages_max,
            check_quorum: !is_planted(Bug::QuorumUnchecked),
            pre_vote: true,
            // With batching, raft-rs 0.7.0 merges entries into an empty append message for a different log
            // position, because its `is_continuous_ents` treats an empty entry list as continuous. The
            // follower's index arithmetic then underflows. Batching is not needed here, because the proposals
            // of a shard step are already passed to raft-rs together and sent in one message.
            batch_append: false,
            max_uncommitted_size: self.config.uncommitted_bytes_max,
            max_committed_size_per_ready: self.config.committed_bytes_per_ready_max,
            ..Config::default()
        }
    }
}

/// Returns the position at which the tail begins. This is the end of the partition files, or the log start if
/// that is later. The log start is later after the files were emptied or a snapshot was installed.
fn tail_start(init: &GroupInit) -> LogPosition {
    let (flushed, log_start) = (init.flushed, init.state.log_start);
    if flushed.index > log_start.index {
        LogPosition { index: flushed.index, term: flushed.term, next_offset: flushed.next_offset }
    } else {
        LogPosition { index: log_start.index, term: log_start.term, next_offset: log_start.base_offset }
    }
}

fn term_runs_up_to(init: &GroupInit, start: LogPosition) -> Result<TermRuns, LoadError> {
    let log_start = init.state.log_start;
    let mut runs = TermRuns::starting_at(log_start.index, log_start.term);
    let mut last_term = log_start.term;
    for (first_index, term) in &init.file_term_runs {
        if *first_index <= log_start.index || *first_index > start.index {
            continue;
        }
        if *term < last_term {
            return Err(LoadError::Terms(init.group));
        }
        runs.push(*first_index, *term);
        last_term = *term;
    }
    if runs.term(start.index) == Some(start.term) { Ok(runs) } else { Err(LoadError::Terms(init.group)) }
}

fn append_recovered(
    id: RaftGroupId,
    storage: &mut GroupStorage,
    entries: Vec<LogEntry>,
) -> Result<(), LoadError> {
    for entry in entries {
        let last_index = storage.tail.last_index();
        if entry.index <= storage.tail.start().index {
            continue;
        }
        if entry.index != last_index.next() {
            return Err(LoadError::Gap { group: id, after: last_index, found: entry.index });
        }
        let log_end_offset = storage.tail.next_offset();
        let is_batch = entry.kind == chronik_wal::entry::EntryKind::Batch;
        let is_offset_valid =
            if is_batch { entry.base_offset >= log_end_offset } else { entry.base_offset == log_end_offset };
        if !is_offset_valid || entry.term < storage.tail.last_term() {
            return Err(LoadError::StepsBack {
                group: id,
                index: entry.index,
                base_offset: entry.base_offset,
            });
        }
        storage.append(entry);
    }
    Ok(())
}

/// Repairs the hard state as rule 10 of core/docs/safety.md requires. The commit index is at least the
/// applied index and at most the last index. The term is at least that of the last entry.
fn restore_hard_state(id: RaftGroupId, start: LogPosition, storage: &mut GroupStorage) {
    let (last, last_term) = (storage.tail.last_index(), storage.tail.last_term());
    let configuration_index = storage.state.configuration_index;
    let hard_state = &mut storage.state.hard;
    if hard_state.commit > last {
        let commit = hard_state.commit;
        tracing::error!(group = %id, %commit, %last, "the log ends before its commit index: committed entries are missing");
    }
    // A configuration from a snapshot may come from an entry that this replica has not received yet.
    let commit = hard_state.commit.max(start.index).max(configuration_index);
    // A vote belongs to the term it was cast in.
    let vote = if last_term > hard_state.term { PeerId(0) } else { hard_state.vote };
    *hard_state = HardState { term: hard_state.term.max(last_term), vote, commit: commit.min(last) };
}
