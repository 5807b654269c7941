//! The Raft clock. All groups tick, except quiescent groups and groups with no other member. Elections of
//! groups that lost their leader also start here.
//!
//! **Missed ticks** are replayed. Their effect depends on the length of the gap:
//! - *Shorter than the longest election timeout* (twice the base timeout): the shard was busy, and the
//!   messages that it missed may be in its inbox or in transit. Replayed ticks alone therefore neither make a
//!   follower start an election nor make a leader check its quorum. The next regular tick may do so, after
//!   the inbox has been processed (`backlog.rs`). In the meantime, the shard delays client responses that require contact
//!   with the quorum ([`Driver::has_quorum_contact`]).
//! - *Longer*: the process or the machine was suspended, and another replica has probably become leader.
//!   Leaders step down before they serve any request (rule 22).
//!
//! A group that was woken since the last clock update gets no ticks for the time before it woke. A leader
//! that was quiescent during a pause cannot distinguish the pause from idleness. This is safe, because that
//! leader has no recent contact with its quorum, and so sends no client response that requires such contact.

use chronik_wal::types::RaftGroupId;
use raft::StateRole;

use super::Driver;
use super::election_limit::Cause;
use crate::group::quiescence::Quiescence;

/// Maximum length of a gap for which ticks are replayed, in election timeouts. A leader steps down after two
/// election timeouts without its quorum, so replaying more ticks would only add work.
const CATCH_UP_ELECTION_TIMEOUTS: u64 = 3;

/// Minimum gap, in election timeouts, that counts as a suspension and not as a busy shard. After such a gap,
/// the election timer of every follower has expired.
const PAUSE_ELECTION_TIMEOUTS: u64 = 2;

impl Driver {
    /// Advances the clock to `now_ms` (CLOCK_BOOTTIME, which keeps running while the machine sleeps). Missed
    /// ticks are replayed immediately, before any request is served, so that a leader that was suspended
    /// steps down (core/docs/safety.md, rule 22). The first call only sets the clock.
    pub fn tick(&mut self, now_ms: u64) {
        let last = *self.last_tick_ms.get_or_insert(now_ms);
        let due = now_ms.saturating_sub(last) / self.config.tick_ms;
        let fresh = std::mem::take(&mut self.newly_woken);
        self.now_ms = self.now_ms.max(now_ms);
        if due > 0 {
            self.last_tick_ms = Some(last + due * self.config.tick_ms);
            let timeout = self.config.election_ticks as u64;
            let allowed = self.allowed_ticks(due);
            if due.max(self.round_ticks()) >= timeout {
                self.trust_responses_from_ms = now_ms + timeout * self.config.tick_ms;
            }
            let ticks = if due >= PAUSE_ELECTION_TIMEOUTS * timeout { due } else { allowed };
            if ticks > 0 {
                let awake: Vec<usize> = self.awake.difference(&fresh).copied().collect();
                awake.into_iter().for_each(|slot| self.tick_group(slot, ticks));
                self.contact_stragglers(ticks);
            } else if let Some(slot) = self.slot_of(RaftGroupId::METADATA)
                && self.awake.contains(&slot)
                && !fresh.contains(&slot)
            {
                self.tick_group(slot, due);
            }
        }
        if !self.is_overloaded() {
            self.start_due_elections();
        }
    }

    fn tick_group(&mut self, slot: usize, due: u64) {
        let rounds = self.ticks_for_group(slot, due);
        if self.advance_timer_only(slot, rounds) {
            return;
        }
        let quiesce_after_ticks = self.config.rest_ticks;
        let group = self.group_at(slot);
        let mut ticked = 0;
        for _ in 0..rounds {
            if !group.tick() {
                break;
            }
            ticked += 1;
        }
        if ticked > 0 {
            group.consider_quiescing(quiesce_after_ticks);
        }
        let has_work = group.node.has_ready();
        self.counters.group_ticks += ticked;
        if has_work {
            self.mark_dirty(slot);
        }
    }

    /// Handles the ticks of a follower or candidate without calling raft-rs, where possible, and returns true
    /// if it did. That is possible if the ticks only advance the election timer, or if the timer fires but
    /// the election has to wait for a permit (`election_limit.rs`).
    fn advance_timer_only(&mut self, slot: usize, rounds: u64) -> bool {
        let group = self.group_at(slot);
        if group.node.raft.state == StateRole::Leader || !group.may_elect() {
            return false;
        }
        if group.is_timer_held() && self.election_limit.is_waiting_for_permit(slot) {
            return true;
        }
        let group = self.group_at(slot);
        let rounds = usize::try_from(rounds).unwrap_or(usize::MAX);
        let elapsed = group.node.raft.election_elapsed.saturating_add(rounds);
        if elapsed < group.node.raft.randomized_election_timeout() {
            // This has the same effect as a raft-rs tick but is cheaper, which matters when thousands of
            // groups wait for a leader.
            group.node.raft.election_elapsed = elapsed;
            group.quiescence = Quiescence::AWAKE;
            self.counters.group_ticks += rounds as u64;
            return true;
        }
        if !group.is_electable() {
            return false;
        }
        !self.is_admitted(slot, Cause::Timer)
    }

    /// Returns how many of the due ticks the group gets.
    fn ticks_for_group(&mut self, slot: usize, due: u64) -> u64 {
        let timeout = self.config.election_ticks as u64;
        let heartbeats = 2 * self.config.heartbeat_ticks as u64;
        let raft = &self.group_at(slot).node.raft;
        let elapsed = raft.election_elapsed as u64;
        let catch_up_ticks_max = if raft.state != StateRole::Leader {
            (raft.randomized_election_timeout() as u64).saturating_sub(elapsed + 1)
        } else if due >= PAUSE_ELECTION_TIMEOUTS * timeout {
            CATCH_UP_ELECTION_TIMEOUTS * timeout
        } else {
            // Stop short of the next quorum check, so that the followers have time to respond to the
            // heartbeat that the replayed ticks send.
            timeout.saturating_sub(elapsed + heartbeats)
        };
        due.min(catch_up_ticks_max.max(1))
    }

    /// Returns the time at which [`Driver::tick`] should next be called, or `None` if no group is ticking and
    /// no election is pending.
    #[must_use]
    pub fn next_wake_ms(&self) -> Option<u64> {
        let election = self.elections.first().map(|(due_ms, _)| *due_ms);
        let tick = self
            .last_tick_ms
            .filter(|_| !self.awake.is_empty() || !self.stragglers.slots.is_empty())
            .map(|last| last + self.config.tick_ms);
        [election, tick, self.election_limit.due_ms()].into_iter().flatten().min()
    }
}
