//! The metadata of tiered storage: where the objects of restored topics are, and which deleted topics may
//! still have objects. Part of the metadata state; every shard reads it from the snapshot. Cheap to clone.
//!
//! Invariant: this state stays empty until the feature [`crate::command::TIERING`] is enabled, so that it
//! never differs between an older and a newer node.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_wal_format::types::{KafkaOffset, Term};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::chunk_map::ChunkMap;
use super::command::uuid_text;

/// Maximum number of tombstones. The objects of further deleted topics stay in the store.
pub const TOMBSTONES_MAX: usize = 100_000;

/// An earlier cluster whose directory holds objects of a restored topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The cluster id.
    pub cluster: String,
    /// Number of partitions that the topic had in that cluster.
    pub partitions: i32,
    /// The term at which the partitions were restored. It is above the terms of all that cluster's objects.
    pub below_term: Term,
    /// Whether this cluster has taken the objects over, and so deletes them when they expire.
    pub is_owned: bool,
}

/// The state with which every replica of a restored partition is created.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionStart {
    /// The log start offset.
    pub log_start: KafkaOffset,
    /// The encoded object list, in base64. Empty if the partition has no records.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    list: String,
    /// The transactions that the end of the objects has cut, each as its producer id, its first offset and that end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    cut_transactions: Vec<(i64, KafkaOffset, KafkaOffset)>,
}

impl PartitionStart {
    /// Creates the state from an encoded object list.
    #[must_use]
    pub fn new(log_start: KafkaOffset, list: &[u8]) -> Self {
        Self { log_start, list: STANDARD.encode(list), cut_transactions: Vec::new() }
    }

    /// Sets [`Self::cut_transactions`].
    #[must_use]
    pub fn with_incomplete_transactions(
        self,
        cut_transactions: Vec<(i64, KafkaOffset, KafkaOffset)>,
    ) -> Self {
        Self { cut_transactions, ..self }
    }

    /// Returns the producer id and the offsets of each transaction whose end was not uploaded. They count as aborted.
    #[must_use]
    pub fn cut_transactions(&self) -> &[(i64, KafkaOffset, KafkaOffset)] {
        &self.cut_transactions
    }

    /// Returns the encoded object list, or `None` if it is not base64.
    #[must_use]
    pub fn list(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.list).ok()
    }
}

/// A topic that was restored from another cluster's objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredTopic {
    /// The clusters that had the topic before this one, oldest first. Never empty.
    pub origins: Vec<Origin>,
    /// The partitions that were restored. Partitions that are added later begin empty.
    pub partitions: Vec<PartitionStart>,
}

impl RestoredTopic {
    /// Returns the cluster that holds a partition's objects of this term, unless that is this cluster.
    #[must_use]
    pub fn origin_of(&self, partition: i32, term: Term) -> Option<&Origin> {
        self.origins.iter().find(|origin| partition < origin.partitions && term < origin.below_term)
    }

    /// Returns the ids of the earlier clusters in whose directories this cluster deletes objects.
    pub fn owned_clusters(&self) -> impl Iterator<Item = &str> {
        self.origins.iter().filter(|origin| origin.is_owned).map(|origin| &*origin.cluster)
    }
}

/// A deleted topic that may still have objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tombstone {
    /// The earlier clusters in whose directories the topic's objects must be deleted too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<String>,
    /// The Unix time in milliseconds at which the objects were first deleted. They are deleted once more a
    /// day later, because an upload may arrive late.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swept_at_ms: Option<i64>,
}

/// A change to the [`StoreState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum StoreChange {
    /// Sets the initial state of a topic that the same batch creates.
    Restored {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// Its state.
        topic: RestoredTopic,
    },
    /// Records the first deletion of a deleted topic's objects, or a [generation](Self::generation_began).
    Swept {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
        /// The Unix time in milliseconds.
        at_ms: i64,
    },
    /// Drops a tombstone after the second deletion.
    Forgotten {
        /// The topic.
        #[serde(with = "uuid_text")]
        id: Uuid,
    },
}

impl StoreChange {
    /// Returns the change that records a new generation of the store. It is a sweep of the nil id, which no topic has,
    /// so that nodes of earlier releases read it without effect.
    #[must_use]
    pub fn generation_began(generation: u64) -> Self {
        Self::Swept { id: Uuid::nil(), at_ms: generation.cast_signed() }
    }

    /// Returns the generation that this change records, or 0.
    pub(crate) fn generation(&self) -> u64 {
        match self {
            Self::Swept { id, at_ms } if id.is_nil() => at_ms.cast_unsigned(),
            _ => 0,
        }
    }
}

/// The restored topics and the tombstones, by topic id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoreState {
    /// The restored topics.
    pub restored: ChunkMap<Uuid, Arc<RestoredTopic>>,
    /// The deleted topics that may still have objects.
    pub deleted: ChunkMap<Uuid, Tombstone>,
}

impl StoreState {
    /// Returns the term in which the partitions of a topic begin, if it was restored. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn restored_term(&self, topic: &Uuid) -> Option<Term> {
        Some(self.restored.get(topic)?.origins.last()?.below_term)
    }

    /// Applies a change. A change to a tombstone that no longer exists has no effect.
    pub(crate) fn apply(&mut self, change: &StoreChange) {
        match change {
            StoreChange::Restored { id, topic } => drop(self.restored.insert(*id, Arc::new(topic.clone()))),
            StoreChange::Swept { id, at_ms } => {
                self.deleted.get_mut(id).into_iter().for_each(|found| found.swept_at_ms = Some(*at_ms));
            }
            StoreChange::Forgotten { id } => drop(self.deleted.remove(id)),
        }
    }

    pub(crate) fn on_topic_deleted(&mut self, id: &Uuid) {
        let restored = self.restored.remove(id);
        let clusters = restored.iter().flat_map(|topic| topic.owned_clusters()).map(str::to_owned).collect();
        if self.deleted.len() < TOMBSTONES_MAX {
            self.deleted.insert(*id, Tombstone { clusters, swept_at_ms: None });
        }
    }

    /// Returns the state for a metadata image, or `None` if it is empty.
    pub(crate) fn to_image(&self) -> Option<StoreImage> {
        let restored = self.restored.iter().map(|(id, topic)| (TopicId(*id), RestoredTopic::clone(topic)));
        let deleted = self.deleted.iter().map(|(id, tombstone)| (TopicId(*id), tombstone.clone()));
        (!self.restored.is_empty() || !self.deleted.is_empty())
            .then(|| StoreImage { restored: restored.collect(), deleted: deleted.collect() })
    }
}

#[derive(Serialize, Deserialize)]
struct TopicId(#[serde(with = "uuid_text")] Uuid);

/// The [`StoreState`] in a metadata image.
#[derive(Serialize, Deserialize)]
pub(crate) struct StoreImage {
    restored: Vec<(TopicId, RestoredTopic)>,
    deleted: Vec<(TopicId, Tombstone)>,
}

impl From<StoreImage> for StoreState {
    fn from(image: StoreImage) -> Self {
        let mut state = Self::default();
        image.restored.into_iter().for_each(|(id, topic)| drop(state.restored.insert(id.0, Arc::new(topic))));
        image.deleted.into_iter().for_each(|(id, tombstone)| drop(state.deleted.insert(id.0, tombstone)));
        state
    }
}
