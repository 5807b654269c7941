//! Tests that each of three nodes reports all nodes and the current leaders in its Metadata responses, even
//! when the other two are down. All checks share one cluster and run in the order in which the test function
//! calls them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::cluster::view::View;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT};
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::{create_replicated, try_create_replicated};
use chronik_tests::{lock, report};

const TOPIC: &str = "spread";
const PARTITIONS: i32 = 6;
/// Time limit for waits. The measured times are printed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of attempts for a check that can fail because a leader changes while it runs.
const ATTEMPTS: usize = 5;
/// Time limit for leadership to move to the preferred replicas, a few partitions at a time.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn every_node_reports_all_nodes_and_the_current_leaders() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start("views");
    create_replicated(&mut cluster.connect(2), TOPIC, PARTITIONS, &[]);
    check_each_node_lists_all(&mut cluster);
    check_only_leaders_accept_records(&mut cluster);
    check_change_propagates(&mut cluster);
    check_restarted_node_lists_new_topics(&mut cluster);
    check_without_quorum(&mut cluster);
    check_leaders_are_balanced(&mut cluster);
}

/// A client that knows one address finds all three nodes, and gets the same metadata from each.
fn check_each_node_lists_all(cluster: &mut Cluster) {
    cluster.wait_leaders(TOPIC, CHANGE_TIMEOUT);
    let expected: BTreeMap<i32, String> =
        cluster.ids().into_iter().map(|id| (id, cluster.address(id))).collect();
    let views: Vec<View> = cluster.ids().iter().map(|id| cluster.view(*id).expect("a response")).collect();
    for view in &views {
        assert_eq!(view.brokers, expected, "every node must be listed with its own address");
        assert_eq!(view.cluster_id, views[0].cluster_id, "all nodes must report the same cluster id");
        assert!(view.cluster_id.is_some() && expected.contains_key(&view.controller), "{view:?}");
        let replicas = |view: &View| -> Vec<Vec<i32>> {
            view.topics[TOPIC].values().map(|partition| partition.replicas.clone()).collect()
        };
        assert_eq!(replicas(view), replicas(&views[0]), "all nodes must report the same replica assignment");
        assert!(replicas(view).iter().all(|nodes| nodes.len() == 3), "three replicas by default: {view:?}");
    }
    cluster.wait_in_sync(TOPIC, CHANGE_TIMEOUT);
}

/// Once all nodes are back, each leads two of the six partitions.
fn check_leaders_are_balanced(cluster: &mut Cluster) {
    let is_balanced = |leaders: &BTreeMap<i32, i32>| {
        let leader_count = |id: i32| leaders.values().filter(|leader| **leader == id).count();
        (1..=3).all(|id| leader_count(id) == 2)
    };
    let after = cluster.wait("each node leads its share", BALANCE_TIMEOUT, |cluster| {
        cluster.agreed_leaders(TOPIC).is_some_and(|leaders| is_balanced(&leaders))
    });
    report(&format!("leaders are balanced {after:?} after all nodes were back"));
}

/// A node accepts records only for the partitions that Metadata says it leads.
fn check_only_leaders_accept_records(cluster: &mut Cluster) {
    let try_produce_to_each_node = |cluster: &mut Cluster| -> Result<(), String> {
        let leaders = cluster.wait_leaders(TOPIC, CHANGE_TIMEOUT);
        for id in cluster.ids() {
            let mut connection = cluster.connect(id);
            for (partition, leader) in &leaders {
                let response =
                    connection.produce(TOPIC, *partition, batch(&["x"])).expect("a response").error;
                let expected = if *leader == id { ErrorCode::None } else { ErrorCode::NotLeaderOrFollower };
                if response != expected {
                    return Err(format!("node {id}, partition {partition} led by {leader}: {response:?}"));
                }
            }
        }
        Ok(())
    };
    // Leader balancing may move leaders during the check.
    let failures: Vec<String> =
        (0..ATTEMPTS).map_while(|_| try_produce_to_each_node(cluster).err()).collect();
    assert!(failures.len() < ATTEMPTS, "{failures:?}");
}

/// Measures the time until the first and the last remaining node report the new leaders after a kill.
fn check_change_propagates(cluster: &mut Cluster) {
    for victim in cluster.ids() {
        let before = cluster.wait_leaders(TOPIC, CHANGE_TIMEOUT);
        cluster.kill(victim);
        let killed_at = Instant::now();
        let is_victim_leading =
            |leaders: &BTreeMap<i32, i32>| leaders.values().any(|leader| *leader == victim);
        if !is_victim_leading(&before) {
            report(&format!("node {victim} led no partition"));
        }
        let reports_new_leaders = |id: i32| {
            let leaders = View::fetch(&cluster.address(id)).ok().and_then(|view| view.leaders(TOPIC));
            leaders.is_some_and(|leaders| !is_victim_leading(&leaders))
        };
        let mut waiting: Vec<i32> = cluster.running_ids();
        let mut first = None;
        while !waiting.is_empty() {
            waiting.retain(|id| !reports_new_leaders(*id));
            first = first.or((waiting.len() < 2).then(|| killed_at.elapsed()));
            assert!(killed_at.elapsed() < CHANGE_TIMEOUT, "{}", cluster.describe());
        }
        let (first, last) = (first.unwrap_or_default(), killed_at.elapsed());
        report(&format!(
            "node {victim} killed: the first remaining node reported new leaders after {first:?}, and both \
             after {last:?}"
        ));
        cluster.wait_leaders(TOPIC, CHANGE_TIMEOUT);
        cluster.restart(victim);
        cluster.wait_in_sync(TOPIC, FORMATION_TIMEOUT);
    }
}

/// A node that was down when topics were created lists them soon after it starts.
fn check_restarted_node_lists_new_topics(cluster: &mut Cluster) {
    cluster.kill(3);
    for n in 0..20 {
        let code = try_create_replicated(&mut cluster.connect(1), &format!("meanwhile-{n}"), 1, 3, &[]);
        assert_eq!(code, 0, "a topic can be created with one node down");
    }
    cluster.spawn(3);
    let started = Instant::now();
    let known_topic_count =
        |view: &View| view.topics.keys().filter(|name| name.starts_with("meanwhile-")).count();
    let first = loop {
        match View::fetch(&cluster.address(3)) {
            Ok(view) => break view,
            Err(error) => assert!(started.elapsed() < FORMATION_TIMEOUT, "{error:#}"),
        }
    };
    let (first_response_time, known_initially) = (started.elapsed(), known_topic_count(&first));
    cluster.wait("the restarted node lists all new topics", CHANGE_TIMEOUT, |cluster| {
        cluster.view(3).is_some_and(|view| known_topic_count(&view) == 20)
    });
    let all_listed_time = started.elapsed();
    report(&format!(
        "the first response came {first_response_time:?} after the restart and listed {known_initially} of 20 new topics; all \
         were listed after {all_listed_time:?}"
    ));
    cluster.wait_formed(FORMATION_TIMEOUT);
}

/// With two of three nodes down, no write is acknowledged, Metadata is served from memory, and `/health`
/// reports the reason.
fn check_without_quorum(cluster: &mut Cluster) {
    let (survivor, records) = (2, produce_to_leader(cluster, 0));
    cluster.kill(1);
    cluster.kill(3);
    let quorum_lost_at = Instant::now();
    cluster.wait("/health reports that the majority is down", CHANGE_TIMEOUT, |cluster| {
        let health = cluster.health(survivor);
        health.is_some_and(|health| !health.is_healthy && !health.reasons().is_empty())
    });
    let reasons = cluster.health(survivor).expect("a response").reasons();
    report(&format!("health after {:?}: {reasons:?}", quorum_lost_at.elapsed()));
    let mut longest = Duration::ZERO;
    while quorum_lost_at.elapsed() < Duration::from_secs(4) {
        let requested_at = Instant::now();
        let view = View::fetch(&cluster.address(survivor)).expect("a Metadata response");
        longest = longest.max(requested_at.elapsed());
        assert_eq!(view.brokers.len(), 3, "all nodes must be listed: {view:?}");
        // A node that knows no leader closes the connection after its response, so that clients try another
        // node.
        let mut connection = cluster.connect(survivor);
        let response =
            connection.produce_with_timeout(TOPIC, 0, batch(&["refused"]), 500).expect("a response");
        assert_ne!(response.error, ErrorCode::None, "a node without a majority must not acknowledge records");
        assert!(response.error.retriable(), "{:?} must be retriable", response.error);
    }
    report(&format!("the slowest Metadata response took {longest:?}"));
    cluster.spawn(1);
    cluster.spawn(3);
    cluster.wait_formed(FORMATION_TIMEOUT);
    assert!(produce_to_leader(cluster, 0) > records, "records are accepted again");
}

/// Produces one record and returns the partition's record count afterwards.
fn produce_to_leader(cluster: &mut Cluster, partition: i32) -> usize {
    let deadline = Instant::now() + FORMATION_TIMEOUT;
    loop {
        let (mut connection, _) = cluster.produce(TOPIC, partition, &["kept"]);
        match read_all(&mut connection, TOPIC, partition) {
            Ok(records) => return records.len(),
            // The leader has moved.
            Err(error) => assert!(Instant::now() < deadline, "{error:#}: {}", cluster.describe()),
        }
    }
}
