//! Tests of `write.caching`: when a batch is acknowledged before its commit, and which faults it survives.

use chronik_core_config::layers::ConfigMap;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{LeaderEpoch, NodeId, RaftGroupId};

use super::membership::reassign;
use super::*;
use crate::message::*;

const CACHING_ON: (&str, &str) = ("write.caching", "true");

/// Creates three nodes and a topic with one committed record. Returns the cluster, the Raft group and the
/// leader.
fn cluster_with_one_record(configs: &[(&str, &str)]) -> (Cluster, RaftGroupId, i32) {
    let mut cluster = Cluster::new();
    cluster.advance(1_000);
    let group = cluster.create_topic(TOPIC, 1, configs);
    let leader = cluster.wait_for_leader(group);
    assert_eq!(cluster.produce(leader, group, small_batch(), Acks::All).error, ErrorCode::None);
    cluster.advance(5);
    (cluster, group, leader)
}

fn set_disks_stalled(cluster: &mut Cluster, are_stalled: bool) {
    cluster.nodes.iter_mut().for_each(|node| node.hold_wal_writes = are_stalled);
}

/// Whether a batch is acknowledged without any time passing.
fn try_produce_immediately(cluster: &mut Cluster, leader: i32, group: RaftGroupId, acks: Acks) -> bool {
    let call = cluster.send_produce(leader, group, small_batch(), acks);
    cluster.run_until_idle();
    cluster.take_produce_outcome(leader, call).is_some_and(|outcome| outcome.error == ErrorCode::None)
}

#[test]
fn early_acks_need_write_caching_and_are_disabled_by_strict_flush_configs() {
    let flush = [("flush.ms", "5000"), ("flush.messages", "5000")];
    let off = [&[][..], &flush, &[CACHING_ON, ("flush.ms", "0")], &[CACHING_ON, ("flush.messages", "1")]];
    for (configs, is_early) in
        off.into_iter().map(|configs| (configs, false)).chain([(&[CACHING_ON][..], true)])
    {
        let (mut cluster, group, leader) = cluster_with_one_record(configs);
        set_disks_stalled(&mut cluster, true);
        for acks in [Acks::All, Acks::Leader] {
            assert_eq!(
                try_produce_immediately(&mut cluster, leader, group, acks),
                is_early,
                "{configs:?}, {acks:?}"
            );
        }
        assert_eq!(
            cluster.high_watermark(leader, group),
            1,
            "consumers cannot read records that may still be lost"
        );
    }
}

#[test]
fn acks_all_needs_every_voter_and_acks_1_the_leader() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    cluster.cut(leader, cluster.other_running_nodes(leader)[0]);
    set_disks_stalled(&mut cluster, true);
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    assert!(try_produce_immediately(&mut cluster, leader, group, Acks::Leader));
    assert!(cluster.take_produce_outcome(leader, call).is_none());
    set_disks_stalled(&mut cluster, false);
    cluster.advance(2);
    assert_eq!(
        cluster.take_produce_outcome(leader, call).expect("a majority has synced the batch").error,
        ErrorCode::None
    );
}

#[test]
fn a_leader_that_is_cut_off_from_the_controller_syncs_before_it_acknowledges() {
    let (mut cluster, group, _) = cluster_with_one_record(&[CACHING_ON]);
    let controller = cluster.wait_for_leader(RaftGroupId::METADATA);
    let node = cluster.other_running_nodes(controller)[0];
    reassign(&mut cluster, &[node]);
    cluster.advance(10_000);
    let is_early = |cluster: &mut Cluster| {
        assert_eq!(cluster.produce(node, group, small_batch(), Acks::All).error, ErrorCode::None);
        cluster.advance(5);
        set_disks_stalled(cluster, true);
        let is_early =
            [Acks::All, Acks::Leader].map(|acks| try_produce_immediately(cluster, node, group, acks));
        set_disks_stalled(cluster, false);
        is_early
    };
    assert_eq!(is_early(&mut cluster), [true; 2]);

    cluster.cut(controller, node);
    cluster[node].handle(crate::Event::NodeDown { node: NodeId(controller), refused: false });
    cluster.admin(set_config_request("write.caching", "false"));
    assert!(cluster[node].shard.context.partitions[&group].write_caching_ms().is_some());
    assert_eq!(is_early(&mut cluster), [false; 2]);
}

#[test]
fn flush_ms_and_flush_messages_bound_what_can_be_lost() {
    for (config, window_ms) in [(CACHING_ON, 100), (("flush.ms", "20"), 20), (("flush.ms", "60000"), 100)] {
        let (mut cluster, group, leader) =
            cluster_with_one_record(&[CACHING_ON, config][usize::from(config == CACHING_ON)..]);
        set_disks_stalled(&mut cluster, true);
        for (wait_ms, is_early) in [(0, true), (window_ms - 1, true), (1, false)] {
            cluster.advance(wait_ms);
            assert_eq!(
                try_produce_immediately(&mut cluster, leader, group, Acks::All),
                is_early,
                "{config:?}"
            );
        }
    }
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON, ("flush.messages", "3")]);
    set_disks_stalled(&mut cluster, true);
    assert_eq!(
        [(); 3].map(|()| try_produce_immediately(&mut cluster, leader, group, Acks::All)),
        [true, true, false]
    );
}

#[test]
fn early_acks_beyond_the_raft_inflight_limit_survive_killing_all_processes() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    set_disks_stalled(&mut cluster, true);
    assert!((0..200).all(|_| try_produce_immediately(&mut cluster, leader, group, Acks::All)));
    (1..=3).for_each(|node| cluster.kill(node, false));
    (1..=3).for_each(|node| cluster.restart_process(node));
    assert_eq!(cluster.read_all(group, 0).len(), 201);
}

#[test]
fn power_cut_of_one_node_loses_nothing_while_another_is_down() {
    for (power_cut_node, down_node) in (0..3).flat_map(|power_cut_node| {
        (1..3).map(move |step| (power_cut_node + 1, (power_cut_node + step) % 3 + 1))
    }) {
        let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
        set_disks_stalled(&mut cluster, true);
        assert!(try_produce_immediately(&mut cluster, leader, group, Acks::All));
        [power_cut_node, down_node].into_iter().for_each(|node| cluster.kill(node, true));
        cluster.restart(power_cut_node);
        set_disks_stalled(&mut cluster, false);
        assert_eq!(
            cluster.read_all(group, 0),
            [0, 1],
            "node {power_cut_node} lost power, and node {down_node} is still down"
        );
    }
}

#[test]
fn a_retry_of_a_batch_that_was_acknowledged_early_is_stored_once() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    set_disks_stalled(&mut cluster, true);
    let sequences: Vec<i32> = (0..8).chain([7, 4, 8]).collect();
    let send =
        |sequence: &i32| cluster.send_produce(leader, group, idempotent_batch(4, 0, *sequence, 1), Acks::All);
    let calls: Vec<Call> = sequences.iter().map(send).collect();
    cluster.run_until_idle();
    for (call, sequence) in calls.into_iter().zip(sequences) {
        let outcome = cluster.take_produce_outcome(leader, call).expect("the batch is acknowledged early");
        assert_eq!((outcome.error, outcome.base_offset.0), (ErrorCode::None, i64::from(sequence) + 1));
    }
    set_disks_stalled(&mut cluster, false);
    assert_eq!(cluster.read_all(group, 1).len(), 9);
}

#[test]
fn requests_for_the_end_wait_for_the_commit_and_fail_when_the_disks_stall() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    let (current_epoch, isolation) = (LeaderEpoch::UNKNOWN, Isolation::ReadUncommitted);
    let latest =
        || Request::ListOffsets(vec![OffsetQuery { group, timestamp: -1, current_epoch, isolation }]);
    set_disks_stalled(&mut cluster, true);
    assert!(try_produce_immediately(&mut cluster, leader, group, Acks::All));
    assert!(matches!(cluster.call(leader, latest()), Reply::Unavailable));
    let offsets = cluster[leader].send(latest());
    let fetch = cluster[leader].send(Request::Fetch(fetch_slice_of(&[(group, 0)], 0)));
    set_disks_stalled(&mut cluster, false);
    assert!(
        matches!(cluster.wait_for_reply(leader, offsets), Reply::Offsets(outcomes) if outcomes[0].offset.0 == 2)
    );
    assert!(
        matches!(cluster.wait_for_reply(leader, fetch), Reply::Fetch(read) if offsets_in(&read[0].records) == [0, 1])
    );
    assert!(cluster[leader].shard.clients.is_empty());
}

#[test]
fn after_a_membership_change_every_voter_syncs_one_batch_first() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    let retained_node = cluster.other_running_nodes(leader)[0];
    reassign(&mut cluster, &[leader, retained_node]);
    // The batch must precede the entry with which the leader confirms the end of the reassignment.
    let has_changed = |cluster: &mut Cluster| {
        cluster.advance(1);
        cluster[leader].shard.context.voter_count(group) == 2
    };
    assert!((0..1_000).any(|_| has_changed(&mut cluster)));
    cluster.advance(10);
    set_disks_stalled(&mut cluster, true);
    assert!(!try_produce_immediately(&mut cluster, leader, group, Acks::All));
    set_disks_stalled(&mut cluster, false);
    cluster.advance(5);
    set_disks_stalled(&mut cluster, true);
    assert!(try_produce_immediately(&mut cluster, leader, group, Acks::All));
}

#[test]
fn a_report_of_another_term_or_node_is_ignored() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    let (follower, other) = (cluster.other_running_nodes(leader)[0], cluster.other_running_nodes(leader)[1]);
    cluster.cut(leader, follower);
    set_disks_stalled(&mut cluster, true);
    let call = cluster.send_produce(leader, group, small_batch(), Acks::All);
    cluster.run_until_idle();
    let driver = cluster[leader].shard.driver();
    let (index, term) = (driver.last_index(group).unwrap(), driver.leadership(group).unwrap().term());
    let peer = cluster[follower].shard.driver().state(group).unwrap().peer;
    let report = CacheReport { group, peer, index, term };
    let older = CacheReport { term: chronik_wal::types::Term(term.0 - 1), ..report };
    for (from, report, is_counted) in
        [(follower, older, false), (other, report, false), (follower, report, true)]
    {
        let message = PeerMessage::Cached(vec![report]);
        cluster[leader].handle(crate::Event::Peer { from: NodeId(from), message });
        cluster.run_until_idle();
        assert_eq!(
            cluster.take_produce_outcome(leader, call).is_some(),
            is_counted,
            "{report:?} of node {from}"
        );
    }
}

#[test]
fn the_broker_default_applies_until_a_topic_turns_it_off() {
    let configs = ConfigMap::from([("log.write.caching".to_owned(), "true".to_owned())]);
    let mut rig = Rig::with_setup(Setup { configs, ..Setup::default() });
    let group = rig.create_topic(TOPIC, 1, &[]);
    rig.produce_batches(group, 2, 10);
    let early_acks = |rig: &mut Rig| {
        let before = rig.shard.metrics().early_acks.get();
        rig.produce_batches(group, 5, 10);
        rig.shard.metrics().early_acks.get() - before
    };
    assert_eq!(early_acks(&mut rig), 5);
    rig.set_config("write.caching", "false");
    assert_eq!(early_acks(&mut rig), 0);
    assert_eq!(rig.crash().read_all(group, 0).len(), 12);
}

#[test]
fn wal_writes_of_cached_batches_start_once_a_millisecond() {
    let (mut cluster, group, leader) = cluster_with_one_record(&[CACHING_ON]);
    assert!((0..10).all(|_| try_produce_immediately(&mut cluster, leader, group, Acks::All)));
    assert_eq!(cluster.high_watermark(leader, group), 2);
    cluster.advance(1);
    assert_eq!(cluster.high_watermark(leader, group), 11);
}
