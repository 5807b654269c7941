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
use super::election_limit::ElectionCause;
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
        let previous_tick_ms = *self.last_tick_ms.get_or_insert(now_ms);
        let due_ticks = now_ms.saturating_sub(previous_tick_ms) / self.config.tick_ms;
        let newly_woken = std::mem::take(&mut self.newly_woken_slots);
        self.now_ms = self.now_ms.max(now_ms);
        if due_ticks > 0 {
            self.last_tick_ms = Some(previous_tick_ms + due_ticks * self.config.tick_ms);
            let timeout_ticks = self.config.election_ticks as u64;
            let allowed_ticks = self.take_allowed_ticks(due_ticks);
            if due_ticks.max(self.round_ticks()) >= timeout_ticks {
                self.ignore_responses_until_ms = now_ms + timeout_ticks * self.config.tick_ms;
            }
            let ticks =
                if due_ticks >= PAUSE_ELECTION_TIMEOUTS * timeout_ticks { due_ticks } else { allowed_ticks };
            if ticks > 0 {
                let awake: Vec<usize> = self.awake_slots.difference(&newly_woken).copied().collect();
                awake.into_iter().for_each(|slot| self.tick_group(slot, ticks));
                self.send_straggler_heartbeats(ticks);
            } else if let Some(slot) = self.slot_of(RaftGroupId::METADATA)
                && self.awake_slots.contains(&slot)
                && !newly_woken.contains(&slot)
            {
                self.tick_group(slot, due_ticks);
            }
        }
        if !self.is_overloaded() {
            self.start_due_elections();
        }
    }

    fn tick_group(&mut self, slot: usize, due_ticks: u64) {
        let due_ticks = self.ticks_under_congestion(slot, due_ticks);
        if due_ticks == 0 {
            return;
        }
        let tick_count = self.ticks_for_group(slot, due_ticks);
        if self.advance_timer_only(slot, tick_count) {
            return;
        }
        let quiesce_after_ticks = self.config.rest_ticks;
        let group = self.group_at(slot);
        let mut ticks_done = 0;
        for _ in 0..tick_count {
            if !group.tick() {
                break;
            }
            ticks_done += 1;
        }
        if ticks_done > 0 {
            group.consider_quiescing(quiesce_after_ticks);
        }
        let has_work = group.node.has_ready();
        self.counters.group_ticks += ticks_done;
        if has_work {
            self.mark_dirty(slot);
        }
    }

    /// Handles the ticks of a follower or candidate without calling raft-rs, where possible, and returns true
    /// if it did. That is possible if the ticks only advance the election timer, or if the timer fires but
    /// the election has to wait for a permit (`election_limit.rs`).
    fn advance_timer_only(&mut self, slot: usize, tick_count: u64) -> bool {
        let group = self.group_at(slot);
        if group.node.raft.state == StateRole::Leader || !group.is_recovered() {
            return false;
        }
        if group.is_election_timer_expired() && self.election_limit.is_waiting_for_permit(slot) {
            return true;
        }
        let group = self.group_at(slot);
        let tick_count = usize::try_from(tick_count).unwrap_or(usize::MAX);
        let elapsed = group.node.raft.election_elapsed.saturating_add(tick_count);
        if elapsed < group.node.raft.randomized_election_timeout() {
            // This has the same effect as a raft-rs tick but is cheaper, which matters when thousands of
            // groups wait for a leader.
            group.node.raft.election_elapsed = elapsed;
            group.quiescence = Quiescence::AWAKE;
            self.counters.group_ticks += tick_count as u64;
            return true;
        }
        if group.id == RaftGroupId::METADATA && !group.node.raft.promotable() {
            group.look_for_leader();
            self.mark_dirty(slot);
            return true;
        }
        if !group.is_electable() {
            return false;
        }
        !self.try_acquire_election_permit(slot, ElectionCause::Timer)
    }

    /// Returns how many of the due ticks the group gets.
    fn ticks_for_group(&mut self, slot: usize, due_ticks: u64) -> u64 {
        let timeout_ticks = self.config.election_ticks as u64;
        let heartbeat_margin_ticks = 2 * self.config.heartbeat_ticks as u64;
        let raft = &self.group_at(slot).node.raft;
        let elapsed = raft.election_elapsed as u64;
        let catch_up_ticks_max = if raft.state != StateRole::Leader {
            (raft.randomized_election_timeout() as u64).saturating_sub(elapsed + 1)
        } else if due_ticks >= PAUSE_ELECTION_TIMEOUTS * timeout_ticks {
            CATCH_UP_ELECTION_TIMEOUTS * timeout_ticks
        } else {
            // Stop short of the next quorum check, so that the followers have time to respond to the
            // heartbeat that the replayed ticks send.
            timeout_ticks.saturating_sub(elapsed + heartbeat_margin_ticks)
        };
        due_ticks.min(catch_up_ticks_max.max(1))
    }

    /// Returns the time at which [`Driver::tick`] should next be called, or `None` if no group is ticking and
    /// no election is pending.
    #[must_use]
    pub fn next_wake_ms(&self) -> Option<u64> {
        let election = self.scheduled_elections.first().map(|(due_ms, _)| *due_ms);
        let tick = self
            .last_tick_ms
            .filter(|_| !self.awake_slots.is_empty() || !self.stragglers.slots.is_empty())
            .map(|last| last + self.config.tick_ms);
        [election, tick, self.election_limit.next_grant_ms()].into_iter().flatten().min()
    }
}
