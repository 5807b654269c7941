//! A node reports a partition as online, and itself as ready, exactly when clients can rely on that.

use chronik_net::codec::ApiKey;
use chronik_tests::cluster::view::View;
use kafka_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_names_a_leader_that_only_the_others_reach_and_still_counts_dead_nodes() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("partial-network", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("t", &[&[4], &[5]], &[]);
    cluster.network_faults().block_between(3, 4);
    let leaders = |cluster: &Cluster| {
        cluster
            .view(3)
            .map(|view| Vec::from_iter(view.topics["t"].values().map(|partition| partition.leader)))
    };
    let reports = |cluster: &Cluster, condition: &str| {
        cluster.health(3).is_some_and(|health| health.body["conditions"].to_string().contains(condition))
    };
    cluster.wait("node 3 has noticed the cut, and names both leaders", FORMATION_TIMEOUT, |cluster| {
        reports(cluster, "partial_network")
            && !reports(cluster, "partitions_offline")
            && leaders(cluster) == Some(vec![4, 5])
    });
    cluster.wait("the controller reaches all nodes", FORMATION_TIMEOUT, |cluster| {
        cluster.view(1).is_some_and(|view| ![3, 4].contains(&view.controller))
    });
    cluster.create_on_nodes("created-later", &[&[4]], &[]);
    cluster.kill(5);
    cluster.wait("the partition of the dead node is offline", FORMATION_TIMEOUT, |cluster| {
        reports(cluster, "partitions_offline") && leaders(cluster) == Some(vec![4, -1])
    });
    cluster.allow_in_log(PREVIOUS_PROCESS_ERROR);
    cluster.allow_in_log("its data directory is empty");
    cluster.kill(4);
    cluster.wipe(4);
    cluster.spawn(4);
    // Longer than it takes for the other nodes to report their connections to the empty node as stable.
    std::thread::sleep(Duration::from_secs(12));
    cluster.wait("both are offline", FORMATION_TIMEOUT, |cluster| leaders(cluster) == Some(vec![-1, -1]));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn no_node_names_a_leader_that_has_stepped_down_or_restarted() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("resigned-leader", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("t", &[&[2, 3]], &[]);
    for is_restarted in [false, true] {
        cluster.run_command("cluster move-leader t 0 2");
        is_restarted.then(|| cluster.kill(2));
        cluster.network_faults().block_between(2, 3);
        is_restarted.then(|| cluster.spawn(2));
        cluster.wait("no node names a leader", FORMATION_TIMEOUT, |cluster| {
            let has_none = |view: View| view.brokers.len() == 5 && view.leaders("t").is_none();
            [1, 2, 4, 5].into_iter().all(|node| cluster.view(node).is_some_and(has_none))
        });
        // To a controller on one side of the cut, the other replica is dead, so the election would succeed.
        cluster.wait("the controller reaches both replicas", FORMATION_TIMEOUT, |cluster| {
            let is_elsewhere = |view: View| [1, 4, 5].contains(&view.controller);
            (1..=5).all(|node| cluster.view(node).is_some_and(is_elsewhere))
        });
        let request = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
        cluster.wait(
            "an unclean election says that it has elected no leader",
            FORMATION_TIMEOUT,
            |cluster| {
                let response = cluster.connect(1).request(ApiKey::ElectLeaders, 2, &request);
                response.is_ok_and(|response: ElectLeadersResponse| {
                    format!("{response:?}").contains("has no leader")
                })
            },
        );
        cluster.network_faults().heal();
        cluster.wait_leaders("t", FORMATION_TIMEOUT);
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovery_fails_while_another_selected_partition_has_no_leader() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("partly-recovered", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("cut", &[&[3, 4, 5]], &[]);
    cluster.create_on_nodes("single", &[&[5]], &[]);
    cluster.network_faults().block_between(3, 4);
    cluster.kill(5);
    cluster.wait("both partitions are offline", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("(4 up)  partitions 2 (2 offline")
    });
    let (code, output) = cluster.try_command("cluster recover-partitions --dead-nodes 5 --accept-loss");
    assert!(code == Some(1) && output.contains("cut-0"), "{output}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_restarted_node_is_unready_while_a_voter_that_a_move_has_added_is_behind() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("added-voter", Options::five_nodes().with_proxies());
    cluster.create_on_nodes("t", &[&[1, 2]], &[]);
    // The move cannot end while node 5 is down. A third voter does not wait for it, as a fourth would.
    cluster.kill(5);
    cluster.reassign("t", &[1, 2, 4, 5]);
    cluster.wait("node 4 is a voter", FORMATION_TIMEOUT, |cluster| {
        cluster.view(1).is_some_and(|view| view.topics["t"][&0].isr.contains(&4))
    });
    cluster.fill("t", 0, 1, 10);
    cluster.stop(4);
    cluster.fill("t", 0, 20, 500_000);
    (1..=3).for_each(|node| cluster.network_faults().delay_between(node, 4, Duration::from_millis(100)));
    cluster.spawn(4);
    cluster.wait("node 4 is ready", FORMATION_TIMEOUT, |cluster| {
        cluster.health(4).is_some_and(|health| health.is_healthy)
    });
    assert!(cluster.view(4).unwrap().topics["t"][&0].isr.contains(&4), "{}", cluster.describe());
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn health_names_an_advertised_address_that_leads_to_another_node() {
    let _machine = lock::machine_shared();
    let mut cluster = start("crossed-addresses");
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let listeners = [4, 5].map(|_| format!("127.0.0.1:{}", chronik_tests::process::free_port()));
    for (node, bind, advertise) in [(4, &listeners[0], &listeners[1]), (5, &listeners[1], &listeners[0])] {
        cluster.stop(node);
        cluster.set_extra_config(
            node,
            &format!("[listeners.OUTSIDE]\nbind = {bind:?}\nadvertise = {advertise:?}\n"),
        );
        cluster.restart(node);
    }
    cluster.wait("health names both addresses", FORMATION_TIMEOUT, |_| {
        let arguments = ["cluster", "health", "--bootstrap", &listeners[0]];
        let output = Command::new(server_binary()).args(arguments).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        !output.status.success() && [4, 5].iter().all(|node| text.contains(&format!("leads to node {node}")))
    });
}
