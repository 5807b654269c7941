//! Handles peer connections that fail and recover, and the fast elections that follow.
//!
//! When a follower loses the connection to its leader's node, it forgets that leader. The follower can then
//! grant votes, which raft-rs would otherwise refuse for an election timeout after the leader's last message.
//! The follower also starts an election after a delay that depends on its rank, which is its position among
//! the remaining replicas. Every such election begins with a pre-vote, so it never deposes a live leader that
//! a majority can reach. Elections are queued by due time, and only a limited number start per tick, so that
//! thousands of groups do not starve the shard.
//!
//! | situation | delay of the first attempt |
//! |-----------|----------------------------|
//! | the leader's process is gone (connection refused) | rank × 100 ms |
//! | the connection is closed or silent | 30 ms + rank × 100 ms; a message from the leader postpones the election |
//!
//! These delays apply to an election timeout of 300 ms, and scale up with longer timeouts.
//!
//! `election_limit.rs` limits the number of concurrent elections. Attempts are repeated after 15, 30, 60, … ms, because
//! the other replicas may notice the leader's failure slightly later and refuse their vote until then.
//!
//! A replica that has scheduled an election also reacts to other candidates. If a candidate's log is behind
//! the replica's log, the replica starts its election immediately. If the candidate is up to date, the
//! replica postpones its election.

use chronik_wal::types::{PeerId, RaftGroupId};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Driver;
use super::election_limit::{ElectionCause, PERMIT_LIFETIME_MS};
use crate::group::peers::{ScheduledElection, UnreachablePeer};

/// Maximum number of elections that one tick starts, about a millisecond of work. The rest start in the next
/// call, after messages have been handled.
const ELECTIONS_PER_TICK_MAX: usize = 256;

/// Additional delay per rank, which separates the first election attempts of the remaining replicas. It
/// allows for one election, which takes a few round trips and three WAL writes.
const RANK_DELAY_MS: u64 = 100;

/// Time to wait for a message from the leader when the connection to it is down but its process may still be
/// alive.
const DISCONNECT_GRACE_MS: u64 = 30;

/// Random jitter added to delays, so that groups and replicas do not act in lockstep.
const JITTER_MS: u64 = 8;

/// Delay before the first retry. It doubles with each further retry.
const ELECTION_RETRY_MS: u64 = 15;

/// Maximum number of attempts, after which the regular Raft election timer takes over.
const ELECTION_ATTEMPTS_MAX: u32 = 6;

/// The fields of a message that are still needed after raft-rs has consumed it.
pub(super) struct MessageSummary {
    from: PeerId,
    kind: MessageType,
    index: u64,
    log_term: u64,
}

impl MessageSummary {
    pub(super) fn of(message: &Message) -> Self {
        let kind = message.get_msg_type();
        Self { from: PeerId(message.from), kind, index: message.index, log_term: message.log_term }
    }

    /// Returns whether the message is a vote or pre-vote response.
    pub(super) fn is_vote_response(&self) -> bool {
        matches!(self.kind, MessageType::MsgRequestPreVoteResponse | MessageType::MsgRequestVoteResponse)
    }
}

impl Driver {
    /// Records that the connection to a peer's node is down.
    ///
    /// If the peer was the leader, this replica starts an election. The lower this replica's `rank` among the
    /// remaining replicas, the sooner the election starts. `is_process_dead` means that the peer's process is known
    /// to be gone. The call may be repeated when the caller learns more about the failure. If this replica
    /// leads, the peer does not count towards its quorum until the peer responds again.
    pub fn on_peer_disconnected(
        &mut self,
        group: RaftGroupId,
        peer: PeerId,
        rank: usize,
        is_process_dead: bool,
    ) {
        let Some(slot) = self.slot_of(group) else { return };
        let group = self.group_at(slot);
        if peer == group.peer {
            return;
        }
        group.flush_proposals();
        let is_current_leader = group.node.raft.leader_id == peer.0;
        let was_former_leader = group
            .unreachable_peers
            .iter()
            .any(|unreachable_peer| unreachable_peer.peer == peer && unreachable_peer.was_leader);
        let unreachable_peer = UnreachablePeer {
            peer,
            rank,
            is_process_dead,
            was_leader: is_current_leader || was_former_leader,
        };
        group.mark_unreachable(unreachable_peer);
        let is_leader = group.node.raft.state == StateRole::Leader;
        self.mark_dirty(slot);
        if is_leader {
            self.set_straggler(slot, peer, false);
        } else if unreachable_peer.was_leader {
            self.wake(slot);
        }
        if unreachable_peer.was_leader {
            self.on_leader_lost(slot, unreachable_peer);
        }
    }

    /// Records that the connection to a peer's node is up again.
    pub fn on_peer_connected(&mut self, group: RaftGroupId, peer: PeerId) {
        let Some(slot) = self.slot_of(group) else { return };
        self.election_limit.on_peer_connected();
        // Keep any scheduled election, because the peer may have restarted and lost its leadership.
        let group = self.group_at(slot);
        group.unreachable_peers.retain(|unreachable_peer| unreachable_peer.peer != peer);
        // The peer may lack entries, or may have restarted and not know the leader.
        if group.node.raft.state == StateRole::Leader {
            self.set_straggler(slot, peer, true);
        }
    }

    fn on_leader_lost(&mut self, slot: usize, unreachable_peer: UnreachablePeer) {
        let now_ms = self.now_ms;
        let group = self.group_at(slot);
        group.forget_leader(unreachable_peer.peer);
        if group.node.raft.leader_id != raft::INVALID_ID || !group.node.raft.promotable() {
            return;
        }
        let rank = u64::try_from(unreachable_peer.rank).unwrap_or(u64::MAX).min(64);
        let grace_ms = if unreachable_peer.is_process_dead { 0 } else { DISCONNECT_GRACE_MS };
        let due_ms = now_ms
            + self.config.scale_to_election_timeout(grace_ms + rank * RANK_DELAY_MS)
            + self.jitter_ms(slot, rank);
        let earliest_due_ms =
            self.group_at(slot).scheduled_election.map_or(due_ms, |election| election.due_ms.min(due_ms));
        self.schedule_election(slot, ScheduledElection { due_ms: earliest_due_ms, attempts: 0 });
    }

    fn jitter_ms(&mut self, slot: usize, rank: u64) -> u64 {
        // The replica of rank 0 starts immediately. It needs no jitter, because groups differ in timing
        // anyway.
        if rank == 0 { 0 } else { self.group_at(slot).next_jitter(JITTER_MS) }
    }

    fn schedule_election(&mut self, slot: usize, election: ScheduledElection) {
        self.cancel_election(slot);
        self.group_at(slot).scheduled_election = Some(election);
        self.scheduled_elections.insert((election.due_ms, slot));
    }

    pub(super) fn cancel_election(&mut self, slot: usize) {
        if let Some(election) = self.group_at(slot).scheduled_election.take() {
            self.scheduled_elections.remove(&(election.due_ms, slot));
        }
    }

    /// Returns whether the group may start an election now, given the limit on concurrent elections
    /// ([`super::election_limit`]). If not, the group is queued until it gets a permit. A group that cannot reach a
    /// quorum needs no permit, because it sends nothing.
    pub(super) fn try_acquire_election_permit(&mut self, slot: usize, cause: ElectionCause) -> bool {
        if !self.group_at(slot).has_reachable_quorum()
            || self.election_limit.acquire_or_enqueue(slot, cause, self.now_ms)
        {
            return true;
        }
        self.group_at(slot).expire_election_timer();
        false
    }

    /// Starts the elections of queued groups, as long as permits are available.
    fn start_queued_elections(&mut self) {
        self.election_limit.expire_permits(self.now_ms);
        while let Some(slot) = self.election_limit.grant_next_permit(self.now_ms) {
            let is_quiescent = !self.awake_slots.contains(&slot);
            let group = self.group_at(slot);
            // The group may have received a message from a leader since it was queued.
            if is_quiescent || !group.is_electable() || !group.is_election_timer_expired() {
                self.election_limit.release_permit(slot);
                continue;
            }
            group.tick();
            self.mark_dirty(slot);
        }
    }

    /// Starts a limited number of the elections that are due.
    pub(super) fn start_due_elections(&mut self) {
        self.start_queued_elections();
        for _ in 0..ELECTIONS_PER_TICK_MAX {
            let Some((due_ms, slot)) = self.scheduled_elections.first().copied() else { return };
            if due_ms > self.now_ms {
                return;
            }
            self.start_election(slot);
        }
    }

    fn start_election(&mut self, slot: usize) {
        let Some(election) = self.group_at(slot).scheduled_election else { return };
        self.cancel_election(slot);
        let group = self.group_at(slot);
        // The leader may have sent messages after its connection failed. It has been silent since then, so
        // forget it again.
        let silent_leader = group
            .unreachable_peers
            .iter()
            .find(|unreachable_peer| unreachable_peer.peer.0 == group.node.raft.leader_id)
            .map(|unreachable_peer| unreachable_peer.peer);
        if let Some(silent_leader) = silent_leader {
            group.forget_leader(silent_leader);
            // The shard must learn of this even if no election starts.
            self.mark_dirty(slot);
        }
        let now_ms = self.now_ms;
        let group = self.group_at(slot);
        group.expire_congestion(now_ms);
        if group.node.raft.leader_id != raft::INVALID_ID
            || !group.node.raft.promotable()
            || group.awaits_congested_candidate()
        {
            return;
        }
        if !self.try_acquire_election_permit(slot, ElectionCause::NoLeader) {
            return;
        }
        let has_started = self.group_at(slot).force_campaign();
        self.counters.elections_begun += u64::from(has_started);
        self.mark_dirty(slot);
        self.schedule_retry(slot, election.attempts);
    }

    /// Schedules retries after an explicitly requested election.
    pub(super) fn retry_requested_election(&mut self, slot: usize) {
        if !self.group_at(slot).is_sole_voter() {
            self.schedule_retry(slot, 0);
        }
    }

    fn schedule_retry(&mut self, slot: usize, tries: u32) {
        // If responses are slow, wait at least for the lifetime of an election permit, because an earlier
        // retry would gain nothing.
        let retry_ms = if self.election_limit.is_window_reduced() {
            PERMIT_LIFETIME_MS.max(ELECTION_RETRY_MS << tries)
        } else {
            ELECTION_RETRY_MS << tries
        };
        let due_ms = self.now_ms
            + self.config.scale_to_election_timeout(retry_ms)
            + self.group_at(slot).next_jitter(JITTER_MS);
        if tries + 1 < ELECTION_ATTEMPTS_MAX {
            self.schedule_election(slot, ScheduledElection { due_ms, attempts: tries + 1 });
        }
    }

    /// Updates the election state after raft-rs has handled a message. Does nothing unless a peer is
    /// unreachable or an election is scheduled.
    pub(super) fn update_election_after_step(&mut self, slot: usize, summary: &MessageSummary) {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgSnapshot};
        let group = self.group_at(slot);
        if group.unreachable_peers.is_empty() && group.scheduled_election.is_none() {
            return;
        }
        let unreachable_peer = group
            .unreachable_peers
            .iter()
            .find(|unreachable_peer| unreachable_peer.peer == summary.from)
            .copied();
        match summary.kind {
            MsgRequestVote | MsgRequestPreVote => self.on_candidate_seen(slot, summary),
            MsgAppend | MsgHeartbeat | MsgSnapshot if group.node.raft.leader_id == summary.from.0 => {
                match unreachable_peer {
                    None => self.cancel_election(slot),
                    Some(unreachable_peer) if unreachable_peer.is_process_dead => {
                        self.handle_late_leader_message(slot, unreachable_peer)
                    }
                    Some(_) => self.postpone_election(slot),
                }
            }
            _ => {
                if let Some(unreachable_peer) =
                    unreachable_peer.filter(|unreachable_peer| unreachable_peer.is_process_dead)
                {
                    group.mark_inactive(unreachable_peer.peer);
                }
            }
        }
    }

    /// Handles a late message from a leader whose process is gone. Such a message must not make this replica
    /// follow that leader again.
    fn handle_late_leader_message(&mut self, slot: usize, unreachable_peer: UnreachablePeer) {
        let has_election = self.group_at(slot).scheduled_election.is_some();
        self.group_at(slot).forget_leader(unreachable_peer.peer);
        if !has_election {
            self.group_at(slot).mark_unreachable(UnreachablePeer { was_leader: true, ..unreachable_peer });
            self.on_leader_lost(slot, unreachable_peer);
        }
    }

    fn on_candidate_seen(&mut self, slot: usize, summary: &MessageSummary) {
        let now_ms = self.now_ms;
        let group = self.group_at(slot);
        let Some(election) = group.scheduled_election else { return };
        if group.node.raft.leader_id != raft::INVALID_ID {
            return;
        }
        if group.node.raft.raft_log.is_up_to_date(summary.index, summary.log_term) {
            self.postpone_election(slot);
        } else if election.due_ms > now_ms && election.attempts == 0 {
            self.schedule_election(slot, ScheduledElection { due_ms: now_ms, ..election });
        }
    }

    fn postpone_election(&mut self, slot: usize) {
        let earliest_ms = self.now_ms + self.config.scale_to_election_timeout(RANK_DELAY_MS);
        let group = self.group_at(slot);
        let Some(election) = group.scheduled_election else { return };
        let due_ms = earliest_ms + group.next_jitter(JITTER_MS);
        // Every message from the leader postpones the election. Skip changes that are too small to be worth
        // rescheduling.
        if due_ms > election.due_ms + JITTER_MS {
            self.schedule_election(slot, ScheduledElection { due_ms, ..election });
        }
    }
}
