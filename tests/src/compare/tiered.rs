//! The scenarios of tiered storage.
//!
//! On a directory, chronik is compared with Kafka and Aiven's plug-in, each with a cache of 128 MiB and objects
//! of 32 MiB. chronik syncs its objects, and the plug-in does not. The S3 scenarios and the three-node scenario
//! measure chronik alone, because the plug-in's S3 part is not on Maven Central.

use std::path::Path;
use std::time::{Duration, Instant};

use chronik_net::codec::ErrorCode;
use serde_json::Value;

use super::loads::run_bench_with_cpu;
use super::one::number_at;
use super::side::{Side, SystemKind, cpu_seconds};
use super::{Metric, Plan, Target, disk};
use crate::broker::{self, Broker, server_binary};
use crate::cluster::{Cluster, Options};
use crate::process::eventually;
use crate::program::run;
use crate::reference::ReferenceKafka;
use crate::store::{S3Server, StoreFault, StoreProxy, files_below, list_offset};
use crate::wire::Connection;
use crate::{http, paths, records, topics};

const TIMEOUT: Duration = Duration::from_secs(600);
const MESSAGE_BYTES: u64 = 1_024;
const PRODUCER_ARGUMENTS: &str = "--client native --clients 2 -c 4000 -s 1024 --acks all -w 0s";
const READER_ARGUMENTS: &str = "-m consume -c 2 --client native -w 0s -d 600s";

const SEGMENT_SIZE_CONFIG: (&str, &str) = ("segment.bytes", "33554432");
const TIERED: [(&str, &str); 2] = [("remote.storage.enable", "true"), ("local.retention.ms", "1000")];

/// The broker configs of both sides.
const CONFIGS: [(&str, &str); 2] =
    [("log.retention.check.interval.ms", "500"), ("log.segment.delete.delay.ms", "1000")];

fn start_chronik(flags: &[String], upload_interval_ms: u64) -> Side {
    let options = CONFIGS
        .iter()
        .fold(broker::Options::default().shards(0), |options, (name, value)| options.kafka(name, value));
    let options = flags.iter().fold(options, |options, flag| options.argument(flag));
    Side::from(Broker::start_with(
        "compare",
        options.argument(&format!("--store-upload-interval-ms={upload_interval_ms}")),
    ))
}

fn bytes_below(directory: &Path) -> u64 {
    files_below(directory).iter().flat_map(|path| path.metadata()).map(|file| file.len()).sum()
}

impl Side {
    fn connect(&self) -> Connection {
        Connection::open(&self.addresses()[0])
    }

    /// Returns a metric of tiered storage, or `None` for Kafka.
    fn store_metric(&self, name: &str) -> Option<f64> {
        self.admin_address().map(|admin| http::metric(&admin, &format!("chronik_store_{name}")))
    }

    fn fill(&mut self, topic: &str, bytes: u64) {
        self.bench(topic, &format!("{PRODUCER_ARGUMENTS} -d 600s -n {}", bytes / MESSAGE_BYTES));
    }

    fn wait_until_remote(&self, topic: &str, partitions: i32) {
        let mut connection = self.connect();
        for partition in 0..partitions {
            eventually("the partition is only in the store", TIMEOUT, || {
                list_offset(&mut connection, topic, partition, -4)
                    == list_offset(&mut connection, topic, partition, -1)
            });
        }
    }

    fn fill_remote(&mut self, topic: &str, partitions: i32, bytes: u64) {
        self.create_topic(topic, partitions, &[&TIERED[..], &[SEGMENT_SIZE_CONFIG]].concat());
        self.fill(topic, bytes);
        self.wait_until_remote(topic, partitions);
    }

    /// Enables tiered storage for a topic that has `bytes` already, and measures the upload of nine tenths.
    fn upload_backlog(&mut self, scenario: &'static str, bucket: &Path, bytes: u64) -> Vec<Metric> {
        self.create_topic("backlog", 1, &[SEGMENT_SIZE_CONFIG]);
        self.fill("backlog", bytes);
        crate::host::sync_disks();
        let puts = |side: &Self| side.store_metric("requests_total{operation=\"put\"");
        let (initial_bucket_bytes, cpu, puts_before, started_at) =
            (bytes_below(bucket), self.cpu_seconds(), puts(self), Instant::now());
        topics::alter(&mut self.connect(), "backlog", &TIERED);
        let mut connection = self.connect();
        eventually("the backlog is uploaded", TIMEOUT, || {
            list_offset(&mut connection, "backlog", 0, -5).1.unsigned_abs() >= bytes / MESSAGE_BYTES / 10 * 9
        });
        let (seconds, cpu) = (started_at.elapsed().as_secs_f64(), self.cpu_seconds() - cpu);
        let mut metrics = vec![
            Metric::new(scenario, "throughput", "MB/s", bytes as f64 * 0.9 / 1e6 / seconds),
            Metric::new(scenario, "broker CPU per GB", "s", cpu * 1e9 / (bytes as f64 * 0.9)),
        ];
        self.wait_until_remote("backlog", 1);
        let gib = (bytes_below(bucket) - initial_bucket_bytes) as f64 / f64::from(1 << 30);
        let per_gib = puts(self).zip(puts_before).map(|(after, before)| (after - before) / gib);
        metrics.extend(per_gib.map(|count| {
            Metric::new(scenario, "PUTs per GiB", "", count).with_target(Target::AtMostAbsolute(33.0))
        }));
        metrics
    }

    /// Reads a topic that is only in the store. `loaded_max` is the target for the bytes loaded per byte served.
    fn read_cold(
        &mut self,
        scenario: &'static str,
        topic: &str,
        bytes: u64,
        rate: Option<Target>,
        loaded_max: f64,
    ) -> Vec<Metric> {
        let before = self.store_metric("loaded_bytes_total");
        let served_before = self.store_metric("served_bytes_total");
        let (report, cpu) =
            run_bench_with_cpu(self, topic, &format!("{READER_ARGUMENTS} -n {}", bytes / MESSAGE_BYTES));
        let mut metrics = vec![
            Metric {
                target: rate,
                ..Metric::new(scenario, "throughput", "MB/s", number_at(&report, "/megabytes_per_second"))
            },
            Metric::new(scenario, "broker CPU per GB", "s", cpu * 1e9 / number_at(&report, "/bytes")),
            Metric::new(scenario, "resident memory afterwards", "MiB", self.resident_mebibytes()),
        ];
        let growth = |name, before: Option<f64>| Some(self.store_metric(name)? - before?);
        let ratio = growth("loaded_bytes_total", before).zip(growth("served_bytes_total", served_before));
        let ratio = ratio.map(|(loaded, served)| {
            Metric::new(scenario, "bytes loaded per byte served", "", loaded / served)
        });
        metrics.extend(ratio.map(|metric| metric.with_target(Target::AtMostAbsolute(loaded_max))));
        metrics
    }

    /// Produces at a fixed rate. Returns the report and the broker's CPU seconds per GB.
    fn produce_at_rate(&mut self, topic: &str, per_second: u64, time: Duration) -> (Value, f64) {
        let (report, cpu) = run_bench_with_cpu(
            self,
            topic,
            &format!("{PRODUCER_ARGUMENTS} --rate-limit {per_second} -d {}s", time.as_secs()),
        );
        let cpu = cpu * 1e9 / number_at(&report, "/bytes");
        (report, cpu)
    }
}

/// Returns the p99 of a producer of 5,000 records per second, while `read_topic` is read at 100 MB/s.
fn p99_during_read(side: &mut Side, read_topic: &str) -> f64 {
    let (mut connection, time) = (side.connect(), Duration::from_secs(8));
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let (started_at, mut offset, mut bytes) = (Instant::now(), 0, 0);
            while started_at.elapsed() < time {
                let data = connection.fetch(read_topic, 0, offset, 500).expect("a response").records.concat();
                let last = chronik_wal::batch::batches(&data).map_while(Result::ok).last();
                offset = last.map_or(offset, |(info, _)| info.next_offset().0);
                bytes += data.len();
                std::thread::sleep(
                    Duration::from_secs_f64(bytes as f64 / 1e8).saturating_sub(started_at.elapsed()),
                );
            }
        });
        number_at(&side.produce_at_rate("beside", 5_000, time).0, "/latency/p99_ms")
    })
}

/// Compares both sides on a directory.
pub(super) fn measure_on_directory(kind: SystemKind, plan: &Plan) -> Vec<Metric> {
    const STEADY: &str = "tiered, directory: producing at 50 MB/s, 4 partitions";
    const UPLOAD: &str = "tiered, directory: uploading a backlog";
    let (directory, bytes) = (paths::scratch("compare-bucket"), plan.restart_bytes);
    let mut side = match kind {
        SystemKind::Chronik | SystemKind::Baseline => {
            start_chronik(&[format!("--store-url={}", directory.path().display())], 5_000)
        }
        SystemKind::Kafka => Side::from(ReferenceKafka::start_tiered(directory.path(), &CONFIGS)),
    };
    // The first topic warms up producing, uploading and reading.
    side.fill_remote("wide", 64, bytes);
    side.bench("wide", &format!("{READER_ARGUMENTS} -n {}", bytes / MESSAGE_BYTES));
    let mut metrics = side.upload_backlog(UPLOAD, directory.path(), bytes);
    if kind == SystemKind::Chronik {
        let disk_ratio_metric = Metric::new(
            UPLOAD,
            "throughput / raw disk throughput",
            "",
            metrics[0].value / disk::measure_throughput(),
        );
        metrics.push(disk_ratio_metric.with_target(Target::AtLeastAbsolute(0.7)));
    }
    for (scenario, topic) in [
        ("tiered, directory: cold read, 1 partition", "backlog"),
        ("tiered, directory: cold read, 64 partitions", "wide"),
    ] {
        metrics.extend(side.read_cold(scenario, topic, bytes, Some(Target::AtLeast(1.0)), 1.1));
    }
    side.create_topic("local", 4, &[SEGMENT_SIZE_CONFIG]);
    side.create_topic("steady", 4, &[SEGMENT_SIZE_CONFIG, TIERED[0]]);
    let [(_, local_cpu), (report, cpu)] =
        ["local", "steady"].map(|topic| side.produce_at_rate(topic, 50_000, 2 * plan.load_duration));
    metrics.extend([
        Metric::new(STEADY, "p99", "ms", number_at(&report, "/latency/p99_ms"))
            .with_target(Target::AtMost(1.0)),
        Metric::new(STEADY, "broker CPU per GB", "s", cpu),
        Metric::new(STEADY, "of which for tiering", "s", cpu - local_cpu)
            .with_target(Target::AtMostAbsolute(2.0)),
    ]);
    let lag = side.store_metric("upload_lag_bytes").map(|bytes| bytes / 4.0 / f64::from(1 << 20));
    metrics.extend(lag.map(|mib| {
        Metric::new(STEADY, "upload lag per partition at the end", "MiB", mib)
            .with_target(Target::AtMostAbsolute(64.0))
    }));
    metrics
}

/// Measures chronik on the S3 server: directly, and through a proxy with the latency and rate of Amazon S3.
pub(super) fn measure_on_s3(kind: SystemKind, plan: &Plan) -> Vec<Metric> {
    const UPLOAD: &str = "tiered, S3: uploading a backlog";
    if kind == SystemKind::Kafka {
        return Vec::new();
    }
    let (server, bytes) = (S3Server::start(), plan.restart_bytes);
    let proxy = StoreProxy::start(server.port());
    let flags =
        |prefix: &str, port| [&[format!("--store-url=s3://test/{prefix}")][..], &server.flags(port)].concat();
    let mut side = start_chronik(&flags("direct", server.port()), 5_000);
    let server_cpu = cpu_seconds(server.process_id());
    let mut metrics = side.upload_backlog(UPLOAD, &server.bucket("test"), bytes);
    metrics[0].target = Some(Target::AtLeastAbsolute(150.0));
    metrics.push(Metric::new(
        UPLOAD,
        "S3 server's CPU per GB",
        "s",
        (cpu_seconds(server.process_id()) - server_cpu) * 1e9 / bytes as f64,
    ));
    let throughput_target = Some(Target::AtLeastAbsolute(400.0));
    metrics.extend(side.read_cold(
        "tiered, S3: cold read, 1 partition",
        "backlog",
        bytes,
        throughput_target,
        1.1,
    ));
    ["beside", "local"].iter().for_each(|topic| side.create_topic(topic, 1, &[]));
    side.fill("local", bytes.min(1 << 30));
    crate::host::sync_disks();
    let [local, cold] = ["local", "backlog"].map(|topic| p99_during_read(&mut side, topic));
    let concurrent_scenario = "tiered, S3: producing 5,000 records per second beside a read of 100 MB/s";
    let ratio =
        Metric::new(concurrent_scenario, "p99 beside a cold read / beside a local read", "", cold / local);
    metrics.push(ratio.with_target(Target::AtMostAbsolute(2.0)));
    side.fill_remote("wide", 64, bytes);
    metrics.extend(side.read_cold(
        "tiered, S3: cold read, 64 partitions",
        "wide",
        bytes,
        throughput_target,
        1.1,
    ));
    drop(side);

    let mut side = start_chronik(&flags("distant", proxy.port()), 5_000);
    let high_latency_target = Some(Target::AtLeastAbsolute(250.0));
    for (scenario, topic, partitions, rate, loaded_max) in [
        ("tiered, distant S3: cold read, 1 partition", "one", 1, high_latency_target, 1.1),
        ("tiered, distant S3: cold read, 64 partitions", "wide", 64, high_latency_target, 1.1),
        ("tiered, distant S3: cold read, 1,000 partitions", "many", 1_000, None, 1.5),
    ] {
        proxy.set_fault(StoreFault::None);
        side.fill_remote(topic, partitions, bytes);
        proxy.set_fault(StoreFault::HighLatency);
        metrics.extend(side.read_cold(scenario, topic, bytes, rate, loaded_max));
    }
    metrics.extend(measure_store_stall(&mut side, &proxy));
    drop(side);
    metrics.push(measure_restore(&flags("distant", proxy.port()), &server));
    metrics.extend(measure_first_record(&flags("deep", proxy.port()), &proxy));
    metrics
}

fn measure_store_stall(side: &mut Side, proxy: &StoreProxy) -> Vec<Metric> {
    const STALL: &str = "tiered, S3 stalled for 60 s: producing at 20 MB/s";
    side.create_topic("stalled", 4, &[SEGMENT_SIZE_CONFIG, TIERED[0]]);
    let [before, during] = [(StoreFault::None, 20), (StoreFault::Stall, 60)].map(|(fault, seconds)| {
        proxy.set_fault(fault);
        side.produce_at_rate("stalled", 20_000, Duration::from_secs(seconds)).0
    });
    proxy.set_fault(StoreFault::HighLatency);
    let started_at = Instant::now();
    eventually("the uploads catch up", TIMEOUT, || side.store_metric("upload_lag_bytes") == Some(0.0));
    let p99 = number_at(&during, "/latency/p99_ms") / number_at(&before, "/latency/p99_ms");
    vec![
        Metric::new(STALL, "failed messages", "", number_at(&during, "/failures"))
            .with_target(Target::AtMostAbsolute(0.0)),
        Metric::new(STALL, "p99 / p99 before", "", p99).with_target(Target::AtMostAbsolute(1.2)),
        Metric::new(STALL, "time to catch up", "s", started_at.elapsed().as_secs_f64())
            .with_target(Target::AtMostAbsolute(60.0)),
    ]
}

fn measure_restore(flags: &[String], server: &S3Server) -> Metric {
    let (side, started_at) = (start_chronik(flags, 5_000), Instant::now());
    let mut command = std::process::Command::new(server_binary());
    command.args(["cluster", "restore", "--from", "s3://test/distant", "-b", &side.addresses()[0]]);
    run("cluster restore", command.arg("--store-credentials").arg(server.key_file()));
    let scenario = "tiered, distant S3: restoring 1,069 partitions";
    Metric::new(scenario, "time until all are served", "s", started_at.elapsed().as_secs_f64())
        .with_target(Target::AtMostAbsolute(30.0))
}

/// Measures the first fetch at a random offset, with an empty cache.
fn measure_first_record(flags: &[String], proxy: &StoreProxy) -> Vec<Metric> {
    const SEEK: &str = "tiered, distant S3: first record at a random offset, 1,100 objects";
    proxy.set_fault(StoreFault::None);
    let mut side = start_chronik(flags, 100);
    side.create_topic("deep", 1, &TIERED);
    let (mut connection, mut end) = (side.connect(), 0);
    eventually("there are enough objects", TIMEOUT, || {
        end = connection
            .produce("deep", 0, records::batch(&vec![[7; 1_000]; 100]))
            .expect("a response")
            .base_offset;
        side.store_metric("requests_total{operation=\"put\"") > Some(1_100.0)
    });
    side.wait_until_remote("deep", 1);
    proxy.set_fault(StoreFault::HighLatency);
    let (mut slowest, mut gets_max) = (Duration::ZERO, 0f64);
    for _ in 0..5 {
        side.kill(1);
        side.restart(1);
        let (mut connection, started_at, offset) =
            (side.connect(), Instant::now(), rand::random_range(0..end));
        let response = connection.fetch("deep", 0, offset, 5_000).expect("a response");
        assert!(response.error == ErrorCode::None && !response.records.is_empty(), "{response:?}");
        slowest = slowest.max(started_at.elapsed());
        gets_max = gets_max.max(side.store_metric("requests_total{operation=\"get\"").unwrap_or_default());
    }
    vec![
        Metric::new(SEEK, "slowest of 5", "ms", slowest.as_secs_f64() * 1e3)
            .with_target(Target::AtMostAbsolute(300.0)),
        Metric::new(SEEK, "most GETs", "", gets_max).with_target(Target::AtMostAbsolute(4.0)),
    ]
}

/// Measures how long a wiped node takes to be in sync again.
pub(super) fn measure_wiped_node(kind: SystemKind, plan: &Plan) -> Vec<Metric> {
    if kind == SystemKind::Kafka {
        return Vec::new();
    }
    let (directory, bytes) = (paths::scratch("compare-bucket"), 4 * plan.restart_bytes);
    let mut options = CONFIGS
        .iter()
        .fold(Options::default().shards(&[1, 1, 1]), |options, (name, value)| options.kafka(name, value));
    options.settings.push(format!("store.url = {:?}", directory.path()));
    let mut side = Side::from(Cluster::start_with("compare", options));
    side.create_topic("t", 4, &[TIERED[0], SEGMENT_SIZE_CONFIG, ("local.retention.bytes", "50000000")]);
    side.fill("t", bytes);
    side.wait_until_idle();
    let cluster = side.cluster().expect("three nodes of chronik");
    cluster.kill(3);
    let local = bytes_below(&cluster.data_dir(3).join("data"));
    cluster.wipe(3);
    let started_at = Instant::now();
    cluster.restart(3);
    cluster.wait("the node is ready", TIMEOUT, |cluster| {
        http::get(&cluster.admin_address(3), "/health/ready").is_ok_and(|(status, _)| status == 200)
    });
    cluster.wait_in_sync("t", TIMEOUT);
    let scenario = "tiered, directory: replacing a wiped node";
    vec![
        Metric::new(scenario, "time until it is in sync", "s", started_at.elapsed().as_secs_f64())
            .with_target(Target::AtMostAbsolute(10.0)),
        Metric::new(scenario, "data in the store", "MiB", (bytes_below(directory.path()) >> 20) as f64),
        Metric::new(scenario, "data on the node before", "MiB", (local >> 20) as f64),
    ]
}
