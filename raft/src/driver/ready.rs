//! The ready loop: converts the output of raft-rs into WAL records, messages and committed entries.

use chronik_wal::entry::{EntryKind, HardState, LogEntry, LogSink};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Ready, StateRole};

use super::output::{Committed, Compacted, EntryFetch, Installed, Outgoing};
use super::{Driver, DriverOutput};
use crate::group::{Group, UnpersistedReady};
use crate::leadership::Leadership;
use crate::{convert, snapshot};

/// Maximum number of groups that one call to [`Driver::run_ready`] visits. This many visits take at most a
/// few milliseconds, so the shard soon returns to serving its connections.
pub(super) const GROUPS_PER_CALL_MAX: usize = 1024;

/// Minimum for the visit limit, so that each call makes progress even on a slow machine.
const GROUPS_PER_CALL_MIN: usize = 32;

/// Maximum payload bytes written or returned as committed per call. This is about the size of one WAL write.
const BYTES_PER_CALL_MAX: usize = 16 << 20;

impl Driver {
    /// Processes the groups that have pending events. Records to persist go to `wal`, and all other output
    /// goes to `out`. The caller must drain `out` before it calls the driver again. Entries returned as
    /// committed count as applied from then on.
    ///
    /// The work per call is bounded. Returns whether more work remains, in which case the caller drains `out`
    /// and calls again.
    pub fn run_ready(&mut self, wal: &mut dyn LogSink, out: &mut DriverOutput) -> bool {
        for outgoing in self.sendable_messages.drain(..) {
            push_outgoing(out, outgoing);
        }
        out.contacts.append(&mut self.quorum_confirmed_groups);
        let mut bytes = 0;
        for _ in 0..self.visits_max {
            if bytes >= BYTES_PER_CALL_MAX {
                break;
            }
            let Some(slot) = self.dirty_slots.pop_front() else { break };
            bytes += self.visit_group(slot, wal, out);
        }
        self.evict();
        !self.dirty_slots.is_empty()
    }

    /// Sets how many groups one call to [`Self::run_ready`] may visit, clamped to fixed bounds. The runtime
    /// adjusts this limit to the measured duration of shard steps. On an overloaded machine, a thousand
    /// visits would take so long that peers time out waiting for a heartbeat.
    pub fn set_visits_max(&mut self, visits_max: usize) {
        self.visits_max = visits_max.clamp(GROUPS_PER_CALL_MIN, GROUPS_PER_CALL_MAX);
    }

    /// Returns how many groups one call to [`Self::run_ready`] may visit.
    #[must_use]
    pub fn visits_max(&self) -> usize {
        self.visits_max
    }

    /// Processes the pending work of one group. Returns the payload bytes that were written or returned as
    /// committed.
    fn visit_group(&mut self, slot: usize, wal: &mut dyn LogSink, out: &mut DriverOutput) -> usize {
        self.counters.visits += 1;
        let group = self.group_at(slot);
        group.is_dirty = false;
        let accepted_bytes = std::mem::take(&mut group.received_entry_bytes);
        group.flush_proposals();
        let bytes = if group.node.has_ready() { self.handle_ready(slot, wal, out) } else { 0 };
        self.advance_applied(slot);
        self.apply_pending_compaction(slot, wal, out);
        self.received_entry_bytes -= accepted_bytes;
        self.update_memory_usage(slot);

        let group = self.group_at(slot);
        while let Some(range) = group.storage_mut().take_requested_range() {
            let (low, high, bytes_max) = (range.low, range.high, range.bytes_max);
            out.fetches.push(EntryFetch { group: group.id, low, high, bytes_max });
        }
        if group.node.raft.state != StateRole::Leader && group.is_sole_voter() {
            group.campaign();
        }
        group.update_members_stable_index();
        let has_more = group.node.has_ready();
        self.report_leadership(slot, out);
        if has_more {
            self.mark_dirty(slot);
        }
        bytes
    }

    fn handle_ready(&mut self, slot: usize, wal: &mut dyn LogSink, out: &mut DriverOutput) -> usize {
        self.counters.readies += 1;
        let (ready_bytes, entries, states, must_sync, committed) = {
            let group = self.group_at(slot);
            let mut ready = group.node.ready();
            let mut writes = ReadyWrites { bytes: 0, entries: 0, states: 0, must_sync: ready.must_sync() };
            if !ready.snapshot().is_empty() {
                install_snapshot(group, &ready, wal, out, &mut writes);
            }
            write_log(group, &mut ready, wal, &mut writes);
            let committed = ready.take_committed_entries();
            let persisted_ready_number = route_messages(group, &mut ready, wal, out, &writes);
            // ORDER: the storage must have the entries and the snapshot before raft-rs drops its own copies.
            group.node.advance_append_async(ready);
            if let Some(number) = persisted_ready_number {
                group.node.on_persist_ready(number);
            }
            (writes.bytes, writes.entries, writes.states, writes.must_sync, committed)
        };
        self.counters.entries_written += entries;
        self.counters.states_written += states;
        if must_sync {
            let id = self.group_at(slot).id;
            self.enqueue_awaited_wal_write((wal.filling_turn(), id));
        }
        self.update_awake(slot);
        ready_bytes + self.emit_committed(slot, committed, wal, out)
    }

    /// Records that a group is waiting for a WAL write, unless the last queue entry already has the same
    /// group and write.
    fn enqueue_awaited_wal_write(&mut self, awaited: (WalWriteNumber, RaftGroupId)) {
        if self.awaited_wal_writes.back() != Some(&awaited) {
            assert!(
                self.awaited_wal_writes.back().is_none_or(|(write_number, _)| *write_number <= awaited.0),
                "WAL writes are filled in order"
            );
            self.awaited_wal_writes.push_back(awaited);
        }
    }

    /// Returns committed entries to the shard, after which they count as applied. Applies any configuration
    /// changes among them.
    fn emit_committed(
        &mut self,
        slot: usize,
        committed: Vec<Entry>,
        wal: &mut dyn LogSink,
        out: &mut DriverOutput,
    ) -> usize {
        if committed.is_empty() {
            return 0;
        }
        let group = self.group_at(slot);
        let mut entries: Vec<LogEntry> = Vec::with_capacity(committed.len());
        let mut first_change = None;
        let mut bytes = 0;
        for raft_entry in committed {
            let index = RaftIndex(raft_entry.index);
            assert_eq!(index, group.applied.next(), "committed entries are returned once each, in order");
            let entry =
                group.storage().tail.entry(index).expect("entries above the applied ones are in the tail");
            assert_eq!(entry.term, Term(raft_entry.term), "the tail holds what raft has committed");
            bytes += entry.data.len();
            entries.push(entry.clone());
            group.applied = index;
            if apply_configuration(group, &raft_entry) {
                first_change.get_or_insert(index);
            }
        }
        let count = entries.len() as u64;
        let id = group.id;
        if let Some(first_change) = first_change {
            // ORDER: raft-rs learns that the change is applied only once this state is durable
            // (core/docs/safety.md, rule 10).
            wal.put_state(id, &group.storage().state);
            let write_number = wal.filling_turn();
            let first = group.unpersisted_conf_change.map_or(first_change, |(_, first)| first);
            group.unpersisted_conf_change = Some((write_number, first));
            self.counters.states_written += 1;
            self.enqueue_awaited_wal_write((write_number, id));
            self.update_awake(slot);
        }
        self.counters.entries_committed += count;
        out.committed.push(Committed { group: id, entries });
        bytes
    }

    /// Performs a requested move of the log start, once the applied index of raft-rs has reached the new log
    /// start.
    fn apply_pending_compaction(&mut self, slot: usize, wal: &mut dyn LogSink, out: &mut DriverOutput) {
        let group = self.group_at(slot);
        let applied_index = group.raft_applied();
        let Some((log_start, data)) =
            group.pending_compaction.take_if(|(log_start, _)| log_start.index <= applied_index)
        else {
            return;
        };
        // A snapshot installed meanwhile may have moved the log start further.
        if log_start.index < group.storage().state.log_start.index {
            return;
        }
        group.storage_mut().compact_to(log_start, data);
        let id = group.id;
        wal.put_state(id, &group.storage().state);
        out.compacted.push(Compacted { group: id, log_start, turn: wal.filling_turn() });
        self.counters.states_written += 1;
        self.eviction_queue.push_back((id, log_start.index, self.now_ms));
    }

    fn report_leadership(&mut self, slot: usize, out: &mut DriverOutput) {
        let group = self.group_at(slot);
        let leadership = group.leadership();
        if group.reported_leadership == Some(leadership) {
            return;
        }
        group.reported_leadership = Some(leadership);
        out.leadership.push((group.id, leadership));
        let is_follower = group.node.raft.state == StateRole::Follower;
        match leadership {
            Leadership::Elected { .. } => self.election_limit.on_election_won(slot),
            Leadership::Leader { .. } | Leadership::Follower { .. } => self.election_limit.cancel(slot),
            // Another replica is about to win.
            Leadership::Unknown { .. } if is_follower => self.election_limit.release_permit(slot),
            Leadership::Unknown { .. } => {}
        }
        self.counters.leadership_changes += 1;
        self.counters.term_max = self.counters.term_max.max(leadership.term());
    }
}

/// Summary of the WAL records that one `Ready` produced.
struct ReadyWrites {
    bytes: usize,
    entries: u64,
    states: u64,
    must_sync: bool,
}

/// Installs a snapshot, which replaces the log.
fn install_snapshot(
    group: &mut Group,
    ready: &Ready,
    wal: &mut dyn LogSink,
    out: &mut DriverOutput,
    writes: &mut ReadyWrites,
) {
    let content = snapshot::read(ready.snapshot()).expect("snapshots are checked before raft sees them");
    let configuration = ready.snapshot().get_metadata().get_conf_state().clone();
    let log_start = content.log_start;
    group.storage_mut().install_snapshot(log_start, content.data.clone());
    group.storage_mut().set_configuration(configuration, content.configuration_index);
    group.applied = log_start.index;
    group.flushed_index = log_start.index;
    group.pending_compaction = None;
    group.unpersisted_conf_change = None;
    update_hard_state(group, ready);
    // ORDER: the old log must be removed before the new state is written, or recovery would treat old entries
    // above the snapshot's index as the continuation of the log. Both records are in one WAL write, which is
    // atomic.
    wal.put_replaced(group.id, &group.storage().state);
    let write_number = wal.filling_turn();
    group.unpersisted_snapshot_write = Some(write_number);
    writes.states += 1;
    out.installed.push(Installed { group: group.id, log_start, data: content.data, turn: write_number });
}

/// Copies the hard state from raft-rs. Returns whether the term or the vote changed.
fn update_hard_state(group: &mut Group, ready: &Ready) -> bool {
    let Some(hard_state) = ready.hs() else { return false };
    let new = HardState {
        term: Term(hard_state.term),
        vote: PeerId(hard_state.vote),
        commit: RaftIndex(hard_state.commit),
    };
    let old = std::mem::replace(&mut group.storage_mut().state.hard, new);
    (old.term, old.vote) != (new.term, new.vote)
}

fn write_log(group: &mut Group, ready: &mut Ready, wal: &mut dyn LogSink, writes: &mut ReadyWrites) {
    let commit = group.commit();
    let mut changes_configuration = false;
    for raft_entry in ready.take_entries() {
        let previous_end_offset = end_offset_before(group, raft_entry.index);
        let entry = convert::from_raft(raft_entry, previous_end_offset);
        changes_configuration |= is_configuration_kind(entry.kind);
        if is_planted(Bug::TruncationSkipped) && entry.index <= group.storage().tail.last_index() {
            continue;
        }
        writes.bytes += entry.data.len();
        writes.entries += 1;
        wal.put_entry(group.id, commit, &entry);
        group.storage_mut().append(entry);
    }
    let is_new_term_or_vote = update_hard_state(group, ready);
    if (is_new_term_or_vote && !is_planted(Bug::HardStateDropped)) || changes_configuration {
        // ORDER: the state must be written after the entries that its commit index covers.
        wal.put_state(group.id, &group.storage().state);
        writes.states += 1;
    }
}

/// Returns the offset that follows the entry before `index`. That entry is already in the tail.
fn end_offset_before(group: &Group, index: u64) -> KafkaOffset {
    let previous_index = RaftIndex(index - 1);
    group
        .storage()
        .tail
        .next_offset_after(previous_index)
        .expect("raft appends within or right after the tail")
}

/// Sends the messages that may be sent now, and holds back those that depend on state that is not durable
/// yet. Returns the number of the `Ready` if it does not have to wait for a WAL write. A `Ready` that writes
/// nothing must still wait if the previous `Ready` is not durable yet.
///
/// A leader's messages normally do not wait for the leader's disk. They wait only while its term is not
/// durable, which is possible because a sole voter becomes leader without a round of votes. If that leader
/// sent entries of the new term to learners and then lost the term in a crash, it could reuse the term for
/// different entries.
///
/// Heartbeat responses also wait only for their term to be durable, because they do not acknowledge any
/// entries. If they waited for entries, follower disks that stall for an election timeout would make the
/// leader lose its quorum. The groups would then hold useless elections, because no new leader could commit
/// either.
fn route_messages(
    group: &mut Group,
    ready: &mut Ready,
    wal: &mut dyn LogSink,
    out: &mut DriverOutput,
    writes: &ReadyWrites,
) -> Option<u64> {
    let term = Term(group.node.raft.term);
    let mut held_messages = ready.take_persisted_messages();
    if group.durable_term < term {
        held_messages.extend(ready.take_messages());
    } else {
        push_all_outgoing(group, out, ready.take_messages());
        let responses = held_messages
            .extract_if(.., |message| message.get_msg_type() == MessageType::MsgHeartbeatResponse)
            .collect();
        push_all_outgoing(group, out, responses);
    }
    let number = ready.number();
    if writes.must_sync {
        group.unpersisted.push_back(UnpersistedReady {
            ready_number: number,
            write_number: wal.filling_turn(),
            term,
            held_messages,
        });
        return None;
    }
    if let Some(last) = group.unpersisted.back_mut() {
        last.ready_number = number;
        for message in held_messages {
            // Messages that are repeated anyway must not pile up while the disk hangs.
            let dedup_key = |held_message: &Message| {
                (held_message.get_msg_type(), held_message.to, held_message.index, held_message.reject)
            };
            last.held_messages
                .retain(|older| !older.entries.is_empty() || dedup_key(older) != dedup_key(&message));
            last.held_messages.push(message);
        }
        return None;
    }
    assert!(
        group.durable_term == term || held_messages.is_empty(),
        "no vote or acknowledgement is sent before its term is durable"
    );
    push_all_outgoing(group, out, held_messages);
    Some(number)
}

fn push_all_outgoing(group: &Group, out: &mut DriverOutput, mut messages: Vec<Message>) {
    keep_last_heartbeats(&mut messages);
    for mut message in messages {
        group.annotate_heartbeat(&mut message);
        group.mark_backpressure(&mut message);
        push_outgoing(out, Outgoing { to: PeerId(message.to), group: group.id, message });
    }
}

/// Keeps only the last heartbeat for each peer. Catching up on missed ticks produces several heartbeats at
/// once, and the last one makes the others redundant. This also saves work for a follower that is overloaded
/// too.
fn keep_last_heartbeats(messages: &mut Vec<Message>) {
    let is_heartbeat = |message: &Message| message.get_msg_type() == MessageType::MsgHeartbeat;
    let mut at = messages.len();
    while at > 0 {
        at -= 1;
        let to = messages[at].to;
        if is_heartbeat(&messages[at])
            && messages[at + 1..].iter().any(|later| later.to == to && is_heartbeat(later))
        {
            messages.remove(at);
        }
    }
}

fn push_outgoing(out: &mut DriverOutput, outgoing: Outgoing) {
    let kind = outgoing.message.get_msg_type();
    let is_heartbeat = matches!(kind, MessageType::MsgHeartbeat | MessageType::MsgHeartbeatResponse);
    if is_heartbeat && outgoing.message.context.is_empty() {
        out.heartbeats.push(outgoing);
    } else {
        out.messages.push(outgoing);
    }
}

/// Applies a committed configuration change to raft-rs and to the group's state. Returns whether a change was
/// applied.
fn apply_configuration(group: &mut Group, entry: &Entry) -> bool {
    let index = RaftIndex(entry.index);
    if convert::kind_of(entry).is_none_or(|kind| !is_configuration_kind(kind)) {
        return false;
    }
    // Skip changes that the current configuration already includes, because it came from a snapshot or was
    // recovered at startup (rule 9).
    if index <= group.storage().state.configuration_index {
        return false;
    }
    let change = convert::configuration_change(entry).expect("entries are checked before raft sees them");
    let configuration = match group.node.apply_conf_change(&change) {
        Ok(configuration) => configuration,
        Err(error) => {
            // Every replica rejects the change, because all have the same configuration at this index.
            tracing::warn!(group = %group.id, %index, %error, "ignoring a committed Raft configuration change that cannot be applied");
            return false;
        }
    };
    group.storage_mut().set_configuration(configuration, index);
    group.stable_membership_index = None;
    group.write_cache_indexes.clear();
    // raft-rs lets a leader keep leading after it has ceased to be a voter, and then crashes the process at
    // the next commit. Step down before that happens.
    if group.node.raft.state == StateRole::Leader && !group.node.raft.promotable() {
        let term = group.node.raft.term;
        group.node.raft.become_follower(term, raft::INVALID_ID);
    }
    group.seed_election_timeout();
    true
}

fn is_configuration_kind(kind: EntryKind) -> bool {
    matches!(kind, EntryKind::ConfChange | EntryKind::ConfChangeV2)
}
