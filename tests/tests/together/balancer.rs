//! The load balancer on real nodes, with a short window.

use std::process::Command;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use chronik_tests::broker::{bench_binary, server_binary};
use chronik_tests::cluster::{Cluster, Options};
use chronik_tests::documents::{Page, split_shell_words};
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::process::{Process, poll_until};
use chronik_tests::records::batch;
use chronik_tests::web::Browser;
use chronik_tests::workload::{self, Load};
use chronik_tests::{http, lock, program, stored};
use serde_json::Value;

use crate::mirror_topics::run_cli;

const TIMEOUT: Duration = Duration::from_secs(90);

fn options(shards: &[u16]) -> Options {
    let options = Options { consoles: true, ..Options::default() }.shards(shards);
    options.kafka("balancer.window.ms", "2000").kafka("offsets.topic.num.partitions", "3")
}

fn status(cluster: &Cluster) -> Value {
    run_cli(&cluster.bootstrap(), "cluster balancer --json").1.parse().unwrap_or_default()
}

#[track_caller]
fn wait(cluster: &Cluster, what: &str, mut condition: impl FnMut() -> bool) {
    let holds = poll_until(TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(150));
        condition()
    });
    assert!(holds, "{what}: {}", cluster.run_command("cluster balancer"));
}

/// Returns the numbers of a topic's replicas and leaders on a node.
fn counts(cluster: &Cluster, topic: &str, node: i32) -> (usize, usize) {
    let view = cluster.running_ids().into_iter().find_map(|id| cluster.view(id)).expect("a node responds");
    let partitions = || view.topics[topic].values();
    (
        partitions().filter(|one| one.replicas.contains(&node)).count(),
        partitions().filter(|one| one.leader == node).count(),
    )
}

/// Starts clients on the topic `hot`, whose leaders are all on node 1. The numbers of leaders stay even.
fn start_skewed_load(cluster: &Cluster) -> Load {
    cluster.run_command("topic create hot --partitions 6");
    cluster.run_command("topic create cold --partitions 12");
    for (topic, partition, node) in
        (0..6).flat_map(|at| [("hot", at, 1), ("cold", at, 2), ("cold", at + 6, 3)])
    {
        cluster.run_command(&format!("cluster move-leader {topic} {partition} {node}"));
    }
    let standard = workload::Options::standard(&cluster.bootstrap(), "hot", 6);
    Load::start(&workload::Options {
        producers: 1,
        readers: 1,
        members: 1,
        records_per_second: 100,
        value_bytes: 2_000,
        ..standard
    })
}

fn finish(cluster: &Cluster, load: Load) {
    load.finish(&Vec::from_iter(cluster.running_ids().into_iter().map(|node| cluster.address(node))))
        .assert_clean(50);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn the_command_does_what_the_status_suggests() {
    let _machine = lock::machine_shared();
    let cluster = Cluster::start_with("balancer-command", options(&[2, 2, 2]).without_leader_rebalance());
    let load = start_skewed_load(&cluster);
    wait(&cluster, "the status suggests moves", || {
        run_cli(&cluster.bootstrap(), "cluster status").1.contains("off the busiest shard")
    });
    let browser = Browser::from_log(|| cluster.log(2));
    browser.wait_for("/", "balancer is off");
    // On a busy machine, a leadership may have moved, and here it does not return by itself.
    wait(&cluster, "node 1 leads all hot partitions", || {
        let view = cluster.view(1).expect("node 1 responds");
        for (partition, one) in view.topics["hot"].iter().filter(|(_, one)| one.leader != 1) {
            assert_eq!(one.replicas[0], 1, "the balancer is off, but has moved hot-{partition}");
            cluster.run_command(&format!("cluster move-leader hot {partition} 1"));
        }
        counts(&cluster, "hot", 1).1 == 6
    });
    let move_count =
        |node| http::metric(&cluster.admin_address(node), "chronik_balancer_moves_total{reason=\"load\"");
    assert!((1..=3).all(|node| move_count(node) == 0.0), "the balancer is off, but has moved a leadership");
    wait(&cluster, "the plan takes load off the busiest shard", || {
        let output = cluster.run_command("cluster rebalance --by load --dry-run --json");
        let plan: Value = output.parse().unwrap();
        assert!(plan["bytes"] == 0 && counts(&cluster, "hot", 1).1 == 6, "{plan}");
        let busiest = &plan["nodes"][0]["busiest_shard"];
        busiest[1].as_u64() < busiest[0].as_u64()
    });
    let (dry_run, mut page) = ("cluster rebalance --by load --dry-run", Page::load("core/docs/balancer.md"));
    wait(&cluster, "the plan is that of the page", || {
        page.shows_output(dry_run, &cluster.run_command(dry_run))
    });
    for (config, text) in
        [("disk.percent=200", "95"), ("excluded.topics=a|b", "prefixes"), ("enabled=true", "balancer.enable")]
    {
        let (code, error) =
            run_cli(&cluster.bootstrap(), &format!("cluster balancer on --config balancer.{config}"));
        assert!(code == 1 && error.contains(text) && status(&cluster)["enabled"] == false, "{error}");
    }
    for line in Page::load("core/docs/balancer.md").commands().concat() {
        program::run(
            &line,
            Command::new(server_binary())
                .args(&split_shell_words(&line)[1..])
                .args(["-b", &cluster.bootstrap()]),
        );
    }
    wait(&cluster, "node 1 leads fewer hot partitions", || counts(&cluster, "hot", 1).1 < 6);
    browser.wait_for("/balancer", "takes load off node 1");
    wait(&cluster, "the move is counted", || (1..=3).any(|node| move_count(node) > 0.0));
    finish(&cluster, load);
}

/// Starts three nodes, and a fourth to which the balancer copies a partition of `t` for minutes.
fn start_slow_copy(name: &str) -> Cluster {
    let options = options(&[1, 2, 1]);
    let mut cluster = Cluster::start_with(name, options.clone());
    cluster.run_command("topic create t --partitions 2 --config retention.ms=-1");
    (0..24).for_each(|index| _ = cluster.produce("t", index % 2, &[&"x".repeat(900_000)]));
    cluster.run_command("cluster balancer on --config balancer.move.bytes.per.second=65536");
    cluster.add_node(&options);
    wait(&cluster, "a copy starts", || is_copying(&cluster) && counts(&cluster, "t", 4).0 > 0);
    cluster
}

fn large_copy(cluster: &Cluster) -> Option<Value> {
    status(cluster)["running"]
        .as_array()?
        .iter()
        .find(|one| one["bytes"].as_u64() > Some(10_000_000))
        .cloned()
}

fn is_copying(cluster: &Cluster) -> bool {
    large_copy(cluster).is_some()
}

/// A version that stores the marks of the balancer's moves.
const FIXTURE_COMMIT: &str = "e279eca";

#[test]
#[ignore = "regenerates the fixture; needed only for a new storage format"]
fn on_demand_writes_the_fixture() {
    stored::save_cluster_fixture(FIXTURE_COMMIT, start_slow_copy("balancer-fixture"));
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn a_move_stored_by_an_earlier_version_is_still_the_balancers() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::prepare("balancer-stored", options(&[1, 2, 1, 1]));
    let _ = stored::unpack(FIXTURE_COMMIT, cluster.directory());
    cluster.start_all();
    wait(&cluster, "the copy continues", || is_copying(&cluster) && counts(&cluster, "t", 4).0 > 0);
    cluster.run_command("cluster balancer off");
    wait(&cluster, "it is cancelled", || counts(&cluster, "t", 4).0 == 0);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn commands_wait_for_a_running_copy() {
    let _machine = lock::machine_shared();
    let cluster = start_slow_copy("balancer-commands");
    let mut copy = None;
    wait(&cluster, "the status has the copy", || {
        copy = large_copy(&cluster);
        copy.is_some()
    });
    let (bootstrap, copy) = (cluster.bootstrap(), copy.unwrap());
    let [from, to] = ["from", "to"].map(|field| copy[field].as_array().unwrap());
    let leaving = from.iter().find(|node| !to.contains(node)).unwrap();
    for command in [format!("move-leader t {} {}", copy["partition"], to[1]), format!("drain {leaving}")] {
        // The drain first moves the node's other replicas.
        wait(&cluster, &command, || {
            let (code, text) = run_cli(&bootstrap, &format!("cluster {command} --timeout 1"));
            assert_eq!(code, 1, "{text}");
            text.contains("reassignments are still running")
                || text.contains("0 of 1 partition(s) moved, 1 in progress")
        });
    }
    assert!(is_copying(&cluster) && cluster.run_command("cluster status").contains("up, draining"));
    let log = cluster.directory().join("rebalance.log");
    let mut rebalance = Command::new(server_binary());
    rebalance.args(["cluster", "rebalance", "--by", "load", "-b", &bootstrap]);
    let _rebalance = Process::start("rebalance", &mut rebalance, &log).unwrap();
    let has_printed = |text| std::fs::read_to_string(&log).unwrap().contains(text);
    wait(&cluster, "the rebalance waits", || has_printed("earlier move"));
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.run_command(&format!("cluster drain {leaving}")));
        cluster.run_command("cluster balancer off");
    });
    wait(&cluster, "the rebalance ends", || has_printed("stopped by"));
    wait(&cluster, "the node is empty", || counts(&cluster, "t", leaving.as_i64().unwrap() as i32).0 == 0);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn an_operators_throttle_does_not_slow_the_balancers_copies() {
    let _machine = lock::machine_shared();
    let options = options(&[1, 1, 1]).kafka("leader.replication.throttled.rate", "1000");
    let mut cluster = Cluster::start_with("balancer-throttle", options.clone());
    cluster.run_command("topic create slow --partitions 3 --config leader.replication.throttled.replicas=*");
    cluster.run_command("topic create t --partitions 9");
    for (topic, partitions, bytes) in [("slow", 3, 900_000), ("t", 9, 300_000)] {
        (0..6 * partitions)
            .for_each(|index| _ = cluster.produce(topic, index % partitions, &[&"x".repeat(bytes)]));
    }
    cluster.add_node(&options);
    let log = cluster.directory().join("alter.log");
    let mut alter = Command::new(server_binary());
    alter.args(["topic", "alter", "slow", "--replicas", "4", "-b", &cluster.bootstrap()]);
    wait(&cluster, "the new node is up", || {
        (1..=4).all(|node| cluster.view(node).is_some_and(|view| view.brokers.len() == 4))
    });
    let _alter = Process::start("alter", &mut alter, &log).unwrap();
    wait(&cluster, "the throttled copies start", || counts(&cluster, "slow", 4).0 == 3);
    cluster.run_command("cluster balancer on --config balancer.excluded.topics=__*");
    wait(&cluster, "a copy completes", || {
        counts(&cluster, "t", 4).0 > 0
            && (1..=3).map(|node| counts(&cluster, "t", node).0).sum::<usize>() < 27
    });
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn copies_are_throttled_outlast_their_controller_and_stop_when_it_is_turned_off() {
    let _machine = lock::machine_shared();
    let mut cluster = start_slow_copy("balancer-off");
    let controller = cluster.view(1).unwrap().controller;
    cluster.stop(controller);
    cluster.restart(controller);
    wait(&cluster, "the next controller adopts it", || is_copying(&cluster));
    cluster.run_command("cluster balancer off");
    wait(&cluster, "it is cancelled", || counts(&cluster, "t", 4).0 == 0);
    cluster.run_command("cluster balancer on --config balancer.move.bytes.per.second=");
    wait(&cluster, "it completes", || {
        counts(&cluster, "t", 4).0 > 0
            && (1..=4).map(|node| counts(&cluster, "t", node).0).sum::<usize>() == 6
    });
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn four_nodes_balance_themselves_through_growth_a_small_disk_and_a_lost_node() {
    const DISK_MIB: u64 = 256;
    let _machine = lock::machine_shared();
    let Some(disk) = LoopDisk::mount(DISK_MIB) else { return };
    let options =
        options(&[1, 1, 1]).data_dir(3, &disk.path().join("data")).kafka("log.segment.delete.delay.ms", "0");
    let mut cluster = Cluster::start_with("balancer-automatic", options.clone());
    cluster.run_command("topic create bulk --partitions 4");
    let load = start_skewed_load(&cluster);
    cluster.run_command("cluster balancer on --config balancer.dead.node.ms=3000");
    wait(&cluster, "hot leaders spread", || {
        (1..=3).all(|node| (1..=3).contains(&counts(&cluster, "hot", node).1))
    });
    cluster.run_command("cluster balancer --config balancer.excluded.topics=bulk");
    cluster.add_node(&options);
    wait(&cluster, "the new node takes its share", || {
        let (hot, cold) = (counts(&cluster, "hot", 4), counts(&cluster, "cold", 4));
        hot.0 >= 2 && hot.0 + cold.0 >= 10 && status(&cluster)["progress"]["remaining"] == 0
    });

    // The small disk has a replica of each partition, and cannot hold them all.
    assert_eq!(counts(&cluster, "bulk", 3).0, 4);
    cluster.run_command("cluster balancer --config balancer.excluded.topics=");
    let (value, started_at) = (vec![7; 1_000_000], Instant::now());
    for index in 0..DISK_MIB as i32 {
        std::thread::sleep((Duration::from_millis(100) * index as u32).saturating_sub(started_at.elapsed()));
        assert!(poll_until(TIMEOUT, || {
            let leader = cluster.leader("bulk", index % 4);
            cluster
                .connect(leader)
                .produce("bulk", index % 4, batch(&[&value]))
                .is_ok_and(|response| response.error == ErrorCode::None)
        }));
        assert!(
            !http::get(&cluster.admin_address(3), "/health").unwrap().1.contains("disk_full"),
            "after {index} MB"
        );
    }
    assert!(
        counts(&cluster, "bulk", 3).0 < 4
            && (1..=4).any(|node| cluster.log(node).contains("the disk of node 3 is filling up"))
    );
    cluster.run_command("topic delete bulk");

    let lost = cluster.view(1).unwrap().controller;
    cluster.kill(lost);
    wait(&cluster, "its replicas are rebuilt", || {
        ["hot", "cold", "__consumer_offsets"].iter().all(|topic| counts(&cluster, topic, lost).0 == 0)
    });
    cluster.wait_in_sync("hot", TIMEOUT);
    cluster.restart(lost);
    wait(&cluster, "it takes a share again", || {
        counts(&cluster, "hot", lost).0 + counts(&cluster, "cold", lost).0 > 0
    });
    cluster.run_command("cluster balancer off");
    finish(&cluster, load);
}

/// Needs an optimised server in `CHRONIK_SERVER`.
#[test]
#[ignore = "measures: run it by name"]
fn on_demand_produce_latency_during_moves() {
    let _machine = lock::machine_exclusive();
    for (rate, backoff_ms) in [(500, 1), (2_000, 1), (2_000, 100)] {
        measure_moves(&format!("--rate-limit {rate} -X retry.backoff.ms={backoff_ms}"));
    }
}

fn measure_moves(producer: &str) {
    let options = options(&[1, 1, 1]);
    let mut cluster = Cluster::start_with("balancer-latency", options.clone());
    let (bootstrap, file) = (cluster.bootstrap(), cluster.directory().join("result.json"));
    let bench = |arguments: &str| {
        let mut command = Command::new(bench_binary());
        command
            .args(["-b", &bootstrap, "-t", "t", "-s", "1024", "--json-output"])
            .arg(&file)
            .args(arguments.split(' '));
        assert!(command.output().unwrap().status.success());
        std::fs::read_to_string(&file).unwrap().parse::<Value>().unwrap()
    };
    cluster.run_command("topic create t --partitions 12");
    bench("-c 2000 -n 800000 -w 0s --client native --batch-size 16384");
    cluster.add_node(&options);
    let p99 = || bench(&format!("-c 1000 -d 10s -w 1s {producer}"))["latency"]["p99_ms"].clone();
    // The first run still overlaps with the writing of the backlog.
    let [_, before] = [p99(), p99()];
    let during = std::thread::scope(|scope| {
        let moves = scope.spawn(|| cluster.run_command("cluster rebalance --by load"));
        let during = p99();
        assert!(!moves.is_finished(), "the moves must outlast the measurement");
        during
    });
    chronik_tests::report(&format!(
        "{producer}: p99 of {before} ms before, {during} during and {} after the moves",
        p99()
    ));
}
