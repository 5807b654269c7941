//! Tests of the list of nodes to which this node connects.

use uuid::Uuid;

use super::*;
use crate::config::layers::ConfigMap;
use crate::metadata::snapshot::{RemovedNodes, SnapshotBuilder};
use crate::metadata::state::{Broker, UnregisteredBroker};

fn endpoint(host: &str, port: u16) -> Endpoint {
    Endpoint { host: host.to_owned(), port }
}

pub(in crate::runtime::peers) fn snapshot(
    cluster_id: Option<&str>,
    brokers: &[(i32, Option<Endpoint>)],
) -> Snapshot {
    let mut snapshot = SnapshotBuilder::new(NodeId(1), 1, ConfigMap::new()).current().clone();
    snapshot.cluster_id = cluster_id.map(Into::into);
    let broker = |(node, raft): &(i32, Option<Endpoint>)| {
        let broker = Broker {
            directory: Uuid::from_u128(*node as u128),
            incarnation: Uuid::from_u128(0),
            rack: None,
            listeners: BTreeMap::new(),
            raft: raft.clone(),
        };
        (NodeId(*node), broker)
    };
    snapshot.brokers = Arc::new(brokers.iter().map(broker).collect());
    snapshot
}

fn configured() -> BTreeMap<NodeId, Endpoint> {
    (1..=3).map(|node| (NodeId(node), endpoint("file", 5_000 + node as u16))).collect()
}

fn text(addresses: &BTreeMap<NodeId, Arc<str>>) -> Vec<(i32, &str)> {
    addresses.iter().map(|(node, address)| (node.0, &**address)).collect()
}

#[test]
fn metadata_addresses_override_the_node_file() {
    let known = known_addresses(NodeId(1), &configured(), &snapshot(None, &[]));
    assert_eq!(text(&known), [(2, "file:5002"), (3, "file:5003")]);
    let brokers =
        [(1, Some(endpoint("a", 1))), (2, None), (3, Some(endpoint("::1", 3))), (4, Some(endpoint("d", 4)))];
    let known = known_addresses(NodeId(1), &configured(), &snapshot(Some("c"), &brokers));
    assert_eq!(text(&known), [(2, "file:5002"), (3, "[::1]:3"), (4, "d:4")]);
}

#[test]
fn only_a_node_that_has_been_the_last_one_since_its_start_dials_no_configured_peer() {
    let (empty, single) = (snapshot(None, &[]), snapshot(Some("c"), &[(1, None)]));
    let (mut last, mut grown) = (single.clone(), snapshot(Some("c"), &[(1, None), (2, None)]));
    last.departures = Arc::new(RemovedNodes { removed: [Uuid::max()].into(), ..RemovedNodes::default() });
    grown.departures = last.departures.clone();
    let dials = |snapshots: [&Snapshot; 2]| {
        let mut addresses = Addresses::default();
        snapshots.map(|snapshot| addresses.should_dial_configured_peers(snapshot, Uuid::from_u128(1)))
    };
    assert!(
        Addresses::default().should_dial_configured_peers(&last, Uuid::from_u128(7)),
        "the disk was replaced"
    );
    assert_eq!(dials([&last, &last]), [false, false]);
    assert_eq!(dials([&last, &grown]), [false, true]);
    for first in [&empty, &single, &grown] {
        assert_eq!(dials([first, &last]), [true, true]);
    }
}

#[test]
fn unknown_nodes_are_accepted_until_a_cluster_has_formed() {
    let before = members(&configured(), &snapshot(None, &[]), Uuid::nil());
    assert!(before.admits_strangers);
    let after = members(&configured(), &snapshot(Some("c"), &[(2, None), (4, None)]), Uuid::nil());
    assert!(!after.admits_strangers);
    let directories: Vec<_> =
        after.nodes.iter().map(|(node, directory)| (*node, directory.is_some())).collect();
    assert_eq!(directories, [(1, false), (2, true), (3, false), (4, true)]);
}

/// A removed node must stay connected while it is still in the metadata quorum. Otherwise the quorum might
/// lack the vote that it needs to remove the node.
#[test]
fn removed_node_stays_connected_until_it_has_left_the_metadata_quorum() {
    let directory = Uuid::from_u128(4);
    let departed = UnregisteredBroker { node: NodeId(4), directory, raft: Some(endpoint("d", 4)) };
    let mut snapshot = snapshot(Some("c"), &[(2, None)]);
    let leaving = [(NodeId(4), departed)].into();
    snapshot.departures = Arc::new(RemovedNodes { leaving, ..RemovedNodes::default() });
    let now = members(&configured(), &snapshot, Uuid::nil());
    assert_eq!((now.nodes[&4], now.removed.len()), (Some(directory), 0));
    assert_eq!(&*known_addresses(NodeId(1), &configured(), &snapshot)[&NodeId(4)], "d:4");

    let removed = [directory, Uuid::from_u128(3)].into();
    snapshot.departures = Arc::new(RemovedNodes { removed, ..RemovedNodes::default() });
    let now = members(&configured(), &snapshot, Uuid::nil());
    assert!(!now.nodes.contains_key(&4) && now.removed.contains(&directory));
    assert!(
        now.removed.contains(&Uuid::from_u128(3)),
        "a removed node is rejected even though the node file lists it"
    );
    assert!(!known_addresses(NodeId(1), &configured(), &snapshot).contains_key(&NodeId(4)));
}

#[test]
fn advertised_address_is_used_until_it_fails_or_the_metadata_changes() {
    let address = |text: &str| -> Arc<str> { text.into() };
    let known = |node_2_address: &str| {
        BTreeMap::from([(NodeId(2), address(node_2_address)), (NodeId(3), address("three"))])
    };
    let mut addresses = Addresses::default();
    addresses.update_from_metadata(known("two"));
    addresses.record_advertised(NodeId(2), address("moved"));
    addresses.record_advertised(NodeId(9), address("new"));
    assert_eq!(text(&addresses.all()), [(2, "moved"), (3, "three"), (9, "new")]);
    addresses.update_from_metadata(known("two"));
    assert_eq!(
        text(&addresses.all()),
        [(2, "moved"), (3, "three"), (9, "new")],
        "unchanged metadata does not replace an advertised address"
    );
    addresses.update_from_metadata(known("registered"));
    assert_eq!(text(&addresses.all()), [(2, "registered"), (3, "three"), (9, "new")]);
    assert!(
        addresses.remove_advertised(NodeId(9))
            && !addresses.remove_advertised(NodeId(9))
            && !addresses.remove_advertised(NodeId(2))
    );
    assert_eq!(text(&addresses.all()), [(2, "registered"), (3, "three")]);
    for node in 100..1_000 {
        addresses.record_advertised(NodeId(node), address("many"));
    }
    addresses.record_advertised(NodeId(3), address("moved"));
    assert_eq!(addresses.all().len(), 2 + ADVERTISED_MAX);
    assert_eq!(
        addresses.all()[&NodeId(3)],
        address("moved"),
        "a member's address is accepted despite the limit"
    );
}

#[test]
fn members_are_outdated_until_this_incarnation_is_registered() {
    let registered = snapshot(Some("c"), &[(1, None), (2, None)]);
    assert!(members(&configured(), &registered, Uuid::from_u128(5)).is_outdated);
    assert!(!members(&configured(), &registered, Uuid::nil()).is_outdated);
}
