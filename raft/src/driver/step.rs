//! Handles messages from peers, and the shard's reports on whether messages to peers could be sent.

use chronik_wal::types::{PeerId, RaftGroupId, Term};
use raft::SnapshotStatus;
use raft::eraftpb::{Message, MessageType};

use super::Driver;
use super::elections::MessageSummary;
use super::quiescence::PreStepState;
use crate::error::StepError;
use crate::guard;

impl Driver {
    /// Handles a message from a peer. A message that could crash the process or corrupt the Raft log is
    /// dropped and counted.
    ///
    /// # Errors
    /// The reason why the message was dropped. The caller needs to do nothing, except perhaps log it at debug
    /// level, because Raft tolerates lost messages.
    pub fn step(&mut self, from: PeerId, group: RaftGroupId, message: Message) -> Result<(), StepError> {
        let result = self.step_checked(from, group, message);
        match result {
            Ok(()) => self.counters.messages_stepped += 1,
            Err(StepError::UnknownGroup) => self.counters.dropped_unknown_group += 1,
            Err(StepError::Kind) => self.counters.dropped_kind += 1,
            Err(StepError::NotNow | StepError::Refused) => self.counters.dropped_refused += 1,
            Err(_) => self.counters.dropped_malformed += 1,
        }
        result
    }

    fn step_checked(&mut self, from: PeerId, group: RaftGroupId, message: Message) -> Result<(), StepError> {
        let (slot, now_ms) = (self.slot_of(group).ok_or(StepError::UnknownGroup)?, self.now_ms);
        let group = self.group_at(slot);
        // Pass the pending proposals to raft-rs first, because the guard compares the message with the end of
        // the log in raft-rs.
        group.flush_proposals();
        guard::check(group, from, &message)?;
        let summary = MessageSummary::of(&message);
        let pre_step = PreStepState::of(group, &message);
        if message.get_msg_type() == MessageType::MsgAppendResponse {
            group.backpressured_peers.retain(|peer| *peer != from);
        }
        group.expire_congestion(now_ms);
        group.on_message_under_congestion(from, &message);
        let would_repeat_probe = group.would_repeat_probe(from, &message, now_ms);
        let result = match would_repeat_probe || group.is_throttled_response(&message) {
            true => group.step_throttled_response(message),
            false => group.step(message),
        };
        let result = result.map_err(|_| StepError::Refused);
        let term = Term(group.node.raft.term);
        self.counters.term_max = self.counters.term_max.max(term);
        self.mark_dirty(slot);
        if summary.is_vote_response() {
            self.election_limit.on_response(slot);
        }
        self.update_election_after_step(slot, &summary);
        self.update_quiescence(slot, &pre_step);
        result
    }

    /// Reports that the connection to a peer is down or that messages to it were dropped. raft-rs then probes
    /// the peer before it sends more entries.
    pub fn report_unreachable(&mut self, group: RaftGroupId, peer: PeerId) {
        self.report(group, |group| group.node.report_unreachable(peer.0));
    }

    /// Reports whether a snapshot was sent. Without this report, raft-rs never sends the follower any more
    /// entries.
    pub fn report_snapshot(&mut self, group: RaftGroupId, peer: PeerId, is_sent: bool) {
        let status = if is_sent { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.report(group, |group| group.node.report_snapshot(peer.0, status));
    }

    fn report(&mut self, group: RaftGroupId, report: impl FnOnce(&mut crate::group::Group)) {
        let Some(slot) = self.slot_of(group) else { return };
        self.wake(slot);
        let group = self.group_at(slot);
        group.flush_proposals();
        report(group);
        group.seed_election_timeout();
        self.mark_dirty(slot);
    }
}
