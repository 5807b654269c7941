//! Consumer group lag: the distance between committed offsets and the partitions' high watermarks.
//!
//! Called on the endpoint's threads. The high watermark is requested from the partition's leader, which may
//! be on another node. If the leader does not respond, the high watermark of the local replica is used. If
//! neither is available, the lag is reported as unknown, never as 0.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::NodeView;
use super::inspect::{Replies, remote_watermarks};
use crate::coordinator::report::{CommittedOffset, GroupReport};
use crate::metadata::snapshot::Snapshot;

/// The high watermarks of the partitions that a set of groups consumes.
#[derive(Debug)]
pub(super) struct Watermarks {
    snapshot: Arc<Snapshot>,
    by_raft_group: BTreeMap<RaftGroupId, KafkaOffset>,
}

impl Watermarks {
    /// Finds the high watermarks for the partitions of `offsets`. If other nodes lead some of these
    /// partitions, waits for their responses.
    pub(super) fn find<'a>(
        view: &NodeView,
        replies: &Replies,
        offsets: impl Iterator<Item = &'a CommittedOffset>,
    ) -> Self {
        let snapshot = view.snapshot.load_full();
        let local_watermarks =
            replies.reports.iter().flat_map(|report| report.high_watermarks.iter().copied());
        let mut by_group: BTreeMap<_, _> = local_watermarks.collect();
        let led_elsewhere: BTreeSet<_> = offsets
            .filter_map(|committed| {
                let topic = snapshot.topic(&committed.topic)?;
                let partition = topic.partition(committed.partition)?;
                (partition.leader?.node != view.node)
                    .then_some((partition.group, (topic.id, committed.partition)))
            })
            .collect();
        let (groups, partitions): (Vec<_>, Vec<_>) = led_elsewhere.into_iter().unzip();
        let reported = groups.into_iter().zip(remote_watermarks(view, replies, partitions));
        by_group.extend(reported.filter_map(|(group, end)| Some((group, end?))));
        Self { snapshot, by_raft_group: by_group }
    }

    /// Returns the number of records that a group has not yet read in one partition, or `None` if the
    /// partition is deleted or its high watermark is unknown.
    pub(super) fn lag(&self, committed: &CommittedOffset) -> Option<i64> {
        let high_watermark = self.by_raft_group.get(&self.raft_group_of(committed)?)?;
        Some(high_watermark.0.saturating_sub(committed.offset).max(0))
    }

    /// Returns a group's total lag over its existing partitions, or `None` if any partition's lag is unknown.
    pub(super) fn total_lag(&self, group: &GroupReport) -> Option<i64> {
        let mut existing = group.offsets.iter().filter(|committed| self.raft_group_of(committed).is_some());
        let total =
            existing.try_fold(0, |sum: i64, committed| Some(sum.saturating_add(self.lag(committed)?)));
        total.filter(|_| group.offsets_left_out == 0)
    }

    fn raft_group_of(&self, committed: &CommittedOffset) -> Option<RaftGroupId> {
        Some(self.snapshot.topic(&committed.topic)?.partition(committed.partition)?.group)
    }
}
