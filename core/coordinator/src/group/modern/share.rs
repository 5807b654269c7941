//! The group coordinator's part of share groups: membership and admin requests for start offsets.
//!
//! An assignment only tells members which partitions to fetch from. Partition leaders decide which records
//! each member gets. Share coordinators store the delivery state, and `share_requests` sends the requests to
//! them.

use std::collections::{BTreeMap, BTreeSet};

use chronik_net_codec::modern::{
    AlterShareOffsets, AlteredStart, ChangedOffsets, DeleteShareOffsets, DeletedStarts, DescribeShareOffsets,
    GroupHeartbeatResponse, GroupStarts, ModernResponse, Partitions, ShareHeartbeat, Start, TopicRows,
};
use chronik_net_codec::{ApiError, ErrorCode};
use kafka_protocol::messages::DeleteGroupsRequest;

use super::group::ModernGroup;
use super::member::LEAVE_GROUP_MEMBER_EPOCH;
use super::share_requests::{Continuation, Purpose};
use super::{Kind, Sender, check_metadata_size, is_blank, require};
use crate::group::classic::member::Waiter;
use crate::share::{MEMBER_ID_BYTES_MAX, Operation, ShareKey};
use crate::{GroupCoordinator, Name};

impl GroupCoordinator {
    pub(super) fn share_heartbeat(
        &mut self,
        sender: &Sender<'_>,
        heartbeat: &ShareHeartbeat,
    ) -> Result<GroupHeartbeatResponse, ApiError> {
        let (id, epoch) = (&heartbeat.member_id, heartbeat.member_epoch);
        require(
            !is_blank(Some(id)) && id.len() <= MEMBER_ID_BYTES_MAX,
            "MemberId must have 1 to 36 characters.",
        )?;
        require(!is_blank(Some(&heartbeat.group_id)), "GroupId can't be empty.")?;
        require(!is_blank(heartbeat.rack_id.as_ref()), "RackId can't be empty.")?;
        check_metadata_size(heartbeat.topic_names.as_ref())?;
        require(epoch >= LEAVE_GROUP_MEMBER_EPOCH, "MemberEpoch is invalid.")?;
        let has_subscription = heartbeat.topic_names.as_ref().is_some_and(|names| !names.is_empty());
        require(epoch != 0 || has_subscription, "SubscribedTopicNames must be set in first request.")?;
        self.with_modern_group(Kind::Share, &heartbeat.group_id, epoch == 0, |this, group| {
            if epoch == LEAVE_GROUP_MEMBER_EPOCH {
                return this.leave(group, id, None, LEAVE_GROUP_MEMBER_EPOCH);
            }
            group.add_member_or_check_epoch(id, epoch, None)?;
            let mut metadata = group.updated_member_metadata(id, sender, heartbeat.rack_id.as_ref(), -1);
            if let Some(names) = &heartbeat.topic_names {
                metadata.subscribe(names);
            }
            group.resubscribe(id, metadata);
            let has_changes = this.reconcile_member(group, id, None);
            Ok(this.heartbeat_response(group, id, has_changes || heartbeat.topic_names.is_some(), epoch))
        })
    }

    /// Handles DescribeShareGroupOffsets for one group. A partition without a share-partition state gets
    /// start offset −1 and no error.
    pub(super) fn describe_share_group_offsets(&mut self, waiter: Waiter, request: &DescribeShareOffsets) {
        let requested = request.groups.first().cloned().unwrap_or_default();
        let share_topics = self.modern.groups.get(&requested.group_id).map(|group| &group.share_topics);
        let all_initialized_partitions = || {
            let ready = share_topics
                .into_iter()
                .flat_map(|share_topics| share_topics.values())
                .filter(|topic| topic.initialized_count > 0);
            ready
                .map(|topic| Partitions {
                    of: topic.name.clone(),
                    partitions: (0..).take(topic.initialized_count).collect(),
                    epochs: None,
                })
                .collect()
        };
        let (mut topics, mut keys_to_describe, mut described) = (Vec::new(), Vec::new(), BTreeSet::new());
        for Partitions { of: topic_name, mut partitions, .. } in
            requested.topics.unwrap_or_else(all_initialized_partitions)
        {
            partitions.sort_unstable();
            partitions.dedup();
            let topic_id = self.topics.topic(&topic_name).map(|topic| topic.id).unwrap_or_default();
            let count = share_topics
                .and_then(|share_topics| share_topics.get(&topic_id))
                .map_or(0, |topic| topic.initialized_count);
            partitions.retain(|partition| count == 0 || described.insert((topic_id, *partition)));
            for (row, partition) in
                partitions.iter().enumerate().filter(|(_, number)| (0..count as i32).contains(number))
            {
                keys_to_describe.push((
                    (topics.len(), row),
                    ShareKey { group: requested.group_id.clone(), topic_id, partition: *partition },
                ));
            }
            let unknown_start = |partition| Start {
                partition,
                start_offset: -1,
                leader_epoch: -1,
                lag: -1,
                fault: ApiError::default(),
            };
            topics.push(TopicRows {
                topic_name,
                topic_id,
                partitions: partitions.into_iter().map(unknown_start).collect(),
            });
        }
        let group = GroupStarts { group_id: requested.group_id.clone(), topics, fault: ApiError::default() };
        let call = self.modern.share_requests.next_call();
        let continuation = Continuation::Describe { group, missing: keys_to_describe.len() };
        for (index, key) in keys_to_describe {
            self.queue_share_request(
                key,
                Operation::Summary,
                Purpose::Describe { call, response_index: index },
            );
        }
        self.await_share_requests(call, waiter, &requested.group_id, continuation);
    }

    /// Handles AlterShareGroupOffsets, which discards the delivery state of the given partitions.
    pub(super) fn alter_share_group_offsets(
        &mut self,
        waiter: Waiter,
        request: &AlterShareOffsets,
    ) -> Result<(), ApiError> {
        let topics = self.with_empty_share_group(&request.group_id, true, |this, group| {
            let mut topics = Vec::new();
            for requested in &request.topics {
                let known_topic = this.topics.topic(&requested.topic_name);
                if let Some(known_topic) = &known_topic {
                    this.initialize_topic_share_states(group, known_topic);
                }
                let mut partitions = Vec::new();
                for row in &requested.partitions {
                    let error = match known_topic
                        .as_ref()
                        .filter(|known_topic| known_topic.has_partition(row.partition))
                    {
                        None => {
                            ApiError::new(ErrorCode::UnknownTopicOrPartition, "There is no such partition.")
                        }
                        Some(_) if row.start_offset < -1 => {
                            ApiError::new(ErrorCode::InvalidRequest, "The offset is negative.")
                        }
                        Some(known_topic) if group.share_topics[&known_topic.id].is_being_deleted => {
                            ErrorCode::CoordinatorLoadInProgress.into()
                        }
                        Some(known_topic) => {
                            this.request_state_change(
                                group,
                                known_topic.id,
                                row.partition,
                                Operation::Reset,
                                row.start_offset,
                            );
                            ApiError::default()
                        }
                    };
                    partitions.push(AlteredStart { partition: row.partition, fault: error });
                }
                let topic_id = known_topic.map(|known_topic| known_topic.id).unwrap_or_default();
                topics.push(TopicRows { topic_name: requested.topic_name.clone(), topic_id, partitions });
            }
            topics
        })?;
        let response =
            ModernResponse::AlterShareGroupOffsets(ChangedOffsets { topics, ..Default::default() });
        self.await_changes(waiter, &request.group_id, Continuation::Respond(response));
        Ok(())
    }

    /// Handles DeleteShareGroupOffsets.
    pub(super) fn delete_share_group_offsets(
        &mut self,
        waiter: Waiter,
        request: &DeleteShareOffsets,
    ) -> Result<(), ApiError> {
        let topics = self.with_empty_share_group(&request.group_id, false, |this, group| {
            let mut deleted = BTreeMap::new();
            let rows = request.topics.iter().map(|requested| {
                let topic_id =
                    this.topics.topic(&requested.topic_name).map(|topic| topic.id).unwrap_or_default();
                let error = match *deleted
                    .entry(topic_id)
                    .or_insert_with(|| this.delete_topic_share_states(group, topic_id))
                {
                    true => ApiError::default(),
                    false => ApiError::new(
                        ErrorCode::UnknownTopicOrPartition,
                        "There is no offset information to delete.",
                    ),
                };
                DeletedStarts { topic_name: requested.topic_name.clone(), topic_id, fault: error }
            });
            rows.collect()
        })?;
        let response =
            ModernResponse::DeleteShareGroupOffsets(ChangedOffsets { topics, ..Default::default() });
        self.await_changes(waiter, &request.group_id, Continuation::Respond(response));
        Ok(())
    }

    /// If a DeleteGroups request is for an empty share group that still has share-partition states, starts
    /// deleting those states and returns true. The group itself is deleted afterwards.
    pub(crate) fn try_delete_share_states_first(
        &mut self,
        waiter: Waiter,
        request: &DeleteGroupsRequest,
    ) -> bool {
        let [id] = &request.groups_names[..] else { return false };
        let Some(group) = self.modern.groups.get(id.as_str()).filter(|group| !group.share_topics.is_empty())
        else {
            return false;
        };
        let (id, topics): (Name, Vec<_>) = (group.id.clone(), group.share_topics.keys().copied().collect());
        let outcome = self.with_empty_share_group(&id, false, |this, group| {
            for topic_id in topics {
                this.delete_topic_share_states(group, topic_id);
            }
        });
        if outcome.is_ok() {
            self.await_changes(waiter, &id, Continuation::Delete(request.clone()));
        }
        outcome.is_ok()
    }

    /// Increments the epoch of an empty share group and runs `work` on the group. The new epoch lets share
    /// coordinators distinguish the resulting requests from older ones.
    fn with_empty_share_group<T>(
        &mut self,
        id: &Name,
        may_create: bool,
        work: impl FnOnce(&mut Self, &mut ModernGroup) -> T,
    ) -> Result<T, ApiError> {
        if id.is_empty() {
            return Err(ErrorCode::InvalidGroupId.into());
        }
        self.with_modern_group(Kind::Share, id, may_create, |this, group| {
            if !group.members.is_empty() {
                return Err(ApiError::new(ErrorCode::NonEmptyGroup, "The group is not empty."));
            }
            group.bump_epoch();
            Ok(work(this, group))
        })
    }
}
