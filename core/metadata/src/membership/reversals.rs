//! The marks of new replicas whose addition was reversed, although they are still assigned. Pure.
//!
//! Such a replica was cancelled and then assigned again, or its leader removes it from the Raft group to refill it. A late report
//! of the cancellation, or a late request for a new peer id, would drop it. The mark tells every leader not to add it under its
//! present id (core/docs/safety.md, rule 9). It is stored as a feature, which every version preserves:
//!
//! ```text
//! reversal.TOPIC_ID.PARTITION.PEER    level 1
//! ```
//!
//! A snapshot keeps these marks apart from the others, because a change of those makes every shard visit all its partitions.
//!
//! Invariant: a mark stays until its partition's reassignment is complete. One that an older controller leaves behind is
//! harmless, because that peer id is never added again.

use std::collections::BTreeSet;

use chronik_wal_format::planted::InternalBug;
use chronik_wal_format::types::PeerId;
use uuid::Uuid;

use crate::command::{Command, Replica};
use crate::state::{Broker, MetadataState};

pub(super) const PREFIX: &str = "reversal.";

/// Returns the peer id of a mark.
pub(super) fn parse(feature: &str) -> Option<PeerId> {
    feature.strip_prefix(PREFIX)?.rsplit_once('.')?.1.parse().ok().map(PeerId)
}

pub(super) fn all(state: &MetadataState) -> BTreeSet<PeerId> {
    state.features_with_prefix(PREFIX.to_owned()).filter_map(|(feature, _)| parse(feature)).collect()
}

impl MetadataState {
    /// Returns the commands that mark those of `replicas` that a partition is adding.
    pub(crate) fn mark_reversals(&self, id: &Uuid, partition: i32, replicas: &[Replica]) -> Vec<Command> {
        let adding = self.partition(id, partition).into_iter().flat_map(|one| &*one.adding);
        let names = adding
            .filter(|replica| replicas.contains(replica))
            .map(|replica| format!("{PREFIX}{id}.{partition}.{}", replica.peer));
        names.map(|name| Command::SetFeature { name, level: 1 }).collect()
    }

    /// Returns the commands that set or clear marks because of `command`, which has not been applied yet.
    pub(crate) fn reversal_commands(&self, command: &Command) -> Vec<Command> {
        let clear = |prefix| {
            let marks = self.features_with_prefix(prefix);
            marks.map(|(name, _)| Command::SetFeature { name: name.to_owned(), level: 0 }).collect()
        };
        match command {
            _ if InternalBug::DroppedReplicaAdded.is_planted() => Vec::new(),
            // Each shard of such a node would visit all its partitions for every mark.
            Command::PlaceReplicas { .. } if self.brokers().values().any(Broker::runs_older_version) => {
                Vec::new()
            }
            Command::PlaceReplicas { id, partition, replicas } => {
                let removing = self.partition(id, *partition).into_iter().flat_map(|one| &*one.removing);
                let reassigned = Vec::from_iter(removing.copied().filter(|one| replicas.contains(one)));
                self.mark_reversals(id, *partition, &reassigned)
            }
            Command::CompletePlacement { id, partition, .. } => clear(format!("{PREFIX}{id}.{partition}.")),
            Command::DeleteTopic { id } => clear(format!("{PREFIX}{id}.")),
            _ => Vec::new(),
        }
    }
}
