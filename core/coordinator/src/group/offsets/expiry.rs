//! Deletes expired offsets, and empty groups that have no offsets left.

use std::ops::Bound;

use super::offset_tombstone;
use crate::Name;
use crate::group::appends::Completion;
use crate::group::classic::{Group, State};
use crate::group::service::GroupCoordinator;
use crate::group::store::Change;
use crate::records::OffsetAndMetadata;
use crate::timers::TimerKey;

/// Number of groups scanned for expired offsets per tick: about a millisecond of work at a few dozen offsets
/// per group.
pub(crate) const EXPIRY_GROUPS_PER_TICK: usize = 500;

/// The expired offsets of one group.
pub(crate) struct ExpiredOffsets {
    pub(crate) tombstones: Vec<Change>,
    /// Whether the group has no unexpired offsets.
    pub(crate) is_all_expired: bool,
}

impl GroupCoordinator {
    pub(crate) fn schedule_expiry(&mut self) {
        let interval_ms = u64::try_from(self.config.offsets_retention_check_interval_ms).unwrap_or(0).max(1);
        let deadline_ms = self.deadline_in(interval_ms);
        self.timers.schedule(TimerKey::Expiry, deadline_ms);
    }

    /// Deletes offsets that have been unused for `offsets.retention.minutes`, and empty groups left without
    /// offsets.
    ///
    /// Scans a limited number of groups per call, so that a full scan never blocks the shard.
    pub(crate) fn expire_offsets(&mut self) {
        let from = self.expiry_cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut changes = Vec::new();
        let mut deleted_groups = Vec::new();
        let mut scanned_count = 0;
        for group in self.groups.range::<Name, _>((from, Bound::Unbounded)).map(|(_, group)| group) {
            let expired =
                self.expired_offsets(&group.id, |topic, value| self.is_expired(group, topic, value));
            let should_delete_group =
                expired.is_all_expired && group.state == State::Empty && group.pending_members.is_empty();
            changes.extend(expired.tombstones);
            if should_delete_group {
                changes.push(Change::Group { group: group.id.clone(), value: None });
                deleted_groups.push(group.id.clone());
            }
            scanned_count += 1;
            if scanned_count == EXPIRY_GROUPS_PER_TICK {
                self.expiry_cursor = Some(group.id.clone());
                break;
            }
        }
        self.mark_dead(&deleted_groups);
        self.append(changes, Completion::GroupsDeleted { reply: None, groups: deleted_groups });
        if self.expiry_cursor.is_some() {
            let next_ms = self.deadline_in(1);
            self.timers.schedule(TimerKey::Expiry, next_ms);
        } else {
            self.expire_modern_groups();
            self.schedule_expiry();
        }
    }

    pub(crate) fn expired_offsets(
        &self,
        group: &Name,
        is_old: impl Fn(&str, &OffsetAndMetadata) -> bool,
    ) -> ExpiredOffsets {
        let is_all_expired = self.store.txn_offsets.partitions_of_group(group).next().is_none();
        let mut expired = ExpiredOffsets { tombstones: Vec::new(), is_all_expired };
        for (topic, slots) in self.store.offsets_of(group).into_iter().flatten() {
            for (index, slot) in slots {
                let is_expired = !slot.is_pending()
                    && !self.store.txn_offsets.contains(group, topic, *index)
                    && slot.committed().is_some_and(|value| is_old(topic, value));
                if is_expired {
                    expired.tombstones.push(offset_tombstone(group, topic, *index));
                } else {
                    expired.is_all_expired = false;
                }
            }
        }
        expired
    }

    /// Whether an offset has expired under Kafka's rule (KIP-211). The start of the retention period depends
    /// on the group:
    /// - For a simple group (one that only stores offsets), it is the time of the commit.
    /// - For an empty group, it is the time at which the group became empty.
    /// - For a stable group of consumers, it is the time of the commit. Only offsets of topics that no member
    ///   subscribes to can expire.
    ///
    /// Offsets of all other groups do not expire.
    fn is_expired(&self, group: &Group, topic: &str, value: &OffsetAndMetadata) -> bool {
        let since_ms = match (&group.protocol_type, group.state) {
            (None, _) => value.commit_timestamp_ms,
            (Some(_), State::Empty) => group.state_timestamp_ms.unwrap_or(value.commit_timestamp_ms),
            (Some(_), State::Stable)
                if group.uses_consumer_protocol() && group.has_parsed_subscriptions() =>
            {
                value.commit_timestamp_ms
            }
            _ => return false,
        };
        !group.is_subscribed(topic) && self.is_retention_elapsed(value, since_ms)
    }

    /// Whether the retention of an offset, starting at `since_ms`, has elapsed.
    pub(crate) fn is_retention_elapsed(&self, value: &OffsetAndMetadata, since_ms: i64) -> bool {
        match value.expire_timestamp_ms {
            Some(expire_timestamp_ms) => self.clock.wall_ms >= expire_timestamp_ms,
            None => self.clock.wall_ms.saturating_sub(since_ms) >= self.config.offsets_retention_ms,
        }
    }
}
