//! Tests consumer, share and streams groups with real clients. The Java clients and Kafka's tools run against
//! one node. Two more tests run against three nodes that are restarted meanwhile: a migration between the
//! group protocols, and groups whose members are a mix of Java, librdkafka and franz-go.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_net::codec::modern::{ModernRequest, ModernResponse};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::groups::{SHARE_RESET_EARLIEST, describe_request};
use chronik_tests::process::{Process, poll_until};
use chronik_tests::program::{go, java, python, run, run_scenario};
use chronik_tests::subject::BrokerUnderTest;
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{alter_group, create_replicated};
use chronik_tests::{lock, paths};

const CLIENTS: [&str; 3] = ["java", "librdkafka", "franz-go"];
const GROUPS: [&str; 2] = ["consumer", "share"];
const TIMEOUT: Duration = Duration::from_secs(90);

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn consumers_of_both_protocols() {
    run_scenario(Toolchain::Java, java, "consumer-groups");
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn consumers_migrate_from_classic_and_back_with_a_coordinator_kill_after_each_step() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let options = Options::default().with_short_group_intervals().kafka("offsets.topic.num.partitions", "1");
    let mut cluster = Cluster::start_with("groups-migration", options.without_leader_rebalance());
    let (kill_request_file, mut command, mut kills) = (cluster.directory().join("kill"), java(), 0);
    command
        .args(["migration", &cluster.bootstrap()])
        .arg(&kill_request_file)
        .env("CHRONIK_TEST_REPLICAS", "3");
    std::thread::scope(|scope| {
        let program = scope.spawn(|| run("migration", &mut command));
        while !program.is_finished() {
            if kill_request_file.exists() {
                let coordinator = cluster.leader("__consumer_offsets", 0);
                cluster.kill(coordinator);
                cluster.restart(coordinator);
                cluster.wait_healthy(FORMATION_TIMEOUT);
                std::fs::remove_file(&kill_request_file)
                    .expect("the file that requests the kill can be removed");
                kills += 1;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    assert_eq!(kills, 6);
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn share_consumers() {
    run_scenario(Toolchain::Java, java, "share-groups");
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn streams() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let (subject, state) = (BrokerUnderTest::start("streams-groups"), paths::scratch("streams-state"));
    run("streams-groups", java().args(["streams-groups", &subject.address()]).arg(state.path()));
}

#[test]
#[ignore = "needs Java, Python and Go: run tests/run-ignored"]
fn three_clients_in_the_same_groups_keep_consuming_while_nodes_restart() {
    if ![Toolchain::Java, Toolchain::Python, Toolchain::Go]
        .iter()
        .all(|toolchain| toolchain.ensure_installed())
    {
        return;
    }
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with(
        "groups-rolling",
        Options::default().with_short_group_intervals().shards(&[2, 1, 2]),
    );
    create_replicated(&mut cluster.connect(1), "numbers", 6, &[]);
    cluster.wait_in_sync("numbers", FORMATION_TIMEOUT);
    alter_group(
        &mut cluster.connect(1),
        "share",
        &[SHARE_RESET_EARLIEST, ("share.record.lock.duration.ms", "5000")],
    );
    let start = |(name, mut program): (&str, std::process::Command)| {
        program.args(["members", &cluster.bootstrap(), "numbers"]);
        Process::start(name, &mut program, &cluster.directory().join(name)).expect("the program starts")
    };
    let _clients: Vec<Process> =
        CLIENTS.into_iter().zip([java(), python("members.py"), go()]).map(start).collect();
    let mut sent = 0;
    assert_all_consume(&mut cluster, &mut sent);
    let members = wait_for_stable_members(&cluster);
    for (id, is_killed) in [(1, false), (2, false), (3, false), (1, true), (2, true), (3, true)] {
        if is_killed {
            cluster.kill(id);
        } else {
            cluster.stop(id);
        }
        cluster.restart(id);
        cluster.wait_healthy(FORMATION_TIMEOUT);
        assert_all_consume(&mut cluster, &mut sent);
    }
    assert_eq!(
        wait_for_stable_members(&cluster),
        members,
        "the restarts must not change any member or member epoch"
    );
}

fn client_output(cluster: &Cluster, client: &str) -> String {
    std::fs::read_to_string(cluster.directory().join(client)).expect("the client's output can be read")
}

/// Returns the numbers that a client has consumed as a member of `group`.
fn consumed_numbers(cluster: &Cluster, client: &str, group: &str) -> Vec<i32> {
    client_output(cluster, client)
        .lines()
        .filter_map(|line| line.strip_prefix(group)?.trim().parse().ok())
        .collect()
}

/// Produces numbers until each client has received some in each group, then waits until both groups have
/// received all of them.
fn assert_all_consume(cluster: &mut Cluster, sent: &mut i32) {
    let first = *sent;
    let has_each_consumed = poll_until(TIMEOUT, || {
        cluster.produce("numbers", *sent % 6, &[&sent.to_string()]);
        *sent += 1;
        std::thread::sleep(Duration::from_millis(30));
        GROUPS.iter().all(|group| {
            CLIENTS
                .iter()
                .all(|client| consumed_numbers(cluster, client, group).iter().any(|number| *number >= first))
        })
    });
    let has_all = |group: &&str| {
        let numbers = CLIENTS.map(|client| consumed_numbers(cluster, client, group)).concat();
        (0..*sent).all(|number| numbers.contains(&number))
    };
    let is_ok = has_each_consumed && poll_until(TIMEOUT, || GROUPS.iter().all(has_all));
    assert!(
        is_ok,
        "the groups did not consume all of the numbers {first} to {sent}; the clients printed: {:#?}",
        CLIENTS.map(|client| client_output(cluster, client))
    );
}

/// Waits until the consumer group is stable, and returns its members with their epochs. All members use the
/// new protocol.
fn wait_for_stable_members(cluster: &Cluster) -> BTreeMap<String, i32> {
    let (request, mut members) =
        (ModernRequest::ConsumerGroupDescribe(describe_request("consumer")), BTreeMap::new());
    let mut describe_on = |id| {
        let ModernResponse::ConsumerGroupDescribe(all) = cluster.connect(id).call_group_api(&request) else {
            return false;
        };
        let new = all.groups[0].members.iter().filter(|member| member.member_type == 1);
        members = new.map(|member| (member.member_id.to_string(), member.member_epoch)).collect();
        members.len() == CLIENTS.len() && &*all.groups[0].state == "Stable"
    };
    assert!(
        poll_until(TIMEOUT, || cluster.ids().into_iter().any(&mut describe_on)),
        "the group is not stable"
    );
    members
}
