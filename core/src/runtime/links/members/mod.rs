//! Which nodes there are and where they are found, from the configured peers and the metadata. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_net::peer::Members;
use chronik_wal::types::NodeId;
use uuid::Uuid;

use crate::config::endpoint::Endpoint;
use crate::metadata::snapshot::Snapshot;

/// Unknown nodes that are dialled because they dialled this one: more than join at once.
const HEARD_MAX: usize = 64;

/// Where the other nodes are found.
#[derive(Debug, Default)]
pub(crate) struct Addresses {
    /// By the metadata and the configuration.
    known: BTreeMap<NodeId, Arc<str>>,
    /// The addresses that nodes gave when they dialled this one: nodes that have yet to register, or have
    /// moved. An address counts until its node is not found there.
    heard: BTreeMap<NodeId, Arc<str>>,
}

impl Addresses {
    /// Takes in the addresses of the metadata. An address that has changed there is newer than the one heard
    /// before.
    pub(crate) fn learn(&mut self, known: BTreeMap<NodeId, Arc<str>>) {
        self.heard.retain(|node, _| known.get(node) == self.known.get(node));
        self.known = known;
    }

    /// Notes the address that a node gives for itself. Ignored when there are too many unknown nodes.
    pub(crate) fn hear(&mut self, node: NodeId, address: Arc<str>) {
        if self.heard.len() < HEARD_MAX || self.known.contains_key(&node) {
            self.heard.insert(node, address);
        }
    }

    /// A node is not where it said; true when it had said so.
    pub(crate) fn forget_address(&mut self, node: NodeId) -> bool {
        self.heard.remove(&node).is_some()
    }

    /// The nodes to dial, with their addresses.
    pub(crate) fn all(&self) -> BTreeMap<NodeId, Arc<str>> {
        self.known.iter().chain(&self.heard).map(|(node, address)| (*node, address.clone())).collect()
    }
}

/// The addresses of the other nodes. The metadata wins over the node file, whose address a link tries
/// second (core/docs/safety.md, rule 18).
pub(crate) fn known_addresses(
    own: NodeId,
    configured: &BTreeMap<NodeId, Endpoint>,
    snapshot: &Snapshot,
) -> BTreeMap<NodeId, Arc<str>> {
    let others = known_endpoints(configured, snapshot).into_iter().filter(|(node, _)| *node != own);
    others.map(|(node, endpoint)| (node, address(endpoint).into())).collect()
}

fn known_endpoints<'a>(
    configured: &'a BTreeMap<NodeId, Endpoint>,
    snapshot: &'a Snapshot,
) -> BTreeMap<NodeId, &'a Endpoint> {
    let from_file = configured.iter().map(|(node, endpoint)| (*node, endpoint));
    let registered = snapshot.brokers.iter();
    let registered = registered.filter_map(|(node, broker)| Some((*node, broker.raft.as_ref()?)));
    // Until it is out of the metadata group, a removed node may have to vote there.
    let leaving = snapshot.departures.leaving.iter();
    let leaving = leaving.filter_map(|(node, departed)| Some((*node, departed.raft.as_ref()?)));
    // The address that a joining node gives for itself wins.
    let guests = snapshot.guests.iter().map(|(node, endpoint)| (*node, endpoint));
    from_file.chain(leaving).chain(registered).chain(guests).collect()
}

/// The nodes that this one has links with. Until there is a cluster, any node may turn out to be one of its
/// founders. A removed node gets no link any more, even if the file names it; a node that the metadata do not
/// know (yet) gets one if the file names it. The metadata is outdated until it names this start's `incarnation`.
pub(crate) fn members(
    configured: &BTreeMap<NodeId, Endpoint>,
    snapshot: &Snapshot,
    incarnation: Uuid,
) -> Members {
    let is_outdated = snapshot.brokers.get(&snapshot.node).is_none_or(|own| own.incarnation != incarnation);
    let from_file = configured.keys().map(|node| (node.0, None));
    let registered = snapshot.brokers.iter().map(|(node, broker)| (node.0, Some(broker.directory)));
    let guests = snapshot.guests.keys().filter(|node| !snapshot.brokers.contains_key(node));
    let guests = guests.map(|node| (node.0, None));
    let leaving = snapshot.departures.leaving.iter();
    let leaving = leaving.map(|(node, departed)| (node.0, Some(departed.directory)));
    let nodes = from_file.chain(leaving).chain(guests).chain(registered).collect();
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

/// As it is dialled.
pub(crate) fn address(endpoint: &Endpoint) -> String {
    let Endpoint { host, port } = endpoint;
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests;
