//! Tells apart the clusters that have the same id because `cluster recover --unsafe` has split one off (core/docs/safety.md,
//! rule 18). The recovered node has a new peer id, so the two metadata quorums have no replica in common.
//!
//! Pure. Invariant: a fresh node is never left to choose between two clusters that may both be in use.

use std::collections::BTreeSet;

use chronik_wal_format::types::NodeId;

use super::{BootstrapStatus, NodeBootstrapStatus};
use crate::command::MetadataReplica;

/// A node that has reported a metadata quorum which includes it. Any other is still replaying the metadata log, or was removed.
struct Member<'a> {
    own: &'a MetadataReplica,
    quorum: &'a [MetadataReplica],
    is_leader: bool,
}

impl<'a> Member<'a> {
    fn of(status: &'a NodeBootstrapStatus) -> Option<Self> {
        let BootstrapStatus::Member { replicas, leader, .. } = &status.standing else { return None };
        let own = replicas.of_node(status.node).filter(|own| own.directory == status.directory)?;
        Some(Self { own, quorum: &replicas.replicas, is_leader: *leader == Some(status.node) })
    }

    fn is_disjoint_from(&self, other: &Self) -> bool {
        !self.quorum.iter().any(|replica| other.quorum.contains(replica))
    }

    /// Returns whether the other quorum was recovered from a node of this one, which has neither a leader nor a majority.
    fn is_abandoned_for(&self, other: &Self, members: &[Self]) -> bool {
        let was_recovered = |old: &MetadataReplica| {
            other.quorum.iter().any(|new| new.directory == old.directory && new.peer > old.peer)
        };
        let running = || members.iter().filter(|member| self.quorum.contains(member.own));
        self.quorum.iter().any(was_recovered)
            && 2 * running().count() <= self.quorum.len()
            && !running().any(|member| member.is_leader)
    }
}

/// Returns whether the nodes belong to two clusters with the same id that may both be in use.
pub(super) fn are_two_in_use(statuses: &[&NodeBootstrapStatus]) -> bool {
    let ids = statuses.iter().filter_map(|status| match &status.standing {
        BootstrapStatus::Member { cluster_id, .. } => cluster_id.as_ref(),
        BootstrapStatus::Fresh { .. } => None,
    });
    BTreeSet::from_iter(ids).len() <= 1 && abandoned_nodes(statuses).is_err()
}

/// Returns the nodes that a recovery has abandoned, and that still run.
///
/// # Errors
/// One node of each of two clusters that may both be in use.
pub(super) fn abandoned_nodes(statuses: &[&NodeBootstrapStatus]) -> Result<Vec<NodeId>, [NodeId; 2]> {
    let members = Vec::from_iter(statuses.iter().filter_map(|status| Member::of(status)));
    let mut abandoned = Vec::new();
    for one in &members {
        for other in members.iter().filter(|other| one.is_disjoint_from(other)) {
            if one.is_abandoned_for(other, &members) {
                abandoned.push(one.own.node);
            } else if !other.is_abandoned_for(one, &members) {
                return Err([one.own.node, other.own.node]);
            }
        }
    }
    Ok(abandoned)
}
