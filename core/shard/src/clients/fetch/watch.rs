//! Lets a consumer's fetches skip the partitions that have not changed. Does no I/O.
//!
//! ```text
//! connection's shard (FetchWatch)                      partition's shard (Watchers)
//!   read, with the marks attached ───────────────────▶ registers the marks with the partition
//!   keeps a summary of the outcome ◀──────────────────
//!   answers from the summary …                         the partition changes:
//!   drops the summary, and reads again ◀── mark ────── marks and unregisters all its watchers
//! ```
//! A fetch waits for marks with a part that has no partitions, on the connection's own shard. A mark may carry the new
//! batches (`appended.rs`). The summary then advances, and the fetch takes them from it.
//!
//! Invariants:
//! - While a summary exists, the partition has its watcher or a mark is queued. Each registration causes a limited
//!   number of marks, which bounds the queue.
//! - A partition is marked before any client can learn of its change, even from an early acknowledgement.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_net_codec::ErrorCode;
use chronik_wal::batch::peek;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId, RaftGroupMap};

use crate::message::{FetchItem, FetchOutcome, Isolation, SharedFetch};
use crate::metrics::ShardMetrics;
use crate::partition::read::check_epoch;
use crate::partition::watchers::{Appended, ChangeNotifications};

/// What a response reports about a partition without new records.
#[derive(Debug)]
struct Summary {
    /// The read whose epochs the partition has accepted.
    item: FetchItem,
    high_watermark: KafkaOffset,
    last_stable_offset: KafkaOffset,
    log_start_offset: KafkaOffset,
    /// The caller's name for the partition, once a fetch has relied on this summary.
    tag: Option<u64>,
    /// The batches up to the high watermark that marks have just carried.
    unread: Vec<Arc<Appended>>,
}

impl Summary {
    /// Applies a mark. Returns false if the summary no longer holds.
    fn try_advance(&mut self, appended: Arc<Appended>) -> bool {
        // The read behind this summary may have seen these batches already.
        if appended.end <= self.last_stable_offset {
            return appended.log_start <= self.log_start_offset;
        }
        let is_next = appended.from == self.high_watermark
            && appended.from == self.last_stable_offset
            && check_epoch(self.item.current_epoch, appended.term).is_ok();
        if is_next {
            (self.high_watermark, self.last_stable_offset, self.log_start_offset) =
                (appended.end, appended.end, appended.log_start);
            self.unread.push(appended);
        }
        is_next
    }

    fn outcome(&self) -> FetchOutcome {
        let Self { high_watermark, last_stable_offset, log_start_offset, .. } = *self;
        FetchOutcome {
            high_watermark,
            last_stable_offset,
            log_start_offset,
            ..FetchOutcome::rejected(ErrorCode::None)
        }
    }
}

/// Records that a fetch has taken from marks, and must count itself once it delivers them. Internal.
#[doc(hidden)]
#[derive(Debug)]
pub struct Handover {
    from: KafkaOffset,
    delivered_bytes: Arc<AtomicU64>,
}

impl Handover {
    /// Counts what the response has kept of the records.
    pub fn count_delivered(&self, outcome: &FetchOutcome, metrics: &ShardMetrics) {
        let Some(Ok(last)) = outcome.records.last().map(|batch| peek(batch)) else { return };
        metrics.bytes_out.add(outcome.bytes() as u64);
        metrics.records_out.add(last.next_offset().0.abs_diff(self.from.0));
        self.delivered_bytes.fetch_add(outcome.bytes() as u64, Ordering::Relaxed);
    }
}

#[derive(Debug)]
enum State {
    Unknown,
    Reading,
    Known(Summary),
}

/// One consumer's summaries of the partitions that it has read.
#[derive(Debug, Default)]
pub struct FetchWatch {
    notifications: Arc<ChangeNotifications>,
    partitions: RaftGroupMap<State>,
    /// The partitions whose summaries may have unread batches.
    with_unread: Vec<RaftGroupId>,
}

impl FetchWatch {
    /// Returns the shared state for the parts of the next fetch.
    #[must_use]
    pub fn new_shared_fetch(&self) -> SharedFetch {
        SharedFetch::with_notifications(self.notifications.clone())
    }

    /// Returns the number of partitions that were ever read.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Drops the summaries of the marked partitions, and returns the tags that [`Self::cached_empty_outcome`] gave them. Every
    /// fetch must begin with this.
    pub fn take_changed(&mut self) -> Vec<u64> {
        let mut tags = Vec::new();
        while let Some((group, appended)) = self.notifications.take_mark() {
            let state = self.partitions.entry(group).or_insert(State::Unknown);
            let State::Known(summary) = state else {
                *state = State::Unknown;
                continue;
            };
            tags.extend(summary.tag);
            match appended.is_some_and(|appended| summary.try_advance(appended)) {
                true => self.with_unread.push(group),
                false => *state = State::Unknown,
            }
        }
        tags
    }

    /// Returns the number of marks that [`Self::take_changed`] would take. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn mark_count(&self) -> usize {
        self.notifications.mark_count()
    }

    /// Sets whether marks should carry batches. That suits only fetches which any record completes. Internal.
    #[doc(hidden)]
    pub fn set_wants_batches(&self, wants_batches: bool) {
        self.notifications.set_wants_batches(wants_batches);
    }

    /// Returns the outcome of an item if the marks that were just taken have all its records. Internal.
    #[doc(hidden)]
    pub fn take_handed_over(&mut self, item: &FetchItem) -> Option<(FetchOutcome, Handover)> {
        let Some(State::Known(summary)) = self.partitions.get_mut(&item.group) else { return None };
        let first = summary.unread.first()?;
        let is_complete = item.offset == first.from
            && item.current_epoch == summary.item.current_epoch
            && item.last_fetched_epoch == LeaderEpoch::UNKNOWN
            && summary.unread.iter().map(|appended| appended.bytes).sum::<usize>() <= item.max_bytes as usize;
        let handover = is_complete
            .then(|| Handover { from: first.from, delivered_bytes: first.delivered_bytes.clone() })?;
        let records = summary.unread.iter().flat_map(|appended| &appended.batches).cloned().collect();
        summary.unread.clear();
        Some((FetchOutcome { records, ..summary.outcome() }, handover))
    }

    /// Drops the batches that the fetch has not taken. Call this once it has visited the marked partitions. Internal.
    #[doc(hidden)]
    pub fn drop_unread(&mut self) {
        for group in self.with_unread.drain(..) {
            if let Some(State::Known(summary)) = self.partitions.get_mut(&group) {
                summary.unread.clear();
            }
        }
    }

    /// Returns the outcome of an item if the summary shows that there is nothing to read.
    pub fn cached_empty_outcome(
        &mut self,
        item: &FetchItem,
        isolation: Isolation,
        tag: u64,
    ) -> Option<FetchOutcome> {
        let Some(State::Known(summary)) = self.partitions.get_mut(&item.group) else { return None };
        let Summary { item: accepted, high_watermark, last_stable_offset, .. } = *summary;
        let end = match isolation {
            Isolation::ReadUncommitted => high_watermark,
            Isolation::ReadCommitted => last_stable_offset,
        };
        let may_diverge = item.last_fetched_epoch != LeaderEpoch::UNKNOWN
            && (item.last_fetched_epoch, item.offset) != (accepted.last_fetched_epoch, accepted.offset);
        if !(end..=high_watermark).contains(&item.offset)
            || item.current_epoch != accepted.current_epoch
            || may_diverge
        {
            return None;
        }
        summary.tag = Some(tag);
        Some(summary.outcome())
    }

    /// Records that a partition is being read with the state from [`Self::new_shared_fetch`].
    pub fn begin_read(&mut self, group: RaftGroupId) {
        self.partitions.insert(group, State::Reading);
    }

    /// Keeps a summary of a read, unless the partition was marked meanwhile.
    pub fn end_read(&mut self, item: FetchItem, outcome: &FetchOutcome) {
        let FetchOutcome { high_watermark, last_stable_offset, log_start_offset, .. } = *outcome;
        // A follower that names the leader decides at each fetch whether it still serves the client. No mark follows when an
        // uncertain log start becomes known.
        let is_cacheable = !outcome.must_complete_now()
            && outcome.leader.is_none()
            && item.offset <= high_watermark
            && log_start_offset >= KafkaOffset(0);
        if let Some(state @ State::Reading) = self.partitions.get_mut(&item.group).filter(|_| is_cacheable) {
            *state = State::Known(Summary {
                item,
                high_watermark,
                last_stable_offset,
                log_start_offset,
                tag: None,
                unread: Vec::new(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::watchers::Watchers;

    const GROUP: RaftGroupId = RaftGroupId(7);

    fn item(offset: i64) -> FetchItem {
        let (current_epoch, last_fetched_epoch) = (LeaderEpoch(2), LeaderEpoch::UNKNOWN);
        FetchItem {
            group: GROUP,
            offset: KafkaOffset(offset),
            max_bytes: 1,
            current_epoch,
            last_fetched_epoch,
        }
    }

    fn outcome() -> FetchOutcome {
        let (high_watermark, last_stable_offset) = (KafkaOffset(9), KafkaOffset(5));
        let log_start_offset = KafkaOffset(0);
        FetchOutcome {
            high_watermark,
            last_stable_offset,
            log_start_offset,
            ..FetchOutcome::rejected(ErrorCode::None)
        }
    }

    #[test]
    fn a_summary_is_used_only_at_the_end_and_with_the_accepted_epochs() {
        let mut watch = FetchWatch::default();
        watch.begin_read(GROUP);
        watch.end_read(item(0), &outcome());
        let mut idle_offsets = |isolation| {
            (0..12)
                .filter(|offset| watch.cached_empty_outcome(&item(*offset), isolation, 0).is_some())
                .collect::<Vec<_>>()
        };
        assert_eq!(idle_offsets(Isolation::ReadUncommitted), [9]);
        assert_eq!(idle_offsets(Isolation::ReadCommitted), [5, 6, 7, 8, 9]);
        let epoch = LeaderEpoch(1);
        for other in [
            FetchItem { current_epoch: epoch, ..item(9) },
            FetchItem { last_fetched_epoch: epoch, ..item(9) },
        ] {
            assert!(watch.cached_empty_outcome(&other, Isolation::ReadUncommitted, 0).is_none());
        }
    }

    /// Returns a consumer at offset 9 that takes batches, and the watchers of its partition.
    fn at_the_end() -> (FetchWatch, Watchers) {
        let (mut watch, mut watchers) = (FetchWatch::default(), Watchers::default());
        watch.set_wants_batches(true);
        watch.begin_read(GROUP);
        watchers.register_at(&watch.notifications, KafkaOffset(9));
        watch.end_read(item(9), &FetchOutcome { last_stable_offset: KafkaOffset(9), ..outcome() });
        assert!(watch.cached_empty_outcome(&item(9), Isolation::ReadCommitted, 5).is_some());
        (watch, watchers)
    }

    fn hand_over(watchers: &mut Watchers, term: u64, bytes: usize) {
        let (term, end) = (chronik_wal::types::Term(term), watchers.known_end().plus(1));
        let appended =
            watchers.appended(term, end, KafkaOffset(0), vec![vec![0; bytes].into()], Arc::default());
        watchers.hand_over(GROUP, appended, &mut Vec::new());
    }

    #[test]
    fn batches_are_taken_only_by_an_item_that_a_read_would_give_exactly_them() {
        let wide = FetchItem { max_bytes: 20, ..item(9) };
        for (taker, term, expected) in [
            (wide, 2, Some((11, 20))),
            (wide, 3, None),
            (FetchItem { max_bytes: 19, ..wide }, 2, None),
            (FetchItem { offset: KafkaOffset(8), ..wide }, 2, None),
            (FetchItem { current_epoch: LeaderEpoch(1), ..wide }, 2, None),
            (FetchItem { last_fetched_epoch: LeaderEpoch(1), ..wide }, 2, None),
        ] {
            let (mut watch, mut watchers) = at_the_end();
            (0..2).for_each(|_| hand_over(&mut watchers, term, 10));
            assert_eq!(watch.take_changed().first(), Some(&5));
            let taken = watch
                .take_handed_over(&taker)
                .map(|(outcome, _)| (outcome.high_watermark.0, outcome.bytes()));
            assert_eq!(taken, expected, "{taker:?}");
            watch.drop_unread();
            assert!(watch.take_handed_over(&wide).is_none());
            assert!(
                watch.cached_empty_outcome(&wide, Isolation::ReadUncommitted, 5).is_none(),
                "offset 9 needs a read"
            );
        }
    }

    #[test]
    fn a_consumer_that_stops_fetching_is_soon_unregistered() {
        for (bytes, marks) in [(1, 65), (60_000, 5)] {
            let (mut watch, mut watchers) = at_the_end();
            (0..1_000).for_each(|_| hand_over(&mut watchers, 2, bytes));
            assert_eq!((watch.take_changed().len(), watchers.is_empty()), (marks, true));
            assert!(watch.take_handed_over(&FetchItem { max_bytes: u32::MAX, ..item(9) }).is_none());
        }
    }

    #[test]
    fn a_notification_during_a_read_leaves_no_summary() {
        for is_taken_early in [false, true] {
            let (mut watch, mut watchers) = (FetchWatch::default(), Watchers::default());
            watch.begin_read(GROUP);
            watchers.register(&watch.notifications);
            watchers.notify_all(GROUP, &mut Vec::new());
            if is_taken_early {
                watch.take_changed();
            }
            watch.end_read(item(9), &outcome());
            watch.take_changed();
            assert!(watch.cached_empty_outcome(&item(9), Isolation::ReadUncommitted, 0).is_none());
        }
    }
}
