//! The deadlines of a coordinator: one per key, the earliest at hand.

use std::collections::{BTreeMap, BTreeSet};

use super::Name;
use super::api::AppendToken;

/// What a deadline is for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TimerKey {
    /// The time by which an append must be answered.
    Append(AppendToken),
    /// The end of a group's join phase.
    Join(Name),
    /// The time by which all members of a generation must have synced.
    Sync(Name),
    /// The session of a member, or of a member id handed out and not yet used.
    Session { group: Name, member_id: Name },
    /// The next search for expired offsets.
    Expiry,
    /// The next part of that search among modern groups.
    ModernExpiry,
    /// A member of a modern group may have run out of time.
    Member { group: Name, member_id: Name },
    /// A question to a share coordinator is to be sent.
    Errand(i64),
    /// The time by which a call that waits for such questions is answered.
    Call(u64),
    /// A share group asks where it stands.
    Positions(Name),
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
    pub(super) fn schedule_by(&mut self, key: K, deadline_ms: u64) {
        if self.by_key.get(&key).is_none_or(|set_ms| deadline_ms < *set_ms) {
            self.schedule(key, deadline_ms);
        }
    }

    /// Forgets the deadline of `key`, if there is one.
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

    /// Forgets all deadlines.
    pub(super) fn clear(&mut self) {
        self.by_key.clear();
        self.by_time.clear();
    }
}
