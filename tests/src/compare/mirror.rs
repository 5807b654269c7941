//! Copies a topic from Apache Kafka to one chronik node, with a mirror topic and with MirrorMaker 2.
//!
//! MirrorMaker 2 is in the table's column of Apache Kafka. It has the JVM options of its start script and one
//! task per partition. The first quarter of the backlog is the warm-up.

use std::process::Command;
use std::time::{Duration, Instant};

use super::one::number_at;
use super::side::{Side, SystemKind, cpu_seconds};
use super::{Metric, Plan, Target};
use crate::broker::{self, Broker, server_binary};
use crate::process::{Process, eventually, free_port};
use crate::program::run;
use crate::store::list_offset;
use crate::wire::Connection;
use crate::{paths, toolchain};

const CATCH_UP_SCENARIO: &str = "copying a backlog from Kafka: mirror topic or MirrorMaker 2";
const STEADY_SCENARIO: &str = "copying 20 MB/s from Kafka: mirror topic or MirrorMaker 2";
const TOPIC: &str = "copied";
const PARTITIONS: i32 = 6;
const MESSAGE_BYTES: f64 = 1_024.0;
const STEADY_RECORDS_PER_SECOND: f64 = 20e6 / MESSAGE_BYTES;
const PRODUCER_ARGUMENTS: &str = "--client native --clients 2 -c 4000 -s 1024 --acks all -w 0s";
const TIMEOUT: Duration = Duration::from_secs(600);

/// Returns the number of records in the topic, or 0 if it does not exist yet.
fn record_count(connection: &mut Connection) -> f64 {
    (0..PARTITIONS).map(|partition| list_offset(connection, TOPIC, partition, -1).1.max(0) as f64).sum()
}

fn start_mirror_maker(source_address: &str, target_address: &str, directory: &std::path::Path) -> Process {
    let topics = [
        "",
        "config.storage.",
        "offset.storage.",
        "status.storage.",
        "offset-syncs.topic.",
        "checkpoints.topic.",
    ];
    let text = format!(
        "clusters=old, new\nold.bootstrap.servers={source_address}\nnew.bootstrap.servers={target_address}\nold->new.enabled=true\n\
         old->new.topics={TOPIC}\ntasks.max={PARTITIONS}\nemit.heartbeats.enabled=false\n\
         emit.checkpoints.enabled=false\nsync.topic.acls.enabled=false\nsync.topic.configs.enabled=false\n\
         replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n\
         listeners=http://127.0.0.1:{}\n{}",
        free_port(),
        topics.map(|topic| format!("{topic}replication.factor=1\n")).concat()
    );
    let configs = directory.join("mirror.properties");
    std::fs::write(&configs, text).expect("the file can be written");
    let mut command = Command::new("java");
    command.args([
        "-Xms256M",
        "-Xmx2G",
        "-server",
        "-XX:+UseG1GC",
        "-XX:MaxGCPauseMillis=20",
        "-Dlog4j2.level=WARN",
    ]);
    command.args(["-cp", &toolchain::connect_libraries(), "org.apache.kafka.connect.mirror.MirrorMaker"]);
    Process::start("MirrorMaker 2", command.arg(configs), &directory.join("mirror.log")).expect("java starts")
}

pub(super) fn mirror_from_kafka(kind: SystemKind, plan: &Plan) -> Vec<Metric> {
    let (mut source, directory) = (Side::start(SystemKind::Kafka, 1), paths::scratch("compare-mirror"));
    let source_address = source.addresses().remove(0);
    let tables = format!("[mirrors.old]\nbootstrap = {source_address:?}\n");
    let options = broker::Options { extra_toml_tables: tables, ..broker::Options::default().shards(0) };
    let mut target = Side::from(Broker::start_with("compare", options));
    let (target_address, count) =
        (target.addresses().remove(0), (plan.restart_bytes as f64 / MESSAGE_BYTES).floor());
    let fill_arguments = format!("{PRODUCER_ARGUMENTS} -d 600s -n {count}");
    source.create_topic(TOPIC, PARTITIONS, &[]);
    source.bench(TOPIC, &fill_arguments);
    crate::host::sync_disks();

    let mirror_maker = (kind == SystemKind::Kafka)
        .then(|| start_mirror_maker(&source_address, &target_address, directory.path()));
    if mirror_maker.is_none() {
        run(
            "mirror start",
            Command::new(server_binary()).args([
                "mirror",
                "start",
                "old",
                "--topic",
                TOPIC,
                "-b",
                &target_address,
            ]),
        );
    }
    let mut target_connection = Connection::open(&target_address);
    let [warm, end] = [0.25, 0.95].map(|fraction| {
        eventually("the backlog is copied", TIMEOUT, || {
            record_count(&mut target_connection) >= count * fraction
        });
        let mirror_maker_cpu =
            mirror_maker.as_ref().map_or(0.0, |mirror_maker| cpu_seconds(mirror_maker.id()));
        (
            record_count(&mut target_connection) * MESSAGE_BYTES / 1e6,
            Instant::now(),
            target.cpu_seconds(),
            mirror_maker_cpu,
        )
    });
    let (megabytes, node_cpu, mirror_maker_cpu) = (end.0 - warm.0, end.2 - warm.2, end.3 - warm.3);
    let (rate, copier_cpu) = (
        megabytes / (end.1 - warm.1).as_secs_f64(),
        if mirror_maker.is_some() { mirror_maker_cpu } else { node_cpu },
    );
    let mut metrics = vec![
        Metric::new(CATCH_UP_SCENARIO, "throughput", "MB/s", rate).with_target(Target::AtLeast(2.0)),
        Metric::new(
            CATCH_UP_SCENARIO,
            "CPU per GB: the whole node, or MirrorMaker alone",
            "s",
            copier_cpu * 1e3 / megabytes,
        )
        .with_target(Target::AtMost(0.3)),
        Metric::new(
            CATCH_UP_SCENARIO,
            "CPU per GB: node and MirrorMaker",
            "s",
            (node_cpu + mirror_maker_cpu) * 1e3 / megabytes,
        ),
    ];
    eventually("the backlog is copied", TIMEOUT, || record_count(&mut target_connection) >= count);
    let lag = Metric::new(
        STEADY_SCENARIO,
        "highest lag",
        "s",
        highest_lag(&mut source, &mut target_connection, plan),
    );
    if mirror_maker.is_none() {
        target.create_topic("produced", PARTITIONS, &[]);
        let produced = number_at(&target.bench("produced", &fill_arguments), "/megabytes_per_second");
        let metric_name = "throughput relative to producers with the same batches";
        metrics.push(
            Metric::new(CATCH_UP_SCENARIO, metric_name, "", rate / produced)
                .with_target(Target::AtLeastAbsolute(0.8)),
        );
    }
    metrics.push(lag.with_target(Target::AtMostAbsolute(1.0)));
    metrics
}

/// Produces to the source at the steady rate, and returns the highest lag in seconds.
fn highest_lag(source: &mut Side, target_connection: &mut Connection, plan: &Plan) -> f64 {
    let mut source_connection = Connection::open(&source.addresses()[0]);
    let load = format!(
        "{PRODUCER_ARGUMENTS} -d {}s --rate-limit {STEADY_RECORDS_PER_SECOND:.0}",
        plan.load_duration.as_secs()
    );
    std::thread::scope(|scope| {
        let (producer, mut lag_records_max) = (scope.spawn(|| source.bench(TOPIC, &load)), 0.0_f64);
        while !producer.is_finished() {
            let copied = record_count(target_connection);
            lag_records_max = lag_records_max.max(record_count(&mut source_connection) - copied);
            std::thread::sleep(Duration::from_millis(50));
        }
        lag_records_max / STEADY_RECORDS_PER_SECOND
    })
}
