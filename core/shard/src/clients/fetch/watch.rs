//! Lets a consumer's fetches skip the partitions that have not changed. Does no I/O.
//!
//! ```text
//! connection's shard (FetchWatch)                      partition's shard (Watchers)
//!   read, with the marks attached ───────────────────▶ registers the marks with the partition
//!   keeps a summary of the outcome ◀──────────────────
//!   answers from the summary …                         the partition changes:
//!   drops the summary, and reads again ◀── mark ────── marks and unregisters all its watchers
//! ```
//! A fetch waits for marks with a part that has no partitions, on the connection's own shard.
//!
//! Invariants:
//! - While a summary exists, the partition has its watcher or a mark is queued. Each registration causes at most
//!   one mark, which bounds the queue.
//! - A partition is marked before any client can learn of its change, even from an early acknowledgement.

use std::sync::Arc;

use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, LeaderEpoch, RaftGroupId, RaftGroupMap};

use crate::message::{FetchItem, FetchOutcome, Isolation, SharedFetch};
use crate::partition::watchers::ChangeNotifications;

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
        while let Some(group) = self.notifications.take_changed() {
            if let Some(State::Known(summary)) = self.partitions.insert(group, State::Unknown) {
                tags.extend(summary.tag);
            }
        }
        tags
    }

    /// Returns the outcome of an item if the summary shows that there is nothing to read.
    pub fn cached_empty_outcome(
        &mut self,
        item: &FetchItem,
        isolation: Isolation,
        tag: u64,
    ) -> Option<FetchOutcome> {
        let Some(State::Known(summary)) = self.partitions.get_mut(&item.group) else { return None };
        let Summary { item: accepted, high_watermark, last_stable_offset, log_start_offset, .. } = *summary;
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
        Some(FetchOutcome {
            high_watermark,
            last_stable_offset,
            log_start_offset,
            ..FetchOutcome::rejected(ErrorCode::None)
        })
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
