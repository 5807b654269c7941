//! `cluster recover-quorum` continues the metadata log on one node. Nodes with another history of that log never join it.

use chronik_tests::documents::Page;

use super::life_cycle::{options, voters};
use super::*;

const SECOND_CONTROLLER: &str = "is an active controller too";

fn recover(cluster: &Cluster, node: i32) {
    cluster.run_command(&format!(
        "cluster recover-quorum --unsafe --yes --data-dir {}",
        cluster.data_dir(node).display()
    ));
}

/// No node notices that another has stopped, so their metadata logs stay as they are.
fn kill_at_once(cluster: &mut Cluster, nodes: &[i32]) {
    nodes.iter().for_each(|node| cluster.pause(*node));
    nodes.iter().for_each(|node| cluster.kill(*node));
}

fn wait_for_voters(cluster: &mut Cluster, nodes: &[i32]) {
    cluster.wait(&format!("the nodes {nodes:?} vote"), FORMATION_TIMEOUT, |cluster| voters(cluster) == nodes);
}

/// Writes more than the 8 MiB after which an image replaces the metadata log.
fn compact_metadata_log(cluster: &mut Cluster, topic: &str) {
    for round in 0..300 {
        let replicas =
            Vec::from_iter((0..2_600).map(|index| format!("{}:{}", 100_000 + index, 1_000 + round)));
        let config = format!("leader.replication.throttled.replicas={}", replicas.join(","));
        cluster.run_command(&format!("topic alter {topic} --config {config}"));
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_quorum_that_is_recovered_on_two_nodes_keeps_one_controller() {
    let _machine = lock::machine_shared();
    for behind in [None, Some(1), Some(2)] {
        let mut cluster = Cluster::start_with("two-recoveries", options(3, &[]));
        cluster.wait_healthy(FORMATION_TIMEOUT);
        if let Some(node) = behind {
            // The other logs get a later term, and more entries.
            cluster.ids().into_iter().for_each(|node| cluster.kill(node));
            [3 - node, 3].into_iter().for_each(|node| cluster.spawn(node));
            cluster.wait("a topic is created", FORMATION_TIMEOUT, |cluster| {
                _ = cluster.try_command("topic create later --replicas 1");
                cluster.view(3 - node).is_some_and(|view| view.topics.contains_key("later"))
            });
        }
        let running = cluster.running_ids();
        kill_at_once(&mut cluster, &running);
        cluster.allow_in_log(SECOND_CONTROLLER);
        [1, 2].into_iter().for_each(|node| recover(&cluster, node));
        [1, 2].into_iter().for_each(|node| cluster.spawn(node));
        eventually("the second controller exits", FORMATION_TIMEOUT, || cluster.has_exited(2));
        cluster.wait("the first one creates a topic", FORMATION_TIMEOUT, |cluster| {
            _ = cluster.try_command("topic create t --replicas 1");
            cluster.view(1).is_some_and(|view| view.topics.contains_key("t"))
        });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_recovery_that_other_nodes_have_joined_outlasts_a_second_one() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("late-recovery", options(5, &[]));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    kill_at_once(&mut cluster, &[1, 2, 3, 4, 5]);
    [1, 4, 5].into_iter().for_each(|node| recover(&cluster, node));
    (2..=4).for_each(|node| cluster.spawn(node));
    wait_for_voters(&mut cluster, &[2, 3, 4]);
    cluster.allow_in_log(SECOND_CONTROLLER);
    for node in [1, 5] {
        cluster.spawn(node);
        eventually("the second controller exits", FORMATION_TIMEOUT, || cluster.has_exited(node));
    }
    wait_for_voters(&mut cluster, &[2, 3, 4]);
    cluster.run_command("topic create t --replicas 3");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_single_recovered_node_displaces_no_majority_of_the_former_voters() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("returning-voters", options(5, &[]));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    kill_at_once(&mut cluster, &[1, 2, 3, 4, 5]);
    recover(&cluster, 5);
    (1..=4).for_each(|node| cluster.spawn(node));
    cluster.wait("the majority creates a topic", FORMATION_TIMEOUT, |cluster| {
        _ = cluster.try_command("topic create later --replicas 1");
        (1..=4).all(|node| cluster.view(node).is_some_and(|view| view.topics.contains_key("later")))
    });
    cluster.allow_in_log(SECOND_CONTROLLER);
    cluster.spawn(5);
    eventually("the recovered node exits", FORMATION_TIMEOUT, || cluster.has_exited(5));
    cluster.allow_in_log(PREVIOUS_PROCESS_ERROR);
    cluster.wipe(5);
    cluster.restart(5);
    cluster.wait_healthy(FORMATION_TIMEOUT);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn former_voters_yield_to_a_recovered_quorum_with_several_voters() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("displaced-voters", options(7, &[]));
    cluster.wait("there are five voters", FORMATION_TIMEOUT, |cluster| voters(cluster).len() == 5);
    // Restarted voters elect a controller only if most nodes are up.
    let former = voters(&cluster)[..4].to_vec();
    let survivors = Vec::from_iter((1..=7).filter(|node| !former.contains(node)));
    let all = cluster.ids();
    kill_at_once(&mut cluster, &all);
    recover(&cluster, *survivors.iter().max().unwrap());
    survivors.iter().for_each(|node| cluster.spawn(*node));
    wait_for_voters(&mut cluster, &survivors);
    kill_at_once(&mut cluster, &survivors);
    former.iter().for_each(|node| cluster.spawn(*node));
    cluster.wait("the former voters create a topic", FORMATION_TIMEOUT, |cluster| {
        _ = cluster.try_command("topic create forgotten --replicas 1");
        former
            .iter()
            .all(|node| cluster.view(*node).is_some_and(|view| view.topics.contains_key("forgotten")))
    });
    cluster.allow_in_log("has given up with `cluster recover-quorum`");
    survivors.iter().for_each(|node| cluster.spawn(*node));
    eventually("the former voters exit", 2 * FORMATION_TIMEOUT, || {
        former.iter().all(|node| cluster.has_exited(*node))
    });
    wait_for_voters(&mut cluster, &survivors);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_quorum_is_recovered_on_an_observer_and_every_partition_keeps_its_records() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("lost-voters", options(7, &[]));
    cluster.wait("there are five voters", FORMATION_TIMEOUT, |cluster| voters(cluster).len() == 5);
    let former = voters(&cluster);
    let observers = Vec::from_iter((1..=7).filter(|node| !former.contains(node)));
    let (lost, newer) = (&former[..3], former[0]);
    cluster.create_on_nodes("t", &[&[observers[0], former[3], newer]], &[]);
    cluster.fill("t", 0, 100, 100);
    cluster.wait_healthy(FORMATION_TIMEOUT);

    // Only the nodes that are lost learn of this topic.
    let survivors = [&observers[..], &former[3..]].concat();
    survivors.iter().for_each(|node| cluster.kill(*node));
    cluster.wait("a topic is created", FORMATION_TIMEOUT, |cluster| {
        _ = cluster.try_command("topic create forgotten --replicas 1");
        cluster.view(newer).is_some_and(|view| view.topics.contains_key("forgotten"))
    });
    lost.iter().for_each(|node| cluster.kill(*node));
    survivors[1..].iter().for_each(|node| cluster.spawn(*node));

    let command = Page::load("core/docs/metadata-quorum.md").commands().concat().remove(0);
    let command = command.replace("/var/lib/chronik", &cluster.data_dir(observers[0]).display().to_string());
    let words = Vec::from_iter(command.split(' ').skip(1));
    let unconfirmed =
        Command::new(server_binary()).args(&words).stdin(std::process::Stdio::null()).output().unwrap();
    assert!(String::from_utf8_lossy(&unconfirmed.stderr).contains("nothing was changed"), "{unconfirmed:?}");
    program::run("recover-quorum", Command::new(server_binary()).args(&words).arg("--yes"));
    cluster.restart(observers[0]);
    cluster.wait("three survivors vote", FORMATION_TIMEOUT, |cluster| {
        let voters = voters(cluster);
        voters.len() == 3 && voters.iter().all(|node| survivors.contains(node))
    });
    cluster.fill("t", 0, 100, 100);

    compact_metadata_log(&mut cluster, "t");
    cluster.allow_in_log("has given up with `cluster recover-quorum`");
    cluster.spawn(newer);
    eventually("the node with newer metadata exits", FORMATION_TIMEOUT, || cluster.has_exited(newer));
    assert!(cluster.log(newer).contains("keep this data directory"), "{}", cluster.log(newer));
    cluster.allow_in_log(PREVIOUS_PROCESS_ERROR);
    for node in lost {
        cluster.wipe(*node);
        cluster.restart(*node);
    }
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.stop(observers[0]);
    cluster.restart(observers[0]);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!((cluster.readable("t"), voters(&cluster).len()), (200, 5));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_outdated_copy_elects_no_controller_with_a_voter_that_has_missed_its_start() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("copied-voter", options(5, &["a", "a", "a", "b", "c"]));
    cluster.allow_in_log("outdated copy");
    cluster.wait("there are three voters", FORMATION_TIMEOUT, |cluster| voters(cluster).len() == 3);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    let (copied, behind) = (4, 5);
    let (copy, disk) = (cluster.directory().join("copy"), cluster.directory().join("disk"));
    kill_at_once(&mut cluster, &[1, 2, 3, 4, 5]);
    program::run("cp", Command::new("cp").arg("-a").arg(cluster.data_dir(copied)).arg(&copy));
    (1..=4).for_each(|node| cluster.spawn(node));
    (1..=4).for_each(|node| _ = cluster.wait_responding(node, FORMATION_TIMEOUT));
    cluster.create_on_nodes("t", &[&[1, 2, 3]], &[]);
    cluster.fill("t", 0, 10, 100);
    kill_at_once(&mut cluster, &[1, 2, 3, 4]);
    fs::rename(cluster.data_dir(copied), &disk).unwrap();
    fs::rename(&copy, cluster.data_dir(copied)).unwrap();

    [copied, behind].into_iter().for_each(|node| cluster.spawn(node));
    let lacks_controller = |cluster: &Cluster| {
        let reasons = cluster.health(behind).map(|health| health.reasons().concat());
        reasons.is_some_and(|text| text.contains("lack their data directories: 1, 2, 3; start them"))
    };
    cluster.wait("the two run without a controller", FORMATION_TIMEOUT, |cluster| lacks_controller(cluster));
    std::thread::sleep(Duration::from_secs(5));
    assert!(lacks_controller(&cluster));
    (1..=3).for_each(|node| cluster.spawn(node));
    eventually("the copy exits", FORMATION_TIMEOUT, || cluster.has_exited(copied));
    cluster.wipe(copied);
    fs::rename(&disk, cluster.data_dir(copied)).unwrap();
    cluster.spawn(copied);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("t"), 10);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_survivors_of_most_nodes_elect_a_controller_after_a_restart() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("restarted-survivors", options(7, &[]));
    cluster.create_on_nodes("t", &[&[5, 6, 7]], &[]);
    cluster.fill("t", 0, 10, 100);
    for (dead, expected) in [([1, 2], &[3, 4, 5, 6, 7][..]), ([3, 4], &[5, 6, 7])] {
        dead.into_iter().for_each(|node| cluster.kill(node));
        wait_for_voters(&mut cluster, expected);
    }
    for survivors in [&[5, 6, 7][..], &[5, 6]] {
        kill_at_once(&mut cluster, &[5, 6, 7]);
        survivors.iter().for_each(|node| cluster.spawn(*node));
        survivors.iter().for_each(|node| _ = cluster.wait_responding(*node, FORMATION_TIMEOUT));
    }
    cluster
        .wait("the records are served", FORMATION_TIMEOUT, |cluster| cluster.agreed_leaders("t").is_some());
    assert_eq!(cluster.readable("t"), 10);
}
