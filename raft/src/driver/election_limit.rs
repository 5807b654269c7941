//! Limits the number of concurrent elections on a shard. Pure.
//!
//! Raft's timers ignore load. Suppose that so many groups need a leader that vote responses take longer than
//! an election timeout. Every timer that fires then sends more vote requests, which delays the responses
//! further. The shard stays busy indefinitely with elections that never succeed. To prevent this, a group
//! needs a permit to start an election, and groups without a permit wait in a queue. The number of permits is
//! called the window.
//!
//! - A permit is held until the election ends, or for at most [`PERMIT_LIFETIME_MS`]. raft-rs still counts responses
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
const WINDOW_INITIAL: usize = 64;
/// Minimum window.
const WINDOW_MIN: usize = 8;
/// Lifetime of a permit. It is a few times the duration of an election on a machine that is not overloaded,
/// and a fraction of the Raft election timeout.
pub(super) const PERMIT_LIFETIME_MS: u64 = 100;

/// The reason why a group needs an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ElectionCause {
    /// The group's leader became unreachable, or the group is new.
    NoLeader,
    /// The group's election timer fired.
    Timer,
}

#[derive(Clone, Copy, Debug)]
struct ElectionPermit {
    expires_at_ms: u64,
    /// Number of elections started before this one.
    number: u64,
    has_response: bool,
}

/// The groups that hold an election permit and the groups that wait for one, identified by slot.
#[derive(Debug)]
pub(super) struct ElectionLimit {
    window: usize,
    /// [`PERMIT_LIFETIME_MS`], scaled to the shard's election timeout.
    permit_lifetime_ms: u64,
    permits: BTreeMap<usize, ElectionPermit>,
    /// The entries of `permits`, ordered by the expiry of their permits.
    expiries: BTreeSet<(u64, usize)>,
    queue: BTreeMap<(ElectionCause, u64), usize>,
    /// The entries of `queue`, indexed by slot.
    queue_keys: BTreeMap<usize, (ElectionCause, u64)>,
    next_queue_sequence: u64,
    started_count: u64,
    /// Value of `started_count` when the window was last halved. Elections that started before then do not halve it
    /// again.
    started_count_at_halving: u64,
}

impl Default for ElectionLimit {
    fn default() -> Self {
        Self {
            window: WINDOW_INITIAL,
            permit_lifetime_ms: PERMIT_LIFETIME_MS,
            permits: BTreeMap::new(),
            expiries: BTreeSet::new(),
            queue: BTreeMap::new(),
            queue_keys: BTreeMap::new(),
            next_queue_sequence: 0,
            started_count: 0,
            started_count_at_halving: 0,
        }
    }
}

impl ElectionLimit {
    /// Creates a limit whose permits last `permit_lifetime_ms`.
    pub(super) fn new(permit_ms: u64) -> Self {
        Self { permit_lifetime_ms: permit_ms, ..Self::default() }
    }

    /// Returns whether the window has shrunk because elections get no responses. Early retries are then
    /// pointless.
    pub(crate) fn is_window_reduced(&self) -> bool {
        self.window < WINDOW_INITIAL
    }

    /// Returns whether the group is waiting for a permit.
    pub(crate) fn is_waiting_for_permit(&self, slot: usize) -> bool {
        self.queue_keys.contains_key(&slot)
    }

    /// Requests a permit. If this returns false, the group is queued and is later returned by [`Self::grant_next_permit`].
    pub(crate) fn acquire_or_enqueue(&mut self, slot: usize, cause: ElectionCause, now_ms: u64) -> bool {
        if self.permits.contains_key(&slot) {
            return true;
        }
        let is_first = self.queue.first_key_value().is_none_or(|((first, _), _)| *first > cause);
        if self.permits.len() < self.window && is_first {
            self.leave_queue(slot);
            self.grant_permit(slot, now_ms);
            return true;
        }
        if self.queue_keys.get(&slot).is_none_or(|(queued_cause, _)| *queued_cause > cause) {
            self.leave_queue(slot);
            self.queue_keys.insert(slot, (cause, self.next_queue_sequence));
            self.queue.insert((cause, self.next_queue_sequence), slot);
            self.next_queue_sequence += 1;
        }
        false
    }

    fn leave_queue(&mut self, slot: usize) {
        if let Some(queue_key) = self.queue_keys.remove(&slot) {
            self.queue.remove(&queue_key);
        }
    }

    fn grant_permit(&mut self, slot: usize, now_ms: u64) {
        let permit = ElectionPermit {
            expires_at_ms: now_ms + self.permit_lifetime_ms,
            number: self.started_count,
            has_response: false,
        };
        self.started_count += 1;
        self.permits.insert(slot, permit);
        self.expiries.insert((permit.expires_at_ms, slot));
    }

    /// Grants a free permit to the next queued group and returns that group's slot.
    pub(crate) fn grant_next_permit(&mut self, now_ms: u64) -> Option<usize> {
        if self.permits.len() >= self.window {
            return None;
        }
        let (_, slot) = self.queue.pop_first()?;
        self.queue_keys.remove(&slot);
        self.grant_permit(slot, now_ms);
        Some(slot)
    }

    /// Revokes the permits that have expired.
    pub(crate) fn expire_permits(&mut self, now_ms: u64) {
        while let Some((expires_at_ms, slot)) = self.expiries.first().copied() {
            if expires_at_ms > now_ms {
                return;
            }
            self.expiries.pop_first();
            let Some(permit) = self.permits.remove(&slot) else { continue };
            if !permit.has_response && permit.number >= self.started_count_at_halving {
                self.window = (self.window / 2).max(WINDOW_MIN);
                self.started_count_at_halving = self.started_count;
            }
        }
    }

    /// Records that a peer has responded to this group's election.
    pub(crate) fn on_response(&mut self, slot: usize) {
        if let Some(permit) = self.permits.get_mut(&slot) {
            permit.has_response = true;
        }
    }

    /// Records that this replica has won the election.
    pub(crate) fn on_election_won(&mut self, slot: usize) {
        self.window = (self.window + 1).min(WINDOW_MAX);
        self.cancel(slot);
    }

    /// Releases the group's permit.
    pub(crate) fn release_permit(&mut self, slot: usize) {
        if let Some(permit) = self.permits.remove(&slot) {
            self.expiries.remove(&(permit.expires_at_ms, slot));
        }
    }

    /// Releases the group's permit and removes it from the queue, because it no longer needs an election.
    pub(crate) fn cancel(&mut self, slot: usize) {
        self.release_permit(slot);
        self.leave_queue(slot);
    }

    /// Restores at least the initial window after a peer connection is established, because earlier
    /// unanswered elections are no longer relevant.
    pub(crate) fn on_peer_connected(&mut self) {
        self.window = self.window.max(WINDOW_INITIAL);
    }

    /// Returns the next time at which a queued group may be admitted.
    pub(crate) fn next_grant_ms(&self) -> Option<u64> {
        (!self.queue_keys.is_empty())
            .then(|| self.expiries.first().map_or(0, |(expires_at_ms, _)| *expires_at_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests permits for these slots and returns how many were granted.
    fn request_permits(limit: &mut ElectionLimit, slots: std::ops::Range<usize>, now_ms: u64) -> usize {
        slots.filter(|slot| limit.acquire_or_enqueue(*slot, ElectionCause::Timer, now_ms)).count()
    }

    fn grant_queued_permits(limit: &mut ElectionLimit, now_ms: u64) -> Vec<usize> {
        std::iter::from_fn(|| limit.grant_next_permit(now_ms)).collect()
    }

    #[test]
    fn the_window_doubles_with_each_round_that_succeeds() {
        let mut limit = ElectionLimit::default();
        assert_eq!(request_permits(&mut limit, 0..1_000, 0), WINDOW_INITIAL);
        assert_eq!(grant_queued_permits(&mut limit, 1), [], "no free permits");
        let mut campaigning: Vec<usize> = (0..WINDOW_INITIAL).collect();
        for expected in [128, 256, 256] {
            campaigning.iter().for_each(|slot| limit.on_election_won(*slot));
            campaigning = grant_queued_permits(&mut limit, 2);
            assert_eq!(campaigning.len(), expected);
        }
        assert!(!limit.is_window_reduced());
    }

    #[test]
    fn elections_without_responses_shrink_the_window_but_all_groups_are_admitted() {
        let mut limit = ElectionLimit::default();
        let mut admitted = request_permits(&mut limit, 0..1_000, 0);
        let mut now_ms = 0;
        let mut window_sizes = Vec::new();
        while admitted < 1_000 {
            now_ms += PERMIT_LIFETIME_MS;
            limit.expire_permits(now_ms);
            let granted_count = grant_queued_permits(&mut limit, now_ms).len();
            window_sizes.push(granted_count);
            admitted += granted_count;
            assert!(now_ms < 100_000, "only {admitted} of 1,000 groups got a permit");
        }
        assert_eq!(window_sizes[..5], [32, 16, WINDOW_MIN, WINDOW_MIN, WINDOW_MIN]);
        assert!(limit.is_window_reduced());
        limit.on_peer_connected();
        assert!(!limit.is_window_reduced());
    }

    #[test]
    fn elections_with_responses_do_not_shrink_the_window_on_expiry() {
        let mut limit = ElectionLimit::default();
        assert_eq!(request_permits(&mut limit, 0..100, 0), WINDOW_INITIAL);
        (0..WINDOW_INITIAL).for_each(|slot| limit.on_response(slot));
        limit.expire_permits(PERMIT_LIFETIME_MS);
        assert!(!limit.is_window_reduced());
        assert_eq!(grant_queued_permits(&mut limit, PERMIT_LIFETIME_MS).len(), 100 - WINDOW_INITIAL);
    }

    #[test]
    fn concurrent_elections_without_responses_halve_the_window_once() {
        let mut limit = ElectionLimit::default();
        (0..10).for_each(|slot| assert!(limit.acquire_or_enqueue(slot, ElectionCause::Timer, slot as u64)));
        (PERMIT_LIFETIME_MS..PERMIT_LIFETIME_MS + 10).for_each(|now_ms| limit.expire_permits(now_ms));
        assert_eq!(limit.window, WINDOW_INITIAL / 2);
    }

    #[test]
    fn known_leader_losses_go_first_and_no_group_is_queued_twice() {
        let mut limit = ElectionLimit::default();
        request_permits(&mut limit, 0..WINDOW_INITIAL, 0);
        for _ in 0..2 {
            assert!(!limit.acquire_or_enqueue(100, ElectionCause::Timer, 1));
            assert!(!limit.acquire_or_enqueue(101, ElectionCause::Timer, 1));
            assert!(!limit.acquire_or_enqueue(102, ElectionCause::NoLeader, 1));
        }
        assert_eq!(limit.next_grant_ms(), Some(PERMIT_LIFETIME_MS));
        limit.cancel(101);
        (0..3).for_each(|slot| limit.cancel(slot));
        assert_eq!(grant_queued_permits(&mut limit, 1), [102, 100]);
        assert_eq!(limit.next_grant_ms(), None);
        assert!(limit.acquire_or_enqueue(102, ElectionCause::Timer, 1), "the group already holds a permit");
    }
}
