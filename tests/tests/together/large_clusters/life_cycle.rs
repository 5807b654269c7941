//! A cluster grows, heals and shrinks: its topics stay evenly spread, its metadata quorum looks after itself, and health names
//! whatever holds a move up.

use chronik_tests::workload::{self, Load};
use serde_json::Value;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Nodes are assigned to racks round-robin, starting with node 1 in the first rack.
pub(super) fn options(node_count: usize, racks: &[&str]) -> Options {
    let racks = (1..=9).zip(racks.iter().cycle().map(|rack| (*rack).to_owned())).collect();
    let options = Options { racks, consoles: true, ..Options::default() }.shards(&vec![5; node_count]);
    options.kafka("balancer.window.ms", "2000").kafka("offsets.topic.num.partitions", "6")
}

fn status(cluster: &Cluster) -> Value {
    let output = cluster.try_command("cluster status --json").1;
    serde_json::Deserializer::from_str(&output[output.find('{').unwrap_or(0)..])
        .into_iter()
        .flatten()
        .next()
        .unwrap_or_default()
}

pub(super) fn voters(cluster: &Cluster) -> Vec<i32> {
    let nodes = status(cluster)["nodes"].as_array().cloned().unwrap_or_default();
    let voters = nodes.iter().filter(|node| node["metadata_group"]["voter"] == true);
    voters.map(|node| node["node"].as_i64().unwrap() as i32).collect()
}

/// Waits until only these nodes have replicas, and their numbers differ by at most `spread` in every topic.
fn wait_until_even(cluster: &mut Cluster, nodes: &[i32], spread: usize) {
    cluster.wait(&format!("every topic is evenly spread over {nodes:?}"), TIMEOUT, |cluster| {
        cluster.view(nodes[0]).is_some_and(|view| {
            view.topics.values().all(|partitions| {
                let count = |node| partitions.values().filter(|one| one.replicas.contains(node)).count();
                let counts = Vec::from_iter(nodes.iter().map(count));
                partitions.values().all(|one| {
                    one.replicas.len() == 3 && one.replicas.iter().all(|node| nodes.contains(node))
                }) && counts.iter().max().unwrap() - counts.iter().min().unwrap() <= spread
            })
        })
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn six_nodes_in_three_racks_grow_lose_a_rack_and_shrink_under_load() {
    let _machine = lock::machine_shared();
    let racks = ["a", "b", "c"];
    let mut cluster = Cluster::start_with("life-cycle", options(3, &racks));
    cluster.run_command("topic create orders --partitions 12");
    cluster.run_command("topic create users --partitions 8");
    let standard = workload::Options::standard(&cluster.bootstrap(), "orders", 12);
    let load = Load::start(&workload::Options {
        producers: 1,
        readers: 1,
        members: 1,
        records_per_second: 50,
        ..standard
    });
    load.wait_group_stable(FORMATION_TIMEOUT);
    cluster.run_command("cluster balancer on --config balancer.dead.node.ms=4000");

    for _ in 0..3 {
        let node = cluster.add_node(&options(1, &racks));
        cluster.run_command(&format!("cluster add {node} --rebalance --timeout 120"));
    }
    wait_until_even(&mut cluster, &[1, 2, 3, 4, 5, 6], 1);
    assert_eq!(voters(&cluster).len(), 5);
    assert!(cluster.run_command("cluster status").contains("observer"));

    [3, 6].into_iter().for_each(|node| cluster.kill(node));
    wait_until_even(&mut cluster, &[1, 2, 4, 5], 2);
    wait_for_problem(&mut cluster, "the metadata quorum would lose its majority with rack");
    load.wait_progress("without a rack", 100, FORMATION_TIMEOUT);
    [3, 6].into_iter().for_each(|node| _ = cluster.restart(node));
    wait_until_even(&mut cluster, &[1, 2, 3, 4, 5, 6], 1);

    std::thread::scope(|scope| {
        for node in [4, 5] {
            let cluster = &cluster;
            scope.spawn(move || cluster.run_command(&format!("cluster drain {node} --timeout 120")));
        }
    });
    cluster.run_command("cluster drain 6 --timeout 120");
    for node in [4, 5, 6] {
        cluster.stop(node);
        cluster.run_command(&format!("cluster remove {node} --timeout 60"));
    }
    wait_until_even(&mut cluster, &[1, 2, 3], 0);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(voters(&cluster), [1, 2, 3]);
    load.finish(&[1, 2, 3].map(|node| cluster.address(node))).assert_clean(100);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_stuck_move_is_shown_with_its_cause_and_delays_no_other() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("stuck-move", options(5, &[]));
    cluster.create_on_nodes("stuck", &[&[1, 2, 3]], &[]);
    cluster.create_on_nodes("free", &[[1, 2, 3].as_slice(); 4], &[]);
    cluster.fill("stuck", 0, 100, 1_000);
    cluster.kill(5);
    cluster.reassign("stuck", &[1, 2, 5]);
    let cause = "node 5, which is down";
    wait_for_problem(&mut cluster, &format!("being moved without progress, and each waits for {cause}"));
    assert!(!cluster.try_command("cluster health").1.contains("not in sync"), "a move is only a warning");
    let shown = status(&cluster);
    let (one, controller) = (&shown["reassignments"][0], shown["metadata_leader"].as_i64().unwrap() as i32);
    assert!(
        one["bytes"].as_u64() > Some(100_000) && one["copied_bytes"] == 0 && one["stalled"] == true,
        "{shown}"
    );
    assert_eq!(http::metric(&cluster.admin_address(controller), "chronik_move_stalled{topic=\"stuck\""), 1.0);
    chronik_tests::web::Browser::from_log(|| cluster.log(1)).wait_for("/balancer", cause);

    let (code, output) = cluster.try_command("cluster drain 3 --timeout 15");
    assert!(code == Some(1) && output.contains("stuck-0") && output.contains(cause), "{output}");
    assert!((0..4).all(|partition| !cluster.replicas("free", partition).contains(&3)));
    cluster.restart(5);
    cluster.run_command("cluster drain 3");
    assert_eq!(cluster.readable("stuck"), 100);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_throttled_move_of_an_operator_shows_its_bytes_and_its_rate() {
    let _machine = lock::machine_shared();
    let options = options(4, &[]).kafka("leader.replication.throttled.rate", "200000");
    let mut cluster = Cluster::start_with("slow-move", options);
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[("leader.replication.throttled.replicas", "*")]);
    cluster.fill("t", 0, 1_000, 20_000);
    cluster.reassign("t", &[1, 2, 4]);
    cluster.wait("the status shows a part of the bytes, and a rate", FORMATION_TIMEOUT, |cluster| {
        let one = status(cluster)["reassignments"][0].clone();
        let [copied, all, rate] =
            ["copied_bytes", "bytes", "bytes_per_second"].map(|field| one[field].as_u64());
        Some(0) < copied && copied < all && rate > Some(0) && one["waits_for"] == "a replication throttle"
    });
    assert!(cluster.run_command("cluster health").starts_with("healthy"));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn shrinking_drains_wait_for_absent_nodes_and_warn_of_the_minimum_isr() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("shrinks", options(5, &[]));
    cluster.create_on_nodes("t", &[&[1, 2, 3, 4], &[1, 2, 3, 5]], &[("min.insync.replicas", "4")]);
    let replica_counts = |cluster: &Cluster| {
        Vec::from_iter(cluster.view(1).unwrap().topics["t"].values().map(|one| one.replicas.len()))
    };
    cluster.stop(4);
    cluster.stop(5);
    cluster.wait("both nodes are down", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command("cluster status").1.contains("(3 up)")
    });
    let (code, output) = cluster.try_command("cluster drain 4 --shrink");
    assert!(code == Some(1) && output.contains("node 5 could take"), "{output}");
    assert_eq!(replica_counts(&cluster), [4, 4]);
    for node in [5, 4] {
        let (code, output) = cluster.try_command(&format!("cluster drain {node} --shrink"));
        assert!(code == Some(0) && output.contains("min.insync.replicas of 4"), "{output}");
    }
    cluster
        .wait("both partitions have shrunk", FORMATION_TIMEOUT, |cluster| replica_counts(cluster) == [3, 3]);
}
