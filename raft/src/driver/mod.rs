//! All Raft groups of a shard, and the ready loop that processes their pending work. Processing one group
//! once is called a visit.
//!
//! There is one driver per shard, owned by the shard's event loop (the pump). The driver is pure: time, the
//! WAL and the network appear only as arguments and results. A `WalWriteNumber` identifies one WAL write.
//! One shard step looks like this:
//!
//! ```text
//!   step(..)  propose(..)  tick(now)  on_durable(..)  on_entries_fetched(..)       in any order
//!        └────────┴─────────────┴────────────┴──────────────┘
//!                                │ marks groups dirty
//!                 run_ready(wal, out)  until it reports that no work is left
//!                                │
//!      out.messages  → send to peers immediately (a leader's messages do not wait for its own disk)
//!      out.committed → apply before the next call to the driver, which counts them as applied
//!      out.leadership, fetches, installed, compacted
//!      wal.submit    → one write, one fdatasync; when it returns: on_durable(write_number)
//! ```
//!
//! Invariants:
//! - Committed entries are returned exactly once, in index order, and only when they are also durable
//!   locally.
//! - A vote or acknowledgement is sent only after the WAL write that records it is durable.
//! - A group is visited only after an event for it. Idle groups cost nothing, and single-replica groups never
//!   tick.
//!
//! **Hard state.** The term and the vote are written to the WAL whenever they change. A change of only the
//! commit index is not written. Instead, each entry's WAL frame carries the commit index known at that time.
//! A replica that loses the latest commit index in a restart learns it again from its leader, or, in a
//! single-replica group, by committing again.
//!
//! The exception is a configuration change, which is written together with the hard state. Otherwise a
//! replica could forget that the previous change was committed, and vote under a configuration that is two
//! changes old.

mod backlog;
mod cached;
pub(crate) mod congestion;
mod durable;
mod election_limit;
mod elections;
mod fetch;
mod load;
mod members;
pub(crate) mod memory;
mod output;
mod propose;
mod quiescence;
mod ready;
mod step;
mod stragglers;
pub(crate) mod throttle;
mod tick;

use std::collections::{BTreeSet, VecDeque};

use chronik_wal::entry::{GroupState, LogStart};
use chronik_wal::tail::{LogPosition, Tail};
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftGroupMap, RaftIndex, Term, WalWriteNumber};
use raft::eraftpb::ConfState;

use crate::group::Group;
use crate::leadership::Leadership;
pub use load::{GroupInit, NewGroup};
pub use members::{MemberChange, MemberProgress};
pub use memory::{MemoryCapacity, entry_bytes};
pub use output::{Committed, Compacted, DriverCounters, DriverOutput, EntryFetch, Installed, Outgoing};
pub use propose::Proposal;

/// Settings for the Raft groups of a shard. Apart from the seed, they are the same on every node.
#[derive(Clone, Debug)]
pub struct DriverConfig {
    /// Seed for the randomized election timeouts. Different on each shard of each node.
    pub seed: u64,
    /// Milliseconds between two Raft ticks.
    pub tick_ms: u64,
    /// Base election timeout, in ticks without a message from the leader. The actual timeout is random, at
    /// least this value and less than twice this value.
    pub election_ticks: usize,
    /// Number of idle ticks after which a leader proposes to its followers that the group become quiescent.
    pub rest_ticks: usize,
    /// Ticks between two heartbeats of a leader.
    pub heartbeat_ticks: usize,
    /// Maximum payload bytes of one append message. A single larger entry may exceed this.
    pub size_per_message_bytes_max: u64,
    /// Maximum number of append messages in flight to one follower.
    pub inflight_messages_max: usize,
    /// Maximum payload bytes per group that are proposed but not yet committed. Further proposals fail with
    /// [`crate::error::ProposeError::Full`].
    pub uncommitted_bytes_max: u64,
    /// Maximum payload bytes of committed entries that a group returns per visit of the ready loop.
    pub committed_bytes_per_ready_max: u64,
    /// Memory budget for the tails of all groups together. As long as the budget allows, the tails keep
    /// entries that are already in the partition files, as a cache for Fetch requests.
    pub tail_budget_bytes: usize,
}

impl Default for DriverConfig {
    fn default() -> Self {
        Self {
            seed: 0,
            tick_ms: 30,
            election_ticks: 10,
            rest_ticks: 6,
            heartbeat_ticks: 2,
            size_per_message_bytes_max: 1 << 20,
            inflight_messages_max: 64,
            uncommitted_bytes_max: 32 << 20,
            committed_bytes_per_ready_max: 4 << 20,
            tail_budget_bytes: 64 << 20,
        }
    }
}

impl DriverConfig {
    /// Scales up a delay that was chosen for the default election timeout, in proportion to the configured
    /// timeout.
    fn scale_to_election_timeout(&self, ms: u64) -> u64 {
        let timeout_ms = |config: &Self| config.tick_ms * config.election_ticks as u64;
        ms.max(ms * timeout_ms(self) / timeout_ms(&Self::default()))
    }
}

/// All Raft groups of a shard.
pub struct Driver {
    config: DriverConfig,
    logger: slog::Logger,
    slots: Vec<Option<Group>>,
    free_slots: Vec<usize>,
    /// Slot of each group. Used only for lookups and never iterated, because its order is random.
    slots_by_id: RaftGroupMap<usize>,
    /// Groups to visit, in the order of their events. Each group appears at most once.
    dirty_slots: VecDeque<usize>,
    /// Slots of the groups that are awake, which means that they tick.
    awake_slots: BTreeSet<usize>,
    /// Groups that have woken since the last call to `tick`. They get no ticks for the time before they woke.
    newly_woken_slots: BTreeSet<usize>,
    stragglers: stragglers::Stragglers,
    /// Groups in which a quorum has confirmed this replica's leadership after `request_quorum_check`.
    quorum_confirmed_groups: Vec<RaftGroupId>,
    /// WAL writes that groups are waiting for, oldest first.
    awaited_wal_writes: VecDeque<(WalWriteNumber, RaftGroupId)>,
    /// Messages that were waiting for a WAL write and can be sent, because that write is durable.
    sendable_messages: Vec<Outgoing>,
    /// Groups, the index up to which their entries may be evicted, and the time since when, oldest first.
    eviction_queue: VecDeque<(RaftGroupId, RaftIndex, u64)>,
    /// The tails keep this much however old it is.
    lasting_tail_bytes: usize,
    tail_bytes: usize,
    /// The part of `tail_bytes` that belongs to groups led by this node.
    leader_tail_bytes: usize,
    /// Bytes that the leaders on this shard have proposed but not yet committed.
    uncommitted_bytes: usize,
    /// Bytes of entries that were accepted from leaders but are not in a tail yet, because the ready loop has
    /// not visited their groups.
    received_entry_bytes: usize,
    /// Groups that have signalled to their leader that they have no memory for more entries.
    backpressured_groups: BTreeSet<usize>,
    last_tick_ms: Option<u64>,
    /// `None` if the last shard step left no work.
    backlog_round: Option<backlog::BacklogRound>,
    /// The latest known time.
    now_ms: u64,
    /// Time (ms) until which only responses to `request_quorum_check` count as contact with the quorum. It is set after
    /// the process was paused, because the inbox may still hold responses from before the pause.
    ignore_responses_until_ms: u64,
    /// Scheduled elections, as due time and group slot.
    scheduled_elections: BTreeSet<(u64, usize)>,
    /// Limits the number of concurrent elections.
    election_limit: election_limit::ElectionLimit,
    /// Maximum number of groups that one call to [`Driver::run_ready`] visits.
    visits_max: usize,
    counters: DriverCounters,
}

impl Driver {
    /// Creates a driver without groups.
    #[must_use]
    pub fn new(config: DriverConfig) -> Self {
        let limit = election_limit::ElectionLimit::new(
            config.scale_to_election_timeout(election_limit::PERMIT_LIFETIME_MS),
        );
        Self {
            config,
            logger: crate::logger::raft_logger(),
            slots: Vec::new(),
            free_slots: Vec::new(),
            slots_by_id: RaftGroupMap::default(),
            dirty_slots: VecDeque::new(),
            awake_slots: BTreeSet::new(),
            newly_woken_slots: BTreeSet::new(),
            stragglers: Default::default(),
            quorum_confirmed_groups: Vec::new(),
            awaited_wal_writes: VecDeque::new(),
            sendable_messages: Vec::new(),
            eviction_queue: VecDeque::new(),
            lasting_tail_bytes: usize::MAX,
            tail_bytes: 0,
            leader_tail_bytes: 0,
            uncommitted_bytes: 0,
            received_entry_bytes: 0,
            backpressured_groups: BTreeSet::new(),
            last_tick_ms: None,
            backlog_round: None,
            now_ms: 0,
            ignore_responses_until_ms: 0,
            scheduled_elections: BTreeSet::new(),
            election_limit: limit,
            visits_max: ready::GROUPS_PER_CALL_MAX,
            counters: DriverCounters::default(),
        }
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn group_count(&self) -> usize {
        self.slots_by_id.len()
    }

    /// Returns whether this shard has the group.
    #[must_use]
    pub fn contains(&self, group: RaftGroupId) -> bool {
        self.slots_by_id.contains_key(&group)
    }

    /// Returns this replica's view of the group's leadership, or `None` for an unknown group.
    #[must_use]
    pub fn leadership(&self, group: RaftGroupId) -> Option<Leadership> {
        self.group(group).map(Group::leadership)
    }

    /// Makes a replica that a recovery has superseded know no leader, and so reject proposals. A sole voter would otherwise
    /// lead for ever. Only [`Self::continue_as_sole_voter`] undoes this. Internal.
    #[doc(hidden)]
    pub fn freeze(&mut self, group: RaftGroupId) {
        let Some(slot) = self.slot_of(group) else { return };
        if !std::mem::replace(&mut self.group_at(slot).is_frozen, true) {
            self.mark_dirty(slot);
        }
    }

    /// Returns whether [`Self::leadership`] has changed since it was last reported. If it changes back before the
    /// next call to [`Self::run_ready`], neither change is reported.
    #[must_use]
    pub fn has_unreported_leadership(&self, group: RaftGroupId) -> bool {
        self.group(group).is_some_and(|group| group.reported_leadership != Some(group.leadership()))
    }

    /// Returns the offset that the next batch will get. This is the end of the log, including uncommitted
    /// entries and proposals of the current shard step.
    #[must_use]
    pub fn log_end_offset(&self, group: RaftGroupId) -> Option<KafkaOffset> {
        self.group(group).map(Group::log_end_offset)
    }

    /// Returns the last index of the log, including proposals of the current shard step.
    #[must_use]
    pub fn last_index(&self, group: RaftGroupId) -> Option<RaftIndex> {
        self.group(group).map(Group::last_index)
    }

    /// Returns the commit index.
    #[must_use]
    pub fn commit(&self, group: RaftGroupId) -> Option<RaftIndex> {
        self.group(group).map(Group::commit)
    }

    /// Returns the offset that follows the committed entries. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn committed_end_offset(&self, group: RaftGroupId) -> Option<KafkaOffset> {
        self.group(group).map(|group| group.offset_after(group.commit()))
    }

    /// Returns the index of the last entry that is durable on the local disk.
    #[must_use]
    pub fn persisted(&self, group: RaftGroupId) -> Option<RaftIndex> {
        self.group(group).map(|group| RaftIndex(group.node.raft.raft_log.persisted))
    }

    /// Returns the index of the last entry that was handed to the shard as committed, and therefore counts as
    /// applied.
    #[must_use]
    pub fn applied(&self, group: RaftGroupId) -> Option<RaftIndex> {
        self.group(group).map(|group| group.applied)
    }

    /// Returns the group's tail, which holds its newest entries in memory. Proposals of the current shard
    /// step appear in it only after [`Driver::run_ready`].
    #[must_use]
    pub fn tail(&self, group: RaftGroupId) -> Option<&Tail> {
        self.group(group).map(|group| &group.storage().tail)
    }

    /// Returns the term of any entry that has not been compacted, whether it is in memory or only in files.
    #[must_use]
    pub fn term(&self, group: RaftGroupId, index: RaftIndex) -> Option<Term> {
        self.group(group).and_then(|group| group.storage().term_runs.term(index))
    }

    /// Returns the group's persistent state apart from its entries. It is either durable or part of the next
    /// WAL write.
    #[must_use]
    pub fn state(&self, group: RaftGroupId) -> Option<&GroupState> {
        self.group(group).map(|group| &group.storage().state)
    }

    /// Returns the log start, including a change that [`Driver::compact_to`] has requested but that is still
    /// pending.
    #[must_use]
    pub fn log_start(&self, group: RaftGroupId) -> Option<LogStart> {
        self.group(group).map(Group::log_start)
    }

    /// Returns the applied configuration.
    #[must_use]
    pub fn configuration(&self, group: RaftGroupId) -> Option<&ConfState> {
        self.group(group).map(|group| &group.storage().configuration)
    }

    /// Returns the position of the last entry in the tail that ends at or below `offset`. This is the last
    /// entry that is compacted if the log start moves to `offset`. Returns `None` if the entry is no longer
    /// in the tail, in which case the partition's segment index has the position.
    #[must_use]
    pub fn position_before(&self, group: RaftGroupId, offset: KafkaOffset) -> Option<LogPosition> {
        self.group(group).and_then(|group| group.storage().tail.position_before(offset))
    }

    /// Returns the counters for metrics.
    #[must_use]
    pub fn counters(&self) -> &DriverCounters {
        &self.counters
    }

    /// Returns the memory of all tails, as counted by [`Tail::bytes`].
    #[must_use]
    pub fn tail_bytes(&self) -> usize {
        self.tail_bytes
    }

    /// Returns whether [`Driver::run_ready`] has anything to do.
    #[must_use]
    pub fn has_work(&self) -> bool {
        !self.dirty_slots.is_empty()
            || !self.sendable_messages.is_empty()
            || !self.quorum_confirmed_groups.is_empty()
    }

    fn group(&self, group: RaftGroupId) -> Option<&Group> {
        self.slots[*self.slots_by_id.get(&group)?].as_ref()
    }

    fn slot_of(&self, group: RaftGroupId) -> Option<usize> {
        self.slots_by_id.get(&group).copied()
    }

    /// Returns the group in this slot.
    fn group_at(&mut self, slot: usize) -> &mut Group {
        self.slots[slot].as_mut().expect("a referenced slot holds a group")
    }

    fn mark_dirty(&mut self, slot: usize) {
        let group = self.slots[slot].as_mut().expect("a referenced slot holds a group");
        if !group.is_dirty {
            group.is_dirty = true;
            // Admin requests and producer ids must not wait for thousands of partitions.
            match group.id == RaftGroupId::METADATA && self.backlog_round.is_some() {
                true => self.dirty_slots.push_front(slot),
                false => self.dirty_slots.push_back(slot),
            }
        }
    }

    /// Updates whether the group ticks. Quiescent groups and groups with no other member do not tick.
    fn update_awake(&mut self, slot: usize) {
        let group = self.group_at(slot);
        if group.is_only_member() || group.is_quiescent() {
            self.awake_slots.remove(&slot);
        } else if self.awake_slots.insert(slot) {
            self.newly_woken_slots.insert(slot);
        }
    }
}

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use crate::former::driver::*;
