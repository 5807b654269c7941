//! Tests of resetting a log's files after a new metadata image or a Raft snapshot.

use chronik_net_codec::ErrorCode;
use chronik_wal::types::{KafkaOffset, RaftGroupId, RaftIndex};

use super::*;
use crate::message::*;

/// Makes every member replace the metadata log so far with an image.
fn request_image(cluster: &mut Cluster) {
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let shard = &mut cluster[leader].shard;
    let end = shard.context.driver.log_end_offset(RaftGroupId::METADATA).expect("a log");
    shard.context.propose_log_start_without_waiter(RaftGroupId::METADATA, end);
}

/// Returns where the Raft group's log starts on a node, even if that start is not durable yet.
fn log_start(cluster: &Cluster, node: i32, group: RaftGroupId) -> RaftIndex {
    cluster[node].shard.context.driver.log_start(group).expect("the Raft group exists").index
}

fn written_index(cluster: &Cluster, node: i32, group: RaftGroupId) -> RaftIndex {
    cluster[node].shard.context.partitions[&group].files.written().index
}

/// A follower is still deleting its files for one image when the next one arrives. No entry may be written to
/// files and evicted from memory until the deletion for the second image is done too.
#[test]
fn metadata_image_arrives_during_the_deletion_for_the_previous_one() {
    let mut cluster = Cluster::new();
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let follower = cluster.other_running_nodes(leader)[0];
    cluster.create_topic("one", 1, &[]);
    cluster[follower].hold_jobs = true;
    request_image(&mut cluster);
    cluster.run_until_idle();
    let first = log_start(&cluster, follower, RaftGroupId::METADATA);
    cluster.create_topic("two", 1, &[]);
    request_image(&mut cluster);
    // Keep the WAL write with the second image in flight while the files are deleted for the first.
    cluster[follower].hold_wal_writes = true;
    loop {
        cluster.step();
        if log_start(&cluster, follower, RaftGroupId::METADATA) > first {
            break;
        }
        assert!(
            cluster[follower].complete_wal_write() | cluster.step(),
            "the follower applies the second image"
        );
    }
    cluster[follower].hold_jobs = false;
    cluster.run_until_idle();
    cluster.advance(1_000);
    assert_eq!(
        written_index(&cluster, follower, RaftGroupId::METADATA),
        first,
        "nothing is written that the next reset would delete"
    );
    cluster[follower].hold_wal_writes = false;
    cluster[follower].complete_wal_write();
    cluster.create_topic("three", 1, &[]);
    cluster.advance(2_000);
    let second = log_start(&cluster, follower, RaftGroupId::METADATA);
    assert!(second > first);
    let shard = &cluster[follower].shard;
    let partition = &shard.context.partitions[&RaftGroupId::METADATA];
    assert_eq!(partition.files.start().index, second);
    assert_eq!(partition.files.written().index, partition.applied, "writing has resumed");
    cluster.kill(follower, true);
    cluster.restart(follower);
    let snapshot = &cluster[follower].shard.context.snapshot;
    assert!(
        ["one", "two", "three"].iter().all(|name| snapshot.topic(name).is_some()),
        "all topics survive the restart"
    );
}

/// Sets up a follower with several segments on disk, and makes it receive a Raft snapshot whose start is far
/// beyond those segments.
fn snapshot_over_old_segments(cluster: &mut Cluster) -> (RaftGroupId, i32, i32) {
    let group = cluster.create_topic(TOPIC, 1, &[("segment.bytes", "1048576")]);
    let leader = cluster.wait_for_leader(group);
    let follower = cluster.other_running_nodes(leader)[0];
    let fill = |cluster: &mut Cluster| {
        for _ in 0..30 {
            let outcome = cluster.produce(leader, group, batch_of_size(100_000), Acks::All);
            assert_eq!(outcome.error, ErrorCode::None);
        }
        cluster.advance(2_000);
    };
    fill(cluster);
    assert_eq!(cluster[follower].files(TOPIC, 0, ".log").len(), 3);
    cluster.isolate(follower);
    fill(cluster);
    delete_before(cluster, leader, group, 55);
    assert!(log_start(cluster, leader, group) > written_index(cluster, follower, group));
    cluster[follower].hold_jobs = true;
    cluster.heal();
    cluster.wait_until("the snapshot is installed", |cluster| {
        log_start(cluster, follower, group) > written_index(cluster, follower, group)
    });
    (group, leader, follower)
}

pub(super) fn delete_before(cluster: &mut Cluster, leader: i32, group: RaftGroupId, before: i64) {
    let items = vec![DeleteItem { group, before: KafkaOffset(before) }];
    let deleted = cluster.call(leader, Request::DeleteRecords { items, timeout_ms: 5_000 });
    assert!(matches!(deleted, Reply::Deleted(outcomes) if outcomes[0] == Ok(KafkaOffset(before))));
    cluster.advance(1_000);
}

/// The segments that are about to be deleted must not affect the log start of the reset log.
#[test]
fn the_log_start_moves_while_the_files_are_dropped_for_a_snapshot() {
    let mut cluster = Cluster::new();
    let (group, leader, follower) = snapshot_over_old_segments(&mut cluster);
    for _ in 0..3 {
        cluster.produce(leader, group, batch_of_size(10), Acks::All);
    }
    delete_before(&mut cluster, leader, group, 61);
    cluster.wait_until("the follower has applied the new log start", |cluster| {
        cluster[follower].shard.context.partitions[&group].log_start == KafkaOffset(61)
    });
    cluster[follower].hold_jobs = false;
    cluster.advance(2_000);
    let partition = &cluster[follower].shard.context.partitions[&group];
    assert_eq!(partition.files.written().index, partition.applied, "writing has resumed");
    assert_eq!(cluster[follower].files(TOPIC, 0, ".log").len(), 1, "the old segments are deleted");
    cluster.kill(follower, true);
    cluster.restart(follower);
    cluster.advance(1_000);
    assert_eq!(cluster[follower].shard.context.partitions[&group].log_start, KafkaOffset(61));
    assert_eq!(cluster.read_all(group, 61), [61, 62]);
}
