//! The voters and observers of the metadata quorum, in clusters of more than three nodes.

use std::collections::BTreeSet;

use chronik_core_health::Kind;
use chronik_raft::leadership::Leadership;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::Setup;
use super::cluster_rig::Cluster;

const GROUP: RaftGroupId = RaftGroupId::METADATA;

/// Starts one node for each letter, which is its rack, or `-` for none.
fn cluster_in(racks: &str) -> Cluster {
    let named = (1..).map(NodeId).zip(racks.chars()).filter(|(_, rack)| *rack != '-');
    let racks_by_node = named.map(|(node, rack)| (node, rack.to_string())).collect();
    let setup = Setup { racks: racks_by_node, starts_empty: true, ..Setup::default() };
    let mut cluster = Cluster::start_nodes(&setup, racks.len() as i32);
    cluster.advance(5_000);
    cluster
}

fn voters(cluster: &mut Cluster) -> BTreeSet<i32> {
    let controller = cluster.wait_for_leader(GROUP);
    cluster[controller].shard.context.snapshot.voters().map(|node| node.0).collect()
}

fn risk(cluster: &mut Cluster) -> Option<String> {
    let controller = cluster.wait_for_leader(GROUP);
    let conditions = cluster[controller].shard.conditions();
    conditions.iter().find(|one| one.is(Kind::QuorumAtRisk)).map(|one| one.cause.clone())
}

#[test]
fn dead_voters_are_replaced_until_too_few_nodes_are_left() {
    let mut cluster = cluster_in("-------");
    let mut dead = Vec::new();
    for (voter_count, is_at_risk) in [(5, false), (5, false), (5, false), (3, false), (3, true)] {
        dead.push(cluster.wait_for_leader(GROUP));
        cluster.kill(dead[dead.len() - 1], true);
        cluster.advance(13_000);
        assert_eq!((voters(&mut cluster).len(), risk(&mut cluster).is_some()), (voter_count, is_at_risk));
        cluster.create_topic_with_replicas(&format!("t{}", dead.len()), 1, 1, &[]);
    }
    dead.into_iter().for_each(|node| cluster.restart(node));
    cluster.advance(5_000);
    assert_eq!((voters(&mut cluster).len(), risk(&mut cluster)), (5, None));
    assert!(cluster.nodes.iter().all(|rig| rig.shard.context.snapshot.topic("t5").is_some()));
}

#[test]
fn dead_voters_are_replaced_although_another_one_keeps_crashing() {
    let mut cluster = cluster_in("-------");
    let before = Vec::from_iter(voters(&mut cluster));
    let (dead, crashing) = (&before[..2], before[2]);
    dead.iter().for_each(|node| cluster.kill(*node, true));
    for _ in 0..4 {
        cluster.kill(crashing, true);
        cluster.advance(4_000);
        cluster.restart(crashing);
        cluster.advance(4_000);
    }
    let after = voters(&mut cluster);
    assert!(dead.iter().all(|node| !after.contains(node)), "{after:?}");
}

#[test]
fn a_restart_changes_no_voter() {
    let mut cluster = cluster_in("------");
    let before = voters(&mut cluster);
    for node in cluster.node_ids() {
        cluster.kill(node, true);
        cluster.advance(5_000);
        cluster.restart(node);
        cluster.advance(2_000);
        assert_eq!(voters(&mut cluster), before);
    }
}

#[test]
fn the_quorum_survives_the_loss_of_the_largest_rack_and_then_warns() {
    let mut cluster = cluster_in("aaaaabbc");
    assert_eq!(risk(&mut cluster), None);
    (1..=5).for_each(|node| cluster.kill(node, true));
    cluster.advance(13_000);
    assert_eq!(voters(&mut cluster), [6, 7, 8].into());
    assert!(risk(&mut cluster).unwrap().ends_with("with rack b"));
    assert!(!cluster[6].shard.context.is_cut_off(), "three of eight nodes have the controller");
}

#[test]
fn observers_notice_a_lost_quorum_although_they_are_most_of_the_nodes() {
    let mut cluster = cluster_in("---------");
    let (voters, controller) = (voters(&mut cluster), cluster.wait_for_leader(GROUP));
    let stopped = Vec::from_iter(voters.iter().copied().filter(|node| *node != controller).take(3));
    let observer = (1..=9).find(|node| !voters.contains(node)).unwrap();
    let follows = |cluster: &Cluster| {
        matches!(cluster[observer].shard.context.driver.leadership(GROUP), Some(Leadership::Follower { .. }))
    };
    stopped.iter().for_each(|node| cluster.kill(*node, true));
    cluster.advance(5_000);
    assert!(!follows(&cluster) && cluster[observer].shard.context.is_cut_off());
    assert!(cluster[observer].shard.conditions().iter().any(|one| one.is(Kind::NoController)));
    cluster.restart(stopped[0]);
    cluster.wait_until("the observer follows a leader", follows);

    // Only the observer notices this, and the leader is quiescent.
    cluster.advance(20_000);
    let node = NodeId(cluster.wait_for_leader(GROUP));
    let observer =
        (1..=9).find(|one| !stopped.contains(one) && !self::voters(&mut cluster).contains(one)).unwrap();
    cluster[observer].handle(crate::Event::NodeDown { node, refused: false });
    cluster[observer].handle(crate::Event::NodeUp(node));
    cluster.advance(2_000);
    let leadership = cluster[observer].shard.context.driver.leadership(GROUP);
    assert!(matches!(leadership, Some(Leadership::Follower { .. })), "{leadership:?}");
}

#[test]
fn voters_and_observers_rejoin_with_empty_disks() {
    let mut cluster = cluster_in("aabbcc");
    for node in cluster.node_ids() {
        cluster.kill(node, true);
        cluster.advance(8_000);
        cluster.restart_wiped(node);
        cluster.advance(8_000);
        let controller = cluster.wait_for_leader(GROUP);
        let configuration = cluster[controller].shard.context.driver.configuration(GROUP).unwrap().clone();
        assert_eq!((configuration.voters.len(), configuration.learners.len()), (5, 1), "node {node}");
        assert!(!cluster[node].shard.controller.as_ref().unwrap().is_joining(NodeId(node)));
    }
}
