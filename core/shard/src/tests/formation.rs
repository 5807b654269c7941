//! Tests of three nodes that start empty: they form a cluster, accept changes on any node, and report the
//! same leaders.

use chronik_core_metadata::state::Broker;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;

fn fresh_setup() -> Setup {
    Setup { starts_empty: true, ..Setup::default() }
}

/// Returns whether every node knows all three brokers, and Raft group 0 has three voters and no change in
/// progress.
fn is_fully_formed(cluster: &Cluster) -> bool {
    cluster.node_ids().iter().all(|node| {
        let shard = &cluster[*node].shard;
        let members = shard.context.driver.configuration(RaftGroupId::METADATA);
        let host = shard.controller.as_ref().expect("shard 0");
        shard.context.snapshot.brokers.len() == 3
            && shard.context.snapshot.cluster_id.is_some()
            && members.is_some_and(|members| members.voters.len() == 3 && members.learners.is_empty())
            && host.state().metadata_replicas().is_complete()
    })
}

fn formed_cluster() -> Cluster {
    let mut cluster = Cluster::start(&fresh_setup());
    cluster.wait_until("the cluster forms", is_fully_formed);
    cluster
}

/// Creates a topic through this node and returns the error code.
fn create_topic_via(cluster: &mut Cluster, node: i32, name: &str, replicas: i16) -> i16 {
    let Reply::Controller(reply) =
        cluster.call(node, create_topic_request_with_replicas(name, 3, replicas, &[]))
    else {
        panic!("expected a controller reply")
    };
    match *reply {
        ControllerReply::CreateTopics(response) => response.topics[0].error_code,
        other => panic!("expected a reply to CreateTopics, got {other:?}"),
    }
}

/// Returns a topic's leaders according to a node.
fn leaders(cluster: &Cluster, node: i32, topic: &str) -> Vec<Option<NodeId>> {
    let topic = cluster[node].shard.context.snapshot.topic(topic).cloned();
    topic
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|view| view.leader.map(|leader| leader.node))
        .collect()
}

#[test]
fn fresh_nodes_form_one_cluster_and_any_of_them_takes_changes() {
    let mut cluster = formed_cluster();
    let ids: Vec<_> = cluster.nodes.iter().map(|rig| rig.shard.context.snapshot.cluster_id.clone()).collect();
    assert!(ids.iter().all(|id| *id == ids[0]));
    for node in cluster.node_ids() {
        let name = format!("through-{node}");
        assert_eq!(create_topic_via(&mut cluster, node, &name, 3), 0);
        // The topic is immediately visible on the node that it was created through.
        assert!(cluster[node].shard.context.snapshot.topic(&name).is_some());
        assert_eq!(
            create_topic_via(&mut cluster, node, &name, 3),
            36,
            "a second creation fails with TOPIC_ALREADY_EXISTS"
        );
        cluster.advance(50);
        let reported_leaders = leaders(&cluster, node, &name);
        assert!(reported_leaders.iter().all(Option::is_some));
        for other in cluster.node_ids() {
            assert_eq!(
                leaders(&cluster, other, &name),
                reported_leaders,
                "node {other} reports the same leaders"
            );
        }
    }
    assert_eq!(create_topic_via(&mut cluster, 2, "too-many", 4), 38, "INVALID_REPLICATION_FACTOR");
}

#[test]
fn every_node_reports_new_leaders_within_a_second() {
    let mut cluster = formed_cluster();
    assert_eq!(create_topic_via(&mut cluster, 1, TOPIC, 3), 0);
    let failed_node = cluster.wait_for_leader(RaftGroupId::METADATA);
    cluster.kill(failed_node, true);
    cluster.advance(1_000);
    let others = cluster.other_running_nodes(failed_node);
    let reported_leaders = leaders(&cluster, others[0], TOPIC);
    assert!(
        reported_leaders.iter().all(|leader| leader.is_some_and(|leader| leader.0 != failed_node)),
        "{reported_leaders:?}"
    );
    assert_eq!(leaders(&cluster, others[1], TOPIC), reported_leaders);
    // The failed node is fenced after a while, and is listed again as soon as it returns.
    let fenced = |cluster: &Cluster, node: i32| {
        cluster[node].shard.context.snapshot.fenced.contains(&NodeId(failed_node))
    };
    assert!(!fenced(&cluster, others[0]));
    cluster.advance(5_000);
    assert!(others.iter().all(|node| fenced(&cluster, *node)));
    cluster.restart(failed_node);
    cluster.advance(1_000);
    assert!(others.iter().all(|node| !fenced(&cluster, *node)));
    assert_eq!(leaders(&cluster, failed_node, TOPIC), leaders(&cluster, others[0], TOPIC));
}

#[test]
fn change_is_resent_to_the_next_controller_and_applied_once() {
    let mut cluster = formed_cluster();
    let old = cluster.wait_for_leader(RaftGroupId::METADATA);
    let requester = cluster.other_running_nodes(old)[0];
    let topic = |name: &str| create_topic_request_with_replicas(name, 1, 2, &[]);
    // The request reaches the active controller, but the response is lost.
    cluster.drop_filter = Some(Box::new(|_, _, message| matches!(message, PeerMessage::Answer { .. })));
    let call = cluster[requester].send(topic("once"));
    cluster.advance(300);
    assert!(cluster[requester].replies.is_empty());
    cluster.drop_filter = None;
    cluster.kill(old, true);
    let Reply::Controller(reply) = cluster.wait_for_reply(requester, call) else {
        panic!("expected a controller reply")
    };
    let ControllerReply::CreateTopics(response) = *reply else {
        panic!("expected a reply to CreateTopics, got {reply:?}")
    };
    assert_eq!(
        response.topics[0].error_code, 0,
        "the retry must not fail with TOPIC_ALREADY_EXISTS: {response:?}"
    );
    // Without a majority nothing is committed, and the request fails at its timeout.
    let other = cluster.other_running_nodes(requester)[0];
    cluster.kill(other, true);
    let request = ControllerRequest::AutoCreate(vec!["never".to_owned()]);
    let call = cluster[requester].send(Request::Controller { request: Box::new(request), timeout_ms: 2_000 });
    cluster.advance(2_100);
    let Some(Reply::Controller(reply)) = cluster[requester].take_reply(call) else {
        panic!("answered in time")
    };
    assert!(matches!(*reply, ControllerReply::Refused(..)), "{reply:?}");
}

#[test]
fn cluster_forms_despite_a_power_cut_at_any_step() {
    for steps in (0..40).step_by(3) {
        for node in 1..=3 {
            let mut cluster = Cluster::start(&fresh_setup());
            for _ in 0..steps {
                cluster.step();
                cluster.advance(7);
            }
            cluster.kill(node, true);
            cluster.advance(50);
            cluster.restart(node);
            cluster.wait_until("the cluster forms", is_fully_formed);
            assert_eq!(create_topic_via(&mut cluster, node, TOPIC, 3), 0, "power cut after {steps} steps");
        }
    }
}

#[test]
fn a_node_with_an_empty_disk_comes_back_as_another_peer() {
    let mut cluster = formed_cluster();
    assert_eq!(create_topic_via(&mut cluster, 1, TOPIC, 3), 0);
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let failed_node = cluster.other_running_nodes(leader)[0];
    let peer = |cluster: &Cluster| {
        cluster[failed_node].shard.context.driver.state(RaftGroupId::METADATA).map(|state| state.peer)
    };
    let before = peer(&cluster);
    cluster.kill(failed_node, true);
    cluster.advance(200);
    cluster.restart_wiped(failed_node);
    cluster.wait_until("the wiped node is a member again", is_fully_formed);
    assert!(peer(&cluster) > before, "the wiped node gets a new peer id");
    assert!(cluster[failed_node].shard.context.snapshot.topic(TOPIC).is_some());
    assert_eq!(create_topic_via(&mut cluster, failed_node, "after", 3), 0);
    for group in [0, 1, 2].map(|number| cluster[failed_node].group(TOPIC, number)) {
        let own = cluster[failed_node].shard.context.driver.state(group).map(|state| state.peer);
        assert!(own > before, "the wiped node's replicas get new peer ids: {own:?}");
    }
}

/// The leader restarts while the wiped node is catching up. It then finds two replicas on that node among the
/// members: the old one and its replacement.
#[test]
fn wiped_node_catches_up_despite_a_leader_restart() {
    let mut cluster = formed_cluster();
    assert_eq!(create_topic_via(&mut cluster, 1, TOPIC, 3), 0);
    let group = cluster[1].group(TOPIC, 0);
    let leader = cluster.wait_for_leader(group);
    let failed_node = cluster.other_running_nodes(leader)[0];
    cluster.kill(failed_node, true);
    cluster.advance(200);
    // Drop all partition traffic to the wiped node for now.
    let should_drop = move |_: NodeId, to: NodeId, message: &PeerMessage| {
        let is_data = match message {
            PeerMessage::Raft { group, .. } => *group != RaftGroupId::METADATA,
            _ => false,
        };
        to == NodeId(failed_node) && is_data
    };
    cluster.drop_filter = Some(Box::new(should_drop));
    cluster.restart_wiped(failed_node);
    cluster.wait_until("the new replica is assigned", |cluster| {
        cluster[leader].shard.context.partitions[&group].members.len() == 4
    });
    cluster.kill(leader, true);
    cluster.advance(100);
    cluster.restart(leader);
    cluster.advance(100);
    let known_replicas = cluster[leader].shard.context.replicas_on(NodeId(failed_node));
    let known_replicas = known_replicas.iter().filter(|(message_group, _)| *message_group == group).count();
    assert_eq!(known_replicas, 2, "the leader knows both replicas on the wiped node");
    cluster.drop_filter = None;
    cluster.wait_until("all partitions have three replicas and no reassignment", |cluster| {
        let views =
            cluster[1].shard.context.snapshot.topic(TOPIC).expect("the topic exists").partitions.clone();
        views.iter().all(|view| view.replicas.len() == 3 && !view.is_reassigning())
    });
}

/// A replica remembers senders that are not in the replica assignment, up to a limit. At the limit they are
/// evicted to make space for a new sender.
#[test]
fn former_members_are_evicted_for_a_new_sender() {
    let mut cluster = formed_cluster();
    assert_eq!(create_topic_via(&mut cluster, 1, TOPIC, 3), 0);
    let group = cluster[1].group(TOPIC, 0);
    let leader = cluster.wait_for_leader(group);
    let other = cluster.other_running_nodes(leader)[0];
    for peer in 1_000..1_100 {
        let mut message = chronik_raft::eraftpb::Message::default();
        message.set_msg_type(chronik_raft::eraftpb::MessageType::MsgHeartbeatResponse);
        message.from = peer;
        let message = PeerMessage::Raft { group, message };
        cluster[leader].handle(crate::Event::Peer { from: NodeId(other), message });
        let members = &cluster[leader].shard.context.partitions[&group].members;
        assert!(members.iter().any(|member| member.peer.0 == peer), "{peer} is known");
        assert!(members.len() <= 32, "{}", members.len());
    }
    let assigned =
        cluster[leader].shard.context.snapshot.topic(TOPIC).expect("the topic exists").partitions[0].clone();
    let members = &cluster[leader].shard.context.partitions[&group].members;
    assert!(assigned.replicas.iter().all(|replica| members.contains(replica)), "{members:?}");
}

#[test]
fn internal_topics_get_as_many_replicas_as_the_nodes_allow() {
    let mut cluster = formed_cluster();
    let request = ControllerRequest::AutoCreate(vec!["__consumer_offsets".to_owned()]);
    let request = Request::Controller { request: Box::new(request), timeout_ms: 5_000 };
    let Reply::Controller(reply) = cluster.call(3, request) else { panic!("expected a controller reply") };
    assert!(matches!(&*reply, ControllerReply::AutoCreate(failed) if failed.is_empty()), "{reply:?}");
    let topic =
        cluster[3].shard.context.snapshot.topic("__consumer_offsets").cloned().expect("the topic exists");
    assert!(topic.partitions.iter().all(|partition| partition.replicas.len() == 3));
}

const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// Removes an internal topic's replicas from one of three nodes, as `cluster drain --shrink` does.
fn drain_internal_topic(cluster: &mut Cluster, drained: i32) {
    use chronik_net_codec::messages::alter_partition_reassignments_request::{
        ReassignablePartition, ReassignableTopic,
    };
    use chronik_net_codec::messages::{AlterPartitionReassignmentsRequest, BrokerId, TopicName};
    let remaining_brokers: Vec<BrokerId> =
        cluster.node_ids().into_iter().filter(|node| *node != drained).map(BrokerId).collect();
    let partition = |number| {
        ReassignablePartition::default()
            .with_partition_index(number)
            .with_replicas(Some(remaining_brokers.clone()))
    };
    let name = TopicName(chronik_net_codec::StrBytes::from_static_str(OFFSETS_TOPIC));
    let topic =
        ReassignableTopic::default().with_name(name).with_partitions((0..50).map(partition).collect());
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let ControllerReply::Reassign(_) = cluster.admin(ControllerRequest::Reassign(request)) else {
        panic!("expected a reply to AlterPartitionReassignments")
    };
}

/// Returns whether, according to node `observer`, the internal topic has no current or planned replica on node
/// `drained`.
fn is_drained(cluster: &Cluster, drained: i32, observer: i32) -> bool {
    let views =
        &cluster[observer].shard.context.snapshot.topic(OFFSETS_TOPIC).expect("the topic exists").partitions;
    views.iter().all(|view| {
        view.replicas.len() == 2 && view.replicas.iter().all(|replica| replica.node != NodeId(drained))
    })
}

/// The automatic growth of internal topics does not undo a drain that reduced their replica count.
#[test]
fn internal_topics_do_not_grow_back_onto_a_node_that_is_drained() {
    let mut cluster = formed_cluster();
    let create_request = ControllerRequest::AutoCreate(vec![OFFSETS_TOPIC.to_owned()]);
    assert!(
        matches!(cluster.admin(create_request), ControllerReply::AutoCreate(failed) if failed.is_empty())
    );
    let remaining_node = cluster.wait_for_leader(RaftGroupId::METADATA);
    let drained = cluster.other_running_nodes(remaining_node)[1];
    drain_internal_topic(&mut cluster, drained);
    cluster.wait_until("the drained node has no replicas", |cluster| {
        is_drained(cluster, drained, remaining_node)
    });
    cluster.advance(2_000);
    assert!(is_drained(&cluster, drained, remaining_node), "no replica returns to the drained node");
}

/// The next controller does not undo the drain either, although it knows of it only from the metadata log.
#[test]
fn drain_continues_after_a_controller_failover() {
    let mut cluster = formed_cluster();
    let create_request = ControllerRequest::AutoCreate(vec![OFFSETS_TOPIC.to_owned()]);
    assert!(
        matches!(cluster.admin(create_request), ControllerReply::AutoCreate(failed) if failed.is_empty())
    );
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let (remaining_node, drained) =
        (cluster.other_running_nodes(controller)[0], cluster.other_running_nodes(controller)[1]);
    drain_internal_topic(&mut cluster, drained);
    assert!(!is_drained(&cluster, drained, controller), "the drain is still in progress");
    cluster.kill(controller, true);
    let next = cluster.wait_for_leader(RaftGroupId::METADATA);
    assert_ne!(next, controller);
    cluster.restart(controller);
    cluster.wait_until("the drained node has no replicas", |cluster| {
        is_drained(cluster, drained, remaining_node)
    });
    cluster.advance(3_000);
    assert!(is_drained(&cluster, drained, remaining_node), "no replica returns to the drained node");
    assert!(cluster.node_ids().iter().all(|node| {
        *cluster[*node].shard.context.snapshot.draining == [NodeId(drained)].into_iter().collect()
    }));
}

/// Removes a node without replicas from the cluster.
fn unregister_broker(cluster: &mut Cluster, node: i32) {
    use chronik_net_codec::messages::{BrokerId, UnregisterBrokerRequest};
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(node));
    match cluster.admin(ControllerRequest::UnregisterBroker(request)) {
        ControllerReply::UnregisterBroker(response) => assert_eq!(response.error_code, 0, "{response:?}"),
        other => panic!("expected a reply to UnregisterBroker, got {other:?}"),
    }
}

fn blocked_reason(cluster: &Cluster, node: i32) -> String {
    let host = cluster[node].shard.controller.as_ref().expect("shard 0");
    host.blocked_reason.clone().unwrap_or_default()
}

/// A node that was down during its removal learns of it from the other nodes, over the peer connection
/// (`runtime/peers/`).
#[test]
fn removed_node_reports_its_removal_and_cannot_rejoin() {
    for was_down in [false, true] {
        let mut cluster = formed_cluster();
        let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
        let (other, removed) =
            (cluster.other_running_nodes(controller)[0], cluster.other_running_nodes(controller)[1]);
        if was_down {
            cluster.kill(removed, true);
            cluster.advance(8_000);
        }
        unregister_broker(&mut cluster, removed);
        let directory = uuid::Uuid::from_bytes(cluster[removed].shard.context.directory_id);
        cluster.wait_until("the other nodes have completed the removal", |cluster| {
            [controller, other]
                .iter()
                .all(|node| cluster[*node].shard.context.snapshot.departures.removed.contains(&directory))
        });
        if !was_down {
            cluster.kill(removed, true);
        }
        // The real runtime rejects a removed node's connections. The test network does not, so isolate the
        // node.
        cluster.isolate(removed);
        cluster.restart(removed);
        cluster.advance(1_000);
        if was_down {
            assert_eq!(blocked_reason(&cluster, removed), "", "the node does not know of its removal yet");
            cluster[removed].handle(crate::Event::Expelled { by: NodeId(other) });
            cluster.advance(1_000);
        }
        let reason = format!("node {removed} was removed from the cluster");
        assert!(
            blocked_reason(&cluster, removed).starts_with(&reason),
            "{}",
            blocked_reason(&cluster, removed)
        );
        cluster.advance(20_000);
        let removed_leadership = cluster[removed].shard.context.driver.leadership(RaftGroupId::METADATA);
        assert!(!matches!(removed_leadership, Some(chronik_raft::leadership::Leadership::Leader { .. })));
        // Even if its registration reached the controller, it would be rejected.
        let broker = cluster[removed].shard.controller.as_ref().expect("shard 0").local_broker.clone();
        let reply = cluster.admin(ControllerRequest::Register(NodeId(removed), Box::new(broker)));
        assert!(
            matches!(&reply, ControllerReply::Refused(_, reason) if reason.contains("was removed")),
            "{reply:?}"
        );
        // With an empty disk it is a new node.
        cluster.heal();
        cluster.kill(removed, true);
        cluster.advance(8_000);
        cluster.restart_wiped(removed);
        cluster.wait_until("the wiped node has joined again", is_fully_formed);
        assert_eq!(blocked_reason(&cluster, removed), "");
    }
}

/// Kills one follower, which is not fenced yet. Then sends the removal of the other one, and right behind it that node's
/// registration. Returns the active controller, and its reply to the latter.
fn register_behind_removal(
    removal: fn(i32, uuid::Uuid) -> ControllerRequest,
    change: fn(&mut Broker),
) -> (Cluster, i32, String) {
    let mut cluster = formed_cluster();
    cluster.advance(1_000);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let [dead, removed] = cluster.other_running_nodes(controller)[..] else { panic!("three nodes") };
    let mut broker = cluster[removed].shard.controller.as_ref().expect("shard 0").local_broker.clone();
    let removal = removal(removed, broker.directory);
    change(&mut broker);
    cluster.kill(dead, true);
    let [_, registration] = [removal, ControllerRequest::Register(NodeId(removed), Box::new(broker))]
        .map(|request| Request::Controller { request: Box::new(request), timeout_ms: 10_000 })
        .map(|request| cluster[controller].send(request));
    let reply = format!("{:?}", cluster.wait_for_reply(controller, registration));
    (cluster, controller, reply)
}

/// With a second peer id, the node could no longer vote for its own removal, which needs that vote while another node is down.
#[test]
fn a_registration_behind_an_uncommitted_removal_is_rejected() {
    use chronik_net_codec::messages::{RemoveRaftVoterRequest, UnregisterBrokerRequest};
    let unregistration = |node: i32, _| {
        ControllerRequest::UnregisterBroker(UnregisterBrokerRequest::default().with_broker_id(node.into()))
    };
    let voter_removal = |node, directory| {
        let request = RemoveRaftVoterRequest::default().with_cluster_id(None).with_voter_id(node);
        ControllerRequest::RemoveVoter(request.with_voter_directory_id(directory))
    };
    let restart: fn(&mut Broker) = |broker| broker.incarnation = uuid::Uuid::max();
    let new_disk: fn(&mut Broker) = |broker| broker.directory = uuid::Uuid::max();
    for ((mut cluster, controller, reply), reason) in [
        (register_behind_removal(unregistration, restart), "was removed"),
        (register_behind_removal(voter_removal, restart), "was removed"),
        (register_behind_removal(unregistration, new_disk), "is being removed"),
    ] {
        assert!(reply.contains(reason), "{reply}");
        cluster.advance(5_000);
        let request = create_topic_request_with_replicas(TOPIC, 1, 1, &[]);
        let created = cluster.call(controller, request);
        let snapshot = &cluster[controller].shard.context.snapshot;
        assert!(snapshot.topic(TOPIC).is_some(), "{created:?} after {reply}");
    }
}

/// The removal is accepted because the dead node is not fenced yet, so the removed node remains a voter.
#[test]
fn empty_directory_waits_while_the_metadata_quorum_needs_its_removed_node() {
    let mut cluster = formed_cluster();
    cluster.advance(1_000);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let (dead, removed) =
        (cluster.other_running_nodes(controller)[0], cluster.other_running_nodes(controller)[1]);
    let last_index =
        |cluster: &Cluster| cluster[controller].shard.context.driver.last_index(RaftGroupId::METADATA);
    cluster.kill(dead, true);
    unregister_broker(&mut cluster, removed);
    cluster.advance(500);
    assert!(cluster[controller].shard.context.snapshot.departures.leaving.contains_key(&NodeId(removed)));
    let before = last_index(&cluster);
    cluster.kill(removed, true);
    cluster.restart_wiped(removed);
    cluster.advance(2_000);
    assert_eq!(last_index(&cluster), before, "the earlier directory could commit its own replacement");
    cluster.restart(dead);
    cluster.wait_until("the wiped node has joined again", is_fully_formed);
}

/// A replica that was lost with its disk must get no messages, because the new replica on that node would
/// discard them all. It must be removed first, because if both replicas were voters, losing one more node
/// would cost the quorum.
#[test]
fn replica_lost_with_its_disk_is_removed_first_and_gets_no_messages() {
    use std::cell::Cell;
    use std::rc::Rc;
    let mut cluster = formed_cluster();
    assert_eq!(create_topic_via(&mut cluster, 1, TOPIC, 3), 0);
    let group = cluster[1].group(TOPIC, 0);
    let leader = cluster.wait_for_leader(group);
    let failed_node = cluster.other_running_nodes(leader)[0];
    let assigned = cluster[leader].shard.context.partitions[&group].members.clone();
    let old = assigned
        .iter()
        .find(|replica| replica.node == NodeId(failed_node))
        .expect("a replica on each node")
        .peer;
    cluster.kill(failed_node, true);
    cluster.advance(8_000);
    // Keep the new replica from catching up for now.
    let sent = Rc::new(Cell::new(0));
    let count = Rc::clone(&sent);
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        let messages = match message {
            PeerMessage::Raft { group, message } => vec![(*group, message)],
            PeerMessage::Heartbeats(list) => list.iter().map(|(group, message)| (*group, message)).collect(),
            _ => return false,
        };
        let group_messages = messages.iter().filter(|(message_group, _)| *message_group == group);
        count.set(count.get() + group_messages.filter(|(_, message)| message.to == old.0).count());
        to == NodeId(failed_node)
            && messages.iter().any(|(message_group, message)| *message_group == group && message.to != old.0)
    }));
    cluster.restart_wiped(failed_node);
    cluster.wait_until("the replacement replica is assigned", |cluster| {
        cluster[leader].shard.context.partitions[&group].members.len() == 4
    });
    // Until the empty directory was registered, the old one might have returned.
    sent.set(0);
    let voters = |cluster: &Cluster| {
        cluster[leader].shard.context.driver.configuration(group).unwrap().get_voters().to_vec()
    };
    assert!(
        voters(&cluster).contains(&old.0),
        "the old replica is a voter until a membership change removes it"
    );
    cluster.wait_until("the old replica is removed", |cluster| !voters(cluster).contains(&old.0));
    for _ in 0..10 {
        let records = batch_of_values(&[b"value"], WALL_MS);
        let outcome = cluster.produce(leader, group, records, Acks::All);
        assert_eq!(outcome.error, chronik_net_codec::ErrorCode::None);
        cluster.advance(200);
    }
    assert_eq!(voters(&cluster).len(), 2, "the replacement is not a voter yet");
    assert_eq!(sent.get(), 0, "no messages are sent to the lost replica");
    cluster.drop_filter = None;
    cluster.wait_until("the partition has three replicas and no reassignment", |cluster| {
        let view =
            &cluster[leader].shard.context.snapshot.topic(TOPIC).expect("the topic exists").partitions[0];
        view.replicas.len() == 3 && !view.is_reassigning()
    });
}
