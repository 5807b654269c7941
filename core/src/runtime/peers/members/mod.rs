//! Derives the cluster's nodes and their addresses from the configured peers and the metadata. Does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_net::peer::Members;
use chronik_wal::types::NodeId;
use uuid::Uuid;

use crate::config::endpoint::Endpoint;
use crate::metadata::snapshot::Snapshot;

/// Maximum number of unknown nodes that this node connects back to after they have connected to it. This is
/// more than the number of nodes that ever join at once.
const ADVERTISED_MAX: usize = 64;

/// The addresses of the other nodes.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// Addresses from the metadata and the configuration.
    known: BTreeMap<NodeId, Arc<str>>,
    /// Addresses that nodes advertised when they connected to this node. They are needed for nodes that have
    /// not registered yet or have changed address. An advertised address is used until a connection to it
    /// fails.
    advertised: BTreeMap<NodeId, Arc<str>>,
    dials_configured_peers: bool,
}

impl Addresses {
    /// Returns whether to dial the peers of the node file. A node that starts as the last of its cluster does not, until another
    /// joins: after `cluster recover` they may still form the original cluster, and one may have an empty data directory. A node
    /// that only passes through such metadata while it catches up must keep its connections.
    pub(crate) fn should_dial_configured_peers(&mut self, snapshot: &Snapshot, own_directory: Uuid) -> bool {
        let is_last = snapshot.brokers.values().map(|broker| broker.directory).eq([own_directory])
            && !snapshot.departures.removed.is_empty();
        self.dials_configured_peers |= !is_last;
        self.dials_configured_peers
    }

    /// Applies the addresses from the metadata. An address that changed in the metadata replaces the one
    /// advertised earlier.
    pub(crate) fn update_from_metadata(&mut self, known: BTreeMap<NodeId, Arc<str>>) {
        self.advertised.retain(|node, _| known.get(node) == self.known.get(node));
        self.known = known;
    }

    /// Records the address that a node advertises. Ignored when there are too many unknown nodes.
    pub(crate) fn record_advertised(&mut self, node: NodeId, address: Arc<str>) {
        if self.advertised.len() < ADVERTISED_MAX || self.known.contains_key(&node) {
            self.advertised.insert(node, address);
        }
    }

    /// Forgets the address that a node advertised, and returns whether there was one.
    pub(crate) fn remove_advertised(&mut self, node: NodeId) -> bool {
        self.advertised.remove(&node).is_some()
    }

    /// Returns the nodes to connect to, with their addresses.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Arc<str>> {
        self.known.iter().chain(&self.advertised).map(|(node, address)| (*node, address.clone())).collect()
    }
}

/// Returns the addresses of the other nodes. The address in the metadata takes precedence. A peer connection
/// falls back to the address in the node file (core/docs/safety.md, rule 18).
pub(crate) fn known_addresses(
    local_node: NodeId,
    configured: &BTreeMap<NodeId, Endpoint>,
    snapshot: &Snapshot,
) -> BTreeMap<NodeId, Arc<str>> {
    let others = known_endpoints(configured, snapshot).into_iter().filter(|(node, _)| *node != local_node);
    others.map(|(node, endpoint)| (node, address(endpoint).into())).collect()
}

fn known_endpoints<'a>(
    configured: &'a BTreeMap<NodeId, Endpoint>,
    snapshot: &'a Snapshot,
) -> BTreeMap<NodeId, &'a Endpoint> {
    let from_file = configured.iter().map(|(node, endpoint)| (*node, endpoint));
    let registered = snapshot.brokers.iter();
    let registered = registered.filter_map(|(node, broker)| Some((*node, broker.raft.as_ref()?)));
    // A removed node may have to vote in the metadata quorum until it has left the quorum.
    let leaving = snapshot.departures.leaving.iter();
    let leaving = leaving.filter_map(|(node, departed)| Some((*node, departed.raft.as_ref()?)));
    // The address that a joining node advertises takes precedence.
    let joining = snapshot.guests.iter().map(|(node, endpoint)| (*node, endpoint));
    from_file.chain(leaving).chain(registered).chain(joining).collect()
}

/// Returns the nodes that this node may have peer connections with.
///
/// Until a cluster has formed, any node is accepted, because it may be one of the founding nodes. A removed
/// node is rejected, even if the node file lists it. A node that is not (yet) in the metadata is accepted if
/// the node file lists it. The metadata counts as outdated until it contains this process's `incarnation`.
pub(crate) fn members(
    configured: &BTreeMap<NodeId, Endpoint>,
    snapshot: &Snapshot,
    incarnation: Uuid,
) -> Members {
    let is_outdated = snapshot.brokers.get(&snapshot.node).is_none_or(|own| own.incarnation != incarnation);
    let from_file = configured.keys().map(|node| (node.0, None));
    let registered = snapshot.brokers.iter().map(|(node, broker)| (node.0, Some(broker.directory)));
    let joining = snapshot.guests.keys().filter(|node| !snapshot.brokers.contains_key(node));
    let joining = joining.map(|node| (node.0, None));
    let leaving = snapshot.departures.leaving.iter();
    let leaving = leaving.map(|(node, departed)| (node.0, Some(departed.directory)));
    let nodes = from_file.chain(leaving).chain(joining).chain(registered).collect();
    let removed = snapshot.departures.removed.clone();
    let hosts = known_endpoints(configured, snapshot).into_iter();
    let hosts = hosts.map(|(node, endpoint)| (node.0, endpoint.host.as_str().into())).collect();
    let configured = configured.iter().map(|(node, endpoint)| (node.0, address(endpoint).into())).collect();
    Members {
        admits_strangers: snapshot.cluster_id.is_none(),
        is_outdated,
        nodes,
        removed,
        hosts,
        configured,
    }
}

/// Formats an endpoint as the `host:port` address to connect to.
pub(crate) fn address(endpoint: &Endpoint) -> String {
    let Endpoint { host, port } = endpoint;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
pub(super) mod tests;
