//! How a partition tells consumers that it has changed, so that a fetch visits no idle partition.
//!
//! The partition's shard owns its [`Watchers`], and shares each consumer's [`ChangeNotifications`] with that consumer's shard.
//! Invariant: a change marks a registered consumer once, and unregisters it.

use std::collections::BTreeSet;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Weak};

use chronik_wal::types::RaftGroupId;
use crossbeam::queue::{ArrayQueue, SegQueue};

use super::request::Call;

/// The partitions of one consumer that have changed. Any shard may add to them.
#[derive(Debug)]
pub struct ChangeNotifications {
    changed: SegQueue<RaftGroupId>,
    /// The part of a fetch that the next mark completes.
    waiter: ArrayQueue<Call>,
}

impl Default for ChangeNotifications {
    fn default() -> Self {
        Self { changed: SegQueue::new(), waiter: ArrayQueue::new(1) }
    }
}

impl ChangeNotifications {
    /// Takes the next marked partition.
    pub fn take_changed(&self) -> Option<RaftGroupId> {
        self.changed.pop()
    }

    /// Lets the next mark complete `call`. Returns false if there is a mark already.
    pub fn wait(&self, call: Call) -> bool {
        self.waiter.force_push(call);
        // ORDER: with the fence in `Watchers::notify_all`, either this side sees the mark or that side sees the waiter.
        fence(Ordering::SeqCst);
        self.changed.is_empty()
    }

    /// Withdraws the call that waits for the next mark.
    pub fn stop_waiting(&self) {
        self.waiter.pop();
    }
}

/// Number of watchers that are found by a scan, which needs no allocation.
const LINEAR_SCAN_MAX: usize = 32;

/// The consumers that have read a partition since it last changed.
#[derive(Debug, Default)]
pub struct Watchers {
    list: Vec<Weak<ChangeNotifications>>,
    /// The addresses of the watchers after the first [`LINEAR_SCAN_MAX`]. Never iterated, because they differ between runs.
    overflow_addresses: BTreeSet<usize>,
}

impl Watchers {
    /// Returns whether no consumer is registered.
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Registers a consumer for the next change, unless it is registered already.
    pub fn register(&mut self, notifications: &Arc<ChangeNotifications>) {
        let address = Arc::as_ptr(notifications).addr();
        let address_of = |watcher: &Weak<ChangeNotifications>| watcher.as_ptr().addr();
        if self.list.iter().take(LINEAR_SCAN_MAX).any(|watcher| address_of(watcher) == address)
            || self.overflow_addresses.contains(&address)
        {
            return;
        }
        // A consumer leaves without notice, so departed ones are dropped before the list grows.
        if self.list.len() == self.list.capacity() {
            self.list.retain(|watcher| watcher.strong_count() > 0);
            self.list.reserve(self.list.len());
            self.overflow_addresses = self.list.iter().skip(LINEAR_SCAN_MAX).map(address_of).collect();
        }
        if self.list.len() >= LINEAR_SCAN_MAX {
            self.overflow_addresses.insert(address);
        }
        self.list.push(Arc::downgrade(notifications));
    }

    /// Marks and unregisters all watchers, and adds the fetches that wait for a mark to `woken`.
    pub fn notify_all(&mut self, group: RaftGroupId, woken: &mut Vec<Call>) {
        self.overflow_addresses.clear();
        for notifications in self.list.drain(..).filter_map(|notifications| notifications.upgrade()) {
            notifications.changed.push(group);
            fence(Ordering::SeqCst);
            woken.extend(notifications.waiter.pop());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_partition_keeps_no_dropped_or_duplicate_watchers() {
        let (long_lived, mut watchers) = (Arc::<ChangeNotifications>::default(), Watchers::default());
        for _ in 0..1_000 {
            watchers.register(&long_lived);
            watchers.register(&Arc::<ChangeNotifications>::default());
        }
        assert!(watchers.list.len() <= 4);
        watchers.notify_all(RaftGroupId(1), &mut Vec::new());
        assert_eq!(long_lived.changed.len(), 1);
    }

    #[test]
    fn each_of_many_watchers_is_notified_once_while_others_register_and_drop() {
        let mut watchers = Watchers::default();
        let long_lived: Vec<_> = (0..200).map(|_| Arc::<ChangeNotifications>::default()).collect();
        for round in 1..=2 {
            for notifications in long_lived.iter().cycle().take(5_000) {
                watchers.register(&Arc::<ChangeNotifications>::default());
                watchers.register(notifications);
            }
            assert!(watchers.list.len() <= 4 * long_lived.len());
            watchers.notify_all(RaftGroupId(1), &mut Vec::new());
            assert!(long_lived.iter().all(|notifications| notifications.changed.len() == round));
        }
    }
}
