//! Corrupt segments and hung disks on running nodes, as `topic scrub`, `cluster health` and `/health` show them, and `ping`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use chronik_tests::broker::{self, Broker, server_binary};
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::records::batch;
use chronik_tests::{http, lock};

/// Returns the exit code and all output of a command.
fn run_command(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn assert_fails(cluster: &Cluster, arguments: &str, expected: &str) {
    let (code, text) = run_command(
        Command::new(server_binary()).args(arguments.split(' ')).args(["-b", &cluster.address(1)]),
    );
    assert!(code == Some(1) && text.contains(expected), "{arguments}: {code:?}: {text}");
}

fn segment(cluster: &Cluster, node: i32, base_offset: i32) -> PathBuf {
    cluster.data_dir(node).join(format!("data/orders-0/{base_offset:020}.log"))
}

fn flip_bit(path: &Path) {
    let (file, mut byte) = (fs::File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, 1_000).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 1_000).unwrap();
}

#[test]
fn scrub_finds_corruption_and_one_intact_copy_repairs_it() {
    let _machine = lock::machine_shared();
    let mut cluster =
        Cluster::start_with("scrub", Options::default().kafka("log.scrub.bytes.per.second", "0"));
    cluster.allow_in_log("reading a segment failed");
    cluster.run_command("topic create orders --partitions 1 --config segment.bytes=1048576");
    // Each record fills a segment.
    let value = "x".repeat(600_000);
    (0..5).for_each(|_| drop(cluster.produce("orders", 0, &[&value])));
    cluster.wait("the records are in the files", FORMATION_TIMEOUT, |cluster| {
        (1..=3).all(|node| segment(cluster, node, 4).exists())
            && cluster.run_command("topic scrub orders").contains("is intact: verified 8.")
    });
    let intact = [0, 1, 2, 3].map(|offset| fs::read(segment(&cluster, 1, offset)).unwrap());

    flip_bit(&segment(&cluster, 1, 1));
    fs::remove_file(segment(&cluster, 2, 2)).unwrap();
    fs::write(segment(&cluster, 3, 3), "").unwrap();
    assert_fails(&cluster, "topic scrub orders", "has 3 problem(s)");
    cluster.wait_healthy(FORMATION_TIMEOUT);

    (1..=3).for_each(|node| flip_bit(&segment(&cluster, node, 0)));
    assert_fails(&cluster, "topic scrub orders", "node 2, orders-0: ");
    cluster.wait("the last copies are kept and reported", FORMATION_TIMEOUT, |cluster| {
        cluster.health(2).is_some_and(|health| health.body["conditions"][0]["name"] == "segment_unrepairable")
    });
    assert_fails(&cluster, "cluster health", "cannot be repaired: orders-0");
    flip_bit(&segment(&cluster, 3, 0));
    cluster.wait_healthy(FORMATION_TIMEOUT);

    for node in 1..=3 {
        assert!([0, 1, 2, 3].map(|offset| fs::read(segment(&cluster, node, offset)).unwrap()) == intact);
        assert_eq!(http::metric(&cluster.admin_address(node), "chronik_repaired_segments_total") as u64, 2);
    }
    cluster.kill(3);
    assert_fails(&cluster, "topic scrub orders", "node 3 was not verified");
    cluster.restart(3);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(
        cluster.run_command("consume orders --from beginning --until-end --format %o").lines().count(),
        5
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn no_record_is_lost_if_the_only_active_segment_is_removed() {
    assert_records_outlast_the_active_segment(false);
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn no_record_is_lost_if_the_only_active_segment_is_replaced_by_a_copy() {
    assert_records_outlast_the_active_segment(true);
}

fn assert_records_outlast_the_active_segment(is_replaced: bool) {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("unlinked", broker::Options::default().shards(1));
    let mut connection = broker.connect();
    connection.ensure_topic("orders");
    connection.produce("orders", 0, batch(&["before"])).unwrap();
    broker.wait_for_file("orders", 0, b"before");
    let path = broker.first_segment("orders", 0);
    let copy = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    if is_replaced {
        fs::write(&path, copy).unwrap();
    }
    connection.produce("orders", 0, batch(&["after"])).unwrap();
    // More than a WAL holds, so that the node must sync the segment.
    connection.ensure_topic("other");
    let value = "x".repeat(20_000);
    assert!((0..20_000).any(|_| connection.produce("other", 0, batch(&[&value])).is_err()));
    assert!(broker.wait_for_failed_start(FORMATION_TIMEOUT).1.contains("removed or replaced the file"));
    broker.restart();
    let arguments = ["consume", "orders", "--from", "beginning", "--until-end", "-b", &broker.address()];
    assert!(run_command(Command::new(server_binary()).args(arguments)).1.starts_with("before\nafter\n"));
}

#[test]
fn no_record_is_acknowledged_into_a_wal_that_was_replaced_by_a_copy() {
    let _machine = lock::machine_shared();
    let mut broker = Broker::start_with("replaced-wal", broker::Options::default().shards(1));
    let mut connection = broker.connect();
    connection.ensure_topic("orders");
    connection.produce("orders", 0, batch(&["before"])).unwrap();
    let script = "for file in wal/0/*.wal; do cp $file copy && mv copy $file; done";
    assert_eq!(
        run_command(Command::new("sh").args(["-c", script]).current_dir(broker.data_dir())).0,
        Some(0)
    );
    assert!(connection.produce("orders", 0, batch(&["after"])).is_err());
    assert!(broker.wait_for_failed_start(FORMATION_TIMEOUT).1.contains("removed or replaced the file"));
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_shard_that_hangs_in_its_write_cache_loses_its_clients_and_the_node_its_leaderships() {
    let _machine = lock::machine_shared();
    let Some(disk) = LoopDisk::mount(2_048) else { return };
    let options = Options::default().shards(&[2, 1, 1]).data_dir(1, &disk.path().join("data"));
    let mut cluster = Cluster::start_with("frozen-cache", options);
    cluster.allow_in_log("a disk operation does not complete");
    cluster.run_command("topic create orders --partitions 6 --config write.caching=true");
    let partitions_led_by_node_1 = |cluster: &Cluster, node| {
        let leaders = cluster.view(node)?.leaders("orders")?;
        Some(Vec::from_iter(leaders.into_iter().filter(|(_, leader)| *leader == 1).map(|(index, _)| index)))
    };
    cluster.wait("the node leads and has its caches", FORMATION_TIMEOUT, |cluster| {
        (0..2).all(|shard| cluster.data_dir(1).join(format!("wal/{shard}/write-cache.used")).exists())
            && partitions_led_by_node_1(cluster, 1).is_some_and(|led| led.len() == 2)
    });
    (0..6).for_each(|partition| drop(cluster.produce("orders", partition, &["before"])));
    let (led, mut connection) = (partitions_led_by_node_1(&cluster, 1).unwrap(), cluster.connect(1));

    let frozen = disk.freeze();
    for partition in led {
        connection.send_produce("orders", partition, batch(&["unacknowledged"])).unwrap();
    }
    assert!(connection.closes_within(Duration::from_secs(15)));
    // The other shard notices the fault only when it writes.
    for partition in 0..6 {
        for node in 2..=3 {
            cluster.connect(node).produce("orders", partition, batch(&["during"])).unwrap();
        }
    }
    cluster.wait("the other nodes lead", FORMATION_TIMEOUT, |cluster| {
        partitions_led_by_node_1(cluster, 2) == Some(Vec::new())
    });
    drop(frozen);
    cluster.wait_healthy(FORMATION_TIMEOUT);
    assert_eq!(
        cluster.run_command("consume orders --from beginning --until-end").matches("before").count(),
        6
    );
}

#[test]
fn ping_succeeds_only_while_the_selected_node_accepts_clients() {
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::prepare("ping", Options::default());
    let ping = |cluster: &Cluster| {
        let variables = [("CHRONIK_ADMIN", cluster.admin_address(1)), ("CHRONIK_KAFKA", cluster.address(1))];
        run_command(Command::new(server_binary()).arg("ping").envs(variables)).0
    };
    cluster.spawn(1);
    cluster.wait("the node waits for its peers", FORMATION_TIMEOUT, |cluster| cluster.health(1).is_some());
    assert_eq!(ping(&cluster), Some(1));
    cluster.spawn(2);
    cluster.spawn(3);
    cluster.wait_formed(FORMATION_TIMEOUT);
    cluster.wait("ping succeeds", FORMATION_TIMEOUT, |cluster| ping(cluster) == Some(0));
    cluster.pause(1);
    assert_eq!(ping(&cluster), Some(1));
    cluster.kill(1);
    assert_eq!(ping(&cluster), Some(1), "another node on this machine does not count");
}
