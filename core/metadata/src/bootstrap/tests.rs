//! Tests of when nodes form a cluster, join one or wait. They also check that no order of events creates two
//! clusters.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn directory(id: u128) -> Uuid {
    Uuid::from_u128(id)
}

fn nodes(ids: &[i32]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn fresh_node(node: i32, peers: &[i32]) -> Bootstrap {
    Bootstrap::new(NodeId(node), directory(node as u128), nodes(peers))
}

fn initial_voters(node_directories: &[(i32, u128)]) -> Vec<MetadataReplica> {
    let founder = |(peer, (node, dir)): (u64, &(i32, u128))| MetadataReplica {
        node: NodeId(*node),
        peer: PeerId(peer),
        directory: directory(*dir),
    };
    (1..).zip(node_directories).map(founder).collect()
}

fn member_status(node: i32, replicas: MetadataReplicas, leader: Option<i32>) -> NodeBootstrapStatus {
    let status = BootstrapStatus::Member {
        cluster_id: Some("c".to_owned()),
        replicas,
        leader: leader.map(NodeId),
        addresses: Vec::new(),
    };
    NodeBootstrapStatus { node: NodeId(node), directory: directory(node as u128), standing: status }
}

/// Returns the status of a fresh node that knows all nodes in its peer list.
fn fresh_with_known_nodes(node: i32, peers: &[i32]) -> NodeBootstrapStatus {
    let mut bootstrap = fresh_node(node, peers);
    let others: Vec<NodeId> = bootstrap.others().into_iter().collect();
    for other in others {
        bootstrap.on_status(other, fresh_node(other.0, peers).own_status(0), 0);
    }
    bootstrap.own_status(0)
}

fn deliver_status(bootstrap: &mut Bootstrap, node_status: &NodeBootstrapStatus, now_ms: u64) {
    bootstrap.on_status(node_status.node, node_status.clone(), now_ms);
}

#[test]
fn fresh_nodes_that_agree_form_the_same_cluster() {
    let expected = initial_voters(&[(1, 1), (2, 2), (3, 3)]);
    for node in 1..=3 {
        let mut bootstrap = fresh_node(node, &[3, 1, 2]);
        for other in (1..=3).filter(|other| *other != node) {
            assert!(
                matches!(bootstrap.decide(0), Decision::Wait(_)),
                "the cluster must not form without node {other}"
            );
            // It makes no difference whether a node's peer list includes the node itself.
            let others: Vec<i32> = (1..=3).filter(|peer| *peer != other).collect();
            // Replies from the other nodes are not enough. Each must also know the same directories as this
            // node.
            let mut partly_informed = bootstrap.clone();
            deliver_status(&mut partly_informed, &fresh_node(other, &others).own_status(0), 0);
            assert!(matches!(partly_informed.decide(0), Decision::Wait(_)));
            deliver_status(&mut bootstrap, &fresh_with_known_nodes(other, &[1, 2, 3]), 0);
        }
        let peer = PeerId(node as u64);
        assert_eq!(bootstrap.decide(0), Decision::Form { peer, founders: expected.clone() });
    }
}

#[test]
fn different_peer_lists_form_no_cluster() {
    let mut bootstrap = fresh_node(1, &[1, 2]);
    deliver_status(&mut bootstrap, &fresh_node(2, &[1, 2, 3]).own_status(0), 0);
    let Decision::Obstructed(reason) = bootstrap.decide(0) else {
        panic!("expected an obstacle for the operator to fix")
    };
    assert!(reason.contains("[1, 2, 3]") && reason.contains("[1, 2]"), "{reason}");
    let mut copied = fresh_node(1, &[1, 2]);
    deliver_status(
        &mut copied,
        &NodeBootstrapStatus { directory: directory(1), ..fresh_with_known_nodes(2, &[1, 2]) },
        0,
    );
    assert!(
        matches!(copied.decide(0), Decision::Obstructed(_)),
        "a copied data directory must prevent the cluster from forming"
    );
}

#[test]
fn stale_statuses_and_unreachable_nodes_are_ignored() {
    let mut bootstrap = fresh_node(1, &[1, 2]);
    deliver_status(&mut bootstrap, &fresh_with_known_nodes(2, &[1, 2]), 0);
    assert!(matches!(bootstrap.decide(STATUS_AGE_MAX_MS), Decision::Form { .. }));
    assert!(matches!(bootstrap.decide(STATUS_AGE_MAX_MS + 1), Decision::Wait(_)));
    bootstrap.on_unreachable(NodeId(2));
    assert!(matches!(bootstrap.decide(0), Decision::Wait(_)));
    bootstrap.on_status(NodeId(2), fresh_node(3, &[1, 2]).own_status(0), 0);
    assert!(matches!(bootstrap.decide(0), Decision::Wait(_)), "node 2 cannot report the status of node 3");
}

#[test]
fn a_late_initial_voter_forms_the_cluster_but_one_with_a_new_disk_must_register() {
    let formed =
        MetadataReplicas { replicas: initial_voters(&[(1, 1), (2, 2), (3, 3)]), ..Default::default() };
    let mut late = fresh_node(3, &[1, 2, 3]);
    deliver_status(&mut late, &member_status(1, formed.clone(), Some(2)), 0);
    let expected = Decision::Form { peer: PeerId(3), founders: formed.replicas.clone() };
    assert_eq!(late.decide(0), expected, "a reply from one founding member is enough");
    let mut wiped = Bootstrap::new(NodeId(3), directory(33), nodes(&[1, 2, 3]));
    deliver_status(&mut wiped, &member_status(1, formed.clone(), Some(2)), 0);
    assert_eq!(wiped.decide(0), Decision::Register { through: NodeId(1) }, "the leader has not replied");
    deliver_status(&mut wiped, &member_status(2, formed.clone(), Some(2)), 0);
    assert_eq!(wiped.decide(0), Decision::Register { through: NodeId(2) });
    // Once registered, the node joins without a vote.
    let new = MetadataReplica { node: NodeId(3), peer: PeerId(9), directory: directory(33) };
    let mut joining = formed.clone();
    joining.replicas = vec![formed.replicas[0], formed.replicas[1], new, formed.replicas[2]];
    joining.adding = vec![new];
    joining.removing = vec![formed.replicas[2]];
    deliver_status(&mut wiped, &member_status(2, joining.clone(), Some(2)), 0);
    assert_eq!(wiped.decide(0), Decision::Join { peer: PeerId(9), replicas: joining });
}

#[test]
fn an_existing_cluster_is_joined_regardless_of_the_peer_lists() {
    let formed = MetadataReplicas { replicas: initial_voters(&[(1, 1)]), ..Default::default() };
    let mut bootstrap = fresh_node(2, &[1, 2, 3]);
    deliver_status(&mut bootstrap, &fresh_node(3, &[3]).own_status(0), 0);
    deliver_status(&mut bootstrap, &member_status(1, formed.clone(), Some(1)), 0);
    assert_eq!(bootstrap.decide(0), Decision::Register { through: NodeId(1) });
    let mut other = member_status(3, formed, Some(3));
    if let BootstrapStatus::Member { cluster_id, .. } = &mut other.standing {
        *cluster_id = Some("d".to_owned());
    }
    deliver_status(&mut bootstrap, &other, 0);
    assert!(
        matches!(bootstrap.decide(0), Decision::Obstructed(_)),
        "peers from two different clusters must prevent joining"
    );
}

#[test]
fn a_node_joins_a_recovered_node_only_if_no_other_cluster_with_its_id_may_be_in_use() {
    let quorum = |replicas: &[_]| MetadataReplicas { replicas: replicas.to_vec(), ..Default::default() };
    let five = initial_voters(&[(1, 1), (2, 2), (3, 3), (4, 4), (5, 5)]);
    let recovered = |node: usize| quorum(&[MetadataReplica { peer: PeerId(9), ..five[node - 1] }]);
    let (original, without_1) = (quorum(&five), quorum(&five[1..]));
    // The quorum of the other nodes, those that run, their leader, and the node to register through.
    for (others, running, leader, through) in [
        (&original, &[3][..], None, Some(1)),
        (&original, &[3, 4], Some(5), Some(1)),
        (&original, &[3], Some(3), None),
        (&original, &[3, 4, 5], None, None),
        (&without_1, &[3], None, None),
        (&recovered(3), &[3], None, None),
        // Node 3 is replaying the metadata log, and has not reached its own admission.
        (&quorum(&five[3..]), &[3], None, Some(1)),
    ] {
        let mut bootstrap = Bootstrap::new(NodeId(2), directory(22), nodes(&[1, 2, 3, 4, 5]));
        deliver_status(&mut bootstrap, &member_status(1, recovered(1), Some(1)), 0);
        for node in running {
            deliver_status(&mut bootstrap, &member_status(*node, others.clone(), leader), 0);
        }
        match (bootstrap.decide(0), through) {
            (Decision::Obstructed(_), None) => {}
            (decision, _) => assert_eq!(
                Some(decision),
                through.map(|node| Decision::Register { through: NodeId(node) }),
                "{others:?} {running:?}"
            ),
        }
        let mut beside_recovered_node = bootstrap.clone();
        running.iter().for_each(|node| beside_recovered_node.on_unreachable(NodeId(*node)));
        let is_obstructed = matches!(beside_recovered_node.decide(0), Decision::Obstructed(_));
        assert_eq!(is_obstructed, through.is_none(), "{others:?} {running:?} may only be restarting");
        bootstrap.on_unreachable(NodeId(1));
        match bootstrap.decide(0) {
            Decision::Obstructed(_) => assert_eq!(*others, recovered(3)),
            decision => assert_eq!(decision, Decision::Register { through: NodeId(3) }),
        }
    }
}

#[test]
fn a_peer_is_tried_once_it_has_responded_or_was_unreachable() {
    let mut bootstrap = fresh_node(1, &[2, 3]);
    deliver_status(&mut bootstrap, &fresh_node(2, &[1, 3]).own_status(0), 0);
    bootstrap.on_unreachable(NodeId(4));
    assert!(!bootstrap.has_tried_all_peers());
    bootstrap.on_unreachable(NodeId(3));
    assert!(bootstrap.has_tried_all_peers());
    let replicas = MetadataReplicas { replicas: initial_voters(&[(2, 2), (5, 5)]), ..Default::default() };
    deliver_status(&mut bootstrap, &member_status(2, replicas, Some(5)), 0);
    assert!(!bootstrap.has_tried_all_peers(), "node 2 has named node 5");
    bootstrap.on_unreachable(NodeId(5));
    assert!(bootstrap.has_tried_all_peers());
}

/// The leader joined after the other nodes had formed the cluster, so the peer list does not contain it. The
/// node must contact it anyway, because the other members only redirect to the leader.
#[test]
fn a_node_registers_through_a_leader_missing_from_its_peer_list() {
    let replicas =
        MetadataReplicas { replicas: initial_voters(&[(1, 1), (2, 2), (4, 4)]), ..Default::default() };
    let mut bootstrap = Bootstrap::new(NodeId(2), directory(22), nodes(&[1, 2, 3]));
    deliver_status(&mut bootstrap, &member_status(1, replicas.clone(), Some(4)), 0);
    assert!(bootstrap.others().contains(&NodeId(4)));
    assert_eq!(
        bootstrap.decide(0),
        Decision::Register { through: NodeId(1) },
        "the leader has not replied yet"
    );
    deliver_status(&mut bootstrap, &member_status(4, replicas, Some(4)), 0);
    assert_eq!(bootstrap.decide(0), Decision::Register { through: NodeId(4) });
}

/// The state of a node in the simulation.
enum Node {
    Fresh(Bootstrap),
    Formed(Vec<MetadataReplica>),
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// Status replies arrive in any order, late or not at all, and disks are replaced in between.
    #[test]
    fn there_are_never_two_clusters(events in prop::collection::vec((0u8..8, 0usize..3, 0usize..3), 0..80)) {
        let ids = [1, 2, 3];
        let mut wipes = 0u128;
        let mut world: Vec<Node> = ids.iter().map(|id| Node::Fresh(fresh_node(*id, &ids))).collect();
        let mut dirs: Vec<u128> = vec![1, 2, 3];
        // For each directory that has not been wiped, the founders of the cluster that it has formed.
        let mut promised: BTreeMap<u128, Vec<MetadataReplica>> = BTreeMap::new();
        // Clusters formed by a majority, which may have acknowledged writes.
        let mut complete: Vec<Vec<MetadataReplica>> = Vec::new();
        let mut gone: Vec<u128> = Vec::new();
        for (kind, from, to) in events {
            match kind {
                0 if wipes < 3 => {
                    wipes += 1;
                    promised.remove(&dirs[to]);
                    gone.push(dirs[to]);
                    dirs[to] = 100 + wipes;
                    let own = Bootstrap::new(NodeId(ids[to]), directory(dirs[to]), nodes(&ids));
                    world[to] = Node::Fresh(own);
                    for node in &mut world {
                        if let Node::Fresh(node) = node {
                            node.on_unreachable(NodeId(ids[to]));
                        }
                    }
                }
                _ if from != to => {
                    let hello = match &world[from] {
                        Node::Fresh(node) => node.own_status(0),
                        Node::Formed(founders) => {
                            let replicas = MetadataReplicas { replicas: founders.clone(), ..Default::default() };
                            NodeBootstrapStatus { directory: directory(dirs[from]), ..member_status(ids[from], replicas, None) }
                        }
                    };
                    if let Node::Fresh(node) = &mut world[to] {
                        deliver_status(node, &hello, 0);
                        if let Decision::Form { founders, .. } = node.decide(0) {
                            promised.insert(dirs[to], founders.clone());
                            world[to] = Node::Formed(founders);
                        }
                    }
                }
                _ => {}
            }
            let formed_by = |of: &[MetadataReplica]| promised.values().filter(|cluster| *cluster == of).count();
            let now: Vec<Vec<MetadataReplica>> = promised.values().filter(|c| formed_by(c) >= 2).cloned().collect();
            complete.extend(now.iter().filter(|c| !complete.contains(c)).cloned().collect::<Vec<_>>());
            for old in &complete {
                // No other cluster forms while a majority of the founders keep their disks.
                let lost = old.iter().filter(|founder| gone.contains(&founder.directory.as_u128())).count();
                prop_assert!(lost >= 2 || now.iter().all(|other| other == old), "two clusters were formed: {old:?} and {now:?}");
            }
        }
    }
}
