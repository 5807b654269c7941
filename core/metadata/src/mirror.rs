//! The metadata of mirror topics: what is copied from each source cluster, and the state of each topic. Part
//! of the metadata state; every shard reads it from the snapshot. Cheap to clone.
//!
//! A source is known here only by its name. Its addresses and credentials are in the node files.
//!
//! Invariants: this state stays empty until the feature [`crate::command::MIRRORS`] is enabled. A topic is a
//! mirror from the batch that creates it, and a promoted topic never becomes one again (core/docs/safety.md,
//! rule 36).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_security::acl::Binding;
use regex::{RegexSet, RegexSetBuilder};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::chunk_map::ChunkMap;
use super::command::uuid_text;
use super::names::{CLUSTER_METADATA, is_internal};

/// Maximum memory for the compiled patterns of one source.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// Prefixes of the topics in which other brokers keep their own state.
const VENDOR_INTERNAL_PREFIXES: [&str; 3] = ["_redpanda", "_confluent", "__remote_log_metadata"];

/// Prefix of the topics of ksqlDB, which is an ordinary application.
const KSQL_PREFIX: &str = "_confluent-ksql-";

/// The topic configs that follow the source. They decide which records exist, and which are accepted.
pub const SYNCED_CONFIGS: [&str; 8] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// A topic id in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TopicId(#[serde(with = "uuid_text")] pub Uuid);

/// What is copied from one source.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceSettings {
    /// The source's cluster id.
    pub cluster_id: String,
    /// Regular expressions for the topics to mirror.
    pub topics: BTreeSet<String>,
    /// Regular expressions for the groups whose offsets are copied.
    pub groups: BTreeSet<String>,
    /// Whether the ACLs are copied.
    pub copies_acls: bool,
    /// Whether the topics that the next search finds begin at their current end.
    pub from_latest: bool,
    /// Maximum bytes per second that each node fetches.
    pub rate: Option<u64>,
    /// Incremented by each command of a user, so that a search with older settings is rejected.
    pub revision: u64,
}

/// Compiles patterns, each of which must match a whole name.
///
/// # Errors
/// A message that names the invalid pattern.
pub fn compile<'a>(patterns: impl IntoIterator<Item = &'a String>) -> Result<RegexSet, String> {
    let build = |all: &[String]| RegexSetBuilder::new(all).size_limit(PATTERN_BYTES_MAX).build();
    let mut anchored = Vec::new();
    for pattern in patterns {
        if let Err(error) = build(std::slice::from_ref(pattern)) {
            let reason = error.to_string();
            let reason = reason.lines().last().unwrap_or_default().trim_start_matches("error: ");
            return Err(format!(
                "'{pattern}' is not a regular expression ({reason}); '.*' matches every name"
            ));
        }
        anchored.push(format!("^(?:{pattern})$"));
    }
    build(&anchored).map_err(|_| "the patterns are too large; use fewer or shorter ones".to_owned())
}

/// Returns whether a topic holds a broker's own state, and is therefore never mirrored.
#[must_use]
pub fn is_reserved(topic: &str) -> bool {
    is_internal(topic)
        || topic == CLUSTER_METADATA
        || (VENDOR_INTERNAL_PREFIXES.iter().any(|one| topic.starts_with(one))
            && !topic.starts_with(KSQL_PREFIX))
}

/// The state of a mirror topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// Records are being copied.
    #[default]
    Following,
    /// Copying was stopped by a user.
    Paused,
    /// Records are being copied, and a user waits to promote the topic.
    Draining,
    /// Copying has stopped, because the source sent something that cannot be copied.
    Failed,
    /// The topic is an ordinary one. The source is only watched for further records.
    Promoted,
}

impl Phase {
    /// All states.
    pub const ALL: [Self; 5] = [Self::Following, Self::Paused, Self::Draining, Self::Failed, Self::Promoted];

    /// Whether batches of the source are appended.
    #[must_use]
    pub fn is_copying(self) -> bool {
        matches!(self, Self::Following | Self::Draining)
    }

    /// Returns the name that users see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Following => "following",
            Self::Paused => "paused",
            Self::Draining => "draining",
            Self::Failed => "failed",
            Self::Promoted => "promoted",
        }
    }
}

/// A topic that is or was a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorTopic {
    /// The name of the source.
    pub source: String,
    /// The topic's id at the source; zero if the source has no topic ids.
    pub source_topic_id: TopicId,
    /// The state.
    pub phase: Phase,
    /// The reason for [`Phase::Failed`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The offset at which each partition begins, if the mirror was started at the source's end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub starts: Vec<i64>,
    /// The end of each partition's copied records at its promotion; −1 if it was unknown.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ends: Vec<i64>,
    /// Whether the topic is compacted and was behind for longer than `delete.retention.ms`.
    #[serde(default)]
    pub may_lack_tombstones: bool,
}

/// A change to the [`MirrorState`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum MirrorChange {
    /// Sets what is copied from a source. `None` forgets the source and its topics.
    Link { source: String, link: Option<SourceSettings> },
    /// Sets the state of a topic.
    Topic { id: TopicId, topic: MirrorTopic },
    /// Records which ACLs were created on behalf of a source. Only those are deleted on its behalf.
    Acls { source: String, added: Vec<Binding>, removed: Vec<Binding> },
}

/// The sources and the mirror topics.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MirrorState {
    /// The sources by name.
    pub links: Arc<BTreeMap<String, SourceSettings>>,
    /// The ACLs that were created on behalf of each source.
    pub acls: Arc<BTreeMap<String, BTreeSet<Binding>>>,
    /// The topics by id.
    pub topics: ChunkMap<Uuid, Arc<MirrorTopic>>,
}

impl MirrorState {
    /// Returns whether a topic is a mirror, and therefore closed to clients' writes.
    #[must_use]
    pub fn is_mirror(&self, topic: &Uuid) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.phase != Phase::Promoted)
    }

    /// Returns whether a topic accepts batches of its source.
    #[must_use]
    pub fn is_copying(&self, topic: &Uuid) -> bool {
        self.topics.get(topic).is_some_and(|topic| topic.phase.is_copying())
    }

    /// Returns the topics of one source.
    pub fn topics_of<'a>(
        &'a self,
        source: &'a str,
    ) -> impl Iterator<Item = (&'a Uuid, &'a Arc<MirrorTopic>)> {
        self.topics.iter().filter(move |(_, topic)| topic.source == source)
    }

    pub(crate) fn apply(&mut self, change: &MirrorChange) {
        match change {
            MirrorChange::Link { source, link: Some(link) } => {
                Arc::make_mut(&mut self.links).insert(source.clone(), link.clone());
            }
            MirrorChange::Link { source, link: None } => {
                Arc::make_mut(&mut self.links).remove(source);
                Arc::make_mut(&mut self.acls).remove(source);
                let ids: Vec<Uuid> = self.topics_of(source).map(|(id, _)| *id).collect();
                ids.iter().for_each(|id| drop(self.topics.remove(id)));
            }
            MirrorChange::Topic { id, topic } => drop(self.topics.insert(id.0, Arc::new(topic.clone()))),
            MirrorChange::Acls { source, added, removed } => {
                let copied_acls = Arc::make_mut(&mut self.acls).entry(source.clone()).or_default();
                removed.iter().for_each(|binding| _ = copied_acls.remove(binding));
                copied_acls.extend(added.iter().cloned());
            }
        }
    }

    /// Returns the changes that build this state, for a metadata image.
    pub(crate) fn to_changes(&self) -> Vec<MirrorChange> {
        let links = self.links.iter();
        let links = links
            .map(|(source, link)| MirrorChange::Link { source: source.clone(), link: Some(link.clone()) });
        let acls = self.acls.iter().map(|(source, copied_acls)| MirrorChange::Acls {
            source: source.clone(),
            added: copied_acls.iter().cloned().collect(),
            removed: Vec::new(),
        });
        let topics = self.topics.iter();
        let topics =
            topics.map(|(id, topic)| MirrorChange::Topic { id: TopicId(*id), topic: (**topic).clone() });
        links.chain(acls).chain(topics).collect()
    }
}

#[doc(hidden)]
pub use crate::former::mirror::*;
