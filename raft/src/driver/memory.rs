//! Memory accounting for Raft groups, and backpressure from a follower whose shard is low on memory
//! (core/docs/safety.md, rule 7). Such a follower sets the backpressure flag (`BACKPRESSURE_FLAG`) in its responses.
//!
//! ```text
//!   leader                                          follower, low on memory
//!     ── append, entries 8..20 ──────────────────▶  accepts 8..11, as if no more had been sent
//!     ◀── accepted up to 11, flag set ────────────
//!   puts this follower in the probe state and
//!   sends it only heartbeats
//!     ◀── heartbeat response, flag set ───────────  still low on memory
//!   hides the response from raft-rs, which
//!   would send entries
//!     ◀── heartbeat response, flag clear ─────────  memory is available again
//!     ── append, entries 12.. ────────────────────▶
//! ```
//!
//! Accepting only a prefix of an append is always safe, because the leader could have sent just that prefix.
//! The append's commit index still takes effect, and conflicting entries are still detected. The flag uses a
//! field that raft-rs ignores in these messages. It is repeated in every response, so the protocol needs no
//! state for it and a lost message cannot stall replication.

use bytes::Bytes;
use chronik_wal::tail::ENTRY_OVERHEAD_BYTES;
use chronik_wal::types::{PeerId, RaftGroupId};
use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};

use super::Driver;
use super::throttle::has_backpressure_flag;
use crate::error::StepError;
use crate::group::Group;

/// The backpressure flag. A follower sets `commit_term` to this value in its responses while it cannot accept
/// more entries.
pub(crate) const BACKPRESSURE_FLAG: u64 = 1;

/// The memory that a shard has left for entries from remote leaders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryCapacity {
    /// Free bytes, as counted by [`chronik_wal::tail::Tail::bytes`].
    pub bytes: u64,
    /// Whether one entry may be accepted even if it exceeds `bytes`.
    pub takes_one: bool,
}

/// Returns the memory that an entry of an append uses, as counted by [`chronik_wal::tail::Tail::bytes`].
#[must_use]
pub fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + ENTRY_OVERHEAD_BYTES
}

impl Driver {
    /// Like [`Driver::step`], but accepts only as many entries of an append as fit into `capacity`.
    ///
    /// # Errors
    /// As for [`Driver::step`].
    pub fn step_with_memory_limit(
        &mut self,
        from: PeerId,
        group: RaftGroupId,
        mut message: Message,
        capacity: MemoryCapacity,
    ) -> Result<(), StepError> {
        let is_append = message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty();
        let Some(slot) = self.slot_of(group).filter(|_| is_append) else {
            return self.step(from, group, message);
        };
        let accepted_bytes = self.truncate_to_fit(slot, &mut message, capacity);
        let result = self.step(from, group, message);
        if result.is_ok() {
            self.received_entry_bytes += accepted_bytes;
            self.group_at(slot).received_entry_bytes += accepted_bytes;
        }
        result
    }

    /// Drops the entries that do not fit into `capacity`. Returns the size of the new entries that remain.
    fn truncate_to_fit(&mut self, slot: usize, message: &mut Message, capacity: MemoryCapacity) -> usize {
        let group = self.group_at(slot);
        let log = &group.node.raft.raft_log;
        // Entries that are already in the log need no memory, and the leader must get an acknowledgement for
        // them.
        let is_in_log = |index, term| index <= log.last_index() && log.match_term(index, term);
        let known_count =
            message.entries.iter().take_while(|entry| is_in_log(entry.index, entry.term)).count();
        let mut retained_count = known_count;
        let mut bytes = 0;
        for entry in message.entries.iter().skip(retained_count) {
            let bytes_with_entry = bytes + entry_bytes(entry);
            if bytes_with_entry as u64 > capacity.bytes && !(capacity.takes_one && bytes == 0) {
                break;
            }
            bytes = bytes_with_entry;
            retained_count += 1;
        }
        if known_count > 0 {
            // Copied, because Raft drops the known entries, whose shared buffer the new ones would keep in memory.
            for entry in message.entries.iter_mut().take(retained_count).skip(known_count) {
                entry.data = bytes::Bytes::copy_from_slice(&entry.data);
            }
        }
        if retained_count == message.entries.len() {
            return bytes;
        }
        truncate_append(message, retained_count);
        group.is_out_of_memory = true;
        self.backpressured_groups.insert(slot);
        self.counters.appends_cut += 1;
        bytes
    }

    /// Returns whether any group on this shard is signalling to its leader that it has no memory for more
    /// entries.
    #[must_use]
    pub fn has_backpressure(&self) -> bool {
        !self.backpressured_groups.is_empty()
    }

    /// Clears the backpressure flag of all groups, because memory is available again. Each leader resumes
    /// sending when it receives the next response from its follower on this shard.
    pub fn clear_backpressure(&mut self) {
        for slot in std::mem::take(&mut self.backpressured_groups) {
            self.group_at(slot).is_out_of_memory = false;
        }
    }

    /// Like [`Driver::clear_backpressure`], for one group. Internal.
    #[doc(hidden)]
    pub fn clear_backpressure_of(&mut self, group: RaftGroupId) {
        if let Some(slot) = self.slot_of(group).filter(|slot| self.backpressured_groups.remove(slot)) {
            self.group_at(slot).is_out_of_memory = false;
        }
    }

    /// Returns the memory of the tails of groups that this node leads. It is part of [`Driver::tail_bytes`].
    #[must_use]
    pub fn leader_tail_bytes(&self) -> usize {
        self.leader_tail_bytes
    }

    /// Returns one group's part of [`Driver::tail_bytes`], and whether that counts as a leader's. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn tail_bytes_of(&self, group: RaftGroupId) -> (usize, bool) {
        self.group(group).map_or((0, false), |group| (group.memory_usage.bytes, group.memory_usage.is_leader))
    }

    /// Returns the bytes of uncommitted entries that this node has proposed as a leader.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    /// Returns one group's part of [`Driver::uncommitted_bytes`]. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn uncommitted_bytes_of(&self, group: RaftGroupId) -> usize {
        self.group(group).map_or(0, |group| group.memory_usage.uncommitted_bytes)
    }

    /// Returns the bytes of entries that were accepted from leaders but are not in a tail yet.
    #[must_use]
    pub fn received_entry_bytes(&self) -> usize {
        self.received_entry_bytes
    }

    /// Returns whether any group is waiting for a WAL write.
    #[must_use]
    pub fn awaits_wal_write(&self) -> bool {
        !self.awaited_wal_writes.is_empty() || self.received_entry_bytes > 0
    }

    /// Updates the memory totals for a group. Must be called after every change to the group's tail or role.
    pub(super) fn update_memory_usage(&mut self, slot: usize) {
        let group = self.group_at(slot);
        let old = group.memory_usage;
        let is_leader = group.node.raft.state == StateRole::Leader;
        let uncommitted_bytes = if is_leader { group.node.raft.uncommitted_size() } else { 0 };
        let new = MemoryUsage { bytes: group.storage().tail.bytes(), uncommitted_bytes, is_leader };
        group.memory_usage = new;
        self.update_memory_totals(old, new);
    }

    pub(super) fn update_memory_totals(&mut self, old: MemoryUsage, new: MemoryUsage) {
        self.tail_bytes = self.tail_bytes + new.bytes - old.bytes;
        self.leader_tail_bytes = self.leader_tail_bytes + new.leader_bytes() - old.leader_bytes();
        self.uncommitted_bytes = self.uncommitted_bytes + new.uncommitted_bytes - old.uncommitted_bytes;
    }
}

/// A group's contribution to the memory totals when it was last counted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MemoryUsage {
    pub bytes: usize,
    pub uncommitted_bytes: usize,
    pub is_leader: bool,
}

impl MemoryUsage {
    fn leader_bytes(self) -> usize {
        if self.is_leader { self.bytes } else { 0 }
    }
}

/// Truncates an append to its first `retained_count` entries.
fn truncate_append(message: &mut Message, retained_count: usize) {
    let bytes_of = |message: &Message| message.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
    let total_bytes = bytes_of(message);
    message.entries.truncate(retained_count);
    if bytes_of(message) * 2 < total_bytes {
        // The payloads of an append share one buffer. If only a small part of them remains, copy that part.
        // It would otherwise keep the whole buffer in memory, although only the part is counted.
        for entry in message.entries.iter_mut() {
            entry.data = Bytes::copy_from_slice(&entry.data);
        }
    }
}

impl Group {
    /// Sets the backpressure flag in a response to the leader if this follower cannot accept more entries.
    pub(crate) fn mark_backpressure(&self, message: &mut Message) {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse};
        let has_capacity = !self.is_out_of_memory && !self.is_throttled;
        if !has_capacity && matches!(message.get_msg_type(), MsgAppendResponse | MsgHeartbeatResponse) {
            message.commit_term = BACKPRESSURE_FLAG;
        }
    }

    /// Returns whether this message is a response that the leader must not follow up with more entries. That
    /// is the case if the sender is out of memory or is throttled (`throttle.rs`).
    pub(crate) fn is_throttled_response(&self, message: &Message) -> bool {
        use MessageType::{MsgAppendResponse, MsgHeartbeatResponse};
        let raft = &self.node.raft;
        (has_backpressure_flag(message) || self.is_member_throttled(PeerId(message.from)))
            && matches!(message.get_msg_type(), MsgAppendResponse | MsgHeartbeatResponse)
            && raft.state == StateRole::Leader
            && raft.term == message.term
            && raft.prs().get(message.from).is_some()
    }

    /// Handles a response from a member that is out of memory or throttled, without sending it more entries.
    /// A member that is out of memory gets no entries until it responds without the backpressure flag. A
    /// throttled member gets none until [`Driver::send_throttled_append`] is called.
    pub(crate) fn step_throttled_response(&mut self, message: Message) -> raft::Result<()> {
        let (from, kind, has_backpressure) =
            (message.from, message.get_msg_type(), has_backpressure_flag(&message));
        if kind == MessageType::MsgAppendResponse {
            // The appends that raft-rs generates here are discarded, so do not read their entries from files.
            self.storage_mut().suppresses_fetches = true;
            let result = self.step(message);
            self.storage_mut().suppresses_fetches = false;
            result?;
            let is_append_to_sender = |message: &Message| {
                message.to == from
                    && message.get_msg_type() == MessageType::MsgAppend
                    && !message.entries.is_empty()
            };
            self.node.raft.msgs.retain(|message| !is_append_to_sender(message));
        } else if let Some(progress) = self.node.raft.mut_prs().get_mut(from) {
            // Update the progress as raft-rs does for a heartbeat response, but send nothing to the member.
            progress.recent_active = true;
            progress.update_committed(message.commit);
        }
        // A throttled member is already paused, except while the entries for its next append are being read.
        // A plain heartbeat response must not pause it during that read.
        if has_backpressure || kind == MessageType::MsgAppendResponse {
            self.pause(PeerId(from));
        }
        self.update_throttle_state(PeerId(from), kind, has_backpressure);
        if has_backpressure && !self.backpressured_peers.contains(&PeerId(from)) {
            self.backpressured_peers.push(PeerId(from));
        }
        Ok(())
    }
}
