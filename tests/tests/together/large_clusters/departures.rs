//! A node that was removed, replaced or cannot register stands in no client's way, and stops no other node.

use chronik_net::codec::ApiKey;
use chronik_wal::disk::OsDisk;
use chronik_wal::identity::Identity;
use chronik_wal::types::NodeId;
use kafka_protocol::messages::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::*;

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_was_given_up_and_removed_while_paused_exits_and_keeps_its_files() {
    let _machine = lock::machine_shared();
    let mut cluster = start("removed-while-paused");
    cluster.allow_in_log("was removed from the cluster");
    fill_segments(&mut cluster, &[5]);
    cluster.pause(5);
    cluster.wait("the partition starts empty", FORMATION_TIMEOUT, |cluster| {
        let arguments =
            ["cluster", "recover-partitions", "--dead-nodes", "5", "--accept-loss", "--bootstrap"];
        let output = Command::new(server_binary()).args(arguments).arg(cluster.address(1)).output().unwrap();
        String::from_utf8_lossy(&output.stdout).contains("recovered 1")
    });
    let arguments = ["cluster", "remove", "5", "--bootstrap"];
    eventually("the node is removed", FORMATION_TIMEOUT, || {
        Command::new(server_binary())
            .args(arguments)
            .arg(cluster.address(1))
            .output()
            .unwrap()
            .status
            .success()
    });
    cluster.resume(5);
    eventually("it accepts no client", FORMATION_TIMEOUT, || {
        std::net::TcpStream::connect(cluster.address(5)).is_err()
    });
    assert!(cluster.log(5).contains("was removed from the cluster") && oldest_segment(&cluster, 5).exists());
    cluster.kill(5);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_only_copy_on_an_unregistered_node_can_be_read_after_a_recovery() {
    let _machine = lock::machine_shared();
    let mut cluster = start("unregistered-only-copy");
    cluster.allow_in_log("was removed from the cluster");
    cluster.create_on_nodes("t", &[&[5]], &[]);
    cluster.fill("t", 0, 3, 10);
    cluster.stop(5);
    cluster.unregister(5);
    cluster.wait("the active controller warns", FORMATION_TIMEOUT, |cluster| {
        (1..=4).any(|node| cluster.log(node).contains("was unregistered with replicas"))
    });
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(5)));
    cluster.restart(5);
    let arguments = ["consume", "t", "--until-end", "--format", "%o", "--bootstrap"];
    let offsets =
        program::run("consume", Command::new(server_binary()).args(arguments).arg(cluster.address(5)));
    assert_eq!(offsets.lines().count(), 3);
    assert!((1..=4).all(|node| !cluster.has_exited(node)));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_second_cluster_of_a_founder_without_its_disk_is_critical_and_harms_no_record() {
    let _machine = lock::machine_shared();
    let options = Options { settings: Vec::new(), ..Options::default().shards(&[5]) };
    let mut cluster = Cluster::start_with("second-cluster", options.clone());
    cluster.allow_in_log("belongs to cluster");
    for _ in 0..2 {
        let node = cluster.add_node(&options);
        cluster.run_command(&format!("cluster add {node} --timeout 40"));
    }
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.fill("t", 0, 10, 10);
    (1..=3).for_each(|node| cluster.kill(node));
    let disk = cluster.directory().join("unmounted");
    fs::rename(cluster.data_dir(1), &disk).unwrap();
    // Its peer list names no other node.
    cluster.restart(1);
    (2..=3).for_each(|node| cluster.spawn(node));
    cluster.wait("node 1 reports the other cluster", FORMATION_TIMEOUT, |cluster| {
        let arguments = ["cluster", "health", "--bootstrap"];
        let output = Command::new(server_binary()).args(arguments).arg(cluster.address(1)).output().unwrap();
        output.status.code() == Some(1)
            && String::from_utf8_lossy(&output.stdout).contains("another cluster take node 1")
            && cluster.health(1).is_some_and(|health| health.body.to_string().contains("other_cluster"))
    });
    cluster.kill(1);
    cluster.wipe(1);
    fs::rename(&disk, cluster.data_dir(1)).unwrap();
    cluster.restart(1);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 10);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_is_drained_and_removed_stops_by_itself() {
    let _machine = lock::machine_shared();
    let mut cluster = start("drained-and-removed");
    cluster.allow_in_log("was removed from the cluster");
    cluster.create_on_nodes("t", &[&[3, 4, 5]], &[]);
    cluster.fill("t", 0, 3, 10);
    ["drain", "remove"].iter().for_each(|action| _ = cluster.run_command(&format!("cluster {action} 5")));
    eventually("it has stopped", FORMATION_TIMEOUT, || cluster.has_exited(5));
    assert!(cluster.log(5).contains("was removed from the cluster"));
    assert_eq!(cluster.readable("t"), 3);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_has_left_the_metadata_quorum_gets_no_new_partitions() {
    let _machine = lock::machine_shared();
    let mut cluster = start("removed-voter");
    cluster.create_on_nodes("only-copy", &[&[5]], &[]);
    let identity = Identity::load(&OsDisk, &cluster.data_dir(5), NodeId(5)).unwrap().unwrap();
    let request = RemoveRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_voter_id(5)
        .with_voter_directory_id(uuid::Uuid::from_bytes(identity.directory));
    let remove = |cluster: &Cluster| {
        let response: RemoveRaftVoterResponse =
            cluster.connect(1).request(ApiKey::RemoveRaftVoter, 0, &request).unwrap();
        response.error_code
    };
    let is_down = |cluster: &Cluster| cluster.try_command("cluster status").1.contains("(4 up)");
    cluster.stop(5);
    cluster.wait("it is down", FORMATION_TIMEOUT, is_down);
    assert_eq!(remove(&cluster), ErrorCode::InvalidRequest.code());
    cluster.restart(5);
    cluster.run_command("topic delete only-copy");
    assert_eq!(remove(&cluster), 0);
    cluster.wait("it counts as down", FORMATION_TIMEOUT, is_down);
    for topic in ["while-it-runs", "just-after-its-end"] {
        cluster.run_command(&format!("topic create {topic} --partitions 5 --replicas 1"));
        (0..5).for_each(|partition| cluster.fill(topic, partition, 1, 10));
        assert_eq!(cluster.readable(topic), 5);
        if cluster.running_ids().contains(&5) {
            cluster.kill(5);
        }
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn no_running_node_is_removed_while_the_metadata_quorum_needs_it() {
    let _machine = lock::machine_shared();
    let mut cluster = start("last-majority");
    cluster.allow_in_log("was removed from the cluster");
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.wait("every node knows that they are down", FORMATION_TIMEOUT, |cluster| {
        (1..=3).all(|node| cluster.view(node).is_some_and(|view| view.brokers.len() == 3))
    });
    let (code, output) = cluster.try_command("cluster remove 3");
    assert!(code == Some(1) && output.contains("first start or remove node(s) 4, 5"), "{output}");
    [4, 5, 3].into_iter().for_each(|node| _ = cluster.run_command(&format!("cluster remove {node}")));
    eventually("it has stopped", FORMATION_TIMEOUT, || cluster.has_exited(3));
    cluster.run_command("topic create t --replicas 2");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_is_recovered_as_a_cluster_of_its_own_stops_no_other_node() {
    let _machine = lock::machine_shared();
    let mut cluster = start("recovered-alone");
    cluster.allow_in_log("was removed from the cluster");
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.fill("t", 0, 3, 10);
    cluster.stop(5);
    let arguments = ["cluster", "recover", "--unsafe", "--yes", "--data-dir"];
    program::run("recover", Command::new(server_binary()).args(arguments).arg(cluster.data_dir(5)));
    cluster.restart(5);
    // A node that starts meanwhile still registers.
    cluster.stop(4);
    cluster.restart(4);
    // The others dial it twice a second.
    std::thread::sleep(Duration::from_secs(3));
    cluster.kill(5);
    assert!((1..=4).all(|node| !cluster.has_exited(node)));
    assert_eq!(cluster.readable("t"), 3);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_node_that_restarts_without_an_active_controller_takes_no_partition_from_its_clients() {
    let _machine = lock::machine_shared();
    let options = Options::five_nodes().kafka("leader.imbalance.check.interval.seconds", "1");
    let mut cluster = Cluster::start_with("starting-leader", options);
    cluster.create_on_nodes("t", &[&[5, 4, 1]], &[]);
    cluster.fill("t", 0, 3, 10);
    [1, 2, 3, 5].into_iter().for_each(|node| cluster.kill(node));
    cluster.spawn(5);
    // Leadership would return to the preferred replica after five seconds.
    std::thread::sleep(Duration::from_secs(9));
    eventually("node 4 leads", FORMATION_TIMEOUT, || {
        list_offset(&mut cluster.connect(4), "t", 0, -1) == (0, 3)
    });
}
