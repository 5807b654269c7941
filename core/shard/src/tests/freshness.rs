//! Tests of how long the nodes of a cluster authorize clients with the metadata they have
//! (core/docs/safety.md, rule 30).

use chronik_core_metadata::freshness::{Freshness, STALENESS_MAX_MS, SURVEY_EVERY_MS};
use chronik_wal::types::RaftGroupId;

use super::*;
use crate::message::PeerMessage;

/// Time allowed for a reconnected node to catch up.
const SOON_MS: u64 = 1_000;

fn judging() -> Cluster {
    let mut cluster = Cluster::with(&Setup { authorizes: true, ..Setup::default() });
    cluster.advance(SOON_MS);
    cluster
}

fn freshness(rig: &Rig) -> &Freshness {
    &rig.shard.controller.as_ref().expect("shard 0").freshness
}

fn holds(cluster: &Cluster, node: i32) -> bool {
    freshness(&cluster[node]).holds(cluster.now.mono_ms)
}

/// Advances time, and checks that these nodes consider their metadata fresh throughout.
fn hold_for(cluster: &mut Cluster, nodes: &[i32], ms: u64) {
    for passed_ms in (0..ms).step_by(100) {
        cluster.advance(100);
        let behind = nodes.iter().find(|node| !holds(cluster, **node));
        assert_eq!(behind, None, "a node's metadata is stale after {passed_ms} ms");
    }
}

#[test]
fn a_majority_serves_its_clients_whoever_is_away() {
    let mut cluster = judging();
    hold_for(&mut cluster, &[1, 2, 3], 2 * STALENESS_MAX_MS);
    for round in 0..2 {
        let away = cluster.leader(RaftGroupId::METADATA);
        let others = cluster.others(away);
        match round {
            0 => cluster.pause(away),
            _ => cluster.kill(away, true),
        }
        hold_for(&mut cluster, &others, 2 * STALENESS_MAX_MS);
        match round {
            0 => cluster.resume(away),
            _ => cluster.restart(away),
        }
        assert!(!holds(&cluster, away), "the node was down for longer than it may trust its metadata");
        cluster.advance(SOON_MS);
        hold_for(&mut cluster, &[1, 2, 3], SOON_MS);
    }
}

#[test]
fn isolated_node_trusts_its_metadata_for_a_limited_time() {
    let mut cluster = judging();
    for node in cluster.names() {
        cluster.isolate(node);
        hold_for(&mut cluster, &[node], STALENESS_MAX_MS - SURVEY_EVERY_MS - 200);
        cluster.advance(SURVEY_EVERY_MS + 200);
        assert!(!holds(&cluster, node));
        cluster.heal();
        cluster.advance(SURVEY_EVERY_MS + SOON_MS);
        hold_for(&mut cluster, &[1, 2, 3], SOON_MS);
    }
}

/// A response from a majority is not enough: the node must also have published the entries that the majority
/// has.
#[test]
fn a_node_that_lacks_entries_is_not_recent() {
    let mut cluster = judging();
    let leader = cluster.leader(RaftGroupId::METADATA);
    let behind = cluster.others(leader)[0];
    cluster.lose = Some(Box::new(move |_, to, message| {
        to.0 == behind
            && matches!(message, PeerMessage::Raft { group, .. } if *group == RaftGroupId::METADATA)
    }));
    cluster.topic(TOPIC, 1, &[]);
    cluster.advance(STALENESS_MAX_MS + SOON_MS);
    assert!(!holds(&cluster, behind) && holds(&cluster, leader));
    cluster.lose = None;
    cluster.wait_until("the node has caught up", |cluster| holds(cluster, behind));
}

/// The metadata Raft group stays quiescent (rule 16), and no requests are sent if authorization is disabled.
#[test]
fn freshness_requests_are_few_and_wake_no_raft_group() {
    for judges in [false, true] {
        let mut cluster = Cluster::with(&Setup { authorizes: judges, ..Setup::default() });
        cluster.advance(3 * SOON_MS);
        let call = std::rc::Rc::new(std::cell::Cell::new((0, 0)));
        let count = call.clone();
        cluster.lose = Some(Box::new(move |_, _, message| {
            let (asks, of_raft) = count.get();
            count.set(match message {
                PeerMessage::Ask { .. } => (asks + 1, of_raft),
                PeerMessage::Raft { .. } | PeerMessage::Heartbeats(_) => (asks, of_raft + 1),
                _ => (asks, of_raft),
            });
            false
        }));
        cluster.advance(10 * SURVEY_EVERY_MS);
        let (asks, of_raft) = call.get();
        assert_eq!(of_raft, 0);
        // Each of the three nodes queries the other two ten times.
        assert!(if judges { (50..=60).contains(&asks) } else { asks == 0 }, "{asks}");
    }
}

#[test]
fn single_node_always_has_fresh_metadata() {
    let mut rig = Rig::with(Setup { authorizes: true, ..Setup::default() });
    rig.run_until_idle();
    for now_ms in [rig.now.mono_ms, rig.now.mono_ms + 100 * STALENESS_MAX_MS] {
        assert!(freshness(&rig).holds(now_ms));
    }
}

/// A freshness request can go unanswered while a cluster forms, because members that have not created the
/// metadata Raft group yet ignore it.
#[test]
fn a_node_that_was_not_answered_asks_again_long_before_its_next_survey() {
    let mut cluster = Cluster::start(&Setup { authorizes: true, ..Setup::default() });
    cluster.lose = Some(Box::new(|_, _, message| matches!(message, PeerMessage::Ask { .. })));
    cluster.advance(SURVEY_EVERY_MS + SOON_MS / 2);
    assert!(!holds(&cluster, 1));
    cluster.lose = None;
    cluster.advance(SOON_MS / 2);
    hold_for(&mut cluster, &[1, 2, 3], SOON_MS);
}
