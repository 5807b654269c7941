//! Committed offsets: OffsetCommit, OffsetFetch and OffsetDelete. See `topics` for how an offset is matched
//! to its topic.

pub(crate) mod expiry;
pub(crate) mod topics;
pub(crate) mod transactional;

use chronik_net_codec::txn_offsets_by_id;
use chronik_wal_format::planted::{Bug, is_planted};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetDeleteRequest, OffsetDeleteResponse, OffsetFetchRequest,
    TopicName, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;

use self::topics::{TopicLookup, require_partition};
use super::appends::Completion;
use super::classic::member::{Waiter, to_str_bytes};
use super::classic::{Group, State};
use super::service::{GROUPS_MAX, GroupCoordinator};
use super::store::{Change, Slot};
use crate::Name;
use crate::api::{
    GroupRequest, GroupResponse, RequestKind, build_offset_fetch_response, commit_error,
    offset_fetch_group_error, offset_fetch_groups,
};
use crate::records::OffsetAndMetadata;
use crate::transaction::ProducerIdAndEpoch;

/// First OffsetCommit version that returns GROUP_ID_NOT_FOUND for a missing group (KIP-848).
const VERSION_WITH_GROUP_ID_NOT_FOUND: i16 = 9;
/// The OffsetCommit retention time that selects the broker's configured retention.
const DEFAULT_RETENTION_TIME: i64 = -1;
/// The stored leader epoch of an offset that a mirror has copied. Clients get −1, and cannot store this value.
const MIRRORED_EPOCH: i32 = -2;

impl GroupCoordinator {
    pub(crate) fn commit_offsets(&mut self, waiter: Waiter, request: &OffsetCommitRequest) {
        let lookup = |topic: &OffsetCommitRequestTopic| {
            self.resolve_topic(waiter.version, &topic.name, &topic.topic_id)
        };
        let topics: Vec<TopicLookup> = request.topics.iter().map(lookup).collect();
        let mut partitions = request.topics.iter().zip(&topics).flat_map(|(topic, lookup)| {
            topic.partitions.iter().map(|row| require_partition(lookup, row.partition_index).is_ok())
        });
        let checked = match partitions.any(|partition_exists| partition_exists) {
            true => self
                .modern
                .check_commit(request, &topics, Some(waiter.version))
                .unwrap_or_else(|| self.check_commit(waiter, request)),
            // None of the partitions exists, so the group is not checked.
            false => Err(ResponseError::UnknownTopicOrPartition),
        };
        if let Err(error) = checked {
            let mut response = commit_error(request, error);
            reject_unknown(&mut response, &topics);
            return self.reply(waiter, GroupResponse::OffsetCommit(response));
        }
        let name: Name = request.group_id.as_str().into();
        if let Some(group) = self.take_group(&name) {
            if matches!(group.state, State::Stable | State::PreparingRebalance) {
                // A commit counts as a heartbeat.
                self.restart_session(&group, &request.member_id);
            }
            self.put_group(group);
        }
        let (response, changes) = self.build_commit(&name, request, &topics);
        if changes.is_empty() {
            return self.reply(waiter, GroupResponse::OffsetCommit(response));
        }
        self.create_group_if_missing(name);
        let response = Box::new(GroupResponse::OffsetCommit(response));
        self.append(changes, Completion::Reply { waiter, response });
    }

    /// Commits offsets from the source of mirror topics, unless the group has run here (core/docs/safety.md,
    /// rule 36).
    pub(crate) fn commit_mirrored(&mut self, waiter: Waiter, request: &OffsetCommitRequest) {
        let name: Name = request.group_id.as_str().into();
        let checked = match self.has_local_activity(&name) && !is_planted(Bug::MirrorRewindsGroup) {
            true => Err(ResponseError::UnknownMemberId),
            false => self.check_commit(waiter, request),
        };
        if let Err(error) = checked {
            return self.reply(waiter, GroupResponse::OffsetCommit(commit_error(request, error)));
        }
        let topics: Vec<TopicLookup> =
            request.topics.iter().map(|topic| self.resolve_topic_by_name(&topic.name)).collect();
        let (response, mut changes) = self.build_commit(&name, request, &topics);
        if changes.is_empty() {
            return self.reply(waiter, GroupResponse::OffsetCommit(response));
        }
        for change in &mut changes {
            if let Change::Offset { value: Some(value), .. } = change
                && !is_planted(Bug::SourceEpochKept)
            {
                value.leader_epoch = MIRRORED_EPOCH;
            }
        }
        self.create_group_if_missing(name);
        let response = Box::new(GroupResponse::OffsetCommit(response));
        self.append(changes, Completion::Reply { waiter, response });
    }

    /// Returns whether a group has had a member, or has an offset that a client has committed.
    fn has_local_activity(&self, name: &Name) -> bool {
        let is_committed_locally = |slot: &Slot<OffsetAndMetadata>| {
            slot.committed()
                .into_iter()
                .chain(slot.newest())
                .any(|value| value.leader_epoch != MIRRORED_EPOCH)
        };
        let mut slots = self
            .store
            .offsets_of(name)
            .into_iter()
            .flat_map(|topics| topics.values().flat_map(|partitions| partitions.values()));
        self.modern.contains(name)
            || self.groups.get(name).is_some_and(|group| {
                group.generation > 0 || group.protocol_type.as_ref().is_some_and(|kind| !kind.is_empty())
            })
            || self.store.txn_offsets.partitions_of_group(name).next().is_some()
            || slots.any(is_committed_locally)
    }

    /// Creates a simple group (no members, no protocol) for offsets committed to a group that does not exist.
    fn create_group_if_missing(&mut self, name: Name) {
        if !self.modern.contains(&name) {
            self.groups.entry(name).or_insert_with_key(|name| Group::new(name.clone(), self.clock.wall_ms));
        }
    }

    /// Handles TxnOffsetCommit. The partition leader has already verified that the producer's transaction is
    /// open.
    pub(crate) fn commit_in_transaction(&mut self, waiter: Waiter, request: &TxnOffsetCommitRequest) {
        let topics =
            request.topics.iter().map(|topic| self.resolve_txn_commit_topic(waiter.version, &topic.name));
        let (topics, commit): (Vec<TopicLookup>, _) = (topics.collect(), to_offset_commit_request(request));
        let checked = self.modern.check_commit(&commit, &topics, None);
        if let Err(mut error) = checked.unwrap_or_else(|| self.check_transactional_commit(request)) {
            if error == ResponseError::IllegalGeneration && waiter.version >= txn_offsets_by_id::BY_ID_FROM {
                error = match (checked, self.groups.get(request.group_id.as_str())) {
                    (Some(_), _) => ResponseError::StaleMemberEpoch,
                    (None, None) => ResponseError::GroupIdNotFound,
                    (None, Some(_)) => error,
                };
            }
            let mut response = commit_error(&commit, error);
            reject_unknown(&mut response, &topics);
            return self.reply(waiter, to_txn_offset_commit_response(response));
        }
        let name: Name = request.group_id.as_str().into();
        let (response, changes) = self.build_commit(&name, &commit, &topics);
        let response = to_txn_offset_commit_response(response);
        if changes.is_empty() {
            return self.reply(waiter, response);
        }
        self.create_group_if_missing(name);
        let producer = ProducerIdAndEpoch { id: request.producer_id.0, epoch: request.producer_epoch };
        self.append_with_producer(
            Some(producer),
            changes,
            Completion::Reply { waiter, response: Box::new(response) },
        );
    }

    /// Checks that the member given in the request, if any, belongs to the group (KIP-447). A rebalance in
    /// progress is not an error.
    fn check_transactional_commit(&self, request: &TxnOffsetCommitRequest) -> Result<(), ResponseError> {
        let (generation, instance_id) = (request.generation_id, request.group_instance_id.as_deref());
        let Some(group) = self.groups.get(request.group_id.as_str()) else {
            return match generation {
                ..0 if self.groups.len() >= GROUPS_MAX => Err(ResponseError::CoordinatorNotAvailable),
                ..0 => Ok(()),
                _ => Err(ResponseError::IllegalGeneration),
            };
        };
        if group.state == State::Dead {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        let has_member_identity = generation >= 0 || !request.member_id.is_empty() || instance_id.is_some();
        if !has_member_identity || (generation < 0 && group.state == State::Empty) {
            return Ok(());
        }
        group.check_member(&request.member_id, instance_id)?;
        if generation == group.generation { Ok(()) } else { Err(ResponseError::IllegalGeneration) }
    }

    fn check_commit(&self, waiter: Waiter, request: &OffsetCommitRequest) -> Result<(), ResponseError> {
        let generation = request.generation_id_or_member_epoch;
        let Some(group) = self.groups.get(request.group_id.as_str()) else {
            return match generation {
                ..0 if self.groups.len() >= GROUPS_MAX => Err(ResponseError::CoordinatorNotAvailable),
                ..0 => Ok(()),
                _ if waiter.version >= VERSION_WITH_GROUP_ID_NOT_FOUND => Err(ResponseError::GroupIdNotFound),
                _ => Err(ResponseError::IllegalGeneration),
            };
        };
        let instance_id = request.group_instance_id.as_deref();
        if group.state == State::Dead {
            return Err(ResponseError::CoordinatorNotAvailable);
        }
        if generation < 0 && group.state == State::Empty {
            // The commit comes from an admin client, or from a consumer that does not use group management.
            return Ok(());
        }
        if generation < 0 && request.member_id.is_empty() && instance_id.is_none() {
            return Err(ResponseError::UnknownMemberId);
        }
        group.check_member(&request.member_id, instance_id)?;
        if generation != group.generation {
            return Err(ResponseError::IllegalGeneration);
        }
        if group.state == State::CompletingRebalance {
            // The member belongs to this generation but has no assignment yet.
            return Err(ResponseError::RebalanceInProgress);
        }
        Ok(())
    }

    fn build_commit(
        &self,
        name: &Name,
        request: &OffsetCommitRequest,
        lookup: &[TopicLookup],
    ) -> (OffsetCommitResponse, Vec<Change>) {
        let expire_timestamp_ms = (request.retention_time_ms != DEFAULT_RETENTION_TIME)
            .then(|| self.clock.wall_ms.saturating_add(request.retention_time_ms));
        let mut changes = Vec::new();
        let mut topics = Vec::with_capacity(request.topics.len());
        for (topic, lookup) in request.topics.iter().zip(lookup) {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let response = OffsetCommitResponsePartition::default().with_partition_index(index);
                let known_topic = match require_partition(lookup, index) {
                    Ok(known_topic) => known_topic,
                    Err(error) => {
                        partitions.push(response.with_error_code(error.code()));
                        continue;
                    }
                };
                if self.is_metadata_too_large(partition) {
                    let error = ResponseError::OffsetMetadataTooLarge;
                    partitions.push(response.with_error_code(error.code()));
                    continue;
                }
                partitions.push(response);
                changes.push(Change::Offset {
                    group: name.clone(),
                    topic: known_topic.name.clone(),
                    partition: index,
                    value: Some(OffsetAndMetadata {
                        offset: partition.committed_offset,
                        leader_epoch: partition.committed_leader_epoch.max(-1),
                        metadata: partition.committed_metadata.as_deref().unwrap_or_default().into(),
                        commit_timestamp_ms: self.clock.wall_ms,
                        expire_timestamp_ms,
                        topic_id: known_topic.id,
                    }),
                });
            }
            topics.push(
                OffsetCommitResponseTopic::default()
                    .with_name(topic.name.clone())
                    .with_topic_id(topic.topic_id)
                    .with_partitions(partitions),
            );
        }
        (OffsetCommitResponse::default().with_topics(topics), changes)
    }

    fn is_metadata_too_large(&self, partition: &OffsetCommitRequestPartition) -> bool {
        let max = usize::try_from(self.config.offset_metadata_max).unwrap_or(0);
        let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
        // A string never has more UTF-16 code units than bytes, so check the cheap byte length first.
        metadata.len() > max && metadata.encode_utf16().count() > max
    }

    pub(crate) fn fetch_offsets(&mut self, waiter: Waiter, request: OffsetFetchRequest) {
        let has_pending_offsets = request.require_stable
            && offset_fetch_groups(&request, waiter.version)
                .iter()
                .any(|group| self.has_pending_offsets(&group.group_id));
        if !has_pending_offsets {
            return self.respond_to_fetch(waiter, &request);
        }
        // Wait for the commits in flight. Otherwise a consumer that takes over a partition could start from
        // an older offset than the one that the previous owner is about to commit successfully.
        let waiting = GroupRequest::without_client(waiter.version, RequestKind::OffsetFetch(request));
        if let Some(GroupRequest { kind: RequestKind::OffsetFetch(request), .. }) =
            self.defer_offset_fetch(waiter.call, waiting)
        {
            self.respond_to_fetch(waiter, &request);
        }
    }

    fn has_pending_offsets(&self, group: &str) -> bool {
        let topics = self.store.offsets_of(group);
        topics.is_some_and(|topics| topics.values().flat_map(|topic| topic.values()).any(Slot::is_pending))
    }

    pub(crate) fn respond_to_fetch(&mut self, waiter: Waiter, request: &OffsetFetchRequest) {
        let groups = offset_fetch_groups(request, waiter.version);
        let responses = groups.iter().map(|group| self.fetch_group_offsets(group, waiter.version));
        let mut responses: Vec<OffsetFetchResponseGroup> = responses.collect();
        if request.require_stable {
            responses.iter_mut().for_each(|group| self.reject_unstable(group));
        }
        let response = build_offset_fetch_response(responses, waiter.version);
        self.reply(waiter, GroupResponse::OffsetFetch(response));
    }

    /// Sets UNSTABLE_OFFSET_COMMIT on partitions with an offset in an open transaction, so that a partition's
    /// new owner waits for the previous owner's transaction.
    fn reject_unstable(&self, group: &mut OffsetFetchResponseGroup) {
        for topic in &mut group.topics {
            let by_id = || self.topics.topic_by_id(&topic.topic_id).map(|known_topic| known_topic.name);
            let name = if topic.name.is_empty() { by_id() } else { Some(topic.name.as_str().into()) };
            let Some(name) = name else { continue };
            for row in &mut topic.partitions {
                if self.store.txn_offsets.contains(&group.group_id, &name, row.partition_index) {
                    *row = partition_fetch_response(row.partition_index, None)
                        .with_error_code(ResponseError::UnstableOffsetCommit.code());
                }
            }
        }
    }

    fn fetch_group_offsets(&self, group: &OffsetFetchRequestGroup, version: i16) -> OffsetFetchResponseGroup {
        if let Err(error) =
            self.modern.check_fetch(&group.group_id, group.member_id.as_deref(), group.member_epoch)
        {
            return offset_fetch_group_error(group, error, version);
        }
        let topics = match &group.topics {
            Some(topics) => {
                topics.iter().map(|topic| self.fetch_topic_offsets(&group.group_id, topic, version)).collect()
            }
            None => self.fetch_all_offsets(&group.group_id),
        };
        OffsetFetchResponseGroup::default().with_group_id(group.group_id.clone()).with_topics(topics)
    }

    fn fetch_topic_offsets(
        &self,
        group: &str,
        topic: &OffsetFetchRequestTopics,
        version: i16,
    ) -> OffsetFetchResponseTopics {
        let lookup = self.resolve_topic(version, &topic.name, &topic.topic_id);
        let partitions = topic.partition_indexes.iter().map(|index| match &lookup {
            Ok(known_topic) => {
                let value = self.store.offset(group, &known_topic.name, *index).and_then(Slot::committed);
                partition_fetch_response(*index, value.filter(|value| known_topic.owns_offset(*index, value)))
            }
            Err(ResponseError::UnknownTopicId) => {
                partition_fetch_response(*index, None).with_error_code(ResponseError::UnknownTopicId.code())
            }
            // No topic has this name, so there are no committed offsets.
            Err(_) => partition_fetch_response(*index, None),
        });
        OffsetFetchResponseTopics::default()
            .with_name(topic.name.clone())
            .with_topic_id(topic.topic_id)
            .with_partitions(partitions.collect())
    }

    fn fetch_all_offsets(&self, group: &str) -> Vec<OffsetFetchResponseTopics> {
        let mut topics = Vec::new();
        for (topic, slots) in self.store.offsets_of(group).into_iter().flatten() {
            let Some(known_topic) = self.topics.topic(topic) else { continue };
            let committed = |(index, slot): (&i32, &Slot<OffsetAndMetadata>)| {
                let value = slot.committed().filter(|value| known_topic.owns_offset(*index, value));
                value.map(|value| partition_fetch_response(*index, Some(value)))
            };
            let partitions: Vec<_> = slots.iter().filter_map(committed).collect();
            if !partitions.is_empty() {
                let name = TopicName(to_str_bytes(topic));
                let response =
                    OffsetFetchResponseTopics::default().with_name(name).with_topic_id(known_topic.id);
                topics.push(response.with_partitions(partitions));
            }
        }
        topics
    }

    pub(crate) fn delete_offsets(&mut self, waiter: Waiter, request: &OffsetDeleteRequest) {
        let name: Name = request.group_id.as_str().into();
        let group = self.groups.get(&name);
        let rejection = match group {
            None if self.modern.stores_offsets(&name) => None,
            None => Some(ResponseError::GroupIdNotFound),
            Some(group) => check_offset_delete(group),
        };
        if let Some(error) = rejection {
            let response = OffsetDeleteResponse::default().with_error_code(error.code());
            return self.reply(waiter, GroupResponse::OffsetDelete(response));
        }
        let mut changes = Vec::new();
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let lookup = self.resolve_topic_by_name(&topic.name);
            let is_subscribed = group.map_or_else(
                || self.modern.is_subscribed(&name, &topic.name),
                |group| group.is_subscribed(&topic.name),
            );
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let index = partition.partition_index;
                let error_code = match require_partition(&lookup, index) {
                    Err(error) => error.code(),
                    Ok(_) if is_subscribed => ResponseError::GroupSubscribedToTopic.code(),
                    Ok(_) => 0,
                };
                partitions.push(
                    OffsetDeleteResponsePartition::default()
                        .with_partition_index(index)
                        .with_error_code(error_code),
                );
                let slot = self.store.offset(&name, &topic.name, index);
                let exists = slot.is_some_and(|slot| slot.newest().is_some())
                    || self.store.txn_offsets.contains(&name, &topic.name, index);
                if error_code == 0 && exists {
                    changes.push(offset_tombstone(&name, &topic.name.as_str().into(), index));
                }
            }
            topics.push(
                OffsetDeleteResponseTopic::default()
                    .with_name(topic.name.clone())
                    .with_partitions(partitions),
            );
        }
        let response = GroupResponse::OffsetDelete(OffsetDeleteResponse::default().with_topics(topics));
        if changes.is_empty() {
            return self.reply(waiter, response);
        }
        self.append(changes, Completion::Reply { waiter, response: Box::new(response) });
    }
}

/// Converts a TxnOffsetCommit request to the equivalent OffsetCommit request.
pub(crate) fn to_offset_commit_request(request: &TxnOffsetCommitRequest) -> OffsetCommitRequest {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|row| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(row.partition_index)
                .with_committed_offset(row.committed_offset)
                .with_committed_leader_epoch(row.committed_leader_epoch)
                .with_committed_metadata(row.committed_metadata.clone())
        });
        OffsetCommitRequestTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    OffsetCommitRequest::default()
        .with_group_id(request.group_id.clone())
        .with_member_id(request.member_id.clone())
        .with_generation_id_or_member_epoch(request.generation_id)
        .with_group_instance_id(request.group_instance_id.clone())
        .with_topics(topics.collect())
}

/// Converts an OffsetCommit response to a TxnOffsetCommit response.
pub(crate) fn to_txn_offset_commit_response(response: OffsetCommitResponse) -> GroupResponse {
    let topics = response.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|row| {
            TxnOffsetCommitResponsePartition::default()
                .with_partition_index(row.partition_index)
                .with_error_code(row.error_code)
        });
        TxnOffsetCommitResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
    });
    GroupResponse::TxnOffsetCommit(TxnOffsetCommitResponse::default().with_topics(topics.collect()))
}

/// Sets the unknown-topic or unknown-partition error on each partition that does not exist, regardless of the
/// result for the other partitions.
fn reject_unknown(response: &mut OffsetCommitResponse, topics: &[TopicLookup]) {
    for (topic, lookup) in response.topics.iter_mut().zip(topics) {
        for row in &mut topic.partitions {
            if let Err(error) = require_partition(lookup, row.partition_index) {
                row.error_code = error.code();
            }
        }
    }
}

/// Returns the change that deletes an offset.
pub(crate) fn offset_tombstone(group: &Name, topic: &Name, partition: i32) -> Change {
    Change::Offset { group: group.clone(), topic: topic.clone(), partition, value: None }
}

fn check_offset_delete(group: &Group) -> Option<ResponseError> {
    match group.state {
        State::Dead => Some(ResponseError::GroupIdNotFound),
        State::Empty => None,
        // For other protocol types, the coordinator cannot determine which offsets are in use.
        _ if group.uses_consumer_protocol() => None,
        _ => Some(ResponseError::NonEmptyGroup),
    }
}

fn partition_fetch_response(index: i32, value: Option<&OffsetAndMetadata>) -> OffsetFetchResponsePartitions {
    let response = OffsetFetchResponsePartitions::default().with_partition_index(index);
    match value {
        Some(value) => response
            .with_committed_offset(value.offset)
            .with_committed_leader_epoch(value.leader_epoch.max(-1))
            .with_metadata(Some(to_str_bytes(&value.metadata))),
        None => response
            .with_committed_offset(-1)
            .with_committed_leader_epoch(-1)
            .with_metadata(Some(StrBytes::new())),
    }
}
