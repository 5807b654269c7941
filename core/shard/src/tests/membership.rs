//! Tests of adding and removing replicas while clients are active.

use chronik_core_metadata::membership::ReplicaMessage;
use chronik_core_metadata::snapshot::PartitionView;
use chronik_net_codec::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_net_codec::messages::{AlterPartitionReassignmentsRequest, BrokerId, TopicName};
use chronik_net_codec::{ErrorCode, StrBytes};
use chronik_raft::eraftpb::MessageType;
use chronik_wal::shard_wal::{shard_directory, slot_path};
use chronik_wal::types::{KafkaOffset, NodeId, RaftGroupId, ShardId};

use super::*;
use crate::controller::{ControllerReply, ControllerRequest};
use crate::message::*;

/// Reassigns partition 0 of the topic to these nodes.
pub(super) fn reassign(cluster: &mut Cluster, nodes: &[i32]) {
    reassign_partition(cluster, 0, nodes);
}

fn reassign_partition(cluster: &mut Cluster, number: i32, nodes: &[i32]) {
    let replicas = nodes.iter().map(|node| BrokerId(*node)).collect();
    let partition =
        ReassignablePartition::default().with_partition_index(number).with_replicas(Some(replicas));
    let topic = ReassignableTopic::default()
        .with_name(TopicName(StrBytes::from_static_str(TOPIC)))
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    let ControllerReply::Reassign(response) = cluster.admin(ControllerRequest::Reassign(request)) else {
        panic!("expected a reply to AlterPartitionReassignments")
    };
    assert_eq!(response.responses[0].partitions[0].error_code, 0, "{response:?}");
}

/// The topic's partition 0, as node 1 knows it.
pub(super) fn partition_view(cluster: &Cluster) -> PartitionView {
    cluster[1].shard.context.snapshot.topic(TOPIC).expect("the topic exists").partitions[0].clone()
}

/// The nodes that hold a replica.
fn replica_nodes(cluster: &Cluster, group: RaftGroupId) -> Vec<i32> {
    let holds = |node: &i32| cluster[*node].shard.context.partitions.contains_key(&group);
    cluster.node_ids().into_iter().filter(holds).collect()
}

/// Produces continuously until the reassignment is complete. Returns the number of acknowledged records.
pub(super) fn produce_until_reassigned(cluster: &mut Cluster, group: RaftGroupId, nodes: &[i32]) -> usize {
    let mut acknowledged = 0;
    for _ in 0..1_000 {
        let leader = cluster.wait_for_leader(group);
        let outcome = cluster.produce(leader, group, batch_of_size(10), Acks::All);
        acknowledged += usize::from(outcome.error == ErrorCode::None);
        let view = partition_view(cluster);
        let assigned: Vec<i32> = view.replicas.iter().map(|replica| replica.node.0).collect();
        if assigned == nodes && !view.is_reassigning() {
            cluster.run_until_idle();
            return acknowledged;
        }
        cluster.advance(10);
    }
    panic!("the reassignment to {nodes:?} never completes");
}

#[test]
fn a_partition_grows_from_one_node_to_three() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    for _ in 0..20 {
        cluster.produce(leader, group, batch_of_size(10), Acks::All);
    }
    reassign(&mut cluster, &[leader, leader % 3 + 1, (leader + 1) % 3 + 1]);
    let target = [leader, leader % 3 + 1, (leader + 1) % 3 + 1];
    let acknowledged_during_move = produce_until_reassigned(&mut cluster, group, &target);
    assert_eq!(replica_nodes(&cluster, group), [1, 2, 3]);
    cluster.wait_until("all are in sync", |cluster| cluster.isr(leader, group).len() == 3);
    cluster.kill(leader, true);
    assert_eq!(cluster.read_all(group, 0).len(), 20 + acknowledged_during_move);
}

/// When replicas are added to a partition that has fewer than `min.insync.replicas`, Kafka rejects acks=all
/// until the new replicas have caught up. Here a new replica raises the required ISR size only once it has
/// caught up.
#[test]
fn required_isr_size_grows_with_the_replicas_and_no_write_is_rejected() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[("min.insync.replicas", "3")]);
    let leader = cluster.wait_for_leader(group);
    reassign(&mut cluster, &[leader, leader % 3 + 1, (leader + 1) % 3 + 1]);
    while cluster.isr(leader, group).len() < 3 || replica_nodes(&cluster, group).len() < 3 {
        for _ in 0..3 {
            let outcome = cluster.produce(leader, group, batch_of_size(10), Acks::All);
            assert_eq!(outcome.error, ErrorCode::None, "with {:?} in sync", cluster.isr(leader, group));
        }
        cluster.advance(5);
    }
    produce_until_reassigned(&mut cluster, group, &[leader, leader % 3 + 1, (leader + 1) % 3 + 1]);
    let killed_node = cluster.other_running_nodes(leader)[0];
    cluster.kill(killed_node, true);
    let outcome = cluster.produce(leader, group, batch_of_size(10), Acks::All);
    assert_eq!(outcome.error, ErrorCode::NotEnoughReplicas, "with three replicas, all three must be in sync");
}

/// Returns whether all partitions of the topic have these replicas, according to node 1.
pub(super) fn are_all_partitions_on(cluster: &Cluster, nodes: &[i32]) -> bool {
    let views = &cluster[1].shard.context.snapshot.topic(TOPIC).expect("the topic exists").partitions;
    let mut nodes: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
    nodes.sort_unstable();
    views.iter().all(|view| {
        let mut assigned: Vec<NodeId> = view.replicas.iter().map(|replica| replica.node).collect();
        assigned.sort_unstable();
        assigned == nodes && !view.is_reassigning()
    })
}

/// The test has more partitions than may catch up concurrently. Each gains two replicas, and nothing is
/// produced.
#[test]
fn many_quiescent_partitions_grow_from_one_node_to_three() {
    let mut cluster = Cluster::new();
    cluster.create_topic_with_replicas(TOPIC, 24, 1, &[]);
    cluster.advance(1_000);
    for number in 0..24 {
        reassign_partition(&mut cluster, number, &[1, 2, 3]);
    }
    cluster.wait_until("all partitions have three replicas", |cluster| {
        are_all_partitions_on(cluster, &[1, 2, 3])
    });
}

/// New replicas on a node that is down do not delay new replicas on other nodes.
#[test]
fn node_that_is_down_delays_only_its_own_new_replicas() {
    let mut cluster = Cluster::new();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let failed_node = cluster.other_running_nodes(controller)[0];
    let other = cluster.other_running_nodes(controller)[1];
    cluster.create_topic_with_replicas(TOPIC, 24, 1, &[]);
    cluster.kill(failed_node, true);
    cluster.advance(1_000);
    let snapshot = cluster[controller].shard.context.snapshot.clone();
    let views = snapshot.topic(TOPIC).expect("the topic exists").partitions.clone();
    let live_partitions = (0..).zip(&views).filter(|(_, view)| view.replicas[0].node != NodeId(failed_node));
    let live_partitions: Vec<i32> = live_partitions.map(|(number, _)| number).collect();
    assert!(live_partitions.len() > 8, "more partitions than may catch up concurrently: {live_partitions:?}");
    for number in &live_partitions {
        reassign_partition(&mut cluster, *number, &[failed_node, controller, other]);
    }
    cluster.wait_until("the running nodes have all their new replicas", |cluster| {
        live_partitions.iter().all(|number| {
            let group = views[*number as usize].group;
            let Some(leader) = cluster.current_leader(group) else { return false };
            let configuration = cluster[leader].shard.context.driver.configuration(group);
            configuration.is_some_and(|members| members.get_voters().len() == 2)
        })
    });
    cluster.restart(failed_node);
    cluster.wait_until("the restarted node has all its new replicas", |cluster| {
        let views =
            &cluster[controller].shard.context.snapshot.topic(TOPIC).expect("the topic exists").partitions;
        live_partitions.iter().all(|number| {
            let view = &views[*number as usize];
            view.replicas.len() == 3 && !view.is_reassigning()
        })
    });
}

#[test]
fn a_partition_moves_to_other_nodes_and_its_leader_goes_last() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[]);
    let old = cluster.wait_for_leader(group);
    for _ in 0..20 {
        cluster.produce(old, group, batch_of_size(10), Acks::All);
    }
    let others = cluster.other_running_nodes(old);
    reassign(&mut cluster, &others);
    let acknowledged_during_move = produce_until_reassigned(&mut cluster, group, &others);
    cluster.wait_until("the old node has removed its replica", |cluster| {
        replica_nodes(cluster, group) == others
    });
    assert_eq!(cluster.read_all(group, 0).len(), 20 + acknowledged_during_move);
    let leader = cluster.wait_for_leader(group);
    let voters = cluster[leader]
        .shard
        .context
        .driver
        .configuration(group)
        .expect("the Raft group exists")
        .voters
        .len();
    assert_eq!(voters, 2);
    cluster.kill(old, true);
    assert_eq!(cluster.produce(leader, group, batch_of_size(10), Acks::All).error, ErrorCode::None);
}

/// The removal is cancelled at various times. The replica may have left the Raft group by then, although the
/// metadata lists no replica as being added.
#[test]
fn replica_comes_back_when_its_removal_is_cancelled() {
    for wait_ms in [0, 40, 80, 120, 160, 200, 300] {
        let mut cluster = Cluster::new();
        let group = cluster.create_topic_with_replicas(TOPIC, 1, 3, &[]);
        let leader = cluster.wait_for_leader(group);
        let removed_node = cluster.other_running_nodes(leader)[1];
        let retained_nodes = [leader, cluster.other_running_nodes(leader)[0]];
        let all = [retained_nodes[0], retained_nodes[1], removed_node];
        reassign(&mut cluster, &retained_nodes);
        cluster.advance(wait_ms);
        reassign(&mut cluster, &all);
        cluster.wait_until("all three replicas are voters", |cluster| {
            let configuration = cluster[leader].shard.context.driver.configuration(group);
            let all_vote = configuration.is_some_and(|members| members.get_voters().len() == 3);
            all_vote
                && !cluster[leader].shard.context.driver.is_changing_members(group)
                && are_all_partitions_on(cluster, &all)
        });
        cluster.advance(3_000);
        let configuration =
            cluster[leader].shard.context.driver.configuration(group).expect("the Raft group exists");
        assert_eq!(configuration.get_voters().len(), 3, "cancelled after {wait_ms} ms: {configuration:?}");
    }
}

/// Returns a partition with one replica, its node and another one. Neither is the active controller.
pub(super) fn with_one_replica() -> (Cluster, RaftGroupId, [i32; 2]) {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[]);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let [source, destination] = cluster.other_running_nodes(controller)[..] else { panic!("three nodes") };
    reassign(&mut cluster, &[source]);
    produce_until_reassigned(&mut cluster, group, &[source]);
    (cluster, group, [source, destination])
}

/// The leader's report of a finished or cancelled move is held up, and the replica that it drops is assigned again. The report
/// would match once more after a further change, even if the leader has restarted.
#[test]
fn a_replica_that_a_late_report_drops_joins_only_under_a_new_id() {
    for (is_move_finished, restarts) in [(true, false), (false, false), (true, true), (false, true)] {
        let (mut cluster, group, [source, destination]) = with_one_replica();
        let drop_reports = |cluster: &mut Cluster, drops_appends: bool| {
            cluster.drop_filter = Some(Box::new(move |_, _, message| match message {
                PeerMessage::Ask { body, .. } => String::from_utf8_lossy(body).contains("\"going\""),
                PeerMessage::Raft { group: of, .. } => drops_appends && *of == group,
                _ => false,
            }));
        };
        drop_reports(&mut cluster, !is_move_finished);
        reassign(&mut cluster, &[destination]);
        cluster.advance(1_000);
        if !is_move_finished {
            reassign(&mut cluster, &[source]);
            cluster.advance(1_000);
        }
        let (kept, dropped) = if is_move_finished { (destination, source) } else { (source, destination) };
        assert_eq!(cluster.wait_for_leader(group), kept);
        let old = partition_view(&cluster).replica_on(NodeId(dropped)).expect("the report has not arrived");

        drop_reports(&mut cluster, false);
        if restarts {
            cluster.kill(kept, true);
            cluster.restart(kept);
            assert_eq!(cluster.wait_for_leader(group), kept);
        }
        reassign(&mut cluster, &[dropped]);
        cluster.wait_until("the replica leads", |cluster| {
            let members = cluster[kept].shard.context.driver.progress(group);
            assert!(members.iter().all(|member| member.peer != old.peer), "finished: {is_move_finished}");
            cluster[dropped].shard.context.leader_term(group).is_ok()
        });
        cluster.drop_filter = None;
        produce_until_reassigned(&mut cluster, group, &[dropped]);
    }
}

/// The request for its new id is held up, and the leader restarts. As one of two voters, the replica would take the quorum with it.
#[test]
fn a_new_replica_that_has_left_to_be_refilled_joins_only_under_a_new_id() {
    let (mut cluster, group, [source, destination]) = with_one_replica();
    cluster.drop_filter = Some(Box::new(|_, _, message| {
        let PeerMessage::Ask { body, .. } = message else { return false };
        ["renew_replica", "\"replicas\":[{"].iter().any(|text| String::from_utf8_lossy(body).contains(text))
    }));
    let voter_count = |cluster: &Cluster| {
        cluster[source].shard.context.driver.configuration(group).map_or(0, |members| members.voters.len())
    };
    reassign(&mut cluster, &[source, destination]);
    cluster.wait_until("the replica is a voter", |cluster| voter_count(cluster) == 2);
    let peer = partition_view(&cluster).replica_on(NodeId(destination)).unwrap().peer;
    let (start, end) = (KafkaOffset(1), KafkaOffset(1));
    let offsets = ReplicaMessage::Offsets { peer, start, end, is_request: false };
    cluster[source].shard.on_replica_message(NodeId(destination), group, offsets);
    cluster.wait_until("the replica has left", |cluster| voter_count(cluster) == 1);
    cluster.advance(3_000);

    cluster.kill(source, true);
    cluster.restart(source);
    cluster.advance(10_000);
    assert_eq!(cluster.wait_for_leader(group), source);
    assert!(cluster[source].shard.context.driver.progress(group).iter().all(|member| member.peer != peer));
    cluster.drop_filter = None;
    produce_until_reassigned(&mut cluster, group, &[source, destination]);
}

/// An earlier leader may have reported the cancellation of a move that this one still sees.
#[test]
fn a_leader_adds_no_replica_until_the_controller_has_confirmed_its_metadata() {
    let (mut cluster, group, [source, destination]) = with_one_replica();
    reassign(&mut cluster, &[destination]);
    cluster.drop_filter = Some(Box::new(|_, _, message| matches!(message, PeerMessage::Ask { .. })));
    cluster.advance(1_000);
    let members = cluster[source].shard.context.driver.configuration(group).expect("the Raft group exists");
    assert_eq!((members.voters.len(), members.learners.len()), (1, 0));
    cluster.drop_filter = None;
    produce_until_reassigned(&mut cluster, group, &[destination]);
}

#[test]
fn five_replicas_shrink_to_any_three_without_an_even_number_of_voters() {
    let sets = (0u32..32).filter(|bits| bits.count_ones() == 3);
    for kept in sets.map(|bits| Vec::from_iter((1..=5).filter(|node| bits >> (node - 1) & 1 == 1))) {
        let mut cluster = Cluster::start_nodes(&Setup::default(), 5);
        cluster.advance(3_000);
        let group = cluster.create_topic_with_replicas(TOPIC, 1, 5, &[]);
        reassign(&mut cluster, &kept);
        cluster.wait_until("the partition has three replicas", |cluster| {
            assert!(cluster.nodes.iter().all(|rig| rig.shard.context.voter_count(group) != 4), "{kept:?}");
            are_all_partitions_on(cluster, &kept)
        });
    }
}

#[test]
fn a_shrink_waits_for_a_replica_that_stays_but_not_for_one_that_leaves() {
    let cases: [(&[i32], i32); 7] = [
        (&[1, 2, 3], 3),
        (&[1, 2, 3, 4], 3),
        (&[2, 3], 3),
        (&[2, 3, 6], 3),
        (&[1, 2, 3], 5),
        (&[1, 2, 3, 4], 5),
        (&[2, 3, 6], 5),
    ];
    for (kept, down) in cases {
        let mut cluster = Cluster::start_nodes(&Setup::default(), 6);
        cluster.advance(3_000);
        let required = kept.len().to_string();
        let group = cluster.create_topic_with_replicas(TOPIC, 1, 5, &[("min.insync.replicas", &required)]);
        reassign(&mut cluster, &[1, 2, 3, 4, 5]);
        produce_until_reassigned(&mut cluster, group, &[1, 2, 3, 4, 5]);
        cluster.kill(down, true);
        cluster.advance(10_000);
        reassign(&mut cluster, kept);
        cluster.advance(10_000);

        let (case, leader) = (format!("{kept:?} without node {down}"), cluster.wait_for_leader(group));
        let error = cluster.produce(leader, group, small_batch(), Acks::All).error;
        assert_eq!(error, ErrorCode::None, "{case}");
        let voter_count = cluster[leader].shard.context.voter_count(group);
        assert_eq!(voter_count, if kept.contains(&down) { 5 } else { kept.len() }, "{case}");
        cluster.restart(down);
        cluster.wait_until("the partition has shrunk", |cluster| are_all_partitions_on(cluster, kept));
    }
}

#[test]
fn a_waiting_shrink_keeps_a_restarting_replica_only_if_the_minimum_isr_needs_it() {
    for (min_isr, voter_count) in [("4", 5), ("3", 4)] {
        let mut cluster = Cluster::start_nodes(&Setup::default(), 5);
        cluster.advance(3_000);
        let group = cluster.create_topic_with_replicas(TOPIC, 1, 5, &[("min.insync.replicas", min_isr)]);
        cluster.wait_for_leader(group);
        cluster.kill(3, true);
        cluster.advance(10_000);
        reassign(&mut cluster, &[1, 2, 3, 4]);
        cluster.kill(5, true);
        cluster.advance(10_000);
        cluster.restart(5);
        cluster.advance(10_000);

        let leader = cluster.wait_for_leader(group);
        assert_eq!(
            cluster.produce(leader, group, small_batch(), Acks::All).error,
            ErrorCode::None,
            "{min_isr}"
        );
        assert_eq!(cluster[leader].shard.context.voter_count(group), voter_count);
        cluster.restart(3);
        cluster
            .wait_until("the partition has shrunk", |cluster| are_all_partitions_on(cluster, &[1, 2, 3, 4]));
    }
}

#[test]
fn a_move_keeps_a_leaving_replica_that_the_minimum_isr_needs() {
    for target in [[2, 3, 4], [3, 4, 5]] {
        let mut cluster = Cluster::start_nodes(&Setup::default(), 5);
        cluster.advance(3_000);
        let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "3")]);
        reassign(&mut cluster, &[1, 2, 3]);
        produce_until_reassigned(&mut cluster, group, &[1, 2, 3]);
        cluster.kill(3, true);
        cluster.advance(10_000);
        reassign(&mut cluster, &target);
        cluster.advance(10_000);

        let leader = cluster.wait_for_leader(group);
        let error = cluster.produce(leader, group, small_batch(), Acks::All).error;
        assert_eq!(error, ErrorCode::None, "{target:?}");
        cluster.restart(3);
        cluster.wait_until("the partition has moved", |cluster| are_all_partitions_on(cluster, &target));
    }
}

#[test]
fn a_single_replica_does_not_depend_on_the_first_of_two_new_ones() {
    let (mut cluster, group, [source, fast]) = with_one_replica();
    let slow = cluster.wait_for_leader(RaftGroupId::METADATA);
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        to == NodeId(slow) && matches!(message, PeerMessage::Raft { group: of, .. } if *of == group)
    }));
    reassign(&mut cluster, &[source, fast, slow]);
    cluster.advance(2_000);
    cluster.kill(fast, true);
    cluster.advance(2_000);
    assert_eq!(cluster.produce(source, group, small_batch(), Acks::All).error, ErrorCode::None);
}

/// Six nodes are in three racks, and all replicas move. In one case, two new replicas are slower than the third.
#[test]
fn a_partition_survives_the_loss_of_a_rack_at_every_stage_of_a_move() {
    for (rack, slow_ms, fails_after_ms) in (1..=3).flat_map(|rack| {
        [(rack, 2_000, 1_000)].into_iter().chain((0..12).map(move |stage| (rack, 0, 100 + 50 * stage)))
    }) {
        let racks = (1..=6).map(|node| (NodeId(node), (node % 3).to_string())).collect();
        let mut cluster = Cluster::start_nodes(&Setup { racks, ..Setup::default() }, 6);
        cluster.advance(3_000);
        let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "2")]);
        reassign(&mut cluster, &[1, 2, 3]);
        let acknowledged = produce_until_reassigned(&mut cluster, group, &[1, 2, 3]);
        cluster.drop_filter = Some(Box::new(move |_, to, message| {
            slow_ms > 0 && to.0 > 4 && matches!(message, PeerMessage::Raft { group: of, .. } if *of == group)
        }));
        reassign(&mut cluster, &[4, 5, 6]);
        cluster.advance(fails_after_ms);
        [rack, rack + 3].into_iter().for_each(|node| cluster.kill(node, true));
        cluster.drop_filter = None;
        cluster.advance(10_000);

        let (case, leader) =
            (format!("rack {rack} after {fails_after_ms} ms"), cluster.wait_for_leader(group));
        let error = cluster.produce(leader, group, small_batch(), Acks::All).error;
        assert_eq!(error, ErrorCode::None, "{case}");
        let snapshot = &cluster[leader].shard.context.snapshot;
        assert!(!snapshot.lacks_majority(&snapshot.topic(TOPIC).unwrap().partitions[0]), "{case}");
        [rack, rack + 3].into_iter().for_each(|node| cluster.restart(node));
        let acknowledged = acknowledged + 1 + produce_until_reassigned(&mut cluster, group, &[4, 5, 6]);
        assert_eq!(cluster.read_all(group, 0).len(), acknowledged, "{case}");
    }
}

/// An old and a new replica are in the rack that is down, so the move cannot finish.
#[test]
fn new_replicas_that_have_caught_up_stand_in_for_a_voter_that_is_down() {
    for failed in [1, 2, 4, 5] {
        let racks = (1..=7).map(|node| (NodeId(node), (node % 3).to_string())).collect();
        let mut cluster = Cluster::start_nodes(&Setup { racks, ..Setup::default() }, 7);
        cluster.advance(3_000);
        let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "2")]);
        reassign(&mut cluster, &[1, 2, 3]);
        let acknowledged = produce_until_reassigned(&mut cluster, group, &[1, 2, 3]);
        cluster.drop_filter = Some(Box::new(move |_, to, message| {
            to == NodeId(6) && matches!(message, PeerMessage::Raft { group: of, .. } if *of == group)
        }));
        reassign(&mut cluster, &[4, 5, 6]);
        cluster.advance(1_000);
        [3, 6].into_iter().for_each(|node| cluster.kill(node, true));
        cluster.drop_filter = None;
        cluster.advance(15_000);
        cluster.kill(failed, true);
        cluster.advance(10_000);

        let leader = cluster.wait_for_leader(group);
        let error = cluster.produce(leader, group, small_batch(), Acks::All).error;
        assert_eq!(error, ErrorCode::None, "without node {failed}");
        [3, 6, failed].into_iter().for_each(|node| cluster.restart(node));
        let acknowledged = acknowledged + 1 + produce_until_reassigned(&mut cluster, group, &[4, 5, 6]);
        assert_eq!(cluster.read_all(group, 0).len(), acknowledged, "without node {failed}");
    }
}

/// A new replica gets the state below the log start as a snapshot, and the entries that are only in files
/// through file reads.
#[test]
fn new_replica_catches_up_from_the_log_start() {
    let limits = crate::ShardLimits { tail_bytes_max: 512 << 10, ..Setup::default().limits };
    let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[("segment.bytes", "1048576")]);
    let leader = cluster.wait_for_leader(group);
    for _ in 0..30 {
        cluster.produce(leader, group, batch_of_size(100_000), Acks::All);
        cluster.advance(50);
    }
    cluster.advance(2_000);
    let items = vec![DeleteItem { group, before: KafkaOffset(15) }];
    let deleted = cluster.call(leader, Request::DeleteRecords { items, timeout_ms: 5_000 });
    assert!(matches!(deleted, Reply::Deleted(outcomes) if outcomes[0] == Ok(KafkaOffset(15))));
    cluster.advance(1_000);
    let start = cluster[leader].shard.context.driver.log_start(group).expect("the Raft group exists");
    assert!(start.index.0 > 0, "the Raft log start has moved");
    let target = [leader, leader % 3 + 1];
    reassign(&mut cluster, &target);
    let acknowledged_during_move = produce_until_reassigned(&mut cluster, group, &target) as i64;
    cluster.wait_until("the new replica has caught up", |cluster| {
        cluster.high_watermark(target[1], group) == 30 + acknowledged_during_move
    });
    cluster.wait_until("the replica is in the ISR", |cluster| cluster.isr(leader, group).len() == 2);
    match cluster.call(leader, Request::TransferLeader { group, to: Some(NodeId(target[1])) }) {
        Reply::Transferred(result) => assert_eq!(result, Ok(())),
        other => panic!("expected a reply to TransferLeader, got {other:?}"),
    }
    assert_eq!(cluster.wait_for_leader(group), target[1]);
    assert_eq!(cluster.read_all(group, 15), (15..30 + acknowledged_during_move).collect::<Vec<_>>());
    assert_eq!(cluster[target[1]].shard.context.partitions[&group].log_start, KafkaOffset(15));
}

/// A joining replica must know the configuration index of its initial members. Otherwise it would replace
/// them with older configurations while it replays the log.
#[test]
fn joining_replica_does_not_reapply_old_configurations() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[]);
    let first = cluster.wait_for_leader(group);
    let (second, third) = (cluster.other_running_nodes(first)[0], cluster.other_running_nodes(first)[1]);
    let mut acknowledged = 0;
    for target in [vec![first, second], vec![second]] {
        reassign(&mut cluster, &target);
        acknowledged += produce_until_reassigned(&mut cluster, group, &target);
    }
    let state_of = |cluster: &Cluster, node: i32| {
        let driver = &cluster[node].shard.context.driver;
        driver.state(group).map(|state| (state.configuration_index, driver.log_start(group)))
    };
    let Some((initial_configuration_index, log_start)) = state_of(&cluster, second) else {
        panic!("the leader has the Raft group")
    };
    assert!(
        initial_configuration_index.0 >= 5,
        "several configuration changes have been applied: {initial_configuration_index}"
    );
    assert_eq!(log_start.map(|start| start.index.0), Some(0), "no snapshot will be sent");
    reassign(&mut cluster, &[second, third]);
    cluster.wait_until("the new replica is created", |cluster| state_of(cluster, third).is_some());
    let voters = |cluster: &Cluster, node: i32| {
        let members = cluster[node].shard.context.driver.configuration(group).expect("the Raft group exists");
        members.get_voters().iter().copied().collect::<std::collections::BTreeSet<u64>>()
    };
    let mut power_cut = false;
    for _ in 0..400 {
        if let Some((index, _)) = state_of(&cluster, third) {
            assert!(
                index >= initial_configuration_index,
                "the configuration index {index} is below the initial {initial_configuration_index}"
            );
            if !power_cut && index > initial_configuration_index {
                power_cut = true;
                cluster.kill(third, true);
                cluster.restart(third);
            }
        }
        cluster.advance(5);
    }
    acknowledged += produce_until_reassigned(&mut cluster, group, &[second, third]);
    assert!(power_cut);
    assert_eq!(voters(&cluster, third), voters(&cluster, second));
    assert_eq!(voters(&cluster, third).len(), 2);
    cluster.wait_until("the replica is in the ISR", |cluster| cluster.isr(second, group).len() == 2);
    assert_eq!(cluster.read_all(group, 0).len(), acknowledged);
}

/// After a Raft snapshot is installed, the replica's log is shorter than the leader's was when it took the
/// snapshot, until the missing entries arrive. A power cut at any step of that period must not lose the
/// producers whose batches are all below the log start.
#[test]
fn producers_below_the_log_start_are_known_after_a_power_cut_while_a_snapshot_is_installed() {
    for steps in 0..8 {
        let limits = crate::ShardLimits { tail_bytes_max: 512 << 10, ..Setup::default().limits };
        let mut cluster = Cluster::with_setup(&Setup { limits, ..Setup::default() });
        let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[("segment.bytes", "1048576")]);
        let leader = cluster.wait_for_leader(group);
        let produce_first_batch = |cluster: &mut Cluster, node| {
            let outcome = cluster.produce(node, group, idempotent_batch(5, 0, 0, 1), Acks::All);
            (outcome.error, outcome.base_offset.0)
        };
        assert_eq!(produce_first_batch(&mut cluster, leader), (ErrorCode::None, 0));
        for sequence in 0..24 {
            cluster.produce(leader, group, batch_of_size(100_000), Acks::All);
            cluster.produce(leader, group, idempotent_batch(6, 0, sequence, 1), Acks::All);
            cluster.advance(50);
        }
        cluster.advance(2_000);
        let items = vec![DeleteItem { group, before: KafkaOffset(24) }];
        let deleted = cluster.call(leader, Request::DeleteRecords { items, timeout_ms: 5_000 });
        assert!(matches!(deleted, Reply::Deleted(outcomes) if outcomes[0] == Ok(KafkaOffset(24))));
        cluster.advance(1_000);
        let start = |cluster: &Cluster, node: i32| {
            cluster[node].shard.context.driver.log_start(group).map_or(0, |start| start.index.0)
        };
        assert!(start(&cluster, leader) > 0, "the Raft log start has moved");
        let target = [leader, leader % 3 + 1];
        let joiner = target[1];
        // Deliver the snapshot, but drop all entries that follow it.
        let mut is_sent = false;
        cluster.drop_filter = Some(Box::new(move |_, to, message| {
            let PeerMessage::Raft { group: message_group, message } = message else { return false };
            if *message_group != group || to != NodeId(joiner) {
                return false;
            }
            is_sent |= message.get_msg_type() == MessageType::MsgSnapshot;
            is_sent && message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty()
        }));
        reassign(&mut cluster, &target);
        for _ in 0..100_000 {
            if start(&cluster, joiner) > 0 {
                break;
            }
            if !cluster.step() {
                cluster.advance(5);
            }
        }
        assert!(start(&cluster, joiner) > 0, "the snapshot is installed");
        for _ in 0..steps {
            cluster.step();
        }
        cluster.kill(joiner, true);
        cluster.drop_filter = None;
        cluster.advance(100);
        cluster.restart(joiner);
        produce_until_reassigned(&mut cluster, group, &target);
        cluster.wait_until("the replica is in the ISR", |cluster| cluster.isr(leader, group).len() == 2);
        match cluster.call(leader, Request::TransferLeader { group, to: Some(NodeId(joiner)) }) {
            Reply::Transferred(result) => assert_eq!(result, Ok(())),
            other => panic!("expected a reply to TransferLeader, got {other:?}"),
        }
        assert_eq!(cluster.wait_for_leader(group), joiner);
        assert_eq!(produce_first_batch(&mut cluster, joiner), (ErrorCode::None, 0), "after {steps} steps");
        let next = cluster.produce(joiner, group, idempotent_batch(6, 0, 24, 1), Acks::All);
        assert_eq!(next.error, ErrorCode::None);
    }
}

/// A replica that lost its log also lost its vote. An empty replica under the same id could vote and
/// acknowledge again (core/docs/safety.md, rule 8).
#[test]
fn corrupt_replica_does_not_restart_under_its_old_id_during_a_reassignment() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let corrupt = cluster
        .other_running_nodes(leader)
        .into_iter()
        .find(|node| *node != controller)
        .expect("a node that leads neither Raft group");
    for number in 0..10 {
        let text = format!("the value of number {number}");
        let sent = cluster.produce(leader, group, batch_of_values(&[text.as_bytes()], WALL_MS), Acks::All);
        assert_eq!(sent.error, ErrorCode::None);
        cluster.advance(20);
    }
    let peer_of =
        |cluster: &Cluster| cluster[corrupt].shard.context.driver.state(group).map(|state| state.peer);
    let old_peer = peer_of(&cluster).expect("the node has a replica");
    cluster.kill(corrupt, true);
    let path = slot_path(&shard_directory(std::path::Path::new("/chronik"), ShardId(0)), 0);
    let contents = cluster[corrupt].disk.contents(&path).expect("the first segment");
    let needle = b"the value of number 3";
    let at = contents
        .windows(needle.len())
        .position(|window| window == needle)
        .expect("the value is in the WAL segment");
    cluster[corrupt].disk.flip_bit(&path, at as u64, 1);
    // Block its requests for a new peer id for now.
    cluster.drop_filter = Some(Box::new(move |from, _, message| {
        from == NodeId(corrupt) && matches!(message, PeerMessage::Ask { .. })
    }));
    cluster.restart(corrupt);
    let is_corrupt = |cluster: &Cluster| cluster[corrupt].shard.context.corrupt.contains_key(&group);
    assert!(is_corrupt(&cluster) && peer_of(&cluster).is_none());
    reassign(&mut cluster, &[leader, corrupt]);
    cluster.wait_until("the node learns of the reassignment", |cluster| {
        let snapshot = &cluster[corrupt].shard.context.snapshot;
        snapshot.topic(TOPIC).is_some_and(|topic| topic.partitions[0].is_reassigning())
    });
    cluster.advance(500);
    assert!(
        is_corrupt(&cluster) && peer_of(&cluster).is_none(),
        "the corrupt replica restarted under its old id {:?}",
        peer_of(&cluster)
    );
    cluster.drop_filter = None;
    cluster.wait_until("the replica has a new peer id", |cluster| peer_of(cluster).is_some());
    assert_ne!(peer_of(&cluster), Some(old_peer));
    cluster
        .wait_until("the new replica has caught up", |cluster| cluster.high_watermark(corrupt, group) == 10);
}

/// The controller may already have registered the empty directory, which the leader learns only later.
#[test]
fn a_shrink_does_not_rely_on_a_node_whose_place_an_empty_directory_has_requested() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 3, &[]);
    let leader = cluster.wait_for_leader(group);
    let (contested, other) = (cluster.other_running_nodes(leader)[0], cluster.other_running_nodes(leader)[1]);
    let request =
        ReplicaMessage::Describe { inspection: 1, without: Some(NodeId(contested)), absent: Vec::new() };
    cluster[leader].shard.on_replica_message(NodeId(other), group, request);
    reassign(&mut cluster, &[leader, contested]);
    cluster.advance(10_000);
    assert_eq!(cluster[leader].shard.context.driver.configuration(group).unwrap().voters.len(), 3);
    cluster.advance(60_000);
    assert!(!partition_view(&cluster).is_reassigning());
}
