//! The marks of reversed assignments. Pure.
//!
//! An assignment is *reversed* if it keeps a replica that an earlier one removed, and adds no new replica. A late report for the
//! earlier one would match again after a further change, and drop that replica (core/docs/safety.md, rule 9). The mark tells
//! every leader not to add a replica under its present id. It is stored as a feature, which every version preserves:
//!
//! ```text
//! reversal.TOPIC_ID.PARTITION    the level is the number of replicas, including those being removed
//! ```
//!
//! Invariant: the list of replicas only grows until a reassignment completes. A new peer id therefore ends a mark's validity, even
//! if an older controller assigns it.

use std::collections::BTreeMap;

use chronik_wal_format::planted::InternalBug;

use crate::balancer::PartitionKey;
use crate::command::{Command, Replica};
use crate::state::MetadataState;

pub(super) const PREFIX: &str = "reversal.";

/// The level of each mark.
pub(super) type Reversals = BTreeMap<PartitionKey, i16>;

/// Returns the level that a mark has while it is valid for these replicas.
pub(super) fn level_of(replicas: &[Replica]) -> i16 {
    i16::try_from(replicas.len()).unwrap_or(i16::MAX)
}

pub(super) fn parse(feature: &str) -> Option<PartitionKey> {
    let (topic, partition) = feature.strip_prefix(PREFIX)?.split_once('.')?;
    Some(PartitionKey(topic.parse().ok()?, partition.parse().ok()?))
}

pub(super) fn all(state: &MetadataState) -> Reversals {
    let marks = state.features_with_prefix(PREFIX.to_owned());
    marks.filter_map(|(feature, level)| Some((parse(feature)?, level))).collect()
}

impl MetadataState {
    /// Returns the commands that set or clear marks because of `command`, which has not been applied yet.
    pub(crate) fn reversal_commands(&self, command: &Command) -> Vec<Command> {
        let set = |name: String, level| {
            Vec::from_iter(
                (self.feature_level(&name) != level).then_some(Command::SetFeature { name, level }),
            )
        };
        match command {
            _ if InternalBug::DroppedReplicaAdded.is_planted() => Vec::new(),
            Command::PlaceReplicas { id, partition, replicas } => match self.partition(id, *partition) {
                Some(before)
                    if replicas.iter().any(|replica| before.removing.contains(replica))
                        && replicas.iter().all(|replica| before.replicas.contains(replica)) =>
                {
                    set(format!("{PREFIX}{id}.{partition}"), level_of(&before.replicas))
                }
                _ => Vec::new(),
            },
            Command::CompletePlacement { id, partition, .. } => set(format!("{PREFIX}{id}.{partition}"), 0),
            Command::DeleteTopic { id } => {
                let marks = self.features_with_prefix(format!("{PREFIX}{id}."));
                marks.flat_map(|(name, _)| set(name.to_owned(), 0)).collect()
            }
            _ => Vec::new(),
        }
    }
}
