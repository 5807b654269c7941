//! A node stays within its memory and disk limits when idle, under load, and when all disks of a cluster are
//! full.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::BufMut;
use chronik_net::codec::{ApiKey, ErrorCode};
use chronik_tests::broker::{Broker, Options, server_binary};
use chronik_tests::cgroup::MemoryLimit;
use chronik_tests::cluster::{self, Cluster, FORMATION_TIMEOUT};
use chronik_tests::http::metric;
use chronik_tests::loopdisk::LoopDisk;
use chronik_tests::process::{Process, eventually, poll_until, set_open_files, status_kib};
use chronik_tests::program::run;
use chronik_tests::records::batch;
use chronik_tests::wire::Connection;
use chronik_tests::{bench_run, lock, paths, report};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};

const TIMEOUT: Duration = Duration::from_secs(60);
const RESPONSE_MEMORY_HITS: &str = "chronik_limit_hits_total{limit=\"response_memory\"";

fn used_mib(directory: &Path) -> u64 {
    // A file that is deleted meanwhile makes `du` fail, but it still prints the sum.
    let output = Command::new("du").arg("-sm").arg(directory).output().expect("du starts");
    String::from_utf8_lossy(&output.stdout).split('\t').next().unwrap().parse().unwrap()
}

fn command(broker: &Broker, arguments: &str) {
    run(
        arguments,
        Command::new(server_binary()).args(arguments.split(' ')).args(["--bootstrap", &broker.address()]),
    );
}

#[test]
#[ignore = "slow: run tests/run-ignored"]
fn thirty_two_idle_shards_are_small_also_after_restarts() {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start_with("idle-shards", Options::default().shards(32));
    command(&broker, "topic create idle --partitions 64");
    for _ in 0..5 {
        std::thread::sleep(Duration::from_secs(1));
        // 286 MiB is 300 MB.
        eventually("the data directory is small", TIMEOUT, || used_mib(&broker.data_dir()) <= 286);
        let (disk, memory) = (used_mib(&broker.data_dir()), broker.process().resident_bytes() >> 20);
        let anonymous_memory_mib = status_kib(broker.process().id(), "RssAnon") >> 10;
        report(&format!(
            "{disk} MiB on disk, {memory} MiB resident, {anonymous_memory_mib} MiB resident excluding the binary"
        ));
        // Exclude the binary, which is several times larger in a debug build than in a release build.
        assert!(
            anonymous_memory_mib <= 80,
            "the idle node uses {anonymous_memory_mib} MiB of anonymous memory"
        );
        broker.stop_cleanly();
        broker.restart();
    }
}

/// Sends a Fetch for 1 MiB of each of 24 partitions, and never reads the response.
fn stalled_consumer(address: &str, offset: i64) -> Connection {
    let mut request = Vec::new();
    request.extend([0, 1, 0, 4, 0, 0, 0, 1, 255, 255]);
    [-1, 500, 1, 50 << 20].into_iter().for_each(|field| request.put_i32(field));
    request.extend([0, 0, 0, 0, 1, 0, 4]);
    request.extend(b"load");
    request.put_i32(24);
    for partition in 0..24 {
        request.put_i32(partition);
        request.put_i64(offset);
        request.put_i32(1 << 20);
    }
    let mut connection = Connection::open(address);
    connection.send_frame(&request).expect("the request is sent");
    connection
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn a_node_with_512_mib_serves_producers_10_000_connections_and_200_stalled_consumers() {
    let _machine = lock::machine_exclusive();
    let limit = MemoryLimit::create(512 << 20);
    let mut options = Options::default().shards(2);
    if limit.is_none() {
        report("cannot create a cgroup here, so only --memory limits the node's memory");
        options = options.argument("--memory").argument("512MiB");
    }
    let files = hard_open_files_limit();
    set_open_files(0, files, files).expect("the soft limit can be raised");
    let broker = Broker::prepare("small-memory", options);
    let mut start = broker.command();
    limit.iter().for_each(|limit| limit.apply(&mut start));
    let mut server =
        Process::start("chronik-server", &mut start, &broker.log_path()).expect("chronik-server starts");
    let (address, admin) = (broker.address(), broker.admin_address());
    eventually("the node accepts connections", TIMEOUT, || Connection::try_open(&address).is_ok());
    assert!(broker.log().contains("memory_mib=512"), "{}", broker.log());
    command(&broker, "topic create load --partitions 24");
    let anonymous_mib = |server: &Process| status_kib(server.id(), "RssAnon") >> 10;
    let initial_mib = anonymous_mib(&server);

    let idle: Vec<_> =
        (0..10_000).map(|_| TcpStream::connect(&address).expect("the connection is accepted")).collect();
    eventually("all connections are open", TIMEOUT, || metric(&admin, "chronik_connections ") >= 10_000.0);
    let with_connections_mib = anonymous_mib(&server);
    let directory = paths::scratch("small-memory-load");
    let load = "-t load -p 24 --client native --clients 4 -s 4096 -c 16384 -w 0s -d 15s";
    let producers = bench_run::start(&address, load, &directory);
    let mean_partition_metric =
        |series: &str| metric(&admin, &format!("chronik_partition_{series}{{topic=\"load\"")) as i64 / 24;
    eventually("there are records", TIMEOUT, || mean_partition_metric("high_watermark") > 600);
    let (mut stalled, mut peak) = (Vec::new(), 0);
    for number in 0..200 {
        // Half of the consumers fetch recent records, which are in memory. The others fetch from partition
        // files.
        let offset = if number % 2 == 0 { mean_partition_metric("high_watermark") - 300 } else { 0 };
        stalled.push(stalled_consumer(&address, offset));
        peak = peak.max(anonymous_mib(&server));
        std::thread::sleep(Duration::from_millis(30));
    }
    let produced = bench_run::wait_for_report(producers, &directory).assert_success();
    peak = peak.max(anonymous_mib(&server));
    assert!(
        server.exit_status().is_none() && peak < 400,
        "the node exited or used too much memory (peak: {peak} MiB):\n{}",
        broker.log_tail()
    );
    let is_closed = || broker.log().contains("did not read its responses peer=127.0.0.1:");
    eventually("stalled consumers are disconnected", TIMEOUT, is_closed);
    assert!(metric(&admin, RESPONSE_MEMORY_HITS) > 0.0);
    command(&broker, "consume load --partition 0 --from beginning --count 600 --format %k --delimiter=");

    drop((idle, stalled));
    command(&broker, "topic delete load");
    let has_shrunk = poll_until(Duration::from_secs(30), || anonymous_mib(&server) <= initial_mib + 40);
    let (final_mib, records) = (anonymous_mib(&server), produced.number("messages"));
    report(&format!(
        "memory: {initial_mib} MiB at the start, {with_connections_mib} MiB with the idle connections, {peak} MiB \
         at the peak, {final_mib} MiB at the end; {records} records"
    ));
    assert!(has_shrunk, "freed memory must be returned to the operating system");
    assert_eq!(
        metric(&admin, "chronik_limit_hits_total{limit=\"request_memory\""),
        0.0,
        "producers must never hit the request memory limit"
    );
    server.kill();
}

#[test]
fn a_fetch_that_gets_no_records_for_lack_of_memory_is_reported() {
    let broker =
        Broker::start_with("no-response-memory", Options::default().shards(1).argument("--memory=128MiB"));
    command(&broker, "topic create load --partitions 24");
    let mut connection = broker.connect();
    let produced = connection.produce("load", 0, batch(&[vec![7; 1_000_000]])).unwrap();
    assert_eq!(produced.error, ErrorCode::None);
    let mut stalled = Vec::new();
    eventually("a fetch returns no records", TIMEOUT, || {
        stalled.extend((0..5).map(|_| stalled_consumer(&broker.address(), 0)));
        connection.fetch("load", 0, 0, 0).unwrap().records.is_empty()
    });
    assert!(metric(&broker.admin_address(), RESPONSE_MEMORY_HITS) > 0.0);
    eventually("the node warns", TIMEOUT, || broker.log().contains("a fetch returned no records"));
}

#[test]
fn a_start_after_a_crash_keeps_within_the_memory_budget() {
    let _machine = lock::machine_exclusive();
    let mut broker = Broker::start_with(
        "small-start",
        Options::default().shards(2).argument("--memory").argument("128MiB"),
    );
    command(&broker, "topic create wide --partitions 100");
    // These batches are too small for direct writes, so all 160 MiB are in the WAL, spread thinly over the
    // partitions.
    let (mut connection, value) = (broker.connect(), batch(&[vec![7; 32 << 10]]));
    for _ in 0..50 {
        let sent: Vec<_> = (0..100)
            .map(|partition| connection.send_produce("wide", partition, value.clone()).unwrap())
            .collect();
        sent.iter().for_each(|header| {
            assert_eq!(connection.produce_response(header).unwrap().error, ErrorCode::None)
        });
    }
    broker.kill();
    broker.restart();
    let file_rss_bytes = status_kib(broker.process().id(), "RssFile") << 10;
    let peak = (broker.process().peak_resident_bytes() - file_rss_bytes) >> 20;
    assert!(peak < 100, "recovery used {peak} MiB of memory");
    assert_eq!(metric(&broker.admin_address(), "chronik_partition_log_end_offset{topic=\"wide\""), 5_000.0);
}

fn hard_open_files_limit() -> u64 {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    line.split_whitespace().nth(4).unwrap().parse().unwrap()
}

#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn preallocation_does_not_waste_disk_space() {
    let _machine = lock::machine_exclusive();
    let Some(disk) = LoopDisk::mount(1_024) else { return };
    let broker =
        Broker::start_with("preallocation", Options::default().shards(1).data_dir(&disk.path().join("d")));
    command(&broker, "topic create wide --partitions 16");
    let (mut connection, value) = (broker.connect(), batch(&[vec![7; 512 << 10]]));
    for number in 0..320 {
        let response = connection.produce("wide", number % 16, value.clone()).expect("a response");
        assert_eq!(response.error, ErrorCode::None, "batch {number}");
    }
    let used = used_mib(&broker.data_dir().join("data"));
    assert!(used <= 2 * 160, "160 MiB of records take {used} MiB");
}

/// Node 1 has the smallest disk and falls behind. Node 3 never runs out of space.
#[test]
#[ignore = "needs root: run tests/run-ignored"]
fn deleting_part_of_the_records_frees_every_full_disk() {
    let _machine = lock::machine_exclusive();
    let Some(disks) = [260, 420, 900].map(LoopDisk::mount).into_iter().collect::<Option<Vec<_>>>() else {
        return;
    };
    let options = cluster::Options::default().shards(&[1, 2, 1]).without_leader_rebalance();
    let options =
        (1..).zip(&disks).fold(options, |options, (id, disk)| options.data_dir(id, &disk.path().join("d")));
    let mut cluster = Cluster::start_with("full-disks", options);
    cluster.run_command("topic create full --config segment.bytes=8388608");
    cluster.wait_in_sync("full", FORMATION_TIMEOUT);
    cluster.run_command("cluster move-leader full 0 3");
    let (mut connection, value) = (cluster.connect(3), batch(&[vec![7; 256 << 10]]));
    let (mut end, started) = (0, Instant::now());
    loop {
        let response = connection.produce("full", 0, value.clone()).expect("a response");
        match response.error {
            ErrorCode::None => end = response.base_offset + 1,
            ErrorCode::KafkaStorageError => break,
            error => {
                assert!(error == ErrorCode::NotLeaderOrFollower && started.elapsed() < TIMEOUT, "{error:?}")
            }
        }
    }
    let node_metric = |cluster: &Cluster, id, series: &str| metric(&cluster.admin_address(id), series);
    let ends =
        [1, 2].map(|id| node_metric(&cluster, id, "chronik_partition_log_end_offset{topic=\"full\"") as i64);
    assert!(
        ends[0] < end && ends[1] == end,
        "the followers' log end offsets are {ends:?}, and the leader's is {end}"
    );
    assert!(node_metric(&cluster, 3, "chronik_limit_hits_total{limit=\"disk_space\"") > 0.0);
    assert!(cluster.log(1).contains("free disk space has reached disk_reserve"), "{}", cluster.log(1));

    // Delete up to an offset below node 1's log end offset, so that node 1 can catch up without a snapshot.
    let partition = DeleteRecordsPartition::default().with_offset(ends[0] - 10);
    let topic =
        DeleteRecordsTopic::default().with_name(TopicName("full".into())).with_partitions(vec![partition]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    let deleted: DeleteRecordsResponse =
        connection.request(ApiKey::DeleteRecords, 1, &request).expect("a response");
    assert_eq!(deleted.topics[0].partitions[0].error_code, 0);
    cluster.wait("node 1 catches up", FORMATION_TIMEOUT, |cluster| {
        node_metric(cluster, 1, "chronik_partition_log_end_offset{topic=\"full\"") as i64 > ends[0] + 200
    });
    eventually("produce resumes", FORMATION_TIMEOUT, || {
        connection.produce("full", 0, value.clone()).expect("a response").error == ErrorCode::None
    });
}
