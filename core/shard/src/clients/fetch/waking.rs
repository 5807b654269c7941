//! Tells consumers that partitions have changed: marks their watchers, and rereads the fetches that wait on
//! them. Runs on the shard that owns the partitions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_raft::leadership::Leadership;
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::types::RaftGroupId;

use super::appended::appended;
use crate::Event;
use crate::clients::ClientRequests;
use crate::context::ShardContext;
use crate::message::{Call, FetchSlice, Request};
use crate::partition::Partition;

impl ClientRequests {
    /// Registers a fetch's consumer with the partitions that it has just read.
    pub(super) fn register_watcher(&mut self, context: &mut ShardContext, slice: &FetchSlice) {
        let Some(notifications) = slice.notifications() else { return };
        let mut woken = Vec::new();
        for item in &slice.items {
            let Some(partition) = context.partitions.get_mut(&item.group) else { continue };
            partition.watchers.register_at(notifications, partition.high_watermark);
            // The next fetch must wait for the commit of these batches (core/docs/safety.md, rule 33). Nor may it
            // rely on a leader whose loss could go unreported.
            if partition.has_uncommitted_acks() || context.driver.has_unreported_leadership(item.group) {
                partition.watchers.notify_all(item.group, &mut woken);
            }
        }
        self.wake_watchers(context, woken);
    }

    /// Handles partitions whose high watermark, log start or leader has changed. A fetch is evaluated only
    /// after all its partitions are reread, so that one response includes everything that was committed
    /// together.
    pub(crate) fn wake_fetches(&mut self, context: &mut ShardContext, groups: &BTreeSet<RaftGroupId>) {
        let mut waiting: BTreeMap<u64, Vec<RaftGroupId>> = BTreeMap::new();
        let mut woken = Vec::new();
        for &group in groups {
            let appended = appended(context, group);
            let Some(partition) = context.partitions.get_mut(&group) else { continue };
            partition.fetch_waiters.iter().for_each(|fetch| waiting.entry(*fetch).or_default().push(group));
            if let bytes @ 1.. = partition.watchers.take_delivered_bytes() {
                partition.traffic_out.add(bytes as usize, context.now.mono_ms);
            }
            if let Some(appended) = appended {
                partition.watchers.hand_over(group, appended, &mut woken);
            } else if !is_planted(Bug::LeaderChangeNotMarked)
                || matches!(context.driver.leadership(group), Some(Leadership::Leader { .. }))
            {
                partition.watchers.notify_all(group, &mut woken);
            }
        }
        self.wake_watchers(context, woken);
        for (fetch, groups) in waiting {
            self.reread_partitions(context, fetch, &groups);
            self.try_complete_fetch(context, fetch);
        }
    }

    /// Handles a partition that was removed from this shard.
    pub(crate) fn on_partition_removed(&mut self, context: &mut ShardContext, partition: &mut Partition) {
        let mut woken = Vec::new();
        partition.watchers.notify_all(partition.group, &mut woken);
        self.wake_watchers(context, woken);
        for fetch in std::mem::take(&mut partition.fetch_waiters) {
            self.reread_partitions(context, fetch, &[partition.group]);
            self.try_complete_fetch(context, fetch);
        }
    }

    fn wake_watchers(&mut self, context: &mut ShardContext, woken: Vec<Call>) {
        for fetch in woken {
            if fetch.origin == context.id {
                self.expedite_fetch(context, fetch);
            } else {
                // Id 0 means that no caller waits for a reply.
                let (call, request) = (Call { origin: context.id, id: 0 }, Request::FetchNow { fetch });
                context.outputs.messages.push((fetch.origin, Event::Request { call, request }));
            }
        }
    }
}
