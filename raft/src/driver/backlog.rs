//! Holds the Raft clock while a shard is behind with its work. Pure.
//!
//! Timers that run ahead of the inbox depose leaders whose messages are merely queued. Each of these elections adds
//! messages, so an overloaded cluster would never recover. The work is therefore counted in *rounds*: a round ends
//! when the shard has done all the work that was pending at its start. The metadata quorum is exempt, because its
//! messages overtake the queue.
//!
//! Invariants: the clock advances by at most one heartbeat interval per round. Every round ends, so a failed
//! leader is still replaced. A suspension and the contact with a quorum are measured in real time (rule 22).

use chronik_wal::types::RaftGroupId;
use raft::eraftpb::{Message, MessageType};

use super::Driver;

/// The work that remains of the current round.
#[derive(Clone, Copy, Debug)]
pub(super) struct BacklogRound {
    /// The ticks that have been due since the round began.
    ticks: u64,
    /// Whether the last of those ticks were left out.
    is_clock_paused: bool,
    remaining_messages: usize,
    /// The value of the visit counter at which the round's groups have been visited.
    target_visit_count: u64,
}

impl Driver {
    /// Records that a shard step has taken `handled` messages from its inbox, in which `queued` remain.
    pub fn report_inbox(&mut self, handled: usize, queued: usize) {
        if let Some(round) = &mut self.backlog_round {
            round.remaining_messages = round.remaining_messages.saturating_sub(handled).min(queued);
            if round.remaining_messages > 0
                || (self.counters.visits < round.target_visit_count && !self.dirty_slots.is_empty())
            {
                return;
            }
        }
        self.backlog_round = (queued > 0 || !self.dirty_slots.is_empty()).then(|| BacklogRound {
            ticks: 0,
            is_clock_paused: false,
            remaining_messages: queued,
            target_visit_count: self.counters.visits + self.dirty_slots.len() as u64,
        });
    }

    /// Returns whether the clock is held. Optional work should then wait for the first step of the next round.
    #[must_use]
    pub fn is_overloaded(&self) -> bool {
        self.backlog_round.is_some_and(|round| round.is_clock_paused)
    }

    /// Returns how long the oldest work has been pending at least, or 0 unless the clock is held.
    #[must_use]
    pub fn backlog_ms(&self) -> u64 {
        if self.is_overloaded() { self.round_ticks() * self.config.tick_ms } else { 0 }
    }

    /// Returns whether a message has been queued for too long to be worth handling.
    #[must_use]
    pub fn is_expired(&self, group: RaftGroupId, message: &Message) -> bool {
        let Some(round) = self.backlog_round.filter(|round| round.remaining_messages > 0) else {
            return false;
        };
        let election_timeouts = match message.get_msg_type() {
            // The leader has given up this transfer.
            MessageType::MsgTimeoutNow => 1,
            // A slow node would otherwise never catch up with the timers of faster ones.
            MessageType::MsgHeartbeat | MessageType::MsgRequestPreVote => 4,
            _ => return false,
        };
        group != RaftGroupId::METADATA && round.ticks >= election_timeouts * self.config.election_ticks as u64
    }

    pub(super) fn round_ticks(&self) -> u64 {
        self.backlog_round.map_or(0, |round| round.ticks)
    }

    /// Returns how many of the `due_ticks` ticks the current round still allows.
    pub(super) fn take_allowed_ticks(&mut self, due_ticks: u64) -> u64 {
        let Some(round) = &mut self.backlog_round else { return due_ticks };
        let allowed = (self.config.heartbeat_ticks as u64).saturating_sub(round.ticks);
        round.ticks += due_ticks;
        round.is_clock_paused = allowed == 0;
        due_ticks.min(allowed)
    }
}
