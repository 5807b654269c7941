//! Offsets belong to topics, not to names: deletes the offsets of a deleted topic, also those that are found
//! later.
//!
//! A record names its topic, and since it may be read long after, carries the topic's id as well. Only the
//! metadata tell whether that topic is still there. An offset without an id (written by an older version)
//! goes by the name; of those, a deletion takes all that were
//! committed before it.
//!
//! Invariant: no offset is shown for a topic that it was not committed for.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use chronik_net::codec::modern::ModernRequest;
use kafka_protocol::ResponseError;
use uuid::Uuid;

use super::Name;
use super::api::{GroupRequest, RequestKind};
use super::appends::Completion;
use super::modern::Settings;
use super::offsets::offset_tombstone;
use super::records::{OffsetAndMetadata, RecordKey};
use super::service::{Clock, GroupCoordinator};
use super::store::{Change, Slot};

/// First version of OffsetCommit and OffsetFetch that names topics by id (KIP-848).
const BY_ID_FROM: i16 = 10;
/// Deletions remembered while another node coordinates: that node records them within a turn or two, unless
/// it stops just then.
const DELETIONS_KEPT_MAX: usize = 1_024;

/// The topics of the cluster and the configs of its groups, as far as this node knows.
pub trait Topics: Send + Sync {
    /// The topic that has this name.
    fn topic(&self, name: &str) -> Option<KnownTopic>;
    /// The topic that has this id.
    fn topic_by_id(&self, id: &Uuid) -> Option<KnownTopic>;
    /// The names of all.
    fn names(&self) -> Vec<&Name>;
    /// What a consumer, share or streams group obeys.
    fn settings(&self, group: &str) -> Arc<Settings>;
}

/// What a coordinator has to know of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownTopic {
    /// Its name.
    pub name: Name,
    /// Its id.
    pub id: Uuid,
    /// How many partitions it has.
    pub partition_count: usize,
}

impl KnownTopic {
    /// Whether it has a partition of this number.
    #[must_use]
    pub fn has_partition(&self, number: i32) -> bool {
        usize::try_from(number).is_ok_and(|number| number < self.partition_count)
    }

    /// Whether what was committed for a partition under its name was committed for it.
    pub(super) fn holds(&self, partition: i32, value: &OffsetAndMetadata) -> bool {
        self.has_partition(partition) && (value.topic_id.is_nil() || value.topic_id == self.id)
    }
}

/// A topic of a request: there, or what the client is told of it.
pub(super) type Named = Result<KnownTopic, ResponseError>;

/// The topic if it has this partition as well.
pub(super) fn with_partition(topic: &Named, number: i32) -> Result<&KnownTopic, ResponseError> {
    let topic = topic.as_ref().map_err(|error| *error)?;
    if topic.has_partition(number) { Ok(topic) } else { Err(ResponseError::UnknownTopicOrPartition) }
}

/// Topics that were deleted while this coordinator did not lead: name and Unix milliseconds, the newest last.
#[derive(Default)]
pub(super) struct Deletions(VecDeque<(Name, i64)>);

impl Deletions {
    fn note(&mut self, topic: &str, wall_ms: i64) {
        if self.0.len() >= DELETIONS_KEPT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((topic.into(), wall_ms));
    }
}

impl GroupCoordinator {
    /// The metadata have changed. Deleted topics are told of by [`GroupCoordinator::topic_deleted`] besides.
    pub fn set_topics(&mut self, topics: Arc<dyn Topics>) {
        self.topics = topics;
        self.modern.topics_version += 1;
    }

    /// Whether a request would be refused because of topics or partitions that the metadata do not name. They
    /// may be new, and not known to this node yet.
    #[must_use]
    pub fn names_unknown_topics(&self, request: &GroupRequest) -> bool {
        let version = request.version;
        self.is_active()
            && match &request.kind {
                RequestKind::OffsetCommit(request) => request.topics.iter().any(|topic| {
                    let named = self.named_topic(version, &topic.name, &topic.topic_id);
                    topic.partitions.iter().any(|row| with_partition(&named, row.partition_index).is_err())
                }),
                RequestKind::TxnOffsetCommit(request) => request.topics.iter().any(|topic| {
                    let named = self.topic_of_name(&topic.name);
                    topic.partitions.iter().any(|row| with_partition(&named, row.partition_index).is_err())
                }),
                RequestKind::OffsetDelete(request) => request.topics.iter().any(|topic| {
                    let named = self.topic_of_name(&topic.name);
                    topic.partitions.iter().any(|row| with_partition(&named, row.partition_index).is_err())
                }),
                RequestKind::Modern(request, _) => match &**request {
                    ModernRequest::AlterShareGroupOffsets(asked) => {
                        asked.topics.iter().any(|topic| self.topics.topic(&topic.topic_name).is_none())
                    }
                    _ => false,
                },
                // By name, what is not there has no offsets.
                RequestKind::OffsetFetch(request) if version >= BY_ID_FROM => {
                    let mut topics =
                        request.groups.iter().filter_map(|group| group.topics.as_ref()).flatten();
                    topics.any(|topic| self.named_topic(version, &topic.name, &topic.topic_id).is_err())
                }
                _ => false,
            }
    }

    /// The topic that an OffsetCommit or OffsetFetch names, by its id in newer versions.
    pub(super) fn named_topic(&self, version: i16, name: &str, id: &Uuid) -> Named {
        match version >= BY_ID_FROM {
            true => self.topics.topic_by_id(id).ok_or(ResponseError::UnknownTopicId),
            false => self.topic_of_name(name),
        }
    }

    /// The topic that has a name.
    pub(super) fn topic_of_name(&self, name: &str) -> Named {
        self.topics.topic(name).ok_or(ResponseError::UnknownTopicOrPartition)
    }

    /// Whether an offset counts for the topic that has the name now.
    fn is_current(&self, topic: &str, partition: i32, value: &OffsetAndMetadata) -> bool {
        self.topics.topic(topic).is_some_and(|known| known.holds(partition, value))
    }

    /// Whether offsets were loaded for topics or partitions that the metadata do not name: deleted ones, or
    /// ones that this node has yet to hear of. The metadata have to be as new as the records before
    /// [`GroupCoordinator::activate`] may tell.
    #[must_use]
    pub fn has_strays(&self) -> bool {
        // Modern groups would take partitions from their members that only this node has not heard of.
        self.modern.live_records(0).next().is_some()
            || self
                .with_open(self.store.all_offsets())
                .any(|((_, topic, partition), value)| !self.is_current(topic, partition, value))
    }

    /// The newest value of each of these slots, and the offsets of open transactions.
    fn with_open<'a>(
        &'a self,
        slots: impl Iterator<Item = (&'a Name, &'a Name, i32, &'a Slot<OffsetAndMetadata>)>,
    ) -> impl Iterator<Item = (OffsetKey<'a>, &'a OffsetAndMetadata)> {
        let stored = slots
            .filter_map(|(group, topic, partition, slot)| Some(((group, topic, partition), slot.newest()?)));
        stored.chain(self.store.open.values().filter_map(|(key, value)| match key {
            RecordKey::Offset { group, topic, partition } => Some(((group, topic, *partition), value)),
            RecordKey::Group { .. } => None,
        }))
    }

    /// Deletes what was committed for topics and partitions that are not there.
    pub(super) fn drop_strays(&mut self) {
        let deletions: BTreeMap<&str, i64> =
            self.deletions.0.iter().map(|(name, at)| (&**name, *at)).collect();
        let is_stray = |topic: &Name, partition: i32, value: &OffsetAndMetadata| {
            let is_before =
                |deleted_ms: &i64| value.topic_id.is_nil() && value.commit_timestamp_ms <= *deleted_ms;
            deletions.get(&**topic).is_some_and(is_before) || !self.is_current(topic, partition, value)
        };
        let changes = tombstones(|| self.with_open(self.store.all_offsets()), is_stray);
        self.append(changes, Completion::Nothing);
    }

    /// A topic is gone: so are the offsets in it, in every group. Those of other topics of that name are
    /// kept.
    pub fn topic_deleted(&mut self, topic: &str, topic_id: Uuid, now_ms: u64, wall_ms: i64) {
        if !self.is_active() {
            return self.deletions.note(topic, wall_ms);
        }
        self.clock = Clock { now_ms, wall_ms };
        let is_of_topic = |name: &Name, _, value: &OffsetAndMetadata| {
            **name == *topic && (value.topic_id.is_nil() || value.topic_id == topic_id)
        };
        let changes = tombstones(|| self.with_open(self.store.offsets_in_topic(topic)), is_of_topic);
        self.append(changes, Completion::Nothing);
        self.shared_topic_deleted(topic_id);
    }
}

/// Group, topic and partition.
type OffsetKey<'a> = (&'a Name, &'a Name, i32);

/// Tombstones for the keys of which every value is gone. A tombstone deletes the committed offset and the pending
/// ones of its key alike, and some of them may belong to a re-created topic.
fn tombstones<'a, I: Iterator<Item = (OffsetKey<'a>, &'a OffsetAndMetadata)>>(
    values: impl Fn() -> I,
    is_gone: impl Fn(&Name, i32, &OffsetAndMetadata) -> bool,
) -> Vec<Change> {
    let gone = values().filter(|((_, topic, partition), value)| is_gone(topic, *partition, value));
    let mut keys: BTreeSet<OffsetKey<'a>> = gone.map(|(key, _)| key).collect();
    if !keys.is_empty() {
        values()
            .filter(|((_, topic, partition), value)| !is_gone(topic, *partition, value))
            .for_each(|(key, _)| _ = keys.remove(&key));
    }
    keys.into_iter().map(|(group, topic, partition)| offset_tombstone(group, topic, partition)).collect()
}
