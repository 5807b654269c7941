//! Evicts entries from the in-memory tails, and reads evicted entries back from the partition files for
//! lagging followers.

use bytes::Bytes;
use chronik_wal::entry::{LogEntry, LogStart};
use chronik_wal::types::{PeerId, RaftGroupId, RaftIndex};

use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Driver;
use crate::group::Group;

/// Maximum number of queued evictions that one call to `evict` processes. It is called at least once per
/// shard step.
const EVICTIONS_PER_CALL_MAX: usize = 256;

/// Time for which a released entry may use the whole budget of the tails. Most consumers and followers have it by then.
const RECENT_RELEASE_MS: u64 = 1_000;

impl Driver {
    /// Supplies the entries for an [`super::EntryFetch`]. They must be contiguous and start at the request's
    /// `low` index. An empty list means that they could not be read. raft-rs then requests them again at the
    /// follower's next response.
    pub fn on_entries_fetched(&mut self, group: RaftGroupId, low: RaftIndex, entries: Vec<LogEntry>) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        group.flush_proposals();
        if entries.is_empty() {
            group.probe_learners_before(low);
        }
        let waiters = group.storage_mut().set_fetched_entries(low, entries);
        for waiter in waiters {
            group.node.on_entries_fetched(waiter);
        }
        group.storage_mut().clear_fetched_entries();
        group.seed_election_timeout();
        self.mark_dirty(slot);
    }

    /// Releases the group's entries up to `up_to`, because they have been written to the partition files.
    /// Released entries may be evicted to save memory. The WAL retains the entries
    /// until the files are synced.
    ///
    /// # Panics
    /// If `up_to` is above the applied index. Only committed entries are ever written to the files.
    pub fn release(&mut self, group: RaftGroupId, up_to: RaftIndex) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        assert!(up_to <= group.applied, "only applied entries are in files");
        if up_to <= group.flushed_index {
            return;
        }
        group.flushed_index = up_to;
        group.advance_applied();
        let id = group.id;
        self.eviction_queue.push_back((id, up_to, self.now_ms));
        self.evict();
    }

    /// Advances the log start. The group's log then begins after `log_start.index`, and its first readable
    /// offset is `log_start.offset`. `snapshot_data` is the state at that point.
    ///
    /// Call this once a `LogStart` entry has been applied and the Raft index for its offset is known (from
    /// [`Driver::position_before`] or the segment index). When the change takes effect and is written to the
    /// WAL, it is reported in [`super::DriverOutput::compacted`].
    ///
    /// # Panics
    /// If the log start moves backwards, is above the applied index, or refers to an entry that is not in the
    /// log.
    pub fn compact_to(&mut self, group: RaftGroupId, log_start: LogStart, snapshot_data: Bytes) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        let old_log_start = group.log_start();
        assert!(
            log_start.index >= old_log_start.index && log_start.offset >= old_log_start.offset,
            "a log start never moves back"
        );
        assert!(log_start.index <= group.applied, "only applied entries are compacted");
        assert!(
            log_start.base_offset <= log_start.offset,
            "the first retained entry begins at or before the log start offset"
        );
        let term = group.storage().term_runs.term(log_start.index);
        assert_eq!(
            term,
            Some(log_start.term),
            "the index and term of the log start must match an entry of the log"
        );
        group.pending_compaction = Some((log_start, snapshot_data));
        self.mark_dirty(slot);
    }

    /// Evicts the released entries up to `up_to` from memory immediately, so that readers see the current
    /// contents of the files.
    pub fn evict_to(&mut self, group: RaftGroupId, up_to: RaftIndex) {
        let Some(slot) = self.slot_of(group) else { return };
        let tail = &mut self.group_at(slot).storage_mut().tail;
        tail.evict_to(up_to.min(tail.released()));
        self.update_memory_usage(slot);
    }

    /// Lets the tails use their whole budget only for entries that were released a moment ago. The tails of a node's shards
    /// then grow with its traffic, and not with their number. Internal.
    #[doc(hidden)]
    pub fn share_tail_budget(&mut self, shard_count: u16) {
        self.lasting_tail_bytes = self.config.tail_budget_bytes / usize::from(shard_count.max(1));
    }

    /// Evicts released entries, in the order of their release, until the tails fit their budget. Old ones are evicted
    /// further, down to the lasting part of the budget.
    pub(super) fn evict(&mut self) {
        for _ in 0..EVICTIONS_PER_CALL_MAX {
            let Some((id, up_to, released_ms)) = self.eviction_queue.front().copied() else { return };
            let is_within_budget = self.tail_bytes <= self.config.tail_budget_bytes;
            let is_recent = self.now_ms < released_ms + RECENT_RELEASE_MS;
            if is_within_budget && (is_recent || self.tail_bytes <= self.lasting_tail_bytes) {
                return;
            }
            self.eviction_queue.pop_front();
            let Some(slot) = self.slot_of(id) else { continue };
            // A member counts as caught up only while the tail has what it lacks.
            if is_within_budget && self.group_at(slot).has_reachable_member_below(up_to) {
                self.eviction_queue.push_back((id, up_to, self.now_ms));
                continue;
            }
            let group = self.group_at(slot);
            let released_index = group.storage().tail.released();
            group.storage_mut().tail.evict_to(up_to.min(released_index));
            if up_to > released_index {
                group.deferred_eviction_index = Some(up_to);
            }
            self.update_memory_usage(slot);
        }
    }

    /// Reports a group's applied index to raft-rs. Entries that could not be evicted before that report are
    /// queued for eviction again. An idle group would otherwise keep these entries in memory, and Produce
    /// requests would wait for that memory.
    pub(super) fn advance_applied(&mut self, slot: usize) {
        let group = self.group_at(slot);
        group.advance_applied();
        let (id, released_index) = (group.id, group.storage().tail.released());
        let evictable_index = group.deferred_eviction_index.take_if(|up_to| *up_to <= released_index);
        self.eviction_queue.extend(evictable_index.map(|up_to| (id, up_to, self.now_ms)));
    }
}

impl Group {
    fn has_reachable_member_below(&self, index: RaftIndex) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Leader
            && raft
                .prs()
                .iter()
                .any(|(id, progress)| progress.matched < index.0 && !self.is_unreachable(PeerId(*id)))
    }

    /// Sends an append without entries to each learner whose next entry cannot be read. A new leader would otherwise never
    /// learn which entries that learner has, and could not use it for a repair.
    fn probe_learners_before(&mut self, unreadable: RaftIndex) {
        let (raft, index) = (&mut self.node.raft, unreadable.0.saturating_sub(1));
        let Some(log_term) = raft.raft_log.term(index).ok().filter(|_| raft.state == StateRole::Leader)
        else {
            return;
        };
        let is_unconfirmed = |id: &u64| {
            raft.prs().get(*id).is_some_and(|one| {
                one.state == ProgressState::Probe && one.next_idx == unreadable.0 && one.matched < index
            })
        };
        let mut learners =
            Vec::from_iter(raft.prs().conf().learners().iter().copied().filter(is_unconfirmed));
        learners.sort_unstable();
        for learner in learners {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgAppend);
            (message.from, message.to, message.term) = (raft.id, learner, raft.term);
            (message.index, message.log_term, message.commit) = (index, log_term, raft.raft_log.committed);
            raft.msgs.push(message);
        }
    }
}
