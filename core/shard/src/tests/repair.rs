//! Tests of the repair of corrupt segments, and of the scrubber.

use std::path::PathBuf;

use chronik_core_health::Kind;
use chronik_net_codec::ErrorCode;
use chronik_wal::disk::{Disk, OpenMode};
use chronik_wal::records::BatchBuilder;
use chronik_wal::types::{KafkaOffset, RaftGroupId};

use super::*;
use crate::message::*;

/// Creates a partition with four segments of three batches, which are no longer in memory.
fn cluster_with_segments(scrub_rate: &str, configs: &[(&str, &str)]) -> (Cluster, RaftGroupId) {
    let mut setup = Setup::default();
    setup.configs.insert("log.scrub.bytes.per.second".to_owned(), scrub_rate.to_owned());
    setup.configs.insert("log.scrub.interval.ms".to_owned(), "1000".to_owned());
    let mut cluster = Cluster::with_setup(&setup);
    let group = cluster.create_topic(TOPIC, 1, &[&[("segment.ms", "2500")], configs].concat());
    let leader = cluster.wait_for_leader(group);
    for number in 0..12u8 {
        let mut builder = BatchBuilder::new();
        builder.push(WALL_MS + 1_000 * i64::from(number), Some(&[number / 2]), Some(&[number; 5_000]));
        assert_eq!(
            cluster.produce(leader, group, builder.build().unwrap(), Acks::All).error,
            ErrorCode::None
        );
    }
    cluster.advance(3_000);
    for rig in &mut cluster.nodes {
        rig.checkpoint(group);
        let context = &mut rig.shard.context;
        context.driver.evict_to(group, context.partitions[&group].applied);
    }
    (cluster, group)
}

fn segments(rig: &Rig) -> Vec<(PathBuf, Vec<u8>)> {
    let is_segment = |path: &PathBuf| {
        path.extension().is_some_and(|one| one == "log")
            && path.parent().unwrap().ends_with(format!("{TOPIC}-0"))
    };
    let all = rig
        .disk
        .files()
        .into_iter()
        .filter(is_segment)
        .map(|path| (path.clone(), rig.disk.contents(&path).unwrap()));
    all.filter(|(_, contents)| !contents.is_empty()).collect()
}

fn has_condition(rig: &Rig, kind: Kind) -> bool {
    rig.shard.conditions().iter().any(|condition| condition.is(kind))
}

/// Returns the number of corrupt segments.
fn scrub(cluster: &mut Cluster, node: i32, group: RaftGroupId) -> usize {
    let (mut from, mut errors) = (0, 0);
    while from < 12 {
        let Reply::Scrubbed(progress) = cluster.call(node, Request::Scrub { group, from: KafkaOffset(from) })
        else {
            panic!("another reply")
        };
        (from, errors) = (progress.next_offset, errors + progress.errors.len());
    }
    errors
}

#[test]
fn a_failed_fetch_moves_the_leader_and_repairs_a_closed_or_active_segment() {
    for (segment, is_removed) in [(1, false), (1, true), (3, false), (3, true)] {
        let (mut cluster, group) = cluster_with_segments("0", &[]);
        let leader = cluster.wait_for_leader(group);
        let before = segments(&cluster[leader]);
        match is_removed {
            true => cluster[leader].disk.remove_file(&before[segment].0).unwrap(),
            false => cluster[leader].disk.flip_bit(&before[segment].0, 100, 0),
        }
        assert_eq!(cluster.fetch(leader, group, 3 * segment as i64).error, ErrorCode::KafkaStorageError);
        assert_ne!(cluster.wait_for_leader(group), leader);
        assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..12));
        cluster.wait_until("the segment is repaired", |cluster| {
            cluster[leader].shard.metrics().repaired_segments.get() == 1
        });
        cluster.kill(leader, true);
        cluster.restart(leader);
        assert!(segments(&cluster[leader]) == before && cluster[leader].shard.context.corrupt.is_empty());
    }
}

#[test]
fn the_scrubber_finds_a_flip_in_every_byte_of_a_header_and_each_lost_file() {
    let (mut cluster, group) = cluster_with_segments("1000000", &[]);
    cluster.advance(10_000);
    let before = segments(&cluster[2]);
    let path = &before[1].0;
    for case in 0..68 {
        let disk = &cluster[2].disk;
        match case {
            64 => disk.remove_file(path).unwrap(),
            65 => disk.remove_file(&path.with_extension("raft")).unwrap(),
            66 => disk.flip_bit(&path.with_extension("raft"), 30, 1),
            67 => disk.open(path, OpenMode::ReadWrite).unwrap().set_len(6_000).unwrap(),
            position => disk.flip_bit(path, position + position % 3 * before[1].1.len() as u64 / 3, 2),
        }
        cluster.wait_until(&format!("case {case} is repaired"), |cluster| {
            cluster[2].shard.metrics().repaired_segments.get() == case + 1
        });
        assert!(segments(&cluster[2]) == before, "case {case}");
    }
    assert_eq!(scrub(&mut cluster, 2, group), 0);
}

#[test]
fn replicas_that_are_all_corrupt_in_different_batches_recover() {
    for corruption_sites in [
        [(0, 100), (1, 100), (3, 100)],
        [(1, 100), (1, 6_000), (1, 12_000)],
        [(3, 100), (3, 100), (3, 6_000)],
    ] {
        let (mut cluster, group) = cluster_with_segments("0", &[]);
        let before = segments(&cluster[1]);
        for (node, (segment, position)) in (1..).zip(corruption_sites) {
            cluster[node].disk.flip_bit(&before[segment].0, position, 0);
        }
        (1..=3).for_each(|node| _ = scrub(&mut cluster, node, group));
        cluster.wait_until("all are repaired", |cluster| {
            cluster.nodes.iter().all(|rig| segments(rig) == before)
        });
        cluster.kill(3, true);
        cluster.restart(3);
        let leader = cluster.wait_for_leader(group);
        let mut builder = BatchBuilder::new();
        builder.push(WALL_MS, None, None);
        cluster.produce(leader, group, builder.build().unwrap(), Acks::All);
        cluster.wait_until("the restarted replica follows", |cluster| cluster.high_watermark(3, group) == 13);
    }
}

#[test]
fn a_batch_that_is_corrupt_everywhere_is_kept_and_reported_without_moving_the_leader_again() {
    let (mut cluster, group) = cluster_with_segments("0", &[]);
    let path = segments(&cluster[1])[1].0.clone();
    cluster.nodes.iter().for_each(|rig| rig.disk.flip_bit(&path, 6_000, 0));
    let corrupt = segments(&cluster[1]);
    let terms = [(); 2].map(|()| {
        for _ in 0..20 {
            let leader = cluster.wait_for_leader(group);
            assert_ne!(cluster.fetch(leader, group, 4).error, ErrorCode::None);
            cluster.advance(1_000);
        }
        cluster[1].shard.driver().leadership(group)
    });
    assert_eq!(terms[0], terms[1]);
    assert!(
        cluster
            .nodes
            .iter()
            .all(|rig| segments(rig) == corrupt && has_condition(rig, Kind::SegmentUnrepairable))
    );
    cluster[2].disk.flip_bit(&path, 6_000, 0);
    cluster.wait_until("one restored file repairs all", |cluster| {
        cluster.nodes.iter().all(|rig| rig.shard.conditions().iter().count() == 0)
    });
    assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..12));
}

#[test]
fn an_unrepairable_segment_is_found_again_after_a_restart() {
    // At this rate, a pass from the start would reach the segment only after a minute.
    let (mut cluster, group) = cluster_with_segments("1024", &[]);
    let path = segments(&cluster[1])[2].0.clone();
    cluster.nodes.iter().for_each(|rig| rig.disk.flip_bit(&path, 6_000, 0));
    assert_eq!(scrub(&mut cluster, 2, group), 1);
    cluster.advance(15_000);
    cluster.kill(2, true);
    cluster.restart_process(2);
    cluster.wait_until("it is reported", |cluster| has_condition(&cluster[2], Kind::SegmentUnrepairable));
}

#[test]
fn a_segment_is_repaired_from_a_replica_that_has_compacted_it() {
    for (segment, wait_ms) in [(0, 0), (1, 0), (0, 30_000)] {
        let (mut cluster, group) =
            cluster_with_segments("0", &[("cleanup.policy", "compact"), ("min.compaction.lag.ms", "0")]);
        cluster.advance(wait_ms);
        let leader = cluster.wait_for_leader(group);
        let path = segments(&cluster[leader])[segment].0.clone();
        cluster[leader].disk.flip_bit(&path, 200, 0);
        cluster[leader].hold_jobs = true;
        cluster.advance(20_000);
        cluster[leader].hold_jobs = false;
        scrub(&mut cluster, leader, group);
        cluster.advance(40_000);
        assert_eq!(
            (cluster.wait_for_leader(group), cluster[leader].shard.metrics().repaired_segments.get()),
            (leader, 1)
        );
        assert_eq!(cluster.read_all(group, 0), [1, 3, 5, 7, 8, 9, 10, 11]);
    }
}

#[test]
fn the_scrubber_keeps_its_rate_and_resumes_after_a_restart() {
    // Each segment counts as 32 KiB, and therefore takes 16 s.
    let (mut cluster, _) = cluster_with_segments("2048", &[]);
    let segment_bytes = segments(&cluster[2])[0].1.len() as u64;
    cluster.advance(30_000);
    assert_eq!(cluster[2].shard.metrics().scrubbed_bytes.get(), 2 * segment_bytes);
    cluster.kill(2, true);
    cluster.restart_process(2);
    while cluster[2].shard.metrics().scrub_completed_s.get() == 0 {
        assert!(cluster[2].shard.metrics().scrubbed_bytes.get() <= 2 * segment_bytes);
        cluster.advance(500);
    }
}

#[test]
fn leadership_does_not_return_until_the_segment_is_repaired() {
    let (mut cluster, group) = cluster_with_segments("0", &[]);
    let preferred = cluster.wait_for_leader(group);
    let path = segments(&cluster[1])[1].0.clone();
    cluster.nodes.iter().for_each(|rig| rig.disk.flip_bit(&path, 6_000, 0));
    cluster.fetch(preferred, group, 4);
    cluster.advance(30_000);
    assert_ne!(cluster.wait_for_leader(group), preferred);
    cluster[preferred].disk.flip_bit(&path, 6_000, 0);
    cluster.wait_until("leadership returns", |cluster| cluster.current_leader(group) == Some(preferred));
}

#[test]
fn a_replica_whose_directory_is_removed_is_rebuilt_while_its_node_runs() {
    for (is_leader, is_written) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut cluster, group) = cluster_with_segments("0", &[]);
        let leader = cluster.wait_for_leader(group);
        let node = if is_leader { leader } else { cluster.other_running_nodes(leader)[0] };
        cluster[node].disk.remove_dir_all(segments(&cluster[node])[0].0.parent().unwrap()).unwrap();
        if is_written {
            cluster.produce(leader, group, batch_of_values(&[b"rolls"], WALL_MS + 60_000), Acks::All);
        } else {
            cluster.call(node, Request::Scrub { group, from: KafkaOffset(0) });
        }
        cluster.wait_until("it is reported", |cluster| has_condition(&cluster[node], Kind::ReplicaCorrupt));
        cluster.advance(30_000);
        assert!(cluster.nodes.iter().all(|rig| rig.shard.conditions().iter().count() == 0));
        assert!(cluster.nodes.iter().all(|rig| segments(rig) == segments(&cluster[node])));
        assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..12 + i64::from(is_written)));
    }
}

#[test]
fn a_replica_with_lost_files_is_kept_while_the_others_have_no_quorum_without_it() {
    let (mut cluster, group) = cluster_with_segments("0", &[]);
    let leader = cluster.wait_for_leader(group);
    let others = cluster.other_running_nodes(leader);
    let members = cluster[leader].shard.context.partitions[&group].members.clone();
    cluster.isolate(others[1]);
    cluster[others[0]].disk.remove_dir_all(segments(&cluster[leader])[0].0.parent().unwrap()).unwrap();
    cluster.call(others[0], Request::Scrub { group, from: KafkaOffset(0) });
    cluster.advance(30_000);
    assert_eq!(cluster[leader].shard.context.partitions[&group].members, members);
    assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..12));
}

/// Removes the partition's directory on these nodes, and makes them notice.
fn lose_directories(cluster: &mut Cluster, group: RaftGroupId, nodes: &[i32]) {
    for &node in nodes {
        cluster[node].disk.remove_dir_all(segments(&cluster[node])[0].0.parent().unwrap()).unwrap();
    }
    let leader = cluster.wait_for_leader(group);
    cluster.produce(leader, group, batch_of_values(&[b"rolls"], WALL_MS + 60_000), Acks::All);
    cluster.advance(60_000);
}

#[test]
fn two_replicas_that_lose_their_directories_are_rebuilt_in_turn() {
    for nodes in [[1, 2], [1, 3], [2, 3]] {
        let (mut cluster, group) = cluster_with_segments("0", &[]);
        lose_directories(&mut cluster, group, &nodes);
        assert!(cluster.nodes.iter().all(|rig| rig.shard.conditions().iter().count() == 0), "{nodes:?}");
        assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..13));
    }
}

#[test]
fn other_topics_are_served_after_all_nodes_have_lost_the_directory_of_one() {
    let (mut cluster, group) = cluster_with_segments("0", &[]);
    lose_directories(&mut cluster, group, &[1, 2, 3]);
    assert!(cluster.nodes.iter().filter(|rig| has_condition(rig, Kind::ReplicaCorrupt)).count() >= 2);
    let other = cluster.create_topic("other", 1, &[]);
    let leader = cluster.wait_for_leader(other);
    assert_eq!(
        cluster.produce(leader, other, batch_of_values(&[b"value"], WALL_MS), Acks::All).error,
        ErrorCode::None
    );
}

fn is_assigned_to(cluster: &Cluster, nodes: &[i32]) -> bool {
    let view = super::membership::partition_view(cluster);
    !view.is_reassigning() && view.replicas.iter().map(|replica| replica.node.0).eq(nodes.iter().copied())
}

#[test]
fn replicas_are_removed_only_after_one_that_stays_is_intact() {
    for (segment, is_removed) in [(0, false), (1, true), (2, false), (3, false), (3, true)] {
        for (keeps_leader, keeps_follower) in [(true, false), (false, true), (true, true)] {
            let (mut cluster, group) = cluster_with_segments("0", &[]);
            let leader = cluster.wait_for_leader(group);
            let retained_nodes = [
                keeps_leader.then_some(leader),
                keeps_follower.then(|| cluster.other_running_nodes(leader)[0]),
            ];
            let retained_nodes: Vec<i32> = retained_nodes.into_iter().flatten().collect();
            let before = segments(&cluster[leader]);
            for node in &retained_nodes {
                match is_removed {
                    true => cluster[*node].disk.remove_file(&before[segment].0).unwrap(),
                    false => cluster[*node].disk.flip_bit(&before[segment].0, 6_000, 0),
                }
            }
            super::membership::reassign(&mut cluster, &retained_nodes);
            cluster
                .wait_until("the reassignment completes", |cluster| is_assigned_to(cluster, &retained_nodes));
            assert!(
                retained_nodes.iter().any(|node| segments(&cluster[*node]) == before),
                "{segment} on {retained_nodes:?}"
            );
        }
    }
}

#[test]
fn the_only_replica_that_stays_has_every_file_that_its_next_start_needs() {
    for (is_raft_file, is_removed) in [(true, false), (true, true), (false, false), (false, true)] {
        let (mut cluster, group) = cluster_with_segments("0", &[]);
        let node = cluster.wait_for_leader(group);
        let active = segments(&cluster[node]).pop().unwrap().0;
        let path = if is_raft_file {
            active.with_extension("raft")
        } else {
            active.with_file_name("partition.metadata")
        };
        match is_removed {
            true => cluster[node].disk.remove_file(&path).unwrap(),
            false => cluster[node].disk.flip_bit(&path, 20, 0),
        }
        assert_eq!(scrub(&mut cluster, node, group), 1, "{path:?}");
        super::membership::reassign(&mut cluster, &[node]);
        for _ in 0..2 {
            cluster.advance(30_000);
            cluster.kill(node, true);
            cluster.restart_process(node);
        }
        cluster.wait_until("the reassignment completes", |cluster| is_assigned_to(cluster, &[node]));
        assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..12), "{path:?}");
    }
}

#[test]
fn a_corrupt_partition_metadata_file_is_a_condition_until_it_is_restored() {
    let (mut cluster, group) = cluster_with_segments("0", &[]);
    let node = cluster.wait_for_leader(group);
    let path = segments(&cluster[node])[0].0.with_file_name("partition.metadata");
    let intact = cluster[node].disk.contents(&path).unwrap();
    cluster[node].disk.flip_bit(&path, 20, 0);
    super::membership::reassign(&mut cluster, &[node]);
    cluster.wait_until("it is reported", |cluster| has_condition(&cluster[node], Kind::SegmentCorrupt));
    assert!(!is_assigned_to(&cluster, &[node]));
    cluster[node].disk.put_file(&path, intact);
    cluster.wait_until("the reassignment completes", |cluster| is_assigned_to(cluster, &[node]));
    assert!(!has_condition(&cluster[node], Kind::SegmentCorrupt));
}

#[test]
fn a_replica_that_stays_but_has_lost_its_directory_is_rebuilt_before_the_others_are_removed() {
    for node in 1..=3 {
        let (mut cluster, group) = cluster_with_segments("0", &[]);
        let before = segments(&cluster[node]);
        cluster[node].disk.remove_dir_all(before[0].0.parent().unwrap()).unwrap();
        super::membership::reassign(&mut cluster, &[node]);
        cluster.advance(30_000);
        assert!(is_assigned_to(&cluster, &[node]), "{:?}", super::membership::partition_view(&cluster));
        assert_eq!(cluster.read_all(group, 0), Vec::from_iter(0..12));
    }
}

#[test]
fn a_replica_that_was_added_earlier_is_verified_before_it_becomes_the_only_one() {
    let (mut cluster, _) = cluster_with_segments("0", &[]);
    super::membership::reassign(&mut cluster, &[1]);
    cluster.wait_until("one replica is left", |cluster| is_assigned_to(cluster, &[1]));
    cluster.kill(3, true);
    super::membership::reassign(&mut cluster, &[2, 3]);
    cluster.advance(20_000);
    let before = segments(&cluster[2]);
    cluster[2].disk.flip_bit(&before[0].0, 6_000, 0);
    super::membership::reassign(&mut cluster, &[2]);
    cluster.wait_until("the move is complete", |cluster| is_assigned_to(cluster, &[2]));
    assert!(segments(&cluster[2]) == before);
}

#[test]
fn the_target_of_a_move_is_repaired_before_it_becomes_the_only_replica() {
    let (mut cluster, before) = stalled_move();
    cluster[2].disk.flip_bit(&before[0].0, 6_000, 0);
    cluster[1].disk.flip_bit(&before[2].0, 11_000, 0);
    let group = cluster[1].group(TOPIC, 0);
    scrub(&mut cluster, 1, group);
    cluster.wait_until("the move is complete", |cluster| is_assigned_to(cluster, &[2]));
    assert!(segments(&cluster[2])[0] == before[0]);
}

/// Leaves node 1 as the only replica, and moves it to node 2, which stops at the corrupt last batch of the third segment.
fn stalled_move() -> (Cluster, Vec<(PathBuf, Vec<u8>)>) {
    let (mut cluster, _) = cluster_with_segments("0", &[]);
    super::membership::reassign(&mut cluster, &[1]);
    cluster.wait_until("one replica is left", |cluster| is_assigned_to(cluster, &[1]));
    cluster.advance(10_000);
    let before = segments(&cluster[1]);
    cluster[1].disk.flip_bit(&before[2].0, 11_000, 0);
    super::membership::reassign(&mut cluster, &[2]);
    cluster.advance(20_000);
    (cluster, before)
}

#[test]
fn a_cancelled_move_keeps_its_copy_only_while_that_has_a_batch_which_is_corrupt_on_the_source() {
    for restarts_source in [false, true] {
        // The target has the first two batches of the third segment, whose repair it cannot complete.
        for (segment, is_kept) in [(None, false), (Some(1), false), (Some(2), true)] {
            let (mut cluster, before) = stalled_move();
            if let Some(segment) = segment {
                cluster[1].disk.flip_bit(&before[segment].0, 6_000, 0);
            }
            if restarts_source {
                cluster.kill(1, true);
                cluster.restart(1);
                cluster.advance(5_000);
            }
            super::membership::reassign(&mut cluster, &[1]);
            cluster.advance(60_000);
            assert_eq!(is_assigned_to(&cluster, &[1]), !is_kept, "{segment:?}, {restarts_source}");
            assert!(segments(&cluster[1])[..2] == before[..2], "{segment:?}, {restarts_source}");
        }
    }
}

#[test]
fn the_only_intact_replica_is_not_removed_while_its_node_is_down() {
    let (mut cluster, group) = cluster_with_segments("0", &[]);
    let before = segments(&cluster[1]);
    cluster.kill(3, true);
    (1..=2).for_each(|node| cluster[node].disk.flip_bit(&before[1].0, 6_000, 0));
    cluster.wait_for_leader(group);
    super::membership::reassign(&mut cluster, &[1, 2]);
    cluster.advance(30_000);
    assert!(super::membership::partition_view(&cluster).is_reassigning());
    assert!((1..=2).any(|node| has_condition(&cluster[node], Kind::SegmentUnrepairable)));
    cluster.restart(3);
    cluster.wait_until("the reassignment completes", |cluster| is_assigned_to(cluster, &[1, 2]));
    assert!((1..=2).any(|node| segments(&cluster[node]) == before));
}
