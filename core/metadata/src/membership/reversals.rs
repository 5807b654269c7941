//! The marks of new replicas that were cancelled and then assigned again. Pure.
//!
//! A late report of the cancellation would match again after a further change, and drop such a replica. The mark tells every
//! leader not to add it under its present id (core/docs/safety.md, rule 9). It is stored as a feature, which every version
//! preserves:
//!
//! ```text
//! reversal.TOPIC_ID.PARTITION.PEER    level 1
//! ```
//!
//! Invariant: a mark stays until its partition's reassignment is complete. One that an older controller leaves behind is
//! harmless, because that peer id is never added again.

use std::collections::BTreeSet;

use chronik_wal_format::planted::InternalBug;
use chronik_wal_format::types::PeerId;

use crate::command::Command;
use crate::state::MetadataState;

pub(super) const PREFIX: &str = "reversal.";

/// Returns whether a planted bug turns off the rules against late requests. Besides their own, these are two rare bugs whose known
/// seeds depend on the timing without those rules.
#[must_use]
pub fn ignores_late_requests() -> bool {
    [InternalBug::DroppedReplicaAdded, InternalBug::ReturnedNodeAccepted, InternalBug::CompletionUnconfirmed]
        .into_iter()
        .any(InternalBug::is_planted)
}

/// Returns the peer id of a mark.
pub(super) fn parse(feature: &str) -> Option<PeerId> {
    feature.strip_prefix(PREFIX)?.rsplit_once('.')?.1.parse().ok().map(PeerId)
}

pub(super) fn all(state: &MetadataState) -> BTreeSet<PeerId> {
    state.features_with_prefix(PREFIX.to_owned()).filter_map(|(feature, _)| parse(feature)).collect()
}

impl MetadataState {
    /// Returns the commands that set or clear marks because of `command`, which has not been applied yet.
    pub(crate) fn reversal_commands(&self, command: &Command) -> Vec<Command> {
        let clear = |prefix| {
            let marks = self.features_with_prefix(prefix);
            marks.map(|(name, _)| Command::SetFeature { name: name.to_owned(), level: 0 }).collect()
        };
        match command {
            _ if ignores_late_requests() => Vec::new(),
            Command::PlaceReplicas { id, partition, replicas } => {
                let Some(before) = self.partition(id, *partition) else { return Vec::new() };
                let cancelled = before.adding.iter().filter(|replica| before.removing.contains(replica));
                let names = cancelled
                    .filter(|replica| replicas.contains(replica))
                    .map(|replica| format!("{PREFIX}{id}.{partition}.{}", replica.peer));
                names.map(|name| Command::SetFeature { name, level: 1 }).collect()
            }
            Command::CompletePlacement { id, partition, .. } => clear(format!("{PREFIX}{id}.{partition}.")),
            Command::DeleteTopic { id } => clear(format!("{PREFIX}{id}.")),
            _ => Vec::new(),
        }
    }
}
