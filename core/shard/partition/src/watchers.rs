//! How a partition tells consumers that it has changed, so that a fetch visits no idle partition.
//!
//! The partition's shard owns its [`Watchers`], and shares each consumer's [`ChangeNotifications`] with that consumer's shard.
//! Invariant: a change marks a registered consumer once, and unregisters it. Only a mark that carries the new batches leaves it
//! registered, a limited number of times.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use chronik_wal::types::{KafkaOffset, RaftGroupId, Term};
use crossbeam::queue::{ArrayQueue, SegQueue};

use super::request::Call;

/// Limit of the batches in a consumer's marks. They stay in memory until it fetches again.
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// Number of marks with batches for one registration. A consumer does not say when it has lost interest in a partition.
const HANDOVERS_MAX: u8 = 64;

/// The batches that were committed to a partition in one step, shared by all its watchers. Internal.
#[doc(hidden)]
#[derive(Debug)]
pub struct Appended {
    /// The leader's term.
    pub term: Term,
    /// The offset of the first batch.
    pub from: KafkaOffset,
    /// The offset after the last one, which is the high watermark and the last stable offset.
    pub end: KafkaOffset,
    /// The log start offset.
    pub log_start: KafkaOffset,
    /// The batches, uncopied.
    pub batches: Vec<Bytes>,
    /// Their size.
    pub bytes: usize,
    /// Where consumers count what they have delivered, for the partition's load.
    pub delivered_bytes: Arc<AtomicU64>,
    /// The total of the shard, which includes these batches while they exist.
    shard_bytes: Arc<AtomicUsize>,
}

impl Drop for Appended {
    fn drop(&mut self) {
        self.shard_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The partitions of one consumer that have changed. Any shard may add to them.
#[derive(Debug)]
pub struct ChangeNotifications {
    changed: SegQueue<(RaftGroupId, Option<Arc<Appended>>)>,
    wants_batches: AtomicBool,
    queued_bytes: AtomicUsize,
    /// The part of a fetch that the next mark completes.
    waiter: ArrayQueue<Call>,
}

impl Default for ChangeNotifications {
    fn default() -> Self {
        Self {
            changed: SegQueue::new(),
            wants_batches: false.into(),
            queued_bytes: 0.into(),
            waiter: ArrayQueue::new(1),
        }
    }
}

impl ChangeNotifications {
    /// Takes the next marked partition.
    pub fn take_changed(&self) -> Option<RaftGroupId> {
        Some(self.take_mark()?.0)
    }

    /// Takes the next marked partition, with its new batches if the mark has them. Internal.
    #[doc(hidden)]
    pub fn take_mark(&self) -> Option<(RaftGroupId, Option<Arc<Appended>>)> {
        let (group, appended) = self.changed.pop()?;
        appended
            .iter()
            .for_each(|appended| _ = self.queued_bytes.fetch_sub(appended.bytes, Ordering::Relaxed));
        Some((group, appended))
    }

    /// Returns the number of marks that wait to be taken. Internal.
    #[doc(hidden)]
    pub fn mark_count(&self) -> usize {
        self.changed.len()
    }

    /// Sets whether marks should carry batches. Internal.
    #[doc(hidden)]
    pub fn set_wants_batches(&self, wants_batches: bool) {
        self.wants_batches.store(wants_batches, Ordering::Relaxed);
    }

    /// Counts the bytes of a mark, unless the consumer does not want them or has too many already.
    fn try_reserve(&self, bytes: usize) -> bool {
        let with_these = |queued_bytes| Some(queued_bytes + bytes).filter(|total| *total <= QUEUED_BYTES_MAX);
        self.wants_batches.load(Ordering::Relaxed)
            && self.queued_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, with_these).is_ok()
    }

    /// Adds a mark, and returns the fetch that waits for one.
    fn mark(&self, group: RaftGroupId, appended: Option<Arc<Appended>>) -> Option<Call> {
        self.changed.push((group, appended));
        fence(Ordering::SeqCst);
        self.waiter.pop()
    }

    /// Lets the next mark complete `call`. Returns false if there is a mark already.
    pub fn wait(&self, call: Call) -> bool {
        self.waiter.force_push(call);
        // ORDER: with the fence in `mark`, either this side sees the mark or that side sees the waiter.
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
    /// Each with the number of marks with batches that it has got.
    list: Vec<(Weak<ChangeNotifications>, u8)>,
    /// The high watermark when they were last marked, or when the first one registered.
    known_end: KafkaOffset,
    /// Whether one of them wanted batches when it registered.
    wants_batches: bool,
    /// Created with the first mark that has batches.
    delivered_bytes: OnceLock<Arc<AtomicU64>>,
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
        self.wants_batches |= notifications.wants_batches.load(Ordering::Relaxed);
        let address = Arc::as_ptr(notifications).addr();
        if self.list.iter().take(LINEAR_SCAN_MAX).any(|watcher| address_of(watcher) == address)
            || self.overflow_addresses.contains(&address)
        {
            return;
        }
        // A consumer leaves without notice, so departed ones are dropped before the list grows.
        if self.list.len() == self.list.capacity() {
            self.list.retain(|(watcher, _)| watcher.strong_count() > 0);
            self.list.reserve(self.list.len());
            self.index_overflow();
        }
        if self.list.len() >= LINEAR_SCAN_MAX {
            self.overflow_addresses.insert(address);
        }
        self.list.push((Arc::downgrade(notifications), 0));
    }

    /// Like [`Self::register`], for a consumer that has seen this high watermark. Internal.
    #[doc(hidden)]
    pub fn register_at(&mut self, notifications: &Arc<ChangeNotifications>, high_watermark: KafkaOffset) {
        if self.list.is_empty() {
            (self.known_end, self.wants_batches) = (high_watermark, false);
        }
        self.register(notifications);
    }

    /// Marks and unregisters all watchers, and adds the fetches that wait for a mark to `woken`.
    pub fn notify_all(&mut self, group: RaftGroupId, woken: &mut Vec<Call>) {
        self.overflow_addresses.clear();
        let watchers = self.list.drain(..).filter_map(|(notifications, _)| notifications.upgrade());
        woken.extend(watchers.filter_map(|notifications| notifications.mark(group, None)));
    }

    /// Returns whether a mark with batches could be of use. Internal.
    #[doc(hidden)]
    pub fn wants_batches(&self) -> bool {
        self.wants_batches && !self.is_empty()
    }

    /// Returns the offset at which the batches of the next mark must begin. Internal.
    #[doc(hidden)]
    pub fn known_end(&self) -> KafkaOffset {
        self.known_end
    }

    /// Returns the content of a mark with the batches from [`Self::known_end`] to `end`. Internal.
    #[doc(hidden)]
    pub fn appended(
        &self,
        term: Term,
        end: KafkaOffset,
        log_start: KafkaOffset,
        batches: Vec<Bytes>,
        shard_bytes: Arc<AtomicUsize>,
    ) -> Appended {
        let (bytes, delivered_bytes) =
            (batches.iter().map(Bytes::len).sum(), self.delivered_bytes.get_or_init(Arc::default).clone());
        shard_bytes.fetch_add(bytes, Ordering::Relaxed);
        Appended { term, from: self.known_end, end, log_start, batches, bytes, delivered_bytes, shard_bytes }
    }

    /// Like [`Self::notify_all`], but the watchers that take the batches stay registered. Internal.
    #[doc(hidden)]
    pub fn hand_over(&mut self, group: RaftGroupId, appended: Appended, woken: &mut Vec<Call>) {
        self.known_end = appended.end;
        let (appended, count) = (Arc::new(appended), self.list.len());
        self.list.retain_mut(|(watcher, handovers)| {
            let Some(notifications) = watcher.upgrade() else { return false };
            *handovers += 1;
            let takes_batches = *handovers <= HANDOVERS_MAX && notifications.try_reserve(appended.bytes);
            woken.extend(notifications.mark(group, takes_batches.then(|| appended.clone())));
            takes_batches
        });
        if self.list.len() < count {
            self.index_overflow();
        }
    }

    /// Returns the bytes of such batches that consumers have delivered since the last call. Internal.
    #[doc(hidden)]
    pub fn take_delivered_bytes(&self) -> u64 {
        self.delivered_bytes.get().map_or(0, |bytes| bytes.swap(0, Ordering::Relaxed))
    }

    fn index_overflow(&mut self) {
        self.overflow_addresses = self.list.iter().skip(LINEAR_SCAN_MAX).map(address_of).collect();
    }
}

fn address_of((watcher, _): &(Weak<ChangeNotifications>, u8)) -> usize {
    watcher.as_ptr().addr()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_count_for_their_shard_until_the_last_consumer_has_taken_them_or_is_gone() {
        let (mut watchers, shard_bytes) = (Watchers::default(), Arc::<AtomicUsize>::default());
        let [active, paused] = [(); 2].map(|()| Arc::<ChangeNotifications>::default());
        for notifications in [&active, &paused] {
            notifications.set_wants_batches(true);
            watchers.register(notifications);
        }
        let batches = vec![vec![0; 100].into()];
        let appended =
            watchers.appended(Term(1), KafkaOffset(1), KafkaOffset(0), batches, shard_bytes.clone());
        watchers.hand_over(RaftGroupId(1), appended, &mut Vec::new());
        active.take_mark().unwrap();
        assert_eq!(shard_bytes.load(Ordering::Relaxed), 100);
        drop(paused);
        assert_eq!(shard_bytes.load(Ordering::Relaxed), 0);
    }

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
