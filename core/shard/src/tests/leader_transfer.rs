//! Tests of leadership transfers.

use chronik_core_config::layers::ConfigMap;
use chronik_net_codec::ErrorCode;
use chronik_wal::types::{NodeId, RaftGroupId};

use super::*;
use crate::Event;
use crate::message::*;

fn transfer(cluster: &mut Cluster, node: i32, group: RaftGroupId, to: Option<i32>) -> Result<(), ErrorCode> {
    match cluster.call(node, Request::TransferLeader { group, to: to.map(NodeId) }) {
        Reply::Transferred(result) => result,
        other => panic!("expected a reply to TransferLeader, got {other:?}"),
    }
}

/// Returns the node of the preferred replica.
fn preferred_node(cluster: &Cluster, group: RaftGroupId) -> i32 {
    cluster[1].shard.context.partitions[&group].members[0].node.0
}

#[test]
fn shutdown_transfers_all_leaderships_and_redirects_clients() {
    let mut cluster = Cluster::new();
    let group = cluster.create_topic(TOPIC, 6, &[]);
    let stopping = cluster.wait_for_leader(group);
    let groups: Vec<RaftGroupId> = (0..6).map(|number| cluster[1].group(TOPIC, number)).collect();
    let calls: Vec<(RaftGroupId, Call)> = groups
        .iter()
        .map(|group| (*group, cluster.send_produce(stopping, *group, small_batch(), Acks::All)))
        .collect();
    cluster[stopping].handle(Event::Stop);
    let mut produced = 0;
    cluster.wait_until("the node has stopped", |cluster| cluster[stopping].shard.has_stopped());
    for (group, call) in calls {
        let outcome = cluster.take_produce_outcome(stopping, call).expect("answered");
        produced += i32::from(outcome.error == ErrorCode::None);
        if outcome.error != ErrorCode::None {
            assert_eq!(outcome.error, ErrorCode::NotLeaderOrFollower);
            assert!(
                outcome.leader.is_some_and(|leader| leader.node.0 != stopping),
                "the leader hint for {group:?} names another node"
            );
        }
    }
    assert!(produced > 0, "batches are written for partitions that the node led when the shutdown began");
    for group in groups.into_iter().chain([RaftGroupId::METADATA]) {
        let leader = cluster.current_leader(group).expect("a new leader exists immediately");
        assert_ne!(leader, stopping);
    }
    let late = cluster.produce(stopping, group, small_batch(), Acks::All);
    let leader = cluster.wait_for_leader(group);
    assert_eq!(
        (late.error, late.leader.map(|leader| leader.node.0)),
        (ErrorCode::NotLeaderOrFollower, Some(leader))
    );
    assert_eq!(cluster.fetch(stopping, group, 0).leader.map(|leader| leader.node.0), Some(leader));
}

#[test]
fn shutdown_completes_without_a_successor() {
    let (mut cluster, _, leader) = Cluster::with_topic();
    for other in cluster.other_running_nodes(leader) {
        cluster.kill(other, true);
    }
    cluster[leader].handle(Event::Stop);
    cluster.wait_until("the node has stopped", |cluster| cluster[leader].shard.has_stopped());
}

#[test]
fn a_leadership_is_transferred_on_request() {
    let (mut cluster, group, leader) = Cluster::with_topic();
    let others = cluster.other_running_nodes(leader);
    assert_eq!(transfer(&mut cluster, others[0], group, None), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(transfer(&mut cluster, leader, group, Some(leader)), Err(ErrorCode::ElectionNotNeeded));
    assert_eq!(transfer(&mut cluster, leader, group, Some(9)), Err(ErrorCode::PreferredLeaderNotAvailable));
    assert_eq!(transfer(&mut cluster, leader, group, Some(others[0])), Ok(()));
    assert_eq!(cluster.wait_for_leader(group), others[0]);
    cluster.kill(others[1], true);
    assert_eq!(
        transfer(&mut cluster, others[0], group, Some(others[1])),
        Err(ErrorCode::PreferredLeaderNotAvailable)
    );
    cluster.pause(leader);
    assert_eq!(
        transfer(&mut cluster, others[0], group, Some(leader)),
        Err(ErrorCode::PreferredLeaderNotAvailable),
        "the transfer times out"
    );
}

/// Kills and restarts a node. Returns the seconds until that node leads all these Raft groups again.
fn restart_and_time_leadership_return(cluster: &mut Cluster, node: i32, groups: &[RaftGroupId]) -> u64 {
    cluster.kill(node, true);
    groups.iter().for_each(|group| assert_ne!(cluster.wait_for_leader(*group), node));
    cluster.restart(node);
    let leads_all = |_: &u64| {
        cluster.advance(1_000);
        groups.iter().all(|group| cluster.current_leader(*group) == Some(node))
    };
    (1..=100).find(leads_all).expect("leadership returns")
}

#[test]
fn preferred_replicas_lead_from_the_start_and_again_seconds_after_a_restart() {
    let mut cluster = Cluster::new();
    cluster.create_topic(TOPIC, 150, &[]);
    let groups: Vec<_> = (0..150).map(|number| cluster[1].group(TOPIC, number)).collect();
    let led_by_node_3: Vec<_> =
        groups.into_iter().filter(|group| cluster.current_leader(*group) == Some(3)).collect();
    assert_eq!(led_by_node_3.len(), 50);
    assert!((5..=7).contains(&restart_and_time_leadership_return(&mut cluster, 3, &led_by_node_3)));
}

#[test]
fn a_node_that_keeps_failing_waits_longer_each_time_until_it_has_been_stable() {
    let (mut cluster, group, preferred_leader) = Cluster::with_topic();
    let waits = [0; 3].map(|_| restart_and_time_leadership_return(&mut cluster, preferred_leader, &[group]));
    assert!(waits[0] <= 7 && (10..=12).contains(&waits[1]) && (20..=22).contains(&waits[2]), "{waits:?}");
    cluster.advance(20_000);
    assert!(restart_and_time_leadership_return(&mut cluster, preferred_leader, &[group]) <= 7);
}

#[test]
fn configured_imbalance_check_interval_is_honoured() {
    let interval_config = ("leader.imbalance.check.interval.seconds".to_owned(), "40".to_owned());
    let mut cluster =
        Cluster::with_setup(&Setup { configs: ConfigMap::from([interval_config]), ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let preferred_leader = preferred_node(&cluster, group);
    assert!((35..=41).contains(&restart_and_time_leadership_return(
        &mut cluster,
        preferred_leader,
        &[group]
    )));
}

#[test]
fn leadership_does_not_return_to_a_replica_that_lags_within_the_isr() {
    let (mut cluster, group, preferred_leader) = Cluster::with_topic();
    let other = cluster.other_running_nodes(preferred_leader)[0];
    transfer(&mut cluster, preferred_leader, group, Some(other)).expect("the transfer succeeds");
    cluster.drop_filter = Some(Box::new(move |_, to, message| {
        to.0 == preferred_leader
            && matches!(message, PeerMessage::Raft { message, .. } if !message.entries.is_empty())
    }));
    for _ in 0..150 {
        let call = cluster.send_produce(other, group, batch_of_values(&[b"x"], WALL_MS), Acks::All);
        cluster.run_until_idle();
        assert!(cluster.take_produce_outcome(other, call).is_some(), "no transfer holds the producer back");
        cluster.advance(100);
    }
    assert!(cluster.isr(other, group).contains(&preferred_leader));
    cluster.drop_filter = None;
    cluster
        .wait_until("leadership returns", |cluster| cluster.current_leader(group) == Some(preferred_leader));
}

#[test]
fn leaders_stay_where_they_are_when_balance_is_off() {
    let configs =
        [("leader.imbalance.check.interval.seconds", "1"), ("auto.leader.rebalance.enable", "false")];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let mut cluster = Cluster::with_setup(&Setup { configs: ConfigMap::from(configs), ..Setup::default() });
    let group = cluster.create_topic(TOPIC, 1, &[]);
    let leader = cluster.wait_for_leader(group);
    let other = cluster
        .other_running_nodes(leader)
        .into_iter()
        .find(|other| *other != preferred_node(&cluster, group));
    transfer(&mut cluster, leader, group, other).expect("the transfer succeeds");
    cluster.advance(15_000);
    assert_eq!(Some(cluster.wait_for_leader(group)), other);
}
