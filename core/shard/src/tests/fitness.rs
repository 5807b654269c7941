//! Tests of nodes whose disk hangs.

use chronik_net_codec::ErrorCode;
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::message::*;

fn send_one_record(cluster: &mut Cluster, node: i32, group: RaftGroupId) -> Call {
    let mut builder = BatchBuilder::new();
    builder.push(WALL_MS, None, Some(b"value"));
    cluster.send_produce(node, group, builder.build().unwrap(), Acks::All)
}

#[test]
fn a_leader_with_a_hung_disk_resigns_and_returns_after_it_has_recovered() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    cluster.advance(2_000);
    cluster[leader].hold_wal_writes = true;
    let call = send_one_record(&mut cluster, leader, group);
    cluster.advance(6_000);
    assert_eq!(cluster.take_produce_outcome(leader, call).unwrap().error, ErrorCode::NotLeaderOrFollower);
    assert!(
        cluster.wait_for_leader(group) != leader && cluster.wait_for_leader(RaftGroupId::METADATA) != leader
    );
    assert!(cluster.nodes.iter().all(|rig| rig.shard.context.snapshot.fenced.contains(&NodeId(leader))));
    cluster[leader].hold_wal_writes = false;
    cluster.advance(13_000);
    assert!(cluster.nodes.iter().all(|rig| rig.shard.context.snapshot.fenced.is_empty()));
    assert_ne!(cluster.wait_for_leader(group), leader);
    cluster.wait_until("leadership returns", |cluster| cluster.current_leader(group) == Some(leader));
}

#[test]
fn an_empty_directory_waits_while_another_replica_is_on_a_hung_disk() {
    let mut cluster = Cluster::start_nodes(&Setup::default(), 5);
    cluster.advance(3_000);
    let group = cluster.create_topic(TOPIC, 1, &[]);
    super::membership::reassign(&mut cluster, &[3, 4, 5]);
    cluster.advance(10_000);
    cluster[4].hold_wal_writes = true;
    let leader = cluster.wait_for_leader(group);
    send_one_record(&mut cluster, leader, group);
    cluster.advance(8_000);
    let directory = |cluster: &Cluster| cluster[1].shard.context.snapshot.brokers[&NodeId(5)].directory;
    let registered = directory(&cluster);
    cluster.kill(5, true);
    cluster.advance(8_000);
    cluster.restart_wiped(5);
    cluster.advance(10_000);
    assert_eq!(directory(&cluster), registered);
    cluster[4].hold_wal_writes = false;
    cluster.advance(10_000);
    cluster.wait_until("the empty directory has taken over", |cluster| directory(cluster) != registered);
}

#[test]
fn leadership_stays_while_a_majority_of_the_disks_hangs() {
    for hung_followers in 1..=2 {
        let (mut cluster, group, leader) = Cluster::with_topic();
        cluster.advance(2_000);
        let before = cluster[leader].shard.driver().leadership(group);
        for node in cluster.other_running_nodes(leader).into_iter().take(hung_followers).chain([leader]) {
            cluster[node].hold_wal_writes = true;
        }
        send_one_record(&mut cluster, leader, group);
        cluster.advance(20_000);
        assert!(cluster.nodes.iter().all(|rig| rig.shard.context.snapshot.fenced.is_empty()));
        cluster.nodes.iter_mut().for_each(|rig| rig.hold_wal_writes = false);
        cluster.advance(20_000);
        assert_eq!(cluster[leader].shard.driver().leadership(group), before);
    }
}

#[test]
fn a_follower_that_lags_causes_a_bounded_number_of_messages_and_none_to_the_other() {
    let mut cluster = Cluster::new();
    cluster.create_topic(TOPIC, 900, &[]);
    cluster[3].hold_wal_writes = true;
    for partition in 0..900 {
        let group = cluster[1].group(TOPIC, partition);
        let leader = cluster.wait_for_leader(group);
        send_one_record(&mut cluster, leader, group);
    }
    cluster.advance(7_000);
    let counts = std::rc::Rc::new(std::cell::RefCell::new([0; 4]));
    let counter = counts.clone();
    cluster.drop_filter = Some(Box::new(move |from, to, message| {
        if let (NodeId(1), PeerMessage::Heartbeats(list)) = (from, message) {
            counter.borrow_mut()[to.0 as usize] += list.len();
        }
        false
    }));
    cluster.advance(600);
    assert_eq!(*counts.borrow(), [0, 0, 0, 10 * 128]);
}

#[test]
fn a_partition_that_cannot_leave_a_hung_disk_does_not_keep_requests_waiting() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    cluster.advance(2_000);
    cluster[leader].hold_wal_writes = true;
    for (wait_ms, error) in [(7_000, ErrorCode::RequestTimedOut), (10, ErrorCode::KafkaStorageError)] {
        let call = send_one_record(&mut cluster, leader, group);
        cluster.advance(wait_ms);
        assert_eq!(cluster.take_produce_outcome(leader, call).unwrap().error, error);
    }
}

#[test]
fn a_follower_with_a_hung_disk_does_not_keep_requests_waiting() {
    use ErrorCode::*;
    for (replicas, min_in_sync, errors) in [
        (2, "1", [RequestTimedOut, KafkaStorageError]),
        (3, "3", [NotEnoughReplicasAfterAppend, NotEnoughReplicas]),
    ] {
        let mut cluster = Cluster::new();
        let group =
            cluster.create_topic_with_replicas(TOPIC, 1, replicas, &[("min.insync.replicas", min_in_sync)]);
        let leader = cluster.wait_for_leader(group);
        let follower = cluster[leader].shard.context.partitions[&group].members[1].node.0;
        cluster.advance(2_000);
        for (is_hung, wait_ms, error) in [(true, 4_000, errors[0]), (true, 10, errors[1]), (false, 10, None)]
        {
            cluster[follower].hold_wal_writes = is_hung;
            send_one_record(&mut cluster, leader, group);
            cluster.advance(3_000);
            let call = send_one_record(&mut cluster, leader, group);
            cluster.advance(wait_ms);
            assert_eq!(cluster.take_produce_outcome(leader, call).unwrap().error, error);
        }
    }
}

#[test]
fn a_replica_whose_only_peer_is_down_is_not_orphaned() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic_with_replicas(TOPIC, 1, 2, &[]);
    let leader = cluster.wait_for_leader(group);
    cluster.kill(cluster[leader].shard.context.partitions[&group].members[1].node.0, true);
    cluster.advance(5_000);
    let outcome = cluster.fetch(leader, group, 0);
    assert_eq!((outcome.error, outcome.is_orphaned), (ErrorCode::NotLeaderOrFollower, false));
}

#[test]
fn an_unreachable_follower_soon_leaves_the_isr() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 1, &[("min.insync.replicas", "3")]);
    let leader = cluster.wait_for_leader(group);
    let follower = cluster.other_running_nodes(leader)[0];
    cluster.kill(follower, false);
    cluster.notify_node_down(NodeId(follower), false);
    cluster.advance(4_000);
    let call = send_one_record(&mut cluster, leader, group);
    cluster.advance(1_000);
    assert!(cluster.take_produce_outcome(leader, call).is_none());
    cluster.advance(2_000);
    assert_eq!(
        cluster.take_produce_outcome(leader, call).unwrap().error,
        ErrorCode::NotEnoughReplicasAfterAppend
    );
}

#[test]
fn a_very_large_batch_on_a_working_disk_is_no_stall() {
    const BYTES: usize = 33 << 20;
    let mut cluster = Cluster::with_setup(&Setup { wal_max_bytes: 256 << 20, ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, &[("max.message.bytes", "50000000")]);
    let leader = cluster.wait_for_leader(group);
    let follower = cluster.other_running_nodes(leader)[0];
    (cluster[follower].hold_wal_writes, cluster[follower].hold_jobs) = (true, true);
    cluster.send_produce(leader, group, batch_of_values(&[&vec![7; BYTES]], WALL_MS), Acks::All);
    let is_stalled = |cluster: &Cluster| cluster[follower].shard.health.disk.last_sample.is_stalled;

    // The batch needs a longer WAL segment, of which the disk at first writes one chunk per second.
    let is_written = |cluster: &Cluster| {
        cluster[follower].wal_write.as_ref().is_some_and(|wal_write| wal_write.written_len() > BYTES)
    };
    let chunk_count = (0..10_000).position(|chunk| {
        cluster[follower].complete_wal_write();
        cluster[follower].run_jobs();
        cluster.advance(if chunk < 8 { 1_000 } else { 1 });
        assert!(!is_stalled(&cluster), "after {chunk} pieces");
        is_written(&cluster)
    });
    assert!(chunk_count > Some(5), "{chunk_count:?}");
    cluster.advance(4_000);
    assert!(!is_stalled(&cluster));
    cluster.advance(3_000);
    assert!(is_stalled(&cluster));
}
