//! Tests of what changes during a recovery: a node returns that it gives up, or a move completes.

use std::cell::RefCell;
use std::rc::Rc;

use chronik_net_codec::messages::UpdateFeaturesRequest;
use chronik_net_codec::{ErrorCode, tags};
use chronik_raft::eraftpb::MessageType;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::membership::{partition_view, reassign, with_one_replica};
use super::*;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;

/// Returns a partition with one record and two replicas, the active controller, the dead node and the survivor.
fn with_dead_node() -> (Cluster, RaftGroupId, [i32; 3]) {
    let (mut cluster, group, _) = Cluster::with_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let [dead, survivor] = cluster.other_running_nodes(controller)[..] else { panic!("three nodes") };
    reassign(&mut cluster, &[dead, survivor]);
    cluster.advance(10_000);
    let leader = cluster.wait_for_leader(group);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
    cluster.advance(1_000);
    cluster.kill(dead, true);
    cluster.advance(10_000);
    (cluster, group, [controller, dead, survivor])
}

fn request_recovery(cluster: &mut Cluster, controller: i32, dead: i32) -> Call {
    send_recovery(cluster, controller, format!(r#"{{"dead_nodes": [{dead}], "accepts_loss": true}}"#))
}

fn send_recovery(cluster: &mut Cluster, controller: i32, json: String) -> Call {
    let request = UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::RECOVERY, json.into());
    let request = Box::new(ControllerRequest::UpdateFeatures(request, 1));
    cluster[controller].send(Request::Controller { request, timeout_ms: 5_000 })
}

/// Like [`with_dead_node`], after that node has returned during a recovery that the metadata log cannot commit.
fn with_uncommitted_recovery() -> (Cluster, RaftGroupId, [i32; 3]) {
    let (mut cluster, group, [controller, dead, survivor]) = with_dead_node();
    cluster.drop_filter = Some(Box::new(|_, _, message| {
        matches!(message, PeerMessage::Raft { group: RaftGroupId::METADATA, message }
            if message.get_msg_type() == MessageType::MsgAppend)
    }));
    request_recovery(&mut cluster, controller, dead);
    cluster.advance(100);
    cluster.restart(dead);
    for _ in 0..100 {
        cluster.advance(100);
        assert_eq!(cluster.current_leader(group), None, "the survivor has heard the returned node");
    }
    (cluster, group, [controller, dead, survivor])
}

fn peer_id(cluster: &Cluster, node: i32, group: RaftGroupId) -> u64 {
    cluster[node].shard.context.driver.state(group).unwrap().peer.0
}

#[test]
fn a_survivor_ignores_a_returned_node_until_the_recovery_is_committed() {
    let (mut cluster, group, [_, _, survivor]) = with_uncommitted_recovery();
    let old_peer = peer_id(&cluster, survivor, group);
    cluster.drop_filter = None;
    cluster.wait_for_leader(group);
    assert!(peer_id(&cluster, survivor, group) > old_peer);
    assert_eq!(cluster.read_all(group, 0), [0]);
}

#[test]
fn a_returned_node_is_accepted_again_if_the_recovery_is_lost_with_its_controller() {
    let (mut cluster, group, [controller, _, survivor]) = with_uncommitted_recovery();
    let old_peer = peer_id(&cluster, survivor, group);
    cluster.kill(controller, true);
    cluster.drop_filter = None;
    let leader = cluster.wait_for_leader(group);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
    assert_eq!(peer_id(&cluster, survivor, group), old_peer);
}

#[test]
fn an_inspection_holds_read_barriers_and_fails_if_a_node_starts_meanwhile() {
    let (mut cluster, _, [controller, dead, survivor]) = with_dead_node();
    cluster.drop_filter = Some(Box::new(|_, _, message| {
        matches!(message, PeerMessage::Repair { group: RaftGroupId::METADATA, .. })
    }));
    let recovery = request_recovery(&mut cluster, controller, dead);
    cluster.advance(10);
    let barriers = [controller, survivor].map(|node| {
        let request = Box::new(ControllerRequest::READ_BARRIER);
        (node, cluster[node].send(Request::Controller { request, timeout_ms: 5_000 }))
    });
    cluster.restart(dead);
    cluster.advance(1_000);
    assert!(barriers.iter().all(|(node, call)| cluster[*node].take_reply(*call).is_none()));
    let reply = format!("{:?}", cluster.wait_for_reply(controller, recovery));
    assert!(reply.contains(&format!("node {dead} has only just started")), "{reply}");
    for (node, call) in barriers {
        let reply = cluster.wait_for_reply(node, call);
        assert!(
            matches!(&reply, Reply::Controller(reply) if matches!(**reply, ControllerReply::AutoCreate(_)))
        );
    }
}

#[test]
fn a_partition_whose_move_completes_during_an_inspection_is_not_recovered() {
    let (mut cluster, group, [source, destination]) = with_one_replica();
    let slow_group = cluster.create_topic("slow", 1, &[]);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    cluster.advance(5_000);
    assert_eq!(cluster.produce(source, group, small_batch(), Acks::All).error, ErrorCode::None);
    let offsets = cluster.read_all(group, 0);
    // The destination describes a replica that has no records yet.
    cluster.drop_filter = Some(Box::new(move |_, _, message| match message {
        PeerMessage::Repair { group, .. } => *group == slow_group,
        PeerMessage::Raft { group: raft_group, .. } => *raft_group == group,
        _ => false,
    }));
    reassign(&mut cluster, &[destination]);
    cluster.advance(50);
    let peer = partition_view(&cluster).target()[0].peer;
    let recovery = send_recovery(&mut cluster, controller, r#"{"accepts_loss": true}"#.to_owned());
    cluster.advance(10);
    cluster.drop_filter = None;
    cluster.wait_until("the move is complete", |cluster| partition_view(cluster).replicas.len() == 1);
    assert!(cluster[controller].take_reply(recovery).is_none(), "the inspection has ended too early");
    let reply = cluster.wait_for_reply(controller, recovery);
    cluster.advance(5_000);
    assert_eq!(cluster.read_all(group, 0), offsets, "{reply:?}");
    assert_eq!(peer_id(&cluster, destination, group), peer.0, "{reply:?}");
}

#[test]
fn a_partition_that_has_yet_to_be_created_is_not_recovered() {
    let mut cluster = Cluster::new();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    cluster.advance(5_000);
    // One follower learns of the topic only after it has described its replica.
    let late = NodeId(cluster.other_running_nodes(controller)[0]);
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        to == late && matches!(message, PeerMessage::Raft { group: RaftGroupId::METADATA, .. })
    }));
    cluster.call(controller, create_topic_request_with_replicas(TOPIC, 3, 1, &[]));
    let recovery = send_recovery(&mut cluster, controller, r#"{"accepts_loss": true}"#.to_owned());
    let reply = format!("{:?}", cluster.wait_for_reply(controller, recovery));
    assert!(reply.contains("blocked") && !reply.contains("restart_empty"), "{reply}");
}

/// The destination describes itself before the move, and the source after it, while the controller has yet to learn of that.
#[test]
fn reports_from_before_and_after_a_move_cause_no_recovery() {
    let (mut cluster, group, [source, destination]) = with_one_replica();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    cluster.advance(5_000);
    assert_eq!(cluster.produce(source, group, small_batch(), Acks::All).error, ErrorCode::None);
    let held = Rc::new(RefCell::new(None));
    let hold = Rc::clone(&held);
    cluster.drop_filter = Some(Box::new(move |_, to, message| match message {
        PeerMessage::Repair { group: to_group, .. } if *to_group == group && to == NodeId(source) => {
            hold.replace(Some(message.clone()));
            true
        }
        PeerMessage::Raft { group: raft_group, .. } => *raft_group == group,
        _ => false,
    }));
    reassign(&mut cluster, &[destination]);
    cluster.advance(50);
    let recovery = send_recovery(&mut cluster, controller, r#"{"accepts_loss": true}"#.to_owned());
    cluster.advance(10);
    cluster.drop_filter = None;
    let has_left = |cluster: &Cluster| {
        let configuration = cluster[source].shard.context.driver.configuration(group);
        configuration.is_some_and(|one| !one.voters.contains(&peer_id(cluster, source, group)))
    };
    cluster.wait_until("the source has left the Raft group", has_left);
    assert!(partition_view(&cluster).replicas.len() == 2, "the move is complete too early");
    cluster[source].handle(crate::Event::Peer { from: NodeId(controller), message: held.take().unwrap() });
    let reply = format!("{:?}", cluster.wait_for_reply(controller, recovery));
    assert!(reply.contains(r#"b"[]""#), "{reply}");
}

#[test]
fn health_does_not_request_a_disk_that_a_recovery_has_given_up() {
    let (mut cluster, partition, [controller, dead, _]) = with_dead_node();
    // The recovery cannot end, because the new replica gets no records.
    let is_replication = move |message: &PeerMessage| match message {
        PeerMessage::Raft { group, .. } => *group == partition,
        _ => false,
    };
    cluster.drop_filter = Some(Box::new(move |_, _, message| is_replication(message)));
    request_recovery(&mut cluster, controller, dead);
    cluster.advance(5_000);
    // The leader can no longer confirm its quorum to the controller.
    cluster.drop_filter = Some(Box::new(move |_, _, message| {
        is_replication(message) || matches!(message, PeerMessage::Repair { group: RaftGroupId::METADATA, .. })
    }));
    cluster.restart_wiped(dead);
    let reported = |cluster: &Cluster| format!("{:?}", cluster[controller].shard.conditions());
    cluster.wait_until("the empty directory waits", |cluster| reported(cluster).contains("waits with"));
    let text = reported(&cluster);
    assert!(text.contains("has given up") && !text.contains("need the disk"), "{text}");
}
