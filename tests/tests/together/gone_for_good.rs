//! Runs the commands of `core/docs/gone-for-good.md` on five nodes, and the unclean election of Kafka's tools.

use std::process::Command;

use chronik_net::codec::ApiKey;
use chronik_tests::broker::server_binary;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::documents::Page;
use chronik_tests::process::eventually;
use chronik_tests::store::{TIERED_TOPIC_CONFIGS, wait_until_remote};
use chronik_tests::topics::str_bytes;
use chronik_tests::transactions::{committed_offset, find_coordinator};
use chronik_tests::{lock, paths, program};
use kafka_protocol::messages::elect_leaders_request::TopicPartitions;
use kafka_protocol::messages::{
    ElectLeadersRequest, ElectLeadersResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    InitProducerIdRequest, InitProducerIdResponse, UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use serde_json::Value;

/// Returns the arguments of the commands in one section of the page.
fn commands_of(section: &str) -> Vec<String> {
    let mut page = Page::load("core/docs/gone-for-good.md");
    let (_, rest) = page.text.split_once(&format!("\n## {section}\n")).expect("the section exists");
    page.text = rest.split("\n## ").next().unwrap().to_owned();
    page.commands()
        .concat()
        .iter()
        .map(|line| line.trim_start_matches("chronik-server ").to_owned())
        .collect()
}

/// Starts a cluster in which `orders` has 30 records, and `orders-0` has two replicas in the rack of nodes 4 and 5.
fn start(name: &str) -> Cluster {
    let options = Options::five_nodes().kafka("offsets.topic.num.partitions", "5");
    let mut cluster = Cluster::start_with(name, options.kafka("transaction.state.log.num.partitions", "5"));
    cluster.create_on_nodes("orders", &[&[4, 5, 3], &[1, 2, 4], &[1, 2, 5]], &[]);
    (0..3).for_each(|partition| cluster.fill("orders", partition, 10, 100));
    (0..2).for_each(|key_type| find_coordinator(&mut cluster.connect(1), key_type, "first"));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster
}

fn lose(cluster: &mut Cluster, nodes: &[i32]) {
    for node in nodes {
        cluster.kill(*node);
        cluster.wipe(*node);
    }
}

fn wait_offline(cluster: &mut Cluster) {
    cluster.wait("the nodes are down, and the partition offline", FORMATION_TIMEOUT, |cluster| {
        let status = cluster.try_command("cluster status").1;
        status.matches(" down").count() == 2 && !status.contains(" 0 offline")
    });
}

/// The names cover every partition of both internal topics.
fn assert_everyone_has_a_coordinator(cluster: &mut Cluster) {
    for (key_type, name) in
        [0, 1].into_iter().flat_map(|kind| ["a", "b", "c", "d", "e"].map(|name| (kind, name)))
    {
        cluster.wait(&format!("{name} has a coordinator of type {key_type}"), FORMATION_TIMEOUT, |cluster| {
            let request = FindCoordinatorRequest::default().with_key_type(key_type).with_key(str_bytes(name));
            let found: FindCoordinatorResponse =
                cluster.connect(1).request(ApiKey::FindCoordinator, 3, &request).unwrap();
            if found.error_code != 0 {
                return false;
            }
            let mut connection = cluster.connect(found.node_id.0);
            if key_type == 0 {
                return committed_offset(&mut connection, name, "orders", false).0 == 0;
            }
            let request = InitProducerIdRequest::default()
                .with_transactional_id(Some(str_bytes(name).into()))
                .with_transaction_timeout_ms(60_000);
            let response: InitProducerIdResponse =
                connection.request(ApiKey::InitProducerId, 2, &request).unwrap();
            response.error_code == 0
        });
    }
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_rack_is_gone_and_its_nodes_are_replaced_or_removed() {
    let _machine = lock::machine_shared();
    let mut cluster = start("rack-gone");
    cluster.create_on_nodes("cache", &[&[4]], &[]);
    cluster.fill("cache", 0, 10, 100);
    lose(&mut cluster, &[4, 5]);
    wait_offline(&mut cluster);
    let [status, health] = &commands_of("See what is affected")[..] else { panic!("two commands") };
    assert!(cluster.run_command(status).contains(" offline"));
    assert!(matches!(cluster.try_command(health), (Some(1), problems) if problems.contains("orders-0")));

    for (flags, code, expected) in [
        ("--dead-nodes 4,5", 1, "--accept-loss"),
        ("--dead-nodes 4 --topic orders --accept-loss", 1, "node 5 is down and has a replica"),
        ("--dead-nodes 3,4,5 --accept-loss", 1, "node 3 is up"),
        ("--dead-nodes 9 --accept-loss", 1, "no node 9"),
        ("--topic cache --accept-loss", 1, "node 4 is down and has a replica"),
        ("--topic nope --accept-loss", 1, "does not exist"),
        ("--topic orders --partition 1,2 --accept-loss", 0, "nothing to recover"),
    ] {
        let (found, text) = cluster.try_command(&format!("cluster recover-partitions {flags}"));
        assert!(found == Some(code) && text.contains(expected), "{flags}: {found:?}: {text}");
    }
    let [dry_run, recover] = &commands_of("Recover the offline partitions")[..] else {
        panic!("two commands")
    };
    let text = cluster.run_command(dry_run);
    assert!(text.contains("from offset 10 on") && text.contains("ALL RECORDS"), "{text}");
    let plan: Value = serde_json::from_str(&cluster.run_command(&format!("{dry_run} --json"))).unwrap();
    let orders = plan["partitions"].as_array().unwrap().iter().find(|row| row["topic"] == "orders").unwrap();
    assert!(plan["recovered"] == 0 && orders["node"] == 3 && orders["end_offset"] == 10, "{plan}");
    cluster.run_command(recover);
    assert_eq!((cluster.readable("orders"), cluster.readable("cache")), (30, 0));
    assert!(cluster.run_command(recover).contains("nothing to recover"));

    cluster.restart(4);
    commands_of("Replace or remove the nodes").iter().for_each(|command| _ = cluster.run_command(command));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_everyone_has_a_coordinator(&mut cluster);
    (1..=4).for_each(|node| cluster.kill(node));
    (1..=4).for_each(|node| cluster.spawn(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!((cluster.produce("orders", 0, &["new"]).1, cluster.replicas("orders", 0).len()), (10, 3));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_replicas_of_an_unregistered_node_are_replaced() {
    let _machine = lock::machine_shared();
    let mut cluster = start("unregistered-drain");
    lose(&mut cluster, &[5]);
    let request = UnregisterBrokerRequest::default().with_broker_id(5.into());
    cluster.wait("node 5 is unregistered", FORMATION_TIMEOUT, |cluster| {
        let _: UnregisterBrokerResponse =
            cluster.connect(1).request(ApiKey::UnregisterBroker, 0, &request).unwrap();
        cluster.try_command("cluster status").1.contains("nodes 4 ")
    });
    assert!(cluster.run_command("cluster drain 5").contains("already unregistered"));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    for partition in 0..3 {
        let replicas = cluster.replicas("orders", partition);
        assert!(replicas.len() == 3 && !replicas.contains(&5), "{replicas:?}");
    }
    assert_eq!(cluster.readable("orders"), 30);
    assert!(matches!(cluster.try_command("cluster drain 5"), (Some(1), text) if text.contains("no node 5")));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_chosen_partition_is_recovered_and_its_old_replicas_may_return() {
    let _machine = lock::machine_shared();
    let mut cluster = start("chosen-partitions");
    [4, 5].into_iter().for_each(|node| cluster.kill(node));
    wait_offline(&mut cluster);
    let [recover] = &commands_of("Recover chosen partitions")[..] else { panic!("one command") };
    assert!(cluster.run_command(recover).contains("recovered 1 partition(s)"));
    cluster.wait("the partition has three replicas", FORMATION_TIMEOUT, |cluster| {
        cluster.replicas("orders", 0) == [1, 2, 3]
    });
    cluster.fill("orders", 0, 10, 100);
    [4, 5].into_iter().for_each(|node| cluster.spawn(node));
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("orders"), 40);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_partition_that_only_the_store_has_starts_empty_once_its_objects_are_discarded() {
    let _machine = lock::machine_shared();
    let bucket = paths::scratch("discarded-bucket");
    let mut options = Options::five_nodes().kafka("log.retention.check.interval.ms", "200");
    options.settings.push(format!("store.url = {:?}\nstore.upload_interval_ms = 300", bucket.path()));
    let mut cluster = Cluster::start_with("discarded-objects", options);
    cluster.create_on_nodes("t", &[&[4], &[1]], &TIERED_TOPIC_CONFIGS);
    for (partition, node) in [(0, 4), (1, 1)] {
        cluster.fill("t", partition, 5, 10);
        wait_until_remote(&mut cluster.connect(node), "t", partition);
    }
    lose(&mut cluster, &[4, 5]);
    let [discard] = &commands_of("Records in the object store")[..] else { panic!("one command") };
    cluster.wait("the partition keeps its objects", FORMATION_TIMEOUT, |cluster| {
        cluster.try_command(discard.trim_end_matches(" --discard-objects")).1.contains("t-0 stays offline")
    });
    assert!(cluster.run_command(discard).contains("ALL RECORDS"));
    cluster.fill("t", 0, 2, 10);
    let node = cluster.replicas("t", 0)[0];
    wait_until_remote(&mut cluster.connect(node), "t", 0);
    assert_eq!(cluster.readable("t"), 7);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_unclean_election_recovers_only_partitions_without_a_majority() {
    let _machine = lock::machine_shared();
    let mut cluster = start("unclean");
    lose(&mut cluster, &[4, 5]);
    wait_offline(&mut cluster);
    [4, 5].into_iter().for_each(|node| cluster.spawn(node));
    let orders =
        TopicPartitions::default().with_topic(str_bytes("orders").into()).with_partitions(vec![0, 1]);
    let elect = |topics| {
        let request = ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(topics);
        let response: ElectLeadersResponse =
            cluster.connect(2).request(ApiKey::ElectLeaders, 2, &request).unwrap();
        let rows = response.replica_election_results.into_iter().flat_map(|topic| topic.partition_result);
        Vec::from_iter(rows.map(|row| row.error_code))
    };
    // The controller returns REQUEST_TIMED_OUT, and changes nothing, if node 4 or 5 registers during the request.
    let mut codes = Vec::new();
    eventually("the election of two partitions is decided", FORMATION_TIMEOUT, || {
        codes = elect(Some(vec![orders.clone()]));
        codes != [7, 7]
    });
    assert_eq!(codes, [0, 84]);
    // ELIGIBLE_LEADERS_NOT_AVAILABLE lasts until the recovered replica and the other partitions have their leaders.
    eventually("every partition has a leader", FORMATION_TIMEOUT, || {
        let codes = elect(None);
        assert!(codes.iter().all(|code| [0, 7, 83].contains(code)), "{codes:?}");
        codes.iter().all(|code| *code == 0)
    });
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("orders"), 30);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_output_of_an_unconfirmed_recovery_shows_which_node_is_behind() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("compared-nodes", Options::five_nodes());
    cluster.create_on_nodes("orders", &[&[3, 4, 5]], &[]);
    cluster.fill("orders", 0, 10, 100);
    cluster.reassign("orders", &[3, 1, 4]);
    cluster.wait("the move is complete", FORMATION_TIMEOUT, |cluster| {
        cluster.replicas("orders", 0) == [1, 3, 4]
    });
    cluster.wait_healthy(FORMATION_TIMEOUT);
    cluster.stop(4);
    cluster.fill("orders", 0, 20, 100);
    [1, 2, 3, 5].into_iter().for_each(|node| cluster.kill(node));

    let [complete, behind] = [1, 4].map(|node| {
        let mut command = Command::new(server_binary());
        command.args(["cluster", "recover", "--unsafe", "--data-dir"]).arg(cluster.data_dir(node));
        let text = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(text.contains("nothing was changed") && !text.contains("NOT IN SYNC"), "{text}");
        let end = text.lines().find_map(|line| line.strip_prefix("orders-0: leader epoch ")).expect(&text);
        let (epoch, offset) = end.split_once(", topic id ").unwrap().0.split_once(", offsets 0..").unwrap();
        [epoch, offset].map(|number| number.parse::<u64>().unwrap())
    });
    assert!(complete > behind && complete[1] >= 30 && behind[1] < 30, "{complete:?} and {behind:?}");
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn one_node_continues_alone_with_every_coordinator() {
    let _machine = lock::machine_shared();
    let mut cluster = start("majority-gone");
    lose(&mut cluster, &[2, 3, 4, 5]);
    cluster.stop(1);
    let [recover, revive, replicate] = &commands_of("A majority of the nodes is gone")[..] else {
        panic!("three commands")
    };
    let recover = recover.replace("/var/lib/chronik", cluster.data_dir(1).to_str().unwrap());
    program::run("cluster recover", Command::new(server_binary()).args(recover.split(' ')).arg("--yes"));
    cluster.restart(1);
    assert_everyone_has_a_coordinator(&mut cluster);
    assert!(cluster.run_command(revive).contains("recovered 1 partition(s)"));
    assert_eq!(cluster.readable("orders"), 20);

    for node in [2, 3] {
        cluster.restart(node);
        cluster.run_command(&format!("cluster add {node}"));
    }
    cluster.run_command(replicate);
    cluster.wait("every partition has three replicas", FORMATION_TIMEOUT, |cluster| {
        let mut partitions =
            [("orders", 0), ("orders", 1), ("orders", 2), ("__consumer_offsets", 0)].into_iter();
        partitions.all(|(topic, partition)| cluster.replicas(topic, partition).len() == 3)
    });
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(cluster.readable("orders"), 20);
}
