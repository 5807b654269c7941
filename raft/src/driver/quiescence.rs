//! Quiescence: an idle Raft group neither ticks nor sends messages (core/docs/safety.md, rule 16).
//!
//! A leader whose group has been idle for a few ticks sends its followers an offer to become quiescent. Each
//! new offer has a new round number.
//!
//! ```text
//!   leader                                                follower
//!   a quorum has the whole log, and
//!   all entries are applied
//!     ── heartbeat: offer to quiesce, round r, commit c ──▶  if its log ends at c and is durable,
//!     ◀── response: quiescent, round r ─────────────────────  it becomes quiescent
//!   once a quorum is quiescent, so is the leader
//! ```
//!
//! The offer and its acceptance use heartbeat fields that raft-rs does not read: `reject` as the flag, and
//! `index` for the round. While a group is quiescent, it relies on the peer connections instead of heartbeats
//! to detect failures. A follower wakes when the connection to or from its leader fails. A leader wakes when its
//! quiescent members are no longer a quorum, and on a proposal or a leadership transfer. It keeps sending
//! heartbeats to the other reachable members (`stragglers.rs`).
//!
//! Quiescence cannot stall a group in any of these cases:
//! - *An offer or acceptance is lost.* The leader repeats the offer with each heartbeat until all members
//!   have accepted.
//! - *An offer is delayed, and the leader sends an append in the meantime.* If the append arrives first, the
//!   offer's commit index is not the end of the follower's log, so the follower ignores the offer. If the
//!   offer arrives first, the append wakes the follower again. A follower may be quiescent while its leader
//!   is not. It then wakes on the leader's next message that is not an offer.
//! - *An acceptance arrives late.* The leader ignores acceptances of other rounds than the current one.
//!   Within one round the leader sends nothing that wakes a follower.
//! - *A follower's log differs* (it has entries of an old term, or more to apply than a few
//!   batches). The follower does not accept the offer, and becomes a straggler.
//! - *A quiescent leader is deposed.* Only a quorum can do that, and each member of that quorum must first
//!   have lost its connection to the old leader. The new leader keeps sending messages to the old leader
//!   until the old leader responds. Until then the old leader is harmless. Its proposals cannot commit, and
//!   it delays every client response that requires recent contact with a quorum
//!   ([`Driver::has_quorum_contact`]). Quiescence does not count as contact.
//! - *A node restarts.* Its peer connections fail and recover. That makes its replicas stragglers, as does any
//!   message from them that is not an acceptance. Quiescent
//!   followers that know a leader neither grant the pre-votes nor wake.
//! - *A leader steps down before all members have accepted its offer.* This happens if its process was
//!   paused, but too briefly for its peer connections to time out. The former leader soon requests votes,
//!   which wakes its quiescent followers. If it keeps granting another replica's requests instead, that replica wins a
//!   pre-vote, and its requests for votes wake them.
//! - *A member is unreachable.* The others may become quiescent without it if they form a quorum. It becomes
//!   a straggler when the connection recovers.
//! - *A replica is no longer a member.* Its messages do not wake the group.

use bytes::Bytes;
use chronik_wal::types::{PeerId, RaftGroupId};
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Driver;
use crate::group::Group;
use crate::group::peers::{QuorumCheck, ReceivedMessage};
use crate::group::quiescence::Quiescence;

/// The Raft role before a message was handled, and the fields of the message that matter for quiescence.
pub(super) struct PreStepState {
    role: (u64, StateRole, u64),
    from: PeerId,
    kind: MessageType,
    term: u64,
    commit: u64,
    /// The round number, if the message offers or accepts quiescence.
    quiesce_round: Option<u64>,
    /// The message context, which identifies the `request_quorum_check` request that the message responds to.
    context: Bytes,
}

impl PreStepState {
    pub(super) fn of(group: &Group, message: &Message) -> Self {
        Self {
            role: role(group),
            from: PeerId(message.from),
            kind: message.get_msg_type(),
            term: message.term,
            commit: message.commit,
            quiesce_round: message.reject.then_some(message.index),
            context: message.context.clone(),
        }
    }
}

fn role(group: &Group) -> (u64, StateRole, u64) {
    let raft = &group.node.raft;
    (raft.term, raft.state, raft.leader_id)
}

impl Driver {
    /// Returns whether the group is quiescent or has no other member. Such a group costs no CPU time.
    #[must_use]
    pub fn is_quiescent(&self, group: RaftGroupId) -> bool {
        self.slot_of(group)
            .is_some_and(|slot| !self.awake_slots.contains(&slot) && !self.stragglers.slots.contains(&slot))
    }

    /// Returns the number of groups that are quiescent or have no other member.
    #[must_use]
    pub fn quiescent_count(&self) -> usize {
        self.slots_by_id.len() - self.awake_slots.len() - self.stragglers.slots.len()
    }

    /// Returns whether this replica leads and a quorum has responded to it within the last election timeout.
    /// The shard checks this before it sends a client a response that must not be stale (core/docs/safety.md,
    /// rule 22). `now_ms` is on the clock of [`Driver::tick`].
    ///
    /// The result is false for a leader that has been quiescent for an election timeout. It is also false for
    /// a short time after the leader was busy or suspended for long. In these cases call
    /// [`Driver::request_quorum_check`].
    #[must_use]
    pub fn has_quorum_contact(&self, group: RaftGroupId, now_ms: u64) -> bool {
        let Some(group) = self.group(group) else { return false };
        let election_timeout_ms = self.config.election_ticks as u64 * self.config.tick_ms;
        group.node.raft.state == StateRole::Leader
            && group.has_quorum_responded(now_ms.saturating_sub(election_timeout_ms))
    }

    /// Sends heartbeats immediately to confirm this replica's leadership. When a quorum has responded to
    /// them, the group is reported in [`super::DriverOutput::contacts`]. If this replica does not lead, or
    /// loses leadership first, the group is not reported there, and the shard gets the leadership change
    /// instead.
    ///
    /// Returns whether a new confirmation was started. Returns false if an earlier confirmation is still
    /// pending. The responses to that confirmation may be older than this call.
    pub fn request_quorum_check(&mut self, group: RaftGroupId) -> bool {
        let Some(slot) = self.slot_of(group) else { return false };
        self.wake(slot);
        let group = self.group_at(slot);
        if group.node.raft.state != StateRole::Leader || group.quorum_check.is_some() {
            return false;
        }
        group.flush_proposals();
        group.quorum_check_count += 1;
        group.quorum_check = Some(QuorumCheck { number: group.quorum_check_count, responded: Vec::new() });
        group.node.raft.ping();
        if group.is_quorum(|id| id == group.peer.0) {
            self.on_quorum_confirmed(slot);
        }
        self.mark_dirty(slot);
        true
    }

    fn on_quorum_confirmed(&mut self, slot: usize) {
        let group = self.group_at(slot);
        group.quorum_check = None;
        let id = group.id;
        self.quorum_confirmed_groups.push(id);
    }

    /// Makes a quiescent group tick again, and withdraws any offer to quiesce.
    pub(super) fn wake(&mut self, slot: usize) {
        let group = self.group_at(slot);
        let was_quiescent = group.is_quiescent();
        group.quiescence = Quiescence::AWAKE;
        group.stragglers.clear();
        if !was_quiescent {
            return;
        }
        // The quiescent group relied on its peer connections and expected no messages from the leader or the
        // quorum. That time must not count towards the election timeout, so restart the timer.
        group.node.raft.election_elapsed = 0;
        self.stragglers.slots.remove(&slot);
        self.counters.wakes += 1;
        self.update_awake(slot);
    }

    /// Wakes a leader. If it was quiescent, its next proposal is probably far off, so its first heartbeat offers to quiesce
    /// again. That heartbeat is needed anyway, because it carries the commit index.
    pub(super) fn wake_for_proposal(&mut self, slot: usize) {
        let idle_ticks = if self.group_at(slot).is_quiescent() { self.config.rest_ticks } else { 0 };
        self.wake(slot);
        self.group_at(slot).quiescence = Quiescence::Awake { idle_ticks };
    }

    /// Updates the quiescence state after raft-rs has handled a message.
    pub(super) fn update_quiescence(&mut self, slot: usize, pre_step: &PreStepState) {
        let now_ms = self.now_ms;
        let arrived_after_pause = now_ms >= self.ignore_responses_until_ms;
        let group = self.group_at(slot);
        if role(group) != pre_step.role {
            return self.wake(slot);
        }
        if group.node.raft.state == StateRole::Leader {
            let received = ReceivedMessage {
                peer: pre_step.from,
                term: pre_step.term,
                kind: pre_step.kind,
                context: &pre_step.context,
                arrived_after_pause: arrived_after_pause && !group.is_draining_backlog(pre_step.from),
            };
            if group.record_response(&received, now_ms) {
                self.on_quorum_confirmed(slot);
            }
            return self.update_leader_quiescence(slot, pre_step);
        }
        use MessageType::{MsgAppend, MsgHeartbeat, MsgRequestPreVote, MsgRequestVote, MsgSnapshot};
        let is_vote_request = matches!(pre_step.kind, MsgRequestPreVote | MsgRequestVote);
        let has_won_pre_vote = pre_step.kind == MsgRequestVote && pre_step.term > group.node.raft.term;
        if has_won_pre_vote || is_vote_request && group.node.raft.leader_id == pre_step.from.0 {
            return self.wake(slot);
        }
        let is_from_leader = matches!(pre_step.kind, MsgAppend | MsgHeartbeat | MsgSnapshot)
            && group.node.raft.leader_id == pre_step.from.0
            && group.node.raft.term == pre_step.term;
        if !is_from_leader {
            return;
        }
        let offered_round = pre_step.quiesce_round.filter(|_| pre_step.kind == MsgHeartbeat);
        match offered_round {
            Some(round) if group.is_idle_follower(pre_step.from, pre_step.term, pre_step.commit) => {
                group.quiesce_round = u32::try_from(round).unwrap_or(0);
                self.quiesce(slot);
            }
            _ => self.wake(slot),
        }
    }

    fn update_leader_quiescence(&mut self, slot: usize, pre_step: &PreStepState) {
        let group = self.group_at(slot);
        if group.node.raft.prs().get(pre_step.from.0).is_none() {
            return;
        }
        let accepted_round =
            pre_step.quiesce_round.filter(|_| pre_step.kind == MessageType::MsgHeartbeatResponse);
        if let Some(round) = accepted_round
            && pre_step.term == group.node.raft.term
        {
            if round != u64::from(group.quiesce_round) || !group.has_whole_log(pre_step.from.0) {
                return;
            }
            if group.stragglers.contains(&pre_step.from) {
                self.stragglers.caught_up_count += 1;
                self.set_straggler(slot, pre_step.from, false);
            } else if let Some(remaining_members) = group.record_quiescent_follower(pre_step.from) {
                self.quiesce(slot);
                remaining_members.into_iter().for_each(|peer| self.set_straggler(slot, peer, true));
            }
            return;
        }
        if group.is_quiescent() {
            self.set_straggler(slot, pre_step.from, true);
        }
    }

    fn quiesce(&mut self, slot: usize) {
        let group = self.group_at(slot);
        if group.is_quiescent() {
            return;
        }
        group.quiescence = Quiescence::Quiescent;
        group.node.raft.maybe_free_inflight_buffers();
        self.awake_slots.remove(&slot);
        self.counters.rests += 1;
    }
}
