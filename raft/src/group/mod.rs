//! One Raft group on a shard: the raft-rs node, and the additional state that the driver keeps for it.
//!
//! Owned by the driver. Every change to the raft-rs node goes through a method in this module, which does two
//! extra things. Before the change, the method passes the pending proposals to the node
//! ([`Group::flush_proposals`]), so that an accepted proposal keeps its index and term. After the change, it
//! restores the deterministic election timeout ([`Group::seed_election_timeout`]).

pub(crate) mod peers;
pub(crate) mod quiescence;

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_wal::entry::{EntryKind, LogStart};
use chronik_wal::types::{KafkaOffset, PeerId, RaftGroupId, RaftIndex, Term, WalWriteNumber};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};

use crate::driver::DriverConfig;
use crate::driver::congestion::CongestedPeer;
use crate::driver::memory::MemoryUsage;
use crate::driver::throttle::ThrottledMember;
use crate::error::ProposeError;
use crate::leadership::Leadership;
use crate::storage::GroupStorage;
use crate::{convert, snapshot};

/// A `Ready` that is not yet durable.
#[derive(Debug)]
pub(crate) struct UnpersistedReady {
    /// Number of the newest `Ready` that this record covers.
    pub ready_number: u64,
    /// The WAL write that makes it durable.
    pub write_number: WalWriteNumber,
    /// The Raft term at the time of the `Ready`.
    pub term: Term,
    /// Messages that may be sent only after the WAL write is durable.
    pub held_messages: Vec<Message>,
}

/// A Raft group on this shard.
pub(crate) struct Group {
    pub id: RaftGroupId,
    pub peer: PeerId,
    pub node: RawNode<GroupStorage>,
    /// Proposals that were accepted but not yet passed to raft-rs. All proposals of a shard step are passed
    /// together, so that they share one append message.
    pending_proposals: Vec<Entry>,
    pending_bytes: usize,
    pending_end_offset: KafkaOffset,
    /// The last committed entry returned to the shard. The applied index of raft-rs may lag behind it during
    /// configuration changes and snapshots.
    pub applied: RaftIndex,
    /// The commit index when the group was loaded. Entries up to it are applied before the group ticks or
    /// campaigns (rule 10).
    pub startup_commit_index: RaftIndex,
    pub unpersisted: VecDeque<UnpersistedReady>,
    /// The newest term that is durable on this replica.
    pub durable_term: Term,
    /// A configuration change that is applied but not yet durable: its WAL write and its log index.
    pub unpersisted_conf_change: Option<(WalWriteNumber, RaftIndex)>,
    /// The WAL write of a snapshot that is installed but not yet durable. The applied index of raft-rs is
    /// then below the log start, so no election may start.
    pub unpersisted_snapshot_write: Option<WalWriteNumber>,
    /// A requested log start and its snapshot data. They take effect once the applied index of raft-rs has
    /// reached that log start.
    pub pending_compaction: Option<(LogStart, Bytes)>,
    /// Index up to which entries are in the partition files.
    pub flushed_index: RaftIndex,
    /// Index up to which entries were due for eviction but could not leave the tail yet.
    pub deferred_eviction_index: Option<RaftIndex>,
    /// The leadership last reported to the shard.
    pub reported_leadership: Option<Leadership>,
    pub is_dirty: bool,
    /// Peers whose nodes cannot be reached.
    pub unreachable_peers: Vec<peers::UnreachablePeer>,
    /// Peers whose messages may be late.
    pub congested_peers: Vec<CongestedPeer>,
    /// On the leader: peers that have not responded since their node was last unreachable.
    pub unconfirmed_peers: Vec<PeerId>,
    /// The election that this replica has scheduled. It is also in the driver's queue.
    pub scheduled_election: Option<peers::ScheduledElection>,
    /// Bytes of entries received from the leader since the group was last visited.
    pub received_entry_bytes: usize,
    /// Whether the leader must stop sending entries because this replica has no memory for them.
    pub is_out_of_memory: bool,
    /// Whether the leader must stop sending entries because the shard is throttling this replica.
    pub is_throttled: bool,
    /// See [`crate::driver::Driver::freeze`].
    pub is_frozen: bool,
    /// On the leader: members that are sent entries only when the shard allows it.
    pub throttled_members: Vec<ThrottledMember>,
    /// On the leader: members that cannot accept more entries. A member is added when it sets the
    /// backpressure flag, and removed when it sends an append response without the flag.
    pub backpressured_peers: Vec<PeerId>,
    /// On the leader: the index up to which each follower has reported that it holds the log in its write
    /// cache.
    pub write_cache_indexes: Vec<(PeerId, RaftIndex)>,
    /// On the leader: the index of the first entry after the latest election or membership change. A voter
    /// that has synced this entry recovers the current membership after a restart.
    pub stable_membership_index: Option<RaftIndex>,
    /// This group's contribution to the driver's memory totals.
    pub memory_usage: MemoryUsage,
    /// Quiescence state.
    pub quiescence: quiescence::Quiescence,
    /// On a quiescent leader: the reachable members that are not quiescent.
    pub stragglers: Vec<PeerId>,
    /// On the leader: the round number of the latest offer to quiesce. On a quiescent follower: the round
    /// number of the offer that it accepted.
    pub quiesce_round: u32,
    /// On the leader: the time of each peer's last response in the current term.
    pub last_response_ms: Vec<(PeerId, u64)>,
    /// On the leader: the pending leadership confirmation (`request_quorum_check`), with the peers that have responded.
    pub quorum_check: Option<peers::QuorumCheck>,
    /// Number of leadership confirmations started so far.
    pub quorum_check_count: u64,
    /// Followers that were waiting for a snapshot at the leader's last check.
    peers_awaiting_snapshot: Vec<u64>,
    seed: u64,
    jitter_draws: u64,
    timeout_draws: u64,
    /// The value of `timeout_draws`, which counts the random election timeouts chosen so far, when `election_timeout`
    /// was last computed.
    last_timeout_draw: Option<u64>,
    election_timeout: usize,
    role: (u64, StateRole, u64),
    election_ticks: usize,
    size_per_message_max: usize,
    uncommitted_bytes_max: usize,
}

impl Group {
    pub(crate) fn new(
        id: RaftGroupId,
        node: RawNode<GroupStorage>,
        config: &DriverConfig,
        startup_commit_index: RaftIndex,
        flushed_index: RaftIndex,
        durable_term: Term,
    ) -> Self {
        let applied = RaftIndex(node.raft.raft_log.applied);
        let mut group = Self {
            id,
            peer: PeerId(node.raft.id),
            role: (node.raft.term, node.raft.state, node.raft.leader_id),
            node,
            pending_proposals: Vec::new(),
            pending_bytes: 0,
            pending_end_offset: KafkaOffset(0),
            applied,
            startup_commit_index,
            unpersisted: VecDeque::new(),
            durable_term,
            unpersisted_conf_change: None,
            unpersisted_snapshot_write: None,
            pending_compaction: None,
            flushed_index,
            deferred_eviction_index: None,
            reported_leadership: None,
            is_dirty: false,
            unreachable_peers: Vec::new(),
            congested_peers: Vec::new(),
            unconfirmed_peers: Vec::new(),
            scheduled_election: None,
            received_entry_bytes: 0,
            is_out_of_memory: false,
            is_throttled: false,
            is_frozen: false,
            throttled_members: Vec::new(),
            backpressured_peers: Vec::new(),
            write_cache_indexes: Vec::new(),
            stable_membership_index: None,
            memory_usage: MemoryUsage::default(),
            quiescence: quiescence::Quiescence::AWAKE,
            stragglers: Vec::new(),
            quiesce_round: 0,
            last_response_ms: Vec::new(),
            quorum_check: None,
            quorum_check_count: 0,
            peers_awaiting_snapshot: Vec::new(),
            seed: config.seed,
            jitter_draws: 0,
            timeout_draws: 0,
            last_timeout_draw: None,
            election_timeout: 0,
            election_ticks: config.election_ticks,
            size_per_message_max: usize::try_from(config.size_per_message_bytes_max).unwrap_or(usize::MAX),
            uncommitted_bytes_max: usize::try_from(config.uncommitted_bytes_max).unwrap_or(usize::MAX),
        };
        group.seed_election_timeout();
        group
    }

    pub(crate) fn storage(&self) -> &GroupStorage {
        self.node.store()
    }

    pub(crate) fn storage_mut(&mut self) -> &mut GroupStorage {
        self.node.mut_store()
    }

    pub(crate) fn leadership(&self) -> Leadership {
        let raft = &self.node.raft;
        let term = Term(raft.term);
        match raft.state {
            _ if self.is_frozen => Leadership::Unknown { term },
            // The first condition saves a lookup in the log.
            StateRole::Leader
                if self.reported_leadership == Some(Leadership::Leader { term })
                    || raft.apply_to_current_term() =>
            {
                Leadership::Leader { term }
            }
            StateRole::Leader => Leadership::Elected { term },
            _ if raft.leader_id != raft::INVALID_ID => {
                Leadership::Follower { leader: PeerId(raft.leader_id), term }
            }
            _ => Leadership::Unknown { term },
        }
    }

    pub(crate) fn last_index(&self) -> RaftIndex {
        RaftIndex(self.node.raft.raft_log.last_index() + self.pending_proposals.len() as u64)
    }

    pub(crate) fn commit(&self) -> RaftIndex {
        RaftIndex(self.node.raft.raft_log.committed)
    }

    /// Returns the log start, including a requested change that has not taken effect yet.
    pub(crate) fn log_start(&self) -> LogStart {
        self.pending_compaction.as_ref().map_or(self.storage().state.log_start, |(log_start, _)| *log_start)
    }

    /// Returns the applied index of raft-rs. Nothing above it may be compacted or evicted.
    pub(crate) fn raft_applied(&self) -> RaftIndex {
        RaftIndex(self.node.raft.raft_log.applied)
    }

    /// Returns the offset that follows the last entry, including uncommitted entries and pending proposals.
    pub(crate) fn log_end_offset(&self) -> KafkaOffset {
        if !self.pending_proposals.is_empty() {
            return self.pending_end_offset;
        }
        self.offset_after(RaftIndex(self.node.raft.raft_log.last_index()))
    }

    /// Returns the offset that follows the entry at `index`. The entry must be at or above the commit index
    /// and must not be a pending proposal.
    pub(crate) fn offset_after(&self, index: RaftIndex) -> KafkaOffset {
        let unstable = &self.node.raft.raft_log.unstable;
        let upto = index.0.saturating_sub(unstable.offset).saturating_add(1);
        if index.0 >= unstable.offset {
            let upto = usize::try_from(upto).unwrap_or(usize::MAX).min(unstable.entries.len());
            let newest = unstable.entries[..upto].iter().rev().find_map(convert::offset_after);
            if let Some(offset) = newest {
                return offset;
            }
        }
        if let Some(snapshot) = &unstable.snapshot {
            let content = snapshot::read(snapshot).expect("snapshots are checked before raft sees them");
            return content.log_start.base_offset;
        }
        let stable = index.min(RaftIndex(unstable.offset - 1));
        self.storage()
            .tail
            .next_offset_after(stable)
            .expect("entries from the commit index on are in the tail")
    }

    /// Returns whether this replica is the only member. Such a group never ticks.
    pub(crate) fn is_only_member(&self) -> bool {
        self.node.raft.prs().iter().len() == 1 && self.node.raft.promotable()
    }

    /// Returns whether this replica is the only voter, and therefore a quorum by itself. In a joint
    /// configuration this must hold for both halves.
    pub(crate) fn is_sole_voter(&self) -> bool {
        let conf = self.node.raft.prs().conf();
        let voters = conf.voters().ids();
        voters.len() == 1 && voters.contains(self.peer.0)
    }

    /// Returns whether all entries that were committed at startup have been applied, and no snapshot is being
    /// installed.
    pub(crate) fn is_recovered(&self) -> bool {
        self.applied >= self.startup_commit_index && self.unpersisted_snapshot_write.is_none()
    }

    /// Accepts a proposal. The returned index and term are final.
    pub(crate) fn propose(
        &mut self,
        kind: EntryKind,
        data: Bytes,
    ) -> Result<(RaftIndex, Term), ProposeError> {
        let term = self.check_proposable(data.len())?;
        let entry = convert::to_proposal(kind, data);
        let end = self.log_end_offset();
        if kind == EntryKind::Batch {
            assert!(convert::is_batch(&entry.data), "a batch is checked before it is proposed");
            assert_eq!(
                convert::batch_base_offset(&entry.data),
                end,
                "offsets are assigned from the end of the log"
            );
            assert_eq!(
                convert::batch_leader_epoch(&entry.data),
                term.leader_epoch().0,
                "the epoch is the term"
            );
        }
        self.pending_end_offset = convert::offset_after(&entry).unwrap_or(end);
        self.pending_bytes += entry.data.len();
        self.pending_proposals.push(entry);
        Ok((self.last_index(), term))
    }

    /// Checks the same conditions as raft-rs, so that raft-rs cannot drop a proposal that was accepted here.
    pub(crate) fn check_proposable(&self, bytes: usize) -> Result<Term, ProposeError> {
        let Leadership::Leader { term } = self.leadership() else { return Err(ProposeError::NotLeader) };
        let raft = &self.node.raft;
        if raft.lead_transferee.is_some() {
            return Err(ProposeError::Transferring);
        }
        if raft.prs().get(raft.id).is_none() {
            return Err(ProposeError::NotLeader);
        }
        let uncommitted_bytes = raft.uncommitted_size() + self.pending_bytes;
        if uncommitted_bytes > 0 && bytes > 0 && uncommitted_bytes + bytes > self.uncommitted_bytes_max {
            return Err(ProposeError::Full);
        }
        Ok(term)
    }

    /// Passes the pending proposals to raft-rs, in chunks of about one append message each.
    pub(crate) fn flush_proposals(&mut self) {
        if self.pending_proposals.is_empty() {
            return;
        }
        let expected = self.last_index();
        let mut chunk = Vec::new();
        let mut chunk_bytes = 0;
        if self.pending_bytes <= self.size_per_message_max {
            chunk = std::mem::take(&mut self.pending_proposals);
        }
        for entry in std::mem::take(&mut self.pending_proposals) {
            if !chunk.is_empty() && chunk_bytes + entry.data.len() > self.size_per_message_max {
                self.step_proposals(std::mem::take(&mut chunk));
                chunk_bytes = 0;
            }
            chunk_bytes += entry.data.len();
            chunk.push(entry);
        }
        self.step_proposals(chunk);
        self.pending_bytes = 0;
        assert_eq!(self.last_index(), expected, "a proposal keeps the index it was given");
    }

    fn step_proposals(&mut self, entries: Vec<Entry>) {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.peer.0;
        message.set_entries(entries.into());
        self.node.raft.step(message).expect("raft-rs accepts every proposal that check_proposable accepts");
    }

    /// Passes a message to raft-rs. The message must have passed the checks in `guard`.
    pub(crate) fn step(&mut self, message: Message) -> raft::Result<()> {
        self.flush_proposals();
        let result = self.node.step(message);
        self.seed_election_timeout();
        result
    }

    /// Advances the Raft clock by one tick. Returns false if the group must not tick at the moment.
    pub(crate) fn tick(&mut self) -> bool {
        let is_leader = self.node.raft.state == StateRole::Leader;
        // A sole voter that does not lead needs no timer, because the ready loop starts its election as soon
        // as that is safe. If the timer made it leader before its log is durable, raft-rs would crash the
        // process.
        if !self.is_recovered() || (self.is_sole_voter() && !is_leader) {
            return false;
        }
        self.flush_proposals();
        let elapsed = self.node.raft.election_elapsed;
        self.node.tick();
        let has_timer_reset = self.node.raft.election_elapsed <= elapsed;
        if is_leader && self.node.raft.state != StateRole::Leader && self.id == RaftGroupId::METADATA {
            self.wake_learners();
        }
        if has_timer_reset && is_leader {
            self.retry_snapshots();
        } else if has_timer_reset {
            self.timeout_draws += 1;
        }
        self.seed_election_timeout();
        true
    }

    /// Reports a failure for each snapshot that has had no response for at least an election timeout, so that
    /// raft-rs sends the snapshot again. raft-rs itself would wait forever for a lost snapshot. Snapshots are
    /// small, so a response never takes that long.
    fn retry_snapshots(&mut self) {
        let progress = self.node.raft.prs().iter();
        let mut waiting: Vec<u64> = progress
            .filter(|(_, progress)| progress.state == ProgressState::Snapshot)
            .map(|(id, _)| *id)
            .collect();
        waiting.sort_unstable();
        for id in &waiting {
            if self.peers_awaiting_snapshot.contains(id) {
                self.node.report_snapshot(*id, SnapshotStatus::Failure);
            }
        }
        self.peers_awaiting_snapshot = waiting;
    }

    /// Starts an election, unless this replica leads, is not a voter, or still has committed entries to
    /// apply.
    pub(crate) fn campaign(&mut self) -> bool {
        if !self.is_recovered() || self.node.raft.state == StateRole::Leader || !self.node.raft.promotable() {
            return false;
        }
        // raft-rs makes a sole voter leader immediately, and asserts that its whole log is durable. In
        // addition, messages that the replica queued as a follower would then be treated as a leader's
        // messages, which do not wait for the disk. They could acknowledge entries that are not durable yet.
        if self.is_sole_voter() && !self.is_fully_persisted() {
            return false;
        }
        let before = self.node.raft.state;
        self.flush_proposals();
        self.node.campaign().expect("MsgHup never fails");
        self.seed_election_timeout();
        self.node.raft.state != before
    }

    /// Returns whether the whole log and state are durable and raft-rs has no pending output. This is
    /// unrelated to quiescence.
    pub(crate) fn is_fully_persisted(&self) -> bool {
        let log = &self.node.raft.raft_log;
        log.persisted == log.last_index() && self.unpersisted.is_empty() && !self.node.has_ready()
    }

    /// Reports the applied index to raft-rs. The index does not advance past a configuration change or
    /// snapshot that is not durable.
    pub(crate) fn advance_applied(&mut self) {
        self.flush_proposals();
        let log = &self.node.raft.raft_log;
        let mut target = self.applied.0.min(log.committed).min(log.persisted);
        if let Some((_, index)) = self.unpersisted_conf_change {
            target = target.min(index.0 - 1);
        }
        if target > log.applied {
            self.node.advance_apply_to(target);
        }
        self.seed_election_timeout();
        let releasable = self.flushed_index.min(self.raft_applied());
        if releasable > self.storage().tail.released() {
            self.storage_mut().tail.release(releasable);
        }
    }

    /// Returns the randomized election timeout in ticks. It depends only on the seed, the group, the replica
    /// and the number of timeouts chosen so far.
    fn draw_election_timeout(&self) -> usize {
        let random_bits = mix(self.seed
            ^ mix(self.id.0)
            ^ mix(self.peer.0 << 32)
            ^ mix(self.timeout_draws.rotate_left(17)));
        let spread = random_bits % self.election_ticks as u64;
        self.election_ticks
            + usize::try_from(spread).expect("the remainder is less than election_ticks, which is a usize")
    }

    /// Sets the election timeout to a value derived from the shard's seed. Whenever raft-rs resets its state,
    /// it takes a timeout from a thread-local random generator, which would break determinism
    /// (core/docs/safety.md, rule 15). A new value is derived when the role has changed or the timer has
    /// fired.
    pub(crate) fn seed_election_timeout(&mut self) {
        let raft = &self.node.raft;
        let role = (raft.term, raft.state, raft.leader_id);
        if role != self.role {
            if role.1 != self.role.1 {
                self.last_response_ms.clear();
                self.unconfirmed_peers.clear();
                self.quorum_check = None;
                self.throttled_members.clear();
                self.backpressured_peers.clear();
            }
            self.write_cache_indexes.clear();
            self.stable_membership_index = None;
            self.role = role;
            self.timeout_draws += 1;
        }
        if self.last_timeout_draw != Some(self.timeout_draws) {
            self.last_timeout_draw = Some(self.timeout_draws);
            self.election_timeout = self.draw_election_timeout();
        }
        self.node.raft.set_randomized_election_timeout(self.election_timeout);
    }
}

/// SplitMix64's finaliser: spreads neighbouring numbers over all 64 bits.
fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
