//! The conditions under which a leader and its followers may become quiescent. `driver/quiescence.rs` describes the
//! protocol.

use chronik_wal::entry::EntryKind;
use chronik_wal::types::{PeerId, RaftIndex};
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, StateRole};

use super::Group;

/// A producer's requests in flight. A follower that accepts an offer to quiesce may have this many batches left to apply.
const UNAPPLIED_BATCHES_MAX: u64 = 5;

/// Quiescence state of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Quiescence {
    /// The replica ticks. An idle leader counts its idle ticks.
    Awake { idle_ticks: usize },
    /// The leader is offering to quiesce. `accepted_by` lists the followers that have accepted in this round.
    Offering { accepted_by: Vec<PeerId> },
    /// The replica is quiescent. It neither ticks nor sends messages.
    Quiescent,
}

impl Quiescence {
    pub(crate) const AWAKE: Self = Self::Awake { idle_ticks: 0 };
}

impl Group {
    pub(crate) fn is_quiescent(&self) -> bool {
        self.quiescence == Quiescence::Quiescent
    }

    /// Counts a leader's idle ticks, and starts offering to quiesce after `quiesce_after_ticks` of them.
    pub(crate) fn consider_quiescing(&mut self, quiesce_after_ticks: usize) {
        if !self.is_idle_leader() {
            // After a lone proposal, the offer only waits for its commit.
            if !matches!(self.quiescence, Quiescence::Awake { idle_ticks } if idle_ticks >= quiesce_after_ticks)
            {
                self.quiescence = Quiescence::AWAKE;
            }
            return;
        }
        if let Quiescence::Awake { idle_ticks } = &mut self.quiescence {
            *idle_ticks += 1;
            if *idle_ticks >= quiesce_after_ticks {
                // Each offer has its own round number, so that responses to earlier offers are ignored.
                self.quiesce_round = self.quiesce_round.wrapping_add(1);
                self.quiescence = Quiescence::Offering { accepted_by: Vec::new() };
            }
        }
    }

    /// Returns whether this replica is a leader with no pending work, either locally or for its quorum.
    pub(crate) fn is_idle_leader(&self) -> bool {
        let raft = &self.node.raft;
        let is_idle = raft.state == StateRole::Leader
            && raft.apply_to_current_term()
            && raft.lead_transferee.is_none()
            && self.quorum_check.is_none()
            && !raft.has_pending_conf()
            && self.is_fully_applied();
        is_idle
            && self.is_quorum(|id| self.has_whole_log(id))
            && raft.prs().iter().all(|(id, progress)| {
                progress.state != ProgressState::Snapshot || self.is_unreachable(PeerId(*id))
            })
    }

    /// Returns whether this leader knows that a member has its whole log.
    pub(crate) fn has_whole_log(&self, id: u64) -> bool {
        let raft = &self.node.raft;
        id == self.peer.0
            || raft.prs().get(id).is_some_and(|progress| progress.matched == raft.raft_log.last_index())
    }

    /// Sends each straggler the heartbeat that a tick would send to all members.
    pub(crate) fn send_to_stragglers(&mut self) {
        let raft = &mut self.node.raft;
        for peer in &self.stragglers {
            let Some(progress) = raft.prs().get(peer.0) else { continue };
            let matched = progress.matched;
            let mut heartbeat = Message::default();
            heartbeat.set_msg_type(MessageType::MsgHeartbeat);
            (heartbeat.from, heartbeat.to, heartbeat.term) = (raft.id, peer.0, raft.term);
            heartbeat.commit = matched.min(raft.raft_log.committed);
            raft.msgs.push(heartbeat);
        }
    }

    /// Returns whether this follower is idle and has its leader's whole log. `commit` is the commit index in
    /// the leader's offer to quiesce, which is also the end of the leader's log. Batches that the offer itself has committed
    /// are applied in the same step, so they do not count.
    pub(crate) fn is_idle_follower(&self, leader: PeerId, term: u64, commit: u64) -> bool {
        let raft = &self.node.raft;
        raft.state == StateRole::Follower
            && raft.term == term
            && raft.leader_id == leader.0
            && raft.raft_log.committed == commit
            && self.scheduled_election.is_none()
            && self.is_settled()
            && self.lacks_only_a_few_batches()
    }

    /// Returns whether the entries that are not applied yet are only a few batches, if any.
    fn lacks_only_a_few_batches(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let is_batch = |index| {
            self.storage().tail.entry(RaftIndex(index)).is_some_and(|entry| entry.kind == EntryKind::Batch)
        };
        log.committed <= log.applied + UNAPPLIED_BATCHES_MAX
            && (log.applied + 1..=log.committed).all(is_batch)
    }

    fn is_fully_applied(&self) -> bool {
        let log = &self.node.raft.raft_log;
        self.is_settled() && log.applied == log.last_index() && self.applied.0 == log.applied
    }

    /// Returns whether the whole log is durable and committed, and nothing is pending.
    fn is_settled(&self) -> bool {
        let log = &self.node.raft.raft_log;
        let last = log.last_index();
        let is_joint = !self.storage().configuration.get_voters_outgoing().is_empty();
        let has_unpersisted_change =
            self.unpersisted_snapshot_write.is_some() || self.unpersisted_conf_change.is_some();
        log.committed == last
            && log.persisted == last
            && self.pending_proposals.is_empty()
            && self.unpersisted.is_empty()
            && self.pending_compaction.is_none()
            && self.is_recovered()
            && !is_joint
            && !has_unpersisted_change
    }

    /// Records that a follower has become quiescent. If the leader may now become quiescent too, returns the members
    /// that have not accepted its offer.
    pub(crate) fn record_quiescent_follower(&mut self, peer: PeerId) -> Option<Vec<PeerId>> {
        let Quiescence::Offering { accepted_by } = &mut self.quiescence else { return None };
        if !accepted_by.contains(&peer) {
            accepted_by.push(peer);
        }
        let members = self.node.raft.prs().iter().map(|(id, _)| PeerId(*id));
        let mut non_quiescent_members: Vec<PeerId> =
            members.filter(|member| *member != self.peer && !accepted_by.contains(member)).collect();
        non_quiescent_members.sort_unstable();
        (self.is_quorum(|id| !non_quiescent_members.contains(&PeerId(id))) && self.is_idle_leader())
            .then_some(non_quiescent_members)
    }

    /// Returns whether the voters for which `predicate` is true form a quorum, in both halves of a joint
    /// configuration.
    pub(crate) fn is_quorum(&self, predicate: impl Fn(u64) -> bool) -> bool {
        let configuration = &self.storage().configuration;
        let has_majority = |voters: &[u64]| {
            voters.iter().filter(|id| predicate(**id)).count() > voters.len() / 2 || voters.is_empty()
        };
        has_majority(configuration.get_voters()) && has_majority(configuration.get_voters_outgoing())
    }

    pub(crate) fn is_unreachable(&self, peer: PeerId) -> bool {
        self.unreachable_peers.iter().any(|unreachable| unreachable.peer == peer)
    }

    /// Adds the offer to quiesce to an outgoing heartbeat, or the acceptance of the offer to a heartbeat
    /// response. If a leadership confirmation is pending, also adds its number to a heartbeat. Followers echo
    /// that number.
    pub(crate) fn annotate_heartbeat(&self, message: &mut Message) {
        if message.get_msg_type() == MessageType::MsgHeartbeat
            && let Some(check) = &self.quorum_check
        {
            message.context = check.context();
        }
        let has_quiesce_flag = match message.get_msg_type() {
            MessageType::MsgHeartbeat => {
                !matches!(self.quiescence, Quiescence::Awake { .. }) && self.has_whole_log(message.to)
            }
            MessageType::MsgHeartbeatResponse => {
                self.is_quiescent() && self.node.raft.state != StateRole::Leader
            }
            _ => false,
        };
        if has_quiesce_flag {
            message.reject = true;
            message.index = u64::from(self.quiesce_round);
        }
    }
}
