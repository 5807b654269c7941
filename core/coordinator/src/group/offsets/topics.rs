//! Ties offsets to topic ids rather than names, and deletes the offsets of deleted topics, including offsets
//! that are loaded after the deletion.
//!
//! An offset record contains the topic name and also the topic id, because the name may have been reused by
//! the time the record is read. Only the cluster metadata shows whether that topic still exists. An offset
//! without a topic id (written by an older version) is matched by name. Deleting a topic removes all such
//! offsets that were committed before the deletion.
//!
//! Invariant: an offset is never returned for a topic other than the one it was committed for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_net_codec::modern::ModernRequest;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::offset_tombstone;
use crate::Name;
use crate::api::{GroupRequest, RequestKind};
use crate::group::appends::Completion;
use crate::group::modern::Settings;
use crate::group::service::{Clock, GroupCoordinator};
use crate::group::store::{Change, Slot};
use crate::records::{OffsetAndMetadata, RecordKey};

/// First version of OffsetCommit and OffsetFetch that identifies topics by id (KIP-848).
const FIRST_VERSION_WITH_TOPIC_ID: i16 = 10;
/// Maximum number of topic deletions that this node remembers while another node is the coordinator. The
/// coordinator persists each deletion within a shard step or two, so this node needs the list only if the
/// coordinator fails during that time.
const DELETIONS_KEPT_MAX: usize = 1_024;

/// This node's view of the cluster's topics and group configs.
pub trait Topics: Send + Sync {
    /// Looks up a topic by name.
    fn topic(&self, name: &str) -> Option<KnownTopic>;
    /// Looks up a topic by id.
    fn topic_by_id(&self, id: &Uuid) -> Option<KnownTopic>;
    /// Returns the names of all topics.
    fn names(&self) -> Vec<&Name>;
    /// Returns the settings of a consumer, share or streams group.
    fn settings(&self, group: &str) -> Arc<Settings>;
    /// Whether a recovery may have lost the latest epochs and transactions of a transactional producer. Internal.
    #[doc(hidden)]
    fn may_have_lost_state(&self, _transactional_id: &str, _producer_id: i64) -> bool {
        false
    }
}

/// The topic metadata that a coordinator needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownTopic {
    /// The topic name.
    pub name: Name,
    /// The topic id.
    pub id: Uuid,
    /// Number of partitions.
    pub partition_count: usize,
}

impl KnownTopic {
    /// Whether the topic has a partition with this index.
    #[must_use]
    pub fn has_partition(&self, partition: i32) -> bool {
        usize::try_from(partition).is_ok_and(|partition| partition < self.partition_count)
    }

    /// Whether an offset stored under this topic's name belongs to this topic rather than to an earlier one
    /// with the same name.
    pub(crate) fn owns_offset(&self, partition: i32, value: &OffsetAndMetadata) -> bool {
        self.has_partition(partition) && (value.topic_id.is_nil() || value.topic_id == self.id)
    }
}

/// The result of looking up a requested topic: the topic, or the error for the client.
pub(crate) type TopicLookup = Result<KnownTopic, ResponseError>;

/// Returns the topic if it exists and has this partition.
pub(crate) fn require_partition(topic: &TopicLookup, partition: i32) -> Result<&KnownTopic, ResponseError> {
    let topic = topic.as_ref().map_err(|error| *error)?;
    if topic.has_partition(partition) { Ok(topic) } else { Err(ResponseError::UnknownTopicOrPartition) }
}

/// Topics deleted while this coordinator was inactive: name and deletion time in Unix milliseconds, oldest
/// first.
#[derive(Default)]
pub(crate) struct Deletions(VecDeque<(Name, i64)>);

impl Deletions {
    fn record(&mut self, topic: &str, wall_ms: i64) {
        if self.0.len() >= DELETIONS_KEPT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((topic.into(), wall_ms));
    }
}

impl GroupCoordinator {
    /// Updates the topic metadata. Deleted topics must also be reported with
    /// [`GroupCoordinator::topic_deleted`].
    pub fn set_topics(&mut self, topics: Arc<dyn Topics>) {
        self.topics = topics;
        self.modern.topics_version += 1;
    }

    /// Looks up a topic of a TxnOffsetCommit request.
    pub(crate) fn resolve_txn_commit_topic(&self, version: i16, name: &str) -> TopicLookup {
        match chronik_net_codec::txn_offsets_by_id::topic_id(version, name) {
            Some(id) => self.topics.topic_by_id(&id).ok_or(ResponseError::UnknownTopicId),
            None => self.resolve_topic_by_name(name),
        }
    }

    /// Whether a request would be rejected because it refers to topics or partitions missing from the
    /// metadata. They may be so new that this node has not learned of them yet.
    #[must_use]
    pub fn references_unknown_topics(&self, request: &GroupRequest) -> bool {
        let version = request.version;
        self.is_active()
            && match &request.kind {
                RequestKind::OffsetCommit(request) => request.topics.iter().any(|topic| {
                    let lookup = self.resolve_topic(version, &topic.name, &topic.topic_id);
                    topic
                        .partitions
                        .iter()
                        .any(|row| require_partition(&lookup, row.partition_index).is_err())
                }),
                RequestKind::TxnOffsetCommit(request) => request.topics.iter().any(|topic| {
                    let lookup = self.resolve_txn_commit_topic(version, &topic.name);
                    topic
                        .partitions
                        .iter()
                        .any(|row| require_partition(&lookup, row.partition_index).is_err())
                }),
                RequestKind::OffsetDelete(request) => request.topics.iter().any(|topic| {
                    let lookup = self.resolve_topic_by_name(&topic.name);
                    topic
                        .partitions
                        .iter()
                        .any(|row| require_partition(&lookup, row.partition_index).is_err())
                }),
                RequestKind::Modern(request, _) => match &**request {
                    ModernRequest::AlterShareGroupOffsets(requested) => {
                        requested.topics.iter().any(|topic| self.topics.topic(&topic.topic_name).is_none())
                    }
                    _ => false,
                },
                // In versions that use names, an unknown topic is not an error; it simply has no offsets.
                RequestKind::OffsetFetch(request) if version >= FIRST_VERSION_WITH_TOPIC_ID => {
                    let mut topics =
                        request.groups.iter().filter_map(|group| group.topics.as_ref()).flatten();
                    topics.any(|topic| self.resolve_topic(version, &topic.name, &topic.topic_id).is_err())
                }
                _ => false,
            }
    }

    /// Looks up a topic of an OffsetCommit or OffsetFetch: by id in newer versions, otherwise by name.
    pub(crate) fn resolve_topic(&self, version: i16, name: &str, id: &Uuid) -> TopicLookup {
        match version >= FIRST_VERSION_WITH_TOPIC_ID {
            true => self.topics.topic_by_id(id).ok_or(ResponseError::UnknownTopicId),
            false => self.resolve_topic_by_name(name),
        }
    }

    /// Looks up a topic by name.
    pub(crate) fn resolve_topic_by_name(&self, name: &str) -> TopicLookup {
        self.topics.topic(name).ok_or(ResponseError::UnknownTopicOrPartition)
    }

    /// Whether an offset belongs to the topic that currently has this name.
    fn belongs_to_current_topic(&self, topic: &str, partition: i32, value: &OffsetAndMetadata) -> bool {
        self.topics.topic(topic).is_some_and(|known| known.owns_offset(partition, value))
    }

    /// Whether offsets were loaded for topics or partitions that are missing from the metadata. Such topics
    /// were either deleted or are not yet known to this node. To distinguish the two cases,
    /// [`GroupCoordinator::activate`] needs metadata that is at least as recent as the records.
    #[must_use]
    pub fn has_orphaned_offsets(&self) -> bool {
        // Modern groups always need current metadata. Otherwise they would revoke partitions that exist but
        // that this node does not know about yet.
        self.modern.live_records(0).next().is_some()
            || self
                .with_transactional_offsets(self.store.all_offsets())
                .any(|((_, topic, partition), value)| !self.belongs_to_current_topic(topic, partition, value))
    }

    /// Returns the newest value of each slot, followed by the offsets of open transactions.
    fn with_transactional_offsets<'a>(
        &'a self,
        slots: impl Iterator<Item = (&'a Name, &'a Name, i32, &'a Slot<OffsetAndMetadata>)>,
    ) -> impl Iterator<Item = (OffsetKey<'a>, &'a OffsetAndMetadata)> {
        let stored = slots
            .filter_map(|(group, topic, partition, slot)| Some(((group, topic, partition), slot.newest()?)));
        stored.chain(self.store.txn_offsets.values().filter_map(|(key, value)| match key {
            RecordKey::Offset { group, topic, partition } => Some(((group, topic, *partition), value)),
            RecordKey::Group { .. } => None,
        }))
    }

    /// Deletes the offsets of topics and partitions that do not exist.
    pub(crate) fn delete_orphaned_offsets(&mut self) {
        let deletions: BTreeMap<&str, i64> =
            self.deletions.0.iter().map(|(name, at)| (&**name, *at)).collect();
        let is_orphaned = |topic: &Name, partition: i32, value: &OffsetAndMetadata| {
            let predates_deletion =
                |deleted_ms: &i64| value.topic_id.is_nil() && value.commit_timestamp_ms <= *deleted_ms;
            deletions.get(&**topic).is_some_and(predates_deletion)
                || !self.belongs_to_current_topic(topic, partition, value)
        };
        let changes = tombstones(|| self.with_transactional_offsets(self.store.all_offsets()), is_orphaned);
        self.append(changes, Completion::Nothing);
    }

    /// Deletes a deleted topic's offsets in every group. Offsets of other topics with the same name are kept.
    pub fn topic_deleted(&mut self, topic: &str, topic_id: Uuid, now_ms: u64, wall_ms: i64) {
        if !self.is_active() {
            return self.deletions.record(topic, wall_ms);
        }
        self.clock = Clock { now_ms, wall_ms };
        let is_of_topic = |name: &Name, _, value: &OffsetAndMetadata| {
            **name == *topic && (value.topic_id.is_nil() || value.topic_id == topic_id)
        };
        let changes =
            tombstones(|| self.with_transactional_offsets(self.store.offsets_in_topic(topic)), is_of_topic);
        self.append(changes, Completion::Nothing);
        self.remove_topic_from_share_groups(topic_id);
    }
}

/// Group, topic and partition.
type OffsetKey<'a> = (&'a Name, &'a Name, i32);

/// Returns a tombstone for each key whose values all satisfy `should_delete`. All values are checked because a
/// tombstone deletes both the committed and the pending offsets of its key, and some of those may belong to a
/// re-created topic.
fn tombstones<'a, I: Iterator<Item = (OffsetKey<'a>, &'a OffsetAndMetadata)>>(
    values: impl Fn() -> I,
    should_delete: impl Fn(&Name, i32, &OffsetAndMetadata) -> bool,
) -> Vec<Change> {
    let offsets_to_delete =
        values().filter(|((_, topic, partition), value)| should_delete(topic, *partition, value));
    let mut keys: BTreeSet<OffsetKey<'a>> = offsets_to_delete.map(|(key, _)| key).collect();
    if !keys.is_empty() {
        values()
            .filter(|((_, topic, partition), value)| !should_delete(topic, *partition, value))
            .for_each(|(key, _)| _ = keys.remove(&key));
    }
    keys.into_iter().map(|(group, topic, partition)| offset_tombstone(group, topic, partition)).collect()
}
