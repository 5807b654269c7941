//! Decides how urgently a partition needs its new replicas. Runs on the leader's shard.
//!
//! Invariant: the copy or verification of a replica waits only for others of the same urgency, because those of an ordinary
//! move may take hours.

use chronik_wal::types::RaftGroupId;

use crate::context::ShardContext;

/// How long a declined request for a repair lifts the throttle. Such requests are repeated more often.
const REPAIR_EXEMPTION_MS: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// The partition accepts records without the new replica.
    Move,
    /// The partition is below `min.insync.replicas`, or has only the copy that a recovery has chosen.
    Outage,
    /// The same, for a partition of coordinators or of the schema registry.
    InternalOutage,
}

impl ShardContext {
    /// Returns the urgency of a partition that this shard leads.
    pub(crate) fn urgency(&self, group: RaftGroupId) -> Urgency {
        let Some(partition) = self.partitions.get(&group) else { return Urgency::Move };
        let (key, in_sync_count) = (partition.key(), partition.in_sync.count());
        let has_only_chosen_copy = in_sync_count < 2 && self.snapshot.recovery(key).is_some();
        if in_sync_count >= self.required_in_sync(group) && !has_only_chosen_copy {
            return Urgency::Move;
        }
        let is_internal = self.snapshot.topic_by_id(&key.0).is_some_and(|topic| topic.is_internal());
        match is_internal || self.snapshot.is_registry_topic(&partition.name.topic) {
            true => Urgency::InternalOutage,
            false => Urgency::Outage,
        }
    }

    /// Notes that a learner has declined to repair the only voter. It can do so only once it has caught up and compacted as far.
    pub(crate) fn on_repair_declined(&mut self, group: RaftGroupId) {
        let now_ms = self.now.mono_ms;
        self.repairing_learners.retain(|_, until_ms| *until_ms > now_ms);
        if self.voter_count(group) == 1 {
            self.repairing_learners.insert(group, now_ms + REPAIR_EXEMPTION_MS);
        }
    }

    /// Returns whether clients wait for a partition's new replica, which is then not throttled. Any of its replicas can tell.
    pub(crate) fn is_exempt_from_throttle(&self, group: RaftGroupId) -> bool {
        self.awaits_refill(group)
            || self.repairing_learners.get(&group).is_some_and(|until_ms| *until_ms > self.now.mono_ms)
    }

    /// Returns whether a recovered partition rejects records until it has another replica.
    fn awaits_refill(&self, group: RaftGroupId) -> bool {
        let Some((partition, view)) = self.partitions.get(&group).zip(self.partition_view(group)) else {
            return false;
        };
        let in_sync_count = view.in_sync.len().max(partition.in_sync.nodes().len());
        self.snapshot.recovery(partition.key()).is_some()
            && in_sync_count < partition.config.min_insync_replicas as usize
    }
}
