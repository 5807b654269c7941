//! Concludes from the other nodes' handshakes whether this node was removed from the cluster or replaced
//! (core/docs/safety.md, rule 8). Pure; shard 0 only.
//!
//! Invariant: one node cannot stop a node that others accept. It may have outdated metadata, or `cluster recover` may have
//! made it a cluster of its own, in which all others count as removed.

use std::collections::BTreeMap;

use chronik_wal::types::NodeId;
use uuid::Uuid;

use crate::metadata::snapshot::Snapshot;

/// The outcome of an attempt to connect to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerResponse {
    Accepted,
    /// It does not know this node's data directory.
    Refused,
    /// Its metadata records a start of this node's data directory that this copy of it has missed.
    Outdated,
    /// Its metadata records the removal of this node's data directory.
    Removed,
    /// It is down, or the connection has failed for another reason.
    Absent,
}

/// What a node does that the cluster has excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exclusion {
    /// It has not registered and serves no client, so it only says why.
    Report,
    /// It shuts down, because clients would get outdated metadata from it.
    Stop,
    /// It exits at once, because it would acknowledge records for the partitions of which it is the only voter.
    Exit,
    /// It has not registered, and exits, so that its next start finds the disk if that is mounted by then.
    ExitOutdated,
}

/// The latest responses of the other nodes.
#[derive(Debug, Default)]
pub(super) struct Admission {
    responses: BTreeMap<NodeId, PeerResponse>,
    has_registered: bool,
}

impl Admission {
    /// Notes this process's registration, which makes all earlier refusals outdated.
    pub(super) fn on_metadata(&mut self, snapshot: &Snapshot, incarnation: Uuid) {
        let is_registered =
            snapshot.brokers.get(&snapshot.node).is_some_and(|own| own.incarnation == incarnation);
        if is_registered && !std::mem::replace(&mut self.has_registered, true) {
            self.responses.retain(|_, response| *response == PeerResponse::Accepted);
        }
    }

    pub(super) fn on_response(
        &mut self,
        snapshot: &Snapshot,
        node: NodeId,
        response: PeerResponse,
    ) -> Option<Exclusion> {
        use PeerResponse::{Absent, Accepted, Outdated, Refused, Removed};
        if response == Absent {
            self.responses.remove(&node);
            return None;
        }
        self.responses.insert(node, response);
        let count = |wanted: &[PeerResponse]| {
            let responses = snapshot.brokers.keys().filter_map(|node| self.responses.get(node));
            responses.filter(|response| wanted.contains(response)).count()
        };
        let refusal_count = count(&[Refused, Outdated, Removed]);
        let has_refused = |node| self.responses.get(&node).is_some_and(|response| *response != Accepted);
        let is_refused = response != Accepted
            && (2 * refusal_count > snapshot.brokers.len() || snapshot.is_majority_of_voters(has_refused));
        if !self.has_registered && is_refused && count(&[Outdated]) > 0 {
            return Some(Exclusion::ExitOutdated);
        }
        if !self.has_registered {
            return (is_refused || response == Removed).then_some(Exclusion::Report);
        }
        // The cluster may have shrunk to less than a majority of the nodes that this one knows.
        let is_removed = response == Removed && refusal_count > count(&[Accepted]);
        let mut partitions = snapshot.topics.values().flat_map(|topic| &topic.partitions);
        (is_refused || is_removed).then(|| {
            match partitions.any(|one| one.replica_on(snapshot.node).is_some()) {
                true => Exclusion::Exit,
                false => Exclusion::Stop,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::PeerResponse::{Absent, Accepted, Outdated, Refused, Removed};
    use super::*;
    use crate::runtime::peers::members::tests::snapshot;

    /// Returns what node 1 of five does after the last response.
    fn after(is_registered: bool, responses: &[(i32, PeerResponse)]) -> Option<Exclusion> {
        let five = snapshot(Some("c"), &[1, 2, 3, 4, 5].map(|node| (node, None)));
        let mut admission = Admission::default();
        admission.on_metadata(&five, if is_registered { Uuid::nil() } else { Uuid::max() });
        let results =
            responses.iter().map(|(node, response)| admission.on_response(&five, NodeId(*node), *response));
        Vec::from_iter(results).pop().flatten()
    }

    #[test]
    fn a_node_stops_only_if_no_member_can_be_right_in_accepting_it() {
        let refusals = [(2, Refused), (3, Refused), (4, Refused)];
        assert_eq!(after(true, &refusals), Some(Exclusion::Stop));
        assert_eq!(after(false, &refusals), Some(Exclusion::Report));
        assert_eq!(after(true, &[(2, Refused), (3, Refused), (9, Refused)]), None);
        assert_eq!(after(true, &[(2, Refused), (3, Refused), (2, Absent), (4, Refused)]), None);
        assert_eq!(after(true, &[(2, Accepted), (5, Removed)]), None);
        assert_eq!(after(true, &[(2, Accepted), (4, Removed), (5, Removed)]), Some(Exclusion::Stop));
        assert_eq!(after(false, &[(5, Removed)]), Some(Exclusion::Report));
        assert_eq!(after(false, &[(2, Outdated), (3, Outdated)]), None);
        assert_eq!(after(false, &[2, 3, 4].map(|node| (node, Outdated))), Some(Exclusion::ExitOutdated));
    }

    #[test]
    fn refusals_from_before_the_registration_do_not_count() {
        let five = snapshot(Some("c"), &[1, 2, 3, 4, 5].map(|node| (node, None)));
        let mut admission = Admission::default();
        [2, 3].into_iter().for_each(|node| _ = admission.on_response(&five, NodeId(node), Refused));
        admission.on_metadata(&five, Uuid::nil());
        assert_eq!(admission.on_response(&five, NodeId(4), Refused), None);
    }
}
