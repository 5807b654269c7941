//! Tests of moves and shrinks that are cancelled after the Raft group has begun to change.

use chronik_net_codec::ErrorCode;
use chronik_raft::eraftpb::MessageType;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::membership::{are_all_partitions_on, produce_until_reassigned, reassign};
use super::*;
use crate::message::*;

/// Both followers have left the Raft group when the shrink is cancelled, and one of them is down.
#[test]
fn late_cancel_of_a_shrink_does_not_hide_the_leader_while_a_node_is_down() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let followers = cluster.other_running_nodes(leader);
    let (running, down) = match followers[1] == controller {
        true => (followers[1], followers[0]),
        false => (followers[0], followers[1]),
    };
    let voter_count = |cluster: &Cluster| {
        cluster[leader].shard.context.driver.configuration(group).map_or(0, |members| members.voters.len())
    };
    cluster.kill(down, true);
    cluster.wait_until("the node is fenced", |cluster| {
        cluster[leader].shard.context.snapshot.fenced.contains(&NodeId(down))
    });
    reassign(&mut cluster, &[leader]);
    cluster.wait_until("the leader is the only voter", |cluster| voter_count(cluster) == 1);
    let all = [leader, running, down];
    reassign(&mut cluster, &all);
    cluster.wait_until("the running follower is a voter again", |cluster| {
        let snapshot = &cluster[leader].shard.context.snapshot;
        let view = &snapshot.topic(TOPIC).expect("the topic exists").partitions[0];
        assert!(!snapshot.lacks_majority(view), "{view:?}");
        voter_count(cluster) == 2
    });
    assert_eq!(cluster.produce(leader, group, batch_of_size(10), Acks::All).error, ErrorCode::None);
    cluster.restart(down);
    cluster.wait_until("all three replicas are voters", |cluster| {
        voter_count(cluster) == 3 && are_all_partitions_on(cluster, &all)
    });
}

/// A shrink that drops two dead nodes is cancelled at every stage, and then a third node fails.
#[test]
fn no_cancelled_shrink_hides_a_leader_or_a_lost_majority() {
    let mut outcomes = std::collections::BTreeSet::new();
    for cancelled_after_ms in (0..14).map(|stage| 25 * stage) {
        let mut cluster = Cluster::start_nodes(&Setup::default(), 7);
        cluster.advance(3_000);
        let group = cluster.create_topic(TOPIC, 1, &[]);
        reassign(&mut cluster, &[1, 2, 3, 4, 5]);
        produce_until_reassigned(&mut cluster, group, &[1, 2, 3, 4, 5]);
        [4, 5].into_iter().for_each(|node| cluster.kill(node, true));
        cluster.advance(8_000);
        reassign(&mut cluster, &[1, 2, 3]);
        cluster.advance(cancelled_after_ms);
        reassign(&mut cluster, &[1, 2, 3, 4, 5]);
        cluster.advance(2_000);
        cluster.kill(3, true);
        cluster.advance(15_000);
        outcomes.insert(assert_named_leader_leads(&cluster, group, &[1, 2, 6, 7]));
    }
    assert_eq!(outcomes.len(), 2);
}

/// Checks that these nodes name the partition's leader, or none if it has none. Returns whether it has one.
fn assert_named_leader_leads(cluster: &Cluster, group: RaftGroupId, nodes: &[i32]) -> bool {
    for node in nodes {
        let snapshot = &cluster[*node].shard.context.snapshot;
        let view = &snapshot.topic(TOPIC).unwrap().partitions[0];
        assert_eq!(
            snapshot.acting_leader(view).map(|one| one.node.0),
            cluster.current_leader(group),
            "{view:?}"
        );
    }
    cluster.current_leader(group).is_some()
}

/// A move away from a dead node is cancelled at every stage, and then another of the original nodes fails.
#[test]
fn no_cancelled_move_hides_a_leader_or_a_lost_majority() {
    let mut outcomes = std::collections::BTreeSet::new();
    for (target, cancelled_after_ms) in
        [[1, 2, 4], [1, 4, 5]].into_iter().flat_map(|target| (0..14).map(move |stage| (target, 40 * stage)))
    {
        let mut cluster = Cluster::start_nodes(&Setup::default(), 5);
        cluster.advance(3_000);
        let group = cluster.create_topic(TOPIC, 1, &[]);
        reassign(&mut cluster, &[1, 2, 3]);
        produce_until_reassigned(&mut cluster, group, &[1, 2, 3]);
        cluster.kill(3, true);
        cluster.advance(8_000);
        reassign(&mut cluster, &target);
        cluster.advance(cancelled_after_ms);
        reassign(&mut cluster, &[1, 2, 3]);
        cluster.advance(2_000);
        cluster.kill(2, true);
        cluster.advance(15_000);
        outcomes.insert(assert_named_leader_leads(&cluster, group, &[1, 4, 5]));
    }
    assert_eq!(outcomes.len(), 2);
}

/// The addition of a replica is cancelled while its membership change is still uncommitted. The Raft
/// configuration then matches the target for a while, but the replica must still be removed once it has
/// joined.
#[test]
fn replica_whose_addition_is_cancelled_while_it_joins_is_removed() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 2, &[]);
    let leader = cluster.wait_for_leader(group);
    let views = |cluster: &Cluster| {
        cluster[leader].shard.context.snapshot.topic(TOPIC).expect("there").partitions[0].clone()
    };
    let retained_nodes: Vec<i32> = views(&cluster).replicas.iter().map(|replica| replica.node.0).collect();
    let added_node =
        cluster.node_ids().into_iter().find(|node| !retained_nodes.contains(node)).expect("a third node");
    // Drop appends but not heartbeats, so that nothing is committed and the leader stays.
    cluster.drop_filter = Some(Box::new(move |_, _, message| match message {
        PeerMessage::Raft { group: message_group, message } => {
            *message_group == group && message.get_msg_type() == MessageType::MsgAppend
        }
        _ => false,
    }));
    reassign(&mut cluster, &[retained_nodes[0], retained_nodes[1], added_node]);
    let is_changing = |cluster: &Cluster| cluster[leader].shard.context.driver.is_changing_members(group);
    cluster.wait_until("the replica is being added", is_changing);
    reassign(&mut cluster, &retained_nodes);
    cluster.advance(400);
    assert!(
        is_changing(&cluster) && cluster.wait_for_leader(group) == leader,
        "the membership change is still pending"
    );
    cluster.drop_filter = None;
    cluster.wait_until("the reassignment is complete", |cluster| {
        !views(cluster).is_reassigning() && !is_changing(cluster)
    });
    cluster.advance(3_000);
    let members = cluster[leader].shard.context.driver.configuration(group).expect("the Raft group exists");
    assert_eq!((members.get_voters().len(), members.get_learners()), (2, &[][..]), "{members:?}");
}
