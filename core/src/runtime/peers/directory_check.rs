//! Decides when a registered node must not refuse its peers for their data directories (core/docs/safety.md, rule 8).
//! Pure; shard 0 only.
//!
//! A node that was cut off may have missed the registration of the active controller's directory. If it refused that
//! directory, it would never receive the registration. It cannot tell a later directory from an earlier one, so it
//! accepts both while it has no controller, as it does after a restart. The same holds for a node that was added meanwhile.
//!
//! Invariant: only connections depend on this. A directory is kept from acting as another one's replica by its peer ids.

use std::collections::BTreeMap;

use chronik_wal::types::NodeId;
use uuid::Uuid;

use crate::metadata::snapshot::Snapshot;

/// Interval between polls of the registry for refusals of unknown nodes. A poll takes its mutex.
const POLL_EVERY_MS: u64 = 500;

/// Whether the handshakes compare a peer's data directory with the registered one.
#[derive(Debug, Default)]
pub(super) struct DirectoryCheck {
    /// The nodes that run on another directory, each with the one that was registered when it was refused.
    mismatches: BTreeMap<NodeId, Option<Uuid>>,
    /// Whether an unknown node has been refused since there was last a known controller.
    has_refused_unknown_node: bool,
    next_poll_ms: u64,
    is_suspended: bool,
}

impl DirectoryCheck {
    pub(super) fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Records that this node has refused the directory of `node`.
    pub(super) fn on_refused(&mut self, snapshot: &Snapshot, node: NodeId) {
        self.mismatches.insert(node, registered_directory(snapshot, node));
    }

    pub(super) fn on_connected(&mut self, snapshot: &Snapshot, node: NodeId, directory: Uuid) {
        if registered_directory(snapshot, node) == Some(directory) {
            self.mismatches.remove(&node);
        }
    }

    /// Records that the connection to `node` has closed, or has failed for another reason.
    pub(super) fn on_absent(&mut self, node: NodeId) {
        self.mismatches.remove(&node);
    }

    pub(super) fn on_metadata(&mut self, snapshot: &Snapshot) {
        self.mismatches.retain(|node, directory| registered_directory(snapshot, *node) == *directory);
    }

    /// Records whether an unknown node has been refused. This node does not dial it, so no connection's event says so.
    pub(super) fn poll_unknown_nodes(&mut self, now_ms: u64, take_refusal: impl FnOnce() -> bool) {
        if now_ms >= self.next_poll_ms {
            self.next_poll_ms = now_ms + POLL_EVERY_MS;
            self.has_refused_unknown_node |= take_refusal();
        }
    }

    /// Suspends or resumes the check, and returns whether that is a change.
    pub(super) fn update(&mut self, has_known_controller: impl FnOnce() -> bool) -> bool {
        let has_refused = self.has_refused_unknown_node || !self.mismatches.is_empty();
        let is_suspended = has_refused && !has_known_controller();
        self.has_refused_unknown_node &= is_suspended;
        std::mem::replace(&mut self.is_suspended, is_suspended) != is_suspended
    }
}

fn registered_directory(snapshot: &Snapshot, node: NodeId) -> Option<Uuid> {
    snapshot.brokers.get(&node).map(|broker| broker.directory)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::runtime::peers::members::tests::snapshot;

    fn five_nodes() -> Snapshot {
        snapshot(Some("c"), &[1, 2, 3, 4, 5].map(|node| (node, None)))
    }

    #[test]
    fn a_node_that_has_missed_new_directories_accepts_them_until_its_metadata_has_them() {
        let (mut metadata, mut check) = (five_nodes(), DirectoryCheck::default());
        let replaced = [2, 3, 4, 5].map(|node| (NodeId(node), Uuid::from_u128(100 + node as u128)));
        assert!(!check.update(|| false), "the lack of a controller suspends nothing by itself");
        for (node, directory) in replaced {
            check.on_refused(&metadata, node);
            check.on_connected(&metadata, node, directory);
        }
        for (node, directory) in replaced {
            check.update(|| false);
            assert!(check.is_suspended());
            Arc::make_mut(&mut metadata.brokers).get_mut(&node).unwrap().directory = directory;
            check.on_metadata(&metadata);
        }
        assert!(check.update(|| false) && !check.is_suspended());
    }

    #[test]
    fn a_node_that_has_missed_new_nodes_accepts_them_until_it_knows_the_controller() {
        let mut check = DirectoryCheck::default();
        check.poll_unknown_nodes(0, || true);
        assert!(check.update(|| false) && check.is_suspended());
        check.poll_unknown_nodes(POLL_EVERY_MS, || false);
        assert!(!check.update(|| false), "the new nodes are accepted, so they cause no more refusals");
        assert!(check.update(|| true) && !check.is_suspended());
        assert!(!check.update(|| false), "the refusal does not outlast a controller");
    }

    #[test]
    fn a_replaced_directory_is_refused_while_there_is_a_controller() {
        let (metadata, mut check) = (five_nodes(), DirectoryCheck::default());
        check.on_refused(&metadata, NodeId(2));
        assert!(!check.update(|| true) && !check.is_suspended());
        assert!(check.update(|| false) && check.is_suspended());
        assert!(check.update(|| true) && !check.is_suspended());

        check.on_connected(&metadata, NodeId(2), Uuid::from_u128(2));
        check.on_refused(&metadata, NodeId(3));
        check.on_absent(NodeId(3));
        assert!(!check.update(|| false), "no node runs on another directory any more");
    }
}
