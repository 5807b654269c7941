//! Tests of how long the nodes of a cluster authorize clients with the metadata they have
//! (core/docs/safety.md, rule 30).

use chronik_core_metadata::freshness::{FRESHNESS_CHECK_INTERVAL_MS, Freshness, STALENESS_MAX_MS};
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::message::PeerMessage;

/// Time allowed for a reconnected node to catch up.
const CATCH_UP_MS: u64 = 1_000;

fn authorizing_cluster() -> Cluster {
    let mut cluster = Cluster::with_setup(&Setup { is_authorization_enabled: true, ..Setup::default() });
    cluster.advance(CATCH_UP_MS);
    cluster
}

fn freshness(rig: &Rig) -> &Freshness {
    &rig.shard.controller.as_ref().expect("shard 0").freshness
}

fn is_fresh(cluster: &Cluster, node: i32) -> bool {
    freshness(&cluster[node]).is_fresh(cluster.now.mono_ms)
}

/// Advances time, and checks that these nodes consider their metadata fresh throughout.
fn assert_fresh_for(cluster: &mut Cluster, nodes: &[i32], ms: u64) {
    for passed_ms in (0..ms).step_by(100) {
        cluster.advance(100);
        let stale_node = nodes.iter().find(|node| !is_fresh(cluster, **node));
        assert_eq!(stale_node, None, "a node's metadata is stale after {passed_ms} ms");
    }
}

#[test]
fn a_majority_serves_its_clients_whichever_node_is_down() {
    let mut cluster = authorizing_cluster();
    assert_fresh_for(&mut cluster, &[1, 2, 3], 2 * STALENESS_MAX_MS);
    for round in 0..2 {
        let down_node = cluster.wait_for_leader(RaftGroupId::METADATA);
        let others = cluster.other_running_nodes(down_node);
        match round {
            0 => cluster.pause(down_node),
            _ => cluster.kill(down_node, true),
        }
        assert_fresh_for(&mut cluster, &others, 2 * STALENESS_MAX_MS);
        match round {
            0 => cluster.resume(down_node),
            _ => cluster.restart(down_node),
        }
        assert!(
            !is_fresh(&cluster, down_node),
            "the node was down for longer than it may trust its metadata"
        );
        cluster.advance(CATCH_UP_MS);
        assert_fresh_for(&mut cluster, &[1, 2, 3], CATCH_UP_MS);
    }
}

#[test]
fn isolated_node_trusts_its_metadata_for_a_limited_time() {
    let mut cluster = authorizing_cluster();
    for node in cluster.node_ids() {
        cluster.isolate(node);
        assert_fresh_for(&mut cluster, &[node], STALENESS_MAX_MS - FRESHNESS_CHECK_INTERVAL_MS - 200);
        cluster.advance(FRESHNESS_CHECK_INTERVAL_MS + 200);
        assert!(!is_fresh(&cluster, node));
        cluster.heal();
        cluster.advance(FRESHNESS_CHECK_INTERVAL_MS + CATCH_UP_MS);
        assert_fresh_for(&mut cluster, &[1, 2, 3], CATCH_UP_MS);
    }
}

#[test]
fn responses_count_although_they_arrive_after_the_next_check_has_begun() {
    let mut cluster = authorizing_cluster();
    cluster.advance(3 * CATCH_UP_MS);
    for _ in 0..8 {
        cluster.holds_messages = true;
        assert_fresh_for(&mut cluster, &[1, 2, 3], FRESHNESS_CHECK_INTERVAL_MS + 500);
        cluster.holds_messages = false;
        cluster.step();
    }
}

/// A response from a majority is not enough: the node must also have published the entries that the majority
/// has.
#[test]
fn a_node_that_lacks_entries_is_not_fresh() {
    let mut cluster = authorizing_cluster();
    let leader = cluster.wait_for_leader(RaftGroupId::METADATA);
    let lagging_node = cluster.other_running_nodes(leader)[0];
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        to.0 == lagging_node
            && matches!(message, PeerMessage::Raft { group, .. } if *group == RaftGroupId::METADATA)
    }));
    cluster.create_topic(TOPIC, 1, &[]);
    cluster.advance(STALENESS_MAX_MS + CATCH_UP_MS);
    assert!(!is_fresh(&cluster, lagging_node) && is_fresh(&cluster, leader));
    cluster.drop_filter = None;
    cluster.wait_until("the node has caught up", |cluster| is_fresh(cluster, lagging_node));
}

/// The metadata Raft group stays quiescent (rule 16), and no requests are sent if authorization is disabled.
#[test]
fn freshness_requests_are_few_and_wake_no_raft_group() {
    for is_authorization_enabled in [false, true] {
        let mut cluster = Cluster::with_setup(&Setup { is_authorization_enabled, ..Setup::default() });
        cluster.advance(3 * CATCH_UP_MS);
        let counts = std::rc::Rc::new(std::cell::Cell::new((0, 0)));
        let count = counts.clone();
        cluster.drop_filter = Some(Box::new(move |_, _, message| {
            let (request_count, raft_message_count) = count.get();
            count.set(match message {
                PeerMessage::Ask { .. } => (request_count + 1, raft_message_count),
                PeerMessage::Raft { .. } | PeerMessage::Heartbeats(_) => {
                    (request_count, raft_message_count + 1)
                }
                _ => (request_count, raft_message_count),
            });
            false
        }));
        cluster.advance(10 * FRESHNESS_CHECK_INTERVAL_MS);
        let (request_count, raft_message_count) = counts.get();
        assert_eq!(raft_message_count, 0);
        // Each of the three nodes queries the other two ten times.
        assert!(
            if is_authorization_enabled { (50..=60).contains(&request_count) } else { request_count == 0 },
            "{request_count}"
        );
    }
}

#[test]
fn single_node_always_has_fresh_metadata() {
    let mut rig = Rig::with_setup(Setup { is_authorization_enabled: true, ..Setup::default() });
    rig.run_until_idle();
    for now_ms in [rig.now.mono_ms, rig.now.mono_ms + 100 * STALENESS_MAX_MS] {
        assert!(freshness(&rig).is_fresh(now_ms));
    }
}

/// A freshness request can go unanswered while a cluster forms, because members that have not created the
/// metadata Raft group yet ignore it.
#[test]
fn a_node_without_a_response_retries_long_before_its_next_freshness_check() {
    let mut cluster = Cluster::start(&Setup { is_authorization_enabled: true, ..Setup::default() });
    cluster.drop_filter = Some(Box::new(|_, _, message| matches!(message, PeerMessage::Ask { .. })));
    cluster.advance(FRESHNESS_CHECK_INTERVAL_MS + CATCH_UP_MS / 2);
    assert!(!is_fresh(&cluster, 1));
    cluster.drop_filter = None;
    cluster.advance(CATCH_UP_MS / 2);
    assert_fresh_for(&mut cluster, &[1, 2, 3], CATCH_UP_MS);
}
