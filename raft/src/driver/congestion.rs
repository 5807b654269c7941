//! Slows down the Raft timers that wait for a peer behind a congested network (core/docs/safety.md, rule 17). Pure.
//!
//! Heartbeats, responses and votes wait behind records. An election would not help, because every leader has the same network,
//! and would make it worse, because producers send their batches again.
//!
//! Invariants: no timer stops, so a replica that is silent for another reason is still given up. A peer is not waited for once
//! its connection fails in either direction. The contact with a quorum is measured in real time (rule 22).

use chronik_wal::types::{PeerId, RaftGroupId};
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Driver;
use super::throttle::has_backpressure_flag;
use crate::group::Group;

/// Factor by which the timers run slower. A default election timeout then takes 6 to 12 s, like the session of a Kafka broker.
const SLOWDOWN: u64 = 20;

/// Time after which an append that probes a congested follower is sent again.
const PROBE_RETRY_MS: u64 = 2_000;

/// A peer whose messages may be late.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CongestedPeer {
    peer: PeerId,
    until_ms: u64,
    /// Ticks for which this replica has waited since the peer's last message.
    silent_ticks: u64,
    /// Whether the connection from the peer has failed since its last message.
    is_incoming_link_down: bool,
    /// The term that the peer has left to campaign for a later one. A vote for it in this term is no reason to wait.
    abandoned_term: Option<u64>,
    /// The term in which this replica has given up its own pre-vote in favour of the peer's.
    yielded_term: Option<u64>,
    /// When the leader last probed the peer with an append, if no response has come since.
    probed_ms: Option<u64>,
}

impl Driver {
    /// Records that messages to and from a peer may be late until `until_ms`, on the clock of [`Driver::tick`]. Internal.
    #[doc(hidden)]
    pub fn on_peer_congested(&mut self, group: RaftGroupId, peer: PeerId, until_ms: u64) {
        let Some(slot) = self.slot_of(group) else { return };
        let now_ms = self.now_ms;
        self.group_at(slot).expire_congestion(now_ms);
        let peers = &mut self.group_at(slot).congested_peers;
        match peers.iter_mut().find(|one| one.peer == peer) {
            Some(known) => known.until_ms = until_ms,
            None => peers.push(CongestedPeer {
                peer,
                until_ms,
                silent_ticks: 0,
                is_incoming_link_down: false,
                abandoned_term: None,
                yielded_term: None,
                probed_ms: None,
            }),
        }
    }

    /// Returns how many of `ticks` count for a group. Keeps the late followers of a leader in its next quorum check.
    pub(super) fn ticks_under_congestion(&mut self, slot: usize, ticks: u64) -> u64 {
        let (now_ms, patience_ticks) = (self.now_ms, SLOWDOWN * self.config.election_ticks as u64);
        let group = self.group_at(slot);
        group.expire_congestion(now_ms);
        let mut counted_ticks = ticks;
        for index in 0..group.congested_peers.len() {
            let CongestedPeer { peer, silent_ticks, .. } = group.congested_peers[index];
            if !group.awaits(&group.congested_peers[index]) {
                continue;
            }
            group.congested_peers[index].silent_ticks += ticks;
            if group.node.raft.state != StateRole::Leader {
                counted_ticks = counted_ticks.min((silent_ticks % SLOWDOWN + ticks) / SLOWDOWN);
            } else if silent_ticks < patience_ticks
                && let Some(progress) = group.node.raft.mut_prs().get_mut(peer.0)
            {
                progress.recent_active = true;
            }
        }
        counted_ticks
    }
}

impl Group {
    /// Forgets the peers whose congestion has ended. Call this before reading `congested_peers`.
    pub(super) fn expire_congestion(&mut self, now_ms: u64) {
        self.congested_peers.retain(|one| one.until_ms > now_ms);
    }

    /// Stops waiting for a peer until its next message. Its node may stay congested in the other direction.
    pub(super) fn stop_awaiting(&mut self, peer: PeerId) {
        if let Some(congested) = self.congested_peers.iter_mut().find(|one| one.peer == peer) {
            congested.is_incoming_link_down = true;
        }
    }

    /// Returns whether this replica's timer waits for a message from a peer that is connected.
    fn awaits(&self, congested: &CongestedPeer) -> bool {
        let (raft, peer) = (&self.node.raft, congested.peer);
        let is_awaited = match raft.state {
            StateRole::Leader => true,
            StateRole::Follower if raft.leader_id == raft::INVALID_ID => {
                congested.yielded_term == Some(raft.term)
                    || raft.vote == peer.0 && congested.abandoned_term != Some(raft.term)
            }
            StateRole::Follower => raft.leader_id == peer.0,
            StateRole::Candidate => {
                raft.prs().conf().voters().contains(peer.0) && !raft.prs().votes().contains_key(&peer.0)
            }
            // A pre-vote can be repeated without harm, and late responses count for the next one.
            StateRole::PreCandidate => false,
        };
        is_awaited && !congested.is_incoming_link_down && !self.is_unreachable(peer)
    }

    /// Returns whether this replica has voted for a congested candidate or yielded to it, and so must not disturb it.
    pub(super) fn awaits_congested_candidate(&self) -> bool {
        self.node.raft.state == StateRole::Follower && self.congested_peers.iter().any(|one| self.awaits(one))
    }

    /// Returns whether a peer's responses are old ones from a queue. The peer gets no heartbeats any more, so it may already
    /// follow another leader.
    pub(super) fn is_draining_backlog(&self, peer: PeerId) -> bool {
        self.congested_peers.iter().any(|one| one.peer == peer) && self.is_unreachable(peer)
    }

    /// Returns whether a response must not make raft-rs send anything. It would repeat its probing append, with all its entries,
    /// for every heartbeat that was queued ahead of the first one.
    pub(super) fn would_repeat_probe(&mut self, from: PeerId, message: &Message, now_ms: u64) -> bool {
        let raft = &self.node.raft;
        let congested = self.congested_peers.iter_mut().find(|one| one.peer == from);
        let Some(congested) =
            congested.filter(|_| raft.state == StateRole::Leader && raft.term == message.term)
        else {
            return false;
        };
        let is_probing = || raft.prs().get(from.0).is_some_and(|one| one.state == ProgressState::Probe);
        match message.get_msg_type() {
            MessageType::MsgAppendResponse => congested.probed_ms = None,
            MessageType::MsgHeartbeatResponse if is_probing() && !has_backpressure_flag(message) => {
                if congested.probed_ms.is_some_and(|at_ms| now_ms < at_ms + PROBE_RETRY_MS) {
                    return true;
                }
                congested.probed_ms = Some(now_ms);
            }
            _ => {}
        }
        false
    }

    /// Call this before raft-rs handles a peer's message.
    pub(super) fn on_message_under_congestion(&mut self, from: PeerId, message: &Message) {
        let Some(congested) = self.congested_peers.iter_mut().find(|one| one.peer == from) else { return };
        congested.is_incoming_link_down = false;
        let (raft, kind) = (&self.node.raft, message.get_msg_type());
        let term = raft.term;
        let is_vote_request = matches!(kind, MessageType::MsgRequestPreVote | MessageType::MsgRequestVote);
        if !is_vote_request || message.term <= term {
            congested.silent_ticks = 0;
            return;
        }
        congested.abandoned_term = Some(term);
        // Random timeouts separate two candidates by less than a message takes, so they would split the vote in every term.
        // The lower peer id goes first. It gets one chance per term, because it may be unable to reach a quorum.
        if raft.state == StateRole::PreCandidate
            && from.0 < self.peer.0
            && congested.yielded_term != Some(term)
            && raft.raft_log.is_up_to_date(message.index, message.log_term)
        {
            congested.yielded_term = Some(term);
            self.node.raft.become_follower(term, raft::INVALID_ID);
            self.seed_election_timeout();
        }
        // If it was the leader, it has stepped down. raft-rs would ignore it until the slow timer has expired.
        self.forget_leader(from);
    }
}
