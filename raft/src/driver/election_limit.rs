//! Limits the number of concurrent elections on a shard. Pure.
//!
//! Raft's timers ignore load. Suppose that so many groups need a leader that vote responses take longer than
//! an election timeout. Every timer that fires then sends more vote requests, which delays the responses
//! further. The shard stays busy indefinitely with elections that never succeed. To prevent this, a group
//! needs a permit to start an election, and groups without a permit wait in a queue. The number of permits is
//! called the window.
//!
//! - A permit is held until the election ends, or for at most [`PERMIT_MS`]. raft-rs still counts responses
//!   that arrive later.
//! - The window starts small and grows by one with each successful election, so it doubles when a full window
//!   of elections succeeds.
//! - The window is halved when a permit expires before its election has received any response. If several
//!   concurrent elections expire in this way, the window is halved only once.
//! - New groups, and groups that are known to have lost their leader, get permits before groups whose
//!   election timer fired.
//!
//! Invariants: a group, identified by its slot in the driver, is in the queue at most once. Every queued
//! group eventually gets a permit, whether or not elections receive responses.

use std::collections::{BTreeMap, BTreeSet};

/// Maximum window. Starting this many elections takes about a millisecond.
const WINDOW_MAX: usize = 256;
/// Initial window, and the minimum window right after a peer connection is established.
const WINDOW_FIRST: usize = 64;
/// Minimum window.
const WINDOW_MIN: usize = 8;
/// Lifetime of a permit. It is a few times the duration of an election on a machine that is not overloaded,
/// and a fraction of the Raft election timeout.
pub(super) const PERMIT_MS: u64 = 100;

/// The reason why a group needs an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    /// The group's leader became unreachable, or the group is new.
    Known,
    /// The group's election timer fired.
    Timer,
}

#[derive(Clone, Copy, Debug)]
struct Candidacy {
    until_ms: u64,
    /// Number of elections started before this one.
    number: u64,
    has_response: bool,
}

/// The groups that hold an election permit and the groups that wait for one, identified by slot.
#[derive(Debug)]
pub(super) struct ElectionLimit {
    window: usize,
    /// [`PERMIT_MS`], scaled to the shard's election timeout.
    permit_ms: u64,
    candidates: BTreeMap<usize, Candidacy>,
    /// The entries of `candidates`, ordered by the expiry of their permits.
    ends: BTreeSet<(u64, usize)>,
    line: BTreeMap<(Cause, u64), usize>,
    /// The entries of `line`, indexed by slot.
    in_line: BTreeMap<usize, (Cause, u64)>,
    queued: u64,
    started: u64,
    /// Value of `started` when the window was last halved. Elections that started before then do not halve it
    /// again.
    halved_at: u64,
}

impl Default for ElectionLimit {
    fn default() -> Self {
        Self {
            window: WINDOW_FIRST,
            permit_ms: PERMIT_MS,
            candidates: BTreeMap::new(),
            ends: BTreeSet::new(),
            line: BTreeMap::new(),
            in_line: BTreeMap::new(),
            queued: 0,
            started: 0,
            halved_at: 0,
        }
    }
}

impl ElectionLimit {
    /// Creates a gate whose permits last `permit_ms`.
    pub(super) fn new(permit_ms: u64) -> Self {
        Self { permit_ms, ..Self::default() }
    }

    /// Returns whether the window has shrunk because elections get no responses. Early retries are then
    /// pointless.
    pub(crate) fn is_narrow(&self) -> bool {
        self.window < WINDOW_FIRST
    }

    /// Returns whether the group is waiting for a permit.
    pub(crate) fn is_waiting_for_permit(&self, slot: usize) -> bool {
        self.in_line.contains_key(&slot)
    }

    /// Requests a permit. If this returns false, the group is queued and is later returned by [`Self::next`].
    pub(crate) fn admit(&mut self, slot: usize, cause: Cause, now_ms: u64) -> bool {
        if self.candidates.contains_key(&slot) {
            return true;
        }
        let is_first = self.line.first_key_value().is_none_or(|((first, _), _)| *first > cause);
        if self.candidates.len() < self.window && is_first {
            self.leave_queue(slot);
            self.stand(slot, now_ms);
            return true;
        }
        if self.in_line.get(&slot).is_none_or(|(known, _)| *known > cause) {
            self.leave_queue(slot);
            self.in_line.insert(slot, (cause, self.queued));
            self.line.insert((cause, self.queued), slot);
            self.queued += 1;
        }
        false
    }

    fn leave_queue(&mut self, slot: usize) {
        if let Some(candidacy) = self.in_line.remove(&slot) {
            self.line.remove(&candidacy);
        }
    }

    fn stand(&mut self, slot: usize, now_ms: u64) {
        let candidacy =
            Candidacy { until_ms: now_ms + self.permit_ms, number: self.started, has_response: false };
        self.started += 1;
        self.candidates.insert(slot, candidacy);
        self.ends.insert((candidacy.until_ms, slot));
    }

    /// Grants a free permit to the next queued group and returns that group's slot.
    pub(crate) fn next(&mut self, now_ms: u64) -> Option<usize> {
        if self.candidates.len() >= self.window {
            return None;
        }
        let (_, slot) = self.line.pop_first()?;
        self.in_line.remove(&slot);
        self.stand(slot, now_ms);
        Some(slot)
    }

    /// Revokes the permits that have expired.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        while let Some((until_ms, slot)) = self.ends.first().copied() {
            if until_ms > now_ms {
                return;
            }
            self.ends.pop_first();
            let Some(candidacy) = self.candidates.remove(&slot) else { continue };
            if !candidacy.has_response && candidacy.number >= self.halved_at {
                self.window = (self.window / 2).max(WINDOW_MIN);
                self.halved_at = self.started;
            }
        }
    }

    /// Records that a peer has responded to this group's election.
    pub(crate) fn on_response(&mut self, slot: usize) {
        if let Some(candidacy) = self.candidates.get_mut(&slot) {
            candidacy.has_response = true;
        }
    }

    /// Records that this replica has won the election.
    pub(crate) fn won(&mut self, slot: usize) {
        self.window = (self.window + 1).min(WINDOW_MAX);
        self.forget(slot);
    }

    /// Releases the group's permit.
    pub(crate) fn ended(&mut self, slot: usize) {
        if let Some(candidacy) = self.candidates.remove(&slot) {
            self.ends.remove(&(candidacy.until_ms, slot));
        }
    }

    /// Releases the group's permit and removes it from the queue, because it no longer needs an election.
    pub(crate) fn forget(&mut self, slot: usize) {
        self.ended(slot);
        self.leave_queue(slot);
    }

    /// Restores at least the initial window after a peer connection is established, because earlier
    /// unanswered elections are no longer relevant.
    pub(crate) fn link_up(&mut self) {
        self.window = self.window.max(WINDOW_FIRST);
    }

    /// Returns the next time at which a queued group may be admitted.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        (!self.in_line.is_empty()).then(|| self.ends.first().map_or(0, |(until_ms, _)| *until_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests permits for these slots and returns how many were granted.
    fn admit(gate: &mut ElectionLimit, slots: std::ops::Range<usize>, now_ms: u64) -> usize {
        slots.filter(|slot| gate.admit(*slot, Cause::Timer, now_ms)).count()
    }

    fn next(gate: &mut ElectionLimit, now_ms: u64) -> Vec<usize> {
        std::iter::from_fn(|| gate.next(now_ms)).collect()
    }

    #[test]
    fn the_window_doubles_with_each_round_that_succeeds() {
        let mut gate = ElectionLimit::default();
        assert_eq!(admit(&mut gate, 0..1_000, 0), WINDOW_FIRST);
        assert_eq!(next(&mut gate, 1), [], "no free permits");
        let mut standing: Vec<usize> = (0..WINDOW_FIRST).collect();
        for expected in [128, 256, 256] {
            standing.iter().for_each(|slot| gate.won(*slot));
            standing = next(&mut gate, 2);
            assert_eq!(standing.len(), expected);
        }
        assert!(!gate.is_narrow());
    }

    #[test]
    fn unanswered_elections_shrink_the_window_but_all_groups_are_admitted() {
        let mut gate = ElectionLimit::default();
        let mut admitted = admit(&mut gate, 0..1_000, 0);
        let mut now_ms = 0;
        let mut widths = Vec::new();
        while admitted < 1_000 {
            now_ms += PERMIT_MS;
            gate.expire(now_ms);
            let more = next(&mut gate, now_ms).len();
            widths.push(more);
            admitted += more;
            assert!(now_ms < 100_000, "only {admitted} of 1,000 groups got a permit");
        }
        assert_eq!(widths[..5], [32, 16, WINDOW_MIN, WINDOW_MIN, WINDOW_MIN]);
        assert!(gate.is_narrow());
        gate.link_up();
        assert!(!gate.is_narrow());
    }

    #[test]
    fn answered_elections_do_not_shrink_the_window_on_expiry() {
        let mut gate = ElectionLimit::default();
        assert_eq!(admit(&mut gate, 0..100, 0), WINDOW_FIRST);
        (0..WINDOW_FIRST).for_each(|slot| gate.on_response(slot));
        gate.expire(PERMIT_MS);
        assert!(!gate.is_narrow());
        assert_eq!(next(&mut gate, PERMIT_MS).len(), 100 - WINDOW_FIRST);
    }

    #[test]
    fn concurrent_unanswered_elections_halve_the_window_once() {
        let mut gate = ElectionLimit::default();
        (0..10).for_each(|slot| assert!(gate.admit(slot, Cause::Timer, slot as u64)));
        (PERMIT_MS..PERMIT_MS + 10).for_each(|now_ms| gate.expire(now_ms));
        assert_eq!(gate.window, WINDOW_FIRST / 2);
    }

    #[test]
    fn known_leader_losses_go_first_and_no_group_is_queued_twice() {
        let mut gate = ElectionLimit::default();
        admit(&mut gate, 0..WINDOW_FIRST, 0);
        for _ in 0..2 {
            assert!(!gate.admit(100, Cause::Timer, 1));
            assert!(!gate.admit(101, Cause::Timer, 1));
            assert!(!gate.admit(102, Cause::Known, 1));
        }
        assert_eq!(gate.due_ms(), Some(PERMIT_MS));
        gate.forget(101);
        (0..3).for_each(|slot| gate.forget(slot));
        assert_eq!(next(&mut gate, 1), [102, 100]);
        assert_eq!(gate.due_ms(), None);
        assert!(gate.admit(102, Cause::Timer, 1), "the group already holds a permit");
    }
}
