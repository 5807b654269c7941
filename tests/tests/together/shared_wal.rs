//! Small requests to many shards share their syncs, and their records survive whatever happens to the shared WAL.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use chronik_net::codec::{ErrorCode, ProduceRequest};
use chronik_tests::broker::{Broker, server_binary};
use chronik_tests::process::eventually;
use chronik_tests::records::{batch, read_all};
use chronik_tests::topics::{alter_resource, create};
use chronik_tests::wire::{Connection, produce_request};
use chronik_tests::{bench_run, http, lock, paths, report, stored};

const SHARDS: u16 = 8;
const PARTITIONS: i32 = 16;
const BROKER_RESOURCE: i8 = 4;
const FIXTURE_COMMIT: &str = "81ad1fd";
const FIXTURE_RECORD_COUNT: usize = 192;
const TIMEOUT: Duration = Duration::from_secs(60);
const SHARED_WRITES: &str = "chronik_shared_wal_writes_total";

/// A node, and the number of records that each partition of `t` has acknowledged.
struct Node {
    broker: Broker,
    count: usize,
}

impl Node {
    fn start(name: &str) -> Self {
        let broker = Broker::start_with(name, stored::options().shards(SHARDS));
        create(&mut broker.connect(), "t", PARTITIONS, &[]);
        Self { broker, count: 0 }
    }

    fn metric(&self, name: &str) -> f64 {
        http::metric(&self.broker.admin_address(), name)
    }

    fn shared_file(&self) -> PathBuf {
        self.broker.data_dir().join("wal/shared")
    }

    /// Returns a request with the next record for every partition.
    fn request(&self) -> ProduceRequest {
        let of_partition =
            |partition| produce_request("t", partition, batch(&[format!("record {}", self.count)]), -1);
        let mut request = of_partition(0);
        request.topics[0].partitions = (0..PARTITIONS)
            .flat_map(|partition| of_partition(partition).topics.remove(0).partitions)
            .collect();
        request
    }

    /// Sends requests one at a time.
    fn produce(&mut self, requests: usize) {
        let mut connection = self.broker.connect();
        for _ in 0..requests {
            let response = connection.produce_all(self.request()).unwrap();
            assert!(response.topics[0].partitions.iter().all(|partition| partition.error == ErrorCode::None));
            self.count += 1;
            // A shard whose writes follow each other at once does not share them.
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Produces until the newest writes of most shards are shared.
    fn produce_until_shared(&mut self) {
        eventually("the shards share their writes", TIMEOUT, || {
            self.produce(30);
            let before = self.metric(SHARED_WRITES);
            self.produce(2);
            self.metric(SHARED_WRITES) - before > f64::from(SHARDS)
        });
    }

    /// Kills the node while the shared WAL has the only copy of an acknowledged record.
    fn kill_with_shared_records(&mut self) {
        eventually("a record is only in the shared WAL", TIMEOUT, || {
            self.produce_until_shared();
            self.broker.kill();
            let newest = format!("record {}", self.count - 1);
            let is_only_shared = !self.dump("wal/0").contains(&newest) && self.dump("wal").contains(&newest);
            if !is_only_shared {
                self.restart_and_check();
            }
            is_only_shared
        });
    }

    fn dump(&self, path: &str) -> String {
        let mut command = std::process::Command::new(server_binary());
        let output = command
            .args(["log", "dump", "--records"])
            .arg(self.broker.data_dir().join(path))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn restart_and_check(&mut self) {
        self.broker.restart();
        self.check();
    }

    fn check(&self) {
        let mut connection = self.broker.connect();
        for partition in 0..PARTITIONS {
            let has_all = |connection: &mut Connection| {
                read_all(connection, "t", partition).is_ok_and(|all| all.len() == self.count)
            };
            eventually("the partition has every acknowledged record", TIMEOUT, || has_all(&mut connection));
        }
    }
}

#[test]
fn a_request_needs_few_syncs_until_sharing_is_turned_off_and_a_clean_stop_leaves_no_file() {
    let _machine = lock::machine_shared();
    let mut node = Node::start("shared-syncs");
    node.produce_until_shared();
    assert!(node.metric(SHARED_WRITES) > node.metric("chronik_shared_wal_syncs_total"));
    alter_resource(&mut node.broker.connect(), BROKER_RESOURCE, "", &[("wal.shared.enable", "false")]);
    eventually("no write is shared", TIMEOUT, || {
        let before = node.metric(SHARED_WRITES);
        node.produce(20);
        node.metric(SHARED_WRITES) == before
    });
    node.broker.stop_cleanly();
    assert!(!node.shared_file().exists() && !node.dump("wal").contains("guard"));
    node.restart_and_check();
}

#[test]
fn pipelined_requests_are_coalesced_and_reach_a_consumer_in_order_until_that_is_turned_off() {
    let _machine = lock::machine_shared();
    let (node, directory) = (Node::start("shared-coalescing"), paths::scratch("shared-coalescing"));
    let count_pauses = |topic: &str| {
        let pauses = || node.metric("chronik_produce_coalescing_pauses_total");
        let (before, load) =
            (pauses(), "-m end-to-end -p 64 --key-pattern random --rate-limit 8000 -w 0s -d 3s --validate");
        let bench = bench_run::start(
            &node.broker.address(),
            &format!("-t {topic} {load} --client native --linger-ms 1 -c 2000"),
            &directory,
        );
        bench_run::wait_for_report(bench, &directory).assert_success();
        pauses() - before
    };
    assert!(count_pauses("on") > 0.0);
    alter_resource(&mut node.broker.connect(), BROKER_RESOURCE, "", &[("produce.coalescing.ms", "0")]);
    assert_eq!(count_pauses("off"), 0.0);
}

#[test]
fn a_killed_node_needs_the_shared_wal_and_recovers_from_it_with_any_number_of_shards() {
    let _machine = lock::machine_shared();
    let mut node = Node::start("shared-kill");
    node.kill_with_shared_records();
    let aside = node.broker.data_dir().with_extension("shared");
    fs::rename(node.shared_file(), &aside).unwrap();
    node.broker.spawn();
    let (status, log) = node.broker.wait_for_failed_start(TIMEOUT);
    assert!(
        status.code() == Some(1) && log.contains("wal/shared, which had its newest writes, is missing"),
        "{log}"
    );
    let mut corrupt = fs::read(&aside).unwrap();
    corrupt.chunks_mut(4_096).skip(1).for_each(|block| block[20] ^= 1);
    fs::write(node.shared_file(), corrupt).unwrap();
    assert!(node.dump("wal/shared").contains("is torn or corrupt"));
    fs::rename(&aside, node.shared_file()).unwrap();
    node.restart_and_check();
    node.kill_with_shared_records();
    node.broker.restart_with_shards(3);
    node.check();
}

#[test]
fn a_stored_directory_with_records_only_in_its_shared_wal_opens_intact() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-shared");
    let options =
        stored::options().shards(SHARDS).data_dir(&stored::unpack(FIXTURE_COMMIT, directory.path()));
    Node { broker: Broker::start_with("stored-shared", options), count: FIXTURE_RECORD_COUNT }.check();
}

#[test]
#[ignore = "regenerates the fixture"]
fn on_demand_writes_a_directory_with_records_only_in_its_shared_wal() {
    let mut node = Node::start("stored-shared");
    node.kill_with_shared_records();
    stored::archive(FIXTURE_COMMIT, &node.broker.data_dir());
    report(&format!("{} records", node.count));
}

#[test]
fn removing_the_file_of_a_running_node_loses_nothing() {
    let _machine = lock::machine_shared();
    let mut node = Node::start("shared-removed");
    node.produce_until_shared();
    fs::remove_file(node.shared_file()).unwrap();
    let guard = node.broker.data_dir().join(format!("wal/{}/4294967295.wal", SHARDS - 1));
    eventually("the node has given the file up", TIMEOUT, || {
        node.produce(5);
        !guard.exists()
    });
    node.broker.kill();
    node.restart_and_check();
}

#[test]
fn no_record_is_acknowledged_for_a_segment_that_was_replaced_by_a_copy() {
    let _machine = lock::machine_shared();
    let mut node = Node::start("shared-replaced");
    node.produce_until_shared();
    let mut connection = node.broker.connect();
    for file in fs::read_dir(node.broker.data_dir().join("wal/1")).unwrap() {
        let (path, copy) = (file.unwrap().path(), node.broker.data_dir().join("copy"));
        fs::copy(&path, &copy).and_then(|_| fs::rename(&copy, &path)).unwrap();
    }
    assert!(connection.produce_all(node.request()).is_err());
    assert!(node.broker.wait_for_failed_start(TIMEOUT).1.contains("removed or replaced the file"));
}
