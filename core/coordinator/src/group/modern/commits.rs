//! Validates OffsetCommit, OffsetFetch and deletion requests for modern (consumer, share and streams) groups.
//! Also expires these groups and their offsets. The offsets are stored in the same way as those of classic
//! groups.

use std::ops::Bound;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::OffsetCommitRequest;

use super::group::ModernGroup;
use super::member::{Member, UnitSource};
use super::patterns::Pattern;
use super::{Kind, ModernGroups};
use crate::group::appends::Completion;
use crate::group::offsets::expiry::EXPIRY_GROUPS_PER_TICK;
use crate::group::offsets::topics::TopicLookup;
use crate::timers::TimerKey;
use crate::{GroupCoordinator, KnownTopic, Name};

/// The first OffsetCommit version that has a member epoch.
const FIRST_VERSION_WITH_MEMBER_EPOCH: i16 = 9;

impl ModernGroups {
    /// Validates an offset commit. Returns `None` if the group is not a modern group. `version` is `None` for
    /// a transactional commit.
    pub(crate) fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        topics: &[TopicLookup],
        version: Option<i16>,
    ) -> Option<Result<(), ResponseError>> {
        Some(self.groups.get(request.group_id.as_str())?.check_commit(request, topics, version))
    }

    /// Validates the member id and epoch of an OffsetFetch.
    pub(crate) fn check_fetch(&self, group: &str, id: Option<&str>, epoch: i32) -> Result<(), ResponseError> {
        let Some(group) = self.groups.get(group) else { return Ok(()) };
        if id.is_none_or(str::is_empty) && epoch < 0 {
            return Ok(());
        }
        let member = group.members.get(id.unwrap_or_default()).ok_or(ResponseError::UnknownMemberId)?;
        // Accept the previous epoch too, because some clients skip to the end of the partition if their
        // OffsetFetch fails.
        if [member.current.epoch, member.current.previous_epoch].contains(&epoch) {
            Ok(())
        } else {
            Err(stale_epoch_error(member))
        }
    }

    /// Whether the group is a modern group of a kind that stores committed offsets.
    pub(crate) fn stores_offsets(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|group| group.kind != Kind::Share)
    }

    /// Whether members of a modern group read a topic.
    pub(crate) fn is_subscribed(&self, group: &str, topic: &str) -> bool {
        self.groups.get(group).is_some_and(|group| group.is_subscribed(topic))
    }
}

impl ModernGroup {
    fn check_commit(
        &self,
        request: &OffsetCommitRequest,
        topics: &[TopicLookup],
        version: Option<i16>,
    ) -> Result<(), ResponseError> {
        if self.kind == Kind::Share {
            return Err(ResponseError::GroupIdNotFound);
        }
        let epoch = request.generation_id_or_member_epoch;
        let is_anonymous = request.member_id.is_empty() && request.group_instance_id.is_none();
        if epoch < 0 && (self.members.is_empty() || (version.is_none() && is_anonymous)) {
            return Ok(());
        }
        let member = self.members.get(request.member_id.as_str()).ok_or(ResponseError::UnknownMemberId)?;
        if member.metadata.classic.is_none()
            && version.is_some_and(|version| version < FIRST_VERSION_WITH_MEMBER_EPOCH)
        {
            return Err(ResponseError::UnsupportedVersion);
        }
        // An older epoch is accepted for partitions that the member has held since that epoch (KIP-1251).
        let mut known_topics = request
            .topics
            .iter()
            .zip(topics)
            .filter_map(|(requested, topic)| Some((requested, topic.as_ref().ok()?)));
        let mut owned_all_at_epoch = || {
            known_topics.all(|(requested, topic)| {
                requested.partitions.iter().all(|row| {
                    self.assignment_epoch(member, topic, row.partition_index)
                        .is_some_and(|assignment_epoch| assignment_epoch <= epoch)
                })
            })
        };
        if epoch == member.current.epoch || (epoch < member.current.epoch && owned_all_at_epoch()) {
            return Ok(());
        }
        Err(if version.is_some() { stale_epoch_error(member) } else { ResponseError::IllegalGeneration })
    }

    /// Returns the epoch at which a partition was assigned to a member. In a streams group, the assignment of
    /// the task that reads the partition is used.
    fn assignment_epoch(&self, member: &Member, topic: &KnownTopic, partition: i32) -> Option<i32> {
        let mut subtopologies = self.application.subtopologies().iter();
        let reading_subtopology =
            subtopologies.find(|subtopology| subtopology.inputs().any(|name| *name == topic.name));
        let unit = (
            reading_subtopology.map_or(UnitSource::Topic(topic.id), |subtopology| {
                UnitSource::Active(subtopology.id.clone())
            }),
            partition,
        );
        member.current.assigned.get(&unit).or(member.current.revoking.get(&unit)).copied()
    }
}

fn stale_epoch_error(member: &Member) -> ResponseError {
    if member.metadata.classic.is_some() {
        ResponseError::IllegalGeneration
    } else {
        ResponseError::StaleMemberEpoch
    }
}

impl GroupCoordinator {
    /// Scans a limited number of modern groups. Deletes expired offsets of topics that no member reads, and
    /// empty groups left without offsets. Schedules itself again if more groups remain.
    pub(crate) fn expire_modern_groups(&mut self) {
        let from = self.modern.expiry_cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let groups_to_scan =
            self.modern.groups.range::<Name, _>((from, Bound::Unbounded)).take(EXPIRY_GROUPS_PER_TICK);
        let ids: Vec<Name> = groups_to_scan.map(|(id, _)| id.clone()).collect();
        for id in &ids {
            let group = &self.modern.groups[id];
            let has_unknown_topics = group.patterns.values().any(Pattern::is_being_evaluated);
            let expired = self.expired_offsets(id, |topic, value| {
                !has_unknown_topics
                    && !group.is_subscribed(topic)
                    && self.is_retention_elapsed(value, value.commit_timestamp_ms)
            });
            let should_delete =
                expired.is_all_expired && group.members.is_empty() && group.share_topics.is_empty();
            self.append(expired.tombstones, Completion::Nothing);
            if should_delete && let Some(mut group) = self.modern.groups.remove(id) {
                self.delete_group_records(&mut group, None);
            }
        }
        self.modern.expiry_cursor = ids.get(EXPIRY_GROUPS_PER_TICK - 1).cloned();
        if self.modern.expiry_cursor.is_some() {
            self.timers.schedule(TimerKey::ModernExpiry, self.deadline_in(1));
        }
    }

    /// If a modern group is empty, converts it to a classic group, so that the code for classic groups can
    /// delete it.
    pub(crate) fn prepare_deletion(&mut self, id: &str) {
        if self
            .modern
            .groups
            .get(id)
            .is_some_and(|group| group.members.is_empty() && group.share_topics.is_empty())
        {
            self.convert_to_simple(&id.into());
        }
    }
}
