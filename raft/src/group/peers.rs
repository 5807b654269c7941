//! The information that a group keeps about the reachability of its peers, in addition to what raft-rs
//! tracks.

use bytes::Bytes;
use chronik_wal::types::PeerId;
use raft::eraftpb::MessageType;
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::{Group, mix};

/// A peer whose node cannot be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnreachablePeer {
    pub peer: PeerId,
    /// This replica's position among the remaining replicas. Replicas with a lower rank start their election
    /// sooner.
    pub rank: usize,
    /// Whether the peer's process is known to be gone, and not just silent.
    pub is_process_dead: bool,
    /// Whether the peer was the leader when it became unreachable.
    pub was_leader: bool,
}

/// An election that this replica has scheduled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScheduledElection {
    pub due_ms: u64,
    /// Number of earlier attempts.
    pub attempts: u32,
}

impl Group {
    /// Records that a peer is unreachable. On the leader, the peer counts as inactive until it responds
    /// again.
    pub(crate) fn mark_unreachable(&mut self, unreachable: UnreachablePeer) {
        self.unreachable_peers.retain(|other| other.peer != unreachable.peer);
        self.unreachable_peers.push(unreachable);
        if self.node.raft.state != StateRole::Leader {
            return;
        }
        self.write_cache_indexes.retain(|(peer, _)| *peer != unreachable.peer);
        if !self.unconfirmed_peers.contains(&unreachable.peer) {
            self.unconfirmed_peers.push(unreachable.peer);
        }
        let progress = self.node.raft.prs().get(unreachable.peer.0).map(|progress| progress.state);
        match progress {
            Some(ProgressState::Snapshot) => {
                self.node.report_snapshot(unreachable.peer.0, SnapshotStatus::Failure);
            }
            Some(_) => self.node.report_unreachable(unreachable.peer.0),
            None => {}
        }
        if self.node.raft.lead_transferee == Some(unreachable.peer.0) {
            self.node.raft.abort_leader_transfer();
        }
        self.mark_inactive(unreachable.peer);
        self.seed_election_timeout();
    }

    /// Marks this peer as inactive, so that it does not count in the leader's next quorum check. That check
    /// happens within an election timeout.
    pub(crate) fn mark_inactive(&mut self, peer: PeerId) {
        if self.node.raft.state == StateRole::Leader
            && let Some(progress) = self.node.raft.mut_prs().get_mut(peer.0)
        {
            progress.recent_active = false;
        }
    }

    /// Forgets the current leader if it is `leader`. This replica then grants votes and no longer reports
    /// that peer as the leader.
    pub(crate) fn forget_leader(&mut self, leader: PeerId) {
        let raft = &mut self.node.raft;
        if raft.state == StateRole::Follower && raft.leader_id == leader.0 {
            raft.leader_id = raft::INVALID_ID;
            self.seed_election_timeout();
        }
    }

    /// Called when the election timer of a learner expires. It cannot campaign, so it would otherwise keep a leader that has
    /// stepped down, and a quiescent leader would not notice that it has woken. Any message makes it that leader's straggler.
    pub(crate) fn look_for_leader(&mut self) {
        self.forget_leader(PeerId(self.node.raft.leader_id));
        let voters = self.storage().configuration.voters.clone();
        let raft = &mut self.node.raft;
        raft.election_elapsed = 0;
        if raft.term == 0 {
            return;
        }
        for voter in voters {
            let mut message = raft::eraftpb::Message::default();
            message.set_msg_type(MessageType::MsgHeartbeatResponse);
            (message.from, message.to, message.term) = (raft.id, voter, raft.term);
            raft.msgs.push(message);
        }
    }

    /// Called by a leader that has stepped down. Its requests for pre-votes wake the quiescent voters, so the learners get one too.
    pub(crate) fn wake_learners(&mut self) {
        for learner in self.storage().configuration.learners.clone() {
            let (raft, mut message) = (&mut self.node.raft, raft::eraftpb::Message::default());
            message.set_msg_type(MessageType::MsgRequestPreVote);
            (message.from, message.to, message.term) = (raft.id, learner, raft.term + 1);
            raft.msgs.push(message);
        }
    }

    /// Starts an election with a pre-vote, even if the previous pre-vote has had no response yet. Does
    /// nothing if the replica has already passed the pre-vote and is a candidate. Returns whether an election
    /// started.
    pub(crate) fn force_campaign(&mut self) -> bool {
        let may_campaign = self.is_recovered() && self.node.raft.promotable() && !self.is_sole_voter();
        if !may_campaign || !matches!(self.node.raft.state, StateRole::Follower | StateRole::PreCandidate) {
            return false;
        }
        self.flush_proposals();
        // Restart the timer, because this election replaces the one that the timer would have started.
        self.node.raft.election_elapsed = 0;
        self.node.campaign().expect("MsgHup never fails");
        self.seed_election_timeout();
        true
    }

    /// Returns whether this replica may start an election when its timer fires. The replica must be one of
    /// several voters and not the leader.
    pub(crate) fn is_electable(&self) -> bool {
        let raft = &self.node.raft;
        raft.state != StateRole::Leader && raft.promotable() && self.is_recovered() && !self.is_sole_voter()
    }

    /// Returns whether enough voters are reachable for an election to succeed.
    pub(crate) fn has_reachable_quorum(&self) -> bool {
        self.is_quorum(|id| !self.is_unreachable(PeerId(id)))
    }

    /// Sets the election timer to its expiry without starting an election. This replica then grants votes
    /// even if it knows a leader, and the next tick starts the election.
    pub(crate) fn expire_election_timer(&mut self) {
        let timeout = self.node.raft.randomized_election_timeout();
        self.node.raft.election_elapsed = timeout;
    }

    /// Returns whether the election timer is at its expiry, as set by [`Self::expire_election_timer`].
    pub(crate) fn is_election_timer_expired(&self) -> bool {
        self.node.raft.election_elapsed >= self.node.raft.randomized_election_timeout()
    }

    /// Returns the next seeded pseudo-random number below `bound`.
    pub(crate) fn next_jitter(&mut self, bound: u64) -> u64 {
        self.jitter_draws += 1;
        mix(self.seed ^ mix(self.id.0) ^ mix(self.peer.0 << 32) ^ mix(!self.jitter_draws)) % bound
    }
}

/// A pending request to the quorum to confirm that this replica still leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QuorumCheck {
    /// Number of the request. Heartbeats carry it, and their responses echo it.
    pub number: u64,
    /// The peers that have responded.
    pub responded: Vec<PeerId>,
}

impl QuorumCheck {
    /// Returns the request number encoded as a heartbeat context.
    pub(crate) fn context(&self) -> Bytes {
        Bytes::copy_from_slice(&self.number.to_le_bytes())
    }
}

/// A message that a leader received from a peer.
pub(crate) struct ReceivedMessage<'a> {
    pub peer: PeerId,
    pub term: u64,
    pub kind: MessageType,
    pub context: &'a [u8],
    /// Whether the message is known to have arrived after any pause of this process.
    pub arrived_after_pause: bool,
}

/// Tracking of peer responses on the leader.
impl Group {
    /// Records a peer's response in the current term. Returns whether the response completes the quorum for a
    /// pending leadership confirmation.
    ///
    /// Only responses that echo the confirmation's number count towards that quorum. Other responses may have
    /// waited in the inbox while this process was paused.
    pub(crate) fn record_response(&mut self, received: &ReceivedMessage<'_>, now_ms: u64) -> bool {
        let peer = received.peer;
        let is_response =
            matches!(received.kind, MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse);
        if !is_response || received.term != self.node.raft.term {
            return false;
        }
        self.unconfirmed_peers.retain(|other| *other != peer);
        let echoes_quorum_check =
            self.quorum_check.as_ref().is_some_and(|check| received.context == check.context());
        if received.arrived_after_pause || echoes_quorum_check {
            match self.last_response_ms.iter_mut().find(|(other, _)| *other == peer) {
                Some((_, at_ms)) => *at_ms = now_ms,
                None => self.last_response_ms.push((peer, now_ms)),
            }
        }
        let Some(check) = self.quorum_check.as_mut().filter(|_| echoes_quorum_check) else { return false };
        if !check.responded.contains(&peer) {
            check.responded.push(peer);
        }
        let Some(check) = &self.quorum_check else { return false };
        self.is_quorum(|id| id == self.peer.0 || check.responded.contains(&PeerId(id)))
    }

    /// Returns whether a quorum has responded after `since_ms`.
    pub(crate) fn has_quorum_responded(&self, since_ms: u64) -> bool {
        let has_responded =
            |id: u64| self.last_response_ms.iter().any(|(peer, at_ms)| peer.0 == id && *at_ms > since_ms);
        self.is_quorum(|id| id == self.peer.0 || has_responded(id))
    }
}
