//! The timers of a coordinator: one deadline per key, ordered by time.

use std::collections::{BTreeMap, BTreeSet};

use super::Name;
use super::api::AppendToken;

/// Identifies a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKey {
    /// The timeout of an append.
    Append(AppendToken),
    /// The end of a group's join phase.
    Join(Name),
    /// The time by which all members of a generation must have sent SyncGroup.
    Sync(Name),
    /// The session timeout of a member or of a pending member id.
    Session { group: Name, member_id: Name },
    /// The next scan for expired offsets.
    Expiry,
    /// The next part of the expiry scan over modern groups.
    ModernExpiry,
    /// The session or rebalance timeout of a member of a modern group.
    Member { group: Name, member_id: Name },
    /// The time to send or resend a request to a share coordinator.
    ShareCoordinatorRequest(i64),
    /// The timeout of a client request that is waiting for replies from share coordinators.
    Call(u64),
    /// The next refresh of a share group's partition positions.
    Positions(Name),
    /// The next step in matching subscription patterns with topic names.
    Pattern,
}

/// Deadlines by key. Scheduling a key again replaces its deadline.
pub(super) struct Timers<K = TimerKey> {
    by_key: BTreeMap<K, u64>,
    by_time: BTreeSet<(u64, K)>,
}

impl<K> Default for Timers<K> {
    fn default() -> Self {
        Self { by_key: BTreeMap::new(), by_time: BTreeSet::new() }
    }
}

impl<K: Ord + Clone> Timers<K> {
    /// Sets the deadline of `key`.
    pub(super) fn schedule(&mut self, key: K, deadline_ms: u64) {
        self.cancel(&key);
        self.by_key.insert(key.clone(), deadline_ms);
        self.by_time.insert((deadline_ms, key));
    }

    /// Sets the deadline of `key`, unless it has an earlier one.
    pub(super) fn schedule_no_later_than(&mut self, key: K, deadline_ms: u64) {
        if self.by_key.get(&key).is_none_or(|set_ms| deadline_ms < *set_ms) {
            self.schedule(key, deadline_ms);
        }
    }

    /// Removes the deadline of `key`, if there is one.
    pub(super) fn cancel(&mut self, key: &K) {
        if let Some(deadline_ms) = self.by_key.remove(key) {
            self.by_time.remove(&(deadline_ms, key.clone()));
        }
    }

    /// Removes and returns the earliest key whose deadline is not after `now_ms`.
    pub(super) fn pop_due(&mut self, now_ms: u64) -> Option<K> {
        let (deadline_ms, _) = self.by_time.first()?;
        if *deadline_ms > now_ms {
            return None;
        }
        let (_, key) = self.by_time.pop_first()?;
        self.by_key.remove(&key);
        Some(key)
    }

    /// The earliest deadline.
    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(deadline_ms, _)| *deadline_ms)
    }

    /// Whether `key` has a deadline.
    pub(super) fn is_scheduled(&self, key: &K) -> bool {
        self.by_key.contains_key(key)
    }

    /// Removes all deadlines.
    pub(super) fn clear(&mut self) {
        self.by_key.clear();
        self.by_time.clear();
    }
}
