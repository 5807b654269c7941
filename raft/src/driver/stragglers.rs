//! Heartbeats from quiescent leaders to their *stragglers*: reachable members that have not accepted the offer to
//! quiesce, because they lag, are slow, or have just reconnected.
//!
//! Invariants: a straggler causes no messages to the other members. The number of these heartbeats per interval is
//! bounded for the whole shard, and exceeds its minimum only while stragglers are catching up.

use std::collections::BTreeSet;

use chronik_wal::types::{PeerId, RaftGroupId};
use raft::StateRole;

use super::Driver;

/// Number of groups that send heartbeats to their stragglers in one heartbeat interval.
const GROUPS_PER_INTERVAL_MIN: usize = 128;
const GROUPS_PER_INTERVAL_MAX: usize = 2_048;

/// The quiescent leaders that have stragglers.
#[derive(Debug, Default)]
pub(super) struct Stragglers {
    pub(super) slots: BTreeSet<usize>,
    /// The slot at which the round robin continues.
    next_slot: usize,
    elapsed_ticks: u64,
    /// Number of stragglers that have caught up in this interval.
    pub(super) caught_up_count: usize,
}

impl Driver {
    /// Records that the connection *from* a peer's node is down, so a quiescent group can no longer assume that
    /// the peer has nothing to say. The connection to that node may still be up.
    pub fn on_incoming_link_down(&mut self, group: RaftGroupId, peer: PeerId) {
        let Some(slot) = self.slot_of(group) else { return };
        self.group_at(slot).stop_awaiting(peer);
        let raft = &self.group_at(slot).node.raft;
        if raft.state == StateRole::Leader {
            self.set_straggler(slot, peer, true);
        } else if raft.leader_id == peer.0 {
            self.wake(slot);
        }
    }

    /// Records whether a leader must contact a member. Wakes the group unless the other members form a quorum.
    pub(super) fn set_straggler(&mut self, slot: usize, peer: PeerId, is_straggler: bool) {
        let group = self.group_at(slot);
        group.stragglers.retain(|other| *other != peer);
        if is_straggler && !group.is_unreachable(peer) && group.node.raft.prs().get(peer.0).is_some() {
            group.stragglers.push(peer);
        }
        let is_quiescent = |id| !group.is_unreachable(PeerId(id)) && !group.stragglers.contains(&PeerId(id));
        if !group.is_quiescent() || !group.is_quorum(is_quiescent) {
            self.wake(slot);
        } else if group.stragglers.is_empty() {
            self.stragglers.slots.remove(&slot);
        } else {
            self.stragglers.slots.insert(slot);
        }
    }

    /// Sends the heartbeats that are due after `ticks` more ticks.
    pub(super) fn send_straggler_heartbeats(&mut self, ticks: u64) {
        let Stragglers { slots, next_slot: next, elapsed_ticks, caught_up_count: caught_up } =
            &mut self.stragglers;
        *elapsed_ticks += ticks;
        if *elapsed_ticks < self.config.heartbeat_ticks as u64 {
            return;
        }
        let count = (GROUPS_PER_INTERVAL_MIN + 2 * *caught_up).min(GROUPS_PER_INTERVAL_MAX);
        let due_slots: Vec<usize> =
            slots.range(*next..).chain(slots.range(..*next)).take(count).copied().collect();
        (*next, *elapsed_ticks, *caught_up) = (due_slots.last().map_or(0, |slot| slot + 1), 0, 0);
        for slot in due_slots {
            match self.group_at(slot).is_idle_leader() {
                true => self.group_at(slot).send_to_stragglers(),
                // A straggler needs a snapshot, whose retries depend on ticks.
                false => self.wake(slot),
            }
            self.mark_dirty(slot);
        }
    }
}
